//! The simulator's named fault scenarios, each of which generates a plan from a seed.
//!
//! A scenario fixes the kinds of fault. The seed decides everything else: the number of nodes, the gossip strategy, the
//! links' latency, the writes, and the times of the faults. All of it is drawn into a [`Plan`] before the run, mostly
//! as timed `Act`s: clients' requests (`Act::Ask`), graceful shutdowns (`Act::End`), faults and repairs. Faults and
//! load end at `faults_end`, after which the cluster must converge and become idle.

mod deadlines;
mod deletion;
mod strong;
mod switching;

pub(super) use deadlines::SCENARIO_TTL_MAX;
pub use strong::STRONG;
pub use switching::SWITCHING;

use std::sync::Arc;
use std::time::Duration;

use twox_hash::XxHash3_64;

use super::plan::{Act, ClientRequest, Delivery, Plan, Settings, Wires};
use crate::protocol::model::config::{
    DELTA_BYTES_MAX_DEFAULT, Durability, FANOUT_DEFAULT, Strategy,
};
use crate::protocol::profile::{Link, Profile};

/// The maximum number of nodes in a scenario, because the checkers' comparisons are exhaustive.
pub const NODES_MAX: usize = 256;

/// The share of requests that are pipelines of several.
const PIPELINED_SHARE: f64 = 0.1;

/// The share of requests after which the client asks whether a peer has its writes, as `WAIT` does.
const WAIT_SHARE: f64 = 0.2;

/// A named generator of plans with certain kinds of fault.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// Its name.
    pub name: &'static str,
    /// What happens in it, in one sentence.
    pub about: &'static str,
    /// Adds the scenario's load and faults to a plan.
    draw: fn(&mut PlanBuilder),
}

/// The scenarios of eventual mode, the default one last.
pub const SCENARIOS: &[Scenario] = &[
    Scenario { name: "calm", about: "no faults: healthy links, moderate load", draw: calm },
    Scenario { name: "lossy", about: "up to half of all messages never arrive", draw: lossy },
    Scenario {
        name: "duplicates",
        about: "up to half of all messages arrive twice",
        draw: duplicates,
    },
    Scenario { name: "reorder", about: "messages are reordered on slow links", draw: reorder },
    Scenario {
        name: "split",
        about: "the cluster is partitioned into two halves, and heals",
        draw: split,
    },
    Scenario {
        name: "one-way",
        about: "asymmetric partitions: links fail in one direction",
        draw: one_way,
    },
    Scenario { name: "flapping", about: "links flap continuously", draw: flapping },
    Scenario { name: "pause", about: "nodes pause, then process their backlog", draw: pause },
    Scenario { name: "crash", about: "a node or two die and come back empty", draw: crash },
    Scenario {
        name: "disks",
        about: "nodes stop or crash and restart from their durable state",
        draw: disks,
    },
    Scenario {
        name: "lasting",
        about: "deletions, absence and retirement at nodes with disks",
        draw: deletion::lasting,
    },
    Scenario {
        name: "restored",
        about: "nodes come back with an old copy of their disks",
        draw: deletion::restored,
    },
    Scenario { name: "churn", about: "nodes crash and restart continuously", draw: churn },
    Scenario { name: "hot-key", about: "all nodes write the same few keys at once", draw: hot_key },
    Scenario { name: "batches", about: "writes and deletions of many keys at once", draw: batches },
    Scenario {
        name: "large",
        about: "more nodes than the fan-out: writes are relayed",
        draw: large,
    },
    Scenario {
        name: "bulk",
        about: "big deltas in tiny chunks, overwritten on the way",
        draw: bulk,
    },
    Scenario {
        name: "quic",
        about: "lost packets are sent again and streams keep order",
        draw: quic,
    },
    Scenario {
        name: "netconfig",
        about: "one of the built-in profiles, as over QUIC, while nodes freeze and die",
        draw: netconfig,
    },
    Scenario {
        name: "deletes",
        about: "keys are set and deleted all the time, while links are cut and nodes die",
        draw: deletion::deletes,
    },
    Scenario {
        name: "absence",
        about: "a node is away while the others delete, is retired, and comes back",
        draw: deletion::absence,
    },
    Scenario {
        name: "retire-in-partition",
        about: "both sides of a partition retire the other, delete, and meet again",
        draw: deletion::retire_in_partition,
    },
    Scenario {
        name: "rebuild",
        about: "nodes discard their state and resync",
        draw: deletion::rebuild,
    },
    Scenario {
        name: "returns",
        about: "deletions in tiny clusters, and all that could undo them: quick, for very many seeds",
        draw: deletion::returns,
    },
    Scenario {
        name: "deadlines",
        about: "keys expire all the time, and are written again, while links are cut and nodes die",
        draw: deadlines::deadlines,
    },
    Scenario { name: "mixed", about: "a mix of the faults above", draw: mixed },
];

/// All scenarios, those with a replicated log last.
pub fn all() -> impl Iterator<Item = &'static Scenario> {
    SCENARIOS.iter().chain(STRONG).chain(SWITCHING)
}

/// The error for a name that no scenario has.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "there is no scenario {name:?}; there are {}",
    all().map(|scenario| scenario.name).collect::<Vec<_>>().join(", ")
)]
pub struct UnknownScenario {
    name: String,
}

impl Scenario {
    /// Looks up a scenario by name.
    ///
    /// # Errors
    /// When there is no such scenario. The error lists the valid names.
    pub fn named(name: &str) -> Result<Self, UnknownScenario> {
        let found = all().find(|scenario| scenario.name == name).copied();
        found.ok_or_else(|| UnknownScenario { name: name.to_owned() })
    }

    /// Generates the plan for `seed`. Unless `nodes` is given, the seed also decides the number of nodes.
    pub fn plan(&self, seed: u64, nodes: Option<usize>) -> Plan {
        let name_hash = XxHash3_64::oneshot(self.name.as_bytes());
        let mut builder =
            PlanBuilder::new(self.name, seed, fastrand::Rng::with_seed(seed ^ name_hash), nodes);
        (self.draw)(&mut builder);
        builder.finish()
    }
}

/// Builds a plan by adding random load and faults.
struct PlanBuilder {
    rng: fastrand::Rng,
    plan: Plan,
    /// The properties of every link.
    link: Link,
    /// Replaces `link` if present.
    profile: Option<Profile>,
    /// The number of nodes that the caller has fixed, if any.
    nodes_wanted: Option<usize>,
}

/// The size and the mix of a random load of `SET`, `MSET` and `DEL`.
#[derive(Clone, Copy)]
struct Load {
    /// The number of pipelines. Most of them have a single request.
    pipeline_count: usize,
    /// The number of distinct keys.
    key_count: usize,
    /// The most bytes by which a value is padded.
    padding_max: usize,
    /// The share of requests that have several keys.
    multi_key_share: f64,
    delete_share: f64,
}

/// More than the length of any pipeline, so that each request of a load gets its own number.
const NUMBERS_PER_PIPELINE: usize = 8;

const MS: Duration = Duration::from_millis(1);

impl PlanBuilder {
    fn new(name: &str, seed: u64, mut rng: fastrand::Rng, nodes_wanted: Option<usize>) -> Self {
        let strategies = [Strategy::PushPull, Strategy::Push, Strategy::Pull];
        let settings = Settings {
            strategy: strategies[rng.usize(..3)],
            eager: rng.f64() < 0.7,
            interval: MS * [50, 100, 200, 500, 1_000][rng.usize(..5)],
            fanout: [FANOUT_DEFAULT, 1, 2, 3][rng.usize(..4)],
            relay_window: [None, Some(Duration::ZERO), Some(20 * MS)][rng.usize(..3)],
            delta_bytes_max: [DELTA_BYTES_MAX_DEFAULT, 1, 100, 1_000][rng.usize(..4)],
            roster: true,
            ..Settings::default()
        };
        let latency = Duration::from_micros(100 * rng.u64(1..300));
        let jitter = latency / 100 * rng.u32(..=100);
        let link = Link { latency, jitter, ..Link::default() };
        // Drawn even if it is not used, so that later draws do not depend on `nodes_wanted`.
        let drawn_node_count = rng.usize(2..8);
        let nodes = nodes_wanted.unwrap_or(drawn_node_count);
        let plan = Plan {
            delivery: Delivery::Lossy,
            detection: MS * rng.u32(200..3_000),
            faults_end: MS * rng.u32(1_000..6_000),
            ..Plan::without_acts(
                name,
                seed,
                nodes,
                settings,
                Wires::Uniform(Arc::new(link.clone())),
            )
        };
        Self { rng, plan, link, profile: None, nodes_wanted }
    }

    fn finish(mut self) -> Plan {
        self.plan.wires = match self.profile {
            Some(profile) => Wires::Profile(Box::new(profile)),
            None => Wires::Uniform(Arc::new(self.link)),
        };
        self.plan.is_always_strong =
            self.plan.settings.strong.is_some_and(|strong| strong.is_judged);
        // Stable, so that acts of the same instant stay in the order in which they were drawn.
        self.plan.acts.sort_by_key(|(at, _)| *at);
        self.plan
    }

    /// Draws the number of nodes from `range`, unless the caller has fixed it.
    fn draw_node_count(&mut self, range: std::ops::Range<usize>) {
        let drawn = self.rng.usize(range);
        self.plan.set_nodes(self.nodes_wanted.unwrap_or(drawn));
    }

    fn any_node(&mut self) -> usize {
        self.rng.usize(..self.plan.nodes)
    }

    /// Returns a random time before the faults end.
    fn random_time(&mut self) -> Duration {
        self.plan.faults_end.mul_f64(self.rng.f64())
    }

    fn act(&mut self, at: Duration, add_act: Act) {
        self.plan.acts.push((at, add_act));
    }

    /// Returns a random non-empty subset of the nodes. It is a proper subset if there are several.
    fn some_nodes(&mut self) -> Vec<usize> {
        let mut nodes: Vec<_> = (0..self.plan.nodes).collect();
        self.rng.shuffle(&mut nodes);
        nodes.truncate(self.rng.usize(1..self.plan.nodes.max(2)));
        nodes
    }

    /// Adds requests at random times and nodes, with unique values.
    fn add_load(&mut self, load: Load) {
        for number in 0..load.pipeline_count {
            let (at, node) = (self.random_time(), self.any_node());
            let length = if self.rng.f64() < PIPELINED_SHARE { self.rng.usize(2..6) } else { 1 };
            let request =
                |position| self.draw_request(number * NUMBERS_PER_PIPELINE + position, load);
            let mut requests: Vec<_> = (0..length).map(request).collect();
            if self.plan.nodes > 1 && self.rng.f64() < WAIT_SHARE {
                let other = (node + self.rng.usize(1..self.plan.nodes)) % self.plan.nodes;
                requests.push(ClientRequest::Ask(other));
            }
            self.act(at, Act::Ask { node, requests });
        }
    }

    /// Draws a write. `number` makes its values unique.
    fn draw_request(&mut self, number: usize, load: Load) -> ClientRequest {
        let Load {
            key_count: distinct_key_count, padding_max, multi_key_share, delete_share, ..
        } = load;
        let key_count = if self.rng.f64() < multi_key_share { self.rng.usize(2..8) } else { 1 };
        let keys: Vec<Vec<u8>> = (0..key_count)
            .map(|_| format!("k{}", self.rng.usize(..distinct_key_count)).into_bytes())
            .collect();
        if self.rng.f64() < delete_share {
            return ClientRequest::Delete(keys);
        }
        let padding = self.rng.usize(..=padding_max);
        let value = |index: usize| format!("v{number}.{index}{}", "x".repeat(padding)).into_bytes();
        let mut pairs: Vec<_> =
            keys.into_iter().enumerate().map(|(index, key)| (key, value(index))).collect();
        match pairs.len() {
            1 => {
                let (key, value) = pairs.remove(0);
                ClientRequest::Set(key, value)
            }
            _ => ClientRequest::SetAll(pairs),
        }
    }

    /// Adds the load that most scenarios have.
    fn add_usual_load(&mut self) {
        let (pipeline_count, key_count) = (self.rng.usize(20..200), self.rng.usize(1..40));
        self.add_load(Load {
            pipeline_count,
            key_count,
            padding_max: 20,
            multi_key_share: 0.1,
            delete_share: 0.15,
        });
    }

    /// Schedules `begin` at `at`, and `end` after a delay that is drawn from `millis`.
    fn add_outage(&mut self, at: Duration, begin: Act, end: Act, millis: std::ops::Range<u32>) {
        let until = at + MS * self.rng.u32(millis);
        self.plan.acts.extend([(at, begin), (until, end)]);
    }

    /// Adds crashes, each followed by a restart.
    fn add_crashes(&mut self, times: usize) {
        for _ in 0..times {
            let (at, node) = (self.random_time(), self.any_node());
            self.add_outage(at, Act::Crash(node), Act::Restart(node), 1..2_000);
        }
    }

    /// Adds graceful shutdowns or crashes, each followed by a restart from disk.
    fn add_restarts(&mut self, times: usize) {
        for _ in 0..times {
            let (at, node) = (self.random_time(), self.any_node());
            let stop = if self.rng.bool() { Act::End(node) } else { Act::Crash(node) };
            self.add_outage(at, stop, Act::Restart(node), 1..2_000);
        }
    }

    /// Shuts down or crashes a node, and schedules `then` 5 ms later.
    fn stop_then(&mut self, at: Duration, node: usize, then: Act) {
        let stop = if self.rng.bool() { Act::End(node) } else { Act::Crash(node) };
        self.act(at, stop);
        self.act(at + 5 * MS, then);
    }

    /// Adds partitions of the cluster into two sides, each of which heals.
    fn add_splits(&mut self, times: usize) {
        let one_way = false;
        self.add_cuts_between_sides(times, one_way);
    }

    /// Like `add_splits`, but messages still pass in one direction.
    fn add_one_way_splits(&mut self, times: usize) {
        let one_way = true;
        self.add_cuts_between_sides(times, one_way);
    }

    fn add_cuts_between_sides(&mut self, times: usize, one_way: bool) {
        for _ in 0..times {
            let (at, from) = (self.random_time(), self.some_nodes());
            let to = (0..self.plan.nodes).filter(|node| !from.contains(node)).collect();
            self.add_outage(at, Act::Cut { from, to, one_way }, Act::Heal, 10..4_000);
        }
    }

    fn add_pauses(&mut self, times: usize) {
        for _ in 0..times {
            let (at, node) = (self.random_time(), self.any_node());
            self.add_outage(at, Act::Pause(node), Act::Resume(node), 10..3_000);
        }
    }

    /// Adds cuts of single links. Half of them are followed within a second by a `Heal`, which ends all cuts.
    fn add_flaps(&mut self, times: usize) {
        for _ in 0..times {
            let (at, from, to) = (self.random_time(), self.any_node(), self.any_node());
            let one_way = self.rng.bool();
            self.act(at, Act::Cut { from: vec![from], to: vec![to], one_way });
            if self.rng.bool() {
                let length = MS * self.rng.u32(1..1_000);
                self.act(at + length, Act::Heal);
            }
        }
    }
}

/// The baseline: healthy links and a moderate load.
fn calm(builder: &mut PlanBuilder) {
    builder.add_usual_load();
}

/// Nodes with disks shut down or crash, sometimes right after a write or all at once. A write that was durable when it
/// was acknowledged must survive.
fn disks(builder: &mut PlanBuilder) {
    builder.plan.settings.durability =
        if builder.rng.bool() { Durability::Always } else { Durability::Interval };
    builder.link.loss = 0.1 * builder.rng.f64();
    builder.add_usual_load();
    let times = builder.rng.usize(1..8);
    builder.add_restarts(times);
    if builder.rng.bool() {
        let at = builder.random_time();
        (0..builder.plan.nodes).for_each(|node| builder.act(at, Act::Crash(node)));
    }
}

/// Up to half of all messages never arrive, whatever their kind.
fn lossy(builder: &mut PlanBuilder) {
    builder.link.loss = 0.5 * builder.rng.f64();
    builder.add_usual_load();
}

/// Up to half of all messages arrive twice. Merging must be idempotent, and a duplicate must not be taken for a part of
/// another exchange.
fn duplicates(builder: &mut PlanBuilder) {
    builder.link.duplicate = 0.5 * builder.rng.f64();
    builder.link.loss = [0.0, 0.1][builder.rng.usize(..2)];
    builder.add_usual_load();
}

/// Messages overtake each other: chunks before the ones they follow, old digests after new ones.
fn reorder(builder: &mut PlanBuilder) {
    builder.link.latency += 20 * MS;
    builder.link.reorder = 0.5 * builder.rng.f64();
    builder.add_usual_load();
}

/// The cluster splits into two sides that both keep writing, and heals, possibly several times.
fn split(builder: &mut PlanBuilder) {
    builder.draw_node_count(2..9);
    let times = builder.rng.usize(1..4);
    builder.add_splits(times);
    builder.add_usual_load();
}

/// Links fail in one direction only, which naive failure detection gets wrong.
fn one_way(builder: &mut PlanBuilder) {
    let times = builder.rng.usize(1..4);
    builder.add_one_way_splits(times);
    builder.add_usual_load();
}

/// Links flap, mostly for less than the detection time.
fn flapping(builder: &mut PlanBuilder) {
    let times = builder.rng.usize(10..60);
    builder.add_flaps(times);
    builder.add_usual_load();
}

/// Nodes freeze, as under a debugger or in a long garbage collection, and then process all queued inputs at once.
fn pause(builder: &mut PlanBuilder) {
    let times = builder.rng.usize(1..5);
    builder.add_pauses(times);
    builder.add_usual_load();
}

/// One or two nodes crash, lose their data, and restart under a new origin.
fn crash(builder: &mut PlanBuilder) {
    let times = builder.rng.usize(1..3);
    builder.add_crashes(times);
    builder.add_usual_load();
}

/// Nodes die and come back all the time, sometimes all of them at once.
fn churn(builder: &mut PlanBuilder) {
    let times = builder.rng.usize(5..20);
    builder.add_crashes(times);
    builder.link.loss = [0.0, 0.2][builder.rng.usize(..2)];
    builder.add_usual_load();
}

/// All nodes write the same few keys over slow links, so nearly every write is concurrent with another.
fn hot_key(builder: &mut PlanBuilder) {
    builder.link.latency += 10 * MS;
    builder.link.loss = [0.0, 0.2][builder.rng.usize(..2)];
    let (pipeline_count, key_count) = (builder.rng.usize(50..300), builder.rng.usize(1..4));
    builder.add_load(Load {
        pipeline_count,
        key_count,
        padding_max: 2,
        multi_key_share: 0.1,
        delete_share: 0.1,
    });
}

/// Most writes have several keys, and they overlap; some nodes die in between.
fn batches(builder: &mut PlanBuilder) {
    builder.link.loss = 0.3 * builder.rng.f64();
    let (pipeline_count, key_count) = (builder.rng.usize(30..200), builder.rng.usize(3..15));
    builder.add_load(Load {
        pipeline_count,
        key_count,
        padding_max: 20,
        multi_key_share: 0.7,
        delete_share: 0.2,
    });
    let times = builder.rng.usize(..3);
    builder.add_crashes(times);
}

/// More nodes than the fan-out, so that other nodes relay a writer's pushes. Some nodes die.
fn large(builder: &mut PlanBuilder) {
    builder.draw_node_count(17..40);
    builder.plan.settings.eager = true;
    builder.plan.settings.interval = MS * 500;
    builder.link.loss = [0.0, 0.1][builder.rng.usize(..2)];
    let (pipeline_count, times) = (builder.rng.usize(10..60), builder.rng.usize(..3));
    builder.add_load(Load {
        pipeline_count,
        key_count: 20,
        padding_max: 20,
        multi_key_share: 0.1,
        delete_share: 0.1,
    });
    builder.add_crashes(times);
}

/// Without pushes and with tiny chunks, exchanges take so long that cells are overwritten and nodes crash during them.
/// This exposes bugs in which a vector contains dots whose cells never arrived.
fn bulk(builder: &mut PlanBuilder) {
    builder.draw_node_count(2..6);
    builder.plan.settings.eager = false;
    builder.plan.settings.delta_bytes_max = [1, 60, 200][builder.rng.usize(..3)];
    builder.link.latency += 5 * MS;
    builder.link.loss = [0.0, 0.0, 0.1][builder.rng.usize(..3)];
    builder.link.duplicate = [0.0, 0.3][builder.rng.usize(..2)];
    let (pipeline_count, key_count) = (builder.rng.usize(100..400), builder.rng.usize(20..100));
    let multi_key_share = [0.0, 0.3][builder.rng.usize(..2)];
    builder.add_load(Load {
        pipeline_count,
        key_count,
        padding_max: 20,
        multi_key_share,
        delete_share: 0.1,
    });
    let times = builder.rng.usize(1..5);
    builder.add_crashes(times);
}

/// The faults of `mixed` with QUIC-like delivery: retransmission, ordered streams and closing connections.
fn quic(builder: &mut PlanBuilder) {
    mixed(builder);
    builder.plan.delivery = Delivery::Reliable;
    builder.link.loss /= 4.0;
}

/// The links follow a built-in profile, including its partitions, until the faults end, as in `quorumor compare`. Some
/// nodes also freeze and crash.
fn netconfig(builder: &mut PlanBuilder) {
    // Use only the first 8 profiles, because one more would change the plan of every seed.
    let names: Vec<_> = Profile::builtin_names().take(8).collect();
    let name = names[builder.rng.usize(..names.len())];
    builder.profile = Some(Profile::builtin(name).expect("listed as built in"));
    builder.plan.delivery = Delivery::Reliable;
    builder.add_usual_load();
    let (crashes, pauses) = (builder.rng.usize(..3), builder.rng.usize(..3));
    builder.add_crashes(crashes);
    builder.add_pauses(pauses);
}

/// A random mix of lost, duplicated and reordered messages, crashes, partitions, pauses and flapping links.
fn mixed(builder: &mut PlanBuilder) {
    let rng = &mut builder.rng;
    builder.link.loss = [0.0, 0.05, 0.3][rng.usize(..3)];
    builder.link.duplicate = [0.0, 0.05, 0.3][rng.usize(..3)];
    builder.link.reorder = [0.0, 0.05, 0.3][rng.usize(..3)];
    let [crashes, splits, one_way_splits, pauses, flaps]: [usize; 5] =
        [(); 5].map(|()| [0, 0, 1, 3][rng.usize(..4)]);
    let (pipeline_count, key_count) = (rng.usize(20..250), rng.usize(1..60));
    let (multi_key_share, delete_share) = (0.4 * rng.f64(), 0.3 * rng.f64());
    builder.add_load(Load {
        pipeline_count,
        key_count,
        padding_max: 30,
        multi_key_share,
        delete_share,
    });
    builder.add_crashes(crashes);
    builder.add_splits(splits);
    builder.add_one_way_splits(one_way_splits);
    builder.add_pauses(pauses);
    builder.add_flaps(10 * flaps);
}

impl std::fmt::Debug for Scenario {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scenario").field("name", &self.name).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A replay passes the number of nodes that the seed had drawn, which must give the same plan.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn naming_the_number_of_nodes_changes_nothing_else() {
        for scenario in all() {
            for seed in 0..20 {
                let mut drawn = scenario.plan(seed, None);
                let mut named = scenario.plan(seed, Some(drawn.nodes));
                // `assert_eq!` is avoided, because formatting the acts' values would take a minute.
                assert!(
                    std::mem::take(&mut drawn.acts) == std::mem::take(&mut named.acts),
                    "{}",
                    scenario.name
                );
                assert_eq!(format!("{drawn:?}"), format!("{named:?}"), "{}", scenario.name);
            }
        }
    }

    #[test]
    fn scenarios_are_found_by_name_and_the_error_lists_them() {
        for scenario in all() {
            assert_eq!(Scenario::named(scenario.name).unwrap().name, scenario.name);
            let plan = scenario.plan(1, Some(1));
            assert_eq!(plan.nodes, 1, "even a node by itself: {}", scenario.name);
        }
        let error = Scenario::named("peace").unwrap_err().to_string();
        assert!(error.contains("peace") && error.contains("one-way, flapping"), "{error}");
    }
}
