//! Wishes for a switch of the mode: who may have one, and what becomes of it.
//!
//! Anybody may wish, at any member. One that does not follow the log passes the wish to a voter, which
//! looks whether a switch can be begun and has the log prepare it (`switch`). Wishes that come meanwhile
//! join it if they want the very same, and are told otherwise.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Word;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::{Output, Reply, Token};
use crate::protocol::wire::ledger::{Entry, Phase};
use crate::protocol::wire::switch::{SwitchOrder, Switched};

/// How long whoever wishes for a switch waits for its end.
const WISH_PATIENCE: Duration = Duration::from_secs(30);

/// How many round trips that may take on slow links: the first switch also bootstraps the log.
const WISH_ROUND_TRIPS: u32 = 14;

/// How long a wish waits for members that have just been linked.
const GREETING_PATIENCE: Duration = Duration::from_secs(3);

/// How often a wish is passed on anew while voters say that something else is under way: for half a second.
const REFUSED_MAX: u32 = 10;

/// How many wishes may wait at one member.
const WISHES_MAX: usize = 64;

/// Who wishes for a switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Wisher {
    Client(Token),
    Peer(NodeId, u64),
    /// The configuration.
    Start,
}

#[derive(Debug)]
pub(crate) struct Wish {
    by: Wisher,
    pub(crate) order: SwitchOrder,
    deadline: Time,
    /// The voter it was passed to, under this number.
    passed: Option<(NodeId, u64)>,
    /// How often a voter has said that something else is under way.
    refused: u32,
    pub(crate) begun: bool,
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
pub(crate) struct Wishes {
    pub(crate) waiting: Vec<Wish>,
    next: u64,
}

impl Wish {
    fn new(by: Wisher, order: SwitchOrder, deadline: Time) -> Self {
        let claim = Claim::default();
        Self { by, order, deadline, passed: None, refused: 0, begun: false, heard: None, claim }
    }
}

impl Wishes {
    /// Somebody has asked to do without strong mode from the start.
    pub(crate) fn forget_start(&mut self) {
        self.waiting.retain(|wish| wish.by != Wisher::Start);
    }

    /// Has the log asked once more which mode holds.
    pub(crate) fn ask_anew(&mut self) {
        self.waiting.iter_mut().for_each(|wish| wish.claim = Claim::Unasked);
    }

    pub(crate) fn waits(&self) -> bool {
        !self.waiting.is_empty()
    }
}

impl Shard {
    /// Wishes for a switch; the answer comes later.
    pub(crate) fn wish(
        &mut self,
        now: Time,
        token: Token,
        order: &SwitchOrder,
        output: &mut Output,
    ) {
        self.add_wish(now, Wisher::Client(token), order.clone(), output);
    }

    pub(crate) fn receive_switch(
        &mut self,
        now: Time,
        peer: NodeId,
        id: u64,
        order: SwitchOrder,
        output: &mut Output,
    ) {
        let by = Wisher::Peer(peer, id);
        if self.strong.switch.wishes.waiting.iter().all(|wish| wish.by != by) {
            self.add_wish(now, by, order, output);
        }
    }

    fn add_wish(&mut self, now: Time, by: Wisher, order: SwitchOrder, output: &mut Output) {
        if self.strong.switch.wishes.waiting.len() >= WISHES_MAX {
            return self.answer_wisher(by, Switched::Underway, output);
        }
        let deadline = now + WISH_PATIENCE;
        self.strong.switch.wishes.waiting.push(Wish::new(by, order, deadline));
        self.look_at_switch(now, output);
    }

    fn answer_wisher(&mut self, by: Wisher, outcome: Switched, output: &mut Output) {
        match by {
            Wisher::Client(token) => output.reply.push((token, Reply::Switched(outcome))),
            Wisher::Peer(peer, id) => self.say(peer, Word::Switched { id, outcome }, output),
            Wisher::Start => {}
        }
    }

    /// Answers all wishes alike.
    pub(crate) fn answer_wishes(&mut self, outcome: Switched, output: &mut Output) {
        for wish in std::mem::take(&mut self.strong.switch.wishes.waiting) {
            self.answer_wisher(wish.by, outcome.clone(), output);
        }
    }

    pub(crate) fn receive_switched(
        &mut self,
        peer: NodeId,
        id: u64,
        outcome: Switched,
        output: &mut Output,
    ) {
        let epoch = self.strong.ledger().epoch;
        let waiting = &mut self.strong.switch.wishes.waiting;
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
        self.answer_wisher(wish.by, outcome, output);
    }

    /// An epoch has begun: the wishes that had begun, or were for it, are answered, others are looked at again.
    /// If a switch was given up, these members were in the way.
    pub(crate) fn wishes_end(&mut self, in_the_way: &[NodeId], output: &mut Output) {
        let (epoch, mode) = (self.strong.ledger().epoch, self.strong.ledger().mode());
        let is_over = |wish: &mut Wish| match &wish.heard {
            Some(heard) => heard.epoch() <= Some(epoch),
            None => wish.begun,
        };
        let over = self.strong.switch.wishes.waiting.extract_if(.., is_over);
        for wish in over.collect::<Vec<_>>() {
            let outcome = wish.heard.unwrap_or(match wish.order.to == mode {
                true => Switched::Done { epoch },
                false => Switched::Aborted { epoch, nodes: in_the_way.to_vec() },
            });
            self.answer_wisher(wish.by, outcome, output);
        }
        self.strong.switch.wishes.ask_anew();
    }

    /// There should be so many voters from now on: the wishes for that go on, and those that asked whether the log
    /// goes on in this mode.
    pub(crate) fn apply_voters(
        &mut self,
        now: Time,
        wanted: u32,
        before: u32,
        output: &mut Output,
    ) {
        for wish in &mut self.strong.switch.wishes.waiting {
            wish.begun &= wish.order.voters != Some(wanted);
            if wish.claim == Claim::Asked(wanted) {
                wish.claim = Claim::Confirmed;
            }
        }
        self.strong.log.poll_now(now);
        let ledger = &mut self.strong.standing.ledger;
        if ledger.wanted != before {
            return;
        }
        ledger.wanted = wanted;
        self.strong.log.note_changed();
        self.strong.voters.asked_seat = None;
        self.tell_ledger(now, output);
    }

    /// Goes on with wishes, and with a switch that is under way.
    pub(crate) fn look_at_switch(&mut self, now: Time, output: &mut Output) {
        self.begin_strong(now, output);
        let mut waiting = std::mem::take(&mut self.strong.switch.wishes.waiting);
        let mut stays = Vec::new();
        for mut wish in waiting.drain(..) {
            match self.consider(now, &mut wish, output) {
                Some(outcome) => self.answer_wisher(wish.by, outcome, output),
                None if wish.deadline + self.gossip.peers().slack.times(WISH_ROUND_TRIPS, now)
                    <= now =>
                {
                    self.answer_wisher(wish.by, Switched::Unknown, output);
                }
                None => stays.push(wish),
            }
        }
        stays.append(&mut self.strong.switch.wishes.waiting);
        self.strong.switch.wishes.waiting = stays;
        self.drive(now, output);
    }

    /// Wishes for the mode that this member was started for.
    pub(crate) fn wish_to_start(&mut self, now: Time, to: Mode) {
        let order = SwitchOrder::to(to);
        self.strong.switch.wishes.waiting.push(Wish::new(
            Wisher::Start,
            order,
            now + WISH_PATIENCE,
        ));
    }

    /// What a wish comes to for the mode that holds.
    fn keep_mode(&mut self, now: Time, order: &SwitchOrder, output: &mut Output) -> Switched {
        let epoch = self.strong.ledger().epoch;
        if order.to == Mode::Strong && !self.reaches_voters() {
            return Switched::NoQuorum;
        }
        let is_awaited = self.is_awaited();
        if order.dry_run && is_awaited {
            return Switched::Possible { members: self.members_without(&[]), voters: Vec::new() };
        }
        if !order.dry_run {
            self.cancel_requests(now, output);
        }
        if order.to == Mode::Eventual && !order.dry_run {
            self.start_eventual(now, output);
        }
        if is_awaited { Switched::Done { epoch } } else { Switched::Already { epoch } }
    }

    /// Whether writes go both ways between a member and this one.
    pub(crate) fn is_open_to(&self, node: NodeId) -> bool {
        node == self.state.config.node
            || self.gossip.peers().live(node).is_some_and(|link| link.takes && link.gives)
    }

    /// Brings a wish on its way; its outcome, if that is known at once.
    fn consider(&mut self, now: Time, wish: &mut Wish, output: &mut Output) -> Option<Switched> {
        // Whom it was passed to may be gone with it.
        wish.passed = wish.passed.filter(|(voter, _)| self.gossip.peers().live(*voter).is_some());
        if self.state.config.hesitates.is_some() && matches!(wish.by, Wisher::Client(_)) {
            // Another mode may hold than it seems, and others have a log already.
            return None;
        }
        let is_asked = wish.begun || wish.passed.is_some() || matches!(wish.claim, Claim::Asked(_));
        let is_asked = is_asked || wish.heard.is_some();
        if is_asked || self.strong.voters.founding.is_some() {
            return None;
        }
        let ledger = self.strong.ledger();
        let (epoch, to) = (ledger.epoch, wish.order.to);
        let settled = ledger.phase == Phase::Settled;
        let differs = |voters: &u32| *voters != ledger.wanted && self.has_group();
        let voters = wish.order.voters.filter(differs);
        let holds = ledger.mode() == to && settled && voters.is_none();
        let is_claim =
            holds && to == Mode::Strong && self.has_group() && wish.claim != Claim::Confirmed;
        if holds && !is_claim {
            return Some(self.keep_mode(now, &wish.order, output));
        }
        if !settled {
            let refused = wish.order.refused_by(ledger);
            wish.begun = refused.is_none();
            return refused;
        }
        let members = self.members_without(&wish.order.without);
        if to != ledger.mode()
            && to == Mode::Strong
            && let Some(refused) = self.judge_members(&wish.order, &members)
        {
            let patience = GREETING_PATIENCE + self.gossip.peers().slack.times(3, now);
            let is_new = now + WISH_PATIENCE < wish.deadline + patience;
            return if is_new && self.are_greeting(&refused) { None } else { Some(refused) };
        }
        if !self.has_group() {
            if wish.order.dry_run {
                let count = wish.order.voters.map_or(self.state.config.voters, |it| it as usize);
                let count = count.clamp(1, super::VOTERS_MAX).min(members.len());
                let voters =
                    members.iter().copied().take(count - usize::from(count.is_multiple_of(2)));
                return Some(Switched::Possible { voters: voters.collect(), members });
            }
            self.found(now, &wish.order, output);
            return None;
        }
        if !self.has_quorum() {
            return Some(Switched::NoQuorum);
        }
        if wish.order.dry_run && !is_claim {
            let voters = self.strong.ledger().seats.values().copied();
            let voters = voters.filter(|node| !wish.order.without.contains(node)).collect();
            return Some(Switched::Possible { members, voters });
        }
        if !self.follows() {
            if self.strong.log.group().is_none() && self.strong.standing.seated {
                // It is about to vote.
                return None;
            }
            if matches!(wish.by, Wisher::Peer(..)) {
                return Some(Switched::Underway);
            }
            let seats = self.strong.ledger().seats.values().copied();
            let voter = seats
                .filter(|node| *node != self.state.config.node)
                .find(|it| self.is_open_to(*it));
            let Some(voter) = voter else { return Some(Switched::NoQuorum) };
            let id = self.state.rng.u64(..);
            self.strong.switch.wishes.next = id;
            wish.passed = Some((voter, id));
            self.say(voter, Word::Switch { id, order: wish.order.clone() }, output);
            return None;
        }
        if is_claim {
            // It changes nothing, as nobody ever wants so many.
            let number = self.state.rng.u32(1 << 16..);
            let entry = Entry::Voters { wanted: number, before: number };
            let is_asked = self.propose_entry(now, &entry);
            wish.claim = if is_asked { Claim::Asked(number) } else { Claim::Unasked };
            return None;
        }
        if let Some(wanted) = voters {
            let before = self.strong.ledger().wanted;
            wish.begun = self.propose_entry(now, &Entry::Voters { wanted, before });
            return None;
        }
        let Some(next) = epoch.0.checked_add(1).map(Epoch) else {
            return Some(Switched::Underway);
        };
        let entry = match to {
            Mode::Strong => {
                let by = self.strong.standing.voter.unwrap_or_default();
                let life = |node: &NodeId| {
                    let member = self.roster.member(*node);
                    (*node, member.map_or(0, |member| member.incarnation))
                };
                let without = wish.order.without.iter().map(life).collect();
                Entry::Prepare { epoch: next, members, by, without }
            }
            Mode::Eventual => Entry::Relax { epoch: next },
        };
        wish.begun = self.propose_entry(now, &entry);
        None
    }

    /// Whether these members may switch now.
    fn judge_members(&self, order: &SwitchOrder, members: &[NodeId]) -> Option<Switched> {
        for node in &order.without {
            // The primary is no exception: in eventual mode nothing is put to the log that would make
            // another one the primary, so one that has died would be it for ever.
            let is_here = self.gossip.peers().live(*node).is_some();
            if *node == self.state.config.node || is_here {
                return Some(Switched::CannotLeaveOut { node: *node });
            }
            if self.roster.member(*node).is_none() {
                return Some(Switched::NoMember { node: *node });
            }
        }
        let nodes: Vec<_> =
            members.iter().copied().filter(|node| !self.is_open_to(*node)).collect();
        (!nodes.is_empty()).then_some(Switched::Unreachable { nodes })
    }

    /// Whether all that is in the way are members that are linked and have not greeted yet.
    fn are_greeting(&self, refused: &Switched) -> bool {
        let Switched::Unreachable { nodes } = refused else { return false };
        nodes.iter().all(|node| self.gossip.peers().live(*node).is_some())
    }

    /// The active members, and this one, but for those that are left out.
    pub(crate) fn members_without(&self, without: &[NodeId]) -> Vec<NodeId> {
        let members = self.roster.actives().map(|(node, _)| node).chain([self.state.config.node]);
        let members: BTreeSet<_> = members.filter(|node| !without.contains(node)).collect();
        members.into_iter().collect()
    }
}
