//! Decides which replica moves to begin. It first restores missing replicas, then empties draining nodes, and then
//! balances the load.
//!
//! A balancing move goes from a most loaded node to a least loaded one that holds at least two replicas fewer. So no
//! node both gives and takes, and a join moves no more replicas than it must. A node that is merely down keeps its
//! replicas, unless it blocks a mode switch ([`leave_out`]) or is *resting*, which means that it shut down cleanly
//! ([`remove_resting`]).
//!
//! A *visitor* is a node that joined recently and may be temporary. The planner avoids giving visitors a shard's
//! majority. A node's *load* is its number of replicas. A shard is *at rest* if it is open, in the table's mode and not
//! moving.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use twox_hash::XxHash3_64;

use super::layout::Layout;
use super::table::{Placement, Role, Table};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::level::LEVEL_22;
use crate::protocol::model::majority::Tally;

/// How many replicas a node catches up at once, so that its clients are still served.
const JOINS_PER_NODE_MAX: usize = 2;

/// Removes the nodes that have left or were retired.
///
/// If they held all serving replicas of a shard, those replicas stay in the placement, because their nodes may return.
/// From wire `level` 22, replicas that were only in memory are removed even then, and a shard that is left without any
/// replica restarts empty.
pub(crate) fn remove_departed(table: &mut Table, gone: &BTreeSet<NodeId>, level: u8) {
    let may_restart_empty = level >= LEVEL_22;
    let is_volatile =
        |node: &NodeId| may_restart_empty && table.nodes.get(node).is_some_and(|it| it.is_volatile);
    for placement in &mut table.shards {
        let is_lost = placement.is_lost(gone);
        placement.members.retain(|(node, role)| {
            !gone.contains(node) || is_lost && *role == Role::Serving && !is_volatile(node)
        });
        if may_restart_empty && is_lost && placement.members.is_empty() {
            *placement = Placement { emptied_in: Some(table.version + 1), ..Placement::default() };
        } else if is_lost && placement.serving().next().is_none() {
            // No serving replica is left, so the replicas that were handing over serve again.
            let leaving = placement.members.iter_mut().filter(|(_, role)| *role == Role::Leaving);
            leaving.for_each(|(_, role)| *role = Role::Serving);
        }
    }
    table.nodes.retain(|node, _| !gone.contains(node));
}

/// Removes `absent` nodes from the shards whose switch to strong mode is waiting for them. A shard with no serving
/// replica that is `up` keeps its members.
pub(crate) fn leave_out(table: &mut Table, absent: &BTreeSet<NodeId>, up: &BTreeSet<NodeId>) {
    for placement in table.shards.iter_mut().filter(|it| it.is_open && !it.is_settled) {
        if table.mode == Mode::Strong && placement.serving().any(|node| up.contains(&node)) {
            placement.members.retain(|(node, _)| !absent.contains(node));
        }
    }
}

/// Removes one `resting` node from each shard that can serve meanwhile and can get a replacement replica on a node that
/// is `up`.
///
/// A node that is about to stop passes itself as `stopping`. Then only the shards that cannot serve without that node
/// are changed. It already has a replica of each of them, so the planner cannot choose it for a replacement.
pub(crate) fn remove_resting(
    table: &mut Table,
    layout: Layout,
    resting: &BTreeSet<NodeId>,
    up: &BTreeSet<NodeId>,
    stopping: Option<NodeId>,
) {
    let others = up.iter().copied().filter(|node| Some(*node) != stopping).collect();
    for index in 0..table.shards.len() {
        let placement = &table.shards[index];
        let missing = layout.replicas().saturating_sub(placement.members.len());
        let resting_node = placement.nodes().find(|node| resting.contains(node));
        let replaceable = resting_node.filter(|_| {
            // The replicas that the shard lacks already get the first spare nodes.
            table.spare_nodes(placement).filter(|node| up.contains(node)).count() > missing
                && placement.is_at_rest()
                && placement.is_served_by(up, table.mode, layout)
                && (stopping.is_none() || !placement.is_served_by(&others, table.mode, layout))
        });
        if let Some(node) = replaceable {
            table.shards[index].remove(node);
        }
    }
}

/// Revises the moves that would delete a replica from a shard that has meanwhile lost another, so that the replica
/// stays. A joining replica becomes an additional copy instead of a replacement, and a leaving replica joins again.
pub(crate) fn keep_copies(table: &mut Table, layout: Layout) {
    let staying: BTreeSet<_> =
        table.nodes.keys().copied().filter(|it| table.takes_replicas(*it)).collect();
    for placement in table.shards.iter_mut().filter(|placement| placement.is_moving()) {
        let is_serving = |node: &NodeId| placement.role(*node) == Some(Role::Serving);
        let added_copies =
            placement.joining().filter(|(_, old)| !old.as_ref().is_some_and(is_serving));
        let copies = placement.serving().count() + added_copies.count();
        let revisable = placement.members.iter().filter(|(node, role)| match role {
            Role::Joining { replaces } => replaces.as_ref().is_some_and(is_serving),
            Role::Leaving => staying.contains(node),
            Role::Serving => false,
        });
        let missing = layout.replicas().saturating_sub(copies);
        for node in revisable.map(|(node, _)| *node).take(missing).collect::<Vec<_>>() {
            placement.set_role(node, Role::Joining { replaces: None });
        }
    }
}

/// Switches the table's mode once a majority of the nodes run with a `--consistency` flag other than the last one
/// applied. Before the cluster has formed, one node's `strong` is enough. `resting` nodes may be left out of the count.
pub(crate) fn follow_flags(table: &mut Table, resting: &BTreeSet<NodeId>) {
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
/// `follow_flags` ignores the flag that the cluster applied last (`Table::flag`), so that a later `quorumor mode`
/// command wins over it. But suppose that the nodes have since been restarted without that flag, and are now restarted
/// with it again. That is a new request. So if a node's flag changes to the applied one while too few nodes run with it
/// for a switch, the table forgets that it was applied.
pub(crate) fn record_flag(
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
/// moving, also spreads the primaries.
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
            planner.assign(index, placement);
        } else if placement.is_at_rest() || placement.lacks_copies(layout) {
            has_waiting_repairs |= !planner.repair_or_drain(index, placement);
        }
    }
    // Repairs come first. A repair waits if its target has `JOINS_PER_NODE_MAX` joins, and balancing moves would add
    // more joins.
    while !has_waiting_repairs && planner.balance(&mut table.shards) {}
    if table.shards.iter().all(|placement| !placement.is_moving()) {
        while spread_primaries(&mut table.shards) {}
    }
}

/// The nodes' loads during one call of `plan`.
struct Planner<'a> {
    /// The configured number of replicas per shard.
    replicas: usize,
    up: &'a BTreeSet<NodeId>,
    /// The nodes that must not hold replicas: they are leaving, or are in-memory nodes of a durable cluster.
    draining: BTreeSet<NodeId>,
    visitors: BTreeSet<NodeId>,
    /// The nodes that may take replicas.
    loads: BTreeMap<NodeId, Load>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    /// The replicas that the node will hold when the running moves have ended.
    replicas: usize,
    /// How many of those replicas are still catching up.
    joins: usize,
}

impl<'a> Planner<'a> {
    fn new(table: &Table, layout: Layout, up: &'a BTreeSet<NodeId>) -> Self {
        let (draining, staying): (BTreeSet<_>, BTreeSet<_>) =
            table.nodes.keys().copied().partition(|node| !table.takes_replicas(*node));
        let loads = staying.intersection(up).map(|node| (*node, Load::default())).collect();
        let mut planner =
            Self { replicas: layout.replicas(), up, draining, visitors: table.visitors(), loads };
        for placement in &table.shards {
            placement.serving().for_each(|node| planner.adjust_loads(Some(node), None));
            for (node, replaces) in placement.joining() {
                planner.count_join(node, replaces);
            }
        }
        planner
    }

    fn adjust_loads(&mut self, gaining_node: Option<NodeId>, losing_node: Option<NodeId>) {
        if let Some(load) = gaining_node.and_then(|node| self.loads.get_mut(&node)) {
            load.replicas += 1;
        }
        if let Some(load) = losing_node.and_then(|node| self.loads.get_mut(&node)) {
            load.replicas = load.replicas.saturating_sub(1);
        }
    }

    fn count_join(&mut self, node: NodeId, replaces: Option<NodeId>) {
        self.adjust_loads(Some(node), replaces);
        self.loads.entry(node).and_modify(|load| load.joins += 1);
    }

    fn begin_join(&mut self, placement: &mut Placement, node: NodeId, replaces: Option<NodeId>) {
        placement.set_role(node, Role::Joining { replaces });
        self.count_join(node, replaces);
    }

    /// Whether a shard would lose its majority with the visitors, if `node` got a replica in place of the one on
    /// `replaces`.
    fn would_depend_on_visitors(
        &self,
        placement: &Placement,
        node: NodeId,
        replaces: Option<NodeId>,
    ) -> bool {
        let other_visitors =
            placement.nodes().filter(|it| Some(*it) != replaces && self.visitors.contains(it));
        // Visitors may hold a minority. With fewer than three replicas a shard depends on every replica anyway, so
        // allow one visitor.
        let visitors_max = ((self.replicas - 1) / 2).max(1);
        self.visitors.contains(&node) && other_visitors.count() >= visitors_max
    }

    /// Returns the least loaded node without a replica of the shard, avoiding any node that would make the shard depend
    /// on visitors. A hash breaks ties, so that the replicas of a lost node are copied from many other nodes.
    fn least_loaded(
        &self,
        shard: usize,
        placement: &Placement,
        replaces: Option<NodeId>,
    ) -> Option<(NodeId, Load)> {
        let tie_breaker =
            |node: NodeId| XxHash3_64::oneshot_with_seed(shard as u64, &node.to_bytes());
        let others = self.loads.iter().filter(|(node, _)| placement.role(**node).is_none());
        others.map(|(node, load)| (*node, *load)).min_by_key(|(node, load)| {
            (self.would_depend_on_visitors(placement, *node, replaces), *load, tie_breaker(*node))
        })
    }

    /// Chooses the replicas of a new shard.
    fn assign(&mut self, shard: usize, placement: &mut Placement) {
        while placement.members.len() < self.replicas
            && let Some((node, _)) = self.least_loaded(shard, placement, None)
        {
            placement.set_role(node, Role::Serving);
            self.adjust_loads(Some(node), None);
        }
    }

    /// Corrects a shard's replica count, whether too high or too low, or moves its replica off a draining node. Returns
    /// false if the move must wait because the target node has too many joins.
    fn repair_or_drain(&mut self, shard: usize, placement: &mut Placement) -> bool {
        let draining_node = placement.serving().find(|node| self.draining.contains(node));
        let copies = placement.members.len();
        if copies > self.replicas {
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
            _ if copies < self.replicas && placement.serving().any(|it| self.up.contains(&it)) => {
                None
            }
            Some(node) if self.are_up(placement) => Some(node),
            _ => return true,
        };
        match self.least_loaded(shard, placement, replaces) {
            Some((_, load)) if load.joins >= JOINS_PER_NODE_MAX => return false,
            Some((node, _)) => self.begin_join(placement, node, replaces),
            None => {}
        }
        true
    }

    /// Begins one balancing move. Returns whether there was one.
    fn balance(&mut self, shards: &mut [Placement]) -> bool {
        let Some(load_max) = self.loads.values().map(|load| load.replicas).max() else {
            return false;
        };
        // A visitor that may take no further replica must not count as the least loaded node, or it would block all
        // other moves.
        let can_take = |node: NodeId| {
            !self.visitors.contains(&node)
                || shards.iter().any(|placement| {
                    placement.role(node).is_none()
                        && self.move_source(placement, node, load_max).is_some()
                })
        };
        let taker_loads =
            self.loads.iter().filter(|(node, _)| can_take(**node)).map(|(_, load)| load.replicas);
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
        found.map(|(placement, to, from)| self.begin_join(placement, to, Some(from))).is_some()
    }

    /// Finds a move of shard `index` from a node with `load_max` replicas to one with `load_min`. Returns `(to, from)`.
    fn balancing_move(
        &self,
        index: usize,
        placement: &Placement,
        load_min: usize,
        load_max: usize,
    ) -> Option<(NodeId, NodeId)> {
        placement.serving().filter(|node| self.has_load(*node, load_max)).find_map(|from| {
            let (to, load) = self.least_loaded(index, placement, Some(from))?;
            let is_valid_target = load.replicas == load_min && load.joins < JOINS_PER_NODE_MAX;
            let source = self.move_source(placement, to, load_max)?;
            is_valid_target.then_some((to, source))
        })
    }

    /// The last serving node with `load_max` replicas that `to` can replace without the shard depending on visitors.
    fn move_source(&self, placement: &Placement, to: NodeId, load_max: usize) -> Option<NodeId> {
        let fullest = placement.serving().filter(|node| self.has_load(*node, load_max));
        fullest.filter(|from| !self.would_depend_on_visitors(placement, to, Some(*from))).last()
    }

    fn has_load(&self, node: NodeId, replicas: usize) -> bool {
        self.loads.get(&node).is_some_and(|it| it.replicas == replicas)
    }

    fn are_up(&self, placement: &Placement) -> bool {
        placement.nodes().all(|node| self.up.contains(&node))
    }
}

/// Evens out the preferred primaries by one step: a node leads one shard fewer, and a node that led at least two fewer
/// leads one more. Returns whether that was possible.
///
/// The two nodes may share no shard, so a breadth-first search finds a chain. For example, A hands one shard to B, and
/// B hands another to C.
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
