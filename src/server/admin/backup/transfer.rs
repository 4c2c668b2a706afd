//! The requests by which a backup or a restore of a partitioned cluster reaches a shard's replica, which may be on
//! another node. `call` sends them, and `serve` answers them.
//!
//! A backup asks a shard's replicas to describe themselves, picks one, and reads its cells in *slices* of whole keys. A
//! restore sends a replica the cells to write. The backup of an unpartitioned node only asks its peers to describe
//! themselves.
//!
//! A replica keeps no state between requests, so a caller that disappears leaves nothing behind.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_std::future::timeout;
use async_std::task;
use futures_lite::future;

use super::write::write;
use super::{RestoreError, SLICE_BYTES, reachable_nodes};
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::command::operation::{Keys, Operation};
use crate::protocol::lifecycle::restore::{self, BackedUp, Restored};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::store::Cursor;
use crate::server::admin::Admin;
use crate::server::replica::Replica;
use crate::server::replica::list::Replicas;
use crate::server::rpc;
use crate::server::rpc::transfer::{Described, Progress, Request, Response, Slice, StoreId};

/// How long a replica in strong mode waits for the quorum read that brings it up to date.
const QUORUM_READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a replica may take to restore the cells of one request. The caller waits longer, so that it still gets the
/// response that reports this timeout.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(45);
/// How often a caller checks that the replica's node still has a link.
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Sends a request to the replica at `peer`, which may be this node. Returns `None` after a timeout, or as soon as the
/// link to `peer` is down.
pub(super) async fn call(
    admin: Arc<Admin>,
    peer: NodeId,
    shard: ShardId,
    request: Request,
) -> Option<Response> {
    let request = rpc::Request::Transfer(shard, request);
    let response_future = admin.host.call(peer, request);
    let link_lost = async {
        while !reachable_nodes(&admin, [peer].into_iter()).is_empty() {
            task::sleep(LINK_POLL_INTERVAL).await;
        }
        None
    };
    match future::or(response_future, link_lost).await? {
        rpc::Response::Transfer(response) => Some(response),
        _ => None,
    }
}

/// Answers a request for this node's replica of `shard`.
pub(crate) async fn serve(replicas: &Replicas, shard: ShardId, request: Request) -> Response {
    // A backup or a restore does not concern the control shard.
    let Some(replica) = replicas.get(shard).filter(|_| shard != CONTROL) else {
        return Response::Absent;
    };
    match request {
        Request::Describe { reads_first } => {
            Response::Described(describe(&replica, reads_first).await)
        }
        Request::Slice(store, cursor) => Response::Slice(slice(&replica, store, &cursor)),
        Request::Restore(records) => Response::Restored(restore(&replica, &records).await),
        Request::IsDamaged => {
            Response::IsDamaged(replica.lock().shard().state().integrity().is_damaged())
        }
    }
}

/// Returns one slice of a replica's user keys, starting at `cursor`. `store` is the id that the replica had when the
/// backup began. A restart or a resync changes the id and invalidates cursors, so this then fails.
pub(super) fn slice(replica: &Replica, store: StoreId, cursor: &Cursor) -> Result<Slice, String> {
    let guard = replica.lock();
    if StoreId::of(guard.shard()) != store || !guard.shard().state().may(Duty::Export) {
        return Err("its replica restarted or began a resync; try again".to_owned());
    }
    let (mut cells, next) = guard.shard().back_up(cursor, SLICE_BYTES);
    drop(guard);
    // Drop the internal keys. Every shard has its own roster under the same keys, so they would collide in the backup.
    cells.retain(|BackedUp(saved)| !saved.cell.key.is_internal());
    Slice::of(cells, next)
}

/// Returns the replica's version vector, and whether it can be a backup's source: it must serve requests, and must not
/// know of any data that it lacks. With `reads_first`, a replica in strong mode must also catch up with the log.
pub(super) async fn describe(replica: &Replica, reads_first: bool) -> Described {
    let is_current = !reads_first || replica.is_local() || reads_with_quorum(replica).await;
    let guard = replica.lock();
    let (store, held) = (StoreId::of(guard.shard()), guard.shard().vector().to_send());
    let is_serving = is_current && guard.is_serving() && guard.shard().missing_data().is_none();
    Described { store, is_serving, held }
}

/// Makes a voter apply all acknowledged writes, for which any read will do. Returns whether it has. Another replica
/// would only forward the read.
async fn reads_with_quorum(replica: &Replica) -> bool {
    let follows_log = || replica.state().service == ServiceState::Propose;
    if !follows_log() || !replica.lock().shard().has_quorum() {
        return false;
    }
    let read = timeout(QUORUM_READ_TIMEOUT, replica.execute(Operation::Keys(Keys::Size))).await;
    read.is_ok_and(|outcome| outcome.answer.is_ok()) && follows_log()
}

/// Restores encoded cells durably, and reports how far it got.
async fn restore(replica: &Replica, records: &[u8]) -> Progress {
    let mut cells = match restore::cells(records) {
        Ok(cells) => VecDeque::from(cells),
        Err(error) => return Progress { error: Some(error.to_string()), ..Progress::default() },
    };
    let (cell_count, mut counts) = (cells.len(), Restored::default());
    let work = async {
        write(replica, &mut cells, &mut counts).await.map_err(|error| match error {
            RestoreError::Unwritable { reason } => reason,
            other => other.to_string(),
        })?;
        replica.sync_and_wait().await.map_err(|stopped| stopped.to_string())
    };
    let result = timeout(RESTORE_TIMEOUT, work).await;
    let error = match result {
        Ok(result) => result.err(),
        Err(_) => Some(timeout_message(&cells)),
    };
    Progress { counts, done: cell_count - cells.len(), error }
}

/// Returns the error text for a restore request that has timed out, so that it is unknown which of `cells` were
/// written.
///
/// A large collection may be restored in several writes, and the timeout may have come between two of them. So the text
/// names the first key that is larger than a slice, if that key has several cells, and warns that it may be incomplete.
pub(super) fn timeout_message(cells: &VecDeque<BackedUp>) -> String {
    let mut text = "the replica did not answer in time".to_owned();
    let cells: Vec<_> = cells.iter().collect();
    let by_key = cells.chunk_by(|BackedUp(one), BackedUp(other)| one.cell.key == other.cell.key);
    let mut large_keys =
        by_key.filter(|of_key| of_key.iter().map(|it| it.bytes()).sum::<usize>() > SLICE_BYTES);
    if let Some([BackedUp(first), _, ..]) = large_keys.next() {
        text +=
            &format!("; {} may be incomplete: delete it before you restore again", first.cell.key);
    }
    text
}
