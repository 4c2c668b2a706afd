//! Tells nodes that evict by recency which keys were read elsewhere.
//!
//! An eviction deletes a key at every replica, so a node should not evict a key that is popular at its peers. A node
//! with an LRU policy therefore *subscribes* to the reads of its shards at every peer. Peers *report* the recently read
//! keys that their stores have queued (`protocol::store::usage`). Without such a policy nothing is tracked or sent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::list::Replicas;
use crate::lock::Mutex;
use crate::msgpack;
use crate::net::{Lane, Sent};
use crate::protocol::lifecycle::budget::LEASE_MILLISECONDS;
use crate::protocol::model::cell::Key;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::wire::framing::READS_EXCHANGE;
use crate::server::host::Host;

/// How often a subscription is renewed, and how long it lasts without that.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const SUBSCRIPTION_TIME: Duration = Duration::from_secs(5);

/// The bytes of keys in one report. They are divided equally among the node's replicas, but each replica gets at least
/// `SHARD_BYTES_MIN`.
const REPORT_BYTES: usize = 64 << 10;
const SHARD_BYTES_MIN: usize = 1 << 10;

/// A node that has just restarted has its keys, but does not know which of them are popular. If its memory use exceeds
/// this percentage of its limit when it first subscribes, it delays eviction until the peers' first reports are due.
const AWAIT_REPORTS_ABOVE_PERCENT: usize = 50;

/// The messages of this exchange.
#[derive(Debug, Serialize, Deserialize)]
enum Message {
    /// Subscribes to the reads of these shards, listed in ascending order. If it is lost, the next renewal replaces it.
    Subscribe(Vec<ShardId>),
    /// Keys that were read at the sender. If it is lost, the keys that are still being read are reported again.
    Report(Vec<(ShardId, Vec<Key>)>),
}

/// The subscriptions of one node, in both directions.
#[derive(Default)]
struct Subscriptions {
    /// The shards that each peer subscribes to, and when it last renewed.
    subscribers: BTreeMap<NodeId, (Vec<ShardId>, Time)>,
    /// At which peers and for which shards this node last subscribed, and when.
    last_subscription: Option<(Vec<NodeId>, Vec<ShardId>, Time)>,
    /// The time by which the peers will have reported their popular keys. Set only if this node already had many keys
    /// when it first subscribed.
    reports_due_at: Option<Time>,
}

impl Subscriptions {
    /// Records this node's subscription to `shards` at `peers`. Returns whether it has to be sent, because it has
    /// changed or is due for renewal.
    fn renew(
        &mut self,
        now: Time,
        peers: &[NodeId],
        shards: &[ShardId],
        has_many_keys: bool,
    ) -> bool {
        match &self.last_subscription {
            Some((last_peers, last_shards, renewed_at))
                if last_peers == peers
                    && last_shards == shards
                    && now.since(*renewed_at) < RENEWAL_INTERVAL =>
            {
                return false;
            }
            None if peers.is_empty() => return false,
            None if has_many_keys => {
                // A key that is being read is reported at least once per `LEASE_MILLISECONDS`.
                self.reports_due_at = Some(now + Duration::from_millis(LEASE_MILLISECONDS.into()));
            }
            _ => {}
        }
        self.last_subscription = Some((peers.to_vec(), shards.to_vec(), now));
        true
    }
}

/// A node's part in the exchange of reads.
pub(super) struct ReadReports {
    replicas: Arc<Replicas>,
    subscriptions: Mutex<Subscriptions>,
}

impl ReadReports {
    pub(super) fn new(replicas: Arc<Replicas>) -> Self {
        Self { replicas, subscriptions: Mutex::default() }
    }

    /// Whether keys that are popular elsewhere may still look unused here, as after a restart.
    pub(super) fn awaits_reports(&self, now: Time) -> bool {
        self.subscriptions.lock().reports_due_at.is_some_and(|at| now < at)
    }

    /// Renews this node's subscription and sends its reports. Returns whether reads are tracked.
    pub(super) fn renew_and_report(&self) -> bool {
        let (host, replicas) = (&self.replicas.home.host, self.replicas.data());
        let shards: Vec<_> = replicas.iter().map(|replica| replica.id).collect();
        let mut subscriptions = self.subscriptions.lock();
        let (budget, now) = (host.memory.budget(), host.now());
        if budget.policy.is_lru() {
            let peers = host.net().peer_ids();
            let has_many_keys = budget.exceeds_percent(AWAIT_REPORTS_ABOVE_PERCENT);
            if subscriptions.renew(now, &peers, &shards, has_many_keys) {
                let message = Message::Subscribe(shards.clone());
                peers.iter().for_each(|peer| send(host, *peer, &message));
            }
        } else {
            (subscriptions.last_subscription, subscriptions.reports_due_at) = (None, None);
        }
        let subscribers = &mut subscriptions.subscribers;
        subscribers.retain(|_, (_, renewed_at)| now.since(*renewed_at) < SUBSCRIPTION_TIME);
        let bytes_per_shard = (REPORT_BYTES / shards.len().max(1)).max(SHARD_BYTES_MIN);
        let mut reads = Vec::new();
        for replica in &replicas {
            let has_subscriber = subscribers
                .values()
                .any(|(subscribed_shards, _)| subscribed_shards.binary_search(&replica.id).is_ok());
            replica.reader.track_usage((has_subscriber || budget.policy.is_lru()).then_some(now));
            // The argument limits the bytes of keys that the store queues for the next report. It is 0 for a shard
            // without subscribers, which then queues no more keys.
            let keys = replica.reader.take_reads(if has_subscriber { bytes_per_shard } else { 0 });
            reads.extend((!keys.is_empty()).then_some((replica.id, keys)));
        }
        for (peer, (subscribed_shards, _)) in subscribers.iter() {
            let report =
                reads.iter().filter(|(shard, _)| subscribed_shards.binary_search(shard).is_ok());
            let report: Vec<_> = report.cloned().collect();
            if !report.is_empty() {
                send(host, *peer, &Message::Report(report));
            }
        }
        budget.policy.is_lru() || !subscribers.is_empty()
    }

    /// Handles a peer's message without locking a shard. Returns whether it was a subscription.
    pub(super) fn receive(&self, peer: NodeId, frame: &[u8]) -> bool {
        let host = &self.replicas.home.host;
        match msgpack::decode(frame) {
            Ok(Message::Subscribe(mut shards)) => {
                shards.truncate(host.effective_layout().shards());
                self.subscriptions.lock().subscribers.insert(peer, (shards, host.now()));
                return true;
            }
            Ok(Message::Report(reads)) => {
                for (shard, keys) in reads {
                    self.replicas.get(shard).inspect(|it| it.reader.record_peer_reads(&keys));
                }
            }
            Err(error) => host.drop_frame(peer, error),
        }
        false
    }
}

fn send(host: &Host, peer: NodeId, message: &Message) {
    let frame = msgpack::encode(message);
    let (bytes, lane) = (frame.len(), Lane::Exchange { id: READS_EXCHANGE, last: false });
    if host.net().send(peer, lane, frame.into()) == Sent::Queued {
        host.sent.count("reads", bytes);
    }
}
