//! What a failure or a partition did to each machine in one run: when it was away, who was the primary, what became of
//! its clients' writes, and when it had caught up. All times are in seconds from the start of the load.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::record::{History, Trace};
use super::result::rounded;
use super::statistics::{Samples, milliseconds};
use crate::protocol::profile::Profile;

/// Of the writes at one machine that met the same fate, one is kept in each of this many parts of the run.
const TIME_BUCKETS: f64 = 60.0;

/// A write has waited if it took this long, and also this many times as long as the run's faster writes.
const WAIT_MIN: Duration = Duration::from_millis(20);
const WAIT_FACTOR: u32 = 4;

/// A start and an end.
pub(in crate::lab) type Period = (f64, f64);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct FaultTimeline {
    pub(in crate::lab) seconds: f64,
    /// Those that were away come first.
    pub(in crate::lab) machines: Vec<Machine>,
    /// How many writes met each fate.
    pub(in crate::lab) counts: BTreeMap<Fate, usize>,
    /// The longest time to an acknowledgement.
    pub(in crate::lab) longest_wait_ms: f64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::lab) struct Machine {
    pub(in crate::lab) name: String,
    /// When it had failed.
    pub(in crate::lab) down: Vec<Period>,
    /// When it was running, but on the smaller side of a partition.
    pub(in crate::lab) cut_off: Vec<Period>,
    /// When most replicas took it for the primary. With shards, that concerns one shard.
    pub(in crate::lab) primary: Vec<Period>,
    /// After each absence, when it had all writes that were acknowledged before its return.
    pub(in crate::lab) caught_up: Vec<f64>,
    /// A sample of its clients' writes, each from its issue to its acknowledgement.
    pub(in crate::lab) writes: Vec<(Fate, Period)>,
}

/// What became of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::lab) enum Fate {
    Acknowledged,
    /// It was acknowledged, but much later than usual.
    Waited,
    /// It got an error, or no reply.
    Refused,
    /// It was acknowledged, and then lost a conflict.
    Discarded,
    /// It was acknowledged, but no running machine has it.
    Lost,
}

impl FaultTimeline {
    /// Adds the writes and the primaries to `machines`, which are by node number and have their absences. `primaries`
    /// has each change of the primary.
    pub(in crate::lab) fn new(
        mut machines: Vec<Machine>,
        seconds: f64,
        primaries: &[(f64, Option<usize>)],
        history: &History,
        has_lost_conflict: impl Fn(&Trace) -> bool,
    ) -> Self {
        let ends = primaries.iter().skip(1).map(|(at, _)| *at).chain([seconds]);
        for (&(from, node), to) in primaries.iter().zip(ends) {
            if let Some(machine) = node.and_then(|node| machines.get_mut(node)) {
                machine.primary.push((rounded(from.max(0.0)), rounded(to)));
            }
        }
        let wait = |write: &Trace| Some(write.ack?.0.saturating_sub(write.issued_at?));
        let waits = Samples::new(history.writes.iter().filter_map(wait).collect(), 0);
        let usual_wait_max = WAIT_MIN.max(WAIT_FACTOR * waits.percentile(25).unwrap_or_default());
        let (mut counts, mut sample) = (BTreeMap::new(), BTreeMap::new());
        for (index, write) in history.writes.iter().enumerate() {
            let Some(issued) = write.issued_at.map(|at| at.as_secs_f64()) else { continue };
            let has_survived = history.arrivals_by_node.iter().any(|(_, at)| at[index].is_some());
            let fate = match wait(write) {
                None => Fate::Refused,
                Some(_) if !has_survived => Fate::Lost,
                Some(_) if has_lost_conflict(write) => Fate::Discarded,
                Some(wait) if wait > usual_wait_max => Fate::Waited,
                Some(_) => Fate::Acknowledged,
            };
            *counts.entry(fate).or_default() += 1;
            let acked = issued + wait(write).unwrap_or_default().as_secs_f64();
            let bucket = (TIME_BUCKETS * issued / seconds) as usize;
            let period = (rounded(issued), rounded(acked));
            sample.entry((write.planned.node, fate, bucket)).or_insert(period);
        }
        for ((node, fate, _), period) in sample {
            machines[node].writes.push((fate, period));
        }
        machines
            .sort_by_key(|machine| (!machine.was_away(), machine.name.len(), machine.name.clone()));
        let longest_wait_ms = milliseconds(waits.percentile(100).unwrap_or_default());
        Self { seconds: rounded(seconds), machines, counts, longest_wait_ms }
    }
}

impl Machine {
    pub(in crate::lab) fn was_away(&self) -> bool {
        !(self.down.is_empty() && self.cut_off.is_empty())
    }

    /// Fills in `caught_up`, from when each of the run's writes reached this machine. The run must have converged.
    pub(in crate::lab) fn record_catch_up(
        &mut self,
        writes: &[Trace],
        arrivals: &[Option<Duration>],
        seconds: f64,
    ) {
        let returns = self.down.iter().chain(&self.cut_off).map(|(_, end)| *end);
        self.caught_up.extend(returns.filter(|end| *end < seconds).map(|end| {
            let missed = writes.iter().zip(arrivals).filter_map(|(write, arrived)| {
                arrived.filter(|_| write.ack.is_some_and(|(at, _)| at.as_secs_f64() <= end))
            });
            rounded(missed.max().unwrap_or_default().as_secs_f64().max(end))
        }));
    }
}

/// Returns the periods in which the profile cuts each of its first `nodes` off from the node that reaches the most.
pub(in crate::lab) fn cut_off_periods(
    profile: &Profile,
    nodes: usize,
    seconds: f64,
) -> Vec<Vec<Period>> {
    let mut by_node = vec![Vec::new(); nodes];
    for period @ (from, to) in super::plots::partition_periods(profile, nodes, seconds) {
        let at = Duration::from_secs_f64(from.midpoint(to));
        let is_cut = |a, b| profile.link(a, b).is_cut(at) || profile.link(b, a).is_cut(at);
        let cut_from = |one| (0..nodes).filter(move |other| one != *other && is_cut(one, *other));
        let best_connected = (0..nodes).min_by_key(|node| cut_from(*node).count());
        for node in best_connected.into_iter().flat_map(cut_from) {
            by_node[node].push(period);
        }
    }
    by_node
}
