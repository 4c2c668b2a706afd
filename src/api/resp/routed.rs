//! Commands on keys in a partitioned cluster: they go to their shards, and their replies come later.
//!
//! A shard executes a client's requests of one turn in order, and the client's next turn begins when all are
//! answered. So a pipeline keeps its order for each key, while different shards work on it at the same time.

use std::cell::Cell;
use std::sync::Arc;

use super::command::{Command, Verb};
use super::door::Shared;
use super::keys::Batch;
use super::ordered::{self, Gathered};
use super::parse::Arguments;
use super::reply::Replies;
use super::session::{Next, Session};
use crate::protocol::command::parse::Call;
use crate::protocol::command::task::Task;
use crate::server::partition::{Sender, Writes};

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
        let (context, writes) = (
            self.context(batch),
            matches!(command.verb, Verb::Exec).then(|| Arc::clone(&self.writes)),
        );
        let (id, is_sent) = (self.card.id(), Cell::new(false));
        let hand = |batch: &mut Batch<'_>, writes: Option<&Arc<Writes>>, task: &Task<'_>| {
            let token = shared.answers().token();
            let reply = batch
                .routed
                .as_mut()
                .and_then(|it| it.add(Sender { id, writes, accepts_stale }, token, task));
            is_sent.set(reply.is_none());
            (token, reply)
        };
        match command.verb {
            Verb::Exec => {
                self.exec(shared, batch, replies, |batch, task| hand(batch, writes.as_ref(), task))
            }
            Verb::Watch => {
                self.transaction.watch((batch, context), arguments, replies, |batch, task| {
                    hand(batch, None, task)
                })
            }
            _ => {
                self.with_task(
                    (shared, batch),
                    Call { command, arguments },
                    replies,
                    |batch, task, replies| {
                        let handed = hand(batch, Some(&self.writes), task);
                        ordered::reply(shared, batch, task, handed, replies);
                    },
                );
            }
        }
        if is_sent.get() && !is_watching {
            self.gathered =
                if command.verb == Verb::Watch { Gathered::Transaction } else { Gathered::Writes };
        }
        Next::Go
    }
}
