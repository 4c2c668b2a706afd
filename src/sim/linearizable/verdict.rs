//! The result of a linearizability check, and its text form.

use std::fmt;

use super::history::Operation;

/// The maximum number of operations that a violation lists, to keep it readable. Only a violation that was found by
/// searching all orders comes near it.
const LISTED_OPERATIONS_MAX: usize = 12;

/// The result of a linearizability check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// There is an order that explains every answer.
    Linearizable,
    /// No order explains the answers. If the answers have *witnesses*, which are their positions in the log, only the
    /// order of those is checked.
    Violated(Box<Violation>),
    /// The search for an order of these keys' operations reached its limit of steps. The other keys are linearizable.
    Undecided(Vec<String>),
}

/// The evidence that a history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The key.
    pub key: String,
    /// What is wrong, in a sentence.
    pub why: String,
    /// The operations that prove it, in the order in which they were sent.
    pub operations: Vec<Operation>,
}

impl Verdict {
    /// Whether every answer is explained.
    #[cfg(test)]
    pub(crate) fn is_linearizable(&self) -> bool {
        matches!(self, Self::Linearizable)
    }

    /// Whether the check has found a violation.
    pub fn is_violated(&self) -> bool {
        matches!(self, Self::Violated(_))
    }

    /// Returns a violation whose evidence is `operations`, without duplicates.
    pub(super) fn violated(why: String, operations: &[&Operation]) -> Self {
        let mut listed: Vec<&Operation> = Vec::new();
        for operation in operations {
            if listed.len() < LISTED_OPERATIONS_MAX
                && !listed.iter().any(|other| std::ptr::eq(*other, *operation))
            {
                listed.push(operation);
            }
        }
        listed.sort_by_key(|operation| operation.asked);
        let key = listed.first().map(|operation| operation.key.clone()).unwrap_or_default();
        let operations = listed.into_iter().cloned().collect();
        Self::Violated(Box::new(Violation { key, why, operations }))
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Linearizable => f.write_str("linearizable"),
            Self::Violated(violation) => violation.fmt(f),
            Self::Undecided(keys) => {
                write!(f, "undecided within the budget for {} of the keys: ", keys.len())?;
                f.write_str(&keys.join(", "))
            }
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {}: {}", self.key, self.why)?;
        self.operations.iter().try_for_each(|operation| write!(f, "\n  {operation}"))
    }
}
