//! Detects that this node's own link has failed, rather than a peer. This is the local health of Lifeguard (Dadgar,
//! Phillips, Currey 2018, section 4.A).
//!
//! While a node's Wi-Fi stalls, every peer looks dead to it. So if one peer does not answer and no other sends
//! anything, the node pings its other peers too, in a *roll call*. One answer shows that its own link works, long
//! before the silent peer would be declared down. If two or more peers miss the roll call, the node waits
//! [`TIMEOUT_EXTENSION`] longer before it declares a peer down.
//!
//! Limitation: a node with one peer cannot tell whose link has failed, and does not wait longer.

use std::collections::BTreeMap;
use std::time::Duration;

use super::peer::{Peer, PeerState};
use super::{CONFIRM_AFTER, PING_INTERVAL, SUSPECT_AFTER};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// How much longer a node that receives nothing waits before it declares a peer down. It then tolerates a stall of 2 s.
const TIMEOUT_EXTENSION: Duration = Duration::from_millis(1_500);
/// A roll call begins once one peer has not answered pings for `SUSPECT_AFTER`, and no peer at all has sent anything
/// for this long. This time is shorter than `SUSPECT_AFTER`, because a packet that was under way when the link failed
/// may still arrive a little later, and should not delay the roll call.
const ROLL_CALL_AFTER: Duration = Duration::from_millis(300);
/// The most peers that a roll call pings, besides the silent ones.
const ROLL_CALL_PEERS_MAX: usize = 8;
/// If this many peers miss a roll call, this node's own link is the likely cause.
const MISSING_PEERS_MIN: usize = 2;

/// The health of this node's own link. Times are on the failure detector's clock, which omits the time in which this
/// node did not run.
#[derive(Debug, Default)]
pub(super) struct LocalHealth {
    /// The start of the current roll call, until any peer answers.
    roll_call_start: Option<Time>,
    /// When the roll call's pings are repeated.
    ping_at: Option<Time>,
    /// Timeouts are extended until this time. The extension outlasts the first answer to the roll call, because the
    /// other peers need time to answer or to reconnect.
    extended_until: Time,
}

impl LocalHealth {
    /// Starts, evaluates or ends a roll call. Returns the peers to ping now.
    pub(super) fn check(&mut self, peers: &BTreeMap<NodeId, Peer>, now: Time) -> Vec<NodeId> {
        let last_seen = peers.values().map(|peer| peer.last_packet_at).max().unwrap_or(now);
        // A packet from any peer ends the roll call.
        self.roll_call_start.take_if(|began| last_seen >= *began);
        // Skip peers that have long been silent, such as those that only other nodes reach. They say nothing about the
        // current state of this node's link.
        let recent_peers = peers.iter().filter(|(_, peer)| {
            peer.state != PeerState::Down
                && peer.unexcused_silence(now) <= CONFIRM_AFTER + TIMEOUT_EXTENSION
        });
        // A peer on a slow link gets its `slack` as extra time to answer.
        let has_missed = |(_, peer): &(_, &Peer)| {
            self.roll_call_start.is_some_and(|began| now.since(began) >= SUSPECT_AFTER + peer.slack)
        };
        if recent_peers.clone().filter(has_missed).count() >= MISSING_PEERS_MIN {
            self.extended_until = now + TIMEOUT_EXTENSION;
        }
        let is_everyone_quiet = now.since(last_seen) >= ROLL_CALL_AFTER;
        let mut silences = recent_peers.clone().filter_map(|(_, peer)| peer.silent_since);
        let needs_roll_call =
            is_everyone_quiet && silences.any(|since| now.since(since) >= SUSPECT_AFTER);
        if !needs_roll_call {
            self.ping_at = None;
            return Vec::new();
        }
        if self.ping_at.is_some_and(|at| now < at) {
            return Vec::new();
        }
        self.roll_call_start.get_or_insert(now);
        self.ping_at = Some(now + PING_INTERVAL);
        // The failure detector already pings the silent peers.
        let others = recent_peers.filter(|(_, peer)| peer.is_linked && peer.silent_since.is_none());
        others.map(|(node, _)| *node).take(ROLL_CALL_PEERS_MAX).collect()
    }

    /// Returns when [`Self::check`] must next repeat the pings.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.ping_at
    }

    /// How much longer than usual a peer may be silent at `now`.
    pub(super) fn timeout_extension(&self, now: Time) -> Duration {
        if now < self.extended_until { TIMEOUT_EXTENSION } else { Duration::ZERO }
    }
}
