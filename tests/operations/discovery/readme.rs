//! The README's commands from top to bottom. Each machine keeps one folder, and nothing is deleted in between.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;
use std::path::Path;
use std::process::Command;

use super::unlinked::lan;
use super::{World, ip};
use crate::common::{PROGRAM, eventually, finish, input};

pub(super) const MACHINES: [&str; 3] = ["server", "ada", "bob"];

/// Starts the program without privileges, and without any other program on the `PATH`.
const AS_USER: [&str; 6] =
    ["unshare", "--map-user=1000", "--map-group=1000", "env", "PATH=/nowhere", PROGRAM];

const LAN: &str = "Start peers on a LAN";

/// The first section that is back on one machine.
const ALONE: &str = "See a lost write";

/// The sections, each starting with its heading. Read at run time, so that an edit needs no build.
fn sections() -> Vec<String> {
    let readme = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/README.md")).unwrap();
    assert!(readme.len() < 10_000, "the README has {} bytes", readme.len());
    readme.split("\n## ").map(str::to_owned).collect()
}

/// A command of the README.
pub(super) struct Step<'a> {
    pub(super) line: &'a str,
    /// Says in which terminal or on which machines it runs.
    pub(super) comment: &'a str,
    /// Its output, if the README shows any.
    pub(super) shown: &'a str,
}

pub(super) fn steps(section: &str) -> Vec<Step<'_>> {
    let blocks = section.split("```").skip(1).step_by(2);
    let commands = blocks.flat_map(|block| match block.split_once('\n').unwrap() {
        ("sh", text) => text.lines().collect(),
        ("console", text) => text.split("$ ").collect(),
        _ => Vec::new(),
    });
    let steps = commands.filter(|it| !it.is_empty()).map(|command| {
        let (line, shown) = command.split_once('\n').unwrap_or((command, ""));
        let (line, comment) = line.split_once(" # ").unwrap_or((line, ""));
        Step { line, comment, shown }
    });
    steps.collect()
}

/// The words of each line without counters and times. They are sorted, because peers are listed by their times.
fn words(output: &str) -> Vec<Vec<&str>> {
    let lines = output.lines().map(|line| {
        let words = line.split([' ', ',']).filter(|it| !it.is_empty());
        let mut words = Vec::from_iter(words.filter(|it| it.parse::<f64>().is_err()));
        if line.starts_with("OK on") {
            words.sort_unstable();
        }
        words
    });
    lines.collect()
}

/// Someone who follows the README: on the server alone, or on all machines.
pub(super) struct Reader {
    pub(super) world: World,
    is_on_lan: bool,
    /// The latest code of `--create`, as the reader types it.
    code: String,
    /// The modes in which all three terminals were in sync.
    modes: Vec<&'static str>,
}

impl Reader {
    /// The server has only loopback until the README comes to the LAN.
    pub(super) fn new() -> Self {
        let world = lan(&MACHINES);
        ip(&world.namespace("server"), "link set eth0 down");
        fs::create_dir(world.folder.path().join("server")).unwrap();
        Self { world, is_on_lan: false, code: String::new(), modes: Vec::new() }
    }

    fn command(&self, machine: &str, arguments: &[&str]) -> Command {
        let mut command = self.world.on(machine, Path::new(AS_USER[0]));
        let folder = self.world.folder.path().join(machine);
        command.args(&AS_USER[1..]).args(arguments).current_dir(folder);
        command
    }

    fn interrupt(&mut self, name: &str) {
        if self.world.nodes.iter().any(|it| it.0 == name) {
            self.world.signal(name, "-INT");
        }
    }

    pub(super) fn interrupt_all(&mut self) {
        while let Some(name) = self.world.nodes.first().map(|it| it.0.clone()) {
            self.interrupt(&name);
        }
    }

    pub(super) fn await_output(&self, name: &str, text: &str) {
        eventually(text, || self.world.said(name).contains(text).then_some(()));
    }

    fn start_in_terminal(&mut self, terminal: &str, arguments: &[&str]) {
        self.interrupt(terminal);
        let mut command = self.command("server", arguments);
        self.world.spawn(terminal, &mut command);
        self.await_output(terminal, "dashboard");
        if terminal == "3" {
            let mode = if arguments.contains(&"strong") { "strong" } else { "eventual" };
            for terminal in ["1", "2", "3"] {
                self.await_output(terminal, &format!("In sync with 2 peers, {mode} mode."));
            }
            self.modes.push(mode);
        }
    }

    fn restart(&mut self, machines: &[&str], flags: &[&str], input: &str) {
        for machine in machines {
            self.interrupt(machine);
            self.world.launch_with_input(machine, &AS_USER, flags, input);
        }
    }

    /// Runs a client command, and repeats one that only reads until it prints what is `shown`.
    fn run(&self, machine: &str, arguments: &[&str], shown: &str) -> String {
        let is_read = !shown.is_empty() && ["get", "conflicts"].contains(&arguments[0]);
        eventually(shown, || {
            let done = finish(&mut self.command(machine, arguments));
            let is_as_shown = shown.is_empty() || words(&done.stdout) == words(shown);
            let has_worked = done.status.success() && is_as_shown;
            assert!(is_read || has_worked, "{arguments:?}: {}{}", done.stdout, done.stderr);
            is_as_shown.then_some(done.stdout)
        })
    }

    /// Runs a section, and returns what its client commands have printed. Nodes stop only where it says so.
    fn follow(&mut self, section: &str) -> String {
        if section.split("```").next().unwrap().contains("Stop ") {
            self.interrupt_all();
        }
        if section.starts_with(LAN) || section.starts_with(ALONE) {
            self.plug_in(section.starts_with(LAN));
        }
        steps(section).into_iter().map(|step| self.take(step)).collect()
    }

    /// Connects the server to the LAN, or takes it off.
    pub(super) fn plug_in(&mut self, is_on_lan: bool) {
        let state = if is_on_lan { "up" } else { "down" };
        ip(&self.world.namespace("server"), &format!("link set eth0 {state}"));
        self.is_on_lan = is_on_lan;
    }

    /// Runs one command where its comment says, and returns what it has printed if it is a client command.
    pub(super) fn take(&mut self, Step { line, comment, shown }: Step<'_>) -> String {
        let line = line.replace("cargo run -- ", "quorumor ");
        let line = Vec::from_iter(line.split_whitespace().map(|word| word.trim_matches('\'')));
        match line[..] {
            // The gate runs these itself, which `tests/tidy.rs` checks.
            ["cargo", ..] => {}
            ["quorumor", "dev", ..] => {
                self.start_in_terminal("dev", &line[1..]);
                self.run("server", &["status", "--wait-converged", "30s"], "");
            }
            ["quorumor", "node", ..] if !self.is_on_lan => {
                let terminal = &comment.strip_prefix("terminal ").unwrap()[..1];
                self.start_in_terminal(terminal, &line[1..]);
            }
            ["quorumor", "node", ref flags @ ..] if comment.contains("first") => {
                self.restart(&["server"], flags, "");
                self.code = self.world.code("server").replace('-', " ") + "\n";
            }
            ["quorumor", "node", ref flags @ ..] => {
                self.restart(
                    &MACHINES[usize::from(comment.contains("other"))..],
                    flags,
                    &self.code.clone(),
                );
                self.world.meet(&MACHINES);
                for machine in MACHINES {
                    eventually("service", || {
                        let mut set = self.command(machine, &["set", "up", "1"]);
                        finish(&mut set).status.success().then_some(())
                    });
                }
            }
            ["quorumor", ref arguments @ ..] => {
                let laptop = if comment.contains("another") { "bob" } else { "ada" };
                let machine = if self.is_on_lan { laptop } else { "server" };
                return self.run(machine, arguments, shown);
            }
            _ => panic!("{line:?} needs another program"),
        }
        String::new()
    }

    fn report(&self, machine: &str) -> String {
        fs::read_to_string(self.world.folder.path().join(machine).join("report.html")).unwrap()
    }

    /// Restarts all machines without flags, and expects this many relayed links at ada.
    fn check_later_start(&mut self, relayed: usize) {
        self.interrupt_all();
        self.restart(&MACHINES, &[], "");
        self.world.meet(&MACHINES);
        eventually("the expected links", || {
            (self.world.status("ada")["relayed"].as_array()?.len() == relayed).then_some(())
        });
        let doctor = finish(self.world.quorumor("ada").args(["doctor", "--peer=10.77.0.3"])).stdout;
        assert_eq!(doctor.matches("linked through").count(), relayed, "{doctor}");
    }

    /// Follows the sections that have commands, checks what each promises, and returns their number.
    fn follow_all(mut self, sections: &[String], relayed: usize) -> usize {
        let sections = Vec::from_iter(sections.iter().filter(|it| !steps(it).is_empty()));
        for section in &sections {
            let printed = self.follow(section);
            match section.lines().next().unwrap() {
                "Install, run, test" => {
                    assert!(
                        printed.contains("\nhello") && printed.contains("Result:"),
                        "{printed}"
                    );
                    assert!(self.report("server").contains("<figure>"));
                }
                ALONE => {
                    assert!(printed.contains("lost"), "{printed}");
                    self.await_output("dev", "dev2's write lost");
                }
                "Three terminals on one machine" => {
                    // The text names the flag that switches back.
                    let restarts = &section[section.rfind("```sh").unwrap()..];
                    self.follow(&restarts.replace("strong", "eventual"));
                    assert_eq!(self.modes, ["eventual", "strong", "eventual"]);
                    assert!(printed.contains("OK on 3 of 3"), "{printed}");
                    assert!(printed.contains("\nhello"), "{printed}");
                    assert!(self.report("server").contains("-3"));
                    assert_eq!(self.world.ask("server", "STRLEN greeting"), ":5");
                }
                LAN => {
                    assert!(printed.ends_with("\nhello"), "{printed}");
                    self.check_later_start(relayed);
                }
                "Compare convergence times" => assert!(self.report("ada").contains("bob")),
                "Toggle the consistency mode" => {
                    assert_eq!(self.world.status("ada")["consistency"], "strong");
                    assert_eq!(self.world.ask("bob", "STRLEN greeting"), ":5");
                }
                "Shard and replicate" => assert!(printed.contains("12 shards"), "{printed}"),
                heading => panic!("nothing checks the commands of {heading:?}"),
            }
        }
        sections.len()
    }
}

#[test]
fn the_readme_works_from_top_to_bottom() {
    assert_eq!(Reader::new().follow_all(&sections(), 0), 7);
}

#[test]
fn the_readme_works_with_client_isolation() {
    let reader = Reader::new();
    for laptop in &MACHINES[1..] {
        let isolate = format!("link set {laptop}-0 type bridge_slave isolated on");
        ip(&reader.world.namespace("switch"), &isolate);
    }
    let sections = sections().into_iter().skip_while(|it| !it.starts_with(LAN));
    let sections = Vec::from_iter(sections.take_while(|it| !it.starts_with(ALONE)));
    assert_eq!(reader.follow_all(&sections, 1), 4);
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
        let code = if flags == "--join" { world.code("1") } else { String::new() };
        world.spawn(terminal, world.quorumor("laptop").args(words).stdin(input(&code)));
        eventually("a banner", || world.said(terminal).contains("dashboard").then_some(()));
    };
    start(&mut world, "1", "--create");
    world.code("1");
    assert!(!world.said("1").contains("THIS-MACHINE"));
    ["2", "3"].iter().for_each(|terminal| start(&mut world, terminal, "--join"));
    eventually("two peers", || world.said("3").contains("In sync with 2 peers").then_some(()));
    assert!(finish(world.quorumor("laptop").args(["set", "--wait", "k", "v"])).status.success());
    ["1", "2", "3"].iter().for_each(|terminal| world.stop(terminal));
    ["1", "2", "3"].iter().for_each(|terminal| start(&mut world, terminal, "--consistency strong"));
    eventually("strong mode", || {
        world.said("3").contains("In sync with 2 peers, strong").then_some(())
    });
    assert_eq!(finish(world.quorumor("laptop").args(["get", "k", "--instance", "3"])).stdout, "v");
}
