//! What differs on a Mac, imitated on Linux. `mac.c` has the system calls. None of this has run on macOS.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;

use super::unlinked::{assert_explained, lan};
use super::{World, ip};
use crate::common::{Finished, PROGRAM, eventually, finish, succeed};

/// The start of a command line whose program sends as on a Mac.
fn on_a_mac(world: &World) -> Vec<String> {
    vec![
        "env".to_owned(),
        world.preload("mac"),
        format!("LOCAL_NETWORK_DENIED={}", world.folder.path().join("denied").display()),
        PROGRAM.to_owned(),
    ]
}

#[test]
fn a_mac_answers_from_the_address_that_was_dialled() {
    let mut world = lan(&["mac", "bob"]);
    ip(&world.namespace("mac"), "addr add 10.77.0.11/24 dev eth0");
    let (program, secret) = (on_a_mac(&world), world.secret("secret"));
    let program = Vec::from_iter(program.iter().map(String::as_str));
    // In memory, neither remembers an address that it could dial instead.
    let flags = ["--discovery=off", "--durability=none"];
    for listen in ["--listen=0.0.0.0:7400", "--listen=[::]:7400"] {
        world.launch("mac", &program, &[&flags[..], &[listen, "--secret-file", &secret]].concat());
        world.start("bob", "secret", &[&flags[..], &["--peer=10.77.0.11"]].concat());
        world.meet(&["mac", "bob"]);
        assert_eq!(world.status("bob")["peers"][0]["address"], "10.77.0.11:7400");
        ["mac", "bob"].into_iter().for_each(|it| world.stop(it));
    }
}

#[test]
fn an_address_on_the_loopback_interface_is_no_network() {
    let mut world = lan(&["mac"]);
    let (mac, secret) = (world.namespace("mac"), world.secret("secret"));
    ip(&mac, "addr add fe80::1/64 dev lo");
    ip(&mac, "link set eth0 down");
    let report = finish(world.quorumor("mac").args(["doctor", "--secret-file", &secret])).stdout;
    assert!(report.contains("no external network interface is up"), "{report}");

    ip(&mac, "addr add 10.255.255.254/32 dev lo");
    ip(&mac, "link set eth0 up");
    eventually("the LAN's card", || {
        succeed(world.on("mac", "ip".as_ref()).args(["link", "show", "eth0"]))
            .contains("state UP")
            .then_some(())
    });
    world.launch("mac", &[PROGRAM], &["--create"]);
    world.code("mac");
    assert!(world.said("mac").contains("--peer 10.77.0.1:7400\n"), "{}", world.said("mac"));
}

/// Runs a command of `program` in the Mac's folder.
fn run(world: &World, program: &[&str], line: &str) -> Finished {
    let folder = world.folder.path().join("mac");
    fs::create_dir_all(&folder).unwrap();
    let mut command = world.on("mac", program[0].as_ref());
    finish(command.args(&program[1..]).args(line.split(' ')).current_dir(folder))
}

const PERMISSION: &str = "Privacy & Security, Local Network";

#[test]
fn the_local_network_permission_is_named_before_a_join() {
    let mut world = lan(&["ada", "mac"]);
    world.launch("ada", &[PROGRAM], &["--create"]);
    let (program, code) = (on_a_mac(&world), world.code("ada"));
    let program = Vec::from_iter(program.iter().map(String::as_str));
    assert!(!run(&world, &program, "doctor").stdout.contains(PERMISSION));
    fs::write(world.folder.path().join("denied"), "").unwrap();
    for peer in ["", " --peer 10.77.0.1"] {
        let Finished { status, stderr, .. } =
            run(&world, &program, &format!("node --join {code}{peer}"));
        assert_eq!(status.code(), Some(3), "{stderr}");
        assert!(
            stderr.lines().next().unwrap().contains(PERMISSION) && !stderr.contains("WSL"),
            "{stderr}"
        );
        let report = run(&world, &program, &format!("doctor{peer}")).stdout;
        assert!(report.contains(PERMISSION) && !report.contains("firewall or router"), "{report}");
    }
    // The library cannot fail a `connect`, which bypasses libc. A route can.
    ip(&world.namespace("mac"), "route add unreachable 10.77.0.1");
    let said = run(&world, &[PROGRAM], &format!("node --join {code} --peer 10.77.0.1")).stderr;
    assert!(said.contains(PERMISSION), "{said}");
}

#[test]
fn the_local_network_permission_is_named_after_a_join_until_it_is_given() {
    let mut world = lan(&["ada", "mac"]);
    world.launch("ada", &[PROGRAM], &["--create"]);
    let (program, denied) = (on_a_mac(&world), world.folder.path().join("denied"));
    let program = Vec::from_iter(program.iter().map(String::as_str));
    world.launch("mac", &program, &["--join", &world.code("ada")]);
    world.meet(&["ada", "mac"]);
    world.stop("mac");
    fs::write(&denied, "").unwrap();
    let Finished { status, stdout, .. } = run(&world, &program, "doctor");
    assert!(status.code() == Some(1) && stdout.contains(PERMISSION), "{stdout}");
    world.launch("mac", &program, &["--discovery=off"]);
    assert_explained(&world, "mac", "10.77.0.1:7400", "does not let the program send");
    assert!(world.said("mac").contains(PERMISSION), "{}", world.said("mac"));
    fs::remove_file(denied).unwrap();
    world.meet(&["ada", "mac"]);
    assert_eq!(world.status("mac")["unlinked"], serde_json::json!([]));
}

#[test]
fn a_folder_that_was_opened_in_the_finder_is_still_empty() {
    let mut world = lan(&["mac"]);
    let folder = world.folder.path().join("mac");
    for name in ["quorumor-data", "restored", "results", "thesis"] {
        fs::create_dir_all(folder.join(name)).unwrap();
        fs::write(folder.join(name).join(".DS_Store"), "icons").unwrap();
    }
    fs::write(folder.join("thesis/draft.txt"), "words").unwrap();
    let works = |world: &World, line| run(world, &[PROGRAM], line).status.success();
    assert!(works(&world, "doctor"));
    world.launch("mac", &[PROGRAM], &[]);
    world.set("mac", "key");
    assert!(works(&world, "backup saved") && works(&world, "restore saved --data restored"));
    assert!(
        !works(&world, "restore saved --data thesis") && folder.join("thesis/.DS_Store").exists()
    );
    assert!(works(
        &world,
        "compare --simulate --profiles lan --nodes 3 --runs 1 --writes 20 --export results"
    ));
    world.stop("mac");
    world.launch("mac", &[PROGRAM], &["--data=restored"]);
    assert_eq!(world.ask("mac", "EXISTS key"), ":1");
}
