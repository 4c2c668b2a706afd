//! Restores a backup into a running shard, without reviving deleted data or overwriting newer data. These are the rules
//! of eventual mode; `strong::restoring` has those of strong mode.
//!
//! A backup is the output of `Shard::export_head` and `Shard::export_cells`, from this cluster or another. It is read
//! in *pieces*, each a list of records. Each of its cells has a stamp and a dot. A cell is skipped in these cases:
//!
//! - The cluster has seen that write: its dot is in this node's version vector, or was until a fold dropped its origin.
//!   The cell is then present, or was overwritten or deleted since.
//! - An unrelated key of the same name exists here, for example one of another type (`is_same_key`).
//! - It would overwrite or supersede a local cell with a greater stamp. If its writer is unknown here, as in another
//!   cluster's backup, its stamp says nothing about order, and any local cell wins against it.
//! - It has increments of a counter that may be counted here already.
//! - It is a tombstone. A restore brings back lost data and never deletes.
//! - Its key is internal, such as the roster's.
//!
//! Any other cell is new to this cluster, and is written again as an ordinary write of this node.
//!
//! So a restore into the original cluster brings back only lost data, and a restore into an empty cluster brings back
//! everything. The Lamport counter is raised above a cell's stamp before the cell is written again. The new cell
//! therefore wins against the backup's, and restoring the same backup twice changes nothing.
//!
//! The backup's version vector is not merged into this node's. It includes the dots of the skipped tombstones, so this
//! node's vector would list deletes that it never applied. The price is that another cluster does not remember the
//! backup's dots. Suppose key K is restored there, then deleted, and its tombstone is collected. Restoring the same
//! backup once more then brings K back.

use std::collections::{BTreeMap, VecDeque};

use crate::protocol::model::cell::{CellWrite, Content, Key, StoredCell};
use crate::protocol::model::role;
use crate::protocol::model::stamp::{Dot, Epoch, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::store::Store;
use crate::protocol::wire::record;
use crate::protocol::wire::record::{Append, Record, RecordError};

/// The most bytes of a key's cells that one write restores, unless a single cell is larger.
const WRITE_BYTES_MAX: usize = 256 * 1024;

/// The maximum number of cells of a key that one write restores.
const WRITE_CELLS_MAX: usize = 1_024;

/// A cell of a backup.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct BackedUp(pub(crate) StoredCell);

/// The number of a backup's cells that were restored, and that were skipped for each reason.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, serde::Serialize, serde::Deserialize)]
pub struct Restored {
    /// Cells that were new to this cluster and were written again.
    pub restored: u64,
    /// Cells that are present, or were overwritten or deleted here since.
    pub known: u64,
    /// Cells that lost to newer data or to another key of the same name, and increments that may be counted already.
    pub older: u64,
    /// Deletions, which are not applied.
    pub deleted: u64,
}

/// Why a missing cell could not be restored. The cells before it were restored.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestoreRefused {
    /// The node has reached its memory limit.
    #[error("this node has reached its memory limit: raise --max-memory, then restore again")]
    OutOfMemory,
    /// The value exceeds the node's size limit.
    #[error(
        "the value of {key} exceeds this node's size limit: raise --max-value, then restore again"
    )]
    TooLarge {
        /// The key.
        key: Key,
    },
    /// The cell's Lamport counter is further ahead than peers would accept.
    #[error(
        "{key} was written with counter {theirs}, and this node is at {ours}: more than the \
         allowed jump; restore into a new data directory instead"
    )]
    Runaway {
        /// The key.
        key: Key,
        /// The counter of the cell.
        theirs: u64,
        /// The counter of this node.
        ours: u64,
    },
    /// Never returned, because cells of any epoch are restored.
    #[error(
        "{key} was written in a later epoch than this cluster has reached; restore into a new \
         data directory instead"
    )]
    LaterEpoch {
        /// The key.
        key: Key,
    },
    /// The replica does not write directly to its store now, usually because the cluster is in strong mode or switching
    /// to it. A direct restore would bypass the log. Only `Shard::restore` returns this; a node then restores through
    /// the log.
    #[error(
        "the cluster is in strong mode: switch it with `quorumor mode eventual`, restore, and switch back"
    )]
    Strong,
    /// The node has run out of sequence numbers.
    #[error("this node has used up its sequence numbers")]
    Exhausted,
    /// The node cannot make writes durable now. The node returns this; a shard never does.
    #[error("writes are refused now")]
    Unwritable,
}

impl BackedUp {
    /// Returns the cell's approximate size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.0.cell.bytes()
    }

    /// Whether the cell is a tombstone.
    pub(crate) fn is_deletion(&self) -> bool {
        self.0.cell.content == Content::Tombstone
    }
}

impl Restored {
    pub(crate) fn add(&mut self, more: Self) {
        self.restored += more.restored;
        self.known += more.known;
        self.older += more.older;
        self.deleted += more.deleted;
    }

    /// Returns the total number of cells.
    pub fn cells(&self) -> u64 {
        self.restored + self.known + self.older + self.deleted
    }
}

/// Decodes the cells in a piece of a backup, in the order in which they must be restored.
///
/// # Errors
/// If the bytes are not records of this version, or include a kind of record that backups never contain.
pub(crate) fn cells(records: &[u8]) -> Result<Vec<BackedUp>, RecordError> {
    let mut cells = Vec::new();
    let mut last = None;
    for record in record::read(records, &mut last) {
        match record? {
            Record::Cells(run) => cells.extend(run.into_iter().map(BackedUp)),
            // These describe the backed-up node's replication state, which is not restored.
            Record::VectorDots(_)
            | Record::LamportCounter(_)
            | Record::Horizon(_)
            | Record::Damaged => {}
            _ => return Err(RecordError::Impossible),
        }
    }
    // A whole-key cell must be restored before the key's fields, which have greater stamps. Otherwise it would
    // supersede them.
    cells.sort_by(|one, other| {
        (&one.0.cell.key, one.0.stamp).cmp(&(&other.0.cell.key, other.0.stamp))
    });
    Ok(cells)
}

/// How far a backup's history reaches, gathered from its pieces. A cluster that is created from the backup continues
/// from there.
#[derive(Debug, Default)]
pub(crate) struct BackupHistory {
    /// The version vector of the backed-up node.
    pub(crate) vector: VersionVector,
    /// The latest epoch of a cell.
    pub(crate) epoch: Epoch,
}

impl BackupHistory {
    /// Adds a piece of the backup and its [`cells`].
    pub(crate) fn add(&mut self, records: &[u8], cells: &[BackedUp]) {
        self.epoch = cells.iter().map(|it| it.0.stamp.epoch).fold(self.epoch, Epoch::max);
        // The vector is in a piece without cells, so only such pieces need to be decoded a second time.
        if cells.is_empty() {
            for record in record::read(records, &mut None) {
                if let Ok(Record::VectorDots(vector)) = record {
                    self.vector.merge(&vector);
                }
            }
        }
    }
}

/// Appends cells to a backup's records.
pub(crate) fn record(cells: Vec<BackedUp>, append: &mut Append) {
    append.cells(cells.into_iter().map(|BackedUp(stored)| stored).collect());
}

/// Selects which of one key's backed-up `cells` to restore, by the rules at the top of this file, and adds the skipped
/// ones to `counts`. `wall` is the time by which keys count as expired.
///
/// Returns two lists: the cells that must be written first if the key has expired here (see `reset_cells`), and the
/// selected cells.
pub(crate) fn select_missing(
    state: &Replicated,
    wall: WallTime,
    mut cells: Vec<BackedUp>,
    counts: &mut Restored,
) -> (Vec<CellWrite>, Vec<StoredCell>) {
    let is_known = |stored: &StoredCell| {
        state.vector().contains(Dot { origin: stored.stamp.origin, seq: stored.seq })
    };
    // A counter is the sum of one count per origin, and a fold merges old counts into one cell that no longer says
    // whose increments it includes. Two kinds of cell could therefore count an increment twice: a count that a fold
    // here may have merged already, and a merged count of the backup if the key has a value here.
    let may_count_twice = |cell: &CellWrite| {
        state.may_have_counted(cell)
            || role::is_merged_count_cell(cell)
                && state.store().reader().has_stored_value(&cell.key)
    };
    let visible_ttl = role::visible_deadline(cells.iter().map(|it| (it.0.stamp, &it.0.cell)));
    cells.retain_mut(|BackedUp(stored)| {
        stored.cell.content == Content::Tombstone
            || stored.cell.key.is_internal()
            || keep_as_shared_ttl(stored.stamp, &mut stored.cell, visible_ttl)
    });
    let live: Vec<_> = cells.iter().filter(|it| !it.is_deletion()).map(|it| &it.0).collect();
    // `all` is true for an empty list, so `live[0]` is reached only if it exists.
    let is_other_key = !live.iter().all(|stored| is_known(stored))
        && state.store().reader().contains(&live[0].cell.key, wall)
        && !is_same_key(state, wall, &live);
    let mut missing = Vec::new();
    for BackedUp(mut stored) in cells {
        // A restore brings back neither the cluster's own data, such as the roster, nor the keys of `compare --attach`.
        if stored.cell.key.is_internal() {
            continue;
        }
        if stored.cell.content == Content::Tombstone {
            counts.deleted += 1;
        } else if is_known(&stored) {
            counts.known += 1;
        } else if is_other_key
            || may_count_twice(&stored.cell)
            || state.store().is_outranked(
                state.comparable_stamp(stored.stamp),
                stored.seq,
                &stored.cell,
            )
        {
            counts.older += 1;
        } else {
            // The TTL under which a count began gets a new stamp too.
            if role::is_dated(&stored.cell.content) {
                role::restart_count(&mut stored.cell);
            }
            missing.push(stored);
        }
    }
    // If the key has expired here, its old cells must be deleted first. That is unnecessary if the selected cells
    // include one that supersedes all older ones, such as a string's value. The cells are sorted by stamp, so that one
    // is written first.
    let has_whole_key_write =
        missing.iter().any(|stored| role::supersedes_older_cells(&stored.cell.field));
    let deadline = role::shared_deadline_field();
    let backup_has_ttl = missing.iter().any(|stored| stored.cell.field == deadline);
    let reset = match missing.first() {
        Some(first) if !has_whole_key_write => {
            reset_cells(state, wall, &first.cell.key, backup_has_ttl)
        }
        _ => Vec::new(),
    };
    if has_whole_key_write || !reset.is_empty() {
        // A write to the whole key supersedes every count whose *start stamp*, the stamp of its first increment, is
        // lower. The restore gives the whole-key write a new stamp, so it would supersede the restored counts. So drop
        // their start stamps, which makes them start at the write that restores them.
        missing.iter_mut().for_each(|stored| role::restart_count(&mut stored.cell));
    }
    (reset, missing)
}

/// Returns false for a deadline cell that is not to be restored, because it is not the key's `visible_ttl`. Turns that
/// one into the shared deadline, because its origin does not write it.
pub(crate) fn keep_as_shared_ttl(
    stamp: Stamp,
    cell: &mut CellWrite,
    visible_ttl: Option<(Stamp, Option<u64>)>,
) -> bool {
    if role::Role::of(&cell.field) != role::Role::Deadline {
        return true;
    }
    cell.field = role::shared_deadline_field();
    let deadline = cell.content.value().and_then(role::deadline);
    deadline.is_some() && visible_ttl == Some((stamp, deadline))
}

/// Returns the cells that clear a key that has expired here, or nothing if it has not expired.
///
/// Member A may have purged the expired key while member B still stores its cells. The restored cells would then mix
/// with the old ones only at B. To make both equal, the restore first writes a tombstone for the whole key and, unless
/// the backup has a TTL of its own, the past expiry time.
fn reset_cells(
    state: &Replicated,
    wall: WallTime,
    key: &Key,
    backup_has_ttl: bool,
) -> Vec<CellWrite> {
    let Some(expired_at) = state.store().passed_deadline(key, wall) else { return Vec::new() };
    let mut cells = vec![state.cell_write(key, Content::Tombstone, wall)];
    if !backup_has_ttl {
        let field = role::shared_deadline_field();
        let (key, seen) = state.store().prepare_write(key, &field, state.config().origin);
        let content = role::deadline_value(Some(expired_at));
        cells.push(CellWrite { key, field, content, seen });
    }
    cells
}

/// Whether the backup's key and the existing key of that name are the same key, so that the restore may add cells to
/// it. `live` are the key's cells in the backup, without tombstones.
///
/// Both keys must have the same type, and the backup's must not have expired. Also, either the backup's cells were
/// written in this cluster, or the existing key is the result of an interrupted restore.
fn is_same_key(state: &Replicated, wall: WallTime, live: &[&StoredCell]) -> bool {
    let key = &live[0].cell.key;
    // A large key is restored in several writes, and an earlier restore may have stopped between them. The key then has
    // at least as many cells here as the first write restores, and each of them equals the backup's.
    let continues_restore = || {
        let first_write_cell_count = count_fitting(live.iter().copied());
        let backup_contents: BTreeMap<_, _> =
            live.iter().map(|stored| (&stored.cell.field, &stored.cell.content)).collect();
        let local_dots = state.store().live_dots(key);
        let matches_backup =
            |(_, cell): (_, CellWrite)| backup_contents.get(&cell.field) == Some(&&cell.content);
        first_write_cell_count < live.len()
            && local_dots.len() >= first_write_cell_count
            && local_dots.into_iter().filter_map(|it| state.store().cell(it)).all(matches_backup)
    };
    // `comparable_stamp` changes the stamp of any origin that this cluster does not know.
    let is_from_this_cluster =
        live.iter().all(|stored| state.comparable_stamp(stored.stamp) == stored.stamp);
    if !is_from_this_cluster && !continues_restore() {
        return false;
    }
    // Find the type of the backup's key by merging its cells into a scratch store.
    let mut scratch_store = Store::new(0);
    for stored in live {
        scratch_store.merge(stored.stamp, stored.seq, stored.cell.clone());
    }
    scratch_store.reader().kind(key, wall) == state.store().reader().kind(key, wall)
}

/// Removes and returns the cells for the next write: as many as fit, and at least one.
pub(crate) fn take_next_write(missing: &mut Vec<StoredCell>) -> Vec<StoredCell> {
    missing.drain(..count_fitting(missing.iter())).collect()
}

/// Returns how many of these cells fit into the next write.
fn count_fitting<'a>(cells: impl Iterator<Item = &'a StoredCell>) -> usize {
    let mut bytes = 0;
    let fits = |stored: &&StoredCell| {
        bytes += stored.cell.bytes();
        bytes <= WRITE_BYTES_MAX
    };
    cells.take(WRITE_CELLS_MAX).take_while(fits).count().max(1)
}

/// Removes from `cells` those that the cluster has seen but that the later checks would not recognize, and counts them
/// as known. `Shard::restore` calls this first, in either mode. There are two such cases:
///
/// - A fold has dropped the cell's origin from the version vector, and the fold's record includes the cell's dot.
/// - In strong mode, the cell was a late write. `strong::restoring` recognizes only the writes from which the strong
///   epoch began and the log's own, so the version vector is checked here.
pub(crate) fn skip_known(
    state: &Replicated,
    cells: &mut VecDeque<BackedUp>,
    counts: &mut Restored,
) {
    cells.retain(|backed_up| {
        let dot = Dot { origin: backed_up.0.stamp.origin, seq: backed_up.0.seq };
        let is_seen =
            state.is_folded(dot) || state.epoch().is_strong() && state.vector().contains(dot);
        let is_known = !backed_up.is_deletion() && !backed_up.0.cell.key.is_internal() && is_seen;
        counts.known += u64::from(is_known);
        !is_known
    });
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::cell::Field;
    use crate::protocol::model::config::Config;
    use crate::protocol::model::id::{NodeId, Origin};
    use crate::protocol::model::stamp::Lamport;
    use crate::protocol::model::time::Time;
    use crate::protocol::shard::Shard;
    use crate::protocol::store::Cursor;
    use crate::protocol::wire::boundary::Output;

    /// A write, as (key, field, whether it is a delete). Field 0 means the whole key.
    type Step = (u8, u8, bool);

    fn shard(node: u64) -> Shard {
        Shard::new(Config::new(NodeId(u128::from(node)), Origin(node), node))
    }

    /// Writes one cell directly, without a request, so that any field can be written.
    fn write_cell(shard: &mut Shard, (key, field, delete): Step) {
        let field = Field::new(&[field % 3][..usize::from(field % 3 > 0)]);
        let (key, seen) =
            shard.state().store().prepare_write(&[key % 4], &field, shard.state().config().origin);
        let value = shard.lamport().0.to_le_bytes();
        let content = if delete { Content::Tombstone } else { Content::from(&value[..]) };
        let cell = CellWrite { key, field, content, seen };
        shard.writer().write(Time::START, [cell].into(), &mut Output::default()).unwrap();
    }

    /// Returns a backup of the shard, in many small pieces.
    fn backup(shard: &Shard) -> Vec<Vec<u8>> {
        let mut append = Append::default();
        shard.export_head(&mut append);
        let mut pieces = vec![append.records.clone()];
        let mut cursor = Some(Cursor::default());
        while let Some(from) = cursor {
            append.reuse();
            let (cells, next) = shard.back_up(&from, 30);
            record(cells, &mut append);
            cursor = next;
            pieces.push(append.records.clone());
        }
        pieces
    }

    fn restore(shard: &mut Shard, backup: &[Vec<u8>], bytes_max: usize) -> Restored {
        let mut counts = Restored::default();
        let mut output = Output::default();
        for piece in backup {
            let mut cells: VecDeque<_> = cells(piece).unwrap().into();
            while !cells.is_empty() {
                let now = Time::START;
                shard.restore(now, &mut cells, bytes_max, &mut counts, &mut output).unwrap();
            }
        }
        counts
    }

    /// Returns the cells that clients can see.
    fn visible(shard: &Shard) -> BTreeMap<(Key, Field), Content> {
        let cells = shard.state().store().dump().into_iter();
        let live = cells.filter(|(_, (_, _, content))| *content != Content::Tombstone);
        live.map(|(name, (_, _, content))| (name, content)).collect()
    }

    fn steps() -> impl proptest::strategy::Strategy<Value = Vec<Step>> {
        let step = (any::<u8>(), any::<u8>(), proptest::bool::weighted(0.3));
        proptest::collection::vec(step, 0..60)
    }

    proptest! {
        /// In its original shard a backup changes nothing, whatever was written and deleted since.
        #[test]
        #[ignore = "needs the optimised build of tests/full"]
        fn restore_into_the_source_changes_nothing(
            before in steps(),
            after in steps(),
            bytes_max in 1..200usize,
        ) {
            let mut shard = shard(1);
            before.into_iter().for_each(|one| write_cell(&mut shard, one));
            let backup = backup(&shard);
            after.into_iter().for_each(|one| write_cell(&mut shard, one));
            let state_before = (shard.state().store().dump(), shard.summary(), shard.lamport());
            let counts = restore(&mut shard, &backup, bytes_max);
            prop_assert_eq!(counts.restored + counts.older, 0);
            prop_assert!(state_before == (shard.state().store().dump(), shard.summary(), shard.lamport()));
        }

        /// In another shard a backup restores exactly the visible data. A second restore changes nothing, whatever was
        /// written and deleted since.
        #[test]
        #[ignore = "needs the optimised build of tests/full"]
        fn restore_into_another_shard_is_complete_and_idempotent(
            before in steps(),
            after in steps(),
            bytes_max in 1..200usize,
        ) {
            let mut old = shard(1);
            before.into_iter().for_each(|one| write_cell(&mut old, one));
            let backup = backup(&old);
            let mut new = shard(2);
            let counts = restore(&mut new, &backup, bytes_max);
            prop_assert_eq!(visible(&new), visible(&old));
            prop_assert_eq!(counts.restored, visible(&old).len() as u64);
            prop_assert_eq!(counts.cells(), old.state().store().dump().len() as u64);
            prop_assert!(new.state().vector().iter().all(|(origin, _)| origin == Origin(2)));
            after.into_iter().for_each(|one| write_cell(&mut new, one));
            let state_before = (new.state().store().dump(), new.summary(), new.lamport());
            prop_assert_eq!(restore(&mut new, &backup, bytes_max).restored, 0);
            prop_assert!(state_before == (new.state().store().dump(), new.summary(), new.lamport()));
        }

        /// A shard has part of the backup and has diverged since. The restore adds only missing cells, and removes no
        /// cell with a greater stamp.
        #[test]
        #[ignore = "needs the optimised build of tests/full"]
        fn restore_keeps_newer_cells(
            shared in steps(),
            lost in steps(),
            own in steps(),
            bytes_max in 1..200usize,
        ) {
            let mut old = shard(1);
            let mut other = shard(2);
            shared.into_iter().for_each(|one| write_cell(&mut old, one));
            restore(&mut other, &backup(&old), bytes_max);
            lost.into_iter().for_each(|one| write_cell(&mut old, one));
            let backup = backup(&old);
            own.into_iter().for_each(|one| write_cell(&mut other, one));
            let state_before = other.state().store().dump();
            restore(&mut other, &backup, bytes_max);
            let (theirs, now) = (old.state().store().dump(), other.state().store().dump());
            for (name, (stamp, _, content)) in &state_before {
                let of_key = theirs.iter().filter(|((key, _), _)| *key == name.0);
                let newer = of_key.map(|(_, cell)| cell.0).any(|theirs| theirs > *stamp);
                let is_unchanged = now.get(name).is_some_and(|(_, _, now)| now == content);
                prop_assert!(is_unchanged || newer, "{:?} is gone", name);
            }
        }

        /// An unknown kind of record is refused. A changed byte is refused too, or every cell is accounted for.
        #[test]
        fn corrupt_backup_is_refused(
            before in steps(),
            offset in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let mut old = shard(1);
            before.into_iter().for_each(|one| write_cell(&mut old, one));
            let mut pieces = backup(&old).concat();
            // A record is its length in 4 bytes, its kind, and its content.
            prop_assert!(cells(&[&pieces[..], &[0, 0, 0, 0, byte | 0xf0]].concat()).is_err());
            let offset = offset.index(pieces.len());
            pieces[offset] = byte;
            for bytes in [&pieces[..], &pieces[offset..], &pieces[..offset]] {
                let Ok(mut cells) = cells(bytes).map(VecDeque::from) else { continue };
                let (mut counts, mut output) = (Restored::default(), Output::default());
                let (mut new, all) = (shard(2), cells.len() as u64);
                match new.restore(Time::START, &mut cells, usize::MAX, &mut counts, &mut output) {
                    Ok(_) => prop_assert_eq!((counts.cells(), cells.len()), (all, 0)),
                    Err(_) => prop_assert!(counts.cells() < all),
                }
            }
        }
    }

    /// A restore into another cluster adds the missing keys. That cluster's own writes stay, however low their stamps
    /// are.
    #[test]
    fn another_cluster_keeps_what_it_has() {
        let (mut old, mut new) = (shard(1), shard(2));
        for key in [&b"a"[..], b"b", b"price"] {
            old.execute_set(key, b"old", &mut Output::default());
        }
        new.execute_set(b"price", b"new", &mut Output::default());
        let counts = restore(&mut new, &backup(&old), usize::MAX);
        assert_eq!((counts.restored, counts.older), (2, 1));
        let value = |key: &[u8]| visible(&new)[&(Key::from(key), Field::whole_key())].clone();
        assert_eq!((value(b"price"), value(b"a")), (b"new"[..].into(), b"old"[..].into()));
    }

    /// A restore obeys the same limits as client writes, and counts the cells that it restored before a refusal.
    #[test]
    fn a_restore_obeys_the_write_limits() {
        let mut old = shard(1);
        for (key, value) in [(&b"a"[..], &b"short"[..]), (b"b", &[0; 100])] {
            old.execute_set(key, value, &mut Output::default());
        }
        let all: VecDeque<_> =
            backup(&old).iter().flat_map(|piece| cells(piece).unwrap()).collect();
        let refused = |change: fn(&mut Config)| {
            let mut config = Config::new(NodeId(2), Origin(2), 2);
            change(&mut config);
            let mut shard = Shard::new(config);
            let (mut counts, mut output) = (Restored::default(), Output::default());
            let mut cells = all.clone();
            let why = shard.restore(Time::START, &mut cells, 1_000, &mut counts, &mut output);
            (why.unwrap_err(), counts.restored)
        };
        let key = Key::from("b");
        let too_large = RestoreRefused::TooLarge { key };
        assert_eq!(refused(|config| config.value_bytes_max = 50), (too_large, 1));
        assert_eq!(
            refused(|config| config.memory_bytes_max = Some(50)).0,
            RestoreRefused::OutOfMemory
        );
        let mut far_ahead = shard(3);
        far_ahead.state_mut().raise_lamport(Lamport(1 << 50));
        write_cell(&mut far_ahead, (0, 0, false));
        let mut cells: VecDeque<_> =
            backup(&far_ahead).iter().flat_map(|it| cells(it).unwrap()).collect();
        let (mut counts, mut output) = (Restored::default(), Output::default());
        let why = shard(4).restore(Time::START, &mut cells, 1, &mut counts, &mut output);
        assert!(matches!(why, Err(RestoreRefused::Runaway { .. })), "{why:?}");
    }
}
