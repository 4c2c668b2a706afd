//! Replaces voters that have lost their majority, in eventual mode.
//!
//! In eventual mode the log holds no data that the members lack. If it has lost its quorum, one member can therefore
//! begin a new *group* (a log with its voters), with itself as the only voter. The epoch and the data stay as they are,
//! and further voters are added as usual. This happens when a mode switch leaves the absent voters out, or
//! automatically once they are retired.
//!
//! Several groups may exist for a while: the old one, and replacements that were begun at the same time. When their
//! members meet, the handshakes keep one of them (see `history`).
//!
//! Until then, two groups cannot both open a strong epoch with the same members. Suppose that member A has begun a
//! replacement, and the old group tries to switch to strong mode. It would have to fence every member, but A accepts a
//! fence only from its own group's voters. Both groups can open a strong epoch only if each leaves the other's members
//! out. They then stay apart, like any two clusters that have been in strong mode.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Voters;
use super::bootstrap::fresh_voter;
use super::handshake::settled_voters;
use super::voter_set::has_vacancy;
use crate::protocol::model::integrity::Duty;
use crate::protocol::strong::context::{Context, View};
use crate::protocol::strong::event::Effect;
use crate::protocol::wire::event::Notice;
use crate::protocol::wire::ledger::{InitialConfig, Phase};
use crate::protocol::wire::strong_message::StrongEvent;

/// How long the quorum must be missing because of retired voters before the group is replaced. A removal of those
/// voters may be under way, and the wait lets it take effect first.
const REPLACE_AFTER: Duration = Duration::from_secs(2);

/// How many replaced groups a ledger remembers. A member that is still in an even older group is treated as part of
/// another cluster.
const REPLACED_MAX: usize = 64;

impl Voters {
    /// Replaces the group if it has had no quorum for `REPLACE_AFTER`, although this member exchanges writes with all
    /// active members. The missing votes then belong to members that have left or been retired. Of the active members,
    /// only the one that joined the cluster first does this.
    pub(super) fn replace_lost_group(&mut self, cx: &mut Context<'_>) {
        let view = cx.view();
        let should_replace = can_replace_group(view) && {
            let members = view.members_without(&[]);
            let longest_standing =
                members.iter().min_by_key(|node| view.roster.member_since(**node));
            longest_standing == Some(&cx.state.config().node)
                && members.iter().all(|it| view.exchanges_writes_with(*it))
        };
        self.quorum_lost_since = should_replace.then(|| self.quorum_lost_since.unwrap_or(cx.now));
        if self.quorum_lost_since.is_some_and(|since| cx.now.since(since) >= REPLACE_AFTER) {
            self.replace_group(cx);
        }
    }

    /// Begins a new group with this member as its only voter. The caller must have checked `can_replace_group`.
    pub(crate) fn replace_group(&mut self, cx: &mut Context<'_>) {
        let Some(old_config) = cx.hard_state.initial_config.clone() else { return };
        self.leave_group(cx);
        let voter = fresh_voter(cx, &old_config.voters);
        let voters = BTreeMap::from([(voter, cx.state.config().node)]);
        let mut id = [0; 16];
        cx.state.rng().fill(&mut id);
        let hard_state = &mut *cx.hard_state;
        let ledger = &mut hard_state.ledger;
        ledger.replaced.push((old_config.id, ledger.epoch));
        ledger.replaced.drain(..ledger.replaced.len().saturating_sub(REPLACED_MAX));
        (ledger.voter_set, ledger.slot) = (voters.clone(), 0);
        // A group begins once all of its voters have consented to it, and this member is the only one.
        hard_state.consent(InitialConfig { id, voters, ..old_config });
        hard_state.begin_log(Some(voter));
        cx.record_hard_state();
        cx.output.append.urgent = true;
        let notice = "most voters are gone: the members that are up choose new ones";
        cx.state.notify(Notice::Info(notice.to_owned()));
        cx.emit(Effect::HandshakeAll);
    }

    /// Drops this member's vote and its state of the log, before it enters another group.
    pub(super) fn leave_group(&mut self, cx: &mut Context<'_>) {
        if cx.hard_state.voter.is_some() {
            cx.forget_voter(StrongEvent::VoteGivenUp);
        }
        self.reset();
        cx.log.reset();
        cx.hard_state.clear_former_voters();
        cx.log.poll_now(cx.now);
    }
}

/// Whether the cluster depends on its present voters, so that they cannot be replaced: in strong mode, or during a
/// switch.
pub(crate) fn depends_on_present_voters(view: View<'_>) -> bool {
    view.hard_state.is_strong_mode()
        || view.hard_state.ledger.phase != Phase::Settled
        || view.is_fenced()
}

/// Whether the voters have no quorum, and this member could begin a new group.
pub(crate) fn can_replace_group(view: View<'_>) -> bool {
    let (hard_state, state) = (view.hard_state, view.state);
    let has_lost_quorum =
        hard_state.has_group() && !depends_on_present_voters(view) && !view.has_quorum();
    let is_ineligible =
        view.has_lost_only_vote() || hard_state.is_superseded() || view.roster.is_leaving();
    // A member may not vouch that its data is complete if its journal is damaged or it is resyncing. `left_out` means
    // that it has missed a switch and must still resync.
    let may_lack_data = !state.may(Duty::Vouch) || hard_state.left_out;
    has_lost_quorum
        && !is_ineligible
        && !may_lack_data
        // This member must hold all writes of the last strong epoch.
        && hard_state.ledger.has_last_strong_data(state.vector())
        // Its roster must list all old voters. A node that has just joined may not know the members yet, and would take
        // those voters for gone.
        && hard_state.ledger.voter_set.values().all(|node| view.roster.member(*node).is_some())
}

/// Whether the cluster is in eventual mode, its group is a replacement, and that group still lacks voters or has added
/// some whose addition is not in effect yet. The voter set cannot change during a switch, so a switch to strong mode
/// first waits a while for that to end.
pub(crate) fn is_replacement_growing(view: View<'_>) -> bool {
    let ledger = &view.hard_state.ledger;
    !ledger.replaced.is_empty()
        && !view.hard_state.is_strong_mode()
        && (has_vacancy(view) || !settled_voters(view).iter().eq(ledger.voter_set.keys()))
}
