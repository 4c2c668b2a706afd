//! What an attached comparison blames on five machines: the one cause that was planted, and otherwise no peer.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::World;
use super::attach::{NAMES, cluster, compare, plain, report};
use crate::common::{HungDisk, eventually, succeed};

const SHORT: &str = "7402 --runs 1";
const NARROW: &str = "root tbf rate 2mbit burst 3k latency 200ms";

fn primary(world: &World) -> &'static str {
    eventually("a primary", || {
        NAMES.into_iter().find(|name| {
            let status = world.status(name);
            status["strong"]["primary"] == status["node"]
        })
    })
}

fn causes(world: &World, flags: &str) -> Value {
    let report = report(&mut compare(world, "ada", &format!("{SHORT} {flags}")));
    let run = &report["runs"][0];
    let account = &run["explanation"]["account"];
    eprintln!(
        "{} ms: {} {}",
        run["converge_from_issue_ms"]["p50"], account["causes"], account["median"]
    );
    account["causes"].clone()
}

/// Returns whether an answer names the cause. It may blame nothing else.
fn names(world: &World, flags: &str, kind: &str, peer: &str) -> bool {
    let causes = causes(world, flags);
    let causes = causes.as_array().unwrap();
    assert!(
        causes.iter().all(|it| it["kind"] == kind && it["peers"] == json!([peer])),
        "{causes:?}"
    );
    !causes.is_empty()
}

/// A cluster with a planted cause. Each call measures it, and returns whether the answer named the cause.
type Trial = Box<dyn Fn() -> bool>;

fn far_peer() -> Trial {
    let world = cluster(5, |world, name| world.start(name, "secret", &["--allow-faults"]));
    succeed(world.quorumor("ada").args(["link", "set", "dan", "--latency", "10ms"]));
    Box::new(move || names(&world, "--writes 40 --rate 20", "distance", "dan"))
}

fn narrow(machine: &str, device: &str) -> World {
    let world = cluster(5, plain);
    let line = format!("qdisc add dev {device} {NARROW}");
    succeed(world.on(machine, Path::new("tc")).args(line.split(' ')));
    world
}

fn narrow_uplink() -> Trial {
    let world = narrow("dan", "eth0");
    Box::new(move || names(&world, "--values 4kb --writes 40 --rate 15", "sending", "dan"))
}

fn narrow_downlink() -> Trial {
    let world = narrow("switch", "dan-0");
    Box::new(move || names(&world, "--values 7kb --writes 40 --rate 15", "receiving", "dan"))
}

/// The loss shows only in the p99, which needs enough writes to be more than the slowest one.
fn lossy_peer() -> Trial {
    let world = cluster(5, plain);
    succeed(world.on("dan", Path::new("nft")).arg(
        "add table ip faults; add chain ip faults in { type filter hook input priority 0; }; \
         add rule ip faults in iif eth0 numgen random mod 100 < 20 drop",
    ));
    Box::new(move || names(&world, "--values 4kb --writes 200 --rate 50", "loss", "dan"))
}

/// Another voter may take over from a slow primary, so each run slows down the present one.
fn slow_disk() -> Trial {
    let world = cluster(5, plain);
    succeed(world.quorumor("ada").args(["mode", "strong"]));
    Box::new(move || {
        let slow = primary(&world);
        let _disk = HungDisk::delaying(world.process(slow), Duration::from_millis(40));
        let is_named = names(&world, "--writes 100 --rate 50 --html ours.html", "disk", slow);
        let page = fs::read_to_string(world.folder.path().join("ours.html")).unwrap();
        is_named && page.contains("because a disk sync takes") && page.contains("\ndisk sync\n")
    })
}

/// It runs for about 2 ms of every 20.
fn starved_peer() -> Trial {
    const STARVE: &str = "import os, signal, sys, time
while True:
    os.kill(int(sys.argv[1]), signal.SIGSTOP); time.sleep(0.018)
    os.kill(int(sys.argv[1]), signal.SIGCONT); time.sleep(0.002)";
    let mut world = cluster(5, plain);
    let process = world.process("dan").to_string();
    world.spawn("starver", Command::new("python3").args(["-c", STARVE, &process]));
    Box::new(move || names(&world, "--writes 40 --rate 20", "processor", "dan"))
}

/// Four answers of five must name the cause.
fn is_named(trial: &Trial) {
    let named_count = (0..5).filter(|_| trial()).count();
    assert!(named_count >= 4, "{named_count} of 5");
}

#[test]
fn a_far_peer_is_named() {
    is_named(&far_peer());
}

#[test]
fn a_narrow_uplink_is_named() {
    is_named(&narrow_uplink());
}

#[test]
fn a_narrow_downlink_is_named() {
    is_named(&narrow_downlink());
}

#[test]
fn a_peer_that_loses_packets_is_named() {
    is_named(&lossy_peer());
}

#[test]
fn a_slow_disk_at_the_primary_is_named_and_syncs_are_drawn() {
    is_named(&slow_disk());
}

#[test]
fn a_starved_peer_is_named() {
    is_named(&starved_peer());
}

#[test]
fn equal_machines_blame_no_peer_in_ten_runs() {
    let world = cluster(5, plain);
    for mode in ["eventual", "strong"] {
        succeed(world.quorumor("ada").args(["mode", mode]));
        for _ in 0..5 {
            assert_eq!(causes(&world, "--writes 30 --rate 15"), json!([]));
        }
    }
}
