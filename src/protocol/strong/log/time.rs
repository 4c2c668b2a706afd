//! Time in strong mode: the voters' clocks, and the log's time that is derived from them.
//!
//! [`Timekeeper`] holds this state and computes the times. The steps that also need the consensus replica, such as
//! sending a probe or proposing an entry, are methods of `Log` in the same files.
//!
//! - `clock`: the log's time, by which keys expire.
//! - `rewind`: setting the log's time back, after the clocks were set back.
//! - `lease`: the time from which a relative TTL counts.
//! - `readings`: measuring the voters' clocks for `lease`, by requests and replies called *probes*.

mod clock;
mod lease;
mod readings;
mod rewind;

pub(crate) use clock::CLOCK_JUMP_MILLISECONDS_MIN;
pub(crate) use readings::{ClockProbe, linked_voters};

use crate::protocol::model::id::NodeId;
use crate::protocol::state::Replicated;
use clock::Clocks;
use readings::Readings;
use rewind::LogTime;

/// What one member knows about the other members' clocks and about the log's time.
#[derive(Debug, Default)]
pub(crate) struct Timekeeper {
    /// The times that other members have reported, which are lower bounds of their clocks.
    clocks: Clocks,
    /// The replies to this voter's probes, which also give upper bounds.
    readings: Readings,
    /// Whether the operator was warned that the clocks are far apart. Cleared when they no longer are.
    has_warned_of_clocks: bool,
    log_time: LogTime,
}

impl Timekeeper {
    /// Whether the log must keep polling: its time is ahead of the clocks, so that a rewind may become due, or the
    /// clocks must be read again.
    pub(super) fn needs_poll(&self) -> bool {
        self.log_time.is_ahead() || self.readings.needs_recheck()
    }

    /// Forgets the observations of the log's time, because a new epoch or a rewind has set it.
    pub(super) fn reset_log_time(&mut self) {
        self.log_time = LogTime::default();
    }

    /// Takes the clock request and the clock reply that are queued for `node`, to piggyback them on a consensus
    /// message.
    pub(super) fn take_waiting_probes(
        &mut self,
        state: &Replicated,
        incarnation: Option<u64>,
        node: NodeId,
    ) -> [Option<ClockProbe>; 2] {
        self.readings.take_waiting(state, incarnation, node)
    }
}
