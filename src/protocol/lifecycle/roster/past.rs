//! Which past members the roster remembers after a fold.
//!
//! A retired member may be a laptop that returns with writes of its own. While its origin is in the vectors, its
//! counts are not merged, so later increments can be added exactly. So the latest past members stay.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{Roster, State};
use crate::protocol::gossip::Gossip;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::state::Replicated;

/// So many past members stay, or half as many as there are active ones if that is more.
const PAST_MIN: usize = 8;

impl Roster {
    /// The members whose entries outlast a fold.
    pub(crate) fn lasting(&self, voters: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let is_needed = |node: &NodeId| {
            self.active(*node).is_some()
                || voters.contains(node)
                || self.declaration(*node).is_some_and(|it| it.fixes_voters)
        };
        let (mut lasting, mut past): (Vec<_>, Vec<_>) =
            self.members.keys().copied().partition(is_needed);
        past.sort_by_key(|node| {
            Reverse((
                self.open_origins(*node).next().map(|_| self.has_directory(*node)),
                self.stamp(*node),
            ))
        });
        lasting.extend(past.into_iter().take(PAST_MIN.max(self.actives().count() / 2)));
        lasting.into_iter().collect()
    }

    /// The origins under which a member may write, or under which a retired one may hold writes that nobody else has.
    pub(crate) fn open_origins(&self, node: NodeId) -> impl Iterator<Item = Origin> {
        self.member(node).filter(|it| it.state != State::Left).into_iter().flat_map(|member| {
            let former = member.former.iter().filter(|_| member.state == State::Retired);
            former.map(|it| it.origin).chain([member.origin])
        })
    }

    fn has_directory(&self, node: NodeId) -> bool {
        self.declaration(node).and_then(|it| it.site?.directory).is_some()
    }

    /// The members with a directory that were retired since the last fold. They may be the other side of a split.
    pub(crate) fn rivals(&self, floor: u64) -> Vec<NodeId> {
        let is_rival = |node: &NodeId| {
            self.member(*node).is_some_and(|it| it.state == State::Retired)
                && self.has_directory(*node)
                && self.stamp(*node).is_some_and(|it| it.lamport.0 > floor)
        };
        self.members.keys().copied().filter(is_rival).collect()
    }

    /// Whether they would be the larger side. If both sides folded, their sums could not be added up when they meet.
    pub(crate) fn may_be_minority(&self, floor: u64) -> bool {
        let (rivals, actives): (_, Vec<_>) =
            (self.rivals(floor), self.actives().map(|(node, _)| node).collect());
        (rivals.len(), Reverse(rivals.first())) > (actives.len(), Reverse(actives.first()))
    }

    /// Forgets the members whose entries a fold or a join has removed from the store.
    pub(crate) fn forget_past(&mut self, state: &Replicated, gossip: &Gossip) {
        let Self { members, declarations, levels, is_full, .. } =
            Self::of(state.config(), state.store());
        self.incarnations
            .retain(|node, _| members.contains_key(node) || gossip.is_linked(state, *node));
        self.away.retain(|node, _| members.contains_key(node));
        self.changed.retain(|node| members.contains_key(node));
        (self.members, self.declarations, self.levels, self.is_full) =
            (members, declarations, levels, is_full);
    }
}
