//! Adds up the segments of a run's typical writes, and of its slowest, into the account that a report stores.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Evidence;
use super::cause::{Cause, CauseKind, Charges};
use super::flight::Flights;
use super::path::Followed;
use crate::lab::results::statistics::{percentile, rounded};
use crate::protocol::transfer::VALUE_BYTES_MIN;

/// The share of the writes that counts as typical, or as the slowest.
const TYPICAL_SHARE: f64 = 0.2;
const SLOWEST_SHARE: f64 = 0.02;

/// Two times or rates are alike if they are within this factor of each other.
pub(super) const ALIKE_FACTOR: f64 = 1.5;

/// A share is listed by itself if it is at least this much of the whole. Smaller ones are added up.
pub(in crate::lab) const LISTED_SHARE_MIN: f64 = 0.05;

/// What a write can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::lab) enum Part {
    Distance,
    Port,
    Resend,
    Round,
    /// A node holds a push briefly, to send it with later ones.
    Batch,
    Disk,
    Processor,
    /// On a busy machine, the time by which pings varied. That may be distance, or a wait for a processor.
    Unclear,
    /// This includes the nodes' own work.
    #[serde(other)]
    Unaccounted,
}

/// How a run's time to all peers divides.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::lab) struct Account {
    /// They add up to the run's median.
    median: Vec<Share>,
    /// They add up to its p99.
    slowest: Vec<Share>,
    /// How many messages followed each other in a typical write.
    pub(in crate::lab) hops: usize,
    /// Whether most typical writes waited for the transfer of a large value.
    pub(in crate::lab) has_transfer: bool,
    /// How many copies of a typical write left one port after each other. 0 if they did not.
    pub(in crate::lab) copies_in_turn: usize,
    /// What slowed the median notably, or else what took most of the slowest writes' time.
    pub(in crate::lab) causes: Vec<Cause>,
    /// The other causes that have a share of the median. One of them may matter in a row that this one is compared with.
    minor_causes: Vec<Cause>,
    pub(in crate::lab) peers: Vec<String>,
    /// The median time of a write, by the indexes of its writer and its receiver in `peers`.
    pub(in crate::lab) grid_ms: Vec<Vec<Option<f64>>>,
}

/// The time that writes spent on a part, at one peer or between two.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Share {
    part: Part,
    /// A peer, or a sender and a receiver. Empty for the sum of many small shares.
    peers: Vec<String>,
    ms: f64,
}

impl Part {
    pub(in crate::lab) const ALL: [Self; 9] = [
        Self::Distance,
        Self::Port,
        Self::Resend,
        Self::Round,
        Self::Batch,
        Self::Disk,
        Self::Processor,
        Self::Unclear,
        Self::Unaccounted,
    ];

    pub(in crate::lab) fn label(self) -> &'static str {
        match self {
            Self::Distance => "distance",
            Self::Port => "waiting for a port",
            Self::Resend => "resends",
            Self::Round => "waiting for a round",
            Self::Batch => "waiting for a batch",
            Self::Disk => "disk syncs",
            Self::Processor => "waiting for a processor",
            Self::Unclear => "distance or waiting for a processor",
            Self::Unaccounted => "not accounted for",
        }
    }
}

impl Account {
    /// Returns `None` if the run has no median.
    pub(super) fn of(
        evidence: &Evidence<'_>,
        flights: &Flights<'_>,
        writes: &[Followed],
    ) -> Option<Self> {
        let times = &evidence.run.converge_from_issue_ms;
        let (median_ms, peers) =
            (times.p50?, Vec::from_iter(evidence.peers.iter().map(|it| it.name.clone())));
        let typical = nearest(writes, median_ms, TYPICAL_SHARE);
        let slowest = times.p99.map(|ms| shares(&nearest(writes, ms, SLOWEST_SHARE), ms, &peers));
        let hops = percentile(typical.iter().map(|it| it.critical().hops as f64), 50);
        let copies = percentile(typical.iter().map(|it| copies_in_turn(it) as f64), 50);
        let mut cells = vec![vec![Vec::new(); peers.len()]; peers.len()];
        for write in writes {
            write.paths.iter().for_each(|path| cells[write.writer][path.peer].push(path.ms));
        }
        let row = |row: Vec<Vec<f64>>| {
            row.into_iter()
                .map(|it| percentile(it, 50).filter(|it| it.is_finite()).map(rounded))
                .collect()
        };
        let (causes, minor_causes) = causes(evidence, flights, writes, (&typical, median_ms));
        Some(Self {
            median: shares(&typical, median_ms, &peers),
            slowest: slowest.unwrap_or_default(),
            hops: hops.unwrap_or(0.0) as usize,
            has_transfer: 2 * typical.iter().filter(|it| it.critical().has_transfer).count()
                > typical.len(),
            // Of a large value, the writer may send only stripes.
            copies_in_turn: copies
                .filter(|_| evidence.run.value_bytes < VALUE_BYTES_MIN)
                .unwrap_or(0.0) as usize,
            causes,
            minor_causes,
            grid_ms: cells.into_iter().map(row).collect(),
            peers,
        })
    }

    pub(in crate::lab) fn total_ms(&self) -> f64 {
        rounded(self.median.iter().map(|it| it.ms).sum())
    }

    /// Returns a part's time in the median.
    pub(in crate::lab) fn ms_of(&self, part: Part) -> f64 {
        rounded(self.median.iter().filter(|it| it.part == part).map(|it| it.ms).sum::<f64>() + 0.0)
    }

    /// Returns each part that the median has, with its fraction of the time.
    pub(in crate::lab) fn fractions(&self) -> impl Iterator<Item = (Part, f64)> {
        let fractions = Part::ALL.map(|part| (part, self.ms_of(part) / self.total_ms()));
        fractions.into_iter().filter(|(_, fraction)| *fraction > 0.0 && fraction.is_finite())
    }

    /// Returns the cause of this kind with its share of the median, however small that is.
    pub(in crate::lab) fn cause(&self, kind: CauseKind) -> Option<&Cause> {
        self.causes.iter().chain(&self.minor_causes).find(|it| it.kind == kind && it.ms.is_some())
    }
}

/// Returns an account's `causes` and its `minor_causes`.
fn causes(
    evidence: &Evidence<'_>,
    flights: &Flights<'_>,
    writes: &[Followed],
    (typical, median_ms): (&[&Followed], f64),
) -> (Vec<Cause>, Vec<Cause>) {
    let charges = Charges::new(flights, writes);
    let mut all = charges.of_median(typical, median_ms);
    // With rounds alone, a faster peer may only wait longer for the next round.
    if evidence.run.relies_on_rounds() {
        all.iter_mut().for_each(|it| it.slows_median = false);
        return (Vec::new(), all);
    }
    let (mut causes, minor): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| it.slows_median);
    if causes.is_empty() && !typical.is_empty() {
        let finished = writes.iter().map(|it| it.critical().ms).filter(|it| it.is_finite());
        let slowest = nearest(writes, percentile(finished, 99).unwrap_or(0.0), SLOWEST_SHARE);
        causes.extend(charges.of_tail(&slowest));
    }
    (causes, minor)
}

/// Returns this `share` of the writes, those whose time is nearest to `ms`, but none that is unlike it.
fn nearest(writes: &[Followed], ms: f64, share: f64) -> Vec<&Followed> {
    let factor = |write: &Followed| (write.critical().ms / ms).max(ms / write.critical().ms);
    let mut alike = Vec::from_iter(writes.iter().filter(|it| factor(it) <= ALIKE_FACTOR));
    alike.sort_by(|one, other| factor(one).total_cmp(&factor(other)));
    alike.truncate((share * writes.len() as f64).ceil() as usize);
    alike
}

/// Divides `ms` as the critical paths of the `writes` are divided.
fn shares(writes: &[&Followed], ms: f64, names: &[String]) -> Vec<Share> {
    let segments = || writes.iter().flat_map(|it| &it.critical().segments);
    let (sum, mut by_link) = (segments().map(|it| it.ms).sum::<f64>(), BTreeMap::new());
    for segment in segments() {
        *by_link.entry((segment.part, segment.from, segment.to)).or_insert(0.0) += segment.ms / sum;
    }
    let mut shares = BTreeMap::new();
    for ((part, from, to), fraction) in by_link.into_iter().filter(|(_, it)| *it > 0.0) {
        let mut peers = if fraction >= LISTED_SHARE_MIN { vec![from, to] } else { Vec::new() };
        peers.dedup();
        *shares.entry((part, peers)).or_insert(0.0) += fraction;
    }
    if shares.is_empty() {
        shares.insert((Part::Unaccounted, Vec::new()), 1.0);
    }
    let share = |((part, peers), fraction): ((_, Vec<usize>), f64)| Share {
        part,
        peers: peers.iter().map(|it| names[*it].clone()).collect(),
        ms: rounded(fraction * ms),
    };
    shares.into_iter().map(share).collect()
}

/// Counts the peers that got a write straight from its writer, if the first waited far less for a port than the last.
fn copies_in_turn(write: &Followed) -> usize {
    let direct = write.paths.iter().filter(|it| it.peer != write.writer && it.hops == 1);
    let waits = Vec::from_iter(direct.map(|path| {
        let at_port =
            path.segments.iter().filter(|it| it.part == Part::Port && it.from == write.writer);
        at_port.map(|it| it.ms).sum::<f64>()
    }));
    let is_staggered =
        waits.first().zip(waits.last()).is_some_and(|(first, last)| ALIKE_FACTOR * first < *last);
    if is_staggered && waits.len() + 1 == write.paths.len() { waits.len() } else { 0 }
}
