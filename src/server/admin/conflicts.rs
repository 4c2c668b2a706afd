//! Maintains a node's conflict records: resolves their writers' names, and logs, saves and serves them.
//!
//! A record describes two concurrent writes to one key, with the value that lost. Some losses are only temporary: a
//! value that lost to a delete, or that a value of another type hides, may soon be visible again. Its record therefore
//! starts as *pending*, and is kept only if the value is still invisible a second later.
//!
//! All of that runs once a second or on request, off the write path. `conflicts.blob` is advisory: a node that cannot
//! read it starts without records.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::lock::Mutex;
use crate::msgpack;
use crate::net::tick;
use crate::protocol::model::cell::Key;
use crate::protocol::model::conflict::{BYTES_MAX, Record, TRUNCATED_BYTES};
use crate::protocol::model::time::WallTime;
use crate::server::host::{Host, wall};
use crate::server::replica::list::Replicas;
use crate::server::rpc::member::{RecordsPage, RecordsQuery, Version};
use crate::storage::{Directory, StorageError};
use crate::task;
use crate::text::printable;

const BLOB: &str = "conflicts";

/// The file's size limit. It is twice that of the records in memory, to leave room for the writers' names and for
/// MessagePack's field names.
const BLOB_BYTES_MAX: usize = 2 * BYTES_MAX;

const INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a save grows with the file, so that steady conflicts cause at most this rate of disk writes. The
/// pause is capped, because records contain values, and a value whose TTL has passed must leave the disk within a
/// minute.
const SAVED_BYTES_PER_SECOND: u64 = 10_000;
const SAVE_PAUSE_MAX: Duration = Duration::from_secs(55);

/// The pause between two log lines doubles up to this while conflicts go on.
const REPORT_PAUSE_MAX: Duration = Duration::from_secs(300);

/// A page ends with the record that takes it past this size.
const PAGE_BYTES: usize = 1 << 20;

/// The contents of the file, as MessagePack with field names.
#[derive(Serialize, Deserialize)]
struct Saved {
    /// Oldest first.
    records: Vec<Record>,
    /// How many older records were dropped for lack of room.
    dropped: u64,
}

/// Loads and saves `conflicts.blob`. The records themselves are in the node's `Host`.
pub(crate) struct ConflictFile {
    replicas: Arc<Replicas>,
    /// `None` without a data directory, and once the node is closed.
    directory: Mutex<Option<Directory>>,
    /// When the next periodic save is due.
    next_save_at: Mutex<Instant>,
}

impl ConflictFile {
    /// Loads the records that were saved before this start. Blocks.
    pub(crate) fn open(replicas: Arc<Replicas>, directory: Option<Directory>) -> Self {
        let host = &replicas.home.host;
        match directory.as_ref().map(read_file) {
            Some(Ok(Some(Saved { records, dropped }))) => {
                let stored = &mut host.conflicts.lock().records;
                records.into_iter().for_each(|it| stored.add(it, host.memory.limit()));
                stored.dropped_count = stored.dropped_count.saturating_add(dropped);
            }
            Some(Err(error)) => {
                log::warn!("the records of earlier conflicts are lost, but no data: {error}");
                host.conflicts.lock().is_changed = true;
            }
            Some(Ok(None)) | None => {}
        }
        Self {
            replicas,
            directory: Mutex::new(directory),
            next_save_at: Mutex::new(Instant::now()),
        }
    }

    /// Saves the records and releases the directory. Blocks.
    pub(crate) fn close(&self) {
        confirm_pending(&self.replicas, Duration::ZERO);
        self.save_or_warn();
        self.directory.lock().take();
    }

    fn host(&self) -> &Host {
        &self.replicas.home.host
    }

    /// Writes the file if the records have changed. Blocks.
    fn save(&self) -> Result<(), String> {
        let directory = self.directory.lock();
        if !std::mem::take(&mut self.host().conflicts.lock().is_changed) {
            return Ok(());
        }
        fill_in_writer_names(&self.replicas);
        let Some(directory) = &*directory else { return Ok(()) };
        let saved = {
            let stored = &self.host().conflicts.lock().records;
            let records = stored.newest_first(None).into_iter().rev().cloned().collect();
            Saved { records, dropped: stored.dropped_count }
        };
        let bytes = rmp_serde::to_vec_named(&saved).expect("numbers and bytes can be encoded");
        let written = directory.write_blob_up_to(BLOB, &bytes, BLOB_BYTES_MAX);
        let pause = written.as_ref().map_or(SAVE_PAUSE_MAX, |()| save_pause(bytes.len()));
        *self.next_save_at.lock() = Instant::now() + pause;
        written.map_err(|error| {
            self.host().conflicts.lock().is_changed = true;
            format!("cannot save the records of conflicts: {error}")
        })
    }

    fn save_or_warn(&self) {
        if let Err(error) = self.save() {
            log::warn!("{error}");
        }
    }

    /// Drops the records of one key or of all, also from the file.
    pub(crate) async fn clear(self: &Arc<Self>, key: Option<&Key>) -> Result<(), String> {
        confirm_pending(&self.replicas, Duration::ZERO);
        {
            let conflicts = &mut *self.host().conflicts.lock();
            // Clearing all records also resets the count of dropped ones, which the file contains.
            let dropped = conflicts.records.dropped_count;
            conflicts.is_changed |= !conflicts.records.clear(key).is_empty() || dropped > 0;
        }
        let file = Arc::clone(self);
        task::spawn_blocking(move || file.save()).await
    }
}

/// Returns the pause after saving a file of this size.
fn save_pause(bytes: usize) -> Duration {
    SAVE_PAUSE_MAX.min(Duration::from_secs(bytes as u64 / SAVED_BYTES_PER_SECOND))
}

fn read_file(directory: &Directory) -> Result<Option<Saved>, String> {
    let bytes = directory.read_blob_up_to(BLOB, BLOB_BYTES_MAX).map_err(|error| match error {
        // This error's usual text advises on a damaged data directory, but only this one file is affected.
        StorageError::Damaged { path, .. } => {
            format!("{} is damaged, and is replaced", path.display())
        }
        error => error.to_string(),
    })?;
    let decode = |bytes: Vec<u8>| {
        msgpack::decode_named(&bytes).map_err(|error| format!("{BLOB}.blob: {error}"))
    };
    bytes.map(decode).transpose()
}

/// Copies each writer's name into its records, because they may outlive both its roster entry and this node's replica.
fn fill_in_writer_names(replicas: &Replicas) {
    let conflicts = &replicas.home.host.conflicts;
    // One key for each unnamed writer. The key leads to the replica whose roster knows that writer.
    let key_by_origin = BTreeMap::from_iter(
        conflicts
            .lock()
            .records
            .missing_writer_names()
            .map(|(key, stamp, _)| (stamp.origin, key.clone())),
    );
    // The records' lock is not held during the lookups, because a shard's lock must be taken before it.
    let look_up = |(origin, key): (_, Key)| {
        let name = Version::writer_name(replicas.of_key(&key)?.lock().shard(), origin)?;
        Some((origin, name))
    };
    let names = BTreeMap::from_iter(key_by_origin.into_iter().filter_map(look_up));
    let conflicts = &mut *conflicts.lock();
    // As a fallback, use the names that were cached when the conflicts occurred. The replica may be gone by now.
    let cached_names = conflicts.take_writers();
    for (_, stamp, writer) in conflicts.records.missing_writer_names() {
        *writer =
            names.get(&stamp.origin).cloned().or_else(|| cached_names.get(&stamp.origin)?.clone());
    }
}

/// Confirms the pending records that are at least `age_min` old, or all if `age_min` is zero. A record whose losing
/// value is visible again is dropped instead.
fn confirm_pending(replicas: &Replicas, age_min: Duration) {
    let (host, now) = (&replicas.home.host, wall().0);
    let until = WallTime(if age_min.is_zero() {
        u64::MAX
    } else {
        now.saturating_sub(age_min.as_millis() as u64)
    });
    let is_visible_again = |record: &Record| {
        replicas.of_key(&record.key).is_some_and(|replica| replica.reader.reflects_loser(record))
    };
    let limit = host.memory.limit();
    host.conflicts.lock().confirm_pending(until, limit, is_visible_again);
}

/// Removes expired values from the records. It applies the keys' current TTLs first, because a key can get its TTL
/// after the conflict.
fn remove_expired_values(replicas: &Replicas) {
    let conflicts = &mut *replicas.home.host.conflicts.lock();
    let has_new_ttls =
        conflicts.records.apply_current_ttls(|key| replicas.of_key(key)?.reader.deadline(key));
    conflicts.is_changed |= conflicts.records.expire(wall()) || has_new_ttls;
}

/// Returns a page of this node's records, newest first.
pub(crate) fn page(replicas: &Replicas, query: &RecordsQuery) -> RecordsPage {
    confirm_pending(replicas, Duration::ZERO);
    fill_in_writer_names(replicas);
    remove_expired_values(replicas);
    let (now, conflicts) = (wall(), replicas.home.host.conflicts.lock());
    let all = conflicts.records.newest_first(query.key.as_ref()).into_iter();
    let mut rest = all.filter(|it| query.before.is_none_or(|before| it.number < before));
    let (mut records, mut bytes) = (Vec::new(), 0);
    while records.len() < query.records_max
        && bytes < PAGE_BYTES
        && let Some(mut record) = rest.next().cloned()
    {
        if query.shortens {
            record
                .sides_mut()
                .into_iter()
                .for_each(|side| _ = side.truncate_value(TRUNCATED_BYTES));
        }
        bytes += record.bytes();
        records.push(record);
    }
    let has_more = rest.next().is_some();
    RecordsPage { records, has_more, dropped: conflicts.records.dropped_count, now }
}

/// Expires, reports and saves the records until the node closes.
pub(crate) async fn save_periodically(file: Weak<ConflictFile>) {
    let (mut next_report_at, mut report_pause) = (Instant::now(), INTERVAL);
    loop {
        tick(INTERVAL).await;
        let Some(file) = file.upgrade().filter(|it| !it.host().is_closed()) else { return };
        let now = Instant::now();
        confirm_pending(&file.replicas, INTERVAL);
        remove_expired_values(&file.replicas);
        let (is_changed, unreported) = {
            let conflicts = &mut *file.host().conflicts.lock();
            (conflicts.is_changed, (now >= next_report_at).then(|| conflicts.unreported.take()))
        };
        match unreported {
            Some(Some((count, writer))) => {
                log::warn!("{}", log_line(writer.as_deref().unwrap_or("a member"), count));
                next_report_at = now + report_pause;
                report_pause = REPORT_PAUSE_MAX.min(2 * report_pause);
            }
            // A line was due, but no write has lost since the last one. So the back-off starts over.
            Some(None) => report_pause = INTERVAL,
            // No line is due yet.
            None => {}
        }
        if is_changed && now >= *file.next_save_at.lock() {
            task::spawn_blocking(move || file.save_or_warn()).await;
        }
    }
}

/// Formats the log line for writes that have lost. It omits their keys and values, which may be secrets.
fn log_line(writer: &str, count: u64) -> String {
    let node = printable(writer);
    let what = match count {
        1 => format!("{node}'s write lost to a concurrent write"),
        _ => format!("{count} writes lost to concurrent writes, most recently {node}'s"),
    };
    format!("{what}: `quorumor conflicts` shows the keys and values")
}
