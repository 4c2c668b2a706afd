//! A node's configuration. `setup` derives the configuration of its shards and links from it.

pub(crate) mod error;
pub(crate) mod guard_record;
pub(crate) mod referral;
pub(crate) mod setup;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::guard_record::GuardRecord;
use crate::net::{Emulation, GuardPolicy, NodeIdentity, Secret};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::protocol::gossip::overlay::Overlay;
use crate::protocol::lifecycle::startup::Referral;
use crate::protocol::model::cell::VALUE_BYTES_MAX;
use crate::protocol::model::config::{
    Durability, FANOUT_DEFAULT, INTERVAL_DEFAULT, Strategy, VOTERS_DEFAULT,
};
use crate::protocol::model::time::Time;
use crate::protocol::state::clock::Clock;
use crate::protocol::wire::event::Event;

/// The default cluster name.
pub(crate) const CLUSTER_DEFAULT: &str = "quorumor";

/// The smallest memory limit that a user may set. A smaller number is most likely meant as megabytes or gigabytes.
const MEMORY_LIMIT_BYTES_MIN: usize = 1_000_000;

/// A callback that receives each event of a node's data shards, with the time on the node's clock.
///
/// It runs while the shard is locked, so it must return quickly.
pub type Observer = Arc<dyn Fn(Time, &Event) + Send + Sync>;

/// The configuration of a [`super::Node`].
#[derive(Clone)]
pub struct NodeConfig {
    /// The node's display name, which need not be unique.
    pub name: String,
    /// The cluster's name. Peers with a different cluster name are refused.
    pub cluster: String,
    /// Where peers reach this node, over QUIC.
    pub listen: SocketAddr,
    /// The cluster's shared secret. Without it the node serves only this machine.
    pub secret: Option<Secret>,
    /// The key that gives the node its id.
    pub identity: NodeIdentity,
    /// The addresses of other members to dial.
    pub peers: Vec<SocketAddr>,
    /// Whether the addresses of further members will be passed to [`super::Node::dial`] later.
    pub expects_peers: bool,
    /// Whether the node discovers members on the LAN and announces itself there. Needs a secret.
    pub discovery: bool,
    /// The mode in which a new cluster starts. It does not override a later switch.
    pub consistency: Mode,
    /// How many members vote in strong mode, if this node bootstraps the voter set. An odd number.
    pub voters: usize,
    /// The direction of anti-entropy rounds: push, pull or both.
    pub strategy: Strategy,
    /// Whether clients' writes in eventual mode are pushed at once. Otherwise only rounds carry them.
    pub eager: bool,
    /// The time between two rounds.
    pub interval: Duration,
    /// The most peers that this node pushes a write to directly.
    pub fanout: usize,
    /// How long a node that forwards others' pushes collects them into a batch; `None`: about the latency of one hop.
    pub relay_window: Option<Duration>,
    /// The storage settings; `None`: in memory only.
    pub storage: Option<StorageConfig>,
    /// The longest value that clients may write.
    pub value_bytes_max: usize,
    /// The approximate memory limit for cells. Above it clients' writes are refused, unless an eviction policy makes
    /// room.
    pub memory_bytes_max: Option<usize>,
    /// The network conditions to emulate on the links.
    pub emulation: Option<Emulation>,
    /// Seeds the shards' random choices; `None`: drawn from the system. Origins and the consensus library always use
    /// the system's random numbers.
    pub seed: Option<u64>,
    /// A callback for the shard's events.
    pub observer: Option<Observer>,
    /// Whether the observer gets an event for each write that becomes visible.
    pub trace: bool,
    /// The mode that the operator asked for explicitly, as with `--consistency`. The cluster switches
    /// once a majority of its members have restarted with a changed value.
    pub consistency_flag: Option<Mode>,
    /// How many members a new strong cluster waits for; `None`: `voters`. A partitioned cluster ignores
    /// this.
    pub initial_voters: Option<usize>,
    /// Turns off the sampling of how long writes take to converge, for experiments that measure the links themselves.
    pub(crate) skips_sampling: bool,
    /// Along which links gossip spreads writes, for experiments.
    pub(crate) overlay: Overlay,
    /// The hosts and ports that the caller dials once the node has started, beside `peers`.
    pub(crate) peer_hosts: Vec<(String, u16)>,
    /// The referral that follows from where the node got its secret. At the start, its peers may give it another.
    pub(crate) referral: Option<Referral>,
    /// The guards of the node's listeners, if it has any.
    pub(crate) guards: Option<GuardPolicy>,
    /// What the data directory remembers of the guards from this start on; `None`: what it has.
    pub(crate) guard_record: Option<GuardRecord>,
    /// The clock that stamps this node's writes in eventual mode.
    pub clock: Clock,
    /// The zero of the node's monotonic clock; `None`: its start.
    pub clock_zero: Option<Instant>,
    /// The host (name or IP address) and port that other members should dial, behind a port mapping.
    pub advertise: Option<(String, u16)>,
    /// A second cluster secret, for a rotation. Two nodes link if they share any secret.
    pub second_secret: Option<Secret>,
    /// The key for the links if the node has no secret; `None`: the public one, which any account on the machine has.
    pub(crate) password_key: Option<Secret>,
    /// Whether [link faults](crate::net::LinkFault) may be set at this node while it runs.
    pub allow_faults: bool,
    /// Holds the cluster at or below this wire level, so that an upgrade can still be rolled back.
    pub wire_level: Option<u8>,
    /// Partitions the keys. `None`: as the data directory was created, or one shard on every node.
    pub layout: Option<Layout>,
    /// Links with peers even if the data directory comes from another cluster, which merges their data.
    pub merge: bool,
    /// How many bytes the node keeps for retired members: tombstones, expired keys, and counter entries that a fold
    /// would otherwise merge. `None`: 64 MiB, or a tenth of the memory limit if that is less.
    pub backlog_size: Option<usize>,
    /// For upgrade tests: the lowest and highest wire level to claim in place of this build's.
    pub simulated_wire_levels: Option<(u8, u8)>,
}

impl NodeConfig {
    /// Returns the default configuration: the cluster `quorumor`, on a free port of the loopback interface.
    pub fn new(name: impl Into<String>, identity: NodeIdentity) -> Self {
        Self {
            name: name.into(),
            cluster: CLUSTER_DEFAULT.to_owned(),
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            secret: None,
            identity,
            peers: Vec::new(),
            expects_peers: false,
            discovery: false,
            consistency: Mode::Eventual,
            voters: VOTERS_DEFAULT,
            strategy: Strategy::default(),
            eager: true,
            interval: INTERVAL_DEFAULT,
            fanout: FANOUT_DEFAULT,
            relay_window: None,
            storage: None,
            value_bytes_max: VALUE_BYTES_MAX,
            memory_bytes_max: None,
            emulation: None,
            seed: None,
            observer: None,
            trace: false,
            consistency_flag: None,
            initial_voters: None,
            skips_sampling: false,
            overlay: Overlay::default(),
            peer_hosts: Vec::new(),
            referral: None,
            guards: None,
            guard_record: None,
            clock: Clock::default(),
            clock_zero: None,
            advertise: None,
            second_secret: None,
            password_key: None,
            allow_faults: false,
            wire_level: None,
            layout: None,
            merge: false,
            backlog_size: None,
            simulated_wire_levels: None,
        }
    }
}

impl fmt::Debug for NodeConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeConfig")
            .field("name", &self.name)
            .field("cluster", &self.cluster)
            .field("listen", &self.listen)
            .field("peers", &self.peers)
            .finish_non_exhaustive()
    }
}

/// Where and how a node persists its data.
#[derive(Clone, Debug)]
pub struct StorageConfig {
    /// The data directory. It is created if it does not exist.
    pub directory: PathBuf,
    /// When writes become durable; [`Durability::None`] is for nodes without a directory.
    pub durability: Durability,
    /// How long records stay unsynced if no reply waits for them: peers' writes, and all with [`Durability::Interval`].
    pub sync_interval: Duration,
    /// Whether to start in spite of damage, with whatever can be read; the rest comes from peers.
    pub salvage: bool,
}

impl StorageConfig {
    /// Returns the settings for `directory`, with the default durability.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self {
            directory: directory.into(),
            durability: Durability::default(),
            sync_interval: Duration::from_secs(1),
            salvage: false,
        }
    }
}

/// Validates a memory limit that a user has set. As with Redis' `maxmemory`, 0 is no limit.
///
/// Evictions replicate, so one node with a tiny limit would delete every key of the cluster.
pub(crate) fn memory_limit(bytes: usize) -> Result<Option<usize>, String> {
    match bytes {
        0 => Ok(None),
        1..MEMORY_LIMIT_BYTES_MIN => Err(format!(
            "a memory limit of {bytes} bytes is too small for a store: the minimum is 1MB, and 0 is no limit. \
             A number without a unit means bytes"
        )),
        _ => Ok(Some(bytes)),
    }
}
