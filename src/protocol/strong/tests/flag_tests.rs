//! Tests that *the flag*, `--consistency`, switches a cluster when a majority restarts with a changed value, and only
//! then. Also tests that the most senior members, those that joined first, become the voters.

use Mode::{Eventual, Strong};

use super::operator_tests::Fleet;
use super::*;

/// The flag toggles the mode any number of times, in clusters of any size.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_changed_flag_toggles_the_mode() {
    for (size, together) in [(2, true), (2, false), (3, true), (3, false), (5, false)] {
        let mut fleet = Fleet::new(size, None);
        fleet.assert_healthy_in(Eventual);
        for mode in [Strong, Eventual, Strong, Eventual] {
            if together {
                fleet.restart_together(Some(mode))
            } else {
                (0..size).for_each(|it| fleet.restart(it, Some(mode)))
            }
            fleet.assert_healthy_in(mode);
        }
    }
}

/// If only one of three nodes has a changed flag, it refuses clients and says why, across restarts, until
/// `quorumor mode` cancels its request.
#[test]
fn a_minority_with_a_changed_flag_waits_until_it_is_cancelled() {
    let mut fleet = Fleet::new(3, Some(Strong));
    fleet.restart_together(Some(Eventual));
    fleet.assert_healthy_in(Eventual);
    for _ in 0..2 {
        fleet.restart(0, Some(Strong));
        let token = fleet.cluster.submit_get(0, "1");
        assert_eq!(fleet.cluster.await_reply(token), Outcome::failed(Refusal::NotBegun));
        for machine in 0..3 {
            assert!(
                fleet
                    .shard(machine)
                    .describe_flag_blocker()
                    .unwrap()
                    .starts_with("1 more member to")
            );
        }
    }
    fleet.switch_mode(2, Eventual);
    fleet.assert_healthy_in(Eventual);
    assert!(fleet.shard(0).flag_warning().unwrap().contains("`quorumor mode strong`"));
    // Machine 0's request was cancelled, so a second changed flag makes no majority.
    fleet.restart(1, Some(Strong));
    fleet.cluster.advance(Duration::from_secs(5));
    assert_eq!(fleet.shard(2).mode(), Eventual);
}

/// An unchanged or absent flag never undoes `quorumor mode`, even if strong mode never began.
#[test]
fn an_unchanged_flag_keeps_the_commanded_mode() {
    for (size, flag, mode) in [(3, Strong, Eventual), (3, Eventual, Strong), (2, Strong, Eventual)]
    {
        let mut fleet = Fleet::new(size, Some(flag));
        fleet.switch_mode(0, mode);
        fleet.assert_healthy_in(mode);
        for flag in [Some(flag), Some(flag), None] {
            fleet.restart_together(flag);
            fleet.assert_healthy_in(mode);
            assert_eq!(fleet.shard(1).flag_warning().is_some(), flag.is_some());
        }
    }
}

/// Strong mode begins once there are three members. The number of voters stays odd, so it next grows with the fifth.
#[test]
fn voters_grow_from_three_to_five() {
    let mut fleet = Fleet::new(2, Some(Strong));
    for voters in [3, 3, 5, 5] {
        fleet.add(Some(Strong));
        fleet.assert_healthy_in(Strong);
        assert_eq!(fleet.shard(0).strong_status().voters.len(), voters);
    }
}

/// A flag counts as changed if the previous start had none. Two of three machines then suffice to switch.
#[test]
fn a_flag_counts_again_after_a_start_without_it() {
    for (flag, mode) in [(Strong, Eventual), (Eventual, Strong)] {
        let mut fleet = Fleet::new(3, Some(flag));
        fleet.switch_mode(0, mode);
        fleet.restart_together(None);
        fleet.assert_healthy_in(mode);
        (0..3).for_each(|machine| fleet.crash(machine));
        fleet.flags.fill(Some(flag));
        (0..2).for_each(|machine| fleet.start(machine));
        fleet.await_mode(&[0, 1], flag, Duration::from_secs(20));
    }
}

/// Starts machines of which the last reports the earliest start time, and so is the most senior. Restarts report the
/// opposite order, which must not change the seniority.
fn fleet_with_last_most_senior(size: u64) -> Fleet {
    let mut fleet = Fleet::new(0, None);
    fleet.started = (1..=size).rev().collect();
    (0..size).for_each(|_| fleet.add(None));
    fleet.assert_healthy_in(Eventual);
    fleet.started.reverse();
    fleet
}

/// Waits 10 s, and returns the machines that vote according to machine 0.
fn voting_machines(fleet: &mut Fleet) -> Vec<usize> {
    fleet.cluster.advance(Duration::from_secs(10));
    (0..fleet.nodes.len()).filter(|it| fleet.shard(0).is_voter(Cluster::id(*it))).collect()
}

/// The flag and `quorumor mode` choose the same voters, also after a restart. Every node logs their fault tolerance.
#[test]
fn the_most_senior_members_vote() {
    for (size, voters, text) in
        [(2, &[1][..], "must not fail"), (4, &[1, 2, 3], "1 of 3 voters may fail")]
    {
        for flag in [Some(Strong), None] {
            let mut fleet = fleet_with_last_most_senior(size);
            fleet.restart_together(flag);
            if flag.is_none() {
                fleet.switch_mode(0, Strong);
            }
            fleet.assert_healthy_in(Strong);
            assert_eq!(voting_machines(&mut fleet), voters);
            for shard in fleet.cluster.shards.iter().flatten() {
                let notices =
                    fleet.cluster.notices.iter().filter(|(node, _)| *node == shard.config().node);
                assert!(format!("{:?}", Vec::from_iter(notices)).contains(text));
            }
        }
    }
}

/// Seniority also decides a dry run, the successor of a crashed voter, who stays in a smaller voter set, and who
/// replaces a set that has lost its majority.
#[test]
fn every_change_of_the_voters_follows_seniority() {
    let mut fleet = fleet_with_last_most_senior(6);
    let (dry_run, for_real) = (true, false);
    let request_voters = |fleet: &mut Fleet, voters, dry_run| {
        let order = SwitchOrder { voters: Some(voters), dry_run, ..SwitchOrder::to(Strong) };
        let token = fleet.cluster.request(0, Request::Switch(&order));
        fleet.cluster.await_switch(token)
    };
    let Switched::Possible { voters, .. } = request_voters(&mut fleet, 3, dry_run) else {
        panic!("refused")
    };
    assert_eq!(voters, [5, 4, 3].map(Cluster::id));
    request_voters(&mut fleet, 3, for_real);
    assert_eq!(voting_machines(&mut fleet), [3, 4, 5]);
    fleet.crash(4);
    assert_eq!(voting_machines(&mut fleet), [2, 3, 5]);
    request_voters(&mut fleet, 1, for_real);
    assert_eq!(voting_machines(&mut fleet), [5]);
    fleet.switch_mode(0, Eventual);
    fleet.cluster.advance(Duration::from_secs(1));
    fleet.crash(5);
    assert!(matches!(fleet.cluster.switch_without(0, Strong, &[4, 5]), Switched::Done { .. }));
    assert_eq!(voting_machines(&mut fleet), [3]);
}
