//! The log's timers and pipeline depth, scaled to the links between voters.
//!
//! None of these affects safety (quepaxa's tuning guide). The library fixes them when a voter starts, and
//! fires a timer only when it is woken. So it always gets the timers of a LAN, and on slower links it is woken
//! with a [lag](Timing::lag) that follows the round trip up and down.

use std::time::Duration;

/// How long a request waits for its answer before it is resent, on a LAN: longer than a slow disk's sync.
pub(super) const RETRANSMIT: Duration = Duration::from_millis(250);

/// The least time that a backup waits for the primary, on a LAN: a disk stall must not start a takeover.
const HEDGE_MIN: Duration = Duration::from_millis(25);

/// The longest such time on a LAN.
const HEDGE_MAX: Duration = Duration::from_millis(200);

/// The extra delay of a joining voter on a LAN. At most 4 of 9 voters are down, and each waits one hedge longer than
/// the previous one, so by then a voter has retried a stalled slot.
pub(super) const OUTSIDER_PAUSE: Duration = HEDGE_MAX.saturating_mul(5);

/// From this round trip on, slots are pipelined. On a LAN that is no faster and takes a third more CPU.
const PIPELINE_FROM: Duration = Duration::from_millis(50);

/// The round-trip time per pipelined slot. A deeper pipeline would only make batches smaller.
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

    /// How late the timers must fire. A write at a backup takes up to three round trips if it waits for a
    /// slot, and more must pass before a takeover.
    pub(super) fn lag(self) -> Duration {
        4 * self.round_trip.saturating_sub(HEDGE_MIN / 3)
    }

    pub(super) fn configure(self, config: &mut quepaxa::Config) {
        let nanoseconds = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        config.max_in_flight_slots = self.slots_in_flight();
        config.retransmit_interval = nanoseconds(RETRANSMIT);
        (config.hedge_min, config.hedge_max) = (nanoseconds(HEDGE_MIN), nanoseconds(HEDGE_MAX));
    }

    /// About how often a backup can decide a slot on links with the `current` timing.
    pub(crate) fn slot_interval(self, current: Self) -> Duration {
        SLOT_INTERVAL.max(2 * current.round_trip / self.slots_in_flight())
    }

    /// For how many slots beyond the decided ones the library takes requests.
    pub(super) fn slots_recorded(self) -> u64 {
        4 * u64::from(self.slots_in_flight())
    }

    pub(crate) fn slots_in_flight(self) -> u32 {
        let slots = self.round_trip.div_duration_f32(SLOT_INTERVAL) as u32;
        if self.round_trip < PIPELINE_FROM { 1 } else { slots.min(PIPELINE_SLOTS) }
    }
}
