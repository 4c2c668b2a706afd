//! Turns the flags of `quorumor compare` into a plan: applies the defaults, and checks bounds and contradictions.
//!
//! An *axis* is a parameter with a list of values, and a *point* is one combination of values to measure. A *question*
//! is a named, predefined comparison. In place of Quorumor, a comparison can measure a `Store`, which is another system
//! that speaks the Redis protocol (`--against`), or a user's own node program for Maelstrom's broadcast protocol
//! (`--program`).

use std::collections::BTreeSet;
use std::time::Duration;

use bytesize::ByteSize;

use super::{
    NODES_SIMULATED_MAX, Options, OptionsError, WRITES_MAX, check_bounds, check_distinct,
    check_numbers, out_of_bounds,
};
use crate::lab::plan::config::{CompareConfig, Consistency, Down, INTERVAL_DEFAULT, fill_if_empty};
use crate::lab::plan::defaults::writes_through_faults;
use crate::lab::plan::mix::Mix;
use crate::lab::plan::point::{Guarantee, Point};
use crate::lab::plan::read_at::ReadAt;
use crate::lab::run::outages::victims;
use crate::lab::run::outside::Store;
use crate::lab::summary::baseline::{Baseline, adopt_load};
use crate::protocol::profile::topology::Topology;
use crate::system;
use crate::text::time::format_duration;

const STRATEGIES_DEFAULT: [&str; 2] = ["eager+push-pull", "push-pull"];

/// The most points in a plan. This many take hours to run, and produce a report of tens of megabytes.
const POINTS_MAX: usize = 2_000;

/// The default rate with `--missed`. That flag measures how fast an absent node catches up, so the load only creates
/// the writes that the node misses.
const CATCH_UP_RATE: f64 = 5_000.0;

/// The defaults with `--program`. The rate is that of the exercise Gossip Glomers 3d: 100 operations per second, half
/// of which are reads.
const PROGRAM_RATE: f64 = 50.0;
const PROGRAM_WRITES: usize = 250;

/// The defaults with `--workload append`. One process can send a value of 1 MB to 2 peers at this rate.
const APPEND_RATE: f64 = 10.0;
const APPEND_WRITES: usize = 100;

/// The defaults with `--read-at`. At higher rates reads wait for each other and share messages, which hides their cost.
const READ_AT_RATE: f64 = 25.0;
const READ_AT_WRITES: usize = 100;

/// Above this cluster size, a comparison by default leaves out strong mode, and uses one profile and fewer writes. The
/// cost of strong mode's handshakes grows with the cube of the size.
const FULL_DEFAULTS_NODES_MAX: usize = 256;
const LARGE_CLUSTER_WRITES: usize = 100;

/// The machine's memory to assume if the system does not report it.
const MEMORY_ASSUMED: u64 = 16 << 30;

/// A validated comparison: everything that is needed to execute its runs.
pub(super) struct Plan {
    pub(super) config: CompareConfig,
    /// Empty with `--attach`, where the running cluster determines the points.
    pub(super) points: Vec<Point>,
    pub(super) stores: Vec<Store>,
    /// Notes for the report, on what the defaults have left out and on what was taken from the baseline.
    pub(super) notes: Vec<String>,
}

impl Plan {
    /// Builds the plan for these flags. `baseline` is an earlier report to compare with. Load parameters that the user
    /// did not give may come from it.
    pub(super) fn of(options: &Options, baseline: Option<&Baseline>) -> Result<Self, String> {
        let is_attached = options.endpoint().is_some();
        let stores =
            options.against.iter().map(|it| it.parse()).collect::<Result<Vec<Store>, _>>()?;
        let mut config = options.config().map_err(|error| error.to_string())?;
        check_axes(&config, &stores, is_attached).map_err(|error| error.to_string())?;
        adapt_defaults(options, &mut config).map_err(|error| error.to_string())?;
        if let Some(question) = options.question().filter(|_| !is_attached) {
            (question.adjust)(&mut config, options.is_given("deadline"));
            config.deadline = config.deadline.min(super::DURATION_MAX);
        }
        let mut notes = Vec::from_iter(fill_in_load(options, baseline, &mut config)?);
        check_programs(options, &config)?;
        add_default_axes(&mut config);
        if config.points_upper_bound() > POINTS_MAX {
            return Err(format!("the lists make over {POINTS_MAX} combinations: shorten some"));
        }
        let mut points = config.points();
        drop_points_without_backup(&mut points)?;
        notes.extend(drop_points_without_non_voter(&mut points, is_attached)?);
        drop_points_without_survivors(&mut points);
        notes.extend(limit_strong_mode(options, &config, &mut points));
        for point in &points {
            check_point(point).map_err(|error| error.to_string())?;
            check_faults(point)?;
            if stores.is_empty() && !is_attached {
                check_memory(point)?;
            }
            point.conditions.topology.check(point.nodes, &point.profile)?;
        }
        // Several values of `--fanout` compare nothing if no strategy uses a fan-out, so reject that. Only a point
        // whose strategy uses a fan-out takes its value from the list. So if every point still has the first, no
        // strategy uses one.
        if config.fanouts.len() > 1
            && !is_attached
            && points.iter().all(|it| it.fanout == config.fanouts.first().copied())
        {
            return Err(
                "only classic- strategies, and eager+ in the mesh, depend on --fanout: add one, or give one value"
                    .to_owned(),
            );
        }
        if !stores.is_empty() {
            let with_each_rate = |store: &Store| {
                Vec::from_iter(config.rates.iter().map(|rate| store.point(&config, *rate)))
            };
            points = stores.iter().flat_map(with_each_rate).collect();
        }
        if is_attached {
            // The cluster's own settings take the place of the defaults.
            config.consistencies.clone_from(&options.consistency);
            config.methods.clone_from(&options.strategies);
            config.intervals.clone_from(&options.interval);
            points.clear();
        }
        Ok(Self { config, points, stores, notes })
    }

    /// Estimates how long all runs take together.
    pub(super) fn expected_duration(&self) -> Duration {
        let one_run_each = self
            .points
            .iter()
            .map(Point::expected_duration)
            .fold(Duration::ZERO, Duration::saturating_add);
        one_run_each.saturating_mul(self.config.runs as u32)
    }

    /// The command that repeats the comparison.
    pub(super) fn command_line(&self) -> String {
        let is_load_flag = |flag: &str| {
            ["writes", "rate", "values", "runs", "seed", "deadline", "even"].contains(&flag)
        };
        // With `--against`, print only the flags that describe the load.
        let mut command =
            self.config.command_line(|flag| self.stores.is_empty() || is_load_flag(flag));
        for store in &self.stores {
            let value = crate::text::printable(&format!(
                "{}={}",
                store.name,
                store.redacted_urls.join(",")
            ));
            command += &format!(" --against {}", crate::system::advice::quoted(&value));
        }
        command
    }
}

/// Sets the load parameters that the user did not give. Returns a note if some come from the baseline.
fn fill_in_load(
    options: &Options,
    baseline: Option<&Baseline>,
    config: &mut CompareConfig,
) -> Result<Option<String>, String> {
    if !options.is_given("writes") && config.missed_write_counts.is_empty() {
        // Issue enough writes for the load to outlast the scheduled node failures and partitions.
        config.writes = writes_through_faults(config).clamp(config.writes, WRITES_MAX);
    }
    let baseline_runs = baseline.map_or(&[][..], |it| &it.runs);
    let adopted_flags = adopt_load(config, baseline_runs, |flag| options.is_given(flag)).join(" ");
    check_numbers(config).map_err(|error| format!("the baseline's {error}"))?;
    Ok((!adopted_flags.is_empty()).then(|| format!("The load is the baseline's: {adopted_flags}.")))
}

/// Drops the points that have no backup voter to read at. Fails if no point with `--read-at backup` remains.
fn drop_points_without_backup(points: &mut Vec<Point>) -> Result<(), String> {
    let count_before = points.len();
    points.retain(|it| !it.lacks_backup());
    if points.len() < count_before
        && points.iter().all(|it| it.conditions.read_at != Some(ReadAt::Backup))
    {
        return Err("--read-at backup needs 3 voters: raise --nodes or --voters".to_owned());
    }
    Ok(())
}

/// Drops the points that have no member without a vote to read at, and returns a note on them. Fails if no other point
/// remains.
fn drop_points_without_non_voter(
    points: &mut Vec<Point>,
    is_attached: bool,
) -> Result<Option<String>, String> {
    let count_before = points.len();
    points.retain(|it| is_attached || !it.lacks_non_voter());
    if points.is_empty() {
        return Err("all members of this profile vote: raise --nodes, or lower --voters".to_owned());
    }
    Ok((points.len() < count_before).then(|| ReadAt::NonVoter.absence_note()))
}

/// Drops the points in which `--down N` would stop every node, such as the one with 3 nodes in `--nodes 3,5 --down 3`.
/// If N would stop even the largest cluster, its points stay, so that `check_point` reports the mistake.
fn drop_points_without_survivors(points: &mut Vec<Point>) {
    let largest = points.iter().map(|it| it.nodes).max().unwrap_or(0);
    points.retain(|point| !(point.nodes..largest).contains(&point.conditions.down));
}

/// Keeps strong mode out of clusters that are too large for it, unless the user has chosen the modes. Returns a note
/// for the report if strong mode is left out at any size.
///
/// For a large cluster, `adapt_defaults` has normally removed strong mode already, and only the note remains to be
/// written. With `--fail-if`, `adapt_defaults` keeps strong mode, and this function drops the strong points that do not
/// fit into memory.
fn limit_strong_mode(
    args: &Options,
    config: &CompareConfig,
    points: &mut Vec<Point>,
) -> Option<String> {
    // `--voters` selects strong mode, and axes that vary gossip select eventual mode. That counts as the user's choice.
    let may_leave_out = uses_large_cluster_defaults(args)
        && config.voter_counts.is_empty()
        && !config.varies_gossip();
    let count_before = points.len();
    points.retain(|it| !may_leave_out || !it.is_strong() || check_memory(it).is_ok());
    let has_strong = points.iter().any(Point::is_strong);
    let is_left_out = may_leave_out && (points.len() < count_before || !has_strong);
    is_left_out.then(|| {
        format!(
            "Strong mode is left out{}: above {FULL_DEFAULTS_NODES_MAX} nodes its cost grows too fast. To run it, pass \
             --consistency eventual,strong.",
            if has_strong { " of the largest sizes" } else { "" }
        )
    })
}

/// Whether the defaults for large clusters apply: a size exceeds [`FULL_DEFAULTS_NODES_MAX`], and `--consistency` is
/// not given.
fn uses_large_cluster_defaults(args: &Options) -> bool {
    args.nodes.iter().flatten().any(|nodes| *nodes > FULL_DEFAULTS_NODES_MAX)
        && args.consistency.is_empty()
}

/// Applies the defaults that suit the axes, for the flags that the user did not give.
///
/// Large clusters get fewer modes, profiles and writes. A comparison that varies more than modes and strategies gets
/// only one profile, strategy and size by default, to limit the combinations.
fn adapt_defaults(options: &Options, config: &mut CompareConfig) -> Result<(), OptionsError> {
    let (is_large, is_narrow) =
        (uses_large_cluster_defaults(options), config.varies_beyond_strategies());
    let (has_programs, appends) =
        (!config.programs.is_empty(), config.workloads.contains(&Mix::Append));
    // Gossip's parameters and programs do not apply to strong mode. A large cluster keeps it only if `--fail-if` has
    // conditions to check it against.
    let skips_strong =
        config.varies_gossip() || has_programs || is_large && options.fail_if.is_empty();
    let modes: &[_] = match () {
        () if !config.voter_counts.is_empty() => &[Consistency::Strong],
        () if skips_strong => &[Consistency::Eventual],
        () => &[Consistency::Eventual, Consistency::Strong],
    };
    fill_if_empty(&mut config.consistencies, modes.iter().map(|mode| (*mode).into()));
    let strategies = &STRATEGIES_DEFAULT[..if is_narrow { 1 } else { 2 }];
    fill_if_empty(&mut config.methods, strategies.iter().map(|it| it.parse().expect("a strategy")));
    fill_if_empty(&mut config.intervals, [INTERVAL_DEFAULT]);
    if options.profiles.is_none() && (is_large || is_narrow) {
        // Programs are measured by polling, which is too coarse for the latencies of a LAN. They get the slower links
        // of the Gossip Glomers exercises.
        config.links = options.profiles_with_sizes(&[if has_programs && !is_large {
            "glomers"
        } else {
            "lan"
        }])?;
    }
    // Some flags bring their own default rate and number of writes. The first default that applies wins.
    let loads = [
        (is_large, None, Some(LARGE_CLUSTER_WRITES)),
        (!config.missed_write_counts.is_empty(), Some(CATCH_UP_RATE), None),
        (has_programs, Some(PROGRAM_RATE), Some(PROGRAM_WRITES)),
        (appends, Some(APPEND_RATE), Some(APPEND_WRITES)),
        (!config.read_at.is_empty(), Some(READ_AT_RATE), Some(READ_AT_WRITES)),
    ];
    let loads = || loads.iter().filter(|(applies, ..)| *applies);
    if let Some(rate) = loads().find_map(|(_, rate, _)| *rate).filter(|_| options.rate.is_empty()) {
        config.rates = vec![rate];
    }
    config.writes =
        options.writes.or(loads().find_map(|(.., writes)| *writes)).unwrap_or(config.writes);
    if is_narrow { adapt_sizes(options, config) } else { Ok(()) }
}

/// Gives each profile one cluster size, unless `--nodes` is given, and checks that the layout fits the sizes.
fn adapt_sizes(options: &Options, config: &mut CompareConfig) -> Result<(), OptionsError> {
    let default_nodes = match config.layout {
        // With twice as many nodes as replicas, each node stores half of the keys.
        Some(layout) => 6.max(2 * layout.replicas()),
        // Nine nodes make a square grid.
        None if !config.topologies.is_empty() => 9,
        None if config.workloads.contains(&Mix::Append) => 3,
        None => 5,
    };
    let voters_max = config.voter_counts.iter().copied().max();
    for links in config.links.iter_mut().filter(|_| options.nodes.is_none()) {
        links.nodes = vec![voters_max.or(links.profile.nodes()).unwrap_or(default_nodes)];
    }
    // Each replica needs its own node. With `--missed`, one more node is absent during the load.
    let nodes_min = config.layout.map_or(0, |layout| {
        layout.replicas() + usize::from(!config.missed_write_counts.is_empty())
    });
    if let Some(nodes) =
        config.links.iter().flat_map(|links| &links.nodes).find(|nodes| **nodes < nodes_min)
    {
        let expected =
            format!("at least {nodes_min} for these replicas; raise --nodes or lower --replicas");
        return Err(out_of_bounds("--nodes", nodes, &expected));
    }
    Ok(())
}

/// Fills in the failures and the topology, if the user has left those axes empty:
///
/// - With `--voters`, the points stop 0, 1, 2, … nodes, until the majority is gone. This does not apply with `--down`,
///   `--read-at`, `--workload` or a profile that has faults.
/// - Programs are linked in a grid, as in Maelstrom, because flooding a mesh takes n² messages.
fn add_default_axes(config: &mut CompareConfig) {
    let profiles = || config.links.iter().map(|links| &links.profile);
    if let Some(voters_max) = config.voter_counts.iter().max()
        && config.failures.len() + config.read_at.len() + config.workloads.len() == 0
        && profiles().all(|it| it.faults.is_empty())
    {
        // At least one node stays up.
        let down_max = voters_max.div_ceil(2).min(voters_max - 1);
        config.failures = (0..=down_max).map(Down::Random).collect();
    }
    if !config.programs.is_empty()
        && config.topologies.is_empty()
        && profiles().all(|it| Topology::of(it) == Topology::Mesh)
    {
        config.topologies = vec![Topology::Grid];
    }
}

/// Rejects the flags that cannot be used with `--program`.
fn check_programs(options: &Options, config: &CompareConfig) -> Result<(), String> {
    let has_faults =
        config.failures.len() + config.missed_write_counts.len() + config.voter_counts.len() > 0
            || config.links.iter().any(|it| !it.profile.faults.is_empty());
    let reason = match () {
        () if config.programs.is_empty() => return Ok(()),
        () if config.simulate => "runs in real time, with timers of its own: leave out --simulate",
        () if options.endpoint().is_some() || !options.against.is_empty() => {
            "runs on emulated links, not on those of running servers: leave out --attach and --against"
        }
        () if has_faults => {
            "has nodes that never stop, as in Maelstrom: leave out --down, --missed, --voters and a profile's `down`, and cut links with --profiles split"
        }
        () if config.layout.is_some() => "broadcasts every write to every node: leave out --shards",
        () if config.consistencies.iter().any(|it| it.guarantee.is_some()) => {
            "has no request that waits for a write: leave out session and majority"
        }
        () => return Ok(()),
    };
    Err(format!("--program {reason}"))
}

/// Rejects lists that have duplicates or contradict each other, and values of `--missed` that are out of bounds.
fn check_axes(
    config: &CompareConfig,
    stores: &[Store],
    is_attached: bool,
) -> Result<(), OptionsError> {
    fn check_no_duplicates<T: PartialEq + std::fmt::Display>(
        flag: &'static str,
        list: &[T],
    ) -> Result<(), OptionsError> {
        if list.is_empty() { Ok(()) } else { check_distinct(flag, list) }
    }
    check_no_duplicates("--consistency", &config.consistencies)?;
    check_no_duplicates("--strategies", &config.methods)?;
    check_no_duplicates(
        "--interval",
        &config.intervals.iter().copied().map(format_duration).collect::<Vec<_>>(),
    )?;
    check_no_duplicates("--fanout", &config.fanouts)?;
    check_no_duplicates("--rate", &config.rates)?;
    check_no_duplicates("--loss", &config.losses)?;
    check_no_duplicates("--down", &config.failures)?;
    check_no_duplicates("--topology", &config.topologies)?;
    check_no_duplicates("--missed", &config.missed_write_counts)?;
    check_no_duplicates("--clock", &config.clocks)?;
    check_no_duplicates("--voters", &config.voter_counts)?;
    check_no_duplicates("--workload", &config.workloads)?;
    check_no_duplicates("--read-at", &config.read_at)?;
    check_no_duplicates("--program", &config.programs)?;
    check_no_duplicates("--against", &stores.iter().map(|store| &store.name).collect::<Vec<_>>())?;
    config
        .missed_write_counts
        .iter()
        .try_for_each(|missed| check_bounds("--missed", *missed, 1, WRITES_MAX, "writes"))?;
    check_contradictions(config, is_attached)
}

/// Rejects the lists that cannot be used together.
fn check_contradictions(config: &CompareConfig, is_attached: bool) -> Result<(), OptionsError> {
    // Without `--consistency`, `--voters` selects strong mode alone, and varying gossip selects eventual mode alone.
    // With none of these, both modes run. Note that `all` is true if `consistencies` is empty.
    let runs_only_strong = config.consistencies.len() + config.voter_counts.len() > 0
        && config.consistencies.iter().all(|it| it.mode == Consistency::Strong);
    let runs_strong = (config.consistencies.is_empty() && !config.varies_gossip())
        || config.consistencies.iter().any(|level| level.mode == Consistency::Strong);
    let has_session =
        config.consistencies.iter().any(|level| level.guarantee == Some(Guarantee::Session));
    Err(OptionsError::Together(match () {
        () if runs_only_strong && config.varies_gossip() => {
            "strong mode does not gossip its writes, so topologies, rumors, classic rounds and lists of --interval or --fanout \
             change nothing: add eventual to --consistency"
        }
        () if !config.voter_counts.is_empty() && config.layout.is_some() => {
            "all replicas of a shard vote: with --shards, use --replicas in place of --voters"
        }
        () if !config.voter_counts.is_empty()
            && !runs_only_strong
            && config.consistencies.iter().all(|it| it.mode != Consistency::Strong) =>
        {
            "only strong mode has voters: add it to --consistency, or leave out --voters"
        }
        () if has_session && !config.workloads.is_empty() => {
            "no client of a --workload reads its own write: leave out session or --workload"
        }
        () if config.workloads.contains(&Mix::Append) && !config.read_at.is_empty() => {
            "--workload append has no reads: leave it or --read-at out"
        }
        () if config.read_at.iter().any(|it| *it != ReadAt::Local)
            && !runs_strong
            && !is_attached =>
        {
            "eventual mode reads only locally: add strong to --consistency, or leave out --read-at"
        }
        () if is_attached && config.layout.is_some() => {
            "--shards starts its own clusters, because a running one cannot change its layout: leave out --shards \
             to measure it as it is, or leave out --attach"
        }
        () if is_attached && has_session => {
            "session needs a client that moves between peers faster than their links: leave it or --attach out"
        }
        () if is_attached && config.topologies.contains(&Topology::Profile) => {
            "a running cluster has no profile to take edges from: name another --topology"
        }
        () if is_attached && config.methods.iter().any(|it| it.is_classic) => {
            "classic rounds need one clock for all nodes: leave out classic- or --attach"
        }
        () => return Ok(()),
    }))
}

/// Checks the bounds of a point's numbers, some of which depend on its cluster's size.
fn check_point(point: &Point) -> Result<(), OptionsError> {
    let nodes = point.nodes;
    check_bounds("--down", point.conditions.down, 0, nodes - 1, "nodes, since one must stay up")?;
    check_bounds(
        "--voters",
        point.conditions.voters_wanted.unwrap_or(1),
        1,
        point.voter_candidate_count().max(1),
        "voters, the number of nodes",
    )?;
    // With `--missed`, one node is absent during the load and then catches up.
    let nodes_min = if point.conditions.joiner.is_some() { 3 } else { 1 };
    check_bounds("--nodes", nodes, nodes_min, NODES_SIMULATED_MAX, "nodes with --missed")
}

/// Checks that each timed failure, from `--down NODE@START` or from the profile, can take place in this point's run.
fn check_faults(point: &Point) -> Result<(), String> {
    let (faults, nodes) = (point.conditions.scheduled_faults(), point.nodes);
    let failing_nodes: BTreeSet<_> =
        victims(faults.clone(), &Vec::from_iter(0..nodes)).iter().map(|(node, _)| *node).collect();
    for fault in faults {
        let reason = if point.conditions.joiner.is_some() {
            "cannot be combined with --missed: use another profile".to_owned()
        } else if fault.node >= Some(nodes) {
            format!("names no node: they are n1 to n{nodes}, or 0 to {}", nodes - 1)
        } else if fault.start >= point.issuing() {
            "begins after the last write: raise --writes, or lower --rate".to_owned()
        } else if failing_nodes.len() + point.conditions.down >= nodes {
            "leaves no node for the clients: raise --nodes".to_owned()
        } else {
            continue;
        };
        return Err(format!("the fault {fault:#} {reason}"));
    }
    Ok(())
}

/// Rejects a point that is estimated to need more memory than this machine has.
fn check_memory(point: &Point) -> Result<(), String> {
    let (needed, limit) =
        (point.expected_bytes(), system::memory_bytes().unwrap_or(MEMORY_ASSUMED));
    let [needed_text, limit_text] = [needed, limit].map(|it| ByteSize(it).display().si());
    if needed <= limit {
        return Ok(());
    }
    Err(format!(
        "{point} would take about {needed_text} of memory, and the limit is {limit_text}: lower --nodes, --writes or \
         --values. Thousands of nodes need --consistency eventual, no --shards, and a profile whose links are all alike"
    ))
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn above_256_nodes_strong_mode_runs_or_its_omission_is_noted() {
        for (flags, strong, has_note) in [
            ("--nodes 8", &[8][..], false),
            ("--nodes 257", &[], true),
            ("--nodes 257 --fail-if lost>0", &[257], false),
            ("--nodes 8,10000 --fail-if lost>0", &[8], true),
            ("--nodes 257 --consistency eventual", &[], false),
        ] {
            let command_line = format!("compare --simulate --profiles lan {flags}");
            let matches = Options::augment_args(Command::new("compare"))
                .get_matches_from(command_line.split(' '));
            let plan = Plan::of(&Options::from_arg_matches(&matches).unwrap(), None).unwrap();
            let sizes = plan.points.iter().filter(|it| it.is_strong()).map(|it| it.nodes);
            assert_eq!(
                (&Vec::from_iter(sizes)[..], !plan.notes.is_empty()),
                (strong, has_note),
                "{flags}"
            );
        }
    }
}
