//! Formats the lines that `--trace` prints for a partitioned run. Node 0 is printed as `n1`.

use std::fmt::Write;

use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::cluster::table::{Placement, Role, Table};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::wire::event::Event;
use crate::sim::partitioned::script::OperatorOrder;
use crate::sim::records::Record;
use crate::sim::world::{World, index_of};

pub(super) fn order(order: OperatorOrder) -> String {
    match order {
        OperatorOrder::Leave(node) => format!("the operator drains n{}", node + 1),
        OperatorOrder::Retire(node) => format!("the operator retires n{}", node + 1),
        OperatorOrder::Destroy(node) => format!("n{} is lost with its disk", node + 1),
        OperatorOrder::Switch(mode) => format!("the operator asks for {mode} mode"),
    }
}

/// The changes of membership, of voters and of the mode in the last step.
pub(super) fn events(world: &World) -> Vec<String> {
    let line = |(event, (observer, shard)): (&Event, &(usize, ShardId))| {
        let what = match event {
            // `Enrolled` is a new roster entry, and `Renewed` a new origin.
            Event::Enrolled { node, state, .. } => {
                format!("lists {} as {state:?}", node_name(*node))
            }
            Event::Strong(event) => format!("{event:?}"),
            Event::Renewed { .. } | Event::FullCopyRequested { .. } | Event::Joined { .. } => {
                format!("{event:?}")
            }
            _ => return None,
        };
        Some(format!("n{} {}: {what}", observer + 1, shard_name(*shard)))
    };
    world.output().events.iter().zip(&world.effects.event_sources).filter_map(line).collect()
}

/// Describes what has changed from the placement table `before` to `table`.
pub(super) fn table(before: &Table, table: &Table) -> String {
    let mut text = format!("table {} ({})", table.version, table.mode);
    for (node, entry) in table.nodes.iter().filter(|_| table.nodes != before.nodes) {
        let note = if entry.is_draining { " (draining)" } else { "" };
        let _ = write!(text, " {}{note}", node_name(*node));
    }
    for (id, new) in table.placements().filter(|(id, it)| before.placement(*id) != Some(it)) {
        let _ = write!(text, "; shard {id}:{}", describe_placement(new));
    }
    text
}

/// The state of every replica, and the longest wait of a client.
pub(super) fn end(world: &World, records: &[Record]) -> Vec<String> {
    let mut lines = Vec::new();
    for (owner, host) in world.hosts() {
        for (id, shard) in host.data_shards().chain(host.home().map(|it| (CONTROL, it))) {
            let status = shard.strong_status();
            let members =
                shard.members().map(|(node, it)| format!("{} {:?}", node_name(node), it.state));
            lines.push(format!(
                "n{} {}: epoch {}, {:?}, primary {}, {} voters, {} dots, {} orphans; {}",
                owner + 1,
                shard_name(id),
                status.epoch,
                status.posture,
                status.primary.map_or("none".to_owned(), node_name),
                status.voters.len(),
                shard.vector().dots(),
                status.orphans,
                members.collect::<Vec<_>>().join(", "),
            ));
        }
    }
    let wait = |it: &Record| Some(it.operation.answered()?.since(it.operation.asked));
    let longest = records.iter().filter_map(wait).max().unwrap_or_default();
    lines.push(format!("the slowest successful request took {longest:.0?}"));
    lines
}

fn node_name(node: NodeId) -> String {
    format!("n{}", index_of(node) + 1)
}

fn shard_name(shard: ShardId) -> String {
    if shard == CONTROL { "control".to_owned() } else { format!("shard {shard}") }
}

fn describe_placement(placement: &Placement) -> String {
    let members = placement.members.iter().map(|(node, role)| match role {
        Role::Serving => format!(" {}", node_name(*node)),
        Role::Joining { .. } => format!(" {} (joining)", node_name(*node)),
        Role::Leaving => format!(" {} (leaving)", node_name(*node)),
    });
    let state = match (placement.is_open, placement.is_settled) {
        (false, _) => ", opening",
        (true, false) => ", switching",
        (true, true) => "",
    };
    members.chain([state.to_owned()]).collect()
}
