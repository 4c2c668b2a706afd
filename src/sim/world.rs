//! The *world*: a simulated cluster in one thread and in virtual time.
//!
//! A world executes a `Plan`, which lists timed *acts*: client requests, faults and operator commands. The caller
//! drives it one step at a time: [`World::next`] advances time to the next event and returns it, and [`World::perform`]
//! executes it. Between the two, checkers can inspect all state.
//!
//! The world owns the clock, the network and one `Machine` for each node. Nodes are identified by their index. A
//! machine has a disk. While it runs it also has a `Host`, the simulated process with its replicas.
//!
//! A world with a *layout* is a partitioned cluster (`--shards`).
//!
//! The same plan gives the same run, step by step, and a shard sees the world only through its inputs.
//!
//! Left out: clock drift, and processing time.

mod traffic;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::disk::Disk;
use super::happening::{Happening, Timer, token};
use super::host::{Effects, Host, HostContext, last_dot};
use super::network::{Network, Sending};
use super::plan::{Act, ID_SHIFT, Plan, id_of};
use super::schedule::{MessageInFlight, Payload, Schedule, Scheduled, to_u32};
use super::sparse::Sparse;
use super::tally::{Count, Tally};
use crate::protocol::model::cell::{CellWrite, Content, Write};
use crate::protocol::model::config::Config;
use crate::protocol::model::id::{NodeId, Origin, ShardId};
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::shard::narration::recording::Note;
use crate::protocol::store::Store;
use crate::protocol::wire::boundary::{Input, Output, Request};
use crate::protocol::wire::message::{Envelope, Message};
use crate::protocol::wire::outcome::Token;

/// With a shard layout, the minimum time from a node's step to its next wake-up, so that one wake-up serves several of
/// its replicas.
const WAKE_INTERVAL_MIN: Duration = Duration::from_micros(20);

/// The act number that stands for `Act::FaultsEnd`, which is not in the plan's list.
const FAULTS_END_ACT: u32 = u32::MAX;

/// Some pauses also stop a node's clocks, as when a virtual machine is suspended. After such a pause the clocks stay
/// behind if it lasted at least this long, and otherwise they catch up. The reason is that the protocol treats a lag of
/// up to 50 ms plus a round trip as clock skew, so it could not be expected to detect a much shorter stop.
pub(super) const CLOCK_STOP_MIN: Duration = Duration::from_millis(200);

/// A message that was handed to the network, kept for the trace.
#[derive(Clone, Debug)]
pub struct Sent {
    /// The receiver.
    pub to: usize,
    /// Whether and when it arrives.
    pub sending: Sending,
    payload: Arc<Payload>,
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("World").field("plan", &self.plan.name).field("now", &self.now).finish()
    }
}

/// A machine: the state of a node that outlives its process.
#[derive(Default)]
pub(super) struct Machine {
    /// The running process; `None` while the node is stopped.
    host: Option<Host>,
    start_count: u32,
    /// The highest `Config::incarnation` that it has used. Without a disk, the next start continues from here.
    last_incarnation: u64,
    pub(super) disk: Disk,
    pub(super) is_paused: bool,
    /// Since when its clocks have been stopped, if they are.
    clocks_stopped_at: Option<Time>,
    /// The time that its clocks have missed in earlier pauses.
    clock_lag: Duration,
    /// Whether it has left or was destroyed, and never starts again.
    is_gone: bool,
    /// Whether it may be dialled: it is a seed node, or has joined the cluster. Two nodes that are neither never
    /// connect to each other, because enough such nodes would bootstrap a cluster of their own.
    pub(super) is_dialable: bool,
    /// The events that arrived while it was paused.
    queued_events: VecDeque<Happening>,
    /// The frames of large-value transfers that arrived while it was paused.
    queued_frames: Vec<MessageInFlight>,
    /// Whether a tick of its large-value transfers is scheduled.
    is_tick_scheduled: bool,
    /// When the host wants its next wake-up.
    wake_at: Option<Time>,
    /// The earliest wake-up that is in the schedule. Entries cannot be cancelled, so it may be obsolete.
    earliest_scheduled_wake: Option<Time>,
    /// For each peer, the number of the connection that this node believes to be up; 0 for none.
    pub(super) believed_connections: Sparse<u32>,
}

/// A cluster in virtual time. See the module's documentation.
pub struct World {
    pub(super) plan: Plan,
    pub(super) now: Time,
    pub(super) schedule: Schedule,
    pub(super) network: Network,
    pub(super) nodes: Vec<Machine>,
    /// The outputs of the last step.
    pub(super) effects: Effects,
    /// Whether the last step's messages are kept in `sent`.
    keeps_sent_messages: bool,
    sent: Vec<Sent>,
    /// Counts the replication messages and transfer frames that were sent.
    tally: Tally,
    /// Counts the messages of a partitioned cluster's routing layer.
    pub(super) routed_tally: Count,
    /// The sender, receiver and size of each frame sent over a link. Recorded only if a caller sets and drains it.
    pub(super) sent_frames: Option<Vec<(usize, usize, usize)>>,
    #[cfg(test)]
    pub(super) tamper: Option<Tamper>,
}

/// A test hook that modifies a message as it is sent, or drops it by returning `false`. It gets the sender's shard and
/// the first receiver.
#[cfg(test)]
pub(super) type Tamper = Box<dyn FnMut(&Shard, usize, &mut Envelope) -> bool>;

impl Sent {
    /// Whether both are copies of one message with several receivers.
    pub(crate) fn is_same_message(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.payload, &other.payload)
    }

    /// The message.
    pub fn message(&self) -> &Message {
        &self.payload.envelope.message
    }

    /// How many bytes it takes.
    pub fn bytes(&self) -> usize {
        self.payload.bytes
    }
}

impl Machine {
    pub(super) fn is_up(&self) -> bool {
        self.host.is_some()
    }

    /// Ends a pause. If the clocks were stopped for long enough, they stay behind by that time. Returns whether the
    /// node was paused.
    fn unpause(&mut self, now: Time) -> bool {
        let missed = self.clocks_stopped_at.take().map(|at| now.since(at));
        self.clock_lag += missed.filter(|it| *it >= CLOCK_STOP_MIN).unwrap_or_default();
        std::mem::take(&mut self.is_paused)
    }
}

impl World {
    /// Creates the plan's initial world, in which every node is up. The first steps connect each node to every other.
    ///
    /// With a shard layout, the cluster has to form first, so the caller starts the plan's timeline with `begin_load`.
    /// `keeps_sent_messages` keeps the messages of the last step for [`World::sent`].
    pub fn new(plan: Plan, keeps_sent_messages: bool) -> Self {
        let nodes = (0..plan.nodes)
            .map(|node| Machine { is_dialable: node < plan.seed_nodes, ..Machine::default() });
        let mut world = Self {
            now: Time::START,
            schedule: Schedule::new(),
            network: Network::new(&plan, fastrand::Rng::with_seed(plan.seed).fork()),
            nodes: nodes.collect(),
            effects: Effects::default(),
            keeps_sent_messages,
            sent: Vec::new(),
            tally: Tally::default(),
            routed_tally: Count::default(),
            sent_frames: None,
            plan,
            #[cfg(test)]
            tamper: None,
        };
        let initial_members = world.plan.initial_members;
        if world.plan.layout.is_some() {
            (0..initial_members).for_each(|node| world.restart(node));
            return world;
        }
        world.begin_load(world.plan.warm_up);
        (0..initial_members).for_each(|node| world.start(node));
        if let Some(round_trip) = world.plan.assumed_round_trip {
            world.assume_links(round_trip);
            return world;
        }
        for one in 0..initial_members {
            for other in one + 1..initial_members {
                world.schedule.push(Time::START, Scheduled::Connect(to_u32(one), to_u32(other)));
            }
        }
        world
    }

    /// Returns the virtual time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Returns the run's plan.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns a node's home replica, if the node is up: its only shard, or with a layout its control shard.
    pub fn shard(&self, node: usize) -> Option<&Shard> {
        self.host(node)?.home()
    }

    /// Returns the index and the home replica of each node that is up.
    pub fn shards(&self) -> impl Iterator<Item = (usize, &Shard)> {
        self.hosts().filter_map(|(node, host)| Some((node, host.home()?)))
    }

    /// Whether a node is paused.
    pub(crate) fn is_paused(&self, node: usize) -> bool {
        self.nodes[node].is_paused
    }

    /// Returns the replies and events of the last step, without its messages.
    pub fn output(&self) -> &Output {
        &self.effects.output
    }

    /// Returns the tokens of the requests whose replies went out to clients in the last step.
    pub fn released(&self) -> &[Token] {
        &self.effects.delivered_tokens
    }

    /// Returns the replication messages of the last step, if the world was created to keep them.
    pub fn sent(&self) -> &[Sent] {
        &self.sent
    }

    /// Returns the counts of messages and bytes sent.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Resets the message counts to zero.
    pub(crate) fn reset_tally(&mut self) {
        (self.tally, self.routed_tally) = Default::default();
    }

    /// Whether all nodes are up and have the same version vector and fingerprint, and none is resyncing.
    pub(crate) fn is_converged(&self) -> bool {
        let mut summaries = self.shards().map(|(_, shard)| shard.summary());
        let first = summaries.next();
        let are_all_ready = self.nodes.iter().all(Machine::is_up)
            && self.shards().all(|(_, shard)| !shard.is_resyncing());
        are_all_ready && summaries.all(|summary| Some(summary) == first)
    }

    /// Whether every running node has dropped all its tombstones and keys with a TTL. A node that keeps a backlog is
    /// exempt.
    pub(crate) fn has_collected(&self) -> bool {
        let uncollected = |store: &Store| store.tombstones() + store.keys_with_deadline();
        self.shards().all(|(_, shard)| uncollected(shard.store()) == 0 || keeps_backlog(shard))
    }

    /// The id of a node.
    pub fn id(&self, node: usize) -> NodeId {
        id_of(node)
    }

    /// The node of an id.
    pub fn node(&self, id: NodeId) -> usize {
        index_of(id)
    }

    /// How often a node has started.
    pub fn incarnation(&self, node: usize) -> u32 {
        self.nodes[node].start_count
    }

    /// Advances to the next event at or before `end`, and returns it. If there is none, advances to `end` and returns
    /// `None`.
    pub fn next(&mut self, end: Time) -> Option<Happening> {
        while let Some((at, entry)) = self.schedule.pop_until(end) {
            self.now = self.now.max(at);
            if let Some(event) = self.process_entry(entry) {
                return Some(event);
            }
        }
        self.now = self.now.max(end);
        None
    }

    /// Executes an event that [`World::next`] returned.
    pub fn perform(&mut self, happening: Happening) {
        self.begin_step();
        match happening {
            Happening::Act(act) => self.act(act),
            Happening::Requests { node, requests } => {
                self.with_host(node, |host| host.submit_unordered(&requests));
            }
            Happening::Message { from, to, envelope } => self.with_host(to, |host| {
                host.input(envelope.shard, Input::Message(id_of(from), envelope));
            }),
            Happening::Routed { from, to, frame } => {
                self.with_host(to, |host| host.receive_routed(from, &frame))
            }
            Happening::Timer(_) => {}
            Happening::PeerUp { node, peer } => {
                let round_trip = self.network.round_trip(node, peer);
                self.with_host(node, |host| host.on_link_change(peer, Some(round_trip)));
            }
            Happening::PeerDown { node, peer } => {
                self.with_host(node, |host| host.on_link_change(peer, None))
            }
            Happening::Wake { node } => self.with_host(node, |host| host.wake()),
            Happening::Synced { node, frames } => {
                self.with_host(node, |host| host.disk.complete_sync(frames));
            }
        }
    }

    /// Returns the dot of the last cell that a node has written under its current origin.
    pub(crate) fn last_dot(&self, node: usize) -> Option<Dot> {
        last_dot(self.shard(node)?)
    }

    /// How many frames (appended groups of records) a node's journal has; after a crash, how many are left.
    pub fn frames(&self, node: usize) -> usize {
        self.nodes[node].disk.end()
    }

    /// Whether nodes have disks.
    pub(crate) fn has_disks(&self) -> bool {
        self.plan.has_disks()
    }

    pub(super) fn host(&self, node: usize) -> Option<&Host> {
        self.nodes[node].host.as_ref()
    }

    /// The running nodes.
    pub(super) fn hosts(&self) -> impl Iterator<Item = (usize, &Host)> {
        (0..self.nodes.len()).filter_map(|node| Some((node, self.host(node)?)))
    }

    /// Returns the time on a node's monotonic clock, from which its wall clock is derived.
    pub(super) fn monotonic_time(&self, node: usize) -> Time {
        let Machine { clocks_stopped_at, clock_lag, .. } = self.nodes[node];
        Time::START + clocks_stopped_at.unwrap_or(self.now).since(Time::START + clock_lag)
    }

    /// Whether a node runs and is not paused.
    pub(super) fn is_responsive(&self, node: usize) -> bool {
        self.nodes[node].is_up() && !self.is_paused(node)
    }

    /// Whether any running node owes a client a reply.
    pub(super) fn owes_reply(&self) -> bool {
        self.hosts().any(|(_, host)| host.owes_reply())
    }

    /// Whether a node is up, and has not restarted since its start number `incarnation`.
    pub(super) fn is_same_incarnation(&self, node: usize, incarnation: u32) -> bool {
        self.nodes[node].is_up() && self.incarnation(node) == incarnation
    }

    pub(super) fn is_gone(&self, node: usize) -> bool {
        self.nodes[node].is_gone
    }

    /// A random responsive node.
    pub(super) fn random_responsive_node(&mut self, except: Option<usize>) -> Option<usize> {
        let candidates =
            (0..self.nodes.len()).filter(|it| self.is_responsive(*it) && Some(*it) != except);
        let candidates: Vec<_> = candidates.collect();
        self.network.rng().choice(candidates)
    }

    /// Returns the replica that a machine would recover if it lost the unsynced end of its journal now.
    pub(super) fn durable_copy(&self, node: usize, shard: ShardId) -> Option<Shard> {
        let (disk, id) = (&self.nodes[node].disk, id_of(node));
        // The copy is only inspected, so its seeds and its origin do not matter.
        let recovery = disk.recover(disk.durable_end(), 0, |it| it == shard).remove(&shard)?;
        let (replica, _) = recovery.into_shard(Config::new(id, Origin::of(id, 1), 0), 0);
        Some(replica)
    }

    /// Schedules the plan's acts, the changes of link delays, and the end of the faults. Their times count from the end
    /// of the warm-up, which lasts for `warm_up` from the world's start.
    pub(super) fn begin_load(&mut self, warm_up: Duration) {
        self.plan.warm_up = warm_up;
        let begin = Time::START + warm_up;
        self.schedule.push(begin, Scheduled::EndWarmUp);
        for (act_index, (at, _)) in self.plan.acts.iter().enumerate() {
            self.schedule.push(begin + *at, Scheduled::Act(to_u32(act_index)));
        }
        for (at, node, delay) in &self.plan.delay_changes {
            self.schedule.push(begin + *at, Scheduled::SetDelay(to_u32(*node), *delay));
        }
        self.schedule.push(self.faults_end(), Scheduled::Act(FAULTS_END_ACT));
    }

    /// Returns the virtual time at which all faults end.
    pub(super) fn faults_end(&self) -> Time {
        Time::START + self.plan.warm_up + self.plan.faults_end
    }

    /// Adds an act to the plan while it runs.
    pub(super) fn add_act(&mut self, at: Time, act: Act) {
        self.schedule.push(at, Scheduled::Act(to_u32(self.plan.acts.len())));
        self.plan.acts.push((at.since(Time::START + self.plan.warm_up), act));
    }

    pub(super) fn set_timer(&mut self, at: Time, timer: Timer) {
        self.schedule.push(at, Scheduled::Timer(timer));
    }

    /// Clears the outputs of the last step.
    pub(super) fn begin_step(&mut self) {
        self.effects.clear();
        self.sent.clear();
    }

    /// Runs `action` on a node's host, if the node is up. Then schedules the disk syncs, the messages and the wake-up
    /// that the host has asked for.
    pub(super) fn with_host(&mut self, node: usize, action: impl FnOnce(&mut HostContext<'_>)) {
        let (now, lag) = (self.monotonic_time(node), self.nodes[node].clock_lag);
        let Self { plan, nodes, effects, .. } = self;
        let Machine { host: Some(host), disk, start_count, .. } = &mut nodes[node] else { return };
        let mut context = HostContext { now, plan, host, disk, effects };
        action(&mut context);
        context.run_deferred();
        let wake_delay_min = plan.layout.map_or(Duration::ZERO, |_| WAKE_INTERVAL_MIN);
        // The host's times are on its own clock, which is `lag` behind the world's.
        let wake = host.wake_at().map(|at| at.max(now + wake_delay_min) + lag);
        let incarnation = *start_count;
        for (after, frames) in self.effects.syncs.drain(..) {
            self.schedule.push(
                self.now + after,
                Scheduled::Sync { node: to_u32(node), incarnation, frame_count: frames },
            );
        }
        self.send_all(node);
        self.set_wake(node, wake);
    }

    /// Records when a node wants to wake, and schedules that unless an entry at or before that time exists.
    fn set_wake(&mut self, node: usize, wake: Option<Time>) {
        let machine = &mut self.nodes[node];
        machine.wake_at = wake;
        if let Some(at) = wake
            && machine.earliest_scheduled_wake.is_none_or(|scheduled| at < scheduled)
        {
            machine.earliest_scheduled_wake = Some(at);
            self.schedule.push(at.max(self.now), Scheduled::Wake(to_u32(node)));
        }
    }

    /// Processes a queue entry. Returns the event for the caller, or `None` if the entry is internal or obsolete.
    fn process_entry(&mut self, entry: Scheduled) -> Option<Happening> {
        match entry {
            Scheduled::EndWarmUp => {
                self.end_warm_up();
                None
            }
            Scheduled::Act(FAULTS_END_ACT) => Some(Happening::Act(Act::FaultsEnd)),
            Scheduled::Timer(timer) => Some(Happening::Timer(timer)),
            Scheduled::Act(act_index) => self.planned_event(act_index),
            Scheduled::Deliver(message) => self.deliver(message),
            Scheduled::Resend(resend) => {
                let (to, packets) =
                    (id_of(resend.stream.to as usize), resend.missing_packet_count as u64);
                self.trace(resend.stream.from as usize, |it, now| {
                    it.record(now, || Note::Lost { to, packets })
                });
                self.network.resend(self.now, resend, &mut self.schedule);
                None
            }
            Scheduled::TransfersTick(node) => {
                self.tick_transfers(node as usize);
                None
            }
            Scheduled::SetDelay(node, delay) => {
                self.network.set_delay(node as usize, delay);
                None
            }
            Scheduled::Wake(node) => self.wake_event(node as usize),
            Scheduled::Postponed(event) => self.pass_or_queue(*event),
            Scheduled::Sync { node, incarnation, .. }
                if self.incarnation(node as usize) != incarnation =>
            {
                None
            }
            Scheduled::Sync { node, frame_count: frames, .. } => {
                self.pass_or_queue(Happening::Synced { node: node as usize, frames })
            }
            // The node has stopped since this entry was scheduled, and so has forgotten the connection. Drop the entry.
            // If the node has restarted, it would otherwise get a `PeerUp` for a dead link, and never a matching
            // `PeerDown`.
            Scheduled::PeerUp(node, peer)
                if self.nodes[node as usize].believed_connections[peer as usize] == 0 =>
            {
                None
            }
            Scheduled::PeerUp(node, peer) => {
                let (node, peer) = (node as usize, peer as usize);
                self.pass_or_queue(Happening::PeerUp { node, peer })
            }
            // No timeout fires while the node's clocks are stopped, so try again later.
            Scheduled::PeerDown { node, .. }
                if self.nodes[node as usize].clocks_stopped_at.is_some() =>
            {
                self.schedule.push(self.now + self.plan.detection, entry);
                None
            }
            Scheduled::PeerDown { node, peer, connection } => {
                let (node, peer) = (node as usize, peer as usize);
                let believed_connection = &mut self.nodes[node].believed_connections[peer];
                if *believed_connection != connection {
                    return None;
                }
                *believed_connection = 0;
                self.pass_or_queue(Happening::PeerDown { node, peer })
            }
            Scheduled::ProfileCutChanges(one, other) => {
                self.apply_profile_cuts(one as usize, other as usize);
                None
            }
            Scheduled::ConnectionTimeout { pair: (one, other), since } => {
                let (one, other) = (one as usize, other as usize);
                if self.network.is_stuck_since(one, other, since) {
                    self.lose_connection(one, other);
                }
                None
            }
            Scheduled::Connect(one, other) => {
                self.connect(one as usize, other as usize);
                None
            }
        }
    }

    fn end_warm_up(&mut self) {
        let is_primary = |node: &usize| {
            let status = self.shard(*node).map(Shard::strong_status);
            status.and_then(|status| status.primary) == Some(id_of(*node))
        };
        // A link profile may treat its node 0 specially, for example by cutting it off. The node that is primary when
        // the load begins takes that role.
        self.begin_profile((0..self.nodes.len()).find(is_primary).unwrap_or(0));
    }

    /// Starts the link profile's timeline. The profile's rules for node 0 apply to the node `profile_node_zero`.
    pub(super) fn begin_profile(&mut self, profile_node_zero: usize) {
        self.network.begin_profile(self.now, profile_node_zero);
        self.tally = Tally::default();
        if self.plan.wires.have_cuts() {
            for one in 0..self.nodes.len() {
                (one + 1..self.nodes.len()).for_each(|other| self.apply_profile_cuts(one, other));
            }
        }
    }

    /// Returns the event for the plan's act with this index.
    fn planned_event(&mut self, act_index: u32) -> Option<Happening> {
        let (_, act) = &self.plan.acts[act_index as usize];
        match act {
            Act::Ask { node, requests } => {
                let act = act_index as usize;
                let tokens = (0..).map(|index| token(act, index));
                let requests = tokens.zip(requests.iter().cloned()).collect();
                self.pass_or_queue(Happening::Requests { node: *node, requests })
            }
            // A paused node cannot take an operator's command, so the command is dropped.
            Act::Retire { node, .. }
            | Act::Resync(node)
            | Act::Leave(node)
            | Act::FinishLeave(node)
                if self.nodes[*node].is_paused =>
            {
                None
            }
            act => Some(Happening::Act(act.clone())),
        }
    }

    /// Handles a scheduled wake-up. Returns an event if the node's timer is due. Otherwise the entry was obsolete, and
    /// the time that the node wants is scheduled instead.
    fn wake_event(&mut self, node: usize) -> Option<Happening> {
        let now = self.now;
        let machine = &mut self.nodes[node];
        if machine.earliest_scheduled_wake.is_some_and(|at| at <= now) {
            machine.earliest_scheduled_wake = None;
        }
        match machine.wake_at {
            Some(at) if at <= now => {
                machine.wake_at = None;
                self.pass_or_queue(Happening::Wake { node })
            }
            wake => {
                self.set_wake(node, wake);
                None
            }
        }
    }

    /// Returns the event if its node can handle it now. Queues it at a paused node, and drops it at a stopped one.
    fn pass_or_queue(&mut self, event: Happening) -> Option<Happening> {
        let Some(node) = event.node() else { return Some(event) };
        let machine = &mut self.nodes[node];
        if machine.is_paused {
            machine.queued_events.push_back(event);
            return None;
        }
        machine.is_up().then_some(event)
    }

    /// Executes a fault, a repair or an operator's command.
    fn act(&mut self, perform_act: Act) {
        match perform_act {
            // Clients' requests arrive as `Happening::Requests` instead.
            Act::Ask { .. } => {}
            Act::Cut { from, to, one_way } => {
                for &one in &from {
                    for &other in to.iter().filter(|other| **other != one) {
                        self.network.set_cut(one, other, true);
                        if !one_way {
                            self.network.set_cut(other, one, true);
                        }
                        self.reevaluate_link(one, other);
                    }
                }
            }
            Act::Heal => {
                self.network.heal();
                self.reevaluate_all_links();
            }
            Act::Pause(node) => {
                let machine = &mut self.nodes[node];
                machine.is_paused = machine.is_up();
                if machine.is_paused && self.plan.stops_clocks(node, machine.clock_lag) {
                    machine.clocks_stopped_at.get_or_insert(self.now);
                }
                self.reevaluate_links_of(node);
            }
            Act::Resume(node) => self.resume(node),
            Act::Crash(node) => self.crash(node),
            Act::End(node) => self.shut_down(node),
            Act::Restart(node) => self.restart(node),
            Act::SlowDisk(node) => self.nodes[node].disk.is_slow = true,
            Act::Copy(node) => self.nodes[node].disk.take_copy(),
            // `BringBack` restores the disk from the last `Copy`. A running node's disk cannot be replaced.
            Act::BringBack(node) | Act::Wipe(node) if self.nodes[node].is_up() => {}
            Act::BringBack(node) => self.nodes[node].disk.restore_copy(),
            Act::Wipe(node) => self.nodes[node].disk = Disk::default(),
            Act::Retire { node, member } => {
                self.with_host(node, |context| {
                    context.request_without_reply(Request::Retire { node: id_of(member) })
                });
            }
            Act::Leave(node) => self.with_host(node, |context| {
                context.host.is_leaving = true;
                context.request_without_reply(Request::Leave);
            }),
            // `FinishLeave` completes a `Leave`. If the log still needs the node's vote, the node stays instead.
            Act::FinishLeave(node) if self.shard(node).is_some_and(Shard::has_vote) => {
                self.with_host(node, |context| {
                    context.host.is_leaving = false;
                    context.request_without_reply(Request::Stay);
                });
            }
            Act::FinishLeave(node) => self.shut_down(node),
            Act::Resync(node) => {
                self.with_host(node, |context| context.request_without_reply(Request::Resync))
            }
            Act::Tell { node, counter, value } => self.push_delayed_write(node, counter, &value),
            Act::FaultsEnd => {
                self.network.end_faults();
                for node in 0..self.nodes.len() {
                    self.nodes[node].disk.is_slow = false;
                    self.resume(node);
                    self.restart(node);
                }
                self.reevaluate_all_links();
            }
        }
    }

    /// Starts a node's process. The caller must connect it to its peers.
    pub(super) fn start(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        machine.start_count += 1;
        machine.last_incarnation += 1;
        #[cfg(test)]
        if self.plan.reuses_origins {
            machine.last_incarnation = 1;
        }
        machine.host = Some(Host::new(node, machine.last_incarnation, self.network.rng().u64(..)));
        self.with_host(node, |host| host.start());
    }

    /// Resumes a paused node, and delivers what arrived during the pause.
    fn resume(&mut self, node: usize) {
        if !self.nodes[node].unpause(self.now) {
            return;
        }
        for event in std::mem::take(&mut self.nodes[node].queued_events) {
            self.schedule.push(self.now, Scheduled::Postponed(Box::new(event)));
        }
        for message in std::mem::take(&mut self.nodes[node].queued_frames) {
            self.schedule.push(self.now, Scheduled::Deliver(message));
        }
        self.reevaluate_links_of(node);
    }

    /// Kills a machine for good, with its disk.
    pub(super) fn destroy(&mut self, node: usize) {
        self.drop_process(node);
        (self.nodes[node].disk, self.nodes[node].is_gone) = (Disk::default(), true);
    }

    fn crash(&mut self, node: usize) {
        if self.nodes[node].is_up() {
            self.nodes[node].disk.crash(self.network.rng());
        }
        self.drop_process(node);
    }

    /// Discards a node's in-memory state and closes its connections. Its peers notice only after `Plan::detection`, or
    /// when it has restarted and connects again.
    fn drop_process(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let Some(host) = machine.host.take() else { return };
        machine.last_incarnation =
            machine.last_incarnation.max(host.home().map_or(0, |it| it.config().incarnation));
        machine.unpause(self.now);
        machine.queued_events.clear();
        machine.queued_frames.clear();
        machine.wake_at = None;
        machine.believed_connections.fill(0);
        for peer in 0..self.nodes.len() {
            if peer != node && self.network.is_connected(node, peer) {
                self.network.disconnect(node, peer);
                self.schedule_peer_down_with_jitter(peer, node, self.plan.detection);
            }
        }
    }

    /// Shuts a node down gracefully: it syncs, and sends the replies and messages that waited for that sync.
    fn shut_down(&mut self, node: usize) {
        self.with_host(node, |host| host.shut_down());
        self.drop_process(node);
    }

    /// Makes a peer push a delayed write with the Lamport counter `counter` to `node`. The write is made up: it is the
    /// only one of an origin that belongs to no present node.
    fn push_delayed_write(&mut self, node: usize, counter: u64, value: &[u8]) {
        let Some((_, peer)) = self.shards().find(|(peer, _)| *peer != node) else { return };
        let origin = Origin::of(NodeId(1), 1);
        let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(counter), origin };
        let cell = CellWrite::whole_key("late", Content::from(value));
        let writes = vec![Write::new(stamp, 1, [cell])];
        let (from, envelope) =
            (peer.config().node, peer.wrap(Message::Push { writes, relay: None }));
        let envelope = Envelope { version: self.plan.level, ..envelope };
        self.with_host(node, |host| host.input(envelope.shard, Input::Message(from, envelope)));
    }

    fn restart(&mut self, node: usize) {
        if self.nodes[node].is_up() || self.is_gone(node) {
            return;
        }
        self.start(node);
        self.reevaluate_links_of(node);
    }
}

/// Whether a replica keeps tombstones and expired keys for a retired member.
pub(super) fn keeps_backlog(shard: &Shard) -> bool {
    shard.members().any(|(node, _)| shard.roster().has_backlog(node))
}

/// Returns the index of the node with this id.
pub(super) fn index_of(id: NodeId) -> usize {
    usize::try_from((id.0 >> ID_SHIFT) - 1).expect("a simulated node's id holds its index")
}
