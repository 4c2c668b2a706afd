//! Which past members the roster remembers after a fold.
//!
//! A retired member may be a laptop that returns with writes of its own. While its origin is in the vectors, its
//! resync can tell exactly which of them nobody has. So the latest past members stay.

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
            let has_directory = self.declaration(*node).and_then(|it| it.site?.directory).is_some();
            Reverse((self.may_return(*node).map(|_| has_directory), self.stamp(*node)))
        });
        lasting.extend(past.into_iter().take(PAST_MIN.max(self.actives().count() / 2)));
        lasting.into_iter().collect()
    }

    /// The origin of a member that has not left for good.
    pub(crate) fn may_return(&self, node: NodeId) -> Option<Origin> {
        self.member(node).filter(|it| it.state != State::Left).map(|it| it.origin)
    }

    /// Whether this node has written under `origin`, as far as its entry says.
    pub(crate) fn was_own(&self, state: &Replicated, origin: Origin) -> bool {
        self.former_origins(state).iter().any(|it| it.origin == origin)
    }

    /// Forgets the members whose entries a fold has removed from the store.
    pub(crate) fn forget_past(&mut self, state: &Replicated, gossip: &Gossip) {
        let Self { members, declarations, levels, is_full, .. } =
            Self::of(state.config(), state.store());
        self.lives.retain(|node, _| members.contains_key(node) || gossip.is_linked(state, *node));
        self.away.retain(|node, _| members.contains_key(node));
        self.changed.retain(|node| members.contains_key(node));
        (self.members, self.declarations, self.levels, self.is_full) =
            (members, declarations, levels, is_full);
    }
}
