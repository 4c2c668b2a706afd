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

/// Disk syncs are named beside the messages if they take at least this share of the time.
const MINOR_SHARE_MIN: f64 = 0.2;

/// Returns the reason for the time of `row`. If the sentence has given that as an excess over the row `base`, the reason
/// is for the excess. Returns an empty text if nothing is known.
pub(super) fn of(row: &Row, base: Option<&Row>) -> String {
    let Some((explanation, ms)) = explanation(row).zip(TIME_TO_ALL.value(row)) else {
        return String::new();
    };
    let primaries = Vec::from_iter(
        explanation.former_primary.as_deref().into_iter().chain(explanation.primary()),
    );
    let is_at_primary =
        |cause: &Cause| cause.peers.iter().any(|it| primaries.contains(&it.as_str()));
    let base = base.and_then(self::explanation);
    // A delay that both rows have does not explain their difference. But loss and disks cost more with each step, and
    // the primary takes part in all steps.
    let cause = explanation.cause.as_ref().filter(|cause| {
        base.and_then(|it| it.cause.as_ref()).is_none_or(|it| it.peers != cause.peers)
            || matches!(cause.kind, CauseKind::Disk | CauseKind::Loss)
            || is_at_primary(cause)
    });
    let reason = match (cause, explanation.steps) {
        (Some(cause), _) => because(cause, row, &primaries),
        (None, Some(steps)) => for_steps(steps, base.and_then(|it| it.steps), row, ms),
        (None, None) => String::new(),
    };
    if primaries.is_empty() || cause.is_some_and(is_at_primary) {
        return reason;
    }
    let names = primaries.iter().map(|name| printable(name));
    format!(" through its primary {}{reason}", listed(names, "and later"))
}

fn explanation(row: &Row) -> Option<&Explanation> {
    row.runs[0].detail.explanation.as_ref()
}

/// `primaries` has the primary of the run, or its first and its last.
fn because(cause: &Cause, row: &Row, primaries: &[&str]) -> String {
    let name = |peer: &String| {
        let role = match primaries {
            [first, _] if first == peer => "the first primary ",
            [.., last] if last == peer => "the primary ",
            _ => "",
        };
        format!("{role}{}", printable(peer))
    };
    let peers = match cause.peers.len() {
        0 => "the links".to_owned(),
        1..=NAMES_MAX => listed(cause.peers.iter().map(name), "and"),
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
        return format!(", and {} at p99 because {fact}", TIME_TO_ALL_P99.formatted(row));
    }
    let others = cause.others_ms.filter(|_| !row.is_strong());
    let others = others.map(|ms| format!("; the others had a write after {} ms", short(ms)));
    format!(", because {fact}{}", others.unwrap_or_default())
}

/// Names the steps that took most of the time that a recorded write needed beyond the `base` one. The row's median write
/// took `ms`.
fn for_steps(steps: Steps, base: Option<Steps>, row: &Row, ms: f64) -> String {
    let base = base.filter(|base| base.total_ms < steps.total_ms).unwrap_or_default();
    let share =
        |part: fn(&Steps) -> f64| (part(&steps) - part(&base)) / (steps.total_ms - base.total_ms);
    let (network, disk) = (share(|it| it.network_ms), share(|it| it.disk_ms));
    let and_syncs = if disk >= MINOR_SHARE_MIN { " and disk syncs" } else { "" };
    if row.runs[0].result.relies_on_rounds() {
        let interval = plain(row.totals.interval_ms);
        let reason = format!(", mostly waiting for rounds, which come every {interval} ms");
        if network <= 0.5 { reason } else { String::new() }
    } else if disk >= 0.5 {
        ", mostly for disk syncs".to_owned()
    } else if ms >= 2.0 * steps.total_ms {
        // The recorded writes are not like the timed ones, which may have queued, or met another primary.
        format!("; a lone write afterwards took {} ms", short(steps.total_ms))
    } else if network + disk < 0.5 {
        String::new()
    } else if steps.hops == 1 {
        format!(", the time of one message{and_syncs}")
    } else {
        format!(", for {} messages in a row{and_syncs}", steps.hops)
    }
}
