//! Repairs replicas that hold the same dots but different cells, which means that one of them is damaged.
//!
//! Version vectors cannot locate the difference. So the node that notices it requests all of the peer's cells with an
//! empty digest, and compares them one by one:
//!
//! - It takes the cells that it lacks.
//! - Of two versions of a cell, the greater stamp wins.
//! - Of two contents under one stamp, the greater hash wins. Two nodes cannot know which content is right, but they can
//!   agree.
//!
//! Finally the node recomputes its fingerprint from the cells. The peer notices the difference in its own round and
//! does the same.
//!
//! Such damage comes from faulty memory or from a bug in our bookkeeping; checksums catch disk corruption. A cell that
//! one of the nodes has deleted and collected may come back. That case cannot be told from a lost cell, and keeping too
//! much is the smaller harm.
//!
//! In strong mode the voters have applied one log, so the majority's data is right. Individual cells are not repaired
//! then: a node that differs from most voters resyncs.
//!
//! Not implemented: comparing hashes of parts first. It would only save traffic in a case that should never occur.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Gossip;
use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::{Lane, Output};
use crate::protocol::wire::event::Event;
use crate::protocol::wire::message::{Interest, Message, RoundId};

/// The minimum time between two repairs, because each one transfers all data.
const REPAIR_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// The repair in progress, and the differences that were found.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// The peer and round whose delta is being compared.
    round: Option<(NodeId, RoundId)>,
    damage_reported_at: Option<Time>,
    repaired_cell_count: usize,
    /// In strong mode, the voters whose cells differ from this node's.
    differing_peers: BTreeSet<NodeId>,
}

impl Repair {
    /// Cancels the repair in progress, and forgets all differences.
    pub(crate) fn give_up(&mut self) {
        self.round = None;
        self.differing_peers.clear();
    }

    /// Records that `peer` holds the same cells as this node.
    pub(crate) fn record_match(&mut self, peer: NodeId) {
        self.differing_peers.remove(&peer);
    }
}

impl Gossip {
    /// Compares the writes of a repair round with the local cells, and repairs differences. Skips dots that this node
    /// has not seen.
    pub(crate) fn compare_and_repair(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        round: RoundId,
        writes: &[Write],
        output: &mut Output,
    ) {
        if self.repair.round != Some((peer, round)) {
            return;
        }
        for write in writes {
            if state.validate_write(write).is_err() {
                return;
            }
            let dots = (write.seq..).map(|seq| Dot { seq, ..write.dot() });
            for (dot, cell) in dots.zip(&write.cells) {
                if !state.causal_context().contains(dot) {
                    continue;
                }
                if state.store_mut().repair(write.stamp, dot.seq, cell) {
                    self.repair.repaired_cell_count += 1;
                    state.touch(&cell.key);
                    if state.has_journal() {
                        output.append.repaired(write.stamp, dot.seq, cell);
                        output.append.allow_split();
                    }
                }
                // The repair may have replaced cells. Tell the outgoing deltas, as after any merge.
                self.exchanges.on_displaced(state.store().displaced(), dot..=dot);
                state.store_mut().clear_displaced();
            }
        }
    }

    /// Finishes the repair, if the delta that has just completed belongs to it.
    pub(crate) fn finish_repair(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        round: RoundId,
        output: &mut Output,
    ) {
        if self.repair.round.take_if(|current| *current == (peer, round)).is_some() {
            state.store_mut().recompute_fingerprint();
            output.events.push(Event::Repaired { peer, cells: self.repair.repaired_cell_count });
        }
    }

    /// Counts and reports damage, at most once per `REPAIR_INTERVAL_MIN`. Returns whether it was reported.
    pub(crate) fn report_damage(
        &mut self,
        state: &mut Replicated,
        now: Time,
        peer: NodeId,
        hash: DigestHash,
        output: &mut Output,
    ) -> bool {
        let is_new = self
            .repair
            .damage_reported_at
            .is_none_or(|last| now.since(last) >= REPAIR_INTERVAL_MIN);
        if is_new {
            self.repair.damage_reported_at = Some(now);
            state.counters_mut().damage += 1;
            output.events.push(Event::Damage { peer, hash });
        }
        is_new
    }

    /// Starts a repair, which compares all cells with those of a peer.
    pub(crate) fn begin_repair(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        output: &mut Output,
    ) {
        let round = self.request_all(state, peer, output);
        (self.repair.round, self.repair.repaired_cell_count) = (Some((peer, round)), 0);
    }

    /// Requests all of a peer's cells, by opening a round with an empty digest.
    pub(crate) fn request_all(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        output: &mut Output,
    ) -> RoundId {
        let round = RoundId(state.rng().u64(..));
        let empty = VersionVector::default();
        self.exchanges.record_sent_digest(peer, round, DigestHash::of(&empty));
        // Ask for the peer's cells, and offer none of ours.
        let interest = Interest { take: true, give: false };
        let message = Message::Digest { round, digest: Digest(empty), wish: interest };
        state.sender().send(peer, Lane::Exchange { round, last: true }, message, output);
        round
    }

    /// Records that a peer's cells differ. At the first difference with that peer, recomputes this node's fingerprint.
    /// If the cached one was wrong, forgets all differences and returns false.
    pub(crate) fn record_and_confirm_difference(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
    ) -> bool {
        if self.repair.differing_peers.insert(peer) {
            let before = state.store().fingerprint();
            state.store_mut().recompute_fingerprint();
            if state.store().fingerprint() != before {
                self.repair.differing_peers.clear();
                return false;
            }
        }
        true
    }

    /// Returns the peers whose cells were found to differ.
    pub(crate) fn differing_peers(&self) -> impl Iterator<Item = NodeId> {
        self.repair.differing_peers.iter().copied()
    }

    /// Forgets that a peer's cells differed.
    pub(crate) fn forget_difference(&mut self, peer: NodeId) {
        self.repair.record_match(peer);
    }

    /// Cancels the repair in progress, and forgets all differences.
    pub(crate) fn give_up_repair(&mut self) {
        self.repair.give_up();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::cell::{CellWrite, Content};
    use crate::protocol::model::config::{Config, Durability};
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};

    /// Repairs 20 cells of 1 MiB each in one output.
    #[test]
    fn a_large_repair_is_split_into_small_journal_appends() {
        let durability = Durability::Always;
        let (mut state, mut gossip) = (
            Replicated::empty(Config { durability, ..Config::new(NodeId(1), Origin(1), 1) }),
            Gossip::default(),
        );
        let (peer, round, origin) = (NodeId(2), RoundId(3), Origin(9));
        gossip.repair.round = Some((peer, round));
        let mut output = Output::default();
        for seq in 1..=20 {
            state.add_dot(Dot { origin, seq });
            let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(seq), origin };
            let content = Content::from(&vec![7; 1 << 20][..]);
            let write = Write::new(stamp, seq, [CellWrite::whole_key(&*seq.to_string(), content)]);
            gossip.compare_and_repair(&mut state, peer, round, &[write], &mut output);
        }
        assert_eq!((gossip.repair.repaired_cell_count, state.store().keys_live()), (20, 20));
        let longest = output.append.pieces().map(<[u8]>::len).max().unwrap();
        assert!(longest < 3 << 20, "{longest} bytes");
    }
}
