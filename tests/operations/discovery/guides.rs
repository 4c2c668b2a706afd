//! The commands of each guide from top to bottom, run by the README's [`Reader`].

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::readme::{MACHINES, Reader, Step, steps};
use crate::common::needs::require;
use crate::common::{PROGRAM, eventually, finish, input, succeed};

/// The guides that have a test below.
const GUIDES: [&str; 9] = [
    "install",
    "lan",
    "measuring",
    "consistency",
    "sharding",
    "dashboard",
    "teaching",
    "redis",
    "embedding",
];

/// Text in the commands that are not run here, and why. `tests/cluster/manual.rs` parses those of the program.
const NOT_RUN: [(&str, &str); 10] = [
    ("cargo install", "builds for minutes, and needs a registry"),
    ("debian/build.sh", "needs cargo-deb and a release build"),
    ("sudo apt install", "changes the machine"),
    ("sudo systemctl", "needs systemd"),
    ("cd examples/deploy", "belongs to the commands for Docker"),
    ("docker compose", "needs Docker"),
    ("--resp 7401", "needs the containers"),
    ("--resp 7421", "needs the containers"),
    ("compare lecture", "takes 10 minutes; `cli::lecture` runs it simulated"),
    ("--program node.py", "`cli::programs` runs it, with and without the guide's solution"),
];

/// Replacements that make a command fit a test.
const SMALLER: [(&str, &str); 4] = [
    ("compare failover", "compare failover --runs 1 --nodes 3 --profiles lan --writes 300"),
    ("4,16,64,256,1024", "4,16,64"),
    ("--nodes 100", "--nodes 30"),
    ("redis.example.org", "127.0.0.1"),
];

fn page(name: &str) -> String {
    fs::read_to_string(format!("{}/docs/{name}.md", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// A comparison that names no question gets one run with few writes. A baseline needs 100.
fn shortened(line: &str) -> String {
    let line = SMALLER.iter().fold(line.to_owned(), |line, (from, to)| line.replace(from, to));
    match line.strip_prefix("quorumor compare ") {
        None => line,
        Some(question) if !question.starts_with("--") => line,
        Some(flags) if flags.contains("--json") => line + " --runs 1 --writes 100",
        Some(_) => line + " --runs 1 --writes 10",
    }
}

/// A shell in a machine's folder, which is also its home. It finds the program on its `PATH`.
fn shell(reader: &Reader, machine: &str, line: &str) -> std::process::Command {
    let folder = reader.world.folder.path().join(machine);
    fs::create_dir_all(&folder).unwrap();
    let programs = Path::new(PROGRAM).parent().unwrap().display();
    let mut command = reader.world.on(machine, Path::new("bash"));
    command.args(["-c", &format!("PATH=\"{programs}:$PATH\"; {line}")]);
    command.env("HOME", &folder).current_dir(folder);
    command
}

/// Starts a program that goes on running, and waits until it has printed `text`.
fn start(reader: &mut Reader, machine: &str, line: &str, typed: &str, text: &str) {
    let mut command = shell(reader, machine, &format!("exec {line}"));
    reader.world.spawn(machine, command.stdin(input(typed)));
    reader.await_output(machine, text);
}

/// Runs the commands of a text, and returns what its client commands have printed.
fn follow(reader: &mut Reader, text: &str) -> String {
    let mut printed = String::new();
    for step in steps(text) {
        if step.line.starts_with('#') || NOT_RUN.iter().any(|it| step.line.contains(it.0)) {
            continue;
        }
        let line = &shortened(step.line);
        match Vec::from_iter(line.split_whitespace())[..] {
            ["quorumor", "facetwit", "--join", ..] => {
                let code = reader.world.code("server") + "\n";
                start(reader, "ada", line, &code, "7403");
            }
            ["quorumor", "facetwit", ..] => {
                reader.interrupt_all();
                start(reader, "server", line, "", "7403");
            }
            ["quorumor", "man", ..] | ["source" | "redis-cli", ..] => {
                printed += &succeed(&mut shell(reader, "server", line));
            }
            _ => printed += &reader.take(Step { line, ..step }),
        }
    }
    printed
}

fn on_lan() -> Reader {
    let mut reader = Reader::new();
    reader.plug_in(true);
    reader
}

fn has_written(reader: &Reader, file: &str) -> bool {
    reader.world.folder.path().join("server").join(file).exists()
}

#[test]
fn every_guide_is_followed_and_every_exception_is_needed() {
    let index = page("README");
    let table = index.split("\n## ").find(|it| it.starts_with("Guides")).unwrap();
    let links = table.lines().filter_map(|row| row.split_once("](")?.1.split_once(".md)"));
    assert_eq!(Vec::from_iter(links.map(|it| it.0)), GUIDES);
    // It has programs instead of commands, like those that `tests/cluster/examples.rs` runs.
    assert!(steps(&page("embedding")).is_empty());
    let all = GUIDES.map(page).concat();
    for (text, _) in NOT_RUN.iter().chain(&SMALLER) {
        assert!(steps(&all).iter().any(|step| step.line.contains(text)), "{text}");
    }
}

#[test]
fn installing() {
    let mut reader = Reader::new();
    follow(&mut reader, &page("install"));
    assert!(has_written(&reader, ".local/share/man/man1/quorumor-node.1"));
}

#[test]
fn lan_set_up() {
    let mut reader = on_lan();
    for machine in MACHINES {
        succeed(&mut shell(&reader, machine, "echo a long password >password.txt"));
        let file = reader.world.folder.path().join(machine).join("password.txt");
        fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
    }
    let page = page("lan");
    let (machines, terminals) = page.split_once("## Three nodes on one machine").unwrap();
    assert!(follow(&mut reader, machines).contains("bob"));
    assert!(reader.world.ask("bob", "GET up").starts_with("-NOAUTH"));
    drop(reader);
    follow(&mut Reader::new(), terminals);
}

#[test]
fn measuring() {
    let mut reader = Reader::new();
    follow(&mut reader, "```sh\nquorumor dev\n```");
    follow(&mut reader, &page("measuring"));
    for file in ["report.html", "cut.html", "ours.toml", "before.html", "before-vs-after.html"] {
        assert!(has_written(&reader, file), "{file}");
    }
}

#[test]
fn consistency_modes() {
    let mut reader = on_lan();
    follow(&mut reader, page("lan").split("\n## ").next().unwrap());
    follow(&mut reader, &page("consistency"));
    assert_eq!(reader.world.status("bob")["consistency"], "strong");
}

#[test]
fn sharding() {
    let printed = follow(&mut on_lan(), &page("sharding"));
    assert!(printed.contains("12 shards"), "{printed}");
}

#[test]
fn dashboard() {
    let printed = follow(&mut Reader::new(), &page("dashboard"));
    assert!(printed.contains("no link faults"), "{printed}");
}

#[test]
fn teaching() {
    let mut reader = on_lan();
    follow(&mut reader, &page("teaching"));
    eventually("a link", || (reader.world.peers("ada") == ["A"]).then_some(()));
}

#[test]
fn redis_applications() {
    require("redis-server");
    let mut reader = Reader::new();
    start(&mut reader, "server", "redis-server --save ''", "", "Ready to accept");
    assert!(finish(&mut shell(&reader, "server", "redis-cli set old four")).status.success());
    follow(&mut reader, &page("redis"));
    assert_eq!(reader.world.ask("server", "EXISTS greeting old"), ":2");
}
