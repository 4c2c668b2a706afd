//! The time from a write until every node has it.
//!
//! All stores get the same writes and the same load. Their clusters run throughout, and take turns in short slices, so
//! that a change in the machine's speed affects them alike. Serf has no Redis protocol, so one thread per agent blocks on
//! its event stream.

use std::collections::HashSet;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::Settings;
use crate::cluster::{Cluster, SETTLING, System, microseconds};
use crate::load::{self, SEED};
use crate::probes::{self, Company, Probe};
use crate::serf::{self, Rpc};
use crate::table::{Column, Table};

const GAP: Duration = Duration::from_millis(10);
/// The time between the writes of a person. Caches are cold by then, and idle threads have parked.
const HUMAN_GAP: Duration = Duration::from_millis(150);
const LOAD_PER_SECOND: f64 = 10_000.0;
/// How long after the last of Serf's events one that is missing somewhere counts as infinitely late.
const GRACE: Duration = Duration::from_secs(10);
/// How long a load runs before the first probe.
const WARM_UP: Duration = Duration::from_millis(200);

type Method = fn(&Cluster, Duration, usize) -> Vec<Probe>;

pub(crate) fn run(settings: &Settings) {
    let (samples, range) = (settings.number("samples", 100), settings.number("range", 100_000));
    let (rounds, sparse_samples) = (settings.number("rounds", 7), samples.div_ceil(6));
    let systems = settings.systems();
    let methods = settings.text("methods", "notified,polled").split(',').map(|name| match name {
        "notified" => (name, probes::notified as Method),
        "polled" => (name, probes::polled as Method),
        other => panic!("there is no method {other:?}"),
    });
    let methods: Vec<_> = methods.collect();
    println!(
        "Microseconds from sending a write until all nodes have it, in {rounds} slices per store. A slice has \
         {samples} writes about {GAP:?} apart, or {sparse_samples} about {HUMAN_GAP:?} apart. *Notified* is the kernel's \
         timestamp on the last peer's keyspace notification. *Polled* asks the peers with GET, from one thread. The load \
         is SET on {range} random keys at the same node, from another client. *Last of five in a row* and *one of \
         10,000/s* time a write among the same client's others, each of which waits for its reply.\n"
    );
    for size in settings.numbers("sizes", "5,20") {
        let clusters: Vec<_> = systems.iter().map(|it| it.start(size)).collect();
        thread::sleep(SETTLING);
        let names = systems.iter().map(System::name).chain(settings.serf.as_ref().map(|_| "Serf"));
        let table = Table::measure(names.collect(), rounds, |at, column| {
            let Some(cluster) = clusters.get(at) else {
                return on_serf(settings.serf.as_ref().unwrap(), size, sparse_samples, column);
            };
            let steady = Company::Steady(Duration::from_secs_f64(1.0 / LOAD_PER_SECOND));
            for (case, company) in
                [("Last of five in a row", Company::Burst(4)), ("One of 10,000/s", steady)]
            {
                record(
                    case,
                    "notified",
                    &probes::notified_in(company, cluster, GAP, samples),
                    column,
                );
            }
            for &(name, method) in &methods {
                record("Idle", name, &method(cluster, GAP, samples), column);
                record("150 ms apart", name, &method(cluster, HUMAN_GAP, sparse_samples), column);
                let (probes, rate) =
                    load::beside(cluster.written(), LOAD_PER_SECOND, range, || {
                        thread::sleep(WARM_UP);
                        method(cluster, GAP, samples)
                    });
                record("10,000 writes/s", name, &probes, column);
                column.note(&format!("10,000 writes/s, {name}, rate reached"), 0, rate);
                cluster.lag_after(|_| ());
            }
        });
        println!("{size} nodes:\n");
        table.print();
    }
}

fn record(case: &str, method: &str, probes: &[Probe], column: &mut Column) {
    let of = |time: fn(&Probe) -> Duration, percent| {
        percentile(probes.iter().map(|it| microseconds(time(it))).collect(), percent)
    };
    column.compare(&format!("{case}, {method}, p50"), 0, of(|it| it.everywhere, 50));
    if method == "notified" {
        column.compare(&format!("{case}, {method}, p90"), 0, of(|it| it.everywhere, 90));
        column.compare(&format!("{case}, writer's wait, p50"), 0, of(|it| it.replied, 50));
    }
}

fn percentile(mut times: Vec<f64>, percent: usize) -> f64 {
    times.sort_by(f64::total_cmp);
    times[(times.len() * percent).div_ceil(100) - 1]
}

fn on_serf(binary: &str, size: usize, samples: usize, column: &mut Column) {
    let (agents, (sender, arrivals)) = (serf::start(binary, size), mpsc::channel());
    for agent in &agents {
        let (mut rpc, sender, mut seen) = (Rpc::connect(agent), sender.clone(), HashSet::new());
        rpc.subscribe();
        // It ends when the agent does.
        thread::spawn(move || {
            while let Some(number) = rpc.next_event().map(|name| name.parse::<usize>().unwrap()) {
                if seen.insert(number) && sender.send((number, Instant::now())).is_err() {
                    break;
                }
            }
        });
    }
    let (mut writer, mut rng, mut sent) =
        (Rpc::connect(&agents[0]), Rng::with_seed(SEED), Vec::new());
    for number in 0..samples {
        thread::sleep(probes::jittered(HUMAN_GAP, &mut rng));
        sent.push(Instant::now());
        writer.publish(&number.to_string());
    }
    let (deadline, mut delays) = (Instant::now() + GRACE, vec![Vec::new(); samples]);
    for _ in 0..samples * size {
        match arrivals.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok((number, time)) => delays[number].push(microseconds(time - sent[number])),
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => break,
        }
    }
    let last = |all: &Vec<f64>| all.get(size - 1).copied().unwrap_or(f64::INFINITY);
    let delays = delays.iter().map(last).collect();
    column.compare("150 ms apart, notified, p50", 0, percentile(delays, 50));
}
