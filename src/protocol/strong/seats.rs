//! Who votes: voters that come, go, and come back without their records.
//!
//! A change is two steps. An entry of the log tells where the new voter sits, so that every voter can
//! send to it; then the log itself is asked to take it in. One change at a time, so that no majority of
//! the old voters and of the new ones could fail to meet.
//!
//! A voter whose records are gone, or older than what others have heard from it, could contradict what
//! it has said. It never speaks under its number again, but asks for a seat under a new one.
//!
//! There should be as many voters as was asked for, an odd number of them, as far as there are members.

use std::time::Duration;

use super::{StrongEvent, Voter, Word};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::{Entry, Phase};

/// How often a member asks for a seat.
const ASK_INTERVAL: Duration = Duration::from_millis(500);

/// How long a voter that has given up its seat goes on voting: until what it had put to the log is decided, of which
/// it would not hear afterwards. Its clients would be told that nobody knows the outcome.
const HANDOVER: Duration = Duration::from_millis(100);

/// How long a voter may be out of reach before a member without a seat gets its own. It may never come back: who
/// has lost its directory is somebody else. If it does, it votes no longer, and may get a seat that becomes free.
const REPLACED_AFTER: Duration = Duration::from_secs(5);

impl Shard {
    /// How many voters there should be now.
    fn voters_wanted(&self) -> usize {
        self.voters_among(self.roster.actives().count())
    }

    /// Whether the voter set should grow. Only live members count: a dead one would raise the majority
    /// without adding a vote.
    fn has_free_seat(&self) -> bool {
        let live =
            self.roster.actives().filter(|(node, _)| self.gossip.is_linked(&self.state, *node));
        self.strong.ledger().seats.len() < self.voters_among(live.count())
    }

    /// Whether this member has yet to vote or the voter set is changing, so that stopping a voter is unsafe.
    pub(crate) fn owes_vote(&self) -> bool {
        let ledger = self.strong.ledger();

        // Eventual mode serves without a quorum, and no voter can join then.
        if !self.has_group() || !self.has_log() && !self.links_most_voters() {
            return false;
        }
        if !self.votes(self.state.config.node) {
            let is_changing = !self.strong.switch.starting.voting.iter().eq(ledger.seats.keys());
            return self.has_free_seat()
                || ledger.seats.values().any(|node| !self.gossip.is_linked(&self.state, *node))
                || is_changing;
        }
        self.is_behind()
            || !self.hears_what_it_puts()
            || !self.votes_alone().iter().eq(ledger.seats.keys())
    }

    /// Whether this member is linked with a majority of the voters in its ledger.
    pub(crate) fn links_most_voters(&self) -> bool {
        let ledger = self.strong.ledger();
        ledger.seats.values().filter(|node| self.gossip.is_linked(&self.state, **node)).count()
            >= ledger.majority()
    }

    /// How many of so many members should vote.
    fn voters_among(&self, members: usize) -> usize {
        let wanted = self.strong.ledger().wanted as usize;
        let members = members.max(1);
        let wanted = wanted.clamp(1, super::VOTERS_MAX).min(members);
        if wanted.is_multiple_of(2) { wanted - 1 } else { wanted }
    }

    /// The seats of members that have gone for good.
    fn seats_of_gone(&self) -> impl Iterator<Item = (Voter, NodeId)> {
        let gone = |node: &NodeId| {
            self.roster.member(*node).is_some() && self.roster.active(*node).is_none()
        };
        let seats = self.strong.ledger().seats.iter().map(|(voter, node)| (*voter, *node));
        seats.filter(move |(_, node)| gone(node))
    }

    fn seat_of_gone(&self) -> Option<Voter> {
        self.seats_of_gone().next().map(|(voter, _)| voter)
    }

    /// The members that have gone for good and whose votes the log counts on all the same, as too few voters are up to
    /// give their seats up.
    pub fn votes_of_gone(&self) -> Vec<NodeId> {
        let gone = self.seats_of_gone().filter(|_| !self.has_quorum());
        gone.map(|(_, node)| node).collect()
    }

    /// Whether two members vote, or are about to: see `seat_too_many`.
    pub fn has_two_voters(&self) -> bool {
        let ledger = self.strong.ledger();
        ledger.seats.len() > 1 && ledger.wanted > 1 && self.roster.actives().count() == 2
    }

    /// The seat of a voter that this member has not reached for long.
    fn seat_of_away(&self, now: Time) -> Option<Voter> {
        let away = |node: &NodeId| {
            let since = self.strong.voters.away.get(node);
            since.is_some_and(|since| now.since(*since) >= REPLACED_AFTER)
        };
        let mut seats = self.strong.ledger().seats.iter();
        seats.find(|(_, node)| away(node)).map(|(voter, _)| *voter)
    }

    /// Whether this voter is the one that sees to the seats: the first that is up and that the log has taken in, who
    /// leaves only if there is nobody else. If two take themselves for it, the log takes what comes first.
    fn sees_to_seats(&self, members: &[Voter]) -> bool {
        // Whoever the log has not taken in may not be able to: it may have come back without that number.
        let is_up = |node: NodeId| {
            node == self.state.config.node || self.gossip.peers().live(node).is_some()
        };
        let seats = self.strong.ledger().seats.iter();
        let able = seats.filter(|(voter, node)| members.contains(voter) && is_up(**node));
        let stays = |(_, node): &(&Voter, &NodeId)| self.roster.active(**node).is_some();
        let first = able.clone().find(stays).or_else(|| able.clone().next());
        first.map(|(_, node)| *node) == Some(self.state.config.node)
    }

    /// Takes note of the voters that cannot be reached.
    fn see_who_is_away(&mut self, now: Time) {
        let others =
            self.strong.ledger().seats.values().filter(|node| **node != self.state.config.node);
        let away = others.filter(|node| self.gossip.peers().live(**node).is_none());
        let since = |node: &NodeId| self.strong.voters.away.get(node).copied().unwrap_or(now);
        self.strong.voters.away = away.map(|node| (*node, since(node))).collect();
    }

    /// Whether the log still counts on this member's vote.
    pub fn has_vote(&self) -> bool {
        self.strong.ledger().seat_of(self.state.config.node).is_some()
            || self.strong.log.group().is_some_and(super::Group::is_needed)
    }

    /// The other voters that are away, if without this one too few would be up to decide anything.
    pub fn voters_missed(&self) -> Vec<NodeId> {
        let seats = &self.strong.ledger().seats;
        let others = seats.values().copied().filter(|node| *node != self.state.config.node);
        let (up, away): (Vec<_>, Vec<_>) =
            others.partition(|node| self.gossip.peers().live(*node).is_some());
        let suffices = away.is_empty() || up.len() > away.len();
        if suffices || !self.has_vote() { Vec::new() } else { away }
    }

    /// Asks for a seat, if there should be one; and sees to changes that are under way.
    pub(crate) fn look_at_seats(&mut self, now: Time, output: &mut Output) {
        if !self.has_group() || self.state.is_resyncing || self.is_bereft() {
            return;
        }
        self.see_who_is_away(now);
        let is_recent = |at: Option<Time>, pause| at.is_some_and(|at| now.since(at) < pause);
        if is_recent(self.strong.voters.asked_seat, ASK_INTERVAL)
            || is_recent(self.strong.voters.unseated, HANDOVER)
        {
            return;
        }
        self.strong.voters.asked_seat = Some(now);
        self.see_to_seats(now);
        if self.roster.is_leaving() {
            return;
        }
        let ledger = self.strong.ledger();
        let own = ledger.seat_of(self.state.config.node);
        let voter = self.strong.standing.voter;
        if own.is_some() && own == voter {
            return;
        }
        let may_replace = || self.seat_of_gone().or_else(|| self.seat_of_away(now)).is_some();
        let room = self.has_free_seat() || may_replace();
        if own.is_none() && !room {
            if self.strong.log.group().is_some_and(|group| !group.is_needed()) {
                // Somebody else was seated: without a seat the log tells it nothing.
                self.forget_voter(StrongEvent::Unseated, output);
            }
            return;
        }
        let voter = match voter {
            Some(voter) => voter,
            None => {
                let taken = ledger.seats.clone();
                let voter = self.fresh_voter(&taken);
                self.strong.standing.voter = Some(voter);
                self.strong.standing.following = false;
                self.record_standing(output);
                voter
            }
        };
        let seats = self.strong.ledger().seats.values().copied();
        let others: Vec<_> = seats
            .filter(|node| {
                *node != self.state.config.node && self.gossip.peers().live(*node).is_some()
            })
            .collect();
        if let Some(node) = self.state.rng.choice(others) {
            self.say_durably(now, node, Word::Seat { voter }, output);
        }
    }

    /// Has the log take in the voters of the ledger, and gives up seats that are too many.
    fn see_to_seats(&mut self, now: Time) {
        if !self.follows() || self.strong.ledger().phase != Phase::Settled {
            return;
        }
        let ledger = self.strong.ledger();
        let Some(mut members) = self.strong.log.group().map(super::Group::members) else {
            return;
        };
        if !self.sees_to_seats(&members) {
            return;
        }
        let seats: Vec<Voter> = ledger.seats.keys().copied().collect();
        let is_left_even =
            seats.len() > 2 && seats.len().is_multiple_of(2) && !self.has_free_seat();
        let too_many = ledger.seats.len() > self.voters_wanted() || is_left_even;
        let gone = self.seat_of_gone();
        let can_decide = self.has_quorum();
        // Without whoever is taken in nothing may be decided any more: it has to be there, under this number, and to
        // know of its seat.
        let knows = |voter: &Voter| {
            let heard = self.strong.log.heard(*voter);
            heard.is_some_and(|(_, applied)| applied >= self.strong.voters.seated_at)
        };
        let mut joining = ledger.seats.iter().filter(|(voter, _)| !members.contains(voter));
        let absent = joining.find(|(voter, _)| !knows(voter)).map(|(voter, node)| (*voter, *node));

        members.sort_unstable();
        if let Some((voter, node)) = absent {
            if self.gossip.peers().live(node).is_none() {
                self.propose_seats(now, vec![(voter, None)]);
            }
        } else if members != seats {
            // If a change is under way it is tried again. Those who vote then must be able to decide something.
            if can_decide {
                self.strong.log.seat(now, &seats);
            }
        } else if too_many
            && can_decide
            && let Some(voter) = gone.or_else(|| self.seat_too_many())
        {
            self.propose_seats(now, vec![(voter, None)]);
        }
    }

    /// Puts changes of seats to the log, which count only if no others come before them.
    fn propose_seats(&mut self, now: Time, changes: Vec<(Voter, Option<NodeId>)>) {
        let after = self.strong.ledger().seatings;
        self.propose_entry(now, &Entry::Seats { changes, after });
    }

    /// A seat beyond an odd number of them: it makes writes slower and nothing safer. One of somebody who
    /// cannot be reached, else the last one; this member's own only if there is no other. Two are left as they are
    /// unless there should be one, since the other one is a copy.
    fn seat_too_many(&self) -> Option<Voter> {
        let ledger = self.strong.ledger();
        let seats = &ledger.seats;
        if seats.len() < 3 && ledger.wanted > 1 {
            return None;
        }
        let mut others = seats.iter().filter(|(voter, node)| {
            **node != self.state.config.node && Some(**voter) != self.strong.log.primary()
        });
        let is_down = |(_, node): &(&Voter, &NodeId)| self.gossip.peers().live(**node).is_none();
        let last = others.clone().next_back();
        let other = others.find(is_down).or(last).map(|(voter, _)| *voter);
        other.or_else(|| ledger.seat_of(self.state.config.node))
    }

    pub(crate) fn receive_seat(
        &mut self,
        now: Time,
        peer: NodeId,
        voter: Voter,
        output: &mut Output,
    ) {
        let ledger = self.strong.ledger();
        if ledger.seats.get(&voter) == Some(&peer) {
            // It has not heard of it.
            return self.greet(now, peer, false, output);
        }
        if !self.follows() || ledger.phase != Phase::Settled || ledger.seats.contains_key(&voter) {
            return;
        }
        let Some(group) = &self.strong.log.group else { return };
        let mut members = group.members();
        members.sort_unstable();
        if !members.iter().eq(ledger.seats.keys()) {
            // A change is under way. If it is to seat this peer under a number that it has given up, it is taken back;
            // and if those who are to vote could decide nothing, whose vote still counts keeps it.
            let given_up = ledger.seat_of(peer).filter(|voter| !members.contains(voter));
            if let Some(voter) = given_up {
                self.propose_seats(now, vec![(voter, None)]);
            } else if members.contains(&voter) && !self.has_quorum() {
                self.propose_seats(now, vec![(voter, Some(peer))]);
            }
            return;
        }
        // What is proposed while nothing can be decided is done later, when it may be wrong.
        if !self.has_quorum() {
            return;
        }
        // One judges who is away, and gives away free seats: where a link is missing others would give them to and fro.
        let sees_to_seats = self.sees_to_seats(&members);
        let away = self.seat_of_away(now).filter(|_| sees_to_seats);
        let old = ledger.seat_of(peer).or_else(|| self.seat_of_gone()).or(away);
        let is_member = self.roster.active(peer).is_some();
        let room = self.has_free_seat();
        if !is_member || old.is_none() && !(room && sees_to_seats) {
            return;
        }
        // The only voter keeps its seat until another has one, and gives it up then as one too many.
        let is_only = ledger.seats.len() == 1;
        let replaces = old.filter(|_| !is_only && (!room || ledger.seat_of(peer).is_some()));
        let leaves = replaces.map(|voter| (voter, None));
        self.propose_seats(now, leaves.into_iter().chain([(voter, Some(peer))]).collect());
    }

    pub(crate) fn apply_seats(
        &mut self,
        now: Time,
        changes: &[(Voter, Option<NodeId>)],
        after: u64,
        output: &mut Output,
    ) {
        let standing = &mut self.strong.standing;
        // While a switch is under way the majority that drains is that of before.
        if standing.ledger.phase != Phase::Settled || after != standing.ledger.seatings {
            return;
        }
        let changed = changes.iter().filter(|(voter, node)| standing.seat(*voter, *node)).count();
        if changed == 0 {
            return;
        }
        standing.ledger.seatings += 1;
        self.strong.standing.see_own_seat();
        // Whose seat another one takes at once is gone, or has forgotten what it had put to the log.
        let is_given_up = changes.iter().all(|(_, node)| node.is_none());
        self.strong.voters.unseated = is_given_up.then_some(now);
        self.strong.voters.seated_at = self.strong.ledger().slot;
        self.strong.log.note_changed();
        self.strong.voters.asked_seat = None;
        self.strong.log.poll_now(now);
        self.tell_ledger(now, output);
    }

    /// These vote from now on.
    pub(crate) fn seated(&mut self, voters: &[Voter], output: &mut Output) {
        let nodes = voters.iter().filter_map(|voter| self.node_of(*voter)).collect();
        self.tell_strong(StrongEvent::Seated { nodes }, output);
    }

    /// Never speaks under its number again, and tells why.
    pub(crate) fn forget_voter(&mut self, why: StrongEvent, output: &mut Output) {
        self.strong.requests.reopen_question();
        self.strong.log.forget_voter(&self.state, &mut self.strong.standing, why, output);
    }
}
