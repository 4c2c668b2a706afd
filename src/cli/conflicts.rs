//! `quorumor conflicts`: the writes that lost to a concurrent write, with their values.

use std::ffi::OsString;
use std::fmt::Write;
use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use serde_json::json;

use super::Exit;
use super::client::{FetchError, HttpArgs, post_up_to};
use super::exit::print;
use crate::protocol::model::conflict::{BYTES_MAX, KEYS_KEPT, RECORDS_PER_KEY_MAX};
use crate::server::Exact;
use crate::text::time::utc_time;
use crate::text::{counted, printable, quoted_start};

/// How much of a key, field or value is shown without `--json`.
const SHOWN_BYTES_MAX: usize = 100;

/// The widest that the column of commands is padded. Longer commands overflow it.
const COMMAND_COLUMN_CHARS_MAX: usize = 40;

/// Expiry times from this Unix time on are not shown as dates, because their format ends with the year 9999.
const DATE_MILLIS_MAX: u64 = 250_000_000_000_000;

/// The time and size limits of the response: enough for the complete values of many members over a slow link.
const TIME_MAX: Duration = Duration::from_secs(600);
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// Lists the writes that lost to a concurrent write, with their values.
///
/// In eventual mode, two nodes can write one key without having seen each other's write. The higher stamp wins, and the
/// other value is discarded. Each node records what it sees lose: the latest 8 conflicts of each of 10,000 keys, in 16
/// MiB. This command asks all members, and exits with 5 if one does not answer.
#[derive(Debug, Args)]
pub(super) struct ConflictsArgs {
    /// Only the conflicts of this key.
    key: Option<OsString>,

    /// The database of KEY, 0 to 15.
    #[arg(long, value_name = "N", requires = "key", value_parser = clap::value_parser!(u8).range(..16))]
    database: Option<u8>,

    /// Drops the records at all members. No data changes.
    #[arg(long)]
    clear: bool,

    /// Prints JSON with whole values. Binary data is base64.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    peer: HttpArgs,
}

/// The node's response. The response to `--clear` has only `unanswered`.
#[derive(Deserialize)]
struct ConflictsResponse {
    #[serde(default)]
    conflicts: Vec<Conflict>,
    /// The most records that one member has dropped for lack of room.
    #[serde(default)]
    dropped: u64,
    /// The members that could not be asked.
    unanswered: Vec<Unanswered>,
}

#[derive(Deserialize)]
struct Unanswered {
    name: String,
    error: String,
}

/// Two concurrent writes to a key. An `Exact` holds bytes, as text or as base64.
#[derive(Deserialize)]
struct Conflict {
    database: u8,
    key: Exact,
    winner: ConflictSide,
    loser: ConflictSide,
    ago_ms: f64,
}

/// The winning or the losing write.
#[derive(Deserialize)]
struct ConflictSide {
    /// The kind of write, as a lower-case command name such as `set` or `incrby`.
    change: String,
    field: Option<Exact>,
    value: Option<Exact>,
    value_bytes: Option<usize>,
    /// Why `value` is missing or incomplete.
    omitted: Option<String>,
    /// The write's stamp, in words.
    stamp_text: String,
    lamport: u64,
    epoch: u32,
}

pub(super) async fn run(args: ConflictsArgs) -> Exit {
    let (json, response) = match fetch_conflicts(&args).await {
        Ok(response) => response,
        Err(error) => return error.report(&args.peer.http),
    };
    let ConflictsResponse { conflicts, dropped, unanswered } = response;
    let print_exit = if args.json {
        print(&String::from_utf8_lossy(&json))
    } else if !args.clear {
        print(&format_conflicts(conflicts, dropped))
    } else if unanswered.is_empty() {
        print("The records are dropped.\n")
    } else {
        print("The records are dropped at the members that answer.\n")
    };
    let lines = unanswered.iter().map(|it| format!("\n  {}: {}", printable(&it.name), it.error));
    let effect = if args.clear { "keep their records" } else { "may have other records" };
    match String::from_iter(lines) {
        lines if lines.is_empty() || print_exit != Exit::Ok => print_exit,
        lines => Exit::NotConverged.because(format!("these members {effect}:{lines}")),
    }
}

/// Lists or clears the records. Returns the response as raw JSON, for `--json`, and decoded.
async fn fetch_conflicts(
    args: &ConflictsArgs,
) -> Result<(bytes::Bytes, ConflictsResponse), FetchError> {
    let key = args.key.clone().map(|key| Exact::of(key.into_encoded_bytes()));
    let body = json!({ "key": key, "database": args.database.unwrap_or(0), "shorten": !args.json });
    let path = if args.clear { "/conflicts/clear" } else { "/conflicts/list" };
    let json =
        post_up_to(&args.peer.http, path, body.to_string().into(), TIME_MAX, RESPONSE_BYTES_MAX)
            .await?;
    let response = serde_json::from_slice(&json)?;
    Ok((json, response))
}

/// Formats the conflicts with the newest last, so that it appears right above the prompt.
fn format_conflicts(conflicts: Vec<Conflict>, dropped: u64) -> String {
    let (mut text, count) = (String::new(), conflicts.len());
    for Conflict { database, key, winner, loser, ago_ms } in conflicts.into_iter().rev() {
        let database =
            if database == 0 { String::new() } else { format!(" in database {database}") };
        // Stamps are ordered by epoch, then Lamport counter, then the writer's random id. Give a reason unless the
        // counter decided.
        let reason = match (winner.epoch > loser.epoch, winner.lamport == loser.lamport) {
            (true, _) => ", after a mode switch",
            (_, true) => ", a tie that a random number decides",
            _ => "",
        };
        let [won, lost] = [&winner, &loser].map(ConflictSide::command);
        let width = won.chars().count().max(lost.chars().count()).min(COMMAND_COLUMN_CHARS_MAX);
        let note = match loser.change.as_str() {
            "incrby" => {
                "\n        That is all that this node had added, also before the conflict: do not add it again."
            }
            _ => "",
        };
        let (key, ago) = (quote(key), format_age(ago_ms));
        let [by_winner, by_loser] = [winner, loser].map(|it| printable(&it.stamp_text));
        let _ = writeln!(
            text,
            "{key}{database}, {ago} ago\n  won   {won:width$}  {by_winner}{reason}\n  lost  {lost:width$}  {by_loser}{note}"
        );
    }
    match (count, dropped) {
        (0, 0) => "No conflicts are recorded.\n".to_owned(),
        (1, 0) => text,
        (_, 0) => format!("{text}{count} conflicts\n"),
        _ => format!(
            "{text}{}. At least {dropped} more, of any key, found no room: a node keeps the records of \
             its latest {KEYS_KEPT} keys, up to {RECORDS_PER_KEY_MAX} of each, in at most {} MiB.\n",
            counted(count, "conflict"),
            BYTES_MAX >> 20
        ),
    }
}

impl ConflictSide {
    /// Formats the write as a Redis command, without its key.
    fn command(&self) -> String {
        let expiry_time = |value: &Exact| {
            let Exact::Text(milliseconds) = value else { return None };
            let milliseconds =
                milliseconds.parse().ok().filter(|millis| *millis < DATE_MILLIS_MAX)?;
            Some(utc_time(milliseconds))
        };
        match (self.omitted.as_deref(), self.change.as_str(), self.value.as_ref()) {
            (Some("expired"), ..) => return "(no longer known: its TTL has ended)".to_owned(),
            (_, "none", None) => return "(the key expired)".to_owned(),
            (_, "expire", Some(value)) if let Some(time) = expiry_time(value) => {
                return format!("EXPIRE at {time}");
            }
            (_, "incrby", Some(total)) => {
                return format!("increments with a total of {}", quote(total.clone()));
            }
            _ => {}
        }
        let arguments = [&self.field, &self.value]
            .into_iter()
            .flatten()
            .map(|it| format!(" {}", quote(it.clone())));
        let size =
            self.value_bytes.filter(|it| *it > SHOWN_BYTES_MAX).map(|it| format!(" ({it} bytes)"));
        String::from_iter([self.change.to_uppercase()].into_iter().chain(arguments).chain(size))
    }
}

fn quote(bytes: Exact) -> String {
    quoted_start(&bytes.into_bytes().unwrap_or_default(), SHOWN_BYTES_MAX)
}

/// Formats an age in the largest unit of which at least two have passed.
fn format_age(milliseconds: f64) -> String {
    match (milliseconds / 1e3) as u64 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}
