//! Decides whether striping a large value is faster than sending each receiver a whole copy. With striping, each
//! receiver fetches one range of the value from the sender, and forwards it to the other receivers (see `stripes`).
//! That helps if the sender's uplink is the bottleneck, but not if all nodes use one shared medium. Round trips do not
//! show which is the case, so the sender measures it in a *trial*:
//!
//! 1. The *probe* measures the rate of whole copies. All receivers fetch everything from the sender, which measures
//!    their total rate in short intervals until it stops growing. Each receiver is then assigned the mean rate, because
//!    over so short a time it is random how the uplink is divided between them.
//! 2. The receivers then exchange stripes. In its acknowledgements, each reports how many bytes have reached it from
//!    all nodes. The sender adds those up in a *sample*.
//! 3. The sender compares the samples with what whole copies would have delivered in the same time. If stripes are not
//!    clearly faster, the receivers that are still fetching *fall back*: they fetch the rest from the sender, and get
//!    whole copies until that decision expires.
//!
//! Step 3 uses the total over all receivers that are still fetching, because on a shared medium one receiver gains what
//! the others lose. Fast receivers finish first, and from then on the total is over the slow ones alone.
//!
//! A probe or a failed trial can last for the entire transfer of a short value, so a sender that writes rarely would
//! pay for one with every value. The results therefore stay valid for several values, even if those are minutes apart.

use std::collections::BTreeMap;
use std::time::Duration;

use super::sending::Sending;
use crate::protocol::model::estimate::RATE_LIFETIME;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// The duration of one interval of a probe. An interval ends sooner if `INTERVAL_BYTES_MAX` have been fetched in it.
/// But it always lasts for at least two round trips, and at least until `INTERVAL_BYTES_MIN` have been fetched. The
/// first interval is ignored, because it measures only an initial burst.
const PROBE_INTERVAL_TIME: Duration = Duration::from_millis(20);
const INTERVAL_BYTES_MIN: u64 = 32 << 10;
const INTERVAL_BYTES_MAX: u64 = 256 << 10;

/// The rate is steady if the ratio of an interval's rate to the previous interval's is in this range.
const STEADY_RATE_RATIO: std::ops::Range<f32> = 0.5..1.25;

/// If the sender's links together reach this rate, in bytes per second, a probe would take longer than sending a value
/// in stripes. The first probe is then skipped.
const SKIP_PROBE_RATE: usize = 20_000_000;

/// Stripes must be this much faster than whole copies.
const SPEEDUP_MIN: f32 = 1.15;

/// The number of round trips to ignore after a probe, because receivers must first learn of its end and request stripes
/// from their forwarders.
const ROUND_TRIPS_AFTER_PROBE: u32 = 4;

/// The samples suffice for a decision only once whole copies would have delivered `SAMPLE_BYTES_MIN` per receiver. A
/// sample that grows beyond `SAMPLE_BYTES_MAX` is halved, so that older measurements count less.
const SAMPLE_BYTES_MIN: f32 = 100e3;
const SAMPLE_BYTES_MAX: f32 = 1e6;

/// From this many links on, whole copies to all of them overflow the queue of the sender's port in a burst. With fewer,
/// they are a little faster than stripes.
const MANY_LINKS: usize = 8;

/// The samples must also span this much time per receiver. Striping starts slowly, because the flow-control windows
/// between the receivers have yet to grow.
const SAMPLE_TIME_MIN: Duration = Duration::from_millis(15);

/// A probed rate and a fallback decision stay valid for [`RATE_LIFETIME`], and for at least this many values.
const LIFETIME_VALUES: u8 = 8;

/// A sender's trial state that is common to all receivers.
#[derive(Debug, Default)]
pub(super) struct StripeTrial {
    /// The start times of the running probe's last intervals, or `None` if no probe is running.
    probe_interval_starts: Option<Vec<Time>>,
    /// The time by which the receivers should have switched to stripes after the last probe.
    striping_begins_at: Time,
    /// Until when another node's transfer is taken to be using the network too. The probed rates do not apply
    /// meanwhile.
    other_traffic_until: Time,
}

/// The trial's measurements and result for one receiver.
#[derive(Debug, Default)]
pub(super) struct TrialStats {
    /// How many bytes of this node's large values have reached the receiver, directly or through forwarders, as last
    /// reported.
    arrived_bytes: u64,
    /// How many of those bytes came directly from this node.
    ///
    /// A probe uses this and not `arrived_bytes`. A receiver reports only when it acknowledges a piece from this node.
    /// So the last forwarded bytes of one value are reported with the first piece of the next, and would inflate the
    /// probed rate.
    direct_bytes: u64,
    /// The value of `direct_bytes` at the start of each of the probe's last two intervals, the earlier one first.
    direct_bytes_at_interval_starts: [u64; 2],
    /// Set while the receiver is fetching.
    fetch_period: Option<FetchPeriod>,
    /// The receiver's rate in the last probe, in bytes per second.
    whole_copy_rate: Option<f32>,
    rate_lifetime: Lifetime,
    sample: StripeSample,
    /// While this is valid, the receiver gets whole copies.
    fallback_lifetime: Lifetime,
}

/// The time from a receiver's first report of a fetch to its latest one.
#[derive(Clone, Copy, Debug)]
struct FetchPeriod {
    began_at: Time,
    /// The receiver's `direct_bytes` at the first report.
    direct_bytes_before: u64,
    reported_at: Time,
}

impl FetchPeriod {
    fn new(now: Time, direct_bytes_before: u64) -> Self {
        Self { began_at: now, direct_bytes_before, reported_at: now }
    }
}

/// The bytes that receivers got during a period of striping.
#[derive(Clone, Copy, Debug, Default)]
struct StripeSample {
    /// All bytes that arrived, from this node or from forwarders.
    arrived_bytes: f32,
    /// The portion of `arrived_bytes` that came directly from this node.
    direct_bytes: f32,
    /// The bytes that whole copies would have delivered in the same time, at the probed rates.
    predicted_bytes: f32,
    time: Duration,
}

/// How long a result stays valid. It expires only when both `until` has passed and `values_left` is zero. The default
/// has expired.
#[derive(Clone, Copy, Debug, Default)]
struct Lifetime {
    until: Time,
    /// How many more large values the result lasts for.
    values_left: u8,
}

impl Lifetime {
    fn starting_at(now: Time) -> Self {
        Self { until: now + RATE_LIFETIME, values_left: LIFETIME_VALUES }
    }

    fn is_valid(self, now: Time) -> bool {
        now < self.until || self.values_left > 0
    }
}

impl StripeSample {
    fn add(self, other: Self) -> Self {
        Self {
            arrived_bytes: self.arrived_bytes + other.arrived_bytes,
            direct_bytes: self.direct_bytes + other.direct_bytes,
            predicted_bytes: self.predicted_bytes + other.predicted_bytes,
            time: self.time + other.time,
        }
    }

    fn halved(self) -> Self {
        let Self { arrived_bytes, direct_bytes, predicted_bytes, time } = self;
        Self {
            arrived_bytes: arrived_bytes / 2.0,
            direct_bytes: direct_bytes / 2.0,
            predicted_bytes: predicted_bytes / 2.0,
            time: time / 2,
        }
    }

    /// Estimates the bytes that whole copies would have delivered. A short probe may underestimate the rate. But whole
    /// copies would have delivered at least as much as this node did send directly, so that is a lower bound.
    fn whole_copy_bytes(self) -> f32 {
        self.predicted_bytes.max(self.direct_bytes)
    }

    /// Whether the sample, which is the sum over this many receivers, spans enough time for a decision.
    fn is_long_enough(self, receiver_count: u32) -> bool {
        self.time >= receiver_count * SAMPLE_TIME_MIN
    }
}

/// Whether the combined samples are large enough for a decision, and show a speedup below [`SPEEDUP_MIN`].
fn gains_too_little(samples: impl Iterator<Item = StripeSample>) -> bool {
    let (receiver_count, total) =
        samples.fold((0, StripeSample::default()), |(count, sum), it| (count + 1, sum.add(it)));
    total.is_long_enough(receiver_count)
        && total.whole_copy_bytes() >= receiver_count as f32 * SAMPLE_BYTES_MIN
        && total.arrived_bytes < SPEEDUP_MIN * total.whole_copy_bytes()
}

impl TrialStats {
    pub(super) fn has_fallen_back(&self, now: Time) -> bool {
        self.fallback_lifetime.is_valid(now)
    }

    /// Discards the sample and any fallback decision, which a dead or busy forwarder may have distorted.
    pub(super) fn discard_results(&mut self) {
        (self.fallback_lifetime, self.sample) = Default::default();
    }

    /// Records that the receiver has fetched a value that is large enough for striping. That uses up one value of each
    /// result's lifetime.
    pub(super) fn count_fetched_value(&mut self) {
        for lifetime in [&mut self.rate_lifetime, &mut self.fallback_lifetime] {
            lifetime.values_left = lifetime.values_left.saturating_sub(1);
        }
    }

    /// Sets the rate for whole copies to `bytes` per `time`, and starts a new sample.
    pub(super) fn set_whole_copy_rate(&mut self, now: Time, bytes: u64, time: Duration) {
        let seconds_min = 1e-6;
        self.whole_copy_rate = Some(bytes as f32 / time.as_secs_f32().max(seconds_min));
        (self.rate_lifetime, self.sample) = (Lifetime::starting_at(now), StripeSample::default());
    }
}

impl StripeTrial {
    /// Records that a piece of another node's value has arrived here. That transfer slows our stripes. But it would
    /// slow whole copies too, so it must not count against striping.
    pub(super) fn record_other_traffic(&mut self, now: Time) {
        self.other_traffic_until = now + PROBE_INTERVAL_TIME;
    }

    pub(super) fn is_probing(&self) -> bool {
        self.probe_interval_starts.is_some()
    }

    /// Starts a probe if the rate of one of `forwarders`, the receivers of a striped value, is unknown or has expired.
    ///
    /// If all their links have recently been fast, a link that has never had a rate takes its recent rate instead. The
    /// first probe then comes only when that expires, so a node that writes just a few values never pays for one.
    pub(super) fn probe_if_needed(
        &mut self,
        now: Time,
        links: &mut BTreeMap<NodeId, Sending>,
        forwarders: &[NodeId],
    ) {
        // Abandon a probe whose values have all been delivered, because it has nothing left to measure.
        let is_idle = !links.values().any(Sending::has_striped_offers);
        self.probe_interval_starts.take_if(|_| is_idle);
        let mut forwarder_links = Vec::from_iter(
            links.iter_mut().filter(|(peer, _)| forwarders.contains(*peer)).map(|(_, link)| link),
        );
        if forwarder_links.iter().all(|it| it.recent_rate() >= SKIP_PROBE_RATE / forwarders.len()) {
            for link in
                forwarder_links.iter_mut().filter(|it| it.trial_stats.whole_copy_rate.is_none())
            {
                link.trial_stats.set_whole_copy_rate(
                    now,
                    link.recent_rate() as u64,
                    Duration::from_secs(1),
                );
            }
        }
        if forwarder_links.iter().any(|it| !it.trial_stats.rate_lifetime.is_valid(now)) {
            self.probe_interval_starts.get_or_insert_default();
        }
    }

    /// Handles a receiver's acknowledgement of `acknowledged_bytes`, in which it also reports its new total of
    /// `arrived_bytes`. During a probe, this advances the probe. Otherwise it extends the receiver's sample, and checks
    /// whether the receivers should fall back.
    pub(super) fn on_arrival_report(
        &mut self,
        now: Time,
        links: &mut BTreeMap<NodeId, Sending>,
        from: NodeId,
        arrived_bytes: u64,
        acknowledged_bytes: usize,
    ) {
        // In a burst the forwarders send their own values first, so stripes look useless.
        let keeps_stripes = now < self.other_traffic_until && links.len() >= MANY_LINKS;
        let Some(link) = links.get_mut(&from) else { return };
        let (is_in_trial, trial_stats) = (is_participant(link, now), &mut link.trial_stats);
        let new_bytes = arrived_bytes.saturating_sub(trial_stats.arrived_bytes);
        // The acknowledged bytes may belong to another node's value, which this node only forwards. They are then not
        // among `new_bytes`, and do not count.
        let new_direct_bytes = new_bytes.min(acknowledged_bytes as u64);
        trial_stats.arrived_bytes += new_bytes;
        trial_stats.direct_bytes += new_direct_bytes;
        if !is_in_trial {
            trial_stats.fetch_period = None;
            return;
        }
        let period =
            trial_stats.fetch_period.get_or_insert(FetchPeriod::new(now, trial_stats.direct_bytes));
        let began_at = period.began_at;
        let previous_report_at = std::mem::replace(&mut period.reported_at, now);
        if self.is_probing() {
            return self.advance_probe(now, links);
        }
        // Leave the first two round trips of striping out of the sample, because forwarded pieces take one more hop and
        // have not arrived yet.
        if let Some(rate) =
            trial_stats.whole_copy_rate.filter(|_| trial_stats.rate_lifetime.is_valid(now))
            && now.since(began_at.max(self.striping_begins_at))
                > 2 * link.estimate.latest_round_trip()
            && !keeps_stripes
        {
            if trial_stats.sample.whole_copy_bytes() > SAMPLE_BYTES_MAX
                && trial_stats.sample.halved().is_long_enough(1)
            {
                trial_stats.sample = trial_stats.sample.halved();
            }
            // While another node's transfer uses the network, whole copies would not reach the probed rate either.
            // Predict nothing then, so that `whole_copy_bytes` returns the bytes that this node sent directly.
            let rate = if now < self.other_traffic_until { 0.0 } else { rate };
            trial_stats.sample = trial_stats.sample.add(StripeSample {
                arrived_bytes: new_bytes as f32,
                direct_bytes: new_direct_bytes as f32,
                predicted_bytes: rate * now.since(previous_report_at).as_secs_f32(),
                time: now.since(previous_report_at),
            });
        }
        fall_back_if_too_slow(now, links);
    }

    /// Records that a receiver has everything that it was offered.
    ///
    /// If a probe is running, the receiver's rate becomes the average over its whole fetch. The probe starts its
    /// intervals anew, because the other receivers now get the bandwidth that this one used.
    pub(super) fn on_receiver_done(&mut self, now: Time, trial_stats: &mut TrialStats) {
        let Some(FetchPeriod { began_at, direct_bytes_before, reported_at }) =
            trial_stats.fetch_period.take()
        else {
            return;
        };
        if let Some(interval_starts) = &mut self.probe_interval_starts {
            interval_starts.clear();
            trial_stats.set_whole_copy_rate(
                now,
                trial_stats.direct_bytes - direct_bytes_before,
                reported_at.since(began_at),
            );
        }
    }

    /// Once the current interval is over, ends the probe if the rate is steady, and otherwise starts another interval.
    fn advance_probe(&mut self, now: Time, links: &mut BTreeMap<NodeId, Sending>) {
        let Some(interval_starts) = &mut self.probe_interval_starts else { return };
        // The bytes that all receivers have fetched in the last two intervals, and in the last interval alone.
        let [two_intervals_bytes, last_interval_bytes] = [0, 1].map(|index| {
            participants(links, now)
                .map(|it| {
                    it.trial_stats.direct_bytes
                        - it.trial_stats.direct_bytes_at_interval_starts[index]
                })
                .fold(0, u64::saturating_add)
        });
        let mut round_trips =
            Vec::from_iter(participants(links, now).map(|it| it.estimate.latest_round_trip()));
        round_trips.sort_unstable();
        // The median.
        let round_trip = round_trips.get(round_trips.len() / 2).copied().unwrap_or_default();
        let interval_duration = (if last_interval_bytes < INTERVAL_BYTES_MAX {
            PROBE_INTERVAL_TIME
        } else {
            Duration::ZERO
        })
        .max(2 * round_trip);
        // The last interval's rate, as a multiple of the rate of the interval before it.
        let rate_ratio = |previous_began: Time, began: Time| {
            let bytes_ratio =
                last_interval_bytes as f32 / (two_intervals_bytes - last_interval_bytes) as f32;
            bytes_ratio * began.since(previous_began).div_duration_f32(now.since(began))
        };
        match interval_starts[..] {
            // The current interval is not over yet.
            [.., began]
                if now.since(began) < interval_duration
                    || last_interval_bytes < INTERVAL_BYTES_MIN => {}
            // The last two intervals had about the same rate, and an ignored interval came before them.
            [_, previous_began, began]
                if STEADY_RATE_RATIO.contains(&rate_ratio(previous_began, began)) =>
            {
                self.probe_interval_starts = None;
                self.striping_begins_at = now + ROUND_TRIPS_AFTER_PROBE * round_trip;
                for Sending { trial_stats, .. } in participants(links, now) {
                    trial_stats.set_whole_copy_rate(
                        now,
                        two_intervals_bytes / round_trips.len() as u64,
                        now.since(previous_began),
                    );
                    trial_stats.fetch_period =
                        Some(FetchPeriod::new(now, trial_stats.direct_bytes));
                }
            }
            // The probe has just begun, or the rate is still changing: begin another interval.
            _ => {
                interval_starts.drain(..interval_starts.len().saturating_sub(2));
                interval_starts.push(now);
                for Sending { trial_stats, .. } in links.values_mut() {
                    let [_, at_last_start] = trial_stats.direct_bytes_at_interval_starts;
                    trial_stats.direct_bytes_at_interval_starts =
                        [at_last_start, trial_stats.direct_bytes];
                }
            }
        }
    }
}

/// Makes the receivers that are still fetching fall back to whole copies, if striping has gained them too little.
fn fall_back_if_too_slow(now: Time, links: &mut BTreeMap<NodeId, Sending>) {
    if !gains_too_little(participants(links, now).map(|it| it.trial_stats.sample)) {
        return;
    }
    // A newly linked receiver may be busy catching up and so forward late, which says nothing about the network. In
    // that case discard the samples, but do not fall back.
    let has_new_link = participants(links, now).any(|it| it.estimate.is_new(now));
    // If a probed rate is older than `RATE_LIFETIME`, the network may have become slower since, also for whole copies.
    // In that case probe again instead of falling back.
    let is_rate_old = participants(links, now).any(|it| it.trial_stats.rate_lifetime.until <= now);
    for Sending { trial_stats, .. } in participants(links, now) {
        trial_stats.discard_results();
        if is_rate_old {
            trial_stats.rate_lifetime = Lifetime::default();
        } else if !has_new_link {
            trial_stats.fallback_lifetime = Lifetime::starting_at(now);
        }
    }
}

/// Whether the receiver takes part in the trial: it has an open striped offer, and has not fallen back.
fn is_participant(link: &Sending, now: Time) -> bool {
    link.has_striped_offers() && !link.trial_stats.has_fallen_back(now)
}

fn participants(
    links: &mut BTreeMap<NodeId, Sending>,
    now: Time,
) -> impl Iterator<Item = &mut Sending> {
    links.values_mut().filter(move |it| is_participant(it, now))
}
