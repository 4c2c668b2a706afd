//! A bounded stream of the changes to a node's copy.
//!
//! The node reports changes under its shard lock, so it never waits for the reader. When the queue is
//! full it appends one [`Change::Lagged`] and drops changes until there is room.
//!
//! A partitioned node does not see the shards of other nodes. It says so with regular [`Change::Lagged`] items,
//! so a reader that mirrors data stays correct.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_std::channel::{self, Receiver, Sender};
use futures_lite::{Stream, StreamExt};

use crate::lock::Mutex;
use crate::protocol::cell::RESERVED_PREFIX;
use crate::protocol::change::{self, Changes};
use crate::protocol::cluster::layout::hash_tag;
use crate::server::Node;
use crate::task;

/// How many changes wait for a slow reader.
const QUEUED_MAX: usize = 1_024;

/// How often a watch checks for a resync, a closed node and a dropped reader.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How often a watch reports that it cannot see all shards.
const PARTIAL_INTERVAL: Duration = Duration::from_secs(1);

/// An item of a [`Watch`]. It names the key; read the key to get its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// The key was created, or its value or TTL changed.
    Updated(Vec<u8>),
    /// The key was deleted, or lost its last element.
    Deleted(Vec<u8>),
    /// The key's TTL ran out.
    Expired(Vec<u8>),
    /// Changes were missed, because 1,024 were waiting or the node resynced, or may have been missed
    /// because they were in a shard that the node does not hold. Read the keys again. The stream continues.
    Lagged,
}

/// A [`Stream`] of the changes that reach one node. Returned by [`Db::watch`](super::Db::watch).
///
/// It covers writes from every member, in the order in which this node applies them. A node that
/// catches up may see only the last of several writes to a key. The stream ends when the node closes.
#[derive(Debug)]
pub struct Watch(Pin<Box<Receiver<Change>>>);

impl Watch {
    pub(super) fn start(node: Node, prefix: Vec<u8>) -> Self {
        let (sender, receiver) = channel::bounded(QUEUED_MAX + 1);
        let queue = Arc::new(Mutex::new(Queue { sender, ends_lagged: false }));
        let feed = Arc::clone(&queue);
        let (source, wanted) = (node.clone(), prefix.clone());
        let listener =
            node.listen(drop, move |changes| feed.lock().extend(&wanted, &source, changes));
        let mut partial_since = is_partial(&node, &prefix).then(Instant::now);
        let (mut resyncs, mut was_resyncing) = resyncs(&node);
        // Never turned off again: that could race with another watch that starts.
        node.hear_changes(&listener, true);
        task::spawn(async move {
            while !node.is_closed() && !queue.lock().sender.is_closed() {
                task::sleep(CHECK_INTERVAL).await;
                // A resync replaces the data without reporting changes.
                let (count, is_resyncing) = self::resyncs(&node);
                if !is_resyncing && (was_resyncing || count != resyncs) {
                    queue.lock().lag();
                }
                (resyncs, was_resyncing) = (count, is_resyncing);
                if partial_since.take_if(|since| since.elapsed() >= PARTIAL_INTERVAL).is_some() {
                    queue.lock().lag();
                }
                partial_since = partial_since.or(is_partial(&node, &prefix).then(Instant::now));
            }
            drop(listener);
        });
        Self(Box::pin(receiver))
    }

    /// Waits for the next change. Returns `None` once the node has closed. Dropping the future loses
    /// no change.
    pub async fn recv(&mut self) -> Option<Change> {
        self.0.next().await
    }
}

impl Stream for Watch {
    type Item = Change;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Change>> {
        self.0.as_mut().poll_next(context)
    }
}

/// The sending end. Its channel has one spare slot, for [`Change::Lagged`].
struct Queue {
    sender: Sender<Change>,
    /// Whether the last item sent is [`Change::Lagged`].
    ends_lagged: bool,
}

impl Queue {
    fn extend(&mut self, prefix: &[u8], node: &Node, changes: Changes) {
        let wanted = changes
            .iter()
            .filter(|(key, _)| key.starts_with(prefix) && !key.starts_with(RESERVED_PREFIX));
        for (key, change) in wanted {
            if self.sender.len() >= QUEUED_MAX {
                return self.lag();
            }
            self.send(match *change {
                // A delete leaves concurrent writes with higher stamps.
                change::Change::DELETED
                    if !node.replicas().of_key(key).is_some_and(|it| it.reader.remains(key)) =>
                {
                    Change::Deleted(key.to_vec())
                }
                change::Change::EXPIRED => Change::Expired(key.to_vec()),
                _ => Change::Updated(key.to_vec()),
            });
        }
    }

    fn lag(&mut self) {
        if !self.ends_lagged || self.sender.is_empty() {
            self.send(Change::Lagged);
        }
    }

    fn send(&mut self, change: Change) {
        self.ends_lagged = change == Change::Lagged;
        // This fails only when the reader is gone.
        let _ = self.sender.try_send(change);
    }
}

/// How many resyncs the node has had, and whether one is running.
fn resyncs(node: &Node) -> (u64, bool) {
    node.replicas().data().iter().fold((0, false), |(count, is_running), replica| {
        let entered = replica.enter();
        (count + entered.shard().counters().rebuilds, is_running || entered.shard().is_filling())
    })
}

/// Whether keys with this prefix can be in a shard that the node does not serve.
fn is_partial(node: &Node, prefix: &[u8]) -> bool {
    let layout = node.host().shards();
    // A whole hash tag in the prefix decides the shard.
    let only = hash_tag(prefix).map(|_| layout.shard_of(prefix));
    let mut shards = layout.ids().filter(|shard| only.is_none_or(|only| only == *shard));
    shards.any(|shard| node.router().serving_replica(shard).is_none())
}
