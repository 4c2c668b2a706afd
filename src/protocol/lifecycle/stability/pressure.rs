//! Frees deleted and expired keys sooner when memory or disk space runs short.
//!
//! Tombstones and expired keys (*garbage*) can be freed only once every active member has confirmed them (see
//! `stability` and `expiry`). While a member is down they pile up, and could fill the memory or the disk before
//! `retire_after` has passed. So near either limit, a node that is linked to a majority retires the absent member much sooner. The
//! garbage is then freed, unless it is small enough to be kept as that member's backlog.
//!
//! A node that evicts keys at its limit creates a tombstone for every write. Normally it learns what its peers have
//! from the reports in gossip rounds. Near the limit it asks them directly, and collects more often.

use std::time::Duration;

use super::Collection;
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::model::id::NodeId;
use crate::protocol::state::Replicated;
use crate::protocol::wire::event::Notice;

/// The percentage of the memory or disk limit from which absent members are retired early. The rest takes new writes
/// until the garbage is freed.
const RETIRE_PERCENT: usize = 75;

/// How long a member may be absent under pressure if there is much garbage: long enough to dial it again.
const ABSENCE_MAX_WITH_MUCH_GARBAGE: Duration = Duration::from_secs(2);

/// How long a member may be absent if memory is full but there is little garbage: long enough for a restart.
const ABSENCE_MAX_WITH_LITTLE_GARBAGE: Duration = Duration::from_secs(60);

/// There is much garbage if at least one in this many cells is garbage. With less, a retirement frees so little that it
/// is worth its cost only once memory is full.
const GARBAGE_RATIO: usize = 16;

/// From this percentage of the memory limit, an evicting node requests all peers' reports and collects tombstones every
/// `URGENT_INTERVAL`.
const URGENT_PERCENT: usize = 95;
const URGENT_INTERVAL: Duration = Duration::from_millis(20);

impl Collection {
    /// Whether the node evicts keys and is close to its memory limit, so that their tombstones must be collected
    /// quickly.
    pub(crate) fn is_urgent(state: &Replicated) -> bool {
        state.can_evict() && state.uses_percent_of_limit(URGENT_PERCENT)
    }

    /// Returns the time between two collection steps.
    pub(super) fn interval(state: &Replicated) -> Duration {
        if Self::is_urgent(state) {
            URGENT_INTERVAL.min(state.config().interval)
        } else {
            state.config().interval
        }
    }

    /// Whether to retire a member that has been absent for `absence`, because the garbage kept for it is about to fill
    /// the memory or the disk. If so, emits a warning. Returns true only once for a member, until it has linked again.
    pub(crate) fn should_retire_for_memory(
        &mut self,
        state: &mut Replicated,
        roster: &Roster,
        node: NodeId,
        absence: Duration,
    ) -> bool {
        if self.absence_max(state).is_none_or(|limit| absence < limit)
            || !self.retired_for_memory.insert(node)
        {
            return false;
        }
        let what =
            if state.uses_percent_of_limit(RETIRE_PERCENT) { "--max-memory" } else { "the disk" };
        state.notify(Notice::Warning(format!(
            "retiring {}, which is down: deleted and expired keys kept for it are filling \
             {what}. It does not vote until it has returned, and keeps the writes that only \
             it has",
            roster.describe_member(node)
        )));
        true
    }

    /// Returns how long a member may be absent at the current use of space, or `None` if that is no reason to retire it.
    fn absence_max(&self, state: &Replicated) -> Option<Duration> {
        if !state.is_pressed(RETIRE_PERCENT) {
            return None;
        }
        // `keys_live` includes expired keys that are not purged yet, and `keys_shown` does not.
        let expired = state.store().keys_live() - state.store().keys_shown(state.wall());
        // Count the cells of garbage. An expired key has at least two: its value and its expiry time.
        let garbage = state.store().tombstones() + 2 * expired;
        if garbage * GARBAGE_RATIO >= state.store().cells() {
            Some(ABSENCE_MAX_WITH_MUCH_GARBAGE)
        } else {
            state.is_out_of_space().then_some(ABSENCE_MAX_WITH_LITTLE_GARBAGE)
        }
    }
}
