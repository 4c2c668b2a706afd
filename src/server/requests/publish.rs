//! Publishes messages to this node's listeners and to every peer.
//!
//! As in Redis, delivery is at most once and nothing is stored. Messages use the lowest-priority stream
//! ([`Lane::Talk`]), so they cannot delay replication. One publisher's messages keep their order.

use std::sync::Arc;

use super::Requests;
use crate::net::Lane;
use crate::protocol::message::{Message, PUBLISHED_BYTES_MAX, Published};
use crate::server::host::listeners::Listener;

/// About how many bytes of messages go into one frame: what a push carries, too.
const FRAME_BYTES_MAX: usize = 64 * 1024;

impl Requests {
    /// Publishes to all peers, and to all who listen here except for `except`.
    pub(crate) fn publish(&self, messages: &[Published], except: Option<&Arc<Listener>>) {
        let mut frames: Vec<Vec<Published>> = Vec::new();
        let mut room = 0;
        let travel = messages.iter().filter(|message| message.bytes() <= PUBLISHED_BYTES_MAX);
        for message in travel {
            let bytes = message.bytes();
            match frames.last_mut() {
                Some(frame) if bytes <= room => frame.push(message.clone()),
                _ => {
                    room = FRAME_BYTES_MAX;
                    frames.push(vec![message.clone()]);
                }
            }
            room = room.saturating_sub(bytes);
        }
        let mut guard = self.home.lock();
        // Earlier writes must reach the peers first.
        if self.home.has_batched_pushes() || !guard.is_direct() {
            guard.send_pushes();
        }
        let peers: Vec<_> = guard.shard().peers().collect();
        let wrap = |messages| guard.shard().wrap(Message::Publish { messages });
        let frames: Vec<_> = frames.into_iter().map(wrap).collect();
        drop(guard);
        for frame in frames {
            self.home.host.send(&peers, Lane::Talk, frame);
        }
        self.home.host.listeners.deliver(messages, except);
    }
}
