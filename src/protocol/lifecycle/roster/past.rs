//! Decides which past members the roster keeps after a fold.
//!
//! A *past* member is one that was retired or has left. A retired member may return with writes of its own. Suppose
//! that a laptop's count in some counter is 5 when it is retired, and that it adds 2 while it is away. As long as the
//! roster keeps the laptop, no fold merges its count into a sum, so its new count of 7 simply replaces the 5. A fold
//! therefore keeps the past members that are most likely to return.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{Roster, State};
use crate::protocol::gossip::Gossip;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::state::Replicated;

/// A fold keeps this many past members, or half the number of active members if that is more.
const PAST_MIN: usize = 8;

impl Roster {
    /// Returns the members whose entries a fold keeps: the active ones, the `voters`, those whose entry records an
    /// operator's choice of the number of voters, and the past members that are most likely to return with writes.
    pub(crate) fn retained(&self, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let is_needed = |node: &NodeId| {
            self.active_origin(*node).is_some()
                || voters.contains(node)
                || self.declaration(*node).is_some_and(|it| it.fixes_voters)
        };
        let (mut retained, mut past): (Vec<_>, Vec<_>) =
            self.members.keys().copied().partition(is_needed);
        // Retired members with a data directory come first, then those without, then members that have left. Within
        // each group, the member whose entry was written last comes first. Of the past members, only retired ones have
        // `open_origins`.
        past.sort_by_key(|node| {
            let is_retired = self.open_origins(*node).next().is_some();
            Reverse((is_retired.then(|| self.has_directory(*node)), self.entry_stamp(*node)))
        });
        retained.extend(past.into_iter().take(PAST_MIN.max(self.active_members().count() / 2)));
        retained.into_iter().collect()
    }

    /// Returns the origins of a member from which further writes may arrive, so that a fold must not drop them. An
    /// active member writes only under its present origin. A retired one may also have writes under its former origins
    /// that no other node has. A member that has left has no such origins.
    pub(crate) fn open_origins(&self, node: NodeId) -> impl Iterator<Item = Origin> {
        self.member(node).filter(|it| it.state != State::Left).into_iter().flat_map(|member| {
            let former = member.former.iter().filter(|_| member.state == State::Retired);
            former.map(|it| it.origin).chain([member.origin])
        })
    }

    fn has_directory(&self, node: NodeId) -> bool {
        self.declaration(node).and_then(|it| it.site?.directory).is_some()
    }

    /// Returns the members with a data directory that were retired since the last fold. `floor` is that fold's Lamport
    /// counter. Those members may still be running, on the other side of a network partition.
    pub(crate) fn recently_retired(&self, floor: u64) -> Vec<NodeId> {
        let is_recently_retired = |node: &NodeId| {
            self.member(*node).is_some_and(|it| it.state == State::Retired)
                && self.has_directory(*node)
                && self.entry_stamp(*node).is_some_and(|it| it.lamport.0 > floor)
        };
        self.members.keys().copied().filter(is_recently_retired).collect()
    }

    /// Whether this node may be on the smaller side of a network partition: the recently retired members outnumber the
    /// active ones. Of two equal sides, the one that has the lowest id counts as larger.
    ///
    /// In a long partition, each side retires the other's members. If both sides then folded, their sums would include
    /// some of the same counts, and could not be added up when the sides reconnect. So the smaller side puts off
    /// folding for a long time.
    pub(crate) fn may_be_minority(&self, floor: u64) -> bool {
        let (recently_retired, actives): (_, Vec<_>) =
            (self.recently_retired(floor), self.active_members().map(|(node, _)| node).collect());
        (recently_retired.len(), Reverse(recently_retired.first()))
            > (actives.len(), Reverse(actives.first()))
    }

    /// Forgets the members whose entries a fold or a join has removed from the store.
    pub(crate) fn forget_past(&mut self, state: &Replicated, gossip: &Gossip) {
        let Self { members, declarations, levels, is_full, .. } =
            Self::load(state.config(), state.store());
        self.incarnations
            .retain(|node, _| members.contains_key(node) || gossip.is_linked(state, *node));
        self.absent_since.retain(|node, _| members.contains_key(node));
        self.changed_entries.retain(|node| members.contains_key(node));
        (self.members, self.declarations, self.levels, self.is_full) =
            (members, declarations, levels, is_full);
    }
}
