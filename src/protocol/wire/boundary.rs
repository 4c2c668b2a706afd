//! A shard's inputs and outputs.
//!
//! The design follows etcd's `Ready`: the shard takes one input and fills one output, which the caller processes in a
//! fixed order: `append` (make durable), `send` and `packets` (best effort, without blocking), `events`, `reply` and
//! `outcomes`, `wake`. Many inputs may share one output, and therefore one sync. Their pushes to the same peers are
//! then combined into one message.
//!
//! A client's task enters through `Shard::submit`, and its result is an `Outcome`. Everything else is an [`Input`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::event::Event;
use super::message::{Envelope, Message, RoundId, Scope, Span, WIRE_VERSION};
use super::outcome::{Failure, Outcome};
use super::record::Append;
use super::switch::{SwitchOrder, Switched};
use crate::protocol::model::cell::{Key, Write};
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, Origin, ShardId};
use crate::protocol::model::stamp::{Dot, Epoch, Stamp};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::store::{Fingerprint, LossReport};

pub use super::outcome::Token;

/// The most bytes of writes in one push on the push stream. A larger write, or a larger message of strong mode, gets a
/// stream of its own.
pub(crate) const PUSH_BYTES_MAX: usize = 64 * 1024;

/// Something for a shard to handle.
#[derive(Debug)]
pub enum Input<'a> {
    /// A request about the shard itself.
    Request(Token, Request<'a>),
    /// A message came from a peer.
    Message(NodeId, Envelope),
    /// A peer is reachable, with this round-trip time. Repeated when the round-trip time changes.
    PeerUp(NodeId, Duration),
    /// A peer can no longer be reached.
    PeerDown(NodeId),
    /// The journal is synced up to the records that carried this sync token (the field `Append::tell`).
    Durable(u64),
    /// The timer that [`Output::wake`] asked for has fired. Carries the wall-clock time, which TTLs use.
    Wake(WallTime),
}

/// A request about the shard itself: its members, its mode or its peers' copies.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// Asks a peer whether it holds a dot and all earlier dots of the same origin.
    Ask {
        /// The peer.
        peer: NodeId,
        /// The dot. With `None`, the answer only summarizes the peer's data.
        dot: Option<Dot>,
    },
    /// Retires another member. That member no longer blocks tombstone collection, and its messages are ignored until it
    /// rejoins.
    Retire {
        /// The member.
        node: NodeId,
    },
    /// Leaves the roster permanently. This node will not rejoin automatically.
    Leave,
    /// Cancels a `Leave`. The node rejoins under a new origin, because peers know the old one as having left.
    Stay,
    /// Starts a resync: fetches a peer's full copy, and joins it with this node's data.
    Resync,
    /// Switches the cluster's consistency mode. The reply comes when the switch has completed or failed.
    Switch(&'a SwitchOrder),
}

/// The answer to a [`Request`].
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// A roster entry was written, with this stamp.
    Written(Stamp),
    /// There was nothing to change.
    Nothing,
    /// The node to retire is no active member, or is this node itself.
    NoSuchMember,
    /// The requested resync or rejoin has started.
    Begun,
    /// The request was rejected, or its outcome is unknown.
    Failed(Failure),
    /// The outcome of a mode switch request.
    Switched(Switched),
    /// A peer's answer to [`Request::Ask`].
    Answer {
        /// The peer.
        peer: NodeId,
        /// Whether the peer holds the dot and all earlier dots of its origin.
        covers: bool,
        /// The hash of the peer's version vector.
        hash: DigestHash,
        /// The fingerprint of its cells.
        fingerprint: Fingerprint,
    },
}

/// The stream on which a message travels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// The long-lived stream for pushes, and for small messages such as handshakes, reports and queries.
    Push,
    /// The long-lived stream for messages that must not queue behind bulk data: those of the replicated log and of mode
    /// switches, and the control frames of transfers.
    Vote,
    /// A stream for one exchange, such as one direction of a round or one large push.
    Exchange {
        /// The round.
        round: RoundId,
        /// Whether this is the stream's last message.
        last: bool,
    },
}

/// An outgoing message. The caller tries to send it once, without blocking.
#[derive(Debug)]
pub struct Send {
    /// The recipients.
    pub to: Arc<[NodeId]>,
    /// The stream.
    pub lane: Lane,
    /// The message.
    pub envelope: Envelope,
    /// The approximate size of the message's writes.
    write_bytes: usize,
    /// The recipients that pass stripes of the message's large values on to each other, so that this node sends each
    /// value only once.
    pub(crate) forwarders: Vec<NodeId>,
}

impl Send {
    /// Returns the approximate size of the message's writes, in bytes.
    pub fn bytes(&self) -> usize {
        self.write_bytes
    }
}

/// An encoded frame of a large value's transfer.
#[derive(Debug)]
pub(crate) struct Packet {
    pub(crate) to: NodeId,
    pub(crate) lane: Lane,
    pub(crate) bytes: Bytes,
}

/// The work that a shard leaves to its caller, in the order of these fields. The caller first calls `Shard::finish`,
/// which completes the output.
#[derive(Debug, Default)]
pub struct Output {
    /// Records to be made durable.
    pub append: Append,
    /// Messages to be sent.
    pub send: Vec<Send>,
    /// Frames to be sent. There are none without `Shard::use_transfers`.
    pub(crate) packets: Vec<Packet>,
    /// Events to emit.
    pub events: Vec<Event>,
    /// The keys that cells were merged into, with or without an event. There are none without `Shard::track_touched`.
    pub(crate) touched: Vec<Key>,
    /// Answers to requests.
    pub reply: Vec<(Token, Reply)>,
    /// The outcomes of the tasks that `Shard::submit` has not answered at once.
    pub outcomes: Vec<(Token, Outcome)>,
    /// The writes that have lost a conflict. There are none without `Shard::enable_loss_records`.
    pub(crate) losses: Vec<LossReport>,
    /// When the caller should deliver [`Input::Wake`]. Replaces any previously requested time.
    pub wake: Option<Time>,
    /// Set by the caller, to let the shard hold back pushes for batching. The caller thereby promises to call
    /// `Shard::finish` again when they are due, at the time that `Shard::speaks_at` returns.
    pub comes_back: bool,
}

/// A shard's counters since the node started, for status and metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Counters {
    /// Writes that this node has issued outside the log, for clients or internally.
    pub writes_local: u64,
    /// Writes from peers that were missing here.
    pub writes_remote: u64,
    /// Writes from peers that were here already.
    pub writes_repeated: u64,
    /// Writes that lost to a concurrent write.
    pub conflicts: u64,
    /// Rounds opened here.
    pub rounds_opened: u64,
    /// Rounds opened by peers that found nothing different.
    pub rounds_equal: u64,
    /// Deltas received completely.
    pub deltas_filled: u64,
    /// Incoming and outgoing deltas that were abandoned.
    pub deltas_given_up: u64,
    /// How often a peer was reported to have the same version vector but a different fingerprint, which means
    /// corruption. The reports are rate-limited.
    pub damage: u64,
    /// Messages refused, for example because they have another shard, epoch or scope, or come from a quarantined peer.
    pub messages_refused: u64,
    /// Messages ignored because they came from an earlier incarnation of a peer or from a peer that no handshake has
    /// admitted, or because the fence of a mode switch keeps out that peer's writes.
    pub messages_gated: u64,
    /// Tombstones collected.
    pub tombstones_collected: u64,
    /// Keys purged after they had expired on all members.
    pub keys_expired: u64,
    /// How many resyncs this node has begun, plus the full copies that it has joined outside a resync.
    pub rebuilds: u64,
    /// Peers quarantined, or found to be in a separate strong cluster.
    pub quarantined: u64,
    /// Writes applied from the replicated log.
    pub writes_log: u64,
    /// Cells that a join has set aside as orphans; see `strong::orphans`.
    pub orphans: u64,
    /// Pushed writes that were dropped because the version vector had too many gaps or origins. A later round delivers
    /// them.
    pub writes_crowded_out: u64,
}

impl Output {
    /// Emits an event of strong mode.
    pub(crate) fn emit_strong(&mut self, event: super::strong_message::StrongEvent) {
        self.events.push(Event::Strong(Box::new(event)));
    }

    /// Empties the output, and keeps its allocations for reuse.
    pub fn clear(&mut self) {
        self.append.reuse();
        self.send.clear();
        self.packets.clear();
        self.events.clear();
        self.touched.clear();
        self.reply.clear();
        self.outcomes.clear();
        self.losses.clear();
        self.wake = None;
        self.comes_back = false;
    }
}

/// Appends a component's queue to a list of an [`Output`]. It copies nothing if that list is empty.
#[inline]
pub(crate) fn move_all<T>(queue: &mut Vec<T>, list: &mut Vec<T>) {
    if queue.is_empty() {
        return;
    }
    if list.is_empty() { std::mem::swap(queue, list) } else { list.append(queue) }
}

/// Puts a shard's messages into envelopes, and adds them to an output. Its fields are the envelope's header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) shard: ShardId,
    pub(crate) epoch: Epoch,
    pub(crate) origin: Origin,
}

impl Sender {
    /// Adds a message to one peer.
    pub(crate) fn send(self, to: NodeId, lane: Lane, message: Message, output: &mut Output) {
        let write_bytes = 0;
        output.send.push(self.wrap([to].into(), lane, message, write_bytes));
    }

    /// Adds a write to the output as a push to the peers `to`, who pass it on to the peers in `relay`, if any. The
    /// write is appended to an earlier push message with the same recipients if that has room.
    ///
    /// A write is never appended to a message of an earlier epoch. Peers that are still in that epoch would see a write
    /// from the future, and treat it as a protocol violation.
    #[inline]
    pub(crate) fn push(
        self,
        to: &Arc<[NodeId]>,
        relay: Option<Span>,
        mut write: Write,
        output: &mut Output,
    ) {
        let write_bytes = write.bytes();
        let has_room_for_write = |send: &&mut Send| {
            send.lane == Lane::Push
                && send.write_bytes + write_bytes <= PUSH_BYTES_MAX
                && send.envelope.epoch == self.epoch
                && (Arc::ptr_eq(&send.to, to) || send.to == *to)
        };
        for send in output.send.iter_mut().rev().filter(has_room_for_write) {
            match &mut send.envelope.message {
                Message::Push { writes, relay: queued_relay } if *queued_relay == relay => {
                    // If the message's last write is this origin's previous write to the same cell, send only the new
                    // one. `try_cover` makes it stand for the earlier write's dot too.
                    if let Some(last) = writes.last_mut()
                        && write.try_cover(last)
                    {
                        send.write_bytes -= last.bytes();
                        *last = write;
                    } else {
                        writes.push(write);
                    }
                    send.write_bytes += write_bytes;
                    return;
                }
                _ => {}
            }
        }
        let lane = if write_bytes <= PUSH_BYTES_MAX {
            Lane::Push
        } else {
            // Derive the stream's id from the write's dot, so that no random number is needed.
            Lane::Exchange { round: RoundId(write.stamp.origin.0 ^ write.seq), last: true }
        };
        let message = Message::Push { writes: vec![write], relay };
        output.send.push(self.wrap(Arc::clone(to), lane, message, write_bytes));
    }

    /// Builds an outgoing message. `write_bytes` is the size of its pushed writes, which limits batching.
    fn wrap(self, to: Arc<[NodeId]>, lane: Lane, message: Message, write_bytes: usize) -> Send {
        Send { to, lane, envelope: self.envelope(message), write_bytes, forwarders: Vec::new() }
    }

    pub(crate) fn envelope(self, message: Message) -> Envelope {
        let Self { shard, epoch, origin } = self;
        let scope = Scope::default();
        Envelope { version: WIRE_VERSION, shard, scope, epoch, origin, message }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::cell::{CellWrite, Content};
    use crate::protocol::model::stamp::{Lamport, Stamp};

    /// An output may span two epochs: when the log ends a strong epoch, the clients' writes that waited for the switch
    /// run and are pushed at once.
    #[test]
    fn writes_of_different_epochs_never_share_a_push() {
        let (shard, origin, to) = (ShardId(0), Origin(1), Arc::from([NodeId(2)]));
        let mut output = Output::default();
        for (seq, epoch) in [(1, 1), (2, 1), (3, 2)] {
            let epoch = Epoch(epoch);
            let stamp = Stamp { epoch, lamport: Lamport(seq), origin };
            let cell = CellWrite::whole_key("k", Content::from(&b"v"[..]));
            let write = Write::new(stamp, seq, vec![cell]);
            Sender { shard, epoch, origin }.push(&to, None, write, &mut output);
        }
        let epochs: Vec<_> = output.send.iter().map(|send| send.envelope.epoch.0).collect();
        assert_eq!(epochs, [1, 2]);
    }
}
