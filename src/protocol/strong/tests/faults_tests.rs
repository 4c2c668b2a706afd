//! Tests that each inject one kind of fault into a switch to strong mode.
//!
//! The voter that drives a switch sends `Fence` to all members, which stop writing and answer `Fenced`. It then sends
//! `Drain` to the voters, which fetch all writes and answer `Drained`. Most tests begin in epoch 2, so the switch opens
//! epoch 3, or aborts to epoch 4.

use std::cell::Cell;
use std::rc::Rc;

use super::*;
use crate::protocol::wire::ledger::Phase;

/// Starts three members in epoch 2: they have been in strong mode once, so they have voters. Writes spread only by
/// anti-entropy rounds.
fn three_members() -> Cluster {
    let mut cluster = Cluster::new(3, |config| config.eager = false);
    cluster.bootstrap_group(Mode::Eventual);
    cluster.converge();
    cluster
}

/// Runs `SETNX`.
fn setnx(cluster: &mut Cluster, node: usize, key: &str, value: &str) -> Answer {
    let (key, value) = (Argument(key.as_bytes()), Argument(value.as_bytes()));
    match cluster.execute(node, &Operation::Text(Text::SetAbsent { key, value })) {
        Outcome { answer: Ok(answer), .. } => answer,
        other => panic!("{other:?}"),
    }
}

/// A member crashes after it has received a fence request, but before the fence is durable. It has not replied, and
/// restarts without the fence. The writes that it then acknowledges must survive the switch.
#[test]
fn writes_survive_a_crash_between_a_fence_and_its_sync() {
    let mut cluster = three_members();
    let answered = Rc::new(Cell::new(false));
    let answered_in_callback = answered.clone();
    cluster.on_strong_messages(move |from, _, message| {
        if from == 2 && matches!(message, StrongMessage::Fenced { .. }) {
            answered_in_callback.set(true);
        }
        TestDelivery::Arrives
    });
    cluster.stuck_disks.insert(2);
    let switch_token = cluster.request_switch(0, Mode::Strong);
    cluster.run_until("the fence", |cluster| cluster.shard(2).hard_state().fenced == Epoch(3));
    cluster.advance(Duration::from_millis(200));
    assert!(!answered.get(), "the fence is not durable yet");
    cluster.stop(2);
    cluster.stuck_disks.clear();
    cluster.cut.extend([(0, 2), (1, 2)]);
    cluster.start(2);
    cluster.write(2, "late", "acknowledged");
    cluster.cut.clear();
    (0..2).for_each(|node| cluster.connect(node, 2));
    let switched = cluster.await_switch(switch_token);
    assert!(matches!(switched, Switched::Done { .. } | Switched::Aborted { .. }), "{switched:?}");
    cluster.converge_after(Duration::from_secs(5));
    cluster.assert_all_show_without_orphans("late", "acknowledged");
}

/// A fenced member crashes, and restarts in an epoch that has ended meanwhile. It acknowledges no write in that epoch,
/// even while it is isolated. This holds for a voter, and for a non-voter that knows of the switch only from its fence.
#[test]
fn a_fenced_member_that_restarts_writes_nothing_in_the_old_epoch() {
    for is_voter in [true, false] {
        let mut cluster = Cluster::new(4, three_voters_without_push);
        cluster.bootstrap_group(Mode::Eventual);
        cluster.converge();
        let driver = Cluster::index_of(cluster.status()[0].primary.unwrap());
        let is_suitable = |node: &usize| {
            *node != driver && cluster.shard(*node).hard_state().voter.is_some() == is_voter
        };
        let crashed = (0..4).find(is_suitable).unwrap();
        cluster.on_drained(TestDelivery::Held);
        cluster.write(driver, "k", "old");
        let switch_token = cluster.request_switch(driver, Mode::Strong);
        cluster.run_until("the drain", |cluster| !cluster.held_messages.is_empty());
        cluster.stop(crashed);
        cluster.release_messages();
        assert_eq!(cluster.await_switch(switch_token), Switched::Done { epoch: Epoch(3) });
        cluster.write(driver, "k", "strong");
        let others = (0..4).filter(|node| *node != crashed);
        cluster.cut = others.map(|node| (node.min(crashed), node.max(crashed))).collect();
        cluster.start(crashed);
        assert_eq!(
            cluster.shard(crashed).state().epoch(),
            Epoch(2),
            "the node restarts in the old epoch"
        );
        let token = cluster.submit_set(crashed, "k", "too late");
        cluster.advance(Duration::from_secs(1));
        assert!(!cluster.replies.contains_key(&token), "{:?}", cluster.replies.get(&token));
        for (one, other) in std::mem::take(&mut cluster.cut) {
            cluster.connect(one, other);
        }
        let reply = cluster.await_reply(token);
        let Some((stamp, _)) = reply.last_write() else { panic!("{reply:?}") };
        assert_eq!(stamp.epoch, Epoch(3), "through the log");
        cluster.converge();
        cluster.assert_all_show_without_orphans("k", "too late");
    }
}

/// Which node crashes, and for how long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CrashTarget {
    /// The primary drives the switch and stays down. A voter that takes over cannot fence it, so the switch may abort.
    Driver,
    /// The primary drives the switch and restarts after a second.
    DriverThatRestarts,
    /// The primary crashes while another voter drives the switch.
    Primary,
}

/// The primary crashes at each step of the switch, as its driver or not. The other voters, or the restarted primary,
/// complete the switch if they can and abort it otherwise. No write is lost.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_switch_survives_a_crash_of_the_primary_at_every_step() {
    type Step = fn(&StrongMessage) -> bool;
    // Each step is a name, a count and a predicate. It is reached once that many messages have matched the predicate.
    let steps: [(&str, usize, Step); 6] = [
        ("the first fence is asked for", 1, |message| {
            matches!(message, StrongMessage::Fence { .. })
        }),
        ("the first fence is answered", 1, |message| {
            matches!(message, StrongMessage::Fenced { .. })
        }),
        ("the last fence is answered", 2, |message| {
            matches!(message, StrongMessage::Fenced { .. })
        }),
        ("the first drain is asked for", 1, |message| {
            matches!(message, StrongMessage::Drain { .. })
        }),
        ("the first has drained", 1, |message| matches!(message, StrongMessage::Drained { .. })),
        ("all have drained", 2, |message| matches!(message, StrongMessage::Drained { .. })),
    ];
    for (step_index, (name, matches_needed, step)) in steps.into_iter().enumerate() {
        for target in [CrashTarget::Driver, CrashTarget::DriverThatRestarts, CrashTarget::Primary] {
            let epoch = crash_at_step(name, matches_needed, step, target);
            // The strong epoch must open if the primary returns. While the primary is down, it can open only if the
            // driver already has the primary's `Fenced` reply. That is certain from `step_index` 3, at which the driver
            // sends `Drain`. `None` allows either outcome.
            let expected = match target {
                CrashTarget::Driver => None,
                CrashTarget::DriverThatRestarts => Some(Epoch(3)),
                CrashTarget::Primary => (step_index >= 3).then_some(Epoch(3)),
            };
            assert!(
                expected.is_none_or(|expected| expected == epoch),
                "{name}, {target:?}: {epoch:?}"
            );
        }
    }
}

/// Crashes the primary once `matches_needed` messages have matched `step`. Returns the epoch that the survivors end up
/// in.
fn crash_at_step(
    name: &str,
    matches_needed: usize,
    step: fn(&StrongMessage) -> bool,
    target: CrashTarget,
) -> Epoch {
    let mut cluster = three_members();
    let count = Rc::new(Cell::new(0));
    let count_in_callback = count.clone();
    cluster.on_strong_messages(move |_, _, message| {
        count_in_callback.set(count_in_callback.get() + usize::from(step(message)));
        TestDelivery::Arrives
    });
    for node in 0..3 {
        cluster.write(node, &format!("k{node}"), "kept");
    }
    if target == CrashTarget::Primary {
        // Spread the primary's write first. After its crash, the voters could not fetch it.
        cluster.converge();
    }
    let primary = Cluster::index_of(cluster.status()[0].primary.unwrap());
    // The voter that receives the request drives the switch.
    let driver = if target == CrashTarget::Primary { (primary + 1) % 3 } else { primary };
    let token = cluster.request_switch(driver, Mode::Strong);
    cluster.run_until(name, |_| count.get() >= matches_needed);
    cluster.stop(primary);
    if target == CrashTarget::DriverThatRestarts {
        cluster.advance(Duration::from_secs(1));
        cluster.start(primary);
    }
    cluster.advance(Duration::from_secs(30));
    let up: Vec<_> = (0..3).filter(|node| *node != primary).collect();
    let epochs: Vec<_> = up.iter().map(|node| cluster.shard(*node).state().epoch()).collect();
    let is_settled = |node: &usize| cluster.shard(*node).ledger().phase == Phase::Settled;
    assert!(up.iter().all(is_settled) && epochs[0] == epochs[1], "{name}: {epochs:?}");
    assert!([Epoch(3), Epoch(4)].contains(&epochs[0]), "{name}: {epochs:?}");
    for node in &up {
        cluster.write(*node, "goes", "on");
    }
    if target != CrashTarget::DriverThatRestarts {
        cluster.start(primary);
    }
    cluster.converge_after(Duration::from_secs(5));
    if target == CrashTarget::Primary {
        let switched = cluster.await_switch(token);
        let done = switched == Switched::Done { epoch: epochs[0] };
        let is_aborted = matches!(switched, Switched::Aborted { epoch, .. } if epoch == epochs[0]);
        assert!(done || is_aborted, "{switched:?}");
    }
    for node in 0..3 {
        cluster.assert_all_show_without_orphans(&format!("k{node}"), "kept");
    }
    cluster.assert_all_show_without_orphans("goes", "on");
    epochs[0]
}

/// Fence replies are lost, duplicated, and replayed during a later switch. That switch must ignore them, or it would
/// lose the writes in between.
#[test]
fn a_switch_ignores_fence_replies_of_an_earlier_switch() {
    let mut cluster = three_members();
    let mut lost = 0;
    cluster.on_strong_messages(move |from, _, message| match message {
        StrongMessage::Fenced { .. } if lost < 6 => {
            lost += 1;
            TestDelivery::Lost
        }
        StrongMessage::Fenced { .. } if from == 2 => TestDelivery::ReplayedLater,
        StrongMessage::Fenced { .. }
        | StrongMessage::Drained { .. }
        | StrongMessage::Fence { .. } => TestDelivery::Twice,
        _ => TestDelivery::Arrives,
    });
    cluster.write(1, "k", "first");
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(3) });
    cluster.assert_all_show_without_orphans("k", "first");
    let old_replies = std::mem::take(&mut cluster.held_messages);
    assert!(!old_replies.is_empty(), "no Fenced reply was saved for replay");
    cluster.release_messages();
    assert_eq!(cluster.switch(0, Mode::Eventual), Switched::Done { epoch: Epoch(4) });
    cluster.converge();
    // Keep node 2's next write from the others, and drop its new fence replies.
    cluster.network = Box::new(|from, _, envelope| match &envelope.message {
        Message::Strong(message) if !matches!(**message, StrongMessage::Fenced { .. }) => {
            TestDelivery::Arrives
        }
        _ if from == 2 => TestDelivery::Lost,
        _ => TestDelivery::Arrives,
    });
    cluster.write(2, "k", "second");
    let switch_token = cluster.request_switch(0, Mode::Strong);
    cluster.run_until("the fence", |cluster| cluster.shard(2).hard_state().fenced == Epoch(5));
    cluster.advance(Duration::from_millis(100));
    cluster.held_messages = old_replies;
    let now = cluster.now;
    for (from, to, frame) in std::mem::take(&mut cluster.held_messages) {
        cluster.in_flight.push_back((now, from, to, frame));
    }
    cluster.advance(Duration::from_millis(500));
    assert_eq!(cluster.shard(0).state().epoch(), Epoch(4), "the switch waits for the new answer");
    cluster.release_messages();
    assert_eq!(cluster.await_switch(switch_token), Switched::Done { epoch: Epoch(5) });
    cluster.converge();
    cluster.assert_all_show_without_orphans("k", "second");
}

/// A majority of the voters fails while they drain. The switch is aborted, and nothing is lost.
#[test]
fn a_switch_is_aborted_if_a_majority_fails_in_the_drain() {
    let mut cluster = three_members();
    for node in 0..3 {
        cluster.write(node, &format!("k{node}"), "kept");
    }
    cluster.on_drained(TestDelivery::Held);
    let switch_token = cluster.request_switch(0, Mode::Strong);
    cluster.run_until("the drain", |cluster| cluster.held_messages.len() >= 2);
    cluster.stop(1);
    cluster.stop(2);
    let held_write = cluster.submit_set(0, "held", "meanwhile");
    cluster.advance(Duration::from_secs(18));
    assert!(!cluster.replies.contains_key(&held_write), "the write is held until an epoch begins");
    // The two voters' held `Drained` reports arrive only after the switch has been aborted.
    cluster.start(1);
    cluster.start(2);
    let switched = cluster.await_switch(switch_token);
    assert!(matches!(switched, Switched::Aborted { epoch: Epoch(4), .. }), "{switched:?}");
    cluster.release_messages();
    cluster.converge_after(Duration::from_secs(5));
    for node in 0..3 {
        assert_eq!(cluster.shard(node).state().epoch(), Epoch(4));
        cluster.assert_all_show_without_orphans(&format!("k{node}"), "kept");
    }
    assert_eq!(cluster.switch(1, Mode::Strong), Switched::Done { epoch: Epoch(5) });
    cluster.assert_all_show_without_orphans("k2", "kept");
}

/// The log is truncated past the entry that opened the epoch. A voter that missed the entry still reaches that epoch,
/// and so do voters that restart from their disks.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_epoch_survives_truncation_of_its_opening_entry() {
    let mut cluster = three_members();
    cluster.write(2, "k", "old");
    cluster.on_drained(TestDelivery::Held);
    let switch_token = cluster.request_switch(0, Mode::Strong);
    cluster.run_until("the drain", |cluster| cluster.held_messages.len() >= 2);
    cluster.stop(2);
    cluster.release_messages();
    assert_eq!(cluster.await_switch(switch_token), Switched::Done { epoch: Epoch(3) });
    let records_bytes =
        |cluster: &Cluster| cluster.shard(0).strong().log.group().unwrap().records_bytes();
    let value = "v".repeat(500_000);
    let (mut peak_bytes, mut was_truncated) = (0, false);
    for number in 0..80 {
        cluster.write(number % 2, &format!("k{}", number % 5), &value);
        was_truncated |= records_bytes(&cluster) < peak_bytes;
        peak_bytes = peak_bytes.max(records_bytes(&cluster));
    }
    assert!(was_truncated);
    cluster.write(0, "k", "strong");
    cluster.start(2);
    cluster.run_until("the voter follows the log", |cluster| {
        let shard = cluster.shard(2);
        shard.state().epoch() == Epoch(3) && shard.strong_status().applied.is_some()
    });
    assert!(cluster.has_caught_up(2), "the voter got a state transfer");
    for node in 0..3 {
        cluster.restart(node);
        assert_eq!(cluster.shard(node).state().epoch(), Epoch(3), "at {node}");
        assert_eq!(cluster.read(node, "k").as_deref(), Some("strong"));
    }
    assert_eq!(cluster.switch(2, Mode::Eventual), Switched::Done { epoch: Epoch(4) });
    cluster.converge();
    cluster.assert_all_show_without_orphans("k", "strong");
}

/// A voter that has not drained when the epoch begins must not answer from its incomplete data: `SETNX` fails there for
/// a key that it has not received yet.
#[test]
fn an_undrained_voter_does_not_answer_from_local_data() {
    let mut cluster = three_members();
    cluster.write(0, "lock", "taken");
    // Node 2 takes part in consensus, but gets no data: neither by gossip nor by a state transfer (`Install`).
    cluster.network = Box::new(|_, to, envelope| match &envelope.message {
        Message::Strong(message) if !matches!(**message, StrongMessage::Install(_)) => {
            TestDelivery::Arrives
        }
        _ if to == 2 => TestDelivery::Held,
        _ => TestDelivery::Arrives,
    });
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(3) });
    cluster.run_until("the epoch", |cluster| cluster.shard(2).state().epoch() == Epoch(3));
    let origin = cluster.shard(0).config().origin;
    let held = cluster.shard(2).vector().origin(origin).map_or(0, |held| held.last());
    let written = cluster.shard(0).vector().origin(origin).unwrap().last();
    assert!(held < written, "the node has not drained");
    assert_eq!(setnx(&mut cluster, 2, "lock", "stolen"), Answer::Integer(0));
    assert_eq!(setnx(&mut cluster, 2, "free", "got"), Answer::Integer(1));
    cluster.release_messages();
    cluster.converge_after(Duration::from_secs(5));
    cluster.assert_all_show_without_orphans("lock", "taken");
    cluster.assert_all_show_without_orphans("free", "got");
    cluster.assert_same_log_point();
}

/// A fenced member rejects gossip from an unfenced one. The fences have fixed the writes with which the strong epoch
/// starts, and further cells would make the voters' data differ. The rejected write merges later, as a late write.
#[test]
fn a_fenced_member_rejects_gossip_from_an_unfenced_one() {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    cluster.write(3, "k", "old");
    cluster.converge();
    // The driver cannot reach node 3, but another fenced member can.
    let voters: Vec<usize> = (0..3).collect();
    cluster.disconnect(0, 3);
    cluster.disconnect(2, 3);
    cluster.on_drained(TestDelivery::Held);
    let switch_token = cluster.request_switch_without(0, Mode::Strong, &[3]);
    cluster.run_until("the fences", |cluster| cluster.held_messages.len() >= 2);
    // `messages_gated` counts the rejected messages.
    let before = cluster.shard(1).state().counters().messages_gated;
    // Make node 3 forget the switch, so that it acknowledges and pushes its write.
    let shard = cluster.shards[3].as_mut().unwrap();
    shard.hard_state_mut().ledger.phase = Phase::Settled;
    cluster.write(3, "k", "straggler");
    cluster.advance(Duration::from_secs(1));
    assert!(
        cluster.shard(1).state().counters().messages_gated > before,
        "the message was sent and ignored"
    );
    for node in voters {
        let reader = cluster.shard(node).reader();
        let stored = reader.string(b"k", WallTime(0), |value| value.map(<[u8]>::to_vec));
        assert_eq!(stored.as_deref(), Some(&b"old"[..]), "at {node}");
    }
    // Cut the last link too, or node 3's write could merge before the strong one, without a conflict.
    cluster.disconnect(1, 3);
    cluster.release_messages();
    assert_eq!(cluster.await_switch(switch_token), Switched::Done { epoch: Epoch(1) });
    cluster.write(1, "k", "strong");
    cluster.connect(0, 3);
    cluster.connect(1, 3);
    cluster.connect(2, 3);
    cluster.converge_after(Duration::from_secs(5));
    cluster.assert_all_show("k", "strong");
    assert_eq!(cluster.orphans_and_conflicts(3), (0, 1));
}

/// A write's dot, which clients use as a session token, stays valid in later epochs: a replica that reports holding the
/// dot has that write's key.
#[test]
fn session_tokens_stay_valid_across_epochs() {
    let mut cluster = Cluster::new(5, three_voters_without_push);
    let write_and_get_dot = |cluster: &mut Cluster, node: usize, key: &str, value: &str| -> Dot {
        cluster.try_write(node, key, value).last_write().unwrap().1
    };
    let mut written_dots = Vec::new();
    written_dots.push(("e0", write_and_get_dot(&mut cluster, 1, "e0", "value")));
    written_dots.push(("from 4", write_and_get_dot(&mut cluster, 4, "from 4", "value")));
    cluster.converge();
    (0..4).for_each(|other| cluster.disconnect(4, other));
    written_dots.push(("orphan", write_and_get_dot(&mut cluster, 4, "orphan", "value")));
    written_dots.push(("late", write_and_get_dot(&mut cluster, 2, "late", "value")));
    assert_eq!(cluster.switch_without(0, Mode::Strong, &[4]), Switched::Done { epoch: Epoch(1) });
    written_dots.push(("e1", write_and_get_dot(&mut cluster, 3, "e1", "value")));
    cluster.write(3, "orphan", "newer");
    let assert_held_dots_have_keys = |cluster: &Cluster, written_dots: &[(&str, Dot)]| {
        for node in 0..5 {
            let shard = cluster.shard(node);
            for (key, dot) in written_dots.iter().filter(|(_, dot)| shard.holds(*dot)) {
                let exists = shard.reader().contains(key.as_bytes(), WallTime(0));
                // A replica that is resyncing may lack the key.
                assert!(exists || shard.is_resyncing(), "{key} {dot:?} at {node}");
            }
        }
    };
    assert_held_dots_have_keys(&cluster, &written_dots);
    (0..4).for_each(|other| cluster.connect(4, other));
    for _ in 0..200 {
        cluster.advance(Duration::from_millis(20));
        assert_held_dots_have_keys(&cluster, &written_dots);
    }
    assert_eq!(cluster.switch(3, Mode::Eventual), Switched::Done { epoch: Epoch(2) });
    written_dots.push(("e2", write_and_get_dot(&mut cluster, 4, "e2", "value")));
    for _ in 0..200 {
        cluster.advance(Duration::from_millis(20));
        assert_held_dots_have_keys(&cluster, &written_dots);
    }
    cluster.converge();
    for node in 0..5 {
        assert!(
            written_dots.iter().all(|(_, dot)| cluster.shard(node).holds(*dot)),
            "every write arrives eventually"
        );
    }
    assert_eq!(cluster.orphans_and_conflicts(4), (0, 1));
}

/// Keys that were deleted before the fence stay deleted after their tombstones are collected. Neither a voter that had
/// missed the deletion nor a left-out member resurrects them.
#[test]
fn tombstones_are_collected_across_the_fence() {
    let mut cluster = Cluster::new(4, three_voters_without_push);
    cluster.keep_no_backlog();
    for number in 0..20 {
        cluster.write(number % 4, &format!("k{number}"), "value");
    }
    cluster.converge();
    (0..3).for_each(|other| cluster.disconnect(3, other));
    let keys: Vec<String> = (0..20).map(|number| format!("k{number}")).collect();
    let keys: Vec<&[u8]> = keys.iter().map(|key| key.as_bytes()).collect();
    let token = cluster.submit_delete(1, &keys);
    let reply = cluster.await_reply(token);
    assert!(reply.answer == Ok(Answer::Integer(20)), "{reply:?}");
    assert_eq!(cluster.switch_without(0, Mode::Strong, &[3]), Switched::Done { epoch: Epoch(1) });
    assert!((0..3).any(|node| cluster.shard(node).store().tombstones() > 0));
    cluster.write(0, "k3", "strong");
    cluster.run_until("they are collected", |cluster| {
        (0..3).all(|node| cluster.shard(node).store().tombstones() == 0)
    });
    let assert_only_k3_exists = |cluster: &mut Cluster| {
        for (node, number) in (0..4).flat_map(|node| (0..20).map(move |number| (node, number))) {
            let expected = (number == 3).then_some("strong");
            assert_eq!(cluster.read(node, &format!("k{number}")).as_deref(), expected, "{node}");
        }
    };
    (0..3).for_each(|other| cluster.connect(3, other));
    cluster.converge_after(Duration::from_secs(10));
    assert_only_k3_exists(&mut cluster);
    assert_eq!(cluster.switch(3, Mode::Eventual), Switched::Done { epoch: Epoch(2) });
    cluster.converge();
    assert_only_k3_exists(&mut cluster);
}

/// One voter's disk hangs while its node keeps sending messages. The other two decide without it, and choose a new
/// primary if needed. Clients of the stuck node are still served. With two of three disks stuck, no write is
/// acknowledged, and earlier acknowledged writes survive the restarts.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_log_survives_a_live_voter_with_a_stuck_disk() {
    for stuck in 0..3 {
        let mut cluster = Cluster::new(3, strong_with_voters::<3>);
        cluster.write(0, "k", "before");
        cluster.advance(Duration::from_secs(1));
        cluster.stuck_disks.insert(stuck);
        let others = [(stuck + 1) % 3, (stuck + 2) % 3];
        for number in 0..100 {
            cluster.write(others[number % 2], "k", &number.to_string());
        }
        assert_eq!(cluster.read(stuck, "k").as_deref(), Some("99"));
        cluster.write(stuck, "k", "100");
        assert_eq!(cluster.read(others[0], "k").as_deref(), Some("100"));
        cluster.stuck_disks.insert(others[0]);
        // Only one voter can sync this write, so it may or may not survive.
        let reply = cluster.try_write(others[1], "k", "of one voter");
        assert_eq!(reply, Outcome::failed(Refusal::Unknown));
        cluster.stop(stuck);
        cluster.stop(others[0]);
        cluster.stuck_disks.clear();
        cluster.start(stuck);
        cluster.start(others[0]);
        let value = cluster.read(stuck, "k").unwrap();
        assert!(value == "100" || value == "of one voter", "{value}");
        cluster.write(stuck, "k", "after");
        cluster.converge();
    }
}
