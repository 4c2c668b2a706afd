//! Reports one connection's commands to the statistics, the slow log and the monitors.
//!
//! Timing costs one clock read per command, because a command is taken to begin when the connection's previous command
//! in the same *tick* (iteration of the event loop) ends. A command whose reply is *deferred*, because it comes later
//! from the log or another node, lasts until that reply arrives. A blocking command is counted when it begins, without
//! its wait. The commands of a transaction are reported when `EXEC` is accepted, and their time is attributed to
//! `EXEC`.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use super::clients::ClientHandle;
use super::command::{Command, Verb};
use super::monitor;
use super::parse::Arguments;
use super::reply::Replies;
use super::shared::Shared;
use super::slowlog::write_excerpt;
use crate::protocol::wire::outcome::Token;

/// An idle connection keeps room for this many deferred or queued commands.
const IDLE_CAPACITY_MAX: usize = 16;
const IDLE_EXCERPT_BYTES_MAX: usize = IDLE_CAPACITY_MAX * 256;

/// How a request was handled.
#[derive(Clone, Copy)]
pub(super) enum RequestDisposition {
    /// Refused before execution. Holds the command, if it is known.
    Rejected(Option<&'static Command>),
    /// Passed to an open transaction, which may have refused it.
    Queued(&'static Command),
    Executed(&'static Command),
}

/// A command whose reply is deferred.
#[derive(Debug)]
struct DeferredCommand {
    token: Token,
    command: &'static Command,
    argument_count: usize,
    began_at: Instant,
    /// The command's part of `Recorder::excerpts`, which is empty while the slow log is off.
    excerpt: Range<usize>,
}

/// One connection's commands that are not reported yet.
#[derive(Debug)]
pub(super) struct Recorder {
    /// When the current command began.
    command_began_at: Instant,
    deferred: VecDeque<DeferredCommand>,
    /// What the slow log would show of the deferred commands.
    excerpts: Vec<u8>,
    /// The open transaction's commands, with their text for monitors.
    queued: Vec<(&'static Command, Option<String>)>,
}

impl Recorder {
    pub(super) fn new() -> Self {
        Self {
            command_began_at: Instant::now(),
            deferred: VecDeque::new(),
            excerpts: Vec::new(),
            queued: Vec::new(),
        }
    }

    /// Starts the clock for a tick. A connection executes again only after all its deferred replies have arrived, so no
    /// deferred command is lost here.
    pub(super) fn begin_tick(&mut self) {
        self.deferred.clear();
        self.excerpts.clear();
        self.command_began_at = Instant::now();
    }

    /// When the last command ended, which counts as the start of the next.
    pub(super) fn last_command_end(&self) -> Instant {
        self.command_began_at
    }

    /// Reports a request that has just been handled. The last argument is `Replies::position` from before the request.
    /// If `replies` has a deferred reply at `deferred_index`, that is the request's reply. Otherwise its reply is the
    /// bytes from `reply_offset` on.
    #[inline]
    pub(super) fn record(
        &mut self,
        shared: &Shared,
        client: &ClientHandle,
        disposition: RequestDisposition,
        arguments: Arguments<'_>,
        replies: &Replies,
        (reply_offset, deferred_index): (usize, usize),
    ) {
        let began_at = std::mem::replace(&mut self.command_began_at, Instant::now());
        let reply = replies.as_bytes().get(reply_offset..).unwrap_or_default();
        let is_error = reply.first() == Some(&b'-');
        let monitor_text = |command| {
            shared.monitors.is_active().then(|| monitor::quote(command, arguments)).flatten()
        };
        let command = match disposition {
            RequestDisposition::Executed(command) => command,
            RequestDisposition::Queued(command) if is_error => {
                return record_rejected(shared, Some(command), reply);
            }
            RequestDisposition::Queued(command) => {
                return self.queued.push((command, monitor_text(command)));
            }
            RequestDisposition::Rejected(command) => {
                return record_rejected(shared, command, reply);
            }
        };
        if !self.queued.is_empty() {
            self.end_transaction(shared, client, command.verb, is_error);
        }
        if let Some(monitor_line) = monitor_text(command) {
            shared.monitors.add_line(client, &monitor_line);
        }
        if let Some(token) = replies.deferred_token(deferred_index) {
            let start = self.excerpts.len();
            if shared.slowlog.threshold_micros() >= 0 {
                write_excerpt(command, arguments, &mut self.excerpts);
            }
            let excerpt = start..self.excerpts.len();
            return self.deferred.push_back(DeferredCommand {
                token,
                command,
                argument_count: arguments.len(),
                began_at,
                excerpt,
            });
        }
        let took = self.command_began_at.saturating_duration_since(began_at);
        shared.thread.stats.count_call(command, arguments.len(), took, reply);
        if shared.slowlog.is_slow(took) {
            let mut excerpt = Vec::new();
            write_excerpt(command, arguments, &mut excerpt);
            shared.slowlog.add(client, took, excerpt);
        }
    }

    /// Reports a command whose deferred reply has arrived.
    pub(super) fn record_deferred(
        &mut self,
        shared: &Shared,
        client: &ClientHandle,
        token: Token,
        reply: &[u8],
    ) {
        let position = self.deferred.iter().position(|it| it.token == token);
        let Some(deferred) = position.and_then(|index| self.deferred.remove(index)) else { return };
        let took = deferred.began_at.elapsed();
        shared.thread.stats.count_call(deferred.command, deferred.argument_count, took, reply);
        if shared.slowlog.is_slow(took) && !deferred.excerpt.is_empty() {
            shared.slowlog.add(client, took, self.excerpts[deferred.excerpt].to_vec());
        }
        if self.deferred.is_empty() {
            self.deferred.shrink_to(IDLE_CAPACITY_MAX);
            self.excerpts.clear();
            self.excerpts.shrink_to(IDLE_EXCERPT_BYTES_MAX);
        }
    }

    /// Handles a command that was executed while others are queued. An accepted `EXEC` reports the queued commands, and
    /// any other end of the transaction discards them.
    fn end_transaction(
        &mut self,
        shared: &Shared,
        client: &ClientHandle,
        verb: Verb,
        is_error: bool,
    ) {
        match verb {
            Verb::Exec if !is_error => {
                for (command, monitor_line) in &self.queued {
                    shared.thread.stats.count_queued_call(command);
                    monitor_line
                        .iter()
                        .for_each(|monitor_line| shared.monitors.add_line(client, monitor_line));
                }
            }
            // A nested `MULTI` or `WATCH` leaves the transaction open.
            Verb::Multi | Verb::Watch if is_error => return,
            _ => {}
        }
        self.queued.clear();
        self.queued.shrink_to(IDLE_CAPACITY_MAX);
    }
}

#[cold]
fn record_rejected(shared: &Shared, command: Option<&Command>, reply: &[u8]) {
    if let Some(stats) = command.and_then(|command| shared.thread.stats.command_stats(command)) {
        stats.rejected.add(1);
    }
    shared.thread.stats.count_error(reply);
}
