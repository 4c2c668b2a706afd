//! The sentences that say how a comparison was measured, for the terminal and the HTML report.
//!
//! A `Row` is the repeated runs of one configuration, and its `swept_axes` are the numeric parameters that the rows'
//! labels name. With `Swept::MissedWrites`, the load is the writes that an absent node misses. Each row's label then
//! gives their number, so these sentences leave it out.

use crate::lab::format::{bytes, listed, number, plain, short};
use crate::lab::results::measures::Measures;
use crate::lab::results::run::Run;
use crate::lab::summary::difference::Difference;
use crate::lab::summary::row::{Row, split_by};
use crate::lab::summary::sweep::Swept;
use crate::protocol::model::config::Durability;
use crate::text::{counted, printable};

/// Returns a note on the error of times between machines, and on what it leaves certain, if a running cluster
/// (`--attach`) was measured.
pub(in crate::lab) fn clock_error_note(rows: &[Row]) -> Option<String> {
    let bound = rows.iter().filter_map(|row| row.clock_error_ms).reduce(f64::max)?;
    let order =
        Difference::of_modes(rows).filter(|it| it.is_clear).map(|it| match it.certain_ms() {
            ..=0.0 => ", but not which mode reached all nodes first".to_owned(),
            ms => format!(
                ", and that {} mode took at least {} ms longer",
                it.rows[1].mode_name(),
                short(ms)
            ),
        });
    Some(format!(
        "The peers share no clock: times between them have an error bound of {} ms. That leaves certain the \
         writers' waits and the disk syncs{}.",
        short(bound),
        order.unwrap_or_default()
    ))
}

/// Returns the kind of cluster and the size of the sample in few words, as in "Simulated, 3 runs of 200 writes,
/// durability none."
pub(in crate::lab) fn sample_sentence(rows: &[Row]) -> Option<String> {
    let run = &rows.first()?.runs[0];
    let mut sample = counted(rows.iter().map(|row| row.runs.len()).min()?, "run");
    if !rows[0].swept_axes.contains(&Swept::MissedWrites) {
        sample += &format!(" of {}", load_size(rows));
    }
    let cluster = if run.simulated { "Simulated" } else { "Real nodes" };
    Some(format!("{cluster}, {sample}, durability {}.", durabilities(rows)))
}

/// Returns a sentence on the `--durability` of the measured nodes.
pub(in crate::lab) fn durability_sentence<'a>(rows: impl IntoIterator<Item = &'a Row>) -> String {
    format!("Durability: {}.", durabilities(rows))
}

/// Lists the durabilities of the measured nodes, as in "always and interval".
fn durabilities<'a>(rows: impl IntoIterator<Item = &'a Row>) -> String {
    let runs = Vec::from_iter(rows.into_iter().flat_map(|row| &row.runs));
    let all = [Durability::Always, Durability::Interval, Durability::None].into_iter();
    let known = all.filter(|it| runs.iter().any(|run| run.durability.contains(it)));
    let known = listed(known.map(|it| it.to_string()), "and");
    if known.is_empty() {
        "unknown".to_owned()
    } else if runs.iter().any(|run| run.conditions.external_system().is_some()) {
        format!("{known} for Quorumor")
    } else {
        known
    }
}

/// Returns one sentence on the cluster, its load and its links.
pub(in crate::lab) fn set_up_sentence(rows: &[&Row]) -> String {
    // Formats a parameter's values among the rows, as "5" or "3 to 5".
    let value_range = |of: fn(&Run) -> f64| {
        let [low, high] = [f64::min, f64::max]
            .map(|pick| plain(rows.iter().map(|it| of(&it.runs[0])).fold(f64::NAN, pick)));
        if low == high { low } else { format!("{low} to {high}") }
    };
    let Some(run) = rows.first().map(|it| &it.runs[0]) else { return String::new() };
    let (nodes, rate, keys) =
        (value_range(|it| it.nodes as f64), value_range(|it| it.rate), counted(run.keys, "key"));
    let (size, conditions) = (bytes(run.value_bytes as f64), &run.conditions);
    let load = match conditions.workload {
        _ if conditions.joiner.is_some() => {
            format!("hold {keys} of {size}, and one node misses further writes")
        }
        Some(_) => format!("hold {keys} of {size}, and get {rate} requests a second"),
        None if run.rate < 1.0 => {
            format!("get a write of {size} every {} s", value_range(|it| it.rate.recip()))
        }
        None => format!("get {rate} writes of {size} a second, to {keys}"),
    };
    let networks = split_by(rows.iter().filter_map(|it| it.runs[0].network.as_deref()), |it| {
        printable(it.trim_end_matches('.'))
    });
    let links = Vec::from_iter(networks.into_iter().map(|(description, _)| description)).join("; ");
    let kind = if run.simulated { "simulated nodes" } else { "nodes on emulated links" };
    if run.is_attached() {
        format!("Set-up: {nodes} running peers on their own network {load}.")
    } else if links.is_empty() {
        format!("Set-up: {nodes} {kind} {load}.")
    } else {
        format!("Set-up: {nodes} {kind} {load} ({links}).")
    }
}

/// Returns the full description: the kind of cluster, how the runs were combined, and the load. Parameters that vary
/// between rows are left out.
pub(in crate::lab) fn description(rows: &[Row]) -> Option<String> {
    let row = rows.first()?;
    let run = &row.runs[0];
    let cluster = match (run.simulated, row.clock_error_ms) {
        _ if row.conditions.store.is_some() => "Measured from outside",
        (true, _) => "Simulated in virtual time, where processing takes no time",
        (false, Some(_)) => "Measured on a running cluster",
        (false, None) => "Measured on real nodes in one process, over QUIC on emulated links",
    };
    let run_counts = || rows.iter().map(|row| row.runs.len());
    let runs = match (run_counts().min()?, run_counts().max()?) {
        (_, 1) => "One run".to_owned(),
        (least, most) if least < most => {
            format!("Medians, with pooled shares and p99 to all, of {least} to {most} runs")
        }
        (_, runs) => format!("Medians, with pooled shares and p99 to all, of {runs} runs"),
    };
    let is_external_store = row.conditions.store.is_some();
    let is_fixed = |axis| !row.swept_axes.contains(&axis);
    let text_if = |applies: bool, text: String| if applies { text } else { String::new() };
    let load_phrase = load_size(rows);
    let keys = if is_fixed(Swept::MissedWrites) && !is_external_store {
        counted(rows.iter().map(|it| it.runs[0].keys).max()?, "key")
    } else {
        "distinct keys".to_owned()
    };
    Some(format!(
        "{cluster}. {runs} of {}{} to {keys}, with {}-byte values{} and seed {}. {}{}{}",
        if is_fixed(Swept::MissedWrites) { &load_phrase } else { "the missed writes" },
        text_if(is_fixed(Swept::Rate), format!(" at {}/s", run.rate)),
        run.value_bytes,
        text_if(
            is_fixed(Swept::Interval) && !is_external_store,
            format!(", rounds every {} ms", run.interval_ms)
        ),
        run.seed,
        durability_sentence(rows),
        batching_note(rows),
        programs_note(rows).unwrap_or_default(),
    ))
}

/// Returns a note on the flags that determine the figures of rows without eager push, if there are such rows.
pub(in crate::lab) fn batching_note(rows: &[Row]) -> &'static str {
    if !rows.iter().any(|it| it.runs[0].relies_on_rounds()) {
        return "";
    }
    " Rounds batch writes, so their messages per write fall as --rate and --writes rise. Their times follow \
     --interval, which is 1 s by default on a node."
}

/// Returns the size of one run's load, as in "200 writes".
fn load_size(rows: &[Row]) -> String {
    let noun = rows[0].conditions.workload.map_or("write", |_| "operation");
    counted(rows[0].runs[0].operation_count(), noun)
}

/// Returns a note on how the user's programs (`--program`) were measured, if there are any.
fn programs_note(rows: &[Row]) -> Option<String> {
    let programs =
        split_by(rows.iter().filter(|it| it.conditions.program.is_some()), |it| it.mode_name());
    let resolution = |(name, rows): &(String, Vec<&Row>)| {
        let worst = |of: fn(&Measures) -> Option<f64>| {
            number(rows.iter().filter_map(|it| of(&it.measures)).reduce(f64::max))
        };
        format!(
            "p50 {} ms and p99 {} ms for {name}",
            worst(|it| it.resolution_p50_ms),
            worst(|it| it.resolution_p99_ms)
        )
    };
    let resolutions =
        programs.iter().map(resolution).reduce(|all, next| format!("{all}; {next}"))?;
    Some(format!(
        " A program runs as one process per node, and gets each write as a number. It is polled with read, so an \
         arrival is timed late by at most the resolution: {resolutions}. Client messages are not counted. QUIC \
         resends Quorumor's lost packets, which a program must do itself, with messages that count."
    ))
}
