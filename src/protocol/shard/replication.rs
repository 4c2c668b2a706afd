//! Receives deltas and full copies, and handles a fingerprint mismatch with a peer.
//!
//! A delta arrives in *chunks*. The last chunk carries the sender's version vector as it was when the delta began
//! (`Captured`). A full copy, which a replica fetches for a join, arrives the same way. The peer that it comes from is
//! the *source*.
//!
//! In strong mode, a voter that follows the log takes the log's writes only by applying the log, never from a delta.

use super::Shard;
use crate::protocol::gossip::overlay::Carrier;
use crate::protocol::gossip::{PeerRound, load_of};
use crate::protocol::lifecycle::join::Peer;
use crate::protocol::model::cell::Write;
use crate::protocol::model::config::Strategy;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::time::Time;
#[cfg(test)]
use crate::protocol::state::InjectedBug;
use crate::protocol::state::Merge;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::strong::log::Log;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::chunk::Chunk;
use crate::protocol::wire::event::{Distrust, Notice};
use crate::protocol::wire::message::{Interest, RoundId};

impl Shard {
    /// Whether to answer a peer's digest with a delta. The answer is no if the peer is a voter that lacks only writes
    /// that the log will bring it. It would discard the delta, which can also be far larger than the log's entries: a
    /// command of a few bytes may have changed a large value. The strong component is told instead that the peer is
    /// behind.
    pub(super) fn needs_delta(
        &mut self,
        now: Time,
        peer: NodeId,
        Digest(theirs): &Digest,
        output: &mut Output,
    ) -> bool {
        let is_supplied_by_log =
            self.strong.log().supplies_all_missing_writes(
                &self.state,
                self.strong.hard_state(),
                now,
                peer,
                theirs,
            ) && self.gossip.peers().live(peer).is_some_and(|link| !link.awaits_full_copy);
        if is_supplied_by_log {
            self.run_strong(now, StrongInput::PeerBehind(peer), output);
        }
        !is_supplied_by_log
    }

    /// Merges one chunk of a delta. `digest` is the sender's own, if it wants a delta in return.
    ///
    /// After the last chunk, this replica merges the sender's version vector into its own. That adds the dots of the
    /// writes that were overwritten at the sender, for which no cell arrives.
    pub(crate) fn receive_delta(
        &mut self,
        now: Time,
        peer: NodeId,
        round: RoundId,
        mut chunk: Chunk,
        digest: Option<Digest>,
        output: &mut Output,
    ) {
        let mut writes = std::mem::take(&mut chunk.writes);
        if self.gossip.full_copy_source() == Some(peer) {
            return self.receive_full_copy_chunk(now, peer, round, chunk, writes, output);
        }
        // Take out the writes that this replica accepts only from the log.
        let mut refused_dots = Log::filter_gossiped_writes(self.strong.hard_state(), &mut writes);
        let chunk_size = load_of(&writes);
        // If this round is a repair, compare the writes with the local cells.
        self.gossip.compare_and_repair(&mut self.state, peer, round, &writes, output);
        let is_strong_mode = self.is_strong_mode();
        // The sender may have collected a tombstone that this replica still stores, and now send a cell that the
        // tombstone would supersede. That cell has survived at the sender, so it must survive here too. So collect such
        // tombstones first, which can raise this replica's horizon.
        let has_horizon_risen =
            self.writer().collect_tombstones_like_peer(peer, round, &chunk, &writes, output);
        // In experiments with a gossip topology, a node passes new writes on to its neighbours. In eventual mode it may
        // do so for a delta of one chunk too, as for a push.
        let may_forward = chunk.is_only() && !is_strong_mode;
        let Some(merged) = self.writer().receive(peer, Carrier::Round, writes, may_forward, output)
        else {
            return;
        };
        let new_write_count = merged.iter().filter(|merge| **merge != Merge::Known).count();
        let peer_round = PeerRound { peer, round };
        if let Some(digest) = digest {
            // The sender pulls too. `take` says whether to send it a delta, and this node asks for no further digest.
            let interest =
                Interest { take: self.needs_delta(now, peer, &digest, output), give: false };
            self.gossip.receive_digest(&mut self.state, now, peer_round, digest, interest, output);
        }
        let completed_delta = self.gossip.track_chunk(
            &self.state,
            peer_round,
            chunk,
            chunk_size,
            new_write_count,
            output,
        );
        self.gossip.record_refused(peer, round, &refused_dots);
        if let Some((captured, delta)) = completed_delta {
            let unapplied_log_dots =
                Log::log_dots_to_await(&self.state, self.strong.hard_state(), &captured.vector);
            if !unapplied_log_dots.is_empty() {
                self.run_strong(now, StrongInput::PeerAhead, output);
            } else if !self.state.has_all(&refused_dots) {
                // The sender is not ahead in the log, and yet this replica still lacks writes that it has refused.
                // Exchange handshakes, from which the sender learns that those writes have yet to go through the log.
                self.request_handshake(now, peer, output);
            }
            // Merging the sender's vector now would claim dots whose cells this replica does not have: those that it
            // has refused, and those of log entries that it has not applied. So the merge waits until it has them all.
            refused_dots.merge(&unapplied_log_dots);
            if self.gossip.validate_delta_vector(&mut self.state, peer, &captured, output) {
                self.gossip.merge_vector_after(
                    &mut self.state,
                    &delta,
                    refused_dots,
                    captured.vector,
                    output,
                );
                self.gossip.end_delta(&mut self.state, now, delta, output);
            }
        }
        if has_horizon_risen {
            // Normally the horizon rises only after all members have reported that they have the tombstones. It has
            // just risen without such reports, so another peer may have missed a tombstone that no longer exists here.
            // Stop gossiping with each other peer until a new handshake has checked that.
            let others: Vec<_> = self.gossip.peers().ids().filter(|it| *it != peer).collect();
            for other in others {
                self.gossip.close(&mut self.state, other, output);
                self.exchange_handshakes(now, other, output);
            }
        }
    }

    /// Receives one chunk of the source's full copy. After the last chunk, joins the copy with this replica's data.
    fn receive_full_copy_chunk(
        &mut self,
        now: Time,
        peer: NodeId,
        round: RoundId,
        chunk: Chunk,
        writes: Vec<Write>,
        output: &mut Output,
    ) {
        if let Some(violation) =
            writes.iter().find_map(|write| self.state.validate_write(write).err())
        {
            return self.gossip.on_violation(&mut self.state, peer, violation, output);
        }
        let (chunk_size, write_count) = (load_of(&writes), writes.len());
        let Some(copy) = self.resync.copy_for_round(&self.state, &self.gossip, round, output)
        else {
            return;
        };
        // Usually the writes are set aside until the copy is complete. A replica that began without data merges them as
        // they arrive instead, and `add` returns those. Clients must not read that partial store, so the replica
        // publishes its state, which says that it is catching up, before it merges.
        let to_merge_now = copy.add(&self.state, writes);
        self.publish_state();
        let may_forward = false;
        self.writer().receive(peer, Carrier::Round, to_merge_now, may_forward, output);
        let peer_round = PeerRound { peer, round };
        let completed_delta = self.gossip.track_chunk(
            &self.state,
            peer_round,
            chunk,
            chunk_size,
            write_count,
            output,
        );
        let Some((captured, delta)) = completed_delta else { return };
        let copy = self.resync.take_copy();
        if self.gossip.validate_delta_vector(&mut self.state, peer, &captured, output) {
            self.gossip.end_delta(&mut self.state, now, delta, output);
            // A join needs the sender's horizon. If that is missing, the sender began this delta before it learned that
            // this node wants a full copy, so ignore it.
            if let Some((copy, horizon)) = copy.zip(captured.horizon.as_ref()) {
                self.join(
                    now,
                    Some(Peer { node: peer, copy, vector: &captured.vector, horizon }),
                    output,
                );
            }
        }
    }

    /// If this replica is fetching all data from one peer and another would be much faster, starts over with that one.
    pub(super) fn switch_slow_source(&mut self, now: Time, output: &mut Output) {
        let Some(peer) = self.gossip.leave_slow_source(&mut self.state, now, output) else {
            return;
        };
        let name = self.roster.label(peer);
        self.state.notify(Notice::Decision(format!(
            "the full sync moves to {name}, whose link is faster"
        )));
        if self.state.integrity().is_resyncing() {
            self.resync.choose_source(&mut self.gossip, now, peer);
            self.resync.fetch(&mut self.state, &mut self.gossip, now, output);
        } else {
            self.gossip.open_round_with_strategy(
                Strategy::Pull,
                &mut self.state,
                now,
                peer,
                output,
            );
        }
    }

    /// Handles a peer that has the same dots as this replica but different cells, which indicates corruption. In
    /// eventual mode the two compare and repair their cells.
    pub(crate) fn on_fingerprint_mismatch(
        &mut self,
        now: Time,
        peer: NodeId,
        hash: DigestHash,
        output: &mut Output,
    ) {
        if !self.state.may(Duty::Upkeep) {
            return;
        }
        let is_newly_reported = self.gossip.report_damage(&mut self.state, now, peer, hash, output);
        if self.is_strong_mode() {
            return self.on_mismatch_with_voter(now, peer, output);
        }
        #[cfg(test)]
        if self.state.has_injected_bug(InjectedBug::LeavesDamage) {
            return;
        }
        // A member that is fenced for a mode switch has reported its state, and that report must stay true. So it must
        // not change cells by a repair.
        if is_newly_reported && !self.view().is_fenced() {
            self.gossip.begin_repair(&mut self.state, peer, output);
        }
    }

    /// Handles a fingerprint mismatch in strong mode: resyncs if enough voters differ from this node to show that it is
    /// the damaged one.
    pub(crate) fn on_mismatch_with_voter(&mut self, now: Time, peer: NodeId, output: &mut Output) {
        // Only a voter's data counts as evidence. `record_and_confirm_difference` first rules out that this node's
        // cached fingerprint was merely wrong.
        if !self.is_voter(peer) || !self.gossip.record_and_confirm_difference(&mut self.state, peer)
        {
            return;
        }
        let differing_voters = self.gossip.differing_peers().filter(|peer| self.is_voter(*peer));
        if self.strong.log().is_outvoted(
            &self.state,
            self.gossip.peers(),
            self.strong.hard_state(),
            differing_voters.count(),
        ) {
            self.begin_resync(now, Distrust::Differs, Some(peer), output);
        }
    }
}
