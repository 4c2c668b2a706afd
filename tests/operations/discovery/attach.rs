//! `compare --attach` on machines that share only a secret.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command};

use serde_json::Value;

use super::World;
use crate::common::needs::faketime;
use crate::common::{eventually, finish, succeed};

pub(super) const NAMES: [&str; 5] = ["ada", "bob", "cyd", "dan", "eve"];

/// A user's key, named like those of an in-process comparison.
const USER_KEY: &str = "compare000000001";

const SHORT: &str = "--runs 1 --writes 40 --rate 25";

/// Runs until it is stopped.
const ENDLESS: &str = "--writes 5000 --rate 20 --keys 50";

/// A cluster that holds [`USER_KEY`]; `start` starts each node.
pub(super) fn cluster(size: usize, start: impl Fn(&mut World, &str)) -> World {
    let mut world = World::new(&["lan"]);
    for (number, name) in (1..).zip(&NAMES[..size]) {
        world.machine(name, &[("lan", &format!("10.77.0.{number}/24"))]);
        start(&mut world, name);
    }
    world.meet(&NAMES[..size]);
    assert_eq!(world.ask("ada", &format!("INCRBY {USER_KEY} 42")), ":42");
    assert_restored(&world, &NAMES[..size], "eventual");
    world
}

pub(super) fn plain(world: &mut World, name: &str) {
    world.start(name, "secret", &[]);
}

pub(super) fn compare(world: &World, machine: &str, flags: &str) -> Command {
    let mut command = world.quorumor(machine);
    command.args(["compare", "--json", "-", "--attach"]).args(flags.split(' '));
    command
}

pub(super) fn report(command: &mut Command) -> Value {
    let done = finish(command);
    assert!(done.status.success(), "{}", done.stderr);
    serde_json::from_str(&done.stdout).expect("JSON")
}

pub(super) fn number(value: &Value) -> f64 {
    value.as_f64().expect("a number")
}

/// Starts a comparison through ada, as process `compare`, and waits until its probes reach cyd.
pub(super) fn begin(world: &mut World, flags: &str) {
    let output = fs::File::create(world.output("compare")).expect("a file of ours");
    let mut command = compare(world, "ada", &format!("7402 {flags}"));
    command.stdout(output.try_clone().expect("an open file")).stderr(output);
    world.nodes.push(("compare".to_owned(), command.spawn().expect("ip is installed")));
    eventually("probe keys", || (data_cells(&world.status("cyd")) > 10.0).then_some(()));
}

/// The live cells apart from the member list. Unlike `keys`, this counts probes.
fn data_cells(status: &Value) -> f64 {
    let others = ["liveness", "gone"].map(|list| status[list].as_array().expect("a list").len());
    let members = 1 + others[0] + others[1];
    number(&status["cells"]) - number(&status["collection"]["tombstones"]) - members as f64
}

fn take(world: &mut World, name: &str) -> Child {
    let at = world.nodes.iter().position(|it| it.0 == name).expect("it was started");
    world.nodes.remove(at).1
}

pub(super) fn kill(world: &mut World, name: &str) {
    let mut child = take(world, name);
    child.kill().and_then(|()| child.wait()).expect("a child of ours");
    // The command has no such file.
    let _ = fs::remove_file(world.folder.path().join(format!("{name}.ready")));
}

/// Waits for the comparison to end with `code`, and returns its output.
pub(super) fn ended(world: &mut World, code: i32) -> String {
    let mut child = take(world, "compare");
    let status = eventually("the command to end", || child.try_wait().expect("a child of ours"));
    let output = fs::read_to_string(world.output("compare")).expect("a file of ours");
    assert_eq!(status.code(), Some(code), "{output}");
    output
}

pub(super) fn assert_restored(world: &World, names: &[&str], mode: &str) {
    for name in names {
        eventually(&format!("{name} to be restored"), || {
            let status = world.status(name);
            let gossips = status["strategy"] == "push-pull" && status["eager"] == true;
            // The user's key, and the record of a fold if a writer has ended.
            let is_clean = (1.0..=2.0).contains(&data_cells(&status)) && status["keys"] == 1;
            let log = fs::read_to_string(world.output(name)).ok()?;
            let sessions = log.lines().filter(|line| line.contains("comparison"));
            let last = sessions.rev().find(|it| it.ends_with("attached") || it.ends_with("ended"));
            let has_ended = last.is_none_or(|line| line.ends_with("ended"));
            (gossips && status["consistency"] == mode && is_clean && has_ended).then_some(())
        });
        assert_eq!(succeed(world.quorumor(name).args(["get", USER_KEY])).trim_end(), "42");
    }
    for name in names {
        assert_eq!(world.ask(name, &format!("INCRBY {USER_KEY} 0")), ":42");
    }
    // Each increment has added a cell, which a later call would take for a probe. A `SET` replaces them.
    succeed(world.quorumor(names[0]).args(["status", "--wait-converged=50s"]));
    assert_eq!(world.ask(names[0], &format!("SET {USER_KEY} 42")), "+OK");
}

#[test]
fn five_peers_are_compared_in_both_modes() {
    let world = cluster(5, plain);
    let flags = format!("7402 --consistency eventual,strong {SHORT} --fail-if lost>0,unfinished>0");
    let report = report(&mut compare(&world, "cyd", &flags));
    for (at, mode) in ["eventual", "strong"].into_iter().enumerate() {
        let run = &report["runs"][at];
        assert!(run["consistency"] == mode && run["nodes"] == 5 && run["acked"] == 40, "{run}");
        assert!(number(&run["stale_reads"]["reads"]) > 0.0);
    }
    assert_eq!(report["runs"][1]["stale_reads"]["stale"], 0);
    assert!(!report["notes"].to_string().contains("Switching"), "{}", report["notes"]);
    assert_restored(&world, &NAMES, "eventual");
}

#[test]
fn one_way_delay_is_measured_with_clocks_minutes_apart() {
    let library = faketime();
    let start = |world: &mut World, name: &str| {
        world.environment = vec![
            ("LD_PRELOAD", library.display().to_string()),
            ("FAKETIME", ["+0", "+7m", "-4m"][world.nodes.len()].to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ];
        world.start(name, "secret", &["--profile", "wan"]);
    };
    let world = cluster(3, start);
    let report = report(&mut compare(&world, "ada", &format!("7402 {SHORT}")));
    // The link takes 36 to 44 ms and load only adds. Uncorrected clocks would give 0 or minutes.
    let median = number(&report["runs"][0]["converge_from_issue_ms"]["p50"]);
    eprintln!(
        "issue to all, p50: {median} ms; error bound: {} ms",
        report["runs"][0]["clock_error_ms"]
    );
    assert!((35.0..10_000.0).contains(&median), "{median} ms");
    assert!(number(&report["runs"][0]["clock_error_ms"]) >= 72.0);
    // The recorded messages take the link's time too, and none runs backwards.
    let arrows =
        report["runs"][0]["explanation"]["writes"][0]["messages"].as_array().expect("a list");
    let times =
        Vec::from_iter(arrows.iter().map(|it| number(&it["received_ms"]) - number(&it["sent_ms"])));
    assert!(times.len() >= 2 && times.iter().all(|ms| (0.0..10_000.0).contains(ms)), "{times:?}");
    assert!(!report["notes"].to_string().contains("stale"), "a second rate of stale reads");
    assert_eq!(world.status("ada")["strong"]["epoch"], 0);
    assert_restored(&world, &NAMES[..3], "eventual");
}

#[test]
fn an_interrupted_or_killed_command_is_undone() {
    let mut world = cluster(3, plain);
    begin(&mut world, &format!("--consistency strong --strategies pull {ENDLESS}"));
    let status = world.status("bob");
    assert!(status["consistency"] == "strong" && status["strategy"] == "pull");
    let second = finish(&mut compare(&world, "bob", "7402"));
    assert!(second.status.code() == Some(7) && second.stderr.contains("another comparison"));
    succeed(Command::new("kill").args(["-INT", &world.process("compare").to_string()]));
    assert!(ended(&mut world, 1).contains("interrupted"));
    assert_eq!(world.status("ada")["consistency"], "eventual");
    assert_restored(&world, &NAMES[..3], "eventual");

    succeed(world.quorumor("ada").args(["mode", "strong"]));
    begin(&mut world, &format!("--consistency eventual --strategies pull {ENDLESS}"));
    assert_eq!(world.status("cyd")["consistency"], "eventual");
    kill(&mut world, "compare");
    assert_restored(&world, &NAMES[..3], "strong");
}

#[test]
fn the_peers_restore_the_cluster_when_the_coordinator_dies() {
    let mut world = cluster(3, plain);
    begin(&mut world, &format!("--consistency strong --strategies pull {ENDLESS}"));
    kill(&mut world, "ada");
    assert!(ended(&mut world, 3).contains("lease"));
    assert_restored(&world, &["bob", "cyd"], "eventual");

    let report = report(&mut compare(&world, "bob", &format!("7402 {SHORT}")));
    assert!(report["notes"].to_string().contains("not measured: ada"));
}

/// Without eager push the dead peer's journal holds probes that no other node has seen.
#[test]
fn a_dead_peer_is_named_and_cleans_up_when_it_returns() {
    let start =
        |world: &mut World, name: &str| world.start(name, "secret", &["--durability=always"]);
    let mut world = cluster(3, start);
    begin(&mut world, "--strategies push-pull --runs 1 --writes 300 --rate 100");
    kill(&mut world, "cyd");
    assert!(ended(&mut world, 0).contains("cyd dropped out"));
    assert_restored(&world, &["ada", "bob"], "eventual");
    plain(&mut world, "cyd");
    assert_restored(&world, &["cyd", "ada", "bob"], "eventual");
}

#[test]
fn another_machine_needs_the_password_and_learns_the_slowest_peer() {
    let start = |world: &mut World, name: &str| {
        let password = world.folder.path().join("password");
        fs::write(&password, "correct horse battery").expect("a file of ours");
        fs::set_permissions(password, fs::Permissions::from_mode(0o600)).expect("a file of ours");
        let flags: &[&str] = match name {
            "bob" => &["--http=0.0.0.0:7402", "--requirepass-file=../password"],
            "cyd" => &["--profile=../far.toml"],
            _ => &["--http=0.0.0.0:7402"],
        };
        world.start(name, "secret", flags);
    };
    let mut world = World::new(&["lan"]);
    // A busy machine delays the other peers by tens of milliseconds.
    let far = "description = 'far'\ndefault.latency = '400ms'";
    fs::write(world.folder.path().join("far.toml"), far).expect("a file of ours");
    for (number, name) in (1..).zip(&NAMES[..4]) {
        world.machine(name, &[("lan", &format!("10.77.0.{number}/24"))]);
        start(&mut world, name);
    }
    world.meet(&NAMES[..4]);
    for (flags, code, advice) in [
        ("10.77.0.1", 7, "own machine"),
        ("10.77.0.2", 7, "--password-file"),
        ("7402 --writes 10001", 2, "at most 10000"),
        ("7402 --values 1MiB", 2, "64 MiB"),
        ("7402 --simulate", 2, "cannot be used with"),
        ("7409", 3, "no node is listening"),
    ] {
        let done = finish(&mut compare(&world, "dan", flags));
        assert!(
            done.status.code() == Some(code) && done.stderr.contains(advice),
            "{}",
            done.stderr
        );
    }
    let flags = format!("10.77.0.2 --password-file password {SHORT}");
    let report = report(&mut compare(&world, "dan", &flags));
    let cause = &report["runs"][0]["explanation"]["cause"];
    assert!(cause["kind"] == "distance" && cause["peers"][0] == "cyd", "{cause}");
}

#[test]
fn a_switch_by_the_operator_is_kept() {
    let mut world = cluster(3, plain);
    begin(&mut world, "--consistency eventual,strong --writes 100 --rate 25 --runs 100");
    succeed(world.quorumor("bob").args(["mode", "strong"]));
    ended(&mut world, 6);
    assert_restored(&world, &NAMES[..3], "strong");
}
