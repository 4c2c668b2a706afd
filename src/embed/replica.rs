//! Sends a `Client`'s operations to one member.
//!
//! A member is *loading* while a read could miss keys: it has met no peer yet, does not know the mode, is far behind
//! its peers, or has not caught up since its start. At a loading member in this process, all operations but a plain
//! `SET` wait.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use async_std::channel::{Receiver, Sender};
use async_std::task;
use futures_lite::future;

use super::error::Error;
use crate::lock::Mutex;
use crate::protocol::command::operation::{Answer, Operation, Text, When};
use crate::protocol::lifecycle::startup::Unready;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::replica_state::Need;
use crate::protocol::model::replica_state::{ServiceState, Wait};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::server::admin::diagnosis;
use crate::server::measure::clients::OpenHandle;
use crate::server::requests::writes::Writes;
use crate::server::{Cluster, Node, PeerError};

/// How long a request waits for a loading node before it fails with [`Error::Loading`].
const LOADING_WAIT_MAX: Duration = Duration::from_secs(5);

/// How often a wait checks its condition.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The member that a [`Client`](super::Client) talks to.
#[derive(Debug)]
pub(super) struct MemberHandle {
    /// The member's own node. For a remote member, the node in this process that forwards to it.
    pub(super) node: Node,
    location: Location,
    /// Set once the node has caught up after its start. From then on, `is_behind_since_start` takes no lock.
    has_caught_up: AtomicBool,
    /// The writes made through this handle, for `Db::wait_replicated`.
    pub(super) writes: Mutex<Writes>,
    _open: OpenHandle,
}

/// Where the member runs.
#[derive(Debug)]
pub(super) enum Location {
    /// In this process, as the node of a [`Db`](super::Db), which shuts it down.
    Owned(ShutdownSignal),
    /// In this process, as a member of a [`Cluster`].
    InProcess,
    /// In another process, as a member of a `Cluster`.
    Remote(Cluster, NodeId),
}

/// Signals a node's shutdown through two channels, which are only ever closed and carry no messages.
#[derive(Clone, Debug)]
pub(super) struct ShutdownSignal {
    /// Closing or dropping it stops the node.
    pub(super) stop: Sender<()>,
    /// Closes when the node has released everything.
    pub(super) stopped: Receiver<()>,
}

impl ShutdownSignal {
    /// Runs `work`. Returns `None` if the node stops first.
    pub(super) async fn run_until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        future::or(async { Some(work.await) }, async { self.stopped.recv().await.ok().and(None) })
            .await
    }
}

/// An answer, and the stamp and last dot of what was written.
type AnswerAndWrite = (Answer, Option<(Stamp, Dot)>);

impl MemberHandle {
    pub(super) fn new(node: Node, location: Location) -> Self {
        Self {
            _open: node.open_handle(),
            node,
            location,
            has_caught_up: AtomicBool::new(false),
            writes: Mutex::default(),
        }
    }

    /// Executes an operation in this process or at the remote member.
    pub(super) async fn execute(&self, operation: &Operation<'_>) -> Result<AnswerAndWrite, Error> {
        let result = match &self.location {
            Location::Remote(cluster, peer) => match cluster.execute_at(*peer, operation).await {
                Ok(outcome) => Ok((outcome.answer, outcome.written)),
                // `Invalid` can mean that the reply was too large to send, in which case the operation did run. Writes
                // that need strong mode, such as a pop, can return a large value. For those, the caller must not
                // conclude that nothing was written.
                Err(PeerError::Invalid(why)) if operation.needs_order().is_some() => {
                    Err(Error::OutcomeUnknown(why))
                }
                Err(error) => Err(Error::of_peer(error)),
            },
            Location::Owned(_) | Location::InProcess => self.execute_when_loaded(operation).await,
        };
        // A read changes nothing, so the caller may retry it even if its outcome is unknown.
        match result {
            Err(Error::OutcomeUnknown(_)) if !operation.is_write() => Err(Error::Unavailable(
                "the member does not respond: it is down or cut off".to_owned(),
            )),
            other => other,
        }
    }

    pub(super) fn check_running(&self) -> Result<(), Error> {
        match &self.location {
            _ if self.node.is_closed() => Err(Error::Closed),
            Location::Owned(shutdown) if shutdown.stop.is_closed() => Err(Error::Closed),
            Location::InProcess if self.node.net().is_offline() => {
                Err(Error::of_peer(PeerError::Stopped))
            }
            _ => Ok(()),
        }
    }

    /// Executes an operation at the node in this process. If the node is loading, first waits up to `LOADING_WAIT_MAX`.
    async fn execute_when_loaded(
        &self,
        operation: &Operation<'_>,
    ) -> Result<AnswerAndWrite, Error> {
        let mut waiting_since = None;
        loop {
            self.check_running()?;
            if self.is_ready_for(operation) {
                return self.execute_now(operation).await;
            }
            if waiting_since.get_or_insert_with(Instant::now).elapsed() >= LOADING_WAIT_MAX {
                return Err(match self.node.router().state().service {
                    ServiceState::Wait(Wait::FirstPeer) => {
                        Error::of_failure(diagnosis::first_peer_failure(self.node.admin()))
                    }
                    _ => Error::Loading,
                });
            }
            task::sleep(POLL_INTERVAL).await;
        }
    }

    async fn execute_now(&self, operation: &Operation<'_>) -> Result<AnswerAndWrite, Error> {
        let node = &self.node;
        if node.home().state().service == ServiceState::Halted {
            return Err(Error::Unavailable(node.halted().await));
        }
        let execution = async {
            // If the request fails because of an outage, the error gets the node's diagnosis in place of its generic
            // text.
            let outcome =
                diagnosis::explain(node.admin(), node.requests().execute(operation.clone()).await);
            self.writes.lock().record(&outcome);
            let written = outcome.last_write();
            outcome.into_checked_answer().map(|answer| (answer, written)).map_err(Error::of_failure)
        };
        let Location::Owned(shutdown) = &self.location else { return execution.await };
        shutdown.run_until_stopped(execution).await.unwrap_or_else(|| {
            if operation.is_write() {
                Err(Error::OutcomeUnknown("the node closed before it had the reply".into()))
            } else {
                Err(Error::Closed)
            }
        })
    }

    /// Whether the node's data is complete enough for the operation. A plain `SET` reads nothing, so it never waits.
    fn is_ready_for(&self, operation: &Operation<'_>) -> bool {
        matches!(operation, Operation::Text(Text::Set { when: When::Always, get: false, .. }))
            || self.is_loaded()
    }

    /// Whether the node's data is complete enough for a read.
    pub(super) fn is_loaded(&self) -> bool {
        match self.node.router().state().admit(Need::Value) {
            ServiceState::Wait(Wait::FirstPeer | Wait::UnknownMode | Wait::CatchUp) => false,
            // If the node answers reads from its own copy, as in eventual mode without shards, even a small lag can
            // hide keys. In all other cases the home replica's lag does not affect the answer.
            _ => !self.node.home().is_local() || !self.is_behind_since_start(),
        }
    }

    /// Whether the node still lacks data after its start. [`Wait::CatchUp`] applies only to a node that is far behind,
    /// whereas this counts even a small lag. An embedding program may read within microseconds of starting its node,
    /// and expects to find the cluster's keys.
    fn is_behind_since_start(&self) -> bool {
        if self.has_caught_up.load(Ordering::Relaxed) {
            return false;
        }
        let (now, expects_peers) = (self.node.now(), self.node.config().expects_peers);
        let guard = self.node.enter();
        // A node that has met no peer yet (`Alone`), or is still connecting to some (`Linking`), cannot tell what it
        // lacks. If it expects peers, it counts as behind while it has no keys to serve.
        match guard.shard().unready_reason(now) {
            Some(Unready::Behind) => true,
            Some(Unready::Alone | Unready::Linking) => {
                expects_peers && guard.shard().store().keys_live() == 0
            }
            _ => {
                self.has_caught_up.store(true, Ordering::Relaxed);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::operation::{Argument, Keys};
    use crate::server::race_with_resync;

    /// Races each operation against a resync, at a node with one key. Each must still find that key.
    #[test]
    fn no_operation_sees_a_partial_store() {
        let keys = || vec![Argument(b"k")];
        let mut wrong = Vec::new();
        for keys in [Keys::Exists(keys()), Keys::Size, Keys::Delete(keys())] {
            let operation = &Operation::Keys(keys);
            for is_request_first in [false, true] {
                let result = race_with_resync(is_request_first, |node| {
                    let member = MemberHandle::new(node.clone(), Location::InProcess);
                    member.has_caught_up.store(true, Ordering::Relaxed);
                    move || task::block_on(member.execute(operation)).unwrap().0
                });
                if result != Answer::count(1) {
                    wrong.push(format!("{operation:?}, {is_request_first}: {result:?}"));
                }
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}
