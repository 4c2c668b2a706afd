//! A read of several keys of one shard is a snapshot, and completes while writes continue.
//!
//! The requests are long, so that they overlap even on a machine with few cores.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use futures_lite::future::block_on;
use quorumor::api::resp::listener::RespListener;
use quorumor::api::resp::settings::Settings;
use quorumor::net::NodeIdentity;
use quorumor::server::{Node, NodeConfig};

use super::{ask, concurrently, connect, pipeline, start};
use crate::common::{Client, PATIENCE};
use crate::harness::Setup;

everywhere!(reads_are_snapshots);

fn reads_are_snapshots(setup: Setup) {
    let fleet = start(setup, 1);
    let mut clients = connect(&fleet.nodes[0], 2);
    check_large_writes(&mut clients, 3);
    check_write_order(&mut clients, 15);
    check_unions(&mut clients, 15);
}

#[test]
fn a_second_listener_sees_no_part_of_an_mset() {
    with_two_listeners(|clients| check_large_writes(clients, 8));
}

#[test]
fn a_second_listener_sees_writes_in_order() {
    with_two_listeners(|clients| check_write_order(clients, 100));
}

#[test]
fn a_second_listener_sees_no_part_of_a_transaction() {
    with_two_listeners(|clients| check_unions(clients, 100));
}

fn with_two_listeners(check: impl FnOnce(&mut [Client])) {
    let config = NodeConfig::new("shared", NodeIdentity::fresh().unwrap());
    let node = block_on(Node::start(config)).unwrap();
    let open = |()| {
        RespListener::open(node.clone(), ([127, 0, 0, 1], 0).into(), Settings::default()).unwrap()
    };
    let listeners = [(); 2].map(open);
    check(&mut listeners.each_ref().map(|it| Client::connect(it.address())));
}

/// One client sets and deletes 3,000 keys, and the other reads a sample of them.
fn check_large_writes(clients: &mut [Client], rounds: usize) {
    let keys: Vec<_> = (0..3000).map(|n| format!("{{t}}{n}")).collect();
    let sample = keys.iter().step_by(100).cloned().collect::<Vec<_>>().join(" ");
    let write = |client: &mut Client, round: usize| {
        if round % 3 == 2 {
            assert_eq!(ask(client, &format!("DEL {}", keys.join(" "))), "3000");
        } else {
            let pairs: String = keys.iter().map(|key| format!(" {key} {round}")).collect();
            assert_eq!(ask(client, &format!("MSET{pairs}")), "OK");
        }
    };
    race(clients, rounds, write, |client| {
        let replies = pipeline(client, &[format!("MGET {sample}"), format!("EXISTS {sample}")]);
        let values: Vec<_> = replies[0].split(' ').collect();
        let is_whole = values == [values[0]; 30] && ["0", "30"].contains(&&*replies[1]);
        (!is_whole).then(|| format!("part of a write: {replies:?}"))
    });
}

/// One client sets `a` and then `b` to the next number, so `a` equals `b` or is 1 ahead.
fn check_write_order(clients: &mut [Client], rounds: usize) {
    assert_eq!(ask(&mut clients[0], "MSET {t}a 0 {t}b 0"), "OK");
    let write = |client: &mut Client, round: usize| {
        let set = |n| ["a", "b"].map(|key| format!("SET {{t}}{key} {}", 10 * round + n));
        assert_eq!(pipeline(client, &(0..10).flat_map(set).collect::<Vec<_>>()), ["OK"; 20]);
    };
    let read = long_read("MGET", "a", "b");
    race(clients, rounds, write, |client| {
        let reply = ask(client, &read).replace("nil ", "");
        let values: Vec<usize> = reply.split(' ').map(|it| it.parse().expect(&reply)).collect();
        (!matches!(values[..], [a, b] if a == b || a == b + 1))
            .then(|| format!("a and b as {reply}"))
    });
}

/// One client moves a member between two sets, so their union always has it.
fn check_unions(clients: &mut [Client], rounds: usize) {
    assert_eq!(ask(&mut clients[0], "SADD {t}s x"), "1");
    let write = |client: &mut Client, round: usize| {
        let (from, to) = [("{t}s", "{t}u"), ("{t}u", "{t}s")][round % 2];
        let commands = ["MULTI", &format!("SREM {from} x"), &format!("SADD {to} x"), "EXEC"];
        assert_eq!(pipeline(client, &commands)[3], "1 1");
    };
    let read = long_read("SUNION", "s", "u");
    race(clients, rounds, write, |client| {
        let union = ask(client, &read);
        (union != "x").then(|| format!("the union {union:?}"))
    });
}

/// A read of two keys with many missing keys between them.
fn long_read(name: &str, first: &str, last: &str) -> String {
    let missing: String = (0..300).map(|n| format!(" {{t}}missing{n}")).collect();
    format!("{name} {{t}}{first}{missing} {{t}}{last}")
}

/// Writes on one connection and reads on the other, until both have done so `rounds` times.
/// `read` describes a wrong reply.
fn race(
    clients: &mut [Client],
    rounds: usize,
    write: impl Fn(&mut Client, usize) + Sync,
    read: impl Fn(&mut Client) -> Option<String> + Sync,
) {
    let (done, began) = ([const { AtomicUsize::new(0) }; 2], Instant::now());
    let wrong = concurrently(clients, |index, client| {
        let mut wrong = Vec::new();
        while done.iter().any(|it| it.load(Ordering::SeqCst) < rounds) {
            assert!(began.elapsed() < PATIENCE, "too few writes or reads: {done:?}");
            match index {
                0 => write(client, done[0].load(Ordering::SeqCst)),
                _ => wrong.extend(read(client)),
            }
            done[index].fetch_add(1, Ordering::SeqCst);
        }
        wrong
    })
    .concat();
    assert!(
        wrong.is_empty(),
        "{} of {:?} reads were wrong; one saw {}",
        wrong.len(),
        done[1],
        wrong[0]
    );
}
