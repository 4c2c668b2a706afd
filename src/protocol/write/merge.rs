//! Merges writes into the store, wherever they come from.
//!
//! For each cell, a merge adds its dot to the version vector, journals it and hands it to the store, which keeps the
//! winning version. The merge then reports the change or conflict, and notifies blocked clients and watches. Outside a
//! join, a cell whose dot is already in the vector is skipped, so a write may arrive any number of times.
//!
//! Each step is in `WritePath::merge_cells` or `WritePath::merge_cell`.

use super::WritePath;
use crate::protocol::command::change::Change;
use crate::protocol::gossip::overlay::Carrier;
use crate::protocol::lifecycle::roster::is_entry_of;
use crate::protocol::model::cell::{CellWrite, Content, Field, Key, Seen, Write};
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::state::Merge;
use crate::protocol::store::claim::is_watermarks_key;
use crate::protocol::store::flushed::is_marks_key;
use crate::protocol::store::{Loser, Merged, NewCell};
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::chunk::Chunk;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::message::{RoundId, Span};
use crate::protocol::wire::record::{Append, RollbackPoint};

/// How many writes of a message are prefetched at a time: few enough to stay in the cache.
const PREFETCHED_WRITES: usize = 64;

/// What `merge_cell` needs to know about the write that a cell belongs to.
#[derive(Clone, Copy)]
struct CellDetails {
    stamp: Stamp,
    dot: Dot,
    /// How many dots directly before this one were earlier writes to the same cell, which this write replaces. They are
    /// never sent, and enter the vector together with this dot.
    replaced_dot_count: u32,
    /// The writer's code for the keyspace notification, such as `rename_from`, if the cell alone does not imply it.
    event_code: Option<u64>,
    /// Whether the write ends here or continues with another key, so that the store may now pack this key into its
    /// compact form.
    is_last_of_key: bool,
    /// Whether the cell comes from a peer's full copy, so that this replica may have seen it before.
    is_join: bool,
}

/// A cell's journal record, which is written before the merge because the store consumes the cell. If the cell does not
/// win, `correct_unless_won` replaces the record.
struct TentativeRecord {
    /// Where the record begins in the output.
    rollback_point: RollbackPoint,
    /// The cell's causal context, for the replacement record.
    seen: Seen,
}

impl WritePath<'_> {
    /// Merges the cells of a write that this replica has not seen.
    #[inline]
    pub(crate) fn merge(&mut self, write: Write, output: &mut Output) -> Merge {
        // If a fold has dropped the write's origin from the vector, only the fold knows whether the write is old. If it
        // is new, this call puts the origin back into the vector.
        if self.state.is_folded_or_reopens(&write) {
            Merge::Known
        } else {
            let is_join = false;
            self.merge_cells(write, is_join, output)
        }
    }

    /// Adds a write's dots to the vector, and journals and merges its cells. With `is_join`, cells whose dots are
    /// already in the vector are merged too, and the caller must keep readers out until the join is complete.
    pub(crate) fn merge_cells(
        &mut self,
        write: Write,
        is_join: bool,
        output: &mut Output,
    ) -> Merge {
        let dots = write.dot()..=write.last_dot();
        // Add the dots of the earlier writes that this one replaces (see `CellDetails::replaced_dot_count`).
        self.state.add_covered_dots(&write);
        let Write { stamp, seq: first_seq, cells, covers, apart } = write;
        let (mut has_new_cell, mut all_won) = (false, true);
        // Readers must not see half of an atomic write or of a flush. A write is not atomic if it is `apart`: each of
        // its cells came from a separate request.
        let is_atomic = (cells.len() > 1 && !apart)
            || cells.first().is_some_and(|cell| is_marks_key(&cell.key));
        let atomic_write = is_atomic.then(|| self.state.store().reader().begin_multi_cell_write());
        // The records of all cells form one unit, which becomes durable atomically.
        output.append.begin_unit();
        let mut cells = (0..).zip(cells).peekable();
        while let Some((offset, mut cell)) = cells.next() {
            let event_code = cell.seen.take_event();
            output.append.continue_unit();
            let dot = Dot { origin: stamp.origin, seq: first_seq + offset };
            if !self.state.add_dot(dot) && !is_join {
                all_won = false;
                continue;
            }
            has_new_cell = true;
            // A *filler* is a tombstone whose only purpose is to use up a dot. It is never stored, so it is journaled
            // like a cell that has lost.
            if role::is_filler(&cell) {
                if self.state.has_journal() {
                    output.append.lost(stamp, dot.seq, covers, &cell.key, &cell.field, &cell.seen);
                }
                continue;
            }
            let is_last_of_key = cells.peek().is_none_or(|(_, next)| next.key != cell.key);
            let details = CellDetails {
                stamp,
                dot,
                replaced_dot_count: covers,
                event_code,
                is_last_of_key,
                is_join,
            };
            all_won &= self.merge_cell(details, cell, output);
        }
        output.append.end_unit();
        drop(atomic_write);
        // A delta that is being sent may still have to send cells that this write has overwritten. Tell it to send this
        // write instead.
        self.gossip.on_displaced(self.state, dots);
        match (has_new_cell, all_won) {
            (true, true) => Merge::Applied,
            (true, false) => Merge::PartlyApplied,
            (false, _) => Merge::Known,
        }
    }

    /// Journals and stores one cell, and reports the change or conflict. Returns whether the cell won.
    #[inline]
    fn merge_cell(&mut self, details: CellDetails, cell: CellWrite, output: &mut Output) -> bool {
        let CellDetails { stamp, dot, event_code, is_last_of_key, is_join, .. } = details;
        // If the key has expired and may be purged, drop its old cells first.
        self.expiry.purge_before_write(self.state, self.gossip, &cell.key, output);
        let has_journal = self.state.has_journal();
        let record =
            has_journal.then(|| TentativeRecord::append(details, &cell, &mut output.append));
        let CellWrite { key, field, content, seen } = cell;
        let change = self.state.emits_changes().then(|| {
            let change = Change::from_hint(event_code, &field, &content, is_last_of_key);
            // Deleting or recreating an expired key is no `del`. Its `expired` event is due before the cell removes the
            // deadline.
            let store = self.state.store();
            let is_expired = store.passed_deadline(&key, self.state.wall()).is_some();
            if is_expired {
                self.expiry.emit_expiry_events(self.state, output);
            }
            (change, !is_expired && store.reader().has_stored_value(&key))
        });
        // Notify the clients that are blocked on this key, and list it for watches.
        self.waiters.record_write(&key);
        self.state.touch(&key);
        let reserved_content = key.is_reserved().then(|| content.clone());
        // A join may bring a cell that this replica has had before, so a join's cell never counts as new.
        let is_new_value = !is_join && content.value().is_some();
        if Role::of(&field) == Role::EndMarker {
            let wall = self.state.wall();
            self.state.store_mut().set_wall_of_losses(wall);
        }
        let store = self.state.store_mut();
        let new = NewCell { stamp, seq: dot.seq, content, seen };
        let merged = store.merge_cell(&key, &field, new, is_last_of_key);
        if let Some(record) = record {
            record.correct_unless_won(details, &key, &field, &merged, &mut output.append);
        }

        let has_won = matches!(merged, Merged::Won { .. });
        if let Some(content) = reserved_content {
            if has_won {
                self.apply_reserved(&key, &field, stamp, &content);
            }
            return has_won;
        }
        match merged {
            Merged::Won { lost } => {
                self.report_losers(details, &key, &field, lost, output);
                if let Some((change, existed)) = change {
                    self.state.emit_change(stamp, &key, change, existed, output);
                }
                if self.state.config().trace {
                    output.events.push(Event::Visible { key, stamp, dot });
                }
            }
            Merged::Ended { concurrent_with } | Merged::Lost { concurrent_with } => {
                // The store may have missed a conflict, because a causal context lists only the last dot of each
                // origin. Suppose that B's write 6 arrives here, this replica then replaces the whole key, and only
                // then B's write 5 arrives with an element of it. The replacement's context lists 6, and so appears to
                // include 5. So if the loser is a new element, and the winner is this replica's own write of the whole
                // key, report a conflict anyway: this replica wrote before the element arrived.
                let store = Some(self.state.store()).filter(|_| is_new_value);
                let own_whole_key_write = || store?.superseding_local_write(&key, &field, stamp);
                if let Some(winner) = concurrent_with.or_else(own_whole_key_write) {
                    self.state.record_conflict(key, field, winner, stamp, output);
                }
            }
            Merged::Known => {}
        }
        has_won
    }

    /// Passes a winning cell of a reserved key to its component. A member's expiry watermark, the time up to which it
    /// treats TTLs as expired, goes to `expiry`. The *marks* that record a flush need nothing here, because the store
    /// applies them. Other cells go to the roster, which ignores those that are not roster entries.
    fn apply_reserved(&mut self, key: &Key, field: &Field, stamp: Stamp, content: &Content) {
        if is_watermarks_key(key) {
            self.expiry.on_watermarks(self.state, content);
        } else if !is_marks_key(key) {
            self.roster.apply_entry(field, stamp, content);
        }
    }

    /// Reports the conflicts between a winning cell and the versions that its writer had not seen.
    #[inline]
    fn report_losers(
        &mut self,
        CellDetails { stamp, dot, .. }: CellDetails,
        key: &Key,
        field: &Field,
        losers: Vec<Loser>,
        output: &mut Output,
    ) {
        for loser in losers {
            // Suppose that node A collects a key's tombstone and then writes the key again. The write's causal context
            // cannot list the tombstone any more. If the tombstone still exists here, the store reports that A had not
            // seen it, but there was no conflict.
            let was_seen =
                loser.is_deletion && self.collection.writer_had_seen(self.state, dot, loser.dot);
            if !was_seen {
                let (winner_stamp, loser_stamp) = (stamp.max(loser.stamp), stamp.min(loser.stamp));
                self.state.record_conflict(
                    key.clone(),
                    field.clone(),
                    winner_stamp,
                    loser_stamp,
                    output,
                );
            }
            // `writer_had_seen` can fail to recognize A's collection at a replica that gets A's write late, as after an
            // absence. If a peer already had both the write and the delete when its link opened, that peer was in a
            // better position to judge. So in either case, remove the store's record that the delete has lost a
            // conflict.
            if was_seen || (loser.is_deletion && self.gossip.peers().any_had_both(dot, loser.dot)) {
                self.state.store_mut().withdraw_pair(loser.dot);
            }
        }
    }

    /// Validates and merges a peer's writes. Returns the result of each, or `None` if the message is refused.
    fn validate_and_merge(
        &mut self,
        peer: NodeId,
        writes: Vec<Write>,
        output: &mut Output,
    ) -> Option<Vec<Merge>> {
        // One invalid write causes the whole message to be refused.
        let violation = writes.iter().find_map(|write| self.state.validate_write(write).err());
        if let Some(violation) =
            violation.or_else(|| self.state.validate_origin_count(&writes).err())
        {
            self.gossip.on_violation(self.state, peer, violation, output);
            return None;
        }
        let mut results = Vec::with_capacity(writes.len());
        let mut writes = writes.into_iter();
        while writes.len() > 0 {
            if results.len().is_multiple_of(PREFETCHED_WRITES) {
                let next = writes.as_slice().iter().take(PREFETCHED_WRITES);
                self.state.store().prefetch(next.flat_map(|write| &write.cells));
            }
            let Some(write) = writes.next() else { break };
            self.state.raise_lamport(write.stamp.lamport);
            let request_count = write.request_count() as u64;
            let merge = self.merge(write, output);
            match merge {
                Merge::Applied | Merge::PartlyApplied => {
                    self.state.counters_mut().writes_remote += request_count
                }
                Merge::Known => self.state.counters_mut().writes_repeated += request_count,
            }
            results.push(merge);
        }
        Some(results)
    }

    /// Like `validate_and_merge`, but also forwards the writes if an experimental overlay asks for that and
    /// `may_forward` is set. `carrier` says whether they came by a push or a round.
    pub(crate) fn receive(
        &mut self,
        peer: NodeId,
        carrier: Carrier,
        writes: Vec<Write>,
        may_forward: bool,
        output: &mut Output,
    ) -> Option<Vec<Merge>> {
        let incoming = self.gossip.before_merge(self.state, peer, carrier, &writes, may_forward);
        let results = self.validate_and_merge(peer, writes, output)?;
        self.gossip.after_merge(self.state, incoming, &results, output);
        Some(results)
    }

    /// Merges the roster entry in a peer's handshake, unless it is invalid or not the peer's own.
    pub(crate) fn merge_roster_entry(
        &mut self,
        peer: NodeId,
        origin: Origin,
        entry: Write,
        output: &mut Output,
    ) {
        if !is_entry_of(peer, origin, &entry) || self.state.validate_write(&entry).is_err() {
            return;
        }
        self.state.raise_lamport(entry.stamp.lamport);
        self.merge(entry, output);
    }

    /// Prepares for merging a delta's `writes`. If the sender has the dot of a tombstone, and still sends a cell that
    /// the tombstone would beat, it must have collected that tombstone. The cell has survived there and must survive
    /// here too, so this collects the tombstone first. Returns whether that added any dots to the horizon.
    pub(crate) fn collect_tombstones_like_peer(
        &mut self,
        peer: NodeId,
        round: RoundId,
        chunk: &Chunk,
        writes: &[Write],
        output: &mut Output,
    ) -> bool {
        if self.state.store().tombstones() == 0 || !self.gossip.expects_chunk(peer, round, chunk) {
            return false;
        }
        let Some(link) = self.gossip.peers().live(peer) else { return false };
        // Only a delta's last chunk has the sender's vector. For the others, use its vector from when the link opened.
        let peer_vector = chunk.captured.as_ref().map_or(&link.vector_at_open, |it| &it.vector);
        self.state.collect_tombstones_like_peer(writes, peer_vector, output)
    }

    /// Merges a peer's push. If `relay` names a range of node ids, also passes the push on to those nodes.
    pub(crate) fn receive_push(
        &mut self,
        now: Time,
        peer: NodeId,
        mut writes: Vec<Write>,
        relay: Option<Span>,
        is_strong_mode: bool,
        output: &mut Output,
    ) {
        self.gossip.on_push(now, &writes);
        // Drop the writes that would leave too many gaps in the vector. Rounds deliver them later.
        self.gossip.drop_fragmenting_writes(self.state, &mut writes);
        // The range of nodes shrinks with every hop, so a write cannot circulate.
        let relayed = relay.map(|span| (span, writes.clone()));
        let may_forward = relay.is_none() && !is_strong_mode;
        let Some(results) = self.receive(peer, Carrier::Push, writes, may_forward, output) else {
            return;
        };
        let Some((span, writes)) = relayed else { return };
        self.gossip.relay(self.state, now, span, writes, results, output);
    }
}

impl TentativeRecord {
    /// Journals the cell as if it had won.
    #[inline]
    fn append(details: CellDetails, cell: &CellWrite, append: &mut Append) -> Self {
        let record = Self { rollback_point: append.rollback_point(), seen: cell.seen.clone() };
        append.cell(details.stamp, details.dot.seq, details.replaced_dot_count, cell);
        record
    }

    /// Replaces the record unless the cell has won. Nothing else may have been journaled in between.
    #[inline]
    fn correct_unless_won(
        self,
        CellDetails { stamp, dot, replaced_dot_count: covers, .. }: CellDetails,
        key: &Key,
        field: &Field,
        merged: &Merged,
        append: &mut Append,
    ) {
        let Self { rollback_point: start, seen } = self;
        match merged {
            Merged::Won { .. } => {}
            Merged::Ended { .. } => {
                append.roll_back(start);
                // The key had expired, and the marker that records its expiry has turned the cell into a tombstone.
                // That marker may be collected before the journal is replayed, and the value would then come back. So
                // journal the tombstone and not the value.
                let (key, field) = (key.clone(), field.clone());
                let cell = CellWrite { key, field, content: Content::Tombstone, seen };
                append.cell(stamp, dot.seq, covers, &cell);
            }
            Merged::Lost { .. } | Merged::Known => {
                append.roll_back(start);
                append.lost(stamp, dot.seq, covers, key, field, &seen);
            }
        }
    }
}
