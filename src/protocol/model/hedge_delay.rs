//! The hedge delay of requests: how long a node waits for a reply to forwarded or routed requests before it also sends
//! them to another node. The delay after which a backup voter proposes is a different one (`strong::group::timing`).

use std::time::Duration;

/// The shortest delay. It is twice the shortest time that a backup voter waits for the primary before it proposes.
pub(crate) const HEDGE_DELAY_MIN: Duration = Duration::from_millis(50);

/// Slow replies raise the delay up to this, a quarter of a request's timeout. A slow link can raise it further.
const HEDGE_DELAY_MAX: Duration = Duration::from_millis(1_250);

/// The number of round trips that the delay allows for a reply, on top of `HEDGE_DELAY_MIN`.
const REPLY_ROUND_TRIPS: u32 = 4;

/// Stores how long replies have recently taken, and derives the delay from that.
#[derive(Debug, Default)]
pub(crate) struct HedgeDelay(Duration);

impl HedgeDelay {
    /// Records how long a reply took. The stored time rises at once, but falls by at most an eighth per reply.
    pub(crate) fn observe(&mut self, waited: Duration) {
        self.0 = waited.max(self.0 * 7 / 8);
    }

    /// Returns the delay for a link with this round trip.
    pub(crate) fn limit(&self, round_trip: Duration) -> Duration {
        let for_link = HEDGE_DELAY_MIN + REPLY_ROUND_TRIPS * round_trip;
        let for_recent_replies = (2 * self.0).min(HEDGE_DELAY_MAX);
        for_link.max(for_recent_replies)
    }
}
