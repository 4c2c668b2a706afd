//! Detects that this node's own link has failed, rather than a peer. This is the local health of Lifeguard (Dadgar,
//! Phillips, Currey 2018, section 4.A).
//!
//! While a node's Wi-Fi stalls, every peer looks dead to it. So if one peer does not answer and no other sends
//! anything, the node pings its other peers too, in a *roll call*. One answer shows that its own link works, long
//! before the silent peer would be declared down. If two or more peers miss the roll call, the node waits
//! [`SELF_DOUBT`] longer before it declares a peer down.
//!
//! Limitation: a node with one peer cannot tell whose link has failed, and does not wait longer.

use std::collections::BTreeMap;
use std::time::Duration;

use super::peer::{Peer, PeerState};
use super::{ASK_INTERVAL, CONFIRM_AFTER, SUSPECT_AFTER};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// How much longer a node that receives nothing waits before it declares a peer down. It then tolerates a stall of 2 s.
const SELF_DOUBT: Duration = Duration::from_millis(1_500);
/// A roll call begins only if no peer has sent anything for this long. A packet that was in flight when the link failed
/// does not delay the roll call.
const QUIET: Duration = Duration::from_millis(300);
/// The most peers that a roll call pings, besides the silent ones.
const ASKED_MAX: usize = 8;

/// The health of this node's own link. Times are on the failure detector's local clock.
#[derive(Debug, Default)]
pub(super) struct LocalHealth {
    /// The start of the current roll call, until any peer answers.
    began: Option<Time>,
    /// When the roll call's pings are repeated.
    ask_at: Option<Time>,
    /// Timeouts are extended until this time. The extension outlasts the first answer, because the other peers need
    /// time to answer or to reconnect.
    doubts_until: Time,
}

impl LocalHealth {
    /// Starts, evaluates or ends a roll call. Returns the peers to ping now.
    pub(super) fn check(&mut self, peers: &BTreeMap<NodeId, Peer>, now: Time) -> Vec<NodeId> {
        let heard = peers.values().map(|peer| peer.heard).max().unwrap_or(now);
        self.began.take_if(|began| heard >= *began);
        // Skip peers that have long been silent, such as those that only other nodes reach. They say nothing about the
        // current state of this node's link.
        let present = peers.iter().filter(|(_, peer)| {
            peer.state != PeerState::Down && peer.silent_for(now) <= CONFIRM_AFTER + SELF_DOUBT
        });
        let has_missed = |(_, peer): &(_, &Peer)| {
            self.began.is_some_and(|began| now.since(began) >= SUSPECT_AFTER + peer.slack)
        };
        if present.clone().filter(has_missed).count() >= 2 {
            self.doubts_until = now + SELF_DOUBT;
        }
        let mut silences = present.clone().filter_map(|(_, peer)| peer.silent_since);
        if now.since(heard) < QUIET || !silences.any(|since| now.since(since) >= SUSPECT_AFTER) {
            self.ask_at = None;
            return Vec::new();
        } else if self.ask_at.is_some_and(|at| now < at) {
            return Vec::new();
        }
        self.began.get_or_insert(now);
        self.ask_at = Some(now + ASK_INTERVAL);
        let others = present.filter(|(_, peer)| peer.linked && peer.silent_since.is_none());
        others.map(|(node, _)| *node).take(ASKED_MAX).collect()
    }

    /// Returns when [`Self::check`] must next repeat the pings.
    pub(super) fn due(&self) -> Option<Time> {
        self.ask_at
    }

    /// How much longer than usual a peer may be silent at `now`.
    pub(super) fn allowance(&self, now: Time) -> Duration {
        if now < self.doubts_until { SELF_DOUBT } else { Duration::ZERO }
    }
}
