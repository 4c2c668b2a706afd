//! `quorumor facetwit`: runs FaceTwit, the teaching application, in one of three ways:
//!
//! - By default, on three in-memory peers in this process.
//! - With `--class`, on such a cluster for each pair of students; see `class`.
//! - With a secret, as one peer of a *group*, which is a cluster of students' laptops; see `group`.

mod class;
mod group;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use async_std::net::TcpListener;
use clap::Args;
use futures_lite::future;

use super::defaults::HTTP_PORT;
use super::exit::print;
use super::join::JoiningProgram;
use super::node::occupied;
use super::settings::{PeerAddress, Settings, parse};
use super::shutdown::Shutdown;
use super::{Exit, invite, join, node};
use crate::api::http::{HttpAccess, HttpListener};
use crate::classroom::Site;
use crate::net::Guards;
use crate::net::invitation::Code;
use crate::server::Cluster;

/// The default port of the page.
const PAGE_PORT: u16 = 7403;

/// Headings in the help.
const CLASS: &str = "For a class, one machine for all";
const LAN: &str = "On a LAN, one peer a laptop";

/// Arguments of `quorumor facetwit`.
#[derive(Debug, Args)]
pub(super) struct FaceTwitArgs {
    /// Address of the page. Anyone who can connect may post and run steps [default: 127.0.0.1:7403,
    /// or a free port; with --class, 0.0.0.0].
    #[arg(long, value_name = "ADDR", value_parser = |text: &str| parse::bind_address(text, PAGE_PORT))]
    page: Option<SocketAddr>,

    /// Address of the dashboard and the HTTP API [default: 127.0.0.1:7402, or a free port].
    #[arg(long, value_name = "ADDR", value_parser = |text: &str| parse::bind_address(text, HTTP_PORT))]
    http: Option<SocketAddr>,

    /// Lets each pair of students open a room with three peers of its own, from any browser on the LAN.
    #[arg(long, help_heading = CLASS)]
    #[arg(conflicts_with_all = ["http", "create", "secret_file", "join", "name", "cluster", "listen", "peer", "data"])]
    class: bool,

    /// The most rooms at once.
    #[arg(long, value_name = "N", default_value_t = 40, requires = "class", help_heading = CLASS)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=200))]
    rooms: u16,

    /// Closes a room after this time without an open page.
    #[arg(long, value_name = "TIME", default_value = "30m", requires = "class", help_heading = CLASS)]
    #[arg(value_parser = class::parse_idle_time)]
    idle: Duration,

    /// Runs the first peer of a group, and prints a code for the other laptops.
    #[arg(long, conflicts_with_all = ["join", "secret_file"], help_heading = LAN)]
    create: bool,

    /// Runs one peer that joins the cluster with this secret, from `quorumor keygen`.
    #[arg(long, value_name = "FILE", value_parser = parse::path(), help_heading = LAN)]
    secret_file: Option<PathBuf>,

    /// Asks for a code from --create or `quorumor invite`, and runs one peer that joins with it. Later starts in this
    /// folder need no flag.
    #[arg(long, value_name = "CODE", help_heading = LAN)]
    join: Option<Option<Code>>,

    /// The peer's display name [default: the host name].
    #[arg(long, help_heading = LAN)]
    name: Option<String>,

    /// The cluster's name; it keeps groups apart [default: quorumor].
    #[arg(long, help_heading = LAN)]
    cluster: Option<String>,

    /// QUIC (UDP) address for peers [default: 0.0.0.0:7400].
    #[arg(long, value_name = "ADDR", help_heading = LAN)]
    listen: Option<parse::Listen>,

    /// Peers to dial if LAN discovery finds none, comma-separated or repeated.
    #[arg(long, value_name = "ADDR", value_delimiter = ',', help_heading = LAN)]
    peer: Vec<PeerAddress>,

    /// The data directory; created if missing. If another group has used it, the next number is
    /// appended [default: quorumor-data].
    #[arg(long, value_name = "DIR", value_parser = parse::path(), help_heading = LAN)]
    data: Option<PathBuf>,

    /// Lets every member cut and delay this peer's links, which the guided steps need.
    #[arg(long, help_heading = LAN)]
    allow_faults: bool,
}

impl FaceTwitArgs {
    pub(super) fn is_class(&self) -> bool {
        self.class
    }
}

/// Runs until Ctrl-C or SIGTERM.
pub(super) async fn run(args: FaceTwitArgs) -> Exit {
    if args.class {
        return class::run(&args).await.unwrap_or_else(|exit| exit);
    }
    let mut shutdown = match Shutdown::listen() {
        Ok(shutdown) => shutdown,
        Err(error) => return Exit::Failed.because(error),
    };
    let (settings, prints_join_code) =
        match shutdown.interrupts(Box::pin(resolve_settings(&args))).await {
            Ok(resolved) => resolved,
            Err(exit) => return exit,
        };
    let cluster = match Box::pin(start(&settings)).await {
        Ok(cluster) => cluster,
        Err(exit) => return exit,
    };
    let exit = serve(&args, &settings, &cluster, shutdown, prints_join_code)
        .await
        .unwrap_or_else(|exit| exit);
    cluster.close().await;
    exit
}

/// Resolves the settings by creating, joining or resuming a group (a cluster of students' laptops), if there is one.
/// Also returns whether to print an invitation code.
async fn resolve_settings(args: &FaceTwitArgs) -> Result<(Settings, bool), Exit> {
    let settings = settings_from_flags(args);
    let listen = [("--listen", settings.listen_with_secret())];
    // `in_use_message` reports a taken port, and a directory in use if it is given one. Only the port is a reason to
    // fail, because a new group simply takes the next directory. So the first call checks the port alone. If it is
    // taken, the second call builds the full message, which also mentions the directory.
    if (args.create || args.join.is_some() || args.secret_file.is_some())
        && occupied::in_use_message(None, &listen, None).is_some()
        && let Some(report) = occupied::in_use_message(settings.data_directory(), &listen, None)
    {
        return Err(Exit::Failed.because(report));
    }
    if args.create {
        group::create(settings)
    } else {
        let code = join::code_of(args.join, group::exists(&settings)).await?;
        Ok((group::resolve_settings(settings, code).await?, false))
    }
}

fn settings_from_flags(args: &FaceTwitArgs) -> Settings {
    Settings {
        secret_file: args.secret_file.clone(),
        name: args.name.clone(),
        cluster: args.cluster.clone(),
        listen: args.listen,
        peer: args.peer.iter().cloned().map(Some).collect(),
        data: args.data.clone(),
        allow_faults: args.allow_faults,
        ..Settings::default()
    }
}

/// Starts one peer of a group if there is a secret, and otherwise three in-memory peers.
async fn start(settings: &Settings) -> Result<Cluster, Exit> {
    if settings.secret_file.is_none() {
        let Settings { name, cluster, listen, peer, data, .. } = settings;
        if name.is_some()
            || cluster.is_some()
            || listen.is_some()
            || !peer.is_empty()
            || data.is_some()
        {
            return Err(Exit::Usage.because(
                "--name, --cluster, --listen, --peer and --data are for a peer on a LAN: add --create, --join or \
                 --secret-file FILE",
            ));
        }
        return Site::start_peers().await.map_err(|error| Exit::Failed.because(error));
    }
    let settings = node::guards::with_remembered(settings.clone())?;
    let guards = node::guards::policy(&settings).active;
    if guards != Guards::default() {
        return Err(Exit::Refused.because(format!(
            "the data directory has {guards}, which FaceTwit does not use: pass another --data"
        )));
    }
    let node = node::start(&settings).await?;
    if let Some(layout) = node.layout() {
        node.close().await;
        return Err(Exit::Usage.because(format!(
            "the data directory belongs to a partitioned cluster ({layout}), and FaceTwit needs \
             every peer to hold every key: pass another --data, or run `quorumor node` with this one"
        )));
    }
    Ok(Cluster::of(node))
}

/// Opens the dashboard and the page, prints their addresses, and serves until a signal or until the node ends.
async fn serve(
    args: &FaceTwitArgs,
    settings: &Settings,
    cluster: &Cluster,
    shutdown: Shutdown,
    prints_join_code: bool,
) -> Result<Exit, Exit> {
    let node = cluster.nodes().first().expect("both kinds of cluster have a node");
    let open =
        |address| HttpListener::open_in(cluster, node.clone(), address, HttpAccess::default());
    let http = bind("--http", args.http, Ipv4Addr::LOCALHOST, HTTP_PORT, open).await?;
    invite::register_route(&http, node, settings, JoiningProgram::FaceTwit);
    let listener =
        bind("--page", args.page, Ipv4Addr::LOCALHOST, PAGE_PORT, TcpListener::bind).await?;
    let page = listener.local_addr().map_err(|error| Exit::Failed.because(error))?;
    let dashboard = url(http.address());

    let peers = if cluster.is_local() {
        "3 peers in memory".to_owned()
    } else {
        let data = settings.data_directory().map(|it| format!(", data in {}", it.display()));
        format!("peer {} on UDP {}{}", node.name(), node.address(), data.unwrap_or_default())
    };
    let warning = if page.ip().is_loopback() {
        ""
    } else {
        "  (NO PASSWORD: open to anyone who can connect)"
    };
    print(&format!(
        "quorumor {} · FaceTwit · {peers}, until Ctrl-C\n\n  page       {}{warning}\n  dashboard  {dashboard}\n",
        env!("CARGO_PKG_VERSION"),
        url(page),
    ));

    let invitation = Box::pin(async {
        if prints_join_code {
            print("\n");
            invite::serve_initial(&http, node, settings, JoiningProgram::FaceTwit).await;
        }
        future::pending().await
    });
    let served = future::or(Site::serve(cluster.clone(), listener), invitation);
    let exit = Box::pin(node::wait_for_end(node, future::or(shutdown.requested(), served))).await;
    http.close().await;
    Ok(exit)
}

/// Listens on the `given` address. Without one, tries `port` at `host`, and then a free port. An error names `flag`.
async fn bind<T, F: Future<Output = io::Result<T>>>(
    flag: &str,
    given: Option<SocketAddr>,
    host: Ipv4Addr,
    port: u16,
    open: impl Fn(SocketAddr) -> F,
) -> Result<T, Exit> {
    let address = given.unwrap_or((host, port).into());
    let opened = match open(address).await {
        Err(_) if given.is_none() => open((host, 0).into()).await,
        opened => opened,
    };
    opened.map_err(|error| {
        let advice = format!("choose another address with {flag}");
        Exit::Failed.because(format!("cannot listen on {address}: {error}; {advice}"))
    })
}

fn url(address: SocketAddr) -> String {
    format!("http://{}/", super::addresses::reachable(address))
}
