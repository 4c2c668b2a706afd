//! A link's current round trip, to which the timeouts of the layers above are scaled.
//!
//! QUIC's minimum never rises, and its smoothed estimate follows load. This one is the minimum of the
//! last few seconds. A measurement comes too late for a sudden jump, so a node that sets a latency
//! announces it to the peer first, in a datagram of one byte that older versions ignore.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quinn::Connection;

use crate::lock::Mutex;
use crate::protocol::model::slack::ROUND_TRIP_COVERED;

/// The measured minimum spans the current window of this length and the one before.
const WINDOW: Duration = Duration::from_secs(2);
/// Marks a datagram of one byte as an announcement. The other bits count [`ANNOUNCEMENT_UNIT`]s.
const ANNOUNCEMENT_FLAG: u8 = 0x80;
const ANNOUNCEMENT_UNIT: Duration = Duration::from_millis(40);
/// How often an added delay is announced again, and how long the peer believes it.
pub(super) const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(1);
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(10);
/// Packets that announce a change, in case the link loses some.
const ANNOUNCEMENT_COPIES: usize = 3;
/// How long a change waits for those packets to leave. That normally takes well under 1 ms.
const ANNOUNCEMENT_WAIT_MAX: Duration = Duration::from_millis(100);
const ANNOUNCEMENT_POLL: Duration = Duration::from_micros(100);

/// The recent minimum of a connection's round-trip samples. Clones share the result.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentMinimum {
    window_end: Option<Instant>,
    current: Option<Duration>,
    previous: Option<Duration>,
    result_micros: Arc<AtomicU64>,
}

impl RecentMinimum {
    pub(super) fn record(&mut self, now: Instant, sample: Duration) {
        if self.window_end.is_none_or(|end| now >= end) {
            (self.window_end, self.previous) = (Some(now + WINDOW), self.current.take());
        }
        if self.current.is_none_or(|current| sample < current) {
            self.current = Some(sample);
            let minimum = sample.min(self.previous.unwrap_or(sample));
            let micros = u64::try_from(minimum.as_micros()).unwrap_or(u64::MAX);
            self.result_micros.store(micros, Ordering::Relaxed);
        }
    }

    fn get(&self) -> Duration {
        Duration::from_micros(self.result_micros.load(Ordering::Relaxed))
    }
}

/// What is known of one link's round trip.
pub(super) struct RoundTrip {
    measured: RecentMinimum,
    added: Mutex<Added>,
}

/// What faults add to the round trip, each with the time of its last announcement.
#[derive(Default)]
struct Added {
    here: Option<(Duration, Instant)>,
    by_peer: Option<(Duration, Instant)>,
}

impl RoundTrip {
    pub(super) fn new(measured: RecentMinimum) -> Self {
        Self { measured, added: Mutex::default() }
    }

    /// The round trip of a link that is slow or has been slowed down, else zero. Shorter measurements
    /// are ignored because queues under load cause them too.
    pub(super) fn if_slow(&self, now: Instant) -> Duration {
        let Added { here, by_peer } = *self.added.lock();
        let by_peer = by_peer.filter(|(_, at)| now < *at + ANNOUNCEMENT_LIFETIME);
        let added: Duration = here.into_iter().chain(by_peer).map(|(delay, _)| delay).sum();
        let measured = Some(self.measured.get()).filter(|it| *it > ROUND_TRIP_COVERED);
        added.max(measured.unwrap_or_default())
    }

    /// Takes in a datagram of one byte, which may be an announcement.
    pub(super) fn receive(&self, now: Instant, byte: u8) {
        if let Some(units) = byte.checked_sub(ANNOUNCEMENT_FLAG) {
            self.added.lock().by_peer = Some((ANNOUNCEMENT_UNIT * u32::from(units), now));
        }
    }

    /// Announces that a fault here is about to add `delay` to the round trip, and blocks until the
    /// announcement has left, so that the fault does not delay it. Not for the QUIC thread.
    pub(super) fn announce_change(&self, connection: &Connection, delay: Duration) {
        let deadline = Instant::now() + ANNOUNCEMENT_WAIT_MAX;
        let sent = || connection.stats().frame_tx.datagram;
        for _ in 0..ANNOUNCEMENT_COPIES {
            let before = sent();
            self.announce(connection, delay);
            while sent() == before && Instant::now() < deadline {
                std::thread::sleep(ANNOUNCEMENT_POLL);
            }
        }
    }

    /// Announces the delay in effect if that is due: periodically, and on a new link.
    pub(super) fn announce_again(&self, connection: &Connection, delay: Duration) {
        let is_due = match self.added.lock().here {
            Some((_, at)) => at.elapsed() >= ANNOUNCEMENT_INTERVAL / 2,
            None => !delay.is_zero(),
        };
        if is_due {
            self.announce(connection, delay);
        }
    }

    fn announce(&self, connection: &Connection, delay: Duration) {
        self.added.lock().here = (!delay.is_zero()).then(|| (delay, Instant::now()));
        // It fails only on a closed connection.
        connection.send_datagram(Bytes::from(vec![announcement(delay)])).ok();
    }
}

fn announcement(delay: Duration) -> u8 {
    let units = delay.as_millis() / ANNOUNCEMENT_UNIT.as_millis();
    ANNOUNCEMENT_FLAG.saturating_add(u8::try_from(units).unwrap_or(u8::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Duration = Duration::from_millis(1);
    const SLOW: Duration = Duration::from_secs(4);

    #[test]
    fn the_estimate_ignores_a_spike_follows_a_lasting_rise_and_falls_at_once() {
        let (start, mut samples) = (Instant::now(), RecentMinimum::default());
        let round_trip = RoundTrip::new(samples.clone());
        let series = [(FAST, false), (SLOW, false), (FAST, false), (SLOW, false), (SLOW, true)];
        for (window, (sample, is_slow)) in (0..).zip(series.into_iter().chain([(FAST, false)])) {
            samples.record(start + window * WINDOW, sample);
            assert_eq!(round_trip.if_slow(start), if is_slow { SLOW } else { Duration::ZERO });
        }
    }

    #[test]
    fn an_announcement_holds_until_it_is_withdrawn_or_expires() {
        let (now, round_trip) = (Instant::now(), RoundTrip::new(RecentMinimum::default()));
        round_trip.receive(now, announcement(SLOW));
        round_trip.receive(now, b'?');
        assert_eq!(round_trip.if_slow(now), SLOW);
        assert_eq!(round_trip.if_slow(now + ANNOUNCEMENT_LIFETIME), Duration::ZERO);
        round_trip.receive(now, announcement(Duration::ZERO));
        assert_eq!(round_trip.if_slow(now), Duration::ZERO);
    }
}
