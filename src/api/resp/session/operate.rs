//! Executes commands on keys: turns a client's arguments into a task, submits it, and encodes its outcome as the reply.
//!
//! A task's outcome may arrive later, as in strong mode. Until then the task is *in flight*, and its reply is
//! *deferred*: a position is reserved for it, so that replies keep the order of the commands.
//!
//! `batch` is the event loop's access to the shards, through which it submits the tasks of its connections. The error
//! `Busy` means that another thread has locked the shard. Nothing was executed, and the command is retried.

use super::{Session, SessionFlow};
use crate::api::resp::command::{Flags, Verb};
use crate::api::resp::outbox::take_published;
use crate::api::resp::reply::{Protocol, Replies};
use crate::api::resp::shared::Shared;
use crate::api::resp::{keys, scripts};
use crate::protocol::command::context::Context;
use crate::protocol::command::operation::{Keys, Mode, Operation};
use crate::protocol::command::parse::{Call, CommandError};
use crate::protocol::command::script::Script;
use crate::protocol::command::task::{Step, Task};
use crate::protocol::model::database::Database;
use crate::protocol::order::{self, Access, ExecutionSite, Path};
use crate::server::admin::diagnosis;
use crate::server::requests::Client;
use crate::server::requests::batch::{Batch, Busy, Submitted};
use crate::server::requests::policy::ConditionalWrites;

/// A command is *brief* (`Client::is_brief`) if it runs in constant time: it is `SET` or has Redis' flag `fast`, and
/// has at most this many arguments. Before any other command, the batch flushes the output that other threads left in
/// the shard, so that this output does not have to wait for a slow command.
const BRIEF_COMMAND_ARGUMENTS_MAX: usize = 64;

impl Session {
    /// Submits a command on keys, `WATCH` or `EXEC`. Returns `SessionFlow::Retry` instead if the command could overtake
    /// the connection's tasks in flight, and must wait for their outcomes.
    #[inline]
    pub(super) fn submit(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        call: Call<'_, '_>,
        replies: &mut Replies,
    ) -> Result<SessionFlow, Busy> {
        let access = Access::of_command(call.command);
        let accepts_stale = access == Access::OtherRead && self.handle.reads_locally();
        let path = order::path(access, accepts_stale, batch.execution_target());
        // `admit` returns what `self.in_flight` would be with this task added. That is stored below, if the task's
        // reply is deferred.
        let Some(in_flight_if_deferred) = self.in_flight.admit(access, path, batch.unlock_count())
        else {
            return Ok(SessionFlow::Retry);
        };
        let database = self.handle.database();
        let is_brief = (call.command.flags.has(Flags::FAST) || call.command.verb == Verb::Set)
            && call.arguments.len() <= BRIEF_COMMAND_ARGUMENTS_MAX;
        let client = Client {
            id: self.handle.id(),
            accepts_stale,
            run_began_with_write: in_flight_if_deferred.began_with_write(),
            is_brief,
        };
        // Outside database 0, a key is stored under a name that includes its database. The fast paths do not translate
        // names.
        if path != Path::Queue
            && database == Database::DEFAULT
            && self.try_fast_path(batch, client, call, replies)?
        {
            return Ok(SessionFlow::Continue);
        }
        let is_deferred = match access {
            Access::Transaction => self.exec(shared, batch, client, replies),
            Access::Watch => {
                let context = self.task_context(batch);
                self.transaction.watch(shared, batch, client, context, call.arguments, replies)
            }
            _ => self
                .with_task(shared, batch, call, replies, |session, batch, task, replies| {
                    session.submit_task(shared, batch, client, task, replies)
                })
                // `None` means that the command was refused, so its reply is not deferred.
                .unwrap_or(Ok(false)),
        };
        // A task that was answered at once is not in flight. So a write that was refused does not delay the reads
        // behind it.
        if is_deferred? {
            self.in_flight = in_flight_if_deferred;
            // Only an `EXEC` that contains a `SELECT` can have changed the database. That `SELECT` is undone if the
            // transaction aborts, so later commands must wait for the outcome.
            self.in_flight.has_select = self.handle.database() != database;
        }
        Ok(SessionFlow::Continue)
    }

    /// Returns the connection's settings that accompany each task.
    #[inline]
    pub(super) fn task_context(&self, batch: &Batch<'_>) -> Context {
        Context {
            database: self.handle.database(),
            // In eventual mode, an import or restore checks the conditions of its writes against this replica's own
            // data. A condition such as `NX` thus protects only the keys that have already arrived here.
            decides_locally: self.is_importing
                || batch.requests.conditional_writes() == ConditionalWrites::Local,
            is_resp3: self.protocol() == Protocol::Resp3,
            // An import or restore may write the same key at two nodes, and must choose cells that then merge.
            is_copy: self.is_importing,
            ..Context::default()
        }
    }

    /// Builds a command's task and passes it to `use_task`. If the command is refused, writes the error and returns
    /// `None`.
    #[inline]
    pub(super) fn with_task<'b, T>(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'b>,
        call: Call<'_, '_>,
        replies: &mut Replies,
        use_task: impl FnOnce(&mut Self, &mut Batch<'b>, &Task<'_>, &mut Replies) -> T,
    ) -> Option<T> {
        let refuse = |error: CommandError, replies: &mut Replies| {
            replies.error(error.text(call.command.name))
        };
        let script =
            scripts::script_of(shared, call).map_err(|error| refuse(error, replies)).ok()?;
        let context = self.task_context(batch);
        let step = parse_step(batch, context, call, script.as_deref(), replies)?
            .map_err(|error| refuse(error, replies))
            .ok()?;
        let task = Task::new(context, step);
        Some(use_task(self, batch, &task, replies))
    }

    /// Answers a plain `GET`, `MGET` or `SET` without a task. Returns whether it did.
    #[inline]
    fn try_fast_path(
        &mut self,
        batch: &mut Batch<'_>,
        client: Client,
        Call { command, arguments }: Call<'_, '_>,
        replies: &mut Replies,
    ) -> Result<bool, Busy> {
        let access = match command.verb {
            Verb::Get => Access::NamedKeysRead,
            // In a partitioned cluster, where tasks are routed, the keys of an `MGET` may be in several shards.
            Verb::Mget if batch.execution_target() != ExecutionSite::Remote => {
                Access::NamedKeysRead
            }
            Verb::Set if arguments.len() == 3 => Access::of_set(arguments.at(1), arguments.at(2)),
            _ => return Ok(false),
        };
        let Some(own_replica) = batch.replica_of(arguments.at(1)) else { return Ok(false) };
        match order::path(access, client.accepts_stale, own_replica.replica.execution_target()) {
            Path::Read if command.verb == Verb::Get => {
                keys::get(batch, own_replica, arguments, replies)?
            }
            Path::Read => keys::mget(batch, own_replica, arguments, replies)?,
            Path::Set => {
                let Some(outcome) = batch.set(own_replica, arguments.at(1), arguments.at(2))?
                else {
                    return Ok(false);
                };
                self.writes.record(&outcome);
                outcome.write(replies);
            }
            Path::Execute | Path::Queue | Path::Route => return Ok(false),
        }
        Ok(true)
    }

    /// Submits a task. Writes its reply if the outcome is known at once, and otherwise reserves the reply's position.
    /// Returns whether the reply is deferred.
    #[inline]
    fn submit_task(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        client: Client,
        task: &Task<'_>,
        replies: &mut Replies,
    ) -> Result<bool, Busy> {
        // The fast path for `KEYS` reads the local replica page by page, and unlocks it in between. It is used only if
        // the listener has no other event loops (*siblings*), whose clients could write between the pages.
        if let Step::Operation(Operation::Keys(Keys::All { pattern })) = task.step
            && order::path(Access::NamedKeysRead, client.accepts_stale, batch.execution_target())
                == Path::Read
            && !batch.has_siblings()
        {
            keys::keys(batch, task.context.database, &pattern, replies);
            return Ok(false);
        }
        match batch.submit(client, task, || shared.answers().token())? {
            Submitted::Done(mut outcome) => {
                self.writes.record(&outcome);
                if outcome.effects.is_some() {
                    self.published.extend(take_published(&mut outcome));
                }
                // If the task failed because of the cluster's state, add the node's diagnosis to the error.
                diagnosis::explain(shared.node().admin(), outcome).write(replies);
                return Ok(false);
            }
            Submitted::Later(token) => {
                replies.defer(token, |outcome, replies| outcome.write(replies))
            }
        }
        Ok(true)
    }
}

/// Parses a command with its arguments into a `Step`: the body of a task, or one command of a transaction.
///
/// - If the command cannot be part of a task, or the current mode refuses it, writes the error and returns `None`.
/// - If its arguments are invalid, returns the error without writing it, because a transaction reports such errors only
///   when it executes.
#[inline]
pub(super) fn parse_step<'a>(
    batch: &Batch<'_>,
    context: Context,
    call: Call<'_, 'a>,
    script: Option<&'a Script>,
    replies: &mut Replies,
) -> Option<Result<Step<'a>, CommandError>> {
    let Some(parsed) = call.step(batch.now, script) else {
        replies.error(not_in_transaction_error(&call.name_with_option()));
        return None;
    };
    if let Ok(step) = &parsed
        && batch.requests.router.mode() == Mode::Eventual
        && let Some(text) =
            step.refusal_text(context.decides_locally, || format!("'{}'", call.name_with_option()))
    {
        replies.error(text);
        return None;
    }
    Some(parsed)
}

/// The error for a command that `MULTI` does not queue.
pub(super) fn not_in_transaction_error(name: &str) -> String {
    format!("ERR '{name}' cannot be part of a transaction here: send it outside MULTI")
}
