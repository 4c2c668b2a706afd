//! Fault injection at a running node: cutting, slowing and healing its links, and taking it offline.

use std::time::Duration;

use super::node::Node;
use crate::net::LinkFault;
use crate::protocol::id::NodeId;

/// Why a link fault was not set. The link is unchanged.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FaultError {
    /// The node was started without [`StartOptions::allow_faults`](super::StartOptions::allow_faults).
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
    /// The id is not that of another member.
    #[error("{0} is not a peer of this node: `quorumor members` lists them")]
    UnknownPeer(NodeId),
}

impl Node {
    /// Whether the node was started with `allow_faults`.
    pub(crate) fn allows_faults(&self) -> bool {
        self.net().allows_faults()
    }

    /// Replaces the fault on the link to `peer`, in both directions. The default value heals the link.
    pub(crate) fn set_link(&self, peer: NodeId, fault: LinkFault) -> Result<(), FaultError> {
        if !self.allows_faults() {
            return Err(FaultError::NotAllowed);
        }
        if fault.latency > LinkFault::LATENCY_MAX {
            return Err(FaultError::LatencyOutOfRange(fault.latency));
        }
        if !(0.0..=1.0).contains(&fault.loss) {
            return Err(FaultError::LossOutOfRange(fault.loss));
        }
        if !self.knows_peer(peer) {
            return Err(FaultError::UnknownPeer(peer));
        }
        self.net().set_fault(peer, fault);
        log::info!("{}: the link to {peer:?} now has {fault:?}", self.name());
        Ok(())
    }

    /// The faults that were set at this node, by peer id.
    pub(crate) fn link_faults(&self) -> Vec<(NodeId, LinkFault)> {
        self.net().faults()
    }

    /// Starts or stops dropping every packet, in and out. Does nothing unless faults are allowed.
    pub(crate) fn set_offline(&self, is_offline: bool) {
        self.net().set_offline(is_offline);
    }

    /// Whether [`Self::set_offline`] is in effect.
    pub(crate) fn is_offline(&self) -> bool {
        self.net().is_offline()
    }

    /// A peer that has a fault stays known, so that it can be healed after it has left the cluster.
    fn knows_peer(&self, peer: NodeId) -> bool {
        peer != self.id()
            && (self.net().addresses().contains_key(&peer)
                || self.link_faults().iter().any(|(faulty, _)| *faulty == peer)
                || self.enter().shard().members().any(|(member, _)| member == peer))
    }
}
