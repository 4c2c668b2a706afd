//! Maintains the table of linked peers: admits, replaces and removes links.
//!
//! The table is keyed by node id. Its lock is never held during a call of the *handler*, the callback of the layers
//! above.
//!
//! Two nodes may dial each other at once, and both must keep the same connection. So the node with the smaller id
//! decides. The other node sends its *hello*, the first message of a link, and admits the link when it gets a hello in
//! reply.
//!
//! Invariants: there is at most one link per peer, and the handler receives `Down` for a link before `Up` for its
//! replacement.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::RwLockWriteGuard;
use quinn::Connection;

use super::Net;
use super::hello::{CloseCode, CloseReason, ConnectionEnd};
use super::link::Link;
use super::link_failure::LinkFailure;
use super::listener::hello_timeout;
use crate::protocol::model::id::NodeId;

impl Net {
    /// Admits a link on the node with the larger id. The peer has already decided to keep this link, so it replaces any
    /// other link to that peer.
    pub(super) fn admit_replacing(&self, link: &Arc<Link>) -> Result<(), CloseReason> {
        self.insert_link(self.inner.links.write(), link)
    }

    /// Decides, on the node with the smaller id, whether to admit a link. Returns `false` if the existing link to that
    /// peer still works, and the new link's path is not clearly better. `peer_reports_link` is whether the peer's hello
    /// says that it has a link to this node.
    pub(super) fn admit_unless_linked(
        &self,
        link: &Arc<Link>,
        peer_reports_link: bool,
    ) -> Result<bool, CloseReason> {
        // Decide and insert under one lock, so that two concurrent handshakes with a peer cannot both find no link.
        let links = self.inner.links.write();
        if let Some(old) = links.get(&link.peer) {
            let is_alive = old.connection.close_reason().is_none() && old.run_id == link.run_id;
            // The peer counts the old link as up only once our answering hello has arrived. Until then, its report of
            // no link does not mean that the old link is dead.
            let may_hello_be_in_flight = old.up_since.elapsed() < hello_timeout(old.round_trip());
            let old_works = is_alive
                && (peer_reports_link || may_hello_be_in_flight)
                && !old.outage.is_stalled();
            let is_other_path =
                old.address != link.address || old.first_relay() != link.first_relay();
            // If the links differ in their hop counts, their costs can always be compared. Otherwise the round trips
            // decide, but only if the paths differ and the old link is past its handshake. A link's first round trips
            // measure the handshake's work more than its path.
            let is_comparable =
                old.hop_count() != link.hop_count() || (!may_hello_be_in_flight && is_other_path);
            if old_works && !(is_comparable && link.path_cost().beats(old.path_cost())) {
                return Ok(false);
            }
        }
        self.insert_link(links, link).map(|()| true)
    }

    /// The wire level of the link to `peer`.
    pub(crate) fn link_level(&self, peer: NodeId) -> Option<u8> {
        self.inner.links.read().get(&peer).map(|link| link.level)
    }

    /// Whether the link to `peer` crosses a real or emulated network, and no relay.
    pub(crate) fn is_direct_network_link(&self, peer: NodeId) -> bool {
        self.inner.links.read().get(&peer).is_some_and(|link| {
            link.route.is_none()
                && (self.inner.emulation.is_some() || !link.address.ip().is_loopback())
        })
    }

    /// The linked peers, in ascending order.
    pub(crate) fn peer_ids(&self) -> Vec<NodeId> {
        let mut peers = Vec::from_iter(self.inner.links.read().keys().copied());
        peers.sort_unstable();
        peers
    }

    /// Refuses peers below `level` from now on, and closes the links to such peers.
    #[inline]
    pub(crate) fn require_level(&self, level: u8) {
        if level <= self.levels().min {
            return;
        }
        self.inner.level_min.fetch_max(level, Ordering::SeqCst);
        for link in self.links() {
            if let Err(close_reason) = self.check_level(&link) {
                link.close(&close_reason);
            }
        }
    }

    /// Checks the link's wire level. Admission repeats this check, since the minimum may rise during a handshake.
    fn check_level(&self, link: &Link) -> Result<(), CloseReason> {
        let needed = self.levels().min;
        if link.level < needed {
            return Err(CloseReason::level_too_low(needed, Some(&link.name), link.level));
        }
        Ok(())
    }

    /// Inserts a link into the locked table, unless its wire level is too low or the table is full. Closes the link
    /// that it replaces, after releasing the lock.
    fn insert_link(
        &self,
        mut links: RwLockWriteGuard<'_, HashMap<NodeId, Arc<Link>>>,
        link: &Arc<Link>,
    ) -> Result<(), CloseReason> {
        self.check_level(link)?;
        if links.len() >= self.inner.limits.peers_max && !links.contains_key(&link.peer) {
            let message = format!("{} peers are linked already", links.len());
            return Err(CloseReason::new(CloseCode::Busy, message));
        }
        let replaced = links.insert(link.peer, Arc::clone(link));
        drop(links);
        if let Some(old) = replaced {
            old.close(&CloseReason::new(CloseCode::Replaced, "replaced by a newer link"));
            old.mark_down(self, &ConnectionEnd::ClosedLocally);
        }
        Ok(())
    }

    /// Removes a link that was admitted but whose handshake then failed.
    pub(super) fn remove_link_of(&self, connection: &Connection) {
        let mut links = self.links().into_iter();
        let uses_connection =
            |link: &Arc<Link>| link.connection.stable_id() == connection.stable_id();
        if let Some(link) = links.find(uses_connection) {
            self.on_link_closed(&link, &ConnectionEnd::ClosedLocally);
        }
    }

    /// Removes a link whose connection has ended, and notifies the handler.
    pub(super) fn on_link_closed(&self, link: &Arc<Link>, connection_end: &ConnectionEnd) {
        let mut links = self.inner.links.write();
        if links.get(&link.peer).is_some_and(|known| Arc::ptr_eq(known, link)) {
            links.remove(&link.peer);
        }
        drop(links);
        if let Some(reason) = connection_end.refused_reason() {
            self.inner.refusals.lock().count(reason);
            let failure = LinkFailure::refusal(reason, &connection_end.to_string());
            // Only record the failure here, because `mark_down` logs it.
            self.inner.unlinked.record(link.address, Some(link.peer), &failure, self.now());
        }
        link.mark_down(self, connection_end);
        self.close_links_relayed_over(link);
        self.yield_if_duplicate(connection_end);
        self.inner.links_changed.notify(usize::MAX);
    }
}
