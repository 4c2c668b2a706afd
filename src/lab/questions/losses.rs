//! The sentences that follow the answer of every `compare` report, on writes that were refused, lost, unfinished or
//! discarded by conflicts. A `Row` is the repeated runs of one configuration.

use crate::lab::format::listed;
use crate::lab::results::faults::FaultTimeline;
use crate::lab::results::run::Run;
use crate::lab::results::verdict::Verdict;
use crate::lab::summary::criteria::{AVAILABILITY, CONFLICTS};
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::row::Row;
use crate::text::{counted, printable};

/// Returns a sentence on the failed writes, if any row has failed. Correct refusals are no failure.
pub(super) fn failure(rows: &[&Row]) -> Option<String> {
    describe_failures(rows).filter(|_| has_failed(rows))
}

/// Returns at most two sentences: one on correctly refused writes, or on slow ones if none failed, and one on conflicts.
pub(super) fn remarks(rows: &[&Row]) -> impl Iterator<Item = String> {
    let on_service = match describe_failures(rows) {
        None => describe_worst_availability(rows),
        sentence => sentence.filter(|_| !has_failed(rows)),
    };
    on_service.into_iter().chain(describe_conflicts(rows))
}

/// Returns a sentence on the machines whose requests are in no count.
pub(super) fn missing_records(timeline: &FaultTimeline) -> Option<String> {
    let missing = timeline.machines.iter().filter(|it| it.lacks_records).map(|machine| {
        let why = match machine.absences().last() {
            None => "dropped out as the run ended",
            Some((_, to)) if to < timeline.seconds => "was restarted",
            Some(_) => "did not return",
        };
        format!("{}, which {why}", printable(&machine.name))
    });
    let missing = listed(missing, "and of");
    (!missing.is_empty()).then(|| format!("the counts lack the requests of {missing}."))
}

/// Returns " on wan" for a row on that network, if the `rows` have several. The answer may be about another one.
fn network_of(row: &Row, rows: &[&Row]) -> String {
    let name = Parameter::Profile.value(row).filter(|_| Parameter::Profile.values(rows).len() > 1);
    name.map(|name| format!(" {}", Parameter::Profile.phrase(&name))).unwrap_or_default()
}

fn has_failed(rows: &[&Row]) -> bool {
    rows.iter().any(|row| row.verdict != Verdict::Ok)
}

/// Describes the failed writes and diverged nodes, summed over all rows. The report's notes name the affected rows.
fn describe_failures(rows: &[&Row]) -> Option<String> {
    let sum = |count: fn(&Run) -> usize| {
        rows.iter().map(|row| row.sum_over_runs(count)).fold(0, usize::saturating_add)
    };
    let counts = [
        (sum(|it| it.writes.saturating_sub(it.acked)), "write", "got no acknowledgement"),
        (sum(|it| it.lost), "acknowledged write", "got lost"),
        (sum(|it| it.unfinished), "write", "did not reach every node"),
        (sum(|it| it.diverged), "node", "diverged"),
    ];
    let parts = counts.into_iter().filter(|(count, ..)| *count > 0);
    let text =
        listed(parts.map(|(count, noun, predicate)| counted(count, noun) + " " + predicate), "and");
    let incomplete = Vec::from_iter(rows.iter().copied().filter(|it| !it.complete));
    // `headline_value` is set if the rows have both eventual and strong mode. If only one of them failed, name it.
    let scope = match &Parameter::Mode.values(&incomplete)[..] {
        [mode] if Parameter::Mode.headline_value(rows).is_some() => format!(" in {mode} mode"),
        _ => String::new(),
    };
    (!text.is_empty()).then(|| format!("Over all runs{scope}, {text}."))
}

/// Reports the lowest share of clients that were served within a second, unless it is 100 %.
fn describe_worst_availability(rows: &[&Row]) -> Option<String> {
    let shares = rows.iter().filter_map(|row| Some((AVAILABILITY.value(row)?, row)));
    let below_full = shares.filter(|(percent, _)| *percent < 100.0);
    let (_, row) = below_full.min_by(|(one, _), (other, _)| one.total_cmp(other))?;
    Some(format!(
        "At worst, {} were served within 1 s ({}{}).",
        AVAILABILITY.formatted(row),
        row.mode_name(),
        network_of(row, rows)
    ))
}

/// Reports the highest share of writes that were discarded for a concurrent write.
fn describe_conflicts(rows: &[&Row]) -> Option<String> {
    let affected = || rows.iter().filter(|row| row.has_conflicts());
    let shares = affected().filter_map(|row| Some((CONFLICTS.value(row)?, row)));
    let (_, row) = shares.max_by(|(one, _), (other, _)| one.total_cmp(other))?;
    let qualifier = if affected().count() > 1 { "up to " } else { "" };
    let scope = if row.runs[0].relies_on_rounds() {
        "with rounds alone".to_owned()
    } else {
        format!("in {} mode", row.consistency)
    };
    let network = network_of(row, rows);
    Some(format!(
        "Conflicts discarded {qualifier}{} of the writes {scope}{network}.",
        CONFLICTS.formatted(row)
    ))
}
