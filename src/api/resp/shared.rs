//! The state that the connections of a Redis listener share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_std::channel::Sender;

use super::buffers::Buffers;
use super::clients::Clients;
use super::completions::Completion;
use super::monitor::Monitors;
use super::notify::NotifyFlags;
use super::outbox::Outbox;
use super::pubsub::Subscriptions;
use super::rate::Rate;
use super::reply::Replies;
use super::settings::Settings;
use super::slowlog::SlowLog;
use super::threads::{Thread, Threads};
use super::thresholds::Thresholds;
use super::tls::Tls;
use super::waiting::BlockedClients;
use crate::lock::Mutex;
use crate::protocol::command::operation::Answer;
use crate::protocol::wire::outcome::Outcome;
use crate::server::host::pending::Answers;
use crate::server::redis::RedisListener;
use crate::server::rpc::probe;
use crate::server::rpc::redis::{SubscriptionQuery, Tally};
use crate::server::{Listener, Node};
use crate::task;

/// The running `quorumor watch` tasks, by channel name. Each `SSUBSCRIBE` to a channel is passed to its task, as a
/// request for more events. Removing an entry ends the task.
pub(super) type WatchChannels = Arc<Mutex<BTreeMap<Vec<u8>, Sender<()>>>>;

/// One event loop's handle to the listener's shared state, together with the loop's own queue and buffers.
pub struct Shared {
    /// This event loop. `loop_index` is its index in `threads`.
    pub(super) thread: Arc<Thread>,
    pub(super) loop_index: usize,
    /// This loop's own pool.
    pub(super) read_buffers: Buffers,
    /// Issues the tokens of requests whose outcomes arrive later, and delivers those outcomes to this loop.
    pub(super) answers: Arc<Answers>,

    // The remaining fields are the same for all event loops of the listener.
    pub(super) threads: Arc<Threads>,
    pub(super) node: Node,
    pub(super) settings: Settings,
    pub(super) address: SocketAddr,
    pub(super) clients: Arc<Clients>,
    /// This listener's registration with the node. While it exists, the node passes on its key changes and the pub/sub
    /// messages that are published elsewhere.
    pub(super) node_events: Arc<Listener>,
    pub(super) subscriptions: Arc<Subscriptions>,
    /// The messages that this listener's clients have published, in sending order.
    pub(super) outbox: Arc<Outbox>,
    /// The settings of keyspace notifications.
    pub(super) notify_flags: Arc<NotifyFlags>,
    pub(super) watch_channels: WatchChannels,
    pub(super) clients_max: Arc<AtomicUsize>,
    /// The memory of all connections' `ReadAhead`.
    pub(super) read_ahead_bytes: Arc<AtomicUsize>,
    /// For `INFO`.
    pub(super) command_rate: Arc<Rate>,
    /// The clients that are blocked in `BLPOP` and similar commands.
    pub(super) blocked_clients: Arc<BlockedClients>,
    pub(super) slowlog: Arc<SlowLog>,
    pub(super) monitors: Arc<Monitors>,
    /// Redis' encoding settings, such as `hash-max-listpack-entries`. Clients can set and read them, but they have no
    /// effect.
    pub(super) encoding_thresholds: Arc<Thresholds>,
    /// If set, every connection uses TLS.
    pub(super) tls: Option<Tls>,
}

impl RedisListener for Shared {
    fn bound_address(&self) -> SocketAddr {
        self.address
    }

    fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    fn tally(&self, query: &SubscriptionQuery, tally: &mut Tally) {
        self.subscriptions.tally(query, tally);
    }

    fn add_clients(&self, clients: &mut probe::Clients) {
        clients.connections += self.clients.count();
        clients.oldest = clients.oldest.or(self.clients.oldest_address());
        // Read this last, so that a connection that has just closed shows in its requests.
        clients.activity += self.counters().commands;
    }
}

impl Shared {
    /// Reserves the position of a reply and computes it in a spawned task, so that the event loop does not wait.
    pub(super) fn reply_later(
        &self,
        replies: &mut Replies,
        answer: impl Future<Output = Answer> + Send + 'static,
    ) {
        let (token, completions) = (self.answers.token(), Arc::clone(&self.thread.completions));
        replies.defer(token, |outcome, replies| outcome.write(replies));
        task::spawn(async move {
            completions.push(Completion::Outcome(token, Outcome::answered(answer.await)));
        });
    }

    /// Sends the outbox's messages to subscribers and peers, and returns once all messages so far have been sent. The
    /// caller must not hold a shard's lock.
    pub(super) fn send_published(&self) {
        self.outbox.send_with(|messages| {
            if messages.iter().any(|it| self.subscriptions.may_have_subscribers(&it.channel)) {
                self.threads.broadcast(|| Completion::Published(Arc::clone(&messages)));
            }
            if !messages.is_empty() {
                // Exclude this listener, whose subscribers have just been served.
                self.node().requests().publish(&messages, Some(&self.node_events));
            }
        });
    }

    /// The node behind the listener.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the start-up settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the address that the listener is bound to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the limit on connected clients, capped by the limit on open files.
    pub(crate) fn clients_max(&self) -> usize {
        self.clients_max.load(Ordering::Relaxed).min(crate::system::client_files())
    }

    /// Returns the limit on `read_ahead_bytes`.
    pub(super) fn read_ahead_bytes_max(&self) -> usize {
        super::read_ahead::bytes_max(self.node.host().memory.limit())
    }

    /// Sets the limit on connected clients. Existing connections stay open.
    pub(super) fn set_clients_max(&self, count: usize) {
        self.clients_max.store(count, Ordering::Relaxed);
    }

    /// Returns the registry of connected clients.
    pub fn clients(&self) -> &Clients {
        &self.clients
    }

    /// Returns the source of tokens for deferred requests. Their outcomes are delivered to this event loop.
    pub(crate) fn answers(&self) -> &Answers {
        &self.answers
    }

    /// Returns the counters, summed over all event loops.
    pub fn counters(&self) -> Counters {
        Counters {
            connections: self.threads.sum(|it| &it.counters.connections),
            rejected: self.threads.sum(|it| &it.counters.rejected),
            commands: self.threads.sum(|it| &it.counters.commands),
            protocol_errors: self.threads.sum(|it| &it.counters.protocol_errors),
            authentication_failures: self.threads.sum(|it| &it.counters.authentication_failures),
        }
    }

    pub(super) fn reset_counters(&self) {
        self.threads.all().iter().for_each(|it| it.stats.reset());
    }
}

/// Whether the node is in a partitioned cluster, and so presents itself to clients as part of a Redis Cluster.
pub(super) fn is_partitioned_node(shared: &Shared) -> bool {
    shared.node().layout().is_some()
}

/// A listener's statistics since it opened or since `CONFIG RESETSTAT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Connections accepted.
    pub connections: u64,
    /// Connections rejected by the client limit or by protected mode.
    pub rejected: u64,
    /// Requests answered.
    pub commands: u64,
    /// Connections closed because of malformed input.
    pub protocol_errors: u64,
    /// Attempts to authenticate with a wrong user or password.
    pub authentication_failures: u64,
}
