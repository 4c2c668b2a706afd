//! Serves `quorumor watch` on a shard channel, so that it has the listener's password, TLS and output limits.
//!
//! While the channel [`CHANNEL`] + prefix has a subscriber, a task publishes each `Update` on it, at this listener only.
//! A message is the MessagePack of a serial number and the update, so that a client notices one that was dropped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::completions::Completion;
use super::pubsub::SHARD_PREFIX;
use super::shared::Shared;
use crate::lock::Mutex;
use crate::protocol::message::Published;
use crate::server::redis::watch::Watch;
use crate::{msgpack, task};

/// The start of the channels' names.
pub(crate) const CHANNEL: &[u8] = b"__quorumor_watch__:";

/// The most prefixes that are watched at a listener. A peer serves 64 requests at once.
const WATCHES_MAX: usize = 16;

/// The pause after a poll that found nothing, and after one that found changes.
const IDLE_PAUSE: Duration = Duration::from_millis(25);
const BUSY_PAUSE: Duration = Duration::from_millis(2);

/// How often an empty update tells clients that the watch is running.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

/// The prefixes that have a task.
pub(super) type Watched = Arc<Mutex<BTreeSet<Vec<u8>>>>;

/// Starts publishing on a shard channel that just got a subscriber, if it is that of a watch.
pub(super) fn serve(shared: &Shared, name: &[u8]) -> Result<(), String> {
    let Some(prefix) = name.strip_prefix(CHANNEL).map(<[u8]>::to_vec) else { return Ok(()) };
    let mut running = shared.watched.lock();
    if running.contains(&prefix) {
        return Ok(());
    } else if running.len() >= WATCHES_MAX {
        return Err(format!(
            "ERR this node already watches {WATCHES_MAX} prefixes: end a watch, or use another node"
        ));
    }
    running.insert(prefix.clone());
    let (admin, channel) = (Arc::clone(shared.node().admin()), [SHARD_PREFIX, name].concat());
    let (watched, completions) = (Arc::clone(&shared.watched), Arc::clone(&shared.completions));
    let subscriptions = Arc::downgrade(&shared.subscriptions);
    task::spawn(async move {
        let has_ended = || {
            // Locked first, so that a new subscriber either is seen here or starts a new task.
            let mut running = watched.lock();
            let is_wanted = subscriptions.upgrade().is_some_and(|it| it.may_want(&channel));
            !is_wanted && running.remove(&prefix)
        };
        let (mut watch, mut number, mut due) = (Watch::default(), 0_u64, Instant::now());
        while !has_ended() {
            let update = watch.poll(&admin, &prefix).await;
            let is_idle = update.changes.is_empty();
            if !is_idle || update.has_gap || due <= Instant::now() {
                let message = msgpack::encode(&(number, update)).into();
                let published = Published { channel: channel.clone().into(), message };
                completions.offer(Completion::Published(vec![published]));
                (number, due) = (number + 1, Instant::now() + HEARTBEAT_INTERVAL);
            }
            task::sleep(if is_idle { IDLE_PAUSE } else { BUSY_PAUSE }).await;
        }
    });
    Ok(())
}
