//! The numbers that only some experiments have.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::point::Point;
use super::record::{History, Observed};
use super::result::rounded;
use super::statistics::Samples;
use super::statistics::{Spread, milliseconds};
use super::theory;
use crate::protocol::overlay::Carrier;

/// How many writes of a run count: replicas keep a limited number of arrivals.
const RUMORS_MAX: usize = 5_000;

/// `None` means not measured, or not reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Measures {
    /// From the acknowledgement until the client has read its key at another peer.
    pub(super) read_p50_ms: Option<f64>,
    pub(super) read_p99_ms: Option<f64>,
    /// The clients whose write and read each took at most a second.
    pub(super) pairs_available_percent: Option<f64>,
    /// The share of nodes to which no rumor brought a write.
    pub(super) rumor_missed_percent: Option<f64>,
    pub(super) rumor_theory_percent: Option<f64>,
    /// From issue to all, for the writes whose rumor missed a node.
    pub(super) repair_p50_ms: Option<f64>,
    /// The latency of the hops to the farthest node, for the median write and for the worst.
    pub(super) hops_p50_ms: Option<f64>,
    pub(super) hops_max_ms: Option<f64>,
    /// From the joiner's first dial until it agrees, and what all nodes sent meanwhile.
    pub(super) catch_up_ms: Option<f64>,
    pub(super) catch_up_bytes: Option<f64>,
    /// Seen from outside, by how much an arrival may be timed late: at the median and at p99.
    pub(super) resolution_p50_ms: Option<f64>,
    pub(super) resolution_p99_ms: Option<f64>,
    /// See [`super::saturation::Load`].
    pub(super) queued_percent: Option<f64>,
    /// The latency of every link, as theory assumes it.
    pub(super) latency_ms: Option<f64>,
    /// The bytes of all messages, as a share of what a shared medium carries during the load, or in a second.
    pub(super) medium_percent: Option<f64>,
    /// The voters of a shard as the load begins, and the most of them that were down at once.
    pub(super) voters: Option<usize>,
    pub(super) voters_down: Option<usize>,
}

impl Measures {
    /// What follows from the topology and from the routes of a rumor.
    pub(super) fn of_spreading(
        point: &Point,
        history: &History,
        observed: &Observed,
        is_partitioned: bool,
    ) -> Self {
        let (mut measures, graph) = (Self::default(), point.graph());
        let is_ideal = !is_partitioned && !point.is_disturbed();
        let latency = point.configuration.profile.common_latency();
        measures.latency_ms =
            latency.filter(|_| is_ideal && point.conditions.store.is_none()).map(milliseconds);
        let budget = point
            .configuration
            .profile
            .medium
            .map(|it| it.get() as f64 * point.config.issuing().as_secs_f64().max(1.0));
        measures.medium_percent =
            budget.map(|it| (100.0 * observed.costs.bytes as f64 / it).round());
        if let Some(k) = point.conditions.rumor {
            measures.note_rumors(history, observed);
            let theory = rounded(100.0 * theory::rumor_residue(k));
            measures.rumor_theory_percent = (is_ideal && graph.is_none()).then_some(theory);
        } else if let Some((graph, latency)) = graph.zip(latency)
            && is_ideal
            && point.configuration.spreading.eager
            && observed.clock_error.is_none()
        {
            let mut farthest = BTreeMap::new();
            let hops =
                |from: &usize| graph.hops(*from).into_iter().flatten().max().unwrap_or(0) as u32;
            let times = history
                .writes
                .iter()
                .map(|it| latency * *farthest.entry(it.planned.node).or_insert_with_key(hops));
            let times = Samples::new(times.collect(), 0).summary();
            (measures.hops_p50_ms, measures.hops_max_ms) = (times.p50, times.max);
        }
        measures
    }

    /// Takes, for each polled arrival, by how much it may be timed late.
    pub(super) fn note_resolution(&mut self, gaps: Vec<Duration>) {
        let gaps = Samples::new(gaps, 0).summary();
        (self.resolution_p50_ms, self.resolution_p99_ms) = (gaps.p50, gaps.p99);
    }

    fn note_rumors(&mut self, history: &History, observed: &Observed) {
        let acked = history
            .writes
            .iter()
            .enumerate()
            .filter_map(|(at, it)| Some((at, it.issued?, it.acked?.1)));
        let writes: Vec<_> = acked.take(RUMORS_MAX).collect();
        let mut told: BTreeMap<_, usize> = writes.iter().map(|(.., stamp)| (*stamp, 0)).collect();
        for route in observed.routes.iter().filter(|route| route.carrier == Carrier::Push) {
            told.entry(route.stamp).and_modify(|count| *count += 1);
        }
        // The writer knows its own write.
        let (reached, all) =
            (writes.len() + told.values().sum::<usize>(), writes.len() as f64 * observed.copies);
        self.rumor_missed_percent =
            (all > 0.0).then(|| rounded(100.0 * (1.0 - reached as f64 / all).max(0.0)));
        let missed = writes.iter().filter(|(.., stamp)| told[stamp] + 1 < history.visible.len());
        let repair = |(write, issued, _): &(usize, Duration, _)| {
            let last = history
                .visible
                .iter()
                .try_fold(Duration::ZERO, |last, (_, at)| Some(last.max(at[*write]?)));
            Some(milliseconds(last?.saturating_sub(*issued)))
        };
        self.repair_p50_ms = Spread::of(&missed.map(repair).collect::<Vec<_>>()).median;
    }

    /// Over runs of equal size: pooled shares, the most hops and voters down, and the median of the rest.
    pub(super) fn over(runs: &[Self]) -> Self {
        let pooled = |share: fn(&Self) -> Option<f64>| {
            Spread::pooled(runs.iter().map(|it| (share(it), 1))).median
        };
        let median = |number: fn(&Self) -> Option<f64>| {
            Spread::of(&runs.iter().map(number).collect::<Vec<_>>()).median
        };
        Self {
            read_p50_ms: median(|it| it.read_p50_ms),
            read_p99_ms: median(|it| it.read_p99_ms),
            voters_down: runs.iter().filter_map(|it| it.voters_down).max(),
            pairs_available_percent: pooled(|it| it.pairs_available_percent),
            rumor_missed_percent: pooled(|it| it.rumor_missed_percent),
            hops_p50_ms: median(|it| it.hops_p50_ms),
            hops_max_ms: runs.iter().filter_map(|it| it.hops_max_ms).reduce(f64::max),
            repair_p50_ms: median(|it| it.repair_p50_ms),
            catch_up_ms: median(|it| it.catch_up_ms),
            catch_up_bytes: median(|it| it.catch_up_bytes),
            resolution_p50_ms: median(|it| it.resolution_p50_ms),
            resolution_p99_ms: median(|it| it.resolution_p99_ms),
            queued_percent: median(|it| it.queued_percent),
            medium_percent: median(|it| it.medium_percent),
            ..runs.first().copied().unwrap_or_default()
        }
    }
}
