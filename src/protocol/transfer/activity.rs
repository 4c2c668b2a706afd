//! Records when each kind of slow work was last seen in progress, so that requests that wait for it do not time out.
//!
//! A large transfer or a long command can outlast a request's usual timeout. A request's deadline is therefore extended
//! while such work goes on, either on this node or, by its report, on a peer. Other traffic extends no deadline, or it
//! would hide a lost request. The methods in `view` select the kinds of work that a given request depends on.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;

/// How long a request may still take after the work that it waited for has ended. This equals the usual request
/// timeout.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// The maximum length of `Activity::pending`. Dropping the oldest ranges is harmless, because a peer reports again
/// every second which requests still wait there.
const RANGES_MAX: usize = 16_384;

/// The IDs of forwarded requests or routed batches, as inclusive ranges. Each sender numbers its requests consecutively
/// from a random start, so a few ranges describe many IDs.
#[derive(Clone, PartialEq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct RequestIds(Vec<(u64, u64)>);

/// The times at which each kind of slow work was last seen.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// When any transfer of each shard last made progress, on this node or on a peer.
    pub(super) progressed_at: BTreeMap<ShardId, Time>,
    /// When this node last received bytes of each shard's log slots or deltas.
    pub(super) fetched_at: BTreeMap<ShardId, Time>,
    /// When a long command last blocked each peer, or this node (`None`).
    pub(super) blocked_at: BTreeMap<Option<NodeId>, Time>,
    /// The ID ranges of this node's requests that were in transit, waiting at a peer or being answered, each with the
    /// time of that observation. Oldest first.
    pending: VecDeque<(Time, (u64, u64))>,
}

impl Extend<u64> for RequestIds {
    fn extend<I: IntoIterator<Item = u64>>(&mut self, ids: I) {
        for id in ids {
            match self.0.last_mut() {
                Some((_, last)) if id == *last || id.checked_sub(1) == Some(*last) => *last = id,
                _ => self.0.push((id, id)),
            }
        }
    }
}

impl FromIterator<u64> for RequestIds {
    fn from_iter<I: IntoIterator<Item = u64>>(ids: I) -> Self {
        let mut all = Self::default();
        all.extend(ids);
        all
    }
}

impl RequestIds {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn append(&mut self, other: &Self) {
        self.0.extend(&other.0);
    }
}

impl Activity {
    /// Records that these requests are pending at `now`, and drops the observations that are too old or too many.
    pub(super) fn record_pending(&mut self, now: Time, ids: &RequestIds) {
        self.pending.extend(ids.0.iter().map(|range| (now, *range)));
        self.pending.drain(..self.pending.len().saturating_sub(RANGES_MAX));
        while self.pending.pop_front_if(|(at, _)| now.since(*at) >= GRACE).is_some() {}
    }

    /// Returns when request `id` was last recorded as pending.
    pub(super) fn pending_at(&self, id: u64) -> Option<Time> {
        let found = self.pending.iter().rfind(|(_, (first, last))| (*first..=*last).contains(&id));
        found.map(|(at, _)| *at)
    }

    /// Whether any activity is recent enough to extend the deadlines of the shard's requests on this node.
    pub(super) fn is_recent(&self, shard: ShardId, now: Time) -> bool {
        self.progressed_at
            .get(&shard)
            .into_iter()
            .chain(self.blocked_at.values())
            .any(|at| now < *at + GRACE)
    }
}
