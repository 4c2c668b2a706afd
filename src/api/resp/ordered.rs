//! Requests whose order the replicated log decides: their replies come later.
//!
//! In strong mode an operation is handed to the shard, and its reply keeps its place among the replies
//! of the connection until the answer comes. All operations of a stay gather in the shard: the writes
//! become one entry of the log, with the reads behind them, the other reads one question to a majority.
//!
//! What must stay true: a client that sends many requests at once sees them executed in their order. Of
//! one connection only reads are under way together, or writes and the reads behind them, and those of one stay in
//! the shard, which go into one entry; what is of another kind, or comes later, waits until all of them are answered.
//! A transaction is under way alone.

use super::command::{Command, Verb};
use super::door::Shared;
use super::keys::{Batch, OOM, outcome};
use super::parse::{Arguments, Kept};
use super::pubsub;
use super::reply::Replies;
use super::session::{Next, Session};
use super::transaction::Handed;
use crate::protocol::boundary::Reply;
use crate::protocol::command::parse::Call;
use crate::protocol::command::task::{Effects, Task};
use crate::protocol::message::Published;
use crate::protocol::operation::{Moment, Refused};
use crate::protocol::strong::Refusal;

/// About how many bytes the replies may take that one client waits for at once, judged by those that it had lately: who
/// reads much larger values than before may get sixteen of them, and as many as fitted before, into memory.
const LATER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// About how much memory a reply takes that comes later, beside its own bytes.
const LATER_BYTES_EXTRA: usize = 256;

/// What of a connection is under way together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gathered {
    /// Nothing so far.
    Nothing,
    /// Operations that only read.
    Reads,
    /// Operations of which the first writes.
    Writes,
    /// A transaction.
    Transaction,
}

impl Gathered {
    /// Whether something of this kind may go along with what is under way.
    pub(super) fn takes(&mut self, kind: Self) -> bool {
        match (*self, kind) {
            (Self::Nothing, _) => *self = kind,
            (Self::Reads | Self::Writes, Self::Reads) | (Self::Writes, Self::Writes) => {}
            _ => return false,
        }
        true
    }
}

/// How long the replies of a client are that come later, and so how many it may wait for at once: they are all made
/// before it has taken the first.
#[derive(Debug)]
pub(super) struct Ahead {
    /// The longest lately, in bytes.
    longest: usize,
}

impl Default for Ahead {
    /// A new client waits for sixteen.
    fn default() -> Self {
        Self { longest: LATER_BYTES_MAX / 16 }
    }
}

impl Ahead {
    /// Notes the length of a reply.
    pub(super) fn note(&mut self, bytes: usize) {
        self.longest = bytes.max(self.longest - self.longest / 8);
    }

    /// How many replies may be waited for at once.
    pub(super) fn most(&self) -> usize {
        (LATER_BYTES_MAX / self.longest.max(LATER_BYTES_EXTRA)).max(1)
    }
}

impl Session {
    /// Has the replicated log decide the place of a request.
    pub(super) fn order(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        command: &Command,
        kind: Gathered,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> Next {
        let (stay, before) = (batch.stay(), self.gathered);
        let is_later = self.gathered != Gathered::Nothing && self.gathered_in != stay;
        if is_later || !self.gathered.takes(kind) {
            return Next::NotYet;
        }
        let is_behind_writes = self.gathered == Gathered::Writes;
        self.gathered_in = stay;
        if kind == Gathered::Transaction {
            self.exec(shared, batch, replies, |batch, task| hand(shared, batch, task, false));
        } else if command.verb == Verb::Watch {
            let context = self.context(batch);
            self.transaction.watch((batch, context), arguments, replies, |batch, task| {
                hand(shared, batch, task, is_behind_writes)
            });
        } else {
            let is_later = self.with_task(
                (shared, batch),
                Call { command, arguments },
                replies,
                |batch, task, replies| {
                    let handed = hand(shared, batch, task, is_behind_writes);
                    reply(shared, batch, task, handed, replies)
                },
            );
            if is_later != Some(true) {
                // What follows has nothing to wait for: reads go on while writes are refused.
                self.gathered = before;
            }
        }
        Next::Go
    }
}

/// Hands a task to the shard. One that only reads may have to stand behind the writes of this stay; `GETEX` writes or
/// reads, as its options say.
fn hand(shared: &Shared, batch: &mut Batch<'_>, task: &Task<'_>, is_behind_writes: bool) -> Handed {
    let moment = Moment { wall: batch.now, dice: batch.dice() };
    let token = shared.answers().token();
    (token, batch.enter().submit(token, task, moment, is_behind_writes && !task.step.is_write()))
}

/// Writes the reply to a task, or reserves its place; whether it comes later.
#[inline]
pub(super) fn reply(
    shared: &Shared,
    batch: &mut Batch<'_>,
    task: &Task<'_>,
    handed: Handed,
    replies: &mut Replies,
) -> bool {
    let is_later = handed.1.is_none();
    match handed {
        (token, None) if task.step.has_script() => {
            let node = shared.node().clone();
            replies.later(token, move |mut reply, replies| {
                let published = published_by(&mut reply);
                if !published.is_empty() {
                    node.publish(published, None);
                }
                write(reply, replies);
            });
        }
        (token, None) => replies.later(token, write),
        (_, Some(mut reply)) => {
            batch.published.extend(published_by(&mut reply));
            write_now(batch, reply, replies);
        }
    }
    is_later
}

/// Takes the messages that scripts have published out of a reply.
pub(super) fn published_by(reply: &mut Reply) -> Vec<Published> {
    let Reply::Operated { answer, .. } = reply else { return Vec::new() };
    let published = Effects::detach(answer).published.into_iter().filter_map(
        |(channel, message, is_sharded)| {
            let name: &[u8] = if is_sharded { b"spublish" } else { b"publish" };
            pubsub::published(
                Kept::from_iter([name, &channel[..], &message[..]]).arguments(),
                &mut Replies::default(),
            )
        },
    );
    published.collect()
}

/// Writes a reply that was there at once.
pub(super) fn write_now(batch: &Batch<'_>, reply: Reply, replies: &mut Replies) {
    match reply {
        Reply::Refused(Refusal::OutOfMemory) => replies.error(batch.out_of_memory()),
        reply => {
            outcome(batch, reply, replies).into_iter().for_each(|(_, answer)| answer.write(replies))
        }
    }
}

/// Writes the reply to an operation.
pub(super) fn write(reply: Reply, replies: &mut Replies) {
    match reply {
        Reply::Operated { answer, .. } => answer.write(replies),
        Reply::Refused(refusal) => replies.error(refusal.to_string()),
        Reply::OutOfMemory => replies.error(OOM),
        Reply::Reserved => replies.error(Refused::Reserved.to_string()),
        Reply::TooLarge => replies.error(Refused::TooLong.to_string()),
        Reply::Unwritable => {
            replies.error("MISCONF writes are refused, reads continue: see `quorumor status`")
        }
        _ => replies.error("ERR the command could not be executed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who reads large values waits for few at once; who has stopped, for as many as others.
    #[test]
    fn few_large_replies_are_waited_for() {
        let mut ahead = Ahead::default();
        assert_eq!(ahead.most(), 16);
        ahead.note(100 << 20);
        assert_eq!(ahead.most(), 1);
        (0..200).for_each(|_| ahead.note(5));
        assert_eq!(ahead.most(), LATER_BYTES_MAX / LATER_BYTES_EXTRA);
    }

    /// Story: reads go together, writes go together with the reads behind them, and a transaction goes alone.
    #[test]
    fn what_goes_together() {
        let mut gathered = Gathered::Nothing;
        assert!(gathered.takes(Gathered::Reads) && gathered.takes(Gathered::Reads));
        assert!(!gathered.takes(Gathered::Writes) && !gathered.takes(Gathered::Transaction));
        gathered = Gathered::Nothing;
        assert!(gathered.takes(Gathered::Writes) && gathered.takes(Gathered::Reads));
        assert!(gathered.takes(Gathered::Writes) && !gathered.takes(Gathered::Transaction));
        gathered = Gathered::Nothing;
        assert!(gathered.takes(Gathered::Transaction));
        assert!(!gathered.takes(Gathered::Transaction) && !gathered.takes(Gathered::Reads));
    }
}
