//! The machines of a partitioned cluster, and the loop that runs them in virtual time.

use std::sync::Arc;
use std::time::Duration;

use super::journal::Journal;
use super::links::{Agenda, Links};
use super::node::{Effect, Node, Report};
use super::script::{Script, Setup};
use crate::protocol::boundary::Lane;
use crate::protocol::cluster::table::Stored;
use crate::protocol::codec;
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::shard::Shard;
use crate::protocol::time::Time;
use crate::sim::schedule::{Due, Parcel, small};
use crate::sim::tally::Tally;
use crate::sim::world::{id_of, number_of};

/// The least time until a node is woken again, so that virtual time passes even if a node spins.
const WAKE_PAUSE_MIN: Duration = Duration::from_micros(20);

pub(super) struct World {
    pub(super) now: Time,
    pub(super) setup: Setup,
    pub(super) links: Links,
    machines: Vec<Machine>,
    agenda: Agenda,
    rng: fastrand::Rng,
    /// What nodes have reported since the caller last emptied this.
    pub(super) reports: Vec<(usize, Report)>,
    /// The replication messages that were sent, and the number of routed ones.
    pub(super) tally: Tally,
    pub(super) routed: u64,
    pub(super) steps: u64,
}

#[derive(Default)]
struct Machine {
    node: Option<Node>,
    /// The journal while no node has it.
    journal: Journal,
    /// Whether it has left or was destroyed, and never starts again.
    is_gone: bool,
    /// Whether it may be dialled: it is a seed, or has joined the cluster. Two other nodes never meet, as
    /// enough of them would bootstrap a cluster of their own.
    is_known: bool,
    frozen_until: Time,
    wake_at: Option<Time>,
}

impl World {
    /// A world whose machines are all off.
    pub(super) fn new(script: &Script) -> Self {
        let mut rng = fastrand::Rng::with_seed(script.plan.seed);
        Self {
            now: Time::START,
            setup: script.setup,
            links: Links::new(&script.plan, rng.fork()),
            machines: (0..script.plan.nodes)
                .map(|at| Machine { is_known: at < script.seeds(), ..Machine::default() })
                .collect(),
            agenda: Agenda::default(),
            rng,
            reports: Vec::new(),
            tally: Tally::default(),
            routed: 0,
            steps: 0,
        }
    }

    pub(super) fn size(&self) -> usize {
        self.machines.len()
    }

    pub(super) fn node(&self, at: usize) -> Option<&Node> {
        self.machines[at].node.as_ref()
    }

    /// The running nodes.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (usize, &Node)> {
        (0..self.size()).filter_map(|at| Some((at, self.node(at)?)))
    }

    /// A random node that is running and not frozen.
    pub(super) fn any_node(&mut self, except: Option<usize>) -> Option<usize> {
        let able = (0..self.size()).filter(|at| self.is_responsive(*at) && Some(*at) != except);
        let able: Vec<_> = able.collect();
        self.rng.choice(able)
    }

    pub(super) fn is_responsive(&self, at: usize) -> bool {
        self.node(at).is_some() && self.machines[at].frozen_until <= self.now
    }

    pub(super) fn is_gone(&self, at: usize) -> bool {
        self.machines[at].is_gone
    }

    /// The replica that a machine would have after a power failure now.
    pub(super) fn durable_copy(&self, at: usize, shard: ShardId) -> Option<Shard> {
        let journal = self.node(at).map_or(&self.machines[at].journal, |node| &node.journal);
        journal.durable_copy(id_of(at), shard)
    }

    /// Starts a machine that is off, and has it dial all others.
    pub(super) fn start(&mut self, at: usize) {
        if self.node(at).is_none() && !self.is_gone(at) {
            self.boot(at, None);
            (0..self.size()).for_each(|peer| self.dial(at, peer));
        }
    }

    /// Lets all nodes dial those that have just joined.
    pub(super) fn introduce(&mut self) {
        for at in 0..self.size() {
            let has_joined = |control: Shard| control.members().count() > 1;
            if !self.machines[at].is_known
                && self.durable_copy(at, ShardId::CONTROL).is_some_and(has_joined)
            {
                self.machines[at].is_known = true;
                (0..self.size()).for_each(|peer| self.dial(at, peer));
            }
        }
    }

    /// Starts a machine without links. With a `fixed` table it has no control shard.
    pub(super) fn boot(&mut self, at: usize, fixed: Option<Arc<Stored>>) {
        let (journal, rng) = (std::mem::take(&mut self.machines[at].journal), self.rng.fork());
        let node = Node::start(self.now, (id_of(at), self.setup), journal, fixed, rng);
        self.machines[at].node = Some(node);
        self.with_node(at, |_| {});
    }

    pub(super) fn dial(&mut self, one: usize, other: usize) {
        self.links.review(self.now, (one, other), &mut self.agenda);
    }

    /// Kills a node. Returns it, without its journal.
    pub(super) fn crash(&mut self, at: usize) -> Option<Node> {
        let machine = &mut self.machines[at];
        let mut node = machine.node.take()?;
        (machine.frozen_until, machine.wake_at) = (Time::START, None);
        machine.journal = std::mem::take(&mut node.journal);
        machine.journal.crash(&mut self.rng);
        self.links.crash(self.now, at, &mut self.agenda);
        Some(node)
    }

    /// Kills a node for good, and discards its journal.
    pub(super) fn remove(&mut self, at: usize) -> Option<Node> {
        let node = self.crash(at);
        self.machines[at] = Machine { is_gone: true, ..Machine::default() };
        node
    }

    pub(super) fn freeze(&mut self, at: usize, time: Duration) {
        let until = &mut self.machines[at].frozen_until;
        *until = (self.now + time).max(*until);
    }

    /// Cuts or restores the links for which `is_chosen` holds.
    pub(super) fn set_cuts(&mut self, is_cut: bool, is_chosen: impl Fn(usize, usize) -> bool) {
        for one in 0..self.size() {
            for other in (0..one).filter(|other| is_chosen(one, *other) || is_chosen(*other, one)) {
                self.links.set_cut(self.now, (one, other), is_cut, &mut self.agenda);
            }
        }
    }

    /// Gives a running node an input, and carries out the effects.
    pub(super) fn with_node(&mut self, at: usize, input: impl FnOnce(&mut Node)) {
        let machine = &mut self.machines[at];
        let Some(node) = &mut machine.node else { return };
        node.now = self.now;
        input(node);
        let effects = node.take_effects();
        if let Some(wake_at) = node.wake_at().map(|it| it.max(self.now + WAKE_PAUSE_MIN))
            && machine.wake_at.is_none_or(|scheduled| wake_at < scheduled)
        {
            machine.wake_at = Some(wake_at);
            self.agenda.push(wake_at, Due::Wake(small(at)));
        }
        for effect in effects {
            match effect {
                Effect::Replicate(send) => {
                    let frame = codec::encode(&send.envelope);
                    self.tally.add(&send.envelope.message, frame.len(), send.to.len());
                    self.send(at, &send.to, send.lane, frame);
                }
                // The server sends these on the stream of votes, too.
                Effect::Route(shard, outgoing) => {
                    self.routed += 1;
                    self.send(at, &[outgoing.to], Lane::Vote, outgoing.message.encode(shard));
                }
                Effect::Report(report) => self.reports.push((at, report)),
            }
        }
    }

    /// Does the next thing that is due by `end`. If there is none, advances to `end` and returns false.
    pub(super) fn step(&mut self, end: Time) -> bool {
        let next = self.agenda.next().filter(|at| *at <= end).and_then(|_| self.agenda.pop());
        let Some((at, due)) = next else {
            self.now = self.now.max(end);
            return false;
        };
        (self.now, self.steps) = (self.now.max(at), self.steps + 1);
        let node = match &due {
            Due::Deliver(Parcel { to: node, .. })
            | Due::Wake(node)
            | Due::PeerUp(node, _)
            | Due::PeerDown { node, .. } => *node as usize,
            _ => {
                let can_meet = |one: usize, other: usize| {
                    let pair = [&self.machines[one], &self.machines[other]];
                    pair.iter().all(|it| it.node.is_some()) && pair.iter().any(|it| it.is_known)
                };
                self.links.handle(self.now, due, can_meet, &mut self.agenda);
                return true;
            }
        };
        match self.machines[node].frozen_until {
            until if until > self.now => self.agenda.push(until, due),
            _ => self.deliver(node, due),
        }
        true
    }

    fn deliver(&mut self, at: usize, due: Due<Vec<u8>>) {
        let now = self.now;
        match due {
            Due::Deliver(parcel) if self.links.carries(&parcel) => {
                let peer = id_of(parcel.from as usize);
                self.with_node(at, |node| node.receive(peer, &parcel.payload));
            }
            Due::Wake(_) if self.machines[at].wake_at.is_some_and(|it| it <= now) => {
                self.machines[at].wake_at = None;
                self.with_node(at, Node::wake);
            }
            Due::PeerUp(_, peer) => {
                let Some(round_trip) = self.links.notice_up(at, peer as usize) else { return };
                let peer = id_of(peer as usize);
                self.with_node(at, |node| {
                    // A new connection replaces one whose end was not noticed.
                    if node.router.links.contains_key(&peer) {
                        node.link_down(peer);
                    }
                    node.link_up(peer, round_trip);
                });
            }
            Due::PeerDown { peer, connection, .. } => {
                let is_news = self.links.notice_down(at, peer as usize, connection);
                is_news.then(|| self.with_node(at, |node| node.link_down(id_of(peer as usize))));
            }
            _ => {}
        }
    }

    fn send(&mut self, from: usize, to: &[NodeId], lane: Lane, frame: Vec<u8>) {
        let frame = Arc::new(frame);
        for to in to {
            self.links.send(self.now, (from, number_of(*to)), lane, &frame, &mut self.agenda);
        }
    }
}
