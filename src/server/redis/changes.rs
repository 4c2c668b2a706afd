//! Records this node's latest changes of keys, for as long as a watch at any node keeps reading them.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use serde_bytes::ByteBuf;

use crate::lock::Mutex;
use crate::protocol::cell::RESERVED_PREFIX;
use crate::protocol::change::Changes;
use crate::server::admin::Admin;
use crate::server::host::wall;
use crate::server::replica::list::Replicas;
use crate::server::rpc::changes::{Cursor, KeyChange, PEER_TIME, Request, Response};
use crate::task;

/// The most memory for changes: about 100,000 small ones.
const RECORDED_BYTES_MAX: usize = 16 << 20;

/// A response ends with the change that exceeds this size.
const RESPONSE_BYTES: usize = 1 << 20;

/// Longer values are left out, because they are copied under the shard's lock.
const VALUE_BYTES_MAX: usize = 4096;

/// A recording ends after this time without a reader. A reader may be waiting for another peer.
const IDLE_TIME: Duration = PEER_TIME.saturating_mul(2);

/// A node's current recording, if any.
#[derive(Default)]
pub(crate) struct RecentChanges(Mutex<Weak<Mutex<Recording>>>);

/// Its lock is taken after a shard's, never before.
struct Recording {
    id: u64,
    /// The number of the oldest change.
    first: u64,
    changes: VecDeque<KeyChange>,
    bytes: usize,
    read_at: Instant,
}

impl RecentChanges {
    /// Answers a watch, and starts a recording if there is none.
    pub(crate) fn read(&self, admin: &Admin, request: Request) -> Response {
        let Request { prefix, mut shards, cursor } = request;
        shards.retain(|shard| {
            let replica = admin.requests.router.serving_replica(*shard);
            replica.is_some_and(|it| !it.enter().shard().is_filling())
        });
        let replicas = admin.replicas.data();
        let resyncs = replicas.iter().map(|it| it.enter().shard().counters().rebuilds).sum();
        let recording = self.recording(&admin.replicas);
        let mut recording = recording.lock();
        recording.read_at = Instant::now();
        let (id, first) = (recording.id, recording.first);
        let end = first + recording.changes.len() as u64;
        let mut next =
            cursor.filter(|it| it.recording == id).map_or(end, |it| it.next.clamp(first, end));
        let has_gap =
            cursor.is_some_and(|it| (it.recording, it.resyncs, it.next) != (id, resyncs, next));
        let (layout, mut changes, mut bytes) = (admin.host.shards(), Vec::new(), 0);
        for change in recording.changes.range((next - first) as usize..) {
            if bytes >= RESPONSE_BYTES {
                break;
            }
            next += 1;
            if change.key.starts_with(&prefix) && shards.contains(&layout.shard_of(&change.key)) {
                bytes += size(change);
                changes.push(change.clone());
            }
        }
        Response { shards, changes, cursor: Cursor { recording: id, resyncs, next }, has_gap }
    }

    fn recording(&self, replicas: &Arc<Replicas>) -> Arc<Mutex<Recording>> {
        let mut current = self.0.lock();
        let recording = current.upgrade().unwrap_or_else(|| Recording::start(replicas));
        *current = Arc::downgrade(&recording);
        recording
    }
}

impl Recording {
    fn start(replicas: &Arc<Replicas>) -> Arc<Mutex<Self>> {
        let (id, changes, read_at) = (fastrand::u64(..), VecDeque::new(), Instant::now());
        let recording = Arc::new(Mutex::new(Self { id, first: 0, changes, bytes: 0, read_at }));
        let handles = || (Arc::clone(&recording), Arc::downgrade(replicas));
        let (written, source) = handles();
        let record =
            move |changes| source.upgrade().iter().for_each(|it| written.lock().add(it, &changes));
        let listener = replicas.home.host.listeners.add(Box::new(drop), Box::new(record));
        listener.set_hears_changes(true);
        replicas.tell_changes(true);
        let (kept, source) = handles();
        task::spawn(async move {
            while kept.lock().read_at.elapsed() < IDLE_TIME {
                task::sleep(IDLE_TIME / 10).await;
            }
            drop((kept, listener));
            source.upgrade().inspect(|it| it.tell_changes(false));
        });
        recording
    }

    fn add(&mut self, replicas: &Replicas, changes: &Changes) {
        // The store shows the state after all of these changes, so only a key's last write has its value.
        let (mut later, now) = (HashSet::new(), wall());
        let is_current: Vec<_> = changes
            .iter()
            .rev()
            .map(|(key, it)| it.name != "expire" && later.insert(&key[..]) && it.class == '$')
            .collect();
        for ((key, change), is_current) in changes.iter().zip(is_current.into_iter().rev()) {
            if key.starts_with(RESERVED_PREFIX) {
                continue;
            }
            let value = replicas.of_key(key).filter(|_| is_current).and_then(|replica| {
                replica.reader.string(key, now, |value| {
                    value.filter(|it| it.len() <= VALUE_BYTES_MAX).map(ByteBuf::from)
                })
            });
            self.push(KeyChange { key: key.to_vec().into(), event: change.name.to_owned(), value });
        }
    }

    fn push(&mut self, change: KeyChange) {
        self.bytes += size(&change);
        self.changes.push_back(change);
        while self.bytes > RECORDED_BYTES_MAX
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= size(&oldest);
            self.first += 1;
        }
    }
}

/// The memory of a change, with an allowance for its allocations.
fn size(change: &KeyChange) -> usize {
    2 * size_of::<KeyChange>() + change.key.len() + change.value.as_ref().map_or(0, |it| it.len())
}
