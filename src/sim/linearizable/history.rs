//! The input of the linearizability checker: clients' requests and answers, with their times.
//!
//! The simulator records a history in virtual time. Against real nodes, each thread records its own with the same
//! monotonic clock, and the histories are then joined. An operation's outcome is unknown until an answer or refusal is
//! recorded.

use std::collections::BTreeMap;
use std::fmt;

use crate::protocol::model::time::Time;

/// A client's request on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Set the value; answered by [`Answer::Done`].
    Write(String),
    /// Read the value; answered by [`Answer::Value`].
    Read,
    /// Remove the value; answered by [`Answer::Changed`], which says whether it existed.
    Delete,
    /// Set the value if the present one, or its absence, is as expected; answered by
    /// [`Answer::Changed`].
    CompareAndSet {
        /// The required value, or `None` if the key must be absent.
        expected: Option<String>,
        /// The value to set.
        new: String,
    },
    /// Add to the number, an absent one being zero; answered by [`Answer::Sum`].
    Increment(i64),
    /// Append to the value; answered by [`Answer::Length`].
    Append(String),
}

/// The reply to an operation that was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The write succeeded.
    Done,
    /// The value, if there is one.
    Value(Option<String>),
    /// Whether the operation changed the key.
    Changed(bool),
    /// The number after adding.
    Sum(i64),
    /// The length after appending, in bytes.
    Length(usize),
    /// The value is not a number, and is unchanged.
    NoNumber,
}

/// An operation's position in the total order, as reported by the node that executed it.
///
/// Two writes never share a witness. If a log entry holds several operations, `index` must therefore count operations
/// rather than entries. A read has the witness of the last write before it. With witnesses the checker verifies this
/// one order, instead of searching for any valid order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Witness {
    /// The epoch of the log.
    pub epoch: u64,
    /// The position in the log.
    pub index: u64,
}

/// The outcome of an operation, as its client knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation was executed.
    Answered {
        /// When the answer came.
        at: Time,
        /// The answer.
        answer: Answer,
        /// Its reported position in the order, if any.
        witness: Option<Witness>,
    },
    /// The operation may take effect at any time after it was sent, or never.
    Unknown,
    /// The operation was not executed and never will be.
    Refused {
        /// When the refusal came.
        at: Time,
    },
}

/// Why a request has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unanswered {
    /// It was not executed and never will be.
    Refused,
    /// It may take effect at any time, or never.
    Unknown,
}

/// A request and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The number of the client that sent it.
    pub client: usize,
    /// The key.
    pub key: String,
    /// The request.
    pub action: Action,
    /// The invocation time: when the request was sent.
    pub asked: Time,
    /// The outcome.
    pub outcome: Outcome,
}

/// Identifies an operation within one history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationId(usize);

/// A list of clients' operations. See the module's documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    operations: Vec<Operation>,
}

impl History {
    /// Records the invocation of an operation, whose outcome starts as unknown.
    pub fn ask(
        &mut self,
        client: usize,
        key: impl Into<String>,
        action: Action,
        now: Time,
    ) -> OperationId {
        let (key, outcome) = (key.into(), Outcome::Unknown);
        self.operations.push(Operation { client, key, action, asked: now, outcome });
        OperationId(self.operations.len() - 1)
    }

    /// Records an operation's answer.
    ///
    /// # Panics
    /// When the operation belongs to another history, or its outcome is already known.
    pub fn answer(&mut self, operation: OperationId, answer: Answer, now: Time) {
        self.set_outcome(operation, Outcome::Answered { at: now, answer, witness: None });
    }

    /// Records an operation's answer with its witness.
    ///
    /// # Panics
    /// As [`Self::answer`].
    #[cfg(test)]
    pub(crate) fn answer_at(
        &mut self,
        operation: OperationId,
        answer: Answer,
        witness: Witness,
        now: Time,
    ) {
        self.set_outcome(operation, Outcome::Answered { at: now, answer, witness: Some(witness) });
    }

    /// Records that an operation was refused, and so certainly has no effect.
    ///
    /// # Panics
    /// As [`Self::answer`].
    pub fn refuse(&mut self, operation: OperationId, now: Time) {
        self.set_outcome(operation, Outcome::Refused { at: now });
    }

    fn set_outcome(&mut self, OperationId(index): OperationId, outcome: Outcome) {
        let operation = self.operations.get_mut(index).expect("an operation of this history");
        assert_eq!(operation.outcome, Outcome::Unknown, "{operation} has its outcome");
        operation.outcome = outcome;
    }

    /// Adds an operation as it is.
    pub fn push(&mut self, operation: Operation) {
        self.operations.push(operation);
    }

    /// Appends another history that was recorded with the same clock. The ids of `other` are not valid in this history.
    pub fn join(&mut self, other: Self) {
        self.operations.extend(other.operations);
    }

    /// Returns the operation with this id.
    pub fn get(&self, OperationId(index): OperationId) -> Option<&Operation> {
        self.operations.get(index)
    }

    /// All operations, as they were recorded.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// The operations on each key, refused ones left out.
    pub(super) fn by_key(&self) -> Vec<Vec<&Operation>> {
        let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
        for operation in &self.operations {
            if !matches!(operation.outcome, Outcome::Refused { .. }) {
                keys.entry(&operation.key).or_default().push(operation);
            }
        }
        keys.into_values().collect()
    }
}

impl Operation {
    /// Returns the time of the answer, if there was one.
    pub fn answered(&self) -> Option<Time> {
        match self.outcome {
            Outcome::Answered { at, .. } => Some(at),
            _ => None,
        }
    }

    /// Returns the answer, if there was one.
    pub fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Answered { answer, .. } => Some(answer),
            _ => None,
        }
    }

    /// Returns the answer's witness, if it had one.
    pub fn witness(&self) -> Option<Witness> {
        match self.outcome {
            Outcome::Answered { witness, .. } => witness,
            _ => None,
        }
    }

    /// Returns the latest time at which the operation can have taken effect. Without an answer that is unbounded.
    pub(super) fn latest_effect_time(&self) -> Time {
        self.answered().unwrap_or(Time::from_nanos(u64::MAX))
    }
}

impl fmt::Display for Witness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.epoch, self.index)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write(value) => write!(f, "write {value:?}"),
            Self::Read => f.write_str("read"),
            Self::Delete => f.write_str("delete"),
            Self::CompareAndSet { expected: Some(expected), new } => {
                write!(f, "set {new:?} if {expected:?}")
            }
            Self::CompareAndSet { expected: None, new } => write!(f, "set {new:?} if absent"),
            Self::Increment(by) => write!(f, "add {by}"),
            Self::Append(text) => write!(f, "append {text:?}"),
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Value(Some(value)) => write!(f, "{value:?}"),
            Self::Value(None) => f.write_str("nothing there"),
            Self::Changed(true) => f.write_str("changed"),
            Self::Changed(false) => f.write_str("not changed"),
            Self::Sum(sum) => write!(f, "{sum}"),
            Self::Length(length) => write!(f, "{length} bytes"),
            Self::NoNumber => f.write_str("no number"),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, action, asked, .. } = self;
        write!(f, "client {client}, {asked} to ")?;
        match &self.outcome {
            Outcome::Answered { at, answer, witness } => {
                write!(f, "{at}: {action} -> {answer}")?;
                witness.map_or(Ok(()), |witness| write!(f, " at {witness}"))
            }
            Outcome::Unknown => write!(f, "?: {action} -> unknown"),
            Outcome::Refused { at } => write!(f, "{at}: {action} -> refused"),
        }
    }
}
