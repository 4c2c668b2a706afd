//! Checks a run's history of reads and writes with `sim::linearizable`, and keeps the result: a count, or a witness.
//!
//! Peers share no clock. So each operation is widened at both ends by the error bound of its peer's clock. The true
//! operation lies within the wider one, and therefore a violation among the wider ones is certain. A violation that is
//! shorter than the errors goes unnoticed, which is why the result includes them.
//!
//! A write of unknown outcome may have taken effect at any time after it began, or never. A refused one has not. Values
//! are named by the number of their write.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::statistics::{milliseconds, rounded};
use crate::protocol::model::time::Time;
use crate::sim::linearizable::{
    Action, Answer, Budget, History, Operation, Outcome, Unanswered, Verdict,
};

/// A write, or an answered read, as its client saw it. Times count from the start of the history.
#[derive(Debug, Clone, Copy)]
pub(in crate::lab) struct Request {
    pub(in crate::lab) node: usize,
    pub(in crate::lab) key: usize,
    pub(in crate::lab) access: Access,
    pub(in crate::lab) began: Duration,
    pub(in crate::lab) ended: Result<Duration, Unanswered>,
    /// The most by which either time can be wrong.
    pub(in crate::lab) clock_error: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::lab) enum Access {
    /// A write of this value.
    Write(usize),
    /// A read that returned this value, or none of the history's.
    Read(Option<usize>),
}

/// The result of checking one run's history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Linearizability {
    pub(in crate::lab) finding: Finding,
    /// Whether the reads were the linearizable ones of strong mode. A violation is then a fault of Quorumor.
    pub(in crate::lab) is_promised: bool,
    /// The acknowledged writes and the answered reads.
    pub(in crate::lab) operations: usize,
    pub(in crate::lab) refused_writes: usize,
    /// The writes that may or may not have happened.
    pub(in crate::lab) unknown_writes: usize,
    /// The reads that certainly returned a value which an acknowledged write had replaced.
    pub(in crate::lab) stale_reads: usize,
    /// Operations at two peers have no known order if they are closer together than this, at worst.
    pub(in crate::lab) clock_error_ms: f64,
    /// How long the history phase took, on the run's clock. It is 0 if the load itself was checked.
    pub(in crate::lab) seconds: f64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) witness: Option<Witness>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::lab) enum Finding {
    NoViolation,
    Violation,
    /// No read certainly began after an acknowledged write of its key, so the history proves nothing. The same holds if
    /// the checker gave up.
    Undecided,
}

/// Operations on one key that no order explains.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Witness {
    pub(in crate::lab) key: usize,
    /// Whether the last operation is a read that missed the write before it.
    pub(in crate::lab) is_stale_read: bool,
    pub(in crate::lab) operations: Vec<WitnessOperation>,
}

/// An operation with its times as they were measured, before widening.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct WitnessOperation {
    pub(in crate::lab) peer: String,
    #[serde(flatten)]
    pub(in crate::lab) access: Access,
    pub(in crate::lab) began_ms: f64,
    /// `None` for a write of unknown outcome.
    pub(in crate::lab) ended_ms: Option<f64>,
    pub(in crate::lab) clock_error_ms: f64,
}

impl Linearizability {
    /// Checks the `requests` of a phase that took `time`. Each value must be written once. `names` is by node number.
    pub(in crate::lab) fn check(
        requests: &[Request],
        names: &[String],
        is_promised: bool,
        time: Duration,
    ) -> Self {
        let mut history = History::default();
        requests.iter().enumerate().for_each(|(index, it)| history.push(it.widened(index)));
        let stale_reads = history.stale_reads();
        let witness = |indexes: Vec<usize>, is_stale_read| Witness {
            key: indexes.first().map_or(0, |index| requests[*index].key),
            is_stale_read,
            operations: indexes.iter().map(|index| requests[*index].shown(names)).collect(),
        };
        // The clearest stale read returned a value, and began longest after the write that it missed.
        let clearest = stale_reads.iter().max_by_key(|it| {
            let delay = it.replaced_by.answered().map(|at| it.read.asked.since(at));
            (requests[it.read.client].access != Access::Read(None), delay)
        });
        let (finding, witness) = match (history.check(Budget::default()), clearest) {
            (Verdict::Violated(_), Some(stale)) => {
                let (write, read) = (stale.replaced_by.client, stale.read.client);
                let older = requests.iter().position(|it| it.is_found_by(&requests[read]));
                let indexes = older.into_iter().chain([write, read]).collect();
                (Finding::Violation, Some(witness(indexes, true)))
            }
            (Verdict::Violated(violation), None) => {
                let indexes = violation.operations.iter().map(|it| it.client).collect();
                (Finding::Violation, Some(witness(indexes, false)))
            }
            (Verdict::Linearizable, _) if has_read_after_write(&history) => {
                (Finding::NoViolation, None)
            }
            _ => (Finding::Undecided, None),
        };
        let errors = BTreeMap::from_iter(requests.iter().map(|it| (it.node, it.clock_error)));
        let mut errors = Vec::from_iter(errors.into_values());
        errors.sort_unstable();
        let summary = history.summary();
        Self {
            finding,
            is_promised,
            operations: summary.writes_acknowledged + summary.reads,
            refused_writes: summary.refused,
            unknown_writes: summary.unknown,
            stale_reads: stale_reads.len(),
            clock_error_ms: milliseconds(errors.iter().rev().take(2).sum()),
            seconds: rounded(time.as_secs_f64()),
            witness,
        }
    }

    /// Whether Quorumor has broken its promise.
    pub(in crate::lab) fn is_fault(&self) -> bool {
        self.is_promised && self.finding == Finding::Violation
    }
}

impl Request {
    /// Returns the operation for the checker. Its client is `index`, which leads from the evidence back to the request.
    fn widened(&self, index: usize) -> Operation {
        let (action, answer) = match self.access {
            Access::Write(value) => (Action::Write(value.to_string()), Answer::Done),
            Access::Read(found) => (Action::Read, Answer::Value(found.map(|it| it.to_string()))),
        };
        let asked = Time::START + self.began.saturating_sub(self.clock_error);
        let outcome = match self.ended {
            Ok(at) => {
                let at = Time::START + at.saturating_add(self.clock_error);
                Outcome::Answered { at, answer, witness: None }
            }
            Err(Unanswered::Refused) => Outcome::Refused { at: asked },
            Err(Unanswered::Unknown) => Outcome::Unknown,
        };
        Operation { client: index, key: self.key.to_string(), action, asked, outcome }
    }

    /// Whether this is the write whose value `read` returned.
    pub(in crate::lab) fn is_found_by(&self, read: &Self) -> bool {
        matches!(self.access, Access::Write(value) if read.access == Access::Read(Some(value)))
    }

    fn shown(&self, names: &[String]) -> WitnessOperation {
        WitnessOperation {
            peer: names[self.node].clone(),
            access: self.access,
            began_ms: milliseconds(self.began),
            ended_ms: self.ended.ok().map(milliseconds),
            clock_error_ms: milliseconds(self.clock_error),
        }
    }
}

/// Whether some read began after a write of its key was acknowledged, and so could have been stale.
fn has_read_after_write(history: &History) -> bool {
    let (reads, writes): (Vec<_>, Vec<_>) =
        history.operations().iter().partition(|it| it.action == Action::Read);
    let mut first_acks = BTreeMap::new();
    for (key, at) in writes.iter().filter_map(|it| Some((&it.key, it.answered()?))) {
        first_acks.entry(key).and_modify(|first| *first = at.min(*first)).or_insert(at);
    }
    reads.iter().any(|read| first_acks.get(&read.key).is_some_and(|at| *at < read.asked))
}

#[cfg(test)]
pub(in crate::lab) mod tests {
    use super::Access::{Read, Write};
    use super::*;
    use crate::lab::results::record::tests::ms;

    const ADA: usize = 0;
    const BOB: usize = 1;

    fn request(node: usize, access: Access, began: u64, ended: u64) -> Request {
        let (began, ended) = (ms(began), Ok(ms(ended)));
        Request { node, key: 3, access, began, ended, clock_error: Duration::ZERO }
    }

    /// Checks requests whose times have these errors in ms, by node.
    fn check(requests: &[Request], errors: [u64; 2]) -> Linearizability {
        let requests =
            requests.iter().map(|it| Request { clock_error: ms(errors[it.node]), ..*it });
        let names = ["ada", "bob"].map(str::to_owned);
        Linearizability::check(&Vec::from_iter(requests), &names, true, Duration::ZERO)
    }

    /// Ada's second write ends at 40 ms, and bob's read of the first begins at 45 ms.
    pub(in crate::lab) fn stale_read(errors: [u64; 2]) -> Linearizability {
        let writes = [request(ADA, Write(0), 10, 11), request(ADA, Write(1), 30, 40)];
        check(&[&writes[..], &[request(BOB, Read(Some(0)), 45, 46)]].concat(), errors)
    }

    #[test]
    fn a_stale_read_is_a_violation_only_beyond_both_clocks_errors() {
        let certain = stale_read([2, 2]);
        assert!(certain.is_fault() && (certain.stale_reads, certain.clock_error_ms) == (1, 4.0));
        let witness = certain.witness.unwrap();
        let shown = witness.operations.iter().map(|it| (&it.peer[..], it.access, it.began_ms));
        assert_eq!(
            Vec::from_iter(shown),
            [("ada", Write(0), 10.0), ("ada", Write(1), 30.0), ("bob", Read(Some(0)), 45.0)]
        );
        for errors in [[2, 3], [5, 0], [0, 5]] {
            let open = stale_read(errors);
            assert_eq!((open.finding, open.operations), (Finding::NoViolation, 3));
        }
    }

    /// A linearizable history is never accused, wherever each clock stands within its bound.
    #[test]
    fn wrong_clocks_within_their_bounds_cause_no_violation() {
        let mut unbounded_violations = 0;
        for seed in 0..50 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (offsets, mut value) = ([rng.u64(..=10), rng.u64(..=10)], None);
            let requests = Vec::from_iter((0..40).map(|index| {
                let (node, is_write) = (rng.usize(..2), rng.bool());
                value = if is_write { Some(index) } else { value };
                let at = 3 * index as u64 + offsets[node];
                request(node, if is_write { Write(index) } else { Read(value) }, at, at + 1)
            }));
            assert_eq!(check(&requests, [5, 5]).finding, Finding::NoViolation, "seed {seed}");
            unbounded_violations += usize::from(check(&requests, [0, 0]).is_fault());
        }
        assert!(unbounded_violations > 5, "{unbounded_violations}");
    }

    #[test]
    fn a_write_of_unknown_outcome_may_be_read_or_not_and_a_refused_one_may_not() {
        let check = |why, found| {
            let failed = Request { ended: Err(why), ..request(ADA, Write(1), 20, 0) };
            let read = request(BOB, Read(Some(found)), 30, 31);
            let result = check(&[request(ADA, Write(0), 0, 1), failed, read], [0, 0]);
            (result.finding, result.refused_writes, result.unknown_writes)
        };
        assert_eq!(check(Unanswered::Unknown, 0), (Finding::NoViolation, 0, 1));
        assert_eq!(check(Unanswered::Unknown, 1), (Finding::NoViolation, 0, 1));
        assert_eq!(check(Unanswered::Refused, 0), (Finding::NoViolation, 1, 0));
        assert_eq!(check(Unanswered::Refused, 1), (Finding::Violation, 1, 0));
    }

    /// During one long write, ada reads its value, and bob then reads none.
    pub(in crate::lab) fn inverted_reads() -> Linearizability {
        let reads = [request(ADA, Read(Some(0)), 10, 11), request(BOB, Read(None), 20, 21)];
        check(&[&[request(ADA, Write(0), 0, 50)], &reads[..]].concat(), [0, 0])
    }

    #[test]
    fn a_violation_without_a_stale_read_has_the_checker_s_evidence() {
        let witness = inverted_reads().witness.unwrap();
        assert!(!witness.is_stale_read && witness.operations.len() == 3, "{witness:?}");
    }

    #[test]
    fn a_history_without_a_read_that_certainly_follows_a_write_is_undecided() {
        assert_eq!(stale_read([20, 20]).finding, Finding::Undecided);
        assert_eq!(check(&[], [0, 0]).finding, Finding::Undecided);
    }
}
