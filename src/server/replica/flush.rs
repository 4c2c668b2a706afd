//! Flushes a shard's output: appends to the journal, sends, reports events, replies and sets the timer, in that order.
//!
//! A flush runs under the shard's lock, so it only fills queues. It never waits for the disk or a peer.
//!
//! The shard may delay its pushes briefly, so that several writes travel in one message. Such pushes are *batched*.
//! Somebody must then flush again when they are due, at the time that `Shard::speaks_at` returns. The shard therefore
//! delays pushes only if the caller has promised that second flush, by setting `Output::comes_back`.
//!
//! Pushes to fast links are batched only while the flushing thread is busy, and leave as soon as its input stops.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::Wake;
use std::time::{Duration, Instant};

use super::{Guarded, Replica, has_data};
use crate::net::{Lane, pressure};
use crate::protocol::model::time::Time;
use crate::protocol::strong::event::{Disk, StrongInput};
use crate::protocol::wire::message::{Message, Published};
use crate::storage::Position;

/// The delay before due pushes are tried again, if the shard is locked.
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// The waker that an event loop calls when its input has stopped.
pub(super) struct InputStopped(pub(super) Weak<Replica>);

impl Wake for InputStopped {
    fn wake(self: Arc<Self>) {
        if let Some(replica) = self.0.upgrade().filter(|it| it.deadlines.pushes_due_at().is_some())
        {
            replica.send_fast_pushes();
        }
    }
}

impl Guarded {
    /// Lets the next flush batch its pushes. The caller promises another flush when they are due.
    #[inline]
    pub(super) fn allow_held_pushes(&mut self) {
        self.shard.allow_held_pushes(pressure::is_busy(), &mut self.output);
    }
}

impl Replica {
    /// Returns which writes the node's disk takes.
    #[inline]
    pub(super) fn disk(&self) -> Disk {
        match &self.durable {
            Some(durable) if !durable.is_open() || durable.is_stalled() => Disk::Unwritable,
            Some(durable) if durable.journal.space().is_lacking() => {
                if durable.is_short_of_space() { Disk::LowSpace } else { Disk::AwaitsSpace }
            }
            _ => Disk::Writable,
        }
    }

    /// Carries out and empties the output. Returns the position up to which the journal must be durable before clients
    /// get their replies, if they have to wait.
    pub(crate) fn flush(&self, guarded: &mut Guarded, now: Time) -> Option<Position> {
        // In a partitioned cluster, the shard's `ReplicaAgent` may have messages of its own to send.
        let agent_messages = self.complete_output(guarded, now);
        self.publish_memory(guarded);
        self.publish_snapshot_size(guarded);
        let Guarded { shard, output, data_shard, .. } = guarded;

        let wait_for = self.append(&mut output.append);
        shard.run_strong(now, StrongInput::Disk(self.disk()), output);
        // A replica that is not a data shard of a partitioned cluster is the node's home replica. That one tells the
        // network layer the cluster's wire level and whether the node has data.
        if let Some(data_shard) = data_shard {
            self.serves_directly.store(data_shard.serves_directly(shard), Ordering::Release);
        } else {
            self.host.require_level(shard.wire_level());
            // A node without data may link with any cluster. That must end before a client or peer learns of the node's
            // first write.
            if let Some(net) = self.host.net.get() {
                net.record_has_data(|| has_data(shard));
            }
        }
        self.recorder.record(now, |recording| {
            // A node that `quorumor dev` shows as stopped still runs, and only its packets are dropped. Its timeline
            // must not show those messages as sent.
            let sends = if self.host.net().is_offline() { &[][..] } else { &output.send };
            recording.record_output(now, shard, &output.events, sends);
        });
        self.host
            .tracer
            .record(now, |it| it.record_output(now, shard, &output.events, &output.send));
        output.send.drain(..).for_each(|send| self.send_paced(send));
        if !output.packets.is_empty() {
            self.host.send_packets(std::mem::take(&mut output.packets));
        }
        // Update the sampled writes whose convergence time is being measured.
        self.advance_samples(shard, &output.outcomes);
        // Emit events before the replies, or a client's next command could overtake the notification of its write.
        self.emit_events(shard, now, output);
        self.deliver_replies(wait_for, &mut output.reply, &mut output.outcomes);
        if let Some(data_shard) = data_shard {
            self.send_agent_messages(data_shard, shard, wait_for, agent_messages);
        }
        for report in output.losses.drain(..) {
            self.host.record_losses(shard, report);
        }
        // A Redis listener calls `flush_pushes_if_due` for the home replica only, so a data shard's timer must send its
        // batched pushes.
        let timer_sends_pushes = data_shard.is_some();
        self.deadlines.set(shard.speaks_at(), output.wake.take(), timer_sends_pushes);
        if shard.gossip().holds_fast_pushes() {
            pressure::when_input_stops(&self.input_stopped);
        }
        self.sharing.record_flush(wait_for);
        wait_for
    }

    /// Sends the batched pushes now, and the decisions of the replicated log that were delayed in the same way.
    pub(crate) fn flush_pushes(&self) {
        self.lock().send_pushes();
    }

    /// Sends the batched pushes if they are due. Returns when to call again if some are not due yet, or if the shard is
    /// locked.
    pub(crate) fn flush_pushes_if_due(&self) -> Option<Instant> {
        let due = self.deadlines.pushes_due_at()?;
        if due > self.host.now().as_nanos() {
            return self.host.instant(due);
        }
        let Some(guard) = self.try_lock() else { return Some(Instant::now() + RETRY_PAUSE) };
        // `has_unflushed` forces a flush although nothing has changed, and that flush sends the due pushes.
        let (may_delay_pushes, has_unflushed) = (true, true);
        guard.finish_batch(may_delay_pushes, has_unflushed);
        self.host.instant(self.deadlines.pushes_due_at()?)
    }

    /// Sends pub/sub messages to the peers. Batched pushes and log decisions are sent first, so that the messages leave
    /// after the writes that were made before them.
    pub(super) fn send_published(
        &self,
        guarded: &mut Guarded,
        now: Time,
        messages: Vec<Published>,
    ) {
        // `is_local` is false in strong mode and during a switch, when earlier writes may be waiting in delayed
        // decisions.
        if self.deadlines.pushes_due_at().is_some() || !self.is_local() {
            guarded.shard.run_strong(now, StrongInput::SendDecisions, &mut guarded.output);
            guarded.output.comes_back = false;
            self.flush(guarded, now);
        }
        let peers: Vec<_> = guarded.shard.peers().collect();
        self.host.send(&peers, Lane::Talk, guarded.shard.wrap(Message::Publish { messages }));
    }
}
