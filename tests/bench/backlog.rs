//! How much a full backlog slows a queue or a scan.
//!
//! `cargo bench --bench backlog -- [runs=5]`. Two nodes with the same live data each have a retired peer. One has
//! `--backlog-size 0`. The other has the default, 90 % full of deletes of the very collection that is then measured.

#![allow(clippy::print_stdout, reason = "a bench prints what it measures")]
#![allow(clippy::unwrap_used, reason = "a bench that cannot go on stops")]

#[path = "../common/mod.rs"]
mod common;
mod figures;

use std::time::Instant;

use common::fleet::{Fleet, command};
use common::{Client, NodeProcess, Reply, eventually};
use figures::spread;

/// Live keys, or elements of the collection.
const LIVE: usize = 10_000;

/// Commands in one pipeline.
const PIPELINE: usize = 100;

/// Commands, in which `#` stands for a random name and `%` for a rising number.
struct Load {
    name: &'static str,
    add: &'static str,
    /// Follows `add`, and leaves the number of elements as it was.
    remove: &'static str,
    /// Takes a cursor. Without it, `add` and `remove` are measured.
    scan: Option<&'static str>,
}

const LOADS: [Load; 6] = [
    Load { name: "list queue", add: "RPUSH q #", remove: "LPOP q", scan: None },
    Load { name: "sorted set queue", add: "ZADD q % #", remove: "ZPOPMIN q", scan: None },
    Load { name: "set queue", add: "SADD q #", remove: "SPOP q", scan: None },
    Load { name: "SCAN", add: "SET # v", remove: "DEL #", scan: Some("SCAN") },
    Load { name: "HSCAN", add: "HSET q # v", remove: "HDEL q #", scan: Some("HSCAN q") },
    Load { name: "SSCAN", add: "SADD q #", remove: "SREM q #", scan: Some("SSCAN q") },
];

struct Side {
    fleet: Fleet,
    client: Client,
    sent: usize,
}

impl Side {
    fn start(flags: &[&str], load: &Load) -> Self {
        let mut fleet = Fleet::start(2, &[flags, &["--conditional-writes=local"]].concat());
        eventually("the highest wire level", || {
            let status = fleet.nodes[0].status();
            (status["peers"][0].is_object() && status["wire"]["level"] == status["wire"]["max"])
                .then_some(())
        });
        fleet.nodes[1].end();
        eventually("retirement", || {
            command(&fleet.nodes[0], &["retire", "n1"]).status.success().then_some(())
        });
        let client = fleet.nodes[0].client();
        let mut side = Self { fleet, client, sent: 0 };
        side.send(&[load.add], LIVE);
        side
    }

    fn node(&self) -> &NodeProcess {
        &self.fleet.nodes[0]
    }

    fn backlog_share(&self) -> f64 {
        let backlog = &self.node().status()["backlog"];
        backlog["bytes"].as_f64().unwrap() / backlog["size_bytes"].as_f64().unwrap()
    }

    /// Sends the commands `count` times.
    fn send(&mut self, commands: &[&str], count: usize) {
        for _ in 0..count / PIPELINE {
            let mut requests = String::new();
            for _ in 0..PIPELINE {
                self.sent += 1;
                let (name, number) = (format!("{:016x}", fastrand::u64(..)), self.sent.to_string());
                let fill = |it: &&str| it.replace('#', &name).replace('%', &number) + "\r\n";
                requests.extend(commands.iter().map(fill));
            }
            self.client.send(requests.as_bytes());
            for _ in 0..PIPELINE * commands.len() {
                let reply = self.client.reply().unwrap();
                assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
            }
        }
    }

    fn scan(&mut self, scan: &str) {
        let mut cursor = "0".to_owned();
        loop {
            let request: Vec<_> = scan.split(' ').chain([&cursor, "COUNT", "100"]).collect();
            let Reply::List(reply) = self.client.ask(&request) else { panic!("{scan} failed") };
            cursor = reply.into_iter().next().unwrap().text();
            if cursor == "0" {
                return;
            }
        }
    }

    /// In milliseconds.
    fn time(&mut self, load: &Load) -> f64 {
        let began = Instant::now();
        match load.scan {
            Some(scan) => self.scan(scan),
            None => self.send(&[load.add, load.remove], 2_000),
        }
        began.elapsed().as_secs_f64() * 1e3
    }
}

fn main() {
    let runs = figures::arguments().get("runs").map_or(5, |runs| runs.parse::<usize>().unwrap());
    figures::head(&["", "Full / empty", "Tombstones", "Full, ms", "Empty, ms"]);
    for load in &LOADS {
        let (mut empty, mut full) =
            (Side::start(&["--backlog-size=0"], load), Side::start(&[], load));
        while full.backlog_share() < 0.9 {
            full.send(&[load.add, load.remove], 2_000);
        }
        // The first read of a collection builds its order.
        full.time(load);
        empty.time(load);
        let times: Vec<_> = (0..runs).map(|_| (full.time(load), empty.time(load))).collect();
        let status = full.node().status();
        assert_eq!(status["backlog"]["members"][0]["past"], false, "the backlog overflowed");
        println!(
            "| {} | {} | {} | {} | {} |",
            load.name,
            spread(times.iter().map(|(full, empty)| full / empty), 2),
            status["collection"]["tombstones"],
            spread(times.iter().map(|it| it.0), 1),
            spread(times.iter().map(|it| it.1), 1),
        );
    }
}
