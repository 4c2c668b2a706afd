//! A *host*: one running simulated node. It stands in for the server: it passes inputs to its replicas, and makes
//! replies and messages wait for a sync of the journal where the server would.
//!
//! Without a shard layout (`--shards`) the node has one replica, its *home* replica, which takes all requests. With a
//! layout the home replica is the control shard, and the module `partition` adds the data replicas and the routes to
//! all shards. Some simulations have a fixed placement table, and no control shard.
//!
//! Every output is processed in the server's order: append, send, emit events, reply, set the timer.
//!
//! A journal *position* is a number of frames on the node's `Disk`. A reply or message that needs a sync is *deferred*
//! until the disk is durable up to its position. One that needs no sync is deferred too, with position 0, and goes out
//! at the end of the current *step*, in which the simulator passes one input to this node.

mod connection;
mod partition;

use crate::protocol::shard::copies::Copies;
use crate::protocol::transfer::Transfers;
use crate::protocol::transfer::stripes::STRIPES_MAX;
use crate::protocol::wire::outcome::{Outcome, Token};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use super::defect::Defect;
use super::disk::{Disk, SYNC_INTERVAL};
use super::plan::{ClientRequest, Plan, id_of};
use super::requests::{ClientReply, Command, ReplyFormat};
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::cluster::message::Outgoing;
use crate::protocol::cluster::replica::{ReplicaAgent, ReplicaContext, configure};
use crate::protocol::cluster::template::empty_shard;
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::roster::Site;
use crate::protocol::lifecycle::startup::Launch;
use crate::protocol::model::config::{Config, Durability, HESITATION, VOTERS_DEFAULT};
use crate::protocol::model::id::{NodeId, Origin, ShardId};
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::shard::narration::recording::Recording;
use crate::protocol::shard::recovery::Recovery;
use crate::protocol::strong::SwitchOrder;
use crate::protocol::wire::boundary::{Input, Output, Reply, Request};
use crate::protocol::wire::event::Event;
use crate::protocol::wire::level::Levels;
use connection::Connection;
use partition::Partition;
pub(super) use partition::PlacementReport;

/// The in-memory state of a node, which is lost when it stops.
pub(super) struct Host {
    node_index: usize,
    seed: u64,
    incarnation: u64,
    rng: fastrand::Rng,
    /// Sorted by shard id, so the home replica is the last.
    replicas: Vec<Replica>,
    /// Present only with a shard layout.
    partition: Option<Box<Partition>>,
    /// How to decode the reply to each pending command, by the token that pairs the command with its reply.
    pending_commands: BTreeMap<Token, ReplyFormat>,
    /// The client connections whose next command must wait for the replies to earlier ones.
    connections: Vec<Connection>,
    /// Actions that wait until the journal is durable up to a position, as (position, shard, action).
    deferred: Vec<(usize, ShardId, Deferred)>,
    /// Whether the node is leaving the cluster, and so refuses clients' writes.
    pub(super) is_leaving: bool,
    /// Sends and receives large values.
    pub(super) transfers: Transfers,
    /// The round-trip times that have changed since a replica last heard of them. `HostContext::wake` passes them on.
    changed_round_trips: Vec<(ShardId, NodeId, Duration)>,
    /// Present while `compare` observes the node.
    pub(super) trace: Option<Box<Recording>>,
}

/// A host, borrowed with the context that it needs to handle one input.
pub(super) struct HostContext<'a> {
    pub(super) now: Time,
    pub(super) plan: &'a Plan,
    pub(super) host: &'a mut Host,
    pub(super) disk: &'a mut Disk,
    pub(super) effects: &'a mut Effects,
}

/// What the hosts did in one step. The `World` delivers the messages and completes the syncs, and the checkers read the
/// rest.
#[derive(Default)]
pub(super) struct Effects {
    /// The outputs of all replicas. A reply is listed here at once, even if it must wait for a
    /// sync before it reaches its client.
    pub(super) output: Output,
    /// The node and shard of each event in `output.events`, in the same order.
    pub(super) event_sources: Vec<(usize, ShardId)>,
    /// The messages between a partitioned cluster's routes and replica agents.
    pub(super) routed_messages: Vec<(ShardId, Outgoing)>,
    /// The duration and journal position of each new sync.
    pub(super) syncs: Vec<(Duration, usize)>,
    /// The tokens of the replies that have reached their clients in this step.
    pub(super) delivered_tokens: Vec<Token>,
    /// The decoded form of those replies that answer commands.
    pub(super) client_replies: Vec<(Token, ClientReply)>,
    /// The tokens of those `output.outcomes` that answer a plain `SET`, `MSET` or `DEL`.
    pub(super) plain_writes: Vec<Token>,
    /// The placement tables that were adopted, and the replicas that were deleted.
    pub(super) placement_reports: Vec<PlacementReport>,
}

struct Replica {
    shard: Shard,
    output: Output,
    /// The agent that serves routed requests and carries out moves. Only a data shard of a partitioned cluster has one.
    agent: Option<ReplicaAgent>,
    wake_at: Option<Time>,
    /// The journal position after this replica's last record.
    journal_position: usize,
}

/// An action that waits for a sync of the journal.
enum Deferred {
    /// Tells the shard that the records with this sync token are durable.
    Durable(u64),
    /// Sends a message from a replica's agent.
    Send(Outgoing),
    /// Releases a reply to its client. The decoded form is present if the request was a Redis command.
    Reply(Token, Option<ClientReply>),
    /// Passes on the control shard's outcome for a proposed change of the placement table.
    ProposalOutcome(Token, Outcome),
}

impl Effects {
    /// Clears what the checkers read. The other fields are empty already, because the world takes their contents.
    pub(super) fn clear(&mut self) {
        self.output.clear();
        self.event_sources.clear();
        self.delivered_tokens.clear();
        self.client_replies.clear();
        self.plain_writes.clear();
        self.placement_reports.clear();
    }
}

impl Host {
    /// Creates a host without replicas; see [`HostContext::start`]. `incarnation` is used only if the node has no disk.
    pub(super) fn new(node_index: usize, incarnation: u64, seed: u64) -> Self {
        Self {
            node_index,
            seed,
            incarnation,
            rng: fastrand::Rng::with_seed(!seed),
            replicas: Vec::new(),
            partition: None,
            pending_commands: BTreeMap::new(),
            connections: Vec::new(),
            deferred: Vec::new(),
            is_leaving: false,
            transfers: Transfers::default(),
            changed_round_trips: Vec::new(),
            trace: None,
        }
    }

    pub(super) fn home(&self) -> Option<&Shard> {
        self.replicas.last().map(|replica| &replica.shard)
    }

    pub(super) fn shard(&self, shard: ShardId) -> Option<&Shard> {
        self.replica_index(shard).ok().map(|index| &self.replicas[index].shard)
    }

    /// The replicas that hold clients' keys.
    pub(super) fn data_shards(&self) -> impl Iterator<Item = (ShardId, &Shard)> {
        self.replicas.iter().map(|it| (it.id(), &it.shard)).filter(|(id, _)| *id != CONTROL)
    }

    /// Whether a client waits for the reply to a command.
    pub(super) fn owes_reply(&self) -> bool {
        let is_reply = |(.., it): &(_, _, Deferred)| matches!(it, Deferred::Reply(..));
        !self.pending_commands.is_empty() || self.deferred.iter().any(is_reply)
    }

    /// When [`HostContext::wake`] is due: at a replica's timer, or for the next reconciliation with the placement
    /// table.
    pub(super) fn wake_at(&self) -> Option<Time> {
        let pass_at = self.partition.as_ref().and_then(|partition| partition.next_pass_at);
        self.replicas.iter().filter_map(|replica| replica.wake_at).chain(pass_at).min()
    }

    /// Reads the links' round-trip estimates, and keeps those that differ from a replica's for the next wake-up.
    /// Returns whether there are any.
    pub(super) fn poll_round_trips(&mut self) -> bool {
        let changed = self.replicas.iter().flat_map(|replica| {
            let changed = replica.shard.changed_round_trips(|peer| self.transfers.round_trip(peer));
            changed.into_iter().map(|(peer, time)| (replica.id(), peer, time))
        });
        self.changed_round_trips = changed.collect();
        !self.changed_round_trips.is_empty()
    }

    /// Makes a replica's timer due at once.
    pub(super) fn wake_soon(&mut self, now: Time, shard: ShardId) {
        self.replica(shard).into_iter().for_each(|it| it.wake_at = Some(now));
    }

    /// Returns a shard's index in `replicas`, or as the error the index at which to insert it.
    fn replica_index(&self, shard: ShardId) -> Result<usize, usize> {
        self.replicas.binary_search_by_key(&shard, Replica::id)
    }

    fn replica(&mut self, shard: ShardId) -> Option<&mut Replica> {
        self.replica_index(shard).ok().map(|index| &mut self.replicas[index])
    }
}

impl Replica {
    fn id(&self) -> ShardId {
        self.shard.config().shard
    }

    /// Lets the shard delay its pushes as a server would, and promises to call it again when they are due. A simulated
    /// node takes no CPU time, so it is never busy.
    fn allow_delayed_pushes(&mut self) {
        let expects_input = false;
        self.shard.allow_held_pushes(expects_input, &mut self.output);
    }

    /// Calls `run` with the agent, if there is one. Its `ReplicaContext` argument lends the agent the shard, the output
    /// and the time.
    fn with_agent<T>(
        &mut self,
        now: Time,
        plan: &Plan,
        run: impl FnOnce(&mut ReplicaAgent, &mut ReplicaContext<'_>) -> T,
    ) -> Option<T> {
        let Self { shard, output, agent, .. } = self;
        let wall = plan.wall(super::world::index_of(shard.config().node), now);
        let mut context = ReplicaContext {
            shard,
            output,
            now,
            wall,
            unwritable_reason: None,
            is_stopping: false,
            is_disk_full: false,
            shortage_reason: None,
            awaits_space: false,
        };
        agent.as_mut().map(|agent| run(agent, &mut context))
    }
}

impl HostContext<'_> {
    /// Starts the replicas whose records are in the journal. Then creates, empty, the replicas that the node must have
    /// and still lacks: those that a fixed placement table assigns to it, or without such a table the home replica.
    pub(super) fn start(&mut self) {
        let (plan, id) = (self.plan, id_of(self.host.node_index));
        self.host.partition = plan.layout.map(|layout| Box::new(self.new_partition(layout)));
        let end = self.disk.end();
        // An injected bug, to test the checkers: the disk has lost half of its durable frames.
        #[cfg(test)]
        let end = if plan.disks_lose_synced_frames { end / 2 } else { end };
        for (shard, recovery) in self.disk.recover(end, self.host.seed, |_| true) {
            self.start_replica(shard, Some(recovery));
        }
        let placements = plan.fixed_table.iter().flat_map(|stored| stored.table.placements());
        let assigned_shards =
            placements.filter(|(_, it)| it.role(id).is_some()).map(|(shard, _)| shard);
        for shard in assigned_shards.chain(plan.fixed_table.is_none().then(|| self.home_shard())) {
            if self.host.shard(shard).is_none() {
                self.start_replica(shard, None);
            }
        }
        // Each replica has journaled its new incarnation. The server syncs those records before it connects to peers.
        self.disk.complete_sync(self.disk.end());
    }

    /// Shuts down gracefully: journals the shutdown and syncs.
    pub(super) fn shut_down(&mut self) {
        for index in 0..self.host.replicas.len() {
            let replica = &mut self.host.replicas[index];
            replica.shard.end(&mut replica.output);
            let shard = replica.id();
            self.process_output(shard);
        }
        self.disk.complete_sync(self.disk.end());
    }

    /// Runs whatever is due: reports changed round trips, fires the replicas' timers, and reconciles the node with the
    /// placement table.
    pub(super) fn wake(&mut self) {
        for (shard, peer, round_trip) in std::mem::take(&mut self.host.changed_round_trips) {
            // A repeated `PeerUp` updates the round trip of a link that is up.
            if self.host.shard(shard).is_some_and(|replica| replica.peers().any(|it| it == peer)) {
                self.input(shard, Input::PeerUp(peer, round_trip));
            }
        }
        let now = self.now;
        let is_due = |at: Option<Time>| at.is_some_and(|at| at <= now);
        for index in 0..self.host.replicas.len() {
            let replica = &self.host.replicas[index];
            // `speaks_at` is when the replica's delayed pushes are due. Processing the output sends them. Otherwise the
            // replica gets a `Wake` if its timer is due, and on an unpartitioned node in any case.
            if is_due(replica.shard.speaks_at()) {
                self.process_output(replica.id());
            } else if is_due(replica.wake_at) || self.host.partition.is_none() {
                self.input(replica.id(), Input::Wake(self.plan.wall(self.host.node_index, now)));
            }
        }
        if self.host.partition.as_ref().is_some_and(|partition| is_due(partition.next_pass_at)) {
            self.reconcile_pass();
        }
    }

    /// Handles a link that has come up with this round-trip time, or has gone down (`None`).
    pub(super) fn on_link_change(&mut self, peer: usize, round_trip: Option<Duration>) {
        let peer = id_of(peer);
        match round_trip {
            Some(round_trip) => {
                self.host.transfers.link_up(peer, self.plan.link_properties(round_trip))
            }
            None => self.host.transfers.link_down(peer),
        }
        let input = round_trip.map_or(Input::PeerDown(peer), |it| Input::PeerUp(peer, it));
        self.input(self.home_shard(), input);
        if self.host.partition.is_some() {
            self.apply_link_change(peer, round_trip);
        }
    }

    /// Treats the links to all of `ids` as up and past their handshakes. This keeps the start of a large cluster cheap.
    pub(super) fn assume_links(&mut self, ids: Arc<Vec<NodeId>>, round_trip: Duration) {
        // `transfers` normally learns of a link only when this node first sends a large value over it
        // (`World::offer_frame`). But the receivers of a striped value also forward its stripes to each other, perhaps
        // before they have sent any value, so they must know their links from the start. A value for more than
        // `STRIPES_MAX` receivers is never striped, so a larger cluster can skip this.
        if ids.len() <= STRIPES_MAX + 1 {
            for peer in ids.iter().filter(|it| **it != id_of(self.host.node_index)) {
                self.host.transfers.assume_old_link(*peer, self.plan.link_properties(round_trip));
            }
        }
        if let Some(Replica { shard, .. }) = self.host.replicas.last_mut() {
            shard.assume_links(ids, round_trip);
        }
        self.process_output(self.home_shard());
    }

    /// Passes an input to a shard, if this node holds it.
    pub(super) fn input(&mut self, shard: ShardId, handle_input: Input<'_>) {
        if let Some(trace) = &mut self.host.trace
            && let Input::Message(from, envelope) = &handle_input
        {
            trace.record_received(self.now, *from, &envelope.message);
        }
        let Some(replica) = self.host.replica(shard) else { return };
        replica.shard.handle(self.now, handle_input, &mut replica.output);
        self.process_output(shard);
    }

    /// Makes a replica ask its peers whether they hold the writes that `copies` waits for.
    pub(super) fn request_copies(&mut self, shard: ShardId, copies: &mut Copies) {
        let Some(replica) = self.host.replica(shard) else { return };
        copies.query_peers(&mut replica.shard, self.now, &mut replica.output);
        self.process_output(shard);
    }

    /// Sends a request to the home replica and ignores its reply.
    pub(super) fn request_without_reply(&mut self, request: Request<'_>) {
        self.input(self.home_shard(), Input::Request(Token(u64::MAX), request));
    }

    /// Submits a plan's requests to an unpartitioned node, all at once. They may execute out of order.
    /// `HostContext::submit`, in contrast, keeps a connection's order by making commands wait for earlier replies.
    pub(super) fn submit_unordered(&mut self, pipeline: &[(Token, ClientRequest)]) {
        for (token, request) in pipeline {
            let Some(Replica { shard, output, .. }) = self.host.replicas.last_mut() else { return };
            let (now, dot) = (self.now, last_dot(shard));
            let mut submit = |request: Request<'_>| {
                shard.handle(now, Input::Request(*token, request), output);
            };
            match request {
                // Asks the peer whether it holds everything that this node has written so far.
                ClientRequest::Ask(peer) => submit(Request::Ask { peer: id_of(*peer), dot }),
                ClientRequest::Switch { to, without } => {
                    let without = without.iter().map(|node| id_of(*node)).collect();
                    submit(Request::Switch(&SwitchOrder { without, ..SwitchOrder::to(*to) }));
                }
                request => self.execute_alone(*token, &Command::from_request(request)),
            }
        }
        self.finish_pipeline();
    }

    /// Runs the deferred actions whose records are now durable, including any that those actions add. Then starts the
    /// periodic sync, unless a sync is running.
    pub(super) fn run_deferred(&mut self) {
        let durable = self.disk.durable_end();
        while let Some(index) =
            self.host.deferred.iter().position(|(position, ..)| *position <= durable)
        {
            match self.host.deferred.remove(index) {
                (_, shard, Deferred::Durable(token)) => self.input(shard, Input::Durable(token)),
                (_, shard, Deferred::Send(outgoing)) => self.send_routed(shard, outgoing),
                (_, _, Deferred::Reply(token, client_reply)) => {
                    self.effects.delivered_tokens.push(token);
                    self.effects
                        .client_replies
                        .extend(client_reply.map(|client_reply| (token, client_reply)));
                    self.resume_connection(token);
                }
                (_, _, Deferred::ProposalOutcome(token, outcome)) => {
                    self.on_proposal_outcome(token, &outcome)
                }
            }
        }
        if !self.disk.is_syncing() {
            self.effects.syncs.extend(self.disk.start_sync(SYNC_INTERVAL, &mut self.host.rng));
        }
    }

    fn home_shard(&self) -> ShardId {
        if self.plan.layout.is_some() { CONTROL } else { ShardId(0) }
    }

    /// Returns the configuration of this node's replica of `shard`.
    fn config(&self, shard: ShardId) -> Config {
        let (settings, Host { node_index, seed, incarnation, .. }) =
            (&self.plan.settings, &*self.host);
        let id = id_of(*node_index);
        let mut config = Config {
            strategy: settings.strategy,
            eager: settings.eager,
            interval: settings.interval,
            fanout: settings.fanout,
            relay_window: settings.relay_window,
            delta_bytes_max: settings.delta_bytes_max,
            roster: settings.roster,
            retire_after: settings.retire_after,
            incarnation: *incarnation,
            durability: settings.durability,
            starts_strong: settings.strong.is_some_and(|strong| strong.starts)
                || self.home_consistency_flag() == Some(Mode::Strong),
            voters: settings.strong.map_or(VOTERS_DEFAULT, |strong| strong.voters),
            // `hesitates` is the start-up wait. If the cluster may be in strong mode, a node with peers delays requests
            // after its start, for at most this long, to learn the mode.
            hesitates: settings.strong.filter(|_| self.plan.nodes > 1).map(|_| HESITATION),
            // `trace` emits an event for each write that becomes visible. With a layout only `compare` needs those
            // events, and only `compare` sets an overlay.
            trace: self.plan.layout.is_none() || self.plan.overlay.is_some(),
            hash_seed: *seed,
            ..Config::new(id, Origin::of(id, *incarnation), *seed)
        };
        if self.plan.has_startup {
            // Each node needs its own name, because a starting node replaces an absent member that has the same name.
            config.name = format!("n{}", node_index + 1);
        }
        if let Some(layout) = self.plan.layout {
            let has_peers = self.plan.initial_members > 1 || *node_index > 0;
            // A node without peers begins strong mode alone, at once. Any other node never does.
            config.alone_after = (!has_peers).then_some(Duration::ZERO);
            config.hesitates = has_peers.then_some(HESITATION);
            configure(&mut config, layout, shard);
        }
        config
    }

    /// Returns the `--consistency` flag for the home replica. It is `None` in a partitioned cluster, where the node's
    /// agent applies the flag.
    fn home_consistency_flag(&self) -> Option<Mode> {
        self.plan.consistency_flag.filter(|_| self.plan.layout.is_none())
    }

    /// Returns the start-up parameters of the home replica.
    fn launch_parameters(&mut self) -> Launch {
        let node_index = self.host.node_index;
        // 10.0.0.1, 10.0.0.2, and so on.
        let address = (Ipv4Addr::from_bits(0x0a00_0001 + node_index as u32), 7400).into();
        Launch {
            site: Site { address, directory: self.plan.has_disks().then_some(node_index as u64) },
            started_at: None,
            referral: None,
            consistency_flag: self.home_consistency_flag(),
            initial_voter_count: self.plan.layout.map(|layout| layout.replicas()),
            is_data_shard: false,
            fold_interval: self.plan.fold_interval,
            backlog_size: self.plan.backlog_size,
            dialect: None,
            entropy: std::array::from_fn(|_| self.host.rng.u8(..)),
        }
    }

    fn supported_levels(&self) -> Levels {
        Levels::simulated(self.plan.level)
    }

    /// Starts a replica from its records, or empty.
    fn start_replica(&mut self, id: ShardId, recovery: Option<Recovery>) {
        let (config, random, launch) =
            (self.config(id), self.host.rng.u32(..), self.launch_parameters());
        let (mut shard, mut output) = match recovery {
            None => empty_shard(config, self.plan.has_disks(), random),
            Some(recovery) => {
                let (shard, append) = recovery.into_shard(config, random);
                (shard, Output { append, ..Output::default() })
            }
        };
        shard.use_transfers(&self.host.transfers);
        shard.enable_loss_records();
        let mut agent = None;
        if let Some(partition) = self.host.partition.as_ref().filter(|_| id != CONTROL) {
            partition.template.launch(self.now, &mut shard, launch.entropy, &mut output);
            agent = Some(partition.template.agent(&partition.links, self.host.rng.u64(..)));
        } else {
            shard.use_clock(self.plan.clock);
            shard.support_levels(self.supported_levels());
            if self.plan.has_startup {
                shard.launch(self.now, launch, &mut output)
            } else {
                shard.raise_wire_level(self.plan.level)
            }
        }
        if let Some(overlay) = self.plan.overlay.as_ref().filter(|_| id != CONTROL) {
            shard.use_overlay(overlay.clone());
        }
        #[cfg(test)]
        let shard = shard.with_injected_bug(self.plan.injected_bug);
        if self.plan.has_disks() {
            self.disk.append(id, &output.append);
        }
        output.clear();
        // A replica needs a timer from the beginning only if it goes through start-up or may use strong mode. Otherwise
        // it has nothing to do before its first link.
        let needs_timer = self.plan.has_startup || self.plan.settings.strong.is_some();
        let (wake_at, journal_position) = (needs_timer.then_some(self.now), self.disk.end());
        let index = self.host.replica_index(id).unwrap_or_else(|index| index);
        self.host
            .replicas
            .insert(index, Replica { shard, output, agent, wake_at, journal_position });
    }

    /// Passes a task's outcome on to its client once the journal is durable up to `position`.
    fn queue_outcome(
        &mut self,
        position: usize,
        shard: ShardId,
        token: Token,
        mut outcome: Outcome,
    ) {
        let format = self.host.pending_commands.remove(&token);
        let client_reply = format.map(|format| format.decode(&mut outcome));
        self.effects.plain_writes.extend(format.filter(|it| it.is_plain_write).map(|_| token));
        self.effects.output.outcomes.push((token, outcome));
        self.host.deferred.push((position, shard, Deferred::Reply(token, client_reply)));
    }

    /// Carries out a replica's output. Appends its records, starts a sync if something needs one, and moves its
    /// messages and events to `effects`. Its replies and its agent's messages are deferred.
    fn process_output(&mut self, shard: ShardId) {
        let (now, plan) = (self.now, self.plan);
        let Ok(index) = self.host.replica_index(shard) else { return };
        let replica = &mut self.host.replicas[index];
        let agent_messages =
            replica.with_agent(now, plan, ReplicaAgent::finish).unwrap_or_else(|| {
                replica.shard.finish(now, &mut replica.output);
                Vec::new()
            });
        let Output { append, send, packets, events, reply, outcomes, losses, wake, .. } =
            &mut replica.output;
        // Notices are lines for the server's log, so discard them.
        events.retain(|event| !matches!(event, Event::Notice(_)));
        if let Some(trace) = &mut self.host.trace {
            trace.record_output(now, &replica.shard, events, send);
        }
        replica.wake_at = wake.iter().copied().chain(replica.shard.speaks_at()).min();
        if self.plan.has_disks() && !append.records.is_empty() {
            self.disk.append(shard, append);
            replica.journal_position = self.disk.end();
        }
        // `append.awaited` means that the records include a client's write, and `append.urgent` that they need a
        // sync at once. A `Defect` is an injected bug.
        let replies_await_sync = append.awaited
            && self.plan.settings.durability == Durability::Always
            && !plan.has_defect(Defect::AcknowledgesUnsynced);
        let needs_sync =
            |it: &Outgoing| it.message.needs_sync() && !plan.has_defect(Defect::ConfirmsUnsynced);
        if replies_await_sync || append.urgent || agent_messages.iter().any(needs_sync) {
            self.effects.syncs.extend(self.disk.start_sync(plan.sync_time_max, &mut self.host.rng));
        }
        let position = replica.journal_position;
        let (replies, outcomes) = (std::mem::take(reply), std::mem::take(outcomes));
        // The shard passes a sync token in `tell` if it wants to learn when these records are durable.
        let sync_token = append.tell.filter(|_| self.plan.has_disks());
        self.host
            .deferred
            .extend(sync_token.map(|token| (position, shard, Deferred::Durable(token))));
        self.effects.output.send.append(send);
        self.effects.output.packets.append(packets);
        self.effects.output.losses.append(losses);
        self.effects.event_sources.extend(events.iter().map(|_| (self.host.node_index, shard)));
        self.effects.output.events.append(events);
        self.effects.output.wake = replica.wake_at;
        replica.output.clear();
        let wait_position = if replies_await_sync { position } else { 0 };
        self.dispatch_replies(wait_position, shard, replies, outcomes);
        for outgoing in agent_messages {
            let wait_position = if needs_sync(&outgoing) { position } else { wait_position };
            self.host.deferred.push((wait_position, shard, Deferred::Send(outgoing)));
        }
    }

    /// Passes on a replica's `outcomes`, which answer tasks, once the journal is durable up to `wait_position`. The
    /// control shard's tasks are this node's proposals of a new placement table. All other outcomes go to clients.
    ///
    /// `replies` answer the requests that are not tasks, such as a mode switch. Without a layout they wait like the
    /// outcomes. With a layout, a data replica's replies go into `effects` at once, and the control shard's are
    /// dropped.
    fn dispatch_replies(
        &mut self,
        wait_position: usize,
        shard: ShardId,
        replies: Vec<(Token, Reply)>,
        outcomes: Vec<(Token, Outcome)>,
    ) {
        if self.plan.layout.is_none() {
            let release =
                |(token, _): &(Token, _)| (wait_position, shard, Deferred::Reply(*token, None));
            self.host.deferred.extend(replies.iter().map(release));
        }
        if shard == CONTROL {
            let actions =
                outcomes.into_iter().map(|(token, it)| Deferred::ProposalOutcome(token, it));
            self.host.deferred.extend(actions.map(|action| (wait_position, shard, action)));
        } else {
            self.effects.output.reply.extend(replies);
            for (token, outcome) in outcomes {
                self.queue_outcome(wait_position, shard, token, outcome);
            }
        }
    }
}

/// The last dot that a shard has written under its current origin.
pub(super) fn last_dot(shard: &Shard) -> Option<Dot> {
    let origin = shard.config().origin;
    Some(Dot { origin, seq: shard.vector().origin(origin)?.last() })
}
