//! The waits and errors of other clients while a member that missed the switch returns, and that member's traffic.

use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::Build;
use crate::common::fleet::{
    Fleet, await_highest_level, await_mode, await_voters, pipeline, run, switch,
};
use crate::common::{Client, NodeProcess, Reply, eventually};
use crate::figures::{head, spread};

const SERVERS: usize = 3;
const VALUE_BYTES: usize = 100;

/// A client's pause between requests. A stall can be longer than the measured wait by this much.
const PAUSE: Duration = Duration::from_millis(5);

/// How long the clients are timed before and after a return.
const MARGIN: Duration = Duration::from_secs(1);

/// How long they are timed after a kill, so that the servers detect it meanwhile.
const DETECTION: Duration = Duration::from_secs(4);

struct Case {
    name: &'static str,
    has_writes: bool,
    /// The settings of the member's `--profile`.
    link: Option<&'static str>,
    /// Whether it is killed once it has sent half as many bytes as its offline values have.
    vanishes: bool,
}

const CASES: [Case; 4] = [
    Case { name: "No writes", has_writes: false, link: None, vanishes: false },
    Case { name: "Writes", has_writes: true, link: None, vanishes: false },
    // The default number of writes fits into one log entry, so they have merged before the kill.
    Case {
        name: "Writes at 20 Mbit/s, then killed",
        has_writes: true,
        link: Some("bandwidth = '20 Mbit/s'"),
        vanishes: true,
    },
    Case {
        name: "Writes, sent at 2 Mbit/s with 100 ms",
        has_writes: true,
        link: Some("bandwidth = '2 Mbit/s'\nlatency = '100ms'"),
        vanishes: false,
    },
];

/// Headings, with their digits behind the point.
const COLUMNS: [(&str, usize); 7] = [
    ("Longest wait, ms", 0),
    ("Before the return, ms", 0),
    ("Errors", 0),
    ("Until merged or killed, s", 1),
    ("Traffic, kB", 0),
    ("Traffic / store", 2),
    ("Full syncs", 0),
];

#[derive(Default)]
struct Waits {
    longest_ms: f64,
    errors: u32,
}

pub(crate) fn report(builds: &[Build], keys: usize, writes: usize, runs: usize) {
    println!(
        "Three durable voters hold {keys} values of {VALUE_BYTES} bytes, and each has a client that alternates SET and GET. \
         A fourth member returns with 0 or {writes} offline writes (n = {runs}). Traffic is all that it sends and receives, \
         including those clients' writes.\n"
    );
    head(&[&["Return", "Build"][..], &COLUMNS.map(|(heading, _)| heading)].concat());
    for case in &CASES {
        let writes = if case.has_writes { writes } else { 0 };
        let turn = |_| builds.iter().map(|build| measure(build, case, keys, writes)).collect();
        let results: Vec<Vec<_>> = (0..runs).map(turn).collect();
        for (at, build) in builds.iter().enumerate() {
            let cells = COLUMNS.iter().enumerate().map(|(column, (_, digits))| {
                spread(results.iter().map(|run| run[at][column]), *digits)
            });
            println!(
                "| {} | {} | {} |",
                case.name,
                build.name,
                cells.collect::<Vec<_>>().join(" | ")
            );
        }
    }
}

/// Returns the figures of [`COLUMNS`].
fn measure(build: &Build, case: &Case, keys: usize, writes: usize) -> [f64; COLUMNS.len()] {
    let mut fleet = switched_without_one(build, keys, writes);
    let (member, servers) = fleet.nodes.split_last_mut().unwrap();
    let store_bytes = servers[0].status()["cell_bytes"].as_f64().unwrap();
    let profile = case.link.map(|link| {
        let text = format!("description = 'slow'\n[default]\nqueue = '1s'\n{link}\n");
        fs::write(member.folder().join("slow.toml"), text).unwrap();
        "--profile=slow.toml"
    });
    let ((), before) = with_clients(servers, || thread::sleep(MARGIN));
    let ((seconds, bytes, syncs), waits) = with_clients(servers, || {
        member.start_again(profile.as_slice());
        let began = Instant::now();
        if case.vanishes {
            let half = (writes * VALUE_BYTES / 2) as f64;
            eventually("half of the writes", || {
                (traffic(member, "sent_bytes") >= half).then_some(())
            });
        } else {
            await_mode(member, "strong");
            // The clients have one key.
            let all = Reply::Integer((keys + writes + 1) as i64);
            eventually("the merge", || (member.ask(&["DBSIZE"]) == all).then_some(()));
        }
        let seconds = began.elapsed().as_secs_f64();
        let bytes = traffic(member, "sent_bytes") + traffic(member, "received_bytes");
        let syncs = member.status()["rebuilds"].as_f64().unwrap();
        if case.vanishes {
            member.kill();
        }
        thread::sleep(if case.vanishes { DETECTION } else { MARGIN });
        (seconds, bytes, syncs)
    });
    [
        waits.longest_ms,
        before.longest_ms,
        waits.errors.into(),
        seconds,
        bytes / 1e3,
        bytes / store_bytes,
        syncs,
    ]
}

/// Three voters, and a stopped member that has written offline.
fn switched_without_one(build: &Build, keys: usize, writes: usize) -> Fleet {
    let mut fleet = Fleet::start_program(&build.program, SERVERS + 1, &["--allow-faults"]);
    fleet.await_ready();
    fleet.nodes.iter().for_each(await_highest_level);
    let (member, servers) = fleet.nodes.split_last_mut().unwrap();
    let set = |key| {
        let value: String = (0..VALUE_BYTES).map(|_| fastrand::alphanumeric()).collect();
        format!("SET key:{key} {value}")
    };
    pipeline(&servers[0], (0..keys).map(set));
    run(member, &["status", "--wait-converged=50s"]);
    run(member, &["link", "cut", member.name()]);
    pipeline(member, (keys..keys + writes).map(set));
    member.end();
    switch(&servers[0], &["strong", "--without", member.name()]);
    servers.iter().for_each(|server| await_voters(server, SERVERS));
    fleet
}

/// The sum of a byte counter over the node's links.
fn traffic(node: &NodeProcess, counter: &str) -> f64 {
    node.status()["peers"].as_array().unwrap().iter().map(|it| it[counter].as_f64().unwrap()).sum()
}

/// Runs `work` while a client at each server times its requests.
fn with_clients<T>(servers: &[NodeProcess], work: impl FnOnce() -> T) -> (T, Waits) {
    let start = |server: &NodeProcess| {
        let (address, (stop, stopped)) = (server.resp, mpsc::channel());
        (stop, thread::spawn(move || time_requests(address, &stopped)))
    };
    let (stops, clients): (Vec<_>, Vec<_>) = servers.iter().map(start).unzip();
    let (result, mut all) = (work(), Waits::default());
    drop(stops);
    for waits in clients.into_iter().map(|client| client.join().unwrap()) {
        all.longest_ms = all.longest_ms.max(waits.longest_ms);
        all.errors += waits.errors;
    }
    (result, all)
}

fn time_requests(server: SocketAddr, stopped: &Receiver<()>) -> Waits {
    let (mut client, mut waits) = (Client::connect(server), Waits::default());
    let requests: [&[&str]; 2] = [&["SET", "bystander", "1"], &["GET", "bystander"]];
    for request in requests.into_iter().cycle() {
        let began = Instant::now();
        waits.errors += u32::from(matches!(client.ask(request), Reply::Error(_)));
        waits.longest_ms = waits.longest_ms.max(began.elapsed().as_secs_f64() * 1e3);
        if stopped.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout) {
            break;
        }
    }
    waits
}
