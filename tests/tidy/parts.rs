//! The parts inside `protocol/`, `server/` and `lab/`: which may import which.

use crate::source::{self, code, paths, without_tests};
use crate::{files, from_root, judge, modules_of, none};

/// The parts of `protocol/`, lowest first.
const PROTOCOL: &[&str] = &[
    "model",
    "profile",
    "membership",
    "store",
    "command",
    "order",
    "wire",
    "transfer",
    "state",
    "gossip",
    "lifecycle",
    "write",
    "strong",
    "shard",
    "cluster",
    "diagnosis",
];

/// The parts of `server/`, lowest first.
const SERVER: &[&str] = &[
    "config",
    "rpc",
    "host",
    "replica",
    "placement",
    "requests",
    "admin",
    "watch",
    "redis",
    "measure",
    "node",
    "compat",
    "cluster",
];

/// The parts of `lab/`, lowest first.
const LAB: &[&str] =
    &["error", "format", "table", "plan", "results", "run", "summary", "questions", "output"];

/// The product's files below a folder.
fn product_files(folder: &str) -> Vec<String> {
    let is_test = |file: &String| file.ends_with("tests.rs");
    files(folder, ".rs").into_iter().filter(|file| !is_test(file)).collect()
}

/// A part imports only parts before it, and by their own paths: the re-exports in the layer's `mod.rs` would hide
/// the direction. Tests may import anything.
fn import_downward(parts: &[&str], file: &str, text: &str) -> Vec<String> {
    let modules = modules_of(file);
    let [layer, part, ..] = modules.as_slice() else { return Vec::new() };
    let rank = |name: &str| parts.iter().position(|part| *part == name);
    let Some(own) = rank(part) else { return vec![format!("{file}: {part} is no known part")] };
    let judge = |path: &source::Path| {
        let names = from_root(file, path).filter(|names| names.first() == Some(layer))?;
        let target = names.get(1)?;
        let line = path.line;
        let fine = rank(target).is_some_and(|rank| rank <= own);
        (!fine).then(|| format!("{file}:{line}: {part} may not import {target}"))
    };
    paths(&without_tests(&code(text))).iter().filter_map(judge).collect()
}

#[test]
fn protocol_parts_import_downward_only() {
    none(judge(&product_files("src/protocol"), |file, text| import_downward(PROTOCOL, file, text)));
}

#[test]
fn server_parts_import_downward_only() {
    none(judge(&product_files("src/server"), |file, text| import_downward(SERVER, file, text)));
}

#[test]
fn lab_stages_import_downward_only() {
    none(judge(&product_files("src/lab"), |file, text| import_downward(LAB, file, text)));
}

#[test]
fn an_upward_import_in_the_protocol_is_seen() {
    let complaints = |text| import_downward(PROTOCOL, "src/protocol/store/cells.rs", text).len();
    for text in [
        "use crate::protocol::gossip::Gossip;",
        "use super::super::shard::Shard;",
        "use crate::protocol::cell::Key;",
    ] {
        assert_eq!(complaints(text), 1, "{text}");
    }
    assert_eq!(complaints("use crate::protocol::model::cell::Key; use super::entry;"), 0);
    assert_eq!(complaints("#[cfg(test)]\nmod tests { use crate::protocol::shard::Shard; }"), 0);
    assert_eq!(import_downward(PROTOCOL, "src/protocol/other.rs", "").len(), 1);
}

#[test]
fn an_upward_import_in_the_server_is_seen() {
    let complaints = |text| import_downward(SERVER, "src/server/replica/mod.rs", text).len();
    for text in ["use crate::server::Node;", "use super::admin::Admin;", "use super::*;"] {
        assert_eq!(complaints(text), 1, "{text}");
    }
    assert_eq!(complaints("use super::host::Host; use crate::protocol::shard::Shard;"), 0);
}

/// The lines that assign a field of a `HardState` other than its ledger.
fn hard_state_assignments(file: &str, text: &str) -> Vec<String> {
    let assigns = |line: &&str| {
        let target = line.split(" = ").next().filter(|it| it.len() < line.len());
        let target = target.or_else(|| line.split_once(" |= ").map(|(it, _)| it));
        target.is_some_and(|it| {
            !it.contains("let ")
                && it.split("hard_state.").skip(1).any(|it| !it.starts_with("ledger"))
        })
    };
    let code = without_tests(&code(text));
    code.lines().filter(assigns).map(|line| format!("{file}: {}", line.trim())).collect()
}

#[test]
fn a_hard_state_changes_by_its_own_methods() {
    none(judge(&product_files("src/protocol"), hard_state_assignments));
    let text =
        "cx.hard_state.voter = None;\nhard_state.left_out |= a;\nhard_state.ledger.slot = 1;";
    assert_eq!(hard_state_assignments("", text).len(), 2);
}
