//! Checks that a partitioned cluster is *at rest*: no move or switch is pending, the placement is balanced, the nodes
//! are ready and the replicas agree.

use std::collections::BTreeSet;

use super::status::survey;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::readiness::{self, Readiness};
use crate::protocol::cluster::table::{Placement, Role, Table};
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::operation::Mode;
use crate::protocol::roster::State;
use crate::sim::plan::id_of;
use crate::sim::world::{World, keeps_backlog, number_of};

/// Fails with the reason why the running nodes are not at rest. `table` is the latest placement table.
pub(in crate::sim::partitioned) fn check(
    world: &World,
    layout: Layout,
    table: &Table,
) -> Result<(), String> {
    require(table.is_at_rest(), || "the table is not at rest".to_owned())?;
    let running = world.hosts().map(|(at, _)| id_of(at));
    require(running.eq(table.nodes.keys().copied()), || "the table lists other nodes".to_owned())?;
    let mut loads = BTreeSet::new();
    for (at, node) in world.hosts() {
        let name = at + 1;
        let version = node.stored().table.version;
        require(version == table.version, || format!("n{name} has table {version}"))?;
        let is_linked = |peer: &NodeId| *peer == id_of(at) || node.is_linked(*peer);
        require(table.nodes.keys().all(is_linked), || format!("n{name} lacks a link"))?;
        let is_placed = |placement: &Placement| placement.role(id_of(at)).is_some();
        for (id, shard) in node.data_shards() {
            let is_wanted = table.placement(id).is_some_and(is_placed);
            let has_orphans = shard.orphans().next().is_some();
            require(is_wanted || has_orphans, || format!("n{name} still holds shard {id}"))?;
        }
        let load = table.shards.iter().filter(|placement| is_placed(placement)).count();
        if table.nodes[&id_of(at)].is_draining {
            require(load == 0, || format!("n{name} is not drained"))?;
            continue;
        }
        // Visitors are new nodes that may leave again soon. Together they hold only a minority of each shard, so if
        // there are several, they do not count for the balance.
        let is_exempt = table.visitors().len() > 1 && table.visitors().contains(&id_of(at));
        if !is_exempt {
            loads.insert(load);
        }
    }
    let is_balanced = loads.first().zip(loads.last()).is_none_or(|(least, most)| most - least <= 1);
    require(is_balanced, || format!("nodes hold {loads:?} replicas"))?;
    table.placements().try_for_each(|(id, placement)| {
        check_replicas(world, layout, table.mode, id, placement)
            .map_err(|why| format!("shard {id}: {why}"))
    })?;
    let mut staying = world.hosts().filter(|(at, _)| !table.nodes[&id_of(*at)].is_draining);
    let why = staying.find_map(|(at, _)| {
        Some(format!("n{} is not ready: {}", at + 1, unready_reason(world, at)?))
    });
    why.map_or(Ok(()), Err)
}

/// Returns why a node would fail its first readiness check now, if it would.
fn unready_reason(world: &World, at: usize) -> Option<String> {
    let ((overview, reports), host, now) = (survey(world, at)?, world.host(at)?, world.clock(at));
    let reason = |it| if let Readiness::Unready(why) = it { Some(why) } else { None };
    let role = |id| overview.table().placement(id)?.role(overview.me);
    let mut serving = host.data_shards().filter(|(id, _)| role(*id) == Some(Role::Serving));
    let of_replica = |(_, shard)| {
        readiness::replica_starting(&overview, shard, now)
            .or_else(|| reason(readiness::replica(shard)))
    };
    reason(readiness::node(&overview, host.home()?, now))
        .or_else(|| serving.find_map(of_replica))
        .or_else(|| readiness::cluster_starting(&overview, host.home()?))
        .or_else(|| readiness::voters_starting(&overview, &reports))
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
    let copies = layout.replicas();
    require(members.len() == copies, || format!("it has {} replicas", members.len()))?;
    let mut summaries = Vec::new();
    for at in members.iter().map(|node| number_of(*node)) {
        let ensure = |holds: bool, what: &str| require(holds, || format!("n{} {what}", at + 1));
        let Some(shard) = world.host(at).and_then(|node| node.shard(id)) else {
            return ensure(false, "has no replica");
        };
        let status = shard.strong_status();
        ensure(status.mode == mode && !status.switching, "is not in the table's mode")?;
        ensure(!shard.is_filling(), "resyncs")?;
        let mut active = shard.members().filter(|(_, member)| member.state == State::Active);
        ensure(active.all(|(node, _)| members.contains(&node)), "lists a former member")?;
        ensure(shard.store().tombstones() == 0 || keeps_backlog(shard), "has tombstones")?;
        ensure(shard.counters().damage + shard.counters().quarantined == 0, "has raised an alarm")?;
        if mode == Mode::Strong {
            // A replica without a vote knows the primary only from its last handshake, so check only voters.
            let has_best_primary = !shard.has_vote() || is_best(world, placement, status.primary);
            ensure(has_best_primary, "follows another primary than the best one")?;
            ensure(status.voters.len() == (copies - 1) | 1, "has another number of voters")?;
        }
        summaries.push(shard.summary());
    }
    require(summaries.windows(2).all(|it| it[0] == it[1]), || "its replicas differ".to_owned())
}

/// Whether `primary` is the preferred one, which is the first serving replica, or reaches a majority in less than half
/// the preferred one's time.
fn is_best(world: &World, placement: &Placement, primary: Option<NodeId>) -> bool {
    let cost = |node: NodeId| {
        let others = placement.serving().filter(|it| *it != node);
        let mut trips = Vec::from_iter(
            others.map(|it| world.network.round_trip(number_of(node), number_of(it))),
        );
        trips.sort_unstable();
        trips.get(trips.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    };
    placement.serving().next().zip(primary).is_some_and(|(preferred, primary)| {
        preferred == primary || cost(preferred) > 2 * cost(primary)
    })
}

fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}
