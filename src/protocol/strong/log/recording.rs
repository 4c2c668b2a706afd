//! Writes the log's and the mode's state to the journal.
//!
//! Most slots record only an *applied marker*, with the log's new position. The rare slot that changes more, such as
//! the epoch, records the whole hard state. A slot's cells and its marker become durable atomically, or a restart would
//! apply an operation twice.
//!
//! The consensus library's own records are journalled in consecutively numbered *parts*, each written by
//! `Append::group`. A part either adds to the earlier records, or replaces all of them.

use bytes::Bytes;

use super::Log;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::record::Append;

/// The target size of a part. A single consensus record may be much larger.
const PART_BYTES: usize = 1 << 20;

/// The consensus records for a snapshot. They can be large, so their bytes are shared with the shard.
#[derive(Debug)]
pub struct LogRecords {
    /// The number of the last part, or 0 if there has been none.
    number: u64,
    records: Vec<Bytes>,
}

impl LogRecords {
    /// Appends the records to a snapshot.
    pub fn export(&self, append: &mut Append) {
        let Self { number, records } = self;
        if *number == 0 {
            return;
        }
        // Number the parts so that the last gets `number`. A snapshot is atomic, so replay can skip the journal's parts
        // up to that number.
        let parts = parts(records);
        let count = parts.len() as u64;
        if count > *number {
            // There are too few numbers for these parts, so write the records as one.
            let replaces_earlier = true;
            return append.group(*number, replaces_earlier, records);
        }
        for (position, part) in (1..).zip(parts) {
            let replaces_earlier = position == 1;
            append.group(number - count + position, replaces_earlier, part);
            append.allow_split();
        }
    }
}

/// Splits consensus records into parts of about [`PART_BYTES`], in order. Returns at least one part, which may be
/// empty.
pub(crate) fn parts(records: &[Bytes]) -> Vec<&[Bytes]> {
    let mut parts = Vec::new();
    let (mut first, mut bytes) = (0, 0);
    for (index, record) in records.iter().enumerate() {
        if index > first && bytes + record.len() > PART_BYTES {
            parts.push(&records[first..index]);
            (first, bytes) = (index, 0);
        }
        bytes += record.len();
    }
    parts.push(&records[first..]);
    parts
}

impl Log {
    /// Records the applied marker.
    pub(super) fn record_applied(state: &Replicated, hard_state: &HardState, output: &mut Output) {
        if state.has_journal() {
            output.append.applied(hard_state.applied());
        }
    }

    /// Journals consensus records atomically, as parts that end with `number`. With `replace` they are a checkpoint,
    /// which replaces all earlier records. A checkpoint includes all open slots and may span journal frames, so without
    /// atomicity a crash could leave it incomplete.
    pub(super) fn journal_consensus_records(
        number: u64,
        replace: bool,
        records: &[Bytes],
        output: &mut Output,
    ) {
        let parts = parts(records);
        let previous_number = number - parts.len() as u64;
        output.append.begin_unit();
        for (position, part) in (1..).zip(parts) {
            output.append.continue_unit();
            output.append.group(previous_number + position, replace && position == 1, part);
        }
        output.append.end_unit();
    }

    /// Writes the hard state to a snapshot, without orphans. Returns the current consensus records, to be added later.
    pub(crate) fn export(&self, hard_state: &HardState, append: &mut Append) -> LogRecords {
        append.hard_state(hard_state);
        let (number, records) = self.role.records();
        LogRecords { number, records: records.to_vec() }
    }
}
