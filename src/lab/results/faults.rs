//! What a failure or a partition did to each machine in one run: when it was away, who was the primary, what became of
//! its clients' writes, and when it had caught up. All times are in seconds from the start of the load.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::record::{History, Trace};
use super::run::{Dropout, Run};
use super::staleness::StaleReads;
use super::statistics::{Samples, milliseconds, rounded};
use crate::lab::format::listed;
use crate::protocol::profile::Profile;
use crate::text::printable;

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
    /// When all running machines had every write that was acknowledged before the last return.
    #[serde(default)]
    pub(in crate::lab) converged: Option<f64>,
    /// Whether the cluster is partitioned, so that its primary and its voters are those of one shard.
    #[serde(default)]
    pub(in crate::lab) has_shards: bool,
    /// Present if the clients also read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) reads: Option<StaleReads>,
}

/// An answered read of the load.
pub(in crate::lab) struct TimedRead {
    pub(in crate::lab) node: usize,
    pub(in crate::lab) began: Duration,
    pub(in crate::lab) is_stale: bool,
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
    /// Whether it voted at the start. With shards, that concerns the same shard.
    pub(in crate::lab) is_voter: bool,
    /// After each absence, when its link carried packets again. Only a running cluster has these times.
    pub(in crate::lab) linked: Vec<f64>,
    /// After each absence, when it had all writes that were acknowledged before its return.
    pub(in crate::lab) caught_up: Vec<f64>,
    /// A sample of its clients' writes, each from its issue to its acknowledgement.
    pub(in crate::lab) writes: Vec<(Fate, Period)>,
    /// A sample of the times at which its clients read an old value.
    pub(in crate::lab) stale_reads: Vec<f64>,
    /// Whether its records could not be collected, because it was restarted or did not return.
    pub(in crate::lab) lacks_records: bool,
}

/// What became of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::lab) enum Fate {
    Acknowledged,
    /// It was acknowledged, but much later than usual.
    Waited,
    /// It got an error which says that nothing was changed. In a report of release 0.11.0 or earlier, this includes
    /// `Unknown`.
    Refused,
    /// It got another error or no reply, so it may or may not have happened.
    Unknown,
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
        (history, reads): (&History, &[TimedRead]),
        has_lost_conflict: impl Fn(&Trace) -> bool,
        has_converged: bool,
    ) -> Self {
        for (node, arrivals) in history.arrivals_by_node.iter().filter(|_| has_converged) {
            machines[*node].record_catch_up(&history.writes, arrivals, seconds);
        }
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
                None if write.is_refused => Fate::Refused,
                None => Fate::Unknown,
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
        let stale = || reads.iter().filter(|read| read.is_stale);
        let began = |read: &TimedRead| read.began.as_secs_f64();
        let by_bucket =
            |read: &TimedRead| (read.node, (TIME_BUCKETS * began(read) / seconds) as usize);
        for read in BTreeMap::from_iter(stale().map(|it| (by_bucket(it), it))).into_values() {
            machines[read.node].stale_reads.push(rounded(began(read)));
        }
        let reads = Some(StaleReads { reads: reads.len() as u64, stale: stale().count() as u64 });
        machines
            .sort_by_key(|machine| (!machine.was_away(), machine.name.len(), machine.name.clone()));
        let mut timeline = Self {
            seconds: rounded(seconds),
            machines,
            counts,
            longest_wait_ms: milliseconds(waits.percentile(100).unwrap_or_default()),
            converged: None,
            has_shards: false,
            reads: reads.filter(|it| it.reads > 0),
        };
        timeline.converged = timeline.returned().filter(|_| has_converged).map(|returned| {
            let by_node = history.arrivals_by_node.iter();
            let times =
                by_node.map(|(_, arrivals)| last_arrival(&history.writes, arrivals, returned));
            let caught_up = timeline.machines.iter().flat_map(|it| &it.caught_up).copied();
            times.chain(caught_up).fold(returned, f64::max)
        });
        timeline
    }

    pub(in crate::lab) fn count(&self, fate: Fate) -> usize {
        self.counts.get(&fate).copied().unwrap_or(0)
    }

    pub(in crate::lab) fn has_cut(&self) -> bool {
        self.machines.iter().any(|it| !it.cut_off.is_empty())
    }

    /// Returns the periods in which machines were cut off, or else those in which they were down.
    fn absences(&self) -> impl Iterator<Item = Period> {
        let has_cut = self.has_cut();
        self.machines
            .iter()
            .flat_map(move |it| if has_cut { &it.cut_off } else { &it.down })
            .copied()
    }

    /// Returns the longest absence.
    pub(in crate::lab) fn outage(&self) -> Option<Period> {
        self.absences().max_by(|a, b| (a.1 - a.0).total_cmp(&(b.1 - b.0)))
    }

    /// Whether an absence lies wholly before or after the longest.
    pub(in crate::lab) fn has_further_outage(&self) -> bool {
        self.outage().is_some_and(|(from, to)| self.absences().any(|it| it.1 < from || to < it.0))
    }

    /// Returns the time of the last return, unless a machine stayed away.
    fn returned(&self) -> Option<f64> {
        let last = self.absences().map(|(_, to)| rounded(to)).reduce(f64::max);
        last.filter(|last| *last < self.seconds)
    }

    /// Returns the ms from the last return until the peers had converged, and the part of that in which a link was still
    /// missing, if that is known.
    pub(in crate::lab) fn recovery_ms(&self) -> Option<(f64, Option<f64>)> {
        let (returned, converged) = (self.returned()?, self.converged?);
        let linked = self.machines.iter().flat_map(|it| &it.linked).copied().reduce(f64::max);
        let ms = |at: f64| rounded(1e3 * (at.min(converged) - returned).max(0.0));
        Some((ms(converged), linked.map(ms)))
    }
}

impl Run {
    /// Lists the machines that were away while a running cluster was cut. It is empty for any other run.
    pub(in crate::lab) fn cut_names(&self) -> String {
        let machines = self.fault_timeline.iter().flat_map(|it| &it.machines);
        let is_cut = self.is_attached() && self.fault_timeline.iter().any(FaultTimeline::has_cut);
        listed(machines.filter(|it| is_cut && it.was_away()).map(|it| printable(&it.name)), "and")
    }
}

impl Machine {
    pub(in crate::lab) fn was_away(&self) -> bool {
        self.absences().next().is_some()
    }

    pub(in crate::lab) fn absences(&self) -> impl Iterator<Item = Period> {
        self.down.iter().chain(&self.cut_off).copied()
    }

    /// Describes the last absence of a machine that has returned.
    pub(in crate::lab) fn as_dropout(&self, was_primary: bool) -> Dropout {
        let (from, to) = self.absences().last().unwrap_or_default();
        let linked = self.linked.last().copied().unwrap_or(to);
        Dropout {
            name: self.name.clone(),
            was_primary,
            returned: true,
            unlinked_ms: rounded(1e3 * (linked - from)),
            catch_up_ms: self.caught_up.last().map(|at| rounded(1e3 * (at - linked).max(0.0))),
        }
    }

    /// Fills in `caught_up`, from when each of the run's writes reached this machine. The run must have converged.
    fn record_catch_up(&mut self, writes: &[Trace], arrivals: &[Option<Duration>], seconds: f64) {
        let returns = self.absences().map(|(_, end)| end);
        let returns = returns.filter(|end| *end < seconds);
        self.caught_up = returns.map(|end| last_arrival(writes, arrivals, end)).collect();
    }
}

/// Returns when a machine had all of its writes that were acknowledged until `time`, but at least that time.
fn last_arrival(writes: &[Trace], arrivals: &[Option<Duration>], time: f64) -> f64 {
    let earlier = writes.iter().zip(arrivals).filter_map(|(write, arrived)| {
        arrived.filter(|_| write.ack.is_some_and(|(at, _)| at.as_secs_f64() <= time))
    });
    rounded(earlier.max().unwrap_or_default().as_secs_f64().max(time))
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
