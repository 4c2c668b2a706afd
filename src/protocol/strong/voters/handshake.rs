//! Exchanges the voter set and the mode in handshakes.
//!
//! A *group* is one log with its voters, and is identified by its initial configuration. `GroupInfo` is the part of a
//! handshake that describes the sender's group, and includes its ledger.
//!
//! Non-voters and returning members learn the cluster's epoch from that ledger. A voter that follows the log, which
//! means that it applies the log's slots, takes its ledger only from the log.
//!
//! Two groups that have each been in strong mode without the other cannot merge. The shard stops their handshakes
//! before they get here (see `history`).

use std::collections::BTreeSet;

use super::Voters;
use super::bootstrap::begin_group;
use super::voter_recovery::lift_recovery_fence;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::majority::majority_of;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::strong::context::{Context, FollowUp, View};
use crate::protocol::strong::group::Group;
use crate::protocol::strong::history::GroupAction;
use crate::protocol::wire::ledger::{Ledger, Phase, Voter};
use crate::protocol::wire::strong_message::{GroupInfo, StrongEvent};

/// The consensus library puts a change of the voters into effect this many slots after the change was decided.
const VOTER_CHANGE_DELAY_SLOTS: u64 = 64;

impl Voters {
    /// Processes the group and ledger in a peer's handshake: adopts them if they win or are newer, and finds out
    /// whether this node has lost its vote.
    ///
    /// `epoch` is the peer's epoch. If the peer has another group, `action` says which of the two survives.
    pub(crate) fn receive_group_info(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        epoch: Epoch,
        group_info: GroupInfo,
        action: Option<GroupAction>,
    ) {
        let GroupInfo {
            initial_config,
            ledger,
            last_seen,
            primary,
            settled_voters: their_settled_voters,
            ..
        } = group_info;
        let Some(initial_config) = initial_config else { return adopt_epoch(cx, epoch) };
        check_lost_records(cx, peer, last_seen);
        let Some(their_ledger) = ledger else { return };
        let our_group_id =
            cx.hard_state.initial_config.as_ref().map(|initial_config| initial_config.id);
        if our_group_id == Some(initial_config.id) && cx.hard_state.ledger.voter_of(peer).is_some()
        {
            cx.log.on_handshake(peer);
        }
        match action {
            Some(GroupAction::AdoptSuccessor) => {
                // The only voter of this node's group has lost its records, and has begun a new group in its place. The
                // event `VoteGivenUp` reports that this node gives up its voter id.
                if cx.hard_state.voter.is_some() {
                    cx.forget_voter(StrongEvent::VoteGivenUp);
                }
                cx.hard_state.ledger.voter_set.clear();
            }
            // This node keeps its group, and the peer learns of it from the reply to its handshake.
            Some(GroupAction::Keep | GroupAction::StaySeparate) => return,
            Some(GroupAction::Adopt) => self.leave_group(cx),
            None => {}
        }
        if our_group_id != Some(initial_config.id) {
            // Adopt the peer's group: this node had none, or its own has lost the comparison.
            self.bootstrap = None;
            cx.hard_state.consent(initial_config);
            cx.hard_state.ledger = Ledger { epoch: cx.state.epoch(), ..Ledger::default() };
            cx.record_hard_state();
        } else if !cx.hard_state.has_group() {
            // This node has agreed to the bootstrap of this group (see `bootstrap`), and now learns that its log has
            // begun.
            self.bootstrap = None;
            begin_group(cx, &initial_config);
        }
        let hard_state = &*cx.hard_state;
        // Find out whether this node was removed from the voter set. Its voter id is missing from the peer's ledger in
        // that case, but also while it is a candidate that has yet to be added. So the id counts as removed only if
        // this node has seen it in the voter set before (`is_confirmed`), or if the id will never be added, because the
        // placement table tells this node not to vote (`abstains`).
        let abstains = cx.roster.abstaining.contains(&cx.state.config().node);
        let is_removed = |voter: &Voter| {
            (hard_state.is_confirmed || abstains)
                && their_ledger.slot >= hard_state.ledger.slot
                && !their_ledger.voter_set.contains_key(voter)
        };
        match hard_state.voter.filter(is_removed) {
            // The peer reports that no slot needs this voter's records any more (see `settled_voters`). Give up the id
            // now, rather than when the log delivers the removal: the other voters may never send that slot to a
            // removed voter.
            Some(voter)
                if !their_settled_voters.is_empty() && !their_settled_voters.contains(&voter) =>
            {
                cx.forget_voter(StrongEvent::VoteGivenUp);
            }
            // The peer is so far ahead that the removal may already be in effect, and then this voter gets no further
            // slots. It keeps its id, because the new voters may still need its records of old slots. But it stops
            // following the log, so that `adopt_ledger` below takes the peer's ledger.
            Some(_) if their_ledger.slot - hard_state.ledger.slot > VOTER_CHANGE_DELAY_SLOTS => {
                cx.log.stop_following(cx.state, cx.hard_state, cx.output);
            }
            _ => {}
        }
        // If this voter is far behind the peer, it fetches the missed slots (a *replay*). Meanwhile gossip must not
        // fetch the same writes again.
        cx.log.plan_replay(cx.gossip.peers(), cx.hard_state, cx.now, peer, &their_ledger);
        if cx.log.is_replaying(cx.hard_state, cx.now) {
            cx.gossip.pause_deltas();
        }
        cx.log.record_peer_slots(cx.hard_state, their_ledger.slot);
        cx.log.record_primary(primary);
        if !their_settled_voters.is_empty() {
            self.peer_settled_voters = their_settled_voters;
        }
        adopt_ledger(cx, their_ledger);
    }
}

/// Returns the group, the ledger and the time to send in a handshake with `peer`.
pub(crate) fn group_info(view: View<'_>, peer: NodeId) -> Box<GroupInfo> {
    let initial_config = view.hard_state.initial_config.clone();
    let lineage = view.hard_state.lineage.clone();
    let ledger = &view.hard_state.ledger;
    let voter_id = ledger.voter_of(peer);
    // Tell the peer the number of the last consensus record that this node has seen from it. If the peer no longer has
    // that record, it knows that it has lost votes (`check_lost_records`).
    let last_seen = voter_id.and_then(|voter| {
        let (last_record, _) = view.log.progress_of(voter)?;
        Some((voter, last_record))
    });
    let mut ledger = view.hard_state.has_group().then(|| ledger.clone());
    let hard_state = view.hard_state;
    if let Some(ledger) = &mut ledger
        && hard_state.fenced > ledger.epoch
        && ledger.phase == Phase::Settled
    {
        // This node is fenced for a mode switch, but its ledger shows none (`Phase::Settled`), because a non-voter does
        // not get the log's entries. A joining peer must learn of the switch too, so add it to the copy that is sent.
        // This node does not know which voter drives the switch, and names `Voter(0)`.
        let members = hard_state.fenced_with.clone();
        ledger.phase = Phase::Preparing { members, by: Voter(0), without: Vec::new() };
    }
    let (wall, primary) = (view.state.wall(), view.log.named_primary(view.hard_state));
    let settled = settled_voters(view);
    let lost_vote = view.lost_voter_id();
    Box::new(GroupInfo {
        initial_config,
        ledger,
        last_seen,
        wall,
        primary,
        settled_voters: settled,
        lineage,
        lost_vote,
        has_late_writes: hard_state.has_late_writes,
    })
}

/// Returns the voters of the next slot and of all known later ones, if no other voter is needed any more. A removed
/// voter that is not among them may delete its records.
///
/// Suppose that voter D has replaced voter C. Deciding a slot from before that change again may still need C's records.
/// That ends once a majority of the current voters has applied all those slots, and the voter set is then called
/// *settled*. The result is empty until then, and also if this member does not follow the log.
pub(crate) fn settled_voters(view: View<'_>) -> BTreeSet<Voter> {
    let slot = view.hard_state.ledger.slot;
    // A new voter gets the ledger before its instance of the consensus library (`Group`) has caught up. Until then the
    // library knows only past voter sets (*configurations*), so return no voters.
    let is_current = |group: &&Group| {
        group.decided_slot_count() >= slot
            || group.configurations(slot).any(|it| it.contains(&group.voter()))
    };
    let Some(group) =
        view.log.group().filter(is_current).filter(|_| view.log.follows(view.hard_state))
    else {
        return BTreeSet::new();
    };
    let first_slot = group.configuration_start(slot);
    let has_caught_up = |voter: &&Voter| {
        let progress = view.log.progress_of(**voter);
        **voter == group.voter() || progress.is_some_and(|(_, applied)| applied >= first_slot)
    };
    let current_voters = group.configurations(slot).next().unwrap_or_default();
    let is_settled =
        current_voters.iter().filter(has_caught_up).count() >= majority_of(current_voters.len());
    group.configurations(slot).flatten().copied().filter(|_| is_settled).collect()
}

/// Adopts a peer's later eventual epoch when neither node has a group. That happens if the peer's data was restored
/// from a cluster that had switched modes.
pub(crate) fn adopt_epoch(cx: &mut Context<'_>, epoch: Epoch) {
    let is_eventual = !epoch.is_strong();
    if cx.hard_state.initial_config.is_none() && epoch > cx.state.epoch() && is_eventual {
        cx.state.begin_epoch(epoch);
        cx.hard_state.ledger.epoch = epoch;
        cx.record_hard_state();
    }
}

/// Adopts a peer's ledger if it is newer, unless this member gets the changes through the log.
fn adopt_ledger(cx: &mut Context<'_>, theirs: Ledger) {
    let hard_state = &*cx.hard_state;
    let ours = &hard_state.ledger;
    let is_newer =
        (theirs.epoch, theirs.slot) > (ours.epoch, ours.slot) || ours.voter_set.is_empty();
    if !is_newer || hard_state.voter.is_some() && hard_state.following {
        return;
    }
    let is_new_epoch = theirs.epoch > cx.state.epoch();
    lift_recovery_fence(cx, &theirs);
    if let Some(opened) = &theirs.opened {
        // `opened` describes the last strong epoch.
        cx.state.raise_lamport(opened.lamport);
    }
    cx.hard_state.ledger = theirs;
    if is_new_epoch {
        cx.defer(FollowUp::EnterEpoch);
    }
    cx.defer(FollowUp::RecordHardState);
}

/// Gives up this node's voter id if a peer has seen consensus records under that id which this node has lost. The voter
/// could otherwise contradict its lost votes.
///
/// `last_seen` has the voter id that the peer knows for this node, and the number of the last record it saw from it.
fn check_lost_records(cx: &mut Context<'_>, peer: NodeId, last_seen: Option<(Voter, u64)>) {
    let last_own_record = cx.log.last_record_to_check(peer);
    let has_lost_records = last_seen.is_some_and(|(voter, record)| {
        cx.hard_state.voter == Some(voter) && record > last_own_record
    });
    if has_lost_records {
        cx.forget_voter(StrongEvent::Forgot);
    }
}
