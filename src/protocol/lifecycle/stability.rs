//! Causal stability: when a tombstone has done its work, and what is remembered of it then.
//!
//! A tombstone keeps older versions of its cell from coming back, so it must stay as long as
//! anybody may still send one. Time says nothing about that; what members report does.
//!
//! # The rule
//! Every member reports what it holds (its *row*). A retired member counts while it has a `backlog`. What is in all rows, this
//! node's own included, is *stable*. A tombstone may go when its dot is stable **and** this node
//! holds all that is in any row. Then every member has it or something greater, so none has
//! an older version; and what a member had sent before it had it is in its row, hence known here:
//! when that comes late, it is passed over. The entries of the roster are writes, too: whom a member
//! had let in before its report is known here, and asked for a row as well.
//!
//! A row counts only for the origin under which it was reported: what an earlier incarnation had, its
//! successor may have lost.
//!
//! # The horizon
//! What was stable when tombstones were collected is added to the *horizon*. Who does not hold all
//! of it may have versions that those tombstones would have beaten, and must `join` first.
//!
//! # Who wrote after a deletion
//! Of a tombstone that a writer has collected its write cannot say that it had been seen. Where the
//! tombstone still stands, the two would look concurrent, and a lost update be told that is none. But
//! before a node collects, it reports to everybody it is linked with that it holds what goes. Nothing
//! was lost if the writer had reported so before it wrote, or if the tombstone was stable here.
//! A report that comes after the write, as when pushes are dropped or the
//! write takes another way, leaves the false alarm: a number that is one too high, and nothing else.
//!
//! Left out: passing rows on for others. Every member asks every other one, which is n² reports per
//! burst of deletions.
//!
//! Sources: Baquero, Almeida and Shoker 2017, "Pure Operation-Based Replicated Data Types", for
//! causal stability; Wuu and Bernstein 1984, "Efficient Solutions to the Replicated Log and
//! Dictionary Problems", for tables of what others hold.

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
use crate::protocol::state::Careless;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::{Lane, Output};
use crate::protocol::wire::event::Event;
use crate::protocol::wire::message::Message;

mod pressure;

/// How many tombstones are looked at in one waking: about a millisecond's work.
const SLICE_MAX: usize = 1_024;

/// From the start of one slice to that of the next. It must be well above a slice's own time, or clients get no turn.
const SLICE_PERIOD: Duration = Duration::from_millis(4);

/// What a member has reported.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) origin: Origin,
    pub(crate) vector: VersionVector,
}

/// Why a member holds up the collection of tombstones, or of keys that have ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// There is no link to it.
    Down,
    /// It has not yet reported what is here, or has something that is not.
    Behind,
}

/// How the collection of tombstones gets on.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CollectionStatus {
    /// How many tombstones wait.
    pub tombstones: usize,
    /// Whom they, or keys that have ended, wait for: since when it is away, if it is, and why.
    pub blocked_by: Vec<(NodeId, Option<Time>, Reason)>,
    /// Whether enough members are up to retire by themselves who is away too long.
    pub retires: bool,
}

/// The collection that is under way.
#[derive(Debug, Default)]
pub(crate) struct Collection {
    /// When to look next.
    next: Option<Time>,
    slice: Option<Slice>,
    /// Members that were retired for lack of memory and have not linked since. Each is retired only once.
    evicted: BTreeSet<NodeId>,
    /// What members have reported.
    rows: BTreeMap<NodeId, Row>,
}

/// A part of the tombstones that is looked at in one waking.
#[derive(Debug)]
struct Slice {
    /// What is stable.
    stable: VersionVector,
    /// The first dot that has not been looked at.
    from: Dot,
    /// Whether everybody was told that this node has what is stable.
    told: bool,
}

/// A [`Message::Report`], with its sender's incarnation.
pub(crate) struct Report {
    pub(crate) origin: Origin,
    pub(crate) vector: Option<Digest>,
    pub(crate) wants: Option<DigestHash>,
}

impl Collection {
    /// Whether a sweep over the tombstones is under way.
    pub(crate) fn is_sweeping(&self) -> bool {
        self.slice.is_some()
    }

    /// Forgets the reports from before a fold or a join.
    pub(crate) fn forget_reports(&mut self, roster: &Roster) {
        (self.rows, self.slice) = (BTreeMap::new(), None);
        self.evicted.retain(|node| roster.member(*node).is_some());
    }

    pub(crate) fn linked(&mut self, node: NodeId) {
        self.evicted.remove(&node);
    }

    /// Whether a peer holds all that was collected here, and all that it has reported under this origin.
    pub(crate) fn is_covered_by(
        &self,
        state: &Replicated,
        peer: NodeId,
        origin: Origin,
        held: &VersionVector,
    ) -> bool {
        #[cfg(test)]
        if state.is_careless(Careless::OpensTheGate) {
            return true;
        }
        let row = self.rows.get(&peer).filter(|row| row.origin == origin);
        held.covers(state.horizon()) && row.is_none_or(|row| held.covers(&row.vector))
    }

    /// How the collection of tombstones gets on. `ended`: whether expired keys wait as well.
    pub(crate) fn status(
        &self,
        state: &Replicated,
        gossip: &Gossip,
        roster: &Roster,
        ended: bool,
    ) -> CollectionStatus {
        let tombstones = state.store().tombstones();
        let retires = roster.is_with_most(state, gossip, &[]);
        let mut status = CollectionStatus { tombstones, blocked_by: Vec::new(), retires };
        if !state.config().roster {
            return status;
        }
        for (node, origin) in roster.actives().filter(|(node, _)| *node != state.config().node) {
            let has_all = self.row(state, node, origin).is_some_and(|row| row == state.vector());
            let down = gossip.peers().live(node).is_none();
            // What has ended waits for a word of every member; who is up gives it within seconds.
            if (tombstones > 0 && !has_all) || (ended && down) {
                let since = roster.away_since(node);
                let reason = if down { Reason::Down } else { Reason::Behind };
                status.blocked_by.push((node, since, reason));
            }
        }
        status
    }

    #[cfg_attr(not(test), expect(unused_variables, reason = "only tests break the rule"))]
    fn row(&self, state: &Replicated, node: NodeId, origin: Origin) -> Option<&VersionVector> {
        let row = self.rows.get(&node)?;
        let counts = row.origin == origin;
        #[cfg(test)]
        let counts = counts || state.is_careless(Careless::KeepsOldRows);
        counts.then_some(&row.vector)
    }

    /// Reports to a peer and asks for its report, as far as there is news, and
    /// tombstones, keys that have ended or a claim to be renewed wait for it.
    pub(crate) fn exchange_reports(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        roster: &Roster,
        peer: NodeId,
        expiry_waits: bool,
        output: &mut Output,
    ) {
        let waits = state.store().tombstones() > 0 || expiry_waits;
        if !waits || !state.config().roster || !state.may(Duty::Upkeep) {
            return;
        }
        state.make_reportable(output);
        let Some(origin) = roster.active(peer) else { return };
        let known = self.row(state, peer, origin).map(DigestHash::of).unwrap_or_default();
        let wants = (known != DigestHash::of(state.vector())).then_some(known);
        self.report(state, gossip, peer, None, wants, output);
    }

    /// Tells a peer what this node holds, unless it was told or `has` it.
    fn report(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        peer: NodeId,
        has: Option<DigestHash>,
        wants: Option<DigestHash>,
        output: &mut Output,
    ) {
        let hash = DigestHash::of(state.reportable());
        let Some(link) = gossip.peers().live(peer).filter(|link| link.takes && link.gives) else {
            return;
        };
        let known = has.or(link.reported);
        let vector = (known != Some(hash)).then(|| Digest(state.reportable().to_send()));
        if vector.is_none() && wants.is_none() {
            return;
        }
        if vector.is_some() {
            gossip.note_report(peer, hash);
        }
        state.sender().send(peer, Lane::Push, Message::Report { vector, wants }, output);
    }

    /// Takes the report of an active member.
    pub(crate) fn receive_report(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        peer: NodeId,
        Report { origin, vector, wants }: Report,
        output: &mut Output,
    ) {
        if let Some(Digest(vector)) = vector.filter(|it| it.0.marker() == state.vector().marker()) {
            match self.rows.get_mut(&peer) {
                Some(row) if row.origin == origin => row.vector.merge(&vector),
                _ => drop(self.rows.insert(peer, Row { origin, vector })),
            }
        }
        if let Some(has) = wants {
            state.make_reportable(output);
            self.report(state, gossip, peer, Some(has), None, output);
        }
    }

    /// When to look for tombstones to collect next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.next
    }

    /// Sees to it that tombstones are looked at from time to time, as long as there are any.
    pub(crate) fn schedule(&mut self, state: &Replicated, now: Time) {
        if state.store().tombstones() == 0 {
            self.next = None;
        } else {
            let latest = now + Self::interval(state);
            self.next = Some(self.next.map_or(latest, |next| next.min(latest)));
        }
    }

    /// Whether it is time to collect; schedules the next step if so.
    pub(crate) fn begin_step(&mut self, state: &Replicated, now: Time) -> bool {
        if self.next.is_none_or(|at| at > now) {
            return false;
        }
        self.next = Some(now + Self::interval(state));
        state.may(Duty::Upkeep)
    }

    /// Collects the next slice of the tombstones that everybody has.
    pub(crate) fn sweep(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        roster: &Roster,
        now: Time,
        output: &mut Output,
    ) {
        // A full copy names the horizon that it began with.
        if gossip.is_donor() {
            return;
        }
        if self.slice.is_none() {
            // Where there is nobody to report to, nobody asks for it.
            state.make_reportable(output);
            let Some(stable) = self.stable(state, roster) else { return };
            let from = Dot { origin: Origin(0), seq: 0 };
            self.slice = Some(Slice { stable, from, told: false });
        }
        let Some(Slice { stable, from, mut told }) = self.slice.take() else { return };
        let ranges = |origin| match state.has_dropped(origin) {
            true => &[(1, u64::MAX)][..],
            false => stable.origin(origin).map_or(&[][..], Intervals::ranges),
        };
        let ready: Vec<Dot> =
            state.store().tombstones_among(ranges, from).take(SLICE_MAX).collect();
        let last = ready.get(SLICE_MAX - 1).copied();
        if !ready.is_empty() {
            if !std::mem::replace(&mut told, true) {
                let peers: Vec<_> = gossip.peers().ids().collect();
                peers
                    .into_iter()
                    .for_each(|peer| self.report(state, gossip, peer, None, None, output));
            }
            // Before the first of them is gone.
            state.advance_horizon(&stable, output);
            let mut count = 0;
            for dot in ready {
                let Some(beaten) = state.store_mut().collect(dot) else { continue };
                count += 1;
                state.hold_beaten(&beaten, output);
            }
            state.counters_mut().tombstones_collected += count as u64;
            output.events.push(Event::Collected { count });
        }
        if let Some(last) = last {
            let next = Dot { seq: last.seq.saturating_add(1), ..last };
            self.slice = Some(Slice { stable, from: next, told });
            self.next = Some(now + SLICE_PERIOD);
        }
    }

    /// Whether the writer of the cell `by` had this deletion, which still stands here. Having collected it, the write cannot say so.
    pub(crate) fn had_collected(&self, state: &Replicated, by: Dot, deletion: Dot) -> bool {
        // Every member had it before any write that arrives now. Rows do not outlast a fold or a restart, but these do.
        if state.fold_holds(deletion) || state.horizon().contains(deletion) {
            return true;
        }
        let mut rows = self.rows.values().filter(|row| row.origin == by.origin);
        rows.any(|row| {
            let reported_before = row.vector.contains(deletion) && !row.vector.contains(by);
            reported_before && state.vector().covers(&row.vector)
        })
    }

    /// What every awaited member holds, if all of what they hold is here.
    pub(crate) fn stable(&self, state: &Replicated, roster: &Roster) -> Option<VersionVector> {
        let mut stable = state.reportable().clone();
        #[cfg(test)]
        if state.is_careless(Careless::CollectsEarly) {
            return Some(stable);
        }
        for (node, origin) in roster.awaited() {
            if node == state.config().node {
                continue;
            }
            let row = self.row(state, node, origin)?;
            let covers = state.vector().covers(row);
            #[cfg(test)]
            let covers = covers || state.is_careless(Careless::IgnoresRows);
            if !covers {
                return None;
            }
            stable = stable.intersection(row);
        }
        Some(stable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::config::Config;
    use crate::protocol::model::time::WallTime;
    use crate::protocol::shard::Shard;
    use crate::protocol::wire::boundary::{Input, Request};
    use crate::protocol::wire::message::Envelope;
    use crate::protocol::wire::outcome::Token;

    /// Two members; what one sends waits until it is carried to the other.
    struct Two {
        now: Time,
        shards: [Shard; 2],
        wire: Vec<(usize, Envelope)>,
        conflicts: usize,
        /// Whether reports reach the second.
        reports: bool,
    }

    impl Two {
        fn new(reports: bool) -> Self {
            let shard =
                |node: u64| Shard::new(Config::new(NodeId(u128::from(node)), Origin(node), node));
            let shards = [shard(1), shard(2)];
            let wire = Vec::new();
            let mut two = Self { now: Time::START, shards, wire, conflicts: 0, reports };
            for at in [0, 1] {
                let peer = NodeId(2 - at as u128);
                two.handle(at, Input::PeerUp(peer, Duration::from_millis(1)));
            }
            two.carry();
            two
        }

        fn handle(&mut self, at: usize, input: Input<'_>) {
            let mut output = Output::default();
            self.shards[at].handle(self.now, input, &mut output);
            self.wire.extend(output.send.into_iter().map(|send| (1 - at, send.envelope)));
            let is_conflict = |event: &&Event| matches!(event, Event::Conflict(_));
            self.conflicts += output.events.iter().filter(is_conflict).count();
        }

        fn set(&mut self, at: usize, value: &[u8]) {
            let set = Request::Set { key: b"key", value };
            self.handle(at, Input::Request(Token(0), set));
        }

        fn carry(&mut self) {
            while !self.wire.is_empty() {
                let (to, envelope) = self.wire.remove(0);
                let withheld = to == 1
                    && !self.reports
                    && matches!(envelope.message, Message::Report { vector: Some(_), .. });
                if !withheld {
                    let from = NodeId(2 - to as u128);
                    self.handle(to, Input::Message(from, envelope));
                }
            }
        }

        /// Lets time pass at one node only, and carries what comes of it.
        fn wake(&mut self, at: usize, times: usize) {
            for _ in 0..times {
                self.now = self.now + Duration::from_secs(1);
                self.handle(at, Input::Wake(WallTime(0)));
                self.carry();
            }
        }
    }

    /// The first node collects a deletion and writes the key again, where the second still has the
    /// tombstone: nothing is lost by that, and nothing is told to be, unless the reports were lost.
    #[test]
    fn a_write_after_a_deletion_that_its_writer_has_collected_is_no_conflict() {
        for reports in [true, false] {
            let mut two = Two::new(reports);
            two.set(0, b"before");
            two.carry();
            two.wake(0, 3);
            let delete = Request::Delete(&[b"key"]);
            two.handle(1, Input::Request(Token(0), delete));
            two.carry();
            two.wake(0, 5);
            let tombstones = [0, 1].map(|at| two.shards[at].state().store().tombstones());
            assert_eq!(tombstones, [0, 1], "the first one has collected it, the second has not");
            two.set(0, b"after");
            two.carry();
            assert_eq!(two.conflicts, usize::from(!reports), "reports: {reports}");
        }
    }

    /// A deletion of which the writer did not know is lost, and that is told, although the writer has
    /// it by the time that its write comes.
    #[test]
    fn a_deletion_that_was_not_known_is_told_to_be_lost() {
        let mut two = Two::new(true);
        two.set(0, b"before");
        two.carry();
        two.wake(0, 3);
        let delete = Request::Delete(&[b"key"]);
        two.handle(1, Input::Request(Token(0), delete));
        let late: Vec<_> = two.wire.drain(..).collect();
        // By the second its stamp is the greater one; the first loses to the deletion.
        two.set(0, b"meanwhile");
        two.set(0, b"after");
        let writes: Vec<_> = two.wire.drain(..).collect();
        two.wire = late;
        two.carry();
        assert_eq!(two.conflicts, 1, "at the first");
        // It reports that it has both before the second has heard of its write.
        let report = two.shards[0].state().reportable().clone();
        let report = Message::Report { vector: Some(Digest(report)), wants: None };
        two.wire = vec![(1, two.shards[0].state().sender().envelope(report))];
        two.wire.extend(writes);
        two.carry();
        assert_eq!(two.conflicts, 3, "at the second as well, and the first write to it there");
    }
}
