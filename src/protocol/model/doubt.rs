//! The deadline for replying `UNKNOWN` to a write that is *in doubt*: it was proposed, forwarded or routed and has no
//! outcome yet, or it waits for the disk.
//!
//! Common clients give up after 5 s and silently repeat the command, which may then be applied twice. So the reply must
//! come sooner, counted from when the write reached the node that its client is connected to. Callers extend the
//! deadline for slow links and for transfers that make progress.

use std::time::Duration;

use super::time::Time;

/// The default timeout of redis-py.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time until a write is answered with `UNKNOWN`. It leaves 500 ms of `CLIENT_TIMEOUT` for the node to notice the
/// deadline, and for the reply to reach the client.
pub(crate) const IN_DOUBT_TIMEOUT: Duration = Duration::from_millis(4_500);

/// The least time that a write gets to complete once it is sent, even if it has waited in a queue until its deadline.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(100);

/// Returns the deadline of a write that arrived at `received` and has been in doubt since `sent`.
///
/// Returns `None` if the write was held for `CLIENT_TIMEOUT` or more before it was sent, as during a mode switch. A
/// client that still waits then evidently has a longer timeout, so it needs no early reply.
pub(crate) fn deadline(received: Time, sent: Time) -> Option<Time> {
    (sent < received + CLIENT_TIMEOUT)
        .then(|| (received + IN_DOUBT_TIMEOUT).max(sent + ATTEMPT_TIME_MIN))
}
