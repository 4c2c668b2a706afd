//! `quorumor backup`: copies a running node's data into a file.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use async_std::future::timeout;
use clap::Args;
use futures_lite::{StreamExt, future};
use http_body_util::BodyExt;
use hyper::{Method, StatusCode};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use super::Exit;
use super::client::{FetchError, HttpAddress, HttpArgs, send_request};
use super::compare::is_dash;
use super::exit::{json_text, print};
use super::key_count::KeyCount;
use super::output_file::{OutputFile, Readers, is_descriptor};
use super::settings::parse;
use crate::server::admin::backup;
use crate::storage::{BackupError, BackupPart, BackupReader, BackupSummary};
use crate::system::{Signal, Signals};
use crate::text::{counted, printable};

/// How long the node may take to begin. It first catches up with its peers, and gives up well within this time.
const BEGIN_TIME_MAX: Duration = Duration::from_secs(60);

/// Writes a backup of a running node to a file.
///
/// The node keeps serving. The file is verified, created atomically and readable only by its owner.
/// In a sharded cluster it has all shards, whichever node is asked. A node that has only part of
/// the data, or no quorum in strong mode, refuses (exit code 7). If a member is down in eventual
/// mode, the file is written without the writes that only that member holds (exit code 5). The
/// backup of a salvaged node replaces no file, but goes to FILE.damaged (exit code 5).
#[derive(Debug, Args)]
pub struct BackupArgs {
    #[command(flatten)]
    peer: HttpArgs,

    /// The file, or - for standard output.
    #[arg(value_name = "FILE")]
    #[arg(value_parser = parse::path())]
    file: PathBuf,

    /// Replaces the file if it exists.
    #[arg(long)]
    overwrite: bool,

    /// Copies only what this node holds, even if that is out of date or incomplete.
    #[arg(long)]
    local: bool,

    /// Prints JSON; on standard error, if the backup goes to standard output.
    #[arg(long)]
    json: bool,

    /// The node's HTTP address: HOST:PORT, HOST or PORT. Same as --http.
    #[arg(value_name = "ADDR")]
    address: Option<HttpAddress>,
}

/// The output of `--json`.
#[derive(Serialize)]
struct Summary {
    file: String,
    cells: u64,
    bytes: u64,
}

/// A backup that was verified and stored.
struct Downloaded {
    summary: BackupSummary,
    /// `None` if this release cannot decode a newer node's records; the backup is still valid.
    key_count: Option<KeyCount>,
    /// Why it may lack data.
    warning: Option<String>,
    /// Where it went in place of the file that was named, because it is damaged.
    beside: Option<PathBuf>,
}

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
enum BackupFailure {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("{0}; nothing was kept")]
    Backup(#[from] BackupError),
    #[error(
        "the backup broke off after {0} bytes, for example because a node stopped or a shard moved; the \
         node's log has the reason; nothing was kept"
    )]
    Interrupted(u64),
    #[error("the backup was stopped by a signal; nothing was kept")]
    Stopped,
    #[error("cannot write {}: {source}; nothing was kept", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("wrote {}, but a power cut may lose it: cannot sync its directory: {source}", path.display())]
    Sync { path: PathBuf, source: io::Error },
}

/// Creates a progress bar that counts bytes. It is drawn only on a terminal.
pub(super) fn bytes_bar(total: Option<u64>) -> ProgressBar {
    let template = match total {
        Some(_) => "{prefix}{bytes} of {total_bytes} · {bytes_per_sec}",
        None => "{prefix}{bytes} · {bytes_per_sec}",
    };
    let bar = total.map_or_else(ProgressBar::no_length, ProgressBar::new);
    bar.with_style(ProgressStyle::with_template(template).expect("the constant template is valid"))
}

/// Prints the warning that a backup carries if the node that made it may have lacked data.
pub(super) fn print_warning(warning: Option<String>) {
    warning.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
}

/// Runs `quorumor backup`.
pub async fn run(mut args: BackupArgs) -> Exit {
    // A user who types `quorumor backup ADDR` has forgotten FILE. The address would then silently become the file's
    // name, and the default node would be backed up.
    if args.address.is_none() && args.file.to_string_lossy().parse::<std::net::SocketAddr>().is_ok()
    {
        eprintln!(
            "warning: backing up {} to a file named {}; the form is `quorumor backup FILE ADDR`",
            args.peer.http,
            args.file.display()
        );
    }
    args.peer.override_address(args.address.take());
    let path = &args.file;
    let shown_path = path.display();
    if !is_dash(path) && path.exists() && !args.overwrite {
        return Exit::Refused.because(format!(
            "{shown_path} already exists: name another file, or use --overwrite"
        ));
    }
    let Downloaded { summary, key_count, warning, beside } = match download(&args).await {
        Ok(fetched) => fetched,
        Err(BackupFailure::Fetch(error)) => return error.report(&args.peer.http),
        Err(error) => return Exit::Failed.because(error),
    };
    let shown_path = beside.as_ref().unwrap_or(path).display();
    let BackupSummary { cells, bytes, .. } = summary;
    let keys = key_count.map_or("all keys".to_owned(), |count| counted(count.keys, "key"));
    let text = if args.json {
        json_text(&Summary { file: shown_path.to_string(), cells, bytes })
    } else {
        format!("backed up {keys}, {bytes} bytes, into {shown_path}\n")
    };
    let printed = if is_dash(path) || is_descriptor(path) {
        eprint!("{text}");
        Exit::Ok
    } else {
        print(&text)
    };
    match warning {
        Some(warning) if beside.is_some() => Exit::NotConverged.because(format!(
            "{}, so {} was kept",
            printable(&warning),
            path.display()
        )),
        Some(warning) if !args.local => Exit::NotConverged.because(printable(&warning)),
        // `--local` asks for no more than the node holds.
        warning => {
            print_warning(warning);
            printed
        }
    }
}

/// Downloads, verifies and stores the backup.
async fn download(args: &BackupArgs) -> Result<Downloaded, BackupFailure> {
    let request = async |route| {
        let request = send_request(&args.peer.http, Method::GET, route, None);
        timeout(BEGIN_TIME_MAX, request).await.unwrap_or(Err(FetchError::TimedOut))
    };
    let (_connection, response) =
        match request(if args.local { "/backup?local" } else { "/backup" }).await {
            Err(FetchError::Refused(StatusCode::CONFLICT, _)) => request("/backup?damaged").await?,
            response => response?,
        };
    let mut body = response.into_body();
    let path = &args.file;
    let failed = |source| {
        let path = if is_dash(path) { "standard output".into() } else { path.clone() };
        BackupFailure::Write { path, source }
    };
    // Restrict access, because the file holds all of the store's data.
    let file = (!is_dash(path)).then(|| OutputFile::create(path, Readers::Owner));
    let mut file = file.transpose().map_err(failed)?;
    // Catch signals only to remove a temporary file. A write to a pipe can block, and they must then end the process.
    let caught = file.as_ref().filter(|it| it.has_temporary());
    // A hang-up is ignored, as under `nohup`, so the backup is finished.
    let _hang_ups = caught.map(|_| Signals::new([Signal::Hup]));
    let signals = caught.map(|_| Signals::new([Signal::Int, Signal::Term]));
    let mut signals = signals.transpose().map_err(failed)?;
    let bar = bytes_bar(None);
    let (mut reader, mut beside) = (BackupReader::new(), None);
    let (mut summary, mut warning, mut key_count) = (None, None, Some(KeyCount::default()));
    while let Some(frame) = future::or(stop(&mut signals), async { Ok(body.frame().await) }).await?
    {
        let frame = frame.map_err(|_| BackupFailure::Interrupted(reader.bytes()))?;
        let Some(bytes) = frame.data_ref() else { continue };
        reader.push(bytes);
        while let Some(part) = reader.next_part()? {
            match part {
                BackupPart::About(about) => {
                    warning = backup::warning(&about);
                    let file = file.as_mut().filter(|_| backup::is_damaged(&about));
                    beside = file.and_then(|it| it.spare_destination("damaged"));
                }
                BackupPart::Records(records) => {
                    key_count = key_count.and_then(|it| it.with_records(&records))
                }
                BackupPart::End(end) => summary = Some(end),
            }
        }
        let written = match &mut file {
            Some(file) => file.write_all(bytes),
            None => io::stdout().write_all(bytes),
        };
        written.map_err(failed)?;
        bar.inc(bytes.len() as u64);
    }
    reader.finish()?;
    file.as_ref().map_or_else(|| io::stdout().flush(), OutputFile::finish).map_err(failed)?;
    let synced = file.as_ref().map_or(Ok(()), OutputFile::sync_name);
    synced.map_err(|source| BackupFailure::Sync { path: path.clone(), source })?;
    bar.finish_and_clear();
    let summary = summary.ok_or(BackupError::Truncated { bytes: reader.bytes() })?;
    Ok(Downloaded { summary, key_count, warning, beside })
}

/// Fails once one of the `signals` arrives.
async fn stop<T>(signals: &mut Option<Signals>) -> Result<T, BackupFailure> {
    let Some(signals) = signals else { return future::pending().await };
    signals.next().await;
    Err(BackupFailure::Stopped)
}
