//! Disaster recovery with real processes, and the data directories and backups of earlier releases.

use std::path::Path;

use tempfile::TempDir;

use crate::common::fixtures::{fixture, releases_from, unpacked};
use crate::common::fleet::await_highest_level;
use crate::common::{Finished, NodeProcess, cluster, eventually, finish, quorumor, succeed};

const DATA: &[&str] = &["--data", "data"];

/// A command's reply as text.
fn ask(node: &NodeProcess, command: &str) -> String {
    node.ask(&command.split(' ').collect::<Vec<_>>()).text()
}

fn wait_for(node: &NodeProcess, command: &str, reply: &str) {
    eventually(command, || (ask(node, command) == reply).then_some(()));
}

fn try_run(node: &NodeProcess, arguments: &[&str]) -> Finished {
    finish(quorumor().args(arguments).args(["--http", &node.http.to_string()]))
}

fn run(node: &NodeProcess, arguments: &[&str]) -> String {
    succeed(quorumor().args(arguments).args(["--http", &node.http.to_string()]))
}

fn wait_for_warning(node: &NodeProcess, words: &str) {
    eventually(words, || {
        node.status()["strong"]["warning"].as_str()?.contains(words).then_some(())
    });
}

/// Backs up a node that has no quorum.
fn rescue(node: &NodeProcess) -> String {
    let file = node.folder().join("backup").display().to_string();
    run(node, &["backup", "--local", &file]);
    file
}

fn back_up(node: &NodeProcess) -> String {
    let file = node.folder().join("backup").display().to_string();
    run(node, &["backup", &file]);
    file
}

/// A node and its data directory.
type Stored = (NodeProcess, TempDir);

fn start_on(data: TempDir, peer: Option<&NodeProcess>) -> Stored {
    start_with(data, peer, &[])
}

fn start_with(data: TempDir, peer: Option<&NodeProcess>, flags: &[&str]) -> Stored {
    let peers: Vec<_> = peer.map(|peer| peer.listen).into_iter().collect();
    let path = data.path().display().to_string();
    (NodeProcess::start_with("stored", &peers, &[&["--data", &path], flags].concat()), data)
}

fn restored(backup: impl AsRef<Path>) -> TempDir {
    let data = tempfile::tempdir().expect("a temporary directory");
    succeed(quorumor().args(["restore", "--data"]).arg(data.path()).arg(backup.as_ref()));
    data
}

/// Runs the commands on one connection.
fn assert_replies(node: &NodeProcess, script: &[(&str, &str)]) {
    let mut client = node.client();
    for (command, reply) in script {
        assert_eq!(client.ask(&command.split(' ').collect::<Vec<_>>()).text(), *reply, "{command}");
    }
}

/// Database 0 has exactly what `fixtures/write.sh` wrote, and every type can still be changed.
fn assert_fixture_data(node: &NodeProcess) {
    wait_for(node, "DBSIZE", "7");
    assert_replies(
        node,
        &[
            ("MGET string counter expiring expired deleted", "grüße 42 v nil nil"),
            ("HGETALL hash", "a 1 b 2"),
            ("SMEMBERS set", "a b"),
            ("LRANGE list 0 -1", "a b c"),
            ("ZRANGE sorted 0 -1 WITHSCORES", "a 1 b 2.5"),
            ("PEXPIRETIME expiring", "7258118400000"),
            ("PEXPIRETIME hash", "7258118400000"),
            ("PTTL string", "-1"),
            ("INCR counter", "43"),
            ("SREM set a", "1"),
            ("SMEMBERS set", "b"),
            ("RPUSH list d", "4"),
            ("LRANGE list 0 -1", "a b c d"),
            ("HDEL hash a", "1"),
            ("HGETALL hash", "b 2"),
        ],
    );
}

/// The same for all that the fixture `name` holds, which depends on its release and mode.
fn assert_whole(node: &NodeProcess, name: &str) {
    assert_fixture_data(node);
    if name.starts_with("0.1.0") {
        return;
    }
    assert_replies(
        node,
        &[
            ("CONFIG SET conditional-writes local", "OK"),
            ("SELECT 5", "OK"),
            ("DBSIZE", "3"),
            ("APPEND string !", "5"),
            ("HGETALL scripted", "by lua"),
            ("EVAL return(redis.call('HDEL',KEYS[1],'by')) 1 scripted", "1"),
            ("PFCOUNT visitors", "3"),
            ("PFADD visitors c d", "1"),
            ("PFCOUNT visitors", "4"),
        ],
    );
    if !name.contains("strong") {
        return;
    }
    let stream = [
        ("SELECT 6", "OK"),
        ("XRANGE stream - +", "1-1 f a 2-1 f b"),
        ("XPENDING stream group", "1 1-1 1-1 reader 1"),
        // Only strong mode writes to streams.
        ("XADD stream 3-* f c", "3-2"),
        ("XREADGROUP GROUP group reader STREAMS stream >", "stream 2-1 f b 3-2 f c"),
        ("XACK stream group 1-1", "1"),
    ];
    let is_strong = node.status()["consistency"] == "strong";
    assert_replies(node, if is_strong { &stream } else { &stream[..3] });
}

/// The name, mode and flags of each release's clusters of three nodes.
fn released_clusters() -> impl Iterator<Item = (String, &'static str, &'static [&'static str])> {
    let sharded = releases_from("0.2.0").flat_map(|it| {
        [
            (format!("{it}/sharded-eventual"), "eventual", &["--shards=3", "--replicas=2"][..]),
            (format!("{it}/sharded-strong"), "strong", &["--shards=2", "--replicas=3"]),
        ]
    });
    releases_from("0.1.0").map(|it| (format!("{it}/strong"), "strong", &[][..])).chain(sharded)
}

#[test]
fn released_directories_open_whole() {
    for name in
        releases_from("0.1.0").flat_map(|it| [format!("{it}/eventual"), format!("{it}/snapshot")])
    {
        assert_whole(&start_on(unpacked(&name), None).0, &name);
    }
    for (name, mode, flags) in released_clusters() {
        let start = |at, peer| start_with(unpacked(&format!("{name}-{at}")), peer, flags);
        let first = start(0, None);
        let others = [1, 2].map(|at| start(at, Some(&first.0)));
        assert_whole(&first.0, &name);
        for (node, _) in &others {
            wait_for(node, "GET counter", "43");
            assert_eq!(node.status()["strong"]["mode"], mode);
            await_highest_level(node);
        }
    }
}

#[test]
fn released_backups_restore_into_a_directory_and_a_cluster_in_either_mode() {
    let single = releases_from("0.1.0").map(|it| format!("{it}/eventual"));
    for name in &Vec::from_iter(single.chain(released_clusters().map(|it| it.0))) {
        let file = fixture(&format!("{name}.backup")).display().to_string();
        if !name.contains("sharded") {
            assert_whole(&start_on(restored(&file), None).0, name);
        }
        for mode in ["eventual", "strong"] {
            let nodes = cluster(2);
            run(&nodes[0], &["mode", mode]);
            // In strong mode this node does not vote.
            run(&nodes[1], &["restore", &file]);
            assert_whole(&nodes[1], name);
            run(&nodes[1], &["restore", &file]);
            assert_replies(&nodes[1], &[("GET counter", "43"), ("LLEN list", "4")]);
            wait_for(&nodes[0], "HGETALL hash", "b 2");
            // Eventual mode takes no streams.
            if mode == "strong" || !name.contains("strong") {
                run(&nodes[1], &["restore", &file, "--as-new", "--existing=replace"]);
                assert_whole(&nodes[1], name);
            }
        }
    }
}

#[test]
fn strong_mode_restores_a_large_key_in_parts_and_no_deleted_key() {
    let (old, new) = (NodeProcess::start("old", &[]), cluster(3));
    run(&old, &["mode", "strong"]);
    run(&new[0], &["mode", "strong"]);
    let value = "x".repeat(128 << 10);
    for field in 0..18 {
        assert_eq!(ask(&old, &format!("HSET large {field} {value}")), "1");
    }
    assert_eq!(ask(&old, "MSET deleted v kept old"), "OK");
    let file = back_up(&old);
    assert_eq!(ask(&old, "DEL deleted"), "1");
    run(&old, &["restore", &file]);
    assert_eq!(ask(&old, "GET deleted"), "nil");
    assert_eq!(ask(&new[0], "SET kept new"), "OK");
    run(&new[0], &["restore", &file]);
    for node in &new {
        assert_replies(node, &[("HLEN large", "18"), ("MGET deleted kept", "v new")]);
    }
}

/// Writes to the new generation, brings two old voters back, and adds an empty node.
fn assert_old_voters_stay_apart(new: &NodeProcess) {
    assert_fixture_data(new);
    assert_replies(new, &[("MSET new v other v", "OK"), ("DEL string", "1")]);
    let old = ["0.1.0/strong-1", "0.1.0/strong-2"].map(|name| start_on(unpacked(name), Some(new)));
    old.iter().for_each(|(node, _)| wait_for_warning(node, "To rejoin"));
    let empty = NodeProcess::start_with("empty", &[old[0].0.listen], DATA);
    wait_for(&empty, "MGET new string counter", "v nil 43");
    assert_eq!(ask(new, "MGET new string counter"), "v nil 43");
    assert!(run(new, &["members"]).matches("retired").count() >= 2);
    for (node, _) in &old {
        assert!(ask(node, "SET stale v").starts_with("NOQUORUM"));
        assert_eq!(node.output().matches("To rejoin").count(), 1, "{}", node.output());
        assert!(node.output().lines().count() < 60, "{}", node.output());
    }
    assert_fixture_data(&start_on(restored(rescue(&old[0].0)), None).0);
}

#[test]
fn a_survivor_recovers_in_either_mode() {
    for mode in ["strong", "eventual"] {
        let (mut node, _data) = start_on(unpacked("0.1.0/strong-0"), None);
        let plan = run(&node, &["recover", "--dry-run"]);
        for words in ["strong mode", "strong-1", "strong-2", "may be lost"] {
            assert!(plan.contains(words), "{plan}");
        }
        wait_for_warning(&node, "`quorumor recover`");
        run(&node, &["recover", mode]);
        node.kill();
        node.start_again(&[]);
        assert_old_voters_stay_apart(&node);
        assert_eq!(node.status()["strong"]["mode"], mode);
    }
}

#[test]
fn a_survivor_without_a_disk_recovers_once_the_quorum_is_lost() {
    let flags = ["--durability", "none", "--consistency", "strong", "--voters", "3"];
    let node = NodeProcess::start_with("a", &[], &flags);
    let others = ["b", "c"].map(|name| NodeProcess::start_with(name, &[node.listen], &flags));
    wait_for(&node, "SET k v", "OK");
    let refused = try_run(&node, &["recover"]);
    assert_eq!(refused.status.code(), Some(7), "{}", refused.stderr);
    drop(others);
    eventually("the verdict", || {
        ask(&node, "GET k").contains("1 of 3 voters is reachable").then_some(())
    });
    wait_for_warning(&node, "`quorumor recover`");
    run(&node, &["recover"]);
    assert_eq!(ask(&node, "APPEND k v"), "2");
}

#[test]
fn a_directory_restored_from_a_survivor_is_a_new_generation() {
    let data = restored(rescue(&start_on(unpacked("0.1.0/strong-0"), None).0));
    assert_old_voters_stay_apart(&start_on(data, None).0);
}

#[test]
fn directories_restored_from_one_backup_form_one_cluster() {
    let first = start_on(restored(fixture("0.1.0/strong.backup")), None);
    let second = start_on(restored(fixture("0.1.0/strong.backup")), Some(&first.0));
    assert_fixture_data(&second.0);
    wait_for(&first.0, "GET counter", "43");
    run(&first.0, &["mode", "strong"]);
}

#[test]
fn a_backup_seeds_a_member_only_while_its_cluster_stays_eventual() {
    let old = NodeProcess::start_with("old", &[], DATA);
    assert_eq!(ask(&old, "SET before v"), "OK");
    let file = back_up(&old);
    assert_eq!(ask(&old, "SET after v"), "OK");
    let seeded = start_on(restored(&file), Some(&old));
    wait_for(&seeded.0, "MGET before after", "v v");
    assert_eq!(ask(&seeded.0, "SET seeded v"), "OK");
    wait_for(&old, "GET seeded", "v");

    run(&old, &["mode", "strong"]);
    let copy = start_on(restored(&file), Some(&old));
    assert_eq!(ask(&copy.0, "SET copy v"), "OK");
    wait_for_warning(&old, "a newer generation");
    wait_for_warning(&copy.0, "an older generation");
    assert_eq!(ask(&copy.0, "MGET before after copy"), "v nil v");
    assert_eq!(ask(&old, "MGET before after copy"), "v v nil");
}
