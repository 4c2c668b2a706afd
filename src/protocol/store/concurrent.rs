//! Detects conflicts between two cells that both remain stored.
//!
//! A merge reports the cells that it drops. But a write that affects a whole key (`SET`, `DEL`, a TTL, the first write
//! after an expiry, a value of another type) can change the meaning of a concurrent write to another cell without
//! dropping it. Such a pair is a conflict too.
//!
//! A cell does not record which other cells of its key its writer had seen, and cells arrive in any order. So a replica
//! reports a pair only if it can prove that the writes were concurrent:
//! - This replica wrote the cell with the higher stamp, and the other cell arrives only afterwards. For example, node A
//!   sets a TTL while node B adds a hash field. If the TTL has the higher stamp, A reports the pair, and B does not.
//! - One cell is a late write, which missed a switch to strong mode. The other was written in a later epoch, by a
//!   cluster that still lacks the late write.
//! - The cells are values of different types, and the one with the lower stamp arrives last. If the writer of the
//!   higher stamp had seen that value, its command would have failed, as `SADD` does on a hash and `INCR` on a
//!   non-numeric string.
//!
//! Limitation: a pair is missed if the node that wrote the higher stamp no longer holds the shard.

use super::entry::{Entry, Fields};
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

/// The roles of the cells that hold a Redis value. `Count` is a counter's cell, and `Other` a stream's.
pub(super) const VALUE_ROLES: [Role; 6] =
    [Role::Count, Role::Hash, Role::Set, Role::List, Role::Sorted, Role::Other];

/// A replica's local evidence that writes were concurrent, beyond the causal contexts of the cells.
#[derive(Default)]
pub(super) struct LocalCausality {
    /// For each of this replica's origins, the last dot that it wrote, provided that it has lost no data since. The
    /// current origin comes last.
    last_own_dots: Vec<Dot>,
    /// Whether the cells that are being merged are late writes.
    is_merging_late: bool,
}

/// The result of a search for a cell that conflicts with a new one.
pub(super) enum ConflictSearch {
    /// The search is complete, and has found this conflicting cell, if any.
    Done(Option<Loser>),
    /// The key is too large to search, and only this replica's own writes could conflict. The caller must unlock the
    /// key and then call `Store::find_own_conflict`.
    AmongOwn,
}

impl LocalCausality {
    /// Whether this replica wrote the cell with this dot.
    pub(super) fn wrote(&self, dot: Dot) -> bool {
        self.last_own_dots.iter().any(|last| last.origin == dot.origin && last.seq >= dot.seq)
    }

    /// Whether the writer of the `stored` cell had certainly not seen the `new` cell, which arrives only now. That is
    /// so if this replica wrote `stored`, or if `new` is a late write from an earlier epoch.
    pub(super) fn has_missed(&self, stored: &Cell, new: &Cell) -> bool {
        self.wrote(stored.dot())
            || (self.is_merging_late && stored.stamp().epoch > new.stamp().epoch)
    }
}

impl Indexes {
    /// Returns the dots of this replica's late writes, which a write of a later epoch may not have seen.
    pub(super) fn late_dots(&self) -> Option<&VersionVector> {
        self.late.as_ref().or(self.released_late.as_ref())
    }

    /// Whether a new cell with this stamp could be proven concurrent with a stored cell. That takes a stored cell with
    /// a greater stamp, or late writes that this replica withholds. A replica's own new write has the greatest stamp,
    /// so it normally skips the search.
    #[inline]
    pub(super) fn may_conflict(&self, stamp: Stamp) -> bool {
        Some(stamp) < self.newest || self.late.is_some()
    }

    /// Whether two cells of one key are provably concurrent, by one of the first two rules in the module's
    /// documentation.
    pub(super) fn are_concurrent(&self, stored: &Cell, new: &Cell) -> bool {
        let (stored_stamp, new_stamp) = (stored.stamp(), new.stamp());
        // Whether the writer with the higher stamp is known to have missed the other cell.
        let was_missed = if stored_stamp > new_stamp {
            self.causality.has_missed(stored, new)
        } else {
            self.late.as_ref().is_some_and(|late| late.contains(stored.dot()))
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
        // The whole-key cell and the deadline affect all cells.
        _ if field.is_empty() => true,
        Role::Deadline => true,
        // An end marker, which records an expiry, affects a cell whose writer did not know of that expiry. Writers that
        // recreate the key concurrently do know of it, so they lose nothing.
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
        self.live(role) == 1 && VALUE_ROLES.iter().any(|it| *it != role && self.live(*it) > 0)
    }
}

impl Entry {
    /// Searches for a cell that conflicts with the one that has just been merged at `field`.
    pub(super) fn find_conflict(&self, field: &[u8], indexes: &Indexes) -> ConflictSearch {
        let (Some(fields), Some(new)) = (&self.fields, self.cell(field)) else {
            return ConflictSearch::Done(None);
        };
        let role = Role::of(field);
        let affects_whole_key = field.is_empty()
            || matches!(role, Role::Deadline | Role::EndMarker)
            || fields.is_new_type(role);
        if !affects_whole_key {
            // An ordinary element can conflict only with the whole-key cell, the deadline or an end marker.
            let names = [&[][..], &role::DEADLINE_NAME].into_iter();
            let whole_and_deadline = names.filter_map(|name| Some((name, self.cell(name)?)));
            let end_markers = fields.end_markers().map(|(_, name, cell)| (name, cell));
            return ConflictSearch::Done(oldest_conflict(
                whole_and_deadline.chain(end_markers),
                (field, new),
                indexes,
            ));
        }
        if fields.cells.is_large() && indexes.late.is_none() && !indexes.causality.is_merging_late {
            ConflictSearch::AmongOwn
        } else {
            ConflictSearch::Done(oldest_conflict(self.cells(), (field, new), indexes))
        }
    }
}

/// Returns the cell with the lowest stamp among the `cells` that conflict with `new`. It goes by stamp because the
/// order of the cells differs between replicas.
fn oldest_conflict<'a>(
    cells: impl Iterator<Item = (&'a [u8], &'a Cell)>,
    new: (&[u8], &Cell),
    indexes: &Indexes,
) -> Option<Loser> {
    let (new_field, new_cell) = new;
    // Returns the role of a live element. The whole-key cell and the deadline are not elements.
    let type_of = |(field, cell): (&[u8], &Cell)| {
        Some(Role::of(field))
            .filter(|role| cell.is_live() && VALUE_ROLES.contains(role) && !field.is_empty())
    };
    let differs_from_new_type = |role| {
        if new_field.is_empty() {
            // A numeric string and counts are one type, a counter. The rule is not applied to a string and a stream
            // (`Other`).
            new_cell.content.value().is_some_and(|string| match role {
                Role::Count => number::integer(string).is_none(),
                _ => role != Role::Other,
            })
        } else {
            type_of(new).is_some_and(|new_role| new_role != role)
        }
    };
    // The third rule: another writer's value of another type, with a higher stamp, was here first.
    let hides_new = |(field, cell): (&[u8], &Cell)| {
        cell.stamp() > new_cell.stamp()
            && cell.stamp().origin != new_cell.stamp().origin
            && type_of((field, cell)).is_some_and(differs_from_new_type)
    };
    let conflicting = cells
        .filter(|&(field, cell)| indexes.are_concurrent(cell, new_cell) || hides_new((field, cell)))
        .filter(|stored| affects(*stored, new) || affects(new, *stored));
    let (stamp, dot) = conflicting.map(|(_, cell)| (cell.stamp(), cell.dot())).min()?;
    Some(Loser { stamp, dot, is_deletion: false })
}

impl Store {
    /// Records that this replica wrote the dots of `last.origin` up to `last`, and still holds everything that it had
    /// seen then.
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
    /// This replica wrote its cell before the element arrived, so the two are concurrent. The causal context may not
    /// show that: it lists only the last dot of each origin, and so appears to include the element if a later write of
    /// the same origin arrived first. The conflict matters, because a `RENAME`, for example, has not moved the element.
    pub(in crate::protocol) fn own_replacement(
        &self,
        key: &Key,
        field: &[u8],
        stamp: Stamp,
    ) -> Option<Stamp> {
        if !matches!(Role::of(field), Role::Hash | Role::Set | Role::List | Role::Sorted) {
            return None;
        }
        let entry = self.map.get(key)?;
        let own_stamp =
            entry.view().whole().filter(|it| self.indexes.causality.wrote(it.dot()))?.stamp();
        (own_stamp > stamp && own_stamp.origin != stamp.origin).then_some(own_stamp)
    }

    /// Finishes a search that returned `ConflictSearch::AmongOwn`, for the new cell at `field` with `stamp`. It reads
    /// either this replica's cells with greater stamps or all cells of the key, whichever are fewer, so that an
    /// `EXPIRE` of a large key stays cheap.
    pub(super) fn find_own_conflict(&self, key: &Key, field: &[u8], stamp: Stamp) -> Option<Loser> {
        let own_dots = self.own_dots_above(key, stamp);
        let entry = self.map.get(key)?;
        let entry = entry.unpacked();
        let new = (field, entry.cell(field)?);
        let Some(own_dots) = own_dots else {
            return oldest_conflict(entry.cells(), new, &self.indexes);
        };
        let in_key = |dot| {
            let location =
                self.indexes.index.location(dot).filter(|location| location.slot == entry.slot)?;
            entry.find(dot, location.place)
        };
        oldest_conflict(own_dots.into_iter().filter_map(in_key), new, &self.indexes)
    }

    /// Returns the dots of this replica's cells with stamps above `stamp`, in any key. Returns `None` if there are at
    /// least as many as `key` has cells, because reading the key is then cheaper.
    pub(super) fn own_dots_above(&self, key: &Key, stamp: Stamp) -> Option<Vec<Dot>> {
        let key_cells = self.map.get(key)?.view().field_count();
        // An origin's stamps rise with its sequence numbers, so walk back from its last dot.
        let dots_above_stamp = |last: &Dot| {
            let (origin, index) = (last.origin, &self.indexes.index);
            let previous = move |seq: &u64| index.previous(origin, *seq);
            std::iter::successors(previous(&last.seq.saturating_add(1)), previous)
                .map(move |seq| Dot { origin, seq })
                .take_while(|dot| self.stamp(*dot) > Some(stamp))
        };
        let last_dots = self.indexes.causality.last_own_dots.iter();
        let own_dots: Vec<_> = last_dots.flat_map(dots_above_stamp).take(key_cells).collect();
        (own_dots.len() < key_cells).then_some(own_dots)
    }
}
