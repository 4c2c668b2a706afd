//! Property tests of expiry: no answer reveals whether a node has purged an expired key, and all nodes converge.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::cluster_tests::{Cluster, PURGE_TIME, SECOND, id};
use crate::protocol::command::operation::property_tests::reads;
use crate::protocol::command::operation::{
    Answer, Argument, End, Ends, Expiry as Deadline, Hash, Keys, Lists, Only, Operation, Sets, Text,
};
use crate::protocol::shard::InjectedBug;
use crate::protocol::wire::boundary::{Input, Request};
use crate::protocol::wire::outcome::Token;

const KEYS: [&str; 3] = ["k", "l", "m"];

/// A step of a run.
#[derive(Clone, Debug)]
enum Step {
    /// A client sends a command to a node. `kind`, `key` and `name` select the command (see `operation`), and `ttl` is
    /// in seconds.
    Execute { node: usize, kind: u8, key: usize, name: usize, ttl: u64 },
    /// Time passes, in seconds.
    Advance(u64),
    /// A node's timers stop (true) or resume.
    Sleep(usize, bool),
    /// A link is cut (true) or restored.
    Cut(usize, usize, bool),
    /// All messages in flight are lost.
    DropMessages,
    /// A node crashes and starts again.
    Crash(usize),
    /// A node resyncs.
    Resync(usize),
    /// The first node retires the second.
    Retire(usize, usize),
}

/// Generates a run. Without faults it has only commands and pauses.
fn steps(nodes: usize, with_faults: bool) -> impl proptest::strategy::Strategy<Value = Vec<Step>> {
    let node = move || 0..nodes;
    let ttl = prop_oneof![1..8u64, 30..120u64];
    let execute = (node(), 0..16u8, 0..KEYS.len(), 0..3usize, ttl);
    let execute = execute.prop_map(|(node, kind, key, name, ttl)| Step::Execute {
        node,
        kind,
        key,
        name,
        ttl,
    });
    let advance = prop_oneof![1..8u64, 20..90u64].prop_map(Step::Advance);
    let sleep = (node(), any::<bool>()).prop_map(|(node, sleeps)| Step::Sleep(node, sleeps));
    let cut = (node(), node(), any::<bool>()).prop_map(|(one, other, cut)| {
        let other = if one == other { (one + 1) % 2 } else { other };
        Step::Cut(one, other, cut)
    });
    let fault_weight = u32::from(with_faults);
    let step = prop_oneof![
        12 => execute,
        6 => advance,
        2 * fault_weight => cut,
        fault_weight => sleep,
        fault_weight => Just(Step::DropMessages),
        fault_weight => node().prop_map(Step::Crash),
        fault_weight => node().prop_map(Step::Resync),
        fault_weight => (node(), node()).prop_map(|(by, node)| Step::Retire(by, node)),
    ];
    proptest::collection::vec(step, 1..60)
}

/// Returns the command numbered `kind`, on the key with index `key`. `name` is the index of its value, field or
/// element. Several numbers mean `EXPIRE`, so that many keys expire.
fn operation(kind: u8, key: usize, name: usize, expires_at: u64) -> Operation<'static> {
    let key_name: Argument<'static> = KEYS[key].into();
    let name: Argument<'static> = ["x", "y", "z"][name].into();
    let deadline = i64::try_from(expires_at).unwrap_or(i64::MAX);
    match kind {
        0 => Operation::set(key_name, name, Deadline::None),
        1 => Operation::set(key_name, name, Deadline::Ends(Ends::At(expires_at as i64))),
        2 => Operation::Keys(Keys::Delete(vec![key_name])),
        3 => Operation::Text(Text::Add { key: key_name, by: 3 }),
        4 | 5 => Operation::Hash(Hash::Set(key_name, vec![(name, "v".into())])),
        6 => Operation::Hash(Hash::Delete(key_name, vec![name])),
        7 | 8 => Operation::Sets(Sets::Add(key_name, vec![name])),
        9 => Operation::Sets(Sets::Remove(key_name, vec![name])),
        10 => Operation::push(key_name, vec![name], End::Right),
        11 => Operation::Keys(Keys::Persist(key_name)),
        _ => Operation::Keys(Keys::Expire {
            key: key_name,
            ends: Ends::At(deadline),
            only: Only::Always,
        }),
    }
}

/// Returns a node's answers to all read commands on all keys.
fn answers(cluster: &mut Cluster, node: usize) -> Vec<Answer> {
    let mut answers = vec![cluster.execute(node, Operation::Keys(Keys::Size))];
    let reads = KEYS.into_iter().flat_map(reads);
    answers.extend(reads.map(|read| cluster.execute(node, read)));
    answers
}

/// Runs the steps, and returns the answers to each command and, after each pause, to all reads at each node. Without
/// faults, every message is delivered before the next step.
fn run(cluster: &mut Cluster, steps: &[Step], with_faults: bool) -> Vec<Vec<Answer>> {
    let mut replies = Vec::new();
    for step in steps {
        match *step {
            Step::Execute { node, kind, key, name, ttl } => {
                let expires_at = cluster.wall(node).0 + ttl * 1_000;
                replies.push(vec![cluster.execute(node, operation(kind, key, name, expires_at))]);
            }
            Step::Advance(seconds) => {
                cluster.advance(u32::try_from(seconds).unwrap_or(u32::MAX) * SECOND);
                for node in 0..cluster.shards.len() {
                    replies.push(answers(cluster, node));
                }
            }
            Step::Sleep(node, true) => drop(cluster.asleep.insert(node)),
            Step::Sleep(node, false) => drop(cluster.asleep.remove(&node)),
            Step::Cut(one, other, cut) => cluster.set_cut(one, other, cut),
            Step::DropMessages => cluster.drop_messages(),
            Step::Crash(node) => cluster.start(node),
            Step::Resync(node) => {
                cluster.handle(node, Input::Request(Token(0), Request::Resync));
            }
            Step::Retire(by, node) => {
                let retire = Request::Retire { node: id(node) };
                cluster.handle(by, Input::Request(Token(0), retire));
            }
        }
        if !with_faults || !matches!(step, Step::Execute { .. }) {
            cluster.deliver();
        }
    }
    replies
}

/// Ends all faults, and runs long enough for the nodes to converge and purge.
fn heal(cluster: &mut Cluster) {
    cluster.asleep.clear();
    cluster.stop_faults();
    for (one, other) in cluster.cut.clone() {
        cluster.set_cut(one, other, false);
    }
    cluster.advance(PURGE_TIME + PURGE_TIME);
}

/// Returns a write that adds one to a counter, set, hash or list, for a `kind` of 0 to 3. `number` makes the element
/// unique.
fn addition(kind: u8, number: &str) -> Operation<'_> {
    let (key, name) = (Argument::from("key"), Argument::from(number));
    match kind {
        0 => Operation::Text(Text::Add { key, by: 1 }),
        1 => Operation::Sets(Sets::Add(key, vec![name])),
        2 => Operation::Hash(Hash::Set(key, vec![(name, "v".into())])),
        _ => Operation::push(key, vec![name], End::Right),
    }
}

/// Returns the value of the counter, or the size of the set, hash or list. `kind` is as for `addition`.
fn size(cluster: &mut Cluster, node: usize, kind: u8) -> Answer {
    let key = "key".into();
    let answer = cluster.execute(
        node,
        match kind {
            0 => Operation::Text(Text::Get(key)),
            1 => Operation::Sets(Sets::Size(key)),
            2 => Operation::Hash(Hash::Size(key)),
            _ => Operation::Lists(Lists::Length(key)),
        },
    );
    match answer {
        Answer::Bulk(text) => {
            Answer::Integer(String::from_utf8_lossy(&text).parse().expect("a number"))
        }
        Answer::Nil => Answer::Integer(0),
        answer => answer,
    }
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(400))]

    /// A key expires repeatedly, and each time several nodes recreate it concurrently. Every addition survives, whether
    /// or not some nodes have purged the key by then.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn concurrent_additions_after_expiry_all_survive(
        kind in 0..4u8,
        // A period is (additions, seconds to wait after the expiry). An addition is (node, messages delivered after
        // it).
        periods in proptest::collection::vec(
            (proptest::collection::vec((0..3usize, 0..12usize), 1..8), 1..120u32), 1..5),
    ) {
        let mut cluster = Cluster::new(3);
        let mut number = 0;
        for (additions, seconds_after_expiry) in periods {
            let count = additions.len();
            for (node, delivered) in additions {
                number += 1;
                cluster.execute(node, addition(kind, &number.to_string()));
                cluster.deliver_some(delivered);
            }
            cluster.advance(SECOND);
            for node in 0..3 {
                prop_assert_eq!(size(&mut cluster, node, kind), Answer::count(count));
            }
            cluster.expire(count % 3, "key", 10);
            cluster.advance((10 + seconds_after_expiry) * SECOND);
            prop_assert_eq!(size(&mut cluster, 0, kind), Answer::Integer(0));
        }
        cluster.advance(PURGE_TIME);
        prop_assert!(cluster.is_consistent() && (0..3).all(|node| cluster.cells(node) == 0));
    }
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(200))]

    /// The same steps run twice, once with purging and once without (`KeepsExpired`). Both runs give the same answers,
    /// and the purging run ends without expired keys.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn purging_changes_no_answer(
        steps in steps(2, false),
        ahead_millis in 0..30_000u64,
    ) {
        let mut replies = Vec::new();
        for injected_bug in [InjectedBug::No, InjectedBug::KeepsExpired] {
            let mut cluster = Cluster::with(2, injected_bug, |_| ());
            cluster.ahead_millis[1] = ahead_millis;
            let mut answered = run(&mut cluster, &steps, false);
            heal(&mut cluster);
            prop_assert!(cluster.is_consistent(), "{:?}", injected_bug);
            answered.extend((0..2).map(|node| answers(&mut cluster, node)));
            let has_expired = has_expired_keys(cluster.shard(0));
            prop_assert!(!has_expired || injected_bug == InjectedBug::KeepsExpired);
            replies.push(answered);
        }
        prop_assert_eq!(&replies[0], &replies[1]);
    }

    /// Despite message loss, crashes, resyncs and retirements, all nodes finally give the same answers, none reports
    /// damage, and no expired key remains.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn nodes_converge_despite_faults(
        steps in steps(3, true),
        ahead_millis in 0..30_000u64,
        seed in proptest::option::of(any::<u64>()),
    ) {
        let mut cluster = Cluster::new(3);
        cluster.ahead_millis[2] = ahead_millis;
        cluster.inject_faults(seed);
        run(&mut cluster, &steps, true);
        heal(&mut cluster);
        let first = answers(&mut cluster, 0);
        cluster.ahead_millis[2] = 0;
        for node in 1..3 {
            prop_assert_eq!(&answers(&mut cluster, node), &first);
            prop_assert!(!has_expired_keys(cluster.shard(node)));
        }
        prop_assert!(cluster.is_consistent());
        let fingerprints: BTreeSet<_> =
            (0..3).map(|node| cluster.shard(node).store().fingerprint().to_string()).collect();
        prop_assert_eq!(fingerprints.len(), 1);
    }
}

fn has_expired_keys(shard: &crate::protocol::shard::Shard) -> bool {
    shard.expiry().has_expired_keys(shard.state())
}
