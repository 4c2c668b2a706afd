//! One client's state, and the execution of its requests.
//!
//! The event loop calls `Session::run` for each ready client. It executes the buffered requests in order and writes the
//! replies into one buffer. It never waits for peers, the disk or the client. When a command has to wait (`WAIT`), or
//! replies should be sent before more is executed, it returns the reason as a `Pause`. The event loop then calls it
//! again in a later iteration, or *tick*.
//!
//! The sessions of one tick reach the shards through the same `Batch`, so that one lock and one flush serve many
//! commands. A session's turn ends when its replies reach a limit.
//!
//! A request that cannot execute yet is *held*: it goes back into the input buffer and is retried. A command whose
//! outcome arrives after the tick, as from the log, has a *deferred* reply, and its task is *in flight* until then.
//!
//! A request is validated in the same order as in Redis 7 (`server.c`: `processCommand`): the command exists, its arity
//! is right, the client has authenticated, and the command is supported.
//!
//! The submodules execute the commands that need the session's state:
//!
//! - `operate` parses (`protocol::command::parse`), submits and answers commands on keys. `protocol::order` keeps a
//!   pipeline's order while tasks are in flight.
//! - `transaction` combines the commands between `MULTI` and `EXEC` into one task.
//! - `blocking` prepares the commands that wait for a write.
//! - `extensions` has the `QUORUMOR.*` commands, which Redis lacks.
//! - `other_clients` unblocks and kills other clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use self::transaction::Transaction;
use super::clients::{ClientHandle, NAME_BYTES_MAX, valid_name};
use super::command::{Command, CommandLookupCache, Flags, Refusal, Verb, error_with_argument};
use super::completions::{ConnectionId, Found};
use super::loading::{GateDecision, LoadingGate};
use super::parse::{Arguments, Requests, Trust, integer};
use super::pubsub::{self, ClientSubscriptions, SubscriptionKind};
use super::recorder::{Recorder, RequestDisposition};
use super::reply::{Protocol, Replies};
use super::reply_window::ReplyWindow;
use super::scripts::{self, ScriptLookup};
use super::shared::{Shared, is_partitioned_node};
use super::waiting::{BlockingCommand, Precedence, UNBLOCKED};
use super::{cluster, describe, info, pubsub_query, sentinel, timing, tools, watch};
use crate::protocol::command::context::COPY_LIBRARY;
use crate::protocol::command::operation::Mode;
use crate::protocol::command::parse::{Call, Run};
use crate::protocol::model::database::Database;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::order::{ExecutionSite, InFlightTasks};
use crate::protocol::store::prefetch::{GROUP, GROUP_MIN};
use crate::protocol::wire::message::Published;
use crate::protocol::wire::outcome::Outcome;
use crate::protocol::wire::outcome::Written;
use crate::server::redis::latency::CommandClass;
use crate::server::requests::batch::{Batch, Busy};
use crate::server::requests::writes::Writes;

mod blocking;
mod extensions;
mod operate;
mod other_clients;
mod transaction;

/// Once the replies reach this size, they are sent before more is executed. A pipeline of large reads therefore buffers
/// at most this much plus one reply.
pub(super) const REPLIES_BYTES_MAX: usize = 64 * 1024;

/// Redis' error for a client that must authenticate first.
const NOAUTH: &str = "NOAUTH Authentication required.";
const NOAUTH_HELLO: &str = "NOAUTH HELLO must be called with the client already authenticated, \
    otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
    select the RESP protocol version at the same time";
const WRONGPASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the \
    default user. Are you sure your configuration is correct?";

/// Why `Session::run` stopped.
#[derive(Debug, PartialEq)]
pub(super) enum Pause {
    /// Everything that arrived has been executed.
    Drained,
    /// The reply buffer is full, too many replies are deferred, the next request cannot execute yet, or a blocking
    /// command or a deferred reply must come first. Send the replies, then run again.
    Full,
    /// The client waits for a write to replicate. Send the replies, perform the wait, pass its result to
    /// `Session::on_wait_finished`, then run again.
    Wait(Wait),
    /// Send the replies and close.
    Close,
}

/// A client's wait for a write to replicate.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Wait {
    /// The condition to wait for.
    pub(super) until: Until,
    /// The longest time to wait; `None` for no limit.
    pub(super) timeout: Option<Duration>,
}

/// The condition that ends a replication wait.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Until {
    /// `WAIT`: the given number of peers have these writes of the client.
    Peers(Vec<Written>, usize),
    /// `QUORUMOR.WAITFOR`: reads through this node see the write.
    Here(ShardId, Dot),
    /// `QUORUMOR.TRACE`: every replica of the write's shard has reported whether it has the write.
    Everywhere(ShardId, Dot),
}

/// Whether the client gets replies, as it chose with `CLIENT REPLY`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplyMode {
    On,
    Off,
    /// Suppress the replies to the current command and the next.
    SkipNext,
    /// Suppress the reply to the current command.
    Skip,
}

/// How the session continues after a command.
enum SessionFlow {
    Continue,
    /// Pause until a write has replicated.
    Wait(Wait),
    /// Run the command stored in [`Session::blocking_command`].
    StartBlocking,
    /// The command's reply is deferred, and the next command must wait for it, as after `CLIENT KILL`.
    AwaitReply,
    Close,
    /// The command was not executed and must be retried, for example after the tasks in flight are answered.
    Retry,
}

/// One client's state.
#[derive(Debug)]
pub(crate) struct Session {
    handle: Arc<ClientHandle>,
    is_authenticated: bool,
    protocol: Protocol,
    reply_mode: ReplyMode,
    /// Whether the client has identified itself as an import or a restore, with the library name [`COPY_LIBRARY`].
    is_importing: bool,
    /// The client's recent writes, for `WAIT` and `QUORUMOR.STAMP`.
    pub(super) writes: Writes,
    /// The tasks submitted in this tick that have no outcome yet.
    in_flight: InFlightTasks,
    /// The messages that the current command has published.
    published: Vec<Published>,
    /// Whether any command of this tick has published.
    pub(super) has_published: bool,
    /// Limits how many deferred replies the client may have, to bound their memory.
    pub(super) reply_window: ReplyWindow,
    transaction: Transaction,
    /// The blocking command that has to end before the next request.
    pub(super) blocking_command: Option<Box<BlockingCommand>>,
    /// Delays this client's commands while other clients are blocked on the same keys and must be served first.
    pub(super) precedence: Precedence,
    /// Identifies the session's connection.
    pub(super) connection_id: ConnectionId,
    /// Whether the next request is waiting for a shard's lock.
    pub(super) waits_for_lock: bool,
    subscriptions: ClientSubscriptions,
    command_cache: CommandLookupCache,
    /// Reports the commands to the statistics, the slow log and the monitors.
    pub(super) recorder: Recorder,
    /// Delays requests while the node catches up or its disk is behind.
    loading_gate: LoadingGate,
    /// Delays requests while a script is fetched from the peers.
    script_lookup: ScriptLookup,
    /// Which latency histogram this tick's commands count towards: the greatest of their classes, if any was executed.
    pub(super) latency_class: Option<CommandClass>,
}

impl Session {
    /// Creates the session of a client that has just connected.
    pub(super) fn new(
        shared: &Shared,
        handle: Arc<ClientHandle>,
        connection_id: ConnectionId,
    ) -> Self {
        Self {
            handle,
            is_authenticated: shared.settings().password.is_none(),
            protocol: Protocol::default(),
            reply_mode: ReplyMode::On,
            is_importing: false,
            writes: Writes::default(),
            in_flight: InFlightTasks::default(),
            published: Vec::new(),
            has_published: false,
            reply_window: ReplyWindow::default(),
            transaction: Transaction::default(),
            blocking_command: None,
            precedence: Precedence::default(),
            connection_id,
            waits_for_lock: false,
            subscriptions: ClientSubscriptions::default(),
            command_cache: CommandLookupCache::default(),
            recorder: Recorder::new(),
            loading_gate: LoadingGate::default(),
            script_lookup: ScriptLookup::default(),
            latency_class: None,
        }
    }

    /// Called on a disconnect or `RESET`.
    pub(super) fn end_subscriptions_and_monitoring(&mut self, shared: &Shared) {
        shared.subscriptions.remove_client(
            self.connection_id,
            &self.handle,
            &mut self.subscriptions,
        );
        shared.monitors.set_monitoring(self.connection_id, false);
    }

    /// Whether the next request is held for a shard's lock, for a replica that is loading, or for the lookup of a
    /// script, and so should be retried after a pause. It is false for a request that is held only behind this client's
    /// earlier commands, or behind blocked clients (see `precedence`).
    pub(super) fn is_request_held(&self) -> bool {
        self.waits_for_lock || self.loading_gate.is_holding() || self.script_lookup.is_holding()
    }

    /// Returns the client's protocol version.
    pub(crate) fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Executes the buffered requests in `batch` until one would have to wait.
    ///
    /// If they may have written, the caller must delay the replies until the journal is durable up to the position that
    /// `Batch::finish` returns, if any.
    pub(super) fn run(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        requests: &mut Requests,
        replies: &mut Replies,
    ) -> Pause {
        let mut executed_count = 0;
        let mut last_command = None;
        self.in_flight = InFlightTasks::default();
        self.recorder.begin_tick();
        let mut next_prefetch_index = 0;
        let pause = loop {
            if replies.len() >= REPLIES_BYTES_MAX
                || replies.deferred_count() >= self.reply_window.limit()
            {
                break Pause::Full;
            }
            if executed_count >= next_prefetch_index {
                next_prefetch_index = executed_count + self.prefetch(batch, requests).max(1);
            }
            let arguments = match requests.next(self.trust()) {
                Ok(Some(arguments)) => arguments,
                Ok(None) => break Pause::Drained,
                Err(error) => {
                    shared.thread.stats.counters.protocol_errors.add(1);
                    log::debug!("client {}: {error}", self.handle.id());
                    replies.error(format!("ERR {error}"));
                    break Pause::Close;
                }
            };
            executed_count += 1;
            batch.count_commands(1);
            let (reply_start, possible_writes) = (replies.len(), batch.possible_writes());
            let flow = self.handle_request(shared, batch, arguments, replies, &mut last_command);
            if batch.possible_writes() != possible_writes {
                replies.mark_acknowledgement(reply_start);
            }
            // Queue the messages now, not at the end of the tick. If a script has just published them here, the batch
            // still has the shard's lock. So they are queued before another event loop can execute a later write at
            // that shard.
            if !self.published.is_empty() {
                shared.outbox.add(&mut self.published);
                self.has_published = true;
            }
            match flow {
                SessionFlow::Continue => {}
                SessionFlow::StartBlocking | SessionFlow::AwaitReply => break Pause::Full,
                SessionFlow::Wait(wait) => break Pause::Wait(wait),
                SessionFlow::Close => break Pause::Close,
                SessionFlow::Retry => {
                    requests.put_back();
                    executed_count -= 1;
                    break Pause::Full;
                }
            }
        };
        shared.thread.stats.counters.commands.add(executed_count);
        self.handle.set_queued_count(self.transaction.queued_count());
        if let Some(command) = last_command {
            self.handle.active(command, self.protocol, self.recorder.last_command_end());
        }
        pause
    }

    /// Prefetches the keys of the next pipelined requests into the CPU cache, up to `GROUP` of them at a time. Returns
    /// how many requests to execute before the next call.
    #[inline]
    fn prefetch(&self, batch: &mut Batch<'_>, requests: &Requests) -> u64 {
        // Prefetching is useless if this thread will not read the keys (the client has not authenticated, or the mode
        // is strong), or if they are stored under other names (outside database 0).
        if !self.is_authenticated
            || batch.requests.router.mode() != Mode::Eventual
            || self.handle.database() != Database::DEFAULT
        {
            return GROUP as u64;
        }
        let upcoming: SmallVec<[_; GROUP]> = requests.peek_upcoming().take(GROUP).collect();
        if upcoming.len() >= GROUP_MIN {
            batch.prefetch(&upcoming);
        }
        upcoming.len() as u64
    }

    /// Writes the reply to the replication wait that paused `Session::run`.
    pub(super) fn on_wait_finished(&mut self, found: &Found, replies: &mut Replies) {
        if self.reply_mode == ReplyMode::On {
            match found {
                Found::Count(count) => replies.count(*count),
                Found::Holders(holders) => extensions::reply_holders(holders, replies),
                Found::Unblocked => replies.error(UNBLOCKED),
            }
        }
        self.advance_reply_mode();
    }

    /// Answers the blocking command.
    pub(super) fn on_blocking_finished(&mut self, outcome: &Outcome, replies: &mut Replies) {
        self.writes.record(outcome);
        if self.reply_mode == ReplyMode::On {
            outcome.write(replies);
        }
        self.advance_reply_mode();
    }

    /// Which size limits apply to the client's requests. They are tighter before it has authenticated.
    pub(super) fn trust(&self) -> Trust {
        if self.is_authenticated { Trust::Authenticated } else { Trust::Stranger }
    }

    /// Executes one request, and suppresses its reply if `CLIENT REPLY` says so. Sets `last_command`, which `CLIENT
    /// LIST` shows, if the command is accepted.
    #[inline]
    fn handle_request(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        arguments: Arguments<'_>,
        replies: &mut Replies,
        last_command: &mut Option<&'static str>,
    ) -> SessionFlow {
        let reply_start = replies.position();
        let lookup = self.command_cache.find(arguments);
        // Subscription confirmations are sent regardless of `CLIENT REPLY`.
        let executes_now = self.is_authenticated && !self.transaction.is_open();
        let always_replies = executes_now
            && lookup.as_ref().is_ok_and(|command| command.verb.changes_subscriptions());
        let admission = match lookup {
            Ok(command) if self.is_authenticated => {
                self.admit(shared, batch, Call { command, arguments })
            }
            _ => GateDecision::Execute,
        };
        // For the statistics, a request counts as rejected unless it gets as far as being queued or executed.
        let mut disposition = RequestDisposition::Rejected(match lookup {
            Ok(command) | Err(Refusal::Arity(command)) => Some(command),
            Err(_) => None,
        });
        let flow = match lookup {
            _ if admission == GateDecision::Hold => SessionFlow::Retry,
            Ok(command) if admission == GateDecision::Refuse => {
                self.transaction.on_loading_refusal(command);
                replies.error(self.loading_gate.refusal_text(shared.node().admin()));
                SessionFlow::Continue
            }
            Ok(command)
                if self.is_resp2_subscriber() && !command.verb.is_allowed_while_subscribed() =>
            {
                replies.error(subscriber_mode_error(command.name));
                SessionFlow::Continue
            }
            Ok(command) if self.is_authenticated || command.flags.has(Flags::NO_AUTH) => {
                *last_command = Some(command.name);
                disposition = if self.should_queue(command) {
                    RequestDisposition::Queued(command)
                } else {
                    RequestDisposition::Executed(command)
                };
                let flow = self.execute(shared, batch, command, arguments, replies);
                if !matches!(flow, SessionFlow::Retry) {
                    self.latency_class = self.latency_class.max(Some(timing::class_of(command)));
                }
                flow
            }
            Ok(_) => {
                replies.error(NOAUTH);
                SessionFlow::Continue
            }
            Err(refusal) => self.on_refusal(shared, refusal, arguments, replies, last_command),
        };
        if !matches!(flow, SessionFlow::Retry) {
            self.recorder.record(
                shared,
                &self.handle,
                disposition,
                arguments,
                replies,
                reply_start,
            );
        }
        if self.reply_mode != ReplyMode::On {
            if !always_replies {
                replies.suppress(reply_start);
            }
            // A command that waits or is retried has not used up a `CLIENT REPLY SKIP` yet.
            if !matches!(
                flow,
                SessionFlow::Wait(_) | SessionFlow::StartBlocking | SessionFlow::Retry
            ) {
                self.advance_reply_mode();
            }
        }
        flow
    }

    /// Decides whether a command executes now, is held, or is refused. It may have to wait because the node is starting or
    /// catching up, its disk is behind, or it has to fetch the command's script.
    #[inline]
    fn admit(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        call: Call<'static, '_>,
    ) -> GateDecision {
        match self.loading_gate.admit(batch, &self.handle, call.command, call.arguments.len()) {
            GateDecision::Execute => self.script_lookup.admit(&shared.node().redis().scripts, call),
            gate => gate,
        }
    }

    /// Answers a request that the command table has refused.
    fn on_refusal(
        &mut self,
        shared: &Shared,
        refusal: Refusal,
        arguments: Arguments<'_>,
        replies: &mut Replies,
        last_command: &mut Option<&'static str>,
    ) -> SessionFlow {
        match refusal {
            // The command table lists these as unsupported on every node, but a partitioned node serves them.
            Refusal::NotYet(name @ ("cluster" | "asking"))
                if self.is_authenticated && is_partitioned_node(shared) =>
            {
                *last_command = Some(name);
                self.answer_cluster(shared, name, arguments, replies);
                SessionFlow::Continue
            }
            Refusal::OtherProtocol => {
                shared.thread.stats.counters.protocol_errors.add(1);
                log::debug!("client {} speaks HTTP; closing", self.handle.id());
                SessionFlow::Close
            }
            _ if self.is_authenticated || refusal.precedes_authentication() => {
                refusal.write(arguments, replies);
                self.transaction.on_refused(refusal);
                SessionFlow::Continue
            }
            _ => {
                replies.error(NOAUTH);
                SessionFlow::Continue
            }
        }
    }

    /// Whether the client is subscribed over RESP2, which limits the commands that it may send.
    #[inline]
    fn is_resp2_subscriber(&self) -> bool {
        self.subscriptions.count() > 0 && self.protocol == Protocol::Resp2
    }

    /// Whether `command` is queued for `EXEC` instead of being executed now.
    #[inline]
    fn should_queue(&self, command: &Command) -> bool {
        self.transaction.is_open() && !command.verb.bypasses_multi_queue()
    }

    /// Advances the state of `CLIENT REPLY SKIP` by one command.
    fn advance_reply_mode(&mut self) {
        self.reply_mode = match self.reply_mode {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::On,
            other => other,
        };
    }

    /// Holds the request until its shard's lock is free.
    fn wait_for_lock(&mut self) -> SessionFlow {
        self.waits_for_lock = true;
        SessionFlow::Retry
    }

    /// Handles a command that has passed `admit`: queues it for `EXEC`, holds it, submits it as a task or executes it
    /// here.
    #[inline]
    fn execute(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        command: &'static Command,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> SessionFlow {
        if self.should_queue(command) {
            let context = self.task_context(batch);
            self.transaction.queue(batch, context, command, arguments, replies);
            return SessionFlow::Continue;
        }
        let call = Call { command, arguments };
        let has_blocked_clients = !shared.blocked_clients.is_empty();
        if has_blocked_clients && !self.may_pass_blocked_clients(shared, call) {
            return SessionFlow::Retry;
        }
        // In eventual mode, `FLUSHALL ASYNC` and `FLUSHDB ASYNC` run in the background, like a blocking command.
        let may_block = blocking::may_block(command, arguments)
            || (call.is_async_flush() && batch.requests.router.mode() == Mode::Eventual);
        // A transaction in flight may contain a `SELECT`, which is undone if the transaction aborts. Two kinds of
        // command must wait for its outcome: a blocking command, which has to know its database, and a new `SELECT`,
        // which the undoing would overwrite.
        if self.in_flight.has_select && (may_block || command.verb == Verb::Select) {
            return SessionFlow::Retry;
        }
        if may_block {
            self.prepare_blocking(shared, batch, call, replies);
            return if self.blocking_command.is_some() {
                SessionFlow::StartBlocking
            } else {
                SessionFlow::Continue
            };
        }
        if command.becomes_task() || matches!(command.verb, Verb::Exec | Verb::Watch) {
            return self
                .submit(shared, batch, call, replies)
                .unwrap_or_else(|Busy| self.wait_for_lock());
        }
        if !self.in_flight.is_empty() && command.waits_for_earlier_commands() {
            return SessionFlow::Retry;
        }
        // Retry these two commands later if another thread has the home replica's lock. `INFO` needs that lock, and
        // waiting for it would block the event loop. `PUBLISH` must not overtake the messages of a script that another
        // event loop is executing at that replica, and such a script runs under the lock.
        if matches!(command.verb, Verb::Publish | Verb::Info) && batch.try_lock_home().is_err() {
            return self.wait_for_lock();
        }
        self.execute_without_task(shared, batch, command, arguments, replies)
    }

    /// Executes a command that submits no task. The batch may still have a shard locked.
    #[inline]
    fn execute_without_task(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        command: &Command,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> SessionFlow {
        match command.verb {
            Verb::Multi => self.transaction.begin(replies),
            Verb::Discard => self.transaction.discard(replies),
            Verb::Select => match tools::parse_database(arguments.at(1)) {
                Ok(database) => {
                    self.handle.select(database);
                    replies.ok();
                }
                Err(text) => replies.error(text),
            },
            Verb::Unwatch => self.transaction.unwatch(replies),
            Verb::Ping => self.ping(arguments, replies),
            Verb::Publish => {
                pubsub::publish(&shared.subscriptions, &mut self.published, arguments, replies)
            }
            Verb::Echo => replies.bulk(arguments.at(1)),
            Verb::Wait => return self.wait(batch, arguments, replies),
            // The `Own` verbs are the `QUORUMOR.*` commands.
            Verb::OwnStamp => self.reply_last_write_id(shared, batch, replies),
            Verb::OwnTrace => return self.trace(shared.node(), arguments, replies),
            Verb::OwnWaitfor => return self.wait_for(shared.node(), arguments, replies),
            Verb::OwnWhy => {
                extensions::explain_key(shared, batch, &self.handle, arguments, replies)
            }
            Verb::OwnDigest => extensions::reply_digests(shared, batch, replies),
            Verb::Quit => {
                replies.ok();
                return SessionFlow::Close;
            }
            // The remaining commands query the node or other clients, and some of them lock the shard themselves. So
            // release the batch's lock first.
            _ => {
                batch.unlock();
                return self.execute_keyless(shared, command, arguments, replies);
            }
        }
        SessionFlow::Continue
    }

    /// Returns `false` if this command must wait until the clients that are blocked on its keys have been served.
    fn may_pass_blocked_clients(&mut self, shared: &Shared, call: Call<'_, '_>) -> bool {
        // Two kinds of command never wait here. A blocking command joins the queue behind the blocked clients anyway. A
        // stale read (after `READONLY`) must work without a quorum, and serving the blocked clients may need one.
        let is_stale_read = self.handle.reads_locally() && call.command.flags.has(Flags::READONLY);
        blocking::may_block(call.command, call.arguments)
            || is_stale_read
            || self.precedence.admit(
                &shared.blocked_clients,
                self.connection_id,
                self.handle.database(),
                call,
                self.transaction.calls(),
            )
    }

    /// Executes a command that concerns the connection or the node rather than keys.
    fn execute_keyless(
        &mut self,
        shared: &Shared,
        command: &Command,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> SessionFlow {
        let subcommand_arguments = arguments.skip(2);
        self.handle.active(command.name, self.protocol, Instant::now());
        match command.verb {
            Verb::Monitor => {
                shared.monitors.set_monitoring(self.connection_id, true);
                replies.ok();
            }
            Verb::Sentinel => {
                sentinel::answer(shared, self.handle.local_address(), command, arguments, replies);
            }
            Verb::Auth => self.auth(shared, arguments, replies),
            Verb::Hello => self.hello(shared, arguments, replies),
            Verb::Readonly | Verb::Readwrite => {
                self.handle.set_reads_locally(command.verb == Verb::Readonly);
                replies.ok();
            }
            Verb::Reset => self.reset(shared, replies),
            Verb::Info => replies.verbatim(&info::text(shared, &self.handle, arguments.skip(1))),
            _ if matches!(command.run, Some(Run::Script)) => {
                let is_in_transaction = false;
                scripts::answer(shared, Call { command, arguments }, is_in_transaction, replies)
            }
            Verb::Role => extensions::reply_role(replies),
            Verb::Subscribe | Verb::Psubscribe | Verb::Unsubscribe | Verb::Punsubscribe => {
                self.subscribe(shared, command, arguments.skip(1), replies);
            }
            Verb::PubsubChannels | Verb::PubsubNumpat | Verb::PubsubNumsub => {
                pubsub_query::answer(shared, command, arguments, replies);
            }
            Verb::OwnMembers => extensions::reply_members(shared, replies),
            Verb::OwnMode => replies.bulk(info::mode_name(shared.node())),
            Verb::Command => describe::reply_all(replies),
            Verb::CommandCount => describe::reply_count(replies),
            Verb::CommandDocs => describe::reply_docs(subcommand_arguments, replies),
            Verb::CommandGetkeys => describe::reply_keys(subcommand_arguments, replies),
            Verb::CommandInfo => describe::reply_infos(subcommand_arguments, replies),
            Verb::CommandList => describe::reply_list(subcommand_arguments, replies),
            Verb::ClientGetname => match self.handle.name() {
                name if name.is_empty() => replies.null(),
                name => replies.bulk(name),
            },
            Verb::ClientId => replies.integer(i64::try_from(self.handle.id()).unwrap_or(i64::MAX)),
            Verb::ClientInfo => shared.clients().reply_one(&self.handle, replies),
            // Suppose that this client pipelines `LPUSH k x` and then `CLIENT UNBLOCK` for a client B that is blocked
            // on `k`. B's next attempt to pop starts only once the push is answered. So while this client has an
            // unanswered write that may feed a blocked client, retry the command later, instead of waiting for B now.
            Verb::ClientKill | Verb::ClientUnblock if self.precedence.has_feeding_writes() => {
                return SessionFlow::Retry;
            }
            Verb::ClientKill => return self.kill(shared, subcommand_arguments, replies),
            Verb::ClientUnblock => return self.unblock(shared, arguments, replies),
            Verb::ClientList => shared.clients().reply_list(subcommand_arguments, replies),
            Verb::ClientReply => self.client_reply(subcommand_arguments, replies),
            Verb::ClientSetinfo => self.client_setinfo(subcommand_arguments, replies),
            Verb::ClientSetname => {
                if self.set_name(arguments.at(2), replies) {
                    replies.ok();
                }
            }
            // `CLIENT NO-EVICT` and `CLIENT NO-TOUCH` are accepted, and have no effect.
            Verb::ClientToggle => match arguments.at(2).to_ascii_lowercase().as_slice() {
                b"on" | b"off" => replies.ok(),
                _ => replies.error("ERR syntax error"),
            },
            _ => tools::answer(shared, command, arguments, replies),
        }
        SessionFlow::Continue
    }

    /// `CLUSTER` or `ASKING` in a partitioned cluster.
    fn answer_cluster(
        &mut self,
        shared: &Shared,
        name: &'static str,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) {
        if self.transaction.is_open() {
            self.transaction.on_refused(Refusal::NotYet(name));
            replies.error(operate::not_in_transaction_error(&name.to_ascii_uppercase()));
        } else if self.is_resp2_subscriber() {
            replies.error(subscriber_mode_error(name));
        } else if let Some(topology) = shared.node().redis().topology(self.handle.local_address()) {
            cluster::answer(&topology, name, arguments, replies);
        }
    }

    /// `WAIT numreplicas timeout`.
    fn wait(
        &mut self,
        batch: &Batch<'_>,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> SessionFlow {
        let Some(peer_count) = integer(arguments.at(1)) else {
            replies.error("ERR value is not an integer or out of range");
            return SessionFlow::Continue;
        };
        let Some(timeout) = extensions::parse_timeout(arguments.at(2), replies) else {
            return SessionFlow::Continue;
        };
        // `Remote` means that the cluster is partitioned. The client's writes may then have gone to different replicas,
        // so a copy of the last write does not imply copies of the others. Wait for all of them there.
        let writes = match batch.execution_target() {
            ExecutionSite::Remote => self.writes.all(),
            ExecutionSite::Local | ExecutionSite::Outvoted | ExecutionSite::Queueing => {
                self.writes.last().into_iter().collect()
            }
        };
        let until = Until::Peers(writes, usize::try_from(peer_count).unwrap_or(0));
        SessionFlow::Wait(Wait { until, timeout })
    }

    /// `AUTH [username] password`.
    fn auth(&mut self, shared: &Shared, arguments: Arguments<'_>, replies: &mut Replies) {
        let has_password = shared.settings().password.is_some();
        let (user, password) = match arguments.len() {
            2 if !has_password => return replies.error(NO_PASSWORD),
            2 => (&b"default"[..], arguments.at(1)),
            3 => (arguments.at(1), arguments.at(2)),
            _ => return replies.error("ERR syntax error"),
        };
        if self.authenticate(shared, user, password, replies) {
            replies.ok();
        }
    }

    /// Checks the credentials and returns whether they are valid. On failure, writes the error.
    fn authenticate(
        &mut self,
        shared: &Shared,
        user: &[u8],
        password: &[u8],
        replies: &mut Replies,
    ) -> bool {
        // Always check both, so that the timing does not reveal which one was wrong.
        let is_known_user = user == b"default";
        let is_right_password =
            shared.settings().password.as_ref().is_none_or(|it| it.matches(password));
        if is_known_user && is_right_password {
            self.is_authenticated = true;
            return true;
        }
        shared.thread.stats.counters.authentication_failures.add(1);
        log::debug!("client {}: wrong user or password", self.handle.id());
        replies.error(WRONGPASS);
        false
    }

    /// `HELLO [protover [AUTH username password] [SETNAME name]]`.
    fn hello(&mut self, shared: &Shared, arguments: Arguments<'_>, replies: &mut Replies) {
        let protocol = match arguments.get(1).map(integer) {
            None => self.protocol,
            Some(Some(2)) => Protocol::Resp2,
            Some(Some(3)) => Protocol::Resp3,
            Some(Some(_)) => return replies.error("NOPROTO unsupported protocol version"),
            Some(None) => {
                return replies.error("ERR Protocol version is not an integer or out of range");
            }
        };
        let mut credentials = None;
        let mut name = None;
        let mut options = arguments.skip(2);
        while let Some(option) = options.get(0) {
            let consumed = match (option.to_ascii_uppercase().as_slice(), options.len()) {
                (b"AUTH", 3..) => {
                    credentials = Some((options.at(1), options.at(2)));
                    3
                }
                (b"SETNAME", 2..) => {
                    name = Some(options.at(1));
                    2
                }
                _ => {
                    return replies
                        .error(error_with_argument("ERR Syntax error in HELLO option", option));
                }
            };
            options = options.skip(consumed);
        }
        if let Some(name) = name.filter(|name| valid_name(name).is_none()) {
            return reply_bad_name("Client names", name, replies);
        }
        if let Some((user, password)) = credentials
            && !self.authenticate(shared, user, password, replies)
        {
            return;
        }
        if !self.is_authenticated {
            return replies.error(NOAUTH_HELLO);
        }
        if let Some(name) = name.and_then(valid_name) {
            self.handle.rename(name);
        }
        self.protocol = protocol;
        replies.speak(protocol);
        self.reply_hello(shared, replies);
    }

    fn reply_hello(&self, shared: &Shared, replies: &mut Replies) {
        replies.map(7);
        replies.bulk("server");
        replies.bulk("quorumor");
        replies.bulk("version");
        replies.bulk(info::REDIS_VERSION);
        replies.bulk("proto");
        replies.integer(match self.protocol {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        });
        replies.bulk("id");
        replies.integer(i64::try_from(self.handle.id()).unwrap_or(i64::MAX));
        replies.bulk("mode");
        replies.bulk(info::redis_mode(shared));
        replies.bulk("role");
        replies.bulk("master");
        replies.bulk("modules");
        replies.array(0);
    }

    /// `RESET`.
    fn reset(&mut self, shared: &Shared, replies: &mut Replies) {
        self.handle.rename("");
        self.handle.set_reads_locally(false);
        self.handle.select(Database::DEFAULT);
        self.is_authenticated = shared.settings().password.is_none();
        self.protocol = Protocol::Resp2;
        self.reply_mode = ReplyMode::On;
        self.transaction = Transaction::default();
        self.end_subscriptions_and_monitoring(shared);
        replies.speak(Protocol::Resp2);
        replies.simple("RESET");
    }

    /// `PING [message]`. A subscribed RESP2 client gets the reply in the shape of a pub/sub message.
    fn ping(&self, arguments: Arguments<'_>, replies: &mut Replies) {
        match arguments.len() {
            3.. => replies.error("ERR wrong number of arguments for 'ping' command"),
            _ if self.is_resp2_subscriber() => {
                replies.array(2);
                replies.bulk("pong");
                replies.bulk(arguments.get(1).unwrap_or_default());
            }
            2 => replies.bulk(arguments.at(1)),
            _ => replies.simple("PONG"),
        }
    }

    /// `SUBSCRIBE`, `UNSUBSCRIBE`, and their pattern and shard variants.
    fn subscribe(
        &mut self,
        shared: &Shared,
        command: &Command,
        names: Arguments<'_>,
        replies: &mut Replies,
    ) {
        let kind = match command.verb {
            _ if command.is_sharded => SubscriptionKind::Shard,
            Verb::Psubscribe | Verb::Punsubscribe => SubscriptionKind::Pattern,
            _ => SubscriptionKind::Channel,
        };
        match command.verb {
            Verb::Subscribe | Verb::Psubscribe => {
                shared.subscriptions.subscribe(
                    kind,
                    self.connection_id,
                    &self.handle,
                    &mut self.subscriptions,
                    names,
                    replies,
                );
                // `quorumor watch` runs over reserved shard channels.
                if kind == SubscriptionKind::Shard
                    && let Err(error) = names.iter().try_for_each(|name| watch::serve(shared, name))
                {
                    replies.error(error);
                }
            }
            _ => shared.subscriptions.unsubscribe(
                kind,
                self.connection_id,
                &self.handle,
                &mut self.subscriptions,
                names,
                replies,
            ),
        }
    }

    /// `CLIENT REPLY ON|OFF|SKIP`.
    fn client_reply(&mut self, subcommand_arguments: Arguments<'_>, replies: &mut Replies) {
        match subcommand_arguments.at(0).to_ascii_lowercase().as_slice() {
            b"on" => {
                self.reply_mode = ReplyMode::On;
                replies.ok();
            }
            b"off" => self.reply_mode = ReplyMode::Off,
            b"skip" if self.reply_mode != ReplyMode::Off => self.reply_mode = ReplyMode::SkipNext,
            b"skip" => {}
            _ => replies.error("ERR syntax error"),
        }
    }

    /// `CLIENT SETINFO LIB-NAME|LIB-VER value`.
    fn client_setinfo(&mut self, subcommand_arguments: Arguments<'_>, replies: &mut Replies) {
        let attribute = subcommand_arguments.at(0).to_ascii_lowercase();
        let value = valid_name(subcommand_arguments.at(1));
        match (attribute.as_slice(), value) {
            (b"lib-name", Some(name)) => {
                self.handle.use_library(name);
                self.is_importing = name == COPY_LIBRARY;
            }
            (b"lib-ver", Some(version)) => self.handle.use_library_version(version),
            (b"lib-name", None) => {
                return reply_bad_name("lib-name", subcommand_arguments.at(1), replies);
            }
            (b"lib-ver", None) => {
                return reply_bad_name("lib-ver", subcommand_arguments.at(1), replies);
            }
            _ => return replies.error(error_with_argument("ERR Unrecognized option", &attribute)),
        }
        replies.ok();
    }

    /// Sets the client's name. If the name is invalid, writes the error and returns `false`.
    fn set_name(&mut self, name: &[u8], replies: &mut Replies) -> bool {
        match valid_name(name) {
            Some(name) => self.handle.rename(name),
            None => reply_bad_name("Client names", name, replies),
        }
        valid_name(name).is_some()
    }
}

fn subscriber_mode_error(name: &str) -> String {
    format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
         allowed in this context"
    )
}

/// Writes the error for an invalid client name, library name or library version. `subject` says which.
fn reply_bad_name(subject: &str, name: &[u8], replies: &mut Replies) {
    replies.error(match name.len() {
        ..=NAME_BYTES_MAX => {
            format!("ERR {subject} cannot contain spaces, newlines or special characters.")
        }
        _ => format!("ERR {subject} cannot be longer than {NAME_BYTES_MAX} bytes."),
    });
}
