//! Keeps the readings of the peers' clocks (`state::peer_clocks`) current, and warns when they disagree.
//!
//! The times travel in handshakes, which a new link exchanges anyway. A node exchanges further ones with all peers when
//! its clock steps, as it also seems to after sleep. With the partner of a round it does so while the clocks disagree,
//! since a report may have been lost or delayed, and when that peer's reading is old. None of this needs a timer.
//!
//! In a partitioned cluster the control shard does this for the whole node.

use std::time::Duration;

use super::Shard;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::peer_clocks::Readings;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Notice;
use crate::protocol::wire::member::Handshake;

/// The age at which a reading is renewed. Drift and the brief pauses of a virtual machine affect both of a node's
/// clocks, so they never look like a step. An unsynchronized clock drifts by under a second in this time.
const READING_LIFETIME: Duration = Duration::from_secs(3_600);

impl Shard {
    /// Gives a data shard's replica the control shard's readings.
    pub(crate) fn use_control_clocks(&mut self, readings: Readings) {
        self.state.peer_clocks_mut().use_control_shard(readings);
        self.publish_state();
    }

    /// Describes two clocks that disagree, if this node therefore doubts its own.
    pub(crate) fn clock_doubt(&self) -> Option<String> {
        let disagreement = self.state.clock_disagreement(self.state.wall())?;
        Some(disagreement.skew.describe(|node| self.roster.label(node)))
    }

    pub(super) fn record_peer_clock(&mut self, now: Time, peer: NodeId, handshake: &Handshake) {
        let wall = handshake.group_info.as_ref().map_or(WallTime(0), |group_info| group_info.wall);
        let own_wall = self.state.wall();
        self.state.peer_clocks_mut().record(now, (peer, handshake.incarnation), wall, own_wall);
    }

    /// Tells all peers this node's new time, and asks for theirs.
    pub(super) fn report_clock_step(&mut self, now: Time, output: &mut Output) {
        if self.watches_clocks() {
            self.handshake_all(now, output);
        }
    }

    /// Whether the round with `peer` should bring a new reading of its clock.
    pub(super) fn needs_clock_of(&self, now: Time, peer: NodeId) -> bool {
        self.watches_clocks()
            && self.state.peer_clocks().reported_at(peer).is_some_and(|reported_at| {
                now.since(reported_at) > READING_LIFETIME
                    || self.state.clock_disagreement(self.state.wall()).is_some()
            })
    }

    /// Tells the operator when the clocks begin to disagree, and when that ends.
    pub(super) fn warn_of_clocks(&mut self) {
        let doubt = self.clock_doubt();
        if self.state.peer_clocks_mut().update_warning(doubt.is_some()) && self.watches_clocks() {
            self.state.notify(match doubt {
                Some(clocks) => Notice::Warning(format!(
                    "{clocks}. In eventual mode, this node refuses commands that depend on a TTL: correct the wrong clock (NTP)"
                )),
                None => Notice::Info("this node's clock is no longer in doubt".to_owned()),
            });
        }
    }

    fn watches_clocks(&self) -> bool {
        self.config().roster && !self.launch_options().is_some_and(|launch| launch.is_data_shard)
    }
}
