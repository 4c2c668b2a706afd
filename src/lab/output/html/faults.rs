//! Draws what a failure or a partition did in each mode: a lane per machine, with its absences, its time as the primary
//! and the fates of its clients' writes.

use std::collections::BTreeSet;

use super::axis::Axis;
use super::chart::{Mark, Pen};
use super::panel::{LANES_MAX, Panel};
use super::{Figure, capitalized};
use crate::lab::format::{listed, short};
use crate::lab::results::faults::{Fate, FaultTimeline, Machine};
use crate::lab::summary::row::Row;
use crate::text::{counted, printable};

/// How far above its lane a machine's time as the primary is drawn, and how far below its discarded writes.
const OFFSET: f64 = 0.27;

/// Returns the figure and its legend for the rows that have a timeline.
pub(super) fn figure(rows: &[(&Row, String)]) -> Option<(Figure, Vec<(String, Pen)>)> {
    let timelines = Vec::from_iter(
        rows.iter().filter_map(|(row, label)| Some((row.runs[0].fault_timeline.as_ref()?, label))),
    );
    let seconds = timelines.iter().map(|(it, _)| it.seconds).reduce(f64::max)?;
    let panels = timelines.iter().map(|(timeline, label)| draw(timeline, label, seconds));
    // The other fates have no marker, and are named in the panels.
    let fates = [Fate::Refused, Fate::Unknown, Fate::Discarded, Fate::Lost];
    let met = fates
        .into_iter()
        .filter(|fate| timelines.iter().any(|(it, _)| it.counts.contains_key(fate)));
    let has_stale_reads = timelines.iter().any(|(it, _)| it.reads.is_some_and(|it| it.stale > 0));
    let legend = met.map(style).chain(has_stale_reads.then_some(("read an old value", Pen::STALE)));
    let legend = legend.map(|(text, pen)| (text.to_owned(), pen)).collect();
    let mut caption = String::from_iter((rows[0].0.runs.len() > 1).then_some("The first run. "));
    caption += "A tick is a write that was acknowledged in the usual time, and an orange bar one that waited longer. Only a sample is drawn.";
    let hidden_count = timelines[0].0.machines.len().saturating_sub(LANES_MAX);
    let has_shards = rows.iter().any(|(row, _)| row.is_strong() && row.is_sharded());
    caption.extend(
        (hidden_count > 0)
            .then(|| format!(" Not drawn: {}.", counted(hidden_count, "more machine"))),
    );
    caption.extend(has_shards.then_some(" The primary and the voters are those of one shard."));
    let machines = timelines.iter().flat_map(|(it, _)| &it.machines);
    let missing = machines.filter(|it| it.lacks_records);
    let missing = listed(BTreeSet::from_iter(missing.map(|it| printable(&it.name))), "and");
    if rows[0].0.runs[0].is_attached() && !missing.is_empty() {
        caption += &format!(" The writes at {missing} were not recorded.");
    }
    let svg = Panel::side_by_side(panels.collect());
    Some((Figure { title: "Machines over time", caption, svg }, legend))
}

fn style(fate: Fate) -> (&'static str, Pen) {
    match fate {
        Fate::Acknowledged => ("writes", Pen(2)),
        Fate::Waited => ("waiting", Pen(4)),
        Fate::Refused => ("write refused", Pen::REFUSED),
        Fate::Unknown => ("outcome unknown", Pen::UNKNOWN),
        Fate::Discarded => ("acknowledged, then discarded in a conflict", Pen::DISCARDED),
        Fate::Lost => ("acknowledged, but only at the failed machine", Pen::LOST),
    }
}

fn draw(timeline: &FaultTimeline, label: &str, seconds: f64) -> Panel {
    let machines = choose_machines(&timeline.machines);
    let mut lanes = Axis::lanes(&Vec::from_iter(machines.iter().map(|it| it.name.as_str())), 0.0);
    for ((_, label), _) in lanes.ticks.iter_mut().zip(&machines).filter(|(_, it)| it.is_voter) {
        *label += " (voter)";
    }
    let reads = timeline.reads.map(|it| format!(": {} of {} reads stale", it.stale, it.reads));
    let x = Axis::linear("Time in the run (s)", seconds);
    let mut panel =
        Panel::new([capitalized(label) + &reads.unwrap_or_default(), summary(timeline)], x, lanes);
    for (machine, lane) in machines.iter().zip(0..) {
        let y = f64::from(-lane);
        for (periods, word) in [(&machine.down, "down"), (&machine.cut_off, "cut off")] {
            for &(from, to) in periods {
                let (low, high) = (y - 0.47, y + 0.47);
                panel.add(Mark::Shade, [(from, low), (to, low), (to, high), (from, high)]);
                let has_run = machine.writes.iter().any(|(_, (at, _))| from < *at && *at < to);
                panel.name_step(if has_run { "cut off" } else { word }, Pen::GREY, from);
            }
        }
        for &(from, to) in &machine.primary {
            panel.add(Mark::Bar(Pen(0)), [(from, y + OFFSET), (to, y + OFFSET)]);
            panel.name_step(if from > 0.1 { "new primary" } else { "primary" }, Pen(0), from);
        }
        for &(fate, (issued, acked)) in &machine.writes {
            let (name, pen) = style(fate);
            if matches!(fate, Fate::Acknowledged | Fate::Waited) {
                panel.name_step(name, pen, issued);
            }
            match fate {
                Fate::Acknowledged => panel.add(Mark::Tick(pen), [(issued, y)]),
                Fate::Waited => panel.add(Mark::Bar(pen), [(issued, y), (acked, y)]),
                _ => panel.add(Mark::Markers(pen), [(issued, y - OFFSET)]),
            }
        }
        let stale_reads = machine.stale_reads.iter().map(|at| (*at, y + OFFSET));
        panel.add(Mark::Markers(Pen::STALE), stale_reads);
        for at in &machine.caught_up {
            panel.add(Mark::Markers(Pen::CAUGHT_UP), [(*at, y)]);
            panel.name_step("caught up", Pen::BLACK, *at);
        }
    }
    panel
}

/// Returns the machines to draw. In a large cluster, those that were away get at most half of the lanes.
fn choose_machines(all: &[Machine]) -> Vec<&Machine> {
    let mut indexes = Vec::from_iter(0..all.len());
    indexes.sort_by_key(|&index| {
        (all[index].primary.is_empty(), all[index].was_away() && index >= LANES_MAX / 2)
    });
    indexes.truncate(LANES_MAX);
    indexes.sort_unstable();
    indexes.into_iter().map(|index| &all[index]).collect()
}

/// Counts the writes that were not simply acknowledged, as in "500 writes: 12 waited up to 110 ms".
fn summary(timeline: &FaultTimeline) -> String {
    let total = timeline.counts.values().fold(0usize, |sum, count| sum.saturating_add(*count));
    let parts = Vec::from_iter(timeline.counts.iter().filter_map(|(fate, count)| {
        Some(match fate {
            Fate::Acknowledged => return None,
            Fate::Waited => format!("{count} waited up to {} ms", short(timeline.longest_wait_ms)),
            Fate::Refused => format!("{count} refused"),
            Fate::Unknown => format!("{count} unknown"),
            Fate::Discarded => format!("{count} discarded"),
            Fate::Lost => format!("{count} lost"),
        })
    }));
    let harm =
        if parts.is_empty() { "none waited or was lost".to_owned() } else { listed(parts, "and") };
    format!("{}: {harm}", counted(total, "write"))
}
