//! `compare gossip`: how the time for a write to reach all nodes grows with the cluster size or the gossip interval,
//! with and without eager push.

use super::view::{Plot, Topic};
use super::{Attach, Question, Study};
use crate::lab::format::{listed, short};
use crate::lab::summary::criteria::{MESSAGES_PER_WRITE, TIME_TO_ALL};
use crate::lab::summary::lists::{CLUSTER_SIZE, Parameter};
use crate::lab::summary::row::Row;
use crate::lab::summary::sweep::Swept;

pub(super) const QUESTION: Question = Question {
    name: "gossip",
    default_flags: "--simulate --profiles=lan --nodes=4,16,64,256 --consistency=eventual --strategies=eager+push-pull,push-pull --writes=100 --rate=50",
    attach: Attach::WithFlags(
        "--strategies=eager+push-pull,push-pull --interval=50ms,200ms,800ms --writes=100 --rate=25 --runs=1",
    ),
    attached_study: Some(ATTACHED),
    needs_gossip: true,
    ..Question::fixed_rate(TOPIC, &[Parameter::Strategy, CLUSTER_SIZE], |it| {
        answer(it, Swept::Nodes)
    })
};

/// The variant for a running cluster. Its size is fixed, so the interval varies instead.
const ATTACHED: Study = Study {
    topic: Topic {
        title: "How does the time to all nodes follow the gossip interval?",
        plot: Plot::Curves(Swept::Interval, &[TIME_TO_ALL, MESSAGES_PER_WRITE]),
        ..TOPIC
    },
    compared_parameters: &[Parameter::Strategy, Parameter::Number(Swept::Interval)],
    answer: |rows| answer(rows, Swept::Interval),
};

/// Growth counts as logarithmic if the last doublings add at most this many times as much as the earlier ones. If the time
/// were proportional to the size, they would add at least twice as much.
const LOGARITHMIC_FACTOR_MAX: f64 = 1.7;

/// The report's table and chart.
const TOPIC: Topic = Topic {
    title: "How fast does gossip reach all nodes?",
    includes_row: |row, _| row.writes > 0 && !row.is_strong(),
    columns: |_| &[TIME_TO_ALL, MESSAGES_PER_WRITE],
    plot: Plot::Curves(Swept::Nodes, &[TIME_TO_ALL, MESSAGES_PER_WRITE]),
    note: "With eager push, a node sends each write at once, in a large cluster through relays. In a round, it compares its data \
        with one random peer, so a write takes about log n rounds. Theory is a Monte Carlo model of that, for equal links.",
};

/// Returns the sentences of the report's answer: the times at the lowest and the highest value of `axis`, first with
/// eager push and then with rounds alone. For rounds it adds the times that theory expects, and how they grow.
fn answer(rows: &[&Row], axis: Swept) -> Option<Vec<String>> {
    let mut sentences = Vec::new();
    for (is_eager, subject) in [(true, "pushes reached all nodes in"), (false, "rounds alone took")]
    {
        let of_strategy = rows.iter().copied().filter(|row| row.eager == is_eager);
        let mut points =
            Vec::from_iter(of_strategy.filter_map(|row| Some((row.swept_value(axis)?, row))));
        points.sort_by(|(one, _), (other, _)| one.total_cmp(other));
        let Some((last, rest)) = points.split_last() else { continue };
        let first_and_last = || rest.first().into_iter().chain([last]);
        let times = first_and_last().map(|(value, row)| {
            format!(
                "{} with {}{}",
                TIME_TO_ALL.formatted(row),
                axis.label(*value),
                row.incomplete_suffix()
            )
        });
        let expected = first_and_last().map(|(_, row)| (TIME_TO_ALL.theory)(row).map(short));
        let expected = expected.collect::<Option<Vec<_>>>().filter(|_| !is_eager);
        let expected = expected.map(|it| format!("; theory expects {} ms", listed(it, "and")));
        sentences.push(format!(
            "{subject} {}{}.",
            listed(times, "and"),
            expected.unwrap_or_default()
        ));
        if !is_eager && axis == Swept::Nodes {
            sentences.extend(describe_growth(&points));
        }
    }
    Some(sentences)
}

/// Says whether the time of rounds alone grew with the logarithm of the size, in which case each doubling adds the same
/// time. `points` are the sizes in ascending order, with their rows. It takes three to tell.
fn describe_growth(points: &[(f64, &Row)]) -> Option<String> {
    let [first, .., next_to_last, last] = points else { return None };
    let per_doubling = |(from, small): &(f64, &Row), (to, large): &(f64, &Row)| {
        let ms = (TIME_TO_ALL.value(large)? - TIME_TO_ALL.value(small)?) / (to / from).log2();
        Some(ms).filter(|ms| ms.is_finite())
    };
    let (overall, at_the_end) = (per_doubling(first, last)?, per_doubling(next_to_last, last)?);
    (overall > 0.0).then(|| {
        if at_the_end <= LOGARITHMIC_FACTOR_MAX * per_doubling(first, next_to_last).unwrap_or(0.0) {
            format!(
                "that growth is logarithmic: each doubling of the nodes added about {} ms.",
                short(overall)
            )
        } else {
            "that growth was faster than logarithmic.".to_owned()
        }
    })
}
