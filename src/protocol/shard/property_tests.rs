//! Property tests of replication. A few shards run on a network that drops, duplicates and reorders messages, with
//! restarts. A checker knows every write ever made.
//!
//! A node has *marked* a dot if the dot is in its version vector, which claims that the node has seen that write. Two
//! invariants hold at every node after every step:
//! 1. For every marked dot, the node stores that cell, or a newer cell that has replaced it.
//! 2. The dot of every stored cell is marked.
//!
//! When the faults stop, all nodes converge on the result of merging the marked writes in any order. To show that the
//! rules of `gossip::delta` are needed, the tests break one at a time and expect a check to fail.

use crate::protocol::wire::chunk::ExchangeId;
use crate::protocol::wire::outcome::Written;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;
use proptest::strategy::Strategy as _;
use proptest::test_runner::{Config as RunnerConfig, RngAlgorithm, TestRng, TestRunner};

use super::*;
use crate::protocol::model::cell::Field;
use crate::protocol::model::cell::Key;
use crate::protocol::model::cell::{CellWrite, Content};
use crate::protocol::model::config::Strategy;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::Intervals;
use crate::protocol::store::tests::merged;
use crate::protocol::wire::codec;
use crate::protocol::wire::event::Event;

const NODES: usize = 3;

/// One step of a run. A `usize` selects a node or a message in flight.
#[derive(Clone, Debug)]
enum Step {
    /// A node makes a batch of writes. Each cell is (key, field, whether it is deleted), and field 0 is the whole key.
    Write(usize, Vec<Vec<(u8, u8, bool)>>),
    Deliver(usize),
    Duplicate(usize),
    Drop(usize),
    AdvanceMillis(u64),
    /// A node loses all data and restarts as a new origin. Messages in flight are kept.
    Restart(usize),
}

/// A rule of the delta exchange that is broken on purpose.
#[derive(Clone, Copy, PartialEq, Debug)]
enum BrokenRule {
    None,
    /// The receiver merges the sender's version vector at the first chunk, instead of after the last.
    MergesEarly,
    /// A cell is overwritten at the sender during the exchange, and the sender leaves out its replacement.
    SkipsReplaced,
    /// Receiving one cell of a write marks the dots of all its cells, as if a write had only one dot.
    MarksWholeWrites,
    /// A delta that was not requested is accepted.
    AcceptsUnrequestedDeltas,
    /// Chunks of two exchanges are treated as one delta.
    MixesExchanges,
}

/// The shards, the network between them, and the checker's record of all writes.
struct World {
    now: Time,
    broken_rule: BrokenRule,
    shards: Vec<Shard>,
    restarts: u64,
    /// The undelivered messages, as (sender, receiver, frame).
    in_flight: Vec<(NodeId, NodeId, Vec<u8>)>,
    /// Every cell ever written.
    written: BTreeMap<Dot, (Stamp, (Key, Field), Content)>,
    /// When each shard wants to be woken.
    wakes: Vec<Option<Time>>,
}

fn node_id(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

impl World {
    fn new(broken_rule: BrokenRule, strategy: Strategy, eager: bool) -> Self {
        let mut world = Self {
            now: Time::START,
            broken_rule,
            shards: Vec::new(),
            restarts: 0,
            in_flight: Vec::new(),
            written: BTreeMap::new(),
            wakes: vec![None; NODES],
        };
        for node in 0..NODES {
            let mut config = Config::new(node_id(node), Origin(node as u64 + 1), node as u64);
            config.strategy = strategy;
            config.roster = false;
            config.eager = eager;
            // A chunk takes only one or two writes, so that a delta has many chunks and much can happen between them.
            config.delta_bytes_max = 60;
            world.shards.push(Shard::new(config));
        }
        (0..NODES).for_each(|node| world.link_to_all(node));
        world
    }

    fn link_to_all(&mut self, node: usize) {
        for peer in (0..NODES).filter(|peer| *peer != node) {
            self.handle(node, Input::PeerUp(node_id(peer), Duration::from_millis(1)));
        }
    }

    fn handle(&mut self, node: usize, input: Input<'_>) {
        let mut output = Output::default();
        self.shards[node].handle(self.now, input, &mut output);
        self.process_output(node, output);
    }

    fn process_output(&mut self, node: usize, output: Output) {
        for mut send in output.send {
            if let Message::Delta { chunk, .. } = &mut send.envelope.message
                && self.broken_rule == BrokenRule::MixesExchanges
            {
                // Erase the two fields by which a receiver tells exchanges apart: the id, and the hash of the digest
                // that the delta answers.
                chunk.exchange = ExchangeId(0);
                chunk.against = DigestHash::default();
            }
            let frame = codec::encode(&send.envelope);
            self.in_flight.extend(send.to.iter().map(|to| (node_id(node), *to, frame.clone())));
        }
        self.wakes[node] = output.wake;
        for event in output.events {
            assert!(
                !matches!(event, Event::Quarantined { .. } | Event::Damage { .. }),
                "{event:?}"
            );
        }
        if self.broken_rule == BrokenRule::SkipsReplaced {
            let outgoing = &mut self.shards[node].gossip.exchanges_mut().outgoing;
            outgoing.iter_mut().for_each(|(_, exchange)| exchange.forget_replacements());
        }
    }

    /// Makes one write of these cells at a node, and adds them to `written`.
    fn write(&mut self, node: usize, cells: &[(u8, u8, bool)], output: &mut Output) {
        let shard = &mut self.shards[node];
        let distinct_cells: BTreeMap<(u8, u8), bool> =
            cells.iter().map(|(key, field, is_deleted)| ((*key, *field), *is_deleted)).collect();
        let value = shard.state.last_dot().seq.to_le_bytes();
        let cells: Vec<CellWrite> = distinct_cells
            .into_iter()
            .map(|((key, field), is_deleted)| {
                let key = Key::from(&[key][..]);
                let field = Field::new(if field == 0 { &[] } else { std::slice::from_ref(&field) });
                let seen = shard.state.store().seen(&key, &field, shard.state.config().origin);
                let content =
                    if is_deleted { Content::Tombstone } else { Content::from(&value[..]) };
                CellWrite { key, field, content, seen }
            })
            .collect();
        let reply = shard.writer().write(self.now, cells.clone().into(), output);
        output.wake = shard.next_wake();
        let Ok(Some(Written { stamp, dot, .. })) = reply else { panic!("{reply:?}") };
        // The reply has the last cell's dot, and the cells have consecutive dots.
        for (from_end, cell) in (0..).zip(cells.into_iter().rev()) {
            let dot = Dot { seq: dot.seq - from_end, ..dot };
            self.written.insert(dot, (stamp, (cell.key, cell.field), cell.content));
        }
    }

    /// Delivers a frame. The broken rules that concern a receiver are simulated here.
    fn deliver(&mut self, from: NodeId, to: NodeId, frame: &[u8]) {
        let node = to.0 as usize - 1;
        let envelope = codec::decode(frame).expect("frames are whole");
        let mut extra_dots = Vec::new();
        let mut early_vector = None;
        match &envelope.message {
            Message::Delta { .. } if self.broken_rule == BrokenRule::MergesEarly => {
                let sender = &self.shards[from.0 as usize - 1];
                let mut outgoing = sender.gossip.exchanges().outgoing.iter();
                early_vector =
                    outgoing.any(|(peer, _)| *peer == to).then(|| sender.state.vector().clone());
            }
            Message::Delta { chunk, .. } if self.broken_rule == BrokenRule::MarksWholeWrites => {
                let stamps: BTreeSet<_> = chunk.writes.iter().map(|write| write.stamp).collect();
                let written = self.written.iter().filter(|(_, (stamp, ..))| stamps.contains(stamp));
                extra_dots.extend(written.map(|(dot, _)| *dot));
            }
            Message::Delta { round, chunk, .. }
                if [BrokenRule::AcceptsUnrequestedDeltas, BrokenRule::MixesExchanges]
                    .contains(&self.broken_rule) =>
            {
                // Make the receiver believe that it has requested this delta.
                self.shards[node].gossip.exchanges_mut().record_sent_digest(
                    from,
                    *round,
                    chunk.against,
                );
            }
            _ => {}
        }
        self.handle(node, Input::Message(from, envelope));
        let state = &mut self.shards[node].state;
        for dot in extra_dots {
            state.add_dot(dot);
        }
        early_vector
            .iter()
            .for_each(|theirs| state.merge_peer_vector(theirs, &mut Output::default()));
    }

    fn advance(&mut self, time: Duration) {
        self.now = self.now + time;
        for node in 0..NODES {
            if self.wakes[node].is_some_and(|wake| wake <= self.now) {
                self.handle(node, Input::Wake(WallTime(0)));
            }
        }
    }

    fn step(&mut self, step: &Step) {
        let pick = |in_flight: &[_], index: usize| {
            (!in_flight.is_empty()).then(|| index % in_flight.len().max(1))
        };
        match step {
            Step::Write(node, writes) => {
                let mut output = Output::default();
                writes.iter().for_each(|cells| self.write(*node, cells, &mut output));
                self.process_output(*node, output);
            }
            Step::Deliver(index) => {
                let Some(index) = pick(&self.in_flight, *index) else { return };
                let (from, to, frame) = self.in_flight.remove(index);
                self.deliver(from, to, &frame);
            }
            Step::Duplicate(index) => {
                let Some(index) = pick(&self.in_flight, *index) else { return };
                let (from, to, frame) = self.in_flight[index].clone();
                self.deliver(from, to, &frame);
            }
            Step::Drop(index) => {
                let Some(index) = pick(&self.in_flight, *index) else { return };
                self.in_flight.remove(index);
            }
            Step::AdvanceMillis(millis) => self.advance(Duration::from_millis(*millis)),
            Step::Restart(node) => {
                self.restarts += 1;
                let mut config = self.shards[*node].state.config().clone();
                config.origin = Origin(100 + self.restarts);
                config.seed = 100 + self.restarts;
                self.shards[*node] = Shard::new(config);
                for peer in (0..NODES).filter(|peer| peer != node) {
                    self.handle(peer, Input::PeerDown(node_id(*node)));
                    self.handle(peer, Input::PeerUp(node_id(*node), Duration::from_millis(1)));
                }
                self.link_to_all(*node);
            }
        }
    }

    /// Checks both invariants, and that the vectors contain only dots that were written.
    fn check(&self) -> Result<(), TestCaseError> {
        for shard in &self.shards {
            let cells = shard.state.store().dump();
            for (stamp, dot, _) in cells.values() {
                prop_assert!(shard.state.vector().contains(*dot), "{stamp} is held but not marked");
            }
            for (dot, (stamp, (key, field), _)) in &self.written {
                if !shard.state.vector().contains(*dot) {
                    continue;
                }
                let stored = |field: &Field| cells.get(&(key.clone(), field.clone()));
                let has_version =
                    stored(field).is_some_and(|(stored_stamp, ..)| stored_stamp >= stamp);
                let is_superseded = stored(&Field::whole_key())
                    .is_some_and(|(whole_key_stamp, ..)| whole_key_stamp > stamp);
                prop_assert!(
                    has_version || is_superseded,
                    "{:?} has marked {dot} but has nothing in its place",
                    shard.state.config().node
                );
            }
            let claimed: u64 = shard.state.vector().iter().map(|(_, held)| count_dots(held)).sum();
            let marked =
                self.written.keys().filter(|dot| shard.state.vector().contains(**dot)).count();
            prop_assert_eq!(claimed, marked as u64, "marks only what was ever written");
        }
        Ok(())
    }

    /// Delivers all messages in order and without faults, then checks that the nodes have converged.
    fn converge(&mut self) -> Result<(), TestCaseError> {
        for _ in 0..400 {
            while !self.in_flight.is_empty() {
                let (from, to, frame) = self.in_flight.remove(0);
                self.deliver(from, to, &frame);
                self.check()?;
            }
            self.advance(Duration::from_millis(250));
        }
        self.check()?;
        let ours = self.shards[0].state.store().dump();
        for shard in &self.shards {
            prop_assert_eq!(shard.summary(), self.shards[0].summary());
            prop_assert_eq!(&shard.state.store().dump(), &ours);
            prop_assert!(shard.gossip.exchanges().incoming.is_empty());
            prop_assert!(shard.gossip.exchanges().outgoing.is_empty());
        }
        let marked =
            self.written.iter().filter(|(dot, _)| self.shards[0].state.vector().contains(**dot));
        let expected =
            merged(marked.map(|(dot, (stamp, name, content))| {
                (name.clone(), (*stamp, *dot, content.clone()))
            }));
        prop_assert_eq!(ours, expected);
        Ok(())
    }
}

fn count_dots(held: &Intervals) -> u64 {
    held.ranges().iter().map(|(first, last)| last - first + 1).sum()
}

fn steps() -> impl proptest::strategy::Strategy<Value = Vec<Step>> {
    let cell = (0..4u8, prop_oneof![2 => Just(0u8), 1 => 0..3u8], prop::bool::weighted(0.2));
    let cells = prop_oneof![
        2 => proptest::collection::vec(cell.clone(), 1),
        1 => proptest::collection::vec(cell, 2..4),
    ];
    let step = prop_oneof![
        20 => (0..NODES, proptest::collection::vec(cells, 1..4))
            .prop_map(|(node, writes)| Step::Write(node, writes)),
        // Mostly in order, as on a stream.
        30 => Just(Step::Deliver(0)),
        20 => any::<usize>().prop_map(Step::Deliver),
        5 => any::<usize>().prop_map(Step::Duplicate),
        6 => any::<usize>().prop_map(Step::Drop),
        12 => (1..1_500u64).prop_map(Step::AdvanceMillis),
        1 => (0..NODES).prop_map(Step::Restart),
    ];
    proptest::collection::vec(step, 1..150)
}

fn strategies() -> impl proptest::strategy::Strategy<Value = Strategy> {
    prop_oneof![
        2 => Just(Strategy::PushPull),
        1 => Just(Strategy::Push),
        1 => Just(Strategy::Pull),
    ]
}

/// Runs the steps, and checks the invariants after each.
fn run(mut world: World, steps: &[Step]) -> Result<World, TestCaseError> {
    for step in steps {
        world.step(step);
        world.check()?;
    }
    Ok(world)
}

proptest! {
    #![proptest_config(RunnerConfig { failure_persistence: None, ..proptest::test_runner::Config::with_cases(256) })]

    /// Despite loss, duplication, delay and restarts, no node marks a dot that it lacks, and all converge.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn vectors_match_the_data_and_nodes_converge(
        steps in steps(),
        strategy in strategies(),
        eager in prop::bool::weighted(0.3),
    ) {
        run(World::new(BrokenRule::None, strategy, eager), &steps)?.converge()?;
    }
}

/// Whether any of many random runs with `broken_rule` violates an invariant. It stops at the first violation.
fn violates_invariants(broken_rule: BrokenRule) -> bool {
    let config = RunnerConfig {
        cases: if broken_rule == BrokenRule::None { 200 } else { 2_000 },
        max_shrink_iters: 0,
        failure_persistence: None,
        ..RunnerConfig::default()
    };
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner = TestRunner::new_with_rng(config, rng);
    let outcome = runner.run(&steps(), |steps| {
        run(World::new(broken_rule, Strategy::PushPull, false), &steps).map(drop)
    });
    outcome.is_err()
}

#[test]
fn merging_the_vector_early_marks_missing_dots() {
    assert!(violates_invariants(BrokenRule::MergesEarly));
}

#[test]
fn skipping_a_replacing_write_marks_missing_dots() {
    assert!(violates_invariants(BrokenRule::SkipsReplaced));
}

#[test]
fn one_dot_for_several_cells_marks_missing_dots() {
    assert!(violates_invariants(BrokenRule::MarksWholeWrites));
}

#[test]
fn accepting_an_unrequested_delta_marks_missing_dots() {
    assert!(violates_invariants(BrokenRule::AcceptsUnrequestedDeltas));
}

#[test]
fn mixing_two_exchanges_marks_missing_dots() {
    assert!(violates_invariants(BrokenRule::MixesExchanges));
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn without_a_broken_rule_the_same_runs_keep_the_invariants() {
    assert!(!violates_invariants(BrokenRule::None));
}
