//! `compare recovery`: the catch-up time of a node that returns with its data, compared with a new node that must fetch
//! everything.
//!
//! A `Joiner` says which of the two a row measures. That node was absent during the whole load, so the row's `writes`
//! are the writes that it missed.

use super::view::{Plot, Topic};
use super::{Attach, Question};
use crate::lab::format::times;
use crate::lab::plan::point::Joiner;
use crate::lab::summary::criteria::{CATCH_UP_BYTES, CATCH_UP_TIME};
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::ranking::{format_against, ratio, winner_and_loser};
use crate::lab::summary::row::Row;
use crate::lab::summary::sweep::Swept;
use crate::text::counted;

/// The network is slow, so that the bytes sent determine the time. On `lan`, CPU time would dominate.
pub(super) const QUESTION: Question = Question {
    name: "recovery",
    default_flags: "--missed=100,1000 --consistency=strong --profiles=narrow --keys=4000 --rate=1500",
    attach: Attach::Refused("it stops a node and adds a new one"),
    replay_flags: "--nodes 5 --rate 200 --deadline 1m",
    ..Question::fixed_rate(
        TOPIC,
        &[Parameter::Joiner, Parameter::Number(Swept::MissedWrites)],
        answer,
    )
};

/// The report's table and chart.
const TOPIC: Topic = Topic {
    title: "How long does a node take to catch up?",
    includes_row: |row, _| row.conditions.joiner.is_some(),
    columns: |_| &[CATCH_UP_TIME, CATCH_UP_BYTES],
    plot: Plot::Curves(Swept::MissedWrites, &[CATCH_UP_TIME, CATCH_UP_BYTES]),
    note: "From the node's first dial until it is a full member and agrees with its peers. A new node also fetches \
        the keys from before the writes. Traffic is that of all nodes meanwhile.",
};

/// Returns the sentences of the report's answer: one for the shortest absence, and one for the longest.
fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    let rows_of = |joiner| rows.iter().filter(move |it| it.conditions.joiner == Some(joiner));
    // Pair each returning node with the new node that missed as many writes.
    let mut pairs = Vec::from_iter(rows_of(Joiner::Returning).filter_map(|returning| {
        let new = rows_of(Joiner::New).find(|it| it.writes == returning.writes)?;
        Some((*returning, *new))
    }));
    pairs.sort_by_key(|(returning, _)| returning.writes);
    let (&(returning, new), rest) = pairs.split_first()?;
    let mut sentences = vec![describe_pair(returning, new)];
    sentences.extend(rest.last().map(|(returning, new)| describe_pair(returning, new)));
    if returning.measures.voters != new.measures.voters {
        sentences.push("their clusters had different numbers of voters.".to_owned());
    }
    Some(sentences)
}

/// Compares the catch-up times of both nodes. There is a winner only if the ranges of their runs do not overlap.
fn describe_pair(returning: &Row, new: &Row) -> String {
    let comparison = match (
        ratio(CATCH_UP_TIME, new, returning),
        winner_and_loser(CATCH_UP_TIME, returning, new),
    ) {
        (None, _) => "could not be ranked against".to_owned(),
        (_, None) => "was not clearly faster than".to_owned(),
        (Some(factor @ 1.0..), _) => format!("caught up {} sooner than", times(factor)),
        (Some(factor), _) => format!("took {} as long as", times(factor.recip())),
    };
    let (missed, figures) =
        (counted(returning.writes, "write"), format_against(CATCH_UP_TIME, returning, new));
    format!("after missing {missed}, a returning node {comparison} a new one ({figures}).")
}
