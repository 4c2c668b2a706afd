//! Noticing that a link has gone silent, and noticing at once when it comes back.
//!
//! QUIC repeats what was not acknowledged at intervals that double each time. After a cut of a few
//! seconds the next repetition is seconds away, and so the link would stay silent although the
//! cable is back. So while something that wants an answer has been sent and nothing was heard, a
//! datagram of one byte goes out at every pulse. The first one that gets through is acknowledged,
//! and from this QUIC learns what was lost and sends it again at once.
//!
//! What must stay true: a healthy link is not probed. A packet that only acknowledges is never
//! answered, so silence after one means nothing; only frames that want an answer count. And an
//! answer takes a round trip, so silence begins to count after two of them.
//!
//! A link that stays silent has *stalled*, and `paths` may replace it. A healthy link has no timer: it is looked at when
//! it sends, which includes QUIC's repetitions.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use quinn::ConnectionStats;

use super::congestion::Watch;
use super::link::Link;
use super::{Net, driver};

/// How often a link is looked at while it sends, and probed while it is silent.
pub(super) const PULSE: Duration = Duration::from_millis(100);

/// The silence, beyond two round trips, after which a link has stalled: ten probes, so that mere loss does not move it.
const STALL_AFTER: Duration = Duration::from_secs(1);

/// Whether a link has stalled.
#[derive(Debug, Default)]
pub(super) struct Outage(AtomicBool);

/// What a link's silence is measured by.
#[derive(Debug, Default)]
struct Silence {
    /// Packets received, when last looked.
    received: u64,
    /// Frames sent that want an answer, when something was last received.
    asked: u64,
    /// The looks since then. Time in which this node did not run does not count.
    looks: u32,
}

impl Outage {
    pub(super) fn is_stalled(&self) -> bool {
        self.0.load(Relaxed)
    }
}

impl Silence {
    /// For how long an answer has been due at least. The first look may come with the question itself.
    fn look(&mut self, received: u64, asked: u64) -> Duration {
        if received != self.received || asked == self.asked {
            *self = Self { received, asked, looks: 0 };
            return Duration::ZERO;
        }
        self.looks += 1;
        PULSE * (self.looks - 1)
    }
}

impl Net {
    /// Probes a link while it is silent, and marks it while it has stalled. Never returns.
    pub(super) async fn watch(&self, link: &Arc<Link>) {
        let (watch, mut silence) = (Watch::of(&link.connection), Silence::default());
        loop {
            let stats = link.connection.stats();
            let silent = silence.look(stats.udp_rx.datagrams, asked(&stats));
            let is_stalled = silent > STALL_AFTER + 2 * link.round_trip();
            if link.outage.0.swap(is_stalled, Relaxed) != is_stalled {
                self.inner.links_changed.notify(usize::MAX);
            }
            if silent > 2 * stats.path.rtt {
                watch.extend_grace();
                ping(link);
            }
            if silent.is_zero() {
                watch.end_grace();
                watch.sent.listen().await;
            } else {
                driver::tick(PULSE).await;
            }
        }
    }
}

/// Makes the peer send an acknowledgement.
pub(super) fn ping(link: &Link) {
    // Nothing is lost with a probe that cannot be sent: it is a reminder, not a message.
    link.connection.send_datagram(Bytes::from_static(b"?")).ok();
}

/// How many frames were sent that a peer has to acknowledge.
fn asked(stats: &ConnectionStats) -> u64 {
    let sent = &stats.frame_tx;
    sent.stream + sent.datagram + sent.ping
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unanswered_question_is_silence() {
        let mut silence = Silence { received: 10, asked: 5, looks: 0 };
        for (received, asked, pulses, what) in [
            (10, 5, 0, "nothing asked"),
            (11, 6, 0, "asked and answered"),
            (11, 7, 0, "just asked"),
            (11, 7, 1, "not answered"),
            (11, 8, 2, "the probe was not answered either"),
            (12, 8, 0, "back"),
            (12, 8, 0, "quiet"),
            (12, 8, 0, "still quiet"),
        ] {
            assert_eq!(silence.look(received, asked), PULSE * pulses, "{what}");
        }
    }
}
