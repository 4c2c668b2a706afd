//! Unmodified applications on their quick-start settings, with producer and consumer at different nodes.
//!
//! The scripts are in `tests/applications`. Each takes its two servers from `PRODUCER_PORT` and
//! `CONSUMER_PORT`, so it can also be run by hand against Redis. A script reports an anomaly where it has to wait
//! for replication, and the eventual clusters have slow links, so that no cell holds only because replication won
//! a race.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

use std::net::SocketAddr;
use std::thread;

use Outcome::{Anomaly, NeedsStrong, NeedsTag, Works};

use crate::common::fleet::Fleet;
use crate::common::script::Script;
use crate::common::servers::{RedisServer, STRONG, primary, three_nodes};
use crate::common::{NodeProcess, Reply};

const STALE_READS: Outcome = Anomaly("stale reads");
const OVER_LIMIT: Outcome = Anomaly("limit exceeded");
const TWO_HOLDERS: Outcome = Anomaly("two holders");

/// Each application, its script, and its outcome in strong mode, partitioned in strong mode, in eventual mode, and
/// in eventual mode with `--conditional-writes local`.
const APPLICATIONS: [(&str, &str, [Outcome; 4]); 11] = [
    ("Celery", "celery_tasks.py", [Works, NeedsTag, NeedsStrong, Anomaly("tasks run twice")]),
    ("RQ", "rq_jobs.py", [Works, NeedsTag, NeedsStrong, NeedsStrong]),
    ("BullMQ", "bullmq.js", [Works, NeedsTag, NeedsStrong, NeedsStrong]),
    ("Django cache", "django_cache.py", [Works, NeedsTag, STALE_READS, STALE_READS]),
    (
        "Django sessions",
        "django_sessions.py",
        [Works, Works, NeedsStrong, Anomaly("stale sessions")],
    ),
    ("django-redis", "django_counter.py", [Works, Works, STALE_READS, STALE_READS]),
    ("Flask-Limiter", "flask_limits.py", [Works, Works, OVER_LIMIT, OVER_LIMIT]),
    ("rate-limiter-flexible", "rate_limiter.js", [Works, Works, NeedsStrong, OVER_LIMIT]),
    ("redis-py `Lock`", "redis_py_lock.py", [Works, Works, NeedsStrong, TWO_HOLDERS]),
    ("redlock", "redlock.js", [Works, Works, NeedsStrong, TWO_HOLDERS]),
    ("socket.io Redis adapter", "socket_io.js", [Works, Works, Works, Works]),
];

/// How many applications run side by side on one cluster.
const LANES: usize = 2;

/// The network profile of the eventual clusters.
const SLOW_LINKS: &str = "description = \"Slow\"\n[default]\nlatency = \"200ms\"\n";

/// On a busy machine a script can be slower than the links, and miss its anomaly.
const ATTEMPTS_MAX: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Works,
    /// The application reports a `NEEDSSTRONG` error.
    NeedsStrong,
    /// It is refused for using keys of several shards, and works with a hash tag.
    NeedsTag,
    /// It works with all clients at one node. Across nodes it finishes, but reports this.
    Anomaly(&'static str),
}

/// Runs a script once, and returns how it ended and its output. `None` means that it failed.
fn observe(expected: Outcome, mut script: Script) -> (Option<Outcome>, String) {
    let refusal = |script: &Script| match script.output() {
        output if output.contains("NEEDSSTRONG") => Some(NeedsStrong),
        // redis-py replaces the code with the name of its exception.
        output if output.contains("CROSSSLOT") || output.contains("CrossSlot") => Some(NeedsTag),
        _ => None,
    };
    // A worker that is refused may retry for ever.
    let status = script.wait_unless(|script| refusal(script).is_some());
    let output = script.output();
    let finished = match (output.lines().find_map(|line| line.strip_prefix("ANOMALY: ")), expected)
    {
        (None, _) => Some(Works),
        (Some(reported), Anomaly(anomaly)) if reported == anomaly => Some(expected),
        _ => None,
    };
    (refusal(&script).or(finished.filter(|_| status.is_some_and(|it| it.success()))), output)
}

/// Runs every application, and reports all whose outcome is not the one in `column`.
fn check(column: usize, producer: SocketAddr, consumer: SocketAddr) {
    let run = |(name, file, outcomes): &(&str, &str, [Outcome; 4])| {
        let expect = |expected, consumer, tag| {
            let attempt = || observe(expected, Script::start_tagged(file, producer, consumer, tag));
            let (mut outcome, mut output) = attempt();
            for _ in 1..ATTEMPTS_MAX {
                if matches!(expected, Anomaly(_)) && outcome == Some(Works) {
                    (outcome, output) = attempt();
                }
            }
            (outcome != Some(expected))
                .then(|| format!("--- {name}: expected {expected:?}, got {outcome:?}\n{output}"))
        };
        expect(outcomes[column], consumer, "").or_else(|| match outcomes[column] {
            Works | NeedsStrong => None,
            NeedsTag => expect(Works, consumer, "{tag}"),
            Anomaly(_) => expect(Works, producer, ""),
        })
    };
    let failures: Vec<String> = thread::scope(|scope| {
        let lane = |first: usize| {
            let applications = APPLICATIONS.iter().skip(first).step_by(LANES);
            scope.spawn(move || applications.filter_map(run).collect::<Vec<_>>())
        };
        let lanes: Vec<_> = (0..LANES).map(lane).collect();
        lanes.into_iter().flat_map(|lane| lane.join().expect("a lane does not panic")).collect()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

fn check_eventual(column: usize, flags: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let profile = folder.path().join("slow.toml");
    std::fs::write(&profile, SLOW_LINKS).unwrap();
    let nodes = three_nodes(&[flags, &["--profile", profile.to_str().unwrap()]].concat());
    check(column, nodes[1].resp, nodes[2].resp);
}

#[test]
fn applications_in_strong_mode() {
    let nodes = three_nodes(&STRONG);
    check(0, nodes[1].resp, nodes[2].resp);
}

#[test]
fn applications_in_a_partitioned_cluster() {
    // With few shards, keys without a hash tag can share one by chance.
    let fleet = Fleet::start(4, &["--consistency=strong", "--shards=8", "--replicas=3"]);
    fleet.await_rest();
    fleet.await_ready();
    check(1, fleet.nodes[1].resp, fleet.nodes[2].resp);
}

#[test]
fn applications_in_eventual_mode() {
    check_eventual(2, &[]);
}

#[test]
fn applications_with_local_conditional_writes() {
    let flags = ["--conditional-writes", "local"];
    check_eventual(3, &flags);
}

#[test]
#[ignore = "checks the scripts themselves, after a change to them or to a version"]
fn applications_on_redis() {
    let redis = RedisServer::start(&[]);
    check(0, redis.address, redis.address);
}

#[test]
fn ten_thousand_jobs_complete_while_the_primary_is_killed() {
    // Under load, the primary can move to a node that the clients use; the run then starts again.
    assert!((0..3).any(|_| run_jobs_and_kill_the_primary()), "the primary keeps moving");
}

/// Returns false, without a kill, if the primary has moved by then.
fn run_jobs_and_kill_the_primary() -> bool {
    let mut nodes = three_nodes(&[&STRONG[..], &["--durability", "always"]].concat());
    let mut victim = nodes.remove(primary(&nodes, NodeProcess::status));
    let completed = |node: &NodeProcess| node.ask(&["ZCARD", "bull:jobs:completed"]);
    let mut script = Script::start("jobs.js 10000 50", nodes[0].resp, nodes[1].resp);

    let is_busy = || matches!(completed(&nodes[0]), Reply::Integer(2000..));
    let status = script.wait_unless(|_| is_busy());
    assert!(status.is_none() && is_busy(), "{status:?}\n{}", script.output());
    let status = victim.status();
    if status["strong"]["primary"] != status["node"] {
        return false;
    }
    victim.kill();

    eprintln!("{}", script.succeed());
    for node in &nodes {
        assert_eq!(completed(node), Reply::Integer(10_000), "at {}", node.name());
    }
    true
}

#[test]
fn the_manual_has_the_same_table() {
    let page = include_str!("../../docs/redis.md");
    let (_, section) = page.split_once("\n## Applications\n").expect("the section exists");
    let rows = section.lines().skip_while(|line| !line.starts_with('|'));
    let rows = rows.take_while(|line| line.starts_with('|')).skip(2);
    let documented: Vec<Vec<_>> =
        rows.map(|row| row.split('|').map(str::trim).skip(1).take(5).collect()).collect();
    let cell = |outcome| match outcome {
        Works => "works",
        NeedsStrong => "`NEEDSSTRONG`",
        NeedsTag => "needs a hash tag",
        Anomaly(anomaly) => anomaly,
    };
    let tested =
        APPLICATIONS.map(|(name, _, outcomes)| [&[name][..], &outcomes.map(cell)].concat());
    assert_eq!(documented, tested);
}
