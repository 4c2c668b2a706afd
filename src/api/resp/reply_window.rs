//! Limits how many deferred replies a client may have in flight. A reply is *deferred* if its outcome arrives later,
//! for example from the log or from another node.

/// The approximate memory budget for one client's deferred replies. Their size is not known in advance, so it is
/// estimated from the client's recent replies. A client that has read small values may have many replies in flight, and
/// exceeds the budget if those turn out to be large. So may a new client, with its first `INITIAL_LIMIT` replies.
const DEFERRED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The approximate memory overhead of a deferred reply, beyond its own bytes.
const DEFERRED_OVERHEAD_BYTES: usize = 256;

/// How many replies a new client may have in flight.
const INITIAL_LIMIT: usize = 16;

/// Each reply lowers the estimated size by this fraction of it (one eighth), unless the reply itself is longer.
const DECAY_DIVISOR: usize = 8;

/// Estimates the size of a client's deferred replies, and from that how many may be in flight. All of them can be in
/// memory before the client reads the first.
#[derive(Debug)]
pub(super) struct ReplyWindow {
    /// A decaying maximum of recent reply sizes, in bytes.
    estimated_reply_bytes: usize,
}

impl Default for ReplyWindow {
    fn default() -> Self {
        Self { estimated_reply_bytes: DEFERRED_BYTES_MAX / INITIAL_LIMIT }
    }
}

impl ReplyWindow {
    /// Records the length of a reply.
    pub(super) fn record(&mut self, bytes: usize) {
        let decayed = self.estimated_reply_bytes - self.estimated_reply_bytes / DECAY_DIVISOR;
        self.estimated_reply_bytes = bytes.max(decayed);
    }

    /// Returns how many deferred replies may be in flight at once.
    pub(super) fn limit(&self) -> usize {
        (DEFERRED_BYTES_MAX / self.estimated_reply_bytes.max(DEFERRED_OVERHEAD_BYTES)).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A large reply lowers the limit, and a series of small replies raises it again.
    #[test]
    fn large_replies_shrink_the_window() {
        let mut window = ReplyWindow::default();
        assert_eq!(window.limit(), 16);
        window.record(100 << 20);
        assert_eq!(window.limit(), 1);
        (0..200).for_each(|_| window.record(5));
        assert_eq!(window.limit(), DEFERRED_BYTES_MAX / DEFERRED_OVERHEAD_BYTES);
    }
}
