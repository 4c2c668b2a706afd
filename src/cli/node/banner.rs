//! The banner that a node prints at its start: its addresses, and what to do next.
//!
//! It omits the consistency mode, which the node has yet to learn from its peers. The log reports later whether the
//! node is serving.

use std::path::{Path, PathBuf};

use super::ServingNode;
use super::last_directory::PreviousDirectory;
use super::{guards, siblings};
use crate::cli::addresses::as_peers;
use crate::cli::defaults::{DATA_DIRECTORY, HTTP_PORT, http_flag};
use crate::cli::instance::Instance;
use crate::cli::settings::{HttpAuth, Settings, YesNo, tls};
use crate::cli::stored::{self, JoinFiles};
use crate::protocol::model::config::Durability;
use crate::server::Node;
use crate::server::admin::cluster_file::ClusterRecord;
use crate::system::advice::quoted;
use crate::text::time::format_duration;
use crate::text::{counted, printable, short_id};

const HOW_TO_JOIN: &str = "to join a cluster on the LAN: run `quorumor invite` on a member, and restart this node with --join";

/// How a start differs from a plain restart.
pub(super) struct StartContext {
    /// No node has run in the data directory before.
    pub(super) is_new_directory: bool,
    /// The node prints a code for other machines after the banner.
    pub(super) prints_join_code: bool,
    /// A message on what `--create` kept, if the directory had been used before.
    pub(super) existing_data_notice: Option<String>,
}

/// Tells the user that `--create` keeps the data and members of an existing directory. Returns `None` if the directory
/// has neither. Call it before the secret is stored.
pub(super) fn describe_kept_data(data: &Path) -> Option<String> {
    if !stored::is_used(data) {
        return None;
    }
    let secret = if JoinFiles::JOINED.secret_file(data).exists() {
        "kept the secret,"
    } else {
        "stored a secret and kept"
    };
    let members = match ClusterRecord::read(data).map_or(0, |it| it.membership.members.len()) {
        0 => "this node's identity".to_owned(),
        count => format!(
            "{}\nit prints no code for an existing cluster, but `quorumor invite` does",
            counted(count, "other member")
        ),
    };
    Some(format!(
        "\nthis directory was used before: --create {secret} the data and {members}\n\
         to start a new, empty cluster, stop this node and repeat the command with --data NEW_DIRECTORY\n"
    ))
}

/// Formats the whole banner. `previous` is another data directory in which this user last ran a node.
pub(super) fn text(
    serving: &ServingNode,
    settings: &Settings,
    start: &StartContext,
    previous: Option<PreviousDirectory>,
) -> String {
    // Suggest the previous data directory only if this start may be a mistake: this directory is new, the previous one
    // has a secret that these settings lack (`is_preferred`), or the user gave no `--data`. A node with `--peer` or a
    // further `--instance` is meant to be a separate one.
    let previous = previous.filter(|previous| {
        (start.is_new_directory || previous.is_preferred || settings.data.is_none())
            && settings.peer.is_empty()
            && settings.instance() == Instance::FIRST
    });
    let advice = match &previous {
        _ if start.prints_join_code => String::new(),
        // The user probably meant the previous directory, so do not suggest starting a new cluster here.
        Some(previous)
            if previous.is_preferred && stored::missing_secret_warning(settings).is_none() =>
        {
            format!("\n{HOW_TO_JOIN}")
        }
        _ => add_peer_advice(&serving.node, settings),
    };
    let previous = previous.map_or_else(String::new, |previous| {
        format!("\nan earlier node used another directory; if you meant that one, stop this node and run:\n  {}\n", previous.command())
    });
    let existing_data_notice = start.existing_data_notice.as_deref().unwrap_or_default();
    format!(
        "{}{previous}{existing_data_notice}{advice}\n",
        summary(serving, settings, start.is_new_directory)
    )
}

/// Formats the node's identity, addresses and access rules, with a first command to try.
fn summary(serving: &ServingNode, settings: &Settings, is_new_directory: bool) -> String {
    let ServingNode { node, resp, http, .. } = serving;
    let config = node.config();
    let security = match config.secret {
        Some(_) if settings.second_secret_file.is_some() => {
            "rotating: either of two secrets is accepted"
        }
        Some(_) => "peers authenticate with the secret",
        None if settings.password_file().is_some() => {
            "no secret: this machine only, with the same password"
        }
        None => "no secret: this machine only",
    };
    let discovery = if config.discovery { "LAN discovery on" } else { "LAN discovery off" };
    let redis_access = redis_access(settings, resp.address().ip().is_loopback());
    let http_access = http_access(settings, http.address().ip().is_loopback());
    let shards = node.layout().map_or_else(String::new, |layout| {
        let (shards, replicas) = (layout.shards(), layout.replicas());
        format!("  shards {shards}, each on {replicas} of the nodes  (quorumor shards)\n")
    });
    let [certificate, _, client_ca] = settings.tls_files();
    let redis_cli = tls::redis_cli(certificate, client_ca);
    // Commands find the password file through the data directory, if there is one.
    let password = settings.password_file().filter(|_| settings.data_directory().is_none());
    let password = password.map(|file| quoted(&file.to_string_lossy()));
    let password = password.map(|file| format!(" --password-file {}", printable(&file)));
    // The flag with which other commands reach this node.
    let instance = settings.instance();
    let has_default_http =
        settings.http.is_none() && http.address().port() == instance.default_port(HTTP_PORT);
    let node_flag = if instance != Instance::FIRST && has_default_http {
        format!(" --instance {instance}")
    } else {
        http_flag(http.address())
    };
    let flags = node_flag + &password.unwrap_or_default();
    let faults = if settings.allow_faults { "; link faults are allowed" } else { "" };
    format!(
        "quorumor {} · {} ({}) in cluster {}\n  data   {}\n{shards}  \
         peers  {}  (QUIC; {security}; {discovery})\n  \
         write  quorumor set greeting hello{flags}\n  read   quorumor get greeting{flags}\n  \
         redis  {}  ({redis_cli} -p {}; {redis_access})\n  \
         http   http://{http}/status  ({http_access})\n  watch  http://{http}/  (the dashboard{faults})\n",
        env!("CARGO_PKG_VERSION"),
        config.name,
        short_id(node.id()),
        config.cluster,
        describe_data(node, is_new_directory),
        node.address(),
        resp.address(),
        resp.address().port(),
        http = http.address(),
    )
}

/// Describes who can use the Redis listener.
fn redis_access(settings: &Settings, is_loopback: bool) -> &'static str {
    let is_unprotected = settings.protected_mode == Some(YesNo::No);
    let guards = guards::policy(settings).active;
    match (guards.password, is_loopback) {
        (true, _) => "password required",
        (false, _) if guards.client_certificates && (is_loopback || is_unprotected) => {
            "client certificate required"
        }
        (false, true) => "no password: this machine only",
        (false, false) if is_unprotected => "NO PASSWORD: open to anyone who can connect",
        (false, false) => "no password: clients of other machines are refused",
    }
}

/// Describes who can use the HTTP listener.
fn http_access(settings: &Settings, is_loopback: bool) -> &'static str {
    let is_unprotected = settings.protected_mode == Some(YesNo::No);
    let guards = guards::policy(settings).active;
    let authenticates_local = settings.http_auth != Some(HttpAuth::Remote);
    match (guards.password || guards.client_certificates, is_loopback) {
        (true, _) if authenticates_local && guards.password => {
            "status is open; backup and admin need the password"
        }
        (true, _) if authenticates_local && settings.data_directory().is_none() => {
            "status is open; backup and admin are closed without --requirepass-file or --http-auth remote"
        }
        (true, _) if authenticates_local => {
            "status is open; backup and admin need http.token in the data directory"
        }
        (true, true) => "this machine only, WITHOUT THE PASSWORD, because of --http-auth remote",
        (false, true) => "this machine only",
        (true, false) => {
            "status is open; backup and admin need the password, except on this machine"
        }
        (false, false) if is_unprotected => {
            "STATUS, BACKUP AND RESTORE are open to anyone who can connect"
        }
        (false, false) => "status and metrics are open to anyone who can connect",
    }
}

/// Describes the data directory and its durability.
fn describe_data(node: &Node, is_new_directory: bool) -> String {
    let Some(storage) = node.status().storage else {
        return "in memory only: unreplicated data is lost when this node stops".to_owned();
    };
    let durability = match storage.durability {
        Durability::Always => "durable before the reply".to_owned(),
        _ => format!("durable within {}", format_duration(storage.sync_interval)),
    };
    let recovered = match storage.recovered_cells {
        _ if is_new_directory => "; a NEW directory".to_owned(),
        0 => String::new(),
        cells => format!("; {cells} entries read in {:.1} s", storage.recovered_seconds),
    };
    let path = std::path::absolute(&storage.directory).unwrap_or_else(|_| storage.directory.into());
    format!("{}  ({durability}{recovered})", printable(&path.to_string_lossy()))
}

/// Returns advice on how to add another peer.
fn add_peer_advice(node: &Node, settings: &Settings) -> String {
    if let Some(why) = stored::missing_secret_warning(settings) {
        return format!("\n{why}");
    }
    let layout = node.layout().map(|layout| format!(" {layout}")).unwrap_or_default();
    let command = format!("quorumor node{}{layout}", shared_flags(settings));
    let address = node.address();
    if address.ip().is_loopback() {
        let other_machines_advice = match settings.secret_file {
            Some(_) => "on other machines: listen on an address that they can reach".to_owned(),
            None => format!(
                "{HOW_TO_JOIN}\nto begin a new one: restart it with --create, which prints a code"
            ),
        };
        let data_flag = match settings.data_directory().map(|_| settings.first_directory()) {
            None => " --durability none".to_owned(),
            Some(first) if first == Path::new(DATA_DIRECTORY) => String::new(),
            Some(first) => format!(" --data {}", printable(&quoted(&first.to_string_lossy()))),
        };
        let instance = siblings::lowest_free_instance(settings).unwrap_or_default();
        // Without a data directory, the new node is told this node's address.
        let peer = if settings.data_directory().is_some() {
            String::new()
        } else {
            format!(" --peer {address}")
        };
        return format!(
            "\none more peer on this machine:\n  {command}{data_flag} --instance {instance}{peer}\n{other_machines_advice}"
        );
    }
    let peer = settings.advertise.as_ref().map_or_else(|| as_peers(address), ToString::to_string);
    let command = if node.config().discovery {
        format!("{command}\nif they do not find each other: `quorumor doctor`, or --peer {peer}")
    } else {
        format!("{command} --peer {peer}")
    };
    // If the secret is stored in the data directory, suggest only `quorumor invite`, and not copying the file.
    if settings.secret_file.as_deref().and_then(Path::parent) == settings.data_directory() {
        "\nto add a machine, run `quorumor invite` here".to_owned()
    } else {
        format!(
            "\nto add a machine, run `quorumor invite` here, or copy the secret to it and run:\n  {command}"
        )
    }
}

/// Formats the flags that another peer should repeat: the secret, the password, the TLS files, the mode and the
/// shared settings.
fn shared_flags(settings: &Settings) -> String {
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let flags = [
        ("secret-file", path(&settings.secret_file)),
        ("requirepass-file", settings.password_file().map(|it| it.display().to_string())),
        ("tls-cert-file", path(&settings.tls_cert_file)),
        ("tls-key-file", path(&settings.tls_key_file)),
        ("tls-ca-cert-file", path(&settings.tls_ca_cert_file)),
        ("consistency", settings.consistency.map(|mode| mode.to_string())),
    ];
    let given = flags.into_iter().filter_map(|(name, value)| Some((name, value?)));
    given
        .chain(settings.shared_settings())
        .map(|(name, value)| format!(" --{name} {}", quoted(&value)))
        .collect()
}
