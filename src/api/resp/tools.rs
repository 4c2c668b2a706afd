//! The administrative commands that Redis tools send: `CONFIG`, `ACL`, `SLOWLOG`, `LATENCY`, `MEMORY`,
//! `CLIENT TRACKING` and others.
//!
//! Quorumor lacks many of these features. Where Redis has a neutral reply (an empty list, the default user, tracking
//! off), this module sends it, so that tools keep working. A command whose reply would have to be invented is refused
//! as unsupported.

use std::time::{SystemTime, UNIX_EPOCH};

use super::command::{Command, Refusal, Verb, argument_excerpt};
use super::parse::{Arguments, integer};
use super::reply::Replies;
use super::settings::NOT_INT32;
use super::shared::Shared;
use super::{config, describe};
use crate::protocol::model::database::Database;
use crate::server::Status;

/// Answers an administrative command.
pub(super) fn answer(
    shared: &Shared,
    command: &Command,
    arguments: Arguments<'_>,
    replies: &mut Replies,
) {
    let rest = arguments.skip(2);
    match command.verb {
        Verb::ConfigGet => config::get(shared, rest, replies),
        Verb::ConfigSet => config::set(shared, rest, replies),
        Verb::ConfigResetstat => {
            shared.reset_counters();
            replies.ok();
        }
        Verb::ConfigRewrite => replies.error("ERR The server is running without a config file"),
        Verb::SlowlogGet => shared.slowlog.reply(arguments, replies),
        Verb::SlowlogLen => replies.count(shared.slowlog.length()),
        Verb::SlowlogReset => {
            shared.slowlog.reset();
            replies.ok();
        }
        Verb::LatencyReset => replies.integer(0),
        // `LatencyEmpty` is `LATENCY HISTORY` or `LATENCY LATEST`.
        Verb::ModuleList | Verb::LatencyEmpty => replies.array(0),
        Verb::LatencyHistogram => replies.map(0),
        Verb::LatencyDoctor => {
            replies.verbatim("Latency events are not recorded.\n");
        }
        Verb::LatencyGraph => {
            replies.error(format!(
                "ERR No samples available for event '{}'",
                argument_excerpt(rest.at(0))
            ));
        }
        Verb::AclCat => describe::reply_categories(rest, replies),
        Verb::AclList => {
            replies.array(1);
            // Unlike Redis, omit the password's hash, from which a weak password is easily recovered.
            let password = if shared.settings().password.is_some() { "" } else { "nopass " };
            replies.bulk(format!("user default on {password}~* &* +@all"));
        }
        Verb::AclUsers => {
            replies.array(1);
            replies.bulk("default");
        }
        Verb::AclWhoami => replies.bulk("default"),
        Verb::ClientTracking => reply_tracking(rest, replies),
        Verb::ClientTrackinginfo => {
            replies.map(3);
            replies.bulk("flags");
            replies.set(1);
            replies.bulk("off");
            replies.bulk("redirect");
            replies.integer(-1);
            replies.bulk("prefixes");
            replies.array(0);
        }
        Verb::ClientGetredir => replies.integer(-1),
        Verb::ClientPause => reply_pause(arguments, replies),
        Verb::ClientUnpause | Verb::MemoryPurge => replies.ok(),
        Verb::MemoryDoctor => replies.verbatim(&memory_doctor_text(&shared.node().status())),
        // Redis sends this text when it has no statistics for its allocator.
        Verb::MemoryMallocStats => replies.bulk("Stats not supported for the current allocator"),
        Verb::MemoryStats => reply_memory_stats(&shared.node().status(), replies),
        Verb::Time => reply_time(replies),
        Verb::Swapdb => reply_swapdb(arguments, replies),
        // The only remaining verb is the `HELP` subcommand of a container such as `CLIENT`.
        _ => describe::reply_help(command.container(), replies),
    }
}

/// `TIME`.
fn reply_time(replies: &mut Replies) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    replies.array(2);
    replies.bulk_integer(now.as_secs());
    replies.bulk_integer(u64::from(now.subsec_micros()));
}

/// `CLIENT PAUSE timeout [WRITE|ALL]`. Only a timeout of 0 is accepted.
fn reply_pause(arguments: Arguments<'_>, replies: &mut Replies) {
    let rest = arguments.skip(2);
    match (rest.len(), rest.at(1).to_ascii_lowercase().as_slice()) {
        (1, _) | (2, b"write" | b"all") => {}
        (2, _) => return replies.error("ERR CLIENT PAUSE mode must be WRITE or ALL"),
        // `Surplus` is the error for too many arguments.
        _ => return Refusal::Surplus.write(arguments, replies),
    }
    match integer(rest.at(0)) {
        None => replies.error("ERR timeout is not an integer or out of range"),
        Some(..0) => replies.error("ERR timeout is negative"),
        Some(0) => replies.ok(),
        Some(_) => replies.error(
            "ERR 'CLIENT PAUSE' is not supported by Quorumor: it would pause only this node. A \
             mode switch holds requests on all nodes automatically; to take a node out of \
             service, stop it",
        ),
    }
}

/// `MEMORY DOCTOR`.
fn memory_doctor_text(status: &Status) -> String {
    let bytes = status.memory_bytes;
    let caveat =
        "this counts keys, values and their metadata, and is not measured at the allocator";
    match status.memory_bytes_max {
        None => format!("{bytes} bytes, without a limit: {caveat}.\n"),
        // Warn from 90% of the limit on.
        Some(max) if bytes >= max - max / 10 => format!(
            "{bytes} bytes of {max}: {caveat}. At the limit, writes are refused with OOM: delete \
             keys, or raise maxmemory on every node.\n"
        ),
        Some(max) => format!("{bytes} bytes of {max}: {caveat}.\n"),
    }
}

/// `MEMORY STATS`: the subset of Redis' fields that Quorumor tracks.
fn reply_memory_stats(status: &Status, replies: &mut Replies) {
    let per_key = status.memory_bytes.checked_div(status.keys).unwrap_or(0);
    let fields = [
        ("total.allocated", status.memory_bytes),
        ("keys.count", status.keys),
        ("keys.bytes-per-key", per_key),
        ("dataset.bytes", status.memory_bytes),
    ];
    replies.map(fields.len());
    for (name, value) in fields {
        replies.bulk(name);
        replies.count(value);
    }
}

/// `CLIENT TRACKING ON|OFF`. `ON` is refused, because no invalidation messages are sent.
fn reply_tracking(rest: Arguments<'_>, replies: &mut Replies) {
    match rest.at(0).to_ascii_lowercase().as_slice() {
        b"off" => replies.ok(),
        b"on" => replies.error(
            "ERR 'CLIENT TRACKING' is not supported yet by Quorumor: it sends no invalidation \
             messages, so turn off client-side caching",
        ),
        _ => replies.error("ERR syntax error"),
    }
}

/// Parses a database index, or returns the error for the client.
pub(super) fn parse_database(index: &[u8]) -> Result<Database, &'static str> {
    match integer(index) {
        Some(index) if i32::try_from(index).is_err() => Err(NOT_INT32),
        Some(index) => Database::try_from(index).map_err(|_| "ERR DB index is out of range"),
        None => Err("ERR value is not an integer or out of range"),
    }
}

/// `SWAPDB index index`. Only equal indexes are accepted, because a real swap would have to rewrite every key of both
/// databases.
fn reply_swapdb(arguments: Arguments<'_>, replies: &mut Replies) {
    match (integer(arguments.at(1)), integer(arguments.at(2))) {
        (None, _) => replies.error("ERR invalid first DB index"),
        (_, None) => replies.error("ERR invalid second DB index"),
        _ => match (parse_database(arguments.at(1)), parse_database(arguments.at(2))) {
            (Ok(one), Ok(other)) if one == other => replies.ok(),
            (Ok(_), Ok(_)) => replies.error("ERR 'SWAPDB' is not supported by Quorumor: move keys with MOVE, or SELECT the other database"),
            (Err(text), _) | (_, Err(text)) => replies.error(text),
        },
    }
}
