//! Opens and closes a Redis listener.
//!
//! The listener's threads do everything else; see `event_loop`. They are threads rather than async tasks so that each
//! can have its own poll. The async executor's poll would cost several system calls per request, and pass every request
//! through a queue.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Waker;
use std::thread;
use std::time::Instant;

use async_std::channel::{self, Receiver};
use mio::Poll;
use mio::net::TcpListener;

use super::buffers::Buffers;
use super::completions::{Completion, Completions};
use super::event_loop::shared_loop::SharedEventLoop;
use super::event_loop::{COMPLETIONS, EventLoop};
use super::notify::NotifyFlags;
use super::outbox::Outbox;
use super::parse::BULK_BYTES_MAX;
use super::pubsub::Subscriptions;
use super::rate::Rate;
use super::settings::Settings;
use super::threads::{Thread, Threads};
use super::tls::Tls;
use super::waiting::BlockedClients;
use crate::net::Cork;
use crate::protocol::wire::message::Published;
use crate::server::{Listener, Node};
use crate::system::ExtraFiles;

pub use super::shared::{Counters, Shared};

/// The file descriptors of an event loop: its poll, the clone that registers sockets, and its waker.
const FILES_PER_LOOP: usize = 3;

/// Why a listener could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The address is in use, not local or not permitted. The operator must fix this.
    #[error("cannot listen for Redis clients on {address}")]
    Listen {
        /// The requested address.
        address: SocketAddr,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
}

/// An open Redis listener. Dropping it closes it immediately; [`RespListener::close`] closes it gracefully.
pub struct RespListener {
    shared: Arc<Shared>,
    /// Closes when the listener's threads have ended.
    threads_ended: Receiver<()>,
    #[cfg(test)]
    pub(super) first_loop: Arc<SharedEventLoop>,
}

impl RespListener {
    /// Listens on `address` and serves Redis clients.
    ///
    /// # Errors
    /// [`OpenError::Listen`] when the address cannot be bound; nothing was started.
    pub fn open(node: Node, address: SocketAddr, settings: Settings) -> Result<Self, OpenError> {
        Self::open_with(node, address, settings, None, 1)
    }

    /// Like [`RespListener::open`], with `serving_count` event loops that serve clients. With `tls`, clients must use
    /// TLS.
    pub(crate) fn open_with(
        node: Node,
        address: SocketAddr,
        settings: Settings,
        tls: Option<Tls>,
        serving_count: usize,
    ) -> Result<Self, OpenError> {
        let bulk_bytes_max = settings.bulk_bytes_max.min(BULK_BYTES_MAX);
        let settings = Settings { bulk_bytes_max, ..settings };
        TcpListener::bind(address)
            .and_then(|socket| Self::start(&node, socket, &settings, tls.as_ref(), serving_count))
            .map_err(|source| OpenError::Listen { address, source })
    }

    /// Spawns the event loops: `serving_count` that serve clients and, if those are several, one that only accepts.
    fn start(
        node: &Node,
        socket: TcpListener,
        settings: &Settings,
        tls: Option<&Tls>,
        serving_count: usize,
    ) -> io::Result<Self> {
        let address = socket.local_addr()?;
        let loop_count = serving_count + usize::from(serving_count > 1);
        let polls = (0..loop_count).map(|_| Poll::new()).collect::<io::Result<Vec<_>>>()?;
        // The process's reserve of file descriptors already covers one loop.
        let files = Arc::new(ExtraFiles::take(FILES_PER_LOOP * (polls.len() - 1)));
        let queues = polls.iter().map(|poll| Completions::new(poll.registry(), COMPLETIONS));
        let threads = Arc::new(Threads::new(queues.collect::<io::Result<Vec<_>>>()?.into_iter()));

        let loops = create_loop_states(node, &threads, address, settings, tls);
        let (exit_guard, threads_ended) = channel::bounded(1);

        // If a thread fails to start, dropping `this` stops the others.
        let (first_shared, _) = &loops[0];
        let this = Self {
            shared: Arc::clone(first_shared),
            threads_ended,
            #[cfg(test)]
            first_loop: Arc::clone(&loops[0].1),
        };
        let mut socket = Some(socket);
        node.router().register_redis(address);
        node.redis().scripts.mark_listening();
        node.redis().add_listener(Arc::<Shared>::downgrade(&this.shared));
        for ((shared, shared_loop), poll) in loops.into_iter().zip(polls) {
            // Only the first loop gets the socket.
            let event_loop = EventLoop::new(shared, poll.registry().try_clone()?, socket.take())?;
            // When the last thread drops these, the extra files are released and `threads_ended` closes.
            let guards = (Arc::clone(&files), exit_guard.clone());
            thread::Builder::new().name("redis-door".to_owned()).spawn(move || {
                let _guards = guards;
                shared_loop.run(event_loop, poll);
            })?;
        }
        Ok(this)
    }

    /// Returns the bound address, including the port if the system chose it.
    pub fn address(&self) -> SocketAddr {
        self.shared.address
    }

    /// Returns the listener's statistics.
    pub fn counters(&self) -> Counters {
        self.shared.counters()
    }

    /// Returns the number of connected clients.
    pub fn clients(&self) -> usize {
        self.shared.clients.count()
    }

    /// Stops accepting, answers the requests already read, and closes all connections. It waits at most 5 s for those
    /// replies, and not at all for a client in `WAIT` or a blocking command.
    pub async fn close(self) {
        let immediately = false;
        self.shared.threads.close(immediately);
        let _ = self.threads_ended.recv().await;
    }
}

impl Drop for RespListener {
    fn drop(&mut self) {
        let immediately = true;
        self.shared.threads.close(immediately);
    }
}

/// Creates the listener's shared state. Returns each event loop's handle to it, and the [`SharedEventLoop`] to run.
fn create_loop_states(
    node: &Node,
    threads: &Arc<Threads>,
    address: SocketAddr,
    settings: &Settings,
    tls: Option<&Tls>,
) -> Vec<(Arc<Shared>, Arc<SharedEventLoop>)> {
    let (subscriptions, notify, clients, watch_channels) = Default::default();
    let outbox = Arc::<Outbox>::default();
    let (slowlog, monitors, thresholds, read_ahead_bytes) = Default::default();
    let read_buffers = Buffers::new();
    let shared_loop =
        |thread: &Arc<Thread>| Arc::new(SharedEventLoop::new(Arc::clone(&thread.completions)));
    let shared_loops = Vec::from_iter(threads.all().iter().map(shared_loop));
    let serving_loops = shared_loops.iter().rev().take(threads.serving().len());
    let wakers = serving_loops.map(|it| Arc::clone(it).into()).collect();
    let node_events = forward_node_events(node, threads, wakers, &subscriptions, &notify);
    let blocked_clients = BlockedClients::new(node.clone(), Arc::clone(threads));
    let rate = Arc::new(Rate::new(Instant::now()));
    let clients_max = Arc::new(settings.clients_max.into());
    let loops = shared_loops.into_iter().enumerate().map(|(loop_index, shared_loop)| {
        let thread = &threads.all()[loop_index];
        let queue = Arc::clone(&thread.completions);
        let loop_outbox = Arc::clone(&outbox);
        // Runs on the thread that delivers an outcome, and only queues it. That thread then wakes `shared_loop`, which
        // sends a single short reply by itself or wakes the loop's thread.
        let on_outcome = move |token, mut outcome| {
            if loop_outbox.add_outcome(token, &mut outcome) {
                queue.push_without_wake(Completion::OutboxFilled);
            }
            queue.push_without_wake(Completion::Outcome(token, outcome));
        };
        let shared = Shared {
            thread: Arc::clone(thread),
            loop_index,
            read_buffers: read_buffers.sibling(),
            answers: node
                .host()
                .pending
                .register_handler(Box::new(on_outcome), Arc::clone(&shared_loop).into()),
            threads: Arc::clone(threads),
            node: node.clone(),
            settings: settings.clone(),
            address,
            clients: Arc::clone(&clients),
            node_events: Arc::clone(&node_events),
            subscriptions: Arc::clone(&subscriptions),
            outbox: Arc::clone(&outbox),
            notify_flags: Arc::clone(&notify),
            watch_channels: Arc::clone(&watch_channels),
            clients_max: Arc::clone(&clients_max),
            read_ahead_bytes: Arc::clone(&read_ahead_bytes),
            command_rate: Arc::clone(&rate),
            blocked_clients: Arc::clone(&blocked_clients),
            slowlog: Arc::clone(&slowlog),
            monitors: Arc::clone(&monitors),
            encoding_thresholds: Arc::clone(&thresholds),
            tls: tls.cloned(),
        };
        (Arc::new(shared), shared_loop)
    });
    loops.collect()
}

/// Subscribes to the node's pub/sub messages and key changes, and forwards them to the event loops unless they
/// certainly have no subscriber. `wakers` are the serving loops' [`SharedEventLoop`]s. Dropping the result
/// unsubscribes.
fn forward_node_events(
    node: &Node,
    threads: &Arc<Threads>,
    wakers: Arc<[Waker]>,
    subscriptions: &Arc<Subscriptions>,
    notify: &Arc<NotifyFlags>,
) -> Arc<Listener> {
    let (threads, subscriptions, notify) =
        (Arc::clone(threads), Arc::clone(subscriptions), Arc::clone(notify));
    let is_wanted = move |message: &Published| subscriptions.may_have_subscribers(&message.channel);
    let send = move |completion: &dyn Fn() -> Completion| {
        threads.queue_lossy(completion);
        wakers.iter().for_each(Cork::defer_wake);
    };
    let (is_event_wanted, send_changes) = (is_wanted.clone(), send.clone());
    node.listen(
        move |messages| {
            if messages.iter().any(&is_wanted) {
                let messages = Arc::from(messages);
                send(&|| Completion::Published(Arc::clone(&messages)));
            }
        },
        move |changes| {
            if changes
                .iter()
                .flat_map(|(key, change)| notify.messages(key, *change))
                .any(|it| is_event_wanted(&it))
            {
                let changes = Arc::new(changes);
                send_changes(&|| Completion::KeysChanged(Arc::clone(&changes), notify.snapshot()));
            }
        },
    )
}
