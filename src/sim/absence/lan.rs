//! A simulated cluster that is driven one command at a time, with checks after every *step*: one event that one node
//! handles.
//!
//! Each node is at a numbered *location*, and reaches only the nodes at the same location. The *servers* stay at the
//! location called the *office*. The *laptops* leave it and return. A *run* is a sequence of commands, moves between
//! locations, restarts and mode switches.
//!
//! Three checkers observe the steps: `Oracle`, `Losses` and `Progress`. A failed check is called a *fault*.

use std::sync::Arc;
use std::time::Duration;

use super::losses::Losses;
use super::oracle::{Coverage, Oracle};
use super::progress::{self, Progress, UnservedRequest};
use super::random::Scenario;
use super::redis::SentCommand;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::protocol::diagnosis::{Action, Diagnoser, Service};
use crate::protocol::lifecycle::folding::FOLD_INTERVAL;
use crate::protocol::lifecycle::restore;
use crate::protocol::model::config::{
    DELTA_BYTES_MAX_DEFAULT, Durability, RETIRE_AFTER_DEFAULT, VOTERS_DEFAULT,
};
use crate::protocol::model::database::Database;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::level::LEVEL_MAX;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::profile::Link;
use crate::protocol::shard::Shard;
#[cfg(test)]
use crate::protocol::state::InjectedBug;
use crate::protocol::state::clock::Clock;
use crate::protocol::store::Cursor;
use crate::protocol::strong::{Posture, SwitchOrder};
use crate::protocol::wire::event::Event;
use crate::protocol::wire::outcome::Token;
use crate::protocol::wire::record::Append;
use crate::protocol::wire::strong_message::StrongEvent;
use crate::sim::happening::Happening;
use crate::sim::plan::{Act, Plan, Settings, StrongSettings, Wires, id_of, wall_at};
use crate::sim::records;
use crate::sim::requests::{ClientReply, Command};
use crate::sim::trial::Verdict;
use crate::sim::world::World;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// With `has_short_timers`, this is long enough for the office to retire a laptop, collect tombstones and fold. It also
/// serves as a generous timeout for requests.
pub(super) const LONG_WAIT: Duration = Duration::from_secs(25);

/// Longer than the minute for which replicas keep an expired key before they may purge it.
pub(super) const PURGE_WAIT: Duration = Duration::from_secs(100);

/// Nodes 0 to 2 are servers, which stay in the office. The others are laptops.
pub(super) const SERVERS: usize = 3;
pub(super) const OFFICE: u8 = 0;
/// The first location other than the office. Any greater number is a location too.
pub(super) const HOME: u8 = 1;

/// A key that is written once, at the start, and that every node must have from then on. A node that lacks it shows
/// only part of its data, which must not happen even while it joins a full copy. A flush or `run_unmodelled` may delete
/// the key, so either ends this check.
const SENTINEL_KEY: &str = "fixed";

/// How many times `switch_mode` waits 2 s for a switch to finish.
const SWITCH_ATTEMPTS: usize = 10;

/// How many times `rejoin_and_check` polls for convergence, at intervals of 0.5 s.
const CONVERGENCE_POLLS_MAX: usize = 300;

/// The cluster counts as converged once this many polls in a row find the nodes equal and nothing pending.
const CONVERGED_POLLS_MIN: usize = 4;

/// The settings of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions {
    pub(super) seed: u64,
    pub(super) laptop_count: usize,
    pub(super) clock: Clock,
    /// `--backlog-size`; `None` is the default, which no run fills.
    pub(super) backlog_size: Option<usize>,
    /// The shards and replicas of a partitioned cluster, or `None` for an unpartitioned one.
    pub(super) layout: Option<Layout>,
    /// The maximum size of one chunk of a delta.
    pub(super) chunk_bytes: usize,
    /// `--conditional-writes local`: in eventual mode, a node evaluates conditions such as `NX` on its own data.
    pub(super) decides_locally: bool,
    /// Whether absent members are retired and origins are folded within seconds. The cluster then has only 3 voters.
    pub(super) has_short_timers: bool,
    /// `--wire-level`.
    pub(super) level: u8,
    pub(super) scenario: Scenario,
    pub(super) durability: Durability,
    /// Whether the mode is switched by restarts with another `--consistency`.
    pub(super) switches_by_flag: bool,
    #[cfg(test)]
    pub(super) injected_bug: InjectedBug,
}

impl Default for Conditions {
    fn default() -> Self {
        let clock = Clock::Lamport;
        Self {
            seed: 1,
            laptop_count: 2,
            clock,
            backlog_size: None,
            layout: None,
            chunk_bytes: DELTA_BYTES_MAX_DEFAULT,
            decides_locally: false,
            has_short_timers: false,
            level: LEVEL_MAX,
            scenario: Scenario::Merges,
            durability: Durability::Always,
            switches_by_flag: false,
            #[cfg(test)]
            injected_bug: InjectedBug::No,
        }
    }
}

/// The whole cluster, at all locations, and its checkers. Virtual time stops at the first failed check, which the
/// oracle stores. It also stops when the two halves of a split cluster meet; see `is_split`.
pub(super) struct CheckedLan {
    pub(super) world: World,
    conditions: Conditions,
    /// The location of each node.
    pub(super) locations: Vec<u8>,
    /// Checks replies and data against the merge rules. It also stores the trace, and the first failure of any checker.
    pub(super) oracle: Oracle,
    /// Checks that no data is lost without a conflict or an orphan.
    pub(super) losses: Losses,
    /// Checks that requests are answered.
    progress: Progress,
    /// The mode that node 0 reported during the latest call of `switch_mode`.
    pub(super) mode: Mode,
    /// The `--consistency` with which each node runs.
    consistency_flags: Vec<Option<Mode>>,
    /// The reply to each request, by its token.
    replies: Vec<Option<String>>,
    /// The counts of the run so far. The method `result` adds the remaining fields.
    verdict: Verdict,
    /// The nodes with an index below this must have [`SENTINEL_KEY`] after every step. 0 turns the check off.
    sentinel_node_count: usize,
    /// Whether any node was warning its operator of a possible split when `retire_others` made it retire the others.
    has_warned_of_split: bool,
    /// Whether the cluster has split into two strong clusters, which cannot merge, and these have met. That can happen
    /// after the two sides of a network partition have retired each other. The run then ends with
    /// `check_and_end_split`.
    pub(super) is_split: bool,
    #[cfg(test)]
    pub(super) conflict_observer: super::conflicts_tests::ConflictObserver,
}

impl CheckedLan {
    /// Starts a cluster with all nodes in the office, waits until it has converged, and writes `SENTINEL_KEY`.
    pub(super) fn new(conditions: Conditions) -> Self {
        let Conditions { laptop_count, backlog_size, layout, .. } = conditions;
        let initial_members = SERVERS + laptop_count;
        let world = Self::build_world(conditions, initial_members);
        let mut lan = Self {
            locations: vec![OFFICE; initial_members + 1],
            verdict: Verdict::new(&world),
            world,
            conditions,
            oracle: Oracle::default(),
            losses: Losses::default(),
            progress: Progress::default(),
            mode: Mode::Eventual,
            consistency_flags: vec![None; initial_members + 1],
            replies: Vec::new(),
            sentinel_node_count: 0,
            has_warned_of_split: false,
            is_split: false,
            #[cfg(test)]
            conflict_observer: Default::default(),
        };
        // A limited backlog may overflow, and replicas may then drop tombstones that an absent member still needs. Tell
        // the oracle not to count that as a fault.
        lan.oracle.may_forget_needed_state = backlog_size.is_some();
        lan.trace(&format!("{conditions:?}"));
        lan.advance(4 * SECOND);
        lan.rejoin_and_check();
        lan.run_unmodelled(0, &[&format!("SET {SENTINEL_KEY} 1")]);
        lan.rejoin_and_check();
        lan.sentinel_node_count = if layout.is_none() { initial_members } else { 0 };
        lan
    }

    fn build_world(conditions: Conditions, initial_members: usize) -> World {
        let Conditions {
            seed,
            clock,
            backlog_size,
            layout,
            chunk_bytes,
            decides_locally,
            has_short_timers,
            level,
            scenario,
            durability,
            ..
        } = conditions;
        let (retire_after, fold_interval, voters) = if has_short_timers {
            (8 * SECOND, 2 * SECOND, 3)
        } else {
            (RETIRE_AFTER_DEFAULT, FOLD_INTERVAL, VOTERS_DEFAULT)
        };
        let settings = Settings {
            roster: true,
            retire_after,
            durability,
            delta_bytes_max: chunk_bytes,
            // The cluster starts in eventual mode (`starts: false`). The linearizability check (`is_judged`) is off,
            // because it applies only to runs that stay in strong mode throughout.
            strong: Some(StrongSettings { starts: false, voters, is_judged: false }),
            ..Settings::default()
        };
        let link = Link { latency: Duration::from_millis(2), ..Link::default() };
        // The last node is a spare that is not a member. `start_spare_from` may start it from a backup.
        let plan = Plan::without_acts(
            scenario.name(),
            seed,
            initial_members + 1,
            settings,
            Wires::Uniform(Arc::new(link)),
        );
        let plan = Plan {
            // A connection times out once its link has been cut for a second.
            detection: SECOND,
            layout,
            initial_members,
            clock,
            level,
            has_startup: true,
            fold_interval: Some(fold_interval),
            decides_locally,
            backlog_size,
            #[cfg(test)]
            injected_bug: conditions.injected_bug,
            ..plan
        };
        let keeps_sent_messages = false;
        World::new(plan, keeps_sent_messages)
    }

    pub(super) fn wall(&self) -> WallTime {
        wall_at(self.world.now())
    }

    /// Returns the result of the run so far. Its `violation` is the first failed check.
    pub(super) fn result(&self) -> Verdict {
        let (violation, lasted) =
            (self.oracle.violation.clone(), self.world.now().since(Time::START));
        Verdict { violation, lasted, tally: *self.world.tally(), ..self.verdict.clone() }
    }

    pub(super) fn coverage(&self) -> Coverage {
        self.oracle.coverage(self.progress.answered_count, self.losses.compared_key_count)
    }

    fn fail(&mut self, what: &str) {
        self.oracle.fail(&self.world, None, what);
    }

    fn trace(&mut self, what: &str) {
        self.oracle.add_to_trace(&self.world, None, what.to_owned());
    }

    /// Runs the world for `time`, or until `is_done`.
    fn advance_until(&mut self, time: Duration, is_done: impl Fn(&Self) -> bool) {
        let end = self.world.now() + time;
        while self.oracle.violation.is_none()
            && !self.is_split
            && !is_done(self)
            && let Some(event) = self.world.next(end)
        {
            if let Happening::PeerUp { node, peer } = &event {
                self.progress.on_link_up(&self.world, *node, *peer);
            }
            match event.node() {
                Some(node) => self.step_and_check(node, |world| world.perform(event)),
                None => self.world.perform(event),
            }
        }
    }

    /// Performs a step at a node, and passes its results to the checkers.
    fn step_and_check(&mut self, node: usize, perform: impl FnOnce(&mut World)) {
        let Self { world, oracle, losses, locations, verdict, .. } = self;
        let frames_before = world.frames(node);
        world.begin_step();
        perform(world);
        verdict.steps += 1;
        #[cfg(test)]
        self.conflict_observer.observe(world, node);
        // If the step has appended frames to the node's journal, they may contain new writes.
        if world.frames(node) > frames_before {
            oracle.observe_writes(world, node, frames_before);
            losses.observe_origins(world, node);
        }
        // Any node that a client's node can reach may serve that client's pending request. The oracle checks the reply
        // against every state that those nodes had meanwhile, so record which writes this node has seen by now.
        oracle.observe_views(world, node, |client_node| locations[client_node] == locations[node]);
        self.observe_events(node);
        self.observe_replies();
        let shard = self.world.shard(node).filter(|_| node < self.sentinel_node_count);
        if shard.is_some_and(|it| !it.store().reader().has_stored_value(SENTINEL_KEY.as_bytes())) {
            self.fail(&format!("node {node} has a partial store"));
        }
    }

    /// Passes the events of the last step, which `node` took, to the checkers.
    ///
    /// A resync, a collection or a purge can make a replica forget part of a key, or set writes aside as orphans. At
    /// those events the oracle therefore looks for both.
    fn observe_events(&mut self, node: usize) {
        let Self { world, oracle, losses, verdict, .. } = self;
        for event in &world.output().events {
            match event {
                Event::Conflict(conflict) => {
                    verdict.conflicts += 1;
                    losses.conflicted_keys.insert(records::text(&conflict.key));
                }
                // A resync has started.
                Event::FullCopyRequested { why } => {
                    oracle.add_to_trace(world, None, format!("node {node} begins a join: {why:?}"));
                    oracle.observe_forgetting_and_orphans(world);
                }
                // The node has met a member of another strong cluster.
                Event::Strong(event) if matches!(**event, StrongEvent::SeparateCluster { .. }) => {
                    self.is_split = true;
                }
                // The node has joined a peer's full copy with its own data.
                Event::Joined { .. } => oracle.observe_forgetting_and_orphans(world),
                // The node has collected tombstones or purged expired keys, perhaps some that an absent member still
                // needs.
                Event::Collected { .. } | Event::Expired { .. }
                    if oracle.may_forget_needed_state =>
                {
                    losses.may_have_forgotten_state = true;
                    oracle.observe_forgetting_and_orphans(world)
                }
                _ => {}
            }
        }
    }

    /// Passes the replies of the last step to the checkers. Fails the run if a request that had to be answered was
    /// refused or is overdue.
    fn observe_replies(&mut self) {
        let Self { world, oracle, losses, progress, verdict, .. } = self;
        let mut unserved = progress.overdue(world.now());
        for (token, reply) in &world.effects.client_replies {
            verdict.writes += usize::from(matches!(reply, ClientReply::Answer(_, Some(_))));
            self.replies[token.0 as usize] = Some(oracle.on_reply(world, *token, reply));
            losses.on_reply(world, *token, reply);
            if self.conditions.scenario == Scenario::Losses {
                losses
                    .keys_of_request(*token)
                    .for_each(|key| oracle.add_to_trace(world, key, format!("  -> {reply}")));
            }
            unserved = unserved.or(progress.on_reply(world.now(), *token, reply));
        }
        if let Some(UnservedRequest { key, what }) = unserved {
            oracle.fail_with_stall(world, Some(&key), &what);
        }
    }

    /// Waits until a laptop has a link to a server.
    pub(super) fn await_link(&mut self, laptop: usize) {
        self.advance_until(5 * SECOND, |lan| {
            (0..SERVERS).any(|it| lan.world.network.is_connected(laptop, it))
        });
    }

    pub(super) fn advance(&mut self, time: Duration) {
        self.advance_until(time, |_| false);
    }

    /// Performs a crash, a graceful shutdown (`Act::End`) or another action of an operator, and tells the checkers of
    /// it.
    pub(super) fn act(&mut self, perform_act: Act) {
        self.trace(&format!("{perform_act:?}"));
        if let Act::Crash(node) | Act::End(node) = perform_act {
            self.progress.on_node_lost(&self.world, &self.locations, node);
        }
        if let (Act::Crash(node), Durability::Interval) = (&perform_act, self.conditions.durability)
        {
            self.losses.on_crash(&self.world, *node);
        }
        if let Act::Restart(node) = perform_act {
            self.consistency_flags[node] = self.world.plan.consistency_flag;
        }
        match perform_act {
            Act::Restart(node) | Act::End(node) | Act::Retire { node, .. } => {
                self.step_and_check(node, |world| world.perform(Happening::Act(perform_act)))
            }
            _ => self.world.perform(Happening::Act(perform_act)),
        }
    }

    /// Crashes a node and starts it again.
    pub(super) fn restart(&mut self, node: usize) {
        self.act(Act::Crash(node));
        self.act(Act::Restart(node));
    }

    /// Moves nodes to a location. Only nodes at the same location reach each other.
    pub(super) fn move_to(&mut self, nodes: &[usize], location: u8) {
        self.trace(&format!("{nodes:?} go to place {location}"));
        // Record what the replicas have forgotten or set aside as orphans, before the move changes who reaches whom.
        self.oracle.observe_forgetting_and_orphans(&self.world);
        for node in nodes {
            if std::mem::replace(&mut self.locations[*node], location) != location {
                self.progress.on_node_lost(&self.world, &self.locations, *node);
            }
        }
        self.world.partition_network(&self.locations);
        // A node that runs with `--consistency strong` after the cluster has switched back would delay its clients'
        // requests. Restart it with the current flag, as its operator would.
        for node in nodes.iter().filter(|_| location == OFFICE) {
            if self.consistency_flags[*node] == Some(Mode::Strong)
                && self.world.plan.consistency_flag != Some(Mode::Strong)
            {
                self.restart(*node);
            }
        }
    }

    /// Makes `node` retire all members that are at another location.
    pub(super) fn retire_others(&mut self, node: usize) {
        self.has_warned_of_split |= self.world.shard(node).and_then(Shard::split_warning).is_some();
        for member in 0..self.locations.len() {
            if self.locations[member] != self.locations[node] {
                self.act(Act::Retire { node, member });
            }
        }
    }

    /// Requests a mode switch, and waits for it. A switch to strong mode leaves out the laptops that are away. Returns
    /// whether the switch finished. If it did not although the office has a majority, the run fails.
    pub(super) fn switch_mode(&mut self, to: Mode) -> bool {
        let absent_nodes = (0..self.locations.len()).filter(|node| self.locations[*node] != OFFICE);
        let left_out: Vec<_> = absent_nodes.filter(|_| to == Mode::Strong).map(id_of).collect();
        self.trace(&format!("switch to {to}"));
        let (order, layout) =
            (SwitchOrder { without: left_out, ..SwitchOrder::to(to) }, self.conditions.layout);
        let must_finish = progress::can_switch(&self.world, &self.locations);
        // A changed `--consistency` switches the mode only if a majority of all members runs with it. Only the nodes in
        // the office are restarted, so use the flag only if they are such a majority.
        let running_nodes = self.world.hosts().map(|(node, _)| node);
        let office_nodes =
            Vec::from_iter(running_nodes.filter(|node| self.locations[*node] == OFFICE));
        let switches_by_flag = self.conditions.switches_by_flag
            && self.world.plan.consistency_flag.unwrap_or_default() != to
            && 2 * office_nodes.len() > self.world.hosts().count();
        if switches_by_flag {
            self.trace(&format!("restarts with --consistency {to}"));
            self.world.plan.consistency_flag = Some(to);
            office_nodes
                .into_iter()
                .flat_map(|node| [Act::End(node), Act::Restart(node)])
                .for_each(|act| self.act(act));
        }
        for _ in 0..SWITCH_ATTEMPTS {
            if !switches_by_flag {
                self.step_and_check(0, |world| world.request_switch(0, &order));
            }
            self.advance(2 * SECOND);
            let Some(host) = self.world.host(0) else { break };
            self.mode = match layout {
                None => host.home().map_or(self.mode, Shard::mode),
                Some(_) => host.stored_table().table.mode,
            };
            // A node with a changed flag already reports strong mode while it waits for the switch. So also check that
            // no node in the office still delays requests (`Posture::Held`).
            let delays_requests = switches_by_flag
                && self.world.shards().any(|(node, shard)| {
                    self.locations[node] == OFFICE && shard.posture() == Posture::Held
                });
            if self.world.settled_mode(0) == Some(to) && !delays_requests {
                self.verdict.switches += 1;
                return true;
            }
        }
        self.trace("the switch has not finished");
        if must_finish && !self.is_split {
            self.oracle.fail_with_stall(
                &self.world,
                None,
                "the office has a majority, but does not switch",
            );
        }
        false
    }

    /// Backs up a node, and returns the journal records that `quorumor restore --data` would write from that backup.
    pub(super) fn back_up(&mut self, node: usize) -> Append {
        self.trace(&format!("backup of {node}"));
        let (shard, mut append) =
            (self.world.shard(node).expect("the node runs"), Append::default());
        shard.export_head(&mut append);
        let (cells, _) = shard.back_up(&Cursor::default(), usize::MAX);
        restore::record(cells, &mut append);
        // A restored backup begins a new generation. A real restore draws its id at random.
        let generation_id = 7;
        shard.backup_source().fork(generation_id, Epoch(0), shard.vector(), &mut append);
        append
    }

    /// Starts the spare machine, which is the last node and not a member yet, from a backup.
    pub(super) fn start_spare_from(&mut self, backup: &Append) {
        let spare = self.locations.len() - 1;
        self.world.nodes[spare].disk.append(ShardId(0), backup);
        self.act(Act::Restart(spare));
    }

    /// Counts the orphans at all replicas.
    pub(super) fn orphan_count(&self) -> usize {
        self.world.data_replicas().map(|(.., shard)| shard.orphans().count()).sum()
    }

    /// Sends a command, or a transaction of commands separated by `; `. Returns the reply if it comes in time.
    #[cfg(test)]
    pub(super) fn request(&mut self, node: usize, line: &str, timeout: Duration) -> Option<String> {
        self.request_in_database(Database::DEFAULT, node, line, timeout)
    }

    /// Sends a command or transaction to `database`, and returns the reply if it comes in time. The model of the merge
    /// rules supports only the default database.
    pub(super) fn request_in_database(
        &mut self,
        database: Database,
        node: usize,
        line: &str,
        timeout: Duration,
    ) -> Option<String> {
        let lines: Vec<_> = line.split("; ").collect();
        let token = Token(self.replies.len() as u64);
        let parsed =
            Vec::from_iter(lines.iter().map(|it| SentCommand::new(database, it, self.wall())));
        match parsed[0].keys.first() {
            Some(key) => self.progress.on_request(&self.world, &self.locations, token, node, key),
            // A command without a key is a flush, which deletes the sentinel key too.
            None => self.sentinel_node_count = 0,
        }
        self.losses.on_request(token, parsed);
        match self.conditions.scenario {
            Scenario::Merges => self.oracle.on_request(&self.world, token, node, &lines),
            Scenario::Losses => {
                let what = format!("node {node}, database {}: {line}", database.index());
                self.losses
                    .keys_of_request(token)
                    .for_each(|key| self.oracle.add_to_trace(&self.world, key, what.clone()));
            }
        }
        for (other, location) in self.locations.iter().enumerate() {
            self.oracle.observe_views(&self.world, other, |client_node| {
                self.locations[client_node] == *location
            });
        }
        let commands = lines.iter().map(|it| Command::new(it.split(' ')).in_database(database));
        self.submit(node, Vec::from_iter(commands.reduce(Command::followed_by)), timeout)
    }

    /// Runs a pipeline that the checkers are not told of. It may delete [`SENTINEL_KEY`], but no key that the oracle
    /// tracks.
    pub(super) fn run_unmodelled(&mut self, node: usize, lines: &[&str]) {
        self.sentinel_node_count = 0;
        self.submit(node, lines.iter().map(|it| Command::new(it.split(' '))).collect(), LONG_WAIT);
    }

    /// Runs a command or a transaction that the checkers are not told of, and returns its reply.
    #[cfg(test)]
    pub(super) fn transact(&mut self, node: usize, lines: &[String]) -> Option<ClientReply> {
        let commands = lines.iter().map(|it| Command::new(it.split(' ')));
        self.submit(node, Vec::from_iter(commands.reduce(Command::followed_by)), LONG_WAIT)?;
        self.world.effects.client_replies.last().map(|(_, reply)| reply.clone())
    }

    /// Submits a pipeline, and returns its last reply if that comes in time.
    fn submit(&mut self, node: usize, pipeline: Vec<Command>, timeout: Duration) -> Option<String> {
        let pipeline: Vec<_> = (self.replies.len() as u64..).map(Token).zip(pipeline).collect();
        self.replies.extend(pipeline.iter().map(|_| None));
        self.step_and_check(node, |world| world.with_host(node, |host| host.submit(pipeline)));
        self.advance_until(timeout, |lan| lan.replies.last().is_some_and(Option::is_some));
        self.replies.last()?.clone()
    }

    /// Moves all nodes to the office, waits until they converge, and compares every replica with the model.
    pub(super) fn rejoin_and_check(&mut self) {
        self.move_to(&(0..self.locations.len()).collect::<Vec<_>>(), OFFICE);
        let mut converged_polls = 0;
        for _ in 0..CONVERGENCE_POLLS_MAX {
            self.advance(SECOND / 2);
            if self.oracle.violation.is_some() || self.is_split {
                return;
            }
            converged_polls =
                if self.world.unconverged_reason().is_none() { converged_polls + 1 } else { 0 };
            if converged_polls == CONVERGED_POLLS_MIN {
                return self.check_converged();
            }
        }
        let what =
            format!("did not converge: {}", self.world.unconverged_reason().unwrap_or_default());
        self.oracle.fail_with_stall(&self.world, None, &what);
    }

    /// Finishes a run in which the cluster has split in two. A node must have warned of the split, every node's
    /// diagnosis must name the other side, and the split must end when one side restarts empty. The oracle models only
    /// one cluster, so it sees none of this.
    pub(super) fn check_and_end_split(&mut self) {
        if !self.is_split || self.oracle.violation.is_some() {
            return;
        }
        self.trace("two separate clusters have met");
        if !self.has_warned_of_split {
            return self.fail("the cluster has split without a warning");
        }
        self.move_to(&Vec::from_iter(0..self.locations.len()), OFFICE);
        self.advance_unobserved(LONG_WAIT);
        let cluster_id = |shard: &Shard| shard.hard_state().initial_config.as_ref().map(|it| it.id);
        let diagnose =
            |world: &World, shard: &Shard| Diagnoser::new(shard, None, world.now()).conclude(None);
        // A node must advise reuniting the cluster, and name exactly the nodes of the other side.
        let is_misdiagnosed = |(_, shard): &(usize, &Shard)| {
            let diagnosis = diagnose(&self.world, shard);
            let words = Vec::from_iter(diagnosis.situation.split([' ', ',']));
            let is_named_iff_on_other_side = |(_, other): (usize, &Shard)| {
                words.contains(&&*other.config().name) == (cluster_id(other) != cluster_id(shard))
            };
            diagnosis.action != Some(Action::Reunite)
                || !self.world.shards().all(is_named_iff_on_other_side)
        };
        let misdiagnosed = self.world.shards().find(is_misdiagnosed);
        if let Some((node, diagnosis)) =
            misdiagnosed.map(|(node, it)| (node, diagnose(&self.world, it)))
        {
            return self.fail(&format!("node {node} does not name the split: {diagnosis}"));
        }
        // Keep node 0's cluster, and restart the other side's nodes with empty disks.
        let kept_id = self.world.shard(0).and_then(cluster_id);
        let nodes_to_wipe = self.world.shards().filter(|(_, it)| cluster_id(it) != kept_id);
        let nodes_to_wipe = Vec::from_iter(nodes_to_wipe.map(|(node, _)| node));
        for act in [Act::End, Act::Wipe, Act::Restart] {
            nodes_to_wipe.iter().for_each(|node| self.world.perform(Happening::Act(act(*node))));
        }
        self.advance_unobserved(LONG_WAIT);
        let mut diagnoses = self.world.shards().map(|(_, it)| diagnose(&self.world, it));
        let trouble = diagnoses.find(|it| it.service != Service::Normal).map(|it| it.to_string());
        drop(diagnoses);
        if let Some(trouble) = trouble.or_else(|| self.world.unconverged_reason()) {
            self.oracle.fail_with_stall(
                &self.world,
                None,
                &format!("the split has not ended: {trouble}"),
            );
        }
    }

    /// Runs the world for `time` without any checker.
    fn advance_unobserved(&mut self, time: Duration) {
        let end = self.world.now() + time;
        while let Some(event) = self.world.next(end) {
            self.world.begin_step();
            self.world.perform(event);
        }
    }

    /// Runs the checks that apply only to a converged cluster.
    fn check_converged(&mut self) {
        self.oracle.check_final_contents(&self.world);
        if let Err((key, what)) = self.losses.check(&self.world) {
            self.oracle.fail_with_loss(&self.world, &key, &what);
        }
        // A replica quarantines a peer that has violated the protocol.
        let with_quarantine =
            self.world.data_replicas().find(|(.., it)| it.counters().quarantined > 0);
        if let Some((node, ..)) = with_quarantine {
            self.fail(&format!("node {node} has quarantined a peer"));
        }
    }
}
