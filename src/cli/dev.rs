//! `quorumor dev`: runs an in-memory cluster in one process, for experiments.
//!
//! Each peer has its own Redis and HTTP listeners. The dashboard and `quorumor link` can *stop* a peer: it then goes
//! offline with its data, and its Redis listener is closed until it is started again.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use clap::Args;
use futures_lite::future;

use super::Exit;
use super::addresses::reachable;
use super::defaults::http_flag;
use super::exit::print;
use super::settings::{OnOff, parse, tls};
use super::shutdown::Shutdown;
use crate::api::http::{HttpAccess, HttpListener};
use crate::api::resp::listener::{OpenError, RespListener};
use crate::api::resp::settings::Settings as RespSettings;
use crate::api::resp::tls::Tls;
use crate::net;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::config::Strategy;
use crate::protocol::profile::topology::Topology;
use crate::protocol::state::clock::Clock;
use crate::server::requests::policy::ConditionalWrites;
use crate::server::{Cluster, Layout, LocalOptions, Node};
use crate::task;

/// The Redis port of the first peer. Each further peer's port is `PORT_STEP` higher. A peer's HTTP port is one above
/// its Redis port.
const RESP_PORT: u16 = 7401;

/// The distance between the ports of consecutive peers.
const PORT_STEP: u16 = 10;

/// The most peers: as many as the dashboard is laid out for.
const NODES_MAX: u16 = 50;

/// How often start-up checks whether the shards are open, and after how long it prints that it is waiting.
const FORMING_POLL_INTERVAL: Duration = Duration::from_millis(20);
const FORMING_NOTICE_TIME: Duration = Duration::from_secs(3);

/// Runs a local in-memory cluster in one process.
///
/// The nodes use QUIC over loopback with a temporary secret. The dashboard and `quorumor link` can cut
/// and slow their links, and stop and start them.
#[derive(Debug, Args)]
pub struct DevArgs {
    /// Number of nodes.
    #[arg(long, value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: u16,

    /// Divide the keys into this many shards, up to 256 [default: every node holds everything].
    #[arg(long, value_name = "N")]
    shards: Option<usize>,

    /// With --shards: how many nodes hold each shard [default: 3].
    #[arg(long, value_name = "R")]
    replicas: Option<usize>,

    /// Network profile to emulate: loopback, lan, wifi, wan, … or a .toml file.
    #[arg(long, value_name = "NAME|FILE", default_value = "loopback")]
    profile: String,

    /// Who gossips with whom: mesh, line, ring, star, grid or tree [default: the profile's edges, or mesh].
    #[arg(long, value_name = "NAME")]
    topology: Option<Topology>,

    /// Consistency mode: eventual or strong.
    #[arg(long, value_name = "MODE", default_value = "eventual")]
    consistency: Mode,

    /// How writes are stamped in eventual mode: lamport or hybrid.
    #[arg(long, default_value = "lamport")]
    clock: Clock,

    /// What eventual mode does with SET NX, pops and the like: refuse, or decide on each peer's local view.
    #[arg(long, value_name = "refuse|local", default_value = "refuse")]
    conditional_writes: ConditionalWrites,

    /// Anti-entropy strategy: push, pull or push-pull.
    #[arg(long, default_value = "push-pull")]
    strategy: Strategy,

    /// Whether eventual mode pushes each write at once. With off, only anti-entropy rounds carry it.
    #[arg(long, value_enum, ignore_case = true, value_name = "on|off", default_value = "on")]
    eager: OnOff,

    /// Time between anti-entropy rounds.
    #[arg(long, value_name = "TIME", default_value = "1s")]
    interval: super::settings::Interval,

    /// Address of the first node's dashboard and HTTP API. Other machines may only look [default: 127.0.0.1:7402].
    #[arg(long, value_name = "ADDR", value_parser = |text: &str| parse::bind_address(text, RESP_PORT + 1))]
    http: Option<SocketAddr>,

    /// A PEM certificate chain. With it, the Redis listener accepts only TLS.
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    tls_cert_file: Option<PathBuf>,

    /// The certificate's private key, in PEM.
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    tls_key_file: Option<PathBuf>,

    /// PEM authorities; Redis clients must then present a certificate from one of them.
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    tls_ca_cert_file: Option<PathBuf>,
}

impl DevArgs {
    fn layout(&self) -> Result<Option<Layout>, String> {
        let (layout, nodes) = (parse::layout(self.shards, self.replicas)?, self.nodes);
        match layout.map(Layout::replicas).filter(|replicas| *replicas > nodes.into()) {
            Some(replicas) => Err(format!(
                "{replicas} replicas of each shard need at least {replicas} nodes: pass \
                 --nodes {replicas} or --replicas {nodes}"
            )),
            None => Ok(layout),
        }
    }
}

/// One peer with its listeners.
struct Peer {
    node: Node,
    /// Closed while the peer is stopped.
    resp: Option<RespListener>,
    /// The port at which `resp` is reopened.
    resp_port: u16,
    tls: Option<Tls>,
    http: HttpListener,
}

impl Peer {
    /// Closes the Redis listener if the peer has been stopped, and reopens it if the peer has been started again.
    async fn update_resp_listener(&mut self) {
        if let Some(resp) = self.resp.take_if(|_| self.node.net().is_offline()) {
            resp.close().await;
        } else if self.resp.is_none() && !self.node.net().is_offline() {
            match open_resp(&self.node, self.resp_port, self.tls.as_ref()) {
                Ok(resp) => {
                    self.resp_port = resp.address().port();
                    log::info!(
                        "{} serves Redis on port {} again",
                        self.node.name(),
                        self.resp_port
                    );
                    self.resp = Some(resp);
                }
                Err(error) => log::error!("{} cannot serve Redis: {error}", self.node.name()),
            }
        }
    }

    async fn close(self) {
        if let Some(resp) = self.resp {
            resp.close().await;
        }
        drop(self.http);
        self.node.close().await;
    }
}

/// An event that wakes the loop in [`run`].
enum Wake {
    Shutdown,
    /// The peer at this index has left the cluster.
    Left(usize),
    /// A peer was stopped or started.
    StoppedOrStarted,
}

/// Runs the cluster until a shutdown signal, or until all peers have left.
pub async fn run(args: DevArgs) -> Exit {
    let shutdown = match Shutdown::listen() {
        Ok(shutdown) => shutdown,
        Err(error) => return Exit::Failed.because(error),
    };
    let (cluster, mut peers) = match start_cluster(&args).await {
        Ok(opened) => opened,
        Err(exit) => return exit,
    };
    let mut shutdown_requested = std::pin::pin!(async {
        shutdown.requested().await;
        Wake::Shutdown
    });
    let announce = async {
        wait_for_shards(&cluster).await;
        // Keep running even if the banner cannot be printed.
        let redis_cli =
            tls::redis_cli(args.tls_cert_file.as_deref(), args.tls_ca_cert_file.as_deref());
        print(&banner(&peers, redis_cli, args.http.is_some()));
        true
    };
    let interrupted = async {
        (&mut shutdown_requested).await;
        false
    };
    // A signal before the banner skips the loop below, and only closes the peers.
    let is_announced = future::or(announce, interrupted).await;
    while is_announced && !peers.is_empty() {
        // Subscribe before updating the listeners, so that a stop or start in between is not missed.
        let next_stop_or_start = cluster.next_stop_or_start();
        for peer in &mut peers {
            peer.update_resp_listener().await;
        }
        let stopped_or_started = async {
            next_stop_or_start.await;
            Wake::StoppedOrStarted
        };
        let left = async { Wake::Left(wait_for_leave(&peers).await) };
        match future::or(&mut shutdown_requested, future::or(left, stopped_or_started)).await {
            Wake::Shutdown => break,
            Wake::Left(index) => peers.remove(index).close().await,
            Wake::StoppedOrStarted => {}
        }
    }
    // Close the peers concurrently, because each can wait a second or more for peers behind a cut or slow link.
    let closing: Vec<_> = peers.into_iter().map(|peer| task::spawn(peer.close())).collect();
    for peer in closing {
        peer.await;
    }
    Exit::Ok
}

/// Waits until every node knows that all shards take requests. Returns at once in an unpartitioned cluster.
async fn wait_for_shards(cluster: &Cluster) {
    let mut notice_at = Some(Instant::now() + FORMING_NOTICE_TIME);
    let sees_shards_open =
        |node: &Node| node.layout().is_none() || node.router().table().table.is_formed();
    while !cluster.nodes().iter().all(sees_shards_open) {
        if notice_at.take_if(|at| *at <= Instant::now()).is_some() {
            print("waiting for the shards to open…\n");
        }
        task::sleep(FORMING_POLL_INTERVAL).await;
    }
}

/// Waits until a peer has left the cluster, and returns its index.
async fn wait_for_leave(peers: &[Peer]) -> usize {
    let mut leaving: Vec<_> = peers.iter().map(|peer| Box::pin(peer.node.left())).collect();
    let has_left = |context: &mut Context<'_>| {
        let left = leaving.iter_mut().position(|left| left.as_mut().poll(context).is_ready());
        left.map_or(Poll::Pending, Poll::Ready)
    };
    future::poll_fn(has_left).await
}

/// Starts the cluster and opens each peer's listeners.
async fn start_cluster(args: &DevArgs) -> Result<(Cluster, Vec<Peer>), Exit> {
    let failed = |error: &dyn std::fmt::Display| Exit::Failed.because(error);
    let profile = net::load_profile(&args.profile).map_err(|error| Exit::Usage.because(error))?;
    if !profile.faults.is_empty() {
        log::warn!("only `compare` applies the profile's `down`; use `quorumor link` here");
    }
    let topology = args.topology.unwrap_or(Topology::of(&profile));
    topology.check(args.nodes.into(), &profile).map_err(|error| Exit::Usage.because(error))?;
    let (certificate, key) = (args.tls_cert_file.as_deref(), args.tls_key_file.as_deref());
    let tls = tls::load(certificate, key, args.tls_ca_cert_file.as_deref())
        .map_err(|error| Exit::Usage.because(error))?;
    let options = LocalOptions {
        names: (0..args.nodes.into()).map(|node| profile.node_name(node, "dev")).collect(),
        profile: Some(profile),
        topology: Some(topology),
        consistency: args.consistency,
        clock: args.clock,
        strategy: args.strategy,
        eager: args.eager == OnOff::On,
        interval: args.interval.0,
        layout: args.layout().map_err(|error| Exit::Usage.because(error))?,
        ..LocalOptions::default()
    };
    let cluster = Cluster::start_local(options).await.map_err(|error| failed(&error))?;
    cluster
        .nodes()
        .iter()
        .for_each(|node| node.requests().set_conditional_writes(args.conditional_writes));
    let mut peers = Vec::new();
    for (index, node) in (0..).zip(cluster.nodes()) {
        let port = RESP_PORT + index * PORT_STEP;
        let resp = open_resp(node, port, tls.as_ref()).map_err(|error| failed(&error))?;
        let http = match args.http.filter(|_| index == 0) {
            Some(address) => open_http_at(&cluster, node, address).await.map_err(|error| {
                failed(&format!(
                    "cannot listen on {address}: {error}; choose another address with --http"
                ))
            })?,
            None => open_http(&cluster, node, port + 1).await.map_err(|error| failed(&error))?,
        };
        let resp_port = resp.address().port();
        peers.push(Peer {
            node: node.clone(),
            resp: Some(resp),
            resp_port,
            tls: tls.clone(),
            http,
        });
    }
    Ok((cluster, peers))
}

/// Opens the listener at `port`, or at a free one if that is taken.
fn open_resp(node: &Node, port: u16, tls: Option<&Tls>) -> Result<RespListener, OpenError> {
    let open = |port| {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let threads = 1;
        RespListener::open_with(
            node.clone(),
            address,
            RespSettings::default(),
            tls.cloned(),
            threads,
        )
    };
    open(port).or_else(|_| open(0))
}

/// Opens the HTTP listener of a node on loopback, at `port` or a free one.
pub(super) async fn open_http(
    cluster: &Cluster,
    node: &Node,
    port: u16,
) -> std::io::Result<HttpListener> {
    let open = |port| open_http_at(cluster, node, (Ipv4Addr::LOCALHOST, port).into());
    match open(port).await {
        Ok(http) => Ok(http),
        Err(_) => open(0).await,
    }
}

async fn open_http_at(
    cluster: &Cluster,
    node: &Node,
    address: SocketAddr,
) -> std::io::Result<HttpListener> {
    let http = HttpListener::open_in(cluster, node.clone(), address, HttpAccess::default()).await?;
    http.enable_comparison(super::compare::dashboard::compare);
    Ok(http)
}

/// Formats the peers' addresses and some first commands. `has_http_flag` says whether the user gave `--http`.
fn banner(peers: &[Peer], redis_cli: &str, has_http_flag: bool) -> String {
    let is_reachable_from_lan = peers.iter().any(|peer| !peer.http.address().ip().is_loopback());
    let audience =
        if is_reachable_from_lan { "other machines may watch" } else { "this machine only" };
    let mut lines = vec![format!(
        "quorumor {} · {} peers in memory, {audience}, until Ctrl-C\n",
        env!("CARGO_PKG_VERSION"),
        peers.len()
    )];
    for Peer { node, resp_port, http, .. } in peers {
        lines.push(format!(
            "  {:<5} http://{}/status   {redis_cli} -p {resp_port}",
            node.name(),
            reachable(http.address())
        ));
    }
    if !has_http_flag
        && peers.first().is_some_and(|peer| peer.http.address().port() != RESP_PORT + 1)
    {
        lines.push(format!(
            "\nport {} is in use: pass one of the HTTP addresses above to `quorumor status` and other commands",
            RESP_PORT + 1
        ));
    }
    if let (Some(first), Some(last)) = (peers.first(), peers.last()) {
        let [first_flag, last_flag] = [first, last].map(|peer| http_flag(peer.http.address()));
        lines.push(format!("\ndashboard: http://{}/", reachable(first.http.address())));
        lines.push(if first.node.config().eager {
            format!(
                "\nwrite at one, read at another:\n  quorumor set note hello --wait{first_flag}\n  \
                 quorumor get note{last_flag}"
            )
        } else {
            format!(
                "\nwrite at one, and read at all until the rounds have carried it:\n  \
                 quorumor set note hello{first_flag}\n  quorumor get note --all{first_flag}"
            )
        });
        lines.extend(
            first.node.layout().map(|it| shard_hints(it, peers.len(), first.http.address())),
        );
    }
    lines.join("\n") + "\n"
}

/// Returns the banner's suggestions for a partitioned cluster of `nodes` peers, one of which listens at `http`.
fn shard_hints(layout: Layout, nodes: usize, http: SocketAddr) -> String {
    let (shards, replicas, shard) = (layout.shards(), layout.replicas(), layout.shard_of(b"note"));
    let mut hints = format!(
        "\nshards: {shards}, each on {replicas} of {nodes} peers; `note` is in shard {shard}. See who holds it:\n  \
         quorumor shards {http}\n\
         then stop those peers on the dashboard, one by one, and read it again"
    );
    if replicas == nodes {
        hints += &format!(
            "\n\nevery peer holds every shard: to spread them, pass --nodes {}",
            2 * nodes
        );
    }
    hints
}
