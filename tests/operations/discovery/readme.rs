//! The README's commands in their order, on three machines that are all restarted.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;
use std::path::Path;

use super::unlinked::lan;
use super::{World, ip};
use crate::common::{PROGRAM, eventually, finish};

const MACHINES: [&str; 3] = ["server", "ada", "bob"];

/// Starts the program without privileges, and without any other program on the `PATH`.
const AS_USER: [&str; 6] =
    ["unshare", "--map-user=1000", "--map-group=1000", "env", "PATH=/nowhere", PROGRAM];

/// The commands of a section, each with its comment.
fn commands(heading: &str) -> Vec<(&'static str, &'static str)> {
    let section = include_str!("../../../README.md").split_once(heading).unwrap().1;
    let blocks = section.split("\n## ").next().unwrap().split("```sh\n").skip(1);
    let lines = blocks.flat_map(|block| block.split("```").next().unwrap().lines());
    lines.filter(|it| !it.is_empty()).map(|it| it.split_once(" # ").unwrap_or((it, ""))).collect()
}

fn restart(world: &mut World, machine: &str, flags: &[&str]) {
    if world.nodes.iter().any(|(name, _)| name == machine) {
        world.stop(machine);
    }
    world.launch(machine, &AS_USER, flags);
}

/// Runs a section, and returns what its client commands have printed.
fn follow(world: &mut World, heading: &str) -> String {
    let (mut code, mut printed) = (String::new(), String::new());
    for (line, comment) in commands(heading) {
        let line = line.replace("CODE", &code);
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["quorumor", "node", ref flags @ ..] if comment.contains("first") => {
                restart(world, "server", flags);
                code = world.code("server").replace('-', " ");
            }
            ["quorumor", "node", ref flags @ ..] => {
                let machines = &MACHINES[usize::from(comment.contains("other"))..];
                machines.iter().for_each(|machine| restart(world, machine, flags));
                world.meet(&MACHINES);
                for machine in MACHINES {
                    eventually("service", || {
                        (world.ask(machine, "SET up 1") == "+OK").then_some(())
                    });
                }
            }
            ["quorumor", ref arguments @ ..] => {
                let machine = if comment.contains("another") { "bob" } else { "ada" };

                let done = finish(
                    world.on(machine, Path::new(AS_USER[0])).args(&AS_USER[1..]).args(arguments),
                );
                assert!(done.status.success(), "{line}: {}{}", done.stdout, done.stderr);
                printed += &done.stdout;
            }
            _ => panic!("{line} needs another program"),
        }
    }
    printed
}

fn follow_all(mut world: World, relayed: usize) {
    assert!(follow(&mut world, "## Start peers on a LAN").ends_with("\nhello"));
    MACHINES.iter().for_each(|machine| world.stop(machine));
    MACHINES.iter().for_each(|machine| restart(&mut world, machine, &[]));
    world.meet(&MACHINES);
    eventually("the expected links", || {
        (world.status("ada")["relayed"].as_array()?.len() == relayed).then_some(())
    });
    let doctor = finish(world.quorumor("ada").args(["doctor", "--peer=10.77.0.3"])).stdout;
    assert_eq!(doctor.matches("linked through").count(), relayed, "{doctor}");

    follow(&mut world, "## Compare convergence times");
    assert!(fs::read_to_string(world.folder.path().join("report.html")).unwrap().contains("bob"));
    follow(&mut world, "## Toggle the consistency mode");
    assert_eq!(world.status("ada")["consistency"], "strong");
    assert_eq!(world.ask("bob", "STRLEN greeting"), ":5");

    MACHINES.iter().for_each(|machine| world.stop(machine));
    assert!(follow(&mut world, "## Partition and replicate").contains("12 shards"));
}

#[test]
fn the_readme_works_on_a_lan() {
    follow_all(lan(&MACHINES), 0);
}

#[test]
fn the_readme_works_with_client_isolation() {
    let world = lan(&MACHINES);
    for laptop in &MACHINES[1..] {
        ip(
            &world.namespace("switch"),
            &format!("link set {laptop}-0 type bridge_slave isolated on"),
        );
    }
    follow_all(world, 1);
}
