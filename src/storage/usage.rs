//! Asks the file system what a data directory takes and what is free, and resizes the directory's *spare file*.
//!
//! The spare file has no content. It only holds space that no other program can take, until the node needs it.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::Path;

use fs4::FileExt;

use super::directory::{SPARE_FILE, TEMPORARY_SUFFIX, file_names};
use super::error::is_out_of_space;
use crate::system;

/// Stands for a size that nothing limits. It is small enough for sums and products.
pub(super) const UNLIMITED: i64 = i64::MAX / 64;

/// The bytes of a directory's files, except its blobs, and of the free space.
#[derive(Default)]
pub(super) struct Usage {
    /// The segments and the complete snapshots.
    pub(super) files: i64,
    pub(super) running_snapshot: i64,
    pub(super) spare: i64,
    /// `UNLIMITED` if the operating system does not report it.
    pub(super) free: i64,
}

impl Usage {
    /// Files that change meanwhile count with their greater size, so that the budget never seems to shrink.
    pub(super) fn read(path: &Path) -> Self {
        let (before, free, after) = (Self::of_files(path), free_bytes(path), Self::of_files(path));
        Self { free, ..if before.taken() > after.taken() { before } else { after } }
    }

    pub(super) fn taken(&self) -> i64 {
        self.files + self.running_snapshot + self.spare
    }

    fn of_files(path: &Path) -> Self {
        let mut usage = Self::default();
        for name in file_names(path).unwrap_or_default() {
            let length = || fs::metadata(path.join(&name)).map_or(0, |it| it.len() as i64);
            if name == SPARE_FILE {
                // Where preallocation makes a sparse file, as on ZFS, its length holds no space.
                let allocated = File::open(path.join(&name)).and_then(|it| it.allocated_size());
                usage.spare = length().min(allocated.unwrap_or(0) as i64);
            } else if name.starts_with("snapshot-") && name.ends_with(TEMPORARY_SUFFIX) {
                usage.running_snapshot = length();
            } else if name.starts_with("snapshot-") || name.starts_with("segment-") {
                usage.files += length();
            }
        }
        usage
    }
}

/// Makes the spare file of the directory at `path` hold `bytes`.
pub(super) fn resize_spare(path: &Path, bytes: i64) -> io::Result<()> {
    // The system would end the process with a signal.
    if system::file_bytes_max().is_some_and(|limit| bytes as u64 > limit) {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let spare = path.join(SPARE_FILE);
    let file = system::open_private(OpenOptions::new().write(true).create(true), &spare)?;
    let growth = bytes - file.metadata()?.len() as i64;
    if growth >= 0 {
        #[cfg(test)]
        super::modelled_disk::claim(path, growth)?;
        return system::allocate(&file, bytes as u64);
    }
    let shorten = || {
        #[cfg(test)]
        super::modelled_disk::truncate(path)?;
        file.set_len(bytes as u64)
    };
    match shorten() {
        // At a quota that is used up, btrfs can remove a file, but not shorten it.
        Err(error) if is_out_of_space(error.kind()) => {
            drop(file);
            fs::remove_file(&spare)?;
            resize_spare(path, bytes)
        }
        result => result,
    }
}

fn free_bytes(path: &Path) -> i64 {
    #[cfg(test)]
    if let Some(free) = super::modelled_disk::free_bytes(path) {
        return free;
    }
    let disk = fs4::statvfs(path).ok().filter(|it| it.total_space() > 0);
    disk.map_or(UNLIMITED, |it| it.available_space().min(UNLIMITED as u64) as i64)
}
