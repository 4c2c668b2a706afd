//! What an attached comparison blames on five machines: the one cause that was planted, and otherwise no peer. Where both
//! modes are compared, the cause is then taken away, which must save about what the answer has stated.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::World;
use super::attach::{NAMES, cluster, compare, plain, report};
use crate::amounts::Answer;
use crate::common::{PROGRAM, eventually, finish, succeed};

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

/// Compares both modes. The answer may blame no peer but dan, and that only for `kind`.
fn subtract(world: &World, flags: &str, kind: &str) -> Answer {
    let flags = format!("{SHORT} --short --consistency eventual,strong {flags}");
    let done = finish(&mut compare(world, "ada", &flags));
    assert!(done.status.success(), "{}", done.stderr);
    let answer = Answer::read(&done.stderr);
    eprintln!("{}", answer.text);
    let report: Value = serde_json::from_str(&done.stdout).unwrap();
    for run in report["runs"].as_array().unwrap() {
        let causes = run["explanation"]["account"]["causes"].as_array().unwrap();
        assert!(
            causes.iter().all(|it| it["kind"] == kind && it["peers"] == json!(["dan"])),
            "{causes:?}"
        );
    }
    answer
}

/// Returns the amount that is stated for `words`.
#[track_caller]
fn stated(amounts: &[(f64, String)], words: &str) -> f64 {
    amounts
        .iter()
        .find(|it| it.1.contains(words))
        .unwrap_or_else(|| panic!("no {words}: {amounts:?}"))
        .0
}

/// Real runs differ from each other, so a removal must save between half and twice the stated amount.
#[track_caller]
fn assert_saves(saved_ms: f64, stated_ms: f64) {
    assert!((0.5..=2.0).contains(&(saved_ms / stated_ms)), "{saved_ms} of {stated_ms} ms");
}

/// Checks what both modes are said to pay for `words` against the times without that.
#[track_caller]
fn assert_both_pay(with: &Answer, words: &str, without: &Answer) {
    let saved = [0, 1].map(|mode| with.ms[mode] - without.ms[mode]);
    assert_saves(saved[0].min(saved[1]), stated(&with.paid, words));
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

/// The loss shows only in the p99, which needs enough writes to be more than the slowest one.
fn lossy_peer() -> Trial {
    let world = cluster(5, plain);
    succeed(world.on("dan", Path::new("nft")).arg(
        "add table ip faults; add chain ip faults in { type filter hook input priority 0; }; \
         add rule ip faults in iif eth0 numgen random mod 100 < 20 drop",
    ));
    Box::new(move || names(&world, "--values 4kb --writes 200 --rate 50", "loss", "dan"))
}

/// Five nodes whose disks [`delay_syncs`] can slow down.
fn cluster_with_slow_disks() -> World {
    cluster(5, |world, name| {
        let (preload, secret) = (world.preload("slow_disk"), world.secret("secret"));
        let flags = ["--secret-file", &secret, "--allow-faults"];
        world.launch(name, &["env", &preload, PROGRAM], &flags);
    })
}

fn delay_syncs(world: &World, machines: &[&str], ms: u32) {
    for machine in machines {
        fs::write(world.folder.path().join(machine).join("slow-disk"), ms.to_string()).unwrap();
    }
}

/// Another voter may take over from a slow primary, so each run slows down the present one.
fn slow_disk() -> Trial {
    let world = cluster_with_slow_disks();
    succeed(world.quorumor("ada").args(["mode", "strong"]));
    Box::new(move || {
        let slow = primary(&world);
        delay_syncs(&world, &[slow], 40);
        let is_named = names(&world, "--writes 100 --rate 50 --html ours.html", "disk", slow);
        delay_syncs(&world, &[slow], 0);
        let page = fs::read_to_string(world.folder.path().join("ours.html")).unwrap();
        is_named && page.contains("s slow disk") && page.contains("\ndisk sync\n")
    })
}

/// Four answers of five must name the cause.
fn is_named(trial: &Trial) {
    let named_count = (0..5).filter(|_| trial()).count();
    assert!(named_count >= 4, "{named_count} of 5");
}

#[test]
fn both_modes_pay_for_a_far_peer_and_strong_mode_adds_slow_disks() {
    const LOAD: &str = "--writes 30 --rate 15";
    let world = cluster_with_slow_disks();
    succeed(world.quorumor("ada").args(["link", "set", "dan", "--latency", "20ms"]));
    delay_syncs(&world, &NAMES, 15);
    let with_both = subtract(&world, LOAD, "distance");
    delay_syncs(&world, &NAMES, 0);
    let far = subtract(&world, LOAD, "distance");
    assert_saves(
        with_both.difference() - far.difference(),
        stated(&with_both.added, "for disk syncs"),
    );
    succeed(world.quorumor("ada").args(["link", "heal"]));
    let plain = subtract(&world, LOAD, "nothing");
    assert_both_pay(&far, "dan's distance", &plain);
    assert_saves(far.ms[0] - plain.ms[0], stated(&with_both.paid, "dan's distance"));
}

#[test]
fn a_narrow_uplink_is_named() {
    is_named(&narrow_uplink());
}

#[test]
fn both_modes_pay_for_a_narrow_downlink() {
    const LOAD: &str = "--values 7kb --writes 40 --rate 15";
    let world = narrow("switch", "dan-0");
    let with = subtract(&world, LOAD, "receiving");
    succeed(world.on("switch", Path::new("tc")).args("qdisc del dev dan-0 root".split(' ')));
    assert_both_pay(&with, "dan's narrow downlink", &subtract(&world, LOAD, "nothing"));
}

#[test]
fn a_peer_that_loses_packets_is_named() {
    is_named(&lossy_peer());
}

#[test]
fn a_slow_disk_at_the_primary_is_named_and_syncs_are_drawn() {
    is_named(&slow_disk());
}

/// It runs for about 4 ms of every 40.
#[test]
fn both_modes_pay_for_a_starved_peer() {
    const LOAD: &str = "--writes 40 --rate 20";
    const STARVE: &str = "import os, signal, sys, time
while not os.path.exists(sys.argv[2]):
    os.kill(int(sys.argv[1]), signal.SIGSTOP); time.sleep(0.036)
    os.kill(int(sys.argv[1]), signal.SIGCONT); time.sleep(0.004)";
    let mut world = cluster(5, plain);
    let (process, end) = (world.process("dan").to_string(), world.folder.path().join("end"));
    world.spawn("starver", Command::new("python3").args(["-c", STARVE, &process]).arg(&end));
    let with = subtract(&world, LOAD, "processor");
    fs::write(end, "").unwrap();
    world.await_end("starver");
    assert_both_pay(&with, "dan's busy processor", &subtract(&world, LOAD, "nothing"));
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
