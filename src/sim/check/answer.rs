//! Checks that a peer which confirms a node's writes up to some dot really holds them. A client's `WAIT` relies on
//! this.
//!
//! The check runs when the confirmation arrives. By then the `Oracle` (the reference model) must show that the peer has
//! each of those cells or a greater version of it. A cell may also be missing because it was deleted, and the peer has
//! collected the tombstone. A confirmation is not checked if the peer has restarted or resynced since the query,
//! because its data may have been lost.

use std::collections::BTreeMap;

use super::Violation;
use super::oracle::Oracle;
use crate::protocol::model::stamp::Dot;
use crate::protocol::wire::boundary::Reply;
use crate::protocol::wire::outcome::Token;
use crate::sim::world::World;

/// The checker `answer`. It tracks the queries in flight.
#[derive(Debug, Default)]
pub(super) struct ConfirmationChecker {
    pending: BTreeMap<Token, ConfirmationQuery>,
}

/// A query whether `peer` holds a node's writes up to `dot`.
#[derive(Debug)]
struct ConfirmationQuery {
    peer: usize,
    /// The peer's incarnation when the query was sent.
    incarnation: u32,
    /// How often the peer had resynced by then.
    resyncs: u64,
    /// The asking node's last dot, or `None` if it had not written yet.
    dot: Option<Dot>,
}

impl ConfirmationChecker {
    /// Records that a node asks a peer whether it holds all of the node's writes.
    pub(super) fn on_query(&mut self, world: &World, node: usize, token: Token, peer: usize) {
        let dot = world.last_dot(node);
        let incarnation = world.incarnation(peer);
        let resyncs = resync_count(world, peer);
        self.pending.insert(token, ConfirmationQuery { peer, incarnation, resyncs, dot });
    }

    /// Checks the confirmations that a node received in the last step.
    pub(super) fn check(
        &mut self,
        world: &World,
        node: usize,
        oracle: &Oracle,
    ) -> Result<(), Violation> {
        for (token, reply) in &world.output().reply {
            let Reply::Answer { covers: is_confirmed, .. } = reply else { continue };
            let Some(ConfirmationQuery { peer, incarnation, resyncs: resyncs_before, dot }) =
                self.pending.remove(token)
            else {
                let text = "got an answer to a question that nobody asked".to_owned();
                return Err(Violation::at_node(node, "answer", text));
            };
            let peer_kept_data = world.incarnation(peer) == incarnation
                && resync_count(world, peer) == resyncs_before;
            let Some(shard) = world.shard(peer) else { continue };
            let Some(dot) = dot.filter(|_| *is_confirmed && peer_kept_data) else { continue };
            for dot in (1..=dot.seq).map(|seq| Dot { seq, ..dot }) {
                let Some((stamp, cell)) = oracle.cell_with_dot(dot) else { continue };
                let shown = oracle.shown_write(peer, cell.key_number).map(|(write, _)| write.stamp);
                if shown.is_none_or(|shown| shown < stamp)
                    && !oracle.is_collected(shard, cell.key_number, stamp)
                {
                    let text =
                        format!("was told that n{} holds {dot}, which it does not", peer + 1);
                    return Err(Violation::at_node(node, "answer", text));
                }
            }
        }
        Ok(())
    }
}

fn resync_count(world: &World, node: usize) -> u64 {
    world.shard(node).map_or(0, |shard| shard.counters().rebuilds)
}
