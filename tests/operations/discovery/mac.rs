//! What differs on a Mac, imitated on Linux. `mac.c` has the system calls. None of this has run on macOS.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::path::Path;

use super::unlinked::lan;
use super::{World, ip};
use crate::common::needs::tool;
use crate::common::{PROGRAM, succeed};

/// The start of a command line whose program sends as on a Mac.
fn on_a_mac(world: &World) -> Vec<String> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/operations/discovery/mac.c");
    let [library, denied] = ["mac.so", "denied"].map(|it| world.folder.path().join(it));
    succeed(tool("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).arg("-ldl"));
    vec![
        "env".to_owned(),
        format!("LD_PRELOAD={}", library.display()),
        format!("LOCAL_NETWORK_DENIED={}", denied.display()),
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
