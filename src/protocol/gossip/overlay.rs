//! Alternative ways to spread writes, for experiments: along the edges of a graph, as rumors, or in classic rounds. An
//! *overlay* is the choice among them. Experiments can also record *arrivals*: how each write first reached a replica.
//!
//! **Graph.** A node pushes to its neighbours, forwards writes that are new to it, and opens its timed rounds with its
//! neighbours. If a neighbour is down or lacks the shard, that neighbour's own neighbours are used instead. So on the
//! line A, B, C with B down, A gossips with C. Handshakes, the reports for tombstone collection and the log of strong
//! mode still use every link.
//!
//! **Rumor.** This is the "feedback, coin" variant of Demers et al. 1987. There a node keeps sending a write to random
//! peers. Each time a peer replies that it already had the write, the node stops with probability 1/K.
//!
//! Here there is no reply. A node A sends the write once, and its receiver B makes A's next send for it. If the write
//! is new to B, then B forwards two copies: one because it now spreads the rumor itself, and one for A. If B already
//! had it, B forwards only the copy for A, with probability 1 − 1/K.
//!
//! **Classic.** All nodes open their rounds at the same instants. Each time, a node draws as many random partners as
//! its fan-out.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Gossip;
use super::peers::{Leg, Peers};
use crate::protocol::model::cell::Write;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::Time;
use crate::protocol::profile::topology::{Graph, Topology};
use crate::protocol::state::{Merge, Replicated};
use crate::protocol::wire::boundary::Output;

/// The most arrivals that a replica keeps.
const ARRIVALS_MAX: usize = 10_000;

/// How writes travel. By default a node pushes to every peer, in a large cluster through peers that relay (see
/// `peers`).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Overlay {
    pub(crate) graph: Option<Arc<Graph>>,
    /// The id of each node of the graph, by its index there.
    pub(crate) ids: Arc<[NodeId]>,
    /// The K of the rumor protocol, if writes spread as rumors.
    pub(crate) rumor: Option<u8>,
    /// Whether replicas record their `Arrival`s.
    pub(crate) keeps_arrivals: bool,
    /// Whether rounds are classic. They need a common clock, so this flag is never sent to another process.
    #[serde(skip)]
    pub(crate) is_classic: bool,
}

/// How a write first came to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Arrival {
    pub(crate) stamp: Stamp,
    pub(crate) from: NodeId,
    pub(crate) carrier: Carrier,
}

/// The mechanism that delivered a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Carrier {
    Push,
    Round,
}

/// The parts of a received message that the overlay still needs after the writes are merged.
pub(crate) struct ReceivedWrites {
    from: NodeId,
    carrier: Carrier,
    /// The stamps of the writes, if arrivals are recorded.
    stamps: Vec<Stamp>,
    /// Copies of the writes, if the overlay may forward them.
    to_forward: Vec<Write>,
}

impl Overlay {
    pub(crate) fn topology(&self) -> Topology {
        self.graph.as_ref().map_or(Topology::Mesh, |graph| graph.topology)
    }

    /// Whether two nodes gossip with each other while all nodes are up. A node outside the graph gossips with everyone.
    pub(crate) fn has_edge(&self, one: NodeId, other: NodeId) -> bool {
        let Some((graph, one)) = self.graph.as_ref().zip(self.graph_index(one)) else {
            return true;
        };
        self.graph_index(other).is_none_or(|other| graph.neighbours(one).contains(&other))
    }

    fn graph_index(&self, node: NodeId) -> Option<usize> {
        self.ids.iter().position(|id| *id == node)
    }

    /// Returns the next multiple of `interval`, if rounds are classic.
    pub(super) fn next_classic_round(&self, now: Time, interval: Duration) -> Option<Time> {
        let interval_nanos = (interval.as_nanos() as u64).max(1);
        self.is_classic
            .then(|| Time::from_nanos((now.as_nanos() / interval_nanos + 1) * interval_nanos))
    }

    /// Whether pushes take their usual routes, with neither a graph nor rumors.
    pub(super) fn is_default_mesh(&self) -> bool {
        self.graph.is_none() && self.rumor.is_none()
    }

    /// Returns the live neighbours of `me`. A neighbour that is down or gets no writes is replaced by its own
    /// neighbours, recursively.
    ///
    /// The list has one `Leg` (a push message's set of recipients) with all of them, or is empty if there are none.
    /// Returns `None` if there is no graph or `me` is not in it, so that the default routing applies.
    pub(super) fn push_targets(&self, me: NodeId, peers: &Peers) -> Option<Vec<Leg>> {
        let (graph, me) = (self.graph.as_ref()?, self.graph_index(me)?);
        let (mut visited, mut to_visit, mut live_neighbours) =
            (BTreeSet::from([me]), vec![me], Vec::new());
        while let Some(node) = to_visit.pop() {
            for next in graph.neighbours(node).iter().filter(|next| visited.insert(**next)) {
                let is_live = |id: &&NodeId| peers.live(**id).is_some_and(|peer| peer.sends_writes);
                match self.ids.get(*next).filter(is_live) {
                    Some(id) => live_neighbours.push(*id),
                    None => to_visit.push(*next),
                }
            }
        }
        let is_batched = false;
        Some(Leg::direct(live_neighbours, is_batched))
    }
}

impl Gossip {
    /// Replaces the overlay, and forgets the arrivals.
    pub(crate) fn use_overlay(&mut self, overlay: Overlay) {
        (self.overlay, self.arrivals) = (overlay, Vec::new());
        self.pushes.invalidate_route();
    }

    pub(crate) fn arrivals(&self) -> &[Arrival] {
        &self.arrivals
    }

    /// Opens this interval's rounds. `scheduled_partner` is the one that the scheduler picked from all peers. With a
    /// graph or classic rounds, this node picks random neighbours instead, and uses `scheduled_partner` only if it has
    /// none.
    pub(crate) fn open_timed_rounds(
        &mut self,
        state: &mut Replicated,
        now: Time,
        scheduled_partner: NodeId,
        output: &mut Output,
    ) {
        let count = match (self.overlay.is_classic, &self.overlay.graph) {
            (false, None) => return self.open_round(state, now, scheduled_partner, output),
            (false, Some(_)) => 1,
            (true, _) => state.config().fanout,
        };
        // The scheduler prefers peers that have had no round. Record one for `scheduled_partner` even if it is not
        // contacted, or it would be picked every time.
        self.peers.record_round(scheduled_partner);
        let partners = self.random_neighbours(state, count);
        for partner in partners.iter().chain(partners.is_empty().then_some(&scheduled_partner)) {
            self.open_round(state, now, *partner, output);
        }
    }

    /// Returns up to `count` random live neighbours. In a full mesh, every peer that gets writes is a neighbour.
    fn random_neighbours(&mut self, state: &mut Replicated, count: usize) -> Vec<NodeId> {
        match self.neighbours(state) {
            Some(all) => state.rng().choose_multiple(all.iter().copied(), count),
            None => self.peers.sample(count, state.rng()),
        }
    }

    /// Copies from received writes what [`Self::after_merge`] will need, because the merge consumes them. The caller
    /// sets `may_forward` if the overlay may forward these writes.
    ///
    /// In a graph, the writes of a single-chunk delta are forwarded too. Suppose that a round brings a node a write
    /// just before the push does. The push is then a duplicate, and duplicates are not forwarded. So unless the node
    /// forwards the round's copy, no push reaches the nodes behind it.
    pub(crate) fn before_merge(
        &self,
        state: &Replicated,
        from: NodeId,
        carrier: Carrier,
        writes: &[Write],
        may_forward: bool,
    ) -> ReceivedWrites {
        let overlay = &self.overlay;
        // A write that came by a round is not spread as a rumor.
        let is_rumor_from_round = overlay.rumor.is_some() && carrier == Carrier::Round;
        let is_eager = match carrier {
            Carrier::Push => self.pushes_internal_writes(state.config()),
            Carrier::Round => state.config().eager,
        };
        let should_forward =
            may_forward && is_eager && !overlay.is_default_mesh() && !is_rumor_from_round;
        let stamps =
            writes.iter().take_while(|_| overlay.keeps_arrivals).map(|it| it.stamp).collect();
        let to_forward = if should_forward { writes.to_vec() } else { Vec::new() };
        ReceivedWrites { from, carrier, stamps, to_forward }
    }

    /// Records the arrival of merged writes, and forwards them along the overlay.
    pub(crate) fn after_merge(
        &mut self,
        state: &mut Replicated,
        received: ReceivedWrites,
        merged: &[Merge],
        output: &mut Output,
    ) {
        let ReceivedWrites { from, carrier, stamps, to_forward } = received;
        let first_arrivals =
            stamps.into_iter().zip(merged).filter(|(_, merge)| **merge != Merge::Known);
        let first_arrivals = first_arrivals.take(ARRIVALS_MAX - self.arrivals.len());
        self.arrivals.extend(first_arrivals.map(|(stamp, _)| Arrival { stamp, from, carrier }));
        if to_forward.is_empty() {
            return;
        }
        let forward_to: Arc<[_]> = self
            .neighbours(state)
            .unwrap_or_default()
            .iter()
            .copied()
            .filter(|it| *it != from)
            .collect();
        // Forward only writes that are the current version here, as the relays of ordinary pushes do. A write that lost
        // to a tombstone could reach another node after that node has collected the tombstone, and revive the key.
        for (write, merge) in to_forward.into_iter().zip(merged) {
            match (self.overlay.rumor, merge) {
                (None, Merge::Applied) if !forward_to.is_empty() => {
                    self.push_to(state, &forward_to, &write, output)
                }
                // The rumor is new here. Send one copy for this node, and one for the sender.
                (Some(_), Merge::Applied) => {
                    (0..2).for_each(|_| self.send_rumor(state, &write, output))
                }
                // This node knew the rumor. Send the sender's copy on with probability 1 − 1/K, unless the write was
                // overwritten since.
                (Some(k), Merge::Known)
                    if state.rng().u8(..k.max(1)) > 0 && is_latest_write(state, &write) =>
                {
                    self.send_rumor(state, &write, output);
                }
                _ => {}
            }
        }
    }

    /// Sends a write to one random neighbour.
    pub(super) fn send_rumor(
        &mut self,
        state: &mut Replicated,
        write: &Write,
        output: &mut Output,
    ) {
        for peer in self.random_neighbours(state, 1) {
            self.push_to(state, &[peer].into(), write, output);
        }
    }

    /// Returns this node's live neighbours, or `None` in a full mesh.
    fn neighbours(&mut self, state: &Replicated) -> Option<Arc<[NodeId]>> {
        self.overlay.graph.as_ref()?;
        let (legs, _) = self.route(state.config());
        Some(legs.first().map(|leg| Arc::clone(&leg.to)).unwrap_or_default())
    }
}

/// Whether `write` is still the latest write to each of its keys. Meaningful for writes that replace whole keys, such
/// as `SET`.
fn is_latest_write(state: &Replicated, write: &Write) -> bool {
    let stamp = |key| state.store().reader().stamp(key).map(|(stamp, _)| stamp);
    write.cells.iter().all(|cell| stamp(&cell.key) == Some(write.stamp))
}
