//! Tests of the journal: appends, syncs, restarts, kills, snapshots, salvage and disk failure.

use std::fs;
use std::path::Path;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future::{self, block_on};

use super::directory::file_names;
use super::frame::{FILE_HEADER_BYTES, FRAME_HEADER_BYTES};
use super::*;
use crate::lock::Mutex;

/// A timeout that no test reaches, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

pub(super) fn open_with(
    directory: &Directory,
    options: JournalOptions,
) -> Result<(Journal, Recovery, Vec<Vec<u8>>), StorageError> {
    let mut records = Vec::new();
    let mut visit = |frame: RecoveredFrame<'_>| {
        records.push(frame.bytes.to_vec());
        Ok(())
    };
    let (journal, recovery) = Journal::open(directory, options, &mut visit, &mut |_| {})?;
    Ok((journal, recovery, records))
}

fn small_segments(sync: Sync) -> JournalOptions {
    JournalOptions { segment_bytes: 4096, ..JournalOptions::new(sync) }
}

fn open(directory: &Directory) -> (Journal, Recovery, Vec<Vec<u8>>) {
    open_with(directory, small_segments(Sync::Always)).unwrap()
}

/// Creates a data directory inside a temporary folder, which can also hold copies of it.
pub(super) fn temp_directory() -> (tempfile::TempDir, Directory) {
    let folder = tempfile::tempdir().unwrap();
    let directory = Directory::open(folder.path().join("live")).unwrap();
    (folder, directory)
}

/// Like `temp_directory`, and opens the journal.
fn temp_journal() -> (tempfile::TempDir, Directory, Journal) {
    let (folder, directory) = temp_directory();
    let (journal, ..) = open(&directory);
    (folder, directory, journal)
}

/// Returns a copy of `good` with one bit flipped.
pub(super) fn flipped(good: &[u8], bit: usize) -> Vec<u8> {
    let mut bad = good.to_vec();
    bad[bit / 8] ^= 1 << (bit % 8);
    bad
}

/// Sets a header's format version, and updates its checksum.
pub(super) fn set_version(header: &mut [u8], version: u8) {
    let (body, crc) = header.split_last_chunk_mut().unwrap();
    // The version follows the 8 magic bytes.
    body[8] = version;
    *crc = crc32c::crc32c(body).to_le_bytes();
}

fn texts(records: &[Vec<u8>]) -> Vec<String> {
    records.iter().map(|record| String::from_utf8_lossy(record).into_owned()).collect()
}

/// Blocks on a future, and panics after `DEADLINE`.
fn within_deadline<T>(wanted: impl Future<Output = T>) -> T {
    let late = async {
        async_io::Timer::after(DEADLINE).await;
        None
    };
    block_on(future::or(async { Some(wanted.await) }, late)).expect("not within the deadline")
}

fn wait_until(what: &str, mut ready: impl FnMut() -> bool) {
    let began = Instant::now();
    while !ready() {
        assert!(began.elapsed() < DEADLINE, "{what}");
        std::thread::yield_now();
    }
}

/// Copies a data directory without its lock. For an open journal, that gives the files that a kill would leave.
fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for name in file_names(from).unwrap() {
        if from.join(&name).is_file() && name != "lock" {
            fs::copy(from.join(&name), to.join(&name)).unwrap();
        }
    }
}

/// Records of any length are recovered in order after each of several graceful restarts. A restart without writes adds
/// no files.
#[test]
fn records_are_recovered_after_graceful_restarts() {
    let (_folder, directory) = temp_directory();
    let mut expected: Vec<Vec<u8>> = Vec::new();
    for round in 0..4_usize {
        let (journal, recovery, records) = open(&directory);
        assert_eq!(records, expected);
        assert_eq!(recovery.frames, expected.len() as u64);
        let mut last = Position(0);
        for length in [0, 1, 100, 5_000, 70_000, 3, 4_000, 200_000] {
            let record = vec![round as u8; length + round];
            let position = journal.append(&record);
            assert!(position > last);
            last = position;
            expected.push(record);
        }
        within_deadline(journal.synced(last)).unwrap();
        assert_eq!(journal.durable(), last);
        journal.close();
        assert_eq!(journal.state(), State::Closed);
        assert_eq!(block_on(journal.synced(journal.append(b"late"))), Err(Stopped::Closed));
        assert_eq!(journal.counts().records_discarded, 1);
    }
    let files = |directory: &Directory| file_names(directory.path()).unwrap();
    drop(open(&directory));
    let before = files(&directory);
    for _ in 0..3 {
        drop(open(&directory));
        assert_eq!(files(&directory), before);
    }
}

/// A directory's journal can be opened again only after it was closed.
#[test]
fn a_journal_cannot_be_opened_twice() {
    let (_folder, directory, journal) = temp_journal();
    let error = open_with(&directory, small_segments(Sync::Always)).unwrap_err();
    assert!(matches!(error, StorageError::JournalOpen { .. }));
    drop(journal);
    open(&directory);
}

/// A record of the maximum size, which exceeds a usual segment, is recovered.
#[test]
fn the_longest_record_is_recovered() {
    let (_folder, directory, journal) = temp_journal();
    journal.append(b"before");
    let mut record = vec![1; PAYLOAD_BYTES_MAX];
    record[PAYLOAD_BYTES_MAX / 2] = 7;
    let position = journal.append(&record);
    assert!(journal.pending_bytes() > 0 || journal.durable() >= position);
    within_deadline(journal.synced(journal.append(b"after"))).unwrap();
    drop(journal);
    let (_, _, records) = open(&directory);
    assert_eq!(records.len(), 3);
    assert!(records[1] == record);
    assert_eq!(records[2], b"after");
}

/// The records of many threads all become durable, in fewer syncs than records. The callback gets increasing positions.
#[test]
fn many_writers_share_syncs() {
    let (_folder, directory) = temp_directory();
    let reported = Arc::new(Mutex::new(Vec::new()));
    let callback_log = Arc::clone(&reported);
    let on_durable: OnDurable = Box::new(move |position| callback_log.lock().push(position));
    let options = JournalOptions { on_durable, ..JournalOptions::new(Sync::Always) };
    let (journal, ..) = open_with(&directory, options).unwrap();
    std::thread::scope(|scope| {
        for writer in 0..8_u8 {
            let journal = journal.clone();
            scope.spawn(move || {
                for number in 0..50_u8 {
                    block_on(journal.synced(journal.append(&[writer, number]))).unwrap();
                }
            });
        }
    });
    let counts = journal.counts();
    assert_eq!((counts.records_written, counts.records_discarded), (400, 0));
    assert!(counts.syncs < 400, "{counts:?}");
    assert!(counts.sync_longest >= counts.sync_last && counts.sync_last > Duration::ZERO);
    drop(journal);
    let reported = reported.lock();
    assert!(reported.is_sorted());
    assert_eq!(reported.last(), Some(&Position(400)));
    let (_, _, records) = open(&directory);
    for writer in 0..8_u8 {
        let own: Vec<u8> =
            records.iter().filter(|record| record[0] == writer).map(|record| record[1]).collect();
        assert_eq!(own, (0..50).collect::<Vec<u8>>());
    }
}

/// With an interval, records reach the operating system promptly, but are synced only after the interval or on request.
#[test]
fn records_are_synced_after_the_interval_or_on_request() {
    let (folder, directory) = temp_directory();
    let long = Duration::from_secs(3600);
    let (journal, ..) = open_with(&directory, small_segments(Sync::Interval(long))).unwrap();
    let first = journal.append(b"one");
    wait_until("written", || journal.counts().records_written == 1);
    assert_eq!((journal.counts().syncs, journal.durable()), (0, Position(0)));
    journal.sync_now();
    within_deadline(journal.synced(first)).unwrap();
    let second = journal.append(b"two");
    wait_until("written", || journal.counts().records_written == 2);
    // Simulate a kill: the records that the operating system has are recovered.
    let killed = folder.path().join("killed");
    copy(directory.path(), &killed);
    let (_, _, records) = open(&Directory::open(&killed).unwrap());
    assert_eq!(texts(&records), ["one", "two"]);
    assert_eq!(journal.durable(), first);
    journal.close();
    assert_eq!(journal.durable(), second);

    let brief = Duration::from_millis(30);
    let (journal, ..) = open_with(&directory, small_segments(Sync::Interval(brief))).unwrap();
    let began = Instant::now();
    within_deadline(journal.synced(journal.append(b"three"))).unwrap();
    assert!(began.elapsed() >= brief);
}

/// A torn tail is truncated permanently, and new records follow the intact ones.
#[test]
fn a_torn_tail_is_truncated() {
    let (folder, live, journal) = temp_journal();
    for text in ["one", "two"] {
        within_deadline(journal.synced(journal.append(text.as_bytes()))).unwrap();
    }
    let killed = folder.path().join("killed");
    copy(live.path(), &killed);
    let path = segment::segment_path(&killed, 1);
    let mut bytes = fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[end] ^= 1;
    fs::write(&path, bytes).unwrap();
    let directory = Directory::open(&killed).unwrap();
    let (journal, recovery, records) = open(&directory);
    assert_eq!(texts(&records), ["one"]);
    let cut = recovery.cut.unwrap();
    // "one" and "two" have frames of the same length, and the second is cut.
    let frame_bytes = (FRAME_HEADER_BYTES + "one".len()) as u64;
    let second_offset = FILE_HEADER_BYTES as u64 + frame_bytes;
    assert_eq!((cut.path, cut.offset, cut.bytes), (path, second_offset, frame_bytes));
    within_deadline(journal.synced(journal.append(b"three"))).unwrap();
    drop(journal);
    let (_, recovery, records) = open(&directory);
    assert_eq!((texts(&records), recovery.cut), (vec!["one".to_owned(), "three".to_owned()], None));
}

/// A snapshot replaces the earlier records. Records appended while it was written are replayed after it.
#[test]
fn a_snapshot_replaces_segments() {
    let (_folder, directory, journal) = temp_journal();
    for _ in 0..100 {
        journal.append(&[b'x'; 1000]);
    }
    within_deadline(journal.synced(journal.appended())).unwrap();
    let before = journal.disk_bytes();
    assert!(before > 100_000);
    for round in 0..3 {
        let mut snapshot = journal.begin_snapshot().unwrap();
        assert!(matches!(journal.begin_snapshot(), Err(StorageError::SnapshotRunning)));
        journal.append(b"meanwhile");
        snapshot.write(b"state").unwrap();
        snapshot.write(format!("round {round}").as_bytes()).unwrap();
        let done = snapshot.finish().unwrap();
        assert_eq!(done.frames, 2);
        assert_eq!(journal.durable(), journal.appended());
    }
    assert!(journal.disk_bytes() < 10_000, "{}", journal.disk_bytes());
    assert_eq!(journal.counts().segments, 1);
    journal.append(b"after");
    drop(journal);
    let (_, recovery, records) = open(&directory);
    assert_eq!(texts(&records), ["state", "round 2", "meanwhile", "after"]);
    assert_eq!((recovery.frames, recovery.segments), (4, 1));
    let snapshots = file_names(directory.path()).unwrap();
    assert_eq!(snapshots.iter().filter(|name| name.starts_with("snapshot-")).count(), 1);
}

/// A snapshot that is dropped, or interrupted by a crash, has no effect.
#[test]
fn an_unfinished_snapshot_has_no_effect() {
    let (folder, live, journal) = temp_journal();
    journal.append(b"one");
    let mut snapshot = journal.begin_snapshot().unwrap();
    snapshot.write(&vec![1; 3 << 20]).unwrap();
    within_deadline(journal.synced(journal.append(b"two"))).unwrap();
    let killed = folder.path().join("killed");
    copy(live.path(), &killed);
    assert!(file_names(&killed).unwrap().iter().any(|name| name.starts_with("snapshot-")));
    drop(snapshot);
    for path in [live.path(), &killed] {
        if path == killed {
            drop(Directory::open(path).unwrap());
        }
        let names = file_names(path).unwrap();
        assert!(!names.iter().any(|name| name.starts_with("snapshot-")), "{names:?}");
    }
    journal.begin_snapshot().unwrap().finish().unwrap();
    let (_, _, records) = open(&Directory::open(&killed).unwrap());
    assert_eq!(texts(&records), ["one", "two"]);
}

/// A crash leaves both a new snapshot and the files that it replaces. Recovery uses the new one and removes the rest,
/// or falls back to the old files if the new one is damaged.
#[test]
fn a_crash_before_old_files_are_removed_is_recovered() {
    let (folder, live, journal) = temp_journal();
    journal.append(b"one");
    let mut snapshot = journal.begin_snapshot().unwrap();
    snapshot.write(b"state 1").unwrap();
    snapshot.finish().unwrap();
    within_deadline(journal.synced(journal.append(b"two"))).unwrap();
    let mut snapshot = journal.begin_snapshot().unwrap();
    snapshot.write(b"state 2").unwrap();
    let both = folder.path().join("both");
    copy(live.path(), &both);
    let done = snapshot.finish().unwrap();
    let name = segment::snapshot_path(Path::new(""), done.number);
    fs::copy(live.path().join(&name), both.join(&name)).unwrap();
    let damaged = folder.path().join("damaged");
    copy(&both, &damaged);

    let both = Directory::open(&both).unwrap();
    let (journal, recovery, records) = open(&both);
    assert_eq!((texts(&records), recovery.set_aside), (vec!["state 2".to_owned()], None));
    assert_eq!(journal.counts().segments, 1);
    let snapshots = file_names(both.path()).unwrap();
    assert_eq!(snapshots.iter().filter(|name| name.starts_with("snapshot-")).count(), 1);

    let mut bytes = fs::read(damaged.join(&name)).unwrap();
    // Damage the header of the snapshot's first frame.
    bytes[FILE_HEADER_BYTES + 6] ^= 4;
    fs::write(damaged.join(&name), bytes).unwrap();
    let damaged = Directory::open(&damaged).unwrap();
    let (_, recovery, records) = open(&damaged);
    assert_eq!(texts(&records), ["state 1", "two"]);
    assert!(recovery.set_aside.unwrap().join(&name).exists());
}

/// Damage fails every normal start. Salvage reads the other records, but nothing is durable until a snapshot is
/// complete. The old files are then set aside, and a normal start works again.
#[test]
fn damage_is_salvaged() {
    let (_folder, directory, journal) = temp_journal();
    for text in ["one", "two", "three"] {
        journal.append(text.as_bytes());
    }
    drop(journal);
    let path = segment::segment_path(directory.path(), 1);
    let mut bytes = fs::read(&path).unwrap();
    let payload_offset = bytes.windows(3).position(|window| window == b"two").unwrap();
    let frame_offset = (payload_offset - FRAME_HEADER_BYTES) as u64;
    bytes[payload_offset] ^= 1;
    fs::write(&path, bytes).unwrap();
    let is_that_damage = |error: StorageError| match error {
        StorageError::Damaged { path: named, offset, .. } => {
            named == path && offset == frame_offset
        }
        _ => false,
    };
    assert!(is_that_damage(open_with(&directory, small_segments(Sync::Always)).unwrap_err()));

    let salvage = || JournalOptions { salvage: true, ..small_segments(Sync::Always) };
    let (journal, recovery, records) = open_with(&directory, salvage()).unwrap();
    assert_eq!(texts(&records), ["one", "three"]);
    assert_eq!(recovery.skipped.len(), 1);
    assert_eq!(recovery.skipped[0].offset, frame_offset);
    assert_eq!(journal.state(), State::CatchingUp);
    let pending_position = journal.append(b"four");
    wait_until("synced", || journal.counts().syncs > 0);
    assert_eq!(journal.durable(), Position(0));
    drop(journal);
    // Without a snapshot nothing has changed.
    assert!(is_that_damage(open_with(&directory, small_segments(Sync::Always)).unwrap_err()));

    let (journal, _, records) = open_with(&directory, salvage()).unwrap();
    assert_eq!(texts(&records), ["one", "three", "four"]);
    let mut snapshot = journal.begin_snapshot().unwrap();
    for record in &records {
        snapshot.write(record).unwrap();
    }
    let position = journal.append(b"five");
    assert!(position >= pending_position);
    snapshot.finish().unwrap();
    assert_eq!(journal.state(), State::Open);
    within_deadline(journal.synced(position)).unwrap();
    drop(journal);
    let aside = file_names(&directory.path().join("damaged-1")).unwrap();
    assert!(aside.contains(&"segment-000000000001".to_owned()), "{aside:?}");
    let (_, _, records) = open(&directory);
    assert_eq!(texts(&records), ["one", "three", "four", "five"]);
}

/// A record that the caller rejects is reported with its offset, and stays in the journal.
#[test]
fn a_rejected_record_is_reported_and_kept() {
    let (_folder, directory, journal) = temp_journal();
    journal.append(b"from the future");
    drop(journal);
    let mut visit = |_: RecoveredFrame<'_>| Err(Rejected("kind 77".to_owned()));
    let opened = Journal::open(&directory, small_segments(Sync::Always), &mut visit, &mut |_| {});
    let error = opened.unwrap_err();
    let first_offset = FILE_HEADER_BYTES as u64;
    assert!(
        matches!(&error, StorageError::Rejected { offset, .. } if *offset == first_offset),
        "{error}"
    );
    assert!(error.to_string().contains("kind 77"));
    assert_eq!(texts(&open(&directory).2), ["from the future"]);
}

/// Recovery progress increases until it reaches the total.
#[test]
fn recovery_reports_progress() {
    let (_folder, directory, journal) = temp_journal();
    let mut snapshot = journal.begin_snapshot().unwrap();
    for _ in 0..5 {
        snapshot.write(&[0; 1 << 20]).unwrap();
    }
    snapshot.finish().unwrap();
    for _ in 0..20 {
        journal.append(&[1; 1000]);
    }
    drop(journal);
    let mut reported = Vec::new();
    let mut progress = |it: Progress| reported.push((it.bytes_read, it.bytes_total));
    let options = small_segments(Sync::Always);
    let opened = Journal::open(&directory, options, &mut |_| Ok(()), &mut progress).unwrap();
    assert!(reported.len() > 5 && reported.is_sorted(), "{reported:?}");
    let total = reported[0].1;
    assert_eq!(reported.last(), Some(&(total, total)));
    assert_eq!(opened.1.bytes, total);
}

/// After a disk failure, here a deleted directory, the journal stops permanently and reports that to all callers.
#[test]
#[cfg_attr(windows, ignore = "deletes a directory with open files")]
fn a_disk_failure_is_permanent() {
    let (_folder, directory, journal) = temp_journal();
    within_deadline(journal.synced(journal.append(b"kept"))).unwrap();
    fs::remove_dir_all(directory.path()).unwrap();
    let mut last = Position(0);
    for _ in 0..10 {
        last = journal.append(&[0; 4000]);
    }
    let error = within_deadline(journal.synced(last)).unwrap_err();
    assert!(matches!(&error, Stopped::Failed { reason } if reason.contains("segment-")), "{error}");
    let state = within_deadline(journal.state_changed(&State::Open));
    assert!(matches!(state, State::Failed { .. }));
    within_deadline(journal.synced(Position(1))).unwrap();
    assert!(matches!(block_on(journal.synced(journal.append(b"x"))), Err(Stopped::Failed { .. })));
    assert!(matches!(journal.begin_snapshot(), Err(StorageError::Stopped(Stopped::Failed { .. }))));
    assert!(journal.counts().records_discarded > 0);
    journal.close();
    assert!(matches!(journal.state(), State::Failed { .. }));
}
