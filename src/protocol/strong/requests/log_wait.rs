//! The deadline of a request that waits for the log: an entry that this voter has proposed, or a query for reads.
//!
//! A slot with a large value can take longer than the usual timeout to transfer, and the requests behind it would time
//! out although nothing is wrong. So a request's deadline is extended while the log is delayed by a transfer that makes
//! progress, or by a long command at a voter. Two limits keep a lost request from waiting on and on:
//! - Only the slots that may come before the request count. Their range is fixed when the usual timeout passes.
//!   Otherwise a steady stream of later large values would keep extending the deadline.
//! - If this voter is behind another voter, does not follow the log or has no quorum, transfers between other nodes do
//!   not help it. Then only the bytes that it fetches itself count.

use super::proposing::LARGE_ENTRIES_MAX;
use super::{REQUEST_TIMEOUT, ROUND_TRIPS_MAX, RequestContext};
use crate::protocol::model::time::Time;

/// The deadline state of one entry or read query.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogWait {
    pub(super) began_at: Time,
    /// One past the last slot that the request may have to wait for. Once the log has applied that many slots, delays
    /// of the log no longer extend the deadline. It is 0 until the first check.
    end_slot: u64,
    /// When work that the request waits for last made progress.
    progress_at: Option<Time>,
}

/// The work that currently delays this voter's log.
pub(super) struct LogDelay {
    /// One past the last slot that a request made now may have to wait for.
    end_slot: u64,
    /// When a transfer or a long command last delayed the next slot.
    delayed_at: Option<Time>,
}

impl LogDelay {
    pub(super) fn current(cx: &RequestContext<'_>) -> Self {
        let (transfers, ledger) = (cx.state.transfers(), &cx.hard_state.ledger);
        let reports = ledger.voter_set.keys().filter_map(|voter| cx.log.progress_of(*voter));
        let most_applied = reports.map(|(_, slots)| slots).max().unwrap_or(0);
        let is_stalled_everywhere = most_applied <= ledger.slot
            && cx.log.follows(cx.hard_state)
            && cx.log.has_quorum(cx.state, cx.peers, cx.hard_state);
        // If no voter is ahead of this one, the next slot may be waiting for any transfer of the shard, even one
        // between other nodes. Otherwise only what this node is fetching counts.
        let bytes_moved_at =
            if is_stalled_everywhere { transfers.progressed_at() } else { transfers.fetched_at() };
        let long_command_at =
            ledger.voter_set.values().filter_map(|node| transfers.peer_blocked_at(*node)).max();
        let started_slots =
            most_applied.max(cx.log.group().map_or(ledger.slot, |group| group.recorded_end()));
        // Each voter may also have proposed large entries that have no slot yet, and that may get one before the
        // request.
        let queued_slots = LARGE_ENTRIES_MAX * ledger.voter_set.len();
        Self {
            end_slot: started_slots.saturating_add(queued_slots as u64),
            delayed_at: bytes_moved_at.max(long_command_at),
        }
    }
}

impl LogWait {
    pub(super) fn new(now: Time) -> Self {
        Self { began_at: now, end_slot: 0, progress_at: None }
    }

    /// Extends the deadline, because the request's own bytes are being transferred.
    pub(super) fn record_progress(&mut self, now: Time) {
        self.progress_at = Some(now);
    }

    /// Updates the deadline's extension, and returns whether the request has timed out. Call it at every poll.
    pub(super) fn has_timed_out(&mut self, cx: &RequestContext<'_>, delay: &LogDelay) -> bool {
        let usual_deadline = self.began_at + REQUEST_TIMEOUT;
        if cx.now < usual_deadline || self.end_slot == 0 {
            self.end_slot = delay.end_slot;
        }
        if cx.hard_state.ledger.slot < self.end_slot {
            self.progress_at = self.progress_at.max(delay.delayed_at);
        }
        self.has_passed(cx, usual_deadline)
    }

    /// Whether a deadline has passed, with its extensions as of the last [`Self::has_timed_out`].
    pub(super) fn has_passed(&self, cx: &RequestContext<'_>, deadline: Time) -> bool {
        // Slow links get extra time, which grows with the round trip.
        let deadline = deadline + cx.peers.request_slack.times(ROUND_TRIPS_MAX, cx.now);
        cx.state.transfers().is_overdue(deadline, self.progress_at, cx.now)
    }
}
