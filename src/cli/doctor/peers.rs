//! `doctor`'s checks of the links to peers.
//!
//! A peer that is linked with the running node passes. For any other peer that `--peer` names or mDNS finds, `doctor`
//! makes a *trial* handshake with the node's settings, which shows why there is no link.

use super::running::{Link, RunningNode};
use crate::server::host::identity::examine_id;
use crate::task;
use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;

use futures_lite::future;

use super::{Finding, Health};
use crate::cli::node::guards;
use crate::cli::settings::{LookOnLan, PeerAddress, Settings, parse};
use crate::net::{LinkFailure, Membership, NodeIdentity, RefusedReason, Secret, Trial, invitation};
use crate::protocol::wire::level::Levels;
use crate::server::NodeConfig;
use crate::server::admin::cluster_file::ClusterRecord;
use crate::server::replica::durable::layout::examine_layout;
use crate::text::counted;

const CHECK: &str = "peer";

/// Returns one finding per peer. `data` is the node's directory, unless it runs in memory.
pub(super) fn check_peers(
    settings: &Settings,
    data: Option<&Path>,
    node: Option<&RunningNode>,
) -> Vec<Finding> {
    // Other checks report the settings that cannot be used.
    let Some(trial) = build_trial(settings, data).map(Arc::new) else { return Vec::new() };
    // `foreign_nodes` are the nodes of other clusters that mDNS finds.
    let (mut findings, mut addresses_to_try, mut foreign_nodes) =
        (Vec::new(), BTreeSet::new(), Vec::new());
    for peer in settings.peer.iter().flatten() {
        match trial.resolve(&peer.host, peer.port) {
            Ok(found) => addresses_to_try.extend(found),
            Err(link_failure) => findings.push(failure_finding(peer, link_failure)),
        }
    }
    // The list of peers may include this node, so leave out its own advertised address.
    if let Some(advertised) = &settings.advertise {
        let own_addresses = trial.resolve(&advertised.host, advertised.port).unwrap_or_default();
        addresses_to_try.retain(|address| !own_addresses.contains(address));
    }
    let configured_addresses = addresses_to_try.clone();
    let uses_mdns = settings.has_discovery();
    if uses_mdns {
        for (address, link_failure) in future::block_on(trial.browse()) {
            match link_failure {
                None => drop(addresses_to_try.insert(address)),
                Some(link_failure) if !addresses_to_try.contains(&address) => {
                    foreign_nodes.push((address, link_failure));
                }
                // `--peer` names this foreign node, so its trial handshake will report it.
                Some(_) => {}
            }
        }
    }
    for Link { address, name, relay } in node.iter().flat_map(|it| it.links()) {
        addresses_to_try.remove(&address);
        let through = relay.map(|it| format!(" through '{it}'")).unwrap_or_default();
        findings.push(Finding::ok(CHECK, format!("{address}: '{name}' is linked{through}")));
    }
    let spawn = |address| {
        let trial = Arc::clone(&trial);
        (address, task::spawn(async move { trial.handshake(address).await }))
    };
    // Collect the tasks first, so that all handshakes run concurrently.
    for (address, trial_task) in Vec::from_iter(addresses_to_try.into_iter().map(spawn)) {
        let trial_result = future::block_on(trial_task);
        findings.push(evaluate_trial(
            address,
            configured_addresses.contains(&address),
            trial_result,
            settings,
            node,
        ));
    }
    // Other clusters may share the LAN, so their nodes indicate a mistake only if this node has no peer.
    if findings.iter().all(|finding| finding.health != Health::Ok) {
        findings.extend(
            foreign_nodes
                .into_iter()
                .map(|(address, link_failure)| failure_finding(address, link_failure)),
        );
    } else if !foreign_nodes.is_empty() {
        let nodes = counted(foreign_nodes.len() as u64, "node");
        findings.push(Finding::ok(CHECK, format!("ignoring {nodes} of other clusters on the LAN")));
    }
    if uses_mdns && findings.is_empty() {
        let description =
            "mDNS finds no other node; if one is running, name it with --peer to test it";
        findings.push(Finding::skipped(CHECK, description));
    }
    findings
}

/// Warns of nodes on the LAN that this node cannot link with because it has no secret, unless it is configured to stay
/// on loopback.
pub(super) fn check_unjoined_lan_nodes(settings: &Settings) -> Option<Finding> {
    let listen = settings.listen_with_secret();
    if settings.secret_file.is_some()
        || settings.discovery == Some(LookOnLan::Off)
        || listen.ip().is_loopback()
    {
        return None;
    }
    let found = future::block_on(invitation::browse(listen));
    let (nodes, first) = (counted(found.len(), "node"), found.first()?);
    Some(Finding::warn(
        CHECK,
        format!("not linked with {nodes} on the LAN, such as {first}: this node has no secret"),
        "start it in the folder where it joined, or run `quorumor invite` on a member and restart it with --join",
    ))
}

/// Evaluates a trial handshake with an address at which the node has no link. On success, `trial_result` has the peer's
/// name. `is_configured` says whether `--peer` gave the address, as opposed to mDNS.
fn evaluate_trial(
    address: SocketAddr,
    is_configured: bool,
    trial_result: Result<String, LinkFailure>,
    settings: &Settings,
    node: Option<&RunningNode>,
) -> Finding {
    let with_address = |description: &str| format!("{address}: {description}");
    match (trial_result, node, node.and_then(|it| it.link_failure_at(address))) {
        (Ok(name), None, _) => {
            Finding::ok(CHECK, with_address(&format!("'{name}' would link with this node")))
        }
        (Ok(name), Some(node), _) if node.links().iter().any(|it| it.name == name) => {
            Finding::ok(CHECK, with_address(&format!("'{name}' is linked at another address")))
        }
        (Ok(name), _, link_failure) => {
            let (cause, remedy) = link_failure.unwrap_or((
                "it has no link yet",
                "if that lasts, restart the node with this --peer",
            ));
            Finding::warn(
                CHECK,
                with_address(&format!("'{name}' would link, but the running node says: {cause}")),
                remedy,
            )
        }
        (Err(link_failure), ..)
            if settings.secret_file.is_none()
                && link_failure.kind == RefusedReason::WrongSecret.to_string() =>
        {
            Finding::fail(
                CHECK,
                with_address("a node answers, but this one has not joined its cluster"),
                "run `quorumor invite` there, and start this node with --join",
            )
        }
        // mDNS may have found a second address of a peer that is already linked, so this is only a warning.
        (Err(link_failure), Some(node), None) if !is_configured && node.has_all_links() => {
            Finding::warn(
                CHECK,
                with_address(&format!(
                    "the node misses no member, but a probe found: {}",
                    link_failure.cause
                )),
                link_failure.remedy,
            )
        }
        (Err(link_failure), ..) => failure_finding(address, link_failure),
    }
}

fn failure_finding(peer: impl std::fmt::Display, link_failure: LinkFailure) -> Finding {
    Finding::fail(CHECK, format!("{peer}: {}", link_failure.cause), link_failure.remedy)
}

/// Builds the handshake configuration that a node with these settings would use. Returns `None` if a setting is
/// invalid.
fn build_trial(settings: &Settings, data: Option<&Path>) -> Option<Trial> {
    let read = |path: Option<&Path>| path.map(Secret::read).transpose().ok();
    let defaults = NodeConfig::new("this node", NodeIdentity::fresh().ok()?);
    let wanted_layout = parse::layout(settings.shards, settings.replicas).ok()?;
    let id = data.and_then(examine_id);
    // Assume that a used directory without a cluster record holds data.
    let assumed_membership = Membership { has_data: id.is_some(), ..Membership::default() };
    let wire_level_max = settings.wire_level.unwrap_or(u8::MAX).min(Levels::BUILD.max);
    let is_remote = |peer: &PeerAddress| {
        (&*peer.host, peer.port)
            .to_socket_addrs()
            .is_ok_and(|mut addresses| addresses.any(|address| !address.ip().is_loopback()))
    };
    // Linking with another machine requires a secret, and with a secret the node would listen beyond loopback.
    let needs_secret =
        settings.secret_file.is_some() || settings.peer.iter().flatten().any(is_remote);
    let secret = match read(settings.secret_file.as_deref())? {
        Some(secret) => secret,
        None => guards::password(settings)
            .ok()?
            .map_or_else(Secret::public, |it| Secret::from_password(&it.0)),
    };
    Some(Trial {
        listen: settings.listen_with(needs_secret),
        id,
        name: settings.name.clone().unwrap_or(defaults.name),
        cluster: settings.cluster.clone().unwrap_or(defaults.cluster),
        secret,
        second_secret: read(settings.second_secret_file.as_deref())?,
        levels: Levels { max: wire_level_max, ..Levels::BUILD },
        layout: data
            .and_then(|path| examine_layout(path, wanted_layout).ok())
            .unwrap_or(wanted_layout),
        membership: data
            .and_then(ClusterRecord::read)
            .map_or(assumed_membership, |it| it.membership),
        accepts_any_cluster: settings.merge,
        guards: guards::policy(settings),
    })
}
