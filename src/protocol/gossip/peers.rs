//! The live peers, the choice of partners for anti-entropy rounds, and the routing of eager pushes.
//!
//! # Rounds
//! Partners come from a random permutation of the live peers, which is reshuffled when it is used up. So every peer
//! gets one round before any gets a second. Peers that have never had a round come first.
//!
//! # Eager pushes
//! With no more live peers than the fan-out, the writer sends a write directly to each. With more, it sorts the ids of
//! all n live nodes and cuts them into about √n *spans*. The lowest id in each span is its *hub*. The writer sends to
//! the hubs, and each hub relays to the rest of its span. If that rest still exceeds the fan-out, the hub cuts it into
//! spans again. For example, 25 nodes form 5 spans, and each of the 5 hubs relays to 4 nodes.
//!
//! Nodes that agree on who is live compute the same spans. While they disagree, a node may get a write twice, or miss
//! it until a round delivers it.
//!
//! So a writer sends about √n messages per write instead of n, or about 2√n if it is a hub itself.
//!
//! A hub collects writes for a short time, the *relay window*, and then sends one message per receiver. Without that,
//! the whole cluster would still send n messages per write. With about √n writes in a window, it sends about 2√n. The
//! default window is about the one-way delay of a link (a hop). So it delays a write by half a hop on average, and by
//! one at most.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::slack::Slack;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::wire::member::Clearance;
use crate::protocol::wire::message::Span;
use crate::protocol::wire::switch::Start;

/// If a hop is shorter than this, a hub does not batch, because its timer would take longer than the hop.
const RELAY_WINDOW_MIN: Duration = Duration::from_millis(1);

/// A link with a longer round trip than this is *slow*: a pause between pushes adds little to a write's time there.
const FAST_ROUND_TRIP_MAX: Duration = Duration::from_millis(1);

/// How long after a round trip has risen the rise is still put down to a queue.
const BASE_ROUND_TRIP_LIFETIME: Duration = Duration::from_secs(30);

/// The longest default relay window. Trading more latency for fewer messages needs an explicit setting.
const RELAY_WINDOW_MAX: Duration = Duration::from_millis(100);

/// The maximum number of partners in one permutation. More peers are split into groups, which take turns.
const SHUFFLE_GROUP_MAX: usize = 256;

/// How many random draws `Peers::sample` tries for each requested peer, before it scans all peers.
const DRAWS_PER_SAMPLE: usize = 4;

/// A live peer.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    /// Whether this node has had a round with the peer.
    has_had_round: bool,
    pub(crate) round_trip: Duration,
    /// A shorter round trip that the link had before, and until when it counts; see `Peer::base_round_trip`.
    earlier_round_trip: (Duration, Time),
    /// Whether this node accepts writes from the peer, and whether it sends writes to the peer.
    pub(crate) accepts_writes: bool,
    pub(crate) sends_writes: bool,
    /// The origin under which the peer knows this node, according to its last handshake. The peer drops requests that
    /// this node sends under any other origin.
    pub(crate) knows_us_as: Option<Origin>,
    /// Whether the peer is waiting for a full copy. It sends no data meanwhile.
    pub(crate) awaits_full_copy: bool,
    /// Whether the peer sends no data, because it is waiting for a full copy or has late writes.
    pub(crate) withholds_data: bool,
    /// Whether this node accepts the data of the peer's current origin, and if not, why.
    pub(crate) clearance: Clearance,
    /// What this node's last handshake told the peer: the peer's origin, the `clearance` for that origin, and whether
    /// this node was waiting for a full copy. If any of them changes, a new handshake is due.
    pub(crate) sent_clearance: Option<(Origin, Clearance, bool)>,
    /// When a handshake last opened the link in either direction.
    pub(crate) handshake_at: Option<Time>,
    /// When this node last requested a handshake from the peer.
    pub(crate) handshake_requested_at: Option<Time>,
    /// The number of handshake requests since the link last carried writes in both directions.
    pub(crate) handshake_request_count: u32,
    /// How often the peer did not know this node's roster entry, although the entry's Lamport counter equalled the
    /// peer's. The entry may then have lost to a concurrent write, so this node writes it again, at most
    /// `COUNTER_TIES_MAX` times.
    pub(crate) counter_tie_count: u8,
    /// The mode in which a new cluster is to start, according to the peer's last handshake.
    pub(crate) start_mode: Start,
    /// A number that identifies the peer's latest fold (`VersionVector::floor`), from its last handshake. A new number
    /// means that the peer has folded since.
    pub(crate) floor: u64,
    /// The peer's version vector when this node began to accept its writes. It is recorded only if this node had
    /// tombstones then. The peer builds every later delta from a state that has at least these dots.
    pub(crate) vector_at_open: VersionVector,
    /// Whether the peer has missed this node's latest fold, and must adopt it.
    pub(crate) must_adopt_fold: bool,
    /// The hash of the version vector that this node last reported to the peer for tombstone collection.
    pub(crate) reported_hash: Option<DigestHash>,
    /// How many of this node's dots the peer lacked at its last digest, and when that was.
    pub(crate) last_lag: Option<(u64, Time)>,
    /// How many of this node's dots the peer had at that digest.
    pub(crate) shared_dot_count: u64,
}

/// The live peers, and the order in which they become partners for rounds.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// The sorted ids of the live peers. With `default_link`, it also lists this node and nodes that are down, because
    /// all nodes of a large simulation then share one list to save memory.
    ids: Arc<Vec<NodeId>>,
    /// The state of each peer. `None` marks a node in `ids` that is not a live peer, which happens only with
    /// `default_link`.
    links: BTreeMap<NodeId, Option<Peer>>,
    /// The state of every node in `ids` that has no entry in `links`. Only a simulation sets it; see [`Self::assume`].
    default_link: Option<Peer>,
    /// How many live peers have each round trip.
    round_trip_counts: BTreeMap<Duration, usize>,
    /// The peers of the current group (see `SHUFFLE_GROUP_MAX`) that have yet to get their round, and that group's
    /// index.
    permutation: Vec<NodeId>,
    group_index: Option<usize>,
    /// The extra time for work that may wait for any peer.
    pub(crate) slack: Slack,
    /// The extra time for clients' requests in strong mode, which wait only for some voters.
    pub(crate) request_slack: Slack,
    /// When the newest link came up.
    pub(crate) last_link_up_at: Option<Time>,
}

/// One message of an eager push.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leg {
    pub(crate) to: Arc<[NodeId]>,
    /// The nodes to which the receiver, a hub, must relay the message.
    pub(crate) relay: Option<Span>,
    /// Whether the message waits for the relay window. That is so when a hub sends it to the nodes of its own span.
    pub(crate) is_batched: bool,
    /// The receivers on fast links and those on slow links, if `to` has both kinds. They get separate messages.
    pub(crate) by_speed: Option<[Arc<[NodeId]>; 2]>,
}

impl Peer {
    /// Creates a peer's state. With `skips_handshake`, the link carries writes in both directions from the start.
    fn new(round_trip: Duration, skips_handshake: bool) -> Self {
        Self {
            has_had_round: false,
            round_trip,
            earlier_round_trip: (round_trip, Time::START),
            accepts_writes: skips_handshake,
            sends_writes: skips_handshake,
            knows_us_as: None,
            awaits_full_copy: false,
            withholds_data: false,
            clearance: Clearance::Unknown,
            sent_clearance: None,
            handshake_at: None,
            handshake_requested_at: None,
            handshake_request_count: 0,
            counter_tie_count: 0,
            start_mode: Start::Untold,
            floor: 0,
            vector_at_open: VersionVector::default(),
            must_adopt_fold: false,
            reported_hash: None,
            last_lag: None,
            shared_dot_count: 0,
        }
    }

    /// Returns the shortest recent round trip. A queue that lasts for seconds raises `round_trip`, but not this.
    pub(super) fn base_round_trip(&self, now: Time) -> Duration {
        let (earlier, until) = self.earlier_round_trip;
        if now < until { earlier.min(self.round_trip) } else { self.round_trip }
    }

    /// Keeps the present round trip in `base_round_trip` for a while. Call it before the round trip changes.
    pub(super) fn remember_round_trip(&mut self, now: Time) {
        if self.round_trip <= self.base_round_trip(now) {
            self.earlier_round_trip = (self.round_trip, now + BASE_ROUND_TRIP_LIFETIME);
        }
    }
}

impl Peers {
    /// Creates the peers of a simulated node that starts with working links to all of the sorted `ids` except `me`. One
    /// shared state, `default_link`, stands for all links, and a link gets a copy of its own only when `live_mut` asks
    /// for it.
    pub(super) fn assume(ids: Arc<Vec<NodeId>>, me: NodeId, round_trip: Duration) -> Self {
        Self {
            round_trip_counts: (ids.len() > 1)
                .then(|| (round_trip, ids.len() - 1))
                .into_iter()
                .collect(),
            ids,
            links: [(me, None)].into(),
            default_link: Some(Peer { has_had_round: true, ..Peer::new(round_trip, true) }),
            ..Self::default()
        }
    }

    /// Adds a peer, or records its latest round trip. Returns whether the peer is new. With `skips_handshake`, a new
    /// link carries writes in both directions from the start.
    pub(crate) fn add_or_update(
        &mut self,
        peer: NodeId,
        round_trip: Duration,
        skips_handshake: bool,
    ) -> bool {
        *self.round_trip_counts.entry(round_trip).or_default() += 1;
        if let Some(link) = self.live_mut(peer) {
            let former = std::mem::replace(&mut link.round_trip, round_trip);
            self.remove_round_trip(former);
            return false;
        }
        if let Err(index) = self.ids.binary_search(&peer) {
            Arc::make_mut(&mut self.ids).insert(index, peer);
        }
        self.links.insert(peer, Some(Peer::new(round_trip, skips_handshake)));
        true
    }

    fn remove_round_trip(&mut self, round_trip: Duration) {
        if let Some(count @ 2..) = self.round_trip_counts.remove(&round_trip) {
            self.round_trip_counts.insert(round_trip, count - 1);
        }
    }

    /// Returns the longest round trip to a live peer, or zero.
    pub(crate) fn slowest_round_trip(&self) -> Duration {
        self.round_trip_counts.keys().next_back().copied().unwrap_or_default()
    }

    /// Whether the link to `peer` is slow; see [`FAST_ROUND_TRIP_MAX`].
    pub(super) fn is_slow(&self, peer: NodeId) -> bool {
        self.live(peer).is_some_and(|it| it.round_trip > FAST_ROUND_TRIP_MAX)
    }

    /// Updates the slack that is added to timeouts, from the slowest live peer's round trip.
    pub(crate) fn update_slack(&mut self, now: Time) {
        self.slack.update(now, self.slowest_round_trip());
    }

    /// Returns the state of `peer`, if it is up.
    pub(crate) fn live(&self, peer: NodeId) -> Option<&Peer> {
        match self.links.get(&peer) {
            Some(link) => link.as_ref(),
            None => self.default_link.as_ref().filter(|_| self.ids.binary_search(&peer).is_ok()),
        }
    }

    /// Whether a live peer knows this node under `origin`.
    pub(crate) fn knows_us_as(&self, peer: NodeId, origin: Origin) -> bool {
        self.live(peer).is_some_and(|link| link.knows_us_as == Some(origin))
    }

    /// Whether any live peer already had both dots when this node began to accept its writes, according to
    /// `Peer::vector_at_open`.
    pub(crate) fn any_had_both(&self, one: Dot, other: Dot) -> bool {
        let mut links = self.ids().filter_map(|peer| self.live(peer));
        links.any(|link| link.vector_at_open.contains(one) && link.vector_at_open.contains(other))
    }

    pub(crate) fn live_mut(&mut self, peer: NodeId) -> Option<&mut Peer> {
        self.ids.binary_search(&peer).ok()?;
        self.links.entry(peer).or_insert_with(|| self.default_link.clone()).as_mut()
    }

    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.links.values_mut().flatten().chain(&mut self.default_link)
    }

    fn live_peers(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        // Both lists are sorted by id, so walk them together.
        let mut links = self.links.iter().peekable();
        self.ids.iter().filter_map(move |id| {
            let entry = links.next_if(|(linked, _)| *linked == id);
            let link = entry.map_or(&self.default_link, |(_, link)| link);
            Some((*id, link.as_ref()?))
        })
    }

    /// Returns the live peers to which this node sends writes.
    pub(crate) fn receivers(&self) -> impl Iterator<Item = NodeId> {
        self.live_peers().filter(|(_, peer)| peer.sends_writes).map(|(id, _)| id)
    }

    fn is_receiver(&self, peer: NodeId) -> bool {
        self.live(peer).is_some_and(|it| it.sends_writes)
    }

    /// Returns `count` distinct receivers chosen uniformly at random, or all receivers if there are fewer.
    pub(super) fn sample(&self, count: usize, rng: &mut fastrand::Rng) -> Vec<NodeId> {
        let mut drawn = BTreeSet::new();
        for _ in 0..count.saturating_mul(DRAWS_PER_SAMPLE).min(self.ids.len()) {
            drawn.extend(rng.choice(self.ids.iter()).filter(|it| self.is_receiver(**it)).copied());
            if drawn.len() == count {
                return drawn.into_iter().collect();
            }
        }
        rng.choose_multiple(self.receivers(), count)
    }

    /// Removes a peer. Returns whether it was up.
    pub(crate) fn remove(&mut self, peer: NodeId) -> bool {
        let Some(round_trip) = self.live(peer).map(|it| it.round_trip) else { return false };
        self.remove_round_trip(round_trip);
        if self.default_link.is_some() {
            self.links.insert(peer, None);
        } else {
            self.links.remove(&peer);
            Arc::make_mut(&mut self.ids).retain(|id| *id != peer);
        }
        true
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.round_trip_counts.is_empty()
    }

    /// Returns the live peers, in id order.
    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.live_peers().map(|(id, _)| id)
    }

    /// Records that a round with `peer` has begun.
    pub(crate) fn record_round(&mut self, peer: NodeId) {
        if let Some(Some(peer)) = self.links.get_mut(&peer) {
            peer.has_had_round = true;
        }
    }

    /// Picks the partner for the next round.
    pub(crate) fn next_partner(&mut self, rng: &mut fastrand::Rng) -> Option<NodeId> {
        let new_peers: Vec<_> = self
            .links
            .iter()
            .filter_map(|(id, link)| (!link.as_ref()?.has_had_round).then_some(*id))
            .collect();
        if let Some(new_peer) = rng.choice(new_peers) {
            return Some(new_peer);
        }
        while !self.is_empty() {
            if self.permutation.is_empty() {
                self.shuffle_next_group(rng);
            }
            if let Some(partner) = self.permutation.pop().filter(|it| self.live(*it).is_some()) {
                return Some(partner);
            }
        }
        None
    }

    /// Refills the permutation with the next group's ids, in random order. With n groups, group i has every n-th id,
    /// starting at index i. A node begins with a random group.
    fn shuffle_next_group(&mut self, rng: &mut fastrand::Rng) {
        let group_count = self.ids.len().div_ceil(SHUFFLE_GROUP_MAX);
        let group_index = match self.group_index {
            None if group_count > 1 => rng.usize(..group_count),
            last => last.map_or(0, |it| (it + 1) % group_count),
        };
        self.group_index = Some(group_index);
        self.permutation =
            self.ids.iter().skip(group_index).step_by(group_count).copied().collect();
        rng.shuffle(&mut self.permutation);
    }

    /// Returns the default relay window: half of the shortest round trip to a peer. The shortest is used because load
    /// only ever inflates a measured round trip.
    pub(crate) fn relay_window(&self) -> Duration {
        let hop = self.round_trip_counts.keys().next().map(|shortest| *shortest / 2);
        hop.filter(|hop| *hop >= RELAY_WINDOW_MIN).unwrap_or_default().min(RELAY_WINDOW_MAX)
    }

    /// Returns the messages that `me` sends so that its write reaches every peer.
    pub(crate) fn legs(&self, me: NodeId, fanout: usize) -> Vec<Leg> {
        let receivers: Vec<_> = self.receivers().collect();
        if receivers.len() <= fanout {
            return Leg::direct(receivers, false);
        }
        let mut nodes: Vec<_> = receivers.into_iter().chain([me]).collect();
        nodes.sort_unstable();
        Self::legs_via_hubs(me, &nodes, fanout)
    }

    /// Returns the messages with which `me` relays a push to `span`.
    pub(crate) fn relay_legs(&self, me: NodeId, span: Span, fanout: usize) -> Vec<Leg> {
        let ids_from_first =
            self.ids[self.ids.partition_point(|id| *id < span.first)..].iter().copied();
        let within = ids_from_first.take_while(|id| span.contains(*id));
        let rest: Vec<_> = within.filter(|id| *id != me && self.is_receiver(*id)).collect();
        if rest.len() <= fanout {
            Leg::direct(rest, true)
        } else {
            Self::legs_via_hubs(me, &rest, fanout)
        }
    }

    /// Returns the number of hubs for a write, when `node_count` exceeds the fan-out: about √`node_count`, at least 2,
    /// but no more than the fan-out.
    pub(crate) fn hub_count(node_count: usize, fanout: usize) -> usize {
        node_count.isqrt().max(2).min(fanout.max(1))
    }

    /// Cuts sorted ids into spans, and returns one message per hub. If `me` is a hub, the result includes the messages
    /// to its own span.
    fn legs_via_hubs(me: NodeId, nodes: &[NodeId], fanout: usize) -> Vec<Leg> {
        let span_count = Self::hub_count(nodes.len(), fanout);
        let mut legs = Vec::new();
        for span in nodes.chunks(nodes.len().div_ceil(span_count)) {
            let (hub, rest) = (span[0], &span[1..]);
            if hub == me {
                legs.extend(if rest.len() <= fanout {
                    Leg::direct(rest.to_vec(), true)
                } else {
                    Self::legs_via_hubs(me, rest, fanout)
                });
            } else {
                let relay = rest.last().map(|last| Span { first: rest[0], last: *last });
                legs.push(Leg { to: [hub].into(), relay, is_batched: false, by_speed: None });
            }
        }
        legs
    }
}

impl Leg {
    /// Returns one leg to the nodes `to`, which do not relay. Returns no leg if `to` is empty.
    pub(super) fn direct(to: Vec<NodeId>, is_batched: bool) -> Vec<Self> {
        if to.is_empty() {
            return Vec::new();
        }
        vec![Self { to: to.into(), relay: None, is_batched, by_speed: None }]
    }

    /// Sets `by_speed`.
    pub(super) fn split_by_speed(self, peers: &Peers) -> Self {
        let (slow, fast): (Vec<_>, Vec<_>) = self.to.iter().partition(|it| peers.is_slow(**it));
        let is_mixed = !slow.is_empty() && !fast.is_empty();
        Self { by_speed: is_mixed.then(|| [fast.into(), slow.into()]), ..self }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the peers of node `me`, in a cluster of the nodes 1 to `count`.
    fn peers(me: u128, count: u128) -> Peers {
        let mut peers = Peers::default();
        for id in (1..=count).filter(|id| *id != me) {
            peers.add_or_update(NodeId(id), Duration::from_millis(2), true);
        }
        peers
    }

    /// Returns the nodes that a push from `me` reaches, with duplicates, and the number of messages.
    fn simulate_push(me: u128, count: u128, fanout: usize) -> (Vec<NodeId>, usize) {
        let mut reached = Vec::new();
        let mut messages = 0;
        let mut legs = peers(me, count).legs(NodeId(me), fanout);
        while let Some(leg) = legs.pop() {
            for &to in leg.to.iter() {
                messages += 1;
                reached.push(to);
                if let Some(span) = leg.relay {
                    legs.extend(peers(to.0, count).relay_legs(to, span, fanout));
                }
            }
        }
        reached.sort_unstable();
        (reached, messages)
    }

    #[test]
    fn push_reaches_every_peer() {
        for (count, fanout) in
            [(2, 16), (17, 16), (25, 16), (100, 16), (1_000, 16), (40, 2), (9, 1)]
        {
            for me in [1, 2, count / 2, count] {
                let (reached, _) = simulate_push(me, count, fanout);
                let distinct: BTreeSet<_> = reached.iter().filter(|id| id.0 != me).collect();
                assert_eq!(distinct.len() as u128, count - 1, "{count} nodes, fan-out {fanout}");
                assert!(reached.len() as u128 <= count + 1, "at most 2 pushes are redundant");
            }
        }
    }

    #[test]
    fn a_writer_sends_to_no_more_than_twice_the_fan_out() {
        for count in [17, 25, 100, 1_000] {
            for me in [1, count / 2, count] {
                let legs = peers(me, count).legs(NodeId(me), 16);
                let direct: usize = legs.iter().map(|leg| leg.to.len()).sum();
                // A writer that is a hub sends to the other hubs and to its own span.
                assert!(direct <= 32, "{direct} messages at once with {count} nodes");
            }
        }
    }

    #[test]
    fn every_peer_gets_a_round_before_any_repeats() {
        let mut peers = peers(1, 9);
        let mut rng = fastrand::Rng::with_seed(7);
        for _ in 0..3 {
            let met: BTreeSet<_> = (0..8)
                .map(|_| {
                    let partner = peers.next_partner(&mut rng).unwrap();
                    peers.record_round(partner);
                    partner
                })
                .collect();
            assert_eq!(met.len(), 8);
        }
        peers.remove(NodeId(5));
        peers.add_or_update(NodeId(20), Duration::ZERO, true);
        assert_eq!(peers.next_partner(&mut rng), Some(NodeId(20)), "a new peer comes first");
    }

    #[test]
    fn assumed_links_behave_like_links_that_came_up() {
        let mut rng = fastrand::Rng::with_seed(1);
        for count in [1, 2, 9, 600] {
            let (me, trip) = (NodeId(1), Duration::from_millis(8));
            let mut model: BTreeMap<_, _> = (2..=count).map(|id| (NodeId(id), trip)).collect();
            let mut both = [
                Peers::default(),
                Peers::assume(Arc::new((1..=count).map(NodeId).collect()), me, trip),
            ];
            model.keys().for_each(|id| assert!(both[0].add_or_update(*id, trip, true)));
            for _ in 0..100 {
                let peer = NodeId(rng.u128(2..count + 4));
                let trip = rng.bool().then(|| Duration::from_millis(rng.u64(2..12)));
                let was_up = model.remove(&peer).is_some();
                model.extend(trip.map(|it| (peer, it)));
                for peers in &mut both {
                    match trip {
                        Some(trip) => assert_eq!(peers.add_or_update(peer, trip, true), !was_up),
                        None => assert_eq!(peers.remove(peer), was_up),
                    }
                    assert!(peers.ids().eq(model.keys().copied()));
                    assert_eq!(
                        peers.relay_window(),
                        model.values().min().map_or(Duration::ZERO, |it| *it / 2)
                    );
                    let drawn: BTreeSet<_> = peers.sample(3, &mut rng).into_iter().collect();
                    assert!(
                        drawn.len() == model.len().min(3)
                            && drawn.iter().all(|it| model.contains_key(it))
                    );
                }
            }
            for peers in &mut both {
                model.keys().for_each(|id| peers.record_round(*id));
                let cycle: BTreeSet<_> =
                    model.iter().filter_map(|_| peers.next_partner(&mut rng)).collect();
                assert!(cycle.iter().eq(model.keys()));
            }
        }
    }
}
