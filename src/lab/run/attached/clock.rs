//! Converts between a peer's monotonic clock and that of the *coordinator*, the member through which `compare --attach`
//! measures. Times at different machines can then be compared.
//!
//! The *offset* is the peer's clock minus the coordinator's. No message arrives before it is sent, so each request
//! gives an upper bound of the offset, and each response a lower bound. The fastest ones give the tightest bounds.
//! Their midpoint is exact on a symmetric link, and wrong by at most half the minimum round trip on any link (Cristian
//! 1989).

use std::time::Duration;

use crate::server::rpc::Timing;

/// The interval that contains a peer's clock minus the coordinator's. All fields are in seconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Offset {
    low: f64,
    high: f64,
    /// When it was measured, on the peer's clock.
    at: f64,
}

impl Offset {
    /// Derives the bounds from the timestamps of one call from the coordinator to the peer.
    pub(super) fn from_timing(Timing { caller, callee }: Timing) -> Self {
        let (request_sent, response_received) = (caller.0.as_secs_f64(), caller.1.as_secs_f64());
        let (request_received, response_sent) = (callee.0.as_secs_f64(), callee.1.as_secs_f64());
        Self {
            low: response_sent - response_received,
            high: request_received - request_sent,
            at: request_received,
        }
    }

    /// Intersects the interval with that of a later call.
    pub(super) fn narrow(&mut self, other: Self) {
        *self = Self { low: self.low.max(other.low), high: self.high.min(other.high), ..other };
    }

    /// Returns the most by which the estimate can be wrong: half the interval.
    pub(super) fn error(self) -> Duration {
        duration((self.high - self.low).abs() / 2.0)
    }

    /// Returns the most by which `to_coordinator` can be wrong, even if the clock has not drifted evenly until `later`.
    pub(super) fn error_until(self, later: Self) -> Duration {
        self.error().max(later.error()) + duration((later.estimate() - self.estimate()).abs())
    }

    /// Converts a time on the coordinator's clock to the peer's clock.
    pub(super) fn to_peer(self, time: Duration) -> Duration {
        duration(time.as_secs_f64() + self.estimate())
    }

    /// Converts a time on the peer's clock to the coordinator's clock. The offset is interpolated between this estimate
    /// and a `later` one, which cancels constant drift.
    pub(super) fn to_coordinator(self, later: Self, time: Duration) -> Duration {
        let time = time.as_secs_f64();
        let elapsed_fraction =
            ((time - self.at) / (later.at - self.at).max(f64::EPSILON)).clamp(0.0, 1.0);
        duration(time - self.estimate() - elapsed_fraction * (later.estimate() - self.estimate()))
    }

    /// Returns the offset in seconds.
    pub(super) fn estimate(self) -> f64 {
        self.low.midpoint(self.high)
    }
}

fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// Simulates a call at time `at` to a peer whose clock is `ahead`, and which takes 7 s to respond.
    fn call(at: u64, ahead: u64, request_delay: u64, response_delay: u64) -> Offset {
        let arrived = at + request_delay + ahead;
        let caller = (seconds(at), seconds(at + request_delay + 7 + response_delay));
        Offset::from_timing(Timing { caller, callee: (seconds(arrived), seconds(arrived + 7)) })
    }

    #[test]
    fn the_fastest_trip_in_each_direction_sets_the_bounds() {
        let mut offset = call(0, 300, 4, 90);
        offset.narrow(call(200, 300, 50, 4));
        assert_eq!((offset.to_peer(seconds(1)), offset.error()), (seconds(301), seconds(4)));
    }

    #[test]
    fn a_delay_in_one_direction_causes_the_full_error() {
        let offset = call(0, 300, 8, 0);
        assert_eq!((offset.to_peer(seconds(0)), offset.error()), (seconds(304), seconds(4)));
    }

    /// The peer's clock gains 10 s in 1,000 s. Halfway it is 305 s ahead, so its 805 s are the coordinator's 500 s.
    #[test]
    fn drift_is_interpolated() {
        let (before, after) = (call(0, 300, 0, 0), call(1_000, 310, 0, 0));
        assert_eq!(before.to_coordinator(after, seconds(805)), seconds(500));
        // The clock may also have gained it all at once.
        assert_eq!(before.error_until(after), seconds(10));
    }
}
