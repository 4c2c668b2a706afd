//! The feeds that this node keeps for watches at its peers. A *feed* produces a watch's events from this node's
//! replicas. Each has a lease, which the peer's requests renew, so the feed of a lost peer ends by itself.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::feed::Feed;
use crate::lock::Mutex;
use crate::protocol::model::id::ShardId;
use crate::server::admin::Admin;
use crate::server::rpc::watch::{PEER_TIMEOUT, Piece, PieceSplitter, Query, Request};
use crate::task;

/// A feed ends after this time without a request.
const LEASE_TIME: Duration = PEER_TIMEOUT.saturating_mul(3);

/// The maximum number of feeds for peers: all the watches of four nodes, or 80 at each of 50.
const LEASES_MAX: usize = 4 * super::WATCHES_MAX;

/// The feeds by their random ids.
#[derive(Default)]
pub(crate) struct Leases(Arc<Mutex<HashMap<u64, Lease>>>);

struct Lease {
    feed: Feed,
    /// The unsent rest of the current batch, which the peer fetches in pieces.
    outbox: PieceSplitter,
    renewed_at: Instant,
}

impl Leases {
    /// Answers a peer's request about feed `id` at once, even if there are no changes, because waiting requests would
    /// use up the node's limit on concurrent calls. Returns the next piece, or `None` if there is no such feed.
    pub(crate) fn serve(&self, admin: &Arc<Admin>, id: u64, request: Request) -> Option<Piece> {
        match request {
            Request::Open(query, shards) => self.open(admin, id, query, shards),
            Request::Read => {}
            Request::Renew => return self.renew(id, |_| Piece::default()),
            Request::Close => drop(self.0.lock().remove(&id)),
        }
        self.renew(id, |Lease { feed, outbox, .. }| {
            if outbox.is_empty() {
                *outbox = PieceSplitter::of(&feed.take_batch());
            }
            outbox.take_piece()
        })
    }

    /// Renews a lease and calls `use_lease` on it. Returns `None` if there is no such lease.
    fn renew<T>(&self, id: u64, use_lease: impl FnOnce(&mut Lease) -> T) -> Option<T> {
        self.0.lock().get_mut(&id).map(|lease| {
            lease.renewed_at = Instant::now();
            use_lease(lease)
        })
    }

    /// Opens a feed unless the limit is reached, and spawns a task that removes it when its lease expires.
    fn open(&self, admin: &Arc<Admin>, id: u64, query: Query, shards: Vec<ShardId>) {
        let mut leases = self.0.lock();
        if leases.len() >= LEASES_MAX {
            return;
        }
        let feed = Feed::open(admin, query, shards);
        leases.insert(
            id,
            Lease { feed, outbox: PieceSplitter::default(), renewed_at: Instant::now() },
        );
        let leases = Arc::downgrade(&self.0);
        task::spawn(async move {
            let time_left =
                || LEASE_TIME.checked_sub(leases.upgrade()?.lock().get(&id)?.renewed_at.elapsed());
            while let Some(time_left) = time_left() {
                task::sleep(time_left).await;
            }
            leases.upgrade().inspect(|leases| drop(leases.lock().remove(&id)));
        });
    }
}
