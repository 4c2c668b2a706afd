//! Recognizes and prepares blocking commands such as `BLPOP`.
//!
//! Such a command is attempted once. If it finds nothing, it waits at a replica for a write and is then attempted
//! again. A timeout, `CLIENT UNBLOCK` or a closed connection ends only the waiting. An attempt in flight is always
//! answered, so a timeout never loses an element. The module `waiting` decides when attempts are made.

use std::sync::Arc;

use super::Session;
use crate::api::resp::command::{Command, Flags};
use crate::api::resp::parse::Arguments;
use crate::api::resp::reply::Replies;
use crate::api::resp::shared::Shared;
use crate::api::resp::waiting::BlockingCommand;
use crate::protocol::command::context::Context;
use crate::protocol::command::parse::Call;
use crate::server::requests::batch::Batch;

/// Whether a call may block. Of the commands flagged `BLOCKING`, those whose names begin with `b` (`BLPOP`, `BZPOPMIN`)
/// always may. `XREAD` and `XREADGROUP` block only with `BLOCK`, and are otherwise pipelined like any other command.
#[inline]
pub(super) fn may_block(command: &Command, arguments: Arguments<'_>) -> bool {
    command.flags.has(Flags::BLOCKING)
        && (command.name.starts_with('b')
            || arguments.iter().any(|argument| argument.eq_ignore_ascii_case(b"block")))
}

impl Session {
    /// Sets `self.blocking_command` for the event loop to run, or writes an error reply if the command is refused. An
    /// asynchronous `FLUSHDB` or `FLUSHALL` in eventual mode takes this path too.
    pub(super) fn prepare_blocking(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        call: Call<'_, '_>,
        replies: &mut Replies,
    ) {
        // Build the task only to validate the command. Each attempt builds its own from the arguments.
        let parsed = self.with_task(shared, batch, call, replies, |_, _, task, _| {
            (task.context, task.flush_scope())
        });
        self.blocking_command = parsed.map(|(context, flush)| {
            Box::new(BlockingCommand {
                arguments: call.arguments.iter().map(<[u8]>::to_vec).collect(),
                context: Context { may_block: true, ..context },
                handle: Arc::clone(&self.handle),
                flush,
            })
        });
    }
}
