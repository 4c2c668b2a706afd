//! The log's timers and pipeline depth, scaled to the links between voters.
//!
//! None of these affects safety (see quepaxa's tuning guide).
//!
//! Slower links need longer timers. But the library's timers are set once, when a voter starts, while round trips
//! change. The library fires a timer only when its caller wakes it, so the caller makes up the difference. It always
//! configures the timers of a LAN, and on slower links it wakes the library late. That delay is the [lag](Timing::lag),
//! which rises and falls with the round trip.
//!
//! The library's *window* is the number of slots that may be undecided at once. A *pipelined* log has a window of
//! several slots.
//!
//! The library replaces a dead primary only after a number of slots were decided without it, which takes long if few
//! clients write. To speed that up, a backup proposes empty entries for those slots. That is a *takeover*.

use std::time::Duration;

use crate::protocol::model::time::Time;

/// How long a request waits for its answer before it is resent, on a LAN: longer than a slow disk's sync.
const RETRANSMIT_INTERVAL: Duration = Duration::from_millis(250);

/// The minimum *hedge* delay on a LAN: the time that a backup waits for the primary before it proposes by itself. It
/// must be long enough that a brief stall of the primary's disk does not start a takeover.
const HEDGE_MIN: Duration = Duration::from_millis(25);

/// The maximum hedge delay on a LAN.
pub(super) const HEDGE_MAX: Duration = Duration::from_millis(200);

/// The extra timer delay, on a LAN, of a new voter that is not in the voter set yet. It lets the present voters retry a
/// stalled slot first.
///
/// Those voters retry in turn, each one hedge delay after the previous one. At most 4 of 9 voters may be down, so a
/// live one has had its turn after 5 hedge delays.
pub(super) const JOINING_VOTER_DELAY: Duration = HEDGE_MAX.saturating_mul(5);

/// By how many round trips the timers lag. A write at a backup takes up to three round trips if it has to wait for a
/// slot, and a timer must not fire during such a normal write.
const LAG_ROUND_TRIPS: u32 = 4;

/// From this round trip on, slots are pipelined. On a wired LAN, pipelining is no faster and takes a third more CPU.
pub(super) const PIPELINE_FROM: Duration = Duration::from_millis(2);

/// Below this round trip, the primary of a pipelined log starts slots in *waves*: new entries wait until the previous
/// wave's slots are decided, and then start together (see `waves`). On slower links that wait would cost too much.
const WAVES_BELOW: Duration = Duration::from_millis(50);

/// A voter of a pipelined log may have `round_trip / ENTRY_SPACING` entries undecided, such as 10 at a round trip of 30
/// ms. Allowing more would only spread the same writes over more, smaller entries.
const ENTRY_SPACING: Duration = Duration::from_millis(3);

/// The smallest window of a pipelined log. A takeover must fill 72 slots (`log::takeover`), one window at a time, so it
/// needs at most three windows.
pub(super) const PIPELINE_SLOTS_MIN: u32 = 32;

/// The deepest pipeline that the library allows.
const PIPELINE_SLOTS_MAX: u32 = 64;

/// How long a primary may leave a request unanswered before it is replaced, on a LAN.
pub(super) const PRIMARY_TIMEOUT: Duration = Duration::from_millis(150);

/// How long the timers pause after each decided slot, while a pipelined log changes its voter set.
///
/// The new set takes effect only at a later slot, and the primary proposes for all slots before that one. If the other
/// voters' timers fired meanwhile, each of those voters would also propose for a whole window of slots, which floods a
/// slow link.
pub(super) const VOTER_CHANGE_PAUSE: Duration = Duration::from_millis(300);

/// Each undecided slot after the first delays a timer by at least this much. One slot's messages take this long on a
/// slow, shared medium. If the voters retried all slots of a full pipeline before those messages had passed, the slots
/// would never finish.
pub(super) const DELAY_PER_PENDING_SLOT: Duration = Duration::from_millis(20);

/// The extra timer delay per byte of a proposal, if large-value transfers (`protocol::transfer`) have delivered the
/// bytes in advance. A voter then only has to check and store them.
const STORE_TIME_PER_BYTE: Duration = Duration::from_nanos(100);

/// The extra timer delay per byte of a proposal without such transfers, when the bytes must also be sent.
const SEND_TIME_PER_BYTE: Duration = Duration::from_nanos(400);

/// The most that large proposals delay a timer. It is below the clients' timeout, because the primary may have died and
/// must then be replaced.
pub(super) const LARGE_PROPOSAL_DELAY_MAX: Duration = Duration::from_secs(3);

/// Returns the extra timer delay after this voter has retried for `stalled_for` without any slot being decided. Without
/// it, the retries of all voters and shards could saturate a slow medium by themselves.
pub(super) fn backoff(stalled_for: Duration) -> Duration {
    stalled_for.saturating_sub(RETRANSMIT_INTERVAL).min(2 * RETRANSMIT_INTERVAL)
}

/// The most that congestion delays a timer, so that a dead primary is still replaced.
const CONGESTION_LAG_MAX: Duration = Duration::from_secs(1);

/// How long a measurement of congestion stays valid, counted from when its request was sent. A reply that takes longer
/// than this is ignored, because it indicates an outage rather than a queue.
const CONGESTION_SAMPLE_TTL: Duration = Duration::from_secs(2);

/// Measures how long consensus messages wait in queues, so that the timers can lag by that too.
///
/// A link's measured round trip excludes queues. Suppose that messages queue for longer than the hedge delay. The
/// primary then seems silent, so every backup proposes for every slot, on the slow path. Those extra messages would
/// keep the queues full.
///
/// The measurement is the time from this voter's first slow-path request for a slot to the first reply for that slot.
#[derive(Debug, Default)]
pub(super) struct Congestion {
    /// One past the highest slot for which a slow-path request was sent. A request for a lower slot starts no
    /// measurement.
    next_slot: u64,
    /// The slot that is being measured, and when it was first requested.
    measured_request: Option<(u64, Time)>,
    /// The timer delay that the last measurement calls for, until `valid_until`: `LAG_ROUND_TRIPS * (measured -
    /// HEDGE_MIN)`, at most `CONGESTION_LAG_MAX`. `HEDGE_MIN` is subtracted because a timer waits at least that long
    /// anyway. The factor is there because a write takes several round trips, as in `Timing::lag`.
    lag: Duration,
    valid_until: Time,
}

impl Congestion {
    pub(super) fn on_request(&mut self, now: Time, slot: u64) {
        if slot >= self.next_slot {
            (self.next_slot, self.measured_request) = (slot.saturating_add(1), Some((slot, now)));
        }
    }

    pub(super) fn on_reply(&mut self, now: Time, slot: u64) {
        if let Some((_, requested_at)) =
            self.measured_request.take_if(|(requested_slot, _)| *requested_slot == slot)
        {
            let queue_delay = now.since(requested_at).saturating_sub(HEDGE_MIN);
            self.lag = (LAG_ROUND_TRIPS * queue_delay).min(CONGESTION_LAG_MAX);
            self.valid_until = requested_at + CONGESTION_SAMPLE_TTL;
        }
    }

    /// Like [`Timing::lag`], for a timer that expires at `due`.
    pub(super) fn lag(&self, due: Time) -> Duration {
        if due < self.valid_until { self.lag } else { Duration::ZERO }
    }
}

/// Timing for a given round trip between voters; the default suits a LAN.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timing {
    round_trip: Duration,
    uses_transfers: bool,
}

impl Timing {
    /// Uses the median round trip to the other voters. Of an even number, it takes the upper median.
    pub(crate) fn from_round_trips(mut round_trips: Vec<Duration>) -> Self {
        round_trips.sort_unstable();
        Self {
            round_trip: round_trips.get(round_trips.len() / 2).copied().unwrap_or_default(),
            uses_transfers: false,
        }
    }

    pub(crate) fn with_round_trip_of_at_least(self, round_trip: Duration) -> Self {
        Self { round_trip: self.round_trip.max(round_trip), ..self }
    }

    /// Adjusts the timing for links that use large-value transfers. The `queue_delay` that the transfers have measured
    /// is added to the round trip.
    pub(crate) fn with_transfers(self, queue_delay: Duration) -> Self {
        Self { round_trip: self.round_trip + queue_delay, uses_transfers: true }
    }

    /// How long the voters may be busy with a proposal of this size.
    pub(super) fn busy_time(self, bytes: usize) -> Duration {
        let per_byte = if self.uses_transfers { STORE_TIME_PER_BYTE } else { SEND_TIME_PER_BYTE };
        per_byte * u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    /// How late the timers must fire on these links.
    pub(super) fn lag(self) -> Duration {
        // A write takes up to three round trips. If those fit into the shortest hedge delay, no lag is needed.
        let round_trip_without_lag = HEDGE_MIN / 3;
        LAG_ROUND_TRIPS * self.round_trip.saturating_sub(round_trip_without_lag)
    }

    pub(super) fn configure(self, config: &mut quepaxa::Config) {
        let nanoseconds = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        config.max_in_flight_slots = self.window_slots();
        config.retransmit_interval = nanoseconds(RETRANSMIT_INTERVAL);
        (config.hedge_min, config.hedge_max) = (nanoseconds(HEDGE_MIN), nanoseconds(HEDGE_MAX));
    }

    /// The library's window. In a pipelined log it has room for a takeover, even if `entries_in_flight_max` is low.
    pub(crate) fn window_slots(self) -> u32 {
        if self.round_trip < PIPELINE_FROM {
            1
        } else {
            self.entries_in_flight_max().max(PIPELINE_SLOTS_MIN)
        }
    }

    pub(super) fn has_waves(self) -> bool {
        self.round_trip < WAVES_BELOW
    }

    /// The most small entries that one voter of a pipelined log may have undecided. Each takes a slot of its own.
    pub(crate) fn entries_in_flight_max(self) -> u32 {
        let entry_count = self.round_trip.div_duration_f32(ENTRY_SPACING) as u32;
        if self.round_trip < PIPELINE_FROM { 1 } else { entry_count.clamp(2, PIPELINE_SLOTS_MAX) }
    }
}
