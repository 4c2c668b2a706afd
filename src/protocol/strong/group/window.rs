//! Widens a backup's window while any voter is far, so that it can replace a lost primary quickly.
//!
//! A takeover fills 72 slots, and each takes three round trips to a majority. A voter that starts on a LAN has a window
//! of one slot. If the majority that is left needs a voter 10 ms away, the takeover would then last over 4 s. With a
//! wide window the slots run side by side. A backup proposes nothing by itself while the primary works, so its window
//! costs nothing until then. The primary keeps the window that it has.
//!
//! The library takes its window only at its start. So a change starts it again from its records, as after a crash in
//! which nothing was lost. That waits for a moment when all records are durable and this voter awaits no proposal.

use std::collections::BTreeMap;
use std::time::Duration;

use quepaxa::{Action, ProposalId, Replica};

use super::Group;
use super::timing::{PIPELINE_FROM, PIPELINE_SLOTS_MIN};
use crate::protocol::model::time::Time;

/// From this round trip on, a takeover with a window of one slot would take about a second.
const WIDEN_FROM: Duration = Duration::from_millis(4);

/// The least time for which a window stays wide. Each change decodes the log's tail again, and adds to the library's
/// state.
const WIDE_TIME_MIN: Duration = Duration::from_secs(30);

/// Numbers this voter's proposals across the library's starts, and tracks the undecided ones.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// The number of the library's proposal 0.
    first_number: u64,
    next_number: u64,
    /// The undecided proposals by number, each with the first undecided slot at the time when it was made.
    undecided: BTreeMap<u64, u64>,
}

impl Proposals {
    /// Records a new proposal, and returns its number.
    pub(super) fn begin(&mut self, id: ProposalId, first_undecided_slot: u64) -> u64 {
        let number = self.first_number + id.0;
        self.next_number = number + 1;
        self.undecided.insert(number, first_undecided_slot);
        number
    }

    /// Records that a proposal is decided, and returns its number.
    pub(super) fn end(&mut self, id: ProposalId) -> u64 {
        let number = self.first_number + id.0;
        self.undecided.remove(&number);
        number
    }

    pub(super) fn undecided_count(&self) -> u64 {
        self.undecided.len() as u64
    }

    /// Whether an undecided proposal was made before the log had reached `slot`.
    pub(super) fn has_undecided_from_before(&self, slot: u64) -> bool {
        self.undecided.first_key_value().is_some_and(|(_, made_at)| *made_at < slot)
    }
}

impl Group {
    pub(super) fn window_slots(&self) -> u32 {
        self.config.max_in_flight_slots
    }

    /// For how many slots beyond the decided ones the library accepts requests.
    pub(super) fn slots_accepted_ahead(&self) -> u64 {
        4 * u64::from(self.window_slots())
    }

    pub(crate) fn is_pipelined(&self) -> bool {
        self.window_slots() > 1
    }

    /// Whether the links were slow when this voter started, so that its window is wide for good.
    pub(crate) fn has_started_pipelined(&self) -> bool {
        self.initial_timing.window_slots() > 1
    }

    /// Whether [`Self::fit_window`] could change the window now.
    pub(crate) fn may_resize_window(&self) -> bool {
        !self.has_started_pipelined()
            && self.proposals.undecided.is_empty()
            && self.unsynced.is_empty()
            && self.actions.is_empty()
            && self.is_needed
    }

    /// Fits a backup's window to its longest round trip to another voter. Returns whether it has changed.
    pub(crate) fn fit_window(&mut self, now: Time, longest_round_trip: Duration) -> bool {
        let (is_due, window_slots) = if self.is_pipelined() {
            (longest_round_trip < PIPELINE_FROM && now.since(self.resized_at) >= WIDE_TIME_MIN, 1)
        } else {
            (longest_round_trip >= WIDEN_FROM, PIPELINE_SLOTS_MIN)
        };
        is_due
            && self.may_resize_window()
            && self.configurations(self.slots_delivered()).nth(1).is_none()
            && self.primary() != Some(self.voter)
            && self.restart_library(now, window_slots)
    }

    /// Replaces the library by one with another window. Returns false, and changes nothing, if the records do not bring
    /// the new one to the same slot.
    fn restart_library(&mut self, now: Time, window_slots: u32) -> bool {
        let mut config = self.config.clone();
        config.max_in_flight_slots = window_slots;
        // The library must not draw the same priorities again.
        config.seed = *blake3::hash(&config.seed).as_bytes();
        let library = Replica::new(config.clone(), self.records.clone(), self.library_time(now));
        let Some(mut library) =
            library.ok().filter(|it| it.emitted_index() == self.slots_delivered())
        else {
            return false;
        };
        // The new library delivers the stored slots again, which this voter has applied.
        library.poll_actions(&mut self.actions);
        self.actions
            .retain(|it| !matches!(it, Action::Commit { .. } | Action::Reconfigured { .. }));
        self.proposals.first_number = self.proposals.next_number;
        (self.library, self.config, self.resized_at) = (library, config, now);
        true
    }
}
