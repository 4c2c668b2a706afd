//! This build's rates of `SET` beside those of another build, in short alternating slices.

use std::thread;

use crate::Settings;
use crate::cluster::SETTLING;
use crate::common::bench::Quorumor;
use crate::common::servers::await_replication;
use crate::cpu;
use crate::table::{Column, Table};

/// Two clusters of one build differ by a few percent, so both are replaced after this many slices each.
const SLICES_PER_CLUSTER: usize = 3;

/// The connections, the pipeline's length and the number of requests of each slice.
const LOADS: [(usize, usize, usize); 3] = [(1, 1, 1_000), (48, 1, 15_000), (48, 16, 60_000)];

pub(crate) fn run(settings: &Settings) {
    let builds = [&settings.binary, settings.given.get("beside").expect("`beside=PATH`")];
    let slices = settings.number("slices", 21);
    println!(
        "Medians and ranges of {slices} slices of redis-benchmark, with SET on 100,000 random keys.\n"
    );
    for name in settings.text("setups", "eventual,strong,ttl,shards").split(',') {
        let (size, flags, options) = match name {
            "eventual" => (3, "--durability interval", ""),
            "strong" => (3, "--consistency strong", ""),
            "ttl" => (3, "--consistency strong", " EX 100"),
            "shards" => (6, "--durability none --shards 12", ""),
            other => panic!("there is no setup {other:?}"),
        };
        let (mut clusters, mut slice_count) = (Vec::new(), 0);
        let table = Table::measure(vec!["Quorumor", "Other build"], slices, |at, column| {
            if slice_count % (2 * SLICES_PER_CLUSTER) == 0 {
                clusters.clear();
                clusters.extend(builds.map(|binary| start(binary, size, flags)));
                if name == "shards" {
                    clusters.extend(builds.map(|binary| start(binary, 1, "--durability none")));
                }
                thread::sleep(SETTLING / 2);
            }
            let node = slice_count / 2 % size;
            slice_count += 1;
            match clusters.get(2 + at) {
                Some(alone) => project(&clusters[at], alone, column),
                None => measure(&clusters[at], node, options, column),
            }
        });
        println!("{size} nodes with `{flags}`, `SET key value{options}`:\n");
        table.print();
    }
}

fn start(binary: &str, size: usize, flags: &str) -> Quorumor {
    let cluster = Quorumor::start(binary, size, flags);
    await_replication(&Vec::from_iter(cluster.servers.iter().map(|it| it.redis)));
    cluster
}

fn load(connections: usize, pipeline: usize, requests: usize, options: &str) -> String {
    let value: String = std::iter::repeat_with(fastrand::alphanumeric).take(88).collect();
    format!(
        "-r 100000 -c {connections} -P {pipeline} -n {requests} SET key:__rand_int__ {value}__rand_int__{options}"
    )
}

fn measure(cluster: &Quorumor, node: usize, options: &str, column: &mut Column) {
    for (connections, pipeline, requests) in LOADS {
        let rate = cluster.servers[node].rate(&load(connections, pipeline, requests, options), &[]);
        column.compare(
            &format!("{connections} connections, pipelines of {pipeline}, per s"),
            0,
            rate,
        );
    }
}

/// Compares the rates that a cluster and a single node would reach with a core for each thread.
fn project(cluster: &Quorumor, alone: &Quorumor, column: &mut Column) {
    const REQUESTS: usize = 192_000;
    let [many, one] = [cluster, alone].map(|Quorumor { servers, .. }| {
        let load = &load(48 / servers.len(), 16, REQUESTS / servers.len(), "");
        let threads = cpu::spent_by_thread(servers, || {
            thread::scope(|scope| {
                servers.iter().for_each(|it| _ = scope.spawn(|| it.rate(load, &[])))
            });
        });
        REQUESTS as f64 * 1e9 / threads.iter().map(|[nanos, _]| *nanos).fold(0.0, f64::max)
    });
    column.compare("48 plain connections, pipelines of 16, projected per s", 0, many);
    column.compare("The same over one node", 2, many / one);
}
