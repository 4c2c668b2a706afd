//! What the dashboard and the metrics cost: SET throughput of three nodes with and without a viewer.
//!
//! `cargo bench --bench dashboard -- [name=value ...]` prints throughput ratios as median (min..max).
//! Each run measures every case on a fresh cluster, in rotating order, with redis-benchmark on random keys.
//! The case without a viewer is measured twice, and the ratio of those two shows the noise.
//!
//! Names: `runs` (9), `pipelines` (1,16), `requests` (200000, or 1000000 when pipelined), `clients` (50),
//! `keys` (100000), `binary` (the one built), `beside` (an older binary to compare with, without a viewer).

#![allow(clippy::print_stdout, reason = "a bench prints what it measures")]
#![allow(clippy::unwrap_used, reason = "a bench that cannot go on stops")]

#[path = "../common/mod.rs"]
mod common;

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::process::Command;
use std::thread::{self, JoinHandle};

use common::{Launch, NodeProcess, eventually};

const NAMES: [&str; 7] = ["runs", "pipelines", "requests", "clients", "keys", "binary", "beside"];

struct Case {
    name: &'static str,
    binary: String,
    has_viewer: bool,
}

fn main() {
    // `cargo bench` passes `--bench`.
    let arguments: Vec<_> = std::env::args().skip(1).filter(|it| it != "--bench").collect();
    let mut given = HashMap::new();
    for argument in &arguments {
        let pair = argument.split_once('=').filter(|(name, _)| NAMES.contains(name));
        given.extend([pair.unwrap_or_else(|| panic!("{argument}: use name=value with {NAMES:?}"))]);
    }
    let get = |name: &str, default: &'static str| given.get(name).copied().unwrap_or(default);
    let case = |name, binary: &str, has_viewer| {
        let binary = std::fs::canonicalize(binary).unwrap_or_else(|it| panic!("{binary}: {it}"));
        Case { name, binary: binary.display().to_string(), has_viewer }
    };
    let binary = get("binary", env!("CARGO_BIN_EXE_quorumor"));
    let mut cases = vec![
        case("no viewer", binary, false),
        case("no viewer (noise)", binary, false),
        case("one viewer", binary, true),
    ];
    cases.extend(given.get("beside").map(|binary| case("older binary", binary, false)));

    for pipeline in get("pipelines", "1,16").split(',') {
        let requests = get("requests", if pipeline == "1" { "200000" } else { "1000000" });
        let (clients, keys) = (get("clients", "50"), get("keys", "100000"));
        let load = ["-P", pipeline, "-n", requests, "-c", clients, "-r", keys];
        let mut rates = vec![Vec::new(); cases.len()];
        for run in 0..get("runs", "9").parse::<usize>().unwrap().max(1) {
            for index in (0..cases.len()).map(|offset| (run + offset) % cases.len()) {
                rates[index].push(measure(&cases[index], &load));
            }
        }
        println!("P={pipeline:<2} no viewer: {} SET/s", spread(rates[0].clone(), 0));
        for (case, theirs) in cases.iter().zip(&rates).skip(1) {
            let ratios = theirs.iter().zip(&rates[0]).map(|(it, base)| it / base).collect();
            println!("P={pipeline:<2} {} / no viewer: {}", case.name, spread(ratios, 3));
        }
    }
}

/// Returns SET requests per second. The viewer watches the node that takes the load.
fn measure(case: &Case, load: &[&str]) -> f64 {
    let nodes = start(&case.binary);
    let viewer = case.has_viewer.then(|| Viewer::connect(nodes[0].http));
    let output = Command::new("redis-benchmark")
        .args(["-p", &nodes[0].resp.port().to_string(), "-t", "set", "-d", "100", "--csv"])
        .args(load)
        .output()
        .expect("redis-benchmark is installed");
    if let Some(viewer) = viewer {
        viewer.close();
    }
    let text = String::from_utf8_lossy(&output.stdout);
    let rate = text.lines().find_map(|line| line.strip_prefix("\"SET\",\"")?.split('"').next());
    rate.unwrap_or_else(|| panic!("redis-benchmark failed: {output:?}")).parse().unwrap()
}

/// Starts three linked nodes with default flags.
fn start(binary: &str) -> Vec<NodeProcess> {
    let mut nodes: Vec<NodeProcess> = Vec::new();
    for index in 0..3 {
        let peers: Vec<_> = nodes.iter().map(|node| node.listen).collect();
        let launch = Launch::on_loopback(&format!("node-{index}"), &peers, &[]);
        nodes.push(NodeProcess::launch(launch.with_program(binary)));
    }
    for node in &nodes {
        eventually("links", || node.get("/metrics").contains("\nquorumor_peers 2\n").then_some(()));
        eventually("readiness", || node.get("/ready").starts_with("HTTP/1.1 200").then_some(()));
    }
    nodes
}

/// A client that keeps reading the dashboard's event stream.
struct Viewer {
    stream: TcpStream,
    reader: JoinHandle<io::Result<u64>>,
}

impl Viewer {
    fn connect(address: SocketAddr) -> Self {
        let mut stream = TcpStream::connect(address).unwrap();
        let headers = format!("Host: {address}\r\nAccept: text/event-stream\r\nConnection: close");
        write!(stream, "GET /dashboard/events HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
        let mut events = BufReader::new(stream.try_clone().unwrap());
        let mut status = String::new();
        events.read_line(&mut status).unwrap();
        assert!(status.starts_with("HTTP/1.1 200"), "/dashboard/events: {status}");
        Self { stream, reader: thread::spawn(move || io::copy(&mut events, &mut io::sink())) }
    }

    fn close(self) {
        assert!(!self.reader.is_finished(), "the event stream ended during the measurement");
        self.stream.shutdown(Shutdown::Both).unwrap();
        // An event that arrives after the shutdown resets the connection.
        let _ = self.reader.join().unwrap();
    }
}

/// Formats the median, minimum and maximum.
fn spread(mut figures: Vec<f64>, digits: usize) -> String {
    figures.sort_by(f64::total_cmp);
    let last = figures.len() - 1;
    let median = (figures[last / 2] + figures[figures.len() / 2]) / 2.0;
    format!("{median:.digits$} ({:.digits$}..{:.digits$})", figures[0], figures[last])
}
