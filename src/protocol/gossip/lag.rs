//! Decides whether this node is *far behind* its peers, and so lacks too much data to serve reads.
//!
//! Say that node A restarts and links with node B, which has kept writing. B's handshake shows which of B's dots A
//! lacks. These dots are A's *target* for B. B's later writes are not added to it, so A reaches the target however fast
//! clients keep writing.
//!
//! A is now *returning*: it has gained a link after it had none. For a few seconds, each handshake of a peer that is
//! ahead begins a *catch-up*, which runs until A reaches the target, loses the link or stalls. A becomes far behind if
//! the target is large, or once a delta of several chunks is arriving. It stays so until the catch-up ends.
//!
//! A node that falls behind in steady operation begins no catch-up. If A and B each lack writes of the other, only the
//! one that lacks more begins a catch-up, so that the other keeps serving when a partition heals.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Gossip;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;

/// A target of at least this many dots makes a node far behind. A smaller target takes only about a round trip to
/// fetch, unless its cells are large.
const FAR_BEHIND_DOTS: u64 = 1_000;

/// For a small replica, `FAR_BEHIND_DOTS` is too lax a test of whether its copy is nearly complete. So
/// `peers_far_ahead` also reports a peer while `missing dots of its target > own dots / STORED_DOTS_PER_MISSING`.
const STORED_DOTS_PER_MISSING: u64 = 10;

/// How long after its first link a node counts as returning: long enough to meet the other members.
const RETURN_WINDOW: Duration = Duration::from_secs(5);

/// A catch-up has stalled if no multi-chunk delta has been arriving for this long. It then ends, and the node serves
/// the data that it has.
const STALL_MAX: Duration = Duration::from_secs(5);

/// The target of each linked peer, and the catch-ups in progress.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    targets: BTreeMap<NodeId, VersionVector>,
    /// Until when a handshake may start a catch-up.
    returning_until: Option<Time>,
    /// The running catch-ups, by peer.
    catch_ups: BTreeMap<NodeId, CatchUp>,
    /// The target of each catch-up, until this node reaches it. A stall or a lost link ends the catch-up but leaves
    /// this entry, so that the node still knows that its copy is incomplete.
    unreached_targets: BTreeMap<NodeId, VersionVector>,
}

#[derive(Debug)]
struct CatchUp {
    is_far_behind: bool,
    /// When the catch-up began, or when a multi-chunk delta was last in flight.
    active_at: Option<Time>,
}

impl Lag {
    /// Handles the version vector in a peer's handshake. Unless the peer already has a target, sets it, and begins a
    /// catch-up if this node is returning and lacks more dots than the peer does.
    pub(crate) fn on_handshake(
        &mut self,
        peer: NodeId,
        theirs: &VersionVector,
        ours: &VersionVector,
    ) {
        self.targets.entry(peer).or_insert_with(|| {
            let target = theirs.without(ours);
            self.unreached_targets.remove(&peer);
            if self.returning_until.is_some() && target.dots() > ours.without(theirs).dots() {
                self.unreached_targets.insert(peer, target.clone());
                let is_far_behind = target.dots() >= FAR_BEHIND_DOTS;
                self.catch_ups.insert(peer, CatchUp { is_far_behind, active_at: None });
            }
            target
        });
    }

    /// Records that this node has gained a link after it had none.
    pub(crate) fn on_first_link(&mut self, now: Time) {
        self.returning_until = Some(now + RETURN_WINDOW);
    }

    /// Ends the catch-ups that are complete or have stalled. `is_receiving` returns whether a multi-chunk delta is
    /// arriving from any peer. If so, every catch-up makes this node far behind.
    pub(crate) fn advance(
        &mut self,
        now: Time,
        ours: &VersionVector,
        is_receiving: impl Fn() -> bool,
    ) {
        self.returning_until.take_if(|until| *until <= now);
        self.unreached_targets.retain(|_, target| !ours.covers(target));
        self.catch_ups.retain(|peer, catch_up| {
            if is_receiving() {
                *catch_up = CatchUp { is_far_behind: true, active_at: Some(now) };
            }
            now.since(*catch_up.active_at.get_or_insert(now)) < STALL_MAX
                && self.targets.get(peer).is_some_and(|target| !ours.covers(target))
        });
    }

    /// Whether any running catch-up has had a large target or a multi-chunk delta.
    pub(crate) fn is_far_behind(&self) -> bool {
        self.catch_ups.values().any(|catch_up| catch_up.is_far_behind)
    }

    /// Returns the peers, linked or not, with which this node has begun a catch-up and of whose target it still lacks
    /// many dots.
    fn peers_far_ahead(&self, ours: &VersionVector) -> impl Iterator<Item = NodeId> {
        let threshold = FAR_BEHIND_DOTS.min(ours.dots() / STORED_DOTS_PER_MISSING + 1);
        let ahead = self
            .unreached_targets
            .iter()
            .filter(move |(_, it)| it.without(ours).dots() >= threshold);
        ahead.map(|(peer, _)| *peer)
    }

    /// Returns the dots of a peer's target that `ours` lacks, if there are any.
    pub(super) fn missing_from(&self, peer: NodeId, ours: &VersionVector) -> Option<VersionVector> {
        Some(self.targets.get(&peer).filter(|target| !ours.covers(target))?.without(ours))
    }

    /// Drops a peer's target and ends its catch-up, because the peer can no longer supply those dots.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.targets.remove(&peer);
        self.catch_ups.remove(&peer);
    }
}

impl Gossip {
    /// Returns the peers with which this node has begun a catch-up that is far from complete.
    pub(crate) fn peers_far_ahead(&self, state: &Replicated) -> impl Iterator<Item = NodeId> {
        self.lag.peers_far_ahead(state.vector())
    }

    /// Whether a linked peer has reported its version vector.
    pub(crate) fn has_target(&self) -> bool {
        !self.lag.targets.is_empty()
    }

    /// Returns the largest number of dots that this node still lacks of any one peer's target.
    pub(crate) fn missing_dot_count(&self, state: &Replicated) -> u64 {
        let missing = self.lag.targets.values().map(|target| target.without(state.vector()).dots());
        missing.max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::id::Origin;

    const PEER: NodeId = NodeId(1);

    /// Returns a vector with the first `count` dots of an origin.
    fn dots(origin: u64, count: u64) -> VersionVector {
        let mut vector = VersionVector::default();
        vector.insert_all(Origin(origin), 1, count);
        vector
    }

    /// Returns the lag of a node that holds `ours` and has just returned to a peer that holds `theirs`.
    fn lag_after_return(theirs: &VersionVector, ours: &VersionVector) -> Lag {
        let mut lag = Lag::default();
        lag.on_first_link(Time::START);
        lag.on_handshake(PEER, theirs, ours);
        lag.advance(Time::START, ours, || false);
        lag
    }

    #[test]
    fn later_writes_neither_move_the_target_nor_begin_another_catch_up() {
        let mut lag = lag_after_return(&dots(1, 5_000), &dots(1, 1));
        let later = Time::START + 10 * STALL_MAX;
        lag.on_handshake(PEER, &dots(1, 900_000), &dots(1, 4_999));
        lag.advance(later, &dots(1, 4_999), || true);
        assert!(lag.is_far_behind());
        lag.advance(later, &dots(1, 5_000), || true);
        lag.on_handshake(NodeId(2), &dots(1, 900_000), &dots(1, 5_000));
        lag.advance(later, &dots(1, 5_000), || true);
        assert!(!lag.is_far_behind());
    }

    #[test]
    fn a_lost_or_silent_peer_ends_the_catch_up() {
        let [mut lost, mut silent] =
            [(); 2].map(|()| lag_after_return(&dots(1, 5_000), &dots(1, 1)));
        lost.forget(PEER);
        silent.advance(Time::START + STALL_MAX, &dots(1, 1), || false);
        assert!(!lost.is_far_behind() && !silent.is_far_behind());
        for lag in [lost, silent] {
            // The target has about 5,000 dots. Holding 4,000 is still far from it, and holding 4,990 is not.
            let ahead = [1, 4_000, 4_990].map(|held| lag.peers_far_ahead(&dots(1, held)).count());
            assert_eq!(ahead, [1, 1, 0], "the copy is incomplete until nearly all has come");
        }
    }

    #[test]
    fn a_small_target_makes_a_node_far_behind_only_if_it_needs_a_multi_chunk_delta() {
        let mut lag = lag_after_return(&dots(1, 50), &dots(1, 1));
        assert!(!lag.is_far_behind());
        lag.advance(Time::START, &dots(1, 2), || true);
        assert!(lag.is_far_behind());
    }

    #[test]
    fn one_side_of_a_healed_partition_keeps_serving() {
        let (more, less) = (dots(1, 9_000), dots(2, 5_000));
        assert!(lag_after_return(&more, &less).is_far_behind());
        assert!(!lag_after_return(&less, &more).is_far_behind());
    }
}
