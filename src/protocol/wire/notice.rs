//! Messages for the operator that the protocol queues and the server logs.
//!
//! `Event` is a released, exhaustive enum, so it cannot take new variants.

/// One line for the operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Notice {
    /// Normal operation.
    Info(String),
    /// Explains a change of speed, so it is also shown where routine events are not.
    Decision(String),
    /// The operator may have to act.
    Warning(String),
    /// The node cannot continue without the operator.
    Error(String),
}
