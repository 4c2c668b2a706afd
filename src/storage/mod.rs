//! Durable storage: a locked data directory, an append-only journal, and snapshots.
//!
//! This module stores opaque records. It uses blocking I/O and two threads of its own. The layers above decide what a
//! record means, and what to do when the disk is full.
//!
//! A [`Directory`] belongs to one process at a time. It holds small named *blobs*, such as the node's identity, and the
//! files of one [`Journal`]: *segments*, to which records are appended, and *snapshots*, each of which replaces all
//! segments before it.
//!
//! One sync takes as long as handling two hundred records, so the journal uses group commit: [`Journal::append`] only
//! copies a record, and one thread writes and syncs all records that arrived during the previous sync. A caller that
//! must not reply before a record is durable waits for its [`Position`] ([`Journal::synced`]) or gets a callback
//! ([`JournalOptions::on_durable`]).
//!
//! # After a crash
//!
//! [`Journal::open`] replays the newest snapshot and all records after it, in order. They include all durable records
//! and possibly some later ones, but never a hole. The last segment can end in three ways:
//! - *Zeros*: the process was killed.
//! - A *torn tail* of invalid bytes: the power failed while they were written. They were never reported as durable, and
//!   are truncated. Corruption of the last synced batch looks the same, unless a later record follows it.
//! - *Damage*: a record is unreadable, although a later record says that it had been synced. Durable data is then lost.
//!   Nothing is truncated, and the error names the file and the offset. An operator decides whether to restore, salvage
//!   ([`JournalOptions::salvage`]), or start empty and sync from the peers.
//!
//! # When the disk is full
//!
//! Segments are preallocated with zeros, so a full disk is detected when the next one is created. Only a copy-on-write
//! file system can run out of space in the middle of a record. Once the disk is full, records are discarded and
//! counted, and the [`State`] says so. When space is free again, no record is durable until a new snapshot is complete.
//! The module `journal` has the state diagram.
//!
//! Only a snapshot can free the journal's space, and it needs space of its own first. The journal therefore treats the
//! disk as full while it still has room for a snapshot, by the caller's estimate (`Space::update_estimate`). The module
//! `budget` has this rule, and those by which the caller writes snapshots and admits writes.
//!
//! # The modules
//!
//! - `directory`: the lock, the format file and blobs. `error`: the error types. `salvage`: opens a damaged directory.
//!   `examine`: checks a directory without changing it.
//! - `frame`: the on-disk encoding of a record. `segment`: the journal's files. `window`: reads large files.
//! - `journal`: the handle. `writer`: its thread. `prepare`: preallocates the next segment. `counts`: metrics.
//!   `group_commit`: when clients' writes are synced. `stall`: whether the disk hangs.
//! - `budget`: how the disk's space is divided. `space`: the current numbers, from `estimate`, `usage` and `quota`.
//!   `shortage`: the journal's limit while no snapshot fits. `budget_tests` runs them on a `modelled_disk`.
//! - `backup`: the self-verifying stream format of backups.
//! - `snapshot`: writes and reads snapshots. `recovery`: replays a directory.
//! - `corruption_tests`: exhaustive tests of flipped bits, truncation and lost sectors. `tests`: scripted tests.
//!
//! What must stay true: every record that was reported durable is recovered, in order and unchanged, or an error says
//! where it is missing. The exception is corruption that looks like a torn tail. No file content, whoever wrote it,
//! causes a panic or an unbounded allocation.
//!
//! Left out: compression and encryption (left to the disk and the caller), asynchronous I/O (the one syncing thread is
//! limited by the disk), and network file systems.

mod backup;
mod budget;
#[cfg(test)]
mod budget_tests;
#[cfg(test)]
mod corruption_tests;
mod counts;
mod directory;
mod error;
mod estimate;
mod examine;
mod frame;
mod group_commit;
mod journal;
#[cfg(test)]
mod modelled_disk;
mod prepare;
mod quota;
mod recovery;
mod salvage;
mod segment;
mod shortage;
mod snapshot;
mod space;
mod stall;
#[cfg(test)]
mod tests;
mod usage;
mod window;
mod writer;

pub use backup::BackupError;
pub(crate) use backup::{BackupPart, BackupReader, BackupSummary, BackupWriter};
pub(crate) use budget::Pressure;
pub use counts::JournalCounts;
pub use directory::Directory;
pub(crate) use directory::{
    FORMAT_FILE, LOCK_FILE, TOKEN_FILE, create_if_absent, file_names, lock_holder,
};
pub(crate) use directory::{blob_path, has_journal, read_blob};
pub use error::{Rejected, Stopped, StorageError};
pub(crate) use estimate::Estimate;
pub use examine::{Examined, examine};
pub(crate) use frame::PAYLOAD_BYTES_MAX;
pub(crate) use journal::PENDING_BYTES_CROWDED;
pub use journal::{Journal, JournalOptions, OnDurable, Position, State, Sync};
pub use recovery::{Cut, FrameKind, Progress, RecoveredFrame, Recovery, Skipped};
pub use snapshot::{Snapshot, SnapshotWriter};
