//! Measures how much of the writes' time is owed to the peers that differ from the others.
//!
//! Each `Suspect` is charged for the time by which it lengthens a segment. The suspects of one kind form a `Cause`,
//! whose time is the sum of those charges on the way to the last peer. It is thus a share of one `Part` of the account.
//! The ways to the other peers run in parallel, and what a cause takes only there is *hidden*.

use serde::{Deserialize, Serialize};

use super::account::{LISTED_SHARE_MIN, Part};
use super::flight::Flights;
use super::path::{Followed, Path, Segment};
use super::suspect::Suspect;
use crate::lab::results::statistics::{percentile, rounded};

/// A cause slows the median if it takes this fraction of it, or if it takes some and the median would be shorter by
/// this fraction without it.
const MEDIAN_SHARE_MIN: f64 = 1.0 / 3.0;

/// A time is worth naming if it is this fraction of another.
const NOTABLE_SHARE: f64 = 0.2;

/// The peers that differ in one way, and what that costs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Cause {
    pub(in crate::lab) kind: CauseKind,
    /// The names of the peers, or of the links' ends. Empty if the links lose packets alike.
    pub(in crate::lab) peers: Vec<String>,
    /// The figure that differs; see `CauseKind`.
    value: f64,
    /// Whether it slowed the median write notably.
    pub(in crate::lab) slows_median: bool,
    /// The median time to all among the other peers.
    others_ms: Option<f64>,
    /// Its share of the median. `None` for a cause of the slowest writes, and in a report from before JSON 9.
    pub(in crate::lab) ms: Option<f64>,
    /// How much more it takes on the way to peers that are not the last.
    #[serde(default)]
    pub(in crate::lab) hidden_ms: f64,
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

/// Charges a run's suspects for the time of its writes.
pub(super) struct Charges<'a> {
    flights: &'a Flights<'a>,
    all_writes: &'a [Followed],
    suspects: Vec<Suspect>,
}

/// Whether `ms` is worth naming beside `whole_ms`.
pub(in crate::lab) fn is_notable(ms: f64, whole_ms: f64) -> bool {
    ms > 0.0 && ms >= NOTABLE_SHARE * whole_ms
}

impl CauseKind {
    pub(in crate::lab) const ALL: [Self; 7] = [
        Self::Disk,
        Self::Sending,
        Self::Receiving,
        Self::Distance,
        Self::Link,
        Self::Loss,
        Self::Processor,
    ];

    /// Returns the part of an account that such a cause lengthens.
    pub(in crate::lab) fn part(self) -> Part {
        match self {
            Self::Disk => Part::Disk,
            Self::Sending | Self::Receiving => Part::Port,
            Self::Distance | Self::Link => Part::Distance,
            Self::Loss => Part::Resend,
            Self::Processor => Part::Processor,
        }
    }
}

impl Cause {
    /// Returns its time on the way on which it takes longest.
    pub(in crate::lab) fn longest_ms(&self) -> f64 {
        self.ms.unwrap_or(0.0) + self.hidden_ms
    }
}

impl<'a> Charges<'a> {
    pub(super) fn new(flights: &'a Flights<'a>, all_writes: &'a [Followed]) -> Self {
        Self { flights, all_writes, suspects: Suspect::all(flights) }
    }

    /// Returns the causes of the `typical` writes, which stand for `median_ms`, the largest first. If one slows the
    /// median, so does any other that is notable, hidden or not.
    pub(super) fn of_median(&self, typical: &[&Followed], median_ms: f64) -> Vec<Cause> {
        let mut causes = self.causes(typical, median_ms);
        let is_decisive = |cause: &Cause| {
            let share = cause.ms.unwrap_or(0.0) / median_ms;
            share >= MEDIAN_SHARE_MIN
                || share >= LISTED_SHARE_MIN
                    && self.gain_without(cause.kind, 50) >= MEDIAN_SHARE_MIN
        };
        let is_slowed = causes.iter().any(is_decisive);
        for cause in &mut causes {
            cause.slows_median =
                is_decisive(cause) || is_slowed && is_notable(cause.longest_ms(), median_ms);
        }
        causes
    }

    /// Returns the largest cause of the `slowest` writes, if the p99 would be under half as long without it.
    pub(super) fn of_tail(&self, slowest: &[&Followed]) -> Option<Cause> {
        let largest = self.causes(slowest, 1.0).into_iter().next()?;
        let is_decisive = self.gain_without(largest.kind, 99) > 0.5;
        is_decisive.then_some(Cause { ms: None, hidden_ms: 0.0, ..largest })
    }

    /// Returns the fraction by which a percentile of the finished writes would fall without the charges of one kind.
    /// Other paths and other writes may then take the place of those that it shortens.
    fn gain_without(&self, kind: CauseKind, percent: u32) -> f64 {
        let finished = self.all_writes.iter().filter(|it| it.critical().ms.is_finite());
        let shortened = |path: &Path| path.ms - charge(path, &self.suspects, kind);
        let without = finished.clone().map(|it| it.paths.iter().map(shortened).fold(0.0, f64::max));
        let with = percentile(finished.map(|it| it.critical().ms), percent);
        with.zip(percentile(without, percent)).map_or(0.0, |(with, without)| 1.0 - without / with)
    }

    /// Returns the causes that take any time of the `writes`, the largest first. The writes' time counts as `whole_ms`.
    fn causes(&self, writes: &[&Followed], whole_ms: f64) -> Vec<Cause> {
        let scale = whole_ms / writes.iter().map(|it| it.critical().ms).sum::<f64>();
        let causes = CauseKind::ALL.into_iter().filter_map(|kind| self.cause(kind, writes, scale));
        let mut causes = Vec::from_iter(causes);
        causes.sort_by(|one, other| other.ms.unwrap_or(0.0).total_cmp(&one.ms.unwrap_or(0.0)));
        causes
    }

    fn cause(&self, kind: CauseKind, writes: &[&Followed], scale: f64) -> Option<Cause> {
        let alike = Vec::from_iter(self.suspects.iter().copied().filter(|it| it.kind == kind));
        // Parallel paths hide each other, so a peer is judged by the path on which it takes longest.
        let longest = |write: &Followed, suspects: &[Suspect]| {
            write.paths.iter().map(|path| charge(path, suspects, kind)).fold(0.0, f64::max)
        };
        // Slower writes count too, because they put these writes at their rank.
        let least_ms = writes.iter().map(|it| it.critical().ms).reduce(f64::min)?;
        let as_slow = self.all_writes.iter().filter(|it| it.critical().ms >= least_ms);
        let weights = Vec::from_iter(alike.iter().map(|own| {
            let share = |it: &Followed| longest(it, &[*own]) / it.critical().ms;
            as_slow.clone().map(share).sum::<f64>()
        }));
        let heaviest = weights.iter().copied().reduce(f64::max)?;
        let named = alike.iter().zip(weights).filter(|(_, ms)| is_notable(*ms, heaviest));
        let named = Vec::from_iter(named.map(|(suspect, _)| suspect));
        let ends = Vec::from_iter(named.iter().flat_map(|it| it.ends).flatten());
        let names = self.flights.conversation.peers.iter().map(|it| it.name.clone()).enumerate();
        let mut peers = Vec::from_iter(names.filter(|it| ends.contains(&it.0)).map(|it| it.1));
        peers.sort();
        let charged = |it: &&Followed| charge(it.critical(), &self.suspects, kind);
        let critical: f64 = writes.iter().map(charged).sum();
        let anywhere: f64 = writes.iter().map(|it| longest(it, &alike)).sum();
        Some(Cause {
            kind,
            value: rounded(percentile(named.iter().map(|it| it.value), 50)?),
            slows_median: false,
            others_ms: self.median_without(&ends).filter(|_| !peers.is_empty()),
            ms: Some(rounded(scale * critical)),
            hidden_ms: rounded(scale * (anywhere - critical)),
            peers,
        })
    }

    /// Returns the median time to all among the peers that are not `left_out`.
    fn median_without(&self, left_out: &[usize]) -> Option<f64> {
        let time = |write: &Followed| {
            let is_other = |it: &&Path| it.peer != write.writer && !left_out.contains(&it.peer);
            Some(write.paths.iter().rfind(is_other)?.ms)
        };
        let writes = self.all_writes.iter().filter(|it| !left_out.contains(&it.writer));
        percentile(writes.filter_map(time), 50).map(rounded)
    }
}

/// Returns the time of a path that is charged to the `suspects` of one kind. A segment is charged only to the suspect that
/// lengthens it most, so no time counts twice.
fn charge(path: &Path, suspects: &[Suspect], kind: CauseKind) -> f64 {
    let of_segment = |segment: &Segment| {
        let added = suspects.iter().map(|it| (it, it.adds(segment)));
        let (suspect, ms) = added.max_by(|one, other| one.1.total_cmp(&other.1))?;
        (suspect.kind == kind).then_some(ms)
    };
    path.segments.iter().filter_map(of_segment).fold(0.0, |sum, ms| sum + ms)
}
