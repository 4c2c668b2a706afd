//! Driving the log: what it wants sent, recorded and applied is done, and it is cut when it has become long.
//!
//! Source: the guide of the crate `quepaxa` on driving a replica.

#[cfg(test)]
use crate::protocol::state::Careless;
use std::collections::VecDeque;

use super::group::{Done, Group, Timing};
use super::{CUT_BYTES, CUT_SLOTS, KEPT_BYTES_MAX};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::Voter;

impl Shard {
    /// The timing that suits the links to the other voters now.
    pub(crate) fn link_timing(&self) -> Timing {
        let links =
            self.strong.ledger().seats.values().filter_map(|node| self.gossip.peers().live(*node));
        Timing::of(links.map(|link| link.round_trip).collect())
    }

    /// Adapts the log's timers to the links to the other voters.
    pub(crate) fn retime_log(&mut self) {
        let timing = self.link_timing();
        if let Some(group) = &mut self.strong.log.group {
            group.retime(timing);
        }
    }

    /// How many small entries this voter may have in flight, if its log is pipelined. If only a slow handshake
    /// made the links look long, that is one, so that writes are still batched.
    pub(crate) fn pipeline_depth(&self) -> Option<usize> {
        let is_pipelined = self.strong.log.group.as_ref()?.timing.slots_in_flight() > 1;
        is_pipelined.then(|| self.link_timing().slots_in_flight() as usize)
    }

    /// Has a sync made for records that waited for the next one.
    pub(crate) fn hurry(&mut self, output: &mut Output) {
        if std::mem::take(&mut self.strong.log.unhurried) {
            output.append.urgent = true;
            // Nobody looks at an output without records, unless it is to tell something.
            self.state.be_told(output);
        }
    }

    /// Does what the log wants done.
    pub(crate) fn advance_log(&mut self, now: Time, output: &mut Output) {
        if self.strong.log.group.is_none() {
            return;
        }
        if self.log_deadline().is_some_and(|at| at <= now)
            && let Some(group) = &mut self.strong.log.group
        {
            group.wake(now);
            // This voter may be about to take over, and what it says then waits for all that was recorded.
            self.hurry(output);
        }
        let mut todo = VecDeque::new();
        loop {
            let mut done = Vec::new();
            if let Some(group) = &mut self.strong.log.group {
                group.take(&mut done);
            }
            todo.extend(done);
            let Some(done) = todo.pop_front() else {
                if !self.cut_log(now) && !self.hasten_seating(now, output) {
                    return self.settle_question(output);
                }
                continue;
            };
            self.carry_on(now, done, &mut todo, output);
        }
    }

    fn carry_on(&mut self, now: Time, done: Done, todo: &mut VecDeque<Done>, output: &mut Output) {
        if self.halted().is_some() && !matches!(done, Done::Persist { .. } | Done::Send(..)) {
            return;
        }
        match done {
            Done::Send(to, bytes) => self.say_of_log(now, to, bytes, output),
            Done::Persist { number, replace, awaited, records } => {
                if self.state.keeps_records() {
                    self.record_group(number, replace, &records, output);
                    #[cfg(test)]
                    if self.state.is_careless(Careless::SyncsLate) {
                        if let Some(group) = &mut self.strong.log.group {
                            todo.extend(group.persisted(now, number));
                        }
                        return;
                    }
                    // The next sync has it as well, and without one `look` asks for it.
                    output.append.urgent |= awaited;
                    self.strong.log.unhurried = !output.append.urgent;
                    let token = self.state.be_told(output);
                    self.strong.log.persisting.push_back((token, number));
                } else if let Some(group) = &mut self.strong.log.group {
                    todo.extend(group.persisted(now, number));
                }
            }
            Done::Commit { slot, entries } => self.committed(now, slot, entries, output),
            Done::Lacks => self.stop_following(output),
            Done::Seated(voters) => {
                self.seated(&voters, output);
                self.ask_voters(now, output);
            }
        }
    }

    /// Records up to those with this token are durable.
    pub(crate) fn log_durable(&mut self, now: Time, token: u64, output: &mut Output) {
        while self.strong.log.gated.front().is_some_and(|(waits, ..)| *waits <= token) {
            let Some((_, to, word)) = self.strong.log.gated.pop_front() else { break };
            self.say_or_hear(now, to, word, output);
        }
        let mut last = None;
        while self.strong.log.persisting.front().is_some_and(|(waits, _)| *waits <= token) {
            last = self.strong.log.persisting.pop_front().map(|(_, number)| number);
        }
        let (Some(number), Some(group)) = (last, &mut self.strong.log.group) else { return };
        let mut todo: VecDeque<_> = group.persisted(now, number).into();
        while let Some(done) = todo.pop_front() {
            self.carry_on(now, done, &mut todo, output);
        }
    }

    /// Drops what the log need not keep any more; says whether it did.
    fn cut_log(&mut self, now: Time) -> bool {
        let follows = self.follows() && self.strong.log.pending.is_empty();
        let slot = self.strong.ledger().slot;
        let Some(group) = &mut self.strong.log.group else { return false };
        let kept = group.slots_kept();
        let is_far = |(voter, node): (&Voter, &NodeId)| {
            let applied = self.strong.log.heard.get(voter).map(|(_, applied)| *applied);
            self.gossip.peers().live(*node).is_some()
                && applied.is_some_and(|it| it.saturating_add(kept / 2) < slot)
        };
        // Who lacks most of it would have to be filled from another's state, and large entries come faster than that.
        let bytes = match self.strong.standing.ledger.seats.iter().any(is_far) {
            true => KEPT_BYTES_MAX,
            false => CUT_BYTES,
        };
        let due = group.is_long(CUT_SLOTS, bytes);
        if !follows || !due || group.decided() != slot {
            return false;
        }
        group.cut(now);
        true
    }

    /// Proposes an entry without anything in it while a change of the voters waits for slots to pass, of which
    /// the primary drives one at a time; says whether it did.
    fn hasten_seating(&mut self, now: Time, output: &mut Output) -> bool {
        let slot = self.strong.ledger().slot;
        let waits = |group: &Group| group.orders(slot).nth(1).is_some();
        let is_due = self.strong.log.group.as_ref().is_some_and(waits)
            && self.follows()
            && self.is_primary()
            && self.strong.requests.is_answered();
        if is_due {
            self.propose_calls(now, Vec::new(), Vec::new(), output);
        }
        is_due && !self.strong.requests.is_answered()
    }
}
