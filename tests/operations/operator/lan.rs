//! Six peers that share only a secret, each in a network namespace, while two are switched off.
//!
//! This needs root, `ip` and `redis-cli`.

use serde_json::Value;

use super::attach::{COMPARE, assert_measured};
use crate::common::lan::Lan;
use crate::common::needs::require;
use crate::common::{
    Finished, Launch, NodeProcess, PROGRAM, eventually, finish, quorumor, succeed,
};

const NAMES: [&str; 6] = ["ada", "bob", "cyd", "dan", "eve", "fay"];

/// Runs a program on the node's machine, with default settings.
fn run(node: &NodeProcess, program: &str, arguments: &str) -> Finished {
    finish(node.command_beside(program).args(arguments.split(' ')))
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
    let mut lan = Lan::new(&["lan"]);
    for (number, name) in (1..).zip(NAMES) {
        lan.add_machine(name, &[("lan", &format!("10.77.0.{number}/24"))]);
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let secret = folder.path().join("secret");
    succeed(quorumor().arg("keygen").arg(&secret));
    let mut nodes = NAMES.map(|name| {
        let through = ["ip", "netns", "exec", &lan.namespace(name)].map(str::to_owned).to_vec();
        let arguments = vec![format!("--secret-file={}", secret.display())];
        NodeProcess::launch(Launch { name: name.into(), through, arguments, ..Launch::default() })
    });
    let mut keys = Vec::new();
    await_cluster(&nodes, "eventual");
    write_everywhere(&nodes, "before", &mut keys);

    let [present @ .., eve, fay] = &mut nodes;
    lan.plug("fay", None);
    await_reply(fay, "SET lone lone", "OK");
    eve.kill();
    await_cluster(std::slice::from_ref(fay), "eventual");
    fay.end();
    lan.plug("fay", Some("lan"));
    await_cluster(present, "eventual");

    let notes = compare(present);
    let quoted = crate::common::quoted("docs/compare.md", "## Members that are switched off");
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
