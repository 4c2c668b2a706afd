//! The failure detector, as a state machine without I/O.
//!
//! A `Membership` receives link changes, datagrams and timer wake-ups, and reports which peers are alive. It runs
//! SWIM (Das, Gupta, Motivala 2002: probes, indirect probes, refutable suspicion, piggybacked gossip) through the crate
//! `foca`. Every pair of nodes has a link here, so it adds these rules:
//!
//! - **Each node watches a neighbour.** SWIM probes at random, so a dead node may stay unprobed for several periods,
//!   and a short period costs traffic. So each node also pings the next id in a ring, whenever that neighbour has been
//!   silent for `WATCH_AFTER`. At any cluster size, some node then pings a dead node within that time, and a live
//!   neighbour costs only one small ping and its reply.
//! - **Each node verifies a suspicion itself**, wherever it came from. It pings the suspect on its own link every
//!   `PING_INTERVAL` until something arrives. A peer is [`PeerState::Down`] only if it was silent for `CONFIRM_AFTER`
//!   here *and* SWIM agrees: SWIM considers it dead, suspects it without a refutation, or does not know it. So a
//!   rumour alone does not mark a peer as down. Nor does a bad link, as long as other nodes reach the peer.
//! - **A ping carries the suspected incarnation.** The reply refutes it with a greater incarnation, which gossip
//!   spreads to nodes that cannot reach the peer.
//! - **Any frame is a sign of life** (`Membership::on_traffic_from_all`), not only SWIM's.
//! - **A slow link gets more time.** Its *slack*, an allowance that grows with the round trip (`model::slack`), is
//!   added to its timeouts.
//! - **Time in which the node itself did not run does not count** (see `clock`).
//! - **A node that receives from no peer suspects its own link first** (see `health`).
//!
//! A node's SWIM identity is its id and a *renewal* number, which rises when the node restarts or was declared dead.
//! Within one identity, SWIM's *incarnation* number rises each time that the node refutes a suspicion.
//!
//! There are two kinds of time. In this file, parameters named `now` are the caller's real time, which also dates the
//! reported states. All timeouts use `Membership::local_now`, which omits the time in which this node did not run.
//!
//! Invariants:
//! - If peer A's datagram says something about node B, that changes only B's state in SWIM. It is ignored unless it
//!   names an identity that B has sent to this node itself. So a lying peer can trigger pings, but cannot mark a node
//!   that answers us as down, invent members or take over an identity.
//! - All maps contain only nodes that were linked, at most `PEERS_MAX`.
//! - The same inputs give the same outputs.
//!
//! Out of scope: which nodes belong to the cluster (see the roster), and nodes without links.

mod clock;
mod health;
mod peer;
mod swim;
mod wire;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::model::id::NodeId;
use crate::protocol::model::slack;
use crate::protocol::model::time::Time;
use clock::Clock;
use health::LocalHealth;
use peer::Peer;
use swim::Swim;
use wire::{DecodedDatagram, Identity};

pub use crate::protocol::membership::peer::PeerState;

/// The maximum number of remembered peers; beyond it, the longest-absent peer is forgotten. It is four times a node's
/// maximum number of links, to leave room for restarts under new ids.
const PEERS_MAX: usize = 1024;
/// The watched neighbour is pinged after this much silence.
const WATCH_AFTER: Duration = Duration::from_millis(700);
/// How often a silent peer is pinged. It is about one round trip across a continent.
const PING_INTERVAL: Duration = Duration::from_millis(100);
/// A peer is suspected if it stays silent for this long after the first ping. By then four pings went unanswered on a
/// short link, or two at a round trip of 200 ms.
const SUSPECT_AFTER: Duration = Duration::from_millis(400);
/// A peer is down if it stays silent for this long after the first ping, and SWIM suspects it. That is ten unanswered
/// pings. At 10 % loss in each direction this happens by chance once in 10⁷ suspicions, and the refutation must also
/// have been lost on its way through all other nodes.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);
/// How long SWIM must have suspected a peer before it is down, so that the peer has time to refute.
const REFUTE_WITHIN: Duration = Duration::from_millis(600);
/// A peer without a link is down after this long, unless SWIM reports it alive.
const UNLINKED_AFTER: Duration = Duration::from_secs(1);
/// How long this node stops watching a neighbour that has refuted our suspicion through other nodes. It watches the
/// next one instead. Such a neighbour is alive, but does not answer us. If its link is cut, QUIC will close it.
const WATCH_BACKOFF: Duration = Duration::from_secs(60);
/// How often this node announces itself to linked peers that SWIM does not know or considers dead.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// The largest jump of this node's renewal number that a peer can cause: 34 years in milliseconds.
const RENEWAL_JUMP_MAX: u64 = 1 << 40;

/// An input to the failure detector.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MembershipInput<'a> {
    /// A link to a peer came up.
    Linked(NodeId),
    /// The link to a peer is gone.
    Unlinked(NodeId),
    /// A datagram arrived.
    Datagram {
        /// The sender, as authenticated by the link.
        from: NodeId,
        /// The payload, which is not trusted.
        bytes: &'a [u8],
    },
    /// The requested wake-up time has come.
    Wake,
}

/// A change of a peer's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MembershipEvent {
    /// The peer currently does not answer this node.
    Suspected(NodeId),
    /// The peer answers neither this node nor, as far as SWIM knows, any other. Callers should stop waiting for it.
    Down(NodeId),
    /// The peer is reachable, for the first time or again.
    Alive(NodeId),
}

/// The actions that the caller must carry out.
#[derive(Debug, Default)]
pub(crate) struct MembershipOutput {
    /// Datagrams to try to send, each at most 1,100 bytes.
    pub(crate) send: Vec<(NodeId, Vec<u8>)>,
    /// The changes of peer states.
    pub(crate) events: Vec<MembershipEvent>,
    /// When to wake the detector. Replaces any earlier wake-up time.
    pub(crate) wake: Option<Time>,
}

/// The detector's counters since its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize)]
pub struct MembershipCounters {
    /// Datagrams sent.
    pub datagrams: u64,
    /// The total size of the sent datagrams.
    pub datagram_bytes: u64,
    /// Received datagrams that were malformed or invalid.
    pub rubbish: u64,
    /// Times that a peer became suspected.
    pub suspected: u64,
    /// Times that a peer was declared down.
    pub downs: u64,
    /// Times that this node took a new renewal number, because peers had declared it dead or knew it under a greater
    /// one.
    pub renewals: u64,
    /// Times that this node woke up late, as when its process was stopped or starved.
    pub late: u64,
}

/// The failure detector of one node.
pub(crate) struct Membership {
    me: NodeId,
    /// Converts the caller's time to `local_now`.
    clock: Clock,
    /// Whether this node's own link seems to work.
    health: LocalHealth,
    /// The time of the current input, on this node's local clock.
    local_now: Time,
    swim: Swim,
    peers: BTreeMap<NodeId, Peer>,
    /// When this node next announces itself to the linked peers that SWIM does not count as members.
    announce_at: Time,
    counters: MembershipCounters,
}

impl Membership {
    /// Creates the detector of node `me`. `renewal` should be greater than at each earlier start of the node: for
    /// example the milliseconds since 1970. If peers know a greater one, it is raised.
    pub(crate) fn new(me: NodeId, renewal: u64, seed: u64, now: Time) -> Self {
        Self {
            me,
            clock: Clock::new(now),
            health: LocalHealth::default(),
            local_now: Time::START,
            swim: Swim::new(Identity { node: me, renewal }, seed),
            peers: BTreeMap::new(),
            announce_at: Time::START,
            counters: MembershipCounters::default(),
        }
    }

    /// Handles one input, and adds the resulting actions to `output`.
    pub(crate) fn handle(
        &mut self,
        now: Time,
        input: MembershipInput<'_>,
        output: &mut MembershipOutput,
    ) {
        self.local_now = self.clock.advance(now);
        match input {
            MembershipInput::Linked(peer) => self.on_link_up(peer, now, output),
            MembershipInput::Unlinked(peer) => self.on_link_down(peer, now, output),
            MembershipInput::Datagram { from, bytes } => self.on_datagram(from, bytes, now, output),
            MembershipInput::Wake => {
                let linked = self.peers.values().filter(|peer| peer.is_linked);
                let silent_count =
                    linked.clone().filter(|peer| peer.silent_since.is_some()).count();
                self.clock.check_overload(linked.count(), silent_count);
                if self.clock.may_check() {
                    self.swim.run_timers(self.local_now);
                    self.check_timeouts(now, output);
                }
            }
        }
        self.sync_from_swim();
        self.send_swim_datagrams(output);
        let next_deadline = self.next_deadline();
        output.wake = self.clock.schedule_wake(next_deadline);
    }

    /// Records when other traffic last arrived from each peer, which shows that the peer is alive.
    pub(crate) fn on_traffic_from_all(
        &mut self,
        now: Time,
        last_seen: impl Iterator<Item = (NodeId, Time)>,
        output: &mut MembershipOutput,
    ) {
        self.local_now = self.clock.advance(now);
        last_seen.for_each(|(from, at)| self.on_traffic(from, now.since(at), now, output));
        output.wake = self.clock.schedule_wake(self.next_deadline());
    }

    /// Sets the current round trip of every link. A [`MembershipInput::Wake`] must follow.
    pub(crate) fn set_round_trips(&mut self, links: impl IntoIterator<Item = (NodeId, Duration)>) {
        let mut greatest_slack = Duration::ZERO;
        for (node, round_trip) in links {
            let Some(peer) = self.peers.get_mut(&node) else { continue };
            // Add 50 % for jitter and for an estimate that lags.
            peer.set_slack(self.local_now, slack::of(round_trip) * 3 / 2);
            greatest_slack = greatest_slack.max(peer.slack);
        }
        self.swim.set_slack(greatest_slack, self.local_now);
    }

    /// Returns each remembered peer that has had a link, with its state and the time at which that state began.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (NodeId, PeerState, Time)> {
        self.peers.iter().map(|(node, peer)| (*node, peer.state, peer.state_since))
    }

    /// Returns the current counters.
    pub(crate) fn counters(&self) -> MembershipCounters {
        let (late_wakes, renewals) = (self.clock.late_wakes(), self.swim.renewal_count());
        MembershipCounters { late: late_wakes, renewals, ..self.counters }
    }

    fn on_link_up(&mut self, node: NodeId, now: Time, output: &mut MembershipOutput) {
        if node == self.me {
            return;
        }
        if !self.peers.contains_key(&node) {
            self.make_room();
        }
        let fresh = Peer::new(self.local_now, now);
        let peer = self.peers.entry(node).or_insert(fresh);
        peer.on_link_up(self.local_now);
        // A new peer already has the state `Up`, but must be reported too.
        let is_first_link = !std::mem::replace(&mut peer.was_reported_up, true);
        if peer.set_state(PeerState::Up, now) || is_first_link {
            output.events.push(MembershipEvent::Alive(node));
        }
        let known_renewal = peer.renewal.unwrap_or(0);
        self.update_swim_size();
        self.swim.announce(Identity { node, renewal: known_renewal }, self.local_now);
    }

    fn on_link_down(&mut self, node: NodeId, now: Time, output: &mut MembershipOutput) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.on_link_down(self.local_now);
        if peer.state == PeerState::Up && peer.set_state(PeerState::Suspected, now) {
            self.counters.suspected += 1;
            output.events.push(MembershipEvent::Suspected(node));
        }
        // The peer may have left, or only the link may have failed. So merely suspect it: if it is alive, it can refute
        // that through any node that reaches it.
        let identity = peer.renewal.map(|renewal| Identity { node, renewal });
        if let Some(identity) = identity {
            self.swim.mark_suspect(identity, self.local_now);
        }
        self.update_swim_size();
    }

    /// Records that a packet arrived from a peer `ago` before now, in real time, and reports the peer if that makes it
    /// alive.
    fn on_traffic(
        &mut self,
        from: NodeId,
        ago: Duration,
        now: Time,
        output: &mut MembershipOutput,
    ) {
        let Some(peer) = self.peers.get_mut(&from).filter(|peer| peer.is_linked) else { return };
        // The local clock may run slower than real time (see `clock`), so scale `ago` to it.
        if peer.on_packet(self.local_now, ago / self.clock.slowdown())
            && peer.set_state(PeerState::Up, now)
        {
            output.events.push(MembershipEvent::Alive(from));
        }
    }

    /// Handles a datagram of the failure detector. A well-formed one also counts as a sign of life.
    fn on_datagram(
        &mut self,
        from: NodeId,
        bytes: &[u8],
        now: Time,
        output: &mut MembershipOutput,
    ) {
        // Ignore senders without a link, because only the link authenticates a sender.
        let Some(peer) = self.peers.get_mut(&from).filter(|peer| peer.is_linked) else { return };
        let Ok(message) = wire::decode_datagram(from, self.me, bytes) else {
            self.counters.rubbish += 1;
            return;
        };
        match message {
            DecodedDatagram::Ping(suspected) => {
                if let Some(incarnation) = suspected {
                    self.swim.refute(incarnation, self.local_now);
                }
                self.send(from, wire::encode_pong(self.swim.incarnation()), output);
            }
            DecodedDatagram::Pong(incarnation) => {
                peer.renewal = peer.renewal.max(Some(incarnation.renewal));
                self.swim.mark_alive(
                    Identity { node: from, renewal: incarnation.renewal },
                    incarnation,
                    self.local_now,
                );
            }
            DecodedDatagram::Swim { sender, receiver_renewal, mut updates, packet } => {
                peer.renewal = peer.renewal.max(Some(sender.renewal));
                // The highest renewal number under which the sender knows this node.
                let mut our_renewal_at_sender = Some(receiver_renewal);
                // Pass on only updates about this node's current identity, or about an identity that its owner has sent
                // us itself. A peer can then neither invent members nor take over an identity.
                updates.retain(|update| {
                    let id = update.id();
                    if id.node == self.me {
                        our_renewal_at_sender = our_renewal_at_sender.max(Some(id.renewal));
                    }
                    let known_renewal = self.peers.get(&id.node).and_then(|peer| peer.renewal);
                    let is_our_identity =
                        id.node == self.me && id.renewal == self.swim.incarnation().renewal;
                    is_our_identity || known_renewal == Some(id.renewal)
                });
                if let Ok(packet) = packet.with_updates(&updates) {
                    self.swim.on_packet(&packet, self.local_now);
                }
                self.raise_renewal_above(our_renewal_at_sender.unwrap_or(0));
            }
        }
        self.on_traffic(from, Duration::ZERO, now, output);
    }

    /// Raises this node's renewal number above `theirs`, under which a peer knows this node. That is needed if this
    /// machine's clock was set back between two starts of the node.
    fn raise_renewal_above(&mut self, theirs: u64) {
        let ours = self.swim.incarnation().renewal;
        if theirs > ours && theirs - ours <= RENEWAL_JUMP_MAX {
            self.swim.renew_above(theirs, self.local_now);
        }
    }

    /// Handles all timeouts that are due.
    fn check_timeouts(&mut self, now: Time, output: &mut MembershipOutput) {
        self.sync_from_swim();
        if let Some(neighbour) = self.neighbour()
            && let Some(peer) = self.peers.get_mut(&neighbour)
            && peer.silent_since.is_none()
            && self.local_now >= peer.last_packet_at + WATCH_AFTER
        {
            peer.start_pinging(self.local_now);
        }
        for node in self.health.check(&self.peers, self.local_now) {
            self.send(node, wire::encode_ping(None), output);
        }
        let timeout_factor = self.clock.timeout_factor();
        let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in nodes {
            self.check_peer(node, timeout_factor, now, output);
        }
        if self.local_now >= self.announce_at {
            self.announce_at = self.local_now + ANNOUNCE_INTERVAL;
            let is_unknown_to_swim =
                |peer: &Peer| peer.is_linked && !peer.swim.is_some_and(|it| it.is_active());
            let unknown_peers = self.peers.iter().filter(|(_, peer)| is_unknown_to_swim(peer));
            let unknown_peers: Vec<_> = unknown_peers
                .map(|(node, peer)| Identity { node: *node, renewal: peer.renewal.unwrap_or(0) })
                .collect();
            for unknown_peer in unknown_peers {
                self.swim.announce(unknown_peer, self.local_now);
            }
        }
    }

    /// Pings a silent peer, suspects it or declares it down, depending on the length of its silence.
    fn check_peer(
        &mut self,
        node: NodeId,
        timeout_factor: u32,
        now: Time,
        output: &mut MembershipOutput,
    ) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        if peer.state == PeerState::Down {
            return;
        }
        let identity = peer.renewal.map(|renewal| Identity { node, renewal });
        let mut ping = None;
        if peer.is_linked && peer.silent_since.is_some() && self.local_now >= peer.ping_at {
            peer.ping_at = self.local_now + PING_INTERVAL;
            ping = Some(wire::encode_ping(peer.suspected_incarnation()));
        }
        let is_newly_suspected = peer.is_linked
            && peer.unexcused_silence(self.local_now) >= SUSPECT_AFTER * timeout_factor
            && peer.set_state(PeerState::Suspected, now);
        if is_newly_suspected {
            self.counters.suspected += 1;
            output.events.push(MembershipEvent::Suspected(node));
            peer.has_raised_suspicion = true;
        }
        let confirm_timeout =
            if peer.is_linked { CONFIRM_AFTER } else { UNLINKED_AFTER } * timeout_factor;
        let refute_timeout = REFUTE_WITHIN * timeout_factor;
        let is_down = peer.state == PeerState::Suspected
            && peer.unexcused_silence(self.local_now)
                >= confirm_timeout + self.health.timeout_extension(self.local_now)
            && peer.is_down_in_swim(self.local_now, refute_timeout);
        if is_down && peer.set_state(PeerState::Down, now) {
            self.counters.downs += 1;
            output.events.push(MembershipEvent::Down(node));
        }
        if let Some(ping) = ping {
            self.send(node, ping, output);
        }
        if let Some(identity) = identity {
            if is_newly_suspected {
                self.swim.mark_suspect(identity, self.local_now);
            }
            if is_down {
                self.swim.mark_down(identity, self.local_now);
            }
        }
    }

    /// Returns the neighbour to watch: the next linked node in the ring of ids, skipping nodes that recently refuted
    /// our suspicion.
    fn neighbour(&self) -> Option<NodeId> {
        let after = self.peers.range(self.me..);
        let mut ring = after.chain(self.peers.range(..self.me));
        ring.find(|(_, peer)| peer.is_linked && self.local_now >= peer.unwatched_until)
            .map(|(node, _)| *node)
    }

    /// Copies SWIM's current view of each peer, and starts pinging the linked peers that SWIM now suspects or considers
    /// dead.
    fn sync_from_swim(&mut self) {
        if !self.swim.take_changed() {
            return;
        }
        for (identity, view) in self.swim.members() {
            let Some(peer) = self.peers.get_mut(&identity.node) else { continue };
            // SWIM's view counts only if it is about the peer's current identity, or if that is not known yet.
            if peer.renewal == Some(identity.renewal) || peer.renewal.is_none() {
                peer.update_from_swim(identity.renewal, view, self.local_now, WATCH_BACKOFF);
            }
        }
    }

    /// Sends the datagrams that SWIM has queued, except to peers without a link.
    fn send_swim_datagrams(&mut self, output: &mut MembershipOutput) {
        for (to, bytes) in self.swim.take_datagrams() {
            if self.peers.get(&to).is_some_and(|peer| peer.is_linked) {
                self.send(to, bytes, output);
            }
        }
    }

    fn send(&mut self, to: NodeId, bytes: Vec<u8>, output: &mut MembershipOutput) {
        self.counters.datagrams += 1;
        self.counters.datagram_bytes += bytes.len() as u64;
        output.send.push((to, bytes));
    }

    /// Returns the earliest pending deadline, on the local clock.
    fn next_deadline(&self) -> Option<Time> {
        if self.peers.is_empty() {
            return None;
        }
        let timeout_factor = self.clock.timeout_factor();
        let neighbour = self.neighbour().and_then(|node| self.peers.get(&node));
        let answering_neighbour = neighbour.filter(|peer| peer.silent_since.is_none());
        let neighbour_ping_at = answering_neighbour.map(|peer| peer.last_packet_at + WATCH_AFTER);
        let silent_peer_deadlines = self.peers.values().filter_map(|peer| {
            let since = peer.silent_since.filter(|_| peer.state != PeerState::Down)?;
            if peer.is_linked {
                return Some(peer.ping_at);
            }
            // An unlinked peer that SWIM reports alive needs no timer until that changes.
            let is_alive_in_swim = peer.swim.is_some_and(|view| view.state == foca::State::Alive);
            let down_at = since + peer.excused_silence() + UNLINKED_AFTER * timeout_factor;
            // Wake first when the silence has lasted long enough for `health` to ping the other peers, to test this
            // node's own link. After that, wake when the peer may be declared down, and then at every ping interval.
            let health_check_at = Some(since + SUSPECT_AFTER).filter(|at| *at > self.local_now);
            (!is_alive_in_swim)
                .then(|| health_check_at.unwrap_or(down_at.max(self.local_now + PING_INTERVAL)))
        });
        let any_linked = self.peers.values().any(|peer| peer.is_linked);
        let announcement = any_linked.then_some(self.announce_at);
        let deadlines = self
            .swim
            .next_deadline()
            .into_iter()
            .chain(neighbour_ping_at)
            .chain(announcement)
            .chain(silent_peer_deadlines);
        deadlines.chain(self.health.next_deadline()).min()
    }

    /// Passes the cluster size to SWIM, which retransmits updates more often in a larger cluster.
    fn update_swim_size(&mut self) {
        self.swim.resize(self.peers.values().filter(|peer| peer.is_linked).count());
    }

    /// Forgets the peer that has been unlinked longest, if `PEERS_MAX` is reached.
    fn make_room(&mut self) {
        if self.peers.len() < PEERS_MAX {
            return;
        }
        let unlinked = self.peers.iter().filter(|(_, peer)| !peer.is_linked);
        let longest_absent =
            unlinked.min_by_key(|(_, peer)| peer.last_packet_at).map(|(node, _)| *node);
        longest_absent.and_then(|node| self.peers.remove(&node));
    }
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Membership({:?}, {} peers)", self.me, self.peers.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ME: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);

    fn detector_with_one_link() -> Membership {
        let mut membership = Membership::new(ME, 5, 0, Time::START);
        let mut output = MembershipOutput::default();
        membership.handle(Time::START, MembershipInput::Linked(PEER), &mut output);
        assert_eq!(output.events, [MembershipEvent::Alive(PEER)]);
        membership
    }

    proptest! {
        #[test]
        fn invalid_datagram_changes_nothing(bytes in prop::collection::vec(any::<u8>(), 0..1_200)) {
            prop_assume!(wire::decode_datagram(PEER, ME, &bytes).is_err());
            let input = MembershipInput::Datagram { from: PEER, bytes: &bytes };
            let (mut one, mut other) = (detector_with_one_link(), detector_with_one_link());
            let mut output = MembershipOutput::default();
            one.handle(Time::START, input, &mut output);
            prop_assert!(output.send.is_empty() && output.events.is_empty());
            prop_assert_eq!(one.counters().rubbish, 1);
            // Afterwards the detector behaves like one that never got the datagram.
            let mut wake = output.wake;
            for _ in 0..50 {
                let Some(at) = wake else { break };
                let mut outputs = [MembershipOutput::default(), MembershipOutput::default()];
                let [mine, theirs] = &mut outputs;
                one.handle(at, MembershipInput::Wake, mine);
                other.handle(at, MembershipInput::Wake, theirs);
                wake = mine.wake;
                prop_assert_eq!((&mine.send, &mine.events, mine.wake),
                    (&theirs.send, &theirs.events, theirs.wake));
            }
        }

        #[test]
        fn datagram_without_a_link_is_ignored(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let mut membership = detector_with_one_link();
            let mut output = MembershipOutput::default();
            let unknown_peer = MembershipInput::Datagram { from: NodeId(3), bytes: &bytes };
            membership.handle(Time::START, unknown_peer, &mut output);
            prop_assert!(output.send.is_empty() && output.events.is_empty());
            prop_assert_eq!(membership.peers().count(), 1);
        }
    }

    #[test]
    fn longest_absent_peers_are_forgotten_at_the_limit() {
        let mut membership = Membership::new(ME, 5, 0, Time::START);
        let mut output = MembershipOutput::default();
        for number in 0..PEERS_MAX as u64 + 10 {
            let now = Time::START + Duration::from_millis(number);
            let peer = NodeId(1_000 + u128::from(number));
            membership.handle(now, MembershipInput::Linked(peer), &mut output);
            membership.handle(now, MembershipInput::Unlinked(peer), &mut output);
        }
        assert_eq!(membership.peers().count(), PEERS_MAX);
        assert!(membership.peers().all(|(peer, ..)| peer.0 >= 1_010), "the first have gone");
    }
}
