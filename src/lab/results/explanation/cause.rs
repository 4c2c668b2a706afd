//! Finds the peers and links that slowed a run's writes.
//!
//! A *suspect* is a peer or a link that differs from the others in a measured figure. To weigh suspects, each of their
//! segments is shortened to what it would take elsewhere, on the way to every peer. If the writes would then be much
//! faster, the suspects that this needs are the causes. Paths that hide each other are thus named together.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::account::Part;
use super::flight::{Flights, OVERFLOW_MS};
use super::path::{Followed, Segment};
use super::ports::{DOWNLINK, FLIGHTS_MIN, UPLINK};
use crate::lab::results::statistics::{percentile, rounded};

/// Without its causes, the median must be shorter by this fraction, or else the p99 by that one.
const MEDIAN_GAIN_MIN: f64 = 0.4;
const TAIL_GAIN_MIN: f64 = 0.6;

/// Distance also slows the stripes among other peers, which its estimated gain leaves out. So less of that is needed.
const DISTANCE_GAIN_MIN: f64 = 0.28;

/// A suspect is left out if the others gain this fraction of what all gain together.
const NEEDED_GAIN: f64 = 0.8;

/// A suspect that gains this much alone is named even if others do too.
const ALONE_GAIN_MIN: f64 = 0.45;

/// So is one that takes this share of the typical writes' time. A transfer can wait for it and for another at once.
const TYPICAL_SHARE_MIN: f64 = 0.2;

/// About the time by which QUIC's timeout exceeds a round trip.
const RESEND_DELAY_MS: f64 = 6.0;

/// A figure differs if it exceeds the usual one by this factor, and a time also by this many ms.
const DIFFERS_FACTOR: f64 = 2.0;
const DIFFERS_MS: f64 = 1.0;

/// The fewest lost packets by which a peer is judged.
const LOST_PACKETS_MIN: f64 = 16.0;

/// A peer is busy if it is stalled for this fraction of the time more than is usual.
const STALLED_SHARE_MIN: f64 = 0.2;

/// What slowed the writes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Cause {
    pub(in crate::lab) kind: CauseKind,
    /// The names of the peers, or of a link's ends. Empty if the links lose packets alike.
    pub(in crate::lab) peers: Vec<String>,
    /// The figure that differs; see `CauseKind`.
    pub(in crate::lab) value: f64,
    /// Whether it slowed the median write. Otherwise it slowed only the slowest.
    pub(in crate::lab) slows_median: bool,
    /// The median time to all among the other peers.
    pub(in crate::lab) others_ms: Option<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::lab) enum CauseKind {
    /// The value is the time of a sync, in ms.
    Disk,
    /// The peer's uplink is narrow. The value is how long a value waits for it, in ms.
    Sending,
    /// The same for its downlink.
    Receiving,
    /// The value is half of the round trip to the other peers, in ms.
    Distance,
    /// The value is half of the link's round trip, in ms.
    Link,
    /// The value is the percentage of packets lost per direction.
    Loss,
    /// The value is the percentage of the time in which the peer waited for a processor. Only an `Account` has this kind.
    Processor,
}

#[derive(Clone, Copy, Debug)]
struct Suspect {
    kind: CauseKind,
    /// A link's ends, or the same peer twice. `None` for all links.
    ends: Option<[usize; 2]>,
    value: f64,
    /// The fraction of a segment that would remain without the suspect. Ports have their own in each segment.
    remains: f64,
}

/// A segment's time that suspects explain: the ms that each of them would save, by its index.
type Savings = Vec<(usize, f64)>;

impl Cause {
    pub(super) fn find(
        flights: &Flights<'_>,
        writes: &[Followed],
        typical: &[&Followed],
    ) -> Vec<Self> {
        let suspects = suspects(flights);
        let savings = |segment: &Segment| -> Savings {
            let saved = suspects.iter().map(|it| it.saves(segment)).enumerate();
            saved.filter(|(_, ms)| *ms > 0.0).collect()
        };
        let table = Vec::from_iter(writes.iter().map(|write| {
            Vec::from_iter(write.paths.iter().map(|path| {
                (
                    path.ms,
                    Vec::from_iter(path.segments.iter().map(savings).filter(|it| !it.is_empty())),
                )
            }))
        }));
        // The median time of all writes, or else the p99 of those that finished.
        let time_without = |removed: &[bool], is_median: bool| {
            let saved = |it: &Savings| {
                it.iter().filter(|it| removed[it.0]).map(|it| it.1).fold(0.0, f64::max)
            };
            let time =
                |(ms, segments): &(f64, Vec<Savings>)| ms - segments.iter().map(saved).sum::<f64>();
            let times = table.iter().map(|paths| paths.iter().map(time).fold(0.0, f64::max));
            let times = times.filter(|ms| is_median || ms.is_finite());
            percentile(times, if is_median { 50 } else { 99 }).unwrap_or(0.0)
        };
        // Those that explain the least time are tried first, so that one narrow uplink is preferred to its receivers.
        let mut weights = Vec::from_iter((0..suspects.len()).map(|index| (index, 0.0)));
        for (index, ms) in table.iter().flatten().flat_map(|it| &it.1).flatten() {
            weights[*index].1 += ms;
        }
        weights.sort_by(|one, other| one.1.total_cmp(&other.1));
        let is_only_distance = suspects.iter().all(|it| it.kind == CauseKind::Distance);
        let median_gain_min = if is_only_distance { DISTANCE_GAIN_MIN } else { MEDIAN_GAIN_MIN };
        for (is_median, gain_min) in [(true, median_gain_min), (false, TAIL_GAIN_MIN)] {
            let whole_ms = time_without(&vec![false; suspects.len()], is_median);
            let gain = |removed: &[bool]| 1.0 - time_without(removed, is_median) / whole_ms;
            let mut removed = vec![true; suspects.len()];
            let needed_gain = gain_min.max(NEEDED_GAIN * gain(&removed));
            if gain(&removed) >= needed_gain {
                for (index, _) in &weights {
                    removed[*index] = false;
                    removed[*index] = gain(&removed) < needed_gain;
                }
                for (index, suspect) in suspects.iter().enumerate() {
                    let alone = Vec::from_iter((0..suspects.len()).map(|it| it == index));
                    removed[index] |= is_median
                        && (gain(&alone) >= ALONE_GAIN_MIN
                            || suspect.share_of(typical) >= TYPICAL_SHARE_MIN)
                        && !suspects.iter().any(|other| suspect.follows_from(other));
                }
                let named =
                    weights.iter().rev().filter(|it| removed[it.0]).map(|it| suspects[it.0]);
                return Self::of(named.collect(), is_median, flights, writes);
            }
        }
        Vec::new()
    }

    /// Makes one cause of the suspects of each kind, in their order. Links stay apart.
    fn of(
        suspects: Vec<Suspect>,
        slows_median: bool,
        flights: &Flights<'_>,
        writes: &[Followed],
    ) -> Vec<Self> {
        let is_named =
            |peer: usize| suspects.iter().any(|it| it.ends.is_some_and(|it| it.contains(&peer)));
        let among_others = writes.iter().filter(|it| !is_named(it.writer)).filter_map(|write| {
            write
                .paths
                .iter()
                .rfind(|it| it.peer != write.writer && !is_named(it.peer))
                .map(|it| it.ms)
        });
        let others_ms = percentile(among_others, 50).map(rounded);
        let is_alike = |a: &Suspect, b: &Suspect| a.kind == b.kind && a.kind != CauseKind::Link;
        let cause = |group: Vec<Suspect>| {
            let ends = group.iter().flat_map(|it| it.ends).flatten();
            let mut peers =
                Vec::from_iter(ends.map(|it| flights.conversation.peers[it].name.clone()));
            peers.sort();
            peers.dedup();
            let value = rounded(percentile(group.iter().map(|it| it.value), 50).unwrap_or(0.0));
            let others_ms = others_ms.filter(|_| !peers.is_empty());
            Self { kind: group[0].kind, peers, value, slows_median, others_ms }
        };
        crate::lab::results::record::groups_of(suspects.clone(), is_alike)
            .into_iter()
            .map(cause)
            .collect()
    }
}

impl Suspect {
    fn at(kind: CauseKind, peer: usize, value: f64, remains: f64) -> Self {
        Self { kind, ends: Some([peer; 2]), value, remains }
    }

    /// A resend waits for a round trip, and a little longer.
    fn remains_of_resend(&self) -> f64 {
        let round_trip = 2.0 * self.value;
        (self.remains * round_trip + RESEND_DELAY_MS) / (round_trip + RESEND_DELAY_MS)
    }

    /// Whether this is the loss at a peer whose full port `other` drops the packets.
    fn follows_from(&self, other: &Self) -> bool {
        let is_full_port = matches!(other.kind, CauseKind::Sending | CauseKind::Receiving)
            && other.value > OVERFLOW_MS;
        self.kind == CauseKind::Loss
            && is_full_port
            && self.ends.is_none_or(|_| self.ends == other.ends)
    }

    /// Returns the fraction of the writes' time to their last peer that this suspect takes.
    fn share_of(&self, writes: &[&Followed]) -> f64 {
        let paths = writes.iter().map(|it| it.critical());
        let saved = paths.clone().flat_map(|it| &it.segments).map(|it| self.saves(it));
        saved.sum::<f64>() / paths.map(|it| it.ms).sum::<f64>()
    }

    /// Returns how much shorter a segment would be without this suspect.
    fn saves(&self, segment: &Segment) -> f64 {
        let [from, to] =
            [segment.from, segment.to].map(|peer| self.ends.is_none_or(|it| it.contains(&peer)));
        let remains = match (self.kind, segment.part) {
            (CauseKind::Sending, Part::Port) if from => 1.0 - segment.avoidable[UPLINK],
            (CauseKind::Receiving, Part::Port) if to => 1.0 - segment.avoidable[DOWNLINK],
            // A port with a long queue drops packets.
            (CauseKind::Sending, Part::Resend) if from && self.value > OVERFLOW_MS => 0.0,
            (CauseKind::Receiving, Part::Resend) if to && self.value > OVERFLOW_MS => 0.0,
            (CauseKind::Link, Part::Distance) if from && to => self.remains,
            // A round has overtaken a push that was still travelling.
            (CauseKind::Link, Part::Round) if from && to && segment.ms < self.value => 0.0,
            (CauseKind::Distance, Part::Round) if (from || to) && segment.ms < self.value => 0.0,
            (CauseKind::Link, Part::Resend) if from && to => self.remains_of_resend(),
            (CauseKind::Distance, Part::Resend) if from || to => self.remains_of_resend(),
            (CauseKind::Distance, Part::Distance)
            | (CauseKind::Loss, Part::Resend)
            | (CauseKind::Disk, Part::Disk)
            | (CauseKind::Processor, Part::Processor)
                if from || to =>
            {
                self.remains
            }
            _ => 1.0,
        };
        segment.ms * (1.0 - remains)
    }
}

fn suspects(flights: &Flights<'_>) -> Vec<Suspect> {
    let mut suspects = far_peers_and_links(flights);
    suspects.extend(lossy_peers(flights));
    for (side, kind) in [(UPLINK, CauseKind::Sending), (DOWNLINK, CauseKind::Receiving)] {
        let narrow = flights.ports.narrow(side);
        suspects.extend(narrow.map(|(peer, port)| Suspect::at(kind, peer, port.wait_ms, 0.0)));
    }
    let syncs = flights.syncs.iter().map(|it| {
        percentile(it.iter().map(|it| it.end - it.start), 50).filter(|_| it.len() >= FLIGHTS_MIN)
    });
    let disks = differing(syncs, DIFFERS_MS).into_iter();
    suspects
        .extend(disks.map(|(peer, ms, usual)| Suspect::at(CauseKind::Disk, peer, ms, usual / ms)));
    let stalled = flights.stalls.iter().enumerate().map(|(peer, stalls)| {
        let began = flights.conversation.common_time(peer, Duration::ZERO);
        let noted_ms = 1e3 * flights.conversation.peers[peer].notes.last()?.0.as_secs_f64();
        Some(stalls.iter().map(|it| it.end - it.start.max(began)).sum::<f64>() / noted_ms.max(1.0))
    });
    let busy = differing(stalled, STALLED_SHARE_MIN).into_iter();
    suspects.extend(
        busy.map(|(peer, share, _)| Suspect::at(CauseKind::Processor, peer, 100.0 * share, 0.0)),
    );
    suspects
}

/// Returns each peer whose figure differs from the usual one, which half of the peers do not exceed, with both figures.
fn differing(
    figures: impl Iterator<Item = Option<f64>> + Clone,
    margin: f64,
) -> Vec<(usize, f64, f64)> {
    let usual = percentile(figures.clone().flatten(), 50).unwrap_or(0.0);
    let known = figures.enumerate().filter_map(|(peer, figure)| Some((peer, figure?, usual)));
    known.filter(|(_, figure, _)| *figure > (DIFFERS_FACTOR * usual).max(usual + margin)).collect()
}

/// A peer is far if all of its links are, or half of them and those of most other peers are not, as in a far room. A link is
/// judged by its shortest delay, which a busy machine does not raise.
fn far_peers_and_links(flights: &Flights<'_>) -> Vec<Suspect> {
    let of_peer = |peer: usize| flights.delays.range((peer, 0)..(peer + 1, 0)).map(|(_, it)| it);
    let usual = percentile(flights.delays.values().map(|it| it.median), 0).unwrap_or(0.0);
    let differs = |ms: f64| ms > (DIFFERS_FACTOR * usual).max(usual + DIFFERS_MS);
    let count = flights.conversation.peers.len();
    let far_by = |percent| {
        let is_far = |peer: &usize| {
            percentile(of_peer(*peer).map(|it| it.shortest), percent).is_some_and(differs)
        };
        Vec::from_iter((0..count).filter(is_far))
    };
    let far = Some(far_by(50)).filter(|it| 2 * it.len() < count).unwrap_or_else(|| far_by(0));
    let far = BTreeMap::from_iter(far.into_iter().filter_map(|peer| {
        let ms = percentile(of_peer(peer).map(|it| it.median), 50)?;
        Some((peer, Suspect::at(CauseKind::Distance, peer, ms, usual / ms)))
    }));
    let links = flights.delays.iter().filter(|((one, other), delay)| {
        one < other && differs(delay.shortest) && !far.contains_key(one) && !far.contains_key(other)
    });
    let links = links.map(|(&(one, other), delay)| Suspect {
        kind: CauseKind::Link,
        ends: Some([one, other]),
        value: delay.median,
        remains: usual / delay.median,
    });
    far.values().copied().chain(links).collect()
}

/// Suspects each peer whose links lose far more than those among the other peers that are not suspects. If there is
/// none, it suspects all links.
fn lossy_peers(flights: &Flights<'_>) -> Vec<Suspect> {
    // Returns the lost packets of some links, and their percentage.
    let loss = |counts: &dyn Fn(&[usize; 2]) -> bool| {
        let links = flights.losses.iter().filter(|((from, to), _)| counts(&[*from, *to]));
        let (lost, sent) =
            links.fold((0.0, 0.0), |sum, (_, it)| (sum.0 + it.lost, sum.1 + it.sent));
        (lost, 100.0 * lost / f64::max(sent + lost, 1.0), sent)
    };
    let count = flights.conversation.peers.len();
    let mut peers =
        Vec::from_iter((0..count).map(|peer| (peer, loss(&|ends| ends.contains(&peer)))));
    peers.sort_by(|one, other| other.1.1.total_cmp(&one.1.1));
    for worst in (1..count.div_ceil(2)).map(|length| &peers[..length]) {
        let (lost, percent, sent) =
            loss(&|ends| worst.iter().all(|(peer, _)| !ends.contains(peer)));
        // The other links must have carried enough packets to show a loss like the suspects'.
        let stands_out = |(_, (own_lost, own_percent, _)): &(_, (f64, f64, f64))| {
            let expected = sent * own_percent / 100.0;
            own_lost.min(expected) >= LOST_PACKETS_MIN && lost < expected / 5.0
        };
        if worst.iter().all(stands_out) {
            let suspect = |(peer, (_, own, _)): &(usize, (f64, f64, f64))| {
                Suspect::at(CauseKind::Loss, *peer, *own, percent / own)
            };
            return worst.iter().map(suspect).collect();
        }
    }
    let (lost, value, _) = loss(&|_| true);
    Vec::from_iter((lost >= LOST_PACKETS_MIN).then_some(Suspect {
        kind: CauseKind::Loss,
        ends: None,
        value,
        remains: 0.0,
    }))
}
