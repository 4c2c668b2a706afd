//! Scenario tests of the replicated log and the mode switch, on in-memory shards.
//!
//! There are two harnesses. `Cluster` (`cluster_tests`) runs nodes 0, 1, … in virtual time. `Fleet` (`operator_tests`)
//! adds what an operator does: it starts machines with a `--consistency` flag, stops them and wipes them.
//!
//! A *voter id* is the name under which a node votes. A node takes a new one when it has lost its consensus records.

mod absence_tests;
mod backlog_tests;
mod batching_tests;
mod clock_tests;
mod cluster_tests;
mod command_tests;
mod damage_tests;
mod diagnosis_tests;
mod failover_tests;
mod faults_tests;
mod first_peer_tests;
mod flag_tests;
mod flush_tests;
mod fold_tests;
mod foreign_peers_tests;
mod halt_tests;
mod holes_tests;
mod late_tests;
mod linking_tests;
mod operator_tests;
mod orphans_tests;
mod recover_tests;
mod requests_tests;
mod resync_tests;
mod service_tests;
mod slow_tests;
mod start_tests;
mod switching_tests;
mod tail_tests;
mod unknown_mode_tests;
mod voter_recovery_tests;
mod voters_tests;
mod votes_tests;

use std::time::Duration;

use super::*;
use crate::protocol::command::operation::Mode;
use crate::protocol::command::operation::{
    Answer, Argument, Ends, Expiry, Keys, Moment, Only, Operation, Sets, Text,
};
use crate::protocol::model::config::Config;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::stamp::{Dot, Lamport};
use crate::protocol::model::time::Time;
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::Shard;
use crate::protocol::strong::context::View;
use crate::protocol::strong::event::{Sender, StrongInput};
use crate::protocol::wire::boundary::{Input, Output, Request};
use crate::protocol::wire::ledger::Entry;
use crate::protocol::wire::message::Message;
use crate::protocol::wire::outcome::{Failure, Outcome, Token};
use cluster_tests::{
    Cluster, TestDelivery, default_config, strong_with_voters, three_voters_without_push,
};

/// A cluster can start in strong mode, and every member then reads every other member's writes.
#[test]
fn a_cluster_starts_strong() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "a", "1");
    for node in 0..3 {
        assert_eq!(cluster.read(node, "a").as_deref(), Some("1"));
        cluster.write(node, "b", &node.to_string());
    }
    cluster.assert_all_show("b", "2");
    cluster.converge();
}

/// A non-voter forwards its clients' requests to a voter, and converges to the same data.
#[test]
fn a_non_voter_serves_clients() {
    let mut cluster = Cluster::new(5, |config| {
        config.voters = 3;
    });
    cluster.write(4, "a", "old");
    cluster.converge();
    assert_eq!(cluster.switch(4, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    for node in 0..5 {
        assert_eq!(cluster.read(node, "a").as_deref(), Some("old"));
        let text = node.to_string();
        cluster.write(node, "a", &text);
        assert_eq!(cluster.read((node + 1) % 5, "a"), Some(text));
        cluster.write(node, "a", "old");
    }
    cluster.converge();
    let written = cluster.status()[0].written;
    // Every member has received (`held`) all cells that the log has written.
    assert!(written > 0 && cluster.status().iter().all(|it| it.held == written));
    // A voter that is removed from the voter set (`VoteGivenUp`) must not report lost records (`Forgot`).
    let order = SwitchOrder { voters: Some(1), ..SwitchOrder::to(Mode::Strong) };
    cluster.request(0, Request::Switch(&order));
    cluster.run_until("one voter", |cluster| {
        let removals = cluster.events.iter().filter(|(_, it)| *it == StrongEvent::VoteGivenUp);
        removals.count() == 2
    });
    assert!(cluster.events.iter().all(|(_, it)| *it != StrongEvent::Forgot));
}

/// Repeated switches in both directions lose no write.
#[test]
fn a_cluster_switches_both_ways() {
    let mut cluster = Cluster::new(3, default_config);
    for round in 0..6u32 {
        let key = format!("key{round}");
        cluster.write(round as usize % 3, &key, "eventual");
        let outcome = cluster.switch(round as usize % 3, Mode::Strong);
        assert_eq!(outcome, Switched::Done { epoch: Epoch(2 * round + 1) });
        assert_eq!(cluster.read((round as usize + 1) % 3, &key).as_deref(), Some("eventual"));
        cluster.write((round as usize + 1) % 3, &key, "strong");
        let outcome = cluster.switch((round as usize + 2) % 3, Mode::Eventual);
        assert_eq!(outcome, Switched::Done { epoch: Epoch(2 * round + 2) });
        cluster.converge();
        cluster.assert_all_show(&key, "strong");
    }
}

/// Any one of three voters may crash and return. Without a majority, writes are refused with `NoQuorum`.
#[test]
fn a_minority_may_fail() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "a", "0");
    for round in 0..9 {
        let (crashed, node) = (round % 3, (round + 1) % 3);
        cluster.stop(crashed);
        let text = round.to_string();
        cluster.write(node, "a", &text);
        cluster.start(crashed);
        assert_eq!(cluster.read(crashed, "a"), Some(text));
    }
    cluster.stop(0);
    cluster.stop(1);
    assert_eq!(cluster.try_write(2, "a", "alone"), Outcome::failed(Refusal::NoQuorum));
    cluster.start(0);
    assert_eq!(cluster.read(2, "a").as_deref(), Some("8"));
}

/// A member that was left out of a switch brings its writes back, and counts those that conflict. They merge as late
/// writes, and none becomes an orphan: "orphan" is only the value that they store. Only `b`, which strong mode has
/// written too, is a conflict.
#[test]
fn a_left_out_members_writes_merge_late() {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    cluster.write(3, "a", "old");
    cluster.write(3, "b", "old");
    cluster.converge();
    (0..3).for_each(|other| cluster.disconnect(3, other));
    cluster.write(3, "a", "orphan");
    cluster.write(3, "b", "orphan");
    cluster.write(3, "new", "orphan");
    let refused = cluster.switch(0, Mode::Strong);
    assert_eq!(refused, Switched::Unreachable { nodes: vec![Cluster::id(3)] });
    assert_eq!(cluster.switch_without(0, Mode::Strong, &[3]), Switched::Done { epoch: Epoch(1) });
    cluster.write(1, "b", "strong");
    (0..3).for_each(|other| cluster.connect(3, other));
    cluster.converge_after(Duration::from_secs(10));
    assert_eq!(cluster.orphans_and_conflicts(3), (0, 1));
    assert_eq!(cluster.read(0, "a").as_deref(), Some("orphan"), "it had not been touched since");
    assert_eq!(cluster.read(0, "b").as_deref(), Some("strong"));
    assert_eq!(cluster.read(0, "new").as_deref(), Some("orphan"));
}

/// A voter that has lost its disk rejoins under a new voter id, and recovers all data.
#[test]
fn a_voter_that_lost_its_disk_rejoins_under_a_new_id() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "a", "1");
    cluster.stop(1);
    cluster.disks[1].clear();
    cluster.write(0, "a", "2");
    cluster.start(1);
    cluster.advance(Duration::from_secs(10));
    let status = &cluster.status()[1];
    assert!(status.following, "{:#?}", cluster.status());
    assert_eq!(status.voters.len(), 3);
    cluster.stop(0);
    assert_eq!(cluster.read(1, "a").as_deref(), Some("2"));
    cluster.write(1, "a", "3");
}

// The following tests each check one quoted claim about strong consistency from the course that this project teaches.

/// "When a client has its reply, every replica that a client can read answers with that value."
#[test]
fn every_replica_returns_an_acknowledged_write() {
    let mut cluster = Cluster::new(5, strong_with_voters::<5>);
    for round in 0..10usize {
        let text = round.to_string();
        cluster.write(round % 5, "note", &text);
        cluster.assert_all_show("note", &text);
    }
}

/// "Actions are deterministic: replicas that execute the same log come to the same state", for any operations and
/// through any member.
#[test]
fn the_same_log_gives_the_same_state() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    let mut rng = fastrand::Rng::with_seed(11);
    for number in 0..200u64 {
        let (node, key) = (rng.usize(..3), [b'a' + rng.u8(..4)]);
        let value = number.to_string();
        let (key, value) = (Argument(&key), Argument(value.as_bytes()));
        let operation = match rng.usize(..8) {
            0 => Operation::Text(Text::Append { key, value }),
            1 => Operation::Text(Text::Add { key, by: 3 }),
            2 => Operation::Keys(Keys::Delete(vec![key])),
            // This operation depends on the random seed.
            3 => Operation::Sets(Sets::Pop(Argument(b"set"), Some(1))),
            4 => Operation::Sets(Sets::Add(Argument(b"set"), vec![key, value])),
            // This operation depends on the clock.
            5 => {
                let (expires, only) = (Ends::After(i64::from(rng.u8(..))), Only::Always);
                Operation::Keys(Keys::Expire { key, ends: expires, only })
            }
            _ => Operation::set(key, value, Expiry::None),
        };
        cluster.submit(node, &operation);
        if rng.usize(..10) == 0 {
            cluster.advance(Duration::from_millis(3));
        }
    }
    cluster.advance(Duration::from_secs(2));
    cluster.assert_same_log_point();
}

/// "The log lets a replica that is out of date recover", even if the others have truncated the entries that it lacks.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_log_brings_a_replica_back_that_was_away() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "note", "before");
    // Small values stay in the log, and large ones force a truncation, so the second return needs a state transfer.
    for (round, bytes) in [10, 60_000].into_iter().enumerate() {
        cluster.stop(2);
        for number in 0..500 {
            cluster.submit_set(round, "note", &number.to_string().repeat(bytes / 3));
            cluster.advance(Duration::from_millis(2));
        }
        cluster.write(round, "note", &format!("after {bytes}"));
        cluster.start(2);
        assert_eq!(cluster.read(2, "note"), Some(format!("after {bytes}")));
        cluster.converge();
    }
    assert!(cluster.has_caught_up(2), "the second return needs a state transfer");
}

/// "2f+1 replicas survive f failures", with f = 2, for every ordered pair of nodes in turn.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn five_voters_survive_any_two_failures() {
    let mut cluster = Cluster::new(5, strong_with_voters::<5>);
    cluster.write(0, "note", "before");
    let pairs = (0..5usize).flat_map(|one| (0..5).map(move |other| (one, other)));
    for (one, other) in pairs.filter(|(one, other)| one != other) {
        let node = (0..5).find(|node| *node != one && *node != other).unwrap();
        cluster.stop(one);
        cluster.stop(other);
        let text = format!("without {one} and {other}");
        cluster.write(node, "note", &text);
        cluster.start(other);
        assert_eq!(cluster.read(other, "note"), Some(text.clone()));
        cluster.start(one);
        assert_eq!(cluster.read(one, "note"), Some(text));
    }
}

impl Outcome {
    /// Whether the task has succeeded and written cells.
    fn is_written(&self) -> bool {
        !self.is_error() && !self.written.is_empty()
    }
}

impl crate::protocol::shard::Shard {
    fn strong_view(&self) -> View<'_> {
        self.strong().view(self.state(), self.gossip(), self.roster(), None)
    }

    pub(crate) fn hard_state_mut(&mut self) -> &mut HardState {
        &mut self.strong_mut().hard_state
    }
}
