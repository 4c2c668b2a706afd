//! Clocks that differ so much that a node refuses to rely on them for TTLs.
//!
//! Eventual mode finds them among the linked peers (`state::peer_clocks`), and strong mode among the voters
//! (`strong::log::time::lease`). Neither can tell which of two clocks is right, so an error names both.

use serde::{Deserialize, Serialize};

use super::id::NodeId;
use super::time::WallTime;

/// The most by which the clocks behind a TTL may differ. It is far more than NTP or a slow link leaves.
pub(crate) const DIFFERENCE_MILLISECONDS_MAX: u64 = 60_000;

/// Two nodes, and the times that their clocks showed at the same moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Skew(pub(crate) [(NodeId, WallTime); 2]);

/// The finding that no majority of the linked nodes agrees with this node's clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Disagreement {
    /// This node's clock, and a typical one of those that disagree.
    pub(crate) skew: Skew,
    /// The latest time on any of the clocks, including this node's.
    pub(crate) latest: WallTime,
    /// Whether over half of the clocks are on one side of this node's. `skew` then names the middle one of them.
    pub(crate) is_outvoted: bool,
}

impl Skew {
    /// Describes both clocks for the operator. `label` names a node.
    pub(crate) fn describe(&self, label: impl Fn(NodeId) -> String) -> String {
        let [one, other] = self.0.map(|(node, wall)| {
            format!("{} has {}", label(node), crate::text::time::utc_time(wall.0))
        });
        let seconds = DIFFERENCE_MILLISECONDS_MAX / 1_000;
        format!("clocks differ by over {seconds} s: {one}, and {other}")
    }
}
