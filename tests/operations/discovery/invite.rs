//! `quorumor invite` and `--join`: what ends a code, and what a refused machine is told.
//!
//! [`platforms`](super::platforms) has a whole cluster that forms from a code.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::World;
use super::unlinked::lan;
use crate::common::{PROGRAM, eventually, finish, quorumor, succeed};

/// Runs a command in a machine's folder, and checks its exit code and a part of its error.
#[track_caller]
pub(super) fn refuses(world: &World, machine: &str, arguments: &str, code: i32, part: &str) {
    let folder = world.folder.path().join(machine);
    fs::create_dir_all(&folder).expect("a folder");
    let done = finish(world.quorumor(machine).args(arguments.split(' ')).current_dir(folder));
    assert!(
        done.status.code() == Some(code) && done.stderr.contains(part),
        "{}: {}",
        done.status,
        done.stderr
    );
}

/// Another well-formed code with the same public part.
fn guess(code: &str) -> String {
    let right: u64 = code.replace('-', "").parse().expect("digits");
    let digits = (right / 100) ^ 1;
    format!("{:012}", digits * 100 + 98 - digits * 100 % 97)
}

fn listens_for_joins(world: &World, machine: &str) -> bool {
    succeed(world.on(machine, Path::new("ss")).arg("-Hltn")).contains(":7400")
}

#[test]
fn a_code_ends_when_it_is_used_up_expired_or_guessed_at() {
    let mut world = lan(&["ada", "bob", "cyd"]);
    world.start("ada", "secret", &["--discovery=off"]);
    assert!(!listens_for_joins(&world, "ada"));
    let join = |code: &str| format!("node --join {code} --peer 10.77.0.1");

    let code = world.invite("ada", &[PROGRAM], &["--expires=1s"]);
    assert!(world.said("invite").contains("--peer 10.77.0.1:7400"), "{}", world.said("invite"));
    assert_eq!(world.await_end("invite").code(), Some(1));
    refuses(&world, "bob", &join(&code), 3, "only while it invites");

    let code = world.invite("ada", &[PROGRAM], &[]);
    assert!(listens_for_joins(&world, "ada"));
    refuses(&world, "ada", "invite", 1, "end any other `quorumor invite`");
    (0..5).for_each(|_| refuses(&world, "bob", &join(&guess(&code)), 7, "refused the code"));
    assert_eq!(world.await_end("invite").code(), Some(7));
    refuses(&world, "bob", &join(&code), 3, "no invitation");

    let code = world.invite("ada", &[PROGRAM], &[]);
    world.launch("bob", &[PROGRAM], &["--join", &code, "--peer=10.77.0.1"]);
    assert!(world.await_end("invite").success());
    assert!(world.said("invite").contains("admitted bob at 10.77.0.2"), "{}", world.said("invite"));
    assert!(!listens_for_joins(&world, "ada"));
    refuses(&world, "cyd", &join(&code), 3, "no invitation");
    world.meet(&["ada", "bob"]);
    let secret = world.folder.path().join("bob/quorumor-data/joined.secret");
    assert_eq!(secret.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_joined_machine_restarts_invites_and_keeps_to_its_cluster() {
    let mut world = lan(&["ada", "bob", "cyd", "dan"]);
    world.start("ada", "secret", &["--cluster", "a \"class\"", "--conditional-writes=local"]);
    world.start("dan", "other", &[]);
    let code = world.invite("ada", &[PROGRAM], &[]);
    world.launch("bob", &[PROGRAM], &["--join", &code]);
    world.await_end("invite");
    world.meet(&["ada", "bob"]);
    world.stop("ada");
    world.stop("bob");

    let other = world.invite("dan", &[PROGRAM], &[]);
    refuses(&world, "bob", &format!("node --join {other}"), 7, "already belongs to a cluster");
    world.signal("invite", "-TERM");
    assert!(!world.said("invite").contains("admitted"));
    world.launch("bob", &[PROGRAM], &["--join", &code]);
    let report = finish(
        world
            .quorumor("bob")
            .args(["doctor", "--join", &code])
            .current_dir(world.folder.path().join("bob")),
    );
    assert!(report.stdout.contains("joined.secret is valid"), "{}", report.stdout);

    // FaceTwit joins through the member that has joined, and starts again without a flag.
    let code = world.invite("bob", &[PROGRAM], &[]);
    fs::create_dir(world.folder.path().join("cyd")).unwrap();
    for flags in [&["--join", &code][..], &[]] {
        let mut facetwit = world.quorumor("cyd");
        facetwit
            .args(["facetwit", "--name=cyd"])
            .args(flags)
            .current_dir(world.folder.path().join("cyd"));
        world.spawn("cyd", &mut facetwit);
        eventually("FaceTwit's page", || world.said("cyd").contains("dashboard").then_some(()));
        world.meet(&["bob", "cyd"]);
        world.stop("cyd");
    }
    eventually("the inviter's settings to apply", || {
        (world.ask("bob", "SETNX a b") == ":1").then_some(())
    });
}

#[test]
fn a_join_neither_merges_old_data_nor_ends_alone() {
    let mut world = lan(&["ada", "bob", "cyd"]);
    world.start("ada", "secret", &["--discovery=off"]);
    let code = world.invite("ada", &[PROGRAM], &[]);
    let join = format!("node --join {code} --peer 10.77.0.1");

    // As a restored directory, or one of an earlier release.
    world.launch("cyd", &[PROGRAM], &[]);
    assert_eq!(world.ask("cyd", "SET old 1"), "+OK");
    world.stop("cyd");
    fs::remove_file(world.folder.path().join("cyd/quorumor-data/cluster.blob")).unwrap();
    refuses(&world, "cyd", &join, 7, "already belongs to a cluster");

    // The first start fails after the secret is stored, and before any link.
    refuses(&world, "bob", &format!("{join} --listen 10.77.9.9"), 1, "later starts need no --join");
    world.launch("bob", &[PROGRAM], &["--discovery=off"]);
    world.meet(&["ada", "bob"]);

    // The demo does not become the member that `node` has made.
    world.stop("bob");
    refuses(&world, "bob", "facetwit --name A", 2, "--join");
}

#[test]
fn what_cannot_work_is_refused_with_the_remedy() {
    let mut world = lan(&["ada"]);
    for (arguments, code, part) in [
        ("node --join 1234", 2, "12 digits"),
        ("node --join 0000-0000-0099", 2, "a digit is wrong"),
        ("node --join 0000-0000-0098 --durability none", 2, "--durability none"),
        ("node --join 0000-0000-0098 --secret-file x", 2, "--secret-file"),
        ("node --join 0000-0000-0098", 3, "--peer"),
        ("facetwit --name A", 2, "--join"),
        ("invite --machines 0", 2, "--machines"),
        ("invite --expires 3h", 2, "at most 2h"),
        ("invite", 3, "no node is listening"),
    ] {
        refuses(&world, "ada", arguments, code, part);
    }
    world.launch("ada", &[PROGRAM], &[]);
    refuses(&world, "ada", "invite", 7, "--create");
    world.stop("ada");
    world.start("ada", "secret", &[]);
    fs::rename(world.secret("other"), world.secret("secret")).unwrap();
    refuses(&world, "ada", "invite", 7, "not the secret that the node uses");
}

#[test]
fn a_start_without_arguments_shows_how_to_begin() {
    let done = finish(&mut quorumor());
    assert_eq!(done.status.code(), Some(2));
    for command in [" dev ", " node --join", " node --create", " --help"] {
        assert!(done.stderr.contains(command), "{}", done.stderr);
    }
}
