//! A simulated cluster for load tests. A test's script calls the methods of `Cluster` to send requests and inject
//! failures. After every simulated event, the cluster checks that no request is overdue and that the traffic is within
//! its limit. A failed check is returned as a `Violation`.
//!
//! Each node *owes* its clients a certain kind of reply (`OwedReply`), and the script's failures lower what it owes:
//!
//! | State of the node | Required reply |
//! |---|---|
//! | Healthy | `Answer`: a successful reply, within a time limit |
//! | Returning or overloaded | `AnswerOrRefusal` |
//! | Cut off | `Reply`: any reply, even `UNKNOWN` |
//! | Crashed or frozen | `Nothing` |
//!
//! In the last two states a node is *away*, and otherwise it is *present*. A `Key` stands for one write: it is a key
//! with one version of its value. `pass` lets time pass, and `settle` ends a load and checks the result.

use std::collections::BTreeMap;
use std::time::Duration;

use super::clients::{Answered, Key, OwedReply, Request, Requests};
use super::meter::Meter;
use super::trace::{self, Trace};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::config::{Durability, VOTERS_DEFAULT};
use crate::protocol::model::level::LEVEL_MAX;
use crate::protocol::model::time::Time;
use crate::protocol::profile::Profile;
use crate::protocol::strong::SwitchOrder;
use crate::sim::check::Violation;
use crate::sim::happening::{Happening, Timer};
use crate::sim::plan::{Act, Plan, Settings, StrongSettings, Wires, id_of};
use crate::sim::rig::FAILURE_DETECTION_DELAY;
use crate::sim::story::Story;
use crate::sim::trial::Verdict;
use crate::sim::world::{World, index_of};

/// The size of a small value.
pub(super) const SMALL_BYTES: usize = 20;

/// The time limits for a request, a mode switch and convergence. The time to transfer the load's bytes is added to
/// each. In a partitioned cluster, convergence includes the moves of replicas.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
const SWITCH_TIME_MAX: Duration = Duration::from_secs(10);
const CONVERGENCE_TIME_MAX: Duration = Duration::from_secs(30);

/// A log may grow for a while after the clients have stopped, because timers add voters and restore the preferred
/// primary. `settle` waits at most this many seconds for that to end.
const LOG_GROWTH_SECONDS_MAX: usize = 5;

/// Once the links have been idle for `RECOVERY_TIME`, service must be normal again: a small request must finish within
/// `NORMAL_TIME_MAX` plus `NORMAL_ROUND_TRIPS_MAX` round trips.
const RECOVERY_TIME: Duration = Duration::from_secs(3);
const NORMAL_TIME_MAX: Duration = Duration::from_millis(200);
const NORMAL_ROUND_TRIPS_MAX: u32 = 10;

/// How often `wait_while` polls its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a partitioned cluster is asked for a switch again. There the request is a compare-and-set of the placement
/// table, which may fail.
const SWITCH_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The disks are fast, so that the links set the pace.
const SYNC_TIME_MAX: Duration = Duration::from_micros(500);

/// How a [`Cluster`] is set up.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Conditions {
    /// How many nodes there are.
    pub nodes: usize,
    /// `--voters`.
    pub voters: usize,
    /// `--shards` and `--replicas`.
    pub layout: Option<Layout>,
    /// The seed for all randomness.
    pub seed: u64,
    /// `--wire-level`.
    pub level: u8,
    /// Whether the receivers of a large value may exchange its stripes. Otherwise each gets a whole copy.
    pub uses_stripes: bool,
    /// `--interval`.
    pub interval: Duration,
    /// Whether writes are pushed at once. Otherwise only rounds spread them.
    pub is_eager: bool,
    /// The scenario's name, for the result.
    pub(super) name: &'static str,
    profile: Profile,
}

/// A cluster under load. Each method that advances time returns the first violation that it finds.
pub struct Cluster {
    world: World,
    requests: Requests,
    /// The clients that repeat a request, by their number.
    clients: BTreeMap<u32, Client>,
    /// How many such clients were ever started, which is also the number of the latest.
    clients_started: u32,
    /// For each node, the kind of reply that it owes to a new request.
    owed_replies: Vec<OwedReply>,
    /// Counts the requested and the sent bytes, from which the time and traffic limits follow.
    meter: Meter,
    trace: Trace,
    /// The run's result so far: its numbers of steps and switches.
    verdict: Verdict,
}

/// A client that repeats one request, with a pause after each reply.
#[derive(Clone, Copy, Debug)]
struct Client {
    node: usize,
    /// The size of the values that it writes. With `None` it reads the last small write instead.
    write_bytes: Option<usize>,
    pause: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    Get,
    Set,
}

impl Conditions {
    /// An unpartitioned cluster with default settings and `--durability always`.
    pub fn new(nodes: usize, profile: Profile) -> Self {
        Self {
            nodes,
            voters: VOTERS_DEFAULT,
            layout: None,
            seed: 1,
            name: "load",
            level: LEVEL_MAX,
            uses_stripes: true,
            interval: Settings::default().interval,
            is_eager: true,
            profile,
        }
    }
}

impl Cluster {
    /// Starts the nodes; [`Cluster::form`] comes next.
    pub fn new(conditions: Conditions) -> Self {
        let Conditions {
            nodes,
            voters,
            layout,
            seed,
            name,
            level,
            uses_stripes,
            interval,
            is_eager,
            profile,
        } = conditions;
        // A partitioned cluster also has the control shard.
        let shards = 1 + layout.map_or(0, Layout::shards);
        let (meter, mut trace) = (Meter::new(&profile, nodes, shards), Trace::default());
        let flags = layout.map_or(format!("--voters {voters}"), |it| it.to_string());
        let links = profile.description();
        trace.step(Time::START, format!("{nodes} nodes, {flags} --wire-level {level}; {links}"));
        let settings = Settings {
            roster: true,
            interval,
            eager: is_eager,
            durability: Durability::Always,
            // The cluster starts in eventual mode (`starts: false`) and can switch. `is_judged` would keep it in strong
            // mode, for the linearizability check.
            strong: Some(StrongSettings { starts: false, voters, is_judged: false }),
            ..Settings::default()
        };
        let plan =
            Plan::without_acts(name, seed, nodes, settings, Wires::Profile(Box::new(profile)));
        let plan = Plan {
            detection: FAILURE_DETECTION_DELAY,
            layout,
            level,
            uses_stripes,
            has_startup: true,
            sync_time_max: SYNC_TIME_MAX,
            ..plan
        };
        let keeps_sent_messages = true;
        let world = World::new(plan, keeps_sent_messages);
        Self {
            verdict: Verdict::new(&world),
            world,
            requests: Requests::default(),
            clients: BTreeMap::new(),
            clients_started: 0,
            owed_replies: vec![OwedReply::Answer; nodes],
            meter,
            trace,
        }
    }

    /// Waits for the nodes to connect and converge, and switches them to `mode`.
    pub fn form(&mut self, mode: Mode) -> Result<(), Violation> {
        self.pass(RECOVERY_TIME)?;
        self.await_convergence()?;
        self.switch(mode)?;
        self.settle().map(drop)
    }

    /// The virtual time.
    pub fn now(&self) -> Time {
        self.world.now()
    }

    /// The primary of the first shard.
    pub fn primary(&self) -> Option<usize> {
        let voters = self.world.data_replicas().filter(|(.., it)| it.has_vote());
        let (.., voter) = voters.min_by_key(|(_, id, _)| *id)?;
        voter.strong_status().primary.map(index_of)
    }

    /// Whether a node votes in a data shard.
    pub fn is_voter(&self, node: usize) -> bool {
        self.world.data_replicas().any(|(owner, _, it)| owner == node && it.has_vote())
    }

    /// How long it takes to send a value of this size to every other node, one copy after another, at the rate of the
    /// slowest link.
    pub fn transfer_time(&self, bytes: usize) -> Duration {
        self.meter.transfer_time(bytes)
    }

    /// The requests that were sent at `since` or later and have their answer.
    pub fn answered(&self, since: Time) -> Vec<Answered> {
        self.requests.answered().filter(|it| it.asked >= since).collect()
    }

    /// The bytes that were sent to a node and by it, since the last [`Cluster::settle`].
    pub fn traffic(&self, node: usize) -> (usize, usize) {
        (self.meter.bytes_received[node], self.meter.bytes_sent_by[node])
    }

    /// Sends a `SET` of a new key from a new client.
    pub fn set(&mut self, node: usize, bytes: usize) -> Result<Key, Violation> {
        let key = self.requests.new_key(bytes);
        self.send(node, key, RequestKind::Set, None).map(|()| key)
    }

    /// Sends a `SET` of an earlier key from a new client. The key's earlier writes must have their answers.
    pub fn overwrite(&mut self, node: usize, key: Key, bytes: usize) -> Result<Key, Violation> {
        let key = self.requests.next_version(key, bytes);
        self.send(node, key, RequestKind::Set, None).map(|()| key)
    }

    /// Whether every replica has the value of this acknowledged write.
    pub fn has_arrived(&self, key: Key) -> bool {
        self.lacking(key).is_empty()
    }

    /// The running nodes whose replica lacks the value of this write. Until the write is acknowledged, all replicas
    /// count as lacking it.
    pub fn lacking(&self, key: Key) -> Vec<usize> {
        self.requests.lacking_nodes(&self.world, key)
    }

    /// Waits until the replicas of all healthy nodes have this write. If the write has ended in `UNKNOWN`, it may never
    /// arrive, so the wait ends too.
    pub(super) fn await_copies(&mut self, key: Key) -> Result<(), Violation> {
        self.wait_while(REQUEST_TIME_MAX, |cluster| {
            let lagging_node = cluster
                .lacking(key)
                .into_iter()
                .find(|node| cluster.owed_replies[*node] == OwedReply::Answer);
            let lagging_node = lagging_node.filter(|_| !cluster.requests.is_given_up(key));
            Ok(lagging_node.map(|node| format!("node {node} lacks a value of {} bytes", key.bytes)))
        })
    }

    /// Whether every replica would confirm this write to `WAIT`, also if it was overwritten.
    pub fn is_confirmed(&self, key: Key) -> bool {
        self.requests.is_confirmed(&self.world, key)
    }

    /// Sends a `GET` from a new client.
    pub fn get(&mut self, node: usize, key: Key) -> Result<(), Violation> {
        self.send(node, key, RequestKind::Get, None)
    }

    /// Starts a client that writes values of one size until [`Cluster::settle`], with a pause after each reply.
    pub fn start_writer(&mut self, node: usize, bytes: usize, pause: Duration) {
        self.start_client(Client { node, write_bytes: Some(bytes), pause });
    }

    /// Like `start_writer`, for a client that reads the latest small value.
    pub fn start_reader(&mut self, node: usize, pause: Duration) {
        self.start_client(Client { node, write_bytes: None, pause });
    }

    /// Declares that the script is about to send more than the links can carry. Until [`Cluster::settle`], nodes may
    /// then refuse requests.
    pub fn overload(&mut self) {
        self.trace_action("an overload begins".to_owned());
        for (node, owed) in self.owed_replies.iter_mut().enumerate() {
            *owed = OwedReply::AnswerOrRefusal.min(*owed);
            self.requests.lower_owed_reply(node, *owed);
        }
    }

    /// Takes a node off the network without notice. It keeps running, and must give each request some reply.
    pub fn cut_off(&mut self, node: usize) {
        self.trace_action(format!("node {node} is cut off"));
        self.set_owed_reply(node, OwedReply::Reply);
    }

    /// Cuts a node off during a burst of small writes. Some of the writes have then left the node, but the votes on
    /// them never reach it.
    pub fn cut_off_while_writing(&mut self, node: usize) -> Result<(), Violation> {
        for _ in 0..16 {
            self.set(node, SMALL_BYTES)?;
            self.pass(Duration::from_micros(250))?;
        }
        self.cut_off(node);
        Ok(())
    }

    /// Relaxes the checks before `failing_node` fails in eventual mode. Until the other nodes detect the failure, they
    /// may still route writes to its replicas. Such a write cannot be sent to another replica, because in this mode it
    /// has no ticket and could be applied twice. So it may end in `UNKNOWN`.
    pub(super) fn allow_unknown_writes_via(&mut self, failing_node: usize) {
        let replicas = Vec::from_iter(self.world.listed_replicas().map(|(node, id, _)| (node, id)));
        let shards = replicas.iter().filter(|(node, _)| *node == failing_node).map(|(_, id)| *id);
        let routes = shards.flat_map(|id| (0..self.owed_replies.len()).map(move |node| (node, id)));
        let until = self.now() + FAILURE_DETECTION_DELAY;
        // Only a node without its own replica of a shard routes that shard's writes.
        self.requests.routes_broken_until =
            routes.filter(|route| !replicas.contains(route)).map(|route| (route, until)).collect();
    }

    /// Adds a one-way delay to all links of a node, without notice, until [`Cluster::settle`].
    pub fn set_delay(&mut self, node: usize, delay: Duration) {
        self.trace_action(format!("the links of node {node} get {delay:?} of extra delay"));
        self.world.network.set_delay(node, delay);
    }

    /// Kills a node and erases its disk. `bring_back` starts it again.
    pub fn wipe(&mut self, node: usize) {
        self.crash(node);
        // The node must fetch all values again, so allow for that traffic.
        self.meter.count_request(self.requests.acknowledged_keys().map(|it| it.bytes).sum());
        self.world.perform(Happening::Act(Act::Wipe(node)));
    }

    /// Kills a node.
    pub fn crash(&mut self, node: usize) {
        self.trace_action(format!("node {node} crashes"));
        self.stop_node(node, Act::Crash(node));
    }

    /// Stops a node's process, which keeps its memory.
    pub fn freeze(&mut self, node: usize) {
        self.trace_action(format!("node {node} freezes"));
        self.stop_node(node, Act::Pause(node));
    }

    fn stop_node(&mut self, node: usize, act: Act) {
        self.world.perform(Happening::Act(act));
        self.clients.retain(|_, client| client.node != node);
        self.set_owed_reply(node, OwedReply::Nothing);
    }

    /// Brings back a node that was cut off, frozen or killed. It may refuse requests until [`Cluster::settle`].
    pub fn bring_back(&mut self, node: usize) -> Result<(), Violation> {
        self.trace_action(format!("node {node} returns"));
        self.set_owed_reply(node, OwedReply::AnswerOrRefusal);
        let act = if self.world.is_paused(node) { Act::Resume(node) } else { Act::Restart(node) };
        self.step_and_check(node, |world| world.perform(Happening::Act(act)))
    }

    /// Switches the mode, and waits until all present nodes have switched. A switch to strong mode leaves out the nodes
    /// that are away.
    pub fn switch(&mut self, to: Mode) -> Result<(), Violation> {
        let (away, present): (Vec<_>, Vec<_>) = (0..self.owed_replies.len())
            .partition(|node| self.owed_replies[*node] <= OwedReply::Reply);
        let has_switched = |cluster: &Self| {
            present.iter().all(|node| cluster.world.settled_mode(*node) == Some(to))
        };
        if has_switched(self) {
            return Ok(());
        }
        self.trace_action(format!("switch to {to}"));
        let without = away.into_iter().filter(|_| to == Mode::Strong).map(id_of).collect();
        let order = SwitchOrder { without, ..SwitchOrder::to(to) };
        let layout = self.world.plan.layout;
        if layout.is_some() && !order.without.is_empty() {
            // A left-out member's replicas are moved to other nodes, and back when it returns. Allow for that traffic.
            self.meter.count_request(self.requests.acknowledged_keys().map(|it| it.bytes).sum());
        }
        self.requests.strong_since = None;
        let mut next_request_at = Some(self.now());
        self.wait_while(SWITCH_TIME_MAX, |cluster| {
            if next_request_at.is_some_and(|at| at <= cluster.now()) {
                next_request_at = layout.map(|_| cluster.now() + SWITCH_RETRY_INTERVAL);
                cluster
                    .step_and_check(present[0], |world| world.request_switch(present[0], &order))?;
            }
            Ok((!has_switched(cluster)).then(|| format!("the switch to {to} has not finished")))
        })?;
        self.requests.strong_since = (to == Mode::Strong).then_some(self.now());
        self.verdict.switches += 1;
        Ok(())
    }

    /// Runs the simulation for `time`, with checks after every step.
    pub fn pass(&mut self, time: Duration) -> Result<(), Violation> {
        let end = self.now() + time;
        while let Some(event) = self.world.next(end) {
            if let Happening::Routed { from, to, frame } = &event {
                self.trace_detail(frame.len(), || {
                    format!("{to} <- {from}: {} routed bytes", frame.len())
                });
            }
            match (event.node(), event) {
                (_, Happening::Timer(Timer::Client(client))) => self.send_for_client(client)?,
                (Some(node), event) => self.step_and_check(node, |world| world.perform(event))?,
                (None, event) => self.world.perform(event),
            }
        }
        Ok(())
    }

    /// Waits for the replies to all requests so far, at the nodes that are not cut off.
    pub fn await_replies(&mut self) -> Result<(), Violation> {
        let now = self.now();
        self.wait_while(REQUEST_TIME_MAX, |cluster| {
            let is_reachable =
                |request: &&Request| cluster.owed_replies[request.node] > OwedReply::Reply;
            let oldest = cluster
                .requests
                .pending()
                .find(is_reachable)
                .filter(|request| request.sent_at <= now);
            Ok(oldest.map(|request| format!("{request} has no reply")))
        })
    }

    /// Stops the clients, removes extra delays and waits for convergence. All nodes must have been brought back. Then
    /// checks that the data is right, that requests are fast again, and that the links are idle. Returns the bytes sent
    /// to each node since the last call.
    pub fn settle(&mut self) -> Result<Vec<usize>, Violation> {
        self.clients.clear();
        (0..self.owed_replies.len())
            .for_each(|node| self.world.network.set_delay(node, Duration::ZERO));
        self.await_convergence()?;
        self.trace_action(format!("at rest after {} bytes", self.meter.bytes_sent));
        self.pass(RECOVERY_TIME)?;
        let received = self.meter.bytes_received.clone();
        self.requests.check_contents(&self.world).map_err(|what| self.violation(&what))?;
        // Service must be normal: a small write and a read at each node finish quickly.
        self.owed_replies.fill(OwedReply::Answer);
        for node in 0..self.owed_replies.len() {
            let key = self.set(node, SMALL_BYTES)?;
            self.get(node, key)?;
        }
        let round_trip = 2 * self.world.plan().wires.latency_max(self.owed_replies.len());
        self.pass(NORMAL_TIME_MAX + NORMAL_ROUND_TRIPS_MAX * round_trip)?;
        if let Some(slow) = self.requests.pending().next() {
            return Err(self.violation(&format!("{slow} is slow, although the links are idle")));
        }
        // Find a second in which no log grows, and check that the links were idle during it.
        for _ in 0..=LOG_GROWTH_SECONDS_MAX {
            let log_slots = self.world.applied_slot_total();
            self.meter.reset(self.now());
            self.pass(Duration::from_secs(1))?;
            if self.world.applied_slot_total() == log_slots {
                break;
            }
        }
        self.meter
            .check_idle_traffic(self.now())
            .map_err(|what| self.violation(&format!("at rest, {what}")))?;
        self.meter.reset(self.now());
        Ok(received)
    }

    /// Returns the result of the run, which ended with `violation` if that is set. Writes the run's trace to `story`.
    pub(super) fn verdict(
        self,
        violation: Option<Violation>,
        story: Option<&mut Story>,
    ) -> Verdict {
        story.into_iter().for_each(|story| self.trace.write_to(story));
        let (lasted, writes) =
            (self.now().since(Time::START), self.requests.acknowledged_keys().count());
        Verdict { violation, lasted, writes, tally: *self.world.tally(), ..self.verdict }
    }

    pub(super) fn trace_action(&mut self, line: String) {
        self.trace.step(self.world.now(), line);
    }

    fn trace_detail(&mut self, bytes: usize, line: impl FnOnce() -> String) {
        if bytes >= trace::BYTES_MIN {
            self.trace.detail(self.world.now(), &line());
        }
    }

    fn violation(&self, what: &str) -> Violation {
        let what = format!("{what}{}{}", self.trace.summary(), self.world.describe_replicas());
        Violation { at: self.now(), node: None, checker: "progress", what }
    }

    /// Sets the kind of reply that a node owes. If that makes the node away, cuts it off from the present nodes, and
    /// otherwise connects it to them.
    fn set_owed_reply(&mut self, node: usize, owed_reply: OwedReply) {
        self.owed_replies[node] = owed_reply;
        self.requests.lower_owed_reply(node, owed_reply);
        // Nodes reach each other only if both are present or both are away.
        let is_away =
            Vec::from_iter(self.owed_replies.iter().map(|owed| *owed <= OwedReply::Reply));
        self.world.partition_network(&is_away);
    }

    /// Waits until all links are up and have nothing queued, no client waits, and the replicas have converged.
    fn await_convergence(&mut self) -> Result<(), Violation> {
        self.wait_while(CONVERGENCE_TIME_MAX, |cluster| {
            let (network, nodes) = (&cluster.world.network, cluster.owed_replies.len());
            let is_linked =
                (0..nodes).all(|one| (0..one).all(|other| network.is_connected(one, other)));
            Ok(if is_linked && cluster.meter.is_drained(cluster.now()) {
                cluster.world.unconverged_reason()
            } else {
                Some("the links are busy or down".to_owned())
            })
        })
    }

    /// Runs the simulation until `reason_to_wait` returns `None`. Fails with the last reason after `time_max` plus the
    /// time to transfer the load.
    fn wait_while(
        &mut self,
        time_max: Duration,
        mut reason_to_wait: impl FnMut(&mut Self) -> Result<Option<String>, Violation>,
    ) -> Result<(), Violation> {
        let (began_at, time_max) = (self.now(), time_max + self.meter.extra_time());
        while let Some(reason) = reason_to_wait(self)? {
            if self.now().since(began_at) > time_max {
                return Err(self.violation(&format!("after {time_max:.1?}, {reason}")));
            }
            self.pass(POLL_INTERVAL)?;
        }
        Ok(())
    }

    fn start_client(&mut self, client: Client) {
        self.clients_started += 1;
        self.clients.insert(self.clients_started, client);
        let at = self.now() + self.world.random_delay(client.pause);
        self.world.set_timer(at, Timer::Client(self.clients_started));
    }

    fn send_for_client(&mut self, number: u32) -> Result<(), Violation> {
        let Some(&Client { node, write_bytes: bytes, .. }) = self.clients.get(&number) else {
            return Ok(());
        };
        let key = match bytes {
            Some(bytes) => Some(self.requests.new_key(bytes)),
            None => self.requests.acknowledged_keys().rfind(|it| it.bytes <= SMALL_BYTES),
        };
        let kind = if bytes.is_some() { RequestKind::Set } else { RequestKind::Get };
        key.map_or(Ok(()), |key| self.send(node, key, kind, Some(number)))
    }

    fn send(
        &mut self,
        node: usize,
        key: Key,
        kind: RequestKind,
        client: Option<u32>,
    ) -> Result<(), Violation> {
        let is_read = kind == RequestKind::Get;
        let request = Request {
            node,
            key,
            is_read,
            sent_at: self.now(),
            owed_reply: self.owed_replies[node],
            client,
        };
        self.trace_detail(key.bytes, || request.to_string());
        self.meter.count_request(key.bytes);
        let command = self.requests.register(request);
        self.step_and_check(node, |world| world.with_host(node, |host| host.submit(vec![command])))
    }

    /// Runs `perform`, which is one event or action at `node`, and then checks the replies and the traffic that it
    /// caused.
    fn step_and_check(
        &mut self,
        node: usize,
        perform: impl FnOnce(&mut World),
    ) -> Result<(), Violation> {
        self.world.begin_step();
        perform(&mut self.world);
        self.verdict.steps += 1;
        self.meter.observe(&mut self.world);
        self.trace.observe(&self.world, node);
        self.check_step().map_err(|what| self.violation(&what))
    }

    /// Validates the last step's replies and schedules their clients' next requests. Then checks that no request is
    /// overdue, and that the traffic is within its limit.
    fn check_step(&mut self) -> Result<(), String> {
        let now = self.now();
        for (token, reply) in std::mem::take(&mut self.world.effects.client_replies) {
            let request = self.requests.check_reply(&self.world, token, &reply)?;
            if request.key.bytes >= trace::BYTES_MIN {
                self.trace.detail(now, &format!("{request} has its reply"));
            }
            if let Some((number, client)) =
                request.client.and_then(|it| self.clients.get_key_value(&it))
            {
                // Time must pass even if the reply came at once.
                let pause = client.pause.max(Duration::from_micros(100));
                self.world.set_timer(now + pause, Timer::Client(*number));
            }
        }
        let wait_max = REQUEST_TIME_MAX + self.meter.extra_time();
        let oldest = self.requests.pending().find(|it| it.owed_reply == OwedReply::Answer);
        match oldest.filter(|it| now.since(it.sent_at) > wait_max) {
            Some(request) => Err(format!("after {wait_max:.1?}, {request} has no reply")),
            None => self.meter.check_traffic(now),
        }
    }
}

#[cfg(test)]
mod diagnosis_tests;
#[cfg(test)]
mod failover_tests;
#[cfg(test)]
mod primary_tests;
