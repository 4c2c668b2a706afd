//! Runs one script on a partitioned cluster: forms and preloads the cluster, applies load and faults, waits until it is
//! at rest (converged, with no move or switch pending), reads every key and checks the results.
//!
//! Besides the clients there is a simulated operator. It carries out the script's *orders*, such as retiring a node or
//! switching the mode, and polls the cluster's status.
//!
//! The generic `Trial` runs the world, one step (one event) at a time, and calls the hooks of `PartitionedChecker`. A
//! check that fails returns a `Finding`, the checker's name and a description, which `to_violation` turns into the
//! trial's `Violation`.

mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::check::outcome;
use super::check::status::StatusChecker;
use super::check::{Finding, copies, replies, rest};
use super::clients::{Clients, DELETE_ONLY, PRELOADED_KEYS, READ_ONLY, Request};
use super::operator::Operator;
use super::script::{OperatorOrder, Script};
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::cluster::table::StoredTable;
use crate::protocol::command::operation::{Answer, Mode};
use crate::protocol::lifecycle::roster::State;
use crate::protocol::model::config::Durability;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::Shard;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::outcome::Token;
use crate::sim::check::Violation;
use crate::sim::defect::Defect;
use crate::sim::disk::SYNC_INTERVAL;
use crate::sim::guarantees::GuaranteeChecker;
use crate::sim::happening::{Happening, Timer};
use crate::sim::host::PlacementReport;
use crate::sim::linearizable::Action;
use crate::sim::plan::Act;
use crate::sim::records::ExcusedWrites;
use crate::sim::requests::ClientReply;
use crate::sim::schedule::to_u32;
use crate::sim::story::Story;
use crate::sim::streams;
use crate::sim::trial::{Trial, TrialChecker, Verdict, run_with_checker};
use crate::sim::world::{World, index_of};

/// How often the operator acts, and how often the trial checks whether the cluster is at rest.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time limit for coming to rest. It allows for several attempts by voters to become primary, and for the pauses
/// between resyncs.
const TIMEOUT: Duration = Duration::from_secs(150);

/// The longest pause of a client between pipelines.
const THINK_TIME_MAX: Duration = Duration::from_millis(80);

/// The longest delay from a step of a move to the crash that it triggers, and the longest downtime after that crash.
const MOVE_CRASH_DELAY_MAX: Duration = Duration::from_millis(150);
const MOVE_CRASH_DOWNTIME_MAX: Duration = Duration::from_millis(1_500);

/// The clients, the operator and the checkers' state of one run.
struct PartitionedChecker<'a> {
    script: &'a Script,
    rng: fastrand::Rng,
    clients: Clients,
    /// The requests that the next client sends instead of a random pipeline: the preload, or the final reads.
    fixed_pipeline: Option<Vec<Request>>,
    /// For each node, the incarnation in which it last got a client. A crash ends a node's connections, so each new
    /// incarnation gets a new client.
    client_incarnations: BTreeMap<usize, u32>,
    operator: Operator,
    /// The newest table that any node has seen.
    latest_table: Arc<StoredTable>,
    /// Whether clients are busy and faults may happen.
    is_under_load: bool,
    status_checker: StatusChecker,
    /// Each replica's version vector when it left its roster, by node and shard. The remaining replicas must have these
    /// writes before it is deleted.
    vectors_at_leave: BTreeMap<(usize, ShardId), VersionVector>,
    /// If a node crashes in this step and may lose acknowledged writes: its replicas' version vectors just before the
    /// crash.
    vectors_before_crash: Vec<(ShardId, VersionVector)>,
    /// The last mode that all shards reached, and how often it has changed.
    settled_mode: Option<Mode>,
    switch_count: usize,
}

pub(super) fn run(script: &Script, story: Option<&mut Story>) -> Verdict {
    let checker = PartitionedChecker {
        script,
        rng: fastrand::Rng::with_seed(!script.plan.seed),
        clients: Clients::default(),
        fixed_pipeline: None,
        client_incarnations: BTreeMap::new(),
        operator: Operator::default(),
        latest_table: Arc::default(),
        is_under_load: false,
        status_checker: StatusChecker::default(),
        vectors_at_leave: BTreeMap::new(),
        vectors_before_crash: Vec::new(),
        settled_mode: None,
        switch_count: 0,
    };
    let keeps_sent_messages = false;
    let world = World::new(script.plan.clone(), keeps_sent_messages);
    run_with_checker(checker, world, story)
}

impl TrialChecker for PartitionedChecker<'_> {
    fn run(trial: &mut Trial<'_, Self>) -> Result<(), Violation> {
        let result = trial.run_script();
        if trial.is_traced() {
            let lines = trace::end(&trial.world, &trial.checker.clients.records.all);
            lines.into_iter().for_each(|line| trial.trace(|_| line));
        }
        result
    }

    fn before(&mut self, world: &World, happening: &Happening) -> Result<(), Violation> {
        if let Happening::Act(Act::Crash(node)) = happening {
            let may_lose_writes = world.plan().settings.durability != Durability::Always;
            self.on_crash(world, *node, may_lose_writes);
        }
        Ok(())
    }

    fn after(
        trial: &mut Trial<'_, Self>,
        replies: Vec<(Token, ClientReply)>,
    ) -> Result<(), Violation> {
        trial.process_step_results(replies).map_err(|it| trial.to_violation(it))?;
        trial.checker.clients.records.assign_periods(&trial.world);
        Ok(())
    }

    fn timer(trial: &mut Trial<'_, Self>, timer: Timer) -> Result<(), Violation> {
        match timer {
            Timer::Operator => {
                return trial.poll_operator().map_err(|it| trial.to_violation(it));
            }
            Timer::Order(number) => {
                let (_, order) = trial.checker.script.orders[number as usize];
                trial.give_order(order);
            }
            Timer::Client(client) => trial.checker.send_next(&mut trial.world, client as usize),
            Timer::Stream | Timer::Pipeline(_) | Timer::Guarantee => {}
        }
        Ok(())
    }

    fn count(&self, verdict: &mut Verdict) {
        let records = &self.clients.records;
        // `died` is the number of acknowledged writes that were lost.
        verdict.died = records.all.iter().filter(|record| record.is_lost_in_crash).count();
        (verdict.writes, verdict.switches) =
            (records.acknowledged_write_count(), self.switch_count);
    }
}

impl PartitionedChecker<'_> {
    /// Records that a node is about to crash. After the step, `process_step_results` marks the writes of which it had
    /// the last copy as lost.
    fn on_crash(&mut self, world: &World, node: usize, may_lose_writes: bool) {
        let shards = world
            .host(node)
            .filter(|_| may_lose_writes)
            .into_iter()
            .flat_map(|it| it.data_shards());
        self.vectors_before_crash =
            shards.map(|(id, shard)| (id, shard.vector().clone())).collect();
        self.operator.on_crash(node);
    }

    /// Schedules a client's next pipeline after a random think time.
    fn schedule_next(&mut self, world: &mut World, client: usize) {
        if self.is_under_load {
            let at = world.now() + THINK_TIME_MAX.mul_f64(self.rng.f64());
            world.set_timer(at, Timer::Client(to_u32(client)));
        }
    }

    /// Sends a client's next pipeline. While its node is frozen, the client waits instead.
    fn send_next(&mut self, world: &mut World, client: usize) {
        match (self.clients.node_of(world, client), self.fixed_pipeline.take()) {
            (Some(_), Some(requests)) => self.clients.send(world, client, &requests),
            (Some(node), None) if self.is_under_load && world.is_responsive(node) => {
                let requests = self.clients.random_pipeline(client, &mut self.rng);
                self.clients.send(world, client, &requests);
            }
            (Some(_), None) => self.schedule_next(world, client),
            (None, _) => {}
        }
    }
}

impl Trial<'_, PartitionedChecker<'_>> {
    fn run_script(&mut self) -> Result<(), Violation> {
        let script = self.checker.script;
        self.world.set_timer(Time::START, Timer::Operator);
        if !script.starts_unformed {
            self.preload()?;
        }
        let load_start = self.world.now();
        self.checker.is_under_load = true;
        self.world.begin_load(load_start.since(Time::START));
        // These three are extra clients, each with checks of its own: one appends to a Redis stream, one tests strong
        // mode's guarantees on locks and given-up writes, and one tests the order within pipelines.
        self.stream_client.start(&mut self.world);
        GuaranteeChecker::start(&mut self.world);
        self.pipeline_clients.start(&mut self.world);
        for (number, (delay, _)) in script.orders.iter().enumerate() {
            self.world.set_timer(load_start + *delay, Timer::Order(to_u32(number)));
        }
        self.run_until(self.world.faults_end())?;
        self.checker.is_under_load = false;
        // If the cluster does not come to rest, a wrong reply may be the cause. So check the replies before reporting
        // that.
        let rest_result = self.wait_until(Self::check_at_rest);
        replies::check(script, &self.checker.clients.records)
            .map_err(|it| self.to_violation(it))?;
        rest_result?;
        self.record_convergence();
        // Read every key at every node.
        let records = &self.checker.clients.records.all;
        let keys: BTreeSet<_> = records.iter().map(|it| it.key().to_owned()).collect();
        let reads: Vec<_> = keys.into_iter().map(|key| (vec![key], Action::Read)).collect();
        let first_final_read = records.len();
        for node in self.world.hosts().map(|(node, _)| node).collect::<Vec<_>>() {
            self.send_and_wait(node, reads.clone())?;
        }
        self.run_final_checks(first_final_read).map_err(|it| self.to_violation(it))
    }

    /// Lets the cluster form, and stores keys durably at all their replicas.
    fn preload(&mut self) -> Result<(), Violation> {
        self.wait_until(Self::check_at_rest)?;
        let keys = (0..PRELOADED_KEYS)
            .flat_map(|it| [READ_ONLY, DELETE_ONLY].map(|prefix| format!("{prefix}{it}")));
        self.send_and_wait(0, keys.map(|key| (vec![key.clone()], Action::Write(key))).collect())?;
        if let Some(failed) =
            self.checker.clients.records.all.iter().find(|it| !it.is_acknowledged())
        {
            return Err(self.to_violation(("served", failed.to_string())));
        }
        self.wait_until(Self::check_at_rest)?;
        self.run_until(self.world.now() + 2 * SYNC_INTERVAL)
    }

    /// Sends a pipeline from a new client, and waits for the replies.
    fn send_and_wait(&mut self, node: usize, requests: Vec<Request>) -> Result<(), Violation> {
        let client = self.checker.clients.connect(&self.world, node);
        self.checker.fixed_pipeline = Some(requests);
        self.step(Happening::Timer(Timer::Client(to_u32(client))))?;
        self.wait_until(Self::check_answered)
    }

    /// Runs the world until `check` passes, and fails with its reason after `TIMEOUT`.
    fn wait_until(&mut self, check: fn(&Self) -> Result<(), String>) -> Result<(), Violation> {
        self.wait_for(TIMEOUT, POLL_INTERVAL, |trial| check(trial).is_ok())?;
        check(self).map_err(|why| self.to_violation(("rest", why)))
    }

    fn check_answered(&self) -> Result<(), String> {
        if self.world.owes_reply() { Err("a request has no reply".to_owned()) } else { Ok(()) }
    }

    /// Fails with the reason why the cluster is not at rest, or why the operator or a client still waits.
    fn check_at_rest(&self) -> Result<(), String> {
        let PartitionedChecker { script, operator, latest_table, .. } = &self.checker;
        rest::check(&self.world, script.layout, &latest_table.table)?;
        if operator.has_pending_departure(&self.world) {
            return Err("a node has not left".to_owned());
        }
        match operator.requested_mode.or(script.plan.consistency_flag) {
            Some(mode) if mode != latest_table.table.mode => Err(format!("the mode is not {mode}")),
            _ => self.check_answered(),
        }
    }

    /// Runs the checks at the end of the trial, on:
    /// - the final reads, which begin at the record with the index `first_final_read`;
    /// - all replies;
    /// - each serving replica's copy of the Redis stream that `sim::streams` appends to.
    fn run_final_checks(&mut self, first_final_read: usize) -> Result<(), Finding> {
        let (world, PartitionedChecker { script, clients, latest_table, .. }) =
            (&self.world, &mut self.checker);
        let shards = world.hosts().flat_map(|(_, host)| host.data_shards());
        let orphans = ExcusedWrites::from_orphans(&world.plan, shards.map(|(_, shard)| shard));
        outcome::check(&clients.records.all, first_final_read, &orphans)?;
        replies::check(script, &clients.records)?;
        let id = script.layout.shard_of(streams::KEY.as_bytes());
        let serving = latest_table.table.placement(id).into_iter().flat_map(|it| it.serving());
        let mut replicas = serving.filter_map(|node| world.host(index_of(node))?.shard(id));
        replicas
            .try_for_each(|it| self.stream_client.check(world, it).map_err(|why| ("stream", why)))
    }

    fn to_violation(&self, (check_name, what): Finding) -> Violation {
        self.new_violation(None, check_name, what)
    }

    /// Lets the operator repeat the commands that have not taken effect yet, stops the nodes that have left, and checks
    /// the status that one remaining member reports.
    fn poll_operator(&mut self) -> Result<(), Finding> {
        let nodes = 0..self.world.plan().nodes;
        // Other nodes may dial a node once it has durably joined the cluster.
        for node in nodes.clone() {
            let has_joined = |control: Shard| control.members().count() > 1;
            if !self.world.nodes[node].is_dialable
                && self.world.durable_copy(node, CONTROL).is_some_and(has_joined)
            {
                self.world.nodes[node].is_dialable = true;
                self.world.reevaluate_links_of(node);
            }
        }
        for node in
            self.checker.operator.repeat_commands(&mut self.world, &self.checker.latest_table.table)
        {
            self.trace(|_| format!("n{} has left and stops", node + 1));
            self.world.destroy(node);
        }
        self.world.set_timer(self.world.now() + POLL_INTERVAL, Timer::Operator);
        let mut members = nodes.filter(|node| !self.checker.operator.dismissed.contains(node));
        let polled_node = members.find(|node| self.world.is_responsive(*node));
        polled_node.map_or(Ok(()), |node| self.checker.status_checker.check(&self.world, node))
    }

    fn give_order(&mut self, order: OperatorOrder) {
        self.trace(|_| trace::order(order));
        match order {
            OperatorOrder::Leave(node) => self.checker.operator.leave(node),
            OperatorOrder::Retire(node) => self.checker.operator.retire(&mut self.world, node),
            OperatorOrder::Switch(mode) => self.checker.operator.requested_mode = Some(mode),
            OperatorOrder::Destroy(node) => {
                let may_lose_writes = true;
                self.checker.on_crash(&self.world, node, may_lose_writes);
                self.world.destroy(node);
                self.checker.operator.on_destroyed(node);
            }
        }
    }

    /// Processes the results of a step. It marks the writes that a crash has lost, connects clients to restarted nodes,
    /// and handles replies, new placement tables and deleted replicas.
    fn process_step_results(&mut self, replies: Vec<(Token, ClientReply)>) -> Result<(), Finding> {
        let (world, checker) = (&mut self.world, &mut self.checker);
        let vectors_before_crash = std::mem::take(&mut checker.vectors_before_crash);
        copies::mark_lost_writes(
            world,
            checker.script.layout,
            vectors_before_crash,
            &mut checker.clients.records.all,
        );
        for node in 0..world.plan().nodes {
            let incarnation = world.incarnation(node);
            if checker.is_under_load
                && world.is_responsive(node)
                && checker.client_incarnations.insert(node, incarnation) != Some(incarnation)
            {
                let client = checker.clients.connect(world, node);
                checker.schedule_next(world, client);
            }
        }
        for (event, (node, shard)) in world.output().events.iter().zip(&world.effects.event_sources)
        {
            // The replica has written the roster entry with which it leaves.
            if let Event::Enrolled { state: State::Left, .. } = event
                && let Some(replica) = world.host(*node).and_then(|host| host.shard(*shard))
            {
                checker.vectors_at_leave.insert((*node, *shard), replica.vector().clone());
            }
        }
        if self.is_traced() {
            trace::events(&self.world).into_iter().for_each(|line| self.trace(|_| line));
        }
        replies.into_iter().try_for_each(|(token, reply)| self.on_reply(token, reply))?;
        for report in std::mem::take(&mut self.world.effects.placement_reports) {
            match report {
                PlacementReport::Table(stored) => self.on_table(stored)?,
                PlacementReport::Deleted(replica) => self.on_replica_deleted(&replica)?,
            }
        }
        Ok(())
    }

    fn on_reply(&mut self, token: Token, mut reply: ClientReply) -> Result<(), Finding> {
        let (records, record_index) = (&mut self.checker.clients.records, token.0 as usize);
        // An injected bug, to test the checkers.
        if self.world.plan.has_defect(Defect::AnswersNilForErrors)
            && !matches!(reply, ClientReply::Answer(..))
            && records.all[record_index].operation.action == Action::Read
        {
            reply = ClientReply::Answer(Answer::Nil, None);
        }
        let first_record =
            records.on_reply(self.world.now(), token, &reply).map_err(|why| ("reply", why))?;
        first_record.ok_or_else(|| ("reply", "a request was answered twice".to_owned()))?;
        let client = records.all[record_index].operation.client;
        let node = self.checker.clients.node_of(&self.world, client).unwrap_or_default();
        self.trace(|checker| {
            format!("n{} {}", node + 1, checker.clients.records.all[record_index])
        });
        if self.checker.clients.on_reply(client) {
            self.checker.schedule_next(&mut self.world, client);
        }
        Ok(())
    }

    fn on_replica_deleted(&mut self, replica: &Shard) -> Result<(), Finding> {
        let (node, shard) = (index_of(replica.config().node), replica.config().shard);
        self.trace(|_| format!("n{} deletes its replica of shard {shard}", node + 1));
        let PartitionedChecker {
            script, clients, operator, latest_table, vectors_at_leave, ..
        } = &mut self.checker;
        let required_writes =
            vectors_at_leave.remove(&(node, shard)).unwrap_or_else(|| replica.vector().clone());
        copies::check_deletion(
            &self.world,
            script.layout,
            &latest_table.table,
            operator,
            replica,
            &required_writes,
            &clients.records.all,
        )
    }

    /// Records a placement table if it is new, and counts a completed mode switch. If the table advances a shard's
    /// move, this may schedule a crash of one of that shard's nodes, to test that step of the move.
    fn on_table(&mut self, stored: Arc<StoredTable>) -> Result<(), Finding> {
        if stored.table.version <= self.checker.latest_table.table.version {
            return Ok(());
        }
        let previous = std::mem::replace(&mut self.checker.latest_table, Arc::clone(&stored));
        self.trace(|_| trace::table(&previous.table, &stored.table));
        let (world, checker, table) = (&mut self.world, &mut self.checker, &stored.table);
        // The mode counts only once some shard takes requests (`is_open`).
        if let Some(mode) =
            table.settled_mode().filter(|_| table.shards.iter().any(|it| it.is_open))
        {
            checker.switch_count +=
                usize::from(checker.settled_mode.replace(mode).is_some_and(|old| old != mode));
        }
        let moved_placement =
            table.shards.iter().find(|it| it.changed_in == table.version && it.is_moving());
        if let Some(placement) =
            moved_placement.filter(|_| checker.rng.f64() < checker.script.move_crash_probability)
            && let Some((node, _)) = checker.rng.choice(&placement.members)
        {
            let crash_at = world.now() + MOVE_CRASH_DELAY_MAX.mul_f64(checker.rng.f64());
            let start_at = crash_at + MOVE_CRASH_DOWNTIME_MAX.mul_f64(checker.rng.f64());
            if checker.is_under_load && crash_at < world.faults_end() {
                world.add_act(crash_at, Act::Crash(index_of(*node)));
                world.add_act(start_at, Act::Restart(index_of(*node)));
            }
        }
        copies::check_dropped_nodes(&previous.table, table, &checker.operator)
    }
}
