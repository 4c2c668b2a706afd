//! Accessors and settings for the code that hosts a shard: the server, the simulator and a partitioned cluster's
//! agents.

use std::collections::BTreeSet;

use super::Shard;
use crate::protocol::gossip::Gossip;
use crate::protocol::gossip::overlay::Overlay;
use crate::protocol::lifecycle::eviction::Eviction;
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::model::config::Strategy;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::state::{DiskUse, Replicated};
use crate::protocol::strong::event::StrongInput;
use crate::protocol::transfer::{ShardTransfers, Transfers};
use crate::protocol::wire::boundary::Output;

impl Shard {
    /// The data, with its version vector and clocks.
    pub(crate) fn state(&self) -> &Replicated {
        &self.state
    }

    pub(crate) fn roster(&self) -> &Roster {
        &self.roster
    }

    pub(crate) fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    /// The estimated memory that this replica keeps for retired members.
    pub(crate) fn backlog_bytes(&self) -> usize {
        self.backlog.bytes(&self.state, &self.roster)
    }

    /// The node's limit for the sum of `backlog_bytes` over all its replicas (`--backlog-size`).
    pub(crate) fn backlog_bytes_max(&self) -> usize {
        self.backlog.limit(&self.state)
    }

    /// Tells this replica the sum of `backlog_bytes` over the node's other replicas, which counts towards the same
    /// limit.
    pub(crate) fn set_other_backlog_bytes(&mut self, other_bytes: usize) {
        self.backlog.set_other_replicas_bytes(other_bytes);
    }

    /// Tells this replica how full the node's disk is.
    pub(crate) fn set_disk_use(&mut self, disk: DiskUse) {
        self.state.set_disk_use(disk);
    }

    pub(crate) fn eviction(&self) -> &Eviction {
        &self.eviction
    }

    /// Makes this shard push the writes of the log and the roster even if `Config::eager` is off. A server always calls
    /// this. The simulator leaves those writes to rounds, to show that correctness does not depend on any push.
    pub(crate) fn always_push_internal_writes(&mut self) {
        self.gossip.always_push_internal_writes();
    }

    /// Starts a round at once, which sends one peer the writes that it lacks. A node that is about to stop or leave
    /// calls this instead of waiting for the next round. Does nothing if eager pushes are on, or if a delta is already
    /// being sent.
    pub(crate) fn push_round_now(&mut self, now: Time, output: &mut Output) {
        // `is_open_to` means that the link carries writes in both directions.
        let peer = self.peers().find(|peer| self.is_open_to(*peer));
        let (deltas_being_sent, _) = self.exchanges();
        if let Some(peer) = peer.filter(|_| !self.config().eager && deltas_being_sent == 0) {
            self.state.set_now(now);
            self.gossip.open_round_with_strategy(
                Strategy::Push,
                &mut self.state,
                now,
                peer,
                output,
            );
        }
    }

    /// Returns an upper bound on how many of this replica's writes a peer lacks, based on past rounds. It includes the
    /// writes of all origins.
    pub(crate) fn lag_max(&self, peer: NodeId) -> u64 {
        self.gossip.lag_max(&self.state, peer)
    }

    /// Makes writes spread as an experiment prescribes, for example along a graph.
    pub(crate) fn use_overlay(&mut self, overlay: Overlay) {
        self.gossip.use_overlay(overlay);
    }

    /// Makes this shard send large values through the node's `transfers`, as [`Output::packets`].
    pub(crate) fn use_transfers(&mut self, transfers: &Transfers) {
        *self.state.transfers_mut() = ShardTransfers::new(transfers, self.config().shard);
    }

    /// Tells peers that the batches of calls which they have routed to this replica are still waiting here, so that
    /// those do not time out. Each batch is given by its sender and id.
    pub(crate) fn report_pending(
        &mut self,
        now: Time,
        batches: impl Iterator<Item = (NodeId, u64)>,
        output: &mut Output,
    ) {
        self.state.transfers_mut().report_pending(now, batches);
        self.state.transfers_mut().drain_packets(&mut output.packets);
    }

    /// Says that the tasks submitted from now on come from another client. Strong mode keeps the order of one client's
    /// tasks, but may let the next client's overtake them.
    pub(crate) fn begin_next_client(&mut self) {
        self.strong.end_run();
    }

    /// Starts a simulated node with working links to all of the sorted `ids`, without any handshakes. All those
    /// replicas must be empty and keep no roster.
    #[cfg(feature = "cli")]
    pub(crate) fn assume_links(
        &mut self,
        ids: std::sync::Arc<Vec<NodeId>>,
        round_trip: std::time::Duration,
    ) {
        self.gossip.assume_links(&mut self.state, ids, round_trip);
    }

    /// Returns the live peers whose round trip, as `current` reports it, differs from the one that this shard has
    /// recorded. Each comes with the new value.
    pub(crate) fn changed_round_trips(
        &self,
        current: impl Fn(NodeId) -> Option<std::time::Duration>,
    ) -> Vec<(NodeId, std::time::Duration)> {
        let recorded_round_trip = |peer| self.gossip.peers().live(peer).map(|it| it.round_trip);
        self.peers()
            .filter_map(|peer| Some((peer, current(peer)?)))
            .filter(|(peer, round_trip)| recorded_round_trip(*peer) != Some(*round_trip))
            .collect()
    }

    /// Sets the members that must give up their votes, as the placement table says. Strong mode is polled if they have
    /// changed.
    pub(crate) fn set_abstaining(
        &mut self,
        now: Time,
        members: BTreeSet<NodeId>,
        output: &mut Output,
    ) {
        if self.roster.abstaining != members {
            self.roster.abstaining = members;
            self.run_strong(now, StrongInput::PollSoon, output);
        }
    }

    /// The numbers of the incarnations under which this replica has written, the current one last. An incarnation and
    /// the node's id together determine an origin.
    pub(crate) fn incarnations(&self) -> Vec<u64> {
        [self.roster.ended_incarnations(), &[self.config().incarnation]].concat()
    }

    /// Takes over the `incarnations` of a replica of this shard that this node had earlier, and has deleted. The writes
    /// of that replica are then still attributed to this node.
    pub(crate) fn inherit_incarnations(&mut self, ended_incarnations: Vec<u64>) {
        self.roster.record_ended(&self.state, ended_incarnations);
    }

    pub(crate) fn set_now(&mut self, now: Time) {
        self.state.set_now(now);
    }

    /// Makes the store keep a record of each write that loses a conflict, for [`Output::losses`].
    pub(crate) fn enable_loss_records(&mut self) {
        self.state.store_mut().enable_loss_records();
    }

    /// Adopts a wire level that was decided outside this shard.
    pub(crate) fn raise_wire_level(&mut self, level: u8) {
        self.state.raise_level(level);
    }

    /// Once this member serves again after it had late writes (`strong::late`), takes the last dot of each origin of
    /// those writes. The node then routes its clients only to replicas that have these dots, so that they read their
    /// own writes.
    pub(crate) fn take_resumed_late_dots(&mut self) -> Vec<Dot> {
        self.strong.take_resumed_late_dots()
    }
}

/// For tests that inspect or damage a replica.
#[cfg(test)]
impl Shard {
    pub(crate) fn state_mut(&mut self) -> &mut Replicated {
        &mut self.state
    }

    pub(crate) fn roster_mut(&mut self) -> &mut Roster {
        &mut self.roster
    }

    pub(crate) fn backlog_mut(&mut self) -> &mut super::Backlog {
        &mut self.backlog
    }

    pub(crate) fn strong_mut(&mut self) -> &mut super::Strong {
        &mut self.strong
    }

    pub(crate) fn strong(&self) -> &super::Strong {
        &self.strong
    }

    pub(crate) fn expiry(&self) -> &super::Expiry {
        &self.expiry
    }
}
