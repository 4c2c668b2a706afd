//! An empty node that cannot reach its cluster refuses requests, and does not answer from its empty store.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;
use std::path::Path;

use super::World;
use super::unlinked::lan;
use crate::common::{PROGRAM, eventually, finish, succeed};

const NAMES: [&str; 3] = ["ada", "bob", "cyd"];

/// Sends `text` to a port of a machine, and returns the first `count` lines of the reply.
fn exchange(world: &World, machine: &str, port: u16, text: &str, count: usize) -> String {
    let script =
        format!(r#"exec 3<>/dev/tcp/127.0.0.1/{port}; printf %s "$0" >&3; head -{count} <&3"#);
    succeed(world.on(machine, Path::new("bash")).args(["-c", &script, text]))
}

fn await_readiness(world: &World, machine: &str, code: &str) {
    let request = "GET /ready HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    eventually(&format!("{code} from {machine}"), || {
        exchange(world, machine, 7402, request, 1).contains(code).then_some(())
    });
}

/// Checks that reads, writes, scripts and stale reads fail with an error that contains `cause`.
fn assert_refuses(world: &World, machine: &str, cause: &str) {
    let commands = "READONLY\r\nEXISTS id\r\nREADWRITE\r\nEXISTS id\r\nINCR id\r\nSET id 0\r\n\
                    EVAL return(1) 1 id\r\nDBSIZE\r\n";
    let replies = exchange(world, machine, 7401, commands, 8);
    let errors = replies.lines().filter(|it| it.starts_with('-') && it.contains(cause));
    assert_eq!(errors.count(), 6, "{replies}");
}

/// Waits until a machine serves, and returns the next id from there.
fn next_id(world: &World, machine: &str) -> String {
    eventually("the last id", || (world.ask(machine, "EXISTS id") == ":1").then_some(()));
    world.ask(machine, "INCR id")
}

const PEERS: &str = "--peer=10.77.0.1,10.77.0.2,10.77.0.3";

fn replace_a_disk_while_the_cable_is_out(flags: &[&str], cause: &str) {
    let mut world = lan(&NAMES);
    // As an orchestrator does, start each node only when the previous one is ready.
    for name in NAMES {
        world.start(name, "secret", flags);
        await_readiness(&world, name, "200");
    }
    eventually("strong mode", || {
        finish(world.quorumor("ada").args(["mode", "strong"])).status.success().then_some(())
    });
    assert_eq!(world.ask("ada", "INCR id"), ":1");
    world.stop("cyd");
    fs::remove_dir_all(world.folder.path().join("cyd")).unwrap();
    world.lan.plug("cyd", None);
    world.start("cyd", "secret", flags);
    await_readiness(&world, "cyd", "200");
    assert_refuses(&world, "cyd", cause);
    world.stop("cyd");
    world.start("cyd", "secret", &[flags, &["--consistency=eventual"]].concat());
    assert_refuses(&world, "cyd", cause);
    world.lan.plug("cyd", Some("lan"));
    assert_eq!(next_id(&world, "cyd"), ":2");
}

#[test]
fn a_new_disk_without_a_cable_serves_nothing() {
    replace_a_disk_while_the_cable_is_out(&[PEERS], "has reached none of its peers");
}

#[test]
fn a_new_disk_without_a_cable_waits_for_discovered_peers_too() {
    replace_a_disk_while_the_cable_is_out(&[], "has reached none of its peers");
    replace_a_disk_while_the_cable_is_out(&["--shards=4"], "CLUSTERDOWN");
}

#[test]
fn the_node_that_has_created_the_cluster_serves_alone() {
    let mut world = lan(&NAMES);
    world.start("ada", "secret", &["--create"]);
    world.stop("ada");
    world.start("ada", "secret", &[]);
    world.set("ada", "k");
    world.start("bob", "secret", &[]);
    eventually("the key", || (world.ask("bob", "EXISTS k") == ":1").then_some(()));
}

#[test]
fn a_new_disk_without_a_cable_serves_no_shard() {
    replace_a_disk_while_the_cable_is_out(&[PEERS, "--shards=4"], "CLUSTERDOWN");
}

/// Bob and cyd redeem their codes over TCP, and then reach only each other.
fn join_while_udp_is_blocked(layout: &[&str]) {
    let mut world = lan(&NAMES);
    world.start(
        "ada",
        "secret",
        &[layout, &["--create", "--consistency=strong", "--voters=1"]].concat(),
    );
    eventually("the first id", || (world.ask("ada", "SET id 1") == "+OK").then_some(()));
    let nft = |world: &World, rules: &str| succeed(world.on("ada", "nft".as_ref()).arg(rules));
    nft(
        &world,
        "add table ip t; add chain ip t in { type filter hook input priority 0; }; add rule ip t in udp dport 7400 drop",
    );
    for name in ["bob", "cyd"] {
        let code = world.invite("ada", &[PROGRAM], &[]);
        world.launch(name, &[PROGRAM], &["--join", &code]);
        world.await_end("invite");
    }
    for is_restart in [false, true] {
        for name in ["bob", "cyd"].into_iter().filter(|_| is_restart) {
            world.stop(name);
            world.launch(name, &[PROGRAM], &[]);
        }
        world.meet(&["bob", "cyd"]);
        assert_refuses(&world, "bob", "has joined a cluster, but has reached none of its members");
        await_readiness(&world, "bob", "503");
        assert!(!finish(world.quorumor("bob").args(["mode", "strong"])).status.success());
    }
    nft(&world, "delete table ip t");
    assert_eq!([next_id(&world, "bob"), next_id(&world, "cyd")], [":2", ":3"]);
    await_readiness(&world, "bob", "200");
}

#[test]
fn invited_nodes_wait_for_a_member() {
    join_while_udp_is_blocked(&[]);
}

#[test]
fn invited_nodes_form_no_partitioned_cluster_of_their_own() {
    join_while_udp_is_blocked(&["--shards=4", "--replicas=1"]);
}

#[test]
fn a_node_that_is_its_only_peer_serves() {
    let mut world = lan(&["ada"]);
    fs::write(world.folder.path().join("hosts"), "127.0.0.1 localhost\n10.77.0.1 ada\n").unwrap();
    world.start("ada", "secret", &["--discovery=off", "--peer=ada,localhost,10.77.0.1"]);
    world.set("ada", "k");
}
