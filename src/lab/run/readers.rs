//! Finds the nodes that may serve a read of `compare --read-at`, by their present role in the key's shard.

use crate::lab::plan::read_at::ReadAt;
use crate::lab::results::hosts::Hosts;
use crate::lab::results::placement::ShardNodes;

/// Returns the running nodes that have `role` in `shard` now. During a failover, the backups stand in for the primary.
/// A `Local` read goes to a backup, or to any replica if the shard has no backups.
pub(super) fn with_role(hosts: &impl Hosts, shard: &ShardNodes, role: ReadAt) -> Vec<usize> {
    let role_of = |node| {
        let status = hosts.with_shard(node, shard.id, |replica, _| replica.strong_status());
        match status.filter(|status| status.voter.is_some()) {
            Some(status) if status.primary == hosts.id(node) => ReadAt::Primary,
            Some(_) => ReadAt::Backup,
            None => ReadAt::NonVoter,
        }
    };
    let running = || hosts.running().into_iter();
    let nodes_with = |role| Vec::from_iter(running().filter(|node| role_of(*node) == role));
    let nodes = nodes_with(if role == ReadAt::Local { ReadAt::Backup } else { role });
    match role {
        ReadAt::Primary if nodes.is_empty() => nodes_with(ReadAt::Backup),
        ReadAt::Local if nodes.is_empty() => {
            running().filter(|node| shard.replicas.contains(node)).collect()
        }
        _ => nodes,
    }
}
