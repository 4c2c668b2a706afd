//! Queues the key changes in this node's replicas for watches (`server::watch`). A watch has one queue at each node
//! that it gets events from.
//!
//! Replicas fill the queues while they hold their shard's lock, and so must not wait for a reader. Instead a full queue
//! drops changes and reports `Event::Lost`.
//!
//! A *mirror* is a watch that follows current values rather than single changes. Its queue lists only the changed keys,
//! each once, so a busy key cannot fill it. The mirror takes a key from the queue and reads its whole value.
//!
//! That read keeps the shard locked, and a large collection that changes often would be read again and again. So after
//! reading a large key, the mirror *pauses*: a read of 10 ms causes a pause of 640 ms. During the pause it still reads
//! small keys, but *defers* large ones until the pause ends. If three other mirrors are paused too, the pause is four
//! times as long, so all mirrors of a node together take no more time than one.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_std::channel::{self, Receiver, Sender};
use parking_lot::RwLock;
use serde_bytes::ByteBuf;

use super::wall;
use crate::lock::Mutex;
use crate::protocol::command::change::Changes;
use crate::protocol::model::cell::Key;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::time::WallTime;
use crate::protocol::shard::Shard;
use crate::protocol::store::Reader;
use crate::server::rpc::watch::{Detail, Event, KeyChange, PIECE_BYTES, Query};

/// The memory limit of one queue: about 100,000 small changes.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// The memory limit of all queues together. If there are many, it is divided equally among them.
const ALL_QUEUES_BYTES_MAX: usize = 128 << 20;

/// The most events in the queue of a watch that wants no values (`Detail::Keys`). The public `Change::Lagged` documents
/// this number.
const KEY_EVENTS_MAX: usize = 1_024;

/// Longer values are left out of a change, because they are copied under the shard's lock.
const VALUE_BYTES_MAX: usize = 4096;

/// The memory overhead of a key in a mirror's queue.
const KEY_OVERHEAD_BYTES: usize = 4 * size_of::<Key>();

/// A pause lasts this many times as long as the read that caused it, so re-reads of large keys take at most 1 /
/// `PAUSE_FACTOR` of a shard's time. The factor is high because encoding, sending and printing a value cost several
/// times more than reading it.
const PAUSE_FACTOR: u32 = 64;

/// Large keys are deferred only while more than this much of a pause remains. So an occasional read of a moderately
/// large key defers nothing, and the next change need not wait for a timer or the next poll.
const PAUSE_IGNORED: Duration = Duration::from_millis(100);

/// The queues of a node. Their locks are taken after a shard's, never before.
#[derive(Default)]
pub(crate) struct ChangeQueues(RwLock<Vec<Arc<ChangeQueue>>>);

/// The unread changes of one watch in some shards.
pub(crate) struct ChangeQueue {
    pub(crate) query: Query,
    pub(crate) shards: Vec<ShardId>,
    unread: Mutex<Unread>,
    /// A channel of capacity 1 that wakes the reader.
    wakeups: (Sender<()>, Receiver<()>),
}

/// The contents of a queue. A mirror uses `keys`, `deferred` and `queued`, and any other watch uses `events`.
#[derive(Default)]
struct Unread {
    events: VecDeque<Event>,
    /// A mirror's changed keys, oldest first.
    keys: VecDeque<Key>,
    /// The large keys that wait for the pause to end.
    deferred: VecDeque<Key>,
    /// The union of `keys` and `deferred`.
    queued: HashSet<Key>,
    paused_until: Option<Instant>,
    /// The estimated memory of the queued events and keys.
    bytes: usize,
    /// Whether changes after the queued ones were dropped.
    has_dropped_changes: bool,
    /// The shard's wall clock when it last queued keys. A key may be queued because it had expired by then (see
    /// `take_key`).
    expired_until: WallTime,
}

impl ChangeQueues {
    pub(crate) fn add(&self, query: Query, shards: Vec<ShardId>) -> Arc<ChangeQueue> {
        let queue = Arc::new(ChangeQueue {
            query,
            shards,
            unread: Mutex::default(),
            wakeups: channel::bounded(1),
        });
        self.0.write().push(Arc::clone(&queue));
        queue
    }

    pub(crate) fn remove(&self, queue: &Arc<ChangeQueue>) {
        self.0.write().retain(|it| !Arc::ptr_eq(it, queue));
    }

    pub(crate) fn has_watches(&self) -> bool {
        self.any(|_| true)
    }

    /// Whether the query of any watch satisfies `predicate`.
    pub(crate) fn any(&self, predicate: impl Fn(&Query) -> bool) -> bool {
        self.0.read().iter().any(|queue| predicate(&queue.query))
    }

    /// Queues a shard's latest changes for each watch that wants them. A mirror also gets the keys that cells were
    /// merged into without a change event (`touched`).
    #[inline]
    pub(crate) fn record(&self, shard: &Shard, changes: &Changes, touched: &[Key]) {
        if changes.is_empty() && touched.is_empty() {
            return;
        }
        let queues = self.0.read();
        let bytes_max = QUEUE_BYTES_MAX.min(ALL_QUEUES_BYTES_MAX / queues.len().max(1));
        for queue in queues.iter().filter(|it| it.shards.contains(&shard.config().shard)) {
            let (query, mut unread) = (&queue.query, queue.unread.lock());
            let bytes_before = unread.bytes;
            if query.is_mirror() {
                let keys = touched.iter().chain(changes.iter().map(|(key, _)| key));
                unread.add_keys(
                    keys.filter(|key| query.matching_name(key).is_some()),
                    shard.expired_until(),
                    bytes_max,
                );
            } else {
                unread.add_changes(query, shard.store().reader(), changes, bytes_max);
            }
            if unread.bytes > bytes_before || unread.has_dropped_changes {
                queue.wake();
            }
        }
    }

    /// Extends a mirror's pause, after it has taken `read_time` to read a large key.
    pub(crate) fn pause(&self, queue: &ChangeQueue, read_time: Duration, now: Instant) {
        let is_paused =
            |unread: &Unread| unread.paused_until > Some(now) || !unread.deferred.is_empty();
        let other_paused_mirrors = (self.0.read().iter())
            .filter(|other| !std::ptr::eq(&***other, queue) && is_paused(&other.unread.lock()))
            .count();
        let pause =
            read_time * PAUSE_FACTOR * u32::try_from(1 + other_paused_mirrors).unwrap_or(u32::MAX);
        let paused_until = &mut queue.unread.lock().paused_until;
        *paused_until = Some(paused_until.map_or(now, |until| until.max(now)) + pause);
    }

    /// Tells a shard's watches that they have lost changes, because the shard's replica has changed or was deleted
    /// without events.
    pub(crate) fn report_gap(&self, shard: ShardId) {
        for queue in self.0.read().iter().filter(|it| it.shards.contains(&shard)) {
            queue.unread.lock().has_dropped_changes = true;
            queue.wake();
        }
    }

    /// Wakes all readers, so that they check their replicas.
    pub(crate) fn wake(&self) {
        self.0.read().iter().for_each(|queue| queue.wake());
    }
}

impl ChangeQueue {
    /// Returns once there may be something new since the last call.
    pub(crate) async fn wait_for_wakeup(&self) {
        // The queue holds the sender, so this cannot fail.
        let _ = self.wakeups.1.recv().await;
    }

    /// Takes the oldest events, up to a few times `PIECE_BYTES`. If changes were dropped, `Event::Lost` follows the
    /// last queued event, and the queue starts afresh.
    pub(crate) fn take_events(&self) -> Vec<Event> {
        let (mut unread, mut events) = (self.unread.lock(), Vec::new());
        let bytes_to_keep = unread.bytes.saturating_sub(4 * PIECE_BYTES);
        while unread.bytes > bytes_to_keep
            && let Some(event) = unread.events.pop_front()
        {
            unread.bytes -= event.bytes();
            events.push(event);
        }
        if unread.has_dropped_changes && unread.events.is_empty() {
            *unread = Unread::default();
            events.push(Event::Lost);
        }
        events
    }

    /// Takes a mirror's oldest changed key, with the wall time at which to read it. Deferred keys come first once the
    /// pause is over.
    ///
    /// The time is at least `expired_until`, because a shard's clock can be a little ahead of the system's. Say that
    /// the shard queues a key because it expired at 1000 ms, while the system's clock shows 998 ms. A read at 998 ms
    /// would still find the key. The shard does not report an expiry twice, so the mirror would keep the key forever.
    pub(crate) fn take_key(&self, now: Instant) -> Option<(Key, WallTime)> {
        let mut unread = self.unread.lock();
        let deferred = unread.pause_left(now).is_zero().then(|| unread.deferred.pop_front());
        let key = deferred.flatten().or_else(|| unread.keys.pop_front())?;
        unread.queued.remove(&key);
        unread.bytes -= KEY_OVERHEAD_BYTES + key.len();
        Some((key, wall().max(unread.expired_until)))
    }

    /// If the mirror is paused, queues a large key again, to be read after the pause. Returns whether it is paused.
    pub(crate) fn defer(&self, key: &Key, now: Instant) -> bool {
        let mut unread = self.unread.lock();
        let is_paused = !unread.pause_left(now).is_zero();
        if is_paused && unread.queued.insert(key.clone()) {
            unread.bytes += KEY_OVERHEAD_BYTES + key.len();
            unread.deferred.push_back(key.clone());
        }
        is_paused
    }

    /// Returns the time until a deferred key can be taken, or `None` if no key is deferred.
    pub(crate) fn time_until_deferred(&self, now: Instant) -> Option<Duration> {
        let unread = self.unread.lock();
        (!unread.deferred.is_empty()).then(|| unread.pause_left(now))
    }

    fn wake(&self) {
        // If the channel is full, a wake-up is already pending.
        let _ = self.wakeups.0.try_send(());
    }
}

impl Unread {
    /// Returns how long large keys must still wait. The last `PAUSE_IGNORED` of a pause does not count.
    fn pause_left(&self, now: Instant) -> Duration {
        self.paused_until
            .map_or(Duration::ZERO, |it| it.saturating_duration_since(now + PAUSE_IGNORED))
    }

    /// Queues a mirror's changed keys, each once. `now` is the shard's wall clock.
    fn add_keys<'a>(
        &mut self,
        keys: impl Iterator<Item = &'a Key>,
        now: WallTime,
        bytes_max: usize,
    ) {
        self.expired_until = if self.queued.is_empty() { now } else { now.max(self.expired_until) };
        for key in keys {
            if self.has_dropped_changes || self.bytes > bytes_max {
                // The mirror starts over, and needs none of the keys.
                *self = Self { has_dropped_changes: true, ..Self::default() };
                return;
            }
            if self.queued.insert(key.clone()) {
                self.bytes += KEY_OVERHEAD_BYTES + key.len();
                self.keys.push_back(key.clone());
            }
        }
    }

    /// Queues an event for each change to a key that `query` selects, until the queue is full.
    fn add_changes(&mut self, query: &Query, reader: &Reader, changes: &Changes, bytes_max: usize) {
        // The store shows the state after all of these changes, so only a key's last write can be given its value. The
        // changes are therefore scanned newest first, and then queued in their original order. An `expire` event only
        // sets a TTL, and does not count as a later write.
        let (mut written_later, wants_values) = (HashSet::new(), query.detail == Detail::Changes);
        let wanted = changes.iter().rev().filter_map(|(key, change)| {
            let name = query.matching_name(key)?;
            // `$` is the class of string commands in Redis' keyspace notifications.
            let is_string_write = change.class == '$';
            let includes_value = wants_values
                && change.name != "expire"
                && written_later.insert(name)
                && is_string_write;
            Some((key, name, change.name, includes_value))
        });
        for (key, name, event_name, includes_value) in Vec::from_iter(wanted).into_iter().rev() {
            let is_full =
                self.bytes > bytes_max || !wants_values && self.events.len() >= KEY_EVENTS_MAX;
            self.has_dropped_changes |= is_full;
            if self.has_dropped_changes {
                return;
            }
            let copy_if_short = |value: Option<&[u8]>| {
                value.filter(|it| it.len() <= VALUE_BYTES_MAX).map(ByteBuf::from)
            };
            let value = includes_value.then(|| reader.string(key, wall(), copy_if_short)).flatten();
            let change =
                KeyChange { key: ByteBuf::from(name), event: event_name.to_owned(), value };
            let event = Event::Change { change, remains: reader.has_stored_value(key) };
            self.bytes += event.bytes();
            self.events.push_back(event);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs mirrors of a large and a small key that both change every 50 ms, for 200 s. Returns how often each mirror
    /// read the large key and the small one.
    fn count_reads(mirrors: usize, cost: Duration) -> Vec<[u32; 2]> {
        let (all, began) = (ChangeQueues::default(), Instant::now());
        let add = || all.add(Query::new(b"", Detail::Mirror), Vec::new());
        // A mirror that reads nothing must not lengthen the others' pauses.
        let (_idle, mut queues) = (add(), Vec::from_iter((0..mirrors).map(|_| (add(), [0; 2]))));
        let keys = [&b"large"[..], b"small"].map(Key::from);
        for now in (0..4_000).map(|step| began + step * Duration::from_millis(50)) {
            for (queue, [large, small]) in &mut queues {
                queue.unread.lock().add_keys(keys.iter(), WallTime(0), QUEUE_BYTES_MAX);
                while let Some((key, _)) = queue.take_key(now) {
                    if key == keys[1] {
                        *small += 1;
                    } else if !queue.defer(&key, now) {
                        *large += 1;
                        all.pause(queue, cost, now);
                    }
                }
            }
        }
        queues.into_iter().map(|(_, reads)| reads).collect()
    }

    #[test]
    fn mirrors_share_the_time_for_large_keys_evenly_and_small_keys_pass() {
        let cost = Duration::from_millis(10);
        for mirrors in [1, 8] {
            let fair = (Duration::from_secs(200) / PAUSE_FACTOR / mirrors).div_duration_f64(cost);
            for [large, small] in count_reads(mirrors as usize, cost) {
                assert!((f64::from(large) - fair).abs() < 3.0, "{large} reads, not {fair}");
                assert_eq!(small, 4_000);
            }
        }
        // If reading the large key is cheap, the pause never exceeds `PAUSE_IGNORED`, so the key is never deferred.
        assert_eq!(count_reads(1, cost / 100), [[4_000; 2]]);
    }
}
