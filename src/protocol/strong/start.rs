//! How a new cluster begins: in strong mode, if any of its members was started for that.
//!
//! Whoever was *awaits* it: it answers no client by itself, and its greetings say with how many members it would
//! begin. The others answer by themselves until then, as in any cluster. Once as many members are linked as the least
//! of these numbers says, whoever named it has the cluster switched, of several the one with the smallest id: two that
//! begin at once would hold each other up (`founding`). The others consent, and need not have been told anything.
//!
//! How members were started counts only where nobody has decided about the mode yet. The ledger knows of the last
//! strong epoch. That somebody asked to do without one, before there was any, is told with every greeting and
//! stored with the flag. Later changes of the flag are the job of `flag`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::StrongEvent;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::ledger::Phase;
use crate::protocol::wire::switch::Start;

/// How long after a first attempt to begin comes the next one.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How often that pause is doubled, to about ten seconds: where something is in the way, other members hold what
/// clients ask of them during each attempt.
const RETRY_DOUBLINGS_MAX: u32 = 6;

/// What a member remembers of the start of its cluster.
#[derive(Debug, Default)]
pub(crate) struct Starting {
    /// Whether somebody has asked to do without strong mode.
    pub(crate) is_declined: bool,
    /// The advice about the flag that was logged last.
    pub(crate) advice: String,
    /// Who votes in the log, by the last handshake of a voter.
    pub(crate) voting: BTreeSet<super::Voter>,
    /// Since when this member awaits strong mode.
    since: Option<Time>,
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

impl Shard {
    /// Whether this member answers nobody until strong mode begins.
    pub fn awaits_strong(&self) -> bool {
        self.awaits_first_strong() || self.flag_awaits_strong()
    }

    fn awaits_first_strong(&self) -> bool {
        let is_declined = self.strong.switch.starting.is_declined;
        self.state.config.starts_strong && !is_declined && self.strong.ledger().opened.is_none()
    }

    /// What to tell others of the start.
    pub(crate) fn start(&self) -> Start {
        // Who was told of peers does not begin without any.
        let least = if self.state.config.alone_after.is_none() { 2 } else { 1 };
        let voters =
            self.launched().and_then(|it| it.initial_voters).unwrap_or(self.state.config.voters);
        match self.strong.ledger().opened {
            None if self.strong.switch.starting.is_declined => Start::Eventual,
            None if self.awaits_first_strong() => Start::Strong(voters.max(least)),
            _ => Start::Untold,
        }
    }

    /// Whether the cluster has been in strong mode or is on its way there.
    pub(crate) fn has_begun(&self) -> bool {
        let ledger = self.strong.ledger();
        let is_founding = self.strong.voters.founding.is_some();
        ledger.opened.is_some() || ledger.phase != Phase::Settled || is_founding
    }

    /// With how many members strong mode is to begin, and who sees to that; nobody if nobody awaits it.
    fn starter(&self) -> Option<(usize, NodeId)> {
        let starts = |node: NodeId| match self.gossip.peers().live(node) {
            Some(link) => link.start,
            None => self.start(),
        };
        let awaits = |node: NodeId| match starts(node) {
            Start::Strong(members) => Some((members, node)),
            _ => None,
        };
        let is_open = !self.has_begun() && !self.strong.switch.starting.is_declined;
        self.linked().into_iter().filter_map(awaits).min().filter(|_| is_open)
    }

    /// Has the cluster switched to strong mode, if that falls to this member and enough others are there.
    pub(crate) fn begin_strong(&mut self, now: Time, output: &mut Output) {
        // Who lacks much would hold up all others until it has that.
        if !self.awaits_first_strong()
            || self.state.is_resyncing
            || self.gossip.progress().is_some()
        {
            return;
        }
        if self.strong.switch.wishes.waits() {
            return self.strong.switch.starting.extend_attempt(now);
        }
        let since = *self.strong.switch.starting.since.get_or_insert(now);
        self.tell_start(output);
        let Some((members, starter)) = self.starter() else { return };
        let linked = self.linked().len();
        // Others may have begun: two logs could never become one.
        let may_be_alone =
            self.state.config.alone_after.is_some_and(|pause| now.since(since) >= pause);
        let are_enough = linked >= members && (linked > 1 || may_be_alone);
        if starter == self.state.config.node && are_enough && self.start_waits_for().is_empty() {
            self.try_switch(now, Mode::Strong);
        }
    }

    /// Asks for a switch, with growing pauses between attempts.
    pub(crate) fn try_switch(&mut self, now: Time, to: Mode) {
        if self.strong.switch.wishes.waits() {
            return self.strong.switch.starting.extend_attempt(now);
        }
        let is_due = self.strong.switch.starting.tried.is_none_or(|(at, times)| {
            now.since(at) >= RETRY_INTERVAL * (1 << times.min(RETRY_DOUBLINGS_MAX))
        });
        if is_due {
            let times = self.strong.switch.starting.tried.map_or(0, |(_, times)| times + 1);
            self.strong.switch.starting.tried = Some((now, times));
            self.wish_to_start(now, to);
        }
    }

    /// Tells for whom this member waits, if that has changed.
    fn tell_start(&mut self, output: &mut Output) {
        let waits_for = (self.missing_to_start(), self.start_waits_for());
        let is_new = self.strong.switch.starting.told.as_ref() != Some(&waits_for);
        if is_new && waits_for != (0, Vec::new()) {
            let (missing, nodes) = waits_for.clone();
            self.tell_strong(StrongEvent::Awaits { missing, nodes }, output);
        }
        self.strong.switch.starting.told = Some(waits_for);
    }

    /// Somebody asks for eventual mode: it holds here, and whoever hears of that goes along.
    pub(crate) fn start_eventual(&mut self, now: Time, output: &mut Output) {
        if !self.has_begun() && !self.strong.switch.starting.is_declined {
            self.decline_strong_start(output);
            self.greet_all(now, output);
        }
    }

    /// Takes in what a peer knows of the start.
    pub(crate) fn hear_of_start(&mut self, peer: NodeId, start: Start, output: &mut Output) {
        if start == Start::Eventual && self.strong.ledger().opened.is_none() {
            if self.awaits_first_strong() {
                self.tell_strong(StrongEvent::StaysEventual { peer }, output);
            }
            if !self.strong.switch.starting.is_declined {
                self.decline_strong_start(output);
                self.strong.switch.wishes.forget_start();
            }
        }
    }

    /// Whether strong mode is to begin here.
    pub(crate) fn is_awaited(&self) -> bool {
        self.starter().is_some()
    }

    /// The members between which and this one writes go both ways, and this one.
    fn linked(&self) -> BTreeSet<NodeId> {
        let others = self.roster.actives().map(|(node, _)| node);
        others.filter(|node| self.is_open_to(*node)).chain([self.state.config.node]).collect()
    }

    /// How many members are missing until strong mode begins.
    pub(crate) fn missing_to_start(&self) -> usize {
        let wanted = self.starter().map_or(0, |(members, _)| members);
        wanted.saturating_sub(self.linked().len())
    }

    /// The members without which strong mode does not begin.
    pub(crate) fn start_waits_for(&self) -> Vec<NodeId> {
        if !self.is_awaited() {
            return Vec::new();
        }
        let members = self.members_without(&[]);
        members.into_iter().filter(|node| !self.is_open_to(*node)).collect()
    }
}
