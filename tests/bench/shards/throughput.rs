//! Writes per second by redis-benchmark, beside Valkey Cluster and beside an earlier build.

use crate::common::PROGRAM;
use crate::common::bench::{self, Quorumor, Server};
use crate::figures::spread;

/// Six processes and three copies on both sides, in memory, with a client that goes to the primaries.
pub(crate) fn beside_valkey(binary: &str, keys: usize, runs: usize) {
    let ours = || Quorumor::start(PROGRAM, 6, "--shards 12 --replicas 3 --durability none").servers;
    compare(
        "beside Valkey Cluster",
        [&ours, &|| bench::valkey(binary, 2)],
        &["--cluster"],
        keys,
        runs,
    );
}

/// Three unpartitioned nodes with the default flags on both sides.
pub(crate) fn beside_build(binary: &str, keys: usize, runs: usize) {
    let start = |binary| Quorumor::start(binary, 3, "--durability interval").servers;
    compare(
        "one shard, beside the earlier build",
        [&|| start(PROGRAM), &|| start(binary)],
        &[],
        keys,
        runs,
    );
}

/// Starts both sides afresh for each run, and lets each go first every other time.
fn compare(
    name: &str,
    sides: [&dyn Fn() -> Vec<Server>; 2],
    flags: &[&str],
    keys: usize,
    runs: usize,
) {
    let mut rates: [[Vec<f64>; 2]; 2] = Default::default();
    for run in 0..runs {
        for side in [run % 2, 1 - run % 2] {
            let servers = sides[side]();
            for (rates, (pipeline, requests)) in rates.iter_mut().zip([(1, 100_000), (16, 600_000)])
            {
                let load = format!("-t set -c 50 -d 100 -r {keys} -P {pipeline} -n {requests}");
                rates[side].push(servers[0].rate(&load, flags));
            }
        }
    }
    for (pipeline, [ours, theirs]) in [1, 16].into_iter().zip(rates) {
        let ratios = spread(ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs), 2);
        println!(
            "| SET {name}, pipeline of {pipeline}, ratio | {ratios} |\n| … per s | {} against {} |",
            spread(ours, 0),
            spread(theirs, 0)
        );
    }
}
