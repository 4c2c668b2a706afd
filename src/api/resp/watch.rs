//! Serves `quorumor watch` over shard channels, so that it gets the listener's password and TLS without a new command.
//!
//! A client subscribes to [`CHANNEL`] followed by the MessagePack of a random number and its query. The number gives it
//! a channel of its own. The node publishes the watch's events on that channel, as encoded lists that are cut into
//! pieces. After each piece it waits for another `SSUBSCRIBE` to the channel, so a slow or suspended client applies
//! backpressure to its watch.

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_std::channel::{self, Receiver};
use async_std::future::timeout;
use futures_lite::stream::Boxed;
use futures_lite::{StreamExt, future};

use super::completions::Completion;
use super::pubsub::{SHARD_PREFIX, Subscriptions};
use super::shared::{Shared, WatchChannels};
use super::threads::Threads;
use crate::protocol::wire::message::Published;
use crate::server::rpc::watch::{Event, Piece, PieceSplitter, Query};
use crate::server::watch::{self, WATCHES_MAX};
use crate::{msgpack, task};

/// The prefix of the channel names.
pub(crate) const CHANNEL: &[u8] = b"__quorumor_follow__:";

/// How often the node sends an empty message to show that it is alive, and checks that the client is still subscribed.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Publishes the events of one watch on its channel.
struct Publisher {
    channel: Vec<u8>,
    events: Boxed<Vec<Event>>,
    /// Receives a message for each further `SSUBSCRIBE`, and closes when the watch should end.
    piece_requests: Receiver<()>,
    threads: Arc<Threads>,
}

/// Starts or advances a watch if `name` is a watch channel. Ignores other shard channels.
pub(super) fn serve(shared: &Shared, name: &[u8]) -> Result<(), String> {
    let Some(encoded) = name.strip_prefix(CHANNEL) else { return Ok(()) };
    let Ok((_, query)) = msgpack::decode::<(u64, Query)>(encoded) else {
        return Err("ERR this channel is reserved for `quorumor watch`".to_owned());
    };
    let (channel, mut running_watches) =
        ([SHARD_PREFIX, name].concat(), shared.watch_channels.lock());
    if let Some(piece_requests) = running_watches.get(&channel) {
        // At most one request is pending; further ones are dropped.
        let _ = piece_requests.try_send(());
        return Ok(());
    }
    // End the watches whose clients have left, so that they do not count against the limit.
    running_watches.retain(|channel, _| shared.subscriptions.may_have_subscribers(channel));
    if running_watches.len() >= WATCHES_MAX {
        return Err(format!(
            "ERR this node already serves {WATCHES_MAX} watches: end one, or use another node"
        ));
    }
    let (sender, piece_requests) = channel::bounded(1);
    running_watches.insert(channel.clone(), sender);
    let (watch_channels, subscriptions) =
        (Arc::clone(&shared.watch_channels), Arc::downgrade(&shared.subscriptions));
    let unsubscribed = until_unsubscribed(watch_channels, subscriptions, channel.clone());
    let (admin, threads) = (Arc::clone(shared.node().admin()), Arc::clone(&shared.threads));
    task::spawn(future::or(unsubscribed, async move {
        Publisher { channel, events: watch::start(&admin, query), piece_requests, threads }
            .run()
            .await;
    }));
    Ok(())
}

/// Completes once the channel has no subscriber, and removes it from `watch_channels`.
async fn until_unsubscribed(
    watch_channels: WatchChannels,
    subscriptions: Weak<Subscriptions>,
    channel: Vec<u8>,
) {
    loop {
        task::sleep(HEARTBEAT_INTERVAL).await;
        // Lock before checking, so that a new subscriber either is seen here or starts a new task.
        let mut running_watches = watch_channels.lock();
        if !subscriptions.upgrade().is_some_and(|it| it.may_have_subscribers(&channel)) {
            running_watches.remove(&channel);
            return;
        }
    }
}

impl Publisher {
    /// Publishes one piece of the encoded events, and then waits for the client to request the next.
    async fn run(mut self) {
        let mut unsent = PieceSplitter::default();
        loop {
            if unsent.is_empty() {
                unsent = PieceSplitter::of(&self.next_events().await);
            }
            self.threads.broadcast(self.to_completion(&unsent.take_piece()));
            if self.piece_requests.recv().await.is_err() {
                return;
            }
        }
    }

    /// Waits for the next events. Returns an empty list when a heartbeat is due, another `SSUBSCRIBE` arrives, or the
    /// watch ends.
    async fn next_events(&mut self) -> Vec<Event> {
        let requested = async { self.piece_requests.recv().await.ok().and(None) };
        let events = timeout(HEARTBEAT_INTERVAL, future::or(self.events.next(), requested)).await;
        events.ok().flatten().unwrap_or_default()
    }

    /// Encodes `piece` as a message on the watch's channel. The result builds the completion for each event loop.
    fn to_completion(&self, piece: &Piece) -> impl Fn() -> Completion {
        let message = msgpack::encode(piece).into();
        let messages: Arc<[_]> =
            [Published { channel: self.channel.clone().into(), message }].into();
        move || Completion::Published(Arc::clone(&messages))
    }
}
