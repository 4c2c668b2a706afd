//! Mutation tests for the checkers of strong mode: each test injects one bug and expects a checker to catch it.
//!
//! Most bugs break a rule that strong mode depends on, such as these: a read queries a majority, a write is
//! acknowledged only once it is decided, a voter acknowledges only durable records, and no node continues without a
//! majority.

use super::defect::Defect;
use super::plan::Plan;
use super::scenario::Scenario;
use super::strong_check::StrongChecker;
use super::trial;
use super::world::World;
use crate::protocol::model::level::{LEVEL_FIRST, LEVEL_MAX, LEVEL_MIN};
use crate::protocol::shard::InjectedBug;

/// The maximum number of seeds that a test tries.
const SEEDS_MAX: u64 = 60;

/// Asserts that one of `checkers` catches the bug at some seed, and that this seed passes without the bug. `nodes`
/// overrides the scenario's cluster size.
fn assert_caught(scenario: &str, bug: impl Fn(&mut Plan), nodes: Option<usize>, checkers: &[&str]) {
    let scenario = Scenario::named(scenario).expect("the scenario exists");
    let mut failed_checkers = Vec::new();
    for plan in (1..=SEEDS_MAX).map(|seed| scenario.plan(seed, nodes)) {
        let mut faulty = plan.clone().varied();
        bug(&mut faulty);
        let world = World::new(faulty, false);
        let mut strong_checker = StrongChecker::new(&world);
        // The checker `kept` looks for lost writes in the final values. To test it alone, turn off `sees`, which checks
        // every read and would report the loss first.
        strong_checker.skips_read_check = checkers == ["kept"];
        let violation = trial::run_with_checker(strong_checker, world, None).violation;
        failed_checkers.push(violation.as_ref().map(|it| it.checker));
        if violation.is_some_and(|violation| checkers.contains(&violation.checker)) {
            return assert_eq!(trial::run(plan, None).violation, None);
        }
    }
    panic!("{checkers:?} caught nothing in {SEEDS_MAX} seeds, which ended in {failed_checkers:?}");
}

fn inject(bug: InjectedBug) -> impl Fn(&mut Plan) {
    move |plan| plan.injected_bug = bug
}

/// A read that queries no other voter can return a stale value.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_read_without_a_majority_is_caught() {
    assert_caught("log", inject(InjectedBug::ReadsAlone), Some(3), &["linearizable"]);
}

/// A pipeline's `WATCH` goes through the log because of a TTL, while the `GET` after it queries a majority and
/// overtakes it.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_read_that_overtakes_another_is_caught() {
    for checker in ["lost-update", "order"] {
        assert_caught("log-brief", inject(InjectedBug::SplitsReads), Some(3), &[checker]);
    }
}

/// A write that its node has given up must not take effect later. The checker `past` watches for that.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_write_from_an_ended_term_is_caught() {
    for bug in [InjectedBug::IgnoresCutoffs, InjectedBug::SkipsCutoffs] {
        assert_caught("log-away", inject(bug), None, &["past"]);
    }
}

/// A TTL that starts from a lagging clock ends too soon. The checker `lease` measures locks in true time.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_lock_that_expires_early_is_caught() {
    for bug in [InjectedBug::StartsTtlsEarly, InjectedBug::TrustsOwnClocks] {
        assert_caught("log-away", inject(bug), None, &["lease"]);
    }
}

/// A write that is acknowledged before it is decided may never be committed.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn an_answer_before_the_decision_is_caught() {
    assert_caught("log", inject(InjectedBug::AnswersEarly), Some(3), &["linearizable"]);
}

/// A voter that acknowledges records before it syncs them can lose them in a crash.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn an_answer_before_the_sync_is_caught() {
    assert_caught(
        "log-flip-flop",
        inject(InjectedBug::SyncsLate),
        None,
        &["linearizable", "replay", "goes-on"],
    );
}

/// The flip-flop scenario: two nodes fail in turn and each continues alone, so each loses the other's writes. This is
/// why f+1 nodes do not suffice to tolerate f failures.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn continuing_without_a_majority_is_caught() {
    assert_caught(
        "log-flip-flop",
        inject(InjectedBug::ContinuesWithoutQuorum),
        Some(3),
        &["linearizable", "replay"],
    );
}

/// Shows that the workload includes scripts, transactions and a stream, and that their results are checked.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn defects_of_scripts_transactions_and_streams_are_caught() {
    for (defect, scenario, checker) in [
        (Defect::MisdirectsScripts, "log-brief", "linearizable"),
        (Defect::MisdirectsScripts, "toggle-brief", "kept"),
        (Defect::MisdirectsTransactions, "log-brief", "linearizable"),
        (Defect::MisdirectsTransactions, "toggle-brief", "kept"),
        (Defect::TrimsStreams, "log-brief", "stream"),
        (Defect::TrimsStreams, "toggle-brief", "stream"),
    ] {
        assert_caught(scenario, |plan| plan.defect = Some(defect), None, &[checker]);
    }
}

/// Nodes negotiate the wire level of this build, unless the seed limits them to an older one.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_trial_reaches_its_wire_level() {
    for (scenario, seed, level) in [
        ("log", 1, LEVEL_MAX),
        ("calm", 1, LEVEL_MAX),
        ("log", 2, LEVEL_MIN),
        ("log", 16, LEVEL_FIRST),
    ] {
        let plan = Scenario::named(scenario).expect("the scenario exists").plan(seed, Some(3));
        let mut world = World::new(plan.clone().varied(), false);
        while let Some(happening) = world.next(world.faults_end() + plan.detection) {
            world.perform(happening);
        }
        let levels: Vec<_> = world.shards().map(|(_, shard)| shard.wire_level()).collect();
        assert_eq!(levels, [level; 3], "{scenario} {seed}");
        assert_eq!(trial::run(plan, None).violation, None);
    }
}
