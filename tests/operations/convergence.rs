//! Everything that shows a convergence time shows the same one: from a write's issue to its arrival.
//!
//! The links have a known delay. Load disturbs single measurements, so each may be repeated. A round trip in
//! place of one way is off by a whole delay every time.

#![allow(clippy::unwrap_used, reason = "the helpers of a test fail it")]

use std::time::Instant;

use serde_json::{Value, json};

use crate::common::fleet::{Fleet, await_highest_level, await_mode, command, switch};
use crate::common::{NodeProcess, eventually, finish, quorumor, succeed};
use crate::dashboard::{linked, post, response, view};
use crate::harness::Setup;
use crate::metrics::value;
use crate::operator::attach::await_links;

/// The one-way delay of every link.
const DELAY_MS: f64 = 300.0;

/// How often a measurement is tried.
const ATTEMPTS: usize = 8;

const WORKLOAD: &str = "compare --consistency eventual --runs 1 --writes 9 --rate 50 --json -";

/// Starts a cluster, and then delays its links.
fn start(setup: Setup, size: usize) -> Fleet {
    let fleet = setup.start(size, &["--allow-faults"]);
    fleet.nodes.iter().for_each(await_highest_level);
    linked(&fleet.nodes[0], &format!("set --latency {DELAY_MS}ms"));
    fleet
}

/// Requires that in one attempt all times are within half a delay of the expected one, which comes first.
fn assert_agree<const N: usize>(what: &str, mut measure: impl FnMut() -> [f64; N]) {
    let mut seen = Vec::new();
    while seen.len() < ATTEMPTS {
        let times = measure();
        if times.iter().all(|time| (time - times[0]).abs() < DELAY_MS / 2.0) {
            return;
        }
        seen.push(times);
    }
    panic!("{what} never agreed: {seen:.0?}");
}

/// The count of the nodes' samples, and their sum in milliseconds.
fn samples(nodes: &[NodeProcess]) -> (f64, f64) {
    let total = |part: &str| -> f64 {
        let series = format!("quorumor_convergence_all_seconds_{part}");
        nodes.iter().map(|node| value(node, &series)).sum()
    };
    (total("count"), total("sum") * 1e3)
}

/// Runs `write`, and returns its result with the time that the metrics of `nodes` give the write.
fn with_metric(nodes: &[NodeProcess], write: impl FnOnce() -> f64) -> (f64, f64) {
    let (count, sum) = samples(nodes);
    let shown = write();
    let after = eventually("a sample", || Some(samples(nodes)).filter(|it| it.0 > count));
    (shown, after.1 - sum)
}

fn slowest<'a>(times: impl Iterator<Item = &'a Value>) -> f64 {
    times.map(|time| time.as_f64().unwrap()).fold(0.0, f64::max)
}

/// The replicas that `set --wait` lists.
fn set(node: &NodeProcess, key: &str, limit: &str) -> Vec<Value> {
    let printed = command(node, &["set", key, "value", "--json", "--wait", limit]).stdout;
    serde_json::from_str::<Value>(&printed).unwrap()["replicas"].as_array().unwrap().clone()
}

fn set_time(node: &NodeProcess, key: &str) -> f64 {
    slowest(set(node, key, "50s").iter().map(|replica| &replica["arrived_ms"]))
}

/// Writes at `peer` from the dashboard of `node`, and returns the id of the bars.
fn write(node: &NodeProcess, peer: &NodeProcess, key: &str) -> Value {
    let body = json!({ "peer": peer.name(), "key": key, "value": "value" });
    post(node, "/dashboard/write", &body)["spread"].clone()
}

/// The longest of three bars.
fn bars(node: &NodeProcess, id: &Value) -> f64 {
    let arrived = |view: &Value| view["spread"]["arrived_ms"].as_object().cloned();
    let is_complete =
        |it: &Value| it["spread"]["id"] == *id && arrived(it).is_some_and(|all| all.len() == 3);
    slowest(arrived(&view(node, "three bars", is_complete)).unwrap().values())
}

/// Waits until the header's p99, which is the maximum of so few samples, includes a write of this time.
fn header(node: &NodeProcess, time: f64) -> f64 {
    let p99 = |view: &Value| view["convergence"]["p99_ms"].as_f64();
    p99(&view(node, "the header", |it| p99(it).is_some_and(|p99| p99 > time - 1.0))).unwrap()
}

fn await_infinite_header(node: &NodeProcess) {
    view(node, "an infinite p99", |it| {
        it["convergence"]["not_arrived"].as_u64() > Some(0) && it["convergence"]["p99_ms"].is_null()
    });
}

/// The median convergence time of a comparison.
fn compare(arguments: &[&str]) -> f64 {
    let report = succeed(quorumor().args(WORKLOAD.split(' ')).args(arguments));
    let report: Value = serde_json::from_str(&report).unwrap();
    report["runs"][0]["converge_from_issue_ms"]["p50"].as_f64().unwrap()
}

/// [`compare`] on three nodes with the delay; `more` is added to the profile.
fn compare_on_profile(more: &str, arguments: &[&str]) -> f64 {
    let profile = tempfile::Builder::new().suffix(".toml").tempfile().unwrap();
    let text = format!("description = 'slow'\n[default]\nlatency = '{DELAY_MS}ms'\n{more}");
    std::fs::write(&profile, text).unwrap();
    let own = ["--nodes=3", "--strategies=eager+push-pull", "--profiles"];
    compare(&[&own, &[profile.path().to_str().unwrap()][..], arguments].concat())
}

#[test]
fn every_view_agrees_with_the_delay_with_and_without_a_cut() {
    let fleet = start(Setup { is_partitioned: false, is_strong: false }, 3);
    let (nodes, first, second) = (&fleet.nodes[..], &fleet.nodes[0], &fleet.nodes[1]);
    let attach = || compare(&["--attach", &first.http.to_string()]);

    let mut slowest_sample = header(first, 0.0);
    let mut measure = |what: &str, write: &dyn Fn() -> f64| {
        assert_agree(what, || {
            let (shown, metric) = with_metric(nodes, write);
            slowest_sample = slowest_sample.max(metric);
            // An earlier attempt may be the slowest.
            let excess = (header(first, metric) - slowest_sample).max(0.0);
            [DELAY_MS, shown, metric, metric + excess]
        });
    };
    measure("set --wait", &|| set_time(first, "key"));
    measure("the bars", &|| bars(first, &write(first, first, "key")));
    measure("the bars of another peer's write", &|| bars(first, &write(first, second, "key")));
    assert_agree("compare --simulate", || [DELAY_MS, compare_on_profile("", &["--simulate"])]);
    assert_agree("compare", || [DELAY_MS, compare_on_profile("", &[])]);
    assert_agree("compare --attach", || [DELAY_MS, attach()]);

    assert_agree("a write across a cut", || {
        await_links(nodes);
        linked(first, "cut n2");
        await_links(&nodes[..2]);
        let (shown, metric) = with_metric(&nodes[..1], || {
            let (id, written) = (write(first, first, "key"), Instant::now());
            await_infinite_header(first);
            let replicas = set(second, "key", "50s");
            assert!(replicas[2]["name"] == "n2" && replicas[2]["arrived_ms"].is_null());
            let cut_ms = written.elapsed().as_secs_f64() * 1e3;
            post(first, "/links", &json!({ "a": "n2", "cut": false }));
            let shown = bars(first, &id);
            assert!(shown > cut_ms, "{shown} ms, but the cut lasted for {cut_ms} ms");
            shown
        });
        header(first, metric);
        [shown, metric]
    });
    let cut = "[[partition]]\ngroups = ['even', 'odd']\nstart = '0s'\nfor = '2s'\n";
    let across = compare_on_profile(cut, &["--simulate"]);
    assert!(across > 2_000.0, "{across} ms");

    // An attached run names the member behind the cut, and measures the others.
    await_links(nodes);
    linked(first, "cut n2");
    await_links(&nodes[..2]);
    assert_agree("compare --attach beside a cut", || [DELAY_MS, attach()]);
    let run =
        finish(quorumor().args(WORKLOAD.split(' ')).args(["--attach", &first.http.to_string()]));
    assert!(run.stderr.contains("not measured: n2"), "{}", run.stderr);
}

#[test]
fn the_header_starts_over_after_a_switch() {
    for is_partitioned in [false, true] {
        let fleet = Setup { is_partitioned, is_strong: false }.start(3, &[]);
        let first = &fleet.nodes[0];
        for mode in ["strong", "eventual"] {
            let written = Instant::now();
            set(first, "key", "50s");
            header(first, 0.0);
            switch(first, &[mode]);
            fleet.nodes.iter().for_each(|node| await_mode(node, mode));
            view(first, "an empty header", |it| it["mode"] == mode && it["convergence"].is_null());
            assert!(written.elapsed().as_secs() < 59, "the sample has only expired");
        }
    }
}

#[test]
fn a_late_arrival_fails_and_none_follows_its_confirmation() {
    let setup = Setup { is_partitioned: false, is_strong: false };
    let fleet = setup.start(2, &["--allow-faults"]);
    let first = &fleet.nodes[0];
    linked(first, &format!("set --latency {DELAY_MS}ms"));
    let late = command(first, &["set", "key", "value", "--wait", "100ms"]);
    assert_eq!(late.status.code(), Some(5), "{}", late.stdout);
    for replica in set(first, "key", "50s") {
        assert!(replica["arrived_ms"].as_f64() <= replica["after_ms"].as_f64(), "{replica}");
    }
}

/// The log or a router holds up the reply, so the replicas have the write before anybody asks them.
#[test]
fn forwarding_and_the_commit_count_and_the_reply_does_not() {
    let measure = |fleet: &Fleet, at: &NodeProcess, key: &str, delays: &dyn Fn() -> f64| {
        assert_agree("set --wait, the bars and the metrics", || {
            let (printed, metric) = with_metric(&fleet.nodes, || set_time(at, key));
            let (bars, again) = with_metric(&fleet.nodes, || bars(at, &write(at, at, key)));
            [delays() * DELAY_MS, printed, metric, bars, again]
        });
    };

    // To a replica, and from there to the others.
    let fleet = start(Setup { is_partitioned: true, is_strong: false }, 4);
    let replicas = set(&fleet.nodes[0], "key", "50s");
    let is_router = |node: &&NodeProcess| replicas.iter().all(|it| it["name"] != node.name());
    measure(&fleet, fleet.nodes.iter().find(is_router).unwrap(), "key", &|| 2.0);
    drop(fleet);

    // A proposal, the votes and the decision; from a backup, first to the primary.
    let mut fleet = start(Setup { is_partitioned: false, is_strong: true }, 3);
    let first = &fleet.nodes[0];
    measure(&fleet, first, "key", &|| {
        let view = view(first, "a primary", |it| it["primary"].is_string());
        if view["primary"] == view["observer"] { 3.0 } else { 4.0 }
    });

    fleet.nodes[1..].iter_mut().for_each(NodeProcess::kill);
    let (alone, first) = (&fleet.nodes[..1], &fleet.nodes[0]);
    await_links(alone);
    let (_, refused) = with_metric(alone, || {
        let body = json!({ "peer": "n0", "key": "key", "value": "refused" }).to_string();
        let (status, text) = response(first, "POST /dashboard/write", "X-Quorumor: 1\r\n", &body);
        assert_eq!(status, 503, "{text}");
        0.0
    });
    assert!(refused > 60_000.0, "{refused} ms");
    view(first, "no bars", |it| {
        it["spread"]["untracked"] == "refused" && it["spread"]["arrived_ms"] == json!({})
    });
    await_infinite_header(first);
}
