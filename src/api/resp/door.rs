//! The door itself: opening, closing cleanly, and what all connections share.
//!
//! Everything else is done by the door's own thread, see `porter`. It is a thread rather than a task
//! because it has a poll of its own: the executor's costs several system calls per request, for a
//! timer, for waking and for asking again, and hands every request over through a queue.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use async_std::channel::{self, Receiver};
use async_std::task;
use mio::Poll;
use mio::net::TcpListener;

use super::buffers::Buffers;
use super::clients::Clients;
use super::completions::{Completion, Completions};
use super::monitor::Monitors;
use super::notify::Notify;
use super::parse::BULK_BYTES_MAX;
use super::porter::post::Post;
use super::porter::{COMPLETIONS, Porter};
use super::pubsub::Subscriptions;
use super::rate::Rate;
use super::reply::Replies;
use super::settings::Settings;
use super::slowlog::SlowLog;
use super::stats::{Counter, Stats};
use super::thresholds::Thresholds;
use super::tls::Tls;
use super::waiting::Waiting;
use crate::protocol::message::Published;
use crate::protocol::operation::Answer;
use crate::protocol::wire::outcome::Outcome;
use crate::server::redis::RedisListener;
use crate::server::rpc::redis::{SubscriptionQuery, Tally};
use crate::server::{Answers, Listener, Node};

/// Says why a door could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The address is taken, not ours, or not allowed; the operator's to settle.
    #[error("cannot listen for Redis clients on {address}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the system said.
        #[source]
        source: io::Error,
    },
}

/// What was counted at this door since it opened or since `CONFIG RESETSTAT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Connections accepted.
    pub connections: u64,
    /// Connections turned away: too many, or protected mode.
    pub rejected: u64,
    /// Requests answered.
    pub commands: u64,
    /// Connections closed because of bytes that are no request.
    pub protocol_errors: u64,
    /// Wrong users or passwords.
    pub authentication_failures: u64,
}

#[derive(Debug, Default)]
pub(super) struct AtomicCounters {
    pub(super) connections: Counter,
    pub(super) rejected: Counter,
    pub(super) commands: Counter,
    pub(super) protocol_errors: Counter,
    pub(super) authentication_failures: Counter,
}

/// What all connections of one door share.
pub struct Shared {
    node: Node,
    settings: Settings,
    address: SocketAddr,
    clients: Clients,
    pub(super) counters: AtomicCounters,
    /// Buffers for reading.
    pub(super) inputs: Buffers,
    answers: Arc<Answers>,
    /// Who hears what is published at peers.
    pub(super) listener: Arc<Listener>,
    /// Who has subscribed to what.
    pub(super) subscriptions: Arc<Subscriptions>,
    /// What is published of the changes of keys.
    pub(super) notify: Arc<Notify>,
    clients_max: AtomicUsize,
    /// Of commands, as `INFO` tells it.
    pub(super) rate: Rate,
    pub(super) stats: Stats,
    pub(super) waiting: Arc<Waiting>,
    pub(super) slowlog: SlowLog,
    pub(super) monitors: Monitors,
    pub(super) thresholds: Thresholds,
    /// If set, every connection uses TLS.
    pub(super) tls: Option<Tls>,
    pub(super) completions: Arc<Completions>,
}

impl RedisListener for Shared {
    fn bound_address(&self) -> SocketAddr {
        self.address
    }

    fn tally(&self, query: &SubscriptionQuery, tally: &mut Tally) {
        self.subscriptions.tally(query, tally);
    }
}

impl Shared {
    /// Keeps the place of a reply that a task computes, so that the event loop does not wait for it.
    pub(super) fn reply_later(
        &self,
        replies: &mut Replies,
        answer: impl Future<Output = Answer> + Send + 'static,
    ) {
        let (token, completions) = (self.answers.token(), Arc::clone(&self.completions));
        replies.reserve(token, |outcome, replies| outcome.write(replies));
        task::spawn(async move {
            completions.push(Completion::Answer(token, Outcome::answered(answer.await)));
        });
    }

    /// The node behind the door.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// What the operator has decided.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Where the door listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// How many clients may be connected at a time.
    pub fn clients_max(&self) -> usize {
        self.clients_max.load(Ordering::Relaxed)
    }

    /// Lets so many clients be connected; who is connected stays.
    pub(super) fn limit_clients(&self, count: usize) {
        self.clients_max.store(count, Ordering::Relaxed);
    }

    /// Who is connected.
    pub fn clients(&self) -> &Clients {
        &self.clients
    }

    /// Tokens for requests that the shard answers later; the answers find their connection.
    pub fn answers(&self) -> &Answers {
        &self.answers
    }

    /// What was counted.
    pub fn counters(&self) -> Counters {
        let counters = &self.counters;
        Counters {
            connections: counters.connections.get(),
            rejected: counters.rejected.get(),
            commands: counters.commands.get(),
            protocol_errors: counters.protocol_errors.get(),
            authentication_failures: counters.authentication_failures.get(),
        }
    }

    pub(super) fn reset_counters(&self) {
        self.stats.reset();
        let counters = &self.counters;
        counters.connections.reset();
        counters.rejected.reset();
        counters.commands.reset();
        counters.protocol_errors.reset();
        counters.authentication_failures.reset();
    }
}

/// An open door. Dropping it closes it at once; [`Door::close`] closes it cleanly.
pub struct Door {
    shared: Arc<Shared>,
    /// Closes when the door's thread has ended, however it did.
    ended: Receiver<()>,
}

impl Door {
    /// Listens on `address` and serves everybody who connects.
    ///
    /// # Errors
    /// [`OpenError::Listen`] when the system does not let it listen there; nothing was started.
    pub fn open(node: Node, address: SocketAddr, settings: Settings) -> Result<Self, OpenError> {
        Self::open_with_tls(node, address, settings, None)
    }

    /// As [`Door::open`]. With `tls`, clients must use TLS.
    pub(crate) fn open_with_tls(
        node: Node,
        address: SocketAddr,
        settings: Settings,
        tls: Option<Tls>,
    ) -> Result<Self, OpenError> {
        let failed = |source| OpenError::Listen { address, source };
        let listener = TcpListener::bind(address).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        node.router().register_redis(address);
        let poll = Poll::new().map_err(failed)?;
        let completions = Completions::new(poll.registry(), COMPLETIONS).map_err(failed)?;
        let completions = Arc::new(completions);
        let answering = Arc::clone(&completions);
        let take = move |token, reply| answering.note(Completion::Answer(token, reply));
        let post = Arc::new(Post::new(Arc::clone(&completions)));
        let answers = node.host().pending.taker(Box::new(take), Arc::clone(&post).into());
        let (subscriptions, notify) = (Arc::<Subscriptions>::default(), Arc::<Notify>::default());
        let (hearing, noticing) = (Arc::clone(&completions), Arc::clone(&completions));
        let (subscribed, events) = (Arc::clone(&subscriptions), Arc::clone(&notify));
        // The listener wakes only for what may have a subscriber.
        let is_wanted = move |message: &Published| subscribed.may_want(&message.channel);
        let is_event_wanted = is_wanted.clone();
        let hearer = node.listen(
            move |messages| {
                if messages.iter().any(&is_wanted) {
                    hearing.offer(Completion::Published(messages));
                }
            },
            move |changes| {
                if changes
                    .iter()
                    .flat_map(|(key, change)| events.messages(key, *change))
                    .any(|it| is_event_wanted(&it))
                {
                    noticing.offer(Completion::Changed(changes));
                }
            },
        );
        let bulk_bytes_max = settings.bulk_bytes_max.min(BULK_BYTES_MAX);
        let settings = Settings { bulk_bytes_max, ..settings };
        node.redis().scripts.open();
        let shared = Arc::new(Shared {
            waiting: Waiting::new(node.clone(), Arc::clone(&completions)),
            node,
            clients_max: AtomicUsize::new(settings.clients_max),
            settings,
            address,
            clients: Clients::default(),
            counters: AtomicCounters::default(),
            inputs: Buffers::new(),
            answers,
            listener: hearer,
            subscriptions,
            notify,
            rate: Rate::new(Instant::now()),
            stats: Stats::default(),
            slowlog: SlowLog::default(),
            monitors: Monitors::default(),
            thresholds: Thresholds::default(),
            tls,
            completions,
        });
        shared.node.redis().add_listener(Arc::<Shared>::downgrade(&shared));
        let registry = poll.registry().try_clone().map_err(failed)?;
        let porter = Porter::new(Arc::clone(&shared), registry, listener).map_err(failed)?;
        let (ending, ended) = channel::bounded(1);
        thread::Builder::new()
            .name("redis-door".to_owned())
            .spawn(move || {
                let _ending = ending;
                post.hold(porter, poll);
            })
            .map_err(failed)?;
        Ok(Self { shared, ended })
    }

    /// Where it listens, the port that the system chose included.
    pub fn address(&self) -> SocketAddr {
        self.shared.address
    }

    /// What was counted.
    pub fn counters(&self) -> Counters {
        self.shared.counters()
    }

    /// How many clients are connected.
    pub fn clients(&self) -> usize {
        self.shared.clients.count()
    }

    /// Accepts nobody more, lets what was read be answered, and closes all connections.
    pub async fn close(self) {
        self.shared.completions.push(Completion::Close { at_once: false });
        let _ = self.ended.recv().await;
    }
}

impl Drop for Door {
    fn drop(&mut self) {
        self.shared.completions.push(Completion::Close { at_once: true });
    }
}
