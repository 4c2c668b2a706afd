//! Encodes messages and queues them on the links. Nothing here waits.

use std::cell::RefCell;

use bytes::Bytes;

use super::Host;
use crate::net::{Lane as Link, Sent as Queued, URGENT_EXCHANGE};
use crate::protocol::boundary::{Lane, Send};
use crate::protocol::codec;
use crate::protocol::id::{NodeId, Origin, ShardId};
use crate::protocol::message::{Envelope, Message, Scope, WIRE_VERSION};
use crate::protocol::stamp::Epoch;

/// Longer messages are not copied out of the buffer that they were encoded in.
const SCRATCH_BYTES_MAX: usize = 64 << 10;

/// A longer routed message gets a stream of its own, so that votes do not wait behind it.
const URGENT_BYTES_MAX: usize = 1 << 20;

impl Host {
    pub(super) fn send_one(&self, send: Send) {
        let link = match send.lane {
            Lane::Push => Link::Push,
            Lane::Vote => Link::Exchange { id: URGENT_EXCHANGE, last: false },
            Lane::Exchange { round, last } => Link::Exchange { id: round.0, last },
        };
        self.send(&send.to, link, send.envelope);
    }

    /// Stops talking to peers that do not speak the cluster's wire level.
    #[inline]
    pub(in crate::server) fn require_level(&self, level: u8) {
        if let Some(net) = self.net.get() {
            net.require_level(level);
        }
    }

    /// Sends a message to each peer at the level of its link.
    pub(in crate::server) fn send(&self, to: &[NodeId], link: Link, mut envelope: Envelope) {
        let Some(net) = self.net.get() else { return };
        let only_level = Some(self.levels.max).filter(|max| *max == self.levels.min);
        let (kind, mut encoded) = (envelope.message.kind(), None);
        for peer in to {
            let Some(level) = only_level.or_else(|| net.level(*peer)) else { continue };
            if level != envelope.version {
                (envelope.version, encoded) = (level, None);
            }
            let frame = encoded.get_or_insert_with(|| frame(&envelope));
            let Some(admitted) = self.in_flight.admit(*peer, &envelope, frame.clone()) else {
                continue;
            };
            match net.send(*peer, link, admitted) {
                Queued::Queued => self.sent.count(kind, frame.len()),
                // A push that finds no room is made good by a round.
                Queued::QueueFull => self.sent.count_dropped(),
                Queued::NotConnected => {}
            }
        }
    }

    /// Sends an encoded message about placement or routing. A short one goes ahead of bulk transfers.
    pub(in crate::server) fn send_routed(&self, to: NodeId, frame: Bytes) -> Queued {
        let Some(net) = self.net.get() else { return Queued::NotConnected };
        let bytes = frame.len();
        let lane = match bytes <= URGENT_BYTES_MAX {
            true => Link::Exchange { id: URGENT_EXCHANGE, last: false },
            false => Link::Exchange { id: fastrand::u64(..1 << 63), last: true },
        };
        let queued = net.send(to, lane, frame);
        if queued == Queued::Queued {
            self.sent.count("route", bytes);
        }
        queued
    }
}

/// Wraps a message between hosts. Its receiver ignores the shard, epoch and origin.
pub(super) fn wrap(message: Message) -> Envelope {
    let (shard, scope, epoch, origin) = (ShardId(0), Scope::default(), Epoch(0), Origin(0));
    Envelope { version: WIRE_VERSION, shard, scope, epoch, origin, message }
}

thread_local! {
    /// Where the messages of this thread are encoded.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A message as a frame.
///
/// It takes no more memory than it has bytes, as it may wait in queues that are bounded by these: a buffer of the
/// length that a message may have at most is about twice as long for a small push.
fn frame(envelope: &Envelope) -> Bytes {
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

    /// A frame has no room beyond its bytes.
    #[test]
    fn a_frame_takes_what_it_is_long() {
        let envelope = wrap(Message::Members { members: Vec::new() });
        for _ in 0..2 {
            let frame = frame(&envelope);
            assert_eq!(frame, codec::encode(&envelope));
            let length = frame.len();
            assert_eq!(frame.try_into_mut().unwrap().capacity(), length);
        }
    }
}
