//! How a voter that lacks part of the log goes on from another voter's state.
//!
//! Such a voter does not *follow*: it takes the log's writes from anybody, as members do that do not
//! vote. Once it lacks little, another voter sends it the rest in one piece, with the ledger and the
//! state of the log of the same instant. From then on it holds exactly what that voter held there, and
//! follows again.
//!
//! Where no voter follows any more nobody can send that, as when all of them have begun anew at once. Who
//! then holds exactly what the log had written by the slot to which its ledger has come, and waits in vain,
//! goes on from there by itself, and helps the others.
//!
//! What must stay true:
//! - while it does not follow it applies nothing and answers nothing;
//! - what it holds of the log must not be more than what it is sent: it would be ahead of the slot from
//!   which it goes on. So nobody who has less answers;
//! - a voter that follows drops the log's writes that others send, and does not take their word for
//!   holding any.

use std::time::Duration;

use super::{LOOK_INTERVAL, StrongEvent, Word};
use crate::protocol::gossip::delta::{Captured, Chunk, Outgoing};
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Epoch};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Distrust;
use crate::protocol::wire::ledger::Ledger;
use crate::protocol::wire::message::{ExchangeId, RoundId};
use crate::protocol::wire::word::Install;

/// The most bytes of cells that are sent along with a voter's state: what is more goes ahead of it by
/// rounds.
const REST_BYTES_MAX: usize = 4 << 20;

/// How long a voter waits for another's state before it looks whether its own will do.
const STATE_PATIENCE: Duration = Duration::from_secs(2);

impl Shard {
    /// The origin of the present epoch's log, if there is one or was one last.
    pub(crate) fn log_now(&self) -> Option<Origin> {
        self.strong.ledger().opened.as_ref().map(|opened| opened.origin)
    }

    /// This voter cannot apply what comes next: it has to go on from another's state.
    pub(crate) fn stop_following(&mut self, output: &mut Output) {
        if !std::mem::take(&mut self.strong.standing.following) {
            return;
        }
        self.strong.log.changed = true;
        self.record_standing(output);
        self.tell_strong(StrongEvent::Lagging, output);
    }

    /// Takes out of what a peer sends what does not count in this epoch, and what a voter takes from the
    /// log only.
    pub(crate) fn sift(&self, writes: &mut Vec<Write>) {
        let ledger = self.strong.ledger();
        if ledger.opened.is_none() {
            return;
        }
        let log = self.log_now().filter(|_| self.is_bound());
        let counts = |write: &Write| {
            let is_own = || write.cells.iter().all(|cell| cell.key.is_reserved());
            ledger.admits(write.stamp, write.dot()) || is_own()
        };
        writes.retain(|write| Some(write.stamp.origin) != log && counts(write));
    }

    /// Takes out of a peer's vector what a voter knows from the log only.
    pub(crate) fn sift_captured(&mut self, captured: &mut Captured) {
        if self.is_bound()
            && let Some(log) = self.log_now()
        {
            let held = |vector: &VersionVector| vector.origin(log).map_or(0, |it| it.last());
            if held(&captured.vector) > held(&self.state.vector) {
                self.hear_of_slots(self.strong.ledger().slot + 1);
            }
            captured.vector.forget(log);
        }
    }

    /// Asks for another voter's state, if this one needs it.
    pub(crate) fn look_for_state(&mut self, now: Time, output: &mut Output) {
        let standing = &self.strong.standing;
        let holds_more = standing.left_out || self.state.is_resyncing;
        // Without a seat the log would tell it nothing more, and it would take itself for up to date.
        let sits = standing.sits(&standing.ledger);
        if self.strong.log.group.is_none() || standing.following || holds_more || !sits {
            self.strong.log.lags_since = None;
            return;
        }
        if standing.ledger.opened.is_none() && standing.ledger.slot == 0 && self.is_alone_in_group()
        {
            return;
        }
        let since = *self.strong.log.lags_since.get_or_insert(now);
        let patience = STATE_PATIENCE + self.gossip.peers().slack.times(2, now);
        if now.since(since) >= patience && self.holds_its_slot() {
            self.strong.log.lags_since = None;
            self.follow_again(output);
            return self.go_on_following(now, output);
        }
        let others = self.strong.ledger().seats.values().copied();
        let others: Vec<_> = others
            .filter(|node| *node != self.state.config.node)
            .filter(|node| {
                self.gossip.peers().live(*node).is_some_and(|it| it.takes && !it.filling)
            })
            .collect();
        let Some(donor) = self.state.rng.choice(others) else { return };
        let waits = self.gossip.is_receiving_from(donor);
        let asked = self.strong.log.asked_state.is_some_and(|at| now.since(at) < LOOK_INTERVAL);
        if asked {
            return;
        }
        self.strong.log.asked_state = Some(now);
        if !waits {
            self.gossip.open_round(&mut self.state, now, donor, output);
        }
        let held = super::Digest(self.state.vector.to_send());
        self.say(donor, Word::Catch { held }, output);
    }

    /// Whether the cells are what the log and its base had made of them by the slot that the ledger names, and
    /// the slots after it are at hand or still to come.
    fn holds_its_slot(&self) -> bool {
        let Ledger { opened, slot, .. } = self.strong.ledger();
        let is_exact = opened.as_ref().is_none_or(|opened| {
            let log = self.state.vector.origin(opened.origin);
            let held = log.map_or((0, 0), |log| (log.dense(), log.last()));
            // A ledger that names no slot is one whose slots were forgotten.
            let is_known = *slot > 0;
            is_known
                && held == (opened.count, opened.count)
                && self.state.vector.covers(&opened.base.0)
        });
        is_exact && self.can_go_on_at(*slot)
    }

    /// Whether the log brings `slot` next, or has brought it.
    fn can_go_on_at(&self, slot: u64) -> bool {
        let decided = self.strong.log.group.as_ref().map(|group| group.decided());
        let next = self.strong.log.pending.iter().map(|(slot, _)| *slot).find(|it| *it >= slot);
        decided.is_some_and(|decided| decided <= slot) || next == Some(slot)
    }

    /// Follows from now on, from the slot that the ledger names.
    fn follow_again(&mut self, output: &mut Output) {
        self.strong.standing.following = true;
        self.strong.standing.see_own_seat();
        // What they were to hear of may be among the slots that are passed over.
        self.strong.switch.ask_anew();
        self.strong.log.ready = false;
        self.record_standing(output);
        let slot = self.strong.ledger().slot;
        self.tell_strong(StrongEvent::CaughtUp { slot }, output);
    }

    /// Applies what has been decided meanwhile.
    fn go_on_following(&mut self, now: Time, output: &mut Output) {
        self.settle_ready();
        self.apply_pending(now, output);
        self.advance_log(now, output);
    }

    fn is_alone_in_group(&self) -> bool {
        self.strong.ledger().seats.values().all(|node| *node == self.state.config.node)
    }

    pub(crate) fn receive_catch(
        &mut self,
        peer: NodeId,
        epoch: Epoch,
        held: &VersionVector,
        output: &mut Output,
    ) {
        let gives = self.gossip.peers().live(peer).is_some_and(|link| link.gives);
        let ledger = self.strong.ledger();
        if !self.follows() || !gives || epoch != ledger.epoch || !self.strong.log.pending.is_empty()
        {
            return;
        }
        let Some(group) = &self.strong.log.group else { return };
        if group.decided() != ledger.slot {
            return;
        }
        let count_of = |vector: &VersionVector| {
            let log = self.log_now();
            log.and_then(|log| vector.origin(log)).map_or(0, |log| log.last())
        };
        if count_of(held) > count_of(&self.state.vector) {
            return;
        }
        let captured = Captured {
            vector: self.state.vector.to_send(),
            lamport: self.state.lamport,
            horizon: None,
        };
        let id = ExchangeId(0);
        let exchange = Outgoing::new(RoundId(0), id, captured.clone(), held, Time::START);
        let chunk = match exchange {
            Some(mut exchange) => exchange.next_chunk(&self.state.store, REST_BYTES_MAX),
            None => Some(Chunk {
                exchange: id,
                against: DigestHash::of(held),
                number: 0,
                writes: Vec::new(),
                load: None,
                captured: Some(captured),
            }),
        };
        // More than one part: rounds bring it nearer first.
        let Some(chunk) = chunk.filter(|chunk| chunk.captured.is_some()) else { return };
        let fingerprint = self.log_point().map(|(_, _, fingerprint)| fingerprint);
        let install = Install { ledger: ledger.clone(), core: group.core(), chunk, fingerprint };
        self.state.gave = true;
        self.say(peer, Word::Install(Box::new(install)), output);
    }

    pub(crate) fn receive_install(
        &mut self,
        now: Time,
        (peer, epoch): (NodeId, Epoch),
        install: Install,
        output: &mut Output,
    ) {
        let Install { ledger, core, chunk, fingerprint } = install;
        let standing = &self.strong.standing;
        let Chunk { writes, captured: Some(captured), .. } = chunk else { return };
        if self.strong.log.group.is_none()
            || standing.following
            || standing.left_out
            || self.state.is_resyncing
            || epoch != standing.ledger.epoch
            || ledger.epoch != epoch
            || ledger.slot < standing.ledger.slot
            || !standing.sits(&ledger)
        {
            return;
        }
        let log = ledger.opened.as_ref().map(|opened| (opened.origin, opened.count));
        let ahead = log.is_some_and(|(log, count)| {
            self.state.vector.origin(log).is_some_and(|held| held.last() > count)
        });
        if ahead || !self.can_go_on_at(ledger.slot) || self.state.judge_capture(&captured).is_err()
        {
            return;
        }
        output.append.hold();
        for write in writes {
            if self.state.judge(&write).is_err() {
                output.append.release();
                return;
            }
            self.state.lamport = self.state.lamport.max(write.stamp.lamport);
            self.merge(write, output);
        }
        if self.state.keeps_records() {
            output.append.held(&captured.vector.without(&self.state.vector));
        }
        self.state.vector.merge(&captured.vector);
        let holds = self.state.store.clients_fingerprint_at(ledger.wall);
        if fingerprint.is_some_and(|theirs| theirs != holds) {
            // One of the two has had other cells under the same dots all along. This one has not waited in vain, and
            // does not go on with what it has.
            self.strong.log.lags_since = None;
            output.append.release();
            return self.differ_from_voter(now, peer, output);
        }
        self.gossip.forget_difference(peer);
        let slot = ledger.slot;
        let count = log.map_or(0, |(_, count)| count);
        let whole = log.is_none_or(|(log, _)| {
            self.state.vector.origin(log).map_or(0, |held| held.dense()) == count
        });
        let taken = match &mut self.strong.log.group {
            Some(group) if whole => group.install(now, slot, core),
            _ => Err(super::group::Refused::Stopped),
        };
        if taken.is_ok() {
            self.strong.standing.ledger = ledger;
            self.follow_again(output);
        }
        output.append.release();
        if taken.is_ok() {
            self.go_on_following(now, output);
        }
    }

    /// Puts away cells that are not those of the voters, of which `voter` is one: nothing may be applied to them.
    pub(crate) fn begin_as_the_others(
        &mut self,
        now: Time,
        voter: Option<NodeId>,
        output: &mut Output,
    ) {
        self.rebuild(now, Distrust::Differs, output);
        if self.state.is_resyncing {
            voter.into_iter().for_each(|voter| self.resync.prefer(voter, 0));
            // What differed from the cells that were here says nothing of those to come.
            self.gossip.give_up_repair();
        }
    }

    /// Looks whether all that happened before the present epoch is here by now.
    pub(crate) fn settle_ready(&mut self) {
        if !self.strong.log.ready {
            self.strong.log.ready = self.strong.standing.ledger.is_ready(&self.state.vector);
        }
    }

    /// Begins anew if what is here does not all count, as soon as that may be.
    pub(crate) fn look_at_what_was_left_out(&mut self, now: Time, output: &mut Output) {
        if !self.strong.standing.left_out {
            return;
        }
        self.rebuild(now, Distrust::LeftOut, output);
        if self.state.is_resyncing {
            self.strong.standing.left_out = false;
            self.record_standing(output);
        }
    }

    /// The cells that are here beyond what the last strong epoch began with and what its log has written.
    /// Nearly all that a member holds is in the base, and is not looked at: it may be very much.
    pub(crate) fn beyond_base(&self) -> impl Iterator<Item = Dot> {
        let opened = self.strong.ledger().opened.as_ref();
        let beyond = opened.map(|opened| {
            let beyond = self.state.vector.minus(&opened.base.0);
            beyond.into_iter().filter(|(origin, _)| *origin != opened.origin)
        });
        let ranges = beyond.into_iter().flatten().flat_map(|(origin, ranges)| {
            ranges.into_iter().map(move |(first, last)| (origin, first, last))
        });
        let store = &self.state.store;
        ranges.flat_map(move |(origin, first, last)| {
            let next = move |from| {
                let seq = store.next_seq(origin, from)?;
                (seq <= last).then_some(seq)
            };
            let seqs = std::iter::successors(next(first), move |seq| next(seq.checked_add(1)?));
            seqs.map(move |seq| Dot { origin, seq })
        })
    }

    fn holds_what_does_not_count(&self) -> bool {
        self.beyond_base().any(|dot| !self.counts(dot))
    }

    /// Whether a cell that is here counts in this epoch.
    fn counts(&self, dot: Dot) -> bool {
        let admits = |stamp| self.strong.ledger().admits(stamp, dot);
        self.state.store.stamp(dot).is_none_or(admits)
            || self.state.store.cell(dot).is_none_or(|(_, cell)| cell.key.is_reserved())
    }

    /// An epoch has begun here: what does not count in it is put away.
    pub(crate) fn enter(&mut self, now: Time, output: &mut Output) {
        let ledger = &self.strong.standing.ledger;
        let (epoch, mode) = (ledger.epoch, ledger.mode());
        self.strong.log.changed = true;
        self.state.epoch = epoch;
        self.strong.log.ready = false;

        self.settle_ready();
        self.tell_strong(StrongEvent::Entered { epoch, mode }, output);
        self.end_switch(output);
        let opened = self.strong.ledger().opened.as_ref().map(|opened| opened.epoch);
        if self.state.is_resyncing {
            self.strong.standing.left_out = false;
            if self.holds_what_does_not_count() {
                // Written here since it fills itself: the others do not take it.
                self.resync.put_away_own(&mut self.state, &mut self.gossip, output);
            }
        } else if std::mem::replace(&mut self.strong.log.judged, opened) != opened {
            self.strong.standing.left_out = self.holds_what_does_not_count();
        }
        let left_out = self.strong.standing.left_out;
        if left_out {
            self.stop_following(output);
        }
        self.look_at_what_was_left_out(now, output);
        self.gossip.drop_exchanges();
        self.gossip.give_up_repair();
        self.tell_ledger(now, output);
        self.settle_posture(now, output);
    }
}
