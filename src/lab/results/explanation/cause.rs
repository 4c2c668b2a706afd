//! Finds the peers, the link or the disk that slowed a run's writes.
//!
//! A suspect is named only if it passes two tests. It must *stand out*: its figure exceeds those of the others by more
//! than their spread. And it must explain a third of the time: without it, the timed writes would have been that much
//! faster, or the recorded writes spent that much of their time on it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Evidence;
use super::write::{RecordedWrite, Step};
use crate::lab::results::network::{Path, median};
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
    /// The value is half of the round trip to the nearest other peer, in ms.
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
        // A narrow port also delays and drops pings, so it comes before the causes that pings show.
        let suspects = [
            inquiry.slow_disks(),
            inquiry.narrow_ports(CauseKind::Sending),
            inquiry.narrow_ports(CauseKind::Receiving),
            inquiry.far_peers(),
            inquiry.slow_link(),
            inquiry.lossy_peers(),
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

    /// Judges each peer by the fastest write that it sent, or received. Neither loss nor a busy machine slows them all.
    fn narrow_ports(&self, kind: CauseKind) -> Option<Suspect> {
        let delays = self.timed.iter().flat_map(|(writer, delays)| {
            delays.iter().map(move |(peer, ms)| {
                (if kind == CauseKind::Sending { *writer } else { *peer }, *ms)
            })
        });
        // Up to a round trip can be distance, or one more hop at a member that has no vote or no replica.
        let round_trips = self.nearest(|path| path.round_trip_ms);
        let margin = |peer: &usize| STANDS_OUT_MS + round_trips.get(peer).unwrap_or(&f64::MAX);
        let (peers, value) = standing_out(lowest_per_peer(delays), margin)?;
        Some(Suspect { kind, peers, value })
    }

    fn far_peers(&self) -> Option<Suspect> {
        let (peers, round_trip) = always_standing_out(
            self.nearest(|path| path.shortest_ms),
            self.nearest(|path| path.round_trip_ms),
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

    fn lossy_peers(&self) -> Option<Suspect> {
        let mut by_peer = BTreeMap::<_, Vec<_>>::new();
        for (peer, loss) in self.at_both_ends(|path| path.loss_percent) {
            by_peer.entry(peer).or_default().push(loss);
        }
        let mut losses = BTreeMap::from_iter(by_peer.iter().map(|(peer, it)| (*peer, mean(it))));
        let highest = losses.values().copied().fold(0.0, f64::max);
        losses.retain(|_, loss| *loss >= LOSS_PERCENT_MIN.max(LOSSY_FRACTION_MIN * highest));
        let value = median(losses.values().copied())?;
        if 2 * losses.len() >= by_peer.len() {
            losses.clear();
        }
        Some(Suspect { kind: CauseKind::Loss, peers: losses.into_keys().collect(), value })
    }

    /// Returns the suspect as the cause, if it explains enough of the time.
    fn confirm(&self, suspect: &Suspect) -> Option<Cause> {
        let all = self.times_to_all(|_, _| true);
        let mut others = self.times_to_all(|writer, peer| !suspect.covers(writer, peer));
        let others_ms = median(others.iter().copied()).map(rounded);
        // If every write can meet the suspect, compare with those that were spared.
        let spared_ms = *all.get(all.len() / 10)?;
        if others.is_empty() {
            others.push(spared_ms);
        } else if suspect.kind == CauseKind::Disk && self.includes_primary(suspect) {
            others = Vec::from_iter(
                all.iter().copied().filter(|ms| *ms < spared_ms + suspect.value / 2.0),
            );
        }
        let explains = |all_ms: f64, others_ms: f64| {
            let is_by_delay = matches!(suspect.kind, CauseKind::Distance | CauseKind::Link);
            // A write and its reply cross a link twice, and the queues of a busy link may double that.
            let excess = all_ms - others_ms;
            excess >= SHARE_MIN * all_ms && !(is_by_delay && excess > 4.0 * suspect.value)
        };
        let is_in_median = explains(median(all.iter().copied())?, median(others.iter().copied())?);
        // Every strong write goes through the primary, so the timed writes cannot show its share.
        let is_on_path = self.share_of_recorded_time(suspect) >= SHARE_MIN
            && (suspect.kind == CauseKind::Disk || self.includes_primary(suspect));
        (is_in_median || is_on_path || explains(mean(&all), mean(&others))).then(|| {
            let mut peers = Vec::from_iter(suspect.peers.iter().map(|it| self.name(*it)));
            peers.sort();
            Cause {
                kind: suspect.kind,
                peers,
                value: rounded(suspect.value),
                slows_median: is_in_median || is_on_path,
                others_ms: others_ms.filter(|_| is_in_median && suspect.kind != CauseKind::Disk),
            }
        })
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
        let mut primaries = self.recorded.iter().filter_map(|write| write.primary);
        primaries.any(|primary| suspect.peers.contains(&self.number(primary)))
    }

    /// Returns each peer's lowest figure over its links.
    fn nearest(&self, figure: fn(&Path) -> f64) -> BTreeMap<usize, f64> {
        lowest_per_peer(self.at_both_ends(figure))
    }

    fn at_both_ends(&self, figure: fn(&Path) -> f64) -> impl Iterator<Item = (usize, f64)> {
        let paths = self.evidence.paths.iter();
        paths.flat_map(move |(ends, path)| ends.map(|peer| (peer, figure(path))))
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
