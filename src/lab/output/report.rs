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

use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize};

use crate::lab::format::{plain, short, wrapped};
use crate::lab::output::{brief, layouts};
use crate::lab::plan::config::CompareConfig;
use crate::lab::plan::point::Conditions;
use crate::lab::questions::choice::Findings;
use crate::lab::results::finished::{Detail, Measurements, Run};
use crate::lab::results::note::{Note, NoteKind};
use crate::lab::results::record::ReachedBy;
use crate::lab::results::result::{RunResult, Summarised, Verdict};
use crate::lab::results::statistics::Spread;
use crate::lab::summary::baseline::{Baseline, Match, RUNS_CLEAR, SAMPLES_MIN};
use crate::lab::summary::criteria::{CATCH_UP_BYTES, CATCH_UP_TIME, TIME_TO_ALL, format_range};
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::ratios::{Pair, format_change};
use crate::lab::summary::row::{Row, Totals, all_caveats, pooled};
use crate::lab::summary::saved::{Comparison, USUAL_VERSION, failure_note};
use crate::lab::summary::threshold::{Finding, Threshold};
use crate::lab::summary::{method, warnings};
use crate::lab::table;
use crate::protocol::profile::topology::Topology;
use crate::text::printable;

/// The definitions of the report's terms, which `--wide` prints and every JSON report includes.
pub const DEFINITIONS: &[(&str, &str)] = &[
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
        "lost: an acknowledged write is nowhere; diverged: nodes with the same writes differ; \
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

const CONTRAST_NOTE: &str = "Fixed bounds of --fail-if skip the rows of rounds alone. To judge them too, name them with \
    --strategies.";

/// The results of a finished comparison.
#[derive(Debug, Clone)]
pub struct Report {
    /// The worst result of any run or `--fail-if` condition.
    pub verdict: Verdict,
    /// Every run.
    pub runs: Vec<RunResult>,
    /// The summary of each configuration over its runs.
    pub configurations: Vec<Summarised>,
    /// Each `--fail-if` condition that was crossed, with the configuration that crossed it.
    pub crossed: Vec<Crossed>,
    /// The seed of the first run. The other runs' seeds are derived from it.
    pub seed: u64,
    /// The command that repeats the comparison.
    pub command: String,
    /// The program's version.
    pub version: &'static str,
    /// The report's terms with their definitions.
    pub definitions: Vec<(&'static str, &'static str)>,
    /// The name of the experiment that was asked for, such as `failover`.
    question: Option<String>,
    config: CompareConfig,
    /// For each of the `rows`, its summary (`now`) together with the baseline's (`before`), or `None` if the baseline
    /// lacks the row. The whole field is `None` without a baseline.
    baseline_matches: Option<Vec<Option<Match>>>,
    /// Like `baseline_matches`, with the whole rows instead of their summaries.
    baseline_pairs: Vec<Option<Pair>>,
    /// The `--fail-if` conditions that could not be evaluated, because samples or a value to compare were missing.
    inconclusive_conditions: Vec<String>,
    /// Whether every row has a match in the baseline, with enough samples on both sides. A contrast row need not have a
    /// match. It is true without a baseline.
    is_comparable_to_baseline: bool,
    /// For each of the `runs`, the fields that report formats after version 1 have added. `RunResult` has those of
    /// version 1.
    details: Vec<Detail>,
    /// For each of the `configurations`, its runs and all figures derived from them.
    pub(in crate::lab) rows: Vec<Row>,
    pub(in crate::lab) notes: Vec<Note>,
}

/// A JSON object with the fields of report format 1, followed by those that later formats add.
#[derive(Serialize)]
struct WithLaterFields<'a, Base, More> {
    #[serde(flatten)]
    base: &'a Base,
    #[serde(flatten)]
    more: Option<&'a More>,
}

impl Serialize for Report {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let runs = self.runs.iter().enumerate();
        let runs: Vec<_> = runs
            .map(|(index, base)| WithLaterFields { base, more: self.details.get(index) })
            .collect();
        let totals = |index: usize| self.rows.get(index).map(|row| &row.totals);
        let rows = self.configurations.iter().enumerate();
        let rows: Vec<WithLaterFields<'_, _, Totals>> =
            rows.map(|(index, base)| WithLaterFields { base, more: totals(index) }).collect();
        let mut report = serializer.serialize_struct("Report", 12)?;
        report.serialize_field("verdict", &self.verdict)?;
        report.serialize_field("runs", &runs)?;
        report.serialize_field("configurations", &rows)?;
        report.serialize_field("crossed", &self.crossed)?;
        report.serialize_field("seed", &self.seed)?;
        report.serialize_field("command", &self.command)?;
        report.serialize_field("version", self.version)?;
        report.serialize_field("definitions", &self.definitions)?;
        report.serialize_field("notes", &self.notes)?;
        report.serialize_field("format_version", &self.format_version())?;
        report.serialize_field("question", &self.question)?;
        report
            .serialize_field("note_kinds", &Vec::from_iter(self.notes.iter().map(|it| it.kind)))?;
        report.end()
    }
}

/// A `--fail-if` condition that was true, and so made the comparison fail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Crossed {
    /// The condition, as it was written.
    pub condition: String,
    /// A human-readable name of the configuration.
    pub configuration: String,
}

/// The overall result, which determines the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// All runs converged, and no condition was crossed.
    Ok,
    /// A run did not converge, or a condition was crossed.
    Failed,
    /// Nothing failed, but there are too few samples to evaluate a condition or to compare with the baseline.
    TooFewSamples,
}

impl Report {
    /// Summarizes the runs of a comparison, and checks them against the thresholds and the baseline.
    pub fn new(
        config: &CompareConfig,
        runs: Vec<RunResult>,
        thresholds: &[Threshold],
        baseline: Option<&Baseline>,
    ) -> Self {
        let runs = runs.into_iter().map(Run::from).collect();
        Self::of(config, Measurements { runs, ..Measurements::default() }, thresholds, baseline)
    }

    /// Like [`Report::new`], with the details of each run.
    pub(crate) fn of(
        config: &CompareConfig,
        measurements: Measurements,
        thresholds: &[Threshold],
        baseline: Option<&Baseline>,
    ) -> Self {
        let Measurements { runs, mut notes, command, question, has_contrast } = measurements;
        let mut warnings = warnings::profile_notes(config, &runs);
        let rows = Row::group(&runs);
        let (runs, details): (Vec<_>, _) =
            runs.into_iter().map(|run| (run.result, run.detail)).unzip();
        let configurations = rows.iter().map(|row| row.summary.clone()).collect();
        let pair_with_baseline = |row: &Row| {
            let baseline_rows =
                Row::group(&baseline?.matching_runs(&row.runs[0].result, &row.runs[0].detail));
            Some(Pair::new(row, baseline_rows.first()?))
        };
        let baseline_pairs: Vec<_> = rows.iter().map(pair_with_baseline).collect();
        warnings.extend(BTreeSet::from_iter(baseline_pairs.iter().flatten().flat_map(Pair::notes)));
        let to_match = |pair: &Pair| Match {
            now: pair.now.summary.clone(),
            before: pair.before.summary.clone(),
        };
        let matches: Option<Vec<_>> =
            baseline.map(|_| baseline_pairs.iter().map(|it| it.as_ref().map(to_match)).collect());
        let is_contrast = |row: &Row| has_contrast && !row.is_strong() && !row.summary.eager;
        let (crossed, inconclusive_conditions) =
            check_thresholds(thresholds, &rows, matches.as_deref(), is_contrast);
        if rows.iter().any(is_contrast) && thresholds.iter().any(|it| !it.needs_baseline()) {
            warnings.push(CONTRAST_NOTE.to_owned());
        }
        notes.extend(warnings.into_iter().map(|it| NoteKind::Warning.note(it)));
        let has_enough_samples = |(matched, row): (&Option<Match>, &Row)| {
            // `Match::enough` asks for enough samples on both sides. Only a contrast row may be missing from the
            // baseline.
            matched.as_ref().map_or(is_contrast(row), Match::enough)
        };
        let is_comparable_to_baseline = matches.iter().flatten().zip(&rows).all(has_enough_samples);
        let worst = runs.iter().map(|run| run.verdict).max().unwrap_or_default();
        let threshold_verdict = if crossed.is_empty() { Verdict::Ok } else { Verdict::Threshold };
        Self {
            verdict: worst.max(threshold_verdict),
            runs,
            configurations,
            crossed,
            seed: config.seed,
            command: command.unwrap_or_else(|| config.command_line()),
            version: env!("CARGO_PKG_VERSION"),
            definitions: definitions(&rows),
            question,
            config: config.clone(),
            baseline_matches: matches,
            baseline_pairs,
            inconclusive_conditions,
            is_comparable_to_baseline,
            details,
            rows,
            notes,
        }
    }

    /// Returns the overall result. A failure takes precedence over a lack of samples.
    pub fn outcome(&self) -> Outcome {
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

    /// Formats the report as text, ending with a line break. `columns` is the terminal's width, or `None` for a file.
    pub fn text(&self, columns: Option<usize>) -> String {
        self.wide_text(columns, true)
    }

    /// Formats the full report, as `Report::text` does, with or without the definitions of its terms.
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

    /// Formats the short form of [`Report::text`], for a terminal that is `columns` wide.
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
    pub fn json(&self) -> String {
        let json = serde_json::to_string_pretty(self).expect("numbers and strings only");
        json + "\n"
    }

    /// Parses the runs from the output of [`Report::json`], of this or another version.
    ///
    /// # Errors
    /// When the text is not JSON, or has no runs with the stable fields.
    pub fn runs_from_json(text: &str) -> Result<Vec<RunResult>, serde_json::Error> {
        #[derive(Deserialize)]
        struct Runs {
            runs: Vec<RunResult>,
        }
        serde_json::from_str(text).map(|Runs { runs }| runs)
    }

    /// Writes a header and one line per run. A time is empty if its event did not happen before the deadline.
    ///
    /// # Errors
    /// When `to` cannot be written.
    pub fn write_csv(&self, to: impl io::Write) -> io::Result<()> {
        crate::lab::output::csv::write(&self.runs, &self.details, self.format_version(), to)
    }

    /// Returns the lowest format version, from 2 on, that can represent these runs. `docs/formats.md` lists the
    /// versions.
    ///
    /// The version keeps an older release from misreading the report, which could happen in three ways:
    /// - It would ignore a parameter (`Conditions`) that it does not know, and take runs that differ only in that
    ///   parameter for repetitions.
    /// - It would assume that a write has reached a node once the node has its stamp or a higher one. Newer runs wait
    ///   for the write's dot instead (`ReachedBy`), so their times are not comparable.
    /// - It would take a network profile or workload for the one of the same name that it knows, although the
    ///   definition has changed since (`port_mbit`, `zipf_ranks`).
    fn format_version(&self) -> u32 {
        let version_needed = |detail: &Detail| match &detail.conditions {
            // Each arm names what its version introduced.
            _ if detail.measures.port_mbit.or(detail.measures.zipf_ranks).is_some() => {
                USUAL_VERSION
            }
            _ if detail.reached_by == ReachedBy::Dot => 7,
            conditions if matches!(conditions.topology, Topology::Tree3 | Topology::Tree4) => 6,
            conditions if conditions.program.is_some() || conditions.voters_wanted.is_some() => 5,
            conditions
                if conditions.classic
                    || conditions.faults.is_some()
                    || conditions.store.is_some() =>
            {
                4
            }
            conditions if *conditions != Conditions::default() => 3,
            _ => 2,
        };
        self.details.iter().map(version_needed).max().unwrap_or(2)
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
        let Some(matches) = &self.baseline_matches else { return };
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
        let has_joiners = self.rows.iter().any(|row| row.totals.conditions.joiner.is_some());
        let extra_metrics = [
            ("issue to all p50", TIME_TO_ALL),
            ("catch-up time", CATCH_UP_TIME),
            ("catch-up bytes", CATCH_UP_BYTES),
        ];
        // The catch-up columns apply only if a node joins or returns.
        let extra_metrics = &extra_metrics[..if has_joiners { 3 } else { 1 }];
        titles.extend(extra_metrics.iter().map(|(title, _)| *title));
        for ((matched, current_row), pair) in
            matches.iter().zip(&self.rows).zip(&self.baseline_pairs)
        {
            let summary = &current_row.summary;
            let mut cells = vec![
                printable(&summary.profile),
                summary.nodes.to_string(),
                current_row
                    .totals
                    .conditions
                    .external_system()
                    .map_or(current_row.gossip_method().to_string(), |_| "-".to_owned()),
                if current_row.has_default_conditions() {
                    current_row.mode_name()
                        + &current_row.clock_suffix()
                        + &current_row.layout_suffix()
                } else {
                    current_row.variant_label()
                },
            ];
            match matched {
                Some(_) if pair.iter().any(|it| !it.is_complete()) => {
                    cells.push("incomplete".to_owned())
                }
                Some(matched) => cells.extend([
                    format_change(matched.change(|summary| summary.converge_ms.p50)),
                    format_change(matched.change(|summary| summary.converge_ms.p99)),
                    format_change(matched.change(|summary| summary.ack_ms.p50)),
                    format_change(matched.change(|summary| summary.messages_per_write)),
                    format_change(matched.change(|summary| summary.bytes_per_write)),
                ]),
                None => cells.push("not in the baseline".to_owned()),
            }
            cells.extend(
                extra_metrics.iter().filter_map(|(_, metric)| Some(pair.as_ref()?.cell(metric))),
            );
            lines.push(cells);
        }
        let title = format!(
            "Against the baseline, ratios of medians now to then (! where at least {RUNS_CLEAR} \
             runs on both sides do not touch):"
        );
        *text += &wrapped(&title, "", columns.unwrap_or(usize::MAX));
        let _ = writeln!(text, "{}\n", table::fitted(&titles, &lines, 4, columns));
    }

    /// Writes a line for each failed row, each crossed condition, and each check that had too few samples.
    fn write_failures(&self, text: &mut String) {
        for matched in
            self.baseline_matches.iter().flatten().flatten().filter(|matched| !matched.enough())
        {
            let _ = writeln!(
                text,
                "too few samples for a verdict: {}: {} writes now and {} then, of {SAMPLES_MIN} \
                 that p99 takes",
                matched.now.name(),
                matched.now.samples,
                matched.before.samples
            );
        }
        for row in self.rows.iter().filter(|row| row.summary.verdict != Verdict::Ok) {
            let _ = writeln!(
                text,
                "{}: {}: {} lost, {} diverged, {} unfinished of {} writes",
                row.summary.verdict.word(),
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
            config.rate,
            config.keys,
            config.value_bytes,
            short(crate::lab::results::statistics::milliseconds(config.interval)),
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
        if has_definitions && self.configurations.iter().any(|summary| summary.theory_ms.is_some())
        {
            *text += &wrapped(&format!("  {DEFINITION_THEORY}."), "    ", columns);
        }
        let Findings { text: answer, remarks, .. } = self.findings();
        let conclusion =
            brief::result_paragraph(&answer, columns) + &brief::notes(remarks, columns);
        let notes = self.notes.iter().cloned().chain(all_caveats(&self.rows)).map(|it| it.text);
        let notes = brief::notes(notes.chain(method::clock_error_note(&self.rows)), columns);
        let _ = writeln!(text, "{notes}\n{conclusion}");
        let _ = writeln!(text, "Seed {}, version {}. Repeat with:", self.seed, self.version);
        let _ = writeln!(text, "  {}", self.command);
    }
}

/// Formats the wide table, with one line per row. Newer columns go last, because scripts select columns by position.
fn results_table(rows: &[Row], has_several_runs: bool, columns: Option<usize>) -> String {
    let any = |has: fn(&Row) -> bool| rows.iter().any(has);
    let has_modes = any(|row| row.mode_name() != "eventual");
    // Whether the runs have the fields that came after report format 1, of which `inversions` is one.
    let has_details = any(|row| row.totals.inversions.is_some());
    let (mut titles, mut lines) = (Vec::new(), vec![Vec::new(); rows.len()]);
    // Adds a column if it is shown. A row without a value gets a dash.
    let mut add = |is_shown: bool, title: &'static str, cell: &dyn Fn(&Row) -> Option<String>| {
        titles.extend(is_shown.then_some(title));
        for (line, row) in lines.iter_mut().zip(rows).filter(|_| is_shown) {
            line.push(cell(row).unwrap_or("-".to_owned()));
        }
    };
    let median = |spread: Spread| spread.median.map(short);
    let is_quorumor = |row: &Row| row.totals.conditions.external_system().is_none();
    add(true, "profile", &|row| Some(printable(&row.summary.profile)));
    add(true, "nodes", &|row| Some(row.summary.nodes.to_string()));
    add(true, "strategy", &|row| is_quorumor(row).then(|| row.gossip_method().to_string()));
    add(has_modes, "mode", &|row| Some(row.mode_name()));
    add(true, "verdict", &|row| Some(row.summary.verdict.word().to_owned()));
    add(true, "issue to all p50", &|row| median(row.totals.issue_to_all_ms.p50));
    add(true, "p90", &|row| median(row.totals.issue_to_all_ms.p90));
    add(true, "p99", &|row| median(row.totals.issue_to_all_ms.p99));
    add(true, "max", &|row| median(row.totals.issue_to_all_ms.max.worst()));
    add(true, "ack p50", &|row| median(row.summary.ack_ms.p50));
    add(true, "ack p99", &|row| median(row.summary.ack_ms.p99));
    add(true, "acked/s", &|row| median(pooled(&row.runs, |it| Some(it.result.acked_per_second))));
    add(true, "available", &|row| Some(row.served_cell()));
    add(true, "gap", &|row| median(row.summary.gap_ms.worst()));
    add(true, "msgs/write", &|row| median(row.messages_per_write()));
    add(true, "bytes/write", &|row| median(row.bytes_per_write()));
    add(true, "conflicts", &|row| Some(row.summary.conflicts.to_string()));
    add(has_several_runs, "p50 of runs", &|row| Some(format_range(row.totals.issue_to_all_ms.p50)));
    add(has_several_runs, "p99 of runs", &|row| Some(format_range(row.totals.issue_to_all_ms.p99)));
    let has_theory = any(|row| row.summary.theory_ms.is_some());
    add(has_theory, "theory p50", &|row| {
        let theory = row.summary.theory_ms?;
        let [p50, low, high] = [theory.p50, theory.run_p50_low, theory.run_p50_high].map(short);
        Some(format!("{p50} [{low}..{high}]"))
    });
    add(has_theory, "p99", &|row| Some(short(row.summary.theory_ms?.p99)));
    add(has_details, "ack to all p50", &|row| median(row.summary.converge_ms.p50));
    add(has_details, "p99", &|row| median(row.summary.converge_ms.p99));
    add(has_details, "stale %", &|row| Some(row.stale_reads_cell()));
    add(has_details, "clock", &|row| is_quorumor(row).then(|| row.totals.clock.to_string()));
    add(has_details, "older won", &|row| Some(row.older_won_cell()));
    add(has_details, "saturated", &|it| {
        Some(if it.totals.saturated { "yes" } else { "no" }.into())
    });
    add(any(|row| row.shape().is_some()), "layout", &|row| Parameter::Layout.value(row));
    let has_topologies = any(|row| row.shows_topology);
    add(has_topologies, "topology", &|row| Some(row.totals.conditions.topology.to_string()));
    for axis in rows.iter().take(1).flat_map(|row| &row.swept_axes) {
        add(true, axis.titles().table_column, &|row| row.swept_value(*axis).map(plain));
    }
    let joiner = |row: &Row| Some(row.totals.conditions.joiner?.to_string().replace(" node", ""));
    add(any(|row| row.totals.conditions.joiner.is_some()), "joiner", &joiner);
    let faults = |row: &Row| Some(row.totals.conditions.faults.as_ref()?.replace(' ', ","));
    add(any(|row| row.totals.conditions.faults.is_some()), "faults", &faults);
    add(any(|row| row.totals.measures.voters.is_some()), "voters down", &|row| {
        Some(format!("{}/{}", row.totals.measures.voters_down?, row.totals.measures.voters?))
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
        let failures =
            report.crossed.iter().map(|it| failure_note(&it.condition, &it.configuration));
        Self {
            name: String::new(),
            question: report.question.clone(),
            rows: report.rows.clone(),
            notes: report.notes.iter().cloned().chain(failures).collect(),
            command: report.command.clone(),
            version: report.version.to_owned(),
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

/// Evaluates each threshold on the rows that it applies to. Returns the conditions that were crossed, and those that
/// could not be evaluated. A contrast row is checked only against a bound that is relative to the baseline, and only if
/// the baseline has that row.
fn check_thresholds(
    thresholds: &[Threshold],
    rows: &[Row],
    matches: Option<&[Option<Match>]>,
    is_contrast: impl Fn(&Row) -> bool,
) -> (Vec<Crossed>, Vec<String>) {
    let (mut crossed, mut inconclusive) = (Vec::new(), Vec::new());
    for threshold in thresholds {
        for (index, row) in threshold.rows_to_check(rows) {
            let matched = matches.and_then(|matches| matches[index].as_ref());
            if is_contrast(row) && !(threshold.needs_baseline() && matched.is_some()) {
                continue;
            }
            let has_enough_samples =
                !threshold.needs_baseline() || matched.is_some_and(Match::enough);
            // For a relative bound, take the summary from the match, where its times have the same definition as the
            // baseline's.
            let summary =
                matched.filter(|_| threshold.needs_baseline()).map_or(&row.summary, |it| &it.now);
            match threshold.check(summary, matched.map(|matched| &matched.before)) {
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
    use crate::lab::results::result::tests::sample_run;

    fn report(runs: Vec<RunResult>, fail_if: &str, baseline: Option<Baseline>) -> Report {
        let thresholds = match fail_if {
            "" => Vec::new(),
            conditions => Threshold::parse_all(conditions).unwrap(),
        };
        Report::new(&small_config(), runs, &thresholds, baseline.as_ref())
    }

    /// No table is wider than the terminal, however many configurations there are.
    #[test]
    fn a_table_fits_the_terminal() {
        let runs = (2..9).map(|nodes| RunResult { nodes, ..sample_run(0, 1) }).collect();
        let report = report(runs, "", None);
        for columns in [80, 120, 300] {
            let text = report.text(Some(columns));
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
        let mut runs = vec![Run::from(sample_run(0, 1)), Run::from(sample_run(0, 1_000))];
        runs[1].result.strategy = "push".parse().unwrap();
        runs[1].detail.busy_percent = Some(97.0);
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
            let mut run = Run::from(RunResult { nodes, ..sample_run(0, 1) });
            run.detail.busy_percent = Some(busy);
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
        let text = report(vec![sample_run(0, 1), sample_run(1, 3)], "", None).text(None);
        let rows: Vec<Vec<&str>> =
            text.lines().take(2).map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(&rows[0][..4], ["profile", "nodes", "strategy", "verdict"]);
        let wanted = "lan 3 eager+push-pull ok 200 360 396 600 0.020 0.020 100 75.0 7.00 4.00 300 3 \
                      100..300 198..594";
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
        let config = small_config();
        let mut configuration = config.configurations()[0].clone();
        configuration.nodes = 2;
        configuration.spreading = "push".parse().unwrap();
        let run =
            RunResult::new(&config, &configuration, 0, 1, &Default::default(), Default::default());
        let report = report(vec![run], "", None);
        let expected = report.configurations[0].theory_ms.unwrap();
        assert!((expected.p50 - 50.0).abs() < 1.0, "{expected:?}");
        let text = report.text(None);
        assert!(text.contains("theory p50") && text.contains("own timer phases"), "{text}");
    }

    /// A crossed condition fails the comparison, and both the text and the JSON report it.
    #[test]
    fn crossed_conditions_fail() {
        let report = report(vec![sample_run(0, 1)], "p50>99ms,lost>0", None);
        assert_eq!((report.outcome(), report.verdict), (Outcome::Failed, Verdict::Threshold));
        let line = "failed: p50>99ms: eventual eager+push-pull, lan, 3 nodes";
        assert!(report.text(None).contains(line), "{}", report.text(None));
        let json: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
        assert_eq!(json["verdict"], "threshold");
        assert_eq!(json["crossed"][0]["condition"], "p50>99ms");
        assert_eq!(json["crossed"].as_array().unwrap().len(), 1);
    }

    /// Unfinished writes fail the comparison without any condition, and show as a dash.
    #[test]
    fn unfinished_writes_fail_the_comparison() {
        let mut run = RunResult { verdict: Verdict::Unfinished, unfinished: 3, ..sample_run(0, 1) };
        run.converge_from_issue_ms.max = None;
        let report = report(vec![run], "", None);
        assert_eq!((report.outcome(), report.verdict), (Outcome::Failed, Verdict::Unfinished));
        let text = report.text(None);
        assert!(text.contains("unfinished: eventual eager+push-pull, lan, 3 nodes"), "{text}");
        assert!(text.lines().nth(1).unwrap().contains(" - "), "{text}");
    }

    /// A baseline yields ratios. With too few samples, or a configuration that the baseline lacks, the result is
    /// inconclusive.
    #[test]
    fn a_baseline_needs_samples() {
        let fine =
            report(vec![sample_run(0, 2)], "p50>3x", Some(Baseline::of(vec![sample_run(0, 1)])));
        assert_eq!(fine.outcome(), Outcome::Ok);
        assert!(fine.text(None).contains("2.00"), "{}", fine.text(None));

        let few = Baseline::of(vec![RunResult { acked: 50, ..sample_run(0, 1) }]);
        let few = report(vec![sample_run(0, 2)], "p50>1x", Some(few));
        assert_eq!(few.outcome(), Outcome::TooFewSamples);
        assert!(few.text(None).contains("too few samples for a verdict"), "{}", few.text(None));

        let other = Baseline::of(vec![RunResult { nodes: 9, ..sample_run(0, 1) }]);
        let other = report(vec![sample_run(0, 2)], "", Some(other));
        assert_eq!(other.outcome(), Outcome::TooFewSamples);
        assert!(other.text(None).contains("not in the baseline"), "{}", other.text(None));
    }

    /// The runs of a JSON report can be read back for use as a baseline.
    #[test]
    fn runs_round_trip_through_json() {
        let runs = vec![sample_run(0, 1), sample_run(1, 2)];
        let json = report(runs.clone(), "", None).json();
        assert_eq!(Report::runs_from_json(&json).unwrap(), runs);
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
