//! BullMQ jobs per second on three durable strong-mode nodes, beside Redis with `appendfsync always` and two replicas.
//!
//! `cargo bench --bench jobs -- [name=value ...]`. Run `tests/setup` first.
//! Names: `runs` (5), `jobs` (20000), `concurrency` (50: adds in flight, and the worker's jobs), `binary` (this build).
//!
//! A job counts once it is added and completed. The producer and the worker use the two backups, so each command is
//! forwarded and waits for a majority's disks. On Redis both use the primary, which does not wait for its replicas.

#![allow(clippy::print_stdout, reason = "a bench prints what it measures")]
#![allow(clippy::unwrap_used, reason = "a bench that cannot go on stops")]

#[path = "../common/mod.rs"]
mod common;
mod figures;

use std::net::SocketAddr;

use common::bench::Quorumor;
use common::script::Script;
use common::servers::{RedisServer, STRONG, await_replication, primary};
use common::{Client, PROGRAM, Reply, eventually};
use figures::spread;

fn main() {
    let given = figures::arguments();
    let get = |name: &str, usual: &'static str| given.get(name).map_or(usual, String::as_str);
    let line = format!("jobs.js {} {}", get("jobs", "20000"), get("concurrency", "50"));
    let binary = std::fs::canonicalize(get("binary", PROGRAM)).expect("the binary exists");
    let sides: [&dyn Fn() -> f64; 2] =
        [&|| on_quorumor(binary.to_str().unwrap(), &line), &|| on_redis(&line)];

    let mut rates = Vec::new();
    for run in 0..get("runs", "5").parse::<usize>().unwrap() {
        let mut rate = [0.0; 2];
        for side in [run % 2, 1 - run % 2] {
            rate[side] = sides[side]();
        }
        println!("run {}: Quorumor {:.0}, Redis {:.0} jobs/s", run + 1, rate[0], rate[1]);
        rates.push(rate);
    }
    figures::head(&["Quorumor / Redis", "Quorumor, jobs per s", "Redis, jobs per s"]);
    println!(
        "| {} | {} | {} |",
        spread(rates.iter().map(|[ours, theirs]| ours / theirs), 2),
        spread(rates.iter().map(|rate| rate[0]), 0),
        spread(rates.iter().map(|rate| rate[1]), 0),
    );
}

fn on_quorumor(binary: &str, line: &str) -> f64 {
    let cluster = Quorumor::start(binary, 3, &format!("{} --durability always", STRONG.join(" ")));
    let mut addresses: Vec<_> = cluster.servers.iter().map(|server| server.redis).collect();
    await_replication(&addresses);
    addresses.remove(primary(&cluster.servers, |server| server.json("/status")));
    rate(line, addresses[0], addresses[1])
}

fn on_redis(line: &str) -> f64 {
    let durable = "--appendonly yes --appendfsync always --repl-diskless-sync-delay 0";
    let start = |flags: &str| RedisServer::start(&flags.split(' ').collect::<Vec<_>>());
    let leader = start(durable);
    let follow = format!("{durable} --replicaof 127.0.0.1 {}", leader.address.port());
    let _replicas = [start(&follow), start(&follow)];
    let mut client = Client::connect(leader.address);
    eventually("both replicas", || {
        client.ask(&["SET", "ready", "1"]);
        (client.ask(&["WAIT", "2", "100"]) == Reply::Integer(2)).then_some(())
    });
    rate(line, leader.address, leader.address)
}

fn rate(line: &str, producer: SocketAddr, consumer: SocketAddr) -> f64 {
    let output = Script::start(line, producer, consumer).succeed();
    let result: serde_json::Value = serde_json::from_str(output.lines().last().unwrap()).unwrap();
    result["jobs_per_second"].as_f64().unwrap()
}
