//! Tests of strong mode and the mode switch on slow links, and after the links have become fast again.

use super::*;

/// The one-way latencies of a slow link and of a fast one.
const SLOW_LATENCY: Duration = Duration::from_secs(2);
const LAN_LATENCY: Duration = Duration::from_millis(1);

/// Sets the one-way latency of all links (`hop`), and reports the new round trip to the shards, as the server does.
fn set_latency(cluster: &mut Cluster, latency: Duration) {
    cluster.hop = latency;
    cluster.report_round_trip(2 * latency);
}

/// Waits for a reply, which must come within `limit`.
fn reply_within(cluster: &mut Cluster, token: Token, limit: Duration) -> Outcome {
    advance_until(cluster, limit, |cluster| cluster.replies.contains_key(&token));
    cluster.await_reply(token)
}

fn advance_until(cluster: &mut Cluster, limit: Duration, has_reply: impl Fn(&Cluster) -> bool) {
    let deadline = cluster.now + limit;
    while !has_reply(cluster) {
        assert!(cluster.now <= deadline, "no reply in {limit:?}: {:#?}", cluster.status());
        cluster.advance(Duration::from_millis(10));
    }
}

fn write_within(cluster: &mut Cluster, node: usize, value: &str, limit: Duration) {
    let token = cluster.submit_set(node, "key", value);
    let reply = reply_within(cluster, token, limit);
    assert!(reply.is_written(), "{reply:?}");
}

fn find_primary(cluster: &Cluster) -> usize {
    (0..3).find(|node| cluster.shard(*node).is_primary()).unwrap()
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn requests_take_a_few_round_trips_after_the_links_slow_down() {
    for nodes in [3, 5] {
        let mut cluster = Cluster::new(nodes, strong_with_voters::<3>);
        cluster.write(0, "key", "fast");
        cluster.advance(Duration::from_secs(2));
        set_latency(&mut cluster, SLOW_LATENCY);
        for node in 0..nodes {
            write_within(&mut cluster, node, &node.to_string(), 7 * SLOW_LATENCY);
            assert_eq!(cluster.read((node + 1) % nodes, "key"), Some(node.to_string()));
        }
        let tokens: Vec<_> =
            (0..nodes).map(|node| cluster.submit_set(node, "key", "contended")).collect();
        for token in tokens {
            let reply = reply_within(&mut cluster, token, 8 * SLOW_LATENCY);
            assert!(reply.is_written(), "{reply:?}");
        }
    }
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_mode_switches_both_ways_on_slow_links() {
    for nodes in [3, 5] {
        let mut cluster = Cluster::new(nodes, |config| config.voters = 3);
        set_latency(&mut cluster, SLOW_LATENCY);
        for (epoch, to) in (1..).zip([Mode::Strong, Mode::Eventual, Mode::Strong]) {
            write_within(&mut cluster, 0, &epoch.to_string(), 7 * SLOW_LATENCY);
            let token = cluster.request_switch(nodes - 1, to);
            advance_until(&mut cluster, 24 * SLOW_LATENCY, |it| {
                it.request_replies.contains_key(&token)
            });
            assert_eq!(cluster.await_switch(token), Switched::Done { epoch: Epoch(epoch) });
            cluster.advance(4 * SLOW_LATENCY);
            assert_eq!(cluster.read(1, "key"), Some(epoch.to_string()));
        }
    }
}

/// One member is 400 ms away: a guest without a vote, or a voter that no majority needs. The answers to a write get
/// lost, at the primary, a backup or a near guest. redis-py would repeat the write after 5 s.
#[test]
fn a_far_member_does_not_delay_the_unknown_of_others() {
    for is_far_voter in [false, true] {
        for role in 0..3 {
            let mut cluster = Cluster::new(5, |config| config.voters = 3);
            cluster.switch(0, Mode::Strong);
            cluster.write(0, "key", "before");
            let (mut voters, guests): (Vec<_>, Vec<_>) =
                (0..5).partition(|node| cluster.shard(*node).hard_state().voter.is_some());
            voters.sort_by_key(|node| !cluster.shard(*node).is_primary());
            let (writer, far) = (
                [voters[0], voters[1], guests[0]][role],
                if is_far_voter { voters[2] } else { guests[1] },
            );
            for node in (0..5).filter(|node| *node != far) {
                cluster.handle(node, Input::PeerUp(Cluster::id(far), Duration::from_millis(400)));
            }
            cluster.advance(Duration::from_secs(4));
            cluster.on_strong_messages(move |_, to, _| {
                if to == writer { TestDelivery::Lost } else { TestDelivery::Arrives }
            });
            let token = cluster.submit_set(writer, "key", "in doubt");
            let reply = reply_within(&mut cluster, token, Duration::from_millis(4_900));
            assert_eq!(reply, Outcome::failed(Refusal::Unknown), "role {role}, {is_far_voter}");
        }
    }
}

#[test]
fn a_write_survives_the_loss_of_the_primary_on_slow_links() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "key", "fast");
    cluster.advance(Duration::from_secs(2));
    set_latency(&mut cluster, SLOW_LATENCY);
    let old_primary = find_primary(&cluster);
    cluster.stop(old_primary);
    write_within(&mut cluster, (old_primary + 1) % 3, "slow", 20 * SLOW_LATENCY);
}

/// The links are slow, and then become fast again. The failover timers must shrink with them, whether the log began
/// before or after the links slowed down, and even if no write follows the change.
#[test]
fn a_dead_primary_is_replaced_within_seconds_after_the_links_have_healed() {
    for begins_slow in [true, false] {
        let mut cluster =
            Cluster::new(3, if begins_slow { default_config } else { strong_with_voters::<3> });
        cluster.write(0, "key", "fast");
        set_latency(&mut cluster, 100 * LAN_LATENCY);
        cluster.switch(0, Mode::Strong);
        (0..30).for_each(|number| cluster.write(number % 3, "key", "slow"));
        set_latency(&mut cluster, LAN_LATENCY);
        cluster.advance(SLOW_LATENCY);
        let old_primary = find_primary(&cluster);
        cluster.stop(old_primary);
        write_within(&mut cluster, (old_primary + 1) % 3, "at once", 300 * LAN_LATENCY);
        cluster.advance(SLOW_LATENCY);
        for offset in [1, 2] {
            write_within(&mut cluster, (old_primary + offset) % 3, "later", 10 * LAN_LATENCY);
        }
    }
}

#[test]
fn failover_is_quick_again_for_a_log_that_began_on_slow_links() {
    let mut cluster = Cluster::new(3, default_config);
    set_latency(&mut cluster, SLOW_LATENCY);
    let token = cluster.request_switch(0, Mode::Strong);
    advance_until(&mut cluster, 24 * SLOW_LATENCY, |it| it.request_replies.contains_key(&token));
    set_latency(&mut cluster, LAN_LATENCY);
    cluster.advance(4 * SLOW_LATENCY);
    write_within(&mut cluster, 1, "fast", 20 * LAN_LATENCY);
    let old_primary = find_primary(&cluster);
    cluster.stop(old_primary);
    write_within(&mut cluster, (old_primary + 1) % 3, "failover", Duration::from_secs(2));
}

/// The primary is killed, but its links stay up, as they do for seconds after a real kill. Only the first write waits
/// for the takeover.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_silent_primary_is_replaced_after_one_slow_write() {
    for (nodes, latency) in [(3, LAN_LATENCY), (3, 100 * LAN_LATENCY), (5, 100 * LAN_LATENCY)] {
        for writer in 1..nodes {
            let mut cluster = Cluster::new(nodes, move |config| config.voters = nodes);
            set_latency(&mut cluster, latency);
            cluster.switch(0, Mode::Strong);
            (0..10).for_each(|number| cluster.write(number % nodes, "key", "slow"));
            set_latency(&mut cluster, LAN_LATENCY);
            cluster.advance(4 * SLOW_LATENCY);
            let old_primary = (0..nodes).find(|node| cluster.shard(*node).is_primary()).unwrap();
            // Unlike `stop`, this does not tell the peers.
            cluster.shards[old_primary] = None;
            write_within(
                &mut cluster,
                (old_primary + writer) % nodes,
                "at once",
                300 * LAN_LATENCY,
            );
            cluster.advance(1_200 * LAN_LATENCY);
            for offset in 1..nodes {
                write_within(
                    &mut cluster,
                    (old_primary + offset) % nodes,
                    "later",
                    10 * LAN_LATENCY,
                );
            }
        }
    }
}

/// Voter 2 misses 2 MB of data whose log entries are then truncated. Gossip and the state transfer together must send
/// it little more than that, however slow the link is.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_voter_that_catches_up_fetches_the_data_once() {
    const BYTES: usize = 2_000_000;
    for (latency, nanos_per_byte) in
        [(LAN_LATENCY, 0), (LAN_LATENCY, 160), (20 * LAN_LATENCY, 40), (100 * LAN_LATENCY, 0)]
    {
        let mut cluster = Cluster::new(3, strong_with_voters::<3>);
        cluster.write(0, "key", "before");
        cluster.stop(2);
        (0..100).for_each(|key| cluster.write(0, &key.to_string(), &"x".repeat(BYTES / 100)));
        // Write enough to truncate those entries from the log.
        (0..17).for_each(|_| cluster.write(0, "key", &"x".repeat(1 << 20)));
        cluster.write(0, "key", "after");
        let fetched = std::rc::Rc::new(std::cell::Cell::new(0));
        let count = fetched.clone();
        cluster.network = Box::new(move |_, to, envelope| {
            // Count the bytes that node 2 receives, apart from consensus messages (`Core`).
            let is_consensus = match &envelope.message {
                Message::Strong(message) => matches!(**message, StrongMessage::Core { .. }),
                _ => false,
            };
            count.set(
                count.get() + if to == 2 && !is_consensus { envelope.message.bytes() } else { 0 },
            );
            TestDelivery::Arrives
        });
        (cluster.hop, cluster.time_per_byte) = (latency, Duration::from_nanos(nanos_per_byte));
        cluster.start(2);
        set_latency(&mut cluster, latency);
        assert_eq!(cluster.read(2, "key").as_deref(), Some("after"));
        cluster.run_until("the voter follows", |it| it.has_caught_up(2));
        cluster.advance(SLOW_LATENCY);
        assert!((BYTES..BYTES * 3 / 2).contains(&fetched.get()), "{fetched:?} at {latency:?}");
    }
}
