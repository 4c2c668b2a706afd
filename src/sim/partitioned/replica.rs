//! One shard at one simulated node, configured and driven as `server::replica` does it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::script::Setup;
use crate::protocol::boundary::{Input, Output};
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::cluster::message::Outgoing;
use crate::protocol::cluster::replica::{ReplicaAgent, Step, configure};
use crate::protocol::config::{Config, HESITATION};
use crate::protocol::id::{NodeId, Origin, ShardId};
use crate::protocol::lifecycle::startup::Launch;
use crate::protocol::recovery::Recovery;
use crate::protocol::roster::Site;
use crate::protocol::shard::Shard;
use crate::protocol::time::Time;
use crate::sim::world::{number_of, wall_at};

pub(super) struct Replica {
    pub(super) shard: Shard,
    pub(super) output: Output,
    /// `None` in the control shard.
    agent: Option<ReplicaAgent>,
    pub(super) wake_at: Option<Time>,
    /// The journal's position after its last record.
    pub(super) position: usize,
}

/// What a replica learns from its node when it starts.
pub(super) struct Host<'a> {
    pub(super) id: NodeId,
    pub(super) setup: &'a Setup,
    pub(super) hash_seed: u64,
    pub(super) links: &'a BTreeMap<NodeId, Duration>,
    pub(super) rng: &'a mut fastrand::Rng,
}

impl Replica {
    /// Starts a replica from its records. The first output is left to be carried out.
    pub(super) fn start(now: Time, host: Host<'_>, id: ShardId, recovery: Recovery) -> Self {
        let (layout, settings, number) =
            (host.setup.layout, host.setup.settings, number_of(host.id));
        let has_peers = host.setup.founders > 1 || number > 0;
        let mut config = Config {
            name: format!("n{}", number + 1),
            eager: settings.eager,
            interval: settings.interval,
            delta_bytes_max: settings.delta_bytes_max,
            durability: settings.durability,
            alone_after: (!has_peers).then_some(Duration::ZERO),
            hesitates: has_peers.then_some(HESITATION),
            hash_seed: host.hash_seed,
            ..Config::new(host.id, Origin::of(host.id, 1), host.rng.u64(..))
        };
        configure(&mut config, layout, id);
        let (mut shard, append) = recovery.into_shard(config, host.rng.u32(..));
        let mut output = Output { append, ..Output::default() };
        let address = (std::net::Ipv4Addr::from_bits(0x0a00_0001 + number as u32), 7400).into();
        let launch = Launch {
            site: Site { address, directory: Some(number as u64) },
            flag: None,
            initial_voters: (id == CONTROL).then_some(layout.replicas()),
            is_placed: id != CONTROL,
            entropy: std::array::from_fn(|_| host.rng.u8(..)),
        };
        shard.launch(now, launch, &mut output);
        shard.handle(now, Input::Wake(wall_at(now)), &mut output);
        let agent = (id != CONTROL)
            .then(|| ReplicaAgent::new(layout, host.links.clone(), host.rng.u64(..)));
        Self { shard, output, agent, wake_at: None, position: 0 }
    }

    /// Runs `run` on the agent, if there is one.
    pub(super) fn with_agent<T>(
        &mut self,
        now: Time,
        run: impl FnOnce(&mut ReplicaAgent, &mut Step<'_>) -> T,
    ) -> Option<T> {
        let Self { shard, output, agent, .. } = self;
        let mut step = Step { shard, output, now, wall: wall_at(now), unwritable: None };
        agent.as_mut().map(|agent| run(agent, &mut step))
    }

    /// Takes the completed output, and the agent's messages.
    pub(super) fn finish(&mut self, now: Time) -> (Output, Vec<Outgoing>) {
        let routed = self.with_agent(now, ReplicaAgent::finish).unwrap_or_else(|| {
            self.shard.finish(now, &mut self.output);
            Vec::new()
        });
        self.shard.take_notices();
        self.wake_at = self.output.wake.into_iter().chain(self.shard.speaks_at()).min();
        (std::mem::take(&mut self.output), routed)
    }
}
