//! Statistics, limits and commands that reach the connections of other threads, and reads beside a busy thread.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{
    THREADS, ask, await_info, concurrently, connect, info, pipeline, receive, send, start,
};
use crate::common::fleet::Fleet;
use crate::common::{Client, NodeProcess, eventually};
use crate::harness::Setup;

everywhere!(
    statistics_are_exact,
    clients_are_unblocked_and_killed,
    monitors_and_notifications_cover_all_threads
);

fn statistics_are_exact(setup: Setup) {
    let fleet = start(setup, 1);
    let mut clients = connect(&fleet.nodes[0], THREADS);
    // The second pass shows that the reset reaches every thread.
    for asker in 0..2 {
        assert_eq!(ask(&mut clients[asker], "CONFIG RESETSTAT"), "OK");
        let before = info(&mut clients[asker], "total_commands_processed");
        concurrently(&mut clients, |_, client| pipeline(client, &["SET a 1", "GET a"].repeat(50)));
        let after = info(&mut clients[asker], "total_commands_processed");
        assert_eq!(after - before, 100 * THREADS + 1, "the pipelines and one INFO");
        for client in &mut clients {
            assert_eq!(
                ["cmdstat_set", "cmdstat_get"].map(|it| info(client, it)),
                [50 * THREADS; 2]
            );
        }
    }
}

fn clients_are_unblocked_and_killed(setup: Setup) {
    let fleet = start(setup, 1);
    let mut clients = connect(&fleet.nodes[0], THREADS + 1);
    let (operator, others) = clients.split_first_mut().unwrap();
    assert_eq!(ask(operator, "CLIENT LIST").lines().count(), THREADS + 1);
    for (index, client) in others.iter_mut().enumerate() {
        let id = ask(client, "CLIENT ID");
        assert_eq!(ask(operator, &format!("CLIENT UNBLOCK {id}")), "0");
        for (how, reply) in [("TIMEOUT", "nil"), ("ERROR", "UNBLOCKED")] {
            send(client, &["BLPOP list 0"]);
            await_info(operator, "blocked_clients", 1);
            assert_eq!(ask(operator, &format!("CLIENT UNBLOCK {id} {how}")), "1");
            assert_eq!(receive(client).split(' ').next(), Some(reply));
            await_info(operator, "blocked_clients", 0);
        }
        if index % 2 == 0 {
            send(client, &["BLPOP list 0"]);
            await_info(operator, "blocked_clients", 1);
        }
        assert_eq!(ask(operator, &format!("CLIENT KILL ID {id}")), "1");
        let error = client.reply().unwrap_err().kind();
        assert!(matches!(error, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset), "{error}");
        assert_eq!(pipeline(operator, &["RPUSH list x", "LPOP list"]), ["1", "x"]);
        await_info(operator, "blocked_clients", 0);
    }
    await_info(operator, "connected_clients", 1);
}

fn monitors_and_notifications_cover_all_threads(setup: Setup) {
    let fleet = start(setup, 1);
    let mut writers = connect(&fleet.nodes[0], 3 * THREADS);
    let (mut monitors, mut subscribers) =
        (writers.split_off(2 * THREADS), writers.split_off(THREADS));
    assert_eq!(ask(&mut writers[0], "CONFIG SET notify-keyspace-events E$"), "OK");
    concurrently(&mut subscribers, |_, client| ask(client, "SUBSCRIBE __keyevent@0__:set"));
    concurrently(&mut monitors, |_, client| assert_eq!(ask(client, "MONITOR"), "OK"));
    let keys: Vec<_> = (0..5 * THREADS).map(|n| format!("{{t}}{n}")).collect();
    for (index, key) in keys.iter().enumerate() {
        assert_eq!(ask(&mut writers[index % THREADS], &format!("SET {key} 1")), "OK");
    }
    for (monitor, subscriber) in monitors.iter_mut().zip(&mut subscribers) {
        for key in &keys {
            let line = receive(monitor);
            assert!(line.ends_with(&format!(r#""SET" "{key}" "1""#)), "{key}: {line}");
            assert_eq!(receive(subscriber), format!("message __keyevent@0__:set {key}"));
        }
    }
}

#[test]
fn maxclients_limits_all_threads_together() {
    let fleet = eventual(false);
    let node = &fleet.nodes[0];
    let mut operator = connect(node, 1).remove(0);
    assert_eq!(ask(&mut operator, "CONFIG SET maxclients 6"), "OK");
    // The second pass shows that closed connections no longer count.
    for _ in 0..2 {
        await_info(&mut operator, "connected_clients", 1);
        let mut clients: Vec<_> = (0..12).map(|_| node.client()).collect();
        let is_admitted = concurrently(&mut clients, |_, client| {
            client.try_ask(&["PING"]).is_ok_and(|reply| reply.text() == "PONG")
        });
        assert_eq!(is_admitted.iter().filter(|it| **it).count(), 5);
        assert_eq!(receive(&mut node.client()), "ERR max number of clients reached");
    }
}

#[test]
fn a_long_script_delays_no_read_on_another_thread() {
    for is_partitioned in [false, true] {
        let fleet = eventual(is_partitioned);
        // On a busy machine, the script may end before the readers have had a core.
        let mut attempts = (0..5).map(|_| readers_ahead_of_a_script(&fleet.nodes[0]));
        assert!(
            attempts.any(|it| it >= THREADS - 1),
            "reads waited; partitioned: {is_partitioned}"
        );
    }
}

fn eventual(is_partitioned: bool) -> Fleet {
    start(Setup { is_partitioned, is_strong: false }, 1)
}

/// Runs a script on one thread, a `SET` on each other thread, and a reader on every thread. Returns how many
/// readers finished before the script's last step, or 0 if a `SET` did not wait for the script.
fn readers_ahead_of_a_script(node: &NodeProcess) -> usize {
    const SCRIPT: &str =
        "for i = 1, 9e7 do end redis.call('SET', KEYS[1], 1) return redis.call('EXISTS', KEYS[2])";
    let mut writers = connect(node, 2 * THREADS);
    let (mut readers, mut runner) = (writers.split_off(THREADS), writers.remove(0));
    let mut probe = eventually("a connection", || {
        Client::connect_within(node.resp, Duration::from_millis(50)).ok()
    });
    assert_eq!(pipeline(&mut runner, &["DEL {t}written", "SET {t}ended 0"])[1], "OK");

    runner.send(format!("EVAL \"{SCRIPT}\" 2 {{t}}ended {{t}}written\r\n").as_bytes());
    // Once a write gets no reply, the script probably holds the shard. Its result tells for certain.
    let _ = (0..1000).try_for_each(|_| probe.try_ask(&["SET", "{t}probe", "1"]).map(drop));
    writers.iter_mut().for_each(|it| send(it, &["SET {t}written 1"]));
    let is_ahead =
        concurrently(&mut readers, |_, client| (0..10).all(|_| ask(client, "GET {t}ended") == "0"));

    writers.iter_mut().for_each(|it| assert_eq!(receive(it), "OK"));
    match receive(&mut runner).as_str() {
        "0" => is_ahead.iter().filter(|it| **it).count(),
        "1" => 0,
        error => panic!("the script failed: {error}"),
    }
}

#[test]
fn a_key_that_one_thread_renews_never_reads_as_expired_on_another() {
    const RENEW: &str = "for i = 1, 3e7 do end return redis.call('PERSIST', KEYS[1])";
    for is_partitioned in [false, true] {
        let fleet = eventual(is_partitioned);
        let [renewer, reader] = &mut connect(&fleet.nodes[0], 2)[..] else { unreachable!() };
        // On a busy machine, the key may expire before the script begins.
        eventually("a renewal in time", || {
            assert_eq!(ask(renewer, "SET lease held"), "OK");
            renewer.send(
                format!("PEXPIRE lease 20\r\nEVAL \"{RENEW}\" 1 lease\r\nSET done 1\r\n")
                    .as_bytes(),
            );
            let mut was_gone = false;
            while ask(reader, "GET done") == "nil" {
                was_gone |= ask(reader, "GET lease") == "nil";
            }
            let is_renewed = [(); 3].map(|()| receive(renewer))[1] == "1";
            assert!(!(was_gone && is_renewed), "the key came back; partitioned: {is_partitioned}");
            assert_eq!(ask(renewer, "DEL done"), "1");
            is_renewed.then_some(())
        });
    }
}

#[test]
fn keys_sees_no_part_of_a_transaction() {
    let fleet = eventual(false);
    let mut clients = connect(&fleet.nodes[0], 2);
    // The token moves between the two ends of the scan.
    let others: String = (0..8_000).map(|it| format!(" k{it} 1")).collect();
    pipeline(&mut clients[0], &["SET token0 1", &format!("MSET{others}")]);
    let is_done = AtomicBool::new(false);
    let seen = concurrently(&mut clients, |index, client| {
        while index == 0 && !is_done.load(Ordering::Relaxed) {
            for (old, new) in [("DEL token0", "SET token1 1"), ("DEL token1", "SET token0 1")] {
                pipeline(client, &["MULTI", old, new, "EXEC"]);
            }
        }
        let seen = Vec::from_iter((0..100 * index).map(|_| ask(client, "KEYS token*")));
        is_done.store(true, Ordering::Relaxed);
        seen
    });
    assert_eq!(seen[1].iter().find(|it| !["token0", "token1"].contains(&it.as_str())), None);
}
