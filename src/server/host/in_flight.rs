//! Keeps gossip from sending a large write again while it is still in flight to the same peer. This concerns the large
//! writes that do not travel as a transfer (`protocol::transfer`): writes of many small cells.
//!
//! On a slow link such a write takes many gossip rounds to arrive, and each of those rounds finds it missing and would
//! resend it. So a delta is dropped if its first chunk repeats a write in flight. That is safe, as any message of a
//! round may be lost. The delta's other writes come in a later round.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use crate::lock::Mutex;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::stamp::Dot;
use crate::protocol::wire::boundary::PUSH_BYTES_MAX;
use crate::protocol::wire::message::{Envelope, Message};

/// The frames of large writes, by receiver, shard and dot. A write is in flight as long as its `Weak` is alive.
#[derive(Default)]
pub(crate) struct InFlight(Mutex<HashMap<(NodeId, ShardId, Dot), Weak<Bytes>>>);

/// A frame whose lifetime is tracked. The link drops it once it is acknowledged or abandoned.
struct Tracked(Arc<Bytes>);

impl AsRef<[u8]> for Tracked {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl InFlight {
    /// Returns the frame to send for `envelope`, or `None` if it is a delta's first chunk and repeats a large write in
    /// flight.
    #[inline]
    pub(super) fn admit(&self, peer: NodeId, envelope: &Envelope, frame: Bytes) -> Option<Bytes> {
        let (writes, may_drop) = match &envelope.message {
            _ if frame.len() <= PUSH_BYTES_MAX => return Some(frame),
            Message::Push { writes, .. } => (writes, false),
            Message::Delta { chunk, .. } => (&chunk.writes, chunk.number == 0),
            _ => return Some(frame),
        };
        let Some(large_write) = writes.iter().rfind(|it| it.bytes() > PUSH_BYTES_MAX) else {
            return Some(frame);
        };
        let (mut frames, id) = (self.0.lock(), (peer, envelope.shard, large_write.dot()));
        if may_drop && frames.get(&id).is_some_and(|it| it.strong_count() > 0) {
            return None;
        }
        frames.retain(|_, it| it.strong_count() > 0);
        let frame = Arc::new(frame);
        frames.insert(id, Arc::downgrade(&frame));
        Some(Bytes::from_owner(Tracked(frame)))
    }

    /// Forgets a peer's frames, because a closed connection may keep them alive for a while.
    pub(crate) fn unlinked(&self, peer: NodeId) {
        self.0.lock().retain(|(to, ..), _| *to != peer);
    }
}
