//! Runs a few random histories of members that leave and return. `quorumor simulate --scenario laptops` runs more.

#![allow(clippy::disallowed_macros, reason = "reports seeds")]

use super::{Coverage, Scenario, run};
use crate::sim::story::Story;

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn random_histories_match_the_model() {
    let (mut failed, mut total) = (Vec::new(), Coverage::default());
    for seed in 1..41 {
        let (verdict, coverage) = run(Scenario::Merges, seed, None, None);
        total += coverage;
        if let Some(fault) = &verdict.fault {
            eprintln!(
                "seed {seed}, {} switches: {fault}\nreplay: {}\n",
                verdict.switches,
                verdict.replay()
            );
            failed.push(seed);
        } else if seed % 2 == 1 {
            assert!(coverage.answers_owed > 0, "seed {seed}: {coverage}");
            assert!(verdict.switches > 0, "seed {seed} has no switch");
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
fn random_histories_lose_nothing_quietly() {
    for seed in 1..13 {
        let (verdict, coverage) = run(Scenario::Losses, seed, None, None);
        assert_eq!(verdict.fault.as_ref().map(|it| &it.what), None, "{}", verdict.replay());
        assert!(coverage.keys_lossless > 0, "seed {seed}: {coverage}");
    }
}

/// A laptop retires the servers, and both sides restart with `--consistency strong`.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn random_histories_that_split_say_so() {
    let mut splits = 0;
    for seed in [6_001_024, 7_002_100] {
        let mut story = Story::default();
        let (verdict, _) = run(Scenario::Losses, seed, None, Some(&mut story));
        assert_eq!(verdict.fault.as_ref().map(|it| &it.what), None, "{}", verdict.replay());
        splits += usize::from(story.text().contains("two separate clusters have met"));
    }
    assert!(splits > 0, "these seeds no longer split: choose others");
}
