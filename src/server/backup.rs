//! Backups: all that a node holds as one stream, and such a stream back into a node or a directory.
//!
//! A backup is taken in slices, each copied under the shard's lock for less than a millisecond and
//! encoded after it, while writes go on. It begins with the vector, so it is what a peer would have
//! that was filled meanwhile: of every write before its beginning, that or something newer; of those
//! made meanwhile, some. The next slice is copied when somebody takes it, so a slow reader holds one
//! slice and nothing else.
//!
//! Into a running node a backup goes by [`Restore`], in batches, by the rules of
//! [`crate::protocol::restore`]. A new data directory takes the records as they are
//! ([`make_directory`]), with their stamps and dots, under a new identity.
//!
//! In a partitioned cluster the asked node does this for all shards: `collect` reads them, `distribute` writes
//! them, and `transfer` is a replica's part. Such a backup has only user keys and no version vector, as each
//! shard has its own roster, epoch and generation. So it cannot become a data directory.

mod collect;
mod distribute;
pub(super) mod transfer;

use std::collections::VecDeque;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use self::collect::Collector;
use self::transfer::Slice;
use super::node::Node;
use super::replica::durable::IDENTITY_BLOB;
use crate::net::{IdentityError, NodeIdentity};
use crate::protocol::boundary::Reply;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::record::{Append, RECORD_VERSION, RecordError};
use crate::protocol::restore::{self, BackedUp, Extent, RestoreRefused, Restored};
use crate::protocol::store::Cursor;
use crate::protocol::strong::{BackupSource, Batch, Refusal};
use crate::storage::{
    BackupError, BackupPart, BackupReader, BackupWriter, Directory, Journal, JournalOptions,
    StorageError, Sync,
};

/// The bytes of cells that are copied out of the shard at a time: under a millisecond.
const SLICE_BYTES: usize = 256 * 1024;

/// The bytes of cells that are restored at a time, with the shard locked: under a millisecond.
const BATCH_BYTES: usize = 16 * 1024;

/// How many bytes are read from a file at a time.
const PORTION_BYTES: usize = 256 * 1024;

/// What a data directory is called while it is made.
const UNFINISHED_SUFFIX: &str = "restoring";

/// What a backup says about itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct About {
    /// The version of the program that made it.
    pub version: String,
    /// The version of its records.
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
    source: BackupSource,
    #[serde(skip_serializing_if = "Option::is_none")]
    layout: Option<Layout>,
    /// The shards that are included, if the cluster is partitioned.
    #[serde(skip_serializing_if = "Option::is_none")]
    shards: Option<Vec<ShardId>>,
}

/// The part of a [`Description`] that version 0.1.0 did not write.
#[derive(Debug, Default, Deserialize)]
struct Provenance {
    #[serde(default)]
    source: BackupSource,
    #[serde(default)]
    layout: Option<Layout>,
}

/// A backup that is being taken, piece by piece; see the module's documentation.
#[derive(Debug)]
pub struct Backup {
    node: Node,
    writer: Option<BackupWriter>,
    next: Next,
    /// The shards to read, if the cluster is partitioned.
    collector: Option<Collector>,
    /// How often the node had begun anew when the backup was begun.
    rebuilds: u64,
}

/// What comes next.
#[derive(Debug)]
enum Next {
    Beginning(Vec<u8>),
    Head,
    Cells(Cursor),
    End,
}

/// Why a backup cannot be completed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BackupAborted(String);

/// Why a backup cannot be restored, or not further.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// It is no whole backup.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// Its records are of a newer version.
    #[error(
        "the backup has records of version {found}, this program knows version {RECORD_VERSION}: use \
         the newer program that made it ({by})"
    )]
    NewerRecords {
        /// Their version.
        found: u32,
        /// The version of the program that made it.
        by: String,
    },
    /// A piece is whole but cannot be understood.
    #[error("the backup chunk before byte {offset} cannot be read: {source}")]
    Records {
        /// Where it ends.
        offset: u64,
        /// What is wrong with it.
        source: RecordError,
    },
    /// What it says about itself cannot be understood.
    #[error("the backup's metadata is invalid: {0}")]
    About(serde_json::Error),
    /// A cell cannot be written.
    #[error(transparent)]
    Refused(RestoreRefused),
    /// The node takes no writes.
    #[error("writes are refused now: {reason}")]
    Unwritable {
        /// Why.
        reason: String,
    },
}

/// A backup on its way into a running node.
#[derive(Debug)]
pub struct Restore {
    node: Node,
    reader: Checked,
    counts: Restored,
}

/// Takes a backup apart, and its records as well.
#[derive(Debug, Default)]
struct Checked {
    reader: BackupReader,
    about: Option<About>,
    provenance: Provenance,
    cells: u64,
}

/// Records as they stand in a backup, and their cells.
type Piece = (Vec<u8>, Vec<BackedUp>);

impl Provenance {
    fn check_unpartitioned(&self) -> Result<(), MakeError> {
        let Some(layout) = self.layout else { return Ok(()) };
        let why = format!(
            "the backup is of a partitioned cluster ({layout}) and cannot become a data directory. Start \
             an empty cluster, with any --shards or none, and run `quorumor restore` without --data"
        );
        Err(MakeError::Read(io::Error::new(io::ErrorKind::Unsupported, why)))
    }
}

impl Checked {
    fn push(&mut self, bytes: &[u8]) {
        self.reader.push(bytes);
    }

    /// The records that come next as a whole, and their cells.
    fn next_part(&mut self) -> Result<Option<Piece>, RestoreError> {
        while let Some(part) = self.reader.next_part()? {
            match part {
                BackupPart::About(bytes) => {
                    let about: About =
                        serde_json::from_slice(&bytes).map_err(RestoreError::About)?;
                    if about.records > RECORD_VERSION {
                        let (found, by) = (about.records, about.version);
                        return Err(RestoreError::NewerRecords { found, by });
                    }
                    self.about = Some(about);
                    self.provenance =
                        serde_json::from_slice(&bytes).map_err(RestoreError::About)?;
                }
                BackupPart::Records(records) => {
                    let offset = self.reader.bytes();
                    let cells = restore::cells(&records)
                        .map_err(|source| RestoreError::Records { offset, source })?;
                    self.cells += cells.len() as u64;
                    return Ok(Some((records, cells)));
                }
                BackupPart::End(summary) if summary.cells != self.cells => {
                    let what = "its cell count does not match its trailer";
                    return Err(BackupError::Damaged { offset: self.reader.bytes(), what }.into());
                }
                BackupPart::End(_) => {}
            }
        }
        Ok(None)
    }

    /// Says that nothing more comes.
    fn finish(self) -> Result<About, RestoreError> {
        self.reader.finish()?;
        // A stream with an end has a description.
        self.about.ok_or(RestoreError::Backup(BackupError::Foreign))
    }
}

/// Why a backup cannot be taken now.
#[derive(Debug, thiserror::Error)]
pub enum BackupRefused {
    /// The node has not all of its own data at hand.
    #[error("this node is resyncing from its peers: back up another node, or try again later")]
    Filling,
    /// The system gives no random numbers.
    #[error(transparent)]
    Random(#[from] IdentityError),
}

impl Node {
    /// Begins a backup of all that this node holds; in a partitioned cluster, of all shards.
    ///
    /// # Errors
    /// When this node fills itself anew, or the system gives no random numbers.
    pub fn backup(&self) -> Result<Backup, BackupRefused> {
        self.begin_backup(self.partition().map(|_| Collector::of_cluster(self)))
    }

    /// Like [`Node::backup`], but in a partitioned cluster only of this node's replicas.
    pub(crate) fn local_backup(&self) -> Result<Backup, BackupRefused> {
        if self.data_replicas().iter().any(|replica| replica.enter().shard().is_filling()) {
            return Err(BackupRefused::Filling);
        }
        self.begin_backup(self.partition().map(|_| Collector::of_node(self)))
    }

    fn begin_backup(&self, collector: Option<Collector>) -> Result<Backup, BackupRefused> {
        let source = match collector {
            Some(_) => BackupSource::default(),
            None if self.enter().shard().is_filling() => return Err(BackupRefused::Filling),
            None => self.enter().shard().backup_source(),
        };
        let config = self.config();
        let about = About {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            records: RECORD_VERSION,
            cluster: config.cluster.clone(),
            node: self.id().to_string(),
            name: config.name.clone(),
            taken_unix: SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |it| it.as_secs()),
        };
        let shards = collector.as_ref().map(Collector::shards);
        let about = Description { about: &about, source, layout: self.layout(), shards };
        let about = serde_json::to_vec(&about).expect("strings and numbers have a JSON");
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|error| BackupRefused::Random(error.into()))?;
        let (writer, beginning) = BackupWriter::begin(id, &about);
        let next = Next::Beginning(beginning);
        Ok(Backup { node: self.clone(), writer: Some(writer), next, collector, rebuilds: 0 })
    }

    /// Begins to restore a backup into this node, by the rules of [`crate::protocol::restore`].
    pub fn restore(&self) -> Restore {
        Restore { node: self.clone(), reader: Checked::default(), counts: Restored::default() }
    }

    /// The serving replicas of a shard that can be reached, the local one first.
    fn serving_replicas(&self, shard: ShardId) -> Vec<NodeId> {
        let stored = self.placement().unwrap_or_default();
        let placement = stored.table.placement(shard).filter(|placement| placement.is_open);
        self.reachable(placement.into_iter().flat_map(|placement| placement.serving()))
    }

    /// Those of `nodes` that are this node, which comes first, or have a link to it.
    fn reachable(&self, nodes: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let up: Vec<_> = self.enter().shard().peers().chain([self.id()]).collect();
        let mut nodes: Vec<_> = nodes.filter(|node| up.contains(node)).collect();
        nodes.sort_by_key(|node| *node != self.id());
        nodes
    }
}

impl Backup {
    /// The bytes that come next; `None` after the last.
    ///
    /// A backup that cannot be completed logs why and ends without its footer, so that [`check`] and every
    /// restore reject it. In a partitioned cluster this blocks while other nodes answer: do not call it on
    /// an executor's thread.
    pub fn next_bytes(&mut self) -> Option<Vec<u8>> {
        futures_lite::future::block_on(self.next_piece()).ok().flatten()
    }

    /// Fails if it is already clear that a shard cannot be read.
    pub(crate) fn check_shards(&self) -> Result<(), BackupAborted> {
        self.collector.as_ref().map_or(Ok(()), Collector::check)
    }

    /// Like [`Self::next_bytes`], without blocking and with the reason for an early end.
    pub(crate) async fn next_piece(&mut self) -> Result<Option<Vec<u8>>, BackupAborted> {
        let Some(mut writer) = self.writer.take() else { return Ok(None) };
        let slice = match (std::mem::replace(&mut self.next, Next::Head), &mut self.collector) {
            (Next::Beginning(bytes), _) => {
                self.writer = Some(writer);
                return Ok(Some(bytes));
            }
            (_, Some(collector)) => collector.next().await,
            (Next::Head, None) => Ok(Some(self.head())),
            (Next::Cells(from), None) => self.cells(&from).map(Some),
            (Next::End, None) => Ok(None),
        };
        let Some(slice) = slice.inspect_err(|error| log::warn!("backup aborted: {error}"))? else {
            return Ok(Some(writer.end().0));
        };
        let bytes = writer.piece(&slice.records, slice.cells);
        (self.writer, self.next) = (Some(writer), slice.next.map_or(Next::End, Next::Cells));
        Ok(Some(bytes))
    }

    fn head(&mut self) -> Slice {
        let (entered, mut append) = (self.node.enter(), Append::default());
        entered.shard().export_head(&mut append);
        self.rebuilds = entered.shard().counters().rebuilds;
        Slice { records: append.records.into(), cells: 0, next: Some(Cursor::default()) }
    }

    fn cells(&self, from: &Cursor) -> Result<Slice, BackupAborted> {
        let entered = self.node.enter();
        if entered.shard().counters().rebuilds != self.rebuilds {
            // What the head claims is not here any more.
            return Err(BackupAborted("this node started a resync".to_owned()));
        }
        let (cells, next) = entered.shard().back_up(from, SLICE_BYTES);
        drop(entered);
        Slice::of(cells, next).map_err(BackupAborted)
    }
}

impl Restore {
    /// Restores what the next bytes complete. Waits while the disk is behind.
    ///
    /// # Errors
    /// When it is no backup, or a cell cannot be written. What came before stays restored; see
    /// [`Self::counts`].
    pub async fn push(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        self.reader.push(bytes);
        while let Some((_, cells)) = self.reader.next_part()? {
            match self.node.layout() {
                Some(layout) => {
                    distribute::distribute(&self.node, layout, cells, &mut self.counts).await?
                }
                None => self.write(&mut cells.into()).await?,
            }
        }
        Ok(())
    }

    /// Restores cells into this handle's replica. Leaves the rest if that stops serving.
    async fn write(&mut self, cells: &mut VecDeque<BackedUp>) -> Result<(), RestoreError> {
        while !cells.is_empty() {
            self.node.uncrowded().await;
            let restored = {
                let mut entered = self.node.enter();
                if !entered.is_serving() {
                    break;
                }
                entered.restore(cells, BATCH_BYTES, &mut self.counts)
            };
            match restored {
                Err(RestoreRefused::Strong) => self.push_through_log(cells).await?,
                restored => restored.map_err(|refused| self.refused(refused))?,
            }
            // Clients of this node have their turn.
            async_std::task::yield_now().await;
        }
        Ok(())
    }

    /// Restores the first keys in strong mode and removes them, unless that mode ends first.
    async fn push_through_log(
        &mut self,
        cells: &mut VecDeque<BackedUp>,
    ) -> Result<(), RestoreError> {
        let value_bytes_max = self.node.enter().shard().config().value_bytes_max;
        let mut counts = Restored::default();
        let (parts, taken) =
            Batch::take(cells, value_bytes_max, &mut counts).map_err(RestoreError::Refused)?;
        let is_split = parts.len() > 1;
        for mut part in parts {
            part.continues = counts.restored > 0;
            let (key, moment) = (part.key(), self.node.moment());
            let reply =
                self.node.inquire(|it, token| it.propose_restore(token, &part, moment)).await;
            let may_be_partial =
                part.continues || is_split && reply == Reply::Refused(Refusal::Unknown);
            let mut reason = match reply {
                Reply::Operated { answer, .. } => match Batch::outcome(&answer) {
                    Some(more) => {
                        counts.add(more);
                        continue;
                    }
                    None if !part.continues => return Ok(()),
                    None => "the consistency mode was switched".to_owned(),
                },
                Reply::Refused(Refusal::TooLarge) => format!(
                    "{key} has a value over the 16 MiB limit of strong mode; restore it after \
                     `quorumor mode eventual`"
                ),
                Reply::Refused(refusal) => refusal.to_string(),
                Reply::OutOfMemory => RestoreRefused::OutOfMemory.to_string(),
                _ => self.node.refuses_writes().unwrap_or_default(),
            };
            if may_be_partial {
                reason += &format!("; {key} may be incomplete: delete it before you restore again");
            }
            self.counts.add(counts);
            return Err(RestoreError::Unwritable { reason });
        }
        self.counts.add(counts);
        cells.drain(..taken);
        Ok(())
    }

    /// What became of the cells so far.
    pub fn counts(&self) -> Restored {
        self.counts
    }

    /// Says that no more bytes come, and waits until everything is durable.
    ///
    /// # Errors
    /// When the backup has not come to its end, or the disk cannot make it durable.
    pub async fn finish(self) -> Result<Restored, RestoreError> {
        let Self { node, reader, counts } = self;
        reader.finish()?;
        let synced = node.synced().await;
        synced.map_err(|stopped| RestoreError::Unwritable { reason: stopped.to_string() })?;
        Ok(counts)
    }

    fn refused(&self, refused: RestoreRefused) -> RestoreError {
        match (refused, self.node.refuses_writes()) {
            (RestoreRefused::Unwritable, Some(reason)) => RestoreError::Unwritable { reason },
            (refused, _) => RestoreError::Refused(refused),
        }
    }
}

/// What a backup has.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Made {
    /// What it says about itself.
    pub about: About,
    /// Clients' cells that show something.
    pub live: u64,
    /// Deletions.
    pub deleted: u64,
    /// Its bytes.
    pub bytes: u64,
}

/// Why there is no new data directory. Nothing is left behind.
#[derive(Debug, thiserror::Error)]
pub enum MakeError {
    /// Something is there already.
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
        /// What it has left.
        path: PathBuf,
    },
    /// The backup cannot be read.
    #[error("cannot read the backup: {0}")]
    Read(io::Error),
    /// The backup is not acceptable.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The directory cannot be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The directory cannot be given its name.
    #[error("cannot put the directory at {}: {source}", path.display())]
    Rename {
        /// Where it was to be.
        path: PathBuf,
        /// What the system says.
        source: io::Error,
    },
    /// There is no new identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Reads a backup to its end and says what it has; `progress` is told the bytes so far. Blocks.
///
/// # Errors
/// When it cannot be read or is no whole backup.
pub fn check(source: impl Read, progress: impl FnMut(u64)) -> Result<Made, MakeError> {
    read(source, progress, |_, _, _| Ok(())).map(|(made, _)| made)
}

/// Makes a new data directory of a backup, with an identity of its own. Blocks.
///
/// It is made under a temporary name beside it, and is there as a whole or not at all.
///
/// The cells keep their stamps and dots: a node on this directory starts a new generation, which
/// members of the backed-up cluster cannot overwrite. If that cluster has been in eventual mode ever since
/// the backup, the node joins it like a peer that was away. To put data back into a cluster that still runs, restore
/// into one of its nodes.
///
/// # Errors
/// When the directory is there and not empty, the backup is not whole, or the disk refuses. A backup of a
/// partitioned cluster is a [`MakeError::Read`] of kind [`io::ErrorKind::Unsupported`].
pub fn make_directory(
    path: &Path,
    source: impl Read,
    progress: impl FnMut(u64),
) -> Result<Made, MakeError> {
    let is_free = match fs::read_dir(path) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    if !is_free {
        return Err(MakeError::Exists { path: path.to_owned() });
    }
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".");
    unfinished.push(UNFINISHED_SUFFIX);
    let unfinished = PathBuf::from(unfinished);
    if unfinished.exists() {
        return Err(MakeError::Unfinished { path: unfinished });
    }
    let made = fill_directory(&unfinished, source, progress).and_then(|made| {
        let rename = |source| MakeError::Rename { path: path.to_owned(), source };
        fs::rename(&unfinished, path).map_err(rename)?;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = fs::File::open(parent.unwrap_or(Path::new(".")));
        parent.and_then(|parent| parent.sync_all()).map_err(rename)?;
        Ok(made)
    });
    if made.is_err() {
        // It may not even have been made.
        let _ = fs::remove_dir_all(&unfinished);
    }
    made
}

fn fill_directory(
    path: &Path,
    source: impl Read,
    progress: impl FnMut(u64),
) -> Result<Made, MakeError> {
    let directory = Directory::open(path)?;
    directory.write_blob(IDENTITY_BLOB, NodeIdentity::fresh()?.seed())?;
    let options = JournalOptions::new(Sync::Always);
    let (journal, _) = Journal::open(&directory, options, &mut |_| Ok(()), &mut |_| {})?;
    let mut writer = journal.begin_snapshot()?;
    let mut extent = Extent::default();
    let (made, provenance) = read(source, progress, |provenance, records, cells| {
        provenance.check_unpartitioned()?;
        extent.add(records, cells);
        Ok(writer.write(records)?)
    })?;
    provenance.check_unpartitioned()?;
    let mut append = Append::default();
    let id = getrandom::u64().map_err(IdentityError::from)?;
    provenance.source.fork(id, extent.epoch, &extent.held, &mut append);
    writer.write(&append.records)?;
    writer.finish()?;
    journal.close();
    Ok(made)
}

fn read(
    mut source: impl Read,
    mut progress: impl FnMut(u64),
    mut take: impl FnMut(&Provenance, &[u8], &[BackedUp]) -> Result<(), MakeError>,
) -> Result<(Made, Provenance), MakeError> {
    let mut reader = Checked::default();
    let mut portion = vec![0; PORTION_BYTES];
    let (mut live, mut deleted, mut bytes) = (0, 0, 0);
    loop {
        let count = match source.read(&mut portion) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(MakeError::Read(error)),
        };
        bytes += count as u64;
        reader.push(portion.get(..count).unwrap_or_default());
        while let Some((records, cells)) = reader.next_part()? {
            for cell in cells.iter().filter(|it| !it.0.cell.key.is_reserved()) {
                *(if cell.is_deletion() { &mut deleted } else { &mut live }) += 1;
            }
            take(&reader.provenance, &records, &cells)?;
        }
        progress(bytes);
    }
    let provenance = std::mem::take(&mut reader.provenance);
    let about = reader.finish()?;
    Ok((Made { about, live, deleted, bytes }, provenance))
}
