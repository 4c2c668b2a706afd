//! Fault injection at a running node: cutting, slowing and healing its links.

use std::time::Duration;

use crate::net::LinkFault;
use crate::protocol::model::id::NodeId;
use crate::server::replica::Replica;
use crate::text::printable;

/// Why a link fault was not set. The link is unchanged.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FaultError {
    /// The node was started without `--allow-faults`.
    #[error("this node does not allow link faults: restart it with --allow-faults")]
    NotAllowed,
    /// The latency exceeds [`LinkFault::LATENCY_MAX`].
    #[error(
        "a latency of {} ms is out of range: give 0 to {} ms",
        .0.as_millis(),
        LinkFault::LATENCY_MAX.as_millis()
    )]
    LatencyOutOfRange(Duration),
    /// The loss is not a probability.
    #[error("a loss of {0} is out of range: give 0 to 1 (0 % to 100 %)")]
    LossOutOfRange(f64),
    /// No other member has this id.
    #[error("{0} is not a peer of this node: `quorumor members` lists them")]
    UnknownPeer(NodeId),
}

/// Replaces the fault on the link to `peer`, in both directions. The default value heals the link.
pub(super) fn set_link(home: &Replica, peer: NodeId, fault: LinkFault) -> Result<(), FaultError> {
    let (host, net) = (&home.host, home.host.net());
    if !net.allows_faults() {
        return Err(FaultError::NotAllowed);
    }
    if fault.latency > LinkFault::LATENCY_MAX {
        return Err(FaultError::LatencyOutOfRange(fault.latency));
    }
    if !(0.0..=1.0).contains(&fault.loss) {
        return Err(FaultError::LossOutOfRange(fault.loss));
    }
    // A peer whose link has a fault counts as known, so that the link can be healed after the peer has left the
    // cluster.
    let is_known = net.peer_addresses().contains_key(&peer)
        || net.faults().iter().any(|(faulty, _)| *faulty == peer)
        || home.lock().shard().members().any(|(member, _)| member == peer);
    if peer == host.id || !is_known {
        return Err(FaultError::UnknownPeer(peer));
    }
    let former = net.faults().into_iter().find(|(faulty, _)| *faulty == peer);
    net.set_fault(peer, fault);
    let has_changed = former.map(|(_, former)| former).unwrap_or_default() != fault;
    if has_changed {
        let name_on_link = net.peers().into_iter().find(|it| it.id == peer).map(|it| it.name);
        let name_in_roster = || {
            let guard = home.lock();
            let (_, member) = guard.shard().members().find(|(node, _)| *node == peer)?;
            Some(member.name.clone())
        };
        let name = name_on_link.or_else(name_in_roster);
        let name = name.map_or_else(|| format!("{peer:?}"), |name| printable(&name));
        // Either end may enforce the fault. The two names are sorted, so that both ends log the link under the same
        // name.
        let (a, b) = (host.config.name.as_str(), name.as_str());
        log::info!("the link between {} and {} {}", a.min(b), a.max(b), describe(fault));
    }
    Ok(())
}

fn describe(LinkFault { cut, latency, loss }: LinkFault) -> String {
    let (delay, percent) = (latency.as_millis(), (loss * 100.0) as f32);
    match (cut, delay > 0, loss > 0.0) {
        (true, ..) => "is cut".to_owned(),
        (_, false, false) => "is healed".to_owned(),
        (_, true, false) => format!("has a delay of {delay} ms"),
        (_, false, true) => format!("loses {percent} % of its packets"),
        (_, true, true) => {
            format!("has a delay of {delay} ms and loses {percent} % of its packets")
        }
    }
}
