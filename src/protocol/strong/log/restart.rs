//! Keeps a restarted voter from hiding that it has lost consensus records.
//!
//! A voter may restart from an old copy of its data directory, and could then contradict its earlier votes. A peer's
//! handshake has the number of this voter's last record that the peer knows of, and so reveals such a loss. A restarted
//! voter resumes once it has the handshakes of a majority. The remaining handshakes are compared with the number at the
//! restart, because new records would hide the loss.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::model::id::NodeId;
use crate::protocol::wire::ledger::Ledger;

/// Tracks which voters' handshakes have been checked for lost records.
#[derive(Debug, Default)]
pub(super) struct RestartCheck {
    /// The voters that have sent a handshake since the start.
    handshaken: BTreeSet<NodeId>,
    /// The voters whose handshake was missing when this one resumed voting, each with the last record at that time.
    unchecked: BTreeMap<NodeId, u64>,
}

impl RestartCheck {
    pub(super) fn on_handshake(&mut self, peer: NodeId) {
        self.handshaken.insert(peer);
    }

    pub(super) fn forget_handshakes(&mut self) {
        self.handshaken.clear();
    }

    /// Returns whether a voter whose records end at `last_record` may vote. If so, notes the missing handshakes.
    pub(super) fn try_resume(&mut self, ledger: &Ledger, last_record: u64) -> bool {
        let is_restart = last_record > 0;
        let voters_checked = self.handshaken.len() + 1; // This voter counts too.
        if is_restart && voters_checked < ledger.majority() {
            return false;
        }
        let without_handshake =
            ledger.voter_set.values().filter(|node| is_restart && !self.handshaken.contains(node));
        self.unchecked = without_handshake.map(|node| (*node, last_record)).collect();
        true
    }

    /// The number of the last record at the restart, if the handshake of `peer` is still missing.
    pub(super) fn unchecked_record(&self, peer: NodeId) -> Option<u64> {
        self.unchecked.get(&peer).copied()
    }

    /// Like [`Self::unchecked_record`], and marks `peer` as checked.
    pub(super) fn take_unchecked_record(&mut self, peer: NodeId) -> Option<u64> {
        self.unchecked.remove(&peer)
    }
}
