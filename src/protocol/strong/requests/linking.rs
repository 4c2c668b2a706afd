//! Delays requests while a node's links are coming up.
//!
//! A node that starts or returns gets its links one by one, and learns only from their handshakes whether it is still a
//! voter. If it handled a request at once, it might refuse it because too few voters are linked yet. Or it might send
//! it to a peer that does not know this node's new origin yet, and that peer would drop it.

use std::time::Duration;

use super::RequestContext;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::replica_state::ServiceState;

/// On a LAN, how long after a new link this node expects further links and handshakes.
const LINKING_TIME: Duration = Duration::from_secs(1);

impl RequestContext<'_> {
    /// Whether a link has come up so recently that more are expected.
    pub(super) fn is_linking(&self) -> bool {
        // On slow links, allow for two more round trips.
        let linking_time = || LINKING_TIME + self.peers.request_slack.times(2, self.now);
        self.peers.last_link_up_at.is_some_and(|at| self.now.since(at) < linking_time())
    }

    /// Whether requests must wait for more handshakes. They wait only while `is_linking`. A node that proposes needs
    /// handshakes with enough voters to form a majority with itself. A node that forwards needs one with any voter.
    pub(crate) fn awaits_handshakes(&self, service: ServiceState) -> bool {
        if !self.is_linking() {
            return false;
        }
        let (config, ledger) = (self.state.config(), &self.hard_state.ledger);
        let knows_our_origin = |node: &&NodeId| self.peers.knows_us_as(**node, config.origin);
        let handshaken_voters = ledger.voter_set.values().filter(knows_our_origin).count();
        match service {
            ServiceState::Propose => {
                handshaken_voters + 1 < ledger.majority()
                    || !self.log.has_quorum(self.state, self.peers, self.hard_state)
            }
            ServiceState::Forward => handshaken_voters == 0,
            _ => false,
        }
    }
}
