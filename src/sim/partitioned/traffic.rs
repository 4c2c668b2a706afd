//! Counts the messages that writes cause in a healthy partitioned cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::script::Script;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::planner;
use crate::protocol::cluster::table::{NodeEntry, StoredTable};
use crate::protocol::profile::Link;
use crate::protocol::wire::outcome::Token;
use crate::sim::plan::Plan;
use crate::sim::plan::id_of;
use crate::sim::requests::{ClientReply, Command};
use crate::sim::world::{World, index_of};

/// The maximum number of nodes, because the network model needs memory for each pair.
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
/// full mesh at this size. If there are more nodes than replicas of all shards together, some nodes only forward.
///
/// # Errors
/// When there are fewer nodes than copies of a shard, or more than 2,000.
pub fn traffic(nodes: usize, layout: Layout, seed: u64) -> Result<Traffic, TrafficError> {
    if !(layout.replicas()..=NODES_MAX).contains(&nodes) {
        return Err(TrafficError { nodes, replicas: layout.replicas() });
    }
    let link = Link { latency: Duration::from_micros(500), ..Link::default() };
    let Script { plan, .. } = Script::new("traffic", seed, nodes, layout, link);
    let stored_table = Arc::new(plan_table(nodes, layout));
    let plan = Plan { fixed_table: Some(Arc::clone(&stored_table)), initial_members: 0, ..plan };
    let keeps_sent_messages = false;
    let mut world = World::new(plan, keeps_sent_messages);
    (0..nodes).for_each(|node| world.start(node));
    let mut rng = fastrand::Rng::with_seed(seed);
    let writes: Vec<_> = (0..WRITES).map(|it| (rng.usize(..nodes), format!("key{it}"))).collect();
    // Connect only what is needed: each shard's replicas to each other, and to the nodes that write to the shard.
    for (shard, placement) in stored_table.table.placements() {
        let replicas = || placement.nodes().map(index_of);
        let writers = writes.iter().filter(|(_, key)| layout.shard_of(key.as_bytes()) == shard);
        for one in writers.map(|(node, _)| *node).chain(replicas()) {
            replicas().for_each(|other| world.reevaluate_link(one, other));
        }
    }
    run_for(&mut world, WARM_UP);
    world.reset_tally();
    let mut acknowledged_count = 0;
    for (number, (node, key)) in writes.iter().enumerate() {
        let set = (Token(number as u64), Command::new(["SET", key, "value"]));
        world.with_host(*node, |host| host.submit(vec![set]));
        acknowledged_count += run_for(&mut world, WRITE_INTERVAL);
    }
    let pushes = world.tally().of("push").messages;
    Ok(Traffic { writes: acknowledged_count, pushes, routed: world.routed_tally.messages })
}

/// The table of a cluster that has formed with these nodes.
fn plan_table(nodes: usize, layout: Layout) -> StoredTable {
    let up: BTreeSet<_> = (0..nodes).map(id_of).collect();
    let mut stored_table = StoredTable::default();
    stored_table.table.nodes.extend(up.iter().map(|node| (*node, NodeEntry::default())));
    planner::plan(&mut stored_table.table, layout, &up);
    for placement in &mut stored_table.table.shards {
        // The shard takes requests, and has reached the table's mode.
        (placement.is_open, placement.is_settled) = (true, true);
    }
    stored_table
}

/// Runs the world for `time`. Returns how many writes were acknowledged since the last call.
fn run_for(world: &mut World, time: Duration) -> u64 {
    let (end, mut acknowledged_count) = (world.now() + time, 0);
    loop {
        let replies = world.effects.client_replies.drain(..);
        acknowledged_count +=
            replies.filter(|(_, it)| matches!(it, ClientReply::Answer(_, Some(_)))).count() as u64;
        let Some(event) = world.next(end) else { return acknowledged_count };
        world.perform(event);
    }
}
