//! The alerts about shards and moves in a partitioned cluster, each with its remedy.

use std::collections::BTreeSet;

use super::alerts::{Alert, join_names, member_names_where, start_peers_remedy};
use super::shards::{Health, ReplicaState, ReplicaView, ShardMap, ShardView};
use super::view::ObservedMember;

/// Returns the current alerts, the most serious first. `is_in_process` says whether all members run in this process.
pub(super) fn collect(
    map: &ShardMap,
    members: &[ObservedMember],
    is_in_process: bool,
) -> Vec<Alert> {
    let (replication_factor, start_remedy) = (map.copies, start_peers_remedy(is_in_process));
    let heal_remedy = format!("{start_remedy} and heal the links.");
    let is_down = |replica: &ReplicaView| replica.state == ReplicaState::Down;
    // Returns two lists as text, for example "shards 0, 1" and "ada, bob": the shards that pass the first filter, and
    // the members (if any) whose replicas of those shards pass the second. Returns `None` if no shard passes.
    let affected_shards_and_members =
        |shard_filter: &dyn Fn(&ShardView) -> bool,
         replica_filter: &dyn Fn(&ReplicaView) -> bool| {
            let shards: Vec<_> = map.list.iter().filter(|it| shard_filter(it)).collect();
            let replicas = shards.iter().flat_map(|shard| &shard.replicas);
            let peers: BTreeSet<_> =
                replicas.filter(|it| replica_filter(it)).map(|it| it.peer).collect();
            let ids = join_names(&shards.iter().map(|it| it.id.to_string()).collect::<Vec<_>>())?;
            let noun = if shards.len() == 1 { "shard" } else { "shards" };
            Some((
                format!("{noun} {ids}"),
                member_names_where(members, |it| peers.contains(&it.peer.id)),
            ))
        };
    let mut alerts = Vec::new();
    let mut add = |kind, text: String, remedy: String| alerts.push(Alert { kind, text, remedy });

    if let Some((shards, down_members)) =
        affected_shards_and_members(&|it| it.health == Health::Forming, &is_down)
    {
        let missing_nodes = replication_factor.saturating_sub(members.len());
        let remedy = match (missing_nodes, down_members) {
            (0, None) => "The replicas are meeting, which takes a few seconds.".to_owned(),
            (0, Some(member_names)) => {
                format!("Start {member_names}, or run `quorumor retire NODE` for a lost member.")
            }
            (missing, _) => format!(
                "It needs {replication_factor} nodes: start {missing} more with the same --shards and --replicas."
            ),
        };
        add(
            "forming",
            format!("The cluster is still forming: no requests yet for {shards}."),
            remedy,
        );
    }
    if let Some((shards, down_members)) =
        affected_shards_and_members(&|it| it.health == Health::Unavailable, &is_down)
    {
        let text = format!("No live replica of {shards}: requests for those keys fail.");
        let remedy = down_members
            .map_or(String::new(), |member_names| format!("Start or reconnect {member_names}. "));
        add(
            "shard-unavailable",
            text,
            remedy + "If the data is lost, `quorumor shards` says what to do.",
        );
    }
    let lacks_quorum = |replica: &ReplicaView| replica.lacks_quorum;
    if let Some((shards, Some(member_names))) =
        affected_shards_and_members(&|it| it.replicas.iter().any(lacks_quorum), &lacks_quorum)
    {
        let text = format!(
            "No quorum for {shards} at {member_names}: reads and writes there are refused."
        );
        let last_resort = if map.list.iter().any(|it| it.health == Health::NoQuorum) {
            " If most voters are lost for good, run `quorumor recover`."
        } else {
            ""
        };
        add("shard-no-quorum", text, format!("{heal_remedy}{last_resort}"));
    }
    if let Some((shards, down_members)) =
        affected_shards_and_members(&|it| it.health == Health::UnderReplicated, &is_down)
    {
        let remedy = match down_members {
            Some(member_names) => format!(
                "Start or reconnect {member_names}, or run `quorumor retire NODE` to copy a lost member's shards to others."
            ),
            None if map.non_draining_nodes < replication_factor => {
                format!(
                    "Add a node: {replication_factor} replicas need {replication_factor} nodes."
                )
            }
            None => "New replicas are being copied.".to_owned(),
        };
        add(
            "under-replicated",
            format!("Under-replicated: fewer than {replication_factor} live replicas of {shards}."),
            remedy,
        );
    }
    // A replica is draining if its node is leaving the cluster.
    let must_move =
        |shard: &ShardView| shard.moving || shard.replicas.iter().any(|it| it.is_draining);
    let is_blocked = |shard: &ShardView| must_move(shard) && shard.replicas.iter().any(is_down);
    if let Some((shards, Some(member_names))) = affected_shards_and_members(&is_blocked, &is_down) {
        let remedy = format!("{heal_remedy} `quorumor retire NODE` removes a lost member.");
        add("move-blocked", format!("The move of {shards} waits for {member_names}."), remedy);
    }
    let is_draining = |replica: &ReplicaView| replica.is_draining;
    if let Some((shards, Some(member_names))) =
        affected_shards_and_members(&|it| it.replicas.iter().any(is_draining), &is_draining)
        && map.non_draining_nodes < replication_factor
    {
        let remedy = "Add a node, or run `quorumor leave --cancel` there.".to_owned();
        add("move-blocked", format!("No node can take over {shards} from {member_names}."), remedy);
    }
    // In a partitioned cluster, a member's `has_quorum` says whether it can change the placement table.
    let live = || members.iter().filter_map(ObservedMember::live_snapshot);
    let has_formed = map.list.iter().any(|it| it.health != Health::Forming);
    if has_formed && live().next().is_some() && live().all(|it| !it.has_quorum) {
        let text =
            "Moves and mode switches are blocked: too few nodes are up to change the placement.";
        let remedy = format!("{heal_remedy} If most are lost for good, run `quorumor recover`.");
        add("placement-blocked", text.to_owned(), remedy);
    }
    alerts
}

#[cfg(test)]
mod tests {
    use super::super::shards::tests::{member_with_writes, two_shards};
    use super::*;
    use crate::protocol::cluster::table::{Role, Table};
    use crate::protocol::model::id::NodeId;
    use crate::server::Presence;

    /// Returns the alerts of a cluster of `nodes` members, each as its text and remedy.
    fn alerts(table: &Table, nodes: u128, stopped: &[u128]) -> Vec<String> {
        let mut members: Vec<_> = (1..=nodes).map(|node| member_with_writes(node, &[])).collect();
        for observed in members.iter_mut().filter(|it| stopped.contains(&it.peer.id.0)) {
            observed.peer.presence = Presence::Stopped;
        }
        let map = ShardMap::of(two_shards().0, table, &members, &BTreeSet::new());
        collect(&map, &members, true)
            .iter()
            .map(|it| format!("{} {}", it.text, it.remedy))
            .collect()
    }

    #[test]
    fn a_forming_cluster_says_how_many_nodes_it_lacks() {
        let [alert] = &alerts(&Table::default(), 1, &[])[..] else { panic!("not one alert") };
        assert!(alert.contains("forming") && alert.contains("start 1 more"), "{alert}");
    }

    /// With nodes 1 and 2 stopped, shard 0 has lost both of its replicas, and shard 1 only one.
    #[test]
    fn shard_health_depends_only_on_its_own_replicas() {
        let (_, table) = two_shards();
        assert!(alerts(&table, 3, &[]).is_empty());
        let found = alerts(&table, 3, &[1, 2]);
        assert!(found[0].contains("No live replica of shard 0:") && found[0].contains("n1, n2"));
        assert!(found[1].contains("replicas of shard 1. Start or reconnect n2,"), "{found:?}");
    }

    #[test]
    fn a_move_is_blocked_by_a_member_that_is_down_or_by_too_few_nodes() {
        let (_, mut table) = two_shards();
        table.shards[0].set_role(NodeId(4), Role::Joining { replaces: Some(NodeId(1)) });
        assert!(alerts(&table, 4, &[]).is_empty());
        assert!(alerts(&table, 4, &[4])[0].starts_with("The move of shard 0 waits for n4."));

        let (_, mut table) = two_shards();
        table.nodes.values_mut().take(2).for_each(|entry| entry.is_draining = true);
        assert!(
            alerts(&table, 3, &[])[0].starts_with("No node can take over shards 0, 1 from n1, n2.")
        );
    }
}
