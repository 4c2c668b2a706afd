//! Checks that concurrent requests on one key leave what one Redis server could, for some order of those requests.
//!
//! A seed selects a `Network`, and runs one short history of each application pattern on a simulated cluster. There are
//! three checks:
//! - The final content, and whether it has a TTL, follows from a serial order, or else needs a named `Exception`.
//! - With all links up, no exception explains a key that lacks the TTL which every order gives it.
//! - A write that is missing once all nodes have met was undone by a request that had seen it, or has expired by a TTL
//!   that its node showed. Otherwise a conflict record or an orphan has it.

#![allow(clippy::disallowed_macros, reason = "reports seeds")]

mod patterns;
mod redis;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;
use std::time::Duration;

use patterns::PATTERNS;
use redis::{Exception, Found, History, Op, Request, Value};

use super::command::{Contents, Type};
use super::lan::{CheckedLan, Conditions, HOME, LONG_WAIT, PURGE_WAIT, SECOND, SERVERS};
use super::oracle::{read_contents, serving_replicas};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::{Answer, Mode, Refused};
use crate::protocol::model::config::Durability;
use crate::protocol::model::level::LEVEL_MERGE_RULES;
use crate::protocol::model::role::Role;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::shard::Shard;
use crate::protocol::state::InjectedBug;
use crate::sim::requests::ClientReply;

const LAPTOP: usize = SERVERS;
const NODES: usize = SERVERS + 1;

/// Requests are sent just after multiples of this time, and TTLs end halfway between two of them. So a few milliseconds
/// never decide whether a key has expired.
const TICK_MS: u64 = 500;
const TTL_MS: u64 = 20 * TICK_MS + TICK_MS / 2;

/// The requests of a history, after the one that may create its key.
const REQUEST_COUNT: u8 = 6;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Network {
    /// Half of the writes are in flight at the next request. Keys also expire and are purged between requests.
    LinksUp,
    /// The same, for keys that were created before a spell in strong mode.
    AfterStrongMode,
    /// The same, and one clock is 2 s off.
    Skewed,
    /// The laptop is cut off for less than a TTL.
    ShortCut,
    /// It is cut off for about one and a half.
    LongCut,
    /// It misses a switch to strong mode, so that its writes are late and the others' go through the log.
    MissedSwitch,
    /// It is away until the others have forgotten their deletes.
    PastBacklog,
}

const NETWORKS: [Network; 10] = {
    use Network::*;
    [
        LinksUp,
        ShortCut,
        LongCut,
        MissedSwitch,
        LinksUp,
        Skewed,
        LongCut,
        AfterStrongMode,
        ShortCut,
        PastBacklog,
    ]
};

/// How many histories of each network have needed which exceptions.
type Tally = BTreeMap<Network, BTreeMap<Vec<Exception>, usize>>;

/// The history of one key.
#[derive(Default)]
struct Key {
    name: String,
    requests: Vec<Request>,
    traces: Vec<Trace>,
    /// The requests that each node is known to have seen, one bit for each.
    seen_by: [u8; NODES],
    /// How many requests have been checked for missing writes.
    checked_count: usize,
}

/// What the cluster did with a request.
#[derive(Debug)]
struct Trace {
    node: usize,
    /// Its first write.
    written: Option<(Stamp, Dot)>,
    /// The deadline that its node showed afterwards.
    deadline: Option<u64>,
}

struct Run {
    lan: CheckedLan,
    rng: fastrand::Rng,
    network: Network,
    ttl: u64,
    keys: Vec<Key>,
    /// The pattern and description of each failed check.
    faults: Vec<(&'static str, String)>,
}

impl Network {
    fn has_cut(self) -> bool {
        self >= Self::ShortCut
    }
}

impl Run {
    /// Runs the histories of a seed, adds them to `tally`, and returns the failed checks.
    fn of(conditions: Conditions, tally: &mut Tally) -> Vec<(&'static str, String)> {
        let mut rng = fastrand::Rng::with_seed(conditions.seed);
        let network = NETWORKS[conditions.seed as usize % NETWORKS.len()];
        let forgets = network == Network::PastBacklog;
        let lan = CheckedLan::new(Conditions {
            laptop_count: 1,
            layout: Layout::new(2, NODES).ok().filter(|_| rng.u8(..4) == 0),
            backlog_size: forgets.then_some(0),
            has_short_timers: forgets,
            durability: Durability::Interval,
            ..conditions
        });
        let outlasts_wait = network > Network::LongCut || network == Network::AfterStrongMode;
        let ttl = TTL_MS + if outlasts_wait && rng.bool() { 300_000 } else { 0 };
        let keys = (0..PATTERNS.len()).map(|it| Key { name: format!("k{it}"), ..Key::default() });
        let mut run = Self { lan, rng, network, ttl, keys: keys.collect(), faults: Vec::new() };
        run.prepare();
        (1..=REQUEST_COUNT).for_each(|number| run.step(number));
        if forgets {
            run.lan.advance(if run.rng.bool() { LONG_WAIT } else { PURGE_WAIT });
        }
        run.meet();
        run.faults.extend(run.lan.result().violation.map(|it| ("cluster", it.what)));
        for index in 0..PATTERNS.len() {
            match run.exceptions_of(index) {
                Ok(exceptions) => {
                    *tally.entry(network).or_default().entry(exceptions).or_default() += 1
                }
                Err(what) => run.fail(index, &what),
            }
        }
        run.faults
    }

    /// Creates most keys, and sets up the network.
    fn prepare(&mut self) {
        if self.network == Network::Skewed {
            let error = if self.rng.bool() { 2_000 } else { -2_000 };
            self.lan.world.plan.wrong_clock = Some((LAPTOP, error));
        }
        self.wait(1);
        for (index, (_, pattern)) in PATTERNS.into_iter().enumerate() {
            if self.rng.u8(..10) < 7 {
                self.send(index, 0, pattern(0).remove(0));
            }
        }
        self.meet();
        if self.network.has_cut() {
            self.lan.move_to(&[LAPTOP], HOME);
        }
        match self.network {
            Network::AfterStrongMode => {
                assert!(
                    [Mode::Strong, Mode::Eventual].map(|to| self.lan.switch_mode(to)) == [true; 2]
                );
                self.lan.rejoin_and_check();
            }
            Network::MissedSwitch => assert!(self.lan.switch_mode(Mode::Strong)),
            _ => {}
        }
        // Give one side far higher stamps. The keys lie in both shards.
        if self.network.has_cut() && self.rng.u8(..3) > 0 {
            let (node, fields) =
                (self.rng.choice([0, LAPTOP]).unwrap(), (0..250).map(|it| format!(" {it} 0")));
            let fields = String::from_iter(fields);
            (0..4)
                .for_each(|it| self.lan.run_unmodelled(node, &[&format!("HSET busy{it}{fields}")]));
        }
        self.wait(1);
    }

    fn now(&self) -> u64 {
        self.lan.world.plan.true_wall(self.lan.world.now()).0
    }

    /// Waits until this many ticks have begun.
    fn wait(&mut self, ticks: u64) {
        self.lan.advance(Duration::from_millis(ticks * TICK_MS - self.now() % TICK_MS));
    }

    /// Sends one request for each key, and lets time pass.
    fn step(&mut self, number: u8) {
        let nodes: &[usize] =
            if self.network.has_cut() { &[0, 1, LAPTOP, LAPTOP] } else { &[0, 1, LAPTOP] };
        for (index, (_, pattern)) in PATTERNS.into_iter().enumerate() {
            let (node, ops) = (self.rng.choice(nodes), self.rng.choice(pattern(number)));
            self.send(index, *node.unwrap(), ops.unwrap());
        }
        if self.network.has_cut() {
            let ticks = if self.network == Network::ShortCut { 1 } else { self.rng.u64(1..10) };
            self.wait(ticks);
            self.share(0..SERVERS);
        } else if self.rng.bool() {
            // A message takes 2 ms.
            self.lan.advance(Duration::from_micros(self.rng.u64(..2_000)));
        } else {
            self.meet();
            match self.rng.u8(..40) {
                0 => self.lan.advance(PURGE_WAIT),
                1..10 => self.lan.advance(SECOND * self.rng.u32(..15)),
                _ => {}
            }
        }
    }

    fn replica(&self, index: usize, node: usize) -> &Shard {
        let mut replicas = serving_replicas(&self.lan.world, &self.keys[index].name);
        replicas.find(|(owner, _)| *owner == node).expect("every node has every shard").1
    }

    fn read(&self, index: usize, node: usize, wall: u64) -> Contents {
        read_contents(self.replica(index, node), &self.keys[index].name, WallTime(wall))
    }

    fn send(&mut self, index: usize, node: usize, ops: Vec<Op>) {
        let sent_at = self.lan.world.plan.wall(node, self.lan.world.now()).0;
        let found = match [sent_at, 0].map(|wall| self.read(index, node, wall).key_type) {
            [Some(_), _] => Found::Live,
            [None, Some(_)] => Found::Expired,
            [None, None] => Found::Nothing,
        };
        let (key, context) =
            (&self.keys[index], self.replica(index, node).state().causal_context());
        let mut seen = key.seen_by[node];
        for (number, (request, trace)) in key.requests.iter().zip(&key.traces).enumerate() {
            if trace.written.is_some_and(|(_, dot)| context.contains(dot)) {
                seen |= request.seen | 1 << number;
            }
        }
        let lines = Vec::from_iter(ops.iter().map(|op| op.line(&key.name, self.ttl)));
        let mut transact = |lines: &[String]| match self.lan.transact(node, lines) {
            Some(ClientReply::Answer(answer, written)) => (answer, written),
            other => panic!("{lines:?} at node {node}: {other:?}"),
        };
        let (answer, written) = match ops[..] {
            [Op::Increment(n), Op::ExpireIfNew] => {
                let (count, written) = transact(&lines[..1]);
                if count == Answer::Integer(1 << n) {
                    transact(&lines[1..]);
                }
                (count, written)
            }
            _ => transact(&lines),
        };
        // A command that met another type has changed nothing.
        let is_refused =
            matches!(&answer, Answer::Array(all) if all[0] == Refused::WrongKind.into());
        let ops = ops[usize::from(is_refused)..].to_vec();
        let deadline = self.read(index, node, sent_at).expiry;
        let key = &mut self.keys[index];
        key.seen_by[node] = seen | 1 << key.requests.len();
        let (has_written, is_strong) =
            (written.is_some(), written.is_some_and(|(stamp, _)| stamp.epoch.is_strong()));
        key.requests.push(Request { ops, sent_at, seen, found, has_written, is_strong });
        key.traces.push(Trace { node, written, deadline });
    }

    /// Records that these nodes have seen each other's requests.
    fn share(&mut self, nodes: Range<usize>) {
        for key in &mut self.keys {
            let seen = key.seen_by[nodes.clone()].iter().fold(0, |all, it| all | it);
            key.seen_by[nodes.clone()].fill(seen);
        }
    }

    /// Lets all nodes converge, and checks the new requests for missing writes.
    fn meet(&mut self) {
        let met_at = self.now();
        if self.lan.locations[LAPTOP] == HOME {
            self.lan.rejoin_and_check();
        }
        self.wait(1);
        self.share(0..NODES);
        for index in 0..self.keys.len() {
            let (shown, key) = (Value::of(&self.read(index, 0, met_at)), &mut self.keys[index]);
            let count = key.requests.len();
            for number in std::mem::replace(&mut key.checked_count, count)..count {
                let mut missing =
                    self.keys[index].requests[number].ops.iter().filter(|it| shown.lacks(**it));
                if missing
                    .any(|op| !self.is_undone(index, number, *op) && !self.is_listed(index, number))
                {
                    self.fail(
                        index,
                        &format!("request {number} is missing from {shown:?} without a record"),
                    );
                }
            }
        }
    }

    /// Whether a write is gone for a reason that its own node, or one that had seen it, knew.
    fn is_undone(&self, index: usize, number: usize, op: Op) -> bool {
        let Key { requests, traces, .. } = &self.keys[index];
        let mut later = requests.iter().zip(traces).filter(|(it, _)| it.seen & 1 << number != 0);
        let has_expired = |trace: &Trace| trace.deadline.is_some_and(|it| it <= self.now());
        let last_trace = later.clone().next_back().map_or(&traces[number], |(_, trace)| trace);
        has_expired(last_trace)
            || later.any(|(it, _)| it.found != Found::Live || it.ops.iter().any(|it| it.undoes(op)))
    }

    /// Whether a conflict record or an orphan has a request's write.
    fn is_listed(&self, index: usize, number: usize) -> bool {
        let key = &self.keys[index];
        let Some((written, _)) = key.traces[number].written else { return false };
        let records = self.lan.conflict_observer.records.iter();
        let losers = records.map(|it| (&it.key, it.loser.stamp, &it.loser.field));
        let orphans = self.lan.world.data_replicas().flat_map(|(.., shard)| shard.orphans());
        let orphans = orphans.map(|it| (&it.cell.key, it.stamp, &it.cell.field));
        // A later version of a count includes the earlier increments.
        losers.chain(orphans).any(|(name, stamp, field)| {
            let is_later_count = Role::of(field) == Role::Count && stamp > written;
            **name == *key.name.as_bytes()
                && stamp.origin == written.origin
                && (stamp == written || is_later_count)
        })
    }

    /// Returns the fewest exceptions with which some order gives the key's final state.
    fn exceptions_of(&self, index: usize) -> Result<Vec<Exception>, String> {
        use Exception::*;
        let read_at = self.now();
        let contents = self.read(index, 0, read_at);
        if let Some(node) = (1..NODES).find(|node| self.read(index, *node, read_at) != contents) {
            return Err(format!("node {node} does not show {contents:?}"));
        }
        let shown = (Value::of(&contents), contents.expiry.is_some());
        let history = History { requests: &self.keys[index].requests, ttl: self.ttl, read_at };
        let serial = history.results(&[]);
        if serial.contains(&shown) {
            return Ok(Vec::new());
        }
        let never_expires = |(value, has_ttl): &(Value, bool)| value.exists() && !has_ttl;
        let has_lost_ttl = never_expires(&shown) && !serial.iter().any(never_expires);
        let changes = [UnseenItem, WholeCount, ExpiredApart, OtherType, StrongTtl, LateReset];
        let subset =
            |bits: u8| Vec::from_iter(changes.into_iter().filter(|it| bits & 1 << *it as u8 != 0));
        let mut subsets = Vec::from_iter((0..1 << changes.len()).map(subset));
        subsets.sort_by_key(Vec::len);
        let needed = subsets.into_iter().find(|it| history.results(it).contains(&shown));
        let is_endless_counter = has_lost_ttl && contents.key_type == Some(Type::String);
        let exceptions = match self.network {
            Network::LinksUp | Network::AfterStrongMode if has_lost_ttl => None,
            Network::PastBacklog if !is_endless_counter => needed.or(Some(vec![PastBacklog])),
            _ => needed,
        };
        exceptions.ok_or_else(|| format!("no order gives {contents:?}, only {serial:?}"))
    }

    fn fail(&mut self, index: usize, what: &str) {
        let (Key { requests, traces, .. }, (pattern, _)) = (&self.keys[index], PATTERNS[index]);
        let now = self.now();
        let mut text = format!("{:?}, {pattern}, TTL {}: {what}", self.network, self.ttl);
        for (number, (request, trace)) in requests.iter().zip(traces).enumerate() {
            let Request { ops, sent_at, seen, found, .. } = request;
            let (ago, stamp) = (
                now.cast_signed() - sent_at.cast_signed(),
                trace.written.map(|(it, _)| (it.epoch.0, it.lamport.0)),
            );
            let _ = write!(
                text,
                "\n  {number}: {ago} ms ago, node {} saw {seen:07b}, found {found:?}: {ops:?} {stamp:?}",
                trace.node
            );
        }
        self.faults.push((pattern, text));
    }
}

/// Runs these seeds, and asserts all checks.
fn check(seeds: Range<u64>) {
    let (mut tally, mut failed) = (Tally::new(), Vec::new());
    for seed in seeds {
        for (_, what) in Run::of(Conditions { seed, ..Conditions::default() }, &mut tally) {
            eprintln!("seed {seed}: {what}");
            failed.push(seed);
        }
    }
    tally.iter().for_each(|(network, counts)| eprintln!("{network:?}: {counts:?}"));
    assert_eq!(failed, [0; 0]);
    // Only the pattern "mixed types" can need `OtherType`. It is no application's, and invites that exception.
    let links_up =
        [Network::LinksUp, Network::AfterStrongMode].into_iter().flat_map(|it| &tally[&it]);
    let of_one_type = links_up.filter(|(it, _)| !it.contains(&Exception::OtherType));
    let all: usize = of_one_type.clone().map(|(_, count)| count).sum();
    let excepted: usize =
        of_one_type.filter(|(it, _)| !it.is_empty()).map(|(_, count)| count).sum();
    assert!(1_000 * excepted <= all, "{excepted} of {all} with links up need an exception");
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn concurrent_requests_leave_what_one_redis_could() {
    check(0..300);
}

fn faults_of(seed: u64) -> Vec<(&'static str, String)> {
    Run::of(Conditions { seed, ..Conditions::default() }, &mut Tally::new())
}

/// A key expires at one side, which recreates it as another type. The other side's later field is visible.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn fields_that_a_hidden_recreation_ends_are_listed() {
    assert_eq!(faults_of(16_532), []);
}

/// One node runs `INCR`, `EXPIRE` and `DEL`. Another has received only the first when it increments, so its count is
/// not dated, and outlives the `DEL` without a TTL.
#[test]
#[ignore = "a count that begins between another node's INCR and EXPIRE can lose that TTL"]
fn known_fault_a_count_that_precedes_its_ttl_can_outlive_it() {
    assert_eq!([15_777, 19_844].map(faults_of).concat(), []);
}

/// `QUORUMOR_TEST_SEED` sets the first seed, and `QUORUMOR_TEST_SEEDS` their number.
#[test]
#[ignore = "takes minutes"]
#[allow(clippy::disallowed_methods, reason = "the environment only chooses the run")]
fn concurrent_requests_leave_what_one_redis_could_for_minutes() {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = number("QUORUMOR_TEST_SEED", 1_000);
    check(first..first + number("QUORUMOR_TEST_SEEDS", 10_000));
}

/// Asserts that a check fails for each of these patterns.
fn assert_fails(conditions: Conditions, mut patterns: Vec<&str>) {
    for seed in 0..300 {
        let faults = Run::of(Conditions { seed, ..conditions }, &mut Tally::new());
        patterns.retain(|pattern| faults.iter().all(|(failed, _)| failed != pattern));
        if patterns.is_empty() {
            return;
        }
    }
    panic!("{patterns:?} pass with {conditions:?}");
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn each_rule_is_needed() {
    for (injected_bug, patterns) in [
        (InjectedBug::IgnoresMissedDeletes, vec!["cached list"]),
        (InjectedBug::SharesDeadlines, vec!["presence", "session hash"]),
        (InjectedBug::DatesNoCounts, vec!["limiter with resets"]),
    ] {
        assert_fails(Conditions { injected_bug, ..Conditions::default() }, patterns);
    }
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_rules_of_level_30_fail() {
    let patterns = vec!["cached list", "presence", "limiter with resets", "session hash"];
    assert_fails(Conditions { level: LEVEL_MERGE_RULES - 1, ..Conditions::default() }, patterns);
}
