//! Frees deleted and expired keys sooner under memory pressure.
//!
//! Purging such keys needs every active member (`stability`, `expiry`). So near the memory limit, a majority retires an
//! absent member after seconds instead of `retire_after`. The keys are then purged, unless they fit into the `backlog`
//! for that member.
//!
//! A node that evicts at its limit creates a tombstone for every write. It therefore collects tombstones without
//! waiting for gossip rounds.

use std::time::Duration;

use super::Collection;
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::model::id::NodeId;
use crate::protocol::state::Replicated;
use crate::protocol::wire::notice::Notice;

/// The percentage of the memory limit from which absent members are retired. The remaining memory absorbs writes until
/// the purge is done.
const RETIRE_PERCENT: usize = 75;

/// How long a member may be unlinked under pressure, if a purge would free much: long enough to dial it again.
const ABSENCE_MAX: Duration = Duration::from_secs(2);

/// How long a member may be unlinked when memory is full but a purge would free little: long enough for a restart.
const RESTART_TIME: Duration = Duration::from_secs(60);

/// Below the limit, a retirement is worth its cost only if at least one in this many cells can be purged.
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

    /// Whether to retire a member that has been absent for `absence`, because the data kept for it is about to stop
    /// writes. If so, records that and emits a warning.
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
        state.notify(Notice::Warning(format!(
            "retiring {}, which is down: deleted and expired keys kept for it are filling \
             --max-memory. It does not vote until it has returned, and keeps the writes that only \
             it has",
            roster.describe_member(node)
        )));
        true
    }

    /// Returns how long a member may be absent at the current memory pressure, or `None` without pressure.
    fn absence_max(&self, state: &Replicated) -> Option<Duration> {
        if !state.uses_percent_of_limit(RETIRE_PERCENT) {
            return None;
        }
        // `keys_live` includes expired keys that are not purged yet, and `keys_shown` does not.
        let expired = state.store().keys_live() - state.store().keys_shown(state.wall());
        // Count the cells that a purge would free. An expired key has at least two: its value and its expiry time.
        let garbage = state.store().tombstones() + 2 * expired;
        if garbage * GARBAGE_RATIO >= state.store().cells() {
            Some(ABSENCE_MAX)
        } else {
            state.is_full().then_some(RESTART_TIME)
        }
    }
}
