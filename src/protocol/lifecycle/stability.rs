//! Tombstone collection by causal stability.
//!
//! A tombstone keeps older versions of its cell from coming back, so it must stay as long as any member may still send
//! such a version. Elapsed time cannot decide that, but the members' reports can.
//!
//! # The rule
//! Every member *reports* its durable version vector to the others. A retired member counts as a member here while a
//! `backlog` is kept for it. A dot that is in all reported vectors, and in this node's own, is *stable*. A tombstone
//! may be collected when its dot is stable **and** this node holds every dot that any member has reported.
//!
//! No older version of the cell can then come back:
//! - Every member has the tombstone or a greater version, so none stores an older one.
//! - An older version may still be in flight. But its sender had it before the tombstone, so its dot is in the sender's
//!   report. This node therefore holds that dot, and ignores the delayed copy.
//! - A member may have admitted a new node that this node has not heard of. But the new node's roster entry is a write
//!   too, and is in that member's report. So this node has the entry, and waits for the new node's report as well.
//!
//! A report is valid only while the member keeps the origin under which it sent it. A later incarnation of the member
//! may have lost writes, for example in a crash.
//!
//! # The horizon
//! The dots that were stable when tombstones were collected are added to the *horizon*. A peer that lacks part of the
//! horizon may still have versions that those tombstones had deleted, and gossip would bring them back. Such a peer
//! must first `join` a full copy.
//!
//! # Writes after a collected delete
//! Suppose that A and B both have the tombstone of key `k`. A collects it, and then writes `k` again. That write cannot
//! name the delete as seen, because A has no record of it any more. B still has the tombstone, so it would take the two
//! for concurrent, and falsely report a conflict.
//!
//! So before A collects tombstones, it sends its report to all linked peers. B counts no conflict if it has a report
//! from A with the delete but without the write, because A then had the delete first. Nor does it if the delete is in
//! B's own horizon (`writer_had_seen`).
//!
//! A's report can arrive after its write, if pushes are dropped or the write takes another route. The only effect is
//! that B reports one false conflict.
//!
//! Not implemented: relaying other members' reports. Every member queries every other, which takes n² reports per burst
//! of deletes.
//!
//! Sources: Baquero, Almeida and Shoker 2017, "Pure Operation-Based Replicated Data Types", for causal stability; Wuu
//! and Bernstein 1984, "Efficient Solutions to the Replicated Log and Dictionary Problems", for tables of the other
//! nodes' vectors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::roster::Roster;
use crate::protocol::gossip::Gossip;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::{Intervals, VersionVector};
#[cfg(test)]
use crate::protocol::state::InjectedBug;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::{Lane, Output};
use crate::protocol::wire::event::Event;
use crate::protocol::wire::message::Message;

mod pressure;

/// The most tombstones that one wake-up collects, called a *slice*: about a millisecond of work.
const SLICE_TOMBSTONES_MAX: usize = 1_024;

/// The time between the starts of two slices. It must be well above a slice's duration, or clients starve.
const SLICE_PERIOD: Duration = Duration::from_millis(4);

/// The version vector that a member has reported, and the origin that reported it.
#[derive(Debug)]
pub(crate) struct ReportedVector {
    pub(crate) origin: Origin,
    pub(crate) vector: VersionVector,
}

/// Why a member blocks the collection of tombstones or the purging of expired keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// There is no link to the member.
    Down,
    /// The member has not yet confirmed all of this node's writes, or has writes that this node lacks.
    Behind,
}

/// The progress of tombstone collection.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CollectionStatus {
    /// The number of tombstones that are not collected yet.
    pub tombstones: usize,
    /// The members that tombstones or expired keys wait for, each with the start of its absence, if any, and the
    /// reason.
    pub blocked_by: Vec<(NodeId, Option<Time>, Reason)>,
    /// Whether enough members are up to automatically retire a member that is absent for too long.
    pub retires: bool,
}

/// One replica's state of tombstone collection.
#[derive(Debug, Default)]
pub(crate) struct Collection {
    /// When the next slice of tombstones is due to be collected.
    next_slice_at: Option<Time>,
    /// The scan of the tombstones that is in progress.
    cursor: Option<ScanCursor>,
    /// The absent members that were retired early to free memory (`pressure`), and have not linked since. They are not
    /// retired for that reason again.
    retired_for_memory: BTreeSet<NodeId>,
    /// Each member's latest report.
    reported_vectors: BTreeMap<NodeId, ReportedVector>,
}

/// The cursor of a scan of the tombstones, which advances one slice per wake-up.
#[derive(Debug)]
struct ScanCursor {
    /// The dots that were stable when the scan began.
    stable: VersionVector,
    /// The first dot that has not been examined.
    from: Dot,
    /// Whether this node has reported to all peers that it holds the stable dots.
    has_reported: bool,
}

/// A [`Message::Report`], with its sender's incarnation.
pub(crate) struct Report {
    pub(crate) origin: Origin,
    /// The sender's durable vector, or `None` if the receiver knows it already.
    pub(crate) vector: Option<Digest>,
    /// If set, the sender asks for the receiver's vector. The value is the hash of the vector that the sender already
    /// knows, so the receiver sends its own only if that differs.
    pub(crate) wants: Option<DigestHash>,
}

impl Collection {
    /// Whether a scan of the tombstones is in progress.
    pub(crate) fn is_scanning(&self) -> bool {
        self.cursor.is_some()
    }

    /// Forgets the reports from before a fold or a join.
    pub(crate) fn forget_reports(&mut self, roster: &Roster) {
        (self.reported_vectors, self.cursor) = (BTreeMap::new(), None);
        self.retired_for_memory.retain(|node| roster.member(*node).is_some());
    }

    pub(crate) fn on_link_up(&mut self, node: NodeId) {
        self.retired_for_memory.remove(&node);
    }

    /// Whether `peer_vector` contains this node's whole horizon, and everything that the peer has reported earlier
    /// under `origin`. If not, the peer may have missed a delete that is collected here, and must join a full copy.
    pub(crate) fn is_covered_by(
        &self,
        state: &Replicated,
        peer: NodeId,
        origin: Origin,
        peer_vector: &VersionVector,
    ) -> bool {
        #[cfg(test)]
        if state.has_injected_bug(InjectedBug::AdmitsAllPeers) {
            return true;
        }
        let reported =
            self.reported_vectors.get(&peer).filter(|reported| reported.origin == origin);
        peer_vector.covers(state.horizon())
            && reported.is_none_or(|reported| peer_vector.covers(&reported.vector))
    }

    /// Returns the progress of tombstone collection. `has_expired_keys` says whether expired keys are waiting as well.
    pub(crate) fn status(
        &self,
        state: &Replicated,
        gossip: &Gossip,
        roster: &Roster,
        has_expired_keys: bool,
    ) -> CollectionStatus {
        let tombstones = state.store().tombstones();
        let retires = roster.is_linked_to_majority(state, gossip, &[]);
        let mut status = CollectionStatus { tombstones, blocked_by: Vec::new(), retires };
        if !state.config().roster {
            return status;
        }
        for (node, origin) in
            roster.active_members().filter(|(node, _)| *node != state.config().node)
        {
            let has_all = self
                .reported_vector(state, node, origin)
                .is_some_and(|reported| reported == state.vector());
            let is_down = gossip.peers().live(node).is_none();
            // An expired key is purged only once every member has published that its deadline has passed (`expiry`). A
            // live member does so within seconds, so only a member that is down blocks the purge.
            if (tombstones > 0 && !has_all) || (has_expired_keys && is_down) {
                let since = roster.absent_since(node);
                let reason = if is_down { Reason::Down } else { Reason::Behind };
                status.blocked_by.push((node, since, reason));
            }
        }
        status
    }

    /// Returns the vector that a member has reported, if it did so under `origin`.
    #[cfg_attr(not(test), expect(unused_variables, reason = "only tests break the rule"))]
    fn reported_vector(
        &self,
        state: &Replicated,
        node: NodeId,
        origin: Origin,
    ) -> Option<&VersionVector> {
        let reported = self.reported_vectors.get(&node)?;
        let is_current = reported.origin == origin;
        #[cfg(test)]
        let is_current = is_current || state.has_injected_bug(InjectedBug::KeepsOldReports);
        is_current.then_some(&reported.vector)
    }

    /// Sends this node's report to a peer and requests the peer's, each only if it may have changed. Does nothing
    /// unless this node has tombstones, or `has_other_use_for_reports` says that expiry or a fold needs the reports.
    pub(crate) fn exchange_reports(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        roster: &Roster,
        peer: NodeId,
        has_other_use_for_reports: bool,
        output: &mut Output,
    ) {
        let needs_reports = state.store().tombstones() > 0 || has_other_use_for_reports;
        if !needs_reports || !state.config().roster || !state.may(Duty::Upkeep) {
            return;
        }
        // Only durable dots may be reported, so ask for a sync of the others.
        state.request_durability(output);
        let Some(origin) = roster.active_origin(peer) else { return };
        let peer_hash =
            self.reported_vector(state, peer, origin).map(DigestHash::of).unwrap_or_default();
        let wants = (peer_hash != DigestHash::of(state.vector())).then_some(peer_hash);
        self.send_report(state, gossip, peer, None, wants, output);
    }

    /// Sends this node's durable vector to a peer, unless the peer knows it already. `known_hash` is the hash of the
    /// vector that the peer says it knows. If it is `None`, the peer is assumed to know the last vector that it was
    /// sent. `wants` is passed on as `Report::wants`.
    fn send_report(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        peer: NodeId,
        known_hash: Option<DigestHash>,
        wants: Option<DigestHash>,
        output: &mut Output,
    ) {
        let hash = DigestHash::of(state.durable_vector());
        let Some(link) =
            gossip.peers().live(peer).filter(|link| link.accepts_writes && link.sends_writes)
        else {
            return;
        };
        let peer_knows_hash = known_hash.or(link.reported_hash);
        let vector =
            (peer_knows_hash != Some(hash)).then(|| Digest(state.durable_vector().to_send()));
        if vector.is_none() && wants.is_none() {
            return;
        }
        if vector.is_some() {
            gossip.record_report(peer, hash);
        }
        state.sender().send(peer, Lane::Push, Message::Report { vector, wants }, output);
    }

    /// Stores the vector in a report from an active member, and answers its request for this node's vector, if any. It
    /// ignores a vector whose latest fold differs from this node's (their `marker` differs), because the two cannot be
    /// compared.
    pub(crate) fn receive_report(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        peer: NodeId,
        Report { origin, vector, wants }: Report,
        output: &mut Output,
    ) {
        let has_same_fold = |Digest(theirs): &Digest| theirs.marker() == state.vector().marker();
        if let Some(Digest(vector)) = vector.filter(has_same_fold) {
            match self.reported_vectors.get_mut(&peer) {
                Some(reported) if reported.origin == origin => reported.vector.merge(&vector),
                _ => drop(self.reported_vectors.insert(peer, ReportedVector { origin, vector })),
            }
        }
        if let Some(known_hash) = wants {
            state.request_durability(output);
            self.send_report(state, gossip, peer, Some(known_hash), None, output);
        }
    }

    /// Returns when the next slice is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.next_slice_at
    }

    /// Schedules the next slice, as long as there are tombstones.
    pub(crate) fn schedule(&mut self, state: &Replicated, now: Time) {
        if state.store().tombstones() == 0 {
            self.next_slice_at = None;
        } else {
            let latest = now + Self::interval(state);
            self.next_slice_at =
                Some(self.next_slice_at.map_or(latest, |next_slice_at| next_slice_at.min(latest)));
        }
    }

    /// Whether the caller should collect a slice now. If one is due, this also schedules the next. A replica that is
    /// resyncing collects nothing.
    pub(crate) fn begin_slice(&mut self, state: &Replicated, now: Time) -> bool {
        if self.next_slice_at.is_none_or(|at| at > now) {
            return false;
        }
        self.next_slice_at = Some(now + Self::interval(state));
        state.may(Duty::Upkeep)
    }

    /// Collects the next slice of stable tombstones.
    pub(crate) fn collect_slice(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        roster: &Roster,
        now: Time,
        output: &mut Output,
    ) {
        // A full copy that is being sent to a peer states the horizon as it was when the copy began. Collecting would
        // advance the horizon, so wait until the copy is done.
        if gossip.is_sending_full_copy() {
            return;
        }
        if self.cursor.is_none() {
            // Only durable dots can be stable. `exchange_reports` normally requests the sync, but it never runs on a
            // node without peers.
            state.request_durability(output);
            let Some(stable) = self.stable_dots(state, roster) else { return };
            let from = Dot { origin: Origin(0), seq: 0 };
            self.cursor = Some(ScanCursor { stable, from, has_reported: false });
        }
        let Some(ScanCursor { stable, from, mut has_reported }) = self.cursor.take() else {
            return;
        };
        // All dots of an origin that a fold has dropped are stable.
        let stable_ranges = |origin| {
            if state.has_dropped(origin) {
                &[(1, u64::MAX)][..]
            } else {
                stable.origin(origin).map_or(&[][..], Intervals::ranges)
            }
        };
        let collectable: Vec<Dot> = state
            .store()
            .tombstones_among(stable_ranges, from)
            .take(SLICE_TOMBSTONES_MAX)
            .collect();
        // More collectable tombstones can follow only if the slice is full.
        let last_of_full_slice = collectable.get(SLICE_TOMBSTONES_MAX - 1).copied();
        if !collectable.is_empty() {
            if !std::mem::replace(&mut has_reported, true) {
                // Report before collecting, so that peers do not mistake later writes for conflicts (see the module's
                // documentation).
                let peers: Vec<_> = gossip.peers().ids().collect();
                peers
                    .into_iter()
                    .for_each(|peer| self.send_report(state, gossip, peer, None, None, output));
            }
            // The horizon must advance before the first tombstone is removed.
            state.advance_horizon(&stable, output);
            let mut count = 0;
            for dot in collectable {
                let Some(superseded) = state.store_mut().collect_tombstone(dot) else { continue };
                count += 1;
                state.add_superseded_dots(&superseded, output);
            }
            state.counters_mut().tombstones_collected += count as u64;
            output.events.push(Event::Collected { count });
        }
        if let Some(last) = last_of_full_slice {
            let next = Dot { seq: last.seq.saturating_add(1), ..last };
            self.cursor = Some(ScanCursor { stable, from: next, has_reported });
            self.next_slice_at = Some(now + SLICE_PERIOD);
        }
    }

    /// Whether the writer of the cell with the dot `write` is known to have seen the tombstone `deletion`, which still
    /// exists here. If so, the two do not conflict. The write itself cannot say so if its writer had collected the
    /// tombstone; see the module's documentation.
    pub(crate) fn writer_had_seen(&self, state: &Replicated, write: Dot, deletion: Dot) -> bool {
        // A dot enters the fold or the horizon only once it is stable, so every member had this tombstone before it
        // made any write that arrives now. This check also works after a fold or a restart, which discard the reports.
        if state.is_folded(deletion) || state.horizon().contains(deletion) {
            return true;
        }
        let mut reported_vectors =
            self.reported_vectors.values().filter(|reported| reported.origin == write.origin);
        reported_vectors.any(|reported| {
            let reported_before =
                reported.vector.contains(deletion) && !reported.vector.contains(write);
            reported_before && state.vector().covers(&reported.vector)
        })
    }

    /// Returns the dots that all members hold, including retired members with a backlog. Returns `None` if a report is
    /// missing, or lists dots that this node lacks.
    pub(crate) fn stable_dots(&self, state: &Replicated, roster: &Roster) -> Option<VersionVector> {
        let mut stable = state.durable_vector().clone();
        #[cfg(test)]
        if state.has_injected_bug(InjectedBug::CollectsEarly) {
            return Some(stable);
        }
        for (node, origin) in roster.awaited_members() {
            if node == state.config().node {
                continue;
            }
            let reported = self.reported_vector(state, node, origin)?;
            let has_all_reported = state.vector().covers(reported);
            #[cfg(test)]
            let has_all_reported =
                has_all_reported || state.has_injected_bug(InjectedBug::IgnoresReports);
            if !has_all_reported {
                return None;
            }
            stable = stable.intersection(reported);
        }
        Some(stable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::operation::{Expiry, Operation};
    use crate::protocol::model::config::Config;
    use crate::protocol::model::time::WallTime;
    use crate::protocol::shard::Shard;
    use crate::protocol::wire::boundary::Input;
    use crate::protocol::wire::message::Envelope;
    use crate::protocol::wire::outcome::Token;

    /// Two members. Their messages are queued until `deliver` delivers them.
    struct TwoNodes {
        now: Time,
        shards: [Shard; 2],
        /// The undelivered messages, each with its receiver.
        in_flight: Vec<(usize, Envelope)>,
        conflicts: usize,
        /// Whether reports reach the second node.
        delivers_reports: bool,
    }

    impl TwoNodes {
        fn new(delivers_reports: bool) -> Self {
            let shard =
                |node: u64| Shard::new(Config::new(NodeId(u128::from(node)), Origin(node), node));
            let shards = [shard(1), shard(2)];
            let in_flight = Vec::new();
            let mut nodes =
                Self { now: Time::START, shards, in_flight, conflicts: 0, delivers_reports };
            for node in [0, 1] {
                // The nodes at the indexes 0 and 1 have the ids 1 and 2.
                let peer = NodeId(2 - node as u128);
                nodes.handle(node, Input::PeerUp(peer, Duration::from_millis(1)));
            }
            nodes.deliver();
            nodes
        }

        fn handle(&mut self, node: usize, input: Input<'_>) {
            let mut output = Output::default();
            self.shards[node].handle(self.now, input, &mut output);
            self.send(node, output);
        }

        fn execute(&mut self, node: usize, operation: &Operation<'_>) {
            let mut output = Output::default();
            self.shards[node].execute(self.now, Token(0), operation, None, &mut output);
            self.send(node, output);
        }

        fn send(&mut self, node: usize, output: Output) {
            self.in_flight.extend(output.send.into_iter().map(|send| (1 - node, send.envelope)));
            let is_conflict = |event: &&Event| matches!(event, Event::Conflict(_));
            self.conflicts += output.events.iter().filter(is_conflict).count();
        }

        fn set(&mut self, node: usize, value: &[u8]) {
            self.execute(node, &Operation::set("key", value, Expiry::None));
        }

        fn deliver(&mut self) {
            while !self.in_flight.is_empty() {
                let (to, envelope) = self.in_flight.remove(0);
                let withheld = to == 1
                    && !self.delivers_reports
                    && matches!(envelope.message, Message::Report { vector: Some(_), .. });
                if !withheld {
                    let from = NodeId(2 - to as u128);
                    self.handle(to, Input::Message(from, envelope));
                }
            }
        }

        /// Fires the timers of one node only, once per second, and delivers the resulting messages.
        fn wake(&mut self, node: usize, times: usize) {
            for _ in 0..times {
                self.now = self.now + Duration::from_secs(1);
                self.handle(node, Input::Wake(WallTime(0)));
                self.deliver();
            }
        }
    }

    /// The first node collects a tombstone and writes the key again, while the second still has the tombstone. No
    /// conflict is reported, unless the first node's reports were lost.
    #[test]
    fn a_write_after_a_deletion_that_its_writer_has_collected_is_no_conflict() {
        for delivers_reports in [true, false] {
            let mut nodes = TwoNodes::new(delivers_reports);
            nodes.set(0, b"before");
            nodes.deliver();
            nodes.wake(0, 3);
            nodes.execute(1, &Operation::delete(&[b"key"]));
            nodes.deliver();
            nodes.wake(0, 5);
            let tombstones = [0, 1].map(|node| nodes.shards[node].state().store().tombstones());
            assert_eq!(tombstones, [0, 1], "the first one has collected it, the second has not");
            nodes.set(0, b"after");
            nodes.deliver();
            assert_eq!(
                nodes.conflicts,
                usize::from(!delivers_reports),
                "reports: {delivers_reports}"
            );
        }
    }

    /// A delete that loses to a concurrent write is reported as a conflict, even if the writer holds the delete by the
    /// time that its write arrives.
    #[test]
    fn concurrent_delete_is_reported_as_a_conflict() {
        let mut nodes = TwoNodes::new(true);
        nodes.set(0, b"before");
        nodes.deliver();
        nodes.wake(0, 3);
        nodes.execute(1, &Operation::delete(&[b"key"]));
        let delayed_delete: Vec<_> = nodes.in_flight.drain(..).collect();
        // The first of these writes loses to the delete. The second has a greater stamp and wins.
        nodes.set(0, b"meanwhile");
        nodes.set(0, b"after");
        let writes: Vec<_> = nodes.in_flight.drain(..).collect();
        nodes.in_flight = delayed_delete;
        nodes.deliver();
        assert_eq!(nodes.conflicts, 1, "the first node sees the conflict");
        // The first node's report, which covers the delete and the writes, overtakes those writes.
        let report = nodes.shards[0].state().durable_vector().clone();
        let report = Message::Report { vector: Some(Digest(report)), wants: None };
        nodes.in_flight = vec![(1, nodes.shards[0].state().sender().envelope(report))];
        nodes.in_flight.extend(writes);
        nodes.deliver();
        // The second node adds a conflict between the delete and each of the two writes.
        assert_eq!(nodes.conflicts, 3, "the second node sees it too, and one with the first write");
    }
}
