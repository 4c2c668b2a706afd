//! The journal on a disk that is full or read-only.

#![allow(clippy::unwrap_used, reason = "a helper that fails ends its test")]

use std::fs;
use std::process::Command;

use quorumor::storage::*;

use crate::common::needs::{privileged, tool};
use crate::common::{PATIENCE, eventually, succeed};

/// Also returns the records that the journal had.
fn open(directory: &Directory) -> (Journal, Recovery, Vec<String>) {
    let options = JournalOptions { segment_bytes: 64 << 10, ..JournalOptions::new(Sync::Always) };
    let mut records = Vec::new();
    let mut visit = |frame: RecoveredFrame<'_>| {
        records.push(String::from_utf8_lossy(frame.bytes).into_owned());
        Ok(())
    };
    let (journal, recovery) = Journal::open(directory, options, &mut visit, &mut |_| {}).unwrap();
    (journal, recovery, records)
}

fn within_deadline<T>(wanted: impl Future<Output = T>) -> T {
    async_std::task::block_on(async_std::future::timeout(PATIENCE, wanted)).unwrap()
}

/// A file system of a few kilobytes, in memory; taken away when dropped.
struct SmallDisk {
    folder: tempfile::TempDir,
}

impl SmallDisk {
    fn mount(bytes: usize) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let size = format!("size={bytes}");
        privileged(tool("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(folder.path()));
        Self { folder }
    }

    fn remount(&self, options: &str) {
        let mut mount = Command::new("mount");
        let status = mount.args(["-o", &format!("remount,{options}")]).arg(self.folder.path());
        assert!(status.status().unwrap().success());
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.folder.path()).status();
    }
}

/// A full disk: records are refused with the reason and counted; room returns, a snapshot covers the
/// gap, records are durable again. A crash before that snapshot loses nothing that was reported durable.
#[test]
fn a_full_disk_and_room_again() {
    let disk = SmallDisk::mount(256 << 10);
    let directory = Directory::open(disk.folder.path().join("data")).unwrap();
    let (journal, ..) = open(&directory);
    let mut durable = 0_u64;
    let refused = loop {
        match within_deadline(journal.synced(journal.append(&[7; 1000]))) {
            Ok(()) => durable += 1,
            Err(stopped) => break stopped,
        }
    };
    assert!(
        matches!(&refused, Stopped::Full { reason }
            if reason.contains("segment-") && reason.contains("needs 64 KiB")),
        "{refused}"
    );
    assert!(refused.to_string().contains("disk is full"));
    assert!((100..256).contains(&durable), "{durable}");
    let full = journal.state();
    assert!(matches!(full, State::Full { .. }));
    assert!(matches!(
        journal.begin_snapshot(),
        Err(StorageError::Stopped(Stopped::Full { .. }) | StorageError::NoRoom { .. })
    ));
    journal.append(b"lost");
    assert_eq!(journal.counts().records_discarded, 2);
    assert_eq!(journal.durable(), Position(durable));

    disk.remount("size=1m");
    assert_eq!(within_deadline(journal.state_changed(&full)), State::CatchingUp);
    let after = journal.append(b"after");
    eventually("the write", || (journal.counts().records_written == durable + 1).then_some(()));
    assert_eq!(journal.durable(), Position(durable));

    let killed = tempfile::tempdir().unwrap();
    succeed(Command::new("cp").arg("-r").arg(directory.path()).arg(killed.path()));
    let (_, recovery, records) = open(&Directory::open(killed.path().join("data")).unwrap());
    assert_eq!((records.len() as u64, recovery.segments_after_gap > 0), (durable, true));

    let mut snapshot = journal.begin_snapshot().unwrap();
    snapshot.write(b"state").unwrap();
    let waiting = journal.append(b"while it is written");
    snapshot.finish().unwrap();
    assert_eq!(journal.state(), State::Open);
    within_deadline(journal.synced(after)).unwrap();
    within_deadline(journal.synced(waiting)).unwrap();
    drop(journal);
    let (_, recovery, records) = open(&directory);
    assert_eq!(records, ["state", "while it is written"]);
    assert_eq!(recovery.segments_after_gap, 0);
}

/// A snapshot that was begun before records were lost does not hide that they were.
#[test]
fn a_snapshot_across_a_gap_is_refused() {
    let disk = SmallDisk::mount(256 << 10);
    let directory = Directory::open(disk.folder.path().join("data")).unwrap();
    let (journal, ..) = open(&directory);
    let snapshot = journal.begin_snapshot().unwrap();
    while within_deadline(journal.synced(journal.append(&[7; 1000]))).is_ok() {}
    assert!(matches!(
        snapshot.finish(),
        Err(StorageError::SnapshotOvertaken | StorageError::NoRoom { .. })
    ));
    let full = journal.state();
    disk.remount("size=1m");
    assert_eq!(within_deadline(journal.state_changed(&full)), State::CatchingUp);
    journal.begin_snapshot().unwrap().finish().unwrap();
    assert_eq!(journal.state(), State::Open);
}

/// A disk that is full at the start: the journal opens, refuses, and takes records when there is room.
#[test]
fn full_at_the_start() {
    let disk = SmallDisk::mount(192 << 10);
    let directory = Directory::open(disk.folder.path().join("data")).unwrap();
    let (journal, ..) = open(&directory);
    within_deadline(journal.synced(journal.append(b"one"))).unwrap();
    drop(journal);
    let ballast = disk.folder.path().join("ballast");
    let _ = fs::write(&ballast, vec![1; 192 << 10]).unwrap_err();
    let (journal, _, records) = open(&directory);
    assert_eq!(records, ["one"]);
    let full = journal.state();
    assert!(matches!(full, State::Full { .. }));
    fs::remove_file(ballast).unwrap();
    // Nothing was discarded meanwhile, so nothing has to be covered.
    assert_eq!(within_deadline(journal.state_changed(&full)), State::Open);
    within_deadline(journal.synced(journal.append(b"two"))).unwrap();
    drop(journal);
    assert_eq!(open(&directory).2, ["one", "two"]);
}

/// A disk that cannot be written is named as such before anything is tried.
#[test]
fn a_disk_that_is_read_only() {
    let disk = SmallDisk::mount(64 << 10);
    let path = disk.folder.path().join("data");
    drop(Directory::open(&path).unwrap());
    disk.remount("ro");
    for path in [&path, &disk.folder.path().join("new")] {
        let error = Directory::open(path).unwrap_err();
        assert!(matches!(error, StorageError::ReadOnly { .. }), "{error}");
    }
}
