//! Which wire levels a node speaks, and which its cluster uses.

use serde::Serialize;

use super::node::Node;
use super::options::StartOptions;
use crate::net::NetError;
use crate::protocol::shard::Shard;
use crate::protocol::wire::level::Levels;

/// The progress of a rolling upgrade; `wire` in `/status`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct WireStatus {
    /// The level that the cluster uses. A node that does not speak it cannot join.
    pub level: u8,
    /// The lowest level that this node speaks.
    pub min: u8,
    /// The highest level that this node speaks, or the one that it is held at.
    pub max: u8,
    /// The other active members, including those that are down.
    pub members: Vec<MemberLevel>,
    /// This node's replicas in a partitioned cluster. They follow `level`.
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

impl Node {
    /// The wire levels of this node, the other members and the cluster.
    pub fn wire_status(&self) -> WireStatus {
        let replicas = self.partition().map(|it| it.replicas()).unwrap_or_default();
        let shards = replicas
            .iter()
            .map(|it| ShardLevel { shard: it.id.0, level: it.inside().shard.wire_level() })
            .collect();
        let (Levels { min, max }, entered) = (self.host().levels, self.enter());
        let shard = entered.shard();
        let members = shard.member_levels().map(|(node, max)| {
            let name = shard.members().find(|(id, _)| *id == node).map(|(_, it)| it.name.clone());
            let (name, link) = (name.unwrap_or_default(), self.net().level(node));
            MemberLevel { node: node.to_string(), name, max, link }
        });
        WireStatus { level: shard.wire_level(), min, max, members: members.collect(), shards }
    }
}

/// The levels that a node with these options speaks.
pub(super) fn supported(options: &StartOptions) -> Result<Levels, NetError> {
    let build =
        options.simulated_wire_levels.map_or(Levels::BUILD, |(min, max)| Levels { min, max });
    let max = options.wire_level.map_or(build.max, |held| held.min(build.max));
    if max < build.min {
        return Err(unusable(max, "this release no longer speaks it; start without --wire-level"));
    }
    Ok(Levels { max, ..build })
}

/// Gives a shard its levels, unless its stored state already uses a higher one.
pub(super) fn apply(shard: &mut Shard, levels: Levels) -> Result<(), NetError> {
    shard.support_levels(levels);
    if shard.wire_level() > levels.max {
        let problem = "the cluster of this data directory already uses a higher one; start the newer \
                       release without --wire-level, or restore a backup from before the upgrade";
        return Err(unusable(levels.max, problem));
    }
    Ok(())
}

/// `StartError` is exhaustive, so this uses its variant for a rejected setting.
fn unusable(level: u8, problem: &'static str) -> NetError {
    NetError::Name { what: "wire level", value: level.to_string(), problem }
}
