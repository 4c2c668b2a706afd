//! One stored version of a cell, and the rules for which of two versions wins.
//!
//! A version's *causal context* lists the other versions of the cell that it supersedes, and has two parts. `seen` has
//! the dots that its writer had seen, and is sent to peers with the version. `beaten_dots` has the dots of further
//! versions that lost to it at this replica. The next write to the cell here lists both parts as seen.
//!
//! Example: nodes A and B write one key concurrently, and B's version wins. At node C, B's version then *absorbs* the
//! dot of A's. If a client now overwrites the key at C, the new version lists both dots as seen, so no replica takes it
//! for a conflict with A's write.
//!
//! To keep a `Cell` at 32 bytes, the data that many cells have in common is in a `Provenance`, which they share through
//! an `Arc`. That is the origin, the epoch, the upper 32 bits of the Lamport counter and of the sequence number, and
//! the causal context, which is usually empty.

use std::collections::BTreeMap;
use std::sync::Arc;

use twox_hash::XxHash3_64;

use super::NewCell;
use super::concurrent::LocalCausality;
use super::{Loser, Merged};
use crate::protocol::model::cell::{Content, Seen};
use crate::protocol::model::id::Origin;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::model::version::VersionVector;

/// The most shared provenances that are cached. It exceeds the number of writers that a cluster has at one time.
const CACHED_PROVENANCES_MAX: usize = 1_024;

/// A version of a cell. It takes 32 bytes, and so does an `Option<Cell>`.
#[derive(Clone, Debug)]
pub(super) struct Cell {
    /// The lower 32 bits of its Lamport counter and of its sequence number. The upper bits are in `provenance`.
    low_halves: (u32, u32),
    pub(super) content: Content,
    provenance: Arc<Provenance>,
}

/// A borrowed version of a cell, without its causal context. It may come from a `Cell`, or from a key that is stored
/// packed into bytes (see `record`).
#[derive(Clone, Copy)]
pub(super) struct CellRef<'a> {
    pub(super) stamp: Stamp,
    pub(super) seq: u64,
    /// `None` for a tombstone.
    pub(super) value: Option<&'a [u8]>,
}

impl<'a> CellRef<'a> {
    /// Creates an uncommitted version, for a transaction or script that reads its own writes. Its stamp is above all
    /// others.
    pub(super) fn staged(content: &'a Content, origin: Origin) -> Self {
        let stamp = Stamp { epoch: Epoch(u32::MAX), lamport: Lamport(u64::MAX), origin };
        Self { stamp, seq: 1, value: content.value() }
    }

    #[inline]
    pub(super) fn dot(self) -> Dot {
        Dot { origin: self.stamp.origin, seq: self.seq }
    }

    #[inline]
    pub(super) fn value_bytes(self) -> usize {
        self.value.map_or(0, <[u8]>::len)
    }

    /// Whether `new` is a later version by the same writer.
    #[inline]
    pub(super) fn precedes(self, new: Self) -> bool {
        self.stamp.origin == new.stamp.origin && self.stamp < new.stamp && self.seq < new.seq
    }

    /// Whether the writer of this version, which lists `seen`, had seen `other`. A writer has seen its own writes, and
    /// all writes of earlier epochs except late ones. `is_late` says whether `other` is a late write.
    #[inline]
    pub(super) fn has_seen(
        self,
        seen: &Seen,
        other: CellRef<'_>,
        is_late: impl FnOnce() -> bool,
    ) -> bool {
        self.stamp.origin == other.stamp.origin
            || (self.stamp.epoch > other.stamp.epoch && !is_late())
            || seen.contains(other.dot())
    }

    /// Whether `dot` or `context` has a dot that is neither of this version's origin nor in its `seen`.
    #[inline]
    fn lacks_any(self, seen: &Seen, dot: Dot, context: [&Seen; 2]) -> bool {
        let is_unseen = |dot: &Dot| dot.origin != self.stamp.origin && !seen.contains(*dot);
        is_unseen(&dot) || context.iter().any(|it| it.entries().iter().any(is_unseen))
    }

    /// Adds the `dot` and the causal `context` of a superseded version to this version's `beaten_dots`.
    #[inline]
    pub(super) fn absorb(self, seen: &Seen, beaten_dots: &mut Seen, dot: Dot, context: [&Seen; 2]) {
        if self.lacks_any(seen, dot, context) {
            beaten_dots.insert(dot);
            context.into_iter().for_each(|it| beaten_dots.merge(it));
            // Remove the redundant dots: those of this version's own origin, and those that `seen` already has.
            beaten_dots.forget(self.dot(), seen);
        }
    }

    /// Returns the cell's contribution to the hash that `WATCH` compares: a hash of its dot, or 0 for a tombstone.
    /// Voters of all releases must compute the same value.
    #[inline]
    pub(super) fn watch_hash(self) -> u64 {
        let numbers = [self.stamp.origin.0, self.seq].map(u64::to_le_bytes);
        self.value.map_or(0, |_| XxHash3_64::oneshot(numbers.as_flattened()))
    }
}

/// A version's writer and causal context. Cells of one origin with an empty context can share one allocation of it.
#[derive(Clone, PartialEq, Debug)]
struct Provenance {
    origin: Origin,
    epoch: Epoch,
    /// The upper 32 bits of the Lamport counter and of the sequence number.
    high_halves: (u32, u32),
    /// The dots that the version's writer had seen.
    seen: Seen,
    /// The dots of further versions that lost to this one at this replica. The next write to the cell lists them as
    /// seen.
    beaten_dots: Seen,
}

/// A cache of the provenances without a causal context, by origin, epoch and high halves.
#[derive(Default)]
pub(super) struct Provenances(BTreeMap<(Origin, Epoch, (u32, u32)), Arc<Provenance>>);

/// Returns the high halves of the Lamport counter and the sequence number.
fn high_halves(stamp: Stamp, seq: u64) -> (u32, u32) {
    ((stamp.lamport.0 >> 32) as u32, (seq >> 32) as u32)
}

fn join_halves(high: u32, low: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}

impl Provenances {
    /// Creates a version. It shares a cached provenance if `seen` is empty.
    #[inline]
    pub(super) fn cell(&mut self, stamp: Stamp, seq: u64, content: Content, seen: Seen) -> Cell {
        if !seen.entries().is_empty() {
            return Cell::new(stamp, seq, content, seen);
        }
        if self.0.len() > CACHED_PROVENANCES_MAX {
            self.0.clear();
        }
        let shared = self.0.entry((stamp.origin, stamp.epoch, high_halves(stamp, seq)));
        let shared =
            shared.or_insert_with(|| Cell::new(stamp, seq, Content::Tombstone, seen).provenance);
        Cell::with_provenance(stamp, seq, content, Arc::clone(shared))
    }
}

impl Cell {
    /// Creates a version with its own provenance.
    pub(super) fn new(stamp: Stamp, seq: u64, content: Content, seen: Seen) -> Self {
        Self::with_causal_context(None, (stamp, seq), content, (seen, Seen::default()))
    }

    /// Creates a version with the given causal context. It shares the provenance of `other` if they are equal.
    #[inline]
    pub(super) fn with_causal_context(
        other: Option<&Self>,
        (stamp, seq): (Stamp, u64),
        content: Content,
        (seen, beaten_dots): (Seen, Seen),
    ) -> Self {
        let provenance = Provenance {
            origin: stamp.origin,
            epoch: stamp.epoch,
            high_halves: high_halves(stamp, seq),
            seen,
            beaten_dots,
        };
        let shared =
            other.map(|other| &other.provenance).filter(|other| ***other == provenance).cloned();
        Self::with_provenance(stamp, seq, content, shared.unwrap_or_else(|| Arc::new(provenance)))
    }

    fn with_provenance(
        stamp: Stamp,
        seq: u64,
        content: Content,
        provenance: Arc<Provenance>,
    ) -> Self {
        Self { low_halves: (stamp.lamport.0 as u32, seq as u32), content, provenance }
    }

    /// Whether `new` is a later version by the same writer that can share this version's provenance. Both must have an
    /// empty causal context.
    #[inline]
    pub(super) fn can_share_provenance_with(&self, new: &NewCell) -> bool {
        let Provenance { origin, epoch, high_halves: high, seen, beaten_dots } = &*self.provenance;
        (*origin, *epoch, *high)
            == (new.stamp.origin, new.stamp.epoch, high_halves(new.stamp, new.seq))
            && [seen, beaten_dots, &new.seen].iter().all(|it| it.entries().is_empty())
            && self.stamp() < new.stamp
            && self.seq() < new.seq
    }

    /// Builds the cell for `new` with this cell's provenance. `can_share_provenance_with` must hold.
    #[inline]
    pub(super) fn next_version(&self, new: &NewCell) -> Self {
        Self::with_provenance(new.stamp, new.seq, new.content.clone(), Arc::clone(&self.provenance))
    }

    /// An optimization for overwrites. If the `former` value has the same size and no other owner, copies the new value
    /// into the former's buffer, and frees the new buffer instead of the old one. The new buffer was only just
    /// allocated and is still in the CPU cache, which helps the next allocation that gets it.
    #[inline]
    pub(super) fn reuse_buffer(&mut self, former: Content) {
        if let (Content::Value(value), Content::Value(mut former)) = (&mut self.content, former)
            && value.len() == former.len()
            && let Some(bytes) = Arc::get_mut(&mut former)
        {
            bytes.copy_from_slice(value);
            *value = former;
        }
    }

    fn seq(&self) -> u64 {
        let ((_, high), (_, low)) = (self.provenance.high_halves, self.low_halves);
        join_halves(high, low)
    }

    fn origin(&self) -> Origin {
        self.provenance.origin
    }

    pub(super) fn stamp(&self) -> Stamp {
        let ((high, _), (low, _)) = (self.provenance.high_halves, self.low_halves);
        Stamp {
            epoch: self.provenance.epoch,
            lamport: Lamport(join_halves(high, low)),
            origin: self.origin(),
        }
    }

    pub(super) fn dot(&self) -> Dot {
        Dot { origin: self.origin(), seq: self.seq() }
    }

    /// Returns the dots that the version's writer had seen.
    pub(super) fn seen(&self) -> &Seen {
        &self.provenance.seen
    }

    /// Returns the dots of the further versions that lost to this one at this replica.
    pub(super) fn beaten_dots(&self) -> &Seen {
        &self.provenance.beaten_dots
    }

    pub(super) fn add_beaten_dots(&mut self, beaten_dots: &Seen) {
        Arc::make_mut(&mut self.provenance).beaten_dots.merge(beaten_dots);
    }

    /// Whether the cell has a value, as opposed to being a tombstone.
    pub(super) fn is_live(&self) -> bool {
        self.content.value().is_some()
    }

    /// See `CellRef::watch_hash`.
    #[inline]
    pub(super) fn watch_hash(&self) -> u64 {
        self.as_cell_ref().watch_hash()
    }

    #[inline]
    pub(super) fn as_cell_ref(&self) -> CellRef<'_> {
        CellRef { stamp: self.stamp(), seq: self.seq(), value: self.content.value() }
    }

    /// Returns both parts of the causal context: `seen` and `beaten_dots`.
    pub(super) fn causal_context(&self) -> [&Seen; 2] {
        [self.seen(), self.beaten_dots()]
    }

    /// Returns the stamp that a later `SET`, `DEL` or end marker (the record that a key has expired) must exceed to
    /// supersede this cell. That is normally the cell's own stamp. For a count, it is `role::count_start`.
    pub(super) fn start_stamp(&self, role: Role) -> Stamp {
        role::superseding_threshold(role, self.stamp(), &self.content)
    }

    /// Compares this stored version with the arriving version `new`. Returns `None` if `new` wins, and leaves it to the
    /// caller to store it. Otherwise returns the result of the merge: `Known` if both are the same version, or `Lost`
    /// after this version has absorbed `new`.
    pub(super) fn merge_if_stored_wins(
        &mut self,
        new: &Self,
        role: Role,
        field: &[u8],
        causality: &LocalCausality,
    ) -> Option<Merged> {
        if self.stamp() == new.stamp() {
            return Some(Merged::Known);
        }
        self.wins_over(new, role, field).then(|| {
            let concurrent_with = self.absorb_loser(new, causality);
            // Report no conflict for an add or an end marker, because no value is lost. A removal applies only to the
            // adds that its writer had seen, and all versions of a marker say the same.
            let is_loss = role != Role::EndMarker && role::owner_of_add(role, field).is_none();
            Merged::Lost { concurrent_with: concurrent_with.filter(|_| is_loss) }
        })
    }

    /// Whether this version of a cell wins over `other`. The higher stamp wins, except that an *add* survives a removal
    /// that had not seen it. An add is a set member or a deadline in the cell of one origin, its owner.
    pub(super) fn wins_over(&self, other: &Self, role: Role, field: &[u8]) -> bool {
        match role::owner_of_add(role, field) {
            None => self.stamp() > other.stamp(),
            Some(owner) => self.rank_of_add(owner) > other.rank_of_add(owner),
        }
    }

    /// Returns the sort key for the versions of an add of `owner`; the greater key wins. Versions compare first by
    /// `latest_seq_of`. On a tie a removal wins, and then the greater stamp. So a removal that had seen the owner's add
    /// number 5 beats that add, and loses to add number 6.
    fn rank_of_add(&self, owner: Origin) -> (u64, bool, Stamp) {
        (self.latest_seq_of(owner), !self.is_live(), self.stamp())
    }

    /// Returns this version's sequence number if `owner` wrote it, and otherwise the latest one of `owner` that its
    /// writer had seen, or 0.
    pub(super) fn latest_seq_of(&self, owner: Origin) -> u64 {
        if self.origin() == owner {
            self.seq()
        } else {
            self.seen().iter().find(|dot| dot.origin == owner).map_or(0, |dot| dot.seq)
        }
    }

    /// Whether the writer of this version had seen `other`; see `CellRef::has_seen`.
    fn has_seen(&self, other: &Self, is_late: impl FnOnce() -> bool) -> bool {
        self.as_cell_ref().has_seen(self.seen(), other.as_cell_ref(), is_late)
    }

    /// Called when this version replaces `other`. Returns `other` as the loser of a conflict, unless the writer of this
    /// version had seen it. `late` has the dots of this replica's late writes, if it has any.
    #[inline]
    pub(super) fn conflict_with(
        &self,
        other: &Self,
        late: Option<&VersionVector>,
    ) -> Option<Loser> {
        let loser =
            || Loser { stamp: other.stamp(), dot: other.dot(), is_deletion: !other.is_live() };
        let is_late = || late.is_some_and(|late| late.contains(other.dot()));
        (!self.has_seen(other, is_late)).then(loser)
    }

    /// Adds the superseded version `other`, and its causal context, to this cell's `beaten_dots`.
    pub(super) fn absorb(&mut self, other: &Self) {
        let own = CellRef { stamp: self.stamp(), seq: self.seq(), value: None };
        // Keep sharing the provenance if there is nothing to add.
        if own.lacks_any(self.seen(), other.dot(), other.causal_context()) {
            let Provenance { seen, beaten_dots, .. } = Arc::make_mut(&mut self.provenance);
            own.absorb(seen, beaten_dots, other.dot(), other.causal_context());
        }
    }

    /// Absorbs a version that arrives now and loses to this one. Returns this version's stamp if the two were
    /// concurrent.
    pub(super) fn absorb_loser(
        &mut self,
        loser: &Self,
        causality: &LocalCausality,
    ) -> Option<Stamp> {
        let is_concurrent = !self.has_seen(loser, || causality.writer_had_missed(self, loser));
        self.absorb(loser);
        is_concurrent.then(|| self.stamp())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn cells_that_share_a_provenance_keep_their_numbers(
            numbers in proptest::collection::vec((0..2u32, any::<u32>(), 0..2u32, any::<u32>(), 0..2u64), 1..20),
        ) {
            let mut provenances = Provenances::default();
            for (high, low, seq_high, seq_low, origin) in numbers {
                let (lamport, seq, origin) = (Lamport(join_halves(high, low)), join_halves(seq_high, seq_low), Origin(origin));
                let stamp = Stamp { epoch: Epoch(low % 2), lamport, origin };
                let cell = provenances.cell(stamp, seq, Content::Tombstone, Seen::default());
                prop_assert_eq!((cell.stamp(), cell.dot()), (stamp, Dot { origin, seq }));
            }
        }
    }
}
