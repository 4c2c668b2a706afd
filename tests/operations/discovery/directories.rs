//! A data directory belongs to a cluster: reused and copied directories, and remembered addresses.

use std::fs;
use std::process::Command;

use super::World;
use super::unlinked::{assert_doctor_fails, assert_explained, lan};
use crate::common::{Launch, NodeProcess, eventually, succeed};

const PARTITIONED: [&str; 2] = ["--shards=4", "--replicas=1"];

fn write(world: &World, machine: &str, command: &str) {
    eventually(command, || (!world.ask(machine, command).starts_with('-')).then_some(()));
}

fn await_key(world: &World, machine: &str, key: &str) {
    eventually(&format!("{key} at {machine}"), || {
        (world.ask(machine, &format!("EXISTS {key}")) == ":1").then_some(())
    });
}

/// Runs `live` at ada and `test` at bob and cyd, then restarts those two with the settings of `live`.
fn reuse(layout: &[&str]) -> World {
    let mut world = lan(&["ada", "bob", "cyd", "dan"]);
    let (live, test) =
        ([layout, &["--cluster=live"]].concat(), [layout, &["--cluster=test"]].concat());
    world.start_alone("ada", "live", &live);
    write(&world, "ada", "SET shared x");
    world.start_alone("bob", "test", &test);
    write(&world, "bob", "SET shared y");
    world.start("cyd", "test", &test);
    world.meet(&["bob", "cyd"]);
    write(&world, "bob", "DEL shared");
    write(&world, "bob", "SET stray y");
    await_key(&world, "cyd", "stray");
    world.stop("bob");
    world.stop("cyd");
    for name in ["bob", "cyd"] {
        world.start(name, "live", &live);
    }
    for (name, other) in [("ada", "10.77.0.2"), ("ada", "10.77.0.3"), ("bob", "10.77.0.1")] {
        assert_explained(&world, name, other, "foreign data directory");
    }
    world.meet(&["bob", "cyd"]);
    assert!(world.peers("ada").is_empty());
    assert_eq!(world.ask("ada", "EXISTS shared"), ":1");
    assert_eq!(world.ask("ada", "EXISTS stray"), ":0");
    assert_doctor_fails(&world, "bob", "live", &live, &["foreign data directory", "--merge"]);
    world
}

#[test]
fn a_reused_directory_joins_another_cluster_only_with_merge() {
    let mut world = reuse(&[]);
    world.stop("cyd");
    for flags in [&["--cluster=live", "--merge"][..], &["--cluster=live"]] {
        world.stop("bob");
        world.start("bob", "live", flags);
        world.meet(&["ada", "bob"]);
        await_key(&world, "ada", "stray");
    }
    let unlinked = world.status("ada")["unlinked"].to_string();
    assert!(!unlinked.contains("10.77.0.2"), "{unlinked}");
}

#[test]
fn an_empty_node_does_not_connect_two_partitioned_clusters() {
    let mut world = reuse(&PARTITIONED);
    let flags = ["--cluster=live", "--discovery=off", "--peer=10.77.0.1,10.77.0.2"];
    world.start("dan", "live", &[&PARTITIONED[..], &flags].concat());
    assert_explained(&world, "dan", "10.77.0.", "foreign data directory");
    let peers = world.peers("dan");
    assert!(peers.contains(&"ada".to_owned()) != peers.contains(&"bob".to_owned()), "{peers:?}");
}

/// The members find each other by their remembered addresses, and two empty nodes that have already
/// linked with each other join them.
#[test]
fn a_whole_cluster_changes_its_secret_and_name() {
    let names = ["ada", "bob", "cyd", "dan"];
    let mut world = lan(&names);
    world.start("ada", "old", &[]);
    world.start("bob", "old", &[]);
    world.set("ada", "kept");
    await_key(&world, "bob", "kept");
    world.stop("ada");
    world.stop("bob");
    let flags = ["--cluster=renamed", "--discovery=off", "--peer=10.77.0.1,10.77.0.3"];
    world.start("cyd", "new", &flags);
    world.start("dan", "new", &flags);
    world.meet(&["cyd", "dan"]);
    world.start("ada", "new", &flags[..2]);
    world.start("bob", "new", &flags[..2]);
    world.meet(&names);
    await_key(&world, "dan", "kept");
}

#[test]
fn copies_of_a_directory_notice_each_other_by_mdns() {
    let mut world = lan(&["ada", "bob", "cyd"]);
    world.start_alone("ada", "secret", &[]);
    world.set("ada", "key");
    world.stop("ada");
    for copy in ["bob", "cyd"] {
        succeed(Command::new("cp").args(["-a", "ada", copy]).current_dir(world.folder.path()));
    }
    world.start("ada", "secret", &[]);
    assert_doctor_fails(&world, "bob", "secret", &[], &["was copied", "empty --data"]);
    for copy in ["bob", "cyd"] {
        let mut node = world.quorumor(copy);
        node.args(["node", "--secret-file", &world.secret("secret")]);
        let output = fs::File::create(world.output(copy)).expect("a file of ours");
        node.current_dir(world.folder.path().join(copy));
        node.stdout(output.try_clone().expect("an open file")).stderr(output);
        world.nodes.push((copy.to_owned(), node.spawn().expect("ip is installed")));
    }
    for (name, child) in &mut world.nodes[1..] {
        let ended = eventually(&format!("{name} to stop"), || child.try_wait().expect("a child"));
        assert!(!ended.success());
    }
    assert_explained(&world, "ada", "10.77.0.", "a data directory was copied");
}

#[test]
fn members_meet_again_without_the_node_that_introduced_them() {
    for layout in [&[][..], &PARTITIONED] {
        let names = ["ada", "bob", "cyd"];
        let mut world = lan(&names);
        let flags = [layout, &["--discovery=off", "--peer=10.77.0.1"]].concat();
        world.start("ada", "secret", &flags[..flags.len() - 1]);
        write(&world, "ada", "SET key x");
        world.start("bob", "secret", &flags);
        world.start("cyd", "secret", &flags);
        world.meet(&names);
        eventually("bob to save cyd's address", || {
            let file = fs::read(world.folder.path().join("bob/quorumor-data/cluster.blob")).ok()?;
            String::from_utf8_lossy(&file).find("10.77.0.3:7400")
        });
        names.iter().for_each(|name| world.stop(name));
        // A damaged file stops no start.
        fs::write(world.folder.path().join("cyd/quorumor-data/cluster.blob"), "?").expect("a file");
        world.start("cyd", "secret", &flags);
        world.start("bob", "secret", &flags);
        world.meet(&["bob", "cyd"]);
    }
}

/// Nodes without a secret all have the same one, so only the id tells a member from a stranger.
#[test]
fn a_stranger_at_a_remembered_address_is_left_alone() {
    let mut ada = NodeProcess::start("ada", &[]);
    let mut bob = NodeProcess::start("bob", &[ada.listen]);
    let address = bob.listen.to_string();
    eventually("ada to save bob's address", || {
        let file = fs::read(ada.folder().join("quorumor-data/cluster.blob")).ok()?;
        String::from_utf8_lossy(&file).find(&address)
    });
    ada.end();
    bob.end();
    let arguments = ["--listen", &address, "--resp=127.0.0.1:0", "--http=127.0.0.1:0"];
    let arguments = arguments.map(str::to_owned).to_vec();
    let launch = Launch { name: "eve".to_owned(), arguments, ..Default::default() };
    let eve = NodeProcess::launch(launch);
    ada.start_again(&[]);
    eventually("ada to drop the address", || {
        (ada.status()["discovery"]["candidates"] == 0).then_some(())
    });
    assert!(!eve.output().contains("link up"), "{}", eve.output());
}
