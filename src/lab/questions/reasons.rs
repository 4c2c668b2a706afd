//! Words the reason for a row's time to all nodes, from the `Explanation` of its first run.
//!
//! A reason is the end of a sentence that has just given the time. It names the `Cause` if one was found, and otherwise
//! the protocol's own steps.

use crate::lab::format::{listed, plain, short};
use crate::lab::results::explanation::{Cause, CauseKind, Explanation, Steps};
use crate::lab::summary::criteria::{TIME_TO_ALL, TIME_TO_ALL_P99};
use crate::lab::summary::row::Row;
use crate::text::{counted, printable};

/// More peers are counted instead of named.
const NAMES_MAX: usize = 3;

/// Returns the reason for the time of `row`. If the sentence has given that as an excess over the row `base`, the reason
/// is for the excess. Returns an empty text if nothing is known.
pub(super) fn of(row: &Row, base: Option<&Row>) -> String {
    let Some((explanation, ms)) = explanation(row).zip(TIME_TO_ALL.value(row)) else {
        return String::new();
    };
    let primary = explanation.primary();
    let base_cause = base.and_then(|base| self::explanation(base)?.cause.as_ref());
    // A cause that slows both rows alike does not explain their difference.
    let cause = explanation.cause.as_ref().filter(|cause| {
        base_cause.is_none_or(|it| it.peers != cause.peers || cause.kind == CauseKind::Disk)
            || cause.peers.iter().any(|peer| Some(peer.as_str()) == primary)
    });
    let excess_ms = ms - base.and_then(|base| TIME_TO_ALL.value(base)).unwrap_or(0.0);
    let reason = match (cause, explanation.steps) {
        (Some(cause), _) => because(cause, row, primary),
        (None, Some(steps)) => for_steps(steps, row, [ms, excess_ms]),
        (None, None) => String::new(),
    };
    let names_primary =
        |primary: &&str| cause.is_some_and(|cause| cause.peers.iter().any(|it| it == primary));
    match primary.filter(|primary| !names_primary(primary)) {
        Some(primary) => format!(" through its primary {}{reason}", printable(primary)),
        None => reason,
    }
}

fn explanation(row: &Row) -> Option<&Explanation> {
    row.runs[0].detail.explanation.as_ref()
}

fn because(cause: &Cause, row: &Row, primary: Option<&str>) -> String {
    let name = |peer: &String| {
        let role = if Some(peer.as_str()) == primary { "the primary " } else { "" };
        format!("{role}{}", printable(peer))
    };
    let peers = match cause.peers.len() {
        0 => "the links".to_owned(),
        ..=NAMES_MAX => listed(cause.peers.iter().map(name), "and"),
        count => format!("{} and {}", name(&cause.peers[0]), counted(count - 1, "other peer")),
    };
    let verb = |singular, plural| if cause.peers.len() == 1 { singular } else { plural };
    let (value, narrow) = (short(cause.value), "slowly, as through a narrow port");
    let fact = match cause.kind {
        CauseKind::Disk => format!("a disk sync takes {value} ms at {peers}"),
        CauseKind::Sending => format!("{peers} {} {narrow}", verb("sends", "send")),
        CauseKind::Receiving => format!("{peers} {} {narrow}", verb("receives", "receive")),
        CauseKind::Distance => format!("{peers} {} {value} ms away", verb("is", "are")),
        CauseKind::Link => format!("the link between {peers} takes {value} ms"),
        CauseKind::Loss => {
            format!("{peers} {} {:.0} % of the packets", verb("loses", "lose"), cause.value)
        }
    };
    if !cause.slows_median {
        return format!(", but {} at p99, because {fact}", TIME_TO_ALL_P99.formatted(row));
    }
    let others = cause.others_ms.filter(|_| !row.is_strong());
    let others = others.map(|ms| format!("; the others had a write after {} ms", short(ms)));
    format!(", because {fact}{}", others.unwrap_or_default())
}

/// Names the step that took most of `excess_ms`. The row's median write took `ms`.
fn for_steps(steps: Steps, row: &Row, [ms, excess_ms]: [f64; 2]) -> String {
    let Steps { total_ms, hops, network_ms, disk_ms } = steps;
    let is_most_of = |part_ms: f64, whole_ms: f64| part_ms > 0.0 && 2.0 * part_ms >= whole_ms;
    // The recorded writes met no other write. Under load, a write also waits for the syncs and messages of earlier ones.
    let queued_ms = ms - total_ms;
    if row.runs[0].result.relies_on_rounds() {
        let interval = plain(row.totals.interval_ms);
        let is_waiting = is_most_of(total_ms - network_ms, total_ms);
        let reason = format!(", mostly waiting for rounds, which come every {interval} ms");
        if is_waiting { reason } else { String::new() }
    } else if is_most_of(disk_ms, excess_ms - queued_ms.max(0.0))
        && is_most_of(2.0 * disk_ms, total_ms)
    {
        ", mostly for disk syncs".to_owned()
    } else if is_most_of(queued_ms, ms) {
        format!(" under load; a write alone took {} ms", short(total_ms))
    } else if !is_most_of(network_ms, total_ms) {
        String::new()
    } else if hops == 1 {
        ", the time of one message".to_owned()
    } else {
        format!(", for {hops} messages in a row")
    }
}
