//! Journal records: the encoded state from which a shard recovers after a restart.
//!
//! A shard writes records into its output (`Output::append`). The caller makes them durable in order, in *pieces*: byte
//! ranges that are each written atomically, and are unrelated to the pieces of a large value. `shard::recovery`
//! rebuilds a shard from the records. Snapshots and backups consist of the same records, written by
//! `Shard::export_head`, `Shard::export_cells` and the like.
//!
//! - A cell that wins its merge is recorded in full. A cell that loses on arrival is recorded as lost, without its
//!   value, because replay could otherwise make that value visible. Suppose that it lost to a tombstone, which was then
//!   collected and is missing from the snapshot: at replay nothing would beat the value.
//! - When a delta is complete and the sender's version vector is merged, only the dots that were new are recorded.
//! - Replay is idempotent. So a snapshot may be streamed while writes continue, and the journal since its start be
//!   replayed over it.
//! - A cell that follows another of the same origin in one piece stores its counter and sequence number as differences.
//! - Records that must be durable together form a *unit*. A long unit spans several consecutive pieces, and takes
//!   effect only if its last piece is present.
//!
//! On disk a record is its length (32 bits, little endian), one byte for its kind, and its body in MessagePack.
//! Framing, checksums and files belong to `storage`.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::hard_state::{Applied, HardState};
use super::orphan::Orphan;
use crate::msgpack;
use crate::protocol::model::cell::{
    CellWrite, Content, Field, Key, Seen, StoredCell, VALUE_BYTES_MAX,
};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::model::version::VersionVector;

/// The version of the record format, stored at the start of every incarnation. Older versions can be read too.
pub(crate) const RECORD_VERSION: u32 = 3;

/// The version that a backup names, because releases before 0.12.0 would misread some of its cells. Its records are
/// encoded alike. A data directory needs no such version, because it records its wire level.
pub(crate) const BACKUP_RECORD_VERSION: u32 = 4;

/// The largest buffer that is kept for reuse. It is many times the size of a batch of clients' writes.
const REUSED_BYTES_MAX: usize = 1 << 20;

/// The size limit of a `CellRun`, give or take one cell. It is far below the limit of a record.
const CELL_RUN_BYTES_MAX: usize = 1 << 20;

/// Once a piece has this size, it ends at the next `allow_split`. So a piece is hardly longer than this, or than one
/// write.
const PIECE_BYTES_MIN: usize = 1 << 20;

/// The maximum size of a piece, and so of one append to the journal: the largest cell plus the rest of its piece.
pub(crate) const PIECE_BYTES_MAX: usize = 72 << 20;

/// By how many bytes `check_pieces` lets a piece exceed its longest record. This is the room that `PIECE_BYTES_MAX`
/// leaves beside the largest value. A longer piece shows that some code adds records without ever ending the piece.
/// With more data, that code would exceed [`PIECE_BYTES_MAX`].
const PIECE_BYTES_EXTRA: usize = PIECE_BYTES_MAX - VALUE_BYTES_MAX;

/// The size at which a unit continues in a new piece. Even with the largest cell added, the piece stays far below its
/// limit.
const UNIT_PIECE_BYTES: usize = 4 << 20;

/// The most ranges in one record of a version vector: a few hundred kilobytes, far below the decoder's limit. A vector
/// may have more ranges than one record or message can carry.
const RECORD_RANGES_MAX: usize = 64 << 10;

/// The size of the length with which a record begins.
const LENGTH_BYTES: usize = 4;

/// The size of a record's header: its length and its kind.
const HEADER_BYTES: usize = LENGTH_BYTES + 1;

// The kind bytes. They are stored on disk, and must not change. `Record` says what each kind means.
const KIND_BEGIN: u8 = 1;
const KIND_END: u8 = 2;
const KIND_CEILING: u8 = 3;
const KIND_COUNTER: u8 = 4;
const KIND_CELL: u8 = 5;
const KIND_CELLS: u8 = 6;
const KIND_VECTOR_DOTS: u8 = 7;
const KIND_LOST: u8 = 8;
/// A `Record::Cell` whose counter and sequence number are differences from the preceding cell's.
const KIND_RELATIVE_CELL: u8 = 9;
const KIND_HORIZON: u8 = 10;
const KIND_EMPTIED: u8 = 11;
const KIND_RESYNCED: u8 = 12;
const KIND_REPAIRED: u8 = 13;
const KIND_DAMAGED: u8 = 14;
const KIND_CONSENSUS: u8 = 15;
const KIND_HARD_STATE: u8 = 16;
const KIND_APPLIED: u8 = 17;
const KIND_ORPHAN: u8 = 18;
const KIND_PURGED: u8 = 19;
const KIND_UNIT_BEGINS: u8 = 20;
const KIND_UNIT_CONTINUES: u8 = 21;
const KIND_UNIT_ENDS: u8 = 22;
const KIND_DISMISSED: u8 = 23;
const KIND_PENDING: u8 = 24;
const KIND_REAPPLIED: u8 = 25;

/// The journal records of one output, and how soon they must become durable.
#[derive(Debug, Default, Clone)]
pub struct Append {
    /// The encoded records, concatenated, and divided into [pieces](Self::pieces).
    pub records: Vec<u8>,
    /// Whether the records include a write that this node has issued for a client. Its reply may then have to wait
    /// until the records are durable.
    pub awaited: bool,
    /// Whether a client's write has changed nothing. Its reply may rest on earlier awaited records, and waits for those.
    pub has_empty_write: bool,
    /// Whether the records must be synced at once, regardless of the sync interval, for example because a quorum may be
    /// waiting for them.
    pub urgent: bool,
    /// A token with which the shard asks to be told of the sync. The caller passes it back in `Input::Durable` once
    /// these records and all earlier ones are durable.
    pub tell: Option<u64>,
    /// The stamp and sequence number of the last cell, relative to which the next cell is encoded.
    last_cell: Option<(Stamp, u64)>,
    /// The end offsets of the completed pieces.
    piece_ends: Vec<usize>,
    /// The nesting depth of open units.
    unit_depth: u32,
    /// The offset at which the outermost open unit begins.
    unit_start: usize,
    /// Whether that unit spans several pieces, and therefore has a `UnitBegins` record.
    unit_spans_pieces: bool,
}

/// A position in an output's records that they can be rolled back to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RollbackPoint {
    end: usize,
    last_cell: Option<(Stamp, u64)>,
}

/// Why records cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The records have an unsupported format version.
    #[error(
        "records of format {0}, this version knows {RECORD_VERSION}: use the version that wrote them"
    )]
    Version(u32),
    /// The bytes end within a record.
    #[error("the last record is truncated")]
    Short,
    /// A kind that this version does not know.
    #[error("a record of kind {0}, which this version does not know")]
    Kind(u8),
    /// The body does not match the record's kind.
    #[error("a record that cannot be decoded: {0}")]
    Malformed(#[from] rmp_serde::decode::Error),
    /// The record's counters or sequence numbers are inconsistent.
    #[error("a record with out-of-range numbers")]
    Impossible,
}

/// A decoded record.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Record {
    /// An incarnation as a writer begins.
    Begin(Begin),
    /// An incarnation ended cleanly: every counter value that it used is recorded.
    End,
    /// An upper bound on the Lamport counter of all stamps, until a later record raises it.
    LamportCeiling(Lamport),
    /// The value that the Lamport counter had reached.
    LamportCounter(Lamport),
    /// A cell that won its merge.
    Cell(RecordedCell),
    /// A cell that lost its merge, without its value. Also a *filler*: a tombstone that only uses up a dot, and is
    /// never stored.
    Lost(RecordedCell),
    /// A repair replaced a corrupt cell with this one, perhaps under the same stamp.
    Repaired(RecordedCell),
    /// Stored cells of one origin and epoch.
    Cells(Vec<StoredCell>),
    /// Dots to add to the version vector.
    VectorDots(VersionVector),
    /// Tombstones with these dots have been collected, or may be.
    Horizon(VersionVector),
    /// A resync has begun to replace the cells, vector and horizon, which start over from empty. Until `Resynced`
    /// follows, the earlier data remains valid too, and a restart must repeat the resync.
    Emptied,
    /// A join with a full copy has completed. Any data before `Emptied` is obsolete, and the node is no longer damaged.
    Resynced,
    /// Some records were lost, so the version vector may include cells that the node lacks.
    Damaged,
    /// Records of the consensus library. The fields are the number of the last record, whether the records replace all
    /// earlier ones, and the records.
    Consensus(u64, bool, Vec<Bytes>),
    /// The node's vote, fence and ledger.
    HardState(Box<HardState>),
    /// How far the log has been applied.
    Applied(Applied),
    /// A write that was set aside as an orphan.
    Orphan(Box<Orphan>),
    /// An orphan that is to be applied without an operator. Only releases of wire level 23 write this record.
    PendingOrphan(Box<Orphan>),
    /// These pending orphans were applied and discarded. Only releases of wire level 23 write this record.
    OrphansReapplied(Vec<Dot>),
    /// All orphans so far were discarded.
    OrphansDismissed,
    /// Each key's cells up to the given stamp were purged, because the key had expired or a join removed them.
    Purged(Vec<(Key, Stamp)>),
    /// Begins a unit of several pieces. Its records take effect only if the unit is complete.
    UnitBegins,
    /// Begins a piece that continues the previous piece's unit.
    UnitContinues,
    /// Completes the unit.
    UnitEnds,
}

/// The beginning of an incarnation as a writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Begin {
    pub(crate) incarnation: u64,
}

/// A journaled cell with its stamp and sequence number.
#[derive(Clone, PartialEq, Debug, Deserialize)]
pub(crate) struct RecordedCell {
    pub(crate) stamp: Stamp,
    pub(crate) seq: u64,
    /// How many dots directly before `seq` were earlier writes to this cell, which it replaces. Replay adds them to the
    /// version vector along with the cell's own dot.
    pub(crate) covers: u32,
    pub(crate) cell: CellWrite,
}

/// Cells of one origin and epoch, in dot order. Their counters and sequence numbers are stored as differences, to save
/// space.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
struct CellRun {
    epoch: Epoch,
    origin: u64,
    cells: Vec<RunCell>,
}

/// A cell in a `CellRun`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct RunCell {
    /// The difference from the previous cell's sequence number, or from 0 for the first cell.
    seq_step: u64,
    /// The same difference for the Lamport counter. It wraps around.
    lamport_step: u64,
    key: Key,
    field: Field,
    content: Content,
    seen: Seen,
    /// The versions that this cell has beaten at this replica, beyond those that its writer had seen.
    known: Seen,
}

impl Append {
    /// Clears the records and flags. Keeps the buffer for reuse unless it is large.
    pub(crate) fn reuse(&mut self) {
        if self.records.capacity() > REUSED_BYTES_MAX {
            self.records = Vec::new();
        }
        self.records.clear();
        self.awaited = false;
        self.has_empty_write = false;
        self.urgent = false;
        self.unit_depth = 0;
        self.unit_start = 0;
        self.unit_spans_pieces = false;
        self.tell = None;
        self.last_cell = None;
        self.piece_ends.clear();
    }

    /// Appends a record of this kind.
    fn add(&mut self, kind: u8, body: &impl Serialize) {
        let start = self.records.len();
        self.records.extend(header(kind));
        msgpack::append(&mut self.records, body);
        self.set_length(start);
    }

    /// Fills in the length of the last record, which begins at offset `start`.
    fn set_length(&mut self, start: usize) {
        let body = self.records.len() - start - HEADER_BYTES;
        let length = u32::try_from(body).expect("a record has less than 4 GiB");
        self.records[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    }

    /// Records that an incarnation begins, with the version of the record format.
    pub(crate) fn begin(&mut self, begin: Begin) {
        self.add(KIND_BEGIN, &(RECORD_VERSION, begin));
    }

    /// Records that the incarnation has ended cleanly.
    pub(crate) fn end(&mut self) {
        self.add(KIND_END, &());
    }

    /// Records an upper bound on the Lamport counter of all stamps.
    pub(crate) fn ceiling(&mut self, ceiling: Lamport) {
        self.add(KIND_CEILING, &ceiling);
    }

    /// Records the value that the Lamport counter has reached.
    pub(crate) fn counter(&mut self, counter: Lamport) {
        self.add(KIND_COUNTER, &counter);
    }

    /// Records a cell that won its merge. If the preceding cell is an earlier one of the same epoch and origin, only
    /// the differences of the counter and sequence number are stored.
    pub(crate) fn cell(&mut self, stamp: Stamp, seq: u64, covers: u32, cell: &CellWrite) {
        let Stamp { epoch, lamport, origin } = stamp;
        match self.last_cell.replace((stamp, seq)) {
            Some((last, last_seq))
                if (last.epoch, last.origin) == (epoch, origin)
                    && last_seq < seq
                    && last.lamport <= lamport =>
            {
                let (lamport_diff, seq_diff) = (lamport.0 - last.lamport.0, seq - last_seq);
                self.add(KIND_RELATIVE_CELL, &(lamport_diff, seq_diff, covers, cell));
            }
            _ => self.add(KIND_CELL, &(stamp, seq, covers, cell)),
        }
    }

    /// Returns the current position, for [rolling back](Self::roll_back) the records added after it.
    pub(crate) fn rollback_point(&self) -> RollbackPoint {
        RollbackPoint { end: self.records.len(), last_cell: self.last_cell }
    }

    /// Removes the records added since `point`.
    pub(crate) fn roll_back(&mut self, point: RollbackPoint) {
        self.records.truncate(point.end);
        self.last_cell = point.last_cell;
    }

    /// Records a cell that lost its merge, without its value.
    pub(crate) fn lost(
        &mut self,
        stamp: Stamp,
        seq: u64,
        covers: u32,
        key: &Key,
        field: &Field,
        seen: &Seen,
    ) {
        self.add(KIND_LOST, &(stamp, seq, covers, (key, field, Content::Tombstone, seen)));
    }

    /// Records a cell with which a repair replaced another, possibly of the same stamp.
    pub(crate) fn repaired(&mut self, stamp: Stamp, seq: u64, cell: &CellWrite) {
        let covers = 0;
        self.add(KIND_REPAIRED, &(stamp, seq, covers, cell));
    }

    /// Records stored cells, which may be given in any order, as one `CellRun` or more per epoch and origin.
    pub(crate) fn cells(&mut self, mut cells: Vec<StoredCell>) {
        cells.sort_unstable_by_key(|kept| (kept.stamp.epoch, kept.stamp.origin, kept.seq));
        let mut run = CellRun::default();
        let (mut previous_seq, mut previous_lamport) = (0, 0);
        let mut run_bytes = 0;
        for StoredCell { stamp, seq, cell, beaten: known } in cells {
            run_bytes += cell.bytes();
            let has_same_writer = (run.epoch, run.origin) == (stamp.epoch, stamp.origin.0);
            if run.cells.is_empty() || !has_same_writer || run_bytes > CELL_RUN_BYTES_MAX {
                self.add_run(&run);
                run_bytes = cell.bytes();
                run = CellRun { epoch: stamp.epoch, origin: stamp.origin.0, cells: Vec::new() };
                (previous_seq, previous_lamport) = (0, 0);
            }
            let CellWrite { key, field, content, seen } = cell;
            let lamport_step = stamp.lamport.0.wrapping_sub(previous_lamport);
            let run_cell = RunCell {
                seq_step: seq - previous_seq,
                lamport_step,
                key,
                field,
                content,
                seen,
                known,
            };
            run.cells.push(run_cell);
            (previous_seq, previous_lamport) = (seq, stamp.lamport.0);
        }
        self.add_run(&run);
    }

    fn add_run(&mut self, run: &CellRun) {
        if !run.cells.is_empty() {
            self.add(KIND_CELLS, run);
            self.allow_split();
        }
    }

    /// Records dots to add to the version vector.
    pub(crate) fn held(&mut self, vector_dots: &VersionVector) {
        self.add_vector(KIND_VECTOR_DOTS, vector_dots);
    }

    /// Records the dots up to which tombstones may have been collected.
    pub(crate) fn horizon(&mut self, horizon: &VersionVector) {
        self.add_vector(KIND_HORIZON, horizon);
    }

    /// Adds a vector as one record or several, which are merged when they are read.
    fn add_vector(&mut self, kind: u8, vector: &VersionVector) {
        if vector.ranges() <= RECORD_RANGES_MAX {
            return self.add(kind, vector);
        }
        vector.for_each_subset(RECORD_RANGES_MAX, |part| self.add(kind, part));
    }

    /// Records that a resync has begun to replace the data.
    pub(crate) fn emptied(&mut self) {
        self.add(KIND_EMPTIED, &());
    }

    /// Records that some earlier records were lost.
    pub(crate) fn damaged(&mut self) {
        self.add(KIND_DAMAGED, &());
    }

    /// Adds records of the consensus library, the last of which has `last_number`. With `replace` they replace all
    /// earlier such records, and otherwise they follow them.
    pub(crate) fn consensus_records(&mut self, last_number: u64, replace: bool, records: &[Bytes]) {
        self.add(KIND_CONSENSUS, &(last_number, replace, records));
        self.allow_split();
    }

    /// Records the node's hard state.
    pub(crate) fn hard_state(&mut self, hard_state: &HardState) {
        let start = self.records.len();
        self.add(KIND_HARD_STATE, hard_state);
        // `is_unsynced` (the member is far behind in a long catch-up) is not serialized with the struct. It follows as
        // a second value, which earlier releases ignore.
        if hard_state.is_unsynced {
            msgpack::append(&mut self.records, &true);
            self.set_length(start);
        }
    }

    /// Records how far the log has been applied.
    pub(crate) fn applied(&mut self, applied: Applied) {
        self.add(KIND_APPLIED, &applied);
    }

    /// Records a write that was set aside as an orphan.
    pub(crate) fn orphan(&mut self, orphan: &Orphan) {
        self.add(KIND_ORPHAN, orphan);
    }

    /// Records that all orphans so far were discarded.
    pub(crate) fn orphans_dismissed(&mut self) {
        self.add(KIND_DISMISSED, &());
    }

    /// Records that each key's cells up to the given stamp were purged.
    pub(crate) fn purged(&mut self, keys: &[(Key, Stamp)]) {
        self.add(KIND_PURGED, &keys);
    }

    /// Records that a join with a full copy has completed.
    pub(crate) fn resynced(&mut self) {
        self.add(KIND_RESYNCED, &());
    }

    /// Marks a point at which a piece may end. Ends the piece here if it is large enough and no unit is open.
    pub(crate) fn allow_split(&mut self) {
        if self.unit_depth > 0 {
            return;
        }
        let piece_start = self.piece_ends.last().copied().unwrap_or_default();
        if self.records.len() - piece_start >= PIECE_BYTES_MIN {
            self.end_piece();
        }
    }

    /// Begins a unit: the records added until [`Self::end_unit`] become durable atomically. Calls may nest.
    pub(crate) fn begin_unit(&mut self) {
        if self.unit_depth == 0 {
            self.allow_split();
            self.unit_start = self.records.len();
            self.unit_spans_pieces = false;
        }
        self.unit_depth += 1;
    }

    /// Continues the open unit in a new piece if the current piece is long. Call it before adding more to a unit.
    #[inline]
    pub(crate) fn continue_unit(&mut self) {
        let piece_start = self.piece_ends.last().copied().unwrap_or_default();
        // Only the unit's own records in the current piece count.
        let counted_from = piece_start.max(self.unit_start);
        if self.unit_depth == 0 || self.records.len() - counted_from < UNIT_PIECE_BYTES {
            return;
        }
        if !self.unit_spans_pieces {
            // Only now is it known that the unit needs a `UnitBegins` record. Inserting it moves the unit's records,
            // once.
            self.records.splice(self.unit_start..self.unit_start, header(KIND_UNIT_BEGINS));
            self.unit_spans_pieces = true;
        }
        self.end_piece();
        self.records.extend(header(KIND_UNIT_CONTINUES));
    }

    /// Ends a piece here. A snapshot may begin between two pieces, so replay may start at the next one, which must
    /// therefore not refer to earlier cells.
    fn end_piece(&mut self) {
        self.piece_ends.push(self.records.len());
        self.last_cell = None;
    }

    /// Ends the unit that [`Self::begin_unit`] began.
    #[inline]
    pub(crate) fn end_unit(&mut self) {
        self.unit_depth -= 1;
        if self.unit_depth > 0 {
            return;
        }
        if std::mem::take(&mut self.unit_spans_pieces) {
            self.records.extend(header(KIND_UNIT_ENDS));
        }
        self.allow_split();
    }

    /// Takes the buffer if it is a single piece of more than `bytes_min` bytes, so that it can be passed on without a
    /// copy.
    pub(crate) fn take_large(&mut self, bytes_min: usize) -> Option<Vec<u8>> {
        let has_no_later_records =
            self.piece_ends.last().is_none_or(|end| *end == self.records.len());
        let is_single_piece = has_no_later_records && self.piece_ends.len() <= 1;
        (is_single_piece && self.records.len() > bytes_min).then(|| {
            self.piece_ends.clear();
            std::mem::take(&mut self.records)
        })
    }

    /// Returns the pieces. The caller must make each durable atomically, in order, and with nothing between them.
    ///
    /// A piece exceeds its longest record by a few megabytes at most, and never exceeds [`PIECE_BYTES_MAX`].
    pub(crate) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let ends = self.piece_ends.iter().copied().chain([self.records.len()]);
        let mut from = 0;
        ends.filter_map(move |end| {
            let piece = &self.records[from..end];
            from = end;
            (!piece.is_empty()).then_some(piece)
        })
    }
}

impl Append {
    /// Asserts that the [pieces](Self::pieces) are bounded in size. For simulations and tests, whose outputs are rarely
    /// so large that a real journal would refuse them.
    ///
    /// # Panics
    /// If a piece is too long, which means that some code added many records without calling `allow_split` or
    /// `continue_unit`.
    pub(crate) fn check_pieces(&self) {
        for piece in self.pieces() {
            let mut rest = piece;
            let record_lengths = std::iter::from_fn(|| {
                let (_, body, more) = split_record(rest)?;
                rest = more;
                Some(HEADER_BYTES + body.len())
            });
            let limit = record_lengths.max().unwrap_or(0).saturating_add(PIECE_BYTES_EXTRA);
            let (bytes, limit) = (piece.len(), limit.min(PIECE_BYTES_MAX));
            assert!(bytes <= limit, "a piece of {bytes} bytes, where it may have {limit}");
        }
    }
}

impl CellRun {
    /// Returns the cells with their absolute stamps and sequence numbers.
    fn into_cells(self) -> Result<Vec<StoredCell>, RecordError> {
        let origin = Origin(self.origin);
        let (mut seq, mut lamport) = (0u64, 0u64);
        let cells = self.cells.into_iter().map(|run_cell| {
            seq = seq.checked_add(run_cell.seq_step).ok_or(RecordError::Impossible)?;
            lamport = lamport.wrapping_add(run_cell.lamport_step);
            let RunCell { key, field, content, seen, known, .. } = run_cell;
            let stamp = Stamp { epoch: self.epoch, lamport: Lamport(lamport), origin };
            let cell = CellWrite { key, field, content, seen };
            if seq > 0 && seq <= lamport {
                Ok(StoredCell { stamp, seq, cell, beaten: known })
            } else {
                Err(RecordError::Impossible)
            }
        });
        cells.collect()
    }
}

impl RecordedCell {
    fn decode_body(body: &[u8]) -> Result<Self, RecordError> {
        decode_body::<Self>(body)?.checked()
    }

    /// Decodes a cell whose counter and sequence number are stored relative to the previous cell's.
    fn decode_relative((last, last_seq): (Stamp, u64), body: &[u8]) -> Result<Self, RecordError> {
        let (lamport_diff, seq_diff, covers, cell): (u64, u64, u32, CellWrite) = decode_body(body)?;
        let lamport = last.lamport.0.checked_add(lamport_diff).ok_or(RecordError::Impossible)?;
        let seq = last_seq.checked_add(seq_diff).ok_or(RecordError::Impossible)?;
        let stamp = Stamp { lamport: Lamport(lamport), ..last };
        Self { stamp, seq, covers, cell }.checked()
    }

    /// Returns the cell if its numbers are possible: the earliest dot that it replaces (`seq - covers`) is at least 1,
    /// and `seq` does not exceed the stamp's Lamport counter.
    fn checked(self) -> Result<Self, RecordError> {
        if self.seq > u64::from(self.covers) && self.seq <= self.stamp.lamport.0 {
            Ok(self)
        } else {
            Err(RecordError::Impossible)
        }
    }
}

/// Decodes the records in `bytes` in order, and stops after the first error. `last_cell` holds the stamp and sequence
/// number of the preceding cell, and is updated with each cell.
pub(crate) fn read<'a>(
    mut bytes: &'a [u8],
    last_cell: &'a mut Option<(Stamp, u64)>,
) -> impl Iterator<Item = Result<Record, RecordError>> + 'a {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            return None;
        }
        let (record, rest) = match split_record(bytes) {
            Some((kind, body, rest)) => (decode(kind, body, *last_cell), rest),
            None => (Err(RecordError::Short), &[][..]),
        };
        if let Ok(Record::Cell(cell)) = &record {
            *last_cell = Some((cell.stamp, cell.seq));
        }
        bytes = if record.is_ok() { rest } else { &[] };
        Some(record)
    })
}

/// Returns the header for a record of this kind, with the length still zero.
fn header(kind: u8) -> [u8; HEADER_BYTES] {
    [0, 0, 0, 0, kind]
}

/// Returns the first record's kind and body, and the remaining bytes.
fn split_record(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<LENGTH_BYTES>()?;
    let (kind, rest) = rest.split_first()?;
    let length = u32::from_le_bytes(*length) as usize;
    let (body, rest) = rest.split_at_checked(length)?;
    Some((*kind, body, rest))
}

/// Decodes one record. `last_cell` is the stamp and sequence number of the preceding cell, which a relative cell needs.
fn decode(kind: u8, body: &[u8], last_cell: Option<(Stamp, u64)>) -> Result<Record, RecordError> {
    Ok(match kind {
        KIND_BEGIN => match decode_body(body)? {
            (1..=RECORD_VERSION, begin) => Record::Begin(begin),
            (other, _) => return Err(RecordError::Version(other)),
        },
        KIND_END => Record::End,
        KIND_CEILING => Record::LamportCeiling(decode_body(body)?),
        KIND_COUNTER => Record::LamportCounter(decode_body(body)?),
        KIND_CELL => Record::Cell(RecordedCell::decode_body(body)?),
        KIND_CELLS => Record::Cells(decode_body::<CellRun>(body)?.into_cells()?),
        KIND_VECTOR_DOTS => Record::VectorDots(decode_body(body)?),
        KIND_LOST => Record::Lost(RecordedCell::decode_body(body)?),
        KIND_RELATIVE_CELL => Record::Cell(RecordedCell::decode_relative(
            last_cell.ok_or(RecordError::Impossible)?,
            body,
        )?),
        KIND_HORIZON => Record::Horizon(decode_body(body)?),
        KIND_EMPTIED => Record::Emptied,
        KIND_RESYNCED => Record::Resynced,
        KIND_REPAIRED => Record::Repaired(RecordedCell::decode_body(body)?),
        KIND_DAMAGED => Record::Damaged,
        KIND_CONSENSUS => {
            let (last_number, replace, records) = decode_body(body)?;
            Record::Consensus(last_number, replace, records)
        }
        KIND_HARD_STATE => {
            let mut rest = body;
            let mut hard_state: HardState = msgpack::take(&mut rest)?;
            hard_state.set_far_behind(!rest.is_empty() && decode_body(rest)?);
            Record::HardState(Box::new(hard_state))
        }
        KIND_APPLIED => Record::Applied(decode_body(body)?),
        KIND_ORPHAN => Record::Orphan(Box::new(decode_body(body)?)),
        KIND_PURGED => Record::Purged(decode_body(body)?),
        KIND_UNIT_BEGINS => Record::UnitBegins,
        KIND_UNIT_CONTINUES => Record::UnitContinues,
        KIND_UNIT_ENDS => Record::UnitEnds,
        KIND_DISMISSED => Record::OrphansDismissed,
        KIND_PENDING => Record::PendingOrphan(Box::new(decode_body(body)?)),
        KIND_REAPPLIED => Record::OrphansReapplied(decode_body(body)?),
        kind => return Err(RecordError::Kind(kind)),
    })
}

fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, RecordError> {
    Ok(msgpack::decode(body)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::stamp::Dot;

    /// `check_pieces` detects records without piece boundaries long before the journal would refuse them. It accepts
    /// any amount of records with boundaries.
    #[test]
    fn check_pieces_detects_an_unbounded_piece() {
        let cell = |bytes| CellWrite::whole_key("key", Content::from(&vec![7; bytes][..]));
        let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(20), origin: Origin(1) };
        let passes_check = |bytes, after_each_cell: fn(&mut Append)| {
            let cell = cell(bytes);
            let mut append = Append::default();
            for seq in 1..=20 {
                append.cell(stamp, seq, 0, &cell);
                after_each_cell(&mut append);
            }
            std::panic::catch_unwind(|| append.check_pieces()).is_ok()
        };
        assert!(
            passes_check(1 << 20, Append::allow_split)
                && passes_check(8 << 20, Append::allow_split)
        );
        assert!(!passes_check(1 << 20, |_| ()) && passes_check(1_000, |_| ()));
        let mut append = Append::default();
        append.cell(stamp, 1, 0, &cell(PIECE_BYTES_MAX));
        assert!(std::panic::catch_unwind(|| append.check_pieces()).is_err());
    }

    #[test]
    fn older_records_are_read_and_newer_ones_refused() {
        for version in 1..=RECORD_VERSION + 1 {
            let mut append = Append::default();
            append.add(KIND_BEGIN, &(version, Begin { incarnation: 7 }));
            let record = read(&append.records, &mut None).next().unwrap();
            assert_eq!(record.is_ok(), version <= RECORD_VERSION);
        }
    }

    /// A vector with many ranges is split into records that are each far below the decoder's limit, and that merge back
    /// into the vector.
    #[test]
    fn a_vector_of_very_many_ranges_is_several_records() {
        let mut held = VersionVector::default();
        for number in 1..=5 * RECORD_RANGES_MAX as u64 / 2 {
            held.insert(Dot { origin: Origin(number % 2), seq: 2 * number });
        }
        let mut append = Append::default();
        append.held(&held);
        append.horizon(&held);
        let (mut counts, mut merged) =
            ([0; 2], [VersionVector::default(), VersionVector::default()]);
        for record in read(&append.records, &mut None) {
            let (index, part) = match record.unwrap() {
                Record::VectorDots(part) => (0, part),
                Record::Horizon(part) => (1, part),
                other => panic!("{other:?}"),
            };
            assert!(part.ranges() <= RECORD_RANGES_MAX);
            counts[index] += 1;
            merged[index].merge(&part);
        }
        assert_eq!(counts, [3, 3]);
        assert!(merged.iter().all(|merged| *merged == held));
    }
}
