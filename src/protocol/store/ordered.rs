//! A view of a key's members sorted by score or by hash, and indexed from 0. The order by score serves `ZRANGE` and the
//! like, and the order by hash serves scans and random picks.
//!
//! A large key caches these orders (`orders`). For a small key, only the part that a read asks for is sorted. A
//! member's *sort number* is its hash, or an integer that sorts as its score does.

use std::ops::Range;

use either::Either::{Left, Right};

use super::cells::Cells;
use super::names::SortedNames;
use super::orders::{Order, ScoreEdge, hash_sort_prefix, scan_hash, score_sort_number};
use super::record::SplitField;
use super::view::View;
use super::visible::Kind;
use crate::protocol::model::role::{self, Role};

/// The name of a hash field or a member, and its value.
type Member<'a> = (&'a [u8], &'a [u8]);

/// `at_indexes` looks up members one by one if the key has more than this many members per wanted index.
const MEMBERS_PER_SINGLE_LOOKUP: usize = 16;

/// From this many indexes on, `at_indexes` always collects all members.
const SINGLE_LOOKUPS_MAX: usize = 1_024;

/// The members of one key in a sort order.
pub(in crate::protocol) struct Ordered<'a>(Form<'a>);

enum Form<'a> {
    /// A small key: the members, not yet sorted, each with its sort number. They are in the order of their fields,
    /// which breaks ties.
    Small(Vec<(u64, Member<'a>)>),
    /// A large key: its cached order `names`, of which `span` is the part that has the wanted role.
    Large { names: &'a SortedNames, cells: &'a Cells, span: Range<usize> },
}

impl<'a> Ordered<'a> {
    /// Orders the live cells of one role. A cell's role says what it is in its key, such as a field of a hash or a
    /// member of a set.
    pub(super) fn new(view: &View<'a>, by: Order, role: Role) -> Self {
        if let Some((names, cells)) =
            view.fields().and_then(|it| Some((it.cells.order(by)?, &it.cells)))
        {
            let (from, to) = role.range();
            // An order by hash has the members of all types, grouped by role.
            let span = match by {
                Order::Hash | Order::Slice(_) => names.count_before(&from)..names.count_before(&to),
                Order::List | Order::Score | Order::Name => 0..names.len(),
            };
            return Self(Form::Large { names, cells, span });
        }
        let mut members = Vec::with_capacity(view.live_count(role));
        view.names_and_values(role).for_each(|(name, value)| {
            let sort_number = if by == Order::Score {
                score_sort_number(role::score(value))
            } else {
                scan_hash(name)
            };
            members.push((sort_number, (name, value)));
        });
        Self(Form::Small(members))
    }

    pub(in crate::protocol) fn len(&self) -> usize {
        match &self.0 {
            Form::Small(members) => members.len(),
            Form::Large { span, .. } => span.len(),
        }
    }

    /// Counts the members that sort before `point`, which is a sort key as `orders` encodes it: `prefix_bytes` bytes
    /// for the role, the 8-byte sort number and possibly a name.
    fn count_before(&self, point: &[u8], prefix_bytes: usize) -> usize {
        match &self.0 {
            Form::Small(members) => {
                let (sort_number, name) =
                    point[prefix_bytes..].split_first_chunk().expect("a sort key has a number");
                let point = (u64::from_be_bytes(*sort_number), name);
                members
                    .iter()
                    .filter(|(sort_number, (name, _))| (*sort_number, *name) < point)
                    .count()
            }
            Form::Large { names, span, .. } => {
                names.count_before(point).clamp(span.start, span.end) - span.start
            }
        }
    }

    /// Counts the members before this point in the order by score.
    pub(in crate::protocol) fn count_before_score(&self, score: f64, edge: ScoreEdge<'_>) -> usize {
        let prefix_bytes = 0;
        self.count_before(&edge.sort_key(score), prefix_bytes)
    }

    /// Counts the members with a smaller hash.
    pub(in crate::protocol) fn count_before_hash(&self, kind: Kind, hash: u64) -> usize {
        let prefix_bytes = 1;
        self.count_before(&hash_sort_prefix(kind.role(), hash), prefix_bytes)
    }

    /// Iterates over the members whose indexes are in `wanted`.
    pub(in crate::protocol) fn part(
        &self,
        wanted: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Member<'a>> + use<'a, '_> {
        let end = wanted.end.min(self.len());
        let start = wanted.start.min(end);
        match &self.0 {
            Form::Small(members) => {
                // Sort plain integers, with the sort number in the high half and the member's index in the low half.
                // The cast to `usize` leaves only the index.
                let tagged_numbers = (0..)
                    .zip(members)
                    .map(|(index, (sort_number, _))| u128::from(*sort_number) << 64 | index);
                Left(sorted_part(tagged_numbers.collect(), start..end).into_iter().map(
                    |tagged_number| {
                        let (_, member) = members[tagged_number as usize];
                        member
                    },
                ))
            }
            Form::Large { names, cells, span } => Right(
                names.by_rank(span.start + start..span.start + end).filter_map(|cell_index| {
                    let (field, cell) = cells.at_index(cell_index)?;
                    Some((SplitField::of(field).stem, cell.content.value()?))
                }),
            ),
        }
    }

    /// Returns the members at these indexes, in the given order.
    pub(in crate::protocol) fn at_indexes(&self, indexes: &[usize]) -> Vec<Member<'a>> {
        // A single lookup gets slower as the key grows, so for many lookups it is cheaper to collect all members once.
        // One index is always looked up by itself.
        let looks_up_singly =
            indexes.len() < (self.len() / MEMBERS_PER_SINGLE_LOOKUP).clamp(2, SINGLE_LOOKUPS_MAX);
        let all: Vec<_> =
            if looks_up_singly { Vec::new() } else { self.part(0..self.len()).collect() };
        let member_at = |index: &usize| {
            if looks_up_singly {
                self.part(*index..index + 1).next()
            } else {
                all.get(*index).copied()
            }
        };
        indexes.iter().filter_map(member_at).collect()
    }
}

/// Returns the elements that would be at the indexes `wanted` if `all` were sorted.
fn sorted_part(mut all: Vec<u128>, wanted: Range<usize>) -> Vec<u128> {
    if wanted.is_empty() {
        return Vec::new();
    }
    if wanted.start > 0 {
        all.select_nth_unstable(wanted.start);
        all.drain(..wanted.start);
    }
    all.select_nth_unstable(wanted.len() - 1);
    all.truncate(wanted.len());
    all.sort_unstable();
    all
}
