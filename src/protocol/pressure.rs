//! Memory pressure: when deleted and expired keys must go sooner than usual.
//!
//! Purging them needs every active member (`stability`, `expiry`). Near the memory limit a majority
//! retires an absent member after seconds instead of `retire_after`. The member resyncs when it
//! returns and writes again what only it had (`rebuild`).

use std::collections::BTreeSet;
use std::time::Duration;

use super::boundary::Output;
use super::id::NodeId;
use super::notice::Notice;
use super::shard::Shard;
use super::time::Time;

/// From this share of the memory limit on, expired keys are purged with a short clock tolerance.
pub(super) const HURRY_PERCENT: usize = 50;

/// From this share on, absent members are retired. The rest takes writes until the purge is done.
const RETIRE_PERCENT: usize = 75;

/// How long a member may be unlinked under pressure: long enough to dial it again.
const ABSENCE_MAX: Duration = Duration::from_secs(2);

/// The same when a purge would free little: long enough for a restart.
const RESTART_TIME: Duration = Duration::from_secs(60);

/// Below the limit, a resync is worth its cost only if at least one cell in so many can be purged.
const GARBAGE_RATIO: usize = 16;

/// Members that this node has retired for memory and not been linked with since.
///
/// One that is active again is reachable from others. Retiring it every few seconds would keep it
/// resyncing, so that is left to the operator.
#[derive(Debug, Default)]
pub(super) struct Evicted(BTreeSet<NodeId>);

impl Evicted {
    pub(super) fn linked(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

impl Shard {
    /// Whether at least this percentage of the memory limit is in use.
    pub(super) fn uses_memory(&self, percent: usize) -> bool {
        self.config
            .memory_bytes_max
            .is_some_and(|limit| self.memory_bytes() >= limit / 100 * percent)
    }

    /// Retires a member that has been absent `since` then, if its absence is about to stop writes.
    pub(super) fn retire_for_memory(
        &mut self,
        now: Time,
        node: NodeId,
        since: Time,
        output: &mut Output,
    ) {
        if self.absence_max().is_none_or(|most| now.since(since) < most)
            || !self.collection.evicted.0.insert(node)
        {
            return;
        }
        self.notify(Notice::Warning(format!(
            "retiring {}, which is down: deleted and expired keys kept for it are filling \
             --max-memory. It does not vote until it has returned and resynced, and keeps the writes \
             that only it has",
            self.describe_member(node)
        )));
        self.retire(now, node, output);
    }

    /// Explains an out-of-memory error that an absent member causes, with the command that ends it.
    pub(crate) fn memory_advice(&self) -> Option<String> {
        if self.store.tombstones() == 0 && !self.has_ended_keys() {
            return None;
        }
        let members = self.roster.actives().map(|(node, _)| node);
        let mut absent =
            members.filter(|node| *node != self.config.node && self.peers.live(*node).is_none());
        let node = absent.next()?;
        let others = match absent.count() {
            0 => String::new(),
            count => format!(" The same goes for {count} more: see `quorumor members`."),
        };
        Some(format!(
            "Deleted and expired keys are kept for {}, which is down: start it, or run \
             `quorumor retire {:.12}`.{others}",
            self.describe_member(node),
            node.to_string()
        ))
    }

    /// How long a member may be absent at the current pressure; `None` without pressure.
    fn absence_max(&self) -> Option<Duration> {
        if !self.uses_memory(RETIRE_PERCENT) {
            return None;
        }
        let expired = self.store.keys_live() - self.store.keys_shown(self.wall());
        // An expired key has at least a value and a deadline.
        let garbage = self.store.tombstones() + 2 * expired;
        match garbage * GARBAGE_RATIO >= self.store.cells() {
            true => Some(ABSENCE_MAX),
            false => self.is_full().then_some(RESTART_TIME),
        }
    }

    fn describe_member(&self, node: NodeId) -> String {
        let name = self.roster.members.get(&node).map_or("", |(_, member)| &member.name);
        format!("member {name:?}")
    }
}
