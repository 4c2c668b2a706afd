//! The value of a count: its total in 8 bytes, followed by what tells since when it has counted.
//!
//! | kind | after the total |
//! |---|---|
//! | It begins with its own write | nothing |
//! | It began earlier | the stamp of its first increment: epoch (4 bytes), Lamport counter (8) and origin (8) |
//! | *Dated*: it began under a TTL | `DATED_TAG`, the TTL's stamp, and how much later the first increment's Lamport counter is |
//! | *Merged* by a fold | see `merged_count_value` |
//!
//! A dated count's origin has 8 bytes, and its other numbers are in LEB128, so that it is no longer than an ordinary
//! count. The difference 0 says that it begins with its own write. Dated counts came with wire level 31.

use super::{Role, role_of};
use crate::protocol::model::cell::{CellWrite, Content};
use crate::protocol::model::id::Origin;
use crate::protocol::model::packed::{Packer, Unpacker};
use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};

/// The bytes of the total with which a count's value begins.
const TOTAL_BYTES: usize = 8;

/// The size of the stamp in an ordinary count.
const STAMP_BYTES: usize = 20;

/// The byte that follows the total in a dated count. An ordinary count has the top byte of an epoch there.
const DATED_TAG: u8 = 0xfe;

/// The bytes that follow the total in a merged count.
const MERGED_COUNT_TAG: [u8; 4] = [0xff; 4];

/// One origin's increments.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Count {
    pub(crate) total: i64,
    /// The stamp of the first increment, unless that is the write of this version.
    pub(crate) first: Option<Stamp>,
    /// The stamp of the TTL under which the count began. A write that supersedes that TTL supersedes the count.
    pub(crate) dated: Option<Stamp>,
}

impl Count {
    /// Decodes a cell with this stamp, as the basis of its next version.
    #[inline]
    pub(crate) fn continuing(value: &[u8], cell_stamp: Stamp) -> Self {
        let dated = dating(value).map(|(stamp, _)| stamp);
        Self { total: count_total(value), first: Some(first_increment(value, cell_stamp)), dated }
    }

    #[inline]
    pub(crate) fn encode(self) -> Content {
        let Some(ttl) = self.dated else { return count_value(self.total, self.first) };
        // The stamp of an uncommitted increment is a placeholder of another epoch.
        let first = self.first.filter(|first| first.epoch == ttl.epoch);
        let mut bytes = Packer(Vec::with_capacity(TOTAL_BYTES + STAMP_BYTES));
        bytes.0.extend(self.total.to_be_bytes());
        bytes.0.push(DATED_TAG);
        bytes.0.extend(ttl.origin.0.to_le_bytes());
        bytes.number(ttl.epoch.0.into());
        bytes.number(ttl.lamport.0);
        bytes.number(first.map_or(0, |first| first.lamport.0.saturating_sub(ttl.lamport.0)));
        Content::from(bytes.0)
    }
}

/// Decodes a dated count: the TTL's stamp, and the distance to the first increment.
#[inline]
fn dating(value: &[u8]) -> Option<(Stamp, u64)> {
    let mut rest = Unpacker::new(value.get(TOTAL_BYTES..)?.strip_prefix(&[DATED_TAG])?);
    let (origin, epoch) = (rest.origin()?, Epoch(rest.number()?.try_into().ok()?));
    Some((Stamp { epoch, lamport: Lamport(rest.number()?), origin }, rest.number()?))
}

/// Encodes a count that is not dated. Without the stamp of its `first` increment, it starts at its cell's stamp.
pub(crate) fn count_value(total: i64, first: Option<Stamp>) -> Content {
    let mut bytes = [0; TOTAL_BYTES + STAMP_BYTES];
    let (total_bytes, stamp_bytes) = bytes.split_at_mut(TOTAL_BYTES);
    total_bytes.copy_from_slice(&total.to_be_bytes());
    let Some(first) = first else { return Content::from(&*total_bytes) };
    stamp_bytes[..4].copy_from_slice(&first.epoch.0.to_be_bytes());
    stamp_bytes[4..12].copy_from_slice(&first.lamport.0.to_be_bytes());
    stamp_bytes[12..].copy_from_slice(&first.origin.0.to_be_bytes());
    Content::from(&bytes[..])
}

/// The total in the bytes of a count.
pub(crate) fn count_total(value: &[u8]) -> i64 {
    value.first_chunk::<TOTAL_BYTES>().map_or(0, |total| i64::from_be_bytes(*total))
}

/// Returns a count's *start stamp*, which a write must exceed to supersede it: the stamp of the TTL under which it
/// began, or else that of its first increment.
#[inline]
pub(crate) fn count_start(value: &[u8], cell_stamp: Stamp) -> Stamp {
    dating(value).map_or_else(|| first_increment(value, cell_stamp), |(ttl, _)| ttl.min(cell_stamp))
}

/// Returns the stamp of a count's first increment. It is never above `cell_stamp`, the stamp of the count's cell.
pub(crate) fn first_increment(value: &[u8], cell_stamp: Stamp) -> Stamp {
    let of_ordinary_count = || {
        let rest = value.get(TOTAL_BYTES..).filter(|rest| rest.len() == STAMP_BYTES)?;
        let (epoch, rest) = rest.split_first_chunk::<4>()?;
        let (lamport, rest) = rest.split_first_chunk::<8>()?;
        Some(Stamp {
            epoch: Epoch(u32::from_be_bytes(*epoch)),
            lamport: Lamport(u64::from_be_bytes(*lamport)),
            origin: Origin(u64::from_be_bytes(rest.try_into().ok()?)),
        })
    };
    let first = match dating(value) {
        None => of_ordinary_count(),
        Some((_, 0)) => None,
        Some((ttl, later)) => Some(Stamp {
            epoch: ttl.epoch,
            lamport: Lamport(ttl.lamport.0.saturating_add(later)),
            origin: cell_stamp.origin,
        }),
    };
    first.map_or(cell_stamp, |first| first.min(cell_stamp))
}

/// If `cell` is a count, removes its start stamp, so that it starts at the stamp of the write that carries it.
pub(crate) fn restart_count(cell: &mut CellWrite) {
    if let Some(value) = cell.content.value().filter(|_| is_count(cell)) {
        cell.content = count_value(count_total(value), None);
    }
}

/// Whether a count begins with its own write. It is then treated as having no earlier version, which a join relies on.
/// That includes a count that a restore or an applied orphan has written anew, although its total has earlier
/// increments.
pub(crate) fn is_first_version(content: &Content) -> bool {
    content.value().is_some_and(|value| {
        value.len() == TOTAL_BYTES || dating(value).is_some_and(|(_, later)| later == 0)
    })
}

/// Whether the value of a count says that it began under a TTL.
#[inline]
pub(crate) fn is_dated(content: &Content) -> bool {
    content.value().and_then(dating).is_some()
}

/// Encodes a merged count, whose last increment had the stamp `latest`. The value is as long as an ordinary count's:
///
/// | | 8 bytes | 4 bytes | 16 bytes |
/// |---|---|---|---|
/// | ordinary | total | start stamp's epoch | start stamp's Lamport counter and origin |
/// | merged | total | `MERGED_COUNT_TAG` | `latest` without the lower half of its origin, or zeros for `None` |
///
/// `first_increment` needs no special case. It reads the tag as the highest possible epoch, finds that stamp above
/// the cell's stamp, and returns the cell's stamp.
pub(crate) fn merged_count_value(total: i64, latest: Option<Stamp>) -> Content {
    let packed = latest.map_or(0, |stamp| {
        u128::from(stamp.epoch.0) << 96
            | u128::from(stamp.lamport.0) << 32
            | u128::from(stamp.origin.0 >> 32)
    });
    Content::from([&total.to_be_bytes()[..], &MERGED_COUNT_TAG, &packed.to_be_bytes()].concat())
}

/// Decodes the stamp of the latest increment from a merged count. Returns `None` for any other value.
fn merged_stamp(content: &Content) -> Option<Stamp> {
    let packed = content.value()?.get(TOTAL_BYTES..)?.strip_prefix(&MERGED_COUNT_TAG)?;
    let packed = u128::from_be_bytes(packed.try_into().ok()?);
    let (epoch, lamport) = (Epoch((packed >> 96) as u32), Lamport((packed >> 32) as u64));
    let origin = Origin((packed as u64) << 32);
    // An ordinary count can look tagged too. If a transaction increments a new counter twice, the start stamp is the
    // placeholder for uncommitted cells, whose epoch and Lamport counter have all bits set. That epoch equals the tag,
    // and that counter decodes here as epoch `u32::MAX`, which no merged count has.
    (epoch.0 < u32::MAX).then_some(Stamp { epoch, lamport, origin })
}

/// Returns the stamp of a client's last increment to a count whose cell has the stamp `cell_stamp`.
///
/// After concurrent writes a key may have cells of several types, and their stamps decide which type clients see. A
/// fold gives the merged count's cell a higher stamp, which could turn a visible hash into a counter. So a merged count
/// is compared by the stamp that it stores. If it stores zeros, as below wire level 24, the cell's stamp is used.
pub(crate) fn last_increment_stamp(content: &Content, cell_stamp: Stamp) -> Stamp {
    merged_stamp(content).filter(|it| it.lamport > Lamport(0)).unwrap_or(cell_stamp)
}

/// Whether the value of a count is a merged count, which holds the increments of several origins.
pub(crate) fn is_merged_count(content: &Content) -> bool {
    merged_stamp(content).is_some()
}

pub(crate) fn is_count(cell: &CellWrite) -> bool {
    role_of(&cell.key, &cell.field) == Role::Count
}

/// Whether a cell is a count that a fold has merged.
pub(crate) fn is_merged_count_cell(cell: &CellWrite) -> bool {
    is_count(cell) && is_merged_count(&cell.content)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(lamport: u64) -> Stamp {
        Stamp { epoch: Epoch(1), lamport: Lamport(lamport), origin: Origin(2) }
    }

    #[test]
    fn a_counts_start_stamp_never_exceeds_its_cells_stamp() {
        let count = count_value(-5, Some(stamp(8)));
        let value = count.value().unwrap();
        assert_eq!((count_total(value), count_start(value, stamp(9))), (-5, stamp(8)));
        assert_eq!(count_start(value, stamp(7)), stamp(7));
        assert_eq!(count_start(count_value(1, None).value().unwrap(), stamp(7)), stamp(7));
    }

    #[test]
    fn a_dated_count_keeps_both_of_its_starts() {
        let ttl = Stamp { origin: Origin(u64::MAX), ..stamp(1 << 30) };
        let first = Count { total: 1, first: None, dated: Some(ttl) }.encode();
        let next = Count::continuing(first.value().unwrap(), stamp(3 << 30)).encode();
        assert!(is_first_version(&first) && !is_first_version(&next) && !is_merged_count(&next));
        let (value, cell_stamp) = (next.value().unwrap(), stamp(4 << 30));
        assert_eq!(count_start(value, cell_stamp), ttl);
        assert_eq!(first_increment(value, cell_stamp), stamp(3 << 30));
        assert!(value.len() <= count_value(1, Some(ttl)).value().unwrap().len());
    }
}
