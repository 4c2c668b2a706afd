//! `compare partition`: which nodes accept writes while the network is split in two (the *cut*), what that costs, and how
//! soon the peers agree again. The answer describes the first run, which the timeline shows.

use super::view::{Plot, Topic};
use super::{Attach, Question, Study, first_row_per_mode, losses};
use crate::lab::format::{listed, short};
use crate::lab::plan::config::{CompareConfig, Consistency};
use crate::lab::results::faults::{Fate, FaultTimeline};
use crate::lab::results::statistics::Spread;
use crate::lab::summary::criteria::{
    AVAILABILITY, LONGEST_WAIT, Metric, Quantity, STALE_READ_SHARE, metric,
};
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::row::Row;
use crate::protocol::profile::Profile;
use crate::text::counted;

pub(super) const QUESTION: Question = Question {
    name: "partition",
    default_flags: "--profiles=split --nodes=5 --keys=50 --rate=100 --strategies=eager+push-pull",
    attach: Attach::WithFlags("--writes=6000 --rate=50 --keys=50 --runs=1"),
    attached_study: Some(ATTACHED),
    hinted_modes: &[Consistency::Eventual, Consistency::Strong],
    adjust: add_split,
    cuts_network: true,
    ends_metric: Some((WRITABLE_NODES, "the side that could write")),
    ..Question::fixed_rate(TOPIC, &[Parameter::Mode], answer)
};

/// Gives each profile that has no partition the one of `split`.
fn add_split(config: &mut CompareConfig, _has_deadline: bool) {
    let split = Profile::builtin("split").expect("a built-in profile");
    for links in &mut config.links {
        links.profile = links.profile.or_partitions_of(&split).into();
    }
}

/// The report's table and chart. A run has `cut_writers` only if writes were issued during a cut.
const TOPIC: Topic = Topic {
    title: "Who can write during a partition, and what is lost?",
    includes_row: |row, _| row.runs.iter().all(|it| it.cut_writers.is_some()),
    columns: |_| &[WRITABLE_NODES, AVAILABILITY, LONGEST_WAIT],
    plot: Plot::Faults,
    note: "A node can write if it acknowledges most of its writes while the cut lasts. A profile without a partition gets one \
        between its even and odd nodes, from 1 s to 4 s.",
};

/// The variant for a running cluster, whose clients also read.
const ATTACHED: Study = Study {
    topic: Topic {
        columns: |_| &[WRITABLE_NODES, AVAILABILITY, STALE_READ_SHARE, RECOVERY_TIME],
        note: "Every machine writes and reads the same keys, also while it is cut off. A node can write if it acknowledges most \
            of its writes during the cut. A read is stale if it misses a write that was acknowledged before it began.",
        ..TOPIC
    },
    compared_parameters: &[Parameter::Mode],
    answer,
};

/// The time from the end of the cut until all peers had the writes from before.
const RECOVERY_TIME: Metric = metric("Converged after", Quantity::OtherTime, |row| {
    Spread::of(&[timeline(row).and_then(FaultTimeline::recovery_ms).map(|(ms, _)| ms)])
});

/// How many nodes acknowledged most of their writes during the cut.
const WRITABLE_NODES: Metric = metric("Writing in the cut", Quantity::Count("node"), |row| {
    let per_run = row.runs.iter().map(|run| {
        let [writable, _targeted] = run.cut_writers?;
        Some(writable as f64)
    });
    Spread::of(&Vec::from_iter(per_run))
});

fn timeline(row: &Row) -> Option<&FaultTimeline> {
    row.runs[0].fault_timeline.as_ref()
}

/// Returns the sentences of the report's answer: who could write, what became of the requests, and how soon the peers
/// converged.
fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let modes = Vec::from_iter(first_row_per_mode(rows).into_iter().flatten());
    if modes.iter().any(|row| row.runs[0].cut_names() != modes[0].runs[0].cut_names()) {
        return Some(describe_different_cuts(&modes));
    }
    let mut lengths =
        Vec::from_iter(modes.iter().filter_map(|row| {
            timeline(row)?.outage().map(|(from, to)| format!("{:.1}", to - from))
        }));
    lengths.dedup();
    let cut = match &lengths[..] {
        [] => "the cut".to_owned(),
        _ if modes
            .iter()
            .filter_map(|row| timeline(row))
            .any(FaultTimeline::has_further_outage) =>
        {
            format!("cuts of up to {} s", listed(lengths, "and"))
        }
        [seconds] => format!("a cut of {seconds} s"),
        _ => format!("cuts of {} s", listed(lengths, "and")),
    };
    let writers = listed(modes.iter().filter_map(|row| describe_writers(row)), "and");
    let run = if modes.first()?.runs.len() > 1 { "in the first run, " } else { "" };
    let costs = Vec::from_iter(modes.iter().map(|row| describe_costs(row))).join("; ");
    let mut sentences =
        vec![format!("during {cut}, clients could write at {writers}."), format!("{run}{costs}.")];
    let recoveries = Vec::from_iter(modes.iter().filter_map(|row| describe_recovery(row)));
    if !recoveries.is_empty() {
        sentences
            .push(format!("after the cut, the peers converged in {}.", listed(recoveries, "and")));
    }
    // The answer has room for three sentences, and what is missing must be among them.
    if let Some(missing) = modes.iter().find_map(|row| losses::missing_records(timeline(row)?)) {
        sentences.insert(2, missing);
    }
    Some(sentences)
}

/// Describes each mode by itself, because the user has unplugged other machines for the second.
fn describe_different_cuts(modes: &[&Row]) -> Vec<String> {
    let each = modes.iter().map(|row| {
        let writers = describe_writers(row).map(|it| format!("clients could write at {it}; "));
        let (names, costs) = (row.runs[0].cut_names(), describe_costs(row));
        format!("with {names} away, {}{costs}.", writers.unwrap_or_default())
    });
    let missing = modes.iter().find_map(|row| losses::missing_records(timeline(row)?));
    let warning = "the cuts differed, so these are two experiments, and do not compare the modes.";
    [warning.to_owned()].into_iter().chain(each).chain(missing).collect()
}

fn describe_writers(row: &Row) -> Option<String> {
    // The targeted nodes are those to which clients sent writes during the cut.
    let [writable, targeted] = row.runs[0].cut_writers?;
    let qualifier = if targeted < row.nodes { " that got writes" } else { "" };
    let machines = timeline(row).filter(|_| !row.is_sharded()).map_or(&[][..], |it| &it.machines);
    let voters = match machines.iter().filter(|it| it.is_voter).count() {
        count if (1..machines.len()).contains(&count) => {
            format!(", with only {}", counted(count, "voter"))
        }
        _ => String::new(),
    };
    Some(format!("{writable} of {targeted} nodes{qualifier} in {} mode{voters}", row.mode_name()))
}

/// A row without a timeline has no count of delayed writes, and counts all unacknowledged ones as refused.
fn describe_costs(row: &Row) -> String {
    let (run, timeline) = (&row.runs[0], timeline(row));
    let [refused, unknown, delayed, discarded] = match timeline {
        Some(it) => {
            let discarded = it.count(Fate::Discarded).saturating_add(it.count(Fate::Lost));
            [it.count(Fate::Refused), it.count(Fate::Unknown), it.count(Fate::Waited), discarded]
        }
        None => [
            run.writes.saturating_sub(run.acked),
            0,
            0,
            run.lost.saturating_add(run.conflicts as usize),
        ],
    };
    let mut parts = Vec::new();
    parts.extend((refused > 0).then(|| format!("refused {}", counted(refused, "write"))));
    // Only the first count has the noun.
    let writes =
        |count: usize, is_first| if is_first { counted(count, "write") } else { count.to_string() };
    if unknown > 0 {
        parts.push(format!("left {} of unknown outcome", writes(unknown, parts.is_empty())));
    }
    if delayed > 0 {
        parts.push(format!("delayed {}", writes(delayed, parts.is_empty())));
    }
    parts.push(match (discarded, parts.is_empty()) {
        (0, true) => "lost no write".to_owned(),
        (0, false) => "lost none".to_owned(),
        (count, _) => format!("discarded {}", counted(count, "acknowledged write")),
    });
    parts.extend(timeline.and_then(|it| it.reads).map(|reads| match reads.stale {
        0 => "had no stale read".to_owned(),
        count => format!("had {}", counted(count as usize, "stale read")),
    }));
    format!("{} mode {}", row.mode_name(), listed(parts, "and"))
}

fn describe_recovery(row: &Row) -> Option<String> {
    let (ms, to_reconnect) = timeline(row)?.recovery_ms()?;
    let parts = to_reconnect.map(|linked| {
        format!(" ({linked:.0} to reconnect, {:.0} to merge)", ms.round() - linked.round())
    });
    let time = if parts.is_some() { format!("{ms:.0}") } else { short(ms) };
    Some(format!("{time} ms in {} mode{}", row.mode_name(), parts.unwrap_or_default()))
}
