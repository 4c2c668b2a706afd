//! Tests how many round trips a strong write takes, and which votes count towards its quorum.

use super::*;

/// Starts an idle cluster of voters. Returns it with the indexes of the primary and of two backups.
pub(super) fn idle_cluster(voters: usize) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::new(
        voters,
        if voters == 5 { strong_with_voters::<5> } else { strong_with_voters::<3> },
    );
    cluster.write(0, "key", "first");
    cluster.advance(Duration::from_secs(2));
    let primary = (0..voters).find(|node| cluster.shard(*node).is_primary()).unwrap();
    (cluster, [0, 1, 2].map(|after| (primary + after) % voters))
}

/// Writes at `node`, and returns the number of network hops until the acknowledgement. Returns `None` if the write is
/// not acknowledged within 19 hops, which is too soon for a failover.
fn hops_until_written(cluster: &mut Cluster, node: usize) -> Option<usize> {
    let token = cluster.submit_set(node, "key", "second");
    (1..20).find(|_| {
        cluster.advance(cluster.hop);
        cluster.replies.get(&token).is_some_and(Outcome::is_written)
    })
}

/// A write takes one round trip at the primary, and two at a backup.
#[test]
fn a_write_at_a_backup_takes_two_round_trips() {
    for (voters, expected) in [(3, [2, 4, 4]), (5, [2, 4, 4])] {
        let (mut cluster, indexes) = idle_cluster(voters);
        assert_eq!(indexes.map(|node| hops_until_written(&mut cluster, node).unwrap()), expected);
    }
}

/// If the vote of the primary or of the writing backup is not durable, the write needs the third voter.
#[test]
fn only_durable_votes_count() {
    for (stuck_position, is_third_reachable) in [(0, true), (0, false), (1, true), (1, false)] {
        let (mut cluster, indexes @ [_, backup, third]) = idle_cluster(3);
        cluster.stuck_disks.insert(indexes[stuck_position]);
        cluster.drop_messages(move |_, to, _| to == third && !is_third_reachable);
        assert_eq!(hops_until_written(&mut cluster, backup), is_third_reachable.then_some(4));
    }
}

/// A backup that has clients requests the end of strong mode. If it entered the eventual epoch before the other voters,
/// they would refuse its first pushes.
#[test]
fn a_backup_does_not_leave_strong_mode_before_the_other_voters() {
    let (mut cluster, [_, backup, _]) = idle_cluster(3);
    assert_eq!(hops_until_written(&mut cluster, backup), Some(4));
    cluster.request_switch(backup, Mode::Eventual);
    let switched = (0..200).any(|_| {
        cluster.advance(cluster.hop);
        cluster.shard(backup).mode() == Mode::Eventual
    });
    assert!(switched && (0..3).all(|node| cluster.shard(node).mode() == Mode::Eventual));
}

/// With 200 ms round trips, overlapping writes at any of five voters take two round trips at most.
#[test]
fn slow_links_cost_two_round_trips() {
    let mut cluster = Cluster::new(5, default_config);
    cluster.hop = Duration::from_millis(100);
    cluster.report_round_trip(Duration::from_millis(200));
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    cluster.advance(Duration::from_secs(3));
    let mut tokens = Vec::new();
    for write in 0..100 {
        tokens.push(cluster.submit_set(write % 5, "key", "value"));
        cluster.advance(Duration::from_millis(41));
        // Ten steps of 41 ms have passed since that write, just over two round trips.
        if let Some(due) = write.checked_sub(9) {
            assert!(
                cluster.replies.get(&tokens[due]).is_some_and(Outcome::is_written),
                "write {due}"
            );
        }
    }
}

/// Writes are still batched on a LAN whose first round-trip estimates, taken while the links came up, were far too
/// high.
#[test]
fn high_first_round_trip_estimates_do_not_prevent_batching() {
    let mut cluster = Cluster::new(5, default_config);
    cluster.report_round_trip(Duration::from_millis(200));
    cluster.switch(0, Mode::Strong);
    cluster.report_round_trip(Duration::from_millis(2));
    cluster.write(0, "key", "value");
    let before = cluster.status()[0].committed;
    let tokens: Vec<_> = (0..50).map(|_| cluster.submit_set(0, "key", "value")).collect();
    tokens.into_iter().for_each(|it| assert!(cluster.await_reply(it).is_written()));
    assert!(cluster.status()[0].committed <= before + 3);
}
