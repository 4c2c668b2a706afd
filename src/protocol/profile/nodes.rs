//! A set of nodes in a network profile. The emulation asks such sets about every packet, so a lookup takes logarithmic
//! time however the set was written.

/// A set of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Nodes {
    /// The entries with numbers, as (first, last). They are sorted, and do not overlap.
    spans: Vec<(usize, usize)>,
    /// Whether the set has all even numbers, and all odd ones.
    parities: [bool; 2],
    highest_node: Option<usize>,
}

/// One entry of a set of nodes. A `Span` includes both ends; `last` is `usize::MAX` if it is open, as in `5-`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeRange {
    Span { first: usize, last: usize },
    Even,
    Odd,
}

impl Nodes {
    pub(super) fn new(ranges: &[NodeRange]) -> Self {
        let mut spans = Vec::from_iter(ranges.iter().filter_map(|range| match *range {
            NodeRange::Span { first, last } => Some((first, last)),
            NodeRange::Even | NodeRange::Odd => None,
        }));
        spans.sort_unstable();
        let highest_end = spans.iter().map(|(_, last)| *last).filter(|it| *it < usize::MAX).max();
        let highest_node = highest_end.or(spans.last().map(|(first, _)| *first));
        spans.dedup_by(|(first, last), (_, kept_last)| {
            let overlaps = first <= kept_last;
            *kept_last = if overlaps { *last.max(kept_last) } else { *kept_last };
            overlaps
        });
        let parities = [NodeRange::Even, NodeRange::Odd].map(|parity| ranges.contains(&parity));
        Self { spans, parities, highest_node }
    }

    /// Returns the highest number that is written in the set. An open range beside other numbers stands for any further
    /// nodes, so its start counts only if it is alone.
    pub(super) fn highest_node(&self) -> Option<usize> {
        self.highest_node
    }

    pub(super) fn contains(&self, node: usize) -> bool {
        let next = self.spans.partition_point(|(_, last)| *last < node);
        self.parities[node % 2] || self.spans.get(next).is_some_and(|(first, _)| *first <= node)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range() -> impl Strategy<Value = NodeRange> {
        prop_oneof![
            8 => (0usize..40, 0usize..6).prop_map(|(first, more)| NodeRange::Span { first, last: first + more }),
            1 => (0usize..40).prop_map(|first| NodeRange::Span { first, last: usize::MAX }),
            1 => prop_oneof![Just(NodeRange::Even), Just(NodeRange::Odd)],
        ]
    }

    proptest! {
        #[test]
        fn a_set_has_the_nodes_of_its_entries(ranges in prop::collection::vec(range(), 0..8)) {
            let nodes = Nodes::new(&ranges);
            for node in 0..50 {
                let is_listed = ranges.iter().any(|range| match *range {
                    NodeRange::Span { first, last } => (first..=last).contains(&node),
                    NodeRange::Even => node % 2 == 0,
                    NodeRange::Odd => node % 2 == 1,
                });
                prop_assert_eq!(nodes.contains(node), is_listed);
            }
        }
    }
}
