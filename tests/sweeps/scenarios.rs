//! Many seeds of every scenario, under all checkers.
//!
//! Each run is decided by its scenario and seed alone; how they are spread over threads changes
//! nothing. A failing run prints the command that repeats it and tells its story. The number of seeds
//! per scenario can be set by `QUORUMOR_TEST_SEEDS`, and the first one by `QUORUMOR_TEST_SEED_FIRST`.

use std::ops::ControlFlow;

use quorumor::lab::run::parallel;
use quorumor::server::Layout;
use quorumor::sim::load;
use quorumor::sim::partitioned::{self, Defect};
use quorumor::sim::scenario::{SCENARIOS, STRONG, SWITCHING, Scenario};
use quorumor::sim::story::Story;
use quorumor::sim::trial::{self, Verdict};

/// How many seeds of each scenario are run. Every 16 seeds cover all wire levels.
const SEEDS_DEFAULT: u64 = 32;

/// The same for partitioned clusters and large values, whose runs are longer.
const LONG_SEEDS_DEFAULT: u64 = 10;

/// The fewest mode switches per run, on average, while nodes die, freeze and are cut off.
const SWITCHES_PER_RUN_MIN: f64 = 20.0 / 3.0;

/// How many failures are reported in full.
const FAILURES_TOLD_MAX: usize = 10;

fn number_from_environment(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn run_all(scenarios: &[Scenario], first: u64, seeds: u64) -> Vec<Verdict> {
    let mut verdicts = Vec::new();
    let kinds = scenarios.len() as u64;
    let run = |number: u64| {
        let scenario = &scenarios[(number % kinds) as usize];
        trial::run(scenario.plan(first + number / kinds, None), None)
    };
    parallel::in_order(seeds * kinds, run, |verdict| {
        verdicts.push(verdict);
        ControlFlow::Continue(())
    });
    verdicts
}

/// What eventual mode promises.
#[test]
fn every_scenario_holds_over_many_seeds() {
    hold(SCENARIOS);
}

/// What strong mode and the switch promise.
#[test]
fn every_scenario_of_strong_mode_holds_over_many_seeds() {
    let verdicts = hold(STRONG);
    let crashes = verdicts.iter().filter(|verdict| verdict.scenario == "toggle-crash");
    let (runs, switches) =
        crashes.fold((0, 0), |sum, verdict| (sum.0 + 1, sum.1 + verdict.switches));
    let per_run = switches as f64 / runs as f64;
    assert!(runs < SEEDS_DEFAULT || per_run >= SWITCHES_PER_RUN_MIN, "{switches} switches");
}

/// What could spoil a switch, one by one.
#[test]
fn every_scenario_of_a_switch_holds_over_many_seeds() {
    hold(SWITCHING);
}

/// Placement and routing, through moves, crashes, partitions and switches.
#[test]
fn every_partitioned_scenario_holds_over_many_seeds() {
    let all = partitioned::SCENARIOS;
    hold_long_runs(all.len(), 100, |kind, seed| all[kind].run(seed, None, None));
}

#[test]
fn late_writes_of_a_retired_replica_raise_no_alarm() {
    let scenario = partitioned::SCENARIOS.iter().find(|it| it.name == "shards-orphans").unwrap();
    let violation = scenario.run(4, None, None).violation;
    assert_eq!(violation.map(|it| it.to_string()), None);
}

/// Only the member that is away has a write, and the cluster deletes its key with no backlog. The write survives, as
/// `docs/merging.md` says. The checker of partitioned clusters does not know that rule.
#[test]
#[ignore = "a known fault"]
fn known_fault_the_checker_rejects_a_write_that_survives_a_forgotten_delete() {
    let scenario = partitioned::Scenario::named("shards-orphans").unwrap();
    assert_eq!(scenario.run(910_482, None, None).violation, None);
}

/// Messages that waited during the pause bring the log's time to within the allowed skew.
#[test]
fn a_paused_machine_that_has_nearly_caught_up_grants_no_short_lock() {
    let scenario = STRONG.iter().find(|it| it.name == "log").unwrap();
    for seed in [31_070_300, 31_070_307] {
        let violation = trial::run(scenario.plan(seed, None), None).violation;
        assert_eq!(violation.map(|it| it.to_string()), None);
    }
}

#[test]
fn a_second_voter_does_not_confirm_the_short_lock_of_a_paused_machine() {
    let scenario = partitioned::Scenario::named("shards-away").unwrap();
    assert_eq!(scenario.run(42_070_304, None, None).violation, None);
}

/// Progress with large values on narrow links.
#[test]
fn every_scenario_with_pictures_holds_over_many_seeds() {
    let all = load::SCENARIOS;
    hold_long_runs(all.len(), 20, |kind, seed| all[kind].run(seed, None, None));
}

/// Runs the seeds of `kinds` scenarios, which must average over `writes_min` writes.
fn hold_long_runs(kinds: usize, writes_min: u64, run: impl Fn(usize, u64) -> Verdict + Sync) {
    let seeds = number_from_environment("QUORUMOR_TEST_SEEDS", LONG_SEEDS_DEFAULT);
    let first = number_from_environment("QUORUMOR_TEST_SEED_FIRST", 1);
    let kinds = kinds as u64;
    let run = |number: u64| run((number % kinds) as usize, first + number / kinds);
    let (mut failures, mut writes, mut switches) = (Vec::new(), 0, 0);
    parallel::in_order(seeds * kinds, run, |verdict| {
        failures
            .extend(verdict.violation.as_ref().map(|it| format!("{it}\n    {}", verdict.replay())));
        (writes, switches) = (writes + verdict.writes as u64, switches + verdict.switches);
        ControlFlow::Continue(())
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(
        writes > writes_min * seeds * kinds && switches > 0,
        "{writes} writes, {switches} switches"
    );
}

#[test]
fn every_partitioned_checker_notices_its_defect() {
    for (defect, scenario, checker) in [
        (Defect::AcknowledgesUnsynced, "shards-crash", "kept"),
        (Defect::ConfirmsUnsynced, "shards-grow", "copies"),
        (Defect::RepeatsBatches, "shards-grow", "counter"),
        (Defect::ReversesPipelines, "shards-grow", "order"),
        (Defect::IgnoresEarlierWrites, "shards-switch", "own-writes"),
        (Defect::ReadsLocally, "shards-strong", "linearizable"),
        (Defect::AnswersNilForErrors, "shards-strong", "nil"),
        (Defect::SkipsDeletes, "shards-crash", "resurrection"),
        (Defect::DiscardsOrphans, "shards-orphans", "kept"),
        (Defect::DropsEdits, "shards-grow", "rest"),
        (Defect::KeepsReplicas, "shards-grow", "explained"),
        (Defect::HidesVoters, "shards-replace", "tolerance"),
        (Defect::HidesLinks, "shards-blocked", "explained"),
        (Defect::MisdirectsScripts, "shards-grow", "nil"),
        (Defect::MisdirectsTransactions, "shards-grow", "nil"),
        (Defect::TrimsStreams, "shards-strong", "stream"),
    ] {
        let scenario = partitioned::Scenario::named(scenario).unwrap();
        let mut violations =
            (1..=99).filter_map(|seed| scenario.run_with_defect(seed, defect).violation);
        assert!(
            violations.any(|violation| violation.checker == checker),
            "{checker} misses {defect:?}"
        );
    }
}

#[test]
fn a_partitioned_run_is_replayed_from_its_seed_and_size() {
    let scenario = partitioned::Scenario::named("shards-mixed").unwrap();
    let (mut first, mut second) = (Story::default(), Story::default());
    let verdict = scenario.run(3, None, Some(&mut first));
    scenario.run(3, Some(verdict.nodes), Some(&mut second));
    assert!(first.text().contains("table ") && first.text() == second.text());
}

#[test]
fn a_partitioned_write_is_pushed_to_the_other_replicas_whatever_the_number_of_nodes() {
    for (nodes, shards, replicas) in [(6, 12, 1), (6, 12, 3), (48, 96, 3), (1_000, 256, 3)] {
        let layout = Layout::new(shards, replicas).unwrap();
        let traffic = partitioned::traffic(nodes, layout, 1).unwrap();
        assert_eq!(traffic.pushes_per_write(), (replicas - 1) as f64, "{nodes} nodes");
        assert!(traffic.routed > 0 && traffic.routed <= 2 * traffic.writes, "{traffic:?}");
    }
    assert!(partitioned::traffic(2, Layout::new(4, 3).unwrap(), 1).is_err());
}

#[allow(clippy::print_stdout, reason = "the figures are for people")]
fn hold(scenarios: &[Scenario]) -> Vec<Verdict> {
    let seeds = number_from_environment("QUORUMOR_TEST_SEEDS", SEEDS_DEFAULT);
    let first = number_from_environment("QUORUMOR_TEST_SEED_FIRST", 1);
    let mut verdicts = run_all(scenarios, first, seeds);

    verdicts.sort_by_key(|verdict| (verdict.scenario.clone(), verdict.seed));
    for scenario in scenarios {
        let of = || verdicts.iter().filter(|verdict| verdict.scenario == scenario.name);
        let (writes, steps): (usize, u64) =
            of().fold((0, 0), |sum, verdict| (sum.0 + verdict.writes, sum.1 + verdict.steps));
        let (died, conflicts): (usize, u64) =
            of().fold((0, 0), |sum, verdict| (sum.0 + verdict.died, sum.1 + verdict.conflicts));
        let switches: usize = of().map(|verdict| verdict.switches).sum();
        let failed = of().filter(|verdict| verdict.violation.is_some()).count();
        println!(
            "{:>19}: {} runs, {failed} failed; {writes} writes, {conflicts} conflicts, {died} died, {switches} switches, {steps} steps",
            scenario.name,
            of().count(),
        );
    }
    let failures: Vec<_> = verdicts.iter().filter(|verdict| verdict.violation.is_some()).collect();
    let mut by_checker = std::collections::BTreeMap::<_, u32>::new();
    for violation in failures.iter().filter_map(|verdict| verdict.violation.as_ref()) {
        *by_checker.entry(violation.checker).or_default() += 1;
    }
    eprintln!("{by_checker:?}");
    for verdict in failures.iter().take(FAILURES_TOLD_MAX) {
        if let Some(violation) = &verdict.violation {
            eprintln!("{violation}\n    {}", verdict.replay());
        }
    }
    assert!(failures.is_empty(), "{} of {} runs failed", failures.len(), verdicts.len());
    let writes: usize = verdicts.iter().map(|verdict| verdict.writes).sum();
    assert!(writes >= verdicts.len(), "runs write");
    verdicts
}

/// In these runs a change of the voters waits for a primary that is lost, on slow disks.
#[test]
fn a_lost_primary_does_not_hold_up_a_move() {
    for (scenario, seed) in
        [("shards-outvoted", 45), ("shards-outvoted", 51), ("shards-replace", 17)]
    {
        let verdict = partitioned::Scenario::named(scenario).unwrap().run(seed, None, None);
        assert!(verdict.violation.is_none(), "{}", verdict.replay());
    }
}

/// Replicas move while the mode switches and nodes are retired.
#[test]
fn a_move_during_a_switch_keeps_every_increment_and_finishes() {
    let scenario = partitioned::Scenario::named("shards-mixed").unwrap();
    for (seed, nodes) in [(77_100_039, 5), (918_273_035, 3)] {
        let verdict = scenario.run(seed, Some(nodes), None);
        assert_eq!(verdict.violation, None, "{}", verdict.replay());
    }
}

fn assert_pictures_hold(name: &str, seeds: &[u64]) {
    let scenario = load::Scenario::named(name).expect("it is a scenario");
    let verdicts = seeds.iter().map(|seed| scenario.run(*seed, None, None));
    let broken = Vec::from_iter(verdicts.filter(|it| it.violation.is_some()).map(|it| it.replay()));
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn rare_loads_with_pictures_make_progress() {
    assert_pictures_hold("pictures", &[900_223, 900_640, 900_820]);
}

#[test]
fn rare_loads_with_shards_make_progress() {
    assert_pictures_hold("shards-pictures", &[1_250_416, 31_070_311]);
}

/// While a change of the voters is pending on a congested medium, a backup with a window of 32 slots times out and fills
/// them all with empty proposals. The primary's window has one slot, so its writes wait until those are decided.
#[test]
#[ignore = "a known fault"]
fn known_fault_a_backup_with_a_wide_window_starves_the_primary() {
    assert_pictures_hold("shards-pictures", &[1_240_258]);
}

#[test]
fn late_writes_are_not_sent_again_for_a_voter_that_is_still_joining() {
    assert_pictures_hold("shards-pictures", &[128]);
}

#[test]
fn rare_loads_make_progress_during_an_upgrade() {
    assert_pictures_hold("pictures", &[900_122, 900_290, 900_810, 9_200_122]);
}

#[test]
fn a_growing_cluster_serves_after_its_faults() {
    let plan = Scenario::named("log-grows").expect("it is a scenario").plan(75, None);
    assert_eq!(trial::run(plan, None).violation, None);
}
