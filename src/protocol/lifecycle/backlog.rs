//! The backlog: what a cluster keeps for retired members, so that their absence changes nothing.
//!
//! Tombstone collection, expiry and folding wait for a retired member as they do for an active one, while its roster
//! entry says that it has a backlog. A node whose backlog exceeds `--backlog-size` writes the entry again without
//! that, for the longest-absent member first. That member must then `join` when it returns.
//!
//! Redis' `repl-backlog-size` and PostgreSQL's `max_slot_wal_keep_size` are the same idea.

use std::time::Duration;

use super::roster::Roster;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::ORIGINS_MAX;
use crate::protocol::state::Replicated;
use crate::protocol::store::index::Slot;
use crate::protocol::wire::member::MEMBERS_MAX;

/// The default size, unless a tenth of the memory limit is less.
const SIZE_DEFAULT: usize = 64 << 20;

/// What an origin that waits for a fold is counted with: it is in every vector, report and claim.
const ORIGIN_BYTES: usize = 4 << 10;

/// The most origins that wait for a fold, whatever the size. Peers refuse a vector with [`ORIGINS_MAX`].
const WAITING_ORIGINS_MAX: usize = ORIGINS_MAX / 4;

/// The most roster entries that wait for a fold, so that new members always find room.
const WAITING_MEMBERS_MAX: usize = MEMBERS_MAX / 4;

/// How long collection gets to take effect before the next member loses its backlog.
const GIVE_UP_PAUSE: Duration = Duration::from_secs(5);

/// How many cells are weighed in one step: a fraction of a millisecond, unless one key has more.
const WEIGHED_MAX: usize = 2_048;

/// One replica's part of the node's backlog.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// `--backlog-size`.
    size: Option<usize>,
    /// The backlog of the node's other replicas.
    other_bytes: usize,
    expired: Census<(u64, Slot)>,
    foldable: Census<Slot>,
    /// How many members had a backlog at the last step, and when one last lost it.
    members: usize,
    given_up: Option<Time>,
}

/// A sum that is made again and again, a step at a time.
#[derive(Debug, Default)]
struct Census<Position> {
    next: Position,
    partial: usize,
    last: usize,
}

impl<Position: Default + Copy> Census<Position> {
    /// `weigh` gives the position after the first item at or after one, with that item's cells and bytes.
    fn step(&mut self, weigh: impl Fn(Position) -> Option<(Position, usize, usize)>) {
        let mut weighed = 0;
        while weighed < WEIGHED_MAX {
            let Some((next, cells, bytes)) = weigh(self.next) else {
                *self = Self { last: self.partial, ..Self::default() };
                return;
            };
            (self.next, self.partial) = (next, self.partial + bytes);
            weighed += cells.max(1);
        }
    }

    fn bytes(&self) -> usize {
        self.last.max(self.partial)
    }
}

impl Backlog {
    pub(crate) fn set_size(&mut self, size: Option<usize>) {
        self.size = size;
    }

    pub(crate) fn set_other_bytes(&mut self, bytes: usize) {
        self.other_bytes = bytes;
    }

    /// The node's limit.
    pub(crate) fn size(&self, state: &Replicated) -> usize {
        let share = state.config().memory_bytes_max.map_or(usize::MAX, |limit| limit / 10);
        self.size.unwrap_or(share.min(SIZE_DEFAULT))
    }

    /// About how much memory this replica could free if all members were up.
    pub(crate) fn bytes(&self, state: &Replicated, roster: &Roster) -> usize {
        let store = state.store();
        // The latest past members outlast a fold anyway, and so do the origins of a marker and a log.
        let origins = state.vector().len().saturating_sub(roster.members().count() + 2);
        store.tombstone_bytes()
            + self.expired.bytes().max(store.expired_bytes_min(state.wall()))
            + self.foldable.bytes()
            + ORIGIN_BYTES * origins
    }

    /// Returns the members that lose their backlog now: all of them if the node `must_forget`.
    pub(crate) fn step(
        &mut self,
        state: &Replicated,
        roster: &Roster,
        must_forget: bool,
    ) -> Vec<NodeId> {
        let (mut members, now) = (roster.backlogged(), state.now());
        if members.len() < std::mem::replace(&mut self.members, members.len()) {
            (self.expired, self.foldable, self.given_up) =
                (Census::default(), Census::default(), Some(now));
        }
        if members.is_empty() || must_forget || self.size(state) == 0 {
            return members;
        }
        self.weigh(state, roster.awaited().count());
        let is_full = self.bytes(state, roster) + self.other_bytes > self.size(state)
            || state.vector().len() > WAITING_ORIGINS_MAX
            || roster.members().count() > WAITING_MEMBERS_MAX;
        let is_due = self.given_up.is_none_or(|at| now.since(at) >= GIVE_UP_PAUSE);
        members.truncate(usize::from(is_full && is_due));
        members
    }

    fn weigh(&mut self, state: &Replicated, writers: usize) {
        let (store, after) = (state.store(), |slot: Slot| Slot(slot.0.saturating_add(1)));
        self.expired.step(|from| {
            let (deadline, slot) = store.ended_from(from, state.wall()).next()?;
            let (cells, bytes) = store.weigh(slot);
            Some(((deadline, after(slot)), cells, bytes))
        });
        self.foldable.step(|from| {
            store.next_foldable(from, writers).map(|(slot, bytes)| (after(slot), 1, bytes))
        });
    }
}
