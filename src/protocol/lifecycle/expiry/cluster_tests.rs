//! An in-memory test cluster for the `expiry` tests. Each node has its own disk and clock.

use std::collections::{BTreeSet, VecDeque};

use super::*;
use crate::protocol::command::operation::{
    Answer, Ends, Expiry as Deadline, Hash, Keys, Mode, Moment, Only, Operation, Text,
};
use crate::protocol::model::config::{Config, Durability};
use crate::protocol::model::id::Origin;
use crate::protocol::shard::InjectedBug;
use crate::protocol::shard::Shard;
use crate::protocol::shard::recovery::Recovery;
use crate::protocol::strong::{SwitchOrder, Switched};
use crate::protocol::wire::boundary::{Input, Reply, Request};
use crate::protocol::wire::codec;
use crate::protocol::wire::message::Envelope;
use crate::protocol::wire::outcome::{Outcome, Token};

/// The wall time at the start of a test, in milliseconds.
pub(super) const START_MILLIS: u64 = 1_700_000_000_000;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Long enough for all expired keys to be purged.
pub(super) const PURGE_TIME: Duration = Duration::from_secs(180);

/// The nodes are numbered from 0, and each `Vec` has one element per node.
pub(super) struct Cluster {
    pub(super) now: Time,
    /// `None` while a node is stopped.
    pub(super) shards: Vec<Option<Shard>>,
    /// Each node's journal, as a list of appends. An append is durable entirely or not at all.
    pub(super) disks: Vec<Vec<Vec<u8>>>,
    /// How far each clock is ahead, in milliseconds.
    pub(super) ahead_millis: Vec<u64>,
    /// Nodes whose timers do not fire.
    pub(super) asleep: BTreeSet<usize>,
    /// The links that are cut, with the lower node first.
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// How often any node has reported different data under equal version vectors.
    pub(super) damage_events: usize,
    /// If set, injects faults: messages are dropped, duplicated and reordered, and disk syncs are delayed.
    fault_rng: Option<fastrand::Rng>,
    sync_states: Vec<SyncState>,
    /// The expiry events so far, as (node, key, time).
    pub(super) expiry_events: Vec<(usize, Key, Time)>,
    /// The undelivered messages, as (sender, receiver, frame).
    in_flight: VecDeque<(usize, usize, Vec<u8>)>,
    replies: Vec<(Token, Reply)>,
    outcomes: Vec<(Token, Outcome)>,
    start_count: u64,
    request_count: u64,
    injected_bug: InjectedBug,
    configure: fn(&mut Config),
}

/// What one node's disk has synced.
#[derive(Default)]
struct SyncState {
    /// The number of appends that survive a crash.
    durable_appends: usize,
    /// The sync tokens to report to the node at the next sync.
    waiting_tokens: Vec<u64>,
}

pub(super) fn id(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

impl Cluster {
    pub(super) fn new(nodes: usize) -> Self {
        Self::with(nodes, InjectedBug::No, |_| ())
    }

    /// Sets the backlog size of the running nodes to zero, so that they keep nothing for retired members.
    pub(super) fn keep_no_backlog(&mut self) {
        self.shards.iter_mut().flatten().for_each(|shard| shard.backlog_mut().set_limit(Some(0)));
    }

    /// Starts `nodes` linked nodes that have `injected_bug`, and lets them meet. `configure` changes each node's
    /// settings.
    pub(super) fn with(
        nodes: usize,
        injected_bug: InjectedBug,
        configure: fn(&mut Config),
    ) -> Self {
        let mut cluster = Self {
            now: Time::START,
            shards: Vec::new(),
            disks: Vec::new(),
            ahead_millis: Vec::new(),
            asleep: BTreeSet::new(),
            cut: BTreeSet::new(),
            damage_events: 0,
            fault_rng: None,
            sync_states: Vec::new(),
            expiry_events: Vec::new(),
            in_flight: VecDeque::new(),
            replies: Vec::new(),
            outcomes: Vec::new(),
            start_count: 0,
            request_count: 0,
            injected_bug,
            configure,
        };
        for _ in 0..nodes {
            cluster.add_node();
        }
        cluster.advance(5 * SECOND);
        cluster
    }

    /// Adds and starts a node. Returns its index.
    pub(super) fn add_node(&mut self) -> usize {
        let node = self.shards.len();
        self.shards.push(None);
        self.disks.push(Vec::new());
        self.ahead_millis.push(0);
        self.sync_states.push(SyncState::default());
        self.start(node);
        node
    }

    /// Starts a node from its disk. A running node crashes first.
    pub(super) fn start(&mut self, node: usize) {
        self.stop(node);
        self.start_count += 1;
        if self.fault_rng.is_some() {
            let sync_state = &mut self.sync_states[node];
            self.disks[node].truncate(sync_state.durable_appends);
            sync_state.waiting_tokens.clear();
        }
        let mut config = Config::new(id(node), Origin(0), self.start_count);
        config.durability = match self.fault_rng {
            Some(_) => Durability::Interval,
            None => Durability::Always,
        };
        (self.configure)(&mut config);
        let recovery = Recovery::of(config.hash_seed, &self.disks[node]);
        let (shard, append) = recovery.into_shard(config, self.start_count as u32);
        self.disks[node].push(append.records);
        self.sync_states[node].durable_appends = self.disks[node].len();
        self.shards[node] = Some(shard.with_injected_bug(self.injected_bug));
        for other in (0..self.shards.len()).filter(|other| *other != node) {
            if self.shards[other].is_some() && !self.is_cut(node, other) {
                self.connect(node, other);
            }
        }
        self.wake(node);
    }

    pub(super) fn stop(&mut self, node: usize) {
        if self.shards[node].take().is_some() {
            self.in_flight.retain(|(from, to, _)| *from != node && *to != node);
            for other in 0..self.shards.len() {
                self.handle(other, Input::PeerDown(id(node)));
            }
        }
    }

    pub(super) fn connect(&mut self, one: usize, other: usize) {
        self.handle(one, Input::PeerUp(id(other), Duration::from_millis(1)));
        self.handle(other, Input::PeerUp(id(one), Duration::from_millis(1)));
    }

    pub(super) fn is_cut(&self, one: usize, other: usize) -> bool {
        self.cut.contains(&(one.min(other), one.max(other)))
    }

    /// Cuts a link, or repairs it.
    pub(super) fn set_cut(&mut self, one: usize, other: usize, cut: bool) {
        let link = (one.min(other), one.max(other));
        if cut == self.cut.contains(&link) {
            return;
        }
        if cut {
            self.cut.insert(link);
            self.handle(one, Input::PeerDown(id(other)));
            self.handle(other, Input::PeerDown(id(one)));
        } else {
            self.cut.remove(&link);
            if self.shards[one].is_some() && self.shards[other].is_some() {
                self.connect(one, other);
            }
        }
    }

    pub(super) fn wall(&self, node: usize) -> WallTime {
        let since = self.now.as_nanos() / 1_000_000;
        WallTime(START_MILLIS + since + self.ahead_millis[node])
    }

    pub(super) fn shard(&self, node: usize) -> &Shard {
        self.shards[node].as_ref().unwrap()
    }

    pub(super) fn handle(&mut self, node: usize, input: Input<'_>) {
        self.step(node, |shard, now, output| shard.handle(now, input, output));
    }

    /// Calls a node's shard if it runs, and processes its output.
    fn step(&mut self, node: usize, call: impl FnOnce(&mut Shard, Time, &mut Output)) {
        let Some(shard) = &mut self.shards[node] else { return };
        let mut output = Output::default();
        call(shard, self.now, &mut output);
        shard.finish(self.now, &mut output);
        let sync_token = output.append.tell;
        output.append.check_pieces();
        self.disks[node].extend(output.append.pieces().map(<[u8]>::to_vec));
        for send in output.send {
            let frame = codec::encode(&send.envelope);
            for to in send.to.iter() {
                self.in_flight.push_back((node, to.0 as usize - 1, frame.clone()));
            }
        }
        self.replies.extend(output.reply);
        self.outcomes.extend(output.outcomes);
        let is_damage = |event: &&Event| matches!(event, Event::Damage { .. });
        self.damage_events += output.events.iter().filter(is_damage).count();
        let now = self.now;
        self.expiry_events.extend(output.events.into_iter().filter_map(|event| match event {
            Event::Changed { key, change: Change::EXPIRED } => Some((node, key, now)),
            _ => None,
        }));
        if let Some(token) = sync_token {
            self.sync_states[node].waiting_tokens.push(token);
        }
        // With faults, the disk is synced only at some wake-ups.
        if self.fault_rng.is_none() {
            self.sync(node);
        }
    }

    /// Makes a node's records durable, and tells the node.
    pub(super) fn sync(&mut self, node: usize) {
        self.sync_states[node].durable_appends = self.disks[node].len();
        for token in std::mem::take(&mut self.sync_states[node].waiting_tokens) {
            self.handle(node, Input::Durable(token));
        }
    }

    /// Fires a node's timers. With faults, one wake-up in 4 syncs its disk first.
    pub(super) fn wake(&mut self, node: usize) {
        if self.fault_rng.as_mut().is_some_and(|rng| rng.u8(..4) == 0) {
            self.sync(node);
        }
        let wall = self.wall(node);
        self.handle(node, Input::Wake(wall));
    }

    /// With a seed, restarts all nodes and injects message and disk faults from now on. `None` turns faults off.
    pub(super) fn inject_faults(&mut self, seed: Option<u64>) {
        self.fault_rng = seed.map(fastrand::Rng::with_seed);
        if seed.is_some() {
            (0..self.shards.len()).for_each(|node| self.start(node));
        }
    }

    /// Stops injecting faults, and syncs all disks.
    pub(super) fn stop_faults(&mut self) {
        self.fault_rng = None;
        (0..self.shards.len()).for_each(|node| self.sync(node));
    }

    /// Drops all messages in flight.
    pub(super) fn drop_messages(&mut self) {
        self.in_flight.clear();
    }

    pub(super) fn deliver(&mut self) {
        self.deliver_some(usize::MAX);
    }

    /// Delivers up to `count_max` messages. With faults they are picked at random, and one in 20 is lost and one in 20
    /// duplicated.
    pub(super) fn deliver_some(&mut self, count_max: usize) {
        for _ in 0..count_max {
            if self.in_flight.is_empty() {
                return;
            }
            let index = self
                .fault_rng
                .as_mut()
                .map_or(0, |fault_rng| fault_rng.usize(..self.in_flight.len()));
            let Some((from, to, frame)) = self.in_flight.remove(index) else { return };
            let is_lost = match self.fault_rng.as_mut().map(|fault_rng| fault_rng.u8(..20)) {
                Some(0) => true,
                Some(1) => {
                    self.in_flight.push_back((from, to, frame.clone()));
                    false
                }
                _ => false,
            };
            if !is_lost && !self.is_cut(from, to) {
                let envelope: Envelope = codec::decode(&frame).unwrap();
                self.handle(to, Input::Message(id(from), envelope));
            }
        }
    }

    /// Advances time, delivering messages and firing the timers of all nodes that are not asleep.
    pub(super) fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            self.deliver();
            let awake = (0..self.shards.len()).filter(|node| !self.asleep.contains(node));
            let wakes = awake
                .filter_map(|node| Some((self.shards[node].as_ref()?.next_wake()?, node)))
                .filter(|(wake, _)| *wake <= end);
            let Some((wake, node)) = wakes.min() else { break };
            self.now = self.now.max(wake);
            self.wake(node);
        }
        self.now = end;
    }

    pub(super) fn execute<'a>(
        &mut self,
        node: usize,
        operation: impl Into<Operation<'a>>,
    ) -> Answer {
        self.submit(node, &operation.into()).answer.unwrap()
    }

    fn submit(&mut self, node: usize, operation: &Operation<'_>) -> Outcome {
        let moment = Moment { wall: self.wall(node), seed: self.request_count };
        let token = self.next_token();
        self.step(node, |shard, now, output| {
            shard.execute(now, token, operation, Some(moment), output)
        });
        self.await_token(token, |cluster| &mut cluster.outcomes)
    }

    pub(super) fn request(&mut self, node: usize, request: Request<'_>) -> Reply {
        let token = self.next_token();
        self.handle(node, Input::Request(token, request));
        self.await_token(token, |cluster| &mut cluster.replies)
    }

    fn next_token(&mut self) -> Token {
        self.request_count += 1;
        Token(self.request_count)
    }

    /// Advances time until `list` has an item for `token`, for at most 20 s.
    fn await_token<T>(&mut self, token: Token, list: fn(&mut Self) -> &mut Vec<(Token, T)>) -> T {
        for _ in 0..2_000 {
            if let Some(found) = list(self).iter().position(|(other, _)| *other == token) {
                return list(self).swap_remove(found).1;
            }
            self.advance(Duration::from_millis(10));
        }
        panic!("no answer");
    }

    /// Counts a node's cells, excluding those of reserved keys.
    pub(super) fn cells(&self, node: usize) -> usize {
        let store = self.shard(node).store();
        store.all_cells().filter(|(_, _, cell)| !cell.key.is_reserved()).count()
    }

    /// Whether all running nodes hold the same data, and no node has ever reported damage.
    pub(super) fn is_consistent(&self) -> bool {
        let mut summaries = self.shards.iter().flatten().map(Shard::summary);
        let first = summaries.next();
        self.damage_events == 0 && summaries.all(|other| Some(other) == first)
    }

    /// Sets a key that expires in `seconds`. Returns false if the write was refused.
    pub(super) fn set(&mut self, node: usize, key: &str, seconds: u64) -> bool {
        let expiry = Deadline::Ends(Ends::At((self.wall(node).0 + seconds * 1_000) as i64));
        let set = Operation::set(key, "value", expiry);
        self.submit(node, &set).answer == Ok(Answer::Ok)
    }

    pub(super) fn get(&mut self, node: usize, key: &str) -> Answer {
        self.execute(node, Operation::Text(Text::Get(key.into())))
    }

    /// Makes a key expire in `seconds`, by the node's clock.
    pub(super) fn expire(&mut self, node: usize, key: &str, seconds: u64) {
        let end = i64::try_from(self.wall(node).0 + seconds * 1_000).unwrap();
        let only = Only::Always;
        self.execute(
            node,
            Operation::Keys(Keys::Expire { key: key.into(), ends: Ends::At(end), only }),
        );
    }

    pub(super) fn hset(&mut self, node: usize, key: &str, name: &str) {
        self.execute(node, Operation::Hash(Hash::Set(key.into(), vec![(name.into(), "v".into())])));
    }

    pub(super) fn hkeys(&mut self, node: usize, key: &str) -> Answer {
        self.execute(node, Operation::Hash(Hash::Names(key.into())))
    }

    /// Switches the cluster's mode, and lets it settle.
    pub(super) fn switch(&mut self, to: Mode) {
        let order = SwitchOrder::to(to);
        let reply = self.request(0, Request::Switch(&order));
        assert!(matches!(reply, Reply::Switched(Switched::Done { .. })), "{reply:?}");
        self.advance(5 * SECOND);
    }
}
