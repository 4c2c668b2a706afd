//! Maps an origin to the member that wrote under it, also after restarts and folds. The mapping is used only to show
//! member names to people.
//!
//! A node takes a new origin at every start, so an old cell rarely has its writer's current origin. Earlier origins are
//! found in three lists:
//! - `Member::former`, in a member's roster entry, has its latest 8 earlier origins. It lacks those under which the
//!   member never connected to a peer.
//! - `ended_incarnations` has the numbers of this node's own earlier incarnations, from which their origins are
//!   derived. The node keeps them in its journal.
//! - `past_origins`, also in the roster entry, has the member's earlier origins that `Member::former` lacks. That is
//!   how its peers learn of them.

use super::Roster;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::state::Replicated;
use crate::protocol::wire::record::{Append, Begin};

/// The number of recent origins that are always kept, because their writes may be among the recent conflicts.
const RECENT_ORIGINS: usize = 24;

/// An origin that is older than those is kept only while the store has one of its cells. This is the limit for recent
/// and older origins together, because each takes 9 bytes of a handshake.
const PAST_ORIGINS_MAX: usize = 128;

impl Roster {
    /// Returns the id and name of the member that writes or wrote under `origin`.
    pub(crate) fn writer<'a>(
        &'a self,
        state: &'a Replicated,
        origin: Origin,
    ) -> Option<(NodeId, &'a str)> {
        let config = state.config();
        if origin == config.origin || self.ended_origins(config.node).any(|it| it == origin) {
            return Some((config.node, &config.name));
        }
        let writer =
            self.members().find(|(node, _)| self.listed_origins(*node).any(|it| it == origin));
        writer.map(|(node, member)| (node, member.name.as_str()))
    }

    /// Records incarnations of this node that have ended.
    pub(crate) fn record_ended(
        &mut self,
        state: &Replicated,
        ended_incarnations: impl IntoIterator<Item = u64>,
    ) {
        self.ended_incarnations.extend(ended_incarnations);
        self.ended_incarnations.sort_unstable();
        self.ended_incarnations.dedup();
        prune(&mut self.ended_incarnations, state, |it| Origin::of(state.config().node, it));
    }

    /// Returns the numbers of this node's earlier incarnations, the oldest first.
    pub(crate) fn ended_incarnations(&self) -> &[u64] {
        &self.ended_incarnations
    }

    /// Writes a `Begin` record for each ended incarnation to a snapshot. The snapshot replaces the part of the journal
    /// that had the original records.
    pub(crate) fn export_ended(&self, append: &mut Append) {
        self.ended_incarnations.iter().for_each(|&incarnation| append.begin(Begin { incarnation }));
    }

    /// Computes `past_origins` for this node's next roster entry: all its known origins except the current one and
    /// those in `Member::former`.
    pub(crate) fn update_past_origins(&mut self, state: &Replicated) {
        let (config, former) = (state.config(), self.former_origins(state));
        let mut past = Vec::new();
        // An origin that appears twice keeps its later position.
        for origin in self.listed_origins(config.node).chain(self.ended_origins(config.node)) {
            past.retain(|it| *it != origin);
            past.push(origin);
        }
        past.retain(|origin| {
            *origin != config.origin && former.iter().all(|it| it.origin != *origin)
        });
        prune(&mut past, state, |origin| origin);
        self.past_origins = past;
    }

    /// Returns the origins in a member's entry, oldest first.
    fn listed_origins(&self, node: NodeId) -> impl Iterator<Item = Origin> {
        let past = self.declaration(node).into_iter().flat_map(|it| &it.past_origins).copied();
        let recent = self.member(node).into_iter().flat_map(|member| {
            member.former.iter().map(|former| former.origin).chain([member.origin])
        });
        past.chain(recent)
    }

    fn ended_origins(&self, node: NodeId) -> impl Iterator<Item = Origin> {
        self.ended_incarnations.iter().map(move |incarnation| Origin::of(node, *incarnation))
    }
}

/// Shortens a list that is ordered oldest first. Keeps the last `RECENT_ORIGINS` items, and the older ones whose origin
/// still has a cell in the store. Of these, keeps the last `PAST_ORIGINS_MAX`.
fn prune<T: Copy>(past: &mut Vec<T>, state: &Replicated, origin: impl Fn(T) -> Origin) {
    let recent = past.split_off(past.len().saturating_sub(RECENT_ORIGINS));
    past.retain(|it| state.store().has_cells_by(origin(*it)));
    past.extend(recent);
    past.drain(..past.len().saturating_sub(PAST_ORIGINS_MAX));
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocol::model::config::Config;
    use crate::protocol::model::time::Time;
    use crate::protocol::shard::Shard;
    use crate::protocol::wire::boundary::Output;

    /// The first incarnation writes a key, and the next 200 write nothing. The first origin still maps to the node's
    /// name, but of the 200 only the recent ones do. After 199 more incarnations that each write a key, only the last
    /// `PAST_ORIGINS_MAX` origins map to the name.
    #[test]
    fn past_origins_are_bounded_and_those_without_data_go_first() {
        let mut shard = Shard::new(Config::new(NodeId(1), Origin::of(NodeId(1), 1), 1));
        let mut starts = 0;
        // Writes `key`, if any, under the current origin, begins a new incarnation, and returns the old origin.
        let mut run_incarnation = |shard: &mut Shard, key: Option<usize>| {
            starts += 1;
            let (origin, output) = (shard.config().origin, &mut Output::default());
            key.inspect(|key| shard.execute_set(key.to_string().as_bytes(), b"v", output));
            assert!(shard.renew_origin(
                Time::START + Duration::from_secs(3600) * starts,
                0,
                output
            ));
            origin
        };
        let count_named = |shard: &Shard, origins: &[Origin]| {
            origins.iter().filter(|it| shard.writer_of(**it).node.is_some()).count()
        };
        let first = [run_incarnation(&mut shard, Some(0))];
        let idle: Vec<_> = (0..200).map(|_| run_incarnation(&mut shard, None)).collect();
        assert_eq!((count_named(&shard, &first), count_named(&shard, &idle)), (1, RECENT_ORIGINS));
        let busy: Vec<_> = (1..200).map(|key| run_incarnation(&mut shard, Some(key))).collect();
        assert_eq!(
            (count_named(&shard, &first), count_named(&shard, &busy)),
            (0, PAST_ORIGINS_MAX)
        );
    }
}
