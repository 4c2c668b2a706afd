//! The per-second rates in `INFO`.

use std::time::{Duration, Instant};

use crate::lock::Mutex;

/// The shortest interval over which a rate is measured.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The recent growth rate of a counter. A query recomputes it if the last sample is at least a second old.
#[derive(Debug)]
pub(super) struct Rate(Mutex<RateSample>);

#[derive(Debug)]
struct RateSample {
    at: Instant,
    count: u64,
    per_second: u64,
}

impl Rate {
    pub(super) fn new(now: Instant) -> Self {
        Self(Mutex::new(RateSample { at: now, count: 0, per_second: 0 }))
    }

    /// Returns the rate per second, given the counter's current value.
    pub(super) fn per_second(&self, now: Instant, count: u64) -> u64 {
        let mut sample = self.0.lock();
        let elapsed = now.saturating_duration_since(sample.at);
        if elapsed >= SAMPLE_INTERVAL_MIN {
            let increase = count.saturating_sub(sample.count);
            let per_second = (increase as f64 / elapsed.as_secs_f64()).round() as u64;
            *sample = RateSample { at: now, count, per_second };
        }
        sample.per_second
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The queries at 500 ms and 2,100 ms come less than a second after the last sample, so they repeat its rate.
    #[test]
    fn the_rate_covers_the_time_since_the_last_sample() {
        let start = Instant::now();
        let rate = Rate::new(start);
        let rate_at = |millis, count| rate.per_second(start + Duration::from_millis(millis), count);
        assert_eq!(
            [rate_at(500, 100), rate_at(2_000, 400), rate_at(2_100, 9_000), rate_at(4_000, 400)],
            [0, 200, 200, 0]
        );
    }
}
