//! `compare voters`: crashes a growing number of voters, until the rest refuse writes. Its answer checks the rule that
//! 2f+1 voters survive f failures.

use std::collections::BTreeMap;
use std::time::Duration;

use super::view::{Plot, Topic};
use super::{Attach, Question};
use crate::lab::format::listed;
use crate::lab::plan::config::CompareConfig;
use crate::lab::summary::criteria::{AVAILABILITY, MESSAGES_PER_WRITE, TIME_TO_ALL};
use crate::lab::summary::lists::{CLUSTER_SIZE, NODES_DOWN, Parameter};
use crate::lab::summary::row::Row;
use crate::lab::summary::sweep::Swept;
use crate::protocol::wire::ledger::VOTERS_MAX;

pub(super) const QUESTION: Question = Question {
    name: "voters",
    default_flags: "--voters=3,5,7 --writes=100",
    attach: Attach::Refused("it stops nodes until the rest refuse writes"),
    adjust: shorten_deadline,
    ..Question::fixed_rate(
        TOPIC,
        &[Parameter::Mode, Parameter::Voters, CLUSTER_SIZE, NODES_DOWN],
        answer,
    )
};

/// The runs without a majority can never converge, and would wait for the whole deadline. So the default deadline is
/// short: `DEADLINE + FAILOVER_HOPS * longest link latency`, which is enough for several failovers.
const DEADLINE: Duration = Duration::from_secs(2);
const FAILOVER_HOPS: u32 = 300;

fn shorten_deadline(config: &mut CompareConfig, has_deadline: bool) {
    let pairs = || (0..VOTERS_MAX).flat_map(|from| (0..VOTERS_MAX).map(move |to| (from, to)));
    let links = config.links.iter().flat_map(|it| pairs().map(|(a, b)| it.profile.link(a, b)));
    let failover_time = links.map(|it| it.latency).max().unwrap_or_default() * FAILOVER_HOPS;
    if !has_deadline {
        config.deadline = DEADLINE + Duration::from_secs(failover_time.as_secs());
    }
}

/// The report's table and chart, for comparisons with `--voters` in which the number of crashed nodes varies.
const TOPIC: Topic = Topic {
    title: "How many failures do 2f+1 voters survive?",
    includes_row: |row, all| {
        row.writes > 0
            && row.swept_axes.contains(&Swept::Down)
            && all.iter().any(|it| it.conditions.voters_wanted.is_some())
    },
    columns: |_| &[AVAILABILITY, TIME_TO_ALL, MESSAGES_PER_WRITE],
    plot: Plot::Curves(Swept::Down, &[AVAILABILITY]),
    note: "Random voters crash as the load begins. A cluster survives if it still acknowledges writes and brings them \
        to the nodes that are up.",
};

/// Returns the sentences of the report's answer: how many failures each number of voters survived, how many stopped it,
/// and whether that contradicts the rule.
fn answer(rows: &[&Row]) -> Option<Vec<String>> {
    // For each number of voters and of failures: whether the cluster survived in all such rows.
    let mut survival = BTreeMap::<usize, BTreeMap<usize, bool>>::new();
    // Count only the crashes at the start of the load, and skip rows with faults scheduled during it.
    for row in rows.iter().copied().filter(|it| it.conditions.faults.is_none()) {
        let Some(voters) = row.conditions.voters_wanted else { continue };
        *survival.entry(voters).or_default().entry(row.conditions.down).or_insert(true) &=
            row.complete || kept_serving(row);
    }
    if survival.is_empty() {
        return None;
    }
    // Both lists hold (voters, failures): the most failures that were survived before writes first stopped, and the
    // fewest that stopped the writes.
    let (mut most_survived, mut fewest_fatal, mut matches_theory) = (Vec::new(), Vec::new(), true);
    for (&voters, by_failures) in &survival {
        let last_survived = by_failures.iter().take_while(|(_, is_up)| **is_up).last();
        most_survived.extend(last_survived.map(|(down, _)| (voters, *down)));
        let first_fatal = by_failures.iter().find(|(_, is_up)| !**is_up);
        fewest_fatal.extend(first_fatal.map(|(down, _)| (voters, *down)));
        matches_theory &=
            by_failures.iter().all(|(down, is_up)| *is_up == (*down < voters.div_ceil(2)));
    }
    let sentence = |pairs: &[(usize, usize)], verb| {
        let (voters, down): (Vec<_>, Vec<_>) = pairs.iter().copied().unzip();
        (!pairs.is_empty()).then(|| {
            format!("{} {verb} {}.", list_counts(&voters, "voter"), list_counts(&down, "failure"))
        })
    };
    // The limits are known exactly if each number of voters stopped at one failure more than it survived.
    let is_exact = fewest_fatal
        .iter()
        .copied()
        .eq(most_survived.iter().map(|&(voters, down)| (voters, down + 1)));
    let stop_sentence = if is_exact {
        Some("one more failure stopped the writes.".to_owned())
    } else {
        sentence(&fewest_fatal, "stopped at").or(Some("no more were tried.".to_owned()))
    };
    // "Survived at least 0 failures" would say nothing.
    most_survived.retain(|(_, down)| is_exact || *down > 0);
    let verb = if is_exact { "survived" } else { "survived at least" };
    let rule = "Unless --deadline was too short, that contradicts the rule that 2f+1 voters survive f failures.";
    let all =
        [sentence(&most_survived, verb), stop_sentence, (!matches_theory).then(|| rule.to_owned())];
    Some(all.into_iter().flatten().collect())
}

/// Whether every run of the row acknowledged some writes, and replicated all of those.
///
/// Requiring that all writes succeed (`row.complete`) would be too strict: on slow links a few time out while a new
/// primary takes over. A log that has lost its majority acknowledges none, so this test still tells a takeover from a
/// lost majority. With several shards it could not, because the other shards go on when one has stopped. So this is
/// false for any run that compares shard layouts.
fn kept_serving(row: &Row) -> bool {
    row.runs.iter().all(|run| run.layout.is_none() && run.acked > 0 && run.converged == run.acked)
}

/// Lists numbers with their noun, as in "3, 5 and 7 voters".
fn list_counts(counts: &[usize], noun: &str) -> String {
    let plural = if counts == [1] { "" } else { "s" };
    format!("{} {noun}{plural}", listed(counts.iter().map(usize::to_string), "and"))
}
