//! Appends a replica's records to the shared journal, and delays the work that must wait until they are durable.
//!
//! That work is of two kinds. A *continuation* is a callback, for example one that delivers replies. A *sync token* is
//! a number that the shard puts in its output (`Append::tell`), and gets back in `Input::Durable` once the records up
//! to there are durable.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use async_io::Timer;

use super::lag::Lag;
use super::{Durable, tag};
use crate::lock::Mutex;
use crate::protocol::model::config::Durability;
use crate::protocol::model::doubt::IN_DOUBT_TIMEOUT;
use crate::protocol::strong::Refusal;
use crate::protocol::wire::boundary::{Input, Reply};
use crate::protocol::wire::outcome::{Answered, Outcome, Token};
use crate::protocol::wire::record::Append;
use crate::server::replica::Replica;
use crate::storage::Position;
use crate::task;

/// If the records of one output exceed this size, their buffer is moved into the journal instead of being copied.
const LARGE_RECORDS_BYTES: usize = 1 << 20;

/// Called with `true` once the journal is durable up to a position, or with `false` if it has stopped or is overdue.
type Continuation = Box<dyn FnOnce(&Replica, bool) + Send>;

/// One replica's work that waits for the journal.
#[derive(Default)]
pub(crate) struct Unsynced {
    appends: Mutex<AppendState>,
    /// Whether a thread is running a continuation.
    is_running_continuation: AtomicBool,
    /// Oldest first, each with the time at which it is overdue, if any.
    continuations: Mutex<VecDeque<(Position, Option<Instant>, Continuation)>>,
}

/// The state of a replica's appends.
#[derive(Debug, Default)]
struct AppendState {
    /// The journal position of the last append.
    last_position: Position,
    /// The position of the last append that a client's reply had to wait for.
    last_awaited_position: Position,
    /// The sync tokens to return to the shard, each once its position is durable.
    sync_tokens: VecDeque<(Position, u64)>,
    lag: Lag,
    /// The buffer in which a data shard's frames are built.
    frame_buffer: Vec<u8>,
}

impl Replica {
    /// Appends an output's records. Returns the journal position that replies to clients must wait for, if any.
    pub(crate) fn append(&self, append: &mut Append) -> Option<Position> {
        let durable = self.durable.as_deref()?;
        let (journal, mut wait_for) = (&durable.journal, None);
        if !append.records.is_empty() || append.tell.is_some() {
            // Hold the lock until everything is appended, so that positions are in the order of the shard's outputs.
            let mut appends = self.unsynced.appends.lock();
            // `awaited`: a client's write is among the records. `urgent`: a quorum may be waiting for them.
            let always_waits = durable.durability == Durability::Always && append.awaited;
            let (bytes, sync_now) = (append.records.len(), append.urgent);
            if bytes > 0 {
                appends.last_position =
                    self.write_frames(durable, append, &mut appends.frame_buffer, sync_now);
            } else if sync_now {
                journal.sync_now();
            }
            if always_waits && !sync_now {
                journal.sync_for_clients(bytes.max(1));
            }
            let last_position = appends.last_position;
            if let Some(token) = append.tell {
                appends.sync_tokens.push_back((last_position, token));
                if let Some(replica) =
                    self.this.upgrade().filter(|_| last_position <= journal.durable())
                {
                    // The position is durable already, so no sync will return the token. Return it from a task, as the
                    // shard is locked here.
                    task::spawn(async move { replica.on_synced(last_position) });
                }
            }
            // With `Interval`, replies normally do not wait for a sync. They do once the disk has fallen too far
            // behind, or if the journal may have no space for these records.
            let is_lagging = durable.durability == Durability::Interval
                && append.awaited
                && (journal.space().may_discard()
                    || appends.lag.must_wait(journal.durable(), last_position, Instant::now()));
            if is_lagging {
                journal.sync_now();
            }
            if always_waits || is_lagging {
                (wait_for, appends.last_awaited_position) = (Some(last_position), last_position);
            }
        } else if append.awaited && journal.space().is_full() {
            wait_for = Some(journal.appended());
        }
        if append.has_empty_write && wait_for.is_none() {
            let position = self.unsynced.appends.lock().last_awaited_position;
            wait_for = (position > journal.durable()).then_some(position);
        }
        append.reuse();
        wait_for
    }

    /// Appends the records to the journal, and returns the position of the last frame. A data shard of a partitioned
    /// node tags each frame with its shard id, and builds it in `frame_buffer`.
    fn write_frames(
        &self,
        durable: &Durable,
        append: &mut Append,
        frame_buffer: &mut Vec<u8>,
        sync_now: bool,
    ) -> Position {
        let journal = &durable.journal;
        if !self.is_data_shard {
            return match append.take_large(LARGE_RECORDS_BYTES) {
                Some(records) => journal.append_owned(records, sync_now),
                None => journal.append_all(append.pieces(), sync_now),
            };
        }
        let mut last_position = Position::default();
        for piece in append.pieces() {
            tag::records(self.id, piece, frame_buffer);
            last_position = if frame_buffer.len() > LARGE_RECORDS_BYTES {
                journal.append_owned(std::mem::take(frame_buffer), sync_now)
            } else {
                journal.append_all(std::iter::once(&frame_buffer[..]), sync_now)
            };
        }
        last_position
    }

    /// Delivers the shard's replies and outcomes: now, or when the journal is durable up to `wait_for`.
    pub(crate) fn deliver_replies(
        &self,
        wait_for: Option<Position>,
        replies: &mut Vec<(Token, Reply)>,
        outcomes: &mut Answered,
    ) {
        let Some(position) = wait_for.filter(|_| !replies.is_empty() || !outcomes.is_empty())
        else {
            replies.drain(..).for_each(|(token, reply)| self.replies.send(token, reply));
            return outcomes
                .drain(..)
                .for_each(|(token, outcome)| self.host.pending.deliver(token, outcome));
        };
        let (mut replies, mut outcomes) = (std::mem::take(replies), std::mem::take(outcomes));
        let (deadline, weak) = (Instant::now() + IN_DOUBT_TIMEOUT, self.this.clone());
        task::spawn(async move {
            Timer::at(deadline).await;
            weak.upgrade().inspect(|replica| replica.run_continuations());
        });
        self.once_durable(position, Some(deadline), move |replica, is_durable| {
            // Without the sync the outcomes are unknown: the writes are not durable, but they are in memory and
            // peers may have them.
            if !is_durable {
                replies
                    .iter_mut()
                    .for_each(|(_, reply)| *reply = Reply::Failed(Refusal::Unknown.into()));
                outcomes
                    .iter_mut()
                    .for_each(|(_, outcome)| *outcome = Outcome::failed(Refusal::Unknown));
            }
            replica.deliver_replies(None, &mut replies, &mut outcomes);
        });
    }

    /// Starts a sync of all that this replica has appended. Returns the position to wait for, or `None` without a
    /// journal.
    pub(crate) fn start_sync(&self) -> Option<Position> {
        self.durable.as_ref()?.journal.sync_now();
        Some(self.unsynced.appends.lock().last_position)
    }

    /// Calls `continuation` with `true` once the journal is durable up to `position`, or with `false` once it cannot
    /// become so or the `deadline` has passed.
    pub(crate) fn once_durable(
        &self,
        position: Position,
        deadline: Option<Instant>,
        continuation: impl FnOnce(&Self, bool) + Send + 'static,
    ) {
        self.unsynced.continuations.lock().push_back((position, deadline, Box::new(continuation)));
        // The position may have become durable meanwhile.
        self.run_continuations();
    }

    /// Runs the continuations whose positions are durable, have failed or are overdue.
    pub(crate) fn run_continuations(&self) {
        let Some(durable) = &self.durable else { return };
        loop {
            let mut continuations = self.unsynced.continuations.lock();
            // Only one thread runs continuations at a time, so that outcomes keep the shard's order. This one can
            // leave, because the running thread checks the queue again afterwards.
            if self.unsynced.is_running_continuation.load(Ordering::SeqCst) {
                return;
            }
            let Some((position, deadline, _)) = continuations.front() else { return };
            let is_durable = match durable.journal.is_synced(*position) {
                None if deadline.is_none_or(|it| Instant::now() < it) => return,
                result => result.is_some_and(|it| it.is_ok()),
            };
            let front = continuations.pop_front();
            self.unsynced.is_running_continuation.store(true, Ordering::SeqCst);
            drop(continuations);
            if let Some((.., continuation)) = front {
                continuation(self, is_durable);
            }
            self.unsynced.is_running_continuation.store(false, Ordering::SeqCst);
        }
    }

    /// Handles a sync up to `position`. Called by the journal's sync thread, or by a task that `append` has spawned.
    pub(crate) fn on_synced(&self, position: Position) {
        self.run_continuations();
        let last_ready = {
            let mut appends = self.unsynced.appends.lock();
            let ready = appends.sync_tokens.partition_point(|(needed, _)| *needed <= position);
            appends.sync_tokens.drain(..ready).next_back()
        };
        // Return only the last token to the shard, because it implies that all earlier ones are durable too.
        if let Some((_, token)) = last_ready {
            self.handle(Input::Durable(token));
        }
    }
}
