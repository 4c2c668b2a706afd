//! Merging writes, and the pushes and deltas that bring them.

use super::Shard;
use crate::protocol::command::change::Change;
use crate::protocol::gossip::load_of;
use crate::protocol::gossip::overlay::Carrier;
use crate::protocol::lifecycle::join::Peer;
use crate::protocol::model::cell::{CellWrite, Content, Write};
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
#[cfg(test)]
use crate::protocol::state::Careless;
use crate::protocol::state::Merge;
use crate::protocol::store::Merged;
use crate::protocol::store::claim::is_claim;
use crate::protocol::store::flushed::is_mark;
use crate::protocol::strong::log::Log;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::chunk::Chunk;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::message::{RoundId, Span, Wish};

/// How many writes of a message are prefetched at a time: few enough to stay in the cache.
const PREFETCHED_WRITES: usize = 64;

impl Shard {
    /// Marks and merges the cells of a write that are missing.
    pub(crate) fn merge(&mut self, write: Write, output: &mut Output) -> Merge {
        match self.state.is_folded_or_reopens(&write) {
            true => Merge::Known,
            false => self.merge_cells(write, false, output),
        }
    }

    /// A `join` merges cells whatever the vector says, and keeps readers out by itself.
    pub(super) fn merge_cells(
        &mut self,
        write: Write,
        is_join: bool,
        output: &mut Output,
    ) -> Merge {
        let dots = write.dot()..=write.last_dot();
        self.state.hold_covered(&write);
        let Write { stamp, seq: first, cells, covers, apart } = write;
        let keeps_records = self.state.keeps_records();
        let (mut missing, mut stands) = (false, true);
        let whole = (2..=WHOLE_CELLS_MAX).contains(&cells.len()) && !apart
            || cells.first().is_some_and(|cell| is_mark(&cell.key));
        let several = (whole && !is_join).then(|| self.state.store().reader().several());
        output.append.hold();
        let mut cells = (0..).zip(cells).peekable();
        while let Some((more, mut cell)) = cells.next() {
            let hint = cell.seen.take_event();
            output.append.go_on();
            let dot = Dot { origin: stamp.origin, seq: first + more };
            if !self.state.hold_dot(dot) && !is_join {
                stands = false;
                continue;
            }
            missing = true;
            self.expiry.clear(&mut self.state, &mut self.gossip, &cell.key, output);
            let append = &mut output.append;
            let mark = append.mark();
            let saw_nothing = cell.seen.is_empty();
            let lost = keeps_records.then(|| cell.seen.clone());
            if keeps_records {
                // Before it goes away into the store.
                append.cell(stamp, dot.seq, covers, &cell);
            }
            let CellWrite { key, field, content, seen } = cell;
            let is_last = cells.peek().is_none_or(|(_, next)| next.key != key);
            let change = self.state.tells_changes().then(|| {
                (
                    Change::hinted(hint, &field, &content, is_last),
                    self.state.store().reader().remains(&key),
                )
            });
            self.waiters.note(&key);
            let reserved = key.is_reserved().then(|| content.clone());
            let store = self.state.store_mut();
            let merged =
                store.merge_cell((&key, &field), (stamp, dot.seq), (content, seen), is_last);
            match (lost, &merged) {
                (Some(seen), Merged::Ended { .. }) => {
                    append.take_back(mark);
                    // The end may be collected before this is read again.
                    let (key, field) = (key.clone(), field.clone());
                    let cell = CellWrite { key, field, content: Content::Tombstone, seen };
                    append.cell(stamp, dot.seq, covers, &cell);
                }
                (Some(seen), Merged::Lost { .. } | Merged::Known) => {
                    append.take_back(mark);
                    append.lost((stamp, dot.seq, covers), (&key, &field, &seen));
                }
                (None, _) | (_, Merged::Won { .. }) => {}
            }
            if let Some(content) = reserved {
                match merged {
                    Merged::Won { .. } if is_claim(&key) => {
                        self.expiry.hear_claim(&self.state, &content)
                    }
                    Merged::Won { .. } if is_mark(&key) => {}
                    Merged::Won { .. } => self.roster.note(&field, stamp, &content),
                    Merged::Ended { .. } | Merged::Lost { .. } | Merged::Known => stands = false,
                }
                continue;
            }
            match merged {
                Merged::Won { lost } => {
                    for loser in lost {
                        let forgotten = loser.is_deletion && saw_nothing;
                        if !forgotten || !self.collection.had_collected(&self.state, dot, loser.dot)
                        {
                            let name = (key.clone(), field.clone());
                            self.state.conflict(name, stamp, loser.stamp, output);
                        }
                    }
                    if let Some((change, was_there)) = change {
                        self.state.tell_change(&key, change, was_there, output);
                    }
                    if self.state.config().trace {
                        output.events.push(Event::Visible { key, stamp, dot });
                    }
                }
                Merged::Ended { concurrent_with } | Merged::Lost { concurrent_with } => {
                    stands = false;
                    if let Some(winner) = concurrent_with {
                        self.state.conflict((key, field), winner, stamp, output);
                    }
                }
                Merged::Known => stands = false,
            }
        }
        output.append.release();
        drop(several);
        self.gossip.displaced(&mut self.state, dots);
        match (missing, stands) {
            (true, true) => Merge::Stands,
            (true, false) => Merge::Missing,
            (false, _) => Merge::Known,
        }
    }

    /// Applies a peer's writes; says what became of each, or `None` if the peer is quarantined.
    pub(crate) fn apply(
        &mut self,
        peer: NodeId,
        writes: Vec<Write>,
        output: &mut Output,
    ) -> Option<Vec<Merge>> {
        // All are judged before any is applied: a message counts as a whole or not at all.
        let misdeed = writes.iter().find_map(|write| self.state.judge(write).err());
        if let Some(why) = misdeed.or_else(|| self.state.judge_origins(&writes).err()) {
            self.gossip.distrust(&mut self.state, peer, why, output);
            return None;
        }
        let mut merged = Vec::with_capacity(writes.len());
        let mut writes = writes.into_iter();
        while writes.len() > 0 {
            if merged.len().is_multiple_of(PREFETCHED_WRITES) {
                let next = writes.as_slice().iter().take(PREFETCHED_WRITES);
                self.state.store().prefetch(next.flat_map(|write| &write.cells));
            }
            let Some(write) = writes.next() else { break };
            self.state.reach(write.stamp.lamport);
            let requests = write.requests() as u64;
            let merge = self.merge(write, output);
            match merge {
                Merge::Stands | Merge::Missing => {
                    self.state.counters_mut().writes_remote += requests
                }
                Merge::Known => self.state.counters_mut().writes_repeated += requests,
            }
            merged.push(merge);
        }
        Some(merged)
    }

    /// Applies a peer's writes, and lets the overlay follow them.
    fn take_in(
        &mut self,
        source: (NodeId, Carrier),
        writes: Vec<Write>,
        may_pass_on: bool,
        output: &mut Output,
    ) -> Option<Vec<Merge>> {
        let incoming =
            self.gossip.expect(&self.state, source, &writes, may_pass_on && !self.has_log());
        let merged = self.apply(source.0, writes, output)?;
        self.gossip.follow(&mut self.state, incoming, &merged, output);
        Some(merged)
    }

    /// Sends a write of the replicated log to those who do not vote, if this voter is the primary.
    pub(crate) fn push_log(&mut self, write: &Write, output: &mut Output) {
        if !self.state.config().eager || !self.is_primary() {
            return;
        }
        let to = Log::learners(self.gossip.peers(), &self.strong.standing);
        if !to.is_empty() {
            self.gossip.push_to(&mut self.state, &to, write, output);
        }
    }

    /// Applies a peer's push and passes it on where it asks for that.
    pub(crate) fn receive_push(
        &mut self,
        now: Time,
        peer: NodeId,
        mut writes: Vec<Write>,
        relay: Option<Span>,
        output: &mut Output,
    ) {
        Log::sift(&self.strong.standing, &mut writes);
        self.gossip.drop_crowding(&mut self.state, &mut writes);
        // The span shrinks with every step, so nothing goes in circles, even where it reaches back to
        // the writer.
        let passed_on = relay.map(|span| (span, writes.clone()));
        let source = (peer, Carrier::Push);
        let Some(merged) = self.take_in(source, writes, relay.is_none(), output) else { return };
        let Some((span, writes)) = passed_on else { return };
        self.gossip.relay(&mut self.state, now, span, writes, merged, output);
    }

    pub(crate) fn receive_delta(
        &mut self,
        now: Time,
        (peer, round): (NodeId, RoundId),
        mut chunk: Chunk,
        digest: Option<Digest>,
        output: &mut Output,
    ) {
        let mut writes = std::mem::take(&mut chunk.writes);
        if self.gossip.source() == Some(peer) {
            return self.receive_copy(now, (peer, round), chunk, writes, output);
        }
        Log::sift(&self.strong.standing, &mut writes);
        let load = load_of(&writes);
        self.gossip.compare(&mut self.state, peer, round, &writes, output);
        let has_forgotten = self.forget_deletes((peer, round), &chunk, &writes, output);
        let is_short = chunk.is_only();
        let Some(merged) = self.take_in((peer, Carrier::Round), writes, is_short, output) else {
            return;
        };
        let missing = merged.iter().filter(|merge| **merge != Merge::Known).count();
        if let Some(digest) = digest {
            self.gossip.receive_digest(
                &mut self.state,
                now,
                (peer, round),
                digest,
                Wish { take: true, give: false },
                output,
            );
        }
        let complete = self.gossip.follow_chunk(
            &self.state,
            now,
            (peer, round),
            chunk,
            (load, missing),
            output,
        );
        if let Some((mut captured, delta)) = complete {
            self.strong.log.sift_captured(&self.state, &self.strong.standing, &mut captured);
            if self.gossip.trusts(&mut self.state, peer, &captured, output) {
                self.state.hold(&captured.vector, output);
                self.gossip.end_delta(&mut self.state, now, delta, output);
            }
        }
        if has_forgotten {
            // The horizon has risen without the members' reports.
            let others: Vec<_> = self.gossip.peers().ids().filter(|it| *it != peer).collect();
            for other in others {
                self.gossip.close(&mut self.state, other, output);
                self.greet(now, other, true, output);
            }
        }
    }

    /// Forgets the deletes that a delta's sender has forgotten, where its cells have survived them. Returns whether
    /// there were any.
    fn forget_deletes(
        &mut self,
        (peer, round): (NodeId, RoundId),
        chunk: &Chunk,
        writes: &[Write],
        output: &mut Output,
    ) -> bool {
        if self.state.store().tombstones() == 0
            || self.has_log()
            || !self.gossip.would_follow(peer, round, chunk)
        {
            return false;
        }
        let Some(link) = self.gossip.peers().live(peer) else { return false };
        let seen = chunk.captured.as_ref().map_or(&link.held, |it| &it.vector);
        let mut has_forgotten = false;
        for write in writes {
            for (seq, cell) in (write.seq..).zip(&write.cells) {
                let dot = Dot { origin: write.stamp.origin, seq };
                if cell.content.value().is_some() && !self.state.context().contains(dot) {
                    has_forgotten |=
                        self.state.forget_deletes_over((write.stamp, seq), cell, seen, output);
                }
            }
        }
        has_forgotten
    }

    /// Takes a chunk of the source's full copy, and joins the copy once it is complete.
    fn receive_copy(
        &mut self,
        now: Time,
        (peer, round): (NodeId, RoundId),
        chunk: Chunk,
        writes: Vec<Write>,
        output: &mut Output,
    ) {
        if let Some(why) = writes.iter().find_map(|write| self.state.judge(write).err()) {
            return self.gossip.distrust(&mut self.state, peer, why, output);
        }
        let (load, count) = (load_of(&writes), writes.len());
        let Some(copy) = self.resync.copy_of(&self.state, &self.gossip, round, output) else {
            return;
        };
        let streamed = copy.add(&self.state, writes);
        self.publish_state();
        self.take_in((peer, Carrier::Round), streamed, false, output);
        let complete =
            self.gossip.follow_chunk(&self.state, now, (peer, round), chunk, (load, count), output);
        let Some((captured, delta)) = complete else { return };
        let copy = self.resync.take_copy();
        if self.gossip.trusts(&mut self.state, peer, &captured, output) {
            self.gossip.end_delta(&mut self.state, now, delta, output);
            // Without a horizon, the peer had not heard yet that this node wants a copy.
            if let Some((copy, horizon)) = copy.zip(captured.horizon.as_ref()) {
                self.join(now, Some(Peer { copy, vector: &captured.vector, horizon }), output);
            }
        }
    }

    /// A peer holds the same dots but other cells.
    pub(crate) fn differ(
        &mut self,
        now: Time,
        peer: NodeId,
        hash: DigestHash,
        output: &mut Output,
    ) {
        if self.state.is_resyncing() {
            return;
        }
        let is_new = self.gossip.report_damage(&mut self.state, now, peer, hash, output);
        if self.has_log() {
            return self.differ_from_voter(now, peer, output);
        }
        #[cfg(test)]
        if self.state.is_careless(Careless::LeavesDamage) {
            return;
        }
        // What a fenced member has told others of its cells must stay true.
        if is_new && !self.is_fenced() {
            self.gossip.begin_comparison(&mut self.state, peer, output);
        }
    }

    /// In strong mode a peer has other cells: resyncs if it is this node that is damaged.
    pub(crate) fn differ_from_voter(&mut self, now: Time, peer: NodeId, output: &mut Output) {
        if !self.votes(peer) || !self.gossip.confirms_damage(&mut self.state, peer) {
            return;
        }
        let voters = self.gossip.differing().filter(|peer| self.votes(*peer));
        if self.strong.log.are_against(
            &self.state,
            self.gossip.peers(),
            &self.strong.standing,
            voters.count(),
        ) {
            self.begin_as_the_others(now, Some(peer), output);
        }
    }
}

/// The most cells of a write that readers see all of or nothing: merging them takes about a millisecond, for which they
/// may have to wait.
const WHOLE_CELLS_MAX: usize = 1_000;
