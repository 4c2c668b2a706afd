//! Tests of quorum-loss recovery (`quorumor recover`), and of how the members that it left behind behave afterwards.
//!
//! The *survivors* merge their data and begin a new generation. An old member that meets them is *superseded*: it keeps
//! its data but refuses requests, until the operator wipes it.

use super::*;
use crate::protocol::strong::generation::{RecoveryPlan, RecoveryRefused};
use crate::protocol::wire::event::Notice;

const MODES: [Mode; 2] = [Mode::Strong, Mode::Eventual];
/// Long enough for members to meet, resync and rejoin the voters.
const SETTLE_TIME: Duration = Duration::from_secs(15);

impl Cluster {
    /// Starts a recovery at a node, as `quorumor recover` does. The new generation will be in the mode `to`.
    fn begin_recovery(&mut self, node: usize, to: Mode) -> Result<RecoveryPlan, RecoveryRefused> {
        self.step(node, |shard, now, output| {
            shard.plan_recovery(Some(to)).inspect(|plan| shard.begin_recovery(now, plan, output))
        })
    }

    /// Runs a recovery at a node until it is complete.
    pub(super) fn recover_to(&mut self, node: usize, to: Mode) {
        self.begin_recovery(node, to).unwrap();
        self.run_until("recovered", |it| !it.shard(node).is_recovering());
        assert_eq!(self.shard(node).mode(), to);
    }

    /// Whether a node's own store has the key. This works even if the node refuses requests.
    fn holds_key(&self, node: usize, key: &str) -> bool {
        self.shard(node).reader().contains(key.as_bytes(), WallTime(0))
    }
}

/// Node 0 recovers alone, and then writes one key and deletes another. The old members return, and no data passes in
/// either direction. Once they are wiped, they join the new generation.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn old_members_neither_overwrite_nor_wipe_and_rejoin_empty() {
    for (mode, retires) in MODES.into_iter().flat_map(|mode| [(mode, false), (mode, true)]) {
        let mut cluster = Cluster::new(3, strong_with_voters::<3>);
        cluster.write(0, "deleted", "v");
        cluster.converge();
        cluster.stop(1);
        assert_eq!(cluster.begin_recovery(0, mode), Err(RecoveryRefused::HasQuorum));
        cluster.stop(2);
        for node in [1, 2].into_iter().filter(|_| retires) {
            cluster.request(0, Request::Retire { node: Cluster::id(node) });
        }
        cluster.recover_to(0, mode);
        cluster.write(0, "new", "v");
        cluster.submit_delete(0, &[b"deleted"]);
        cluster.advance(SETTLE_TIME);
        cluster.stop(0);
        (0..3).rev().for_each(|node| cluster.start(node));
        cluster.advance(SETTLE_TIME);
        assert_eq!(cluster.shard(0).strong_view().members_without(&[]), [Cluster::id(0)]);
        for node in [1, 2] {
            assert!(cluster.holds_key(node, "deleted") && !cluster.holds_key(node, "new"));
            assert_eq!(cluster.begin_recovery(node, mode), Err(RecoveryRefused::Superseded));
            assert_eq!(cluster.try_write(node, "stale", "v"), Outcome::failed(Refusal::NoQuorum));
            let is_advice = |(from, notice): &&(NodeId, Notice)| {
                *from == Cluster::id(node)
                    && matches!(notice, Notice::Warning(text) if text.contains("To rejoin"))
            };
            assert_eq!(cluster.notices.iter().filter(is_advice).count(), 1);
        }
        for node in [1, 2] {
            cluster.restart_empty(node);
            cluster.advance(SETTLE_TIME);
        }
        cluster.converge();
        cluster.stop(0);
        assert_eq!(cluster.read(1, "new").as_deref(), Some("v"));
        assert_eq!(cluster.read(2, "deleted"), None);
    }
}

/// Each member, even the non-voter, syncs a write within 100 ms, so a recovery at that member alone keeps it.
#[test]
fn any_one_member_keeps_a_write_from_just_before_a_power_cut() {
    for survivor in 0..4 {
        let mut cluster = Cluster::new(4, strong_with_voters::<3>);
        cluster.converge();
        cluster.write(0, "last", "v");
        cluster.advance(Duration::from_millis(100));
        cluster.cut_power();
        cluster.start(survivor);
        cluster.advance(Duration::from_secs(1));
        cluster.recover_to(survivor, Mode::Strong);
        assert_eq!(cluster.read(survivor, "last").as_deref(), Some("v"), "at {survivor}");
    }
}

/// Starts five voters, of which nodes 0 and 1 survive. Only node 1 has the key `late`.
fn two_survivors_of_five() -> Cluster {
    let mut cluster = Cluster::new(5, strong_with_voters::<5>);
    cluster.write(0, "early", "v");
    cluster.stop(0);
    cluster.write(1, "late", "v");
    (2..5).for_each(|node| cluster.stop(node));
    cluster.start(0);
    cluster.advance(Duration::from_millis(50));
    assert!(!cluster.holds_key(0, "late"));
    cluster
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn survivors_merge_their_data_despite_a_restart_at_any_point() {
    for mode in MODES {
        for (millis, restarted_node) in
            [0, 1, 2, 4, 9, 50, 51, 200].into_iter().flat_map(|it| [(it, 0), (it, 1)])
        {
            let mut cluster = two_survivors_of_five();
            assert_eq!(cluster.begin_recovery(0, mode).unwrap().left_behind.len(), 3);
            cluster.advance(Duration::from_millis(millis));
            cluster.restart(restarted_node);
            cluster.advance(Duration::from_secs(3));
            for node in 0..2 {
                assert_eq!(
                    cluster.read(node, "late").as_deref(),
                    Some("v"),
                    "{millis} {restarted_node}"
                );
                cluster.write(node, "next", "v");
                assert_eq!(cluster.shard(node).mode(), mode);
            }
            cluster.converge();
        }
    }
}

/// One of two survivors crashes during the merge. If it had begun the recovery, the operator repeats that at the other.
/// Otherwise the recovery ends without it.
#[test]
fn a_recovery_outlives_the_loss_of_either_survivor() {
    for (lost, remaining) in [(0, 1), (1, 0)] {
        let mut cluster = two_survivors_of_five();
        cluster.begin_recovery(0, Mode::Strong).unwrap();
        cluster.run_until("joined", |it| it.shard(1).is_recovering());
        assert_eq!(cluster.begin_recovery(1, Mode::Strong), Err(RecoveryRefused::Underway));
        cluster.stop(lost);
        if lost == 0 {
            cluster.recover_to(1, Mode::Strong);
        }
        cluster.advance(SETTLE_TIME);
        assert_eq!(cluster.read(remaining, "early").as_deref(), Some("v"));
    }
}

/// Two of three members crash at each millisecond of a switch to strong mode, and the third recovers alone.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_survivor_recovers_from_every_step_of_a_switch() {
    let mut fenced_cases = 0;
    for (millis, is_first_switch) in (0..30).flat_map(|it| [(it, true), (it, false)]) {
        let mut cluster = Cluster::new(3, default_config);
        if !is_first_switch {
            MODES.into_iter().for_each(|mode| drop(cluster.switch(0, mode)));
        }
        cluster.write(0, "k", "old");
        cluster.converge();
        cluster.request_switch(1, Mode::Strong);
        cluster.advance(Duration::from_millis(millis));
        (1..3).for_each(|node| cluster.stop(node));
        fenced_cases += usize::from(cluster.shard(0).strong_view().is_fenced());
        cluster.recover_to(0, MODES[millis as usize % 2]);
        assert_eq!(cluster.read(0, "k").as_deref(), Some("old"));
        cluster.write(0, "k", "new");
        (1..3).for_each(|node| cluster.start(node));
        cluster.advance(Duration::from_secs(2));
        assert_eq!(cluster.read(0, "k").as_deref(), Some("new"));
        assert!(
            (1..3).all(|node| cluster.shard(node).is_superseded() && cluster.holds_key(node, "k"))
        );
    }
    // In some cases the survivor must have been fenced for the switch when the others crashed.
    assert!(fenced_cases > 1);
}

/// Node 0 recovers while the two other voters still serve on their side of a partition. The new node 3 links with both
/// sides. It joins the new generation, passes no data between the sides, and the old voters learn that they are
/// superseded.
#[test]
fn a_superseded_majority_stops_and_a_new_node_does_not_bridge_generations() {
    for mode in MODES {
        let mut cluster = Cluster::partly_started(4, 3, strong_with_voters::<3>);
        cluster.write(0, "both", "v");
        (1..3).for_each(|node| cluster.disconnect(0, node));
        cluster.recover_to(0, mode);
        cluster.write(0, "new", "v");
        cluster.write(1, "old", "v");
        cluster.start(3);
        cluster.advance(SETTLE_TIME);
        for (node, is_in_new_generation) in [true, false, false, true].into_iter().enumerate() {
            assert_eq!(cluster.holds_key(node, "new"), is_in_new_generation);
            assert_eq!(cluster.holds_key(node, "old"), !is_in_new_generation);
            assert_eq!(cluster.shard(node).is_superseded(), !is_in_new_generation);
        }
        // The operator can still choose the old side, after stopping the new one.
        [0, 3].into_iter().for_each(|node| cluster.stop(node));
        cluster.recover_to(1, mode);
        [0, 3].into_iter().for_each(|node| cluster.start(node));
        cluster.advance(SETTLE_TIME);
        assert_eq!(cluster.read(2, "old").as_deref(), Some("v"));
        assert_eq!(cluster.read(3, "old"), None);
    }
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_recovery_is_possible_if_most_voters_are_up_without_their_records() {
    for (wipes, coordinator) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let mut cluster = Cluster::new(3, strong_with_voters::<3>);
        (0..20).for_each(|key| cluster.write(0, &key.to_string(), "v"));
        (1..3).for_each(|node| cluster.stop(node));
        (1..3).for_each(|node| {
            if wipes { cluster.restart_empty(node) } else { cluster.start_with_journal_hole(node) }
        });
        cluster.advance(SETTLE_TIME);
        cluster.recover_to(coordinator, Mode::Strong);
        cluster.advance(SETTLE_TIME);
        cluster.stop(coordinator);
        assert!((0..20).all(|key| cluster.read(2, &key.to_string()).is_some()));
    }
}

#[test]
fn a_survivor_with_a_damaged_journal_keeps_what_it_could_read() {
    let mut cluster = Cluster::partly_started(4, 3, strong_with_voters::<3>);
    (0..20).for_each(|key| cluster.write(0, &key.to_string(), "v"));
    (0..3).for_each(|node| cluster.stop(node));
    cluster.start_with_journal_hole(0);
    cluster.recover_to(0, Mode::Strong);
    cluster.start(3);
    cluster.advance(SETTLE_TIME);
    assert_eq!(cluster.read(3, "19").as_deref(), Some("v"));
}

/// Repeated recoveries with random survivors, while messages are lost, duplicated and replayed late.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn repeated_recoveries_keep_what_any_survivor_held() {
    for seed in 0..8 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut cluster = Cluster::new(5, strong_with_voters::<5>);
        let mut kept = Vec::new();
        for round in 1..=3 {
            let mut nodes = [0, 1, 2, 3, 4];
            rng.shuffle(&mut nodes);
            let (survivors, lost) = nodes.split_at(rng.usize(1..=2));
            kept.push(format!("before {round}"));
            cluster.write(survivors[survivors.len() - 1], &format!("before {round}"), "v");
            let mut faults = rng.fork();
            cluster.network = Box::new(move |_, _, _| match faults.u8(..10) {
                0 => TestDelivery::Lost,
                1 => TestDelivery::Twice,
                2 | 3 => TestDelivery::ReplayedLater,
                _ => TestDelivery::Arrives,
            });
            lost.iter().for_each(|node| cluster.stop(*node));
            cluster.recover_to(survivors[0], MODES[rng.usize(..2)]);
            kept.push(format!("after {round}"));
            cluster.write(survivors[0], &format!("after {round}"), "v");
            lost.iter().for_each(|node| cluster.start(*node));
            cluster.advance(Duration::from_secs(3));
            cluster.release_messages();
            cluster.run_until("old members stop", |cluster| {
                lost.iter().all(|node| cluster.shard(*node).is_superseded())
            });
            cluster.advance(Duration::from_millis(50));
            lost.iter().for_each(|node| cluster.restart_empty(*node));
            cluster.run_until("five voters", |cluster| {
                // `joins` marks a voter that is still being added.
                let full_voters = |status: &StrongStatus| {
                    status.voters.iter().filter(|voter| !voter.joins).count()
                };
                cluster.status().iter().all(|status| status.following && full_voters(status) == 5)
            });
            cluster.converge();
            for node in nodes {
                assert_eq!(
                    cluster.shard(node).hard_state().lineage.generation.number,
                    round,
                    "seed {seed}"
                );
                assert!(kept.iter().all(|key| cluster.holds_key(node, key)), "seed {seed}");
            }
        }
    }
}
