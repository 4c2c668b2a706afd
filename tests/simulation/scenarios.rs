//! One seed of every scenario, under all checkers. `tests/sweeps` runs the seeds from 1 on.

use quorumor::sim::partitioned;
use quorumor::sim::scenario::{SCENARIOS, STRONG, SWITCHING};
use quorumor::sim::trial::{self, Verdict};

fn assert_sound(verdicts: impl Iterator<Item = Verdict>) {
    let sound = verdicts.inspect(|it| assert_eq!(it.fault, None, "{}", it.replay()));
    assert!(sound.map(|it| it.writes).sum::<usize>() > 100);
}

#[test]
fn every_scenario_holds() {
    let all = SCENARIOS.iter().chain(STRONG).chain(SWITCHING);
    assert_sound(all.map(|it| trial::run(it.plan(0, None), None)));
}

#[test]
fn every_partitioned_scenario_holds() {
    assert_sound(partitioned::SCENARIOS.iter().map(|it| it.run(0, None, None)));
}
