//! The general linearizability check: a depth-first search for a valid order, within a budget.
//!
//! The search builds an order from the front. An operation may come next if it was sent before the earliest answer
//! among the unplaced ones, and the sequential model gives its recorded answer. The rest of the search depends only on
//! the set of placed operations and the key's value, so each such state is visited once. The worst case is still
//! exponential, so steps are counted, and beyond the budget the result is "undecided".
//!
//! Three rules prune the search without losing a valid order:
//! - An operation that has the right answer and changes nothing is placed at once. Moving it to the front keeps any
//!   valid order valid.
//! - An operation of unknown outcome is tried only where it changes the value and the next operation does not overwrite
//!   it. Otherwise it may as well have had no effect.
//! - Among unknown operations with the same action, only the earliest is tried.
//!
//! A violation reports where the longest attempt got stuck: the key's value, the operation that set it, and the
//! candidates for the next position.
//!
//! Sources: Wing and Gong, "Testing and Verifying Concurrent Objects", Journal of Parallel and Distributed Computing 17
//! (1993), section 4; Lowe, "Testing for Linearizability", Concurrency and Computation 29 (2017), section 4, for
//! memoizing visited states. The three pruning rules are our own.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Action, Operation};
use super::model::{self, Value};
use super::verdict::Verdict;

/// A limit on the work of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Steps per key. A step takes a few microseconds and a few hundred bytes.
    pub steps: usize,
}

impl Default for Budget {
    /// About a second.
    fn default() -> Self {
        Self { steps: 300_000 }
    }
}

/// A search state: the operations placed so far, and the resulting value.
#[derive(Clone, Debug)]
struct Attempt {
    /// All answered operations below this index are placed.
    base: usize,
    /// The sorted indexes of the placed operations above `base`.
    extras: Vec<usize>,
    /// How many unknown operations are placed, by index into `Search::unknown_groups`. Zero counts are omitted.
    used: BTreeMap<usize, usize>,
    value: Value,
    /// Whether the last operation was an unknown one, which must not be overwritten next.
    ends_with_unknown: bool,
    /// The operation that set the value: an index into `Search::answered`, or that list's length plus an index into
    /// `Search::unknown_groups`.
    changed_by: Option<usize>,
}

/// The operations of one key.
struct Search<'a> {
    /// The answered operations, sorted by invocation time.
    answered: Vec<&'a Operation>,
    /// The unknown operations, grouped by action. Each group is sorted by invocation time.
    unknown_groups: Vec<Vec<&'a Operation>>,
    /// A number for each value seen, for use in `state_key`.
    values: BTreeMap<Value, usize>,
}

/// Checks the operations of one key.
pub(super) fn check(operations: &[&Operation], budget: Budget) -> Verdict {
    let (mut answered, mut unknown): (Vec<_>, Vec<&Operation>) =
        operations.iter().partition(|it| it.answer().is_some());
    answered.sort_by_key(|it| it.asked);
    unknown.retain(|it| it.action != Action::Read);
    unknown.sort_by_key(|it| it.asked);
    let mut unknown_groups: Vec<Vec<&Operation>> = Vec::new();
    for operation in unknown {
        match unknown_groups.iter_mut().find(|group| group[0].action == operation.action) {
            Some(group) => group.push(operation),
            None => unknown_groups.push(vec![operation]),
        }
    }
    Search { answered, unknown_groups, values: BTreeMap::new() }.run(budget)
}

impl<'a> Search<'a> {
    fn run(mut self, budget: Budget) -> Verdict {
        let mut visited = BTreeSet::new();
        let mut stack = vec![Attempt {
            base: 0,
            extras: Vec::new(),
            used: BTreeMap::new(),
            value: None,
            ends_with_unknown: false,
            changed_by: None,
        }];
        let mut longest: Option<Attempt> = None;
        while let Some(attempt) = stack.pop() {
            if attempt.base == self.answered.len() {
                return Verdict::Linearizable;
            }
            let fingerprint = self.fingerprint(&attempt);
            if !visited.insert(fingerprint) {
                continue;
            }
            if visited.len() > budget.steps {
                let key = self.answered[0].key.clone();
                return Verdict::Undecided(vec![key]);
            }
            self.push_successors(&attempt, &mut stack);
            if longest.as_ref().is_none_or(|longest| longest.placed() < attempt.placed()) {
                longest = Some(attempt);
            }
        }
        match longest {
            Some(longest) => self.report_violation(&longest),
            None => Verdict::Linearizable,
        }
    }

    /// Pushes the successors of `attempt`. The likeliest goes last, so that it is tried first.
    fn push_successors(&self, attempt: &Attempt, stack: &mut Vec<Attempt>) {
        let next = self.candidates(attempt);
        let mut matching = Vec::new();
        for index in &next {
            let operation = self.answered[*index];
            let (value, answer) = model::apply(&attempt.value, &operation.action);
            if Some(&answer) != operation.answer() {
                continue;
            }
            // The first pruning rule: an operation that changes nothing is the only successor.
            let Some(value) = value else {
                stack.push(attempt.with_placed(*index, None));
                return;
            };
            // The second rule: an unknown operation must not be overwritten at once.
            if !(attempt.ends_with_unknown && matches!(operation.action, Action::Write(_))) {
                matching.push((*index, value));
            }
        }
        // An unknown operation may come next if it was sent by the earliest answer among the candidates.
        let deadline = next.iter().map(|index| self.answered[*index].done_by()).min();
        for (number, group) in self.unknown_groups.iter().enumerate() {
            let used = attempt.used.get(&number).copied().unwrap_or_default();
            let Some(operation) = group.get(used) else { continue };
            if deadline.is_some_and(|deadline| operation.asked > deadline)
                || attempt.ends_with_unknown && model::is_blind(&operation.action)
            {
                continue;
            }
            if let (Some(value), _) = model::apply(&attempt.value, &operation.action)
                && value != attempt.value
            {
                let mut taken = attempt.clone();
                *taken.used.entry(number).or_default() += 1;
                taken.value = value;
                taken.ends_with_unknown = true;
                taken.changed_by = Some(self.answered.len() + number);
                stack.push(taken);
            }
        }
        // Try the earliest answer first, because that is usually the real order.
        matching.sort_by_key(|(index, _)| std::cmp::Reverse(self.answered[*index].done_by()));
        stack.extend(
            matching.into_iter().map(|(index, value)| attempt.with_placed(index, Some(value))),
        );
    }

    /// Returns the unplaced answered operations that no other unplaced one must precede.
    fn candidates(&self, attempt: &Attempt) -> Vec<usize> {
        let mut next: Vec<usize> = Vec::new();
        let mut earliest = None;
        let mut extras = attempt.extras.iter().peekable();
        for (index, operation) in self.answered.iter().enumerate().skip(attempt.base) {
            if extras.next_if(|extra| **extra == index).is_some() {
                continue;
            }
            if earliest.is_some_and(|earliest| operation.asked > earliest) {
                break;
            }
            next.push(index);
            let done_by = operation.done_by();
            earliest = Some(earliest.map_or(done_by, |earliest| done_by.min(earliest)));
        }
        next
    }

    /// Encodes all that determines the rest of the search, so that equal states are visited once.
    fn fingerprint(&mut self, attempt: &Attempt) -> Vec<usize> {
        let fresh = self.values.len();
        let value = *self.values.entry(attempt.value.clone()).or_insert(fresh);
        let mut fingerprint = vec![attempt.base, value, usize::from(attempt.ends_with_unknown)];
        fingerprint.push(attempt.extras.len());
        fingerprint.extend(&attempt.extras);
        fingerprint.extend(attempt.used.iter().flat_map(|(group, count)| [*group, *count]));
        fingerprint
    }

    fn report_violation(&self, longest: &Attempt) -> Verdict {
        let held = match &longest.value {
            Some(value) => format!("{value:?}"),
            None => "nothing".to_owned(),
        };
        let mut named = Vec::new();
        if let Some(number) = longest.changed_by {
            let taken = || {
                let group = number - self.answered.len();
                self.unknown_groups[group][longest.used[&group] - 1]
            };
            named.push(self.answered.get(number).copied().unwrap_or_else(taken));
        }
        named.extend(self.candidates(longest).into_iter().map(|index| self.answered[index]));
        let why = format!(
            "of {} answered operations {} can be put in order at most; then the key holds {held}, \
             and none of those that must come next has the right answer",
            self.answered.len(),
            longest.placed(),
        );
        Verdict::violated(why, &named)
    }
}

impl Attempt {
    /// How many answered operations are placed.
    fn placed(&self) -> usize {
        self.base + self.extras.len()
    }

    /// Returns this state with the answered operation `index` placed next. `value` is the key's new value, if it
    /// changes.
    fn with_placed(&self, index: usize, value: Option<Value>) -> Self {
        let mut next = self.clone();
        next.ends_with_unknown = false;
        let at = next.extras.partition_point(|extra| *extra < index);
        next.extras.insert(at, index);
        let run = next.extras.iter().enumerate().take_while(|(at, it)| **it == next.base + at);
        let run = run.count();
        next.extras.drain(..run);
        next.base += run;
        if let Some(value) = value {
            next.value = value;
            next.changed_by = Some(index);
        }
        next
    }
}
