//! All flags of `quorumor compare`.
//!
//! An *axis* is a flag with a list of values to compare, and a *question* is a named, predefined comparison.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};

use super::given::GivenFlags;
use crate::cli::client::{Credentials, Endpoint, HttpAddress};
use crate::cli::instance::InstanceFlag;
use crate::cli::settings::parse;
use crate::lab::plan::challenge::Challenge;
use crate::lab::plan::config::{ConsistencyChoice, Down, GossipMethod};
use crate::lab::plan::mix::Mix;
use crate::lab::plan::read_at::ReadAt;
use crate::lab::summary::threshold::Threshold;
use crate::protocol::profile::topology::Topology;
use crate::protocol::state::clock::Clock;
use crate::protocol::strong::VOTERS_MAX;

/// Measures how long writes take to reach all peers, and what that costs.
///
/// Runs whole clusters in this process, over real QUIC links shaped by a profile (or in virtual
/// time with --simulate), for every combination of --consistency, --strategies, --profiles and
/// --nodes, issues writes at a fixed rate and reports when the last node had each of them.
#[derive(Debug, Clone, Args)]
#[command(mut_arg("instance", |arg| arg.env(None).requires("attach")))]
#[command(group(ArgGroup::new("scaling").args(["peak", "question"]).multiple(true)))]
pub(crate) struct Options {
    // This must come first, because the other fields remove their values from the matches.
    #[command(flatten)]
    pub(super) given: GivenFlags,

    /// Whether the question has added strategies without eager push only as a contrast, and the user has not chosen
    /// them. The report rows of those strategies are exempt from the fixed thresholds of `--fail-if`.
    #[arg(skip)]
    pub(super) has_contrast: bool,

    /// Runs a short comparison: 5 nodes, 2 profiles, 2 strategies, few writes.
    ///
    /// Changes only defaults; other flags override it.
    #[arg(long)]
    pub(super) quick: bool,

    /// Gossip strategies: push, pull or push-pull, with eager+ in front to also push each write at once, or classic- for
    /// rounds in step with --fanout random partners (1 by default); or rumor:K, which loses interest with probability
    /// 1/K [default: eager+push-pull,push-pull].
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub(super) strategies: Vec<GossipMethod>,

    /// Network profiles: built-in names or .toml files [default: loopback,lan; with --simulate: lan].
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub(super) profiles: Option<Vec<String>>,

    /// The cluster sizes [default: the profile's own if it names one, else 3,5; with --quick: 5].
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    #[arg(value_parser = parse::count)]
    pub(super) nodes: Option<Vec<usize>>,

    /// Consistency: eventual, strong, or eventual mode in which a reader waits for its own write (session) or a writer
    /// for a majority (majority). Strong mode runs with the first strategy only [default: eventual,strong].
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub(super) consistency: Vec<ConsistencyChoice>,

    /// Writes in each run, over all nodes [default: 500; with --quick: 300; or enough to last through the faults].
    #[arg(long, value_name = "N")]
    pub(super) writes: Option<usize>,

    /// Writes per second across all nodes, issued without waiting for replies [default: 200; with
    /// --quick: 300].
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub(super) rate: Vec<f64>,

    /// Issue writes evenly spaced rather than as a Poisson process.
    #[arg(long)]
    pub(super) even: bool,

    /// Number of distinct keys. Conflicts count the writes discarded for a concurrent one, so in a partition only
    /// each side's last write to a key counts.
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    pub(super) keys: usize,

    /// Size of each value, such as 100, 1kb (1000 bytes) or 1KiB (1024 bytes).
    #[arg(long, value_name = "SIZE", default_value_t = 100, value_parser = parse::bytes)]
    pub(super) values: usize,

    /// Time between anti-entropy rounds [default: 100ms].
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = parse::duration)]
    pub(super) interval: Vec<Duration>,

    /// Number of peers that receive each eager push [default: the node's default].
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub(super) fanout: Vec<usize>,

    /// Number of runs per configuration.
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub(super) runs: usize,

    /// Random seed of the workload; each run derives its own from it.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(super) seed: u64,

    /// Time to wait for convergence after the last write, or the last return of a failed node.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse::duration)]
    pub(super) deadline: Duration,

    /// Run in deterministic virtual time, which supports thousands of nodes.
    #[arg(long)]
    pub(super) simulate: bool,

    /// Write every run and the summaries as JSON to FILE, or to standard output if it is -.
    #[arg(long, value_name = "FILE")]
    #[arg(value_parser = parse::path())]
    pub(super) json: Option<PathBuf>,

    /// Write one line per run as CSV to FILE, or to standard output if it is -.
    #[arg(long, value_name = "FILE")]
    #[arg(value_parser = parse::path())]
    pub(super) csv: Option<PathBuf>,

    /// Fail (exit code 5) if a condition holds: p99>500ms, lost>0, ack.p50>=2ms, p99>1.2x (times
    /// the baseline); may be repeated, or list several.
    ///
    /// Metrics: p50, p90, p99, max (from acknowledgement to all), ack.p50 ... (to acknowledgement),
    /// issue.p50 ... (from issue to all), lost, diverged, unfinished, conflicts,
    /// messages_per_write, bytes_per_write, acked_per_second. Operators: > >= < <= ==. Units: us,
    /// ms (assumed), s for times, x for multiples of the baseline.
    #[arg(long, value_name = "CONDITION", value_delimiter = ',')]
    pub(super) fail_if: Vec<Threshold>,

    /// Show ratios to an earlier comparison's --json (exit code 8 if it has too few samples).
    #[arg(long, value_name = "FILE")]
    #[arg(value_parser = parse::path())]
    pub(super) baseline: Option<PathBuf>,

    /// A question to answer. Flags override its defaults.
    #[arg(value_name = "NAME", value_parser = super::named::name_parser())]
    #[arg(conflicts_with_all = ["program", "against"])]
    pub(super) question: Option<String>,

    /// Write a self-contained report with charts to FILE, or to standard output if it is -.
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    pub(super) html: Option<PathBuf>,

    /// Write a CSV line for each write, and each chart as SVG, into a new directory.
    #[arg(long, value_name = "DIR", value_parser = parse::path())]
    pub(super) export: Option<PathBuf>,

    /// Show every column, as when the output is not a terminal, and the definitions.
    #[arg(long)]
    pub(super) wide: bool,

    /// Show the short table of a terminal, also in a pipe or file.
    #[arg(long, conflicts_with = "wide")]
    pub(super) short: bool,

    /// What clients do in place of SETs of random keys. --writes and --rate then count reads too.
    #[arg(long, value_name = "LIST", value_delimiter = ',', ignore_case = true)]
    #[arg(conflicts_with_all = ["against", "program", "missed"])]
    pub(super) workload: Vec<Mix>,

    /// Where clients read in strong mode. Without --workload, each reads its key right after its write.
    #[arg(long, value_name = "LIST", value_delimiter = ',', ignore_case = true)]
    #[arg(conflicts_with_all = ["against", "program", "missed"])]
    pub(super) read_at: Vec<ReadAt>,

    /// Measure the highest throughput, with nodes as processes and closed-loop clients. It takes --nodes, --threads,
    /// --shards, --replicas, --workload and --consistency.
    #[arg(long)]
    pub(super) peak: bool,

    /// With --peak: the threads that serve each node's clients, such as 1,2.
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = parse::threads)]
    #[arg(requires = "scaling")]
    pub(super) threads: Vec<usize>,

    /// Clocks that stamp writes: lamport, hybrid. Strong mode runs with the first only.
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "lamport")]
    pub(super) clock: Vec<Clock>,

    /// Packet loss on every link, in place of the profile's, such as 0%,5%,20%.
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = parse_loss)]
    pub(super) loss: Vec<f64>,

    /// Who fails: a number of random nodes as the load begins, or NODE@START[+LENGTH]. Each value is a row, as in
    /// 0,2,primary@1s,n3@500ms+2s.
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = parse_down)]
    pub(super) down: Vec<Down>,

    /// Numbers of voters in strong mode, such as 3,5,7. Without --nodes every node votes, and without --down more and
    /// more nodes fail [default: 5, or all nodes if there are fewer].
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = parse_voters)]
    #[arg(conflicts_with_all = ["against", "missed"])]
    pub(super) voters: Vec<usize>,

    /// Also measure your own node: a file or shell command that speaks Maelstrom's broadcast protocol. Repeat the
    /// flag to compare programs. The defaults become --profiles glomers, --topology grid, --rate 50 and --writes 250.
    #[arg(long, value_name = "COMMAND", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(super) program: Vec<String>,

    /// Grade each --program on an exercise of Gossip Glomers, 3a to 3e, with its nodes, links, load and limits, and
    /// by Maelstrom's definitions. It also takes --topology, --seed, --csv and --json.
    #[arg(long, value_name = "NAME", requires = "program")]
    #[arg(conflicts_with_all = [
        "quick", "strategies", "profiles", "nodes", "consistency", "writes", "rate", "even", "keys", "values",
        "interval", "fanout", "runs", "deadline", "simulate", "fail_if", "baseline", "html", "export", "clock", "loss",
        "down", "voters", "missed", "shards", "replicas", "against",
    ])]
    pub(super) challenge: Option<Challenge>,

    /// Who gossips with whom: mesh (or total), line, ring, star, grid, tree, tree3, tree4, or profile for the profile's
    /// edges.
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub(super) topology: Vec<Topology>,

    /// Measure how a returning and a new node catch up after missing so many writes, such as 100,10000.
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = parse::count)]
    #[arg(conflicts_with_all = ["writes", "down"])]
    pub(super) missed: Vec<usize>,

    /// Compare three layouts: replicated (every node holds everything), partitioned (N shards, one
    /// copy of each) and both (N shards, R copies).
    #[arg(long, value_name = "N")]
    pub(super) shards: Option<usize>,

    /// With --shards: the copies of each shard in the third layout [default: 3].
    #[arg(long, value_name = "R")]
    pub(super) replicas: Option<usize>,

    /// Measure the running cluster of the node with this HTTP address.
    ///
    /// Measures the cluster as it is. --consistency, --strategies, --interval, --fanout and --topology change
    /// the whole cluster, for its clients too, and restore it afterwards. Without HTTP_ADDR: the node on this machine.
    #[arg(long, value_name = "HTTP_ADDR", num_args = 0..=1, default_missing_value = "127.0.0.1")]
    attach: Option<HttpAddress>,

    /// Measure any Redis-protocol servers from outside: write at the first URL and poll the others. Repeat the flag
    /// to compare stores.
    #[arg(long, value_name = "NAME=URL,URL,…")]
    #[arg(conflicts_with_all = [
        "simulate", "profiles", "nodes", "clock", "loss", "down", "missed", "topology", "shards",
        "replicas", "consistency", "strategies", "interval", "fanout", "keys",
    ])]
    pub(super) against: Vec<String>,

    #[command(flatten)]
    instance: InstanceFlag,

    #[command(flatten)]
    credentials: Credentials,
}

fn parse_down(text: &str) -> Result<Down, String> {
    parse::count(text)
        .map(Down::Random)
        .or_else(|_| text.parse().map(Down::Chosen).map_err(|why| why + ", or a number of nodes"))
}

fn parse_voters(text: &str) -> Result<usize, String> {
    let count = parse::count(text).ok().filter(|it| it % 2 == 1 && *it <= VOTERS_MAX);
    count.ok_or(format!(
        "expected an odd number up to {VOTERS_MAX}, since one more voter survives no more failures"
    ))
}

/// Parses a percentage. Only 0 may lack the `%` sign, because a bare 0.5 could also mean a fraction.
fn parse_loss(text: &str) -> Result<f64, String> {
    let number = text.trim().strip_suffix('%').or(Some(text.trim()).filter(|it| *it == "0"));
    let percent =
        number.and_then(|it| it.trim().parse::<f64>().ok()).filter(|it| (0.0..=50.0).contains(it));
    // `abs` turns -0 into 0.
    percent.map(f64::abs).ok_or("expected a percentage from 0% to 50%, such as 5%".to_owned())
}

impl Options {
    pub(super) fn is_given(&self, id: &str) -> bool {
        self.given.ids.iter().any(|it| it == id)
    }

    /// The names of the flags on the command line.
    pub(super) fn flags(&self) -> impl Iterator<Item = &str> {
        self.given.arguments.iter().map(|(name, _)| name.as_str())
    }

    /// The node to attach to, if any.
    pub(super) fn endpoint(&self) -> Option<Endpoint> {
        Some(Endpoint {
            address: self.attach.clone()?,
            instance: self.instance,
            credentials: self.credentials.clone(),
        })
    }

    /// The files to write; `-` is standard output.
    pub(super) fn outputs(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.json, &self.csv, &self.html].into_iter().flatten()
    }
}
