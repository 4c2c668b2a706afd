//! Orphans: a returning member's writes that could not merge by their stamps when it joined a peer's full copy.

use serde::{Deserialize, Serialize};

use crate::protocol::model::cell::CellWrite;
use crate::protocol::model::stamp::{Dot, Stamp};

/// A write that was set aside, and is hidden until it is applied.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Orphan {
    /// The write's original stamp.
    pub(crate) stamp: Stamp,
    /// The dot of its cell.
    pub(crate) dot: Dot,
    /// The cell.
    pub(crate) cell: CellWrite,
    /// Whether the write has since been applied.
    pub(crate) adopted: bool,
}

impl Orphan {
    /// Returns the approximate size in a message or record, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        ORPHAN_BYTES_EXTRA + self.cell.bytes()
    }
}

/// The approximate encoding overhead of an orphan beyond its cell.
pub(crate) const ORPHAN_BYTES_EXTRA: usize = 60;
