//! Commands on keys in a partitioned cluster: they go to their shards, and their replies come later.
//!
//! A shard executes a client's requests of one turn in order, and the client's next turn begins when all are
//! answered. So a pipeline keeps its order for each key, while different shards work on it at the same time.

use super::command::{Command, Verb};
use super::door::Shared;
use super::keys::Batch;
use super::operate;
use super::ordered::{self, Gathered};
use super::parse::Arguments;
use super::reply::Replies;
use super::session::{Next, Session};
use crate::protocol::operation::{Mode, Operation};
use crate::server::partition::Sender;

impl Session {
    /// Routes an operation, `WATCH` or `EXEC`.
    #[inline]
    pub(super) fn route(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        command: &Command,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> Next {
        // The versions that `WATCH` reads must be known before `EXEC` is sent.
        let is_watching = self.gathered == Gathered::Transaction;
        if is_watching && command.verb == Verb::Exec {
            return Next::NotYet;
        }
        let accepts_stale = self.card.reads_locally() && command.is_operation();
        let sender = Sender { id: self.card.id(), writes: Some(&self.writes), accepts_stale };
        let mut is_sent = false;
        let mut hand = |batch: &mut Batch<'_>, operation: &Operation<'_>| {
            let token = shared.answers().token();
            let reply = batch.routed.as_mut().and_then(|it| it.add(sender, token, operation));
            is_sent = reply.is_none();
            (token, reply)
        };
        match command.verb {
            Verb::Exec => self.transaction.order(shared, batch, replies, hand),
            Verb::Watch if batch.mode() == Mode::Eventual => self.transaction.watch(replies),
            Verb::Watch => self.transaction.order_watch(arguments, replies, |it| hand(batch, it)),
            _ => {
                match operate::ask(batch, command, arguments, replies).map(|it| hand(batch, &it)) {
                    Some((token, None)) => replies.later(token, ordered::write),
                    Some((_, Some(reply))) => ordered::write(reply, replies),
                    None => {}
                }
            }
        }
        if is_sent && !is_watching {
            self.gathered =
                if command.verb == Verb::Watch { Gathered::Transaction } else { Gathered::Writes };
        }
        Next::Go
    }
}
