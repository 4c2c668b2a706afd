//! Upgrades a report of an earlier release as it is read, so that no other code needs to know what a release stored.
//!
//! An older report is mostly recognized by a field that it lacks. `docs/formats.md` lists the versions.

use super::peak;
use super::saved::StoredComparison;
use crate::lab::plan::point::Conditions;
use crate::lab::results::note::NoteKind;
use crate::lab::results::run::Run;
use crate::lab::results::statistics::Summary;
use crate::protocol::profile::Fault;
use crate::protocol::transfer::VALUE_BYTES_MIN;

/// Nodes transfer a repeated large value only once, so a load that repeats one looks faster and cheaper than it is.
pub(super) const REPEATED_VALUES_WARNING: &str = "all large values were equal and travelled only once, as before 0.9.0, so its times and bytes \
    are too low. Measure it again.";

const REPEATED_PEAK_VALUES_NOTE: &str = "Note: before 0.9.0, the load repeated its large values, and some travelled only once, so \
    these rates may be too high. Measure them again.";

/// The caveat on a run of Quorumor's nodes that had conflicts, and timed its arrivals by stamp.
pub(super) const BY_STAMP_WARNING: &str = "a write that lost a conflict counts as present wherever the winner is, as in all reports before \
    version 7, so times and stale reads can be too low";

/// Upgrades the report of a comparison at a fixed rate.
pub(super) fn upgrade(report: &mut StoredComparison) {
    let StoredComparison { runs, notes, note_kinds, .. } = report;
    // A report that marks its runs with `equal_values` has a note on them already.
    let has_note = runs.iter().any(|run| run.equal_values);
    runs.iter_mut().for_each(upgrade_run);
    note_kinds.truncate(notes.len());
    note_kinds.extend(notes[note_kinds.len()..].iter().map(|note| note_kind(&note.text)));
    if !has_note && runs.iter().any(Run::has_repeated_values) {
        notes.push(NoteKind::Warning.note(format!("In this report {REPEATED_VALUES_WARNING}")));
    }
}

fn upgrade_run(run: &mut Run) {
    if run.issue_to_all_ms.slowest.is_none() {
        run.issue_to_all_ms.times = times_with_refused_writes(run);
    }
    // Before runs had `latency_ms`, the epidemic model assumed a latency of zero.
    if run.rounds_expected.is_some() {
        run.measures.latency_ms.get_or_insert(0.0);
    }
    // Reports before 0.9.0 have no `network`. Their attached runs, and those with a node that catches up, wrote one
    // value again and again.
    run.equal_values |=
        run.network.is_none() && (run.is_attached() || run.conditions.joiner.is_some());
    // An attached run of 0.10.0 has no writes at a machine that failed, and does not say so. Its runs have no durability.
    if run.is_attached() && run.durability.is_empty() {
        for machine in run.fault_timeline.iter_mut().flat_map(|it| &mut it.machines) {
            machine.lacks_records |= machine.was_away() && machine.writes.is_empty();
        }
    }
}

/// Derives `issue_to_all_ms`, in which refused writes count as the slowest, from the times of the acknowledged writes.
fn times_with_refused_writes(run: &Run) -> Summary {
    if run.acked >= run.writes {
        return run.converge_from_issue_ms;
    }
    // Plot data has percentiles 0 to 100 of the acknowledged writes only, and refused writes sort above them. If half
    // were acknowledged, the p50 of all writes is thus the p100 of the plot data.
    let from_plot = |percent: usize| {
        let plotted = &run.plots.as_ref().filter(|_| run.acked > 0)?.issue_to_all_ms;
        plotted.get(percent.saturating_mul(run.writes).div_ceil(run.acked)).copied()
    };
    Summary { p50: from_plot(50), p90: from_plot(90), p99: from_plot(99), ..Summary::default() }
}

/// Tells the kind of a note from before 0.11.0 by its wording.
fn note_kind(text: &str) -> NoteKind {
    let kinds = [
        ("The cluster is partitioned", NoteKind::Background),
        ("The switch to strong mode leaves out", NoteKind::Background),
        ("Maelstrom divides", NoteKind::Background),
        ("A disk sync took", NoteKind::Background),
        ("Its writes and reads are left out", NoteKind::Background),
        ("is incomplete", NoteKind::Failure),
        ("Stopped early", NoteKind::Failure),
        ("Failed", NoteKind::Failure),
    ];
    kinds.iter().find(|(words, _)| text.contains(words)).map_or(NoteKind::Warning, |it| it.1)
}

/// Upgrades a report of `--peak`. The load of 0.7.0 and 0.8.0 repeated its large values. The report has no field for the
/// values' size, so this reads it from the command line.
pub(super) fn upgrade_peak(report: &mut peak::Report) {
    let size = report.command.split(' ').skip_while(|it| *it != "--values").nth(1);
    let is_large =
        size.and_then(|it| it.parse().ok()).is_some_and(|it: usize| it >= VALUE_BYTES_MIN);
    if is_large && matches!(report.version.as_str(), "0.7.0" | "0.8.0") {
        report.notes.push(REPEATED_PEAK_VALUES_NOTE.to_owned());
    }
}

/// Returns `conditions` as 0.4.0 stored them, to find a row that has no exact match. That release wrote a failure of
/// node 0 as one of the `primary`, so its reports cannot be converted.
pub(super) fn ambiguous_form(conditions: &Conditions) -> Conditions {
    let as_stored =
        |fault: Fault| Fault { node: fault.node.filter(|node| *node > 0), ..fault }.to_string();
    let faults = Vec::from_iter(conditions.scheduled_faults().into_iter().map(as_stored));
    Conditions {
        faults: conditions.faults.as_ref().map(|_| faults.join(" ")),
        ..conditions.clone()
    }
}
