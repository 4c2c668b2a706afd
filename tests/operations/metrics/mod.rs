//! `/metrics` on real nodes, and the files in `examples/deploy/monitoring` on a real Prometheus.

mod prometheus;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use quorumor::api::http::HttpListener;
use quorumor::net::{NodeIdentity, Secret};
use quorumor::server::{Node, NodeConfig};

use crate::common::{self, HungDisk, NodeProcess, Reply, eventually};

const SAMPLES: &str = "quorumor_convergence_seconds_count";
const WRITES: &str = r#"quorumor_command_duration_seconds_count{class="write"}"#;

/// The head and body of `/metrics`; `headers` are complete lines.
fn scrape(node: &NodeProcess, headers: &str) -> (String, String) {
    let mut stream = TcpStream::connect(node.http).expect("the node listens");
    write!(stream, "GET /metrics HTTP/1.0\r\n{headers}\r\n").expect("an open connection");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("text");
    let (head, body) = text.split_once("\r\n\r\n").expect("a response");
    (head.to_owned(), body.to_owned())
}

pub(crate) fn value(node: &NodeProcess, series: &str) -> f64 {
    let (_, body) = scrape(node, "");
    let found = body.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    found.and_then(|it| it.parse().ok()).unwrap_or_else(|| panic!("no {series} in\n{body}"))
}

fn await_value(node: &NodeProcess, series: &str, expected: f64) {
    let what = format!("{series} to be {expected} at {}", node.name());
    eventually(&what, || (value(node, series) == expected).then_some(()));
}

/// Starts linked, ready nodes that have taken no client writes.
fn start(size: usize, arguments: &[&str]) -> Vec<NodeProcess> {
    let mut nodes: Vec<NodeProcess> = Vec::new();
    for index in 0..size {
        let peers: Vec<_> = nodes.iter().map(|node| node.listen).collect();
        nodes.push(NodeProcess::start_with(&format!("node-{index}"), &peers, arguments));
    }
    for node in &nodes {
        await_value(node, "quorumor_peers", (size - 1) as f64);
        eventually("readiness", || node.get("/ready").ends_with("\r\nok\n").then_some(()));
    }
    nodes
}

fn set(node: &NodeProcess, key: &str) {
    assert_eq!(node.ask(&["SET", key, "value"]), Reply::Simple("OK".into()));
}

#[test]
fn the_accept_header_chooses_the_format() {
    let node = NodeProcess::start("ada", &[]);
    let open = "application/openmetrics-text";
    for (accept, is_open) in [
        ("*/*".to_owned(), false),
        ("text/html,application/xml;q=0.9,*/*;q=0.8".to_owned(), false),
        ("application/json".to_owned(), false),
        (";;,=/,é".to_owned(), false),
        (open.to_owned(), true),
        (open.to_uppercase(), true),
        (format!("{open}, */*"), true),
        (format!("{open};version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1"), true),
        (format!("text/plain; q=0.2\r\nAccept: {open}; version=\"0.0.1\"; q=0.3"), true),
        ("text/plain;q=0, */*".to_owned(), true),
        (format!("{open};q=0.4, text/*;q=0.5"), false),
        (format!("{open};q=0"), false),
        (format!("{open};q=NaN"), false),
        (format!("{open};version=2.0.0, text/plain;q=0.1"), false),
    ] {
        let (head, body) = scrape(&node, &format!("Accept: {accept}\r\n"));
        let kind = if is_open { open } else { "text/plain; version=0.0.4" };
        assert!(head.contains(kind) && head.contains("vary: accept"), "{accept}: {head}");
        assert_eq!(body.ends_with("# EOF\n"), is_open, "{accept}");
    }
}

#[test]
fn released_names_and_labels_stay() {
    let nodes = start(2, &[]);
    for accept in ["", "Accept: application/openmetrics-text\r\n"] {
        let (_, body) = scrape(&nodes[0], accept);
        for series in include_str!("released.txt").lines() {
            let end = if series.contains('{') { "" } else { " " };
            assert!(body.contains(&format!("\n{series}{end}")), "{series} is missing:\n{body}");
        }
    }
}

/// The peers hold the write no earlier than the link allows, and are not polled.
#[test]
fn a_single_write_is_sampled_once_all_peers_hold_it() {
    let profile = tempfile::Builder::new().suffix(".toml").tempfile().expect("a temporary file");
    let text = "description = 'slow'\n[default]\nlatency = '100ms'\n";
    std::fs::write(&profile, text).expect("a writable file");
    let nodes = start(3, &["--profile", &profile.path().display().to_string()]);
    assert_eq!(nodes[0].ask(&["DEL", "absent"]), Reply::Integer(0));
    set(&nodes[0], "key");
    await_value(&nodes[0], SAMPLES, 1.0);
    for peer in &nodes[1..] {
        assert_eq!(peer.ask(&["GET", "key"]), Reply::Bulk("value".into()));
        assert_eq!(value(peer, SAMPLES), 0.0);
    }
    assert!(value(&nodes[0], "quorumor_convergence_seconds_sum") >= 0.1);
    assert_eq!(value(&nodes[0], r#"quorumor_sent_messages_total{kind="ask"}"#), 0.0);
}

/// Without pushes the write arrives long after the watch, by anti-entropy.
#[test]
fn an_embedded_write_is_sampled_when_a_round_brings_it() {
    async_std::task::block_on(async {
        let mut nodes: Vec<Node> = Vec::new();
        let secret = Secret::ephemeral().expect("random bytes");
        for name in ["ada", "grace"] {
            let mut config = NodeConfig::new(name, NodeIdentity::fresh().expect("random bytes"));
            config.secret = Some(secret.clone());
            config.peers = nodes.iter().map(Node::address).collect();
            config.eager = false;
            nodes.push(Node::start(config).await.expect("a node"));
        }
        eventually("a link", || nodes[0].enter().shard().peers().next());
        let address = ([127, 0, 0, 1], 0).into();
        let http = HttpListener::open(nodes[0].clone(), address).await.expect("a free port");
        common::client_of(&nodes[0]).set("key", "value").await.expect("a write");
        eventually("a sample", || {
            let metrics = common::http_get(http.address(), "/metrics");
            metrics.contains(&format!("\n{SAMPLES} 1\n")).then_some(())
        });
        assert_eq!(nodes[1].get("key"), Some(b"value".to_vec()));
    });
}

#[test]
fn strong_writes_are_sampled_at_voters_and_non_voters() {
    let nodes = start(4, &["--consistency", "strong", "--voters", "3"]);
    for node in &nodes {
        set(node, "key");
    }
    for node in &nodes {
        await_value(node, SAMPLES, 1.0);
        assert_eq!(value(node, WRITES), 1.0);
    }
}

#[test]
fn sampling_is_rate_limited() {
    let nodes = start(2, &[]);
    // The token bucket is empty when a node starts.
    eventually("a full bucket", || {
        (value(&nodes[0], "quorumor_uptime_seconds") >= 1.0).then_some(())
    });
    let mut client = nodes[0].client();
    for index in 0..2_000 {
        client.ask(&["SET", &index.to_string(), "value"]);
    }
    eventually("a burst of samples", || (value(&nodes[0], SAMPLES) >= 5.0).then_some(()));
    let samples = value(&nodes[0], SAMPLES);
    assert!(samples <= 5.0 + 10.0 * value(&nodes[0], "quorumor_uptime_seconds"), "{samples}");
}

#[test]
fn a_sample_that_loses_a_peer_is_counted() {
    let nodes = start(3, &[]);
    common::succeed(Command::new("kill").args(["-STOP", &nodes[2].id().to_string()]));
    set(&nodes[0], "key");
    await_value(&nodes[0], r#"quorumor_convergence_incomplete_total{reason="peer_lost"}"#, 1.0);
    assert_eq!(value(&nodes[0], SAMPLES), 0.0);
    await_value(&nodes[0], "quorumor_peers", 1.0);
    set(&nodes[0], "key");
    await_value(&nodes[0], SAMPLES, 1.0);
}

#[test]
fn commands_are_timed_by_class() {
    let nodes = start(1, &[]);
    let mut client = nodes[0].client();
    for command in [&["PING"][..], &["GET", "a"], &["TTL", "a"], &["SET", "a", "1"]] {
        client.ask(command);
    }
    client.send(b"GET a\r\nSET a 2\r\nPING\r\n");
    for _ in 0..3 {
        client.reply().expect("a reply");
    }
    for (class, count) in [("other", 1.0), ("read", 2.0), ("write", 2.0)] {
        let series = format!("quorumor_command_duration_seconds_count{{class=\"{class}\"}}");
        assert_eq!(value(&nodes[0], &series), count, "{class}");
    }
}

#[test]
fn command_latency_includes_the_wait_for_the_disk() {
    let nodes = start(1, &["--durability", "always"]);
    let disk = HungDisk::of(&nodes[0]);
    let mut client = nodes[0].client();
    client.send(b"SET key value\r\n");
    await_value(&nodes[0], "quorumor_keys", 1.0);
    let executed = std::time::Instant::now();
    assert_eq!(value(&nodes[0], WRITES), 0.0);
    let held = executed.elapsed();
    drop(disk);
    assert_eq!(client.reply().expect("a reply"), Reply::Simple("OK".into()));
    let seconds = value(&nodes[0], r#"quorumor_command_duration_seconds_sum{class="write"}"#);
    assert!(seconds >= held.as_secs_f64(), "{seconds} s, but the disk hung for {held:?}");
}
