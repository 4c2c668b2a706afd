//! Switch requests: taking them, forwarding them and answering them.
//!
//! Any member takes a request. One that does not follow the log forwards it to a voter, which checks whether a switch can
//! begin and has the log prepare it (`switch`). A later request joins it if it is identical, and is refused otherwise.

use std::time::Duration;

use super::Switch;
use super::flag::cancel_requests;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::strong::context::{Context, Next, View};
use crate::protocol::strong::voters::{Voters, is_growing, is_replaceable};
use crate::protocol::wire::boundary::Reply;
use crate::protocol::wire::ledger::{Entry, Phase};
use crate::protocol::wire::outcome::Token;
use crate::protocol::wire::strong_message::StrongMessage;
use crate::protocol::wire::switch::{SwitchOrder, Switched};

/// How long whoever wishes for a switch waits for its end.
const REQUEST_PATIENCE: Duration = Duration::from_secs(30);

/// How many round trips that may take on slow links: the first switch also bootstraps the log.
const REQUEST_ROUND_TRIPS: u32 = 14;

/// How long a wish waits for members that have just been linked.
const HANDSHAKE_PATIENCE: Duration = Duration::from_secs(3);

/// How long a switch waits until the voters that replace a lost majority are complete.
const GROWTH_PATIENCE: Duration = Duration::from_secs(10);

/// How often a wish is passed on again while voters say that something else is under way: for half a second.
const REFUSED_MAX: u32 = 10;

/// How many wishes may wait at one member.
const REQUESTS_MAX: usize = 64;

/// Who wishes for a switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Requester {
    Client(Token),
    Peer(NodeId, u64),
    /// The configuration.
    Start,
}

/// A request for a switch.
#[derive(Debug)]
pub(crate) struct SwitchRequest {
    by: Requester,
    pub(super) order: SwitchOrder,
    deadline: Time,
    /// The voter it was passed to, under this number.
    passed: Option<(NodeId, u64)>,
    /// How often a voter has said that something else is under way.
    refused: u32,
    pub(super) begun: bool,
    /// What a voter has said came of it, while the epoch has not begun here yet.
    heard: Option<Switched>,
    /// Whether the mode that it wishes for holds already, as far as is known here.
    claim: Claim,
}

/// What a member knows of the mode may be old: the log says what holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Claim {
    #[default]
    Unasked,
    /// By an entry with this number.
    Asked(u32),
    Confirmed,
}

/// The wishes that wait here.
#[derive(Debug, Default)]
pub(super) struct SwitchRequests {
    pub(super) waiting: Vec<SwitchRequest>,
}

impl SwitchRequest {
    fn new(by: Requester, order: SwitchOrder, deadline: Time) -> Self {
        let claim = Claim::default();
        Self { by, order, deadline, passed: None, refused: 0, begun: false, heard: None, claim }
    }
}

impl SwitchRequests {
    pub(super) fn waits(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl Switch {
    /// Wishes for a switch; the answer comes later.
    pub(crate) fn request(&mut self, cx: &mut Context<'_>, token: Token, order: &SwitchOrder) {
        self.add_request(cx, Requester::Client(token), order.clone());
    }

    pub(crate) fn receive_switch(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        id: u64,
        order: SwitchOrder,
    ) {
        let by = Requester::Peer(peer, id);
        if self.requests.waiting.iter().all(|request| request.by != by) {
            self.add_request(cx, by, order);
        }
    }

    fn add_request(&mut self, cx: &mut Context<'_>, by: Requester, order: SwitchOrder) {
        if self.requests.waiting.len() >= REQUESTS_MAX {
            return answer_requester(cx, by, Switched::Underway);
        }
        let deadline = cx.now + REQUEST_PATIENCE;
        self.requests.waiting.push(SwitchRequest::new(by, order, deadline));
        cx.then(Next::AdvanceSwitch);
    }

    /// Answers all wishes alike.
    pub(crate) fn answer_requests(&mut self, cx: &mut Context<'_>, outcome: Switched) {
        for request in std::mem::take(&mut self.requests.waiting) {
            answer_requester(cx, request.by, outcome.clone());
        }
    }

    pub(crate) fn receive_switched(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        id: u64,
        outcome: Switched,
    ) {
        let epoch = cx.standing.ledger.epoch;
        let waiting = &mut self.requests.waiting;
        let Some(at) = waiting.iter().position(|request| request.passed == Some((peer, id))) else {
            return;
        };
        let request = waiting.swap_remove(at);
        if outcome == Switched::Underway && request.refused < REFUSED_MAX {
            // It may be that seats change: the next look passes it on again.
            return waiting.push(SwitchRequest {
                passed: None,
                refused: request.refused + 1,
                ..request
            });
        }
        if outcome.epoch() > Some(epoch) {
            // Whoever hears of it finds it so here.
            return waiting.push(SwitchRequest { heard: Some(outcome), ..request });
        }
        answer_requester(cx, request.by, outcome);
    }

    /// An epoch has begun: the wishes that had begun, or were for it, are answered, others are looked at again.
    /// If a switch was given up, these members were in the way.
    pub(super) fn requests_end(&mut self, cx: &mut Context<'_>, in_the_way: &[NodeId]) {
        let (epoch, mode) = (cx.standing.ledger.epoch, cx.standing.ledger.mode());
        let is_over = |request: &mut SwitchRequest| match &request.heard {
            Some(heard) => heard.epoch() <= Some(epoch),
            None => request.begun,
        };
        let over = self.requests.waiting.extract_if(.., is_over);
        for request in over.collect::<Vec<_>>() {
            let outcome = request.heard.unwrap_or(match request.order.to == mode {
                true => Switched::Done { epoch },
                false => Switched::Aborted { epoch, nodes: in_the_way.to_vec() },
            });
            answer_requester(cx, request.by, outcome);
        }
        self.ask_again();
    }

    /// What a wish comes to for the mode that holds.
    fn keep_mode(
        &mut self,
        cx: &mut Context<'_>,
        voters: &Voters,
        order: &SwitchOrder,
        reaches_voters: bool,
    ) -> Switched {
        let epoch = cx.standing.ledger.epoch;
        if order.to == Mode::Strong && !reaches_voters {
            return Switched::NoQuorum;
        }
        let is_awaited = self.is_awaited(cx.view(), voters);
        if order.dry_run && is_awaited {
            return Switched::Possible {
                members: cx.view().members_without(&[]),
                voters: Vec::new(),
            };
        }
        if !order.dry_run {
            cancel_requests(cx);
        }
        if order.to == Mode::Eventual && !order.dry_run {
            self.start_eventual(cx, voters);
        }
        if is_awaited { Switched::Done { epoch } } else { Switched::Already { epoch } }
    }

    /// Brings a wish on its way; its outcome, if that is known at once.
    pub(crate) fn consider(
        &mut self,
        cx: &mut Context<'_>,
        voters: &mut Voters,
        request: &mut SwitchRequest,
        reaches_voters: bool,
    ) -> Option<Switched> {
        // Whom it was passed to may be gone with it.
        request.passed =
            request.passed.filter(|(voter, _)| cx.gossip.peers().live(*voter).is_some());
        if self.is_mode_unknown() && matches!(request.by, Requester::Client(_)) {
            // Another mode may hold than it seems, and others have a log already.
            return None;
        }
        let is_asked =
            request.begun || request.passed.is_some() || matches!(request.claim, Claim::Asked(_));
        let is_asked = is_asked || request.heard.is_some();
        if is_asked || voters.is_bootstrapping() {
            return None;
        }
        let ledger = &cx.standing.ledger;
        let (epoch, to) = (ledger.epoch, request.order.to);
        let settled = ledger.phase == Phase::Settled;
        let differs = |voters: &u32| *voters != ledger.wanted && cx.standing.has_group();
        let wanted = request.order.voters.filter(differs);
        let holds = ledger.mode() == to && settled && wanted.is_none();
        let is_claim = holds
            && to == Mode::Strong
            && cx.standing.has_group()
            && request.claim != Claim::Confirmed;
        if holds && !is_claim {
            return Some(self.keep_mode(cx, voters, &request.order, reaches_voters));
        }
        if !settled {
            let refused = request.order.refused_by(ledger);
            request.begun = refused.is_none();
            return refused;
        }
        let members = cx.view().members_without(&request.order.without);
        if to != ledger.mode()
            && to == Mode::Strong
            && let Some(refused) = judge_members(cx.view(), &request.order, &members)
        {
            let patience = HANDSHAKE_PATIENCE + cx.gossip.peers().slack.times(3, cx.now);
            let is_new = cx.now + REQUEST_PATIENCE < request.deadline + patience;
            return if is_new && are_in_hello(cx.view(), &refused) { None } else { Some(refused) };
        }
        let replaces = to != ledger.mode() && is_replaceable(cx.view());
        if !cx.standing.has_group() || replaces {
            if request.order.dry_run {
                let count = request.order.voters.map_or(cx.state.config().voters, |it| it as usize);
                let voters =
                    members.iter().copied().take(cx.log.voters_among(count, members.len()));
                return Some(Switched::Possible { voters: voters.collect(), members });
            }
            if replaces {
                voters.replace_group(cx)
            } else {
                voters.found(cx, &request.order)
            }
            return None;
        }
        if !cx.view().has_quorum() {
            return Some(Switched::NoQuorum);
        }
        if request.order.dry_run && !is_claim {
            let voters = cx.standing.ledger.voter_set.values().copied();
            let voters = voters.filter(|node| !request.order.without.contains(node)).collect();
            return Some(Switched::Possible { members, voters });
        }
        if !cx.log.follows(cx.standing) {
            if cx.log.group().is_none() && cx.standing.is_confirmed {
                // It is about to vote.
                return None;
            }
            if matches!(request.by, Requester::Peer(..)) {
                return Some(Switched::Underway);
            }
            let voter_set = cx.standing.ledger.voter_set.values().copied();
            let voter = voter_set
                .filter(|node| *node != cx.state.config().node)
                .find(|it| cx.view().is_open_to(*it));
            let Some(voter) = voter else { return Some(Switched::NoQuorum) };
            let id = cx.state.rng().u64(..);
            request.passed = Some((voter, id));
            cx.say(voter, StrongMessage::Switch { id, order: request.order.clone() });
            return None;
        }
        if is_claim {
            // It changes nothing, as nobody ever wants so many.
            let number = cx.state.rng().u32(1 << 16..);
            let entry = Entry::Voters { wanted: number, before: number };
            let is_asked = cx.log.propose_entry(cx.now, &entry);
            request.claim = if is_asked { Claim::Asked(number) } else { Claim::Unasked };
            return None;
        }
        if let Some(wanted) = wanted {
            let before = cx.standing.ledger.wanted;
            request.begun = cx.log.propose_entry(cx.now, &Entry::Voters { wanted, before });
            return None;
        }
        if is_growing(cx.view()) && cx.now + REQUEST_PATIENCE < request.deadline + GROWTH_PATIENCE {
            return None;
        }
        let Some(next) = epoch.0.checked_add(1).map(Epoch) else {
            return Some(Switched::Underway);
        };
        let entry = match to {
            Mode::Strong => {
                let by = cx.standing.voter.unwrap_or_default();
                let instance = |node: &NodeId| {
                    let member = cx.roster.member(*node);
                    (*node, member.map_or(0, |member| member.incarnation))
                };
                let without = request.order.without.iter().map(instance).collect();
                Entry::Prepare { epoch: next, members, by, without }
            }
            Mode::Eventual => Entry::Relax { epoch: next },
        };
        request.begun = cx.log.propose_entry(cx.now, &entry);
        None
    }

    /// Takes the waiting wishes, to consider them one by one.
    pub(crate) fn take_requests(&mut self) -> Vec<SwitchRequest> {
        std::mem::take(&mut self.requests.waiting)
    }

    /// Lets wishes go on waiting, ahead of those that came since they were taken.
    pub(crate) fn put_back(&mut self, mut requests: Vec<SwitchRequest>) {
        requests.append(&mut self.requests.waiting);
        self.requests.waiting = requests;
    }

    /// There should be so many voters from now on: the wishes for that go on, and those that asked whether the log
    /// goes on in this mode.
    pub(crate) fn voters_decided(&mut self, wanted: u32) {
        for request in &mut self.requests.waiting {
            request.begun &= request.order.voters != Some(wanted);
            if request.claim == Claim::Asked(wanted) {
                request.claim = Claim::Confirmed;
            }
        }
    }

    /// Wishes for the mode that this member was started for.
    pub(super) fn request_start(&mut self, now: Time, order: SwitchOrder) {
        self.requests.waiting.push(SwitchRequest::new(
            Requester::Start,
            order,
            now + REQUEST_PATIENCE,
        ));
    }

    /// Somebody has asked to do without strong mode from the start.
    pub(crate) fn forget_start(&mut self) {
        self.requests.waiting.retain(|request| request.by != Requester::Start);
    }

    /// Has the log asked once more which mode holds.
    pub(crate) fn ask_again(&mut self) {
        self.requests.waiting.iter_mut().for_each(|request| request.claim = Claim::Unasked);
    }
}

fn answer_requester(cx: &mut Context<'_>, by: Requester, outcome: Switched) {
    match by {
        Requester::Client(token) => cx.output.reply.push((token, Reply::Switched(outcome))),
        Requester::Peer(peer, id) => cx.say(peer, StrongMessage::Switched { id, outcome }),
        Requester::Start => {}
    }
}

/// Whether these members may switch now.
fn judge_members(view: View<'_>, order: &SwitchOrder, members: &[NodeId]) -> Option<Switched> {
    for node in &order.without {
        // The primary is no exception: in eventual mode nothing is put to the log that would make
        // another one the primary, so one that has died would be it for ever.
        let is_here = view.gossip.peers().live(*node).is_some();
        if *node == view.state.config().node || is_here {
            return Some(Switched::CannotLeaveOut { node: *node });
        }
        if view.roster.member(*node).is_none() {
            return Some(Switched::NoMember { node: *node });
        }
    }
    let nodes: Vec<_> = members.iter().copied().filter(|node| !view.is_open_to(*node)).collect();
    (!nodes.is_empty()).then_some(Switched::Unreachable { nodes })
}

/// Whether all that is in the way are members that are linked and have not greeted yet.
fn are_in_hello(view: View<'_>, refused: &Switched) -> bool {
    let Switched::Unreachable { nodes } = refused else { return false };
    nodes.iter().all(|node| view.gossip.peers().live(*node).is_some())
}

/// Answers a wish that has an outcome or has waited too long. Returns one that goes on waiting.
pub(crate) fn conclude(
    cx: &mut Context<'_>,
    request: SwitchRequest,
    outcome: Option<Switched>,
) -> Option<SwitchRequest> {
    let is_late =
        request.deadline + cx.gossip.peers().slack.times(REQUEST_ROUND_TRIPS, cx.now) <= cx.now;
    let Some(outcome) = outcome.or(is_late.then_some(Switched::Unknown)) else {
        return Some(request);
    };
    answer_requester(cx, request.by, outcome);
    None
}
