//! Tracks how many slots each voter has applied.
//!
//! Voters report their progress with every consensus message. When it has changed, they also send a report to all
//! peers, which non-voters use for their status. A voter that does not *follow* the log applies no slots, and reports
//! 0.
//!
//! A report also has the sender's *last record number*: the number of the last record that its consensus library has
//! made durable. Peers repeat that number in their handshakes, so that a voter notices if it has lost records.
//!
//! The reports have two more uses:
//! - A voter that missed the last slots would not learn them until the next write. So when it sees that others are
//!   ahead, it proposes an empty entry, and the replies bring the missing slots.
//! - A voter that follows the log discards the log's writes if they come by gossip. So if it lacks only those, a gossip
//!   round sends it a progress report instead of a delta.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Log;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::strong::group::Group;
use crate::protocol::strong::{StrongMessage, Voter};
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;

/// The least time between two progress reports to all peers.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// How long a lagging voter waits without progress before it proposes an empty entry.
const STUCK_TIMEOUT: Duration = Duration::from_millis(100);

/// The longest that gossip rounds skip the deltas for a lagging voter that sends no further report. They then send
/// deltas again, because the voter may have stopped following the log without this node noticing.
const DELTA_SKIP_MAX: Duration = REPORT_INTERVAL.saturating_mul(2);

/// The most voters whose reports are kept: far more than any voter set has.
pub(super) const TRACKED_VOTERS_MAX: usize = 256;

/// The voters' known progress.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The latest epoch that a peer is known to be in, and that peer.
    latest_epoch: Option<(Epoch, NodeId)>,
    /// Each voter's last record number and count of applied slots.
    pub(super) reported: BTreeMap<Voter, (u64, u64)>,
    /// The voters that followed the log at their last report. The time is when a gossip round first skipped a delta for
    /// that voter since its report, or `None` if no round has.
    followers: BTreeMap<Voter, Option<Time>>,
    /// The count of applied slots that this voter last reported, and when.
    pub(super) last_report: (u64, Option<Time>),
    /// The library's primary. At a non-voter, the one that the voters have named.
    pub(super) primary: Option<Voter>,
    /// The primary that this voter has last named in its reports; see `Log::named_primary`.
    named_primary: Option<Voter>,
    /// The furthest that another voter is known to be in the log: the number of slots that it has applied or, according
    /// to its reply to a read query, has voted in.
    pub(super) peer_slots_max: u64,
    /// While this voter is behind the others: the slot that it is waiting for, and since when.
    stuck_since: Option<(u64, Time)>,
}

impl Progress {
    /// Forgets the primary and what the other voters have reported.
    pub(super) fn forget_voters(&mut self) {
        (self.primary, self.peer_slots_max, self.stuck_since) = (None, 0, None);
        self.named_primary = None;
        self.reported.clear();
        self.followers.clear();
    }
}

impl Log {
    /// Returns a voter's last record number and its count of applied slots, as last reported.
    pub(crate) fn progress_of(&self, voter: Voter) -> Option<(u64, u64)> {
        self.progress.reported.get(&voter).copied()
    }

    /// Overwrites how many slots a voter is known to have applied.
    #[cfg(test)]
    pub(crate) fn set_applied(&mut self, voter: Voter, applied: u64) {
        self.progress.reported.get_mut(&voter).expect("the voter has reported").1 = applied;
    }

    /// The primary, as of the last poll or report.
    pub(crate) fn primary(&self) -> Option<Voter> {
        self.progress.primary
    }

    /// The primary that users and other members are told of.
    ///
    /// The library may pass the role to a voter that is cut off, and soon afterwards to another. So a new primary is
    /// named only once it has reported that it has reached its first slot. Until then, the previous one is.
    pub(crate) fn named_primary(&self, hard_state: &HardState) -> Option<Voter> {
        let Some((primary, first_slot)) = self.group().and_then(Group::primary_since) else {
            return self.progress.primary;
        };
        let has_begun = hard_state.voter == Some(primary)
            || self.progress_of(primary).is_some_and(|(_, applied)| applied >= first_slot);
        let previous =
            self.progress.named_primary.filter(|it| hard_state.ledger.voter_set.contains_key(it));
        previous.filter(|_| !has_begun).or(Some(primary))
    }

    /// Whether this voter would name another primary than in its last report.
    pub(super) fn has_primary_to_report(&self, hard_state: &HardState) -> bool {
        let Some(previous) = self.progress.named_primary else { return false };
        // Compare with the cached primary first, because asking the library is slow.
        self.group().is_some()
            && self.progress.primary != Some(previous)
            && self.named_primary(hard_state) != Some(previous)
    }

    /// Whether another voter is known to be further in the log than this one.
    pub(crate) fn is_behind(&self, hard_state: &HardState) -> bool {
        self.progress.peer_slots_max > hard_state.ledger.slot
    }

    /// Records the primary that a voter reports. A non-voter has no other source.
    pub(crate) fn record_primary(&mut self, primary: Option<Voter>) {
        if self.group().is_none() {
            self.progress.primary = primary.or(self.progress.primary);
        }
    }

    /// Records the epoch in which a peer has sent a message.
    pub(crate) fn record_peer_epoch(&mut self, peer: NodeId, epoch: Epoch) {
        self.progress.latest_epoch.take_if(|(latest, _)| *latest <= epoch);
        self.progress.latest_epoch.get_or_insert((epoch, peer));
    }

    /// Whether this voter follows the log, but is so far behind that a linked peer is already in a later epoch.
    pub(crate) fn is_in_past_epoch(&self, peers: &Peers, hard_state: &HardState) -> bool {
        let is_later =
            |(epoch, peer)| epoch > hard_state.ledger.epoch && peers.live(peer).is_some();
        hard_state.following && self.progress.latest_epoch.is_some_and(is_later)
    }

    /// Records that another voter has applied, or voted in, `slots` slots. Ignored unless this voter follows the log.
    pub(crate) fn record_peer_slots(&mut self, hard_state: &HardState, slots: u64) {
        if self.follows(hard_state) {
            self.progress.peer_slots_max = self.progress.peer_slots_max.max(slots);
        }
    }

    /// Records another voter's last record number and its count of applied slots.
    pub(crate) fn record_progress(
        &mut self,
        hard_state: &HardState,
        voter: Voter,
        last_record: u64,
        applied: u64,
    ) {
        if let Some(voting) = self.role.voting_mut() {
            // The voter is not silent (see `takeover`).
            voting.unanswered_requests.remove(&voter);
        }
        let reported = &mut self.progress.reported;
        if reported.len() >= TRACKED_VOTERS_MAX && !reported.contains_key(&voter) {
            // Forget former voters.
            reported.retain(|voter, _| hard_state.ledger.voter_set.contains_key(voter));
        }
        if reported.len() < TRACKED_VOTERS_MAX || reported.contains_key(&voter) {
            let (known_last_record, known_applied) = reported.entry(voter).or_default();
            *known_last_record = last_record.max(*known_last_record);
            *known_applied = applied.max(*known_applied);
        }
        let followers = &mut self.progress.followers;
        // A voter that does not follow the log reports 0. Whenever the map gains a voter, drop the former voters from
        // it, which bounds its size.
        if applied == 0 {
            followers.remove(&voter);
        } else if followers.insert(voter, None).is_none() {
            followers.retain(|voter, _| hard_state.ledger.voter_set.contains_key(voter));
        }
        self.record_peer_slots(hard_state, applied);
    }

    /// Whether the log alone will bring `peer` up to date: the peer is a voter that follows the log, and lacks only the
    /// log's writes. It would discard a delta (see [`Self::filter_gossiped_writes`]).
    pub(crate) fn supplies_all_missing_writes(
        &self,
        state: &Replicated,
        hard_state: &HardState,
        now: Time,
        peer: NodeId,
        peer_vector: &VersionVector,
    ) -> bool {
        let follower =
            hard_state.ledger.voter_of(peer).and_then(|voter| self.progress.followers.get(&voter));
        let is_following = follower.is_some_and(|skipped_since| {
            skipped_since.is_none_or(|since| now.since(since) < DELTA_SKIP_MAX)
        });
        let lacks_only_log_writes = || match state.vector().minus(peer_vector)[..] {
            [(origin, _)] => Some(origin) == Self::origin(hard_state),
            _ => false,
        };
        hard_state.is_strong_mode() && is_following && lacks_only_log_writes()
    }

    /// Sends a lagging voter a progress report instead of a delta, so that it sees that it is behind.
    pub(crate) fn report_instead_of_delta(
        &mut self,
        state: &mut Replicated,
        hard_state: &HardState,
        now: Time,
        peer: NodeId,
        output: &mut Output,
    ) {
        let voter = hard_state.ledger.voter_of(peer);
        if let Some(skipped_since) = voter.and_then(|it| self.progress.followers.get_mut(&it)) {
            skipped_since.get_or_insert(now);
        }
        self.report_to(state, hard_state, peer, output);
    }

    /// Sends a member this voter's progress.
    fn report_to(
        &mut self,
        state: &mut Replicated,
        hard_state: &HardState,
        node: NodeId,
        output: &mut Output,
    ) {
        let Some(from) = self.sender_info(node) else { return };
        let report = StrongMessage::Applied {
            from,
            slot: self.slots_applied(hard_state),
            wall: state.wall(),
            primary: self.named_primary(hard_state),
        };
        self.send_message(state, node, report, output);
    }

    /// Whether this voter should propose an empty entry, because it is behind, has no proposal in flight, and has
    /// applied no slot for `STUCK_TIMEOUT`.
    ///
    /// When it returns true, it also forgets that other voters are ahead. So the next such proposal needs a new report
    /// from them.
    pub(crate) fn is_stuck(
        &mut self,
        peers: &Peers,
        hard_state: &HardState,
        now: Time,
        has_no_proposals: bool,
    ) -> bool {
        if !self.is_behind(hard_state) {
            self.progress.stuck_since = None;
            return false;
        }
        let slot = hard_state.ledger.slot;
        match self.progress.stuck_since {
            Some((stuck_slot, since)) if stuck_slot == slot => {
                // A proposal in flight would already bring the missing slots, so no other is needed then.
                let timeout = STUCK_TIMEOUT + peers.slack.times(1, now);
                if now.since(since) >= timeout && has_no_proposals {
                    (self.progress.peer_slots_max, self.progress.stuck_since) = (0, None);
                    return true;
                }
            }
            _ => self.progress.stuck_since = Some((slot, now)),
        }
        false
    }

    /// The number of applied slots, or 0 while this voter does not follow.
    pub(super) fn slots_applied(&self, hard_state: &HardState) -> u64 {
        if self.follows(hard_state) { hard_state.ledger.slot } else { 0 }
    }

    /// Reports this voter's progress to all members if it has changed, at most once per `REPORT_INTERVAL`. A new primary
    /// is reported at once.
    pub(crate) fn report_progress(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        now: Time,
        output: &mut Output,
    ) {
        let slot = self.slots_applied(hard_state);
        let Some(group) = self.group() else { return };
        let (last_sent_slot, last_sent_at) = self.progress.last_report;
        // A joining voter is in the ledger's voter set, but not yet in the library's. It repeats its report even
        // without progress: the voter that will add it to the library waits for a report, and may have lost the last
        // one in a restart.
        let is_joining =
            hard_state.is_voter_in(&hard_state.ledger) && !group.votes_on(hard_state.ledger.slot);
        let has_news = last_sent_slot != slot || is_joining;
        let is_too_soon = last_sent_at.is_some_and(|at| now.since(at) < REPORT_INTERVAL);
        self.refresh_primary();
        let has_new_primary = self.has_primary_to_report(hard_state);
        if has_new_primary || self.progress.named_primary.is_none() {
            self.progress.named_primary = self.named_primary(hard_state);
        }
        if (!has_news || is_too_soon) && !has_new_primary {
            return;
        }
        self.progress.last_report = (slot, Some(now));
        let voter_set = hard_state.ledger.voter_set.values().copied();
        let voters = voter_set.filter(|node| *node != state.config().node);
        let others: Vec<_> =
            voters.chain(Self::non_voters(peers, hard_state).iter().copied()).collect();
        for node in others {
            self.report_to(state, hard_state, node, output);
        }
    }

    /// Whether this voter is the primary, as far as it knows.
    pub(crate) fn is_primary(&self, hard_state: &HardState) -> bool {
        self.progress.primary.is_some() && self.progress.primary == hard_state.voter
    }

    /// Caches the library's current primary.
    pub(crate) fn refresh_primary(&mut self) {
        if let Some(group) = self.group() {
            self.progress.primary = group.primary();
        }
    }
}
