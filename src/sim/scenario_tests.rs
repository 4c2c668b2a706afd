//! Runs each scenario, except those of `absence`, under all checkers: once at the wire level of this build and once at
//! that of the previous release. Those of `scenario` also run by the oldest rules for stored data.
//! `tests/sweeps` runs more seeds.

use crate::sim::story::Story;
use crate::sim::trial::{self, Verdict};
use crate::sim::{load, partitioned, scenario};

/// A run's seed chooses its wire level. These seeds choose the oldest of stored data, that of this build, and that of
/// the previous release.
const OLDEST_LEVEL_SEED: u64 = 0;
const CURRENT_LEVEL_SEED: u64 = 1;
const PREVIOUS_LEVEL_SEED: u64 = 2;

/// Asserts that no run found a violation, and that the runs together had enough writes to mean something.
fn assert_all_pass(verdicts: impl Iterator<Item = Verdict>) {
    let passed = verdicts.inspect(|verdict| {
        if let Some(violation) = &verdict.violation {
            panic!("{violation}\n{}", verdict.replay());
        }
    });
    assert!(passed.map(|verdict| verdict.writes).sum::<usize>() > 100);
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn every_unpartitioned_scenario_passes() {
    for seed in [CURRENT_LEVEL_SEED, PREVIOUS_LEVEL_SEED, OLDEST_LEVEL_SEED] {
        assert_all_pass(scenario::all().map(|it| trial::run(it.plan(seed, None), None)));
    }
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn every_partitioned_scenario_passes() {
    for seed in [CURRENT_LEVEL_SEED, PREVIOUS_LEVEL_SEED] {
        assert_all_pass(partitioned::SCENARIOS.iter().map(|it| it.run(seed, None, None)));
    }
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn every_scenario_with_large_values_passes() {
    let run = |seed| load::SCENARIOS.iter().map(move |it| it.run(seed, None, None));
    assert_all_pass([PREVIOUS_LEVEL_SEED, CURRENT_LEVEL_SEED].into_iter().flat_map(run));
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_seed_chooses_the_wire_level() {
    for (seed, flag) in
        [(CURRENT_LEVEL_SEED, "--wire-level 32"), (PREVIOUS_LEVEL_SEED, "--wire-level 31")]
    {
        let mut traces: [Story; 3] = Default::default();
        trial::run(scenario::SCENARIOS[0].plan(seed, Some(1)), Some(&mut traces[0]));
        partitioned::SCENARIOS[0].run(seed, Some(1), Some(&mut traces[1]));
        load::SCENARIOS[0].run(seed, Some(3), Some(&mut traces[2]));
        assert!(traces.iter().all(|it| it.text().contains(flag)), "seed {seed}");
    }
}

/// `QUORUMOR_TEST_RUN='SCENARIO SEED [NODES]'` chooses the run. A failure prints its trace.
#[test]
#[allow(clippy::disallowed_methods, reason = "the environment only chooses the run")]
fn one_seed() {
    let run = std::env::var("QUORUMOR_TEST_RUN").unwrap_or("log 1".to_owned());
    let mut arguments = run.split_whitespace();
    let scenario = super::catalog::AnyScenario::named(arguments.next().expect("a scenario's name"));
    let seed = arguments.next().map_or(1, |it| it.parse().expect("a seed"));
    let nodes = arguments.next().map(|it| it.parse().expect("a number of nodes"));
    let mut story = Story::default();
    let (verdict, _) = scenario.expect("a scenario").run(seed, nodes, Some(&mut story));
    if let Some(violation) = verdict.violation {
        panic!("{}{violation}", story.text());
    }
}
