//! The simulator's backend for `quorumor compare`, which drives it request by request, as it drives real nodes.
//!
//! A `Rig` wraps a simulated cluster without checkers or planned faults. The caller submits commands, advances virtual
//! time with `step`, and collects replies and events with `drain_outputs`. Nodes are identified by their index.

use std::sync::Arc;
use std::time::Duration;

use super::experiment::Experiment;
use super::happening::Happening;
use super::linearizable::Unanswered;
use super::plan::Plan;
use super::plan::{Act, id_of, wall_at};
use super::requests::{ClientReply, Command};
use super::tally::Count;
use super::world::World;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::table::StoredTable;
use crate::protocol::command::operation::{Answer, Mode, Moment};
use crate::protocol::gossip::overlay::Overlay;
use crate::protocol::model::config::Durability;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::shard::copies::Copies;
use crate::protocol::shard::narration::recording::{Note, Recording, Timeline};
use crate::protocol::state::clock::Clock;
use crate::protocol::wire::boundary::Reply;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::outcome::Token;

/// A warm-up that outlasts any run, so that only `Rig::begin_profile` starts the link profile's timeline.
const ENDLESS_WARM_UP: Duration = Duration::from_secs(10 * 365 * 86_400);

/// How long real nodes' failure detector takes to declare a silent peer down, without any allowance for slow links.
pub(super) const FAILURE_DETECTION_DELAY: Duration = Duration::from_millis(1_700);

/// The settings that an [`Experiment`] has no field for.
pub(crate) struct RigOptions {
    pub(crate) clock: Clock,
    pub(crate) layout: Option<Layout>,
    /// The pattern in which writes are pushed between nodes.
    pub(crate) overlay: Overlay,
    /// How many nodes start at the beginning.
    pub(crate) initial_members: usize,
    /// Whether nodes will be started later, which needs disks and a roster.
    pub(crate) starts_nodes_later: bool,
    /// Whether eventual mode evaluates conditional writes on local data, as with `--conditional-writes local`.
    pub(crate) decides_locally: bool,
}

/// The reply to a command: its answer, and the stamp and last dot of what it wrote.
pub(crate) type CommandReply = Result<(Answer, Option<(Stamp, Dot)>), Unanswered>;

/// An output of a step.
pub(crate) enum RigOutput<'a> {
    /// A node, and an event that it has emitted.
    Event(usize, &'a Event),
    Reply(Token, CommandReply),
    /// A peer's answer to a query of `Rig::request_copies`: whether it has a write.
    CopyAnswer(Token, &'a Reply),
}

/// A simulated cluster under a caller's control.
pub(crate) struct Rig {
    world: World,
    /// How long the nodes need to connect and finish their handshakes.
    pub(crate) warm_up: Duration,
}

impl Rig {
    /// Starts the initial members. The experiment's writes are not used.
    pub(crate) fn new(experiment: &Experiment, options: RigOptions) -> Self {
        let RigOptions {
            clock,
            layout,
            overlay,
            initial_members,
            starts_nodes_later,
            decides_locally,
        } = options;
        let mut plan = experiment.plan();
        let warm_up = std::mem::replace(&mut plan.warm_up, ENDLESS_WARM_UP);
        // In a partitioned cluster the nodes request strong mode with `--consistency`, so move that setting from the
        // replicas to the flag.
        let consistency_flag =
            layout.and_then(|_| plan.settings.strong.take()).map(|_| Mode::Strong);
        // Whether the nodes go through start-up as servers do, for which they need a roster and a journal.
        let has_startup = layout.is_some() || starts_nodes_later;
        if has_startup {
            (plan.settings.roster, plan.settings.durability) = (true, Durability::Interval);
        }
        plan.detection = FAILURE_DETECTION_DELAY;
        // Without a roster, nodes whose links all have one latency start connected, which saves a handshake for each
        // pair.
        let common_latency = experiment
            .profile
            .common_latency()
            .filter(|_| !plan.settings.roster && initial_members > 1);
        let plan = Plan {
            layout,
            initial_members,
            assumed_round_trip: common_latency.map(|latency| 2 * latency),
            consistency_flag,
            has_startup,
            decides_locally,
            // The lab's clients do not pipeline, so none of their reads goes through the log.
            logs_some_reads: false,
            clock,
            is_always_strong: plan.is_always_strong && layout.is_none(),
            overlay: Some(overlay),
            sync_time_max: Duration::ZERO,
            ..plan
        };
        let keeps_sent_messages = false;
        Self { world: World::new(plan, keeps_sent_messages), warm_up }
    }

    /// The id that a node has in any rig.
    pub(crate) fn id(node: usize) -> NodeId {
        id_of(node)
    }

    pub(crate) fn now(&self) -> Time {
        self.world.now()
    }

    /// Returns the placement table that a node follows, if the node is up.
    pub(crate) fn table(&self, node: usize) -> Option<Arc<StoredTable>> {
        Some(self.world.host(node).filter(|_| self.is_up(node))?.stored_table())
    }

    /// Whether a node runs and is not paused.
    pub(crate) fn is_up(&self, node: usize) -> bool {
        self.world.is_responsive(node)
    }

    pub(crate) fn shard(&self, node: usize, shard: ShardId) -> Option<&Shard> {
        self.world.host(node).filter(|_| self.is_up(node))?.shard(shard)
    }

    pub(crate) fn round_trip(&mut self, one: usize, other: usize) -> Duration {
        self.world.network.round_trip(one, other)
    }

    /// Returns the round trip of a probe over idle links, or `None` if it is lost. This changes nothing in the run.
    pub(crate) fn ping(&self, from: usize, to: usize, rng: &mut fastrand::Rng) -> Option<Duration> {
        self.world.network.ping(from, to, rng)
    }

    pub(crate) fn start_trace(&mut self, node: usize) {
        self.world.replace_trace(node, Some(Box::new(Recording::trace())));
    }

    /// Adds a note to a node's trace.
    pub(crate) fn record(&mut self, node: usize, note: Note) {
        self.world.trace(node, |trace, now| trace.record(now, || note));
    }

    /// Ends a node's trace, and returns its notes.
    pub(crate) fn finish_trace(&mut self, node: usize) -> Option<Timeline> {
        Some(self.world.replace_trace(node, None)?.finish(self.world.now))
    }

    /// The messages sent, by kind. `route` counts those of a partitioned cluster's routing layer.
    pub(crate) fn sent_by_kind(&self) -> impl Iterator<Item = (&'static str, Count)> {
        self.world.tally().kinds().chain([("route", self.world.routed_tally)])
    }

    /// Starts the link profile's timeline: the times of its network partitions count from now. The node
    /// `profile_node_zero` plays the profile's node 0, and node 0 takes its number in exchange.
    pub(crate) fn begin_profile(&mut self, profile_node_zero: usize) {
        self.world.begin_profile(profile_node_zero);
    }

    /// Performs the next event that is due by `end`, and returns its node, or 0 if it concerns no single node. If no
    /// event is due, advances to `end` and returns `None`.
    pub(crate) fn step(&mut self, end: Time) -> Option<usize> {
        let event = self.world.next(end)?;
        let node = event.node().unwrap_or_default();
        self.world.perform(event);
        Some(node)
    }

    /// Sends a Redis command to a node.
    pub(crate) fn submit(&mut self, node: usize, token: Token, arguments: &[&[u8]]) {
        self.world.with_host(node, |host| host.submit(vec![(token, Command::new(arguments))]));
    }

    /// Answers a read from a replica's own data, as a server does after `READONLY`.
    pub(crate) fn read_locally(
        &self,
        node: usize,
        shard: ShardId,
        arguments: &[&[u8]],
    ) -> Option<Answer> {
        let (read, wall) = (Command::new(arguments).prepare_unwrapped(), wall_at(self.now()));
        let task = read.task(wall)?;
        let store = self.shard(node, shard)?.store();
        Some(task.read_store(store, Moment { wall, seed: 0 }).answer)
    }

    /// Makes a replica ask its peers whether they have the writes that `copies` waits for, if such queries are due.
    pub(crate) fn request_copies(&mut self, node: usize, shard: ShardId, copies: &mut Copies) {
        self.world.with_host(node, |host| host.request_copies(shard, copies));
    }

    /// Passes the outputs of the last step or request to a callback, and clears them.
    pub(crate) fn drain_outputs(&mut self, mut on_output: impl FnMut(RigOutput<'_>)) {
        let effects = &mut self.world.effects;
        for ((node, _), event) in effects.event_sources.iter().zip(&effects.output.events) {
            on_output(RigOutput::Event(*node, event));
        }
        for (token, reply) in &effects.output.reply {
            if let Reply::Answer { .. } = reply {
                on_output(RigOutput::CopyAnswer(*token, reply));
            }
        }
        for (token, reply) in effects.client_replies.drain(..) {
            let reply = match reply {
                ClientReply::Answer(answer, written) => Ok((answer, written)),
                ClientReply::Refused(_) | ClientReply::NeedsStrong => Err(Unanswered::Refused),
                ClientReply::Unknown | ClientReply::Unexpected(_) => Err(Unanswered::Unknown),
            };
            on_output(RigOutput::Reply(token, reply));
        }
        self.world.begin_step();
    }

    /// Pauses or resumes a node. Its peers notice a pause only later.
    pub(crate) fn set_paused(&mut self, node: usize, is_paused: bool) {
        let act = if is_paused { Act::Pause(node) } else { Act::Resume(node) };
        self.world.perform(Happening::Act(act));
    }

    /// Shuts a node down gracefully, which notifies its peers at once.
    pub(crate) fn stop(&mut self, node: usize) {
        self.world.perform(Happening::Act(Act::End(node)));
        (0..self.world.plan.nodes)
            .for_each(|peer| self.world.schedule_peer_down(peer, node, Duration::ZERO));
    }

    /// Starts a node, which dials all others.
    pub(crate) fn start(&mut self, node: usize) {
        self.world.start(node);
        (0..self.world.plan.nodes)
            .filter(|peer| *peer != node)
            .for_each(|peer| self.world.dial(node, peer));
    }
}
