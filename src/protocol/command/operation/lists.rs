//! List operations.
//!
//! Each element is a cell whose field is its *position* (`ListPosition`), and a list is sorted by position. A position
//! consists of a number, the origin that pushed the element, and an index that orders the elements of that push. That
//! index is unrelated to the *list index* of commands such as `LINDEX`.
//!
//! A push takes a number beyond all visible ones at that end of the list. If nodes A and B push concurrently, they may
//! take the same number, but their origins differ. So their elements end up side by side, in the order of the origins,
//! and none is lost. Commands that write by list index need strong mode, where all replicas see one order.
//!
//! An import or a restore (`Context::is_copy`) writes an *imported* list. Its positions depend only on its elements,
//! and not on the writer. So if two nodes import the same list, they write the same cells, which merge into one list.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::execution::Execution;
use super::{Answer, Argument, Mode, Refused, Why, part};
use crate::protocol::model::cell::Content;
use crate::protocol::model::id::Origin;
use crate::protocol::model::number::index_range;
use crate::protocol::model::role;
use crate::protocol::model::role::ListPosition;
use crate::protocol::store::Store;
use crate::protocol::store::{Kind, VisibleKey};

/// The gap between the numbers of two pushes. `LINSERT` halves a gap, so this leaves room for twenty insertions at one
/// spot before elements must be renumbered.
const SPACING: i64 = 1 << 20;

/// The minimum gap between renumbered elements. It leaves room for eight more insertions at any spot.
const RENUMBERED_SPACING_MIN: i64 = 1 << 8;

/// The origin in the positions of an imported list. No real writer has it.
const IMPORT_ORIGIN: Origin = Origin(0);

/// The elements of an imported list form *blocks*, within which they have the same number and differ in their index. A
/// block ends at this many elements or bytes, because an insertion into it has to renumber the rest of the block.
const IMPORT_BLOCK_ELEMENTS_MAX: u32 = 500;
const IMPORT_BLOCK_BYTES_MAX: usize = 1 << 20;

/// An end of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum End {
    /// Where LPUSH puts elements.
    Left,
    /// Where RPUSH puts elements.
    Right,
}

/// An operation on lists.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each is the command of that name, its fields are its arguments")]
pub enum Lists<'a> {
    Push {
        #[serde(borrow)]
        key: Argument<'a>,
        elements: Vec<Argument<'a>>,
        end: End,
        /// LPUSHX and RPUSHX: push only if the list exists.
        present: bool,
    },
    Pop {
        #[serde(borrow)]
        key: Argument<'a>,
        end: End,
        count: Option<u64>,
    },
    /// LMPOP: pops from the first list that exists.
    PopFirst {
        #[serde(borrow)]
        keys: Vec<Argument<'a>>,
        end: End,
        count: u64,
    },
    Range(#[serde(borrow)] Argument<'a>, i64, i64),
    Length(#[serde(borrow)] Argument<'a>),
    Index(#[serde(borrow)] Argument<'a>, i64),
    Set(#[serde(borrow)] Argument<'a>, i64, Argument<'a>),
    /// LINSERT.
    Insert {
        #[serde(borrow)]
        key: Argument<'a>,
        before: bool,
        pivot: Argument<'a>,
        element: Argument<'a>,
    },
    /// LREM: the key, the count and the element. A count of zero removes all matches, and a negative one starts from
    /// the end.
    Remove(#[serde(borrow)] Argument<'a>, i64, Argument<'a>),
    Trim(#[serde(borrow)] Argument<'a>, i64, i64),
    Move {
        #[serde(borrow)]
        from: Argument<'a>,
        to: Argument<'a>,
        from_end: End,
        to_end: End,
    },
    /// LPOS. A `count` or `compared_max` of zero means no limit.
    Position {
        #[serde(borrow)]
        key: Argument<'a>,
        element: Argument<'a>,
        rank: i64,
        count: Option<u64>,
        compared_max: u64,
    },
}

impl<'a> Lists<'a> {
    pub(super) fn is_write(&self) -> bool {
        !matches!(self, Self::Range(..) | Self::Length(_) | Self::Index(..) | Self::Position { .. })
    }

    /// Whether the operation may use more memory; see [`super::Operation::may_grow`].
    pub(super) fn may_grow(&self) -> bool {
        let only_removes = matches!(
            self,
            Self::Pop { .. } | Self::PopFirst { .. } | Self::Remove(..) | Self::Trim(..)
        );
        self.is_write() && !only_removes
    }

    /// Returns the reason why the operation needs the total order of strong mode, if it does.
    pub(super) fn needs_order(&self) -> Option<Why> {
        match self {
            Self::Push { present: true, .. } => Some(Why::Condition),
            Self::Pop { .. } | Self::PopFirst { .. } | Self::Move { .. } => Some(Why::Take),
            Self::Set(..) | Self::Insert { .. } | Self::Trim(..) => Some(Why::Position),
            Self::Remove(_, count, _) if *count != 0 => Some(Why::Position),
            _ => None,
        }
    }

    pub(super) fn keys(&self) -> Vec<Argument<'a>> {
        match self {
            Self::Push { key, .. }
            | Self::Pop { key, .. }
            | Self::Range(key, ..)
            | Self::Length(key)
            | Self::Index(key, _)
            | Self::Set(key, ..)
            | Self::Insert { key, .. }
            | Self::Remove(key, ..)
            | Self::Trim(key, ..)
            | Self::Position { key, .. } => vec![*key],
            Self::PopFirst { keys, .. } => keys.clone(),
            Self::Move { from, to, .. } => vec![*from, *to],
        }
    }

    pub(super) fn perform(&self, cx: &mut Execution<'_>) -> Result<Answer, Refused> {
        match self {
            Self::Push { key, elements, end, present } => {
                push(cx, key, elements, *end, *present).map(Answer::count)
            }
            Self::Pop { key, end, count } => {
                let exists = cx.read_as(key, Kind::List, |view| view.kind().is_some())?;
                let popped = pop(cx, key, *end, count.unwrap_or(1))?;
                Ok(match count {
                    None => Answer::bulk_or_nil(popped.into_iter().next()),
                    Some(_) if !exists => Answer::NilArray,
                    Some(_) => Answer::bulks(popped),
                })
            }
            Self::PopFirst { keys, end, count } => {
                for key in keys {
                    if cx.read_as(key, Kind::List, |view| view.kind().is_some())? {
                        let popped = pop(cx, key, *end, *count)?;
                        let popped = [Answer::bulk(key), Answer::bulks(popped)];
                        return Ok(Answer::collect_bounded(Answer::Array, popped));
                    }
                }
                Ok(Answer::NilArray)
            }
            Self::Range(key, start, end) => cx.read_as(key, Kind::List, |view| {
                let span = index_range(*start, *end, length(view)).unwrap_or(0..0);
                let in_range = view.list_elements().skip(span.start).take(span.len());
                Answer::bulks(in_range.map(|(_, element)| element))
            }),
            Self::Length(key) => cx.read_as(key, Kind::List, |view| Answer::count(length(view))),
            Self::Index(key, index) => cx.read_as(key, Kind::List, |view| {
                Answer::bulk_or_nil(element_at(view, *index).map(|(_, element)| element))
            }),
            Self::Set(key, index, element) => {
                let found = cx.read_as(key, Kind::List, |view| match view.kind() {
                    None => Err(Refused::NoKey),
                    Some(_) => element_at(view, *index)
                        .map(|(position, _)| position)
                        .ok_or(Refused::NoIndex),
                })??;
                cx.put(key, role::list_field(found), Content::from(&**element));
                Ok(Answer::Ok)
            }
            Self::Insert { key, before, pivot, element } => {
                insert(cx, key, *before, pivot, element)
            }
            Self::Remove(key, count, element) => {
                let removed_max = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
                let removed_max = if *count == 0 { usize::MAX } else { removed_max };
                let (found, len) = cx.read_as(key, Kind::List, |view| {
                    let is_match =
                        |(_, candidate): &(ListPosition, &[u8])| *candidate == &**element;
                    let elements = view.kind().map(|_| view.list_elements());
                    let elements = elements.into_iter().flatten();
                    let positions: Vec<_> = if *count < 0 {
                        elements.rev().filter(is_match).take(removed_max).collect()
                    } else {
                        elements.filter(is_match).take(removed_max).collect()
                    };
                    let positions: Vec<_> =
                        positions.into_iter().map(|(position, _)| position).collect();
                    (positions, length(view))
                })?;
                remove_elements(cx, key, &found, len);
                Ok(Answer::count(found.len()))
            }
            Self::Trim(key, start, end) => {
                let (trimmed, len) = cx.read_as(key, Kind::List, |view| {
                    let len = length(view);
                    let kept = index_range(*start, *end, len).unwrap_or(0..0);
                    let left = view.list_elements().take(kept.start);
                    let right = view.list_elements().rev().take(len - kept.end);
                    (left.chain(right).map(|(position, _)| position).collect::<Vec<_>>(), len)
                })?;
                remove_elements(cx, key, &trimmed, len);
                Ok(Answer::Ok)
            }
            Self::Move { from, to, from_end, to_end } => {
                move_element(cx, from, to, *from_end, *to_end)
            }
            Self::Position { key, element, rank, count, compared_max } => {
                cx.read_as(key, Kind::List, |view| {
                    find_indexes(view, element, *rank, *count, *compared_max)
                })
            }
        }
    }
}

fn length(view: VisibleKey<'_>) -> usize {
    view.kind().map_or(0, |_| view.live_count(Kind::List))
}

/// Returns the element at a list index, which counts from the end if it is negative.
fn element_at(view: VisibleKey<'_>, index: i64) -> Option<(ListPosition, &[u8])> {
    let length = length(view);
    let span = index_range(index, index, length).filter(|_| index >= -(length as i64))?;
    // Walk from the nearer end.
    if span.start < length / 2 {
        view.list_elements().nth(span.start)
    } else {
        view.list_elements().nth_back(length - 1 - span.start)
    }
}

/// Returns the number for the next push at `end`.
fn next_push_number(view: VisibleKey<'_>, end: End) -> i64 {
    let mut elements = view.list_elements();
    let outermost = match end {
        _ if view.kind().is_none() => None,
        End::Left => elements.next(),
        End::Right => elements.next_back(),
    };
    // The first `LPUSH` takes a negative number, so that a position's sign shows which end was pushed to. Keyspace
    // events use it to tell `lpush` from `rpush`.
    let first_number = if end == End::Left { -SPACING } else { 0 };
    outermost.map_or(first_number, |(position, _)| next_number_towards(position.number, end))
}

/// Returns the number that is `SPACING` further towards `end` than `number`.
fn next_number_towards(number: i64, end: End) -> i64 {
    match end {
        End::Left => number.saturating_sub(SPACING),
        End::Right => number.saturating_add(SPACING),
    }
}

/// Pushes elements, and returns the list's new length. With `only_if_present`, it does not create a list.
fn push(
    cx: &mut Execution<'_>,
    key: &[u8],
    elements: &[Argument<'_>],
    end: End,
    only_if_present: bool,
) -> Result<usize, Refused> {
    let (number, old_length) =
        cx.read_as(key, Kind::List, |view| (next_push_number(view, end), length(view)))?;
    if only_if_present && old_length == 0 {
        return Ok(0);
    }
    if old_length == 0 {
        cx.prepare_new_key(key);
    }
    if cx.context.is_copy && end == End::Right {
        append_imported(cx, key, elements, number);
        return Ok(old_length + elements.len());
    }
    let origin = cx.origin();
    let last_offset = elements.len().saturating_sub(1);
    let first_index = first_position_index(cx) as usize;
    for (argument_index, element) in elements.iter().enumerate() {
        // `LPUSH a b` puts `b` before `a`.
        let offset = if end == End::Left { last_offset - argument_index } else { argument_index };
        let index = u32::try_from(first_index + offset).unwrap_or(u32::MAX);
        let position = ListPosition { number, origin, index };
        cx.put(key, role::list_field(position), Content::from(&**element));
    }
    Ok(old_length + elements.len())
}

/// Appends elements of an imported list, at positions that do not depend on how the import is divided into pushes.
/// `next_number` is the number that a push at the list's end would take.
fn append_imported(
    cx: &mut Execution<'_>,
    key: &[u8],
    elements: &[Argument<'_>],
    next_number: i64,
) {
    // If the list ends with an imported block, continue that block: get its number, next index and size.
    let last_block = cx.read(key, |view| {
        let (last, _) = view
            .list_elements()
            .next_back()
            .filter(|(position, _)| position.origin == IMPORT_ORIGIN)?;
        let block =
            view.list_elements().rev().take_while(|(position, _)| position.number == last.number);
        let bytes: usize = block.map(|(_, element)| element.len()).sum();
        Some((last.number, last.index.saturating_add(1), bytes))
    });
    let (mut number, mut index, mut bytes) = last_block.unwrap_or((next_number, 0, 0));
    for element in elements {
        if index >= IMPORT_BLOCK_ELEMENTS_MAX || bytes >= IMPORT_BLOCK_BYTES_MAX {
            (number, index, bytes) = (next_number_towards(number, End::Right), 0, 0);
        }
        let position = ListPosition { number, origin: IMPORT_ORIGIN, index };
        cx.put(key, role::list_field(position), Content::from(&**element));
        (index, bytes) = (index + 1, bytes + element.len());
    }
}

/// Returns the `ListPosition::index` for the first element that a command writes.
///
/// Suppose that node A pops the last element and then pushes a new one, while node B concurrently pops the same old
/// element. The new element may get the old one's number and origin. If it also got the same index, B's tombstone could
/// remove it. So in eventual mode the index is a hash of the store's newest stamp, which differs for each write. In
/// strong mode it is 0, because the log's pops are never concurrent.
fn first_position_index(cx: &Execution<'_>) -> u32 {
    let newest_stamp =
        cx.store().filter(|_| cx.mode() == Mode::Eventual).and_then(Store::greatest_client_stamp);
    newest_stamp.map_or(0, |stamp| {
        let numbers = [stamp.lamport.0, stamp.origin.0].map(u64::to_le_bytes);
        // Drop one bit, to leave room for the indexes of the push's other elements.
        XxHash3_64::oneshot(numbers.as_flattened()) as u32 >> 1
    })
}

/// Removes the elements at `positions`, given the list's current length.
fn remove_elements(cx: &mut Execution<'_>, key: &[u8], positions: &[ListPosition], len: usize) {
    for position in positions {
        cx.put(key, role::list_field(*position), Content::Tombstone);
    }
    if !positions.is_empty() && positions.len() == len {
        cx.on_collection_emptied(key, Kind::List);
    }
}

fn pop(cx: &mut Execution<'_>, key: &[u8], end: End, count: u64) -> Result<Vec<Vec<u8>>, Refused> {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let (popped, len) = cx.read_as(key, Kind::List, |view| {
        let len = length(view);
        let to_owned = |(position, element): (ListPosition, &[u8])| (position, element.to_vec());
        let count = count.min(len);
        let popped: Vec<_> = match end {
            End::Left => view.list_elements().take(count).collect(),
            End::Right => view.list_elements().rev().take(count).collect(),
        };
        part::check_answer_size(popped.iter().map(|(_, element)| *element))?;
        Ok((popped.into_iter().map(to_owned).collect::<Vec<_>>(), len))
    })??;
    let positions: Vec<_> = popped.iter().map(|(position, _)| *position).collect();
    remove_elements(cx, key, &positions, len);
    Ok(popped.into_iter().map(|(_, element)| element).collect())
}

/// Executes `LMOVE`.
fn move_element(
    cx: &mut Execution<'_>,
    from: &[u8],
    to: &[u8],
    from_end: End,
    to_end: End,
) -> Result<Answer, Refused> {
    let exists = cx.read_as(from, Kind::List, |view| view.kind().is_some())?;
    if !exists {
        return Ok(Answer::Nil);
    }
    // Check the destination's type before anything is written.
    cx.read_as(to, Kind::List, |_| ())?;
    let (position, element, len) = cx
        .read_as(from, Kind::List, |view| {
            let mut elements = view.list_elements();
            let outermost =
                if from_end == End::Left { elements.next() } else { elements.next_back() };
            outermost.map(|(position, element)| (position, element.to_vec(), length(view)))
        })?
        .ok_or(Refused::NoKey)?;
    // Push before removing, so that rotating a list of one element never empties it.
    let only_if_present = false;
    push(cx, to, &[Argument(&element)], to_end, only_if_present)?;
    // If `from` and `to` are one list, the push has just added an element, so this removal cannot empty it. Pass a
    // length that keeps `remove_elements` from treating it as emptied.
    remove_elements(cx, from, &[position], if from == to { usize::MAX } else { len });
    Ok(Answer::Bulk(element))
}

/// Executes `LINSERT`. Answers with the new length, 0 if the list does not exist, or -1 if `pivot` is not in it.
fn insert(
    cx: &mut Execution<'_>,
    key: &[u8],
    before: bool,
    pivot: &[u8],
    element: &[u8],
) -> Result<Answer, Refused> {
    let found = cx.read_as(key, Kind::List, |view| {
        view.kind()?;
        let pivot_index = view.list_elements().position(|(_, candidate)| candidate == pivot);
        Some((pivot_index, length(view)))
    })?;
    let Some((pivot_index, len)) = found else { return Ok(Answer::Integer(0)) };
    let Some(pivot_index) = pivot_index else { return Ok(Answer::Integer(-1)) };
    let new_index = if before { pivot_index } else { pivot_index + 1 };
    if new_index == 0 || new_index == len {
        let end = if new_index == 0 { End::Left } else { End::Right };
        let only_if_present = false;
        return push(cx, key, &[Argument(element)], end, only_if_present).map(Answer::count);
    }
    // The new element needs a number between those of its neighbours. If there is none, some of the following elements
    // get new numbers too: as few as make enough room. `moved` lists them. The new element and the moved ones then get
    // numbers that are `gap` apart, counting from the left neighbour's.
    let (left_number, gap, moved) = cx.read(key, |view| {
        let mut elements = view.list_elements().skip(new_index - 1);
        let left_number = elements.next().map_or(0, |(position, _)| position.number);
        let mut moved = Vec::new();
        for (position, element) in elements {
            // See whether this element can keep its number, if the new and the moved elements are spread evenly between
            // the left neighbour and it. They are `moved.len() + 1` elements, and so need one more gap than that.
            let gap = position.number.saturating_sub(left_number) / (moved.len() as i64 + 2);
            if gap >= RENUMBERED_SPACING_MIN || gap > 0 && moved.is_empty() {
                return (left_number, gap, moved);
            }
            moved.push((position, element.to_vec()));
        }
        // All following elements move, so there is unlimited room.
        (left_number, SPACING, moved)
    });
    // If an element moves into a position that another one vacates, its value replaces the tombstone.
    let mut new_cells: BTreeMap<_, _> =
        moved.iter().map(|(position, _)| (*position, Content::Tombstone)).collect();
    let elements = moved.into_iter().map(|(_, element)| element);
    let (origin, index, mut number) = (cx.origin(), first_position_index(cx), left_number);
    for element in std::iter::once(element.to_vec()).chain(elements) {
        number = number.saturating_add(gap);
        new_cells.insert(ListPosition { number, origin, index }, element.into());
    }
    for (position, content) in new_cells {
        cx.put(key, role::list_field(position), content);
    }
    Ok(Answer::count(len + 1))
}

/// Executes `LPOS`. It compares at most `compared_max` elements, from the end if `rank` is negative, and skips the
/// matches before match number `rank`.
fn find_indexes(
    view: VisibleKey<'_>,
    element: &[u8],
    rank: i64,
    count: Option<u64>,
    compared_max: u64,
) -> Answer {
    let len = length(view);
    let zero_as_unlimited = |limit: u64| match limit {
        0 => usize::MAX,
        limit => usize::try_from(limit).unwrap_or(usize::MAX),
    };
    let skipped_count =
        usize::try_from(rank.unsigned_abs()).unwrap_or(usize::MAX).saturating_sub(1);
    let wanted_count = count.map_or(1, zero_as_unlimited);
    let is_match = |(_, (_, candidate)): &(usize, (ListPosition, &[u8]))| *candidate == element;
    let compared_limit = zero_as_unlimited(compared_max);
    let elements = view.list_elements().take(len);
    let found: Vec<_> = if rank < 0 {
        let elements: Vec<_> = elements.enumerate().collect();
        let backwards = elements.into_iter().rev().take(compared_limit).filter(is_match);
        backwards.skip(skipped_count).take(wanted_count).map(|(index, _)| index).collect()
    } else {
        let numbered = elements.enumerate().take(compared_limit).filter(is_match);
        numbered.skip(skipped_count).take(wanted_count).map(|(index, _)| index).collect()
    };
    match count {
        None => found.first().map_or(Answer::Nil, |index| Answer::count(*index)),
        Some(_) => Answer::collect_bounded(Answer::Array, found.into_iter().map(Answer::count)),
    }
}
