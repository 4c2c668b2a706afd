//! `quorumor recover` and `quorumor orphans` in partitioned clusters.

use serde_json::Value;

use super::operator::{assert_refused, await_keys, await_log, back_up, restore, run, try_run};
use crate::common::fleet::{Fleet, load};
use crate::common::{NodeProcess, Reply, eventually};

fn recover(node: &NodeProcess, flags: &[&str]) -> Value {
    serde_json::from_str(&run(node, &[&["recover", "--json"], flags].concat())).unwrap()
}

fn actions(report: &Value) -> Vec<&str> {
    report["shards"].as_array().unwrap().iter().map(|it| it["action"].as_str().unwrap()).collect()
}

/// Waits until the nodes hold so many keys, each.
fn await_held(nodes: &[NodeProcess], is_right: impl Fn(u64) -> bool) {
    let held = |node: &NodeProcess| {
        let summary = try_run(node, &["backup", "--local", "--overwrite", "--json", "held"]);
        serde_json::from_str::<Value>(&summary.stdout).ok()?["cells"].as_u64()
    };
    eventually("the replicas", || {
        nodes.iter().all(|it| held(it).is_some_and(&is_right)).then_some(())
    });
}

/// The control shard and every data shard continue at the last node, and new nodes get copies.
#[test]
fn one_survivor_of_three_continues_and_an_old_node_stays_apart() {
    let mut fleet = Fleet::start(3, &["--shards=3", "--replicas=3", "--consistency=strong"]);
    await_log(&fleet.nodes[0], "in strong mode");
    load(&fleet.nodes[0], 0..200);
    await_held(&fleet.nodes, |keys| keys == 200);
    fleet.nodes[1..].iter_mut().for_each(NodeProcess::kill);

    let planned = recover(&fleet.nodes[0], &["--dry-run"]);
    assert_eq!((actions(&planned), &planned["outcome"]), (vec!["recover"; 3], &"possible".into()));
    let report = recover(&fleet.nodes[0], &[]);
    assert_eq!((&report["generation"], &report["mode"]), (&1.into(), &"strong".into()));
    assert_eq!((report["lost"].as_array().unwrap().len(), &report["keys"]), (2, &200.into()));
    await_keys(&fleet.nodes[0], 0..200);
    load(&fleet.nodes[0], 200..300);

    fleet.nodes[1].start_again(&[]);
    fleet.add();
    await_held(&fleet.nodes[3..], |keys| keys == 300);
    await_log(&fleet.nodes[1], "recovered as generation 1 without this node");
    await_held(&fleet.nodes[1..2], |keys| keys == 200);
    await_keys(&fleet.nodes[3], 0..300);
}

/// Shards that have lost their majority recover although the control shard has one, in the named mode.
#[test]
fn data_shards_recover_into_another_mode() {
    let mut fleet = Fleet::start(3, &["--shards=6", "--replicas=2"]);
    fleet.await_rest();
    load(&fleet.nodes[0], 0..200);
    for node in &mut fleet.nodes {
        node.end();
        node.start_again(&["--consistency=strong"]);
    }
    await_log(&fleet.nodes[0], "shards are open, in strong mode");
    fleet.await_rest();
    fleet.nodes[2].kill();
    let report = recover(&fleet.nodes[0], &["eventual"]);
    // Two replicas have one voter, so only the shards that n2 led have lost their majority.
    let actions = actions(&report);
    assert!(!actions.is_empty() && actions.iter().all(|it| *it == "recover"), "{report}");
    assert_eq!(report["mode"], "eventual");
    eventually("eventual mode", || {
        let shards: Value =
            serde_json::from_str(&run(&fleet.nodes[1], &["shards", "--json"])).ok()?;
        (shards["mode"] == "eventual").then_some(())
    });
    load(&fleet.nodes[1], 200..300);
    await_held(&fleet.nodes[..2], |keys| keys == 300);
}

/// Lost shards stop a backup, and a recovery until the operator accepts the loss. A restore fills them.
#[test]
fn lost_shards_start_empty_only_on_request() {
    for mode in ["--consistency=eventual", "--consistency=strong"] {
        let mut fleet = Fleet::start(2, &["--shards=4", "--replicas=1", mode]);
        fleet.await_rest();
        load(&fleet.nodes[0], 0..200);
        let file = back_up(&fleet.nodes[0], &[]);
        fleet.nodes[1].kill();
        let node = &fleet.nodes[0];
        assert_eq!(actions(&recover(node, &["--dry-run"])), ["reset"; 2]);
        assert_refused(node, &["backup", "partial"], "no live replica serves shard");
        assert!(!node.folder().join("partial").exists());
        assert_refused(node, &["recover"], "--accept-loss");

        let report = recover(node, &["--accept-loss"]);
        let kept = report["keys"].as_u64().unwrap();
        assert!(actions(&report) == ["reset"; 2] && (1..200).contains(&kept), "{report}");
        assert_eq!(restore(node, &file), 200 - kept);
        await_keys(node, 0..200);
    }
}

/// A retired node returns to a cluster that has turned strong and written the same keys, in every shard. Below wire
/// level 24 its writes are set aside.
#[test]
fn orphans_of_all_replicas_are_listed_and_dismissed() {
    let mut fleet = Fleet::start(
        3,
        &["--shards=3", "--replicas=3", "--durability=always", "--simulated-wire-level=23"],
    );
    fleet.await_rest();
    fleet.nodes[..2].iter_mut().for_each(NodeProcess::kill);
    load(&fleet.nodes[2], 0..31);
    fleet.nodes[2].kill();
    fleet.nodes[..2].iter_mut().for_each(|node| node.start_again(&["--consistency=strong"]));
    eventually("n2 to be retired", || {
        try_run(&fleet.nodes[0], &["retire", "n2"]).status.success().then_some(())
    });
    await_log(&fleet.nodes[0], "shards are open, in strong mode");
    for number in 0..30 {
        let reply = fleet.nodes[0].ask(&["SET", &format!("key:{number}"), "later"]);
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }
    fleet.nodes[2].start_again(&[]);
    let node = &fleet.nodes[2];
    eventually("the orphans", || run(node, &["orphans"]).contains("31 orphans;").then_some(()));
    assert_refused(node, &["orphans", "--dismiss=30"], "has changed");
    assert!(run(node, &["orphans"]).contains("31 orphans;"));
    run(node, &["orphans", "--dismiss=31"]);
    assert_eq!(run(node, &["orphans"]), "no orphans at this peer\n");
    assert_eq!(fleet.nodes[0].ask(&["GET", "key:1"]).text(), "later");
    assert_eq!(fleet.nodes[0].ask(&["GET", "key:30"]), Reply::Nothing);
}

/// Also on the nodes that have no replica of the shard.
#[test]
fn every_status_names_the_remedy_for_a_lost_majority() {
    let mut fleet = Fleet::start(5, &["--shards=1", "--replicas=3", "--consistency=strong"]);
    fleet.await_rest();
    fleet.await_ready();
    load(&fleet.nodes[0], 0..10);
    let holders = eventually("three replicas", || {
        let holders: Vec<_> = (0..5).filter(|at| fleet.nodes[*at].status()["keys"] == 10).collect();
        (holders.len() == 3).then_some(holders)
    });
    holders[1..].iter().rev().for_each(|at| fleet.nodes.remove(*at).kill());
    for node in &fleet.nodes {
        let advises = || try_run(node, &["status"]).stdout.contains("quorumor recover");
        eventually("the advice", || advises().then_some(()));
    }
}
