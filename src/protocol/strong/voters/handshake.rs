//! What handshakes tell of the group and the mode.
//!
//! A member that does not vote, or has been away, learns here in which epoch the cluster is. A voter
//! that follows the log believes the log only. Two groups cannot become one once both have been in use:
//! such members do not take part with each other.

use std::collections::BTreeSet;

use super::Voters;
use super::bootstrap::begin_group;
use super::voter_recovery::lift_fence;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::majority::majority_of;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::state::clock::Clock;
use crate::protocol::strong::context::{Context, Next, View};
use crate::protocol::strong::history::Verdict;
use crate::protocol::wire::event::ProtocolViolation;
use crate::protocol::wire::ledger::{Ledger, Phase, Voter};
use crate::protocol::wire::lineage::Lineage;
use crate::protocol::wire::strong_message::{Knows, StrongEvent};

/// After how many slots a change of the voters takes effect in the library.
const CHANGE_SLOTS: u64 = 64;

impl Voters {
    /// Takes in what a peer tells; says whether it can be taken part with.
    pub(crate) fn receive_knows(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        epoch: Epoch,
        knows: Knows,
        verdict: Option<Verdict>,
    ) -> bool {
        let Knows { initial_config, ledger, heard, primary, votes, .. } = knows;
        let Some(initial_config) = initial_config else { return reach_epoch(cx, epoch) };
        recall(cx, heard);
        let Some(theirs) = ledger else { return true };
        let ours = cx.standing.initial_config.as_ref().map(|initial_config| initial_config.id);
        if ours == Some(initial_config.id) && cx.standing.ledger.voter_of(peer).is_some() {
            cx.log.note_hello(peer);
        }
        match verdict {
            Some(Verdict::Succeeded) => {
                if cx.standing.voter.is_some() {
                    cx.forget_voter(StrongEvent::Unseated);
                }
                cx.standing.ledger.voter_set.clear();
            }
            Some(Verdict::Part) => {
                let voters = |ledger: &Ledger| ledger.voter_set.values().copied().collect();
                let (ours, theirs) = (voters(&cx.standing.ledger), voters(&theirs));
                cx.output.tell_strong(StrongEvent::Strangers { peer, ours, theirs });
                cx.gossip.quarantine(cx.state, peer, ProtocolViolation::Stranger, cx.output);
                return false;
            }
            // The peer learns of this group from the handshake that answers.
            Some(Verdict::Keep) => return true,
            Some(Verdict::Adopt) => self.leave_group(cx),
            None => {}
        }
        if ours != Some(initial_config.id) {
            // Its own group gives way, or there was none.
            self.bootstrap = None;
            cx.standing.consent(initial_config);
            cx.standing.ledger = Ledger { epoch: cx.state.epoch(), ..Ledger::default() };
            cx.record_standing();
        } else if !cx.standing.has_group() {
            self.bootstrap = None;
            begin_group(cx, &initial_config);
        }
        let standing = &*cx.standing;
        let is_removed = |voter: &Voter| {
            standing.is_confirmed
                && theirs.slot >= standing.ledger.slot
                && !theirs.voter_set.contains_key(voter)
        };
        match standing.voter.filter(is_removed) {
            // The log goes on without this voter, which may never be told so by it.
            Some(voter) if !votes.is_empty() && !votes.contains(&voter) => {
                cx.forget_voter(StrongEvent::Unseated);
            }
            // The new voters may lack a quorum. This one takes their ledger, but keeps its records for old slots.
            Some(_) if theirs.slot - standing.ledger.slot > CHANGE_SLOTS => {
                cx.log.stop_following(cx.state, cx.standing, cx.output);
            }
            _ => {}
        }
        cx.log.hear_of_slots(cx.standing, theirs.slot);
        cx.log.hear_of_primary(primary);
        if !votes.is_empty() {
            self.voting = votes;
        }
        adopt(cx, theirs);
        true
    }
}

/// What to tell a peer.
pub(crate) fn knows(view: View<'_>, peer: NodeId) -> Option<Box<Knows>> {
    let initial_config = view.standing.initial_config.clone();
    let lineage = view.standing.lineage.clone();
    if initial_config.is_none()
        && lineage == Lineage::default()
        && view.state.clock() == Clock::Lamport
    {
        return None;
    }
    let ledger = &view.standing.ledger;
    let voter_id = ledger.voter_of(peer);
    let heard = voter_id.and_then(|voter| Some((voter, view.log.heard(voter)?.0)));
    let mut ledger = view.standing.has_group().then(|| ledger.clone());
    let standing = view.standing;
    if let Some(ledger) = &mut ledger
        && standing.fenced > ledger.epoch
        && ledger.phase == Phase::Settled
    {
        // It does not vote, and knows of the switch by its fence only. Who joins now has to know.
        let members = standing.fenced_with.clone();
        ledger.phase = Phase::Preparing { members, by: Voter(0), without: Vec::new() };
    }
    let (wall, primary) = (view.state.wall(), view.log.primary());
    let votes = votes_alone(view);
    let lost_vote = view.lost_vote();
    Some(Box::new(Knows {
        initial_config,
        ledger,
        heard,
        wall,
        primary,
        votes,
        lineage,
        lost_vote,
        has_late_writes: standing.has_late_writes,
    }))
}

/// Who votes from now on, once most of them have applied all slots that others voted on. Until then somebody
/// who votes no longer may be needed, with its records, to get one of these slots decided again. Nobody if
/// this member does not follow the log.
pub(crate) fn votes_alone(view: View<'_>) -> BTreeSet<Voter> {
    let slot = view.standing.ledger.slot;
    let Some(group) = view.log.group().filter(|_| view.log.follows(view.standing)) else {
        return BTreeSet::new();
    };
    let since = group.since(slot);
    let has_come = |voter: &&Voter| {
        let heard = view.log.heard(**voter);
        **voter == group.voter() || heard.is_some_and(|(_, applied)| applied >= since)
    };
    let now = group.orders(slot).next().unwrap_or_default();
    let alone = now.iter().filter(has_come).count() >= majority_of(now.len());
    group.orders(slot).flatten().copied().filter(|_| alone).collect()
}

/// Takes over a peer's epoch, if neither knows of a group: what it has was brought back from a cluster
/// that has switched.
pub(crate) fn reach_epoch(cx: &mut Context<'_>, epoch: Epoch) -> bool {
    let is_eventual = !epoch.is_strong();
    if cx.standing.initial_config.is_none() && epoch > cx.state.epoch() && is_eventual {
        cx.state.begin_epoch(epoch);
        cx.standing.ledger.epoch = epoch;
        cx.record_standing();
    }
    true
}

/// Takes over a ledger that is further than this member's own, unless the log brings it.
fn adopt(cx: &mut Context<'_>, theirs: Ledger) {
    let standing = &*cx.standing;
    let ours = &standing.ledger;
    let further =
        (theirs.epoch, theirs.slot) > (ours.epoch, ours.slot) || ours.voter_set.is_empty();
    if !further || standing.voter.is_some() && standing.following {
        return;
    }
    let enters = theirs.epoch > cx.state.epoch();
    lift_fence(cx, &theirs);
    if let Some(opened) = &theirs.opened {
        cx.state.reach(opened.lamport);
    }
    cx.standing.ledger = theirs;
    if enters {
        cx.then(Next::EnterEpoch);
    }
    cx.then(Next::RecordStanding);
}

/// Whether others have heard more of this voter than it remembers.
fn recall(cx: &mut Context<'_>, heard: Option<(Voter, u64)>) {
    let (Some((voter, heard)), true) = (heard, cx.standing.voter.is_some()) else {
        return;
    };
    let own = cx.log.last_record();
    if cx.standing.voter == Some(voter) && heard > own {
        cx.forget_voter(StrongEvent::Forgot);
    }
}
