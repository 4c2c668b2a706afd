//! When a node last saw or heard of work that a request may be waiting for.
//!
//! A deadline is extended only by such work. Each waiter picks the kinds that it depends on; see `view`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;

/// How long a request may still take after the work that it waited for: its usual timeout.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// The most ranges that are remembered. A peer repeats its report every second.
const RANGES_MAX: usize = 16_384;

/// Numbers of forwarded requests or routed batches, as inclusive ranges. Each sender counts from a random number.
#[derive(Clone, PartialEq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct RequestIds(Vec<(u64, u64)>);

#[derive(Debug, Default)]
pub(super) struct Activity {
    /// When any bytes of a shard last moved, here or at a peer.
    pub(super) moved: BTreeMap<ShardId, Time>,
    /// When this node last received bytes of a shard's slots or deltas.
    pub(super) fetched: BTreeMap<ShardId, Time>,
    /// When a long command last held up a peer, or this node (`None`).
    pub(super) busy: BTreeMap<Option<NodeId>, Time>,
    /// This node's requests that were on their way, waiting at a peer or being answered. Oldest first.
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

    pub(super) fn add(&mut self, other: &Self) {
        self.0.extend(&other.0);
    }
}

impl Activity {
    pub(super) fn note_pending(&mut self, now: Time, ids: &RequestIds) {
        self.pending.extend(ids.0.iter().map(|range| (now, *range)));
        self.pending.drain(..self.pending.len().saturating_sub(RANGES_MAX));
        while self.pending.pop_front_if(|(at, _)| now.since(*at) >= GRACE).is_some() {}
    }

    pub(super) fn pending_at(&self, id: u64) -> Option<Time> {
        let found = self.pending.iter().rfind(|(_, (first, last))| (*first..=*last).contains(&id));
        found.map(|(at, _)| *at)
    }

    /// Whether anything may be extending the deadlines of a shard's requests here.
    pub(super) fn is_recent(&self, shard: ShardId, now: Time) -> bool {
        self.moved.get(&shard).into_iter().chain(self.busy.values()).any(|at| now < *at + GRACE)
    }
}
