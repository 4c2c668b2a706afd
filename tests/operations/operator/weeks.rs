//! Six peers, of which two laptops are away for weeks. A single node that gets every acknowledged write is the reference.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::attach::{assert_measured, await_links, compare};
use crate::common::fleet::{Fleet, command};
use crate::common::{NodeProcess, Reply, eventually};

const SERVERS: usize = 4;

/// A day is a restart and some writes at every machine.
const DAYS: usize = 14;

/// The cluster switches to strong mode on this day.
const TOGGLE_DAY: usize = 9;

/// Sends commands, separated by semicolons, to the node, and those that it acknowledges to the reference.
fn write(node: &NodeProcess, reference: &NodeProcess, commands: &str) -> usize {
    let is_acknowledged = |command: &&str| {
        let words: Vec<_> = command.split_whitespace().collect();
        match node.ask(&words) {
            Reply::Error(error) => assert!(!error.starts_with("UNKNOWN"), "{command}: {error}"),
            _ => return !matches!(reference.ask(&words), Reply::Error(_)),
        }
        false
    };
    commands.split(';').filter(is_acknowledged).count()
}

fn list(reply: Reply) -> Option<Vec<String>> {
    let Reply::List(all) = reply else { return None };
    let mut texts: Vec<_> = all.into_iter().map(Reply::text).collect();
    texts.sort();
    Some(texts)
}

/// All keys, with their sorted contents and whether they have a TTL.
fn dump(node: &NodeProcess) -> Option<BTreeSet<(String, Vec<String>, bool)>> {
    let entry = |key: String| {
        let contents = match node.ask(&["TYPE", &key]).text().as_str() {
            "string" => node.ask(&["MGET", &key]),
            "hash" => node.ask(&["HGETALL", &key]),
            "set" => node.ask(&["SMEMBERS", &key]),
            "list" => node.ask(&["LRANGE", &key, "0", "-1"]),
            _ => node.ask(&["ZRANGE", &key, "0", "-1", "WITHSCORES"]),
        };
        let has_ttl = node.ask(&["TTL", &key]) != Reply::Integer(-1);
        Some((key, list(contents)?, has_ttl))
    };
    list(node.ask(&["KEYS", "*"]))?.into_iter().map(entry).collect()
}

fn await_reference(nodes: &[NodeProcess], reference: &NodeProcess) {
    let deadline = Instant::now() + Duration::from_secs(45);
    for node in nodes {
        eventually(&format!("the reference's data at {}", node.name()), || {
            let (held, wanted) = (dump(node)?, dump(reference)?);
            let differences: Vec<_> = held.symmetric_difference(&wanted).collect();
            assert!(differences.is_empty() || Instant::now() < deadline, "{differences:?}");
            differences.is_empty().then_some(())
        });
    }
}

fn restart(node: &mut NodeProcess, flags: &[&str]) {
    node.end();
    node.start_again(flags);
}

/// One side's days pass while the other side is switched off.
fn away_for_weeks(flags: &[&str]) {
    let reference = NodeProcess::start("reference", &[]);
    let is_partitioned = flags.iter().any(|flag| flag.starts_with("--shards"));
    let mut fleet = Fleet::start(SERVERS + 2, flags);
    await_links(&fleet.nodes);
    if is_partitioned {
        fleet.await_rest();
    }
    fleet.await_ready();
    for day in 0..DAYS {
        let shared =
            format!("SET old:{day} 1; SET mine:{day} 1 EX 9000; SET gone:{day} 1; INCR visits");
        assert_eq!(write(&fleet.nodes[day % 6], &reference, &shared), 4);
    }
    await_reference(&fleet.nodes, &reference);
    assert!(command(&fleet.nodes[0], &["status", "--wait-converged=50s"]).status.success());

    // The laptops meet each other at home. With shards, they take only the keys that they hold.
    let (servers, laptops) = fleet.nodes.split_at_mut(SERVERS);
    // A kill may lose what is not yet journaled.
    std::thread::sleep(Duration::from_secs(1));
    servers.iter_mut().for_each(NodeProcess::kill);
    let mut offline = 0;
    for day in 0..DAYS {
        let laptop = &mut laptops[day % 2];
        restart(laptop, &[]);
        let commands = format!(
            "SET note:{day} x; PERSIST mine:{day}; DEL gone:{day}; INCRBY visits 10; SADD tags home:{day}; \
             HSET profile home:{day} x; RPUSH log home:{day}; ZADD scores {day} home:{day}"
        );
        eventually("the laptop to start", || {
            (!matches!(laptop.ask(&["PING"]), Reply::Error(_))).then_some(())
        });
        offline += write(laptop, &reference, &commands);
    }
    assert!(offline >= if is_partitioned { DAYS } else { 8 * DAYS }, "{offline} offline writes");
    laptops.iter_mut().for_each(NodeProcess::end);

    servers.iter_mut().for_each(|node| node.start_again(&[]));
    await_links(servers);
    assert!(command(&servers[0], &["retire", "n4,n5"]).status.success());
    for day in 0..DAYS {
        match day {
            TOGGLE_DAY => servers.iter_mut().for_each(|it| restart(it, &["--consistency=strong"])),
            _ => restart(&mut servers[day % SERVERS], &[]),
        }
        let mode = if day < TOGGLE_DAY { "eventual" } else { "strong" };
        for node in &*servers {
            node.await_ready();
            eventually(mode, || (node.status()["consistency"] == mode).then_some(()));
        }
        let commands = format!(
            "DEL old:{day}; SET brief:{day} x PX 50; INCR visits; SADD tags office:{day}; \
             HSET profile office:{day} x; RPUSH log office:{day}; ZADD scores {day} office:{day}"
        );
        for command in commands.split(';') {
            eventually(command, || {
                (write(&servers[day % 3], &reference, command) == 1).then_some(())
            });
        }
    }
    let is_past = flags.contains(&"--backlog-size=0");
    let backlog = servers[1].status()["backlog"].clone();
    assert_eq!([0, 1].map(|at| backlog["members"][at]["past"] == is_past), [true; 2], "{backlog}");
    assert_measured(&compare(&servers[0]), SERVERS);

    laptops.iter_mut().for_each(|node| node.start_again(&[]));
    await_links(&fleet.nodes);
    await_reference(&fleet.nodes, &reference);
    fleet.nodes.iter_mut().for_each(|node| restart(node, &["--consistency=eventual"]));
    for node in &fleet.nodes {
        eventually("eventual mode", || (node.status()["consistency"] == "eventual").then_some(()));
    }
    await_links(&fleet.nodes);
    fleet.await_ready();
    assert_measured(&compare(&fleet.nodes[SERVERS]), SERVERS + 2);
    await_reference(&fleet.nodes, &reference);
    assert!(fleet.nodes.iter().all(|node| node.status()["strong"]["orphans"] == 0));
}

#[test]
fn within_the_backlog() {
    away_for_weeks(&[]);
}

#[test]
fn past_the_backlog() {
    away_for_weeks(&["--backlog-size=0"]);
}

#[test]
fn within_the_backlog_of_shards() {
    away_for_weeks(&["--shards=2", "--replicas=5"]);
}

#[test]
fn past_the_backlog_of_shards() {
    away_for_weeks(&["--shards=2", "--replicas=5", "--backlog-size=0"]);
}
