//! One node's local view of a partitioned cluster: the placement table, the members and its links.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::layout::Layout;
use super::planner;
use super::table::{Placement, StoredTable, Table};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::majority::majority_of;
use crate::protocol::shard::Shard;
use crate::protocol::wire::member::State;

/// A snapshot of a node's view. Taking it needs no request to another node.
pub(crate) struct Overview {
    pub(crate) me: NodeId,
    pub(crate) layout: Layout,
    stored: Arc<StoredTable>,
    /// This node and its linked peers.
    pub(crate) up: BTreeSet<NodeId>,
    /// The members that have left or were retired.
    pub(crate) departed: BTreeSet<NodeId>,
    names: BTreeMap<NodeId, String>,
    /// Whether the control shard can change the table.
    pub(crate) has_quorum: bool,
    /// How many more nodes must start before the cluster *forms*, that is, assigns and opens its shards.
    pub(crate) missing_node_count: usize,
    /// The absent members that shut down cleanly.
    pub(crate) resting: BTreeSet<NodeId>,
    consistency_flag: Mode,
}

impl Overview {
    /// `consistency_flag` is the node's `--consistency`.
    pub(crate) fn of(
        control: &Shard,
        stored: Arc<StoredTable>,
        layout: Layout,
        consistency_flag: Mode,
    ) -> Self {
        let me = control.config().node;
        let up: BTreeSet<_> = control.peers().chain([me]).collect();
        let strong = control.strong_status();
        let departed = control.members().filter(|(_, member)| member.state != State::Active);
        let names = control.members().map(|(node, member)| (node, member.name.clone()));
        let missing_node_count = if stored.table.shards.is_empty() {
            layout.replicas().saturating_sub(up.len()).max(strong.missing_to_start)
        } else {
            0
        };
        // A node that is becoming a voter reports no working majority although the other voters have one. So links to a
        // majority of the voters also count as a quorum.
        let voters = strong.voters;
        let reaches_majority =
            voters.iter().filter(|voter| voter.up).count() >= majority_of(voters.len());
        Self {
            me,
            layout,
            stored,
            up,
            departed: departed.map(|(node, _)| node).collect(),
            names: names.chain([(me, control.config().name.clone())]).collect(),
            has_quorum: control.has_working_majority()
                || reaches_majority && !control.is_superseded(),
            missing_node_count,
            resting: control.resting_members().collect(),
            consistency_flag,
        }
    }

    /// Returns the members to plan for: those that are up, and those that are down but have a replica, and so are
    /// expected back.
    pub(crate) fn expected_members(&self) -> BTreeSet<NodeId> {
        let mut members = self.members();
        members.retain(|node| self.up.contains(node) || !self.shards_of(*node).is_empty());
        members
    }

    pub(crate) fn table(&self) -> &Table {
        &self.stored.table
    }

    /// Whether the shards have been assigned and opened.
    pub(crate) fn is_formed(&self) -> bool {
        self.table().is_formed()
    }

    /// The mode of all shards; `None` during a switch. Before any shard exists, a `--consistency strong` flag decides.
    pub(crate) fn mode(&self) -> Option<Mode> {
        if self.table().shards.is_empty() && self.consistency_flag == Mode::Strong {
            Some(Mode::Strong)
        } else {
            self.table().settled_mode()
        }
    }

    /// The members that have neither left nor been retired, whether or not the placement table lists them yet.
    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        let all = self.names.keys().chain(self.table().nodes.keys()).chain(&self.up);
        all.copied().filter(|node| !self.departed.contains(node)).collect()
    }

    pub(crate) fn name(&self, node: NodeId) -> &str {
        self.names.get(&node).map_or("unnamed", String::as_str)
    }

    /// Whether `node` is handing over its replicas, to leave the cluster.
    pub(crate) fn is_draining(&self, node: NodeId) -> bool {
        self.table().nodes.get(&node).is_some_and(|entry| entry.is_draining)
    }

    /// The nodes of `table` that are up and can take replicas.
    pub(crate) fn eligible_nodes(&self, table: &Table) -> impl Iterator<Item = NodeId> {
        let staying = table.nodes.keys().copied().filter(|node| table.takes_replicas(*node));
        staying.filter(|it| self.up.contains(it) && !self.departed.contains(it))
    }

    /// The shards whose placement passes `test`.
    pub(crate) fn shards_where(&self, test: impl Fn(ShardId, &Placement) -> bool) -> Vec<ShardId> {
        let found = self.table().placements().filter(|(shard, placement)| test(*shard, placement));
        found.map(|(shard, _)| shard).collect()
    }

    /// The shards of which `node` has a replica.
    pub(crate) fn shards_of(&self, node: NodeId) -> Vec<ShardId> {
        self.shards_where(|_, placement| placement.role(node).is_some())
    }

    /// Whether all nodes with a replica in `placement` are up.
    pub(crate) fn are_replicas_up(&self, placement: &Placement) -> bool {
        placement.nodes().all(|node| self.up.contains(&node))
    }

    /// Returns the table as it would be after the planner's next step, if exactly the nodes in `up` were up. This
    /// prediction removes departed members, applies the nodes' `--consistency` flags and plans moves. It omits the
    /// planner's other edits: `leave_out_of_switch`, `remove_resting` and `keep_copies_after_loss`.
    pub(crate) fn planned_table(&self, up: &BTreeSet<NodeId>) -> Table {
        let mut table = self.table().clone();
        planner::remove_departed(&mut table, &self.departed);
        planner::follow_consistency_flags(&mut table, &self.resting);
        planner::plan(&mut table, self.layout, up);
        table
    }

    /// Whether the table lists every member that is up, no node is leaving, and no move or mode switch is running or
    /// due. A move that waits for a node that is down counts as due. So the planner must have nothing to change,
    /// neither for the nodes that are up now, nor if the absent nodes with replicas came back.
    pub(super) fn is_stable(&self) -> bool {
        let (table, members) = (self.table(), self.members());
        let mut live = members.intersection(&self.up);
        table.is_at_rest()
            && live.all(|node| table.nodes.contains_key(node))
            && table.nodes.values().all(|entry| !entry.is_draining)
            && [&self.up, &self.expected_members()]
                .into_iter()
                .all(|up| self.planned_table(up) == *table)
    }
}
