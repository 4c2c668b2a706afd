//! Checks what an answer blames by taking it away. Each seed draws a simulated network with up to two planted causes, and
//! runs it again without some of them.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::Value;

use super::file;
use crate::common::quorumor;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Distance,
    Sending,
    Receiving,
    Loss,
}

#[derive(Debug)]
struct Planted {
    kind: Kind,
    /// Empty for all links.
    peers: Vec<usize>,
    /// Its lines in the profile.
    text: String,
    /// A later entry of the profile overrides an earlier one, so the link between two far peers gets the longer delay last.
    rank: u32,
}

#[derive(Debug)]
struct Network {
    head: String,
    flags: String,
    planted: Vec<Planted>,
}

/// What the answers to many networks did.
#[derive(Default)]
struct Tally {
    faults: Vec<String>,
    /// The causes whose removal halves a median, and those among them that were not named.
    decisive: usize,
    missed: Vec<String>,
}

impl Network {
    fn draw(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = rng.choice([3, 3, 4, 5, 5, 5, 7, 9, 12, 20]).unwrap();
        let bytes =
            rng.choice([100, 100, 1_000, 4_000, 7_000, 20_000, 200_000, 1_000_000]).unwrap();
        let port_mbit = rng.choice([100.0, 1_000.0]).unwrap();
        let copy_ms = |mbit: f64| f64::from(bytes + 100) * 8e-3 / mbit;
        let (mut planted, mut slowest_mbit, mut peers) =
            (Vec::new(), port_mbit, Vec::from_iter(0..nodes));
        rng.shuffle(&mut peers);
        for index in 0..rng.choice([0, 1, 1, 1, 2, 2]).unwrap() {
            let (peer, other) = (peers[index], peers[2]);
            let (ms, percent) = (rng.u32(3..40), rng.u32(2..20));
            let mbit = (port_mbit / f64::from(rng.u32(4..30)))
                .min(copy_ms(1.0) / f64::from(rng.u32(1..8)))
                .max(0.5);
            let link =
                |to: &str, field: String| format!("[[link]]\nfrom = {peer}\nto = {to}\n{field}\n");
            let (kind, peers, text) = match rng.u8(..10) {
                0..3 => (Kind::Distance, vec![peer], link("'*'", format!("latency = '{ms}ms'"))),
                3 => (
                    Kind::Distance,
                    vec![peer, other],
                    link(&other.to_string(), format!("latency = '{ms}ms'")),
                ),
                4..6 => (Kind::Sending, vec![peer], format!("ports.{peer} = '{mbit:.1} Mbit/s'\n")),
                6..8 => (
                    Kind::Receiving,
                    vec![peer],
                    format!("downlinks.{peer} = '{mbit:.1} Mbit/s'\n"),
                ),
                8 => (Kind::Loss, vec![peer], link("'*'", format!("loss = '{percent}%'"))),
                _ => (
                    Kind::Loss,
                    vec![],
                    format!("[[link]]\nfrom = '*'\nto = '*'\nloss = '{}%'\n", percent / 2),
                ),
            };
            if matches!(kind, Kind::Sending | Kind::Receiving) {
                slowest_mbit = mbit.min(slowest_mbit);
            }
            let rank = if text.starts_with('[') { ms } else { 0 };
            planted.push(Planted { kind, peers, text, rank });
        }
        // The narrowest port is busy for up to half of the time, even at the primary.
        let pause_ms = (f64::from(rng.u32(2..6)) * nodes as f64 * copy_ms(slowest_mbit)).max(20.0);
        let writes = (30_000_000 / bytes / nodes as u32).clamp(20, 200);
        let head = format!(
            "description = 'a'\nnodes = {nodes}\nport = '{port_mbit} Mbit/s'\ndefault = {{ latency = '250us', jitter = '50us' }}\n"
        );
        let flags = format!(
            "--simulate --consistency eventual,strong --strategies eager+push-pull --seed {seed} --values {bytes} \
             --writes {writes} --rate {:.3} --deadline 5m",
            1e3 / pause_ms
        );
        Self { head, flags, planted }
    }

    /// Returns the runs of both modes, without the planted causes that are marked.
    fn run(&self, is_removed: &[bool]) -> Vec<Value> {
        let kept = self.planted.iter().zip(is_removed).filter(|(_, it)| !**it);
        let mut kept = Vec::from_iter(kept.map(|(it, _)| it));
        kept.sort_by_key(|it| it.rank);
        let profile = kept.into_iter().fold(self.head.clone(), |all, it| all + &it.text);
        let folder = tempfile::tempdir().unwrap();
        let profile = file(&folder, "a.toml", &profile, 0o600);
        let mut command = quorumor();
        command.args(["compare", "--json", "-", "--runs", "1", "--profiles", &profile]);
        let done = command.args(self.flags.split_whitespace()).output().unwrap();
        // A narrow port may be too narrow for some writes.
        assert!(matches!(done.status.code(), Some(0 | 5)), "{self:?}");
        serde_json::from_slice::<Value>(&done.stdout).unwrap()["runs"].as_array().unwrap().clone()
    }
}

impl Planted {
    fn is_named_by(&self, cause: &Value) -> bool {
        let kind = match cause["kind"].as_str().unwrap() {
            "distance" | "link" => Kind::Distance,
            "sending" => Kind::Sending,
            "receiving" => Kind::Receiving,
            "loss" => Kind::Loss,
            _ => return false,
        };
        let names = cause["peers"].as_array().unwrap();
        let is_named = |peer: &usize| names.contains(&format!("n{}", peer + 1).into());
        kind == self.kind && (self.peers.iter().any(is_named) || names.is_empty())
    }
}

fn check(seed: u64, tally: &mut Tally) {
    let network = Network::draw(seed);
    let (count, mut cache) = (network.planted.len(), BTreeMap::new());
    let mut run = |is_removed: Vec<bool>, mode: usize| -> Value {
        cache.entry(is_removed).or_insert_with_key(|it| network.run(it))[mode].clone()
    };
    for mode in 0..2 {
        let whole = run(vec![false; count], mode);
        let (account, mut faults) = (&whole["explanation"]["account"], String::new());
        let time = |run: &Value, point: &str| {
            run["converge_from_issue_ms"][point].as_f64().unwrap_or(f64::MAX)
        };
        let shares = account["median"].as_array().unwrap();
        let sum = |parts: &dyn Fn(&Value) -> bool| -> f64 {
            shares.iter().filter(|it| parts(&it["part"])).map(|it| it["ms"].as_f64().unwrap()).sum()
        };
        let median = time(&whole, "p50");
        assert!((sum(&|_| true) - median).abs() < 0.02, "seed {seed}: {median} ms, {account}");
        if sum(&|part| part == "unaccounted") > median / 10.0 {
            faults += "; over a tenth is not accounted for";
        }
        let causes = account["causes"].as_array().unwrap();
        let named = Vec::from_iter(
            network.planted.iter().map(|it| causes.iter().any(|cause| it.is_named_by(cause))),
        );
        if let Some(first) = causes.first() {
            let point = if first["slows_median"] == true { "p50" } else { "p99" };
            let gain = 1.0 - time(&run(named.clone(), mode), point) / time(&whole, point);
            if gain < 0.2 {
                write!(faults, "; the removal gains {gain:.2} of {point}").unwrap();
            }
        }
        for cause in causes {
            let planted = network.planted.iter().filter(|it| it.is_named_by(cause));
            if planted.map(|it| it.peers.len().max(1)).sum::<usize>()
                < cause["peers"].as_array().unwrap().len().max(1)
            {
                faults += "; it blames a peer that has no such cause";
            }
        }
        let context = format!(
            "seed {seed}, mode {mode}, {median} ms: {network:?}\n  {}\n  {}",
            account["median"], account["causes"]
        );
        for (index, is_named) in named.iter().enumerate() {
            if 2.0 * time(&run((0..count).map(|it| it == index).collect(), mode), "p50") <= median {
                tally.decisive += 1;
                tally.missed.extend((!is_named).then(|| format!("missed {index}, {context}")));
            }
        }
        tally.faults.extend((!faults.is_empty()).then(|| format!("{faults}, {context}")));
    }
}

fn check_all(seeds: impl Iterator<Item = u64>) {
    let mut tally = Tally::default();
    seeds.for_each(|seed| check(seed, &mut tally));
    eprintln!(
        "{}\n{} of {} decisive causes missed",
        tally.missed.join("\n"),
        tally.missed.len(),
        tally.decisive
    );
    assert!(tally.faults.is_empty(), "{}", tally.faults.join("\n"));
    assert!(tally.decisive > 0 && 20 * tally.missed.len() <= tally.decisive);
}

#[test]
fn what_is_blamed_matters_and_what_matters_is_named() {
    check_all(0..60);
}

/// `QUORUMOR_TEST_SEED` sets the first of `QUORUMOR_TEST_SEEDS` seeds.
#[test]
#[ignore = "takes minutes"]
fn many_networks_are_explained() {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = number("QUORUMOR_TEST_SEED", 1_000);
    check_all(first..first + number("QUORUMOR_TEST_SEEDS", 500));
}

/// One cause would take the other's place (2121, 2160), two of three peers are far (2170), or one peer loses a few more
/// packets by chance (4442).
#[test]
fn what_only_looks_like_the_cause_is_not_blamed() {
    let mut tally = Tally::default();
    [2_121, 2_160, 2_170, 4_442].into_iter().for_each(|seed| check(seed, &mut tally));
    assert_eq!(tally.faults, [""; 0]);
}

#[test]
fn two_narrow_uplinks_of_three_are_named() {
    check_all([3_426].into_iter());
}

/// A real cause is named, but a narrow port takes its place once it is removed: the peer with that port then stays the
/// primary (4150, 5211), or the port takes most of the time that resends took (4585).
#[test]
#[ignore = "a known fault"]
fn known_fault_a_cause_is_blamed_that_a_narrow_port_would_replace() {
    check_all([4_150, 4_585, 5_211].into_iter());
}

/// A voter proposes when a digest happens to arrive (2290), or after it has waited for a far primary (3276).
#[test]
fn a_voter_s_waits_are_accounted_for() {
    check_all([2_290, 3_276].into_iter());
}
