//! Decides what a join does with the cells of one key that only this replica holds, and with its deletes of the peer's
//! cells.
//!
//! A *count* is the cell with one origin's share of a counter. A fold merges the counts of finished origins into a
//! *sum* (`role::is_merged`), and those counts are the sum's *parts*. A *write to the whole key* is a `SET`, a delete
//! or an *end marker*, which records that the key has expired. Such a write supersedes the key's older cells
//! (`role::covers_older_cells`). A *collected delete* is one whose tombstone this replica has collected. "Ours" means
//! this replica's, and "theirs" the peer's.
//!
//! The following cells cannot merge by their stamps, and are set aside as orphans:
//! - An increment of a count that the other side has merged into a sum, or deleted. A count stores only its total. If
//!   ours is 7 and the peer's sum includes an earlier version of it, nothing says how much of the 7 is new.
//! - A sum of ours of which the peer may have seen only some parts.
//! - A write to a whole key that would remove only some of a sum or of a stream.
//! - A late write that [`Ledger::can_merge`] refuses.
//! - A left-out replica's collected delete, if the key is a stream or late writes cannot merge.
//! - The other new cells of a key whose write to the whole key is an orphan.

use std::collections::BTreeSet;

use super::Join;

use crate::protocol::model::cell::{CellWrite, Content, Field, Key, Stamped};
use crate::protocol::model::level::LEVEL_23;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::wire::ledger::Ledger;

/// What a join does with one cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CellDisposition {
    /// The cell merges unchanged.
    Keep,
    /// The cell is removed, because the peer has seen it and no longer holds it.
    Remove,
    /// The cell is dropped without effect, and the peer's cells apply instead.
    Redundant,
    /// The peer's cell needs a new tombstone: this replica has deleted it, but holds no cell that supersedes it.
    NeedsTombstone,
    /// The cell becomes an orphan that waits for an operator.
    Orphan,
}

/// The cells of one key on both sides.
pub(super) struct Sides<'a> {
    join: &'a Join<'a>,
    key: &'a Key,
    /// The cells of which both sides hold the same version.
    shared: Vec<Stamped>,
    pub(super) only_ours: Vec<Stamped>,
    pub(super) only_theirs: Vec<Stamped>,
    /// Whether the peer has a cell that this replica has not seen.
    has_unseen_cells: bool,
    /// If the key is a stream: the latest stamp among the peer's live cells of it, except those that were deleted here.
    latest_stream_stamp: Option<Stamp>,
    /// The stamp of the latest sum that only the peer has.
    latest_sum_stamp: Option<Stamp>,
    /// The `fold_group` of each of this replica's sums and set members, if it has a fold that the peer lacks.
    folded_groups: BTreeSet<Field>,
}

/// Returns a name that is equal for all cells that a fold may merge into one: the adds of one set member, or all counts
/// of a key. Other cells keep their field name.
fn fold_group(cell: &CellWrite) -> Field {
    match role::role_of(&cell.key, &cell.field) {
        Role::Set | Role::Count => Field::new(role::set_prefix_of(&cell.field)),
        _ => cell.field.clone(),
    }
}

fn is_live(cell: &CellWrite) -> bool {
    cell.content.value().is_some()
}

fn is_stream(cell: &CellWrite) -> bool {
    cell.field.first() == Some(&role::STREAM)
}

/// Whether the cells of a key include an expiry time at or before `by`.
fn has_expired<'c>(mut cells: impl Iterator<Item = &'c Stamped>, by: WallTime) -> bool {
    let has_passed = |value| role::deadline(value) <= by.0;
    cells.any(|(.., cell)| {
        cell.field == role::deadline_field() && cell.content.value().is_some_and(has_passed)
    })
}

pub(super) fn is_live_count(cell: &CellWrite) -> bool {
    role::is_count(cell) && is_live(cell)
}

impl<'a> Sides<'a> {
    pub(super) fn new(
        join: &'a Join<'a>,
        key: &'a Key,
        mut shared: Vec<Stamped>,
        mut only_ours: Vec<Stamped>,
        mut only_theirs: Vec<Stamped>,
    ) -> Self {
        // The peer purges a purgeable key when our writes to it arrive. So if we have a new write, treat the key as
        // purged there already.
        let is_written =
            !key.is_reserved() && only_ours.iter().any(|(_, dot, _)| !join.theirs.contains(*dot));
        if is_written && join.is_purgeable(shared.iter().chain(&only_theirs)) {
            only_ours.append(&mut shared);
            only_theirs.clear();
        }
        let unseen =
            || only_theirs.iter().filter(|(_, dot, _)| !join.state.context().contains(*dot));
        let their_sums = only_theirs.iter().filter(|(.., cell)| role::is_merged(cell));
        let may_be_fold_result = |cell: &&CellWrite| {
            role::is_merged(cell) || is_live(cell) && role::role_of(key, &cell.field) == Role::Set
        };
        let ours = shared.iter().chain(&only_ours).filter(|_| join.unshared_fold.is_some());
        Self {
            has_unseen_cells: unseen().next().is_some(),
            latest_stream_stamp: unseen()
                .chain(&shared)
                .filter(|(.., cell)| is_stream(cell) && is_live(cell))
                .map(|(stamp, ..)| *stamp)
                .max(),
            latest_sum_stamp: their_sums.map(|(stamp, ..)| *stamp).max(),
            folded_groups: ours
                .map(|(.., cell)| cell)
                .filter(may_be_fold_result)
                .map(fold_group)
                .collect(),
            join,
            key,
            shared,
            only_ours,
            only_theirs,
        }
    }

    /// Returns all of the peer's cells of the key.
    fn theirs(&self) -> impl Iterator<Item = &Stamped> {
        self.shared.iter().chain(&self.only_theirs)
    }

    /// Whether this replica may lack a cell of the peer only because its own fold has merged it into another.
    pub(super) fn may_be_folded(&self, cell: &CellWrite) -> bool {
        self.folded_groups.contains(&fold_group(cell))
    }

    /// Returns the disposition of each cell that only this replica holds, and of each delete that only this replica
    /// made and whose tombstone it has collected.
    pub(super) fn dispositions(&self) -> Vec<(Stamped, CellDisposition)> {
        let mut all: Vec<_> =
            self.only_ours.iter().map(|it| (it.clone(), self.disposition(it))).collect();
        if self.key.is_reserved() {
            return all;
        }
        // A collected delete gets a new tombstone if late writes can merge, and is otherwise set aside. A delete of a
        // stream is always set aside, because it could leave the stream incomplete.
        let merges_late_writes = self.join.trust.left_out.is_some_and(Ledger::merges_late_writes);
        let for_collected_delete = if merges_late_writes && self.latest_stream_stamp.is_none() {
            CellDisposition::NeedsTombstone
        } else {
            CellDisposition::Orphan
        };
        all.extend(self.collected_deletes().map(|it| (it, for_collected_delete)));
        let has_whole_key_write = |wanted| {
            all.iter().any(|((.., cell), disposition)| {
                role::covers_older_cells(&cell.field) && *disposition == wanted
            })
        };
        if has_whole_key_write(CellDisposition::Orphan) {
            // Later cells depend on the write to the whole key, so they become orphans with it.
            let staying =
                all.iter_mut().filter(|(_, disposition)| *disposition == CellDisposition::Keep);
            staying.for_each(|(_, disposition)| *disposition = CellDisposition::Orphan);
        } else if has_whole_key_write(CellDisposition::Keep) && !self.has_unseen_cells {
            // Our write to the whole key has replaced the parts of the peer's sum. But the peer's fold gave the sum a
            // later stamp than that write has, so the sum would survive without a tombstone.
            let store = self.join.state.store();
            let sums = self.only_theirs.iter().filter(|(stamp, dot, cell)| {
                role::is_merged(cell) && !store.would_lose(*stamp, dot.seq, cell)
            });
            all.extend(sums.map(|it| (it.clone(), CellDisposition::NeedsTombstone)));
        }
        all
    }

    /// Decides on a cell that only this replica holds.
    fn disposition(&self, version: &Stamped) -> CellDisposition {
        let (Join { theirs, unshared_fold, trust, .. }, (stamp, dot, cell)) = (self.join, version);
        // First the sums of a fold that only this replica has applied.
        if unshared_fold.is_some() && role::is_merged(cell) && self.has_parts_of(cell) {
            return CellDisposition::Redundant;
        }
        if let Some(fold) = unshared_fold
            .filter(|fold| role::is_merged(cell) && fold.is_known_to(theirs.vector, theirs.fold))
        {
            // The peer knows origins that this fold has dropped, so it may have seen parts of this sum. If it has seen
            // all of them, its cells replace the sum. Otherwise it is unknown how much of the sum is new.
            let has_previous = fold.parameters.previous.is_none_or(|it| theirs.has_applied(it));
            return if has_previous && theirs.covers(&fold.parameters.dropped) {
                CellDisposition::Redundant
            } else {
                CellDisposition::Orphan
            };
        }
        if theirs.contains(*dot) {
            return CellDisposition::Remove;
        }
        if self.key.is_reserved() {
            // Members below wire level 23 accept no cells of a dropped origin.
            let is_refused =
                self.join.has_dropped(*dot) && self.join.state.level().get() < LEVEL_23;
            return if is_refused { CellDisposition::Remove } else { CellDisposition::Keep };
        }
        if is_live_count(cell) && self.has_unknown_part(version) {
            return CellDisposition::Orphan;
        }
        let is_replaced = || {
            self.theirs().any(|(their_stamp, _, their_cell)| {
                their_cell.field.is_whole_key() && their_stamp > stamp
            })
        };
        // A write to the whole key supersedes only older cells. A later sum may include increments that the write
        // should have removed, and a later part of a stream would survive without the rest.
        let leaves_partial_value = role::covers_older_cells(&cell.field)
            && (self.latest_sum_stamp > Some(*stamp) && self.has_unseen_cells
                || self.latest_stream_stamp > Some(*stamp) && !is_replaced());
        let is_unmergeable_late_write = |ledger: &Ledger| {
            self.join.has_missed(ledger, version) && !ledger.can_merge(*stamp, cell)
        };
        let is_lone_end_marker = Role::of(&cell.field) == Role::EndMarker
            && !self.only_ours.iter().any(|(.., it)| is_live(it));
        if leaves_partial_value && is_lone_end_marker {
            // An end marker without a new value only removes data that has expired here, so there is nothing to set
            // aside.
            return CellDisposition::Redundant;
        }
        if leaves_partial_value || trust.left_out.is_some_and(is_unmergeable_late_write) {
            CellDisposition::Orphan
        } else {
            CellDisposition::Keep
        }
    }

    /// Whether the peer's counts add up to the local `sum`, and this replica has seen them all. The sum is then
    /// redundant.
    fn has_parts_of(&self, sum: &CellWrite) -> bool {
        let amount = |cell: &CellWrite| cell.content.value().map_or(0, role::count_sum);
        let our_other_cells =
            || self.only_ours.iter().map(|(.., cell)| cell).filter(|cell| cell.field != sum.field);
        // A count of the peer that we hold in another version was not merged into the sum.
        let is_part = |cell: &&CellWrite| {
            role::is_count(cell) && our_other_cells().all(|ours| ours.field != cell.field)
        };
        let parts = self.only_theirs.iter().map(|(.., cell)| cell).filter(is_part).map(amount);
        !self.has_unseen_cells
            && !our_other_cells().any(|cell| role::covers_older_cells(&cell.field))
            && parts.reduce(i64::wrapping_add) == Some(amount(sum))
    }

    /// Whether the peer may have merged an earlier version of our count into a sum, or deleted it and collected the
    /// tombstone. It is then unknown which part of the count is new.
    fn has_unknown_part(&self, version: &Stamped) -> bool {
        let (stamp, dot, cell) = version;
        if let Some((.., theirs)) =
            self.theirs().find(|(.., it)| it.field == cell.field && is_live(it))
        {
            // The peer still has a live version of the count, so the two merge as usual unless that version is a sum.
            return role::is_merged(theirs);
        }
        let owner = role::owner(&cell.key, &cell.field);
        let is_dropped = owner.zip(self.join.theirs.fold).is_some_and(|(it, fold)| fold.drops(it));
        let count_start = role::floor(Role::Count, *stamp, &cell.content);
        // If the peer still has a write that supersedes the count, the ordinary merge removes the count.
        let is_covered = self.theirs().any(|(their_stamp, _, their_cell)| {
            role::covers_older_cells(&their_cell.field) && *their_stamp > count_start
        });
        let may_be_deleted =
            owner == Some(dot.origin) && !is_covered && self.join.has_unseen_deletes;
        (is_dropped && self.latest_sum_stamp.is_some() || may_be_deleted)
            && !self.join.is_new_count(version)
    }

    /// Recreates tombstones for the peer's cells that a left-out replica has deleted, if it has collected the original
    /// tombstones.
    fn collected_deletes(&self) -> impl Iterator<Item = Stamped> {
        let Join { state, trust, .. } = self.join;
        // An expired key needs no tombstones, unless it was written again and its old TTL would hide that write.
        let is_expired = has_expired(self.theirs(), state.wall())
            && self.only_ours.iter().all(|(_, dot, _)| self.join.theirs.contains(*dot));
        let needs_tombstones = trust.left_out.is_some() && !trust.is_damaged && !is_expired;
        // The cell was seen here and is gone, and nothing that is still stored here supersedes or contains it.
        let is_deleted = move |(stamp, dot, cell): &&Stamped| {
            needs_tombstones
                && is_live(cell)
                && state.context().contains(*dot)
                && state.store().stamp(*dot).is_none()
                && !state.store().would_lose(*stamp, dot.seq, cell)
                && !self.only_ours.iter().any(|(.., ours)| {
                    role::covers_older_cells(&ours.field) || ours.field == cell.field
                })
                && !self.may_be_folded(cell)
        };
        let deleted = self.only_theirs.iter().filter(is_deleted);
        deleted.map(|(stamp, dot, cell)| {
            (*stamp, *dot, CellWrite { content: Content::Tombstone, ..cell.clone() })
        })
    }

    /// Whether a count of the peer that is new here certainly includes increments that a collected delete has removed.
    pub(super) fn has_deleted_part(&self, stamp: Stamp, dot: Dot, cell: &CellWrite) -> bool {
        let (state, count_start) =
            (self.join.state, role::floor(Role::Count, stamp, &cell.content));
        // This replica has seen the count's first version if it holds that origin's dots without a gap up to the
        // count's start.
        let has_seen_first = || {
            let seq = state.vector().origin(dot.origin)?.dense();
            Some(state.store().latest_up_to(Dot { seq, ..dot })? >= count_start)
        };
        is_live_count(cell)
            && role::owner(&cell.key, &cell.field) == Some(dot.origin)
            && !state.context().contains(dot)
            && has_seen_first() == Some(true)
            && self
                .only_ours
                .iter()
                .all(|(.., ours)| ours.field != cell.field && !role::is_merged(ours))
            && !state.store().would_lose(stamp, dot.seq, cell)
            && !self.join.theirs.covers(state.horizon())
    }
}

impl Join<'_> {
    /// Whether the peer has declared the key with these cells purgeable.
    fn is_purgeable<'c>(&self, mut cells: impl Iterator<Item = &'c Stamped> + Clone) -> bool {
        has_expired(cells.clone(), self.purgeable.until)
            && cells.all(|(stamp, dot, _)| self.purgeable.dots.includes(*stamp, *dot))
    }

    /// Whether the peer's fold has dropped the dot's origin.
    fn has_dropped(&self, dot: Dot) -> bool {
        self.theirs.fold.is_some_and(|fold| fold.drops(dot.origin))
    }

    /// Whether the last switch to strong mode completed without this cell, which the peer has not seen.
    fn has_missed(&self, ledger: &Ledger, (stamp, dot, cell): &Stamped) -> bool {
        let floor = role::floor(role::role_of(&cell.key, &cell.field), *stamp, &cell.content);
        // Without a peer, a cell that this replica's own fold holds does not count as missed.
        let is_folded = self.has_no_peer && self.state.fold_holds(*dot);
        !ledger.admits(floor, *dot) && !is_folded
    }
}
