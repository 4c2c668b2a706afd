//! Optional measurements of a `compare` run, which only some experiments produce.
//!
//! A `Point` describes the experiment. `History` holds each write with its arrival times, and `Observed` what else the
//! run's driver saw. A *port* is a node's uplink, which all its links share, and a *medium* is bandwidth that several
//! nodes share, as on Wi-Fi. A *rumor* is a push that nodes pass on at random until they lose interest, so it may miss
//! some nodes.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lab::plan::mix::YCSB_RANKS;
use crate::lab::plan::point::Point;
use crate::lab::results::record::{History, Observed};
use crate::lab::results::statistics::{Samples, Spread, milliseconds, rounded};
use crate::lab::results::theory;
use crate::protocol::gossip::overlay::Carrier;

/// The most writes of a run whose rumors are evaluated, because replicas record a limited number of arrivals.
const RUMORS_MAX: usize = 5_000;

/// The optional measurements of a run, or of all runs of a row. `None` means not measured, or that the percentile falls
/// on an operation that never finished.
///
/// To add one, declare it last and give it a rule in `combine`. JSON then has it in each run and row, and CSV in a new
/// last column.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::lab) struct Measures {
    /// How long a read took. If a client reads its own write, the time counts from that write's acknowledgement.
    pub(in crate::lab) read_p50_ms: Option<f64>,
    pub(in crate::lab) read_p99_ms: Option<f64>,
    /// The percentage of clients whose write and read (a "pair") each took at most a second. A client that only writes
    /// or only reads counts too.
    pub(in crate::lab) pairs_available_percent: Option<f64>,
    /// The percentage of nodes that a write's rumor did not reach, averaged over the writes.
    pub(in crate::lab) rumor_missed_percent: Option<f64>,
    /// The same percentage, as the theory of rumor mongering predicts it.
    pub(in crate::lab) rumor_theory_percent: Option<f64>,
    /// The median time from issue to arrival at all nodes, for the writes whose rumor missed a node.
    pub(in crate::lab) repair_p50_ms: Option<f64>,
    /// If the nodes are connected in a graph: the time that theory predicts for a write to reach its farthest node,
    /// which is the number of hops times the link latency. For the median write and for the worst.
    pub(in crate::lab) hops_p50_ms: Option<f64>,
    pub(in crate::lab) hops_max_ms: Option<f64>,
    /// The time from the joining node's first dial until it has caught up, and the bytes that all nodes sent meanwhile.
    pub(in crate::lab) catch_up_ms: Option<f64>,
    pub(in crate::lab) catch_up_bytes: Option<f64>,
    /// The timing error of arrivals, at the median and at p99. An external store or a user's program is polled, so a
    /// write may have arrived this much earlier than the poll that first saw it.
    pub(in crate::lab) resolution_p50_ms: Option<f64>,
    pub(in crate::lab) resolution_p99_ms: Option<f64>,
    /// The percentage of the busiest thread's runnable time in which it waited for a core.
    pub(in crate::lab) queued_percent: Option<f64>,
    /// The latency that all links have. `None` unless the run meets the assumptions of the theory, such as equal links
    /// and no failures.
    pub(in crate::lab) latency_ms: Option<f64>,
    /// The bytes that cross a shared medium, as a percentage of what it can carry while the load runs. All links count
    /// as equally busy, and a load shorter than a second as one second. `None` if no node uses a medium.
    pub(in crate::lab) medium_percent: Option<f64>,
    /// The rate of the writer's port in Mbit/s, as the median over all writes. If that is unlimited, the lowest rate of
    /// any port in the profile.
    pub(in crate::lab) port_mbit: Option<f64>,
    /// Whether that median is unlimited, so that `port_mbit` is the rate of another node's port.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::lab) writer_port_unlimited: bool,
    /// For a YCSB workload: the size of the Zipf distribution from which it draws ranks, each of which is hashed to a
    /// key.
    pub(in crate::lab) zipf_ranks: Option<f64>,
    /// The median delay of packets on emulated links: as the profile specifies it, and as this machine achieved it.
    pub(in crate::lab) delay_planned_ms: Option<f64>,
    pub(in crate::lab) delay_measured_ms: Option<f64>,
    /// On a running cluster (`--attach`): the median, over the peers, of each peer's mean time for a disk sync.
    pub(in crate::lab) sync_ms: Option<f64>,
    /// The voters of a shard as the load begins, and the most of them that were down at once.
    pub(in crate::lab) voters: Option<usize>,
    pub(in crate::lab) voters_down: Option<usize>,
    /// With `--read-at` or a YCSB workload: the reads that were issued, and those without an answer.
    pub(in crate::lab) reads: Option<usize>,
    pub(in crate::lab) reads_unanswered: Option<usize>,
    /// All messages, divided by reads plus writes.
    pub(in crate::lab) messages_per_operation: Option<f64>,
}

/// Counts the nodes that could write during a network partition (*cut*). Returns two numbers: the nodes that
/// acknowledged more than half of the writes issued to them during the cut before it ended, and all nodes that got writes
/// during it. Returns `None` if there were no such writes.
pub(in crate::lab) fn count_writers_in_cut(
    cut_period: Range<Duration>,
    history: &History,
) -> Option<[usize; 2]> {
    // For each node: its writes that were acknowledged during the cut, minus those that were not.
    let mut balances = BTreeMap::<_, i64>::new();
    for write in
        history.writes.iter().filter(|it| it.issued_at.is_some_and(|at| cut_period.contains(&at)))
    {
        let is_acked_in_cut = write.ack.is_some_and(|(acked_at, _)| acked_at < cut_period.end);
        *balances.entry(write.planned.node).or_default() += if is_acked_in_cut { 1 } else { -1 };
    }
    (!balances.is_empty())
        .then(|| [balances.values().filter(|it| **it > 0).count(), balances.len()])
}

/// Returns the rate of the slowest downlink that the median write has to pass, if the profile limits one.
pub(super) fn slowest_downlink_mbit(
    point: &Point,
    history: &History,
    observed: &Observed,
) -> Option<f64> {
    let downlinks = &point.profile.downlinks;
    let mut rates =
        Vec::from_iter(history.arrivals_by_node.iter().filter_map(|(node, _)| {
            Some((downlinks.rate(observed.profile_number(*node))?, *node))
        }));
    rates.sort_unstable();
    // A node's own writes do not pass its downlink.
    let passes_most_writes = |node: usize| {
        2 * history.writes.iter().filter(|it| it.planned.node == node).count()
            < history.writes.len()
    };
    rates.into_iter().find(|(_, node)| passes_most_writes(*node)).map(|(rate, _)| mbit(rate))
}

/// Converts a profile's rate, which is in bytes per second.
fn mbit(rate: NonZeroU64) -> f64 {
    rate.get() as f64 * 8.0 / 1e6
}

impl Measures {
    /// Computes the measurements that follow from the network profile, the topology and the nodes that rumors reached.
    /// `is_sharded` says whether the run was evaluated shard by shard.
    pub(in crate::lab) fn of_dissemination(
        point: &Point,
        history: &History,
        observed: &Observed,
        is_sharded: bool,
    ) -> Self {
        let (mut measures, graph) = (Self::default(), point.graph());
        // The theoretical values assume that every node holds every key, and that nothing fails.
        let fits_theory = !is_sharded && !point.has_disruptions();
        let latency = point.profile.common_latency();
        measures.latency_ms =
            latency.filter(|_| fits_theory && point.conditions.store.is_none()).map(milliseconds);
        measures.record_medium_load(point, observed);
        measures.zipf_ranks = point.conditions.has_readers().then_some(YCSB_RANKS);
        measures.record_port_rate(point, history, observed);
        if let Some(k) = point.conditions.rumor {
            measures.record_rumors(history, observed);
            let theory = rounded(100.0 * theory::rumor_residue(k));
            measures.rumor_theory_percent = (fits_theory && graph.is_none()).then_some(theory);
        } else if let Some((graph, latency)) = graph.zip(latency)
            && fits_theory
            && point.spreading.eager
            && observed.clock_error.is_none()
        {
            // A push floods the graph, so theory expects one link latency per hop to the farthest node. That does not
            // apply to a running cluster (`--attach`), whose links the profile does not describe. Only such a cluster
            // has a `clock_error`.
            let mut hops_by_writer = BTreeMap::new();
            let hops_to_farthest =
                |from: &usize| graph.hops(*from).into_iter().flatten().max().unwrap_or(0) as u32;
            let times = history.writes.iter().map(|write| {
                latency
                    * *hops_by_writer.entry(write.planned.node).or_insert_with_key(hops_to_farthest)
            });
            let times = Samples::new(times.collect(), 0).summary();
            (measures.hops_p50_ms, measures.hops_max_ms) = (times.p50, times.max);
        }
        measures
    }

    /// Records how much of a shared medium's capacity the run used.
    fn record_medium_load(&mut self, point: &Point, observed: &Observed) {
        let Point { profile, nodes, .. } = point;
        let (crossings, seconds) =
            (profile.mean_crossings(*nodes), point.issuing().as_secs_f64().max(1.0));
        self.medium_percent = profile.medium.filter(|_| crossings > 0.0).map(|rate| {
            (100.0 * crossings * observed.costs.bytes as f64 / (rate.get() as f64 * seconds))
                .round()
        });
    }

    /// Records the median rate of the writers' ports, or the lowest rate of any port if that median is unlimited.
    fn record_port_rate(&mut self, point: &Point, history: &History, observed: &Observed) {
        let ports = &point.profile.ports;
        let mut rates = Vec::from_iter(
            history.writes.iter().map(|it| ports.rate(observed.profile_number(it.planned.node))),
        );
        // An unlimited port (`None`) sorts as the fastest.
        rates.sort_unstable_by_key(|it| it.unwrap_or(NonZeroU64::MAX));
        let port = rates.get(rates.len() / 2).copied().unwrap_or(ports.rate(0));
        self.port_mbit = port.or(ports.lowest()).map(mbit);
        self.writer_port_unlimited = port.is_none() && self.port_mbit.is_some();
    }

    /// Records the polling resolution. `timing_errors` says for each arrival how much earlier it may have happened than
    /// the poll that saw it.
    pub(in crate::lab) fn record_resolution(&mut self, timing_errors: Vec<Duration>) {
        let timing_errors = Samples::new(timing_errors, 0).summary();
        (self.resolution_p50_ms, self.resolution_p99_ms) = (timing_errors.p50, timing_errors.p99);
    }

    /// Records the planned and the actual delay of packets on emulated links.
    pub(in crate::lab) fn record_delays(
        &mut self,
        delays: impl Iterator<Item = (Duration, Duration)>,
    ) {
        let (planned, measured) = delays.unzip();
        [self.delay_planned_ms, self.delay_measured_ms] =
            [planned, measured].map(|it| Samples::new(it, 0).summary().p50);
    }

    /// Records the percentage of nodes that the rumors missed, and how long anti-entropy rounds took to repair such
    /// writes.
    fn record_rumors(&mut self, history: &History, observed: &Observed) {
        let acked = history.writes.iter().enumerate().filter_map(|(index, write)| {
            let (issued, (_, stamp)) = (write.issued_at?, write.ack?);
            Some((index, issued, stamp))
        });
        let writes: Vec<_> = acked.take(RUMORS_MAX).collect();
        let mut push_counts: BTreeMap<_, usize> =
            writes.iter().map(|(.., stamp)| (*stamp, 0)).collect();
        for route in observed.first_deliveries.iter().filter(|route| route.carrier == Carrier::Push)
        {
            push_counts.entry(route.stamp).and_modify(|count| *count += 1);
        }
        // Each write counts as having reached its writer, and every node to which a push brought it. To reach all nodes
        // it needs a copy at each live replica of its shard.
        let copies_by_rumor = writes.len() + push_counts.values().sum::<usize>();
        let all_copies = writes.len() as f64 * observed.live_replicas_per_shard;
        self.rumor_missed_percent = (all_copies > 0.0)
            .then(|| rounded(100.0 * (1.0 - copies_by_rumor as f64 / all_copies).max(0.0)));
        // The writes whose rumor missed a node. `history.arrivals_by_node` has one entry for each live node.
        let incomplete_rumors = writes
            .iter()
            .filter(|(.., stamp)| push_counts[stamp] + 1 < history.arrivals_by_node.len());
        let time_to_all = |(write, issued, _): &(usize, Duration, _)| {
            let last = history
                .arrivals_by_node
                .iter()
                .try_fold(Duration::ZERO, |last, (_, arrivals)| Some(last.max(arrivals[*write]?)));
            Some(milliseconds(last?.saturating_sub(*issued)))
        };
        self.repair_p50_ms =
            Spread::of(&incomplete_rumors.map(time_to_all).collect::<Vec<_>>()).median;
    }

    /// Combines runs of equal size. The numbers of reads are summed. The percentages of clients served and of nodes
    /// missed, and the messages per operation, are averaged. The worst hop time and the voters down take the maximum,
    /// and other measured values the median. Values that follow from the configuration come from the first run.
    pub(in crate::lab) fn combine(runs: &[Self]) -> Self {
        let mean = |number: fn(&Self) -> Option<f64>| {
            // Despite its name, this `median` is the weighted mean. Every run has the weight 1.
            Spread::pooled(runs.iter().map(|it| (number(it), 1))).median
        };
        let median = |number: fn(&Self) -> Option<f64>| {
            Spread::of(&runs.iter().map(number).collect::<Vec<_>>()).median
        };
        let sum = |count: fn(&Self) -> Option<usize>| {
            runs.iter().filter_map(count).reduce(usize::saturating_add)
        };
        let first = runs.first().copied().unwrap_or_default();
        Self {
            reads: sum(|it| it.reads),
            reads_unanswered: sum(|it| it.reads_unanswered),
            messages_per_operation: mean(|it| it.messages_per_operation),
            read_p50_ms: median(|it| it.read_p50_ms),
            read_p99_ms: median(|it| it.read_p99_ms),
            voters_down: runs.iter().filter_map(|it| it.voters_down).max(),
            pairs_available_percent: mean(|it| it.pairs_available_percent),
            rumor_missed_percent: mean(|it| it.rumor_missed_percent),
            hops_p50_ms: median(|it| it.hops_p50_ms),
            hops_max_ms: runs.iter().filter_map(|it| it.hops_max_ms).reduce(f64::max),
            repair_p50_ms: median(|it| it.repair_p50_ms),
            catch_up_ms: median(|it| it.catch_up_ms),
            catch_up_bytes: median(|it| it.catch_up_bytes),
            resolution_p50_ms: median(|it| it.resolution_p50_ms),
            resolution_p99_ms: median(|it| it.resolution_p99_ms),
            queued_percent: median(|it| it.queued_percent),
            delay_planned_ms: median(|it| it.delay_planned_ms),
            delay_measured_ms: median(|it| it.delay_measured_ms),
            sync_ms: median(|it| it.sync_ms),
            medium_percent: median(|it| it.medium_percent),
            rumor_theory_percent: first.rumor_theory_percent,
            latency_ms: first.latency_ms,
            port_mbit: first.port_mbit,
            writer_port_unlimited: first.writer_port_unlimited,
            zipf_ranks: first.zipf_ranks,
            voters: first.voters,
        }
    }
}
