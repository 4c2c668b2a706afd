//! Detects conflicts between two cells that both remain stored.
//!
//! Usually a conflict means that a merge drops one of two cells, and the merge reports that. But some writes affect a
//! whole key: `SET`, `DEL`, a TTL, the first write after an expiry, or a value of another type. Such a write can change
//! the meaning of a concurrent write to another cell without dropping it. For example, node A sets a TTL on a hash
//! while node B adds a field. Both cells stay, but B's field will now expire. Such a pair is a conflict too.
//!
//! A cell does not record which other cells of its key its writer had seen, and cells arrive in any order. The writer
//! of the lower stamp cannot have seen the higher one. The question is whether the writer of the higher stamp had seen
//! the lower one. A replica reports a pair only if one of three rules proves that it had not:
//!
//! 1. This replica wrote the cell with the higher stamp, and the other cell arrives only afterwards. If the TTL in the
//!    example has the higher stamp, A reports the pair, and B does not.
//! 2. One cell is a late write, which missed a switch to strong mode. The other was written in a later epoch, while the
//!    cluster still lacked the late write.
//! 3. The cells are values of different types, and the one with the lower stamp arrives last. If the writer of the
//!    higher stamp had seen that value, its command would have failed, as `SADD` does on a hash and `INCR` on a
//!    non-numeric string.
//!
//! Limitation: a pair is missed if the node that wrote the higher stamp no longer has a replica of the shard.
//!
//! A key's *whole-key cell* has the empty field, and stores a string or a delete. Its *elements* are the cells that
//! make up any other value, such as a hash's fields. A cell's `Role` says what it is for, and it is *live* unless it is
//! a tombstone. A cell's *causal context* (`seen`) lists dots that its writer had seen.

use super::entry::{Entry, Fields};
use super::losses::PAIRS_PER_WRITE_MAX;
use super::version::Cell;
use super::{Indexes, Loser, Store};
use crate::protocol::model::cell::Key;
use crate::protocol::model::id::Origin;
use crate::protocol::model::number;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::version::VersionVector;

/// How many of its own origins a replica remembers. It gets a new origin with each start.
const OWN_ORIGINS_MAX: usize = 16;

/// The roles of the elements, one for each Redis type. `Count` is a counter's cell, and `Other` a stream's.
pub(super) const VALUE_ROLES: [Role; 6] =
    [Role::Count, Role::Hash, Role::Set, Role::List, Role::Sorted, Role::Other];

/// A replica's local evidence that writes were concurrent, beyond the causal contexts of the cells.
#[derive(Default)]
pub(super) struct LocalCausality {
    /// For each origin under which this replica has written, the last dot. The current origin comes last. A replica
    /// that has lost data lists no earlier origins, because a cell that arrives as new may then be one that it had
    /// seen.
    last_own_dots: Vec<Dot>,
    /// Whether the cells that are being merged are late writes.
    is_merging_late: bool,
}

/// The result of a search for a cell that conflicts with a new one.
pub(super) enum ConflictSearch {
    /// The search is complete, and has found these conflicting cells (see `conflicts`).
    Done(Vec<Loser>),
    /// The key is too large to search cell by cell. No late writes are involved, so the search can be limited to the
    /// cells that this replica wrote (rule 1). The caller must unlock the key and then call
    /// `Store::find_conflict_with_local_writes`.
    SearchLocalWrites,
}

impl LocalCausality {
    /// Whether this replica wrote the cell with this dot.
    pub(super) fn wrote(&self, dot: Dot) -> bool {
        self.last_own_dots.iter().any(|last| last.origin == dot.origin && last.seq >= dot.seq)
    }

    /// Whether the writer of the `stored` cell had certainly not seen the `new` cell, which arrives only now. That is
    /// so if this replica wrote `stored` (rule 1), or if `new` is a late write from an earlier epoch (rule 2).
    pub(super) fn writer_had_missed(&self, stored: &Cell, new: &Cell) -> bool {
        self.wrote(stored.dot())
            || (self.is_merging_late && stored.stamp().epoch > new.stamp().epoch)
    }
}

impl Indexes {
    /// Returns the dots of this replica's late writes, which a write of a later epoch may not have seen. They are
    /// *withheld* while the cluster still lacks them, and *released* once this replica lets gossip spread them.
    pub(super) fn late_dots(&self) -> Option<&VersionVector> {
        self.withheld_late_dots.as_ref().or(self.released_late_dots.as_ref())
    }

    /// Whether it is worth searching for a conflict of a new cell with this stamp. Every rule needs either a stored
    /// cell with a greater stamp, or late writes of this replica that the cluster still lacks. A replica's own new
    /// write has a stamp above `greatest_stamp`, so it normally skips the search.
    #[inline]
    pub(super) fn may_conflict(&self, stamp: Stamp) -> bool {
        Some(stamp) < self.greatest_stamp || self.withheld_late_dots.is_some()
    }

    /// Whether two cells of one key are provably concurrent, by rule 1 or 2 in the module's documentation.
    pub(super) fn are_concurrent(&self, stored: &Cell, new: &Cell) -> bool {
        let (stored_stamp, new_stamp) = (stored.stamp(), new.stamp());
        // Whether the writer with the higher stamp is known not to have seen the other cell.
        let was_missed = if stored_stamp > new_stamp {
            self.causality.writer_had_missed(stored, new)
        } else {
            // Rule 2, at the replica that made the late write: `new` comes from a cluster that lacks `stored`.
            self.withheld_late_dots.as_ref().is_some_and(|late| late.contains(stored.dot()))
        };
        was_missed
            && stored_stamp.origin != new_stamp.origin
            && !stored.seen().contains(new.dot())
            && !new.seen().contains(stored.dot())
    }
}

/// Whether the first cell affects the meaning of the second, although their fields differ.
fn affects((field, cell): (&[u8], &Cell), (other_field, other): (&[u8], &Cell)) -> bool {
    let (role, other_role) = (Role::of(field), Role::of(other_field));
    match role {
        // The whole-key cell and a deadline affect all cells.
        _ if field.is_empty() => true,
        Role::Deadline => true,
        // An end marker records that the key expired. It affects a cell only if that cell's writer did not know of the
        // expiry. If nodes A and B both recreate the expired key, both know of it, so A's marker does not affect B's
        // cells.
        Role::EndMarker => {
            other_role != Role::EndMarker
                && other.seen().expired_until() < role::end_marker_deadline(field)
        }
        // Of two live values of different types, one hides the other.
        _ => role != other_role && cell.is_live() && other.is_live(),
    }
}

impl Fields {
    /// Whether a cell of this role has just added a second type to the key: it is the only live cell of its role, and
    /// the key has values of another type.
    fn is_new_type(&self, role: Role) -> bool {
        self.live_count(role) == 1
            && VALUE_ROLES.iter().any(|it| *it != role && self.live_count(*it) > 0)
    }
}

impl Entry {
    /// Searches for a cell that conflicts with the one that has just been merged at `field`.
    pub(super) fn find_conflict(&self, field: &[u8], indexes: &Indexes) -> ConflictSearch {
        let (Some(fields), Some(new)) = (&self.fields, self.cell(field)) else {
            return ConflictSearch::Done(Vec::new());
        };
        let role = Role::of(field);
        let affects_whole_key = field.is_empty()
            || matches!(role, Role::Deadline | Role::EndMarker)
            || fields.is_new_type(role);
        if !affects_whole_key {
            // An ordinary element can conflict only with the whole-key cell, a deadline or an end marker.
            let whole_key = self.whole_key_cell.iter().map(|cell| (&[][..], cell));
            let end_markers = fields.end_markers().map(|(_, name, cell)| (name, cell));
            let controls = whole_key.chain(fields.cells.deadline_cells()).chain(end_markers);
            return ConflictSearch::Done(conflicts(controls, (field, new), indexes));
        }
        if fields.cells.is_large()
            && indexes.withheld_late_dots.is_none()
            && !indexes.causality.is_merging_late
        {
            ConflictSearch::SearchLocalWrites
        } else {
            ConflictSearch::Done(conflicts(self.cells(), (field, new), indexes))
        }
    }
}

/// Returns the `cells` that conflict with `new`. The one with the lowest stamp comes first, because the order of the
/// cells differs between replicas. The others are included only where one of the two cells is a TTL, which may end each
/// of them.
fn conflicts<'a>(
    cells: impl Iterator<Item = (&'a [u8], &'a Cell)>,
    new: (&[u8], &Cell),
    indexes: &Indexes,
) -> Vec<Loser> {
    let (new_field, new_cell) = new;
    // Returns the role of a live element, which gives its Redis type, and `None` for any other cell.
    let element_role = |(field, cell): (&[u8], &Cell)| {
        Some(Role::of(field))
            .filter(|role| cell.is_live() && VALUE_ROLES.contains(role) && !field.is_empty())
    };
    // Whether a stored element with this role belongs to another Redis type than the new cell.
    let differs_from_new_type = |role| {
        if new_field.is_empty() {
            // The new cell is a string, or else a delete, which has no type. A numeric string and counts are of one
            // type, because together they form a counter. Rule 3 is not applied to a string and a stream (`Other`).
            new_cell.content.value().is_some_and(|string| match role {
                Role::Count => number::integer(string).is_none(),
                _ => role != Role::Other,
            })
        } else {
            element_role(new).is_some_and(|new_role| new_role != role)
        }
    };
    // Rule 3: another writer's value of another type, with a higher stamp, was here first.
    let hides_new = |(field, cell): (&[u8], &Cell)| {
        cell.stamp() > new_cell.stamp()
            && cell.stamp().origin != new_cell.stamp().origin
            && element_role((field, cell)).is_some_and(differs_from_new_type)
    };
    let conflicting = cells
        .filter(|&(field, cell)| indexes.are_concurrent(cell, new_cell) || hides_new((field, cell)))
        .filter(|stored| affects(*stored, new) || affects(new, *stored));
    let is_ttl =
        |(field, cell): (&[u8], &Cell)| Role::of(field) == Role::Deadline && cell.is_live();
    let mut conflicting = Vec::from_iter(conflicting);
    conflicting.sort_unstable_by_key(|(_, cell)| (cell.stamp(), cell.dot()));
    let listed = conflicting.into_iter().enumerate();
    let listed = listed.filter(|(index, stored)| *index == 0 || is_ttl(*stored) || is_ttl(new));
    let loser = |cell: &Cell| Loser { stamp: cell.stamp(), dot: cell.dot(), is_deletion: false };
    listed.take(PAIRS_PER_WRITE_MAX).map(|(_, (_, cell))| loser(cell)).collect()
}

impl Store {
    /// Records that this replica wrote the dots of `last.origin` up to `last`. Rule 1 relies on this, so call it only
    /// if the replica still has everything that it had seen when it wrote them.
    pub(in crate::protocol) fn record_own_writes(&mut self, last: Dot) {
        let last_dots = &mut self.indexes.causality.last_own_dots;
        last_dots.retain(|dot| dot.origin != last.origin);
        last_dots.push(last);
        last_dots.drain(..last_dots.len().saturating_sub(OWN_ORIGINS_MAX));
    }

    /// Records the origin under which this replica writes from now on. All its dots, also future ones, count as this
    /// replica's.
    pub(in crate::protocol) fn set_own_origin(&mut self, origin: Origin) {
        self.record_own_writes(Dot { origin, seq: u64::MAX });
    }

    /// Sets whether the cells that are merged from now on are late writes, which no write of a later epoch has seen.
    pub(in crate::protocol) fn set_merging_late(&mut self, is_merging_late: bool) {
        self.indexes.causality.is_merging_late = is_merging_late;
    }

    /// Detects a conflict for a new element with `stamp` that has just lost its merge. Returns the stamp of the key's
    /// whole-key cell, if this replica wrote that cell and it supersedes the element.
    ///
    /// For example, this replica renames a hash, which deletes the old key, and then node B's new field for that key
    /// arrives. The rename has not moved the field, so the field is lost. The two writes are concurrent, because this
    /// replica wrote its cell before the element arrived.
    ///
    /// The merge itself may miss that. A causal context lists only the last dot of each origin. If the element is B's
    /// write 5, and B's write 6 to the key arrived before the rename, the context lists 6 and so appears to include 5.
    pub(in crate::protocol) fn superseding_local_write(
        &self,
        key: &Key,
        field: &[u8],
        stamp: Stamp,
    ) -> Option<Stamp> {
        if !matches!(Role::of(field), Role::Hash | Role::Set | Role::List | Role::Sorted) {
            return None;
        }
        let entry = self.map.get(key)?;
        let local_stamp = entry
            .view()
            .whole_key_cell()
            .filter(|it| self.indexes.causality.wrote(it.dot()))?
            .stamp();
        (local_stamp > stamp && local_stamp.origin != stamp.origin).then_some(local_stamp)
    }

    /// Finishes a search that returned `ConflictSearch::SearchLocalWrites`, for the new cell at `field` with `stamp`.
    /// By rule 1, only the cells that this replica wrote with greater stamps matter. This reads either those cells, in
    /// all keys, or all cells of this key, whichever are fewer. An `EXPIRE` of a large key therefore stays cheap.
    pub(super) fn find_conflict_with_local_writes(
        &self,
        key: &Key,
        field: &[u8],
        stamp: Stamp,
    ) -> Vec<Loser> {
        let local_dots = self.local_dots_above(key, stamp);
        let Some(entry) = self.map.get(key) else { return Vec::new() };
        let entry = entry.unpacked();
        let Some(new) = entry.cell(field).map(|cell| (field, cell)) else { return Vec::new() };
        let Some(local_dots) = local_dots else {
            return conflicts(entry.cells(), new, &self.indexes);
        };
        // Returns the cell with this dot if it belongs to `key`.
        let cell_in_key = |dot| {
            let location = self
                .indexes
                .dot_index
                .location(dot)
                .filter(|location| location.key_id == entry.key_id)?;
            entry.find_by_dot(dot, location.cell_index)
        };
        conflicts(local_dots.into_iter().filter_map(cell_in_key), new, &self.indexes)
    }

    /// Returns the dots of the cells that this replica wrote with stamps above `stamp`, in any key. Returns `None` if
    /// there are at least as many as `key` has cells, because reading the key is then cheaper.
    pub(super) fn local_dots_above(&self, key: &Key, stamp: Stamp) -> Option<Vec<Dot>> {
        let key_cell_count = self.map.get(key)?.view().field_count();
        // An origin's stamps rise with its sequence numbers, so walk back from its last dot.
        let dots_above_stamp = |last: &Dot| {
            let (origin, index) = (last.origin, &self.indexes.dot_index);
            let previous = move |seq: &u64| index.previous(origin, *seq);
            std::iter::successors(previous(&last.seq.saturating_add(1)), previous)
                .map(move |seq| Dot { origin, seq })
                .take_while(|dot| self.stamp(*dot) > Some(stamp))
        };
        let last_dots = self.indexes.causality.last_own_dots.iter();
        let local_dots: Vec<_> =
            last_dots.flat_map(dots_above_stamp).take(key_cell_count).collect();
        (local_dots.len() < key_cell_count).then_some(local_dots)
    }
}
