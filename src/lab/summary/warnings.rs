//! The caveats shown beside the numbers of a `compare` report's row (the runs of one configuration): incomplete work,
//! and results that are artefacts of the measurement.
//!
//! The table, the HTML page and the JSON all show these sentences.
//!
//! Instead of Quorumor's nodes, `compare` can also measure an *external store* or a *user's program* (`--program`). It
//! polls those to learn when a write has arrived. A run with a `joiner` measures how long one node takes to catch up
//! after the load.

use crate::lab::format::short;
use crate::lab::plan::config::CompareConfig;
use crate::lab::results::measures::Measures;
use crate::lab::results::note::Note;
use crate::lab::results::note::NoteKind::{FewWrites, Saturated, Warning};
use crate::lab::results::record::ReachedBy;
use crate::lab::results::run::Run;
use crate::lab::results::saturation::{BUSY_PERCENT_MAX, ISSUE_LAG_MS_MAX, QUEUED_PERCENT_MAX};
use crate::lab::results::statistics::Spread;
use crate::lab::results::verdict::Verdict;
use crate::lab::run::outside::WRITERS_MIN;
use crate::lab::summary::baseline::SAMPLES_MIN;
use crate::lab::summary::older;
use crate::lab::summary::row::Row;
use crate::lab::summary::sweep::Swept;
use crate::protocol::gossip::Peers;
use crate::protocol::model::config::FANOUT_DEFAULT;
use crate::text::printable;

/// The start of the caveat that the measuring machine was the limit.
pub(super) const SATURATED: &str = "machine saturated";

/// The highest acceptable use of a shared medium such as Wi-Fi. The figure counts only the bytes of messages. Packet
/// headers, acknowledgements and bursts come on top, so the medium's queue already fills at this percentage.
const MEDIUM_PERCENT_MAX: f64 = 60.0;

/// The highest acceptable p99 of the time between two polls of a user's program. A program that answers later has a
/// long queue of messages.
const RESOLUTION_MS_MAX: f64 = 250.0;

/// Polling is too coarse if fewer than this many polls fit into the median convergence time.
const POLLS_PER_CONVERGENCE_MIN: f64 = 4.0;

/// `lacks_connections` assumes that a burst has this many times as many writes in flight as the average.
const BURST_FACTOR: f64 = 3.0;

/// Describes the unacknowledged, unfinished and lost writes of a row, and its verdict unless that is ok. Returns `None`
/// if there is nothing to report.
pub(in crate::lab) fn describe_shortfall(runs: &[Run]) -> Option<String> {
    let sum = |count: fn(&Run) -> usize| runs.iter().map(count).fold(0, usize::saturating_add);
    let counts = [
        (
            sum(|it| it.writes.saturating_sub(it.acked)),
            "were not acknowledged, and count as slower than all others",
        ),
        (sum(|it| it.unfinished), "had not reached every replica at the deadline"),
        (sum(|it| it.lost), "are on no live replica"),
    ];
    let writes = sum(|it| it.writes);
    let parts = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| format!("{count} of {writes} writes {what}"));
    let verdict = runs.iter().map(|it| it.verdict).max().filter(|it| *it != Verdict::Ok);
    parts
        .chain(verdict.map(|it| format!("the verdict is \"{}\"", it.word())))
        .reduce(|all, next| format!("{all}; {next}"))
}

/// Returns the evidence that the measuring machine was the limit, if it was.
pub(in crate::lab) fn signs_of_saturation(row: &Row) -> Option<String> {
    let Row { busy_percent, measures, conditions, .. } = row;
    let signs = [
        busy_percent
            .filter(|it| *it > BUSY_PERCENT_MAX)
            .map(|it| format!("busiest thread at {it} %")),
        measures
            .queued_percent
            .filter(|it| *it > QUEUED_PERCENT_MAX)
            .map(|_| "other processes kept the nodes waiting for a core".to_owned()),
        measures
            .resolution_p99_ms
            .filter(|it| conditions.program.is_some() && *it > RESOLUTION_MS_MAX)
            .map(|it| {
                format!("the program's reads were {} ms apart (p99), unless it blocks", short(it))
            }),
        // Writes that were issued late suggest a busy machine, unless they waited for a connection to an external
        // store.
        describe_issue_lag(row).filter(|_| !lacks_connections(row)),
    ];
    let signs = signs.into_iter().flatten().reduce(|all, next| format!("{all}, {next}"))?;
    // Catch-up is measured after the load, so saturation during the load does not affect it.
    conditions.joiner.is_none().then_some(signs)
}

pub(super) fn saturation_caveat(signs: &str) -> Note {
    Saturated.note(format!("{SATURATED}: {signs}; the times are too high"))
}

/// Returns the caveats that follow from how a row was measured.
pub(in crate::lab) fn method_caveats(row: &Row) -> impl Iterator<Item = Note> {
    let run = &row.runs[0];
    let has_few_writes = (1..SAMPLES_MIN).contains(&row.writes) && row.conditions.joiner.is_none();
    let is_by_stamp =
        run.reached_by == ReachedBy::Stamp && row.conditions.external_system().is_none();
    let by_stamp =
        (is_by_stamp && row.conflicts > 0).then(|| Warning.note(older::BY_STAMP_WARNING));
    let few_writes =
        format!("with fewer than {SAMPLES_MIN} writes in a run, p99 is only its slowest write");
    let others = [
        describe_issue_lag(row)
            .filter(|_| lacks_connections(row))
            .map(|lag| format!("{lag}, because all connections waited for replies; lower --rate")),
        capped_fanout(run, &row.swept_axes),
        full_medium(run),
        coarse_polling(run),
    ];
    let others = others.into_iter().flatten().map(|text| Warning.note(text));
    by_stamp.into_iter().chain(has_few_writes.then(|| FewWrites.note(few_writes))).chain(others)
}

/// Says how much later than planned the writes were issued, if that is too late.
fn describe_issue_lag(row: &Row) -> Option<String> {
    let lag = row.issue_lag_p99_ms.filter(|it| *it > ISSUE_LAG_MS_MAX)?;
    Some(format!("writes were issued {} ms late (p99)", short(lag)))
}

/// Whether an external store replies so slowly that a burst of writes may find no free connection. The writes in flight
/// are estimated as the rate times the p99 latency, and compared with `WRITERS_MIN`, the fewest connections that
/// `compare` opens.
fn lacks_connections(row: &Row) -> bool {
    let in_flight = row.ack_ms.p99.max.map(|ms| row.rate * ms / 1e3);
    row.conditions.store.is_some() && in_flight > Some(WRITERS_MIN as f64 / BURST_FACTOR)
}

/// Returns a caveat if a user's program was polled so rarely that this inflates its convergence time.
fn coarse_polling(run: &Run) -> Option<String> {
    let resolution = run.conditions.program.as_ref().and(run.measures.resolution_p50_ms)?;
    (POLLS_PER_CONVERGENCE_MIN * resolution > run.converge_from_issue_ms.p50?).then(|| {
        "much of its time to all may be the wait for the next read; use slower links, as with --profiles glomers".to_owned()
    })
}

/// Returns a caveat if the messages nearly fill the bandwidth that all links share.
fn full_medium(run: &Run) -> Option<String> {
    let share = run.measures.medium_percent.filter(|it| *it > MEDIUM_PERCENT_MAX)?;
    let simulator_note =
        if run.simulated { ", and the simulator has no congestion control" } else { "" };
    Some(format!(
        "the messages need {share} % of the shared medium{simulator_note}; lower --rate or --values"
    ))
}

/// Returns a caveat if the nodes used a lower fan-out than the one that the user chose. The default fan-out counts as
/// chosen only if the rows compare fan-outs, or in the `classic` model of synchronous rounds.
fn capped_fanout(run: &Run, swept_axes: &[Swept]) -> Option<String> {
    let fanout = run.fanout;
    let depends_on_fanout = Swept::Fanout.value(run).is_some();
    let is_chosen =
        fanout != FANOUT_DEFAULT || run.conditions.classic || swept_axes.contains(&Swept::Fanout);
    if !(depends_on_fanout && is_chosen) {
        return None;
    }
    // A writer that has more peers than the fan-out pushes to a few of them, the hubs, which relay the push to the
    // others.
    let (peers, hubs) =
        (replica_count(run).saturating_sub(1), Peers::hub_count(replica_count(run), fanout));
    if fanout > peers {
        return Some(format!("the fan-out acts as {peers}, the number of peers"));
    }
    (hubs < fanout && fanout < peers && !run.conditions.classic).then(|| format!(
        "the fan-out acts as {hubs}, because a writer that cannot push to all {peers} peers uses as many relays \
         as the square root of the size at most"
    ))
}

/// Returns how many nodes hold each key.
fn replica_count(run: &Run) -> usize {
    run.shape().map_or(run.nodes, |shape| shape.replicas)
}

/// Returns notes on the parts of the profiles that had no effect or were emulated inaccurately.
pub(in crate::lab) fn profile_notes(config: &CompareConfig, runs: &[Run]) -> Vec<String> {
    missed_partitions(config, runs)
        .chain(out_of_range_nodes(config))
        .chain(wrong_delays(config, runs))
        .collect()
}

/// Returns a note for each profile whose emulated delay was off by half or more, in the median run.
fn wrong_delays(config: &CompareConfig, runs: &[Run]) -> impl Iterator<Item = String> {
    config.links.iter().filter_map(|links| {
        let name = links.profile.name();
        let median = |delay: fn(&Measures) -> Option<f64>| {
            let of_profile = runs.iter().filter(|it| it.profile == name);
            let delays = of_profile.map(|it| delay(&it.measures)).filter(Option::is_some);
            Spread::of(&delays.collect::<Vec<_>>()).median
        };
        let (planned, measured) = (median(|it| it.delay_planned_ms)?, median(|it| it.delay_measured_ms)?);
        ((measured - planned).abs() >= planned / 2.0).then(|| {
            format!(
                "The emulated delay is off: {} took {} ms instead of {}, because this machine is busy or has coarse timers. \
                 Use --simulate or slower links.",
                printable(name),
                short(measured),
                short(planned)
            )
        })
    })
}

/// Returns a note for each profile whose first network partition comes after the last write was issued.
fn missed_partitions(config: &CompareConfig, runs: &[Run]) -> impl Iterator<Item = String> {
    config.links.iter().filter_map(|links| {
        let cut_seconds = links.profile.first_cut()?.as_secs_f64();
        let of_profile = || runs.iter().filter(|it| it.profile == links.profile.name());
        if of_profile().any(|it| it.operation_count() as f64 / it.rate > cut_seconds) {
            return None;
        }
        let effect = if of_profile().any(|it| it.seconds > cut_seconds) {
            "The partition met only the writes that were still spreading"
        } else {
            "No partition was met"
        };
        Some(format!(
            "{effect}: {} cuts its links after {cut_seconds} s, when all writes had been \
             issued; more --writes show it.",
            printable(links.profile.name())
        ))
    })
}

/// Returns a note for each profile that names a node beyond the smallest cluster's size.
fn out_of_range_nodes(config: &CompareConfig) -> impl Iterator<Item = String> {
    config.links.iter().filter_map(|links| {
        let (node, size) = (links.profile.highest_node()?, *links.nodes.iter().min()?);
        let name = printable(links.profile.name());
        (node >= size).then(|| {
            format!("{name} names node {node}, which has no effect in a cluster of {size}.")
        })
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::lab::plan::config::tests::small_config;
    use crate::lab::results::run::tests::sample_run;

    /// The planned delay is 250 µs. Each case has the measured delays of three runs in µs, and a part of the note if
    /// one is expected.
    #[test]
    fn a_delay_that_is_off_by_half_in_most_runs_gets_one_note() {
        let run = |micros| {
            let mut run = sample_run(0, 1);
            // A run's delay is the median of its packets, so one packet that stalls for 90 ms changes nothing.
            let packets = [micros, 90_000, micros].map(Duration::from_micros).into_iter();
            run.measures.record_delays(packets.map(|it| (Duration::from_micros(250), it)));
            run
        };
        for (micros, expected) in [
            ([1_000, 250, 1_100], Some("lan took 1.00 ms instead of 0.250")),
            ([375; 3], Some("0.375 ms")),
            ([125; 3], Some("0.125 ms")),
            ([374, 250, 5_000], None),
        ] {
            // The last run has no measured delay, like that of a user's program.
            let runs = [&micros.map(run)[..], &[sample_run(0, 1)]].concat();
            let notes = profile_notes(&small_config(), &runs);
            assert_eq!(notes.len(), expected.iter().len(), "{notes:?}");
            assert!(expected.is_none_or(|it| notes[0].contains(it)), "{notes:?}");
        }
    }
}
