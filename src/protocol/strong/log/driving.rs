//! Runs the consensus library's timers and persists its records.
//!
//! Syncs are asynchronous. The log asks for a *sync token*, a rising number, when it appends records, and later gets
//! that token back once the journal is durable up to there.
//!
//! Source: the guide of the crate `quepaxa` on driving a replica.

use std::collections::VecDeque;
use std::time::Duration;

use super::Log;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
#[cfg(test)]
use crate::protocol::state::InjectedBug;
use crate::protocol::state::Replicated;
use crate::protocol::strong::POLL_INTERVAL;
use crate::protocol::strong::group::{Group, GroupOutput, RecordBatch, Timing};
use crate::protocol::transfer::Kind;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::Voter;
use crate::protocol::wire::strong_message::StrongMessage;

/// The records and messages that wait for a sync.
#[derive(Debug, Default)]
pub(super) struct Syncs {
    /// For each batch of records that waits for a sync: its sync token, and the number of its last record.
    pub(super) waiting_records: VecDeque<(u64, u64)>,
    /// Whether the latest records still need a sync to be requested.
    pub(super) needs_sync: bool,
    /// The messages that wait for a sync, each with its sync token and receiver.
    pub(super) waiting_messages: VecDeque<(u64, NodeId, StrongMessage)>,
}

impl Log {
    /// The timing that suits the links to the other voters now.
    pub(super) fn link_timing(peers: &Peers, hard_state: &HardState) -> Timing {
        let links = hard_state.ledger.voter_set.values().filter_map(|node| peers.live(*node));
        Timing::from_round_trips(links.map(|link| link.round_trip).collect())
    }

    /// Returns the round trip to the nearest majority of the voters for which `counts` holds. Returns `None` if too few
    /// of them are linked, or this is the only voter.
    pub(crate) fn round_trip_to_majority(
        peers: &Peers,
        hard_state: &HardState,
        counts: impl Fn(Voter) -> bool,
    ) -> Option<Duration> {
        let voters = hard_state.ledger.voter_set.iter().filter(|(voter, _)| counts(**voter));
        let links = voters.filter_map(|(_, node)| peers.live(*node));
        let mut round_trips = Vec::from_iter(links.map(|link| link.round_trip));
        round_trips.sort_unstable();
        // This voter counts towards the majority itself.
        round_trips.get(hard_state.ledger.majority().checked_sub(2)?).copied()
    }

    /// Adapts the log's timers to the links to the other voters.
    ///
    /// While some voters are lost, every slot may need a far one. Timers that were shorter than such a slot would make
    /// each backup propose by itself, and the backups and the primary would keep taking slots from each other.
    pub(crate) fn adapt_timing(
        &mut self,
        state: &Replicated,
        peers: &Peers,
        hard_state: &HardState,
        now: Time,
    ) {
        let needed_round_trip =
            Self::round_trip_to_majority(peers, hard_state, |voter| !self.is_silent(voter, now));
        let Some(group) = self.role.group_mut() else { return };
        let timing = Self::link_timing(peers, hard_state);
        let timing = timing.with_round_trip_of_at_least(needed_round_trip.unwrap_or_default());
        let transfers = state.transfers();
        group.set_current_timing(if state.uses_transfers() {
            timing.with_transfers(transfers.queue_delay(now))
        } else {
            timing
        });
        // A slot's large entries are still being received. This voter can do nothing about the slot until they have
        // arrived, so its timers pause meanwhile.
        if transfers.is_receiving(&[Kind::Log], now) {
            group.pause_until(now + POLL_INTERVAL);
        }
    }

    /// Returns how many small entries of this voter may be undecided at once, or `None` if its writes are not
    /// *pipelined*, that is, are decided only one slot at a time.
    ///
    /// A voter chooses pipelining when it starts, if its links are slow, and does not change that later. The depth
    /// follows the present links. If they only seemed slow at the start, the depth is 1, so that writes still gather
    /// into batches while the one entry is undecided.
    pub(crate) fn pipeline_depth(&self, peers: &Peers, hard_state: &HardState) -> Option<usize> {
        let is_pipelined = self.group()?.has_started_pipelined();
        is_pipelined.then(|| Self::link_timing(peers, hard_state).entries_in_flight_max() as usize)
    }

    /// Fits a backup's window to the slowest link that a takeover may need. Returns whether the window has changed.
    pub(crate) fn fit_window(&mut self, peers: &Peers, hard_state: &HardState, now: Time) -> bool {
        let is_backup =
            hard_state.is_strong_mode() && !self.is_primary(hard_state) && self.follows(hard_state);
        let Some(group) = self.role.group_mut().filter(|it| is_backup && it.may_resize_window())
        else {
            return false;
        };
        let links = hard_state.ledger.voter_set.values().filter_map(|node| peers.live(*node));
        links.map(|link| link.round_trip).max().is_some_and(|it| group.fit_window(now, it))
    }

    /// A pipelined primary starts slots in groups, called *waves*, and delays the entries that backups forward during a
    /// wave. If the last wave is decided, this passes those entries to the library. Returns whether there were any.
    pub(crate) fn start_wave(&mut self, now: Time) -> bool {
        self.role.group_mut().is_some_and(|group| group.start_wave(now))
    }

    /// Proposes the entries that this voter has forwarded in vain, to a former or lost primary. Returns whether there
    /// were any.
    pub(crate) fn hedge_stranded(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        now: Time,
        output: &mut Output,
    ) -> bool {
        let is_linked =
            |voter| hard_state.node_of(voter).is_some_and(|it| peers.live(it).is_some());
        let has_hedged = self.role.group_mut().is_some_and(|it| it.hedge_stranded(now, is_linked));
        if has_hedged {
            // The library sends nothing until this voter's earlier records are durable.
            self.request_sync(state, output);
        }
        has_hedged
    }

    /// In strong mode, a member that does not follow the log gets the log's writes by gossip. If `output` appends such
    /// writes without a sync, this makes the log's next *poll*, its periodic check for pending work, request one. They
    /// then become durable as quickly as at a voter that follows the log.
    pub(crate) fn on_gossiped_writes(&mut self, hard_state: &HardState, output: &Output) {
        let is_unsynced = !output.append.records.is_empty() && !output.append.urgent;
        self.syncs.needs_sync |=
            is_unsynced && hard_state.is_strong_mode() && !hard_state.following;
    }

    /// Requests a sync for records that were appended without one.
    pub(crate) fn request_sync(&mut self, state: &mut Replicated, output: &mut Output) {
        if std::mem::take(&mut self.syncs.needs_sync) {
            output.append.urgent = true;
            // `output` may have no records of its own. The shard's caller would then skip the journal, unless the
            // output has a sync token.
            state.request_sync_token(output);
        }
    }

    /// Runs the consensus timers that are due.
    pub(crate) fn wake(
        &mut self,
        state: &mut Replicated,
        peers: &Peers,
        hard_state: &HardState,
        now: Time,
        output: &mut Output,
    ) {
        let is_due = |group: &Group| group.deadline().is_some_and(|at| at <= now);
        if !self.group().is_some_and(is_due) {
            return;
        }
        self.adapt_timing(state, peers, hard_state, now);
        if let Some(group) = self.role.group_mut().filter(|group| is_due(group)) {
            group.wake(now);
            // The timer may make this voter propose by itself. The library sends nothing until the voter's earlier
            // records are durable, so request their sync now.
            self.request_sync(state, output);
        }
    }

    /// Takes the library's pending actions.
    pub(crate) fn take_actions(&mut self) -> Vec<GroupOutput> {
        let mut outputs = Vec::new();
        if let Some(group) = self.role.group_mut() {
            group.take_actions(&mut outputs);
        }
        outputs
    }

    /// Appends consensus records to the journal, and returns no actions. A node without a journal treats the records as
    /// durable at once, and returns the library's actions that waited for them.
    pub(crate) fn persist(
        &mut self,
        state: &mut Replicated,
        now: Time,
        RecordBatch { last_part: number, is_checkpoint: replace, needs_sync_now, records }: RecordBatch,
        output: &mut Output,
    ) -> Vec<GroupOutput> {
        if !state.has_journal() {
            return self.report_durable(now, number);
        }
        Self::journal_consensus_records(number, replace, &records, output);
        #[cfg(test)]
        if state.has_injected_bug(InjectedBug::SyncsLate) {
            return self.report_durable(now, number);
        }
        // Records that only note decided slots need no immediate sync. They must not stay unsynced for long, though,
        // because `quorumor recover` keeps only the decisions that were synced. So `needs_sync` makes the next poll
        // request a sync, unless one happens earlier.
        output.append.urgent |= needs_sync_now;
        self.syncs.needs_sync = !output.append.urgent;
        let token = state.request_sync_token(output);
        self.syncs.waiting_records.push_back((token, number));
        Vec::new()
    }

    /// Tells the library that the records up to `record_number` are durable, and returns the actions that waited for
    /// them.
    fn report_durable(&mut self, now: Time, record_number: u64) -> Vec<GroupOutput> {
        self.role
            .group_mut()
            .map(|group| group.on_persisted(now, record_number))
            .unwrap_or_default()
    }

    /// Takes the next message whose sync is complete, given that the journal is durable up to `sync_token`.
    pub(crate) fn take_synced_message(
        &mut self,
        sync_token: u64,
    ) -> Option<(NodeId, StrongMessage)> {
        let (awaited_token, ..) = self.syncs.waiting_messages.front()?;
        if *awaited_token > sync_token {
            return None;
        }
        self.syncs.waiting_messages.pop_front().map(|(_, to, message)| (to, message))
    }

    /// Handles the sync of the records up to `sync_token`, and returns the actions that waited for them.
    pub(crate) fn on_durable(&mut self, now: Time, sync_token: u64) -> Vec<GroupOutput> {
        let mut last_durable_record = None;
        while self
            .syncs
            .waiting_records
            .front()
            .is_some_and(|(awaited_token, _)| *awaited_token <= sync_token)
        {
            last_durable_record = self.syncs.waiting_records.pop_front().map(|(_, number)| number);
        }
        last_durable_record.map(|number| self.report_durable(now, number)).unwrap_or_default()
    }

    /// Whether this voter is the primary, and a change of the voters is decided but not yet in effect. It takes effect
    /// only some slots later, which the primary has to fill.
    pub(crate) fn awaits_reconfiguration(&self, hard_state: &HardState) -> bool {
        let is_changing =
            |group: &Group| group.configurations(hard_state.ledger.slot).nth(1).is_some();
        self.group().is_some_and(is_changing)
            && self.follows(hard_state)
            && self.is_primary(hard_state)
    }
}
