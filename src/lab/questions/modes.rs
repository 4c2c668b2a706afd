//! `compare modes`: the time for a write to reach all nodes in eventual and in strong mode, and the cost in stale reads
//! and messages.
//!
//! A `Row` is the repeated runs of one configuration. It is *complete* if every write was acknowledged and reached all
//! live replicas. One row `beats` another in a metric if all of its runs had a lower value.

use super::view::{Plot, Topic};
use super::{Attach, Experiment, Question, Study, first_row_per_mode};
use crate::lab::format::{listed, multiple, times};
use crate::lab::summary::criteria::{
    AVAILABILITY, MESSAGES_PER_WRITE, STALE_READ_SHARE, TIME_TO_ALL, WRITE_LATENCY,
};
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::ranking::{beats, format_against, ratio, winner_and_loser};
use crate::lab::summary::row::Row;

/// Runs at a fixed request rate, and compares modes and gossip strategies. It can also measure a running cluster
/// (`--attach`) without the user's help.
pub(super) const QUESTION: Question = Question {
    name: "modes",
    default_flags: "--quick --profiles=lan",
    attach: Attach::Supported {
        default_flags: "--quick --writes=100 --rate=50",
        is_unattended: true,
    },
    experiment: Experiment::FixedRate(Study {
        topic: TOPIC,
        compared_parameters: &[Parameter::Mode, Parameter::Strategy],
        answer,
    }),
};

/// The report's table and chart. Rows with experimental gossip (rumors or synchronous "classic" rounds) have their own.
pub(super) const TOPIC: Topic = Topic {
    title: "How long does a write take, and what does it cost?",
    includes_row: |row, _| {
        let conditions = &row.totals.conditions;
        row.summary.writes > 0 && conditions.rumor.is_none() && !conditions.classic
    },
    columns: |rows| {
        if are_all_served_in_time(rows) {
            &[WRITE_LATENCY, TIME_TO_ALL, STALE_READ_SHARE, MESSAGES_PER_WRITE]
        } else {
            &[AVAILABILITY, WRITE_LATENCY, TIME_TO_ALL, STALE_READ_SHARE]
        }
    },
    plot: Plot::Bars,
    note: "Issue to all is the time until the last node has a write. A stale read is one at another peer that misses \
        a write just acknowledged.",
};

/// Returns the sentences of the report's answer. If some clients were not served within a second, it gives the share
/// that was, instead of the times.
fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let mut rows = rows.to_vec();
    // Rows with eager push go first, so that one of them represents eventual mode.
    rows.sort_by_key(|row| !row.summary.eager);
    let modes = Vec::from_iter(first_row_per_mode(&rows).into_iter().flatten());
    if !are_all_served_in_time(&modes) {
        let per_mode = modes
            .iter()
            .map(|it| format!("{} in {} mode", AVAILABILITY.formatted(it), it.mode_name()));
        let shares = listed(per_mode, "and");
        return Some(vec![format!("the share of clients served within 1 s was {shares}.")]);
    }
    let main_sentence = match modes[..] {
        [eventual, strong] if eventual.totals.complete && strong.totals.complete => {
            compare_modes(eventual, strong)
        }
        _ => {
            let per_mode = modes.iter().map(|it| {
                if it.totals.complete {
                    format!(
                        "{} mode reached all nodes in {}",
                        it.mode_name(),
                        TIME_TO_ALL.formatted(it)
                    )
                } else {
                    format!("{} mode did not converge", it.mode_name())
                }
            });
            listed(per_mode, "and") + "."
        }
    };
    Some([main_sentence].into_iter().chain(describe_rounds_alone(&rows)).collect())
}

fn are_all_served_in_time(rows: &[&Row]) -> bool {
    rows.iter().all(|row| AVAILABILITY.value(row) == Some(100.0))
}

/// Says which mode reached all nodes sooner, and what that mode paid in stale reads or else in messages.
fn compare_modes(eventual: &Row, strong: &Row) -> String {
    let Some([fast, slow]) = winner_and_loser(TIME_TO_ALL, eventual, strong) else {
        let (figures, tradeoff) =
            (format_against(TIME_TO_ALL, eventual, strong), stale_reads_clause(eventual, strong));
        let tradeoff = tradeoff.unwrap_or_default();
        return format!("eventual mode was not clearly faster than strong ({figures}){tradeoff}.");
    };
    let factor = ratio(TIME_TO_ALL, slow, fast).map(|it| times(it) + " ").unwrap_or_default();
    let message_factor =
        ratio(MESSAGES_PER_WRITE, fast, slow).filter(|_| beats(MESSAGES_PER_WRITE, slow, fast));
    let messages_clause = message_factor.map(|it| format!(", but took {} the messages", times(it)));
    let tradeoff = stale_reads_clause(fast, slow).or(messages_clause);
    format!(
        "{} mode reached all nodes {factor}sooner than {} ({}){}.",
        fast.mode_name(),
        slow.mode_name(),
        format_against(TIME_TO_ALL, fast, slow),
        tradeoff.unwrap_or_default()
    )
}

/// Returns a clause on the stale reads of `row`, if it clearly has more of them than `other`.
fn stale_reads_clause(row: &Row, other: &Row) -> Option<String> {
    let share = if STALE_READ_SHARE.value(row)? < 100.0 {
        STALE_READ_SHARE.formatted(row) + " of "
    } else {
        String::new()
    };
    beats(STALE_READ_SHARE, other, row)
        .then(|| format!(", but {share}reads right after a write were stale"))
}

/// Returns a sentence on eventual mode without eager push, if that was measured. `rows` must have those with eager push
/// first.
fn describe_rounds_alone(rows: &[&Row]) -> Option<String> {
    let mut eventual = rows.iter().filter(|it| !it.is_strong());
    let eager = eventual.next()?;
    if !eager.summary.eager {
        return Some(
            "eventual mode ran with periodic rounds alone, without eager push.".to_owned(),
        );
    }
    let rounds_alone = eventual.next()?;
    let factor = multiple(ratio(MESSAGES_PER_WRITE, rounds_alone, eager)?);
    let messages = winner_and_loser(MESSAGES_PER_WRITE, rounds_alone, eager)
        .map(|_| format!(", with {factor} the messages"));
    Some(format!(
        "rounds alone took {}{}.",
        TIME_TO_ALL.formatted(rounds_alone),
        messages.unwrap_or_default()
    ))
}
