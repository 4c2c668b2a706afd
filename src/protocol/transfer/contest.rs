//! Decides by measurement whether a sender's receivers exchange stripes.
//!
//! 1. In a *probe*, they fetch everything from the sender until their total rate stops growing. Its mean is each link's
//!    rate for whole copies: how they share the sender's port in so short a time is chance.
//! 2. Then they exchange stripes, and their acknowledgements say how much has arrived from anybody.
//! 3. If those that are still fetching do not clearly beat their rates, they *lose*: they fetch the rest from the sender,
//!    and get whole copies until the verdict expires.
//!
//! Receivers are judged together, since on a shared medium one gains what the others lose. Fast ones finish first, so
//! the verdict on slow ones is their own.

use std::collections::BTreeMap;
use std::time::Duration;

use super::sending::Sending;
use crate::protocol::model::estimate::{RATE_LIFETIME, Rate};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// A round of a probe lasts this long, but at least two round trips and within these bytes. The first is only a burst.
const ROUND_TIME: Duration = Duration::from_millis(20);
const ROUND_BYTES_MIN: u64 = 32 << 10;
const ROUND_BYTES_MAX: u64 = 256 << 10;

/// The ratios between two rounds at which the rate is steady.
const STEADY: std::ops::Range<f32> = 0.5..1.25;

/// Stripes must be this much faster than whole copies. Below [`GAIN_SURE`], the probe is repeated once.
const GAIN_MIN: f32 = 1.15;
const GAIN_SURE: f32 = 1.5;

/// The bytes of whole copies, per receiver, after which there is a verdict, and after which older ones count half.
const JUDGED_BYTES_MIN: f32 = 150e3;
const JUDGED_BYTES_MAX: f32 = 1e6;

#[derive(Debug, Default)]
pub(super) struct Contest {
    /// When each of the last rounds of the running probe began.
    probe: Option<Vec<Time>>,
    repeats_from: Time,
}

/// One receiver's part in the contest.
#[derive(Debug, Default)]
pub(super) struct Score {
    /// The bytes of this node's parts that have reached it, in all and when the last two rounds began.
    arrived: u64,
    marks: [u64; 2],
    /// Its first report since it began to fetch, and the time of its last one.
    fetching: Option<((Time, u64), Time)>,
    /// What it has got with stripes, and what whole copies would have brought in that time.
    striped: f32,
    whole: f32,
    lost_until: Time,
}

impl Score {
    pub(super) fn has_lost(&self, now: Time) -> bool {
        now < self.lost_until
    }

    /// Forgets results that a dead or busy forwarder may have spoilt.
    pub(super) fn annul(&mut self) {
        (self.lost_until, self.striped, self.whole) = Default::default();
    }
}

impl Contest {
    pub(super) fn is_probing(&self) -> bool {
        self.probe.is_some()
    }

    /// Starts a probe if a forwarder's rate is unknown, or the earlier values have gained little.
    pub(super) fn enter(
        &mut self,
        now: Time,
        links: &BTreeMap<NodeId, Sending>,
        forwarders: &[NodeId],
    ) {
        let is_idle = !links.values().any(Sending::has_stripes);
        self.probe.take_if(|_| is_idle);
        let all = || forwarders.iter().filter_map(|it| links.get(it));
        let lead: f32 = all().map(|it| it.score.striped - GAIN_SURE * it.score.whole).sum();
        if all().any(|it| it.estimate.sending.at(now).is_none()) {
            self.probe.get_or_insert_default();
        } else if is_idle && lead < 0.0 && self.repeats_from <= now {
            (self.probe, self.repeats_from) = (Some(Vec::new()), now + RATE_LIFETIME);
        }
    }

    /// Takes a receiver's count of the bytes that have reached it.
    pub(super) fn report(
        &mut self,
        now: Time,
        links: &mut BTreeMap<NodeId, Sending>,
        from: NodeId,
        arrived: u64,
    ) {
        let Some(link) = links.get_mut(&from) else { return };
        let (takes_part, score) = (is_contestant(link, now), &mut link.score);
        let new = arrived.saturating_sub(score.arrived);
        score.arrived += new;
        if !takes_part {
            return score.fetching = None;
        }
        let (first, last) = score.fetching.unwrap_or(((now, score.arrived), now));
        score.fetching = Some((first, now));
        if self.is_probing() {
            return self.advance_probe(now, links);
        }
        // Forwarded pieces take one more hop.
        if let Some(rate) = link.estimate.sending.at(now)
            && now.since(first.0) > 2 * link.estimate.latest_round_trip()
        {
            let kept = if score.whole > JUDGED_BYTES_MAX { 0.5 } else { 1.0 };
            score.striped = score.striped * kept + new as f32;
            score.whole = score.whole * kept + rate * now.since(last).as_secs_f32();
        }
        let (count, striped, whole) = contestants(links, now).fold((0.0, 0.0, 0.0), |sum, it| {
            (sum.0 + 1.0, sum.1 + it.score.striped, sum.2 + it.score.whole)
        });
        if whole >= count * JUDGED_BYTES_MIN && striped < GAIN_MIN * whole {
            // A receiver that is catching up forwards late, which says nothing about the network.
            if contestants(links, now).any(|it| it.estimate.is_new(now)) {
                return contestants(links, now).for_each(|it| it.score.annul());
            }
            contestants(links, now).for_each(|it| it.score.lost_until = now + RATE_LIFETIME);
        }
    }

    /// Notes that a receiver has all that it was offered.
    pub(super) fn finish(&self, now: Time, Sending { score, estimate, .. }: &mut Sending) {
        let Some(((began, before), last)) = score.fetching.take() else { return };
        if self.is_probing() {
            estimate.sending = Rate::of(score.arrived - before, last.since(began), now);
            (score.striped, score.whole) = (0.0, 0.0);
        }
    }

    fn advance_probe(&mut self, now: Time, links: &mut BTreeMap<NodeId, Sending>) {
        let Some(rounds) = &mut self.probe else { return };
        let [both, last] = [0, 1].map(|at| {
            contestants(links, now)
                .map(|it| it.score.arrived - it.score.marks[at])
                .fold(0, u64::saturating_add)
        });
        let mut trips =
            Vec::from_iter(contestants(links, now).map(|it| it.estimate.latest_round_trip()));
        trips.sort_unstable();
        let length = (if last < ROUND_BYTES_MAX { ROUND_TIME } else { Duration::ZERO })
            .max(2 * trips.get(trips.len() / 2).copied().unwrap_or_default());
        match rounds[..] {
            [.., began] if now.since(began) < length || last < ROUND_BYTES_MIN => {}
            [_, earlier, began]
                if STEADY.contains(
                    &(last as f32 / (both - last) as f32
                        * began.since(earlier).div_duration_f32(now.since(began))),
                ) =>
            {
                self.probe = None;
                let mean = Rate::of(both / trips.len() as u64, now.since(earlier), now);
                for Sending { score, estimate, .. } in contestants(links, now) {
                    estimate.sending = mean;
                    (score.striped, score.whole, score.fetching) =
                        (0.0, 0.0, Some(((now, score.arrived), now)));
                }
            }
            _ => {
                rounds.drain(..rounds.len().saturating_sub(2));
                rounds.push(now);
                links
                    .values_mut()
                    .for_each(|it| it.score.marks = [it.score.marks[1], it.score.arrived]);
            }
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
