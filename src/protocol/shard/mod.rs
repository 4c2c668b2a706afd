//! A shard: the whole protocol as one state machine without I/O.
//!
//! [`Shard::submit`] takes a client's task, and [`Shard::handle`] any other input. Both add the work for the caller to
//! an [`Output`], and [`Shard::finish`] completes that. Many inputs may share one output, and so one push and one sync.
//! Time and randomness are passed in, so the server and the simulator run the same code, and a run can be replayed.
//!
//! The shard owns the replicated state and the components, and routes between them. `clients` handles tasks,
//! `replication` deltas and full copies, `handshake` new links, and `members` the roster. `upkeep` runs collection,
//! expiry and folding, `clocks` compares the peers' clocks, and `effects` serves strong mode.
//!
//! After an input the shard runs its *follow-ups*: each component reacts to what the input has changed, for example by
//! scheduling a timer or waking a blocked client. After tasks, the follow-ups run only in `finish`, once for all of
//! them.
//!
//! If `Config::roster` is off, a shard has no member list and no handshakes, and gossips with any peer.
//!
//! Sources: Demers et al. 1987 for rounds; van Renesse et al. 2008, "Efficient Reconciliation and Flow Control for
//! Anti-Entropy Protocols", for budgets; Lamport 1978 for stamps.

use std::fmt;
use std::time::Duration;

use crate::protocol::gossip::{Gossip, Opening, PeerRound, queries};
use crate::protocol::lifecycle::backlog::Backlog;
use crate::protocol::lifecycle::eviction::Eviction;
use crate::protocol::lifecycle::expiry::Expiry;
use crate::protocol::lifecycle::folding::Folding;
use crate::protocol::lifecycle::resync::{Resync, ResyncState};
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::lifecycle::stability::{Collection, Report};
use crate::protocol::lifecycle::startup::Startup;
use crate::protocol::lifecycle::sweep::Sweep;
use crate::protocol::model::config::{Config, Tuning};
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::replica_state::Freshness;
use crate::protocol::model::replica_state::ReplicaState;
use crate::protocol::model::stamp::{Dot, Lamport};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::state::clock::Clock;
use crate::protocol::state::waiters::Waiters;
use crate::protocol::store::{Cursor, Fingerprint, Reader, Store};
use crate::protocol::strong::Strong;
use crate::protocol::strong::context::View;
use crate::protocol::strong::event::{Sender, StrongInput};
use crate::protocol::strong::log::Log;
use crate::protocol::strong::orphans::Orphans;
use crate::protocol::wire::boundary::{Counters, Input, Output, Reply, Request};
use crate::protocol::wire::chunk::Progress;
use crate::protocol::wire::event::{Conflict, Distrust};
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::message::{Envelope, Message, Scope};
use crate::protocol::wire::outcome::{Refusal, Token};
use crate::protocol::wire::record::Append;
use crate::protocol::write::WritePath;

pub use crate::protocol::command::task::Task;
pub use crate::protocol::strong::event::Submission;

#[cfg(test)]
pub(crate) use crate::protocol::state::InjectedBug;

mod clients;
mod clocks;
pub(crate) mod copies;
pub(crate) mod cutting;
mod effects;
mod handshake;
mod host;
mod member_status;
mod mode_status;
mod orphans;

mod members;
pub(crate) mod narration;
pub mod recovery;
mod replication;
mod upkeep;

/// One partition of the key space at one node. See the module's documentation.
pub struct Shard {
    state: Replicated,
    gossip: Gossip,
    roster: Roster,
    /// Tombstone collection.
    collection: Collection,
    backlog: Backlog,
    expiry: Expiry,
    folding: Folding,
    resync: Resync,
    strong: Strong,
    eviction: Eviction,
    /// Deletes the keys that an asynchronous flush has hidden.
    sweep: Sweep,
    /// The blocked clients.
    waiters: Waiters,
    /// The steps that take a starting node to full membership. `None` until `launch` is called.
    startup: Option<Startup>,
    /// Whether tasks have run since the last call of `run_follow_ups`.
    needs_follow_up: bool,
}

impl Shard {
    /// Builds a shard from recovered state. `due_resync` is a resync that must begin or continue after this start.
    pub(super) fn recovered(
        mut state: Replicated,
        due_resync: Option<ResyncState>,
        strong: Strong,
    ) -> Self {
        state.complete_recovery(
            strong.hard_state().ledger.epoch,
            strong.orphans().memory_bytes(),
            due_resync.is_some(),
        );
        let expiry = Expiry::recover(&state);
        expiry.restore_agreed(&mut state);
        let shard = Self {
            roster: Roster::load(state.config(), state.store()),
            state,
            gossip: Gossip::default(),
            collection: Collection::default(),
            backlog: Backlog::default(),
            expiry,
            folding: Folding::default(),
            resync: Resync::at_start(due_resync),
            strong,
            eviction: Eviction::default(),
            sweep: Sweep::default(),
            waiters: Waiters::default(),
            startup: None,
            needs_follow_up: false,
        };

        shard.publish_state();
        shard
    }

    /// An empty shard.
    pub fn new(config: Config) -> Self {
        let mut state = Replicated::empty(config);
        // The number of the last consensus record, and the records.
        let empty_log = (0, Vec::new());
        let strong = Strong::new(&mut state, HardState::default(), empty_log, Orphans::default());
        Self::recovered(state, None, strong)
    }

    /// Returns the read-only view of the shard that strong mode's queries take.
    #[inline]
    fn view(&self) -> View<'_> {
        self.strong.view(&self.state, &self.gossip, &self.roster, self.startup.as_ref())
    }

    /// Returns the write path, through which all writes enter the store.
    #[inline]
    pub(super) fn writer(&mut self) -> WritePath<'_> {
        let Self { state, gossip, roster, expiry, collection, waiters, .. } = self;
        WritePath { state, gossip, roster, expiry, collection, waiters }
    }

    /// Returns the shard's current configuration.
    pub fn config(&self) -> &Config {
        self.state.config()
    }

    /// Changes how writes spread, and whether they are traced, until the next restart.
    pub(crate) fn apply_tuning(&mut self, tuning: Tuning) {
        let schedule_changed =
            (tuning.interval, tuning.fanout) != (self.config().interval, self.config().fanout);
        self.state.apply_tuning(tuning);
        if schedule_changed {
            self.gossip.retune(&mut self.state);
        }
    }

    /// The cells.
    pub fn store(&self) -> &Store {
        self.state.store()
    }

    /// Returns a handle that reads the store without the shard's lock.
    pub fn reader(&self) -> Reader {
        self.state.store().reader().clone()
    }

    /// Returns the version vector: the dots that this node holds.
    pub fn vector(&self) -> &VersionVector {
        self.state.vector()
    }

    /// The greatest Lamport counter seen.
    pub fn lamport(&self) -> Lamport {
        self.state.lamport()
    }

    /// The peers that are up, except those of another generation or a separate cluster.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.gossip.peers().ids().filter(|peer| !self.is_foreign(*peer))
    }

    /// Returns the shard's statistics.
    pub fn counters(&self) -> &Counters {
        self.state.counters()
    }

    /// How many deltas are being sent and how many received.
    pub(crate) fn exchanges(&self) -> (usize, usize) {
        self.gossip.exchange_counts()
    }

    /// The latest conflicts, oldest first; a bounded number.
    pub fn conflicts(&self) -> impl Iterator<Item = &Conflict> {
        self.state.conflicts()
    }

    /// Handles one input at time `now`, and adds the resulting work to `output`.
    ///
    /// Never fails: invalid input from a peer or client is refused and counted.
    pub fn handle(&mut self, now: Time, input: Input<'_>, output: &mut Output) {
        self.state.set_now(now);
        // Put the pushes that were delayed for batching back into the output, so that new writes can join them.
        // `finish` then sends them or delays them again.
        self.gossip.restore_held_pushes(output);
        if self.halt_reason().is_some() {
            // The log is unreadable, so the shard refuses all requests until the next start.
            if let Input::Request(token, _) = input {
                output.reply.push((token, Reply::Failed(Refusal::NoQuorum.into())));
            }
            self.run_strong(now, StrongInput::Advance, output);
            self.waiters.release_all(&mut output.outcomes);

            output.wake = self.next_wake();
            return;
        }
        match input {
            Input::Request(token, request) => {
                let reply = self.handle_request(now, token, request, output);
                output.reply.extend(reply.map(|reply| (token, reply)));
            }
            Input::Message(peer, envelope) => self.receive(now, peer, envelope, output),
            Input::PeerUp(peer, round_trip) => self.peer_up(now, peer, round_trip, output),
            Input::PeerDown(peer) => {
                self.roster.on_link_down(peer, now);
                self.state.peer_clocks_mut().forget(peer);
                self.gossip.link_down(&mut self.state, now, peer, output);
                self.run_strong(now, StrongInput::LinkDown(peer), output);
            }
            Input::Durable(token) => self.on_durable(now, token, output),
            Input::Wake(wall) => {
                self.on_wall_time(now, wall, output);
                self.update_hybrid_clock(now);
                self.warn_of_clocks();
                self.run_timers(now, output);
            }
        }
        self.run_follow_ups(now, output);
    }

    /// Handles a request. Returns its reply, unless that comes later.
    fn handle_request(
        &mut self,
        now: Time,
        token: Token,
        request: Request<'_>,
        output: &mut Output,
    ) -> Option<Reply> {
        Some(match request {
            Request::Retire { node } => {
                let may_return = true;
                self.retire(now, node, may_return, output)
            }
            Request::Leave => {
                self.roster.leave();
                self.enroll_self(now, output)
            }
            // `Stay` cancels a `Leave`, if there was one. Peers know the current origin as having left, so the node
            // needs a new one.
            Request::Stay if !self.roster.cancel_leave() => Reply::Nothing,
            Request::Stay if self.renew_origin(now, 0, output) => Reply::Begun,
            // Changes of origin are rate-limited, and it is too soon for another. Only rewrite this node's roster entry
            // for now. The node takes a new origin later, when a peer's handshake says that it had left.
            Request::Stay => self.enroll_self(now, output),
            // An operator asks for a resync.
            Request::Resync => {
                self.begin_resync(now, Distrust::Asked, None, output);
                if self.state.integrity().is_resyncing() { Reply::Begun } else { Reply::Nothing }
            }
            Request::Ask { peer, dot } => {
                // Asks whether a peer has a dot. In strong mode the peer may lack it only because this voter delays the
                // news of decided slots for batching, so send that first.
                self.run_strong(now, StrongInput::SendDecisions, output);
                let requester = queries::DotRequester { token, awaits_yes: false };
                self.gossip.dot_queries.send_query(&mut self.state, requester, peer, dot, output);
                return None;
            }
            Request::Switch(order) => {
                self.run_strong(now, StrongInput::Switch(token, order), output);
                return None;
            }
        })
    }

    /// Lets each component react to the inputs so far.
    pub(super) fn run_follow_ups(&mut self, now: Time, output: &mut Output) {
        self.needs_follow_up = false;
        self.state.record_arrivals(now);
        if self.state.config().roster {
            if self.state.take_amnesia() {
                // A peer has dots of this node's origin that this node lacks, so it has lost its own writes.
                self.begin_resync(now, Distrust::Amnesia, None, output);
            }

            self.handle_roster_changes(now, output);
            self.update_wire_level(now, output);
            self.collection.schedule(&self.state, now);
            self.expiry.schedule(&self.state, now);
        }
        self.run_strong(now, StrongInput::Advance, output);
        if self.strong.is_poll_due(now) {
            self.advance_startup(now, output);
            self.run_strong(now, StrongInput::Poll, output);
        }
        self.gossip.merge_deferred_vectors(&mut self.state, output);
        self.retry_evictions(now, output);
        self.sweep_flushed_keys(now, output);
        self.state.store_mut().free_garbage();
        self.wake_ready_waiters(now, output);
        self.gossip.advance_lag(&self.state, now);
        self.record_catch_up(output);
        self.publish_state();
        output.wake = self.next_wake();
    }

    /// Completes an output: runs the follow-ups of its tasks, proposes the queued strong writes and answers peers. Call
    /// it before you process the output.
    pub fn finish(&mut self, now: Time, output: &mut Output) {
        if self.needs_follow_up {
            self.run_follow_ups(now, output);
        }
        if self.strong.needs_flush() {
            self.run_strong(now, StrongInput::Flush, output);
        }
        if self.waiters.has_changes() && self.halt_reason().is_none() {
            self.wake_ready_waiters(now, output);
        }
        self.gossip.dot_queries.confirm_arrivals(&self.state, output);
        self.gossip.hold_back_pushes(now, output);
        self.state.drain_into(output);
        // This output may confirm that the replica is fenced for a switch to strong mode. From then on, readers without
        // the shard's lock must not answer from local data. They go by the published state, so publish it before the
        // caller sends anything.
        self.publish_state();
        output.wake = self.next_wake();
    }

    /// Returns this shard with a deliberate bug enabled.
    #[cfg(test)]
    pub(crate) fn with_injected_bug(mut self, bug: InjectedBug) -> Self {
        self.state.inject_bug(bug);
        self
    }

    /// Wraps a message in this shard's envelope, so that the caller can send it to peers itself.
    pub fn wrap(&self, message: Message) -> Envelope {
        self.state.sender().envelope(message)
    }

    /// Returns the earliest deadline of any component.
    pub(super) fn next_wake(&self) -> Option<Time> {
        if self.halt_reason().is_some() {
            return self.strong.log().next_poll();
        }
        let deadlines = [
            self.gossip.deadline(self.state.now()),
            self.resync.sole_member_deadline(&self.state, &self.gossip, &self.roster),
            self.collection.deadline(),
            self.expiry.deadline(),
            self.folding.deadline(),
            self.eviction.deadline(),
            self.sweep.deadline(),
            // The store frees its garbage a little at a time, so come back soon.
            self.state.store().has_garbage().then(|| self.state.now() + Duration::from_millis(1)),
            self.waiters.deadline(),
            self.strong.deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Reports that the link to `node` went up or down. That node has no replica of this shard, and only routes
    /// requests to it.
    pub(crate) fn on_router_link(
        &mut self,
        now: Time,
        node: NodeId,
        is_up: bool,
        output: &mut Output,
    ) {
        self.state.set_now(now);
        self.run_strong(
            now,
            if is_up { StrongInput::LinkUp(node) } else { StrongInput::LinkDown(node) },
            output,
        );
    }

    fn peer_up(&mut self, now: Time, peer: NodeId, round_trip: Duration, output: &mut Output) {
        let Some(is_new) = self.gossip.link_up(&self.state, now, peer, round_trip) else { return };
        self.run_strong(now, StrongInput::LinkUp(peer), output);
        if !is_new {
            return;
        }
        self.collection.on_link_up(peer);
        if self.state.config().roster {
            self.roster.on_link_up(peer);
            if self.roster.lacks_own_entry(&self.state) {
                self.enroll_self(now, output);
            }
            self.exchange_handshakes(now, peer, output);
        } else {
            self.gossip.open_first_round(&mut self.state, now, peer, output);
        }
        self.gossip.start_rounds(&mut self.state, now);
    }

    /// Checks a peer's message, and passes it to its component.
    fn receive(&mut self, now: Time, peer: NodeId, envelope: Envelope, output: &mut Output) {
        let ours = (self.state.config().shard, Scope::default());
        let theirs = (envelope.shard, envelope.scope);
        let is_supported = self.state.level().supported().contains(envelope.version);
        if ours != theirs || !is_supported || self.gossip.is_quarantined(peer) {
            self.state.counters_mut().messages_refused += 1;
            return;
        }
        let (origin, epoch) = (envelope.origin, envelope.epoch);
        // Handshakes and strong mode's messages are how a node learns of a new epoch.
        let ignores_epoch = matches!(envelope.message, Message::Handshake(_) | Message::Strong(_));
        if epoch != self.state.epoch() && !ignores_epoch {
            // Drop the message. A handshake brings the node that is behind up to date.
            self.state.counters_mut().messages_refused += 1;
            if self.state.config().roster {
                self.request_handshake(now, peer, output);
            }
            return;
        }
        // A replica that is fenced for a mode switch takes writes only from the members that are fenced with it.
        if envelope.message.brings_writes() && !self.fence_allows_writes_from(peer) {
            self.state.counters_mut().messages_gated += 1;
            return;
        }
        // Gossip is accepted only from the peer's current origin, and only once a handshake has allowed it.
        if !self.admits(peer, origin, &envelope.message) {
            self.state.counters_mut().messages_gated += 1;
            // Ask for the missing handshake, unless the link already carries writes both ways (`is_open_to`), or the
            // message is from another origin than the peer's last handshake.
            if !self.roster.is_other_incarnation(peer, origin) && !self.is_open_to(peer) {
                self.request_handshake(now, peer, output);
            }
            return;
        }
        self.dispatch_message(now, Sender { peer, origin, epoch }, envelope.message, output);
    }

    /// Passes an admitted message to its component.
    fn dispatch_message(&mut self, now: Time, from: Sender, message: Message, output: &mut Output) {
        let Sender { peer, origin, epoch } = from;
        match message {
            Message::Handshake(handshake) => {
                self.receive_handshake(now, peer, origin, epoch, *handshake, output)
            }
            Message::Strong(message) => {
                self.run_strong(now, StrongInput::Message(from, *message), output)
            }
            // A report of durable dots counts for tombstone collection only if the roster lists its sender as active
            // under this origin.
            Message::Report { .. } if self.roster.active_origin(peer) != Some(origin) => {}
            // With `wants`, the sender also asks for this node's report.
            Message::Report { vector, wants } => {
                let report = Report { origin, vector, wants };
                self.collection.receive_report(
                    &mut self.state,
                    &mut self.gossip,
                    peer,
                    report,
                    output,
                );
            }
            Message::Push { mut writes, relay } => {
                Log::filter_gossiped_writes(self.strong.hard_state(), &mut writes);
                let has_log = self.is_strong_mode();
                self.writer().receive_push(now, peer, writes, relay, has_log, output);
            }
            Message::Open { round, hash, fingerprint, digest, wish: mut interest } => {
                // This is a round's first message. `take` means that the peer wants the cells that it lacks. Clear it
                // if the peer is a voter to which the log will bring them anyway.
                let peer_round = PeerRound { peer, round };
                interest.take = interest.take
                    && digest.as_ref().is_none_or(|it| self.needs_delta(now, peer, it, output));
                let opening = Opening { hash, fingerprint, digest, interest };
                let has_other_cells =
                    self.gossip.receive_open(&mut self.state, now, peer_round, opening, output);
                if has_other_cells {
                    self.on_fingerprint_mismatch(now, peer, hash, output);
                }
            }
            Message::Digest { round, digest, wish: mut interest } => {
                let peer_round = PeerRound { peer, round };
                if !interest.take && !interest.give {
                    self.gossip.receive_refusal(peer_round);
                }
                interest.take = interest.take && self.needs_delta(now, peer, &digest, output);
                self.gossip.receive_digest(
                    &mut self.state,
                    now,
                    peer_round,
                    digest,
                    interest,
                    output,
                );
            }
            Message::Delta { round, chunk, digest } => {
                self.receive_delta(now, peer, round, chunk, digest, output);
            }
            Message::Credit { round } => {
                self.gossip.receive_credit(&mut self.state, now, peer, round, output)
            }
            Message::Decline { round } => {
                self.gossip.receive_decline(&self.state, peer, round, output)
            }
            Message::Ask { round, dot } => {
                self.run_strong(now, StrongInput::SendDecisions, output);
                self.gossip.dot_queries.receive(&self.state, peer, round, dot, output);
            }
            // The server handles these itself, so a shard refuses them.
            Message::Members { .. } | Message::Publish { .. } => {
                self.state.counters_mut().messages_refused += 1;
            }
            // The reply to an `Ask`. `covers` says whether the peer has the dot.
            Message::Answer { round, covers, hash, fingerprint } => {
                if let Some(token) = self.gossip.dot_queries.take_requester(peer, round, covers) {
                    output.reply.push((token, Reply::Answer { peer, covers, hash, fingerprint }));
                }
            }
        }
    }

    /// Runs the timers that are due.
    fn run_timers(&mut self, now: Time, output: &mut Output) {
        self.gossip.wake_pushes(&mut self.state, now, output);
        self.collect_tombstones(now, output);
        self.expire(now, output);
        self.advance_fold(now, output);
        let resync_deadline =
            self.resync.sole_member_deadline(&self.state, &self.gossip, &self.roster);
        if resync_deadline.is_some_and(|deadline| deadline <= now) {
            // No other member is left to send a copy, so end the resync with the local data.
            self.join(now, None, output);
        }
        self.switch_slow_source(now, output);
        if self.gossip.is_round_due(now) {
            self.resync.fetch(&mut self.state, &mut self.gossip, now, output);
            if let Some(partner) = self.gossip.run_round(&mut self.state, now, output) {
                self.maintain_links(now, partner, output);
            } else if self.state.integrity().is_resyncing() {
                self.seek_source(now, output);
            }
            self.run_strong(now, StrongInput::PollSoon, output);
        }
        self.gossip.request_offers(&self.state, now, output);
        self.gossip.abort_stalled(&mut self.state, now, output);
    }

    /// Reports that the journal is synced up to `token`.
    pub(crate) fn on_durable(&mut self, now: Time, token: u64, output: &mut Output) {
        self.state.on_durable(token);
        self.run_strong(now, StrongInput::Durable(token), output);
        // After a join, handshakes wait until its orphans are durable. Send them if this sync has done that.
        if self.resync.on_durable(token) {
            self.handshake_all(now, output);
        }
    }

    /// Brings the [`ReplicaState`] up to date.
    fn publish_state(&self) {
        let is_resyncing = self.state.integrity().is_resyncing();
        let freshness = if self.resync.expects_copy(&self.gossip, self.state.now())
            || self.gossip.is_far_behind()
        {
            Freshness::CatchingUp
        } else if is_resyncing {
            // The replica needs a full copy, and no peer can supply one.
            Freshness::Stranded
        } else {
            Freshness::Current
        };
        self.state.store().reader().replica_state().set(ReplicaState {
            service: self.service(),
            freshness,
            is_resyncing,
            is_clock_outvoted: (self.state.clock_disagreement(self.state.wall()))
                .is_some_and(|it| it.is_outvoted),
        });
    }

    /// What this replica may do, as of its last input.
    pub(crate) fn replica_state(&self) -> ReplicaState {
        self.state.store().reader().replica_state().get()
    }

    /// Returns the hash of the version vector and the fingerprint of the data.
    pub fn summary(&self) -> (DigestHash, Fingerprint) {
        self.state.summary()
    }

    /// Whether this node holds `dot` and all earlier dots of its origin.
    pub fn holds(&self, dot: Dot) -> bool {
        self.state.holds_up_to(dot)
    }

    /// Whether the node's cells and orphans have reached the memory limit, or twice the limit while eviction can free
    /// memory. Peers' writes are still accepted, or this node would never converge with them.
    pub(crate) fn is_full(&self) -> bool {
        self.state.is_full()
    }

    /// Records a clean shutdown, with the last Lamport counter that was used. The next incarnation continues from that
    /// counter, instead of from the higher one that this incarnation had reserved.
    pub fn end(&self, output: &mut Output) {
        self.state.record_clean_shutdown(output)
    }

    /// Writes this node's incarnations and reserved Lamport counters to one of its own snapshots.
    pub(crate) fn export_life(&self, append: &mut Append) {
        self.roster.export_ended(append);
        self.state.export_incarnation(append)
    }

    /// Writes the Lamport counter, version vector and horizon to a snapshot: the state other than the cells.
    pub(crate) fn export_head(&self, append: &mut Append) {
        self.state.export_head(append)
    }

    /// Writes about `bytes_max` bytes of cells to a snapshot, starting at `cursor`. Returns the next cursor, or `None`
    /// at the end.
    ///
    /// Cells may change between two calls. Those changes are in the journal, which must be replayed after the snapshot.
    pub(crate) fn export_cells(
        &self,
        cursor: &Cursor,
        bytes_max: usize,
        append: &mut Append,
    ) -> Option<Cursor> {
        self.state.export_cells(cursor, bytes_max, append)
    }

    /// The clock that stamps client writes.
    pub fn clock(&self) -> Clock {
        self.state.clock()
    }

    /// Returns when the pushes that are delayed for batching are due. [`Shard::finish`] then sends them.
    pub(crate) fn speaks_at(&self) -> Option<Time> {
        self.gossip.pushes_due_at()
    }

    /// Lets [`Shard::finish`] delay the pushes of `output`; see [`Gossip::allow_held_pushes`].
    pub(crate) fn allow_held_pushes(&mut self, expects_input: bool, output: &mut Output) {
        self.gossip.allow_held_pushes(expects_input, output);
    }

    /// Returns the progress of the largest incoming delta that has several chunks, if there is one.
    pub fn progress(&self) -> Option<Progress> {
        self.gossip.progress()
    }

    /// Returns how many of this replica's writes a live peer lacked according to its last digest, and when that digest
    /// arrived. Returns `None` before the first digest.
    pub(crate) fn lag(&self, peer: NodeId) -> Option<(u64, Time)> {
        self.gossip.lag(peer)
    }
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard")
            .field("node", &self.state.config().node)
            .field("shard", &self.state.config().shard)
            .field("lamport", &self.state.lamport())
            .field("store", self.state.store())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod property_tests;

#[cfg(test)]
mod tests;
