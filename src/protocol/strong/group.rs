//! Wraps the consensus library `quepaxa`.
//!
//! Like the shard, the library does no I/O. It outputs records to persist, messages to send, and decided entries in log
//! order. Other code calls a [`Group`] and carries out the resulting [`GroupOutput`] values.
//!
//! Terms:
//! - The library calls the primary its *leader*.
//! - The library's durable state is a sequence of *records*. A voter has *recorded* a slot once it has stored a
//!   proposal for it.
//! - The journal stores records in consecutively numbered *parts* of up to about 1 MiB. A part can hold several
//!   records.
//! - A *checkpoint* replaces all earlier records. The library writes one when the log is truncated.
//! - A *configuration* is the voter set of a range of slots. A change takes effect some slots after it is decided.
//! - The *window* is the number of slots that may be undecided at once. A *pipelined* log has a window above 1.
//! - On fast links, the primary of a pipelined log starts slots in *waves*: new entries wait until the slots of the
//!   last wave are decided, and then start together (`waves`).
//!
//! Invariants:
//! - The library's records and messages pass through unchanged, and only the library counts votes.
//! - A message that depends on records is sent only once they are durable: [`Group::on_persisted`].
//! - A restart replays the records in order from the last checkpoint. A part may be in both the journal and a snapshot,
//!   and its number ensures that it is replayed only once.
//! - A voter could contradict its earlier votes if its records are lost, have gaps, or are older than what its peers
//!   have seen of it. It then never uses its voter id again, and rejoins under a new one (`voter_set`).
//!
//! Sources: Tennage et al. 2023, "QuePaxa: Escaping the Tyranny of Timeouts in Consensus", SOSP; the crate's guide.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quepaxa::{Action, Config, Error, Input, NodeId, PersistId, Replica, Slot, Timestamp};

use super::log::parts;
use crate::protocol::model::time::Time;
use crate::protocol::transfer::LARGE_BYTES;
use crate::protocol::wire::ledger::{ENTRY_BYTES_MAX, InitialConfig, Voter};
use format::{are_decisions, entries_of, parse_configurations, recorded_end_of, unabridge};

pub(crate) use format::{Head, Purpose, batches_in, entries_in, has_reconfiguration};
pub(crate) use timing::Timing;
pub(crate) use waves::Bundle;

mod format;
mod hedging;
mod timing;
mod waves;
mod window;

/// An upper bound on an entry's overhead in a slot.
const ENTRY_OVERHEAD_BYTES: usize = 1024;

/// The most requests in `Group::future_requests`: one for each slot of the largest window.
const FUTURE_REQUESTS_MAX: usize = 64;

/// An action that the caller must carry out for the library.
#[derive(Debug)]
pub(crate) enum GroupOutput {
    /// Send to another voter, now.
    Send(Packet),
    /// Make durable; [`Group::on_persisted`] follows.
    Persist(RecordBatch),
    /// Entries are decided; slots come in order.
    Commit {
        /// The position in the log.
        slot: u64,
        /// The entries, as they were proposed.
        entries: Vec<Bytes>,
    },
    /// The proposal of this voter with the number `proposal` is decided. It is in `slot`, or in an earlier slot that a
    /// state transfer has skipped.
    Committed { proposal: u64, slot: u64 },
    /// The others have truncated slots that this voter lacks, so it needs a state transfer.
    NeedsStateTransfer,
    /// The new voter set.
    Reconfigured(Vec<Voter>),
}

/// A consensus message for another voter.
#[derive(Debug)]
pub(crate) struct Packet {
    pub(crate) to: Voter,
    pub(crate) bytes: Bytes,
}

/// Consensus records to append to the journal.
#[derive(Debug)]
pub(crate) struct RecordBatch {
    /// The number of the records' last part. Parts are numbered consecutively.
    pub(crate) last_part: u64,
    /// Whether they replace all earlier ones.
    pub(crate) is_checkpoint: bool,
    /// False if the records are only decisions, and no message waits for them. They still need a sync soon, because the
    /// library may delay its next message until they are durable, without telling the caller that it waits.
    pub(crate) needs_sync_now: bool,
    /// The encoded consensus records.
    pub(crate) records: Vec<Bytes>,
}

/// Why the log refuses a proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refused {
    /// Too many proposals, or a reconfiguration, are pending.
    Busy,
    /// An entry is too long.
    TooLarge,
    /// This voter has stopped.
    Stopped,
}

/// Records that are not known to be durable.
struct UnsyncedRecords {
    /// The number of their last part.
    last_part: u64,
    bytes: usize,
    /// The library's id for these records.
    id: PersistId,
    /// The messages to send once they are durable.
    messages_after_sync: Vec<(Voter, Bytes)>,
}

/// One voter's instance of the consensus library, with its records and timers.
pub(crate) struct Group {
    library: Replica,
    /// What the library was started with, including its present window.
    config: Config,
    /// The timing that suited the links when this voter started. The window is never narrower than this one's.
    initial_timing: Timing,
    /// When the window last changed.
    resized_at: Time,
    proposals: window::Proposals,
    /// The timing that suits the links now, by which the timers are delayed.
    current_timing: Timing,
    /// The time of the last call.
    now: Time,
    /// How far `hedging` has advanced the library's clock beyond `now`.
    clock_lead: Duration,
    forwards: hedging::Forwards,
    /// Until when the voters may be storing a large proposal. Timers wait for that.
    large_proposal_until: Time,
    /// No timer fires before this.
    paused_until: Time,
    /// While the primary of a pipelined log decides the slots that precede a new voter set, no timer fires before this.
    /// Otherwise every voter would propose for those slots too. It is cleared when the new set takes effect.
    voter_change_pause_until: Option<Time>,
    /// Set while timers fire but no slot is decided: when the first of them fired, and the extra delay for the next.
    retry_backoff: Option<(Time, Duration)>,
    congestion: timing::Congestion,
    waves: waves::Waves,
    voter: Voter,
    /// The library's actions that `take_actions` has yet to convert.
    actions: Vec<Action>,
    /// The requests, by slot, that the library has dropped because they are too far ahead of this voter's log; see
    /// `receive`.
    future_requests: BTreeMap<u64, Bytes>,
    /// The slot below which the next truncation drops the log, with the library's state at that slot.
    next_truncation: Option<(u64, Bytes)>,
    /// The batches of records that wait for a sync, oldest first.
    unsynced: VecDeque<UnsyncedRecords>,
    /// The number of the part with the last record.
    last_part: u64,
    /// The number of the last part that is durable.
    durable_part: u64,
    /// The records since the last checkpoint.
    records: Vec<Bytes>,
    records_bytes: usize,
    largest_record_bytes: usize,
    /// The number of decided slots that have not been truncated.
    untruncated_slot_count: u64,
    /// One past the highest slot that this voter has recorded.
    recorded_end: u64,
    /// The configurations, each as its first slot and its voters, primary first.
    configurations: Vec<(u64, Vec<Voter>)>,
    /// Whether this voter has been in a configuration, and the library has not retired it since. It is false while the
    /// voter is still joining.
    is_needed: bool,
}

fn refusal_of(error: Error) -> Refused {
    match error {
        Error::PayloadTooLarge => Refused::TooLarge,
        Error::Busy | Error::ReconfigurationPending => Refused::Busy,
        _ => Refused::Stopped,
    }
}

impl Group {
    /// Starts `voter` from its stored records, which end in the part `last_part`. `seed` must be new for each start.
    ///
    /// # Errors
    /// When the records do not belong to this voter and group.
    pub(crate) fn new(
        initial_config: &InitialConfig,
        voter: Voter,
        seed: [u8; 32],
        (last_part, records): (u64, Vec<Bytes>),
        now: Time,
        timing: Timing,
    ) -> Result<Self, String> {
        let voter_ids = initial_config.voters.keys().map(|voter| NodeId(voter.0)).collect();
        let mut config = Config::new(initial_config.id, NodeId(voter.0), voter_ids, seed);
        let bytes_max = ENTRY_BYTES_MAX + ENTRY_OVERHEAD_BYTES;
        config.max_batch_bytes = u32::try_from(bytes_max).expect("a few megabytes");
        // A reply can hold two batches, and the rest leaves room for headers.
        config.max_message_bytes = 2 * config.max_batch_bytes + 64 * 1024;
        timing.configure(&mut config);
        // Release 0.1.0 stored some decisions in an abridged form, which only refers to an earlier record. The library
        // cannot read that form, so expand it.
        let records: Vec<_> = (0..)
            .zip(&records)
            .map(|(index, record)| unabridge(record, &records[..index]))
            .collect();
        let (records_bytes, recorded_end) =
            (records.iter().map(Bytes::len).sum(), recorded_end_of(&records));
        let library = Replica::new(config.clone(), records.clone(), Timestamp(now.as_nanos()));
        let mut library = library.map_err(|error| error.to_string())?;
        let mut actions = Vec::new();
        library.poll_actions(&mut actions);
        let configurations = parse_configurations(&library.core_state())
            .filter(|configurations| !configurations.is_empty());
        let configurations = configurations.ok_or("its state lists no voters")?;
        let is_needed = configurations.iter().any(|(_, voters)| voters.contains(&voter));
        Ok(Self {
            library,
            config,
            initial_timing: timing,
            resized_at: now,
            proposals: window::Proposals::default(),
            current_timing: timing,
            now,
            clock_lead: Duration::ZERO,
            forwards: hedging::Forwards::default(),
            large_proposal_until: now,
            paused_until: now,
            voter_change_pause_until: None,
            retry_backoff: None,
            congestion: timing::Congestion::default(),
            waves: waves::Waves::default(),
            voter,
            actions,
            future_requests: BTreeMap::new(),
            next_truncation: None,
            unsynced: VecDeque::new(),
            last_part,
            durable_part: last_part,
            largest_record_bytes: records.iter().map(Bytes::len).max().unwrap_or(0),
            records,
            records_bytes,
            untruncated_slot_count: 0,
            recorded_end,
            configurations,
            is_needed,
        })
    }

    pub(crate) fn voter(&self) -> Voter {
        self.voter
    }

    /// The number of the last part that is durable.
    pub(crate) fn durable_part(&self) -> u64 {
        self.durable_part
    }

    /// The number of the last part, and the records since the last checkpoint.
    pub(crate) fn records(&self) -> (u64, &[Bytes]) {
        (self.last_part, &self.records)
    }

    /// Returns the entries of the slots in the last `records_max` records, whether decided or not.
    pub(crate) fn latest_slots(&self, records_max: usize) -> BTreeMap<u64, Vec<&[u8]>> {
        let latest = self.records.iter().skip(self.records.len().saturating_sub(records_max));
        // A later record of a slot replaces an earlier one.
        latest.filter_map(|record| entries_of(record)).collect()
    }

    /// How many bytes of records there are since the last checkpoint.
    pub(crate) fn records_bytes(&self) -> usize {
        self.records_bytes
    }

    /// How many bytes of records wait for the disk.
    pub(crate) fn unsynced_bytes(&self) -> usize {
        self.unsynced.iter().map(|it| it.bytes).sum()
    }

    pub(crate) fn largest_record_bytes(&self) -> usize {
        self.largest_record_bytes
    }

    /// The number of slots that the library has delivered as `GroupOutput::Commit`, or that a state transfer has
    /// skipped.
    pub(crate) fn slots_delivered(&self) -> u64 {
        self.library.emitted_index()
    }

    /// The number of slots known to be decided, whether or not they are delivered.
    pub(crate) fn decided_slot_count(&self) -> u64 {
        self.library.commit_index()
    }

    /// Queues an entry for the log. Returns its number in [`GroupOutput::Committed`].
    pub(crate) fn propose(&mut self, now: Time, entry: Bytes) -> Result<u64, Refused> {
        let library_now = self.library_time(now);
        self.allow_for_large_proposal(entry.len());
        let result = self.library.propose(library_now, entry);
        self.collect_actions();
        result.map(|id| self.proposals.begin(id, self.library.commit_index())).map_err(refusal_of)
    }

    /// One past the highest slot that this voter has recorded, or knows to be decided.
    pub(crate) fn recorded_end(&self) -> u64 {
        self.recorded_end.max(self.library.commit_index())
    }

    /// The configuration of `slot`, followed by the known later ones.
    pub(crate) fn configurations(&self, slot: u64) -> impl Iterator<Item = &[Voter]> {
        self.configurations[self.configuration_index(slot)..].iter().map(|(_, voters)| &voters[..])
    }

    /// The first of the slots with the same voters as `slot`.
    pub(crate) fn configuration_start(&self, slot: u64) -> u64 {
        self.configurations[self.configuration_index(slot)].0
    }

    /// The index of the configuration of `slot`.
    fn configuration_index(&self, slot: u64) -> usize {
        self.configurations.iter().rposition(|(from, _)| *from <= slot).unwrap_or(0)
    }

    /// Whether this voter is in the configuration of `slot`.
    pub(crate) fn votes_on(&self, slot: u64) -> bool {
        self.configurations(slot).next().is_some_and(|voters| voters.contains(&self.voter))
    }

    /// Handles a message from another voter.
    ///
    /// The library drops a request for a slot that is too far ahead of this voter's log, and fetches the missing slots
    /// instead. This method keeps such a request and passes it in again once the log has caught up, so that a voter
    /// taking over from a dead primary need not wait to retransmit.
    pub(crate) fn receive(&mut self, now: Time, bytes: Bytes) {
        let purpose = Purpose::of(&bytes);
        if purpose == Purpose::Forward && self.awaits_wave(now) {
            // The message has entries that a backup forwards to this primary. They wait for the next wave, unless too
            // many are waiting already.
            if let Some(overflow) = self.waves.queue_for_next_wave(bytes) {
                self.handle_input(now, Input::Message(overflow));
            }
            return;
        }
        if let Purpose::Reply(slot) = purpose {
            self.congestion.on_reply(now, slot);
        }
        if let Purpose::Request(slot) | Purpose::SlowRequest(slot) = purpose
            && slot >= self.decided_slot_count() + self.slots_accepted_ahead()
        {
            // Keep at most one large request, to bound the memory.
            self.future_requests.retain(|_, request| request.len() <= LARGE_BYTES);
            self.future_requests.insert(slot, bytes.clone());
            if self.future_requests.len() > FUTURE_REQUESTS_MAX {
                self.future_requests.pop_first();
            }
        }
        self.handle_input(now, Input::Message(bytes));
        // The log may have advanced. Pass in the saved requests that are now in range, and drop those for decided
        // slots.
        let next_slot = self.decided_slot_count();
        let accepted_end = next_slot + self.slots_accepted_ahead();
        while let Some(first) =
            self.future_requests.first_entry().filter(|entry| *entry.key() < accepted_end)
        {
            if let (slot, bytes) = first.remove_entry()
                && slot >= next_slot
            {
                self.handle_input(now, Input::Message(bytes));
            }
        }
    }

    /// Notes that the primary is sending a fast-path request for `slot`, which may begin or extend a wave.
    pub(crate) fn on_request_sent(&mut self, now: Time, slot: u64) {
        if self.is_pipelined() && self.current_timing.has_waves() {
            self.waves.record_slot(now, self.decided_slot_count(), slot);
        }
    }

    /// Whether this primary's new entries must wait until its current wave of slots is decided (see `waves`).
    pub(crate) fn awaits_wave(&self, now: Time) -> bool {
        self.waves.blocks_new_entries(now, self.decided_slot_count())
    }

    /// If the last wave has ended, passes on the backups' entries that have waited for it. Returns whether there were
    /// any.
    pub(crate) fn start_wave(&mut self, now: Time) -> bool {
        let waiting = if self.awaits_wave(now) { Vec::new() } else { self.waves.take_waiting() };
        let has_entries = !waiting.is_empty();
        waiting.into_iter().for_each(|message| self.handle_input(now, Input::Message(message)));
        has_entries
    }

    /// Notes that a slow-path request for `slot` is being sent. The time until its reply measures congestion.
    pub(crate) fn on_slow_request_sent(&mut self, now: Time, slot: u64) {
        self.congestion.on_request(now, slot);
    }

    /// Reports that all records up to `durable_part` are durable, and returns the actions that waited for them.
    pub(crate) fn on_persisted(&mut self, now: Time, durable_part: u64) -> Vec<GroupOutput> {
        let mut outputs = Vec::new();
        while self.unsynced.front().is_some_and(|first| first.last_part <= durable_part) {
            let Some(UnsyncedRecords { last_part, id, messages_after_sync, .. }) =
                self.unsynced.pop_front()
            else {
                break;
            };
            self.durable_part = last_part;
            outputs.extend(
                messages_after_sync
                    .into_iter()
                    .map(|(to, bytes)| GroupOutput::Send(Packet { to, bytes })),
            );
            self.handle_input(now, Input::Persisted(id));
            self.take_actions(&mut outputs);
        }
        outputs
    }

    /// When to call `wake`: the time of the library's next timer, plus delays that the library does not know about.
    ///
    /// A voter that is still joining waits longer than the configured voters, because they do not accept its decisions.
    /// If it were always the first to retry a stalled slot, they would make no progress.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let due = Time::START
            + Duration::from_nanos(self.library.next_deadline()?.0).saturating_sub(self.clock_lead);
        let joining_delay = if self.is_needed {
            Duration::ZERO
        } else {
            // `JOINING_VOTER_DELAY` is five hedge delays on a LAN. On slower links, each of the five is longer by
            // `lag`.
            timing::JOINING_VOTER_DELAY + 5 * self.current_timing.lag()
        };
        // With many undecided slots, allow time for the messages of each before they are all retried.
        let undecided_slots = u32::try_from(self.recorded_end() - self.decided_slot_count())
            .unwrap_or(u32::MAX)
            .min(self.window_slots());
        let backoff = self.retry_backoff.map(|(_, backoff)| backoff).unwrap_or_default();
        let voter_change_pause =
            self.voter_change_pause_until.filter(|_| !self.has_proposal_for_former_primary());
        Some(
            self.postpone_deadline(due + joining_delay + backoff)
                .max(voter_change_pause.unwrap_or_default())
                .max(due + timing::DELAY_PER_PENDING_SLOT * undecided_slots.saturating_sub(1)),
        )
    }

    /// Whether an undecided proposal of this voter dates from before the present primary. That primary may never have
    /// received it. Only a timer makes the library propose it again, so the timers must not pause for that primary.
    fn has_proposal_for_former_primary(&self) -> bool {
        self.primary_since().is_some_and(|(_, slot)| self.proposals.has_undecided_from_before(slot))
    }

    /// Returns when a voter counts as silent, if a request that was sent at `requested_at` stays unanswered.
    pub(crate) fn silence_deadline(&self, requested_at: Time) -> Time {
        self.postpone_deadline(requested_at + timing::PRIMARY_TIMEOUT)
    }

    /// Delays a deadline that was computed for a LAN. It allows for slower or congested links and for voters that are
    /// storing a large proposal, and is never within a pause of the timers.
    fn postpone_deadline(&self, due: Time) -> Time {
        let lag = self.current_timing.lag().max(self.congestion.lag(due));
        let after_large_proposals =
            self.large_proposal_until.clamp(due, due + timing::LARGE_PROPOSAL_DELAY_MAX);
        (after_large_proposals + lag).max(self.paused_until)
    }

    /// Adapts the timers to the links as they are now.
    pub(crate) fn set_current_timing(&mut self, current_timing: Timing) {
        self.current_timing = current_timing;
    }

    /// Lets no timer fire before `until`.
    pub(crate) fn pause_until(&mut self, until: Time) {
        self.paused_until = self.paused_until.max(until);
    }

    /// Fires the timers that are due.
    pub(crate) fn wake(&mut self, now: Time) {
        let stalled_since = self.retry_backoff.map_or(now, |(stalled_since, _)| stalled_since);
        let has_undecided_slots = self.recorded_end() > self.decided_slot_count();
        self.retry_backoff =
            has_undecided_slots.then(|| (stalled_since, timing::backoff(now.since(stalled_since))));
        // The call fails only if earlier actions were not collected, and every call here collects them.
        let library_now = self.library_time(now);
        let result = self.library.handle_timeout(library_now);
        debug_assert!(result.is_ok(), "{result:?}");
        self.collect_actions();
    }

    /// Proposes a new voter set, with the first voter as primary.
    pub(crate) fn reconfigure(&mut self, now: Time, voters: &[Voter]) -> Result<(), Refused> {
        let voters: Vec<_> = voters.iter().map(|voter| NodeId(voter.0)).collect();
        let library_now = self.library_time(now);
        let result = self.library.propose_reconfiguration(library_now, voters.clone(), voters);
        self.collect_actions();
        result
            .map(|id| _ = self.proposals.begin(id, self.library.commit_index()))
            .map_err(refusal_of)
    }

    /// Whether the log since the last checkpoint has reached either limit, and has a decided slot to truncate.
    pub(crate) fn is_tail_at_least(&self, slots_max: u64, bytes_max: usize) -> bool {
        self.untruncated_slot_count >= slots_max
            || self.untruncated_slot_count > 0 && self.records_bytes >= bytes_max
    }

    /// The library's encoded *core state* as of the last delivered slot. It lists the configurations, and a state
    /// transfer carries it.
    pub(crate) fn core_state(&self) -> Bytes {
        self.library.core_state()
    }

    /// Fixes and returns the slot below which [`Self::truncate`] will truncate. That is the first undelivered slot,
    /// unless an earlier call has fixed one already.
    pub(crate) fn plan_truncation(&mut self) -> u64 {
        let library = &self.library;
        self.next_truncation
            .get_or_insert_with(|| (library.emitted_index(), library.core_state()))
            .0
    }

    /// Truncates the planned slots, or with `all_delivered` every delivered slot. The caller must have applied them, so
    /// that their effects precede the checkpoint in the journal.
    pub(crate) fn truncate(&mut self, now: Time, all_delivered: bool) {
        let planned = self.next_truncation.take().filter(|_| !all_delivered);
        let (end, core_state) =
            planned.unwrap_or_else(|| (self.slots_delivered(), self.core_state()));
        self.untruncated_slot_count = self.slots_delivered() - end;
        if let Some(through) = end.checked_sub(1) {
            let library_now = self.library_time(now);
            let result = self.library.compact(library_now, Slot(through), core_state);
            debug_assert!(result.is_ok(), "{result:?}");
            self.collect_actions();
        }
    }

    /// Installs another voter's core state from just before `slot`. Returns whether this voter needed it, or an error
    /// if it belongs to another log.
    pub(crate) fn install_core_state(
        &mut self,
        now: Time,
        slot: u64,
        core_state: Bytes,
    ) -> Result<bool, Refused> {
        let Some(through) = slot.checked_sub(1) else { return Ok(false) };
        let library_now = self.library_time(now);
        let result = self.library.install_snapshot(library_now, Slot(through), core_state);
        self.collect_actions();
        self.reload_configurations();
        result.map_err(refusal_of)
    }

    /// The primary, as far as this voter knows.
    pub(crate) fn primary(&self) -> Option<Voter> {
        self.primary_since().map(|(primary, _)| primary)
    }

    /// The primary, and the first slot of its configuration.
    ///
    /// The library has no call for this, so it is parsed from the core state. The crate's version is pinned, so that
    /// format cannot change.
    pub(crate) fn primary_since(&self) -> Option<(Voter, u64)> {
        let configurations = parse_configurations(&self.core_state())?;
        let (first_slot, voters) = configurations
            .into_iter()
            .rev()
            .find(|(first_slot, _)| *first_slot <= self.slots_delivered())?;
        Some((*voters.first()?, first_slot))
    }

    /// The voters of the latest configuration, which may not be in effect yet.
    pub(crate) fn latest_voters(&self) -> Vec<Voter> {
        let latest = parse_configurations(&self.core_state())
            .and_then(|mut configurations| configurations.pop());
        latest.map(|(_, voters)| voters).unwrap_or_default()
    }

    /// Whether the log needs this voter: it votes or is about to. A removed voter also stays needed until enough
    /// current voters know the decisions of the slots that it voted on.
    pub(crate) fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// Appends records, or replaces all earlier ones. Returns the number of their last part.
    fn append_records(&mut self, records: &[Bytes], is_checkpoint: bool) -> u64 {
        if is_checkpoint {
            self.records.clear();
            (self.records_bytes, self.largest_record_bytes) = (0, 0);
        }
        self.recorded_end = self.recorded_end.max(recorded_end_of(records));
        records.iter().for_each(|record| self.allow_for_large_proposal(record.len()));
        self.records_bytes += records.iter().map(Bytes::len).sum::<usize>();
        self.largest_record_bytes =
            records.iter().map(Bytes::len).fold(self.largest_record_bytes, usize::max);
        self.records.extend_from_slice(records);
        self.last_part += parts(records).len() as u64;
        self.last_part
    }

    /// Converts `now` to the library's clock.
    fn library_time(&mut self, now: Time) -> Timestamp {
        self.now = self.now.max(now);
        Timestamp((self.now + self.clock_lead).as_nanos())
    }

    /// Postpones the timers while the voters may be storing a large proposal of this size.
    fn allow_for_large_proposal(&mut self, bytes: usize) {
        if bytes > LARGE_BYTES {
            self.large_proposal_until =
                self.large_proposal_until.max(self.now + self.current_timing.busy_time(bytes));
        }
    }

    fn reload_configurations(&mut self) {
        // `new` has checked that the state is readable and has a configuration.
        if let Some(configurations) = parse_configurations(&self.core_state()) {
            self.is_needed |= configurations.iter().any(|(_, voters)| voters.contains(&self.voter));
            self.configurations = configurations;
        }
    }

    /// Passes one input to the library.
    fn handle_input(&mut self, now: Time, input: Input) {
        let library_now = self.library_time(now);
        let result = self.library.handle(library_now, input);
        debug_assert!(result.is_ok(), "{result:?}");
        self.collect_actions();
    }

    /// Collects the library's actions, which it requires before the next call.
    fn collect_actions(&mut self) {
        self.library.poll_actions(&mut self.actions);
    }

    /// Converts the library's pending actions, and appends them to `outputs`.
    pub(crate) fn take_actions(&mut self, outputs: &mut Vec<GroupOutput>) {
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            match action {
                Action::Send(out) => outputs
                    .push(GroupOutput::Send(Packet { to: Voter(out.to.0), bytes: out.bytes })),
                Action::Persist {
                    id,
                    records,
                    then: messages_after_sync,
                    replace: is_checkpoint,
                } => {
                    // Decisions alone need no sync at once, because a voter that loses one learns it again.
                    let needs_sync_now = is_checkpoint
                        || !messages_after_sync.is_empty()
                        || !are_decisions(&records);
                    let messages_after_sync = messages_after_sync
                        .into_iter()
                        .map(|out| (Voter(out.to.0), out.bytes))
                        .collect();
                    let last_part = self.append_records(&records, is_checkpoint);
                    let bytes = records.iter().map(Bytes::len).sum();
                    self.unsynced.push_back(UnsyncedRecords {
                        last_part,
                        bytes,
                        id,
                        messages_after_sync,
                    });
                    outputs.push(GroupOutput::Persist(RecordBatch {
                        last_part,
                        is_checkpoint,
                        needs_sync_now,
                        records,
                    }));
                }
                Action::Commit { slot, entries } => {
                    self.untruncated_slot_count += 1;
                    self.retry_backoff = None;
                    let has_next_configuration =
                        || self.configurations(slot.0 + 1).nth(1).is_some();
                    let is_changing = self.is_pipelined() && has_next_configuration();
                    self.voter_change_pause_until = is_changing
                        .then(|| self.now + timing::VOTER_CHANGE_PAUSE + self.current_timing.lag());
                    let entries = entries.into_iter().map(|entry| entry.payload).collect();
                    outputs.push(GroupOutput::Commit { slot: slot.0, entries });
                }
                Action::SnapshotNeeded { .. } => outputs.push(GroupOutput::NeedsStateTransfer),
                Action::Reconfigured { members: voter_ids, .. } => {
                    self.reload_configurations();
                    outputs.push(GroupOutput::Reconfigured(
                        voter_ids.into_iter().map(|it| Voter(it.0)).collect(),
                    ));
                }
                Action::Retired { .. } => self.is_needed = false,
                Action::Committed { id, slot } => {
                    let proposal = self.proposals.end(id);
                    outputs.push(GroupOutput::Committed { proposal, slot: slot.0 })
                }
                _ => {}
            }
        }
        self.actions = actions;
    }
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group").field("voter", &self.voter).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::id::NodeId as Node;

    /// A single voter decides its proposals, and recovers all of them from its records after a restart.
    #[test]
    fn a_single_voter_decides_and_recovers() {
        let voters = BTreeMap::from([(Voter(9), Node(1))]);
        let initial_config = InitialConfig { id: [1; 16], voters, wanted: 1, succeeds: Vec::new() };
        let mut disk: (u64, Vec<Bytes>) = (0, Vec::new());
        for incarnation in 1..=3u8 {
            let mut group = Group::new(
                &initial_config,
                Voter(9),
                [incarnation; 32],
                disk.clone(),
                Time::START,
                Timing::default(),
            )
            .unwrap();
            let mut decided = Vec::new();
            run_actions(&mut group, &mut disk, &mut decided);
            assert_eq!(decided.len(), usize::from(incarnation) - 1);
            group.propose(Time::START, Bytes::from(vec![incarnation])).unwrap();
            run_actions(&mut group, &mut disk, &mut decided);
            let all: Vec<_> =
                (1..=incarnation).map(|incarnation| Bytes::from(vec![incarnation])).collect();
            assert_eq!(decided, all);
            assert_eq!(group.latest_slots(99).into_values().flatten().collect::<Vec<_>>(), all);
            assert_eq!(group.primary(), Some(Voter(9)));
            assert_eq!(group.records(), (disk.0, &disk.1[..]));
        }
    }

    /// A slot that a voter has recorded counts even if the voter does not know that it is decided, also after a
    /// restart. The slot may be decided, so a read must not miss it.
    #[test]
    fn the_recorded_end_includes_undecided_slots() {
        let mut disks = [const { (0, Vec::new()) }; 2];
        let mut primary = start_voter(1, &mut disks[0]);
        let mut backup = start_voter(2, &mut disks[1]);
        assert_eq!((primary.recorded_end(), backup.recorded_end()), (0, 0));
        primary.propose(Time::START, Bytes::from("entry")).unwrap();
        deliver(&mut primary, &mut disks[0], &mut backup);
        flush_actions(&mut backup, &mut disks[1]);
        assert_eq!(
            (backup.slots_delivered(), backup.decided_slot_count(), backup.recorded_end()),
            (0, 0, 1)
        );
        assert_eq!(start_voter(2, &mut disks[1]).recorded_end(), 1);
        assert_eq!(backup.latest_slots(8), [(0, vec![b"entry".as_slice()])].into());
    }

    /// `Purpose` classifies each of the library's messages for a slot correctly.
    #[test]
    fn purposes_follow_the_librarys_messages() {
        let [mut disk, mut other_disk] = [const { (0, Vec::new()) }; 2];
        let (mut primary, mut backup) =
            (start_voter(1, &mut disk), start_voter(2, &mut other_disk));
        for slot in 0..12 {
            backup.propose(Time::START, Bytes::from("entry")).unwrap();
            let mut purposes = Vec::new();
            for _ in 0..2 {
                purposes.extend(deliver(&mut backup, &mut other_disk, &mut primary));
                purposes.extend(deliver(&mut primary, &mut disk, &mut backup));
            }
            use Purpose::{Decision, Forward, Reply, Request};
            assert_eq!(purposes, [Forward, Request(slot), Reply(slot), Decision(slot)]);
        }
    }

    /// A decision that 0.1.0 abridged is restored, and refused if the record that it refers to is gone.
    #[test]
    fn abridged_decisions_are_still_read() {
        let mut disks = [const { (0, Vec::new()) }; 2];
        let [mut primary, mut backup] =
            [0, 1].map(|index| start_voter(index as u32 + 1, &mut disks[index]));
        let entry = Bytes::from(vec![7; 1_000]);
        primary.propose(Time::START, entry.clone()).unwrap();
        deliver(&mut primary, &mut disks[0], &mut backup);
        deliver(&mut backup, &mut disks[1], &mut primary);
        deliver(&mut primary, &mut disks[0], &mut backup);
        flush_actions(&mut backup, &mut disks[1]);
        for (voter, mut disk) in (1..).zip(disks) {
            let decision = disk.1.iter_mut().find(|it| are_decisions(std::slice::from_ref(it)));
            // Replace the decision by an abridged one for slot 0.
            *decision.unwrap() = Bytes::from(b"QR\x01\xff\0\0\0\0\0\0\0\0".as_slice());
            let mut outputs = Vec::new();
            load_voter(voter, &disk).unwrap().take_actions(&mut outputs);
            assert!(
                matches!(&outputs[0], GroupOutput::Commit { entries, .. } if *entries == [&entry])
            );
            disk.1.retain(|record| record.len() < entry.len());
            assert!(load_voter(voter, &disk).is_err());
        }
    }

    /// Starts one of three voters from its disk, and carries out its first actions.
    fn start_voter(voter: u32, disk: &mut (u64, Vec<Bytes>)) -> Group {
        let mut group = load_voter(voter, disk).unwrap();
        flush_actions(&mut group, disk);
        group
    }

    /// Loads one of three voters from its disk, without carrying out any action.
    fn load_voter(voter: u32, disk: &(u64, Vec<Bytes>)) -> Result<Group, String> {
        let voters: BTreeMap<_, _> = (1..=3).map(|it| (Voter(it), Node(it.into()))).collect();
        let initial_config = InitialConfig { id: [1; 16], voters, wanted: 3, succeeds: Vec::new() };
        let seed = [voter as u8 + disk.0 as u8; 32];
        Group::new(
            &initial_config,
            Voter(voter),
            seed,
            disk.clone(),
            Time::START,
            Timing::default(),
        )
    }

    /// Delivers the pending messages of `from` that are addressed to `to`, and returns their purposes.
    fn deliver(from: &mut Group, disk: &mut (u64, Vec<Bytes>), to: &mut Group) -> Vec<Purpose> {
        let mut messages = flush_actions(from, disk);
        messages.retain(|(voter, _)| *voter == to.voter());
        for (_, bytes) in &messages {
            let mut entries = 0;
            batches_in(bytes, |batch| entries += entries_in(batch).count()).unwrap();
            assert_eq!(entries, usize::from(!matches!(Purpose::of(bytes), Purpose::Reply(_))));
            to.receive(Time::START, bytes.clone());
        }
        messages.iter().map(|(_, bytes)| Purpose::of(bytes)).collect()
    }

    /// Carries out the group's pending actions, and returns the messages to send.
    fn flush_actions(group: &mut Group, disk: &mut (u64, Vec<Bytes>)) -> Vec<(Voter, Bytes)> {
        run_actions(group, disk, &mut Vec::new())
    }

    /// Persists the group's records to `disk`, appends its decisions to `decided`, and returns the messages to send.
    fn run_actions(
        group: &mut Group,
        disk: &mut (u64, Vec<Bytes>),
        decided: &mut Vec<Bytes>,
    ) -> Vec<(Voter, Bytes)> {
        let (mut todo, mut messages) = (Vec::new(), Vec::new());
        group.take_actions(&mut todo);
        while !todo.is_empty() {
            for output in std::mem::take(&mut todo) {
                match output {
                    GroupOutput::Persist(RecordBatch {
                        last_part: number,
                        is_checkpoint,
                        records,
                        ..
                    }) => {
                        if is_checkpoint {
                            disk.1.clear();
                        }
                        disk.0 = number;
                        disk.1.extend(records);
                        todo.extend(group.on_persisted(Time::START, number));
                    }
                    GroupOutput::Commit { entries, .. } => decided.extend(entries),
                    GroupOutput::Send(Packet { to, bytes }) => messages.push((to, bytes)),
                    _ => {}
                }
            }
        }
        messages
    }
}
