//! [`Relayed`], the encoding of an [`Outcome`] between nodes, and the conversions in both directions.
//!
//! Wire level 31 has no place for some parts of an outcome, and only this file knows that. It drops the details of
//! failures, sends most failures as an error reply, and packs pub/sub effects into the answer.

use serde::{Deserialize, Serialize};

use super::cutoff::Term;
use super::ledger::Call;
use super::outcome::{Failure, Outcome, Refusal, Written};
use crate::msgpack;
use crate::protocol::command::operation::{Answer, Refused};
use crate::protocol::model::id::ShardId;
use crate::protocol::model::replica_state::Wait;
use crate::protocol::model::stamp::{Dot, Stamp};

/// The approximate encoded size of a `Relayed`, excluding its answer or operation.
const OVERHEAD_BYTES: usize = 64;

/// The approximate encoded size of a refusal.
const REFUSAL_BYTES: usize = 16;

/// The outcome of a request that a member has forwarded to a voter, or that a router has sent to a replica.
///
/// The format has no field for pub/sub effects. If there are any, the answer is an `Answer::Pairs` of two elements: the
/// effects, as MessagePack inside an error reply (`Answer::Misread`), and the real answer. This is unambiguous, because
/// no command returns pairs that begin with an error.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Relayed {
    /// The request was executed.
    Executed {
        /// The answer for the client.
        answer: Answer,
        /// The write's stamp and the dot of its last cell, if anything was written.
        written: Option<(Stamp, Dot)>,
    },
    /// The request was rejected, or its outcome is unknown.
    Refused(Refusal),
    /// The request is handed back to its sender unexecuted. For example, the receiver is not a voter or has no disk
    /// space for it. Or the log can no longer apply it, because the sender's term or the epoch of the request's ticket
    /// has ended.
    Returned(Box<Call>),
    /// A refusal, with the reason why the replica is waiting. This variant and the next three go only to routers.
    Waited(Refusal, Wait),
    /// The replica cannot propose the write in its ticket's epoch, and so has not used the ticket.
    TicketUnused,
    /// The ticket's epoch has ended, and no replica has applied the write.
    TicketExpired,
    /// The term under which the client's node sent the call has ended, and no replica has applied the call. Carries the
    /// current term.
    Void(Term),
}

impl Relayed {
    /// Converts an outcome for a router. Unlike a forwarding member, it learns why a call was not executed.
    pub(crate) fn for_router(outcome: Outcome) -> Self {
        match outcome.answer {
            Err(Failure::WaitTimedOut(refusal, wait)) => Self::Waited(refusal, wait),
            Err(Failure::TicketExpired) => Self::TicketExpired,
            Err(Failure::TicketNotApplied) => Self::TicketUnused,
            Err(Failure::TermEnded(term)) => Self::Void(term),
            _ => outcome.into(),
        }
    }

    pub(crate) fn is_executed(&self) -> bool {
        matches!(self, Self::Executed { .. })
    }

    /// Returns the approximate encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Executed { answer, .. } => OVERHEAD_BYTES + answer.bytes(),
            Self::Returned(call) => OVERHEAD_BYTES + call.operation.len(),
            _ => REFUSAL_BYTES,
        }
    }

    /// Converts a reply from a replica of `shard` back into an outcome.
    pub(crate) fn into_outcome(self, shard: ShardId) -> Outcome {
        let (mut answer, written) = match self {
            Self::Executed { answer, written } => (answer, written),
            Self::Refused(why) => return Outcome::failed(why),
            Self::Waited(why, wait) => {
                return Outcome::failed(Failure::ShardWaitTimedOut(why, wait, shard));
            }
            Self::Returned(_) | Self::TicketUnused => {
                return Outcome::failed(Failure::TicketNotApplied);
            }
            Self::TicketExpired => return Outcome::failed(Failure::TicketExpired),
            Self::Void(term) => return Outcome::failed(Failure::TermEnded(term)),
        };

        // Unpack the pub/sub effects, if the answer carries any.
        let mut effects = None;
        if let Answer::Pairs(parts) = &mut answer
            && let [Answer::Misread(bytes), real_answer] = &mut parts[..]
        {
            effects = msgpack::decode(bytes).ok();
            answer = std::mem::replace(real_answer, Answer::Nil);
        }
        let written = written.map(|(stamp, dot)| Written { shard, stamp, dot });
        Outcome { effects, ..Outcome::answered(answer) }.with_writes(written)
    }
}

impl From<Outcome> for Relayed {
    fn from(mut outcome: Outcome) -> Self {
        let (written, effects) = (outcome.last_write(), outcome.effects.take());
        let mut answer = match outcome.answer.map_err(Failure::without_details) {
            Ok(answer) => answer,
            Err(Failure::Refused(why)) => return Self::Refused(why),
            Err(Failure::TooLarge { .. }) => Refused::TooLong.into(),
            Err(failure) => Answer::Misread(failure.to_string().into_bytes()),
        };
        if let Some(effects) = effects {
            let bytes = msgpack::encode(&effects);
            answer = Answer::Pairs(vec![Answer::Misread(bytes), answer]);
        }
        Self::Executed { answer, written }
    }
}

impl Failure {
    /// Strips the advice and details that `Relayed` cannot carry.
    pub(crate) fn without_details(self) -> Self {
        match self {
            Self::WithAdvice(failure, _) => *failure,
            Self::TermEnded(_) => Refusal::Busy.into(),
            Self::WaitTimedOut(refusal, _) | Self::ShardWaitTimedOut(refusal, ..) => refusal.into(),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::context::Effects;

    #[test]
    fn effects_are_relayed_in_the_form_of_level_31() {
        let is_shard_channel = false;
        let published = vec![(b"c".to_vec().into(), b"m".to_vec().into(), is_shard_channel)];
        let effects = Some(Box::new(Effects { published, blocked: None }));
        let outcome = Outcome { effects, ..Outcome::answered(Answer::Ok) };
        let packed = Answer::Misread(b"\x92\x91\x93\xc4\x01c\xc4\x01m\xc2\xc0".to_vec());
        let answer = Answer::Pairs(vec![packed, Answer::Ok]);
        let relayed = Relayed::from(outcome.clone());
        assert_eq!(relayed, Relayed::Executed { answer, written: None });
        assert_eq!(relayed.into_outcome(ShardId(0)), outcome);
    }

    #[test]
    fn a_reply_keeps_the_reason_of_a_wait() {
        let (refusal, wait, shard) = (Refusal::Switching, Wait::LateWrites, ShardId(3));
        let waited = Outcome::failed(Failure::WaitTimedOut(refusal, wait));
        assert_eq!(
            Relayed::for_router(waited).into_outcome(shard).answer,
            Err(Failure::ShardWaitTimedOut(refusal, wait, shard))
        );
    }
}
