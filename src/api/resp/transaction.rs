//! Transactions: `MULTI`, `EXEC`, `DISCARD` and `WATCH`.
//!
//! As in Redis, a command is checked when it is queued. If it is unknown, has the wrong arity or is refused, `EXEC`
//! refuses the whole transaction. Errors that depend on argument contents or stored values appear in the reply to
//! `EXEC`, and do not stop the other commands.
//!
//! `EXEC` is one task, hence one write with one stamp, so no reader at any node sees part of it. In eventual mode that
//! is the only guarantee: other nodes' writes to the same keys may be ordered before or after it, so `WATCH` counts as
//! a conditional write there.
//!
//! *Keyless* commands, such as `PING` or `PUBLISH`, are not part of the task. The listener answers them when `EXEC`
//! arrives, and interleaves their replies with the task's. Their messages are published once the task has executed.
//! Commands that would change the connection's state or the node's settings are refused, because an aborted transaction
//! could not undo them.

use std::sync::Arc;

use super::clients::Card;
use super::command::{Command, Refusal, Verb, needs_strong};
use super::operate::read;
use super::outbox::published_by;
use super::parse::{Arguments, OwnedArguments};
use super::reply::Replies;
use super::session::Session;
use super::shared::Shared;
use super::{pubsub, scripts, tools};
use crate::lock::Mutex;
use crate::protocol::cell::WRITE_BYTES_MAX;
use crate::protocol::command::context::Context;
use crate::protocol::command::parse::{Call, Run};
use crate::protocol::command::script::Script;
use crate::protocol::command::task::{Step, Task};
use crate::protocol::message::Published;
use crate::protocol::model::database::Database;
use crate::protocol::operation::{
    Answer, Argument, BATCH_MAX, Keys, Mode, Operation, Version, Why,
};
use crate::protocol::wire::outcome::Outcome;
use crate::server::admin::verdict;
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

/// The most keys that one client may watch. It bounds the operation that checks their versions.
const WATCHED_MAX: usize = 4_096;

/// The maximum total size of the replies to a transaction's keyless commands.
const ASIDES_BYTES_MAX: usize = 64 << 20;

/// One client's `WATCH` state.
#[derive(Debug, Default)]
struct Watched {
    /// The keys that must stay unchanged, with their versions at the time of `WATCH`.
    keys: Vec<(Database, Vec<u8>, Version)>,
    /// Whether a `WATCH` was refused. It cannot fail in Redis, so many clients ignore its reply.
    failed: bool,
}

/// One client's transaction state.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    /// The commands queued since `MULTI`; `None` outside a transaction.
    queued: Option<Queue>,
    /// Shared with the callbacks of deferred `WATCH` replies.
    watched: Arc<Mutex<Watched>>,
}

#[derive(Debug, Default)]
struct Queue {
    requests: Vec<(&'static Command, OwnedArguments)>,
    bytes: usize,
    /// Whether a command was refused, so that `EXEC` must fail.
    spoilt: bool,
}

/// How `EXEC` handles a queued command.
enum Planned {
    /// A step of the task, with its script if it has one.
    Step(Option<Arc<Script>>),
    Select(Database),
    Aside,
}

/// The replies and effects that the listener produces itself, and merges with the task's outcome.
#[derive(Default)]
struct Asides {
    /// The replies, each with its index in the reply to `EXEC`.
    replies: Vec<(usize, Replies)>,
    published: Vec<Published>,
    /// If the transaction selects a database: the client, and the database to restore if the transaction does not
    /// execute.
    undo_select: Option<(Arc<Card>, Database)>,
}

impl Transaction {
    /// Whether commands are queued rather than executed.
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.queued.is_some()
    }

    /// Returns the number of queued commands, or `None` outside a transaction.
    pub(super) fn length(&self) -> Option<usize> {
        self.queued.as_ref().map(|queue| queue.requests.len())
    }

    /// The queued commands.
    pub(super) fn calls(&self) -> impl Iterator<Item = Call<'static, '_>> {
        let requests = self.queued.iter().flat_map(|queue| &queue.requests);
        requests.map(|(command, kept)| Call { command, arguments: kept.arguments() })
    }

    /// Records that a command was refused before it could be queued. A refused `EXEC` ends the transaction.
    pub(super) fn refuse(&mut self, refusal: Refusal) {
        match (refusal, &mut self.queued) {
            (Refusal::Arity(command), _) if command.verb == Verb::Exec => *self = Self::default(),
            (_, Some(queue)) => queue.spoilt = true,
            (_, None) => {}
        }
    }

    /// Fails the transaction, as the node cannot serve one of its commands now.
    pub(super) fn abort(&mut self, command: &Command) {
        if command.verb == Verb::Exec {
            *self = Self::default();
        } else if let Some(queue) = &mut self.queued {
            queue.spoilt = true;
        } else if command.verb == Verb::Watch {
            self.watched.lock().failed = true;
        }
    }

    /// `MULTI`.
    pub(super) fn begin(&mut self, replies: &mut Replies) {
        if self.queued.is_some() {
            return replies.error("ERR MULTI calls can not be nested");
        }
        self.queued = Some(Queue::default());
        replies.ok();
    }

    /// `DISCARD`.
    pub(super) fn discard(&mut self, replies: &mut Replies) {
        if self.queued.is_none() {
            return replies.error("ERR DISCARD without MULTI");
        }
        *self = Self::default();
        replies.ok();
    }

    /// `WATCH key [key ...]`. The versions are fetched like any other read, because in strong mode the local replica
    /// may lack writes that the client has already seen. Returns whether the reply is deferred.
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
            return refuse(replies, NESTED_WATCH);
        } else if batch.requests.router.mode() == Mode::Eventual && !context.decides_locally {
            self.watched.lock().failed = true;
            needs_strong(replies, "WATCH", Why::Together);
            return Ok(false);
        }
        let keys: Vec<_> = arguments.skip(1).iter().map(<[u8]>::to_vec).collect();
        if self.watched.lock().keys.len() + keys.len() > WATCHED_MAX {
            self.watched.lock().failed = true;
            return refuse(replies, "ERR too many keys are watched");
        }
        let operation =
            Operation::Keys(Keys::Versions(keys.iter().map(|key| Argument(key)).collect()));
        let task = Task::new(context, Step::Operation(operation));
        let submitted = batch.submit(client, &task, || shared.answers().token())?;
        let watched = Arc::clone(&self.watched);
        let note = move |outcome: Outcome, replies: &mut Replies| match outcome.answer {
            Ok(Answer::Array(versions)) => {
                let entry = |(key, answer)| match answer {
                    Answer::Integer(version) => {
                        (context.database, key, Version(version.cast_unsigned()))
                    }
                    _ => (context.database, key, Version::default()),
                };
                watched.lock().keys.extend(keys.into_iter().zip(versions).map(entry));
                replies.ok();
            }
            _ => {
                watched.lock().failed = true;
                outcome.write(replies);
            }
        };
        let is_later = matches!(submitted, Submitted::Later(_));
        match submitted {
            Submitted::Later(token) => replies.reserve(token, note),
            Submitted::Done(outcome) => note(outcome, replies),
        }
        Ok(is_later)
    }

    /// `UNWATCH`. Deferred `WATCH` replies still record their versions, but in the old, discarded state.
    pub(super) fn unwatch(&mut self, replies: &mut Replies) {
        self.watched = Arc::default();
        replies.ok();
    }

    /// Queues a command.
    pub(super) fn queue(
        &mut self,
        batch: &Batch<'_>,
        context: Context,
        command: &'static Command,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) {
        let Some(queue) = &mut self.queued else { return };
        let kept = OwnedArguments::of(arguments);
        queue.bytes += kept.bytes();
        if queue.bytes > WRITE_BYTES_MAX || queue.requests.len() >= BATCH_MAX {
            queue.spoilt = true;
            return replies.error("ERR the transaction is too large");
        }
        let is_taken = match command.verb {
            Verb::Publish => pubsub::published(arguments, replies).is_some(),
            _ if is_aside(command) || matches!(command.run, Some(Run::Eval { .. })) => true,
            _ => read(batch, context, Call { command, arguments }, None, replies).is_some(),
        };
        if is_taken {
            queue.requests.push((command, kept));
            replies.simple("QUEUED");
        }
        queue.spoilt |= !is_taken;
    }
}

/// Whether this is a keyless command that a transaction accepts.
fn is_aside(command: &Command) -> bool {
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
    !command.is_operation()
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
        let Some(Queue { requests, spoilt, bytes }) = self.transaction.queued.take() else {
            return refuse(replies, "ERR EXEC without MULTI");
        };
        let watched = std::mem::take(&mut *self.transaction.watched.lock());
        if spoilt || watched.failed {
            return refuse(replies, if spoilt { EXECABORT } else { WATCH_FAILED });
        }
        let context = self.context(batch);
        let Some((plans, mut asides)) = self.plan(shared, batch, &requests) else {
            return refuse(
                replies,
                "ERR the replies of the transaction are too large; nothing was changed",
            );
        };
        let (mut steps, mut database) = (Vec::with_capacity(plans.len()), context.database);
        for (place, ((command, kept), plan)) in requests.iter().zip(&plans).enumerate() {
            match plan {
                Planned::Aside => {}
                Planned::Select(selected) => {
                    database = *selected;
                    steps.push(Step::Select(database));
                }
                // Check the command again, because the mode may have changed since it was queued.
                Planned::Step(script) => match read(
                    batch,
                    context,
                    Call { command, arguments: kept.arguments() },
                    script.as_deref(),
                    replies,
                ) {
                    None => return Ok(false),
                    Some(Ok(step)) => steps.push(step),
                    Some(Err(misread)) => asides.add(place, self).error(misread.text(command.name)),
                },
            }
        }
        asides.replies.sort_by_key(|(place, _)| *place);
        asides.undo_select =
            (database != context.database).then(|| (Arc::clone(&self.card), context.database));
        let submitted =
            batch.submit(client, &together(context, steps, &watched), || shared.answers().token());
        let Ok(submitted) = submitted else {
            // The shard is busy, so `EXEC` will be retried. Repeating its keyless commands is harmless.
            self.transaction.queued = Some(Queue { requests, bytes, spoilt });
            *self.transaction.watched.lock() = watched;
            return Err(Busy);
        };
        self.card.select(database);
        match submitted {
            Submitted::Later(token) => {
                shared.outbox.promise(token, std::mem::take(&mut asides.published));
                replies.reserve(token, move |it, replies| drop(asides.write(it, replies)));
                Ok(true)
            }
            Submitted::Done(outcome) => {
                self.writes.note(&outcome);
                let outcome = verdict::explain(shared.node().admin(), outcome);
                self.published.extend(asides.write(outcome, replies));
                Ok(false)
            }
        }
    }

    /// Answers the keyless commands and looks up the scripts, in queue order. Returns `None` if the replies are too
    /// large.
    fn plan(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        requests: &[(&'static Command, OwnedArguments)],
    ) -> Option<(Vec<Planned>, Asides)> {
        let (mut asides, mut bytes) = (Asides::default(), 0);
        let mut plans = Vec::with_capacity(requests.len());
        for (place, (command, kept)) in requests.iter().enumerate() {
            let arguments = kept.arguments();
            let planned = match command.verb {
                Verb::Select => {
                    tools::database(arguments.at(1)).map(Planned::Select).map_err(Vec::from)
                }
                _ if command.is_operation() => {
                    scripts::named_by(shared, Call { command, arguments })
                        .map(Planned::Step)
                        .map_err(|it| it.text(command.name))
                }
                _ => Ok(Planned::Aside),
            };
            if matches!(planned, Ok(Planned::Aside) | Err(_)) {
                let mut own = Replies::new(Vec::new(), self.protocol());
                match (&planned, command.verb) {
                    (Err(text), _) => own.error(text),
                    (_, Verb::Unwatch) => own.ok(),
                    (_, Verb::Ping) => self.ping(arguments, &mut own),
                    (_, Verb::Echo) => own.bulk(arguments.at(1)),
                    (_, Verb::Publish) => {
                        let published = pubsub::published(arguments, &mut own)?;
                        own.count(shared.subscriptions.receivers(&published.channel).len());
                        asides.published.push(published);
                    }
                    _ if matches!(command.run, Some(Run::Script)) => {
                        batch.unlock();
                        scripts::answer(shared, Call { command, arguments }, true, &mut own);
                    }
                    _ => {
                        batch.unlock();
                        self.administer(shared, command, arguments, &mut own);
                    }
                }
                bytes += own.len();
                asides.replies.push((place, own));
            }
            plans.push(planned.unwrap_or(Planned::Aside));
            if bytes > ASIDES_BYTES_MAX {
                return None;
            }
        }
        Some((plans, asides))
    }
}

impl Asides {
    /// Adds an empty reply buffer for the command at this index.
    fn add(&mut self, place: usize, session: &Session) -> &mut Replies {
        &mut self.replies.push_mut((place, Replies::new(Vec::new(), session.protocol()))).1
    }

    /// Writes the reply to `EXEC`. Returns the messages to publish, which are none if the transaction did not execute.
    fn write(mut self, mut outcome: Outcome, replies: &mut Replies) -> Vec<Published> {
        self.published.extend(published_by(&mut outcome));
        let Ok(Answer::Array(answers)) = outcome.answer else {
            self.undo_select.into_iter().for_each(|(card, database)| card.select(database));
            outcome.write(replies);
            return Vec::new();
        };
        replies.array(answers.len() + self.replies.len());
        let (mut answers, mut next) = (answers.iter(), 0);
        for (place, own) in &self.replies {
            answers.by_ref().take(place - next).for_each(|answer| answer.write(replies));
            replies.append(own);
            next = place + 1;
        }
        answers.for_each(|answer| answer.write(replies));
        self.published
    }
}

/// Writes an error, and returns that the reply is not deferred.
fn refuse(replies: &mut Replies, error: &str) -> Result<bool, Busy> {
    replies.error(error);
    Ok(false)
}

/// Combines the steps and the watched keys into one task.
fn together<'a>(context: Context, steps: Vec<Step<'a>>, watched: &'a Watched) -> Task<'a> {
    let watched =
        watched.keys.iter().map(|(database, key, version)| (*database, Argument(key), *version));
    Task::new(context, Step::Batch { watched: watched.collect(), steps })
}
