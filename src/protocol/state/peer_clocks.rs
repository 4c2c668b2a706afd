//! The linked peers' wall clocks, by which a node in eventual mode checks its own.
//!
//! A node judges TTLs by its own clock, and the result of a write replicates. If that clock is an hour ahead, `HSET` on
//! a hash with 30 minutes left starts the hash anew at every node. So a node refuses the writes that depend on its
//! clock (`command::operation::clock_doubt`), unless over half of the linked nodes, itself included, agree with it.
//! It never adopts the others' time: of two nodes, it might follow a board that has booted in 1970.
//!
//! Every handshake carries its sender's time (`shard::clocks`). A reading is kept relative to this node's monotonic
//! clock, so a step of this node's wall clock shows in the very next request. A reading ends with its link, or absent
//! peers could outvote a clock that has been corrected.
//!
//! A peer that has reported no time does not count, and a node without links has only its own clock.

use std::sync::Arc;

use crate::protocol::model::id::NodeId;
use crate::protocol::model::skew::{DIFFERENCE_MILLISECONDS_MAX, Skew};
use crate::protocol::model::time::{Time, WallTime};

/// What one replica knows of the other nodes' clocks.
#[derive(Debug, Default)]
pub(crate) struct PeerClocks {
    /// The clocks of this replica's peers.
    of_peers: Readings,
    /// In a data shard of a partitioned cluster, the control shard's readings. They take precedence, because they
    /// cover all linked nodes, and a shard's two replicas could not outvote each other.
    of_control_shard: Readings,
    /// Whether the operator was last told that the clocks disagree.
    has_warned: bool,
}

/// One reading per peer, sorted by offset. A clone shares them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readings(Arc<Vec<Reading>>);

/// The finding that no majority of the linked nodes agrees with this node's clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Disagreement {
    /// This node's clock, and a typical one of those that disagree.
    pub(crate) skew: Skew,
    /// The latest time on any of the clocks, including this node's.
    pub(crate) latest: WallTime,
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    node: NodeId,
    /// The peer's wall clock minus this node's monotonic clock, in milliseconds.
    offset: i64,
    taken_at: Time,
}

impl PeerClocks {
    /// Records the time that a peer has just reported. Zero means that it has none.
    pub(crate) fn record(&mut self, now: Time, node: NodeId, wall: WallTime) {
        self.forget(node);
        if wall > WallTime(0) {
            let (readings, offset) = (Arc::make_mut(&mut self.of_peers.0), offset_of(wall, now));
            let index = readings.partition_point(|it| it.offset < offset);
            readings.insert(index, Reading { node, offset, taken_at: now });
        }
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
    /// agree with it, or if `wall` is zero, which means that the node has no clock.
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
        let is_far = |it: &Reading| it.offset.abs_diff(own) > DIFFERENCE_MILLISECONDS_MAX;
        let (behind, rest) =
            readings.split_at(readings.partition_point(|it| it.offset < own && is_far(it)));
        let (near, ahead) = rest.split_at(rest.partition_point(|it| !is_far(it)));
        if near.len() + 1 > behind.len() + ahead.len() || wall == WallTime(0) {
            return None;
        }
        let larger_side = if ahead.len() > behind.len() { ahead } else { behind };
        let typical = larger_side.get(larger_side.len() / 2)?;
        let time_of =
            |it: &Reading| WallTime(wall.0.saturating_add_signed(it.offset.saturating_sub(own)));
        Some(Disagreement {
            skew: Skew([(me, wall), (typical.node, time_of(typical))]),
            latest: time_of(fastest).max(wall),
        })
    }

    /// Records whether the clocks disagree, and returns whether that is news to the operator.
    pub(crate) fn update_warning(&mut self, disagrees: bool) -> bool {
        std::mem::replace(&mut self.has_warned, disagrees) != disagrees
    }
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

    /// Whether a node whose clock shows noon refuses, beside peers that are ahead of it by these milliseconds.
    fn refuses(peers: &[i64]) -> bool {
        let mut clocks = PeerClocks::default();
        for (node, ahead) in (1..).zip(peers) {
            clocks.record(Time::START, NodeId(node), WallTime(NOON.saturating_add_signed(*ahead)));
        }
        let later = Time::START + Duration::from_secs(500);
        clocks.disagreement(later, NodeId(0), WallTime(NOON + 500_000)).is_some()
    }

    #[test]
    fn over_half_of_the_clocks_must_be_within_a_minute() {
        for peers in [&[][..], &[60_000], &[-60_000], &[0, 61_000], &[-99_000, 0, 0, i64::MAX]] {
            assert!(!refuses(peers), "{peers:?}");
        }
        for peers in [&[60_001][..], &[-60_001], &[-61_000, 61_000], &[0, 61_000, i64::MAX]] {
            assert!(refuses(peers), "{peers:?}");
        }
    }
}
