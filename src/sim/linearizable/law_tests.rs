//! Property tests of the linearizability checker: each of its algorithms (`witness`, `zones` and `search`) accepts the
//! histories of a single unreplicated copy, and rejects those that brute force rejects.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::history::{Action, Answer, History, Operation, Outcome, Witness};
use super::model::{self, Value};
use super::{Budget, Verdict, search, witness, zones};
use crate::protocol::model::time::Time;

/// The parameters of a random history.
#[derive(Clone, Copy)]
struct HistoryParameters {
    clients: usize,
    operations: usize,
    /// Whether the history has only reads, and writes of unique values, so that `zones` applies.
    suits_zones: bool,
    /// One in this many operations has an unknown outcome.
    unknown_one_in: u64,
    /// The longest delay from invocation to effect, and from effect to answer.
    delay_nanos: u64,
}

const SMALL: HistoryParameters = HistoryParameters {
    clients: 3,
    operations: 7,
    suits_zones: false,
    unknown_one_in: 4,
    delay_nanos: 6,
};

fn draw_action(random: &mut fastrand::Rng, suits_zones: bool, number: usize) -> Action {
    match random.u8(..if suits_zones { 2 } else { 7 }) {
        0 => Action::Read,
        1 if suits_zones => Action::Write(format!("v{number}")),
        1 => Action::Write(random.u8(..3).to_string()),
        2 => Action::Delete,
        3 => {
            let expected = random.bool().then(|| random.u8(..3).to_string());
            Action::CompareAndSet { expected, new: random.u8(..3).to_string() }
        }
        4 => Action::Append(random.u8(..2).to_string()),
        _ => Action::Increment(i64::from(random.u8(1..3))),
    }
}

/// Generates a linearizable history: that of a single copy whose answers are delayed and sometimes lost.
fn single_copy_history(random: &mut fastrand::Rng, parameters: HistoryParameters) -> History {
    let mut planned = Vec::new();
    let mut free_at = vec![0; parameters.clients];
    for number in 0..parameters.operations {
        let client = random.usize(..parameters.clients);
        let sent = free_at[client] + random.u64(..parameters.delay_nanos);
        let effect_at = sent + random.u64(..parameters.delay_nanos);
        let answered = effect_at + random.u64(..parameters.delay_nanos);
        let is_unknown = random.u64(..parameters.unknown_one_in) == 0;
        // The client gives up, and its request may take effect later, or never.
        let effect_at = if is_unknown {
            random.bool().then(|| effect_at + random.u64(..8 * parameters.delay_nanos))
        } else {
            Some(effect_at)
        };
        free_at[client] = answered + 1;
        let action = draw_action(random, parameters.suits_zones, number);
        planned.push((effect_at, client, action, sent, (!is_unknown).then_some(answered)));
    }
    planned.sort_by_key(|(effect_at, ..)| *effect_at);
    let (mut value, mut index) = (Value::None, 0);
    let mut history = History::default();
    for (effect_at, client, action, sent, answered) in planned {
        let id = history.ask(client, "k", action.clone(), Time::from_nanos(sent));
        if effect_at.is_none() {
            continue;
        }
        let (next, answer) = model::apply(&value, &action);
        if let Some(next) = next {
            value = next;
            index += 1;
        }
        if let Some(answered_at) = answered {
            history.answer_at(
                id,
                answer,
                Witness { epoch: 1, index },
                Time::from_nanos(answered_at),
            );
        }
    }
    history
}

/// Returns a copy with one random answer changed, or `None` if the chosen operation has no answer to change.
fn corrupt(history: &History, random: &mut fastrand::Rng) -> Option<History> {
    let mut operations = history.operations().to_vec();
    let values: Vec<Option<String>> = operations
        .iter()
        .filter_map(|it| match &it.action {
            Action::Write(value) => Some(Some(value.clone())),
            _ => None,
        })
        .chain([None])
        .collect();
    let index = random.usize(..operations.len());
    let Outcome::Answered { answer, .. } = &mut operations[index].outcome else { return None };
    match answer {
        Answer::Value(value) => *value = values[random.usize(..values.len())].clone(),
        Answer::Changed(changed) => *changed = !*changed,
        Answer::Sum(sum) => *sum += 1,
        Answer::Length(length) => *length += 1,
        Answer::Done | Answer::NoNumber => return None,
    }
    let mut corrupted = History::default();
    operations.into_iter().for_each(|operation| corrupted.push(operation));
    Some(corrupted)
}

/// Decides linearizability by trying every order, with every subset of the unknown operations.
fn brute_force(remaining: &[&Operation], value: &Value) -> bool {
    if remaining.iter().all(|it| it.answer().is_none()) {
        return true;
    }
    (0..remaining.len()).any(|index| {
        let operation = remaining[index];
        if remaining.iter().any(|other| other.latest_effect_time() < operation.asked) {
            return false;
        }
        let (next, answer) = model::apply(value, &operation.action);
        if operation.answer().is_some_and(|recorded| *recorded != answer) {
            return false;
        }
        let mut rest = remaining.to_vec();
        rest.remove(index);
        brute_force(&rest, &next.unwrap_or_else(|| value.clone()))
    })
}

/// Whether a history's witnesses (its operations' reported positions in the log) explain its answers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Witnesses {
    Correct,
    MayBeWrong,
}

/// Compares each applicable algorithm with brute force.
fn assert_agrees_with_brute_force(history: &History, witnesses: Witnesses) {
    let operations: Vec<&Operation> = history.operations().iter().collect();
    let expected = brute_force(&operations, &None);
    let describe = || {
        let lines: Vec<String> = operations.iter().map(|it| it.to_string()).collect();
        lines.join("\n")
    };
    let searched = search::check(&operations, Budget::default());
    assert!(!matches!(searched, Verdict::Undecided(_)), "{}", describe());
    assert_eq!(searched.is_linearizable(), expected, "search: {searched}\n{}", describe());
    if let Some(zones) = zones::check(&operations) {
        assert_eq!(zones.is_linearizable(), expected, "zones: {zones}\n{}", describe());
    }
    if let Some(witness) = witness::check(&operations) {
        // A wrong witness may be rejected although another order explains the answers.
        assert!(expected || witness.is_violated(), "witness: {witness}\n{}", describe());
        assert!(
            witnesses == Witnesses::MayBeWrong || witness.is_linearizable(),
            "{witness}\n{}",
            describe()
        );
    }
    let verdict = history.check(Budget::default());
    assert!(expected || verdict.is_violated(), "{verdict}\n{}", describe());
    if !expected {
        return;
    }
    assert!(history.stale_reads().is_empty(), "{}", describe());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    /// All algorithms accept a single copy's history. After one answer is changed, `zones` and `search` must agree with
    /// brute force, and `witness` must reject at least what brute force rejects.
    #[test]
    fn small_histories_agree_with_brute_force(seed: u64, suits_zones: bool) {
        let random = &mut fastrand::Rng::with_seed(seed);
        let history = single_copy_history(random, HistoryParameters { suits_zones, ..SMALL });
        assert_agrees_with_brute_force(&history, Witnesses::Correct);
        if let Some(corrupted) = corrupt(&history, random) {
            assert_agrees_with_brute_force(&corrupted, Witnesses::MayBeWrong);
        }
    }

    /// Zones and search agree with brute force on random answers, which are rarely linearizable.
    #[test]
    fn random_answers_agree_with_brute_force(seed: u64) {
        let random = &mut fastrand::Rng::with_seed(seed);
        let mut history = History::default();
        let writes = random.usize(1..4);
        for number in 0..7 {
            let asked = random.u64(..30);
            let answered = Time::from_nanos(asked + random.u64(..20));
            let (action, answer) = if number < writes { (Action::Write(number.to_string()), Answer::Done) } else {
                    let value = random.usize(..=writes).checked_sub(1).map(|it| it.to_string());
                    (Action::Read, Answer::Value(value))
                };
            let id = history.ask(number, "k", action, Time::from_nanos(asked));
            if random.u8(..5) > 0 {
                history.answer(id, answer, answered);
            }
        }
        assert_agrees_with_brute_force(&history, Witnesses::MayBeWrong);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    /// Each algorithm on its own accepts long histories of a single copy, and the search stays within its budget.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn long_valid_histories_are_accepted(seed: u64, suits_zones: bool) {
        let random = &mut fastrand::Rng::with_seed(seed);
        let parameters = HistoryParameters {
            clients: 8, operations: 1_000, suits_zones, unknown_one_in: 100, delay_nanos: 50,
        };
        let history = single_copy_history(random, parameters);
        let operations: Vec<&Operation> = history.operations().iter().collect();
        let verdict = search::check(&operations, Budget::default());
        prop_assert!(verdict.is_linearizable(), "search: {verdict}");
        if let Some(verdict) = zones::check(&operations) {
            prop_assert!(verdict.is_linearizable(), "zones: {verdict}");
        }
        if let Some(verdict) = witness::check(&operations) {
            prop_assert!(verdict.is_linearizable(), "witness: {verdict}");
        }
        prop_assert_eq!(history.stale_reads(), Vec::new());
    }
}

/// Shows that the properties above are not vacuous: the generator yields both valid and invalid histories for each
/// algorithm.
#[test]
fn the_generator_yields_valid_and_invalid_histories() {
    let mut seen = BTreeSet::new();
    for seed in 0..500 {
        let random = &mut fastrand::Rng::with_seed(seed);
        let suits_zones = random.bool();
        let history = single_copy_history(random, HistoryParameters { suits_zones, ..SMALL });
        let Some(corrupted) = corrupt(&history, random) else { continue };
        let operations: Vec<&Operation> = corrupted.operations().iter().collect();
        let by_zones = zones::check(&operations).is_some();
        let by_witness = witness::check(&operations).is_some();
        seen.insert((brute_force(&operations, &None), by_zones, by_witness));
    }
    for is_linearizable in [false, true] {
        for by_zones in [false, true] {
            assert!(seen.contains(&(is_linearizable, by_zones, true)), "{seen:?}");
        }
    }
}
