//! A running embedded node: waiting for peers, switching the mode, and closing.
//!
//! A background task owns the listeners and does the shutdown. So a shutdown completes even if the caller
//! of `close` is cancelled, and every clone can wait for it.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_std::channel;
use async_std::future::timeout;
use futures_lite::FutureExt;

use super::builder::Builder;
use super::client::Client;
use super::error::Error;
use super::inviter::Inviter;
use super::replica::{Location, MemberHandle, POLL_INTERVAL, ShutdownSignal};
use super::watch::{Mirror, Watch};
use crate::api::http::HttpListener;
use crate::api::resp::listener::RespListener;
use crate::protocol::command::operation::{Keys, Mode, Operation};
use crate::server::admin::diagnosis;
use crate::server::rpc::member::RecordsQuery;
use crate::server::{Cluster, Conflicts, Node, SwitchOptions};
use crate::task;

/// How long a stopping node hands data over: less than the 30 s that Kubernetes allows by default.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(25);

/// How long one query for the peers' digests lasts before it is repeated.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// A cluster member that runs in this process. Its data commands are those of [`Client`].
///
/// Clones are handles to the same node. Dropping the last handle closes the node in the background; call
/// [`close`](Self::close) before the process exits.
#[derive(Clone, Debug)]
pub struct Db {
    client: Client,
    shutdown: ShutdownSignal,
    inviter: Arc<Inviter>,
    redis: Option<SocketAddr>,
    http: Option<SocketAddr>,
    /// Why the node stopped by itself.
    stop_reason: Arc<OnceLock<String>>,
}

#[derive(Default)]
pub(super) struct Listeners {
    pub(super) redis: Option<RespListener>,
    pub(super) http: Option<HttpListener>,
}

impl Listeners {
    pub(super) async fn close(self) {
        if let Some(redis) = self.redis {
            redis.close().await;
        }
        if let Some(http) = self.http {
            http.close().await;
        }
    }
}

impl Db {
    /// Begins to configure a node. The name appears in status output and need not be unique.
    pub fn builder(name: impl Into<String>) -> Builder {
        Builder::new(name.into())
    }

    /// The address that other nodes pass to [`Builder::peer`].
    pub fn peer_address(&self) -> SocketAddr {
        self.node().address()
    }

    /// The address of the Redis listener, if there is one.
    pub fn redis_address(&self) -> Option<SocketAddr> {
        self.redis
    }

    /// The address of the HTTP listener, if there is one.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http
    }

    /// The underlying node, for status, membership and backups. Reads made directly on it may be stale.
    pub fn node(&self) -> &Node {
        &self.client.0.node
    }

    /// Streams the present values of the keys that begin with `prefix`, and then their changes, in all shards.
    ///
    /// ```no_run
    /// # use quorumor::Event;
    /// # async fn run(db: quorumor::Db) -> Result<(), quorumor::Error> {
    /// let mut scores = std::collections::HashMap::<Vec<u8>, u32>::new();
    /// let mut mirror = db.mirror("score:");
    /// while let Some(event) = mirror.recv().await {
    ///     match event {
    ///         Event::Reset => scores.clear(),
    ///         Event::Set(entry) => _ = scores.insert(entry.key.clone(), entry.decode()?),
    ///         Event::Deleted(key) => _ = scores.remove(&key),
    ///         Event::Stale(why) => eprintln!("out of date: {why}"),
    ///         _ => {}
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn mirror(&self, prefix: impl AsRef<[u8]>) -> Mirror {
        Mirror::start(&self.client.0, &self.shutdown, prefix.as_ref())
    }

    /// Streams the names of the keys that change from now on and begin with `prefix`, in all shards.
    ///
    /// [`mirror`](Self::mirror) also has values, and reports a lost quorum or shard.
    pub fn watch(&self, prefix: impl AsRef<[u8]>) -> Watch {
        Watch::start(self.node(), &self.shutdown, prefix.as_ref())
    }

    /// Lists the writes that have recently lost to a concurrent write, with their values, from all members.
    ///
    /// ```no_run
    /// # async fn run(db: quorumor::Db) -> Result<(), quorumor::Error> {
    /// for conflict in db.conflicts().await?.list {
    ///     println!("{:?} lost {:?}", conflict.key, conflict.loser.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Closed`]. A member that does not answer is no error: see [`Conflicts::unanswered`].
    pub async fn conflicts(&self) -> Result<Conflicts, Error> {
        self.client.0.check_running()?;
        let cluster = Cluster::of(self.node().clone());
        self.shutdown
            .run_until_stopped(cluster.conflicts(&RecordsQuery::ALL))
            .await
            .ok_or(Error::Closed)
    }

    /// Returns a code with which up to `machines` machines can join, by [`Builder::join`] or `quorumor node --join`.
    ///
    /// The code expires after `lifetime`, which is at most 2 h, after 5 wrong guesses, at the next call, or when the
    /// node closes. Until then the node also listens on TCP at its [peer address](Self::peer_address).
    ///
    /// # Errors
    /// [`Error::Invalid`] if the node has no secret, and [`Error::Unavailable`] if the TCP port is taken.
    pub async fn invite(&self, machines: usize, lifetime: Duration) -> Result<String, Error> {
        self.inviter.invite(&self.client.0, machines, lifetime).await
    }

    /// The cluster's mode, as far as this node knows. A partitioned cluster counts as strong while it switches.
    pub fn mode(&self) -> Mode {
        match self.node().layout() {
            Some(_) => self.node().router().common_mode().unwrap_or(Mode::Strong),
            None => self.node().enter().shard().mode(),
        }
    }

    /// Switches the whole cluster's mode. It succeeds if the cluster is in that mode already.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the switch did not happen, for example because a member is down.
    /// [`Error::OutcomeUnknown`] if it may still complete.
    pub async fn switch_mode(&self, mode: Mode) -> Result<(), Error> {
        self.client.0.check_running()?;
        let options = SwitchOptions::default();
        let report = self.shutdown.run_until_stopped(self.node().switch_mode(mode, &options)).await;
        let report = report
            .ok_or_else(|| Error::OutcomeUnknown("the node closed during the switch".to_owned()))?
            .map_err(|error| Error::Invalid(error.to_string()))?;
        match report.outcome {
            "done" | "already" => Ok(()),
            "unknown" => Err(Error::OutcomeUnknown(report.text)),
            _ => Err(Error::Unavailable(report.text)),
        }
    }

    /// Waits until the node has caught up and, in strong mode, reaches a quorum. In a partitioned cluster
    /// every shard must answer.
    ///
    /// A new node without links first waits for peers to discover it: 3 s with a data directory, 8 s without. An empty
    /// node with [`peer`](Builder::peer) or [`join`](Builder::join) is not ready until it has reached another node.
    ///
    /// # Errors
    /// [`Error::Timeout`] with the reason why the node is not ready.
    pub async fn wait_ready(&self, within: Duration) -> Result<(), Error> {
        let mut reason = "a majority of the voters does not answer".to_owned();
        let ready = async {
            while let Some(why) = self.not_ready_reason().await {
                reason = why;
                async_std::task::sleep(POLL_INTERVAL).await;
            }
        };
        let outcome = self.with_timeout(within, ready).await?;
        outcome.ok_or_else(|| {
            let diagnosis = diagnosis::of(self.node().admin());
            let reason = if diagnosis.is_serving() { reason } else { diagnosis.to_string() };
            Error::Timeout(format!("the node is not ready: {reason}"))
        })
    }

    /// Waits until this node has links to at least `count` peers.
    pub async fn wait_peers(&self, count: usize, within: Duration) -> Result<(), Error> {
        let linked = async {
            while self.node().home().peers().count() < count {
                async_std::task::sleep(POLL_INTERVAL).await;
            }
        };
        let outcome = self.with_timeout(within, linked).await?;
        outcome.ok_or_else(|| Error::Timeout(format!("fewer than {count} peers are linked")))
    }

    /// Waits until `peers` other nodes have every write that this handle and its clones have completed.
    /// They have it in memory, and not necessarily on disk.
    ///
    /// In a partitioned cluster, `peers` counts the replicas beside the one that took the write, so it can be
    /// at most [`replicas`](Builder::replicas) minus 1.
    pub async fn wait_replicated(&self, peers: usize, within: Duration) -> Result<(), Error> {
        let replicated = async {
            let writes = self.client.0.writes.lock().all();
            if !writes.is_empty() {
                self.node().requests().wait_copies(&writes, peers, None).await;
            }
        };
        let outcome = self.with_timeout(within, replicated).await?;
        outcome.ok_or_else(|| Error::Timeout(format!("fewer than {peers} peers have the writes")))
    }

    /// Waits until there is a linked peer and all linked peers hold the same data as this node. That may
    /// never happen while clients keep writing.
    pub async fn wait_converged(&self, within: Duration) -> Result<(), Error> {
        let converged = async {
            while !self.node().agreement(Instant::now() + AGREEMENT_TIMEOUT).await.is_unanimous() {}
        };
        let outcome = self.with_timeout(within, converged).await?;
        outcome.ok_or_else(|| Error::Timeout("the peers differ, or none is linked".to_owned()))
    }

    /// Stops the node, for all clones. When it returns, the data directory and the ports are free.
    ///
    /// An in-memory node first hands data that only it has to a linked peer, for at most 25 s. A node with a data
    /// directory keeps such data there. Later calls on any handle fail with [`Error::Closed`].
    pub async fn close(&self) {
        self.shutdown.stop.close();
        self.closed().await;
    }

    /// Waits until the node has closed. Returns the reason if it stopped by itself, for example after
    /// `quorumor leave`, or because another node has its identity.
    pub async fn closed(&self) -> Option<String> {
        // No message is ever sent: this returns when the channel closes.
        let _ = self.shutdown.stopped.recv().await;
        self.stop_reason.get().cloned()
    }

    /// Takes over a started node and its listeners, and spawns the task that shuts them down.
    pub(super) fn spawn(node: Node, listeners: Listeners, inviter: Inviter) -> Self {
        let (stop, stop_requested) = channel::bounded(1);
        let (stopped_sender, stopped) = channel::bounded::<()>(1);
        let shutdown = ShutdownSignal { stop, stopped };
        let db = Self {
            client: Client(Arc::new(MemberHandle::new(
                node.clone(),
                Location::Owned(shutdown.clone()),
            ))),
            shutdown,
            inviter: Arc::new(inviter),
            redis: listeners.redis.as_ref().map(RespListener::address),
            http: listeners.http.as_ref().map(HttpListener::address),
            stop_reason: Arc::default(),
        };
        let (stop_reason, inviter) = (Arc::clone(&db.stop_reason), Arc::clone(&db.inviter));
        task::spawn(async move {
            // `reason` is `None` if the program has requested the stop, by `close` or by dropping the last handle.
            let requested = async { stop_requested.recv().await.ok().and(None) };
            let reason = requested.or(async { Some(wait_for_stop_reason(&node).await) }).await;
            stop_requested.close();
            inviter.end().await;
            listeners.close().await;
            match reason {
                None => node.drain(DRAIN_TIMEOUT).await,
                Some(reason) => {
                    log::warn!("stopping: {reason}");
                    stop_reason.get_or_init(|| reason);
                }
            }
            node.close().await;
            drop(stopped_sender);
        });
        db
    }

    /// Returns why the node is not ready. Unlike for `/ready`, a new cluster that still waits for members is not ready.
    async fn not_ready_reason(&self) -> Option<String> {
        let (node, layout) = (self.node(), self.node().layout());
        if let Some(layout) = layout.filter(|_| !node.router().table().table.is_formed()) {
            return Some(format!(
                "the cluster has not formed; it needs {} nodes",
                layout.replicas()
            ));
        }
        let reason = node.unready().await;
        if reason.is_none() && layout.is_some() {
            // Counting the keys shows whether every shard answers.
            let size =
                node.requests().execute(Operation::Keys(Keys::Size)).await.into_checked_answer();
            return size.err().map(|error| error.to_string());
        }
        reason.or_else(|| match self.node().status().strong.missing_to_start {
            0 => node.waits_to_begin().map(|what| format!("it waits for {what}")),
            missing => Some(format!("strong mode waits for more members ({missing} missing)")),
        })
    }

    /// Runs `wait`. Returns `None` if the time runs out.
    async fn with_timeout(
        &self,
        within: Duration,
        wait: impl Future<Output = ()>,
    ) -> Result<Option<()>, Error> {
        self.client.0.check_running()?;
        self.shutdown
            .run_until_stopped(timeout(within, Box::pin(wait)))
            .await
            .map(Result::ok)
            .ok_or(Error::Closed)
    }
}

impl Deref for Db {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

/// Waits until the node has to stop by itself, and returns the reason: it has left the cluster, an older node has its
/// identity (`gave_way`), or it cannot read the replicated log (`halted`).
async fn wait_for_stop_reason(node: &Node) -> String {
    let left = async {
        node.left().await;
        "the node has left the cluster".to_owned()
    };
    left.or(async { node.gave_way().await.to_string() }).or(node.halted()).await
}
