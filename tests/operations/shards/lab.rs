//! `compare --shards`, and its availability figures against nodes that really stop.

use std::fs;

use async_std::task;
use quorumor::lab::results::placement::Placement;
use quorumor::net::{NodeIdentity, Secret};
use quorumor::protocol::operation::Mode;
use quorumor::server::{Layout, Node, NodeConfig};
use serde_json::Value;

use crate::common::fleet::Fleet;
use crate::common::{client_of, eventually, finish, quorumor};

const KEYS: usize = 60;

#[test]
fn three_layouts_are_compared_in_every_format() {
    let folder = tempfile::tempdir().unwrap();
    // Six clusters in a row can outlast the usual time limit on a loaded machine. Each has its own.
    let run = |words: &str| {
        let output = quorumor().args(words.split(' ')).current_dir(folder.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let read = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
    let table = run(
        "compare --shards 4 --replicas 3 --nodes 4 --runs 1 --writes 60 --values 1000 --deadline 50s \
        --json a.json --csv a.csv --html first.html",
    );
    assert_eq!(table.matches("Shards × copies").count(), 2, "{table}");
    assert!(table.trim_end().ends_with("--shards 4 --replicas 3"), "{table}");

    let report: Value = serde_json::from_str(&read("a.json")).unwrap();
    let runs = report["runs"].as_array().unwrap();
    assert_eq!(report["configurations"].as_array().unwrap().len(), 6);
    // Copies of each key, and the fewest failures that make one unavailable.
    let expected = [(4, 4), (1, 1), (3, 3), (4, 2), (1, 1), (3, 2)];
    let number = |value: &Value| value.as_f64().unwrap();
    for (run, (copies, fatal)) in runs.iter().zip(expected) {
        let layout = &run["layout"];
        assert!(run["verdict"] == "ok" && run["converged"] == 60, "{run}");
        let share =
            number(&layout["memory_bytes_mean"]) / number(&runs[0]["layout"]["memory_bytes_mean"]);
        assert!((share - f64::from(copies) / 4.0).abs() < 0.1, "{share} {layout}");
        assert_eq!(number(&layout["forwarding_per_write"]) > 0.0, copies < 4, "{layout}");
        let availability = layout["availability"].as_array().unwrap();
        let first = availability.iter().find(|it| it["worst_percent"] != 100.0).unwrap();
        assert_eq!(first["failures"], fatal, "{layout}");
    }
    assert!(number(&runs[1]["layout"]["replication_per_write"]) < 0.5);
    assert_eq!(runs[1]["layout"]["availability"][0]["mean_percent"], 75.0);

    let csv = read("a.csv");
    assert!(csv.lines().count() == 7 && csv.contains(",layout.availability.4.worst_percent"));
    assert_eq!(csv.matches(",partitioned,4,1,").count(), 2);
    assert!(run("report a.json").contains("Keys available"));
    assert!(read("a.html") == read("first.html"));
    assert_eq!(read("a.html").matches("<rect x=\"3\" y=").count(), 1 + 3);
}

/// Stops the worst set of nodes, and counts the keys that can still be written.
#[test]
fn the_computed_availability_is_what_remains_when_nodes_stop() {
    let cases = [(Mode::Eventual, 1, 2), (Mode::Eventual, 2, 2), (Mode::Strong, 3, 2)];
    std::thread::scope(|scope| {
        for (mode, replicas, failures) in cases {
            scope.spawn(move || {
                let nodes = start(mode, Layout::new(5, replicas).unwrap());
                eventually("all keys", || (writable(&nodes[0]) == KEYS).then_some(()));
                let placement = eventually("the placement", || Placement::of(&nodes));
                let computed = placement.after_failures(failures).unwrap();
                let expected = (computed.worst_percent * KEYS as f64 / 100.0).round() as usize;
                assert!(expected > 0 && expected < KEYS, "{computed:?}");

                // A dropped node hands nothing over.
                let nodes = nodes.into_iter().enumerate();
                let live: Vec<_> =
                    nodes.filter(|(number, _)| !computed.worst_nodes.contains(number)).collect();
                let found = eventually("the failover", || {
                    Some(writable(&live[0].1)).filter(|found| *found >= expected)
                });
                assert_eq!(found, expected, "{mode:?}, {replicas} replicas: {placement:?}");
            });
        }
    });
}

#[test]
fn what_cannot_be_measured_is_refused() {
    let fleet = Fleet::start(1, &["--shards=2", "--replicas=1"]);
    let attach = format!("--attach {}", fleet.nodes[0].http);
    for (flags, code, advice) in [
        (format!("--shards 4 {attach}").as_str(), 2, "leave out --attach"),
        ("--replicas 2", 2, "needs --shards"),
        ("--shards 0", 2, "choose 1 to"),
        ("--shards 4 --nodes 6,2", 2, "raise --nodes"),
    ] {
        let refused = finish(quorumor().arg("compare").args(flags.split(' ')));
        assert_eq!(refused.status.code(), Some(code), "{flags}: {}", refused.stderr);
        assert!(refused.stderr.contains(advice), "{flags}: {}", refused.stderr);
    }
}

/// Five nodes in this process, once their shards are placed.
fn start(mode: Mode, layout: Layout) -> Vec<Node> {
    let (secret, mut nodes) = (Secret::ephemeral().unwrap(), Vec::<Node>::new());
    for number in 0..5 {
        let mut config = NodeConfig::new(format!("n{number}"), NodeIdentity::fresh().unwrap());
        (config.secret, config.consistency) = (Some(secret.clone()), mode);
        config.peers = nodes.iter().take(1).map(Node::address).collect();
        config.layout = Some(layout);
        nodes.push(task::block_on(Node::start(config)).unwrap());
    }
    eventually("the placement", || Placement::of(&nodes));
    nodes
}

/// Writes every key through `node`, and counts the acknowledgements.
fn writable(node: &Node) -> usize {
    let write = |number| {
        let (client, key) = (client_of(node), format!("key:{number}"));
        task::spawn(async move { client.set(key, "value").await.is_ok() })
    };
    let writes: Vec<_> = (0..KEYS).map(write).collect();
    writes.into_iter().map(task::block_on).filter(|is_written| *is_written).count()
}
