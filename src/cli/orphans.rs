//! `quorumor orphans`: lists, applies or dismisses *orphans*. These are writes that a member made while it was away,
//! and that it has set aside on its return because they could not merge.
//!
//! The node streams one orphan per line, and each line is printed as it arrives, because the list may not fit into
//! memory.

use std::io::{self, BufWriter, Write};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use clap::Args;
use data_encoding::BASE64;
use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::Incoming;
use serde_json::Value;

use super::Exit;
use super::client::{FetchError, HttpAddress, HttpArgs, fetch, open_stream};
use super::exit::printed;
use crate::protocol::model::cell::WRITE_BYTES_MAX;
use crate::text::counted;

/// How many bytes of a key or value the text output shows.
const SHOWN_BYTES_MAX: usize = 256;

/// The maximum line length: the largest write, each byte of which may be encoded as two.
const LINE_BYTES_MAX: usize = 2 * WRITE_BYTES_MAX;

/// Lists, applies or dismisses a node's orphans: acknowledged writes that it has set aside.
///
/// A returning member applies its writes by itself. It sets aside those that conflict with writes
/// made since a switch to strong mode, and those that it cannot decide. `quorumor status` names the
/// members that have some; run this against such a member. Each is shown as a Redis command; long
/// values are truncated unless you pass --json.
#[derive(Debug, Args)]
pub struct OrphansArgs {
    #[command(flatten)]
    peer: HttpArgs,

    /// Permanently discards all orphans. COUNT must match the listed count, so that new ones are
    /// not discarded unseen.
    #[arg(long, value_name = "COUNT")]
    dismiss: Option<u64>,

    /// Writes the orphans to the cluster. A key that has a newer write or another type is listed
    /// and left alone. A key that was deleted since comes back.
    #[arg(long, conflicts_with = "dismiss")]
    apply: bool,

    /// With --apply: also replaces newer writes.
    #[arg(long, requires = "apply", conflicts_with = "dismiss")]
    overwrite: bool,

    /// Prints JSON, one orphan per line, with full values. Binary data is base64. With --apply, one
    /// line per key that was left alone, then the totals.
    #[arg(long)]
    json: bool,

    /// The node's HTTP address: HOST:PORT, HOST or PORT. Same as --http.
    #[arg(value_name = "ADDR")]
    address: Option<HttpAddress>,
}

/// Lists, applies or dismisses orphans.
pub async fn run(mut args: OrphansArgs) -> Exit {
    args.peer.override_address(args.address.take());
    if let Some(count) = args.dismiss {
        return dismiss(&args, count).await;
    }
    if args.apply {
        return apply(&args).await.unwrap_or_else(|error| error.report(&args.peer.http));
    }
    match list(&args).await {
        Ok(print_result) => printed(print_result),
        Err(error) => error.report(&args.peer.http),
    }
}

async fn dismiss(args: &OrphansArgs, count: u64) -> Exit {
    let path = format!("/dismiss?count={count}");
    let answer = fetch(&args.peer.http, Method::POST, &path, Duration::ZERO).await;
    args.peer.http.show(answer, args.json, |_| format!("{} dismissed\n", counted(count, "orphan")))
}

/// Applies the orphans, and prints each skipped key as it arrives. A closed standard output does not stop the run.
async fn apply(args: &OrphansArgs) -> Result<Exit, FetchError> {
    let path = if args.overwrite { "/orphans/apply?overwrite" } else { "/orphans/apply" };
    let (_connection, mut body) = open_stream(&args.peer.http, Method::POST, path).await?;
    let (mut buffer, mut print_result, mut has_conflicts) = (BytesMut::new(), Ok(()), false);
    while let Some(json) = next_line(&mut body, &mut buffer).await? {
        // Each line names a skipped key, except the last, which has the totals `applied` and `remaining`.
        let line: Value = serde_json::from_slice(&json)?;
        let number = |name: &str| line.get(name).and_then(Value::as_u64);
        let text = match number("applied") {
            _ if args.json => format!("{line}\n"),
            Some(applied) => format!("{} applied\n", counted(applied, "orphan")),
            None => skipped_line(&line),
        };
        print_result = print_result.and_then(|()| io::stdout().write_all(text.as_bytes()));
        let Some(remaining) = number("remaining") else {
            // `--overwrite` helps with any reason but the size.
            has_conflicts |= line.get("reason").is_some_and(|reason| reason != "too-large");
            continue;
        };
        let not_applied = format!("{} not applied", counted(remaining, "orphan"));
        return Ok(match line.get("error").and_then(Value::as_str) {
            Some(error) => Exit::Failed.because(format!("{not_applied}: {error}. It is safe to try again")),
            None if remaining == 0 => printed(print_result),
            None if has_conflicts => Exit::Refused.because(format!(
                "{not_applied}: `quorumor orphans` shows them, and `--apply --overwrite` applies them anyway"
            )),
            None => Exit::Refused.because(format!("{not_applied}: `quorumor orphans` shows them")),
        });
    }
    Err(FetchError::Body("it ended early; it is safe to try again".into()))
}

/// Formats the line for a skipped key.
fn skipped_line(line: &Value) -> String {
    let key = line.get("key").and_then(quoted).unwrap_or_default();
    let database = line.get("database").and_then(Value::as_u64).filter(|number| *number > 0);
    let database = database.map(|number| format!(" in database {number}")).unwrap_or_default();
    let reason = match line.get("reason").and_then(Value::as_str) {
        Some("other-type") => "it has another type now",
        Some("counter") => {
            "the counter may have been written or deleted since; --overwrite adds the orphan's whole count, including \
             any part that it holds already"
        }
        Some("too-large") => "its orphans are too large for one write",
        _ => "it has a newer write",
    };
    format!("skipped {key}{database}: {reason}\n")
}

/// Prints each orphan as it arrives. A failure to write to standard output ends the listing, and is returned as the
/// inner error.
async fn list(args: &OrphansArgs) -> Result<io::Result<()>, FetchError> {
    let (_connection, mut body) = open_stream(&args.peer.http, Method::GET, "/orphans").await?;
    let mut stdout = BufWriter::new(io::stdout());
    let (mut buffer, mut count) = (BytesMut::new(), 0);
    while let Some(json) = next_line(&mut body, &mut buffer).await? {
        let line = if args.json { Some(json) } else { format_orphan(&json)?.map(Bytes::from) };
        let Some(line) = line else { continue };
        count += 1;
        if let Err(error) = stdout.write_all(&line) {
            return Ok(Err(error));
        }
    }
    let summary = match count {
        _ if args.json => String::new(),
        0 => "no orphans at this peer\n".to_owned(),
        _ => format!(
            "{}; `--apply` puts them back, `--dismiss {count}` discards them\n",
            counted(count, "orphan")
        ),
    };
    Ok(stdout.write_all(summary.as_bytes()).and_then(|()| stdout.flush()))
}

/// Returns the next line of the response, including its newline. The bytes after that line stay in `buffer`.
async fn next_line(
    body: &mut Incoming,
    buffer: &mut BytesMut,
) -> Result<Option<Bytes>, FetchError> {
    let mut searched_bytes = 0;
    while buffer.len() <= LINE_BYTES_MAX {
        if let Some(end) = memchr::memchr(b'\n', buffer.get(searched_bytes..).unwrap_or_default()) {
            return Ok(Some(buffer.split_to(searched_bytes + end + 1).freeze()));
        }
        searched_bytes = buffer.len();
        let Some(frame) = body.frame().await else { return Ok(None) };
        if let Ok(bytes) = frame?.into_data() {
            buffer.extend_from_slice(&bytes);
        }
    }
    Err(FetchError::Body("a line is too long".into()))
}

/// Formats one line of the node's JSON array as text. Returns `None` for the lines with the array's brackets.
fn format_orphan(json: &[u8]) -> Result<Option<String>, serde_json::Error> {
    let json = json.trim_ascii_end();
    let json = json.strip_suffix(b",").unwrap_or(json);
    if matches!(json, b"[" | b"]") {
        return Ok(None);
    }
    let orphan: Value = serde_json::from_slice(json)?;
    let text = |name: &str| orphan.get(name).and_then(Value::as_str).unwrap_or("?");
    let argument = |name: &str| orphan.get(name).and_then(quoted).map(|text| format!(" {text}"));
    let [key, field, value] =
        ["key", "field", "value"].map(|name| argument(name).unwrap_or_default());
    let is_reapplied = orphan.get("adopted").and_then(Value::as_bool) == Some(true);
    let state = if is_reapplied { "reapplied" } else { "not applied" };
    let stamp = text("stamp_text");
    let change = text("change");
    Ok(Some(format!("{stamp}  {state:<14}  {change}{key}{field}{value}\n")))
}

/// Quotes a key or value. A long one is truncated and followed by its full size.
fn quoted(value: &Value) -> Option<String> {
    let bytes = match value {
        Value::String(text) => text.clone().into_bytes(),
        _ => BASE64.decode(value.get("base64")?.as_str()?.as_bytes()).ok()?,
    };
    let (text, length) = (crate::text::quoted_start(&bytes, SHOWN_BYTES_MAX), bytes.len());
    Some(if length > SHOWN_BYTES_MAX { format!("{text} ({length} bytes)") } else { text })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An orphan's line shows the write, escapes binary data and marks truncated values.
    #[test]
    fn orphans_are_formatted_with_quoted_and_truncated_values() {
        let orphan = |key: Value, value: Value| {
            let orphan = serde_json::json!({
                "key": key, "change": "set", "field": null, "value": value, "stamp": "0.1@aa", "adopted": false,
                "stamp_text": "Lamport 1 at bob",
            });
            format_orphan(format!("{orphan},\n").as_bytes()).unwrap().unwrap()
        };
        let prefix = "Lamport 1 at bob  not applied     set";
        assert_eq!(
            orphan("k".into(), "a \"b\"".into()),
            format!("{prefix} \"k\" \"a \\\"b\\\"\"\n")
        );
        let bytes = serde_json::json!({"base64": "/wA="});
        assert_eq!(orphan(bytes, Value::Null), format!("{prefix} \"\\xff\\0\"\n"));
        let (long, shown) = ("é".repeat(300), "é".repeat(SHOWN_BYTES_MAX / 2));
        assert_eq!(
            orphan("k".into(), long.into()),
            format!("{prefix} \"k\" \"{shown}\"... (600 bytes)\n")
        );
        for end in ["[\n", "]\n"] {
            assert_eq!(format_orphan(end.as_bytes()).unwrap(), None);
        }
    }
}
