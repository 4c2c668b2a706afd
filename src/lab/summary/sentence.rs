//! The sentence that answers a question, on the first screen of the page and at the end of the terminal's report.

use std::collections::BTreeMap;

use crate::lab::output::format::share;
use crate::lab::plan::sweep::Swept;
use crate::lab::summary::criteria::{
    AVAILABLE, CATCH_UP, EVERYWHERE, LONGEST_WAIT, MESSAGES, MISSED, Metric, ROUNDS, STALE, TAIL,
    TO_ALL, WRITER,
};
use crate::lab::summary::finished::Run;
use crate::lab::summary::layouts::Shape;
use crate::lab::summary::question::{Curve, Question, Topic};
use crate::lab::summary::result::Verdict;
use crate::lab::summary::row::{Row, pooled};
use crate::text::counted;

/// The most rows or curves that a sentence names.
const NAMED_MAX: usize = 4;
const TIME_TO_ALL: &str = "the median time until every node had a write";

/// The answer, followed by the worst outage that it does not state itself.
pub(in crate::lab) fn answer(question: &Question<'_>) -> String {
    let rows = &question.rows;
    let (time, time_words) = match rows.iter().all(|row| row.totals.conditions.classic) {
        true => (ROUNDS, "the number of rounds until every node had the median write"),
        false => (TO_ALL, TIME_TO_ALL),
    };
    let text = match question.topic {
        Topic::Voters | Topic::Sweep(Swept::Down) => survival(question),
        Topic::Fault => {
            let hit: Vec<_> =
                rows.iter().copied().filter(|row| row.totals.conditions.faults.is_some()).collect();
            format!("when a node failed, a writer's longest wait {}", values(&hit, LONGEST_WAIT))
        }
        Topic::Rumor => format!("the share of nodes that a rumor missed {}", values(rows, MISSED)),
        Topic::TradeOff => format!(
            "the share of stale reads {}; the share of clients served within 1 s {}",
            values(rows, STALE),
            range(rows, AVAILABLE)
        ),
        Topic::Programs if rows.iter().any(|row| EVERYWHERE.value(row) < Some(100.0)) => {
            format!("the share of writes that reached every node {}", values(rows, EVERYWHERE))
        }
        Topic::Programs => format!("{time_words} {}", values(rows, time.without_theory())),
        Topic::Sweep(axis @ Swept::Missed) => {
            trend(question, axis, "the time to catch up", CATCH_UP)
        }
        Topic::Sweep(axis @ Swept::Loss) => {
            trend(question, axis, "the p99 until every node had a write", TAIL)
        }
        Topic::Sweep(axis @ (Swept::Nodes | Swept::Rate | Swept::Interval)) => {
            trend(question, axis, time_words, time)
        }
        Topic::Sweep(Swept::Fanout) => format!(
            "{time_words} {}, and the messages per write {}",
            range(rows, time),
            range(rows, MESSAGES)
        ),
        Topic::Modes | Topic::Topology | Topic::Stores => {
            modes(rows).unwrap_or_else(|| format!("{time_words} {}", values(rows, time)))
        }
    };
    let is_told = |row: &Row| match question.topic {
        Topic::Voters | Topic::Sweep(Swept::Down) => {
            !row.totals.complete && row.summary.verdict == Verdict::Ok
        }
        Topic::TradeOff => row.totals.complete,
        _ => false,
    };
    let names = short_names(rows.iter().map(|row| (*row, question.subject(row))).collect());
    let outage = outage(rows.iter().copied().zip(names).filter(|(row, _)| !is_told(row)));
    let mut letters = text.chars();
    let capital = letters.next().map(|it| it.to_ascii_uppercase());
    capital.into_iter().chain(letters).chain(['.']).collect::<String>()
        + &outage.unwrap_or_default()
}

/// A sentence on the row with wrong data, or else with the most writes undone, or else late.
fn outage<'a>(rows: impl Iterator<Item = (&'a Row, String)>) -> Option<String> {
    let done = |row: &Row| (row.summary.diverged == 0, EVERYWHERE.value(row), AVAILABLE.value(row));
    let (row, name) =
        rows.reduce(|worst, next| if done(next.0) < done(worst.0) { next } else { worst })?;
    let (writes, acked) = (row.total(|it| it.writes), row.total(|it| it.acked));
    let counts = [
        (writes.saturating_sub(acked), "were refused or not answered"),
        (acked.saturating_sub(row.total(|it| it.converged)), "did not reach every node"),
    ];
    let counts = counts.iter().filter(|it| it.0 > 0);
    let mut parts: Vec<_> =
        counts.map(|(count, what)| format!("{count} of {writes} writes {what}")).collect();
    if row.summary.diverged > 0 {
        parts.push(format!(
            "{} held data that the writes do not explain",
            counted(row.summary.diverged, "node")
        ));
    } else if parts.is_empty() && AVAILABLE.value(row) < Some(100.0) {
        parts.push(format!("only {} of writes were served within 1 s", AVAILABLE.text(row)));
    }
    (!parts.is_empty()).then(|| format!(" With {name}, {}.", joined(parts)))
}

/// The trade-off between the first row of each mode, if both did all their work.
fn modes(rows: &[&Row]) -> Option<String> {
    let first = |is_strong| {
        rows.iter().find(|row| row.is_strong() == is_strong).filter(|row| row.totals.complete)
    };
    let (eventual, strong) = (first(false)?, first(true)?);
    let stale = |row| {
        STALE.value(row).map(|_| format!("{} of reads elsewhere were stale", STALE.text(row)))
    };
    let clause = |row, writer: &str| {
        let (wait, to_all) = (WRITER.text(row), TO_ALL.without_theory().text(row));
        let times =
            [format!("{writer} waited {wait}"), format!("all nodes had the write after {to_all}")];
        joined(times.into_iter().chain(stale(row)).collect())
    };
    Some(format!(
        "in eventual mode {}; in strong mode {}",
        clause(eventual, "the median writer"),
        clause(strong, "it")
    ))
}

/// The value of each row, or the range of many.
fn values(rows: &[&Row], metric: Metric) -> String {
    let all = named_values(rows, metric);
    match (1..=NAMED_MAX).contains(&all.len()) {
        true => format!("was {}", joined(all.into_iter().map(|it| it.2).collect())),
        false => range(rows, metric),
    }
}

/// An incomplete row never has the lowest time or cost.
fn range(rows: &[&Row], metric: Metric) -> String {
    let mut all = named_values(rows, metric);
    all.sort_by(|one, other| one.0.total_cmp(&other.0));
    match (all.iter().find(|it| metric.unit == "%" || it.1.totals.complete), all.last()) {
        (Some(low), Some(high)) if low.0 < high.0 => format!("ranged from {} to {}", low.2, high.2),
        (_, Some(high)) if all[0].0 < high.0 => format!("was {}", high.2),
        (_, Some(high)) => format!("was {} throughout", metric.text(high.1)),
        _ => "was not measured".to_owned(),
    }
}

/// A time or cost is marked if it leaves writes out.
fn named_values<'a>(rows: &[&'a Row], metric: Metric) -> Vec<(f64, &'a Row, String)> {
    let names = short_names(rows.iter().map(|row| (*row, row.variant())).collect());
    let named = rows.iter().zip(names).filter_map(|(row, name)| {
        let mark = if metric.unit == "%" { "" } else { row.mark() };
        Some((metric.value(row)?, *row, format!("{}{mark} with {name}", metric.text(row))))
    });
    named.collect()
}

/// How each curve changes from one end of an axis to the other.
fn trend(question: &Question<'_>, axis: Swept, quantity: &str, metric: Metric) -> String {
    let (names, curves): (Vec<_>, Vec<_>) = question.curves(axis).into_iter().unzip();
    let ends = |curve: &Curve<'_>| [curve[0].0, curve[curve.len() - 1].0];
    let [low, high] = ends(&curves[0]);
    if curves.len() > NAMED_MAX || low == high || curves.iter().any(|it| ends(it) != [low, high]) {
        let last: Vec<_> =
            curves.iter().flatten().filter(|it| it.0 == high).map(|it| it.1).collect();
        return format!("with {}, {quantity} {}", axis.label(high), values(&last, metric));
    }
    let names = short_names(curves.iter().map(|it| it[0].1).zip(names).collect());
    let changes = curves.iter().zip(names).map(|(curve, name)| {
        let (first, last) = (curve[0].1, curve[curve.len() - 1].1);
        let (from, to) =
            (metric.without_theory().text(first) + first.mark(), metric.text(last) + last.mark());
        format!("from {from} to {to} with {name}")
    });
    format!(
        "from {} to {}, {quantity} went {}",
        axis.label(low),
        axis.label(high),
        joined(changes.collect())
    )
}

/// What each curve served, by the number of failures.
fn survival(question: &Question<'_>) -> String {
    let (mut clauses, mut previous) = (Vec::new(), String::new());
    let mut curves = question.curves(Swept::Down);
    curves.sort_by_key(|(_, curve)| !curve[0].1.is_strong());
    for (name, curve) in &curves {
        let row = curve[0].1;
        let mut parts: Vec<_> = name.split(", ").map(str::to_owned).collect();
        parts.retain(|it| {
            row.totals.conditions.voters_wanted.is_none_or(|voters| *it != counted(voters, "voter"))
        });
        parts[0] += if row.is_strong() { " mode" } else { "" };
        let subject = with_details(&parts) + " served ";
        clauses.push(format!(
            "{}{}",
            if subject == previous { "" } else { &subject },
            served(curve)
        ));
        previous = subject;
    }
    clauses.join("; ")
}

/// Without shards it counts voters, since the runs of one row can lose different numbers of them.
fn served(curve: &Curve<'_>) -> String {
    let row = curve[0].1;
    let voters =
        row.totals.measures.voters.filter(|_| row.shape().and_then(Shape::layout).is_none());
    let mut by_failures: BTreeMap<usize, Vec<&Run>> = BTreeMap::new();
    for run in curve.iter().flat_map(|(_, row)| &row.runs) {
        let down =
            voters.and(run.detail.measures.voters_down).unwrap_or(run.detail.conditions.down);
        by_failures.entry(down).or_default().push(run);
    }
    let acked = |run: &Run| Some(100.0 * run.result.acked as f64 / run.result.writes as f64);
    let amount = |runs| match pooled(runs, acked).median.unwrap_or(0.0) {
        100.0.. => "every write".to_owned(),
        ..=0.0 => "none".to_owned(),
        percent => format!("{} %", share(percent)),
    };
    let steps: Vec<_> = by_failures.into_iter().map(|(down, runs)| (down, amount(runs))).collect();
    let all = voters.map_or(counted(row.summary.nodes, "node"), |it| counted(it, "voter"));
    let parts = steps.chunk_by(|one, other| one.1 == other.1).enumerate().map(|(at, alike)| {
        let ((least, amount), (most, _)) = (&alike[0], &alike[alike.len() - 1]);
        let failures = match least {
            _ if least == most => least.to_string(),
            0 => format!("up to {most}"),
            _ => format!("{least} to {most}"),
        };
        format!(
            "{amount} with {failures}{}",
            if at == 0 { format!(" of {all} down") } else { String::new() }
        )
    });
    let is_untested =
        voters.zip(steps.last()).is_some_and(|(voters, (most, _))| *most < voters / 2);
    joined(parts.collect()) + if is_untested { " (no run lost more)" } else { "" }
}

/// The rows' names without what all of them have in common.
fn short_names(all: Vec<(&Row, String)>) -> Vec<String> {
    let is_ours = |row: &Row| row.totals.conditions.outsider().is_none();
    let ours = || all.iter().map(|it| it.0).filter(|row| is_ours(row));
    let parts = |(row, name): &(&Row, String)| {
        let has_levels = ours().any(|it| it.level() != row.level());
        let has_methods = ours().any(|it| !it.is_strong() && it.method() != row.method());
        let mut parts: Vec<_> = name.split(", ").map(str::to_owned).collect();
        match (has_levels || row.is_strong(), has_methods && !row.is_strong()) {
            _ if !is_ours(row) => {}
            (true, true) => {}
            (true, false) if row.totals.conditions.guarantee.is_some() => parts[0] = row.level(),
            (true, false) => parts[0] = row.level() + " mode",
            (false, false) if ours().count() < all.len() => parts[0] = "Quorumor".to_owned(),
            (false, _) => parts[0] = row.method().to_string(),
        }
        parts
    };
    let names: Vec<_> = all.iter().map(parts).collect();
    let shortened = |parts: &Vec<String>| {
        let own: Vec<_> = parts
            .iter()
            .filter(|part| !names.iter().all(|it| it.contains(part)))
            .cloned()
            .collect();
        with_details(if own.is_empty() { parts } else { &own })
    };
    names.iter().map(shortened).collect()
}

/// Puts all parts of a name but the first in parentheses, since a list has commas of its own.
fn with_details(parts: &[String]) -> String {
    match &parts[1..] {
        [] => parts[0].clone(),
        rest => format!("{} ({})", parts[0], rest.join(", ")),
    }
}

fn joined(mut parts: Vec<String>) -> String {
    let last = parts.pop().unwrap_or_default();
    if parts.is_empty() { last } else { format!("{}, and {last}", parts.join(", ")) }
}
