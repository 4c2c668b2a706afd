//! Changes the links and the mode of FaceTwit's cluster, and reports their state.
//!
//! A *local* cluster runs all its peers in this process. Otherwise each peer runs on a laptop of its own, on a LAN.

use std::time::Duration;

use async_std::task;
use quorumor::Mode;
use quorumor::server::{Cluster, Link, LinkFault, Node, Presence, StrongStatus, SwitchOptions};
use quorumor::types::NodeId;

use super::Error;

/// Cuts or restores all links of one peer.
pub(super) async fn set_cut_off(
    cluster: &Cluster,
    peer: NodeId,
    is_cut: bool,
) -> Result<(), Error> {
    change_links(cluster, |a, b| a == peer || b == peer, |fault| fault.cut = is_cut).await
}

/// Sets the one-way delay on the links of the nodes in this process.
pub(super) async fn set_delay(cluster: &Cluster, delay: Duration) -> Result<(), Error> {
    let has_local_end = |a, b| local_node(cluster, a).or(local_node(cluster, b)).is_some();
    change_links(cluster, has_local_end, |fault| fault.latency = delay).await
}

/// Returns the one-way delay on the links of the nodes in this process, if it is the same on all.
pub(super) async fn common_delay(cluster: &Cluster) -> Option<Duration> {
    let (peers, links) = (cluster.peers(), cluster.links().await);
    let pairs = cluster.nodes().iter().flat_map(|node| peers.iter().map(|it| (node.id(), it.id)));
    let mut delays = pairs.filter(|(a, b)| a != b).map(|(a, b)| {
        let link = links.iter().find(|link| (link.a, link.b) == (a.min(b), a.max(b)));
        link.map_or(Duration::ZERO, |link| link.fault.latency)
    });
    delays.next().filter(|first| delays.all(|it| it == *first))
}

/// Changes the selected links concurrently, keeping the rest of their faults.
pub(super) async fn change_links(
    cluster: &Cluster,
    select: impl Fn(NodeId, NodeId) -> bool,
    change: impl Fn(&mut LinkFault),
) -> Result<(), Error> {
    let (peers, links) = (cluster.peers(), cluster.links().await);
    let mut calls = Vec::new();
    for (a, b) in peers.iter().flat_map(|a| peers.iter().map(|b| (a.id, b.id))) {
        if a < b && select(a, b) {
            let link = links.iter().find(|link| (link.a, link.b) == (a, b));
            let mut fault = link.map(|link| link.fault).unwrap_or_default();
            change(&mut fault);
            let cluster = cluster.clone();
            calls.push(task::spawn(async move { cluster.set_link(a, b, fault).await }));
        }
    }
    for call in calls {
        call.await?;
    }
    Ok(())
}

/// Switches the mode of the whole cluster, leaving out the members in `without`.
pub(super) async fn switch(
    cluster: &Cluster,
    mode: Mode,
    without: Vec<String>,
) -> Result<(), Error> {
    let unavailable = |why: &str| Error::Unavailable(format!("Cannot switch to {mode}: {why}."));
    let links = cluster.links().await;
    let node = best_informed(cluster, &links).ok_or_else(|| unavailable("start a peer first"))?;
    let options = SwitchOptions { without, ..SwitchOptions::default() };
    let report = node.switch_mode(mode, &options).await;
    let report = report.map_err(|error| unavailable(&error.to_string()))?;
    // `absent` has the members that are down, if leaving them out would let the switch succeed.
    let absent = node.absent_members(&options, &report);
    match report.outcome {
        "done" | "already" => Ok(()),
        _ if !absent.is_empty() => Err(Error::Absent(absent)),
        "unreachable" | "aborted" if cluster.is_local() => {
            Err(unavailable("every replica must take part. Reconnect and start them first"))
        }
        "no-quorum" if !cluster.is_local() => Err(unavailable(
            "most of this group's laptops are away. Start them, or form a new group with a new secret",
        )),
        _ => Err(unavailable(&report.text)),
    }
}

/// Returns the mode, the primary and the log status, preferably from a local node that is running and not cut off.
pub(super) fn status(cluster: &Cluster, links: &[Link]) -> Option<StrongStatus> {
    best_informed(cluster, links).or(cluster.nodes().first()).map(|node| node.status().strong)
}

/// Returns the mode of the node in this process that has heard of the latest switch.
pub(super) fn newest_mode(cluster: &Cluster) -> Option<String> {
    let states = cluster.nodes().iter().map(|node| node.status().strong);
    states.max_by_key(|it| it.epoch).map(|it| it.mode)
}

/// Whether the cluster has other members, and the peer's links to all of them are cut.
pub(super) fn is_cut_off(cluster: &Cluster, links: &[Link], peer: NodeId) -> bool {
    let cuts = links.iter().filter(|link| link.fault.cut && [link.a, link.b].contains(&peer));
    cuts.count() >= cluster.peers().len().saturating_sub(1).max(1)
}

/// The peer's node, if it runs in this process.
pub(super) fn local_node(cluster: &Cluster, peer: NodeId) -> Option<&Node> {
    cluster.nodes().iter().find(|node| node.id() == peer)
}

/// Returns a running node in this process, if possible one that is not cut off and so knows the cluster's state.
fn best_informed<'a>(cluster: &'a Cluster, links: &[Link]) -> Option<&'a Node> {
    let running = cluster.peers().into_iter().filter(|peer| peer.presence == Presence::Up);
    let nodes = running.filter_map(|peer| local_node(cluster, peer.id));
    nodes.min_by_key(|node| is_cut_off(cluster, links, node.id()))
}
