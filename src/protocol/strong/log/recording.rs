//! Writes the state of the replicated log and of the mode to the journal. There are two kinds of state.
//!
//! **The hard state.** After most slots, only an *applied marker* is written: a small record with the log's new
//! position. The rare slot that changes more, such as the epoch, writes the whole hard state. A slot's cells and its
//! marker become durable atomically, or a restart would apply an operation twice.
//!
//! **The consensus records**, in which the consensus library keeps its own durable state. They are journalled in
//! consecutively numbered *parts* of about `PART_BYTES`, each written by `Append::consensus_records`. A part either
//! adds to the earlier records, or replaces all of them.

use bytes::Bytes;

use super::Log;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::record::Append;

/// The target size of a part. A single consensus record may be much larger.
const PART_BYTES: usize = 1 << 20;

/// The consensus records that are to go into a snapshot. They can be large, so they refer to the shard's bytes instead
/// of copying them.
#[derive(Debug)]
pub(crate) struct LogRecords {
    /// The number of the last part that was written to the journal, or 0 if there has been none.
    number: u64,
    records: Vec<Bytes>,
}

impl LogRecords {
    /// Appends the records to a snapshot.
    pub(crate) fn export(&self, append: &mut Append) {
        let Self { number, records } = self;
        if *number == 0 {
            return;
        }
        // The journal after the snapshot may repeat some of these records. A restart skips a part whose number is not
        // above the last one that it has read. So the snapshot's last part must get `number`: three parts with `number`
        // 10 are numbered 8, 9 and 10. A snapshot is atomic, so a restart reads all of them or none.
        let parts = parts(records);
        let count = parts.len() as u64;
        if count > *number {
            // The first part would need a number below 1, so write all records as one part.
            let replaces_earlier = true;
            return append.consensus_records(*number, replaces_earlier, records);
        }
        for (position, part) in (1..).zip(parts) {
            let replaces_earlier = position == 1;
            append.consensus_records(number - count + position, replaces_earlier, part);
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
            output.append.applied(hard_state.applied_record());
        }
    }

    /// Journals consensus records atomically, as parts of which the last gets `last_number`.
    ///
    /// A *checkpoint* replaces all earlier records, when the log is truncated. It includes all slots that remain, and
    /// so may span several frames of the journal. Without atomicity, a crash could keep its first part, which discards
    /// the earlier records, and lose the rest.
    pub(super) fn journal_consensus_records(
        last_number: u64,
        is_checkpoint: bool,
        records: &[Bytes],
        output: &mut Output,
    ) {
        let parts = parts(records);
        let previous_number = last_number - parts.len() as u64;
        output.append.begin_unit();
        for (position, part) in (1..).zip(parts) {
            output.append.continue_unit();
            output.append.consensus_records(
                previous_number + position,
                is_checkpoint && position == 1,
                part,
            );
        }
        output.append.end_unit();
    }

    /// Writes the hard state, but not the orphans, to a snapshot. Returns the current consensus records, which the
    /// caller adds later with `LogRecords::export`.
    pub(crate) fn export(&self, hard_state: &HardState, append: &mut Append) -> LogRecords {
        append.hard_state(hard_state);
        let (number, records) = self.role.records();
        LogRecords { number, records: records.to_vec() }
    }
}
