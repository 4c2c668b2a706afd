//! The results of `quorumor link test`, and their division into *groups* of members with similar links. A pair of
//! members whose link differs from the others between their groups is an *outlier*.

use serde::{Deserialize, Serialize};

use super::statistics::Spread;

/// Two round trips differ if one exceeds the other times `DIFFERENCE_FACTOR` by more than this.
const DIFFERENCE_MS: f64 = 1.0;
const DIFFERENCE_FACTOR: f64 = 1.25;

/// Two loss rates differ if the higher exceeds twice the lower by more than this many percentage points.
pub(in crate::lab) const LOSS_DIFFERENCE: f64 = 3.0;

/// A pair is an outlier by its loss only if the difference also amounts to more than this many pings. A smaller one may
/// be chance.
const LOST_PINGS_BY_CHANCE: f64 = 3.0;

/// The measured network of a running cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Network {
    /// The primary comes first, as in a profile, followed by the others from nearest to farthest.
    pub(crate) members: Vec<Member>,
    pub(in crate::lab) pairs: Vec<Pair>,
    /// The inferred bandwidth that the wireless members share, if there are any.
    pub(in crate::lab) medium_mbit: Option<f64>,
    /// A sentence for each member or pair that could not be measured.
    pub(crate) unmeasured: Vec<String>,
}

/// The measurements of one member.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(in crate::lab) name: String,
    /// The lower median of the round trips to the other members, so that one slow member does not inflate everyone's
    /// figure. `loss_percent` is chosen the same way.
    pub(in crate::lab) round_trip_ms: f64,
    pub(in crate::lab) loss_percent: f64,
    /// The send rate, excluding headers.
    pub(in crate::lab) sends_mbit: Option<f64>,
    pub(in crate::lab) receives_mbit: Option<f64>,
    /// Whether its transfers slow those of other members, from which a shared medium is inferred.
    pub(in crate::lab) wireless: bool,
}

/// Two members, and the measurements of the link between them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::lab) struct Pair {
    pub(in crate::lab) names: [String; 2],
    #[serde(flatten)]
    pub(in crate::lab) path: Path,
}

/// The measurements of one link.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(in crate::lab) struct Path {
    /// The median round trip.
    pub(in crate::lab) round_trip_ms: f64,
    /// The shortest round trip.
    pub(in crate::lab) shortest_ms: f64,
    /// The loss per direction, assuming that it is equal in both.
    pub(in crate::lab) loss_percent: f64,
    /// The number of pings that were sent to measure the link.
    pub(in crate::lab) packets: u16,
}

pub(in crate::lab) fn median(numbers: impl IntoIterator<Item = f64>) -> Option<f64> {
    Spread::of_numbers(Vec::from_iter(numbers)).median
}

/// Whether the round trip `one_ms` is significantly longer than `other_ms`.
pub(in crate::lab) fn is_longer(one_ms: f64, other_ms: f64) -> bool {
    one_ms > other_ms * DIFFERENCE_FACTOR + DIFFERENCE_MS
}

/// Whether two links differ significantly. Each is a round trip in ms and a loss in percent. The higher loss must
/// exceed twice the lower by more than `loss_difference`.
fn links_differ(links: [(f64, f64); 2], loss_difference: f64) -> bool {
    let [(one_ms, one_loss), (other_ms, other_loss)] = links;
    is_longer(one_ms, other_ms)
        || is_longer(other_ms, one_ms)
        || (one_loss - other_loss).abs() > loss_difference + one_loss.min(other_loss)
}

impl Path {
    /// Returns the median times and the mean loss of `all`, or `None` if it is empty.
    pub(in crate::lab) fn typical(all: &[Self]) -> Option<Self> {
        Some(Self {
            round_trip_ms: median(all.iter().map(|it| it.round_trip_ms))?,
            shortest_ms: median(all.iter().map(|it| it.shortest_ms))?,
            loss_percent: all.iter().map(|it| it.loss_percent).sum::<f64>() / all.len() as f64,
            packets: all[0].packets,
        })
    }
}

impl Network {
    /// Divides the members into groups, each a list of indexes into `members`. A member is compared with the first
    /// member of each group. It joins the first group where both have a similar round trip and loss, and both are
    /// wireless or both wired.
    pub(in crate::lab) fn groups(&self) -> Vec<Vec<usize>> {
        let mut groups: Vec<Vec<usize>> = Vec::new();
        for (number, member) in self.members.iter().enumerate() {
            let is_similar = |first: &Member| {
                first.wireless == member.wireless
                    && !links_differ(
                        [first, member].map(|it| (it.round_trip_ms, it.loss_percent)),
                        LOSS_DIFFERENCE,
                    )
            };
            match groups.iter_mut().find(|group| is_similar(&self.members[group[0]])) {
                Some(group) => group.push(number),
                None => groups.push(vec![number]),
            }
        }
        groups
    }

    /// Returns the pairs with one end in each group, and their typical path. Returns `None` if no such pair was
    /// measured.
    pub(in crate::lab) fn pairs_between(
        &self,
        one: &[usize],
        other: &[usize],
    ) -> Option<(Vec<&Pair>, Path)> {
        let contains =
            |group: &[usize], name: &String| group.iter().any(|it| self.members[*it].name == *name);
        let pairs = Vec::from_iter(self.pairs.iter().filter(|Pair { names: [a, b], .. }| {
            contains(one, a) && contains(other, b) || contains(one, b) && contains(other, a)
        }));
        Path::typical(&Vec::from_iter(pairs.iter().map(|it| it.path))).map(|path| (pairs, path))
    }

    /// Returns the pairs that differ from the typical path between their groups, the slowest first.
    pub(in crate::lab) fn outlier_pairs(&self) -> Vec<&Pair> {
        let (groups, mut outliers) = (self.groups(), Vec::new());
        for (index, one) in groups.iter().enumerate() {
            let other_groups = groups[index..].iter();
            for (pairs, typical) in other_groups.filter_map(|other| self.pairs_between(one, other))
            {
                let chance_percent = 100.0 * LOST_PINGS_BY_CHANCE / f64::from(typical.packets);
                let margin = LOSS_DIFFERENCE.max(chance_percent);
                outliers.extend(pairs.into_iter().filter(|pair| {
                    links_differ(
                        [pair.path, typical].map(|it| (it.round_trip_ms, it.loss_percent)),
                        margin,
                    )
                }));
            }
        }
        outliers.sort_by(|one, other| other.path.round_trip_ms.total_cmp(&one.path.round_trip_ms));
        outliers
    }
}
