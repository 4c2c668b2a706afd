//! Keeps slow reads out of the map unless they hold the shard's lock.
//!
//! A read locks its key's partition of the map, and a writer of that partition would block its whole thread until the
//! read ends. So a read without the shard's lock has a `Limit`. A read that would exceed the limit finds nothing and
//! sets a flag, and its caller then repeats it under the shard's lock.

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
    /// This many bytes of a string. `Text(0)` stands for data that is cheap in any key: its type, size, TTL and single
    /// names.
    Text(usize),
    /// This many cells, found by name.
    Named(usize),
    /// This many cells, found in a sort order that the first such read has to build.
    Ordered(Order, usize),
    /// The whole key, or this many cells if that is more, as when a command may return members repeatedly.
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
                // A packed key is small, so only a read that repeats cells can be slow. A sorted range repeats none.
                Stored::Packed(..) => {
                    !matches!(extent, Extent::Ordered(..)) && extent.cells() > CELLS_MAX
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
    pub(in crate::protocol) const HEADER: Self = Self::Text(0);
    /// A read of a whole string.
    pub(in crate::protocol) const STRING: Self = Self::Text(usize::MAX);

    #[inline]
    fn cells(self) -> usize {
        match self {
            Self::Text(_) => 0,
            Self::Named(cells) | Self::Ordered(_, cells) | Self::Whole(cells) => cells,
        }
    }

    /// Whether a read of this extent in an unpacked key may exceed `CELLS_MAX` or `BYTES_MAX`.
    fn is_slow(self, entry: &Entry) -> bool {
        let string_bytes = entry.view().string().map_or(0, <[u8]>::len);
        let string_bytes_read = match self {
            Self::Text(bytes) => bytes.min(string_bytes),
            Self::Whole(_) => string_bytes,
            Self::Named(_) | Self::Ordered(..) => 0,
        };
        let Some(fields) = entry.fields.as_deref() else { return string_bytes_read > BYTES_MAX };
        let is_key_over_limits = fields.cells.len() > CELLS_MAX || fields.bytes > BYTES_MAX;
        let visits_all_cells = || match self {
            Self::Whole(_) => true,
            Self::Ordered(by, _) if !fields.cells.has_order(by, fields.live(Role::List)) => true,
            // If concurrent writes have left several types, finding the visible type takes the stamps of all cells.
            _ => {
                let kinds = KINDS.iter().filter(|kind| fields.live(kind.role()) > 0).count();
                kinds + usize::from(entry.view().string().is_some()) > 1
            }
        };
        // A range cannot have more cells than the key.
        let cells = match self {
            Self::Ordered(_, cells) => cells.min(fields.cells.len()),
            _ => self.cells(),
        };
        string_bytes_read > BYTES_MAX
            || cells > CELLS_MAX
            || cells.saturating_mul(fields.cell_bytes_max()) > BYTES_MAX
            || (is_key_over_limits && visits_all_cells())
    }
}
