//! Strong writes per second on random keys. The nodes run in memory, so that the disk hides no CPU cost.

use crate::Build;
use crate::common::fleet::{Fleet, await_highest_level, await_voters};
use crate::common::needs::tool;
use crate::common::servers::{STRONG, primary};
use crate::common::{NodeProcess, succeed};
use crate::figures::{head, spread};

const COMMANDS: [(&str, &str); 3] = [
    ("SET", "string:__rand_int__ value:__rand_int__"),
    ("INCR", "count:__rand_int__"),
    ("SADD", "set:__rand_int__ member:__rand_int__"),
];

pub(crate) fn report(builds: &[Build], keys: usize, requests: usize, runs: usize) {
    let flags = format!("-r {keys} -n {requests} -c 50 -P 16");
    // By command, run and build.
    let mut rates = COMMANDS.map(|_| vec![vec![0.0; builds.len()]; runs]);
    for run in 0..runs {
        let fleets: Vec<_> = builds.iter().map(start).collect();
        for ((name, arguments), rates) in COMMANDS.iter().zip(&mut rates) {
            for at in (0..builds.len()).map(|turn| (turn + run) % builds.len()) {
                rates[run][at] = rate(&fleets[at], &format!("{flags} {name} {arguments}"));
            }
        }
    }
    println!(
        "Three voters in memory, with `redis-benchmark {flags}` at the primary (n = {runs}).\n"
    );
    let has_other = builds.len() > 1;
    let mut columns = vec!["Requests per s"];
    columns
        .extend(builds.iter().map(|build| build.name).chain(has_other.then_some("This / other")));
    head(&columns);
    for ((name, _), rates) in COMMANDS.iter().zip(&rates) {
        let each = (0..builds.len()).map(|at| spread(rates.iter().map(|run| run[at]), 0));
        let ratio = has_other.then(|| spread(rates.iter().map(|run| run[0] / run[1]), 2));
        println!("| {name} | {} |", each.chain(ratio).collect::<Vec<_>>().join(" | "));
    }
}

fn start(build: &Build) -> Fleet {
    let fleet =
        Fleet::start_program(&build.program, 3, &[&STRONG[..], &["--durability=none"]].concat());
    await_voters(&fleet.nodes[0], 3);
    fleet.nodes.iter().for_each(await_highest_level);
    fleet
}

fn rate(fleet: &Fleet, arguments: &str) -> f64 {
    let port = fleet.nodes[primary(&fleet.nodes, NodeProcess::status)].resp.port().to_string();
    let text =
        succeed(tool("redis-benchmark").args(["--csv", "-p", &port]).args(arguments.split(' ')));
    // The backups finish applying before the next test begins.
    fleet.await_serving();
    let rate = |row: &str| row.split(',').nth(1)?.trim_matches('"').parse().ok();
    text.lines().find_map(rate).unwrap_or_else(|| panic!("{arguments}: {text}"))
}
