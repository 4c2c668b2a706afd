//! The replicated log at one member.
//!
//! [`Log`] owns the consensus library's replica, a `Group`, and decides what each entry does. `strong::applier` merges
//! the resulting writes. A voter *follows* the log while it applies each decided slot.
//!
//! The voters are listed in two places. The ledger's *voter set* changes as soon as an entry adds or removes a voter.
//! The library's own list, its *configuration*, gets the same change some slots later.
//!
//! The library stores its durable state as consensus *records*. They are numbered, so that peers can notice if a voter
//! has lost some (`restart`).
//!
//! `Log` also keeps the timer for *polls*, the periodic checks in which strong mode handles its retries and timeouts
//! outside the library.
//!
//! - `role`, `restart`, `halt`: whether this member votes.
//! - `driving`, `recording`, `tail`: timers, syncs and truncation.
//! - `messages`, `progress`: messages between voters.
//! - `takeover`: replacing a primary that is down.
//! - `apply`, `pending`: applying decided slots, and buffering those that must wait.
//! - `replay`, `catching_up`: fetching missed slots, and state transfer.
//! - `time`: the time by which keys expire, and from which a TTL counts.
//! - `status`: read-only queries.

mod apply;
mod catching_up;
mod driving;
mod halt;
mod messages;
mod pending;
mod progress;
mod recording;
mod replay;
mod restart;
mod role;
mod status;
mod tail;
mod takeover;
#[cfg(test)]
mod tests;
mod time;

pub(crate) use apply::{BaseStatus, DecodedCall};
pub(crate) use catching_up::InstallResult;
pub(crate) use recording::LogRecords;
pub(super) use recording::parts;
pub use status::{StrongStatus, VoterStatus};
#[cfg(test)]
pub(super) use tail::{LONG_TAIL_BYTES, OVERFULL_TAIL_BYTES};
pub(crate) use time::{CLOCK_JUMP_MILLISECONDS_MIN, ClockProbe, linked_voters};

use std::sync::Arc;

use bytes::Bytes;

use super::POLL_INTERVAL;
use super::batching::Batching;
use super::group::{Group, Refused};
use super::recall::OutcomeCache;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::majority::majority_of;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::{Entry, Phase, VOTERS_MAX, Voter};
use crate::protocol::wire::strong_message::StrongEvent;
use apply::CurrentSlot;
pub(crate) use apply::decode_entry;
use driving::Syncs;
use pending::PendingSlots;
use progress::Progress;
use replay::Replay;
use restart::RestartCheck;
use role::Role;
use time::Timekeeper;

/// One member's part in the replicated log.
#[derive(Debug, Default)]
pub(crate) struct Log {
    role: Role,
    restart_check: RestartCheck,
    /// When the next poll is due.
    next_poll_at: Option<Time>,
    progress: Progress,
    /// A running fetch of many missed slots.
    replay: Option<Replay>,
    syncs: Syncs,
    pending_slots: PendingSlots,
    current_slot: CurrentSlot,
    /// When the log's tail, the consensus records kept since the last truncation, becomes old enough to be truncated.
    tail_too_old_at: Option<Time>,
    /// The outcomes of other voters' entries, in case their proposers ask for them.
    pub(super) outcome_cache: OutcomeCache,
    pub(super) time: Timekeeper,
    batching: Batching,

    /// In a data shard of a partitioned cluster, the fewest voters whose majority gives each write the promised number
    /// of copies. 0 in any other shard.
    voters_min: usize,
    /// Clients wait while the shard has fewer voters than this. It lags behind `voters_min` when that rises; see
    /// `require_voters`.
    voters_to_serve: usize,
}

impl Log {
    /// Starts with the consensus records from the journal, and the number of the last one.
    pub(crate) fn from_records(records: (u64, Vec<Bytes>)) -> Self {
        Self { role: Role::Idle(records), ..Self::default() }
    }

    /// The consensus library's replica, if this member votes now.
    pub(crate) fn group(&self) -> Option<&Group> {
        self.role.voting().map(|it| &it.group)
    }

    fn last_record_number(&self) -> u64 {
        self.role.records().0
    }

    /// Returns the number of this voter's last record, to compare with the number that the handshake of `peer` reports
    /// for this voter. If the peer's number is higher, this voter has lost records. For a peer's first handshake after
    /// a restart, it returns the number at the restart, because later records would hide a loss. Call it for each
    /// handshake.
    pub(crate) fn last_record_to_check(&mut self, peer: NodeId) -> u64 {
        self.restart_check.take_unchecked_record(peer).unwrap_or_else(|| self.last_record_number())
    }

    /// Returns this voter's id and the number of its last durable record, which a message to `to` reports. After a
    /// restart it keeps reporting the number at the restart, until that peer's handshake has been checked (see
    /// `restart`).
    pub(crate) fn sender_info(&self, to: NodeId) -> Option<(Voter, u64)> {
        let group = self.group()?;
        let record =
            self.restart_check.unchecked_record(to).unwrap_or_else(|| group.durable_part());
        Some((group.voter(), record))
    }

    /// The consensus records, and the number of the last one.
    #[cfg(test)]
    pub(crate) fn records(&self) -> (u64, Vec<Bytes>) {
        let (number, records) = self.role.records();
        (number, records.to_vec())
    }

    /// Whether this voter applies what the log decides.
    pub(crate) fn follows(&self, hard_state: &HardState) -> bool {
        self.group().is_some() && hard_state.following
    }

    /// Whether this voter will learn the outcome of a proposal made now. A joining or leaving voter may not.
    pub(crate) fn learns_own_outcomes(&self, hard_state: &HardState) -> bool {
        let votes = |group: &Group| group.votes_on(hard_state.ledger.slot);
        self.group().is_some_and(votes) && hard_state.is_voter_in(&hard_state.ledger)
    }

    /// Returns the nodes of each list of voters: first the ledger's voter set, and then the library's current and
    /// upcoming configurations. They can differ during a reconfiguration. A configuration is skipped if the node of one
    /// of its voters is unknown.
    pub(crate) fn voter_sets(&self, hard_state: &HardState) -> impl Iterator<Item = Vec<NodeId>> {
        let configurations =
            self.group().into_iter().flat_map(|group| group.configurations(hard_state.ledger.slot));
        let library_sets = configurations
            .filter_map(|voters| voters.iter().map(|voter| hard_state.node_of(*voter)).collect());
        [hard_state.ledger.voter_set.values().copied().collect()].into_iter().chain(library_sets)
    }

    /// Whether this node has links to a majority of the voters. Always false if the cluster was recovered without this
    /// node (`is_superseded`), or if it was the only voter and can no longer vote.
    pub(crate) fn has_quorum(
        &self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
    ) -> bool {
        let ledger = &hard_state.ledger;
        let is_up = |node: NodeId| node == state.config().node || peers.live(node).is_some();
        let up_count = ledger.voter_set.values().filter(|node| is_up(**node)).count();
        // During a reconfiguration the library's configurations differ from the ledger's voter set, so each needs a
        // majority too. A voter whose node is unknown counts as up.
        let may_vote = |voter: &&Voter| hard_state.node_of(**voter).is_none_or(is_up);
        let has_majority =
            |voters: &[Voter]| voters.iter().filter(may_vote).count() >= majority_of(voters.len());
        let mut configurations =
            self.group().into_iter().flat_map(|group| group.configurations(ledger.slot));
        up_count >= ledger.majority()
            && configurations.all(has_majority)
            && !hard_state.has_lost_only_vote(state.config().node)
            && !hard_state.is_superseded()
    }

    /// Sets how many voters a data shard needs.
    ///
    /// That number may rise when a node joins the cluster. A shard that is already serving in strong mode must not stop
    /// until it has the additional voter. So there `voters_to_serve` rises only as the voters are really added.
    pub(crate) fn require_voters(&mut self, hard_state: &HardState, voters_min: usize) {
        // A removed voter leaves the ledger before it leaves the library's configuration, so take the smaller set.
        let voter_count = self
            .smallest_configuration_len(hard_state)
            .map(|count| count.min(hard_state.ledger.voter_set.len()));
        let is_serving_strong = hard_state.is_strong_mode() && self.voters_min > 0;
        self.voters_to_serve = match voter_count {
            Some(voter_count) if is_serving_strong => {
                voter_count.max(self.voters_to_serve).min(voters_min)
            }
            _ => voters_min,
        };
        self.voters_min = voters_min;
    }

    /// Returns how many of `member_count` members should vote, at most `wanted_count`.
    ///
    /// The number is rounded down to an odd one, because 4 voters tolerate no more failures than 3. The exception is
    /// `voters_min`, which a data shard needs for its copies: with 2 voters each write is stored twice, and with 1 only
    /// once.
    pub(crate) fn voter_count_for(&self, wanted_count: usize, member_count: usize) -> usize {
        let count = wanted_count.min(member_count).clamp(1, VOTERS_MAX);
        let rounded_down_to_odd = (count - 1) | 1;
        if count == self.voters_min { count } else { rounded_down_to_odd }
    }

    /// The size of the smallest of the library's current and upcoming configurations, if this member votes.
    fn smallest_configuration_len(&self, hard_state: &HardState) -> Option<usize> {
        self.group()?.configurations(hard_state.ledger.slot).map(<[_]>::len).min()
    }

    /// Whether a data shard must delay requests, because a write would get too few copies.
    pub(crate) fn lacks_voters(&self, hard_state: &HardState) -> bool {
        self.voters_to_serve > 1
            && self
                .smallest_configuration_len(hard_state)
                .is_some_and(|it| it < self.voters_to_serve)
    }

    /// Records that a voter of this group has completed a handshake.
    pub(crate) fn on_handshake(&mut self, peer: NodeId) {
        self.restart_check.on_handshake(peer);
    }

    /// Makes the poll timer due now.
    pub(crate) fn poll_now(&mut self, now: Time) {
        self.next_poll_at = Some(now);
    }

    /// Proposes an entry that no request waits for. Returns whether the library accepted it.
    pub(crate) fn propose_entry(&mut self, now: Time, entry: &Entry<'_>) -> bool {
        self.propose(now, entry.encode()).is_ok()
    }

    /// Proposes an encoded entry, and returns the library's number for it.
    pub(crate) fn propose(&mut self, now: Time, entry: impl Into<Bytes>) -> Result<u64, Refused> {
        self.role.group_mut().ok_or(Refused::Stopped)?.propose(now, entry.into())
    }

    /// Proposes a voter set. Does nothing while another change is pending.
    pub(crate) fn reconfigure(&mut self, now: Time, voters: &[Voter]) {
        if let Some(group) = self.role.group_mut() {
            let _ = group.reconfigure(now, voters);
        }
    }

    /// Gives up this node's voter id for good, and emits `reason` as an event.
    pub(crate) fn forget_voter(
        &mut self,
        state: &Replicated,
        hard_state: &mut HardState,
        reason: StrongEvent,
        output: &mut Output,
    ) {
        hard_state.forget_voter();
        let number = self.last_record_number();
        self.role.stop((number + 1, Vec::new()));
        self.pending_slots.clear();
        self.syncs.waiting_records.clear();
        if state.has_journal() {
            let replaces_earlier_records = true;
            output.append.consensus_records(number + 1, replaces_earlier_records, &[]);
        }
        state.record_hard_state(hard_state, output);
        output.emit_strong(reason);
    }

    /// Forgets the other voters and all messages for them, when a quorum-loss recovery replaces the voters.
    pub(crate) fn reset(&mut self) {
        self.progress.forget_voters();
        self.replay = None;
        self.restart_check.forget_handshakes();
        self.syncs.waiting_messages.clear();
        self.batching = Default::default();
    }

    /// Whether this voter gets the log's writes only by applying slots, and refuses them when gossip brings them.
    /// Unlike `follows`, this is also true while a restarted voter waits to vote again.
    fn takes_writes_from_log_only(hard_state: &HardState) -> bool {
        hard_state.voter.is_some() && hard_state.following
    }

    /// A deliberate bug for tests: an isolated voter makes itself the only voter.
    #[cfg(test)]
    pub(crate) fn become_sole_voter(
        &mut self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &mut HardState,
        now: Time,
    ) {
        let ledger = &mut hard_state.ledger;
        let others = ledger.voter_set.values().filter(|node| **node != state.config().node);
        let is_alone =
            others.clone().count() > 0 && others.clone().all(|node| peers.live(*node).is_none());
        let (Some(voter), Some(initial_config), true) =
            (hard_state.voter, &mut hard_state.initial_config, is_alone)
        else {
            return;
        };
        initial_config.voters = [(voter, state.config().node)].into();
        ledger.voter_set.clone_from(&initial_config.voters);
        ledger.slot = 0;
        let initial_config = initial_config.clone();
        let no_records = (0, Vec::new());
        let group = Group::new(
            &initial_config,
            voter,
            [7; 32],
            no_records,
            now,
            Self::link_timing(peers, hard_state),
        );
        self.role = Role::vote(group.expect("it has no records"), self.incarnation().unwrap_or(0));
    }

    /// Starts the library's replica from its records, if this member is a voter that is not running one. After a
    /// restart this waits for the handshakes of a majority. `entropy` is a secret random value.
    pub(crate) fn begin_voting(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        now: Time,
        entropy: [u8; 32],
    ) {
        let (Role::Idle(records), Some(initial_config), Some(voter)) =
            (&self.role, &hard_state.initial_config, hard_state.voter)
        else {
            return;
        };
        if !self.restart_check.try_resume(&hard_state.ledger, records.0) {
            return;
        }
        let mut seed = [0; 32];
        state.rng().fill(&mut seed);
        // The library draws its proposals' priorities from this seed, and they must be unpredictable. The shard's
        // generator is deterministic, so mix in the secret.
        seed.iter_mut().zip(entropy).for_each(|(byte, secret)| *byte ^= secret);
        match Group::new(
            initial_config,
            voter,
            seed,
            records.clone(),
            now,
            Self::link_timing(peers, hard_state),
        ) {
            Ok(group) => self.role = Role::vote(group, state.rng().u64(..)),
            Err(error) => {
                self.halt(state, &format!("it cannot read its consensus records ({error})"))
            }
        }
    }

    /// The peers that do not vote, and so get the log's writes by push.
    pub(crate) fn non_voters(peers: &Peers, hard_state: &HardState) -> Arc<[NodeId]> {
        let voter_set = &hard_state.ledger.voter_set;
        let votes = |peer: &NodeId| voter_set.values().any(|node| node == peer);
        peers.receivers().filter(|peer| !votes(peer)).collect()
    }

    /// Whether the log has unfinished work or a running timeout, and so needs another poll.
    pub(crate) fn needs_poll(&self, state: &Replicated, hard_state: &HardState) -> bool {
        let is_lagging_or_switching =
            !hard_state.following || hard_state.ledger.phase != Phase::Settled;
        let lacks_strong_writes = !hard_state.ledger.has_last_strong_data(state.vector());
        // The ledger has yet to add this node's voter id, or to remove one that the node has given up.
        let is_voter_id_out_of_step =
            hard_state.ledger.voter_of(state.config().node) != hard_state.voter;
        let (last_reported_slot, _) = self.progress.last_report;
        let has_progress_to_report =
            self.group().is_some() && last_reported_slot != hard_state.ledger.slot;
        hard_state.has_voter_id() && is_lagging_or_switching
            || lacks_strong_writes
            || is_voter_id_out_of_step
            || self.is_behind(hard_state)
            || self.time.needs_poll()
            || self.syncs.needs_sync
            || self.is_tail_aging(state.now())
            || has_progress_to_report
            || self.has_primary_to_report(hard_state)
    }

    /// When the next poll is due.
    pub(crate) fn next_poll(&self) -> Option<Time> {
        self.next_poll_at
    }

    /// Schedules a poll, unless one is scheduled.
    pub(crate) fn poll_later(&mut self, now: Time) {
        self.next_poll_at.get_or_insert(now + POLL_INTERVAL);
    }

    /// Schedules a poll for `at` or earlier.
    pub(crate) fn poll_by(&mut self, now: Time, at: Time) {
        self.poll_later(now);
        self.next_poll_at = self.next_poll_at.min(Some(at));
    }

    pub(crate) fn cancel_poll(&mut self) {
        self.next_poll_at = None;
    }

    /// When a consensus timer, a delayed message or a poll is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        [self.group().and_then(Group::deadline), self.batching.deadline(), self.next_poll_at]
            .into_iter()
            .flatten()
            .min()
    }
}
