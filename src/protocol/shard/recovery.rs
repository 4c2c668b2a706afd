//! Rebuilds a shard from its snapshot and journal, as a pure function of the durable records.
//!
//! Records arrive in journal *pieces*: lists of records, each of which became durable as a whole. They are unrelated to
//! the pieces of a large value. A *unit* is a group of records that is applied atomically, and may span pieces.
//!
//! Invariants:
//! - Every acknowledged, durable write is restored. For every dot in its vector, the shard again holds that cell or a
//!   greater version.
//! - No dot is used twice. For that, every start begins a new incarnation with a new origin. Peers may have writes of
//!   this node that it has lost: after a crash, or because the directory is a copy or was restored from a backup. Under
//!   its old origin, the node would give their dots to new writes. With a new origin, the lost writes return from the
//!   peers like any others. Keeping the origin after a clean shutdown would save a vector entry of about 12 bytes per
//!   start, but a copied directory looks just the same, and would lose writes.
//! - No stamp is used twice, and a new incarnation's stamps are above all of the previous one's, even those lost in a
//!   crash. A node journals an upper bound on its Lamport counter (`Record::LamportCeiling`) before it uses the values
//!   up to it, and continues from that bound after a crash. So a client's write after a crash wins over its write
//!   before the crash.
//!
//! The upper half of an incarnation number is a counter, and the lower half is random, also for an incarnation that
//! begins at run time. A counter alone would not do. Suppose that a directory is copied, and both copies add one to the
//! highest number that they or their peers know. They could pick the same number, and so the same origin. Peers would
//! then mistake the writes of one copy for known writes of the other.

use bytes::Bytes;

use super::Shard;
use crate::protocol::lifecycle::resync::ResyncState;
use crate::protocol::lifecycle::roster::{INCARNATION_MAX, Roster};
use crate::protocol::model::cell::{CellWrite, StoredCell};
use crate::protocol::model::config::Config;
use crate::protocol::model::fold::CausalContext;
use crate::protocol::model::id::Origin;
use crate::protocol::model::role;
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::{
    LamportReservation, Recovered, Replicated, add_superseded_dots, incarnation_after,
};
use crate::protocol::store::prefetch::GROUP;
use crate::protocol::store::{NewCell, Store};
use crate::protocol::strong::Strong;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::strong::late::has_unmergeable_cells;
use crate::protocol::strong::orphans::Orphans;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::record;
use crate::protocol::wire::record::{Append, Begin, Record, RecordError, RecordedCell};

/// A shard that is being rebuilt from records. See the module's documentation.
pub struct Recovery {
    store: Store,
    vector: VersionVector,
    lamport: Lamport,
    /// The latest epoch of a cell.
    epoch: Epoch,
    /// The highest Lamport counter that was reserved by a `LamportCeiling` record. No stamp of the last incarnation
    /// exceeds it.
    lamport_ceiling: Lamport,
    /// The `Begin` record with the highest incarnation number.
    begin_record: Option<Begin>,
    /// All incarnations in the records, oldest first.
    incarnations: Vec<u64>,
    shut_down_cleanly: bool,
    horizon: VersionVector,
    /// The greatest stamp of a tombstone.
    greatest_tombstone_stamp: Option<Stamp>,
    /// The state from before an `Emptied` record, until the matching `Resynced` record is read.
    stashed: Option<Box<StashedState>>,
    hash_seed: u64,
    /// Whether part of the records was lost.
    is_damaged: bool,
    /// Whether records of the replicated log, which include this node's votes, are missing.
    lacks_log_records: bool,
    hard_state: HardState,
    /// The number of the last record of the replicated log.
    last_log_record_number: u64,
    /// The records of the replicated log.
    log_records: Vec<Bytes>,
    orphans: Orphans,
    decoder: Decoder,
    /// The records of the current unit, until its end is read.
    unit: Option<Vec<Record>>,
}

/// What a replica stored before an `Emptied` record.
///
/// A resync or a join journals `Emptied`, then the replica's whole new state, and then `Resynced`. If the node stopped
/// before `Resynced`, the new state is incomplete, and recovery falls back on this one. Releases before 0.4.0 wrote
/// `Emptied` as soon as a resync began, and emptied their store then.
struct StashedState {
    store: Store,
    vector: VersionVector,
    horizon: VersionVector,
}

/// Decodes the pieces of one shard's journal, in order.
#[derive(Default)]
pub(crate) struct Decoder {
    /// The stamp and sequence number of the last cell, relative to which the next one may be encoded.
    last_cell: Option<(Stamp, u64)>,
}

/// Records that were durable together.
pub(crate) struct JournalPiece(Vec<Record>);

impl Decoder {
    pub(crate) fn decode(&mut self, records: &[u8]) -> Result<JournalPiece, RecordError> {
        let checked = record::read(records, &mut self.last_cell).map(|record| match record? {
            // A peer can make this node raise its incarnation number up to `INCARNATION_MAX`, and each later start
            // raises it further. So allow twice as much.
            Record::Begin(begin_record) if begin_record.incarnation > 2 * INCARNATION_MAX => {
                Err(RecordError::Impossible)
            }
            record => Ok(record),
        });
        checked.collect::<Result<_, _>>().map(JournalPiece)
    }
}

impl Recovery {
    /// Starts with an empty state. `hash_seed` comes from the shard's configuration.
    pub fn new(hash_seed: u64) -> Self {
        Self {
            store: Store::new(hash_seed),
            vector: VersionVector::default(),
            lamport: Lamport(0),
            epoch: Epoch(0),
            lamport_ceiling: Lamport(0),
            begin_record: None,
            incarnations: Vec::new(),
            shut_down_cleanly: false,
            horizon: VersionVector::default(),
            greatest_tombstone_stamp: None,
            stashed: None,
            hash_seed,
            is_damaged: false,
            lacks_log_records: false,
            hard_state: HardState::default(),
            last_log_record_number: 0,
            log_records: Vec::new(),
            orphans: Orphans::default(),
            decoder: Decoder::default(),
            unit: None,
        }
    }

    /// Reports that some records were lost. The shard serves the remaining data, and resyncs as soon as it reaches a
    /// peer that can supply the rest. A voter no longer knows its earlier votes, so it rejoins under a new voter id.
    pub(crate) fn doubt(&mut self) {
        self.is_damaged = true;
        self.lacks_log_records = true;
    }

    /// How many cells have been found so far.
    pub fn cells(&self) -> usize {
        self.store.cells()
    }

    /// Applies one piece: records that became durable together.
    ///
    /// # Errors
    /// If the bytes are not records of this version: another version wrote them, or they have damage that no checksum
    /// detected. No further records should then be applied.
    pub(crate) fn apply(&mut self, records: &[u8]) -> Result<(), RecordError> {
        let journal_piece = self.decoder.decode(records)?;
        self.apply_journal_piece(journal_piece);
        Ok(())
    }

    /// The second half of [`Self::apply`], for a caller that decodes on another thread.
    pub(crate) fn apply_journal_piece(&mut self, JournalPiece(records): JournalPiece) {
        if records.first().is_some_and(|first| *first != Record::UnitContinues) {
            // Discard an unfinished unit from before this piece. It was never acknowledged.
            self.unit = None;
        }
        let mut records = records.into_iter();
        // Prefetch the keys of `GROUP` records at a time, so that their cache misses overlap.
        while records.len() > 0 {
            self.store.prefetch(records.as_slice().iter().take(GROUP).filter_map(|record| {
                match record {
                    Record::Cell(recorded) => Some(&recorded.cell),
                    _ => None,
                }
            }));
            for _ in 0..GROUP {
                let Some(record) = records.next() else { break };
                self.buffer_or_apply(record, records.as_slice().first());
            }
        }
    }

    /// Applies a record at once, or buffers it until its unit is complete.
    fn buffer_or_apply(&mut self, record: Record, next: Option<&Record>) {
        match (record, &mut self.unit) {
            (Record::UnitBegins, unit) => *unit = Some(Vec::new()),
            (Record::UnitEnds, unit) => {
                unit.take().into_iter().flatten().for_each(|record| self.apply_record(record, None))
            }
            (record, Some(unit)) => unit.push(record),
            // No unit is open. That is also the case if the journal begins in the middle of a unit: the snapshot before
            // it already contains the unit's first part, so the rest is applied as it comes.
            (record, None) => self.apply_record(record, next),
        }
    }

    /// Applies one record. `next` is the following record, if known, which tells the store whether more cells of the
    /// same key come.
    fn apply_record(&mut self, record: Record, next: Option<&Record>) {
        self.shut_down_cleanly = false;
        match record {
            Record::UnitBegins | Record::UnitContinues | Record::UnitEnds => {}
            Record::Begin(begin_record) => {
                self.incarnations.push(begin_record.incarnation);
                // Keep the highest incarnation, which need not come last: a snapshot has `Begin` records too.
                if self
                    .begin_record
                    .is_none_or(|before| before.incarnation <= begin_record.incarnation)
                {
                    self.begin_record = Some(begin_record);
                }
            }
            Record::End => self.shut_down_cleanly = true,
            Record::LamportCeiling(lamport_ceiling) => {
                self.lamport_ceiling = self.lamport_ceiling.max(lamport_ceiling)
            }
            Record::LamportCounter(counter) => self.lamport = self.lamport.max(counter),
            // A `Cell` won its merge when it was recorded, and a `Lost` cell did not.
            Record::Cell(cell) => {
                self.add_dots_to_vector(&cell);
                self.collect_tombstones_that_beat(&cell);
                let RecordedCell {
                    stamp, seq, cell: CellWrite { key, field, content, seen }, ..
                } = cell;
                let is_last_of_key =
                    !matches!(next, Some(Record::Cell(next)) if next.cell.key == key);
                self.store.merge_cell(
                    &key,
                    &field,
                    NewCell { stamp, seq, content, seen },
                    is_last_of_key,
                );
            }
            Record::Lost(cell) => {
                self.add_dots_to_vector(&cell);
                self.store.replay_loser(cell.stamp, cell.seq, cell.cell);
            }
            Record::Repaired(cell) => {
                self.add_dots_to_vector(&cell);
                self.store.repair(cell.stamp, cell.seq, &cell.cell);
            }
            Record::Cells(stored_cells) => {
                let mut cells = stored_cells.into_iter();
                while cells.len() > 0 {
                    self.store
                        .prefetch(cells.as_slice().iter().take(GROUP).map(|stored| &stored.cell));
                    for _ in 0..GROUP {
                        let Some(stored) = cells.next() else { break };
                        self.restore_cell(stored, cells.as_slice().first());
                    }
                }
            }
            Record::VectorDots(held) => self.vector.merge(&held),
            Record::Horizon(horizon) => self.horizon.merge(&horizon),
            Record::Emptied => self.stash_state(),
            Record::Damaged => self.is_damaged = true,
            Record::Resynced => (self.stashed, self.is_damaged) = (None, false),
            // This record has records of the consensus library, and the number of the last one. Skip it if it was
            // replayed already, because it is in both the snapshot and the journal after it.
            Record::Consensus(number, ..) if number <= self.last_log_record_number => {}
            Record::Consensus(number, replaces_earlier_records, records) => {
                self.lacks_log_records |=
                    !replaces_earlier_records && number != self.last_log_record_number + 1;
                self.last_log_record_number = number;
                if replaces_earlier_records {
                    self.log_records.clear();
                }
                self.log_records.extend(records);
            }
            Record::HardState(hard_state) => self.hard_state = *hard_state,
            Record::Applied(applied) => self.hard_state.replay_applied(applied),
            Record::Purged(keys) => {
                keys.iter().for_each(|(key, last)| self.store.purge(key, *last));
            }
            Record::Orphan(orphan) | Record::PendingOrphan(orphan) => self.orphans.insert(*orphan),
            Record::OrphansReapplied(dots) => {
                dots.into_iter().for_each(|dot| self.orphans.remove(dot))
            }
            Record::OrphansDismissed => self.orphans = Orphans::default(),
        }
        self.store.clear_displaced();
    }

    /// Before a cell that won its merge is replayed, removes the collected tombstones that would beat it.
    ///
    /// Suppose that a tombstone was journaled and later collected, and that a cell with a lower stamp then arrived and
    /// was stored. The journal has no record that removes the tombstone, so in the replay the cell would lose to it. A
    /// tombstone counts as collected if its dot is in the horizon, or in the record of the last fold.
    fn collect_tombstones_that_beat(
        &mut self,
        RecordedCell { stamp, seq, cell, .. }: &RecordedCell,
    ) {
        let stamp_to_beat = role::superseding_threshold(
            role::role_of(&cell.key, &cell.field),
            *stamp,
            &cell.content,
        );
        // A count is beaten by any stamp above its start stamp, and another cell by any stamp above its own. Search
        // only if some tombstone has such a stamp.
        if self.greatest_tombstone_stamp > Some(stamp_to_beat) {
            for dot in self.store.covering_tombstones(*stamp, *seq, cell) {
                let is_folded =
                    || self.store.fold_record(self.vector.marker()).is_some_and(|it| it.lists(dot));
                if self.horizon.contains(dot) || is_folded() {
                    self.store.collect_tombstone(dot);
                }
            }
        }
        self.observe_tombstone(*stamp, cell);
    }

    fn observe_tombstone(&mut self, stamp: Stamp, cell: &CellWrite) {
        if cell.content.value().is_none() {
            self.greatest_tombstone_stamp = self.greatest_tombstone_stamp.max(Some(stamp));
        }
    }

    /// Handles `Emptied`: moves the current state to `stashed`, and continues with an empty one. An earlier `Emptied`
    /// that had no `Resynced` is undone first.
    fn stash_state(&mut self) {
        self.restore_stashed_state();
        let store = std::mem::replace(&mut self.store, Store::new(self.hash_seed));
        let (vector, horizon) =
            (std::mem::take(&mut self.vector), std::mem::take(&mut self.horizon));
        self.stashed = Some(Box::new(StashedState { store, vector, horizon }));
    }

    /// Undoes an `Emptied` without its `Resynced`: restores the earlier state, and adds the cells replayed since.
    /// Returns whether that earlier state had clients' data, or `None` if no state was stashed.
    fn restore_stashed_state(&mut self) -> Option<bool> {
        let StashedState { mut store, mut vector, horizon } = *self.stashed.take()?;
        let (fold, had_data) = (store.fold_record(vector.marker()), store.has_data());
        for (stamp, dot, cell) in self.store.all_cells() {
            if !(CausalContext { vector: &vector, fold: fold.as_ref() }).contains(dot) {
                vector.insert(dot);
                store.merge(stamp, dot.seq, cell);
                store.clear_displaced();
            }
        }
        // Also take the replayed vector, unless it has a fold's marker. A marker says that the replica has applied that
        // fold, which the stashed store may not have. This case arises when a resync of release 0.3.0 had received the
        // whole copy. The next join brings the marker again.
        if self.vector.marker().is_none() {
            vector.merge(&self.vector);
        }
        (self.store, self.vector, self.horizon) = (store, vector, horizon);
        Some(had_data)
    }

    /// Adds a cell's dot to the vector, and the dots just before it that were earlier versions of the same cell.
    /// `cell.covers` is their number.
    fn add_dots_to_vector(&mut self, cell: &RecordedCell) {
        let first = cell.seq - u64::from(cell.covers);
        self.vector.insert_all(cell.stamp.origin, first, cell.seq);
        self.observe_stamp(cell.stamp);
    }

    fn restore_cell(&mut self, stored: StoredCell, next: Option<&StoredCell>) {
        let StoredCell { stamp, seq, .. } = stored;
        self.vector.insert(Dot { origin: stamp.origin, seq });
        self.observe_stamp(stamp);
        self.observe_tombstone(stamp, &stored.cell);
        let is_last_of_key = next.is_none_or(|next| next.cell.key != stored.cell.key);
        self.store.import_cell(stored, is_last_of_key);
    }

    fn observe_stamp(&mut self, stamp: Stamp) {
        self.lamport = self.lamport.max(stamp.lamport);
        self.epoch = self.epoch.max(stamp.epoch);
    }

    /// Tells the store which dots this node wrote under its earlier origins. The store uses them to detect conflicts,
    /// and assumes that the node still has everything that it had seen at those writes. So nothing is recorded if
    /// records were lost. The node's roster entry supplies origins from before the last snapshot.
    fn record_own_writes(&mut self, config: &Config) {
        let roster = Roster::load(config, &self.store);
        let origins_in_roster = roster.member(config.node).into_iter().flat_map(|member| {
            member.former.iter().map(|former| former.origin).chain([member.origin])
        });
        let origins_in_journal =
            self.incarnations.iter().map(|incarnation| Origin::of(config.node, *incarnation));
        for origin in origins_in_roster.chain(origins_in_journal).filter(|_| !self.is_damaged) {
            if let Some(held) = self.vector.origin(origin) {
                self.store.record_own_writes(Dot { origin, seq: held.dense() });
            }
        }
    }

    /// Returns the shard, and the records that must be durable before it handles any input.
    ///
    /// The origin and incarnation in `config` are ignored, and derived from the records and `random` instead.
    pub(crate) fn into_shard(mut self, mut config: Config, random: u32) -> (Shard, Append) {
        let had_data_before_resync = self.restore_stashed_state();
        let was_resyncing = had_data_before_resync.is_some();
        let incarnation = incarnation_after(
            self.begin_record.map_or(0, |begin_record| begin_record.incarnation),
            random,
        );
        if !self.shut_down_cleanly {
            self.lamport = self.lamport.max(self.lamport_ceiling);
        }
        config.origin = Origin::of(config.node, incarnation);
        config.incarnation = incarnation;
        let mut append = Append::default();
        append.begin(Begin { incarnation });
        append.counter(self.lamport);
        if self.is_damaged {
            append.damaged();
        }
        // Reserve counters now, so that the next incarnation's stamps are above this one's, however early it crashes.
        let mut reservation = LamportReservation::default();
        reservation.reserve(self.lamport, &mut append);
        self.finish_collection(config.origin, &mut append);
        self.store.clear_displaced();
        self.record_own_writes(&config);
        self.repair_hard_state(&mut append);
        let epoch_if_alone = self.choose_epoch();
        let Self { store, vector, lamport, horizon, is_damaged, mut hard_state, .. } = self;
        let recovered = Recovered { vector, horizon, lamport, is_damaged, reservation };
        let mut state = Replicated::recovered(config, store, recovered);
        // A replica that missed a switch to strong mode must resync if it has a late write that cannot merge.
        // `left_out` records that, but release 0.3.0 cleared the flag as soon as the resync began. So if a resync was
        // interrupted, derive the flag from the store again.
        if had_data_before_resync == Some(true) && has_unmergeable_cells(&state, &hard_state.ledger)
        {
            hard_state.require_resync();
        }
        // The replica had no data when its resync began, and now has only a part of the peer's copy.
        let is_partial = had_data_before_resync == Some(false) && state.store().has_data();
        let due_resync = (was_resyncing || hard_state.left_out)
            .then(|| ResyncState::at_start(was_resyncing, is_partial));
        let log = (self.last_log_record_number, self.log_records);
        let mut strong = Strong::new(&mut state, hard_state, log, self.orphans);
        if let Some(epoch) = epoch_if_alone {
            strong.forget_mode(epoch);
        }
        let (mut shard, mut output) =
            (Shard::recovered(state, due_resync, strong), Output::default());
        output.append = append;
        shard.roster.record_ended(&shard.state, self.incarnations);
        // The first start of a restored directory retires the members of the backed-up cluster.
        if shard.hard_state().lineage.has_old_roster {
            let may_return = false;
            for node in shard.view().members_without(&[shard.config().node]) {
                shard.retire(Time::START, node, may_return, &mut output);
            }
            shard.run_strong(Time::START, StrongInput::OldMembersRetired, &mut output);
        }
        (shard, output.append)
    }

    /// Completes an interrupted collection. A node journals its new horizon before it collects, so the store may still
    /// have tombstones whose dots are in the horizon. This removes them.
    ///
    /// As in a normal collection, the vector gains the dots of the versions that those tombstones superseded
    /// (`add_superseded_dots`). Otherwise a peer could bring such a version back, and undo the delete.
    fn finish_collection(&mut self, own_origin: Origin, append: &mut Append) {
        let mut superseded = VersionVector::default();
        let fold = self.store.fold_record(self.vector.marker());
        let is_dropped = |origin| fold.as_ref().is_some_and(|it| it.drops(origin));
        let collected = CausalContext { vector: &self.horizon, fold: fold.as_ref() };
        for seen in self.store.collect_all(|dot| collected.contains(dot)) {
            let seen = seen.without(is_dropped).unwrap_or(seen);
            superseded.merge(&add_superseded_dots(
                &seen,
                own_origin,
                self.lamport,
                &mut self.vector,
            ));
        }
        if !superseded.is_empty() {
            append.held(&superseded);
        }
    }

    /// Gives up this node's voter id if log records are missing.
    fn repair_hard_state(&mut self, append: &mut Append) {
        let hard_state = &mut self.hard_state;
        if self.lacks_log_records && hard_state.has_voter_id() {
            // The voter does not know how it has voted, so it could contradict itself.
            hard_state.forget_voter();
            // It may also have missed the effects of slots that it counts as applied. Reset that count, so that any
            // peer's ledger counts as newer than its own.
            hard_state.forget_slots();
            self.last_log_record_number += 1;
            self.log_records = Vec::new();
            let replaces_earlier_records = true;
            append.consensus_records(self.last_log_record_number, replaces_earlier_records, &[]);
            append.hard_state(hard_state);
        }
    }

    /// Chooses the epoch of a replica that knows of no voters. Its data may be restored from a cluster that had switched
    /// modes. New writes must win over that data, so it begins at the first eventual (even) epoch that is not below it.
    ///
    /// A damaged replica may only have forgotten its voters. If its latest cell is strong, that epoch is therefore not
    /// begun, but returned for `strong::mode::first_peer`.
    fn choose_epoch(&mut self) -> Option<Epoch> {
        if self.hard_state.has_initial_config() {
            return None;
        }
        let next = Epoch(self.epoch.0.next_multiple_of(2));
        let must_wait = self.is_damaged && self.epoch.is_strong();
        self.hard_state.raise_epoch(if must_wait { Epoch(self.epoch.0 - 1) } else { next });
        (self.hard_state.ledger.epoch < next).then_some(next)
    }
}

#[cfg(test)]
mod tests {
    use crate::protocol::command::operation::Operation;
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::cell::{CellWrite, Content, Field, Key, Seen};
    use crate::protocol::model::config::Durability;
    use crate::protocol::model::id::NodeId;
    use crate::protocol::model::stamp::Epoch;
    use crate::protocol::model::time::WallTime;
    use crate::protocol::store::Cursor;
    use crate::protocol::store::wins_tie_break;
    use crate::protocol::wire::boundary::{Input, Output};
    use crate::protocol::wire::outcome::Token;

    impl Recovery {
        /// Replays these pieces of a journal.
        pub(crate) fn of(hash_seed: u64, pieces: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
            let mut recovery = Self::new(hash_seed);
            pieces.into_iter().for_each(|piece| recovery.apply(piece.as_ref()).unwrap());
            recovery
        }
    }

    fn config(durability: Durability) -> Config {
        Config { durability, ..Config::new(NodeId(1), Origin(0), 7) }
    }

    /// Returns a shard that has executed the (key, is a delete) steps, and its journal.
    fn shard_and_journal(durability: Durability, steps: &[(u8, bool)]) -> (Shard, Vec<u8>) {
        let (mut shard, append) = Recovery::new(7).into_shard(config(durability), 1);
        let mut records = append.records;
        let mut output = Output::default();
        for (key, delete) in steps {
            let key = &[*key % 8][..];
            if *delete {
                shard.execute(Time::START, Token(0), &Operation::delete(&[key]), None, &mut output);
            } else {
                shard.execute_set(key, &[key[0]; 5], &mut output);
            }
            records.append(&mut output.append.records);
            output.clear();
        }
        (shard, records)
    }

    fn recovered(records: &[u8], durability: Durability) -> Shard {
        Recovery::of(7, [records]).into_shard(config(durability), 2).0
    }

    fn steps() -> impl Strategy<Value = Vec<(u8, bool)>> {
        proptest::collection::vec((any::<u8>(), any::<bool>()), 0..60)
    }

    proptest! {
        /// Both the journal and a snapshot, exported in pieces of any size, restore the shard.
        #[test]
        fn a_shard_is_restored_from_its_journal_or_snapshot(steps in steps(), bytes_max in 1..500usize) {
            let (shard, records) = shard_and_journal(Durability::Always, &steps);
            let mut export = Append::default();
            shard.export_head(&mut export);
            let mut cursor = Some(Cursor::default());
            while let Some(from) = cursor {
                cursor = shard.export_cells(&from, bytes_max, &mut export);
            }
            for records in [records, export.records] {
                let restarted = recovered(&records, Durability::Always);
                prop_assert_eq!(restarted.summary(), shard.summary());
                prop_assert_eq!(restarted.store().cells(), shard.store().cells());
                prop_assert!(restarted.lamport() >= shard.lamport());
            }
        }

        /// Every incarnation has a new origin. After a crash its counter is above any that the previous one could have
        /// used. After a clean shutdown the counter just continues.
        #[test]
        #[ignore = "needs the optimised build of tests/full"]
        fn no_dot_or_stamp_is_used_twice(steps in steps(), kept in any::<prop::sample::Index>()) {
            let (mut shard, mut records) = shard_and_journal(Durability::Interval, &steps);
            // An incarnation's first records are durable before it handles any input, so a crash cannot lose them.
            let first_records_end = Recovery::new(7).into_shard(config(Durability::Interval), 1).1.records.len();
            let ends: Vec<_> = record_offsets(&records).filter(|end| *end >= first_records_end).collect();
            let crash_at = ends[kept.index(ends.len())];
            let crashed = recovered(&records[..crash_at], Durability::Interval);
            prop_assert_ne!(crashed.config().origin, shard.config().origin);
            prop_assert!(crashed.lamport() >= shard.lamport());

            let mut output = Output::default();
            shard.end(&mut output);
            records.extend(&output.append.records);
            let restarted = recovered(&records, Durability::Interval);
            prop_assert_ne!(restarted.config().origin, shard.config().origin);
            prop_assert_eq!(restarted.lamport(), shard.lamport());
            shard.handle(Time::START, Input::Wake(WallTime(0)), &mut output);
        }

        /// A piece with an unknown kind of record, or one that ends within a record, is refused whole.
        #[test]
        fn malformed_pieces_are_refused(steps in steps(), at in any::<prop::sample::Index>(), kind in 200..=u8::MAX) {
            let (_, records) = shard_and_journal(Durability::Interval, &steps);
            let (starts, end) = (Vec::from_iter(record_offsets(&records)), at.index(records.len()));
            let mut unknown = records.clone();
            // A record's kind follows its length of 4 bytes.
            unknown[at.get(&starts[..starts.len() - 1]) + 4] = kind;
            let truncated = Some(&records[..end]).filter(|_| end > 0 && !starts.contains(&end));
            for bytes in truncated.into_iter().chain([&unknown[..]]) {
                let mut recovery = Recovery::new(7);
                prop_assert!(recovery.apply(bytes).is_err());
                prop_assert_eq!(recovery.cells(), 0);
            }
        }

        /// Damage that still decodes, which only the journal's checksum can find, causes no panic.
        #[test]
        fn a_changed_byte_gives_an_error_or_a_shard(
            steps in steps(),
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let (_, mut records) = shard_and_journal(Durability::Interval, &steps);
            *at.get_mut(&mut records) = byte;
            let mut recovery = Recovery::new(7);
            let is_refused = recovery.apply(&records).is_err();
            let cells = recovery.into_shard(config(Durability::Interval), 3).0.store().cells();
            let cells_max = if is_refused { 0 } else { steps.len() + 1 };
            prop_assert!(cells <= cells_max);
        }
    }

    /// A write that spans several pieces is replayed only if all of them are durable, wherever the crash occurred.
    /// Writes after such a crash are replayed normally.
    #[test]
    fn a_long_write_is_replayed_atomically() {
        let (mut shard, begin) = Recovery::new(7).into_shard(config(Durability::Always), 1);
        let mut output = Output::default();
        shard.execute_set(b"before", b"1", &mut output);
        let value = vec![5; 1 << 20];
        let keys: Vec<_> = (0..12u8).map(|key| [key]).collect();
        let pairs: Vec<_> = keys.iter().map(|key| (&key[..], &value[..])).collect();
        shard.execute(Time::START, Token(1), &Operation::set_all(&pairs), None, &mut output);
        shard.execute_set(b"after", b"1", &mut output);
        let pieces: Vec<_> = output.append.pieces().collect();
        assert!(pieces.len() > 2 && pieces.iter().all(|piece| piece.len() < 6 << 20));
        for durable in 0..=pieces.len() {
            let kept = || [&begin.records[..]].into_iter().chain(pieces[..durable].iter().copied());
            let (mut restarted, begin_record) =
                Recovery::of(7, kept()).into_shard(config(Durability::Always), 2);
            // There is one key before the 12 of the long write, and one after them in a piece of its own.
            let keys_live = match pieces.len() - durable {
                0 => 14,
                1 => 13,
                _ => durable.min(1),
            };
            assert_eq!(restarted.store().keys_live(), keys_live, "{durable} of {}", pieces.len());
            // The next incarnation appends after whatever the previous one left in the journal.
            let mut output = Output::default();
            restarted.execute_set(b"next", b"1", &mut output);
            let recovery =
                Recovery::of(7, kept().chain(begin_record.pieces()).chain(output.append.pieces()));
            let (restarted, _) = recovery.into_shard(config(Durability::Always), 3);
            assert_eq!(restarted.store().keys_live(), keys_live + 1);
        }
        // After a snapshot that began in the middle of the write, the remaining pieces are applied as they are.
        let mut export = Append::default();
        shard.export_head(&mut export);
        shard.export_cells(&Cursor::default(), usize::MAX, &mut export);
        for from in 0..pieces.len() {
            let recovery = Recovery::of(7, export.pieces().chain(pieces[from..].iter().copied()));
            let (restarted, _) = recovery.into_shard(config(Durability::Always), 2);
            assert_eq!(restarted.store().keys_live(), 14);
        }
    }

    /// A crash occurs after the horizon is recorded, but before the last tombstone that it covers is collected. The
    /// versions that this tombstone superseded still enter the vector, in this incarnation and the next.
    #[test]
    fn dots_superseded_by_a_tombstone_below_the_horizon_are_held() {
        let superseded = Dot { origin: Origin(9), seq: 3 };
        let tombstone = Dot { origin: Origin(8), seq: 1 };
        let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(5), origin: tombstone.origin };
        let mut seen = Seen::default();
        seen.insert(superseded);
        seen.insert(Dot { origin: Origin(7), seq: 6 });
        let (key, field) = (Key::from("key"), Field::whole_key());
        let mut append = Append::default();
        append.cell(stamp, 1, 0, &CellWrite { key, field, content: Content::Tombstone, seen });
        let mut horizon = VersionVector::default();
        horizon.insert(tombstone);
        append.horizon(&horizon);

        let (shard, more) =
            Recovery::of(7, [append.records]).into_shard(config(Durability::Always), 2);
        assert_eq!(shard.store().tombstones(), 0);
        assert!(shard.vector().contains(superseded));
        assert!(
            !shard.vector().contains(Dot { origin: Origin(7), seq: 6 }),
            "a sequence number above every Lamport counter is impossible"
        );
        let (shard, _) = Recovery::of(7, [more.records]).into_shard(config(Durability::Always), 3);
        assert!(shard.vector().contains(superseded), "the first recovery has journaled the dot");
    }

    /// Copies of a directory that learn of the same incarnation all begin distinct incarnations above it.
    #[test]
    fn no_incarnation_is_used_twice() {
        let known = 7 << 32 | 5;
        let mut incarnations: Vec<_> = (1..=3)
            .map(|random| {
                let (mut shard, _) =
                    Recovery::new(7).into_shard(config(Durability::Always), random);
                shard.writer().begin_incarnation(known, &mut Output::default());
                shard.config().incarnation
            })
            .chain([known])
            .collect();
        incarnations.sort_unstable();
        assert!(
            incarnations[0] == known && incarnations.windows(2).all(|pair| pair[0] < pair[1]),
            "{incarnations:?}"
        );
    }

    /// An incarnation number that no node can have reached is refused. The greatest accepted number still has a
    /// successor.
    #[test]
    fn an_impossible_incarnation_number_is_refused() {
        for (incarnation, accepted) in [(u64::MAX, false), (2 * INCARNATION_MAX, true)] {
            let mut append = Append::default();
            append.begin(Begin { incarnation });
            let mut recovery = Recovery::new(7);
            assert_eq!(recovery.apply(&append.records).is_ok(), accepted);
            let (shard, _) = recovery.into_shard(config(Durability::Always), u32::MAX);
            assert!(shard.config().incarnation > if accepted { incarnation } else { 0 });
        }
    }

    /// A repair, which replaces a cell's bytes under the same stamp, survives a restart with consistent totals, even if
    /// the cell had been lost entirely.
    #[test]
    fn a_repair_survives_a_restart() {
        let (one, other) = (&b"one"[..], &b"other"[..]);
        let (lesser, greater) =
            if wins_tie_break(one, other) { (other, one) } else { (one, other) };
        let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(5), origin: Origin(8) };
        let cell = |value: &[u8]| CellWrite::whole_key("key", Content::from(value));
        let recover = |before: Option<&[u8]>, repaired: Option<&[u8]>| {
            let mut append = Append::default();
            before.into_iter().for_each(|value| append.cell(stamp, 1, 0, &cell(value)));
            repaired.into_iter().for_each(|value| append.repaired(stamp, 1, &cell(value)));
            recovered(&append.records, Durability::Always)
        };
        let intact = recover(Some(greater), None);
        for repaired in [recover(Some(lesser), Some(greater)), recover(None, Some(greater))] {
            assert_eq!(
                repaired.reader().string(b"key", WallTime(0), |value| value.map(<[_]>::to_vec)),
                Some(greater.to_vec())
            );
            assert_eq!(repaired.summary(), intact.summary());
            assert_eq!((repaired.store().cells(), repaired.store().keys_live()), (1, 1));
        }
    }

    /// Returns the offset of each record, followed by the end of the last. A record has 4 bytes of length, one byte for
    /// its kind, and its content.
    fn record_offsets(records: &[u8]) -> impl Iterator<Item = usize> {
        let mut next = Some(0);
        std::iter::from_fn(move || {
            let offset = next?;
            next = records
                .get(offset..offset + 4)
                .map(|length| offset + 5 + u32::from_le_bytes(length.try_into().unwrap()) as usize);
            Some(offset)
        })
    }
}
