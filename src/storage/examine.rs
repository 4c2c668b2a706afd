//! Runs the start-up checks on a data directory without changing it.
//!
//! [`examine`] takes no lock, so it also works on a running node's directory, and ignores files that appear or vanish
//! meanwhile. It reads no records, so only a real start shows whether the journal can be replayed.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io;
use std::path::Path;

use super::directory::{check_is_new, file_names, is_absent, is_known_file, read_format};
use super::error::StorageError;
use super::recovery::check_required_segment;
use super::segment::parse_file_number;

/// The state in which a starting node would find a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Examined {
    /// It does not exist.
    Absent,
    /// It exists, but is not initialized.
    New,
    /// A node has initialized it.
    Begun,
}

/// Checks that [`Directory::open`](super::Directory::open) would accept a directory, that the segment which
/// `journal.blob` requires (or a later one) exists, and that each file is writable.
///
/// # Errors
/// The error with which a start would fail.
pub fn examine(path: &Path) -> Result<Examined, StorageError> {
    if is_absent(path)? {
        return Ok(Examined::Absent);
    }
    let is_new = check_is_new(path)?;
    let names = file_names(path)?;
    for name in names.iter().filter(|name| is_known_file(name)) {
        let path = path.join(name);
        if path.is_dir() {
            continue;
        }
        // Open each file for writing, to check the permissions. A file that has vanished is no error.
        match OpenOptions::new().read(true).write(true).open(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(StorageError::io("open", &path, error));
            }
            _ => {}
        }
    }
    if is_new {
        return Ok(Examined::New);
    }
    read_format(path)?;
    let numbers =
        |prefix| names.iter().filter_map(|name| parse_file_number(name, prefix)).collect();
    let (segments, snapshots): (BTreeSet<u64>, BTreeSet<u64>) =
        (numbers("segment-"), numbers("snapshot-"));
    check_required_segment(path, &segments, &snapshots)?;
    Ok(Examined::Begun)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::storage::tests::open_with;
    use crate::storage::{Directory, JournalOptions, Sync};

    /// Returns the name and content of every file in a directory.
    fn file_contents(path: &Path) -> Vec<(String, Vec<u8>)> {
        let names = file_names(path).unwrap_or_default().into_iter();
        names.map(|name| (name.clone(), fs::read(path.join(name)).unwrap_or_default())).collect()
    }

    /// `examine` agrees with `Directory::open`, works while the directory is locked, and changes nothing.
    #[test]
    fn examine_predicts_the_result_of_a_start() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        let examine_unchanged = || {
            let before = file_contents(&path);
            let examined = examine(&path);
            assert_eq!(file_contents(&path), before);
            examined
        };
        assert_eq!(examine_unchanged().unwrap(), Examined::Absent);
        fs::create_dir(&path).unwrap();
        assert_eq!(examine_unchanged().unwrap(), Examined::New);
        fs::write(path.join("thesis.txt"), "x").unwrap();
        assert!(matches!(examine_unchanged(), Err(StorageError::Foreign { .. })));
        fs::remove_file(path.join("thesis.txt")).unwrap();
        let directory = Directory::open(&path).unwrap();
        let (journal, ..) = open_with(&directory, JournalOptions::new(Sync::Always)).unwrap();
        assert_eq!(examine_unchanged().unwrap(), Examined::Begun);
        journal.close();
        drop(directory);
        assert_eq!(examine_unchanged().unwrap(), Examined::Begun);
        for name in ["journal.blob", "segment-000000000001", "format"] {
            let good = fs::read(path.join(name)).unwrap();
            fs::remove_file(path.join(name)).unwrap();
            assert!(matches!(examine_unchanged(), Err(StorageError::Incomplete { .. })), "{name}");
            fs::write(path.join(name), good).unwrap();
        }
        fs::write(path.join("format"), "x").unwrap();
        assert!(matches!(examine_unchanged(), Err(StorageError::Damaged { .. })));
    }
}
