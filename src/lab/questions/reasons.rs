//! Words the reason for a row's time to all nodes, from the `Explanation` of the run that gave this time.
//!
//! A reason is the end of a sentence that has just given the time. It names the causes of the median if there are any,
//! and otherwise the largest part of the account.

use crate::lab::format::{listed, plain, short};
use crate::lab::results::explanation::{Account, Cause, CauseKind, Part};
use crate::lab::summary::criteria::TIME_TO_ALL_P99;
use crate::lab::summary::row::Row;
use crate::text::{counted, printable};

/// More peers are counted instead of named.
const NAMES_MAX: usize = 3;

/// Returns the reason for the time of `row`, or an empty text if nothing is known. `said` is a row whose reason has been
/// given, and is not repeated.
pub(super) fn of(row: &Row, said: Option<&Row>) -> String {
    let Some(explanation) = row.explanation() else { return String::new() };
    let causes = explanation.causes();
    let primaries = Vec::from_iter(
        explanation.former_primary.as_deref().into_iter().chain(explanation.primary()),
    );
    let names_primary = causes.iter().flat_map(|it| &it.peers).any(|it| primaries.contains(&&**it));
    let facts = facts(causes, &primaries);
    let said_causes = said.and_then(Row::explanation).map_or(&[][..], |it| it.causes());
    let is_repeated = !names_primary
        && causes.len() == said_causes.len()
        && causes
            .iter()
            .zip(said_causes)
            .all(|(a, b)| (a.kind, &a.peers, a.slows_median) == (b.kind, &b.peers, b.slows_median));
    let because =
        if is_repeated { "for the same reason".to_owned() } else { format!("because {facts}") };
    let largest = explanation.account.as_ref().map(|it| largest_part(it, row)).unwrap_or_default();
    let reason = match causes.first() {
        Some(cause) if cause.slows_median => format!(", {because}"),
        Some(_) if !is_repeated => match TIME_TO_ALL_P99.value(row).filter(|it| it.is_finite()) {
            Some(_) => {
                format!("{largest}, and {} at p99 {because}", TIME_TO_ALL_P99.formatted(row))
            }
            None => format!("{largest}, and at times far longer {because}"),
        },
        _ => largest,
    };
    if primaries.is_empty() || names_primary {
        return reason;
    }
    let names = primaries.iter().map(|name| printable(name));
    format!(", through its primary {}{reason}", listed(names, "and later"))
}

/// `primaries` has the primary of the run, or its first and its last.
pub(super) fn facts(causes: &[Cause], primaries: &[&str]) -> String {
    let name = |peer: &String| {
        let role = match primaries {
            [first, _] if first == peer => "the first primary ",
            [.., last] if last == peer => "the primary ",
            _ => "",
        };
        format!("{role}{}", printable(peer))
    };
    let fact = |cause: &Cause| {
        let peers = match cause.peers.len() {
            0 => "the links".to_owned(),
            1..=NAMES_MAX => listed(cause.peers.iter().map(name), "and"),
            count => format!("{} and {}", name(&cause.peers[0]), counted(count - 1, "other peer")),
        };
        let verb = |singular, plural| if cause.peers.len() == 1 { singular } else { plural };
        let value = short(cause.value);
        match cause.kind {
            CauseKind::Disk => format!("a disk sync takes {value} ms at {peers}"),
            CauseKind::Sending => {
                format!("{peers} {} through a narrow port", verb("sends", "send"))
            }
            CauseKind::Receiving => {
                format!("{peers} {} through a narrow port", verb("receives", "receive"))
            }
            CauseKind::Distance => format!("{peers} {} {value} ms away", verb("is", "are")),
            CauseKind::Link => format!("the link between {peers} takes {value} ms"),
            CauseKind::Loss => format!("{peers} {} packets", verb("loses", "lose")),
            CauseKind::Processor => {
                format!(
                    "{peers} {} for a processor {:.0} % of the time",
                    verb("waits", "wait"),
                    cause.value
                )
            }
        }
    };
    let more = (causes.len() > NAMES_MAX).then(|| format!("{} more", causes.len() - NAMES_MAX));
    listed(causes.iter().take(NAMES_MAX).map(fact).chain(more), "and")
}

fn largest_part(account: &Account, row: &Row) -> String {
    let Some((part, fraction)) = account.largest_part() else { return String::new() };
    let extent = if fraction >= 0.5 { "mostly" } else { "in largest part" };
    let what = match (part, account.hops, account.copies_in_turn) {
        (Part::Distance, ..) if account.has_transfer => "the round trips of a transfer".to_owned(),
        (Part::Distance, ..=1, _) => "the distance of one message".to_owned(),
        (Part::Distance, hops, _) => format!("distance over {hops} messages in a row"),
        (Part::Port, _, copies @ 2..) => {
            format!("because the writer's port sends {copies} copies in turn")
        }
        (Part::Port, ..) => "waiting for ports".to_owned(),
        (Part::Round, ..) => {
            format!("waiting for rounds, which come every {} ms", plain(row.interval_ms))
        }
        _ => part.label().to_owned(),
    };
    format!(", {extent} {what}")
}
