//! The final report of `quorumor compare`: a text table, JSON and CSV. Building it also checks the `--fail-if`
//! conditions (`Threshold`s), and compares the results with an earlier report (`--baseline`).
//!
//! A *configuration* is one combination of mode, gossip strategy, network profile, cluster size and other parameters.
//! Its repeated runs form one *row*.
//!
//! A `--fail-if` condition has either a fixed bound, such as `p50>99ms`, or one relative to the baseline, such as
//! `p50>3x`. A condition that is true is *crossed*, and fails the comparison.
//!
//! A named experiment may add rows without eager push, only to show how rounds alone compare. The user has not asked
//! for these *contrast* rows, so fixed bounds do not apply to them, and the baseline need not have them.
//!
//! The table shows medians over runs and, with several runs, the range of p50 and p99. The sample size, the seed and
//! the command that repeats the comparison are printed below it. JSON has every run and the summaries. CSV has one line
//! per run.
//!
//! Times are in milliseconds with three significant digits. A dash means that the event did not happen before the
//! deadline, or that the figure was not measured. A write is *issued* when its client sends it. The tables' "issue to
//! all" and "ack to all" (`converge_ms`) end when the last live node has it.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io;

use serde::Serialize;
use serde::ser::SerializeStruct;

use crate::lab::format::{plain, short, wrapped};
use crate::lab::output::{brief, layouts};
use crate::lab::plan::config::CompareConfig;
use crate::lab::questions::choice::Findings;
use crate::lab::results::note::{Note, NoteKind};
use crate::lab::results::run::{Measurements, Run};
use crate::lab::results::statistics::Spread;
use crate::lab::results::verdict::Verdict;
use crate::lab::summary::baseline::{Baseline, SAMPLES_MIN};
use crate::lab::summary::criteria::{CATCH_UP_BYTES, CATCH_UP_TIME, TIME_TO_ALL, format_range};
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::ratios::{Pair, RUNS_CLEAR};
use crate::lab::summary::row::{Row, all_caveats, pooled};
use crate::lab::summary::saved::{Comparison, Crossed, FORMAT_VERSION};
use crate::lab::summary::threshold::{Finding, Threshold};
use crate::lab::summary::{method, warnings};
use crate::lab::table;
use crate::text::printable;

/// The definitions of the report's terms, which `--wide` prints and every JSON report includes.
pub(crate) const DEFINITIONS: &[(&str, &str)] = &[
    (
        "to all",
        "ack to all is from the acknowledgement of a write until the last live node's version vector \
         contains its dot (0 if all did before the writer heard of the acknowledgement). It leaves \
         out the writer's wait, so compare modes by issue to all",
    ),
    ("ack", "from the issue of a write to its acknowledgement"),
    (
        "acked/s",
        "writes acknowledged per second over all nodes, from the first issue to the last \
         acknowledgement: as many as are issued, unless the cluster cannot keep up",
    ),
    (
        "available, gap",
        "the share of the writes that were acknowledged within a second of their issue, in per \
         cent, and the longest time, from the first issue on, in which none was acknowledged; \
         both over all runs",
    ),
    (
        "percentiles",
        "by nearest rank over all writes of a run; an unfinished write counts as slower than \
         every finished one, and - means that the rank falls on one: not reached. max is the \
         slowest write of all runs",
    ),
    (
        "messages, bytes",
        "what all nodes together hand to their links from the first issue until the run is over, \
         idle rounds included, divided by writes; a message is one protocol message of any size \
         (push, open, digest, delta, credit, ask or answer), bytes are those of its encoding, \
         without what QUIC, TLS and UDP add",
    ),
    (
        "conflicts",
        "writes that were discarded for a concurrent write to the same key, whose writer had not seen \
         them. In a partition, only each side's last write to a key counts. A share is of the writes of all runs, and a count is that of the worst run",
    ),
    (
        "verdict",
        "not-linearizable: no order explains the writes and linearizable reads of strong mode; \
         lost: an acknowledged write is nowhere; diverged: nodes with the same writes differ; \
         unfinished: an acknowledged write is not everywhere at the deadline; unacknowledged: a \
         write was never acknowledged, though no node had been cut off in strong mode, where it \
         takes none; else ok",
    ),
    (
        "issue to all",
        "from the issue of a write until the version vector of the last live node contains its \
         dot, whether the write wins or loses. A refused write counts as slower than all others, and p99 is that of \
         the writes of all runs together",
    ),
    (
        "stale reads",
        "the share of reads at another peer that miss an acknowledged write (t-visibility). \
         Eventual mode: at the acknowledgement, computed from when each write reached each peer. \
         Strong mode: linearizable reads of extra writes, outside the workload and its costs. \
         With --read-at or a ycsb workload: the load's own reads",
    ),
    (
        "older won",
        "of the overwrites (writes issued after another write to their key was acknowledged), \
         those that lost because the earlier write has the higher stamp; summed over runs",
    ),
    (
        "saturated",
        "in some run, writes were issued over 10 ms late (p99), or a thread ran or waited for a \
         core over 80 % of the time; or in most runs it waited half as long as it ran. The \
         times then reflect the measuring machine",
    ),
];

/// The definition of the theory columns, printed only if the table has them.
const DEFINITION_THEORY: &str = "theory: p50 and p99 of the rounds that this schedule needs (own \
     timer phases, partners in random permutations, from a seeded reference), times the interval, \
     with the latency of the links; in brackets where the p50 of nine in ten single runs lies, as \
     the phases of a run are fixed";

const VERSION: &str = env!("CARGO_PKG_VERSION");

const CONTRAST_NOTE: &str = "Fixed bounds of --fail-if skip the rows of rounds alone. To judge them too, name them with \
    --strategies.";

/// The results of a finished comparison.
#[derive(Debug, Clone)]
pub(crate) struct Report {
    /// The worst result of any run or `--fail-if` condition.
    verdict: Verdict,
    /// Every run, in the order in which they were made.
    runs: Vec<Run>,
    pub(in crate::lab) rows: Vec<Row>,
    /// Each `--fail-if` condition that was crossed, with the configuration that crossed it.
    crossed: Vec<Crossed>,
    /// The command that repeats the comparison.
    command: String,
    /// The name of the experiment that was asked for, such as `failover`.
    question: Option<String>,
    config: CompareConfig,
    /// For each of the `rows`, the baseline's, if it has one. The whole field is `None` without a baseline.
    baseline_rows: Option<Vec<Option<Row>>>,
    /// The `--fail-if` conditions that could not be evaluated, because samples or a value to compare were missing.
    inconclusive_conditions: Vec<String>,
    /// Whether every row has a match in the baseline, with enough samples on both sides. A contrast row need not have a
    /// match. It is true without a baseline.
    is_comparable_to_baseline: bool,
    pub(in crate::lab) notes: Vec<Note>,
}

impl Serialize for Report {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut report = serializer.serialize_struct("Report", 12)?;
        report.serialize_field("verdict", &self.verdict)?;
        report.serialize_field("runs", &self.runs)?;
        report.serialize_field("configurations", &self.rows)?;
        report.serialize_field("crossed", &self.crossed)?;
        report.serialize_field("seed", &self.config.seed)?;
        report.serialize_field("command", &self.command)?;
        report.serialize_field("version", VERSION)?;
        report.serialize_field("definitions", &definitions(&self.rows))?;
        report.serialize_field("notes", &self.notes)?;
        report.serialize_field("format_version", &FORMAT_VERSION)?;
        report.serialize_field("question", &self.question)?;
        report
            .serialize_field("note_kinds", &Vec::from_iter(self.notes.iter().map(|it| it.kind)))?;
        report.end()
    }
}

/// The overall result, which determines the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// All runs converged, and no condition was crossed.
    Ok,
    /// A run did not converge or was not linearizable as promised, or a condition was crossed.
    Failed,
    /// Nothing failed, but there are too few samples to evaluate a condition or to compare with the baseline.
    TooFewSamples,
}

impl Report {
    /// Summarizes the runs of a comparison, and checks them against the thresholds and the baseline.
    pub(crate) fn of(
        config: &CompareConfig,
        measurements: Measurements,
        thresholds: &[Threshold],
        baseline: Option<&Baseline>,
    ) -> Self {
        let Measurements { runs, mut notes, command, question, has_contrast } = measurements;
        let mut warnings = warnings::profile_notes(config, &runs);
        let rows = Row::group(&runs);
        let baseline_rows =
            baseline.map(|it| Vec::from_iter(rows.iter().map(|row| it.matching_row(row))));
        let pairs = pairs(&rows, baseline_rows.as_deref());
        warnings.extend(BTreeSet::from_iter(pairs.iter().flatten().flat_map(|pair| pair.notes())));
        let is_contrast = |row: &Row| has_contrast && !row.is_strong() && !row.eager;
        let (crossed, inconclusive_conditions) =
            check_thresholds(thresholds, &rows, &pairs, is_contrast);
        if rows.iter().any(is_contrast) && thresholds.iter().any(|it| !it.needs_baseline()) {
            warnings.push(CONTRAST_NOTE.to_owned());
        }
        notes.extend(warnings.into_iter().map(|it| NoteKind::Warning.note(it)));
        // Only a contrast row may be missing from the baseline.
        let is_comparable_to_baseline = pairs
            .iter()
            .zip(&rows)
            .all(|(pair, row)| pair.map_or(is_contrast(row), Pair::has_enough_samples));
        let worst = runs.iter().map(|run| run.verdict).max().unwrap_or_default();
        let threshold_verdict = if crossed.is_empty() { Verdict::Ok } else { Verdict::Threshold };
        Self {
            verdict: worst.max(threshold_verdict),
            runs,
            crossed,
            command,
            question,
            config: config.clone(),
            baseline_rows,
            inconclusive_conditions,
            is_comparable_to_baseline,
            rows,
            notes,
        }
    }

    /// Returns the overall result. A failure takes precedence over a lack of samples.
    pub(crate) fn outcome(&self) -> Outcome {
        match self.verdict {
            Verdict::Ok
                if self.is_comparable_to_baseline && self.inconclusive_conditions.is_empty() =>
            {
                Outcome::Ok
            }
            Verdict::Ok => Outcome::TooFewSamples,
            _ => Outcome::Failed,
        }
    }

    /// Formats the full report, with or without the definitions of its terms. `columns` is the terminal's width, or
    /// `None` for a file.
    pub(crate) fn wide_text(&self, columns: Option<usize>, has_definitions: bool) -> String {
        let mut text = format!("{}\n\n", results_table(&self.rows, self.config.runs > 1, columns));
        if let Some(tables) = layouts::tables(&self.rows, text_columns(columns)) {
            text += &(tables + &wrapped(layouts::LEGEND, "", text_columns(columns)) + "\n");
        }
        self.write_question_tables(&mut text, columns);
        self.write_baseline(&mut text, columns);
        self.write_failures(&mut text);
        self.write_notes(&mut text, has_definitions, text_columns(columns));
        text
    }

    /// Formats the short form of the report, for a terminal that is `columns` wide.
    pub(crate) fn brief_text(&self, columns: usize) -> String {
        let (mut baseline, mut failures) = (String::new(), String::new());
        self.write_baseline(&mut baseline, Some(columns.min(TEXT_COLUMNS)));
        self.write_failures(&mut failures);
        let hint = "--wide and --html FILE show";
        let mut text = brief::text(
            &self.rows,
            self.question.as_deref(),
            &self.notes,
            &baseline,
            hint,
            columns,
        );
        text.extend(failures.lines().map(|line| wrapped(line, "  ", columns.min(TEXT_COLUMNS))));
        text
    }

    /// Formats the report as JSON, ending with a line break.
    pub(crate) fn json(&self) -> String {
        let json = serde_json::to_string_pretty(self).expect("numbers and strings only");
        json + "\n"
    }

    /// Writes a header and one line per run. A time is empty if its event did not happen before the deadline.
    ///
    /// # Errors
    /// When `to` cannot be written.
    pub(crate) fn write_csv(&self, to: impl io::Write) -> io::Result<()> {
        crate::lab::output::csv::write(&self.runs, to)
    }

    /// Returns the conclusion in prose, with the tables (`views`) that support it.
    fn findings(&self) -> Findings<'_> {
        Findings::of(&self.rows, self.question.as_deref())
    }

    /// Writes the tables that belong to particular questions (named experiments), except those whose columns the
    /// general tables show already.
    fn write_question_tables(&self, text: &mut String, columns: Option<usize>) {
        for view in self.findings().views.iter().filter(|it| !it.is_in_general_tables()) {
            let metrics = view.metrics();
            let titles: Vec<_> =
                [""].into_iter().chain(metrics.iter().map(|it| it.title)).collect();
            let line = |row: &&Row| {
                [view.row_label(row)]
                    .into_iter()
                    .chain(metrics.iter().map(|metric| metric.table_cell(row)))
                    .collect()
            };
            let lines: Vec<_> = view.rows.iter().map(line).collect();
            let table = table::fitted(&titles, &lines, 1, columns);
            let note = wrapped(&view.note(), "", text_columns(columns));
            let _ = writeln!(text, "{}\n{table}\n{note}", view.title());
        }
    }

    /// Writes the table of ratios to the baseline, if there is one.
    fn write_baseline(&self, text: &mut String, columns: Option<usize>) {
        if self.baseline_rows.is_none() {
            return;
        }
        let mut titles = vec![
            "profile",
            "nodes",
            "strategy",
            "mode",
            "ack to all p50",
            "p99",
            "ack p50",
            "msgs",
            "bytes",
        ];
        let mut lines = Vec::new();
        let has_joiners = self.rows.iter().any(|row| row.conditions.joiner.is_some());
        let extra_metrics = [
            ("issue to all p50", TIME_TO_ALL),
            ("catch-up time", CATCH_UP_TIME),
            ("catch-up bytes", CATCH_UP_BYTES),
        ];
        // The catch-up columns apply only if a node joins or returns.
        let extra_metrics = &extra_metrics[..if has_joiners { 3 } else { 1 }];
        titles.extend(extra_metrics.iter().map(|(title, _)| *title));
        for (pair, row) in
            pairs(&self.rows, self.baseline_rows.as_deref()).into_iter().zip(&self.rows)
        {
            let mut cells = vec![
                printable(&row.profile),
                row.nodes.to_string(),
                row.conditions
                    .external_system()
                    .map_or(row.gossip_method().to_string(), |_| "-".to_owned()),
                if row.has_default_conditions() {
                    row.mode_name() + &row.clock_suffix() + &row.layout_suffix()
                } else {
                    row.variant_label()
                },
            ];
            match pair {
                Some(pair) if !pair.is_complete() => cells.push("incomplete".to_owned()),
                Some(pair) => cells.extend([
                    pair.cell(|row| row.converge_ms.p50),
                    pair.cell(|row| row.converge_ms.p99),
                    pair.cell(|row| row.ack_ms.p50),
                    pair.cell(|row| row.messages_per_write),
                    pair.cell(|row| row.bytes_per_write),
                ]),
                None => cells.push("not in the baseline".to_owned()),
            }
            cells.extend(
                extra_metrics.iter().filter_map(|(_, metric)| Some(pair?.cell(metric.spread_of))),
            );
            lines.push(cells);
        }
        let title = format!(
            "Against the baseline, ratios of medians now to then (! where at least {RUNS_CLEAR} \
             runs on both sides do not touch):"
        );
        *text += &wrapped(&title, "", columns.unwrap_or(usize::MAX));
        let _ = writeln!(text, "{}\n", table::fitted(&titles, &lines, 4, columns));
        for pair in pairs(&self.rows, self.baseline_rows.as_deref()).into_iter().flatten() {
            let reason = pair.reason(["the baseline", "this run"]);
            text.extend(reason.map(|it| wrapped(&it, "", text_columns(columns)) + "\n"));
        }
    }

    /// Writes a line for each failed row, each crossed condition, and each check that had too few samples.
    fn write_failures(&self, text: &mut String) {
        let pairs = pairs(&self.rows, self.baseline_rows.as_deref());
        for pair in pairs.iter().flatten().filter(|pair| !pair.has_enough_samples()) {
            let _ = writeln!(
                text,
                "too few samples for a verdict: {}: {} writes now and {} then, of {SAMPLES_MIN} \
                 that p99 takes",
                pair.now.base_name(),
                pair.now.samples,
                pair.before.samples
            );
        }
        for row in self.rows.iter().filter(|row| row.verdict != Verdict::Ok) {
            if row.verdict == Verdict::NotLinearizable {
                let _ = writeln!(text, "{}: {}", row.verdict.word(), row.name());
                continue;
            }
            let _ = writeln!(
                text,
                "{}: {}: {} lost, {} diverged, {} unfinished of {} writes",
                row.verdict.word(),
                row.name(),
                row.sum_over_runs(|it| it.lost),
                row.sum_over_runs(|it| it.diverged),
                row.sum_over_runs(|it| it.unfinished),
                row.sum_over_runs(|it| it.writes)
            );
        }
        for Crossed { condition, configuration } in &self.crossed {
            let _ = writeln!(text, "failed: {condition}: {configuration}");
        }
        for inconclusive in &self.inconclusive_conditions {
            let _ = writeln!(text, "too few samples for a verdict: {inconclusive}");
        }
    }

    /// Writes the text below the tables: the method, the definitions, the caveats, the result and the command.
    fn write_notes(&self, text: &mut String, has_definitions: bool, columns: usize) {
        let config = &self.config;
        let method_from_config = format!(
            "Times in ms{}. n = {} writes in each run, {} per second over all nodes, open-loop, \
             to {} keys, values of {} bytes; rounds every {} ms{}; unfinished after {} s. {}{}",
            if config.runs > 1 {
                format!(", medians over {} runs (their range beside them)", config.runs)
            } else {
                " of a single run (--runs shows the spread)".to_owned()
            },
            config.writes,
            config.rates[0],
            config.keys,
            config.value_bytes,
            short(self.rows.first().map_or(0.0, |row| row.interval_ms)),
            if config.simulate { ", in virtual time" } else { ", real QUIC links" },
            config.deadline.as_secs_f64(),
            method::durability_sentence(&self.rows),
            method::batching_note(&self.rows),
        );
        // The text above comes from `config`. It is accurate only if no row has parameters beyond those in `config`,
        // and every row has all its runs. Otherwise describe the method from the rows.
        let config_describes_rows = self
            .rows
            .iter()
            .all(|row| row.has_default_conditions() && row.runs.len() == config.runs);
        let method_from_rows = method::description(&self.rows).filter(|_| !config_describes_rows);
        let method = method_from_rows.map_or(method_from_config, |it| format!("Times in ms. {it}"));
        *text += &wrapped(&method, "", columns);
        for (term, meaning) in definitions(&self.rows).iter().filter(|_| has_definitions) {
            *text += &wrapped(&format!("  {term}: {meaning}."), "    ", columns);
        }
        if has_definitions && self.rows.iter().any(|row| row.theory_ms.is_some()) {
            *text += &wrapped(&format!("  {DEFINITION_THEORY}."), "    ", columns);
        }
        let Findings { text: answer, remarks, subject, .. } = self.findings();
        let conclusion = brief::history_paragraphs(&self.rows, &subject, columns)
            + &brief::result_paragraph(&answer, columns)
            + &brief::notes(remarks, columns);
        let notes = self.notes.iter().cloned().chain(all_caveats(&self.rows)).map(|it| it.text);
        let notes = brief::notes(notes.chain(method::clock_error_note(&self.rows)), columns);
        let _ = writeln!(text, "{notes}\n{conclusion}");
        let _ = writeln!(text, "Seed {}, version {}. Repeat with:", self.config.seed, VERSION);
        let _ = writeln!(text, "  {}", self.command);
    }
}

/// Formats the wide table, with one line per row. Newer columns go last, because scripts select columns by position.
fn results_table(rows: &[Row], has_several_runs: bool, columns: Option<usize>) -> String {
    let any = |has: fn(&Row) -> bool| rows.iter().any(has);
    let has_modes = any(|row| row.mode_name() != "eventual");
    let (mut titles, mut lines) = (Vec::new(), vec![Vec::new(); rows.len()]);
    // Adds a column if it is shown. A row without a value gets a dash.
    let mut add = |is_shown: bool, title: &'static str, cell: &dyn Fn(&Row) -> Option<String>| {
        titles.extend(is_shown.then_some(title));
        for (line, row) in lines.iter_mut().zip(rows).filter(|_| is_shown) {
            line.push(cell(row).unwrap_or("-".to_owned()));
        }
    };
    let median = |spread: Spread| spread.median.map(short);
    let is_quorumor = |row: &Row| row.conditions.external_system().is_none();
    add(true, "profile", &|row| Some(printable(&row.profile)));
    add(true, "nodes", &|row| Some(row.nodes.to_string()));
    add(true, "strategy", &|row| is_quorumor(row).then(|| row.gossip_method().to_string()));
    add(has_modes, "mode", &|row| Some(row.mode_name()));
    add(true, "verdict", &|row| Some(row.verdict.word().to_owned()));
    add(true, "issue to all p50", &|row| median(row.issue_to_all_ms.p50));
    add(true, "p90", &|row| median(row.issue_to_all_ms.p90));
    add(true, "p99", &|row| median(row.issue_to_all_ms.p99));
    add(true, "max", &|row| median(row.issue_to_all_ms.max.worst()));
    add(true, "ack p50", &|row| median(row.ack_ms.p50));
    add(true, "ack p99", &|row| median(row.ack_ms.p99));
    add(true, "acked/s", &|row| median(pooled(&row.runs, |it| Some(it.acked_per_second))));
    add(true, "available", &|row| Some(row.served_cell()));
    add(true, "gap", &|row| median(row.gap_ms.worst()));
    add(true, "msgs/write", &|row| median(row.pooled_messages()));
    add(true, "bytes/write", &|row| median(row.pooled_bytes()));
    add(true, "conflicts", &|row| Some(row.conflicts.to_string()));
    add(has_several_runs, "p50 of runs", &|row| Some(format_range(row.issue_to_all_ms.p50)));
    add(has_several_runs, "p99 of runs", &|row| Some(format_range(row.issue_to_all_ms.p99)));
    let has_theory = any(|row| row.theory_ms.is_some());
    add(has_theory, "theory p50", &|row| {
        let theory = row.theory_ms?;
        let [p50, low, high] = [theory.p50, theory.run_p50_low, theory.run_p50_high].map(short);
        Some(format!("{p50} [{low}..{high}]"))
    });
    add(has_theory, "p99", &|row| Some(short(row.theory_ms?.p99)));
    add(true, "ack to all p50", &|row| median(row.converge_ms.p50));
    add(true, "p99", &|row| median(row.converge_ms.p99));
    add(true, "stale %", &|row| Some(row.stale_reads_cell()));
    add(true, "clock", &|row| is_quorumor(row).then(|| row.clock.to_string()));
    add(true, "older won", &|row| Some(row.older_won_cell()));
    add(true, "saturated", &|it| Some(if it.saturated { "yes" } else { "no" }.into()));
    add(any(|row| row.shape().is_some()), "layout", &|row| Parameter::Layout.value(row));
    let has_topologies = any(|row| row.shows_topology);
    add(has_topologies, "topology", &|row| Some(row.conditions.topology.to_string()));
    for axis in rows.iter().take(1).flat_map(|row| &row.swept_axes) {
        add(true, axis.titles().table_column, &|row| row.swept_value(*axis).map(plain));
    }
    let joiner = |row: &Row| Some(row.conditions.joiner?.to_string().replace(" node", ""));
    add(any(|row| row.conditions.joiner.is_some()), "joiner", &joiner);
    let faults = |row: &Row| Some(row.conditions.faults.as_ref()?.replace(' ', ","));
    add(any(|row| row.conditions.faults.is_some()), "faults", &faults);
    add(any(|row| row.measures.voters.is_some()), "voters down", &|row| {
        Some(format!("{}/{}", row.measures.voters_down?, row.measures.voters?))
    });
    for (title, it) in [("workload", Parameter::Workload), ("read at", Parameter::ReadAt)] {
        add(rows.iter().any(|row| it.value(row).is_some()), title, &|row| it.value(row));
    }
    table::fitted(&titles, &lines, if has_modes { 5 } else { 4 }, columns)
}

impl Comparison {
    /// Converts a report that has just finished to the form in which saved reports are loaded, which the HTML page
    /// needs.
    pub(crate) fn of(report: &Report) -> Self {
        let failures = report.crossed.iter().map(Crossed::note);
        Self {
            name: String::new(),
            question: report.question.clone(),
            rows: report.rows.clone(),
            notes: report.notes.iter().cloned().chain(failures).collect(),
            command: report.command.clone(),
            version: VERSION.to_owned(),
        }
    }
}

/// The definitions that apply to `rows`.
pub(in crate::lab) fn definitions<'a>(
    rows: impl IntoIterator<Item = &'a Row>,
) -> Vec<(&'static str, &'static str)> {
    let has_layouts = rows.into_iter().any(|row| row.shape().is_some());
    [DEFINITIONS, if has_layouts { layouts::DEFINITIONS } else { &[] }].concat()
}

/// Pairs each row with the baseline's, if that has one. The list is empty without a baseline.
fn pairs<'a>(rows: &'a [Row], baseline_rows: Option<&'a [Option<Row>]>) -> Vec<Option<Pair<'a>>> {
    let both = rows.iter().zip(baseline_rows.unwrap_or_default());
    both.map(|(now, before)| Some(Pair { now, before: before.as_ref()? })).collect()
}

/// Evaluates each threshold on the rows that it applies to. Returns the conditions that were crossed, and those that
/// could not be evaluated. A contrast row is checked only against a bound that is relative to the baseline, and only if
/// the baseline has that row.
fn check_thresholds(
    thresholds: &[Threshold],
    rows: &[Row],
    pairs: &[Option<Pair<'_>>],
    is_contrast: impl Fn(&Row) -> bool,
) -> (Vec<Crossed>, Vec<String>) {
    let (mut crossed, mut inconclusive) = (Vec::new(), Vec::new());
    for threshold in thresholds {
        for (index, row) in threshold.rows_to_check(rows) {
            let pair = pairs.get(index).copied().flatten();
            if is_contrast(row) && !(threshold.needs_baseline() && pair.is_some()) {
                continue;
            }
            let has_enough_samples =
                !threshold.needs_baseline() || pair.is_some_and(Pair::has_enough_samples);
            match threshold.check(row, pair.map(|it| it.before)) {
                Finding::Crossed if has_enough_samples => crossed
                    .push(Crossed { condition: threshold.to_string(), configuration: row.name() }),
                // `Kept` means that the condition is false, so the row passes.
                Finding::Kept if has_enough_samples => {}
                _ => inconclusive.push(format!("{threshold}: {}", row.name())),
            }
        }
    }
    (crossed, inconclusive)
}

/// The width of prose, which is about that of the table.
pub(super) const TEXT_COLUMNS: usize = 100;

/// Returns the width of prose, given the terminal's width, or `None` for a file.
fn text_columns(terminal: Option<usize>) -> usize {
    terminal.map_or(TEXT_COLUMNS, |columns| columns.min(TEXT_COLUMNS))
}

/// Adds a paragraph, broken between words. Its first line begins with `head`, the others with
/// `indent`.
pub(in crate::lab) fn write_wrapped(text: &mut String, head: &str, paragraph: &str, indent: &str) {
    *text += &wrapped(&format!("{head}{paragraph}"), indent, TEXT_COLUMNS);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::plan::config::tests::small_config;
    use crate::lab::results::linearizability::tests::stale_read;
    use crate::lab::results::run::tests::sample_run;

    fn report(runs: Vec<Run>, fail_if: &str, baseline: Option<Baseline>) -> Report {
        let thresholds =
            Vec::from_iter(fail_if.split_terminator(',').map(|it| it.parse().unwrap()));
        let (config, command) = (small_config(), small_config().command_line(|_| true));
        let measurements = Measurements { runs, command, ..Measurements::default() };
        Report::of(&config, measurements, &thresholds, baseline.as_ref())
    }

    /// No table is wider than the terminal, however many configurations there are.
    #[test]
    fn a_table_fits_the_terminal() {
        let runs = (2..9).map(|nodes| Run { nodes, ..sample_run(0, 1) }).collect();
        let report = report(runs, "", None);
        for columns in [80, 120, 300] {
            let text = report.wide_text(Some(columns), true);
            let table = text.lines().take_while(|line| !line.starts_with("Times"));
            let table = table.filter(|line| line.contains("  "));
            assert!(table.clone().all(|line| line.chars().count() <= columns), "{text}");
            assert!(table.clone().count() > 7, "{text}");
        }
    }

    /// The short report fits 100 columns, keeps strategies apart, marks the saturated row and ends with
    /// the result.
    #[test]
    fn the_brief_report_fits_and_marks_saturation() {
        let mut runs = vec![sample_run(0, 1), sample_run(0, 1_000)];
        runs[1].strategy = "push".parse().unwrap();
        runs[1].busy_percent = Some(97.0);
        let measurements = Measurements { runs, ..Measurements::default() };
        let text = Report::of(&small_config(), measurements, &[], None).brief_text(200);
        let lines: Vec<_> = text.lines().collect();
        assert!(lines.iter().all(|line| line.len() <= 100), "{text}");
        let names = Vec::from_iter(lines.iter().filter(|it| it.starts_with("  eventual")));
        assert!(names[0].contains("push-pull") && names[1].contains("push "), "{text}");
        assert!(text.contains("push: machine saturated: busiest thread at 97 %"), "{text}");
        assert!(
            text.rsplit("\n\n").next().unwrap().starts_with(
                "Result: the time to reach all nodes was 1000 times as high with eager+push as"
            ),
            "{text}"
        );
    }

    #[test]
    fn saturated_rows_share_one_note() {
        let run = |(nodes, busy)| {
            let mut run = Run { nodes, ..sample_run(0, 1) };
            run.busy_percent = Some(busy);
            run
        };
        let runs = [(3, 85.0), (4, 97.0), (5, 10.0)].map(run).into();
        let report = Report::of(
            &small_config(),
            Measurements { runs, ..Measurements::default() },
            &[],
            None,
        );
        let text = report.brief_text(100).replace("\n  ", " ");
        assert_eq!(text.matches("machine saturated").count(), 1, "{text}");
        assert!(
            text.contains("4 nodes: machine saturated: in the busiest row, busiest thread at 97 %"),
            "{text}"
        );
    }

    /// Numbers keep three significant digits at every size.
    #[test]
    fn numbers_have_three_significant_digits() {
        let found = [0.0, 0.0204, 0.9996, 9.994, 9.996, 99.94, 99.96, 1234.5].map(short);
        assert_eq!(found, ["0.000", "0.020", "1.00", "9.99", "10.0", "99.9", "100", "1234"]);
    }

    /// Output that is not for a terminal has plain columns, followed by the definitions, sample size, spread, seed and
    /// command.
    #[test]
    fn file_output_is_plain_ascii_and_includes_the_method() {
        let text = report(vec![sample_run(0, 1), sample_run(1, 3)], "", None).wide_text(None, true);
        let rows: Vec<Vec<&str>> =
            text.lines().take(2).map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(&rows[0][..4], ["profile", "nodes", "strategy", "verdict"]);
        let wanted = "lan 3 eager+push-pull ok 200 360 588 600 0.020 0.020 100 75.0 7.00 4.00 300 3 \
                      100..300 198..594 200 396 - lamport - no";
        assert_eq!(rows[1].join(" "), wanted);
        let unbroken = text.replace("\n    ", " ").replace('\n', " ");
        for part in ["to all: ", "n = 200 writes", "medians over 2 runs", "Seed 42", "--seed 42"] {
            assert!(unbroken.contains(part), "{part:?} is missing in:\n{text}");
        }
        assert!(!text.contains("note:"), "{text}");
        let plain = |c: char| c.is_ascii_graphic() || c == ' ' || c == '\n';
        assert!(text.chars().all(plain), "{text}");
    }

    /// Paragraphs break between words at 100 columns, and continuation lines are indented.
    #[test]
    fn paragraphs_are_wrapped() {
        let mut text = String::new();
        write_wrapped(&mut text, "  ", &format!("head {}", "word ".repeat(40)), "    ");
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 3);
        assert!(lines[0].starts_with("  head word") && lines[1].starts_with("    word"));
        assert!(lines.iter().all(|line| line.len() <= TEXT_COLUMNS && !line.ends_with(' ')));
        assert_eq!(text.split_whitespace().count(), 41);
    }

    /// Without eager push, the table shows the theoretical times in milliseconds. For two nodes with push rounds, the
    /// median is half an interval.
    #[test]
    fn theory_columns_appear_without_eager_push() {
        let mut run =
            Run { nodes: 2, eager: false, strategy: "push".parse().unwrap(), ..sample_run(0, 1) };
        run.measures.latency_ms = Some(0.0);
        run.rounds_expected = run.epidemic_model().map(|model| model.expected_rounds(42));
        let report = report(vec![run], "", None);
        let expected = report.rows[0].theory_ms.unwrap();
        assert!((expected.p50 - 50.0).abs() < 1.0, "{expected:?}");
        let text = report.wide_text(None, true);
        assert!(text.contains("theory p50") && text.contains("own timer phases"), "{text}");
    }

    /// A crossed condition fails the comparison, and both the text and the JSON report it.
    #[test]
    fn crossed_conditions_fail() {
        let report = report(vec![sample_run(0, 1)], "p50>99ms,lost>0", None);
        assert_eq!((report.outcome(), report.verdict), (Outcome::Failed, Verdict::Threshold));
        let line = "failed: p50>99ms: eventual eager+push-pull, lan, 3 nodes";
        assert!(report.wide_text(None, true).contains(line), "{}", report.wide_text(None, true));
        let json: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
        assert_eq!(json["verdict"], "threshold");
        assert_eq!(json["crossed"][0]["condition"], "p50>99ms");
        assert_eq!(json["crossed"].as_array().unwrap().len(), 1);
    }

    /// Unfinished writes fail the comparison without any condition, and show as a dash.
    #[test]
    fn unfinished_writes_fail_the_comparison() {
        let mut run = Run { verdict: Verdict::Unfinished, unfinished: 3, ..sample_run(0, 1) };
        run.issue_to_all_ms.times.max = None;
        let report = report(vec![run], "", None);
        assert_eq!((report.outcome(), report.verdict), (Outcome::Failed, Verdict::Unfinished));
        let text = report.wide_text(None, true);
        assert!(text.contains("unfinished: eventual eager+push-pull, lan, 3 nodes"), "{text}");
        assert!(text.lines().nth(1).unwrap().contains(" - "), "{text}");
    }

    /// A violation fails the comparison only if the reads were linearizable ones.
    #[test]
    fn a_broken_promise_of_linearizability_fails_the_comparison() {
        for (is_promised, outcome) in [(true, Outcome::Failed), (false, Outcome::Ok)] {
            let (mut run, mut check) = (sample_run(0, 1), stale_read([0, 0]));
            check.is_promised = is_promised;
            run.record_linearizability(check);
            let json = serde_json::to_string(&run).unwrap();
            assert_eq!(serde_json::from_str::<Run>(&json).unwrap(), run);
            let report = report(vec![run], "", None);
            assert_eq!(report.outcome(), outcome);
            for text in [report.brief_text(80), report.wide_text(None, false)] {
                let text = text.replace('\n', " ");
                assert!(text.contains("at bob returned the older value 0"), "{text}");
                assert_eq!(text.contains("a fault of Quorumor"), is_promised, "{text}");
                assert_eq!(text.contains("not-linearizable: eventual"), is_promised, "{text}");
            }
        }
    }

    /// A baseline yields ratios. With too few samples, or a configuration that the baseline lacks, the result is
    /// inconclusive.
    #[test]
    fn a_baseline_needs_samples() {
        let fine = report(
            vec![sample_run(0, 2)],
            "p50>3x",
            Some(Baseline { runs: vec![sample_run(0, 1)] }),
        );
        assert_eq!(fine.outcome(), Outcome::Ok);
        assert!(fine.wide_text(None, true).contains("2.00"), "{}", fine.wide_text(None, true));

        let few = Baseline { runs: vec![Run { acked: 50, ..sample_run(0, 1) }] };
        let few = report(vec![sample_run(0, 2)], "p50>1x", Some(few));
        assert_eq!(few.outcome(), Outcome::TooFewSamples);
        assert!(
            few.wide_text(None, true).contains("too few samples for a verdict"),
            "{}",
            few.wide_text(None, true)
        );

        let other = Baseline { runs: vec![Run { nodes: 9, ..sample_run(0, 1) }] };
        let other = report(vec![sample_run(0, 2)], "", Some(other));
        assert_eq!(other.outcome(), Outcome::TooFewSamples);
        assert!(
            other.wide_text(None, true).contains("not in the baseline"),
            "{}",
            other.wide_text(None, true)
        );
    }

    /// The runs of a JSON report can be read back for use as a baseline.
    #[test]
    fn runs_round_trip_through_json() {
        let runs = vec![sample_run(0, 1), sample_run(1, 2)];
        let json = report(runs.clone(), "", None).json();
        let mut stored: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!(serde_json::from_value::<Vec<Run>>(stored["runs"].take()).unwrap(), runs);
        assert!(
            json.trim_start().starts_with("{\n  \"verdict\": \"ok\",\n  \"runs\": ["),
            "{json}"
        );
    }

    /// CSV has a name for every value, and is empty where a time was not reached.
    #[test]
    fn csv_has_a_line_per_run() {
        let mut run = sample_run(0, 1);
        run.converge_ms.max = None;
        let mut written = Vec::new();
        report(vec![run, sample_run(1, 2)], "", None).write_csv(&mut written).unwrap();
        let mut csv = csv::Reader::from_reader(written.as_slice());
        let names = csv.headers().unwrap().clone();
        let rows: Vec<csv::StringRecord> = csv.records().map(Result::unwrap).collect();
        let value = |row: usize, name: &str| {
            rows[row].get(names.iter().position(|found| found == name).unwrap()).unwrap().to_owned()
        };
        assert_eq!(rows.len(), 2);
        assert_eq!(value(0, "converge_ms.max"), "");
        assert_eq!(value(1, "converge_ms.max"), "400");
        assert_eq!((value(1, "run"), value(1, "verdict")), ("1".to_owned(), "ok".to_owned()));
        assert_eq!(value(0, "ack_ms.p50"), "0.02");
    }
}
