//! Salvage: opens a data directory whose `format` file is missing or damaged.
//!
//! The loss of that file's few bytes must not make all the data unreadable. The directory's id is also in the header of
//! every segment and snapshot, so the file is rebuilt from those. A damaged one is moved to a folder `damaged-<n>`.
//! `recovery` salvages the journal's files.
//!
//! Invariants: a directory that is not Quorumor's, or that a newer version wrote, is still refused. A crash during
//! salvage leaves a directory that is either repaired, or still refused by a normal start.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::directory::{
    Directory, FORMAT_FILE, check_is_new, create_if_absent, file_names, is_known_file, lock,
    random_id, read_format, remove_temporary_files, set_aside, write_format,
};
use super::error::StorageError;
use super::frame::{BadHeader, FILE_HEADER_BYTES, FileHeader, FileKind};
use super::recovery::{Skipped, record_skipped};
use super::segment::parse_file_number;
use super::snapshot::header_error;

impl Directory {
    /// Like [`Directory::open`], but rebuilds a missing or damaged `format` file. Also returns what was wrong.
    ///
    /// # Errors
    /// When the directory is in use, foreign, newer or not writable.
    pub(crate) fn salvage(path: impl AsRef<Path>) -> Result<(Self, Vec<Skipped>), StorageError> {
        let path = path.as_ref();
        create_if_absent(path)?;
        let Some(_) = format_error(path)? else { return Ok((Self::open(path)?, Vec::new())) };
        // Check before locking, so that no lock file is left in a foreign directory.
        let mut names = file_names(path)?.into_iter();
        if let Some(file) = names.find(|name| !is_known_file(name)) {
            return Err(StorageError::Foreign { path: path.to_owned(), file });
        }
        let lock = lock(path)?;
        // Check again under the lock, because another process may have repaired the directory meanwhile.
        let Some(format_error) = format_error(path)? else {
            drop(lock);
            return Ok((Self::open(path)?, Vec::new()));
        };
        let recovered_id = directory_id(path)?;
        remove_temporary_files(path)?;
        let id = recovered_id.map_or_else(|| random_id(path), Ok)?;
        if matches!(format_error, StorageError::Damaged { .. }) {
            set_aside(path, &[FORMAT_FILE])?;
        }
        write_format(path, id)?;
        let how_rebuilt = match recovered_id {
            Some(_) => "rebuilt from the other files",
            None => "rebuilt without its old contents, which no other file records",
        };
        let mut skipped = Vec::new();
        record_skipped(
            &mut skipped,
            &path.join(FORMAT_FILE),
            0,
            format!("{}; {how_rebuilt}", describe(&format_error)),
        );
        Ok((Self::from_locked(path, id, lock), skipped))
    }
}

fn describe(format_error: &StorageError) -> &'static str {
    match format_error {
        StorageError::Damaged { what, .. } => what,
        _ => "the file is missing",
    }
}

/// Returns the error that salvage has to repair, or `None` if the directory opens normally.
fn format_error(path: &Path) -> Result<Option<StorageError>, StorageError> {
    let opened = check_is_new(path)
        .and_then(|is_new| if is_new { Ok(()) } else { read_format(path).map(drop) });
    match opened {
        Ok(()) => Ok(None),
        Err(format_error @ (StorageError::Incomplete { .. } | StorageError::Damaged { .. })) => {
            Ok(Some(format_error))
        }
        Err(error) => Err(error),
    }
}

/// Returns the most common directory id in the headers of segments and snapshots, or `None` if none is readable.
fn directory_id(path: &Path) -> Result<Option<[u8; 16]>, StorageError> {
    let mut counts: BTreeMap<[u8; 16], usize> = BTreeMap::new();
    for name in file_names(path)? {
        let kinds = [(FileKind::Segment, "segment-"), (FileKind::Snapshot, "snapshot-")];
        let kind = kinds.into_iter().find(|(_, prefix)| parse_file_number(&name, prefix).is_some());
        let Some((kind, _)) = kind else { continue };
        let path = path.join(name);
        let mut header = Vec::new();
        File::open(&path)
            .and_then(|file| file.take(FILE_HEADER_BYTES as u64).read_to_end(&mut header))
            .map_err(|source| StorageError::io("read", &path, source))?;
        match FileHeader::decode_any(&header, kind) {
            Ok(header) => *counts.entry(header.directory_id).or_default() += 1,
            Err(bad @ BadHeader::Newer(_)) => return Err(header_error(&path, bad)),
            Err(_) => {}
        }
    }
    Ok(counts.into_iter().max_by_key(|(_, count)| *count).map(|(id, _)| id))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::{Duration, Instant};

    use futures_lite::future::block_on;

    use super::*;
    use crate::storage::tests::{flipped, open_with, set_version};
    use crate::storage::{JournalOptions, Sync};

    // The last argument of `options` and `read`.
    const SALVAGE: bool = true;
    const NORMAL_START: bool = false;

    fn options(salvage: bool) -> JournalOptions {
        JournalOptions { salvage, segment_bytes: 220, ..JournalOptions::new(Sync::Always) }
    }

    fn read(directory: &Directory, salvage: bool) -> Result<Vec<Vec<u8>>, StorageError> {
        let (journal, _, records) = open_with(directory, options(salvage))?;
        journal.close();
        Ok(records)
    }

    /// A directory with some records in several segments.
    fn filled_directory() -> (tempfile::TempDir, Vec<Vec<u8>>) {
        let folder = tempfile::tempdir().unwrap();
        let directory = Directory::open(folder.path()).unwrap();
        let (journal, ..) = open_with(&directory, options(NORMAL_START)).unwrap();
        let records: Vec<Vec<u8>> = (0..9).map(|number| vec![number; 60]).collect();
        for record in &records {
            block_on(journal.synced(journal.append(record))).unwrap();
        }
        (folder, records)
    }

    /// Salvages an unused directory, with retries: a child process that another test has just forked may briefly hold a
    /// copy of the lock.
    fn salvage(path: &Path) -> (Directory, Vec<Skipped>) {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            match Directory::salvage(path) {
                Err(StorageError::InUse { .. }) if Instant::now() < deadline => {
                    std::thread::yield_now();
                }
                salvaged => return salvaged.unwrap(),
            }
        }
    }

    /// A directory whose format file is missing or has any bit flipped is refused. Salvage restores its id and all
    /// records, and keeps the damaged file.
    #[test]
    fn the_format_file_is_rebuilt() {
        let (folder, records) = filled_directory();
        let id = Directory::open(folder.path()).unwrap().id();
        let path = folder.path().join(FORMAT_FILE);
        let good = fs::read(&path).unwrap();
        let mut corrupted: Vec<_> =
            (0..good.len() * 8).map(|bit| Some(flipped(&good, bit))).collect();
        corrupted.extend([None, Some(Vec::new())]);
        for bad in corrupted {
            match &bad {
                Some(bad) => fs::write(&path, bad).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }
            Directory::open(folder.path()).unwrap_err();
            let (directory, skipped) = salvage(folder.path());
            assert_eq!((directory.id(), skipped.len()), (id, 1), "{skipped:?}");
            assert!(skipped[0].path.ends_with(FORMAT_FILE));
            drop(directory);
            assert_eq!(fs::read(&path).unwrap(), good);
            if let Some(bad) = bad {
                assert_eq!(fs::read(folder.path().join("damaged-1/format")).unwrap(), bad);
                fs::remove_dir_all(folder.path().join("damaged-1")).unwrap();
            }
        }
        let (directory, skipped) = salvage(folder.path());
        assert_eq!(skipped, []);
        assert_eq!(read(&directory, NORMAL_START).unwrap(), records);
    }

    /// A foreign or newer directory is refused and left unchanged.
    #[test]
    fn a_foreign_or_newer_directory_is_not_salvaged() {
        let (folder, _) = filled_directory();
        fs::remove_file(folder.path().join(FORMAT_FILE)).unwrap();
        let thesis = folder.path().join("thesis.txt");
        fs::write(&thesis, "x").unwrap();
        let before = file_names(folder.path()).unwrap();
        let error = Directory::salvage(folder.path()).unwrap_err();
        assert!(matches!(error, StorageError::Foreign { .. }), "{error}");
        assert_eq!(file_names(folder.path()).unwrap(), before);
        fs::remove_file(thesis).unwrap();
        let path = folder.path().join("segment-000000000001");
        let mut bytes = fs::read(&path).unwrap();
        set_version(&mut bytes[..FILE_HEADER_BYTES], 9);
        fs::write(&path, bytes).unwrap();
        let error = Directory::salvage(folder.path()).unwrap_err();
        assert!(matches!(error, StorageError::NewerFormat { found: 9, .. }), "{error}");
        assert!(!folder.path().join(FORMAT_FILE).exists());
    }

    /// The loss of the last segments is reported at every start, until a snapshot has been written.
    #[test]
    fn missing_last_segments_are_reported_again_after_salvage() {
        let (folder, records) = filled_directory();
        let mut names = file_names(folder.path()).unwrap();
        names.retain(|name| parse_file_number(name, "segment-").is_some());
        names.sort();
        // Remove two, because the last one may be only preallocated.
        for name in names.iter().rev().take(2) {
            fs::remove_file(folder.path().join(name)).unwrap();
        }
        let directory = Directory::open(folder.path()).unwrap();
        for _ in 0..2 {
            let error = read(&directory, NORMAL_START).unwrap_err();
            assert!(matches!(error, StorageError::Incomplete { .. }), "{error}");
            let left = read(&directory, SALVAGE).unwrap();
            assert!(!left.is_empty() && left.len() < records.len(), "{left:?}");
        }
    }

    /// If all journal files are missing, salvage yields an empty journal.
    #[test]
    fn a_directory_without_journal_files_is_salvaged_empty() {
        let (folder, _) = filled_directory();
        for name in file_names(folder.path()).unwrap() {
            if name.starts_with("segment-") || name == "journal.blob" {
                fs::remove_file(folder.path().join(name)).unwrap();
            }
        }
        let directory = Directory::open(folder.path()).unwrap();
        let error = read(&directory, NORMAL_START).unwrap_err();
        assert!(matches!(error, StorageError::Incomplete { .. }), "{error}");
        assert!(read(&directory, SALVAGE).unwrap().is_empty());
        // A normal start keeps failing until a snapshot has been written.
        let error = read(&directory, NORMAL_START).unwrap_err();
        assert!(matches!(error, StorageError::Incomplete { .. }), "{error}");
    }
}
