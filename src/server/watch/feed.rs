//! A feed: produces the events for one watch from this node's replicas.
//!
//! The replicas put their changes into the feed's `ChangeQueue`, and the watch takes them in a `Batch` of events. For
//! an ordinary watch, that is all.
//!
//! A *mirror* is a watch that keeps a copy of the values. Its feed also lists the existing keys, while clients go on
//! writing. No change may be missed, so the feed starts to queue changes before it lists. No old value may overwrite a
//! newer one, so only keys are queued, and a value is read when its event is taken. The last event of a key therefore
//! always has the replica's present value.
//!
//! Reading a large collection keeps the shard locked, and a mirror must read it again after every change. To limit
//! that, the mirror *pauses* after such a read, for a multiple of the time that the read took, its *cost*. During the
//! pause, changed large keys wait and small ones are still delivered (`host::change_queues`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_std::future::timeout;
use serde_bytes::ByteBuf;

use crate::protocol::command::context::Context;
use crate::protocol::command::operation::{Moment, Operation};
use crate::protocol::command::task::{Step, Task};
use crate::protocol::diagnosis::{Diagnoser, Service};
use crate::protocol::model::cell::Key;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::time::WallTime;
use crate::protocol::store::Kind;
use crate::server::admin::Admin;
use crate::server::admin::backup::fitness;
use crate::server::host::change_queues::ChangeQueue;
use crate::server::host::{moment, wall};
use crate::server::requests::listing::{self, Page};
use crate::server::rpc::watch::{Batch, Event, PIECE_BYTES, Query, Status};

/// How often a feed that is delivering events or is stalled runs `check_replicas`. An idle feed does not poll, and is
/// woken when there is an outage.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// After this time, a call of `read_values` scans no further pages. Otherwise it could occupy its thread for long if
/// few keys have the watch's prefix.
const SCAN_TIME_MAX: Duration = Duration::from_millis(2);

/// A batch of values ends after this size.
const BATCH_BYTES: usize = 4 * PIECE_BYTES;

/// The most that a read counts as having cost, per byte of its value. A read takes longer than this only if its thread
/// was preempted, and that time should not lengthen the pause.
const COST_PER_BYTE_MAX: Duration = Duration::from_nanos(20);

/// Reports the changes in some of this node's replicas, until it is dropped.
pub(super) struct Feed {
    admin: Arc<Admin>,
    queue: Arc<ChangeQueue>,
    /// The `SCAN` cursor of each shard that is not fully listed yet.
    scan_cursors: Vec<(ShardId, u64)>,
    /// The keys from the last `SCAN` page whose values are not read yet.
    unread_keys: Vec<Vec<u8>>,
    /// The status that the last `Batch` reported.
    status: Status,
    /// When `check_replicas` last ran.
    checked_at: Instant,
}

impl Feed {
    /// Opens a feed that reports every change from now on.
    pub(super) fn open(admin: &Arc<Admin>, query: Query, shards: Vec<ShardId>) -> Self {
        let scan_cursors =
            shards.iter().filter(|_| query.is_mirror()).map(|shard| (*shard, 0)).collect();
        let queue = admin.host.change_queues.add(query, shards);
        let has_new_subscriber = true;
        admin.replicas.update_change_events(has_new_subscriber);
        let (admin, checked_at) = (Arc::clone(admin), Instant::now());
        Self {
            admin,
            queue,
            scan_cursors,
            unread_keys: Vec::new(),
            status: Status::Opening,
            checked_at,
        }
    }

    /// Waits for events or a new status.
    pub(super) async fn next(&mut self) -> Batch {
        loop {
            let (previous_status, batch) = (self.status.clone(), self.take_batch());
            match batch.status {
                _ if batch.has_update(&previous_status) => return batch,
                // If large keys are waiting for a pause to end, wake up at its end even without a new change.
                Status::Live => match self.queue.time_until_deferred(Instant::now()) {
                    Some(pause_left) => _ = timeout(pause_left, self.queue.wait_for_wakeup()).await,
                    None => self.queue.wait_for_wakeup().await,
                },
                _ => _ = timeout(CHECK_INTERVAL, self.queue.wait_for_wakeup()).await,
            }
        }
    }

    /// Takes the events that are ready, and updates the status.
    ///
    /// A mirror's first batch has no values, and only reports whether the replicas have all the data. That lets the
    /// watch wait for a good source before it tells its reader to discard the old copy.
    pub(super) fn take_batch(&mut self) -> Batch {
        let mut batch = Batch { events: self.queue.take_events(), status: self.status.clone() };
        let is_running = matches!(self.status, Status::Listing | Status::Live);
        if is_running && self.queue.query.is_mirror() {
            // If a replica is gone, this ends early. Its removal has put `Event::Lost` into the queue, so there is
            // nothing to handle here.
            self.read_values(&mut batch.events);
        }
        let is_check_due =
            !is_running || batch.has_lost_changes() || self.checked_at.elapsed() >= CHECK_INTERVAL;
        let is_listing_done = self.scan_cursors.is_empty() && self.unread_keys.is_empty();
        let healthy_status = if is_listing_done { Status::Live } else { Status::Listing };
        self.status =
            is_check_due.then(|| self.check_replicas()).flatten().unwrap_or(healthy_status);
        Batch { status: self.status.clone(), ..batch }
    }

    /// Returns `Ended` or `Stalled`, with the reason, if the replicas cannot report all changes.
    fn check_replicas(&mut self) -> Option<Status> {
        self.checked_at = Instant::now();
        let Admin { host, requests, .. } = &*self.admin;
        let replicas = self
            .queue
            .shards
            .iter()
            .map(|shard| requests.router.serving_replica(*shard).ok_or(shard));
        let replicas = match replicas.collect::<Result<Vec<_>, _>>() {
            Ok(replicas) => replicas,
            Err(shard) => return Some(Status::Ended(format!("shard {shard} is moving"))),
        };
        // `Waiting` means that a replica delays requests for a while, as in a mode switch. Changes then only come
        // later, so a running feed stalls only at the worse level, `Blocked`. But a waiting replica may have just part
        // of the data, and a mirror must not start from that, so a starting mirror stalls at `Waiting` too.
        let is_starting = self.status == Status::Opening && self.queue.query.is_mirror();
        let stall_threshold = if is_starting { Service::Waiting } else { Service::Blocked };
        let stall_reason = replicas.iter().find_map(|replica| {
            // `fitness::gap` says why a replica lacks data, if it does.
            if is_starting && let Some(reason) = fitness::gap(&self.admin, replica) {
                return Some(format!("a replica has only part of the data, because {reason}"));
            }
            let guard = replica.lock();
            let diagnosis = Diagnoser::new(guard.shard(), None, host.now()).conclude(None);
            let is_resyncing = guard.shard().is_resyncing();
            let resync = is_resyncing.then(|| "a replica is resyncing".to_owned());
            (diagnosis.service >= stall_threshold).then(|| diagnosis.to_string()).or(resync)
        });
        stall_reason.map(Status::Stalled)
    }

    /// Adds events with the values of changed keys and of listed keys. It takes one of each in turn, so that neither
    /// kind starves. Returns `None` if a replica is gone.
    fn read_values(&mut self, events: &mut Vec<Event>) -> Option<()> {
        let (began_at, mut bytes) = (Instant::now(), 0);
        while bytes < BATCH_BYTES {
            while self.unread_keys.is_empty()
                && !self.scan_cursors.is_empty()
                && began_at.elapsed() < SCAN_TIME_MAX
            {
                self.list_page()?;
            }
            let (listed_key, changed_key) =
                (self.unread_keys.pop(), self.queue.take_key(Instant::now()));
            if listed_key.is_none() && changed_key.is_none() {
                break;
            }
            let first_new_event = events.len();
            if let Some(name) = listed_key {
                let (event, _cost) = self.read_value(&name, wall())?;
                events.push(event);
            }
            if let Some((key, read_at)) = changed_key {
                self.read_changed_key(&key, read_at, events)?;
            }
            bytes += events[first_new_event..].iter().map(Event::bytes).sum::<usize>();
        }
        Some(())
    }

    /// Scans the next page of keys into `unread_keys`. Returns `None` if the replica is gone.
    fn list_page(&mut self) -> Option<()> {
        let (shard, cursor) = *self.scan_cursors.last()?;
        let (replica, pattern) =
            (self.admin.replicas.get(shard)?, listing::pattern(&self.queue.query.prefix));
        let outcome = self
            .task_for(listing::scan(cursor, &pattern))
            .read_store(replica.lock().shard().store(), moment());
        let Page { keys, next } = Page::of(outcome.answer)?;
        self.unread_keys = keys;
        self.scan_cursors.pop();
        self.scan_cursors.extend(next.map(|cursor| (shard, cursor)));
        Some(())
    }

    /// Adds an event with the value of a changed key. A large collection is put back into the queue if the mirror is
    /// paused. Otherwise reading it starts or extends a pause.
    fn read_changed_key(&self, key: &Key, wall: WallTime, events: &mut Vec<Event>) -> Option<()> {
        let name = self.queue.query.matching_name(key)?;
        let replica = self.admin.replicas.of_key(name)?;
        // A stream (`Kind::Other`) never counts as large, because only its type is read.
        let is_read_whole = |kind: Kind| kind != Kind::Other;
        let is_large = replica.reader.is_large(key)
            && replica.reader.kind(key, wall).is_some_and(is_read_whole);
        if is_large && self.queue.defer(key, Instant::now()) {
            return Some(());
        }
        let (event, cost) = self.read_value(name, wall)?;
        if is_large {
            self.admin.host.change_queues.pause(&self.queue, cost, Instant::now());
        }
        events.push(event);
        Some(())
    }

    /// Returns the event with a key's value, and the read's cost: how long it kept the shard locked, capped by
    /// `COST_PER_BYTE_MAX`.
    fn read_value(&self, name: &[u8], wall: WallTime) -> Option<(Event, Duration)> {
        let replica = self.admin.replicas.of_key(name)?;
        // Read the type and the value under one lock, so that they match.
        let guard = replica.lock();
        let (store, began_at) = (guard.shard().store(), Instant::now());
        let kind = store.reader().kind(&self.queue.query.database.stored_key(name), wall);
        // These reads use no randomness, so the seed does not matter.
        let read = |kind| {
            self.task_for(listing::read_whole(kind, name))
                .read_store(store, Moment { wall, seed: 0 })
        };
        let value = kind.map(|kind| (kind, read(kind).answer));
        let event = Event::Value(ByteBuf::from(name), value);
        let cost_max = COST_PER_BYTE_MAX * u32::try_from(event.bytes()).unwrap_or(u32::MAX);
        Some((event, began_at.elapsed().min(cost_max)))
    }

    fn task_for<'a>(&self, operation: Operation<'a>) -> Task<'a> {
        let context = Context { database: self.queue.query.database, ..Context::default() };
        Task::new(context, Step::Operation(operation))
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.admin.host.change_queues.remove(&self.queue);
        let has_new_subscriber = false;
        self.admin.replicas.update_change_events(has_new_subscriber);
    }
}

#[cfg(test)]
mod tests {
    use async_std::task::block_on;

    use super::*;
    use crate::net::NodeIdentity;
    use crate::protocol::command::operation::{Argument, Sets};
    use crate::server::rpc::watch::Detail;
    use crate::server::{Node, NodeConfig};

    #[test]
    fn a_large_key_waits_for_the_pause_while_a_small_one_passes() {
        let config = NodeConfig::new("test", NodeIdentity::fresh().unwrap());
        let node = block_on(Node::start(config)).unwrap();
        let add = |key: &str, numbers: std::ops::Range<u32>| {
            let members = Vec::from_iter(numbers.map(u32::to_le_bytes));
            let add = Sets::Add(key.into(), members.iter().map(|it| Argument(it)).collect());
            block_on(node.requests().execute(Operation::Sets(add))).into_checked_answer().unwrap();
        };
        let names = |batch: Batch| {
            Vec::from_iter(batch.events.into_iter().map(|event| match event {
                Event::Value(name, _) => String::from_utf8(name.into_vec()).unwrap(),
                other => panic!("{other:?}"),
            }))
        };
        let mut feed = Feed::open(node.admin(), Query::new(b"", Detail::Mirror), vec![ShardId(0)]);
        while block_on(feed.next()).status != Status::Live {}
        // Pauses the mirror as if a read had taken this long. The pause itself is 64 times longer.
        let pause = |feed: &Feed, milliseconds| {
            let cost = Duration::from_millis(milliseconds);
            node.admin().host.change_queues.pause(&feed.queue, cost, Instant::now());
        };

        // A set of 100 members counts as large. The feed must wake by itself when the pause ends, without another
        // write.
        pause(&feed, 10);
        add("large", 0..100);
        let batch = block_on(timeout(Duration::from_secs(20), feed.next())).unwrap();
        assert_eq!(names(batch), ["large"]);

        // During a long pause, only the small key is delivered.
        pause(&feed, 10_000);
        add("large", 100..101);
        add("small", 0..10);
        assert_eq!(names(feed.take_batch()), ["small"]);
        block_on(node.close());
    }
}
