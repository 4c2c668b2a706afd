//! Flushes a shard's output: appends to the journal, sends, reports events, replies and sets the timer, in that order.
//!
//! A flush runs under the shard's lock, so it only fills queues. It never waits for the disk or a peer.
//!
//! Pushes may be *batched*: the shard holds them back briefly, so that several writes share one message. A flush allows
//! that if `Output::comes_back` is set, by which the caller promises another flush when the pushes are due
//! (`Shard::speaks_at`).

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::{Guarded, Replica, has_data};
use crate::net::Lane;
use crate::protocol::message::{Message, Published};
use crate::protocol::strong::event::{Disk, StrongInput};
use crate::protocol::time::Time;
use crate::storage::Position;

/// The delay before due pushes are tried again, if the shard is locked.
const RETRY_PAUSE: Duration = Duration::from_millis(1);

impl Replica {
    /// Carries out and empties the output. Returns the journal position that replies to clients must wait for, if any.
    pub(crate) fn flush(&self, data: &mut Guarded, now: Time) -> Option<Position> {
        let routed = self.complete_output(data, now);
        self.publish_memory(data);
        self.publish_size(data);
        let Guarded { shard, output, placed } = data;

        let wait_for = self.append(&mut output.append);
        let disk = match &self.durable {
            Some(durable) if !durable.is_open() => Disk::Unwritable,
            Some(durable) if durable.is_short() => Disk::LowSpace,
            _ => Disk::Writable,
        };
        shard.run_strong(now, StrongInput::Disk(disk), output);
        // `placed` is set in a data shard of a partitioned cluster. Otherwise this is the home replica, from which the
        // links learn the cluster's wire level and whether the node has data.
        if let Some(placed) = placed {
            self.serves_directly.store(placed.serves_directly(shard), Ordering::Release);
        } else {
            self.host.require_level(shard.wire_level());
            // An empty node may link with any cluster. Mark it as non-empty before a client or peer learns of its first
            // write.
            if let Some(net) = self.host.net.get() {
                net.record_has_data(|| has_data(shard));
            }
        }
        if self.recorder.is_on() {
            // A node that `quorumor dev` shows as stopped still runs, but its packets are dropped. Leave its sends out
            // of its timeline.
            let sends = if self.host.net().is_offline() { &[][..] } else { &output.send };
            self.recorder.handled(now, shard, sends);
        }
        output.send.drain(..).for_each(|send| self.send_paced(send));
        self.host.send_packets(shard.take_packets());
        self.advance_samples(shard);
        // Emit events before the replies, or a client's next command could overtake the notification of its write.
        self.emit_events(shard, now, output.events.drain(..));
        self.answer(wait_for, &mut output.reply, shard.answered());
        if let Some(placed) = placed {
            self.send_routed(placed, shard, wait_for, routed);
        }
        if let Some(lost) = shard.take_losses() {
            self.host.record_losses(shard, lost);
        }
        shard.take_notices().into_iter().for_each(|notice| self.event_log.log_notice(notice));
        // No Redis listener flushes the batched pushes of a data shard, so its timer must.
        let timer_sends_pushes = placed.is_some();
        self.deadlines.set(shard.speaks_at(), output.wake.take(), timer_sends_pushes);
        self.sharing.record_flush(wait_for);
        wait_for
    }

    /// Sends the batched pushes and log decisions now.
    pub(crate) fn flush_pushes(&self) {
        self.lock().send_pushes();
    }

    /// Sends the batched pushes if they are due. Otherwise returns when to call again.
    pub(crate) fn flush_pushes_if_due(&self) -> Option<Instant> {
        let due = self.deadlines.pushes_due()?;
        if due > self.host.now().as_nanos() {
            return self.host.instant(due);
        }
        let Some(guard) = self.try_lock() else { return Some(Instant::now() + RETRY_PAUSE) };
        let (batches_pushes, has_unflushed) = (false, true);
        guard.finish_batch(batches_pushes, has_unflushed);
        None
    }

    /// Sends pub/sub messages to the peers. Batched pushes and log decisions are sent first, so that the messages leave
    /// after the writes that were made before them.
    pub(super) fn send_published(&self, data: &mut Guarded, now: Time, messages: Vec<Published>) {
        if self.deadlines.pushes_due().is_some() || !self.is_local() {
            data.shard.run_strong(now, StrongInput::SendDecisions, &mut data.output);
            data.output.comes_back = false;
            self.flush(data, now);
        }
        let peers: Vec<_> = data.shard.peers().collect();
        self.host.send(&peers, Lane::Talk, data.shard.wrap(Message::Publish { messages }));
    }
}
