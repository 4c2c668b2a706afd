//! Adapts the public API's requests on keys: each becomes a task, and its outcome a [`Reply`].
//!
//! Programs send such requests to [`Shard::handle`] or through `Node::enter`. The listeners, `Db` and the simulator
//! submit tasks instead.

use std::collections::BTreeMap;

use super::Shard;
use crate::protocol::command::operation::{
    Answer, Argument, Expiry, Keys, Lists, Moment, Operation, Text,
};
use crate::protocol::command::task::Task;
use crate::protocol::model::cell::RESERVED_PREFIX;
use crate::protocol::model::time::Time;
use crate::protocol::strong::event::Submission;
use crate::protocol::wire::boundary::{Output, Reply, Request};
use crate::protocol::wire::outcome::{Outcome, Refusal, Token};

/// The first token of the adapter's tasks. The adapter assigns its own tokens, because a caller may use one token for
/// several requests.
const FIRST_TOKEN: u64 = 1 << 62;

/// Converts a task's outcome to the kind of reply that its request expects.
type ToReply = fn(Outcome) -> Reply;

/// The requests whose tasks have no outcome yet, by their task's token, each with its caller's token.
///
/// The `ToReply` converts the outcome once it arrives.
pub(super) type PendingRequests = BTreeMap<Token, (Token, ToReply)>;

impl Shard {
    /// Submits the task for a request on keys. Returns the reply, unless that comes later or the request is not about
    /// keys.
    pub(super) fn submit_request(
        &mut self,
        now: Time,
        token: Token,
        request: Request<'_>,
        output: &mut Output,
    ) -> Option<Reply> {
        let (operation, moment, to_reply): (_, _, ToReply) = match request {
            Request::Operate { operation, moment }
            | Request::OperateInOrder { operation, moment } => {
                (operation.clone(), Some(moment), Reply::from)
            }
            // `Push` appends only if the list exists (`present`), and checks that in this replica's own data. That is
            // possible only while the replica executes requests by itself, as in eventual mode. `Refusal::Later` tells
            // the caller to use the asynchronous call instead.
            Request::Push { .. } if !self.is_local() => {
                return Some(Reply::Refused(Refusal::Later));
            }
            Request::Push { key, elements, end, moment } => {
                let push = Lists::Push { key, elements: elements.to_vec(), end, present: true };
                (Operation::Lists(push), Some(moment), |outcome| match outcome.answer {
                    Ok(Answer::Integer(0)) => Reply::Nothing,
                    _ => outcome.into(),
                })
            }
            Request::Set { key, value } => {
                (Operation::set(key, value, Expiry::None), None, Reply::of_write)
            }
            Request::SetAll(pairs) => {
                let pairs = pairs.iter().map(|(key, value)| (Argument(key), Argument(value)));
                (Operation::Text(Text::SetMany(pairs.collect())), None, Reply::of_write)
            }
            Request::Delete(keys) => {
                let keys = keys.iter().map(|key| Argument(key)).collect();
                (Operation::Keys(Keys::Delete(keys)), None, Reply::of_write)
            }
            _ => return None,
        };
        // A `Moment` is the time and the random seed of an operation. Only `Set`, `SetAll` and `Delete` come without
        // one. These three fail on any reserved key, even a `Delete` of one that does not exist.
        if moment.is_none() && operation.keys().iter().any(|key| key.starts_with(RESERVED_PREFIX)) {
            return Some(Reply::Reserved);
        }
        // They use no random numbers, so any seed (`dice`) will do.
        let moment = moment.unwrap_or(Moment { wall: self.state.wall(), dice: 0 });
        let in_order = matches!(request, Request::OperateInOrder { .. });
        let task_token = Token(
            self.pending_requests.last_key_value().map_or(FIRST_TOKEN, |(last, _)| last.0 + 1),
        );
        let mut task = Task::from(operation);
        // Eventual mode normally refuses conditional writes. For a `Push`, let it check the condition in this replica's
        // own data instead.
        task.context.decides_locally = matches!(request, Request::Push { .. });
        let outcome = self.submit(
            now,
            Submission { is_behind_write: in_order, ..Submission::new(task_token, &task, moment) },
            output,
        );
        if outcome.is_none() {
            self.pending_requests.insert(task_token, (token, to_reply));
        }
        outcome.map(to_reply)
    }

    /// Takes the finished outcomes of this adapter's tasks, and adds their replies to `output`. The outcomes of other
    /// tasks stay queued for the shard's caller.
    #[inline]
    pub(super) fn reply_to_pending(&mut self, output: &mut Output) {
        if self.pending_requests.is_empty() {
            return;
        }
        for (task_token, outcome) in std::mem::take(self.strong.completed_outcomes()) {
            match self.pending_requests.remove(&task_token) {
                Some((token, to_reply)) => output.reply.push((token, to_reply(outcome))),
                None => self.strong.completed_outcomes().push((task_token, outcome)),
            }
        }
    }
}
