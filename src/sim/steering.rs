//! Lets scripted scenarios control and inspect a running world, with or without a shard layout (`--shards`). They can
//! partition the network, request mode switches, and check for convergence.

use std::collections::BTreeMap;

use super::plan::id_of;
use super::world::{World, index_of};
use crate::protocol::cluster::layout::{CONTROL, Layout};
use crate::protocol::cluster::switching;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::ShardId;
use crate::protocol::shard::Shard;
use crate::protocol::strong::{Posture, SwitchOrder};
use crate::protocol::wire::boundary::Request;

impl World {
    /// Partitions the network. `sides` has one entry for each node, and two nodes reach each other only if their
    /// entries are equal.
    pub(super) fn partition_network<T: PartialEq>(&mut self, sides: &[T]) {
        for (one, side) in sides.iter().enumerate() {
            for (other, other_side) in sides[..one].iter().enumerate() {
                self.network.set_cut(one, other, side != other_side);
                self.network.set_cut(other, one, side != other_side);
            }
        }
        self.reevaluate_all_links();
    }

    /// Asks a node for a mode switch. With a layout, this retires the members that are left out and tries one
    /// compare-and-set of the placement table. That may fail, so the caller repeats the request.
    pub(super) fn request_switch(&mut self, node: usize, order: &SwitchOrder) {
        self.with_host(node, |host| match host.plan.layout {
            None => host.request_without_reply(Request::Switch(order)),
            Some(_) => {
                for node in &order.without {
                    host.request_without_reply(Request::Retire { node: *node });
                }
                host.edit(|table| _ = switching::begin(table, order));
            }
        });
    }

    /// The mode that all shards have reached, as a node knows it.
    pub(super) fn settled_mode(&self, node: usize) -> Option<Mode> {
        match self.plan.layout {
            None => self.shard(node).map(Shard::mode),
            Some(_) => self.host(node)?.stored_table().table.settled_mode(),
        }
    }

    pub(super) fn shard_of(&self, key: &str) -> ShardId {
        self.plan.layout.map_or(ShardId(0), |it| it.shard_of(key.as_bytes()))
    }

    /// The data replicas of all running nodes, as (node, shard id, replica).
    pub(super) fn data_replicas(&self) -> impl Iterator<Item = (usize, ShardId, &Shard)> {
        let hosts = self.hosts();
        hosts.flat_map(|(node, host)| host.data_shards().map(move |(id, shard)| (node, id, shard)))
    }

    /// Like `data_replicas`, without those that the placement table no longer lists. A node keeps such a replica until
    /// its orphans are dismissed.
    pub(super) fn listed_replicas(&self) -> impl Iterator<Item = (usize, ShardId, &Shard)> {
        self.data_replicas().filter(|(node, id, _)| {
            let stored = self.host(*node).map(|host| host.stored_table()).unwrap_or_default();
            stored
                .table
                .placement(*id)
                .is_none_or(|placement| placement.role(id_of(*node)).is_some())
        })
    }

    /// Returns why the running nodes have not converged, or `None` if they have and nothing is pending.
    pub(super) fn unconverged_reason(&self) -> Option<String> {
        if self.owes_reply() {
            return Some("a client waits".to_owned());
        }
        let running_node_count = self.hosts().count();
        for (node, ..) in self.data_replicas().filter(|_| self.plan.layout.is_some()) {
            let table = &self.host(node)?.stored_table().table;
            // A table is at rest if all shards have begun to serve, are in the table's mode, and are not moving.
            if !table.is_at_rest() || table.nodes.len() != running_node_count {
                return Some(format!("node {node} has the table {table:?}"));
            }
        }
        // Compare each replica's summary (version vector and fingerprint) with that of its shard's first replica.
        // `Posture::Held` means that the replica holds or refuses requests.
        let mut summaries = BTreeMap::new();
        for (node, id, shard) in self.listed_replicas() {
            let is_waiting = shard.is_resync_pending() || shard.posture() == Posture::Held;
            if is_waiting || *summaries.entry(id).or_insert(shard.summary()) != shard.summary() {
                return Some(format!("shard {id} waits or differs at node {node}"));
            }
        }
        let shard_count = self.plan.layout.map_or(1, Layout::shards);
        (summaries.len() < shard_count).then(|| "a shard has no replica".to_owned())
    }

    /// Returns the sum of the log slots that all replicas have applied. Use it only to detect progress: in an
    /// unpartitioned cluster each replica counts twice, as its node's home replica and as a data replica.
    pub(super) fn applied_slot_total(&self) -> u64 {
        let homes = self.shards().map(|(_, replica)| replica);
        homes
            .chain(self.data_replicas().map(|(.., replica)| replica))
            .filter_map(|replica| replica.strong_status().applied)
            .sum()
    }

    /// Returns a line about each replica, for a failure report.
    pub(super) fn describe_replicas(&self) -> String {
        let control =
            self.hosts().filter_map(|(node, host)| Some((node, CONTROL, host.shard(CONTROL)?)));
        let line = |(node, id, replica): (usize, ShardId, &Shard)| {
            let status = replica.strong_status();
            let (_, fingerprint) = replica.summary();
            format!(
                "\n  node {node}, shard {id}: epoch {}, {:?}{}, voters {:?}, primary {:?}, applied {:?}, \
                 open to {:?}, {} dots, {:?}",
                status.epoch,
                replica.service(),
                if replica.is_resync_pending() { ", resyncing" } else { "" },
                Vec::from_iter(status.voters.iter().map(|voter| index_of(voter.node))),
                status.primary.map(index_of),
                status.applied,
                Vec::from_iter(
                    replica.peers().filter(|peer| replica.is_open_to(*peer)).map(index_of)
                ),
                replica.vector().dots(),
                fingerprint,
            )
        };
        self.data_replicas().chain(control).map(line).collect()
    }
}
