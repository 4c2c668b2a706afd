//! How a new cluster begins: in strong mode, if any of its members was started for that.
//!
//! Whoever was *awaits* it: it answers no client by itself, and its handshakes say with how many members it would
//! begin. The others answer by themselves until then, as in any cluster. Once as many members are linked as the least
//! of these numbers says, whoever named it has the cluster switched, of several the one with the smallest id: two that
//! begin at once would hold each other up (`bootstrap`). The others consent, and need not have been told anything.
//!
//! How members were started counts only where nobody has decided about the mode yet. The ledger knows of the last
//! strong epoch. That somebody asked to do without one, before there was any, is told with every handshake and
//! stored with the flag. Later changes of the flag are the job of `flag`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Switch;
use super::flag::flag_awaits_strong;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::time::Time;
use crate::protocol::strong::context::{Context, View};
use crate::protocol::strong::event::Effect;
use crate::protocol::strong::voters::Voters;
use crate::protocol::wire::ledger::Phase;
use crate::protocol::wire::strong_message::StrongEvent;
use crate::protocol::wire::switch::{Start, SwitchOrder};

/// How long after a first attempt to begin comes the next one.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How often that pause is doubled, to about ten seconds: where something is in the way, other members hold what
/// clients ask of them during each attempt.
const RETRY_DOUBLINGS_MAX: u32 = 6;

/// How long a control shard waits for further nodes once it has enough. It needs only as many as there are
/// replicas, so nodes that start together could otherwise form two clusters.
const GATHER_TIME: Duration = Duration::from_secs(1);

/// What a member remembers of the start of its cluster.
#[derive(Debug, Default)]
pub(super) struct Starting {
    /// Whether somebody has asked to do without strong mode.
    pub(super) is_declined: bool,
    /// The advice about the flag that was logged last.
    pub(super) advice: String,
    /// When the flag was first looked at. A member that has not been linked since is away since then.
    pub(super) polled_since: Option<Time>,
    /// Since when this member awaits strong mode.
    since: Option<Time>,
    /// Since when enough members are linked.
    enough_since: Option<Time>,
    /// When it last tried to begin, and how often it has.
    tried: Option<(Time, u32)>,
    /// For whom it waits, as it was told last: how many members are missing, and which cannot be reached.
    told: Option<(usize, Vec<NodeId>)>,
}

impl Starting {
    /// The pause counts from the end of an attempt.
    fn extend_attempt(&mut self, now: Time) {
        self.tried.iter_mut().for_each(|(at, _)| *at = now);
    }
}

impl Switch {
    /// Whether this member answers nobody until strong mode begins.
    pub(crate) fn awaits_strong(&self, view: View<'_>) -> bool {
        self.awaits_first_strong(view) || flag_awaits_strong(view)
    }

    pub(super) fn awaits_first_strong(&self, view: View<'_>) -> bool {
        let is_declined = self.starting.is_declined;
        view.state.config().starts_strong && !is_declined && view.standing.ledger.opened.is_none()
    }

    /// What to tell others of the start.
    pub(crate) fn start(&self, view: View<'_>) -> Start {
        // Who was told of peers does not begin without any.
        let least = if view.state.config().alone_after.is_none() { 2 } else { 1 };
        let voters =
            view.launched().and_then(|it| it.initial_voters).unwrap_or(view.state.config().voters);
        match view.standing.ledger.opened {
            None if self.starting.is_declined => Start::Eventual,
            None if self.awaits_first_strong(view) => Start::Strong(voters.max(least)),
            _ => Start::Untold,
        }
    }

    /// With how many members strong mode is to begin, and who sees to that; nobody if nobody awaits it.
    fn starter(&self, view: View<'_>, voters: &Voters) -> Option<(usize, NodeId)> {
        let starts = |node: NodeId| match view.gossip.peers().live(node) {
            Some(link) => link.start,
            None => self.start(view),
        };
        let awaits = |node: NodeId| match starts(node) {
            Start::Strong(members) => Some((members, node)),
            _ => None,
        };
        let is_open = !has_begun(view, voters) && !self.starting.is_declined;
        linked(view).into_iter().filter_map(awaits).min().filter(|_| is_open)
    }

    /// Has the cluster switched to strong mode, if that falls to this member and enough others are there.
    pub(crate) fn begin_strong(&mut self, cx: &mut Context<'_>, voters: &Voters) {
        // Who lacks much would hold up all others until it has that.
        if !self.awaits_first_strong(cx.view())
            || !cx.state.may(Duty::Consensus)
            || cx.gossip.progress().is_some()
        {
            return;
        }
        if self.requests.waits() {
            return self.starting.extend_attempt(cx.now);
        }
        let since = *self.starting.since.get_or_insert(cx.now);
        if self.flag_waits_for(cx.view()).is_none() {
            self.tell_start(cx, voters);
        }
        let Some((members, starter)) = self.starter(cx.view(), voters) else { return };
        let linked = linked(cx.view()).len();
        // Others may have begun: two logs could never become one.
        let may_be_alone =
            cx.state.config().alone_after.is_some_and(|pause| cx.now.since(since) >= pause);
        let are_enough = linked >= members && (linked > 1 || may_be_alone);
        let enough_since = self.starting.enough_since.unwrap_or(cx.now);
        self.starting.enough_since = are_enough.then_some(enough_since);
        let gathers = cx.state.config().shard == ShardId::CONTROL
            && cx.state.config().alone_after.is_none()
            && cx.now.since(enough_since) < GATHER_TIME;
        if starter == cx.state.config().node
            && are_enough
            && !gathers
            && self.start_waits_for(cx.view(), voters).is_empty()
        {
            self.try_switch(cx, SwitchOrder::to(Mode::Strong));
        }
    }

    /// Asks for a switch, with growing pauses between attempts.
    pub(super) fn try_switch(&mut self, cx: &mut Context<'_>, order: SwitchOrder) {
        if self.requests.waits() {
            return self.starting.extend_attempt(cx.now);
        }
        let is_due = self.starting.tried.is_none_or(|(at, times)| {
            cx.now.since(at) >= RETRY_INTERVAL * (1 << times.min(RETRY_DOUBLINGS_MAX))
        });
        if is_due {
            let times = self.starting.tried.map_or(0, |(_, times)| times + 1);
            self.starting.tried = Some((cx.now, times));
            self.request_start(cx.now, order);
        }
    }

    /// Tells for whom this member waits, if that has changed.
    fn tell_start(&mut self, cx: &mut Context<'_>, voters: &Voters) {
        let waits_for =
            (self.missing_to_start(cx.view(), voters), self.start_waits_for(cx.view(), voters));
        let is_new = self.starting.told.as_ref() != Some(&waits_for);
        if is_new && waits_for != (0, Vec::new()) {
            let (missing, nodes) = waits_for.clone();
            cx.output.tell_strong(StrongEvent::Awaits { missing, nodes });
        }
        self.starting.told = Some(waits_for);
    }

    /// Somebody asks for eventual mode: it holds here, and whoever hears of that goes along.
    pub(super) fn start_eventual(&mut self, cx: &mut Context<'_>, voters: &Voters) {
        if !has_begun(cx.view(), voters) && !self.starting.is_declined {
            self.decline_strong_start(cx);
            cx.emit(Effect::HandshakeAll);
        }
    }

    /// Takes in what a peer knows of the start.
    pub(crate) fn hear_of_start(&mut self, cx: &mut Context<'_>, peer: NodeId, start: Start) {
        if start == Start::Eventual && cx.standing.ledger.opened.is_none() {
            if self.awaits_first_strong(cx.view()) {
                cx.output.tell_strong(StrongEvent::StaysEventual { peer });
            }
            if !self.starting.is_declined {
                self.decline_strong_start(cx);
                self.forget_start();
            }
        }
    }

    /// Whether strong mode is to begin here.
    pub(crate) fn is_awaited(&self, view: View<'_>, voters: &Voters) -> bool {
        self.starter(view, voters).is_some()
    }

    /// How many members are missing until strong mode begins.
    pub(crate) fn missing_to_start(&self, view: View<'_>, voters: &Voters) -> usize {
        let wanted = self.starter(view, voters).map_or(0, |(members, _)| members);
        wanted.saturating_sub(linked(view).len())
    }

    /// The members without which strong mode does not begin.
    pub(super) fn start_waits_for(&self, view: View<'_>, voters: &Voters) -> Vec<NodeId> {
        if !self.is_awaited(view, voters) {
            return Vec::new();
        }
        let members = view.members_without(&[]);
        members.into_iter().filter(|node| !view.is_open_to(*node)).collect()
    }
}

/// Whether the cluster has been in strong mode or is on its way there.
fn has_begun(view: View<'_>, voters: &Voters) -> bool {
    let ledger = &view.standing.ledger;
    let is_bootstrap = voters.is_bootstrapping();
    ledger.opened.is_some() || ledger.phase != Phase::Settled || is_bootstrap
}

/// The members between which and this one writes go both ways, and this one.
fn linked(view: View<'_>) -> BTreeSet<NodeId> {
    let others = view.roster.actives().map(|(node, _)| node);
    others.filter(|node| view.is_open_to(*node)).chain([view.state.config().node]).collect()
}
