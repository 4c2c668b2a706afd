//! Takes, forwards and answers requests to switch the mode.
//!
//! Any member accepts a request, and checks whether the switch can begin. A member that does not follow the log then
//! forwards the request to a voter. That voter checks again, and proposes the switch's first log entry; `switch` has
//! the rest. A request that arrives during a switch gets that switch's outcome if it asks for the same, and is refused
//! otherwise.
//!
//! A request's `SwitchOrder` says what is asked for, and `Switched` is its outcome. A *group* is one log with its
//! voters. The first switch creates it.

use std::time::Duration;

use super::Switch;
use super::flag::cancel_mode_requests;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::strong::context::{Context, FollowUp, View};
use crate::protocol::strong::voters::{
    Voters, can_replace_group, choose_voters, is_replacement_growing,
};
use crate::protocol::wire::boundary::Reply;
use crate::protocol::wire::ledger::{Entry, Phase};
use crate::protocol::wire::outcome::Token;
use crate::protocol::wire::strong_message::StrongMessage;
use crate::protocol::wire::switch::{SwitchOrder, Switched};

/// How long a request waits for the outcome of its switch.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// On slow links, `REQUEST_TIMEOUT` is extended for this many round trips. The first switch also bootstraps the log.
const REQUEST_ROUND_TRIPS: u32 = 14;

/// How long a request waits for the handshakes of newly linked members.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// On slow links, `HANDSHAKE_TIMEOUT` is extended for this many round trips.
const HANDSHAKE_ROUND_TRIPS: u32 = 3;

/// How long a switch waits for a replacement group (`voters::replacement`), which begins with one voter, to reach its
/// full size.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a request is forwarded again after a voter has answered `Underway`, which means that it cannot begin a
/// switch now. The retries take about half a second in all.
const UNDERWAY_RETRIES_MAX: u32 = 10;

/// How many requests may wait at one member.
const REQUESTS_MAX: usize = 64;

/// A `ModeCheck` needs a no-op entry that its proposer can recognize. It uses an `Entry::Voters` with a random number
/// of voters, which is at least this. No real number of voters comes near it.
const MODE_CHECK_NUMBER_MIN: u32 = 1 << 16;

/// The source of a switch request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SwitchRequester {
    /// A client of this node.
    Client(Token),
    /// A member that has forwarded the request, and the id of its message.
    Peer(NodeId, u64),
    /// This node's own `--consistency`.
    OwnFlag,
}

/// A request for a switch.
#[derive(Debug)]
pub(crate) struct SwitchRequest {
    requester: SwitchRequester,
    pub(super) order: SwitchOrder,
    deadline: Time,
    /// The member that the request was forwarded to, and the id of that message.
    forwarded_to: Option<(NodeId, u64)>,
    /// How often a voter has answered the forwarded request with `Underway`.
    underway_count: u32,
    /// Whether the request waits for the log: for an entry that was proposed for it, or for the end of a running switch
    /// that it has joined.
    pub(super) awaits_log: bool,
    /// The outcome that a voter has reported, kept until this node enters the new epoch.
    reported_outcome: Option<Switched>,
    /// The progress of the check that the requested mode is already active.
    mode_check: ModeCheck,
}

/// The check that strong mode is still active, before a request for strong mode is answered with `Already`. The cluster
/// may have switched to eventual mode in a slot that this member has not applied yet. So the member proposes a no-op
/// entry and waits until it has applied it. By then it has applied all earlier slots too.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ModeCheck {
    #[default]
    NotProposed,
    /// A no-op entry with this number has been proposed.
    Proposed(u32),
    Confirmed,
}

/// The pending switch requests of this member.
#[derive(Debug, Default)]
pub(super) struct SwitchRequests {
    pub(super) waiting: Vec<SwitchRequest>,
}

impl SwitchRequest {
    fn new(requester: SwitchRequester, order: SwitchOrder, deadline: Time) -> Self {
        let mode_check = ModeCheck::default();
        Self {
            requester,
            order,
            deadline,
            forwarded_to: None,
            underway_count: 0,
            awaits_log: false,
            reported_outcome: None,
            mode_check,
        }
    }

    fn forward(&mut self, cx: &mut Context<'_>, to: NodeId, order: SwitchOrder) {
        let id = cx.state.rng().u64(..);
        self.forwarded_to = Some((to, id));
        cx.send(to, StrongMessage::Switch { id, order });
    }

    /// Whether the request waits for the log, for another member or for the new epoch.
    fn is_in_flight(&self) -> bool {
        self.awaits_log
            || self.forwarded_to.is_some()
            || matches!(self.mode_check, ModeCheck::Proposed(_))
            || self.reported_outcome.is_some()
    }

    /// Whether the request arrived less than `age` ago.
    fn is_younger_than(&self, age: Duration, now: Time) -> bool {
        // It arrived at `deadline - REQUEST_TIMEOUT`.
        now + REQUEST_TIMEOUT < self.deadline + age
    }

    /// Bootstraps the first group among `members` or, with `replaces_group`, begins one that replaces the present
    /// group. Returns an outcome only for a dry run. Any other request waits for the new group.
    fn create_group(
        &mut self,
        cx: &mut Context<'_>,
        voters: &mut Voters,
        members: Vec<NodeId>,
        replaces_group: bool,
    ) -> Option<Switched> {
        let ledger = &cx.hard_state.ledger;
        let default_voter_count =
            if replaces_group { ledger.wanted as usize } else { cx.state.config().voters };
        let voter_count = self.order.voters.map_or(default_voter_count, |it| it as usize);
        let chosen = choose_voters(cx.view(), &members, voter_count);
        if self.order.dry_run {
            return Some(Switched::Possible { members, voters: chosen });
        }
        // The member that creates a group must be one of its voters. If this member was not chosen, it forwards the
        // request to the most senior one that was. A request that was forwarded here is not forwarded again.
        if !chosen.contains(&cx.state.config().node)
            && !matches!(self.requester, SwitchRequester::Peer(..))
            && let Some(senior_voter) = chosen.first()
        {
            let order =
                SwitchOrder { voters: u32::try_from(voter_count).ok(), ..self.order.clone() };
            self.forward(cx, *senior_voter, order);
        } else if replaces_group {
            voters.replace_group(cx)
        } else {
            voters.start_bootstrap(cx, &self.order)
        }
        None
    }

    /// Forwards the request from a member that does not follow the log to a reachable voter. Returns the refusal if it
    /// cannot.
    fn forward_to_voter(&mut self, cx: &mut Context<'_>) -> Option<Switched> {
        if cx.log.group().is_none() && cx.hard_state.is_confirmed {
            // This node is a voter itself (`is_confirmed`), but has not started its consensus replica yet, as after a
            // restart. The request waits until the node can handle it itself.
            return None;
        }
        if matches!(self.requester, SwitchRequester::Peer(..)) {
            // A request is forwarded only once. This answer makes its sender try again.
            return Some(Switched::Underway);
        }
        let voter_set = cx.hard_state.ledger.voter_set.values().copied();
        let voter = voter_set
            .filter(|node| *node != cx.state.config().node)
            .find(|it| cx.view().exchanges_writes_with(*it));
        let Some(voter) = voter else { return Some(Switched::NoQuorum) };
        self.forward(cx, voter, self.order.clone());
        None
    }

    /// Proposes the no-op entry of a `ModeCheck`.
    fn propose_mode_check(&mut self, cx: &mut Context<'_>) {
        // An `Entry::Voters` is a compare-and-set: it takes effect only if the ledger's target number of voters equals
        // `before`. The target is never this large, so the entry changes nothing.
        let number = cx.state.rng().u32(MODE_CHECK_NUMBER_MIN..);
        let entry = Entry::Voters { wanted: number, before: number };
        let is_proposed = cx.log.propose_entry(cx.now, &entry);
        self.mode_check =
            if is_proposed { ModeCheck::Proposed(number) } else { ModeCheck::NotProposed };
    }

    /// Proposes the entry that begins the switch. Returns a refusal if the epoch number would overflow.
    fn propose_switch(&mut self, cx: &mut Context<'_>, members: Vec<NodeId>) -> Option<Switched> {
        let Some(next) = cx.hard_state.ledger.epoch.0.checked_add(1).map(Epoch) else {
            return Some(Switched::Underway);
        };
        let entry = match self.order.to {
            Mode::Strong => {
                let by = cx.hard_state.voter.unwrap_or_default();
                let with_incarnation = |node: &NodeId| {
                    let member = cx.roster.member(*node);
                    (*node, member.map_or(0, |member| member.incarnation))
                };
                let without = self.order.without.iter().map(with_incarnation).collect();
                Entry::Prepare { epoch: next, members, by, without }
            }
            Mode::Eventual => Entry::Relax { epoch: next },
        };
        self.awaits_log = cx.log.propose_entry(cx.now, &entry);
        None
    }
}

impl SwitchRequests {
    pub(super) fn has_pending(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl Switch {
    /// Queues a client's switch request. The answer comes later.
    pub(crate) fn request(&mut self, cx: &mut Context<'_>, token: Token, order: &SwitchOrder) {
        self.add_request(cx, SwitchRequester::Client(token), order.clone());
    }

    /// Queues a request that `peer` has forwarded, unless it is queued already.
    pub(crate) fn receive_switch(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        id: u64,
        order: SwitchOrder,
    ) {
        let requester = SwitchRequester::Peer(peer, id);
        if self.requests.waiting.iter().all(|request| request.requester != requester) {
            self.add_request(cx, requester, order);
        }
    }

    fn add_request(
        &mut self,
        cx: &mut Context<'_>,
        requester: SwitchRequester,
        order: SwitchOrder,
    ) {
        if self.requests.waiting.len() >= REQUESTS_MAX {
            return answer_requester(cx, requester, Switched::Underway);
        }
        let deadline = cx.now + REQUEST_TIMEOUT;
        self.requests.waiting.push(SwitchRequest::new(requester, order, deadline));
        cx.defer(FollowUp::AdvanceSwitch);
    }

    /// Answers all pending requests with the same outcome.
    pub(crate) fn answer_requests(&mut self, cx: &mut Context<'_>, outcome: Switched) {
        for request in std::mem::take(&mut self.requests.waiting) {
            answer_requester(cx, request.requester, outcome.clone());
        }
    }

    /// Handles a voter's answer to the request that was forwarded to it under `id`.
    pub(crate) fn receive_switched(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        id: u64,
        outcome: Switched,
    ) {
        let epoch = cx.hard_state.ledger.epoch;
        let waiting = &mut self.requests.waiting;
        let Some(index) =
            waiting.iter().position(|request| request.forwarded_to == Some((peer, id)))
        else {
            return;
        };
        let request = waiting.swap_remove(index);
        if outcome == Switched::Underway && request.underway_count < UNDERWAY_RETRIES_MAX {
            // The voter set may be changing. The next poll forwards the request again.
            return waiting.push(SwitchRequest {
                forwarded_to: None,
                underway_count: request.underway_count + 1,
                ..request
            });
        }
        if outcome.epoch() > Some(epoch) {
            // Delay the answer until this node is in the new epoch, so that the client then sees the new mode.
            return waiting.push(SwitchRequest { reported_outcome: Some(outcome), ..request });
        }
        answer_requester(cx, request.requester, outcome);
    }

    /// Called when a new epoch begins. Answers the requests that were waiting for it, and leaves the others to be
    /// evaluated again. If the switch was aborted, `blockers` names the members that blocked it.
    pub(super) fn finish_requests(&mut self, cx: &mut Context<'_>, blockers: &[NodeId]) {
        let (epoch, mode) = (cx.hard_state.ledger.epoch, cx.hard_state.ledger.mode());
        let is_finished = |request: &mut SwitchRequest| match &request.reported_outcome {
            Some(reported) => reported.epoch() <= Some(epoch),
            None => request.awaits_log,
        };
        let finished = self.requests.waiting.extract_if(.., is_finished);
        for request in finished.collect::<Vec<_>>() {
            let outcome = request.reported_outcome.unwrap_or(if request.order.to == mode {
                Switched::Done { epoch }
            } else {
                Switched::Aborted { epoch, nodes: blockers.to_vec() }
            });
            answer_requester(cx, request.requester, outcome);
        }
        self.reset_mode_checks();
    }

    /// Handles a request for the mode that is already active, and returns its outcome.
    ///
    /// With such a request the operator confirms the mode. So unless it is a dry run, it cancels any switch that
    /// changed `--consistency` flags ask for.
    ///
    /// A new cluster that was started with `--consistency strong` is in eventual mode until its first switch, and its
    /// members wait for that switch. A request for eventual mode ends that wait, and the wait for a first peer, so its
    /// outcome is then `Done` rather than `Already`.
    fn confirm_active_mode(
        &mut self,
        cx: &mut Context<'_>,
        voters: &Voters,
        order: &SwitchOrder,
        reaches_voters: bool,
    ) -> Switched {
        let epoch = cx.hard_state.ledger.epoch;
        if order.to == Mode::Strong && !reaches_voters {
            return Switched::NoQuorum;
        }
        let ends_wait =
            self.is_strong_start_awaited(cx.view(), voters) || self.pending_referral.is_some();
        if order.dry_run && ends_wait {
            return Switched::Possible {
                members: cx.view().members_without(&[]),
                voters: Vec::new(),
            };
        }
        if !order.dry_run {
            cancel_mode_requests(cx);
        }
        if order.to == Mode::Eventual && !order.dry_run {
            self.end_first_peer_wait(cx);
            self.choose_eventual_start(cx, voters);
        }
        if ends_wait { Switched::Done { epoch } } else { Switched::Already { epoch } }
    }

    /// Advances a request by one step. Returns its outcome, or `None` if the request must wait.
    ///
    /// `reaches_voters` says whether this member's links suffice to serve clients.
    pub(crate) fn advance_request(
        &mut self,
        cx: &mut Context<'_>,
        voters: &mut Voters,
        request: &mut SwitchRequest,
        reaches_voters: bool,
    ) -> Option<Switched> {
        // A forwarded request may be lost when its receiver goes down, so it is then forwarded again.
        request.forwarded_to =
            request.forwarded_to.filter(|(voter, _)| cx.gossip.peers().live(*voter).is_some());
        if self.is_mode_unknown() && matches!(request.requester, SwitchRequester::Client(_)) {
            // Wait: the cluster may have switched while this node was off, and may already have a log.
            return None;
        }
        if request.is_in_flight() || voters.is_bootstrapping() {
            return None;
        }
        let to = request.order.to;
        if self.pending_referral.is_some() && to == Mode::Strong {
            // A log that began here could never merge with that of the node's cluster. No member is known, so the
            // refusal names none.
            let refusal = Switched::Unreachable { nodes: Vec::new() };
            return (!request.is_younger_than(HANDSHAKE_TIMEOUT, cx.now)).then_some(refusal);
        }
        let ledger = &cx.hard_state.ledger;
        let is_settled = ledger.phase == Phase::Settled;
        let is_new_count = |voters: &u32| *voters != ledger.wanted && cx.hard_state.has_group();
        let new_voter_count = request.order.voters.filter(is_new_count);
        let is_already_active = ledger.mode() == to && is_settled && new_voter_count.is_none();
        let needs_mode_check = is_already_active
            && to == Mode::Strong
            && cx.hard_state.has_group()
            && request.mode_check != ModeCheck::Confirmed;
        if is_already_active && !needs_mode_check {
            return Some(self.confirm_active_mode(cx, voters, &request.order, reaches_voters));
        }
        if !is_settled {
            // A switch is running. If the request asks for the same, it waits for that switch's outcome. Otherwise it
            // is refused.
            let refusal = request.order.refusal_during_switch(ledger);
            request.awaits_log = refusal.is_none();
            return refusal;
        }
        let members = cx.view().members_without(&request.order.without);
        if to != ledger.mode()
            && to == Mode::Strong
            && let Some(refusal) = check_members(cx.view(), &request.order, &members)
        {
            // A member that has only just linked counts as unreachable until its handshake is done. Wait briefly for
            // that instead of refusing.
            let timeout =
                HANDSHAKE_TIMEOUT + cx.gossip.peers().slack.times(HANDSHAKE_ROUND_TRIPS, cx.now);
            let may_succeed_soon =
                request.is_younger_than(timeout, cx.now) && are_handshaking(cx.view(), &refusal);
            return (!may_succeed_soon).then_some(refusal);
        }
        // If the voters have lost their majority in eventual mode, a new group replaces them, so that the switch need
        // not wait for them.
        let replaces_group = to != ledger.mode() && can_replace_group(cx.view());
        if !cx.hard_state.has_group() || replaces_group {
            return request.create_group(cx, voters, members, replaces_group);
        }
        if !cx.view().has_quorum() {
            return Some(Switched::NoQuorum);
        }
        if request.order.dry_run && !needs_mode_check {
            let voters = cx.hard_state.ledger.voter_set.values().copied();
            let voters = voters.filter(|node| !request.order.without.contains(node)).collect();
            return Some(Switched::Possible { members, voters });
        }
        if !cx.log.follows(cx.hard_state) {
            return request.forward_to_voter(cx);
        }
        if needs_mode_check {
            request.propose_mode_check(cx);
            return None;
        }
        // The number of voters changes first, in an entry of its own. `on_voter_count_decided` then resumes the
        // request.
        if let Some(wanted) = new_voter_count {
            let before = cx.hard_state.ledger.wanted;
            request.awaits_log = cx.log.propose_entry(cx.now, &Entry::Voters { wanted, before });
            return None;
        }
        // The voter set cannot change during a switch, so let a replacement group add its voters first.
        if is_replacement_growing(cx.view()) && request.is_younger_than(GROWTH_TIMEOUT, cx.now) {
            return None;
        }
        request.propose_switch(cx, members)
    }

    /// Takes the pending requests, so that the caller can pass each to `advance_request`.
    pub(crate) fn take_requests(&mut self) -> Vec<SwitchRequest> {
        std::mem::take(&mut self.requests.waiting)
    }

    /// Requeues requests, ahead of those that have arrived since they were taken.
    pub(crate) fn put_back(&mut self, mut requests: Vec<SwitchRequest>) {
        requests.append(&mut self.requests.waiting);
        self.requests.waiting = requests;
    }

    /// Handles a decided `Entry::Voters`. Resumes the requests that waited for this number of voters, or that used the
    /// entry as their [`ModeCheck`].
    pub(crate) fn on_voter_count_decided(&mut self, wanted: u32) {
        for request in &mut self.requests.waiting {
            request.awaits_log &= request.order.voters != Some(wanted);
            if request.mode_check == ModeCheck::Proposed(wanted) {
                request.mode_check = ModeCheck::Confirmed;
            }
        }
    }

    /// Queues a request on behalf of this node's own `--consistency`. No client waits for its answer.
    pub(super) fn request_for_flag(&mut self, now: Time, order: SwitchOrder) {
        self.requests.waiting.push(SwitchRequest::new(
            SwitchRequester::OwnFlag,
            order,
            now + REQUEST_TIMEOUT,
        ));
    }

    /// Drops the requests that `request_for_flag` has queued.
    pub(crate) fn drop_flag_requests(&mut self) {
        self.requests.waiting.retain(|request| request.requester != SwitchRequester::OwnFlag);
    }

    /// Makes all requests repeat their [`ModeCheck`].
    pub(crate) fn reset_mode_checks(&mut self) {
        self.requests
            .waiting
            .iter_mut()
            .for_each(|request| request.mode_check = ModeCheck::NotProposed);
    }
}

fn answer_requester(cx: &mut Context<'_>, requester: SwitchRequester, outcome: Switched) {
    match requester {
        SwitchRequester::Client(token) => cx.output.reply.push((token, Reply::Switched(outcome))),
        SwitchRequester::Peer(peer, id) => cx.send(peer, StrongMessage::Switched { id, outcome }),
        SwitchRequester::OwnFlag => {}
    }
}

/// Checks that `order` leaves out only members that are down, and that all other `members` are reachable. Returns the
/// refusal if not.
fn check_members(view: View<'_>, order: &SwitchOrder, members: &[NodeId]) -> Option<Switched> {
    for node in &order.without {
        // A primary that is down may be left out like any member. There is no point in waiting for another voter to
        // take over first, because the log is idle in eventual mode.
        let is_linked = view.gossip.peers().live(*node).is_some();
        if *node == view.state.config().node || is_linked {
            return Some(Switched::CannotLeaveOut { node: *node });
        }
        if view.roster.member(*node).is_none() {
            return Some(Switched::NoMember { node: *node });
        }
    }
    let nodes: Vec<_> =
        members.iter().copied().filter(|node| !view.exchanges_writes_with(*node)).collect();
    (!nodes.is_empty()).then_some(Switched::Unreachable { nodes })
}

/// Whether all the unreachable members are linked and only have yet to finish their handshake.
fn are_handshaking(view: View<'_>, refusal: &Switched) -> bool {
    let Switched::Unreachable { nodes } = refusal else { return false };
    nodes.iter().all(|node| view.gossip.peers().live(*node).is_some())
}

/// Answers a request that has an outcome or has timed out. Otherwise returns it, to be queued again.
pub(crate) fn answer_if_finished(
    cx: &mut Context<'_>,
    request: SwitchRequest,
    outcome: Option<Switched>,
) -> Option<SwitchRequest> {
    let deadline = request.deadline + cx.gossip.peers().slack.times(REQUEST_ROUND_TRIPS, cx.now);
    // The deadline is extended while a transfer that the request may be waiting for makes progress. During a switch,
    // that is any transfer of the shard. Otherwise it is only what this node fetches.
    let (transfers, ledger) = (cx.state.transfers(), &cx.hard_state.ledger);
    let is_switching = ledger.phase != Phase::Settled || cx.hard_state.fenced > ledger.epoch;
    let progress_at = if is_switching { transfers.progressed_at() } else { transfers.fetched_at() };
    let is_overdue = transfers.is_overdue(deadline, progress_at, cx.now);
    let Some(outcome) = outcome.or(is_overdue.then_some(Switched::Unknown)) else {
        return Some(request);
    };
    answer_requester(cx, request.requester, outcome);
    None
}
