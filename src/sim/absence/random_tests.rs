//! Runs a few random histories of members that leave and return. `quorumor simulate --scenario laptops` runs more.

#![allow(clippy::disallowed_macros, reason = "reports seeds")]

use super::{Coverage, Scenario, run};
use crate::sim::story::Story;

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn random_histories_match_the_model() {
    let (mut failed, mut total) = (Vec::new(), Coverage::default());
    for seed in 1..41 {
        let (result, coverage) = run(Scenario::Merges, seed, None, None);
        total += coverage;
        if let Some(fault) = &result.fault {
            eprintln!(
                "seed {seed}, {} switches: {fault}\nreplay: {}\n",
                result.switches,
                result.replay()
            );
            failed.push(seed);
        } else if seed % 2 == 1 {
            // Odd seeds always switch the mode. They never fill their backlog, so every key must have been compared
            // exactly.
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

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn random_histories_lose_nothing_silently() {
    for seed in 1..13 {
        let (result, coverage) = run(Scenario::Losses, seed, None, None);
        assert_eq!(result.fault.as_ref().map(|it| &it.what), None, "{}", result.replay());
        assert!(coverage.keys_lossless > 0, "seed {seed}: {coverage}");
    }
}

/// In these seeds a laptop retires the servers, and both sides restart with `--consistency strong`. The two clusters
/// then meet.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn random_histories_report_a_split_cluster() {
    let mut splits = 0;
    for seed in [6_001_024, 7_002_100] {
        let mut story = Story::default();
        let (result, _) = run(Scenario::Losses, seed, None, Some(&mut story));
        assert_eq!(result.fault.as_ref().map(|it| &it.what), None, "{}", result.replay());
        splits += usize::from(story.text().contains("two separate clusters have met"));
    }
    assert!(splits > 0, "these seeds no longer split: choose others");
}
