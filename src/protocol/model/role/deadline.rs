//! A key's deadline cells, and which of them decides when the key expires.
//!
//! Each origin sets TTLs in a cell of its own, so concurrent changes all stay, and the longest is *visible*. `PERSIST`
//! writes an empty value, which is the longest. One cell in which the longer TTL won would not converge: a `SET` with a
//! stamp between two versions removes the longer one, and the shorter one is then gone only at some replicas.
//!
//! The *shared* cell has no owner, and its version with the higher stamp wins. It is written below wire level 31 and by
//! restores, and counts as one more deadline.

use super::{DEADLINE, Role, field_from_parts};
use crate::protocol::model::cell::{CellWrite, Content, Field};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Epoch, Stamp};

/// The field of the shared deadline, with which all deadline fields begin.
pub(crate) const SHARED_DEADLINE: [u8; 1] = [DEADLINE];

pub(crate) fn shared_deadline_field() -> Field {
    Field::new(&SHARED_DEADLINE)
}

/// Returns the field of an origin's deadline.
pub(crate) fn deadline_field(origin: Origin) -> Field {
    field_from_parts(DEADLINE, [&origin.0.to_be_bytes()])
}

/// Encodes a deadline in milliseconds since 1970. `None` is the result of `PERSIST`.
pub(crate) fn deadline_value(milliseconds: Option<u64>) -> Content {
    Content::from(milliseconds.map(u64::to_be_bytes).as_ref().map_or(&[][..], |bytes| bytes))
}

/// Decodes a deadline. `None` never expires.
#[inline]
pub(crate) fn deadline(value: &[u8]) -> Option<u64> {
    value.try_into().ok().map(u64::from_be_bytes)
}

/// Returns the key by which live deadline cells compare. The greatest is visible. The epoch comes first, so that a late
/// write cannot prolong a lease of strong mode.
#[inline]
pub(crate) fn deadline_rank(stamp: Stamp, value: &[u8]) -> (Epoch, u64, Stamp) {
    (stamp.epoch, deadline(value).unwrap_or(u64::MAX), stamp)
}

/// Returns the stamp of the visible deadline cell among one key's `cells`, and its deadline.
pub(crate) fn visible_deadline<'a>(
    cells: impl IntoIterator<Item = (Stamp, &'a CellWrite)>,
) -> Option<(Stamp, Option<u64>)> {
    let deadlines = cells.into_iter().filter(|(_, cell)| Role::of(&cell.field) == Role::Deadline);
    let live = deadlines.filter_map(|(stamp, cell)| Some((stamp, cell.content.value()?)));
    let (stamp, value) = live.max_by_key(|(stamp, value)| deadline_rank(*stamp, value))?;
    Some((stamp, deadline(value)))
}
