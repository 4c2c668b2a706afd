//! Six peers that share only a secret, each in a network namespace, while two are switched off.
//!
//! This needs root, `ip` and `redis-cli`.

use std::process::Command;

use serde_json::Value;

use super::attach::{COMPARE, assert_measured};
use crate::common::needs::{privileged, require, tool};
use crate::common::{
    Finished, Launch, NodeProcess, PROGRAM, eventually, finish, quorumor, succeed,
};

const NAMES: [&str; 6] = ["ada", "bob", "cyd", "dan", "eve", "fay"];

/// A namespace for each of [`NAMES`], joined by a bridge in one more. They are deleted on drop.
struct Lan;

impl Lan {
    fn new() -> Self {
        privileged(tool("ip").args(["netns", "add", &namespace("switch")]));
        let lan = Self;
        ip("switch", "link add lan up type bridge forward_delay 0");
        for (number, name) in (1..).zip(NAMES) {
            succeed(Command::new("ip").args(["netns", "add", &namespace(name)]));
            let (own, cable) =
                (namespace(name), format!("link add {name} up master lan type veth"));
            ip("switch", &format!("{cable} peer name eth0 netns {own}"));
            ip(name, &format!("addr add 10.77.0.{number}/24 dev eth0"));
            ip(name, "link set eth0 up");
            ip(name, "link set lo up");
        }
        lan
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for name in NAMES.into_iter().chain(["switch"]) {
            // It may not have been made.
            let _ = Command::new("ip").args(["netns", "del", &namespace(name)]).output();
        }
    }
}

fn namespace(name: &str) -> String {
    format!("quorumor-lan-{}-{name}", std::process::id())
}

fn ip(name: &str, command: &str) {
    succeed(Command::new("ip").args(["-n", &namespace(name)]).args(command.split(' ')));
}

/// Runs a program on the node's machine, with default settings.
fn run(node: &NodeProcess, program: &str, arguments: &str) -> Finished {
    let mut command = Command::new("ip");
    for (name, _) in quorumor().get_envs() {
        command.env_remove(name);
    }
    command.args(["netns", "exec", &namespace(node.name()), program]);
    finish(command.args(arguments.split(' ')))
}

fn status(node: &NodeProcess) -> Value {
    serde_json::from_str(&run(node, PROGRAM, "status --json").stdout).expect("JSON")
}

fn await_reply(node: &NodeProcess, command: &str, reply: &str) {
    eventually(&format!("{reply} to {command} at {}", node.name()), || {
        let done = run(node, "redis-cli", &format!("-p 7401 {command}"));
        (done.stdout.trim_end() == reply).then_some(())
    });
}

/// Waits until these nodes are linked only with each other and in `mode`.
fn await_cluster(nodes: &[NodeProcess], mode: &str) {
    for node in nodes {
        eventually(&format!("{} nodes in {mode} mode at {}", nodes.len(), node.name()), || {
            let status = status(node);
            let serves = status["consistency"] == mode && status["strong"]["posture"] != "held";
            (serves && status["peers"].as_array()?.len() == nodes.len() - 1).then_some(())
        });
    }
}

/// Each node writes a key that is named after `step`, and all nodes get all of these.
fn write_everywhere(nodes: &[NodeProcess], step: &str, keys: &mut Vec<String>) {
    for node in nodes {
        let key = format!("{step}:{}", node.name());
        await_reply(node, &format!("SET {key} {key}"), "OK");
        keys.push(key);
    }
    for node in nodes {
        await_reply(node, &format!("MGET {}", keys.join(" ")), &keys.join("\n"));
    }
}

/// Compares both modes through the first node, and returns the report's notes.
fn compare(nodes: &[NodeProcess]) -> String {
    let notes = assert_measured(&run(&nodes[0], PROGRAM, &format!("{COMPARE} 7402")), nodes.len());
    await_cluster(nodes, "eventual");
    notes
}

/// The other four are compared, toggled by flag both ways and compared again. Nothing is lost, not even
/// a write that only one of the two holds.
#[test]
fn two_of_six_peers_are_switched_off_and_return() {
    require("redis-cli");
    let _lan = Lan::new();
    let folder = tempfile::tempdir().expect("a temporary folder");
    let secret = folder.path().join("secret");
    succeed(quorumor().arg("keygen").arg(&secret));
    let mut nodes = NAMES.map(|name| {
        let through = ["ip", "netns", "exec", &namespace(name)].map(str::to_owned).to_vec();
        let arguments = vec![format!("--secret-file={}", secret.display())];
        NodeProcess::launch(Launch { name: name.into(), through, arguments, ..Launch::default() })
    });
    let mut keys = Vec::new();
    await_cluster(&nodes, "eventual");
    write_everywhere(&nodes, "before", &mut keys);

    let [present @ .., eve, fay] = &mut nodes;
    ip("switch", "link set fay nomaster");
    await_reply(fay, "SET lone lone", "OK");
    eve.kill();
    await_cluster(std::slice::from_ref(fay), "eventual");
    fay.end();
    ip("switch", "link set fay master lan");
    await_cluster(present, "eventual");

    let notes = compare(present);
    let quoted = crate::common::quoted("docs/attach.md", "## Members that are switched off");
    assert!(quoted.lines().all(|line| notes.contains(line)), "{notes}");
    for mode in ["strong", "eventual"] {
        for node in &mut *present {
            node.end();
            node.start_again(&["--consistency", mode]);
        }
        await_cluster(present, mode);
        write_everywhere(present, mode, &mut keys);
    }
    compare(present);

    eve.start_again(&[]);
    fay.start_again(&[]);
    await_cluster(&nodes, "eventual");
    write_everywhere(&nodes, "after", &mut keys);
    for node in &nodes {
        await_reply(node, "GET lone", "lone");
        await_reply(node, "DBSIZE", &(keys.len() + 1).to_string());
    }
}
