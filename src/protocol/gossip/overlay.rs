//! Alternative ways to spread writes, for experiments: along the edges of a graph, as rumors, or in classic rounds. An
//! *overlay* is the choice among them. Experiments can also record *arrivals*: how each write first reached a replica.
//!
//! **Graph.** A node pushes to its neighbours, forwards writes that are new to it, and opens its timed rounds with its
//! neighbours. A node that is down or lacks the shard is bridged: its neighbours take its place. Handshakes, the
//! reports for tombstone collection and the log of strong mode still use every link.
//!
//! **Rumor.** This is the "feedback, coin" variant of Demers et al. 1987: a node sends a write to random peers, and
//! loses interest with probability 1/K at each peer that already had it. Here the receiver continues on the sender's
//! behalf, which saves the feedback message. A peer to which the write is new forwards two copies, its own and the
//! sender's. A peer that already had it forwards the sender's copy with probability 1 − 1/K.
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
        let step = (interval.as_nanos() as u64).max(1);
        self.is_classic.then(|| Time::from_nanos((now.as_nanos() / step + 1) * step))
    }

    /// Whether pushes take their usual routes, with neither a graph nor rumors.
    pub(super) fn is_default_mesh(&self) -> bool {
        self.graph.is_none() && self.rumor.is_none()
    }

    /// Returns the live neighbours of `me`, bridging over dead ones, as one group of recipients (a `Leg`). The list is
    /// empty if there are none. Returns `None` if the default routing applies.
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
        self.pushes.reroute();
    }

    pub(crate) fn arrivals(&self) -> &[Arrival] {
        &self.arrivals
    }

    /// Opens this interval's rounds. `drawn` is the partner that the scheduler picked from all peers. With a graph or
    /// classic rounds, random neighbours take its place, unless there are none.
    pub(crate) fn open_timed_rounds(
        &mut self,
        state: &mut Replicated,
        now: Time,
        drawn: NodeId,
        output: &mut Output,
    ) {
        let count = match (self.overlay.is_classic, &self.overlay.graph) {
            (false, None) => return self.open_round(state, now, drawn, output),
            (false, Some(_)) => 1,
            (true, _) => state.config().fanout,
        };
        // The scheduler prefers peers that have had no round. Record one for `drawn` even if it is not contacted, or it
        // would be drawn every time.
        self.peers.record_round(drawn);
        let partners = self.random_neighbours(state, count);
        for partner in partners.iter().chain(partners.is_empty().then_some(&drawn)) {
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

    /// Saves the data that [`Self::after_merge`] needs after the merge. The caller sets `may_forward` if these writes
    /// may travel on.
    ///
    /// In a graph, the writes of a single-chunk delta are forwarded too. Otherwise a write that a round delivers before
    /// its push would stop here: the push would count as a duplicate, and duplicates are not forwarded.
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
        let forwards =
            may_forward && is_eager && !overlay.is_default_mesh() && !is_rumor_from_round;
        let stamps =
            writes.iter().take_while(|_| overlay.keeps_arrivals).map(|it| it.stamp).collect();
        let to_forward = if forwards { writes.to_vec() } else { Vec::new() };
        ReceivedWrites { from, carrier, stamps, to_forward }
    }

    /// Records the arrival of merged writes, and forwards them along the overlay.
    pub(crate) fn after_merge(
        &mut self,
        state: &mut Replicated,
        incoming: ReceivedWrites,
        merged: &[Merge],
        output: &mut Output,
    ) {
        let ReceivedWrites { from, carrier, stamps, to_forward } = incoming;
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
        // As in a relay, forward only writes that won here: a write that lost to a tombstone must not outlive that
        // tombstone elsewhere.
        for (write, merge) in to_forward.into_iter().zip(merged) {
            match (self.overlay.rumor, merge) {
                (None, Merge::Applied) if !forward_to.is_empty() => {
                    self.push_to(state, &forward_to, &write, output)
                }
                // A new rumor continues as two copies, this node's and the sender's.
                (Some(_), Merge::Applied) => {
                    (0..2).for_each(|_| self.send_rumor(state, &write, output))
                }
                // A known rumor continues with probability 1 − 1/K.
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
