//! What becomes of a request in strong mode.

use serde::{Deserialize, Serialize};

use super::ledger::Call;
use crate::protocol::command::operation::Answer;
use crate::protocol::model::stamp::{Dot, Stamp};

/// Why a request was not done, or may have been.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// Fewer than a majority of the voters can be reached. Nothing was changed.
    #[error(
        "NOQUORUM fewer than a majority of the voters can be reached; nothing was changed, try again later. \
         See `quorumor status`; if they are lost for good, run `quorumor recover --dry-run`"
    )]
    NoQuorum,
    /// It was passed on or proposed, and what became of it is not known.
    #[error(
        "UNKNOWN the outcome is not known: the write may or may not have happened, read before you repeat it"
    )]
    Unknown,
    /// A switch of the mode takes too long. Nothing was changed.
    #[error(
        "SWITCHING the consistency mode is being switched; nothing was changed, try again later. \
         If most voters are lost for good, run `quorumor recover --dry-run`"
    )]
    Switching,
    /// Too much is under way. Nothing was changed.
    #[error("BUSY too many requests are under way; nothing was changed, try again later")]
    Busy,
    /// It is longer than an entry of the log may be. Nothing was changed.
    #[error("ERR too large: one request in strong mode is limited to 16 MiB")]
    TooLarge,
    /// The cells take more memory than a member may use. Nothing was changed.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// It cannot be answered at once in the present mode, and the caller cannot wait.
    #[error("ERR in strong mode this needs an answer that comes later: use the asynchronous call")]
    Later,
    /// The cluster is to start strong and has not yet: members are missing. Nothing was changed.
    #[error(
        "NOQUORUM strong mode has not begun, as members are missing; nothing was changed. \
         `quorumor status` lists them: start them, or cancel strong mode with `quorumor mode \
         eventual`"
    )]
    NotBegun,
}

/// What became of a request that another member has passed on.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// It was executed.
    Executed {
        /// What the client is told.
        answer: Answer,
        /// Its witness, if it wrote: the stamp and the name of the last cell.
        written: Option<(Stamp, Dot)>,
    },
    /// It was not, or may not have been.
    Refused(Refusal),
    /// It was not, and is given back: the member that was asked does not vote.
    Returned(Call),
}

impl Outcome {
    /// About how many bytes it takes on the wire.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Executed { answer, .. } => 64 + answer.bytes(),
            Self::Refused(_) => 16,
            Self::Returned(call) => 64 + call.operation.len(),
        }
    }
}
