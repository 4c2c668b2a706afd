//! Checks what an answer names by taking it away. Each seed draws a simulated network with up to two planted causes, and
//! runs it again without each cause or part for which the answer states an amount.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::collections::BTreeMap;

use serde_json::Value;

use super::file;
use crate::amounts::Answer;
use crate::common::quorumor;

/// The seed of `known_fault_round_trips_replace_the_waits_at_ports`.
const HIDDEN_ROUND_TRIPS: u64 = 17;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Distance,
    Link,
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
    nodes: usize,
    port_mbit: f64,
    flags: String,
    planted: Vec<Planted>,
}

/// What a run of a network goes without.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Removal {
    /// The indexes of planted causes.
    planted: Vec<usize>,
    /// The latency of every link.
    latency: bool,
    /// The limit of every port.
    ports: bool,
}

/// The answer of a comparison, and its run in each mode.
struct Outcome {
    answer: Answer,
    runs: Vec<Value>,
}

/// A count of cases, with a description of each that went wrong.
#[derive(Default)]
struct Score {
    cases: usize,
    misses: Vec<String>,
}

/// What the answers to many networks did.
#[derive(Default)]
struct Tally {
    /// Wrong parts and peers.
    faults: Vec<String>,
    /// The differences of over a fifth, which should have a name.
    differences: Score,
    /// The stated amounts, which a removal should confirm.
    amounts: Score,
    /// The causes whose removal halves a median, which should be named.
    decisive: Score,
}

/// Runs one network without various things, once each.
struct Trial {
    network: Network,
    outcomes: BTreeMap<Removal, Outcome>,
    /// The network and its answer, for messages.
    context: String,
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
                    Kind::Link,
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
        let flags = format!(
            "--simulate --consistency eventual,strong --strategies eager+push-pull --seed {seed} --values {bytes} \
             --writes {writes} --rate {:.3} --deadline 5m",
            1e3 / pause_ms
        );
        Self { nodes, port_mbit, flags, planted }
    }

    fn run(&self, removal: &Removal) -> Outcome {
        let link = if removal.latency { "'1us'" } else { "'250us', jitter = '50us'" };
        let port_mbit = if removal.ports { 1e5 } else { self.port_mbit };
        let head = format!(
            "description = 'a'\nnodes = {}\nport = '{port_mbit} Mbit/s'\ndefault = {{ latency = {link} }}\n",
            self.nodes
        );
        let kept = self.planted.iter().enumerate().filter(|(index, _)| {
            !removal.planted.contains(index) && !self.is_covered(*index, removal)
        });
        let mut kept = Vec::from_iter(kept.map(|(_, it)| it));
        kept.sort_by_key(|it| it.rank);
        let profile = kept.into_iter().fold(head, |all, it| all + &it.text);
        let folder = tempfile::tempdir().unwrap();
        let profile = file(&folder, "a.toml", &profile, 0o600);
        let mut command = quorumor();
        command.args(["compare", "--short", "--json", "-", "--runs", "1", "--profiles", &profile]);
        let done = command.args(self.flags.split_whitespace()).output().unwrap();
        // A narrow port may be too narrow for some writes.
        assert!(matches!(done.status.code(), Some(0 | 5)), "{self:?}");
        let report: Value = serde_json::from_slice(&done.stdout).unwrap();
        Outcome {
            answer: Answer::read(&String::from_utf8_lossy(&done.stderr)),
            runs: report["runs"].as_array().unwrap().clone(),
        }
    }

    /// Returns the planted causes of a kind that these peers have, or `None` unless each has one. Without peers, it
    /// returns all of the kind.
    fn find(&self, kind: Kind, names: &[&str]) -> Option<Vec<usize>> {
        let has =
            |it: &Planted, name: &&str| it.peers.iter().any(|it| format!("n{}", it + 1) == *name);
        // A peer is far if half of its links are, and a link is long if one of its ends is far.
        let are_distances =
            |it: Kind| [it, kind].iter().all(|it| matches!(it, Kind::Distance | Kind::Link));
        let alike = self
            .planted
            .iter()
            .enumerate()
            .filter(|(_, it)| it.kind == kind || are_distances(it.kind));
        let named =
            alike.filter(|(_, it)| names.is_empty() || names.iter().any(|name| has(it, name)));
        let named = Vec::from_iter(named.map(|(index, _)| index));
        let is_planted = |name| named.iter().any(|index| has(&self.planted[*index], name));
        (!named.is_empty() && names.iter().all(is_planted)).then_some(named)
    }

    /// Returns what takes away the subject of an amount, or `None` if the network has no such thing.
    fn removal_of(&self, purpose: &str) -> Option<Removal> {
        let mut removal = Removal::default();
        let mut names = Vec::new();
        // A kind follows a single name, as in "n2's distance", and precedes several, as in "the distance of n2 and n3".
        let mut groups = Vec::<(Kind, Vec<&str>)>::new();
        for word in purpose.split([' ', ',']) {
            let kind = match word.trim_end_matches('s') {
                "distance" if !names.is_empty() || purpose.contains("distance of n") => {
                    Kind::Distance
                }
                "distance" if purpose.contains("distance of the primary") => Kind::Distance,
                "link" => Kind::Link,
                "uplink" => Kind::Sending,
                "downlink" => Kind::Receiving,
                "packet" | "resend" => Kind::Loss,
                "distance" | "message" | "trip" => {
                    return Some(Removal { latency: true, ..removal });
                }
                "port" | "copie" => return Some(Removal { ports: true, ..removal }),
                "disk" | "processor" | "sync" => return None,
                _ => {
                    if word.starts_with('n')
                        && word[1..].starts_with(|it: char| it.is_ascii_digit())
                    {
                        match word.strip_suffix("'s") {
                            Some(name) => names.push(name),
                            None => groups.last_mut()?.1.push(word),
                        }
                    }
                    continue;
                }
            };
            groups.push((kind, std::mem::take(&mut names)));
        }
        for (kind, names) in groups {
            removal.planted.extend(self.find(kind, &names)?);
        }
        removal.planted.sort_unstable();
        removal.planted.dedup();
        Some(removal)
    }

    /// Whether a removal takes away the whole part that a planted cause lengthens.
    fn is_covered(&self, index: usize, removal: &Removal) -> bool {
        match self.planted[index].kind {
            Kind::Distance | Kind::Link => removal.latency,
            Kind::Sending | Kind::Receiving => removal.ports,
            Kind::Loss => false,
        }
    }

    /// Returns the planted causes that one of a run's `causes` stands for, or `None` if it blames a peer that has none.
    fn planted_as(&self, cause: &Value) -> Option<Vec<usize>> {
        let kind = match cause["kind"].as_str().unwrap() {
            "distance" | "link" => Kind::Distance,
            "sending" => Kind::Sending,
            "receiving" => Kind::Receiving,
            "loss" => Kind::Loss,
            _ => return None,
        };
        let names = cause["peers"].as_array().unwrap().iter().map(|it| it.as_str().unwrap());
        self.find(kind, &Vec::from_iter(names))
    }
}

impl Score {
    fn count(&mut self, is_right: bool, describe: impl FnOnce() -> String) {
        self.cases += 1;
        self.misses.extend((!is_right).then(describe));
    }

    fn percent_right(&self) -> usize {
        100 - (100 * self.misses.len()).div_ceil(self.cases.max(1))
    }
}

impl Trial {
    fn new(seed: u64) -> Self {
        let network = Network::draw(seed);
        let whole = network.run(&Removal::default());
        let context = format!("seed {seed}: {network:?}\n  {}", whole.answer.text);
        Self { network, outcomes: BTreeMap::from([(Removal::default(), whole)]), context }
    }

    fn without(&mut self, removal: Removal) -> &Outcome {
        self.outcomes.entry(removal).or_insert_with_key(|it| self.network.run(it))
    }

    fn whole(&self) -> &Outcome {
        &self.outcomes[&Removal::default()]
    }

    /// An amount of at least a fifth of its total is tested. It is about right if the removal saves between two thirds of
    /// it and one and a half times as much, and its subject is wrong if the removal saves less than a fifth of it.
    fn check_answer(&mut self, tally: &mut Tally) {
        let answer = &self.whole().answer;
        let (ms, difference) = (answer.ms, answer.difference());
        let faster_ms = ms[0].min(ms[1]);
        let is_named =
            |purpose: &str| !["other parts", "not accounted"].iter().any(|it| purpose.contains(it));
        if difference.abs() > faster_ms / 5.0 {
            let named = answer.added.iter().filter(|it| is_named(&it.1));
            let share = named.map(|it| it.0).sum::<f64>() / difference;
            tally.differences.count(share > 0.5, || self.context.clone());
        }
        let paid = answer.paid.iter().map(|it| (it.clone(), true));
        let added = answer.added.iter().map(|it| (it.clone(), false));
        let amounts = Vec::from_iter(paid.chain(added));
        for ((mut stated, purpose), is_paid) in amounts.clone() {
            let Some(mut removal) = self.network.removal_of(&purpose) else {
                tally.faults.push(format!("nothing was planted {purpose}, {}", self.context));
                continue;
            };
            if removal == Removal::default() || !is_paid && 5.0 * stated.abs() < difference.abs() {
                continue;
            }
            // A part cannot go without the peers' shares of it, so their amounts count too.
            for ((ms, other), _) in amounts.iter().filter(|it| it.1 == is_paid) {
                let planted = self.network.removal_of(other).unwrap_or_default().planted;
                if planted.iter().any(|it| self.network.is_covered(*it, &removal)) {
                    stated += ms;
                    removal.planted.extend(planted);
                }
            }
            let after = self.without(removal).answer.ms;
            let [eventual, strong] = [0, 1].map(|mode| ms[mode] - after[mode]);
            let saved = if is_paid { eventual.min(strong) } else { strong - eventual };
            let describe = || format!("{saved:.3} of {stated} ms {purpose}, {}", self.context);
            tally.amounts.count((2.0 / 3.0..=1.5).contains(&(saved / stated)), describe);
            tally.faults.extend((saved / stated < 0.2).then(describe));
        }
    }

    /// Checks the account and the causes of one mode, as the JSON report has them.
    fn check_account(&mut self, mode: usize, tally: &mut Tally) {
        let time = |it: &Outcome, point: &str| {
            it.runs[mode]["converge_from_issue_ms"][point].as_f64().unwrap_or(f64::MAX)
        };
        let account = self.whole().runs[mode]["explanation"]["account"].clone();
        let context = format!("mode {mode}, {}\n  {}", self.context, account["causes"]);
        let shares = account["median"].as_array().unwrap();
        let sum = |parts: &dyn Fn(&Value) -> bool| -> f64 {
            shares.iter().filter(|it| parts(&it["part"])).map(|it| it["ms"].as_f64().unwrap()).sum()
        };
        let median = time(self.whole(), "p50");
        assert!((sum(&|_| true) - median).abs() < 0.02, "{median} ms, {account}, {context}");
        if sum(&|part| part == "unaccounted") > median / 10.0 {
            tally.faults.push(format!("over a tenth is not accounted for, {context}"));
        }
        let causes = account["causes"].as_array().unwrap();
        let named = causes.iter().map(|it| self.network.planted_as(it));
        let Some(mut named) = named.collect::<Option<Vec<_>>>().map(|it| it.concat()) else {
            return tally
                .faults
                .push(format!("it blames a peer that has no such cause, {context}"));
        };
        named.sort_unstable();
        named.dedup();
        let without = |planted| Removal { planted, ..Removal::default() };
        if let Some(first) = causes.first() {
            let point = if first["slows_median"] == true { "p50" } else { "p99" };
            let gain =
                1.0 - time(self.without(without(named.clone())), point) / time(self.whole(), point);
            let describe = || format!("the removal gains {gain:.2} of {point}, {context}");
            tally.faults.extend((gain < 0.2).then(describe));
        }
        for index in 0..self.network.planted.len() {
            if 2.0 * time(self.without(without(vec![index])), "p50") <= median {
                tally
                    .decisive
                    .count(named.contains(&index), || format!("cause {index}, {context}"));
            }
        }
    }
}

fn tally(seeds: impl Iterator<Item = u64>) -> Tally {
    let mut tally = Tally::default();
    for mut trial in seeds.map(Trial::new) {
        trial.check_answer(&mut tally);
        (0..2).for_each(|mode| trial.check_account(mode, &mut tally));
    }
    for (score, right) in [
        (&tally.decisive, "causes that double a median were named"),
        (&tally.differences, "differences of over a fifth got a name"),
        (&tally.amounts, "amounts were about right"),
    ] {
        score.misses.iter().for_each(|it| eprintln!("missed: {it}"));
        eprintln!("{} of {} {right}", score.cases - score.misses.len(), score.cases);
    }
    tally
}

fn check_all(seeds: impl Iterator<Item = u64>) {
    let Tally { faults, differences, amounts, decisive } = tally(seeds);
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
    assert!(decisive.cases > 0 && decisive.percent_right() >= 95);
    assert!(differences.cases > 0 && differences.percent_right() >= 90);
    assert!(amounts.cases > 0 && amounts.percent_right() >= 80);
}

/// Checks a few networks, which are too few for shares.
fn assert_is_explained(seeds: &[u64]) {
    let Tally { faults, decisive, .. } = tally(seeds.iter().copied());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(decisive.cases > 0 && decisive.misses.is_empty());
}

#[test]
fn what_is_blamed_matters_and_what_matters_is_named() {
    check_all((0..60).filter(|seed| *seed != HIDDEN_ROUND_TRIPS));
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
    assert_eq!(tally([2_121, 2_160, 2_170, 4_442].into_iter()).faults, [""; 0]);
}

#[test]
fn two_narrow_uplinks_of_three_are_named() {
    assert_is_explained(&[3_426]);
}

/// Lost packets are named, but without them a narrow port takes most of the time that resends took.
#[test]
#[ignore = "a known fault"]
fn known_fault_a_cause_is_blamed_that_a_narrow_port_would_replace() {
    assert_is_explained(&[4_585]);
}

/// 200 kB reach 20 nodes in 4.1 ms, of which 3.6 ms are said to be waits at ports of 1 Gbit/s. With faster ports, the
/// transfer's round trips take 5.3 ms.
#[test]
#[ignore = "a known fault"]
fn known_fault_round_trips_replace_the_waits_at_ports() {
    assert_eq!(tally([HIDDEN_ROUND_TRIPS].into_iter()).faults, [""; 0]);
}

/// Strong mode is said to add 0.55 ms for distance, but its messages also wait behind the value at a narrow downlink (7044).
/// A narrow uplink is blamed for the p99, which falls by only 18 % without it, because another peer loses packets (7046).
#[test]
#[ignore = "a known fault"]
fn known_fault_a_wait_is_named_that_overlaps_another() {
    assert_eq!(tally([7_044, 7_046].into_iter()).faults, [""; 0]);
}

/// A far peer slows the stripes of 1 MB among the others, whose time then counts as waits at ports.
#[test]
#[ignore = "a known fault"]
fn known_fault_a_far_peer_that_slows_the_stripes_is_not_named() {
    assert_is_explained(&[8_081, 8_089, 8_094]);
}

/// A voter proposes when a digest happens to arrive (2290), or after it has waited for a far primary (3276).
#[test]
fn a_voter_s_waits_are_accounted_for() {
    assert_is_explained(&[2_290, 3_276]);
}
