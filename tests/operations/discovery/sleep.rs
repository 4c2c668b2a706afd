//! Codes end while their machine sleeps. As in sleep, the wall clock jumps and the monotonic one does not.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;

use super::World;
use super::invite::refuses;
use super::unlinked::lan;
use crate::common::needs::faketime;
use crate::common::{PROGRAM, eventually};
use crate::web::call;

/// The start of a command line whose program follows [`set_clock`].
fn with_clock(world: &World) -> Vec<String> {
    set_clock(world, "+0");
    vec![
        "env".to_owned(),
        format!("LD_PRELOAD={}", faketime().display()),
        format!("FAKETIME_TIMESTAMP_FILE={}", world.folder.path().join("clock").display()),
        "FAKETIME_NO_CACHE=1".to_owned(),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        PROGRAM.to_owned(),
    ]
}

fn set_clock(world: &World, offset: &str) {
    let [new, clock] = ["clock.new", "clock"].map(|it| world.folder.path().join(it));
    fs::write(&new, offset).unwrap();
    fs::rename(new, clock).unwrap();
}

#[test]
fn a_code_admits_nobody_after_a_long_sleep() {
    let mut world = lan(&["ada", "bob"]);
    let program = with_clock(&world);
    let program = Vec::from_iter(program.iter().map(String::as_str));
    // A guest that is admitted fails too, with another exit code.
    let join = |code: &str| format!("node --join {code} --peer 10.77.0.1 --listen 10.77.9.9");
    world.launch("ada", &program, &["--create"]);
    let code = world.code("ada");
    set_clock(&world, "+12h");
    refuses(&world, "bob", &join(&code), 3, "no invitation");
    eventually("the end", || world.said("ada").contains("has expired; 0 machines").then_some(()));

    world.invite("ada", &program, &[]);
    set_clock(&world, "+24h");
    assert_eq!(world.await_end("invite").code(), Some(1), "{}", world.said("invite"));
}

#[test]
fn a_room_admits_nobody_after_a_long_sleep() {
    let mut world = World::new(&[]);
    let program = with_clock(&world);
    let mut class = std::process::Command::new(&program[0]);
    crate::common::remove_settings(&mut class);
    class.args(&program[1..]).args(["facetwit", "--class", "--page", "127.0.0.1:0"]);
    world.spawn("class", class.current_dir(world.folder.path()));
    let address = eventually("the address", || {
        world.said("class").split_once("http://")?.1.split_once('/')?.0.parse().ok()
    });
    let (_, room) = call(address, "POST /rooms", "", "Ada");
    let line = format!("GET /room/{}/cluster/status", room["code"].as_str().unwrap());
    for (offset, status) in [("+20m", 200), ("+40m", 200), ("+12h", 404)] {
        set_clock(&world, offset);
        assert_eq!(call(address, &line, "", "").0, status, "{offset}");
    }
}
