//! Holds requests while a node's links are coming up.
//!
//! A node that starts or returns gets its links one by one, and learns only from their handshakes whether it still
//! votes. Without this wait it would refuse a request for lack of a majority, or send it to a peer that will not reply.

use std::time::Duration;

use super::RequestContext;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::replica_state::ServiceState;

/// How long after a new link further links and handshakes are expected, on a LAN.
const LINKING_TIME: Duration = Duration::from_secs(1);

impl RequestContext<'_> {
    /// Whether a link has come up so recently that more are expected.
    pub(super) fn is_linking(&self) -> bool {
        // On slow links, allow for two more round trips.
        let linking_time = || LINKING_TIME + self.peers.slack.times(2, self.now);
        self.peers.last_up.is_some_and(|at| self.now.since(at) < linking_time())
    }

    /// Whether clients must wait for more handshakes. To propose, this node needs them with a majority of the voters,
    /// counting itself. To forward, it needs one with any voter.
    pub(crate) fn awaits_handshakes(&self, service: ServiceState) -> bool {
        if !self.is_linking() {
            return false;
        }
        let (config, ledger) = (self.state.config(), &self.hard_state.ledger);
        let knows_us = |node: &&NodeId| self.peers.knows(**node, config.origin);
        let handshaken = ledger.voter_set.values().filter(knows_us).count();
        match service {
            ServiceState::Propose => {
                handshaken + 1 < ledger.majority()
                    || !self.log.has_quorum(self.state, self.peers, self.hard_state)
            }
            ServiceState::Forward => handshaken == 0,
            _ => false,
        }
    }
}
