//! `doctor`'s checks of the node that is running on this machine, if any, based on its HTTP API.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use futures_lite::future;
use hyper::Method;
use serde_json::Value;

use super::Finding;
use crate::cli::Exit;
use crate::cli::client::{Endpoint, FetchError, REMOTE_ADVICE, fetch};
use crate::cli::instance::Instance;
use crate::cli::settings::Settings;
use crate::cli::settings::parse::Listen;
use crate::cli::stored::JoinFiles;
use crate::protocol::model::config::Durability;
use crate::protocol::model::estimate::LOSS_WARNING_MIN;
use crate::storage::lock_holder;
use crate::text::counted;

/// A running node's responses to `/status` and `/invitation`.
pub(super) struct RunningNode {
    status: Value,
    /// Null if the node has no secret file, or requires a password that this account cannot read.
    invitation: Value,
}

/// A link of the running node.
pub(super) struct Link<'a> {
    pub(super) address: SocketAddr,
    pub(super) name: &'a str,
    /// The name of the member that relays it.
    pub(super) relay: Option<&'a str>,
}

impl RunningNode {
    /// Queries the node at `http`.
    pub(super) fn query(mut http: SocketAddr) -> Result<Self, FetchError> {
        if http.ip().is_unspecified() {
            http.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let endpoint = Endpoint::at(http);
        let get = |path| future::block_on(fetch(&endpoint, Method::GET, path, Duration::ZERO));
        Ok(Self { status: get("/status")?, invitation: get("/invitation").unwrap_or_default() })
    }

    /// Completes the settings that the user has `given`. There are two sources: the running node, and the files that
    /// `--create` or `--join` has stored in the data directory.
    ///
    /// Normally the node's values take precedence, and the files are read from the node's own directory. If the user
    /// has passed `--data` or `--durability none`, that choice of directory stands, and any files stored there take
    /// precedence over the node's values.
    pub(super) fn resolve_settings(&self, mut given: Settings) -> Result<Settings, Exit> {
        if given.data.is_some() || given.data_directory().is_none() {
            return JoinFiles::JOINED
                .fill_settings(given)
                .map(|settings| self.fill_from_node(settings));
        }
        // Use the node's own directory. Prefer an absolute path, because the one under `storage` may be relative to
        // another working directory.
        let paths =
            [&self.status["data"], &self.invitation["data"], &self.status["storage"]["directory"]];
        let path = paths.into_iter().find_map(Value::as_str).map(PathBuf::from);
        given.data = path.filter(|it| lock_holder(it).is_some());
        if given.data.is_none() && !self.invitation.is_null() {
            // The node runs in memory, or this account cannot read its directory. Continue without a data directory,
            // rather than with the default one.
            (given.durability, given.salvage) = (Some(Durability::None), false);
        }
        JoinFiles::JOINED.fill_settings(self.fill_from_node(given))
    }

    pub(super) fn has_secret(&self) -> bool {
        self.status["security"] == "secret"
    }

    /// Fills unset `settings` from the node's `/invitation`: its secret file, its listen address, and the settings that
    /// members share. Does nothing if `settings` name a secret file already.
    fn fill_from_node(&self, settings: Settings) -> Settings {
        let text =
            |name: &str| self.invitation[name].as_str().filter(|_| settings.secret_file.is_none());
        let from_node = Settings {
            secret_file: text("secret_file").map(Into::into),
            listen: text("listen").and_then(|it| it.parse().ok()).map(Listen::Address),
            ..text("settings").and_then(|it| toml::from_str(it).ok()).unwrap_or_default()
        };
        settings.or(from_node)
    }

    /// Checks the node's listen address. If it is a loopback address, no other machine can reach the node. That is a
    /// failure if `settings` name another address, and a warning if the node has a secret but no link.
    pub(super) fn check_reachable(&self, settings: &Settings) -> Option<Finding> {
        let listen: SocketAddr = self.status["listen"].as_str()?.parse().ok()?;
        let secret = if self.has_secret() { "with" } else { "without" };
        let peers = counted(self.status["peers"].as_array()?.len(), "peer");
        let description =
            format!("listens on {listen}, {secret} a secret, and is linked with {peers}");
        let is_loopback = listen.ip().is_loopback();
        Some(if is_loopback && !settings.listen().ip().is_loopback() {
            Finding::fail(
                "running node",
                description,
                "no other machine can reach it: restart it with these settings",
            )
        } else if is_loopback && self.has_secret() && self.links().is_empty() {
            Finding::warn(
                "running node",
                description,
                "no other machine can reach a loopback address: restart it without --listen",
            )
        } else {
            Finding::ok("running node", description)
        })
    }

    /// Returns the node's links that are up.
    pub(super) fn links(&self) -> Vec<Link<'_>> {
        let links = self.status_array("peers").filter_map(|peer| {
            let relayed = self.status_array("relayed").find(|it| it["node"] == peer["node"]);
            Some(Link {
                address: address_of(peer)?,
                name: peer["name"].as_str()?,
                relay: relayed.and_then(|it| it["through"].as_str()),
            })
        });
        links.collect()
    }

    /// Returns the cause and remedy that the node reports for having no link to `address`.
    pub(super) fn link_failure_at(&self, address: SocketAddr) -> Option<(&str, &str)> {
        let peer = self.status_array("unlinked").find(|it| address_of(it) == Some(address))?;
        peer["cause"].as_str().zip(peer["remedy"].as_str())
    }

    /// Whether the node has a link and reports normal service, which implies that no member is unreachable.
    pub(super) fn has_all_links(&self) -> bool {
        self.status["verdict"]["service"] == "normal" && !self.links().is_empty()
    }

    /// Iterates over the array `name` in `/status`.
    fn status_array(&self, name: &str) -> impl Iterator<Item = &Value> {
        self.status[name].as_array().into_iter().flatten()
    }

    /// Passes on the node's warning about its voters or its `--consistency` flag, which its verdict does not have.
    pub(super) fn check_consistency(&self) -> Option<Finding> {
        let warning = self.status["strong"]["warning"].as_str()?;
        Some(Finding::warn(
            "consistency",
            warning,
            "`quorumor status` shows the members and voters",
        ))
    }

    /// Names the peers whose links lose many packets.
    pub(super) fn check_packet_loss(&self) -> impl Iterator<Item = Finding> {
        self.status_array("peers").filter_map(|peer| {
            let loss = self.status["packet_loss"][peer["node"].as_str()?]
                .as_f64()
                .filter(|it| *it >= LOSS_WARNING_MIN.into())?;
            let description = format!(
                "the link to {} has lately lost {:.0}% of its packets",
                crate::text::printable(peer["name"].as_str()?),
                100.0 * loss
            );
            let fix =
                "check that machine's cable or Wi-Fi signal, or this one's if all peers are named";
            Some(Finding::warn("packet loss", description, fix))
        })
    }
}

/// Parses a peer's address. An IPv4 address that is mapped into IPv6 becomes plain IPv4, so that addresses compare
/// equal.
fn address_of(peer: &Value) -> Option<SocketAddr> {
    let mut address: SocketAddr = peer["address"].as_str()?.parse().ok()?;
    address.set_ip(address.ip().to_canonical());
    Some(address)
}

/// Checks that a node is running with these settings, and reports the node's own diagnosis (`verdict` in `/status`).
pub(super) fn check_service(
    query_result: &Result<RunningNode, FetchError>,
    settings: &Settings,
) -> Finding {
    const CHECK: &str = "service";
    // The outer `Option` says whether a process has locked the data directory, and the inner one whether its id is
    // known.
    let (http, locking_process) =
        (settings.http(), settings.data_directory().and_then(lock_holder));
    let diagnosis = match query_result {
        Ok(node) => &node.status["verdict"],
        Err(FetchError::TimedOut) => {
            let process = locking_process
                .flatten()
                .map_or("a program".to_owned(), |id| format!("process {id}"));
            let fix = "if it is suspended, as by Ctrl-Z, resume it with `fg`; otherwise restart it";
            return Finding::fail(CHECK, format!("{process} does not answer at {http}"), fix);
        }
        Err(_) if locking_process.is_some() => {
            let description =
                format!("a node has this data directory, but does not listen at {http}");
            return Finding::warn(
                CHECK,
                description,
                "pass its --http address, to check that it serves",
            );
        }
        Err(_) => {
            let fix = match settings.instance() {
                _ if !http.ip().is_loopback() && !http.ip().is_unspecified() => {
                    REMOTE_ADVICE.to_owned()
                }
                Instance::FIRST => "start it with `quorumor node`".to_owned(),
                instance => format!("start it with `quorumor node --instance {instance}`"),
            };
            return Finding::warn(CHECK, format!("no node is running at {http}"), fix);
        }
    };
    let text = |name: &str| diagnosis[name].as_str().filter(|it| !it.is_empty());
    let description = text("situation").unwrap_or_default();
    let fix = text("advice").unwrap_or("`quorumor status` has the details");
    match text("service") {
        Some("normal") => Finding::ok(CHECK, description),
        Some("blocked") => Finding::fail(CHECK, description, fix),
        _ => Finding::warn(CHECK, description, fix),
    }
}
