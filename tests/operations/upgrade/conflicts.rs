//! What 0.7.0 added to a data directory: the records of conflicts, past origins, copies in the log and database 16.
//! `conflicts` in `fixtures/write.sh` has their history.

use crate::common::fixtures::{fixture, releases_from, start_cluster};
use crate::common::fleet::{command, run};
use crate::common::{NodeProcess, eventually};

/// The node has the fixture's keys, and shows none of its probes.
fn assert_keys(node: &NodeProcess) {
    for (request, reply) in [
        ("DBSIZE", "4"),
        ("GET {a}colour", "blue"),
        ("HGETALL {a}user", "name bob"),
        ("LPUSH copied a", "3"),
        ("RPUSH copied d", "4"),
        ("LRANGE copied 0 -1", "a b c d"),
    ] {
        assert_eq!(node.ask(&Vec::from_iter(request.split(' '))).text(), reply, "{request}");
    }
}

fn records_and_names_survive(release: &str, name: &str, flags: &[&str]) {
    let (_directories, nodes) = start_cluster(release, name, "strong", flags);
    let answered = |arguments: &[&str]| {
        eventually("all members to answer", || {
            Some(command(&nodes[1], arguments)).filter(|it| it.status.success())
        })
        .stdout
    };

    let text = answered(&["conflicts"]);
    for (part, writer) in [
        (r#"lost  SET "red""#, 2),
        (r#"won   SET "blue""#, 0),
        (r#"lost  HSET "name" "ada""#, 2),
        (r#"won   HSET "name" "bob""#, 0),
    ] {
        let end = format!(" at {name}-{writer}");
        assert!(text.lines().any(|it| it.contains(part) && it.ends_with(&end)), "{part}: {text}");
    }
    assert!(text.ends_with("\n2 conflicts\n"), "{text}");

    let copies = answered(&["get", "--all", "early"]);
    let named = copies.lines().filter(|it| it.ends_with(&format!(" at {name}-2")));
    assert_eq!(named.count(), 3, "{copies}");
    assert_keys(&nodes[0]);

    let empty = NodeProcess::start("empty", &[]);
    run(&empty, &["restore", &fixture(&format!("{release}/{name}.backup")).display().to_string()]);
    assert_keys(&empty);
}

#[test]
fn records_and_names_survive_without_shards() {
    for release in releases_from("0.7.0") {
        records_and_names_survive(release, "conflicts", &[]);
    }
}

#[test]
fn records_and_names_survive_with_shards() {
    for release in releases_from("0.7.0") {
        records_and_names_survive(release, "sharded-conflicts", &["--shards=2", "--replicas=3"]);
    }
}
