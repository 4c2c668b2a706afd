//! Runs a few random histories of members that leave and return. `quorumor simulate --scenario laptops` runs more.

#![allow(clippy::disallowed_macros, reason = "reports seeds")]

use super::{Coverage, Scenario, run};
use crate::sim::story::Story;

/// The cluster's replies and keys must match a reference model of the merge rules.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn random_histories_match_the_model() {
    let (mut failed, mut total) = (Vec::new(), Coverage::default());
    for seed in 1..41 {
        let (result, coverage) = run(Scenario::Merges, seed, None, None);
        total += coverage;
        if let Some(violation) = &result.violation {
            eprintln!(
                "seed {seed}, {} switches: {violation}\nreplay: {}\n",
                result.switches,
                result.replay()
            );
            failed.push(seed);
        } else if seed % 2 == 1 {
            // Odd seeds always switch the mode. They never fill their backlog, so the model must have checked the exact
            // value of every key. `answers_owed` counts the requests that had to be answered, and were.
            assert!(coverage.answers_owed > 0, "seed {seed}: {coverage}");
            assert!(result.switches > 0, "seed {seed} has no switch");
            assert!(
                coverage.keys > 0 && coverage.keys_exact == coverage.keys,
                "seed {seed}: {coverage}"
            );
        }
    }
    eprintln!("{total}");
    assert!(failed.is_empty(), "the seeds {failed:?} fail");
}

/// A key must keep all that a single Redis server would keep, unless a conflict or an orphan reports the loss.
/// `keys_lossless` counts the keys without such a report.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn random_histories_lose_nothing_silently() {
    for seed in 1..13 {
        let (result, coverage) = run(Scenario::Losses, seed, None, None);
        assert_eq!(result.violation.as_ref().map(|it| &it.what), None, "{}", result.replay());
        assert!(coverage.keys_lossless > 0, "seed {seed}: {coverage}");
    }
}

/// In these seeds a roaming member (a laptop) retires the members that stay in the office (the servers). Both sides
/// then restart with `--consistency strong`, and so form two separate strong clusters. They must report that when they
/// meet again.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn random_histories_report_a_split_cluster() {
    let mut splits = 0;
    for seed in [6_001_024, 7_002_100] {
        let mut story = Story::default();
        let (result, _) = run(Scenario::Losses, seed, None, Some(&mut story));
        assert_eq!(result.violation.as_ref().map(|it| &it.what), None, "{}", result.replay());
        splits += usize::from(story.text().contains("two separate clusters have met"));
    }
    assert!(splits > 0, "these seeds no longer split: choose others");
}
