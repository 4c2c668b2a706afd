//! Unmodified applications on their quick-start settings, with producer and consumer at different nodes.
//!
//! The scripts are in `tests/applications`. Each takes its two servers from `PRODUCER_PORT` and
//! `CONSUMER_PORT`, so it can also be run by hand against Redis.

mod common;
#[path = "applications/script.rs"]
mod script;

use std::net::SocketAddr;
use std::thread;

use common::servers::{RedisServer, STRONG, primary, three_nodes};
use common::{NodeProcess, Reply, installed, skip};
use script::Script;

use Outcome::{NeedsStrong, Works};

/// Each application, its script, and its outcome in strong mode, in eventual mode, and in eventual mode with
/// `--conditional-writes local`.
const APPLICATIONS: [(&str, &str, [Outcome; 3]); 10] = [
    ("Celery", "celery_tasks.py", [Works, NeedsStrong, Works]),
    ("RQ", "rq_jobs.py", [Works, NeedsStrong, NeedsStrong]),
    ("BullMQ", "bullmq.js", [Works, NeedsStrong, NeedsStrong]),
    ("Django cache", "django_cache.py", [Works, Works, Works]),
    ("Django sessions", "django_sessions.py", [Works, NeedsStrong, Works]),
    ("Flask-Limiter", "flask_limits.py", [Works, Works, Works]),
    ("rate-limiter-flexible", "rate_limiter.js", [Works, NeedsStrong, Works]),
    ("redis-py `Lock`", "redis_py_lock.py", [Works, NeedsStrong, Works]),
    ("redlock", "redlock.js", [Works, Works, Works]),
    ("socket.io Redis adapter", "socket_io.js", [Works, Works, Works]),
];

/// How many applications run side by side on one cluster.
const LANES: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Works,
    /// The application reports a `NEEDSSTRONG` error.
    NeedsStrong,
}

/// Whether the packages are installed. If not, the test is skipped, or fails where they are required.
fn has_packages(test: &str) -> bool {
    let probe = "from importlib.metadata import version as v; v('celery'); v('flask-limiter')";
    let python = script::python().args(["-c", probe]).output();
    let missing = if !python.is_ok_and(|output| output.status.success()) {
        "set QUORUMOR_TEST_REDIS_PY to a Python with tests/applications/requirements.txt installed"
    } else if !installed("node") || !script::folder().join("node_modules/bullmq").exists() {
        "run `npm ci` in tests/applications"
    } else {
        return true;
    };
    assert!(std::env::var_os("QUORUMOR_TEST_REQUIRE_APPLICATIONS").is_none(), "{missing}");
    skip(test, missing);
    false
}

/// Runs every application, and reports all whose outcome is not the one in `column`.
fn check(column: usize, producer: SocketAddr, consumer: SocketAddr) {
    let is_refused = |script: &Script| script.output().contains("NEEDSSTRONG");
    let run = |(name, file, expected): &(&str, &str, [Outcome; 3])| {
        let mut script = Script::start(file, producer, consumer);
        // A worker that is refused may retry for ever.
        let status = script.wait_unless(is_refused);
        let outcome = match is_refused(&script) {
            true => Some(NeedsStrong),
            false => status.is_some_and(|status| status.success()).then_some(Works),
        };
        let expected = expected[column];
        (outcome != Some(expected)).then(|| {
            format!("--- {name}: expected {expected:?}, got {outcome:?}\n{}", script.output())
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

fn check_cluster(test: &str, column: usize, flags: &[&str]) {
    if has_packages(test) {
        let nodes = three_nodes(flags);
        check(column, nodes[1].resp, nodes[2].resp);
    }
}

#[test]
fn applications_in_strong_mode() {
    check_cluster("applications_in_strong_mode", 0, &STRONG);
}

#[test]
fn applications_in_eventual_mode() {
    check_cluster("applications_in_eventual_mode", 1, &[]);
}

#[test]
fn applications_with_local_conditional_writes() {
    let flags = ["--conditional-writes", "local"];
    check_cluster("applications_with_local_conditional_writes", 2, &flags);
}

#[test]
#[ignore = "checks the scripts themselves, after a change to them or to a version"]
fn applications_on_redis() {
    assert!(has_packages("applications_on_redis"));
    let redis = RedisServer::start(&[]);
    check(0, redis.address, redis.address);
}

#[test]
fn ten_thousand_jobs_complete_while_the_primary_is_killed() {
    if !has_packages("ten_thousand_jobs_complete_while_the_primary_is_killed") {
        return;
    }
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
    let page = include_str!("../docs/redis.md");
    let (_, section) = page.split_once("\n## Applications\n").expect("the section exists");
    let rows = section.lines().skip_while(|line| !line.starts_with('|'));
    let rows = rows.take_while(|line| line.starts_with('|')).skip(2);
    let documented: Vec<Vec<_>> =
        rows.map(|row| row.split('|').map(str::trim).skip(1).take(4).collect()).collect();
    let cell = |outcome| match outcome {
        Works => "works",
        NeedsStrong => "`NEEDSSTRONG`",
    };
    let tested =
        APPLICATIONS.map(|(name, _, outcomes)| [&[name][..], &outcomes.map(cell)].concat());
    assert_eq!(documented, tested);
}
