//! A node's one journal, shared by all its replicas.

use std::collections::BTreeMap;

use crate::protocol::config::Config;
use crate::protocol::id::{NodeId, Origin, ShardId};
use crate::protocol::record::Append;
use crate::protocol::recovery::Recovery;
use crate::protocol::shard::Shard;
use crate::protocol::time::Time;

/// A list of frames, of which a prefix is durable. A position is a number of frames.
#[derive(Debug, Default)]
pub(super) struct Journal {
    /// `None` deletes the shard's replica.
    frames: Vec<(ShardId, Option<Vec<u8>>)>,
    durable: usize,
    /// When each running sync ends, and the position that it covers.
    syncs: Vec<(Time, usize)>,
}

impl Journal {
    pub(super) fn end(&self) -> usize {
        self.frames.len()
    }

    pub(super) fn durable(&self) -> usize {
        self.durable
    }

    pub(super) fn append(&mut self, shard: ShardId, append: &Append) {
        self.frames.extend(append.pieces().map(|piece| (shard, Some(piece.to_vec()))));
    }

    pub(super) fn delete(&mut self, shard: ShardId) {
        self.frames.push((shard, None));
    }

    /// Starts a sync of everything so far, which ends at `at`.
    pub(super) fn sync(&mut self, at: Time) {
        if self.durable < self.end() {
            self.syncs.push((at, self.end()));
        }
    }

    /// When the next sync ends.
    pub(super) fn synced_at(&self) -> Option<Time> {
        self.syncs.iter().map(|(at, _)| *at).min()
    }

    /// Ends the syncs that are due.
    pub(super) fn advance(&mut self, now: Time) {
        for (_, position) in self.syncs.extract_if(.., |(at, _)| *at <= now) {
            self.durable = self.durable.max(position);
        }
    }

    /// Keeps what is durable and a random part of what follows.
    pub(super) fn crash(&mut self, rng: &mut fastrand::Rng) {
        self.durable = rng.usize(self.durable..=self.end());
        self.frames.truncate(self.durable);
        self.syncs.clear();
    }

    /// Replays the durable frames of the shards that are `wanted`.
    pub(super) fn recover(
        &self,
        hash_seed: u64,
        wanted: impl Fn(ShardId) -> bool,
    ) -> BTreeMap<ShardId, Recovery> {
        let mut recoveries = BTreeMap::new();
        for (shard, frame) in self.frames[..self.durable].iter().filter(|(it, _)| wanted(*it)) {
            let Some(records) = frame else {
                recoveries.remove(shard);
                continue;
            };
            let recovery = recoveries.entry(*shard).or_insert_with(|| Recovery::new(hash_seed));
            recovery.apply(records).expect("what was recorded can be read");
        }
        recoveries
    }

    /// The replica of `shard` that `node` would have after a power failure now.
    pub(super) fn durable_copy(&self, node: NodeId, shard: ShardId) -> Option<Shard> {
        let recovery = self.recover(0, |it| it == shard).remove(&shard)?;
        Some(recovery.into_shard(Config::new(node, Origin::of(node, 1), 0), 0).0)
    }
}
