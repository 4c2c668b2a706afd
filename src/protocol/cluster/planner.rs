//! Decides which replica moves to begin. It first restores missing replicas, then empties draining nodes, and then
//! balances the load.
//!
//! A node's *load* is its number of replicas. A balancing move goes from a node with the highest load to one with the
//! lowest, and only if the two differ by at least two. No node therefore both gives up and gains replicas, and adding a
//! node moves no more replicas than necessary.
//!
//! A node that is merely down keeps its replicas. There are two exceptions: a node that blocks a mode switch
//! (`leave_out_of_switch`), and a *resting* node, which has shut down cleanly ([`remove_resting`]).
//!
//! A *visitor* is a node that was added recently and may soon leave again. The planner avoids placing a shard's
//! majority on visitors.
//!
//! A *joining* replica is a new one that is catching up (`Role::Joining`). A shard is *open* once its first replicas
//! have connected and it takes requests, *settled* once it has reached the table's mode, and *at rest* if it is both
//! and no replica is moving.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use twox_hash::XxHash3_64;

use super::layout::Layout;
use super::table::{Placement, Role, Table};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::majority::Tally;

/// The most replicas that catch up at one node at the same time, so that the node can still serve its clients.
const JOINING_PER_NODE_MAX: usize = 2;

/// Removes the `departed` nodes, which have left or were retired, from the table and from all shards.
///
/// If all serving replicas of a shard were on such nodes, the shard is *lost*. Those replicas stay listed, because a
/// node may return with the data. A node without a data directory (`is_volatile`) loses its data when it stops, so its
/// replicas are removed even then. A shard that is left without any replica restarts empty.
pub(crate) fn remove_departed(table: &mut Table, departed: &BTreeSet<NodeId>) {
    let is_volatile = |node: &NodeId| table.nodes.get(node).is_some_and(|it| it.is_volatile);
    for placement in &mut table.shards {
        let is_lost = placement.is_lost(departed);
        placement.members.retain(|(node, role)| {
            !departed.contains(node) || is_lost && *role == Role::Serving && !is_volatile(node)
        });
        if is_lost && placement.members.is_empty() {
            *placement = Placement { emptied_in: Some(table.version + 1), ..Placement::default() };
        } else if is_lost && placement.serving().next().is_none() {
            // No serving replica is left, so the replicas that were handing over serve again.
            let leaving = placement.members.iter_mut().filter(|(_, role)| *role == Role::Leaving);
            leaving.for_each(|(_, role)| *role = Role::Serving);
        }
    }
    table.nodes.retain(|node, _| !departed.contains(node));
}

/// Removes `absent` nodes from the shards whose switch to strong mode is waiting for them. A shard with no serving
/// replica that is `up` keeps its members.
pub(crate) fn leave_out_of_switch(
    table: &mut Table,
    absent: &BTreeSet<NodeId>,
    up: &BTreeSet<NodeId>,
) {
    for placement in table.shards.iter_mut().filter(|it| it.is_open && !it.is_settled) {
        if table.mode == Mode::Strong && placement.serving().any(|node| up.contains(&node)) {
            placement.members.retain(|(node, _)| !absent.contains(node));
        }
    }
}

/// Removes replicas on `resting` nodes, at most one per shard, so that `plan` adds a replacement. A shard is changed
/// only if it can serve in the meantime, and a node that is `up` is free to take the replacement.
///
/// A node that is about to stop calls this too, and passes itself as `stopping`. Then only the shards that cannot serve
/// without the stopping node are changed. The stopping node already has a replica of each of those, so `plan` cannot
/// put the replacement on it, as it might in any other shard.
pub(crate) fn remove_resting(
    table: &mut Table,
    layout: Layout,
    resting: &BTreeSet<NodeId>,
    up: &BTreeSet<NodeId>,
    stopping: Option<NodeId>,
) {
    let up_without_stopping = up.iter().copied().filter(|node| Some(*node) != stopping).collect();
    for index in 0..table.shards.len() {
        let placement = &table.shards[index];
        let missing_count = layout.replicas().saturating_sub(placement.members.len());
        let resting_node = placement.nodes().find(|node| resting.contains(node));
        let replaceable = resting_node.filter(|_| {
            // A spare node is one that could take a replica of this shard. `missing_count` of them are needed for the
            // replicas that the shard lacks already, and the replacement needs one more.
            table.spare_nodes(placement).filter(|node| up.contains(node)).count() > missing_count
                && placement.is_at_rest()
                && placement.is_served_by(up, table.mode, layout)
                && (stopping.is_none()
                    || !placement.is_served_by(&up_without_stopping, table.mode, layout))
        });
        if let Some(node) = replaceable {
            table.shards[index].remove(node);
        }
    }
}

/// Keeps a running move from deleting a replica, if the shard has lost another replica since the move began.
///
/// Suppose that a shard is on A, B and C, that D is joining to replace C, and that A is lost. The move would leave only
/// B and D. So D becomes an additional copy instead, and C stays. If C is already leaving, it joins again, unless its
/// node may not have replicas.
pub(crate) fn keep_copies_after_loss(table: &mut Table, layout: Layout) {
    let staying: BTreeSet<_> =
        table.nodes.keys().copied().filter(|it| table.takes_replicas(*it)).collect();
    for placement in table.shards.iter_mut().filter(|placement| placement.is_moving()) {
        let is_serving = |node: &NodeId| placement.role(*node) == Some(Role::Serving);
        let added_copies =
            placement.joining().filter(|(_, old)| !old.as_ref().is_some_and(is_serving));
        let copies_after_move = placement.serving().count() + added_copies.count();
        let could_become_copies = placement.members.iter().filter(|(node, role)| match role {
            Role::Joining { replaces } => replaces.as_ref().is_some_and(is_serving),
            Role::Leaving => staying.contains(node),
            Role::Serving => false,
        });
        let missing_count = layout.replicas().saturating_sub(copies_after_move);
        for node in
            could_become_copies.map(|(node, _)| *node).take(missing_count).collect::<Vec<_>>()
        {
            placement.set_role(node, Role::Joining { replaces: None });
        }
    }
}

/// Switches the table's mode once a majority of the nodes run with the same `--consistency` flag, unless that is the
/// flag that the cluster applied last (`Table::flag`). `resting` nodes may be left out of the count. Before any shard
/// is assigned, one node's `strong` is enough.
pub(crate) fn follow_consistency_flags(table: &mut Table, resting: &BTreeSet<NodeId>) {
    for mode in [Mode::Eventual, Mode::Strong] {
        let requests_mode = |node: &NodeId| table.nodes[node].flag == Some(mode);
        let is_requested = if table.shards.is_empty() {
            table.nodes.keys().any(requests_mode) && table.flag != Some(Mode::Strong)
        } else {
            Tally::of(table.nodes.keys(), |node| resting.contains(node), requests_mode)
                .can_switch_mode()
                && table.flag != Some(mode)
        };
        if is_requested && table.switch_to(mode) {
            table.flag = Some(mode);
        }
    }
}

/// Records a registered node's `--consistency` flag.
///
/// Suppose that the nodes start with `--consistency strong`, and an operator later runs `quorumor mode eventual`. The
/// flags must not undo that command, so `follow_consistency_flags` ignores the flag that the cluster applied last
/// (`Table::flag`). But if the nodes are then restarted without the flag, and later with it again, that is a new
/// request. So this function clears `Table::flag` if both hold:
/// - the node's flag changes to `Table::flag`;
/// - before that change, too few nodes were running with the flag for a switch.
pub(crate) fn record_consistency_flag(
    table: &mut Table,
    node: NodeId,
    flag: Option<Mode>,
    resting: &BTreeSet<NodeId>,
) {
    if table.nodes.get(&node).is_none_or(|entry| entry.flag == flag) {
        return;
    }
    let has_flag = |node: &NodeId| table.nodes[node].flag == flag;
    if table.flag == flag
        && !Tally::of(table.nodes.keys(), |node| resting.contains(node), has_flag).can_switch_mode()
    {
        table.flag = None;
    }
    table.nodes.entry(node).and_modify(|entry| entry.flag = flag);
}

/// Assigns new shards and begins the moves that are due, placing replicas only on nodes that are `up`. If no shard is
/// moving, also evens out how many shards each node is the preferred primary of.
pub(crate) fn plan(table: &mut Table, layout: Layout, up: &BTreeSet<NodeId>) {
    table.is_durable |=
        table.nodes.values().filter(|it| !it.is_volatile).count() >= layout.replicas();
    let mut planner = Planner::new(table, layout, up);
    if table.shards.is_empty() && planner.loads.len() >= layout.replicas() {
        table.shards.resize(layout.shards(), Placement::default());
    }
    let mut has_waiting_repairs = false;
    for (index, placement) in table.shards.iter_mut().enumerate() {
        if placement.members.is_empty() && !placement.is_open {
            planner.assign_new_shard(index, placement);
        } else if placement.is_at_rest() || placement.lacks_copies(layout) {
            has_waiting_repairs |= !planner.repair_or_drain(index, placement);
        }
    }
    // Do not balance while a repair is waiting. It waits because its target node already has `JOINING_PER_NODE_MAX`
    // joining replicas, and a balancing move could take the next turn there.
    while !has_waiting_repairs && planner.balance(&mut table.shards) {}
    if table.shards.iter().all(|placement| !placement.is_moving()) {
        while spread_primaries(&mut table.shards) {}
    }
}

/// The nodes' loads during one call of `plan`.
struct Planner<'a> {
    /// The configured number of replicas per shard.
    replicas_per_shard: usize,
    up: &'a BTreeSet<NodeId>,
    /// The nodes that must give up their replicas: they are leaving, or have no data directory in a cluster that stores
    /// its data on disk.
    draining: BTreeSet<NodeId>,
    visitors: BTreeSet<NodeId>,
    /// The nodes that may take replicas.
    loads: BTreeMap<NodeId, Load>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    /// How many replicas the node will have when the running moves have ended.
    replica_count: usize,
    /// How many of those replicas are still catching up.
    joining_count: usize,
}

impl<'a> Planner<'a> {
    fn new(table: &Table, layout: Layout, up: &'a BTreeSet<NodeId>) -> Self {
        let (draining, staying): (BTreeSet<_>, BTreeSet<_>) =
            table.nodes.keys().copied().partition(|node| !table.takes_replicas(*node));
        let loads = staying.intersection(up).map(|node| (*node, Load::default())).collect();
        let mut planner = Self {
            replicas_per_shard: layout.replicas(),
            up,
            draining,
            visitors: table.visitors(),
            loads,
        };
        for placement in &table.shards {
            placement.serving().for_each(|node| planner.adjust_loads(Some(node), None));
            for (node, replaces) in placement.joining() {
                planner.count_joining(node, replaces);
            }
        }
        planner
    }

    fn adjust_loads(&mut self, gaining_node: Option<NodeId>, losing_node: Option<NodeId>) {
        if let Some(load) = gaining_node.and_then(|node| self.loads.get_mut(&node)) {
            load.replica_count += 1;
        }
        if let Some(load) = losing_node.and_then(|node| self.loads.get_mut(&node)) {
            load.replica_count = load.replica_count.saturating_sub(1);
        }
    }

    fn count_joining(&mut self, node: NodeId, replaces: Option<NodeId>) {
        self.adjust_loads(Some(node), replaces);
        self.loads.entry(node).and_modify(|load| load.joining_count += 1);
    }

    fn add_joining(&mut self, placement: &mut Placement, node: NodeId, replaces: Option<NodeId>) {
        placement.set_role(node, Role::Joining { replaces });
        self.count_joining(node, replaces);
    }

    /// Whether giving `node` a replica, in place of the one on `replaces`, would put so many of the shard's replicas on
    /// visitors that it loses its majority when they leave.
    fn would_depend_on_visitors(
        &self,
        placement: &Placement,
        node: NodeId,
        replaces: Option<NodeId>,
    ) -> bool {
        let other_visitors =
            placement.nodes().filter(|it| Some(*it) != replaces && self.visitors.contains(it));
        // Visitors may have a minority of the replicas. With one or two replicas, that would be none. But such a shard
        // loses its majority with any replica, visitor or not, so allow one visitor.
        let visitors_max = ((self.replicas_per_shard - 1) / 2).max(1);
        self.visitors.contains(&node) && other_visitors.count() >= visitors_max
    }

    /// Returns the least loaded node without a replica of the shard. A node that would make the shard depend on
    /// visitors is chosen only if there is no other. Ties are broken by a hash of shard and node, so that the
    /// replacements for a lost node's replicas are spread over many nodes.
    fn least_loaded(
        &self,
        shard_index: usize,
        placement: &Placement,
        replaces: Option<NodeId>,
    ) -> Option<(NodeId, Load)> {
        let tie_breaker =
            |node: NodeId| XxHash3_64::oneshot_with_seed(shard_index as u64, &node.to_bytes());
        let others = self.loads.iter().filter(|(node, _)| placement.role(**node).is_none());
        others.map(|(node, load)| (*node, *load)).min_by_key(|(node, load)| {
            (self.would_depend_on_visitors(placement, *node, replaces), *load, tie_breaker(*node))
        })
    }

    /// Chooses the replicas of a new shard.
    fn assign_new_shard(&mut self, shard_index: usize, placement: &mut Placement) {
        while placement.members.len() < self.replicas_per_shard
            && let Some((node, _)) = self.least_loaded(shard_index, placement, None)
        {
            placement.set_role(node, Role::Serving);
            self.adjust_loads(Some(node), None);
        }
    }

    /// Corrects a shard's replica count, whether too high or too low, or moves its replica off a draining node. Returns
    /// false if the move must wait because the target node has too many joining replicas.
    fn repair_or_drain(&mut self, shard_index: usize, placement: &mut Placement) -> bool {
        let draining_node = placement.serving().find(|node| self.draining.contains(node));
        let copies = placement.members.len();
        if copies > self.replicas_per_shard {
            let load = |node: &NodeId| self.loads.get(node).copied();
            if let Some(node) = draining_node.or_else(|| placement.serving().max_by_key(load))
                && self.are_up(placement)
            {
                placement.set_role(node, Role::Leaving);
                self.adjust_loads(None, Some(node));
            }
            return true;
        }
        // Add a missing copy if a serving replica is up to copy from. Otherwise replace the draining node's replica.
        let replaces = match draining_node {
            _ if copies < self.replicas_per_shard
                && placement.serving().any(|it| self.up.contains(&it)) =>
            {
                None
            }
            Some(node) if self.are_up(placement) => Some(node),
            _ => return true,
        };
        match self.least_loaded(shard_index, placement, replaces) {
            Some((_, load)) if load.joining_count >= JOINING_PER_NODE_MAX => return false,
            Some((node, _)) => self.add_joining(placement, node, replaces),
            None => {}
        }
        true
    }

    /// Begins one balancing move. Returns whether there was one.
    fn balance(&mut self, shards: &mut [Placement]) -> bool {
        let Some(load_max) = self.loads.values().map(|load| load.replica_count).max() else {
            return false;
        };
        // Ignore a visitor if every replica that it could take over from the most loaded nodes would make a shard
        // depend on visitors. Such a visitor would remain the least loaded node, and since moves go only to the least
        // loaded nodes, nothing could move.
        let can_take = |node: NodeId| {
            !self.visitors.contains(&node)
                || shards.iter().any(|placement| {
                    placement.role(node).is_none()
                        && self.move_source(placement, node, load_max).is_some()
                })
        };
        let taker_loads = self
            .loads
            .iter()
            .filter(|(node, _)| can_take(**node))
            .map(|(_, load)| load.replica_count);
        // With a difference of one, a move would only swap the two loads.
        let Some(load_min) = taker_loads.min().filter(|load_min| load_max >= load_min + 2) else {
            return false;
        };
        let mut movable =
            shards.iter_mut().enumerate().filter(|(_, it)| it.is_at_rest() && self.are_up(it));
        let found = movable.find_map(|(index, placement)| {
            let (to, from) = self.balancing_move(index, placement, load_min, load_max)?;
            Some((placement, to, from))
        });
        found.map(|(placement, to, from)| self.add_joining(placement, to, Some(from))).is_some()
    }

    /// Finds a move of one shard from a node with `load_max` replicas to one with `load_min`. Returns `(to, from)`.
    fn balancing_move(
        &self,
        shard_index: usize,
        placement: &Placement,
        load_min: usize,
        load_max: usize,
    ) -> Option<(NodeId, NodeId)> {
        placement.serving().filter(|node| self.has_load(*node, load_max)).find_map(|from| {
            let (to, load) = self.least_loaded(shard_index, placement, Some(from))?;
            let is_valid_target =
                load.replica_count == load_min && load.joining_count < JOINING_PER_NODE_MAX;
            let source = self.move_source(placement, to, load_max)?;
            is_valid_target.then_some((to, source))
        })
    }

    /// Returns the node whose replica `to` should replace: the shard's last serving node with `load_max` replicas,
    /// among those whose replacement does not make the shard depend on visitors.
    fn move_source(&self, placement: &Placement, to: NodeId, load_max: usize) -> Option<NodeId> {
        let fullest = placement.serving().filter(|node| self.has_load(*node, load_max));
        fullest.filter(|from| !self.would_depend_on_visitors(placement, to, Some(*from))).last()
    }

    fn has_load(&self, node: NodeId, replica_count: usize) -> bool {
        self.loads.get(&node).is_some_and(|it| it.replica_count == replica_count)
    }

    fn are_up(&self, placement: &Placement) -> bool {
        placement.nodes().all(|node| self.up.contains(&node))
    }
}

/// Makes one change towards an even spread of the preferred primaries. A node *leads* a shard if it is that shard's
/// preferred primary. The change takes a node that leads `n` shards and a node that leads at most `n - 2`. Afterwards
/// the first leads one shard fewer, and the second one more. Returns false if no such change is possible.
///
/// A node can lead only shards of which it has a replica, and the two nodes may have no shard in common. So a
/// breadth-first search finds a chain: for example, A hands one shard to B, and B hands another to C.
fn spread_primaries(shards: &mut [Placement]) -> bool {
    let mut shards_by_primary: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
    for (index, placement) in shards.iter().enumerate() {
        placement
            .nodes()
            .take(1)
            .for_each(|primary| shards_by_primary.entry(primary).or_default().push(index));
    }
    let shards_led_by = |node: NodeId| shards_by_primary.get(&node).map_or(&[][..], Vec::as_slice);
    for start in shards_by_primary.keys().copied().filter(|node| shards_led_by(*node).len() > 1) {
        // `reached_by` maps a node to the shard that it would take over, and that shard's current primary.
        let (mut queue, mut reached_by) = (VecDeque::from([start]), BTreeMap::new());
        while let Some(mut node) = queue.pop_front() {
            if shards_led_by(node).len() + 2 <= shards_led_by(start).len() {
                while let Some(&(index, from)) = reached_by.get(&node) {
                    let placement: &mut Placement = &mut shards[index];
                    // Move `node` to the front, which makes it the preferred primary.
                    placement.members.sort_by_key(|(member, _)| *member != node);
                    node = from;
                }
                return true;
            }
            for &index in shards_led_by(node) {
                for next in shards[index].nodes().filter(|next| *next != start) {
                    reached_by.entry(next).or_insert_with(|| {
                        queue.push_back(next);
                        (index, node)
                    });
                }
            }
        }
    }
    false
}

#[cfg(test)]
mod tests;
