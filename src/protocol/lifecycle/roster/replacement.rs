//! Decides which absent members a starting node replaces, its *predecessors*.
//!
//! A node that restarts without its data directory has a new identity. Its old identity would block tombstone
//! collection and count towards every majority, so the new node retires it. Retiring a member by mistake loses nothing:
//! when that member returns, it rejoins and brings the writes that only it had.
//!
//! A node recognizes a predecessor by its name and its `Site`. A site consists of the node's address and a hash of the
//! path of its data directory. The port in that address is 0 if the system picks the port.

use super::Roster;
use crate::protocol::gossip::Gossip;
use crate::protocol::model::id::NodeId;
use crate::protocol::state::Replicated;
use crate::protocol::wire::declaration::Site;

impl Roster {
    /// Lists this node's predecessors. They are the members, whether active or not, that have no link to this node and
    /// match it in one of these ways:
    /// - They have both its name and its `site`.
    /// - This node has a new identity (`is_new`), and they have its name or its address. An address counts only if it
    ///   has a fixed port.
    ///
    /// A way of matching is not used if a linked peer matches in that way too, because it then identifies no single
    /// node. For example, cloned machines have the same host name, and containers on several hosts may have the same
    /// address. The exception is an in-memory node whose port the system picks: it always matches by name and `site`.
    pub(crate) fn predecessors(
        &self,
        state: &Replicated,
        gossip: &Gossip,
        site: Site,
        is_new: bool,
    ) -> Vec<NodeId> {
        let site_of = |node: NodeId| self.declarations.get(&node).and_then(|it| it.site);
        let name_of = |node: NodeId| self.members.get(&node).map(|(_, it)| &it.name);
        let same_name = |node| name_of(node) == name_of(state.config().node);
        let has_port = site.address.port() != 0;
        let same_address =
            |node| has_port && site_of(node).is_some_and(|it| it.address == site.address);
        let same_site = |node| same_name(node) && site_of(node) == Some(site);
        let no_peer_has = |same: &dyn Fn(NodeId) -> bool| !gossip.peers().ids().any(same);
        // In-memory nodes on ephemeral ports of one machine all have the same site, so a linked peer may well share it.
        // Match by site anyway. No network partition can separate such nodes, so one without a link has really stopped.
        let matches_by_site = no_peer_has(&same_site) || !has_port && site.directory.is_none();
        let matches_by_name = is_new && no_peer_has(&same_name);
        let matches_by_address = is_new && no_peer_has(&same_address);
        let absent = self.members.keys().copied().filter(|node| !gossip.is_linked(state, *node));
        absent
            .filter(|&node| {
                matches_by_site && same_site(node)
                    || matches_by_name && same_name(node)
                    || matches_by_address && same_address(node)
            })
            .collect()
    }

    /// Whether the predecessor `node` may return with its data, so that the cluster should keep a backlog for it. It
    /// cannot if it kept nothing on disk. Nor can it if it ran at `site`, the new node's site, because that directory
    /// now belongs to the new node.
    pub(crate) fn may_return(&self, node: NodeId, site: Site) -> bool {
        let theirs = self.declaration(node).and_then(|it| it.site);
        theirs.is_none_or(|it| it.directory.is_some() && it != site)
    }

    /// Returns the members among `nodes` that this node must retire now: the active ones. It may retire them only once
    /// it and its linked peers are a majority of the members outside `nodes`. Until then this returns `None`, unless
    /// there is no member to retire.
    pub(crate) fn replaceable(
        &self,
        state: &Replicated,
        gossip: &Gossip,
        nodes: &[NodeId],
    ) -> Option<Vec<NodeId>> {
        let replaced: Vec<_> =
            nodes.iter().copied().filter(|node| self.active_origin(*node).is_some()).collect();
        (replaced.is_empty() || self.is_linked_to_majority(state, gossip, nodes))
            .then_some(replaced)
    }
}
