//! Decides by measurement whether a sender's receivers exchange stripes.
//!
//! 1. In a *probe*, they fetch everything from the sender until their total rate stops growing. Its mean is each link's
//!    rate for whole copies: how they share the sender's port in so short a time is chance.
//! 2. Then they exchange stripes, and their acknowledgements say how much has arrived from anybody.
//! 3. If those that are still fetching do not clearly beat whole copies, they *lose*: they fetch the rest from the sender,
//!    and get whole copies until the verdict expires.
//!
//! Receivers are judged together, since on a shared medium one gains what the others lose. Fast ones finish first, so
//! the verdict on slow ones is their own. A probe or a lost contest can take all of a short value, so a result lasts for
//! several values even if those are minutes apart.

use std::collections::BTreeMap;
use std::time::Duration;

use super::sending::Sending;
use crate::protocol::model::estimate::RATE_LIFETIME;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// A round of a probe lasts this long, but at least two round trips and within these bytes. The first is only a burst.
const ROUND_TIME: Duration = Duration::from_millis(20);
const ROUND_BYTES_MIN: u64 = 32 << 10;
const ROUND_BYTES_MAX: u64 = 256 << 10;

/// The ratios between two rounds at which the rate is steady.
const STEADY: std::ops::Range<f32> = 0.5..1.25;

/// From this total rate on, in bytes per second, the rounds of a probe outlast a striped value.
const FAST_RATE: usize = 20_000_000;

/// Stripes must be this much faster than whole copies.
const GAIN_MIN: f32 = 1.15;

/// The round trips after a probe that do not count, because receivers must first learn of its end and ask their forwarders.
const SETTLING_ROUND_TRIPS: u32 = 4;

/// The bytes of whole copies, per receiver, after which there is a verdict, and after which older ones count half.
const JUDGED_BYTES_MIN: f32 = 100e3;
const JUDGED_BYTES_MAX: f32 = 1e6;

/// A verdict also needs this much time with stripes, since the windows of new forwarders have yet to grow.
const JUDGED_TIME_MIN: Duration = Duration::from_millis(15);

/// A probed rate and a verdict last for [`RATE_LIFETIME`], and for at least this many values.
const LIFETIME_VALUES: u8 = 8;

#[derive(Debug, Default)]
pub(super) struct Contest {
    /// When each of the last rounds of the running probe began.
    probe: Option<Vec<Time>>,
    /// When the receivers should have moved from the last probe to stripes.
    settled_at: Time,
    /// Until when another node's transfer shares the network, so that the probed rates do not hold.
    shared_until: Time,
}

/// One receiver's part in the contest.
#[derive(Debug, Default)]
pub(super) struct Score {
    /// The receiver's last count of the bytes of this node's parts that have reached it, from anybody.
    arrived: u64,
    /// How many of those bytes it has fetched from this node, in all and when the last two rounds of a probe began.
    /// A probe cannot use `arrived`, whose first report for a value includes the forwarded end of the previous one.
    fetched: u64,
    marks: [u64; 2],
    /// Its first report since it began to fetch, and the time of its last one.
    fetching: Option<((Time, u64), Time)>,
    /// The bytes per second that it got in the last probe.
    rate: Option<f32>,
    rate_lifetime: Lifetime,
    tally: Tally,
    defeat: Lifetime,
}

/// The bytes that receivers have got with stripes.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    striped: f32,
    /// Those of them that came from this node.
    direct: f32,
    /// What the probed rates would have brought in the same time.
    probed: f32,
    time: Duration,
}

/// How long a result still counts. The default has expired.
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

    /// What whole copies would have brought. A probe may have been too short, but this node can send what it has sent.
    fn whole(self) -> f32 {
        self.probed.max(self.direct)
    }

    fn is_long_enough(self, receivers: u32) -> bool {
        self.time >= receivers * JUDGED_TIME_MIN
    }
}

/// Whether the tallies of some receivers suffice for a verdict, and show less than [`GAIN_MIN`].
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

    /// Forgets results that a dead or busy forwarder may have spoilt.
    pub(super) fn annul(&mut self) {
        (self.defeat, self.tally) = Default::default();
    }

    /// Notes that the receiver has fetched a value that was long enough for stripes.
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

    /// Starts a probe if a forwarder's rate is unknown. On links that have
    /// already been fast, the first probe waits for one lifetime, so that a writer of a few values never pays for it.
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

    /// Takes a receiver's count of the bytes that have reached it. With it, the receiver has acknowledged `direct` bytes.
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
        // The acknowledged bytes may belong to another node's part, which this one forwards.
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
        // Forwarded pieces take one more hop.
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

    /// Notes that a receiver has all that it was offered. If that ends its probe, the others get its share of the port.
    pub(super) fn finish(&mut self, now: Time, score: &mut Score) {
        let Some(((began, before), last)) = score.fetching.take() else { return };
        if let Some(rounds) = &mut self.probe {
            rounds.clear();
            score.set_rate(now, score.fetched - before, last.since(began));
        }
    }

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

/// Lets the receivers that are still fetching lose, if stripes have gained them too little.
fn judge(now: Time, links: &mut BTreeMap<NodeId, Sending>) {
    if !gains_too_little(contestants(links, now).map(|it| it.score.tally)) {
        return;
    }
    // A receiver that is catching up forwards late, which says nothing about the network.
    let is_early = contestants(links, now).any(|it| it.estimate.is_new(now));
    // The network may have become slower since an old probe.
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
