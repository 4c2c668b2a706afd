//! Strong mode against etcd: three voters with disks each, turn by turn in one run.
//!
//! `cargo bench --bench etcd -- [name=value ...]` prints for each case what both acknowledge per second, the median and
//! the 99th percentile of the time of a request, and the processor time of the three members per request: medians over
//! the runs (least to most), and the same of the ratios within each run.
//!
//! | name | unless given | what |
//! |---|---|---|
//! | `runs` | 3 | how often everything is measured |
//! | `seconds` | 3 | how long each measurement takes |
//! | `kinds` | put,get | writes of 100 bytes, linearizable reads of such values |
//! | `clients` | 1,64,256 | spread evenly over the members; a single one is measured at the primary and at a backup |
//! | `keys` | 100000 | among how many keys writes choose; reads choose among those written in the warm-up |
//! | `beside` | | other builds of the program to be measured as well |
//!
//! Both get the same: the clients of `load`, each with a connection of its own, the same keys, and for each run a new
//! cluster that has the machine to itself. etcd has its own default settings, and both make durable before they answer.
//! For people; nothing passes or fails by it. Folders are made in `TMPDIR`: name one on the disk that is meant.

#![allow(clippy::print_stdout, reason = "a bench prints what it measures")]
#![allow(clippy::unwrap_used, reason = "a bench that cannot go on stops")]

mod cluster;
#[path = "../../common/mod.rs"]
mod common;
#[path = "../figures.rs"]
mod figures;
mod load;

use std::time::{Duration, Instant};

use cluster::Cluster;
use load::{Clients, Kind};

/// How many writes a new cluster takes before it is measured, each to a key of its own if there are so many.
const WARM_UP_WRITES: usize = 10_000;

/// What is measured, with the digits that are printed behind the point.
const COLUMNS: [(&str, usize); 4] = [("per s", 0), ("p50 ms", 2), ("p99 ms", 2), ("CPU µs", 0)];

/// A value for each of the [`COLUMNS`].
type Figures = [f64; COLUMNS.len()];

struct Case {
    name: String,
    kind: Kind,
    clients: usize,
    /// The member that the first client talks to, counted from the primary.
    first: usize,
}

fn main() {
    let given = figures::arguments();
    let text = |name: &str, usual: &'static str| given.get(name).map_or(usual, String::as_str);
    let runs: usize = text("runs", "3").parse().expect("a number");
    let keys: usize = text("keys", "100000").parse().expect("a number");
    let length = Duration::from_secs_f64(text("seconds", "3").parse().expect("a number"));
    let cases = cases(text("kinds", "put,get"), text("clients", "1,64,256"));
    let mut stores = vec!["etcd", "Quorumor"];
    stores.extend(text("beside", "").split_terminator(','));
    let mut found = vec![vec![Vec::new(); stores.len()]; cases.len()];
    for run in 0..runs {
        eprintln!("run {} of {runs}", run + 1);
        // Each begins in its turn.
        for store in (0..stores.len()).cycle().skip(run).take(stores.len()) {
            let cluster = match stores[store] {
                "etcd" => Cluster::etcd(),
                "Quorumor" => Cluster::ours(None),
                program => Cluster::ours(Some(program)),
            };
            let warm_up = (0..WARM_UP_WRITES).map(|number| number % keys);
            Clients::connect(&cluster, 0, 64).ask(Kind::Put, warm_up);
            for (case, found) in cases.iter().zip(&mut found) {
                found[store].push(measure(&cluster, case, keys, length));
            }
        }
    }
    figures::head(&[&[""][..], &COLUMNS.map(|(name, _)| name)].concat());
    for (case, found) in cases.iter().zip(&found) {
        println!("| **{}** |{}", case.name, " |".repeat(COLUMNS.len()));
        for (store, runs) in stores.iter().zip(found) {
            print_row(store, runs, 0);
        }
        for (store, runs) in stores.iter().zip(found).skip(1) {
            let pairs = runs.iter().zip(&found[0]);
            let ratios = pairs.map(|(ours, etcd)| std::array::from_fn(|at| ours[at] / etcd[at]));
            print_row(&format!("{store} / etcd"), &ratios.collect::<Vec<_>>(), 2);
        }
    }
}

fn cases(kinds: &str, clients: &str) -> Vec<Case> {
    let mut cases = Vec::new();
    for word in kinds.split(',') {
        let kind = match word {
            "put" => Kind::Put,
            "get" => Kind::Get,
            _ => panic!("kinds are put and get, not {word}"),
        };
        for clients in clients.split(',').map(|it| it.parse().expect("a number")) {
            let places: &[&str] = match clients {
                1 => &["client at the primary", "client at a backup"],
                _ => &["clients"],
            };
            for (first, place) in places.iter().enumerate() {
                let name = format!("{word}, {clients} {place}");
                cases.push(Case { name, kind, clients, first });
            }
        }
    }
    cases
}

fn measure(cluster: &Cluster, case: &Case, keys: usize, length: Duration) -> Figures {
    let keys = if case.kind == Kind::Get { keys.min(WARM_UP_WRITES) } else { keys };
    let mut clients = Clients::connect(cluster, cluster.primary() + case.first, case.clients);
    // The first request of a connection pays for its handshake.
    clients.ask(case.kind, (0..keys).cycle().take(case.clients));
    let mut rng = fastrand::Rng::with_seed((case.clients + case.first) as u64);
    let (used, began) = (cluster.processor_time(), Instant::now());
    let chosen = std::iter::from_fn(|| (began.elapsed() < length).then(|| rng.usize(..keys)));
    let mut times = clients.ask(case.kind, chosen);
    let (took, used) = (began.elapsed(), cluster.processor_time() - used);
    times.sort_unstable();
    let millis = |percent: usize| times[times.len() * percent / 100].as_secs_f64() * 1e3;
    let count = times.len() as f64;
    [count / took.as_secs_f64(), millis(50), millis(99), used.as_secs_f64() * 1e6 / count]
}

fn print_row(name: &str, runs: &[Figures], digits_min: usize) {
    let cell =
        |at: usize| figures::spread(runs.iter().map(|it| it[at]), COLUMNS[at].1.max(digits_min));
    println!("| {name} | {} |", (0..COLUMNS.len()).map(cell).collect::<Vec<_>>().join(" | "));
}
