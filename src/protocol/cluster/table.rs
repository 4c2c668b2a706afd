//! The placement table, which says which nodes hold each shard, and how it is read from and written to the control
//! shard.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::layout::Layout;
use crate::protocol::command::operation::{Answer, Argument, Expiry, Mode, Operation};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::WallTime;
use crate::protocol::shard::Shard;
use crate::protocol::store::Version;
use crate::protocol::wire::outcome::Outcome;

/// The table's key in the control shard.
const TABLE_KEY: &[u8] = b"placement";

/// Where every shard should be, and in which mode. Fields are encoded by name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Table {
    /// Incremented by every committed proposal, even one that changes nothing else.
    pub(crate) version: u64,
    /// The mode that all shards are in or are switching to.
    pub(crate) mode: Mode,
    /// The `--consistency` flag that the cluster applied last.
    pub(crate) flag: Option<Mode>,
    /// Set permanently once enough nodes with a data directory have registered to hold all copies of a shard.
    pub(crate) is_durable: bool,
    pub(crate) nodes: BTreeMap<NodeId, NodeEntry>,
    /// By shard id; empty until enough nodes have registered.
    pub(crate) shards: Vec<Placement>,
}

/// The settings that a node has registered in the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeEntry {
    /// The address of the node's Redis listener.
    pub(crate) redis: Option<SocketAddr>,
    /// The node's `--consistency` flag.
    pub(crate) flag: Option<Mode>,
    /// Whether the node is handing over its replicas, to leave the cluster.
    pub(crate) is_draining: bool,
    /// Whether the node has no data directory.
    pub(crate) is_volatile: bool,
    /// Set for a node that has joined a running cluster: the time, by its own clock, until which it counts as new (see
    /// `Table::visitors`). The node clears this itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) new_until: Option<WallTime>,
}

/// The replicas of one shard.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Placement {
    /// The first serving replica is the preferred primary.
    pub(crate) members: Vec<(NodeId, Role)>,
    /// False while a new shard's replicas connect to each other. Until then the shard has no data and takes no
    /// requests.
    pub(crate) is_open: bool,
    /// Whether the shard has reached the table's mode.
    pub(crate) is_settled: bool,
    /// The shard's epoch when it last reached the table's mode.
    pub(crate) epoch: Epoch,
    /// The version of the table that last changed this placement.
    pub(crate) changed_in: u64,
    /// The version of the table that last restarted the shard without data, if any. That happens when all of its
    /// replicas were in memory, and their nodes are gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) emptied_in: Option<u64>,
}

/// A replica's role in its shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Role {
    /// The replica answers requests.
    Serving,
    /// The replica catches up, and then replaces another replica or becomes an additional copy.
    Joining { replaces: Option<NodeId> },
    /// The replica hands over its writes and its vote, and is then deleted.
    Leaving,
}

impl Table {
    pub(crate) fn placement(&self, shard: ShardId) -> Option<&Placement> {
        self.shards.get(usize::from(shard.0))
    }

    pub(crate) fn placements(&self) -> impl Iterator<Item = (ShardId, &Placement)> {
        (0..).map(ShardId).zip(&self.shards)
    }

    /// Whether a node should hold replicas. In a durable cluster an in-memory node only forwards requests; otherwise a
    /// move would turn a copy on disk into one in memory.
    pub(crate) fn takes_replicas(&self, node: NodeId) -> bool {
        self.nodes
            .get(&node)
            .is_some_and(|it| !(it.is_draining || self.is_durable && it.is_volatile))
    }

    /// Returns the *visitors*: nodes that have joined recently. They may leave again soon, and so must not hold the
    /// majority of any shard's replicas. If at least half of the nodes are new, the cluster is assumed to have been
    /// scaled out, and the result is empty.
    pub(crate) fn visitors(&self) -> BTreeSet<NodeId> {
        let eligible = self.nodes.keys().filter(|node| self.takes_replicas(**node));
        let (new, old): (BTreeSet<NodeId>, _) =
            eligible.partition(|node| self.nodes[*node].new_until.is_some());
        if new.len() < old.len() { new } else { BTreeSet::new() }
    }

    /// Returns the nodes that could take another replica of a shard.
    pub(crate) fn spare_nodes(&self, placement: &Placement) -> impl Iterator<Item = NodeId> {
        let nodes = self.nodes.keys().copied();
        nodes.filter(|node| self.takes_replicas(*node) && placement.role(*node).is_none())
    }

    /// Whether all shards have been assigned to nodes, and have begun to take requests (`Placement::is_open`).
    pub(crate) fn is_formed(&self) -> bool {
        !self.shards.is_empty() && self.shards.iter().all(|it| it.is_open)
    }

    /// Returns the mode of all shards, or `None` while they are being switched.
    pub(crate) fn settled_mode(&self) -> Option<Mode> {
        self.shards.iter().all(|it| it.is_settled || !it.is_open).then_some(self.mode)
    }

    /// Whether all shards are open, in the table's mode, and not moving.
    pub(crate) fn is_at_rest(&self) -> bool {
        !self.shards.is_empty() && self.shards.iter().all(Placement::is_at_rest)
    }

    /// Asks all shards to switch to `mode`. Returns false, and changes nothing, if `mode` is strong and a switch to
    /// eventual mode is still running. A shard that has not made that switch yet is still in its old strong epoch, and
    /// would wrongly count as having completed the new switch.
    pub(crate) fn switch_to(&mut self, mode: Mode) -> bool {
        if mode != self.mode {
            if mode == Mode::Strong && self.settled_mode().is_none() {
                return false;
            }
            self.mode = mode;
            self.shards.iter_mut().for_each(|placement| placement.is_settled = false);
        }
        true
    }
}

impl Placement {
    pub(crate) fn role(&self, node: NodeId) -> Option<Role> {
        self.members.iter().find(|(member, _)| *member == node).map(|(_, role)| *role)
    }

    /// Changes a member's role, or appends a new member.
    pub(crate) fn set_role(&mut self, node: NodeId, role: Role) {
        match self.members.iter_mut().find(|(member, _)| *member == node) {
            Some((_, current)) => *current = role,
            None => self.members.push((node, role)),
        }
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        self.members.retain(|(member, _)| *member != node);
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().map(|(node, _)| *node)
    }

    /// Returns the serving replicas, the preferred primary first.
    pub(crate) fn serving(&self) -> impl Iterator<Item = NodeId> {
        self.members.iter().filter(|(_, role)| *role == Role::Serving).map(|(node, _)| *node)
    }

    /// Returns the joining replicas, each with the replica that it replaces.
    pub(crate) fn joining(&self) -> impl Iterator<Item = (NodeId, Option<NodeId>)> {
        self.members.iter().filter_map(|(node, role)| match role {
            Role::Joining { replaces } => Some((*node, *replaces)),
            _ => None,
        })
    }

    /// Whether the shard is open and all its serving replicas are on nodes that have left or were retired.
    pub(crate) fn is_lost(&self, departed: &BTreeSet<NodeId>) -> bool {
        self.is_open && self.serving().all(|node| departed.contains(&node))
    }

    /// Whether the shard can serve in `mode` with only the nodes that are `up`. Strong mode needs a majority of the
    /// voters, whose number is the largest odd number up to the replica count. For example, 4 replicas have 3 voters
    /// and need 2.
    pub(crate) fn is_served_by(&self, up: &BTreeSet<NodeId>, mode: Mode, layout: Layout) -> bool {
        let needed = if mode == Mode::Strong { layout.replicas().div_ceil(2) } else { 1 };
        self.serving().filter(|node| up.contains(node)).count() >= needed
    }

    /// Whether the shard has too few replicas, and no move is in progress.
    pub(crate) fn lacks_copies(&self, layout: Layout) -> bool {
        self.is_open && !self.is_moving() && self.members.len() < layout.replicas()
    }

    /// Whether a replica is joining or leaving.
    pub(crate) fn is_moving(&self) -> bool {
        self.members.iter().any(|(_, role)| *role != Role::Serving)
    }

    /// Whether the shard is open, in the table's mode, and not moving.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.is_open && self.is_settled && !self.is_moving()
    }
}

/// The table as one node's copy of the control shard has it, which may be out of date.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredTable {
    pub(crate) table: Table,
    /// The `WATCH` hash of `TABLE_KEY` in the store, on which a proposal's compare-and-set depends.
    watch_hash: Version,
}

/// A new table, to be written only if the old one is still current.
#[derive(Debug)]
pub(crate) struct Proposal {
    /// The new table's version.
    pub(crate) version: u64,
    /// The `WATCH` hash that `TABLE_KEY` must still have.
    expected_watch_hash: Version,
    bytes: Vec<u8>,
}

impl StoredTable {
    /// Reads the table. Returns `None` while the control shard resyncs, or if the table cannot be decoded.
    pub(crate) fn read(control: &Shard) -> Option<Self> {
        let reader = control.store().reader();
        let decode = |bytes: Option<&[u8]>| match bytes {
            Some(bytes) => crate::msgpack::decode_named(bytes).ok(),
            None => Some(Table::default()),
        };
        // The key never expires, so any wall time will do.
        let table = reader
            .string(TABLE_KEY, WallTime(0), decode)
            .filter(|_| control.state().may(Duty::Export))?;
        Some(Self { table, watch_hash: reader.version(TABLE_KEY, WallTime(0)) })
    }

    /// Whether the control shard still has this table.
    pub(crate) fn is_unchanged_in(&self, control: &Shard) -> bool {
        control.store().reader().version(TABLE_KEY, WallTime(0)) == self.watch_hash
    }

    /// Whether this is the table that was proposed.
    pub(crate) fn is_result_of(&self, proposal: &Proposal) -> bool {
        rmp_serde::to_vec_named(&self.table).is_ok_and(|bytes| bytes == proposal.bytes)
    }

    /// Builds the proposal that makes `draft` the next version, and records that version in each changed placement.
    pub(crate) fn propose(&self, mut draft: Table) -> Proposal {
        draft.version = self.table.version + 1;
        for (index, placement) in draft.shards.iter_mut().enumerate() {
            if self.table.shards.get(index) != Some(placement) {
                placement.changed_in = draft.version;
            }
        }
        let bytes = rmp_serde::to_vec_named(&draft).expect("a table in memory can be encoded");
        Proposal { version: draft.version, expected_watch_hash: self.watch_hash, bytes }
    }
}

impl Proposal {
    /// Returns the compare-and-set to execute in the control shard.
    pub(crate) fn operation(&self) -> Operation<'_> {
        let set = Operation::set(Argument(TABLE_KEY), Argument(&self.bytes), Expiry::None);
        Operation::Batch {
            watched: vec![(Argument(TABLE_KEY), self.expected_watch_hash)],
            operations: vec![set],
        }
    }

    /// Whether `outcome` says that the table was written.
    pub(crate) fn is_committed(outcome: &Outcome) -> bool {
        // As with `EXEC`, the answer is an array unless the watched key has changed.
        matches!(outcome.answer, Ok(Answer::Array(_))) && !outcome.written.is_empty()
    }
}
