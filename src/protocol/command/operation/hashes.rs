//! Hash operations. Each field is a cell, and its last write wins. Reads go through a `view` of the key.

use serde::{Deserialize, Serialize};

use super::execution::{Execution, check_names};
use super::part::Part;
use super::{Answer, Argument, Refused, Why, part};
use crate::protocol::model::cell::Content;
use crate::protocol::model::number::{FloatSumError, integer};
use crate::protocol::model::{number, role};
use crate::protocol::store::{Kind, Order, VisibleKey};

/// An operation on hashes. The first argument is always the key, and a *name* is a field of the hash.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each is the command of that name, its fields are its arguments")]
pub enum Hash<'a> {
    Set(#[serde(borrow)] Argument<'a>, Vec<(Argument<'a>, Argument<'a>)>),
    /// HMSET, which returns `OK` instead of a count.
    SetMany(#[serde(borrow)] Argument<'a>, Vec<(Argument<'a>, Argument<'a>)>),
    /// HSETNX.
    SetAbsent(#[serde(borrow)] Argument<'a>, Argument<'a>, Argument<'a>),
    Get(#[serde(borrow)] Argument<'a>, Argument<'a>),
    GetMany(#[serde(borrow)] Argument<'a>, Vec<Argument<'a>>),
    Delete(#[serde(borrow)] Argument<'a>, Vec<Argument<'a>>),
    Exists(#[serde(borrow)] Argument<'a>, Argument<'a>),
    /// HLEN.
    Size(#[serde(borrow)] Argument<'a>),
    /// HKEYS.
    Names(#[serde(borrow)] Argument<'a>),
    Values(#[serde(borrow)] Argument<'a>),
    /// HGETALL.
    All(#[serde(borrow)] Argument<'a>),
    /// HSTRLEN.
    Length(#[serde(borrow)] Argument<'a>, Argument<'a>),
    /// HINCRBY.
    Add(#[serde(borrow)] Argument<'a>, Argument<'a>, i64),
    /// HINCRBYFLOAT.
    AddFloat(#[serde(borrow)] Argument<'a>, Argument<'a>, Argument<'a>),
    /// HRANDFIELD. With a negative count, fields may repeat.
    Random {
        #[serde(borrow)]
        key: Argument<'a>,
        count: Option<i64>,
        /// WITHVALUES.
        values: bool,
    },
    /// HSCAN, with the cursor and options of one page.
    Scan(#[serde(borrow)] Argument<'a>, #[serde(borrow)] Part<'a>),
}

impl<'a> Hash<'a> {
    pub(super) fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Set(..)
                | Self::SetMany(..)
                | Self::SetAbsent(..)
                | Self::Delete(..)
                | Self::Add(..)
                | Self::AddFloat(..)
        )
    }

    /// Whether the operation may use more memory; see [`super::Operation::may_grow`].
    pub(super) fn may_grow(&self) -> bool {
        self.is_write() && !matches!(self, Self::Delete(..))
    }

    /// Returns the reason why the operation needs the total order of strong mode, if it does.
    pub(super) fn needs_order(&self) -> Option<Why> {
        match self {
            Self::SetAbsent(..) => Some(Why::Condition),
            Self::Add(..) | Self::AddFloat(..) => Some(Why::Count),
            _ => None,
        }
    }

    pub(super) fn key(&self) -> Argument<'a> {
        match self {
            Self::Set(key, _)
            | Self::SetMany(key, _)
            | Self::SetAbsent(key, ..)
            | Self::Get(key, _)
            | Self::GetMany(key, _)
            | Self::Delete(key, _)
            | Self::Exists(key, _)
            | Self::Size(key)
            | Self::Names(key)
            | Self::Values(key)
            | Self::All(key)
            | Self::Length(key, _)
            | Self::Add(key, ..)
            | Self::AddFloat(key, ..)
            | Self::Random { key, .. }
            | Self::Scan(key, _) => *key,
        }
    }

    pub(super) fn perform(&self, cx: &mut Execution<'_>) -> Result<Answer, Refused> {
        let key = self.key();
        let read_hash = |cx: &Execution<'_>, read: &dyn Fn(VisibleKey<'_>) -> Answer| {
            cx.read_as(&key, Kind::Hash, read)
        };
        match self {
            Self::Set(_, pairs) => Ok(Answer::count(set(cx, &key, pairs)?)),
            Self::SetMany(_, pairs) => set(cx, &key, pairs).map(|_| Answer::Ok),
            Self::SetAbsent(_, name, value) => {
                let is_absent = read_field(cx, &key, name)?.is_none();
                if is_absent {
                    set(cx, &key, &[(*name, *value)])?;
                }
                Ok(Answer::flag(is_absent))
            }
            Self::Get(_, name) => {
                read_hash(cx, &|view| Answer::bulk_or_nil(field_value(view, name)))
            }
            Self::GetMany(_, names) => read_hash(cx, &|view| {
                let values = names.iter().map(|name| Answer::bulk_or_nil(field_value(view, name)));
                Answer::collect_bounded(Answer::Array, values)
            }),
            Self::Delete(_, names) => delete(cx, &key, names),
            Self::Exists(_, name) => {
                read_hash(cx, &|view| Answer::flag(field_value(view, name).is_some()))
            }
            Self::Size(_) => read_hash(cx, &|view| Answer::count(view.live_count(Kind::Hash))),
            Self::Names(_) => read_hash(cx, &|view| {
                Answer::bulks(view.names_and_values(Kind::Hash).map(|(name, _)| name))
            }),
            Self::Values(_) => read_hash(cx, &|view| {
                Answer::bulks(view.names_and_values(Kind::Hash).map(|(_, value)| value))
            }),
            Self::All(_) => read_hash(cx, &|view| {
                let pairs =
                    view.names_and_values(Kind::Hash).flat_map(|(name, value)| [name, value]);
                Answer::collect_bounded(Answer::Map, pairs.map(Answer::bulk))
            }),
            Self::Length(_, name) => {
                read_hash(cx, &|view| Answer::count(field_value(view, name).map_or(0, <[u8]>::len)))
            }
            Self::Add(_, name, by) => {
                let before = read_field(cx, &key, name)?;
                let before = before.map_or(Some(0), |text| integer(&text));
                let before = before.ok_or(Refused::HashNotInteger)?;
                let after = before.checked_add(*by).ok_or(Refused::Overflow)?;
                set(cx, &key, &[(*name, Argument(after.to_string().as_bytes()))])?;
                Ok(Answer::Integer(after))
            }
            Self::AddFloat(_, name, by) => {
                let before = read_field(cx, &key, name)?.unwrap_or_else(|| b"0".to_vec());
                let after = number::add_floats(&before, by).map_err(|error| match error {
                    FloatSumError::NotFloat => Refused::HashNotFloat,
                    FloatSumError::NotFinite => Refused::NotFinite,
                })?;
                set(cx, &key, &[(*name, Argument(after.as_bytes()))])?;
                Ok(Answer::bulk(after))
            }
            Self::Random { count, values, .. } => random_fields(cx, &key, *count, *values),
            Self::Scan(_, page) => {
                read_hash(cx, &|view| page.scan_page(view, Kind::Hash, |value| Answer::bulk(value)))
            }
        }
    }
}

fn field_value<'a>(view: VisibleKey<'a>, name: &[u8]) -> Option<&'a [u8]> {
    view.kind().and_then(|_| view.value(&role::hash_field(name)))
}

/// Returns a copy of a field's value. Fails if the key is not a hash.
fn read_field(cx: &Execution<'_>, key: &[u8], name: &[u8]) -> Result<Option<Vec<u8>>, Refused> {
    cx.read_as(key, Kind::Hash, |view| field_value(view, name).map(<[u8]>::to_vec))
}

/// Sets fields, and returns how many are new. If a field is given twice, its last value wins.
fn set(
    cx: &mut Execution<'_>,
    key: &[u8],
    pairs: &[(Argument<'_>, Argument<'_>)],
) -> Result<usize, Refused> {
    check_names(pairs.iter().map(|(name, _)| name))?;
    let distinct = part::dedup_pairs(pairs);
    let fields = distinct.iter().map(|(name, value)| (role::hash_field(name), value));
    let fields: smallvec::SmallVec<[_; 1]> = fields.collect();
    let (new_count, is_absent) = cx.read_as(key, Kind::Hash, |view| {
        let is_absent = view.kind().is_none();
        let is_new = |field| is_absent || view.value(field).is_none();
        (fields.iter().filter(|(field, _)| is_new(field)).count(), is_absent)
    })?;
    if is_absent {
        cx.prepare_new_key(key);
    }
    for (field, value) in fields {
        cx.put(key, field, Content::from(&**value));
    }
    Ok(new_count)
}

fn delete(cx: &mut Execution<'_>, key: &[u8], names: &[Argument<'_>]) -> Result<Answer, Refused> {
    let names = part::dedup_names(names);
    let (found, field_count) = cx.read_as(key, Kind::Hash, |view| {
        let found = names.iter().copied().filter(|name| field_value(view, name).is_some());
        (found.collect::<Vec<_>>(), view.live_count(Kind::Hash))
    })?;
    for name in &found {
        cx.put(key, role::hash_field(name), Content::Tombstone);
    }
    if !found.is_empty() && found.len() == field_count {
        cx.on_collection_emptied(key, Kind::Hash);
    }
    Ok(Answer::count(found.len()))
}

/// Executes `HRANDFIELD`.
fn random_fields(
    cx: &mut Execution<'_>,
    key: &[u8],
    count: Option<i64>,
    with_values: bool,
) -> Result<Answer, Refused> {
    let field_count = cx.read_as(key, Kind::Hash, |view| match view.kind() {
        Some(_) => view.live_count(Kind::Hash),
        None => 0,
    })?;
    let indexes = part::choose_indexes(cx, field_count, count)?;
    cx.read_as(key, Kind::Hash, |view| {
        // The indexes refer to the order by the names' hashes, which is the same at every replica.
        let fields = view.ordered(Kind::Hash, Order::Hash);
        let chosen = fields.map(|fields| fields.at_indexes(&indexes)).unwrap_or_default();
        let mut chosen = chosen.into_iter();
        if count.is_none() {
            return Answer::bulk_or_nil(chosen.next().map(|(name, _)| name));
        }
        if with_values {
            let flat = chosen.flat_map(|(name, value)| [name, value]);
            Answer::collect_bounded(Answer::Pairs, flat.map(Answer::bulk))
        } else {
            Answer::bulks(chosen.map(|(name, _)| name))
        }
    })
}
