//! The error of the embedding API, and how the server's refusals map to it.

use crate::protocol::wire::outcome::Failure;
use crate::server::PeerError;

/// Why a call failed.
///
/// A failed call has changed nothing, unless the error is [`Error::OutcomeUnknown`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The write or mode switch **may have happened, or may still happen**. Read before you repeat a
    /// write that is not idempotent, such as an increment.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// The cluster cannot serve the request now, for example without a quorum or with a full disk.
    /// Nothing was changed, so it is safe to retry.
    #[error("{0}")]
    Unavailable(String),
    /// The node is still catching up and could miss keys. Nothing was changed, so it is safe to retry.
    #[error("the node is catching up with its peers: try again, or call `wait_ready` first")]
    Loading,
    /// The command works only in strong mode. Nothing was changed.
    #[error(
        "this command needs strong mode, because two nodes could decide differently: call \
         `switch_mode(Mode::Strong)`, or start the cluster with `consistency(Mode::Strong)`"
    )]
    NeedsStrong,
    /// The key holds another type of value. Nothing was changed.
    #[error("the key holds another type of value: delete it, or use that type's methods")]
    WrongType,
    /// A setting or an argument is invalid. Nothing was changed, and a retry fails again.
    #[error("{0}")]
    Invalid(String),
    /// A wait ran out of time. The writes that it waited for are not undone.
    #[error("timed out: {0}")]
    Timeout(String),
    /// The node is closed. Nothing was changed.
    #[error("the node is closed")]
    Closed,
    /// The node did not start, for example because its directory or a port is in use.
    #[error("cannot start the node: {0}")]
    Start(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A value is not of the requested serde type. Nothing was changed.
    #[error("cannot decode the value of {:?}: {source}", String::from_utf8_lossy(key))]
    #[non_exhaustive]
    Decode {
        /// The key that holds it.
        key: Vec<u8>,
        /// What is wrong with it.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl Error {
    pub(super) fn start(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Start(cause.into())
    }

    /// Converts the failure of a task at a node in this process.
    pub(super) fn of_failure(failure: impl Into<Failure>) -> Self {
        match failure.into() {
            // Its text has the code `ERR`, which `of_text` would take for an invalid argument.
            failure @ Failure::Exhausted => Self::Unavailable(failure.to_string()),
            failure => Self::of_text(failure.to_string()),
        }
    }

    /// Classifies a Redis error by its first word, which is a stable code.
    fn of_text(text: String) -> Self {
        match text.split(' ').next() {
            Some("WRONGTYPE") => Self::WrongType,
            Some("NEEDSSTRONG") => Self::NeedsStrong,
            Some("ERR" | "CROSSSLOT") => Self::Invalid(text),
            Some("UNKNOWN") => Self::OutcomeUnknown(text),
            _ => Self::Unavailable(text),
        }
    }

    /// Converts the error of a call to a cluster's member. A refusal arrives as the text of a Redis error.
    pub(super) fn of_peer(error: PeerError) -> Self {
        let text = error.to_string();
        match error {
            PeerError::Refused(_) => Self::of_text(text),
            PeerError::Unreachable => Self::OutcomeUnknown(text),
            PeerError::Stopped => Self::Unavailable(text),
            PeerError::Unknown(_) | PeerError::Invalid(_) => Self::Invalid(text),
        }
    }

    /// A reply of the wrong shape, which only a faulty peer sends.
    pub(super) fn malformed() -> Self {
        Self::OutcomeUnknown(
            "the reply is malformed: check that all members run one version".into(),
        )
    }
}
