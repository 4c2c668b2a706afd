//! `quorumor node`: resolves the settings, starts one node with its listeners, and shuts it down cleanly.
//!
//! A setting that the flags and the `--config` file leave unset may come from two more places:
//!
//! - The data directory, in which `--create` and `--join` store the secret and the cluster's settings (module
//!   `stored`), and which remembers the password file and the TLS files (module `guards`).
//! - The other `--instance` nodes in the same folder (module `siblings`).

mod banner;
pub(super) mod guards;
pub(super) mod last_directory;
mod notify;
pub(super) mod occupied;
pub(super) mod prepare;
mod reload;
pub(super) mod siblings;

use std::fmt;
use std::io::IsTerminal;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use clap::Args;
use futures_lite::future;
use serde::Serialize;

use self::banner::StartContext;
use self::prepare::{Prepared, Problems, prepare};
use super::exit::{print, with_sources};
use super::join::JoiningProgram;
use super::settings::{Settings, parse};
use super::shutdown::Shutdown;
use super::stored::{self, JoinFiles};
use super::{Exit, invite, join, output_file};
use crate::api::http::HttpListener;
use crate::api::resp::listener::RespListener;
use crate::api::resp::settings::{CLIENTS_MAX, Settings as RespSettings};
use crate::api::resp::tls::Tls;
use crate::embed::DRAIN_TIMEOUT;
use crate::embed::joined;
use crate::embed::password::{PlainPassword, store_token};
use crate::net::invitation::Code;
use crate::server::{Node, NodeConfig, StartError};
use crate::storage::{StorageError, lock_holder};

/// Runs one node until Ctrl-C or SIGTERM.
///
/// Without a secret it serves only this machine; --instance starts more nodes there. It stores data in its data
/// directory and catches up from its peers after a restart. SIGHUP reloads the TLS files.
#[derive(Debug, Args)]
pub struct NodeArgs {
    #[command(flatten)]
    settings: Settings,

    /// A TOML file whose keys are these flags' names (name = "ada", peer = ["10.0.0.1"], …).
    #[arg(long, value_name = "FILE", env = "QUORUMOR_CONFIG")]
    #[arg(value_parser = parse::path())]
    config: Option<PathBuf>,

    /// Creates a cluster: stores a new secret in the data directory, and prints a code for the other machines.
    /// With --secret-file it stores that one. A used directory keeps its data and members. Later starts need only this machine's own flags.
    #[arg(long, conflicts_with = "join")]
    create: bool,

    /// Asks for the code that a member has printed, and joins its cluster. The secret is kept in the data
    /// directory, so later starts need only this machine's own flags.
    ///
    /// A script can pipe the code to standard input. Other accounts can see a CODE on the command line.
    #[arg(long, value_name = "CODE", env = "QUORUMOR_JOIN", hide_env_values = true)]
    join: Option<Option<Code>>,
}

/// The JSON content of `--ready-file`: the bound addresses.
#[derive(Serialize)]
struct ReadyFile {
    listen: SocketAddr,
    resp: SocketAddr,
    http: SocketAddr,
}

/// A node with its listeners.
struct ServingNode {
    node: Node,
    resp: RespListener,
    http: HttpListener,
    tls: Option<Tls>,
}

/// Runs a node until a shutdown signal, or until it leaves the cluster or halts.
pub async fn run(args: NodeArgs) -> Exit {
    let config = args.config.clone();
    let (mut shutdown, reloads) = match Shutdown::listen_with_reloads() {
        Ok(signals) => signals,
        Err(error) => return Exit::Failed.because(error),
    };
    let (settings, start_context) =
        match shutdown.interrupts(Box::pin(resolve_settings(args))).await {
            Ok(resolved) => resolved,
            Err(exit) => return exit,
        };
    let sources = reload::Sources::new(config, &settings);
    let serving = match start_serving(&settings).await {
        Ok(serving) => serving,
        Err(exit) => return exit,
    };
    disable_purge_delay_if_low_memory(serving.node.config().memory_bytes_max);
    siblings::announce(&serving.node, &settings);
    // Remember this directory for later starts. The banner may point out the one that was used before.
    let previous_directory = last_directory::replace_record(&settings);
    // Keep running even if the banner cannot be printed.
    print(&banner::text(&serving, &settings, &start_context, previous_directory));
    // Flush first, because scripts read the banner as soon as the ready file exists.
    crate::task::spawn_blocking(super::terminal::flush).await;
    if let Some(path) = &settings.ready_file
        && let Err(error) = write_ready(path, &serving)
    {
        return Exit::Failed.because(format!("cannot write {}: {error}", path.display()));
    }
    // These futures run beside the node and never complete, so that only a signal ends `stop`. The first tells a
    // service manager, such as systemd, that the node has started.
    let notify_started = Box::pin(async {
        notify::when_started(&serving.node).await;
        future::pending().await
    });
    // After `--create`, print a join code and admit the machines that use it. After `--join --merge`, replace the
    // stored secret with the new cluster's once the node replicates with that cluster.
    let invite_or_merge = Box::pin(async {
        if start_context.prints_join_code {
            invite::serve_initial(&serving.http, &serving.node, &settings, JoiningProgram::Node)
                .await
        } else {
            stored::finish_merge(&serving.node, &settings).await
        }
        future::pending().await
    });
    let stop = future::or(
        future::or(shutdown.requested(), notify_started),
        future::or(invite_or_merge, reload::on_signals(reloads, &serving, &settings, &sources)),
    );
    let exit = wait_for_end(&serving.node, stop).await;
    if let Some(path) = &settings.ready_file {
        // The node is no longer ready. Ignore errors, because the file may have been removed already.
        let _ = output_file::remove(path);
    }
    serving.resp.close().await;
    serving.http.close().await;
    // Only after a clean stop, give the peers time to receive this node's last writes.
    if exit == Exit::Ok {
        serving.node.drain(DRAIN_TIMEOUT).await;
    }
    serving.node.close().await;
    exit
}

/// Makes the allocator return freed memory to the system immediately if the memory limit is small. By default mimalloc
/// waits a while before it does that (its *purge delay*). With large values it then keeps about 50 MB of freed memory,
/// which a small limit has no room for.
fn disable_purge_delay_if_low_memory(limit: Option<usize>) {
    const LOW_MEMORY_BYTES_MAX: usize = 200 << 20;
    if limit.is_some_and(|it| it <= LOW_MEMORY_BYTES_MAX)
        && std::env::var_os("MIMALLOC_PURGE_DELAY").is_none()
    {
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    }
}

/// Gathers the settings from the flags, the file, the data directory and the siblings. This also carries out `--create`
/// and `--join`.
async fn resolve_settings(args: NodeArgs) -> Result<(Settings, StartContext), Exit> {
    let settings = args.settings.with_config_file(args.config.as_deref())?;
    check_not_in_use(&settings, args.create, args.join.is_some())?;
    // The banner describes the directory as it was found, so examine it before anything is stored in it.
    let is_new_directory = settings.data_directory().is_some_and(last_directory::is_new);
    let existing_data_notice =
        settings.data_directory().filter(|_| args.create).and_then(banner::describe_kept_data);
    let has_cluster =
        settings.data_directory().is_some_and(|it| JoinFiles::JOINED.secret_file(it).exists());
    let is_member = |data: &Path| joined::was_invited(data) || joined::knows_members(data);
    // A member would refuse any other code, and a container that restarts has nobody at its terminal.
    let skips_prompt = args.join == Some(None)
        && has_cluster
        && !settings.merge
        && settings.data_directory().is_some_and(is_member)
        && std::io::stdin().is_terminal();
    if skips_prompt {
        eprintln!(
            "this directory has joined a cluster already; to join another, name a new one with --data"
        );
    }
    let code = join::code_of(args.join.filter(|_| !skips_prompt), has_cluster).await?;
    if code.is_none() {
        siblings::copy_secret(&settings)?;
    }
    // Storing returns whether to invite other machines, which is so if the directory records no other member.
    let prints_join_code =
        args.create && stored::store_secret_and_settings(&settings, stored::NO_HEADING)?;
    let settings = join::resolve_settings(settings, code, JoiningProgram::Node).await?;
    let mut problems = Problems::default();
    let settings = prepare::complete(settings, false, &mut problems);
    if !problems.0.is_empty() {
        return Err(problems.into());
    }
    Ok((settings, StartContext { is_new_directory, prints_join_code, existing_data_notice }))
}

/// Refuses to start if the data directory or one of the ports is in use. If the settings are also invalid, it returns
/// `Ok`, so that the start goes on and reports that more important error instead.
fn check_not_in_use(
    settings: &Settings,
    has_create_flag: bool,
    has_join_flag: bool,
) -> Result<(), Exit> {
    let data = settings.data_directory();
    // The default listen address depends on whether the node has a secret. `--create` and `--join` have not run yet, so
    // predict that.
    let has_secret_from_flags = has_create_flag || has_join_flag || settings.secret_file.is_some();
    let is_locked = data.and_then(lock_holder).is_some();
    let has_secret =
        has_secret_from_flags || data.is_some_and(|it| JoinFiles::JOINED.secret_file(it).exists());
    let addresses = |settings: &Settings| {
        [
            ("--listen", settings.listen_with(has_secret)),
            ("--resp", settings.resp()),
            ("--http", settings.http()),
        ]
    };
    let are_settings_valid = || prepare(settings, has_secret).is_ok();
    // If a running node has the directory, suggest the lowest free `--instance`.
    let free_instance = siblings::lowest_free_instance(settings).filter(|_| is_locked);
    let instance_addresses = addresses(&Settings { instance: free_instance, ..settings.clone() });
    let suggested_instance = free_instance.map(|instance| (instance, &instance_addresses[..]));
    // If the ports are taken, and this node has neither a cluster nor peers, the user probably wants it to join the
    // node that has those ports. So add a hint on how to do that. If the directory is locked, the report already
    // suggests an instance.
    let has_cluster_or_peers = (has_secret && !has_create_flag) || !settings.peer.is_empty();
    match occupied::in_use_message(data, &addresses(settings), suggested_instance).filter(|_| are_settings_valid()) {
    None => Ok(()),
    Some(report) if is_locked || has_cluster_or_peers => Err(Exit::Failed.because(report)),
        Some(report) if data.is_none() => Err(Exit::Failed.because(format!(
            "{report}\nFor another member of that node's cluster, add --peer 127.0.0.1:{}",
            settings.listen().port()
        ))),
        Some(report) => Err(Exit::Failed.because(format!(
            "{report}\nFor another member of that node's cluster, run `quorumor node --instance 2` in its folder"
        ))),
    }
}

/// Waits until `stop` completes, or the node leaves the cluster or stops by itself.
pub(super) async fn wait_for_end(node: &Node, stop: impl Future<Output = ()>) -> Exit {
    let ended = async {
        future::or(stop, node.left()).await;
        Exit::Ok
    };
    // `gave_way` completes if an older node turns out to have this node's identity.
    let duplicate_identity = async { Exit::Refused.because(node.gave_way().await) };
    let halted = async { Exit::Refused.because(node.halted().await) };
    future::or(ended, future::or(duplicate_identity, halted)).await
}

/// Starts the node and dials its peers, without client listeners or a password.
pub(super) async fn start(settings: &Settings) -> Result<Node, Exit> {
    let Prepared { config, .. } = prepare(settings, false)?;
    start_prepared(settings, config, None).await
}

async fn start_prepared(
    settings: &Settings,
    mut config: NodeConfig,
    password: Option<PlainPassword>,
) -> Result<Node, Exit> {
    if let Some(password) = password.filter(|_| config.secret.is_none()) {
        config.password_key = Some(password.link_key().await);
    }
    settings.data_directory().map(occupied::check_owner).transpose()?;
    let node = Node::start(config).await.map_err(|error| {
        if is_salvageable(&error) {
            Exit::Failed.because(format!("{error} (--salvage starts with the readable data)"))
        } else {
            Exit::Failed.because(error)
        }
    })?;
    for peer in settings.peer.iter().flatten() {
        node.dial_host(&peer.host, peer.port);
    }
    Ok(node)
}

/// Starts the node and opens its Redis and HTTP listeners.
async fn start_serving(settings: &Settings) -> Result<ServingNode, Exit> {
    let Prepared { config, password, token, access, tls } = prepare(settings, false)?;
    let node = start_prepared(settings, config, password.clone()).await?;
    node.evictor().set_policy(settings.maxmemory_policy.unwrap_or_default());
    node.requests().set_conditional_writes(settings.conditional_writes.unwrap_or_default());
    let bind_error = |flag: &str, error: &dyn fmt::Display| {
        Exit::Failed.because(format!("{error}; choose another address with {flag}"))
    };
    let resp_settings = RespSettings {
        password: password.as_ref().map(PlainPassword::verifier),
        protected: access.settings.protected,
        clients_max: settings.max_clients.map_or(CLIENTS_MAX, NonZeroUsize::get),
        ..RespSettings::default()
    };
    let (clients_max, threads) = (resp_settings.clients_max, settings.threads.unwrap_or(1));
    let address = settings.resp();
    let resp = RespListener::open_with(node.clone(), address, resp_settings, tls.clone(), threads)
        .map_err(|error| bind_error("--resp", &with_sources(&error)))?;
    // Compare `clients_max` with the number of clients that the limit on open files has room for.
    match crate::system::client_files() {
        0 => {
            return Err(Exit::Failed.because(format!(
                "the limit on open files has no room for clients beside {threads} threads; \
                 lower --threads, or raise the limit with `ulimit -n`"
            )));
        }
        clients_allowed if clients_allowed < clients_max => log::warn!(
            "the limit on open files allows only {clients_allowed} Redis clients; `ulimit -n` raises it"
        ),
        _ => {}
    }
    let address = settings.http();
    let http =
        HttpListener::open_with_access(node.clone(), address, access).await.map_err(|error| {
            bind_error("--http", &format!("cannot listen for HTTP on {address}: {error}"))
        })?;
    guards::remember_password(
        &node,
        settings,
        password.as_ref(),
        &[resp.address(), http.address()],
    )?;
    if let Some((directory, token)) = node.directory().zip(token) {
        store_token(directory, &token, http.address());
    }
    // Lets the dashboard run `compare`.
    http.enable_comparison(super::compare::dashboard::compare);
    invite::register_route(&http, &node, settings, JoiningProgram::Node);
    Ok(ServingNode { node, resp, http, tls })
}

/// Whether `--salvage` can get past this error, which is so only for damaged or missing files in the data directory.
pub(super) fn is_salvageable(error: &StartError) -> bool {
    matches!(
        error,
        StartError::Identity { .. }
            | StartError::Storage(
                StorageError::Damaged { .. }
                    | StorageError::Rejected { .. }
                    | StorageError::Incomplete { .. }
            )
    )
}

/// Writes the ready file atomically.
fn write_ready(path: &Path, serving: &ServingNode) -> std::io::Result<()> {
    let ready = ReadyFile {
        listen: serving.node.address(),
        resp: serving.resp.address(),
        http: serving.http.address(),
    };
    let text = serde_json::to_string(&ready)?;
    output_file::write(path, |to| writeln!(to, "{text}"))
}
