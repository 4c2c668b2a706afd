//! A cluster of in-memory nodes in this process, over QUIC on loopback.
//!
//! Stopping a peer only takes its links offline. It keeps its identity and data, as a node with a data directory would,
//! and the others see a crash. A real restart would not do: an in-memory node returns as a new member, so stopping a
//! majority would lose the quorum for good.

use std::sync::Arc;
use std::time::Duration;

use event_listener::{Event as Signal, EventListener};

use super::{Cluster, ClusterInner};
use crate::net::{Emulation, NodeIdentity, Secret};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::protocol::gossip::overlay::Overlay;
use crate::protocol::model::config::{INTERVAL_DEFAULT, Strategy, VOTERS_DEFAULT};
use crate::protocol::model::id::NodeId;
use crate::protocol::profile::Profile;
use crate::protocol::profile::topology::Topology;
use crate::protocol::state::clock::Clock;
use crate::server::config::NodeConfig;
use crate::server::config::error::StartError;
use crate::server::node::Node;
use crate::server::rpc::member::PeerError;

/// Options for [`Cluster::start_local`]. Begin with the default and set fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LocalOptions {
    /// The cluster's name.
    pub cluster: String,
    /// One name for each node.
    pub names: Vec<String>,
    /// The network to emulate; `None`: plain loopback.
    pub profile: Option<Profile>,
    /// The initial mode.
    pub consistency: Mode,
    /// How writes are stamped in eventual mode.
    pub clock: Clock,
    /// The direction of anti-entropy rounds.
    pub strategy: Strategy,
    /// Whether clients' writes in eventual mode are pushed at once. Otherwise only rounds carry them.
    pub eager: bool,
    /// The time between rounds.
    pub interval: Duration,
    /// Partitions the keys; `None`: every node holds everything. The shards open about a second after
    /// the start, and only if there are at least as many `names` as replicas.
    pub layout: Option<Layout>,
    /// The gossip topology; `None`: the profile's.
    pub(crate) topology: Option<Topology>,
}

impl Default for LocalOptions {
    fn default() -> Self {
        Self {
            cluster: "dev".to_owned(),
            names: ["dev1", "dev2", "dev3"].map(str::to_owned).into(),
            profile: None,
            consistency: Mode::default(),
            clock: Clock::default(),
            strategy: Strategy::default(),
            eager: true,
            interval: INTERVAL_DEFAULT,
            layout: None,
            topology: None,
        }
    }
}

impl Cluster {
    /// Starts in-memory nodes that share a temporary secret and allow faults. They link within
    /// milliseconds after this returns.
    ///
    /// # Errors
    /// When a node cannot start, for example because of an invalid name.
    pub async fn start_local(options: LocalOptions) -> Result<Self, StartError> {
        let secret = Secret::ephemeral()?;
        let mut nodes: Vec<Node> = Vec::new();
        let identities = options.names.iter().map(|_| NodeIdentity::fresh());
        let identities: Vec<_> = identities.collect::<Result<_, _>>()?;
        // The graph of who gossips with whom, unless that is a full mesh.
        let graph = options.profile.as_ref().and_then(|profile| {
            options.topology.unwrap_or(Topology::of(profile)).graph(identities.len(), profile)
        });
        let ids = identities.iter().map(NodeIdentity::node_id).collect();
        let overlay = Overlay { graph: graph.map(Arc::new), ids, ..Overlay::default() };
        for (name, identity) in options.names.iter().zip(identities) {
            let mut config =
                node_config(&options, NodeConfig::new(name, identity), &secret, &nodes);
            (config.clock, config.layout) = (options.clock, options.layout);
            (config.allow_faults, config.overlay) = (true, overlay.clone());
            let node = Box::pin(Node::start(config)).await?;
            // The profile refers to nodes by number. Tell the earlier nodes' emulations the number of the new address.
            for emulation in nodes.iter().filter_map(|it| it.config().emulation.as_ref()) {
                emulation.place(node.address(), nodes.len());
            }
            nodes.push(node);
        }
        Ok(Self(Arc::new(ClusterInner {
            nodes,
            is_local: true,
            stopped_or_started: Signal::new(),
        })))
    }

    /// Stops a local peer without notice to the others. It keeps its data.
    ///
    /// # Errors
    /// When the cluster is not local or has no such member.
    pub fn stop(&self, peer: NodeId) -> Result<(), PeerError> {
        self.set_stopped(peer, true)
    }

    /// Starts a stopped peer again.
    ///
    /// # Errors
    /// As [`Cluster::stop`].
    pub fn start(&self, peer: NodeId) -> Result<(), PeerError> {
        self.set_stopped(peer, false)
    }

    /// Completes when a peer is next stopped or started.
    pub(crate) fn next_stop_or_start(&self) -> EventListener {
        self.0.stopped_or_started.listen()
    }

    fn set_stopped(&self, peer: NodeId, stopped: bool) -> Result<(), PeerError> {
        if !self.is_local() {
            return Err(PeerError::Invalid(
                "only peers of `quorumor dev` can be stopped and started from here: use the \
                 peer's own terminal or service manager"
                    .to_owned(),
            ));
        }
        let node = self.local_node(peer)?;
        if node.net().is_offline() != stopped {
            log::info!("{} is {}", node.name(), if stopped { "stopped" } else { "running again" });
        }
        node.net().set_offline(stopped);
        self.0.stopped_or_started.notify(usize::MAX);
        Ok(())
    }
}

/// Completes the configuration of the next node, which dials the `earlier` ones.
fn node_config(
    options: &LocalOptions,
    mut config: NodeConfig,
    secret: &Secret,
    earlier: &[Node],
) -> NodeConfig {
    config.cluster.clone_from(&options.cluster);
    config.secret = Some(secret.clone());
    config.consistency = options.consistency;
    config.voters = options.names.len().min(VOTERS_DEFAULT);
    config.strategy = options.strategy;
    config.eager = options.eager;
    config.interval = options.interval;
    config.peers = earlier.iter().map(Node::address).collect();
    config.emulation = options.profile.clone().map(|profile| {
        let first = earlier.first().and_then(|node| node.config().emulation.as_ref());
        let emulation =
            Emulation::new(profile, earlier.len(), fastrand::u64(..)).sharing_medium_with(first);
        config.peers.iter().enumerate().for_each(|(number, peer)| emulation.place(*peer, number));
        emulation
    });
    config
}
