//! The hedging delay: how long a node waits for a reply to forwarded requests before it also sends them to another
//! node.

use std::time::Duration;

/// The shortest delay. It is twice the shortest time that a backup voter waits for the primary before it proposes.
pub(crate) const HEDGE_DELAY_MIN: Duration = Duration::from_millis(50);

/// Slow replies raise the wait up to this, a quarter of a request's timeout.
const HEDGE_DELAY_MAX: Duration = Duration::from_millis(1_250);

/// How long replies have recently taken. It rises at once and falls slowly.
#[derive(Debug, Default)]
pub(crate) struct HedgeDelay(Duration);

impl HedgeDelay {
    /// Records how long a reply took. The stored time rises at once, but falls by at most an eighth per reply.
    pub(crate) fn observe(&mut self, waited: Duration) {
        self.0 = waited.max(self.0 * 7 / 8);
    }

    /// Returns the delay for a link with this round trip.
    pub(crate) fn limit(&self, round_trip: Duration) -> Duration {
        (HEDGE_DELAY_MIN + 4 * round_trip).max((2 * self.0).min(HEDGE_DELAY_MAX))
    }
}
