//! The boundary of a shard: what goes in and what comes out.
//!
//! The shape is that of etcd's `Ready`: one value in, one value out, and a fixed order in which what
//! came out is carried out: `append` (make durable), `send` (try, never wait), `events`, `reply`,
//! `wake`. Many inputs may share one output, hence one sync; pushes of several writes to the same
//! peers are then one message.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::event::Event;
use super::message::{Envelope, Message, RoundId, Scope, Span, WIRE_VERSION};
use super::outcome::{Failure, Outcome, Refusal};
use super::record::Append;
use super::switch::{SwitchOrder, Switched};
use crate::protocol::command::operation::{Answer, Argument, End, Moment, Operation, Refused};
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, Origin, ShardId};
use crate::protocol::model::stamp::{Dot, Epoch, Stamp};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::store::Fingerprint;

pub use super::outcome::Token;

/// The most bytes of a push on the stream of pushes; a larger write travels on a stream of its own.
pub const PUSH_BYTES_MAX: usize = 64 * 1024;

/// An event for a shard to handle.
#[derive(Debug)]
pub enum Input<'a> {
    /// A client asks for a change.
    Request(Token, Request<'a>),
    /// A message came from a peer.
    Message(NodeId, Envelope),
    /// A peer can be reached, with its round trip; also told when the round trip changes.
    PeerUp(NodeId, Duration),
    /// A peer can no longer be reached.
    PeerDown(NodeId),
    /// The journal is synced up to the records that had this number in `Append::tell`.
    Durable(u64),
    /// The timer that [`Output::wake`] asked for has fired. Carries the wall-clock time, which TTLs use.
    Wake(WallTime),
}

/// A change that a client asks for.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// Executes a client's operation; see `operation`.
    Operate {
        /// What is asked for.
        operation: &'a Operation<'a>,
        /// When, and with which random seed.
        moment: Moment,
    },
    /// Like [`Request::Operate`], but ordered after the writes that share its output.
    OperateInOrder {
        /// What is asked for: something that only reads.
        operation: &'a Operation<'a>,
        /// When, and with which random seed.
        moment: Moment,
    },
    /// Pushes elements to an existing list, and replies with its length, or with [`Reply::Nothing`] if there is none.
    /// Only in eventual mode.
    Push {
        /// The key of the list.
        key: Argument<'a>,
        /// The elements, at least one.
        elements: &'a [Argument<'a>],
        /// To which end.
        end: End,
        /// When.
        moment: Moment,
    },
    /// Sets a string.
    Set {
        /// The key.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
    },
    /// Sets strings as one write; of a key named twice the last value counts.
    SetAll(&'a [(&'a [u8], &'a [u8])]),
    /// Deletes keys as one write; answers how many showed something.
    Delete(&'a [&'a [u8]]),
    /// Asks a peer whether it holds a dot, and all before it of its origin.
    Ask {
        /// The peer.
        peer: NodeId,
        /// The dot; without it the answer tells only what the peer holds.
        dot: Option<Dot>,
    },
    /// Retires another member: it stops to hold up the collection of tombstones, and is not believed
    /// any more until it comes back again.
    Retire {
        /// The member.
        node: NodeId,
    },
    /// Leaves the roster for good: from now on this node does not take part again by itself.
    Leave,
    /// Takes part after all, under a new origin: what is known of the old one is that it has left.
    Stay,
    /// Fetches a peer's full copy, and joins it with this node's data.
    Rebuild,
    /// Switches the consistency mode of the cluster; the reply comes when that is done, or cannot be.
    Switch(&'a SwitchOrder),
}

impl Request<'_> {
    /// Whether it reads or writes keys of clients, and nothing else.
    pub fn is_about_keys(&self) -> bool {
        matches!(
            self,
            Self::Operate { .. }
                | Self::OperateInOrder { .. }
                | Self::Push { .. }
                | Self::Set { .. }
                | Self::SetAll(_)
                | Self::Delete(_)
        )
    }
}

/// The answer to a [`Request`].
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// An operation was executed.
    Operated {
        /// What the client is told.
        answer: Answer,
        /// The stamp and the name of the last cell, if anything was written.
        written: Option<(Stamp, Dot)>,
    },
    /// Written, with this stamp and dot; `changed` keys showed something before.
    Written {
        /// The place in the order.
        stamp: Stamp,
        /// The name of the last cell: whoever holds it and all before it holds the write.
        dot: Dot,
        /// How many keys a deletion found.
        changed: usize,
    },
    /// Nothing was there to be changed.
    Nothing,
    /// Not done: the key belongs to the store itself.
    Reserved,
    /// Not done: there is no such member, or none that could be retired from here.
    Unknown,
    /// It has begun.
    Begun,
    /// Not done: the Lamport counter or the sequence numbers are exhausted.
    Exhausted,
    /// Not done: a key, a value or all together are longer than the bounds in `cell`, or than this
    /// node takes.
    TooLarge,
    /// Not done: the cells take more memory than this node may use.
    OutOfMemory,
    /// Not done: the node cannot make anything durable now. Said by the node, not by its shard.
    Unwritable,
    /// Not done, or it is not known whether it was.
    Refused(Refusal),
    /// What came of the wish for a switch of the mode.
    Switched(Switched),
    /// What a peer answered to [`Request::Ask`].
    Answer {
        /// The peer.
        peer: NodeId,
        /// Whether it holds the dot and all before it.
        covers: bool,
        /// The hash of what it holds.
        hash: DigestHash,
        /// The fingerprint of its cells.
        fingerprint: Fingerprint,
    },
}

impl Reply {
    /// The peer that has answered that it holds what it was asked about, if this is such an answer.
    pub fn covering(&self) -> Option<NodeId> {
        match self {
            Self::Answer { peer, covers: true, .. } => Some(*peer),
            _ => None,
        }
    }
}

/// On which stream a message travels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// The long-lived stream of pushes.
    Push,
    /// The long-lived stream of what the replicated log and switches say: nothing bulky is before it.
    Vote,
    /// A stream of its own for each round and direction; `last` closes it.
    Exchange {
        /// The round.
        round: RoundId,
        /// Whether nothing follows.
        last: bool,
    },
}

/// A message to be sent: tried once, never waited for.
#[derive(Debug)]
pub struct Send {
    /// The peers that get it.
    pub to: Arc<[NodeId]>,
    /// The stream.
    pub lane: Lane,
    /// The message.
    pub envelope: Envelope,
    /// About how many bytes of writes it has.
    bytes: usize,
    /// The peers that exchange its large values among themselves.
    pub(crate) forwarders: Vec<NodeId>,
}

impl Send {
    /// About how many bytes of writes it has.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The work that a shard leaves to its caller, in this order. `Shard::finish` completes it.
#[derive(Debug, Default)]
pub struct Output {
    /// Records to be made durable.
    pub append: Append,
    /// Messages to be sent.
    pub send: Vec<Send>,
    /// What happened.
    pub events: Vec<Event>,
    /// Answers to requests.
    pub reply: Vec<(Token, Reply)>,
    /// When to come back with [`Input::Wake`]; replaces an earlier time.
    pub wake: Option<Time>,
    /// Unused; kept for programs written against 0.1.0.
    pub unsaid: Option<u64>,
    /// Allows batching of pushes. The caller then calls `Shard::finish` again at
    /// [`Shard::speaks_at`](crate::protocol::shard::Shard::speaks_at).
    pub comes_back: bool,
}

/// Numbers about a shard, for status and metrics. Counters count from the start of the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Counters {
    /// Writes accepted from clients.
    pub writes_local: u64,
    /// Writes from peers that were missing here.
    pub writes_remote: u64,
    /// Writes from peers that were here already.
    pub writes_repeated: u64,
    /// Writes dropped in favour of one whose writer did not know of them.
    pub conflicts: u64,
    /// Rounds opened here.
    pub rounds_opened: u64,
    /// Rounds opened by peers that found nothing different.
    pub rounds_equal: u64,
    /// Deltas received whole.
    pub deltas_filled: u64,
    /// Deltas given up, sent or received.
    pub deltas_given_up: u64,
    /// Equal vectors seen with different fingerprints.
    pub damage: u64,
    /// Messages refused: another shard, epoch or scope, or a quarantined peer.
    pub messages_refused: u64,
    /// Messages passed over: of an earlier incarnation of a peer, or of one that is not cleared.
    pub messages_gated: u64,
    /// Tombstones collected.
    pub tombstones_collected: u64,
    /// Keys that were forgotten because their deadlines had passed for everybody.
    pub keys_expired: u64,
    /// How often this node has resynced, or joined a full copy.
    pub rebuilds: u64,
    /// Peers quarantined, or found to be in a separate strong cluster.
    pub quarantined: u64,
    /// Writes that the replicated log has made here.
    pub writes_log: u64,
    /// Writes of an earlier epoch that do not count; see `strong`.
    pub orphans: u64,
    /// Writes dropped because too many gaps were open.
    pub writes_crowded_out: u64,
}

impl Output {
    /// Emits an event of strong mode.
    pub(crate) fn tell_strong(&mut self, event: super::strong_message::StrongEvent) {
        self.events.push(Event::Strong(Box::new(event)));
    }

    /// Forgets everything but keeps the memory.
    pub fn clear(&mut self) {
        self.append.reuse();
        self.send.clear();
        self.reply.clear();
        self.events.clear();
        self.wake = None;
        self.unsaid = None;
        self.comes_back = false;
    }
}

/// Wraps messages of one shard and adds them to an output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) shard: ShardId,
    pub(crate) epoch: Epoch,
    pub(crate) origin: Origin,
}

impl Sender {
    /// Adds a message to one peer.
    pub(crate) fn send(self, to: NodeId, lane: Lane, message: Message, output: &mut Output) {
        output.send.push(self.wrap([to].into(), lane, message, 0));
    }

    /// Adds a write that is pushed to peers, to a message for the same ones if there is room.
    ///
    /// Not to one of an earlier epoch: peers who are still in that one would take this for a write from the future,
    /// and its sender for a liar.
    #[inline]
    pub(crate) fn push(
        self,
        to: &Arc<[NodeId]>,
        relay: Option<Span>,
        mut write: Write,
        output: &mut Output,
    ) {
        let more = write.bytes();
        let has_room = |send: &&mut Send| {
            send.lane == Lane::Push
                && send.bytes + more <= PUSH_BYTES_MAX
                && send.envelope.epoch == self.epoch
                && (Arc::ptr_eq(&send.to, to) || send.to == *to)
        };
        for send in output.send.iter_mut().rev().filter(has_room) {
            match &mut send.envelope.message {
                Message::Push { writes, relay: theirs } if *theirs == relay => {
                    if let Some(last) = writes.last_mut()
                        && write.cover(last)
                    {
                        send.bytes -= last.bytes();
                        *last = write;
                    } else {
                        writes.push(write);
                    }
                    send.bytes += more;
                    return;
                }
                _ => {}
            }
        }
        let lane = if more <= PUSH_BYTES_MAX {
            Lane::Push
        } else {
            // Named by what it carries, so that it needs no random seed.
            Lane::Exchange { round: RoundId(write.stamp.origin.0 ^ write.seq), last: true }
        };
        let message = Message::Push { writes: vec![write], relay };
        output.send.push(self.wrap(Arc::clone(to), lane, message, more));
    }

    fn wrap(self, to: Arc<[NodeId]>, lane: Lane, message: Message, bytes: usize) -> Send {
        Send { to, lane, envelope: self.envelope(message), bytes, forwarders: Vec::new() }
    }

    pub(crate) fn envelope(self, message: Message) -> Envelope {
        let Self { shard, epoch, origin } = self;
        let scope = Scope::default();
        Envelope { version: WIRE_VERSION, shard, scope, epoch, origin, message }
    }
}

/// The reply to an operation, which has no effects.
impl From<Outcome> for Reply {
    fn from(outcome: Outcome) -> Self {
        let written = outcome.last_write();
        let answer = match outcome.answer.map_err(Failure::bare) {
            Ok(answer) => answer,
            Err(Failure::Refused(why)) => return Self::Refused(why),
            Err(Failure::OutOfMemory) => return Self::OutOfMemory,
            Err(Failure::TooLarge { .. }) => return Self::TooLarge,
            Err(Failure::Exhausted) => return Self::Exhausted,
            Err(Failure::Unwritable(_)) => return Self::Unwritable,
            Err(failure) => failure.as_answer(),
        };
        Self::Operated { answer, written }
    }
}

impl Reply {
    /// The reply to a plain write, such as [`Request::Set`](super::boundary::Request::Set).
    pub(crate) fn of_write(outcome: impl Into<Self>) -> Self {
        let (answer, written) = match outcome.into() {
            Self::Operated { answer, written } => (answer, written),
            refusal => return refusal,
        };
        match (answer, written) {
            (Answer::Refused(Refused::Reserved), _) => Self::Reserved,
            (Answer::Refused(_), _) => Self::TooLarge,
            (Answer::Integer(count), Some((stamp, dot))) => {
                Self::Written { stamp, dot, changed: usize::try_from(count).unwrap_or(0) }
            }
            (_, Some((stamp, dot))) => Self::Written { stamp, dot, changed: 0 },
            (_, None) => Self::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::cell::{CellWrite, Content};
    use crate::protocol::model::stamp::{Lamport, Stamp};

    /// An output may be of two epochs: the log ends one, and what clients were waiting to write goes out at once.
    #[test]
    fn a_message_has_writes_of_one_epoch() {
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
