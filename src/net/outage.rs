//! Detects that a link has gone silent, and probes it so that it recovers as soon as the network does.
//!
//! QUIC retransmits with exponential backoff. After a cut of a few seconds the next retransmission is seconds away, so
//! the link would stay silent although the network is back. Therefore, while *ack-eliciting* frames (those that the
//! peer must acknowledge) get no response, the link sends a *probe*, a one-byte datagram, every `OUTAGE_POLL_INTERVAL`.
//! The first probe that gets through is acknowledged, from which QUIC learns what was lost and retransmits it at once.
//!
//! Invariant: this file does not probe a healthy link. ACK-only packets are never answered, so only silence after
//! ack-eliciting frames counts. An answer takes a round trip, so probing starts only after two round trips.
//!
//! A link that stays silent has *stalled*, and `paths.rs` may replace it. A healthy link has no timer: it is checked
//! when it sends, which includes QUIC's retransmissions.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use quinn::ConnectionStats;

use super::congestion::CongestionMonitor;
use super::link::Link;
use super::{Net, driver};

/// How often a link is checked while it sends, and probed while it is silent.
pub(super) const OUTAGE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A link has stalled after this much silence plus two round trips. That spans 10 probes, so random loss alone does not
/// cause a change of path.
const STALL_AFTER: Duration = Duration::from_secs(1);

/// Whether a link has stalled.
#[derive(Debug, Default)]
pub(super) struct Outage(AtomicBool);

/// Measures how long a link has been waiting for a response.
#[derive(Debug, Default)]
struct Silence {
    /// The count of received packets at the last poll.
    received: u64,
    /// The count of ack-eliciting frames sent, as of the last poll that saw a packet arrive.
    ack_eliciting: u64,
    /// The number of polls without a response. Counting polls excludes any time in which this node did not run.
    polls: u32,
}

impl Outage {
    pub(super) fn is_stalled(&self) -> bool {
        self.0.load(Relaxed)
    }
}

impl Silence {
    /// Takes the current counters, and returns a lower bound on how long a response has been outstanding. The first
    /// poll may coincide with the send, so it does not count.
    fn poll(&mut self, received: u64, ack_eliciting: u64) -> Duration {
        let peer_responded = received != self.received;
        let awaits_ack = ack_eliciting != self.ack_eliciting;
        if peer_responded || !awaits_ack {
            *self = Self { received, ack_eliciting, polls: 0 };
            return Duration::ZERO;
        }
        self.polls += 1;
        OUTAGE_POLL_INTERVAL * (self.polls - 1)
    }
}

impl Net {
    /// Probes a link while it is silent, and marks it while it has stalled. Never returns.
    pub(super) async fn monitor_outages(&self, link: &Arc<Link>) {
        let (monitor, mut silence) = (CongestionMonitor::of(&link.connection), Silence::default());
        loop {
            let stats = link.connection.stats();
            let silent_for = silence.poll(stats.udp_rx.datagrams, count_ack_eliciting(&stats));
            let is_stalled = silent_for > STALL_AFTER + 2 * link.round_trip();
            if link.outage.0.swap(is_stalled, Relaxed) != is_stalled {
                self.inner.links_changed.notify(usize::MAX);
            }
            if silent_for > 2 * stats.path.rtt {
                // The congestion window may be full of lost packets, so make room for the probe.
                monitor.allow_probe();
                elicit_ack(link);
            }
            if silent_for.is_zero() {
                monitor.reset_probe_allowance();
                monitor.packet_sent.listen().await;
            } else {
                driver::tick(OUTAGE_POLL_INTERVAL).await;
            }
        }
    }
}

/// Sends a probe, which makes the peer send an acknowledgement.
pub(super) fn elicit_ack(link: &Link) {
    // A probe carries no data, so a failure to send it does no harm.
    link.connection.send_datagram(Bytes::from_static(b"?")).ok();
}

/// Returns the number of ack-eliciting frames sent.
fn count_ack_eliciting(stats: &ConnectionStats) -> u64 {
    let sent = &stats.frame_tx;
    sent.stream + sent.datagram + sent.ping
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row is one poll: the two counters, and the expected silence in poll intervals.
    #[test]
    fn silence_counts_only_while_an_ack_is_outstanding() {
        let mut silence = Silence { received: 10, ack_eliciting: 5, polls: 0 };
        for (received, ack_eliciting, intervals, case) in [
            (10, 5, 0, "nothing asked"),
            (11, 6, 0, "asked and answered"),
            (11, 7, 0, "just asked"),
            (11, 7, 1, "not answered"),
            (11, 8, 2, "the probe was not answered either"),
            (12, 8, 0, "back"),
            (12, 8, 0, "quiet"),
            (12, 8, 0, "still quiet"),
        ] {
            assert_eq!(
                silence.poll(received, ack_eliciting),
                OUTAGE_POLL_INTERVAL * intervals,
                "{case}"
            );
        }
    }
}
