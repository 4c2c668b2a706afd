//! Estimates a link's recent round trip, loss and rates. Every decision that depends on the network uses these
//! estimates.
//!
//! The transport provides a [`Reading`] of each link twice a second. A reading has a *sample*: the time from a packet
//! to its acknowledgement. The peer may delay that acknowledgement, so a sample gives only a lower and an upper bound
//! on the round trip. The estimate falls as soon as one upper bound is below it. It rises only when the lower bounds of
//! all recent samples are above it, so that a spike does not change it.
//!
//! An *echo* is a ping that the peer answers at once, so it measures the round trip exactly. Echoes cost traffic, and
//! are sent mainly to confirm a change. A steady link needs none, unless its round trip keeps a voter from being the
//! primary.
//!
//! A node is *loaded* while its own traffic may be filling a queue. Samples then overstate the round trip, so most long
//! ones are ignored.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::slack::ROUND_TRIP_COVERED;
use super::time::Time;

/// The longest that QUIC delays an acknowledgement.
pub(crate) const ACK_DELAY_MAX: Duration = Duration::from_millis(5);

/// The most by which a sample exceeds the round trip: the acknowledgement delay, plus a timer that fires late.
const SAMPLE_ERROR_MAX: Duration = ACK_DELAY_MAX.saturating_add(Duration::from_millis(1));

/// The number of recent samples that are kept. All of them must show a rise before the estimate rises.
const SAMPLES: usize = 5;

/// With this many packets in a reading, one of them is usually acknowledged at once. The reading's sample is then close
/// to the real round trip.
const BUSY_PACKETS: u64 = 8;

/// How long a link counts as new. During that time it may carry catch-up traffic.
const NEW_LINK_TIME: Duration = Duration::from_secs(2);

/// The number of echoes that make an estimate exact.
const ECHOES: u8 = 3;

/// The interval between the echoes that check whether the round trip has fallen.
const FALL_CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// How long a measured rate stays valid.
pub(crate) const RATE_LIFETIME: Duration = Duration::from_secs(30);

/// The time after which a packet has half its weight in the loss estimate.
const LOSS_HALF_LIFE: Duration = Duration::from_secs(20);

/// The number of packets needed to estimate loss. It also caps the weight of one reading, so that a burst does not
/// outweigh a quiet minute.
const LOSS_PACKETS: f32 = 20.0;

/// The smallest rise in loss that is reported to the peer.
const LOSS_STEP: f32 = 0.03;

/// The loss from which the operator is warned.
pub(crate) const LOSS_NOTABLE: f32 = 0.05;

/// A node that moves at most this many bytes per reading is not loaded: that builds no lasting queue, even at 2 Mbit/s.
const QUIET_BYTES: u64 = 64 << 10;

/// What the transport has seen on a link since the last reading.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reading {
    /// The shortest time from a packet to its acknowledgement.
    pub(crate) sample: Option<Duration>,
    pub(crate) sent_packets: u64,
    pub(crate) lost_packets: u64,
    /// Packets that QUIC has declared lost, but that may only be reordered. A later `lost_share` says how many were
    /// lost.
    pub(crate) suspect_packets: u64,
    /// The fraction of the suspect packets that the peer has confirmed as lost. It applies to all suspects since the
    /// last reading that had a `lost_share`.
    pub(crate) lost_share: Option<f32>,
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
}

/// A link's quality, as shown to operators.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Quality {
    pub(crate) round_trip: Duration,
    /// The share of lost packets in the worse direction.
    pub(crate) loss: Option<f32>,
}

/// A rate in bytes per second, with the time of its measurement. It expires after `RATE_LIFETIME`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rate(Option<(f32, Time)>);

/// The estimator for one link.
#[derive(Debug, Default)]
pub(crate) struct Estimate {
    round_trip: Option<Duration>,
    /// The least and greatest round trip that each of the last samples allows.
    bounds: VecDeque<(Duration, Duration)>,
    /// The round trip at the link's start, or after its last significant change.
    settled: Duration,
    was_refined: bool,
    echoes_due: u8,
    /// The round trip that periodic echoes check until it changes, and the time of the next echo.
    watched: (Option<Duration>, Time),
    /// The number of long samples on a busy link since the last sample that was near the estimate.
    long_samples: usize,
    /// Pending echoes that are sent only if `refine` is called, because only a voter needs that precision.
    echoes_optional: u8,
    /// An upper sample of the link's current round trip. Jitter does not change it.
    typical_high: Duration,
    /// The readings in a row without a reply.
    silent_readings: u8,
    /// When the link stops being new. Its first reading sets this.
    new_until: Option<Time>,
    /// The long samples in a row that were ignored because of load.
    ignored: u8,
    /// The sent and the lost packets, weighted by their age.
    packets: (f32, f32),
    /// The suspect packets, each with the weight of its reading.
    suspects: f32,
    has_new_loss: bool,
    reported_loss: f32,
    peers_loss: Option<f32>,
    read_at: Time,
    /// The bytes per second that arrived during the last reading.
    incoming: f32,
    /// The receive rate, measured by requesting padding from the peer.
    pub(crate) receiving: Rate,
}

/// Decides whether a node is loaded, which means that its own traffic may be filling a queue.
#[derive(Debug, Default)]
pub(crate) struct Load {
    /// The most bytes in one reading, with a slow decay. The node's links can carry at least that much.
    peak: u64,
}

/// Whether a round trip is so much longer than the `shortest` that noise does not explain it.
pub(crate) fn is_clearly_longer(time: Duration, shortest: Duration) -> bool {
    time > shortest.saturating_mul(2).saturating_add(Duration::from_millis(2))
}

impl Rate {
    pub(crate) fn of(bytes: u64, time: Duration, now: Time) -> Self {
        Self(Some((bytes as f32 / time.as_secs_f32().max(1e-6), now)))
    }

    pub(crate) fn at(self, now: Time) -> Option<f32> {
        self.0.filter(|(_, at)| now < *at + RATE_LIFETIME).map(|(rate, _)| rate)
    }
}

impl Load {
    /// Whether the load may be building a queue. `bytes` is the traffic of all links in one reading, and `measured` is
    /// a link's measured capacity for that time, or 0. Traffic well below the capacity, or below the peak if none is
    /// measured, left the queues empty for some of the time.
    pub(crate) fn is_high(&mut self, bytes: u64, measured: u64) -> bool {
        self.peak = bytes.max(self.peak - self.peak / 128);
        bytes > QUIET_BYTES.max(if measured > 0 { measured / 3 } else { self.peak / 5 * 4 })
    }
}

impl Estimate {
    /// Initializes the estimate with the handshake's round trip, unless it already has one.
    pub(crate) fn begin(&mut self, round_trip: Duration) {
        if self.round_trip.is_none() {
            (self.round_trip, self.settled, self.typical_high) =
                (Some(round_trip), round_trip, round_trip);
            self.bounds.push_back((Duration::ZERO, round_trip));
        }
    }

    /// Returns the estimated round trip, excluding queueing delay.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    /// Returns the estimated round trip, or more if the last sample shows a rise that is not confirmed yet.
    pub(crate) fn latest_round_trip(&self) -> Duration {
        self.round_trip.max(self.bounds.back().map(|it| it.0)).unwrap_or_default()
    }

    /// Whether the link seems slower than its estimate, but the samples were ignored because of load.
    pub(crate) fn has_unconfirmed_rise(&self) -> bool {
        self.ignored >= 2
    }

    /// Whether less than `NEW_LINK_TIME` has passed since the link's first reading.
    pub(crate) fn is_new(&self, now: Time) -> bool {
        self.new_until.is_none_or(|it| now < it)
    }

    /// Stops treating the link as new, for tests and simulations.
    #[cfg(any(test, feature = "cli"))]
    pub(crate) fn assume_old(&mut self) {
        self.new_until = Some(Time::START);
    }

    /// Returns the bytes per second that arrived during the last reading.
    pub(crate) fn incoming(&self) -> f32 {
        self.incoming
    }

    pub(crate) fn quality(&self) -> Option<Quality> {
        let loss = self.own_loss().into_iter().chain(self.peers_loss).reduce(f32::max);
        Some(Quality { round_trip: self.round_trip?, loss })
    }

    /// Updates the estimates from a reading, and schedules echoes if they are needed.
    pub(crate) fn read(&mut self, now: Time, reading: Reading, is_loaded: bool) {
        let elapsed = now.since(std::mem::replace(&mut self.read_at, now));
        self.new_until.get_or_insert(now + NEW_LINK_TIME);
        self.update_loss(reading, elapsed);
        self.incoming = reading.received_bytes as f32 / elapsed.as_secs_f32().max(1e-3);
        if let (Some(watched), at) = &mut self.watched
            && self.round_trip == Some(*watched)
            && *at <= now
        {
            (*at, self.echoes_due) = (now + FALL_CHECK_INTERVAL, self.echoes_due.max(1));
        }
        if let Some(sample) = reading.sample {
            self.add((sample.saturating_sub(SAMPLE_ERROR_MAX), sample), is_loaded);
            if self.round_trip.is_none_or(|it| !is_clearly_longer(sample, it)) {
                self.long_samples = 0;
            } else if !is_loaded && reading.sent_packets >= BUSY_PACKETS {
                self.long_samples += 1;
                if self.long_samples == SAMPLES {
                    self.echoes_optional = ECHOES;
                }
            }
        }
    }

    /// Ages the loss estimates by `elapsed`, and adds the packets of a reading.
    fn update_loss(&mut self, reading: Reading, elapsed: Duration) {
        let decay = 1.0 / (1.0 + std::f32::consts::LN_2 * elapsed.div_duration_f32(LOSS_HALF_LIFE));
        let (sent, lost) = (reading.sent_packets as f32, reading.lost_packets as f32);
        let suspects = reading.suspect_packets as f32;
        // An outage is not loss, and QUIC counts its packets only when it ends.
        let packets = sent.max(lost + suspects).max(LOSS_PACKETS);
        let weight = if self.silent_readings >= 2 { 0.0 } else { LOSS_PACKETS / packets };
        let confirmed =
            reading.lost_share.map_or(0.0, |it| it * std::mem::take(&mut self.suspects));
        self.suspects += suspects * weight;
        self.silent_readings = match reading {
            Reading { sample: None, received_bytes: 0, .. } => {
                self.silent_readings.saturating_add((sent > 0.0).into())
            }
            _ => 0,
        };
        (self.reported_loss, self.peers_loss) =
            (self.reported_loss * decay, self.peers_loss.map(|it| it * decay));
        self.has_new_loss = reading.lost_packets > 0 || confirmed > 0.0;
        // Stop the decay on a quiet link, so that enough packets remain to estimate its loss.
        let (sent_before, lost_before) = self.packets;
        let decay = if sent_before > 2.0 * LOSS_PACKETS { decay } else { 1.0 };
        self.packets =
            (sent_before * decay + sent * weight, lost_before * decay + lost * weight + confirmed);
    }

    /// Records the round trip of an echo.
    pub(crate) fn echo(&mut self, sample: Duration, is_loaded: bool) {
        self.add_sample((sample, sample), is_loaded);
    }

    /// Makes the estimate precise, as a voter needs it: schedules the optional echoes, which check a small rise.
    ///
    /// After the handshake or a fall, the estimate is only an upper bound. With `check_if_too_high`, echoes are also
    /// scheduled in that case, once.
    pub(crate) fn refine(&mut self, check_if_too_high: bool) {
        self.echoes_due = self.echoes_due.max(std::mem::take(&mut self.echoes_optional));
        if check_if_too_high && !std::mem::replace(&mut self.was_refined, true) {
            self.echoes_due = ECHOES;
        }
    }

    /// Schedules periodic echoes until the round trip changes. Samples cannot show a fall that is smaller than the
    /// acknowledgement delay, so without echoes a decision that penalizes this node for its round trip would last
    /// forever.
    pub(crate) fn watch_for_fall(&mut self) {
        self.watched.0 = self.round_trip;
    }

    /// Returns whether an echo is due, and if so counts it as sent.
    pub(crate) fn take_echo(&mut self) -> bool {
        let is_due = self.echoes_due > 0;
        self.echoes_due -= u8::from(is_due);
        is_due
    }

    /// Returns the loss to report to the peer, which cannot observe it, or `None` if no report is due. Both ends decay
    /// the last reported value, so a report is needed only when new losses exceed that value by `LOSS_STEP`.
    pub(crate) fn take_loss(&mut self) -> Option<f32> {
        self.reported_loss = self
            .own_loss()
            .filter(|loss| self.has_new_loss && loss - self.reported_loss >= LOSS_STEP)?;
        Some(self.reported_loss)
    }

    /// Stores the loss that the peer has reported. A value outside 0 to 1 clears the stored loss.
    pub(crate) fn on_loss_report(&mut self, loss: f32) {
        self.peers_loss = (0.0..=1.0).contains(&loss).then_some(loss);
    }

    /// Returns the loss of outgoing packets. One lost packet is discounted, because among few packets it would suggest
    /// a bad link.
    fn own_loss(&self) -> Option<f32> {
        let (sent, lost) = self.packets;
        (sent >= LOSS_PACKETS).then(|| ((lost - 1.0) / sent).clamp(0.0, 1.0))
    }

    /// Adds the lower and upper bound of one sample, updates the round trip, and schedules echoes to confirm a change.
    fn add_sample(&mut self, bounds @ (least, most): (Duration, Duration), is_loaded: bool) {
        let Some(before) = self.round_trip else { return };
        if is_loaded && (before..=ROUND_TRIP_COVERED).contains(&most) {
            self.ignored =
                if is_clearly_longer(least, before) { self.ignored.saturating_add(1) } else { 0 };
            return;
        }
        self.ignored = 0;
        self.bounds.drain(..(self.bounds.len() + 1).saturating_sub(SAMPLES));
        self.bounds.push_back(bounds);
        let (lower, upper) =
            self.bounds.iter().fold(bounds, |all, it| (all.0.min(it.0), all.1.min(it.1)));
        // An echo shows how much of the other samples was delay.
        let is_confirmed =
            least == most && self.bounds.iter().filter(|it| it.0 == it.1).count() >= ECHOES.into();
        let round_trip = if is_confirmed { upper } else { before.clamp(lower, upper) };
        self.round_trip = Some(round_trip);
        self.schedule_echoes(round_trip, bounds);
    }

    /// Schedules echoes if the new round trip, or the bounds of the latest sample, suggest that the link has changed.
    fn schedule_echoes(&mut self, round_trip: Duration, (least, most): (Duration, Duration)) {
        // Two round trips differ significantly if the gap exceeds both a sample's error and half of the shorter one.
        let differs = |one: Duration, other: Duration| {
            one.abs_diff(other) > SAMPLE_ERROR_MAX.max(one.min(other) / 2)
        };
        // First, the echoes that only a voter needs.
        if differs(round_trip, self.settled_round_trip)
            || is_clearly_longer(round_trip, self.settled_round_trip)
        {
            if round_trip > self.settled_round_trip {
                self.echoes_optional = ECHOES;
            } else {
                // An upper bound is enough until a caller of `refine` needs the exact value.
                self.was_refined = false;
            }
            self.settled_round_trip = round_trip;
        } else if is_clearly_longer(least, round_trip) && differs(least, round_trip) {
            // One long sample does not raise the estimate, so check it with an echo.
            self.echoes_optional = self.echoes_optional.max(1);
        }
        let highest = self.bounds.iter().map(|it| it.1).fold(most, Duration::max);
        if is_clearly_longer(round_trip, self.typical_high) {
            (self.typical_high, self.echoes_due) = (highest, ECHOES);
        } else if is_clearly_longer(self.typical_high, highest) {
            self.typical_high = highest;
        } else if is_clearly_longer(least, self.typical_high) && differs(least, self.typical_high) {
            // A quiet link has few samples and would take long to confirm the rise, so send an echo.
            self.echoes_due = self.echoes_due.max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Feeds ten readings of a quiet link with the `actual` round trip, and refines the estimate as a voter does.
    /// Returns the estimate and the number of echoes.
    fn read_ten_times(
        estimate: &mut Estimate,
        actual: Duration,
        is_loaded: bool,
    ) -> (Duration, usize) {
        let mut echoes = 0;
        for _ in 0..10 {
            let reading = Reading { sample: Some(actual + ACK_DELAY_MAX), ..Reading::default() };
            estimate.read(Time::START, reading, is_loaded);
            estimate.refine(true);
            if estimate.take_echo() {
                estimate.echo(actual, is_loaded);
                echoes += 1;
            }
        }
        (estimate.round_trip().unwrap(), echoes)
    }

    #[test]
    fn the_estimate_rises_and_falls_with_the_link_but_ignores_spikes_and_own_load() {
        let mut estimate = Estimate::default();
        assert_eq!(estimate.round_trip(), None);
        estimate.begin(MS);
        estimate.echo(4_000 * MS, false);
        assert_eq!(estimate.round_trip(), Some(MS));
        assert_eq!(read_ten_times(&mut estimate, 80 * MS, true).0, MS);
        for actual in [MS, 20 * MS, 40 * MS, MS / 4, 8 * MS, 4_000 * MS, MS] {
            assert_eq!(read_ten_times(&mut estimate, actual, false).0, actual);
            assert_eq!(read_ten_times(&mut estimate, actual, false), (actual, 0));
        }
        assert!(read_ten_times(&mut estimate, 4_000 * MS, true).0 > 3_990 * MS);
    }

    #[test]
    fn a_voter_sees_a_rise_within_the_error_of_samples() {
        let mut estimate = Estimate::default();
        estimate.begin(MS / 4);
        for _ in 0..10 {
            estimate.read(
                Time::START,
                Reading { sample: Some(4 * MS), sent_packets: 20, ..Reading::default() },
                IDLE,
            );
            estimate.refine(false);
            if estimate.take_echo() {
                estimate.echo(4 * MS, IDLE);
            }
        }
        assert_eq!(estimate.round_trip(), Some(4 * MS));
    }

    #[test]
    fn an_outage_is_not_loss() {
        let mut estimate = Estimate::default();
        for (received_bytes, lost_packets) in [(99, 0), (0, 0), (0, 0), (0, 0), (99, 30), (99, 0)] {
            let reading =
                Reading { sent_packets: 10, lost_packets, received_bytes, ..Reading::default() };
            estimate.read(Time::START, reading, IDLE);
        }
        assert_eq!(estimate.own_loss(), Some(0.0));
    }

    #[test]
    fn an_outage_is_not_loss_when_the_peer_confirms_it() {
        let mut estimate = Estimate::default();
        for (received_bytes, suspect_packets, lost_share) in
            [(99, 0, None), (0, 0, None), (0, 0, None), (99, 30, None), (99, 0, Some(1.0))]
        {
            let quiet = Reading { sent_packets: 10, ..Reading::default() };
            let reading = Reading { received_bytes, suspect_packets, lost_share, ..quiet };
            estimate.read(Time::START, reading, IDLE);
        }
        assert_eq!(estimate.own_loss(), Some(0.0));
    }

    #[test]
    fn both_ends_see_loss_come_and_go() {
        let ([mut sender, mut receiver], mut now) = (<[Estimate; 2]>::default(), Time::START);
        sender.begin(MS);
        receiver.begin(MS);
        assert_eq!(sender.quality().unwrap().loss, None);
        for (lost_packets, expected) in [(3, 0.11..0.16), (0, 0.0..0.01)] {
            for _ in 0..200 {
                now = now + 500 * MS;
                sender.read(
                    now,
                    Reading {
                        sent_packets: 20,
                        lost_packets,
                        received_bytes: 99,
                        ..Reading::default()
                    },
                    IDLE,
                );
                receiver.read(
                    now,
                    Reading { sent_packets: 20, received_bytes: 99, ..Reading::default() },
                    IDLE,
                );
                sender.take_loss().into_iter().for_each(|it| receiver.on_loss_report(it));
            }
            for loss in [&sender, &receiver].map(|it| it.quality().unwrap().loss.unwrap()) {
                assert!(expected.contains(&loss), "{loss}");
            }
        }
    }
}
