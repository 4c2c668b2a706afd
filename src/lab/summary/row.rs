//! One row of a `compare` report: the repeated runs of one configuration, their totals, and the row's labels and table
//! cells.
//!
//! Everything in a row follows from its runs, so a saved report needs only those.
//!
//! Rows with the same network profile and cluster size are shown together, and the *variant* label tells them apart.
//! `Conditions` has the less common parameters, such as faults, the topology or an external system to measure. The
//! *layout* is the numbers of shards and replicas, and a *swept* parameter is a numeric one that the comparison varies,
//! such as the fan-out.
//!
//! A `Spread` describes how one figure differs between the runs. A *pooled* figure is taken over the writes of all runs
//! together, and is stored in the spread's `median` although it is a mean.

use serde::{Serialize, Serializer};

use crate::lab::format::share;
use crate::lab::plan::config::{Consistency, ConsistencyChoice, GossipMethod, Spreading};
use crate::lab::plan::point::Conditions;
use crate::lab::plan::shape::Shape;
use crate::lab::results::convergence;
use crate::lab::results::explanation::{Account, Explanation};
use crate::lab::results::footprint::Footprint;
use crate::lab::results::inversions::Inversions;
use crate::lab::results::measures::Measures;
use crate::lab::results::note::Note;
use crate::lab::results::note::NoteKind::{Background, Saturated, SlowDisk, Warning};
use crate::lab::results::record::groups_of;
use crate::lab::results::run::Run;
use crate::lab::results::staleness::StaleReads;
use crate::lab::results::statistics::{Percentiles, Spread};
use crate::lab::results::theory::RoundsExpected;
use crate::lab::results::verdict::Verdict;
use crate::lab::summary::sweep::Swept;
use crate::lab::summary::warnings;
use crate::protocol::model::config::Strategy;
use crate::protocol::profile::topology::Topology;
use crate::protocol::state::clock::Clock;
use crate::text::counted;
use crate::text::printable;

/// The repeated runs of one configuration, and what follows from them. JSON lists the rows as `configurations`.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Row {
    /// The mode.
    pub(in crate::lab) consistency: Consistency,
    /// The direction of the anti-entropy rounds: push, pull or both.
    pub(in crate::lab) strategy: Strategy,
    /// Whether writes were also pushed at once.
    pub(in crate::lab) eager: bool,
    /// The name of the network profile.
    pub(in crate::lab) profile: String,
    /// The cluster's size.
    pub(in crate::lab) nodes: usize,
    /// Never empty. JSON has only their number.
    #[serde(serialize_with = "count")]
    pub(in crate::lab) runs: Vec<Run>,
    /// The worst of their verdicts.
    pub(in crate::lab) verdict: Verdict,
    /// The writes of the first run.
    pub(in crate::lab) writes: usize,
    /// Acknowledged writes over all runs, which is the sample size of the convergence times.
    pub(in crate::lab) samples: usize,
    /// Lost writes in the worst run.
    pub(in crate::lab) lost: usize,
    /// Diverged nodes in the worst run.
    pub(in crate::lab) diverged: usize,
    /// Unfinished writes in the worst run.
    pub(in crate::lab) unfinished: usize,
    /// Conflicts in the worst run.
    pub(in crate::lab) conflicts: u64,
    /// From issue to acknowledgement.
    pub(in crate::lab) ack_ms: Percentiles,
    /// From the acknowledgement until the last live node has the write.
    pub(in crate::lab) converge_ms: Percentiles,
    /// From the issue until the last live node has the write, over acknowledged writes.
    pub(in crate::lab) converge_from_issue_ms: Percentiles,
    /// Messages sent by all nodes, per write.
    pub(in crate::lab) messages_per_write: Spread,
    /// Bytes sent by all nodes, per write.
    pub(in crate::lab) bytes_per_write: Spread,
    /// The percentage of writes that were acknowledged within a second.
    pub(in crate::lab) available_percent: Spread,
    /// The longest time without any acknowledgement.
    pub(in crate::lab) gap_ms: Spread,
    /// Writes acknowledged per second, over all nodes.
    pub(in crate::lab) acked_per_second: Spread,
    /// The slowest run's 99th percentile of how late writes were issued.
    pub(in crate::lab) issue_lag_p99_ms: Option<f64>,
    /// The convergence time that theory predicts, in milliseconds, if only rounds carry the writes.
    pub(in crate::lab) theory_ms: Option<RoundsExpected>,
    pub(in crate::lab) clock: Clock,
    /// The largest error bound of any run.
    pub(in crate::lab) clock_error_ms: Option<f64>,
    /// The largest percentage of a run for which the measuring process's busiest thread ran or waited for a core.
    pub(in crate::lab) busy_percent: Option<f64>,
    /// Whether the measuring machine, and not the protocol, limited the runs.
    pub(in crate::lab) saturated: bool,
    /// Whether every read was answered, every write was acknowledged and reached all live replicas, and every run's
    /// verdict is ok. An incomplete row can look fast, so reports show no ratio to it.
    pub(in crate::lab) complete: bool,
    /// The percentage of the writes of all runs that was acknowledged within a second.
    pub(in crate::lab) served_percent: Option<f64>,
    /// Warnings to show beside the numbers.
    pub(in crate::lab) caveats: Vec<Note>,
    /// This count and the next are summed over the runs.
    pub(in crate::lab) stale_reads: Option<StaleReads>,
    /// How often an older write won over a later one.
    pub(in crate::lab) inversions: Option<Inversions>,
    /// The run's layout with its measurements, if layouts are compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) layout: Option<Footprint>,
    /// The time from issuing a write until it has reached all live replicas.
    pub(in crate::lab) issue_to_all_ms: Percentiles,
    pub(in crate::lab) interval_ms: f64,
    pub(in crate::lab) fanout: usize,
    pub(in crate::lab) rate: f64,
    #[serde(flatten)]
    pub(in crate::lab) conditions: Conditions,
    #[serde(flatten)]
    pub(in crate::lab) measures: Measures,
    /// Whether labels include the clock, because it differs between rows or from the default.
    #[serde(skip)]
    pub(in crate::lab) shows_clock: bool,
    /// Whether labels include the topology, for the same reasons.
    #[serde(skip)]
    pub(in crate::lab) shows_topology: bool,
    /// The numeric parameters that labels include; see `Swept::labelled_in`.
    #[serde(skip)]
    pub(in crate::lab) swept_axes: Vec<Swept>,
    /// Whether labels say "eventual" or "rounds only" in place of the strategy; see `Row::shorten_labels`.
    #[serde(skip)]
    has_short_label: bool,
    #[serde(skip)]
    signs_of_saturation: Option<String>,
}

fn count<S: Serializer>(runs: &[Run], serializer: S) -> Result<S::Ok, S::Error> {
    runs.len().serialize(serializer)
}

impl Row {
    /// Returns the explanation of the run whose time to all nodes is nearest to the row's.
    pub(in crate::lab) fn explanation(&self) -> Option<&Explanation> {
        let median_ms = self.issue_to_all_ms.p50.median?;
        let explained = self.runs.iter().filter_map(|run| {
            let difference = (run.converge_from_issue_ms.p50? - median_ms).abs();
            Some((difference, run.explanation.as_ref()?))
        });
        Some(explained.min_by(|one, other| one.0.total_cmp(&other.0))?.1)
    }

    pub(in crate::lab) fn account(&self) -> Option<&Account> {
        self.explanation()?.account.as_ref()
    }

    /// Whether the keys are divided among shards.
    pub(in crate::lab) fn is_sharded(&self) -> bool {
        self.shape().is_some_and(|it| it.shards > 1)
            || self.runs[0].fault_timeline.as_ref().is_some_and(|it| it.has_shards)
    }

    /// Groups runs, in the order in which each configuration first occurs.
    pub(crate) fn group(runs: &[Run]) -> Vec<Self> {
        let groups = groups_of(runs.iter().cloned(), Run::is_same_row);
        let labels_need_clock = runs.iter().any(|run| run.clock != Clock::default());
        let labels_need_topology = runs.iter().any(|run| run.conditions.topology != Topology::Mesh);
        let swept_axes = Swept::labelled_in(runs);
        groups
            .into_iter()
            .map(|runs| Self::new(runs, labels_need_clock, labels_need_topology, &swept_axes))
            .collect()
    }

    fn new(
        runs: Vec<Run>,
        labels_need_clock: bool,
        labels_need_topology: bool,
        swept_axes: &[Swept],
    ) -> Self {
        let first = &runs[0];
        let spread = |number: fn(&Run) -> f64| Spread::of_numbers(runs.iter().map(number));
        let worst = |count: fn(&Run) -> usize| runs.iter().map(count).max().unwrap_or(0);
        let highest =
            |number: fn(&Run) -> Option<f64>| runs.iter().filter_map(number).reduce(f64::max);
        // The clock and the topology affect only eventual mode, and a user's program has no such clock.
        let is_eventual = first.consistency == Consistency::Eventual;
        let mut row = Self {
            consistency: first.consistency,
            strategy: first.strategy,
            eager: first.eager,
            profile: first.profile.clone(),
            nodes: first.nodes,
            verdict: runs.iter().map(|run| run.verdict).max().unwrap_or_default(),
            writes: first.writes,
            samples: runs.iter().map(|run| run.acked).fold(0, usize::saturating_add),
            lost: worst(|run| run.lost),
            diverged: worst(|run| run.diverged),
            unfinished: worst(|run| run.unfinished),
            conflicts: runs.iter().map(|run| run.conflicts).max().unwrap_or(0),
            ack_ms: Percentiles::of(&runs, |run| run.ack_ms),
            converge_ms: Percentiles::of(&runs, |run| run.converge_ms),
            converge_from_issue_ms: Percentiles::of(&runs, |run| run.converge_from_issue_ms),
            messages_per_write: spread(|run| run.messages_per_write),
            bytes_per_write: spread(|run| run.bytes_per_write),
            available_percent: spread(|run| run.available_percent),
            gap_ms: spread(|run| run.gap_ms),
            acked_per_second: spread(|run| run.acked_per_second),
            issue_lag_p99_ms: Percentiles::of(&runs, |run| run.issue_lag_ms).p99.max,
            theory_ms: first.rounds_expected.map(|rounds| rounds.times(first.interval_ms)),
            clock: first.clock,
            clock_error_ms: highest(|run| run.clock_error_ms),
            busy_percent: highest(|run| run.busy_percent),
            served_percent: pooled(&runs, |run| Some(run.available_percent)).median,
            stale_reads: runs.iter().filter_map(|run| run.stale_reads).reduce(StaleReads::plus),
            inversions: runs.iter().filter_map(|run| run.inversions).reduce(Inversions::plus),
            layout: Footprint::combine(&Vec::from_iter(
                runs.iter().filter_map(|run| run.layout.as_ref()),
            )),
            issue_to_all_ms: convergence::of_runs(&Vec::from_iter(
                runs.iter().map(|run| &run.issue_to_all_ms),
            )),
            interval_ms: first.interval_ms,
            fanout: first.fanout,
            rate: first.rate,
            conditions: first.conditions.clone(),
            measures: Measures::combine(&Vec::from_iter(runs.iter().map(|run| run.measures))),
            shows_clock: labels_need_clock && is_eventual && first.conditions.program.is_none(),
            shows_topology: labels_need_topology && is_eventual,
            swept_axes: swept_axes.to_vec(),
            has_short_label: false,
            saturated: false,
            signs_of_saturation: None,
            complete: true,
            caveats: Vec::new(),
            runs,
        };
        row.add_caveats();
        row
    }

    /// Judges the row's figures: sets its caveats, and whether it is saturated and complete.
    fn add_caveats(&mut self) {
        let signs = warnings::signs_of_saturation(self);
        let shortfall = warnings::describe_shortfall(&self.runs).map(|it| Background.note(it));
        let unanswered_reads =
            self.measures.reads_unanswered.filter(|it| *it > 0).zip(self.measures.reads);
        let unanswered = unanswered_reads
            .map(|(count, all)| Warning.note(format!("{count} of {all} reads were not answered")));
        // Findings are problems that a run noticed, such as a tested program's errors. Runs tend to repeat them, so
        // show only those of the first run that has any.
        let findings = self.runs.iter().map(|it| &it.findings).find(|it| !it.is_empty());
        // The only finding of an attached run is a slow disk.
        let finding_kind = if self.runs[0].is_attached() { SlowDisk } else { Warning };
        self.complete = shortfall.is_none() && unanswered.is_none();
        self.caveats = shortfall
            .into_iter()
            .chain(unanswered)
            .chain(findings.into_iter().flatten().map(|it| finding_kind.note(it)))
            .chain(signs.as_deref().map(warnings::saturation_caveat))
            .chain(warnings::method_caveats(self))
            .collect();
        (self.saturated, self.signs_of_saturation) = (signs.is_some(), signs);
    }

    /// Gives the rows of a page their short labels, unless their strategies are needed to tell them apart.
    pub(in crate::lab) fn shorten_labels<'a>(rows: impl Iterator<Item = &'a mut Self>) {
        let rows = Vec::from_iter(rows);
        let gossiping = rows.iter().filter(|row| row.gossips());
        let methods = Vec::from_iter(gossiping.map(|row| row.gossip_method()));
        let is_only_one_of_its_kind = |method: &GossipMethod| {
            let is_same_kind =
                |other: &&GossipMethod| other.spreading.eager == method.spreading.eager;
            methods.iter().filter(is_same_kind).all(|other| *other == method.spreading.into())
        };
        let is_enough = methods.iter().all(is_only_one_of_its_kind);
        rows.into_iter().for_each(|row| row.has_short_label = is_enough);
    }

    fn gossips(&self) -> bool {
        !self.is_strong() && self.conditions.external_system().is_none()
    }

    pub(in crate::lab) fn is_simulated(&self) -> bool {
        self.runs[0].simulated
    }

    pub(in crate::lab) fn is_strong(&self) -> bool {
        self.consistency == Consistency::Strong
    }

    /// Returns how writes spread in eventual mode, as `--strategies` names it.
    pub(in crate::lab) fn gossip_method(&self) -> GossipMethod {
        let spreading = Spreading { eager: self.eager, strategy: self.strategy };
        GossipMethod {
            spreading,
            rumor_k: self.conditions.rumor,
            is_classic: self.conditions.classic,
        }
    }

    /// The value of `--consistency`, or the name of a store or program.
    pub(in crate::lab) fn mode_name(&self) -> String {
        let level =
            ConsistencyChoice { mode: self.consistency, guarantee: self.conditions.guarantee };
        self.conditions.external_system().map_or(level.to_string(), printable)
    }

    /// Returns the row's value of a numeric parameter, or `None` if the row does not depend on it.
    pub(in crate::lab) fn swept_value(&self, axis: Swept) -> Option<f64> {
        axis.value(&self.runs[0])
    }

    /// Returns how one number of `Measures` differs between the runs.
    pub(in crate::lab) fn measure_spread(&self, number: fn(&Measures) -> Option<f64>) -> Spread {
        Spread::of(&self.runs.iter().map(|run| number(&run.measures)).collect::<Vec<_>>())
    }

    pub(in crate::lab) fn pooled_messages(&self) -> Spread {
        self.pooled_cost(|run| Some(run.messages_per_write))
    }

    pub(in crate::lab) fn pooled_bytes(&self) -> Spread {
        self.pooled_cost(|run| Some(run.bytes_per_write))
    }

    /// Pools a cost per write. The result is empty for an external store, where traffic cannot be counted, and if no
    /// write succeeded.
    fn pooled_cost(&self, cost: fn(&Run) -> Option<f64>) -> Spread {
        if self.conditions.store.is_some() || self.samples == 0 {
            Spread::default()
        } else {
            pooled(&self.runs, cost)
        }
    }

    /// Whether the profile, cluster size, mode, strategy, clock and layout fully describe the row.
    pub(in crate::lab) fn has_default_conditions(&self) -> bool {
        self.swept_axes.is_empty()
            && self.conditions == Conditions::default()
            && !self.shows_topology
    }

    /// Returns the network profile and the cluster size, as in "lan, 3 nodes". Tables group rows under this heading.
    pub(in crate::lab) fn profile_and_size(&self) -> String {
        let Self { profile, nodes, .. } = self;
        format!("{}, {nodes} node{}", printable(profile), if *nodes == 1 { "" } else { "s" })
    }

    /// The layout, if layouts are compared.
    pub(in crate::lab) fn shape(&self) -> Option<Shape> {
        self.runs[0].shape()
    }

    /// Returns the label that distinguishes this row from others with the same profile and size.
    pub(in crate::lab) fn variant_label(&self) -> String {
        self.label_without_layout(None) + &self.layout_suffix()
    }

    /// Returns the variant label without the layout, and without the value of `omitted_axis`, which a chart shows on
    /// its axis.
    pub(in crate::lab) fn label_without_layout(&self, omitted_axis: Option<Swept>) -> String {
        let conditions @ Conditions { topology, joiner, .. } = &self.conditions;
        let mut parts = vec![
            match self.mode_name() {
                mode if !self.gossips() => mode,
                mode if !self.has_short_label => format!("{mode} {}", self.gossip_method()),
                mode if self.eager => mode,
                _ if conditions.guarantee.is_none() => "rounds only".to_owned(),
                mode => format!("{mode}, rounds only"),
            } + &self.clock_suffix(),
        ];
        parts.extend(self.shows_topology.then(|| topology.to_string()));
        parts.extend(conditions.workload.map(|it| it.to_string()));
        let read_location = conditions.read_at.filter(|_| self.is_strong());
        parts.extend(read_location.map(|it| format!("read {}", it.phrase())));
        parts.extend(joiner.map(|it| it.to_string()));
        parts.extend(conditions.voters_wanted.map(|it| counted(it, "voter")));
        let faults = self.faults_label(self.is_strong());
        parts.extend((!faults.is_empty()).then(|| format!("{faults}down")));
        // "0 down" would contradict the scheduled faults that the label has just named.
        let is_misleading =
            |axis: Swept| axis == Swept::Down && conditions.down == 0 && !faults.is_empty();
        let axes = self
            .swept_axes
            .iter()
            .filter(|axis| Some(**axis) != omitted_axis && !is_misleading(**axis));
        parts.extend(axes.filter_map(|axis| Some(axis.label(self.swept_value(*axis)?))));
        parts.join(", ")
    }

    /// Returns the scheduled faults, each followed by a space. Without a primary, its fault hits an ordinary node.
    pub(super) fn faults_label(&self, has_primary: bool) -> String {
        let labels = self.conditions.scheduled_faults().into_iter().map(|fault| {
            let label = format!("{fault:#} ");
            match label.split_once('@').filter(|_| fault.node.is_none() && !has_primary) {
                Some((_, time)) => format!("a node@{time}"),
                None => label,
            }
        });
        labels.collect()
    }

    /// Names the mode, strategy, profile and cluster size.
    pub(in crate::lab) fn base_name(&self) -> String {
        let Self { consistency, profile, nodes, .. } = self;
        format!(
            "{consistency} {}, {}, {nodes} nodes",
            self.gossip_method().spreading,
            printable(profile)
        )
    }

    /// The whole configuration, for messages.
    pub(in crate::lab) fn name(&self) -> String {
        if self.has_default_conditions() {
            self.base_name() + &self.clock_suffix() + &self.layout_suffix()
        } else {
            format!("{}, {}", self.variant_label(), self.profile_and_size())
        }
    }

    /// Returns a label suffix with the layout, or nothing if layouts are not compared.
    pub(in crate::lab) fn layout_suffix(&self) -> String {
        self.shape().map_or(String::new(), |shape| format!(", {shape}"))
    }

    /// Returns a label suffix with the clock, or nothing if clocks are not compared.
    pub(in crate::lab) fn clock_suffix(&self) -> String {
        if self.shows_clock { format!(", {}", self.clock) } else { String::new() }
    }

    /// The percentage of stale reads, as a table cell.
    pub(in crate::lab) fn stale_reads_cell(&self) -> String {
        self.stale_reads.map_or("-".to_owned(), |it| share(it.percent()))
    }

    /// The percentage of writes acknowledged within a second, as a table cell.
    pub(in crate::lab) fn served_cell(&self) -> String {
        self.served_percent.map_or("-".to_owned(), share)
    }

    /// The percentage of writes that lost a conflict, which cannot be counted for an external store or program.
    pub(in crate::lab) fn conflict_percent(&self) -> Spread {
        let percent = |run: &Run| Some(100.0 * run.conflicts as f64 / run.writes.max(1) as f64);
        match self.conditions.external_system() {
            Some(_) => Spread::default(),
            None => pooled(&self.runs, percent),
        }
    }

    /// Formats `conflict_percent` as a table cell.
    pub(in crate::lab) fn conflicts_cell(&self) -> String {
        self.conflict_percent().median.map_or("-".to_owned(), share)
    }

    pub(in crate::lab) fn has_conflicts(&self) -> bool {
        self.conflicts > 0
    }

    /// Sums a count over all runs.
    pub(in crate::lab) fn sum_over_runs(&self, count: fn(&Run) -> usize) -> usize {
        self.runs.iter().map(count).fold(0, usize::saturating_add)
    }

    /// The writes that were never acknowledged.
    pub(in crate::lab) fn unacknowledged_writes(&self) -> usize {
        self.sum_over_runs(|it| it.writes.saturating_sub(it.acked))
    }

    /// Returns the suffix for a strong-mode row's name: its number of voters, and how many of them failed.
    pub(in crate::lab) fn voters_suffix(&self) -> String {
        let Some(voters) = self.measures.voters.map(|it| counted(it, "voter")) else {
            return String::new();
        };
        let down = || self.runs.iter().filter_map(|it| it.measures.voters_down);
        let conditions = &self.conditions;
        let (least, most) = (down().min().unwrap_or(0), down().max().unwrap_or(0));
        let has_faults = conditions.faults.is_some();
        // With `--voters`, the variant label already has the number of voters and of failed nodes. The suffix adds
        // something only if some of the failed nodes were not voters, or if faults were scheduled.
        let is_in_variant_label =
            conditions.voters_wanted.is_some() && least == conditions.down && !has_faults;
        if is_in_variant_label || self.has_short_label && conditions.down == 0 {
            String::new()
        } else if conditions.down == 0 && !has_faults {
            format!(": {voters}")
        } else if least < most {
            format!(": {least} to {most} of {voters} down")
        } else {
            format!(": {most} of {voters} down")
        }
    }

    /// Formats how many overwrites lost to an older write, and how many overwrites there were, as a table cell.
    pub(in crate::lab) fn older_won_cell(&self) -> String {
        let cell = |it: Inversions| format!("{}/{}", it.older_won, it.overwrites);
        self.inversions.map_or("-".to_owned(), cell)
    }

    /// Whether requests went unanswered, but only where that is correct, as on the smaller side of a partition in strong
    /// mode.
    pub(in crate::lab) fn has_correct_refusals(&self) -> bool {
        let has_all_acknowledged = self.runs.iter().all(|run| run.unfinished == 0);
        self.verdict == Verdict::Ok && has_all_acknowledged && !self.complete
    }

    /// Returns the verdict to display.
    pub(in crate::lab) fn verdict_label(&self) -> &'static str {
        if self.has_correct_refusals() { "ok, refusals" } else { self.verdict.word() }
    }

    /// Returns the suffix for the name of a row that did not do all its work.
    pub(in crate::lab) fn incomplete_suffix(&self) -> &'static str {
        match (self.complete, self.has_correct_refusals()) {
            (true, _) => "",
            (_, true) => " (with refusals)",
            _ => " (incomplete)",
        }
    }
}

/// Pools a percentage, rate or cost per write: the result's `median` is the mean over `runs`, weighted by their writes.
pub(in crate::lab) fn pooled<'a>(
    runs: impl IntoIterator<Item = &'a Run>,
    value: fn(&Run) -> Option<f64>,
) -> Spread {
    Spread::pooled(runs.into_iter().map(|run| (value(run), run.writes)))
}

/// Splits items by a key, in the order in which each key first occurs.
pub(in crate::lab) fn split_by<T>(
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> String,
) -> Vec<(String, Vec<T>)> {
    let groups = groups_of(items, |first, item| key(first) == key(item));
    groups.into_iter().map(|group| (key(&group[0]), group)).collect()
}

/// Lists each caveat once, with the rows that it applies to. If several rows say that the measuring machine was
/// saturated, only the caveat of the busiest row is shown, for all of them.
pub(in crate::lab) fn all_caveats(rows: &[Row]) -> Vec<Note> {
    let has_several_profiles_or_sizes =
        rows.iter().any(|row| row.profile_and_size() != rows[0].profile_and_size());
    let name = |row: &Row| {
        if has_several_profiles_or_sizes {
            format!("{}, {}", row.variant_label(), row.profile_and_size())
        } else {
            row.variant_label()
        }
    };
    let saturated = Vec::from_iter(rows.iter().filter(|row| row.saturated));
    let busiest = saturated.iter().max_by_key(|row| row.busy_percent.map(|it| it as u64));
    // Saturation caveats differ in their figures. Giving them all the busiest row's text makes them one group.
    let merged = |caveat: &Note| match busiest.and_then(|row| row.signs_of_saturation.as_ref()) {
        Some(signs) if caveat.kind == Saturated && saturated.len() > 1 => {
            warnings::saturation_caveat(&format!("in the busiest row, {signs}"))
        }
        _ => caveat.clone(),
    };
    let all = rows.iter().flat_map(|row| row.caveats.iter().map(move |it| (merged(it), row)));
    let sentence = |(caveat, affected): (String, Vec<(Note, &Row)>)| {
        let names = Vec::from_iter(affected.iter().map(|(_, row)| name(row))).join("; ");
        let scope = if affected.len() == rows.len() { "" } else { &format!(" on {names}") };
        affected[0].0.kind.note(format!("Note{scope}: {caveat}."))
    };
    split_by(all, |(caveat, _)| caveat.text.clone()).into_iter().map(sentence).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::results::run::tests::sample_run;

    /// Three runs with medians of 100, 300 and 200 ms: the summary's median is 200, its range 100
    /// to 300, and its samples are those of all runs.
    #[test]
    fn runs_of_a_configuration_are_summarised() {
        let runs = [sample_run(0, 1), sample_run(1, 3), sample_run(2, 2)];
        let rows = Row::group(&runs);
        assert_eq!(rows.len(), 1);
        let p50 = rows[0].converge_ms.p50;
        assert_eq!((p50.median, p50.min, p50.max), (Some(200.0), Some(100.0), Some(300.0)));
        assert_eq!((rows[0].runs.len(), rows[0].samples), (3, 600));
        assert_eq!(rows[0].theory_ms, None, "eager push is not what the theory is about");
    }

    /// Runs with different cluster sizes are summarized separately. One unfinished run determines its group's verdict.
    #[test]
    fn runs_are_grouped_by_configuration_and_the_worst_verdict_counts() {
        let larger = Run { nodes: 5, ..sample_run(0, 1) };
        let worse = Run { verdict: Verdict::Unfinished, unfinished: 7, ..sample_run(1, 1) };
        let rows = Row::group(&[sample_run(0, 1), larger, worse]);
        let found: Vec<_> =
            rows.iter().map(|group| (group.nodes, group.verdict, group.unfinished)).collect();
        assert_eq!(found, [(3, Verdict::Unfinished, 7), (5, Verdict::Ok, 0)]);
    }
}
