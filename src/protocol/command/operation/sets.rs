//! Set operations, with add-wins semantics: an add survives a removal that had not seen it.
//!
//! A member has one cell for each origin that has added it, and that origin rewrites the cell with every `SADD`. A
//! removal writes tombstones into the cells that it sees, and records which adds those were. A later add by the same
//! origin then wins over the tombstone, whatever the stamps (`model::role`).
//!
//! `SADD` writes even a member that exists already, so that the add survives a concurrent removal. The exception is
//! strong mode below wire level 24. It merges no late writes, so no removal can be concurrent.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::execution::{Execution, check_names};
use super::part::Part;
use super::{Answer, Argument, Refused, Why, part};
use crate::protocol::model::cell::{Content, Field};
use crate::protocol::model::role;
use crate::protocol::model::stamp::Dot;
use crate::protocol::store::{Kind, Order, VisibleKey};

/// A way to combine sets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Combine {
    /// The intersection.
    Inter,
    /// The union.
    Union,
    /// The difference: the members of the first set that are in no other.
    Diff,
}

/// An operation on sets.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each is the command of that name, its fields are its arguments")]
pub enum Sets<'a> {
    Add(#[serde(borrow)] Argument<'a>, Vec<Argument<'a>>),
    Remove(#[serde(borrow)] Argument<'a>, Vec<Argument<'a>>),
    Members(#[serde(borrow)] Argument<'a>),
    /// SISMEMBER.
    Contains(#[serde(borrow)] Argument<'a>, Argument<'a>),
    /// SMISMEMBER.
    ContainsMany(#[serde(borrow)] Argument<'a>, Vec<Argument<'a>>),
    /// SCARD.
    Size(#[serde(borrow)] Argument<'a>),
    Pop(#[serde(borrow)] Argument<'a>, Option<u64>),
    /// SRANDMEMBER.
    Random(#[serde(borrow)] Argument<'a>, Option<i64>),
    Move {
        #[serde(borrow)]
        from: Argument<'a>,
        to: Argument<'a>,
        member: Argument<'a>,
    },
    /// SINTER, SUNION and SDIFF.
    Combine(Combine, #[serde(borrow)] Vec<Argument<'a>>),
    /// SINTERSTORE, SUNIONSTORE and SDIFFSTORE.
    Store {
        how: Combine,
        #[serde(borrow)]
        to: Argument<'a>,
        keys: Vec<Argument<'a>>,
    },
    /// SINTERCARD. A `limit` of zero means no limit.
    InterSize {
        #[serde(borrow)]
        keys: Vec<Argument<'a>>,
        limit: u64,
    },
    /// SSCAN, with the cursor and options of one page.
    Scan(#[serde(borrow)] Argument<'a>, #[serde(borrow)] Part<'a>),
}

type Members = BTreeSet<Vec<u8>>;

impl<'a> Sets<'a> {
    pub(super) fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Add(..)
                | Self::Remove(..)
                | Self::Pop(..)
                | Self::Move { .. }
                | Self::Store { .. }
        )
    }

    /// Whether the operation may use more memory; see [`super::Operation::may_grow`].
    pub(super) fn may_grow(&self) -> bool {
        matches!(self, Self::Add(..) | Self::Store { .. })
    }

    /// Returns the reason why the operation needs the total order of strong mode, if it does.
    pub(super) fn needs_order(&self) -> Option<Why> {
        match self {
            Self::Pop(..) => Some(Why::Take),
            Self::Move { .. } => Some(Why::Condition),
            _ => None,
        }
    }

    pub(super) fn keys(&self) -> Vec<Argument<'a>> {
        match self {
            Self::Add(key, _)
            | Self::Remove(key, _)
            | Self::Members(key)
            | Self::Contains(key, _)
            | Self::ContainsMany(key, _)
            | Self::Size(key)
            | Self::Pop(key, _)
            | Self::Random(key, _)
            | Self::Scan(key, _) => vec![*key],
            Self::Move { from, to, .. } => vec![*from, *to],
            Self::Combine(_, keys) | Self::InterSize { keys, .. } => keys.clone(),
            Self::Store { to, keys, .. } => [*to].into_iter().chain(keys.iter().copied()).collect(),
        }
    }

    pub(super) fn perform(&self, cx: &mut Execution<'_>) -> Result<Answer, Refused> {
        Ok(match self {
            Self::Add(key, names) => Answer::count(add(cx, key, names)?),
            Self::Remove(key, names) => Answer::count(remove(cx, key, names)?),
            Self::Members(key) => cx.read_as(key, Kind::Set, |view| {
                let members = view.kind().map(|_| view.members());
                Answer::collect_bounded(
                    Answer::Set,
                    members.into_iter().flatten().map(Answer::bulk),
                )
            })?,
            Self::Contains(key, member) => Answer::flag(contains(cx, key, member)?),
            Self::ContainsMany(key, names) => {
                let each = names.iter().map(|name| contains(cx, key, name).map(Answer::flag));
                Answer::Array(each.collect::<Result<_, _>>()?)
            }
            Self::Size(key) => Answer::count(size(cx, key)?),
            Self::Pop(key, count) => return pop(cx, key, *count),
            Self::Random(key, count) => {
                let mut chosen = random_members(cx, key, *count)?.into_iter();
                match count {
                    None => Answer::bulk_or_nil(chosen.next()),
                    Some(_) => Answer::bulks(chosen),
                }
            }
            Self::Move { from, to, member } => {
                // If the source does not exist, the destination's type is not checked.
                if !cx.read_as(from, Kind::Set, |view| view.kind().is_some())? {
                    return Ok(Answer::Integer(0));
                }
                cx.read_as(to, Kind::Set, |_| ())?;
                let is_member = contains(cx, from, member)?;
                if is_member && from != to {
                    remove(cx, from, &[*member])?;
                    add(cx, to, &[*member])?;
                }
                Answer::flag(is_member)
            }
            Self::Combine(how, keys) => to_answer(&combine_sets(cx, *how, keys)?),
            Self::Store { how, to, keys } => {
                let members = combine_sets(cx, *how, keys)?;
                let existed = cx.kind(to).is_some();
                if existed || !members.is_empty() {
                    cx.put(to, Field::whole_key(), Content::Tombstone);
                }
                for member in &members {
                    cx.put(to, role::set_field(member, cx.origin()), Content::from(&b""[..]));
                }
                Answer::count(members.len())
            }
            Self::InterSize { keys, limit } => {
                let size = combine_sets(cx, Combine::Inter, keys)?.len();
                let limit = usize::try_from(*limit).unwrap_or(usize::MAX);
                Answer::count(if limit == 0 { size } else { size.min(limit) })
            }
            Self::Scan(key, page) => {
                cx.read_as(key, Kind::Set, |view| page.scan_page(view, Kind::Set, |_| Answer::Nil))?
            }
        })
    }
}

fn to_answer(members: &Members) -> Answer {
    Answer::collect_bounded(Answer::Set, members.iter().map(Answer::bulk))
}

fn members(cx: &Execution<'_>, key: &[u8]) -> Result<Members, Refused> {
    cx.read_as(key, Kind::Set, |view| match view.kind() {
        Some(_) => view.members().map(<[u8]>::to_vec).collect(),
        None => Members::new(),
    })
}

fn size(cx: &Execution<'_>, key: &[u8]) -> Result<usize, Refused> {
    cx.read_as(key, Kind::Set, |view| view.kind().map_or(0, |_| view.set_size()))
}

fn contains(cx: &Execution<'_>, key: &[u8], member: &[u8]) -> Result<bool, Refused> {
    cx.read_as(key, Kind::Set, |view| is_member_of(&view, member))
}

fn is_member_of(view: &VisibleKey<'_>, member: &[u8]) -> bool {
    view.kind().is_some() && view.has_member(&role::set_prefix(member))
}

fn combine_sets(
    cx: &Execution<'_>,
    how: Combine,
    keys: &[Argument<'_>],
) -> Result<Members, Refused> {
    let mut keys = keys.to_vec();
    if how == Combine::Inter {
        // Copy only the smallest set, and look up its members in the others.
        let sizes = keys.iter().map(|key| size(cx, key)).collect::<Result<Vec<_>, _>>()?;
        let smallest = (0..keys.len()).min_by_key(|index| sizes[*index]).unwrap_or_default();
        keys.swap(0, smallest);
    }
    let Some((first, others)) = keys.split_first() else { return Ok(Members::new()) };
    let mut all = members(cx, first)?;
    for key in others {
        match how {
            Combine::Union => all.extend(members(cx, key)?),
            Combine::Inter | Combine::Diff => cx.read_as(key, Kind::Set, |view| {
                let keeps_common_members = how == Combine::Inter;
                all.retain(|member| is_member_of(&view, member) == keeps_common_members);
            })?,
        }
    }
    Ok(all)
}

/// Adds members, and returns how many are new.
fn add(cx: &mut Execution<'_>, key: &[u8], names: &[Argument<'_>]) -> Result<usize, Refused> {
    check_names(names)?;
    let (origin, names) = (cx.origin(), part::dedup_names(names));
    let (found, is_absent) = cx.read_as(key, Kind::Set, |view| {
        let is_absent = view.kind().is_none();
        // Returns this origin's field for a member, and whether any origin has added the member.
        let find = |name: &Argument<'_>| {
            let own_field = role::set_field_buf(name, origin);
            let has_any_add = || view.has_member(role::set_prefix_of(own_field.as_bytes()));
            let is_member = view.has_field(own_field.as_bytes()) || !is_absent && has_any_add();
            (own_field, is_member)
        };
        (names.iter().map(find).collect::<SmallVec<[_; 1]>>(), is_absent)
    })?;
    if is_absent {
        cx.prepare_new_key(key);
    }
    let mut added_count = 0;
    for (own_field, is_member) in found {
        added_count += usize::from(!is_member);
        // Write an existing member again, so that it survives a concurrent removal.
        if !is_member || cx.may_have_concurrent_writes() {
            cx.put(key, own_field.field(), Content::from(&b""[..]));
        }
    }
    Ok(added_count)
}

/// Removes members, and returns how many existed.
fn remove(cx: &mut Execution<'_>, key: &[u8], names: &[Argument<'_>]) -> Result<usize, Refused> {
    remove_distinct(cx, key, &part::dedup_names(names))
}

/// Like `remove`, for `names` without duplicates.
fn remove_distinct(
    cx: &mut Execution<'_>,
    key: &[u8],
    names: &[Argument<'_>],
) -> Result<usize, Refused> {
    // Find the cells of each member that exists: one for each origin that added it.
    let (adds_by_member, mut cells_left) = cx.read_as(key, Kind::Set, |view| {
        let is_absent = view.kind().is_none();
        let names = names.iter().filter(|_| !is_absent);
        let adds = names.map(|name| {
            let prefix = role::set_prefix(name);
            let adds = view.add_dots(&prefix);
            adds.collect::<Vec<(Field, Dot)>>()
        });
        let adds_by_member: Vec<_> = adds.filter(|adds| !adds.is_empty()).collect();
        (adds_by_member, view.live_count(Kind::Set))
    })?;
    for (field, dot) in adds_by_member.iter().flatten() {
        cx.put_replacing(key, field.clone(), Content::Tombstone, Some(*dot));
        cells_left = cells_left.saturating_sub(1);
    }
    if !adds_by_member.is_empty() && cells_left == 0 {
        cx.on_collection_emptied(key, Kind::Set);
    }
    Ok(adds_by_member.len())
}

/// Returns randomly chosen members: one without a `count`, up to `count` distinct ones, or for a negative count exactly
/// that many, with repeats.
fn random_members(
    cx: &mut Execution<'_>,
    key: &[u8],
    count: Option<i64>,
) -> Result<Vec<Vec<u8>>, Refused> {
    let (member_count, cell_count) = cx.read_as(key, Kind::Set, |view| match view.kind() {
        Some(_) => (view.set_size(), view.live_count(Kind::Set)),
        None => (0, 0),
    })?;
    let indexes = part::choose_indexes(cx, member_count, count)?;
    if member_count != cell_count {
        // Some members were added by several origins and have several cells, so cell indexes are not member indexes.
        // Choose from a list of all members instead.
        let all: Vec<_> = members(cx, key)?.into_iter().collect();
        return copy_names(indexes.iter().filter_map(|index| all.get(*index).map(Vec::as_slice)));
    }
    cx.read_as(key, Kind::Set, |view| {
        let members = view.ordered(Kind::Set, Order::Hash);
        let chosen = members.map(|members| members.at_indexes(&indexes)).unwrap_or_default();
        copy_names(chosen.into_iter().map(|(member, _)| member))
    })?
}

/// Copies names after checking their total size, because a name may repeat many times.
fn copy_names<'a>(names: impl Iterator<Item = &'a [u8]> + Clone) -> Result<Vec<Vec<u8>>, Refused> {
    part::check_answer_size(names.clone())?;
    Ok(names.map(<[u8]>::to_vec).collect())
}

fn pop(cx: &mut Execution<'_>, key: &[u8], count: Option<u64>) -> Result<Answer, Refused> {
    let wanted_count = i64::try_from(count.unwrap_or(1)).unwrap_or(i64::MAX);
    let chosen = random_members(cx, key, Some(wanted_count))?;
    let names: Vec<_> = chosen.iter().map(|name| Argument(name)).collect();
    remove_distinct(cx, key, &names)?;
    Ok(match count {
        None => Answer::bulk_or_nil(chosen.first()),
        Some(_) => Answer::collect_bounded(Answer::Set, chosen.iter().map(Answer::bulk)),
    })
}
