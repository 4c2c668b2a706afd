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
    /// How many unknown operations are placed, by index into `Search::kinds`. Zero counts are omitted.
    used: BTreeMap<usize, usize>,
    value: Value,
    /// Whether the last operation was an unknown one, which must not be overwritten next.
    is_hanging: bool,
    /// The operation that set the value: an index into `Search::answered`, continued by `Search::kinds`.
    changed_by: Option<usize>,
}

/// The operations of one key.
struct Search<'a> {
    /// The answered operations, sorted by invocation time.
    answered: Vec<&'a Operation>,
    /// The unknown operations, grouped by action. Each group is sorted by invocation time.
    kinds: Vec<Vec<&'a Operation>>,
    /// A number for each value seen, for use in fingerprints.
    values: BTreeMap<Value, usize>,
}

/// Checks the operations of one key.
pub(super) fn check(operations: &[&Operation], budget: Budget) -> Verdict {
    let (mut answered, mut unknown): (Vec<_>, Vec<&Operation>) =
        operations.iter().partition(|it| it.answer().is_some());
    answered.sort_by_key(|it| it.asked);
    unknown.retain(|it| it.action != Action::Read);
    unknown.sort_by_key(|it| it.asked);
    let mut kinds: Vec<Vec<&Operation>> = Vec::new();
    for operation in unknown {
        match kinds.iter_mut().find(|kind| kind[0].action == operation.action) {
            Some(kind) => kind.push(operation),
            None => kinds.push(vec![operation]),
        }
    }
    Search { answered, kinds, values: BTreeMap::new() }.run(budget)
}

impl<'a> Search<'a> {
    fn run(mut self, budget: Budget) -> Verdict {
        let mut met = BTreeSet::new();
        let mut open = vec![Attempt {
            base: 0,
            extras: Vec::new(),
            used: BTreeMap::new(),
            value: None,
            is_hanging: false,
            changed_by: None,
        }];
        let mut longest: Option<Attempt> = None;
        while let Some(attempt) = open.pop() {
            if attempt.base == self.answered.len() {
                return Verdict::Linearizable;
            }
            let fingerprint = self.fingerprint(&attempt);
            if !met.insert(fingerprint) {
                continue;
            }
            if met.len() > budget.steps {
                let key = self.answered[0].key.clone();
                return Verdict::Undecided(vec![key]);
            }
            self.go_on(&attempt, &mut open);
            if longest.as_ref().is_none_or(|longest| longest.placed() < attempt.placed()) {
                longest = Some(attempt);
            }
        }
        match longest {
            Some(longest) => self.stuck(&longest),
            None => Verdict::Linearizable,
        }
    }

    /// Pushes the successors of `attempt`. The likeliest goes last, so that it is tried first.
    fn go_on(&self, attempt: &Attempt, open: &mut Vec<Attempt>) {
        let next = self.next(attempt);
        let mut fitting = Vec::new();
        for place in &next {
            let operation = self.answered[*place];
            let (value, answer) = model::carry_out(&attempt.value, &operation.action);
            if Some(&answer) != operation.answer() {
                continue;
            }
            let Some(value) = value else {
                open.push(attempt.placing(*place, None));
                return;
            };
            if !(attempt.is_hanging && matches!(operation.action, Action::Write(_))) {
                fitting.push((*place, value));
            }
        }
        let by = next.iter().map(|place| self.answered[*place].done_by()).min();
        for (number, kind) in self.kinds.iter().enumerate() {
            let used = attempt.used.get(&number).copied().unwrap_or_default();
            let Some(operation) = kind.get(used) else { continue };
            if by.is_some_and(|by| operation.asked > by)
                || attempt.is_hanging && model::is_blind(&operation.action)
            {
                continue;
            }
            if let (Some(value), _) = model::carry_out(&attempt.value, &operation.action)
                && value != attempt.value
            {
                let mut taken = attempt.clone();
                *taken.used.entry(number).or_default() += 1;
                taken.value = value;
                taken.is_hanging = true;
                taken.changed_by = Some(self.answered.len() + number);
                open.push(taken);
            }
        }
        // Try the earliest answer first, because that is usually the real order.
        fitting.sort_by_key(|(place, _)| std::cmp::Reverse(self.answered[*place].done_by()));
        open.extend(fitting.into_iter().map(|(place, value)| attempt.placing(place, Some(value))));
    }

    /// Returns the unplaced answered operations that no other unplaced one must precede.
    fn next(&self, attempt: &Attempt) -> Vec<usize> {
        let mut next: Vec<usize> = Vec::new();
        let mut earliest = None;
        let mut extras = attempt.extras.iter().peekable();
        for (place, operation) in self.answered.iter().enumerate().skip(attempt.base) {
            if extras.next_if(|extra| **extra == place).is_some() {
                continue;
            }
            if earliest.is_some_and(|earliest| operation.asked > earliest) {
                break;
            }
            next.push(place);
            let done_by = operation.done_by();
            earliest = Some(earliest.map_or(done_by, |earliest| done_by.min(earliest)));
        }
        next
    }

    fn fingerprint(&mut self, attempt: &Attempt) -> Vec<usize> {
        let fresh = self.values.len();
        let value = *self.values.entry(attempt.value.clone()).or_insert(fresh);
        let mut fingerprint = vec![attempt.base, value, usize::from(attempt.is_hanging)];
        fingerprint.push(attempt.extras.len());
        fingerprint.extend(&attempt.extras);
        fingerprint.extend(attempt.used.iter().flat_map(|(kind, count)| [*kind, *count]));
        fingerprint
    }

    fn stuck(&self, longest: &Attempt) -> Verdict {
        let held = match &longest.value {
            Some(value) => format!("{value:?}"),
            None => "nothing".to_owned(),
        };
        let mut named = Vec::new();
        if let Some(number) = longest.changed_by {
            let taken = || {
                let kind = number - self.answered.len();
                self.kinds[kind][longest.used[&kind] - 1]
            };
            named.push(self.answered.get(number).copied().unwrap_or_else(taken));
        }
        named.extend(self.next(longest).into_iter().map(|place| self.answered[place]));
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
    fn placed(&self) -> usize {
        self.base + self.extras.len()
    }

    fn placing(&self, place: usize, value: Option<Value>) -> Self {
        let mut next = self.clone();
        next.is_hanging = false;
        let at = next.extras.partition_point(|extra| *extra < place);
        next.extras.insert(at, place);
        let run = next.extras.iter().enumerate().take_while(|(at, it)| **it == next.base + at);
        let run = run.count();
        next.extras.drain(..run);
        next.base += run;
        if let Some(value) = value {
            next.value = value;
            next.changed_by = Some(place);
        }
        next
    }
}
