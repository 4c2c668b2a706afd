//! Checks that a partitioned cluster is *at rest*: no move or switch is pending, the placement is balanced, the nodes
//! are ready and the replicas agree.

use std::collections::BTreeSet;

use super::status::collect_status;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::readiness::{self, Readiness};
use crate::protocol::cluster::table::{Placement, Role, Table};
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::roster::State;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::sim::plan::id_of;
use crate::sim::world::{World, index_of, keeps_backlog};

/// Fails with the reason why the running nodes are not at rest. `table` is the latest placement table.
pub(in crate::sim::partitioned) fn check(
    world: &World,
    layout: Layout,
    table: &Table,
) -> Result<(), String> {
    require(table.is_at_rest(), || "the table is not at rest".to_owned())?;
    let running = world.hosts().map(|(node, _)| id_of(node));
    require(running.eq(table.nodes.keys().copied()), || "the table lists other nodes".to_owned())?;
    let mut replica_counts = BTreeSet::new();
    for (node, host) in world.hosts() {
        let node_number = node + 1;
        let version = host.stored_table().table.version;
        require(version == table.version, || format!("n{node_number} has table {version}"))?;
        let is_linked = |peer: &NodeId| *peer == id_of(node) || host.is_linked(*peer);
        require(table.nodes.keys().all(is_linked), || format!("n{node_number} lacks a link"))?;
        let is_assigned_to_node = |placement: &Placement| placement.role(id_of(node)).is_some();
        for (id, shard) in host.data_shards() {
            let is_wanted = table.placement(id).is_some_and(is_assigned_to_node);
            let has_orphans = shard.orphans().next().is_some();
            require(is_wanted || has_orphans, || format!("n{node_number} still holds shard {id}"))?;
        }
        let replica_count =
            table.shards.iter().filter(|placement| is_assigned_to_node(placement)).count();
        if table.nodes[&id_of(node)].is_draining {
            require(replica_count == 0, || format!("n{node_number} is not drained"))?;
            continue;
        }
        // Visitors are new nodes that may leave again soon. Together they hold only a minority of each shard, so if
        // there are several, they do not count for the balance.
        let is_exempt = table.visitors().len() > 1 && table.visitors().contains(&id_of(node));
        if !is_exempt {
            replica_counts.insert(replica_count);
        }
    }
    let is_balanced = replica_counts
        .first()
        .zip(replica_counts.last())
        .is_none_or(|(least, most)| most - least <= 1);
    require(is_balanced, || format!("nodes hold {replica_counts:?} replicas"))?;
    table.placements().try_for_each(|(id, placement)| {
        check_replicas(world, layout, table.mode, id, placement)
            .map_err(|reason| format!("shard {id}: {reason}"))
    })?;
    let mut staying = world.hosts().filter(|(node, _)| !table.nodes[&id_of(*node)].is_draining);
    let failure = staying.find_map(|(node, _)| {
        Some(format!("n{} is not ready: {}", node + 1, unready_reason(world, node)?))
    });
    failure.map_or(Ok(()), Err)
}

/// Returns why a node would fail its first readiness check now, if it would.
fn unready_reason(world: &World, node: usize) -> Option<String> {
    let ((overview, reports), host, now) =
        (collect_status(world, node)?, world.host(node)?, world.monotonic_time(node));
    let reason_of = |result| if let Readiness::Unready(text) = result { Some(text) } else { None };
    let role = |id| overview.table().placement(id)?.role(overview.me);
    let mut serving = host.data_shards().filter(|(id, _)| role(*id) == Some(Role::Serving));
    let replica_reason = |(_, shard)| {
        readiness::replica_startup_wait(&overview, shard, now)
            .or_else(|| reason_of(readiness::replica(shard)))
    };
    reason_of(readiness::of_node(&overview, host.home()?, now))
        .or_else(|| serving.find_map(replica_reason))
        .or_else(|| readiness::cluster_startup_wait(&overview, host.home()?))
        .or_else(|| readiness::voters_startup_wait(&overview, &reports))
}

/// Fails with the reason why the replicas of shard `id` are incomplete, still have work to do, or differ.
fn check_replicas(
    world: &World,
    layout: Layout,
    mode: Mode,
    id: ShardId,
    placement: &Placement,
) -> Result<(), String> {
    let members: BTreeSet<NodeId> = placement.nodes().collect();
    let copy_count = layout.replicas();
    require(members.len() == copy_count, || format!("it has {} replicas", members.len()))?;
    let mut summaries = Vec::new();
    for node in members.iter().map(|node| index_of(*node)) {
        let ensure =
            |condition: bool, what: &str| require(condition, || format!("n{} {what}", node + 1));
        let Some(shard) = world.host(node).and_then(|host| host.shard(id)) else {
            return ensure(false, "has no replica");
        };
        let status = shard.strong_status();
        ensure(status.mode == mode && !status.switching, "is not in the table's mode")?;
        let is_resyncing = shard.is_resyncing();
        ensure(!is_resyncing, "resyncs")?;
        let mut active = shard.members().filter(|(_, member)| member.state == State::Active);
        ensure(active.all(|(node, _)| members.contains(&node)), "lists a former member")?;
        ensure(shard.store().tombstones() == 0 || keeps_backlog(shard), "has tombstones")?;
        // `damage` counts fingerprint mismatches, and `quarantined` peers that have violated the protocol.
        ensure(shard.counters().damage + shard.counters().quarantined == 0, "has raised an alarm")?;
        if mode == Mode::Strong {
            // A replica without a vote knows the primary only from its last handshake, so check only voters.
            let has_best_primary =
                !shard.has_vote() || is_best_primary(world, placement, status.primary);
            ensure(has_best_primary, "follows another primary than the best one")?;
            // The number of voters is the largest odd number up to the number of copies.
            let voters_wanted = (copy_count - 1) | 1;
            ensure(status.voters.len() == voters_wanted, "has another number of voters")?;
        }
        summaries.push(shard.summary());
    }
    require(summaries.windows(2).all(|it| it[0] == it[1]), || "its replicas differ".to_owned())
}

/// Whether `primary` is the preferred primary, which is the first serving replica. Another one is accepted if it
/// reaches a majority in less than half of the preferred primary's time.
fn is_best_primary(world: &World, placement: &Placement, primary: Option<NodeId>) -> bool {
    let majority_round_trip = |node: NodeId| {
        let others = placement.serving().filter(|it| *it != node);
        let mut trips =
            Vec::from_iter(others.map(|it| world.network.round_trip(index_of(node), index_of(it))));
        trips.sort_unstable();
        trips.get(trips.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    };
    placement.serving().next().zip(primary).is_some_and(|(preferred, primary)| {
        preferred == primary || majority_round_trip(preferred) > 2 * majority_round_trip(primary)
    })
}

fn require(condition: bool, reason: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(reason()) }
}
