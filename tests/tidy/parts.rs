//! The parts inside `protocol/`, `server/`, `api/resp/` and `lab/`: which may import which.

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
    "cluster",
];

/// The parts of `api/resp/`, lowest first, in the groups of its `mod.rs`.
const RESP: &[&str] = &[
    // Requests and replies.
    "buffers",
    "read_ahead",
    "parse",
    "reply",
    "alternatives",
    "command",
    "describe",
    "redact",
    "write_id",
    // Settings.
    "settings",
    "thresholds",
    "notify",
    "tls",
    // A listener's state.
    "stats",
    "rate",
    "completions",
    "threads",
    "clients",
    "interrupt",
    "slowlog",
    "monitor",
    "pubsub",
    "outbox",
    "waiting",
    "shared",
    // Commands that need no session.
    "loading",
    "keys",
    "scripts",
    "info",
    "config",
    "tools",
    "pubsub_query",
    "watch",
    "cluster",
    "sentinel",
    "failover",
    // One client.
    "timing",
    "recorder",
    "reply_window",
    "session",
    // Sockets.
    "retry",
    "outgoing",
    "connection",
    "event_loop",
    "listener",
];

/// The parts of `lab/`, lowest first.
const LAB: &[&str] =
    &["error", "format", "table", "plan", "results", "run", "summary", "questions", "output"];

/// The product's files below a folder.
fn product_files(folder: &str) -> Vec<String> {
    let is_test = |file: &String| file.ends_with("tests.rs");
    files(folder, ".rs").into_iter().filter(|file| !is_test(file)).collect()
}

/// A part imports only parts before it, and by their own paths: the re-exports in the folder's `mod.rs` would hide
/// the direction. Tests may import anything.
fn import_downward(folder: &str, parts: &[&str], file: &str, text: &str) -> Vec<String> {
    let (parent, modules) = (modules_of(folder), modules_of(file));
    let Some(part) = modules.get(parent.len()) else { return Vec::new() };
    let rank = |name: &str| parts.iter().position(|part| *part == name);
    let Some(own) = rank(part) else { return vec![format!("{file}: {part} is no known part")] };
    let judge = |path: &source::Path| {
        let names = from_root(file, path).filter(|names| names.starts_with(&parent))?;
        let target = names.get(parent.len())?;
        let line = path.line;
        let fine = rank(target).is_some_and(|rank| rank <= own);
        (!fine).then(|| format!("{file}:{line}: {part} may not import {target}"))
    };
    paths(&without_tests(&code(text))).iter().filter_map(judge).collect()
}

fn assert_order(folder: &str, parts: &[&str]) {
    none(judge(&product_files(folder), |file, text| import_downward(folder, parts, file, text)));
}

#[test]
fn protocol_parts_import_downward_only() {
    assert_order("src/protocol", PROTOCOL);
}

#[test]
fn server_parts_import_downward_only() {
    assert_order("src/server", SERVER);
}

#[test]
fn resp_parts_import_downward_only() {
    assert_order("src/api/resp", RESP);
}

#[test]
fn lab_stages_import_downward_only() {
    assert_order("src/lab", LAB);
}

#[test]
fn an_upward_import_in_the_protocol_is_seen() {
    let complaints =
        |text| import_downward("src/protocol", PROTOCOL, "src/protocol/store/cells.rs", text).len();
    for text in [
        "use crate::protocol::gossip::Gossip;",
        "use super::super::shard::Shard;",
        "use crate::protocol::cell::Key;",
    ] {
        assert_eq!(complaints(text), 1, "{text}");
    }
    assert_eq!(complaints("use crate::protocol::model::cell::Key; use super::entry;"), 0);
    assert_eq!(complaints("#[cfg(test)]\nmod tests { use crate::protocol::shard::Shard; }"), 0);
    assert_eq!(import_downward("src/protocol", PROTOCOL, "src/protocol/other.rs", "").len(), 1);
}

#[test]
fn an_upward_import_in_the_server_is_seen() {
    let complaints =
        |text| import_downward("src/server", SERVER, "src/server/replica/mod.rs", text).len();
    for text in ["use crate::server::Node;", "use super::admin::Admin;", "use super::*;"] {
        assert_eq!(complaints(text), 1, "{text}");
    }
    assert_eq!(complaints("use super::host::Host; use crate::protocol::shard::Shard;"), 0);
}

#[test]
fn an_upward_import_in_resp_is_seen() {
    let complaints =
        |text| import_downward("src/api/resp", RESP, "src/api/resp/pubsub.rs", text).len();
    for text in [
        "use super::shared::Shared;",
        "use crate::api::resp::session::Session;",
        "use super::{parse, outbox};",
    ] {
        assert_eq!(complaints(text), 1, "{text}");
    }
    assert_eq!(complaints("use super::reply::Replies; use crate::server::Node;"), 0);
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
