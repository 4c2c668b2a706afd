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
use super::keys::{Batch, OOM};
use super::operate;
use super::parse::Arguments;
use super::reply::Replies;
use super::session::{Next, Session};
use crate::protocol::boundary::{Reply, Token};
use crate::protocol::operation::{Moment, Operation, Refused};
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
            self.transaction
                .order(shared, batch, replies, |batch, it| hand(shared, batch, it, false));
        } else if command.verb == Verb::Watch {
            self.transaction
                .order_watch(arguments, replies, |it| hand(shared, batch, it, is_behind_writes));
        } else {
            let operation = operate::ask(batch, command, arguments, replies);
            match operation.map(|it| hand(shared, batch, &it, is_behind_writes)) {
                Some((token, None)) => replies.later(token, write),
                refused => {
                    // What follows has nothing to wait for: reads go on while writes are refused.
                    self.gathered = before;
                    if let Some((_, Some(reply))) = refused {
                        write_now(batch, reply, replies);
                    }
                }
            }
        }
        Next::Go
    }
}

/// Hands an operation to the shard: the token by which its reply comes, or the reply if it is there at once. One that
/// only reads may have to stand behind the writes of this stay; `GETEX` writes or reads, as its options say.
fn hand(
    shared: &Shared,
    batch: &mut Batch<'_>,
    operation: &Operation<'_>,
    is_behind_writes: bool,
) -> (Token, Option<Reply>) {
    let moment = Moment { wall: batch.now, dice: batch.dice() };
    let token = shared.answers().token();
    let entered = batch.enter();
    let reply = match is_behind_writes && !operation.is_write() {
        true => entered.operate_in_order(token, operation, moment),
        false => entered.operate_later(token, operation, moment),
    };
    (token, reply)
}

/// Writes a reply that was there at once.
pub(super) fn write_now(batch: &Batch<'_>, reply: Reply, replies: &mut Replies) {
    match reply {
        Reply::Unwritable => {
            let why = batch.node.refuses_writes().unwrap_or_default();
            replies.error(format!("MISCONF writes are refused, reads continue: {why}"));
        }
        Reply::OutOfMemory | Reply::Refused(Refusal::OutOfMemory) => {
            replies.error(batch.out_of_memory());
        }
        reply => write(reply, replies),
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
