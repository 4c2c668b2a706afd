//! The liveness check: which requests must get a real answer, and which mode switches must finish.
//!
//! Each simulated node is at a numbered *location*, and reaches only the nodes at the same location. The servers stay
//! at the location called the *office*, while laptops leave and return. `locations` is indexed by node.
//!
//! A request is *owed* an answer if its node is in the office and has links to a majority of the request's shard there,
//! for as long as the node and a majority stay. The check fails if such a request is refused, has an unknown outcome or
//! waits too long. A refusal because the command needs strong mode counts as an answer.
//!
//! The check uses the simulator's own view of locations and links. From the nodes it takes only the mode, the voters
//! and which nodes serve each shard, never their opinion of which peers are up.

use std::collections::BTreeMap;
use std::time::Duration;

use super::lan::OFFICE;
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::wire::outcome::Token;
use crate::sim::requests::ClientReply;
use crate::sim::world::{World, index_of};

/// The longest wait for an answer: several failures in a row may each take a second to detect.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A new link is usable after this many round trips, in which its ends exchange handshakes and the placement table.
const OPENING_ROUND_TRIPS: u32 = 5;

/// The liveness checker.
#[derive(Default)]
pub(super) struct Progress {
    /// The requests that are owed an answer and still wait for it.
    owed_requests: BTreeMap<Token, OwedRequest>,
    /// The time from which a link is usable, by node, peer and the number of their connection.
    usable_at: BTreeMap<(usize, usize, u32), Time>,
    /// The time by which all nodes have detected the loss of the last node that left or stopped.
    loss_detected_at: Time,
    /// How many answers were owed and came.
    pub(super) answered_count: usize,
}

struct OwedRequest {
    node: usize,
    key: String,
    sent_at: Time,
    /// Whether the request's node may route it to a replica without a ticket. It cannot be sent again then, because it
    /// might be applied twice. So its outcome is unknown if that replica is lost.
    lacks_ticket: bool,
}

/// A request that was owed an answer and got none.
pub(super) struct UnservedRequest {
    pub(super) key: String,
    pub(super) what: String,
}

impl Progress {
    /// Starts to track a request, if it is owed an answer.
    pub(super) fn on_request(
        &mut self,
        world: &World,
        locations: &[u8],
        token: Token,
        node: usize,
        key: &str,
    ) {
        let is_usable = |peer: usize| {
            let usable_at =
                self.usable_at.get(&(node, peer, world.network.connection_number(node, peer)));
            world.network.is_connected(node, peer)
                && usable_at.is_some_and(|usable_at| *usable_at <= world.now())
        };
        let is_linked =
            |other: usize| locations[other] == OFFICE && (other == node || is_usable(other));
        if is_linked(node) && has_majority(world, world.shard_of(key), is_linked) {
            // A routed write has a ticket only in strong mode. A returning laptop may have missed a switch, and believe
            // in a mode that has ended. So also check the mode at node 0, which is a server and never leaves.
            let is_strong =
                [node, 0].iter().all(|it| world.settled_mode(*it) == Some(Mode::Strong));
            let lacks_ticket = world.plan.layout.is_some() && !is_strong;
            self.owed_requests.insert(
                token,
                OwedRequest { node, key: key.to_owned(), sent_at: world.now(), lacks_ticket },
            );
        }
    }

    /// Records that a node has learned of a new link.
    pub(super) fn on_link_up(&mut self, world: &World, node: usize, peer: usize) {
        let usable_at = world.now() + world.network.round_trip(node, peer) * OPENING_ROUND_TRIPS;
        self.usable_at.insert((node, peer, world.network.connection_number(node, peer)), usable_at);
    }

    /// Records that a node has left its location or has stopped. Requests that depended on it are no longer owed an
    /// answer.
    pub(super) fn on_node_lost(&mut self, world: &World, locations: &[u8], node: usize) {
        // The simulator adds a jitter of up to an eighth to the detection time.
        self.loss_detected_at = world.now() + world.plan().detection * 9 / 8;
        let stays = |other: usize| other != node && locations[other] == OFFICE;
        self.owed_requests.retain(|_, request| {
            stays(request.node) && has_majority(world, world.shard_of(&request.key), stays)
        });
    }

    /// Stops tracking a request. Returns `Some` if the request was owed an answer, but was refused or has an unknown
    /// outcome. An unknown outcome is allowed for a request without a ticket that may have been routed to a lost node.
    pub(super) fn on_reply(
        &mut self,
        now: Time,
        token: Token,
        outcome: &ClientReply,
    ) -> Option<UnservedRequest> {
        let owed = self.owed_requests.remove(&token)?;
        match outcome {
            ClientReply::Answer(..) | ClientReply::NeedsStrong => self.answered_count += 1,
            ClientReply::Unknown if owed.lacks_ticket && owed.sent_at <= self.loss_detected_at => {}
            _ => return Some(owed.unserved(now, &outcome.to_string())),
        }
        None
    }

    /// Returns the oldest request that is owed an answer, if it has waited for longer than `WAIT_MAX`.
    pub(super) fn overdue(&self, now: Time) -> Option<UnservedRequest> {
        let oldest =
            self.owed_requests.values().next().filter(|it| now.since(it.sent_at) > WAIT_MAX)?;
        Some(oldest.unserved(now, "no reply"))
    }
}

impl OwedRequest {
    fn unserved(&self, now: Time, reply: &str) -> UnservedRequest {
        let (node, wait) = (self.node, now.since(self.sent_at));
        let what =
            format!("node {node} reaches a majority, but its client has {reply} after {wait:.1?}");
        UnservedRequest { key: self.key.clone(), what }
    }
}

/// Whether a mode switch must be able to finish, because the office has a majority of every shard.
pub(super) fn can_switch(world: &World, locations: &[u8]) -> bool {
    let mut shards = world.data_replicas().map(|(_, id, _)| id).chain([CONTROL]);
    shards.all(|id| has_majority(world, id, |node| locations[node] == OFFICE))
}

/// Whether the present nodes are a majority of the nodes that serve a shard, and in strong mode also of its voters.
/// Nodes may disagree on these sets, so this checks the sets as each present node knows them. During a change of
/// voters, the former voters still decide the slots up to the change, so a majority of them must be present too.
fn has_majority(world: &World, shard: ShardId, is_present: impl Fn(usize) -> bool) -> bool {
    let is_majority_present = |members: Vec<NodeId>| {
        members.is_empty()
            || 2 * members.iter().filter(|it| is_present(index_of(**it))).count() > members.len()
    };
    world.hosts().filter(|(node, _)| is_present(*node)).all(|(_, host)| {
        let status = host.shard(shard).map(|it| it.strong_status());
        let voters = status.iter().filter(|it| it.mode == Mode::Strong).flat_map(|it| &it.voters);
        let serving_nodes = match host.stored_table().table.placement(shard) {
            Some(placement) => placement.serving().collect(),
            None => (0..world.plan.initial_members).map(|node| world.id(node)).collect(),
        };
        let is_strong = status.as_ref().is_some_and(|it| it.mode == Mode::Strong);
        let deciding_voter_sets =
            host.shard(shard).filter(|_| is_strong).map(|it| it.deciding_voters());
        is_majority_present(serving_nodes)
            && is_majority_present(voters.map(|it| it.node).collect())
            && deciding_voter_sets.into_iter().flatten().all(is_majority_present)
    })
}
