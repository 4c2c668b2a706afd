//! Keeps a voter that is far behind from downloading the same missing slots several times.
//!
//! Left alone, such a voter would get many copies:
//!
//! - The consensus library requests the slots from every voter, and may repeat a request just as its answer arrives.
//! - Anti-entropy would fetch the slots' writes from each peer, in vain, because a voter that follows the log accepts
//!   those writes only from the log.
//!
//! So when a handshake shows that a peer is far ahead, the voter begins a *replay*. Until it has caught up or a short
//! deadline has passed, it sends the library's requests to only one voter, and requests no gossip deltas. The library
//! treats the dropped requests as lost, and retries.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::Log;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::Ledger;

/// A voter is far behind if it lacks this many slots, or this many of the cells that the log has written. It is twice
/// the most slots that can be in flight at once. Cells count too, because under load a few slots can write many.
const FAR_BEHIND_MIN: u64 = 128;

/// How long a replay relies on one voter, on a LAN. After that all voters are asked, because that one may have failed.
const SOURCE_TIMEOUT: Duration = Duration::from_millis(500);

/// A fetch of many missed slots.
#[derive(Debug)]
pub(super) struct Replay {
    /// The slot to reach: the position of the peer whose handshake began the replay.
    target_slot: u64,
    deadline: Time,
    /// The peers that are known to be far ahead. The first of them that the library asks becomes the replay's only
    /// source.
    peers_ahead: BTreeSet<NodeId>,
    /// The voter that was chosen as the source, and the last request that was sent to it.
    last_request: Option<(NodeId, Bytes)>,
}

impl Log {
    /// Begins a replay if a peer's ledger is far ahead of this voter's.
    pub(crate) fn plan_replay(
        &mut self,
        peers: &Peers,
        hard_state: &HardState,
        now: Time,
        peer: NodeId,
        theirs: &Ledger,
    ) {
        let ours = &hard_state.ledger;
        // Forget the last replay only once it has both reached its target and passed its deadline. Otherwise each
        // further handshake would begin a new one with a later deadline, and this voter could go on relying on a source
        // that has failed.
        self.replay.take_if(|it| it.target_slot <= ours.slot && it.deadline <= now);
        let cells_written = |ledger: &Ledger| ledger.opened.as_ref().map_or(0, |it| it.count);
        let is_far_behind = theirs.slot.saturating_sub(ours.slot) >= FAR_BEHIND_MIN
            || cells_written(theirs).saturating_sub(cells_written(ours)) >= FAR_BEHIND_MIN;
        if is_far_behind
            && Self::takes_writes_from_log_only(hard_state)
            && hard_state.is_strong_mode()
            && theirs.epoch == ours.epoch
        {
            // On slow links, extend the deadline for six round trips.
            let deadline = now + SOURCE_TIMEOUT + peers.slack.times(6, now);
            let replay = Replay {
                target_slot: theirs.slot,
                deadline,
                peers_ahead: BTreeSet::new(),
                last_request: None,
            };
            self.replay.get_or_insert(replay).peers_ahead.insert(peer);
        }
    }

    /// Whether this voter waits for the slots of a replay.
    pub(crate) fn is_replaying(&self, hard_state: &HardState, now: Time) -> bool {
        self.replay.as_ref().is_some_and(|replay| {
            Self::takes_writes_from_log_only(hard_state)
                && hard_state.ledger.slot < replay.target_slot
                && now < replay.deadline
        })
    }

    /// Whether to send the library's request for missing slots to the node `to`. The first node that gets a request
    /// during a replay is the only one that is asked for the rest of it.
    pub(super) fn admit_catch_up_request(
        &mut self,
        hard_state: &HardState,
        now: Time,
        to: NodeId,
        request: &Bytes,
    ) -> bool {
        // A replay that has reached its target stays until its deadline, so that a repeated request is still dropped.
        let is_replay_done = !self.is_replaying(hard_state, now);
        let Some(replay) = self.replay.as_mut().filter(|replay| now < replay.deadline) else {
            return true;
        };
        let admits = match &replay.last_request {
            // Do not repeat the last request to the chosen voter.
            Some((source, last)) if *source == to => last != request,
            // Ask no other voter until the replay is done.
            Some(_) => is_replay_done,
            // Choose the first voter that is known to be far ahead.
            None => is_replay_done || replay.peers_ahead.contains(&to),
        };
        if admits && !is_replay_done {
            replay.last_request = Some((to, request.clone()));
        }
        admits
    }
}
