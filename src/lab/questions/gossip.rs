//! `compare gossip`: how the time for a write to reach all nodes grows with the cluster size or the gossip interval,
//! with and without eager push.

use super::view::{Plot, Topic};
use super::{Attach, Experiment, Question, Study};
use crate::lab::format::{listed, short};
use crate::lab::summary::criteria::{MESSAGES_PER_WRITE, TIME_TO_ALL};
use crate::lab::summary::lists::{CLUSTER_SIZE, Parameter};
use crate::lab::summary::row::Row;
use crate::lab::summary::sweep::Swept;

/// Runs at a fixed request rate, and compares strategies and cluster sizes. It can also measure a running cluster
/// (`--attach`) without the user's help.
pub(super) const QUESTION: Question = Question {
    name: "gossip",
    default_flags: "--simulate --profiles=lan --nodes=4,16,64,256 --consistency=eventual --strategies=eager+push-pull,push-pull --writes=100 --rate=50",
    attach: Attach::Supported {
        default_flags: "--strategies=eager+push-pull,push-pull --interval=50ms,200ms,800ms --writes=100 --rate=25 --runs=1",
        is_unattended: true,
    },
    experiment: Experiment::FixedRate(Study {
        topic: TOPIC,
        compared_parameters: &[Parameter::Strategy, CLUSTER_SIZE],
        answer: |rows| answer(rows, Swept::Nodes),
    }),
};

/// The variant for a running cluster. Its size is fixed, so the interval varies instead.
pub(super) const ATTACHED: Study = Study {
    topic: Topic {
        title: "How does the time to all nodes follow the gossip interval?",
        plot: Plot::Curves(Swept::Interval, &[TIME_TO_ALL, MESSAGES_PER_WRITE]),
        ..TOPIC
    },
    compared_parameters: &[Parameter::Strategy, Parameter::Number(Swept::Interval)],
    answer: |rows| answer(rows, Swept::Interval),
};

/// The report's table and chart.
const TOPIC: Topic = Topic {
    title: "How fast does gossip reach all nodes?",
    includes_row: |row, _| row.summary.writes > 0 && !row.is_strong(),
    columns: |_| &[TIME_TO_ALL, MESSAGES_PER_WRITE],
    plot: Plot::Curves(Swept::Nodes, &[TIME_TO_ALL, MESSAGES_PER_WRITE]),
    note: "With eager push, a node sends each write at once, in a large cluster through relays. In a round, it compares its data \
        with one random peer, so a write takes about log n rounds. Theory is a Monte Carlo model of that, for equal links.",
};

/// Returns the sentences of the report's answer: the times at the lowest and the highest value of `axis`, first with
/// eager push and then with rounds alone. For rounds it adds the times that theory expects.
fn answer(rows: &[&Row], axis: Swept) -> Option<Vec<String>> {
    let mut sentences = Vec::new();
    for (is_eager, subject) in [(true, "pushes reached all nodes in"), (false, "rounds alone took")]
    {
        let of_strategy = rows.iter().copied().filter(|row| row.summary.eager == is_eager);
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
        sentences.push(format!("{subject} {}.", listed(times, "and")));
        let expected = first_and_last().map(|(_, row)| (TIME_TO_ALL.theory)(row).map(short));
        if !is_eager && let Some(expected) = expected.collect::<Option<Vec<_>>>() {
            sentences.push(format!("for rounds, theory expects {} ms.", listed(expected, "and")));
        }
    }
    Some(sentences)
}
