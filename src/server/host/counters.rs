//! Counts the messages that a node sends or drops, and the frames that it cannot decode.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;

use crate::protocol::model::time::Time;

/// The kinds of messages that are counted: those of [`crate::protocol::wire::message::Message::kind`], and the frames
/// of routing, of reports of reads, and of transfers.
const KINDS: [&str; 16] = [
    "push", "open", "digest", "delta", "credit", "decline", "ask", "answer", "members", "greet",
    "report", "publish", "strong", "route", "reads", "transfer",
];

/// How many messages and bytes of one kind were sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct MessageCount {
    /// The kind.
    pub kind: &'static str,
    /// The number of messages, counted once per recipient.
    pub messages: u64,
    /// Their bytes, before encryption and framing.
    pub bytes: u64,
}

/// Counts sent messages and their bytes by kind, and dropped messages.
#[derive(Debug, Default)]
pub(crate) struct SentCounters {
    /// The messages and the bytes of each kind in `KINDS`.
    kinds: [(AtomicU64, AtomicU64); KINDS.len()],
    /// Messages dropped for lack of room: outgoing ones at a full queue, and incoming ones at a full inbox or while the
    /// disk is behind.
    dropped: AtomicU64,
}

impl SentCounters {
    pub(crate) fn count(&self, kind: &str, bytes: usize) {
        if let Some(index) = KINDS.iter().position(|known| *known == kind) {
            let (message_count, byte_count) = &self.kinds[index];
            message_count.fetch_add(1, Ordering::Relaxed);
            byte_count.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    pub(crate) fn count_dropped(&self) {
        self.dropped.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    pub(crate) fn counts(&self) -> Vec<MessageCount> {
        let counts = KINDS.iter().zip(&self.kinds).map(|(kind, (messages, bytes))| MessageCount {
            kind,
            messages: messages.load(Ordering::Relaxed),
            bytes: bytes.load(Ordering::Relaxed),
        });
        counts.collect()
    }
}

/// The least time between two warnings about undecodable frames, so that a bad peer cannot flood the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Counts frames that could not be decoded, or that name a shard which does not exist.
#[derive(Debug, Default)]
pub(crate) struct UndecodableFrames {
    frames: AtomicU64,
    /// When the next warning is allowed, in nanoseconds of the node's clock.
    warns_at: AtomicU64,
}

impl UndecodableFrames {
    /// Counts a frame. Returns the total if a warning is due.
    pub(crate) fn count(&self, now: Time) -> Option<u64> {
        let count = self.frames.fetch_add(1, Ordering::Relaxed) + 1;
        let allowed_at = self.warns_at.load(Ordering::Relaxed);
        let next_allowed_at = (now + WARNING_INTERVAL).as_nanos();
        let order = Ordering::Relaxed;
        // If several threads get here at once, only the one that moves `warns_at` warns.
        let is_warning_due = now.as_nanos() >= allowed_at
            && self.warns_at.compare_exchange(allowed_at, next_allowed_at, order, order).is_ok();
        is_warning_due.then_some(count)
    }

    pub(crate) fn frames(&self) -> u64 {
        self.frames.load(Ordering::Relaxed)
    }
}
