//! The first machine, and the secret in a data directory.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;

use super::invite::refuses;
use super::unlinked::lan;
use super::{World, ip};
use crate::common::{PROGRAM, eventually, finish};

fn stored_secret(world: &World, machine: &str) -> String {
    fs::read_to_string(world.folder.path().join(machine).join("quorumor-data/joined.secret"))
        .unwrap()
}

#[test]
fn creating_again_keeps_the_cluster() {
    let mut world = lan(&["ada", "bob"]);
    world.launch("ada", &[PROGRAM], &["--create", "--cluster=class"]);
    world.launch("bob", &[PROGRAM], &["--join", &world.code("ada")]);
    for flags in [&["--create"][..], &[]] {
        world.meet(&["ada", "bob"]);
        world.stop("ada");
        world.launch("ada", &[PROGRAM], flags);
        assert_eq!(stored_secret(&world, "ada"), stored_secret(&world, "bob"));
    }
    world.meet(&["ada", "bob"]);
    assert!(!world.said("bob").contains("refused"), "{}", world.said("bob"));

    // What `--create` does not store would be gone at the next start.
    world.stop("ada");
    finish(world.quorumor("ada").args(["keygen", "ada/other"]));
    for flag in ["--cluster", "--secret-file"] {
        refuses(&world, "ada", &format!("node --create {flag} other"), 7, flag);
    }
}

#[test]
fn a_directory_that_had_a_secret_never_starts_alone_without_a_word() {
    let mut world = lan(&["ada", "bob"]);
    // A directory is often tried without a secret first.
    world.launch("ada", &[PROGRAM], &[]);
    world.set("ada", "early");
    world.stop("ada");
    ["ada", "bob"].iter().for_each(|machine| world.start(machine, "secret", &[]));
    world.meet(&["ada", "bob"]);
    world.stop("ada");
    refuses(&world, "ada", "doctor", 1, "failed");
    world.launch("ada", &[PROGRAM], &["--listen=127.0.0.1"]);
    let said = world.said("ada");
    assert!(said.contains("runs alone") && !said.contains("keygen"), "{said}");
    world.stop("ada");
    for command in ["node", "node --create"] {
        refuses(&world, "ada", command, 7, "--secret-file");
    }
    world.start("ada", "secret", &["--create"]);
    world.stop("ada");
    world.launch("ada", &[PROGRAM], &[]);
    world.meet(&["ada", "bob"]);
}

#[test]
fn a_merge_replaces_the_stored_secret_only_when_it_has_worked() {
    let mut world = lan(&["ada", "bob", "cyd", "dan"]);
    world.start("ada", "first", &[]);
    world.start("cyd", "sharded", &["--shards=2", "--replicas=1"]);
    world.start("dan", "second", &[]);
    let code = world.invite("ada", &[PROGRAM], &[]);
    world.launch("bob", &[PROGRAM], &["--join", &code]);
    world.await_end("invite");
    world.set("bob", "own");
    world.stop("bob");
    let first = stored_secret(&world, "bob");

    let code = world.invite("cyd", &[PROGRAM], &[]);
    refuses(&world, "bob", &format!("node --join {code} --merge"), 1, "--shards");
    world.await_end("invite");
    assert_eq!(stored_secret(&world, "bob"), first);

    let code = world.invite("dan", &[PROGRAM], &[]);
    world.launch("bob", &[PROGRAM], &["--join", &code, "--merge"]);
    eventually("the new secret", || (stored_secret(&world, "bob") != first).then_some(()));
    eventually("the merge", || (world.ask("dan", "EXISTS own") == ":1").then_some(()));
    world.stop("bob");
    world.launch("bob", &[PROGRAM], &[]);
    world.meet(&["bob", "dan"]);
}

#[test]
fn invite_and_doctor_see_the_node_as_it_runs_now() {
    let mut world = lan(&["ada"]);
    world.start("ada", "secret", &[]);
    ip(&world.namespace("ada"), "addr del 10.77.0.1/24 dev eth0");
    ip(&world.namespace("ada"), "addr add 10.77.0.9/24 dev eth0");
    world.invite("ada", &[PROGRAM], &[]);
    assert!(world.said("invite").contains("10.77.0.9:7400"), "{}", world.said("invite"));
    let report = finish(world.quorumor("ada").arg("doctor")).stdout;
    assert!(report.contains("secret is valid") && report.contains("join port"), "{report}");

    world.stop("ada");
    world.launch("ada", &[PROGRAM], &["--data=other"]);
    let doctor = finish(world.quorumor("ada").args(["doctor", "--secret-file=secret"]));
    assert!(
        !doctor.status.success() && doctor.stdout.contains("without a secret"),
        "{}",
        doctor.stdout
    );
}
