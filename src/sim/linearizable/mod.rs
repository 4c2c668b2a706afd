//! A linearizability checker, which also names the requests that prove a violation.
//!
//! A history is a list of clients' requests and answers, with times from one clock. It is *linearizable* if each
//! request can be assigned an instant between its invocation and its answer, such that a single copy that executed the
//! requests at those instants would give the same answers. This can be decided for each key separately (locality), so
//! [`History::check`] picks an algorithm per key:
//!
//! | the key's history | algorithm | time | module |
//! |---|---|---|---|
//! | every answer has a *witness*, its position in the log | replay in that order | n log n | `witness` |
//! | reads and writes, no value written twice | zones | n log n | `zones` |
//! | anything else | search, within a [`Budget`] | exponential at worst | `search` |
//!
//! # What must stay true
//! - A request of *unknown outcome* may take effect at any time after it was sent, or never. It is never assumed to
//!   have failed or succeeded.
//! - Both acceptance and rejection are proofs. Each [`Violation`] names requests that no order can reconcile, or says
//!   that the witnesses' order is wrong. A history that exceeds the budget is reported as undecided.
//! - Equal times count as overlapping, so a coarse clock makes the check weaker, but never wrong.
//!
//! Fixed histories in `known_tests`, and property tests against brute force in `law_tests`, show that each algorithm
//! accepts valid histories and rejects invalid ones.
//!
//! # What is left out
//! Multi-key requests, which would need one history for all their keys, and expiry. Every key is assumed to be absent
//! at the start.
//!
//! Sources: Herlihy and Wing, "Linearizability: A Correctness Condition for Concurrent Objects" (1990), section 2 for
//! the definition and section 3.1 for locality. Gibbons and Korach, "Testing Shared Memories" (1997), section 4 for
//! zones. Wing and Gong, "Testing and Verifying Concurrent Objects" (1993) and Lowe, "Testing for Linearizability"
//! (2017), section 4, for the search.

mod history;
#[cfg(test)]
mod known_tests;
#[cfg(test)]
mod law_tests;
mod model;
mod search;
mod stale;
mod summary;
mod verdict;
mod witness;
mod zones;

pub(crate) use history::Unanswered;
pub use history::{Action, Answer, History, Operation, OperationId, Outcome, Witness};
pub use search::Budget;
pub use stale::StaleRead;
pub use summary::{Gap, Summary};
pub use verdict::{Verdict, Violation};

impl History {
    /// Checks whether the history is linearizable. Reports the first key with a violation, or else the keys that could
    /// not be decided within the budget, which applies per key.
    ///
    /// ```
    /// use std::time::Duration;
    /// use quorumor::protocol::time::Time;
    /// use quorumor::sim::linearizable::{Action, Answer, Budget, History};
    ///
    /// let at = |millis| Time::START + Duration::from_millis(millis);
    /// let mut history = History::default();
    /// let write = history.ask(1, "k", Action::Write("a".to_owned()), at(0));
    /// history.answer(write, Answer::Done, at(10));
    /// let read = history.ask(2, "k", Action::Read, at(20));
    /// history.answer(read, Answer::Value(None), at(30));
    /// let verdict = history.check(Budget::default());
    /// assert!(verdict.is_violated(), "{verdict}");
    /// ```
    pub fn check(&self, budget: Budget) -> Verdict {
        let mut undecided = Vec::new();
        for operations in self.by_key() {
            match check_key(&operations, budget) {
                Verdict::Linearizable => {}
                Verdict::Undecided(keys) => undecided.extend(keys),
                violated @ Verdict::Violated(_) => return violated,
            }
        }
        if undecided.is_empty() { Verdict::Linearizable } else { Verdict::Undecided(undecided) }
    }
}

/// Checks one key with the first algorithm that applies.
fn check_key(operations: &[&Operation], budget: Budget) -> Verdict {
    witness::check(operations)
        .or_else(|| zones::check(operations))
        .unwrap_or_else(|| search::check(operations, budget))
}
