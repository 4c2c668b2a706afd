//! `CONFIG GET` and `CONFIG SET`.
//!
//! `CONFIG GET` reports the settings that client libraries and tools query on connecting (`save`, `appendonly`,
//! `databases`, `maxmemory`, ...), as far as they apply here. A few settings can be changed at run time, and the change
//! lasts until the node stops. The others are fixed at start-up, and changing them fails with Redis' error for an
//! immutable setting. The password can be neither read nor changed.

use std::time::Duration;

use super::command::argument_excerpt;
use super::notify::NotifyFlags;
use super::parse::Arguments;
use super::reply::Replies;
use super::settings::{PATTERN_BYTES_MAX, PATTERN_TOO_LONG};
use super::shared::{Shared, is_partitioned_node};
use super::thresholds::{Threshold, parse_bounded, parse_memory};
use crate::protocol::lifecycle::eviction::EvictionPolicy;
use crate::protocol::model::config::Durability;
use crate::protocol::model::database::DATABASES;
use crate::protocol::model::glob;
use crate::server::config::memory_limit;
use crate::server::requests::policy::ConditionalWrites;

// The settings that can be changed at run time, besides the encoding thresholds of `thresholds`.
const CLIENTS_MAX: &str = "maxclients";
const MEMORY_MAX: &str = "maxmemory";
const EVICTION: &str = "maxmemory-policy";
const CONDITIONAL_WRITES: &str = "conditional-writes";
const NOTIFY: &str = "notify-keyspace-events";
const SLOWLOG_THRESHOLD: &str = "slowlog-log-slower-than";
const SLOWLOG_LENGTH: &str = "slowlog-max-len";

/// Settings that `CONFIG GET` hides if a password is set, and otherwise reports as empty.
const SECRET_SETTINGS: [&str; 2] = ["masterauth", "requirepass"];

/// The output buffer limits that `connection` enforces, in Redis' format.
const OUTPUT_LIMITS: &str = "normal 0 0 0 slave 0 0 0 pubsub 33554432 8388608 60";

/// Returns every setting that clients can read, under its Redis name.
fn readable_settings(shared: &Shared) -> Vec<(&'static str, String)> {
    let settings = shared.settings();
    let protected = if settings.protected { "yes" } else { "no" };
    let partitioned = if is_partitioned_node(shared) { "yes" } else { "no" };
    let memory_max = shared.node().host().memory.budget().limit;
    let (appends, syncs) = match shared.node().durability() {
        Durability::Always => ("yes", "always"),
        Durability::Interval => ("yes", "everysec"),
        Durability::None => ("no", "no"),
    };
    let mut all = vec![
        ("appendfsync", syncs.to_owned()),
        ("appendonly", appends.to_owned()),
        ("bind", shared.address().ip().to_string()),
        ("client-output-buffer-limit", OUTPUT_LIMITS.to_owned()),
        ("cluster-enabled", partitioned.to_owned()),
        (CONDITIONAL_WRITES, shared.node().requests().conditional_writes().to_string()),
        ("databases", DATABASES.to_string()),
        ("hz", "10".to_owned()),
        ("latency-monitor-threshold", "0".to_owned()),
        (CLIENTS_MAX, shared.clients_max().to_string()),
        (MEMORY_MAX, memory_max.unwrap_or(0).to_string()),
        (EVICTION, shared.node().host().memory.budget().policy.to_string()),
        (NOTIFY, shared.notify_flags.letters()),
        ("port", shared.address().port().to_string()),
        ("proto-max-bulk-len", settings.bulk_bytes_max.to_string()),
        ("protected-mode", protected.to_owned()),
        ("save", String::new()),
        (SLOWLOG_THRESHOLD, shared.slowlog.threshold_micros().to_string()),
        (SLOWLOG_LENGTH, shared.slowlog.length_max().to_string()),
        ("tcp-keepalive", KEEPALIVE.as_secs().to_string()),
        ("timeout", "0".to_owned()),
    ];
    all.extend(shared.encoding_thresholds.all());
    if settings.password.is_none() {
        all.extend(SECRET_SETTINGS.map(|name| (name, String::new())));
    }
    all
}

/// Answers `CONFIG GET pattern [pattern ...]`.
pub(super) fn get(shared: &Shared, patterns: Arguments<'_>, replies: &mut Replies) {
    if patterns.iter().any(|pattern| pattern.len() > PATTERN_BYTES_MAX) {
        return replies.error(PATTERN_TOO_LONG);
    }
    let patterns: Vec<Vec<u8>> = patterns.iter().map(<[u8]>::to_ascii_lowercase).collect();
    let is_requested = |name: &str| patterns.iter().any(|it| glob::matches(it, name.as_bytes()));
    let settings: Vec<_> =
        readable_settings(shared).into_iter().filter(|(name, _)| is_requested(name)).collect();
    replies.map(settings.len());
    for (name, value) in settings {
        replies.bulk(name);
        replies.bulk(value);
    }
}

/// A parsed and validated change to one setting.
enum ConfigChange<'a> {
    ClientsMax(usize),
    MemoryMax(Option<usize>),
    Eviction(EvictionPolicy),
    ConditionalWrites(ConditionalWrites),
    Notify(&'a [u8]),
    SlowlogThreshold(i64),
    SlowlogLength(usize),
    Threshold(Threshold, i64),
    /// An immutable setting is set to its current value. This is accepted, because tools send such a command to make
    /// sure that the setting has the value that they need.
    Unchanged,
}

/// Answers `CONFIG SET setting value [setting value ...]`. It validates all changes first, so it applies all or none.
pub(super) fn set(shared: &Shared, pairs: Arguments<'_>, replies: &mut Replies) {
    if !pairs.len().is_multiple_of(2) {
        return replies.error("ERR syntax error");
    }
    let settings = readable_settings(shared);
    let mut changes: Vec<(&str, ConfigChange<'_>)> = Vec::new();
    for index in (0..pairs.len()).step_by(2) {
        let given_name = pairs.at(index);
        let name_excerpt = argument_excerpt(given_name);
        let matches_given_name = |name: &str| name.as_bytes().eq_ignore_ascii_case(given_name);
        let readable_setting = settings.iter().find(|(name, _)| matches_given_name(name));
        let parsed = match readable_setting {
            Some((name, _)) if changes.iter().any(|(other, _)| other == name) => {
                Err("duplicate parameter".into())
            }
            Some((name, current_value)) => {
                ConfigChange::parse(name, current_value, pairs.at(index + 1)).map(|it| (*name, it))
            }
            None if SECRET_SETTINGS.into_iter().any(matches_given_name) => Err(IMMUTABLE.into()),
            None => {
                return replies.error(format!(
                    "ERR Unknown option or number of arguments for CONFIG SET - '{name_excerpt}'"
                ));
            }
        };
        match parsed {
            Ok(change) => changes.push(change),
            Err(reason) => {
                return replies.error(format!(
                    "ERR CONFIG SET failed (possibly related to argument '{name_excerpt}') - {reason}"
                ));
            }
        }
    }
    changes.into_iter().for_each(|(_, change)| change.apply(shared));
    replies.ok();
}

const IMMUTABLE: &str = "can't set immutable config; settings are given when the node starts";

impl<'a> ConfigChange<'a> {
    /// Parses a setting's new value. Errors use Redis' text where there is one.
    fn parse(name: &str, current: &str, value: &'a [u8]) -> Result<Self, String> {
        if let Some(threshold) = Threshold::named(name) {
            return Ok(Self::Threshold(threshold, threshold.parse(value)?));
        }
        match name {
            CLIENTS_MAX => {
                let count = parse_bounded(value, 1, u32::MAX.into())?;
                Ok(Self::ClientsMax(usize::try_from(count).unwrap_or(usize::MAX)))
            }
            MEMORY_MAX => {
                let bytes = parse_memory(value).ok_or("argument must be a memory value")?;
                Ok(Self::MemoryMax(memory_limit(bytes)?))
            }
            EVICTION => Ok(Self::Eviction(String::from_utf8_lossy(value).parse()?)),
            CONDITIONAL_WRITES => {
                Ok(Self::ConditionalWrites(String::from_utf8_lossy(value).parse()?))
            }
            SLOWLOG_THRESHOLD => Ok(Self::SlowlogThreshold(parse_bounded(value, -1, i64::MAX)?)),
            SLOWLOG_LENGTH => {
                let length = parse_bounded(value, 0, i64::MAX)?;
                Ok(Self::SlowlogLength(usize::try_from(length).unwrap_or(usize::MAX)))
            }
            // Validate the letters by applying them to a scratch value.
            NOTIFY if NotifyFlags::default().set(value) => Ok(Self::Notify(value)),
            NOTIFY => Err("Invalid event class character. Use 'Ag$lshzxeKEtd'.".into()),
            _ if current.as_bytes() == value => Ok(Self::Unchanged),
            _ => Err(IMMUTABLE.into()),
        }
    }

    fn apply(self, shared: &Shared) {
        match self {
            Self::ClientsMax(count) => shared.set_clients_max(count),
            Self::MemoryMax(bytes_max) => shared.node().evictor().set_limit(bytes_max),
            Self::Eviction(policy) => shared.node().evictor().set_policy(policy),
            Self::ConditionalWrites(setting) => {
                shared.node().requests().set_conditional_writes(setting)
            }
            Self::Notify(letters) => {
                shared.notify_flags.set(letters);
                // Have the node report key changes only while notifications are on.
                shared.node().hear_changes(&shared.node_events, shared.notify_flags.is_on());
            }
            Self::SlowlogThreshold(micros) => shared.slowlog.set_threshold_micros(micros),
            Self::SlowlogLength(length) => shared.slowlog.set_length_max(length),
            Self::Threshold(threshold, value) => shared.encoding_thresholds.set(threshold, value),
            Self::Unchanged => {}
        }
    }
}

/// How long a connection is idle before TCP keepalive probes start; Redis' `tcp-keepalive`.
pub(super) const KEEPALIVE: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use super::*;

    /// Memory sizes are parsed as in Redis, where `k` is 1000 and `kb` is 1024.
    #[test]
    fn memory_sizes_are_parsed_with_redis_units() {
        for (text, bytes) in [
            ("0", Some(0)),
            ("100", Some(100)),
            ("7b", Some(7)),
            ("2k", Some(2_000)),
            ("2Kb", Some(2_048)),
            ("3mb", Some(3 << 20)),
            ("1gb", Some(1 << 30)),
            ("1g", Some(1_000_000_000)),
            ("", None),
            ("mb", None),
            ("-1", None),
            ("1.5gb", None),
            ("1tb", None),
            ("99999999999999999999", None),
            ("99999999999999999gb", None),
        ] {
            assert_eq!(parse_memory(text.as_bytes()), bytes, "{text}");
        }
    }
}
