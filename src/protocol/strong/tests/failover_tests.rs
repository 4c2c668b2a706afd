//! Tests of client requests during a voter's failure, mostly those that a non-voter forwards.
//!
//! A non-voter sends a write to a voter in `Forward`, and gets the outcome in `Forwarded`. If the outcome is late, it
//! sends a *copy* of the write to another voter. The log must apply the write only once.
//!
//! The tests delay messages with `TestDelivery::Held`. Such a message arrives only at `release_messages`.

use super::*;

/// Starts three voters and a non-voter. Returns the cluster, the non-voter and the voters.
fn cluster_with_non_voter() -> (Cluster, usize, Vec<usize>) {
    let mut cluster = Cluster::new(4, strong_with_voters::<3>);
    cluster.converge_after(Duration::from_secs(3));
    let (voters, others): (Vec<_>, Vec<_>) =
        (0..4).partition(|node| cluster.shard(*node).has_vote());
    (cluster, others[0], voters)
}

/// Increments a counter once for each value in `counts`, and checks that the reply is that value. Returns the highest
/// latency.
fn max_increment_latency(
    cluster: &mut Cluster,
    node: usize,
    counts: std::ops::Range<i64>,
) -> Duration {
    let latencies = counts.map(|count| {
        let began = cluster.now;
        assert_eq!(cluster.run_command(node, "incr|n"), Answer::Integer(count));
        cluster.now.since(began)
    });
    latencies.max().unwrap()
}

/// One voter falls silent while the non-voter increments a counter. Either all the voter's messages are delayed, or it
/// still proposes the writes and only its replies are delayed. Another voter must answer within 300 ms. Each increment
/// counts once, even if the other voters restart before the delayed messages arrive.
#[test]
fn a_silent_voter_causes_no_error_and_its_late_copy_is_not_applied() {
    for (voter_index, proposes) in (0..3).flat_map(|it| [(it, false), (it, true)]) {
        let (mut cluster, non_voter, voters) = cluster_with_non_voter();
        let silent = voters[voter_index];
        max_increment_latency(&mut cluster, non_voter, 1..4);
        cluster.on_strong_messages(move |from, to, message| {
            let is_delayed = if proposes {
                from == silent && matches!(message, StrongMessage::Forwarded { .. })
            } else {
                from == silent || to == silent
            };
            if is_delayed { TestDelivery::Held } else { TestDelivery::Arrives }
        });
        let longest = max_increment_latency(&mut cluster, non_voter, 4..8);
        assert!(longest <= Duration::from_millis(300), "{longest:?}");
        voters.iter().filter(|it| **it != silent).for_each(|it| cluster.restart(*it));
        cluster.release_messages();
        cluster.converge_after(Duration::from_secs(3));
        cluster.assert_all_show("n", "7");
    }
}

#[test]
fn a_write_fails_over_when_the_link_to_its_voter_ends() {
    for voter_index in 0..3 {
        let (mut cluster, non_voter, voters) = cluster_with_non_voter();
        let token = cluster.submit_set(non_voter, "k", "v");
        cluster.stop(voters[voter_index]);
        let reply = cluster.await_reply(token);
        assert!(!matches!(reply.answer, Err(Failure::Refused(_))), "{reply:?}");
        assert_eq!(cluster.read(non_voter, "k").as_deref(), Some("v"));
    }
}

/// A write to a slow voter is delayed, and another voter applies its copy. The original arrives only after a switch to
/// eventual mode, and the slow voter must not apply it again.
#[test]
fn a_copy_that_arrives_after_a_switch_is_not_applied() {
    for voter_index in 0..3 {
        let (mut cluster, non_voter, voters) = cluster_with_non_voter();
        let slow = voters[voter_index];
        cluster.on_strong_messages(move |_, to, message| match message {
            StrongMessage::Forward { .. } if to == slow => TestDelivery::Held,
            _ => TestDelivery::Arrives,
        });
        max_increment_latency(&mut cluster, non_voter, 1..2);
        cluster.switch(slow, crate::protocol::command::operation::Mode::Eventual);
        cluster.release_messages();
        cluster.converge_after(Duration::from_secs(3));
        cluster.assert_all_show("n", "1");
    }
}

/// A voter's incoming messages are delayed while a key is set and expires. A read there must not return the key.
#[test]
fn a_voter_that_wakes_up_reads_no_key_that_has_expired_meanwhile() {
    let (mut cluster, _, voters) = cluster_with_non_voter();
    let asleep = voters[2];
    cluster.on_strong_messages(move |_, to, _| {
        if to == asleep { TestDelivery::Held } else { TestDelivery::Arrives }
    });
    cluster.run_command(voters[0], "set|k|v|px|100");
    cluster.advance(Duration::from_millis(700));
    let token = cluster.submit_get(asleep, "k");
    // The read arrives before the messages that the voter has missed.
    cluster.release_messages();
    let reply = cluster.await_reply(token);
    assert!(matches!(reply, Outcome { answer: Ok(Answer::Nil), .. }), "{reply:?}");
}

/// One voter loses its links to the other two, which still serve the non-voter's writes. Only when those two lose their
/// link too is a write refused.
#[test]
fn a_voter_without_a_quorum_causes_no_error_while_another_has_one() {
    for voter_index in 0..3 {
        let (mut cluster, non_voter, mut voters) = cluster_with_non_voter();
        let isolated_voter = voters.remove(voter_index);
        voters.iter().for_each(|it| cluster.disconnect(isolated_voter, *it));
        max_increment_latency(&mut cluster, non_voter, 1..3);
        cluster.disconnect(voters[0], voters[1]);
        let token = cluster.submit_set(non_voter, "k", "v");
        assert_eq!(cluster.await_reply(token), Outcome::failed(Refusal::NoQuorum));
    }
}

/// The non-voter forwards a write and gets no outcome. The cluster switches to eventual mode, and the write's voter
/// crashes. If the log had applied the write, the reply has its strong stamp. Otherwise it is written in eventual mode.
#[test]
fn a_write_is_applied_once_if_its_voter_is_lost_during_a_switch() {
    for was_applied in [false, true] {
        let (mut cluster, non_voter, voters) = cluster_with_non_voter();
        let lost = voters[(non_voter + 1) % 3];
        let others = Vec::from_iter(voters.into_iter().filter(|it| *it != lost));
        others.iter().for_each(|it| cluster.disconnect(non_voter, *it));
        // Now the non-voter can forward only to `lost`. But the other voters react to the lost links by ending the
        // non-voter's term, and the log would ignore a write under that term. So first make another write, from which
        // the non-voter learns its new term.
        cluster.advance(Duration::from_millis(100));
        cluster.write(non_voter, "other", "v");
        cluster.on_strong_messages(move |_, to, message| match message {
            StrongMessage::Forward { .. } if to != lost || !was_applied => TestDelivery::Held,
            StrongMessage::Forwarded { .. } => TestDelivery::Lost,
            _ => TestDelivery::Arrives,
        });
        let token = cluster.submit_set(non_voter, "k", "v");
        cluster.advance(Duration::from_millis(20));
        others.iter().for_each(|it| cluster.connect(non_voter, *it));
        cluster.switch(others[0], crate::protocol::command::operation::Mode::Eventual);
        cluster.stop(lost);
        cluster.release_messages();
        let reply = cluster.await_reply(token);
        assert!(
            reply.last_write().is_some_and(|(stamp, _)| stamp.epoch.is_strong() == was_applied),
            "{reply:?}"
        );
    }
}

/// A write times out with an unknown outcome, because its node's messages are delayed. After a read at that node, the
/// write must not take effect any more, even when the messages arrive. The log ensures that by ending the write's term.
/// No link goes down here, so only the read can cause that.
#[test]
fn a_read_at_the_same_node_settles_a_write_that_was_given_up() {
    for node in 0..4 {
        let (mut cluster, ..) = cluster_with_non_voter();
        cluster.write(node, "door", "shut");
        cluster.on_strong_messages(move |from, _, _| {
            if from == node { TestDelivery::Held } else { TestDelivery::Arrives }
        });
        assert_eq!(cluster.try_write(node, "door", "open"), Outcome::failed(Refusal::Unknown));
        cluster.on_strong_messages(|_, _, _| TestDelivery::Arrives);
        let first_read = cluster.read(node, "door");
        cluster.release_messages();
        cluster.converge_after(Duration::from_secs(5));
        assert_eq!(cluster.read(node, "door"), first_read, "at {node}");
    }
}

/// Voter 2 gets the other voters' clock readings, which `Applied` carries, 2.5 s late, as if it had been frozen. A TTL
/// of 2 s that it sets next must still last 2 s.
#[test]
fn delayed_clock_readings_shorten_no_ttl() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.clock_offsets = vec![0; 3];
    cluster.advance(Duration::from_secs(2));
    cluster.on_strong_messages(|_, to, message| match message {
        StrongMessage::Applied { .. } if to == 2 => TestDelivery::Held,
        _ => TestDelivery::Arrives,
    });
    cluster.write(0, "other", "v");
    cluster.advance(Duration::from_millis(2_500));
    cluster.release_messages();
    cluster.advance(Duration::from_millis(5));
    cluster.execute(2, &Operation::set("lock", "held", Expiry::Ends(Ends::After(2_000))));
    for (millis, expected) in [(1_900, Some("held")), (200, None)] {
        cluster.advance(Duration::from_millis(millis));
        assert_eq!(cluster.read(0, "lock").as_deref(), expected);
    }
}
