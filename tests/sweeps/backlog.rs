//! Rounds beside a narrow link. One peer receives or sends at 1 Mbit/s, and the writes need up to 70 % of that.

use std::collections::btree_map::{BTreeMap, Entry};
use std::process::Command;
use std::time::Duration;

use quorumor::protocol::operation::Mode;
use quorumor::server::Layout;
use quorumor::sim::load::{Cluster, Conditions};

use crate::scripted::{Broken, MS, SECOND, median, profile};

const SLOW: usize = 3;
const BYTES_PER_SECOND: f64 = 125_000.0;
/// About what a push adds to its value.
const OVERHEAD_BYTES: usize = 90;
const LOAD_TIME: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
struct Case {
    nodes: usize,
    shards: Option<usize>,
    /// Whether the slow peer sends slowly, and makes all writes. Otherwise it receives slowly, and makes none.
    is_uplink: bool,
    value_bytes: usize,
    percent: f64,
    /// How long the slow peer is away as the load begins.
    absence: Duration,
    /// Whether it is switched off meanwhile. Otherwise it is cut off.
    is_restarted: bool,
    round_trip: Duration,
    /// In strong mode, the slow peer is no voter.
    mode: Mode,
}

const DOWNLINK: Case = Case {
    nodes: 5,
    shards: None,
    is_uplink: false,
    value_bytes: 4_000,
    percent: 70.0,
    absence: Duration::ZERO,
    is_restarted: true,
    round_trip: Duration::from_micros(500),
    mode: Mode::Eventual,
};

const NON_VOTER: Case = Case {
    mode: Mode::Strong,
    absence: Duration::from_secs(4),
    is_restarted: false,
    percent: 50.0,
    ..DOWNLINK
};

const CASES: [Case; 9] = [
    Case { percent: 33.0, ..DOWNLINK },
    DOWNLINK,
    Case { nodes: 20, ..DOWNLINK },
    Case { value_bytes: 500, ..DOWNLINK },
    Case { value_bytes: 20_000, ..DOWNLINK },
    Case { shards: Some(4), ..DOWNLINK },
    Case { is_uplink: true, ..DOWNLINK },
    Case { is_uplink: true, nodes: 12, ..DOWNLINK },
    Case { is_uplink: true, shards: Some(4), ..DOWNLINK },
];

#[derive(Debug)]
struct Outcome {
    /// The median time until all nodes have a write.
    median: Duration,
    longest: Duration,
    /// All bytes on the narrow link, over those of the pushes that must cross it.
    copies: f64,
}

impl Case {
    fn start(self, interval: Duration, is_eager: bool, seed: u64) -> Result<Cluster, Broken> {
        let link = if self.is_uplink { "ports" } else { "downlinks" };
        let latency = self.round_trip.as_micros() / 2;
        let text = format!("{link}.{SLOW} = '1 Mbit/s'\ndefault.latency = '{latency}us'");
        let mut conditions = Conditions::new(self.nodes, profile(&text));
        conditions.layout = self.shards.map(|it| Layout::new(it, self.nodes).expect("a layout"));
        (conditions.interval, conditions.is_eager, conditions.seed) = (interval, is_eager, seed);
        conditions.voters = 3;
        let mut cluster = Cluster::new(conditions);
        cluster.form(self.mode)?;
        assert!(self.mode == Mode::Eventual || !cluster.is_voter(SLOW), "{self:?}, seed {seed}");
        Ok(cluster)
    }

    /// Writes at random times. Fails unless each write arrives within 20 s of the last, and the cluster comes to rest.
    fn run(self, interval: Duration, is_eager: bool, seed: u64) -> Result<Outcome, Broken> {
        let (mut cluster, mut rng) =
            (self.start(interval, is_eager, seed)?, fastrand::Rng::with_seed(seed));
        let copies = if self.is_uplink { self.nodes - 1 } else { 1 };
        let write_bytes = (copies * (self.value_bytes + OVERHEAD_BYTES)) as f64;
        let count = self.percent / 100.0 * BYTES_PER_SECOND * LOAD_TIME.as_secs_f64() / write_bytes;
        let mut due = Vec::from_iter((0..count as usize).map(|_| LOAD_TIME.mul_f64(rng.f64())));
        due.sort_unstable_by(|one, other| other.cmp(one));
        let (began_at, mut open, mut times) = (cluster.now(), Vec::new(), Vec::new());
        match (self.absence, self.is_restarted) {
            (Duration::ZERO, _) => {}
            (_, true) => cluster.crash(SLOW),
            (_, false) => cluster.cut_off(SLOW),
        }
        for elapsed in (1..).map(|it| it * MS) {
            if elapsed == self.absence {
                cluster.bring_back(SLOW)?;
            }
            while due.pop_if(|at| *at <= elapsed).is_some() {
                let other = (SLOW + rng.usize(1..self.nodes)) % self.nodes;
                let writer = if self.is_uplink { SLOW } else { other };
                open.push((cluster.set(writer, self.value_bytes)?, cluster.now()));
            }
            cluster.pass(MS)?;
            // Checking a whole backlog at each step would take most of the run's time.
            let has_arrived = |(key, at): &mut _| {
                let age_ms = cluster.now().since(*at).as_millis();
                let is_due = age_ms.is_multiple_of((1 + age_ms / 50).next_power_of_two());
                elapsed > self.absence && is_due && cluster.has_arrived(*key)
            };
            times.extend(open.extract_if(.., has_arrived).map(|(_, at)| cluster.now().since(at)));
            if elapsed >= LOAD_TIME && open.is_empty() {
                break;
            }
            let is_in_time = cluster.now().since(began_at) < LOAD_TIME + 20 * SECOND;
            assert!(
                is_in_time,
                "{self:?}, every {interval:?}, seed {seed}: {} writes are missing",
                open.len()
            );
        }
        let (received, sent) = cluster.traffic(SLOW);
        let bytes = if self.is_uplink { sent } else { received };
        let copies = bytes as f64 / (write_bytes * times.len() as f64);
        let longest = times.iter().copied().max().unwrap_or_default();
        let outcome = Outcome { median: median(times), longest, copies };
        eprintln!("{self:?}, every {interval:?}, pushes: {is_eager}, seed {seed}: {outcome:?}");
        cluster.settle()?;
        Ok(outcome)
    }

    /// Describes the run, unless the slow peer has caught up long before the load ends, with under twice the values'
    /// bytes.
    fn miss(self, interval: Duration, is_eager: bool, seed: u64) -> Result<Option<String>, Broken> {
        let outcome = self.run(interval, is_eager, seed)?;
        let overhead = 1.0 + OVERHEAD_BYTES as f64 / self.value_bytes as f64;
        let is_missed =
            outcome.copies * overhead >= 2.0 || outcome.longest > 4 * self.absence + 5 * SECOND;
        Ok(is_missed.then(|| format!("{self:?}, every {interval:?}, seed {seed}: {outcome:?}")))
    }
}

fn seeds(default_count: u64) -> impl Iterator<Item = u64> {
    let number =
        |name, default| std::env::var(name).map_or(default, |it| it.parse().expect("a number"));
    let first = number("QUORUMOR_TEST_SEED", 1);
    first..first + number("QUORUMOR_TEST_SEEDS", default_count)
}

/// Returns each interval with each seed.
fn runs(default_seeds: u64) -> impl Iterator<Item = (Duration, u64)> {
    seeds(default_seeds).flat_map(|seed| [100 * MS, SECOND].map(|interval| (interval, seed)))
}

#[test]
fn rounds_add_little_to_the_pushes() -> Result<(), Broken> {
    let mut misses = Vec::new();
    for case in CASES {
        let mut baselines = BTreeMap::new();
        for (interval, seed) in runs(2) {
            let pushes_alone = match baselines.entry(seed) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    new.insert(Case { shards: None, ..case }.run(3_600 * SECOND, true, seed)?)
                }
            };
            let outcome = case.run(interval, true, seed)?;
            if outcome.median > 2 * pushes_alone.median || outcome.copies > 1.3 {
                misses.push(format!(
                    "{case:?}, every {interval:?}, seed {seed}: {outcome:?}, {pushes_alone:?}"
                ));
            }
        }
    }
    assert!(misses.is_empty(), "{misses:#?}");
    Ok(())
}

#[test]
fn rounds_alone_repeat_little() -> Result<(), Broken> {
    let mut misses = Vec::new();
    for case in CASES.into_iter().filter(|it| it.shards.is_none()) {
        for (interval, seed) in runs(2) {
            let outcome = case.run(interval, false, seed)?;
            if outcome.copies > 1.5 {
                misses.push(format!("{case:?}, every {interval:?}, seed {seed}: {outcome:?}"));
            }
        }
    }
    assert!(misses.is_empty(), "{misses:#?}");
    Ok(())
}

/// All peers have the writes that the slow one has missed, and it links with all of them at once.
#[test]
fn a_returning_peer_is_not_flooded() -> Result<(), Broken> {
    let mut misses = Vec::new();
    for (nodes, absence) in [(5, 2 * SECOND), (5, 8 * SECOND), (20, 2 * SECOND), (20, 8 * SECOND)] {
        for (interval, seed) in runs(2) {
            let case = Case { nodes, absence, percent: 50.0, ..DOWNLINK };
            let outcome = case.run(interval, true, seed)?;
            if outcome.copies > 1.5 {
                misses.push(format!("{case:?}, every {interval:?}, seed {seed}: {outcome:?}"));
            }
        }
    }
    assert!(misses.is_empty(), "{misses:#?}");
    Ok(())
}

#[test]
fn rounds_alone_keep_up_on_a_far_link() -> Result<(), Broken> {
    let far = Case { round_trip: 100 * MS, percent: 50.0, ..DOWNLINK };
    let cases = [
        far,
        Case { percent: 33.0, value_bytes: 500, ..far },
        Case { shards: Some(4), ..far },
        Case { is_uplink: true, ..far },
        Case { absence: 4 * SECOND, ..far },
    ];
    check_catching_up(&cases, false, 1)
}

#[test]
fn a_non_voter_catches_up_under_load() -> Result<(), Broken> {
    let cases = [
        NON_VOTER,
        Case { percent: 33.0, value_bytes: 500, ..NON_VOTER },
        Case { is_restarted: true, ..NON_VOTER },
        Case { round_trip: 100 * MS, ..NON_VOTER },
    ];
    check_catching_up(&cases, true, 1)
}

#[test]
fn a_non_voter_of_several_shards_catches_up_under_load() -> Result<(), Broken> {
    let case = Case { shards: Some(4), ..NON_VOTER };
    check_catching_up(&[case], true, 2)
}

/// Each seed draws one of the two cases in which rounds bring the writes, with its load, layout and link.
fn check_random_cases(interval: Duration, seeds: impl Iterator<Item = u64>) {
    let misses = Vec::from_iter(seeds.filter_map(|seed| {
        let mut rng = fastrand::Rng::with_seed(seed);
        let is_eager = rng.bool();
        let case = Case {
            shards: rng.choice([None, None, Some(4)])?,
            value_bytes: rng.choice([500, 4_000, 4_000])?,
            percent: 33.0 + 17.0 * rng.f64(),
            round_trip: rng.choice([DOWNLINK.round_trip, 100 * MS])?,
            absence: rng.u32(u32::from(is_eager)..=4) * SECOND,
            is_restarted: rng.bool(),
            ..if is_eager { NON_VOTER } else { DOWNLINK }
        };
        case.miss(interval, is_eager, seed).unwrap_or_else(|it| Some(format!("{seed}: {it:?}")))
    }));
    assert!(misses.is_empty(), "{misses:#?}");
}

#[test]
#[ignore = "runs 1,000 seeds, from QUORUMOR_TEST_SEED"]
fn random_narrow_links_catch_up() {
    check_random_cases(SECOND, seeds(1_000));
}

/// About one such case in twenty catches up with 2 to 2.2 times the values' bytes, or some seconds late.
#[test]
#[ignore = "known fault: with ten rounds a second, some cases miss the bounds"]
fn known_fault_frequent_rounds_cost_too_much_on_a_narrow_link() {
    check_random_cases(100 * MS, [20_080, 21_012, 21_125].into_iter());
}

fn check_catching_up(cases: &[Case], is_eager: bool, seeds: u64) -> Result<(), Broken> {
    let mut misses = Vec::new();
    for case in cases {
        for (interval, seed) in runs(seeds) {
            misses.extend(case.miss(interval, is_eager, seed)?);
        }
    }
    assert!(misses.is_empty(), "{misses:#?}");
    Ok(())
}

/// Runs `compare` with rounds alone, and returns the median time until all nodes have a write.
fn median_ms_of_rounds(flags: &str) -> f64 {
    let flags = format!("compare --simulate --consistency eventual --runs 1 --json - {flags}");
    let program = env!("CARGO_BIN_EXE_quorumor");
    let output = Command::new(program).args(flags.split(' ')).output().expect("a program");
    assert!(output.status.success(), "{flags}\n{}", String::from_utf8_lossy(&output.stderr));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("a report");
    report["runs"][0]["converge_from_issue_ms"]["p50"].as_f64().expect("a number")
}

/// The centre of a star takes part in more rounds per round trip than it remembers.
#[test]
fn every_round_ends_however_many_are_open() {
    let flags = "--nodes 25 --profiles glomers --topology star --interval 50ms --values 4kb --rate 50 --writes 100";
    assert!(median_ms_of_rounds(&format!("--strategies push-pull {flags}")) < 10_000.0);
}

/// The bounds are 1.1 times the medians of 0.10.0.
#[test]
fn offers_do_not_slow_down_rounds_on_far_links() {
    for (flags, released_ms) in [
        ("--profiles wan --strategies push-pull", 235.0),
        ("--profiles glomers --strategies push", 476.0),
        ("--profiles glomers --strategies pull", 377.0),
    ] {
        let median_ms = median_ms_of_rounds(&format!("--nodes 5 --values 4kb {flags}"));
        assert!(median_ms <= 1.1 * released_ms, "{flags}: {median_ms} ms");
    }
}
