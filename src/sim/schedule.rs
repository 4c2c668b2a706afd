//! The simulator's event queue, ordered by virtual time, and the entries in it.
//!
//! Entries that are due at the same instant run in the order in which they were scheduled. A sequence number breaks the
//! tie, so the order never depends on the queue's implementation.
//!
//! Entries are internal. `World` turns those that concern a node into the events that its caller sees.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::happening::{Happening, Timer};
use crate::protocol::model::time::Time;
use crate::protocol::wire::codec;
use crate::protocol::wire::message::{Envelope, RoundId};

/// An entry of the queue. Node indexes are 32-bit here, because there can be millions of entries.
#[derive(Debug)]
pub(super) enum Scheduled {
    /// The warm-up ends, and the plan's timeline starts.
    EndWarmUp,
    /// The act (a timed action of the plan) with this index runs.
    Act(u32),
    /// A message arrives.
    Deliver(MessageInFlight),
    /// Lost packets of a message are sent again.
    Resend(Box<Resend>),
    /// The timer of this node fires.
    Wake(u32),
    /// An event that was postponed, for example while its node was paused.
    Postponed(Box<Happening>),
    /// The first node learns that it is connected to the second.
    PeerUp(u32, u32),
    /// A node learns that a connection to a peer has ended.
    PeerDown { node: u32, peer: u32, connection: u32 },
    /// A cut that the link profile schedules between these two nodes begins or ends.
    ProfileCutChanges(u32, u32),
    /// The connection between two nodes times out, if the link has been cut or one end paused ever since `since`.
    ConnectionTimeout { pair: (u32, u32), since: Time },
    /// A node's journal is durable up to `frame_count` frames. Ignored if the node has restarted since.
    Sync { node: u32, incarnation: u32, frame_count: usize },
    /// Two nodes connect if they can.
    Connect(u32, u32),
    /// The periodic timer of this node's large-value transfers fires.
    TransfersTick(u32),
    /// Sets the extra delay of this node's links.
    SetDelay(u32, Duration),
    /// A timer of a simulated client or operator.
    Timer(Timer),
}

/// A message in flight.
#[derive(Clone, Debug)]
pub(super) struct MessageInFlight {
    pub(super) from: u32,
    pub(super) to: u32,
    /// The number of the connection that it was sent on. A pair's connections are numbered from 1.
    pub(super) connection: u32,
    /// How often the receiver had started when the message was sent. A later start does not get the message.
    pub(super) incarnation: u32,
    pub(super) body: MessageBody,
}

/// The content of a message in flight.
#[derive(Clone, Debug)]
pub(super) enum MessageBody {
    /// A message between two replicas of a shard.
    Replication(Arc<Payload>),
    /// An encoded message of `protocol::cluster`.
    Routed(Arc<Vec<u8>>),
    /// A frame of `protocol::transfer`.
    Transfer(Bytes),
}

impl MessageBody {
    /// Its size on the wire.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Replication(payload) => payload.bytes,
            Self::Routed(frame) => frame.len(),
            Self::Transfer(frame) => frame.len(),
        }
    }
}

/// A replication message, shared by all its receivers.
#[derive(Debug)]
pub(super) struct Payload {
    pub(super) envelope: Envelope,
    /// The encoded message, if receivers are to decode it.
    pub(super) frame: Option<Bytes>,
    /// The size of the encoded message.
    pub(super) bytes: usize,
}

impl Payload {
    pub(super) fn new(envelope: Envelope, frame: Bytes, receivers_decode: bool) -> Self {
        Self { envelope, bytes: frame.len(), frame: receivers_decode.then_some(frame) }
    }

    /// Returns the message as a receiver gets it: decoded from the frame if there is one, or else cloned.
    pub(super) fn received_envelope(&self) -> Envelope {
        match &self.frame {
            Some(frame) => codec::decode(frame).expect("what was encoded can be decoded"),
            None => self.envelope.clone(),
        }
    }

    /// Like `received_envelope`, but avoids a clone for the last receiver.
    pub(super) fn into_envelope(self) -> Envelope {
        if self.frame.is_some() { self.received_envelope() } else { self.envelope }
    }
}

/// Packets of one message that were lost and are to be sent again.
#[derive(Debug)]
pub(super) struct Resend {
    /// The QUIC stream that carries the message.
    pub(super) stream: StreamKey,
    /// The number of the message within the stream.
    pub(super) number: u64,
    /// How many packets are missing.
    pub(super) missing_packet_count: usize,
    /// The size of each packet.
    pub(super) packet_bytes: usize,
    /// The latest arrival time of the message's packets that were not lost.
    pub(super) last_arrival_at: Time,
    /// How often the missing packets have been sent.
    pub(super) attempts: u32,
}

/// Identifies one direction of one stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct StreamKey {
    pub(super) from: u32,
    pub(super) to: u32,
    pub(super) connection: u32,
    /// The gossip round that the stream belongs to. `None` is the stream of pushes, and the made-up round id `u64::MAX`
    /// is the stream of consensus votes.
    pub(super) round: Option<RoundId>,
}

/// A queue in the order of time.
#[derive(Debug)]
pub(super) struct Schedule<D = Scheduled> {
    queue: BTreeMap<(Time, u64), D>,
    last_sequence_number: u64,
}

impl<D> Schedule<D> {
    pub(super) fn new() -> Self {
        Self { queue: BTreeMap::new(), last_sequence_number: 0 }
    }

    pub(super) fn push(&mut self, at: Time, entry: D) {
        self.last_sequence_number += 1;
        self.queue.insert((at, self.last_sequence_number), entry);
    }

    /// Removes and returns the next entry, unless it is due after `end`.
    pub(super) fn pop_until(&mut self, end: Time) -> Option<(Time, D)> {
        let next = self.queue.first_entry()?;
        let (at, _) = *next.key();
        (at <= end).then(|| (at, next.remove()))
    }
}

/// Narrows the index of a node or an act for a queue entry.
pub(super) fn to_u32(number: usize) -> u32 {
    u32::try_from(number).expect("fewer than four thousand million nodes and acts")
}
