//! What of the log and the mode is recorded, so that a start finds it again.
//!
//! The *standing* is recorded whole when it changes, which is rare; after every slot only how far the
//! ledger has come. A slot's cells and that note are durable together or not at all: an operation that
//! was applied and not noted would be applied twice.

use bytes::Bytes;

use super::Log;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::record::Append;
use crate::protocol::wire::standing::Standing;

/// About how many bytes of the log's records are put into one record here: one of the log's may be much
/// longer, with three entries in it.
const PART_BYTES: usize = 1 << 20;

/// The log's own records, shared with the shard: there may be very many bytes of them.
#[derive(Debug)]
pub struct LogRecords {
    number: u64,
    records: Vec<Bytes>,
}

impl LogRecords {
    /// Adds them to a snapshot.
    pub fn export(&self, append: &mut Append) {
        let Self { number, records } = self;
        if *number == 0 {
            return;
        }
        // Of the parts the last bears the number of all: a snapshot counts whole or not at all, and what
        // stands in the journal behind it under one of these numbers is in it already.
        let parts = parts(records);
        let count = parts.len() as u64;
        if count > *number {
            return append.group(*number, true, records);
        }
        for (at, part) in (1..).zip(parts) {
            append.group(number - count + at, at == 1, part);
            append.settle();
        }
    }
}

/// Records of the log in parts of about [`PART_BYTES`], in order; at least one, which may be empty.
pub(crate) fn parts(records: &[Bytes]) -> Vec<&[Bytes]> {
    let mut parts = Vec::new();
    let (mut first, mut bytes) = (0, 0);
    for (at, record) in records.iter().enumerate() {
        if at > first && bytes + record.len() > PART_BYTES {
            parts.push(&records[first..at]);
            (first, bytes) = (at, 0);
        }
        bytes += record.len();
    }
    parts.push(&records[first..]);
    parts
}

impl Log {
    /// Records how far the ledger has come.
    pub(super) fn record_applied(state: &Replicated, standing: &Standing, output: &mut Output) {
        if state.keeps_records() {
            output.append.applied(standing.applied());
        }
    }

    /// Records what the log wants durable, as one unit: a checkpoint has what all slots under way hold, and
    /// may be more than the journal takes in one piece, but half of one must not replace what was before.
    pub(super) fn record_group(number: u64, replace: bool, records: &[Bytes], output: &mut Output) {
        let parts = parts(records);
        let before = number - parts.len() as u64;
        output.append.hold();
        for (at, part) in (1..).zip(parts) {
            output.append.go_on();
            output.append.group(before + at, replace && at == 1, part);
        }
        output.append.release();
    }

    /// Records what is known of the log and the mode, for a snapshot, but for the orphans; answers the log's
    /// own records of this moment, to be added to it later.
    pub(crate) fn export(&self, standing: &Standing, append: &mut Append) -> LogRecords {
        append.standing(standing);
        let (number, records) = self.role.records();
        LogRecords { number, records: records.to_vec() }
    }
}
