//! Counts the messages that writes cause in a healthy partitioned cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::node::Report;
use super::script::Script;
use super::world::World;
use crate::protocol::boundary::Reply;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::planner;
use crate::protocol::cluster::table::{NodeEntry, Stored};
use crate::protocol::operation::{Expiry, Operation, Text, When, Word};
use crate::protocol::profile::Link;
use crate::sim::tally::Tally;
use crate::sim::world::{id_of, number_of};

/// The most nodes: the network model needs memory for each pair.
const NODES_MAX: usize = 2_000;

/// How many writes are made, and how far apart: too far for two to share a push.
const WRITES: usize = 200;
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// How long replicas get to connect and finish their handshakes.
const WARM_UP: Duration = Duration::from_secs(3);

/// The messages between nodes during a series of writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Traffic {
    /// The acknowledged writes.
    pub writes: u64,
    /// The pushes from a replica to the others.
    pub pushes: u64,
    /// The requests forwarded to a replica, and their replies.
    pub routed: u64,
}

/// A number of nodes that [`traffic()`] cannot simulate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "{nodes} nodes are not possible with {replicas} replicas: choose {replicas} to {NODES_MAX}"
)]
pub struct TrafficError {
    nodes: usize,
    replicas: usize,
}

impl Traffic {
    /// Push messages per acknowledged write.
    pub fn pushes_per_write(&self) -> f64 {
        self.pushes as f64 / self.writes as f64
    }

    /// Forwarded requests and replies per acknowledged write.
    pub fn routed_per_write(&self) -> f64 {
        self.routed as f64 / self.writes as f64
    }
}

/// Makes 200 writes of different keys at random nodes, one at a time and in eventual mode, and counts
/// the messages.
///
/// The real planner computes the placement beforehand. The nodes have no control shard, and only the links
/// that replicas and these writes need. So the result says nothing about the cost of the control shard or of a
/// full mesh at this size. With more nodes than replicas in all, some nodes only forward.
///
/// # Errors
/// When there are fewer nodes than copies of a shard, or more than 2,000.
pub fn traffic(nodes: usize, layout: Layout, seed: u64) -> Result<Traffic, TrafficError> {
    if !(layout.replicas()..=NODES_MAX).contains(&nodes) {
        return Err(TrafficError { nodes, replicas: layout.replicas() });
    }
    let link = Link { latency: Duration::from_micros(500), ..Link::default() };
    let mut world = World::new(&Script::new("traffic", seed, nodes, layout, link));
    let stored = Arc::new(place(nodes, layout));
    (0..nodes).for_each(|at| world.boot(at, Some(Arc::clone(&stored))));
    let mut rng = fastrand::Rng::with_seed(seed);
    let writes: Vec<_> = (0..WRITES).map(|it| (rng.usize(..nodes), format!("key{it}"))).collect();
    for (shard, placement) in stored.table.placements() {
        let replicas = || placement.nodes().map(number_of);
        let writers = writes.iter().filter(|(_, key)| layout.shard_of(key.as_bytes()) == shard);
        for one in writers.map(|(at, _)| *at).chain(replicas()) {
            replicas().for_each(|other| world.dial(one, other));
        }
    }
    run_for(&mut world, WARM_UP);
    (world.tally, world.routed) = (Tally::default(), 0);
    let mut acknowledged = 0;
    for (number, (at, key)) in writes.iter().enumerate() {
        let (key, value) = (Word(key.as_bytes()), Word(b"value"));
        let set = Text::Set { key, value, expiry: Expiry::None, when: When::Always, get: false };
        world.with_node(*at, |it| it.router.submit(it.now, vec![(number, Operation::Text(set))]));
        acknowledged += run_for(&mut world, WRITE_INTERVAL);
    }
    let pushes = world.tally.of("push").messages;
    Ok(Traffic { writes: acknowledged, pushes, routed: world.routed })
}

/// The table of a cluster that has formed with these nodes.
fn place(nodes: usize, layout: Layout) -> Stored {
    let up: BTreeSet<_> = (0..nodes).map(id_of).collect();
    let mut stored = Stored::default();
    stored.table.nodes.extend(up.iter().map(|node| (*node, NodeEntry::default())));
    planner::plan(&mut stored.table, layout, &up);
    for placement in &mut stored.table.shards {
        (placement.is_open, placement.is_settled) = (true, true);
    }
    stored
}

/// Returns how many writes were acknowledged meanwhile.
fn run_for(world: &mut World, time: Duration) -> u64 {
    let end = world.now + time;
    while world.step(end) {}
    let is_write = |(_, report): &(usize, Report)| {
        matches!(report, Report::Reply(_, Reply::Operated { written: Some(_), .. }))
    };
    world.reports.drain(..).filter(is_write).count() as u64
}
