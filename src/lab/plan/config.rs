//! The parameters of a comparison, and the command that repeats it.
//!
//! A *strategy* (`Spreading`) has two independent parts. Anti-entropy rounds (`push`, `pull`, `push-pull`) guarantee
//! that every node gets every write. Eager push, which sends each write to the peers at once, only speeds that up. On
//! the command line, `eager+push-pull` is eager push over push-pull rounds (a node's default), and `push-pull` is those
//! rounds alone. In JSON they are two fields, `strategy` and `eager`.
//!
//! An *axis* is a parameter that takes a list of values. The module `axes` expands the lists into points.
//!
//! Invariant: a comparison's experiments and their load depend only on its [`CompareConfig`], and on the program's
//! version. [`CompareConfig::command_line`] turns a `CompareConfig` back into a command.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lab::plan::mix::Mix;
use crate::lab::plan::point::Guarantee;
use crate::lab::plan::read_at::ReadAt;
use crate::lab::plan::workload::Arrivals;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::model::config::Strategy;
use crate::protocol::profile::topology::Topology;
use crate::protocol::profile::{Fault, Profile};
use crate::protocol::state::clock::Clock;
use crate::system::advice::quoted;
use crate::text::printable;
use crate::text::time::format_duration;

/// The largest K of `rumor:K`. At that K, a rumor misses about one node in 60,000.
const RUMOR_MAX: u8 = 10;

/// The consistency mode under test.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Consistency {
    /// Every node accepts writes, and all nodes eventually converge.
    #[default]
    Eventual,
    /// Writes go through a primary, and no read is older than an acknowledged write.
    Strong,
}

/// A gossip strategy: the kind of anti-entropy rounds, with or without eager push.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Spreading {
    /// Whether each write is also sent to the peers at once.
    pub(crate) eager: bool,
    /// In which direction the periodic rounds carry data.
    pub(crate) strategy: Strategy,
}

/// The parameters of a comparison. A list is empty if the comparison does not set that parameter. The nodes then have
/// their default, or in a running cluster the value that they had.
#[derive(Debug, Clone, Default)]
pub(crate) struct CompareConfig {
    /// The network profiles to compare, and the cluster sizes for each.
    pub(crate) links: Vec<Links>,
    /// The values of `--consistency`.
    pub(crate) consistencies: Vec<ConsistencyChoice>,
    /// The values of `--strategies`.
    pub(crate) methods: Vec<GossipMethod>,
    /// The times between two anti-entropy rounds.
    pub(crate) intervals: Vec<Duration>,
    /// The numbers of peers to which a write is pushed eagerly, or of partners in a classic round.
    pub(crate) fanouts: Vec<usize>,
    /// The loads, in writes per second over all nodes. Never empty.
    pub(crate) rates: Vec<f64>,
    /// Packet loss rates, in per cent.
    pub(crate) losses: Vec<f64>,
    /// The node failures.
    pub(crate) failures: Vec<Down>,
    pub(crate) topologies: Vec<Topology>,
    /// The numbers of writes that a returning or new node has missed, and must catch up on.
    pub(crate) missed_write_counts: Vec<usize>,
    pub(crate) clocks: Vec<Clock>,
    pub(crate) voter_counts: Vec<usize>,
    /// Whether each of the `voter_counts` also sets the cluster size, so that every node votes.
    pub(crate) all_nodes_vote: bool,
    /// Whether a node that is going to fail serves clients until it does. Otherwise its clients use other nodes from
    /// the start.
    pub(crate) failing_node_has_clients: bool,
    /// Whether the network is cut in two during the load.
    pub(crate) cuts_network: bool,
    /// Whether a running cluster must be in eventual mode, or be switched to it.
    pub(crate) needs_gossip: bool,
    /// External programs that are measured in place of Quorumor's nodes.
    pub(crate) programs: Vec<String>,
    /// The values of `--workload`.
    pub(crate) workloads: Vec<Mix>,
    pub(crate) read_at: Vec<ReadAt>,
    /// The shards and replicas of `--shards`. Each point is then measured unpartitioned too.
    pub(crate) layout: Option<Layout>,
    /// How many writes each run issues, over all nodes.
    pub(crate) writes: usize,
    /// The distribution of the writes' issue times.
    pub(crate) arrivals: Arrivals,
    /// How many distinct keys are written.
    pub(crate) keys: usize,
    /// The length of each value.
    pub(crate) value_bytes: usize,
    /// How often each configuration is run.
    pub(crate) runs: usize,
    /// The base seed, from which each run's seed is derived.
    pub(crate) seed: u64,
    /// How long a run waits for convergence after its last write. A write that has not converged by then is censored:
    /// it counts as slower than all others.
    pub(crate) deadline: Duration,
    /// Whether the runs take place in virtual time.
    pub(crate) simulate: bool,
}

/// A network profile, and the cluster sizes that are measured on it.
#[derive(Debug, Clone)]
pub(crate) struct Links {
    /// The behaviour of the links, such as latency and loss.
    pub(crate) profile: Arc<Profile>,
    /// The cluster sizes: the user's, or else the profile's own, or else the defaults.
    pub(crate) nodes: Vec<usize>,
}

/// A value of `--consistency`: a mode, and in eventual mode what the clients additionally wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ConsistencyChoice {
    pub(crate) mode: Consistency,
    pub(crate) guarantee: Option<Guarantee>,
}

/// A value of `--strategies`: how writes spread in eventual mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GossipMethod {
    /// The kind of anti-entropy rounds, and whether writes are also pushed eagerly.
    pub(crate) spreading: Spreading,
    /// The K of `rumor:K`. A rumor is passed to random peers, and stops with probability 1/K at each peer that already
    /// has the write.
    pub(crate) rumor_k: Option<u8>,
    /// Whether rounds are those of textbooks: all nodes start them at the same instants, with random partners.
    pub(crate) is_classic: bool,
}

/// A value of `--down`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Down {
    /// This many random nodes are down from the start of the load.
    Random(usize),
    /// One given node, or the primary, fails at a given time.
    Chosen(Fault),
}

/// An error in parsing a strategy or a consistency mode.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ConfigError {
    /// No strategy has this name.
    #[error(
        "{0:?} is not a strategy: expected push, pull or push-pull, each with or without \
         eager push in front, as in eager+push-pull"
    )]
    Spreading(String),
    /// No mode has this name.
    #[error("{0:?} is not a consistency: expected eventual or strong")]
    Consistency(String),
}

impl CompareConfig {
    /// Returns the command that repeats the comparison, with only the flags whose names `includes_flag` accepts.
    pub(crate) fn command_line(&self, includes_flag: impl Fn(&str) -> bool) -> String {
        let profiles = self.links.iter().map(|links| quoted(&printable(links.profile.name())));
        let first_sizes = self.links.first().map_or(&[][..], |links| &links.nodes);
        // If the sizes differ, the user cannot have given `--nodes`. Each profile then has its own size or the default
        // sizes, and will have them again without the flag. Only `--quick` must be repeated, because it changes the
        // defaults.
        let has_same_sizes = self.links.iter().all(|links| links.nodes == first_sizes);
        let has_quick_sizes = |links: &Links| {
            links.nodes == NODES_QUICK
                && links.profile.nodes().is_none_or(|own| links.nodes != [own])
        };
        let clocks = if self.clocks == [Clock::default()] { &[][..] } else { &self.clocks };
        // Each gives the text that follows a flag's name, or `None` to leave the flag out.
        let value = |value: &dyn fmt::Display| Some(format!(" {value}"));
        let list = |list: String| value(&list).filter(|_| !list.is_empty());
        let switch = |is_on: bool| is_on.then(String::new);
        let flags = [
            ("consistency", list(comma_separated(&self.consistencies))),
            ("strategies", list(comma_separated(&self.methods))),
            ("profiles", list(comma_separated(profiles))),
            (
                "nodes",
                list(comma_separated(first_sizes))
                    .filter(|_| has_same_sizes && !self.all_nodes_vote),
            ),
            ("quick", switch(!has_same_sizes && self.links.iter().any(has_quick_sizes))),
            // `--missed` sets the number of writes.
            ("writes", value(&self.writes).filter(|_| self.missed_write_counts.is_empty())),
            ("rate", list(comma_separated(&self.rates))),
            ("keys", value(&self.keys)),
            ("values", value(&self.value_bytes)),
            (
                "interval",
                list(comma_separated(self.intervals.iter().copied().map(duration_argument))),
            ),
            ("runs", value(&self.runs)),
            ("seed", value(&self.seed)),
            ("deadline", value(&duration_argument(self.deadline))),
            ("fanout", list(comma_separated(&self.fanouts))),
            ("even", switch(self.arrivals == Arrivals::Even)),
            ("simulate", switch(self.simulate)),
            ("loss", list(comma_separated(self.losses.iter().map(|it| format!("{it}%"))))),
            ("voters", list(comma_separated(&self.voter_counts))),
            ("down", list(comma_separated(&self.failures))),
            ("topology", list(comma_separated(&self.topologies))),
            ("missed", list(comma_separated(&self.missed_write_counts))),
            ("clock", list(comma_separated(clocks))),
            ("workload", list(comma_separated(&self.workloads))),
            ("read-at", list(comma_separated(&self.read_at))),
        ];
        let mut command = "quorumor compare".to_owned();
        let flags = flags.into_iter().filter(|(name, _)| includes_flag(name));
        command.extend(flags.filter_map(|(name, text)| Some(format!(" --{name}{}", text?))));
        command.extend(
            self.programs.iter().map(|it| format!(" --program {}", quoted(&printable(it)))),
        );
        command.extend(self.layout.map(|layout| format!(" {layout}")));
        command
    }
}

/// The time between rounds, unless a comparison sets it.
pub(crate) const INTERVAL_DEFAULT: Duration = Duration::from_millis(100);

/// The default cluster sizes, if neither the user nor the profile gives any.
pub(crate) const NODES_ASSUMED: &[usize] = &[3, 5];

/// The default cluster sizes with `--quick`.
pub(crate) const NODES_QUICK: &[usize] = &[5];

/// Gives an axis its `defaults`, unless it has values.
pub(crate) fn fill_if_empty<T>(axis: &mut Vec<T>, defaults: impl IntoIterator<Item = T>) {
    if axis.is_empty() {
        axis.extend(defaults);
    }
}

/// Formats a duration without spaces, as a command-line value.
pub(crate) fn duration_argument(duration: Duration) -> String {
    format_duration(duration).replace(' ', "")
}

pub(crate) fn comma_separated(items: impl IntoIterator<Item = impl fmt::Display>) -> String {
    Vec::from_iter(items.into_iter().map(|it| it.to_string())).join(",")
}

impl FromStr for Spreading {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let name = text.trim().to_ascii_lowercase();
        let (eager, rounds) = match name.strip_prefix("eager+") {
            Some(rounds) => (true, rounds),
            None => (false, text),
        };
        let strategy = rounds.parse().map_err(|_| ConfigError::Spreading(text.to_owned()))?;
        Ok(Self { eager, strategy })
    }
}

impl fmt::Display for Spreading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.eager { "eager+" } else { "" }, self.strategy)
    }
}

impl FromStr for Consistency {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().to_ascii_lowercase().as_str() {
            "eventual" => Ok(Consistency::Eventual),
            "strong" => Ok(Consistency::Strong),
            _ => Err(ConfigError::Consistency(text.to_owned())),
        }
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Consistency::Eventual => "eventual",
            Consistency::Strong => "strong",
        })
    }
}

impl From<Consistency> for ConsistencyChoice {
    fn from(mode: Consistency) -> Self {
        Self { mode, guarantee: None }
    }
}

impl From<Spreading> for GossipMethod {
    fn from(spreading: Spreading) -> Self {
        Self { spreading, rumor_k: None, is_classic: false }
    }
}

impl FromStr for ConsistencyChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut guarantees = [Guarantee::Session, Guarantee::Majority].into_iter();
        match guarantees.find(|it| it.to_string().eq_ignore_ascii_case(text.trim())) {
            None => text.parse::<Consistency>().map(Self::from).map_err(|error| {
                format!("{error}, or a way to use eventual mode: session or majority")
            }),
            guarantee => Ok(Self { mode: Consistency::Eventual, guarantee }),
        }
    }
}

impl FromStr for GossipMethod {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.trim().to_ascii_lowercase();
        if let Some(strategy) = name.strip_prefix("classic-").and_then(|it| it.parse().ok()) {
            return Ok(Self { is_classic: true, ..Spreading { eager: false, strategy }.into() });
        }
        let Some(k) = name.strip_prefix("rumor:").or(name.strip_prefix("rumour:")) else {
            return text
                .parse::<Spreading>()
                .map(Self::from)
                .map_err(|error| format!("{error}, or with classic- in front, or rumor:K"));
        };
        let rumor_k = k.parse().ok().filter(|k| (1..=RUMOR_MAX).contains(k));
        let spreading = Spreading { eager: true, strategy: Strategy::PushPull };
        rumor_k
            .map(|_| Self { rumor_k, ..spreading.into() })
            .ok_or(format!("the K of rumor:K is from 1 to {RUMOR_MAX}"))
    }
}

impl fmt::Display for ConsistencyChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.guarantee {
            Some(guarantee) => guarantee.fmt(f),
            None => self.mode.fmt(f),
        }
    }
}

impl fmt::Display for GossipMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.rumor_k {
            Some(k) => write!(f, "rumor:{k}"),
            None if self.is_classic => write!(f, "classic-{}", self.spreading),
            None => self.spreading.fmt(f),
        }
    }
}

impl fmt::Display for Down {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Random(count) => count.fmt(f),
            Self::Chosen(fault) => write!(f, "{fault:#}"),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn links(name: &str, nodes: &[usize]) -> Links {
        Links { profile: Arc::new(Profile::builtin(name).unwrap()), nodes: nodes.to_vec() }
    }

    /// A configuration with two strategies, one profile and two sizes, shared by the lab's tests.
    pub(crate) fn small_config() -> CompareConfig {
        CompareConfig {
            consistencies: vec![Consistency::Eventual.into()],
            methods: vec!["eager+push-pull".parse().unwrap(), "pull".parse().unwrap()],
            links: vec![links("lan", &[3, 5])],
            writes: 200,
            rates: vec![100.0],
            keys: 50,
            value_bytes: 100,
            intervals: vec![Duration::from_millis(100)],
            runs: 2,
            seed: 42,
            deadline: Duration::from_secs(10),
            ..CompareConfig::default()
        }
    }

    /// All six strategy names round-trip through parsing and formatting, and other names are refused.
    #[test]
    fn strategy_names_round_trip() {
        for name in ["push", "pull", "push-pull", "eager+push", "eager+pull", "eager+push-pull"] {
            assert_eq!(name.parse::<Spreading>().unwrap().to_string(), name);
        }
        for name in ["", "eager", "eager+", "pushpull", "eager+eager+push", "SHOVE"] {
            assert_eq!(name.parse::<Spreading>(), Err(ConfigError::Spreading(name.to_owned())));
        }
    }

    /// Two strategies and two sizes give four configurations, in which the strategy varies fastest.
    #[test]
    fn strategies_vary_faster_than_cluster_sizes() {
        let found: Vec<String> = small_config()
            .points()
            .iter()
            .map(|point| format!("{} {} {}", point.profile.name(), point.nodes, point.spreading))
            .collect();
        assert_eq!(
            found,
            ["lan 3 eager+push-pull", "lan 3 pull", "lan 5 eager+push-pull", "lan 5 pull"]
        );
    }

    /// The command has every parameter, and quotes values that a shell would split.
    #[test]
    fn the_command_line_has_every_parameter() {
        assert_eq!(
            small_config().command_line(|_| true),
            "quorumor compare --consistency eventual --strategies eager+push-pull,pull \
             --profiles lan --nodes 3,5 --writes 200 --rate 100 --keys 50 --values 100 \
             --interval 100ms --runs 2 --seed 42 --deadline 10s"
        );
        let text = "description = 'two nodes'";
        let profile = Arc::new(Profile::parse("my links.toml", text).unwrap());
        let config = CompareConfig {
            links: vec![Links { profile, nodes: vec![2] }],
            fanouts: vec![4],
            arrivals: Arrivals::Even,
            simulate: true,
            intervals: vec![Duration::from_millis(1_500)],
            ..small_config()
        };
        let command = config.command_line(|_| true);
        let quote = if cfg!(windows) { '"' } else { '\'' };
        assert!(command.contains(&format!("--profiles {quote}my links.toml{quote}")), "{command}");
        assert!(command.contains("--interval 1s500ms"), "{command}");
        assert!(command.ends_with("--fanout 4 --even --simulate"), "{command}");
    }
}
