//! Drives the `ReplicaAgent` of a data shard's replica in a partitioned cluster. The placement table decides which
//! nodes have such a replica.
//!
//! The agent executes the batches of requests that nodes route to the replica, and carries out the replica's moves. It
//! has no I/O, so this file calls it under the shard's lock and sends its messages.

use std::sync::Weak;
use std::sync::atomic::Ordering;

use super::durable::full::not_durable;
use super::{Guarded, Replica};
use crate::protocol::cluster::agent::Draft;
use crate::protocol::cluster::message::{Message, Outgoing};
use crate::protocol::cluster::replica::{Event, ReplicaAgent, ReplicaContext, ReplicaDisposition};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::outcome::Refusal;
use crate::server::host::wall;
use crate::storage::Position;

/// Sends an agent's messages. The receiver may be this node itself.
pub(crate) trait Outbox: Send + Sync {
    fn send(&self, to: NodeId, shard: ShardId, message: Message);
}

/// The state that a data shard's replica has in addition to its [`Shard`].
pub(crate) struct DataShardState {
    agent: ReplicaAgent,
    outbox: Weak<dyn Outbox>,
    /// Set when the replica is deleted. It only declines requests from then on.
    is_deleted: bool,
}

impl DataShardState {
    pub(crate) fn new(agent: ReplicaAgent, outbox: Weak<dyn Outbox>) -> Self {
        Self { agent, outbox, is_deleted: false }
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_deleted
    }

    pub(crate) fn is_serving(&self) -> bool {
        !self.is_deleted && self.agent.is_serving()
    }

    /// Whether the node's clients may execute commands on the shard themselves, instead of sending them through its
    /// route.
    pub(crate) fn serves_directly(&self, shard: &Shard) -> bool {
        !self.is_deleted && self.agent.serves_directly(shard)
    }
}

impl Replica {
    /// Lets the agent bring the replica in line with the placement table. `draft` is the node's pending edit of that
    /// table, to which the agent may add changes. Returns whether to keep or delete the replica, or `None` if its lock
    /// is busy.
    pub(crate) fn reconcile(&self, draft: &mut Draft) -> Option<ReplicaDisposition> {
        let mut guard = self.try_lock_briefly()?;
        let (guarded, now) = (&mut *guard.guarded, self.host.now());
        let disposition =
            self.with_agent(guarded, now, |agent, context| agent.reconcile(context, draft))?;
        self.flush(guarded, now);
        if let Some(data_shard) =
            guarded.data_shard.as_mut().filter(|_| disposition == ReplicaDisposition::Delete)
        {
            data_shard.is_deleted = true;
            self.serves_directly.store(false, Ordering::Release);
            self.durable.iter().for_each(|durable| durable.detach(self.id));
            self.publish_memory(guarded);
            self.publish_snapshot_size(guarded);
        }
        Some(disposition)
    }

    /// Passes the agent a link that went up or down, or a routed message, and flushes the output.
    pub(crate) fn handle_agent_event(&self, guarded: &mut Guarded, now: Time, event: Event) {
        // The pushes of a routed batch may wait for later ones. The replica's timer sends them when they are due.
        if matches!(event, Event::Message(_, Message::Batch(_))) {
            guarded.allow_held_pushes();
        }
        // Update the measurements of how long writes take to converge.
        match &event {
            Event::LinkDown(peer) => self.convergence.peer_lost(*peer),
            Event::Message(sender, Message::Batch(batch)) => {
                self.sample_batch(&guarded.shard, now, *sender, batch);
            }
            _ => {}
        }
        self.with_agent(guarded, now, |agent, context| agent.handle(context, event));
        self.flush(guarded, now);
    }

    /// Completes the shard's output before a flush, with `Shard::finish`. If the replica has an agent, the agent makes
    /// that call, and this returns the messages that the agent wants to send.
    pub(crate) fn complete_output(&self, guarded: &mut Guarded, now: Time) -> Vec<Outgoing> {
        let Some(outgoing) = self.with_agent(guarded, now, ReplicaAgent::finish) else {
            guarded.shard.finish(now, &mut guarded.output);
            return Vec::new();
        };
        guarded.output.comes_back = false;
        // A deleted replica's shard must not write or send anything more, so discard its output. The frames of the
        // node's transfers still go out. So do the agent's messages, except for those that confirm a durable copy
        // (`needs_sync`).
        if guarded.data_shard.as_ref().is_some_and(|data_shard| data_shard.is_deleted) {
            let packets = std::mem::take(&mut guarded.output.packets);
            guarded.output.clear();
            guarded.output.packets = packets;
            return outgoing.into_iter().filter(|it| !it.message.needs_sync()).collect();
        }
        outgoing
    }

    /// Sends the agent's messages when the journal is durable up to `wait_for`, or at once if that is `None`.
    ///
    /// A message that confirms a durable copy (`needs_sync`) waits until all of the replica's records are durable
    /// instead. If the sync fails, that message is dropped, and replies to clients report an unknown outcome.
    pub(crate) fn send_agent_messages(
        &self,
        data_shard: &DataShardState,
        shard: &Shard,
        wait_for: Option<Position>,
        outgoing: Vec<Outgoing>,
    ) {
        let Some(outbox) = data_shard.outbox.upgrade().filter(|_| !outgoing.is_empty()) else {
            return;
        };
        self.sample_routed(shard, &outgoing);
        for Outgoing { to, message } in outgoing {
            let wait_for = if message.needs_sync() { self.start_sync() } else { wait_for };
            let Some(position) = wait_for else {
                outbox.send(to, self.id, message);
                continue;
            };
            let outbox = data_shard.outbox.clone();
            let awaits_snapshot = self.is_disk_full() && matches!(message, Message::Replies { .. });
            let send = move |replica: &Self, is_durable| {
                let message = match message {
                    message if is_durable => Some(message),
                    message if awaits_snapshot => message.after_failed_sync(not_durable()),
                    message => message.after_failed_sync(Refusal::Unknown.into()),
                };
                if let Some((outbox, message)) = outbox.upgrade().zip(message) {
                    outbox.send(to, replica.id, message);
                }
            };
            if awaits_snapshot {
                self.after_next_snapshot(send);
            } else {
                // The route that sent a request has its own deadline.
                self.once_durable(position, None, send);
            }
        }
    }

    /// Calls `run` with the agent and a `ReplicaContext`: the shard, its output, the time and the state of the node's
    /// disk. Returns `None` if the replica has no agent.
    #[inline]
    fn with_agent<T>(
        &self,
        guarded: &mut Guarded,
        now: Time,
        run: impl FnOnce(&mut ReplicaAgent, &mut ReplicaContext<'_>) -> T,
    ) -> Option<T> {
        let Guarded { shard, output, data_shard, .. } = guarded;
        let agent = &mut data_shard.as_mut()?.agent;
        // The reasons, if any, why all writes are refused, and why writes that add data are refused.
        let (refusal, shortage) = (self.unwritable_reason(), self.routed_refusal());
        let is_stopping = refusal.is_some() && !self.host.is_serving();
        let is_disk_full = refusal.is_some() && self.is_disk_full();
        let awaits_space =
            shortage.is_some() && !self.is_short_of_space() && (refusal.is_none() || is_disk_full);
        Some(run(
            agent,
            &mut ReplicaContext {
                shard,
                output,
                now,
                wall: wall(),
                unwritable_reason: refusal.as_deref(),
                is_stopping,
                is_disk_full,
                shortage_reason: shortage.as_deref(),
                awaits_space,
            },
        ))
    }
}
