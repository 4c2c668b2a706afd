//! Finds the peers, the link or the disk that slowed a run's writes.
//!
//! A suspect is named only if it passes two tests. It must *stand out*: its figure exceeds those of the others by more
//! than their spread. And it must explain a third of the time: without it, the timed writes would have been that much
//! faster, or the recorded writes spent that much of their time on it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Evidence;
use super::write::{RecordedWrite, Step};
use crate::lab::results::network::{Path, lower_median, median};
use crate::lab::results::result::rounded;
use crate::lab::results::statistics::milliseconds;
use crate::protocol::shard::narration::recording::Note;

/// The share of the time that a cause must explain.
const SHARE_MIN: f64 = 1.0 / 3.0;

/// A figure stands out only if it also exceeds the next by this factor and by this time. Less is within what a busy
/// machine adds by chance.
const STANDS_OUT_FACTOR: f64 = 1.5;
const STANDS_OUT_MS: f64 = 1.0;

/// The lowest packet loss that is named. Less can be one or two lost pings.
const LOSS_PERCENT_MIN: f64 = 1.5;

/// A peer with more than this fraction of the highest loss counts as lossy too. Each peer shares a link with the lossy
/// one, and so has up to half of its loss.
const LOSSY_FRACTION_MIN: f64 = 0.6;

/// The fewest syncs by which a disk is judged.
const SYNCS_MIN: usize = 3;

/// The most timed writes that are examined.
const WRITES_MAX: usize = 2_000;

/// What slowed the writes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Cause {
    pub(in crate::lab) kind: CauseKind,
    /// The names of the peers, or of a link's ends. Empty if most links lose packets.
    pub(in crate::lab) peers: Vec<String>,
    /// The figure that stands out; see `CauseKind`.
    pub(in crate::lab) value: f64,
    /// Whether it slowed the median write. Otherwise it slowed fewer than half of the writes, but those by much.
    pub(in crate::lab) slows_median: bool,
    /// The median time to all among the other peers, if the timed writes show it.
    pub(in crate::lab) others_ms: Option<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::lab) enum CauseKind {
    /// The value is the time of a sync, in ms.
    Disk,
    /// Even the fastest writes from the peer take longer than its round trip. The value is their time in ms.
    Sending,
    /// The same for writes to the peer.
    Receiving,
    /// The value is half of the round trip to the other peers, in ms.
    Distance,
    /// The value is half of the link's round trip, in ms.
    Link,
    /// The value is the percentage of packets lost per direction.
    Loss,
}

/// Peers, or the ends of a link, with the figure by which they stand out.
struct Suspect {
    kind: CauseKind,
    peers: BTreeSet<usize>,
    value: f64,
}

/// One timed write: its writer, and each other peer that it reached, with the time in ms.
type Delays = (usize, Vec<(usize, f64)>);

struct Inquiry<'a> {
    evidence: &'a Evidence<'a>,
    recorded: &'a [RecordedWrite],
    timed: Vec<Delays>,
}

impl Cause {
    pub(super) fn find(evidence: &Evidence<'_>, recorded: &[RecordedWrite]) -> Option<Self> {
        if evidence.relies_on_rounds {
            return None;
        }
        let history = evidence.history;
        let timed =
            history.writes.iter().enumerate().take(WRITES_MAX).filter_map(|(index, write)| {
                let (writer, issued) = (write.planned.node, write.issued_at?);
                let others = history.arrivals_by_node.iter().filter(|(peer, _)| *peer != writer);
                let delays = others.filter_map(|(peer, arrivals)| {
                    Some((*peer, milliseconds(arrivals[index]?.saturating_sub(issued))))
                });
                Some((writer, delays.collect()))
            });
        let inquiry = Inquiry { evidence, recorded, timed: timed.collect() };
        let receiving_times = inquiry.timed.iter().flat_map(|(_, delays)| delays.iter().copied());
        // A narrow port also delays and drops pings, so it comes before the causes that pings show. But it cannot cause
        // loss on all links, and under such loss even a peer's fastest write may have waited for a resend.
        let suspects = [
            inquiry.slow_disks(),
            inquiry.lossy_peers().filter(|suspect| suspect.peers.is_empty()),
            inquiry.narrow_ports(CauseKind::Sending, inquiry.sending_times(f64::min)),
            inquiry.narrow_ports(CauseKind::Receiving, receiving_times),
            inquiry.far_peers(|all| all.into_iter().reduce(f64::min)),
            // Peers in a far room are near each other.
            inquiry.far_peers(lower_median),
            inquiry.slow_link(),
            inquiry.lossy_peers(),
            // A small value shows a narrow port only by its last copy. Loss can delay that of every write too.
            inquiry.narrow_ports(CauseKind::Sending, inquiry.sending_times(f64::max)),
        ];
        suspects.into_iter().flatten().find_map(|suspect| inquiry.confirm(&suspect))
    }
}

impl Suspect {
    /// Whether the suspect concerns the way of a write from `one` peer to an `other`.
    fn covers(&self, one: usize, other: usize) -> bool {
        let ends = [one, other].map(|peer| self.peers.contains(&peer));
        match self.kind {
            CauseKind::Disk => ends[0],
            CauseKind::Link => ends == [true; 2],
            _ => ends.contains(&true) || self.peers.is_empty(),
        }
    }
}

impl Inquiry<'_> {
    /// Judges each disk by all of its recorded syncs. A lone write need not wait for a slow disk that busy ones queue at.
    fn slow_disks(&self) -> Option<Suspect> {
        let syncs = Vec::from_iter(self.evidence.notes.iter().filter_map(|peer| {
            let times = Vec::from_iter(peer.timeline.notes.iter().filter_map(|(_, note)| {
                if let Note::Synced(took) = note { Some(milliseconds(*took)) } else { None }
            }));
            (times.len() >= SYNCS_MIN).then_some((peer.number, times))
        }));
        let shortest = syncs.iter().flat_map(|(peer, times)| times.iter().map(|ms| (*peer, *ms)));
        let medians = syncs.iter().filter_map(|(peer, it)| Some((*peer, median(it.clone())?)));
        let (peers, value) = always_standing_out(lowest_per_peer(shortest), medians)?;
        Some(Suspect { kind: CauseKind::Disk, peers, value })
    }

    /// Returns, for each timed write, its writer and the time to the peer that `pick` chooses.
    fn sending_times(&self, pick: fn(f64, f64) -> f64) -> impl Iterator<Item = (usize, f64)> {
        self.timed.iter().filter_map(move |(writer, delays)| {
            Some((*writer, delays.iter().map(|(_, ms)| *ms).reduce(pick)?))
        })
    }

    /// Judges each peer by the lowest of its `times`, since a busy machine does not raise them all.
    fn narrow_ports(
        &self,
        kind: CauseKind,
        times: impl Iterator<Item = (usize, f64)>,
    ) -> Option<Suspect> {
        // Distance can explain the way to the primary and back, and more at a member that has no vote or no replica.
        let farthest =
            self.per_peer(|path| path.shortest_ms, |all| all.into_iter().reduce(f64::max));
        let margin = |peer: &usize| STANDS_OUT_MS + 1.5 * farthest.get(peer).unwrap_or(&f64::MAX);
        let (peers, value) = standing_out(lowest_per_peer(times), margin)?;
        Some(Suspect { kind, peers, value })
    }

    /// Judges each peer by the round trip that `pick` chooses among those of its links.
    fn far_peers(&self, pick: fn(Vec<f64>) -> Option<f64>) -> Option<Suspect> {
        let (peers, round_trip) = always_standing_out(
            self.per_peer(|path| path.shortest_ms, pick),
            self.per_peer(|path| path.round_trip_ms, pick),
        )?;
        Some(Suspect { kind: CauseKind::Distance, peers, value: round_trip / 2.0 })
    }

    fn slow_link(&self) -> Option<Suspect> {
        let paths = &self.evidence.paths;
        let (indexes, round_trip) = always_standing_out(
            paths.iter().map(|(_, path)| path.shortest_ms).enumerate(),
            paths.iter().map(|(_, path)| path.round_trip_ms).enumerate(),
        )?;
        let (ends, _) = paths[*indexes.first().filter(|_| indexes.len() == 1)?];
        Some(Suspect { kind: CauseKind::Link, peers: ends.into(), value: round_trip / 2.0 })
    }

    /// Suspects the lossiest peers if the links without them clearly lose less, and otherwise all links.
    fn lossy_peers(&self) -> Option<Suspect> {
        // Returns the mean loss of some links, and their number of pings.
        let loss_of = |is_counted: &dyn Fn(&[usize; 2]) -> bool| {
            let paths = self.evidence.paths.iter().filter(|(ends, _)| is_counted(ends));
            let (losses, pings): (Vec<_>, Vec<_>) =
                paths.map(|(_, path)| (path.loss_percent, f64::from(path.packets))).unzip();
            (mean(&losses), pings.iter().sum::<f64>())
        };
        let mut losses =
            Vec::from_iter(self.per_peer(|it| it.loss_percent, |all| Some(mean(&all))));
        losses.sort_by(|one, other| other.1.total_cmp(&one.1));
        let loss_min = LOSSY_FRACTION_MIN * losses.first()?.1;
        let minority = losses.iter().take((losses.len() - 1) / 2);
        let mut peers = BTreeSet::from_iter(minority.filter(|it| it.1 >= loss_min).map(|it| it.0));
        let is_suspect = |ends: &[usize; 2]| ends.iter().any(|end| peers.contains(end));
        let ((mut value, _), (others, pings)) =
            (loss_of(&is_suspect), loss_of(&|it| !is_suspect(it)));
        // A ping can be lost in both directions. The square root of such a count varies by 0.5.
        let root_of_lost = |percent: f64| (2.0 * pings * percent / 100.0).sqrt();
        let stands_out =
            others < SHARE_MIN * value && root_of_lost(value) - root_of_lost(others) > 2.0;
        if !stands_out {
            (peers, value) = (BTreeSet::new(), loss_of(&|_| true).0);
        }
        (value >= LOSS_PERCENT_MIN).then_some(Suspect { kind: CauseKind::Loss, peers, value })
    }

    /// Returns the suspect as the cause, if it explains enough of the time.
    fn confirm(&self, suspect: &Suspect) -> Option<Cause> {
        let all = self.times_to_all(|_, _| true);
        let others = self.times_to_all(|writer, peer| !suspect.covers(writer, peer));
        // A write and its reply cross a link twice, and the queues of a busy link may double that.
        let is_delay = matches!(suspect.kind, CauseKind::Distance | CauseKind::Link);
        let excess_max = if is_delay { 4.0 * suspect.value } else { f64::MAX };
        // Every write can meet the primary, or loss on all links. The ones to compare with are then those it spared.
        let is_primary = self.includes_primary(suspect);
        let spared =
            if is_primary || others.is_empty() { self.spared(&all, suspect)? } else { Vec::new() };
        let explains = |average: fn(&[f64]) -> Option<f64>| {
            [(&others, excess_max), (&spared, f64::MAX)].iter().any(|(without, excess_max)| {
                average(&all).zip(average(without)).is_some_and(|(all_ms, without_ms)| {
                    (SHARE_MIN * all_ms..=*excess_max).contains(&(all_ms - without_ms))
                })
            })
        };
        let is_in_median = explains(|times| median(times.iter().copied()));
        // A cause that slows all writes alike spares none, but the recorded writes show their waits for it.
        let is_on_path = self.share_of_recorded_time(suspect) >= SHARE_MIN
            && (suspect.kind == CauseKind::Disk || is_primary);
        let is_in_mean = explains(|times| (!times.is_empty()).then(|| mean(times)));
        (is_in_median || is_on_path || is_in_mean).then(|| {
            let mut peers = Vec::from_iter(suspect.peers.iter().map(|it| self.name(*it)));
            peers.sort();
            let others_ms = median(others).filter(|_| is_in_median && !is_primary);
            Cause {
                kind: suspect.kind,
                peers,
                value: rounded(suspect.value),
                slows_median: is_in_median || is_on_path,
                others_ms: others_ms.map(rounded),
            }
        })
    }

    /// Returns the times of the writes that are too fast to have met the suspect. `all` is in ascending order.
    fn spared(&self, all: &[f64], suspect: &Suspect) -> Option<Vec<f64>> {
        // If the primary has moved away from the suspect, only the recorded writes may have been spared.
        let recorded = median(self.recorded.iter().map(RecordedWrite::to_all_ms));
        let fast_ms = all.get(all.len() / 10)?.min(recorded.unwrap_or(f64::MAX));
        let margin_ms = if suspect.kind == CauseKind::Loss { 0.0 } else { suspect.value / 2.0 };
        let timed = all.iter().copied().filter(|ms| *ms < fast_ms + margin_ms);
        Some(timed.chain([fast_ms]).collect())
    }

    /// Returns each timed write's time to the last of the peers that `counts` for its writer, in ascending order.
    fn times_to_all(&self, counts: impl Fn(usize, usize) -> bool) -> Vec<f64> {
        let mut times = Vec::from_iter(self.timed.iter().filter_map(|(writer, delays)| {
            let counted = delays.iter().filter(|(peer, _)| counts(*writer, *peer));
            counted.map(|(_, ms)| *ms).reduce(f64::max)
        }));
        times.sort_by(f64::total_cmp);
        times
    }

    /// Returns the share of its time that the median recorded write spent on the suspect's disks or links.
    fn share_of_recorded_time(&self, suspect: &Suspect) -> f64 {
        let is_suspect = |step: &Step| match step {
            Step::Sync(sync) => {
                suspect.kind == CauseKind::Disk && suspect.peers.contains(&self.number(sync.peer))
            }
            Step::Message(arrow) => {
                matches!(suspect.kind, CauseKind::Distance | CauseKind::Link)
                    && suspect.covers(self.number(arrow.from), self.number(arrow.to))
            }
        };
        let shares = self.recorded.iter().map(|write| {
            let ms: f64 =
                write.critical_path().iter().filter(|it| is_suspect(it)).map(Step::ms).sum();
            ms / write.to_all_ms().max(f64::MIN_POSITIVE)
        });
        median(shares).unwrap_or(0.0)
    }

    fn includes_primary(&self, suspect: &Suspect) -> bool {
        let later = self.recorded.iter().filter_map(|write| Some(self.number(write.primary?)));
        later.chain(self.evidence.first_primary).any(|primary| suspect.peers.contains(&primary))
    }

    /// Returns for each peer what `summarize` makes of the figures of its links.
    fn per_peer(
        &self,
        figure: fn(&Path) -> f64,
        summarize: fn(Vec<f64>) -> Option<f64>,
    ) -> BTreeMap<usize, f64> {
        let mut figures = BTreeMap::<_, Vec<_>>::new();
        for (ends, path) in &self.evidence.paths {
            ends.iter().for_each(|peer| figures.entry(*peer).or_default().push(figure(path)));
        }
        figures.into_iter().filter_map(|(peer, all)| Some((peer, summarize(all)?))).collect()
    }

    /// Converts a peer's index in a recorded write to its number in the run.
    fn number(&self, index: usize) -> usize {
        self.evidence.notes[index].number
    }

    fn name(&self, number: usize) -> String {
        self.evidence.names[number].clone()
    }
}

/// Returns the fewest items whose times in ms stand out from those of at least two others, and their median time. The
/// gap must exceed the others' range, and the `margin` of the lowest item above it.
fn standing_out(
    times: impl IntoIterator<Item = (usize, f64)>,
    margin: impl Fn(&usize) -> f64,
) -> Option<(BTreeSet<usize>, f64)> {
    let mut times = Vec::from_iter(times);
    times.sort_by(|one, other| one.1.total_cmp(&other.1));
    let first_slow = (2..times.len()).rev().find(|index| {
        let (lowest, next, (item, time)) = (times[0].1, times[index - 1].1, times[*index]);
        time > STANDS_OUT_FACTOR * next && time - next > margin(&item).max(next - lowest)
    })?;
    let (items, times): (_, Vec<_>) = times[first_slow..].iter().copied().unzip();
    Some((items, median(times)?))
}

/// Like `standing_out` for the `medians`, if the same items stand out by their `shortest` times. A busy machine can raise
/// a median, and jitter can lower a shortest time.
fn always_standing_out(
    shortest: impl IntoIterator<Item = (usize, f64)>,
    medians: impl IntoIterator<Item = (usize, f64)>,
) -> Option<(BTreeSet<usize>, f64)> {
    let (items, _) = standing_out(shortest, |_| STANDS_OUT_MS)?;
    standing_out(medians, |_| STANDS_OUT_MS).filter(|(by_median, _)| *by_median == items)
}

fn lowest_per_peer(figures: impl Iterator<Item = (usize, f64)>) -> BTreeMap<usize, f64> {
    let mut lowest = BTreeMap::new();
    for (peer, figure) in figures {
        lowest.entry(peer).and_modify(|it: &mut f64| *it = it.min(figure)).or_insert(figure);
    }
    lowest
}

fn mean(numbers: &[f64]) -> f64 {
    numbers.iter().sum::<f64>() / numbers.len() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_gap_wider_than_the_others_spread_stands_out() {
        for (times, expected) in [
            (&[0.3, 0.3, 0.4, 4.0, 4.2][..], &[3, 4][..]),
            (&[0.3, 0.3, 0.4, 4.0, 40.0], &[4]),
            (&[0.3, 0.3, 0.4, 0.5, 1.2], &[]),
            (&[1.0, 4.0, 7.0, 10.0, 16.0], &[]),
            (&[80.0, 81.0, 90.0], &[]),
            (&[0.3, 9.0], &[]),
        ] {
            let found = standing_out(times.iter().copied().enumerate(), |_| STANDS_OUT_MS);
            assert_eq!(Vec::from_iter(found.unwrap_or_default().0), expected, "{times:?}");
        }
    }
}
