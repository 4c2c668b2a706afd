//! A shard: the protocol as a value with one verb.
//!
//! [`Shard::handle`] takes what happened and when, changes the shard, and writes what is to be done
//! into an [`Output`]. It owns no clock, socket, task, logger or dice that were not handed to it, so
//! the real server and the simulator are two callers of the same code, and a run is decided by its
//! inputs.
//!
//! An output is carried out in the order of its fields: `append` (make durable), `send` (try, never
//! wait), `reply`, `events`, `wake`. Many inputs may share one output: pushes then travel together,
//! and one sync serves them all.
//!
//! # Eventual mode
//! A request is applied at once, stamped above everything seen, and pushed to the peers (`gossip`).
//! A push is an optimisation that may be dropped anywhere. The periodic round is the promise: with
//! one partner at a time, the hash of the version vector, and where it differs, digests and deltas
//! (`delta`) in the direction that the strategy asks for.
//!
//! Sources: Demers et al. 1987 for rounds; van Renesse et al. 2008, "Efficient Reconciliation and
//! Flow Control for Anti-Entropy Protocols", for budgets; Lamport 1978 for stamps.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::time::Duration;

use super::arrivals::Arrivals;
use super::backlog::Backlog;
use super::boundary::{Counters, Input, Output, Reply, Sender, Token};
use super::cell::{CellWrite, Content, Field, Key, Write};
use super::clock::Hybrid;
use super::config::{Config, Durability, Strategy};
use super::delta::Exchanges;
use super::event::{Conflict, Distrust, Event, Misdeed};
use super::expiry::{self, Expiry};
use super::gossip::Peers;
use super::id::NodeId;
use super::message::{Envelope, Message, RoundId, Scope, WIRE_VERSION};
use super::notice::Notices;
use super::push::Pushes;
use super::rebuild::{Anew, Fill};
use super::recovery::{Recording, Rising};
use super::repair::Repair;
use super::roster::Roster;
use super::stability::{Collection, Durable};
use super::stamp::{Dot, Epoch, Lamport, Stamp};
use super::startup::Startup;
use super::store::{Cell, Merged, Reader, Store};
use super::strong::Strong;
use super::time::Time;
use super::version::{Intervals, VersionVector};
use super::why::Conflicts;
#[cfg(test)]
pub(crate) use careless::Careless;

mod validation;

/// The most cells of a write that readers see all of or nothing: merging them takes about a millisecond, for which they
/// may have to wait.
const WHOLE_CELLS_MAX: usize = 1_000;

/// One partition of the key space at one node. See the module's documentation.
pub struct Shard {
    pub(super) config: Config,
    pub(super) epoch: Epoch,
    pub(super) lamport: Lamport,
    /// How many cells this origin has written here.
    pub(super) seq: u64,
    pub(super) recording: Recording,
    pub(super) store: Store,
    pub(super) vector: VersionVector,
    pub(super) peers: Peers,
    pub(super) rng: fastrand::Rng,
    next_round: Option<Time>,
    pub(super) exchanges: Exchanges,
    pub(super) pushes: Pushes,
    pub(super) asked: VecDeque<(RoundId, Token, NodeId)>,
    /// Peers from which nothing is taken until they are down.
    quarantined: BTreeSet<NodeId>,
    pub(super) conflicts: Conflicts,
    pub(super) arrivals: Arrivals,
    /// When the input that is being handled came.
    now: Time,
    pub(super) tells_changes: bool,
    pub(super) counters: Counters,
    pub(super) roster: Roster,
    /// Up to where tombstones were collected; never more than the vector.
    pub(super) horizon: VersionVector,
    pub(super) durable: Durable,
    pub(super) collection: Collection,
    pub(super) expiry: Expiry,
    /// What it is about while this node fills itself anew.
    pub(super) fill: Option<Fill>,
    pub(super) repair: Repair,
    /// Whether it may claim to hold what it lacks, as part of its records was lost.
    pub(super) doubted: bool,
    pub(super) anew: Anew,
    /// Whether this node was told to leave, and so must not come back by itself.
    pub(super) leaving: bool,
    /// Whether somebody showed more of this origin than is known here.
    pub(super) forgot: bool,
    /// Whether something is to be seen to by [`Shard::settle`].
    pub(super) is_unsettled: bool,
    /// Whether anybody was given or told anything under this origin.
    pub(super) gave: bool,
    pub(super) strong: Strong,
    pub(super) backlog: Backlog,
    pub(super) notices: Notices,
    pub(super) hybrid: Option<Hybrid>,
    pub(super) startup: Option<Startup>,
    #[cfg(test)]
    pub(crate) careless: Careless,
}

/// What became of a write of a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Merge {
    /// All of it stands from now on.
    Stands,
    /// Some of it was missing.
    Missing,
    /// It was here already.
    Known,
}

impl Shard {
    /// An empty shard.
    pub fn new(config: Config) -> Self {
        let store = Store::new(config.hash_seed);
        let (vector, horizon) = (VersionVector::default(), VersionVector::default());
        let (lamport, recording) = (Lamport(0), Recording::default());
        let (doubted, attic, strong) = (false, None, Strong::default());
        Self::risen(Rising {
            config,
            store,
            vector,
            lamport,
            horizon,
            doubted,
            attic,
            recording,
            strong,
        })
    }

    /// A shard with what an earlier one held.
    pub(super) fn risen(rising: Rising) -> Self {
        let Rising { config, store, vector, lamport, horizon, doubted, attic, recording, strong } =
            rising;
        let rng = fastrand::Rng::with_seed(config.seed);
        let seq = vector.origin(config.origin).map_or(0, Intervals::last);
        let mut shard = Self {
            roster: Roster::of(&config, &store),
            gave: false,
            arrivals: Arrivals::of(&vector),
            durable: Durable::of(vector.clone()),
            expiry: Expiry::of(&config, &store),
            config,
            epoch: strong.epoch(),
            strong,
            lamport,
            seq,
            recording,
            store,
            vector,
            peers: Peers::default(),
            rng,
            next_round: None,
            exchanges: Exchanges::default(),
            pushes: Pushes::default(),
            asked: VecDeque::new(),
            quarantined: BTreeSet::new(),
            conflicts: Conflicts::default(),
            now: Time::START,
            tells_changes: false,
            counters: Counters::default(),
            horizon,
            collection: Collection::default(),
            fill: attic.map(Fill::again),
            repair: Repair::default(),
            doubted,
            anew: Anew::default(),
            leaving: false,
            forgot: false,
            is_unsettled: false,
            backlog: Backlog::default(),
            notices: Notices::default(),
            hybrid: None,
            startup: None,
            #[cfg(test)]
            careless: Careless::No,
        };
        shard.go_on_claiming();
        shard.settle_ready();
        shard.publish_availability();
        shard
    }

    /// What the shard was told when it started, or since then.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Changes how writes spread, and whether they are traced, until the next restart.
    pub(crate) fn retune(&mut self, strategy: Strategy, eager: bool, trace: bool) {
        (self.config.strategy, self.config.eager, self.config.trace) = (strategy, eager, trace);
    }

    /// The cells.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Answers reads without entering the shard.
    pub fn reader(&self) -> Reader {
        self.store.reader().clone()
    }

    /// What this node holds.
    pub fn vector(&self) -> &VersionVector {
        &self.vector
    }

    /// The greatest Lamport counter seen.
    pub fn lamport(&self) -> Lamport {
        self.lamport
    }

    /// The peers that are up.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.ids().filter(|peer| !self.is_foreign(*peer))
    }

    /// What was counted.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// How many deltas are being sent and how many received.
    pub fn exchanges(&self) -> (usize, usize) {
        (self.exchanges.outgoing.len(), self.exchanges.incoming.len())
    }

    /// The latest conflicts, oldest first; a bounded number.
    pub fn conflicts(&self) -> impl Iterator<Item = &Conflict> {
        self.conflicts.iter()
    }

    /// Takes in what happened at `now` and says what is to be done.
    ///
    /// Never fails: what a peer or client does wrong is refused, counted and told.
    pub fn handle(&mut self, now: Time, input: Input<'_>, output: &mut Output) {
        self.now = now;
        self.pushes.take_up(output);
        if self.halted().is_some() {
            return self.handle_halted(&input, output);
        }
        match input {
            Input::Request(token, request) => {
                let is_about_keys = request.is_about_keys();
                if self.request(now, token, request, output) {
                    // It has gathered with others, and `finish` sees to them.
                    return;
                }
                if is_about_keys {
                    // Many come at once; what follows from them is seen to once.
                    self.is_unsettled = true;
                    return;
                }
            }
            Input::Message(peer, envelope) => self.receive(now, peer, envelope, output),
            Input::PeerUp(peer, round_trip) => self.peer_up(now, peer, round_trip, output),
            Input::PeerDown(peer) => self.peer_down(now, peer, output),
            Input::Durable(token) => self.made_durable(now, token, output),
            Input::Wake(wall) => {
                self.hear_time(now, wall);
                self.read_clocks(now);
                self.wake(now, output);
            }
        }
        self.settle(now, output);
    }

    /// Sees to what follows from all that was taken in.
    pub(super) fn settle(&mut self, now: Time, output: &mut Output) {
        self.is_unsettled = false;
        self.arrivals.look(now, &self.vector);
        if self.config.roster {
            if std::mem::take(&mut self.forgot) {
                self.rebuild(now, Distrust::Amnesia, output);
            }
            self.settle_roster(now, output);
            self.schedule_collection(now);
            self.schedule_expiry(now);
        }
        self.settle_strong(now, output);
        self.backlog.advance(now, &self.vector, || self.exchanges.progress().is_some());
        self.publish_availability();
        output.wake = self.next_wake();
    }

    /// The same, breaking a rule.
    #[cfg(test)]
    pub(crate) fn breaking(self, careless: Careless) -> Self {
        Self { careless, ..self }
    }

    /// Whether a rule is broken on purpose; never outside tests.
    #[cfg(test)]
    pub(super) fn is_careless(&self, how: Careless) -> bool {
        self.careless == how
    }

    /// A message of this shard, for what its caller has to say to peers.
    pub fn wrap(&self, message: Message) -> Envelope {
        self.sender().envelope(message)
    }

    pub(super) fn next_wake(&self) -> Option<Time> {
        if self.halted().is_some() {
            return self.halted_deadline();
        }
        let deadlines = [
            self.exchanges.deadline().map(|deadline| deadline + self.exchange_slack(self.now())),
            self.pushes.deadline(),
            self.next_round,
            self.left_alone(),
            self.collection_deadline(),
            self.expiry_deadline(),
            self.strong_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// When the input that is being handled came.
    pub(super) fn now(&self) -> Time {
        self.now
    }

    pub(super) fn keeps_records(&self) -> bool {
        self.config.durability != Durability::None
    }

    pub(super) fn sender(&self) -> Sender {
        Sender { shard: self.config.shard, epoch: self.epoch, origin: self.config.origin }
    }

    // Applying.

    /// Marks and merges the cells of a write that are missing.
    pub(super) fn merge(&mut self, write: Write, output: &mut Output) -> Merge {
        let dots = write.dot()..=write.last_dot();
        let covered_first = write.first_seq();
        let Write { stamp, seq: first, cells, covers, apart } = write;
        let keeps_records = self.keeps_records();
        if covered_first < first {
            self.vector.insert_all(stamp.origin, covered_first, first - 1);
        }
        let (mut missing, mut stands) = (false, true);
        let whole = (2..=WHOLE_CELLS_MAX).contains(&cells.len()) && !apart;
        let several = whole.then(|| self.store.reader().several());
        output.append.hold();
        for (more, cell) in (0..).zip(cells) {
            output.append.go_on();
            let dot = Dot { origin: stamp.origin, seq: first + more };
            if !self.vector.insert(dot) {
                stands = false;
                continue;
            }
            missing = true;
            self.clear(&cell.key, output);
            let append = &mut output.append;
            let mark = append.mark();
            let saw_nothing = cell.seen.is_empty();
            let lost = keeps_records.then(|| cell.seen.clone());
            if keeps_records {
                // Before it goes away into the store.
                append.cell(stamp, dot.seq, covers, &cell);
            }
            let CellWrite { key, field, content, seen } = cell;
            let change = self.tells_changes.then(|| self.change(&key, &field, &content));
            let reserved = key.is_reserved().then(|| content.clone());
            let new = Cell::new(stamp, dot.seq, content, seen);
            let merged = self.store.merge_cell(&key, &field, new);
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
                    Merged::Won { .. } if expiry::is_claim(&key) => self.hear_claim(&content),
                    Merged::Won { .. } => self.roster.note(&field, stamp, &content),
                    Merged::Ended { .. } | Merged::Lost { .. } | Merged::Known => stands = false,
                }
                continue;
            }
            match merged {
                Merged::Won { lost } => {
                    for loser in lost {
                        let forgotten = loser.is_deletion && saw_nothing;
                        if !forgotten || !self.had_collected(dot, loser.dot) {
                            let name = (key.clone(), field.clone());
                            self.conflict(name, stamp, loser.stamp, output);
                        }
                    }
                    if let Some((change, was_there)) = change {
                        self.tell_change(&key, change, was_there, output);
                    }
                    if self.config.trace {
                        output.events.push(Event::Visible { key, stamp, dot });
                    }
                }
                Merged::Ended { concurrent_with } | Merged::Lost { concurrent_with } => {
                    stands = false;
                    if let Some(winner) = concurrent_with {
                        self.conflict((key, field), winner, stamp, output);
                    }
                }
                Merged::Known => stands = false,
            }
        }
        output.append.release();
        drop(several);
        self.exchanges.displaced(self.store.displaced(), dots);
        self.store.forget_displaced();
        match (missing, stands) {
            (true, true) => Merge::Stands,
            (true, false) => Merge::Missing,
            (false, _) => Merge::Known,
        }
    }

    fn conflict(
        &mut self,
        (key, field): (Key, Field),
        winner: Stamp,
        loser: Stamp,
        output: &mut Output,
    ) {
        let conflict = Conflict { key, winner, loser };
        self.counters.conflicts += 1;
        self.conflicts.remember(self.now, field, conflict.clone());
        output.events.push(Event::Conflict(conflict));
    }

    /// Applies a peer's writes; says what became of each, or `None` if the peer is quarantined.
    pub(super) fn apply(
        &mut self,
        peer: NodeId,
        writes: Vec<Write>,
        output: &mut Output,
    ) -> Option<Vec<Merge>> {
        // All are judged before any is applied: a message counts as a whole or not at all.
        let misdeed = writes.iter().find_map(|write| self.judge(write).err());
        if let Some(why) = misdeed.or_else(|| self.judge_origins(&writes).err()) {
            if self.config.roster && matches!(why, Misdeed::Impostor { .. }) {
                self.forgot = true;
                return None;
            }
            self.quarantine(peer, why, output);
            return None;
        }
        let mut merged = Vec::with_capacity(writes.len());
        for write in writes {
            self.lamport = self.lamport.max(write.stamp.lamport);
            let requests = write.requests() as u64;
            let merge = self.merge(write, output);
            match merge {
                Merge::Stands | Merge::Missing => self.counters.writes_remote += requests,
                Merge::Known => self.counters.writes_repeated += requests,
            }
            merged.push(merge);
        }
        Some(merged)
    }

    /// Takes nothing more from a peer until it has been down.
    pub(super) fn quarantine(&mut self, peer: NodeId, why: Misdeed, output: &mut Output) {
        self.counters.quarantined += 1;
        self.part_from(peer, output);
        self.quarantined.insert(peer);
        output.events.push(Event::Quarantined { peer, why });
    }

    // Peers.

    fn peer_up(&mut self, now: Time, peer: NodeId, round_trip: Duration, output: &mut Output) {
        if peer == self.config.node || self.quarantined.contains(&peer) {
            return;
        }
        if self.peers.is_empty() {
            self.backlog.reconnect(now);
        }
        let is_new = self.peers.up(peer, round_trip, !self.config.roster);
        self.peers.update_slack(now);
        self.retime_log();
        self.pushes.reroute();
        if !is_new {
            return;
        }
        self.collection.evicted.linked(peer);
        // A new peer is met at once. If a round moves writes both ways, one of the two suffices.
        if self.config.roster {
            self.meet(now, peer, output);
        } else if self.config.strategy != Strategy::PushPull || self.config.node < peer {
            self.open_round(now, peer, output);
        }
        if self.next_round.is_none() {
            // A random phase keeps nodes that started together apart.
            self.next_round = Some(now + self.config.interval.mul_f64(self.rng.f64()));
        }
    }

    fn peer_down(&mut self, now: Time, peer: NodeId, output: &mut Output) {
        if self.roster.members.contains_key(&peer) {
            self.roster.away.entry(peer).or_insert(now);
        }
        self.quarantined.remove(&peer);
        self.part_from(peer, output);
        self.peers.update_slack(now);
        self.lost_voter(peer, output);
    }

    /// Forgets all that is under way with a peer.
    fn part_from(&mut self, peer: NodeId, output: &mut Output) {
        self.give_up(|other, _| other == peer, output);
        self.exchanges.forget(peer);
        self.backlog.forget(peer);
        self.asked.retain(|(_, _, asked)| *asked != peer);
        if !self.peers.down(peer) {
            return;
        }
        self.pushes.reroute();
        if self.peers.is_empty() {
            self.next_round = None;
        }
    }

    fn receive(&mut self, now: Time, peer: NodeId, envelope: Envelope, output: &mut Output) {
        let ours = (WIRE_VERSION, self.config.shard, Scope::default());
        let theirs = (envelope.version, envelope.shard, envelope.scope);
        if ours != theirs || self.quarantined.contains(&peer) {
            self.counters.messages_refused += 1;
            return;
        }
        let (origin, epoch) = (envelope.origin, envelope.epoch);
        let of_any_epoch = matches!(envelope.message, Message::Greet(_) | Message::Strong(_));
        if epoch != self.epoch && !of_any_epoch {
            // One of the two has not heard yet that an epoch has begun: greetings tell.
            self.counters.messages_refused += 1;
            if self.config.roster {
                self.ask_greeting(now, peer, output);
            }
            return;
        }
        if envelope.message.brings_writes() && !self.fence_admits(peer) {
            self.counters.messages_gated += 1;
            return;
        }
        if !self.admits(peer, origin, &envelope.message) {
            return self.pass_over(now, peer, origin, output);
        }
        match envelope.message {
            Message::Greet(greet) => self.receive_greet(now, peer, (origin, epoch), *greet, output),
            Message::Strong(word) => self.receive_word(now, peer, (origin, epoch), *word, output),
            Message::Report { vector, wants } => {
                self.receive_report(peer, origin, vector, wants, output);
            }
            Message::Push { writes, relay } => self.receive_push(now, peer, writes, relay, output),
            Message::Open { round, hash, fingerprint, digest, wish } => {
                self.receive_open(now, peer, round, (hash, fingerprint), digest, wish, output);
            }
            Message::Digest { round, digest, wish } => {
                self.receive_digest(now, peer, round, digest, wish, output);
            }
            Message::Delta { round, chunk, digest } => {
                self.receive_delta(now, peer, round, chunk, digest, output);
            }
            Message::Credit { round } => self.receive_credit(now, peer, round, output),
            Message::Decline { round } => self.receive_decline(peer, round, output),
            Message::Ask { round, dot } => self.receive_ask(peer, round, dot, output),
            // Links and subscribers are the caller's affair.
            Message::Members { .. } | Message::Publish { .. } => {
                self.counters.messages_refused += 1;
            }
            Message::Answer { round, covers, hash, fingerprint } => {
                let asked = self.asked.iter().position(|asked| asked.0 == round && asked.2 == peer);
                if let Some((_, token, _)) = asked.and_then(|at| self.asked.remove(at)) {
                    output.reply.push((token, Reply::Answer { peer, covers, hash, fingerprint }));
                }
            }
        }
    }

    // Time.

    fn wake(&mut self, now: Time, output: &mut Output) {
        self.pushes.wake(now, self.sender(), output);
        self.collect(now, output);
        self.expire(now, output);
        if self.left_alone().is_some_and(|at| at <= now) {
            self.finish_alone(now, output);
        }
        if self.next_round.is_some_and(|at| at <= now) {
            if self.fill.is_some() {
                self.go_on_filling(now, output);
            } else if let Some(partner) = self.peers.next_partner(&mut self.rng) {
                let link = self.peers.live(partner).map(|link| (link.takes, link.gives));
                if link != Some((false, false)) {
                    self.open_round(now, partner, output);
                    self.exchange_reports(partner, output);
                }
                // A skewed clock may only look so by old readings, which a handshake renews.
                if link != Some((true, true)) || self.hybrid.as_ref().is_some_and(|it| it.is_skewed)
                {
                    self.greet(now, partner, true, output);
                }
                if self.config.roster {
                    self.ask_uncleared(now, output);
                }
            }
            self.next_round = Some(now + self.config.interval);
            self.strong_round(now);
        }
        let slack = self.exchange_slack(now);
        self.give_up(|_, deadline| deadline + slack <= now, output);
    }
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard")
            .field("node", &self.config.node)
            .field("shard", &self.config.shard)
            .field("lamport", &self.lamport)
            .field("store", &self.store)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod careless;
#[cfg(test)]
mod laws;

#[cfg(test)]
mod tests;
