//! A write that a join could not merge.

use serde::{Deserialize, Serialize};

use crate::protocol::model::cell::CellWrite;
use crate::protocol::model::stamp::{Dot, Stamp};

/// A write that does not count.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Orphan {
    /// Its place in the order of its epoch.
    pub stamp: Stamp,
    /// The name of its cell.
    pub dot: Dot,
    /// The cell.
    pub cell: CellWrite,
    /// Whether the log has made it after all.
    pub adopted: bool,
}

impl Orphan {
    /// About how many bytes it takes in a message or record.
    pub(crate) fn bytes(&self) -> usize {
        ORPHAN_BYTES_EXTRA + self.cell.bytes()
    }
}

/// About what an orphan takes in a message or record beside its cell.
pub(crate) const ORPHAN_BYTES_EXTRA: usize = 60;
