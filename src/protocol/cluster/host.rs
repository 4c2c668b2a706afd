//! Applies placement table changes, link changes and routed messages to the replicas and routes of one node.
//!
//! The server and the simulator each implement [`Host`], which only gives access to replicas, routes and links. The
//! functions here decide what happens to them, and in which order. A *pass* is one periodic reconciliation with the
//! table (see `agent`).

use super::outbound::CallWaiter;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::agent::{Draft, Pass};
use super::message::{Decline, Message};
use super::replica::{Event, ReplicaDisposition};
use super::route::{Route, Routed};
use super::table::{StoredTable, Table};
use crate::protocol::model::id::{NodeId, ShardId};

use crate::protocol::model::time::Time;

/// A node's data replicas, routes and links.
pub(crate) trait Host {
    fn now(&self) -> Time;

    /// The shards of which the node has a replica.
    fn held(&self) -> BTreeSet<ShardId>;

    /// Starts an empty replica. If that fails, the next pass asks again.
    fn create(&mut self, shard: ShardId);

    /// Runs [`ReplicaAgent::reconcile`](super::replica::ReplicaAgent::reconcile). Returns `None` if the replica is
    /// busy.
    fn reconcile(&mut self, shard: ShardId, draft: &mut Draft) -> Option<ReplicaDisposition>;

    fn delete(&mut self, shard: ShardId);

    /// Passes an event to a replica. Returns the event if the node has no such replica.
    fn deliver(&mut self, shard: ShardId, event: Event) -> Option<Event>;

    /// Stores a new table as the one that routes follow, and calls [`update_routes`].
    fn publish(&mut self, stored: Arc<StoredTable>);

    /// The shards to which the node has a route.
    fn routed(&self) -> Vec<ShardId>;

    /// Calls `change` on a shard's route, and then carries out the route's output.
    fn with_route(
        &mut self,
        shard: ShardId,
        change: impl FnOnce(&mut Route<CallWaiter>, &mut Routed<CallWaiter>),
    );

    /// Sends a message, which may be for this node.
    fn send(&mut self, to: NodeId, shard: ShardId, message: Message);

    /// Asks for the next pass as soon as possible.
    fn request_pass(&mut self);
}

/// Creates, reconciles and deletes replicas according to the table. Returns the draft with the replicas' edits.
pub(crate) fn follow_table(host: &mut impl Host, pass: Pass) -> Draft {
    let Pass { shards_to_create, changed, mut draft } = pass;
    for shard in &shards_to_create - &host.held() {
        host.create(shard);
    }
    for shard in host.held() {
        let Some(disposition) = host.reconcile(shard, &mut draft) else { continue };
        let now = host.now();
        let own_replica =
            draft.own_replica.take().filter(|_| disposition == ReplicaDisposition::Keep);
        host.with_route(shard, |route, _| route.update_own_replica(now, own_replica));
        if disposition == ReplicaDisposition::Delete {
            host.delete(shard);
        }
    }
    if let Some((incarnation, level)) = draft.tickets() {
        for shard in host.routed() {
            host.with_route(shard, |route, _| route.use_tickets(incarnation, level));
        }
    }
    // Publish only after the replicas are reconciled, so that a local replica does not decline a request routed by the
    // new table.
    if let Some(stored) = changed {
        host.publish(stored);
    }
    draft
}

/// Notifies replicas and routes that the link to `peer` has gone up or down. `links` has the round trip of each link
/// that is up, and must already reflect the change.
pub(crate) fn on_link_change(
    host: &mut impl Host,
    table: &Table,
    links: &BTreeMap<NodeId, Duration>,
    peer: NodeId,
) {
    let (now, round_trip) = (host.now(), links.get(&peer));
    for shard in host.held() {
        host.deliver(
            shard,
            round_trip.map_or(Event::LinkDown(peer), |it| Event::LinkUp(peer, *it)),
        );
    }
    update_routes(host, table, links);
    if round_trip.is_none() {
        for shard in host.routed() {
            host.with_route(shard, |route, out| route.on_link_down(now, peer, out));
        }
    }
}

/// Updates all routes after a change of the table or of the links.
pub(crate) fn update_routes(
    host: &mut impl Host,
    table: &Table,
    links: &BTreeMap<NodeId, Duration>,
) {
    let now = host.now();
    for shard in host.routed() {
        host.with_route(shard, |route, out| {
            route.update(now, table.placement(shard), |node| links.contains_key(&node), out);
        });
    }
}

/// Retries, hedges and times out requests. Returns whether any request is still waiting for a replica or is about to be
/// hedged.
pub(crate) fn tick_routes(host: &mut impl Host) -> bool {
    let (now, mut is_searching) = (host.now(), false);
    for shard in host.routed() {
        host.with_route(shard, |route, out| {
            route.tick(now, out);
            is_searching |= route.is_searching();
        });
    }
    is_searching
}

/// Passes a message to the route or the replica that it is for.
pub(crate) fn receive(host: &mut impl Host, from: NodeId, shard: ShardId, message: Message) {
    let now = host.now();
    match message {
        Message::Replies { batch, replies } => {
            host.with_route(shard, |route, out| route.on_replies(now, from, batch, replies, out));
        }
        Message::Declined { batch, why } => {
            host.with_route(shard, |route, out| route.on_declined(now, from, batch, why, out));
            host.request_pass();
        }
        message => {
            let undelivered = host.deliver(shard, Event::Message(from, message));
            // This node has no such replica. Decline the batch, so that its sender tries another node.
            if let Some(Event::Message(_, Message::Batch(batch))) = undelivered {
                host.send(from, shard, Message::Declined { batch: batch.id, why: Decline::Moved });
            }
        }
    }
}
