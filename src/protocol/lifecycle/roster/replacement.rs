//! Decides which absent members a starting node replaces, its *predecessors*.
//!
//! A node that restarts without its data directory has a new identity. Its old identity would block tombstone
//! collection and count towards every majority, so the new node retires it. Retiring a member by mistake loses nothing:
//! the member rejoins with the writes that only it had.
//!
//! A node recognizes a predecessor by its name and its `Site`: its address and the path of its data directory. The port
//! in a site is 0 if the system picks it.

use super::Roster;
use crate::protocol::gossip::Gossip;
use crate::protocol::model::id::NodeId;
use crate::protocol::state::Replicated;
use crate::protocol::wire::declaration::Site;

impl Roster {
    /// Lists the unlinked members, in any state, that had this node's name and `site`.
    ///
    /// A matching name or address alone is enough only if this node has a new identity (`is_new`). An attribute that a
    /// linked member shares is ignored, because it identifies no node: cloned machines have one host name, and
    /// containers on several hosts have one address.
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
        let is_unique = |same: &dyn Fn(NodeId) -> bool| !gossip.peers().ids().any(same);
        // In-memory nodes on ephemeral ports of one machine all have the same site. It still counts for them, because
        // no network partition can separate them.
        let by_site = is_unique(&same_site) || !has_port && site.directory.is_none();
        let by_name = is_new && is_unique(&same_name);
        let by_address = is_new && is_unique(&same_address);
        let absent = self.members.keys().copied().filter(|node| !gossip.is_linked(state, *node));
        absent
            .filter(|&node| {
                by_site && same_site(node)
                    || by_name && same_name(node)
                    || by_address && same_address(node)
            })
            .collect()
    }

    /// Whether `node`, which the node at `site` replaces, may still have its data. It has none if it kept nothing on
    /// disk, or if it ran at this same site, whose directory now belongs to the new node.
    pub(crate) fn may_return(&self, node: NodeId, site: Site) -> bool {
        let theirs = self.declaration(node).and_then(|it| it.site);
        theirs.is_none_or(|it| it.directory.is_some() && it != site)
    }

    /// Returns the members among `nodes` that must be retired now: the active ones. Returns `None` if there are some,
    /// but their retirement must wait until this node is linked with a majority of the other members.
    pub(crate) fn replaceable(
        &self,
        state: &Replicated,
        gossip: &Gossip,
        nodes: &[NodeId],
    ) -> Option<Vec<NodeId>> {
        let replaced: Vec<_> =
            nodes.iter().copied().filter(|node| self.active(*node).is_some()).collect();
        (replaced.is_empty() || self.is_linked_to_majority(state, gossip, nodes))
            .then_some(replaced)
    }
}
