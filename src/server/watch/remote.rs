//! Polls a *feed*, a watch's source of events, at a peer, for the shards that this node does not hold.
//!
//! The peer keeps the feed under a lease, and drops it if this node stops asking. It sends each
//! batch of events in pieces, which a `PieceAssembler` reassembles.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_std::channel::{self, Receiver, Sender};
use async_std::future::timeout;

use crate::protocol::model::id::{NodeId, ShardId};
use crate::server::host::Host;
use crate::server::rpc;
use crate::server::rpc::watch::{
    Batch, PEER_TIMEOUT, Piece, PieceAssembler, Query, Request, Status,
};
use crate::task;

/// The pause after a poll that found nothing.
const IDLE_PAUSE: Duration = Duration::from_millis(25);

/// The polling of one feed.
struct RemoteFeed {
    host: Arc<Host>,
    peer: NodeId,
    /// The feed's random id at the peer.
    id: u64,
    query: Query,
    shards: Vec<ShardId>,
    status: Status,
}

/// Follows `shards` at `peer`, until a batch has [`Status::Ended`] or the receiver is dropped.
pub(super) fn follow(
    host: Arc<Host>,
    peer: NodeId,
    query: Query,
    shards: Vec<ShardId>,
) -> Receiver<Batch> {
    let ((sender, receiver), id) = (channel::bounded(1), fastrand::u64(..));
    task::spawn(RemoteFeed { host, peer, id, query, shards, status: Status::Opening }.run(sender));
    receiver
}

impl RemoteFeed {
    async fn run(mut self, sender: Sender<Batch>) {
        while !sender.is_closed() && !matches!(self.status, Status::Ended(_)) {
            let batch = self.poll().await;
            if !batch.has_update(&self.status) {
                task::sleep(IDLE_PAUSE).await;
                continue;
            }
            self.status = batch.status.clone();
            let mut sending = pin!(sender.send(batch));
            // While a slow reader leaves the channel full, renew the feed's lease every `PEER_TIMEOUT`.
            while timeout(PEER_TIMEOUT, &mut sending).await.is_err() {
                self.call(Request::Renew).await;
            }
        }
        self.call(Request::Close).await;
    }

    /// Fetches the next batch. Any failure yields a batch that ends the
    /// feed.
    async fn poll(&self) -> Batch {
        let shard = self.shards[0];
        self.read().await.unwrap_or_else(|| {
            Batch::ended(format!("the replica of shard {shard} does not answer"))
        })
    }

    /// Fetches the pieces of one batch. The very first request also opens the feed.
    async fn read(&self) -> Option<Batch> {
        let open = || Request::Open(self.query.clone(), self.shards.clone());
        let (mut open_request, mut inbox) =
            ((self.status == Status::Opening).then(open), PieceAssembler::default());
        loop {
            let piece = self.call(open_request.take().unwrap_or(Request::Read)).await?;
            if let Some(batch) = inbox.add(piece).ok()? {
                return Some(batch);
            }
        }
    }

    /// Sends one request about the feed. Returns `None` if the peer does not answer or lacks the feed.
    async fn call(&self, request: Request) -> Option<Piece> {
        self.host.net().link_level(self.peer)?;
        match self.host.call(self.peer, rpc::Request::Feed(self.id, request)).await? {
            rpc::Response::Feed(piece) => piece,
            _ => None,
        }
    }
}
