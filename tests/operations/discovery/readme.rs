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

/// The commands print the lines that the README shows, apart from counters and times.
#[test]
fn the_readme_shows_a_lost_write() {
    let section = include_str!("../../../README.md").split_once("## See a lost write").unwrap().1;
    let (dev, transcript) =
        (section.split('`').nth(1).unwrap(), section.split("```").nth(1).unwrap());
    let mut world = World::new(&[]);
    world.machine("laptop", &[]);
    world.spawn("dev", world.quorumor("laptop").args(dev.split(' ').skip(1)));
    let run = |line: &str| finish(world.quorumor("laptop").args(line.split(' ')));
    eventually("both peers", || run("status --wait-converged 30s").status.success().then_some(()));
    let words = |text: &str| {
        let words = text.split_whitespace().filter(|it| it.parse::<u64>().is_err());
        Vec::from_iter(words.map(str::to_owned))
    };
    let steps = Vec::from_iter(
        transcript.split("$ quorumor ").skip(1).map(|it| it.split_once('\n').unwrap()),
    );
    for (line, shown) in &steps {
        match shown.is_empty() {
            true => assert!(run(line).status.success(), "{line}"),
            false => eventually(shown, || (words(&run(line).stdout) == words(shown)).then_some(())),
        }
    }
    assert!(steps.last().unwrap().1.contains("lost"));
    eventually("the warning", || {
        world.said("dev").contains(r#"dev2's write to "colour" lost"#).then_some(())
    });
}

/// The README's three terminals, on a machine with only loopback.
#[test]
fn the_readme_works_on_one_machine() {
    let mut world = World::new(&[]);
    world.machine("laptop", &[]);
    let (mut printed, mut modes) = (String::new(), Vec::new());
    for (line, comment) in commands("## Three terminals on one machine") {
        let words = Vec::from_iter(line.split_whitespace().skip(1));
        let mut command = world.on("laptop", Path::new(AS_USER[0]));
        command.args(&AS_USER[1..]).args(&words);
        let Some(number) = comment.strip_prefix("terminal ").map(|it| &it[..1]) else {
            let done = finish(&mut command);
            assert!(done.status.success(), "{line}: {}{}", done.stdout, done.stderr);
            printed += &done.stdout;
            continue;
        };
        if world.nodes.iter().any(|(name, _)| name == number) {
            world.signal(number, "-INT");
        }
        world.spawn(number, &mut command);
        eventually("a banner", || world.said(number).contains("dashboard").then_some(()));
        if number == "3" {
            let mode = if line.contains("strong") { "strong" } else { "eventual" };
            let verdict = format!("In sync with 2 peers, {mode} mode.");
            for terminal in ["1", "2", "3"] {
                eventually(&verdict, || world.said(terminal).contains(&verdict).then_some(()));
            }
            modes.push(mode);
        }
    }
    assert_eq!(modes, ["eventual", "strong", "eventual"]);
    assert!(printed.contains("OK on 3 of 3") && printed.contains("\nhello"), "{printed}");
    assert!(fs::read_to_string(world.folder.path().join("report.html")).unwrap().contains("-3"));
    assert_eq!(world.ask("laptop", "STRLEN greeting"), ":5");
}

/// `--create`, `--join` twice and a restart with the flag, each time with the command that the refusal advises.
#[test]
fn pasting_the_advice_keeps_the_cluster() {
    let mut world = World::new(&[]);
    world.machine("laptop", &[]);
    let start = |world: &mut World, terminal: &str, flags: &str| {
        let mut words =
            Vec::from_iter(["node"].into_iter().chain(flags.split(' ')).map(str::to_owned));
        if terminal != "1" {
            let refused = finish(world.quorumor("laptop").args(&words)).stderr;
            words = refused
                .lines()
                .last()
                .unwrap()
                .split_whitespace()
                .skip(1)
                .map(str::to_owned)
                .collect();
            assert!(refused.ends_with(&format!("{flags} --instance {terminal}\n")), "{refused}");
        }
        world.spawn(terminal, world.quorumor("laptop").args(words));
        eventually("a banner", || world.said(terminal).contains("dashboard").then_some(()));
    };
    start(&mut world, "1", "--create");
    let join = format!("--join {}", world.code("1"));
    assert!(!world.said("1").contains("THIS-MACHINE"));
    ["2", "3"].iter().for_each(|terminal| start(&mut world, terminal, &join));
    eventually("two peers", || world.said("3").contains("In sync with 2 peers").then_some(()));
    assert!(finish(world.quorumor("laptop").args(["set", "--wait", "k", "v"])).status.success());
    ["1", "2", "3"].iter().for_each(|terminal| world.stop(terminal));
    ["1", "2", "3"].iter().for_each(|terminal| start(&mut world, terminal, "--consistency strong"));
    eventually("strong mode", || {
        world.said("3").contains("In sync with 2 peers, strong").then_some(())
    });
    assert_eq!(finish(world.quorumor("laptop").args(["get", "k", "--instance", "3"])).stdout, "v");
}
