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
//!
//! An operator can apply the others: see `command::adopt`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, RangeInclusive};
use std::time::Duration;

use super::log::Log;
use super::{StrongEvent, Word};
use crate::protocol::command::operation::Mode;
use crate::protocol::gossip::Peers;
use crate::protocol::lifecycle::rebuild::Fate;
use crate::protocol::model::cell::{CellWrite, Key};
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::orphan::Orphan;
use crate::protocol::wire::record::Append;
use crate::protocol::wire::standing::Standing;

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

const DOT_MIN: Dot = Dot { origin: Origin(0), seq: 0 };
const DOT_MAX: Dot = Dot { origin: Origin(u64::MAX), seq: u64::MAX };

/// The orphans that this member keeps.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    kept: BTreeMap<Dot, Orphan>,
    /// What these come to in records.
    bytes: usize,
    /// Of each write, the last orphan that was not made.
    of_write: BTreeMap<Stamp, Dot>,
    /// All orphans that were not made, by key.
    of_key: BTreeSet<(Key, Dot)>,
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
            self.of_key.insert((orphan.cell.key.clone(), orphan.dot));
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
        // Only a key's sole orphan can be open, so one of them is enough.
        let of_key = self.of_key.range(all_of(&orphan.cell.key)).next().map(|(_, dot)| dot);
        let beside = [self.of_write.get(&orphan.stamp), of_key];
        let beside = beside.into_iter().flatten();
        beside.fold(false, |_, other| {
            self.open.remove(other);
            true
        })
    }

    pub(crate) fn count(&self) -> usize {
        self.kept.len()
    }

    /// How many have not been applied.
    pub(crate) fn unapplied(&self) -> usize {
        self.of_key.len()
    }

    /// The first key behind `after` that has unapplied orphans, and those orphans.
    pub(crate) fn next_key<'a>(
        &'a self,
        after: Option<&Key>,
    ) -> Option<(&'a Key, impl Iterator<Item = &'a Orphan> + Clone + use<'a>)> {
        let from = after.map_or(Bound::Unbounded, |key| Bound::Excluded((key.clone(), DOT_MAX)));
        let (key, _) = self.of_key.range((from, Bound::Unbounded)).next()?;
        Some((key, self.of_key.range(all_of(key)).filter_map(|(_, dot)| self.kept.get(dot))))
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

    /// The orphans that this member keeps, in the order of their dots.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Orphan> {
        self.kept.values()
    }

    /// The same from one dot on.
    pub(crate) fn iter_from(&self, from: Dot) -> impl Iterator<Item = &Orphan> {
        self.kept.range(from..).map(|(_, orphan)| orphan)
    }

    /// About how many bytes the orphans take in a snapshot.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps writes that do not count, and tells of all of them at once.
    pub(crate) fn keep_all(
        &mut self,
        state: &mut Replicated,
        left_out: Vec<(Stamp, Dot, CellWrite)>,
        output: &mut Output,
    ) {
        let before = self.count();
        for (stamp, dot, cell) in left_out {
            // A start in the middle of this finds some of them kept already.
            if !self.kept.contains_key(&dot) {
                let orphan = Orphan { stamp, dot, cell, adopted: false };
                record_orphan(state, &orphan, output);
                self.keep(orphan);
                state.charge_orphans(self.memory_bytes());
            }
        }
        let count = self.count() - before;
        state.counters_mut().orphans += count as u64;
        if count > 0 {
            output.tell_strong(StrongEvent::Orphaned { count });
        }
    }

    /// Forgets the orphans if there are exactly `count`, and returns whether there were.
    pub(crate) fn dismiss_all(
        &mut self,
        state: &mut Replicated,
        count: usize,
        output: &mut Output,
    ) -> bool {
        let are_all = self.count() == count;
        if are_all && count > 0 {
            self.dismiss();
            state.charge_orphans(0);
            if state.keeps_records() {
                output.append.dismissed();
            }
        }
        are_all
    }

    /// Records orphans for a snapshot, about `bytes_max` bytes of them, from one on; answers where to go on,
    /// or `None` at the end. What is kept or decided between two calls is in the records that the shard
    /// appends, and those are to be applied after these.
    pub(crate) fn export(&self, from: Dot, bytes_max: usize, append: &mut Append) -> Option<Dot> {
        let mut bytes = 0;
        for orphan in self.iter_from(from) {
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
    pub(crate) fn fate(
        state: &Replicated,
        standing: &Standing,
        stamp: Stamp,
        dot: Dot,
        is_last: bool,
    ) -> Fate {
        let ledger = &standing.ledger;
        match &ledger.opened {
            None => Fate::Anew,
            Some(_)
                if !(ledger.admits(stamp, dot) || is_last && ledger.admits_held(stamp, dot)) =>
            {
                Fate::Orphan
            }
            Some(opened) if ledger.mode() == Mode::Eventual && stamp.epoch > opened.epoch => {
                Fate::Anew
            }
            // Who was the only voter had it from the log, which nobody else may have. In strong mode it stays as
            // it is, since nobody makes writes of its own.
            Some(_) if is_last && ledger.mode() == Mode::Strong => Fate::Stays,
            Some(_) if is_last => Fate::Anew,
            // The only voter may have lost it.
            Some(_) if ledger.seats.len() == 1 && !state.vector().contains(dot) => Fate::Orphan,
            // The log has it, or had it and has replaced it.
            Some(_) => Fate::Dropped,
        }
    }

    /// Some orphans that the log may make. What shows nothing here does not do so anywhere, if nothing is missing
    /// of what the epoch began with; and what comes later their writers have not seen.
    fn next_to_offer(&mut self, state: &Replicated, standing: &Standing) -> Vec<Orphan> {
        let opened = standing.ledger.opened.as_ref();
        let has_base = opened.is_some_and(|opened| state.vector().spans(&opened.base.0));
        let reader = state.store().reader();
        self.next(|key| has_base && !reader.remains(key))
    }

    /// Proposes the orphans that a member offers, and answers for those that are decided.
    pub(crate) fn receive_offer(
        &mut self,
        state: &mut Replicated,
        log: &mut Log,
        now: Time,
        peer: NodeId,
        orphans: Vec<Orphan>,
        output: &mut Output,
    ) {
        let mut decided = Vec::new();
        for orphan in orphans.into_iter().take(OFFERED_MAX) {
            let dot = orphan.dot;
            if let Some(adopted) = self.verdicts.get(&dot) {
                decided.push((dot, *adopted));
                continue;
            }
            if self.offers.len() >= VERDICTS_MAX {
                self.offers.pop_front();
            }
            self.offers.push_back((dot, peer));
            log.propose_entry(now, &orphan.into_entry());
        }
        if !decided.is_empty() {
            log.say(state, peer, Word::Decided { orphans: decided }, output);
        }
    }

    /// A voter says what the log has decided of orphans.
    pub(crate) fn receive_decided(
        &mut self,
        state: &Replicated,
        standing: &Standing,
        peer: NodeId,
        decided: Vec<(Dot, bool)>,
        output: &mut Output,
    ) {
        if standing.ledger.seat_of(peer).is_some() {
            for (dot, adopted) in decided {
                self.close(state, dot, adopted, output);
            }
        }
    }

    /// The log has decided of an orphan, which may be another member's.
    pub(crate) fn note_decided(
        &mut self,
        state: &mut Replicated,
        log: &mut Log,
        dot: Dot,
        adopted: bool,
        output: &mut Output,
    ) {
        self.decide(dot, adopted);
        // What it decided first holds.
        let adopted = self.verdicts.get(&dot).copied().unwrap_or(adopted);
        let (of_it, others) = self.offers.drain(..).partition(|(offered, _)| *offered == dot);
        self.offers = others;
        let askers: BTreeSet<NodeId> =
            VecDeque::into_iter(of_it).map(|(_, peer): (Dot, NodeId)| peer).collect();
        for peer in askers {
            log.say(state, peer, Word::Decided { orphans: vec![(dot, adopted)] }, output);
        }
        self.close(state, dot, adopted, output);
    }

    /// Stops offering an orphan that this member may keep, and records it if it was applied.
    pub(crate) fn close(
        &mut self,
        state: &Replicated,
        dot: Dot,
        adopted: bool,
        output: &mut Output,
    ) {
        self.open.remove(&dot);
        let orphan = self.kept.get_mut(&dot);
        if let Some(orphan) = orphan.filter(|orphan| adopted && !orphan.adopted) {
            orphan.adopted = true;
            let orphan = orphan.clone();
            self.of_write.remove(&orphan.stamp);
            self.of_key.remove(&(orphan.cell.key.clone(), dot));
            record_orphan(state, &orphan, output);
        }
    }

    /// Whether it is time to offer some. If so, the interval starts anew.
    pub(crate) fn begin_offer(&mut self, now: Time) -> bool {
        let is_due = self.waits() && self.offered.is_none_or(|at| now.since(at) >= OFFER_INTERVAL);
        if is_due {
            self.offered = Some(now);
        }
        is_due
    }

    /// Offers some to the log.
    pub(crate) fn propose(
        &mut self,
        state: &Replicated,
        peers: &Peers,
        standing: &Standing,
        log: &mut Log,
        now: Time,
    ) {
        if log.has_quorum(state, peers, standing) {
            for orphan in self.next_to_offer(state, standing) {
                log.propose_entry(now, &orphan.into_entry());
            }
        }
    }

    /// Offers some to a voter.
    pub(crate) fn offer(
        &mut self,
        state: &mut Replicated,
        standing: &Standing,
        log: &mut Log,
        voter: NodeId,
        output: &mut Output,
    ) {
        let orphans = self.next_to_offer(state, standing);
        if !orphans.is_empty() {
            log.say(state, voter, Word::Offer { orphans }, output);
        }
    }
}

impl Orphans {
    /// About how much memory the kept orphans take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + ORPHAN_MEMORY_EXTRA * self.kept.len()
    }
}

/// The range of one key in `Orphans::of_key`.
fn all_of(key: &Key) -> RangeInclusive<(Key, Dot)> {
    (key.clone(), DOT_MIN)..=(key.clone(), DOT_MAX)
}

/// Records an orphan. There may be very many at once, which need not be durable together.
fn record_orphan(state: &Replicated, orphan: &Orphan, output: &mut Output) {
    if state.keeps_records() {
        output.append.go_on();
        output.append.orphan(orphan);
        output.append.settle();
    }
}
