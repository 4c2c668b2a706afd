//! What greetings tell of the group and the mode.
//!
//! A member that does not vote, or has been away, learns here in which epoch the cluster is. A voter
//! that follows the log believes the log only. Two groups cannot become one once both have been in use:
//! such members do not take part with each other.

use std::collections::BTreeSet;

use super::{Charter, StrongEvent, Voter};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::state::clock::Clock;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Misdeed;
use crate::protocol::wire::ledger::{Ledger, Phase};
use crate::protocol::wire::lineage::Lineage;
use crate::protocol::wire::word::Knows;

impl Shard {
    /// What to tell a peer.
    pub(crate) fn knows(&self, peer: NodeId) -> Option<Box<Knows>> {
        let charter = self.strong.standing.charter.clone();
        let lineage = self.strong.standing.lineage.clone();
        if charter.is_none() && lineage == Lineage::default() && self.clock() == Clock::Lamport {
            return None;
        }
        let ledger = self.strong.ledger();
        let seat = ledger.seat_of(peer);
        let heard = seat.and_then(|voter| Some((voter, self.strong.log.heard(voter)?.0)));
        let mut ledger = self.has_group().then(|| ledger.clone());
        let standing = &self.strong.standing;
        if let Some(ledger) = &mut ledger
            && standing.fenced > ledger.epoch
            && ledger.phase == Phase::Settled
        {
            // It does not vote, and knows of the switch by its fence only. Who joins now has to know.
            let members = standing.fenced_with.clone();
            ledger.phase = Phase::Preparing { members, by: Voter(0), without: Vec::new() };
        }
        let (wall, primary) = (self.state.wall(), self.strong.log.primary());
        let votes = self.votes_alone();
        let lost_vote = self.lost_vote();
        Some(Box::new(Knows { charter, ledger, heard, wall, primary, votes, lineage, lost_vote }))
    }

    /// Who votes from now on, once most of them have applied all slots that others voted on. Until then somebody
    /// who votes no longer may be needed, with its records, to get one of these slots decided again. Nobody if
    /// this member does not follow the log.
    pub(crate) fn votes_alone(&self) -> BTreeSet<Voter> {
        let slot = self.strong.ledger().slot;
        let Some(group) = self.strong.log.group().filter(|_| self.follows()) else {
            return BTreeSet::new();
        };
        let since = group.since(slot);
        let has_come = |voter: &&Voter| {
            let heard = self.strong.log.heard(**voter);
            **voter == group.voter() || heard.is_some_and(|(_, applied)| applied >= since)
        };
        let now = group.orders(slot).next().unwrap_or_default();
        let alone = now.iter().filter(has_come).count() > now.len() / 2;
        group.orders(slot).flatten().copied().filter(|_| alone).collect()
    }

    /// Takes in what a peer tells; says whether it can be taken part with.
    pub(crate) fn receive_knows(
        &mut self,
        now: Time,
        (peer, epoch): (NodeId, Epoch),
        knows: Knows,
        output: &mut Output,
    ) -> bool {
        let Knows { charter, ledger, heard, wall, primary, votes, .. } = knows;
        self.strong.log.hear_clock(now, peer, wall);
        let Some(charter) = charter else { return self.reach_epoch(epoch, output) };
        self.recall(heard, output);
        let Some(theirs) = ledger else { return true };
        let ours = self.strong.standing.charter.as_ref().map(|charter| charter.id);
        if ours == Some(charter.id) && self.strong.ledger().seat_of(peer).is_some() {
            self.strong.log.note_greeted(peer);
        }
        if self.has_group() && self.is_succeeded_by(&charter, theirs.epoch) {
            if self.strong.standing.voter.is_some() {
                self.forget_voter(StrongEvent::Unseated, output);
            }
            self.strong.standing.ledger.seats.clear();
        }
        let is_succeeded = |ours: &Charter| ours.succeeds.contains(&charter.id);
        if self.strong.standing.charter.as_ref().is_some_and(is_succeeded) {
            // It will hear from the greeting that answers.
            return true;
        }
        if ours != Some(charter.id) && self.has_group() {
            let opened = (self.strong.ledger().opened.is_some(), theirs.opened.is_some());
            match opened {
                (true, true) => {
                    let voters = |ledger: &Ledger| ledger.seats.values().copied().collect();
                    let (ours, theirs) = (voters(self.strong.ledger()), voters(&theirs));
                    self.tell_strong(StrongEvent::Strangers { peer, ours, theirs }, output);
                    self.gossip.quarantine(&mut self.state, peer, Misdeed::Stranger, output);
                    return false;
                }
                (true, false) => return true,
                (false, false) if ours < Some(charter.id) => return true,
                _ => self.forget_voter(StrongEvent::Unseated, output),
            }
        }
        if ours != Some(charter.id) {
            // Its own group was never in use, or there was none.
            self.strong.voters.founding = None;
            self.strong.standing.charter = Some(charter);
            self.strong.standing.ledger = Ledger { epoch: self.state.epoch, ..Ledger::default() };
            self.record_standing(output);
        } else if !self.has_group() {
            self.strong.voters.founding = None;
            self.begin_group(&charter, output);
        }
        let standing = &self.strong.standing;
        let lost_seat = standing.seated
            && theirs.slot > standing.ledger.slot
            && !votes.is_empty()
            && standing
                .voter
                .is_some_and(|it| !theirs.seats.contains_key(&it) && !votes.contains(&it));
        if lost_seat {
            // The log goes on without this voter, which may never be told so by it.
            self.forget_voter(StrongEvent::Unseated, output);
        }
        self.hear_of_slots(theirs.slot);
        self.hear_of_primary(primary);
        if !votes.is_empty() {
            self.strong.switch.starting.voting = votes;
        }
        self.adopt(now, theirs, output);
        true
    }

    /// Takes over a peer's epoch, if neither knows of a group: what it has was brought back from a cluster
    /// that has switched.
    pub(crate) fn reach_epoch(&mut self, epoch: Epoch, output: &mut Output) -> bool {
        let is_eventual = epoch.0.is_multiple_of(2);
        if self.strong.standing.charter.is_none() && epoch > self.state.epoch && is_eventual {
            self.state.epoch = epoch;
            self.strong.standing.ledger.epoch = epoch;
            self.record_standing(output);
        }
        true
    }

    /// Takes over a ledger that is further than this member's own, unless the log brings it.
    fn adopt(&mut self, now: Time, theirs: Ledger, output: &mut Output) {
        let standing = &self.strong.standing;
        let ours = &standing.ledger;
        let further =
            (theirs.epoch, theirs.slot) > (ours.epoch, ours.slot) || ours.seats.is_empty();
        if !further || standing.voter.is_some() && standing.following {
            return;
        }
        let enters = theirs.epoch > self.state.epoch;
        self.lift_fence(&theirs);
        self.state.lamport = self
            .state
            .lamport
            .max(theirs.opened.as_ref().map_or(self.state.lamport, |opened| opened.lamport));
        self.strong.standing.ledger = theirs;
        if enters {
            self.enter(now, output);
        }
        self.record_standing(output);
    }

    /// Whether others have heard more of this voter than it remembers.
    fn recall(&mut self, heard: Option<(Voter, u64)>, output: &mut Output) {
        let (Some((voter, heard)), true) = (heard, self.strong.standing.voter.is_some()) else {
            return;
        };
        let own = self.strong.log.last_record();
        if self.strong.standing.voter == Some(voter) && heard > own {
            self.forget_voter(StrongEvent::Forgot, output);
        }
    }
}
