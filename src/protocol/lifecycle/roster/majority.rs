//! Decides which side of a network partition may act for the cluster, for example to retire a member.
//!
//! A member that shuts down cleanly, while it is linked with a majority of the others, *rests*: it no longer counts
//! towards majorities. Suppose that A and B run all the time, and that C, D and E each took part briefly and were
//! stopped. Without resting, A and B would be only two of five, and could not act.
//!
//! Now suppose that C, D and E start again while they are cut off from A and B. If they counted again at once, they
//! would be three of five, and both sides would have a majority. So a member keeps resting after a restart, until it is
//! linked with a majority of the members that do not rest.
//!
//! Two sides therefore never both have a majority: one side leaves a resting member out of its total only if the other
//! side does not count that member among its own either.
//!
//! Source: Jajodia and Mutchler 1990, "Dynamic Voting Algorithms for Maintaining the Consistency of a
//! Replicated Database".

use super::Roster;
use crate::protocol::gossip::Gossip;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::majority::Tally;
use crate::protocol::state::Replicated;

/// Whether this node counts towards majorities.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Rest {
    /// The node does not rest.
    #[default]
    Counts,
    /// The node is shutting down, and rests.
    Stopping,
    /// The node was resting when it started, and has not reached a majority since.
    Returned,
}

impl Roster {
    /// Whether a member's roster entry says that it rests.
    pub(crate) fn rests(&self, node: NodeId) -> bool {
        self.declaration(node).is_some_and(|it| it.is_resting)
    }

    /// Whether `is_in` holds for a majority of the active members that are not resting, or of all active members if
    /// they all rest. Ignores the members in `without`.
    pub(crate) fn is_majority(&self, without: &[NodeId], is_in: impl Fn(NodeId) -> bool) -> bool {
        let members =
            self.active_members().map(|(node, _)| node).filter(|it| !without.contains(it));
        Tally::of(members, |node| self.rests(node), is_in).is_majority()
    }

    /// Whether this node and its linked peers are a majority. Ignores the members in `without`.
    pub(crate) fn is_linked_to_majority(
        &self,
        state: &Replicated,
        gossip: &Gossip,
        without: &[NodeId],
    ) -> bool {
        // A peer may have begun to rest since it wrote the roster entry that this node has. So it counts as linked only
        // if that entry is from its present incarnation.
        let has_current_entry =
            |node| self.active_origin(node).is_some_and(|it| self.is_current_origin(node, it));
        self.is_majority(without, |node| {
            node == state.config().node
                || gossip.peers().live(node).is_some() && has_current_entry(node)
        })
    }

    /// Starts resting at a shutdown, if this node is linked with a majority of the remaining members. The last member
    /// that counts never rests. Returns whether this node's roster entry must be rewritten.
    pub(crate) fn begin_rest(&mut self, state: &Replicated, gossip: &Gossip) -> bool {
        let own = state.config().node;
        let does_another_member_count =
            self.active_members().any(|(node, _)| node != own && !self.rests(node));
        let begins = self.rest == Rest::Counts
            && does_another_member_count
            && self.is_linked_to_majority(state, gossip, &[own]);
        // A node that still rests from its last run becomes `Stopping` too, so that `end_rest` cannot end its rest
        // during the shutdown.
        if begins || self.rest == Rest::Returned {
            self.rest = Rest::Stopping;
        }
        begins
    }

    /// Stops resting once this restarted node is linked with a majority. Returns whether its roster entry must be
    /// rewritten.
    pub(crate) fn end_rest(&mut self, state: &Replicated, gossip: &Gossip) -> bool {
        let ends = self.rest == Rest::Returned
            && state.may(Duty::Membership)
            && self.is_linked_to_majority(state, gossip, &[]);
        if ends {
            self.rest = Rest::Counts;
        }
        ends
    }
}
