//! Large messages of the log: its timers stand still while one is on its way.
//!
//! What is not answered the log says again after a while, and what the primary does not get decided other voters
//! propose as well. Both times are the same for all messages. One of several megabytes takes longer on a link or a
//! processor under load; it would be sent again and again, by all voters, and nothing would be decided any more.

use std::time::Duration;

use super::Log;
use crate::protocol::model::time::Time;

/// From how many bytes on a message is large: smaller ones take a fraction of the shortest time that the log waits.
const LARGE_BYTES: usize = 256 << 10;

/// How long a byte may take, with its way to the disk: several times as long as on a slow LAN that nobody else uses.
const TIME_PER_BYTE: Duration = Duration::from_nanos(400);

/// How long the timers stand still at the most while nothing is decided: the primary may have died. A client waits
/// longer than that.
const STILL_MAX: Duration = Duration::from_secs(3);

/// How long the timers run before they stand still once more, if nothing was decided.
const BETWEEN: Duration = Duration::from_millis(500);

/// Until when the log's timers stand still.
#[derive(Clone, Copy, Debug)]
pub(super) struct Still {
    /// Since when nothing has been decided.
    since: Time,
    until: Time,
}

impl Log {
    /// A message of the log is sent or has come.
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

    /// When the clock matters next to the log.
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
