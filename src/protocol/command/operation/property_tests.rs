//! Property tests of the data types in eventual mode. However messages are lost, duplicated or reordered, all nodes
//! converge, and no update is lost needlessly.
//!
//! A test case is a random list of `Step`s on three nodes. A step names its operation by a number, its *kind*, which
//! the function `operation` maps to a command. After the steps, `Cluster::settle` lets the nodes converge, and the test
//! compares their answers with each other or with a small model.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::protocol::model::config::Config;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::Intervals;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::{Input, Output};
use crate::protocol::wire::codec;
use crate::protocol::wire::outcome::Token;

const NODES: usize = 3;

/// The keys that get operations of every data type, so that concurrent writes leave values of several types.
const MIXED_TYPE_KEYS: [&str; 2] = ["m", "n"];

/// A step of a test case.
#[derive(Clone, Debug)]
enum Step {
    /// A client sends an operation of this `kind` to a node. `key` and `name` are indexes that choose the key, and the
    /// member, field or element.
    Execute { node: usize, kind: u8, key: u8, name: u8 },
    /// A node processes its accumulated output; with `may_batch`, it may hold pushes back. It also processes its
    /// output whenever it receives a message.
    ProcessOutput { node: usize, may_batch: bool },
    /// The network handles the in-flight message at this index.
    Deliver { index: prop::sample::Index, fate: MessageFate },
}

/// The network's treatment of a message.
#[derive(Clone, Copy, Debug)]
enum MessageFate {
    Arrives,
    /// The message arrives now, and a duplicate arrives later.
    IsDuplicated,
    IsLost,
}

/// The kinds below this number involve only a single key.
const SIMPLE_KINDS: u8 = 16;

/// The kinds that the models tell apart. An increment adds its kind's number. Several kinds stand for one command to
/// make it more frequent.
const SET: u8 = 0;
const DEL: u8 = 1;
const INCRBY: RangeInclusive<u8> = 2..=4;
const SADD: RangeInclusive<u8> = 8..=10;
const SREM: u8 = 11;
const LPUSH: u8 = 12;
const RPUSH: u8 = 13;

/// The kinds below this number are `SET`, `DEL` and `INCRBY`.
const COUNTER_KINDS: u8 = 5;

/// The members, fields and elements that operations use.
const NAMES: [&str; 3] = ["x", "y", "z"];

/// The total number of operation kinds.
const ALL_KINDS: u8 = 26;

/// Generates test cases whose operations have kinds below `kinds`.
fn steps(kinds: u8) -> impl Strategy<Value = Vec<Step>> {
    let execute = (0..NODES, 0..kinds, 0..2u8, 0..3u8);
    let execute =
        execute.prop_map(|(node, kind, key, name)| Step::Execute { node, kind, key, name });
    let fate = prop_oneof![3 => Just(MessageFate::Arrives), 1 => Just(MessageFate::IsDuplicated), 1 => Just(MessageFate::IsLost)];
    let deliver = (any::<prop::sample::Index>(), fate);
    let deliver = deliver.prop_map(|(index, fate)| Step::Deliver { index, fate });
    let process_output = (0..NODES, any::<bool>());
    let process_output =
        process_output.prop_map(|(node, may_batch)| Step::ProcessOutput { node, may_batch });
    proptest::collection::vec(prop_oneof![4 => execute, 1 => process_output, 6 => deliver], 0..130)
}

/// Connected nodes, whose messages stay in flight until the test delivers them.
struct Cluster {
    now: Time,
    shards: Vec<Shard>,
    /// Each node's unprocessed output.
    outputs: Vec<Output>,
    /// Each message's sender, receiver and encoded frame.
    in_flight: VecDeque<(usize, usize, Vec<u8>)>,
}

fn node_id(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

impl Cluster {
    fn new() -> Self {
        let shards = (0..NODES).map(|node| {
            let seed = node as u64;
            let mut config = Config::new(node_id(node), Origin(node as u64 + 1), seed);
            // Without a roster, peers need no handshake and tombstones are never collected.
            config.roster = false;
            Shard::new(config)
        });
        let (shards, in_flight) = (shards.collect(), VecDeque::new());
        let outputs = (0..NODES).map(|_| Output::default()).collect();
        let mut cluster = Self { now: Time::START, shards, outputs, in_flight };
        for node in 0..NODES {
            for other in (0..NODES).filter(|other| *other != node) {
                cluster.handle(node, Input::PeerUp(node_id(other), Duration::from_millis(1)));
            }
        }
        cluster
    }

    fn handle(&mut self, node: usize, input: Input<'_>) {
        self.shards[node].handle(self.now, input, &mut self.outputs[node]);
        self.process_output(node);
    }

    /// Puts the messages of a node's output in flight.
    fn process_output(&mut self, node: usize) {
        let mut output = std::mem::take(&mut self.outputs[node]);
        self.shards[node].finish(self.now, &mut output);
        for send in output.send {
            let frame = codec::encode(&send.envelope);
            for NodeId(receiver_id) in send.to.iter() {
                self.in_flight.push_back((node, *receiver_id as usize - 1, frame.clone()));
            }
        }
    }

    fn deliver(&mut self, index: usize) {
        let Some((from, to, frame)) = self.in_flight.remove(index) else { return };
        self.handle(
            to,
            Input::Message(
                node_id(from),
                codec::decode(&frame).expect("what was encoded can be decoded"),
            ),
        );
    }

    fn execute(&mut self, node: usize, operation: &Operation<'_>) -> Answer {
        let (answer, _) = self.execute_with_write(node, operation);
        answer
    }

    /// Executes an operation, and returns its answer with the stamp and dot of its write, if any. The node's output is
    /// left unprocessed.
    fn execute_with_write(
        &mut self,
        node: usize,
        operation: &Operation<'_>,
    ) -> (Answer, Option<(Stamp, Dot)>) {
        let moment = Moment { wall: WallTime(1_000), seed: 3 };
        let output = &mut self.outputs[node];
        self.shards[node].execute(self.now, Token(0), operation, Some(moment), output);
        let (_, outcome) = output.outcomes.pop().unwrap();
        let written = outcome.last_write();
        (outcome.answer.unwrap(), written)
    }

    /// Runs a step other than `Execute`, which each test runs by itself.
    fn run_network_step(&mut self, step: &Step) {
        match step {
            Step::Execute { .. } => {}
            Step::ProcessOutput { node, may_batch } => {
                // `comes_back` allows the shard to batch pushes.
                self.outputs[*node].comes_back = *may_batch;
                self.process_output(*node);
            }
            Step::Deliver { .. } if self.in_flight.is_empty() => {}
            Step::Deliver { index, fate } => {
                let index = index.index(self.in_flight.len());
                match fate {
                    MessageFate::Arrives => self.deliver(index),
                    MessageFate::IsDuplicated => {
                        self.in_flight.push_back(self.in_flight[index].clone());
                        self.deliver(index);
                    }
                    MessageFate::IsLost => drop(self.in_flight.remove(index)),
                }
            }
        }
    }

    /// Delivers all messages and fires timers, without further faults, so that the nodes converge.
    fn settle(&mut self) {
        (0..NODES).for_each(|node| self.process_output(node));
        for _ in 0..200 {
            while !self.in_flight.is_empty() {
                self.deliver(0);
            }
            let wakes = self.shards.iter().enumerate();
            let wakes = wakes.filter_map(|(node, shard)| Some((shard.next_wake()?, node)));
            let Some((time, node)) = wakes.min() else { return };
            self.now = self.now.max(time);
            self.handle(node, Input::Wake(WallTime(0)));
        }
    }
}

impl<'a> Operation<'a> {
    pub(crate) fn delete(keys: &[&'a [u8]]) -> Self {
        Self::Keys(Keys::Delete(keys.iter().copied().map(Argument).collect()))
    }

    pub(crate) fn set_all(pairs: &[(&'a [u8], &'a [u8])]) -> Self {
        Self::Text(Text::SetMany(pairs.iter().map(|it| (Argument(it.0), Argument(it.1))).collect()))
    }

    /// A `ZADD` of one member, without options.
    pub(in crate::protocol) fn zadd(key: Argument<'a>, member: Argument<'a>, score: f64) -> Self {
        let (when, toward, pairs) = (When::Always, Toward::Any, vec![(member, score)]);
        Self::Sorted(Sorted::Add { key, when, toward, changed: false, increment: false, pairs })
    }

    /// An `LPUSH` or `RPUSH`.
    pub(in crate::protocol) fn push(
        key: Argument<'a>,
        elements: Vec<Argument<'a>>,
        end: End,
    ) -> Self {
        Self::Lists(Lists::Push { key, elements, end, present: false })
    }
}

/// Returns the operation of this `kind`. Eventual mode accepts all of these.
fn operation(kind: u8, key: &'static str, name: u8) -> Operation<'static> {
    let other =
        if key == MIXED_TYPE_KEYS[0] { MIXED_TYPE_KEYS[1] } else { MIXED_TYPE_KEYS[0] }.into();
    let name: Argument<'static> = NAMES[usize::from(name)].into();
    let key: Argument<'static> = key.into();
    match kind {
        SET => Operation::set(key, "7", Expiry::None),
        DEL => Operation::Keys(Keys::Delete(vec![key])),
        _ if INCRBY.contains(&kind) => Operation::Text(Text::Add { key, by: i64::from(kind) }),
        5 | 6 => Operation::Hash(Hash::Set(key, vec![(name, "v".into())])),
        7 => Operation::Hash(Hash::Delete(key, vec![name])),
        _ if SADD.contains(&kind) => Operation::Sets(Sets::Add(key, vec![name])),
        SREM => Operation::Sets(Sets::Remove(key, vec![name])),
        LPUSH | RPUSH => {
            let end = if kind == LPUSH { End::Left } else { End::Right };
            Operation::push(key, vec![name, name], end)
        }
        16 => Operation::Lists(Lists::Remove(key, 0, name)),
        17 => Operation::Sorted(Sorted::Remove(key, vec![name])),
        18 => {
            Operation::Sorted(Sorted::RemoveRange(key, By::Name(Name::First, Name::Closed(name))))
        }
        19 | 20 => {
            let how = if kind == 19 { Combine::Union } else { Combine::Diff };
            Operation::Sets(Sets::Store { how, to: key, keys: vec![key, other] })
        }
        21 => {
            let (by, limit, to) = (By::Rank(0, 1), None, Some(key));
            Operation::Sorted(Sorted::Range {
                key: other,
                by,
                reverse: false,
                limit,
                scores: false,
                to,
            })
        }
        22 => Operation::Text(Text::SetMany(vec![(key, name), (other, "8".into())])),
        23 => {
            let add = Operation::Sets(Sets::Add(key, vec![name]));
            let operations = vec![Operation::Keys(Keys::Delete(vec![key, other])), add];
            Operation::Batch { watched: Vec::new(), operations }
        }
        24 => {
            let (expires, only) = (Ends::At(1 << 40), Only::Always);
            Operation::Keys(Keys::Expire { key, ends: expires, only })
        }
        25 => Operation::Keys(Keys::Persist(key)),
        // Kinds 14 and 15, which also serve as the scores.
        _ => Operation::zadd(key, name, f64::from(kind)),
    }
}

/// Returns reads of a key for every data type, and `DBSIZE`. None of them has a random answer.
pub(in crate::protocol) fn reads(key: &'static str) -> Vec<Operation<'static>> {
    let (key, member): (Argument<'static>, Argument<'static>) = (key.into(), "x".into());
    let part = Part { cursor: 0, count: 2, pattern: None };
    let by = By::Rank(0, -1);
    let scores = By::Score(Score { at: 14.0, open: true }, Score { at: 15.0, open: false });
    let text = [
        Text::Get(key),
        Text::GetMany(vec![key, key]),
        Text::Length(key),
        Text::GetRange { key, start: -2, end: -1 },
        Text::GetBit { key, at: 7 },
        Text::CountBits { key, range: None, by_bits: false },
        Text::CountBits { key, range: Some((1, -1)), by_bits: true },
    ];
    let keys = [
        Keys::Exists(vec![key, key]),
        Keys::Type(key),
        Keys::TimeToLive { key, milliseconds: true },
        Keys::ExpireTime { key, milliseconds: true },
        Keys::Encoding(key),
        Keys::Memory(key),
        Keys::Size,
    ];
    let hash = [
        Hash::All(key),
        Hash::Names(key),
        Hash::Values(key),
        Hash::Size(key),
        Hash::Get(key, member),
        Hash::GetMany(key, vec![member, key]),
        Hash::Exists(key, member),
        Hash::Length(key, member),
        Hash::Scan(key, part),
    ];
    let sets = [
        Sets::Members(key),
        Sets::Size(key),
        Sets::Contains(key, member),
        Sets::ContainsMany(key, vec![member, key]),
        Sets::Combine(Combine::Inter, vec![key, key]),
        Sets::Combine(Combine::Union, vec![key, key]),
        Sets::Combine(Combine::Diff, vec![key, key]),
        Sets::InterSize { keys: vec![key], limit: 2 },
        Sets::Scan(key, part),
    ];
    let lists = [
        Lists::Range(key, 0, -1),
        Lists::Length(key),
        Lists::Index(key, 1),
        Lists::Index(key, -1),
        Lists::Position { key, element: member, rank: -1, count: Some(0), compared_max: 0 },
    ];
    let sorted = [
        Sorted::Range { key, by, reverse: false, limit: None, scores: true, to: None },
        Sorted::Size(key),
        Sorted::Score(key, member),
        Sorted::Scores(key, vec![member, key]),
        Sorted::Count(key, scores),
        Sorted::Count(key, By::Name(Name::Open(member), Name::Last)),
        Sorted::Range {
            key,
            by: scores,
            reverse: true,
            limit: Some((0, 2)),
            scores: true,
            to: None,
        },
        Sorted::Rank { key, member, reverse: true, score: true },
        Sorted::Range {
            key,
            by: By::Name(Name::Closed(member), Name::Last),
            reverse: false,
            limit: None,
            scores: false,
            to: None,
        },
        Sorted::Scan(key, part),
    ];
    let reads = text.into_iter().map(Operation::Text).chain(keys.map(Operation::Keys));
    let reads = reads.chain(hash.map(Operation::Hash)).chain(sets.map(Operation::Sets));
    reads.chain(lists.map(Operation::Lists)).chain(sorted.map(Operation::Sorted)).collect()
}

/// Returns a node's answers to all reads of a key.
fn answers(cluster: &mut Cluster, node: usize, key: &'static str) -> Vec<Answer> {
    let mut answers: Vec<_> = reads(key).iter().map(|read| cluster.execute(node, read)).collect();
    // Every operation gets the same random seed, so all nodes must make the same random choices.
    let (key, scores): (Argument<'static>, _) = (key.into(), true);
    let hash = Operation::Hash(Hash::Random { key, count: Some(2), values: true });
    let set = Operation::Sets(Sets::Random(key, Some(-2)));
    let sorted = Operation::Sorted(Sorted::Random { key, count: Some(2), scores });
    answers.extend([hash, set, sorted].iter().map(|read| cluster.execute(node, read)));
    // Each node lists its keys in a different order.
    let Answer::Array(mut keys) =
        cluster.execute(node, &Operation::Keys(Keys::All { pattern: "*".into() }))
    else {
        panic!("keys are an array")
    };
    keys.sort_by_key(|key| format!("{key:?}"));
    answers.push(Answer::Array(keys));
    answers
}

proptest! {
    /// After any operations, and any loss and reordering of messages, all nodes finally give the same answer to every
    /// read and have the same fingerprint.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn all_nodes_converge(steps in steps(ALL_KINDS)) {
        let mut cluster = Cluster::new();
        for step in steps {
            match step {
                Step::Execute { node, kind, key, name } => {
                    let key = MIXED_TYPE_KEYS[usize::from(key)];
                    cluster.execute(node, &operation(kind, key, name));
                    // After every write, a set's size must match its members.
                    let members = cluster.execute(node, &Operation::Sets(Sets::Members(key.into())));
                    if let Answer::Set(members) = members {
                        let size = cluster.execute(node, &Operation::Sets(Sets::Size(key.into())));
                        prop_assert_eq!(size, Answer::count(members.len()));
                    }
                }
                other => cluster.run_network_step(&other),
            }
        }
        cluster.settle();
        for key in MIXED_TYPE_KEYS {
            let first = answers(&mut cluster, 0, key);
            for node in 1..NODES {
                prop_assert_eq!(&answers(&mut cluster, node, key), &first, "node {} on {}", node, key);
            }
        }
        let fingerprints: BTreeSet<_> =
            cluster.shards.iter().map(|shard| shard.store().fingerprint().to_string()).collect();
        prop_assert_eq!(fingerprints.len(), 1);
    }

    /// Without overwrites or deletes, no increment of a counter, member of a set or element of a list is lost.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn concurrent_additions_are_never_lost(steps in steps(SIMPLE_KINDS)) {
        let mut cluster = Cluster::new();
        let (mut sum, mut members, mut pushed) = (0, BTreeSet::new(), 0);
        for step in steps {
            match step {
                Step::Execute { node, kind, .. } if INCRBY.contains(&kind) => {
                    sum += i64::from(kind);
                    cluster.execute(node, &operation(kind, "count", 0));
                }
                Step::Execute { node, kind, name, .. } if SADD.contains(&kind) => {
                    members.insert(name);
                    cluster.execute(node, &operation(kind, "set", name));
                }
                Step::Execute { node, kind: kind @ (LPUSH | RPUSH), name, .. } => {
                    // Each push has two elements.
                    pushed += 2;
                    cluster.execute(node, &operation(kind, "list", name));
                }
                other => cluster.run_network_step(&other),
            }
        }
        cluster.settle();
        for node in 0..NODES {
            let count = cluster.execute(node, &Operation::Text(Text::Get("count".into())));
            let expected = match sum {
                0 => Answer::Nil,
                sum => Answer::bulk(sum.to_string()),
            };
            prop_assert_eq!(count, expected);
            let size = cluster.execute(node, &Operation::Sets(Sets::Size("set".into())));
            prop_assert_eq!(size, Answer::count(members.len()));
            let length = cluster.execute(node, &Operation::Lists(Lists::Length("list".into())));
            prop_assert_eq!(length, Answer::count(pushed));
        }
    }

    /// Each node sums its own increments in a *count*, which begins with its first increment after the newest *reset*
    /// (`SET` or `DEL`) that it has received. A reset supersedes every count that began at a lower stamp. So a counter
    /// must end as the value of the newest reset, plus the increments of all counts that began at a greater stamp.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn counter_keeps_every_increment_that_is_not_superseded(steps in steps(COUNTER_KINDS)) {
        let mut cluster = Cluster::new();
        // The value that each reset leaves, by its stamp and dot.
        let mut resets = BTreeMap::new();
        // The stamp at which each node's current count began.
        let mut count_starts = [None; NODES];
        // For each increment: the stamp at which its count began, and its amount.
        let mut increments = Vec::new();
        for step in steps {
            let Step::Execute { node, kind, .. } = step else {
                cluster.run_network_step(&step);
                continue;
            };
            let received_resets = resets.iter().filter(|((_, dot), _)| {
                cluster.shards[node].vector().contains(*dot)
            });
            let newest_received = received_resets.map(|((stamp, _), _)| *stamp).max();
            let (_, written) = cluster.execute_with_write(node, &operation(kind, "count", 0));
            match (kind, written) {
                (SET, Some(written)) => drop(resets.insert(written, Some(7))),
                // Deleting an absent key writes nothing.
                (DEL, written) => resets.extend(written.map(|written| (written, None))),
                (_, written) => {
                    let (stamp, _) = written.expect("an increment is written");
                    let start = &mut count_starts[node];
                    // Continue the node's count, unless a reset has superseded it.
                    *start = start.filter(|start| Some(*start) > newest_received).or(Some(stamp));
                    increments.push((*start, i64::from(kind)));
                }
            }
        }
        cluster.settle();
        let newest_reset = resets.last_key_value();
        let reset_stamp = newest_reset.map(|((stamp, _), _)| *stamp);
        let surviving = increments.iter().filter(|(start, _)| *start > reset_stamp).map(|(_, by)| by);
        let base_value = newest_reset.and_then(|(_, base_value)| *base_value);
        let sum: i64 = surviving.sum();
        let expected = match (base_value, sum) {
            (None, 0) => Answer::Nil,
            (base_value, sum) => Answer::bulk((base_value.unwrap_or_default() + sum).to_string()),
        };
        for node in 0..NODES {
            let count = cluster.execute(node, &Operation::Text(Text::Get("count".into())));
            prop_assert_eq!(&count, &expected, "at node {}", node);
        }
    }

    /// An add that no removal had seen survives, unless the whole key was deleted with a greater stamp. The model
    /// tracks which adds each node has received.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn an_add_wins_over_a_removal_that_had_not_seen_it(steps in steps(SIMPLE_KINDS)) {
        let mut cluster = Cluster::new();
        // The member of each add by its dot, and the adds that a removal had seen.
        let (mut adds, mut removed) = (BTreeMap::new(), BTreeSet::new());
        // The stamp of each add, and the greatest stamp of a delete of the key.
        let (mut stamps, mut deleted) = (BTreeMap::new(), None);
        for step in steps {
            match step {
                Step::Execute { node, kind: DEL, .. } => {
                    let (_, written) = cluster.execute_with_write(node, &operation(DEL, "set", 0));
                    deleted = deleted.max(written.map(|(stamp, _)| stamp));
                }
                Step::Execute { node, kind, name, .. } if SADD.contains(&kind) || kind == SREM => {
                    let received = cluster.shards[node].vector().clone();
                    let (_, written) = cluster.execute_with_write(node, &operation(kind, "set", name));
                    if kind == SREM {
                        // Seeing an add implies seeing the same origin's earlier adds of that member, which it
                        // replaced.
                        let has_seen = |dot: &Dot| {
                            let held = received.origin(dot.origin);
                            let this_and_later = (dot.seq..).map(|seq| Dot { seq, ..*dot });
                            let last = held.map_or(0, Intervals::last);
                            this_and_later.take_while(|later| later.seq <= last).any(|later| {
                                adds.get(&later) == Some(&name) && received.contains(later)
                            })
                        };
                        let seen = adds.iter().filter(|(dot, member)| **member == name && has_seen(dot));
                        removed.extend(seen.map(|(dot, _)| *dot));
                    } else {
                        // Every `SADD` writes a cell with a new dot, even for an existing member.
                        let (stamp, add) = written.expect("an add has a dot");
                        stamps.insert(add, stamp);
                        prop_assert!(!removed.contains(&add), "{:?} was removed", add);
                        adds.insert(add, name);
                    }
                }
                other => cluster.run_network_step(&other),
            }
        }
        cluster.settle();
        let surviving = adds.iter().filter(|(dot, _)| {
            !removed.contains(*dot) && stamps.get(*dot).copied() > deleted
        });
        let surviving: BTreeSet<u8> = surviving.map(|(_, name)| *name).collect();
        for node in 0..NODES {
            for name in &surviving {
                let member: Argument<'static> = NAMES[usize::from(*name)].into();
                let answer = cluster.execute(node, &Operation::Sets(Sets::Contains("set".into(), member)));
                prop_assert_eq!(answer, Answer::flag(true), "member {} at node {}", name, node);
            }
        }
    }
}
