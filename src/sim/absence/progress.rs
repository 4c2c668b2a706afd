//! The liveness check: which requests must get a real answer, and which mode switches must finish.
//!
//! A request is *owed* an answer if its node is in the office (the servers' side of the network) and has links to a
//! majority of its shard, and both stay there. A refusal (other than for needing strong mode), an unknown outcome or a
//! long silence then fails the check. The check uses the simulator's own view of places and links. From the nodes it
//! takes only the mode, the voters and the holders of each shard, never their opinion of which peers are up.

use std::collections::BTreeMap;
use std::time::Duration;

use super::lan::OFFICE;
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::operation::Mode;
use crate::protocol::time::Time;
use crate::protocol::wire::outcome::Token;
use crate::sim::requests::ClientReply;
use crate::sim::world::{World, number_of};

/// The longest wait for an answer: several failures in a row may each take a second to detect.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A new link is usable after this many round trips, in which its ends exchange handshakes and the placement table.
const OPENING_ROUND_TRIPS: u32 = 5;

/// The liveness checker.
#[derive(Default)]
pub(super) struct Progress {
    owed: BTreeMap<Token, OwedRequest>,
    /// The time from which a link is usable, by node, peer and connection.
    usable_at: BTreeMap<(usize, usize, u32), Time>,
    /// The time by which all nodes have detected the loss of the last node that left or stopped.
    loss_detected_at: Time,
    /// How many answers were owed and came.
    pub(super) answered: usize,
}

struct OwedRequest {
    node: usize,
    key: String,
    sent_at: Time,
    /// Whether the request may be routed without a ticket. It then cannot be sent again, so the loss of its replica
    /// leaves the outcome unknown.
    lacks_ticket: bool,
}

/// A request that was owed an answer and got none.
pub(super) struct Unserved {
    pub(super) key: String,
    pub(super) what: String,
}

impl Progress {
    /// Starts to track a request, if it is owed an answer.
    pub(super) fn on_request(
        &mut self,
        world: &World,
        places: &[u8],
        token: Token,
        node: usize,
        key: &str,
    ) {
        let is_usable = |peer: usize| {
            let usable_at = self.usable_at.get(&(node, peer, world.network.connection(node, peer)));
            world.network.is_connected(node, peer)
                && usable_at.is_some_and(|usable_at| *usable_at <= world.now())
        };
        let is_linked =
            |other: usize| places[other] == OFFICE && (other == node || is_usable(other));
        if is_linked(node) && has_majority(world, world.shard_of(key), is_linked) {
            // A routed write has a ticket only in strong mode. A returning node may have missed a switch, so ask node
            // 0, a server, too.
            let is_strong =
                [node, 0].iter().all(|it| world.settled_mode(*it) == Some(Mode::Strong));
            let lacks_ticket = world.setup.layout.is_some() && !is_strong;
            self.owed.insert(
                token,
                OwedRequest { node, key: key.to_owned(), sent_at: world.now(), lacks_ticket },
            );
        }
    }

    /// Records that a node has learned of a new link.
    pub(super) fn on_link_up(&mut self, world: &World, node: usize, peer: usize) {
        let usable_at = world.now() + world.network.round_trip(node, peer) * OPENING_ROUND_TRIPS;
        self.usable_at.insert((node, peer, world.network.connection(node, peer)), usable_at);
    }

    /// Records that a node has left its place or has stopped. Requests that depended on it are no longer owed an
    /// answer.
    pub(super) fn on_node_lost(&mut self, world: &World, places: &[u8], node: usize) {
        // The simulator adds a jitter of up to an eighth to the detection time.
        self.loss_detected_at = world.now() + world.plan().detection * 9 / 8;
        let stays = |other: usize| other != node && places[other] == OFFICE;
        self.owed.retain(|_, request| {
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
    ) -> Option<Unserved> {
        let owed = self.owed.remove(&token)?;
        match outcome {
            ClientReply::Answer(..) | ClientReply::NeedsStrong => self.answered += 1,
            ClientReply::Unknown if owed.lacks_ticket && owed.sent_at <= self.loss_detected_at => {}
            _ => return Some(owed.unserved(now, &outcome.to_string())),
        }
        None
    }

    /// Returns the oldest request that is owed an answer, if it has waited for longer than `WAIT_MAX`.
    pub(super) fn overdue(&self, now: Time) -> Option<Unserved> {
        let oldest = self.owed.values().next().filter(|it| now.since(it.sent_at) > WAIT_MAX)?;
        Some(oldest.unserved(now, "no reply"))
    }
}

impl OwedRequest {
    fn unserved(&self, now: Time, reply: &str) -> Unserved {
        let (node, wait) = (self.node, now.since(self.sent_at));
        let what =
            format!("node {node} reaches a majority, but its client has {reply} after {wait:.1?}");
        Unserved { key: self.key.clone(), what }
    }
}

/// Whether the office has a majority of every shard.
pub(super) fn can_switch(world: &World, places: &[u8]) -> bool {
    let mut shards = world.replicas().map(|(_, id, _)| id).chain([CONTROL]);
    shards.all(|id| has_majority(world, id, |node| places[node] == OFFICE))
}

/// Whether the present nodes are a majority of a shard's holders, and in strong mode of its voters. Nodes may disagree
/// on these sets, so this must hold for the sets that each present node has. During a voter change, the former voters
/// still decide the slots up to the change, so they need a majority too.
fn has_majority(world: &World, shard: ShardId, is_present: impl Fn(usize) -> bool) -> bool {
    let is_majority_present = |members: Vec<NodeId>| {
        members.is_empty()
            || 2 * members.iter().filter(|it| is_present(number_of(**it))).count() > members.len()
    };
    world.hosts().filter(|(node, _)| is_present(*node)).all(|(_, host)| {
        let status = host.shard(shard).map(|it| it.strong_status());
        let voters = status.iter().filter(|it| it.mode == Mode::Strong).flat_map(|it| &it.voters);
        let holders = match host.stored().table.placement(shard) {
            Some(placement) => placement.serving().collect(),
            None => (0..world.setup.initial_members).map(|node| world.id(node)).collect(),
        };
        let is_strong = status.as_ref().is_some_and(|it| it.mode == Mode::Strong);
        let deciding_voter_sets =
            host.shard(shard).filter(|_| is_strong).map(|it| it.deciding_voters());
        is_majority_present(holders)
            && is_majority_present(voters.map(|it| it.node).collect())
            && deciding_voter_sets.into_iter().flatten().all(is_majority_present)
    })
}
