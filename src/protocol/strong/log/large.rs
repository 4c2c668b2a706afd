//! Pauses the log's timers while a large message is in transit.
//!
//! The retransmission and takeover timeouts do not depend on message size. Under load, a message of several megabytes
//! exceeds both. All voters would then resend it repeatedly, and no slot would be decided.

use std::time::Duration;

use super::Log;
use crate::protocol::model::time::Time;

/// The size above which a message is large. Smaller ones take a fraction of the shortest timeout.
const LARGE_BYTES: usize = 256 << 10;

/// The time allowed to send and store a byte: several times that of a slow, idle LAN.
const TIME_PER_BYTE: Duration = Duration::from_nanos(400);

/// The longest pause without a decision, as the primary may have died. It is below the clients' timeout.
const STILL_MAX: Duration = Duration::from_secs(3);

/// How long the timers run between two pauses if no slot was decided.
const BETWEEN: Duration = Duration::from_millis(500);

/// A pause of the log's timers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Still {
    /// Since when nothing has been decided.
    since: Time,
    until: Time,
}

impl Log {
    /// Pauses the timers if a sent or received message is large.
    pub(super) fn see_message(&mut self, now: Time, bytes: usize) {
        let Some(voting) = self.role.voting_mut().filter(|_| bytes > LARGE_BYTES) else { return };
        voting.still.take_if(|still| still.until + BETWEEN <= now);
        let still = voting.still.get_or_insert(Still { since: now, until: now });
        let until = now + TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        still.until = still.until.max(until.min(still.since + STILL_MAX));
    }

    /// The log has decided something.
    pub(super) fn see_decision(&mut self, now: Time) {
        if let Some(still) = self.role.voting_mut().and_then(|it| it.still.as_mut()) {
            still.since = now;
        }
    }

    /// When the next consensus timer is due.
    pub(super) fn consensus_deadline(&self) -> Option<Time> {
        Some(self.after_large(self.group()?.deadline()?))
    }

    /// A deadline, postponed while a large message is on its way.
    pub(super) fn after_large(&self, deadline: Time) -> Time {
        self.role
            .voting()
            .and_then(|it| it.still)
            .map_or(deadline, |still| deadline.max(still.until))
    }
}
