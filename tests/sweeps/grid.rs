//! Compares simulated convergence times and traffic with those of earlier releases, over a grid of networks, cluster
//! sizes, value sizes and both modes. Simulated results are exact, so `tests/fixtures/grid-VERSION.csv` records them.
//!
//! A cell's time is the median over the writes of five seeds. It leaves out each writer's first two values, during
//! which the writer measures its links. A *burst* has two writes per node at once, and its time is that of the last.
//!
//! `QUORUMOR_TEST_CELLS=A,B` runs only the cells whose name contains A or B.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const RELEASES: [&str; 5] = ["0.8.0", "0.9.0", "0.10.0", "0.11.0", "0.12.0"];
const VALUE_BYTES: [usize; 4] = [100, 20_000, 200_000, 1_000_000];
const SEEDS: usize = 5;
const WARM_UP_VALUES: usize = 2;
const BURST_RATE: f64 = 100_000.0;

/// A cell fails if it is slower than the faster release by both of these, or exceeds that release's bytes by the factor.
const FACTOR_MAX: f64 = 1.1;
const SLACK_MS: f64 = 1.0;

/// The cells that miss these bounds.
const KNOWN_MISSES: &[&str] = &[
    // At a round trip of 80 ms, a probe ends before the window has grown, so it underrates whole copies. 0.8.0 never
    // used stripes on such links.
    "wan 5 nodes 1000000 B eventual",
    "wan 5 nodes 1000000 B strong",
];

struct Network {
    name: &'static str,
    /// The keys of its profile, unless `name` is a built-in one.
    profile: Option<&'static str>,
    sizes: &'static [usize],
    /// The rate at which the slowest writer sends whole copies. It sets the time between writes.
    mbit: f64,
    /// Whether the writes come so fast that only stripes keep up.
    is_busy: bool,
    /// Whether all writes come at once.
    is_burst: bool,
    /// Whether only the writes of node 0 are timed.
    times_first_node: bool,
}

impl Network {
    const fn built_in(name: &'static str, sizes: &'static [usize], mbit: f64) -> Self {
        Self {
            name,
            profile: None,
            sizes,
            mbit,
            is_busy: false,
            is_burst: false,
            times_first_node: false,
        }
    }

    const fn custom(
        name: &'static str,
        sizes: &'static [usize],
        mbit: f64,
        keys: &'static str,
    ) -> Self {
        Self { profile: Some(keys), ..Self::built_in(name, sizes, mbit) }
    }

    const fn in_bursts(self) -> Self {
        Self { is_burst: true, ..self }
    }

    const fn timing_first_node(self) -> Self {
        Self { times_first_node: true, ..self }
    }
}

const ACCESS_POINT: &str = "medium = '30 Mbit/s'\nwireless = '1-'\ndefault.latency = '250us'";
const FAST_WRITER: &str = "port = '2 Mbit/s'\nports.0 = '100 Mbit/s'\ndefault.latency = '250us'";

/// These include the networks of `tests/bench/network/uneven.py`.
const NETWORKS: &[Network] = &[
    Network::built_in("lan", &[3, 5, 9, 12], 1_000.0),
    Network::built_in("narrow", &[3, 4, 5, 9, 12, 20], 20.0),
    Network::built_in("wifi", &[3, 5, 9, 12], 50.0),
    Network::built_in("office", &[5, 9], 25.0),
    Network::built_in("wan", &[3, 5], 10.0),
    Network::custom("access-point", &[6], 15.0, ACCESS_POINT),
    Network::custom("wired-writer", &[6], 15.0, ACCESS_POINT).timing_first_node(),
    Network::custom("fast-writer", &[6], 2.0, FAST_WRITER).timing_first_node(),
    Network::custom("rtt-1500us", &[6], 20.0, "port = '20 Mbit/s'\ndefault.latency = '750us'"),
    Network::custom("rtt-2900us", &[6], 20.0, "port = '20 Mbit/s'\ndefault.latency = '1450us'"),
    Network {
        is_busy: true,
        ..Network::custom("busy", &[5], 20.0, "port = '20 Mbit/s'\ndefault.latency = '250us'")
    },
    Network::custom("rtt-20ms", &[3], 50.0, "port = '50 Mbit/s'\ndefault.latency = '10ms'"),
    Network::built_in("lan", &[5, 12], 1_000.0).in_bursts(),
    Network::built_in("narrow", &[5], 20.0).in_bursts(),
];

struct Cell {
    network: &'static Network,
    nodes: usize,
    value_bytes: usize,
    mode: &'static str,
}

/// One line of a recording.
#[derive(Serialize, Deserialize)]
struct Measurement {
    cell: String,
    to_all_ms: f64,
    bytes_per_write: u64,
}

/// One line of the `writes.csv` that `compare --export` writes.
#[derive(Deserialize)]
struct Write {
    run: usize,
    node: usize,
    to_all_ms: Option<f64>,
}

impl Cell {
    fn all() -> Vec<Self> {
        let mut cells = Vec::new();
        for network in NETWORKS {
            for &nodes in network.sizes {
                for value_bytes in VALUE_BYTES {
                    cells.extend(["eventual", "strong"].map(|mode| Self {
                        network,
                        nodes,
                        value_bytes,
                        mode,
                    }));
                }
            }
        }
        let filter = env::var("QUORUMOR_TEST_CELLS").unwrap_or_default();
        cells.retain(|it| filter.split(',').any(|text| it.name().contains(text)));
        cells
    }

    fn name(&self) -> String {
        let Self { network: Network { name, is_burst, .. }, nodes, value_bytes, mode } = self;
        format!(
            "{name} {nodes} nodes {value_bytes} B {mode}{}",
            if *is_burst { " burst" } else { "" }
        )
    }

    fn is_known_miss(&self) -> bool {
        KNOWN_MISSES.contains(&self.name().as_str())
    }

    /// Whether it takes so little CPU time that every test run includes it.
    fn is_quick(&self) -> bool {
        self.nodes <= 6 && self.value_bytes <= 200_000
            || self.network.name == "lan" && self.nodes <= 9
    }

    /// 0.8.0 cannot make only some nodes wireless, and in strong mode its export does not tell which node is the first.
    fn is_measurable_in_0_8(&self) -> bool {
        let has_laptops =
            self.network.name == "office" || self.network.profile == Some(ACCESS_POINT);
        !(has_laptops || self.network.times_first_node && self.mode == "strong")
    }

    fn measure(&self, program: &Path) -> Measurement {
        let Self { network, nodes, value_bytes, mode } = *self;
        let folder = tempfile::tempdir().expect("a temporary directory");
        let profile = network.profile.map_or(network.name, |keys| {
            let text = format!("description = 'grid'\n{keys}");
            fs::write(folder.path().join("grid.toml"), text).expect("a writable directory");
            "grid.toml"
        });
        let (copies, rate_max) = if network.is_busy { (1, 10.0) } else { (nodes, 3.0) };
        let copies_seconds = (8 * value_bytes * copies) as f64 / (network.mbit * 1e6);
        let (rate, writes) = if network.is_burst {
            (BURST_RATE, 2 * nodes)
        } else {
            ((0.8 / copies_seconds).min(rate_max), (4 * nodes).max(30))
        };
        let flags = format!(
            "compare --simulate --profiles {profile} --nodes {nodes} --consistency {mode} --values {value_bytes} \
             --strategies eager+push-pull --writes {writes} --rate {rate:.3} --even --runs {SEEDS} --deadline 60s \
             --export export --json -"
        );
        let output = Command::new(program)
            .args(flags.split(' '))
            .current_dir(&folder)
            .output()
            .expect("a program");
        assert!(output.status.success(), "{flags}\n{}", String::from_utf8_lossy(&output.stderr));

        let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("a report");
        let bytes = (0..SEEDS)
            .map(|run| report["runs"][run]["bytes_per_write"].as_f64().expect("a number"));
        Measurement {
            cell: self.name(),
            to_all_ms: median(self.times(read_csv(&folder.path().join("export/writes.csv")))),
            bytes_per_write: median(bytes.collect()) as u64,
        }
    }

    /// Returns the times of the writes that count.
    fn times(&self, writes: Vec<Write>) -> Vec<f64> {
        if self.network.is_burst {
            let of_run = |run| writes.iter().filter(move |it| it.run == run);
            let last = |run| {
                of_run(run).map(|it| it.to_all_ms.unwrap_or(f64::INFINITY)).fold(0.0, f64::max)
            };
            return (0..SEEDS).map(last).collect();
        }
        let mut counts = BTreeMap::new();
        let mut times = Vec::new();
        for Write { run, node, to_all_ms } in writes {
            let count = counts.entry((run, node)).or_insert(0);
            *count += 1;
            if *count > WARM_UP_VALUES && (node == 0 || !self.network.times_first_node) {
                times.push(to_all_ms.unwrap_or(f64::INFINITY));
            }
        }
        times
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn read_csv<T: DeserializeOwned>(path: &Path) -> Vec<T> {
    let rows = csv::Reader::from_path(path).and_then(|mut it| it.deserialize().collect());
    rows.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn recording_path(version: &str) -> String {
    format!("{}/tests/fixtures/grid-{version}.csv", env!("CARGO_MANIFEST_DIR"))
}

fn assert_no_regression(is_chosen: impl Fn(&Cell) -> bool) {
    let recorded: Vec<Measurement> =
        RELEASES.iter().flat_map(|it| read_csv(recording_path(it).as_ref())).collect();
    let cells: Vec<_> = Cell::all().into_iter().filter(is_chosen).collect();
    assert!(!cells.is_empty(), "no cell matches QUORUMOR_TEST_CELLS");
    let mut regressions = Vec::new();
    for cell in cells {
        let now = cell.measure(env!("CARGO_BIN_EXE_quorumor").as_ref());
        let releases = recorded.iter().filter(|it| it.cell == now.cell);
        let best =
            releases.min_by(|a, b| a.to_all_ms.total_cmp(&b.to_all_ms)).expect("a recorded cell");
        let line = format!(
            "{}: {:.1} ms and {} B, released {:.1} ms and {} B",
            now.cell, now.to_all_ms, now.bytes_per_write, best.to_all_ms, best.bytes_per_write
        );
        eprintln!("{line}");
        let is_slower =
            now.to_all_ms > (FACTOR_MAX * best.to_all_ms).max(best.to_all_ms + SLACK_MS);
        let sends_more = now.bytes_per_write as f64 > FACTOR_MAX * best.bytes_per_write as f64;
        if is_slower || sends_more {
            regressions.push(line);
        }
    }
    assert!(regressions.is_empty(), "behind an earlier release:\n{}", regressions.join("\n"));
}

#[test]
fn the_quick_cells_keep_up_with_earlier_releases() {
    assert_no_regression(|it| it.is_quick() && !it.is_known_miss());
}

#[test]
#[ignore = "takes minutes"]
fn all_cells_keep_up_with_earlier_releases() {
    assert_no_regression(|it| !it.is_known_miss());
}

#[test]
#[ignore = "an earlier release is faster in these cells, or sends less"]
fn known_fault_some_cells_are_behind_an_earlier_release() {
    assert_no_regression(Cell::is_known_miss);
}

#[test]
#[ignore = "writes the recording of the program in QUORUMOR_TEST_RELEASED"]
fn record_a_release() {
    let program = env::var_os("QUORUMOR_TEST_RELEASED").expect("QUORUMOR_TEST_RELEASED is set");
    let program = fs::canonicalize(program).unwrap();
    let banner =
        String::from_utf8(Command::new(&program).arg("--version").output().unwrap().stdout)
            .unwrap();
    let version = banner.split_whitespace().nth(1).unwrap();
    let mut recording = csv::Writer::from_path(recording_path(version)).unwrap();
    for cell in Cell::all() {
        if version != "0.8.0" || cell.is_measurable_in_0_8() {
            recording.serialize(cell.measure(&program)).unwrap();
            recording.flush().unwrap();
        }
    }
}
