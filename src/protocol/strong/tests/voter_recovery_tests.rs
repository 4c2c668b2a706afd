//! Tests recovery after a cluster's only voter loses its records.
//!
//! That voter, the *initiator*, asks all members to stop writing (a *fence*) and to *consent* to a new log. It then
//! fetches their data and begins that log. See `voters::voter_recovery`.

use super::*;
use crate::protocol::lifecycle::resync::LONELY_MAX;
use crate::protocol::wire::event::Distrust;

/// Starts two members, of which one votes, and writes some keys. Returns the cluster and the voter's index.
fn two_members(mode: Mode) -> (Cluster, usize) {
    let mut cluster = Cluster::new(2, |config| config.voters = 3);
    cluster.write(0, "old", "1");
    cluster.converge();
    cluster.bootstrap_group(mode);
    for number in 0..20 {
        cluster.write(number % 2, &format!("k{}", number % 3), &number.to_string());
    }
    cluster.converge();
    with_only_voter(cluster)
}

/// Asserts that the cluster has one voter, and returns the cluster with that voter's index.
fn with_only_voter(cluster: Cluster) -> (Cluster, usize) {
    let voter_set = &cluster.shard(0).ledger().voter_set;
    assert_eq!(voter_set.len(), 1);
    let voter = Cluster::index_of(*voter_set.values().next().unwrap());
    (cluster, voter)
}

fn assert_recovered(cluster: &mut Cluster, mode: Mode, old_epoch: Epoch) {
    assert_recovered_allowing_orphans(cluster, mode, old_epoch);
    assert!(cluster.shards.iter().flatten().all(|shard| shard.orphans().count() == 0));
}

/// Asserts that the cluster has recovered: every member accepts writes and reads the values that `two_members` wrote,
/// and the mode can be switched. Members may hold orphans.
fn assert_recovered_allowing_orphans(cluster: &mut Cluster, mode: Mode, old_epoch: Epoch) {
    cluster.run_until("a voter", |cluster| cluster.has_following_voter());
    cluster.run_until("all members enter the new epoch", |cluster| {
        let has_entered =
            |shard: &Shard| shard.state().epoch() > old_epoch && !shard.is_resyncing();
        cluster.shards.iter().flatten().all(has_entered)
    });
    for node in 0..cluster.shards.len() {
        assert_eq!(cluster.shard(node).ledger().mode(), mode);
        for (key, value) in [("old", "1"), ("k0", "18"), ("k1", "19"), ("k2", "17")] {
            assert_eq!(cluster.read(node, key).as_deref(), Some(value), "{key} at {node}");
        }
        cluster.write(node, "new", &node.to_string());
        cluster.converge();
        for reader in 0..cluster.shards.len() {
            assert_eq!(cluster.read(reader, "new"), Some(node.to_string()));
        }
    }
    for to in [Mode::Eventual, Mode::Strong, Mode::Eventual] {
        let switched = cluster.switch(1, to);
        let is_done = matches!(switched, Switched::Done { .. } | Switched::Already { .. });
        assert!(is_done, "{switched:?}");
    }
    cluster.converge();
}

fn latest_epoch(cluster: &Cluster) -> Epoch {
    cluster.shards.iter().flatten().map(|shard| shard.state().epoch()).max().unwrap()
}

#[test]
fn the_cluster_recovers_after_the_only_voter_loses_its_disk() {
    for mode in [Mode::Strong, Mode::Eventual] {
        let (mut cluster, voter) = two_members(mode);
        let before = latest_epoch(&cluster);
        cluster.restart_empty(voter);
        assert_recovered(&mut cluster, mode, before);
    }
}

#[test]
fn the_cluster_recovers_from_gaps_in_the_only_voters_journal() {
    for mode in [Mode::Strong, Mode::Eventual] {
        let (mut cluster, voter) = two_members(mode);
        let before = latest_epoch(&cluster);
        cluster.stop(voter);
        cluster.start_with_journal_hole(voter);
        assert_recovered(&mut cluster, mode, before);
    }
}

/// A voter with gaps in its journal serves no request before it has reached the other members.
#[test]
fn a_damaged_voter_waits_for_all_members() {
    for mode in [Mode::Strong, Mode::Eventual] {
        let (mut cluster, voter) = two_members(mode);
        cluster.stop(0);
        cluster.stop(1);
        cluster.start_with_journal_hole(voter);
        let token = cluster.submit_set(voter, "k0", "lost");
        cluster.advance(Duration::from_secs(20));
        let reply = cluster.replies.remove(&token);
        assert!(
            reply.as_ref().is_none_or(|it| matches!(it.answer, Err(Failure::Refused(_)))),
            "{reply:?}"
        );
    }
}

/// An operator requests a resync of the voter while it holds writes that the other member has not received.
#[test]
fn the_only_voter_keeps_its_writes_through_a_resync() {
    for mode in [Mode::Strong, Mode::Eventual] {
        let (mut cluster, voter) = two_members(mode);
        let other = 1 - voter;
        // Drop the voter's gossip, so that only the voter holds the next writes.
        cluster.network = Box::new(move |from, _, envelope| match &envelope.message {
            Message::Strong(_) | Message::Handshake(_) => TestDelivery::Arrives,
            _ if from == voter => TestDelivery::Lost,
            _ => TestDelivery::Arrives,
        });
        cluster.write(voter, "only", "here");
        cluster.write(voter, "k0", "18");
        assert!(!cluster.shard(other).vector().covers(cluster.shard(voter).vector()));
        let before = latest_epoch(&cluster);
        cluster.step(voter, |shard, now, output| {
            shard.begin_resync(now, Distrust::Asked, None, output);
            assert!(shard.is_resyncing());
        });
        cluster.release_messages();
        assert_recovered(&mut cluster, mode, before);
        assert_eq!(cluster.read(other, "only").as_deref(), Some("here"));
    }
}

/// Recovery completes even if the initiator crashes and restarts at any point of it.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn recovery_survives_a_crash_of_the_initiator() {
    for mode in [Mode::Strong, Mode::Eventual] {
        for delay_step in 0..40 {
            let (mut cluster, voter) = two_members(mode);
            let before = latest_epoch(&cluster);
            cluster.restart_empty(voter);
            for is_disk_stuck in [false, true] {
                // With a stuck disk, the initiator's messages may arrive before its records are durable. The crash then
                // loses the records.
                cluster.advance(Duration::from_millis(7 * delay_step));
                if is_disk_stuck {
                    cluster.stuck_disks.insert(voter);
                    cluster.advance(Duration::from_millis(3 * delay_step));
                    cluster.stuck_disks.clear();
                }
                cluster.restart(voter);
            }
            assert_recovered(&mut cluster, mode, before);
        }
    }
}

/// Starts three members, of which one votes. Returns the cluster and the voter's index.
fn three_members(mode: Mode) -> (Cluster, usize) {
    let mut cluster = Cluster::new(3, |config| config.voters = 1);
    cluster.converge();
    cluster.bootstrap_group(mode);
    cluster.write(1, "k", "1");
    cluster.converge();
    with_only_voter(cluster)
}

/// An unreachable third member blocks the new log until it returns or is retired. In eventual mode the others keep
/// writing meanwhile.
#[test]
fn recovery_needs_every_active_member() {
    for (mode, retires) in
        [Mode::Strong, Mode::Eventual].into_iter().flat_map(|mode| [(mode, false), (mode, true)])
    {
        let (mut cluster, voter) = three_members(mode);
        let (other, away) = ((voter + 1) % 3, (voter + 2) % 3);
        let before = latest_epoch(&cluster);
        cluster.stop(voter);
        cluster.stop(away);
        cluster.disks[voter].clear();
        cluster.start(voter);
        cluster.advance(Duration::from_secs(20));
        let status = cluster.shard(voter).strong_status();
        assert_eq!(status.waiting_for, [Cluster::id(away)]);
        // `RecoveryAwaits` names the members that a voter recovery waits for.
        let reports_absent_member = |(_, event): &(NodeId, StrongEvent)| {
            *event == StrongEvent::RecoveryAwaits { nodes: vec![Cluster::id(away)] }
        };
        assert!(cluster.events.iter().any(reports_absent_member));
        assert!(cluster.shard(voter).strong_status().applied.is_none());
        if mode == Mode::Eventual {
            cluster.write(other, "k", "2");
            assert!(!cluster.shard(other).strong_view().is_fenced());
        }
        if retires {
            cluster.request(voter, Request::Retire { node: Cluster::id(away) });
        } else {
            cluster.start(away);
        }
        cluster.run_until("a voter", |cluster| cluster.has_following_voter());
        cluster.write(other, "k", "3");
        assert!(latest_epoch(&cluster) > before);
        if retires {
            cluster.start(away);
        }
        cluster.converge_after(Duration::from_secs(10));
        assert_eq!(cluster.read(away, "k").as_deref(), Some("3"));
    }
}

/// The voter resyncs while a third member is down, so its recovery must wait. A write that only the voter holds
/// survives, because its journal is undamaged, and the resync leaves no orphan.
#[test]
fn the_voter_keeps_its_writes_if_it_resyncs_while_a_member_is_down() {
    for mode in [Mode::Strong, Mode::Eventual] {
        let (mut cluster, voter) = three_members(mode);
        let (other, away) = ((voter + 1) % 3, (voter + 2) % 3);
        cluster.stop(away);
        cluster.disconnect(voter, other);
        cluster.write(voter, "only", "here");
        cluster.connect(voter, other);
        cluster.step(voter, |shard, now, output| {
            shard.begin_resync(now, Distrust::Asked, None, output)
        });
        cluster.run_until("the resync ends", |cluster| !cluster.shard(voter).is_resyncing());
        assert_eq!(cluster.shard(voter).orphans().count(), 0);
        cluster.start(away);
        cluster.run_until("a voter", |cluster| cluster.has_following_voter());
        cluster.converge();
        for node in 0..3 {
            assert_eq!(cluster.read(node, "only").as_deref(), Some("here"));
            assert_eq!(cluster.read(node, "k").as_deref(), Some("1"));
        }
    }
}

/// If both journals have gaps, neither member has a source to resync from. A write that either still holds is not lost.
#[test]
fn the_cluster_recovers_from_gaps_in_both_journals() {
    for mode in [Mode::Strong, Mode::Eventual] {
        let (mut cluster, voter) = two_members(mode);
        let other = 1 - voter;
        let before = latest_epoch(&cluster);
        let journal_lengths = [0, 1].map(|node| cluster.disks[node].len());
        cluster.write(voter, "last", "1");
        cluster.converge();
        cluster.stop(0);
        cluster.stop(1);
        // The voter loses the last write, and the other member an earlier record.
        cluster.disks[voter].drain(journal_lengths[voter]..);
        cluster.disks[other].drain(journal_lengths[other] - 2..journal_lengths[other] - 1);
        (0..2).for_each(|node| cluster.start_damaged(node));
        // A resync without a sound source ends after `LONELY_MAX`.
        cluster.advance(LONELY_MAX);
        assert_recovered_allowing_orphans(&mut cluster, mode, before);
        let orphaned = cluster.shard(other).orphans().any(|it| &*it.cell.key == b"last");
        assert!(orphaned || cluster.read(other, "last").as_deref() == Some("1"), "{mode}");
    }
}

/// A member that loses its disk after consenting does not block the recovery forever.
#[test]
fn recovery_survives_a_member_that_loses_its_disk_after_consenting() {
    let (mut cluster, voter) = three_members(Mode::Strong);
    let (other, wiped) = ((voter + 1) % 3, (voter + 2) % 3);
    cluster.stop(voter);
    cluster.stop(wiped);
    cluster.disconnect(other, wiped);
    cluster.disks[voter].clear();
    // Drop gossip to the initiator, so that it cannot fetch the members' data.
    cluster.network = Box::new(move |_, to, envelope| match &envelope.message {
        Message::Strong(_) | Message::Handshake(_) => TestDelivery::Arrives,
        _ if to == voter => TestDelivery::Lost,
        _ => TestDelivery::Arrives,
    });
    cluster.start(voter);
    cluster.start(wiped);
    cluster.run_until("consent", |cluster| cluster.shard(wiped).strong_view().is_fenced());
    cluster.advance(Duration::from_secs(1));
    cluster.restart_empty(wiped);
    cluster.release_messages();
    cluster.connect(other, wiped);
    cluster.run_until("a voter", |cluster| cluster.has_following_voter());
    cluster.converge();
    assert_eq!(cluster.read(wiped, "k").as_deref(), Some("1"));
}

/// The links between the first two members and those that joined later.
const LINKS_BETWEEN_HALVES: [(usize, usize); 4] = [(0, 2), (0, 3), (1, 2), (1, 3)];

fn partition_halves(cluster: &mut Cluster) {
    LINKS_BETWEEN_HALVES.iter().for_each(|(one, other)| cluster.disconnect(*one, *other));
}

fn connect_halves(cluster: &mut Cluster) {
    LINKS_BETWEEN_HALVES.iter().for_each(|(one, other)| cluster.connect(*one, *other));
}

/// Grows a cluster from two members with one voter to four members with three. Returns the cluster, the original voter,
/// and the other original member, which is down and knows only of that voter.
fn grown_cluster() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::partly_started(4, 2, |config| config.voters = 3);
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    let voter = Cluster::index_of(*cluster.shard(0).ledger().voter_set.values().next().unwrap());
    let stale = 1 - voter;
    cluster.converge();
    cluster.stop(stale);
    cluster.start(2);
    cluster.start(3);
    cluster.run_until("three voters", |cluster| {
        let is_one_of_three_voters = |node: &usize| {
            let shard = cluster.shard(*node);
            let slot = shard.ledger().slot;
            let group =
                shard.strong().log.group().filter(|_| shard.strong_status().applied.is_some());
            group.is_some_and(|group| group.configurations(slot).all(|voters| voters.len() == 3))
        };
        [2, 3].iter().all(is_one_of_three_voters)
    });
    (cluster, voter, stale)
}

/// The original voter loses its disk, and reaches only the stale member, so the two begin a new group. Meanwhile nodes
/// 2 and 3 continue the old log as two of three voters. They stay a separate cluster, report the split, and lose no
/// acknowledged write.
#[test]
fn a_member_that_knows_other_voters_rejects_the_new_group() {
    let (mut cluster, voter, stale) = grown_cluster();
    partition_halves(&mut cluster);
    cluster.write(2, "k", "acknowledged");
    cluster.restart_empty(voter);
    cluster.start(stale);
    cluster.run_until("another group", |cluster| cluster.follows_log(voter));
    connect_halves(&mut cluster);
    cluster.advance(Duration::from_secs(5));
    for node in [2, 3] {
        assert_eq!(cluster.read(node, "k").as_deref(), Some("acknowledged"));
        assert_eq!(cluster.shard(node).orphans().count(), 0);
    }
    // `SeparateCluster` reports members whose log cannot merge with the node's own.
    let reports_split =
        |(_, event): &(NodeId, StrongEvent)| matches!(event, StrongEvent::SeparateCluster { .. });
    assert!(cluster.events.iter().any(reports_split));
}

/// If the initiator learns of other voters after it has fenced the members, the fences are lifted.
#[test]
fn an_abandoned_recovery_lifts_its_fences() {
    let (mut cluster, voter, stale) = grown_cluster();
    cluster.stop(voter);
    cluster.disks[voter].clear();
    cluster.cut.extend(LINKS_BETWEEN_HALVES);
    cluster.drop_messages(|_, _, message| matches!(message, StrongMessage::Consent { .. }));
    cluster.start(voter);
    cluster.start(stale);
    cluster.run_until("fences", |cluster| {
        [voter, stale].iter().all(|node| cluster.shard(*node).strong_view().is_fenced())
    });
    connect_halves(&mut cluster);
    cluster.release_messages();
    cluster.write(2, "k", "1");
    cluster.advance(Duration::from_secs(10));
    for node in 0..4 {
        cluster.write(node, "k", &node.to_string());
        assert_eq!(cluster.read((node + 1) % 4, "k"), Some(node.to_string()));
    }
    cluster.converge();
}

/// A single member continues with the data that is left, and keeps it when others join later.
#[test]
fn a_single_member_recovers_with_its_remaining_data() {
    for mode in [Mode::Strong, Mode::Eventual] {
        let mut cluster = Cluster::partly_started(3, 1, |config| config.voters = 1);
        cluster.bootstrap_group(mode);
        (0..20).for_each(|number| cluster.write(0, &format!("k{number}"), "1"));
        cluster.stop(0);
        cluster.start_with_journal_hole(0);
        cluster.run_until("a voter", |cluster| cluster.follows_log(0));
        cluster.write(0, "later", "1");
        let kept = cluster.shard(0).store().keys_live();
        assert!((16..=20).contains(&kept), "{kept}");
        cluster.start(1);
        cluster.start(2);
        cluster.converge_after(Duration::from_secs(40));
        for node in 0..3 {
            assert_eq!(cluster.shard(node).store().keys_live(), kept, "at {node}");
            assert_eq!(cluster.read(node, "later").as_deref(), Some("1"));
            cluster.write(node, "later", "1");
        }
        assert_eq!(cluster.shard(0).orphans().count(), 0);
    }
}
