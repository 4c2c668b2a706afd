//! Exchanges the voter set and the mode in handshakes.
//!
//! Non-voters and returning members learn the cluster's epoch from handshakes. A voter that follows the log trusts only
//! the log. A *group* is one log with its voters. Two groups that have both been in use cannot merge, and their
//! handshakes never get here (see `generation`).

use std::collections::BTreeSet;

use super::Voters;
use super::bootstrap::begin_group;
use super::voter_recovery::lift_fence;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::majority::majority_of;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::state::clock::Clock;
use crate::protocol::strong::context::{Context, Next, View};
use crate::protocol::strong::group::Group;
use crate::protocol::strong::history::Verdict;
use crate::protocol::wire::ledger::{Ledger, Phase, Voter};
use crate::protocol::wire::lineage::Lineage;
use crate::protocol::wire::strong_message::{Knows, StrongEvent};

/// The number of slots after which a change of the voters takes effect in the consensus library.
const CHANGE_SLOTS: u64 = 64;

impl Voters {
    /// Processes the group and ledger in a peer's handshake.
    pub(crate) fn receive_knows(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        epoch: Epoch,
        knows: Knows,
        verdict: Option<Verdict>,
    ) {
        let Knows { initial_config, ledger, heard, primary, votes, .. } = knows;
        let Some(initial_config) = initial_config else { return reach_epoch(cx, epoch) };
        recall(cx, peer, heard);
        let Some(theirs) = ledger else { return };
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
            // The peer learns of this group from the reply to its handshake.
            Some(Verdict::Keep | Verdict::Part) => return,
            Some(Verdict::Adopt) => self.leave_group(cx),
            None => {}
        }
        if ours != Some(initial_config.id) {
            // Adopt the peer's group: this node had none, or its own has lost the comparison.
            self.bootstrap = None;
            cx.standing.consent(initial_config);
            cx.standing.ledger = Ledger { epoch: cx.state.epoch(), ..Ledger::default() };
            cx.record_standing();
        } else if !cx.standing.has_group() {
            self.bootstrap = None;
            begin_group(cx, &initial_config);
        }
        let standing = &*cx.standing;
        // A candidate that abstains will not be added any more.
        let abstains = cx.roster.abstaining.contains(&cx.state.config().node);
        let is_removed = |voter: &Voter| {
            (standing.is_confirmed || abstains)
                && theirs.slot >= standing.ledger.slot
                && !theirs.voter_set.contains_key(voter)
        };
        match standing.voter.filter(is_removed) {
            // This voter has been removed, and the log may never deliver that decision to it.
            Some(voter) if !votes.is_empty() && !votes.contains(&voter) => {
                cx.forget_voter(StrongEvent::Unseated);
            }
            // The new voters may lack a quorum. This one takes their ledger, but keeps its records for old slots.
            Some(_) if theirs.slot - standing.ledger.slot > CHANGE_SLOTS => {
                cx.log.stop_following(cx.state, cx.standing, cx.output);
            }
            _ => {}
        }
        cx.log.plan_replay(cx.gossip.peers(), cx.standing, cx.now, peer, &theirs);
        if cx.log.is_replaying(cx.standing, cx.now) {
            cx.gossip.pause_deltas();
        }
        cx.log.hear_of_slots(cx.standing, theirs.slot);
        cx.log.hear_of_primary(primary);
        if !votes.is_empty() {
            self.voting = votes;
        }
        adopt(cx, theirs);
    }
}

/// Returns the group and ledger to send in a handshake with `peer`.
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
        // A non-voter knows of the switch only through its fence. A joining peer must learn of it too.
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

/// Returns the current and upcoming voters, once a majority of the current ones has applied all slots of earlier voter
/// sets.
///
/// The result is empty before that, because deciding such a slot again may need a former voter's records. It is also
/// empty if this member does not follow the log.
pub(crate) fn votes_alone(view: View<'_>) -> BTreeSet<Voter> {
    let slot = view.standing.ledger.slot;
    // A joining voter has the ledger before its library has caught up, and until then knows only past voters.
    let is_current = |group: &&Group| {
        group.committed() >= slot || group.orders(slot).any(|it| it.contains(&group.voter()))
    };
    let Some(group) =
        view.log.group().filter(is_current).filter(|_| view.log.follows(view.standing))
    else {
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

/// Adopts a peer's later epoch when neither node has a group. That happens if the peer's data was restored from a
/// cluster that had switched modes.
pub(crate) fn reach_epoch(cx: &mut Context<'_>, epoch: Epoch) {
    let is_eventual = !epoch.is_strong();
    if cx.standing.initial_config.is_none() && epoch > cx.state.epoch() && is_eventual {
        cx.state.begin_epoch(epoch);
        cx.standing.ledger.epoch = epoch;
        cx.record_standing();
    }
}

/// Adopts a newer ledger, unless this member gets the changes through the log.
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
        cx.state.raise_lamport(opened.lamport);
    }
    cx.standing.ledger = theirs;
    if enters {
        cx.then(Next::EnterEpoch);
    }
    cx.then(Next::RecordStanding);
}

/// Gives up this node's voter id if a peer has seen consensus records under that id which this node has lost.
fn recall(cx: &mut Context<'_>, peer: NodeId, heard: Option<(Voter, u64)>) {
    let own = cx.log.last_record_known_to(peer);
    if heard.is_some_and(|(voter, heard)| cx.standing.voter == Some(voter) && heard > own) {
        cx.forget_voter(StrongEvent::Forgot);
    }
}
