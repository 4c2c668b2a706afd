//! The CPU time and wake-ups that one replicated write costs all nodes together, net of their idle cost.

use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::Settings;
use crate::cluster::{Cluster, SETTLING, System};
use crate::common::Client;
use crate::common::bench::Server;
use crate::load::{Pace, SEED, set_random_key};
use crate::table::Table;

const GAP: Duration = Duration::from_millis(5);
/// The gap at 10,000 writes/s, and how many times as many writes are made then.
const SHORT_GAP: Duration = Duration::from_micros(100);
const SHORT_GAP_FACTOR: u32 = 25;

pub(crate) fn run(settings: &Settings) {
    let (writes, mut systems) = (settings.number("writes", 600) as u32, settings.systems());
    systems.extend(settings.valkey.as_deref().map(System::ValkeyTls));
    let names = systems.iter().map(System::name).collect();
    let table = Table::measure(names, settings.number("rounds", 3), |at, column| {
        for size in settings.numbers("sizes", "5,20") {
            let cluster = systems[at].start(size);
            thread::sleep(SETTLING);
            let (busy, took) = spent(&cluster, || write(&cluster, writes, GAP));
            let (idle, _) = spent(&cluster, || thread::sleep(took));
            let [nanos, turns] = [0, 1].map(|at| (busy[at] - idle[at]) / f64::from(writes));
            column.compare(&format!("{size} nodes, CPU µs per write"), 0, nanos / 1e3);
            column.compare(&format!("{size} nodes, wake-ups per write"), 1, turns);
            let at_rest = idle[0] / 1e6 / took.as_secs_f64();
            column.compare(&format!("{size} nodes, CPU ms per s at rest"), 1, at_rest);
            let writes = SHORT_GAP_FACTOR * writes;
            let (busy, took) = spent(&cluster, || write(&cluster, writes, SHORT_GAP));
            let micros = (busy[0] / 1e3 - at_rest * 1e3 * took.as_secs_f64()) / f64::from(writes);
            column.compare(&format!("{size} nodes, CPU µs per write at 10,000/s"), 0, micros);
        }
    });
    println!(
        "{writes} SETs of 100 bytes on random keys, one every {} ms, and {SHORT_GAP_FACTOR} times as many single ones at 10,000/s. \
         The sum of `schedstat` over all threads of all \
         nodes, less that of an equally long idle time.\n",
        GAP.as_millis()
    );
    table.print();
}

fn write(cluster: &Cluster, writes: u32, gap: Duration) {
    let (mut client, mut rng) =
        (Client::connect(cluster.written().redis), fastrand::Rng::with_seed(SEED));
    let mut pace = Pace::new();
    for _ in 0..writes {
        set_random_key(&mut client, &mut rng);
        pace.wait(gap);
    }
}

/// The nanoseconds that the nodes ran during `work` and how often they got a core, and how long it took.
fn spent(cluster: &Cluster, work: impl FnOnce()) -> ([f64; 2], Duration) {
    let start = Instant::now();
    let threads = spent_by_thread(&cluster.servers, work);
    ([0, 1].map(|at| threads.iter().map(|it| it[at]).sum()), start.elapsed())
}

/// For each thread of the servers, the nanoseconds that it ran during `work` and how often it got a core.
pub(crate) fn spent_by_thread(servers: &[Server], work: impl FnOnce()) -> Vec<[f64; 2]> {
    let threads =
        servers.iter().flat_map(|it| fs::read_dir(format!("/proc/{}/task", it.id())).unwrap());
    let files: Vec<_> = threads.map(|it| it.unwrap().path().join("schedstat")).collect();
    let read = |file| {
        let fields: Vec<f64> =
            fs::read_to_string(file).ok()?.split_whitespace().flat_map(str::parse).collect();
        Some([*fields.first()?, *fields.get(2)?])
    };
    let before: Vec<_> = files.iter().map(read).collect();
    work();
    let pairs = before.into_iter().zip(&files).filter_map(|(old, file)| old.zip(read(file)));
    pairs.map(|(old, new)| [new[0] - old[0], new[1] - old[1]]).collect()
}
