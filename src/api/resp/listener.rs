//! The listener itself: opening, closing cleanly, and what all connections share.
//!
//! Everything else is done by the listener's own thread, see `event_loop`. It is a thread rather than a task
//! because it has a poll of its own: the executor's costs several system calls per request, for a
//! timer, for waking and for asking again, and hands every request over through a queue.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::thread;
use std::time::Instant;

use async_std::channel::{self, Receiver};
use mio::Poll;
use mio::net::TcpListener;

use super::buffers::Buffers;
use super::clients::Clients;
use super::completions::{Completion, Completions};
use super::event_loop::post::Post;
use super::event_loop::{COMPLETIONS, EventLoop};
use super::monitor::Monitors;
use super::notify::Notify;
use super::parse::BULK_BYTES_MAX;
use super::pubsub::Subscriptions;
use super::rate::Rate;
use super::settings::Settings;
use super::shared::AtomicCounters;
use super::slowlog::SlowLog;
use super::stats::Stats;
use super::thresholds::Thresholds;
use super::tls::Tls;
use super::waiting::Waiting;
use crate::protocol::message::Published;
use crate::server::Node;

pub use super::shared::Shared;

pub use super::shared::Counters;

#[deprecated(note = "renamed to `RespListener`")]
pub use RespListener as Door;

/// Says why a listener could not be opened.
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

/// An open listener. Dropping it closes it at once; [`RespListener::close`] closes it cleanly.
pub struct RespListener {
    shared: Arc<Shared>,
    /// Closes when the listener's thread has ended, however it did.
    ended: Receiver<()>,
}

impl RespListener {
    /// Listens on `address` and serves everybody who connects.
    ///
    /// # Errors
    /// [`OpenError::Listen`] when the system does not let it listen there; nothing was started.
    pub fn open(node: Node, address: SocketAddr, settings: Settings) -> Result<Self, OpenError> {
        Self::open_with_tls(node, address, settings, None)
    }

    /// As [`RespListener::open`]. With `tls`, clients must use TLS.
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
            watched: Arc::default(),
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
        let event_loop = EventLoop::new(Arc::clone(&shared), registry, listener).map_err(failed)?;
        let (ending, ended) = channel::bounded(1);
        thread::Builder::new()
            .name("redis-door".to_owned())
            .spawn(move || {
                let _ending = ending;
                post.hold(event_loop, poll);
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

impl Drop for RespListener {
    fn drop(&mut self) {
        self.shared.completions.push(Completion::Close { at_once: true });
    }
}
