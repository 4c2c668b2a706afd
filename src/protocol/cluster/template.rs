//! Creates and starts a node's data replicas in a partitioned cluster.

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

/// The settings that all data replicas of a node share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Template {
    layout: Layout,
    launch: Launch,
    clock: Clock,
    levels: Levels,
}

impl Template {
    /// Creates the template. `launch` has the control shard's start-up settings, which the data replicas use too, with
    /// these exceptions. The placement table decides who their members are (`is_data_shard`), they take no referral and
    /// no initial number of voters, and their start time does not count when voters are chosen.
    pub(crate) fn new(layout: Layout, launch: Launch, clock: Clock, levels: Levels) -> Self {
        let launch = Launch {
            is_data_shard: true,
            referral: None,
            initial_voter_count: None,
            started_at: None,
            ..launch
        };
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

    /// Creates the agent of a replica, at a node with these `links`. `seed` must be random.
    pub(crate) fn agent(&self, links: &BTreeMap<NodeId, Duration>, seed: u64) -> ReplicaAgent {
        ReplicaAgent::new(self.layout, links.clone(), seed)
    }
}

/// Creates an empty shard. If the node has a journal, also returns the initial records, and derives the shard's
/// incarnation from `incarnation_seed`, which must be random.
pub(crate) fn empty_shard(
    config: Config,
    has_journal: bool,
    incarnation_seed: u32,
) -> (Shard, Output) {
    if !has_journal {
        return (Shard::new(config), Output::default());
    }
    let (shard, append) = Recovery::new(config.hash_seed).into_shard(config, incarnation_seed);
    (shard, Output { append, ..Output::default() })
}
