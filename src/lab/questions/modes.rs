//! `compare modes`: the time for a write to reach all nodes in eventual and in strong mode, and the cost in stale reads
//! and messages.
//!
//! A `Row` is the repeated runs of one configuration. It is *complete* if every write was acknowledged and reached all
//! live replicas. One row `beats` another in a metric if all of its runs had a lower value.

use super::view::{Plot, Topic};
use super::{Attach, Question, Study, Subject, by_mode};
use crate::lab::format::{listed, multiple, times};
use crate::lab::summary::criteria::{AVAILABLE, MESSAGES, STALE, TO_ALL, WRITER};
use crate::lab::summary::lists::List;
use crate::lab::summary::ranking::{against, beats, ratio, winner};
use crate::lab::summary::row::Row;

/// Runs at a fixed request rate, and compares modes and gossip strategies. It can also measure a running cluster
/// (`--attach`) without the user's help.
pub(super) const QUESTION: Question = Question {
    name: "modes",
    defaults: "--quick --profiles=lan",
    attach: Attach::With { defaults: "--quick --writes=100 --rate=50", is_unattended: true },
    subject: Subject::Load(Study { topic: TOPIC, lists: &[List::Mode, List::Strategy], answer }),
};

/// The report's table and chart. Rows with experimental gossip (rumors or synchronous "classic" rounds) have their own.
pub(super) const TOPIC: Topic = Topic {
    title: "How long does a write take, and what does it cost?",
    selects: |row, _| {
        let conditions = &row.totals.conditions;
        row.summary.writes > 0 && conditions.rumor.is_none() && !conditions.classic
    },
    columns: |rows| {
        if is_all_served(rows) {
            &[WRITER, TO_ALL, STALE, MESSAGES]
        } else {
            &[AVAILABLE, WRITER, TO_ALL, STALE]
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
    let modes = Vec::from_iter(by_mode(&rows).into_iter().flatten());
    if !is_all_served(&modes) {
        let per_mode =
            modes.iter().map(|it| format!("{} in {} mode", AVAILABLE.figure(it), it.level()));
        let shares = listed(per_mode, "and");
        return Some(vec![format!("the share of clients served within 1 s was {shares}.")]);
    }
    let first = match modes[..] {
        [eventual, strong] if eventual.totals.complete && strong.totals.complete => {
            compared(eventual, strong)
        }
        _ => {
            let per_mode = modes.iter().map(|it| {
                if it.totals.complete {
                    format!("{} mode reached all nodes in {}", it.level(), TO_ALL.figure(it))
                } else {
                    format!("{} mode did not converge", it.level())
                }
            });
            listed(per_mode, "and") + "."
        }
    };
    Some([first].into_iter().chain(rounds_alone(&rows)).collect())
}

fn is_all_served(rows: &[&Row]) -> bool {
    rows.iter().all(|row| AVAILABLE.value(row) == Some(100.0))
}

/// Says which mode reached all nodes sooner, and what that mode paid in stale reads or else in messages.
fn compared(eventual: &Row, strong: &Row) -> String {
    let Some([fast, slow]) = winner(TO_ALL, eventual, strong) else {
        let (figures, tradeoff) = (against(TO_ALL, eventual, strong), stale(eventual, strong));
        let tradeoff = tradeoff.unwrap_or_default();
        return format!("eventual mode was not clearly faster than strong ({figures}){tradeoff}.");
    };
    let factor = ratio(TO_ALL, slow, fast).map(|it| times(it) + " ").unwrap_or_default();
    let messages = ratio(MESSAGES, fast, slow).filter(|_| beats(MESSAGES, slow, fast));
    let tradeoff =
        stale(fast, slow).or(messages.map(|it| format!(", but took {} the messages", times(it))));
    format!(
        "{} mode reached all nodes {factor}sooner than {} ({}){}.",
        fast.level(),
        slow.level(),
        against(TO_ALL, fast, slow),
        tradeoff.unwrap_or_default()
    )
}

/// Returns a clause on the stale reads of `row`, if it clearly has more of them than `other`.
fn stale(row: &Row, other: &Row) -> Option<String> {
    let share = if STALE.value(row)? < 100.0 { STALE.figure(row) + " of " } else { String::new() };
    beats(STALE, other, row).then(|| format!(", but {share}reads right after a write were stale"))
}

/// Returns a sentence on eventual mode without eager push, if that was measured. `rows` must have those with eager push
/// first.
fn rounds_alone(rows: &[&Row]) -> Option<String> {
    let mut eventual = rows.iter().filter(|it| !it.is_strong());
    let eager = eventual.next()?;
    if !eager.summary.eager {
        return Some(
            "eventual mode ran with periodic rounds alone, without eager push.".to_owned(),
        );
    }
    let rounds = eventual.next()?;
    let factor = multiple(ratio(MESSAGES, rounds, eager)?);
    let messages = winner(MESSAGES, rounds, eager).map(|_| format!(", with {factor} the messages"));
    Some(format!("rounds alone took {}{}.", TO_ALL.figure(rounds), messages.unwrap_or_default()))
}
