//! Records the keys that the target should hold, and verifies after the last write that each still exists.
//!
//! A target with an eviction policy acknowledges every write, but may delete keys later on any of its nodes. Only a
//! second pass reveals which keys were evicted.

use std::io::{self, BufReader, BufWriter, Seek, Write};
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tempfile::SpooledTempFile;

use super::connection::{CommandExecutor, Connection, Error, command};
use super::summary::{Outcome, Summary};

/// Beyond this size, the list moves from memory to an unnamed temporary file.
const MEMORY_BYTES_MAX: usize = 16 << 20;

/// The number of keys that one pipeline checks.
const BATCH_KEYS: usize = 1000;

/// How long to wait for the other replicas, which may have smaller memory limits.
const REPLICATION_MILLIS_MAX: u64 = 10_000;

/// Eviction counts as finished once the number of keys has not fallen for `QUIET_TIME`. Expiring keys lower that number
/// too, so the number of tries is limited.
const QUIET_TIME: Duration = Duration::from_millis(200);
const QUIET_TRIES_MAX: usize = 15;

/// How much earlier a key may expire at the target than the local clock predicts.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(1);

/// The keys that were copied or skipped, in order, as a sequence of MessagePack `Entry` values.
pub(super) struct ExpectedKeys {
    file: BufWriter<SpooledTempFile>,
    entry_count: usize,
    started_at: Instant,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    database: u32,
    #[serde(with = "serde_bytes")]
    name: Vec<u8>,
    outcome: Outcome,
    /// The earliest time at which the key expires, relative to `started_at`.
    expiry: Option<Duration>,
}

impl ExpectedKeys {
    pub(super) fn new() -> Self {
        let file = BufWriter::new(SpooledTempFile::new(MEMORY_BYTES_MAX));
        Self { file, entry_count: 0, started_at: Instant::now() }
    }

    /// Adds a key that the target holds until `expiry`.
    pub(super) fn add(
        &mut self,
        database: u32,
        name: &[u8],
        outcome: Outcome,
        expiry: Option<Instant>,
    ) -> Result<(), Error> {
        let expiry = expiry.map(|deadline| deadline.saturating_duration_since(self.started_at));
        let entry = Entry { database, name: name.to_vec(), outcome, expiry };
        self.entry_count += 1;
        self.file.write_all(&rmp_serde::to_vec(&entry).expect("plain data")).map_err(file_error)
    }

    /// Checks that the target still has each key that has not expired, and records the results in `summary`.
    pub(super) fn verify(
        self,
        target: &mut Connection,
        summary: &mut Summary,
    ) -> Result<(), Error> {
        await_eviction(target)?;
        summary.begin_verification(self.entry_count);
        let mut file = self.file.into_inner().map_err(io::Error::from).map_err(file_error)?;
        file.rewind().map_err(file_error)?;
        let mut file = BufReader::new(file);
        for first in (0..self.entry_count).step_by(BATCH_KEYS) {
            let batch =
                (first..self.entry_count).take(BATCH_KEYS).map(|_| rmp_serde::from_read(&mut file));
            let batch: Vec<Entry> = batch.collect::<Result<_, _>>().map_err(file_error)?;
            for entries in batch.chunk_by(|one, other| one.database == other.database) {
                target.query::<()>(&command("SELECT", entries[0].database))?;
                let checks: Vec<_> = entries.iter().map(|it| command("EXISTS", &it.name)).collect();
                let mut replies = target.pipeline(&checks)?;
                let expired_by = self.started_at.elapsed() + EXPIRY_TOLERANCE;
                for entry in entries {
                    let found = replies.take().and_then(|exists: bool| {
                        let has_expired = entry.expiry.is_some_and(|expiry| expiry <= expired_by);
                        if exists || has_expired { Ok(()) } else { Err(Error::Evicted) }
                    });
                    summary.record_verified(entry.database, &entry.name, entry.outcome, found);
                }
            }
        }
        Ok(())
    }
}

/// Gives every replica time to receive the writes and to evict.
fn await_eviction(target: &mut Connection) -> Result<(), Error> {
    let info = target.info()?;
    let peers = info.field("connected_slaves").and_then(|count| count.parse().ok()).unwrap_or(0);
    let ranges = target.slot_ranges();
    // Wait for as many other replicas as the smallest shard has. Each range of `CLUSTER SLOTS` is its first and last
    // slot, followed by its replicas. Subtract those two numbers, and the replica that has the writes already.
    let other_replicas_of =
        |range: &Vec<redis::Value>| range.len().saturating_sub(2).saturating_sub(1);
    let other_replicas = ranges.iter().map(other_replicas_of).fold(peers, usize::min);
    target.pipeline(&[command("WAIT", (other_replicas, REPLICATION_MILLIS_MAX))])?;

    // Ignore errors here: if a shard is down, the check of its keys reports that.
    let mut count_keys = || target.database_sizes().map_or(0, |sizes| sizes.iter().sum::<u64>());
    let mut key_count = count_keys();
    for _ in 0..QUIET_TRIES_MAX {
        thread::sleep(QUIET_TIME);
        let previous_count = std::mem::replace(&mut key_count, count_keys());
        if key_count >= previous_count {
            break;
        }
    }
    Ok(())
}

fn file_error(cause: impl std::error::Error) -> Error {
    Error::KeyListFile(cause.to_string())
}
