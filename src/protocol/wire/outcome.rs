//! The result of a task, wherever it was executed. The text of a [`Failure`] is the error that Redis clients get.
//!
//! A task can go wrong in two ways. If its command ran, the `Answer` is an error, such as `Refused::WrongKind`.
//! Otherwise it has no answer but a [`Failure`], for example because its keys are in different shards. The failures
//! that nodes send to each other by name, such as a missing quorum, are grouped as [`Refusal`].

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::cutoff::Term;
use crate::protocol::command::context::Effects;
use crate::protocol::command::operation::{Answer, Refused};
use crate::protocol::command::task::TaskResult;
use crate::protocol::model::cell::{KEY_BYTES_MAX, WRITE_BYTES_MAX};
use crate::protocol::model::id::ShardId;
use crate::protocol::model::replica_state::Wait;
use crate::protocol::model::stamp::{Dot, Stamp};

/// The result of a task.
#[derive(Clone, PartialEq, Debug)]
pub struct Outcome {
    /// The command's own answer, which may be an error, or why there is none.
    pub answer: Result<Answer, Failure>,
    /// The last write in each shard that the task changed.
    pub(crate) written: SmallVec<[Written; 1]>,
    /// The messages that a script has published, and whether a blocking command must wait.
    pub(crate) effects: Option<Box<Effects>>,
}

/// Deferred outcomes, each with the token of its task.
pub(crate) type Answered = Vec<(Token, Outcome)>;

/// Identifies a write. A node that holds `dot` and all earlier dots of its origin holds the write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Written {
    pub(crate) shard: ShardId,
    pub(crate) stamp: Stamp,
    pub(crate) dot: Dot,
}

/// Why a task has no answer. Nothing was changed, unless the text says so.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The replica delayed the request for the reason `Wait`, until it timed out. The error begins with the refusal's
    /// code, and names that reason.
    #[error("{} nothing was changed: this node waits for {}. See `quorumor status`", .0.code(), .1)]
    WaitTimedOut(Refusal, Wait),
    /// Like `WaitTimedOut`, from a shard's replica, which may be on another node.
    #[error("{} nothing was changed: a replica of shard {} waits for {}. See `quorumor shards`", .0.code(), .2, .1)]
    ShardWaitTimedOut(Refusal, Wait, ShardId),
    /// This replica has not applied the forwarded write and will not, for example because it cannot propose it in its
    /// ticket's epoch. Another replica may have. This variant and the next two tell the `Route` that sent the write
    /// whether to retry it.
    #[error(
        "BUSY the replica that got the write could not propose it; nothing was changed, try again later"
    )]
    TicketNotApplied,
    /// The ticket's epoch has ended, and no replica has applied the write. It is therefore safe to send it as a new
    /// write.
    #[error("BUSY strong mode ended before the write was applied; nothing was changed, try again")]
    TicketExpired,
    /// The write's term has ended: it is below its node's cutoff, so the log never applies any copy of the write.
    /// Carries the node's current term, in which the `Route` can send the write again.
    #[error(
        "BUSY the log skipped the write, because its node was cut off or had given up an earlier one; nothing was \
         changed, try again"
    )]
    TermEnded(Term),
    /// Another failure, followed by advice for the operator.
    #[error("{0} {1}")]
    WithAdvice(Box<Self>, String),
    #[error(
        "ERR too large: the limit is {KEY_BYTES_MAX} bytes for a key, {value_bytes_max} for a value and \
         {WRITE_BYTES_MAX} for one write"
    )]
    TooLarge { value_bytes_max: usize },
    #[error("ERR this node has used up its sequence numbers and refuses writes")]
    Exhausted,
    #[error("MISCONF writes are refused, reads continue: {0}")]
    Unwritable(String),
    #[error(
        "CROSSSLOT Keys in request don't hash to the same slot: this command is atomic, so its keys must \
         share a shard. Give them a hash tag, as in {{user1}}:name and {{user1}}:posts"
    )]
    CrossShard,
    #[error(
        "CROSSSLOT a transaction runs in one shard, so it cannot contain DBSIZE, KEYS, SCAN, RANDOMKEY, \
         FLUSHDB or FLUSHALL: send those outside MULTI"
    )]
    SpansShards,
    #[error("ERR invalid cursor")]
    InvalidCursor,
    #[error(
        "CLUSTERDOWN shard {0} has no live replica; nothing was changed. `quorumor shards` names the nodes \
         to start"
    )]
    ShardDown(ShardId),
    #[error(
        "TRYAGAIN the replicas of shard {0} are catching up or moving; nothing was changed. See \
         `quorumor shards`"
    )]
    ShardBusy(ShardId),
    #[error(
        "CLUSTERDOWN this node serves no shards yet; nothing was changed. See `quorumor status`"
    )]
    NotFormed,
    #[error(
        "UNKNOWN the command was applied in some shards and failed in others: see `quorumor shards`, then \
         repeat it"
    )]
    PartlyApplied,
    #[error(
        "ERR the command was executed, but its reply exceeds the 64 MiB that nodes forward: ask for less, \
         or connect to a node that holds the shard"
    )]
    ReplyTooLong,
    #[error(
        "ERR the flush was interrupted, and may have deleted only a part of the keys; send it again"
    )]
    FlushInterrupted,
    #[error("ERR scripts that may write are refused in strong mode, because {0}")]
    ScriptConflict(String),
    /// The task depends on a TTL, and the node cannot tell whether its clock is right. Carries `Skew::describe`.
    #[error(
        "CLOCKSKEW the command depends on a TTL, and {0}; nothing was changed. Correct the wrong clock (NTP), or \
         start absent members to outvote it"
    )]
    ClockSkew(String),
    /// The command's own error, as [`Outcome::into_checked_answer`] returns it.
    #[error(transparent)]
    Command(#[from] Refused),
    /// An error that exists only as text: a command's error, another node's failure, or one that the server has worded.
    #[error("{0}")]
    Text(String),
}

impl Failure {
    /// Returns the failure of a write that would leave no room for a snapshot.
    pub(crate) fn too_large_for_disk(bytes: usize) -> Self {
        Self::Unwritable(format!(
            "no space for a write of {bytes} bytes, but smaller ones and deletes work; to make room, delete keys or give \
             the data directory more space"
        ))
    }
}

/// Why a request was rejected, or has an unknown outcome. Unlike a `Failure`, it can be sent to another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// Fewer than a majority of the voters can be reached. Nothing was changed.
    #[error(
        "NOQUORUM fewer than a majority of the voters can be reached; nothing was changed. See `quorumor status`"
    )]
    NoQuorum,
    /// The request was forwarded or proposed, and its outcome is unknown.
    #[error(
        "UNKNOWN the write may or may not have happened; read the key at this node before you repeat it"
    )]
    Unknown,
    /// A switch of the mode takes too long. Nothing was changed.
    #[error(
        "SWITCHING the consistency mode is being switched; nothing was changed, try again later"
    )]
    Switching,
    /// Too many requests are in flight, or the request would have overtaken an earlier one that has failed. Nothing was
    /// changed.
    #[error(
        "BUSY too many requests are under way, or an earlier one has failed; nothing was changed, try again later"
    )]
    Busy,
    /// The request exceeds the maximum size of a log entry. Nothing was changed.
    #[error("ERR too large: one request in strong mode is limited to 16 MiB")]
    TooLarge,
    /// The cells take more memory than a member may use. Nothing was changed.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// The cluster is configured to start in strong mode, which has not begun yet. Nothing was changed.
    #[error("NOQUORUM strong mode has not begun; nothing was changed. See `quorumor status`")]
    NotBegun,
}

impl Refusal {
    /// Returns the Redis error code, which is the first word of the error.
    fn code(self) -> String {
        self.to_string().chars().take_while(char::is_ascii_uppercase).collect()
    }
}

impl Failure {
    /// Whether the task may have taken effect. Its code is then `UNKNOWN`.
    pub(crate) fn is_in_doubt(&self) -> bool {
        matches!(self, Self::Refused(Refusal::Unknown) | Self::PartlyApplied)
    }

    /// Whether its code is `NOQUORUM`.
    pub(crate) fn lacks_quorum(&self) -> bool {
        matches!(self, Self::Refused(why) | Self::WaitTimedOut(why, _) | Self::ShardWaitTimedOut(why, ..)
            if matches!(why, Refusal::NoQuorum | Refusal::NotBegun))
    }

    /// If the cluster's state has caused this failure, as with a lost quorum, returns the error code and "nothing was
    /// changed". The caller appends the node's diagnosis, which gives the client a more specific error than the
    /// failure's own text. Returns `None` for other failures.
    pub(crate) fn outage_prefix(&self) -> Option<String> {
        let error_start = |code: &str| format!("{code} nothing was changed.");
        match self {
            Self::Refused(
                refusal @ (Refusal::NoQuorum | Refusal::Switching | Refusal::NotBegun),
            )
            | Self::WaitTimedOut(refusal, _)
            | Self::ShardWaitTimedOut(refusal, ..) => Some(error_start(&refusal.code())),
            Self::NotFormed => Some(error_start("CLUSTERDOWN")),
            Self::ShardDown(shard) => {
                Some(error_start(&format!("CLUSTERDOWN shard {shard} has no live replica;")))
            }
            _ => None,
        }
    }
}

impl Outcome {
    /// Returns an outcome without a write or effects.
    #[inline]
    pub(crate) fn new(answer: Result<Answer, Failure>) -> Self {
        Self { answer, written: SmallVec::new(), effects: None }
    }

    /// Returns an outcome with an answer and no write.
    #[inline]
    pub(crate) fn answered(answer: Answer) -> Self {
        Self::new(Ok(answer))
    }

    pub(crate) fn failed(failure: impl Into<Failure>) -> Self {
        Self::new(Err(failure.into()))
    }

    /// Adds writes to the outcome.
    #[inline]
    pub(crate) fn with_writes(mut self, written: impl IntoIterator<Item = Written>) -> Self {
        written.into_iter().for_each(|it| self.written.push(it));
        self
    }

    /// Returns the stamp and dot of the last write.
    #[inline]
    pub fn last_write(&self) -> Option<(Stamp, Dot)> {
        self.written.last().map(|it| (it.stamp, it.dot))
    }

    /// Whether the outcome is a failure or an error reply. `Answer::Misread` is an error reply in text form.
    pub(crate) fn is_error(&self) -> bool {
        matches!(self.answer, Err(_) | Ok(Answer::Refused(_) | Answer::Misread(_)))
    }

    /// Whether the task may have changed keys.
    pub(crate) fn may_have_written(&self) -> bool {
        !self.written.is_empty() || self.answer == Err(Refusal::Unknown.into())
    }

    /// Returns the answer for a caller that is not a Redis client, with every error reply turned into a failure.
    ///
    /// A task may write and then fail, as a script can. Most failures promise that nothing was changed, so the caller
    /// then gets [`Refusal::Unknown`] instead. `PartlyApplied` is kept, because it makes no such promise.
    pub(crate) fn into_checked_answer(self) -> Result<Answer, Failure> {
        if self.is_error() && self.may_have_written() && self.answer != Err(Failure::PartlyApplied)
        {
            return Err(Refusal::Unknown.into());
        }
        match self.answer? {
            Answer::Refused(refused) => Err(refused.into()),
            Answer::Misread(text) => Err(Failure::Text(String::from_utf8_lossy(&text).into())),
            answer => Ok(answer),
        }
    }
}

/// Converts the result of an executed task. This conversion stores no cells, so the outcome lists no write. The caller
/// can add writes with `Outcome::with_writes`.
impl From<TaskResult> for Outcome {
    #[inline]
    fn from(TaskResult { answer, effects, .. }: TaskResult) -> Self {
        Self { effects, ..Self::answered(answer) }
    }
}

/// Pairs a reply with its request; chosen by the caller.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Token(pub u64);

#[cfg(test)]
mod tests {
    use super::Refusal::*;

    /// A refusal cannot know that a machine is lost for good, so it never advises a recovery.
    #[test]
    fn a_refusal_is_a_fact_and_at_most_one_action() {
        for refusal in [NoQuorum, Unknown, Switching, Busy, TooLarge, OutOfMemory, NotBegun] {
            let text = refusal.to_string();
            assert!(text.len() <= 110 && text.split(". ").count() <= 2, "{text}");
            assert!(text.matches("`quorumor ").count() <= 1 && !text.contains("recover"), "{text}");
        }
    }
}
