//! Orphans: writes of an eventual epoch that were not known to the others when a strong one began.
//!
//! They were acknowledged by a member that was left out of the switch by name; or a member had put them away
//! when the only voter lost what it knew (`succession`). They never count by
//! themselves: a client may have read that they are not there. A member that has some puts them away
//! when it learns of the epoch, and keeps all of them until somebody who has looked after them dismisses them. How
//! many there are has no bound of its own: they take the room that they had in the store, and count towards the limit
//! of memory, so that clients' writes are refused before they take more than there is.
//!
//! It offers those that are whole values by themselves to the log, through a voter if it is none, some at a time until
//! it knows of each what the log has decided: the log makes the write if its writer had seen all that the key shows
//! now. That nothing shows does not suffice: it may have been deleted, of which voters may remember nothing. Whoever
//! holds all that the epoch began with sees that by itself, and offers none of these: most orphans are new keys, and
//! the others would wait for them.
//!
//! What belongs together is made together or not at all. So none is offered that was written with others at
//! once, or of a key of which there is another: a lock would lose its deadline, and a hash that was written
//! anew would be empty.
//!
//! An orphan that is offered again, since the answer was lost, is not made again: its key shows by now what
//! its writer had not seen, the orphan's own value.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use super::{Posture, StrongEvent, Word};
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::rebuild::Fate;
use crate::protocol::model::cell::{CellWrite, Key};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::orphan::Orphan;
use crate::protocol::wire::record::Append;

/// About what it takes in memory beyond that, with what finds those that belong together.
const ORPHAN_MEMORY_EXTRA: usize = 340;

/// How often orphans are offered.
const OFFER_INTERVAL: Duration = Duration::from_secs(1);

/// How many are offered at a time, and about how many bytes of them: it is not urgent, and what clients ask
/// now goes through the same log.
const OFFERED_MAX: usize = 64;
const OFFERED_BYTES_MAX: usize = 1 << 20;

/// How many are looked at for that: some milliseconds.
const LOOKED_AT_MAX: usize = 16_384;

/// Of how many orphans a voter remembers what the log has decided, and who has offered it: many times what
/// one member offers until it has its answers.
const VERDICTS_MAX: usize = 4_096;

/// The orphans that this member keeps.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    kept: BTreeMap<Dot, Orphan>,
    /// What these come to in records.
    bytes: usize,
    /// Of each write, and of each key, the last orphan that was not made.
    of_write: BTreeMap<Stamp, Dot>,
    of_key: BTreeMap<Key, Dot>,
    /// Of which the log is still to decide.
    open: BTreeSet<Dot>,
    /// When some were offered, and which was the last.
    offered: Option<Time>,
    last: Option<Dot>,
    /// At a voter: who has offered which.
    offers: VecDeque<(Dot, NodeId)>,
    /// At a voter: which the log has made, and which not, of late.
    verdicts: BTreeMap<Dot, bool>,
    verdicts_in_order: VecDeque<Dot>,
}

impl Orphans {
    pub(crate) fn of(kept: BTreeMap<Dot, Orphan>) -> Self {
        let mut orphans = Self::default();
        kept.into_values().for_each(|orphan| orphans.keep(orphan));
        orphans
    }

    /// Keeps one, and is to offer it if the log could make it.
    fn keep(&mut self, orphan: Orphan) {
        if !orphan.adopted {
            let is_alone = !self.part(&orphan);
            self.of_write.insert(orphan.stamp, orphan.dot);
            self.of_key.insert(orphan.cell.key.clone(), orphan.dot);
            if is_alone && orphan.may_be_made() {
                self.open.insert(orphan.dot);
            }
        }
        self.bytes += orphan.bytes();
        self.kept.insert(orphan.dot, orphan);
    }

    /// Forgets all that are kept. What the log has decided of those of other members stays.
    fn dismiss(&mut self) {
        self.kept.clear();
        self.bytes = 0;
        self.of_write.clear();
        self.of_key.clear();
        self.open.clear();
    }

    /// Offers nothing that belongs together with this one; whether there is anything.
    fn part(&mut self, orphan: &Orphan) -> bool {
        let beside = [self.of_write.get(&orphan.stamp), self.of_key.get(&orphan.cell.key)];
        let beside = beside.into_iter().flatten();
        beside.fold(false, |_, other| {
            self.open.remove(other);
            true
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.kept.len()
    }

    /// Whether any is still to be offered.
    pub(crate) fn waits(&self) -> bool {
        !self.open.is_empty()
    }

    /// Some that are still to be offered, in turn. Those of keys for which there is no hope are not, from now on.
    fn next(&mut self, is_hopeless: impl Fn(&Key) -> bool) -> Vec<Orphan> {
        let later = match self.last {
            Some(last) => self.open.range((Bound::Excluded(last), Bound::Unbounded)),
            None => self.open.range(..),
        };
        let earlier = self.last.map(|last| self.open.range(..=last));
        let turn = later.chain(earlier.into_iter().flatten());
        let (mut some, mut hopeless, mut bytes) = (Vec::new(), Vec::new(), 0);
        for orphan in turn.take(LOOKED_AT_MAX).filter_map(|dot| self.kept.get(dot)) {
            if is_hopeless(&orphan.cell.key) {
                hopeless.push(orphan.dot);
                continue;
            }
            bytes += orphan.cell.bytes();
            if some.len() == OFFERED_MAX || bytes > OFFERED_BYTES_MAX && !some.is_empty() {
                break;
            }
            some.push(orphan.clone());
        }
        for dot in hopeless {
            self.open.remove(&dot);
        }
        self.last = some.last().map(|orphan| orphan.dot);
        some
    }

    /// Takes note of what the log has decided.
    fn decide(&mut self, dot: Dot, adopted: bool) {
        if self.verdicts.contains_key(&dot) {
            return;
        }
        self.verdicts.insert(dot, adopted);
        self.verdicts_in_order.push_back(dot);
        if self.verdicts_in_order.len() > VERDICTS_MAX
            && let Some(oldest) = self.verdicts_in_order.pop_front()
        {
            self.verdicts.remove(&oldest);
        }
    }
}

impl Shard {
    /// The orphans that this member keeps, in the order of their dots.
    pub fn orphans(&self) -> impl Iterator<Item = &Orphan> {
        self.strong.orphans.kept.values()
    }

    /// The same from one dot on.
    pub fn orphans_from(&self, from: Dot) -> impl Iterator<Item = &Orphan> {
        self.strong.orphans.kept.range(from..).map(|(_, orphan)| orphan)
    }

    /// About how many bytes the orphans take in a snapshot.
    pub fn orphan_bytes(&self) -> usize {
        self.strong.orphans.bytes
    }

    /// About how much memory the cells and the orphans take.
    pub fn memory_bytes(&self) -> usize {
        self.state.memory_bytes()
    }

    /// Keeps writes that do not count, and tells of all of them at once.
    pub(crate) fn keep_orphans(
        &mut self,
        left_out: Vec<(Stamp, Dot, CellWrite)>,
        output: &mut Output,
    ) {
        let before = self.strong.orphans.count();
        for (stamp, dot, cell) in left_out {
            // A start in the middle of this finds some of them kept already.
            if !self.strong.orphans.kept.contains_key(&dot) {
                let orphan = Orphan { stamp, dot, cell, adopted: false };
                self.record_orphan(&orphan, output);
                self.strong.orphans.keep(orphan);
                self.state.orphan_bytes = self.strong.orphans.memory_bytes();
            }
        }
        let count = self.strong.orphans.count() - before;
        self.state.counters.orphans += count as u64;
        if count > 0 {
            self.tell_strong(StrongEvent::Orphaned { count }, output);
        }
    }

    /// Forgets the orphans, as somebody has looked after so many; says whether it did, as more may have come since. Of
    /// those that were offered the log may still make some.
    pub fn dismiss_orphans(&mut self, count: usize, output: &mut Output) -> bool {
        let are_all = self.strong.orphans.count() == count;
        if are_all && count > 0 {
            self.strong.orphans.dismiss();
            self.state.orphan_bytes = 0;
            if self.state.keeps_records() {
                output.append.dismissed();
            }
        }
        output.wake = self.next_wake();
        are_all
    }

    /// Records an orphan. There may be very many at once, which need not be durable together.
    fn record_orphan(&self, orphan: &Orphan, output: &mut Output) {
        if self.state.keeps_records() {
            output.append.go_on();
            output.append.orphan(orphan);
            output.append.settle();
        }
    }

    /// Records orphans for a snapshot, about `bytes_max` bytes of them, from one on; answers where to go on,
    /// or `None` at the end. What is kept or decided between two calls is in the records that the shard
    /// appends, and those are to be applied after these.
    pub fn export_orphans(&self, from: Dot, bytes_max: usize, append: &mut Append) -> Option<Dot> {
        let mut bytes = 0;
        for orphan in self.orphans_from(from) {
            if bytes >= bytes_max {
                return Some(orphan.dot);
            }
            bytes += orphan.cell.bytes();
            append.orphan(orphan);
            append.settle();
        }
        None
    }

    /// What becomes of a write that this node has put away; `is_last`: it was the only voter for certain.
    pub(crate) fn fate(&self, stamp: Stamp, dot: Dot, is_last: bool) -> Fate {
        let ledger = self.strong.ledger();
        match &ledger.opened {
            None => Fate::Anew,
            Some(_) if !ledger.admits(stamp, dot) => Fate::Orphan,
            Some(opened) if ledger.mode() == Mode::Eventual && stamp.epoch > opened.epoch => {
                Fate::Anew
            }
            // Who was the only voter had it from the log, which nobody else may have. In strong mode it stays as
            // it is, since nobody makes writes of its own.
            Some(_) if is_last && ledger.mode() == Mode::Strong => Fate::Stays,
            Some(_) if is_last => Fate::Anew,
            // The only voter may have lost it.
            Some(_) if ledger.seats.len() == 1 && !self.state.vector.contains(dot) => Fate::Orphan,
            // The log has it, or had it and has replaced it.
            Some(_) => Fate::Dropped,
        }
    }

    /// Offers orphans to the log, or to a voter.
    pub(crate) fn look_at_orphans(&mut self, now: Time, output: &mut Output) {
        let posture = self.posture();
        let orphans = &mut self.strong.orphans;
        let due = orphans.offered.is_none_or(|at| now.since(at) >= OFFER_INTERVAL);
        if !orphans.waits() || !due || !matches!(posture, Posture::Log | Posture::Forward) {
            return;
        }
        orphans.offered = Some(now);
        if posture == Posture::Log {
            if self.has_quorum() {
                for orphan in self.orphans_to_offer() {
                    self.strong.log.propose_entry(now, &orphan.into_entry());
                }
            }
            return;
        }
        if let Some(voter) = self.voter_for_requests() {
            let orphans = self.orphans_to_offer();
            if !orphans.is_empty() {
                self.say(voter, Word::Offer { orphans }, output);
            }
        }
    }

    /// Some orphans that the log may make. What shows nothing here does not do so anywhere, if nothing is missing
    /// of what the epoch began with; and what comes later their writers have not seen.
    fn orphans_to_offer(&mut self) -> Vec<Orphan> {
        let opened = self.strong.standing.ledger.opened.as_ref();
        let has_base = opened.is_some_and(|opened| self.state.vector.covers(&opened.base.0));
        let reader = self.state.store.reader();
        self.strong.orphans.next(|key| has_base && !reader.remains(key))
    }

    /// A member that does not vote offers orphans.
    pub(crate) fn receive_offer(
        &mut self,
        now: Time,
        peer: NodeId,
        orphans: Vec<Orphan>,
        output: &mut Output,
    ) {
        if self.posture() != Posture::Log || self.roster.active(peer).is_none() {
            return;
        }
        let mut decided = Vec::new();
        for orphan in orphans.into_iter().take(OFFERED_MAX) {
            let dot = orphan.dot;
            let known = &mut self.strong.orphans;
            if let Some(adopted) = known.verdicts.get(&dot) {
                decided.push((dot, *adopted));
                continue;
            }
            if known.offers.len() >= VERDICTS_MAX {
                known.offers.pop_front();
            }
            known.offers.push_back((dot, peer));
            self.strong.log.propose_entry(now, &orphan.into_entry());
        }
        if !decided.is_empty() {
            self.say(peer, Word::Decided { orphans: decided }, output);
        }
    }

    /// A voter says what the log has decided of orphans.
    pub(crate) fn receive_decided(
        &mut self,
        peer: NodeId,
        decided: Vec<(Dot, bool)>,
        output: &mut Output,
    ) {
        if self.strong.ledger().seat_of(peer).is_some() {
            for (dot, adopted) in decided {
                self.close_orphan(dot, adopted, output);
            }
        }
    }

    /// The log has decided of an orphan, which may be another member's.
    pub(crate) fn orphan_decided(&mut self, dot: Dot, adopted: bool, output: &mut Output) {
        let orphans = &mut self.strong.orphans;
        orphans.decide(dot, adopted);
        // What it decided first holds.
        let adopted = orphans.verdicts.get(&dot).copied().unwrap_or(adopted);
        let (of_it, others) = orphans.offers.drain(..).partition(|(offered, _)| *offered == dot);
        orphans.offers = others;
        let askers: BTreeSet<NodeId> =
            VecDeque::into_iter(of_it).map(|(_, peer): (Dot, NodeId)| peer).collect();
        for peer in askers {
            self.say(peer, Word::Decided { orphans: vec![(dot, adopted)] }, output);
        }
        self.close_orphan(dot, adopted, output);
    }

    /// The log has decided of an orphan that this member may keep.
    fn close_orphan(&mut self, dot: Dot, adopted: bool, output: &mut Output) {
        let orphans = &mut self.strong.orphans;
        orphans.open.remove(&dot);
        let orphan = orphans.kept.get_mut(&dot);
        if let Some(orphan) = orphan.filter(|orphan| adopted && !orphan.adopted) {
            orphan.adopted = true;
            let orphan = orphan.clone();
            orphans.of_write.remove(&orphan.stamp);
            orphans.of_key.remove(&orphan.cell.key);
            self.record_orphan(&orphan, output);
        }
    }
}

impl Orphans {
    /// About how much memory the kept orphans take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + ORPHAN_MEMORY_EXTRA * self.kept.len()
    }
}
