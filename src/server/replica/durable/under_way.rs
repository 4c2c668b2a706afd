//! Keeps writers at several nodes from overfilling small disks together.
//!
//! A node judges a write by the data that it has, and cannot refuse its peers' writes. So each node limits what its
//! clients have *under way*, which the other replicas do not count yet, to its share of the space that the budget
//! leaves. Further writes that add data wait. Two things are under way:
//! - A request that has no outcome yet, in the log or at another node. `host::pending` counts those.
//! - What clients' writes have added to a replica in eventual mode, until the peers confirm those writes.
//!
//! None of this runs while the disk is ample.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::time::{Duration, Instant};

use crate::protocol::model::stamp::Dot;
use crate::server::replica::Replica;
use crate::task;

/// How long peers get to confirm writes: below the 5 s after which common clients give up. A peer that never confirms
/// slows the growth to one share in this time.
const CONFIRMATION_TIME: Duration = Duration::from_secs(4);

/// One replica's growth that its peers have not confirmed.
#[derive(Default)]
pub(crate) struct Unconfirmed {
    bytes: AtomicI64,
    is_confirming: AtomicBool,
}

impl Replica {
    /// Whether this node's clients have as much under way as they may.
    #[inline]
    pub(super) fn is_share_used(&self) -> bool {
        self.durable.as_deref().is_some_and(|durable| {
            let (writers, requests) =
                (durable.writer_count.load(Relaxed), self.host.pending.bytes());
            let unconfirmed = durable.unconfirmed_bytes.load(Relaxed);
            durable.journal.space().budget().is_share_used(writers, requests, unconfirmed)
        })
    }

    /// Counts what clients' writes have added, and starts to ask the peers for them. The shard must be locked.
    pub(super) fn count_unconfirmed(&self, bytes: i64) {
        let Some((replica, durable)) = self.this.upgrade().zip(self.durable.as_deref()) else {
            return;
        };
        durable.unconfirmed_bytes.fetch_add(bytes, Relaxed);
        self.unconfirmed.bytes.fetch_add(bytes, Relaxed);
        if !self.unconfirmed.is_confirming.swap(true, Relaxed) {
            task::spawn(async move { while replica.confirm_writes().await {} });
        }
    }

    /// Waits until the peers have this replica's present writes, and stops counting those. Returns false if there are
    /// none.
    async fn confirm_writes(&self) -> bool {
        let (bytes, last_write, peer_count) = {
            let mut guard = self.lock();
            let bytes = self.unconfirmed.bytes.swap(0, Relaxed);
            if bytes == 0 {
                self.unconfirmed.is_confirming.store(false, Relaxed);
                return false;
            }
            guard.change(|shard, now, output| shard.push_round_now(now, output));
            let (shard, origin) = (guard.shard(), guard.shard().config().origin);
            let own = shard.vector().iter().find(|(writer, _)| *writer == origin);
            let seq = own.map_or(0, |(_, seqs)| seqs.dense());
            (bytes, Dot { origin, seq }, shard.peers().count())
        };
        if peer_count > 0 && last_write.seq > 0 {
            let deadline = Instant::now() + CONFIRMATION_TIME;
            self.wait_for_copies(last_write, peer_count, Some(deadline)).await;
        }
        if let Some(durable) = &self.durable {
            durable.unconfirmed_bytes.fetch_sub(bytes, Relaxed);
        }
        true
    }
}
