//! Chooses voters: the longest-standing members first, since they are the least likely to leave.
//!
//! Seniority comes from the roster, so it survives restarts. It rests on wall clocks and is only a preference: any
//! choice of voters is safe. A healthy voter is never replaced just because a non-voter is more senior.

use crate::protocol::model::id::NodeId;
use crate::protocol::strong::context::View;

/// Chooses up to `wanted` voters among `members`, the most senior first. Among equals, this node goes first, and the
/// others keep their order.
pub(crate) fn choose_voters(view: View<'_>, members: &[NodeId], wanted: usize) -> Vec<NodeId> {
    let mut voters = members.to_vec();
    voters.sort_by_key(|node| (view.roster.member_since(*node), *node != view.state.config().node));
    voters.truncate(view.log.voter_count_for(wanted, members.len()));
    voters
}

/// Describes how many of `voters` may be down while strong mode still serves.
pub(crate) fn fault_tolerance(voters: usize) -> String {
    match voters {
        0 | 1 => "the only voter must not fail".to_owned(),
        _ => format!("{} of {voters} voters may fail", (voters - 1) / 2),
    }
}
