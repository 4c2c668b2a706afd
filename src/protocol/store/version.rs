//! One version of a cell as the store keeps it, and which of two versions prevails.

use std::collections::BTreeMap;
use std::sync::Arc;

use twox_hash::XxHash3_64;

use super::NewCell;
use super::rivals::Witness;
use super::{Loser, Merged};
use crate::protocol::model::cell::{Content, Seen};
use crate::protocol::model::id::Origin;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::model::version::VersionVector;

/// So many shared provenances are remembered; more than a cluster has writers at one time.
const SHARED_MAX: usize = 1_024;

/// A version of a cell: 32 bytes, of an `Option` as well.
#[derive(Clone, Debug)]
pub(super) struct Cell {
    /// The low halves of its Lamport time and its sequence number.
    low: (u32, u32),
    pub(super) content: Content,
    provenance: Arc<Provenance>,
}

/// A version of a cell without its context, borrowed from wherever it is.
#[derive(Clone, Copy)]
pub(super) struct Brief<'a> {
    pub(super) stamp: Stamp,
    pub(super) seq: u64,
    /// `None` for a tombstone.
    pub(super) value: Option<&'a [u8]>,
}

impl<'a> Brief<'a> {
    /// An uncommitted version, which is above all others.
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

    /// Its part of the number that names what its key shows, for `WATCH`. Voters of all releases compute the same.
    #[inline]
    pub(super) fn version(self) -> u64 {
        let numbers = [self.stamp.origin.0, self.seq].map(u64::to_le_bytes);
        self.value.map_or(0, |_| XxHash3_64::oneshot(numbers.as_flattened()))
    }
}

/// Who wrote a version, and what went before it. Cells that only one origin has written share it.
#[derive(Clone, PartialEq, Debug)]
struct Provenance {
    origin: Origin,
    epoch: Epoch,
    /// The high halves of the Lamport time and the sequence number.
    high: (u32, u32),
    /// What its writer had seen.
    seen: Seen,
    /// What this node has merged beyond that: losers, which the next write here will have seen.
    known: Seen,
}

/// Makes cells that share their provenance where they can.
#[derive(Default)]
pub(super) struct Provenances(BTreeMap<(Origin, Epoch, (u32, u32)), Arc<Provenance>>);

fn high(stamp: Stamp, seq: u64) -> (u32, u32) {
    ((stamp.lamport.0 >> 32) as u32, (seq >> 32) as u32)
}

fn joined(high: u32, low: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}

impl Provenances {
    #[inline]
    pub(super) fn cell(&mut self, stamp: Stamp, seq: u64, content: Content, seen: Seen) -> Cell {
        if !seen.entries().is_empty() {
            return Cell::new(stamp, seq, content, seen);
        }
        if self.0.len() > SHARED_MAX {
            self.0.clear();
        }
        let shared = self.0.entry((stamp.origin, stamp.epoch, high(stamp, seq)));
        let shared =
            shared.or_insert_with(|| Cell::new(stamp, seq, Content::Tombstone, seen).provenance);
        Cell::of(stamp, seq, content, Arc::clone(shared))
    }
}

impl Cell {
    /// A version that is not kept anywhere yet.
    pub(super) fn new(stamp: Stamp, seq: u64, content: Content, seen: Seen) -> Self {
        Self::beside(None, (stamp, seq), content, (seen, Seen::default()))
    }

    /// A version with what it has `seen` and what is `known` beyond. It shares the provenance of `other` if it can.
    #[inline]
    pub(super) fn beside(
        other: Option<&Self>,
        (stamp, seq): (Stamp, u64),
        content: Content,
        (seen, known): (Seen, Seen),
    ) -> Self {
        let own = Provenance {
            origin: stamp.origin,
            epoch: stamp.epoch,
            high: high(stamp, seq),
            seen,
            known,
        };
        let shared = other.map(|other| &other.provenance).filter(|other| ***other == own).cloned();
        Self::of(stamp, seq, content, shared.unwrap_or_else(|| Arc::new(own)))
    }

    fn of(stamp: Stamp, seq: u64, content: Content, provenance: Arc<Provenance>) -> Self {
        Self { low: (stamp.lamport.0 as u32, seq as u32), content, provenance }
    }

    /// Whether `new` is a later version by the same writer, and neither knows of another's.
    #[inline]
    pub(super) fn is_followed_by(&self, new: &NewCell) -> bool {
        let Provenance { origin, epoch, high: own, seen, known } = &*self.provenance;
        (*origin, *epoch, *own) == (new.stamp.origin, new.stamp.epoch, high(new.stamp, new.seq))
            && [seen, known, &new.seen].iter().all(|it| it.entries().is_empty())
            && self.stamp() < new.stamp
            && self.seq() < new.seq
    }

    /// That later version.
    #[inline]
    pub(super) fn followed_by(&self, new: &NewCell) -> Self {
        Self::of(new.stamp, new.seq, new.content.clone(), Arc::clone(&self.provenance))
    }

    /// Keeps the value in the memory of a former one, if that fits and is unshared. The allocator then gets back the block
    /// that it has just handed out, and its next one is still in the cache.
    #[inline]
    pub(super) fn move_into(&mut self, former: Content) {
        if let (Content::Value(own), Content::Value(mut former)) = (&mut self.content, former)
            && own.len() == former.len()
            && let Some(bytes) = Arc::get_mut(&mut former)
        {
            bytes.copy_from_slice(own);
            *own = former;
        }
    }

    fn seq(&self) -> u64 {
        joined(self.provenance.high.1, self.low.1)
    }

    fn origin(&self) -> Origin {
        self.provenance.origin
    }

    pub(super) fn stamp(&self) -> Stamp {
        Stamp {
            epoch: self.provenance.epoch,
            lamport: Lamport(joined(self.provenance.high.0, self.low.0)),
            origin: self.origin(),
        }
    }

    pub(super) fn dot(&self) -> Dot {
        Dot { origin: self.origin(), seq: self.seq() }
    }

    /// What its writer had seen.
    pub(super) fn seen(&self) -> &Seen {
        &self.provenance.seen
    }

    /// What this node has merged beyond that.
    pub(super) fn known(&self) -> &Seen {
        &self.provenance.known
    }

    /// Adds to [`Cell::known`].
    pub(super) fn learn(&mut self, known: &Seen) {
        Arc::make_mut(&mut self.provenance).known.merge(known);
    }

    /// Whether it has a value.
    pub(super) fn shows(&self) -> bool {
        self.content.value().is_some()
    }

    /// [`Brief::version`].
    #[inline]
    pub(super) fn version(&self) -> u64 {
        self.brief().version()
    }

    #[inline]
    pub(super) fn brief(&self) -> Brief<'_> {
        Brief { stamp: self.stamp(), seq: self.seq(), value: self.content.value() }
    }

    /// [`Cell::seen`] and [`Cell::known`].
    pub(super) fn context(&self) -> [&Seen; 2] {
        [self.seen(), self.known()]
    }

    /// The stamp that the whole key's must be above to cover this cell.
    pub(super) fn floor(&self, of_role: Role) -> Stamp {
        role::floor(of_role, self.stamp(), &self.content)
    }

    /// If this version [prevails](Self::prevails) or is the same, the result for `new`. `None` means that `new` wins.
    pub(super) fn stays(
        &mut self,
        new: &Self,
        of_role: Role,
        field: &[u8],
        witness: &Witness,
    ) -> Option<Merged> {
        if self.stamp() == new.stamp() {
            return Some(Merged::Known);
        }
        self.prevails(new, of_role, field).then(|| {
            let concurrent_with = self.absorb_loser(new, witness);
            let is_loss = !matches!(of_role, Role::Set | Role::End);
            Merged::Lost { concurrent_with: concurrent_with.filter(|_| is_loss) }
        })
    }

    /// Whether this version of a cell wins over `other`: the higher stamp does. Only a set's member differs, where an add
    /// survives a removal that had not seen it.
    pub(super) fn prevails(&self, other: &Self, of_role: Role, field: &[u8]) -> bool {
        let owner = match of_role {
            Role::Set => role::member(field).map(|(_, owner)| owner),
            _ => None,
        };
        match owner {
            None => self.stamp() > other.stamp(),
            Some(owner) => self.rank(owner) > other.rank(owner),
        }
    }

    /// The order of the versions of a member of a set that `owner` added.
    fn rank(&self, owner: Origin) -> (u64, bool, Stamp) {
        (self.latest_of(owner), !self.shows(), self.stamp())
    }

    /// The number of the latest dot of `owner` that this version is or has seen.
    pub(super) fn latest_of(&self, owner: Origin) -> u64 {
        match self.origin() == owner {
            true => self.seq(),
            false => self.seen().iter().find(|dot| dot.origin == owner).map_or(0, |dot| dot.seq),
        }
    }

    /// Whether the writer of this version had seen `other`. It had seen all of earlier epochs, unless `other` `is_late`.
    fn has_seen(&self, other: &Self, is_late: impl FnOnce() -> bool) -> bool {
        self.origin() == other.origin()
            || self.provenance.epoch > other.provenance.epoch && !is_late()
            || self.seen().contains(other.dot())
    }

    /// `other` as a loser, unless the writer of this version had seen it.
    #[inline]
    pub(super) fn unseen(&self, other: &Self, late: Option<&VersionVector>) -> Option<Loser> {
        let loser =
            || Loser { stamp: other.stamp(), dot: other.dot(), is_deletion: !other.shows() };
        let is_late = || late.is_some_and(|late| late.contains(other.dot()));
        (!self.has_seen(other, is_late)).then(loser)
    }

    /// Remembers that this node has seen `other`, which is not what the cell holds.
    pub(super) fn absorb(&mut self, other: &Self) {
        let is_news = |dot: &Dot| dot.origin != self.origin() && !self.seen().contains(*dot);
        let (dot, earlier) =
            (other.dot(), other.seen().entries().iter().chain(other.known().entries()));
        if !is_news(&dot) && !earlier.into_iter().any(is_news) {
            return;
        }
        let own = self.dot();
        let Provenance { seen, known, .. } = Arc::make_mut(&mut self.provenance);
        known.insert(dot);
        known.merge(other.seen());
        known.merge(other.known());
        known.forget(own, seen);
    }

    /// Takes note of a smaller version; the stamp of this one if neither writer had seen the other.
    pub(super) fn absorb_loser(&mut self, loser: &Self, witness: &Witness) -> Option<Stamp> {
        let concurrent = !self.has_seen(loser, || witness.has_missed(self, loser));
        self.absorb(loser);
        concurrent.then(|| self.stamp())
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
                let (lamport, seq, origin) = (Lamport(joined(high, low)), joined(seq_high, seq_low), Origin(origin));
                let stamp = Stamp { epoch: Epoch(low % 2), lamport, origin };
                let cell = provenances.cell(stamp, seq, Content::Tombstone, Seen::default());
                prop_assert_eq!((cell.stamp(), cell.dot()), (stamp, Dot { origin, seq }));
            }
        }
    }
}
