//! Extra time for deadlines on slow links.
//!
//! The protocol's fixed timeouts cover round trips up to [`ROUND_TRIP_COVERED`]. What a link takes
//! beyond that is its *slack*, and a deadline is extended by it once for each round trip that the
//! work may need. The extension is applied when the deadline is checked, so it also covers work that
//! began before the link slowed down.

use std::time::Duration;

use super::time::Time;

/// The longest round trip that needs no slack; all built-in profiles stay below it.
pub(crate) const ROUND_TRIP_COVERED: Duration = Duration::from_millis(250);

/// A longer round trip counts as this one, so that a peer cannot postpone deadlines without bound. It is 1.5 times the
/// round trip of a link with the greatest supported latency.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(6);

/// How long slack outlasts its cause, so that work which is already overdue can finish.
const LINGER: Duration = Duration::from_secs(3);

/// The slack of a link with this round trip.
pub(crate) fn of(round_trip: Duration) -> Duration {
    round_trip.min(ROUND_TRIP_MAX).saturating_sub(ROUND_TRIP_COVERED)
}

/// Returns the time to hear from the nearest `count` nodes, or from all if there are fewer. A node's round trip to
/// itself is zero.
pub(crate) fn round_trip_to_nearest(
    count: usize,
    round_trips: impl Iterator<Item = Duration>,
) -> Duration {
    let mut round_trips = Vec::from_iter(round_trips);
    round_trips.sort_unstable();
    round_trips.into_iter().take(count).max().unwrap_or_default()
}

/// The slack of the slowest among some links.
#[derive(Debug, Default)]
pub(crate) struct Slack {
    current: Duration,
    /// The slack before its last decrease, and the time until which that greater value still applies.
    lingering: (Duration, Time),
}

impl Slack {
    /// Sets the slack from the current round trip of the slowest link. A decrease takes effect only after `LINGER`.
    pub(crate) fn update(&mut self, now: Time, slowest_round_trip: Duration) {
        let slack = of(slowest_round_trip);
        // The second condition is false while an even greater value lingers, which must not be replaced.
        if slack < self.current && self.current == self.times(1, now) {
            self.lingering = (self.current, now + LINGER);
        }
        self.current = slack;
    }

    /// Returns the deadline extension for work that may need this many round trips.
    pub(crate) fn times(&self, round_trips: u32, now: Time) -> Duration {
        let (lingering, until) = self.lingering;
        let slack = if now < until { self.current.max(lingering) } else { self.current };
        round_trips * slack
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_far_node_counts_only_if_a_majority_needs_it() {
        let of_two =
            |seconds: &[u32]| round_trip_to_nearest(2, seconds.iter().map(|it| *it * SECOND));
        assert_eq!(
            [of_two(&[9, 0, 1]), of_two(&[9, 0]), of_two(&[3])],
            [SECOND, 9 * SECOND, 3 * SECOND]
        );
    }

    #[test]
    fn slack_rises_at_once_lingers_and_is_bounded() {
        let (mut slack, now) = (Slack::default(), Time::START);
        slack.update(now, ROUND_TRIP_COVERED);
        assert_eq!(slack.times(8, now), Duration::ZERO);
        slack.update(now, ROUND_TRIP_COVERED + 2 * SECOND);
        assert_eq!(slack.times(3, now), 6 * SECOND);
        slack.update(now, ROUND_TRIP_COVERED + SECOND);
        slack.update(now + SECOND, Duration::ZERO);
        assert_eq!(slack.times(1, now + SECOND), 2 * SECOND);
        assert_eq!(slack.times(1, now + LINGER), Duration::ZERO);
        assert_eq!(of(Duration::MAX), of(ROUND_TRIP_MAX));
    }
}
