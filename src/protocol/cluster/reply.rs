//! A replica's reply to one *call*, a task that was routed to it in a partitioned cluster.
//!
//! In strong mode a routed write has a *ticket*: an id that the log applies at most once, and only in the ticket's
//! epoch.

use serde::{Deserialize, Serialize};

use crate::protocol::command::operation::Answer;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::replica_state::Wait;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::wire::cutoff::Term;
use crate::protocol::wire::outcome::{Failure, Outcome, Refusal};
use crate::protocol::wire::relayed::Relayed;

/// Estimated sizes on the wire: of an `Executed` reply without its answer, and of any other reply.
const EXECUTED_OVERHEAD_BYTES: usize = 64;
const REFUSAL_BYTES: usize = 16;

/// The reply to one call.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Executed {
        answer: Answer,
        written: Option<(Stamp, Dot)>,
    },
    Refused(Refusal),
    /// A refusal, with the reason why the replica is waiting.
    Waited(Refusal, Wait),
    /// The replica cannot propose the write in its ticket's epoch, and so has not used the ticket.
    TicketUnused,
    /// The ticket's epoch has ended, and no replica has applied the write.
    TicketExpired,
    /// The term under which the client's node sent the call has ended, and no replica has applied the call. Carries the
    /// current term.
    Void(Term),
}

impl From<Relayed> for Reply {
    fn from(relayed: Relayed) -> Self {
        match relayed {
            Relayed::Executed { answer, written } => Self::Executed { answer, written },
            Relayed::Refused(why) => Self::Refused(why),
            // `Returned` hands a call back unexecuted. `Reply` has no such variant.
            Relayed::Returned(_) => Self::Refused(Refusal::Busy),
        }
    }
}

impl Reply {
    pub(crate) fn new(outcome: Outcome) -> Self {
        match outcome.answer {
            Err(Failure::WaitTimedOut(refusal, wait)) => Self::Waited(refusal, wait),
            Err(Failure::TicketExpired) => Self::TicketExpired,
            Err(Failure::TicketNotApplied) => Self::TicketUnused,
            Err(Failure::TermEnded(term)) => Self::Void(term),
            _ => Relayed::from(outcome).into(),
        }
    }

    pub(super) fn is_executed(&self) -> bool {
        matches!(self, Self::Executed { .. })
    }

    /// Returns the reply's approximate size on the wire.
    pub(super) fn bytes(&self) -> usize {
        if let Self::Executed { answer, .. } = self {
            EXECUTED_OVERHEAD_BYTES + answer.bytes()
        } else {
            REFUSAL_BYTES
        }
    }

    /// Converts the reply to the client's outcome. A call that came back unexecuted and is not retried fails as `Busy`.
    pub(super) fn into_outcome(self, shard: ShardId) -> Outcome {
        match self {
            Self::Executed { answer, written } => {
                Relayed::Executed { answer, written }.into_outcome(shard)
            }
            Self::Refused(why) => Outcome::failed(why),
            Self::Waited(why, wait) => {
                Outcome::failed(Failure::ShardWaitTimedOut(why, wait, shard))
            }
            Self::TicketUnused | Self::TicketExpired | Self::Void(_) => {
                Outcome::failed(Refusal::Busy)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn a_reply_keeps_the_reason_of_a_wait() {
        let (refusal, wait, shard) = (Refusal::Switching, Wait::LateWrites, ShardId(3));
        let waited = Outcome::failed(Failure::WaitTimedOut(refusal, wait));
        assert_eq!(
            Reply::new(waited).into_outcome(shard).answer,
            Err(Failure::ShardWaitTimedOut(refusal, wait, shard))
        );
    }
}
