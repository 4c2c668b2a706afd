//! What an attached comparison blames: a planted slow disk, and otherwise no peer.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use super::World;
use super::attach::{cluster, compare, number, plain, report};
use crate::common::{HungDisk, eventually, succeed};

const SHORT: &str = "7402 --runs 1 --writes 20 --rate 10";

fn primary(world: &World) -> Option<&'static str> {
    ["ada", "bob", "cyd"].into_iter().find(|name| {
        let status = world.status(name);
        status["strong"]["primary"] == status["node"]
    })
}

#[test]
fn a_slow_disk_at_the_primary_is_named_and_syncs_are_drawn() {
    let world = cluster(3, plain);
    succeed(world.quorumor("ada").args(["mode", "strong"]));
    let slow = eventually("a primary", || primary(&world));
    let (_, process) = world.nodes.iter().find(|(name, _)| name == slow).unwrap();
    let _disk = HungDisk::delaying(process.id(), Duration::from_millis(40));
    let report = report(&mut compare(&world, "ada", "7402 modes --runs 1 --html ours.html"));
    let cause = &report["runs"][0]["explanation"]["cause"];
    assert!(cause["kind"] == "disk" && cause["peers"] == json!([slow]), "{}", report["runs"][0]);
    assert!(number(&cause["value"]) >= 40.0, "{cause}");
    let page = fs::read_to_string(world.folder.path().join("ours.html")).unwrap();
    assert!(page.contains("because a disk sync takes") && page.contains("\ndisk sync\n"));
}

#[test]
fn equal_machines_blame_no_peer_in_ten_runs() {
    let world = cluster(5, plain);
    for mode in ["eventual", "strong"] {
        succeed(world.quorumor("ada").args(["mode", mode]));
        for _ in 0..5 {
            let report = report(&mut compare(&world, "ada", SHORT));
            let explanation = &report["runs"][0]["explanation"];
            assert!(explanation["writes"][0].is_object(), "{explanation}");
            assert_eq!(explanation["cause"], Value::Null, "{explanation}");
        }
    }
}
