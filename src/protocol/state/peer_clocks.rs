//! The linked peers' wall clocks, by which a node in eventual mode checks its own.
//!
//! A node judges TTLs by its own clock, and the result of a write replicates. If that clock is an hour ahead, `HSET` on
//! a hash with 30 minutes left starts the hash anew at every node. So a node refuses the writes that depend on its
//! clock (`command::operation::clock_doubt`), unless over half of the linked nodes, itself included, agree with it.
//! It never adopts the others' time: of two nodes, it might follow a board that has booted in 1970.
//!
//! If over half of the clocks are ahead of it, or behind it, the node is *outvoted*, and refuses such reads too.
//! Anything else is a *tie*. Clocks mostly go wrong at a boot, so a tie does not count a peer that has restarted since
//! it agreed with this node, as long as this node's clock has not stepped.
//!
//! Every handshake carries its sender's time (`shard::clocks`). A reading is kept relative to this node's monotonic
//! clock, so a step of this node's wall clock shows in the very next request. A reading ends with its link, or absent
//! peers could outvote a clock that has been corrected.
//!
//! A peer that has reported no time does not count, and a node without links has only its own clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::protocol::model::id::NodeId;
use crate::protocol::model::skew::{DIFFERENCE_MILLISECONDS_MAX, Disagreement, Skew};
use crate::protocol::model::time::{Time, WallTime};

/// The most peers whose last agreement is remembered. It outlives their link, and may outlive their membership.
const AGREEMENTS_MAX: usize = 1_024;

/// What one replica knows of the other nodes' clocks.
#[derive(Debug, Default)]
pub(crate) struct PeerClocks {
    /// The clocks of this replica's peers.
    of_peers: Readings,
    /// In a data shard of a partitioned cluster, the control shard's readings. They take precedence, because they
    /// cover all linked nodes, and a shard's two replicas could not outvote each other.
    of_control_shard: Readings,
    /// When each peer's clock last agreed with this node's.
    agreements: BTreeMap<NodeId, Agreement>,
    /// Whether the operator was last told that the clocks disagree.
    has_warned: bool,
}

/// One reading per peer, sorted by offset. A clone shares them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readings(Arc<Vec<Reading>>);

/// A handshake in which a peer's clock agreed with this node's.
#[derive(Clone, Copy, Debug)]
struct Agreement {
    /// The number of the peer's incarnation.
    incarnation: u64,
    /// This node's own `Reading::offset`.
    own_offset: i64,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    node: NodeId,
    /// The peer's wall clock minus this node's monotonic clock, in milliseconds.
    offset: i64,
    taken_at: Time,
    /// If the peer has restarted since it last agreed with this node: this node's offset at that agreement.
    own_offset_before_restart: Option<i64>,
}

impl PeerClocks {
    /// Records the time `wall` that an incarnation of a peer has just reported, while this node's clock showed
    /// `own_wall`. Zero means that the peer has no time.
    pub(crate) fn record(
        &mut self,
        now: Time,
        (node, incarnation): (NodeId, u64),
        wall: WallTime,
        own_wall: WallTime,
    ) {
        self.forget(node);
        if wall == WallTime(0) {
            return;
        }
        let (offset, own_offset) = (offset_of(wall, now), offset_of(own_wall, now));
        if agree(offset, own_offset) {
            self.agreements.insert(node, Agreement { incarnation, own_offset });
            if self.agreements.len() > AGREEMENTS_MAX {
                self.agreements.pop_first();
            }
        }
        let before_restart = self.agreements.get(&node).filter(|it| it.incarnation != incarnation);
        let own_offset_before_restart = before_restart.map(|it| it.own_offset);
        let readings = Arc::make_mut(&mut self.of_peers.0);
        let index = readings.partition_point(|it| it.offset < offset);
        readings.insert(index, Reading { node, offset, taken_at: now, own_offset_before_restart });
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        if let Some(index) = self.of_peers.0.iter().position(|it| it.node == node) {
            Arc::make_mut(&mut self.of_peers.0).remove(index);
        }
    }

    /// When a peer last reported its time.
    pub(crate) fn reported_at(&self, node: NodeId) -> Option<Time> {
        self.of_peers.0.iter().find(|it| it.node == node).map(|it| it.taken_at)
    }

    pub(crate) fn readings(&self) -> Readings {
        self.of_peers.clone()
    }

    pub(crate) fn use_control_shard(&mut self, readings: Readings) {
        self.of_control_shard = readings;
    }

    /// Checks the clock of this node `me`, which shows `wall` at `now`. Returns `None` if over half of the clocks
    /// that count agree with it, or if `wall` is zero, which means that the node has no clock.
    #[inline]
    pub(crate) fn disagreement(
        &self,
        now: Time,
        me: NodeId,
        wall: WallTime,
    ) -> Option<Disagreement> {
        let has_control_shard = !self.of_control_shard.0.is_empty();
        let readings = if has_control_shard { &self.of_control_shard.0 } else { &self.of_peers.0 };
        let (fastest, own) = (readings.last()?, offset_of(wall, now));
        let is_far = |it: &Reading| !agree(it.offset, own);
        let (behind, rest) =
            readings.split_at(readings.partition_point(|it| it.offset < own && is_far(it)));
        let (near, ahead) = rest.split_at(rest.partition_point(|it| !is_far(it)));
        if near.len() + 1 > behind.len() + ahead.len() || wall == WallTime(0) {
            return None;
        }
        let larger_side = if ahead.len() > behind.len() { ahead } else { behind };
        let is_outvoted = 2 * larger_side.len() > readings.len() + 1;
        let counts_in_tie =
            |it: &&Reading| !it.own_offset_before_restart.is_some_and(|before| agree(before, own));
        if !is_outvoted && near.len() >= behind.iter().chain(ahead).filter(counts_in_tie).count() {
            return None;
        }
        let typical = larger_side.get(larger_side.len() / 2)?;
        let time_of =
            |it: &Reading| WallTime(wall.0.saturating_add_signed(it.offset.saturating_sub(own)));
        Some(Disagreement {
            skew: Skew([(me, wall), (typical.node, time_of(typical))]),
            latest: time_of(fastest).max(wall),
            is_outvoted,
        })
    }

    /// Records whether the clocks disagree, and returns whether that is news to the operator.
    pub(crate) fn update_warning(&mut self, disagrees: bool) -> bool {
        std::mem::replace(&mut self.has_warned, disagrees) != disagrees
    }
}

/// Whether two clocks with these offsets are close enough to judge TTLs.
#[inline]
fn agree(offset: i64, other: i64) -> bool {
    offset.abs_diff(other) <= DIFFERENCE_MILLISECONDS_MAX
}

/// Returns `wall` minus `now`, in milliseconds.
#[inline]
fn offset_of(wall: WallTime, now: Time) -> i64 {
    i64::try_from(wall.0).unwrap_or(i64::MAX) - (now.as_nanos() / 1_000_000).cast_signed()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const NOON: u64 = 43_200_000;

    /// Records peers that are ahead of a node at noon by these milliseconds.
    fn record(clocks: &mut PeerClocks, incarnation: u64, peers: &[i64]) {
        for (node, ahead) in (1..).zip(peers) {
            let wall = WallTime(NOON.saturating_add_signed(*ahead));
            clocks.record(Time::START, (NodeId(node), incarnation), wall, WallTime(NOON));
        }
    }

    /// Whether the node is outvoted, or `None` if it trusts its clock, which has stepped by `step` milliseconds.
    fn verdict(clocks: &PeerClocks, step: u64) -> Option<bool> {
        let later = Time::START + Duration::from_secs(500);
        let wall = WallTime(NOON + 500_000 + step);
        clocks.disagreement(later, NodeId(0), wall).map(|it| it.is_outvoted)
    }

    #[test]
    fn over_half_of_the_clocks_must_be_within_a_minute() {
        let trusted = [&[][..], &[60_000], &[-60_000], &[0, 61_000], &[-99_000, 0, 0, i64::MAX]];
        let tied = [&[60_001][..], &[-60_001], &[-61_000, 61_000], &[0, 61_000, i64::MAX]];
        let outvoted = [&[61_000, 61_000][..], &[-61_000, -99_000, -61_000, 0]];
        for (cases, expected) in
            [(&trusted[..], None), (&tied, Some(false)), (&outvoted, Some(true))]
        {
            for peers in cases {
                let mut clocks = PeerClocks::default();
                record(&mut clocks, 1, peers);
                assert_eq!(verdict(&clocks, 0), expected, "{peers:?}");
            }
        }
    }

    #[test]
    fn a_steady_clock_wins_only_a_tie_and_only_against_restarted_peers() {
        // The peers agree in their first incarnation, and are then two minutes behind.
        for (peers, incarnation, step, expected) in [
            (1, 2, 0, None),
            (1, 1, 0, Some(false)),
            (1, 2, 61_000, Some(false)),
            (2, 2, 0, Some(true)),
        ] {
            let mut clocks = PeerClocks::default();
            record(&mut clocks, 1, &vec![0; peers]);
            record(&mut clocks, incarnation, &vec![-120_000; peers]);
            assert_eq!(verdict(&clocks, step), expected, "{peers} {incarnation} {step}");
        }
    }
}
