//! The instructions per request at a node alone, counted by callgrind.
//!
//! Rare work, such as growing a table, can add a tenth to one count. So each figure is the median of three.

use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use crate::Settings;
use crate::cluster::System;
use crate::common::bench::Server;
use crate::common::eventually;
use crate::table::Table;

const REQUESTS: usize = 19_200;

/// How long a node in memory looks for peers, during which it does some extra work.
const START_UP: Duration = Duration::from_secs(8);

const EVENTUAL: [&str; 5] = [
    "GET key:__rand_int__",
    "SET key:__rand_int__ VALUE",
    "INCR count:__rand_int__",
    "HSET hash:__rand_int__ field __rand_int__",
    "LPUSH list:__rand_int__ __rand_int__",
];
const STRONG: [&str; 3] =
    ["GET key:__rand_int__", "SET key:__rand_int__ VALUE", "SET key:__rand_int__ VALUE EX 100"];

pub(crate) fn run(settings: &Settings) {
    let systems = settings.systems();
    let table = Table::measure(systems.iter().map(System::name).collect(), 1, |at, column| {
        let (binary, modes) = match systems[at] {
            System::Eventual(binary) | System::Beside(binary) => {
                (binary, &[("eventual", &EVENTUAL[..]), ("strong", &STRONG[..])][..])
            }
            System::Valkey(binary) => (binary, &[("", &EVENTUAL[..])][..]),
            System::Strong(_) | System::ValkeyTls(_) => {
                unreachable!("not among the settings' systems")
            }
        };
        for (mode, commands) in modes {
            for (command, count) in commands.iter().zip(count(binary, mode, commands)) {
                let name = command
                    .split(' ')
                    .filter(|it| ["GET", "SET", "INCR", "HSET", "LPUSH", "EX"].contains(it));
                let prefix = if *mode == "strong" { "Strong " } else { "" };
                column.compare(&format!("{prefix}{}", Vec::from_iter(name).join(" ")), 0, count);
            }
        }
    });
    println!(
        "Medians of 3 times {REQUESTS} requests on 100,000 random keys, from 48 connections with pipelines of 16. \
         Strong mode has one voter. The slow log's threshold is raised, since callgrind makes every request slow.\n"
    );
    table.print();
}

/// Starts Quorumor in `mode`, or Valkey if that is empty, and returns the instructions per request of each command.
fn count(binary: &str, mode: &str, commands: &[&str]) -> Vec<f64> {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(|redis, http, peers| {
        let flags = if mode.is_empty() {
            format!("--bind 127.0.0.1 --port {} --save 86400 1", redis.port())
        } else {
            format!(
                "node --durability none --consistency {mode} --voters 1 --resp {redis} --http {http} --listen {peers}"
            )
        };
        let mut command = Command::new("valgrind");
        command.args(["--tool=callgrind", "--instr-atstart=no"]);
        command.arg(format!("--callgrind-out-file={}/dump", folder.path().display()));
        command.arg(binary).args(flags.split(' '));
        command
    });
    let control = |flag: &str| {
        let done =
            Command::new("callgrind_control").args([flag, &server.id().to_string()]).output();
        assert!(done.expect("valgrind is installed").status.success());
    };
    let load = |command: &str, requests: usize| {
        let command = command.replace("VALUE", &"x".repeat(100));
        server.rate(&format!("-r 100000 -c 48 -P 16 -n {requests} {command}"), &[]);
    };
    server.ask("CONFIG SET slowlog-log-slower-than 100000000");
    thread::sleep(START_UP);
    load(EVENTUAL[1], 50_000);
    control("--instr=on");
    let mut dump = 0;
    let mut count = |command: &str| {
        control("--zero");
        load(command, REQUESTS);
        control("--dump");
        dump += 1;
        let total = eventually("callgrind's dump", || {
            let text = fs::read_to_string(folder.path().join(format!("dump.{dump}"))).ok()?;
            text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse::<f64>().ok())
        });
        total / REQUESTS as f64
    };
    let median = |command: &&str| {
        let mut counts = [(); 3].map(|()| count(command));
        counts.sort_by(f64::total_cmp);
        counts[1]
    };
    commands.iter().map(median).collect()
}
