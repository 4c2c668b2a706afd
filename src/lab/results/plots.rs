//! The data behind the charts of one `compare` run, reduced to a bounded size however many writes and nodes it had.
//!
//! Charts over time divide the run into *buckets* of equal length. Charts per peer show each peer in a *lane*. The
//! input is the run's `History`, which says when each write was issued and acknowledged, and when it arrived at each
//! live node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lab::plan::point::{Conditions, Point};
use crate::lab::results::record::{AVAILABLE_WITHIN, DeliveryHop, History, Measured, Observed};
use crate::lab::results::statistics::{Samples, milliseconds, rounded};
use crate::protocol::gossip::overlay::Carrier;
use crate::protocol::profile::Profile;

/// The most peers in a timeline or space-time diagram; more lanes are unreadable.
const LANES_MAX: usize = 10;

/// The most nodes of a graph that is drawn.
pub(in crate::lab) const GRAPH_NODES_MAX: usize = 40;

/// The number of time buckets into which a run is divided.
const TIME_BUCKETS: usize = 80;

/// Plot data of one run. The first three fields are distributions: the percentiles 0 to 100, in ms. If some writes
/// never finished, the top percentiles have no value and the list is shorter.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::lab) struct Plots {
    /// From issue to acknowledgement.
    pub(in crate::lab) ack_ms: Vec<f64>,
    /// From issue to arrival at all live replicas, over the acknowledged writes.
    pub(in crate::lab) issue_to_all_ms: Vec<f64>,
    /// From issue to visibility, over all pairs of a write and another peer.
    pub(in crate::lab) issue_to_peer_ms: Vec<f64>,
    /// Pairs of ms since the acknowledgement and the percentage of stale reads.
    pub(in crate::lab) stale: Vec<(f64, f64)>,
    pub(in crate::lab) timeline: Option<Timeline>,
    /// How the write with the median time to all nodes spread. `worst_write` is the same for the slowest write.
    pub(in crate::lab) median_write: Option<Propagation>,
    pub(in crate::lab) worst_write: Option<Propagation>,
    /// Only if a node fails during the load: for each time bucket, its middle in seconds and the longest write latency
    /// in ms of a write issued in it. The latency is `None` if such a write was never acknowledged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(in crate::lab) waits: Vec<(f64, Option<f64>)>,
    /// The edges of the topology, unless it is the mesh or too large to draw.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(in crate::lab) edges: Vec<(usize, usize)>,
}

/// How far each peer lagged during a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Timeline {
    /// The length of the run.
    pub(in crate::lab) seconds: f64,
    /// Start and end of each partition and scheduled fault, in seconds.
    pub(in crate::lab) partitions: Vec<(f64, f64)>,
    pub(in crate::lab) peers: Vec<Lane>,
}

/// One peer of a [`Timeline`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Lane {
    pub(in crate::lab) name: String,
    /// Per time bucket, the greatest age of a write that the peer lacked.
    pub(in crate::lab) lag_ms: Vec<f64>,
    /// The time buckets in which a write issued here was not acknowledged within a second.
    pub(in crate::lab) unavailable: BTreeSet<usize>,
}

/// How one write spread, in ms from its issue.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Propagation {
    pub(in crate::lab) ack_ms: f64,
    /// Peer names and arrival times: the writer, then the others in order of arrival.
    pub(in crate::lab) arrivals: Vec<(String, Option<f64>)>,
    /// For each of `arrivals`: the index in `arrivals` of the peer from which the write came, and whether a push or a
    /// round made the last hop. `arrivals` may omit some peers of a large cluster. Suppose that the write went from A
    /// to B to C, and B is omitted. C's entry then has the index of A.
    #[serde(default)]
    pub(in crate::lab) routes: Vec<Option<(usize, Carrier)>>,
}

impl Plots {
    /// Computes the distributions. `stale` is the finished curve of stale reads.
    pub(in crate::lab) fn new(
        measured: &Measured,
        history: &History,
        stale: Vec<(f64, f64)>,
    ) -> Self {
        let percentiles = |samples: &Samples| {
            (0..=100).map_while(|percent| samples.percentile(percent)).map(milliseconds).collect()
        };
        Self {
            ack_ms: percentiles(&measured.ack),
            issue_to_all_ms: percentiles(&measured.converge_from_issue),
            issue_to_peer_ms: percentiles(
                &history.arrival_delays(|write| write.ack.and(write.issued_at)),
            ),
            stale,
            ..Self::default()
        }
    }

    /// Adds `waits`, if a node fails during the load.
    pub(in crate::lab) fn with_waits(self, history: &History, point: &Point) -> Self {
        let bucket_seconds = point.issuing().as_secs_f64() / TIME_BUCKETS as f64;
        let has_failure = point.conditions.faults.is_some() || point.has_attached_outage();
        if !has_failure {
            return self;
        }
        let mut longest_waits = BTreeMap::new();
        for write in &history.writes {
            let Some(issued) = write.issued_at else { continue };
            let wait = write.ack.map(|(acked, _)| acked.saturating_sub(issued));
            let bucket = (write.planned.at.as_secs_f64() / bucket_seconds) as u32;
            let longest = longest_waits.entry(bucket).or_insert(wait);
            // One unacknowledged write makes the whole bucket `None`.
            *longest = longest.zip(wait).map(|(one, other)| one.max(other));
        }
        let waits = longest_waits.into_iter().map(|(bucket, wait)| {
            (rounded((f64::from(bucket) + 0.5) * bucket_seconds), wait.map(milliseconds))
        });
        Self { waits: waits.collect(), ..self }
    }

    /// Adds the data per peer: the timeline, the spread of the median and of the slowest write, and the topology's
    /// edges.
    pub(in crate::lab) fn with_peers(
        self,
        history: &History,
        point: &Point,
        observed: &Observed,
    ) -> Self {
        let name = |node: usize| {
            observed.node_names.get(node).cloned().unwrap_or_else(|| format!("n{}", node + 1))
        };
        // The acknowledged writes as (time to all nodes, index), the fastest first.
        let mut writes_by_speed = Vec::new();
        for (index, write) in history.writes.iter().enumerate() {
            let Some(issued) = write.ack.and(write.issued_at) else { continue };
            let arrivals = history
                .arrivals_by_node
                .iter()
                .map(|(_, times)| times[index].unwrap_or(Duration::MAX));
            writes_by_speed.extend(arrivals.max().map(|last| (last.saturating_sub(issued), index)));
        }
        writes_by_speed.sort_unstable();
        let at_rank = |rank: usize| {
            let &(_, index) = writes_by_speed.get(rank)?;
            Propagation::new(history, index, &observed.first_deliveries, &name)
        };
        let last = writes_by_speed.len().saturating_sub(1);

        let last_issue = history.writes.iter().filter_map(|write| write.issued_at).max();
        let seconds =
            observed.costs.seconds.max(last_issue.unwrap_or_default().as_secs_f64()).max(1e-3);
        let lanes = history
            .arrivals_by_node
            .iter()
            .map(|(node, times)| Lane::new(name(*node), *node, history, times, seconds));
        let mut peers: Vec<Lane> = lanes.collect();
        // `thin_to_lanes` will keep the first and the last lane, and some in between. Sort by total lag, so that those
        // include the best and the worst peer.
        if peers.len() > LANES_MAX {
            peers.sort_by_cached_key(|lane| (lane.lag_ms.iter().sum::<f64>() * 1e3) as u64);
        }
        let graph = point.graph().filter(|_| point.nodes <= GRAPH_NODES_MAX);
        let mut partitions =
            partition_periods(&point.profile, observed.final_states.len(), seconds);
        partitions.extend(outages(&point.conditions, seconds));
        Self {
            timeline: Some(Timeline { seconds, partitions, peers: thin_to_lanes(peers) }),
            median_write: at_rank(last / 2),
            worst_write: at_rank(last),
            edges: graph.iter().flat_map(|graph| graph.edges()).collect(),
            ..self
        }
    }
}

impl Lane {
    /// Builds the lane of `node`, for a run of `seconds`. `arrival_times` has an entry for each write.
    fn new(
        name: String,
        node: usize,
        history: &History,
        arrival_times: &[Option<Duration>],
        seconds: f64,
    ) -> Self {
        let bucket_seconds = seconds / TIME_BUCKETS as f64;
        let bucket_of = |at: f64| ((at / bucket_seconds) as usize).min(TIME_BUCKETS - 1);
        let mut lane = Self { name, lag_ms: vec![0.0; TIME_BUCKETS], unavailable: BTreeSet::new() };
        for (write, arrived_at) in history.writes.iter().zip(arrival_times) {
            let Some(issued) = write.issued_at else { continue };
            let is_slow = write.ack.is_none_or(|(at, _)| at > issued + AVAILABLE_WITHIN);
            let from = issued.as_secs_f64();
            if is_slow && write.planned.node == node {
                lane.unavailable.insert(bucket_of(from));
            }
            // A peer does not lag behind a write that is still waiting for its quorum. So skip an unacknowledged write,
            // and count the lag of a slow one only from its acknowledgement.
            let Some((acked, _)) = write.ack else { continue };
            let from = if is_slow { acked.as_secs_f64() } else { from };
            let until = arrived_at.map_or(seconds, |at| at.as_secs_f64());
            // The peer lacked the write from `from` to `until`. In each bucket of that period, record the age that the
            // write reached.
            for index in bucket_of(from)..=bucket_of(until) {
                let bucket_end = (index + 1) as f64 * bucket_seconds;
                let age = until.min(bucket_end) - from;
                let age_ms = (age * 1e6).round() / 1e3;
                lane.lag_ms[index] = lane.lag_ms[index].max(age_ms);
            }
        }
        lane
    }
}

impl Propagation {
    /// Describes how write number `index` spread. Returns `None` if it was not acknowledged.
    fn new(
        history: &History,
        index: usize,
        first_deliveries: &[DeliveryHop],
        name: &dyn Fn(usize) -> String,
    ) -> Option<Self> {
        let write = &history.writes[index];
        let (issued, writer) = (write.issued_at?, write.planned.node);
        let since = |at: Duration| milliseconds(at.saturating_sub(issued));
        let mut arrivals: Vec<_> =
            history.arrivals_by_node.iter().map(|(node, times)| (*node, times[index])).collect();
        // The writer is missing if it was down at the end, but its lane must come first.
        if arrivals.iter().all(|(node, _)| *node != writer) {
            arrivals.push((writer, None));
        }
        arrivals.sort_by_key(|(node, at)| (*node != writer, at.unwrap_or(Duration::MAX)));
        let ((acked, stamp), shown) = (write.ack?, thin_to_lanes(arrivals));
        // For each node, the hop by which the write first came to it.
        let hops: BTreeMap<_, _> =
            first_deliveries.iter().filter(|it| it.stamp == stamp).map(|it| (it.to, it)).collect();
        let route = |(node, _): &(usize, _)| {
            // Follow the hops back to the first sender that has a lane. `take` ends any cycle.
            let hops_backwards =
                std::iter::successors(hops.get(node), |hop| hops.get(&hop.from)).take(hops.len());
            let mut sender_lanes = hops_backwards
                .filter_map(|hop| shown.iter().position(|(peer, _)| *peer == hop.from));
            Some((sender_lanes.next()?, hops.get(node)?.carrier))
        };
        let arrivals = shown.iter().map(|(node, at)| (name(*node), at.map(since))).collect();
        Some(Self { ack_ms: since(acked), arrivals, routes: shown.iter().map(route).collect() })
    }
}

/// At most [`LANES_MAX`] evenly spaced items, including the first and the last.
fn thin_to_lanes<T: Clone>(items: Vec<T>) -> Vec<T> {
    if items.len() <= LANES_MAX {
        return items;
    }
    (0..LANES_MAX).map(|lane| items[lane * (items.len() - 1) / (LANES_MAX - 1)].clone()).collect()
}

/// Returns the start and end of each period in which any link was cut, in a run that lasts `seconds`. A repeating
/// partition of the profile yields at most `TIME_BUCKETS` periods.
pub(super) fn partition_periods(profile: &Profile, nodes: usize, seconds: f64) -> Vec<(f64, f64)> {
    let mut cuts = BTreeSet::new();
    if profile.first_cut().is_some() {
        for from in 0..nodes {
            for to in (0..nodes).filter(|to| *to != from) {
                cuts.extend(
                    profile.link(from, to).cuts.iter().map(|it| (it.start, it.length, it.every)),
                );
            }
        }
    }
    let mut periods = Vec::new();
    for (start, length, every) in cuts {
        let starts = std::iter::successors(Some(start), |at| at.checked_add(every?));
        let starts =
            starts.map(|at| at.as_secs_f64()).take_while(|at| *at < seconds).take(TIME_BUCKETS);
        periods.extend(starts.map(|at| (at, seconds.min(at + length.as_secs_f64()))));
    }
    periods
}

/// Returns the start and end of each scheduled fault, in a run that lasts `seconds`.
pub(in crate::lab) fn outages(
    conditions: &Conditions,
    seconds: f64,
) -> impl Iterator<Item = (f64, f64)> {
    conditions
        .scheduled_faults()
        .into_iter()
        .map(move |it| (it.start.as_secs_f64(), it.end().map_or(seconds, |end| end.as_secs_f64())))
}
