//! The HTTP listener: a node's status and admin API, for operators, scripts and monitoring.
//!
//! | path | response |
//! |---|---|
//! | `/` | the dashboard for a browser, this list for other clients |
//! | `/dashboard/…` | the dashboard's files, events and actions |
//! | `/links`, POST `/links`, `/links/heal`, `/peers/stop`, `/peers/start` | fault injection |
//! | `/health` | `ok` while the node runs |
//! | `/ready` | `ok` if clients should use this node; otherwise 503 and the reason |
//! | `/status` | the node's status as JSON |
//! | `/members` | the cluster's members |
//! | `/shards?within=5s` | where the shards are, waiting up to the given time for moves to end |
//! | `/orphans` | this node's writes that conflicted with the cluster's on its return, and are set aside |
//! | `/conflicts`, POST `/conflicts/list`, `/conflicts/clear` | the members' records of writes that lost a conflict |
//! | `/agreement?within=5s` | whether all live peers hold the same data, waiting up to the given time |
//! | `/metrics` | Prometheus text or OpenMetrics, by `Accept` |
//! | `/backup` | the data of all shards, as a stream |
//! | POST `/inspect` | each replica's copy of a key |
//! | POST `/restore` | restores a backup stream |
//! | POST `/retire?node=…` | retires a member that is down |
//! | POST `/leave` | the node leaves the cluster and stops |
//! | POST `/stay` | cancels the leave of a partitioned node |
//! | POST `/mode?to=strong` | switches the consistency mode |
//! | POST `/orphans/apply` | applies the writes in `/orphans` |
//! | POST `/dismiss?count=…` | discards the writes in `/orphans` |
//! | POST `/recover` | continues with the surviving members after the majority is lost |
//! | POST `/probe` | relays the commands of `compare --attach` |
//! | `/invitation`, POST `/invitation` | describes the node to `quorumor invite`; ends the invitation of `--create` |
//!
//! # Access control
//! `access` has the rules for passwords, other machines and the `Host` header. To keep other sites out of a browser's
//! session, nothing is shared across origins and a POST needs a custom header, which forces a CORS preflight.
//!
//! # Limits
//! `connection` limits the number of connections, the time to receive a request's head, and a connection's lifetime. A
//! slow backup delays only its own connection, because the node copies the next chunk only when the connection has room
//! for it.

mod access;
mod action;
mod bulk;
mod conflicts;
mod connection;
mod dashboard;
mod faults;
mod metrics;
#[cfg(feature = "cli")]
mod mounted;
mod probe;
mod query;
mod recover;
mod response;
mod routes;
mod shards;
mod shared;
mod status;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_std::net::TcpListener;
use shared::Shared;

use crate::server::{Cluster, Node};
use crate::task;

pub(crate) use access::HttpAccess;
pub(crate) use access::is_own_address;
pub(crate) use dashboard::{Comparer, Progress};
#[cfg(feature = "cli")]
pub(crate) use mounted::MountedDashboard;
pub(crate) use routes::{HEADER, WITHIN_MAX};

/// The settings of an HTTP listener.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HttpSettings {
    /// Whether other machines are limited to the read-only status and monitoring routes, if no password is set.
    pub(crate) protected: bool,
}

impl Default for HttpSettings {
    fn default() -> Self {
        Self { protected: true }
    }
}

/// The HTTP listener of one node. Dropping it closes the listening socket and all connections.
#[derive(Debug)]
pub struct HttpListener {
    address: SocketAddr,
    shared: Arc<Shared>,
    /// The task that owns the listening socket.
    accept_task: task::JoinHandle<()>,
}

impl HttpListener {
    /// Opens the listener at `address`, with the default settings.
    ///
    /// # Errors
    /// When the address cannot be used.
    pub async fn open(node: Node, address: SocketAddr) -> io::Result<Self> {
        Self::open_with(node, address, HttpSettings::default()).await
    }

    /// Opens the listener at `address`.
    ///
    /// # Errors
    /// When the address cannot be used.
    pub(crate) async fn open_with(
        node: Node,
        address: SocketAddr,
        settings: HttpSettings,
    ) -> io::Result<Self> {
        Self::open_with_access(node, address, HttpAccess { settings, ..HttpAccess::default() })
            .await
    }

    /// Listens on `address` with access rules, which may include a password.
    ///
    /// # Errors
    /// When the address cannot be used.
    pub(crate) async fn open_with_access(
        node: Node,
        address: SocketAddr,
        access: HttpAccess,
    ) -> io::Result<Self> {
        Self::open_in(&Cluster::of(node.clone()), node, address, access).await
    }

    /// Like [`HttpListener::open_with_access`], with a dashboard that shows and controls `cluster`.
    ///
    /// # Errors
    /// When the address cannot be used.
    pub(crate) async fn open_in(
        cluster: &Cluster,
        node: Node,
        address: SocketAddr,
        access: HttpAccess,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared::new(access, cluster.clone()));
        let accept_task = task::spawn(connection::accept(node, listener, Arc::clone(&shared)));
        Ok(Self { address, shared, accept_task })
    }

    /// Lets the dashboard run comparisons.
    pub(crate) fn enable_comparison(&self, comparer: Comparer) {
        self.shared.dashboard.comparison.enable(comparer);
    }

    /// Sets the description of this node that `quorumor invite` reads from `/invitation`.
    pub(crate) fn set_invitation(&self, description: serde_json::Value) {
        self.shared.invitation.get_or_init(|| description);
    }

    /// Completes when `quorumor invite` asks the node to end the invitation that `--create` opened, to free its TCP
    /// port.
    pub(crate) fn invitation_replaced(&self) -> impl Future<Output = ()> + use<> {
        self.shared.invitation_replaced.listen()
    }

    /// Returns the address that the listener is bound to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closes the listener. Requests in flight get up to a second to finish.
    pub async fn close(mut self) {
        self.shared.close();
        (&mut self.accept_task).await;
        self.shared.wait_for_connections(CLOSE_TIME_MAX).await;
    }
}

impl Drop for HttpListener {
    fn drop(&mut self) {
        self.shared.close();
    }
}

/// How long a closing listener waits for responses in flight.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(1);
