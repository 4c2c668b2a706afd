//! A write that missed a switch to strong mode.

use serde::{Deserialize, Serialize};

use super::ledger::{CALL_BYTES_MAX, Entry};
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

    /// Whether the log could make it: what stands for part of a key cannot be judged by itself, and what is
    /// longer than an entry it does not take.
    pub(crate) fn may_be_made(&self) -> bool {
        let fits = self.cell.bytes() <= CALL_BYTES_MAX;
        !self.adopted && self.cell.field.is_whole_key() && fits
    }

    pub(crate) fn into_entry(self) -> Entry<'static> {
        let Self { stamp, dot, cell, .. } = self;
        Entry::Adopt { stamp, dot, cell }
    }
}

/// About what an orphan takes in a message or record beside its cell.
pub(crate) const ORPHAN_BYTES_EXTRA: usize = 60;
