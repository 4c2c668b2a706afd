//! How far the voters have come in the log, and what a voter does that is behind.
//!
//! They tell each other now and then, and with whatever else they say; and the members that do not vote, so that
//! these can say how the log stands. Who has missed the end of the log
//! would not hear of it until somebody writes; it proposes an entry without anything in it then.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Log;
use crate::protocol::gossip::Peers;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::strong::{StrongMessage, Voter};
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::standing::Standing;

/// How often voters tell each other how far they have come: for people to see, and for those that have missed
/// the end.
const TELL_INTERVAL: Duration = Duration::from_millis(500);

/// How long a voter waits for what others have applied already, if nothing of the log arrives meanwhile.
const STUCK_MAX: Duration = Duration::from_millis(100);

/// The most voters of which is remembered what they have said: many times those that there ever are.
pub(super) const HEARD_MAX: usize = 256;

/// What is known of how far the voters have come.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// What was heard of voters: the number of their last record, and how far they have come.
    pub(super) heard: BTreeMap<Voter, (u64, u64)>,
    /// How many slots the other voters were last told to be applied here, and when.
    pub(super) told: (u64, Option<Time>),
    pub(super) primary: Option<Voter>,
    /// How many slots others are known to have applied.
    pub(super) ahead: u64,
    /// How many were applied here when others were known to have more, and since when it is no more.
    pub(super) stuck: Option<(u64, Time)>,
}

impl Log {
    /// The number of a voter's last record and how many slots it has applied, as last heard.
    pub(crate) fn heard(&self, voter: Voter) -> Option<(u64, u64)> {
        self.progress.heard.get(&voter).copied()
    }

    /// Overwrites how many slots a voter is known to have applied.
    #[cfg(test)]
    pub(crate) fn set_applied(&mut self, voter: Voter, applied: u64) {
        self.progress.heard.get_mut(&voter).expect("it was heard of").1 = applied;
    }

    /// The primary, as of the last poll or report.
    pub(crate) fn primary(&self) -> Option<Voter> {
        self.progress.primary
    }

    /// Whether others have come further in the log than this voter.
    pub(crate) fn is_behind(&self, standing: &Standing) -> bool {
        self.progress.ahead > standing.ledger.slot
    }

    /// A voter names the primary: who does not vote learns it from nobody else.
    pub(crate) fn hear_of_primary(&mut self, primary: Option<Voter>) {
        if self.group().is_none() {
            self.progress.primary = primary.or(self.progress.primary);
        }
    }

    /// Somebody has applied so many slots.
    pub(crate) fn hear_of_slots(&mut self, standing: &Standing, slots: u64) {
        if self.follows(standing) {
            self.progress.ahead = self.progress.ahead.max(slots);
        }
    }

    /// Takes note of how far another voter has come.
    pub(crate) fn hear_of(
        &mut self,
        standing: &Standing,
        voter: Voter,
        records: u64,
        applied: u64,
    ) {
        if let Some(voting) = self.role.voting_mut() {
            voting.unanswered.take_if(|(primary, _)| *primary == voter);
        }
        let heard = &mut self.progress.heard;
        if heard.len() >= HEARD_MAX && !heard.contains_key(&voter) {
            // Of those that voted once nobody needs it any more.
            heard.retain(|voter, _| standing.ledger.voter_set.contains_key(voter));
        }
        if heard.len() < HEARD_MAX || heard.contains_key(&voter) {
            let heard = heard.entry(voter).or_default();
            *heard = (records.max(heard.0), applied.max(heard.1));
        }
        self.hear_of_slots(standing, applied);
    }

    /// Returns true, once, if others have come further and nothing has arrived for a while. `is_answered`: no
    /// entry of this voter is under way.
    pub(crate) fn is_stuck(
        &mut self,
        peers: &Peers,
        standing: &Standing,
        now: Time,
        is_answered: bool,
    ) -> bool {
        if !self.is_behind(standing) {
            self.progress.stuck = None;
            return false;
        }
        let slot = standing.ledger.slot;
        match self.progress.stuck {
            Some((at, since)) if at == slot => {
                // One that is under way has the same answers.
                let stuck_max = STUCK_MAX + peers.slack.times(1, now);
                if now.since(since) >= stuck_max && is_answered {
                    (self.progress.ahead, self.progress.stuck) = (0, None);
                    return true;
                }
            }
            _ => self.progress.stuck = Some((slot, now)),
        }
        false
    }

    /// How many slots this voter has applied: none as long as it lacks the state that they left.
    pub(super) fn slots_applied(&self, standing: &Standing) -> u64 {
        if self.follows(standing) { standing.ledger.slot } else { 0 }
    }

    /// Tells the others how far this one has come, if that is news.
    pub(crate) fn tell_applied(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        standing: &Standing,
        now: Time,
        output: &mut Output,
    ) {
        let slot = self.slots_applied(standing);
        let Some(group) = self.group() else { return };
        let (told, at) = self.progress.told;
        // A new voter is taken in only by one that has heard this, and that one may have restarted since.
        let awaits_vote =
            standing.is_voter_in(&standing.ledger) && !group.votes_on(standing.ledger.slot);
        if told == slot && !awaits_vote || at.is_some_and(|at| now.since(at) < TELL_INTERVAL) {
            return;
        }
        let from = (group.voter(), group.durable());
        let (wall, primary) = (state.wall(), group.primary());
        self.progress.told = (slot, Some(now));
        let voter_set = standing.ledger.voter_set.values().copied();
        let voters = voter_set.filter(|node| *node != state.config().node);
        let others: Vec<_> =
            voters.chain(Self::learners(peers, standing).iter().copied()).collect();
        for node in others {
            self.say(state, node, StrongMessage::Applied { from, slot, wall, primary }, output);
        }
    }

    /// Whether this voter is the primary, as far as it knows.
    pub(crate) fn is_primary(&self, standing: &Standing) -> bool {
        self.progress.primary.is_some() && self.progress.primary == standing.voter
    }

    /// Notes which voter the replica takes for the primary.
    pub(crate) fn refresh_primary(&mut self) {
        if let Some(group) = self.group() {
            self.progress.primary = group.primary();
        }
    }
}
