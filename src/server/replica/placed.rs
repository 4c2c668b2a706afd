//! Drives the `ReplicaAgent` of a *placed* replica, which is a data shard of a partitioned cluster. The agent executes
//! the batches that are routed to the replica, and carries out its moves. It runs under the shard's lock.

use std::sync::Weak;
use std::sync::atomic::Ordering;

use super::{Guarded, Replica};
use crate::protocol::cluster::agent::Draft;
use crate::protocol::cluster::message::{Message, Outgoing};
use crate::protocol::cluster::replica::{Event, ReplicaAgent, ReplicaDisposition, Step};
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::shard::Shard;
use crate::protocol::time::Time;
use crate::server::host::wall;
use crate::storage::Position;

/// Sends an agent's messages, which may be for this node.
pub(crate) trait Outbox: Send + Sync {
    fn send(&self, to: NodeId, shard: ShardId, message: Message);
}

/// The state that a data shard's replica has in addition to its [`Shard`].
pub(crate) struct Placed {
    agent: ReplicaAgent,
    outbox: Weak<dyn Outbox>,
    /// Set when the replica is deleted. It only declines requests from then on.
    is_deleted: bool,
}

impl Placed {
    pub(crate) fn new(agent: ReplicaAgent, outbox: Weak<dyn Outbox>) -> Self {
        Self { agent, outbox, is_deleted: false }
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_deleted
    }

    pub(crate) fn is_serving(&self) -> bool {
        !self.is_deleted && self.agent.is_serving()
    }

    /// Whether the node's clients may use the shard directly, without a routed batch.
    pub(crate) fn serves_directly(&self, shard: &Shard) -> bool {
        !self.is_deleted && self.agent.serves_directly(shard)
    }
}

impl Replica {
    /// Reconciles the replica with the placement table. The agent may propose changes to the table in `draft`. Returns
    /// whether to keep or delete the replica, or `None` if its lock is busy.
    pub(crate) fn reconcile(&self, draft: &mut Draft) -> Option<ReplicaDisposition> {
        let mut guard = self.try_lock_briefly()?;
        let (data, now) = (&mut *guard.data, self.host.now());
        let disposition = self.with_agent(data, now, |agent, step| agent.reconcile(step, draft))?;
        self.flush(data, now);
        if let Some(placed) =
            data.placed.as_mut().filter(|_| disposition == ReplicaDisposition::Delete)
        {
            placed.is_deleted = true;
            self.serves_directly.store(false, Ordering::Release);
            self.durable.iter().for_each(|durable| durable.detach(self.id));
            self.publish_memory(data);
            self.publish_size(data);
        }
        Some(disposition)
    }

    /// Passes a link change or a routed message to the agent, and flushes the output.
    pub(crate) fn handle_agent_event(&self, data: &mut Guarded, now: Time, event: Event) {
        // The pushes of a routed batch may wait for later ones (`comes_back`). The replica's timer sends them.
        data.output.comes_back = matches!(event, Event::Message(_, Message::Batch(_)));
        match &event {
            Event::LinkDown(peer) => self.convergence.peer_lost(*peer),
            Event::Message(router, Message::Batch(batch)) => {
                self.sample_batch(&data.shard, now, *router, batch);
            }
            _ => {}
        }
        self.with_agent(data, now, |agent, step| agent.handle(step, event));
        self.flush(data, now);
    }

    /// Completes the shard's output before a flush. Returns the agent's outgoing messages, if the replica has an agent.
    pub(crate) fn complete_output(&self, data: &mut Guarded, now: Time) -> Vec<Outgoing> {
        let Some(routed) = self.with_agent(data, now, ReplicaAgent::finish) else {
            data.shard.finish(now, &mut data.output);
            return Vec::new();
        };
        data.output.comes_back = false;
        // A deleted replica's shard must not write or send anything more. The agent's messages still go out, except for
        // those that confirm a durable copy.
        if data.placed.as_ref().is_some_and(|placed| placed.is_deleted) {
            data.output.clear();
            data.shard.answered().clear();
            return routed.into_iter().filter(|it| !it.message.needs_sync()).collect();
        }
        routed
    }

    /// Sends the agent's messages: at once, or when the journal is durable up to `wait_for`. A message that vouches for
    /// a durable copy (`needs_sync`) waits for a sync of all of the replica's records instead.
    pub(crate) fn send_routed(
        &self,
        placed: &Placed,
        shard: &Shard,
        wait_for: Option<Position>,
        routed: Vec<Outgoing>,
    ) {
        let Some(outbox) = placed.outbox.upgrade().filter(|_| !routed.is_empty()) else {
            return;
        };
        self.sample_routed(shard, &routed);
        for Outgoing { to, message } in routed {
            let wait_for = if message.needs_sync() { self.sync() } else { wait_for };
            let Some(position) = wait_for else {
                outbox.send(to, self.id, message);
                continue;
            };
            let outbox = placed.outbox.clone();
            self.once_durable(position, move |replica, is_durable| {
                let message = if is_durable { Some(message) } else { message.after_failed_sync() };
                if let Some((outbox, message)) = outbox.upgrade().zip(message) {
                    outbox.send(to, replica.id, message);
                }
            });
        }
    }

    /// Calls `run` with the agent and its view of the replica. Returns `None` if the replica has no agent.
    #[inline]
    fn with_agent<T>(
        &self,
        data: &mut Guarded,
        now: Time,
        run: impl FnOnce(&mut ReplicaAgent, &mut Step<'_>) -> T,
    ) -> Option<T> {
        let Guarded { shard, output, placed } = data;
        let agent = &mut placed.as_mut()?.agent;
        let (refusal, shortage) = (self.unwritable(), self.shortage());
        let is_stopping = refusal.is_some() && !self.host.is_serving();
        Some(run(
            agent,
            &mut Step {
                shard,
                output,
                now,
                wall: wall(),
                unwritable: refusal.as_deref(),
                is_stopping,
                shortage: shortage.as_deref(),
            },
        ))
    }
}
