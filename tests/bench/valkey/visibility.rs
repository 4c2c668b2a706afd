//! The time from a write until every node has announced it to a subscriber.
//!
//! Every system is measured alike. One thread per node blocks on that node's event stream and notes when each probe
//! arrives. Probes are sent at random intervals, whether or not earlier ones have arrived.

use std::collections::HashSet;
use std::io::Write;
use std::net::TcpStream;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;

use crate::Settings;
use crate::cluster::{Cluster, System, milliseconds};
use crate::common::{Client, Reply};
use crate::load::{self, PIPELINE, SEED};
use crate::serf::{self, Rpc};
use crate::servers::Server;
use crate::table::{Column, Table};

/// The mean time between probes.
const GAP: Duration = Duration::from_millis(10);
/// Serf gossips a few packets every 200 ms, so probes at the stores' rate would queue.
const SERF_GAP: Duration = Duration::from_millis(100);
/// How long after the last probe one that is missing somewhere counts as infinitely late.
const GRACE: Duration = Duration::from_secs(10);
const PEAK_TIME: Duration = Duration::from_millis(1500);
/// How long a load runs before the first probe.
const WARM_UP: Duration = Duration::from_millis(300);

/// Receives each probe's number and arrival time, once from each node.
struct Observer {
    arrivals: Receiver<(usize, Instant)>,
    nodes: usize,
}

pub(crate) fn run(settings: &Settings) {
    let (samples, range) = (settings.number("samples", 300), settings.number("range", 100_000));
    let (sizes, systems) = (settings.numbers("sizes", "5,20"), settings.systems());
    let serf_samples = samples.div_ceil(3);
    let names = systems.iter().map(System::name).chain(settings.serf.as_ref().map(|_| "Serf"));
    let table = Table::measure(names.collect(), settings.number("rounds", 1), |at, column| {
        for &size in &sizes {
            match systems.get(at) {
                Some(system) => on_store(&system.start(size), samples, range, column),
                None => on_serf(settings.serf.as_ref().unwrap(), size, serf_samples, column),
            }
        }
    });
    println!(
        "From sending a write until all nodes have notified a subscriber: {samples} writes about \
         {GAP:?} apart. The load is SET on {range} random keys at the same node. Its peak counts \
         the time until all nodes hold the writes, with notifications on. Serf is measured idle \
         only, with its LAN profile and {serf_samples} user events about {SERF_GAP:?} apart.\n"
    );
    table.print();
}

fn on_store(cluster: &Cluster, samples: usize, range: usize, column: &mut Column) {
    let (size, server) = (cluster.servers.len(), cluster.written());
    let observer = Observer::start(cluster.servers.iter().map(|it| subscribe(it, 2 * samples)));
    // The replies are left unread, so that a slow one does not hold back the next probe.
    let mut writer = TcpStream::connect(server.redis).unwrap();
    writer.set_nodelay(true).unwrap();
    let mut write = |number: usize| {
        writer.write_all(format!("SET probe:{number} 1\r\n").as_bytes()).unwrap();
    };
    record(&format!("{size} nodes, idle"), observer.probe(0, samples, GAP, &mut write), column);

    let peak = peak(cluster, range);
    let (delays, reached) = thread::scope(|scope| {
        let prober = scope.spawn(move || {
            thread::sleep(WARM_UP);
            observer.probe(samples, samples, GAP, write)
        });
        let (start, mut rng, mut sent) = (Instant::now(), Rng::with_seed(SEED + 1), 0);
        let reached = load::drive(server, |batch| {
            let due = Duration::from_secs_f64(sent as f64 / (peak / 2.0));
            thread::sleep(due.saturating_sub(start.elapsed()));
            if !prober.is_finished() {
                (0..PIPELINE).for_each(|_| batch.set(rng.usize(..range)));
                sent += PIPELINE;
            }
        });
        (prober.join().unwrap(), reached)
    });
    column.compare(&format!("{size} nodes, peak SET per s"), 0, peak);
    column.compare(&format!("{size} nodes, half load, SET per s reached"), 0, reached);
    record(&format!("{size} nodes, half load"), delays, column);
}

/// The rate of SET that all nodes follow.
fn peak(cluster: &Cluster, range: usize) -> f64 {
    let (start, mut rng, mut sent) = (Instant::now(), Rng::with_seed(SEED), 0);
    cluster.lag_after(|server| {
        load::drive(server, |batch| {
            if start.elapsed() < PEAK_TIME {
                (0..PIPELINE).for_each(|_| batch.set(rng.usize(..range)));
                sent += PIPELINE;
            }
        })
    });
    sent as f64 / start.elapsed().as_secs_f64()
}

/// Subscribes to each probe by name, since a pattern would be matched against every write of the load.
fn subscribe(server: &Server, probes: usize) -> impl FnMut() -> Option<String> + use<> {
    assert_eq!(server.ask("CONFIG SET notify-keyspace-events K$"), Reply::Simple("OK".into()));
    let channels: Vec<_> = (0..probes).map(|it| format!("__keyspace@0__:probe:{it}")).collect();
    let request: Vec<_> =
        ["SUBSCRIBE"].into_iter().chain(channels.iter().map(String::as_str)).collect();
    let mut client = Client::connect_within(server.redis, Duration::from_secs(3600)).unwrap();
    assert!(matches!(client.ask(&request), Reply::List(_)), "SUBSCRIBE was refused");
    for _ in 1..probes {
        client.reply().unwrap();
    }
    move || match client.reply().ok()? {
        Reply::List(message) => match message.into_iter().nth(1)? {
            Reply::Bulk(channel) => Some(channel),
            other => panic!("{other:?} is no channel"),
        },
        other => panic!("{other:?} is no message"),
    }
}

fn on_serf(binary: &str, size: usize, samples: usize, column: &mut Column) {
    let agents = serf::start(binary, size);
    let observer = Observer::start(agents.iter().map(|agent| {
        let mut rpc = Rpc::connect(agent);
        rpc.subscribe();
        move || rpc.next_event()
    }));
    let mut writer = Rpc::connect(&agents[0]);
    let delays = observer.probe(0, samples, SERF_GAP, |it| writer.publish(&format!("probe:{it}")));
    record(&format!("{size} nodes, idle"), delays, column);
}

impl Observer {
    /// Each stream yields names that end in a probe's number. Its thread ends when the node does.
    fn start<S>(streams: impl Iterator<Item = S>) -> Self
    where
        S: FnMut() -> Option<String> + Send + 'static,
    {
        let ((sender, arrivals), mut nodes) = (mpsc::channel(), 0);
        for mut next in streams {
            let sender = sender.clone();
            thread::spawn(move || {
                let mut seen = HashSet::new();
                while let Some(name) = next() {
                    let now = Instant::now();
                    let number: usize = name.rsplit(':').next().unwrap().parse().unwrap();
                    if seen.insert(number) && sender.send((number, now)).is_err() {
                        break;
                    }
                }
            });
            nodes += 1;
        }
        Self { arrivals, nodes }
    }

    /// Writes `count` probes numbered from `first`, and returns the milliseconds that each took to its last node.
    fn probe(
        &self,
        first: usize,
        count: usize,
        gap: Duration,
        mut write: impl FnMut(usize),
    ) -> Vec<f64> {
        let (mut rng, mut sent) = (Rng::with_seed(SEED), Vec::new());
        for number in first..first + count {
            thread::sleep(gap.mul_f64(0.5 + rng.f64()));
            sent.push(Instant::now());
            write(number);
        }
        let deadline = Instant::now() + GRACE;
        let (mut delays, mut missing) = (vec![Vec::new(); count], count * self.nodes);
        while missing > 0 {
            let left = deadline.saturating_duration_since(Instant::now());
            let (number, time) = match self.arrivals.recv_timeout(left) {
                Ok(arrival) => arrival,
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => panic!("the event streams have ended"),
            };
            // A lower number is a straggler of an earlier series.
            if let Some(at) = number.checked_sub(first) {
                delays[at].push(milliseconds(time - sent[at]));
                missing -= 1;
            }
        }
        let last = |delays: Vec<f64>| {
            let is_everywhere = delays.len() == self.nodes;
            if is_everywhere { delays.into_iter().fold(0.0, f64::max) } else { f64::INFINITY }
        };
        delays.into_iter().map(last).collect()
    }
}

fn record(name: &str, mut delays: Vec<f64>, column: &mut Column) {
    delays.sort_by(f64::total_cmp);
    for percent in [50, 99] {
        let rank = (delays.len() * percent).div_ceil(100);
        column.compare(&format!("{name}, p{percent}, ms"), 2, delays[rank - 1]);
    }
    let missing = delays.iter().filter(|delay| delay.is_infinite()).count();
    column.note(&format!("{name}, not everywhere after {GRACE:?}"), 0, missing as f64);
}
