//! Wishes for a switch of the mode: who may have one, and what becomes of it.
//!
//! Anybody may wish, at any member. One that does not follow the log passes the wish to a voter, which
//! looks whether a switch can be begun and has the log prepare it (`switch`). Wishes that come meanwhile
//! join it if they want the very same, and are told otherwise.

use std::time::Duration;

use super::Switch;
use super::flag::cancel_requests;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::strong::context::{Context, Effect, View};
use crate::protocol::strong::voters::{Voters, is_growing, is_replaceable};
use crate::protocol::wire::boundary::Reply;
use crate::protocol::wire::ledger::{Entry, Phase};
use crate::protocol::wire::outcome::Token;
use crate::protocol::wire::switch::{SwitchOrder, Switched};
use crate::protocol::wire::word::Word;

/// How long whoever wishes for a switch waits for its end.
const WISH_PATIENCE: Duration = Duration::from_secs(30);

/// How many round trips that may take on slow links: the first switch also bootstraps the log.
const WISH_ROUND_TRIPS: u32 = 14;

/// How long a wish waits for members that have just been linked.
const GREETING_PATIENCE: Duration = Duration::from_secs(3);

/// How long a switch waits until the voters that replace a lost majority are complete.
const GROWTH_PATIENCE: Duration = Duration::from_secs(10);

/// How often a wish is passed on anew while voters say that something else is under way: for half a second.
const REFUSED_MAX: u32 = 10;

/// How many wishes may wait at one member.
const WISHES_MAX: usize = 64;

/// Who wishes for a switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wisher {
    Client(Token),
    Peer(NodeId, u64),
    /// The configuration.
    Start,
}

/// A request for a switch.
#[derive(Debug)]
pub(crate) struct Wish {
    by: Wisher,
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
pub(super) struct Wishes {
    pub(super) waiting: Vec<Wish>,
}

impl Wish {
    fn new(by: Wisher, order: SwitchOrder, deadline: Time) -> Self {
        let claim = Claim::default();
        Self { by, order, deadline, passed: None, refused: 0, begun: false, heard: None, claim }
    }
}

impl Wishes {
    pub(super) fn waits(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl Switch {
    /// Wishes for a switch; the answer comes later.
    pub(crate) fn wish(&mut self, cx: &mut Context<'_>, token: Token, order: &SwitchOrder) {
        self.add_wish(cx, Wisher::Client(token), order.clone());
    }

    pub(crate) fn receive_switch(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        id: u64,
        order: SwitchOrder,
    ) {
        let by = Wisher::Peer(peer, id);
        if self.wishes.waiting.iter().all(|wish| wish.by != by) {
            self.add_wish(cx, by, order);
        }
    }

    fn add_wish(&mut self, cx: &mut Context<'_>, by: Wisher, order: SwitchOrder) {
        if self.wishes.waiting.len() >= WISHES_MAX {
            return answer_wisher(cx, by, Switched::Underway);
        }
        let deadline = cx.now + WISH_PATIENCE;
        self.wishes.waiting.push(Wish::new(by, order, deadline));
        cx.then(Effect::AdvanceSwitch);
    }

    /// Answers all wishes alike.
    pub(crate) fn answer_wishes(&mut self, cx: &mut Context<'_>, outcome: Switched) {
        for wish in std::mem::take(&mut self.wishes.waiting) {
            answer_wisher(cx, wish.by, outcome.clone());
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
        let waiting = &mut self.wishes.waiting;
        let Some(at) = waiting.iter().position(|wish| wish.passed == Some((peer, id))) else {
            return;
        };
        let wish = waiting.swap_remove(at);
        if outcome == Switched::Underway && wish.refused < REFUSED_MAX {
            // It may be that seats change: the next look passes it on anew.
            return waiting.push(Wish { passed: None, refused: wish.refused + 1, ..wish });
        }
        if outcome.epoch() > Some(epoch) {
            // Whoever hears of it finds it so here.
            return waiting.push(Wish { heard: Some(outcome), ..wish });
        }
        answer_wisher(cx, wish.by, outcome);
    }

    /// An epoch has begun: the wishes that had begun, or were for it, are answered, others are looked at again.
    /// If a switch was given up, these members were in the way.
    pub(super) fn wishes_end(&mut self, cx: &mut Context<'_>, in_the_way: &[NodeId]) {
        let (epoch, mode) = (cx.standing.ledger.epoch, cx.standing.ledger.mode());
        let is_over = |wish: &mut Wish| match &wish.heard {
            Some(heard) => heard.epoch() <= Some(epoch),
            None => wish.begun,
        };
        let over = self.wishes.waiting.extract_if(.., is_over);
        for wish in over.collect::<Vec<_>>() {
            let outcome = wish.heard.unwrap_or(match wish.order.to == mode {
                true => Switched::Done { epoch },
                false => Switched::Aborted { epoch, nodes: in_the_way.to_vec() },
            });
            answer_wisher(cx, wish.by, outcome);
        }
        self.ask_anew();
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
        wish: &mut Wish,
        reaches_voters: bool,
    ) -> Option<Switched> {
        // Whom it was passed to may be gone with it.
        wish.passed = wish.passed.filter(|(voter, _)| cx.gossip.peers().live(*voter).is_some());
        if cx.state.config().hesitates.is_some() && matches!(wish.by, Wisher::Client(_)) {
            // Another mode may hold than it seems, and others have a log already.
            return None;
        }
        let is_asked = wish.begun || wish.passed.is_some() || matches!(wish.claim, Claim::Asked(_));
        let is_asked = is_asked || wish.heard.is_some();
        if is_asked || voters.is_bootstrapping() {
            return None;
        }
        let ledger = &cx.standing.ledger;
        let (epoch, to) = (ledger.epoch, wish.order.to);
        let settled = ledger.phase == Phase::Settled;
        let differs = |voters: &u32| *voters != ledger.wanted && cx.standing.has_group();
        let wanted = wish.order.voters.filter(differs);
        let holds = ledger.mode() == to && settled && wanted.is_none();
        let is_claim = holds
            && to == Mode::Strong
            && cx.standing.has_group()
            && wish.claim != Claim::Confirmed;
        if holds && !is_claim {
            return Some(self.keep_mode(cx, voters, &wish.order, reaches_voters));
        }
        if !settled {
            let refused = wish.order.refused_by(ledger);
            wish.begun = refused.is_none();
            return refused;
        }
        let members = cx.view().members_without(&wish.order.without);
        if to != ledger.mode()
            && to == Mode::Strong
            && let Some(refused) = judge_members(cx.view(), &wish.order, &members)
        {
            let patience = GREETING_PATIENCE + cx.gossip.peers().slack.times(3, cx.now);
            let is_new = cx.now + WISH_PATIENCE < wish.deadline + patience;
            return if is_new && are_greeting(cx.view(), &refused) { None } else { Some(refused) };
        }
        let replaces = to != ledger.mode() && is_replaceable(cx.view());
        if !cx.standing.has_group() || replaces {
            if wish.order.dry_run {
                let count = wish.order.voters.map_or(cx.state.config().voters, |it| it as usize);
                let voters =
                    members.iter().copied().take(cx.log.voters_among(count, members.len()));
                return Some(Switched::Possible { voters: voters.collect(), members });
            }
            if replaces {
                voters.replace_group(cx)
            } else {
                voters.found(cx, &wish.order)
            }
            return None;
        }
        if !cx.view().has_quorum() {
            return Some(Switched::NoQuorum);
        }
        if wish.order.dry_run && !is_claim {
            let voters = cx.standing.ledger.seats.values().copied();
            let voters = voters.filter(|node| !wish.order.without.contains(node)).collect();
            return Some(Switched::Possible { members, voters });
        }
        if !cx.log.follows(cx.standing) {
            if cx.log.group().is_none() && cx.standing.seated {
                // It is about to vote.
                return None;
            }
            if matches!(wish.by, Wisher::Peer(..)) {
                return Some(Switched::Underway);
            }
            let seats = cx.standing.ledger.seats.values().copied();
            let voter = seats
                .filter(|node| *node != cx.state.config().node)
                .find(|it| cx.view().is_open_to(*it));
            let Some(voter) = voter else { return Some(Switched::NoQuorum) };
            let id = cx.state.rng().u64(..);
            wish.passed = Some((voter, id));
            cx.say(voter, Word::Switch { id, order: wish.order.clone() });
            return None;
        }
        if is_claim {
            // It changes nothing, as nobody ever wants so many.
            let number = cx.state.rng().u32(1 << 16..);
            let entry = Entry::Voters { wanted: number, before: number };
            let is_asked = cx.log.propose_entry(cx.now, &entry);
            wish.claim = if is_asked { Claim::Asked(number) } else { Claim::Unasked };
            return None;
        }
        if let Some(wanted) = wanted {
            let before = cx.standing.ledger.wanted;
            wish.begun = cx.log.propose_entry(cx.now, &Entry::Voters { wanted, before });
            return None;
        }
        if is_growing(cx.view()) && cx.now + WISH_PATIENCE < wish.deadline + GROWTH_PATIENCE {
            return None;
        }
        let Some(next) = epoch.0.checked_add(1).map(Epoch) else {
            return Some(Switched::Underway);
        };
        let entry = match to {
            Mode::Strong => {
                let by = cx.standing.voter.unwrap_or_default();
                let life = |node: &NodeId| {
                    let member = cx.roster.member(*node);
                    (*node, member.map_or(0, |member| member.incarnation))
                };
                let without = wish.order.without.iter().map(life).collect();
                Entry::Prepare { epoch: next, members, by, without }
            }
            Mode::Eventual => Entry::Relax { epoch: next },
        };
        wish.begun = cx.log.propose_entry(cx.now, &entry);
        None
    }

    /// Takes the waiting wishes, to consider them one by one.
    pub(crate) fn take_wishes(&mut self) -> Vec<Wish> {
        std::mem::take(&mut self.wishes.waiting)
    }

    /// Lets wishes go on waiting, ahead of those that came since they were taken.
    pub(crate) fn put_back(&mut self, mut wishes: Vec<Wish>) {
        wishes.append(&mut self.wishes.waiting);
        self.wishes.waiting = wishes;
    }

    /// There should be so many voters from now on: the wishes for that go on, and those that asked whether the log
    /// goes on in this mode.
    pub(crate) fn voters_decided(&mut self, wanted: u32) {
        for wish in &mut self.wishes.waiting {
            wish.begun &= wish.order.voters != Some(wanted);
            if wish.claim == Claim::Asked(wanted) {
                wish.claim = Claim::Confirmed;
            }
        }
    }

    /// Wishes for the mode that this member was started for.
    pub(super) fn wish_to_start(&mut self, now: Time, order: SwitchOrder) {
        self.wishes.waiting.push(Wish::new(Wisher::Start, order, now + WISH_PATIENCE));
    }

    /// Somebody has asked to do without strong mode from the start.
    pub(crate) fn forget_start(&mut self) {
        self.wishes.waiting.retain(|wish| wish.by != Wisher::Start);
    }

    /// Has the log asked once more which mode holds.
    pub(crate) fn ask_anew(&mut self) {
        self.wishes.waiting.iter_mut().for_each(|wish| wish.claim = Claim::Unasked);
    }
}

fn answer_wisher(cx: &mut Context<'_>, by: Wisher, outcome: Switched) {
    match by {
        Wisher::Client(token) => cx.output.reply.push((token, Reply::Switched(outcome))),
        Wisher::Peer(peer, id) => cx.say(peer, Word::Switched { id, outcome }),
        Wisher::Start => {}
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
fn are_greeting(view: View<'_>, refused: &Switched) -> bool {
    let Switched::Unreachable { nodes } = refused else { return false };
    nodes.iter().all(|node| view.gossip.peers().live(*node).is_some())
}

/// Answers a wish that has an outcome or has waited too long. Returns one that goes on waiting.
pub(crate) fn conclude(
    cx: &mut Context<'_>,
    wish: Wish,
    outcome: Option<Switched>,
) -> Option<Wish> {
    let is_late = wish.deadline + cx.gossip.peers().slack.times(WISH_ROUND_TRIPS, cx.now) <= cx.now;
    let Some(outcome) = outcome.or(is_late.then_some(Switched::Unknown)) else { return Some(wish) };
    answer_wisher(cx, wish.by, outcome);
    None
}
