//! The harness for tests of the replicated log and the mode switch: a small in-memory cluster with virtual time, disks
//! and network.
//!
//! Tests name nodes by index, from 0. The methods `submit*` and `request*` return a token at once, and `await_reply`
//! advances time until its reply has come. `read`, `write`, `execute` and `switch` do both.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::protocol::command::operation::Mode;
use crate::protocol::command::operation::{Answer, Argument, Expiry, Moment, Operation, Text};
use crate::protocol::lifecycle::startup::Launch;
use crate::protocol::model::config::{Config, Durability};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::id::Origin;
use crate::protocol::model::level::{LEVEL_LATE_WRITES, LEVEL_MAX};
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::model::time::WallTime;
use crate::protocol::shard::Shard;
use crate::protocol::shard::recovery::Recovery;
use crate::protocol::strong::*;
use crate::protocol::wire::boundary::Lane;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::boundary::{Input, Reply, Request};
use crate::protocol::wire::codec;
use crate::protocol::wire::event::{Event, Notice};
use crate::protocol::wire::level::Levels;
use crate::protocol::wire::message::Envelope;
use crate::protocol::wire::message::Message;
use crate::protocol::wire::outcome::{Failure, Outcome, Token};

/// What the test network does with a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TestDelivery {
    /// The message is delivered.
    Arrives,
    /// The message is delivered twice.
    Twice,
    /// The message is delivered, and once more after [`Cluster::release_messages`].
    ReplayedLater,
    /// The message is dropped.
    Lost,
    /// The message is held until [`Cluster::release_messages`].
    Held,
}

/// Decides the delivery of each message, given the indexes of its sender and its receiver.
pub(super) type Network = Box<dyn FnMut(usize, usize, &Envelope) -> TestDelivery>;

/// One shard per node, in memory. By default a message takes a millisecond, and a record is durable at once.
pub(super) struct Cluster {
    pub(super) now: Time,
    /// Each node's shard, or `None` while the node is stopped.
    pub(super) shards: Vec<Option<Shard>>,
    /// Each node's journal, as a list of *journal pieces*: the byte strings from `Append::pieces`. Each holds whole
    /// records, and is durable entirely or not at all.
    pub(super) disks: Vec<Vec<Vec<u8>>>,
    /// How many journal pieces of each disk the last requested sync has covered. Only these survive `cut_power`.
    synced_pieces: BTreeMap<usize, usize>,
    /// The messages on their way, as (arrival time, sender, receiver, frame).
    pub(super) in_flight: VecDeque<(Time, NodeId, NodeId, Vec<u8>)>,
    /// The outcomes of tasks that no test has taken yet, without the details of failures.
    pub(super) replies: BTreeMap<Token, Outcome>,
    /// The same for the replies to requests, such as a switch.
    pub(super) request_replies: BTreeMap<Token, Reply>,
    pub(super) notices: Vec<(NodeId, Notice)>,
    pub(super) events: Vec<(NodeId, StrongEvent)>,
    /// A counter that makes tokens and seeds distinct.
    pub(super) serial: u64,
    /// The pairs of nodes without a link, the lower index first. Unlike `disconnect`, an edit here tells no node.
    pub(super) cut: Vec<(usize, usize)>,
    pub(super) network: Network,
    /// The held messages, as (sender, receiver, frame).
    pub(super) held_messages: Vec<(NodeId, NodeId, Vec<u8>)>,
    /// Nodes whose disks never sync. Their writes never become durable, and are lost when they stop.
    pub(super) stuck_disks: BTreeSet<usize>,
    /// How long a message takes. One on the stream of an exchange, such as a delta, takes three times as long.
    pub(super) hop: Duration,
    /// The transmission time per byte, in addition to `hop`.
    pub(super) time_per_byte: Duration,
    /// By how many milliseconds each node's wall clock is ahead. If this is empty, the nodes have no wall clocks.
    pub(super) clock_offsets: Vec<u64>,
    /// The node, if any, that sends its messages with a different protocol version.
    pub(super) other_version: Option<usize>,
    /// The errors of the frames that could not be decoded.
    pub(super) decode_errors: Vec<String>,
    /// The start-up options of nodes that run like servers. The `Fleet` harness in `operator_tests` sets them. Other
    /// nodes skip the start-up procedure.
    pub(super) launches: BTreeMap<usize, Launch>,
    /// The highest wire level of the nodes that are started from now on.
    pub(super) level: u8,
    /// Adjusts a node's configuration at each start.
    configure: Box<dyn Fn(&mut Config)>,
}

impl Cluster {
    /// Starts a cluster of `nodes` nodes, and runs it for 100 ms.
    pub(super) fn new(nodes: usize, configure: impl Fn(&mut Config) + 'static) -> Self {
        Self::partly_started(nodes, nodes, configure)
    }

    /// Like `new`, but starts only the first `started` nodes.
    pub(super) fn partly_started(
        nodes: usize,
        started: usize,
        configure: impl Fn(&mut Config) + 'static,
    ) -> Self {
        let mut cluster = Self {
            now: Time::START,
            shards: (0..nodes).map(|_| None).collect(),
            disks: vec![Vec::new(); nodes],
            synced_pieces: BTreeMap::new(),
            in_flight: VecDeque::new(),
            replies: BTreeMap::new(),
            request_replies: BTreeMap::new(),
            notices: Vec::new(),
            events: Vec::new(),
            serial: 0,
            cut: Vec::new(),
            network: Box::new(|_, _, _| TestDelivery::Arrives),
            held_messages: Vec::new(),
            stuck_disks: BTreeSet::new(),
            hop: Duration::from_millis(1),
            time_per_byte: Duration::ZERO,
            clock_offsets: Vec::new(),
            other_version: None,
            decode_errors: Vec::new(),
            launches: BTreeMap::new(),
            level: LEVEL_MAX,
            configure: Box::new(configure),
        };
        (0..started).for_each(|node| cluster.start(node));
        cluster.advance(Duration::from_millis(100));
        cluster
    }

    /// Sets the backlog size of the running nodes to zero, so they keep nothing for retired members.
    pub(super) fn keep_no_backlog(&mut self) {
        self.shards.iter_mut().flatten().for_each(|shard| shard.backlog_mut().set_limit(Some(0)));
    }

    /// Returns a node's wall-clock time, or 0 if it has no clock.
    pub(super) fn wall(&self, node: usize) -> WallTime {
        /// Where the clocks begin, in milliseconds. It leaves room for times in the past.
        const START_MILLIS: u64 = 1_000_000_000;
        let elapsed_millis = self.now.as_nanos() / 1_000_000;
        WallTime(
            self.clock_offsets.get(node).map_or(0, |offset| START_MILLIS + elapsed_millis + offset),
        )
    }

    pub(super) fn id(node: usize) -> NodeId {
        NodeId(node as u128 + 1)
    }

    /// The inverse of `id`.
    pub(super) fn index_of(id: NodeId) -> usize {
        id.0 as usize - 1
    }

    /// Starts a node from its disk, and links it with the running nodes that are not cut off from it.
    pub(super) fn start(&mut self, node: usize) {
        self.boot(node, false);
    }

    /// Like `start`, but tells the node that its journal has lost records.
    pub(super) fn start_damaged(&mut self, node: usize) {
        self.boot(node, true);
    }

    /// Removes three journal pieces from the middle of a node's disk, and starts the node as damaged.
    pub(super) fn start_with_journal_hole(&mut self, node: usize) {
        let pieces = self.disks[node].len();
        self.disks[node].drain(pieces / 2..pieces / 2 + 3);
        self.start_damaged(node);
    }

    fn boot(&mut self, node: usize, is_damaged: bool) {
        let id = Self::id(node);
        let seed = self.serial + 7 * node as u64;
        self.serial += 1;
        let mut config = Config::new(id, Origin(0), seed);
        config.durability = Durability::Always;
        config.interval = Duration::from_millis(200);
        (self.configure)(&mut config);
        let launch = self.launches.get(&node).copied();
        if let Some(launch) = launch {
            config.starts_strong = launch.consistency_flag == Some(Mode::Strong);
            if launch.site.directory.is_none() {
                config.durability = Durability::None;
            }
        }
        let mut recovery = Recovery::of(config.hash_seed, &self.disks[node]);
        if is_damaged {
            // Tell the shard that records are missing.
            recovery.doubt();
        }
        let (mut shard, append) = recovery.into_shard(config, seed as u32);
        self.disks[node].push(append.records);
        shard.support_levels(Levels::simulated(self.level));
        let mut output = Output::default();
        if let Some(launch) = launch {
            shard.launch(self.now, launch, &mut output);
        } else {
            shard.raise_wire_level(self.level);
        }
        self.shards[node] = Some(shard);
        self.disks[node]
            .extend(output.append.pieces().filter(|it| !it.is_empty()).map(<[u8]>::to_vec));
        for other in 0..self.shards.len() {
            if other != node && self.shards[other].is_some() && !self.is_cut(node, other) {
                self.handle(node, Input::PeerUp(Self::id(other), Duration::from_millis(1)));
                self.handle(other, Input::PeerUp(id, Duration::from_millis(1)));
            }
        }
        self.handle(node, Input::Wake(self.wall(node)));
    }

    /// Crashes a node. Its disk stays, and its peers notice at once.
    pub(super) fn stop(&mut self, node: usize) {
        self.shards[node] = None;
        for other in 0..self.shards.len() {
            if other != node {
                self.handle(other, Input::PeerDown(Self::id(node)));
            }
        }
    }

    /// Stops all nodes at once. Their disks keep only what they have asked to sync.
    pub(super) fn cut_power(&mut self) {
        self.shards.fill_with(|| None);
        self.in_flight.clear();
        for (node, disk) in self.disks.iter_mut().enumerate() {
            disk.truncate(self.synced_pieces[&node]);
        }
    }

    pub(super) fn restart(&mut self, node: usize) {
        self.stop(node);
        self.start(node);
    }

    /// Restarts a node whose disk is gone.
    pub(super) fn restart_empty(&mut self, node: usize) {
        self.disks[node].clear();
        self.restart(node);
    }

    /// Tells every node that all its links have this round trip.
    pub(super) fn report_round_trip(&mut self, time: Duration) {
        let nodes = self.shards.len();
        for node in 0..nodes {
            for peer in 0..nodes {
                self.handle(node, Input::PeerUp(Self::id(peer), time));
            }
        }
    }

    fn is_cut(&self, one: usize, other: usize) -> bool {
        self.cut.contains(&(one.min(other), one.max(other)))
    }

    /// Takes the link between two nodes down. Both notice at once.
    pub(super) fn disconnect(&mut self, one: usize, other: usize) {
        self.set_cut(one, other, true);
    }

    /// Brings the link between two nodes up.
    pub(super) fn connect(&mut self, one: usize, other: usize) {
        self.set_cut(one, other, false);
    }

    pub(super) fn set_cut(&mut self, one: usize, other: usize, is_cut: bool) {
        let link = (one.min(other), one.max(other));
        self.cut.retain(|it| *it != link);
        for (node, peer) in [(one, other), (other, one)] {
            if is_cut {
                self.handle(node, Input::PeerDown(Self::id(peer)))
            } else {
                self.handle(node, Input::PeerUp(Self::id(peer), Duration::from_millis(1)))
            }
        }
        if is_cut {
            self.cut.push(link);
        }
    }

    /// Passes an input to a node, if it is running.
    pub(super) fn handle(&mut self, node: usize, input: Input<'_>) {
        if self.shards[node].is_some() {
            self.step(node, |shard, now, output| shard.handle(now, input, output));
        }
    }

    /// Calls a running node's shard, and processes its output.
    pub(super) fn step<T>(
        &mut self,
        node: usize,
        call: impl FnOnce(&mut Shard, Time, &mut Output) -> T,
    ) -> T {
        let mut output = Output::default();
        let result = call(self.shards[node].as_mut().unwrap(), self.now, &mut output);
        self.process_output(node, output);
        result
    }

    /// Does what a server does with a shard's output: writes the records, sends the messages, collects the replies and
    /// events, and reports a requested sync as done.
    pub(super) fn process_output(&mut self, node: usize, mut output: Output) {
        let Some(shard) = &mut self.shards[node] else { return };
        shard.finish(self.now, &mut output);
        for (_, reply) in &output.reply {
            // A node must have entered an epoch before it reports that epoch to a client.
            if let Reply::Switched(Switched::Done { epoch } | Switched::Already { epoch }) = reply {
                assert!(shard.state().epoch() >= *epoch);
            }
        }
        // `tell` is set if the shard wants an `Input::Durable` once these records are synced.
        let sync_token = output.append.tell;
        let pieces: Vec<_> = output.append.pieces().map(<[u8]>::to_vec).collect();
        output.append.check_pieces();
        let is_stuck = self.stuck_disks.contains(&node);
        if !is_stuck {
            self.disks[node].extend(pieces);
            // An `urgent` append asks for an immediate sync.
            self.synced_pieces.extend(output.append.urgent.then(|| (node, self.disks[node].len())));
        }
        let from = Self::id(node);
        for mut send in output.send {
            send.envelope.version += u8::from(self.other_version == Some(node));
            let frame = codec::encode(&send.envelope);
            // A message with a stream of its own is slower, so later messages can overtake it.
            let has_own_stream = matches!(send.lane, Lane::Exchange { .. });
            let due = self.now + self.hop * if has_own_stream { 3 } else { 1 };
            let due = due + self.time_per_byte * frame.len() as u32;
            for to in send.to.iter() {
                let frame = frame.clone();
                match (self.network)(node, Self::index_of(*to), &send.envelope) {
                    TestDelivery::Arrives => self.schedule_delivery(due, from, *to, frame),
                    TestDelivery::Twice => {
                        self.schedule_delivery(due, from, *to, frame.clone());
                        self.schedule_delivery(due, from, *to, frame);
                    }
                    TestDelivery::ReplayedLater => {
                        self.in_flight.push_back((due, from, *to, frame.clone()));
                        self.held_messages.push((from, *to, frame));
                    }
                    TestDelivery::Lost => {}
                    TestDelivery::Held => self.held_messages.push((from, *to, frame)),
                }
            }
        }
        self.request_replies.extend(output.reply);
        for (token, mut outcome) in output.outcomes {
            outcome.answer = outcome.answer.map_err(Failure::without_details);
            self.replies.insert(token, outcome);
        }
        for event in output.events {
            match event {
                Event::Strong(event) => self.events.push((from, *event)),
                Event::Notice(notice) => self.notices.push((from, notice)),
                _ => {}
            }
        }
        if let Some(token) = sync_token
            && !is_stuck
        {
            self.handle(node, Input::Durable(token));
        }
    }

    /// Schedules a message for delivery at `due`, after the messages that are already due by then.
    fn schedule_delivery(&mut self, due: Time, from: NodeId, to: NodeId, frame: Vec<u8>) {
        let index = self.in_flight.partition_point(|(other, ..)| *other <= due);
        self.in_flight.insert(index, (due, from, to, frame));
    }

    /// Removes the network rule, and delivers the held messages.
    pub(super) fn release_messages(&mut self) {
        self.network = Box::new(|_, _, _| TestDelivery::Arrives);
        let due = self.now + Duration::from_millis(1);
        for (from, to, frame) in std::mem::take(&mut self.held_messages) {
            self.in_flight.push_back((due, from, to, frame));
        }
    }

    /// Applies `rule` to strong-mode messages. All other messages are delivered.
    pub(super) fn on_strong_messages(
        &mut self,
        mut rule: impl FnMut(usize, usize, &StrongMessage) -> TestDelivery + 'static,
    ) {
        self.network = Box::new(move |from, to, envelope| match &envelope.message {
            Message::Strong(message) => rule(from, to, message),
            _ => TestDelivery::Arrives,
        });
    }

    /// Drops the strong-mode messages that `rule` matches. All other messages are delivered.
    pub(super) fn drop_messages(
        &mut self,
        mut rule: impl FnMut(usize, usize, &StrongMessage) -> bool + 'static,
    ) {
        self.on_strong_messages(move |from, to, message| {
            if rule(from, to, message) { TestDelivery::Lost } else { TestDelivery::Arrives }
        });
    }

    /// Sets the delivery of the voters' `Drained` reports. Holding or losing them stalls a switch to strong mode, with
    /// all members fenced.
    pub(super) fn on_drained(&mut self, delivery: TestDelivery) {
        self.on_strong_messages(move |_, _, message| match message {
            StrongMessage::Drained { .. } => delivery,
            _ => TestDelivery::Arrives,
        });
    }

    pub(super) fn shard(&self, node: usize) -> &Shard {
        self.shards[node].as_ref().unwrap()
    }

    /// Advances time until `condition` returns true. Panics with the description `what` after 30 s.
    pub(super) fn run_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        for _ in 0..30_000 {
            if condition(self) {
                return;
            }
            self.advance(Duration::from_millis(1));
        }
        panic!("never: {what}: {:#?}", self.status());
    }

    /// Submits a request, and returns the token of its reply.
    pub(super) fn request(&mut self, node: usize, request: Request<'_>) -> Token {
        let token = Token(1000 + self.serial);
        self.serial += 1;
        self.handle(node, Input::Request(token, request));
        token
    }

    /// Submits an operation, with the node's time and a new random seed.
    pub(super) fn submit(&mut self, node: usize, operation: &Operation<'_>) -> Token {
        let elapsed_millis = self.now.as_nanos() / 1_000_000;
        let wall = self.wall(node).max(WallTime(elapsed_millis));
        self.submit_at(node, operation, Some(Moment { wall, seed: self.serial }))
    }

    fn submit_at(
        &mut self,
        node: usize,
        operation: &Operation<'_>,
        moment: Option<Moment>,
    ) -> Token {
        let token = Token(1000 + self.serial);
        self.serial += 1;
        if self.shards[node].is_some() {
            self.step(node, |shard, now, output| {
                shard.execute(now, token, operation, moment, output)
            });
        }
        token
    }

    pub(super) fn submit_delete(&mut self, node: usize, keys: &[&[u8]]) -> Token {
        self.submit_at(node, &Operation::delete(keys), None)
    }

    pub(super) fn execute(&mut self, node: usize, operation: &Operation<'_>) -> Outcome {
        let token = self.submit(node, operation);
        self.await_reply(token)
    }

    pub(super) fn submit_set(&mut self, node: usize, key: &str, value: &str) -> Token {
        self.submit_at(node, &Operation::set(key, value, Expiry::None), None)
    }

    pub(super) fn submit_get(&mut self, node: usize, key: &str) -> Token {
        let get = Text::Get(Argument(key.as_bytes()));
        self.submit(node, &Operation::Text(get))
    }

    /// Advances virtual time, delivering the messages and firing the timers that become due.
    pub(super) fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let next_arrival = self.in_flight.front().map(|(time, ..)| *time);
            let shards = self.shards.iter().enumerate();
            let next_wake =
                shards.filter_map(|(node, shard)| Some((shard.as_ref()?.next_wake()?, node))).min();
            let next = [next_arrival, next_wake.map(|(time, _)| time)].into_iter().flatten().min();
            let Some(next) = next.filter(|next| *next <= end) else { break };
            self.now = self.now.max(next);
            if next_arrival.is_some_and(|time| time <= self.now) {
                let Some((_, from, to, frame)) = self.in_flight.pop_front() else { break };
                let (sender, node) = (Self::index_of(from), Self::index_of(to));
                if self.shards[sender].is_some() && !self.is_cut(sender, node) {
                    match codec::decode(&frame) {
                        Ok(mut envelope) => {
                            // A real link uses a wire level that both ends support, so lower the message's level to the
                            // receiver's highest.
                            let receiver = self.shards[node].as_ref();
                            let max = receiver.map_or(0, |it| it.state().level().supported().max);
                            envelope.version = envelope.version.min(max);
                            self.handle(node, Input::Message(from, envelope));
                        }
                        Err(why) => self.decode_errors.push(why.to_string()),
                    }
                }
            } else if let Some((_, node)) = next_wake {
                self.handle(node, Input::Wake(self.wall(node)));
            }
        }
        self.now = end;
    }

    pub(super) fn await_reply(&mut self, token: Token) -> Outcome {
        self.await_some(|cluster| cluster.replies.remove(&token))
    }

    /// Advances time until `take` returns a reply. Panics after 30 s.
    fn await_some<T>(&mut self, take: impl Fn(&mut Self) -> Option<T>) -> T {
        for _ in 0..6_000 {
            if let Some(reply) = take(self) {
                return reply;
            }
            self.advance(Duration::from_millis(5));
        }
        panic!("no answer: {:#?}", self.status());
    }

    /// Returns the status of each running node. Stopped nodes are skipped, which shifts the indexes.
    pub(super) fn status(&self) -> Vec<StrongStatus> {
        self.shards.iter().flatten().map(Shard::strong_status).collect()
    }

    /// Whether a node is a voter that applies the log's slots.
    pub(super) fn follows_log(&self, node: usize) -> bool {
        self.shard(node).strong_status().applied.is_some()
    }

    /// Whether any running node follows the log.
    pub(super) fn has_following_voter(&self) -> bool {
        self.shards.iter().flatten().any(|shard| shard.strong_status().applied.is_some())
    }

    /// Whether a node has resumed following the log, as after a state transfer.
    pub(super) fn has_caught_up(&self, node: usize) -> bool {
        let mut own = self.events.iter().filter(|(id, _)| *id == Self::id(node));
        own.any(|(_, event)| matches!(event, StrongEvent::CaughtUp { .. }))
    }

    pub(super) fn request_switch(&mut self, node: usize, to: Mode) -> Token {
        self.request_switch_without(node, to, &[])
    }

    /// Requests a switch that leaves out the nodes in `without`.
    pub(super) fn request_switch_without(
        &mut self,
        node: usize,
        to: Mode,
        without: &[usize],
    ) -> Token {
        let without = without.iter().map(|left_out| Self::id(*left_out)).collect();
        let order = SwitchOrder { without, ..SwitchOrder::to(to) };
        self.request(node, Request::Switch(&order))
    }

    pub(super) fn switch(&mut self, node: usize, to: Mode) -> Switched {
        self.switch_without(node, to, &[])
    }

    pub(super) fn switch_without(&mut self, node: usize, to: Mode, without: &[usize]) -> Switched {
        let token = self.request_switch_without(node, to, without);
        self.await_switch(token)
    }

    /// Switches a new cluster to strong mode, which bootstraps its voters, and then to `mode`. That leaves the cluster
    /// in epoch 1 (strong) or 2 (eventual).
    #[track_caller]
    pub(super) fn bootstrap_group(&mut self, mode: Mode) {
        assert_eq!(self.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
        if mode == Mode::Eventual {
            assert_eq!(self.switch(0, mode), Switched::Done { epoch: Epoch(2) });
        }
    }

    /// Waits for the outcome of a switch request.
    pub(super) fn await_switch(&mut self, token: Token) -> Switched {
        match self.await_some(|cluster| cluster.request_replies.remove(&token)) {
            Reply::Switched(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn read(&mut self, node: usize, key: &str) -> Option<String> {
        let token = self.submit_get(node, key);
        match self.await_reply(token) {
            Outcome { answer: Ok(Answer::Bulk(value)), .. } => {
                Some(String::from_utf8(value).unwrap())
            }
            Outcome { answer: Ok(Answer::Nil), .. } => None,
            other => panic!("{other:?} {:#?}", self.status()),
        }
    }

    pub(super) fn try_write(&mut self, node: usize, key: &str, value: &str) -> Outcome {
        let token = self.submit_set(node, key, value);
        self.await_reply(token)
    }

    pub(super) fn write(&mut self, node: usize, key: &str, value: &str) {
        let reply = self.try_write(node, key, value);
        assert!(reply.is_written(), "{reply:?} {:#?}", self.status());
    }

    /// Asserts that a read of `key` returns `value` at every node.
    #[track_caller]
    pub(super) fn assert_all_show(&mut self, key: &str, value: &str) {
        for node in 0..self.shards.len() {
            assert_eq!(self.read(node, key).as_deref(), Some(value), "{key} at {node}");
        }
    }

    #[track_caller]
    pub(super) fn assert_all_show_without_orphans(&mut self, key: &str, value: &str) {
        self.assert_all_show(key, value);
        for node in 0..self.shards.len() {
            assert_eq!(self.shard(node).orphans().count(), 0, "at {node}");
        }
    }

    pub(super) fn orphans_and_conflicts(&self, node: usize) -> (usize, u64) {
        (self.shard(node).orphans().count(), self.shard(node).counters().conflicts)
    }

    /// Starts four members, of which three will vote, at wire level 23. That level cannot merge late writes.
    pub(super) fn at_level_23() -> Self {
        let mut cluster = Self::partly_started(4, 0, |config| config.voters = 3);
        cluster.level = LEVEL_LATE_WRITES - 1;
        (0..4).for_each(|node| cluster.start(node));
        cluster.converge_after(Duration::from_secs(1));
        cluster
    }

    /// Asserts that all running nodes have applied the log equally far, and have the same data.
    #[track_caller]
    pub(super) fn assert_same_log_point(&self) {
        let states: Vec<_> =
            self.shards.iter().flatten().map(|it| it.log_point().unwrap()).collect();
        assert!(states.windows(2).all(|two| two[0] == two[1]), "{states:?}");
    }

    pub(super) fn converge_after(&mut self, time: Duration) {
        self.advance(time);
        self.converge();
    }

    /// Advances time until all running nodes have the same data.
    pub(super) fn converge(&mut self) {
        for _ in 0..2_000 {
            let mut all = self.shards.iter().flatten().map(Shard::summary);
            let first = all.next();
            if all.all(|it| Some(it) == first) {
                return;
            }
            self.advance(Duration::from_millis(20));
        }
        panic!("not the same: {:#?}", self.status());
    }
}

pub(super) fn default_config(_: &mut Config) {}

/// Sets three voters, and turns off pushes, so that writes spread only by anti-entropy rounds.
pub(super) fn three_voters_without_push(config: &mut Config) {
    (config.eager, config.voters) = (false, 3);
}

/// Starts the cluster in strong mode, with this many voters. Further members do not vote.
pub(super) fn strong_with_voters<const VOTERS: usize>(config: &mut Config) {
    (config.starts_strong, config.voters) = (true, VOTERS);
}
