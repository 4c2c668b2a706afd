//! The settings of an embedded node, and its start-up.

mod enrollment;
mod guards;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use self::enrollment::Enrollment;
use self::guards::ChosenGuards;
use super::db::{Db, Listeners};
use super::error::Error;
use super::inviter::Inviter;
use super::password::{self, PlainPassword};
use crate::api::http::{HttpAccess, HttpListener};
use crate::api::resp::listener::{OpenError, RespListener};
use crate::api::resp::settings::Settings;
use crate::api::resp::tls::Tls;
use crate::net::{self, NodeIdentity, Secret};
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::startup::Referral;
use crate::protocol::model::config::Durability;
use crate::protocol::state::clock::Clock;
use crate::protocol::strong::VOTERS_MAX;
use crate::server::config::memory_limit;
use crate::server::requests::policy::ConditionalWrites;
use crate::server::{Layout, Node, NodeConfig, StorageConfig};
use crate::text;

/// The default UDP port for peers.
pub(crate) const PEER_PORT: u16 = 7400;

/// How many members a new strong cluster waits for by default: the fewest that survive a failure.
pub(crate) const INITIAL_VOTERS: usize = 3;

/// The settings of a node. Returned by [`Db::builder`].
///
/// By default the node keeps its data in memory, runs in eventual mode, accepts peers on a free loopback
/// port and serves neither Redis nor HTTP. [`start`](Self::start) checks all settings.
#[derive(Clone, Debug)]
#[must_use = "call `start` to run the node"]
pub struct Builder {
    name: String,
    cluster: Option<String>,
    data_dir: Option<PathBuf>,
    durability: Option<Durability>,
    allows_merge: bool,
    secret_file: Option<PathBuf>,
    /// Set by `create` or `join`, which obtain the secret without a secret file.
    enrollment: Option<Enrollment>,
    clock: Option<Clock>,
    is_eager: bool,
    /// Has no setter: it comes only from the settings of a joined cluster.
    conditional_writes: Option<ConditionalWrites>,
    /// 0 is no limit.
    memory_bytes_max: usize,
    peers: Vec<String>,
    listen: Option<SocketAddr>,
    discovery: Option<bool>,
    consistency: Option<Mode>,
    voters: Option<usize>,
    shards: Option<usize>,
    replicas: Option<usize>,
    redis: Option<SocketAddr>,
    http: Option<SocketAddr>,
    password: Option<PlainPassword>,
    is_unguarded: bool,
}

impl Builder {
    pub(super) fn new(name: String) -> Self {
        Self {
            name,
            cluster: None,
            data_dir: None,
            durability: None,
            allows_merge: false,
            secret_file: None,
            enrollment: None,
            clock: None,
            is_eager: true,
            conditional_writes: None,
            memory_bytes_max: 0,
            peers: Vec::new(),
            listen: None,
            discovery: None,
            consistency: None,
            voters: None,
            shards: None,
            replicas: None,
            redis: None,
            http: None,
            password: None,
            is_unguarded: false,
        }
    }

    /// Names the cluster; the default is `quorumor`. Nodes of different clusters do not link.
    pub fn cluster(self, name: impl Into<String>) -> Self {
        Self { cluster: Some(name.into()), ..self }
    }

    /// Stores the data and the node's identity in a directory, which is created if necessary.
    pub fn data_dir(self, path: impl Into<PathBuf>) -> Self {
        Self { data_dir: Some(path.into()), ..self }
    }

    /// Whether an eventual-mode write is acknowledged only after it is on disk. That is the default with a
    /// [`data_dir`](Self::data_dir), which `true` needs. With `false` the node syncs once a second, and a crash can
    /// lose acknowledged writes. Strong mode always syncs first.
    pub fn sync_every_write(self, enabled: bool) -> Self {
        let durability = if enabled { Durability::Always } else { Durability::Interval };
        Self { durability: Some(durability), ..self }
    }

    /// Creates a cluster with a new secret or that of [`secret_file`](Self::secret_file), unless the data directory keeps
    /// one already. [`Db::invite`] adds members.
    ///
    /// The node then listens on `0.0.0.0:7400` and discovers peers on the LAN by default.
    pub fn create(self) -> Self {
        Self { enrollment: Some(Enrollment::Create), ..self }
    }

    /// Joins a cluster with a code from [`Db::invite`] or `quorumor invite`, and takes its secret and shared settings.
    /// The inviter is one of the [peers](Self::peer), or else is looked for on this machine and the LAN.
    ///
    /// A [data directory](Self::data_dir) keeps them, so later starts work offline, with or without the code.
    pub fn join(self, code: impl AsRef<str>) -> Self {
        let code = code.as_ref().parse().map_err(|why| format!("the code cannot be used: {why}"));
        Self { enrollment: Some(Enrollment::Join(code)), ..self }
    }

    /// Sets the clock that stamps writes in eventual mode. All members should have the same.
    pub fn clock(self, clock: Clock) -> Self {
        Self { clock: Some(clock), ..self }
    }

    /// Turns the immediate push of this node's writes in eventual mode on (the default) or off. Without it, the
    /// anti-entropy rounds carry them, one round per second.
    pub fn eager(self, enabled: bool) -> Self {
        Self { is_eager: enabled, ..self }
    }

    /// Refuses writes that add data while keys and values take more than `bytes`. The default, 0, is no limit.
    /// Any other limit must be at least 1,000,000.
    pub fn max_memory(self, bytes: usize) -> Self {
        Self { memory_bytes_max: bytes, ..self }
    }

    /// Reads the cluster secret from a file that `quorumor keygen` wrote, in place of a code.
    ///
    /// With a secret, the node listens on `0.0.0.0:7400` and discovers peers on the LAN by default. An empty node then
    /// serves no keys until it meets one, unless it [creates](Self::create) the cluster.
    pub fn secret_file(self, path: impl Into<PathBuf>) -> Self {
        Self { secret_file: Some(path.into()), ..self }
    }

    /// Adds a member to dial: `HOST`, `HOST:PORT` or a [`SocketAddr`]. The default port is 7400.
    ///
    /// One reachable member is enough. The node keeps resolving and dialling, so the peer may start later.
    pub fn peer(mut self, address: impl fmt::Display) -> Self {
        self.peers.push(address.to_string());
        self
    }

    /// Sets the UDP address for peers. Any but a loopback address needs a secret.
    pub fn listen(self, address: SocketAddr) -> Self {
        Self { listen: Some(address), ..self }
    }

    /// Turns discovery by multicast DNS on or off. It needs a secret and a non-loopback address.
    pub fn discovery(self, enabled: bool) -> Self {
        Self { discovery: Some(enabled), ..self }
    }

    /// Links with peers even if the data directory was used with another secret or cluster name and has no
    /// member in common with them. Each side can then overwrite and delete the other's keys.
    pub fn merge(self, enabled: bool) -> Self {
        Self { allows_merge: enabled, ..self }
    }

    /// Sets the mode of a new cluster. An existing cluster switches once a majority of its members have
    /// restarted with a changed value.
    pub fn consistency(self, mode: Mode) -> Self {
        Self { consistency: Some(mode), ..self }
    }

    /// Sets how many members vote in strong mode, from 1 to 9. A new strong cluster waits for that many.
    /// By default it starts with 3 and grows to 5.
    pub fn voters(self, count: usize) -> Self {
        Self { voters: Some(count), ..self }
    }

    /// Partitions the keys into this many shards, from 1 to 256. Every node still answers every key.
    ///
    /// All members need the same numbers of shards and [replicas](Self::replicas), and a data directory
    /// keeps those that it was created with. By default every node holds all keys.
    pub fn shards(self, count: usize) -> Self {
        Self { shards: Some(count), ..self }
    }

    /// Sets how many nodes hold each shard, from 1 to 16; the default is 3. A new cluster waits for that
    /// many nodes. Needs [`shards`](Self::shards).
    pub fn replicas(self, count: usize) -> Self {
        Self { replicas: Some(count), ..self }
    }

    /// Serves Redis clients at this address. Clients on other machines need the password.
    pub fn redis(self, address: SocketAddr) -> Self {
        Self { redis: Some(address), ..self }
    }

    /// Serves metrics and the HTTP API at this address, and with the feature `cli` the dashboard.
    pub fn http(self, address: SocketAddr) -> Self {
        Self { http: Some(address), ..self }
    }

    /// Requires a password from all Redis clients and for the HTTP admin routes. Without a secret, peers need the same
    /// password. The default is the password file with which `quorumor node` has used the data directory, if any.
    ///
    /// The data directory remembers that it had a password, and a later start without one fails.
    pub fn password(self, password: impl AsRef<[u8]>) -> Self {
        let decoded = password.as_ref().to_vec();
        Self { password: Some(PlainPassword(decoded)), ..self }
    }

    /// Does without the password and the TLS that the data directory or the cluster's members have had. By default,
    /// such a node fails to start, or does not link.
    pub fn unguarded(self, enabled: bool) -> Self {
        Self { is_unguarded: enabled, ..self }
    }

    /// Recovers the data directory, opens the listeners and begins to dial. It does not wait for peers.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a bad setting, and [`Error::Start`] if a file, a port or the code cannot be used.
    /// Nothing is left running or locked.
    pub async fn start(mut self) -> Result<Db, Error> {
        self.enrollment = self.enrollment.take().or_else(|| self.stored_enrollment());
        self.check_settings().map_err(Error::Invalid)?;
        let ChosenGuards { policy, record, tls } = self
            .choose_guards()
            .map_err(|why| Error::start(format!("cannot use the data directory: {why}")))?;
        let secret = Box::pin(self.obtain_secret()).await?;
        let password_key = match self.password.clone().filter(|_| secret.is_none()) {
            Some(password) => Some(password.link_key().await),
            None => None,
        };
        // Check again, now that the cluster's shared settings are filled in.
        self.check_settings().map_err(Error::Invalid)?;
        let peers = self.parsed_peers().map_err(Error::Invalid)?;
        let config = NodeConfig {
            consistency_flag: self.consistency,
            peer_hosts: peers.clone(),
            referral: match self.enrollment {
                Some(Enrollment::Join(_)) => Some(Referral::Invitation),
                Some(Enrollment::Create) => {
                    super::joined::referral(self.data_dir.as_deref(), false)
                }
                None => super::joined::referral(self.data_dir.as_deref(), self.has_discovery()),
            },
            guards: policy,
            guard_record: record,
            merge: self.allows_merge,
            password_key,
            clock: self.clock.unwrap_or_default(),
            initial_voters: self.voters.is_none().then_some(INITIAL_VOTERS),
            layout: self.requested_layout().map_err(Error::Invalid)?,
            ..self.node_config(secret)?
        };
        let node = Box::pin(Node::start(config)).await.map_err(Error::start)?;
        node.requests().set_conditional_writes(self.conditional_writes.unwrap_or_default());
        let mut listeners = Listeners::default();
        if let Err(error) = self.open_listeners(&node, tls, &mut listeners).await {
            listeners.close().await;
            node.close().await;
            return Err(error);
        }
        for (host, port) in peers {
            node.dial_host(&host, port);
        }
        let inviter = Inviter::new(self.shared_toml(node.layout()), self.password.is_some());
        Ok(Db::spawn(node, listeners, inviter))
    }

    fn parsed_peers(&self) -> Result<Vec<(String, u16)>, String> {
        self.peers.iter().map(|text| parse_peer(text)).collect()
    }

    fn has_secret(&self) -> bool {
        self.secret_file.is_some() || self.enrollment.is_some()
    }

    fn has_discovery(&self) -> bool {
        self.discovery.unwrap_or(!self.listen_address().ip().is_loopback())
    }

    /// Returns an error message for the first invalid setting or combination of settings.
    fn check_settings(&self) -> Result<(), String> {
        self.parsed_peers()?;
        memory_limit(self.memory_bytes_max)?;
        for (what, name) in [("node", Some(&self.name)), ("cluster", self.cluster.as_ref())] {
            let checked = match name.map(String::as_str) {
                Some("") => Err("it is empty"),
                name => name.map_or(Ok(()), net::check_name),
            };
            checked.map_err(|problem| format!("the {what} name cannot be used: {problem}"))?;
        }
        if let Some(voters) = self.voters.filter(|count| !(1..=VOTERS_MAX).contains(count)) {
            return Err(format!("{voters} voters: expected 1 to {VOTERS_MAX}"));
        }
        let is_loopback = self.listen_address().ip().is_loopback();
        let problem = if !is_loopback && !self.has_secret() {
            "other machines can reach the `listen` address: use `create`, `join` or `secret_file`, or listen on \
             127.0.0.1"
        } else if self.secret_file.is_some() && matches!(self.enrollment, Some(Enrollment::Join(_)))
        {
            "`join` obtains the secret: remove `secret_file`"
        } else if is_loopback && self.discovery == Some(true) {
            "discovery needs `create`, `join` or `secret_file`, and a `listen` address that is not loopback"
        } else if self.durability == Some(Durability::Always) && self.data_dir.is_none() {
            "`sync_every_write` needs `data_dir`"
        } else if self.password.as_ref().is_some_and(|password| password.0.is_empty()) {
            "the password is empty"
        } else {
            return Ok(());
        };
        Err(problem.to_owned())
    }

    /// Returns the layout that `shards` and `replicas` select. With `None`, the node uses its data directory's layout.
    fn requested_layout(&self) -> Result<Option<Layout>, String> {
        match (self.shards, self.replicas) {
            (None | Some(1), None) => Ok(None),
            (None, Some(_)) => Err("`replicas` needs `shards`".to_owned()),
            (Some(shards), replicas) => {
                let layout = Layout::new(shards, replicas.unwrap_or(Layout::REPLICAS_DEFAULT));
                layout.map(Some).map_err(|error| error.to_string())
            }
        }
    }

    fn listen_address(&self) -> SocketAddr {
        self.listen.unwrap_or_else(|| {
            if self.has_secret() {
                (Ipv4Addr::UNSPECIFIED, PEER_PORT).into()
            } else {
                (Ipv4Addr::LOCALHOST, 0).into()
            }
        })
    }

    fn node_config(&self, secret: Option<Secret>) -> Result<NodeConfig, Error> {
        let mut config = NodeConfig::new(&self.name, NodeIdentity::fresh().map_err(Error::start)?);
        if let Some(cluster) = &self.cluster {
            config.cluster.clone_from(cluster);
        }
        config.secret = secret;
        config.eager = self.is_eager;
        config.memory_bytes_max = memory_limit(self.memory_bytes_max).map_err(Error::Invalid)?;
        config.listen = self.listen_address();
        config.discovery = self.has_discovery();
        config.expects_peers = !self.peers.is_empty();
        config.voters = self.voters.unwrap_or(config.voters);
        let durability = self.durability.unwrap_or_default();
        config.storage =
            self.data_dir.as_ref().map(|it| StorageConfig { durability, ..StorageConfig::new(it) });
        Ok(config)
    }

    /// Opens the requested listeners. After a failure, `listeners` has those that are open, for the caller to close.
    async fn open_listeners(
        &self,
        node: &Node,
        tls: Option<Tls>,
        listeners: &mut Listeners,
    ) -> Result<(), Error> {
        let failed = |what: &str, address: SocketAddr, cause: std::io::Error| {
            let text = format!("cannot listen for {what} on {address}: {cause}");
            Error::start(std::io::Error::new(cause.kind(), text))
        };
        let password = self.password.as_ref().map(PlainPassword::verifier);
        if let Some(address) = self.redis {
            let settings = Settings { password: password.clone(), ..Settings::default() };
            let listener = RespListener::open_with(node.clone(), address, settings, tls, 1)
                .map_err(|OpenError::Listen { source, .. }| failed("Redis", address, source))?;
            listeners.redis = Some(listener);
        }
        if let Some(address) = self.http {
            let needs_token = password.is_none()
                && node.config().guards.is_some_and(|it| it.active.client_certificates);
            let token = needs_token.then(|| password::token(self.data_dir.as_deref()));
            let token = token.transpose().map_err(Error::start)?;
            let password = password.or(token.as_ref().map(PlainPassword::verifier));
            let access = HttpAccess { password, ..HttpAccess::default() };
            let listener = HttpListener::open_with_access(node.clone(), address, access).await;
            let listener = listener.map_err(|cause| failed("HTTP", address, cause))?;
            if let Some((directory, token)) = node.directory().zip(token) {
                password::store_token(directory, &token, listener.address());
            }
            listeners.http = Some(listener);
        }
        Ok(())
    }
}

/// Parses `HOST` or `HOST:PORT`. A port without a host is refused, and so is port 0.
fn parse_peer(address: &str) -> Result<(String, u16), String> {
    match (text::port_only(address)?, text::host_and_port(address, PEER_PORT)?) {
        (None, (host, port @ 1..)) => Ok((host, port)),
        _ => Err(format!("the peer {address:?} cannot be dialled: expected HOST or HOST:PORT")),
    }
}
