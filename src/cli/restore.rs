//! `quorumor restore`: restores a backup into a running node or a new data directory.
//!
//! By default the backup is posted to a node's HTTP API. `--as-new` writes its keys through the Redis listener instead
//! (`import::backup`), and `--data` builds a data directory without any node.
//!
//! A file is validated in full before any of it is sent, so a damaged or truncated backup changes nothing. A pipe
//! cannot be read twice. `--as-new` therefore copies it to a temporary file first. The default way posts it unchecked,
//! and after an error reports what the node had already restored.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};

use async_std::channel::{self, Receiver, Sender};
use bytes::Bytes;
use clap::Args;
use futures_lite::StreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize};

use super::Exit;
use super::backup::bytes_bar;
use super::client::{Body, Connection, FetchError, HttpAddress, read_body};
use super::exit::{json_text, print};
use super::import::{self, Existing};
use super::key_count::{KeyCount, KeyCountingReader};
use super::keys::Target;
use super::node::occupied;
use super::settings::parse;
use crate::server::{self, MakeError, Restored};
use crate::task;
use crate::text::counted;

/// How many bytes are read at a time.
const CHUNK_BYTES: usize = 256 * 1024;

/// How many chunks may wait to be sent.
const QUEUED_CHUNKS_MAX: usize = 4;

/// Restores a backup into a running node or a new data directory.
///
/// A running node applies only writes that it has not seen. Newer values and deletions stay, and
/// the backup's deletions are not applied. The original cluster regains what it lost; an empty
/// cluster gets everything. Restoring into that new cluster again also brings back keys deleted in
/// between. To undo deletes, pass --as-new.
///
/// In a sharded cluster each key goes to its shard, whatever the shard count of the backup.
#[derive(Debug, Args)]
#[command(mut_args = hide_redis_flags)]
pub struct RestoreArgs {
    #[command(flatten)]
    peer: Target,

    /// Writes the backup's keys as new writes, which undoes deletes and flushes.
    ///
    /// Keys keep their types, databases and expiry times. It is safe to repeat. It connects to the
    /// node's Redis listener, as `quorumor set` does.
    #[arg(long, conflicts_with = "data")]
    as_new: bool,

    /// With --as-new: only the keys that begin with this text.
    #[arg(long, value_name = "TEXT", requires = "as_new", conflicts_with = "data")]
    prefix: Option<OsString>,

    /// With --as-new: what to do with a key that the cluster has.
    #[arg(long, value_enum, default_value_t = Existing::Skip, value_name = "HOW")]
    #[arg(requires = "as_new", conflicts_with = "data")]
    existing: Existing,

    /// With --as-new: counts what would be restored, and writes nothing.
    #[arg(long, requires = "as_new", conflicts_with = "data")]
    dry_run: bool,

    /// Creates this data directory for the first node of a new cluster, instead of contacting a
    /// node. Not for backups of sharded clusters.
    #[arg(long, value_name = "DIR")]
    #[arg(value_parser = parse::path())]
    data: Option<PathBuf>,

    /// The backup, or - for standard input.
    #[arg(value_name = "FILE")]
    #[arg(value_parser = parse::path())]
    file: PathBuf,

    /// Prints JSON.
    #[arg(long)]
    json: bool,

    /// The node's HTTP address: HOST:PORT, HOST or PORT. Same as --http.
    #[arg(value_name = "ADDR", conflicts_with = "data")]
    address: Option<HttpAddress>,
}

/// Hides the Redis listener's flags from the short help, because only `--as-new` uses them, and rarely.
fn hide_redis_flags(flag: clap::Arg) -> clap::Arg {
    match flag.get_id().as_str() {
        "redis" | "cert_file" | "key_file" => flag.hide_short_help(true).requires("as_new"),
        // This flag cannot require `--as-new`, because its environment variable may be set for other commands.
        "ca_file" => flag.hide_short_help(true),
        _ => flag,
    }
}

/// A node's response to `POST /restore`.
#[derive(Debug, Serialize, Deserialize)]
struct RestoreResponse {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(flatten)]
    counts: Restored,
}

/// Runs `quorumor restore`.
pub async fn run(mut args: RestoreArgs) -> Exit {
    if let Some(address) = args.address.take() {
        args.peer.endpoint.address = address;
    }
    match args.data.clone() {
        Some(data) => task::spawn_blocking(move || create_directory(&args, &data)).await,
        None if args.as_new => task::spawn_blocking(move || write_as_new(&args)).await,
        None => restore_into_node(args).await,
    }
}

fn write_as_new(args: &RestoreArgs) -> Exit {
    let plan = import::backup::Plan {
        path: &args.file,
        prefix: args.prefix.as_deref().unwrap_or_default().as_encoded_bytes(),
        existing: args.existing,
        is_dry_run: args.dry_run,
        json: args.json,
    };
    match open_seekable(&args.file) {
        Ok(file) => import::backup::run(file, &args.peer, &plan),
        Err(error) => report_unreadable(&args.file, &error),
    }
}

/// Opens a backup so that it can be read twice. A pipe is copied to an unnamed temporary file.
fn open_seekable(path: &Path) -> io::Result<File> {
    // Only a regular file has a length.
    let (mut pipe, None) = open_backup(path)? else { return File::open(path) };
    let mut file = tempfile::tempfile()?;
    io::copy(&mut pipe, &mut file)?;
    file.rewind()?;
    Ok(file)
}

/// Opens the backup, or standard input for `-`. Also returns its length if it is a regular file.
fn open_backup(path: &Path) -> io::Result<(Box<dyn Read + Send>, Option<u64>)> {
    if path == Path::new("-") {
        return Ok((Box::new(io::stdin()), None));
    }
    let file = File::open(path)?;
    let length = file.metadata().ok().filter(|it| it.is_file()).map(|it| it.len());
    Ok((Box::new(file), length))
}

fn report_unreadable(path: &Path, error: &io::Error) -> Exit {
    let exit = match error.kind() {
        io::ErrorKind::NotFound => Exit::NotFound,
        _ => Exit::Failed,
    };
    exit.because(format!("cannot read {}: {error}", path.display()))
}

/// Creates a data directory from the backup.
fn create_directory(args: &RestoreArgs, data: &Path) -> Exit {
    if let Err(exit) = occupied::check_owner(data) {
        return exit;
    }
    let (source, length) = match open_backup(&args.file) {
        Ok(opened) => opened,
        Err(error) => return report_unreadable(&args.file, &error),
    };
    let bar = bytes_bar(length);
    let (source, count) = KeyCountingReader::new(source);
    let created = server::make_directory(data, source, |bytes| bar.set_position(bytes));
    bar.finish_and_clear();
    match created {
        Ok(created) if args.json => print(&json_text(&created)),
        Ok(created) => print(&format!(
            "restored {} of {} into {}: start a peer on it with\n  quorumor \
             node --data {}\n",
            counted(count.lock().keys, "key"),
            created.about.cluster,
            data.display(),
            data.display()
        )),
        Err(error @ (MakeError::Exists { .. } | MakeError::Unfinished { .. })) => {
            Exit::Refused.because(error)
        }
        Err(MakeError::Read(why)) if why.kind() == io::ErrorKind::Unsupported => {
            Exit::Refused.because(why)
        }
        Err(error) => Exit::Failed.because(format!("{error}; {} was not created", data.display())),
    }
}

/// Posts the backup to a node, and prints the result.
async fn restore_into_node(args: RestoreArgs) -> Exit {
    let file = &args.file;
    let (mut reader, length) = match open_backup(file) {
        Ok(opened) => opened,
        Err(error) => return report_unreadable(file, &error),
    };
    // Check a regular file first, and then open it again.
    if length.is_some() {
        let checked = task::spawn_blocking(move || {
            let bar = bytes_bar(length);
            bar.set_prefix("checking ");
            let checked = server::check(reader, |bytes| bar.set_position(bytes));
            bar.finish_and_clear();
            checked
        });
        if let Err(error) = checked.await {
            let shown = file.display();
            return Exit::Failed.because(format!("{shown}: {error}; nothing was restored"));
        }
        reader = match open_backup(file) {
            Ok((reader, _)) => reader,
            Err(error) => return report_unreadable(file, &error),
        };
    }
    let (reader, count) = KeyCountingReader::new(reader);
    let answer = match post(&args, Box::new(reader), length).await {
        Ok(answer) => answer,
        Err(error) => return error.report(&args.peer.endpoint),
    };
    let counts = describe_counts(answer.counts, *count.lock());
    let printed = if args.json {
        print(&json_text(&answer))
    } else if answer.error.is_none() {
        print(&format!("{counts}\n"))
    } else {
        Exit::Ok
    };
    match answer.error {
        Some(error) if answer.counts.cells() == 0 => {
            Exit::Failed.because(format!("{error}; nothing was restored"))
        }
        Some(error) => Exit::Failed.because(format!("{error}; before the error: {counts}")),
        None => {
            // `known` counts the values that the cluster had seen already, and `older` those that lost to newer data.
            if answer.counts.known + answer.counts.older > 0 {
                eprintln!(
                    "Keys that were deleted or overwritten since the backup stay so. To bring deleted keys back, \
                     run this again with --as-new; add `--existing replace` for overwritten ones."
                );
            }
            printed
        }
    }
}

/// Formats the result. The node counts restored values, not keys, and a collection has many values, of which only some
/// may be restored. So the text says how many keys were restored only if all values were, or if each key has one value.
fn describe_counts(Restored { restored, known, older, .. }: Restored, sent: KeyCount) -> String {
    let (keys, values) = (counted(sent.keys, "key"), sent.values);
    let not_restored = format!("{known} already known, {older} superseded");
    let text = if restored == values {
        format!("restored {keys}")
    } else if values == sent.keys {
        format!("restored {restored} of {keys}; {not_restored}")
    } else {
        format!("restored {restored} of the {values} values in {keys}; {not_restored}")
    };
    match sent.deleted {
        0 => text,
        deleted => format!("{text}; skipped the backup's {}", counted(deleted, "deletion")),
    }
}

/// Uploads the backup. A restore that fails midway still responds with its counts, so any status may have JSON.
async fn post(
    args: &RestoreArgs,
    reader: Box<dyn Read + Send>,
    length: Option<u64>,
) -> Result<RestoreResponse, FetchError> {
    let mut connection = Connection::open(&args.peer.endpoint).await?;
    let bar = bytes_bar(length);
    let (sender, chunks) = channel::bounded(QUEUED_CHUNKS_MAX);
    let reading = task::spawn_blocking(move || read_chunks(reader, &sender));
    let progress = bar.clone();
    let response =
        connection.send(Method::POST, "/restore", Some(streamed_body(chunks, progress))).await;
    bar.finish_and_clear();
    drop(reading);
    let response = response?;
    let status = response.status();
    let bytes = read_body(response).await?;
    match serde_json::from_slice(&bytes) {
        Ok(answer) => Ok(answer),
        Err(error) if status == StatusCode::OK => Err(error.into()),
        Err(_) => {
            Err(FetchError::Refused(status, String::from_utf8_lossy(&bytes).trim().to_owned()))
        }
    }
}

/// Turns the chunks into a request body, and advances `bar` as they are sent.
fn streamed_body(chunks: Receiver<io::Result<Bytes>>, bar: indicatif::ProgressBar) -> Body {
    let frames = chunks.map(move |chunk| {
        let chunk = chunk?;
        bar.inc(chunk.len() as u64);
        Ok(Frame::data(chunk))
    });
    StreamBody::new(frames).boxed_unsync()
}

/// Sends the input to the channel in chunks, until it ends or fails or the receiver is dropped.
fn read_chunks(mut reader: Box<dyn Read + Send>, sender: &Sender<io::Result<Bytes>>) {
    loop {
        let mut chunk = vec![0; CHUNK_BYTES];
        let read = match reader.read(&mut chunk) {
            Ok(0) => return,
            Ok(count) => {
                chunk.truncate(count);
                Ok(chunk.into())
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => Err(error),
        };
        let failed = read.is_err();
        if sender.send_blocking(read).is_err() || failed {
            return;
        }
    }
}
