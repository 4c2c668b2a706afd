//! Backups: a node's data as one stream, and restoring it into a node or a new directory.
//!
//! A backup starts with the version vector. It then copies the store one *slice* (about 256 KiB of whole keys) at a
//! time while writes continue, so a slow reader ties up the memory of only one slice. Each slice is encoded as one
//! *piece* of the stream. The backup contains every write from before its start, or a newer version of the cell, and
//! some of the writes made meanwhile. `catch_up` first waits for the writes that only other nodes hold.
//!
//! A backup can be restored in two ways. [`Restore`] writes into a running node, by the rules of
//! [`crate::protocol::lifecycle::restore`]. [`make_directory`] creates a data directory that keeps the stamps and dots,
//! under a new node identity.
//!
//! In a partitioned cluster, the submodule `collect` reads all shards for a backup, and `distribute` writes to them for
//! a restore. Each replica answers the requests of those two in `transfer`. Such a backup has only user keys and no
//! version vector, so it cannot become a data directory.

pub(crate) mod catch_up;
mod collect;
pub(super) mod distribute;
pub(crate) mod fitness;
pub(crate) mod transfer;
pub(super) mod write;

use std::any::Any;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use self::collect::Collector;
use super::Admin;
use crate::net::{Guards, IdentityError, NodeIdentity};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::{Answer, Keys, Operation};
use crate::protocol::lifecycle::restore::{
    BackedUp, BackupHistory, RestoreRefused, Restored, cells,
};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::store::Cursor;
use crate::protocol::strong::BackupSource;
use crate::protocol::wire::record::{Append, BACKUP_RECORD_VERSION, RecordError};
use crate::server::config::guard_record::GuardRecord;
use crate::server::host::identity::IDENTITY_BLOB;
use crate::server::rpc::transfer::Slice;
use crate::storage::{
    BackupError, BackupPart, BackupReader, BackupWriter, Directory, FORMAT_FILE, Journal,
    JournalOptions, StorageError, Sync, create_if_absent, file_names,
};
use crate::system;

/// How many bytes of cells are copied out of the shard at a time. That takes under a millisecond.
const SLICE_BYTES: usize = 256 * 1024;

/// How many bytes are read from a file at a time.
const READ_BYTES: usize = 256 * 1024;

/// The folder within a data directory in which its files are restored.
const UNFINISHED_FOLDER: &str = "quorumor.restoring";

const LOCAL_ADVICE: &str = "`quorumor backup --local` copies only what this node holds";

const DAMAGE_WARNING: &str = "the backup may lack what a damaged data directory has lost";

/// A backup's metadata.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct About {
    /// The version of the program that made it.
    pub version: String,
    /// The version of the format of its records.
    pub records: u32,
    /// The cluster.
    pub cluster: String,
    /// The id of the node that made it.
    pub node: String,
    /// The node's name.
    pub name: String,
    /// When it was begun, in seconds since 1970, by the node's clock.
    pub taken_unix: u64,
}

/// The JSON at the start of a backup.
#[derive(Serialize)]
struct Description<'a> {
    #[serde(flatten)]
    about: &'a About,
    /// The node's generation and mode, from which a restored directory derives its own.
    source: BackupSource,
    #[serde(skip_serializing_if = "Option::is_none")]
    layout: Option<Layout>,
    /// The shards that are included, if the cluster is partitioned.
    #[serde(skip_serializing_if = "Option::is_none")]
    shards: Option<Vec<ShardId>>,
    /// Why the backup may lack data.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
    /// Whether it comes from a salvaged directory, so that it must not replace an older backup.
    damaged: bool,
    /// The guards of the node that made it.
    guards: Guards,
}

/// The fields of a [`Description`] that a restore reads besides `About`. All have defaults, because version 0.1.0 did
/// not write them.
#[derive(Debug, Default, Deserialize)]
struct Provenance {
    #[serde(default)]
    source: BackupSource,
    #[serde(default)]
    layout: Option<Layout>,
    #[cfg(feature = "cli")]
    #[serde(default)]
    warning: Option<String>,
    #[cfg(feature = "cli")]
    #[serde(default)]
    damaged: bool,
    #[serde(default)]
    guards: Guards,
}

/// Whether a backup's description says that it comes from a salvaged directory.
#[cfg(feature = "cli")]
pub(crate) fn is_damaged(description: &[u8]) -> bool {
    serde_json::from_slice::<Provenance>(description).is_ok_and(|it| it.damaged)
}

/// The warning in a backup's description, if the node that made it may have lacked data.
#[cfg(feature = "cli")]
pub(crate) fn warning(description: &[u8]) -> Option<String> {
    serde_json::from_slice::<Provenance>(description).ok()?.warning
}

/// A backup that is being taken, piece by piece; see the module's documentation.
#[derive(Debug)]
pub struct Backup {
    admin: Arc<Admin>,
    _node: NodeKeepAlive,
    /// `None` once the stream has ended or failed.
    writer: Option<BackupWriter>,
    next: NextSection,
    /// The shards to read, if the cluster is partitioned.
    collector: Option<Collector>,
    /// How often the node had resynced when the version vector was copied. A further resync aborts the backup.
    resync_count: u64,
    /// Whether it reads a salvaged directory.
    pub(crate) is_damaged: bool,
}

/// Keeps a node running while its backup or restore lasts.
type NodeKeepAlive = Arc<dyn Any + Send + std::marker::Sync>;

/// The part of the backup to produce next.
#[derive(Debug)]
enum NextSection {
    /// The file header with the description, already encoded.
    FileHeader(Vec<u8>),
    /// The version vector, and the other state that is not cells.
    VectorAndState,
    Cells(Cursor),
    End,
}

/// Why a backup cannot be completed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BackupAborted(String);

/// Why a restore cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup is damaged or incomplete.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// Its records are of a newer version.
    #[error(
        "the backup has records of version {found}, this program knows version {BACKUP_RECORD_VERSION}: use \
         the newer program that made it ({by})"
    )]
    NewerRecords {
        /// Their version.
        found: u32,
        /// The version of the program that made it.
        by: String,
    },
    /// A chunk is intact but cannot be decoded.
    #[error("the backup chunk before byte {offset} cannot be read: {source}")]
    Records {
        /// The offset at which the chunk ends.
        offset: u64,
        /// The decoding error.
        source: RecordError,
    },
    /// The backup's metadata cannot be decoded.
    #[error("the backup's metadata is invalid: {0}")]
    About(serde_json::Error),
    /// A cell cannot be written.
    #[error(transparent)]
    Refused(RestoreRefused),
    /// The node takes no writes.
    #[error("writes are refused now: {reason}")]
    Unwritable {
        /// Why writes are refused.
        reason: String,
    },
}

/// A restore of a backup into a running node.
#[derive(Debug)]
pub struct Restore {
    admin: Arc<Admin>,
    _node: NodeKeepAlive,
    decoder: BackupDecoder,
    counts: Restored,
}

/// Decodes a backup and its records.
#[derive(Debug, Default)]
struct BackupDecoder {
    reader: BackupReader,
    about: Option<About>,
    /// The description's other fields; the default until the description has been read.
    provenance: Provenance,
    /// How many cells were decoded, to check against the trailer.
    cell_count: u64,
}

/// A backup's encoded records, and the cells decoded from them.
type Piece = (Vec<u8>, Vec<BackedUp>);

impl Provenance {
    fn check_unpartitioned(&self) -> Result<(), MakeError> {
        let Some(layout) = self.layout else { return Ok(()) };
        let message = format!(
            "the backup is of a partitioned cluster ({layout}) and cannot become a data directory. Start \
             an empty cluster, with any --shards or none, and run `quorumor restore` without --data"
        );
        Err(MakeError::Read(io::Error::new(io::ErrorKind::Unsupported, message)))
    }
}

impl BackupDecoder {
    fn push(&mut self, bytes: &[u8]) {
        self.reader.push(bytes);
    }

    /// Returns the next complete piece of records, with its cells.
    fn next_piece(&mut self) -> Result<Option<Piece>, RestoreError> {
        while let Some(part) = self.reader.next_part()? {
            match part {
                BackupPart::About(bytes) => {
                    let about: About =
                        serde_json::from_slice(&bytes).map_err(RestoreError::About)?;
                    if about.records > BACKUP_RECORD_VERSION {
                        let (found, by) = (about.records, about.version);
                        return Err(RestoreError::NewerRecords { found, by });
                    }
                    self.about = Some(about);
                    self.provenance =
                        serde_json::from_slice(&bytes).map_err(RestoreError::About)?;
                }
                BackupPart::Records(records) => {
                    let offset = self.reader.bytes();
                    let cells = cells(&records)
                        .map_err(|source| RestoreError::Records { offset, source })?;
                    self.cell_count += cells.len() as u64;
                    return Ok(Some((records, cells)));
                }
                BackupPart::End(summary) if summary.cells != self.cell_count => {
                    let what = "its contents do not match its trailer";
                    return Err(BackupError::Damaged { offset: self.reader.bytes(), what }.into());
                }
                BackupPart::End(_) => {}
            }
        }
        Ok(None)
    }

    /// Fails unless the stream was complete.
    fn finish(self) -> Result<About, RestoreError> {
        self.reader.finish()?;
        // A complete stream always has a description.
        self.about.ok_or(RestoreError::Backup(BackupError::Foreign))
    }
}

/// Why a backup cannot be taken now.
#[derive(Debug, thiserror::Error)]
pub enum BackupRefused {
    /// The node's copy is partial, for example during a resync, or may be so because the node has no quorum.
    #[error("this node has only part of the data: back up another node, or try again later")]
    Filling,
    /// The system's random number generator failed.
    #[error(transparent)]
    Random(#[from] IdentityError),
}

/// A [`BackupRefused`] with its details.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BeginBackupError {
    #[error(transparent)]
    Partial(#[from] fitness::Partial),
    #[error(transparent)]
    Shard(#[from] BackupAborted),
    /// The node answers no reads. The text is its diagnosis.
    #[error("a backup could lack acknowledged writes. {0} {LOCAL_ADVICE}")]
    NotServing(String),
    #[error(
        "this node has not caught up with its peers in {:?}: back up another node, or try again. \
         {LOCAL_ADVICE}",
        catch_up::SEARCH_TIME
    )]
    Behind,
    #[error(transparent)]
    Random(IdentityError),
}

impl From<BeginBackupError> for BackupRefused {
    fn from(error: BeginBackupError) -> Self {
        match error {
            BeginBackupError::Random(error) => Self::Random(error),
            _ => Self::Filling,
        }
    }
}

/// Returns the nodes with a serving replica of `shard` that this node can reach, itself first.
fn serving_replicas(admin: &Admin, shard: ShardId) -> Vec<NodeId> {
    let stored = admin.requests.router.table();
    let placement = stored.table.placement(shard).filter(|placement| placement.is_open);
    reachable_nodes(admin, placement.into_iter().flat_map(|placement| placement.serving()))
}

/// Filters `nodes` to this node, which comes first, and its linked peers.
fn reachable_nodes(admin: &Admin, nodes: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
    let up = admin.replicas.home.reachable_nodes();
    let mut nodes: Vec<_> = nodes.filter(|node| up.contains(node)).collect();
    nodes.sort_by_key(|node| *node != admin.host.id);
    nodes
}

impl Backup {
    /// Begins a backup of all shards, or with `only_own_replicas` of those that this node has.
    /// `has_damaged_shard` is the result of the function of that name.
    pub(crate) fn begin(
        admin: &Arc<Admin>,
        only_own_replicas: bool,
        has_damaged_shard: bool,
        node: NodeKeepAlive,
    ) -> Result<Self, BeginBackupError> {
        let (layout, config) = (admin.host.layout, &admin.host.config);
        let collector = layout.map(|_| Collector::new(Arc::clone(admin), only_own_replicas));
        let is_unpartitioned = collector.is_none();
        let mut warning = fitness::check(admin, is_unpartitioned, only_own_replicas)?;
        let reads_own_replicas = is_unpartitioned || only_own_replicas;
        let damaged = has_damaged_shard || reads_own_replicas && fitness::is_damaged(admin);
        if damaged {
            warning = Some(
                warning.map_or(DAMAGE_WARNING.to_owned(), |it| format!("{DAMAGE_WARNING}; {it}")),
            );
        }
        if is_unpartitioned && !only_own_replicas {
            fitness::check_not_blocked(admin)?;
        }
        if let Some(warning) = &warning {
            log::warn!("{warning}");
        }
        let source = match collector {
            Some(_) => BackupSource::default(),
            None => admin.replicas.home.lock().shard().backup_source(),
        };
        let about = About {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            records: BACKUP_RECORD_VERSION,
            cluster: config.cluster.clone(),
            node: admin.host.id.to_string(),
            name: config.name.clone(),
            taken_unix: SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |it| it.as_secs()),
        };
        let shards = collector.as_ref().map(Collector::shards);
        let guards = config.guard_record.as_ref().map(|it| it.required).unwrap_or_default();
        let description =
            Description { about: &about, source, layout, shards, warning, damaged, guards };
        let json = serde_json::to_vec(&description).expect("strings and numbers can be encoded");
        let mut backup_id = [0; 16];
        getrandom::fill(&mut backup_id).map_err(|error| BeginBackupError::Random(error.into()))?;
        let (writer, beginning) = BackupWriter::begin(backup_id, &json);
        let next = NextSection::FileHeader(beginning);
        Ok(Self {
            admin: Arc::clone(admin),
            _node: node,
            writer: Some(writer),
            next,
            collector,
            resync_count: 0,
            is_damaged: damaged,
        })
    }

    /// Returns the next bytes of the backup, or `None` at its end.
    ///
    /// A backup that cannot be completed logs why and ends without its trailer, so that [`check`] and every restore
    /// reject it. In a partitioned cluster this blocks while other nodes answer: do not call it on an executor's
    /// thread.
    pub fn next_bytes(&mut self) -> Option<Vec<u8>> {
        futures_lite::future::block_on(self.next_piece()).ok().flatten()
    }

    /// Like [`Self::next_bytes`], without blocking and with the reason for an early end.
    pub(crate) async fn next_piece(&mut self) -> Result<Option<Vec<u8>>, BackupAborted> {
        let Some(mut writer) = self.writer.take() else { return Ok(None) };
        // `NextSection::VectorAndState` is left in `self.next` because it follows `FileHeader`. In the other cases, the
        // end of this function overwrites it. A collector tracks its own position, so with a collector only
        // `FileHeader` matters.
        let slice = match (
            std::mem::replace(&mut self.next, NextSection::VectorAndState),
            &mut self.collector,
        ) {
            (NextSection::FileHeader(bytes), _) => {
                self.writer = Some(writer);
                return Ok(Some(bytes));
            }
            (_, Some(collector)) => collector.next().await,
            (NextSection::VectorAndState, None) => Ok(Some(self.vector_slice())),
            (NextSection::Cells(from), None) => self.cells_slice(&from).map(Some),
            (NextSection::End, None) => Ok(None),
        };
        let Some(slice) = slice.inspect_err(|error| log::warn!("backup aborted: {error}"))? else {
            let (trailer, _) = writer.end();
            return Ok(Some(trailer));
        };
        let bytes = writer.piece(&slice.records, slice.cells);
        (self.writer, self.next) =
            (Some(writer), slice.next.map_or(NextSection::End, NextSection::Cells));
        Ok(Some(bytes))
    }

    /// Copies the version vector. Also notes how often the node has resynced (`rebuilds`), so that `cells_slice` can
    /// detect a later resync, which would invalidate that vector.
    fn vector_slice(&mut self) -> Slice {
        let (guard, mut append) = (self.admin.replicas.home.lock(), Append::default());
        guard.shard().export_head(&mut append);
        self.resync_count = guard.shard().counters().rebuilds;
        Slice { records: append.records.into(), cells: 0, next: Some(Cursor::default()) }
    }

    /// Copies the slice of an unpartitioned store that begins at `from`.
    fn cells_slice(&self, from: &Cursor) -> Result<Slice, BackupAborted> {
        let guard = self.admin.replicas.home.lock();
        if guard.shard().counters().rebuilds != self.resync_count {
            // The version vector at the start of the backup no longer matches this node's data.
            return Err(BackupAborted("this node started a resync".to_owned()));
        }
        let (cells, next) = guard.shard().back_up(from, SLICE_BYTES);
        drop(guard);
        Slice::of(cells, next).map_err(BackupAborted)
    }
}

impl Restore {
    pub(crate) fn begin(admin: &Arc<Admin>, node: NodeKeepAlive) -> Self {
        let (decoder, counts) = Default::default();
        Self { admin: Arc::clone(admin), _node: node, decoder, counts }
    }

    /// Takes the next bytes of the backup, and restores the records that they complete. Waits while the disk is behind.
    ///
    /// # Errors
    /// If the stream is not a valid backup, or a cell cannot be written. Earlier cells stay restored; see
    /// [`Self::counts`].
    pub async fn push(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        self.decoder.push(bytes);
        while let Some((_, cells)) = self.decoder.next_piece()? {
            if self.counts == Restored::default() {
                self.check_guards().await?;
            }
            self.admin.procedures.restore(&self.admin, cells, &mut self.counts).await?;
        }
        Ok(())
    }

    /// Refuses a guarded backup at an empty node that would serve it openly, unless its operator has chosen that.
    async fn check_guards(&self) -> Result<(), RestoreError> {
        let undecided = self.admin.host.config.guards.unwrap_or_default().undecided;
        let Some(missing) = self.decoder.provenance.guards.shared_with(undecided) else {
            return Ok(());
        };
        let size = self.admin.requests.execute(Operation::Keys(Keys::Size)).await;
        if matches!(size.answer, Ok(Answer::Integer(1..))) {
            return Ok(());
        }
        let reason = format!(
            "the backup's data was guarded with {missing}, so restart the nodes with {}",
            missing.advice()
        );
        Err(RestoreError::Unwritable { reason })
    }

    /// Returns the counts of the cells processed so far.
    pub fn counts(&self) -> Restored {
        self.counts
    }

    /// Ends the stream, and waits until everything is durable.
    ///
    /// # Errors
    /// If the backup is incomplete, or the disk cannot make it durable.
    pub async fn finish(self) -> Result<Restored, RestoreError> {
        let Self { admin, decoder, counts, _node } = self;
        decoder.finish()?;
        let synced = admin.replicas.home.sync_and_wait().await;
        synced.map_err(|stopped| RestoreError::Unwritable { reason: stopped.to_string() })?;
        Ok(counts)
    }
}

/// A summary of a backup that was verified or made into a data directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Made {
    /// Its metadata.
    pub about: About,
    /// Live cells of user keys.
    pub live: u64,
    /// Deletions.
    pub deleted: u64,
    /// The backup's size.
    pub bytes: u64,
}

/// Why a data directory could not be created from a backup. Nothing is left behind.
#[derive(Debug, thiserror::Error)]
pub enum MakeError {
    /// The target exists and is not empty.
    #[error(
        "{} already exists and is not empty: name a new directory; to restore into a running \
         node, use --http", path.display()
    )]
    Exists {
        /// The directory.
        path: PathBuf,
    },
    /// An earlier attempt was interrupted.
    #[error("{} was left behind by a restore that was interrupted: remove it, then try again", path.display())]
    Unfinished {
        /// The temporary folder that the attempt left.
        path: PathBuf,
    },
    /// The backup cannot be read.
    #[error("cannot read the backup: {0}")]
    Read(io::Error),
    /// The backup is invalid or unsupported.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The directory cannot be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The files cannot be moved into the target.
    #[error("cannot put the directory at {}: {source}", path.display())]
    Rename {
        /// The target path.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A new node identity cannot be generated.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Verifies a whole backup and returns its summary. Calls `progress` with the number of bytes read so far. Blocks.
///
/// # Errors
/// If the backup cannot be read, or is damaged or incomplete.
pub fn check(source: impl Read, progress: impl FnMut(u64)) -> Result<Made, MakeError> {
    read_pieces(source, progress, |_, _, _| Ok(())).map(|(summary, _)| summary)
}

/// Passes the cells of each piece of a backup to `on_piece`; no key spans two pieces. Returns the backup's [`warning`].
#[cfg(feature = "cli")]
pub(crate) fn each_piece<E: From<MakeError>>(
    source: impl Read,
    progress: impl FnMut(u64),
    mut on_piece: impl FnMut(&[BackedUp]) -> Result<(), E>,
) -> Result<Option<String>, E> {
    read_pieces(source, progress, |_, _, cells| on_piece(cells))
        .map(|(_, provenance)| provenance.warning)
}

/// Creates a data directory from a backup, with a new node identity. Blocks.
///
/// The files are written in a folder within `path`, which may be a mounted volume. No node starts on `path` until all
/// of them are in place.
///
/// The cells keep their stamps and dots. A node on this directory starts a new generation, so members of the backed-up
/// cluster cannot overwrite its data. The exception is a cluster that has been in eventual mode ever since the backup.
/// If the node meets such a cluster, it merges with it like a member that was away. To put data back into a cluster
/// that still runs, restore into one of its nodes.
///
/// # Errors
/// If the directory exists and is not empty, the backup is damaged or incomplete, or a disk write fails. A backup of a
/// partitioned cluster is a [`MakeError::Read`] of kind [`io::ErrorKind::Unsupported`].
pub fn make_directory(
    path: &Path,
    source: impl Read,
    progress: impl FnMut(u64),
) -> Result<Made, MakeError> {
    let (unfinished, existed) = (path.join(UNFINISHED_FOLDER), path.exists());
    if unfinished.exists() {
        return Err(MakeError::Unfinished { path: unfinished });
    }
    if !system::has_only_clutter(path).unwrap_or(false) {
        return Err(MakeError::Exists { path: path.to_owned() });
    }
    create_if_absent(path)?;
    let summary = write_directory(&unfinished, source, progress).inspect_err(|_| {
        // Ignore errors: the folder may not have been created.
        let _ = fs::remove_dir_all(&unfinished);
        let _ = (!existed).then(|| fs::remove_dir(path));
    })?;
    let names = file_names(&unfinished)?;
    move_files(&names, &unfinished, path)
        .map_err(|source| MakeError::Rename { path: path.to_owned(), source })?;
    Ok(summary)
}

/// Moves a data directory's files, and removes it. The `format` file goes last, because a node refuses to start
/// without it.
fn move_files(names: &[String], from: &Path, to: &Path) -> io::Result<()> {
    let rename = |name: &str| system::rename(from.join(name), to.join(name));
    names.iter().filter(|name| *name != FORMAT_FILE).try_for_each(|name| rename(name))?;
    system::sync_parent(from)?;
    rename(FORMAT_FILE)?;
    fs::remove_dir_all(from)?;
    system::sync_parent(from)
}

/// Creates a data directory at `path` with a new identity, and with one snapshot that holds the backup's records.
fn write_directory(
    path: &Path,
    source: impl Read,
    progress: impl FnMut(u64),
) -> Result<Made, MakeError> {
    let directory = Directory::open(path)?;
    directory.write_blob(IDENTITY_BLOB, NodeIdentity::fresh()?.seed())?;
    let options = JournalOptions::new(Sync::Always);
    let (journal, _) = Journal::open(&directory, options, &mut |_| Ok(()), &mut |_| {})?;
    let mut writer = journal.begin_snapshot()?;
    // Gathers the backup's version vector and latest epoch, from which the new generation branches off.
    let mut extent = BackupHistory::default();
    let (summary, provenance) = read_pieces(source, progress, |provenance, records, cells| {
        provenance.check_unpartitioned()?;
        extent.add(records, cells);
        writer.write(records).map_err(MakeError::from)
    })?;
    // Check again, because the callback never runs for a backup without records.
    provenance.check_unpartitioned()?;
    let mut append = Append::default();
    let generation_id = getrandom::u64().map_err(IdentityError::from)?;
    provenance.source.fork(generation_id, extent.epoch, &extent.vector, &mut append);
    writer.write(&append.records)?;
    writer.finish()?;
    GuardRecord { required: provenance.guards, ..GuardRecord::default() }.write(&directory)?;
    journal.close();
    Ok(summary)
}

/// Decodes and verifies a whole backup. Passes each piece to `on_piece`, both as encoded records and as cells.
fn read_pieces<E: From<MakeError>>(
    mut source: impl Read,
    mut progress: impl FnMut(u64),
    mut on_piece: impl FnMut(&Provenance, &[u8], &[BackedUp]) -> Result<(), E>,
) -> Result<(Made, Provenance), E> {
    let mut decoder = BackupDecoder::default();
    let mut buffer = vec![0; READ_BYTES];
    let (mut live, mut deleted, mut bytes) = (0, 0, 0);
    loop {
        let read_bytes = match source.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(MakeError::Read(error).into()),
        };
        bytes += read_bytes as u64;
        decoder.push(buffer.get(..read_bytes).unwrap_or_default());
        while let Some((records, cells)) = decoder.next_piece().map_err(MakeError::from)? {
            for cell in cells.iter().filter(|BackedUp(kept)| !kept.cell.key.is_internal()) {
                if cell.is_deletion() {
                    deleted += 1;
                } else {
                    live += 1;
                }
            }
            on_piece(&decoder.provenance, &records, &cells)?;
        }
        progress(bytes);
    }
    let provenance = std::mem::take(&mut decoder.provenance);
    let about = decoder.finish().map_err(MakeError::from)?;
    Ok((Made { about, live, deleted, bytes }, provenance))
}
