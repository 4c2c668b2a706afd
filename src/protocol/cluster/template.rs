//! How a node starts its data replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use super::layout::Layout;
use super::replica::ReplicaAgent;
use crate::protocol::lifecycle::startup::Launch;
use crate::protocol::model::config::Config;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::shard::recovery::Recovery;
use crate::protocol::state::clock::Clock;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::level::Levels;

/// What all data replicas of a node have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Template {
    layout: Layout,
    launch: Launch,
    clock: Clock,
    levels: Levels,
}

impl Template {
    /// `launch` is that of the control shard.
    pub(crate) fn new(layout: Layout, launch: Launch, clock: Clock, levels: Levels) -> Self {
        let launch = Launch { is_placed: true, initial_voters: None, started: None, ..launch };
        Self { layout, launch, clock, levels }
    }

    /// Prepares a new or recovered shard for its first input. `entropy` is random.
    pub(crate) fn launch(
        &self,
        now: Time,
        shard: &mut Shard,
        entropy: [u8; 32],
        output: &mut Output,
    ) {
        shard.use_clock(self.clock);
        shard.support_levels(self.levels);
        shard.launch(now, Launch { entropy, ..self.launch }, output);
    }

    /// The agent of a replica at a node with these `links`. `seed` is random.
    pub(crate) fn agent(&self, links: &BTreeMap<NodeId, Duration>, seed: u64) -> ReplicaAgent {
        ReplicaAgent::new(self.layout, links.clone(), seed)
    }
}

/// An empty shard, with the records that begin it if the node has a journal. `random` chooses its incarnation.
pub(crate) fn empty_shard(config: Config, has_journal: bool, random: u32) -> (Shard, Output) {
    if !has_journal {
        return (Shard::new(config), Output::default());
    }
    let (shard, append) = Recovery::new(config.hash_seed).into_shard(config, random);
    (shard, Output { append, ..Output::default() })
}
