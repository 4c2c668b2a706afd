//! The result on the first screen of the page and at the end of the terminal's report.
//!
//! It has a sentence for the modes and for each list that the user chose. Everything follows from the rows, so a saved
//! report gives the same result, and a list that was typed with its default values counts as a default.

mod claim;
mod contrast;
mod layouts;
pub(in crate::lab) mod peak;
pub(in crate::lab) mod ranking;

use self::contrast::{Contrast, label};
use crate::lab::summary::criteria::{AVAILABLE, CONFLICTS, EVERYWHERE};
use crate::lab::summary::lists::List;
use crate::lab::summary::row::Row;
use crate::lab::summary::workloads;
use crate::text::counted;

/// The sentences of the result, and those on further default lists. The most important come first.
pub(in crate::lab) fn answer(all: &[Row]) -> [Vec<String>; 2] {
    let lists = List::among(all);
    let contrasts = contrasts(all, &lists);
    let default = |list: List| contrasts.iter().find(|it| it.list == list && list.is_default(all));
    let rounds_alone = default(List::Strategy)
        .zip(default(List::Mode))
        .and_then(|(strategies, modes)| strategies.rounds_alone(modes));
    let (mut result, mut further) = (Vec::new(), Vec::new());
    let layouts = contrasts.iter().find(|it| it.list == List::Layout);
    result.extend(layouts.map(|it| layouts::sentences(it, all, &lists)));
    let of_workloads = workloads::answer(all);
    result.extend(of_workloads.clone());
    for contrast in &contrasts {
        let sentence = contrast.sentence();
        match (contrast.list, &rounds_alone) {
            (List::Mode | List::Workload | List::ReadAt, _) if of_workloads.is_some() => {}
            (List::Mode, Some(rounds)) => result.push(format!("{sentence} {rounds}")),
            (List::Mode, None) => result.push(sentence),
            (List::Strategy, Some(_)) if of_workloads.is_none() => {}
            (List::Layout, _) if !contrast.claim.is_about(AVAILABLE) => {}
            (list, _) if result.is_empty() || !list.is_default(all) => result.push(sentence),
            // That loopback is faster than a network is no finding.
            (List::Profile, _) => {}
            _ => further.push(sentence),
        }
    }
    if let Some(outage) = outage(all, &lists) {
        result.insert(result.len().min(1), outage);
    }
    result.extend(conflicts(all, &lists));
    [result, further]
}

/// Those with refused writes come first, then the lists that the user chose.
fn contrasts<'a>(all: &'a [Row], lists: &[List]) -> Vec<Contrast<'a>> {
    let mut found: Vec<Contrast<'_>> = Vec::new();
    for list in if lists.is_empty() { &[List::Mode][..] } else { lists } {
        // Sizes can follow from the voters, and failures from the profile.
        let is_new = |new: &Contrast<'_>| {
            !found.iter().any(|known| new.rows.iter().all(|row| known.contains(row)))
        };
        let contrast = Contrast::new(*list, all, lists).filter(is_new);
        found.extend(contrast);
    }
    found.sort_by_cached_key(|it| (!it.has_refusals(), it.list.is_default(all)));
    found
}

/// A sentence on the row with wrong data, or else with the most writes undone, or else late.
fn outage(rows: &[Row], lists: &[List]) -> Option<String> {
    let done = |row: &Row| {
        (row.summary.diverged == 0, EVERYWHERE.value(row).unwrap_or(100.0), AVAILABLE.value(row))
    };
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
