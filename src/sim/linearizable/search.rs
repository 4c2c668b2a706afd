//! The general linearizability check: a depth-first search for a valid order, within a budget.
//!
//! The search builds an order from the front, and an operation that is in that order so far is *placed*. An operation
//! is either *answered* or, if its client got no outcome, *unknown*. An unknown one may have taken effect at any time
//! after it was sent (`asked`), or never, so it need not be placed.
//!
//! An answered operation may come next if no unplaced one was answered before it was sent, and if the sequential model
//! gives its recorded answer. The rest of the search depends only on the set of placed operations and the key's value,
//! so each such state is visited once. The worst case is still exponential, so steps are counted, and beyond the budget
//! the result is "undecided".
//!
//! Three rules prune the search without losing a valid order:
//! 1. An operation that may come next and writes nothing is placed at once. Moving it to the front keeps any valid
//!    order valid.
//! 2. An unknown operation is tried only where it changes the value and the next operation does not overwrite that
//!    value. Otherwise it may as well have had no effect.
//! 3. Among the unplaced unknown operations with the same action, only the earliest is tried.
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
    placed_prefix: usize,
    /// The sorted indexes of the placed answered operations above `placed_prefix`.
    placed_beyond_prefix: Vec<usize>,
    /// How many unknown operations are placed, by index into `Search::unknown_groups`. Zero counts are omitted.
    placed_unknown: BTreeMap<usize, usize>,
    value: Value,
    /// Whether the last placed operation is an unknown one. By rule 2, the next must not overwrite its value.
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
    value_numbers: BTreeMap<Value, usize>,
}

/// Checks the operations of one key.
pub(super) fn check(operations: &[&Operation], budget: Budget) -> Verdict {
    let (mut answered, mut unknown): (Vec<_>, Vec<&Operation>) =
        operations.iter().partition(|it| it.answer().is_some());
    answered.sort_by_key(|it| it.asked);
    // A read without an answer changes nothing and proves nothing.
    unknown.retain(|it| it.action != Action::Read);
    unknown.sort_by_key(|it| it.asked);
    let mut unknown_groups: Vec<Vec<&Operation>> = Vec::new();
    for operation in unknown {
        match unknown_groups.iter_mut().find(|group| group[0].action == operation.action) {
            Some(group) => group.push(operation),
            None => unknown_groups.push(vec![operation]),
        }
    }
    Search { answered, unknown_groups, value_numbers: BTreeMap::new() }.run(budget)
}

impl<'a> Search<'a> {
    fn run(mut self, budget: Budget) -> Verdict {
        let mut visited = BTreeSet::new();
        let mut stack = vec![Attempt {
            placed_prefix: 0,
            placed_beyond_prefix: Vec::new(),
            placed_unknown: BTreeMap::new(),
            value: None,
            ends_with_unknown: false,
            changed_by: None,
        }];
        let mut longest: Option<Attempt> = None;
        while let Some(attempt) = stack.pop() {
            if attempt.placed_prefix == self.answered.len() {
                return Verdict::Linearizable;
            }
            let state_key = self.state_key(&attempt);
            if !visited.insert(state_key) {
                continue;
            }
            if visited.len() > budget.steps {
                let key = self.answered[0].key.clone();
                return Verdict::Undecided(vec![key]);
            }
            self.push_successors(&attempt, &mut stack);
            if longest
                .as_ref()
                .is_none_or(|longest| longest.placed_count() < attempt.placed_count())
            {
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
        let candidates = self.candidates(attempt);
        let mut valid_writes = Vec::new();
        for index in &candidates {
            let operation = self.answered[*index];
            let (value, answer) = model::apply(&attempt.value, &operation.action);
            if Some(&answer) != operation.answer() {
                continue;
            }
            // Rule 1: an operation that writes nothing is the only successor.
            let Some(value) = value else {
                stack.push(attempt.with_placed(*index, None));
                return;
            };
            // Rule 2: the value of an unknown operation must not be overwritten at once.
            if !(attempt.ends_with_unknown && matches!(operation.action, Action::Write(_))) {
                valid_writes.push((*index, value));
            }
        }
        // An unknown operation may come next unless a candidate was answered before it was sent. The next of each group
        // is tried (rule 3).
        let deadline =
            candidates.iter().map(|index| self.answered[*index].latest_effect_time()).min();
        for (group_index, group) in self.unknown_groups.iter().enumerate() {
            let placed_count =
                attempt.placed_unknown.get(&group_index).copied().unwrap_or_default();
            let Some(operation) = group.get(placed_count) else { continue };
            if deadline.is_some_and(|deadline| operation.asked > deadline)
                || attempt.ends_with_unknown && model::is_blind(&operation.action)
            {
                continue;
            }
            if let (Some(value), _) = model::apply(&attempt.value, &operation.action)
                && value != attempt.value
            {
                let mut successor = attempt.clone();
                *successor.placed_unknown.entry(group_index).or_default() += 1;
                successor.value = value;
                successor.ends_with_unknown = true;
                successor.changed_by = Some(self.answered.len() + group_index);
                stack.push(successor);
            }
        }
        // Try the earliest answer first, because that is usually the real order.
        valid_writes.sort_by_key(|(index, _)| {
            std::cmp::Reverse(self.answered[*index].latest_effect_time())
        });
        stack.extend(
            valid_writes.into_iter().map(|(index, value)| attempt.with_placed(index, Some(value))),
        );
    }

    /// Returns the indexes of the answered operations that may come next by their times: those that are unplaced, and
    /// were sent no later than the earliest answer to an unplaced one.
    fn candidates(&self, attempt: &Attempt) -> Vec<usize> {
        let mut candidates: Vec<usize> = Vec::new();
        let mut earliest_answer = None;
        let mut placed = attempt.placed_beyond_prefix.iter().peekable();
        for (index, operation) in self.answered.iter().enumerate().skip(attempt.placed_prefix) {
            if placed.next_if(|placed_index| **placed_index == index).is_some() {
                continue;
            }
            if earliest_answer.is_some_and(|earliest_answer| operation.asked > earliest_answer) {
                break;
            }
            candidates.push(index);
            let latest_effect_time = operation.latest_effect_time();
            earliest_answer = Some(earliest_answer.map_or(latest_effect_time, |earliest_answer| {
                latest_effect_time.min(earliest_answer)
            }));
        }
        candidates
    }

    /// Encodes all that determines the rest of the search, so that equal states are visited once.
    fn state_key(&mut self, attempt: &Attempt) -> Vec<usize> {
        let next_number = self.value_numbers.len();
        let value = *self.value_numbers.entry(attempt.value.clone()).or_insert(next_number);
        let mut state_key =
            vec![attempt.placed_prefix, value, usize::from(attempt.ends_with_unknown)];
        state_key.push(attempt.placed_beyond_prefix.len());
        state_key.extend(&attempt.placed_beyond_prefix);
        state_key.extend(attempt.placed_unknown.iter().flat_map(|(group, count)| [*group, *count]));
        state_key
    }

    fn report_violation(&self, longest: &Attempt) -> Verdict {
        let value_text = match &longest.value {
            Some(value) => format!("{value:?}"),
            None => "nothing".to_owned(),
        };
        let mut evidence = Vec::new();
        if let Some(operation_index) = longest.changed_by {
            let last_unknown = || {
                let group = operation_index - self.answered.len();
                self.unknown_groups[group][longest.placed_unknown[&group] - 1]
            };
            evidence.push(self.answered.get(operation_index).copied().unwrap_or_else(last_unknown));
        }
        evidence.extend(self.candidates(longest).into_iter().map(|index| self.answered[index]));
        let reason = format!(
            "of {} answered operations {} can be put in order at most; then the key holds {value_text}, \
             and none of those that must come next has the right answer",
            self.answered.len(),
            longest.placed_count(),
        );
        Verdict::violated(reason, &evidence)
    }
}

impl Attempt {
    /// How many answered operations are placed.
    fn placed_count(&self) -> usize {
        self.placed_prefix + self.placed_beyond_prefix.len()
    }

    /// Returns this state with the answered operation `index` placed next. `value` is the key's new value, if it
    /// changes.
    fn with_placed(&self, index: usize, value: Option<Value>) -> Self {
        let mut next = self.clone();
        next.ends_with_unknown = false;
        let position = next.placed_beyond_prefix.partition_point(|placed| *placed < index);
        next.placed_beyond_prefix.insert(position, index);
        // Extend the prefix by the placed operations that now follow it without a gap.
        let placed = next.placed_beyond_prefix.iter().enumerate();
        let contiguous =
            placed.take_while(|(offset, placed)| **placed == next.placed_prefix + offset).count();
        next.placed_beyond_prefix.drain(..contiguous);
        next.placed_prefix += contiguous;
        if let Some(value) = value {
            next.value = value;
            next.changed_by = Some(index);
        }
        next
    }
}
