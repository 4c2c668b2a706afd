//! Whom to tell: the peers that are up, partners for rounds, and the way of eager pushes.
//!
//! # Rounds
//! Partners come from a random permutation of the live peers, dealt again when it is used up, so
//! that everybody is met once before anybody is met twice; peers never met come first.
//!
//! # Eager pushes
//! Up to the fan-out, a write goes straight to every live peer. Beyond it, the sorted ids of all
//! live nodes are cut into about √n spans, each with its least node as hub; the writer sends to the
//! hubs, a hub passes on to the rest of its span, by the same rule if that is still too many. Every
//! node computes the same spans from the same view; where views differ for a moment some node gets
//! a write twice or not at all, and the round brings it.
//!
//! A hub does not pass on each write by itself: it gathers what comes within the *relay window* and
//! sends it as one message. With the default window, about the time of a hop, that costs half a hop
//! on average and at most one, and turns n messages per write into about 2√n.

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

/// On faster links a relay does not gather: its timer would take longer than the hop.
const RELAY_WINDOW_MIN: Duration = Duration::from_millis(1);

/// The longest default relay window: nobody should wait longer for fewer messages unasked.
const RELAY_WINDOW_MAX: Duration = Duration::from_millis(100);

/// The most partners that are dealt at once. More peers are met in several deals.
const DEAL_MAX: usize = 256;

/// A live peer.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    /// Whether a round with it has happened.
    met: bool,
    pub(crate) round_trip: Duration,
    /// Whether its writes are taken, and whether ours are given to it.
    pub(crate) takes: bool,
    pub(crate) gives: bool,
    /// This node's origin in the peer's last handshake. The peer drops requests from any other origin.
    pub(crate) knows_as: Option<Origin>,
    /// Whether it wants a full copy, and gives nothing meanwhile.
    pub(crate) filling: bool,
    /// Whether it gives nothing, as it wants a full copy or has late writes.
    pub(crate) withholds: bool,
    /// How it stands here, under its present origin.
    pub(crate) clearance: Clearance,
    /// What it was last told of that, and whether we were filling ourselves.
    pub(crate) told: Option<(Origin, Clearance, bool)>,
    /// When it was last asked to greet.
    pub(crate) asked: Option<Time>,
    /// How often it was asked since it was last cleared both ways.
    pub(crate) asked_in_vain: u32,
    /// How often it did not know this node's entry while its counter was equal to that of the entry.
    pub(crate) even: u8,
    /// How the cluster is to begin, as far as it knew when it last greeted.
    pub(crate) start: Start,
    /// The floor of its vector when it last greeted.
    pub(crate) floor: u64,
    /// What it held when the link opened, if this node had tombstones then. Every later delta was made after that.
    pub(crate) held: VersionVector,
    /// Whether it has to take over this node's fold.
    pub(crate) is_stale: bool,
    /// The hash of what was last reported to it.
    pub(crate) reported: Option<DigestHash>,
    /// How many writes it lacked when it last said what it holds, and when that was.
    pub(crate) lacked: Option<(u64, Time)>,
    /// How many of this node's dots it held then.
    pub(crate) shared_dots: u64,
}

/// The live peers and the order in which they are met.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// Sorted, and a superset of the live peers. The nodes of a simulated mesh share one list.
    ids: Arc<Vec<NodeId>>,
    /// `None` for a listed node that is down.
    links: BTreeMap<NodeId, Option<Peer>>,
    /// Stands for every listed node without an entry in `links`; see [`Self::assume`].
    assumed: Option<Peer>,
    /// How many live peers have each round trip.
    round_trips: BTreeMap<Duration, usize>,
    /// What is left of the current deal, and its number.
    permutation: Vec<NodeId>,
    deal: Option<usize>,
    pub(crate) slack: Slack,
    /// When the newest link came up.
    pub(crate) last_up: Option<Time>,
}

/// One message of an eager push: to whom, and to which span it is passed on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Leg {
    pub(crate) to: Arc<[NodeId]>,
    pub(crate) relay: Option<Span>,
    /// Whether it waits for the relay window: it is sent by a hub to its own span.
    pub(crate) gathers: bool,
}

impl Peer {
    fn new(round_trip: Duration, cleared: bool) -> Self {
        Self {
            met: false,
            round_trip,
            takes: cleared,
            gives: cleared,
            knows_as: None,
            filling: false,
            withholds: false,
            clearance: Clearance::Unknown,
            told: None,
            asked: None,
            asked_in_vain: 0,
            even: 0,
            start: Start::Untold,
            floor: 0,
            held: VersionVector::default(),
            is_stale: false,
            reported: None,
            lacked: None,
            shared_dots: 0,
        }
    }
}

impl Peers {
    /// Open links to all of the sorted `ids` but `me`. A link takes memory only once it is used.
    pub(super) fn assume(ids: Arc<Vec<NodeId>>, me: NodeId, round_trip: Duration) -> Self {
        Self {
            round_trips: (ids.len() > 1).then(|| (round_trip, ids.len() - 1)).into_iter().collect(),
            ids,
            links: [(me, None)].into(),
            assumed: Some(Peer { met: true, ..Peer::new(round_trip, true) }),
            ..Self::default()
        }
    }

    /// Adds a peer, or takes note of its latest round trip; says whether it is new.
    pub(crate) fn up(&mut self, peer: NodeId, round_trip: Duration, cleared: bool) -> bool {
        *self.round_trips.entry(round_trip).or_default() += 1;
        if let Some(link) = self.live_mut(peer) {
            let former = std::mem::replace(&mut link.round_trip, round_trip);
            self.uncount(former);
            return false;
        }
        if let Err(at) = self.ids.binary_search(&peer) {
            Arc::make_mut(&mut self.ids).insert(at, peer);
        }
        self.links.insert(peer, Some(Peer::new(round_trip, cleared)));
        true
    }

    fn uncount(&mut self, round_trip: Duration) {
        if let Some(count @ 2..) = self.round_trips.remove(&round_trip) {
            self.round_trips.insert(round_trip, count - 1);
        }
    }

    /// Brings the slack up to date with the live peers' round trips.
    pub(crate) fn update_slack(&mut self, now: Time) {
        let slowest = self.round_trips.keys().next_back().copied();
        self.slack.update(now, slowest.unwrap_or_default());
    }

    /// A live peer.
    pub(crate) fn live(&self, peer: NodeId) -> Option<&Peer> {
        match self.links.get(&peer) {
            Some(link) => link.as_ref(),
            None => self.assumed.as_ref().filter(|_| self.ids.binary_search(&peer).is_ok()),
        }
    }

    /// Whether a live peer has had a handshake from this origin.
    pub(crate) fn knows(&self, peer: NodeId, origin: Origin) -> bool {
        self.live(peer).is_some_and(|link| link.knows_as == Some(origin))
    }

    /// Whether a peer held both dots when its link opened, as far as [`Peer::held`] tells.
    pub(crate) fn held_both(&self, one: Dot, other: Dot) -> bool {
        let mut links = self.ids().filter_map(|peer| self.live(peer));
        links.any(|link| link.held.contains(one) && link.held.contains(other))
    }

    /// A live peer, to be changed.
    pub(crate) fn live_mut(&mut self, peer: NodeId) -> Option<&mut Peer> {
        self.ids.binary_search(&peer).ok()?;
        self.links.entry(peer).or_insert_with(|| self.assumed.clone()).as_mut()
    }

    /// All live peers, to be changed.
    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.links.values_mut().flatten().chain(&mut self.assumed)
    }

    fn all(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        let mut links = self.links.iter().peekable();
        self.ids.iter().filter_map(move |id| {
            let link = links.next_if(|it| it.0 == id).map_or(&self.assumed, |it| it.1);
            Some((*id, link.as_ref()?))
        })
    }

    /// The live peers to which writes are given.
    pub(crate) fn receivers(&self) -> impl Iterator<Item = NodeId> {
        self.all().filter(|(_, peer)| peer.gives).map(|(id, _)| id)
    }

    fn is_receiver(&self, peer: NodeId) -> bool {
        self.live(peer).is_some_and(|it| it.gives)
    }

    /// So many different receivers, or all; each is equally likely.
    pub(super) fn sample(&self, count: usize, rng: &mut fastrand::Rng) -> Vec<NodeId> {
        let mut drawn = BTreeSet::new();
        for _ in 0..count.saturating_mul(4).min(self.ids.len()) {
            drawn.extend(rng.choice(self.ids.iter()).filter(|it| self.is_receiver(**it)).copied());
            if drawn.len() == count {
                return drawn.into_iter().collect();
            }
        }
        rng.choose_multiple(self.receivers(), count)
    }

    /// Removes a peer; says whether it was there.
    pub(crate) fn down(&mut self, peer: NodeId) -> bool {
        let Some(round_trip) = self.live(peer).map(|it| it.round_trip) else { return false };
        self.uncount(round_trip);
        if self.assumed.is_some() {
            self.links.insert(peer, None);
        } else {
            self.links.remove(&peer);
            Arc::make_mut(&mut self.ids).retain(|id| *id != peer);
        }
        true
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.round_trips.is_empty()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.all().map(|(id, _)| id)
    }

    /// Takes note that a round with `peer` has begun.
    pub(crate) fn met(&mut self, peer: NodeId) {
        if let Some(Some(peer)) = self.links.get_mut(&peer) {
            peer.met = true;
        }
    }

    /// The partner for the next round.
    pub(crate) fn next_partner(&mut self, rng: &mut fastrand::Rng) -> Option<NodeId> {
        let strangers: Vec<_> = self
            .links
            .iter()
            .filter_map(|(id, link)| (!link.as_ref()?.met).then_some(*id))
            .collect();
        if let Some(stranger) = rng.choice(strangers) {
            return Some(stranger);
        }
        while !self.is_empty() {
            if self.permutation.is_empty() {
                self.deal(rng);
            }
            if let Some(partner) = self.permutation.pop().filter(|it| self.live(*it).is_some()) {
                return Some(partner);
            }
        }
        None
    }

    fn deal(&mut self, rng: &mut fastrand::Rng) {
        let deals = self.ids.len().div_ceil(DEAL_MAX);
        let deal = match self.deal {
            None if deals > 1 => rng.usize(..deals),
            last => last.map_or(0, |it| (it + 1) % deals),
        };
        self.deal = Some(deal);
        self.permutation = self.ids.iter().skip(deal).step_by(deals).copied().collect();
        rng.shuffle(&mut self.permutation);
    }

    /// How long a relay gathers by default: the shortest hop. Load only ever inflates a measured round trip.
    pub(crate) fn relay_window(&self) -> Duration {
        let hop = self.round_trips.keys().next().map(|shortest| *shortest / 2);
        hop.filter(|hop| *hop >= RELAY_WINDOW_MIN).unwrap_or_default().min(RELAY_WINDOW_MAX)
    }

    /// The messages by which a write of `me` reaches everybody.
    pub(crate) fn legs(&self, me: NodeId, fanout: usize) -> Vec<Leg> {
        let receivers: Vec<_> = self.receivers().collect();
        if receivers.len() <= fanout {
            return Leg::direct(receivers, false);
        }
        let mut everybody: Vec<_> = receivers.into_iter().chain([me]).collect();
        everybody.sort_unstable();
        Self::spans(me, &everybody, fanout)
    }

    /// The messages by which `me` passes a push on to `span`.
    pub(crate) fn relay_legs(&self, me: NodeId, span: Span, fanout: usize) -> Vec<Leg> {
        let from = self.ids[self.ids.partition_point(|id| *id < span.first)..].iter().copied();
        let within = from.take_while(|id| span.contains(*id));
        let rest: Vec<_> = within.filter(|id| *id != me && self.is_receiver(*id)).collect();
        if rest.len() <= fanout { Leg::direct(rest, true) } else { Self::spans(me, &rest, fanout) }
    }

    /// To how many hubs a write goes among more nodes than its fan-out reaches.
    pub(crate) fn hubs(nodes: usize, fanout: usize) -> usize {
        nodes.isqrt().max(2).min(fanout.max(1))
    }

    /// Cuts sorted ids into spans; a span whose hub is `me` is passed on by the same rule at once.
    fn spans(me: NodeId, nodes: &[NodeId], fanout: usize) -> Vec<Leg> {
        let spans = Self::hubs(nodes.len(), fanout);
        let mut legs = Vec::new();
        for span in nodes.chunks(nodes.len().div_ceil(spans)) {
            let (hub, rest) = (span[0], &span[1..]);
            if hub == me {
                legs.extend(match rest.len() <= fanout {
                    true => Leg::direct(rest.to_vec(), true),
                    false => Self::spans(me, rest, fanout),
                });
            } else {
                let relay = rest.last().map(|last| Span { first: rest[0], last: *last });
                legs.push(Leg { to: [hub].into(), relay, gathers: false });
            }
        }
        legs
    }
}

impl Leg {
    pub(super) fn direct(to: Vec<NodeId>, gathers: bool) -> Vec<Self> {
        if to.is_empty() {
            return Vec::new();
        }
        vec![Self { to: to.into(), relay: None, gathers }]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn peers(me: u128, count: u128) -> Peers {
        let mut peers = Peers::default();
        for id in (1..=count).filter(|id| *id != me) {
            peers.up(NodeId(id), Duration::from_millis(2), true);
        }
        peers
    }

    /// Everybody that a push of `me` reaches, how often, and the messages that it takes.
    fn reach(me: u128, count: u128, fanout: usize) -> (Vec<NodeId>, usize) {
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
    fn a_push_reaches_everybody_else() {
        for (count, fanout) in
            [(2, 16), (17, 16), (25, 16), (100, 16), (1_000, 16), (40, 2), (9, 1)]
        {
            for me in [1, 2, count / 2, count] {
                let (reached, _) = reach(me, count, fanout);
                let distinct: BTreeSet<_> = reached.iter().filter(|id| id.0 != me).collect();
                assert_eq!(distinct.len() as u128, count - 1, "{count} nodes, fan-out {fanout}");
                assert!(reached.len() as u128 <= count + 1, "hardly anybody is told twice");
            }
        }
    }

    #[test]
    fn a_writer_sends_to_no_more_than_the_fan_out() {
        for count in [17, 25, 100, 1_000] {
            for me in [1, count / 2, count] {
                let legs = peers(me, count).legs(NodeId(me), 16);
                let direct: usize = legs.iter().map(|leg| leg.to.len()).sum();
                assert!(direct <= 32, "{direct} messages at once with {count} nodes");
            }
        }
    }

    #[test]
    fn everybody_is_met_once_before_anybody_twice() {
        let mut peers = peers(1, 9);
        let mut rng = fastrand::Rng::with_seed(7);
        for _ in 0..3 {
            let met: BTreeSet<_> = (0..8)
                .map(|_| {
                    let partner = peers.next_partner(&mut rng).unwrap();
                    peers.met(partner);
                    partner
                })
                .collect();
            assert_eq!(met.len(), 8);
        }
        peers.down(NodeId(5));
        peers.up(NodeId(20), Duration::ZERO, true);
        assert_eq!(peers.next_partner(&mut rng), Some(NodeId(20)), "strangers first");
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
            model.keys().for_each(|id| assert!(both[0].up(*id, trip, true)));
            for _ in 0..100 {
                let peer = NodeId(rng.u128(2..count + 4));
                let trip = rng.bool().then(|| Duration::from_millis(rng.u64(2..12)));
                let was_up = model.remove(&peer).is_some();
                model.extend(trip.map(|it| (peer, it)));
                for peers in &mut both {
                    match trip {
                        Some(trip) => assert_eq!(peers.up(peer, trip, true), !was_up),
                        None => assert_eq!(peers.down(peer), was_up),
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
                model.keys().for_each(|id| peers.met(*id));
                let cycle: BTreeSet<_> =
                    model.iter().filter_map(|_| peers.next_partner(&mut rng)).collect();
                assert!(cycle.iter().eq(model.keys()));
            }
        }
    }
}
