//! Commands about members that are down: the hint of `mode strong`, and `retire`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::Value;

use crate::common::fleet::{Fleet, command};
use crate::common::{NodeProcess, eventually, finish, quorumor, succeed};

/// The state in which `node` lists each member of this name.
pub(crate) fn states(node: &NodeProcess, name: &str) -> Vec<String> {
    let members: Vec<Value> =
        serde_json::from_str(&command(node, &["members", "--json"]).stdout).unwrap();
    let named = members.iter().filter(|member| member["name"] == name);
    named.map(|member| member["state"].as_str().unwrap().to_owned()).collect()
}

pub(crate) fn await_state(node: &NodeProcess, name: &str, state: &str) {
    eventually(&format!("{name} to be {state}"), || {
        let states = states(node, name);
        (!states.is_empty() && states.iter().all(|it| it == state)).then_some(())
    });
}

/// Lets members of these names join `node` and stops them. Returns their ids.
fn visit(node: &NodeProcess, names: &[&str]) -> Vec<String> {
    let mut visitors: Vec<_> =
        names.iter().map(|name| NodeProcess::start(name, &[node.listen])).collect();
    names.iter().for_each(|name| await_state(node, name, "up"));
    for visitor in &visitors {
        succeed(quorumor().args(["status", "--wait-converged=50s", &visitor.http.to_string()]));
    }
    let ids = visitors.iter().map(|it| it.status()["node"].as_str().unwrap().to_owned()).collect();
    visitors.iter_mut().for_each(NodeProcess::kill);
    names.iter().for_each(|name| await_state(node, name, "down"));
    ids
}

/// The command that a refused `mode strong` prints.
fn hint(node: &NodeProcess, arguments: &[&str]) -> String {
    let refused = command(node, &[&["mode", "strong"], arguments].concat());
    assert_eq!(refused.status.code(), Some(3), "{}", refused.stderr);
    let hint = refused.stderr.lines().last().unwrap().trim();
    assert!(hint.starts_with("quorumor mode strong --without "), "{}", refused.stderr);
    hint.to_owned()
}

/// Runs a printed command as a user who pastes it would.
fn paste(hint: &str) -> String {
    let script = format!("quorumor() {{ \"$0\" \"$@\"; }}; {hint}");
    succeed(Command::new("sh").args(["-c", &script]).arg(quorumor().get_program()))
}

#[test]
fn a_refused_switch_prints_the_command_that_works() {
    let node = NodeProcess::start("stays", &[]);
    let ids = visit(&node, &["ada", "bob", "it's $mine", "twin", "twin"]);
    let file = node.folder().join("my password's file");
    fs::write(&file, "secret").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();

    let hint =
        hint(&node, &["--without=bob", "--voters=1", "--password-file", file.to_str().unwrap()]);
    let mut twins = [&ids[3][..8], &ids[4][..8]];
    twins.sort_unstable();
    let members = format!("ada,bob,{},{}", &ids[2][..8], twins.join(","));
    let expected = format!("--without {members} --voters 1 --http {} --password-file=", node.http);
    assert!(hint.contains(&expected), "{hint}");
    let report = command(&node, &["mode", "strong", "--json"]).stdout;
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(report["outcome"], "unreachable");
    assert_eq!(report["without"][2]["name"], "it's $mine");
    assert_eq!(report["without"][2]["argument"], ids[2][..8]);

    assert!(paste(&hint).contains("strong mode is active"));
}

#[test]
fn a_partitioned_cluster_prints_it_too() {
    let mut fleet = Fleet::start(3, &["--shards=3", "--replicas=3"]);
    fleet.await_rest();
    fleet.nodes[2].kill();
    let node = &fleet.nodes[0];
    fleet.nodes[..2].iter().for_each(|node| await_state(node, "n2", "down"));
    assert!(hint(node, &["--dry-run"]).contains("--without n2 --dry-run"));
    assert!(paste(&hint(node, &[])).contains("active in every shard"));
}

#[test]
fn retire_takes_several_members_and_still_an_address() {
    let node = NodeProcess::start("stays", &[]);
    visit(&node, &["a", "b", "c", "d", "e", "f", "localhost"]);
    let address = node.http.to_string();
    let retire = |words: &[&str]| finish(quorumor().arg("retire").args(words));

    let one = retire(&["--json", "a", &node.http.port().to_string()]);
    assert_eq!(serde_json::from_str::<Value>(&one.stdout).unwrap()["state"], "retired");
    let three = retire(&["b,c", "d", &address]);
    assert!(three.status.success(), "{}", three.stderr);
    assert_eq!(three.stdout.matches("is retired").count(), 3, "{}", three.stdout);
    // The last word could be a host, but it names a member that is down.
    assert!(retire(&["e", "localhost", "--http", &address]).status.success());

    let partly = retire(&["--json", "nobody,stays,f", &address]);
    assert_eq!(partly.status.code(), Some(4), "{}", partly.stderr);
    let answers: Value = serde_json::from_str(&partly.stdout).unwrap();
    assert_eq!((&answers[0]["wanted"], &answers[2]["name"]), (&"nobody".into(), &"f".into()));
    for name in ["a", "b", "c", "d", "e", "f", "localhost"] {
        assert_eq!(states(&node, name), ["retired"], "{name}");
    }
    assert_eq!(retire(&[",", "--http", &address]).status.code(), Some(2));
    assert_eq!(retire(&["x&z", &address]).status.code(), Some(4));
}
