//! `compare clocks`: how often a write loses to one that finished before it began, with Lamport clocks and with hybrid
//! clocks.

use super::view::{Plot, Topic};
use super::{Attach, Question};
use crate::lab::summary::criteria::OLDER_WON_SHARE;
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::ranking::beats;
use crate::lab::summary::row::Row;
use crate::protocol::state::clock::Clock;

pub(super) const QUESTION: Question = Question {
    name: "clocks",
    default_flags: "--clock=lamport,hybrid --profiles=split --keys=50 --consistency=eventual --strategies=eager+push-pull",
    attach: Attach::Refused("a node chooses its clock when it starts"),
    replay_flags: "--strategies push-pull",
    ends_metric: Some((OLDER_WON_SHARE, "the share of older writes that won")),
    ..Question::fixed_rate(TOPIC, &[Parameter::Clock], answer)
};

/// The smallest difference between the clocks' numbers of lost overwrites that is not attributed to chance.
const DIFFERENCE_MIN: u64 = 5;

/// The report's table and chart. It applies only if the rows have different clocks.
const TOPIC: Topic = Topic {
    title: "Does the later write win?",
    includes_row: |row, all| all.iter().any(|it| it.clock != row.clock),
    columns: |_| &[OLDER_WON_SHARE],
    plot: Plot::Bars,
    note: "An overwrite begins after another write to its key was acknowledged. The older write wins if it has the \
        higher stamp, which takes a node that has not seen it, as in a partition.",
};

/// Returns the sentences of the report's answer, or `None` unless both clocks were measured. A clock `beats` the other
/// if the older write won less often in each of its runs than in any of the other's.
fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let row_for = |clock| rows.iter().copied().find(|it| it.clock == clock);
    let (lamport, hybrid) = (row_for(Clock::Lamport)?, row_for(Clock::Hybrid)?);
    let older_won = |row: &Row| row.inversions.map_or(0, |it| it.older_won);
    let conclusion = match OLDER_WON_SHARE.value(lamport).zip(OLDER_WON_SHARE.value(hybrid)) {
        None => return Some(vec!["no key was overwritten: lower --keys.".to_owned()]),
        Some((0.0, 0.0)) => "the clock made no difference.",
        _ if older_won(lamport).abs_diff(older_won(hybrid)) < DIFFERENCE_MIN => {
            "that is no clear difference."
        }
        _ if beats(OLDER_WON_SHARE, hybrid, lamport) => {
            "hybrid clocks followed real time better, helped by the one wall clock that these nodes share."
        }
        _ if beats(OLDER_WON_SHARE, lamport, hybrid) => {
            "Lamport clocks followed real time better here."
        }
        _ => "that is no clear difference.",
    };
    let percentages = format!(
        "the older write won {} of the overwrites with Lamport clocks, and {} with hybrid clocks.",
        OLDER_WON_SHARE.formatted(lamport),
        OLDER_WON_SHARE.formatted(hybrid)
    );
    Some(vec![percentages, conclusion.to_owned()])
}
