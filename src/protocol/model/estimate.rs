//! Estimates a link's recent round trip, loss and rates.
//!
//! The transport provides a [`Reading`] of each link twice a second. A reading has a *sample*: the time from a packet
//! to its acknowledgement. The peer may delay that acknowledgement, so a sample gives only a lower and an upper bound
//! on the round trip. A sample of 14 ms, for example, means a round trip of 8 to 14 ms.
//!
//! The estimate falls as soon as one upper bound is below it. It rises only when the lower bounds of all recent samples
//! are above it, so that a spike does not change it. An estimate of 10 ms thus falls to 7 ms after one sample of 7 ms,
//! but rises to 24 ms only after five samples of 30 ms.
//!
//! An *echo* is a ping that the peer answers at once, so it measures the round trip exactly. Echoes cost traffic, so
//! the estimator asks for them mainly to confirm a change. A voter needs more of them: one that is far from the others
//! should not be the primary, and a few milliseconds can decide that (see `schedule_voter_echoes`). A steady link needs
//! no echoes, unless its round trip keeps a voter from being the primary (see `watch_for_fall`).
//!
//! A node is *loaded* while its own traffic may be filling a queue. Samples then include the wait in that queue, so the
//! estimator ignores most of the long ones.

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
const SAMPLE_WINDOW: usize = 5;

/// With this many packets in a reading, one of them is usually acknowledged at once. The reading's sample is then close
/// to the real round trip.
const BUSY_PACKETS_MIN: u64 = 8;

/// How long a link counts as new. During that time it may carry catch-up traffic.
const NEW_LINK_TIME: Duration = Duration::from_secs(2);

/// The number of echoes that make an estimate exact.
const ECHOES_TO_CONFIRM: u8 = 3;

/// The interval between the echoes that check whether the round trip has fallen.
const FALL_CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// How long a measured rate stays valid.
pub(crate) const RATE_LIFETIME: Duration = Duration::from_secs(30);

/// The time after which a packet has half its weight in the loss estimate.
const LOSS_HALF_LIFE: Duration = Duration::from_secs(20);

/// The number of packets needed to estimate loss. One reading also counts as at most this many packets, so that a burst
/// of traffic does not outweigh a quiet minute.
const LOSS_SAMPLE_PACKETS: f32 = 20.0;

/// The smallest rise in loss that is reported to the peer.
const LOSS_REPORT_RISE_MIN: f32 = 0.03;

/// The operator is warned of a loss of at least this fraction.
pub(crate) const LOSS_WARNING_MIN: f32 = 0.05;

/// A node that sends and receives at most this many bytes per reading is not loaded: that builds no lasting queue, even
/// at 2 Mbit/s.
const QUIET_BYTES: u64 = 64 << 10;

/// With each reading, the peak traffic falls by itself divided by this number.
const PEAK_DECAY_DIVISOR: u64 = 128;

/// A round trip is clearly longer than another if it exceeds twice the other by more than this.
const ROUND_TRIP_NOISE: Duration = Duration::from_millis(2);

/// A rise counts as unconfirmed once this many long samples in a row have been ignored because of load.
const UNCONFIRMED_RISE_SAMPLES: u8 = 2;

/// After this many readings in which nothing came back, the link counts as having an outage. The packets of an outage
/// do not count as loss.
const OUTAGE_READINGS: u8 = 2;

/// What the transport has seen on a link since the last reading.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reading {
    /// The shortest time from a packet to its acknowledgement.
    pub(crate) sample: Option<Duration>,
    pub(crate) sent_packets: u64,
    pub(crate) lost_packets: u64,
    /// Packets that QUIC has declared lost, but that may only be reordered. A later `confirmed_lost_share` says how
    /// many were lost.
    pub(crate) suspect_packets: u64,
    /// The fraction of the suspect packets that the peer has confirmed as lost. It applies to all suspects since the
    /// last reading that had a `confirmed_lost_share`.
    pub(crate) confirmed_lost_share: Option<f32>,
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
    /// `None` until `begin` is called.
    round_trip: Option<Duration>,
    /// The lower and upper bound on the round trip from each of the last `SAMPLE_WINDOW` samples, oldest first.
    bounds: VecDeque<(Duration, Duration)>,
    /// The round trip at the link's start, or after its last significant change. `schedule_echoes_on_change` compares
    /// each new estimate with it, to decide whether a voter should measure the round trip again.
    baseline_round_trip: Duration,
    /// How long this link's samples usually get, jitter included: the highest recent upper bound at the time of the
    /// link's last clear change. A round trip far above it suggests a real rise, for which every node sends echoes.
    usual_upper_bound: Duration,
    /// How many samples of a busy link (see `BUSY_PACKETS_MIN`) were clearly longer than the estimate, since the last
    /// sample that was not.
    long_busy_samples: usize,
    /// The number of long samples in a row that were ignored because of load.
    ignored_samples: u8,

    /// The number of echoes to send.
    echoes_due: u8,
    /// Echoes that only a voter needs. They become due when a voter calls `schedule_voter_echoes`, and other nodes
    /// never send them.
    voter_echoes: u8,
    /// Whether `schedule_voter_echoes` has already scheduled the echoes that check for too high an estimate. A fall
    /// resets it.
    has_checked_too_high: bool,
    /// The estimate at the last call of `watch_for_fall`. Until the estimate changes, periodic echoes check whether the
    /// round trip has fallen.
    watched_round_trip: Option<Duration>,
    /// When the next of those periodic echoes is due.
    fall_check_at: Time,

    /// The weighted number of packets sent. Each packet has a weight of at most 1, which decays with its age.
    sent_weight: f32,
    /// The number of packets lost, weighted in the same way.
    lost_weight: f32,
    /// The weighted number of suspect packets, which only count as lost once a reading has a `confirmed_lost_share`.
    suspect_weight: f32,
    /// The number of readings in which packets were sent, since anything last came back.
    silent_readings: u8,
    /// Whether the last reading showed or confirmed a lost packet.
    has_new_loss: bool,
    /// The loss that this node last reported to the peer, decayed as at the peer.
    reported_loss: f32,
    /// The loss that the peer last reported for its own packets, decayed since.
    peers_loss: Option<f32>,

    /// When the link stops being new. Its first reading sets this.
    new_until: Option<Time>,
    /// The time of the last reading.
    last_reading_at: Time,
    /// The bytes per second that arrived during the last reading.
    incoming_rate: f32,
    /// The rate at which the link can carry data from the peer. `Transfers` measures it by asking the peer to send
    /// padding.
    pub(crate) receive_capacity: Rate,
}

/// Decides whether a node is loaded, which means that its own traffic may be filling a queue.
#[derive(Debug, Default)]
pub(crate) struct LoadDetector {
    /// The most bytes in one reading, with a slow decay. The node's links can carry at least that much.
    peak_bytes: u64,
}

/// Whether a round trip is so much longer than the `shortest` that noise does not explain it.
pub(crate) fn is_clearly_longer(time: Duration, shortest: Duration) -> bool {
    time > shortest.saturating_mul(2).saturating_add(ROUND_TRIP_NOISE)
}

impl Rate {
    /// Returns the rate of `bytes` that arrived within `time`, measured `now`.
    pub(crate) fn of(bytes: u64, time: Duration, now: Time) -> Self {
        // The minimum prevents a division by zero.
        let seconds = time.as_secs_f32().max(1e-6);
        Self(Some((bytes as f32 / seconds, now)))
    }

    /// Returns the rate, or `None` if none was measured or it has expired by `now`.
    pub(crate) fn at(self, now: Time) -> Option<f32> {
        let (rate, measured_at) = self.0?;
        (now < measured_at + RATE_LIFETIME).then_some(rate)
    }
}

impl LoadDetector {
    /// Records the traffic of all links in one reading, and returns whether the node is loaded. `capacity_bytes` is
    /// what a link was measured to carry in that time, or 0 if no rate is known.
    pub(crate) fn record_traffic(&mut self, bytes: u64, capacity_bytes: u64) -> bool {
        self.peak_bytes = bytes.max(self.peak_bytes - self.peak_bytes / PEAK_DECAY_DIVISOR);
        // Traffic up to a third of the capacity leaves the queues empty for some of the time, so it does not count as
        // load. If the capacity is unknown, the node counts as loaded while its traffic is near the recent peak: above
        // four fifths of it.
        let threshold =
            if capacity_bytes > 0 { capacity_bytes / 3 } else { self.peak_bytes / 5 * 4 };
        bytes > QUIET_BYTES.max(threshold)
    }
}

impl Estimate {
    /// Initializes the estimate with the handshake's round trip, unless it already has one.
    pub(crate) fn begin(&mut self, round_trip: Duration) {
        if self.round_trip.is_none() {
            self.round_trip = Some(round_trip);
            self.baseline_round_trip = round_trip;
            self.usual_upper_bound = round_trip;
            self.bounds.push_back((Duration::ZERO, round_trip));
        }
    }

    /// Returns the estimated round trip, excluding queueing delay.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.round_trip
    }

    /// Returns the estimated round trip, or more if the last sample shows a rise that is not confirmed yet.
    pub(crate) fn latest_round_trip(&self) -> Duration {
        let latest_lower_bound = self.bounds.back().map(|(sample_lower, _)| *sample_lower);
        self.round_trip.max(latest_lower_bound).unwrap_or_default()
    }

    /// Whether the link seems slower than its estimate, but the samples were ignored because of load.
    pub(crate) fn has_unconfirmed_rise(&self) -> bool {
        self.ignored_samples >= UNCONFIRMED_RISE_SAMPLES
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
    pub(crate) fn incoming_rate(&self) -> f32 {
        self.incoming_rate
    }

    pub(crate) fn quality(&self) -> Option<Quality> {
        let loss = self.own_loss().into_iter().chain(self.peers_loss).reduce(f32::max);
        Some(Quality { round_trip: self.round_trip?, loss })
    }

    /// Updates the estimates from a reading, and schedules echoes if they are needed.
    pub(crate) fn add_reading(&mut self, now: Time, reading: Reading, is_loaded: bool) {
        let elapsed = now.since(std::mem::replace(&mut self.last_reading_at, now));
        self.new_until.get_or_insert(now + NEW_LINK_TIME);
        self.update_loss(reading, elapsed);
        // The minimum prevents a division by zero.
        self.incoming_rate = reading.received_bytes as f32 / elapsed.as_secs_f32().max(1e-3);
        let is_watched =
            self.watched_round_trip.is_some() && self.watched_round_trip == self.round_trip;
        if is_watched && self.fall_check_at <= now {
            self.fall_check_at = now + FALL_CHECK_INTERVAL;
            self.echoes_due = self.echoes_due.max(1);
        }
        if let Some(sample) = reading.sample {
            self.add_sample((sample.saturating_sub(SAMPLE_ERROR_MAX), sample), is_loaded);
            // A rise of less than `SAMPLE_ERROR_MAX`, say from 0.25 to 4 ms, never moves the estimate, because a
            // delayed acknowledgement could explain it. But a busy link's acknowledgements are rarely delayed. So if
            // several of its samples are long, a voter checks the round trip with echoes.
            if self.round_trip.is_none_or(|it| !is_clearly_longer(sample, it)) {
                self.long_busy_samples = 0;
            } else if !is_loaded && reading.sent_packets >= BUSY_PACKETS_MIN {
                self.long_busy_samples += 1;
                if self.long_busy_samples == SAMPLE_WINDOW {
                    self.voter_echoes = ECHOES_TO_CONFIRM;
                }
            }
        }
    }

    /// Ages the loss estimates by `elapsed`, and adds the packets of a reading.
    fn update_loss(&mut self, reading: Reading, elapsed: Duration) {
        // This approximates an exponential decay with `LOSS_HALF_LIFE`.
        let decay = 1.0 / (1.0 + std::f32::consts::LN_2 * elapsed.div_duration_f32(LOSS_HALF_LIFE));
        let (sent, lost) = (reading.sent_packets as f32, reading.lost_packets as f32);
        let suspects = reading.suspect_packets as f32;
        let packets = sent.max(lost + suspects).max(LOSS_SAMPLE_PACKETS);
        // QUIC declares the packets of an outage lost only when the outage ends. An outage is not loss, so a reading
        // that follows silent ones gets no weight. Any other reading weighs at most `LOSS_SAMPLE_PACKETS` packets.
        let follows_outage = self.silent_readings >= OUTAGE_READINGS;
        let weight = if follows_outage { 0.0 } else { LOSS_SAMPLE_PACKETS / packets };
        let confirmed_lost = reading
            .confirmed_lost_share
            .map_or(0.0, |share| share * std::mem::take(&mut self.suspect_weight));
        self.suspect_weight += suspects * weight;
        let is_silent = reading.sample.is_none() && reading.received_bytes == 0;
        self.silent_readings =
            if is_silent { self.silent_readings.saturating_add(u8::from(sent > 0.0)) } else { 0 };
        self.reported_loss *= decay;
        self.peers_loss = self.peers_loss.map(|loss| loss * decay);
        self.has_new_loss = reading.lost_packets > 0 || confirmed_lost > 0.0;
        // On a quiet link, the decay would leave fewer than the `LOSS_SAMPLE_PACKETS` that an estimate needs. So it
        // pauses while the total is low.
        let packet_decay = if self.sent_weight > 2.0 * LOSS_SAMPLE_PACKETS { decay } else { 1.0 };
        self.sent_weight = self.sent_weight * packet_decay + sent * weight;
        self.lost_weight = self.lost_weight * packet_decay + lost * weight + confirmed_lost;
    }

    /// Records the round trip of an echo.
    pub(crate) fn add_echo(&mut self, sample: Duration, is_loaded: bool) {
        self.add_sample((sample, sample), is_loaded);
    }

    /// Schedules the echoes that a voter needs, to judge whether it is too far from the others to be the primary.
    ///
    /// If samples have suggested that the estimate is too low, the echoes in `voter_echoes` become due. The
    /// estimate may also be too high, because after the handshake or a fall it is only an upper bound.
    /// `check_if_too_high` asks for echoes that check this too. They are scheduled only once, until the next fall.
    pub(crate) fn schedule_voter_echoes(&mut self, check_if_too_high: bool) {
        self.echoes_due = self.echoes_due.max(std::mem::take(&mut self.voter_echoes));
        if check_if_too_high && !std::mem::replace(&mut self.has_checked_too_high, true) {
            self.echoes_due = ECHOES_TO_CONFIRM;
        }
    }

    /// Schedules periodic echoes until the estimate changes.
    ///
    /// A voter calls this while its round trips keep it from being the primary. Samples cannot show a fall that is
    /// smaller than the acknowledgement delay, so without echoes the voter might never notice that its link has become
    /// fast again.
    pub(crate) fn watch_for_fall(&mut self) {
        self.watched_round_trip = self.round_trip;
    }

    /// Returns whether an echo is due, and if so counts it as sent.
    pub(crate) fn take_due_echo(&mut self) -> bool {
        let is_due = self.echoes_due > 0;
        self.echoes_due -= u8::from(is_due);
        is_due
    }

    /// Returns the loss of this node's packets to report to the peer, or `None` if no report is due. The peer cannot
    /// observe that loss itself.
    ///
    /// Both ends let the last reported value decay in the same way, so a falling loss needs no report. One is due only
    /// if packets were just lost, and the loss now exceeds the decayed value by `LOSS_REPORT_RISE_MIN`.
    pub(crate) fn take_loss_report(&mut self) -> Option<f32> {
        self.reported_loss = self.own_loss().filter(|loss| {
            self.has_new_loss && loss - self.reported_loss >= LOSS_REPORT_RISE_MIN
        })?;
        Some(self.reported_loss)
    }

    /// Stores the loss that the peer has reported. A value outside 0 to 1 clears the stored loss.
    pub(crate) fn on_loss_report(&mut self, loss: f32) {
        self.peers_loss = (0.0..=1.0).contains(&loss).then_some(loss);
    }

    /// Returns the loss of outgoing packets. One lost packet is discounted, because among few packets it would suggest
    /// a bad link.
    fn own_loss(&self) -> Option<f32> {
        let (sent, lost) = (self.sent_weight, self.lost_weight);
        (sent >= LOSS_SAMPLE_PACKETS).then(|| ((lost - 1.0) / sent).clamp(0.0, 1.0))
    }

    /// Adds the lower and upper bound of one sample, updates the round trip, and schedules echoes to confirm a change.
    fn add_sample(
        &mut self,
        bounds @ (sample_lower, sample_upper): (Duration, Duration),
        is_loaded: bool,
    ) {
        let Some(previous) = self.round_trip else { return };
        // Under load, a sample above the estimate may only show this node's own queue, so ignore it. The exception is a
        // sample above `ROUND_TRIP_COVERED`, the longest round trip that the protocol's fixed timeouts allow for.
        // Whatever its cause, those timeouts must then be extended.
        if is_loaded && (previous..=ROUND_TRIP_COVERED).contains(&sample_upper) {
            self.ignored_samples = if is_clearly_longer(sample_lower, previous) {
                self.ignored_samples.saturating_add(1)
            } else {
                0
            };
            return;
        }
        self.ignored_samples = 0;
        let surplus = (self.bounds.len() + 1).saturating_sub(SAMPLE_WINDOW);
        self.bounds.drain(..surplus);
        self.bounds.push_back(bounds);
        // Queueing only makes samples longer, so the shortest recent ones are closest to the round trip itself. Both
        // bounds therefore take the minimum.
        let lower = self.bounds.iter().map(|(low, _)| *low).fold(sample_lower, Duration::min);
        let upper = self.bounds.iter().map(|(_, high)| *high).fold(sample_upper, Duration::min);
        // Only an echo has two equal bounds. Once `ECHOES_TO_CONFIRM` of the recent samples are echoes, `upper` is
        // taken as the exact round trip. Until then, the estimate moves only as far as it must to lie between the
        // bounds.
        let is_echo = sample_lower == sample_upper;
        let is_confirmed = is_echo
            && self.bounds.iter().filter(|(low, high)| low == high).count()
                >= ECHOES_TO_CONFIRM.into();
        let round_trip = if is_confirmed { upper } else { previous.clamp(lower, upper) };
        self.round_trip = Some(round_trip);
        self.schedule_echoes_on_change(round_trip, bounds);
    }

    /// Schedules echoes if the new round trip, or the bounds of the latest sample, suggest that the link has changed.
    fn schedule_echoes_on_change(
        &mut self,
        round_trip: Duration,
        (sample_lower, sample_upper): (Duration, Duration),
    ) {
        // Two round trips differ significantly if the gap exceeds both a sample's error and half of the shorter one.
        let differs_significantly = |one: Duration, other: Duration| {
            one.abs_diff(other) > SAMPLE_ERROR_MAX.max(one.min(other) / 2)
        };
        // First, the echoes that only a voter needs: it wants the exact value after every significant change.
        if differs_significantly(round_trip, self.baseline_round_trip)
            || is_clearly_longer(round_trip, self.baseline_round_trip)
        {
            if round_trip > self.baseline_round_trip {
                self.voter_echoes = ECHOES_TO_CONFIRM;
            } else {
                // After a fall, the estimate is only an upper bound. Let `schedule_voter_echoes` check it again if its
                // caller asks for that.
                self.has_checked_too_high = false;
            }
            self.baseline_round_trip = round_trip;
        } else if is_clearly_longer(sample_lower, round_trip)
            && differs_significantly(sample_lower, round_trip)
        {
            // One long sample does not raise the estimate, so check it with an echo.
            self.voter_echoes = self.voter_echoes.max(1);
        }
        // Second, the echoes that every node sends. They confirm a rise beyond the link's usual jitter. After a clear
        // rise (first branch) or fall (second branch), the recent samples define what is usual.
        let highest = self.bounds.iter().map(|(_, high)| *high).fold(sample_upper, Duration::max);
        if is_clearly_longer(round_trip, self.usual_upper_bound) {
            (self.usual_upper_bound, self.echoes_due) = (highest, ECHOES_TO_CONFIRM);
        } else if is_clearly_longer(self.usual_upper_bound, highest) {
            self.usual_upper_bound = highest;
        } else if is_clearly_longer(sample_lower, self.usual_upper_bound)
            && differs_significantly(sample_lower, self.usual_upper_bound)
        {
            // A quiet link has few samples and would take long to confirm the rise, so send an echo.
            self.echoes_due = self.echoes_due.max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Values for the argument `is_loaded`.
    const LOADED: bool = true;
    const IDLE: bool = false;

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
            estimate.add_reading(Time::START, reading, is_loaded);
            let check_if_too_high = true;
            estimate.schedule_voter_echoes(check_if_too_high);
            if estimate.take_due_echo() {
                estimate.add_echo(actual, is_loaded);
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
        estimate.add_echo(4_000 * MS, IDLE);
        assert_eq!(estimate.round_trip(), Some(MS));
        assert_eq!(read_ten_times(&mut estimate, 80 * MS, LOADED).0, MS);
        for actual in [MS, 20 * MS, 40 * MS, MS / 4, 8 * MS, 4_000 * MS, MS] {
            assert_eq!(read_ten_times(&mut estimate, actual, IDLE).0, actual);
            assert_eq!(read_ten_times(&mut estimate, actual, IDLE), (actual, 0));
        }
        assert!(read_ten_times(&mut estimate, 4_000 * MS, LOADED).0 > 3_990 * MS);
    }

    /// The round trip rises from 0.25 ms to 4 ms, which is less than `SAMPLE_ERROR_MAX`. The samples of the busy link
    /// only cause echoes, and those raise the estimate.
    #[test]
    fn a_voter_sees_a_rise_within_the_error_of_samples() {
        let mut estimate = Estimate::default();
        estimate.begin(MS / 4);
        for _ in 0..10 {
            estimate.add_reading(
                Time::START,
                Reading { sample: Some(4 * MS), sent_packets: 20, ..Reading::default() },
                IDLE,
            );
            let check_if_too_high = false;
            estimate.schedule_voter_echoes(check_if_too_high);
            if estimate.take_due_echo() {
                estimate.add_echo(4 * MS, IDLE);
            }
        }
        assert_eq!(estimate.round_trip(), Some(4 * MS));
    }

    /// Nothing arrives for three readings, and the next one reports 30 packets as lost.
    #[test]
    fn an_outage_is_not_loss() {
        let mut estimate = Estimate::default();
        for (received_bytes, lost_packets) in [(99, 0), (0, 0), (0, 0), (0, 0), (99, 30), (99, 0)] {
            let reading =
                Reading { sent_packets: 10, lost_packets, received_bytes, ..Reading::default() };
            estimate.add_reading(Time::START, reading, IDLE);
        }
        assert_eq!(estimate.own_loss(), Some(0.0));
    }

    /// After two readings in which nothing arrives, 30 packets become suspects. The peer then confirms that all of them
    /// were lost.
    #[test]
    fn an_outage_is_not_loss_when_the_peer_confirms_it() {
        let mut estimate = Estimate::default();
        for (received_bytes, suspect_packets, lost_share) in
            [(99, 0, None), (0, 0, None), (0, 0, None), (99, 30, None), (99, 0, Some(1.0))]
        {
            let quiet = Reading { sent_packets: 10, ..Reading::default() };
            let reading = Reading {
                received_bytes,
                suspect_packets,
                confirmed_lost_share: lost_share,
                ..quiet
            };
            estimate.add_reading(Time::START, reading, IDLE);
        }
        assert_eq!(estimate.own_loss(), Some(0.0));
    }

    /// The sender loses 3 of 20 packets for 100 s, and then none. The receiver learns of the loss only from the
    /// sender's reports.
    #[test]
    fn both_ends_see_loss_come_and_go() {
        let ([mut sender, mut receiver], mut now) = (<[Estimate; 2]>::default(), Time::START);
        sender.begin(MS);
        receiver.begin(MS);
        assert_eq!(sender.quality().unwrap().loss, None);
        for (lost_packets, expected) in [(3, 0.11..0.16), (0, 0.0..0.01)] {
            for _ in 0..200 {
                now = now + 500 * MS;
                sender.add_reading(
                    now,
                    Reading {
                        sent_packets: 20,
                        lost_packets,
                        received_bytes: 99,
                        ..Reading::default()
                    },
                    IDLE,
                );
                receiver.add_reading(
                    now,
                    Reading { sent_packets: 20, received_bytes: 99, ..Reading::default() },
                    IDLE,
                );
                sender.take_loss_report().into_iter().for_each(|it| receiver.on_loss_report(it));
            }
            for loss in [&sender, &receiver].map(|it| it.quality().unwrap().loss.unwrap()) {
                assert!(expected.contains(&loss), "{loss}");
            }
        }
    }
}
