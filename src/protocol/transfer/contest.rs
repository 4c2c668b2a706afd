//! Runs the *trial* in which a sender measures whether striping is faster than sending each receiver a whole copy. With
//! striping, each receiver fetches one range of a large value and forwards it to the others; see `stripes`.
//!
//! 1. During a *probe*, the receivers fetch everything from the sender until their total rate stops growing. The mean
//!    per receiver becomes each link's rate for whole copies, because their individual shares of the sender's port are
//!    random over so short a time.
//! 2. Then the receivers exchange stripes, and their acknowledgements report how much has arrived from all nodes.
//! 3. If the receivers that are still fetching are not clearly faster than with whole copies, they *fall back*: they
//!    fetch the rest from the sender, and get whole copies until that decision expires.
//!
//! Receivers are evaluated together, since on a shared medium one gains what the others lose. Fast receivers finish
//! first, so the slow ones are then evaluated on their own. A probe or a failed trial can take up the entire transfer
//! of a short value, so a result stays valid for several values, even if they are minutes apart.

use std::collections::BTreeMap;
use std::time::Duration;

use super::sending::Sending;
use crate::protocol::model::estimate::RATE_LIFETIME;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// The duration of a probe round. It ends sooner after `ROUND_BYTES_MAX`, but always takes at least two round trips and
/// `ROUND_BYTES_MIN`. The first round is ignored, because it only measures a burst.
const ROUND_TIME: Duration = Duration::from_millis(20);
const ROUND_BYTES_MIN: u64 = 32 << 10;
const ROUND_BYTES_MAX: u64 = 256 << 10;

/// The rate is steady if the ratio of a round's rate to the previous round's is in this range.
const STEADY: std::ops::Range<f32> = 0.5..1.25;

/// At or above this total rate, in bytes per second, a probe takes longer than sending a value in stripes.
const FAST_RATE: usize = 20_000_000;

/// Stripes must be this much faster than whole copies.
const GAIN_MIN: f32 = 1.15;

/// The number of round trips to ignore after a probe, because receivers must first learn of its end and request stripes
/// from their forwarders.
const SETTLING_ROUND_TRIPS: u32 = 4;

/// A decision needs a sample in which whole copies would have delivered this many bytes per receiver. A sample above
/// `JUDGED_BYTES_MAX` is halved, so that older data counts less.
const JUDGED_BYTES_MIN: f32 = 100e3;
const JUDGED_BYTES_MAX: f32 = 1e6;

/// A decision also needs this much striping time per receiver, since the windows of new forwarders have yet to grow.
const JUDGED_TIME_MIN: Duration = Duration::from_millis(15);

/// A probed rate and a fallback decision stay valid for [`RATE_LIFETIME`], and for at least this many values.
const LIFETIME_VALUES: u8 = 8;

#[derive(Debug, Default)]
pub(super) struct Contest {
    /// The start times of the running probe's last rounds, or `None` if no probe is running.
    probe: Option<Vec<Time>>,
    /// When the receivers should have switched to stripes after the last probe.
    settled_at: Time,
    /// Until when another node's transfer shares the network, so that the probed rates do not hold.
    shared_until: Time,
}

/// The trial's measurements and result for one receiver.
#[derive(Debug, Default)]
pub(super) struct Score {
    /// The bytes of this node's parts that have reached the receiver, directly or through forwarders, as last reported.
    arrived: u64,
    /// How many of those bytes came directly from this node. A probe cannot use `arrived`, whose first report for a
    /// value includes the forwarded end of the previous value.
    fetched: u64,
    /// The value of `fetched` at the start of each of the last two probe rounds.
    marks: [u64; 2],
    /// While the receiver is fetching: ((time of its first report, `fetched` at that time), time of its latest report).
    fetching: Option<((Time, u64), Time)>,
    /// The receiver's rate in the last probe, in bytes per second.
    rate: Option<f32>,
    rate_lifetime: Lifetime,
    tally: Tally,
    /// While this is valid, the receiver gets whole copies.
    defeat: Lifetime,
}

/// The bytes that receivers got during a period of striping.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    striped: f32,
    /// The portion of `striped` that came directly from this node.
    direct: f32,
    /// The bytes that the probed rates would have delivered in the same time.
    probed: f32,
    time: Duration,
}

/// How long a result stays valid: until the time has passed and no values remain. The default has expired.
#[derive(Clone, Copy, Debug, Default)]
struct Lifetime {
    until: Time,
    values: u8,
}

impl Lifetime {
    fn from(now: Time) -> Self {
        Self { until: now + RATE_LIFETIME, values: LIFETIME_VALUES }
    }

    fn lasts(self, now: Time) -> bool {
        now < self.until || self.values > 0
    }
}

impl Tally {
    fn add(self, other: Self) -> Self {
        Self {
            striped: self.striped + other.striped,
            direct: self.direct + other.direct,
            probed: self.probed + other.probed,
            time: self.time + other.time,
        }
    }

    fn halved(self) -> Self {
        let Self { striped, direct, probed, time } = self;
        Self { striped: striped / 2.0, direct: direct / 2.0, probed: probed / 2.0, time: time / 2 }
    }

    /// Estimates the bytes that whole copies would have delivered. A short probe may underestimate the rate, so the
    /// bytes that this node sent directly are a lower bound.
    fn whole(self) -> f32 {
        self.probed.max(self.direct)
    }

    fn is_long_enough(self, receivers: u32) -> bool {
        self.time >= receivers * JUDGED_TIME_MIN
    }
}

/// Whether the combined samples are large enough for a decision, and show a speedup below [`GAIN_MIN`].
fn gains_too_little(tallies: impl Iterator<Item = Tally>) -> bool {
    let (count, sum) =
        tallies.fold((0, Tally::default()), |(count, sum), it| (count + 1, sum.add(it)));
    sum.is_long_enough(count)
        && sum.whole() >= count as f32 * JUDGED_BYTES_MIN
        && sum.striped < GAIN_MIN * sum.whole()
}

impl Score {
    pub(super) fn has_lost(&self, now: Time) -> bool {
        self.defeat.lasts(now)
    }

    /// Discards the sample and any fallback decision, which a dead or busy forwarder may have distorted.
    pub(super) fn annul(&mut self) {
        (self.defeat, self.tally) = Default::default();
    }

    /// Counts a fetched value that was large enough for striping against the lifetimes of the results.
    pub(super) fn count_value(&mut self) {
        for lifetime in [&mut self.rate_lifetime, &mut self.defeat] {
            lifetime.values = lifetime.values.saturating_sub(1);
        }
    }

    pub(super) fn set_rate(&mut self, now: Time, bytes: u64, time: Duration) {
        self.rate = Some(bytes as f32 / time.as_secs_f32().max(1e-6));
        (self.rate_lifetime, self.tally) = (Lifetime::from(now), Tally::default());
    }
}

impl Contest {
    /// Records a piece of another node's part. Its transfer slows the stripes, but would slow whole copies too.
    pub(super) fn record_other_traffic(&mut self, now: Time) {
        self.shared_until = now + ROUND_TIME;
    }

    pub(super) fn is_probing(&self) -> bool {
        self.probe.is_some()
    }

    /// Starts a probe if a forwarder's rate is unknown or has expired. If all their links have recently been fast, the
    /// recent rates replace the first probe for one lifetime, so that a writer of only a few values never pays for
    /// probing.
    pub(super) fn enter(
        &mut self,
        now: Time,
        links: &mut BTreeMap<NodeId, Sending>,
        forwarders: &[NodeId],
    ) {
        let is_idle = !links.values().any(Sending::has_stripes);
        self.probe.take_if(|_| is_idle);
        let mut all =
            Vec::from_iter(links.iter_mut().filter(|it| forwarders.contains(it.0)).map(|it| it.1));
        if all.iter().all(|it| it.recent_rate() >= FAST_RATE / forwarders.len()) {
            for link in all.iter_mut().filter(|it| it.score.rate.is_none()) {
                link.score.set_rate(now, link.recent_rate() as u64, Duration::from_secs(1));
            }
        }
        if all.iter().any(|it| !it.score.rate_lifetime.lasts(now)) {
            self.probe.get_or_insert_default();
        }
    }

    /// Handles an acknowledgement of `direct` bytes, in which a receiver reports that `arrived` bytes have reached it
    /// in total. Advances the probe, or else updates and evaluates the sample.
    pub(super) fn report(
        &mut self,
        now: Time,
        links: &mut BTreeMap<NodeId, Sending>,
        from: NodeId,
        arrived: u64,
        direct: usize,
    ) {
        let Some(link) = links.get_mut(&from) else { return };
        let (takes_part, score) = (is_contestant(link, now), &mut link.score);
        let new = arrived.saturating_sub(score.arrived);
        // The acknowledged bytes may belong to another node's part, which this node only forwards.
        let direct = new.min(direct as u64);
        score.arrived += new;
        score.fetched += direct;
        if !takes_part {
            return score.fetching = None;
        }
        let (first, last) = score.fetching.unwrap_or(((now, score.fetched), now));
        score.fetching = Some((first, now));
        if self.is_probing() {
            return self.advance_probe(now, links);
        }
        // Skip the first two round trips, because forwarded pieces take one more hop.
        if let Some(rate) = score.rate.filter(|_| score.rate_lifetime.lasts(now))
            && now.since(first.0.max(self.settled_at)) > 2 * link.estimate.latest_round_trip()
        {
            if score.tally.whole() > JUDGED_BYTES_MAX && score.tally.halved().is_long_enough(1) {
                score.tally = score.tally.halved();
            }
            let rate = if now < self.shared_until { 0.0 } else { rate };
            score.tally = score.tally.add(Tally {
                striped: new as f32,
                direct: direct as f32,
                probed: rate * now.since(last).as_secs_f32(),
                time: now.since(last),
            });
        }
        judge(now, links);
    }

    /// Records that a receiver has everything that it was offered. During a probe, this sets its rate and restarts the
    /// rounds, because the other receivers now get its share of the port.
    pub(super) fn finish(&mut self, now: Time, score: &mut Score) {
        let Some(((began, before), last)) = score.fetching.take() else { return };
        if let Some(rounds) = &mut self.probe {
            rounds.clear();
            score.set_rate(now, score.fetched - before, last.since(began));
        }
    }

    /// Once the current round is over, ends the probe if the rate is steady, and otherwise starts another round.
    fn advance_probe(&mut self, now: Time, links: &mut BTreeMap<NodeId, Sending>) {
        let Some(rounds) = &mut self.probe else { return };
        let [both, last] = [0, 1].map(|at| {
            contestants(links, now)
                .map(|it| it.score.fetched - it.score.marks[at])
                .fold(0, u64::saturating_add)
        });
        let mut trips =
            Vec::from_iter(contestants(links, now).map(|it| it.estimate.latest_round_trip()));
        trips.sort_unstable();
        let round_trip = trips.get(trips.len() / 2).copied().unwrap_or_default();
        let length =
            (if last < ROUND_BYTES_MAX { ROUND_TIME } else { Duration::ZERO }).max(2 * round_trip);
        match rounds[..] {
            [.., began] if now.since(began) < length || last < ROUND_BYTES_MIN => {}
            [_, earlier, began]
                if STEADY.contains(
                    &(last as f32 / (both - last) as f32
                        * began.since(earlier).div_duration_f32(now.since(began))),
                ) =>
            {
                self.probe = None;
                self.settled_at = now + SETTLING_ROUND_TRIPS * round_trip;
                for Sending { score, .. } in contestants(links, now) {
                    score.set_rate(now, both / trips.len() as u64, now.since(earlier));
                    score.fetching = Some(((now, score.fetched), now));
                }
            }
            _ => {
                rounds.drain(..rounds.len().saturating_sub(2));
                rounds.push(now);
                links
                    .values_mut()
                    .for_each(|it| it.score.marks = [it.score.marks[1], it.score.fetched]);
            }
        }
    }
}

/// Makes the receivers that are still fetching fall back to whole copies, if striping has gained them too little.
fn judge(now: Time, links: &mut BTreeMap<NodeId, Sending>) {
    if !gains_too_little(contestants(links, now).map(|it| it.score.tally)) {
        return;
    }
    // A newly linked receiver may be catching up and so forward late, which says nothing about the network.
    let is_early = contestants(links, now).any(|it| it.estimate.is_new(now));
    // The network may have become slower since an old probe, so probe again instead of falling back.
    let is_stale = contestants(links, now).any(|it| it.score.rate_lifetime.until <= now);
    for Sending { score, .. } in contestants(links, now) {
        score.annul();
        if is_stale {
            score.rate_lifetime = Lifetime::default();
        } else if !is_early {
            score.defeat = Lifetime::from(now);
        }
    }
}

fn is_contestant(link: &Sending, now: Time) -> bool {
    link.has_stripes() && !link.score.has_lost(now)
}

fn contestants(
    links: &mut BTreeMap<NodeId, Sending>,
    now: Time,
) -> impl Iterator<Item = &mut Sending> {
    links.values_mut().filter(move |it| is_contestant(it, now))
}
