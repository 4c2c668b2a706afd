//! How far the voters have come in the log, and what a voter does that is behind.
//!
//! They tell each other now and then, and with whatever else they say; and the members that do not vote, so that
//! these can say how the log stands. Who has missed the end of the log
//! would not hear of it until somebody writes; it proposes an entry without anything in it then.

use std::time::Duration;

use super::{Voter, Word};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::Output;

/// How often voters tell each other how far they have come: for people to see, and for those that have missed
/// the end.
const TELL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a voter waits for what others have applied already, if nothing of the log arrives meanwhile.
const STUCK_MAX: Duration = Duration::from_millis(100);

/// The most voters of which is remembered what they have said: many times those that there ever are.
pub(crate) const HEARD_MAX: usize = 256;

impl Shard {
    /// Takes note of how far another voter has come.
    pub(crate) fn hear_of(&mut self, (voter, records): (Voter, u64), applied: u64) {
        let standing = &self.strong.standing;
        let heard = &mut self.strong.log.heard;
        if heard.len() >= HEARD_MAX && !heard.contains_key(&voter) {
            // Of those that voted once nobody needs it any more.
            heard.retain(|voter, _| standing.ledger.seats.contains_key(voter));
        }
        if heard.len() < HEARD_MAX || heard.contains_key(&voter) {
            let heard = heard.entry(voter).or_default();
            *heard = (records.max(heard.0), applied.max(heard.1));
        }
        self.hear_of_slots(applied);
    }

    /// A voter names the primary: who does not vote learns it from nobody else.
    pub(crate) fn hear_of_primary(&mut self, primary: Option<Voter>) {
        self.strong.log.hear_of_primary(primary);
    }

    /// Somebody has applied so many slots.
    pub(crate) fn hear_of_slots(&mut self, slots: u64) {
        self.strong.log.hear_of_slots(&self.strong.standing, slots);
    }

    /// Whether others have come further in the log than this voter.
    pub(crate) fn is_behind(&self) -> bool {
        self.strong.log.is_behind(&self.strong.standing)
    }

    /// Proposes an entry without anything in it, if others have come further and nothing more arrives: the
    /// answers to that bring what is missing.
    pub(crate) fn catch_up(&mut self, now: Time, output: &mut Output) {
        if !self.is_behind() {
            self.strong.log.stuck = None;
            return;
        }
        let slot = self.strong.ledger().slot;
        match self.strong.log.stuck {
            Some((at, since)) if at == slot => {
                // One that is under way has the same answers.
                let stuck_max = STUCK_MAX + self.gossip.peers().slack.times(1, now);
                if now.since(since) >= stuck_max && self.strong.requests.is_answered() {
                    (self.strong.log.ahead, self.strong.log.stuck) = (0, None);
                    self.propose_calls(now, Vec::new(), Vec::new(), output);
                }
            }
            _ => self.strong.log.stuck = Some((slot, now)),
        }
    }

    /// How many slots this voter has applied: none as long as it lacks the state that they left.
    pub(crate) fn slots_applied(&self) -> u64 {
        if self.follows() { self.strong.ledger().slot } else { 0 }
    }

    /// Tells the others how far this one has come, if that is news.
    pub(crate) fn tell_applied(&mut self, now: Time, output: &mut Output) {
        let slot = self.slots_applied();
        let Some(group) = &self.strong.log.group else { return };
        let (told, at) = self.strong.log.told;
        if told == slot || at.is_some_and(|at| now.since(at) < TELL_INTERVAL) {
            return;
        }
        let from = (group.voter(), group.durable());
        self.strong.log.told = (slot, Some(now));
        let (wall, primary) = (self.state.wall(), group.primary());
        let seats = self.strong.ledger().seats.values().copied();
        let voters = seats.filter(|node| *node != self.state.config.node);
        let others: Vec<_> = voters.chain(self.learners().iter().copied()).collect();
        for node in others {
            self.say(node, Word::Applied { from, slot, wall, primary }, output);
        }
    }
}
