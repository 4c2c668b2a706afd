//! An import's progress bar, its counts and its exit code.

use std::time::Instant;

use indicatif::{ProgressBar, ProgressStyle};
use serde::{Deserialize, Serialize};

use super::DATABASE_INDEX_MAX;
use super::connection::Error;
use crate::cli::Exit;
use crate::cli::exit::{json_text, print};
use crate::text::{counted, printable};

/// How many failures the JSON lists. Standard error names them all.
const FAILURES_LISTED_MAX: usize = 1000;

/// How much of a key's name is shown.
const NAME_BYTES_MAX: usize = 256;

/// What happened to a key that did not fail.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Outcome {
    Copied,
    /// The target already had it.
    Skipped,
    /// It expired or was deleted at the source during the import. After `allow_deletes`, this also counts a key that a
    /// client has deleted at the target.
    Vanished,
}

/// The kind of operation that the summary describes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Job {
    Import,
    Restore,
    /// A restore that writes nothing.
    DryRun,
}

/// The state of an import, and its JSON form.
#[derive(Serialize)]
pub(super) struct Summary {
    /// Whether the target has everything. The exit code is 0 only then.
    complete: bool,
    sources: Vec<String>,
    copied: u64,
    skipped: u64,
    vanished: u64,
    failed: u64,
    /// How many of the failed keys were at the target, and were missing there in the final verification.
    evicted: u64,
    /// In a dry run, how many of the `copied` keys already exist at the target.
    #[serde(skip_serializing_if = "Option::is_none")]
    would_replace: Option<u64>,
    /// How many pending entries of consumer groups could not be copied, because their stream messages were deleted.
    pending_dropped: u64,
    /// The hash fields that were copied without their TTL.
    field_ttls_dropped: u64,
    seconds: f64,
    failures: Vec<Failure>,
    /// Descriptions of omitted data that cannot be listed key by key.
    gaps: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip)]
    job: Job,
    /// Whether a key that the target has lost counts as deleted by a client, and not as a failure.
    #[serde(skip)]
    allows_deletes: bool,
    /// The database that is being copied.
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
    pub(super) fn new(job: Job) -> Self {
        Self {
            complete: false,
            sources: Vec::new(),
            copied: 0,
            skipped: 0,
            vanished: 0,
            failed: 0,
            evicted: 0,
            would_replace: (job == Job::DryRun).then_some(0),
            pending_dropped: 0,
            field_ttls_dropped: 0,
            seconds: 0.0,
            failures: Vec::new(),
            gaps: Vec::new(),
            error: None,
            job,
            allows_deletes: false,
            database: 0,
            started: Instant::now(),
            bar: ProgressBar::hidden(),
        }
    }

    /// Starts the progress bar, which draws only on a terminal.
    pub(super) fn begin(&mut self, sources: Vec<String>, total: u64) {
        self.sources = sources;
        let template = "{spinner} {prefix} {wide_bar} {human_pos} of {human_len} keys · {elapsed}";
        let style = ProgressStyle::with_template(template).expect("a constant template");
        self.bar = ProgressBar::new(total).with_style(style);
    }

    pub(super) fn begin_database(&mut self, database: u32) {
        self.database = database;
        self.bar.set_prefix(format!("database {database}"));
    }

    pub(super) fn begin_verification(&self, key_count: usize) {
        self.bar.set_prefix("verifying");
        self.bar.set_position(0);
        self.bar.set_length(key_count as u64);
    }

    /// Shows that a large key is still making progress.
    pub(super) fn tick(&self) {
        self.bar.tick();
    }

    /// Counts one key of the current database. A failure is also printed at once.
    pub(super) fn record(&mut self, name: &[u8], outcome: Result<Outcome, Error>) {
        self.bar.inc(1);
        match outcome {
            Ok(outcome) => *self.count_of(outcome) += 1,
            Err(error) => self.fail_key(self.database, name, &error),
        }
    }

    /// In a dry run, counts a key that would be replaced if it `exists` at the target.
    pub(super) fn record_replacement(&mut self, exists: bool) {
        self.would_replace = self.would_replace.map(|count| count + u64::from(exists));
    }

    /// Makes the final verification count a missing key as deleted by a client, and not as evicted. Call it only if the
    /// target never evicts.
    pub(super) fn allow_deletes(&mut self) {
        self.allows_deletes = true;
    }

    /// Records the final verification of a key. If the verification failed, the key no longer counts under its
    /// `earlier_outcome`, as copied or skipped.
    pub(super) fn record_verified(
        &mut self,
        database: u32,
        name: &[u8],
        earlier_outcome: Outcome,
        found: Result<(), Error>,
    ) {
        self.bar.inc(1);
        if let Err(error) = found {
            *self.count_of(earlier_outcome) -= 1;
            let is_missing = matches!(error, Error::Evicted);
            if is_missing && self.allows_deletes {
                self.vanished += 1;
            } else {
                self.evicted += u64::from(is_missing);
                self.fail_key(database, name, &error);
            }
        }
    }

    pub(super) fn record_gap(&mut self, gap: String) {
        self.gaps.push(gap);
    }

    /// Counts all keys of a database as failed, because its number is too high for the cluster.
    pub(super) fn fail_database(&mut self, database: u32, key_count: u64) {
        self.bar.inc(key_count);
        let reason =
            format!("a cluster has databases 0 to {DATABASE_INDEX_MAX}: MOVE the keys to one");
        self.fail(key_count, Failure { database, key: None, reason });
    }

    pub(super) fn record_dropped_pending(&mut self, entries: u64) {
        self.pending_dropped += entries;
    }

    pub(super) fn record_dropped_field_ttls(&mut self, fields: u64) {
        self.field_ttls_dropped += fields;
    }

    /// Prints the summary, and returns the exit code. `error` is what stopped the import early.
    pub(super) fn finish(mut self, error: Option<Error>, json: bool) -> Exit {
        self.bar.finish_and_clear();
        self.seconds = self.started.elapsed().as_secs_f64();
        self.error = error.as_ref().map(Error::to_string);
        let is_partial = self.failed > 0 || self.pending_dropped > 0 || !self.gaps.is_empty();
        self.complete = error.is_none() && !is_partial;
        // Only `begin` gives the bar a length.
        let has_begun = self.bar.length().is_some();
        let print_exit = if json {
            print(&json_text(&self))
        } else if has_begun {
            print(&self.text())
        } else {
            Exit::Ok
        };
        match error {
            Some(error) if has_begun => {
                let job = if self.job == Job::Import { "import" } else { "restore" };
                error.exit().because(format!("{error}; run the {job} again to continue"))
            }
            Some(error) => error.exit().because(error),
            None if self.failed > 0 => {
                Exit::Failed.because(format!("could not copy {}", counted(self.failed, "key")))
            }
            None if is_partial => Exit::Failed.because("the copy is incomplete: see the summary"),
            None => print_exit,
        }
    }

    fn count_of(&mut self, outcome: Outcome) -> &mut u64 {
        match outcome {
            Outcome::Copied => &mut self.copied,
            Outcome::Skipped => &mut self.skipped,
            Outcome::Vanished => &mut self.vanished,
        }
    }

    fn fail_key(&mut self, database: u32, name: &[u8], error: &Error) {
        let key = match name.get(..NAME_BYTES_MAX).filter(|it| it.len() < name.len()) {
            Some(start) => format!("{}...", start.escape_ascii()),
            None => name.escape_ascii().to_string(),
        };
        self.fail(1, Failure { database, key: Some(key), reason: error.to_string() });
    }

    fn fail(&mut self, key_count: u64, failure: Failure) {
        self.failed += key_count;
        let Failure { database, key, reason } = &failure;
        let failed_keys = key.as_ref().map_or("all keys".to_owned(), |key| format!("\"{key}\""));
        let reason = printable(reason);
        self.bar
            .suspend(|| eprintln!("not copied: {failed_keys} in database {database}: {reason}"));
        if self.failures.len() < FAILURES_LISTED_MAX {
            self.failures.push(failure);
        }
    }

    fn text(&self) -> String {
        let (keys, seconds) = (counted(self.copied, "key"), self.seconds);
        let mut text = match self.job {
            Job::Import => format!("copied {keys} in {seconds:.1} s\n"),
            Job::Restore => format!("restored {keys} in {seconds:.1} s\n"),
            Job::DryRun => format!("would restore {keys}; nothing was changed\n"),
        };
        let vanished = match self.job {
            Job::Import => "expired or deleted during the import",
            _ => "expired, or deleted by clients during the restore",
        };
        if self.sources.len() > 1 {
            text += &format!("from the masters {}\n", printable(&self.sources.join(", ")));
        }
        for (count, label) in [
            (self.would_replace.unwrap_or(0), "of those, replacing a key of the cluster"),
            (self.skipped, "skipped, already in the cluster (see --existing)"),
            (self.vanished, vanished),
            (self.failed, "failed"),
            (self.evicted, "of those, evicted by the cluster"),
            (self.field_ttls_dropped, "hash fields copied without their TTL"),
            (self.pending_dropped, "pending stream entries dropped, their messages were deleted"),
        ] {
            if count > 0 {
                text += &format!("{label}: {count}\n");
            }
        }
        for gap in &self.gaps {
            text += &format!("not copied: {}\n", printable(gap));
        }
        text
    }
}
