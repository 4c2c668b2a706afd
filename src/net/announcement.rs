//! Warns a peer of the latency that an injected link fault (`faults.rs`) is about to add.
//!
//! Measurements of the round trip show such a jump only after the peer's timeouts have already fired. So the node with
//! the fault first sends an *announcement* of the added delay, and repeats it while the fault lasts. An announcement is
//! a one-byte datagram, which older versions ignore.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quinn::Connection;

use crate::lock::Mutex;

/// Marks a datagram of one byte as an announcement. The other bits count [`ANNOUNCEMENT_UNIT`]s.
const ANNOUNCEMENT_FLAG: u8 = 0x80;
const ANNOUNCEMENT_UNIT: Duration = Duration::from_millis(40);
/// How often an added delay is announced again.
pub(super) const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a received announcement stays valid.
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(10);
/// How many times a change is announced, each in its own packet, in case the link loses some.
const ANNOUNCEMENT_COPIES: usize = 3;
/// How long a change of latency waits for those packets to be sent. That normally takes well under 1 ms.
const ANNOUNCEMENT_WAIT_MAX: Duration = Duration::from_millis(100);
/// How often that wait checks whether a packet has been sent.
const ANNOUNCEMENT_POLL: Duration = Duration::from_micros(100);

/// The fault delays that the two ends of one link have announced.
#[derive(Default)]
pub(super) struct AnnouncedDelays {
    delays: Mutex<FaultDelays>,
}

/// The delays that faults at each end add to the round trip, each with the time of its last announcement.
#[derive(Default)]
struct FaultDelays {
    local: Option<(Duration, Instant)>,
    by_peer: Option<(Duration, Instant)>,
}

impl AnnouncedDelays {
    /// Returns the total delay that faults at both ends add to the round trip.
    pub(super) fn delay(&self, now: Instant) -> Duration {
        let FaultDelays { local, by_peer } = *self.delays.lock();
        let by_peer =
            by_peer.filter(|(_, announced_at)| now < *announced_at + ANNOUNCEMENT_LIFETIME);
        local.into_iter().chain(by_peer).map(|(delay, _)| delay).sum()
    }

    /// Handles a one-byte datagram, which may be an announcement.
    pub(super) fn receive(&self, now: Instant, byte: u8) {
        if let Some(units) = byte.checked_sub(ANNOUNCEMENT_FLAG) {
            self.delays.lock().by_peer = Some((ANNOUNCEMENT_UNIT * u32::from(units), now));
        }
    }

    /// Announces that a local fault is about to add `delay` to the round trip. Blocks until the announcement has been
    /// sent, so that the fault does not delay it, but for at most `ANNOUNCEMENT_WAIT_MAX`. Must not be called on the
    /// QUIC thread, which does the sending.
    pub(super) fn announce_change(&self, connection: &Connection, delay: Duration) {
        let deadline = Instant::now() + ANNOUNCEMENT_WAIT_MAX;
        let datagrams_sent = || connection.stats().frame_tx.datagram;
        for _ in 0..ANNOUNCEMENT_COPIES {
            let sent_before = datagrams_sent();
            self.announce(connection, delay);
            while datagrams_sent() == sent_before && Instant::now() < deadline {
                std::thread::sleep(ANNOUNCEMENT_POLL);
            }
        }
    }

    /// Repeats the announcement of `delay`, the delay in effect, or makes the first one on a new link. The link calls
    /// this once per `ANNOUNCEMENT_INTERVAL`.
    pub(super) fn announce_again(&self, connection: &Connection, delay: Duration) {
        let is_due = match self.delays.lock().local {
            // Half an interval is enough, so that a call that comes slightly early is not skipped.
            Some((_, announced_at)) => announced_at.elapsed() >= ANNOUNCEMENT_INTERVAL / 2,
            None => !delay.is_zero(),
        };
        if is_due {
            self.announce(connection, delay);
        }
    }

    fn announce(&self, connection: &Connection, delay: Duration) {
        self.delays.lock().local = (!delay.is_zero()).then(|| (delay, Instant::now()));
        // Sending fails only on a closed connection, which needs no announcement.
        connection.send_datagram(Bytes::from(vec![encode_delay(delay)])).ok();
    }
}

/// Returns the byte that announces `delay`, rounded down to whole units and capped at the 127 that fit.
fn encode_delay(delay: Duration) -> u8 {
    let units = delay.as_millis() / ANNOUNCEMENT_UNIT.as_millis();
    ANNOUNCEMENT_FLAG.saturating_add(u8::try_from(units).unwrap_or(u8::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_secs(4);

    #[test]
    fn an_announcement_holds_until_it_is_withdrawn_or_expires() {
        let (now, announced) = (Instant::now(), AnnouncedDelays::default());
        announced.receive(now, encode_delay(SLOW));
        // The other one-byte datagram, a probe from `outage.rs`, must not replace the announcement.
        announced.receive(now, b'?');
        assert_eq!(announced.delay(now), SLOW);
        assert_eq!(announced.delay(now + ANNOUNCEMENT_LIFETIME), Duration::ZERO);
        announced.receive(now, encode_delay(Duration::ZERO));
        assert_eq!(announced.delay(now), Duration::ZERO);
    }
}
