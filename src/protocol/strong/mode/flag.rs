//! Switches the mode when members restart with a changed `--consistency`, here called *the flag*.
//!
//! Each node stores the flag of its previous start. If a node starts with a new or different flag, and that flag names
//! the mode that the cluster is not in, the node publishes a *mode request* in its roster entry. Once a majority of the
//! members have one (`Tally::can_switch_mode`), one of them asks for an ordinary switch. A switch to strong mode leaves
//! out the members that stay away, unless those could begin a strong mode of their own (`may_leave_out`).
//!
//! A flag stays on a node's command line long after it was set, and must not undo a later decision of the operator. So
//! a mode request stops being *valid*, and no longer counts towards the majority, in two cases:
//! - The mode changes. The request records which strong epoch was the last when it was made, so it does not become
//!   valid again if the mode changes back.
//! - The operator runs `quorumor mode` with the present mode. That *cancels* the requests that the contacted node knows
//!   of.
//!
//! `FlagChange` says how far a node has got with its flag:
//! - `Changed`: the flag differs from that of the previous start, and the node does not know the cluster's mode yet.
//! - `Requested`: the node has a mode request.
//! - `Settled`: there is nothing more to do.
//! - `Unknown`: the node has a new directory, and so no previous start to compare with (see `inherit_flag`).
//!
//! A new cluster that starts in strong mode is a separate case, in the module `start`. In this file, `has_group` means
//! that the cluster has voters, and `exchanges_writes_with` is also true for this node itself.

use std::time::Duration;

use super::Switch;
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::roster::Declaration;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::majority::RUNNING_MIN;
use crate::protocol::strong::context::{Context, View};
use crate::protocol::strong::voters::{Voters, depends_on_present_voters};
use crate::protocol::wire::declaration::ModeRequest;
use crate::protocol::wire::event::Notice;
use crate::protocol::wire::hard_state::{FlagChange, StoredFlag};
use crate::protocol::wire::ledger::Phase;
use crate::protocol::wire::switch::SwitchOrder;
use crate::text::counted;

/// How long a member must be away before a switch to strong mode goes ahead without it, if the flags have requested
/// that switch. It is long enough for a restart.
pub(crate) const LEAVE_OUT_AFTER: Duration = Duration::from_secs(7);

/// On slow links, `LEAVE_OUT_AFTER` is extended for this many round trips.
const LEAVE_OUT_ROUND_TRIPS: u32 = 3;

/// The condition that blocks a requested switch.
#[derive(Debug)]
pub(crate) enum SwitchBlocker {
    /// This node has not reached enough members to know the cluster's present mode.
    UnknownMode,
    /// `requester_count` members have a changed flag, and `missing_count` of the `others` must also restart with one.
    TooFewRestarts { requester_count: usize, missing_count: usize, others: Vec<NodeId> },
    /// These members are unreachable, and a switch to strong mode must fence them or leave them out.
    UnreachableMembers(Vec<NodeId>),
    /// Too few voters are reachable for the log to decide the switch.
    NoQuorum,
}

impl Switch {
    /// Returns the mode that the flags request, and what that switch waits for. Returns `None` if no flag requests a
    /// switch, if nothing blocks it, or if the node only waits for the first members of a new cluster (see the module
    /// `start`).
    pub(crate) fn flag_blocker(&self, view: View<'_>) -> Option<(Mode, SwitchBlocker)> {
        let (to, members) = (other_mode(view), view.members_without(&[]));
        let awaits_first_strong = self.awaits_first_strong(view);
        let is_alone_in_new_cluster = awaits_first_strong && members.len() == 1;
        let is_requested = || has_changed_to(view, to) || !mode_requesters(view).is_empty();
        if is_alone_in_new_cluster || !is_requested() {
            return None;
        }
        match self.switch_blocker(view)? {
            // A cluster's first switch to strong mode needs the flag at only one member. If all members are reachable,
            // none of them has to restart.
            SwitchBlocker::TooFewRestarts { .. }
                if awaits_first_strong
                    && members.iter().all(|it| view.exchanges_writes_with(*it)) =>
            {
                None
            }
            blocker => Some((to, blocker)),
        }
    }

    /// Describes the result of `flag_blocker` as the text of `strong.waits` in `/status`.
    pub(crate) fn describe_flag_blocker(&self, view: View<'_>) -> Option<String> {
        let (mode, (to, blocker)) = (view.hard_state.ledger.mode(), self.flag_blocker(view)?);
        let (awaited, remedy) = match blocker {
            SwitchBlocker::UnknownMode => {
                ("contact with a majority of the members".to_owned(), "start the others".to_owned())
            }
            SwitchBlocker::TooFewRestarts { missing_count: missing, .. } => (
                format!(
                    "{} to restart with a changed `--consistency {to}`",
                    counted(missing, "more member")
                ),
                format!("`quorumor mode {to}` switches now"),
            ),
            SwitchBlocker::UnreachableMembers(nodes) => {
                let names: Vec<_> = nodes.iter().map(|node| view.roster.label(*node)).collect();
                let remedy = if may_leave_out(view, &nodes) {
                    format!("a member that is away for {LEAVE_OUT_AFTER:?} is left out")
                } else {
                    "`quorumor mode strong` shows how to leave them out".to_owned()
                };
                (format!("{} to come up", names.join(", ")), remedy)
            }
            SwitchBlocker::NoQuorum => (
                "a majority of the voters".to_owned(),
                "start them, or run `quorumor recover` if they are lost".to_owned(),
            ),
        };
        Some(format!(
            "{awaited} before switching to {to} mode; {remedy}; `quorumor mode {mode}` cancels the switch"
        ))
    }

    /// Returns a warning if this node's flag disagrees with the cluster's mode and will not switch it.
    pub(crate) fn flag_warning(&self, view: View<'_>) -> Option<String> {
        let (flag, mode) = (current_flag(view)?, view.hard_state.ledger.mode());
        let is_ignored = flag != mode && !has_changed_to(view, flag) && !self.awaits_strong(view);
        (is_ignored && self.knows_mode(view)).then(|| {
            format!(
                "this node runs with `--consistency {flag}`, but the cluster is in {mode} mode: run \
                 `quorumor mode {flag}` to switch it, or restart this node with `--consistency {mode}`"
            )
        })
    }

    /// Stores the flag of this start, and whether it differs from the flag of the previous start.
    pub(crate) fn store_flag(&mut self, cx: &mut Context<'_>) {
        let flag = current_flag(cx.view());
        let stored = match cx.hard_state.flag.clone() {
            Some(stored) if flag == stored.mode => stored,
            Some(stored) if flag.is_none() => {
                StoredFlag { mode: None, change: FlagChange::Settled, ..stored }
            }
            Some(stored) => StoredFlag { mode: flag, change: FlagChange::Changed, ..stored },
            None => {
                // Release 0.1.0 stored no flag, so a directory with data and no stored flag counts as unchanged.
                let is_new = cx.state.vector().is_empty() && !cx.hard_state.has_group();
                let change = if is_new { FlagChange::Unknown } else { FlagChange::Settled };
                StoredFlag { mode: flag, change, cancelled: Vec::new(), declined: false }
            }
        };
        self.flag_switch.is_declined |= stored.declined;
        record_flag(cx, stored);
    }

    /// Whether a switch is in progress, or is about to begin because the flags request it and nothing blocks it.
    pub(crate) fn is_switch_due(&self, view: View<'_>, voters: &Voters) -> bool {
        let can_start_strong = || {
            self.is_strong_start_awaited(view, voters)
                && self.missing_to_start(view, voters) == 0
                && self.start_waits_for(view, voters).is_empty()
        };
        is_switching(view, voters) || self.switch_blocker(view).is_none() || can_start_strong()
    }

    /// Records durably that an operator has chosen eventual mode before the cluster's first strong epoch. An unchanged
    /// `--consistency strong` then no longer starts strong mode.
    pub(super) fn decline_strong_start(&mut self, cx: &mut Context<'_>) {
        self.flag_switch.is_declined = true;
        update_flag(cx, |stored| stored.declined = true);
    }

    /// Whether this node can trust the mode in its ledger. The cluster may have switched while the node was off, so the
    /// node must first reach a majority.
    fn knows_mode(&self, view: View<'_>) -> bool {
        // Either majority is enough: one of all members, or one of the members that are not resting (have not announced
        // a clean stop).
        let gossips_with_majority =
            || view.tally(|node| view.exchanges_writes_with(node)).missing() == 0;
        let is_linked_to_running_majority =
            || view.roster.is_linked_to_majority(view.state, view.gossip, &[]);
        match view.members_without(&[]).len() {
            // A node that knows no other member may just not have met its cluster yet. It trusts its mode only if it
            // has voters, or if an operator has chosen eventual mode.
            1 => view.hard_state.has_group() || self.flag_switch.is_declined,
            _ => {
                view.has_caught_up_since_start()
                    && (gossips_with_majority() || is_linked_to_running_majority())
            }
        }
    }

    /// Returns the first condition that keeps the flags from switching to the other mode, or `None` if they may.
    fn switch_blocker(&self, view: View<'_>) -> Option<SwitchBlocker> {
        let mut unreachable = view.members_without(&[]);
        let requesting = mode_requesters(view);
        let tally = view.tally(|node| requesting.contains(&node));
        unreachable.retain(|node| !view.exchanges_writes_with(*node));
        if !self.knows_mode(view) {
            Some(SwitchBlocker::UnknownMode)
        } else if !tally.can_switch_mode() {
            let others = view.members_without(&requesting);
            Some(SwitchBlocker::TooFewRestarts {
                requester_count: requesting.len(),
                missing_count: tally.missing(),
                others,
            })
        } else if !view.hard_state.is_strong_mode() && !unreachable.is_empty() {
            Some(SwitchBlocker::UnreachableMembers(unreachable))
        } else {
            let lacks_quorum = view.hard_state.has_group()
                && depends_on_present_voters(view)
                && !view.has_quorum();
            lacks_quorum.then_some(SwitchBlocker::NoQuorum)
        }
    }

    /// Whether this node delays its clients' requests because its flag asks for strong mode, and absent members keep
    /// that switch from starting. The readiness check reports this.
    ///
    /// The result is false if the absent members are not the obstacle: the switch still waits for more members to
    /// restart with the flag, and could then leave the absent ones out.
    pub(crate) fn is_flag_blocked(&self, view: View<'_>) -> bool {
        let mut absent = view.members_without(&[]);
        absent.retain(|node| !view.gossip.is_linked(view.state, *node));
        let awaits_restarts =
            matches!(self.switch_blocker(view), Some(SwitchBlocker::TooFewRestarts { .. }));
        let may_switch_without_absent =
            || absent.is_empty() || awaits_restarts && may_leave_out(view, &absent);
        flag_awaits_strong(view)
            && is_flag_pending(view)
            && view.has_caught_up_since_start()
            && !may_switch_without_absent()
    }

    /// Logs `flag_warning`, unless that text was the last one logged.
    fn report_ignored_flag(&mut self, cx: &mut Context<'_>) {
        let warning = self.flag_warning(cx.view());
        if let Some(warning) = warning.filter(|warning| *warning != self.flag_switch.logged_warning)
        {
            self.flag_switch.logged_warning.clone_from(&warning);
            cx.state.notify(Notice::Info(warning));
        }
    }

    /// Makes this node's mode request once the cluster's mode is known, and withdraws it once it is no longer valid.
    /// Returns false if the node cannot act on its flag now.
    pub(crate) fn update_mode_request(&mut self, cx: &mut Context<'_>) -> bool {
        if cx.view().launch().is_none() || !cx.state.may(Duty::Consensus) || cx.roster.is_leaving()
        {
            return false;
        }
        let change = match (flag_change(cx.view()), current_flag(cx.view())) {
            (FlagChange::Changed, Some(to)) if self.knows_mode(cx.view()) => {
                if to == other_mode(cx.view()) {
                    FlagChange::Requested(ModeRequest {
                        id: cx.state.rng().u64(..),
                        to,
                        after: cx.view().last_strong_epoch(),
                    })
                } else {
                    FlagChange::Settled
                }
            }
            (FlagChange::Requested(request), _) if !is_valid_request(cx.view(), &request) => {
                self.drop_flag_requests();
                FlagChange::Settled
            }
            // This new node has voters although its roster is still empty, so it has begun strong mode on its own. It
            // replaces no member, and so has no flag to inherit.
            (FlagChange::Unknown, _)
                if cx.hard_state.has_group() && cx.roster.members().next().is_none() =>
            {
                FlagChange::Settled
            }
            (change, _) => change,
        };
        update_flag(cx, |stored| stored.change = change);
        true
    }

    /// Asks for the switch if nothing blocks it. Only one member does so: the one with the smallest id among those that
    /// have a mode request and are linked. If absent members block the switch, it goes ahead without them once they
    /// have been away for `LEAVE_OUT_AFTER`, provided that `may_leave_out` allows it.
    pub(crate) fn request_switch(&mut self, cx: &mut Context<'_>) {
        self.report_ignored_flag(cx);
        let first_polled_at = *self.flag_switch.first_polled_at.get_or_insert(cx.now);
        let first_requester = mode_requesters(cx.view())
            .into_iter()
            .find(|node| cx.gossip.is_linked(cx.state, *node));
        if first_requester != Some(cx.state.config().node) {
            return;
        }
        let timeout =
            LEAVE_OUT_AFTER + cx.gossip.peers().slack.times(LEAVE_OUT_ROUND_TRIPS, cx.now);
        let stays_away = |node: &NodeId| {
            let since = cx.roster.absent_since(*node).unwrap_or(first_polled_at);
            !cx.gossip.is_linked(cx.state, *node) && cx.now.since(since) >= timeout
        };
        let left_out = match self.switch_blocker(cx.view()) {
            None => Vec::new(),
            Some(SwitchBlocker::UnreachableMembers(nodes))
                if nodes.iter().all(stays_away) && may_leave_out(cx.view(), &nodes) =>
            {
                nodes
            }
            Some(_) => return,
        };
        self.try_switch(
            cx,
            SwitchOrder { without: left_out, ..SwitchOrder::to(other_mode(cx.view())) },
        );
    }
}

/// Whether the reachable members may begin strong mode without the `absent` ones. In a network partition each side
/// decides this for itself. At most one may get `true`, or there would be two strong clusters.
///
/// The *running majority* is a majority of the members that are not resting. At most one side has it.
/// 1. A side with the running majority may begin if it is the larger side, or has at least `RUNNING_MIN` (3) members.
/// 2. A side without it may begin if it is the larger side, and fewer than `RUNNING_MIN` members are absent. The absent
///    side then fails rule 1, even if it has the running majority.
///
/// For example, 3 of 7 members may begin if the other 4 are resting. But 2 of 5 may not, even if the other 3 are
/// resting, because those 3 could start again elsewhere and begin as the larger side.
fn may_leave_out(view: View<'_>, absent: &[NodeId]) -> bool {
    let reachable_count = view.members_without(absent).len();
    if view.roster.is_linked_to_majority(view.state, view.gossip, &[]) {
        reachable_count > absent.len() || reachable_count >= RUNNING_MIN
    } else {
        reachable_count > absent.len() && absent.len() < RUNNING_MIN
    }
}

/// Returns a warning if a switch to strong mode here could split the cluster, because the unreachable members could
/// switch on their side too. There is no such risk once in strong mode, or in the control shard, because only the side
/// with a majority of the voters can continue a running log.
pub(crate) fn split_warning(view: View<'_>) -> Option<&'static str> {
    let (reachable, absent): (Vec<_>, Vec<_>) = (view.members_without(&[]).into_iter())
        .partition(|node| view.gossip.is_linked(view.state, *node));
    let is_minority = if absent.is_empty() {
        // All active members are linked, but they may be a minority that has retired the rest of its cluster. Assume so
        // if they are fewer than `RUNNING_MIN`, and the retired members with a backlog outnumber them. With
        // `RUNNING_MIN` or more, assume that the retired members were only short-lived ones.
        reachable.len() < RUNNING_MIN && view.roster.backlogged_members().len() > reachable.len()
    } else {
        !may_leave_out(view, &absent)
    };
    (is_minority && !view.hard_state.is_strong_mode()).then_some(
        "Without a majority of the members, strong mode here makes a separate cluster: if the \
         others switch too, or already have, the two never merge",
    )
}

/// Decides whether the flag of a node with a new directory counts as changed. Such a node has no previous start, so it
/// compares its flag with that of its `predecessor`, the member that it replaces.
/// - If the flags differ, the flag counts as changed.
/// - If they are equal, the node takes over the predecessor's mode request, if there is one.
/// - If the node has no predecessor or no flag, there is nothing to do.
pub(crate) fn inherit_flag(cx: &mut Context<'_>, predecessor: Option<NodeId>) {
    if flag_change(cx.view()) != FlagChange::Unknown {
        return;
    }
    let previous = predecessor.and_then(|node| cx.roster.declaration(node)).cloned();
    update_flag(cx, |stored| {
        stored.change = FlagChange::Settled;
        let Some(previous) = previous.filter(|_| stored.mode.is_some()) else { return };
        stored.change = if stored.mode == previous.flag {
            previous.request.map_or(FlagChange::Settled, FlagChange::Requested)
        } else {
            FlagChange::Changed
        };
    });
}

/// Returns what this node publishes about its flag in its roster entry: the flag, its mode request, and the requests
/// that were cancelled here.
pub(crate) fn flag_declaration(view: View<'_>) -> Declaration {
    let Some(stored) = &view.hard_state.flag else { return Declaration::default() };
    let (flag, cancelled) = (stored.mode, stored.cancelled.clone());
    Declaration { flag, request: own_mode_request(view), cancelled, ..Declaration::default() }
}

/// Whether this node delays its clients' requests because its flag asks for strong mode.
pub(super) fn flag_awaits_strong(view: View<'_>) -> bool {
    current_flag(view) == Some(Mode::Strong)
        && flag_change(view) != FlagChange::Settled
        && !view.hard_state.is_strong_mode()
}

/// Whether this node's flag has changed and is not settled, so that [`Switch::update_mode_request`] has work to do.
pub(crate) fn is_flag_pending(view: View<'_>) -> bool {
    current_flag(view).is_some_and(|flag| has_changed_to(view, flag))
}

/// Cancels the mode requests that were made since the last switch, because the operator has confirmed the present mode.
/// The other members learn the cancelled ids from this node's roster entry.
pub(crate) fn cancel_mode_requests(cx: &mut Context<'_>) {
    let declarations =
        cx.roster.active_members().filter_map(|(node, _)| cx.roster.declaration(node));
    let requests =
        declarations.filter_map(|it| it.request).filter(|it| is_since_last_switch(cx.view(), it));
    let cancelled = requests.map(|request| request.id).collect();
    update_flag(cx, |stored| (stored.change, stored.cancelled) = (FlagChange::Settled, cancelled));
    cx.log.poll_now(cx.now);
}

/// Returns the `--consistency` of this start, if one was given.
fn current_flag(view: View<'_>) -> Option<Mode> {
    view.launch()?.consistency_flag
}

fn flag_change(view: View<'_>) -> FlagChange {
    view.hard_state.flag.as_ref().map_or(FlagChange::Settled, |stored| stored.change)
}

/// Whether this node's flag has changed to `mode`, and that change is not settled.
fn has_changed_to(view: View<'_>, mode: Mode) -> bool {
    current_flag(view) == Some(mode)
        && matches!(flag_change(view), FlagChange::Changed | FlagChange::Requested(_))
}

fn own_mode_request(view: View<'_>) -> Option<ModeRequest> {
    match flag_change(view) {
        FlagChange::Requested(request) => Some(request),
        _ => None,
    }
}

fn other_mode(view: View<'_>) -> Mode {
    if view.hard_state.is_strong_mode() { Mode::Eventual } else { Mode::Strong }
}

/// Whether `request` was made since the mode last changed.
fn is_since_last_switch(view: View<'_>, request: &ModeRequest) -> bool {
    request.to == other_mode(view) && request.after == view.last_strong_epoch()
}

/// Whether `request` still counts: the mode has not changed since it was made, and no member has cancelled it.
fn is_valid_request(view: View<'_>, request: &ModeRequest) -> bool {
    let mut declarations = view.roster.declarations();
    is_since_last_switch(view, request)
        && !declarations.any(|it| it.cancelled.contains(&request.id))
}

/// Returns the active members with a valid mode request, sorted by id.
fn mode_requesters(view: View<'_>) -> Vec<NodeId> {
    let request = |node: NodeId| {
        if node == view.state.config().node {
            own_mode_request(view)
        } else {
            view.roster.declaration(node)?.request
        }
    };
    let mut members = view.members_without(&[]);
    members.retain(|node| request(*node).is_some_and(|request| is_valid_request(view, &request)));
    members
}

fn update_flag(cx: &mut Context<'_>, update: impl FnOnce(&mut StoredFlag)) {
    if let Some(mut stored) = cx.hard_state.flag.clone() {
        update(&mut stored);
        record_flag(cx, stored);
    }
}

/// Writes `stored` to the journal and requests a sync, if it has changed.
fn record_flag(cx: &mut Context<'_>, stored: StoredFlag) {
    if cx.hard_state.flag.as_ref() != Some(&stored) {
        cx.hard_state.store_consistency_flag(stored);
        cx.record_hard_state();
        cx.output.append.urgent = true;
    }
}

/// Whether a switch is in progress.
pub(crate) fn is_switching(view: View<'_>, voters: &Voters) -> bool {
    let ledger = &view.hard_state.ledger;
    ledger.phase != Phase::Settled
        || view.hard_state.fenced > ledger.epoch
        || voters.is_bootstrapping()
}
