//! What is to come, in the order of virtual time.
//!
//! Two things due at the same instant happen in the order in which they were scheduled: a number
//! given at scheduling breaks the tie, so the order never depends on the queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::happening::{Incident, Timer};
use crate::protocol::codec;
use crate::protocol::message::{Envelope, RoundId};
use crate::protocol::time::Time;

/// Something that is due at some time. Nodes are 32-bit numbers here: there are millions of these.
#[derive(Debug)]
pub(super) enum Due {
    /// The times of the plan begin.
    Begin,
    /// An act of the plan, by its number.
    Act(u32),
    /// A message arrives.
    Deliver(Parcel),
    /// Lost packets of a message are sent again.
    Resend(Box<Resend>),
    /// A node wants to be woken.
    Wake(u32),
    /// Something that had to wait for a paused node.
    Late(Box<Incident>),
    /// A node learns that a peer can be reached.
    PeerUp(u32, u32),
    /// A node learns that a connection to a peer has ended.
    PeerDown { node: u32, peer: u32, connection: u32 },
    /// A cut between two nodes, by its description, begins or ends about now.
    LinkChanges(u32, u32),
    /// The connection between two nodes ends unless the cut between them was interrupted.
    Detect { pair: (u32, u32), since: Time },
    /// A node's disk has synced so many frames, in this life of the node.
    Sync { node: u32, instance: u32, frames: usize },
    /// Two nodes connect if they can.
    Connect(u32, u32),
    /// A node's transfers get their tick.
    Transfers(u32),
    /// A node's links get another delay.
    Delay(u32, Duration),
    /// A timer of whoever drives the world.
    Timer(Timer),
}

/// A message on its way.
#[derive(Clone, Debug)]
pub(super) struct Parcel {
    pub(super) from: u32,
    pub(super) to: u32,
    /// The number of the connection that it was sent on.
    pub(super) connection: u32,
    /// Which life of the receiver it was sent to.
    pub(super) incarnation: u32,
    pub(super) cargo: Cargo,
}

/// What a link can carry.
#[derive(Clone, Debug)]
pub(super) enum Cargo {
    Replication(Arc<Payload>),
    /// An encoded message of `protocol::cluster`.
    Routed(Arc<Vec<u8>>),
    /// A frame of `protocol::transfer`.
    Transfer(Bytes),
}

impl Cargo {
    /// Its size on the wire.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Replication(payload) => payload.bytes,
            Self::Routed(frame) => frame.len(),
            Self::Transfer(frame) => frame.len(),
        }
    }
}

/// What is in a message.
#[derive(Debug)]
pub(super) struct Payload {
    pub(super) envelope: Envelope,
    /// The bytes that travel, if they do.
    pub(super) frame: Option<Bytes>,
    pub(super) bytes: usize,
}

impl Payload {
    pub(super) fn new(envelope: Envelope, frame: Bytes, encode: bool) -> Self {
        Self { envelope, bytes: frame.len(), frame: encode.then_some(frame) }
    }

    /// The message as its receiver reads it.
    pub(super) fn read(&self) -> Envelope {
        match &self.frame {
            Some(frame) => codec::decode(frame).expect("what was encoded can be decoded"),
            None => self.envelope.clone(),
        }
    }

    /// The same for the last receiver.
    pub(super) fn open(self) -> Envelope {
        if self.frame.is_some() { self.read() } else { self.envelope }
    }
}

/// Packets of one message that were lost and are to be sent again.
#[derive(Debug)]
pub(super) struct Resend {
    pub(super) stream: StreamKey,
    /// The number of the message within the stream.
    pub(super) number: u64,
    pub(super) packets: usize,
    /// The bytes of each.
    pub(super) bytes: usize,
    /// When the last of the others arrives.
    pub(super) arrival: Time,
    pub(super) tries: u32,
}

/// Names one direction of one stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct StreamKey {
    pub(super) from: u32,
    pub(super) to: u32,
    pub(super) connection: u32,
    /// `None` is the stream of pushes.
    pub(super) round: Option<RoundId>,
}

/// A queue in the order of time.
#[derive(Debug)]
pub(super) struct Schedule<D = Due> {
    queue: BTreeMap<(Time, u64), D>,
    scheduled: u64,
}

impl<D> Schedule<D> {
    pub(super) fn new() -> Self {
        Self { queue: BTreeMap::new(), scheduled: 0 }
    }

    pub(super) fn push(&mut self, at: Time, due: D) {
        self.scheduled += 1;
        self.queue.insert((at, self.scheduled), due);
    }

    /// Takes the next thing, unless it is due after `end`.
    pub(super) fn pop_until(&mut self, end: Time) -> Option<(Time, D)> {
        let next = self.queue.first_entry().filter(|next| next.key().0 <= end)?;
        Some((next.key().0, next.remove()))
    }
}

/// Numbers of nodes and acts are small.
pub(super) fn small(number: usize) -> u32 {
    u32::try_from(number).expect("fewer than four thousand million nodes and acts")
}
