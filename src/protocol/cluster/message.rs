//! The messages that nodes of a partitioned cluster exchange besides replication: routed requests, their replies, and
//! the confirmations of a move.
//!
//! A node sends its clients' requests for a shard through that shard's `Route`, which picks a replica. Each request
//! travels as a `Call`, which is one encoded task, and several calls travel together in a `Batch`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::msgpack;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::stamp::{Dot, Epoch};
use crate::protocol::model::version::VersionVector;
use crate::protocol::transfer::{Kind, MessageSplitter, Subject};
use crate::protocol::wire::cutoff::Term;
use crate::protocol::wire::framing::ROUTED_PREFIX;
use crate::protocol::wire::outcome::{Failure, Outcome};
use crate::protocol::wire::relayed::Relayed;
use crate::protocol::wire::ticket::Ticket;

/// What the size estimates of a message and of a call add to the payload, for all other fields.
const MESSAGE_OVERHEAD_BYTES: usize = 64;
const CALL_OVERHEAD_BYTES: usize = 16;

/// A message about one shard. It may be lost when a link breaks, and the network layer never resends it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Requests for a replica. If no answer comes, the sender repeats those that are safe to repeat, or reports their
    /// outcome as unknown; see `route`.
    Batch(Batch),
    /// Answers to some calls of the batch with this id. Each comes with its call's index in the batch.
    Replies { batch: u64, replies: Vec<(u32, Relayed)> },
    /// Nothing of the batch was or will be executed here.
    Declined { batch: u64, why: Decline },
    /// Asks the receiver to confirm that it has durably stored the writes in `vector`. A move needs this before a new
    /// replica may serve, and before an old one is deleted. Repeated until it is confirmed.
    Check { id: u64, epoch: Epoch, vector: VersionVector },
    /// Answers the `Check` with this id: the sender has durably stored those writes.
    Confirmed { id: u64 },
}

/// Calls that a replica executes in order, or declines together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) id: u64,
    /// The dots of recent writes that the sender's clients made at other replicas. The receiver must have them before
    /// it executes the calls, so that those clients read their own writes.
    pub(crate) after: Vec<Dot>,
    /// The latest epoch of those writes.
    pub(crate) epoch: Epoch,
    pub(crate) calls: Arc<Vec<Call>>,
    /// The term of the sending node. The log applies the batch's writes only if that term has not ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) term: Option<Term>,
    /// How long ago the calls reached the sender, plus the round trip to the replica. The replica needs this to check
    /// that a TTL set by a call lasts its full length from the client's request (`strong::requests::leases`). `None` if
    /// the calls were sent at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) age: Option<Duration>,
}

/// One task of a batch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    /// The encoded `Task`.
    #[serde(with = "serde_bytes")]
    pub(crate) operation: Vec<u8>,
    pub(crate) kind: CallKind,
    /// In strong mode, an id that makes it safe to retry the call at another replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ticket: Option<Box<Ticket>>,
    /// The calls that one client has submitted together form a run. This is the index of the first call in this call's
    /// run. Used only at the sender.
    #[serde(skip)]
    pub(crate) run: u32,
}

/// How a call is ordered in strong mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum CallKind {
    Write,
    Read,
    /// A read that a client has pipelined among its writes. It goes through the log to keep its order.
    OrderedRead,
    /// A read that may be answered from the replica's own data, even if that is stale.
    StaleRead,
    /// A delete of keys that every replica has declined. In eventual mode, one with a full disk takes it now.
    UrgentDelete,
}

impl CallKind {
    pub(crate) fn is_write(self) -> bool {
        matches!(self, Self::Write | Self::UrgentDelete)
    }
}

/// Why a replica did not take a batch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Decline {
    /// It does not serve the shard, yet or any more.
    Moved,
    /// It cannot answer now, so the sender should try another replica. Despite the name, there are several causes: it
    /// is catching up, has halted, does not know the mode or has no handshake with a voter, or its node is shutting
    /// down or waits for disk space.
    Loading,
    /// It lacks earlier writes of the sender, such as those in [`Batch::after`].
    Behind,
    /// The batch contains writes, and the replica's node cannot store them, for this reason.
    Unwritable(String),
}

/// A message that a replica wants sent, possibly to its own node.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) to: NodeId,
    pub(crate) message: Message,
}

impl Message {
    pub(crate) fn encode(&self, shard: ShardId) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.estimated_bytes());
        bytes.extend(ROUTED_PREFIX);
        msgpack::append(&mut bytes, &(shard, self));
        bytes
    }

    /// Splits `frame`, this message's encoding, into parts for a large-value transfer. Returns `None` if the message is
    /// sent whole.
    pub(crate) fn split_for_transfer<'a>(
        &self,
        shard: ShardId,
        frame: &'a Bytes,
    ) -> Option<MessageSplitter<'a>> {
        let (kind, id, split_payloads): (_, _, fn(&mut MessageSplitter<'a>, &[u8])) = match self {
            Self::Batch(batch) => (Kind::Request, batch.id, MessageSplitter::split_requests),
            Self::Replies { batch, .. } => (Kind::Reply, *batch, MessageSplitter::split_replies),
            _ => return None,
        };
        let mut splitter = MessageSplitter::new(shard, kind, frame);
        split_payloads(&mut splitter, &frame[ROUTED_PREFIX.len()..]);
        // The subject tells the transfer which batch it carries, so that the batch's deadline is extended meanwhile.
        Some(splitter.split_rest()?.with_subject(Subject::Requests([id].into_iter().collect())))
    }

    /// Decodes a frame. Returns `None` if it is of another kind, such as a replication message.
    pub(crate) fn decode(
        frame: &[u8],
    ) -> Option<Result<(ShardId, Self), rmp_serde::decode::Error>> {
        Some(msgpack::decode(frame.strip_prefix(&ROUTED_PREFIX)?))
    }

    /// Returns the approximate encoded size.
    pub(crate) fn estimated_bytes(&self) -> usize {
        let payload_bytes: usize = match self {
            Self::Batch(batch) => batch.calls.iter().map(Call::estimated_bytes).sum(),
            Self::Replies { replies, .. } => replies.iter().map(|(_, it)| it.bytes()).sum(),
            _ => 0,
        };
        MESSAGE_OVERHEAD_BYTES + payload_bytes
    }

    /// Whether the message may be sent only once all of the replica's data is durable. Any other message waits only as
    /// long as the replies to local clients in the same `Output` do.
    pub(crate) fn needs_sync(&self) -> bool {
        matches!(self, Self::Confirmed { .. })
    }

    /// Returns what to send instead, if anything, when the journal sync that this message waited for has failed. The
    /// calls have run but may not be durable, so their outcome becomes unknown. A confirmation would be false, so it is
    /// dropped.
    pub(crate) fn after_failed_sync(self, failure: Failure) -> Option<Self> {
        match self {
            Self::Replies { batch, mut replies } => {
                let reply = || Relayed::from(Outcome::failed(failure.clone()));
                replies.iter_mut().for_each(|(_, it)| *it = reply());
                Some(Self::Replies { batch, replies })
            }
            Self::Confirmed { .. } => None,
            other => Some(other),
        }
    }
}

impl Call {
    /// Returns the approximate encoded size.
    pub(crate) fn estimated_bytes(&self) -> usize {
        self.operation.len() + CALL_OVERHEAD_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::id::Origin;
    use crate::protocol::wire::boundary::Sender;
    use crate::protocol::wire::codec;
    use crate::protocol::wire::message::{Message as Replication, RoundId};

    #[test]
    fn a_replication_message_never_decodes_as_a_cluster_message() {
        let sender = Sender { shard: ShardId(1), epoch: Epoch(0), origin: Origin(1) };
        let mut frame = codec::encode(&sender.envelope(Replication::Credit { round: RoundId(1) }));
        frame[..4].copy_from_slice(&ROUTED_PREFIX[..4]);
        assert!(Message::decode(&frame).is_none());
        let decoded = Message::decode(&Message::Confirmed { id: 7 }.encode(ShardId(3)));
        assert!(matches!(decoded, Some(Ok((ShardId(3), Message::Confirmed { id: 7 })))));
    }
}
