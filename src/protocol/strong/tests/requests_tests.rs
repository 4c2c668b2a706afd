//! Tests of client requests in strong mode: limits, ordering, forwarding and reads.
//!
//! `StrongMessage::Core` carries the consensus library's messages. A non-voter sends requests in `Forward`, and gets
//! their outcomes in `Forwarded`. A `Moment` is a request's wall time and random seed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::protocol::command::operation::{
    Answer, End, Ends, Keys, Lists, Mode, Refused as OperationRefused, SCANNED_MAX,
};
use crate::protocol::model::cell::KEY_BYTES_MAX;
use crate::protocol::strong::event::Submission;
use crate::protocol::strong::requests::{Requester, WAITING_MAX};

/// One slot may write more than fits into one atomic append to the journal (see `Cluster::disks`), and a restarted
/// voter still recovers all of it. Writes that exceed the slot's byte limit move to a later slot.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_large_slot_survives_a_restart() {
    let mut cluster = Cluster::new(1, strong_with_voters::<1>);
    cluster.write(0, "a", "1");
    let keys: Vec<_> = (0..8).map(|key| format!("long{key}")).collect();
    let slot = cluster.shard(0).ledger().slot;
    let mut output = Output::default();
    let shard = cluster.shards[0].as_mut().unwrap();
    for (token, key) in (0..).zip(&keys) {
        let (key, value) = (Argument(key.as_bytes()), Argument(b"v"));
        let operation = Operation::Text(Text::SetRange { key, offset: 60_000_000, value });
        let moment = Moment { wall: WallTime(5), seed: 0 };
        shard.execute(cluster.now, Token(token), &operation, Some(moment), &mut output);
    }
    cluster.process_output(0, output);
    let answers: Vec<_> = (0..8).map(|token| cluster.await_reply(Token(token))).collect();
    assert!(answers.iter().all(Outcome::is_written));
    assert!(cluster.shard(0).ledger().slot > slot + 1);
    cluster.restart(0);
    for key in &keys {
        let length = Operation::Text(Text::Length(Argument(key.as_bytes())));
        let reply = cluster.execute(0, &length);
        let Outcome { answer: Ok(Answer::Integer(length)), .. } = reply else {
            panic!("{reply:?}");
        };
        assert_eq!(length, 60_000_001);
    }
}

/// All voters refuse a write with an overlong key. If they applied it, a member that gets the log's writes by gossip
/// would reject it as invalid, and could never catch up.
#[test]
fn overlong_keys_are_refused() {
    let mut cluster = Cluster::new(4, strong_with_voters::<3>);
    cluster.write(0, "a", "1");
    let long = vec![b'k'; KEY_BYTES_MAX + 1];
    let (key, value) = (Argument(&long), Argument(b"v"));
    let (from, to) = (Argument(b"a"), key);
    let operations = [
        Operation::set(key, value, Expiry::None),
        Operation::Text(Text::SetMany(vec![(Argument(b"b"), value), (key, value)])),
        Operation::Keys(Keys::Rename { from, to, absent: false }),
        Operation::push(key, vec![value], End::Left),
    ];
    cluster.stop(3);
    for operation in &operations {
        let reply = cluster.execute(1, operation);
        assert_eq!(reply, Outcome::answered(OperationRefused::KeyTooLong.into()), "{operation:?}");
    }
    cluster.start(3);
    cluster.write(2, "c", "2");
    cluster.advance(Duration::from_secs(5));
    for node in 0..4 {
        assert_eq!(cluster.read(node, "a").as_deref(), Some("1"));
        assert_eq!(cluster.read(node, "b"), None);
        assert_eq!(cluster.shard(node).counters().quarantined, 0);
    }
}

/// At the memory limit, writes that need memory are refused, and writes that free memory succeed.
#[test]
fn writes_that_free_memory_succeed_at_the_limit() {
    let mut cluster = Cluster::new(1, strong_with_voters::<1>);
    let key = Argument(b"list");
    let push = |only_if_present| {
        let elements = vec![Argument(b"v"), Argument(b"w")];
        Operation::Lists(Lists::Push { key, elements, end: End::Left, present: only_if_present })
    };
    // `LPUSH` creates the list. At the limit, even `LPUSHX` to that list is refused.
    assert!(cluster.execute(0, &push(false)).is_written());
    cluster.shards[0].as_mut().unwrap().limit_memory(Some(1));
    assert_eq!(cluster.execute(0, &push(true)), Outcome::failed(Refusal::OutOfMemory));
    let pop = Operation::Lists(Lists::Pop { key, end: End::Left, count: None });
    assert!(cluster.execute(0, &pop).is_written());
}

/// One `SCAN` request examines a bounded number of keys, whatever its `COUNT`.
#[test]
fn a_scan_is_bounded() {
    let mut cluster = Cluster::new(1, strong_with_voters::<1>);
    let keys: Vec<_> = (0..SCANNED_MAX + 10).map(|key| key.to_string()).collect();
    let value = Argument(b"v");
    let pairs = keys.iter().map(|key| (Argument(key.as_bytes()), value)).collect();
    assert!(cluster.execute(0, &Operation::Text(Text::SetMany(pairs))).is_written());
    let scan = Keys::Scan { cursor: 0, count: u64::MAX, pattern: None, kind: None };
    let reply = cluster.execute(0, &Operation::Keys(scan));
    let Outcome { answer: Ok(Answer::Array(parts)), .. } = reply else { panic!("{reply:?}") };
    assert_ne!(parts[0], Answer::bulk("0"), "there is more");
    assert!(matches!(&parts[1], Answer::Array(names) if names.len() <= SCANNED_MAX));
}

/// The reply to a forwarded write waits until the write is durable, even if it ran locally instead of through the log.
#[test]
fn a_forwarded_write_is_answered_once_durable() {
    let mut cluster = Cluster::new(2, default_config);
    let peer = Cluster::id(1);
    let shard = cluster.shards[0].as_mut().unwrap();
    let set = Operation::set("key", "value", Expiry::None);
    let call = Call::new(set.encode(), Moment::default());
    let mut output = Output::default();
    shard.run_strong(
        cluster.now,
        StrongInput::Call(Requester::Peer(peer, 7, cluster.now), call),
        &mut output,
    );
    shard.finish(cluster.now, &mut output);
    let is_outcome = |send: &crate::protocol::wire::boundary::Send| match &send.envelope.message {
        Message::Strong(message) => matches!(**message, StrongMessage::Forwarded { .. }),
        _ => false,
    };
    assert!(!output.append.records.is_empty() && !output.send.iter().any(is_outcome));
    // The shard has asked to be told, under this token, when its records are durable.
    let token = output.append.tell.unwrap();
    let mut output = Output::default();
    shard.handle(cluster.now, Input::Durable(token), &mut output);
    assert_eq!(output.send.iter().filter(|send| is_outcome(send)).count(), 1);
}

/// A voter that has lost part of its records rejoins under a new voter id, because it could contradict its earlier
/// votes. The cluster keeps serving, and the voter recovers all data.
#[test]
fn a_voter_with_lost_records_gets_a_new_id() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    (0..20).for_each(|number| cluster.write(number % 3, "a", &number.to_string()));
    let before = cluster.shard(2).strong_status().voter;
    assert!(before.is_some());
    cluster.stop(2);
    cluster.start_with_journal_hole(2);
    assert_eq!(cluster.read(0, "a").as_deref(), Some("19"));
    cluster.write(0, "a", "20");
    assert_eq!(cluster.read(2, "a").as_deref(), Some("20"));
    cluster.advance(Duration::from_secs(5));
    let after = cluster.shard(2).strong_status().voter;
    assert!(after.is_some() && after != before, "{:#?}", cluster.status());
    cluster.stop(0);
    cluster.write(1, "a", "21");
    assert_eq!(cluster.read(2, "a").as_deref(), Some("21"));
}

/// Pipelined writes are applied in order even if they exceed one log entry or one forwarded message, both at a voter
/// and at a non-voter.
#[test]
fn pipelined_writes_are_applied_in_order() {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    for node in 0..4 {
        for token in submit_pipelined_pushes(&mut cluster, node) {
            let reply = cluster.await_reply(token);
            assert!(reply.is_written(), "{reply:?}");
        }
        assert_eq!(applied_pushes(&mut cluster, node), (0..20).collect::<Vec<_>>());
    }
}

/// A member with a wrong voter set forwards its requests to a non-voter, which returns them. The member forwards them
/// again in order, and its clients do not notice.
#[test]
fn requests_forwarded_to_a_non_voter_are_redirected() {
    let mut cluster = Cluster::new(5, |config| config.voters = 3);
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    let votes = |node: &usize| cluster.shard(*node).hard_state().voter.is_some();
    let non_voters: Vec<_> = (0..5).filter(|node| !votes(node)).collect();
    let [node, other] = non_voters[..] else { panic!("{non_voters:?}") };
    let ledger = &mut cluster.shards[node].as_mut().unwrap().hard_state_mut().ledger;
    (ledger.voter_set, ledger.slot) = ([(Voter(901), Cluster::id(other))].into(), 0);
    for token in submit_pipelined_pushes(&mut cluster, node) {
        let reply = cluster.await_reply(token);
        assert!(reply.is_written(), "{reply:?}");
    }
    assert_eq!(applied_pushes(&mut cluster, node), (0..20).collect::<Vec<_>>());
}

/// A pipeline runs in order at voters and non-voters: each read sees the write just before it, and no later one.
#[test]
fn a_pipelined_read_keeps_its_position() {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    let voters = [0, 3].map(|node| cluster.shard(node).hard_state().voter.is_some());
    assert_eq!(voters, [true, false]);
    let moment = Moment { wall: WallTime(5), seed: 0 };
    for node in [0, 3] {
        let mut output = Output::default();
        let shard = cluster.shards[node].as_mut().unwrap();
        let get = Operation::Text(Text::Get(Argument(b"key"))).into();
        let token = |number: u64| Token(10_000 + 100 * node as u64 + number);
        for number in 0..20 {
            let value = number.to_string();
            let set = Operation::set("key", value.as_str(), Expiry::None);
            shard.execute(cluster.now, token(2 * number), &set, None, &mut output);
            let get = Submission {
                is_behind_write: true,
                ..Submission::new(token(2 * number + 1), &get, moment)
            };
            assert_eq!(shard.submit(cluster.now, get, &mut output), None);
        }
        cluster.process_output(node, output);
        for number in 0..20 {
            assert!(cluster.await_reply(token(2 * number)).is_written());
            let answer = Answer::bulk(number.to_string());
            let reply = cluster.await_reply(token(2 * number + 1));
            assert_eq!(reply, Outcome::answered(answer));
        }
    }
}

/// To serve clients, a voter needs links to a majority of the voters. A non-voter needs a link to any one voter.
#[test]
fn a_non_voter_needs_only_one_voter() {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    let votes = |node: &usize| cluster.shard(*node).hard_state().voter.is_some();
    let (voters, others): (Vec<_>, Vec<_>) = (0..4).partition(votes);
    let ([first, second, third], [other]) = (&voters[..], &others[..]) else {
        panic!("{voters:?}")
    };
    let reaches =
        |cluster: &Cluster| [*first, *other].map(|node| cluster.shard(node).reaches_voters());
    assert_eq!(reaches(&cluster), [true, true]);
    for (one, two) in [(*first, *second), (*first, *third), (*other, *second), (*other, *third)] {
        cluster.disconnect(one, two);
    }
    assert_eq!(reaches(&cluster), [false, true]);
    cluster.disconnect(*other, *first);
    assert_eq!(reaches(&cluster), [false, false]);
}

/// If the first writes of a pipeline time out with an unknown outcome, the rest are refused. Only those first writes
/// may still be applied.
#[test]
fn writes_behind_an_unknown_outcome_are_refused() {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    let voters = [0, 3].map(|node| cluster.shard(node).hard_state().voter.is_some());
    assert_eq!(voters, [true, false]);
    for node in [0, 3] {
        cluster.on_strong_messages(move |from, _, message| match message {
            StrongMessage::Core { .. } if from == node => TestDelivery::Lost,
            StrongMessage::Forward { .. } if from == node => TestDelivery::Held,
            _ => TestDelivery::Arrives,
        });
        let tokens = submit_pipelined_pushes(&mut cluster, node);
        let replies: Vec<_> = tokens.into_iter().map(|token| cluster.await_reply(token)).collect();
        let unknown_count =
            replies.iter().take_while(|it| **it == Outcome::failed(Refusal::Unknown)).count();
        assert!(unknown_count > 0 && unknown_count < 20, "{replies:?}");
        let busy = |reply: &Outcome| *reply == Outcome::failed(Refusal::Busy);
        assert!(replies[unknown_count..].iter().all(busy), "{replies:?}");
        cluster.release_messages();
        cluster.advance(Duration::from_secs(5));
        assert_eq!(applied_pushes(&mut cluster, node), (0..unknown_count).collect::<Vec<_>>());
    }
}

/// Submits 20 pipelined pushes to a list that is named after the node. Each value begins with its number. The first
/// value nearly fills a log entry, so the pushes that do not fit beside it form a small entry, which could overtake the
/// large one.
fn submit_pipelined_pushes(cluster: &mut Cluster, node: usize) -> Vec<Token> {
    let key = format!("list{node}");
    let mut output = Output::default();
    let shard = cluster.shards[node].as_mut().unwrap();
    let tokens: Vec<_> = (0..20).map(|number| Token(10_000 + 100 * node as u64 + number)).collect();
    for (number, token) in tokens.iter().enumerate() {
        let value = "v".repeat(if number == 0 { 1_040_000 } else { 2_000 });
        let value = format!("{number:02}{value}");
        let elements = vec![Argument(value.as_bytes())];
        let operation = Operation::push(key.as_str().into(), elements, End::Right);
        let moment = Moment { wall: WallTime(5), seed: 0 };
        shard.execute(cluster.now, *token, &operation, Some(moment), &mut output);
    }
    cluster.process_output(node, output);
    tokens
}

/// Returns the numbers of the pushes from `submit_pipelined_pushes` that were applied, in list order.
fn applied_pushes(cluster: &mut Cluster, node: usize) -> Vec<usize> {
    let key = format!("list{node}");
    let range = Operation::Lists(Lists::Range(key.as_str().into(), 0, -1));
    let Outcome { answer: Ok(Answer::Array(values)), .. } = cluster.execute(node, &range) else {
        panic!("no list");
    };
    let number = |value: &Answer| match value {
        Answer::Bulk(value) => String::from_utf8_lossy(&value[..2]).parse().unwrap(),
        other => panic!("{other:?}"),
    };
    values.iter().map(number).collect()
}

/// If one of three voters has a clock that is years ahead or behind, keys expire neither early nor late at any member.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn one_wrong_clock_does_not_affect_expiry() {
    let year_millis = 365 * 86_400_000;
    for clock_offsets in
        [[3 * year_millis, year_millis / 100, year_millis / 100], [0, year_millis, year_millis]]
    {
        let mut cluster = Cluster::new(3, strong_with_voters::<3>);
        cluster.clock_offsets = clock_offsets.to_vec();
        for round in 0..3 {
            (0..3).for_each(|node| cluster.write(node, "a", &round.to_string()));
            cluster.advance(Duration::from_secs(2));
        }
        for node in 0..3 {
            let key = format!("key{node}");
            let expiry = Expiry::Ends(Ends::After(60_000));
            cluster.execute(node, &Operation::set(key.as_str(), "value", expiry));
            for other in 0..3 {
                cluster.write(other, "a", "again");
                assert_eq!(
                    cluster.read(other, &key).as_deref(),
                    Some("value"),
                    "{clock_offsets:?}"
                );
            }
            cluster.advance(Duration::from_secs(50));
            assert_eq!(cluster.read(0, &key).as_deref(), Some("value"), "{clock_offsets:?}");
            cluster.advance(Duration::from_secs(12));
            let size = Operation::Keys(Keys::Size);
            let Outcome { answer: Ok(answer), .. } = cluster.execute(2 - node, &size) else {
                panic!("no size")
            };
            assert_eq!(answer, Answer::Integer(1), "{clock_offsets:?}");
            assert_eq!(cluster.read(0, &key), None, "{clock_offsets:?}");
        }
    }
}

/// When the queue of waiting requests is full, refusing a further one is cheap, because the queue is recounted only
/// once per poll interval. All waiting requests run when the switch ends.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn refusing_very_many_requests_is_cheap() {
    let mut cluster = Cluster::new(3, default_config);
    cluster.on_drained(TestDelivery::Held);
    let switch_token = cluster.request_switch(0, Mode::Strong);
    cluster.run_until("the drain", |cluster| cluster.shard(0).posture() == Posture::Held);
    let set = Operation::set("k", "v", Expiry::None);
    let mut output = Output::default();
    let submit = |cluster: &mut Cluster, output: &mut Output, token| {
        let now = cluster.now;
        let shard = cluster.shards[0].as_mut().unwrap();
        // The high bit keeps these tokens apart from the harness's own.
        shard.execute(now, Token(1 << 40 | token), &set, None, output);
    };
    (0..WAITING_MAX as u64).for_each(|token| submit(&mut cluster, &mut output, token));
    assert!(output.outcomes.is_empty(), "all are held");
    for poll in 0..3 {
        let before = cluster.shard(0).strong().requests.recount_count;
        (0..10_000).for_each(|token| submit(&mut cluster, &mut output, 1 << 20 | token));
        assert!(
            output.outcomes.drain(..).all(|(_, reply)| reply == Outcome::failed(Refusal::Busy))
        );
        assert_eq!(cluster.shard(0).strong().requests.recount_count, before + 1, "poll {poll}");
        cluster.now = cluster.now + POLL_INTERVAL;
    }
    cluster.process_output(0, output);
    cluster.release_messages();
    assert_eq!(cluster.await_switch(switch_token), Switched::Done { epoch: Epoch(1) });
    cluster.advance(Duration::from_secs(2));
    let replies =
        (0..WAITING_MAX as u64).filter_map(|token| cluster.replies.get(&Token(1 << 40 | token)));
    let written = replies.filter(|reply| reply.is_written());
    assert_eq!(written.count(), WAITING_MAX);
}

/// The consensus library's state does not grow with the number of past reads and writes.
#[test]
fn consensus_state_stays_bounded() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    let state_bytes = |cluster: &Cluster| {
        let bytes_of = |shard: &Option<Shard>| {
            shard.as_ref().unwrap().strong().log.group().unwrap().core_state().len()
        };
        cluster.shards.iter().map(bytes_of).max().unwrap()
    };
    cluster.write(0, "a", "first");
    let before = state_bytes(&cluster);
    for round in 0..300 {
        let text = round.to_string();
        cluster.write(round % 3, "a", &text);
        assert_eq!(cluster.read((round + 1) % 3, "a"), Some(text));
    }
    let after = state_bytes(&cluster);
    assert!(after < before + 200, "{before} bytes have become {after}");
}

/// The primary reports its last slot in its reply to a read query, and crashes before any other voter has recorded that
/// slot. Another voter completes the slot, and the waiting reads are answered.
#[test]
fn a_read_does_not_stall_on_an_abandoned_slot() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    cluster.advance(Duration::from_secs(1));
    let primary = (0..3).find(|node| cluster.shard(*node).is_primary()).unwrap();
    cluster.drop_messages(move |from, _, message| {
        from == primary && matches!(message, StrongMessage::Core { .. })
    });
    cluster.submit_set(primary, "k", "2");
    let read = cluster.submit_get((primary + 1) % 3, "k");
    cluster.advance(Duration::from_millis(10));
    cluster.stop(primary);
    let since = cluster.now;
    let reply = cluster.await_reply(read);
    assert!(matches!(reply, Outcome { answer: Ok(Answer::Bulk(_)), .. }), "{reply:?}");
    assert!(cluster.now.since(since) < Duration::from_secs(1));
}

/// A large value takes a third of a second to reach each voter, much longer than the log waits for a reply. It is not
/// retransmitted repeatedly meanwhile.
#[test]
fn a_large_value_is_not_sent_again_and_again_while_in_transit() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "note", "small");
    cluster.time_per_byte = Duration::from_nanos(100);
    let sent = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&sent);
    cluster.on_strong_messages(move |_, _, message| {
        if let StrongMessage::Core { bytes, .. } = message {
            counted.fetch_add(bytes.len(), Ordering::Relaxed);
        }
        TestDelivery::Arrives
    });
    let value = "x".repeat(3_000_000);
    for node in 0..3 {
        sent.store(0, Ordering::Relaxed);
        cluster.write(node, "note", &value);
        let times = sent.load(Ordering::Relaxed) / value.len();
        assert!(times <= 8, "sent {times} times from {node}");
    }
}

/// The readiness check relies on a read, so reads must fail while the log is stuck.
#[test]
fn reads_fail_at_every_member_while_the_log_is_stuck() {
    for writer in 0..3 {
        let mut cluster = Cluster::new(4, strong_with_voters::<3>);
        cluster.converge_after(Duration::from_secs(3));
        cluster.drop_messages(|_, _, message| matches!(message, StrongMessage::Core { .. }));
        cluster.submit_set(writer, "k", "1");
        for _ in 0..2 {
            (0..4).for_each(|node| _ = cluster.submit_get(node, "k"));
            cluster.advance(Duration::from_secs(1));
        }
        for read in [0, 1, 2, 3].map(|node| cluster.submit_get(node, "k")) {
            assert_eq!(cluster.await_reply(read), Outcome::failed(Refusal::NoQuorum));
        }
        cluster.release_messages();
        cluster.advance(Duration::from_secs(1));
        (0..4).for_each(|node| assert_eq!(cluster.read(node, "k").as_deref(), Some("1")));
    }
}

/// One voter's disk is full, and the others are low on space, so none accepts a write that needs space. A non-voter
/// tries each voter once, in whichever order, and then refuses the write without waiting for a timeout.
#[test]
fn a_write_is_refused_at_once_if_no_voter_has_space() {
    use crate::protocol::strong::event::Disk;
    for full_voter in 0..3 {
        let mut cluster = Cluster::new(4, strong_with_voters::<3>);
        cluster.write(3, "a", "1");
        cluster.converge();
        let voters = Vec::from_iter((0..4).filter(|node| cluster.status()[*node].following));
        let non_voter = (0..4).find(|node| !voters.contains(node)).unwrap();
        for (index, voter) in voters.into_iter().enumerate() {
            let disk = if index == full_voter { Disk::Unwritable } else { Disk::LowSpace };
            cluster.step(voter, |shard, now, output| {
                shard.run_strong(now, StrongInput::Disk(disk), output)
            });
        }
        let began = cluster.now;
        assert!(matches!(
            cluster.try_write(non_voter, "b", "2").answer,
            Err(Failure::Unwritable(_))
        ));
        assert_eq!(cluster.read(non_voter, "a").as_deref(), Some("1"));
        assert!(cluster.now.since(began) < Duration::from_millis(500));
    }
}
