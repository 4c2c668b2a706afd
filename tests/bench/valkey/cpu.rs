//! The CPU time and wake-ups that one replicated write costs all nodes together, net of their idle cost.

use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::Settings;
use crate::cluster::{Cluster, SETTLING, System};
use crate::common::{Client, Reply};
use crate::load::SEED;
use crate::table::Table;

const GAP: Duration = Duration::from_millis(5);

pub(crate) fn run(settings: &Settings) {
    let (writes, mut systems) = (settings.number("writes", 600) as u32, settings.systems());
    systems.extend(settings.valkey.as_deref().map(System::ValkeyTls));
    let names = systems.iter().map(System::name).collect();
    let table = Table::measure(names, settings.number("rounds", 3), |at, column| {
        for size in settings.numbers("sizes", "5,20") {
            let cluster = systems[at].start(size);
            thread::sleep(SETTLING);
            let (busy, took) = spent(&cluster, || write(&cluster, writes));
            let (idle, _) = spent(&cluster, || thread::sleep(took));
            let [nanos, turns] = [0, 1].map(|at| (busy[at] - idle[at]) / f64::from(writes));
            column.compare(&format!("{size} nodes, CPU µs per write"), 0, nanos / 1e3);
            column.compare(&format!("{size} nodes, wake-ups per write"), 1, turns);
            let at_rest = idle[0] / 1e6 / took.as_secs_f64();
            column.compare(&format!("{size} nodes, CPU ms per s at rest"), 1, at_rest);
        }
    });
    println!(
        "{writes} SETs of 100 bytes on random keys, one every {} ms. The sum of `schedstat` over all threads of all \
         nodes, less that of an equally long idle time.\n",
        GAP.as_millis()
    );
    table.print();
}

fn write(cluster: &Cluster, writes: u32) {
    let (mut client, mut rng) =
        (Client::connect(cluster.written().redis), fastrand::Rng::with_seed(SEED));
    let (start, value) = (Instant::now(), "x".repeat(100));
    for number in 1..=writes {
        let reply = client.ask(&["SET", &format!("key:{:012}", rng.u32(..100_000)), &value]);
        assert!(matches!(reply, Reply::Simple(_)), "{reply:?}");
        thread::sleep((GAP * number).saturating_sub(start.elapsed()));
    }
}

/// The nanoseconds that the nodes ran during `work` and how often they got a core, and how long it took.
fn spent(cluster: &Cluster, work: impl FnOnce()) -> ([f64; 2], Duration) {
    let threads = cluster
        .servers
        .iter()
        .flat_map(|it| fs::read_dir(format!("/proc/{}/task", it.id())).unwrap());
    let files: Vec<_> = threads.map(|it| it.unwrap().path().join("schedstat")).collect();
    let read = || -> Vec<_> { files.iter().map(|it| fs::read_to_string(it).ok()).collect() };
    let (before, start) = (read(), Instant::now());
    work();
    let (took, after) = (start.elapsed(), read());
    let field = |text: &Option<String>, at: usize| {
        text.as_ref()?.split_whitespace().nth(at)?.parse::<f64>().ok()
    };
    let sum = |at| {
        before
            .iter()
            .zip(&after)
            .filter_map(|(old, new)| Some(field(new, at)? - field(old, at)?))
            .sum()
    };
    ([0, 2].map(sum), took)
}
