//! Helpers for hashes, sets and sorted sets: scan pages (`Part`), random choices and the removal of duplicate
//! arguments.
//!
//! A scan visits members in the order of their hashes, and its cursor is such a hash. So a member that exists
//! throughout the scan is returned exactly once, whatever is added or removed meanwhile.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::answer::RANDOM_CHOICES_MAX;
use super::execution::Execution;
use super::{ANSWER_BYTES_MAX, Answer, Argument, Refused};
use crate::protocol::model::glob;
use crate::protocol::store::{Kind, Order, VisibleKey, scan_hash};

/// The maximum size of a scan page, give or take one member, regardless of its `COUNT` hint.
const PAGE_BYTES: usize = 16 * 1024 * 1024;

/// The arguments for one page of `HSCAN`, `SSCAN` or `ZSCAN`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Part<'a> {
    /// The position to continue from; 0 starts a scan.
    pub cursor: u64,
    /// The approximate number of members to examine.
    pub count: u64,
    /// The `MATCH` pattern that members must satisfy.
    #[serde(borrow)]
    pub pattern: Option<Argument<'a>>,
}

impl Part<'_> {
    /// Returns the next cursor and the page's members, each followed by its value or score. `value_answer` builds that
    /// from a cell's bytes, or returns [`Answer::Nil`] to omit it.
    pub(super) fn scan_page(
        &self,
        view: VisibleKey<'_>,
        kind: Kind,
        value_answer: impl Fn(&[u8]) -> Answer,
    ) -> Answer {
        let count = usize::try_from(self.count).unwrap_or(usize::MAX).max(1);
        let (mut items, mut next_cursor, mut examined_count, mut previous_member) =
            (Vec::new(), 0, 0, None);
        let mut bytes = 0;
        // Sorting a large key by hash takes long. So `of_scan` may split the range of hashes into consecutive slices,
        // which are sorted separately, and only when a page reaches them.
        let hash_slices = Order::of_scan(view.live_count(kind), count, self.cursor);
        'page: for members in hash_slices.filter_map(|slice| view.ordered(kind, slice)) {
            let first_index = members.count_before_hash(kind, self.cursor);
            for (member, content) in members.part(first_index..members.len()) {
                // A set member has one cell for each origin that added it. List it only once.
                if previous_member == Some(member) {
                    continue;
                }
                let is_full = examined_count >= count || bytes >= PAGE_BYTES;
                // The cursor cannot point between two members with the same hash, so a page must not end there.
                if is_full && previous_member.map(scan_hash) != Some(scan_hash(member)) {
                    next_cursor = scan_hash(member);
                    break 'page;
                }
                (examined_count, previous_member) = (examined_count + 1, Some(member));
                if self.pattern.is_none_or(|pattern| glob::matches(&pattern, member)) {
                    bytes += member.len() + content.len();
                    items.push(Answer::bulk(member));
                    items.extend(Some(value_answer(content)).filter(|value| *value != Answer::Nil));
                }
            }
        }
        Answer::Array(vec![Answer::bulk(next_cursor.to_string()), Answer::Array(items)])
    }
}

/// Checks, before they are copied, that names or values fit into one answer together.
pub(super) fn check_answer_size<'a>(
    mut all: impl Iterator<Item = &'a [u8]>,
) -> Result<(), Refused> {
    let mut bytes = 0;
    let fits = all.all(|item| {
        bytes += item.len();
        bytes <= ANSWER_BYTES_MAX
    });
    if fits { Ok(()) } else { Err(Refused::TooMuch) }
}

/// Removes pairs with duplicate names, keeping the last value of each.
pub(super) fn dedup_pairs<'a, 'p, T: Copy>(
    pairs: &'p [(Argument<'a>, T)],
) -> Cow<'p, [(Argument<'a>, T)]> {
    match pairs {
        [_] => pairs.into(),
        pairs => pairs.iter().copied().collect::<BTreeMap<_, _>>().into_iter().collect(),
    }
}

/// Removes duplicate names.
pub(super) fn dedup_names<'a, 'p>(names: &'p [Argument<'a>]) -> Cow<'p, [Argument<'a>]> {
    match names {
        [_] => names.into(),
        names => names.iter().copied().collect::<BTreeSet<_>>().into_iter().collect(),
    }
}

/// Chooses random indexes below `size`: one without a `count`, and otherwise up to `count` distinct ones. A negative
/// count chooses exactly that many, and allows repeats.
pub(super) fn choose_indexes(
    cx: &mut Execution<'_>,
    size: usize,
    count: Option<i64>,
) -> Result<Vec<usize>, Refused> {
    if size == 0 {
        return Ok(Vec::new());
    }
    let count = count.unwrap_or(1);
    if count < 0 {
        if count < -RANDOM_CHOICES_MAX {
            return Err(Refused::TooMany);
        }
        return Ok((count..0).map(|_| cx.random_below(size)).collect());
    }
    let count = usize::try_from(count).unwrap_or(usize::MAX).min(size);
    if count < size / 4 {
        // For a small sample, Floyd's algorithm avoids listing all indexes. Source: Bentley and Floyd 1987,
        // "Programming Pearls: A Sample of Brilliance", CACM 30(9).
        let mut taken = BTreeSet::new();
        let chosen = (size - count..size).map(|last| {
            let index = cx.random_below(last + 1);
            let index = if taken.contains(&index) { last } else { index };
            taken.insert(index);
            index
        });
        return Ok(chosen.collect());
    }
    // For a large sample, run the first `count` steps of a Fisher-Yates shuffle.
    let mut all: Vec<usize> = (0..size).collect();
    for index in 0..count {
        let other = index + cx.random_below(size - index);
        all.swap(index, other);
    }
    all.truncate(count);
    Ok(all)
}
