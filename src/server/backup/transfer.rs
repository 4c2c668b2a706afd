//! What one replica does for a backup or a restore that another node runs.
//!
//! A replica keeps nothing between requests, so a caller that disappears leaves nothing behind.

use std::collections::VecDeque;
use std::time::Duration;

use async_std::future::timeout;
use async_std::task;
use futures_lite::future;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{RestoreError, SLICE_BYTES};
use crate::protocol::id::{NodeId, Origin, ShardId};
use crate::protocol::operation::{Keys, Operation};
use crate::protocol::record::Append;
use crate::protocol::restore::{self, BackedUp, Restored};
use crate::protocol::shard::Shard;
use crate::protocol::store::Cursor;
use crate::protocol::version::VersionVector;
use crate::server::node::Node;
use crate::server::rpc;
use crate::storage::PAYLOAD_BYTES_MAX;

/// How long a replica in strong mode waits to apply what is committed, and its caller for the answer.
const READ_TIME: Duration = Duration::from_secs(3);
const DESCRIBE_TIME: Duration = Duration::from_secs(5);

/// How long a slice or a batch may take, and its caller waits. An HTTP transfer may stall for 60 s.
const WORK_TIME: Duration = Duration::from_secs(45);
const CALL_TIME: Duration = Duration::from_secs(50);

/// How often a caller checks that the replica's node still has a link.
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The longest slice. With its envelope it fits both a frame of a backup and a frame of a link.
const SLICE_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - (128 << 10);

/// A request to a replica. If it or its answer is lost, the caller times out.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// What the replica holds. With `reads_first`, in strong mode, after it has applied what is committed.
    Describe { reads_first: bool },
    /// The cells from a cursor on, if the store is still the one that was described.
    Slice(StoreId, Cursor),
    /// Records to restore durably.
    Restore(ByteBuf),
}

/// The answer to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Described(Described),
    Slice(Result<Slice, String>),
    Restored(Progress),
    /// The node has no replica of the shard.
    Absent,
}

/// Changes when a replica restarts or resyncs, which makes its cursors invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoreId(Origin, u64);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Described {
    pub(super) store: StoreId,
    pub(super) is_serving: bool,
    pub(super) held: VersionVector,
}

/// Whole keys, as the records of one frame of a backup.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Slice {
    pub(super) records: ByteBuf,
    pub(super) cells: u64,
    pub(super) next: Option<Cursor>,
}

/// How far a replica got with a batch.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(super) counts: Restored,
    /// How many cells it dealt with, in key order. Without an error, it has stopped serving before the rest.
    pub(super) done: usize,
    pub(super) error: Option<String>,
}

impl Request {
    pub(crate) fn time_limit(&self) -> Duration {
        if matches!(self, Self::Describe { .. }) { DESCRIBE_TIME } else { CALL_TIME }
    }
}

impl StoreId {
    pub(super) fn of(shard: &Shard) -> Self {
        Self(shard.config().origin, shard.counters().rebuilds)
    }
}

impl Slice {
    /// Encodes cells; an error if they do not fit a frame.
    pub(super) fn of(cells: Vec<BackedUp>, next: Option<Cursor>) -> Result<Self, String> {
        // A slice ends with the key that fills it.
        let (count, last) = (cells.len() as u64, cells.last().map(|it| it.0.cell.key.clone()));
        let mut append = Append::default();
        restore::record(cells, &mut append);
        match last.filter(|_| append.records.len() > SLICE_BYTES_MAX) {
            Some(key) => Err(format!(
                "{key} takes more than the {} MiB that a backup allows for one key: split or delete it",
                SLICE_BYTES_MAX >> 20
            )),
            None => Ok(Self { records: append.records.into(), cells: count, next }),
        }
    }
}

/// Sends a request to the replica at `peer`, which may be this node. `None` if there is no answer.
pub(super) async fn call(
    node: Node,
    (peer, shard): (NodeId, ShardId),
    request: Request,
) -> Option<Response> {
    let request = rpc::Request::Transfer(shard, request);
    let answered = async { node.call_all(vec![(peer, request)]).await.each.pop().flatten() };
    let unlinked = async {
        while !node.reachable([peer].into_iter()).is_empty() {
            task::sleep(LINK_POLL_INTERVAL).await;
        }
        None
    };
    match future::or(answered, unlinked).await? {
        (rpc::Response::Transfer(response), _) => Some(response),
        _ => None,
    }
}

/// Answers a request for this node's replica of `shard`.
pub(in crate::server) async fn serve(node: &Node, shard: ShardId, request: Request) -> Response {
    let is_data_shard = node.layout().is_some_and(|it| usize::from(shard.0) < it.shards());
    let Some(replica) = node.at_shard(shard).filter(|_| is_data_shard) else {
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

/// The user keys of a replica from `cursor` on.
pub(super) fn slice(replica: &Node, store: StoreId, cursor: &Cursor) -> Result<Slice, String> {
    let entered = replica.enter();
    if StoreId::of(entered.shard()) != store || entered.shard().is_filling() {
        return Err("its replica restarted or began a resync; try again".to_owned());
    }
    let (mut cells, next) = entered.shard().back_up(cursor, SLICE_BYTES);
    drop(entered);
    // Every shard has its own roster under the same keys.
    cells.retain(|it| !it.0.cell.key.is_reserved());
    Slice::of(cells, next)
}

async fn describe(replica: &Node, reads_first: bool) -> Described {
    if reads_first && !replica.is_direct() && replica.enter().shard().has_quorum() {
        // Without a quorum a backup has what the replicas have applied.
        let _ = timeout(READ_TIME, replica.execute(&Operation::Keys(Keys::Size))).await;
    }
    let entered = replica.enter();
    let (store, held) = (StoreId::of(entered.shard()), entered.shard().vector().to_send());
    Described { store, is_serving: entered.is_serving(), held }
}

async fn restore(replica: &Node, records: &[u8]) -> Progress {
    let mut cells = match restore::cells(records) {
        Ok(cells) => VecDeque::from(cells),
        Err(error) => return Progress { error: Some(error.to_string()), ..Progress::default() },
    };
    let (all, mut restore) = (cells.len(), replica.restore());
    let work = async {
        restore.write(&mut cells).await.map_err(|error| match error {
            RestoreError::Unwritable { reason } => reason,
            other => other.to_string(),
        })?;
        replica.synced().await.map_err(|stopped| stopped.to_string())
    };
    let result = timeout(WORK_TIME, work).await;
    let error = match result {
        Ok(result) => result.err(),
        Err(_) => Some(unfinished(&cells)),
    };
    Progress { counts: restore.counts(), done: all - cells.len(), error }
}

/// The error for a batch whose outcome is unknown. Only a large key is written in parts.
pub(super) fn unfinished(cells: &VecDeque<BackedUp>) -> String {
    let mut text = "the replica did not answer in time".to_owned();
    let cells: Vec<_> = cells.iter().collect();
    let keys = cells.chunk_by(|one, other| one.0.cell.key == other.0.cell.key);
    let mut large = keys.filter(|key| key.iter().map(|it| it.bytes()).sum::<usize>() > SLICE_BYTES);
    if let Some([first, _, ..]) = large.next() {
        text += &format!(
            "; {} may be incomplete: delete it before you restore again",
            first.0.cell.key
        );
    }
    text
}
