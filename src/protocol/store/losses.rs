//! Builds conflict records, which tell an operator about lost writes and their values.
//!
//! This takes two steps, because a merge sees only two cells, and cannot tell what a reader of the key will get:
//! 1. A merge that finds a conflict copies both cells, while it still has them. The copy is a `Record` that is not yet
//!    confirmed, and is called a *pair* here.
//! 2. After the shard has processed its whole input, `Store::take_losses` reads each pair's key. It keeps the pair as a
//!    record only if the read lacks the effect of one of the two writes (see the module `readings`).
//!
//! So a record means that readers have lost the effect of a write, and more conflicts are counted than recorded. There
//! is also no record
//! - if the merge belongs to a fold or to a replay of the journal, which are not new writes;
//! - unless it is provable that neither writer had seen the other's write. A write that merely arrives after its
//!   successor gets none.
//!
//! One loss needs no concurrency. A node whose clock is ahead ends a key early, and its end marker removes values that
//! it had seen. The merge must not depend on this node's clock, but the record may: `Losses::capture_ended`.

use std::collections::BTreeSet;

use super::Store;
use super::hidden::Candidates;
use super::readings::SAME_TTL_MILLISECONDS;
use super::version::Cell;
use super::view::CellView;
use crate::protocol::model::cell::{Field, Key, SEEN_DOTS_MAX};
use crate::protocol::model::conflict::{Record, Side};
use crate::protocol::model::role::Role;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;

/// The most pairs with the same winner. One `DEL` can replace any number of cells, and each pair costs a copy and a
/// read.
pub(super) const PAIRS_PER_WRITE_MAX: usize = 1_024;

/// A cell with its field.
type FieldWithCell<'a> = (&'a [u8], &'a Cell);

/// The possible losses that merges have found since the last `Store::take_losses`.
#[derive(Default)]
pub(super) struct Losses {
    pub(super) is_recording: bool,
    /// This node's time at the last merge of an end marker, or zero.
    wall: WallTime,
    /// The pairs that are not yet checked against a read.
    pub(super) captured_pairs: Vec<Record>,
    /// How many pairs were left out because of `PAIRS_PER_WRITE_MAX`.
    skipped_count: u64,
    /// The cells that are still stored, but that reads may no longer show, because the key now also has a concurrent
    /// value of another type. Such cells are *hidden* (see the module `hidden`).
    pub(super) possibly_hidden: Candidates,
}

/// What [`Store::take_losses`] returns.
#[derive(Debug, Default)]
pub(crate) struct LossReport {
    /// Each record, and whether this node must also report it in its message log. Normally only the node that wrote the
    /// loser does. If the loser is still stored but hidden, this node does too, because it may be the only one to
    /// detect the conflict.
    pub(crate) records: Vec<(Record, bool)>,
    /// The number of unrecorded losers: those beyond [`PAIRS_PER_WRITE_MAX`] for one write, and hidden values beyond
    /// the limit per key.
    pub(crate) skipped_count: u64,
    /// The key, stamp and deadline of each TTL that has lost a conflict, whether or not it got a record. The writer
    /// meant its value to expire, but the store no longer has that TTL. The caller applies it to the key's conflict
    /// records, so that they do not keep the value longer.
    pub(crate) lost_ttls: Vec<(Key, Stamp, WallTime)>,
}

impl Losses {
    /// Captures that `winner` has replaced the concurrent `loser`, unless both are deletes, in which case nothing is
    /// lost.
    #[cold]
    pub(super) fn capture_replaced(
        &mut self,
        key: &Key,
        winner: FieldWithCell<'_>,
        loser: FieldWithCell<'_>,
    ) {
        let ((_, winning_cell), (_, losing_cell)) = (winner, loser);
        if winning_cell.is_live() || losing_cell.is_live() {
            self.capture_pair(key, winner, loser);
        }
    }

    /// Whether an end marker with this deadline ends a key that is clearly live by this node's clock.
    pub(super) fn is_early(&self, deadline: WallTime) -> bool {
        self.wall > WallTime(0) && deadline.0.saturating_sub(self.wall.0) >= SAME_TTL_MILLISECONDS
    }

    /// Captures that an early end marker has removed `loser`, if that is a client's value.
    #[cold]
    pub(super) fn capture_ended(
        &mut self,
        key: &Key,
        marker: FieldWithCell<'_>,
        loser: FieldWithCell<'_>,
    ) {
        let (field, cell) = loser;
        if cell.is_live() && Role::of(field) != Role::Deadline {
            self.push_pair(key, marker, loser);
        }
    }

    /// Captures a pair of concurrent cells.
    fn capture_pair(&mut self, key: &Key, winner: FieldWithCell<'_>, loser: FieldWithCell<'_>) {
        let ((_, winning_cell), (_, losing_cell)) = (winner, loser);
        // A cell lists the dots that its writer had seen, but only up to `SEEN_DOTS_MAX`. A full list drops the dots
        // with the lowest sequence numbers. If the loser's dot could have been dropped, the winner's writer may have
        // seen the loser after all, so capture nothing.
        let seen = winning_cell.seen();
        let may_be_seen = seen.entries().len() >= SEEN_DOTS_MAX
            && seen.iter().all(|dot| dot.seq >= losing_cell.dot().seq);
        if !may_be_seen {
            self.push_pair(key, winner, loser);
        }
    }

    /// Copies a pair. `end_merge` and the caller of `take_losses` fill in the remaining fields.
    fn push_pair(&mut self, key: &Key, winner: FieldWithCell<'_>, loser: FieldWithCell<'_>) {
        if !self.is_recording || key.is_internal() {
            return;
        }
        let (_, winning_cell) = winner;
        // The pairs of one winner are adjacent in `captured_pairs`. So if the pair that is `PAIRS_PER_WRITE_MAX` from
        // the end has this winner, so have all later ones, and the limit is reached.
        let pair_at_limit = self.captured_pairs.iter().nth_back(PAIRS_PER_WRITE_MAX - 1);
        if pair_at_limit.is_some_and(|pair| pair.winner.dot() == winning_cell.dot()) {
            self.skipped_count += 1;
            return;
        }
        let [winner, loser] = [winner, loser].map(|(field, cell)| side(field, cell));
        let (key, at) = (key.clone(), WallTime(0));
        self.captured_pairs.push(Record { key, winner, loser, was_held: true, at, number: 0 });
    }

    /// Fills in `was_held` and the expiry times of the pairs that one merge has added, which begin at index
    /// `first_pair`. `merged_dot` is the dot of the cell that arrived, and `deadline` is when the key was to expire
    /// before the merge.
    #[inline]
    pub(super) fn end_merge(&mut self, first_pair: usize, merged_dot: Dot, deadline: Option<u64>) {
        for pair in self.captured_pairs.iter_mut().skip(first_pair) {
            // `was_held` says that this node had stored the loser. It had, unless the loser has only just arrived.
            pair.was_held = pair.loser.dot() != merged_dot;
            // Both cells were to expire with the key. The exception is an arriving write of the whole key, such as
            // `SET`, which replaces the key's TTL.
            for side in pair.sides_mut() {
                if side.dot() != merged_dot || !side.field.is_whole_key() {
                    side.expires = deadline.map(WallTime);
                }
            }
        }
    }
}

/// Copies a cell as one side, winner or loser, of a conflict record.
pub(super) fn side_of(cell: CellView<'_>) -> Side {
    side(&cell.field(), &cell.unpack())
}

fn side(field: &[u8], cell: &Cell) -> Side {
    Side {
        stamp: cell.stamp(),
        seq: cell.dot().seq,
        field: Field::new(field),
        content: cell.content.clone(),
        omitted: None,
        expires: None,
        writer: None,
    }
}

impl Store {
    /// Turns on conflict recording. The shard then [takes](Self::take_losses) the records for each output.
    pub(in crate::protocol) fn enable_loss_records(&mut self) {
        self.indexes.losses.is_recording = true;
    }

    /// Tells the store this node's time, for `Losses::is_early` alone.
    pub(in crate::protocol) fn set_wall_of_losses(&mut self, wall: WallTime) {
        self.indexes.losses.wall = wall;
    }

    /// Drops the pair that the last merge has captured for `loser`, because the caller has found that the two writes
    /// may not be concurrent after all.
    pub(in crate::protocol) fn withdraw_pair(&mut self, loser: Dot) {
        let pairs = &mut self.indexes.losses.captured_pairs;
        let latest_pairs = pairs.len().saturating_sub(PAIRS_PER_WRITE_MAX)..;
        pairs.extract_if(latest_pairs, |it| it.loser.dot() == loser).for_each(drop);
    }

    /// Captures a conflict in which neither cell has replaced the other: the newly merged cell at `field`, and the cell
    /// with the dot `conflicting`. Does nothing unless they are provably concurrent.
    pub(super) fn capture_stored_pair(&mut self, key: &Key, field: &[u8], conflicting: Dot) {
        let (Some(entry), Some(location)) =
            (self.map.get(key), self.indexes.dot_index.location(conflicting))
        else {
            return;
        };
        let entry = entry.unpacked();
        let (Some(stored), Some(new)) =
            (entry.find_by_dot(conflicting, location.cell_index), entry.cell(field))
        else {
            return;
        };
        let mut pair = [stored, (field, new)];
        pair.sort_by_key(|(_, cell)| cell.stamp());
        let ([lower, higher], (_, stored_cell)) = (pair, stored);
        if self.indexes.are_concurrent(stored_cell, new) {
            self.indexes.losses.capture_pair(key, higher, lower);
        }
    }

    /// Drains the captured pairs, and returns records for those in which a read at `now` lacks one write's effect.
    #[inline]
    pub(in crate::protocol) fn take_losses(&mut self, now: WallTime) -> Option<LossReport> {
        let Losses { captured_pairs: pairs, possibly_hidden, .. } = &self.indexes.losses;
        (!pairs.is_empty() || !possibly_hidden.is_empty()).then(|| self.evaluate_pairs(now))
    }

    /// Checks the captured pairs, and then the cells that may be hidden, against reads at `now`.
    #[cold]
    fn evaluate_pairs(&mut self, now: WallTime) -> LossReport {
        let Losses { captured_pairs: pairs, skipped_count, .. } = &mut self.indexes.losses;
        let (pairs, unchecked_count) = (std::mem::take(pairs), std::mem::take(skipped_count));
        let (mut report, mut last_hidden_winner) = (LossReport::default(), None);
        for pair in pairs {
            let stamp = pair.loser.stamp;
            // A TTL that is still stored applies to the key's content, or has given way to a longer one that does.
            let lost_ttl =
                pair.loser.ttl_deadline().filter(|_| self.stamp(pair.loser.dot()).is_none());
            report.lost_ttls.extend(lost_ttl.map(|deadline| (pair.key.clone(), stamp, deadline)));
            let Some(mut record) = self.evaluate_conflict(pair, now) else { continue };
            // Say that write W has replaced many elements, and a third write hides W. Then W is lost too, and gets a
            // record of its own. Each of W's pairs yields that same record, so keep only the first.
            let hidden_winner = self.evaluate_winner(&mut record).filter(|extra_record| {
                last_hidden_winner.replace(extra_record.loser.dot())
                    != Some(extra_record.loser.dot())
            });
            for record in [record].into_iter().chain(hidden_winner) {
                let loser = record.loser.dot();
                let must_log = self.indexes.causality.wrote(loser) || self.stamp(loser).is_some();
                report.records.push((record, must_log));
            }
        }
        // The pairs that the limit has left out were never checked. Count them as losses only if a checked pair has
        // turned out to be one.
        report.skipped_count = if report.records.is_empty() { 0 } else { unchecked_count };
        let recorded =
            BTreeSet::from_iter(report.records.iter().map(|(record, _)| record.loser.dot()));
        let (hidden, skipped) = self.take_hidden_records(&recorded);
        let must_log = true;
        report.records.extend(hidden.into_iter().map(|record| (record, must_log)));
        report.skipped_count += skipped;
        report
    }
}
