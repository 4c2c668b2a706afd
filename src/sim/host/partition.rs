//! The parts of a simulated node that only a partitioned cluster has: data replicas and routes.
//!
//! `protocol::cluster::host` decides what happens to them, with the same code as in the server. It reaches them through
//! the trait `host::Host`, which is implemented at the end of this file. The plain `Host` is the simulated node, and a
//! `HostContext` is that node while it handles one input.
//!
//! A *pass* is one reconciliation of the node with the placement table. The node creates and deletes replicas as the
//! table says. Its replicas may also edit a *draft* of the table, for example to advance a move, and the node then
//! proposes that draft to the control shard.
//!
//! The `Defect` branches inject bugs, to test the checkers.

use crate::protocol::cluster::split::{self, Split};
use crate::protocol::command::task::Task;
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::sim::plan::id_of;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{Deferred, Host, HostContext};
use crate::protocol::cluster::agent::{Draft, NodeAgent, PASS_INTERVAL_MIN};
use crate::protocol::cluster::host::{self, Host as _};
use crate::protocol::cluster::layout::{CONTROL, Layout};
use crate::protocol::cluster::message::{Message, Outgoing};
use crate::protocol::cluster::outbound::{CallWaiter, Outbound};
use crate::protocol::cluster::replica::{Event, ReplicaDisposition};
use crate::protocol::cluster::route::{Route, RouteOutput};
use crate::protocol::cluster::table::{Proposal, StoredTable, Table};
use crate::protocol::cluster::template::Template;
use crate::protocol::command::operation::Moment;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::strong::event::Submission;
use crate::protocol::wire::boundary::Input;
use crate::sim::defect::Defect;

/// A node's placement and routing state.
pub(super) struct Partition {
    layout: Layout,
    /// The settings from which data replicas are started.
    pub(super) template: Template,
    /// Decides what each pass does.
    agent: NodeAgent,
    /// When the next pass is due.
    pub(super) next_pass_at: Option<Time>,
    last_pass_at: Time,
    /// The agent's proposed change of the table that has no outcome yet, with the token of that outcome.
    proposal: Option<(Token, Proposal)>,
    last_proposal_token: u64,
    /// The placement table that the routes follow, as it was read from the control shard.
    stored_table: Arc<StoredTable>,
    /// The peers that have a link, with their round trips.
    pub(super) links: BTreeMap<NodeId, Duration>,
    /// A shard's route is created at its first use, which keeps large clusters small in memory.
    routes: BTreeMap<ShardId, Route<CallWaiter>>,
    /// This node's incarnation number as of the last pass, which a route needs to give tickets to forwarded writes. A
    /// pass updates only the routes that exist, so it is kept here for routes that are created later.
    ticket_incarnation: Option<u64>,
}

/// A placement event for the checkers: a node has adopted a table or deleted a replica.
pub(in crate::sim) enum PlacementReport {
    Table(Arc<StoredTable>),
    Deleted(Box<Shard>),
}

impl Host {
    /// Returns the placement table that this node follows. It is empty in an unpartitioned cluster.
    pub(in crate::sim) fn stored_table(&self) -> Arc<StoredTable> {
        self.partition
            .as_ref()
            .map(|partition| Arc::clone(&partition.stored_table))
            .unwrap_or_default()
    }

    pub(in crate::sim) fn is_linked(&self, peer: NodeId) -> bool {
        self.partition.as_ref().is_some_and(|partition| partition.links.contains_key(&peer))
    }
}

impl HostContext<'_> {
    /// Tries once to commit an operator's edit of the placement table, by compare-and-set. The outcome is ignored.
    pub(in crate::sim) fn edit(&mut self, edit_table: impl FnOnce(&mut Table)) {
        let Some(stored) = self.host.shard(CONTROL).and_then(StoredTable::read) else { return };
        let mut draft = stored.table.clone();
        edit_table(&mut draft);
        if draft != stored.table && !self.plan.has_defect(Defect::DropsEdits) {
            self.propose(&stored.propose(draft));
        }
    }

    /// Handles an encoded message of `protocol::cluster` from another node.
    pub(in crate::sim) fn receive_routed(&mut self, from: usize, frame: &[u8]) {
        if let Some(trace) = &mut self.host.trace {
            trace.record_received_frame(self.now, id_of(from), frame);
        }
        let decoded = Message::decode(frame).and_then(Result::ok);
        let (shard, message) = decoded.expect("what was encoded can be decoded");
        host::receive(self, id_of(from), shard, message);
    }

    pub(super) fn new_partition(&mut self, layout: Layout) -> Partition {
        let (node_id, seed) = (id_of(self.host.node_index), self.host.rng.u64(..));
        Partition {
            layout,
            template: Template::new(
                layout,
                self.launch_parameters(),
                self.plan.clock,
                self.supported_levels(),
            ),
            agent: NodeAgent::new(node_id, layout, self.plan.consistency_flag, seed),
            next_pass_at: Some(self.now),
            last_pass_at: self.now,
            proposal: None,
            last_proposal_token: 0,
            stored_table: Arc::default(),
            links: BTreeMap::new(),
            routes: BTreeMap::new(),
            ticket_incarnation: None,
        }
    }

    /// Runs one pass, and schedules the next. A test may set a `fixed_table`, and the node then has no control shard.
    /// Otherwise the last replica in the list is that of the control shard.
    pub(super) fn reconcile_pass(&mut self) {
        let (now, plan) = (self.now, self.plan);
        let Host { partition: Some(partition), replicas, .. } = &mut *self.host else { return };
        let current_pass = match (&plan.fixed_table, replicas.last()) {
            (Some(stored), _) => partition.agent.begin_pass_with_table(now, Arc::clone(stored)),
            (None, Some(control)) => partition.agent.begin_pass(now, &control.shard),
            (None, None) => return,
        };
        let draft = host::follow_table(self, current_pass);
        self.partition().ticket_incarnation = draft.ticket_incarnation();
        let (replica_shards, has_control_shard) =
            (self.replica_shards(), plan.fixed_table.is_none());
        if has_control_shard
            && let Some(proposal) = self.partition().agent.propose(now, draft, &replica_shards)
        {
            let token = self.propose(&proposal);
            self.partition().proposal = Some((token, proposal));
        }
        let has_waiting_requests = host::tick_routes(self);
        let partition = self.partition();
        let next_pass_at = now + partition.agent.pass_interval(has_waiting_requests);
        partition.last_pass_at = now;
        // A fixed table never changes, so further passes are needed only while requests wait for a replica.
        partition.next_pass_at =
            (has_control_shard || has_waiting_requests).then_some(next_pass_at);
    }

    /// Handles the control shard's outcome for the agent's proposal. Ignores the outcome of any other proposal.
    pub(super) fn on_proposal_outcome(&mut self, token: Token, outcome: &Outcome) {
        let (now, partition) = (self.now, self.partition());
        let Some((_, proposal)) =
            partition.proposal.take_if(|(pending_token, _)| *pending_token == token)
        else {
            return;
        };
        let is_committed = Proposal::is_committed(outcome);
        partition.agent.on_proposal_result(now, &proposal, is_committed);
        if is_committed {
            self.request_pass();
        }
    }

    /// Tells the data replicas and routes that a link has come up with this round trip, or has gone down (`None`).
    pub(super) fn apply_link_change(&mut self, peer: NodeId, round_trip: Option<Duration>) {
        let partition = self.partition();
        partition.links.remove(&peer);
        partition.links.extend(round_trip.map(|round_trip| (peer, round_trip)));
        let (stored, links) = (Arc::clone(&partition.stored_table), partition.links.clone());
        host::on_link_change(self, &stored.table, &links, peer);
    }

    /// Executes a task directly at the node's own replica, if `may_bypass_route` and that replica allow it. Otherwise
    /// adds the task to `outbound`, for `send_batches`. `may_bypass_route` must be false while the client has earlier
    /// tasks in flight, which this one could overtake.
    ///
    /// Returns whether the task's reply comes later.
    pub(super) fn execute_or_route(
        &mut self,
        token: Token,
        task: &Task<'_>,
        may_bypass_route: bool,
        outbound: &mut Outbound,
    ) -> bool {
        let (seed, accepts_stale) =
            (self.host.rng.u64(..), self.plan.has_defect(Defect::ReadsLocally));
        let parts = split::split(self.partition().layout, task, seed);
        if may_bypass_route
            && let Split::One(shard) = parts
            && self.execute_directly(shard, token, task, seed)
        {
            return false;
        }
        // `outbound` has only one client's tasks, so any client number will do. The closure could execute parts of a
        // multi-shard task at this node. It returns `None`, so every part goes through its shard's route.
        let client = 0;
        if let Some(refusal) =
            outbound.add(client, accepts_stale, token, (task, parts), |_, _| None)
        {
            // The task failed before it reached any shard. Journal position 0 is always durable, so the reply waits for
            // no sync.
            self.queue_outcome(0, CONTROL, token, refusal);
        }
        true
    }

    /// Hands each shard's batch of tasks to that shard's route.
    pub(super) fn send_batches(&mut self, outbound: Outbound) {
        let now = self.now;
        for (shard, calls) in outbound.into_batches() {
            self.with_route(shard, |route, out| route.submit(now, calls, out));
        }
    }

    /// Passes a message of `protocol::cluster` on: directly if it is for this node, and otherwise to the simulated
    /// network.
    pub(super) fn send_routed(&mut self, shard: ShardId, outgoing: Outgoing) {
        if outgoing.to == id_of(self.host.node_index) {
            host::receive(self, outgoing.to, shard, outgoing.message)
        } else {
            self.effects.routed_messages.push((shard, outgoing))
        }
    }

    /// Executes a task at the node's own replica, without the route, under the same conditions as the server: both the
    /// route and the replica's agent must allow it. Returns whether it did.
    fn execute_directly(
        &mut self,
        shard: ShardId,
        token: Token,
        task: &Task<'_>,
        seed: u64,
    ) -> bool {
        let (now, layout, mut is_local) = (self.now, self.partition().layout, false);
        self.with_route(shard, |route, _| is_local = route.is_local(now));
        let wall = self.plan.wall(self.host.node_index, now);
        let Some(replica) = self.host.replica(shard).filter(|_| is_local) else { return false };
        let serves_directly = replica
            .with_agent(now, self.plan, |agent, context| agent.serves_directly(context.shard));
        if serves_directly != Some(true) {
            return false;
        }
        let task = split::confine_to_shard(layout, shard, Cow::Borrowed(task));
        let moment = Moment { wall, seed };
        replica.allow_delayed_pushes();
        let outcome =
            replica.shard.submit(now, Submission::new(token, &task, moment), &mut replica.output);
        let written = outcome.as_ref().and_then(Outcome::last_write);
        // Put an immediate outcome with the queued ones, so that `process_output` delivers both kinds.
        replica.output.outcomes.extend(outcome.map(|outcome| (token, outcome)));
        if let Some(written) = written {
            self.with_route(shard, |route, _| route.record_direct_write(now, written));
        }
        self.process_output(shard);
        true
    }

    fn partition(&mut self) -> &mut Partition {
        self.host.partition.as_mut().expect("only a host with a layout gets here")
    }

    /// Submits a compare-and-set of the placement table to the control shard. Returns the token of its outcome.
    fn propose(&mut self, proposal: &Proposal) -> Token {
        self.partition().last_proposal_token += 1;
        let (token, task) =
            (Token(self.partition().last_proposal_token), proposal.operation().into());
        let moment = Moment {
            wall: self.plan.wall(self.host.node_index, self.now),
            seed: self.host.rng.u64(..),
        };
        if let Some(control) = self.host.replica(CONTROL) {
            let outcome = control.shard.submit(
                self.now,
                Submission::new(token, &task, moment),
                &mut control.output,
            );
            control.output.outcomes.extend(outcome.map(|outcome| (token, outcome)));
        }
        self.process_output(CONTROL);
        token
    }

    /// Passes an event to a data replica's agent, and carries out the output.
    fn notify_agent(&mut self, shard: ShardId, event: Event) {
        let Some(replica) = self.host.replica(shard) else { return };
        if let Event::Message(_, Message::Batch(_)) = event {
            replica.allow_delayed_pushes();
        }
        replica.with_agent(self.now, self.plan, |agent, context| agent.handle(context, event));
        self.process_output(shard);
    }
}

/// The trait documents these methods. `replica_shards` lists the shards of which the node has a replica, and `routed`
/// those to which it has a route.
impl host::Host for HostContext<'_> {
    fn now(&self) -> Time {
        self.now
    }

    fn replica_shards(&self) -> BTreeSet<ShardId> {
        self.host.data_shards().map(|(shard, _)| shard).collect()
    }

    fn create(&mut self, shard: ShardId) {
        self.start_replica(shard, None);
        self.input(shard, Input::Wake(self.plan.wall(self.host.node_index, self.now)));
    }

    fn reconcile(&mut self, shard: ShardId, draft: &mut Draft) -> Option<ReplicaDisposition> {
        let replica = self.host.replica(shard)?;
        if self.plan.has_defect(Defect::DiscardsOrphans) {
            let count = replica.shard.orphans().count();
            replica.shard.dismiss_orphans(count, &mut replica.output);
        }
        let disposition = replica
            .with_agent(self.now, self.plan, |agent, context| agent.reconcile(context, draft));
        self.process_output(shard);
        disposition.filter(|_| !self.plan.has_defect(Defect::KeepsReplicas))
    }

    fn delete(&mut self, shard: ShardId) {
        let Ok(index) = self.host.replica_index(shard) else { return };
        let (replica, durable) = (self.host.replicas.remove(index), self.disk.durable_end());
        self.disk.delete(shard);
        // Drop the replica's replies and messages that still wait for a sync of the journal.
        self.host.deferred.retain(|(position, owner, _)| *owner != shard || *position <= durable);
        self.effects.placement_reports.push(PlacementReport::Deleted(Box::new(replica.shard)));
    }

    fn deliver(&mut self, shard: ShardId, mut event: Event) -> Option<Event> {
        if self.host.shard(shard).is_none() {
            return Some(event);
        }
        if let Event::Message(from, Message::Batch(batch)) = &mut event {
            if self.plan.has_defect(Defect::IgnoresEarlierWrites) {
                batch.after.clear();
            } else if self.plan.has_defect(Defect::RepeatsBatches) && self.host.rng.u8(..) == 0 {
                self.notify_agent(shard, Event::Message(*from, Message::Batch(batch.clone())));
            }
        }
        self.notify_agent(shard, event);
        None
    }

    fn publish(&mut self, stored: Arc<StoredTable>) {
        self.partition().stored_table = Arc::clone(&stored);
        let links = self.partition().links.clone();
        host::update_routes(self, &stored.table, &links);
        self.effects.placement_reports.push(PlacementReport::Table(stored));
    }

    fn routed(&self) -> Vec<ShardId> {
        self.host.partition.iter().flat_map(|partition| partition.routes.keys().copied()).collect()
    }

    fn with_route(
        &mut self,
        shard: ShardId,
        change: impl FnOnce(&mut Route<CallWaiter>, &mut RouteOutput<CallWaiter>),
    ) {
        let Host { partition: Some(partition), rng, node_index, transfers, .. } = &mut *self.host
        else {
            return;
        };
        let (Partition { routes, stored_table: stored, links, ticket_incarnation, .. }, now) =
            (&mut **partition, self.now);
        let mut out = RouteOutput::default();
        let route = routes.entry(shard).or_insert_with(|| {
            let mut route = Route::new(id_of(*node_index), shard, rng.u32(..), transfers);
            if let Some(incarnation) = *ticket_incarnation {
                route.enable_tickets(incarnation);
            }
            route.update(
                now,
                stored.table.placement(shard),
                |it| links.contains_key(&it),
                &mut out,
            );
            route
        });
        change(route, &mut out);
        out.messages
            .into_iter()
            .for_each(|outgoing| self.send(outgoing.to, shard, outgoing.message));
        // A multi-shard task is complete only when its last part has been answered.
        let completed =
            out.outcomes.into_iter().filter_map(|(waiter, outcome)| waiter.complete(outcome));
        for (token, outcome) in completed {
            self.queue_outcome(0, shard, token, outcome);
        }
    }

    fn send(&mut self, to: NodeId, shard: ShardId, message: Message) {
        // A deferred message waits until the journal is durable up to the given position. Position 0 always is, so this
        // one leaves as soon as the node has handled its current input.
        self.host.deferred.push((0, shard, Deferred::Send(Outgoing { to, message })));
    }

    fn request_pass(&mut self) {
        let (now, partition) = (self.now, self.partition());
        partition.next_pass_at = Some(now.max(partition.last_pass_at + PASS_INTERVAL_MIN));
    }
}
