//! Fault scenarios for clusters in strong mode, and for clusters that switch modes.
//!
//! In the scenarios that stay in strong mode, clients at all nodes send requests on a few keys, of the kinds that the
//! linearizability checker supports; see `sim::strong_check`. In scenarios that switch, each key without a TTL is
//! written once or through one node only, and a write that was acknowledged in either mode must survive.
//!
//! A scenario's `draw` function builds one random plan. Some of a plan's acts have short names: `Ask` sends a client's
//! requests, `Wipe` empties a disk, `BringBack` replaces a disk by an earlier `Copy`, and
//! `FinishLeave` stops a node after its `Leave`.

use std::time::Duration;

use super::{MS, PlanBuilder, Scenario};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::config::Durability;
use crate::sim::plan::{Act, ClientRequest, StrongSettings};

/// The scenarios with a replicated log.
pub const STRONG: &[Scenario] = &[
    Scenario {
        name: "log",
        about: "strong mode: nodes die, freeze and are cut off, and answers are linearizable",
        draw: log,
    },
    Scenario {
        name: "log-lossy",
        about: "strong mode over links that lose, duplicate and reorder messages",
        draw: log_lossy,
    },
    Scenario {
        name: "log-flip-flop",
        about: "strong mode: one node after the other dies and loses its unsynced tail",
        draw: log_flip_flop,
    },
    Scenario {
        name: "log-long",
        about: "strong mode: thousands of requests for one key while voters die",
        draw: log_long,
    },
    Scenario {
        name: "log-busy",
        about: "strong mode: nodes die while log slots commit back to back, and only a majority is asked",
        draw: log_busy,
    },
    Scenario {
        name: "log-seats",
        about: "strong mode: voters lose their disks, come back with old ones, or are retired",
        draw: log_voters,
    },
    Scenario {
        name: "log-grows",
        about: "strong mode grows from one voter to five under load, and shrinks again",
        draw: log_grows,
    },
    Scenario {
        name: "log-alone",
        about: "strong mode with one voter, which is retired or has to resync, and comes back",
        draw: log_alone,
    },
    Scenario {
        name: "log-away",
        about: "strong mode: nodes are cut off or frozen until their writes are given up",
        draw: log_away,
    },
    Scenario {
        name: "log-brief",
        about: "strong mode in tiny clusters where a few things go wrong at once: quick, for many seeds",
        draw: log_brief,
    },
    Scenario {
        name: "seats-brief",
        about: "a voter of a tiny cluster loses its vote while other things go wrong: quick, for many seeds",
        draw: voters_brief,
    },
    Scenario {
        name: "toggle",
        about: "the mode is switched again and again under load",
        draw: toggle,
    },
    Scenario {
        name: "toggle-crash",
        about: "the mode is switched while nodes die, freeze and are cut off",
        draw: toggle_crash,
    },
    Scenario {
        name: "toggle-without",
        about: "members that cannot be reached are left out of switches, and come back",
        draw: toggle_without,
    },
    Scenario {
        name: "toggle-deadlines",
        about: "keys expire in either mode, and while it is switched, and are written again",
        draw: toggle_deadlines,
    },
    Scenario {
        name: "toggle-brief",
        about: "switches in tiny clusters, and all that could spoil them: quick, for very many seeds",
        draw: toggle_brief,
    },
];

/// Why a node loses its voter membership.
#[derive(Clone, Copy, PartialEq, Eq)]
enum VoterLoss {
    /// It comes back with an empty disk.
    EmptyDisk,
    /// It comes back with an old copy of its disk.
    OldDisk,
    /// It was retired meanwhile.
    Retired,
}

const VOTER_LOSSES: [VoterLoss; 3] = [VoterLoss::EmptyDisk, VoterLoss::OldDisk, VoterLoss::Retired];

/// The time between two faults that hit a voter, in which the cluster recovers from the first.
const RECOVERY_TIME: Duration = Duration::from_secs(6);

/// The time from a crash to the node's retirement. It exceeds every detection time in these scenarios.
const RETIREMENT_DELAY: Duration = Duration::from_millis(1_800);

/// The number of crashes in `log-flip-flop`.
const FLIP_FLOP_CRASHES: usize = 100;

impl PlanBuilder {
    /// Sets up a cluster that can use strong mode, with an odd number of voters and possibly non-voting members.
    pub(super) fn set_up_cluster(&mut self, initial_mode: Mode) {
        let starts = initial_mode == Mode::Strong;
        let voters = [1, 3, 3, 3, 5][self.rng.usize(..5)];
        let non_voters = [0, 0, 1, 2][self.rng.usize(..4)];
        self.plan.set_nodes(self.nodes_wanted.unwrap_or(voters + non_voters));
        let voters = voters.min(self.plan.nodes);
        let settings = &mut self.plan.settings;
        // `starts` makes the cluster start in strong mode. `is_judged` makes the checkers require the whole history to
        // be linearizable, so `set_up_in_either_mode` turns it off for clusters that switch.
        settings.strong = Some(StrongSettings { starts, voters, is_judged: starts });
        settings.durability =
            if self.rng.bool() { Durability::Always } else { Durability::Interval };
        settings.delta_bytes_max = settings.delta_bytes_max.max(1_000);
        settings.interval = MS * [50, 100, 200, 500][self.rng.usize(..4)];
        self.plan.detection = MS * self.rng.u32(200..1_500);
        self.plan.warm_up = 3_000 * MS;
        self.plan.faults_end = MS * self.rng.u32(3_000..12_000);
        self.link.latency = self.link.latency.min(10 * MS);
        self.link.jitter = self.link.jitter.min(self.link.latency);
    }

    /// Gives some nodes slow disks, in some runs.
    fn add_slow_disks(&mut self) {
        if self.rng.f64() < 0.3 {
            let nodes = self.some_nodes();
            nodes.into_iter().for_each(|node| self.act(Duration::ZERO, Act::SlowDisk(node)));
        }
    }

    /// Adds requests on a few keys. A key's first letter gives its use: `p` for plain values, `n` for counters, and `g`
    /// for `SET NX` and deletes.
    fn add_linearizable_load(&mut self, requests: usize) {
        let key_count = self.rng.usize(1..4);
        for number in 0..requests {
            let (at, node) = (self.random_time(), self.any_node());
            let pipeline_length = if self.rng.f64() < 0.1 { self.rng.usize(2..5) } else { 1 };
            let request = |position: usize| {
                let key_index = self.rng.usize(..key_count);
                let is_read = self.rng.f64() < 0.4;
                let value = format!("v{number}.{position}").into_bytes();
                match self.rng.usize(..8) {
                    0 => {
                        let key = format!("n{key_index}").into_bytes();
                        if is_read {
                            ClientRequest::Get(key)
                        } else {
                            ClientRequest::Increment(key)
                        }
                    }
                    1 => {
                        let key = format!("g{key_index}").into_bytes();
                        match self.rng.usize(..4) {
                            0 => ClientRequest::Delete(vec![key]),
                            1 => ClientRequest::Get(key),
                            _ => ClientRequest::SetAbsent(key, value),
                        }
                    }
                    _ => {
                        let key = format!("p{key_index}").into_bytes();
                        if is_read {
                            ClientRequest::Get(key)
                        } else {
                            ClientRequest::Set(key, value)
                        }
                    }
                }
            };
            let requests = (0..pipeline_length).map(request).collect();
            self.act(at, Act::Ask { node, requests });
        }
    }

    /// Adds writes. Half of them have a unique key, and the rest a key that only their node's clients write.
    fn add_single_writer_load(&mut self, writes: usize) {
        for number in 0..writes {
            let (at, node) = (self.random_time(), self.any_node());
            let key = if number % 2 == 0 { format!("k{number}") } else { format!("n{node}") };
            let (key, value) = (key.into_bytes(), format!("v{number}").into_bytes());
            self.act(at, Act::Ask { node, requests: vec![ClientRequest::Set(key, value)] });
        }
    }

    /// Adds requests for a random mode, at random times and nodes.
    pub(super) fn add_switches(&mut self, times: usize) {
        for _ in 0..times {
            let (at, node) = (self.random_time(), self.any_node());
            let to = if self.rng.bool() { Mode::Strong } else { Mode::Eventual };
            let requests = vec![ClientRequest::Switch { to, without: Vec::new() }];
            self.act(at, Act::Ask { node, requests });
        }
    }
}

/// Nodes are cut off or frozen for longer than a request's timeout, so that their pending writes are given up.
fn log_away(builder: &mut PlanBuilder) {
    builder.set_up_cluster(Mode::Strong);
    builder.plan.add_long_absences(&mut builder.rng);
    builder.add_linearizable_load(60);
}

/// Two or three nodes have a single voter, and random nodes resync, crash or are retired. The voter's disk stays
/// intact, so every acknowledged write must survive.
fn log_alone(builder: &mut PlanBuilder) {
    builder.set_up_cluster(Mode::Strong);
    let two_or_three = builder.rng.usize(2..4);
    builder.plan.set_nodes(builder.nodes_wanted.unwrap_or(two_or_three));
    if let Some(strong) = &mut builder.plan.settings.strong {
        // Asking for two voters gives one, because an even number tolerates no more failures than the odd number below
        // it.
        strong.voters = 2.min(builder.plan.nodes);
    }
    let requests = builder.rng.usize(60..200);
    builder.add_linearizable_load(requests);
    let mut at = builder.random_time() / 4;
    while at + RECOVERY_TIME < builder.plan.faults_end.max(15_000 * MS) {
        let node = builder.any_node();
        match builder.rng.usize(..3) {
            0 => {
                builder.act(at, Act::Resync(node));
                if builder.rng.bool() {
                    let own_crash_at = at + MS * builder.rng.u32(1..300);
                    builder.add_outage(
                        own_crash_at,
                        Act::Crash(node),
                        Act::Restart(node),
                        1..1_000,
                    );
                }
            }
            1 => {
                builder.act(at, Act::Crash(node));
                let next_node = (node + 1) % builder.plan.nodes;
                builder.act(at + RETIREMENT_DELAY, Act::Retire { node: next_node, member: node });
                builder.act(at + 3_000 * MS, Act::Restart(node));
            }
            _ => {
                builder.act(at, Act::Resync(node));
                let other = builder.any_node();
                let crash_at = at + MS * builder.rng.u32(1..100);
                builder.add_outage(crash_at, Act::Crash(other), Act::Restart(other), 1..2_000);
            }
        }
        at += RECOVERY_TIME;
    }
    builder.plan.faults_end = builder.plan.faults_end.max(at);
}

/// A random mix of slow disks, restarts, pauses, partitions and flapping links, and sometimes a crash of all nodes.
fn log(builder: &mut PlanBuilder) {
    builder.set_up_cluster(Mode::Strong);
    builder.add_slow_disks();
    let requests = builder.rng.usize(60..250);
    builder.add_linearizable_load(requests);
    let (restarts, pauses) = (builder.rng.usize(..5), builder.rng.usize(..3));
    builder.add_restarts(restarts);
    builder.add_pauses(pauses);
    let (splits, one_way) = (builder.rng.usize(..3), builder.rng.bool());
    builder.add_cuts_between_sides(splits, one_way);
    let flaps = builder.rng.usize(..8);
    builder.add_flaps(flaps);
    if builder.rng.f64() < 0.2 {
        let at = builder.random_time();
        (0..builder.plan.nodes).for_each(|node| builder.act(at, Act::Crash(node)));
    }
}

/// Thousands of requests on one key. That history is too long for the checker's general search, and exercises its
/// faster algorithm for unique values (`linearizable::zones`).
fn log_long(builder: &mut PlanBuilder) {
    builder.set_up_cluster(Mode::Strong);
    builder.plan.encode = false;
    builder.plan.faults_end = MS * 10_000;
    for number in 0..builder.rng.usize(3_000..6_000) {
        let (at, node, key) = (builder.random_time(), builder.any_node(), b"p0".to_vec());
        let request = if builder.rng.bool() {
            ClientRequest::Get(key)
        } else {
            ClientRequest::Set(key, format!("v{number}").into_bytes())
        };
        builder.act(at, Act::Ask { node, requests: vec![request] });
    }
    let restarts = builder.rng.usize(1..8);
    builder.add_restarts(restarts);
}

/// Bursts of writes at one node. Log slots then commit back to back, which makes the primary contact only a majority of
/// the voters (`strong::batching`). In each burst one or two nodes crash, and reads at random nodes follow.
fn log_busy(builder: &mut PlanBuilder) {
    const WRITES: u32 = 300;
    const WRITE_INTERVAL: Duration = Duration::from_micros(500);
    builder.set_up_cluster(Mode::Strong);
    builder.link.latency = Duration::from_micros(builder.rng.u64(20..300));
    builder.link.jitter = builder.link.latency / 4;
    builder.link.loss = [0.0, 0.0, 0.01][builder.rng.usize(..3)];
    builder.plan.faults_end = 6_000 * MS;
    for burst in 0..4 {
        let (burst_start, node) = (burst * 1_500 * MS, builder.any_node());
        for number in 0..WRITES {
            let set = ClientRequest::Set(b"p0".to_vec(), format!("v{burst}.{number}").into_bytes());
            builder
                .act(burst_start + number * WRITE_INTERVAL, Act::Ask { node, requests: vec![set] });
        }
        let at = burst_start + builder.rng.u32(WRITES / 2..WRITES) * WRITE_INTERVAL;
        for _ in 0..builder.rng.usize(1..3) {
            let victim = builder.any_node();
            builder.add_outage(at, Act::Crash(victim), Act::Restart(victim), 1..500);
        }
        for delay_ms in [0, 2, 50, 800] {
            let (node, requests) = (builder.any_node(), vec![ClientRequest::Get(b"p0".to_vec())]);
            builder.act(at + delay_ms * MS, Act::Ask { node, requests });
        }
    }
}

/// Links drop, duplicate and reorder messages, which QUIC would hide.
fn log_lossy(builder: &mut PlanBuilder) {
    builder.set_up_cluster(Mode::Strong);
    builder.link.loss = 0.3 * builder.rng.f64();
    builder.link.duplicate = 0.3 * builder.rng.f64();
    builder.link.reorder = 0.3 * builder.rng.f64();
    let requests = builder.rng.usize(60..200);
    builder.add_linearizable_load(requests);
    let restarts = builder.rng.usize(..3);
    builder.add_restarts(restarts);
}

/// The nodes crash and restart one after another, while the others keep serving.
fn log_flip_flop(builder: &mut PlanBuilder) {
    builder.set_up_cluster(Mode::Strong);
    builder.add_slow_disks();
    let mut at = 200 * MS;
    for round in 0..FLIP_FLOP_CRASHES {
        let node = round % builder.plan.nodes;
        let downtime = MS * builder.rng.u32(50..400);
        builder.act(at, Act::Crash(node));
        builder.act(at + downtime, Act::Restart(node));
        at += downtime + MS * builder.rng.u32(100..800);
    }
    builder.plan.faults_end = at;
    // Several requests fall into each outage.
    builder.add_linearizable_load(10 * FLIP_FLOP_CRASHES);
}

/// One voter bootstraps the log. The other nodes join one after another, and then all but one leave.
fn log_grows(builder: &mut PlanBuilder) {
    builder.set_up_cluster(Mode::Strong);
    builder.plan.set_nodes(builder.nodes_wanted.unwrap_or(5));
    if let Some(strong) = &mut builder.plan.settings.strong {
        // The first node bootstraps with this target, although it is alone.
        strong.voters = 5;
    }
    // All nodes but the first begin stopped and with empty disks, so that they later start as new members.
    builder.plan.warm_up = Duration::ZERO;
    let mut others: Vec<_> = (1..builder.plan.nodes).collect();
    for node in &others {
        builder.act(Duration::ZERO, Act::Crash(*node));
        builder.act(Duration::ZERO, Act::Wipe(*node));
    }
    let requests = vec![ClientRequest::Switch { to: Mode::Strong, without: Vec::new() }];
    builder.act(MS, Act::Ask { node: 0, requests });
    builder.add_slow_disks();
    let mut at = 500 * MS;
    builder.rng.shuffle(&mut others);
    for node in &others {
        builder.act(at, Act::Restart(*node));
        at += MS * builder.rng.u32(10..3_000);
    }
    at += 3_000 * MS;
    others.push(0);
    builder.rng.shuffle(&mut others);
    // All nodes but a random one leave.
    for node in others.into_iter().skip(1) {
        builder.act(at, Act::Leave(node));
        at += MS * builder.rng.u32(2_000..5_000);
        builder.act(at, Act::FinishLeave(node));
        at += 1_000 * MS;
    }
    builder.plan.faults_end = at + MS;
    let requests = builder.rng.usize(200..500);
    builder.add_linearizable_load(requests);
    let restarts = [0, 0, 1, 3][builder.rng.usize(..4)];
    builder.add_restarts(restarts);
}

/// One node after another loses its voter membership: it comes back without its disk, with an old one, or retired.
fn log_voters(builder: &mut PlanBuilder) {
    builder.set_up_cluster(Mode::Strong);
    builder.add_slow_disks();
    let requests = builder.rng.usize(60..200);
    builder.add_linearizable_load(requests);
    let voters = builder.plan.settings.strong.map_or(1, |strong| strong.voters);
    if voters < 3 {
        // No other node could replace the data of a sole voter, so add no fault.
        return;
    }
    // One loss at a time: each node is a voter again well before the next loss.
    let mut at = builder.random_time() / 4;
    while at + RECOVERY_TIME < builder.plan.faults_end.max(9_000 * MS) {
        let loss = VOTER_LOSSES[builder.rng.usize(..3)];
        builder.add_voter_loss(at, loss);
        at += RECOVERY_TIME;
    }
    builder.plan.faults_end = builder.plan.faults_end.max(at);
}

/// Switches both ways. The only fault is that some runs have slow disks.
fn toggle(builder: &mut PlanBuilder) {
    builder.set_up_in_either_mode();
    builder.add_slow_disks();
    let (writes, times) = (builder.rng.usize(50..200), builder.rng.usize(2..20));
    builder.add_single_writer_load(writes);
    builder.add_switches(times);
}

/// Switches both ways under crashes, pauses, cuts and message loss.
fn toggle_crash(builder: &mut PlanBuilder) {
    toggle(builder);
    // Add more switches, because many requests have no effect: the cluster is already in that mode, or their node is
    // down.
    let extra_switches = builder.rng.usize(10..30);
    builder.add_switches(extra_switches);
    // This scenario does not test the loss of unsynced eventual writes.
    builder.plan.settings.durability = Durability::Always;
    let (restarts, pauses) = (builder.rng.usize(..4), builder.rng.usize(..2));
    builder.add_restarts(restarts);
    builder.add_pauses(pauses);
    let (splits, one_way) = (builder.rng.usize(..2), builder.rng.bool());
    builder.add_cuts_between_sides(splits, one_way);
    let flaps = builder.rng.usize(..5);
    builder.add_flaps(flaps);
    builder.link.loss = [0.0, 0.0, 0.1][builder.rng.usize(..3)];
}

/// A member is away while the others switch without it.
fn toggle_without(builder: &mut PlanBuilder) {
    builder.set_up_cluster(Mode::Eventual);
    builder.plan.settings.durability = Durability::Always;
    if builder.plan.nodes < 3 {
        builder.plan.set_nodes(builder.nodes_wanted.unwrap_or(3));
    }
    let writes = builder.rng.usize(50..200);
    builder.add_single_writer_load(writes);
    let (node, at) = (builder.any_node(), builder.random_time() / 2);
    let others: Vec<_> = (0..builder.plan.nodes).filter(|other| *other != node).collect();
    if others.is_empty() {
        return;
    }
    let requester = others[builder.rng.usize(..others.len())];
    if builder.rng.bool() {
        let (from, to) = (vec![node], others);
        builder.act(at, Act::Cut { from, to, one_way: false });
    } else {
        builder.act(at, Act::Crash(node));
    }
    // Switch once the absence has been detected.
    let detected_at = at + builder.plan.detection * 3;
    let requests = vec![ClientRequest::Switch { to: Mode::Strong, without: vec![node] }];
    builder.act(detected_at, Act::Ask { node: requester, requests });
    builder.plan.faults_end = builder.plan.faults_end.max(detected_at + 2_000 * MS);
    let times = builder.rng.usize(..3);
    builder.add_switches(times);
}

/// Keys expire while the mode is switched occasionally. The run is long enough for them to be purged.
fn toggle_deadlines(builder: &mut PlanBuilder) {
    builder.set_up_in_either_mode();
    builder.plan.settings.durability = Durability::Always;
    builder.plan.settings.interval = MS * [200, 500, 1_000][builder.rng.usize(..3)];
    builder.plan.faults_end = MS * builder.rng.u32(80_000..160_000);
    builder.plan.encode = false;
    let (writes, requests, keys) =
        (builder.rng.usize(1..20), builder.rng.usize(10..150), builder.rng.usize(1..10));
    builder.add_single_writer_load(writes);
    builder.add_expiry_load(requests, keys);
    let times = builder.rng.usize(..4);
    builder.add_switches(times);
    for _ in 0..builder.rng.usize(..4) {
        let kind = builder.rng.usize(..4);
        builder.add_common_fault(kind);
    }
    builder.end_after_last_act();
}

/// A few requests and a few faults, none of which loses a disk or removes a voter.
fn log_brief(builder: &mut PlanBuilder) {
    builder.set_up_cluster(Mode::Strong);
    builder.set_up_brief_run();
    for _ in 0..builder.rng.usize(1..5) {
        // 0 to 3 are the kinds of `add_common_fault`.
        match builder.rng.usize(..5) {
            4 => builder.add_pauses(1),
            kind => builder.add_common_fault(kind),
        }
    }
    builder.end_after_last_act();
}

/// A node loses its voter membership, with a few other faults around that time.
fn voters_brief(builder: &mut PlanBuilder) {
    builder.set_up_cluster(Mode::Strong);
    if let Some(strong) = builder.plan.settings.strong.as_mut().filter(|strong| strong.voters < 3) {
        let nodes = builder.nodes_wanted.unwrap_or(3);
        strong.voters = 3.min(nodes);
        builder.plan.set_nodes(nodes);
    }
    builder.set_up_brief_run();
    let (at, loss) = (builder.random_time(), VOTER_LOSSES[builder.rng.usize(..3)]);
    builder.add_voter_loss(at, loss);
    // A node learns that its disk is old only from peers that it reaches, so `OldDisk` gets no other fault. The other
    // two kinds of loss get further faults, but never a resync: that would take a second voter out of service, and the
    // remaining ones would not be a majority.
    let faults = if loss == VoterLoss::OldDisk { 0 } else { builder.rng.usize(..4) };
    for _ in 0..faults {
        match builder.rng.usize(..5) {
            // After a disk is lost, both remaining voters are needed, so none may leave.
            3 if loss != VoterLoss::EmptyDisk => builder.add_departure(),
            4 => {
                // A non-voting node starts with an empty disk meanwhile.
                let (node, at) = (builder.plan.nodes - 1, builder.random_time());
                let voters = builder.plan.settings.strong.map_or(0, |strong| strong.voters);
                if node >= voters {
                    builder.act(Duration::ZERO, Act::Crash(node));
                    builder.act(Duration::ZERO, Act::Wipe(node));
                    builder.act(at, Act::Restart(node));
                }
            }
            // `kind % 3` excludes kind 3, the resync.
            kind => builder.add_common_fault(kind % 3),
        }
    }
    builder.end_after_last_act();
}

/// A few writes, a few switches, and a few faults. No disk is lost.
fn toggle_brief(builder: &mut PlanBuilder) {
    builder.set_up_in_either_mode();
    builder.plan.settings.durability = Durability::Always;
    builder.shorten_run();
    builder.plan.settings.retire_after = MS * [1_000, 100_000][builder.rng.usize(..2)];
    let writes = builder.rng.usize(4..20);
    builder.add_single_writer_load(writes);
    builder.make_load_bursty();
    let times = builder.rng.usize(1..4);
    builder.add_switches(times);
    // Pauses and departures are not mixed: a paused node would miss `Act::FinishLeave`, and never finish leaving.
    let allows_departures = builder.rng.bool();
    for _ in 0..builder.rng.usize(1..4) {
        // 0 to 3 are the kinds of `add_common_fault`.
        match builder.rng.usize(..6) {
            4 => builder.add_absence(),
            5 if !allows_departures => builder.add_pauses(1),
            5 => builder.add_departure(),
            kind => builder.add_common_fault(kind),
        }
    }
    builder.end_after_last_act();
}

impl PlanBuilder {
    /// Stops a random node, which has lost its voter membership when it returns.
    fn add_voter_loss(&mut self, at: Duration, loss: VoterLoss) {
        let node = self.any_node();
        match loss {
            VoterLoss::EmptyDisk => {
                self.act(at, Act::Crash(node));
                self.act(at + 5 * MS, Act::Wipe(node));
                let downtime = MS * self.rng.u32(10..500);
                self.act(at + downtime.max(10 * MS), Act::Restart(node));
            }
            VoterLoss::OldDisk => {
                self.act(at, Act::Copy(node));
                let crash_at = at + MS * self.rng.u32(10..1_000);
                self.act(crash_at, Act::Crash(node));
                self.act(crash_at + 5 * MS, Act::BringBack(node));
                self.act(crash_at + 10 * MS, Act::Restart(node));
            }
            VoterLoss::Retired => {
                self.act(at, Act::Crash(node));
                let next_node = (node + 1) % self.plan.nodes;
                self.act(at + RETIREMENT_DELAY, Act::Retire { node: next_node, member: node });
                self.act(at + 4_000 * MS, Act::Restart(node));
            }
        }
    }

    /// Makes the run cheap: its faults end within seconds, and messages are not encoded.
    pub(super) fn shorten_run(&mut self) {
        self.plan.settings.interval = MS * [200, 500][self.rng.usize(..2)];
        self.plan.faults_end = MS * self.rng.u32(1_000..6_000);
        self.plan.encode = false;
    }

    /// Sets up a short run with a few bursts of requests.
    fn set_up_brief_run(&mut self) {
        self.shorten_run();
        let requests = self.rng.usize(5..30);
        self.add_linearizable_load(requests);
        self.make_load_bursty();
    }

    /// Adds one of the four faults that the short scenarios share. `kind` is 0 for a restart, 1 for a partition, 2 for
    /// a one-way partition, and 3 for a resync.
    pub(super) fn add_common_fault(&mut self, kind: usize) {
        match kind {
            0 => self.add_restarts(1),
            1 => self.add_splits(1),
            2 => self.add_one_way_splits(1),
            _ => self.add_resync(),
        }
    }

    /// Makes a random member leave the cluster.
    fn add_departure(&mut self) {
        let (at, node) = (self.random_time(), self.any_node());
        self.add_outage(at, Act::Leave(node), Act::FinishLeave(node), 10..2_000);
    }

    /// Extends `faults_end` past the last act, so that all acts precede the final checks.
    pub(super) fn end_after_last_act(&mut self) {
        let last = self.plan.acts.iter().map(|(at, _)| *at).max();
        self.plan.faults_end = self.plan.faults_end.max(last.unwrap_or_default() + MS);
    }

    /// Sets up a cluster that starts in either mode and may switch. Acknowledged writes must survive in both modes.
    fn set_up_in_either_mode(&mut self) {
        let initial_mode = if self.rng.bool() { Mode::Strong } else { Mode::Eventual };
        self.set_up_cluster(initial_mode);
        if let Some(strong) = &mut self.plan.settings.strong {
            strong.is_judged = false;
        }
    }
}
