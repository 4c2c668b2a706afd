//! Two nodes of this build and a guest form a cluster from a code, and are measured, switched, killed and moved.
//!
//! The guest is this build too, except in the ignored test, which `tests/platform` runs with a build for Windows
//! or aarch64.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use serde_json::Value;

use super::World;
use super::unlinked::lan;
use crate::common::needs::require;
use crate::common::{Finished, PROGRAM, eventually, finish, succeed};
use crate::operator::attach::{COMPARE, assert_measured};

const MACHINES: [&str; 3] = ["ada", "bob", "guest"];
const PARTITIONED: &[&str] = &["--shards=4", "--replicas=3"];
const KNOWN: &str = include_str!("../../../src/protocol/command/script/known.lua");

/// The cluster, and what it should hold.
struct Trial<'a> {
    world: World,
    /// The guest's program, after its runner.
    guest: &'a [&'a str],
    keys: usize,
}

impl<'a> Trial<'a> {
    fn form(guest: &'a [&'a str], flags: &[&str], everywhere: &[&str]) -> Self {
        require("redis-cli");
        let mut trial = Self { world: lan(&MACHINES), guest, keys: 0 };
        trial.world.start("ada", "secret", &[flags, everywhere].concat());
        let code = trial.world.invite("ada", &[PROGRAM], &["--machines=2"]);
        for machine in ["bob", "guest"] {
            trial.start(machine, &[&["--join", &code], everywhere].concat());
        }
        assert!(trial.world.await_end("invite").success());
        trial.world.meet(&MACHINES);
        trial
    }

    fn program(&self, machine: &str) -> &'a [&'a str] {
        if machine == "guest" { self.guest } else { &[PROGRAM] }
    }

    fn start(&mut self, machine: &str, flags: &[&str]) {
        match machine {
            "ada" => self.world.start(machine, "secret", flags),
            _ => self.world.launch(machine, self.program(machine), flags),
        }
    }

    /// Ends a node as Ctrl-C does.
    fn interrupt(&mut self, machine: &str) {
        assert!(self.world.signal(machine, "-INT").success(), "{}", self.world.said(machine));
        assert!(self.world.said(machine).contains("shutting down"), "{}", self.world.said(machine));
    }

    /// Runs the machine's own program, in its folder.
    fn run(&self, machine: &str, arguments: &str) -> Finished {
        let program = self.program(machine);
        let mut command = self.world.on(machine, Path::new(program[0]));
        let folder = self.world.folder.path().join(machine);
        finish(command.args(&program[1..]).args(arguments.split(' ')).current_dir(folder))
    }

    #[track_caller]
    fn succeed(&self, machine: &str, arguments: &str) -> String {
        let done = self.run(machine, arguments);
        assert!(done.status.success(), "{arguments}: {}{}", done.stdout, done.stderr);
        done.stdout
    }

    fn redis(&self, machine: &str, words: &[&str]) -> String {
        let mut command = self.world.on(machine, Path::new("redis-cli"));
        succeed(command.args(["-p", "7401"]).args(words)).trim_end().to_owned()
    }

    fn await_ready(&self, mode: &str) {
        for machine in MACHINES {
            eventually(&format!("{machine} to serve in {mode} mode"), || {
                let status = self.world.status(machine);
                let is_ready =
                    status["consistency"] == mode && status["strong"]["posture"] != "held";
                (is_ready && !self.world.ask(machine, "DBSIZE").starts_with('-')).then_some(())
            });
        }
    }

    fn write(&mut self, machine: &str) {
        for key in self.keys..self.keys + 8 {
            eventually("a write", || {
                (self.world.ask(machine, &format!("SET k{key} x")) == "+OK").then_some(())
            });
        }
        self.keys += 8;
    }

    fn await_keys(&self, machine: &str) {
        let keys: String = (0..self.keys).map(|key| format!(" k{key}")).collect();
        eventually(&format!("all keys at {machine}"), || {
            (self.world.ask(machine, &format!("EXISTS{keys}")) == format!(":{}", self.keys))
                .then_some(())
        });
    }

    fn await_agreement(&self) {
        MACHINES.iter().for_each(|machine| self.await_keys(machine));
        self.succeed("ada", "status --wait-converged 30s");
    }

    /// Kills the guest after it has acknowledged writes, and starts it again without a flag.
    fn kill_guest(&mut self, mode: &str) {
        self.world.signal("guest", "-KILL");
        self.world.lan.plug("guest", Some("lan"));
        self.write("bob");
        self.start("guest", &[]);
        self.await_ready(mode);
        self.await_agreement();
    }

    /// Every voter stores the known answers as it has computed them.
    fn run_scripts(&self) {
        let script = format!("return redis.call('set', KEYS[1], (function() {KNOWN}\nend)())");
        let answers: Vec<_> =
            KNOWN.lines().filter_map(|line| Some(line.split_once(" --> ")?.1)).collect();
        assert_eq!(self.redis("guest", &["EVAL", &script, "1", "known"]), "OK");
        self.await_agreement();
        assert_eq!(self.redis("guest", &["GET", "known"]), answers.join("\n"));
        assert_eq!(self.redis("guest", &["EVAL_RO", KNOWN, "0"]), answers.join("\n"));
    }

    /// Bob and the guest exchange their directories, and each restores the other's backup.
    fn move_data(&mut self, is_partitioned: bool) {
        let folder = self.world.folder.path().to_owned();
        for machine in ["bob", "guest"] {
            self.succeed(machine, &format!("backup ../{machine}.backup"));
        }
        for (machine, other) in [("bob", "guest"), ("guest", "bob")] {
            self.interrupt(machine);
            let restore = format!("restore ../{other}.backup");
            if !is_partitioned {
                self.succeed(machine, &format!("{restore} --data restored"));
            }
            self.start(machine, &["--data=restored"]);
            if is_partitioned {
                self.succeed(machine, &restore);
            }
            self.await_keys(machine);
            self.interrupt(machine);
        }
        for (from, to) in [("bob", "spare"), ("guest", "bob"), ("spare", "guest")] {
            fs::rename(folder.join(from), folder.join(to)).expect("a rename");
        }
        // Wine maps the secret's access list to mode 770, for which a Linux node asks for this.
        succeed(
            Command::new("chmod").arg("600").arg(folder.join("bob/quorumor-data/joined.secret")),
        );
        ["bob", "guest"].into_iter().for_each(|machine| self.start(machine, &[]));
        self.await_ready("strong");
        self.write("guest");
        self.await_agreement();
    }
}

fn mixed_cluster(guest: &[&str], layout: &[&str]) {
    let mut trial = Trial::form(guest, layout, &["--durability=always"]);
    trial.await_ready("eventual");
    if layout.is_empty() {
        assert_measured(&trial.run("guest", &format!("{COMPARE} 127.0.0.1:7402")), 3);
    } else {
        trial.succeed("guest", "shards --wait 50s");
    }
    let report: Value =
        serde_json::from_str(&trial.succeed("guest", "doctor --json")).expect("JSON");
    assert!(report.to_string().contains("'ada' is linked"), "{report:#}");
    MACHINES.into_iter().for_each(|machine| trial.write(machine));
    trial.await_agreement();

    // These writes are only on the guest's disk.
    trial.world.lan.plug("guest", None);
    trial.write("guest");
    trial.kill_guest("eventual");

    MACHINES.into_iter().for_each(|machine| trial.interrupt(machine));
    MACHINES.into_iter().for_each(|machine| trial.start(machine, &["--consistency=strong"]));
    trial.await_ready("strong");
    trial.write("guest");
    trial.run_scripts();
    trial.kill_guest("strong");
    trial.move_data(!layout.is_empty());
}

#[test]
fn a_replicated_cluster_forms_from_a_code() {
    mixed_cluster(&[PROGRAM], &[]);
}

#[test]
fn a_partitioned_cluster_forms_from_a_code() {
    mixed_cluster(&[PROGRAM], PARTITIONED);
}

#[test]
#[ignore = "needs a build for another platform: run `tests/platform`"]
fn a_node_of_another_platform_takes_part() {
    let [runner, program] =
        ["QUORUMOR_TEST_RUNNER", "QUORUMOR_TEST_FOREIGN"].map(|it| env::var(it).expect(it));
    let guest = [runner.as_str(), program.as_str()];
    for layout in [&[], PARTITIONED] {
        await_runner(&runner);
        mixed_cluster(&guest, layout);
    }
}

/// Wine's server opens the sockets of all its processes, so each network namespace needs a new one.
fn await_runner(runner: &str) {
    if runner == "wine" {
        succeed(Command::new("wineserver").arg("--wait"));
    }
}
