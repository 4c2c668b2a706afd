//! The requests of a partitioned backup or restore to one replica: `call` sends them, and `serve` answers them.
//!
//! A replica keeps no state between requests, so a caller that disappears leaves nothing behind.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_std::future::timeout;
use async_std::task;
use futures_lite::future;

use super::write::write;
use super::{RestoreError, SLICE_BYTES, reachable};
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::model::integrity::Duty;
use crate::protocol::operation::{Keys, Operation};
use crate::protocol::restore::{self, BackedUp, Restored};
use crate::protocol::store::Cursor;
use crate::server::admin::Admin;
use crate::server::replica::Replica;
use crate::server::replica::list::Replicas;
use crate::server::rpc;
use crate::server::rpc::transfer::{Described, Progress, Request, Response, Slice, StoreId};

/// How long a replica in strong mode waits for the quorum read that brings it up to date.
const READ_TIME: Duration = Duration::from_secs(3);
/// How long a replica may take to restore a batch of cells. The caller waits longer, so that it learns of the timeout.
const WORK_TIME: Duration = Duration::from_secs(45);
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
    let answered = admin.host.call(peer, request);
    let unlinked = async {
        while !reachable(&admin, [peer].into_iter()).is_empty() {
            task::sleep(LINK_POLL_INTERVAL).await;
        }
        None
    };
    match future::or(answered, unlinked).await? {
        rpc::Response::Transfer(response) => Some(response),
        _ => None,
    }
}

/// Answers a request for this node's replica of `shard`.
pub(crate) async fn serve(replicas: &Replicas, shard: ShardId, request: Request) -> Response {
    let Some(replica) = replicas.get(shard).filter(|replica| replica.is_placed) else {
        return Response::Absent;
    };
    match request {
        Request::Describe { reads_first } => {
            Response::Described(describe(&replica, reads_first).await)
        }
        Request::Slice(store, cursor) => Response::Slice(slice(&replica, store, &cursor)),
        Request::Restore(records) => Response::Restored(restore(&replica, &records).await),
    }
}

/// Returns one slice of a replica's user keys, starting at `cursor`.
pub(super) fn slice(replica: &Replica, store: StoreId, cursor: &Cursor) -> Result<Slice, String> {
    let guard = replica.lock();
    if StoreId::of(guard.shard()) != store || !guard.shard().state().may(Duty::Export) {
        return Err("its replica restarted or began a resync; try again".to_owned());
    }
    let (mut cells, next) = guard.shard().back_up(cursor, SLICE_BYTES);
    drop(guard);
    // Drop the internal keys. Every shard has its own roster under the same keys, so they would collide in the backup.
    cells.retain(|BackedUp(kept)| !kept.cell.key.is_internal());
    Slice::of(cells, next)
}

/// Returns the replica's version vector, and whether it can be a backup's source: it serves, and does not know of
/// missing data (a `gap`).
async fn describe(replica: &Replica, reads_first: bool) -> Described {
    let is_eventual = || replica.is_local();
    if reads_first && !is_eventual() && replica.lock().shard().has_quorum() {
        // A quorum read brings the replica up to date. If it fails, the backup has only the slots applied so far.
        let _ = timeout(READ_TIME, replica.execute(Operation::Keys(Keys::Size))).await;
    }
    let guard = replica.lock();
    let (store, held) = (StoreId::of(guard.shard()), guard.shard().vector().to_send());
    let is_serving = guard.is_serving() && guard.shard().gap().is_none();
    Described { store, is_serving, held }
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
        replica.synced().await.map_err(|stopped| stopped.to_string())
    };
    let result = timeout(WORK_TIME, work).await;
    let error = match result {
        Ok(result) => result.err(),
        Err(_) => Some(timeout_message(&cells)),
    };
    Progress { counts, done: cell_count - cells.len(), error }
}

/// Returns the error text for a batch whose outcome is unknown. If `cells` has a key that is larger than a slice and
/// has several cells, the text warns of it. Such a key may be restored in several writes, and so may be incomplete.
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
