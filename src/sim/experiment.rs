//! A measurement in virtual time: issues a *load* of writes at given times, and reports when each write is acknowledged
//! and when it becomes visible at each node.
//!
//! The nodes run the server's protocol code, and the links follow the same profiles as real emulated links. A message
//! is encoded to find its real size, and is delivered as by QUIC ([`Reliable`](super::plan::Delivery::Reliable)).
//! Processing takes no time, so an experiment measures the protocol and the links, but not the machine.
//!
//! The cluster first warms up, until all nodes are connected and their first rounds are over. The times of the writes
//! and of the profile's partitions count from then.
//!
//! No checkers run. The caller validates the run by the nodes' final contents.

use std::collections::BTreeSet;
use std::time::Duration;

use super::happening::act_of;
use super::plan::{Act, ClientRequest, Plan, Settings, Wires};
use super::tally::Tally;
use super::world::World;
use crate::protocol::model::cell::Key;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::Time;
use crate::protocol::profile::Profile;
use crate::protocol::wire::event::Event;

/// The maximum number of nodes. If all pairs exchange messages, as in [`run`], memory grows quadratically: 2,000 nodes
/// then take about two gigabytes.
pub const NODES_MAX: usize = 10_000;

/// The minimum warm-up time in eventual mode.
const WARM_UP_MIN: Duration = Duration::from_millis(500);

/// How often convergence is checked after the last write was issued.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A run to be measured.
#[derive(Clone, Debug)]
pub struct Experiment {
    /// How many nodes; at most [`NODES_MAX`].
    pub nodes: usize,
    /// The behaviour of the links.
    pub profile: Profile,
    /// The settings of every node.
    pub settings: Settings,
    /// The writes, in the order of time.
    pub writes: Vec<Write>,
    /// How long to wait for convergence after the last write.
    pub deadline: Duration,
    /// The seed for all randomness in the links and the nodes.
    pub seed: u64,
}

/// One write of the load.
#[derive(Clone, Debug)]
pub struct Write {
    /// When it is issued, from the start of the load.
    pub at: Duration,
    /// The node that the client sends it to.
    pub node: usize,
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
}

/// An event that an experiment reports. Times count from the start of the load.
#[derive(Clone, Debug)]
pub enum Observation<'a> {
    /// A write was acknowledged. In eventual mode that is immediate, because processing takes no time. A write without
    /// this observation was not acknowledged.
    Written {
        /// The write's index in `Experiment::writes`.
        write: usize,
        /// Its stamp.
        stamp: Stamp,
        /// The time of the acknowledgement.
        at: Duration,
    },
    /// A version of a key became visible at a node.
    Visible {
        /// The node.
        node: usize,
        /// The key.
        key: &'a Key,
        /// The version's stamp.
        stamp: Stamp,
        /// The time at which it became visible.
        at: Duration,
    },
}

/// The overall result of an experiment.
#[derive(Debug)]
pub struct Outcome {
    /// Whether all nodes converged before the deadline.
    pub converged: bool,
    /// The time from the start of the load until convergence or the deadline.
    pub lasted: Duration,
    /// Messages sent since the start of the load.
    pub tally: Tally,
    /// Writes that lost to a concurrent one, each counted once however many nodes reported it.
    pub conflicts: usize,
    /// The simulated cluster in its final state. [`World::shard`] returns a node's data.
    pub world: World,
}

/// Runs an experiment, and calls `observe` for each event in time order.
pub fn run(experiment: &Experiment, mut observe: impl FnMut(Observation<'_>)) -> Outcome {
    let plan = experiment.plan();
    let load_start = Time::START + plan.warm_up;
    let last_write_at = experiment.writes.last().map_or(Duration::ZERO, |write| write.at);
    let deadline = load_start + last_write_at + experiment.deadline;
    let keeps_sent = false;
    let mut world = World::new(plan, keeps_sent);
    let mut conflict_losers = BTreeSet::new();
    let (mut has_converged, mut reply_count) = (false, 0);
    while world.now() < deadline {
        // Convergence is not checked before the last write.
        let poll_at = if world.now() < load_start + last_write_at {
            load_start + last_write_at
        } else {
            world.now()
        };
        let poll_at = (poll_at + POLL_INTERVAL).min(deadline);
        while let Some(happening) = world.next(poll_at) {
            let node = happening.node().unwrap_or_default();
            world.perform(happening);
            let at = world.now().since(load_start);
            reply_count += world.output().outcomes.len();
            for (token, outcome) in &world.output().outcomes {
                if let Some((stamp, _)) = outcome.last_write() {
                    // The plan has one act for each write, so the act's index is the write's.
                    observe(Observation::Written { write: act_of(*token), stamp, at });
                }
            }
            for event in &world.output().events {
                match event {
                    Event::Visible { key, stamp, .. } => {
                        observe(Observation::Visible { node, key, stamp: *stamp, at });
                    }
                    Event::Conflict(conflict) => drop(conflict_losers.insert(conflict.loser)),
                    _ => {}
                }
            }
        }
        if world.is_converged() && reply_count >= experiment.writes.len() {
            has_converged = true;
            break;
        }
    }
    Outcome {
        converged: has_converged,
        lasted: world.now().since(load_start),
        tally: *world.tally(),
        conflicts: conflict_losers.len(),
        world,
    }
}

impl Experiment {
    /// Returns how many round trips the warm-up needs.
    fn warm_up_round_trips(&self) -> u32 {
        if self.settings.strong.is_some() { 50 } else { 3 }
    }

    fn warm_up_min(&self) -> Duration {
        if self.settings.strong.is_some() { 10 * WARM_UP_MIN } else { WARM_UP_MIN }
    }

    /// Converts the experiment to a plan without faults, in which each write is one act (a timed action).
    pub(super) fn plan(&self) -> Plan {
        let to_act = |write: &Write| {
            let requests = vec![ClientRequest::Set(write.key.clone(), write.value.clone())];
            (write.at, Act::Ask { node: write.node, requests })
        };
        let wires = Wires::Profile(Box::new(self.profile.clone()));
        Plan {
            // A round with each new peer takes up to two round trips, and strong mode has to bootstrap its log.
            warm_up: self
                .warm_up_min()
                .max(wires.latency_max(self.nodes) * self.warm_up_round_trips() * 2),
            encode: false,
            acts: self.writes.iter().map(to_act).collect(),
            ..Plan::without_acts(self.profile.name(), self.seed, self.nodes, self.settings, wires)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::protocol::model::config::Strategy;

    /// Runs an experiment. Also returns, for each write, the time from its acknowledgement until the last node had it.
    fn measure(experiment: &Experiment) -> (Outcome, Vec<Option<Duration>>) {
        let mut acknowledgements = BTreeMap::new();
        // For each stamp: how many nodes have the write, and when the last of them got it.
        let mut arrivals: BTreeMap<Stamp, (usize, Duration)> = BTreeMap::new();
        let outcome = run(experiment, |observation| match observation {
            Observation::Written { write, stamp, at } => {
                acknowledgements.insert(write, (stamp, at));
            }
            Observation::Visible { stamp, at, .. } => {
                let (nodes, last) = arrivals.entry(stamp).or_default();
                (*nodes, *last) = (*nodes + 1, at);
            }
        });
        let times = acknowledgements.values().map(|(stamp, at)| match arrivals[stamp] {
            (nodes, last) if nodes == experiment.nodes => Some(last - *at),
            _ => None,
        });
        let times = times.collect();
        (outcome, times)
    }

    /// Returns an experiment with `rate` writes per second, each to its own key, spread over the nodes.
    fn experiment(profile: &str, nodes: usize, writes: usize, rate: f64) -> Experiment {
        let write = |number: usize| Write {
            at: Duration::from_secs_f64(number as f64 / rate),
            node: number * 7 % nodes,
            key: format!("k{number}").into_bytes(),
            value: vec![b'v'; 100],
        };
        Experiment {
            nodes,
            profile: Profile::builtin(profile).unwrap(),
            settings: Settings::default(),
            writes: (0..writes).map(write).collect(),
            deadline: Duration::from_secs(30),
            seed: 7,
        }
    }

    /// A write reaches each peer directly from its writer, after exactly one link latency: 100 ms in this profile.
    #[test]
    fn a_pushed_write_takes_one_hop() {
        let (outcome, times) = measure(&experiment("glomers", 5, 20, 10.0));
        assert!(outcome.converged);
        assert_eq!(times, vec![Some(Duration::from_millis(100)); 20]);
        assert_eq!(outcome.tally.of("push").messages, 20 * 4);
        assert_eq!(outcome.conflicts, 0);
    }

    #[test]
    fn an_experiment_can_be_repeated() {
        let experiment = experiment("lossy", 8, 50, 100.0);
        let (first, first_times) = measure(&experiment);
        let (second, second_times) = measure(&experiment);
        assert_eq!(first_times, second_times);
        assert_eq!(first.tally, second.tally);
        assert_eq!(first.lasted, second.lasted);
    }

    /// Lost packets are retransmitted, so no write has to wait for the next round.
    #[test]
    fn lost_packets_cost_time_and_nothing_else() {
        // In writes per second. At the higher rate all writes are issued within 1 ms, before the first retransmission.
        for rate in [100.0, 100_000.0] {
            let mut experiment = experiment("lossy", 6, 100, rate);
            experiment.settings.interval = Duration::from_secs(1_000);
            let (outcome, times) = measure(&experiment);
            let mut times: Vec<_> = times.into_iter().flatten().collect();
            times.sort_unstable();
            assert_eq!((outcome.converged, times.len()), (true, 100));
            assert!(times[99] > Duration::from_millis(15), "some had to be sent again");
            assert!(times[99] < Duration::from_millis(300), "{:?}", times[99]);
        }
    }

    /// Packets that a partition dropped arrive when it heals, sooner than the next round. The profile `split` is
    /// partitioned from 1 s to 4 s after the start of the load.
    #[test]
    fn a_partition_delays_and_heals() {
        let mut experiment = experiment("split", 4, 50, 10.0);
        experiment.settings.interval = Duration::from_secs(1_000);
        let (outcome, times) = measure(&experiment);
        assert!(outcome.converged);
        for (write, time) in experiment.writes.iter().zip(times) {
            let time = time.unwrap();
            let is_during_partition = (1_000..4_000).contains(&write.at.as_millis());
            let until_healed = Duration::from_secs(4).saturating_sub(write.at);
            assert_eq!(
                time >= until_healed,
                is_during_partition || write.at.as_secs() >= 4,
                "{write:?}: {time:?}"
            );
            assert!(time < Duration::from_millis(4_300), "{time:?}");
        }
    }

    /// Each strategy reaches all 40 nodes, both by rounds alone and with eager pushes. That is far more nodes than the
    /// fan-out, so the pushes must be relayed.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn every_strategy_reaches_all_nodes() {
        for strategy in [Strategy::Push, Strategy::Pull, Strategy::PushPull] {
            for eager in [false, true] {
                let mut experiment = experiment("lan", 40, 30, 300.0);
                experiment.settings = Settings {
                    strategy,
                    eager,
                    interval: Duration::from_millis(100),
                    ..Settings::default()
                };
                let (outcome, times) = measure(&experiment);
                assert!(outcome.converged, "{strategy} {eager}");
                assert!(times.iter().all(Option::is_some), "{strategy} {eager}");
                assert_eq!(outcome.tally.of("push").messages > 0, eager);
            }
        }
    }
}
