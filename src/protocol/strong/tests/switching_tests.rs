//! Tests of the mode switch under concurrent requests, membership changes and failures, and of the bootstrap of the
//! first voters.
//!
//! The voter that *drives* a switch first fences all members, so that they stop writing. The voters then *drain*: they
//! fetch all writes, and report `Drained`. Many tests stall a switch by delaying or losing those reports
//! (`on_drained`).
//!
//! In a bootstrap, the *initiator* proposes the voters with `Bootstrap`. Members consent with `BootstrapConsent`, and
//! `CancelBootstrap` cancels the proposal. `bootstrap_group` bootstraps by a switch to strong mode. With
//! `Mode::Eventual` it then switches back, which leaves the cluster in epoch 2.

use super::*;
use crate::protocol::command::operation::{Ends, Mode};
use crate::protocol::model::digest::Digest;

/// A left-out member's write that arrives after strong mode has begun loses to a strong write of the same key.
#[test]
fn a_late_write_loses_to_a_strong_write() {
    let mut cluster = Cluster::new(3, default_config);
    cluster.write(0, "k", "old");
    cluster.converge();
    (0..2).for_each(|other| cluster.disconnect(2, other));
    cluster.write(2, "k", "straggler");
    cluster.in_flight.clear();
    // The messages in flight are lost, so node 2's write arrives only when it reconnects.
    assert_eq!(cluster.switch_without(0, Mode::Strong, &[2]), Switched::Done { epoch: Epoch(1) });
    cluster.write(0, "k", "strong");
    (0..2).for_each(|other| cluster.connect(2, other));
    cluster.converge_after(Duration::from_secs(10));
    cluster.assert_all_show("k", "strong");
    assert_eq!(cluster.orphans_and_conflicts(2), (0, 1));
}

/// A write with a huge Lamport counter does not beat a write of a later epoch.
#[test]
fn a_huge_counter_does_not_beat_a_later_epoch() {
    let mut cluster = Cluster::new(3, default_config);
    cluster.shards[1].as_mut().unwrap().state_mut().raise_lamport(Lamport(1 << 43));
    cluster.write(1, "k", "huge");
    cluster.converge();
    cluster.shards[2].as_mut().unwrap().state_mut().raise_lamport(Lamport(1 << 20));
    assert_eq!(cluster.switch(2, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    cluster.write(0, "k", "strong");
    cluster.assert_all_show("k", "strong");
    assert_eq!(cluster.switch(0, Mode::Eventual), Switched::Done { epoch: Epoch(2) });
    cluster.assert_all_show("k", "strong");
    cluster.write(2, "k", "eventual");
    cluster.converge();
    cluster.assert_all_show("k", "eventual");
}

/// If voters store different cells under the same dots, and no majority agrees, the switch is aborted. If only one
/// voter differs, the strong epoch may still begin, and that voter then resyncs from the others.
#[test]
fn different_fingerprints_abort_a_switch() {
    for corrupted in [&[0usize, 1][..], &[1]] {
        let mut cluster = Cluster::new(3, default_config);
        cluster.write(0, "k", "value");
        cluster.converge();
        for node in corrupted {
            let corrupt_value = format!("rotten {node}");
            let shard = cluster.shards[*node].as_mut().unwrap();
            shard.state_mut().store_mut().corrupt(b"k", Some(corrupt_value.as_bytes()));
        }
        let switched = cluster.switch(2, Mode::Strong);
        if corrupted.len() == 2 {
            assert_eq!(switched, Switched::Aborted { epoch: Epoch(2), nodes: Vec::new() });
            cluster.write(0, "other", "goes on");
            continue;
        }
        let opened = switched == Switched::Done { epoch: Epoch(1) };
        let is_aborted = matches!(switched, Switched::Aborted { epoch: Epoch(2), .. });
        assert!(opened || is_aborted, "{switched:?}");
        cluster.converge_after(Duration::from_secs(20));
        if opened {
            assert_eq!(cluster.read(1, "k").as_deref(), Some("value"));
        }
    }
}

/// Concurrent requests for the same mode cause one switch. A dry run for the other mode is answered, and changes
/// nothing.
#[test]
fn concurrent_requests_cause_one_switch() {
    let mut cluster = Cluster::new(3, default_config);
    let tokens = [0, 1, 2, 0].map(|node| cluster.request_switch(node, Mode::Strong));
    for token in tokens {
        let reply = cluster.await_switch(token);
        let acceptable = [
            Switched::Done { epoch: Epoch(1) },
            Switched::Already { epoch: Epoch(1) },
            Switched::Underway,
        ];
        assert!(acceptable.contains(&reply), "{reply:?}");
    }
    assert!(cluster.status().iter().all(|it| it.epoch == 1), "{:?}", cluster.status());
    let dry = SwitchOrder { dry_run: true, ..SwitchOrder::to(Mode::Eventual) };
    let token = cluster.request(1, Request::Switch(&dry));
    assert!(matches!(cluster.await_switch(token), Switched::Possible { .. }));
    assert!(cluster.status().iter().all(|it| it.epoch == 1));
}

/// A majority of the voters fails during a switch. Once they are back, the switch aborts or completes, and no write is
/// lost.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_majority_that_fails_in_a_switch_loses_nothing() {
    for delay_millis in [2, 5, 8, 12, 20, 40] {
        let mut cluster = Cluster::new(3, default_config);
        cluster.write(0, "k", "kept");
        cluster.request_switch(0, Mode::Strong);
        cluster.advance(Duration::from_millis(delay_millis));
        cluster.stop(1);
        cluster.stop(2);
        cluster.advance(Duration::from_secs(20));
        cluster.start(1);
        cluster.start(2);
        cluster.converge_after(Duration::from_secs(40));
        for node in 0..3 {
            assert_eq!(cluster.read(node, "k").as_deref(), Some("kept"), "{delay_millis} ms");
        }
        cluster.write(1, "k", "goes on");
    }
}

/// A member that joins during a switch holds its requests until it knows the outcome, so it acknowledges no write that
/// would miss the switch.
#[test]
fn a_member_that_joins_during_a_switch_holds_its_writes() {
    let mut cluster = Cluster::partly_started(5, 4, |config| config.voters = 3);
    cluster.write(0, "k", "old");
    cluster.converge();
    cluster.on_drained(TestDelivery::Lost);
    let switch_token = cluster.request_switch(0, Mode::Strong);
    cluster.run_until("the drain", |cluster| {
        cluster.status().iter().take(4).all(|it| it.posture == Posture::Held)
    });
    // The new member links only with a non-voter, which knows of the switch only from its fence.
    let non_voter = (0..4).find(|node| cluster.shard(*node).hard_state().voter.is_none()).unwrap();
    cluster.cut.extend((0..4).filter(|node| *node != non_voter).map(|node| (node, 4)));
    cluster.start(4);
    cluster.advance(Duration::from_millis(20));
    let token = cluster.submit_set(4, "new", "acknowledged");
    cluster.advance(Duration::from_millis(20));
    assert!(!cluster.replies.contains_key(&token), "{:?}", cluster.replies);
    cluster.release_messages();
    cluster.cut.clear();
    (0..4).for_each(|node| cluster.connect(node, 4));
    cluster.await_switch(switch_token);
    let reply = cluster.await_reply(token);
    assert!(reply.is_written(), "{reply:?}");
    cluster.converge_after(Duration::from_secs(5));
    cluster.assert_all_show_without_orphans("new", "acknowledged");
}

/// The switch is aborted if there is a member that another voter knows of but the driver does not. That member's
/// acknowledged writes survive.
#[test]
fn an_unfenced_member_aborts_a_switch() {
    // In the second case the other voters drain, and know of the new member, before the driver does.
    for unaware in [&[0, 1][..], &[0]] {
        switch_with_unknown_member(unaware);
    }
}

/// Node 3 joins through voter 2 just before node 0 drives a switch. The `unaware` voters have not heard of node 3.
fn switch_with_unknown_member(unaware: &'static [usize]) {
    let mut cluster = Cluster::partly_started(4, 3, |config| config.eager = false);
    cluster.write(0, "k", "old");
    cluster.converge();
    cluster.bootstrap_group(Mode::Eventual);
    // The `unaware` voters do not learn of node 3 until the members are fenced.
    cluster.cut.extend([(0, 3), (1, 3)]);
    cluster.network = Box::new(|from, to, envelope| match &envelope.message {
        Message::Strong(_) => TestDelivery::Arrives,
        _ if to != 3 && (from == 2 || to == 0) && unaware.contains(&to) => TestDelivery::Held,
        _ => TestDelivery::Arrives,
    });
    cluster.start(3);
    cluster.advance(Duration::from_millis(20));
    let switch_token = cluster.request_switch(0, Mode::Strong);
    cluster.write(3, "first", "acknowledged");
    cluster.advance(Duration::from_millis(500));
    cluster.release_messages();
    let switched = cluster.await_switch(switch_token);
    assert_eq!(switched, Switched::Aborted { epoch: Epoch(4), nodes: vec![Cluster::id(3)] });
    (0..2).for_each(|node| cluster.connect(node, 3));
    cluster.advance(Duration::from_secs(5));
    let again = cluster.switch(0, Mode::Strong);
    assert_eq!(again, Switched::Done { epoch: Epoch(5) });
    cluster.converge();
    cluster.assert_all_show_without_orphans("first", "acknowledged");
}

/// A left-out member is retired only once strong mode has begun. If the switch is aborted, it stays a member and its
/// writes survive.
#[test]
fn a_member_left_out_of_an_aborted_switch_stays_active() {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    cluster.write(3, "k", "old");
    cluster.converge();
    let left_out = Cluster::id(3);
    let is_active =
        |cluster: &Cluster, node| cluster.shard(node).roster().active_origin(left_out).is_some();
    (0..3).for_each(|other| cluster.disconnect(3, other));
    cluster.write(3, "k", "meanwhile");
    cluster.on_drained(TestDelivery::Lost);
    let switched = cluster.switch_without(0, Mode::Strong, &[3]);
    let Switched::Aborted { epoch: Epoch(2), mut nodes } = switched else { panic!("{switched:?}") };
    nodes.sort_unstable();
    assert_eq!(nodes, [Cluster::id(1), Cluster::id(2)]);
    assert!((0..3).all(|node| is_active(&cluster, node)));
    (0..3).for_each(|other| cluster.connect(3, other));
    cluster.converge_after(Duration::from_secs(5));
    assert_eq!(cluster.shard(3).orphans().count(), 0);
    cluster.assert_all_show("k", "meanwhile");
    (0..3).for_each(|other| cluster.disconnect(3, other));
    cluster.release_messages();
    assert_eq!(cluster.switch_without(0, Mode::Strong, &[3]), Switched::Done { epoch: Epoch(3) });
    cluster.advance(Duration::from_secs(1));
    assert!((0..3).all(|node| !is_active(&cluster, node)));
    (0..3).for_each(|other| cluster.connect(3, other));
    cluster.converge_after(Duration::from_secs(5));
    assert!(
        (0..4).all(|node| is_active(&cluster, node)),
        "the member is back as a new incarnation"
    );
    cluster.write(3, "k", "strong");
}

/// Like any member, the primary cannot be left out while it is up. Once it is down it can be, although the log is idle
/// in eventual mode and so has not replaced it.
#[test]
fn a_primary_that_is_gone_can_be_left_out() {
    let mut cluster = Cluster::new(3, default_config);
    cluster.write(0, "k", "kept");
    cluster.converge();
    cluster.bootstrap_group(Mode::Eventual);
    let primary = cluster.status()[0].primary.unwrap();
    let node = (0..3).find(|node| Cluster::id(*node) == primary).unwrap();
    let others = [(node + 1) % 3, (node + 2) % 3];
    for other in others {
        let refused = cluster.switch_without(other, Mode::Strong, &[node]);
        assert_eq!(refused, Switched::CannotLeaveOut { node: primary });
    }
    cluster.stop(node);
    cluster.advance(Duration::from_secs(5));
    let switched = cluster.switch_without(others[0], Mode::Strong, &[node]);
    assert_eq!(switched, Switched::Done { epoch: Epoch(3) });
    cluster.write(others[1], "other", "without it");
    cluster.start(node);
    cluster.converge_after(Duration::from_secs(10));
    assert_eq!(cluster.read(node, "k").as_deref(), Some("kept"));
    assert_eq!(cluster.read(node, "other").as_deref(), Some("without it"));
}

/// A second request waits for a switch in progress and gets its outcome only if the two requests are identical. A dry
/// run, or a request that leaves out different members, is refused with the reason.
#[test]
fn only_an_identical_request_shares_a_switch() {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    (0..3).for_each(|other| cluster.disconnect(3, other));
    cluster.on_drained(TestDelivery::Held);
    let first = cluster.request_switch_without(0, Mode::Strong, &[3]);
    cluster.run_until("the drain", |cluster| !cluster.held_messages.is_empty());
    let all = SwitchOrder::to(Mode::Strong);
    let dry = SwitchOrder { without: vec![Cluster::id(3)], dry_run: true, ..all.clone() };
    for node in 0..3 {
        let token = cluster.request(node, Request::Switch(&all));
        assert_eq!(
            cluster.await_switch(token),
            Switched::LeavesOut { nodes: vec![Cluster::id(3)] }
        );
        let token = cluster.request(node, Request::Switch(&dry));
        assert_eq!(cluster.await_switch(token), Switched::Underway);
    }
    let same = cluster.request_switch_without(1, Mode::Strong, &[3]);
    cluster.release_messages();
    for token in [first, same] {
        assert_eq!(cluster.await_switch(token), Switched::Done { epoch: Epoch(1) });
    }
}

/// Messages that claim another node's voter id are ignored. A voter's messages carry the number of its last record, and
/// the forged ones claim a huge number. If the receiver believed it, it would report that number to the real voter in a
/// handshake, and that voter would conclude that it has lost records.
#[test]
fn a_member_cannot_impersonate_a_voter() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    let voter = cluster.shard(2).hard_state().voter.unwrap();
    let to = cluster.shard(0).hard_state().voter.unwrap();
    // The sender's voter id, and the number of its last record.
    let from = (voter, 1 << 40);
    let bytes = Bytes::from_static(b"rubbish");
    for message in [
        StrongMessage::Applied { from, slot: 1 << 40, wall: WallTime(0), primary: None },
        StrongMessage::Core { to, from, applied: 1 << 40, bytes },
    ] {
        let envelope = cluster.shard(1).wrap(Message::Strong(Box::new(message)));
        cluster.handle(0, Input::Message(Cluster::id(1), envelope));
    }
    cluster.disconnect(0, 2);
    cluster.connect(0, 2);
    cluster.advance(Duration::from_secs(2));
    assert_eq!(cluster.shard(2).hard_state().voter, Some(voter));
    assert!(cluster.status()[0].voters.iter().all(|it| it.applied < Some(1 << 40)));
    cluster.write(2, "k", "2");
}

/// A client that has seen a strong value never sees an older one when eventual mode begins: a member holds its requests
/// until it has all of the log's writes.
#[test]
fn reads_do_not_regress_when_eventual_mode_begins() {
    let mut cluster = Cluster::new(5, three_voters_without_push);
    cluster.write(0, "k", "old");
    cluster.converge();
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    for number in 0..20 {
        cluster.write(0, "k", &number.to_string());
    }
    assert_eq!(cluster.switch(0, Mode::Eventual), Switched::Done { epoch: Epoch(2) });
    cluster.assert_all_show("k", "19");
}

/// A key expires at all voters at once, by the log's time.
#[test]
fn the_log_decides_when_a_key_expires() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "other", "1");
    let deadline = cluster.now.as_nanos() / 1_000_000 + 500;
    cluster.execute(1, &Operation::set("k", "short", Expiry::Ends(Ends::At(deadline as i64))));
    assert_eq!(cluster.read(2, "k").as_deref(), Some("short"));
    cluster.advance(Duration::from_secs(1));
    for node in 0..3 {
        assert_eq!(cluster.read(node, "k"), None);
    }
    cluster.advance(Duration::from_secs(1));
    cluster.assert_same_log_point();
}

/// A left-out member returns with an empty disk during a switch. The switch completes or is refused, and the member
/// converges with the others.
#[test]
fn a_left_out_member_may_return_empty_during_a_switch() {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    cluster.stop(3);
    cluster.write(0, "k", "kept");
    let token = cluster.request_switch_without(0, Mode::Strong, &[3]);
    cluster.advance(Duration::from_millis(6));
    cluster.disks[3].clear();
    cluster.start(3);
    let reply = cluster.await_switch(token);
    // Node 3 may have returned before the switch began.
    let acceptable = matches!(reply, Switched::Done { .. } | Switched::CannotLeaveOut { .. });
    assert!(acceptable, "{reply:?}");
    cluster.advance(Duration::from_secs(15));
    let switched = cluster.switch(1, Mode::Strong);
    assert!(matches!(switched, Switched::Done { .. } | Switched::Already { .. }), "{switched:?}");
    cluster.converge();
    assert_eq!(cluster.read(3, "k").as_deref(), Some("kept"));
    cluster.write(3, "k", "from the new one");
    assert_eq!(cluster.read(0, "k").as_deref(), Some("from the new one"));
}

/// The delays, in milliseconds after a switch request, at which tests inject an event. They range from before the log
/// has prepared the switch until after it has opened the epoch.
const DELAYS_MILLISECONDS: [u64; 9] = [0, 1, 2, 4, 6, 8, 12, 20, 40];

/// A voter or non-voter leaves during a switch, and stops as soon as the others no longer need it. The switch completes
/// or aborts, and the leaver's acknowledged writes survive.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_member_that_leaves_during_a_switch_loses_no_write() {
    for (delay_millis, leaver) in DELAYS_MILLISECONDS
        .into_iter()
        .flat_map(|delay_millis| (0..4).map(move |node| (delay_millis, node)))
    {
        let mut cluster = Cluster::new(4, |config| config.voters = 3);
        let others: Vec<usize> = (0..4).filter(|node| *node != leaver).collect();
        cluster.write(leaver, "k", "kept");
        let switch_token = cluster.request_switch(others[0], Mode::Strong);
        cluster.advance(Duration::from_millis(delay_millis));
        cluster.request(leaver, Request::Leave);
        cluster.run_until("the member is no longer needed", |cluster| {
            let leaving_shard = cluster.shard(leaver);
            let has_its_writes =
                |node: &usize| cluster.shard(*node).vector().covers(leaving_shard.vector());
            !leaving_shard.has_vote() && others.iter().any(has_its_writes)
        });
        cluster.stop(leaver);
        assert_switch_completes(&mut cluster, switch_token, &others);
    }
}

/// A member that crashes during a switch and is retired blocks neither this switch nor the next. It returns in a new
/// incarnation.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_member_that_is_retired_during_a_switch_blocks_nothing() {
    for (delay_millis, dead) in DELAYS_MILLISECONDS
        .into_iter()
        .flat_map(|delay_millis| (0..4).map(move |node| (delay_millis, node)))
    {
        let mut cluster = Cluster::new(4, |config| config.voters = 3);
        let others: Vec<usize> = (0..4).filter(|node| *node != dead).collect();
        cluster.write(dead, "k", "kept");
        cluster.converge();
        let switch_token = cluster.request_switch(others[0], Mode::Strong);
        cluster.advance(Duration::from_millis(delay_millis));
        cluster.stop(dead);
        cluster.request(others[1], Request::Retire { node: Cluster::id(dead) });
        assert_switch_completes(&mut cluster, switch_token, &others);
        cluster.start(dead);
        cluster.converge_after(Duration::from_secs(10));
        assert_eq!(
            cluster.read(dead, "k").as_deref(),
            Some("strong"),
            "{dead} at {delay_millis} ms"
        );
    }
}

/// Asserts that the switch or its retry completes, and that the `others` then serve all earlier data in strong mode.
fn assert_switch_completes(cluster: &mut Cluster, switch_token: Token, others: &[usize]) {
    let switched = cluster.await_switch(switch_token);
    if !matches!(switched, Switched::Done { .. }) {
        let again = cluster.switch(others[1], Mode::Strong);
        assert!(matches!(again, Switched::Done { .. }), "{switched:?}, then {again:?}");
    }
    for node in others {
        assert_eq!(cluster.read(*node, "k").as_deref(), Some("kept"), "at {node}");
        assert_eq!(cluster.shard(*node).orphans().count(), 0);
    }
    cluster.write(others[2], "k", "strong");
}

/// A member has crashed unnoticed just before the switch, and is detected as down while the driver waits for its fence.
/// The switch aborts early, so clients do not wait for the full timeout.
#[test]
fn a_dead_member_aborts_a_switch_early() {
    let mut cluster = Cluster::new(3, default_config);
    cluster.bootstrap_group(Mode::Eventual);
    // Unlike `stop`, this does not tell the peers.
    cluster.shards[2] = None;
    let (switch_token, began) = (cluster.request_switch(0, Mode::Strong), cluster.now);
    cluster.run_until("fences", |cluster| {
        (0..2).all(|node| cluster.shard(node).strong_view().is_fenced())
    });
    (0..2).for_each(|node| cluster.handle(node, Input::PeerDown(Cluster::id(2))));
    let nodes = vec![Cluster::id(2)];
    assert_eq!(cluster.await_switch(switch_token), Switched::Aborted { epoch: Epoch(4), nodes });
    assert!(cluster.now.since(began) < Duration::from_secs(3));
    let is_named = |(_, event): &(NodeId, StrongEvent)| matches!(event, StrongEvent::Away { nodes } if *nodes == [Cluster::id(2)]);
    assert!(cluster.events.iter().any(is_named));
    cluster.write(1, "k", "goes on");
}

/// A non-voter changes the number of voters of a running cluster, in either mode. The voter set grows and shrinks, down
/// to one voter, and writes keep succeeding.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_voter_count_can_change_at_runtime() {
    let mut cluster = Cluster::new(5, |config| config.voters = 1);
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    let mut epoch = Epoch(1);
    for (round, voters) in [5, 3, 1, 4, 1, 9].into_iter().enumerate() {
        // With five voters there is no non-voter, so node 0 asks.
        let requester = (0..5).find(|node| !cluster.shard(*node).has_vote()).unwrap_or_default();
        let starts_eventual = round % 2 == 1;
        if starts_eventual {
            epoch.0 += 2;
            let switched_back = Switched::Done { epoch: Epoch(epoch.0 - 1) };
            assert_eq!(cluster.switch(requester, Mode::Eventual), switched_back);
        }
        let order = SwitchOrder { voters: Some(voters), ..SwitchOrder::to(Mode::Strong) };
        let switch_token = cluster.request(requester, Request::Switch(&order));
        let switched = cluster.await_switch(switch_token);
        let is_as_wanted = match switched {
            Switched::Done { epoch: begun } => starts_eventual && begun == epoch,
            Switched::Already { epoch: present } => !starts_eventual && present == epoch,
            _ => false,
        };
        assert!(is_as_wanted, "{voters} voters: {switched:?}");
        // The number is rounded down to an odd one, and capped by the five members.
        let wanted = [0, 1, 1, 3, 3, 5, 5, 5, 5, 5][voters as usize];
        cluster.run_until("that many voters", |cluster| {
            let votes = |node: &usize| cluster.shard(*node).has_vote();
            let count = (0..5).filter(votes).count();
            count == wanted && cluster.status().iter().all(|it| it.voters.len() == wanted)
        });
        let value = format!("at {voters} voters");
        cluster.write(round % 5, "k", &value);
        assert_eq!(cluster.read((round + 2) % 5, "k"), Some(value));
    }
}

/// Invalid messages from a member change nothing, and never reach the log.
#[test]
fn invalid_messages_are_ignored() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    let call = Call {
        age: None,
        lacks_space: false,
        operation: b"\xff\xff".to_vec(),
        moment: Moment::default(),
        in_order: false,
        run: 0,
        ticket: None,
        author: None,
    };
    let to = cluster.shard(0).hard_state().voter.unwrap();
    let from = (Voter(77), 9);
    // An unknown voter, an undecodable call, a far epoch, a second voter id for one node, and an unknown bootstrap.
    for message in [
        StrongMessage::Core { to, from, applied: 1 << 60, bytes: Bytes::from_static(b"rubbish") },
        StrongMessage::Forward { calls: vec![(1, call.clone()), (1, call)], anew: false },
        StrongMessage::Fence { epoch: Epoch(9), members: vec![Cluster::id(0), Cluster::id(1)] },
        StrongMessage::Drain { epoch: Epoch(9), base: Digest(VersionVector::default()) },
        StrongMessage::AddVoter { voter: Voter(5) },
        StrongMessage::BootstrapConsent { id: [9; 16] },
        StrongMessage::CancelBootstrap { id: [9; 16] },
    ] {
        let envelope = cluster.shard(1).wrap(Message::Strong(Box::new(message)));
        cluster.handle(0, Input::Message(Cluster::id(1), envelope));
    }
    cluster.write(0, "k", "2");
    cluster.assert_all_show("k", "2");
    cluster.advance(Duration::from_secs(2));
    cluster.assert_same_log_point();
}

/// A cluster that starts in strong mode reports how many members are missing, and refuses clients after a few seconds
/// instead of holding them as for a switch. It begins once the last member arrives.
#[test]
fn a_start_waits_for_its_voters() {
    let mut cluster = Cluster::partly_started(3, 2, strong_with_voters::<3>);
    assert_eq!(cluster.shard(0).strong_status().missing_to_start, 1);
    let (token, sent_at) = (cluster.submit_set(0, "a", "early"), cluster.now);
    assert_eq!(cluster.await_reply(token), Outcome::failed(Refusal::NotBegun));
    assert!(cluster.now.since(sent_at) < Duration::from_secs(6));
    cluster.start(2);
    cluster.write(0, "a", "1");
    assert_eq!(cluster.read(2, "a").as_deref(), Some("1"));
    assert!((0..3).all(|node| cluster.shard(node).strong_status().missing_to_start == 0));
}

/// A request for eventual mode cancels the wait for a strong start at all members, including those that start later.
#[test]
fn a_pending_strong_start_can_be_cancelled() {
    let mut cluster = Cluster::partly_started(3, 2, strong_with_voters::<3>);
    assert_eq!(cluster.switch(0, Mode::Eventual), Switched::Done { epoch: Epoch(0) });
    cluster.write(0, "a", "0");
    cluster.write(1, "a", "1");
    cluster.start(2);
    cluster.write(2, "a", "2");
    cluster.converge();
    assert_eq!(cluster.switch(2, Mode::Eventual), Switched::Already { epoch: Epoch(0) });
}

/// A member that has missed the cancellation of a bootstrap does not block the next one, whichever member initiates it.
#[test]
fn a_cancelled_bootstrap_does_not_block_the_next() {
    for next_requester in 0..3 {
        let mut cluster = Cluster::new(3, default_config);
        cluster.on_strong_messages(|_, to, message| match message {
            StrongMessage::Bootstrap { .. } if to == 2 => TestDelivery::Lost,
            StrongMessage::CancelBootstrap { .. } => TestDelivery::Lost,
            _ => TestDelivery::Arrives,
        });
        let refused = cluster.switch(0, Mode::Strong);
        assert_eq!(refused, Switched::Unreachable { nodes: vec![Cluster::id(2)] });
        cluster.release_messages();
        assert!(cluster.shard(1).hard_state().initial_config.is_some());
        let done = cluster.switch(next_requester, Mode::Strong);
        assert_eq!(done, Switched::Done { epoch: Epoch(1) });
    }
}

/// Node 0's bootstrap times out, and the others miss its cancellation. Node 3 then requests the switch, and must not
/// resume that bootstrap. Node 0 has given that bootstrap up, and would cancel it again after the others had consented
/// to its voter set.
#[test]
fn only_its_initiator_resumes_a_bootstrap() {
    let mut cluster = Cluster::new(4, default_config);
    cluster.on_strong_messages(|from, _, message| match message {
        StrongMessage::BootstrapConsent { .. } if from == 2 => TestDelivery::Lost,
        StrongMessage::CancelBootstrap { .. } => TestDelivery::Lost,
        _ => TestDelivery::Arrives,
    });
    let refused = cluster.switch(0, Mode::Strong);
    assert_eq!(refused, Switched::Unreachable { nodes: vec![Cluster::id(2)] });
    // Lose the first proposal from node 3 to node 0.
    let mut has_lost_one = false;
    cluster.drop_messages(move |from, to, message| {
        matches!(message, StrongMessage::Bootstrap { .. })
            && (from, to) == (3, 0)
            && !std::mem::replace(&mut has_lost_one, true)
    });
    assert_eq!(cluster.switch(3, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    for dead in 0..4 {
        cluster.stop(dead);
        cluster.write((dead + 1) % 4, "k", &dead.to_string());
        cluster.start(dead);
    }
}

/// An initiator that has restarted resumes its bootstrap when any member requests the switch again.
#[test]
fn a_restarted_initiator_resumes_its_bootstrap() {
    for next_requester in 0..3 {
        let mut cluster = Cluster::new(3, default_config);
        cluster.drop_messages(|_, to, message| {
            to == 2 && matches!(message, StrongMessage::Bootstrap { .. })
        });
        cluster.request_switch(0, Mode::Strong);
        cluster.advance(Duration::from_millis(100));
        cluster.restart(0);
        cluster.release_messages();
        cluster.advance(Duration::from_millis(100));
        let done = cluster.switch(next_requester, Mode::Strong);
        assert_eq!(done, Switched::Done { epoch: Epoch(1) }, "asked at {next_requester}");
        cluster.stop(1);
        cluster.write(2, "k", "without one of them");
    }
}

/// A cluster keeps the mode that it was switched to, whatever mode a new member is started with.
#[test]
fn a_node_started_strong_adopts_a_switched_clusters_mode() {
    let mut cluster = Cluster::partly_started(4, 3, |config| {
        (config.starts_strong, config.voters) = (config.node == Cluster::id(3), 3);
    });
    cluster.switch(0, Mode::Strong);
    assert_eq!(cluster.switch(0, Mode::Eventual), Switched::Done { epoch: Epoch(2) });
    cluster.write(0, "k", "1");
    cluster.start(3);
    cluster.write(3, "k", "2");
    cluster.converge();
    assert!(cluster.status().iter().all(|it| it.mode == Mode::Eventual && it.epoch == 2));
}

/// A node with configured peers does not bootstrap a log alone, because that log could never merge with theirs.
#[test]
fn a_node_with_configured_peers_does_not_start_strong_alone() {
    let mut cluster = Cluster::partly_started(2, 1, |config| {
        // `alone_after` is `None` for a node with configured peers.
        (config.starts_strong, config.voters, config.alone_after) = (true, 1, None);
    });
    assert_eq!(cluster.try_write(0, "k", "0"), Outcome::failed(Refusal::NotBegun));
    cluster.start(1);
    for node in 0..2 {
        cluster.write(node, "k", "1");
    }
}
