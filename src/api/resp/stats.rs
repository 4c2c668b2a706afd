//! The counters behind `INFO commandstats`, `errorstats`, `keyspace_hits` and `keyspace_misses`.
//!
//! Each event loop has its own counters, so an increment is a plain load and store. Hits and misses are derived from
//! the encoded replies, which works the same for local, replicated and forwarded reads.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::command::{Command, Flags};
use super::parse::integer;
use crate::lock::Mutex;
use crate::protocol::command::parse::SUPPORTED;

/// How many error codes are counted separately; scripts can invent any number.
const ERROR_CODES_MAX: usize = 128;

/// The first word of an error counts as its code only up to this length.
const ERROR_CODE_BYTES_MAX: usize = 32;

/// A counter that only one thread increments, but that any thread may reset. A reset only records the total, because
/// zeroing it would race with the non-atomic increment.
#[derive(Debug, Default)]
pub(super) struct Counter {
    total: AtomicU64,
    at_reset: AtomicU64,
}

impl Counter {
    #[inline]
    pub(super) fn add(&self, count: u64) {
        self.total.store(self.total.load(Ordering::Relaxed).wrapping_add(count), Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn get(&self) -> u64 {
        self.total.load(Ordering::Relaxed).saturating_sub(self.at_reset.load(Ordering::Relaxed))
    }

    pub(super) fn reset(&self) {
        self.at_reset.store(self.total.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

/// How a command's reply shows whether its keys exist, and so count as hits or misses.
#[derive(Debug, Clone, Copy)]
enum HitRule {
    /// The command counts as neither, because it is not a read-only command on keys.
    None,
    /// The command reads one key. A null, an empty collection or the given reply counts as a miss.
    SingleKey(Option<&'static [u8]>),
    /// The reply is an array with a string or a null for each key.
    ValuePerKey,
    /// The reply is the number of keys that exist.
    ExistingCount,
}

/// The counters of one command.
#[derive(Debug)]
pub(super) struct CommandStats {
    name: &'static str,
    hit_rule: HitRule,
    calls: Counter,
    /// The calls that were refused before they ran. `failed` counts those that ran and replied with an error.
    pub(super) rejected: Counter,
    failed: Counter,
    nanos: Counter,
}

impl CommandStats {
    fn counters(&self) -> [&Counter; 4] {
        [&self.calls, &self.rejected, &self.failed, &self.nanos]
    }

    fn new(command: &Command) -> Self {
        let (first_key, _, _) = command.keys;
        let has_keys = first_key > 0 || command.flags.has(Flags::MOVABLE_KEYS);
        let hit_rule = match command.name {
            _ if !command.flags.has(Flags::READONLY) || !has_keys => HitRule::None,
            "mget" => HitRule::ValuePerKey,
            "exists" | "touch" => HitRule::ExistingCount,
            "ttl" | "pttl" | "expiretime" | "pexpiretime" => HitRule::SingleKey(Some(b":-2\r\n")),
            "strlen" | "hlen" | "llen" | "scard" | "zcard" | "xlen" => {
                HitRule::SingleKey(Some(b":0\r\n"))
            }
            "type" => HitRule::SingleKey(Some(b"+none\r\n")),
            _ => HitRule::SingleKey(None),
        };
        let [calls, rejected, failed, nanos] = Default::default();
        Self { name: command.name, hit_rule, calls, rejected, failed, nanos }
    }
}

/// The statistics of one event loop.
#[derive(Debug)]
pub(super) struct Stats {
    /// Keyed by the memory address of the command's table row. All entries exist from the start.
    commands: foldhash::HashMap<usize, CommandStats>,
    errors: Mutex<BTreeMap<String, u64>>,
    pub(super) error_replies: Counter,
    pub(super) hits: Counter,
    pub(super) misses: Counter,
    pub(super) counters: AtomicCounters,
}

/// The counters that `Shared::counters` sums into the public `Counters`, which documents each.
#[derive(Debug, Default)]
pub(super) struct AtomicCounters {
    pub(super) connections: Counter,
    pub(super) rejected: Counter,
    pub(super) commands: Counter,
    pub(super) protocol_errors: Counter,
    pub(super) authentication_failures: Counter,
}

impl Default for Stats {
    fn default() -> Self {
        let all = SUPPORTED.iter().flat_map(|it| std::iter::once(it).chain(it.subcommands));
        let commands =
            all.map(|command| (row_address(command), CommandStats::new(command))).collect();
        let [error_replies, hits, misses] = Default::default();
        Self {
            commands,
            errors: Mutex::default(),
            error_replies,
            hits,
            misses,
            counters: AtomicCounters::default(),
        }
    }
}

impl Stats {
    #[inline]
    pub(super) fn command_stats(&self, command: &Command) -> Option<&CommandStats> {
        self.commands.get(&row_address(command))
    }

    /// Counts a call once its reply is known. `argument_count` includes the command name.
    #[inline]
    pub(super) fn count_call(
        &self,
        command: &Command,
        argument_count: usize,
        took: Duration,
        reply: &[u8],
    ) {
        let Some(stats) = self.command_stats(command) else { return };
        stats.calls.add(1);
        stats.nanos.add(u64::try_from(took.as_nanos()).unwrap_or(0));
        if reply.first() == Some(&b'-') {
            stats.failed.add(1);
            return self.count_error(reply);
        }
        let key_count = argument_count.saturating_sub(1) as u64;
        let (key_count, hits) = match stats.hit_rule {
            HitRule::None => return,
            HitRule::SingleKey(miss) => {
                (1, u64::from(!is_null_or_empty(reply) && miss != Some(reply)))
            }
            HitRule::ValuePerKey => (key_count, count_strings(reply)),
            HitRule::ExistingCount => {
                (key_count, parse_header(reply).map_or(0, |(count, _)| count.unsigned_abs()))
            }
        };
        self.hits.add(hits);
        self.misses.add(key_count.saturating_sub(hits));
    }

    /// Counts a call inside a transaction, which has no time or reply of its own.
    pub(super) fn count_queued_call(&self, command: &Command) {
        if let Some(stats) = self.command_stats(command) {
            stats.calls.add(1);
        }
    }

    /// Counts `reply` under its code, if it is an error.
    #[cold]
    pub(super) fn count_error(&self, reply: &[u8]) {
        let Some(text) = reply.strip_prefix(b"-") else { return };
        self.error_replies.add(1);
        let prefix = text.split(u8::is_ascii_whitespace).next().unwrap_or_default();
        let is_code = (1..=ERROR_CODE_BYTES_MAX).contains(&prefix.len())
            && prefix.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
        // A script's error may begin with any word. Count it under `ERR` unless that word looks like a code.
        let code = std::str::from_utf8(prefix).ok().filter(|_| is_code).unwrap_or("ERR");
        let mut errors = self.errors.lock();
        if let Some(count) = errors.get_mut(code) {
            *count += 1;
        } else if errors.len() < ERROR_CODES_MAX {
            errors.insert(code.to_owned(), 1);
        }
    }

    /// The names and values of `INFO commandstats`.
    pub(super) fn command_lines(&self) -> BTreeMap<String, String> {
        let used = self.commands.values().filter(|it| it.calls.get() + it.rejected.get() > 0);
        let line = |stats: &CommandStats| {
            let (calls, micros) = (stats.calls.get(), stats.nanos.get() / 1000);
            let value = format!(
                "calls={calls},usec={micros},usec_per_call={:.2},rejected_calls={},failed_calls={}",
                stats.nanos.get() as f64 / 1000.0 / calls.max(1) as f64,
                stats.rejected.get(),
                stats.failed.get(),
            );
            (format!("cmdstat_{}", stats.name), value)
        };
        used.map(line).collect()
    }

    /// The names and values of `INFO errorstats`.
    pub(super) fn error_lines(&self) -> BTreeMap<String, String> {
        let line = |(code, count)| (format!("errorstat_{code}"), format!("count={count}"));
        self.errors.lock().iter().map(line).collect()
    }

    /// Adds the counts per command and per error of another loop.
    pub(super) fn add(&self, other: &Self) {
        for (address, own) in &self.commands {
            let pairs = own.counters().into_iter().zip(other.commands[address].counters());
            pairs.for_each(|(sum, addend)| sum.add(addend.get()));
        }
        for (code, count) in other.errors.lock().iter() {
            *self.errors.lock().entry(code.clone()).or_default() += count;
        }
    }

    pub(super) fn reset(&self) {
        let AtomicCounters {
            connections,
            rejected,
            commands,
            protocol_errors,
            authentication_failures,
        } = &self.counters;
        let per_command = self.commands.values().flat_map(CommandStats::counters);
        let all = per_command.chain([
            connections,
            rejected,
            commands,
            protocol_errors,
            authentication_failures,
        ]);
        all.chain([&self.error_replies, &self.hits, &self.misses]).for_each(Counter::reset);
        self.errors.lock().clear();
    }
}

/// Returns the memory address of a command's row in the static command table, which identifies the command.
#[inline]
fn row_address(command: &Command) -> usize {
    std::ptr::from_ref(command).addr()
}

/// Whether a reply is a null or an empty collection.
#[inline]
fn is_null_or_empty(reply: &[u8]) -> bool {
    // RESP3's null, RESP2's length -1, or an array, map or set of length 0.
    matches!(reply, [b'_', ..] | [b'$' | b'*', b'-', ..] | [b'*' | b'%' | b'~', b'0', ..])
}

/// Returns the number on a reply's first line (-1 for a RESP3 null), and the bytes after that line.
fn parse_header(reply: &[u8]) -> Option<(i64, &[u8])> {
    let end = memchr::memchr(b'\r', reply)?;
    Some((integer(reply.get(1..end)?).unwrap_or(-1), reply.get(end + 2..)?))
}

/// Counts the non-null elements of an encoded array of bulk strings.
fn count_strings(reply: &[u8]) -> u64 {
    let (mut strings, mut rest) = (0, parse_header(reply).map_or(&[][..], |(_, rest)| rest));
    while let Some((length, after)) = parse_header(rest) {
        // A string is followed by its bytes and CRLF, and a null (length -1) by nothing.
        let skipped = usize::try_from(length).map_or(0, |length| length + 2);
        strings += u64::from(skipped > 0);
        rest = after.get(skipped..).unwrap_or_default();
    }
    strings
}
