//! `INFO`: facts and counters, under the section and field names that Redis tools parse.
//!
//! `redis_version` is the Redis version that this listener emulates, because clients use it to choose commands;
//! `server_name` and `quorumor_version` identify the actual server. Fields that do not apply are omitted rather than
//! reported as zero, except for the few that client libraries and redis-cli require, such as `loading`. The sections
//! `Gossip` and `Log` are specific to Quorumor.

use std::fmt::{Display, Write};
use std::time::Instant;

use super::clients::ClientHandle;
use super::parse::Arguments;
use super::shared::{Shared, is_partitioned_node};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::config::Durability;
use crate::server::replica::list::KeyCounts;
use crate::server::{Node, Status};
use crate::system;
use crate::text::printable;

/// The version of Redis whose texts and commands this listener follows.
pub(super) const REDIS_VERSION: &str = "7.0.15";

/// The names of the sections, in their order.
const SECTIONS: [&str; 13] = [
    "server",
    "clients",
    "memory",
    "persistence",
    "stats",
    "replication",
    "cpu",
    "commandstats",
    "errorstats",
    "cluster",
    "keyspace",
    "gossip",
    "log",
];

/// Returns the text for `INFO [section ...]`; `wanted` are the section names.
pub(super) fn text(shared: &Shared, handle: &ClientHandle, wanted: Arguments<'_>) -> String {
    let is_named =
        |section: &str| wanted.iter().any(|name| section.as_bytes().eq_ignore_ascii_case(name));
    let wants_everything = is_named("all") || is_named("everything");
    let wants_default = wanted.is_empty() || is_named("default");
    let is_requested = |section: &str| {
        wants_everything || is_named(section) || (wants_default && section != "commandstats")
    };
    let status = shared.node().status();
    let is_partitioned = is_partitioned_node(shared);
    let mut lines = Lines::default();
    for section in SECTIONS.into_iter().filter(|section| is_requested(section)) {
        lines.section(section);
        match section {
            "server" => write_server(&mut lines, shared, &status),
            "clients" => write_clients(&mut lines, shared),
            "memory" => write_memory(&mut lines, shared, &status),
            "persistence" => write_persistence(&mut lines, shared),
            "stats" => write_stats(&mut lines, shared, &status),
            "replication" => write_replication(&mut lines, &status),
            "cpu" => write_cpu(&mut lines),
            "commandstats" => lines.extend(shared.threads.stats().command_lines()),
            "errorstats" => lines.extend(shared.threads.stats().error_lines()),
            // Cluster-aware clients check this field before they use the Redis Cluster commands.
            "cluster" => lines.line("cluster_enabled", u8::from(is_partitioned)),
            "keyspace" => write_keyspace(&mut lines, shared),
            "gossip" => write_gossip(&mut lines, &status),
            // The remaining section is `log`. A partitioned cluster has a log per shard, which `quorumor shards` shows.
            _ if is_partitioned => write_mode(&mut lines, handle, mode_name(shared.node())),
            _ => write_log(&mut lines, handle, &status),
        }
    }
    lines.text
}

/// Returns `cluster` if clients may treat this node as part of a Redis Cluster, otherwise `standalone`.
pub(super) fn redis_mode(shared: &Shared) -> &'static str {
    if is_partitioned_node(shared) { "cluster" } else { "standalone" }
}

/// Percent-encodes the separators at which clients split a value into fields.
fn escaped(name: &str) -> String {
    printable(name).replace(',', "%2C").replace('=', "%3D")
}

/// Formats a byte count as in Redis' `*_human` fields.
fn human_bytes(bytes: u64) -> String {
    let units = [("G", 30), ("M", 20), ("K", 10)];
    match units.into_iter().find(|(_, bits)| bytes >> bits > 0) {
        Some((unit, bits)) => format!("{:.2}{unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes}B"),
    }
}

/// Text in the form `name:value`, with a heading for each section.
#[derive(Default)]
struct Lines {
    text: String,
}

impl Lines {
    fn section(&mut self, name: &str) {
        if !self.text.is_empty() {
            self.text.push_str("\r\n");
        }
        self.text.push_str("# ");
        // Headings are capitalized, except that `CPU` is all upper case.
        let (first, rest) = name.split_at(if name == "cpu" { name.len() } else { 1 });
        self.text.push_str(&first.to_ascii_uppercase());
        self.text.push_str(rest);
        self.text.push_str("\r\n");
    }

    fn extend(&mut self, lines: impl IntoIterator<Item = (String, String)>) {
        lines.into_iter().for_each(|(name, value)| self.line(&name, value));
    }

    fn line(&mut self, name: &str, value: impl Display) {
        // Writing to a string cannot fail.
        let _ = write!(self.text, "{name}:{value}\r\n");
    }
}

fn write_server(lines: &mut Lines, shared: &Shared, status: &Status) {
    let uptime = status.uptime_seconds.trunc();
    lines.line("redis_version", REDIS_VERSION);
    lines.line("server_name", "quorumor");
    lines.line("quorumor_version", env!("CARGO_PKG_VERSION"));
    lines.line("redis_mode", redis_mode(shared));
    lines.line("os", system::platform());
    lines.line("arch_bits", usize::BITS);
    lines.line("process_id", std::process::id());
    lines.line("run_id", &status.node);
    lines.line("tcp_port", shared.address().port());
    lines.line("threads", shared.threads.serving().len());
    lines.line("uptime_in_seconds", uptime);
    lines.line("uptime_in_days", (uptime / 86_400.0).trunc());
}

fn write_clients(lines: &mut Lines, shared: &Shared) {
    lines.line("connected_clients", shared.clients().count());
    lines.line("maxclients", shared.clients_max());
    lines.line("blocked_clients", shared.clients().blocked());
}

fn write_memory(lines: &mut Lines, shared: &Shared, status: &Status) {
    let limit = status.memory_bytes_max.unwrap_or(0);
    lines.line("used_memory", status.memory_bytes);
    lines.line("used_memory_human", human_bytes(status.memory_bytes as u64));
    if let Some(memory) = system::usage() {
        lines.line("used_memory_rss", memory.resident_bytes);
        lines.line("used_memory_rss_human", human_bytes(memory.resident_bytes));
        lines.line("used_memory_peak", memory.resident_bytes_max);
        lines.line("used_memory_peak_human", human_bytes(memory.resident_bytes_max));
    }
    lines.line("maxmemory", limit);
    lines.line("maxmemory_human", human_bytes(limit as u64));
    lines.line("maxmemory_policy", shared.node().host().memory.budget().policy);
    lines.line("number_of_cached_scripts", shared.node().redis().scripts.count());
}

fn write_persistence(lines: &mut Lines, shared: &Shared) {
    // A partitioned node always reports 0, because it forwards requests while its own replicas catch up.
    lines.line("loading", u8::from(shared.node().router().state().is_behind()));
    lines.line("aof_enabled", u8::from(shared.node().durability() != Durability::None));
}

fn write_stats(lines: &mut Lines, shared: &Shared, status: &Status) {
    let counters = shared.counters();
    lines.line("total_connections_received", counters.connections);
    lines.line("total_commands_processed", counters.commands);
    lines.line(
        "instantaneous_ops_per_sec",
        shared.command_rate.per_second(Instant::now(), counters.commands),
    );
    lines.line("rejected_connections", counters.rejected);
    lines.line("protocol_errors", counters.protocol_errors);
    lines.line("authentication_failures", counters.authentication_failures);
    lines.line("expired_keys", status.counters.keys_expired);
    lines.line("evicted_keys", shared.node().evictor().evicted_count());
    lines.line("keyspace_hits", shared.threads.sum(|it| &it.hits));
    lines.line("keyspace_misses", shared.threads.sum(|it| &it.misses));
    lines.line("total_error_replies", shared.threads.sum(|it| &it.error_replies));
}

fn write_cpu(lines: &mut Lines) {
    if let Some(usage) = system::usage() {
        lines.line("used_cpu_sys", format_args!("{:.6}", usage.system_time.as_secs_f64()));
        lines.line("used_cpu_user", format_args!("{:.6}", usage.user_time.as_secs_f64()));
    }
}

fn write_replication(lines: &mut Lines, status: &Status) {
    lines.line("role", "master");
    lines.line("connected_slaves", status.peers.len());
    lines.line("consistency", &status.consistency);
}

fn write_keyspace(lines: &mut Lines, shared: &Shared) {
    for (database, KeyCounts { keys, expiring, ttl_milliseconds }) in
        shared.node().replicas().keys_by_database().into_iter().enumerate()
    {
        if keys > 0 {
            let average_ttl = ttl_milliseconds / expiring.max(1) as u128;
            lines.line(
                &format!("db{database}"),
                format_args!("keys={keys},expires={expiring},avg_ttl={average_ttl}"),
            );
        }
    }
}

/// Writes the consistency mode, and the guarantee that this connection's reads have in it.
fn write_mode(lines: &mut Lines, handle: &ClientHandle, mode: &str) {
    lines.line("mode", mode);
    // `reads` describes this connection. Local reads may return older data than other clients have seen.
    let has_local_reads = handle.reads_locally() || mode != "strong";
    lines.line("reads", if has_local_reads { "local" } else { "linearizable" });
}

/// Writes the section on the replicated log and the mode.
fn write_log(lines: &mut Lines, handle: &ClientHandle, status: &Status) {
    let strong = &status.strong;
    write_mode(lines, handle, &strong.mode);
    lines.line("epoch", strong.epoch);
    lines.line("posture", strong.posture);
    lines.line("switching", u8::from(strong.switching));
    lines.line("primary", strong.primary.as_deref().unwrap_or(""));
    // A non-voter has no `applied`. It applies no log slots, and only receives the cells that they wrote.
    if let Some(applied) = strong.applied {
        lines.line("applied", applied);
    }
    lines.line("committed", strong.committed);
    // `applied` and `committed` count log slots. `written` counts the cells that the log has written in the last strong
    // epoch, and `held` those of them that this node has received without a gap.
    lines.line("written", strong.written);
    lines.line("held", strong.held);
    lines.line("orphans", strong.orphans);
    for (index, voter) in strong.voters.iter().enumerate() {
        let state = match (voter.up, voter.joins) {
            (false, _) => "down",
            (true, true) => "joining",
            (true, false) => "up",
        };
        let behind = voter.behind.map_or_else(|| "?".to_owned(), |behind| behind.to_string());
        let value = format!(
            "node={},name={},state={state},behind={behind}",
            voter.node,
            escaped(&voter.name)
        );
        lines.line(&format!("voter{index}"), value);
    }
}

fn write_gossip(lines: &mut Lines, status: &Status) {
    lines.line("name", escaped(&status.name));
    lines.line("cluster", escaped(&status.cluster));
    lines.line("strategy", &status.strategy);
    lines.line("peers", status.peers.len());
    for (index, peer) in status.peers.iter().enumerate() {
        let behind = peer.behind_writes.map_or_else(|| "?".to_owned(), |writes| writes.to_string());
        let seconds = peer.behind_seconds.unwrap_or_default();
        let value = format!(
            "node={},name={},behind={behind},seconds={seconds:.1}",
            peer.node,
            escaped(&peer.name)
        );
        lines.line(&format!("peer{index}"), value);
    }
    lines.line("cells", status.cells);
    lines.line("writes_local", status.counters.writes_local);
    lines.line("writes_remote", status.counters.writes_remote);
    lines.line("writes_repeated", status.counters.writes_repeated);
    lines.line("conflicts", status.counters.conflicts);
    lines.line("rounds_opened", status.counters.rounds_opened);
    lines.line("rounds_equal", status.counters.rounds_equal);
    lines.line("deltas_filled", status.counters.deltas_filled);
    lines.line("deltas_given_up", status.counters.deltas_given_up);
    lines.line("damage", status.counters.damage);
    lines.line("messages_refused", status.counters.messages_refused);
    lines.line("quarantined", status.counters.quarantined);
}

/// Returns the name of the consistency mode, or `mixed` while the shards are in different modes.
pub(super) fn mode_name(node: &Node) -> &'static str {
    match node.router().common_mode() {
        Some(Mode::Eventual) => "eventual",
        Some(Mode::Strong) => "strong",
        None => "mixed",
    }
}
