//! Adds, replaces and removes voters.
//!
//! The voters are listed twice: in the ledger, and in the consensus library's configuration. A change therefore has two
//! steps. A log entry (`Entry::ChangeVoters`) changes the ledger and names the new voter's node, so that every voter
//! can send to it. Then the library is reconfigured to match. One change runs at a time, so the old and new majorities
//! intersect.
//!
//! There is a *vacancy* if the set is smaller than it could be with the members that are up. A non-voter that sees one
//! draws a voter id, and asks the voters to add it (`StrongMessage::AddVoter`). Members that joined the cluster earlier
//! are *senior*, and may ask first.
//!
//! One voter, the *manager*, reconfigures the library, removes surplus voters and replaces unreachable ones. It
//! normally fills the vacancies too; `receive_candidate` has the exceptions. In a partitioned cluster, the placement
//! table may tell a member to give up its vote. That member *abstains*, and is replaced.
//!
//! A voter whose records are lost or rolled back could contradict itself. It never uses its voter id again, and asks to
//! be added under a new one.
//!
//! The set grows to the requested number of voters (`Ledger::wanted`), as far as there are members. That number is
//! usually rounded down to an odd one (`Log::voter_count_for`). If the operator has requested no number, the set also
//! shrinks to three when the other voters stay away.
//!
//! Two names from other files recur. A `Group` is the library's instance of one log with its voters. `Phase::Settled`
//! means that no mode switch is running.

use std::cmp::Reverse;
use std::time::Duration;

use super::Voters;
use super::handshake::settled_voters;
use super::replacement::depends_on_present_voters;
use crate::protocol::model::config::VOTERS_DEFAULT;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::time::Time;
use crate::protocol::strong::context::{Context, FollowUp, View};
use crate::protocol::strong::event::Effect;
use crate::protocol::strong::group::Group;
use crate::protocol::wire::ledger::{Entry, Phase, Voter};
use crate::protocol::wire::strong_message::{StrongEvent, StrongMessage};

/// How often a member checks the voter set, and asks to become a voter if there is a vacancy or a voter to replace.
const VOTER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long a voter that the ledger has removed stays in the consensus library's configuration, so that its pending
/// proposals are decided first. Once the library has removed it too, it no longer learns their outcomes, and its
/// clients would get `-UNKNOWN`.
const HANDOVER_TIME: Duration = Duration::from_millis(100);

/// How long a voter may be unreachable before a non-voter replaces it. It may never return, since a node that loses
/// its directory gets a new identity. If it does return, it is a non-voter and may fill a later vacancy.
const ABSENT_VOTER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a member waits for senior members to fill a vacancy. They may be unable to, so after this time it asks to
/// be added itself.
const SENIORS_FIRST_TIME: Duration = Duration::from_secs(3);

/// How long voters must be away before the set shrinks. A cluster that shuts down within this time keeps all its
/// voters, so any majority of them can start it again.
const SHRINK_AFTER: Duration = Duration::from_secs(10);

/// The size to which the set shrinks when voters stay away. A smaller set would tolerate no failure.
const SHRUNK_VOTER_COUNT: usize = 3;

impl Voters {
    /// Whether this member has yet to become a working voter, or the voter set is changing. Stopping a voter is unsafe
    /// then, so the node does not report that it is ready.
    pub(crate) fn is_voter_setup_pending(&self, view: View<'_>) -> bool {
        let ledger = &view.hard_state.ledger;

        // There is nothing to wait for if no voters exist yet. The same goes for eventual mode without a quorum: the
        // node serves anyway, and no voter can be added.
        if !view.hard_state.has_group()
            || !view.hard_state.is_strong_mode() && !reaches_voter_majority(view)
        {
            return false;
        }
        if !view.is_voter(view.state.config().node) {
            // A non-voter may be needed to fill a vacancy, or to replace an unreachable voter. It also waits for a
            // running change, until a peer's handshake reports that the ledger's voters have fully taken over
            // (`peer_settled_voters`).
            let is_changing = !self.peer_settled_voters.iter().eq(ledger.voter_set.keys());
            return has_vacancy(view)
                || ledger.voter_set.values().any(|node| !view.gossip.is_linked(view.state, *node))
                || is_changing;
        }
        // A voter must have caught up with the log, and the library must let it vote, so that it learns the outcomes of
        // its proposals. Also, the ledger's voters must have fully taken over from the previous ones: `settled_voters`
        // lists them only once a majority has applied all slots of earlier voter sets.
        view.log.is_behind(view.hard_state)
            || !view.log.learns_own_outcomes(view.hard_state)
            || !settled_voters(view).iter().eq(ledger.voter_set.keys())
    }

    /// Returns a voter that has been unreachable for `ABSENT_VOTER_TIMEOUT`.
    fn long_absent_voter(&self, view: View<'_>, now: Time) -> Option<Voter> {
        let is_long_away = |node: &NodeId| {
            let since = self.unreachable_since.get(node);
            since.is_some_and(|since| now.since(*since) >= ABSENT_VOTER_TIMEOUT)
        };
        let mut voter_set = view.hard_state.ledger.voter_set.iter();
        voter_set.find(|(_, node)| is_long_away(node)).map(|(voter, _)| *voter)
    }

    /// Returns an absent voter to remove, if the set should shrink to `SHRUNK_VOTER_COUNT`.
    ///
    /// Suppose that two of five voters stay away, and no other member can replace them. The quorum of three then needs
    /// all the remaining voters. If the two are removed, the quorum is two of three, and one more voter may fail.
    fn absent_voter_for_shrink(&self, view: View<'_>, now: Time) -> Option<Voter> {
        let ledger = &view.hard_state.ledger;
        // Shrink only if the operator has not chosen the number of voters. `initial_voter_count`, the number of members
        // that a new strong cluster waits for, serves as a sign of that:
        // - Without `--shards`, it is set only if this node was started without `--voters`. `are_voters_fixed` checks
        //   the other members' settings.
        // - With `--shards`, it is always set for the control shard, and never for a data shard, which therefore does
        //   not shrink.
        let is_voter_count_default =
            view.launch().is_some_and(|it| it.initial_voter_count.is_some())
                && ledger.wanted as usize == VOTERS_DEFAULT
                && !view.roster.are_voters_fixed();
        let stays_away = |node: &NodeId| {
            self.unreachable_since.get(node).is_some_and(|since| now.since(*since) >= SHRINK_AFTER)
        };
        // Count the members that the set could keep or gain: voters that have not been away for long, and linked
        // non-voters.
        let may_stay =
            |node: &NodeId| view.is_voter(*node) || view.gossip.is_linked(view.state, *node);
        let staying_count =
            || eligible_members(view).filter(|it| may_stay(it) && !stays_away(it)).count();
        let should_shrink = is_voter_count_default
            && ledger.voter_set.len() > SHRUNK_VOTER_COUNT
            && staying_count() <= SHRUNK_VOTER_COUNT;
        ledger
            .voter_set
            .iter()
            .find(|(_, node)| should_shrink && stays_away(node))
            .map(|(voter, _)| *voter)
    }

    /// Whether this voter should keep running, because a change of the voters is under way or a shrink is due. Until
    /// the other voters have applied the change, they need a quorum of the previous voters, which may include this one.
    pub(crate) fn is_changing_voters(&self, view: View<'_>, now: Time) -> bool {
        let ledger = &view.hard_state.ledger;
        let Some(group) = view.log.group() else { return false };
        let has_former_voter =
            |voters: &[Voter]| voters.iter().any(|it| !ledger.voter_set.contains_key(it));
        let has_not_applied_change = |(voter, node): (&Voter, &NodeId)| {
            let is_before_change =
                |(_, applied): (u64, u64)| applied < group.configuration_start(ledger.slot);
            view.gossip.peers().live(*node).is_some()
                && view.log.progress_of(*voter).is_some_and(is_before_change)
        };
        view.is_voter(view.state.config().node)
            && view.has_quorum()
            && (self.absent_voter_for_shrink(view, now).is_some()
                || group.configurations(ledger.slot).any(has_former_voter)
                || ledger.voter_set.iter().any(has_not_applied_change))
    }

    /// Records which voters are unreachable, and since when.
    fn track_unreachable_voters(&mut self, cx: &mut Context<'_>) {
        let others =
            cx.hard_state.ledger.voter_set.values().filter(|node| **node != cx.state.config().node);
        let unreachable = others.filter(|node| cx.gossip.peers().live(**node).is_none());
        let since = |node: &NodeId| self.unreachable_since.get(node).copied().unwrap_or(cx.now);
        self.unreachable_since = unreachable.map(|node| (*node, since(node))).collect();
    }

    /// Advances changes of the voter set, and asks to become a voter if there is a vacancy.
    pub(crate) fn poll_voter_set(&mut self, cx: &mut Context<'_>) {
        if !cx.hard_state.has_group()
            || !cx.state.may(Duty::Consensus)
            || cx.view().has_lost_only_vote()
        {
            return;
        }
        // In eventual mode, begin a new log if so many voters have left or been retired that the old one has no quorum.
        self.replace_lost_group(cx);
        self.track_unreachable_voters(cx);
        // This member is waiting for senior members to fill a vacancy, so it must check again.
        if self.awaits_seniors_since.is_some() {
            cx.log.poll_later(cx.now);
        }
        let is_recent = |at: Option<Time>, pause| at.is_some_and(|at| cx.now.since(at) < pause);
        if is_recent(self.voters_checked_at, VOTER_CHECK_INTERVAL)
            || is_recent(self.voter_removed_at, HANDOVER_TIME)
        {
            return;
        }
        self.voters_checked_at = Some(cx.now);
        self.manage_voters(cx);
        self.poll_own_vote(cx);
    }

    /// Asks to become a voter if there is a vacancy or a voter to replace. Otherwise gives up a voter id that is not in
    /// the set.
    ///
    /// The ledger may list this member under a voter id that it has lost along with its records. It then asks to be
    /// added under a new one.
    fn poll_own_vote(&mut self, cx: &mut Context<'_>) {
        let awaits_seniors_since = self.awaits_seniors_since.take().unwrap_or(cx.now);
        let abstains =
            cx.roster.is_leaving() || cx.roster.abstaining.contains(&cx.state.config().node);
        let ledger = &cx.hard_state.ledger;
        let listed_id = ledger.voter_of(cx.state.config().node);
        let own_id = cx.hard_state.voter;
        if listed_id.is_some() && (listed_id == own_id || abstains) {
            return;
        }
        let may_replace = || {
            departed_or_abstaining_voter(cx.view())
                .or_else(|| self.long_absent_voter(cx.view(), cx.now))
                .is_some()
        };
        let is_needed_as_voter = !abstains && (has_vacancy(cx.view()) || may_replace());
        if listed_id.is_none() && !is_needed_as_voter {
            // This member has been removed, or another has filled the vacancy.
            return Self::release_voter_id(cx);
        }
        // Let senior members ask first.
        if listed_id.is_none() && seniors_can_fill_vacancies(cx.view()) {
            self.awaits_seniors_since = Some(awaits_seniors_since);
            if cx.now.since(awaits_seniors_since) < SENIORS_FIRST_TIME {
                return cx.log.poll_later(cx.now);
            }
        }
        Self::ask_to_vote(cx);
    }

    /// Gives up this member's voter id (the event `VoteGivenUp`), once the voters no longer need its records.
    fn release_voter_id(cx: &mut Context<'_>) {
        match cx.log.group().map(Group::is_needed) {
            Some(false) => cx.forget_voter(StrongEvent::VoteGivenUp),
            // Voters send no log messages to a non-voter. So ask them for handshakes, which are this member's only way
            // to learn that its records are no longer needed.
            Some(true) => {
                let mut linked_voters: Vec<_> =
                    cx.hard_state.ledger.voter_set.values().copied().collect();
                linked_voters.retain(|it| cx.gossip.peers().live(*it).is_some());
                linked_voters
                    .into_iter()
                    .for_each(|voter| cx.emit(Effect::RequestHandshake(voter)));
            }
            None => {}
        }
    }

    /// Asks the linked voters to add this member, which first takes a voter id if it has none.
    fn ask_to_vote(cx: &mut Context<'_>) {
        let voter = match cx.hard_state.voter {
            Some(voter) => voter,
            None => {
                let voter = candidate_id(cx);
                cx.hard_state.become_candidate(voter);
                cx.record_hard_state();
                voter
            }
        };
        let voter_set = cx.hard_state.ledger.voter_set.values().copied();
        let others: Vec<_> = voter_set
            .filter(|node| {
                *node != cx.state.config().node && cx.gossip.peers().live(*node).is_some()
            })
            .collect();
        // Usually only the manager acts on the request. This member cannot tell which voter that is, so it asks all.
        for node in others {
            cx.defer(FollowUp::SendDurably(node, StrongMessage::AddVoter { voter }));
        }
    }

    /// If this voter is the manager, does the first of these that applies:
    /// 1. If a new voter is not ready yet, waits for it, or removes it again if it is down.
    /// 2. If the consensus library's voters differ from the ledger's, reconfigures the library.
    /// 3. If there are too many voters, removes one.
    fn manage_voters(&self, cx: &mut Context<'_>) {
        if !cx.log.follows(cx.hard_state) || cx.hard_state.ledger.phase != Phase::Settled {
            return;
        }
        let ledger = &cx.hard_state.ledger;
        let Some(mut library_voters) = cx.log.group().map(Group::latest_voters) else {
            return;
        };
        if !is_manager(cx.view(), &library_voters) {
            return;
        }
        let ledger_voters: Vec<Voter> = ledger.voter_set.keys().copied().collect();
        // Four voters tolerate no more failures than three. So a set of even size that cannot grow loses one voter,
        // unless it has only two.
        let is_even_and_cannot_grow = ledger_voters.len()
            > target_count_for(cx.view(), ledger_voters.len()).max(2)
            && !has_vacancy(cx.view());
        let absent_for_shrink = self.absent_voter_for_shrink(cx.view(), cx.now);
        let has_too_many = ledger.voter_set.len() > target_count_for_eligible(cx.view())
            || is_even_and_cannot_grow
            || absent_for_shrink.is_some();
        let voter_to_drop = departed_or_abstaining_voter(cx.view()).or(absent_for_shrink);
        let has_quorum = cx.view().has_quorum();
        // Once the library counts a new voter, the quorum may depend on it. So wait until it has reported, under its
        // new voter id, that it has applied the entry that added it.
        let has_applied_addition = |voter: &Voter| {
            let progress = cx.log.progress_of(*voter);
            progress.is_some_and(|(_, applied)| applied >= self.last_change_slot)
        };
        let mut new_voters =
            ledger.voter_set.iter().filter(|(voter, _)| !library_voters.contains(voter));
        let unready_voter = new_voters
            .find(|(voter, _)| !has_applied_addition(voter))
            .map(|(voter, node)| (*voter, *node));
        library_voters.sort_unstable();
        if let Some((voter, node)) = unready_voter {
            if cx.gossip.peers().live(node).is_none() {
                propose_voter_changes(cx, vec![(voter, None)]);
            }
        } else if library_voters != ledger_voters {
            // The new set must have a quorum. If the library is busy with another change, the next poll retries.
            if has_quorum {
                // The first voter in the order becomes the primary, which drives the log until the next change takes
                // effect.
                let order = self.primary.rank_voters(cx.view(), cx.now);
                cx.log.reconfigure(cx.now, &order);
            }
        } else if has_too_many
            && has_quorum
            && let Some(voter) = voter_to_drop.or_else(|| surplus_voter(cx.view()))
        {
            propose_voter_changes(cx, vec![(voter, None)]);
        }
    }

    /// Handles a peer's request to be added to the voter set under the id `voter`. Proposes that if there is a vacancy,
    /// or a voter that the peer can replace.
    pub(crate) fn receive_candidate(&self, cx: &mut Context<'_>, peer: NodeId, voter: Voter) {
        let ledger = &cx.hard_state.ledger;
        if ledger.voter_set.get(&voter) == Some(&peer) {
            // The peer does not know yet that it is a voter.
            return cx.emit(Effect::Handshake(peer));
        }
        if !cx.log.follows(cx.hard_state)
            || ledger.phase != Phase::Settled
            || ledger.voter_set.contains_key(&voter)
        {
            return;
        }
        let Some(group) = cx.log.group() else { return };
        let mut library_voters = group.latest_voters();
        library_voters.sort_unstable();
        if !library_voters.iter().eq(ledger.voter_set.keys()) {
            // The ledger has changed, but the library has not followed yet, so no further change may begin. But the
            // peer's request may show that the running change cannot complete. Revert it in two cases:
            // - It adds the peer under a voter id that the peer has given up since.
            // - It removes the peer, and the new set has no quorum without it.
            let abandoned_id =
                ledger.voter_of(peer).filter(|voter| !library_voters.contains(voter));
            if let Some(voter) = abandoned_id {
                propose_voter_changes(cx, vec![(voter, None)]);
            } else if library_voters.contains(&voter) && !cx.view().has_quorum() {
                propose_voter_changes(cx, vec![(voter, Some(peer))]);
            }
            return;
        }
        // Without a quorum, the proposal would be decided only much later. By then the voter that it replaces may have
        // returned.
        if !cx.view().has_quorum() {
            return;
        }
        // Only the manager replaces absent voters. If the link between voters A and B is down, each considers the other
        // absent, and they would otherwise undo each other's changes.
        //
        // If the peer would only fill a vacancy, that is left to the manager too. But any voter may propose to add the
        // peer if the ledger lists the peer under an old id, or if a voter has departed or abstains. Such a proposal
        // may end up filling a vacancy instead; see `replaced` below.
        let is_manager = is_manager(cx.view(), &library_voters);
        let absent = self.long_absent_voter(cx.view(), cx.now).filter(|_| is_manager);
        let old_id = ledger.voter_of(peer);
        let replaceable = old_id.or_else(|| departed_or_abstaining_voter(cx.view())).or(absent);
        let is_eligible = may_vote(cx.view(), peer);
        let can_grow = has_vacancy(cx.view());
        if !is_eligible || replaceable.is_none() && !(can_grow && is_manager) {
            return;
        }
        // If there is only one voter, it stays until its successor has been added, and is then removed as surplus.
        let is_only_voter = ledger.voter_set.len() == 1;
        // If there is a vacancy, the peer fills it and replaces no other member. Its own old id is still removed.
        let replaced = replaceable.filter(|_| !is_only_voter && (!can_grow || old_id.is_some()));
        let removal = replaced.map(|voter| (voter, None));
        propose_voter_changes(cx, removal.into_iter().chain([(voter, Some(peer))]).collect());
    }

    /// Applies a decided change of the voter set. In `changes`, a voter id with a node is added, and one with `None` is
    /// removed. The change is ignored if another one was decided since it was proposed, so that the ledger's count no
    /// longer equals `reconfigurations_before`.
    pub(crate) fn apply_voter_changes(
        &mut self,
        cx: &mut Context<'_>,
        changes: &[(Voter, Option<NodeId>)],
        reconfigurations_before: u64,
    ) {
        let hard_state = &mut *cx.hard_state;
        // The voter set must not change during a mode switch. The switch relies on a majority of these same voters
        // having stored the data with which the strong epoch begins.
        if hard_state.ledger.phase != Phase::Settled
            || reconfigurations_before != hard_state.ledger.reconfigurations
        {
            return;
        }
        let changed_count =
            changes.iter().filter(|(voter, node)| hard_state.change_voter(*voter, *node)).count();
        if changed_count == 0 {
            // A voter that wants to become primary first proposes an entry that adds itself again, which changes
            // nothing. The module `primary` calls that a campaign. If this is such an entry of this voter, it may now
            // take over.
            if hard_state.voter.is_some_and(|it| changes == [(it, Some(cx.state.config().node))]) {
                self.primary.apply_campaign(cx);
            }
            return;
        }
        hard_state.ledger.reconfigurations += 1;
        cx.hard_state.confirm_own_vote();
        // Only a removal without a replacement waits for `HANDOVER_TIME`. A replaced voter is gone, or has forgotten
        // its proposals.
        let is_removal_only = changes.iter().all(|(_, node)| node.is_none());
        self.voter_removed_at = is_removal_only.then_some(cx.now);
        self.last_change_slot = cx.hard_state.ledger.slot;
        cx.log.mark_hard_state_changed();
        self.voters_checked_at = None;
        cx.log.poll_now(cx.now);
        cx.emit(Effect::HandshakeAll);
    }

    /// Sets the requested number of voters to `wanted`, if it still is `before`.
    pub(crate) fn apply_wanted_voters(&mut self, cx: &mut Context<'_>, wanted: u32, before: u32) {
        cx.log.poll_now(cx.now);
        let ledger = &mut cx.hard_state.ledger;
        if ledger.wanted != before {
            return;
        }
        ledger.wanted = wanted;
        cx.log.mark_hard_state_changed();
        self.voters_checked_at = None;
        cx.emit(Effect::HandshakeAll);
    }
}

/// Returns a random voter id that is not in the voter set.
///
/// It must also differ from the ids of former voters, since the log would drop entries under a reused id as duplicates.
/// Chance normally ensures that. But with `--seed`, a node's new replica draws the same random numbers as its previous
/// one. So the id also depends on the origin, which is new.
fn candidate_id(cx: &mut Context<'_>) -> Voter {
    loop {
        let voter = Voter((cx.state.rng().u32(..) ^ cx.state.config().origin.0 as u32).max(1));
        if !cx.hard_state.ledger.voter_set.contains_key(&voter) {
            return voter;
        }
    }
}

/// Whether a node is an active member that does not abstain.
fn may_vote(view: View<'_>, node: NodeId) -> bool {
    view.roster.active_origin(node).is_some() && !view.roster.abstaining.contains(&node)
}

/// Returns the members that may vote, whether or not they do.
fn eligible_members(view: View<'_>) -> impl Iterator<Item = NodeId> {
    view.roster.active_members().map(|(node, _)| node).filter(move |node| may_vote(view, *node))
}

/// Whether every vacancy can be filled by non-voters that are up and joined the cluster before this member. A voter
/// that is down counts as a vacancy too.
fn seniors_can_fill_vacancies(view: View<'_>) -> bool {
    let live = || eligible_members(view).filter(|node| view.gossip.is_linked(view.state, *node));
    let vacancy_count =
        target_count_for_live(view).saturating_sub(live().filter(|it| view.is_voter(*it)).count());
    let own_joined_at = view.roster.member_since(view.state.config().node);
    let seniors =
        live().filter(|it| !view.is_voter(*it) && view.roster.member_since(*it) < own_joined_at);
    seniors.count() >= vacancy_count.max(1)
}

/// Returns how many voters there should be, counting all eligible members, whether up or down.
fn target_count_for_eligible(view: View<'_>) -> usize {
    target_count_for(view, eligible_members(view).count())
}

/// Returns how many voters there could be now, counting only the eligible members that are up. A new voter that is down
/// would raise the majority without adding a vote.
fn target_count_for_live(view: View<'_>) -> usize {
    let live = eligible_members(view).filter(|node| view.gossip.is_linked(view.state, *node));
    target_count_for(view, live.count())
}

/// Whether the voter set should grow.
pub(super) fn has_vacancy(view: View<'_>) -> bool {
    view.hard_state.ledger.voter_set.len() < target_count_for_live(view)
}

/// Whether this member is linked with a majority of the voters in its ledger.
pub(crate) fn reaches_voter_majority(view: View<'_>) -> bool {
    let ledger = &view.hard_state.ledger;
    ledger.voter_set.values().filter(|node| view.gossip.is_linked(view.state, **node)).count()
        >= ledger.majority()
}

/// Returns how many voters a cluster of this size should have.
fn target_count_for(view: View<'_>, member_count: usize) -> usize {
    view.log.voter_count_for(view.hard_state.ledger.wanted as usize, member_count)
}

/// Returns the voters whose members have left or been retired.
fn departed_voters(view: View<'_>) -> impl Iterator<Item = (Voter, NodeId)> {
    let has_departed = move |node: &NodeId| {
        view.roster.member(*node).is_some() && view.roster.active_origin(*node).is_none()
    };
    let voter_set = view.hard_state.ledger.voter_set.iter().map(|(voter, node)| (*voter, *node));
    voter_set.filter(move |(_, node)| has_departed(node))
}

/// Returns a voter whose member has left or been retired, or else one that abstains. Such a voter is to be replaced.
fn departed_or_abstaining_voter(view: View<'_>) -> Option<Voter> {
    let abstaining =
        || view.roster.abstaining.iter().find_map(|it| view.hard_state.ledger.voter_of(*it));
    departed_voters(view).next().map(|(voter, _)| voter).or_else(abstaining)
}

/// Returns the former members that still count as voters, because there is no quorum to remove them.
pub(crate) fn unremovable_voters(view: View<'_>) -> Vec<NodeId> {
    let departed =
        departed_voters(view).filter(|_| depends_on_present_voters(view) && !view.has_quorum());
    departed.map(|(_, node)| node).collect()
}

/// Whether strong mode has fewer voters than the members that are up could provide. Voters that have left or been
/// retired do not count, and a new voter counts only once the consensus library uses it.
pub(crate) fn is_short_of_voters(view: View<'_>) -> bool {
    let remaining_count = view.hard_state.ledger.voter_set.len() - departed_voters(view).count();
    let slot = view.hard_state.ledger.slot;
    let configurations = view.log.group().into_iter().flat_map(|group| group.configurations(slot));
    view.hard_state.is_strong_mode()
        && configurations.map(<[_]>::len).fold(remaining_count, usize::min)
            < target_count_for_live(view)
}

/// Whether the cluster has two active members and more than one voter, so that neither member may fail. A new cluster
/// of two chooses only one voter, but a larger set that shrinks stops at two; see `surplus_voter`.
pub(crate) fn has_two_voters(view: View<'_>) -> bool {
    let ledger = &view.hard_state.ledger;
    ledger.voter_set.len() > 1 && ledger.wanted > 1 && view.roster.active_members().count() == 2
}

/// Whether this voter is the manager: the live voter with the lowest id that is also among `library_voters`, preferably
/// one that is active and does not abstain. If two voters act as manager, the first proposal in the log wins.
fn is_manager(view: View<'_>, library_voters: &[Voter]) -> bool {
    // A voter that the library has not added yet cannot manage: it may have restarted without its voter id.
    let is_up =
        |node: NodeId| node == view.state.config().node || view.gossip.peers().live(node).is_some();
    let voter_set = view.hard_state.ledger.voter_set.iter();
    let eligible =
        voter_set.filter(|(voter, node)| library_voters.contains(voter) && is_up(**node));
    let stays = |(_, node): &(&Voter, &NodeId)| may_vote(view, **node);
    let first = eligible.clone().find(stays).or_else(|| eligible.clone().next());
    first.map(|(_, node)| *node) == Some(view.state.config().node)
}

/// Whether the log still needs this member's vote: the member is a voter, or a former one whose records are still
/// needed.
///
/// The exception is a log that has lost its quorum in eventual mode. It can be replaced by a new log (`replacement`),
/// and so needs no vote.
pub(crate) fn is_vote_needed(view: View<'_>) -> bool {
    let votes =
        view.is_voter(view.state.config().node) || view.log.group().is_some_and(Group::is_needed);
    votes && (depends_on_present_voters(view) || view.has_quorum())
}

/// Returns the voters that are down, if stopping this member would cost the cluster a quorum that it needs. That is so
/// if no more of the other voters are up than down: for example, if of three voters this one and one other are up.
/// Otherwise returns an empty list.
pub(crate) fn down_voters_if_vote_is_critical(view: View<'_>) -> Vec<NodeId> {
    let voter_set = &view.hard_state.ledger.voter_set;
    let others = voter_set.values().copied().filter(|node| *node != view.state.config().node);
    let (up, down): (Vec<_>, Vec<_>) =
        others.partition(|node| view.gossip.peers().live(*node).is_some());
    let others_suffice = down.is_empty() || up.len() > down.len();
    if others_suffice || !is_vote_needed(view) || !depends_on_present_voters(view) {
        Vec::new()
    } else {
        down
    }
}

/// Proposes changes of the voter set. They are ignored if another change is decided first.
pub(super) fn propose_voter_changes(cx: &mut Context<'_>, changes: Vec<(Voter, Option<NodeId>)>) {
    let reconfigurations_before = cx.hard_state.ledger.reconfigurations;
    cx.log.propose_entry(cx.now, &Entry::ChangeVoters { changes, after: reconfigurations_before });
}

/// Returns the voter to remove from a set that is larger than requested, or has an even size. The extra voter slows
/// writes, and in a set of even size it tolerates no further failure.
///
/// An unreachable backup is removed first, then the member that joined last. Among equals, another backup goes before
/// this node, and the primary last. A set of two voters stays unless the requested number is one, because the second
/// keeps a copy of each write.
fn surplus_voter(view: View<'_>) -> Option<Voter> {
    let ledger = &view.hard_state.ledger;
    let voter_set = &ledger.voter_set;
    if voter_set.len() < 3 && ledger.wanted > 1 {
        return None;
    }
    let removal_priority = |(voter, node): &(&Voter, &NodeId)| {
        let is_own = **node == view.state.config().node;
        let is_backup = !is_own && Some(**voter) != view.log.primary();
        let is_down = is_backup && view.gossip.peers().live(**node).is_none();
        (is_down.then_some(Reverse(**voter)), view.roster.member_since(**node), is_backup, is_own)
    };
    voter_set.iter().max_by_key(removal_priority).map(|(voter, _)| *voter)
}
