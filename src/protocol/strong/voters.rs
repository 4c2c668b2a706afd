//! The voter set: its bootstrap, its changes, and recovery after the quorum is lost.

use std::collections::BTreeMap;

use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// What one member keeps in memory about the voter set.
#[derive(Debug, Default)]
pub(crate) struct Voters {
    pub(crate) generations: super::generation::Generations,
    pub(crate) founding: Option<super::founding::Founding>,
    pub(crate) succession: Option<super::succession::Succession>,
    /// For whom the only voter waits, as it was told last.
    pub(crate) lacking: Vec<NodeId>,
    pub(crate) asked_seat: Option<Time>,
    /// The voters that cannot be reached, and since when.
    pub(crate) away: BTreeMap<NodeId, Time>,
    /// When a voter last gave up its seat.
    pub(crate) unseated: Option<Time>,
    /// How many slots had been applied when the seats last changed, as far as that was since the start.
    pub(crate) seated_at: u64,
}
