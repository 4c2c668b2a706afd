//! The sequential specification of one key, against which histories are checked for linearizability.

use std::sync::Arc;

use super::history::{Action, Answer};

/// A key's value, or `None` if it is absent.
pub(super) type Value = Option<Arc<str>>;

/// Applies an action. Returns the new value, or `None` if the action writes nothing, and the answer.
pub(super) fn apply(value: &Value, action: &Action) -> (Option<Value>, Answer) {
    let set = |text: &str| Some(Some(Arc::from(text)));
    match action {
        Action::Write(text) => (set(text), Answer::Done),
        Action::Read => (None, Answer::Value(value.as_deref().map(str::to_owned))),
        Action::Delete if value.is_some() => (Some(None), Answer::Changed(true)),
        Action::Delete => (None, Answer::Changed(false)),
        Action::CompareAndSet { expected, new } => {
            let matches = value.as_deref() == expected.as_deref();
            (matches.then(|| set(new)).flatten(), Answer::Changed(matches))
        }
        Action::Increment(by) => {
            let number = value.as_deref().map_or(Some(0), |text| text.parse::<i64>().ok());
            match number.and_then(|number| number.checked_add(*by)) {
                Some(sum) => (set(&sum.to_string()), Answer::Sum(sum)),
                None => (None, Answer::NoNumber),
            }
        }
        Action::Append(text) => {
            let joined = format!("{}{text}", value.as_deref().unwrap_or_default());
            let length = joined.len();
            (set(&joined), Answer::Length(length))
        }
    }
}

/// Whether the action is a blind write, whose new value does not depend on the old one.
pub(super) fn is_blind(action: &Action) -> bool {
    matches!(action, Action::Write(_) | Action::Delete)
}
