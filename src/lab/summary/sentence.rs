//! The answer on the first screen of the page and at the end of the terminal's report.
//!
//! It has one sentence for each list, which names the best and the worst value while the other lists stand still.

use crate::lab::format::short;
use crate::lab::plan::sweep::Swept;
use crate::lab::summary::criteria::{
    AVAILABLE, CATCH_UP, CONFLICTS, EVERYWHERE, LONGEST_WAIT, MESSAGES, MISSED, Metric, OLDER_WON,
    ROUNDS, STALE, TAIL, TO_ALL,
};
use crate::lab::summary::lists::List;
use crate::lab::summary::row::{Row, split_by};
use crate::text::counted;

/// The most rows that are named as equally good.
const NAMED_MAX: usize = 4;

/// Two paragraphs: on the lists that the user chose, and on the default ones. Refused writes come before both.
pub(in crate::lab) fn answer(all: &[Row]) -> [String; 2] {
    let lists = List::among(all);
    let mut sets: Vec<(List, Vec<&Row>)> = Vec::new();
    for list in if lists.is_empty() { &[List::Mode][..] } else { &lists } {
        let rows = list.rows(all);
        // Sizes can follow from the voters, and failures from the profile.
        let is_same = |known: &[&Row]| {
            known.iter().map(|it| &raw const **it).eq(rows.iter().map(|it| &raw const **it))
        };
        if !rows.is_empty() && !sets.iter().any(|it| is_same(&it.1)) {
            sets.push((*list, rows));
        }
    }
    sets.sort_by_cached_key(|(list, rows)| (!has_refusals(rows), list.is_default(all)));
    let (mut paragraphs, mut previous) = ([Vec::new(), Vec::new()], ["", ""]);
    for (at, (list, rows)) in sets.iter().enumerate() {
        let paragraph = usize::from(at > 0 && list.is_default(all));
        let (metric, words) = criterion(*list, rows);
        let subject = if previous[paragraph] == words { "it" } else { words };
        paragraphs[paragraph].push(sentence(*list, rows, &lists, metric, subject));
        previous[paragraph] = words;
    }
    paragraphs[0].extend(outage(all, &lists));
    paragraphs[0].extend(conflicts(all, &lists));
    paragraphs.map(|sentences| sentences.join(" "))
}

fn has_refusals(rows: &[&Row]) -> bool {
    rows.iter().any(|row| row.refused() > 0)
}

/// The first figure that applies to `rows` and tells them apart. Work left undone comes first, so it never wins.
fn criterion(list: List, rows: &[&Row]) -> (Metric, &'static str) {
    let conditions = || rows.iter().map(|row| &row.totals.conditions);
    let candidates = [
        (true, AVAILABLE, "the share of clients served within 1 s"),
        (true, EVERYWHERE, "the share of writes that reached every node"),
        (conditions().all(|it| it.joiner.is_some()), CATCH_UP, "the time to catch up"),
        (list == List::Clock, OLDER_WON, "the share of overwrites that lost to an older write"),
        (
            conditions().all(|it| it.rumor.is_some()),
            MISSED,
            "the share of nodes that a rumor missed",
        ),
        (conditions().any(|it| it.faults.is_some()), LONGEST_WAIT, "a writer's longest wait"),
        (
            list == List::Mode && conditions().any(|it| it.guarantee.is_some()),
            STALE,
            "the share of stale reads",
        ),
        (list == List::Number(Swept::Loss), TAIL, "the p99 until every node had a write"),
        (
            conditions().all(|it| it.classic),
            ROUNDS,
            "the number of rounds until every node had the median write",
        ),
    ];
    let decides = |metric: &Metric| {
        rows.iter().all(|row| metric.value(row).is_some())
            && (rows.len() == 1 && metric.value(rows[0]) != Some(100.0)
                || rows.iter().any(|row| metric.figure(row) != metric.figure(rows[0])))
    };
    let found = candidates.into_iter().find(|it| has_refusals(rows) || it.0 && decides(&it.1));
    found.map_or((TO_ALL, "the median time until every node had a write"), |it| (it.1, it.2))
}

fn sentence(list: List, rows: &[&Row], lists: &[List], metric: Metric, subject: &str) -> String {
    let (mut held, mut differing) = (Vec::new(), vec![list]);
    for other in lists.iter().filter(|it| **it != list) {
        match &split_by(rows.iter().filter_map(|row| label(*other, row, lists)), String::clone)[..]
        {
            [] => {}
            [(value, _)] => held.push(value.clone()),
            _ => differing.push(*other),
        }
    }
    let has_outsiders = rows.iter().any(|row| row.totals.conditions.outsider().is_some());
    let name = |row: &Row| {
        let parts = differing[1..].iter().filter_map(|it| label(*it, row, lists));
        let is_ours = has_outsiders && row.totals.conditions.outsider().is_none();
        let name = list.value(row).into_iter().chain(parts).collect::<Vec<_>>().join(" on ");
        if is_ours && list == List::Mode { format!("Quorumor {name}") } else { name }
    };
    let mut ranked = rows.to_vec();
    let sign = if [AVAILABLE.title, EVERYWHERE.title].contains(&metric.title) { -1.0 } else { 1.0 };
    let key = |row: &Row| metric.value(row).map_or(f64::INFINITY, |it| sign * it);
    ranked.sort_by(|one, other| key(one).total_cmp(&key(other)));
    let like = |end: &Row| {
        let equal: Vec<_> =
            rows.iter().filter(|it| metric.figure(it) == metric.figure(end)).collect();
        let details = if equal.len() == 1 { details(list, metric, end) } else { String::new() };
        format!(
            "{} ({}{details})",
            either(equal.iter().map(|it| name(it)).collect()),
            metric.figure(end)
        )
    };
    let (best, worst) = (like(ranked[0]), like(ranked[ranked.len() - 1]));
    let noun = if has_outsiders && list == List::Mode { "system" } else { list.noun() };
    let held = if held.is_empty() { String::new() } else { format!(" ({})", held.join(", ")) };
    match rows {
        [row] => format!("With {}, {subject} was {}.", row.variant(), metric.text(row)),
        _ if best == worst => format!("By {noun}{held}, {subject} was the same with {best}."),
        _ => format!("By {noun}{held}, {subject} was best with {best} and worst with {worst}."),
    }
}

/// A row's value in a list, unless its voters imply it.
fn label(list: List, row: &Row, lists: &[List]) -> Option<String> {
    let is_implied = list == List::Number(Swept::Nodes)
        && lists.contains(&List::Voters)
        && row.totals.conditions.voters_wanted == Some(row.summary.nodes);
    list.value(row).filter(|_| !is_implied)
}

/// What theory expects, and what the row pays for its figure.
fn details(list: List, metric: Metric, row: &Row) -> String {
    let price = match list {
        List::Mode if row.totals.conditions.program.is_none() => Some((STALE, "stale reads")),
        List::Mode
        | List::Strategy
        | List::Topology
        | List::Number(Swept::Fanout | Swept::Interval) => Some((MESSAGES, "messages per write")),
        _ => None,
    };
    let price = price.filter(|(it, _)| it.title != metric.title && it.value(row).is_some());
    let theory =
        (metric.theory)(row).filter(|it| *it > 0.0).map(|it| format!(", theory {}", short(it)));
    theory
        .into_iter()
        .chain(price.map(|(it, words)| format!(", with {} {words}", it.figure(row))))
        .collect()
}

/// A sentence on the row with wrong data, or else with the most writes undone, or else late.
fn outage(rows: &[Row], lists: &[List]) -> Option<String> {
    let done = |row: &Row| (row.summary.diverged == 0, EVERYWHERE.value(row), AVAILABLE.value(row));
    let row =
        rows.iter().reduce(|worst, next| if done(next) < done(worst) { next } else { worst })?;
    let writes = row.total(|it| it.writes);
    let counts = [
        (row.refused(), "were refused or not answered"),
        (row.total(|it| it.acked.saturating_sub(it.converged)), "did not reach every node"),
    ];
    let counts = counts.iter().filter(|it| it.0 > 0);
    let mut parts: Vec<_> =
        counts.map(|(count, what)| format!("{count} of {writes} writes {what}")).collect();
    if row.summary.diverged > 0 {
        let nodes = counted(row.summary.diverged, "node");
        parts.push(format!("{nodes} held data that the writes do not explain"));
    } else if parts.is_empty() && AVAILABLE.value(row) < Some(100.0) {
        parts.push(format!("only {} of clients were served within 1 s", AVAILABLE.text(row)));
    }
    (!parts.is_empty()).then(|| format!("At worst{}, {}.", place(row, lists), parts.join(", and ")))
}

/// A sentence on the row in which most writes lost a conflict.
fn conflicts(rows: &[Row], lists: &[List]) -> Option<String> {
    let affected = || rows.iter().filter(|row| row.has_conflicts());
    let row = affected().reduce(|most, next| {
        if CONFLICTS.value(next) > CONFLICTS.value(most) { next } else { most }
    })?;
    let strong_has_none = rows.iter().any(Row::is_strong) && !affected().any(Row::is_strong);
    Some(format!(
        "Conflicts discarded {}{} of the writes{}{}.",
        if affected().count() > 1 { "up to " } else { "" },
        CONFLICTS.figure(row),
        place(row, lists),
        if strong_has_none { ", and none in strong mode" } else { "" }
    ))
}

/// A row's values in all lists, in parentheses after a space.
fn place(row: &Row, lists: &[List]) -> String {
    let values: Vec<_> = lists.iter().filter_map(|list| label(*list, row, lists)).collect();
    if values.is_empty() { String::new() } else { format!(" ({})", values.join(", ")) }
}

fn either(mut names: Vec<String>) -> String {
    if names.len() > NAMED_MAX + 1 {
        let more = names.split_off(NAMED_MAX).len();
        names.push(format!("{more} more"));
    }
    let last = names.pop().unwrap_or_default();
    if names.is_empty() { last } else { format!("{} or {last}", names.join(", ")) }
}
