//! Balance, messages per write, and what a move costs.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quorumor::server::Layout;
use quorumor::sim::partitioned::traffic;

use crate::common::bench::Quorumor;
use crate::common::{Client, PROGRAM, Reply, eventually, quorumor, succeed};
use crate::figures::spread;

const LAYOUT: &str = "--shards 12 --replicas 3";
const VALUE_BYTES: usize = 100;

/// A join from five nodes to six, without load: the writes that it copies, and the share of the fullest node.
pub(crate) fn balance(keys: usize) {
    let mut cluster = Quorumor::start(PROGRAM, 5, LAYOUT);
    fill(&cluster, keys);
    let received = |cluster: &Quorumor| {
        cluster.each(|status| {
            Some(status["writes_remote"].as_f64()? + status["writes_repeated"].as_f64()?)
        })
    };
    let before = received(&cluster);
    cluster.add();
    cluster.settle();
    let growth = received(&cluster).into_iter().zip(before.into_iter().chain([0.0]));
    let moved: f64 = growth.map(|(after, before)| (after - before).max(0.0)).sum();
    println!(
        "| Data moved by a join from 5 to 6 nodes / the minimum | {:.2} |",
        moved / (keys as f64 * 3.0 / 6.0)
    );
    let fullest = cluster.each(|status| status["keys"].as_f64()).into_iter().fold(0.0, f64::max);
    println!("| Keys on the fullest of 6 nodes, % | {:.0} |", 100.0 * fullest / keys as f64);
}

/// Writes are sent one at a time and 2 ms apart, so that batching hides nothing.
pub(crate) fn messages(sizes: impl Iterator<Item = usize>) {
    const WRITES: usize = 500;
    for size in sizes {
        let cluster = Quorumor::start(PROGRAM, size, "--shards 48 --replicas 3 --durability none");
        let mut clients: Vec<_> =
            cluster.servers.iter().map(|it| Client::connect(it.redis)).collect();
        let sent = || ["push", "route"].map(|kind| cluster.sent(kind, "messages"));
        let before = sent();
        for _ in 0..WRITES {
            set(&mut clients[fastrand::usize(..size)], fastrand::usize(..));
            thread::sleep(Duration::from_millis(2));
        }
        let after = sent();
        let [pushes, forwards] = [0, 1].map(|at| (after[at] - before[at]) / WRITES as f64);
        println!("| Pushes + forwards per write, {size} nodes | {pushes:.1} + {forwards:.1} |");
    }
}

/// The same in the simulator, which goes beyond the size of a real mesh.
pub(crate) fn simulated_messages() {
    for size in [6, 48, 1_000] {
        let traffic = traffic(size, Layout::new(256, 3).unwrap(), 1).unwrap();
        let (pushes, forwards) = (traffic.pushes_per_write(), traffic.routed_per_write());
        println!(
            "| Pushes + forwards per write, {size} simulated nodes | {pushes:.1} + {forwards:.1} |"
        );
    }
}

/// Clients at two nodes write random keys while a fourth node joins and leaves again.
pub(crate) fn pauses(keys: usize, runs: usize) {
    for mode in ["eventual", "strong"] {
        let mut cluster = Quorumor::start(PROGRAM, 3, &format!("{LAYOUT} --consistency {mode}"));
        fill(&cluster, keys);
        let nodes = [cluster.servers[0].redis, cluster.servers[1].redis];
        let quiet = longest_wait(nodes, keys, || thread::sleep(Duration::from_secs(3)));
        let began = Instant::now();
        let join_and_leave = |_| {
            longest_wait(nodes, keys, || {
                cluster.add();
                cluster.settle();
                succeed(quorumor().arg("leave").arg(format!("--http={}", cluster.servers[3].http)));
                cluster.servers.pop();
                cluster.settle();
            })
        };
        let moving = spread((0..runs).map(join_and_leave), 0);
        let took = began.elapsed().as_secs_f64() / runs as f64;
        println!(
            "| Longest wait in a join and leave of {took:.1} s, {mode} mode, ms | {moving} |\n| … without one, ms | {quiet:.0} |"
        );
    }
}

/// The longest time in milliseconds that a write took during `work`. A failed write stops the benchmark.
fn longest_wait(nodes: [SocketAddr; 2], keys: usize, work: impl FnOnce()) -> f64 {
    let is_done = &AtomicBool::new(false);
    let write = |node| {
        let (mut client, mut longest) = (Client::connect(node), Duration::ZERO);
        while !is_done.load(Ordering::Relaxed) {
            let began = Instant::now();
            set(&mut client, fastrand::usize(..keys));
            longest = longest.max(began.elapsed());
            thread::sleep(Duration::from_millis(1));
        }
        longest.as_secs_f64() * 1e3
    };
    thread::scope(|scope| {
        let clients = nodes.map(|node| scope.spawn(move || write(node)));
        let worked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_done.store(true, Ordering::Relaxed);
        worked.unwrap();
        clients.into_iter().map(|client| client.join().unwrap()).fold(0.0, f64::max)
    })
}

/// Spreads the numbers over the whole range, so that keys have no pattern.
fn key(number: usize) -> String {
    format!("{:016x}", fastrand::Rng::with_seed(number as u64).u64(..))
}

fn set(client: &mut Client, number: usize) {
    let reply = client.ask(&["SET", &key(number), &"v".repeat(VALUE_BYTES)]);
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
}

/// Writes `keys` keys and waits for all three copies.
fn fill(cluster: &Quorumor, keys: usize) {
    let (mut client, value) = (Client::connect(cluster.servers[0].redis), "v".repeat(VALUE_BYTES));
    for chunk in (0..keys).collect::<Vec<_>>().chunks(500) {
        let requests: String =
            chunk.iter().map(|number| format!("SET {} {value}\r\n", key(*number))).collect();
        client.send(requests.as_bytes());
        chunk.iter().for_each(|_| drop(client.reply().unwrap()));
    }
    let copies = || cluster.each(|status| status["keys"].as_f64()).iter().sum::<f64>();
    eventually("three copies of every key", || (copies() == 3.0 * keys as f64).then_some(()));
}
