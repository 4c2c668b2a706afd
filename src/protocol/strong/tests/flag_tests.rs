//! `--consistency` switches a cluster when a majority restarts with a changed value, and only then.

use Mode::{Eventual, Strong};

use super::operator_tests::Fleet;
use super::*;

/// The flag toggles the mode any number of times, in clusters of any size.
#[test]
fn a_changed_flag_toggles_the_mode() {
    for (size, together) in [(2, true), (2, false), (3, true), (3, false), (5, false)] {
        let mut fleet = Fleet::new(size, None, false);
        fleet.check(Eventual);
        for mode in [Strong, Eventual, Strong, Eventual] {
            match together {
                true => fleet.restart_together(Some(mode)),
                false => (0..size).for_each(|it| fleet.restart(it, Some(mode), false)),
            }
            fleet.check(mode);
        }
    }
}

/// One changed node of three refuses clients and says why, across restarts, until the command cancels it.
#[test]
fn a_minority_waits_until_it_is_cancelled() {
    let mut fleet = Fleet::new(3, Some(Strong), false);
    fleet.restart_together(Some(Eventual));
    fleet.check(Eventual);
    for _ in 0..2 {
        fleet.restart(0, Some(Strong), false);
        let token = fleet.cluster.get(0, "1");
        assert_eq!(fleet.cluster.answer(token), Reply::Refused(Refusal::NotBegun));
        for machine in 0..3 {
            assert!(fleet.shard(machine).flag_waits_for().unwrap().starts_with("1 more member to"));
        }
    }
    fleet.command(2, Eventual);
    fleet.check(Eventual);
    assert!(fleet.shard(0).flag_warning().unwrap().contains("`quorumor mode strong`"));
    fleet.restart(1, Some(Strong), false);
    fleet.cluster.pass(Duration::from_secs(5));
    assert_eq!(fleet.shard(2).mode(), Eventual);
}

/// An unchanged or absent flag never undoes the command, also where strong mode never began.
#[test]
fn an_unchanged_flag_keeps_the_commanded_mode() {
    for (size, flag, mode) in [(3, Strong, Eventual), (3, Eventual, Strong), (2, Strong, Eventual)]
    {
        let mut fleet = Fleet::new(size, Some(flag), false);
        fleet.command(0, mode);
        fleet.check(mode);
        for flag in [Some(flag), None, Some(flag)] {
            fleet.restart_together(flag);
            fleet.check(mode);
            assert_eq!(fleet.shard(1).flag_warning().is_some(), flag.is_some());
        }
    }
}

/// Strong mode begins with three voters and grows to five with the fifth live member.
#[test]
fn voters_grow_from_three_to_five() {
    let mut fleet = Fleet::new(2, Some(Strong), false);
    for voters in [3, 3, 5, 5] {
        fleet.add(Some(Strong));
        fleet.check(Strong);
        assert_eq!(fleet.shard(0).strong_status().voters.len(), voters);
    }
}
