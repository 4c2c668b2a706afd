//! The figures of a partitioned cluster, in one run.
//!
//! `cargo bench --bench shards -- [name=value ...]`. Needs redis-benchmark. Everything listens on free
//! loopback ports. For people; nothing passes or fails by it.
//!
//! Names: `parts` (balance,messages,simulated,moves,valkey,before), `runs` (5), `keys` (100000), `sizes` (6,12,24,48),
//! `valkey` (valkey-server), `before` (an earlier quorumor binary; without it that part is skipped).

#![allow(clippy::print_stdout, reason = "a bench prints what it measures")]
#![allow(clippy::unwrap_used, reason = "a bench that cannot go on stops")]

#[path = "../../common/mod.rs"]
mod common;
#[path = "../figures.rs"]
mod figures;
mod placement;
mod throughput;

fn main() {
    let given = figures::arguments();
    let get = |name: &str, usual: &'static str| given.get(name).map_or(usual, String::as_str);
    let (runs, keys) = (get("runs", "5").parse().unwrap(), get("keys", "100000").parse().unwrap());
    figures::head(&["", "Result"]);
    for part in get("parts", "balance,messages,simulated,moves,valkey,before").split(',') {
        match part {
            "balance" => placement::balance(keys),
            "messages" => placement::messages(
                get("sizes", "6,12,24,48").split(',').map(|it| it.parse().unwrap()),
            ),
            "simulated" => placement::simulated_messages(),
            "moves" => placement::pauses(keys, runs),
            "valkey" => throughput::beside_valkey(get("valkey", "valkey-server"), keys, runs),
            "before" => given
                .get("before")
                .into_iter()
                .for_each(|it| throughput::beside_build(it, keys, runs)),
            other => panic!("there is no part {other:?}"),
        }
    }
}
