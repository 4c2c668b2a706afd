//! Stops a read that runs without the shard's lock if it would be slow.
//!
//! The store's map is split into partitions, each with its own lock. A read locks its key's partition, and a writer
//! that needs the same partition would block its whole thread until the read ends. So a read without the shard's lock
//! has a `Limit`. If the read would exceed it, the key appears to be missing and a flag is set. The caller sees the
//! flag, discards the result, and repeats the read under the shard's lock.

use std::cell::Cell;

use super::entry::Entry;
use super::orders::Order;
use super::partition::Stored;
use super::visible::KINDS;
use crate::protocol::model::role::Role;

/// How much a read may touch in one key: about 0.1 ms of work.
const CELLS_MAX: usize = 2_000;
const BYTES_MAX: usize = 512 << 10;

/// Limits the work of a read, if it is on, and records whether the read hit the limit.
pub(crate) struct Limit {
    is_on: bool,
    is_exceeded: Cell<bool>,
}

/// How much of a key a read touches at most.
#[derive(Clone, Copy, Debug)]
pub(in crate::protocol) enum Extent {
    /// This many bytes of a string. With 0 bytes (`HEADER`), the read touches only what is cheap in any key: its type,
    /// size or TTL, or one field or member by name.
    StringBytes(usize),
    /// This many cells, found by the names of their fields or members.
    ByName(usize),
    /// This many cells, found by their position in a sort order. If the key has no index for that order yet, the read
    /// builds one, which visits all cells.
    Ordered(Order, usize),
    /// The whole key, and at least this many cells. The number matters for a command that may return a member
    /// repeatedly, such as `SRANDMEMBER` with a negative count.
    Whole(usize),
}

impl Limit {
    #[inline]
    pub(crate) fn new(is_on: bool) -> Self {
        Self { is_on, is_exceeded: Cell::new(false) }
    }

    #[inline]
    pub(in crate::protocol) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether a read was cut short, so that its result is wrong.
    #[inline]
    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded.get()
    }

    /// Whether a read of this extent may go ahead. If not, records that the limit was exceeded.
    #[inline]
    pub(super) fn admits(&self, key: Stored<'_>, extent: Extent) -> bool {
        let is_slow = self.is_on
            && match key {
                // A packed key, whose cells are in one byte string, is small. Reading it is slow only if the read asks
                // for very many cells, by repeating them. A range in a sort order never repeats one.
                Stored::Packed(..) => {
                    !matches!(extent, Extent::Ordered(..)) && extent.cell_count() > CELLS_MAX
                }
                Stored::Unpacked(entry, _) => extent.is_slow(entry),
            };
        if is_slow {
            self.is_exceeded.set(true);
        }
        !is_slow
    }
}

impl Extent {
    /// A read of only the data that is cheap in any key.
    pub(in crate::protocol) const HEADER: Self = Self::StringBytes(0);
    /// A read of a whole string.
    pub(in crate::protocol) const STRING: Self = Self::StringBytes(usize::MAX);

    #[inline]
    fn cell_count(self) -> usize {
        match self {
            Self::StringBytes(_) => 0,
            Self::ByName(cells) | Self::Ordered(_, cells) | Self::Whole(cells) => cells,
        }
    }

    /// Whether a read of this extent in an unpacked key may exceed `CELLS_MAX` or `BYTES_MAX`.
    fn is_slow(self, entry: &Entry) -> bool {
        let string_bytes = entry.view().string().map_or(0, <[u8]>::len);
        let string_bytes_read = match self {
            Self::StringBytes(bytes) => bytes.min(string_bytes),
            Self::Whole(_) => string_bytes,
            Self::ByName(_) | Self::Ordered(..) => 0,
        };
        let Some(fields) = entry.fields.as_deref() else { return string_bytes_read > BYTES_MAX };
        let is_key_over_limits = fields.cells.len() > CELLS_MAX || fields.bytes > BYTES_MAX;
        let visits_all_cells = || match self {
            Self::Whole(_) => true,
            Self::Ordered(by, _) if !fields.cells.has_order(by, fields.live_count(Role::List)) => {
                true
            }
            // If concurrent writes have left values of several types, any read must compare the stamps of all cells to
            // find out which type is visible.
            _ => {
                let kinds = KINDS.iter().filter(|kind| fields.live_count(kind.role()) > 0).count();
                kinds + usize::from(entry.view().string().is_some()) > 1
            }
        };
        // A range cannot have more cells than the key.
        let cells = match self {
            Self::Ordered(_, cells) => cells.min(fields.cells.len()),
            _ => self.cell_count(),
        };
        string_bytes_read > BYTES_MAX
            || cells > CELLS_MAX
            || cells.saturating_mul(fields.cell_bytes_max()) > BYTES_MAX
            || (is_key_over_limits && visits_all_cells())
    }
}
