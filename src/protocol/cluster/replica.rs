//! Connects one replica's `Shard` to a partitioned cluster. The agent selects the shard's peers from the placement
//! table, executes the requests that nodes route to this replica, and carries out moves.
//!
//! The caller keeps a [`ReplicaAgent`] beside the shard. It passes links and messages to the agent, calls
//! [`ReplicaAgent::reconcile`] regularly, and ends each output with [`ReplicaAgent::finish`].
//!
//! A shard's *placement* is its entry in the table: the nodes that have a replica of it, each with its role. The first
//! reachable serving replica in that list is the shard's *driver*, which carries out moves and mode switches (see
//! `mover`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::agent::Draft;
use super::confirm;
use super::layout::{CONTROL, Layout};
use super::message::{Message, Outgoing};
use super::mover::{self, Mover};
use super::route::OwnReplica;
use super::service::BatchExecutor;
use super::table::{Placement, Role};
use crate::protocol::model::config::{Config, HESITATION};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::replica_state::{ServiceState, Wait};
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::shard::Shard;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::wire::boundary::{Input, Output, Reply, Request};
use crate::protocol::wire::event::{Event as ShardEvent, Notice};
use crate::protocol::wire::outcome::Token;

/// What the agent needs for one call: the replica's shard, its output, the time and the state of the node's storage.
pub(crate) struct ReplicaContext<'a> {
    pub(crate) shard: &'a mut Shard,
    pub(crate) output: &'a mut Output,
    pub(crate) now: Time,
    pub(crate) wall: WallTime,
    /// Why the node cannot store writes now.
    pub(crate) unwritable_reason: Option<&'a str>,
    /// Whether `unwritable_reason` is set because the node is shutting down.
    pub(crate) is_stopping: bool,
    /// Whether it is set only because the disk is full.
    pub(crate) is_disk_full: bool,
    /// Why the node refuses writes that add data, while it still accepts others, such as deletes.
    pub(crate) shortage_reason: Option<&'a str>,
    /// Whether both reasons come from a lack of space that may pass, for which the node's own clients wait.
    pub(crate) awaits_space: bool,
}

/// An input to a replica's agent.
#[derive(Debug)]
pub(crate) enum Event {
    /// The node has a link to another, with this round trip.
    LinkUp(NodeId, Duration),
    LinkDown(NodeId),
    Message(NodeId, Message),
}

/// Whether the node should keep or delete a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplicaDisposition {
    Keep,
    /// The replica has handed everything over, or holds nothing that can be used.
    Delete,
}

/// The partitioning state of one replica: its peers, its routed requests and the progress of its move.
#[derive(Debug)]
pub(crate) struct ReplicaAgent {
    /// All of the node's links, with their round trips. Only the links to `peers` are reported to the shard as up.
    links: BTreeMap<NodeId, Duration>,
    /// The other nodes that this replica replicates with; see `wanted_peers`.
    peers: BTreeSet<NodeId>,
    /// Executes the requests that are routed to this replica.
    executor: BatchExecutor,
    /// Does this replica's part in moves and mode switches.
    mover: Mover,
    /// The version of the table at the first `reconcile`, which compares it with the placement's `emptied_in`.
    created_in_version: Option<u64>,
    /// The messages that `finish` will return.
    outbox: Vec<Outgoing>,
}

/// Adapts a node's configuration to one shard of a partitioned cluster.
pub(crate) fn configure(config: &mut Config, layout: Layout, shard: ShardId) {
    config.shard = shard;
    // A data shard enters strong mode only through its driver (see `mover`). An empty replica must never begin a log by
    // itself.
    config.starts_strong = shard == CONTROL;
    if shard != CONTROL {
        // Limit the voters to the largest odd number up to the replica count. Without the limit, a shard with 2
        // replicas could get 3 voters during a move, and would keep 2 of them afterwards. Two voters tolerate no
        // failure.
        config.voters = config.voters.min((layout.replicas() - 1) | 1);
        // Never bootstrap a log alone.
        config.alone_after = None;
        // `hesitates` is the wait after a start: requests are delayed briefly, until a peer has reported the mode.
        config.hesitates = (layout.replicas() > 1).then_some(HESITATION);
        config.seed = config.seed.wrapping_add(u64::from(shard.0) + 1);
    }
}

impl ReplicaContext<'_> {
    /// Submits a request to the shard, and returns its reply if that is immediate. A later reply is ignored.
    pub(super) fn request(&mut self, request: Request<'_>) -> Option<Reply> {
        self.shard.handle(self.now, Input::Request(Token::default(), request), self.output);
        self.output.reply.pop_if(|(token, _)| *token == Token::default()).map(|(_, reply)| reply)
    }

    fn handle_input(&mut self, input: Input<'_>) {
        self.shard.handle(self.now, input, self.output);
    }
}

impl ReplicaAgent {
    /// An agent for a node with these `links`. `seed` is random.
    pub(crate) fn new(layout: Layout, links: BTreeMap<NodeId, Duration>, seed: u64) -> Self {
        let (executor, mover) = (BatchExecutor::new(layout, seed), Mover::new(seed));
        Self {
            links,
            peers: BTreeSet::new(),
            executor,
            mover,
            created_in_version: None,
            outbox: Vec::new(),
        }
    }

    /// Whether the table lets this replica take requests.
    pub(crate) fn is_serving(&self) -> bool {
        self.executor.is_serving
    }

    /// Whether the node's clients may use the shard directly, instead of sending a batch of requests through the
    /// shard's route. That [route](super::route::Route::is_local) must allow it too.
    #[inline]
    pub(crate) fn serves_directly(&self, shard: &Shard) -> bool {
        shard.is_local() && self.executor.decline_reason(shard, shard.config().node, None).is_none()
    }

    /// Handles a link change or a routed message. A linked node that is not a peer of this replica can still route
    /// requests to it, so the shard learns of that link through `on_router_link`.
    pub(crate) fn handle(&mut self, cx: &mut ReplicaContext<'_>, event: Event) {
        match event {
            Event::LinkUp(peer, round_trip) => {
                self.links.insert(peer, round_trip);
                if self.peers.contains(&peer) {
                    cx.handle_input(Input::PeerUp(peer, round_trip));
                } else {
                    cx.shard.on_router_link(cx.now, peer, true, cx.output);
                }
            }
            Event::LinkDown(peer) => {
                if self.links.remove(&peer).is_some() && self.peers.contains(&peer) {
                    cx.handle_input(Input::PeerDown(peer));
                } else {
                    cx.shard.on_router_link(cx.now, peer, false, cx.output);
                }
            }
            Event::Message(from, Message::Batch(batch)) => {
                self.executor.receive(cx, from, batch, &mut self.outbox)
            }
            Event::Message(from, Message::Check { id, epoch, vector }) => {
                if confirm::can_confirm(cx.shard, epoch, &vector) {
                    self.outbox.push(Outgoing { to: from, message: Message::Confirmed { id } });
                }
            }
            Event::Message(from, Message::Confirmed { id }) => {
                self.mover.confirmation.on_confirmed(from, id)
            }
            Event::Message(_, Message::Replies { .. } | Message::Declined { .. }) => {}
        }
    }

    /// Brings the replica in line with the placement table, and says whether the node should keep it.
    ///
    /// `draft` is the node's working copy of the table, which all its replicas edit in one pass. This replica records
    /// its progress there, such as a change of its role.
    pub(crate) fn reconcile(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        draft: &mut Draft,
    ) -> ReplicaDisposition {
        let me = cx.shard.config().node;
        cx.shard.raise_wire_level(draft.level);
        cx.shard.use_control_clocks(draft.clocks.clone());
        // Tell the shard how many voters it needs before it serves clients. One voter may be missing: with 2 of 3
        // voters, a majority is still 2, so each write gets as many copies as before. `voters_needed_max` lowers the
        // number further if too few nodes are up.
        let voters_needed = cx.shard.config().voters.saturating_sub(1).min(draft.voters_needed_max);
        cx.shard.run_strong(cx.now, StrongInput::RequireVoters(voters_needed), cx.output);
        let placement = draft.table.placement(cx.shard.config().shard);
        draft.own_replica = placement
            .and_then(|it| take_own_replica_state(cx.shard, it))
            .filter(|_| !self.mover.is_done());
        let Some(placement) = placement else { return ReplicaDisposition::Keep };
        let (role, is_in_memory) = (placement.role(me), !cx.shard.state().has_journal());
        let created_in_version = *self.created_in_version.get_or_insert(draft.table.version);
        let was_emptied_since_creation = placement.emptied_in > Some(created_in_version);
        let has_had_log = cx.shard.state().epoch() > Epoch(0);
        // The table has restarted the shard without data since this replica was created. That happens when the nodes of
        // all serving replicas ran in memory and were retired, so that their data counted as lost. This node was
        // retired too, but is in fact still running. Its old log cannot be merged with the shard's new one, so delete
        // this replica.
        if was_emptied_since_creation && is_in_memory && has_had_log {
            let text = "started empty while this node was retired: its old keys are discarded";
            cx.output.events.push(ShardEvent::Notice(Notice::Warning(text.to_owned())));
            return ReplicaDisposition::Delete;
        }
        let driver = placement.serving().find(|node| *node == me || self.links.contains_key(node));
        self.follow_placement(cx, placement, role, driver);
        match role {
            None | Some(Role::Leaving) if self.mover.is_done() => {
                // The hand-over is complete, so the replica can be deleted, unless it has orphans, which exist nowhere
                // else. In that case it only leaves the table, and the node keeps it without peers until its orphans
                // are dismissed.
                if cx.shard.orphans().next().is_none() {
                    return ReplicaDisposition::Delete;
                }
                draft.placement(cx.shard).remove(me);
            }
            // The shard is in service (`is_open`), but the table does not list this replica: its node was retired and
            // has returned. The replica may have writes that no other one has, so list it as leaving, which makes it
            // hand them over.
            None if placement.is_open => draft.placement(cx.shard).set_role(me, Role::Leaving),
            Some(Role::Leaving) if self.executor.is_idle() => {
                self.mover.advance_hand_over(cx, placement, &mut self.outbox)
            }
            None | Some(Role::Leaving) => {}
            // The shard went through a quorum-loss recovery without this replica. A joining replica has only copied
            // data, so delete it. An empty replacement can then join the new generation.
            Some(Role::Joining { .. }) if cx.shard.is_superseded() => {
                return ReplicaDisposition::Delete;
            }
            // No serving replica is left to copy from, and this one is only in memory. Remove it from the placement, so
            // that the shard can restart empty.
            Some(Role::Joining { .. }) if is_in_memory && placement.serving().next().is_none() => {
                draft.placement(cx.shard).remove(me);
                return ReplicaDisposition::Delete;
            }
            Some(Role::Serving | Role::Joining { .. }) => {
                self.mover.cancel_hand_over(cx);
                if driver == Some(me) {
                    self.mover.drive(cx, draft, &mut self.outbox);
                }
            }
        }
        ReplicaDisposition::Keep
    }

    /// Applies the placement: sets whether this replica serves, its peers, the members that must not vote
    /// (`abstaining_nodes`), and the order in which the replicas should be primary.
    fn follow_placement(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        placement: &Placement,
        role: Option<Role>,
        driver: Option<NodeId>,
    ) {
        self.executor.is_serving = placement.is_open && role == Some(Role::Serving);
        // If the table has dropped this replica, keep its peers until the outcomes of its accepted requests have
        // arrived.
        if role.is_some() || self.executor.is_idle() {
            self.set_peers(cx, wanted_peers(cx.shard, placement, driver));
        }
        let abstaining = mover::abstaining_nodes(placement, cx.shard.config().voters);
        cx.shard.set_abstaining(cx.now, abstaining, cx.output);
        let primary_preference =
            Vec::from_iter(placement.serving().filter(|_| placement.is_at_rest()));
        cx.shard.run_strong(cx.now, StrongInput::PreferPrimaries(&primary_preference), cx.output);
    }

    /// Completes the shard's output, in place of [`Shard::finish`], and returns the messages to send.
    pub(crate) fn finish(&mut self, cx: &mut ReplicaContext<'_>) -> Vec<Outgoing> {
        self.executor.retry_waiting_batches(cx, &mut self.outbox);
        cx.shard.finish(cx.now, cx.output);
        self.executor.collect_outcomes(cx, &mut self.outbox);
        std::mem::take(&mut self.outbox)
    }

    /// Replaces the shard's peers. Of those that have a link, reports the new ones to the shard as up, and the former
    /// ones as down.
    fn set_peers(&mut self, cx: &mut ReplicaContext<'_>, peers: BTreeSet<NodeId>) {
        for peer in peers.symmetric_difference(&self.peers) {
            match self.links.get(peer) {
                Some(round_trip) if peers.contains(peer) => {
                    cx.handle_input(Input::PeerUp(*peer, *round_trip))
                }
                Some(_) => cx.handle_input(Input::PeerDown(*peer)),
                None => {}
            }
        }
        self.peers = peers;
    }
}

/// Returns what the node's route needs to know about its local replica, or `None` if the replica has no usable writes.
///
/// If the replica had late writes and has just resumed serving, this also takes the dots of those writes from the shard
/// (`resumed_late_dots`). The route then sends this node's clients only to replicas that have those dots.
fn take_own_replica_state(shard: &mut Shard, placement: &Placement) -> Option<OwnReplica> {
    // A replica that does not serve may have been away, and missed a mode switch. The node's table may be too old to
    // show the switch. So such a replica reports its epoch only after a handshake with a serving one, or once it has
    // begun to leave the roster.
    let has_handshake = |node| {
        shard
            .gossip()
            .peers()
            .live(node)
            .is_some_and(|link| link.accepts_writes || link.sends_writes)
    };
    let is_returning = placement.role(shard.config().node) != Some(Role::Serving)
        && !shard.roster().is_leaving()
        && !placement.serving().any(has_handshake);
    let is_epoch_uncertain = is_returning
        || shard.service() == ServiceState::Wait(Wait::UnknownMode)
        || shard.hard_state().has_late_writes;
    let has_usable_writes = shard.store().has_data() && !shard.is_superseded();
    has_usable_writes.then(|| OwnReplica {
        epoch: (!is_epoch_uncertain).then(|| shard.state().epoch()),
        resumed_late_dots: shard.take_resumed_late_dots(),
    })
}

/// Returns the other members that a replica should replicate with.
fn wanted_peers(shard: &Shard, placement: &Placement, driver: Option<NodeId>) -> BTreeSet<NodeId> {
    let me = shard.config().node;
    // A replica cannot vouch for its data if part of its journal is lost, or while it resyncs.
    let cannot_vouch = !shard.state().may(Duty::Vouch);
    // A delta is arriving (`progress`), or one has arrived completely (`deltas_filled`).
    let has_copy_begun = shard.progress().is_some() || shard.counters().deltas_filled > 0;
    let others = placement.members.iter().filter(|(node, _)| *node != me);
    match placement.role(me) {
        None => BTreeSet::new(),
        // A new replica lacks everything. If it linked with all members, each of them would start a delta of all data,
        // and send its first chunk. So it replicates only with the driver until the copy has begun. A voter is exempt,
        // because it must reach a majority.
        Some(Role::Joining { .. })
            if !has_copy_begun && !shard.is_voter(me) && !cannot_vouch && driver.is_some() =>
        {
            driver.into_iter().collect()
        }
        // A replica that cannot vouch resyncs from one of its peers. That peer should not be a joining replica, which
        // may still be empty. So leave out the joining replicas while another replica serves.
        Some(_) if cannot_vouch && placement.serving().any(|node| node != me) => others
            .filter(|(_, role)| !matches!(role, Role::Joining { .. }))
            .map(|(node, _)| *node)
            .collect(),
        Some(_) => others.map(|(node, _)| *node).collect(),
    }
}
