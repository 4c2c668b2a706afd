//! Which absent members a starting node replaces.
//!
//! A node that restarts without its data directory has a new identity. Its old one would block tombstone
//! collection and count towards every majority, so the new node retires it. Retiring a member by mistake
//! loses nothing: it rejoins, resyncs and keeps the writes that only it had.

use super::super::boundary::Output;
use super::super::id::NodeId;
use super::super::notice::Notice;
use super::super::shard::Shard;
use super::super::time::Time;
use super::Site;

impl Shard {
    /// Lists the unlinked members, in any state, that ran where this node runs.
    ///
    /// A name or an address alone counts only for a new identity. Nothing counts that a linked member
    /// shares: cloned machines have one host name, and containers on several hosts one address.
    pub(in crate::protocol) fn predecessors(&self, site: Site, is_new: bool) -> Vec<NodeId> {
        let site_of = |node: NodeId| self.roster.declarations.get(&node).and_then(|it| it.site);
        let name_of = |node: NodeId| self.roster.members.get(&node).map(|(_, it)| &it.name);
        let same_name = |node| name_of(node) == name_of(self.config.node);
        let has_port = site.address.port() != 0;
        let same_address =
            |node| has_port && site_of(node).is_some_and(|it| it.address == site.address);
        let same_site = |node| same_name(node) && site_of(node) == Some(site);
        let is_unique = |same: &dyn Fn(NodeId) -> bool| !self.peers.ids().any(same);
        // In-memory nodes on free ports of one machine all look alike, and no partition parts them.
        let by_site = is_unique(&same_site) || !has_port && site.directory.is_none();
        let by_name = is_new && is_unique(&same_name);
        let by_address = is_new && is_unique(&same_address);
        let absent = self.roster.members.keys().copied().filter(|node| !self.is_linked(*node));
        absent
            .filter(|&it| {
                by_site && same_site(it)
                    || by_name && same_name(it)
                    || by_address && same_address(it)
            })
            .collect()
    }

    /// Retires members that this node replaces, if it is linked with a majority of the rest. Returns
    /// whether none of them is left.
    pub(in crate::protocol) fn replace(
        &mut self,
        now: Time,
        nodes: &[NodeId],
        output: &mut Output,
    ) -> bool {
        let actives = self.roster.actives().map(|(node, _)| node);
        let (replaced, rest): (Vec<_>, Vec<_>) = actives.partition(|node| nodes.contains(node));
        if 2 * rest.iter().filter(|node| self.is_linked(**node)).count() <= rest.len() {
            return replaced.is_empty();
        }
        for node in replaced {
            self.retire(now, node, output);
            self.notify(Notice::Info(format!(
                "this node replaces member {node}, which is now retired"
            )));
        }
        true
    }

    /// Whether `node` is this node or has a link to it.
    pub(in crate::protocol) fn is_linked(&self, node: NodeId) -> bool {
        node == self.config.node || self.peers.live(node).is_some()
    }
}
