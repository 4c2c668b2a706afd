//! A finished run of `compare`, as it is written to JSON and read back.
//!
//! Every run at a fixed request rate is evaluated by [`Run::new`], whether it measured Quorumor, an external store or a
//! user's program. So they all share one definition of each metric. (`--peak` and `--challenge` have their own
//! results.)
//!
//! The first fields of a [`Run`], up to `seconds`, are a stable format: they keep their names and order, and their
//! meaning within a version. A file may lack any of the others, and may have more. `None` means not measured, or that
//! a percentile falls on an unfinished write.
//!
//! An *attached* run measures a running cluster (`--attach`). A *layout* is a number of shards and replicas, and has
//! the type `Shape`. The JSON field `layout` holds more: a `Footprint`, which is the shape with its measured costs.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

use crate::lab::plan::config::Consistency;
use crate::lab::plan::point::{Conditions, Point};
use crate::lab::plan::shape::Shape;
use crate::lab::results::convergence::Convergence;
use crate::lab::results::explanation::Explanation;
use crate::lab::results::faults::FaultTimeline;
use crate::lab::results::footprint::{Footprint, PLOTTED_RUNS_MAX};
use crate::lab::results::inversions::Inversions;
use crate::lab::results::linearizability::Linearizability;
use crate::lab::results::lost_write::LostWrite;
use crate::lab::results::measures::{Measures, count_writers_in_cut, slowest_downlink_mbit};
use crate::lab::results::note::Note;
use crate::lab::results::plots::Plots;
use crate::lab::results::record::{Costs, Measured, Observed, ReachedBy, Recorder, Trace};
use crate::lab::results::staleness::{StaleReads, Staleness};
use crate::lab::results::statistics::{Samples, Summary, milliseconds, rounded};
use crate::lab::results::theory::{Model, RoundsExpected};
use crate::lab::results::verdict::Verdict;
use crate::protocol::model::config::{Durability, FANOUT_DEFAULT, Strategy};
use crate::protocol::profile::topology::Topology;
use crate::protocol::state::clock::Clock;
use crate::protocol::transfer::VALUE_BYTES_MIN;
use crate::sim::experiment::NODES_MAX;

/// The *epidemic model* predicts how many anti-entropy rounds a write needs to reach all nodes, by a Monte Carlo
/// simulation. Its cost grows with the links' latency, measured in rounds, and with the fan-out. Beyond these two
/// limits a run gets no prediction.
const MODEL_LATENCY_ROUNDS_MAX: f64 = 10.0;
const MODEL_FANOUT_LIMIT: usize = 100;

/// The runs of a comparison, and what was noted while they ran.
#[derive(Debug, Clone, Default)]
pub(crate) struct Measurements {
    pub(crate) runs: Vec<Run>,
    pub(crate) notes: Vec<Note>,
    /// The command that repeats the comparison.
    pub(crate) command: String,
    /// The name of the question (a named experiment such as `failover`) that was asked.
    pub(crate) question: Option<String>,
    /// Whether the rows without eager push come from the question's default flags, which add them only for reference,
    /// rather than from the user's `--strategies`. The fixed bounds of `--fail-if` then skip those rows.
    pub(crate) has_contrast: bool,
}

/// One run of one point.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The mode.
    pub(crate) consistency: Consistency,
    /// The direction of the anti-entropy rounds: push, pull or both.
    pub(crate) strategy: Strategy,
    /// Whether writes were also pushed at once.
    pub(crate) eager: bool,
    /// The name of the network profile.
    pub(crate) profile: String,
    /// The cluster's size.
    pub(crate) nodes: usize,
    /// The period of each node's rounds.
    pub(crate) interval_ms: f64,
    /// The fan-out setting: the most peers to which a write is pushed directly. With a classic strategy, in which all
    /// nodes start their rounds together, it is the number of each node's partners in a round.
    pub(crate) fanout: usize,
    /// Writes issued.
    pub(crate) writes: usize,
    /// Writes acknowledged.
    pub(crate) acked: usize,
    /// Acknowledged writes that reached every live node.
    pub(crate) converged: usize,
    /// Acknowledged writes that no live node holds.
    pub(crate) lost: usize,
    /// Nodes that differ from others which hold the same writes.
    pub(crate) diverged: usize,
    /// Acknowledged writes that are not lost, but that some live node lacks.
    pub(crate) unfinished: usize,
    /// Writes that were discarded for a concurrent write, whose writer had not seen them.
    pub(crate) conflicts: u64,
    /// From issue to acknowledgement.
    pub(crate) ack_ms: Summary,
    /// From the acknowledgement until the last live node has the write.
    pub(crate) converge_ms: Summary,
    /// Messages sent by all nodes, per write; NaN, and `null` in JSON, if they cannot be counted.
    #[serde(deserialize_with = "nan_if_null")]
    pub(crate) messages_per_write: f64,
    /// Bytes sent by all nodes, per write; NaN, and `null` in JSON, if they cannot be counted.
    #[serde(deserialize_with = "nan_if_null")]
    pub(crate) bytes_per_write: f64,
    /// From the first issue until the run was over.
    pub(crate) seconds: f64,
    /// How the run ended.
    #[serde(default)]
    pub(crate) verdict: Verdict,
    /// The number of the run among those of its configuration, from 0.
    #[serde(default)]
    pub(crate) run: usize,
    /// The seed of this run.
    #[serde(default)]
    pub(crate) seed: u64,
    /// Whether it took place in virtual time.
    #[serde(default)]
    pub(crate) simulated: bool,
    /// The requested writes per second, over all nodes.
    #[serde(default)]
    pub(crate) rate: f64,
    /// Distinct keys.
    #[serde(default)]
    pub(crate) keys: usize,
    /// The length of a value.
    #[serde(default)]
    pub(crate) value_bytes: usize,
    /// From the issue until the last live node has the write, over acknowledged writes.
    #[serde(default)]
    pub(crate) converge_from_issue_ms: Summary,
    /// From the planned instant of a write to its issue: large if the machine could not keep up.
    #[serde(default)]
    pub(crate) issue_lag_ms: Summary,
    /// The rounds that theory expects, where rounds alone carry the writes.
    #[serde(default)]
    pub(crate) rounds_expected: Option<RoundsExpected>,
    /// The percentage of issued writes that were acknowledged within
    /// [`AVAILABLE_WITHIN`](crate::lab::results::record::AVAILABLE_WITHIN).
    #[serde(default)]
    pub(crate) available_percent: f64,
    /// The longest time without any acknowledgement, from the first issue on.
    #[serde(default)]
    pub(crate) gap_ms: f64,
    /// Writes acknowledged per second, over all nodes, from the first issue to the last
    /// acknowledgement.
    #[serde(default)]
    pub(crate) acked_per_second: f64,
    #[serde(default)]
    pub(crate) clock: Clock,
    /// Each `--durability` that a node had. Empty if that is not known, as for other stores and programs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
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
    #[serde(default)]
    pub(in crate::lab) issue_to_all_ms: Convergence,
    /// Whether the times and the computed stale reads use arrival by dot or by stamp.
    #[serde(default)]
    pub(in crate::lab) reached_by: ReachedBy,
    /// The run's layout, with its memory use, traffic and tolerated failures. Present only if layouts are compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) layout: Option<Footprint>,
    /// Caveats found during the run, such as a tested program's errors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::lab) findings: Vec<String>,
    /// The description of the network profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) network: Option<String>,
    /// A hash that distinguishes two versions of a profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) network_hash: Option<String>,
    /// Whether all writes of a node had the same value. See `Run::has_repeated_values`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::lab) equal_values: bool,
    /// How many acknowledged writes never left a node that then failed. Present only if the nodes ran in this process,
    /// and clients wrote to that node until it failed.
    ///
    /// In eventual mode these writes are left out of the run's other counts and times. Strong mode promises to keep
    /// acknowledged writes, so there they count as lost, and this is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) stranded: Option<usize>,
    /// Two counts for the first network partition: the nodes that acknowledged most of their writes during it, and all
    /// nodes that got writes during it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) cut_writers: Option<[usize; 2]>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::lab) dropouts: Vec<Dropout>,
    /// With `--read-at`, the median wait in ms at each peer that answered reads.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::lab) read_p50_ms_by_peer: BTreeMap<String, f64>,
    /// Why the writes took their time. Present in each run of a plain load without faults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) explanation: Option<Explanation>,
    /// Present in the first run of a load during which a node fails or the network is cut.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) fault_timeline: Option<FaultTimeline>,
    /// One write that a cut of that timeline has cost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) lost_write: Option<LostWrite>,
    /// The check of the run's history. Other stores and programs have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) linearizability: Option<Linearizability>,
    /// The rate of the slowest downlink, if the profile limits one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) downlink_mbit: Option<f64>,
    /// The point's optional parameters, such as its faults, topology and workload.
    #[serde(flatten)]
    pub(in crate::lab) conditions: Conditions,
    /// The figures that only some experiments produce, such as read latencies. A new figure belongs there.
    #[serde(flatten)]
    pub(in crate::lab) measures: Measures,
    /// The trace of each write, until the traces are exported or dropped.
    #[serde(skip)]
    pub(in crate::lab) traces: Vec<Trace>,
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

impl Run {
    /// Evaluates run number `run` of the experiment `point`.
    pub(crate) fn new(
        point: &Point,
        run: usize,
        recorder: &Recorder,
        mut observed: Observed,
    ) -> Self {
        let Point { profile, conditions, .. } = point;
        let is_unsharded = observed.sharded_result.is_none();
        let measured = observed
            .sharded_result
            .take()
            .unwrap_or_else(|| recorder.finish(&observed.final_states));
        // The point of an attached run does not know the cluster's layout.
        let may_refuse = point.expects_refusals() || !is_unsharded && point.has_attached_outage();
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
        let mut run = Self {
            verdict: Verdict::of(&measured, may_refuse),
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
            reached_by: recorder.reached_by,
            network: Some(profile.description().to_owned()),
            network_hash: Some(format!("{:016x}", profile.hash)),
            cut_writers: profile
                .cuts()
                .min_by_key(|it| it.start)
                .and_then(|cut| count_writers_in_cut(cut.start..cut.start + cut.length, &history)),
            downlink_mbit: slowest_downlink_mbit(point, &history, &observed),
            measures: Measures::of_dissemination(point, &history, &observed, !is_unsharded),
            traces: history.writes,
            ..Self::of_totals(point, run, &measured, observed.costs)
        };
        run.rounds_expected = run.epidemic_model().map(|model| model.expected_rounds(point.seed));
        run
    }

    /// Returns the run with its parameters, and with the figures that need no record of single writes.
    fn of_totals(point: &Point, run: usize, measured: &Measured, costs: Costs) -> Self {
        let per_write = |count: u64| rounded(count as f64 / measured.writes.max(1) as f64);
        Self {
            consistency: point.consistency,
            strategy: point.spreading.strategy,
            eager: point.spreading.eager,
            profile: point.profile.name().to_owned(),
            nodes: point.nodes,
            interval_ms: milliseconds(point.interval),
            fanout: point.fanout.unwrap_or(FANOUT_DEFAULT),
            writes: measured.writes,
            acked: measured.acked,
            converged: measured.converged,
            lost: measured.lost,
            diverged: measured.diverged,
            unfinished: measured.unfinished,
            conflicts: costs.conflicts,
            ack_ms: measured.ack.summary(),
            converge_ms: measured.converge.summary(),
            messages_per_write: per_write(costs.messages),
            bytes_per_write: per_write(costs.bytes),
            seconds: rounded(costs.seconds),
            run,
            seed: point.run_seed(run),
            simulated: point.simulate,
            rate: point.rate,
            keys: point.keys,
            value_bytes: point.value_bytes,
            converge_from_issue_ms: measured.converge_from_issue.summary(),
            issue_lag_ms: measured.issue_lag.summary(),
            available_percent: rounded(
                100.0 * measured.in_time as f64 / measured.writes.max(1) as f64,
            ),
            gap_ms: milliseconds(measured.gap),
            acked_per_second: match measured.span.as_secs_f64() {
                0.0 => 0.0,
                seconds => rounded(measured.acked as f64 / seconds),
            },
            clock: point.clock,
            issue_to_all_ms: Convergence::new(measured, point.runs),
            conditions: point.conditions.clone(),
            ..Self::default()
        }
    }

    /// Records how long the reads at one peer took.
    pub(in crate::lab) fn record_reader(&mut self, name: &str, latencies: Vec<Duration>) {
        let median_ms = Samples::new(latencies, 0).summary().p50;
        self.read_p50_ms_by_peer.extend(median_ms.map(|ms| (name.to_owned(), ms)));
    }

    /// Records the check of the run's history. A violation fails the run only if linearizability was promised.
    pub(in crate::lab) fn record_linearizability(&mut self, check: Linearizability) {
        if check.is_fault() {
            self.verdict = Verdict::NotLinearizable;
        }
        self.linearizability = Some(check);
    }

    /// Returns the time in which the median write was acknowledged and reached all nodes. A cut delays most writes, so
    /// after one it is the time of the fastest quarter. It is zero if no write reached all nodes.
    pub(in crate::lab) fn spread_time(&self) -> Duration {
        let time =
            |it: &Trace| Some(it.reached_all_at?.max(it.ack?.0).saturating_sub(it.issued_at?));
        let times = Samples::new(self.traces.iter().filter_map(time).collect(), 0);
        times.percentile(if self.cut_writers.is_some() { 25 } else { 50 }).unwrap_or_default()
    }

    /// The layout, if layouts are compared.
    pub(in crate::lab) fn shape(&self) -> Option<Shape> {
        self.layout.as_ref().map(|layout| layout.shape)
    }

    /// Whether only anti-entropy rounds carry the writes: eventual mode without eager push.
    pub(in crate::lab) fn relies_on_rounds(&self) -> bool {
        !self.eager && self.consistency == Consistency::Eventual
    }

    /// Returns the epidemic model for this run. Returns `None` unless only anti-entropy rounds carry the writes, the
    /// nodes form an undisturbed full mesh of equal links, and the model is cheap enough to simulate.
    pub(in crate::lab) fn epidemic_model(&self) -> Option<Model> {
        // A run has `latency_ms` only if its links are equal and undisturbed.
        let latency = self.measures.latency_ms?;
        let latency_rounds = latency / self.interval_ms;
        // `classic` means synchronous rounds, in which each node contacts as many random partners as the fan-out.
        let classic_fanout = self.conditions.classic.then_some(self.fanout);
        let fits_model = self.relies_on_rounds() && self.conditions.topology == Topology::Mesh;
        let is_cheap = (0.0..=MODEL_LATENCY_ROUNDS_MAX).contains(&latency_rounds)
            && classic_fanout.is_none_or(|fanout| fanout < MODEL_FANOUT_LIMIT)
            && self.nodes <= NODES_MAX;
        (fits_model && is_cheap).then_some(Model {
            strategy: self.strategy,
            nodes: self.nodes,
            latency_rounds,
            classic_fanout,
        })
    }

    /// The value of `--writes`, which includes the reads of a workload.
    pub(in crate::lab) fn operation_count(&self) -> usize {
        let reads = self.measures.reads.filter(|_| self.conditions.has_readers());
        self.writes.saturating_add(reads.unwrap_or(0))
    }

    /// The percentage of clients that were served within a second: their write, and their read if they make one.
    pub(in crate::lab) fn served_percent(&self) -> Option<f64> {
        self.measures.pairs_available_percent.or(Some(self.available_percent))
    }

    /// Whether the run measured a running cluster. Only such a run has a clock error.
    pub(in crate::lab) fn is_attached(&self) -> bool {
        self.clock_error_ms.is_some()
    }

    /// Whether the run's times and bytes are too low because it repeated a large value. Nodes transfer a large value
    /// only once, however often it is written.
    pub(in crate::lab) fn has_repeated_values(&self) -> bool {
        self.equal_values && self.value_bytes >= VALUE_BYTES_MIN
    }

    /// Whether both runs repeat the same configuration, and so belong in one row of a report. Their seeds may differ.
    /// So may their numbers of writes, except with a `joiner`, because that is then how many writes the node has missed.
    ///
    /// A rate, number of keys or value size of 0 matches every value, because a file with only the stable fields has
    /// none of them.
    pub(in crate::lab) fn is_same_row(&self, other: &Self) -> bool {
        self.profile == other.profile
            && self.conditions == other.conditions
            && self.has_same_settings(other)
    }

    /// Like `is_same_row`, but ignores the profile's name and the conditions.
    pub(in crate::lab) fn has_same_settings(&self, other: &Self) -> bool {
        let settings = |it: &Self| {
            (
                it.consistency,
                it.strategy,
                it.eager,
                it.nodes,
                it.interval_ms,
                it.fanout,
                it.simulated,
                it.clock,
                it.shape(),
            )
        };
        let is_equal_or_unset =
            |mine: f64, theirs: f64| mine == theirs || mine == 0.0 || theirs == 0.0;
        settings(self) == settings(other)
            && is_equal_or_unset(self.rate, other.rate)
            && is_equal_or_unset(self.keys as f64, other.keys as f64)
            && is_equal_or_unset(self.value_bytes as f64, other.value_bytes as f64)
            && (self.conditions.joiner.is_none() || self.writes == other.writes)
    }
}

fn nan_if_null<'de, D: serde::Deserializer<'de>>(source: D) -> Result<f64, D::Error> {
    Ok(Option::deserialize(source)?.unwrap_or(f64::NAN))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::lab::plan::config::tests::small_config;

    /// Builds run number `run` of the first configuration of [`small_config`]. Its 200 writes took `factor` times 1 to
    /// 200 ms.
    pub(crate) fn sample_run(run: usize, factor: u64) -> Run {
        let times: Vec<_> = (1..=200).map(|ms| Duration::from_millis(ms * factor)).collect();
        let measured = Measured {
            writes: 200,
            acked: 200,
            in_time: 150,
            gap: Duration::from_millis(7),
            span: Duration::from_millis(2_000),
            converged: 200,
            converge: Samples::new(Vec::clone(&times), 0),
            converge_from_issue: Samples::new(times, 0),
            ack: Samples::new(vec![Duration::from_micros(20); 200], 0),
            ..Measured::default()
        };
        let costs = Costs { messages: 800, bytes: 60_000, conflicts: 3, seconds: 2.5 };
        let point = Point { fanout: Some(2), ..small_config().points().remove(0) };
        Run { reached_by: ReachedBy::Dot, ..Run::of_totals(&point, run, &measured, costs) }
    }

    /// The JSON has the stable fields, in their order, first.
    #[test]
    fn the_stable_fields_come_first_and_in_order() {
        let json = serde_json::to_string(&sample_run(0, 1)).unwrap();
        let stable = r#"{"consistency":"eventual","strategy":"push-pull","eager":true,"profile":"lan","nodes":3,"interval_ms":100.0,"fanout":2,"writes":200,"acked":200,"converged":200,"lost":0,"diverged":0,"unfinished":0,"conflicts":3,"ack_ms":{"p50":0.02,"p90":0.02,"p99":0.02,"max":0.02,"n":200,"censored":0},"converge_ms":{"p50":100.0,"p90":180.0,"p99":198.0,"max":200.0,"n":200,"censored":0},"messages_per_write":4.0,"bytes_per_write":300.0,"seconds":2.5,"verdict":"ok","#;
        assert!(json.starts_with(stable), "{json}");
    }

    /// Results round-trip through JSON. Unknown fields and missing optional fields are accepted.
    #[test]
    fn results_are_read_back() {
        let result = sample_run(1, 2);
        let json = serde_json::to_string(&result).unwrap();
        assert_eq!(serde_json::from_str::<Run>(&json).unwrap(), result);
        let mut value: serde_json::Value = serde_json::from_str(&json).unwrap();
        let object = value.as_object_mut().unwrap();
        for extra in ["verdict", "run", "seed", "rate", "keys", "value_bytes", "issue_lag_ms"] {
            object.remove(extra);
        }
        object.insert("news".to_owned(), serde_json::json!([1, 2]));
        let bare: Run = serde_json::from_value(value).unwrap();
        assert!(bare.is_same_row(&result));
    }
}
