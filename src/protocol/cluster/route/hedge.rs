//! Hedged requests: in strong mode, sends a batch to a second replica while the first is silent.
//!
//! A call is one encoded task, and a `PendingBatch` is a batch of calls that is not fully answered. Its `target` is the
//! replica that got it first, with the time at which it was sent.
//!
//! A batch is hedged only if all its calls are safe to repeat: reads, and writes with a ticket, which the log applies
//! at most once. A call's first result is passed on. A refusal is passed on only once both replicas have refused the
//! call, because the other may still commit it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{PendingBatch, Route, RouteOutput, is_repeatable};
use crate::protocol::cluster::message::{Call, Message, Outgoing};
use crate::protocol::command::task::{Step, Task};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::transfer::{Kind, LARGE_BYTES};
use crate::protocol::wire::outcome::Refusal;
use crate::protocol::wire::relayed::Relayed;

/// How long the silent replica gets no requests after the second replica has answered in its place. This is about the
/// time until a dead link closes.
const SILENT_PAUSE: Duration = Duration::from_secs(2);

/// A batch's hedging state.
#[derive(Debug, Default)]
pub(super) struct Hedge {
    /// Whether hedging was already attempted. A batch is hedged at most once.
    pub(super) was_attempted: bool,
    /// The second replica to which the batch was sent, if any.
    pub(super) second_replica: Option<NodeId>,
    /// The calls that only one of the two replicas has refused, by index, each with that replica and its reply.
    refusals: BTreeMap<u32, (NodeId, Relayed)>,
}

impl<T> PendingBatch<T> {
    /// Whether `node` has the batch, as its target or as the second replica.
    pub(super) fn is_at(&self, node: NodeId) -> bool {
        self.target.is_some_and(|(to, _)| to == node) || self.hedge.second_replica == Some(node)
    }

    /// Returns the reply if it is final for its call. Returns `None` for a call that is already answered, and for the
    /// first refusal of a hedged call, which is only recorded.
    pub(super) fn final_reply(
        &mut self,
        from: NodeId,
        index: u32,
        reply: Relayed,
    ) -> Option<Relayed> {
        // An answered call has no requester any more.
        self.requesters.get(index as usize)?.as_ref()?;
        if reply.is_executed() || self.hedge.second_replica.is_none() {
            return Some(reply);
        }
        // `Unknown` means that this replica may have proposed the call, so the call may still take effect.
        self.is_in_doubt |= reply == Relayed::Refused(Refusal::Unknown);
        if self.hedge.refusals.remove(&index).is_some_and(|(refused_by, _)| refused_by != from) {
            return Some(reply);
        }
        self.hedge.refusals.insert(index, (from, reply));
        None
    }
}

impl<T> Route<T> {
    /// Hedges the batches that have had no reply at all for too long. Also sets `hedges_soon`, which asks for an early
    /// tick, if another batch has waited for half that time.
    pub(super) fn hedge(&mut self, now: Time, out: &mut RouteOutput<T>) {
        // While a large reply is arriving, other replies may be queued behind it, so silence proves nothing.
        if self.pending_batches.is_empty() || self.transfers.is_receiving(&[Kind::Reply], now) {
            self.hedges_soon = false;
            return;
        }
        let delay = self.hedge_delay.limit(self.transfers.queue_delay(now));
        let is_silent_for = |pending: &PendingBatch<T>, delay| {
            // A call that was returned unexecuted counts as a reply too.
            let has_no_reply =
                (pending.unanswered_count, pending.returned_count) == (pending.calls.len(), 0);
            self.epoch.is_strong()
                && !pending.hedge.was_attempted
                && has_no_reply
                && pending.target.is_some_and(|(to, sent_at)| {
                    to != self.me
                        && now.since(sent_at) >= delay
                        // A large batch that is probably still being transferred cannot have been answered yet.
                        && !(pending.bytes > LARGE_BYTES
                            && self.transfers.is_likely_in_transit(sent_at, now))
                })
        };
        let due =
            Vec::from_iter(self.pending_batches.extract_if(.., |_, it| is_silent_for(it, delay)));
        self.hedges_soon = self.pending_batches.values().any(|it| is_silent_for(it, delay / 2));
        for (batch_id, mut pending) in due {
            pending.hedge.was_attempted = true;
            let other = self.usable_replicas(now).find(|node| !pending.is_at(*node));
            if let Some(to) = other
                .filter(|_| pending.calls.iter().all(|it| is_repeatable(it) && !is_blocking(it)))
            {
                pending.hedge.second_replica = Some(to);
                out.messages.push(Outgoing {
                    to,
                    message: Message::Batch(self.build_batch(now, batch_id, to, &pending)),
                });
            }
            self.pending_batches.insert(batch_id, pending);
        }
    }

    /// Learns from the `replies` to a batch. If the second replica has executed a call, the silent first one gets no
    /// requests for a while. If the first replica has answered a small batch with writes (it has tickets), its reply
    /// time goes into the estimate of the delay before hedging.
    pub(super) fn record_reply(
        &mut self,
        now: Time,
        from: NodeId,
        pending: &PendingBatch<T>,
        replies: &[(u32, Relayed)],
    ) {
        let Some((first_replica, sent_at)) = pending.target else { return };
        if from != first_replica && replies.iter().any(|(_, it)| it.is_executed()) {
            self.paused_until.insert(first_replica, now + SILENT_PAUSE);
            self.paused_until.remove(&from);
        } else if from == first_replica
            && pending.first_ticket.is_some()
            && pending.bytes <= LARGE_BYTES
        {
            self.hedge_delay.observe(now.since(sent_at));
        }
    }

    /// Stops waiting for `node`, which has declined or refused the batch, or has lost its link.
    ///
    /// If only `node` had the batch, returns it for a retry. If the batch was hedged, returns `None`: the other replica
    /// becomes the only target, and any refusals that it has already sent become final.
    pub(super) fn end_attempt(
        &mut self,
        now: Time,
        node: NodeId,
        batch_id: u64,
        mut pending: PendingBatch<T>,
        out: &mut RouteOutput<T>,
    ) -> Option<PendingBatch<T>> {
        let (Some(second_replica), Some((first_replica, sent_at))) =
            (pending.hedge.second_replica.take(), pending.target)
        else {
            return Some(pending);
        };
        let remaining = if node == first_replica { second_replica } else { first_replica };
        let refusals = std::mem::take(&mut pending.hedge.refusals).into_iter();
        let refusals = Vec::from_iter(refusals.filter_map(|(index, (refused_by, reply))| {
            (refused_by == remaining).then_some((index, reply))
        }));
        pending.target = Some((remaining, sent_at));
        self.pending_batches.insert(batch_id, pending);
        if !refusals.is_empty() {
            self.on_replies(now, remaining, batch_id, refusals, out);
        }
        None
    }
}

/// Whether the call parks a blocked client, as for `BLPOP`. Silence is then normal, so the call is not hedged.
fn is_blocking(call: &Call) -> bool {
    Task::decode(&call.operation).is_ok_and(|it| matches!(it.step, Step::Wait(_)))
}
