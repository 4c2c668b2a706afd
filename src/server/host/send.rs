//! Encodes messages and queues them on the links, without waiting for the network.
//!
//! The protocol names the stream for a message with a `Lane`, which `net_lane_of` maps to the transport's `NetLane`.
//! Votes travel on the urgent stream, which has the highest priority. So do short *routed* messages, those about
//! placement or routing in a partitioned cluster.
//!
//! A message with large values travels as a *transfer* (`protocol::transfer`). The sender builds
//! the message's *outline*, which names its large parts by their hashes, and sends each receiver an offer made from
//! that. The receiver then fetches the parts that it lacks.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Host;
use crate::net::{Lane as NetLane, Net, Sent as SendResult, URGENT_EXCHANGE};
use crate::protocol::model::id::{NodeId, Origin, ShardId};
use crate::protocol::model::stamp::Epoch;
use crate::protocol::shard::cutting::cut;
use crate::protocol::transfer::{LinkProperties, MessageSplitter};
use crate::protocol::wire::boundary::Packet;
use crate::protocol::wire::boundary::{Lane, Send};
use crate::protocol::wire::codec;
use crate::protocol::wire::message::{Envelope, Message, Scope, WIRE_VERSION};

/// A message up to this length is copied out of the thread's encoding buffer. A longer one takes the buffer with it.
const SCRATCH_BYTES_MAX: usize = 64 << 10;

/// A routed message up to this length travels on the urgent stream. A longer one gets a stream of its own, so that
/// votes do not wait behind it.
const URGENT_BYTES_MAX: usize = 1 << 20;

/// How long a stopping node lets peers fetch the transfers that it has offered. Queued pushes get the same time.
const DRAIN_MAX: Duration = Duration::from_secs(1);

impl Host {
    /// Sends one message of a shard's output, on the calling thread.
    pub(super) fn send_one(&self, send: Send) {
        self.send_on(
            &send.to,
            net_lane_of(send.lane),
            Some(send.lane),
            &send.forwarders,
            send.envelope,
        );
    }

    /// Registers a new link with `Transfers`.
    pub(in crate::server) fn on_link_up(&self, net: &Net, peer: NodeId, round_trip: Duration) {
        let is_direct = net.is_direct_network_link(peer);
        self.transfers.link_up(peer, LinkProperties { round_trip, is_direct });
    }

    /// Sends the frames that `Transfers` has produced.
    pub(in crate::server) fn send_packets(&self, packets: Vec<Packet>) {
        let Some(net) = self.net.get() else { return };
        for Packet { to, lane, bytes } in packets {
            let length = bytes.len();
            self.trace(|trace, now| trace.record_sent_frame(now, to, &bytes));
            if net.send(to, net_lane_of(lane), bytes) == SendResult::Queued {
                self.sent.count("transfer", length);
            }
        }
    }

    /// Waits until peers have fetched the transfers that this node has offered, for at most `DRAIN_MAX`.
    pub(in crate::server) async fn drain_transfers(&self) {
        let began = Instant::now();
        while self.transfers.has_offers() && began.elapsed() < DRAIN_MAX {
            async_io::Timer::after(DRAIN_MAX / 100).await;
        }
    }

    /// Returns the frame that offers a routed message as a transfer, or `None` if the message must be sent whole.
    pub(in crate::server) fn offer(
        &self,
        to: NodeId,
        splitter: MessageSplitter<'_>,
    ) -> Option<Bytes> {
        self.net.get()?.link_level(to)?;
        Some(self.transfers.offer(self.now(), to, &self.transfers.build_outline(splitter))?.0)
    }

    /// Stops talking to peers that do not speak the cluster's wire level.
    #[inline]
    pub(in crate::server) fn require_level(&self, level: u8) {
        if let Some(net) = self.net.get() {
            net.require_level(level);
        }
    }

    /// Sends a message to each peer, encoded at the wire level of its link. The message never travels as a transfer.
    pub(in crate::server) fn send(&self, to: &[NodeId], net_lane: NetLane, envelope: Envelope) {
        self.send_on(to, net_lane, None, &[], envelope);
    }

    /// Encodes a message and queues it for each peer, on `net_lane`.
    ///
    /// `protocol_lane` is set only for a message of a shard's output, and only such a message may travel as a transfer.
    /// `forwarders` are the receivers that pass pieces of its large values on to each other, so that this node sends
    /// each value only once.
    fn send_on(
        &self,
        to: &[NodeId],
        net_lane: NetLane,
        protocol_lane: Option<Lane>,
        forwarders: &[NodeId],
        mut envelope: Envelope,
    ) {
        let Some(net) = self.net.get() else { return };
        // If this node speaks a single wire level, all links have it, and the lookup per peer is skipped.
        let only_level = Some(self.levels.max).filter(|max| *max == self.levels.min);
        let (kind, mut cached_encoding) = (envelope.message.kind(), None);
        for peer in to {
            let Some(level) = only_level.or_else(|| net.link_level(*peer)) else { continue };
            // The encoding is reused for consecutive peers of the same level.
            if level != envelope.version {
                (envelope.version, cached_encoding) = (level, None);
            }
            let (frame, outline) = cached_encoding.get_or_insert_with(|| {
                let frame = encode_frame(&envelope);
                // `cut` finds the message's large parts, and returns `None` if it should be sent whole.
                let splitter = cut(&envelope, &frame);
                let outline =
                    splitter.map(|it| self.transfers.build_outline(it).with_forwarders(forwarders));
                (frame, outline.zip(protocol_lane))
            });
            // A message without an outline is sent whole, unless it would repeat a large write that is still on its way
            // to the peer (see `in_flight`). One with an outline is sent as an offer, unless too much is already queued
            // for the peer.
            let (net_lane, frame) = match outline {
                None => (net_lane, self.in_flight.admit(*peer, &envelope, frame.clone())),
                Some((outline, protocol_lane)) => {
                    let offer = self.transfers.offer(self.now(), *peer, outline);
                    if offer.is_none() {
                        self.sent.count_dropped();
                    }
                    if let Some((frame, _)) = &offer {
                        self.trace(|trace, now| trace.record_sent_frame(now, *peer, frame));
                    }
                    (net_lane_of(outline.offer_lane(*protocol_lane)), offer.map(|(frame, _)| frame))
                }
            };
            let Some(frame) = frame else { continue };
            let bytes = frame.len();
            match net.send(*peer, net_lane, frame) {
                SendResult::Queued => self.sent.count(kind, bytes),
                // A later round repairs a dropped push.
                SendResult::QueueFull => self.sent.count_dropped(),
                SendResult::NotConnected => {}
            }
        }
    }

    /// Sends an encoded message about placement or routing. A short one goes ahead of bulk transfers.
    pub(in crate::server) fn send_routed(&self, to: NodeId, frame: Bytes) -> SendResult {
        let Some(net) = self.net.get() else { return SendResult::NotConnected };
        let bytes = frame.len();
        let lane = if bytes <= URGENT_BYTES_MAX {
            NetLane::Exchange { id: URGENT_EXCHANGE, last: false }
        } else {
            // A random id in the lower half of the range cannot collide with the reserved ids at its top.
            NetLane::Exchange { id: fastrand::u64(..1 << 63), last: true }
        };
        self.trace(|trace, now| trace.record_sent_frame(now, to, &frame));
        let result = net.send(to, lane, frame);
        if result == SendResult::Queued {
            self.sent.count("route", bytes);
        }
        result
    }
}

fn net_lane_of(lane: Lane) -> NetLane {
    match lane {
        Lane::Push => NetLane::Push,
        Lane::Vote => NetLane::Exchange { id: URGENT_EXCHANGE, last: false },
        Lane::Exchange { round, last } => NetLane::Exchange { id: round.0, last },
    }
}

/// Wraps a message that is for a whole node, not for one of its shards. The receiver ignores the shard, epoch and
/// origin.
pub(super) fn node_envelope(message: Message) -> Envelope {
    let (shard, scope, epoch, origin) = (ShardId(0), Scope::default(), Epoch(0), Origin(0));
    Envelope { version: WIRE_VERSION, shard, scope, epoch, origin, message }
}

thread_local! {
    /// This thread's buffer for encoding messages.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Encodes a message as a frame.
///
/// A short frame is copied so that it has no spare capacity, because it may wait in queues that count only its length.
/// For a small push, a buffer sized by the message's upper estimate would be about twice as long.
fn encode_frame(envelope: &Envelope) -> Bytes {
    SCRATCH.with_borrow_mut(|scratch| {
        codec::encode_into(envelope, scratch);
        match scratch.len() {
            ..=SCRATCH_BYTES_MAX => Bytes::copy_from_slice(scratch),
            _ => Bytes::from(std::mem::take(scratch)),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_has_no_spare_capacity() {
        let envelope = node_envelope(Message::Members { members: Vec::new() });
        for _ in 0..2 {
            let frame = encode_frame(&envelope);
            assert_eq!(frame, codec::encode(&envelope));
            let length = frame.len();
            assert_eq!(frame.try_into_mut().unwrap().capacity(), length);
        }
    }
}
