//! The storage errors. Each message says what is wrong, where, and what to do next.
//!
//! Each way in which a directory can have been changed from outside has its own variant, so that callers can match on
//! it. Other operating system errors are [`StorageError::Io`], with the operation and the file.

use std::io;
use std::path::{Path, PathBuf};

use crate::system::advice;

/// An error of a data directory, or of its journal, snapshots or blobs.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// Another process, or this one, has the directory open. Nothing was changed.
    #[error(
        "{} is in use by {}: stop it first, or give this node a directory of its own",
        path.display(), holder.map_or("another process".to_owned(), |pid| format!("process {pid}"))
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The id of the process that holds the lock, if known.
        holder: Option<u32>,
    },
    /// The directory holds files that are not ours. Nothing was changed.
    #[error(
        "{} is not a data directory of this program and is not empty (it holds `{file}`): name \
         another directory, or empty this one", path.display()
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// One of the files.
        file: String,
    },
    /// The path is not a directory. Nothing was changed.
    #[error("{} is not a directory: name another path", path.display())]
    NotDirectory {
        /// The path.
        path: PathBuf,
    },
    /// The path is a symbolic link whose target does not exist. Nothing was changed.
    #[error(
        "{} is a symbolic link to {}, which does not exist: make that directory, or mount the \
         disk that it is on, or remove the link", path.display(), target.display()
    )]
    DanglingLink {
        /// The link.
        path: PathBuf,
        /// The link's target.
        target: PathBuf,
    },
    /// The directory cannot be written. Nothing was changed.
    #[error(
        "{} cannot be written ({source}): make it writable for this user, or name another \
         directory", path.display()
    )]
    ReadOnly {
        /// The directory or the file in it.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A newer version of this program has written the directory. No data was changed.
    #[error(
        "{} has format {found}, this program knows formats up to {known}: run the newer program \
         that wrote it", path.display()
    )]
    NewerFormat {
        /// The file with the newer format.
        path: PathBuf,
        /// The format that it has.
        found: u32,
        /// The newest format that this program knows.
        known: u32,
    },
    /// A required file is missing: the directory was only partly copied or restored.
    #[error(
        "{} is missing: the directory was copied or restored in part; copy all of it, with the \
         node stopped, or start with an empty directory to sync from the peers", path.display()
    )]
    Incomplete {
        /// The missing file.
        path: PathBuf,
    },
    /// A file belongs to another data directory.
    #[error(
        "{} belongs to another data directory: directories are copied as a whole; take the file \
         out, or restore the directory from one backup", path.display()
    )]
    Mixed {
        /// The file.
        path: PathBuf,
    },
    /// A file is corrupt. Nothing was truncated.
    #[error(
        "{} is damaged at byte {offset}: {what}; nothing was truncated. Check the disk; then \
         restore the directory from a backup, salvage what is readable, or start with an empty \
         directory to sync from the peers", path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset of the first unreadable record.
        offset: u64,
        /// What is wrong there.
        what: &'static str,
    },
    /// The caller rejected a record during replay.
    #[error(
        "a record in {} at byte {offset} cannot be applied: {reason}. Its checksum is valid, so \
         another version of this program wrote it: run that version, or salvage the directory",
        path.display()
    )]
    Rejected {
        /// The file.
        path: PathBuf,
        /// Where in the file the record begins.
        offset: u64,
        /// The caller's reason.
        reason: Rejected,
    },
    /// The caller passed an invalid blob name.
    #[error(
        "`{name}` is not a valid blob name: use up to 32 lower-case letters, digits and hyphens"
    )]
    BlobName {
        /// The name.
        name: String,
    },
    /// The caller passed a blob that exceeds the size limit. Nothing was changed.
    #[error("the blob `{name}` has {bytes} bytes, at most {most} are kept")]
    BlobTooLarge {
        /// The name.
        name: String,
        /// Its length.
        bytes: usize,
        /// The size limit.
        most: usize,
    },
    /// The caller tried to open a journal that is already open.
    #[error("the journal in {} is open already", path.display())]
    JournalOpen {
        /// The directory.
        path: PathBuf,
    },
    /// A snapshot is being written already: wait for it.
    #[error("a snapshot is being written already")]
    SnapshotRunning,
    /// The journal discarded records while the snapshot was written, which invalidates the snapshot. The old files
    /// remain.
    #[error("records were discarded while the snapshot was written; begin another one")]
    SnapshotOvertaken,
    /// The disk is full. Existing data is unchanged.
    #[error("no space for {}{}: {source}; {}", path.display(), format_needed(*needs), room_advice(path))]
    NoRoom {
        /// The file that could not be written.
        path: PathBuf,
        /// How many bytes it needs, if known.
        needs: Option<u64>,
        /// The operating system's error.
        source: io::Error,
    },
    /// The journal does not accept records at present.
    #[error(transparent)]
    Stopped(#[from] Stopped),
    /// The operating system refused an operation.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl StorageError {
    /// Wraps an I/O error with its file. A lack of space or permission gets its own variant.
    pub(crate) fn io(action: &'static str, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            kind if is_out_of_space(kind) => Self::NoRoom { path, needs: None, source },
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
                Self::ReadOnly { path, source }
            }
            _ => Self::Io { action, path, source },
        }
    }

    /// Adds the number of bytes needed to a `NoRoom` error. Other errors are unchanged.
    pub(super) fn with_needed_bytes(self, bytes: u64) -> Self {
        match self {
            Self::NoRoom { path, source, .. } => Self::NoRoom { path, needs: Some(bytes), source },
            error => error,
        }
    }

    /// Whether only disk space is lacking, so that a later retry may succeed.
    pub fn is_no_room(&self) -> bool {
        matches!(self, Self::NoRoom { .. })
    }
}

fn room_advice(file: &Path) -> String {
    file.parent().and_then(advice::more_inodes).unwrap_or_else(|| "free some space".to_owned())
}

fn format_needed(needs: Option<u64>) -> String {
    needs.map_or_else(String::new, |bytes| format!(", which needs {} KiB", bytes.div_ceil(1024)))
}

/// Whether the disk or a quota is full.
pub(super) fn is_out_of_space(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Why a record will not become durable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Stopped {
    /// The disk is full, and the record was discarded. The journal checks for space every second.
    #[error("the disk is full, writes are refused until space is freed: {reason}")]
    Full {
        /// The operating system's error, with the file.
        reason: String,
    },
    /// The disk failed. This is permanent, because a successful retry of a failed sync does not prove that the data is
    /// durable.
    #[error("the disk failed, nothing is written any more: {reason}; check it, then restart")]
    Failed {
        /// The operating system's error, with the file.
        reason: String,
    },
    /// The journal was closed.
    #[error("the journal is closed")]
    Closed,
}

/// The reason why the caller cannot apply a replayed record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Rejected(pub String);
