//! Finds out whether a link crosses only a switch.
//!
//! QUIC's round trip cannot tell on a quiet link, as it includes the 5 ms by which acknowledgements are delayed. So the peer
//! is asked for echoes until one is quick: at each of the first ticks, and then at doubling intervals.

use std::time::Duration;

/// A longer round trip suggests Wi-Fi, where all nodes share the rate, or a distance at which a second hop costs too much.
const SWITCHED_ROUND_TRIP: Duration = Duration::from_millis(2);

/// From this round trip on, short pieces cannot fill a link, whatever an earlier echo said.
pub(super) const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(10);

const FIRST_TICKS: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Echoes {
    was_quick: bool,
    ticks: u32,
    is_due: bool,
}

impl Echoes {
    pub(super) fn observe(&mut self, round_trip: Duration) {
        self.was_quick |= round_trip < SWITCHED_ROUND_TRIP;
    }

    pub(super) fn was_quick(&self) -> bool {
        self.was_quick
    }

    pub(super) fn tick(&mut self) {
        self.ticks = self.ticks.saturating_add(1);
        self.is_due |= self.ticks <= FIRST_TICKS || self.ticks.is_power_of_two();
    }

    /// Whether to ask for an echo now.
    pub(super) fn take_turn(&mut self) -> bool {
        std::mem::take(&mut self.is_due) && !self.was_quick
    }
}
