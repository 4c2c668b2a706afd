//! A finished run of `compare`: its [`RunResult`], whose fields are a stable format, and everything measured beyond it.
//!
//! Every run at a fixed request rate is evaluated by [`Run::new`], whether it measured Quorumor, an external store or a
//! user's program. So they all share one definition of each metric. (`--peak` and `--challenge` have their own
//! results.)
//!
//! An *attached* run measures a running cluster (`--attach`). A *layout* is a number of shards and replicas, and has
//! the type `Shape`. The JSON field `layout` holds more: a `Footprint`, which is the shape with its measured costs.
//!
//! Convergence times depend on when a write counts as having arrived at a node, and there are two definitions:
//!
//! - *By dot*: when the node's version vector contains the write.
//! - *By stamp*: when the node has the write's stamp, or a higher one, for its key. A write that was overwritten
//!   thus arrives with its successor. Report formats before version 7 have only this definition.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

use crate::lab::plan::point::{Conditions, Point};
use crate::lab::plan::shape::Shape;
use crate::lab::results::convergence::{ByStamp, Convergence};
use crate::lab::results::explanation::Explanation;
use crate::lab::results::extras::Measures;
use crate::lab::results::faults::FaultTimeline;
use crate::lab::results::footprint::{Footprint, PLOTTED_RUNS_MAX};
use crate::lab::results::inversions::Inversions;
use crate::lab::results::note::Note;
use crate::lab::results::plots::Plots;
use crate::lab::results::record::{Observed, ReachedBy, Recorder, Trace};
use crate::lab::results::result::{RunResult, Verdict};
use crate::lab::results::staleness::{StaleReads, Staleness};
use crate::lab::results::statistics::milliseconds;
use crate::lab::results::theory::Model;
use crate::protocol::model::config::{Durability, FANOUT_DEFAULT};
use crate::protocol::profile::topology::Topology;
use crate::protocol::state::clock::Clock;
use crate::sim::experiment::NODES_MAX;

/// The *epidemic model* predicts how many anti-entropy rounds a write needs to reach all nodes, by a Monte Carlo
/// simulation. Its cost grows with the links' latency, measured in rounds, and with the fan-out. Beyond these two
/// limits a run gets no prediction.
const MODEL_LATENCY_ROUNDS_MAX: f64 = 10.0;
const MODEL_FANOUT_LIMIT: usize = 100;

/// The runs of a comparison. Deserializes from the JSON report of any version.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Measurements {
    pub(crate) runs: Vec<Run>,
    #[serde(default)]
    pub(crate) notes: Vec<Note>,
    /// The command that repeats the comparison. If `None`, it is derived from the `CompareConfig`.
    pub(crate) command: Option<String>,
    /// The name of the question (a named experiment such as `failover`) that was asked.
    pub(crate) question: Option<String>,
    /// Whether the rows without eager push come from the question's default flags, which add them only for reference,
    /// rather than from the user's `--strategies`. The fixed bounds of `--fail-if` then skip those rows.
    #[serde(skip)]
    pub(crate) has_contrast: bool,
}

/// One run of one configuration.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub(crate) struct Run {
    #[serde(flatten)]
    pub(crate) result: RunResult,
    #[serde(flatten)]
    pub(crate) detail: Detail,
    /// The trace of each write, until the traces are exported or dropped.
    #[serde(skip)]
    pub(in crate::lab) traces: Vec<Trace>,
}

/// The fields that report formats after version 1 add to a run. `None` means not measured.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Detail {
    pub(crate) clock: Clock,
    /// Each `--durability` that a node had. Empty if that is not known: for other stores and programs, below wire level
    /// 26, and in reports before 0.12.0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(in crate::lab) durability: Vec<Durability>,
    /// Error bound of times between two machines; present only in attached runs.
    pub(crate) clock_error_ms: Option<f64>,
    /// The percentage of the run in which this process's busiest thread ran or waited for a core.
    pub(in crate::lab) busy_percent: Option<f64>,
    pub(in crate::lab) stale_reads: Option<StaleReads>,
    /// How often an older write won over a later one.
    pub(in crate::lab) inversions: Option<Inversions>,
    pub(in crate::lab) plots: Option<Plots>,
    /// The times from a write's issue until all nodes have it. Refused writes count as the slowest.
    pub(in crate::lab) issue_to_all_ms: Option<Convergence>,
    /// Whether the times and the computed stale reads use arrival by dot or by stamp. Reports before version 7 have no
    /// such field.
    #[serde(default = "reached_by_before_version_7")]
    pub(in crate::lab) reached_by: ReachedBy,
    /// The same times with arrival by stamp, so that the run can be compared with an older report. Present only if
    /// `reached_by` is `Dot`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) by_stamp: Option<ByStamp>,
    /// The run's layout, with its memory use, traffic and tolerated failures. Present only if layouts are compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) layout: Option<Footprint>,
    /// Caveats found during the run, such as a tested program's errors.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(in crate::lab) findings: Vec<String>,
    /// The description of the network profile. Reports before 0.9.0 have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) network: Option<String>,
    /// A hash that distinguishes two versions of a profile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) network_hash: Option<String>,
    /// Whether all writes of a node had the same value. That is so in an attached cluster below wire level 28, whose
    /// nodes cannot vary the values of test writes. See `Run::has_repeated_values`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::lab) equal_values: bool,
    /// How many acknowledged writes never left a node that then failed. Present only if the nodes ran in this process,
    /// and clients wrote to that node until it failed.
    ///
    /// In eventual mode these writes are left out of the run's other counts and times. Strong mode promises to keep
    /// acknowledged writes, so there they count as lost, and this is 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) stranded: Option<usize>,
    /// Two counts for the first network partition: the nodes that acknowledged most of their writes during it, and all
    /// nodes that got writes during it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) cut_writers: Option<[usize; 2]>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(in crate::lab) dropouts: Vec<Dropout>,
    /// With `--read-at`, the median wait in ms at each peer that answered reads.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::lab) read_p50_ms_by_peer: BTreeMap<String, f64>,
    /// Why the writes took their time. Present in each run of a plain load without faults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) explanation: Option<Explanation>,
    /// Present in the first run of a load during which a node fails or the network is cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) fault_timeline: Option<FaultTimeline>,
    /// The rate of the slowest downlink, if the profile limits one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) downlink_mbit: Option<f64>,
    /// The run's further settings, such as its faults, topology and workload.
    #[serde(flatten)]
    pub(in crate::lab) conditions: Conditions,
    /// The run's further measurements, such as read latencies.
    #[serde(flatten)]
    pub(in crate::lab) measures: Measures,
}

/// A peer that dropped out of an attached run. The member through which `--attach` measures lost its link to the peer,
/// or stopped measuring it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Dropout {
    pub(in crate::lab) name: String,
    pub(in crate::lab) was_primary: bool,
    /// Whether its link came back before the run ended.
    pub(in crate::lab) returned: bool,
    /// How long its link was seen to be down. The peer's outage was longer, because a link ends only after about 2 s of
    /// silence.
    pub(in crate::lab) unlinked_ms: f64,
    /// How long it took to catch up after its return, as seen by polling. The time starts at the last poll that found
    /// its link down. It ends at the first poll at which it had every write that the others had when it returned.
    pub(in crate::lab) catch_up_ms: Option<f64>,
}

/// The definition of arrival in a report that names none.
fn reached_by_before_version_7() -> ReachedBy {
    ReachedBy::Stamp
}

impl Detail {
    /// The layout, if layouts are compared.
    pub(in crate::lab) fn shape(&self) -> Option<Shape> {
        self.layout.as_ref().map(|layout| layout.shape)
    }

    /// Whether both runs had the same settings, among those that `RunResult` does not store.
    pub(in crate::lab) fn has_same_settings(&self, other: &Self) -> bool {
        (self.clock, self.shape(), &self.conditions)
            == (other.clock, other.shape(), &other.conditions)
    }
}

impl Run {
    /// Records how long the reads at one peer took.
    pub(in crate::lab) fn record_reader(&mut self, name: &str, latencies: Vec<Duration>) {
        let median_ms = super::statistics::Samples::new(latencies, 0).summary().p50;
        self.detail.read_p50_ms_by_peer.extend(median_ms.map(|ms| (name.to_owned(), ms)));
    }

    /// Evaluates run number `run` of the experiment `point`.
    pub(crate) fn new(
        point: &Point,
        run: usize,
        recorder: &Recorder,
        mut observed: Observed,
    ) -> Self {
        let Point { config, configuration, conditions, .. } = point;
        let fanout = config.fanout.unwrap_or(FANOUT_DEFAULT);
        let is_unsharded = observed.sharded_result.is_none();
        let measured = observed
            .sharded_result
            .take()
            .unwrap_or_else(|| recorder.finish(&observed.final_states));
        let mut result = RunResult::without_theory(
            config,
            configuration,
            run,
            fanout,
            &measured,
            observed.costs,
        );
        // The point of an attached run does not know the cluster's layout.
        let may_refuse = point.expects_refusals() || !is_unsharded && point.has_attached_outage();
        result.verdict = Verdict::of(&measured, may_refuse);
        let history = recorder.history(&observed.final_states);
        // The share of stale reads can be computed without any reads, from the times at which writes arrived at each
        // node. That works only if every node has every key, and answers a read at once from its own copy. Otherwise
        // the run's real reads are used. `reads_back` means that each client reads its own write at another node.
        let needs_real_reads =
            point.is_strong() || conditions.reads_back || conditions.external_system().is_some();
        let staleness = if conditions.has_readers() {
            // The curve plots stale reads against the time since a write's acknowledgement. A workload's reads do not
            // follow any particular write, so they give no curve.
            Staleness { curve: Vec::new(), ..Staleness::of_reads(&observed.reads) }
        } else if is_unsharded && !needs_real_reads {
            Staleness::from_arrival_times(&history)
        } else if point.shape.is_some() && !needs_real_reads {
            // The report shows this partitioned layout beside the unpartitioned one. For that one, `from_arrival_times`
            // gives the stale share of reads that start right at the acknowledgement. To be comparable, count only such
            // reads here too.
            Staleness::of_reads_at_once(&observed.reads)
        } else {
            Staleness::of_reads(&observed.reads)
        };
        // Two writes that are closer together than the clocks' error have no known order.
        let clock_error = observed.clock_error.unwrap_or_default();
        let detail = Detail {
            clock: point.clock,
            clock_error_ms: observed.clock_error.map(milliseconds),
            stale_reads: Some(staleness.total).filter(|total| total.reads > 0),
            inversions: Some(Inversions::count(&history.writes, clock_error)),
            plots: (run < PLOTTED_RUNS_MAX).then(|| {
                let plots =
                    Plots::new(&measured, &history, staleness.curve).with_waits(&history, point);
                // Only the first run gets plots per peer, and only if every peer stores every write.
                match run {
                    0 if is_unsharded => plots.with_peers(&history, point, &observed),
                    _ => plots,
                }
            }),
            issue_to_all_ms: Some(Convergence::new(&measured, config.runs)),
            reached_by: recorder.reached_by,
            by_stamp: (recorder.reached_by == ReachedBy::Dot)
                .then(|| ByStamp::new(&measured, &history.writes, config.runs)),
            network: Some(configuration.profile.description().to_owned()),
            network_hash: Some(format!("{:016x}", configuration.profile.hash)),
            cut_writers: configuration.profile.cuts().min_by_key(|it| it.start).and_then(|cut| {
                super::extras::count_writers_in_cut(cut.start..cut.start + cut.length, &history)
            }),
            downlink_mbit: super::extras::slowest_downlink_mbit(point, &history, &observed),
            conditions: conditions.clone(),
            measures: Measures::of_dissemination(point, &history, &observed, !is_unsharded),
            ..Detail::default()
        };
        let mut run = Self { result, detail, traces: history.writes };
        run.result.rounds_expected =
            run.epidemic_model().map(|model| model.expected_rounds(config.seed));
        run
    }

    /// Returns the run with its by-stamp times in place of the by-dot ones, if it has both kinds.
    pub(in crate::lab) fn with_times_by_stamp(&self) -> Option<Self> {
        let mut run = self.clone();
        let times = run.detail.by_stamp.take()?;
        run.result.converge_ms = times.converge_ms;
        run.result.converge_from_issue_ms = times.converge_from_issue_ms;
        run.detail.issue_to_all_ms = Some(times.issue_to_all_ms);
        run.detail.reached_by = ReachedBy::Stamp;
        Some(run)
    }

    /// Returns the epidemic model for this run. Returns `None` unless only anti-entropy rounds carry the writes, the
    /// nodes form an undisturbed full mesh of equal links, and the model is cheap enough to simulate.
    pub(in crate::lab) fn epidemic_model(&self) -> Option<Model> {
        let Self { result, detail, .. } = self;
        // A run has `latency_ms` only if its links are equal and undisturbed. An older report never has that field. It
        // marks such a run by `rounds_expected`, which came from a model that assumed a latency of zero.
        let latency = detail.measures.latency_ms.or(result.rounds_expected.map(|_| 0.0))?;
        let latency_rounds = latency / result.interval_ms;
        // `classic` means synchronous rounds, in which each node contacts as many random partners as the fan-out.
        let classic_fanout = detail.conditions.classic.then_some(result.fanout);
        let fits_model = result.relies_on_rounds() && detail.conditions.topology == Topology::Mesh;
        let is_cheap = (0.0..=MODEL_LATENCY_ROUNDS_MAX).contains(&latency_rounds)
            && classic_fanout.is_none_or(|fanout| fanout < MODEL_FANOUT_LIMIT)
            && result.nodes <= NODES_MAX;
        (fits_model && is_cheap).then_some(Model {
            strategy: result.strategy,
            nodes: result.nodes,
            latency_rounds,
            classic_fanout,
        })
    }

    /// The value of `--writes`, which includes the reads of a workload.
    pub(in crate::lab) fn operation_count(&self) -> usize {
        let reads = self.detail.measures.reads.filter(|_| self.detail.conditions.has_readers());
        self.result.writes.saturating_add(reads.unwrap_or(0))
    }

    /// The percentage of clients that were served within a second: their write, and their read if they make one.
    pub(in crate::lab) fn served_percent(&self) -> Option<f64> {
        self.detail.measures.pairs_available_percent.or(Some(self.result.available_percent))
    }

    /// Whether the run measured a running cluster. Only such a run has a clock error.
    pub(in crate::lab) fn is_attached(&self) -> bool {
        self.detail.clock_error_ms.is_some()
    }

    /// Whether the run's times and bytes are too low because it repeated a large value. Nodes transfer a large value
    /// only once, however often it is written.
    ///
    /// Besides the case of `equal_values`, releases before 0.9.0 wrote equal values in attached runs and in runs with a
    /// `joiner`, a node that is absent during the load and then catches up.
    pub(in crate::lab) fn has_repeated_values(&self) -> bool {
        let (detail, is_before_0_9) = (&self.detail, self.detail.network.is_none());
        let had_equal_values = detail.equal_values
            || is_before_0_9 && (self.is_attached() || detail.conditions.joiner.is_some());
        self.result.value_bytes >= crate::protocol::transfer::VALUE_BYTES_MIN && had_equal_values
    }

    /// Whether both runs repeat the same configuration, and so belong in one row of a report. The number of writes is
    /// part of the configuration only with a `joiner`, because it is then how many writes that node has missed.
    pub(in crate::lab) fn is_same_row(&self, other: &Self) -> bool {
        self.detail.has_same_settings(&other.detail)
            && self.result.same_configuration(&other.result)
            && (self.detail.conditions.joiner.is_none()
                || self.result.writes == other.result.writes)
    }
}

impl From<RunResult> for Run {
    fn from(result: RunResult) -> Self {
        Self { result, detail: Detail::default(), traces: Vec::new() }
    }
}
