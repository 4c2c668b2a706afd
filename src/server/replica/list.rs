//! The replicas of a node.
//!
//! Every node has a *home* replica, whose roster lists the members. In an unpartitioned cluster it is the only shard,
//! so the list of *data* replicas, which hold user keys, has that one entry. In a partitioned cluster the home replica
//! is the control shard, and the data replicas are those of the *data shards* that the placement table assigns to the
//! node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::RwLock;

use super::convergence::Sampler;
use super::durable::Durable;
use super::{Guarded, Replica};
use crate::lock::Mutex;
use crate::protocol::model::database::{DATABASES, Database};
use crate::protocol::model::id::ShardId;
use crate::protocol::model::time::WallTime;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::{Counters, Input};
use crate::server::host::{Host, wall};
use crate::server::rpc::watch::Query;
use crate::task;

/// A jump of the wall clock counts only above this size. A smaller one moves an expiry too little to matter to a watch.
const CLOCK_JUMP_MILLISECONDS: u64 = 1_000;

/// The home replica, and the replicas that hold user keys.
pub(crate) struct Replicas {
    pub(crate) home: Arc<Replica>,
    pub(crate) sampler: Sampler,
    /// This node's data replica of each shard, if it has one, by shard id.
    data: Box<[RwLock<Option<Arc<Replica>>>]>,
    /// The summed counters of deleted replicas, so that the node's counters never fall. Locked before a replica.
    deleted_counters: Mutex<Counters>,
    /// The incarnations under which deleted replicas wrote. The next replica of each shard inherits them, so that those
    /// writes are still attributed to this node.
    ended_incarnations: Mutex<BTreeMap<ShardId, Vec<u64>>>,
}

impl Replicas {
    pub(crate) fn new(
        host: Arc<Host>,
        home: Guarded,
        durable: Option<Arc<Durable>>,
        sampler: Sampler,
    ) -> Self {
        let home = Replica::new(host, home, durable, &sampler);
        let entry = |shard| RwLock::new((shard == home.id).then(|| Arc::clone(&home)));
        let data = home.host.effective_layout().ids().map(entry).collect();
        Self {
            home,
            sampler,
            data,
            deleted_counters: Mutex::default(),
            ended_incarnations: Mutex::default(),
        }
    }

    /// Returns this node's replica of a shard, which may be the control shard.
    #[inline]
    pub(crate) fn get(&self, shard: ShardId) -> Option<Arc<Replica>> {
        if shard == self.home.id {
            Some(Arc::clone(&self.home))
        } else {
            self.data.get(usize::from(shard.0))?.read().clone()
        }
    }

    pub(crate) fn of_key(&self, key: &[u8]) -> Option<Arc<Replica>> {
        self.get(self.home.host.effective_layout().shard_of(key))
    }

    /// Returns the replicas that hold user keys, by shard id.
    pub(crate) fn data(&self) -> Vec<Arc<Replica>> {
        self.data.iter().filter_map(|entry| entry.read().clone()).collect()
    }

    /// Returns the replicas of a partitioned cluster's data shards. An unpartitioned node has none.
    pub(crate) fn all_but_home(&self) -> Vec<Arc<Replica>> {
        self.data().into_iter().filter(|replica| replica.is_data_shard).collect()
    }

    /// Returns all replicas, the home replica last.
    pub(crate) fn all(&self) -> Vec<Arc<Replica>> {
        self.all_but_home().into_iter().chain([Arc::clone(&self.home)]).collect()
    }

    /// Adds the replica of a launched data shard.
    pub(crate) fn insert(&self, mut guarded: Guarded) -> Arc<Replica> {
        let ended_incarnations =
            self.ended_incarnations.lock().remove(&guarded.shard.config().shard);
        guarded.shard.inherit_incarnations(ended_incarnations.unwrap_or_default());
        let (host, durable) = (Arc::clone(&self.home.host), self.home.durable.clone());
        let replica = Replica::new(host, guarded, durable, &self.sampler);
        *self.data[usize::from(replica.id.0)].write() = Some(Arc::clone(&replica));
        apply_change_subscriptions(&replica);
        replica
    }

    /// Removes a data shard's replica, and keeps its counters and incarnations.
    pub(crate) fn remove(&self, shard: ShardId) {
        let Some(replica) = self.get(shard) else { return };
        let ended_incarnations = replica.lock().shard().incarnations();
        self.ended_incarnations.lock().insert(shard, ended_incarnations);
        let mut deleted_counters = self.deleted_counters.lock();
        *deleted_counters = add_counters(&deleted_counters, replica.lock().shard().counters());
        *self.data[usize::from(shard.0)].write() = None;
        replica.host.change_queues.report_gap(shard);
        // Freeing a large store takes a while.
        drop(task::spawn_blocking(move || drop(replica)));
    }

    /// Turns the shards' key change events on or off, depending on whether any listener or watch wants them.
    /// `has_new_subscriber` says that one has just subscribed.
    pub(crate) fn update_change_events(&self, has_new_subscriber: bool) {
        let host = &self.home.host;
        for replica in self.data() {
            apply_change_subscriptions(&replica);
            if has_new_subscriber && !host.is_closed() {
                // The new subscriber must be told when existing keys expire. Wake the shard, because an idle one would
                // not set a timer for that.
                replica.handle(Input::Wake(wall()));
            }
        }
    }

    /// Alerts watches to what no write tells them: that the node does not serve, or that the wall clock has jumped,
    /// which changes which keys have expired. `last_clocks` has the monotonic and the wall clock as of the last call,
    /// and is updated.
    pub(crate) fn alert_watches(&self, last_clocks: &mut (Instant, WallTime), is_serving: bool) {
        let queues = &self.home.host.change_queues;
        let (last_instant, last_wall) = *last_clocks;
        let (instant, now) = (Instant::now(), wall());
        *last_clocks = (instant, now);
        let expected_millis = last_wall.0 + (instant - last_instant).as_millis() as u64;
        let has_clock_jumped = expected_millis.abs_diff(now.0) > CLOCK_JUMP_MILLISECONDS;
        if has_clock_jumped && queues.has_watches() {
            for replica in self.data() {
                replica.handle(Input::Wake(wall()));
                // If the clock went back, expired keys may be visible again.
                if now.0 < expected_millis {
                    queues.report_gap(replica.id);
                }
            }
        }
        if !is_serving {
            queues.wake();
        }
    }

    /// Calls `visit` with each data shard. Returns the sum of their counters and those of deleted replicas.
    pub(crate) fn visit_and_sum_counters(&self, mut visit: impl FnMut(&Shard)) -> Counters {
        // Held to the end, so that a replica that is being deleted counts exactly once.
        let deleted_counters = self.deleted_counters.lock();
        self.data().iter().fold(*deleted_counters, |sum, replica| {
            let guard = replica.lock();
            visit(guard.shard());
            add_counters(&sum, guard.shard().counters())
        })
    }

    /// Counts the keys that this node holds, by database.
    pub(crate) fn keys_by_database(&self) -> [KeyCounts; DATABASES] {
        let (mut counts, wall) = ([KeyCounts::default(); DATABASES], wall());
        for replica in self.data() {
            let guard = replica.lock();
            let store = guard.shard().store();
            for (database, counts) in Database::all().zip(&mut counts) {
                let (keys, expiring) = store.key_counts_in(database, wall);
                counts.keys += keys;
                counts.expiring += expiring;
                counts.ttl_milliseconds += store.mean_ttl_in(database, wall) * expiring as u128;
            }
        }
        counts
    }
}

/// The keys of one database.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeyCounts {
    pub(crate) keys: usize,
    /// How many of them have a TTL, and the sum of the time that those have left.
    pub(crate) expiring: usize,
    pub(crate) ttl_milliseconds: u128,
}

/// Turns one replica's change events on or off, and likewise its tracking of changed keys for mirrors.
///
/// It checks for subscribers under the shard's lock. Otherwise a watch that ends could find none, and then turn the
/// events off just after a new watch has turned them on.
fn apply_change_subscriptions(replica: &Replica) {
    let (shard, host) = (&mut replica.lock().guarded.shard, &replica.host);
    shard.tell_changes(host.listeners.any_wants_changes() || host.change_queues.has_watches());
    shard.track_touched(host.change_queues.any(Query::is_mirror));
}

fn add_counters(one: &Counters, other: &Counters) -> Counters {
    macro_rules! sum {
        ($($field:ident),*) => { Counters { $($field: one.$field + other.$field),* } };
    }
    sum! {
        writes_local, writes_remote, writes_repeated, conflicts, rounds_opened, rounds_equal,
        deltas_filled, deltas_given_up, damage, messages_refused, messages_gated,
        tombstones_collected, keys_expired, rebuilds, quarantined, writes_log, orphans,
        writes_crowded_out
    }
}
