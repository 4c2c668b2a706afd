//! Decides, for one key, what a join does with each cell that only this replica stores. It also decides what becomes of
//! this replica's deletes of cells that the peer still has. "Ours" means this replica's, and "theirs" the peer's.
//!
//! Terms:
//! - A *count* is the cell with the total of one origin's increments to a counter. Each increment replaces it by a new
//!   version.
//! - A fold drops finished origins, and merges their counts into one cell, the *sum* (`role::is_merged_count_cell`). A
//!   sum does not record which counts went into it.
//! - A *write to the whole key* is a `SET`, a delete or an *end marker*, which records that the key has expired. It
//!   supersedes the key's older cells (`role::supersedes_older_cells`).
//! - A *collected delete* is a delete whose tombstone this replica has collected.
//! - A replica is *left out* if a switch to strong mode completed without it.
//!
//! Most cells merge by their stamps. The following cannot, and are set aside as orphans:
//!
//! 1. A new version of a count, if the other side has merged an earlier version into a sum, or has deleted it. Say that
//!    our count is 7. Nothing says whether the peer's sum includes 2 or 5 of those, so it is unknown how much to add.
//! 2. A sum of ours, if the peer may have seen some of its counts but not all.
//! 3. A write to the whole key, if the peer has a later sum or later cells of a stream. The write cannot take the older
//!    increments out of the sum, and would leave only a fragment of the stream.
//! 4. A late write that `Ledger::can_merge_late_cell` refuses.
//! 5. A left-out replica's collected delete, if late writes cannot merge or the delete would leave a fragment of a
//!    stream.
//! 6. All our other new cells of the key, if our write to the whole key is an orphan.
//! 7. A count that began under a TTL which the peer has removed without a trace. The counter would never expire.

use std::collections::BTreeSet;

use super::Join;

use crate::protocol::model::cell::{CellWrite, Content, Field, Key, Stamped};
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
    /// The cell is dropped without becoming an orphan, because it adds nothing to the peer's cells. The key takes the
    /// peer's content.
    Redundant,
    /// The peer's cell needs a new tombstone: this replica has deleted it, but holds no cell that supersedes it.
    NeedsTombstone,
    /// The cell becomes an orphan that waits for an operator.
    Orphan,
}

/// The cells of one key on both sides.
pub(super) struct KeySides<'a> {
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
    /// The `fold_group` of each of our sums and set members, which a fold may have made from several cells. Empty
    /// unless this replica has applied a fold that the peer has not.
    folded_groups: BTreeSet<Field>,
}

/// Returns a name that is equal for all cells that a fold may merge into one. A set member has one cell for each origin
/// that added it, and a counter has one count for each origin, so their name is the field without the origin. For any
/// other cell it is the field itself.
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

/// Whether the key with these cells expires at or before `by`.
fn has_expired<'c>(cells: impl Iterator<Item = &'c Stamped>, by: WallTime) -> bool {
    let visible = role::visible_deadline(cells.map(|(stamp, _, cell)| (*stamp, cell)));
    visible.and_then(|(_, deadline)| deadline).is_some_and(|deadline| deadline <= by.0)
}

pub(super) fn is_live_count(cell: &CellWrite) -> bool {
    role::is_count(cell) && is_live(cell)
}

impl<'a> KeySides<'a> {
    pub(super) fn new(
        join: &'a Join<'a>,
        key: &'a Key,
        mut shared: Vec<Stamped>,
        mut only_ours: Vec<Stamped>,
        mut only_theirs: Vec<Stamped>,
    ) -> Self {
        // The peer may have declared this key purgeable: the key has expired, and the peer drops its old cells as soon
        // as it is written again. If we bring a new write, that is about to happen. So plan as if the peer had dropped
        // them already.
        let has_new_write = !key.is_reserved()
            && only_ours.iter().any(|(_, dot, _)| !join.their_context.contains(*dot));
        if has_new_write && join.is_purgeable(shared.iter().chain(&only_theirs)) {
            only_ours.append(&mut shared);
            only_theirs.clear();
        }
        let unseen =
            || only_theirs.iter().filter(|(_, dot, _)| !join.state.causal_context().contains(*dot));
        let their_sums = only_theirs.iter().filter(|(.., cell)| role::is_merged_count_cell(cell));
        let may_be_fold_result = |cell: &&CellWrite| {
            role::is_merged_count_cell(cell)
                || is_live(cell) && role::role_of(key, &cell.field) == Role::Set
        };
        // `unshared_fold` is this replica's fold, if the peer has not applied it.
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
    fn their_cells(&self) -> impl Iterator<Item = &Stamped> {
        self.shared.iter().chain(&self.only_theirs)
    }

    /// Whether our own fold may have merged this cell of the peer into another cell. If so, its absence here does not
    /// prove that it was deleted.
    pub(super) fn may_be_folded(&self, cell: &CellWrite) -> bool {
        self.folded_groups.contains(&fold_group(cell))
    }

    /// Returns the disposition of each cell that only this replica stores. The result also has the peer's cells that
    /// must be deleted although no tombstone for them is stored here.
    pub(super) fn dispositions(&self) -> Vec<(Stamped, CellDisposition)> {
        let mut dispositions: Vec<_> =
            self.only_ours.iter().map(|it| (it.clone(), self.disposition(it))).collect();
        // A reserved key has the cluster's own data, such as the roster. The rules below are only for clients' keys.
        if self.key.is_reserved() {
            return dispositions;
        }
        // A collected delete is written again as a new tombstone. It becomes an orphan instead if late writes cannot
        // merge, or if the key is a stream with other live cells at the peer, because only a fragment of that stream
        // would remain.
        let allows_late_writes =
            self.join.trust.left_out_ledger.is_some_and(Ledger::allows_late_writes);
        let collected_delete_disposition =
            if allows_late_writes && self.latest_stream_stamp.is_none() {
                CellDisposition::NeedsTombstone
            } else {
                CellDisposition::Orphan
            };
        dispositions.extend(self.collected_deletes().map(|it| (it, collected_delete_disposition)));
        let has_whole_key_write = |wanted| {
            dispositions.iter().any(|((.., cell), disposition)| {
                role::supersedes_older_cells(&cell.field) && *disposition == wanted
            })
        };
        if has_whole_key_write(CellDisposition::Orphan) {
            // Our other new cells were written on top of that write, so they are set aside with it.
            let kept = dispositions
                .iter_mut()
                .filter(|(_, disposition)| *disposition == CellDisposition::Keep);
            kept.for_each(|(_, disposition)| *disposition = CellDisposition::Orphan);
        } else if has_whole_key_write(CellDisposition::Keep) && !self.has_unseen_cells {
            // Say that we ran `SET` on a counter, and the peer meanwhile folded the counts that the `SET` replaced into
            // a sum. The fold may have given the sum a later stamp than the `SET` has, so that the old increments would
            // survive the merge. We have seen all that is in the sum, so delete it with a tombstone.
            let store = self.join.state.store();
            let sums = self.only_theirs.iter().filter(|(stamp, dot, cell)| {
                role::is_merged_count_cell(cell) && !store.would_lose(*stamp, dot.seq, cell)
            });
            dispositions.extend(sums.map(|it| (it.clone(), CellDisposition::NeedsTombstone)));
        }
        dispositions
    }

    /// Decides on a cell that only this replica holds.
    fn disposition(&self, our_version: &Stamped) -> CellDisposition {
        let (Join { their_context, unshared_fold, trust, .. }, (stamp, dot, cell)) =
            (self.join, our_version);
        // A sum from a fold that only this replica has applied must not be added to counts that it already includes.
        if unshared_fold.is_some()
            && role::is_merged_count_cell(cell)
            && self.equals_their_counts(cell)
        {
            return CellDisposition::Redundant;
        }
        if let Some(fold) = unshared_fold.filter(|fold| {
            role::is_merged_count_cell(cell)
                && fold.shares_dropped_origin(their_context.vector, their_context.fold)
        }) {
            // The peer knows origins that our fold has dropped, so it may have seen counts that went into this sum. It
            // has seen all of them if it has applied the previous fold and has every dot that our fold dropped. Its
            // cells then replace the sum. Otherwise it is unknown how much of the sum is new to the peer.
            let has_previous_fold =
                fold.parameters.previous.is_none_or(|it| their_context.has_applied(it));
            return if has_previous_fold && their_context.covers(&fold.parameters.dropped) {
                CellDisposition::Redundant
            } else {
                CellDisposition::Orphan
            };
        }
        if their_context.contains(*dot) {
            return CellDisposition::Remove;
        }
        if self.key.is_reserved() {
            // A reserved key has no orphans, so its new cells are kept.
            return CellDisposition::Keep;
        }
        if is_live_count(cell) && self.would_outlive_its_ttl(our_version) {
            let is_expired = has_expired(self.only_ours.iter(), self.join.state.wall());
            return if is_expired { CellDisposition::Redundant } else { CellDisposition::Orphan };
        }
        if is_live_count(cell) && self.may_repeat_old_increments(our_version) {
            return CellDisposition::Orphan;
        }
        let has_later_whole_key_cell = || {
            self.their_cells().any(|(their_stamp, _, their_cell)| {
                their_cell.field.is_whole_key() && their_stamp > stamp
            })
        };
        // A write to the whole key supersedes only cells with older stamps, which can leave a wrong value in two cases:
        // - The peer has a later sum, and cells that we have not seen. The sum may mix increments that the write should
        //   remove with new ones that should stay.
        // - The peer has later cells of a stream, which would survive without the stream's older cells. That is no
        //   concern if the peer has itself replaced or deleted the whole key after our write.
        let leaves_partial_value = role::supersedes_older_cells(&cell.field)
            && (self.latest_sum_stamp > Some(*stamp) && self.has_unseen_cells
                || self.latest_stream_stamp > Some(*stamp) && !has_later_whole_key_cell());
        let is_unmergeable_late_write = |ledger: &Ledger| {
            self.join.is_late_write(ledger, our_version)
                && !ledger.can_merge_late_cell(*stamp, cell)
        };
        let is_lone_end_marker = Role::of(&cell.field) == Role::EndMarker
            && !self.only_ours.iter().any(|(.., it)| is_live(it));
        if leaves_partial_value && is_lone_end_marker {
            // All that we bring is the fact that the key expired here, with no new value. An operator would have
            // nothing to apply, so drop the marker instead of making it an orphan.
            return CellDisposition::Redundant;
        }
        if leaves_partial_value || trust.left_out_ledger.is_some_and(is_unmergeable_late_write) {
            CellDisposition::Orphan
        } else {
            CellDisposition::Keep
        }
    }

    /// Whether our `sum` equals the total of the counts that only the peer stores. Our fold has then merged just those
    /// counts, and the sum is redundant. Returns false if the peer has a cell that we have not seen, or if only we have
    /// a write to the whole key.
    fn equals_their_counts(&self, sum: &CellWrite) -> bool {
        let amount = |cell: &CellWrite| cell.content.value().map_or(0, role::count_total);
        let our_other_cells =
            || self.only_ours.iter().map(|(.., cell)| cell).filter(|cell| cell.field != sum.field);
        // If we store another version of one of the peer's counts, our fold has not merged that count.
        let is_part = |cell: &&CellWrite| {
            role::is_count(cell) && our_other_cells().all(|ours| ours.field != cell.field)
        };
        let parts = self.only_theirs.iter().map(|(.., cell)| cell).filter(is_part).map(amount);
        !self.has_unseen_cells
            && !our_other_cells().any(|cell| role::supersedes_older_cells(&cell.field))
            && parts.reduce(i64::wrapping_add) == Some(amount(sum))
    }

    /// Whether our count began under a TTL, and would be left without any. The peer has then deleted or purged the key.
    fn would_outlive_its_ttl(&self, (stamp, _, cell): &Stamped) -> bool {
        let our_new_cells =
            self.only_ours.iter().filter(|(_, dot, _)| !self.join.their_context.contains(*dot));
        let start = role::superseding_threshold(Role::Count, *stamp, &cell.content);
        role::is_dated(&cell.content)
            && !self.their_cells().chain(our_new_cells).any(|(other_stamp, _, other)| {
                Role::of(&other.field) == Role::Deadline && is_live(other)
                    || role::supersedes_older_cells(&other.field) && *other_stamp > start
            })
    }

    /// Whether our count may include increments that the peer has already merged into a sum, or has deleted with a
    /// tombstone that it has since collected. Merging the count would then add those increments twice, or bring them
    /// back.
    fn may_repeat_old_increments(&self, version: &Stamped) -> bool {
        let (stamp, dot, cell) = version;
        if let Some((.., their_count)) =
            self.their_cells().find(|(.., it)| it.field == cell.field && is_live(it))
        {
            // The peer still has a live version of the count, so the two merge as usual unless that version is a sum.
            return role::is_merged_count_cell(their_count);
        }
        // The count's owner is the origin whose increments it stores.
        let owner = role::origin_in_field(&cell.key, &cell.field);
        let is_owner_dropped =
            owner.zip(self.join.their_context.fold).is_some_and(|(it, fold)| fold.drops(it));
        let count_start = role::superseding_threshold(Role::Count, *stamp, &cell.content);
        // If the peer still has a write that supersedes the count, the ordinary merge removes the count.
        let is_superseded = self.their_cells().any(|(their_stamp, _, their_cell)| {
            role::supersedes_older_cells(&their_cell.field) && *their_stamp > count_start
        });
        let may_be_deleted =
            owner == Some(dot.origin) && !is_superseded && self.join.has_unseen_deletes;
        // Neither a sum nor a delete matters if the peer has certainly never seen any version of the count.
        (is_owner_dropped && self.latest_sum_stamp.is_some() || may_be_deleted)
            && !self.join.is_count_unseen_by_peer(version)
    }

    /// Returns a tombstone for each cell of the peer that this replica has deleted, if the original tombstone has been
    /// collected here.
    ///
    /// Only a left-out replica needs these, because its causal context deletes nothing in a join (see `Trust`). A
    /// damaged replica gets none, because it may have lost a cell rather than deleted it.
    fn collected_deletes(&self) -> impl Iterator<Item = Stamped> {
        let Join { state, trust, .. } = self.join;
        // If the key has expired at the peer, its cells are invisible and need no tombstones. But they do if we bring a
        // new write, which the old TTL would otherwise hide.
        let is_expired = has_expired(self.their_cells(), state.wall())
            && self.only_ours.iter().all(|(_, dot, _)| self.join.their_context.contains(*dot));
        let needs_tombstones = trust.left_out_ledger.is_some() && !trust.is_damaged && !is_expired;
        // A cell was deleted here if this replica has seen it and no longer stores it, and neither a newer cell nor a
        // fold explains why it is gone.
        let is_deleted = move |(stamp, dot, cell): &&Stamped| {
            needs_tombstones
                && is_live(cell)
                && state.causal_context().contains(*dot)
                && state.store().stamp(*dot).is_none()
                && !state.store().would_lose(*stamp, dot.seq, cell)
                && !self.only_ours.iter().any(|(.., ours)| {
                    role::supersedes_older_cells(&ours.field) || ours.field == cell.field
                })
                && !self.may_be_folded(cell)
        };
        let deleted = self.only_theirs.iter().filter(is_deleted);
        deleted.map(|(stamp, dot, cell)| {
            (*stamp, *dot, CellWrite { content: Content::Tombstone, ..cell.clone() })
        })
    }

    /// Whether a count of the peer certainly includes increments that a collected delete has removed here.
    ///
    /// For example, origin A's count is 5 when this replica deletes the key, and the tombstone is later collected. A
    /// has not seen the delete, and increments its count to 7. Merging that version would bring back the deleted 5.
    pub(super) fn has_deleted_increments(&self, stamp: Stamp, dot: Dot, cell: &CellWrite) -> bool {
        let (state, value) = (self.join.state, cell.content.value().unwrap_or_default());
        let count_start = role::first_increment(value, stamp);
        // `count_start` is the stamp of the count's first version. This replica has all of the origin's dots up to
        // `seq`. If a stored cell among them has the stamp `count_start` or a later one, the first version was among
        // them too.
        let has_seen_first_version = || {
            let seq = state.vector().origin(dot.origin)?.dense();
            Some(state.store().last_stamp_up_to(Dot { seq, ..dot })? >= count_start)
        };
        // All of these must be true. This version of the count is new here, although an earlier version was seen. No
        // stored cell explains why the earlier version is gone. And the peer has not seen all the deletes that were
        // collected here.
        is_live_count(cell)
            && role::origin_in_field(&cell.key, &cell.field) == Some(dot.origin)
            && !state.causal_context().contains(dot)
            && has_seen_first_version() == Some(true)
            && self
                .only_ours
                .iter()
                .all(|(.., ours)| ours.field != cell.field && !role::is_merged_count_cell(ours))
            && !state.store().would_lose(stamp, dot.seq, cell)
            && !self.join.their_context.covers(state.horizon())
    }
}

impl Join<'_> {
    /// Whether the peer has declared the key with these cells purgeable: the key expired no later than the declared
    /// time, and the declared dots include all its cells.
    fn is_purgeable<'c>(&self, mut cells: impl Iterator<Item = &'c Stamped> + Clone) -> bool {
        has_expired(cells.clone(), self.purgeable.until)
            && cells.all(|(stamp, dot, _)| self.purgeable.dots.includes_cell(*stamp, *dot))
    }

    /// Whether the last switch to strong mode completed without this cell, which the peer has not seen. A count is
    /// judged by its start stamp, which is of the epoch of its first increment.
    fn is_late_write(&self, ledger: &Ledger, (stamp, dot, cell): &Stamped) -> bool {
        let judged_stamp = role::superseding_threshold(
            role::role_of(&cell.key, &cell.field),
            *stamp,
            &cell.content,
        );
        // A replica that found no peer continues with its own data. The dots that its own fold has recorded for dropped
        // origins then do not count as late.
        let is_folded = self.has_no_peer && self.state.is_folded(*dot);
        !ledger.is_on_time(judged_stamp, *dot) && !is_folded
    }
}
