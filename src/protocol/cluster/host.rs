//! Applies placement table changes, link changes and routed messages to the replicas and routes of one node.
//!
//! The server and the simulator each implement [`Host`], which only gives access to replicas, routes and links. The
//! functions here decide what happens to them, and in which order.
//!
//! A node compares its replicas with the placement table periodically, in a *pass* (see `agent`). During a pass each
//! replica may edit the `Draft`, a copy of the table that the node proposes afterwards.

use super::outbound::CallWaiter;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::agent::{Draft, Pass};
use super::message::{Decline, Message};
use super::replica::{Event, ReplicaDisposition};
use super::route::{Route, RouteOutput};
use super::table::{StoredTable, Table};
use crate::protocol::model::id::{NodeId, ShardId};

use crate::protocol::model::time::Time;

/// A node's data replicas, routes and links.
pub(crate) trait Host {
    fn now(&self) -> Time;

    /// The shards of which the node has a replica.
    fn replica_shards(&self) -> BTreeSet<ShardId>;

    /// Starts an empty replica. If that fails, the next pass calls this again.
    fn create(&mut self, shard: ShardId);

    /// Lets a replica act on the table and edit `draft`, by
    /// [`ReplicaAgent::reconcile`](super::replica::ReplicaAgent::reconcile). Returns whether to keep or delete the
    /// replica, or `None` if another thread has locked it.
    fn reconcile(&mut self, shard: ShardId, draft: &mut Draft) -> Option<ReplicaDisposition>;

    fn delete(&mut self, shard: ShardId);

    /// Passes an event to a replica. Returns the event if the node has no such replica.
    fn deliver(&mut self, shard: ShardId, event: Event) -> Option<Event>;

    /// Makes `stored` the table by which the node routes requests, and calls [`update_routes`].
    fn publish(&mut self, stored: Arc<StoredTable>);

    /// The shards to which the node has a route.
    fn routed(&self) -> Vec<ShardId>;

    /// Calls `change` on a shard's route. Then sends the messages and delivers the outcomes that `change` has put into
    /// the `RouteOutput`.
    fn with_route(
        &mut self,
        shard: ShardId,
        change: impl FnOnce(&mut Route<CallWaiter>, &mut RouteOutput<CallWaiter>),
    );

    /// Sends a message, which may be for this node.
    fn send(&mut self, to: NodeId, shard: ShardId, message: Message);

    /// Asks for the next pass as soon as possible.
    fn request_pass(&mut self);
}

/// Performs the main part of a pass: creates the replicas that the table assigns to this node, reconciles each replica,
/// and deletes those that ask for it. Returns the draft with the replicas' edits.
pub(crate) fn follow_table(host: &mut impl Host, pass: Pass) -> Draft {
    let Pass { shards_to_create, changed_table, mut draft } = pass;
    for shard in &shards_to_create - &host.replica_shards() {
        host.create(shard);
    }
    for shard in host.replica_shards() {
        let Some(disposition) = host.reconcile(shard, &mut draft) else { continue };
        let now = host.now();
        // `reconcile` has left this replica's state in the draft. Pass it to the shard's route, unless the replica is
        // about to be deleted.
        let own_replica =
            draft.own_replica.take().filter(|_| disposition == ReplicaDisposition::Keep);
        host.with_route(shard, |route, _| route.update_own_replica(now, own_replica));
        if disposition == ReplicaDisposition::Delete {
            host.delete(shard);
        }
    }
    // The routes give tickets to the strong writes that they forward.
    if let Some(incarnation) = draft.ticket_incarnation() {
        for shard in host.routed() {
            host.with_route(shard, |route, _| route.enable_tickets(incarnation));
        }
    }
    // Publish a changed table last. Otherwise a route could follow it to this node's replica before that replica has
    // acted on the change, and the replica would decline the request.
    if let Some(stored) = changed_table {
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
    for shard in host.replica_shards() {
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

/// Runs the routes' timers, which retry requests, send them to a further replica (*hedge*), or time them out. Returns
/// whether to call this again soon, because a request has no replica yet or is about to be hedged.
pub(crate) fn tick_routes(host: &mut impl Host) -> bool {
    let (now, mut needs_early_tick) = (host.now(), false);
    for shard in host.routed() {
        host.with_route(shard, |route, out| {
            route.tick(now, out);
            needs_early_tick |= route.needs_early_tick();
        });
    }
    needs_early_tick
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
