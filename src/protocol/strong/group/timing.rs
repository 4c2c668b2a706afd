//! The log's timers and pipeline depth, scaled to the links between voters.
//!
//! None of these affects safety (quepaxa's tuning guide). The library fixes them when a voter
//! starts, so what slower links need beyond that is a [lag](Timing::lag) with which its timers are served.

use std::time::Duration;

use crate::protocol::model::slack::ROUND_TRIP_COVERED;

/// How long a request waits for its answer before it is resent, on a LAN: longer than a slow disk's sync.
const RETRANSMIT: Duration = Duration::from_millis(250);

/// The least time that a backup waits for the primary, on a LAN: a disk stall must not start a takeover.
const HEDGE_MIN: Duration = Duration::from_millis(25);

/// The longest such time on a LAN.
const HEDGE_MAX: Duration = Duration::from_millis(200);

/// From this round trip on, slots are pipelined. On a LAN that is no faster and takes a third more CPU.
const PIPELINE_FROM: Duration = Duration::from_millis(50);

/// One slot per so much of the round trip: a deeper pipeline would only make batches smaller.
const SLOT_INTERVAL: Duration = Duration::from_millis(3);

/// The deepest pipeline that the library allows.
const PIPELINE_SLOTS: u32 = 64;

/// Timing for a given round trip between voters; the default suits a LAN.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timing {
    round_trip: Duration,
}

impl Timing {
    /// Uses the median round trip to the other voters, the upper one of two.
    pub(crate) fn of(mut round_trips: Vec<Duration>) -> Self {
        round_trips.sort_unstable();
        Self { round_trip: round_trips.get(round_trips.len() / 2).copied().unwrap_or_default() }
    }

    /// The part that is fixed at a voter's start. It is capped so that failover is quick again when
    /// very slow links recover.
    pub(super) fn fixed(self) -> Self {
        Self { round_trip: self.round_trip.min(ROUND_TRIP_COVERED) }
    }

    /// How late timers with this timing must fire on links that call for `current`. A write at a backup
    /// takes up to three round trips if it waits for a slot, and more must pass before a takeover.
    pub(super) fn lag(self, current: Self) -> Duration {
        4 * current.round_trip.saturating_sub(self.round_trip.max(HEDGE_MIN / 3))
    }

    pub(super) fn configure(self, config: &mut quepaxa::Config) {
        let nanoseconds = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        config.max_in_flight_slots = self.slots_in_flight();
        config.retransmit_interval = nanoseconds(RETRANSMIT.max(2 * self.round_trip));
        // A write at a backup takes two round trips when all is well.
        config.hedge_min = nanoseconds(HEDGE_MIN.max(3 * self.round_trip));
        config.hedge_max = nanoseconds(self.hedge_max());
    }

    /// For how many slots beyond the decided ones the library takes requests.
    pub(super) fn slots_recorded(self) -> u64 {
        4 * u64::from(self.slots_in_flight())
    }

    /// How much later a voter acts that the log has not taken in yet. At most four of nine voters are down,
    /// and each waits one hedge longer than the one before, so by then one has driven what stalled.
    pub(super) fn outsider_pause(self) -> Duration {
        5 * self.hedge_max()
    }

    fn hedge_max(self) -> Duration {
        HEDGE_MAX.max(3 * self.round_trip)
    }

    pub(crate) fn slots_in_flight(self) -> u32 {
        let slots = self.round_trip.div_duration_f32(SLOT_INTERVAL) as u32;
        if self.round_trip < PIPELINE_FROM { 1 } else { slots.min(PIPELINE_SLOTS) }
    }
}
