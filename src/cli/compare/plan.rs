//! Turns the flags of `quorumor compare` into experiments: defaults, bounds and contradictions.

use std::collections::BTreeSet;
use std::time::Duration;

use bytesize::ByteSize;
use humantime::format_duration;

use super::{
    CompareArgs, CompareArgsError, NODES_SIMULATED_MAX, Options, WRITES_MAX, bounds, check_numbers,
    distinct, out_of_bounds,
};
use crate::cli::settings::parse;
use crate::lab::axes::Axes;
use crate::lab::config::{CompareConfig, Consistency};
use crate::lab::outside::Store;
use crate::lab::point::{Guarantee, Point};
use crate::protocol::profile::topology::Topology;
use crate::server::Layout;
use crate::system;

/// The most configurations: their runs take hours, and their report is tens of megabytes.
const POINTS_MAX: usize = 2_000;

/// The default rate with `--missed`, where the load only prepares the measurement.
const CATCH_UP_RATE: f64 = 5_000.0;

/// A sweep beyond this size has fewer defaults: the handshakes of strong mode grow with its cube.
const SWEEP_NODES_MAX: usize = 256;
const SWEEP_WRITES: usize = 100;

/// The memory that a machine is taken to have if it does not say.
const MEMORY_ASSUMED: u64 = 16 << 30;

pub(super) struct Plan {
    pub(super) config: CompareConfig,
    pub(super) axes: Axes,
    /// Empty with `--attach`, where the cluster decides.
    pub(super) points: Vec<Point>,
    pub(super) stores: Vec<Store>,
}

impl Plan {
    pub(super) fn of(options: &Options) -> Result<Self, String> {
        let (more, is_attached) = (&options.more, options.endpoint().is_some());
        let replicas = more.replicas.or(more.shards.map(|_| Layout::REPLICAS_DEFAULT));
        let axes = Axes {
            losses: more.loss.clone(),
            downs: more.down.clone(),
            topologies: more.topology.clone(),
            missed: more.missed.clone(),
            clocks: more.clock.clone(),
            layout: parse::layout(more.shards, replicas)?,
            ..options.lists.0.clone()
        };
        let stores = more.against.iter().map(|it| it.parse()).collect::<Result<Vec<Store>, _>>()?;
        check_lists(&axes, &stores, is_attached).map_err(|error| error.to_string())?;
        let config = config(&options.args, &axes).map_err(|error| error.to_string())?;
        if axes.product(&config) > POINTS_MAX {
            return Err(format!("the lists make over {POINTS_MAX} combinations: shorten some"));
        }
        let mut points = axes.points(&config);
        for point in &points {
            check(point).map_err(|error| error.to_string())?;
            check_faults(point)?;
            if stores.is_empty() && !is_attached {
                check_memory(point)?;
            }
            point
                .conditions
                .topology
                .check(point.configuration.nodes, &point.configuration.profile)?;
        }
        if axes.fanouts.len() > 1
            && !is_attached
            && points.iter().all(|it| it.config.fanout == config.fanout)
        {
            return Err(
                "only classic- strategies, and eager+ in the mesh, depend on --fanout: add one, or give one value"
                    .to_owned(),
            );
        }
        if !stores.is_empty() {
            let rates = if axes.rates.is_empty() { vec![config.rate] } else { axes.rates.clone() };
            let at = |store: &Store, rate: &f64| {
                store.point(&CompareConfig { rate: *rate, ..config.clone() })
            };
            points = stores
                .iter()
                .flat_map(|store| rates.iter().map(move |rate| at(store, rate)))
                .collect();
        }
        points.retain(|_| !is_attached);
        Ok(Self { config, axes, points, stores })
    }

    pub(super) fn expected_duration(&self) -> Duration {
        let once = self
            .points
            .iter()
            .map(Point::expected_duration)
            .fold(Duration::ZERO, Duration::saturating_add);
        once.saturating_mul(self.config.runs as u32)
    }

    /// Spells out each list that could be one number with a thousands separator.
    pub(super) fn ambiguous_lists(&self) -> Vec<String> {
        let words = |list: &[usize]| list.iter().map(usize::to_string).collect::<Vec<_>>();
        let lists = [
            ("--rate", self.axes.rates.iter().map(f64::to_string).collect()),
            ("--nodes", words(self.config.links.first().map_or(&[], |it| &it.nodes))),
            ("--missed", words(&self.axes.missed)),
            ("--fanout", words(&self.axes.fanouts)),
        ];
        let ambiguous = lists
            .iter()
            .filter(|(_, all)| all.len() > 1 && all[1..].iter().all(|it| it.len() == 3));
        ambiguous
            .map(|(flag, all)| format!("{flag} is a list: comparing {}.", all.join(" and ")))
            .collect()
    }

    /// The command that repeats the comparison.
    pub(super) fn command_line(&self) -> String {
        let is_of_load = |flag: &str| {
            ["writes", "rate", "values", "runs", "seed", "deadline", "even"].contains(&flag)
        };
        let mut command =
            self.axes.command_line(&self.config, |flag| match self.stores.is_empty() {
                true => flag != "writes" || self.axes.missed.is_empty(),
                false => is_of_load(flag),
            });
        for store in &self.stores {
            let value =
                crate::text::printable(&format!("{}={}", store.name, store.shown.join(",")));
            command += &format!(" --against {}", crate::system::advice::quoted(&value));
        }
        command
    }
}

/// Like [`CompareArgs::config`]. A comparison that asks a particular question has fewer defaults to multiply.
fn config(args: &CompareArgs, axes: &Axes) -> Result<CompareConfig, CompareArgsError> {
    let mut args = CompareArgs {
        consistency: vec![Consistency::Eventual, Consistency::Strong],
        ..args.clone()
    };
    let sizes = args.nodes.clone().unwrap_or_default();
    if sizes.len() > 1
        && sizes.iter().any(|nodes| *nodes > SWEEP_NODES_MAX)
        && axes.levels.is_empty()
    {
        args.consistency.truncate(1);
        args.profiles.get_or_insert_with(|| vec!["lan".to_owned()]);
        args.writes.get_or_insert(SWEEP_WRITES);
    }
    if !axes.is_focused() {
        return args.config();
    }
    args.profiles.get_or_insert_with(|| vec!["lan".to_owned()]);
    args.rate = args.rate.or(axes.missed.first().map(|_| CATCH_UP_RATE));
    let mut config = args.config()?;
    config.strategies.truncate(if args.strategies.is_none() { 1 } else { usize::MAX });
    config.consistency.truncate(if axes.varies_gossip() { 1 } else { 2 });
    let size = match axes.layout {
        // With 3 copies, each node holds half of the keys.
        Some(layout) => 6.max(2 * layout.replicas()),
        None if axes.topologies.is_empty() => 5,
        None => 9,
    };
    for links in
        config.links.iter_mut().filter(|it| args.nodes.is_none() && it.profile.nodes().is_none())
    {
        links.nodes = vec![size];
    }
    let needed =
        axes.layout.map_or(0, |layout| layout.replicas() + usize::from(!axes.missed.is_empty()));
    if let Some(nodes) =
        config.links.iter().flat_map(|links| &links.nodes).find(|nodes| **nodes < needed)
    {
        let expected =
            format!("at least {needed} for these replicas; raise --nodes or lower --replicas");
        return Err(out_of_bounds("--nodes", nodes, &expected));
    }
    Ok(config)
}

fn check_lists(axes: &Axes, stores: &[Store], is_attached: bool) -> Result<(), CompareArgsError> {
    fn once<T: PartialEq + std::fmt::Display>(
        flag: &'static str,
        list: &[T],
    ) -> Result<(), CompareArgsError> {
        if list.is_empty() { Ok(()) } else { distinct(flag, list) }
    }
    once("--consistency", &axes.levels)?;
    once("--strategies", &axes.methods)?;
    once(
        "--interval",
        &axes
            .intervals
            .iter()
            .copied()
            .map(format_duration)
            .map(|it| it.to_string())
            .collect::<Vec<_>>(),
    )?;
    once("--fanout", &axes.fanouts)?;
    once("--rate", &axes.rates)?;
    once("--loss", &axes.losses)?;
    once("--down", &axes.downs)?;
    once("--topology", &axes.topologies)?;
    once("--missed", &axes.missed)?;
    once("--clock", &axes.clocks)?;
    once("--against", &stores.iter().map(|store| &store.name).collect::<Vec<_>>())?;
    axes.missed
        .iter()
        .try_for_each(|missed| bounds("--missed", *missed, 1, WRITES_MAX, "writes"))?;
    let is_only_strong =
        !axes.levels.is_empty() && axes.levels.iter().all(|it| it.mode == Consistency::Strong);
    let has_session = axes.levels.iter().any(|level| level.guarantee == Some(Guarantee::Session));
    Err(CompareArgsError::Together(match () {
        () if is_only_strong && axes.varies_gossip() => {
            "strong mode does not gossip its writes, so topologies, rumors, classic rounds and lists of --interval or --fanout \
             change nothing: add eventual to --consistency"
        }
        () if is_attached && axes.layout.is_some() => {
            "--shards starts its own clusters, because a running one cannot change its layout: leave out --shards \
             to measure it as it is, or leave out --attach"
        }
        () if is_attached && has_session => {
            "session needs a client that moves between peers faster than their links: leave it or --attach out"
        }
        () if is_attached && axes.topologies.contains(&Topology::Profile) => {
            "a running cluster has no profile to take edges from: name another --topology"
        }
        () if is_attached && axes.methods.iter().any(|it| it.is_classic) => {
            "classic rounds need one clock for all nodes: leave out classic- or --attach"
        }
        () => return Ok(()),
    }))
}

fn check(point: &Point) -> Result<(), CompareArgsError> {
    let nodes = point.configuration.nodes;
    check_numbers(&point.config)?;
    bounds("--down", point.conditions.down, 0, nodes - 1, "nodes, since one must stay up")?;
    let least = if point.conditions.joiner.is_some() { 3 } else { 1 };
    bounds("--nodes", nodes, least, NODES_SIMULATED_MAX, "nodes with --missed")
}

fn check_faults(point: &Point) -> Result<(), String> {
    let (faults, nodes) = (point.conditions.chosen_faults(), point.configuration.nodes);
    let failing: BTreeSet<_> = faults.iter().map(|fault| fault.node).collect();
    for fault in faults {
        let why = if point.conditions.joiner.is_some() {
            "cannot be combined with --missed: use another profile".to_owned()
        } else if fault.node >= nodes {
            format!("names no node: they are 0 to {}", nodes - 1)
        } else if fault.start >= point.config.issuing() {
            "begins after the last write: raise --writes, or lower --rate".to_owned()
        } else if failing.len() + point.conditions.down >= nodes {
            "leaves no node for the clients: raise --nodes".to_owned()
        } else {
            continue;
        };
        return Err(format!("the fault {fault} {why}"));
    }
    Ok(())
}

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
