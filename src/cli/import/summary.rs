//! An import's progress bar, its counts and its exit code.

use std::time::Instant;

use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use super::DATABASE_MAX;
use super::connection::Error;
use crate::cli::Exit;
use crate::cli::exit::print;
use crate::text::{counted, printable};

/// How many failures the JSON lists. Standard error names them all.
const FAILURES_LISTED_MAX: usize = 1000;

/// How much of a key's name is shown.
const NAME_BYTES_MAX: usize = 256;

/// What happened to a key that did not fail.
pub(super) enum Outcome {
    Copied,
    /// The target already had it.
    Skipped,
    /// It expired or was deleted at the source during the import.
    Vanished,
}

/// The state of an import, and its JSON form.
#[derive(Serialize)]
pub(super) struct Summary {
    copied: u64,
    skipped: u64,
    vanished: u64,
    failed: u64,
    pending_dropped: u64,
    seconds: f64,
    failures: Vec<Failure>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip)]
    database: u32,
    #[serde(skip)]
    started: Instant,
    #[serde(skip)]
    bar: ProgressBar,
}

#[derive(Serialize)]
struct Failure {
    database: u32,
    /// With `\xNN` escapes; `None` for a whole database.
    key: Option<String>,
    reason: String,
}

impl Summary {
    pub(super) fn new() -> Self {
        Self {
            copied: 0,
            skipped: 0,
            vanished: 0,
            failed: 0,
            pending_dropped: 0,
            seconds: 0.0,
            failures: Vec::new(),
            error: None,
            database: 0,
            started: Instant::now(),
            bar: ProgressBar::hidden(),
        }
    }

    /// Starts the progress bar, which draws only on a terminal.
    pub(super) fn expect_keys(&mut self, total: u64) {
        let template = "{spinner} {prefix} {wide_bar} {human_pos} of {human_len} keys · {elapsed}";
        let style = ProgressStyle::with_template(template).expect("a constant template");
        self.bar = ProgressBar::new(total).with_style(style);
    }

    pub(super) fn begin_database(&mut self, database: u32) {
        self.database = database;
        self.bar.set_prefix(format!("database {database}"));
    }

    /// Shows that a large key is still making progress.
    pub(super) fn tick(&self) {
        self.bar.tick();
    }

    pub(super) fn record(&mut self, name: &[u8], outcome: Result<Outcome, Error>) {
        self.bar.inc(1);
        match outcome {
            Ok(Outcome::Copied) => self.copied += 1,
            Ok(Outcome::Skipped) => self.skipped += 1,
            Ok(Outcome::Vanished) => self.vanished += 1,
            Err(error) => {
                let key = match name.get(..NAME_BYTES_MAX).filter(|it| it.len() < name.len()) {
                    Some(start) => format!("{}...", start.escape_ascii()),
                    None => name.escape_ascii().to_string(),
                };
                let (database, reason) = (self.database, error.to_string());
                self.fail(1, Failure { database, key: Some(key), reason });
            }
        }
    }

    /// Counts the keys of a database that the cluster does not have.
    pub(super) fn fail_database(&mut self, database: u32, keys: u64) {
        self.bar.inc(keys);
        let reason = format!("a cluster has databases 0 to {DATABASE_MAX}: MOVE the keys to one");
        self.fail(keys, Failure { database, key: None, reason });
    }

    pub(super) fn drop_pending(&mut self, entries: u64) {
        self.pending_dropped += entries;
    }

    /// Prints the summary. `error` is what stopped the import early.
    pub(super) fn finish(mut self, error: Option<Error>, json: bool) -> Exit {
        self.bar.finish_and_clear();
        self.seconds = self.started.elapsed().as_secs_f64();
        self.error = error.as_ref().map(Error::to_string);
        let has_begun = self.bar.length().is_some();
        let printed = match json {
            true => print(&(serde_json::to_string_pretty(&self).expect("plain data") + "\n")),
            false if has_begun => print(&self.text()),
            false => Exit::Ok,
        };
        match error {
            Some(error) if has_begun => {
                error.exit().because(format!("{error}; run the import again to continue"))
            }
            Some(error) => error.exit().because(error),
            None if self.failed > 0 => {
                Exit::Failed.because(format!("could not copy {}", counted(self.failed, "key")))
            }
            None => printed,
        }
    }

    fn fail(&mut self, keys: u64, failure: Failure) {
        self.failed += keys;
        let Failure { database, key, reason } = &failure;
        let what = key.as_ref().map_or("all keys".to_owned(), |key| format!("\"{key}\""));
        let reason = printable(reason);
        self.bar.suspend(|| eprintln!("not copied: {what} in database {database}: {reason}"));
        if self.failures.len() < FAILURES_LISTED_MAX {
            self.failures.push(failure);
        }
    }

    fn text(&self) -> String {
        let mut text = format!("copied {} in {:.1} s\n", counted(self.copied, "key"), self.seconds);
        for (count, label) in [
            (self.skipped, "skipped, already in the cluster (see --existing)"),
            (self.vanished, "expired or deleted during the import"),
            (self.failed, "failed"),
            (self.pending_dropped, "pending stream entries dropped, their messages were deleted"),
        ] {
            if count > 0 {
                text += &format!("{label}: {count}\n");
            }
        }
        text
    }
}
