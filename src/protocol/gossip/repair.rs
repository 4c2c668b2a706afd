//! Repair: two nodes hold the same dots but not the same cells, so one of them is damaged.
//!
//! Vectors say nothing then, so the node that notices asks the other for everything, as if it held
//! nothing, and compares cell by cell: what it lacks it takes, of two versions the greater stamp
//! stands, and of two contents under one stamp, of which one must be wrong, both keep the one with
//! the greater hash: two nodes cannot tell which is right, but can agree. At the end the fingerprint
//! is made again from the cells. The other node notices the same in its turn and does the same.
//!
//! What is damaged like this is memory, or our own bookkeeping; what a disk changes is found by its
//! checksums. A cell that was deleted and collected at one of the two may come back: where it should
//! not be there any more cannot be known either, and to keep too much loses less.
//!
//! In strong mode the voters have applied one log, so what most of them hold is right. Nobody takes single cells then:
//! a node that differs from most voters resyncs.
//!
//! Left out: comparing hashes of parts first, which would save traffic in something that should never
//! happen.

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

/// How long between two repairs: each brings everything once more.
const PAUSE: Duration = Duration::from_secs(10);

/// The repair that is under way, and when the last one began.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    round: Option<(NodeId, RoundId)>,
    last: Option<Time>,
    repaired: usize,
    /// In strong mode: the voters whose cells are not those of this node.
    differing: BTreeSet<NodeId>,
}

impl Repair {
    /// What was asked for is not taken any more.
    pub(crate) fn give_up(&mut self) {
        self.round = None;
        self.differing.clear();
    }

    /// A peer holds the same cells.
    pub(crate) fn agrees(&mut self, peer: NodeId) {
        self.differing.remove(&peer);
    }
}

impl Gossip {
    /// Compares writes that come for a repair with what is here, where they are said to be here.
    pub(crate) fn compare(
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
            if state.judge(write).is_err() {
                return;
            }
            let dots = (write.seq..).map(|seq| Dot { seq, ..write.dot() });
            for (dot, cell) in dots.zip(&write.cells) {
                if !state.context().contains(dot) {
                    continue;
                }
                if state.store_mut().repair(write.stamp, dot.seq, cell) {
                    self.repair.repaired += 1;
                    state.touch(&cell.key);
                    if state.keeps_records() {
                        output.append.repaired(write.stamp, dot.seq, cell);
                        output.append.settle();
                    }
                }
                self.exchanges.displaced(state.store().displaced(), dot..=dot);
                state.store_mut().forget_displaced();
            }
        }
    }

    /// All has come that a repair asked for.
    pub(crate) fn compared(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        round: RoundId,
        output: &mut Output,
    ) {
        if self.repair.round.take_if(|under_way| *under_way == (peer, round)).is_some() {
            state.store_mut().recompute_fingerprint();
            output.events.push(Event::Repaired { peer, cells: self.repair.repaired });
        }
    }

    /// Counts and reports damage, unless that was done lately. Returns whether it did.
    pub(crate) fn report_damage(
        &mut self,
        state: &mut Replicated,
        now: Time,
        peer: NodeId,
        hash: DigestHash,
        output: &mut Output,
    ) -> bool {
        let is_new = self.repair.last.is_none_or(|last| now.since(last) >= PAUSE);
        if is_new {
            self.repair.last = Some(now);
            state.counters_mut().damage += 1;
            output.events.push(Event::Damage { peer, hash });
        }
        is_new
    }

    /// Compares all cells with those of a peer.
    pub(crate) fn begin_comparison(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        output: &mut Output,
    ) {
        let round = self.ask_for_all(state, peer, output);
        (self.repair.round, self.repair.repaired) = (Some((peer, round)), 0);
    }

    /// Opens a round as if this node held nothing.
    pub(crate) fn ask_for_all(
        &mut self,
        state: &mut Replicated,
        peer: NodeId,
        output: &mut Output,
    ) -> RoundId {
        let round = RoundId(state.rng().u64(..));
        let nothing = VersionVector::default();
        self.exchanges.tell(peer, round, DigestHash::of(&nothing));
        let interest = Interest { take: true, give: false };
        let message = Message::Digest { round, digest: Digest(nothing), wish: interest };
        state.sender().send(peer, Lane::Exchange { round, last: true }, message, output);
        round
    }

    /// Notes that a peer has other cells. Returns false if only this node's fingerprint was wrong.
    pub(crate) fn confirms_damage(&mut self, state: &mut Replicated, peer: NodeId) -> bool {
        if self.repair.differing.insert(peer) {
            let before = state.store().fingerprint();
            state.store_mut().recompute_fingerprint();
            if state.store().fingerprint() != before {
                self.repair.differing.clear();
                return false;
            }
        }
        true
    }

    /// The peers that were found to have other cells.
    pub(crate) fn differing(&self) -> impl Iterator<Item = NodeId> {
        self.repair.differing.iter().copied()
    }

    /// Forgets that a peer had other cells.
    pub(crate) fn forget_difference(&mut self, peer: NodeId) {
        self.repair.agrees(peer);
    }

    /// Ends a comparison that is under way, and forgets all differences.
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

    /// Very many cells that were repaired at once are recorded in pieces that the journal takes.
    #[test]
    fn what_was_mended_is_recorded_in_short_pieces() {
        let durability = Durability::Always;
        let (mut state, mut gossip) = (
            Replicated::empty(Config { durability, ..Config::new(NodeId(1), Origin(1), 1) }),
            Gossip::default(),
        );
        let (peer, round, origin) = (NodeId(2), RoundId(3), Origin(9));
        gossip.repair.round = Some((peer, round));
        let mut output = Output::default();
        for seq in 1..=20 {
            state.hold_dot(Dot { origin, seq });
            let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(seq), origin };
            let content = Content::from(&vec![7; 1 << 20][..]);
            let write = Write::new(stamp, seq, [CellWrite::whole_key(&*seq.to_string(), content)]);
            gossip.compare(&mut state, peer, round, &[write], &mut output);
        }
        assert_eq!((gossip.repair.repaired, state.store().keys_live()), (20, 20));
        let longest = output.append.pieces().map(<[u8]>::len).max().unwrap();
        assert!(longest < 3 << 20, "{longest} bytes");
    }
}
