//! Messages for the operator that the protocol queues and the server logs.
//!
//! These are not variants of `Event`, because that enum is released and exhaustive, and so cannot gain variants.

/// One line for the operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Notice {
    /// Normal operation.
    Info(String),
    /// An automatic decision that affects performance. It is shown even where routine events are hidden.
    Decision(String),
    /// The operator may have to act.
    Warning(String),
    /// The node cannot continue without the operator.
    Error(String),
}
