//! Opens a data directory at a node's start, and recovers its shards by replaying the snapshot and the journal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use event_listener::Event;
use futures_lite::future;

use super::layout::ResolvedLayout;
use super::replay::Replay;
use super::space::estimate;
use super::tag;
use super::{AttachedReplicas, Durable, RecoveryStats, live_replicas};
use crate::lock::Mutex;
use crate::net::NodeIdentity;
use crate::protocol::cluster::layout::{CONTROL, Layout};
use crate::protocol::lifecycle::roster::State as MemberState;
use crate::protocol::model::config::Config;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::shard::Shard;
use crate::protocol::shard::narration::recording::Note;
use crate::protocol::shard::recovery::Recovery;
use crate::protocol::wire::record::Append;
use crate::server::config::StorageConfig;
use crate::server::config::error::StartError;
use crate::server::host::identity::{LoadedIdentity, UnsavedIdentity, load_identity};
use crate::storage::{
    Directory, Estimate, Journal, JournalOptions, Position, Progress, RecoveredFrame, Skipped,
    State, Stopped, Sync,
};

/// What the snapshot of an empty store takes: one block.
const EMPTY_SNAPSHOT_BYTES: i64 = 4 << 10;

/// How often the progress of a long recovery is logged.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A node's shards, identity and journal, as recovered from its data directory.
pub(crate) struct RecoveredNode {
    pub(crate) durable: Durable,
    pub(crate) directory: Directory,
    pub(crate) identity: NodeIdentity,
    pub(crate) layout: Option<Layout>,
    pub(crate) home: Shard,
    /// The data shards of a partitioned node.
    pub(crate) data_shards: Vec<Shard>,
}

/// Opens a data directory and recovers its shards. Blocks.
///
/// `identity` and `layout` are used if the directory is new, or if `--salvage` replaces a lost file. A `layout` that
/// contradicts the stored one is an error. `shard_config` builds the configuration of a shard. `origin_seed` is a
/// random number for the origins under which the recovered shards continue.
pub(crate) fn recover_node(
    storage: &StorageConfig,
    identity: &NodeIdentity,
    layout: Option<Layout>,
    shard_config: impl Fn(NodeId, Option<(Layout, ShardId)>) -> Result<Config, StartError>,
    origin_seed: u32,
) -> Result<RecoveredNode, StartError> {
    let started = Instant::now();
    let (directory, salvage_losses) = if storage.salvage {
        Directory::salvage(&storage.directory)?
    } else {
        (Directory::open(&storage.directory)?, Vec::new())
    };
    let had_journal = directory.has_journal()?;
    let resolved = ResolvedLayout::for_directory(&directory, layout, storage.salvage)?;
    let layout = resolved.layout;
    let LoadedIdentity { identity, is_substitute } =
        load_identity(&directory, identity, storage.salvage)?;
    let config_of = |shard| shard_config(identity.node_id(), layout.map(|layout| (layout, shard)));
    let home_config = config_of(CONTROL)?;
    let hash_seed = home_config.hash_seed;
    let mut replay = Replay::start(layout, hash_seed);
    let mut visit = |frame: RecoveredFrame<'_>| replay.read(frame.bytes);
    let mut progress = progress_logger(storage);
    let replicas = Arc::<AttachedReplicas>::default();
    let options = journal_options(storage, Arc::clone(&replicas));
    let opened = Journal::open(&directory, options, &mut visit, &mut progress);
    let (has_unknown_shard, mut recoveries) = (replay.has_unknown_shard, replay.finish());
    if has_unknown_shard {
        // Refuse to start. A salvage would skip these records as damage, and its snapshot would then drop them.
        return Err(resolved.mismatch_error());
    }
    let (journal, report) = opened?;
    let cells = recoveries.all().map(|recovery| recovery.cells()).sum();
    log_damage(&report, &salvage_losses);
    if storage.salvage && had_journal && report.frames == 0 {
        log::warn!(
            "no record could be read in {}: this node starts empty and syncs from its peers",
            storage.directory.display()
        );
    }
    // Records or the identity were lost, so mark every shard as damaged (`doubt`), which makes it resync.
    if !report.skipped.is_empty() || is_substitute {
        recoveries.all().for_each(Recovery::doubt);
    }
    let (home, home_records) = recoveries.home.into_shard(home_config, origin_seed);
    let mut data_shards = Vec::new();
    for (id, recovery) in recoveries.data_shards {
        data_shards.push(recovery.into_shard(
            Config { hash_seed, ..config_of(id)? },
            origin_seed.wrapping_add(u32::from(id.0) + 1),
        ));
    }
    resolved.confirm(&directory, &home, data_shards.iter().map(|(data_shard, _)| data_shard))?;
    // Reserve space before anything is written: a crash may have left the disk full.
    let shards = data_shards.iter().map(|(data_shard, _)| data_shard).chain([&home]);
    let recovered_estimates: BTreeMap<_, _> =
        shards.map(|it| (it.config().shard, estimate(it))).collect();
    journal.space().update_estimate(|total| total.snapshot = EMPTY_SNAPSHOT_BYTES);
    for part in recovered_estimates.values() {
        journal.space().update_estimate(|total| total.replace(Estimate::default(), *part));
    }
    journal.space().prepare();
    warn_if_left(&home, identity.node_id(), storage);
    persist_start(&journal, &home_records, &data_shards)?;
    let took = started.elapsed();
    let durable = Durable {
        recovered_estimates: Mutex::new(recovered_estimates),
        writer_count: 1.into(),
        unconfirmed_bytes: 0.into(),
        replica_count: AtomicUsize::new(0),
        journal,
        durability: storage.durability,
        sync_interval: storage.sync_interval,
        waiting: Mutex::default(),
        sync_completed: Event::new(),
        replicas,
        recovery_stats: RecoveryStats { cells, took },
        is_snapshotting: AtomicBool::new(false),
        snapshot_error: Mutex::new(None),
        unsaved_identity: UnsavedIdentity::new(&directory, &identity, is_substitute),
        callbacks: Mutex::default(),
    };
    let data_shards = data_shards.into_iter().map(|(data_shard, _)| data_shard).collect();
    Ok(RecoveredNode { durable, directory, identity, layout, home, data_shards })
}

/// Returns a callback that logs the progress of a recovery, at most once per [`PROGRESS_INTERVAL`].
fn progress_logger(storage: &StorageConfig) -> impl FnMut(Progress) {
    let mut logged_at = Instant::now();
    move |progress| {
        if logged_at.elapsed() >= PROGRESS_INTERVAL {
            logged_at = Instant::now();
            let percent = progress.bytes_read * 100 / progress.bytes_total.max(1);
            log::info!("reading {}: {percent} %", storage.directory.display());
        }
    }
}

/// Returns the options of a journal that notifies `replicas` after each sync.
fn journal_options(storage: &StorageConfig, replicas: Arc<AttachedReplicas>) -> JournalOptions {
    JournalOptions {
        salvage: storage.salvage,
        // This runs on the journal's sync thread.
        on_durable: Box::new(move |position| {
            let replicas = live_replicas(&replicas);
            // All replicas share one `Durable`.
            if let Some(first) = replicas.first()
                && let Some(durable) = &first.durable
            {
                first.record(first.host.now(), || Note::Synced(durable.journal.counts().sync_last));
                durable.on_synced();
            }
            replicas.iter().for_each(|replica| replica.on_synced(position));
        }),
        ..JournalOptions::new(Sync::Interval(storage.sync_interval))
    }
}

/// Logs what the journal's recovery truncated, skipped or set aside, and what the salvage of the directory lost.
fn log_damage(report: &crate::storage::Recovery, salvage_losses: &[Skipped]) {
    if let Some(truncation) = &report.cut {
        log::warn!(
            "{}: truncated {} bytes at byte {}: a crash left an incomplete write",
            truncation.path.display(),
            truncation.bytes,
            truncation.offset
        );
    }
    for skipped in salvage_losses.iter().chain(&report.skipped) {
        log::warn!("{} at byte {}: {}", skipped.path.display(), skipped.offset, skipped.what);
    }
    if let Some(folder) = &report.set_aside {
        log::warn!(
            "damaged snapshots were moved to {}: the older state was intact",
            folder.display()
        );
    }
}

/// Warns if the roster says that this node has left its cluster.
fn warn_if_left(home: &Shard, this_node: NodeId, storage: &StorageConfig) {
    if home.members().any(|(node, member)| node == this_node && member.state == MemberState::Left) {
        // The operator's restart overrides the earlier `leave`. Refusing to start would leave no way to undo a mistaken
        // `leave` except giving up the directory.
        log::warn!(
            "this node was restarted after leaving its cluster and rejoins when it connects to a \
             member; to keep it out, stop it and remove {}",
            storage.directory.display()
        );
    }
}

/// Appends the records with which the recovered shards start. Blocks until they are durable, if the journal is
/// writable.
fn persist_start(
    journal: &Journal,
    home_records: &Append,
    data_shards: &[(Shard, Append)],
) -> Result<(), StartError> {
    let mut position = Position::default();
    for piece in home_records.pieces() {
        position = journal.append(piece);
    }
    for (shard, append) in data_shards {
        for piece in append.pieces() {
            position = journal.append(tag::records(shard.config().shard, piece, &mut Vec::new()));
        }
    }
    journal.sync_now();
    // After a gap only a snapshot makes the records durable, and none is written before the node runs.
    let has_stopped = async {
        journal.state_changed(&State::Open).await;
        journal.is_synced(position).unwrap_or(Ok(()))
    };
    match future::block_on(future::or(journal.synced(position), has_stopped)) {
        Err(Stopped::Full { .. }) => Ok(()),
        result => Ok(result?),
    }
}
