//! Three nodes against Redis with two replicas, by redis-benchmark, turn by turn in one run.
//!
//! `cargo bench --bench listener -- [name=value ...]` prints for each case the ratio of requests per second,
//! ours to Redis', as median and range over the runs, and with `paced=yes` the p99 of both when `rate` requests
//! a second come at an even pace, usually about half of what Redis can take. Needs redis-server and redis-benchmark; all listens on free
//! ports of the loopback interface and writes below the system's folder for temporary files. For people;
//! nothing passes or fails by it.
//!
//! Names: `runs` (5), `requests` per run (200000 for each 16 in a pipeline, 100000 without), `clients`
//! (50), `pipelines` (1,16), `durability` (none,interval,always), `tests` (set,get), `keys` (100000),
//! `paced` (no), `rate` (20000, and 150000 with 16 in a pipeline), `binary` (the one that was built), `redis` (yes), `replicas` (everysec).
//!
//! Equal durability: with `always` the node that answers has synced, on both sides; the copies sync every
//! second, on both sides. With `replicas=always` those of Redis sync before they go on, as they do where
//! all three servers have one configuration. Both serve one client program on the same cores.

#![allow(clippy::print_stdout, reason = "a bench prints what it measures")]
#![allow(clippy::unwrap_used, reason = "a bench that cannot go on stops")]

#[path = "../common/mod.rs"]
mod common;
mod figures;

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use common::bench::Server;
use common::eventually;
use mio::{Events, Interest, Poll, Token};

/// How long a server may take to answer.
const PATIENCE: Duration = Duration::from_secs(30);

/// How long a paced run lasts.
const PACED: Duration = Duration::from_secs(3);

/// The values that the paced run writes.
const VALUE_BYTES: usize = 100;

fn main() {
    let given = figures::arguments();
    let get = |name: &str, usual: &str| given.get(name).cloned().unwrap_or(usual.to_owned());
    let list = |name: &str, usual: &str| {
        get(name, usual).split(',').map(str::to_owned).collect::<Vec<_>>()
    };
    let number = |name: &str, usual: &str| get(name, usual).parse::<u64>().unwrap();
    let binary = get("binary", common::PROGRAM);
    // Each server runs in its own folder, where a relative path would not resolve.
    let binary =
        if binary.contains('/') { std::path::absolute(binary).unwrap() } else { binary.into() };
    let with_redis = get("redis", "yes") == "yes";
    figures::head(&[
        "",
        "Quorumor / Redis",
        "Quorumor, per s",
        "Redis, per s",
        "Quorumor, p99 ms",
        "Redis, p99 ms",
    ]);
    for durability in list("durability", "none,interval,always") {
        for pipeline in list("pipelines", "1,16") {
            let usual = if pipeline == "1" { "100000" } else { "800000" };
            let load = Load {
                requests: number("requests", usual),
                clients: number("clients", "50"),
                keys: number("keys", "100000"),
                pipeline: pipeline.parse().unwrap(),
                tests: get("tests", "set,get"),
            };
            let mut ours = BTreeMap::<String, Vec<(f64, f64)>>::new();
            let mut theirs = BTreeMap::<String, Vec<(f64, f64)>>::new();
            let mut paced = BTreeMap::<String, (Vec<f64>, Vec<f64>)>::new();
            for run in 0..number("runs", "5") {
                // Each begins every other time.
                for ours_now in if run % 2 == 0 { [true, false] } else { [false, true] } {
                    if !ours_now && !with_redis {
                        continue;
                    }
                    let cluster = if ours_now {
                        quorumor_cluster(&binary, &durability)
                    } else {
                        redis_cluster(&durability, &get("replicas", "everysec"))
                    };
                    let port = cluster[0].redis.port();
                    let figures = if ours_now { &mut ours } else { &mut theirs };
                    for (test, figure) in load.run(port) {
                        figures.entry(test).or_default().push(figure);
                    }
                    if get("paced", "no") == "yes" {
                        let rate = number("rate", if pipeline == "1" { "20000" } else { "150000" });
                        for test in load.tests.split(',') {
                            let figure = load.pace(test, port, rate as usize);
                            let (ours, theirs) = paced.entry(test.to_uppercase()).or_default();
                            if ours_now { ours.push(figure) } else { theirs.push(figure) }
                        }
                    }
                }
            }
            for (test, ours) in &ours {
                let name = format!("{test}, `{durability}`, pipeline of {pipeline}");
                let rates: Vec<f64> = ours.iter().map(|it| it.0).collect();
                let Some(theirs) = theirs.get(test) else {
                    println!("| {name} | | {} | | | |", spread(&rates, 0));
                    continue;
                };
                let ratios: Vec<f64> = ours.iter().zip(theirs).map(|(a, b)| a.0 / b.0).collect();
                let redis: Vec<f64> = theirs.iter().map(|it| it.0).collect();
                let (p99, redis_p99): (Vec<f64>, Vec<f64>) =
                    ours.iter().zip(theirs).map(|(a, b)| (a.1, b.1)).unzip();
                println!(
                    "| {name} | {} | {} | {} | {} | {} |",
                    spread(&ratios, 2),
                    spread(&rates, 0),
                    spread(&redis, 0),
                    spread(&p99, 2),
                    spread(&redis_p99, 2),
                );
            }
            for (test, (ours, theirs)) in &paced {
                let (ours, theirs) = (spread(ours, 2), spread(theirs, 2));
                println!("| {test}, `{durability}`, paced | | | | {ours} | {theirs} |");
            }
        }
    }
}

fn spread(figures: &[f64], digits: usize) -> String {
    if figures.is_empty() {
        String::new()
    } else {
        figures::spread(figures.iter().copied(), digits)
    }
}

/// What redis-benchmark is told.
struct Load {
    requests: u64,
    clients: u64,
    keys: u64,
    pipeline: u64,
    tests: String,
}

impl Load {
    /// Requests per second, and the p99 in milliseconds, of each test.
    fn run(&self, port: u16) -> Vec<(String, (f64, f64))> {
        let output = Command::new("redis-benchmark")
            .args(["-p", &port.to_string(), "-t", &self.tests, "--csv", "-d", "100"])
            .args(["-c", &self.clients.to_string(), "-P", &self.pipeline.to_string()])
            .args(["-n", &self.requests.to_string(), "-r", &self.keys.to_string()])
            .stderr(Stdio::null())
            .output()
            .expect("redis-benchmark is installed");
        let text = String::from_utf8(output.stdout).unwrap();
        let row = |line: &str| {
            let fields: Vec<_> = line.split(',').map(|it| it.trim_matches('"')).collect();
            let figure = |at: usize| fields.get(at)?.parse::<f64>().ok();
            Some((fields[0].to_owned(), (figure(1)?, figure(6)?)))
        };
        text.lines().skip(1).filter_map(row).collect()
    }
}

/// Starts three nodes, and waits until they are linked.
fn quorumor_cluster(binary: &Path, durability: &str) -> Vec<Server> {
    let mut servers: Vec<Server> = Vec::new();
    for _ in 0..3 {
        servers.push(Server::start(|resp, http, listen| {
            let mut command = Command::new(binary);
            command.args(["node", "--durability", durability]);
            command.args(format!("--listen {listen} --resp {resp} --http {http}").split(' '));
            if durability != "none" {
                command.args(["--data", "data"]);
            }
            command.args(servers.first().map(|first| format!("--peer={}", first.peers)));
            command
        }));
    }
    for server in &servers {
        answers(server.redis.port(), "WAIT 0 0", ":2");
    }
    servers
}

/// Starts a primary and then two replicas, and waits until they replicate.
fn redis_cluster(durability: &str, replicas: &str) -> Vec<Server> {
    let mut servers: Vec<Server> = Vec::new();
    for _ in 0..3 {
        let primary = servers.first().map(|first| first.redis.port());
        let server = Server::start(|redis, _, _| {
            let mut command = Command::new("redis-server");
            command.args(["--port", &redis.port().to_string(), "--bind", "127.0.0.1"]);
            command.args(["--save", "", "--repl-diskless-sync-delay", "0"]);
            if durability != "none" {
                let sync = match (durability, primary) {
                    ("always", None) => "always",
                    ("always", Some(_)) => replicas,
                    _ => "everysec",
                };
                command.args(["--appendonly", "yes", "--appendfsync", sync]);
            }
            if let Some(primary) = primary {
                command.args(["--replicaof", &format!("127.0.0.1 {primary}")]);
            }
            command
        });
        answers(server.redis.port(), "PING", "+PONG");
        servers.push(server);
    }
    answers(servers[0].redis.port(), "SET ready 1\r\nWAIT 2 1000", ":2");
    servers
}

/// Waits until a server answers so.
fn answers(port: u16, lines: &str, answer: &str) {
    eventually("the servers to be ready", || (ask(port, lines)? == answer).then_some(()));
}

/// The last line of the answer to a few commands.
fn ask(port: u16, lines: &str) -> Option<String> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
    stream.write_all(format!("{lines}\r\nQUIT\r\n").as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    answer.lines().rev().nth(1).map(str::to_owned)
}

impl Load {
    /// The p99 in milliseconds of requests that come `rate` times a second, whatever the answers; counted from
    /// when each was to be sent.
    fn pace(&self, test: &str, port: u16, rate: usize) -> f64 {
        let (clients, pipeline) = (self.clients as usize, self.pipeline as usize);
        ask(port, &format!("SET {READ} {}", "v".repeat(VALUE_BYTES))).unwrap();
        // A value has its length before it.
        let lines_each = if test == "get" { 2 } else { 1 } * pipeline;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let connect = |_| {
            let stream = TcpStream::connect(address).unwrap();
            stream.set_nodelay(true).unwrap();
            stream
        };
        let mut writers: Vec<_> = (0..clients).map(connect).collect();
        let readers: Vec<_> = writers.iter().map(|stream| stream.try_clone().unwrap()).collect();
        let total = PACED.as_secs() as usize * rate / pipeline;
        let began = Instant::now();
        let due = |number: usize| {
            began + Duration::from_secs_f64((number * pipeline) as f64 / rate as f64)
        };
        // Each has a thread, or requests would go when answers come: more evenly to who answers one by one.
        let mut took = std::thread::scope(|scope| {
            let reader = scope.spawn(|| hear(readers, total, lines_each, due));
            for number in 0..total {
                std::thread::sleep(due(number).saturating_duration_since(Instant::now()));
                let requests: String = (0..pipeline)
                    .map(|at| request(test, number * pipeline + at, self.keys))
                    .collect();
                writers[number % clients].write_all(requests.as_bytes()).unwrap();
            }
            reader.join().unwrap()
        });
        took.sort();
        took[took.len() * 99 / 100].as_secs_f64() * 1_000.0
    }
}

/// The key that paced reads are of.
const READ: &str = "key:read";

/// What redis-benchmark asks in a test, with another of so many keys or names for each number, and always the same if
/// there are none.
fn request(test: &str, number: usize, keys: u64) -> String {
    let name = u64::from((number as u32).wrapping_mul(2_654_435_761)) % keys.max(1);
    let name = format!("{name:012}");
    let (key, element) = (format!("key:{name}"), format!("element:{name}"));
    let value = "v".repeat(VALUE_BYTES);
    let words: &[&str] = match test {
        "set" => &["SET", &key, &value],
        "get" => &["GET", READ],
        "incr" => &["INCR", &format!("counter:{name}")],
        "hset" => &["HSET", "myhash", &element, &value],
        "sadd" => &["SADD", "myset", &element],
        "rpush" => &["RPUSH", "mylist", &value],
        other => panic!("no paced run for {other}"),
    };
    let words = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
    format!("*{}\r\n{}", words.len(), words.collect::<String>())
}

/// How long each of so many groups of answers took. The requests go round the connections.
fn hear(
    streams: Vec<TcpStream>,
    total: usize,
    lines_each: usize,
    due: impl Fn(usize) -> Instant,
) -> Vec<Duration> {
    let mut poll = Poll::new().unwrap();
    let clients = streams.len();
    let register = |(place, stream): (usize, TcpStream)| {
        stream.set_nonblocking(true).unwrap();
        let mut stream = mio::net::TcpStream::from_std(stream);
        poll.registry().register(&mut stream, Token(place), Interest::READABLE).unwrap();
        // With the number of the group that is answered next, and how many lines of it have come.
        (stream, place, 0)
    };
    let mut streams: Vec<_> = streams.into_iter().enumerate().map(register).collect();
    let (mut events, mut buffer) = (Events::with_capacity(256), vec![0; 64 * 1024]);
    let mut took = Vec::with_capacity(total);
    while took.len() < total {
        poll.poll(&mut events, Some(PATIENCE)).unwrap();
        assert!(!events.is_empty(), "a server answers no more");
        for event in &events {
            let (stream, next, lines) = &mut streams[event.token().0];
            loop {
                match stream.read(&mut buffer) {
                    Ok(0) => panic!("a server closed the connection"),
                    Ok(count) => {
                        *lines += buffer[..count].iter().filter(|it| **it == b'\n').count();
                        while *lines >= lines_each {
                            *lines -= lines_each;
                            took.push(due(*next).elapsed());
                            *next += clients;
                        }
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(error) => panic!("{error}"),
                }
            }
        }
    }
    took
}
