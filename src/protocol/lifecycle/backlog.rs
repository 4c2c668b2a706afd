//! The backlog: the data that a cluster keeps for retired members, so that they can return by ordinary gossip.
//!
//! While a retired member's roster entry has the backlog flag, tombstone collection, expiry and folding wait for it as
//! for an active member. A node whose backlog exceeds `--backlog-size` rewrites the entry without the flag, for the
//! longest-absent member first. The cluster then collects tombstones that this member has never received, so the member
//! must join a full copy (`join`) when it returns.
//!
//! Redis' `repl-backlog-size` and PostgreSQL's `max_slot_wal_keep_size` are the same idea.

use std::time::Duration;

use super::roster::Roster;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::ORIGINS_MAX;
use crate::protocol::state::Replicated;
use crate::protocol::store::index::KeyId;
use crate::protocol::wire::member::MEMBERS_MAX;

/// The default limit. A tenth of the memory limit, or of the data that fits on the disk, is used instead if that is less.
const LIMIT_BYTES_DEFAULT: usize = 64 << 20;

/// A full disk lowers the limit no further than this, because giving up less would not help it.
const DISK_LIMIT_BYTES_MIN: usize = 128 << 10;

/// The estimated memory of an origin that waits for a fold. The origin appears in every version vector, including those
/// that each member publishes for tombstone collection (`stability`) and for expiry (`expiry`).
const ORIGIN_BYTES: usize = 4 << 10;

/// The backlog also counts as full, whatever its size, once the vector has more origins than this. A backlog keeps
/// origins from being folded, and peers refuse a vector that exceeds [`ORIGINS_MAX`].
const WAITING_ORIGINS_MAX: usize = ORIGINS_MAX / 4;

/// The backlog also counts as full once the roster has more entries than this. Dropping a backlog lets a fold remove
/// past members from the roster, which makes room for new ones.
const WAITING_MEMBERS_MAX: usize = MEMBERS_MAX / 4;

/// After a member has lost its backlog, collection gets this long to free memory before the next member loses its own.
const DROP_PAUSE: Duration = Duration::from_secs(5);

/// How many cells are measured in one step. That takes a fraction of a millisecond, unless a single key has more cells.
const MEASURED_CELLS_MAX: usize = 2_048;

/// One replica's part of the node's backlog.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// The limit in bytes that `--backlog-size` sets, if any.
    configured_limit: Option<usize>,
    /// The bytes that the node's other replicas keep for retired members.
    other_replicas_bytes: usize,
    /// The bytes of the keys that have expired but are not purged yet. The scan goes by (expiry time, key id).
    expired: ScannedTotal<(u64, KeyId)>,
    /// The bytes that a fold would free by merging the cells of several origins.
    foldable: ScannedTotal<KeyId>,
    /// How many members had a backlog at the last call of `advance`.
    member_count: usize,
    /// When a member last lost its backlog.
    last_dropped_at: Option<Time>,
}

/// A byte total that is recomputed continually by an incremental scan.
#[derive(Debug, Default)]
struct ScannedTotal<Position> {
    /// Where the current scan continues.
    next: Position,
    /// The total of the current scan so far.
    partial: usize,
    /// The total of the last complete scan.
    last_complete: usize,
}

impl<Position: Default + Copy> ScannedTotal<Position> {
    /// Continues the scan for about `MEASURED_CELLS_MAX` cells. `measure` finds the first item at or after a position,
    /// and returns the position after that item, the item's number of cells and its bytes.
    fn continue_scan(&mut self, measure: impl Fn(Position) -> Option<(Position, usize, usize)>) {
        let mut measured_cells = 0;
        while measured_cells < MEASURED_CELLS_MAX {
            let Some((next, cells, bytes)) = measure(self.next) else {
                *self = Self { last_complete: self.partial, ..Self::default() };
                return;
            };
            (self.next, self.partial) = (next, self.partial + bytes);
            measured_cells += cells.max(1);
        }
    }

    fn bytes(&self) -> usize {
        self.last_complete.max(self.partial)
    }
}

impl Backlog {
    pub(crate) fn set_limit(&mut self, limit: Option<usize>) {
        self.configured_limit = limit;
    }

    pub(crate) fn set_other_replicas_bytes(&mut self, bytes: usize) {
        self.other_replicas_bytes = bytes;
    }

    /// Returns the node's backlog limit in bytes.
    pub(crate) fn limit(&self, state: &Replicated) -> usize {
        let tenth_of_memory =
            state.config().memory_bytes_max.map_or(usize::MAX, |limit| limit / 10);
        let tenth_of_disk = state
            .lasting_disk_limit()
            .map_or(usize::MAX, |limit| (limit / 10).max(DISK_LIMIT_BYTES_MIN));
        self.configured_limit.unwrap_or(tenth_of_memory.min(tenth_of_disk).min(LIMIT_BYTES_DEFAULT))
    }

    /// Estimates how much memory this replica could free if all members were up.
    pub(crate) fn bytes(&self, state: &Replicated, roster: &Roster) -> usize {
        let store = state.store();
        // Do not count the origins that survive a fold anyway. Each member in the roster has one, including recent past
        // members. Two more belong to the fold's own marker cell and to the replicated log.
        let foldable_origins = state.vector().len().saturating_sub(roster.members().count() + 2);
        store.tombstone_bytes()
            + self.expired.bytes().max(store.expired_bytes_min(state.wall()))
            + self.foldable.bytes()
            + ORIGIN_BYTES * foldable_origins
    }

    /// Continues measuring the backlog, and returns the members whose backlog the caller must drop now. If the backlog
    /// is full, that is the longest-absent member, at most once per `DROP_PAUSE`. With `must_drop_all` or a limit of 0,
    /// it is all members that have a backlog.
    pub(crate) fn advance(
        &mut self,
        state: &Replicated,
        roster: &Roster,
        must_drop_all: bool,
    ) -> Vec<NodeId> {
        let (mut members, now) = (roster.backlogged_members(), state.now());
        let previous_count = std::mem::replace(&mut self.member_count, members.len());
        if members.len() < previous_count {
            // A member's backlog has ended since the last call. What was kept for it is about to be freed, so the
            // measurements so far are too high. Start them again, and begin the pause.
            (self.expired, self.foldable, self.last_dropped_at) =
                (ScannedTotal::default(), ScannedTotal::default(), Some(now));
        }
        if members.is_empty() || must_drop_all || self.limit(state) == 0 {
            return members;
        }
        self.measure(state, roster.awaited_members().count());
        let is_full = self.bytes(state, roster) + self.other_replicas_bytes > self.limit(state)
            || state.vector().len() > WAITING_ORIGINS_MAX
            || roster.members().count() > WAITING_MEMBERS_MAX;
        let is_pause_over = self.last_dropped_at.is_none_or(|at| now.since(at) >= DROP_PAUSE);
        // The longest-absent member comes first. Return only that one, or none.
        members.truncate(usize::from(is_full && is_pause_over));
        members
    }

    /// Advances both scans by one step. `remaining_origin_count` is the number of origins that would remain after a
    /// fold.
    fn measure(&mut self, state: &Replicated, remaining_origin_count: usize) {
        let (store, next_key_id) =
            (state.store(), |key_id: KeyId| KeyId(key_id.0.saturating_add(1)));
        self.expired.continue_scan(|from| {
            let (deadline, key_id) = store.expiring_from(from, state.wall()).next()?;
            let (cells, bytes) = store.key_size(key_id);
            Some(((deadline, next_key_id(key_id)), cells, bytes))
        });
        self.foldable.continue_scan(|from| {
            store
                .next_foldable(from, remaining_origin_count)
                .map(|(key_id, bytes)| (next_key_id(key_id), 1, bytes))
        });
    }
}
