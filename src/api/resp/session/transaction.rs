//! Transactions: `MULTI`, `EXEC`, `DISCARD` and `WATCH`.
//!
//! As in Redis, a command is checked when it is queued. If it is unknown, has the wrong arity or is refused, `EXEC`
//! refuses the whole transaction. Errors that depend on argument contents or stored values appear in the reply to
//! `EXEC`, and do not stop the other commands.
//!
//! `EXEC` is one task, hence one write with one stamp, and readers see all of it or none. In eventual mode there is an
//! exception: if part of the write is overwritten before a peer receives it, the rest may reach that peer separately.
//!
//! Eventual mode also gives no isolation, because `WATCH` cannot see concurrent writes at other nodes. So it is refused
//! there like other conditional writes, unless `--conditional-writes local` is set (`decides_locally`).
//!
//! *Keyless* commands, such as `PING` or `PUBLISH`, are not part of the task. The listener answers them when `EXEC`
//! arrives, and interleaves their replies with the task's. The messages of `PUBLISH` are sent only once the task has
//! executed. Most commands that would change the connection's state or the node's settings are refused, because an
//! aborted transaction could not undo them.
//!
//! A reply is *deferred* if its outcome arrives later, from the log or another node. `Busy` means that another thread
//! holds the shard's lock: nothing was executed, and the command is retried.

use std::sync::Arc;

use super::Session;
use super::operate::parse_step;
use crate::api::resp::clients::ClientHandle;
use crate::api::resp::command::{Command, Refusal, Verb, needs_strong};
use crate::api::resp::outbox::take_published;
use crate::api::resp::parse::{Arguments, OwnedArguments};
use crate::api::resp::reply::Replies;
use crate::api::resp::shared::Shared;
use crate::api::resp::{pubsub, scripts, tools};
use crate::lock::Mutex;
use crate::protocol::command::context::Context;
use crate::protocol::command::operation::{
    Answer, Argument, BATCH_MAX, Keys, Mode, Operation, Version, Why,
};
use crate::protocol::command::parse::{Call, Run};
use crate::protocol::command::script::Script;
use crate::protocol::command::task::{Step, Task};
use crate::protocol::model::cell::WRITE_BYTES_MAX;
use crate::protocol::model::database::Database;
use crate::protocol::wire::message::Published;
use crate::protocol::wire::outcome::Outcome;
use crate::server::admin::diagnosis;
use crate::server::requests::Client;
use crate::server::requests::batch::{Batch, Busy, Submitted};

/// Redis' text for a WATCH within a transaction.
const NESTED_WATCH: &str = "ERR WATCH inside MULTI is not allowed";

/// Redis' text for an EXEC after a command that was refused.
const EXECABORT: &str = "EXECABORT Transaction discarded because of previous errors.";

/// The error for an `EXEC` after a refused `WATCH`. A pool may reuse a connection without `UNWATCH`, so the client that
/// gets this error may not have sent the `WATCH`.
const WATCH_FAILED: &str = "EXECABORT Transaction discarded because an earlier WATCH on this connection was refused, \
    perhaps that of a pool's previous user. Nothing was changed, and it is safe to retry.";

/// The most keys that one client may watch. It bounds the operation that checks their watch hashes.
const WATCHED_MAX: usize = 4_096;

/// The maximum total size of the replies to a transaction's keyless commands.
const KEYLESS_REPLY_BYTES_MAX: usize = 64 << 20;

/// One client's `WATCH` state.
#[derive(Debug, Default)]
struct WatchState {
    /// The keys that must stay unchanged, each with its *watch hash* at the time of `WATCH`: a hash of the key's live
    /// cells.
    keys: Vec<(Database, Vec<u8>, Version)>,
    /// Whether a `WATCH` was refused. `WATCH` cannot fail in Redis, so many clients ignore its reply. The next `EXEC`
    /// therefore fails, instead of running unguarded.
    was_refused: bool,
}

/// One client's transaction state.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    /// The commands queued since `MULTI`; `None` outside a transaction.
    queue: Option<CommandQueue>,
    /// Shared with the callbacks of deferred `WATCH` replies.
    watched: Arc<Mutex<WatchState>>,
}

/// The commands between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
struct CommandQueue {
    commands: Vec<(&'static Command, OwnedArguments)>,
    bytes: usize,
    /// Whether a command was refused, so that `EXEC` must fail.
    is_aborted: bool,
}

/// How `EXEC` handles a queued command.
enum CommandPlan {
    /// A step of the task, with its script if it has one.
    Step(Option<Arc<Script>>),
    /// A `SELECT`, which changes the database of the steps after it.
    Select(Database),
    /// The listener answers the command itself: it is keyless, or has already failed.
    Keyless,
}

/// The replies and effects that the listener produces itself, and merges with the task's outcome.
#[derive(Default)]
struct KeylessResults {
    /// The replies, each with its index in the reply to `EXEC`.
    replies: Vec<(usize, Replies)>,
    published: Vec<Published>,
    /// If the transaction selects a database: the client, and the database to restore if the transaction does not
    /// execute.
    undo_select: Option<(Arc<ClientHandle>, Database)>,
}

impl Transaction {
    /// Whether commands are queued rather than executed.
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// Returns the number of queued commands, or `None` outside a transaction.
    pub(super) fn queued_count(&self) -> Option<usize> {
        self.queue.as_ref().map(|queue| queue.commands.len())
    }

    /// The queued commands.
    pub(super) fn calls(&self) -> impl Iterator<Item = Call<'static, '_>> {
        let commands = self.queue.iter().flat_map(|queue| &queue.commands);
        commands.map(|(command, request)| Call { command, arguments: request.arguments() })
    }

    /// Records that a command was refused before it could be queued. A refused `EXEC` ends the transaction.
    pub(super) fn on_refused(&mut self, refusal: Refusal) {
        match (refusal, &mut self.queue) {
            (Refusal::Arity(command), _) if command.verb == Verb::Exec => *self = Self::default(),
            (_, Some(queue)) => queue.is_aborted = true,
            (_, None) => {}
        }
    }

    /// Records that the node cannot serve a command now (`-LOADING`), so that its transaction fails. This ends the
    /// transaction if the command is `EXEC`.
    pub(super) fn on_loading_refusal(&mut self, command: &Command) {
        if command.verb == Verb::Exec {
            *self = Self::default();
        } else if let Some(queue) = &mut self.queue {
            queue.is_aborted = true;
        } else if command.verb == Verb::Watch {
            self.watched.lock().was_refused = true;
        }
    }

    /// `MULTI`.
    pub(super) fn begin(&mut self, replies: &mut Replies) {
        if self.queue.is_some() {
            return replies.error("ERR MULTI calls can not be nested");
        }
        self.queue = Some(CommandQueue::default());
        replies.ok();
    }

    /// `DISCARD`.
    pub(super) fn discard(&mut self, replies: &mut Replies) {
        if self.queue.is_none() {
            return replies.error("ERR DISCARD without MULTI");
        }
        *self = Self::default();
        replies.ok();
    }

    /// `WATCH key [key ...]`. The watch hashes are fetched like any other read, because in strong mode the local
    /// replica may lack writes that the client has already seen. Returns whether the reply is deferred.
    pub(super) fn watch(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        client: Client,
        context: Context,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> Result<bool, Busy> {
        if self.is_open() {
            return reply_error(replies, NESTED_WATCH);
        } else if batch.requests.router.mode() == Mode::Eventual && !context.decides_locally {
            self.watched.lock().was_refused = true;
            // `Why::Together` is the reason that the error gives: only strong mode makes several commands atomic.
            needs_strong(replies, "WATCH", Why::Together);
            return Ok(false);
        }
        let keys: Vec<_> = arguments.skip(1).iter().map(<[u8]>::to_vec).collect();
        if self.watched.lock().keys.len() + keys.len() > WATCHED_MAX {
            self.watched.lock().was_refused = true;
            return reply_error(replies, "ERR too many keys are watched");
        }
        let operation =
            Operation::Keys(Keys::Versions(keys.iter().map(|key| Argument(key)).collect()));
        let task = Task::new(context, Step::Operation(operation));
        let submitted = batch.submit(client, &task, || shared.answers().token())?;
        let watched = Arc::clone(&self.watched);
        let record_watch_hashes =
            move |outcome: Outcome, replies: &mut Replies| match outcome.answer {
                Ok(Answer::Array(watch_hashes)) => {
                    let entry = |(key, answer)| match answer {
                        Answer::Integer(watch_hash) => {
                            (context.database, key, Version(watch_hash.cast_unsigned()))
                        }
                        _ => (context.database, key, Version::default()),
                    };
                    watched.lock().keys.extend(keys.into_iter().zip(watch_hashes).map(entry));
                    replies.ok();
                }
                _ => {
                    watched.lock().was_refused = true;
                    outcome.write(replies);
                }
            };
        let is_deferred = matches!(submitted, Submitted::Later(_));
        match submitted {
            Submitted::Later(token) => replies.defer(token, record_watch_hashes),
            Submitted::Done(outcome) => record_watch_hashes(outcome, replies),
        }
        Ok(is_deferred)
    }

    /// `UNWATCH`. Deferred `WATCH` replies still record their watch hashes, but in the old, discarded state.
    pub(super) fn unwatch(&mut self, replies: &mut Replies) {
        self.watched = Arc::default();
        replies.ok();
    }

    /// Queues a command. If it is refused or the queue is full, writes the error and makes `EXEC` fail.
    pub(super) fn queue(
        &mut self,
        batch: &Batch<'_>,
        context: Context,
        command: &'static Command,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) {
        let Some(queue) = &mut self.queue else { return };
        let request = OwnedArguments::of(arguments);
        queue.bytes += request.bytes();
        if queue.bytes > WRITE_BYTES_MAX || queue.commands.len() >= BATCH_MAX {
            queue.is_aborted = true;
            return replies.error(format!(
                "ERR the transaction is too large: the limit is {BATCH_MAX} commands and {WRITE_BYTES_MAX} bytes"
            ));
        }
        let is_accepted = match command.verb {
            Verb::Publish => pubsub::parse_publish(arguments, replies).is_some(),
            // A script is looked up and checked only by `EXEC`.
            _ if is_allowed_keyless(command) || matches!(command.run, Some(Run::Eval { .. })) => {
                true
            }
            _ => parse_step(batch, context, Call { command, arguments }, None, replies).is_some(),
        };
        if is_accepted {
            queue.commands.push((command, request));
            replies.simple("QUEUED");
        }
        queue.is_aborted |= !is_accepted;
    }
}

/// Whether this is a keyless command that a transaction accepts.
fn is_allowed_keyless(command: &Command) -> bool {
    // Commands whose subcommands are all accepted, unless they operate on a key.
    const CONTAINERS: [&str; 6] = ["acl", "command", "latency", "memory", "module", "script"];
    const NAMES: [&str; 18] = [
        "client|getname",
        "client|id",
        "client|info",
        "client|list",
        "client|setinfo",
        "client|setname",
        "config|get",
        "echo",
        "info",
        "ping",
        "quorumor.members",
        "quorumor.mode",
        "role",
        "select",
        "slowlog|get",
        "slowlog|len",
        "time",
        "unwatch",
    ];
    !command.becomes_task()
        && (NAMES.contains(&command.name) || CONTAINERS.contains(&command.container()))
}

impl Session {
    /// `EXEC`. Returns whether the reply is deferred.
    pub(super) fn exec(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        client: Client,
        replies: &mut Replies,
    ) -> Result<bool, Busy> {
        let Some(CommandQueue { commands, is_aborted, bytes }) = self.transaction.queue.take()
        else {
            return reply_error(replies, "ERR EXEC without MULTI");
        };
        let watched = std::mem::take(&mut *self.transaction.watched.lock());
        if is_aborted || watched.was_refused {
            return reply_error(replies, if is_aborted { EXECABORT } else { WATCH_FAILED });
        }
        let context = self.task_context(batch);
        let Some((plans, mut keyless)) = self.plan_commands(shared, batch, &commands) else {
            return reply_error(
                replies,
                "ERR the replies of the transaction are too large; nothing was changed",
            );
        };
        let (mut steps, mut database) = (Vec::with_capacity(plans.len()), context.database);
        for (index, ((command, request), plan)) in commands.iter().zip(&plans).enumerate() {
            match plan {
                CommandPlan::Keyless => {}
                CommandPlan::Select(selected) => {
                    database = *selected;
                    steps.push(Step::Select(database));
                }
                // Check the command again, because the mode may have changed since it was queued.
                CommandPlan::Step(script) => match parse_step(
                    batch,
                    context,
                    Call { command, arguments: request.arguments() },
                    script.as_deref(),
                    replies,
                ) {
                    None => return Ok(false),
                    Some(Ok(step)) => steps.push(step),
                    Some(Err(error)) => {
                        keyless.add_reply(index, self).error(error.text(command.name))
                    }
                },
            }
        }
        keyless.replies.sort_by_key(|(index, _)| *index);
        keyless.undo_select =
            (database != context.database).then(|| (Arc::clone(&self.handle), context.database));
        let submitted = batch.submit(client, &transaction_task(context, steps, &watched), || {
            shared.answers().token()
        });
        let Ok(submitted) = submitted else {
            // The shard is busy, so `EXEC` will be retried: restore the transaction. Repeating its keyless commands is
            // harmless.
            self.transaction.queue = Some(CommandQueue { commands, bytes, is_aborted });
            *self.transaction.watched.lock() = watched;
            return Err(Busy);
        };
        // Apply the last `SELECT` now. `undo_select` reverts it if the transaction does not execute.
        self.handle.select(database);
        match submitted {
            Submitted::Later(token) => {
                shared.outbox.defer(token, std::mem::take(&mut keyless.published));
                // The outbox publishes the messages when the outcome arrives, so drop those that `write_exec_reply`
                // returns.
                replies.defer(token, move |outcome, replies| {
                    drop(keyless.write_exec_reply(outcome, replies))
                });
                Ok(true)
            }
            Submitted::Done(outcome) => {
                self.writes.record(&outcome);
                let outcome = diagnosis::explain(shared.node().admin(), outcome);
                self.published.extend(keyless.write_exec_reply(outcome, replies));
                Ok(false)
            }
        }
    }

    /// Answers the keyless commands and looks up the scripts, in queue order. Returns a plan for each command and the
    /// keyless replies, or `None` if those replies are too large.
    fn plan_commands(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        commands: &[(&'static Command, OwnedArguments)],
    ) -> Option<(Vec<CommandPlan>, KeylessResults)> {
        let (mut keyless, mut reply_bytes) = (KeylessResults::default(), 0);
        let mut plans = Vec::with_capacity(commands.len());
        for (index, (command, request)) in commands.iter().enumerate() {
            let arguments = request.arguments();
            let plan = match command.verb {
                Verb::Select => tools::parse_database(arguments.at(1))
                    .map(CommandPlan::Select)
                    .map_err(Vec::from),
                _ if command.becomes_task() => {
                    scripts::script_of(shared, Call { command, arguments })
                        .map(CommandPlan::Step)
                        .map_err(|error| error.text(command.name))
                }
                _ => Ok(CommandPlan::Keyless),
            };
            if matches!(plan, Ok(CommandPlan::Keyless) | Err(_)) {
                let mut reply = Replies::new(Vec::new(), self.protocol());
                match (&plan, command.verb) {
                    (Err(text), _) => reply.error(text),
                    (_, Verb::Unwatch) => reply.ok(),
                    (_, Verb::Ping) => self.ping(arguments, &mut reply),
                    (_, Verb::Echo) => reply.bulk(arguments.at(1)),
                    (_, Verb::Publish) => {
                        let published = pubsub::parse_publish(arguments, &mut reply)?;
                        reply.count(shared.subscriptions.receivers(&published.channel).len());
                        keyless.published.push(published);
                    }
                    _ if matches!(command.run, Some(Run::Script)) => {
                        batch.unlock();
                        let is_in_transaction = true;
                        scripts::answer(
                            shared,
                            Call { command, arguments },
                            is_in_transaction,
                            &mut reply,
                        );
                    }
                    _ => {
                        batch.unlock();
                        self.execute_keyless(shared, command, arguments, &mut reply);
                    }
                }
                reply_bytes += reply.len();
                keyless.replies.push((index, reply));
            }
            plans.push(plan.unwrap_or(CommandPlan::Keyless));
            if reply_bytes > KEYLESS_REPLY_BYTES_MAX {
                return None;
            }
        }
        Some((plans, keyless))
    }
}

impl KeylessResults {
    /// Adds an empty reply buffer for the command at this index.
    fn add_reply(&mut self, index: usize, session: &Session) -> &mut Replies {
        let (_, reply) =
            self.replies.push_mut((index, Replies::new(Vec::new(), session.protocol())));
        reply
    }

    /// Writes the reply to `EXEC`. Returns the messages to publish, which are none if the transaction did not execute.
    fn write_exec_reply(mut self, mut outcome: Outcome, replies: &mut Replies) -> Vec<Published> {
        self.published.extend(take_published(&mut outcome));
        let Ok(Answer::Array(answers)) = outcome.answer else {
            self.undo_select.into_iter().for_each(|(handle, database)| handle.select(database));
            outcome.write(replies);
            return Vec::new();
        };
        replies.array(answers.len() + self.replies.len());
        // Interleave: before each keyless reply come the task's answers to the commands since the previous one.
        let (mut answers, mut next_index) = (answers.iter(), 0);
        for (index, reply) in &self.replies {
            answers.by_ref().take(index - next_index).for_each(|answer| answer.write(replies));
            replies.append(reply);
            next_index = index + 1;
        }
        answers.for_each(|answer| answer.write(replies));
        self.published
    }
}

/// Writes an error, and returns that the reply is not deferred.
fn reply_error(replies: &mut Replies, error: &str) -> Result<bool, Busy> {
    replies.error(error);
    Ok(false)
}

/// Combines the steps and the watched keys into one task.
fn transaction_task<'a>(
    context: Context,
    steps: Vec<Step<'a>>,
    watched: &'a WatchState,
) -> Task<'a> {
    let watched = watched
        .keys
        .iter()
        .map(|(database, key, watch_hash)| (*database, Argument(key), *watch_hash));
    Task::new(context, Step::Batch { watched: watched.collect(), steps })
}
