//! Start-up options beyond [`NodeConfig`](super::NodeConfig), which cannot gain fields without breaking the public API.

use std::time::Instant;

use crate::net::Secret;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::protocol::gossip::overlay::Overlay;
use crate::protocol::state::clock::Clock;

/// Options for [`Node::start_with`](crate::server::Node::start_with). Begin with the default and set fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct StartOptions {
    /// The mode that the operator asked for explicitly, as with `--consistency`. The cluster switches
    /// once a majority of its members have restarted with a changed value.
    pub consistency: Option<Mode>,
    /// How many members a new strong cluster waits for; `None`: `NodeConfig::voters`. A partitioned cluster ignores
    /// this.
    pub initial_voters: Option<usize>,
    /// Turns off the sampling of how long writes take to converge, for experiments that measure the links themselves.
    pub(crate) skips_sampling: bool,
    /// Along which links gossip spreads writes, for experiments.
    pub(crate) overlay: Overlay,
    /// The hosts and ports that the caller dials once the node has started, beside `NodeConfig::peers`.
    pub(crate) peer_hosts: Vec<(String, u16)>,
    /// Whether the node got its secret from an invitation, in this start or an earlier one.
    pub(crate) is_invited: bool,
    /// The clock that stamps this node's writes in eventual mode.
    pub clock: Clock,
    /// The zero of the node's monotonic clock; `None`: its start. It is unrelated to the epochs between mode switches.
    pub epoch: Option<Instant>,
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
    #[doc(hidden)]
    pub simulated_wire_levels: Option<(u8, u8)>,
}
