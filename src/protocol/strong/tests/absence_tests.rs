//! Tests that absent members block neither mode switches nor the log for long.
//!
//! A *visitor* is a short-lived member that joins and is then switched off, as opposed to the permanent *servers*. *The
//! flag* is a machine's `--consistency`.

use std::ops::Range;

use Mode::{Eventual, Strong};

use super::operator_tests::Fleet;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Starts machines without a flag, in eventual mode. With `was_strong` they have been in strong mode once, so they have
/// voters.
fn eventual_fleet(size: usize, was_strong: bool) -> Fleet {
    let mut fleet = Fleet::new(size, None);
    if was_strong {
        fleet.switch_mode(0, Strong);
        fleet.assert_healthy_in(Strong);
        fleet.switch_mode(0, Eventual);
    }
    fleet.assert_healthy_in(Eventual);
    fleet
}

/// Arguments of `eventual_fleet`.
const ONCE_STRONG: bool = true;
const NEVER_STRONG: bool = false;

/// Cuts all links between two ranges of machines.
fn partition(fleet: &mut Fleet, one: Range<usize>, other: Range<usize>) {
    for (a, b) in one.flat_map(|a| other.clone().map(move |b| (a, b))) {
        fleet.cluster.disconnect(a, b);
    }
}

fn heal(fleet: &mut Fleet, one: Range<usize>, other: Range<usize>) {
    for (a, b) in one.flat_map(|a| other.clone().map(move |b| (a, b))) {
        fleet.cluster.connect(a, b);
    }
}

fn active_count(fleet: &Fleet, machine: usize) -> usize {
    fleet.shard(machine).roster().active_members().count()
}

fn voter_count(fleet: &Fleet, machine: usize) -> usize {
    fleet.shard(machine).strong_status().voters.len()
}

/// Whether a node has met a member with another log that cannot merge with its own.
fn has_split_logs(fleet: &Fleet) -> bool {
    fleet.cluster.events.iter().any(|(_, it)| matches!(it, StrongEvent::SeparateCluster { .. }))
}

/// The first `away_count` machines are off while the others restart with the flag for strong mode. Machine 0 has a
/// write that no other member holds, which must merge when it returns.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_majority_with_a_changed_flag_leaves_out_absent_members() {
    for (size, away_count, was_strong) in [(3, 1, false), (3, 1, true), (6, 2, false), (6, 2, true)]
    {
        let mut fleet = eventual_fleet(size, was_strong);
        let present: Vec<_> = (away_count..size).collect();
        partition(&mut fleet, 0..1, 1..size);
        fleet.cluster.write(0, "only here", "1");
        (0..away_count).for_each(|it| fleet.shut_down(it));
        heal(&mut fleet, 0..1, 1..size);
        present.iter().for_each(|it| fleet.shut_down(*it));
        for machine in &present {
            fleet.flags[*machine] = Some(Strong);
            fleet.start(*machine);
        }
        fleet.await_mode(&present, Strong, 10 * SECOND);
        fleet.cluster.write(away_count, "strong", "1");
        (0..away_count).for_each(|it| fleet.start(it));
        fleet.cluster.advance(10 * SECOND);
        fleet.assert_healthy_in(Strong);
        fleet.cluster.assert_all_show_without_orphans("only here", "1");
    }
}

/// Machine 2 is down for 4 s while the two others request strong mode. That is less than `LEAVE_OUT_AFTER`, so the
/// switch waits for it.
#[test]
fn a_member_that_restarts_promptly_is_not_left_out() {
    let mut fleet = eventual_fleet(3, NEVER_STRONG);
    (0..2).for_each(|it| fleet.shut_down(it));
    fleet.flags.fill(Some(Strong));
    fleet.start(0);
    fleet.await_ready(0);
    fleet.cluster.write(2, "late", "1");
    fleet.shut_down(2);
    fleet.start(1);
    fleet.cluster.advance(4 * SECOND);
    assert_eq!(active_count(&fleet, 0), 3);
    fleet.start(2);
    fleet.assert_healthy_in(Strong);
}

/// Three of five machines crash. The other two switch to strong mode once the operator has left those three out or
/// retired them. If the cluster was strong once, its voters have lost their quorum, so the two must also choose new
/// voters.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_minority_switches_by_naming_the_others_whether_or_not_it_was_strong_once() {
    for (was_strong, retires) in [(false, false), (true, false), (true, true)] {
        let mut fleet = eventual_fleet(5, was_strong);
        (2..5).for_each(|it| fleet.crash(it));
        fleet.cluster.advance(SECOND);
        let nodes = (2..5).map(Cluster::id).collect();
        assert_eq!(fleet.cluster.switch(0, Strong), Switched::Unreachable { nodes });
        for node in (2..5).map(Cluster::id).filter(|_| retires) {
            fleet.cluster.request(0, Request::Retire { node });
        }
        fleet.cluster.advance(SECOND / 10);
        let outcome =
            fleet.cluster.switch_without(1, Strong, if retires { &[] } else { &[2, 3, 4] });
        assert!(matches!(outcome, Switched::Done { .. }), "{outcome:?}");
        fleet.cluster.write(0, "strong", "1");
        (2..5).for_each(|it| fleet.start(it));
        fleet.cluster.advance(20 * SECOND);
        fleet.assert_healthy_in(Strong);
        assert_eq!(fleet.cluster.read(4, "strong").as_deref(), Some("1"));
        assert_eq!(voter_count(&fleet, 4), 5);
    }
}

/// Two of five machines are cut off, retire the other three and replace them as voters. That is not a mode switch, so a
/// write on the other side merges as in any eventual cluster.
#[test]
fn retired_voters_are_replaced_in_eventual_mode_and_return_with_their_writes() {
    let mut fleet = eventual_fleet(5, ONCE_STRONG);
    partition(&mut fleet, 0..2, 2..5);
    fleet.cluster.write(4, "apart", "1");
    for node in (2..5).map(Cluster::id) {
        fleet.cluster.request(0, Request::Retire { node });
    }
    fleet.cluster.advance(10 * SECOND);
    assert!(fleet.shard(1).has_quorum());
    (0..2).for_each(|it| fleet.restart(it, None));
    heal(&mut fleet, 0..2, 2..5);
    fleet.cluster.advance(20 * SECOND);
    fleet.switch_mode(3, Strong);
    fleet.assert_healthy_in(Strong);
    assert_eq!(fleet.cluster.read(0, "apart").as_deref(), Some("1"));
}

/// Several members replace the lost voters at once. One log results.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn concurrent_replacements_of_the_voters_agree() {
    let mut fleet = eventual_fleet(7, ONCE_STRONG);
    let lost: Vec<_> = (0..7).filter(|it| fleet.shard(*it).has_vote()).take(4).collect();
    let rest: Vec<_> = (0..7).filter(|it| !lost.contains(it)).collect();
    lost.iter().for_each(|it| fleet.crash(*it));
    let tokens: Vec<_> =
        rest.iter().map(|it| fleet.cluster.request_switch_without(*it, Strong, &lost)).collect();
    for token in tokens {
        fleet.cluster.await_switch(token);
    }
    fleet.await_mode(&rest, Strong, SECOND);
    assert_eq!(voter_count(&fleet, rest[0]), 3, "strong mode begins with all its voters");
    lost.iter().for_each(|it| fleet.start(*it));
    fleet.cluster.advance(20 * SECOND);
    fleet.assert_healthy_in(Strong);
    assert!(!has_split_logs(&fleet));
}

/// During a partition, machines 2 to 4 begin strong mode with the old voters, while machines 0 and 1 retire them and
/// choose new voters. The old voters' log wins, unless the new voters have begun strong mode too.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn two_sides_stay_apart_only_if_both_began_strong_mode() {
    for both_switch in [false, true] {
        let mut fleet = eventual_fleet(5, ONCE_STRONG);
        partition(&mut fleet, 0..2, 2..5);
        assert!(matches!(fleet.cluster.switch_without(2, Strong, &[0, 1]), Switched::Done { .. }));
        fleet.cluster.write(2, "old voters", "1");
        for node in (2..5).map(Cluster::id) {
            fleet.cluster.request(0, Request::Retire { node });
        }
        fleet.cluster.advance(10 * SECOND);
        if both_switch {
            fleet.switch_mode(0, Strong);
        }
        heal(&mut fleet, 0..2, 2..5);
        fleet.cluster.advance(20 * SECOND);
        assert_eq!(has_split_logs(&fleet), both_switch);
        assert_eq!(fleet.cluster.read(0, "old voters").is_some(), !both_switch);
    }
}

/// Two of five voters stay away for longer than `SHRINK_AFTER`. The set shrinks to three, which tolerates one more
/// failure, and grows again when they return.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn voters_shrink_to_three_when_visitors_leave() {
    for shuts_down_cleanly in [true, false] {
        let mut fleet = Fleet::new(5, Some(Strong));
        fleet.assert_healthy_in(Strong);
        assert_eq!(voter_count(&fleet, 0), 5);
        for visitor in 3..5 {
            if shuts_down_cleanly { fleet.shut_down(visitor) } else { fleet.crash(visitor) }
        }
        fleet.cluster.advance(14 * SECOND);
        assert_eq!(voter_count(&fleet, 0), 3);
        fleet.shut_down(2);
        fleet.cluster.advance(20 * SECOND);
        assert_eq!(voter_count(&fleet, 0), 3);
        fleet.cluster.write(0, "two of three", "1");
        (2..5).for_each(|it| fleet.start(it));
        fleet.cluster.advance(10 * SECOND);
        fleet.assert_healthy_in(Strong);
        assert_eq!(voter_count(&fleet, 0), 5);
    }
}

/// Stopping all machines is the ordinary way to change the flag. The voter set must not shrink meanwhile, or the
/// machines that stopped first could not start the cluster.
#[test]
fn any_majority_starts_after_a_prompt_shutdown() {
    let mut fleet = Fleet::new(5, Some(Strong));
    fleet.assert_healthy_in(Strong);
    for machine in 0..5 {
        fleet.shut_down(machine);
        fleet.cluster.advance(2 * SECOND);
    }
    fleet.flags.fill(Some(Eventual));
    (0..3).for_each(|it| fleet.start(it));
    fleet.await_mode(&[0, 1, 2], Eventual, 10 * SECOND);
}

/// A voter that was removed while away learns of its removal, even from voters that have no quorum.
#[test]
fn a_removed_voter_follows_the_cluster_without_a_quorum() {
    let mut fleet = eventual_fleet(3, ONCE_STRONG);
    // Let tombstone collection finish first. A tombstone that is collected while machine 2 is away would make it
    // resync, and this test is about a return without a resync.
    fleet.cluster.advance(30 * SECOND);
    fleet.crash(2);
    assert!(matches!(fleet.cluster.switch_without(0, Strong, &[2]), Switched::Done { .. }));
    fleet.cluster.advance(5 * SECOND);
    (0..2).for_each(|it| fleet.crash(it));
    (1..3).for_each(|it| fleet.start(it));
    fleet.await_mode(&[2], Strong, 5 * SECOND);
    fleet.cluster.advance(5 * SECOND);
    // The removed voter makes no further writes while it waits for a quorum.
    let writes = fleet.shard(2).vector().dots();
    fleet.cluster.advance(5 * SECOND);
    assert_eq!((fleet.shard(2).vector().dots(), fleet.shard(2).has_quorum()), (writes, false));
    fleet.start(0);
    fleet.cluster.advance(10 * SECOND);
    fleet.assert_healthy_in(Strong);
    assert_eq!(voter_count(&fleet, 2), 3);
}

#[test]
fn an_explicit_voter_count_does_not_shrink() {
    let mut fleet = Fleet::new(5, Some(Strong));
    let order = SwitchOrder { voters: Some(5), ..SwitchOrder::to(Strong) };
    fleet.cluster.request(1, Request::Switch(&order));
    fleet.assert_healthy_in(Strong);
    fleet.restart(1, Some(Strong));
    (3..5).for_each(|it| fleet.shut_down(it));
    fleet.cluster.advance(20 * SECOND);
    assert_eq!(voter_count(&fleet, 0), 5);
}

/// Members that have shut down cleanly do not count in the majority that retiring needs. So the servers can retire the
/// visitors even if they are outnumbered.
#[test]
fn remaining_members_retire_any_number_of_visitors() {
    for (servers, visitors) in [(3, 3), (1, 3), (2, 5)] {
        let mut fleet = eventual_fleet(servers + visitors, NEVER_STRONG);
        fleet.cluster.keep_no_backlog();
        (servers..servers + visitors).for_each(|it| fleet.shut_down(it));
        fleet.retire_absent_members(&[0]);
        assert_eq!((active_count(&fleet, 0), fleet.shard(0).store().tombstones()), (servers, 0));
    }
}

/// Three of seven members suffice to switch by flag, because the other four have shut down cleanly.
#[test]
fn remaining_members_toggle_the_mode_by_flag() {
    let mut fleet = eventual_fleet(7, NEVER_STRONG);
    (3..7).for_each(|it| fleet.shut_down(it));
    (0..3).for_each(|it| fleet.restart(it, Some(Strong)));
    fleet.await_mode(&[0, 1, 2], Strong, 10 * SECOND);
}

/// Four visitors shut down, and start again where they cannot reach the three servers. They are the larger side, but
/// the servers no longer count them and may act without them. So the visitors must not act for the cluster too.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn returned_visitors_neither_retire_the_servers_nor_switch_without_them() {
    let mut fleet = eventual_fleet(7, NEVER_STRONG);
    (3..7).for_each(|it| fleet.shut_down(it));
    partition(&mut fleet, 0..3, 3..7);
    (3..7).for_each(|it| fleet.start(it));
    fleet.retire_absent_members(&[0, 3]);
    assert_eq!((active_count(&fleet, 0), active_count(&fleet, 3)), (3, 7));
    (3..7).for_each(|it| fleet.restart(it, Some(Strong)));
    fleet.cluster.advance(20 * SECOND);
    assert!(!fleet.shard(3).is_strong_mode());
    assert!(
        fleet.shard(3).describe_flag_blocker().unwrap().contains("shows how to leave them out")
    );
}

/// After a shutdown and a start in any order, all members count towards majorities again.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_cluster_that_was_shut_down_starts_in_any_order() {
    for seed in 0..8 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mode = if seed % 2 == 0 { Strong } else { Eventual };
        let mut fleet = Fleet::new(5, Some(mode));
        fleet.assert_healthy_in(mode);
        let mut order: Vec<_> = (0..5).collect();
        for is_start in [false, true] {
            rng.shuffle(&mut order);
            for machine in &order {
                if is_start {
                    fleet.start(*machine)
                } else {
                    fleet.shut_down(*machine)
                }
                fleet.cluster.advance(Duration::from_millis([0, 300, 8_000][rng.usize(..3)]));
            }
        }
        fleet.cluster.advance(10 * SECOND);
        fleet.assert_healthy_in(mode);
        fleet.crash(order[0]);
        fleet.retire_absent_members(&order[1..2]);
        assert_eq!(active_count(&fleet, order[1]), 4, "seed {seed}");
    }
}

/// Members stop and start at random points of switches that leave them out, and that several members request at once.
/// The first member always runs, so the cluster has one history and must settle without an operator.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn switches_among_changing_members_lose_no_strong_write() {
    (0..12).for_each(switch_among_changing_members);
}

/// The same on more seeds.
#[test]
#[ignore = "takes minutes"]
fn switches_among_changing_members_on_many_seeds_for_minutes() {
    (12..150).for_each(switch_among_changing_members);
}

fn switch_among_changing_members(seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut fleet = eventual_fleet(5, ONCE_STRONG);
    let (mut down, mut writes) = (Vec::new(), Vec::new());
    for step in 0..40 {
        let machine = rng.usize(..5);
        // Start or stop the machine, request a switch to either mode, or write.
        match (rng.u8(..6), down.contains(&machine)) {
            (0 | 1, true) => {
                down.retain(|it| *it != machine);
                fleet.start(machine);
            }
            (_, true) => {}
            (0 | 1, false) if machine > 0 => {
                if rng.bool() {
                    fleet.shut_down(machine)
                } else {
                    fleet.crash(machine)
                }
                down.push(machine);
            }
            (2, _) => drop(fleet.cluster.request_switch(machine, Eventual)),
            (3, _) => {
                fleet.cluster.request_switch_without(machine, Strong, &down);
                fleet.cluster.request_switch_without(0, Strong, &down);
            }
            _ => writes.push((
                step.to_string(),
                fleet.cluster.submit_set(machine, &format!("w{step}"), "1"),
            )),
        }
        fleet.cluster.advance(Duration::from_millis([1, 5, 60, 700, 3_000][rng.usize(..5)]));
    }
    down.iter().for_each(|it| fleet.start(*it));
    fleet.cluster.advance(40 * SECOND);
    assert!(!has_split_logs(&fleet), "seed {seed}");
    for machine in 0..5 {
        let reply = fleet.cluster.try_write(machine, "last", "1");
        assert!(reply.is_written(), "seed {seed}: {reply:?}");
    }
    fleet.cluster.converge();
    // Every acknowledged write must survive. Only a write of eventual mode (an even epoch) may be an orphan.
    for (step, token) in writes {
        if let Some((stamp, _)) =
            fleet.cluster.replies.remove(&token).and_then(|it| it.last_write())
        {
            let key = format!("w{step}");
            let mut orphans = (0..5).flat_map(|it| fleet.shard(it).orphans());
            let is_orphan =
                stamp.epoch.0 % 2 == 0 && orphans.any(|it| &*it.cell.key == key.as_bytes());
            drop(orphans);
            assert!(is_orphan || fleet.cluster.read(0, &key).is_some(), "seed {seed}: {key}");
        }
    }
}
