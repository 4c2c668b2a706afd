//! The deadline for replying `UNKNOWN` to a write that is *in doubt*: it was proposed, forwarded or routed, and has no
//! outcome yet.
//!
//! Common clients give up after 5 s and silently repeat the command, which may then be applied twice. So the reply must
//! come sooner, counted from when the write reached its client's node. Callers extend the deadline for slow links and
//! for transfers that make progress.

use std::time::Duration;

use super::time::Time;

/// The default timeout of redis-py.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time until a write is answered with `UNKNOWN`. It leaves time for the next poll, and for the reply to reach the
/// client.
const IN_DOUBT_TIMEOUT: Duration = Duration::from_millis(4_500);

/// The least time for a write that has waited in a queue until about its deadline.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(100);

/// The deadline of a write that arrived at `received` and is in doubt since `sent`. `None` if it was held for so long, as
/// during a mode switch, that its client evidently has a longer timeout.
pub(crate) fn deadline(received: Time, sent: Time) -> Option<Time> {
    (sent < received + CLIENT_TIMEOUT)
        .then(|| (received + IN_DOUBT_TIMEOUT).max(sent + ATTEMPT_TIME_MIN))
}
