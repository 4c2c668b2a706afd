//! Keeps a restarted voter from hiding that it has lost consensus records.
//!
//! A voter may restart from an old copy of its data directory, and could then contradict the votes that it has lost. To
//! detect that, a voter numbers its records. Each peer's handshake names the last number that the peer has seen from
//! it. If that number is above the voter's own last record, the voter has lost records.
//!
//! A restarted voter resumes voting once it and the voters whose handshakes it has checked are a majority. It then
//! writes new records, which could hide the loss from a handshake that arrives later. For example:
//!
//! 1. Voter A has written 100 records. C has seen record 100, but B only record 80.
//! 2. A restarts from a copy with 90 records. B's handshake shows no loss, so A resumes and reaches record 110.
//! 3. C's handshake names record 100. Compared with 110, nothing would seem lost.
//!
//! So A remembers the number 90 for C, and compares C's handshake with that.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::model::id::NodeId;
use crate::protocol::wire::ledger::Ledger;

/// Tracks which voters' handshakes have been checked for lost records.
#[derive(Debug, Default)]
pub(super) struct RestartCheck {
    /// The voters that have sent a handshake since the start.
    handshaken: BTreeSet<NodeId>,
    /// The voters whose handshake was missing when this one resumed voting. Each has the number of this voter's last
    /// record at that time.
    unchecked: BTreeMap<NodeId, u64>,
}

impl RestartCheck {
    pub(super) fn on_handshake(&mut self, peer: NodeId) {
        self.handshaken.insert(peer);
    }

    pub(super) fn forget_handshakes(&mut self) {
        self.handshaken.clear();
    }

    /// Returns whether this voter, whose records end at `last_record`, may resume voting. If so, remembers
    /// `last_record` for each voter whose handshake is still missing. A voter without any records may always vote.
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

    /// Returns the number of this voter's last record at its restart, if the handshake of `peer` is still missing.
    pub(super) fn unchecked_record(&self, peer: NodeId) -> Option<u64> {
        self.unchecked.get(&peer).copied()
    }

    /// Like [`Self::unchecked_record`], and marks `peer` as checked.
    pub(super) fn take_unchecked_record(&mut self, peer: NodeId) -> Option<u64> {
        self.unchecked.remove(&peer)
    }
}
