//! Requests per second on three nodes, with the replication lag that each load leaves behind.

use fastrand::Rng;

use crate::cluster::{Cluster, System, megabytes, milliseconds, resident};
use crate::common::bench::Server;
use crate::table::{Column, Table};
use crate::{Settings, load};

const TESTS: [&str; 6] = ["SET", "GET", "INCR", "HSET", "SADD", "ZADD"];

pub(crate) fn run(settings: &Settings) {
    let (requests, range) = (settings.number("n", 500_000), settings.number("range", 100_000));
    let (hashes, systems) = (settings.number("hashes", 100_000), settings.systems());
    let flags = format!("-r {range} -c 50 -d 100 -P 16 -n {requests}");
    let keys = load::zipf(range, requests);
    let names = systems.iter().map(System::name).collect();
    let table = Table::measure(names, settings.number("runs", 3), |at, column| {
        standard(&systems[at].start(3), &flags, column);
        skewed(&systems[at].start(3), range, &keys, column);
        let cluster = systems[at].start(3);
        writes(&cluster, "Small hashes", column, |server| load::hashes(server, hashes));
        column.compare("Small hashes, resident MB", 0, megabytes(resident(cluster.written())));
    });
    println!(
        "Three nodes in memory. The first six tests are `redis-benchmark {flags}`. The Zipf tests \
         (exponent 0.99) use {range} existing keys, and the last writes {hashes} hashes of 5 fields. \
         Lag runs from the last reply (or the exit of redis-benchmark) until both other nodes hold all writes. \
         Memory is that of the written node.\n"
    );
    table.print();
}

fn standard(cluster: &Cluster, flags: &str, column: &mut Column) {
    let mut logarithms = 0.0;
    for test in TESTS {
        let load = |server: &Server| server.rate(flags, &["-t", test]);
        let rate = if test == "GET" {
            let rate = load(cluster.written());
            column.compare("GET, per s", 0, rate);
            rate
        } else {
            writes(cluster, test, column, load)
        };
        logarithms += rate.ln();
    }
    column.compare("Geometric mean of the six, per s", 0, (logarithms / TESTS.len() as f64).exp());
    column.compare("Resident MB after the six", 0, megabytes(resident(cluster.written())));
}

fn skewed(cluster: &Cluster, range: usize, keys: &[usize], column: &mut Column) {
    cluster.lag_after(|server| load::strings(server, range));
    writes(cluster, "Zipf SET", column, |server| {
        load::send(server, keys.len(), |batch, at| batch.set(keys[at]))
    });
    let mut rng = Rng::with_seed(load::SEED + 1);
    writes(cluster, "Zipf 90% GET, 10% SET", column, |server| {
        load::send(server, keys.len(), |batch, at| match rng.usize(..10) {
            0 => batch.set(keys[at]),
            _ => batch.get(keys[at]),
        })
    });
}

/// Records and returns the rate of a load that writes, and records its lag.
fn writes(
    cluster: &Cluster,
    name: &str,
    column: &mut Column,
    load: impl FnOnce(&Server) -> f64,
) -> f64 {
    let (rate, lag) = cluster.lag_after(load);
    column.compare(&format!("{name}, per s"), 0, rate);
    column.note(&format!("{name}, lag, ms"), 1, milliseconds(lag));
    rate
}
