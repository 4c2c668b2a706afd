//! A small disk for tests. The files are real, and the model decides how much is free and which writes are refused.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::lock::Mutex;

/// The modelled disks, by their data directory. All other directories are on the real disk.
static DISKS: Mutex<BTreeMap<PathBuf, Disk>> = Mutex::new(BTreeMap::new());

#[derive(Debug, Clone, Copy)]
pub(super) struct Disk {
    /// What other programs leave to the directory.
    pub(super) bytes: i64,
    /// A limit that the free space does not show.
    pub(super) quota: i64,
    /// Whether the directories beside this one are on the same disk.
    pub(super) is_shared: bool,
}

pub(super) fn set(path: &Path, disk: Disk) {
    DISKS.lock().insert(path.to_owned(), disk);
}

/// Returns the space that a directory's files take, in whole blocks.
pub(super) fn used_bytes(path: &Path) -> i64 {
    let length = |entry: io::Result<fs::DirEntry>| fs::metadata(entry.ok()?.path()).ok();
    let files = fs::read_dir(path).into_iter().flatten().filter_map(length);
    files.map(|file| file.len().next_multiple_of(4096) as i64).sum()
}

/// Returns the space that all directories on a disk take.
fn disk_used_bytes(path: &Path, disk: Disk) -> i64 {
    let Some(parent) = path.parent().filter(|_| disk.is_shared) else { return used_bytes(path) };
    fs::read_dir(parent).into_iter().flatten().flatten().map(|it| used_bytes(&it.path())).sum()
}

pub(super) fn free_bytes(path: &Path) -> Option<i64> {
    let disk = *DISKS.lock().get(path)?;
    Some((disk.bytes - disk_used_bytes(path, disk)).max(0))
}

/// Fails as a write of `bytes` more would.
pub(super) fn claim(path: &Path, bytes: i64) -> io::Result<()> {
    let Some(disk) = DISKS.lock().get(path).copied() else { return Ok(()) };
    match disk_used_bytes(path, disk) + bytes {
        used if used > disk.bytes => Err(io::ErrorKind::StorageFull.into()),
        used if used > disk.quota => Err(io::ErrorKind::QuotaExceeded.into()),
        _ => Ok(()),
    }
}

/// Fails as shortening a file does on btrfs, which needs some of the quota for that.
pub(super) fn truncate(path: &Path) -> io::Result<()> {
    let is_used_up = |disk: &Disk| used_bytes(path) + (64 << 10) > disk.quota;
    let disk = DISKS.lock().get(path).copied();
    if disk.as_ref().is_some_and(is_used_up) {
        Err(io::ErrorKind::QuotaExceeded.into())
    } else {
        Ok(())
    }
}
