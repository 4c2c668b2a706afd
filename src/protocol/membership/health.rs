//! Whether a silence is this node's own: the local health of Lifeguard (Dadgar, Phillips, Currey 2018, section 4.A).
//!
//! To a node whose Wi-Fi naps, every peer looks dead. So while a peer does not answer and nobody else is heard, the
//! node asks its other peers too, in a *roll call*. One answer shows that its own link works, long before the verdict on
//! the silent peer is due. If two or more peers miss the roll call, verdicts take [`SELF_DOUBT`] longer.
//!
//! Left out: a node with one peer cannot tell whose link has failed, and does not wait.

use std::collections::BTreeMap;
use std::time::Duration;

use super::peer::{Peer, PeerState};
use super::{ASK_INTERVAL, CONFIRM_AFTER, SUSPECT_AFTER};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// How much longer a node that hears nobody waits before it declares a peer down. It then outlasts a nap of 2 s.
const SELF_DOUBT: Duration = Duration::from_millis(1_500);
/// A roll call begins only if nobody was heard for this long. A packet that was in flight as the link failed does not
/// delay it.
const QUIET: Duration = Duration::from_millis(300);
/// The most peers that a roll call asks, besides the silent ones.
const ASKED_MAX: usize = 8;

/// What a node knows about its own link. Times are the node's own.
#[derive(Debug, Default)]
pub(super) struct LocalHealth {
    /// When the roll call began that nobody has answered.
    began: Option<Time>,
    /// When its question is repeated.
    ask_at: Option<Time>,
    /// The doubt outlasts the first answer, because the other peers need time to answer or to link again.
    doubts_until: Time,
}

impl LocalHealth {
    /// Begins, judges or ends a roll call. Returns the peers to ask now.
    pub(super) fn check(&mut self, peers: &BTreeMap<NodeId, Peer>, now: Time) -> Vec<NodeId> {
        let heard = peers.values().map(|peer| peer.heard).max().unwrap_or(now);
        self.began.take_if(|began| heard >= *began);
        // A peer that only others reach stays silent for long, and says nothing about the present.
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

    /// When [`Self::check`] has a question to repeat.
    pub(super) fn due(&self) -> Option<Time> {
        self.ask_at
    }

    /// How much longer than usual a peer may be silent at `now`.
    pub(super) fn allowance(&self, now: Time) -> Duration {
        if now < self.doubts_until { SELF_DOUBT } else { Duration::ZERO }
    }
}
