//! Reports which wire levels (protocol versions) a node and the other members support, and which one the cluster uses.

use serde::Serialize;

use crate::protocol::wire::level::Levels;
use crate::server::replica::advice::name_in;
use crate::server::replica::list::Replicas;

/// The progress of a rolling upgrade; `wire` in `/status`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct WireStatus {
    /// The level that the cluster uses. A node that does not speak it cannot join.
    pub level: u8,
    /// The lowest level that this node speaks.
    pub min: u8,
    /// The highest level that this node speaks, or the level that it is pinned to.
    pub max: u8,
    /// The other active members, including those that are down.
    pub members: Vec<MemberLevel>,
    /// This node's replicas in a partitioned cluster. Their levels rise after the cluster's `level` does.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<ShardLevel>,
}

/// The wire level that a data shard uses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct ShardLevel {
    /// The shard's id.
    pub shard: u16,
    /// Its level at this node.
    pub level: u8,
}

/// The highest wire level of another member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct MemberLevel {
    /// Its id.
    pub node: String,
    /// Its name.
    pub name: String,
    /// The highest level that it declared at its last start.
    pub max: u8,
    /// The level of the link to it; `None` without a link.
    pub link: Option<u8>,
}

impl WireStatus {
    pub(crate) fn of(replicas: &Replicas) -> Self {
        let shards = replicas
            .all_but_home()
            .iter()
            .map(|it| ShardLevel { shard: it.id.0, level: it.lock().shard().wire_level() })
            .collect();
        let (Levels { min, max }, guard) = (replicas.home.host.levels, replicas.home.lock());
        let shard = guard.shard();
        let members = shard.member_levels().map(|(node, max)| {
            let name = name_in(shard, node).unwrap_or_default().to_owned();
            let link = replicas.home.host.net().link_level(node);
            MemberLevel { node: node.to_string(), name, max, link }
        });
        Self { level: shard.wire_level(), min, max, members: members.collect(), shards }
    }
}
