//! One run of `compare --peak`, which measures the highest throughput: start the nodes, write every key, apply the
//! load, and wait until the replicas are equal.
//!
//! Nodes on one machine share its cores, so adding nodes cannot make the cluster faster there. The run therefore also
//! *projects* the throughput that the cluster would reach with a core for each thread: the operations divided by the
//! CPU time of the busiest thread. The nodes run as separate processes, so that their CPU time is known.
//! `tests/bench/projection.py` checks that projection.

mod clients;
mod cpu;
mod nodes;

use std::net::SocketAddr;
use std::path::Path;
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use self::clients::{Client, Connection, describe_error};
use self::cpu::Reading;
use self::nodes::Nodes;
use crate::lab::error::LINKING_TIME_MAX;
use crate::lab::plan::peak::{Load, Routes, Setup};
use crate::lab::results::peak::Run;
use crate::lab::results::statistics::{Samples, Summary};

/// The number of connections to each node. It is divisible by the usual thread counts, so all threads get equal shares.
const CONNECTIONS: usize = 48;

/// The possible numbers of client threads, each a divisor of `CONNECTIONS`. A run uses the first that takes at most
/// half of the cores.
const CLIENT_THREADS: [usize; 6] = [8, 6, 4, 3, 2, 1];

/// The number of *probes*: extra writes, spread evenly over the load, whose convergence is timed. Each has its own
/// thread, so that a slow one delays no other.
const PROBES: u32 = 40;

/// What the clients measured during the load.
struct LoadResult {
    reads: usize,
    writes: usize,
    duration: Duration,
    /// When the last reply to the load arrived.
    ended_at: Instant,
    /// How long the probes took to reach all replicas.
    convergence_ms: Summary,
}

pub(in crate::lab) fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Performs one run, with an empty `folder` for the nodes. Blocks.
pub(crate) fn measure(setup: Setup, load: &Load, folder: &Path) -> Result<Run, String> {
    let mut nodes = Nodes::new(folder).map_err(|error| format!("cannot start nodes: {error}"))?;
    let run = nodes.start(&setup).and_then(|routes| measure_on(&nodes, &routes, setup, load));
    // If a node has crashed, report that instead of the error that it caused.
    nodes.check_running().and(run)
}

/// Performs the run on nodes that have started. `routes` says which nodes store each key, so that clients can send each
/// request straight to a replica.
fn measure_on(nodes: &Nodes, routes: &Routes, setup: Setup, load: &Load) -> Result<Run, String> {
    let addresses = nodes.redis_addresses();
    Client::connect(&addresses, 1)?.replay(load.preload_pipelines(routes).iter())?;
    if !nodes.await_agreement(Instant::now() + LINKING_TIME_MAX)? {
        return Err("the keys did not reach all replicas before the load: lower --keys".to_owned());
    }
    let before = Reading::take(nodes.process_ids());
    let LoadResult { reads, writes, duration, ended_at, convergence_ms } =
        apply_load(&addresses, routes, setup, load)?;
    // Replication that lags behind the load is part of its cost, so read the CPU times only after it has finished.
    let replicas_equal = nodes.await_agreement(ended_at + load.deadline)?;
    let cpu = Reading::take(nodes.process_ids()).zip(before);
    let busiest_thread_seconds = cpu.as_ref().and_then(|(now, before)| now.busiest_seconds(before));
    let (operations, seconds) = ((reads + writes) as f64, duration.as_secs_f64());
    Ok(Run {
        setup,
        reads,
        writes,
        seconds,
        ops_per_second: operations / seconds,
        busiest_thread_seconds,
        projected_ops_per_second: busiest_thread_seconds.map(|seconds| operations / seconds),
        convergence_ms,
        replicas_equal,
        others_percent: cpu.and_then(|(now, before)| now.others_percent(&before)),
    })
}

/// Replays the requests from several threads for the load's duration, and meanwhile runs the probes.
fn apply_load(
    nodes: &[SocketAddr],
    routes: &Routes,
    setup: Setup,
    load: &Load,
) -> Result<LoadResult, String> {
    let any_node = Routes { layout: None, replicas: vec![(0..nodes.len()).collect()] };
    let sequence =
        load.load_pipelines(if setup.plain_clients { &any_node } else { routes }, setup.workload);
    let other_replicas = setup.layout.replicas - 1;
    let threads = CLIENT_THREADS.into_iter().find(|count| 2 * count <= cores()).unwrap_or(1);
    // The connections from one client thread to each node. Their total is rounded up, so that each of a node's threads
    // can get equally many.
    let connections = CONNECTIONS.next_multiple_of(setup.threads).div_ceil(threads);
    let clients = (0..threads).map(|_| Client::connect(nodes, connections));
    let clients = clients.collect::<Result<Vec<_>, _>>()?;
    let (mut rng, mut probes) = (fastrand::Rng::with_seed(load.seed), Vec::new());
    for key in (0..PROBES).filter(|_| other_replicas > 0).map(|number| format!("probe:{number}")) {
        let node = routes.random_replica(&key, &mut rng);
        probes.push((key, node, Connection::open(nodes[node]).map_err(describe_error(node))?));
    }

    let start = Instant::now();
    let end = start + load.duration;
    thread::scope(|scope| {
        let clients = Vec::from_iter(clients.into_iter().enumerate().map(|(index, mut client)| {
            // Each thread starts at another position in the sequence.
            let pipelines = sequence.iter().cycle().skip(index * sequence.len() / threads);
            scope.spawn(move || client.replay(pipelines.take_while(|_| Instant::now() < end)))
        }));
        // This thread starts each probe at its time.
        let probes = Vec::from_iter(probes.into_iter().zip(1..).map(
            |((key, node, mut connection), number)| {
                let due = start + load.duration * number / (PROBES + 1);
                thread::sleep(due.saturating_duration_since(Instant::now()));
                scope.spawn(move || {
                    connection
                        .time_convergence(&key, other_replicas, end + load.deadline)
                        .map_err(describe_error(node))
                })
            },
        ));
        let (counts, ended_at) = (join(clients)?, Instant::now());
        let times = join(probes)?;
        let unconfirmed = times.iter().filter(|time| time.is_none()).count();
        Ok(LoadResult {
            reads: counts.iter().map(|(reads, _)| reads).sum(),
            writes: counts.iter().map(|(_, writes)| writes).sum(),
            duration: ended_at - start,
            ended_at,
            convergence_ms: Samples::new(times.into_iter().flatten().collect(), unconfirmed)
                .summary(),
        })
    })
}

fn join<T>(threads: Vec<ScopedJoinHandle<'_, Result<T, String>>>) -> Result<Vec<T>, String> {
    threads.into_iter().map(|it| it.join().expect("clients return their errors")).collect()
}
