//! Fault scenarios for clusters in strong mode, and for clusters that switch modes.
//!
//! Clients at all nodes send requests on a few keys, of the kinds that the linearizability checker supports; see
//! [`judged`](crate::sim::judged). In scenarios that switch, each key is written once or through one node only, and a
//! write that was acknowledged in either mode must survive.

use std::time::Duration;

use super::{Draft, MS, Scenario};
use crate::protocol::config::Durability;
use crate::protocol::operation::Mode;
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
enum Loss {
    /// It comes back with an empty disk.
    Disk,
    /// It comes back with an old copy of its disk.
    Records,
    /// It was retired meanwhile.
    Membership,
}

const LOSSES: [Loss; 3] = [Loss::Disk, Loss::Records, Loss::Membership];

/// The number of crashes in `log-flip-flop`.
const FLIP_FLOPS: usize = 100;

impl Draft {
    /// Sets up a cluster with an odd number of voters, and possibly non-voting members. `starts` says whether it starts
    /// in strong mode.
    pub(super) fn strong(&mut self, starts: bool) {
        let voters = [1, 3, 3, 3, 5][self.random.usize(..5)];
        let learners = [0, 0, 1, 2][self.random.usize(..4)];
        self.plan.nodes = self.nodes_wanted.unwrap_or(voters + learners);
        let voters = voters.min(self.plan.nodes);
        let settings = &mut self.plan.settings;
        settings.strong = Some(StrongSettings { starts, voters, is_judged: starts });
        settings.durability =
            if self.random.bool() { Durability::Always } else { Durability::Interval };
        settings.delta_bytes_max = settings.delta_bytes_max.max(1_000);
        settings.interval = MS * [50, 100, 200, 500][self.random.usize(..4)];
        self.plan.detection = MS * self.random.u32(200..1_500);
        self.plan.warm_up = 3_000 * MS;
        self.plan.faults_end = MS * self.random.u32(3_000..12_000);
        self.link.latency = self.link.latency.min(10 * MS);
        self.link.jitter = self.link.jitter.min(self.link.latency);
    }

    /// Gives some nodes slow disks, in some runs.
    fn slow_disks(&mut self) {
        if self.random.f64() < 0.3 {
            let nodes = self.some_nodes();
            nodes.into_iter().for_each(|node| self.act(Duration::ZERO, Act::SlowDisk(node)));
        }
    }

    /// Adds requests on a few keys. A key's first letter gives its use: `p` for plain values, `n` for counters, and `g`
    /// for `SET NX` and deletes.
    fn judged_load(&mut self, requests: usize) {
        let keys = self.random.usize(1..4);
        for number in 0..requests {
            let (at, node) = (self.instant(), self.any_node());
            let count = if self.random.f64() < 0.1 { self.random.usize(2..5) } else { 1 };
            let request = |part: usize| {
                let at = self.random.usize(..keys);
                let reads = self.random.f64() < 0.4;
                let value = format!("v{number}.{part}").into_bytes();
                match self.random.usize(..8) {
                    0 => {
                        let key = format!("n{at}").into_bytes();
                        if reads { ClientRequest::Get(key) } else { ClientRequest::Increment(key) }
                    }
                    1 => {
                        let key = format!("g{at}").into_bytes();
                        match self.random.usize(..4) {
                            0 => ClientRequest::Delete(vec![key]),
                            1 => ClientRequest::Get(key),
                            _ => ClientRequest::SetAbsent(key, value),
                        }
                    }
                    _ => {
                        let key = format!("p{at}").into_bytes();
                        match reads {
                            true => ClientRequest::Get(key),
                            false => ClientRequest::Set(key, value),
                        }
                    }
                }
            };
            let requests = (0..count).map(request).collect();
            self.act(at, Act::Ask { node, requests });
        }
    }

    /// Adds writes. Half of them have a unique key, and the rest a key that only their node's clients write.
    fn kept_load(&mut self, writes: usize) {
        for number in 0..writes {
            let (at, node) = (self.instant(), self.any_node());
            let key = if number % 2 == 0 { format!("k{number}") } else { format!("n{node}") };
            let (key, value) = (key.into_bytes(), format!("v{number}").into_bytes());
            self.act(at, Act::Ask { node, requests: vec![ClientRequest::Set(key, value)] });
        }
    }

    pub(super) fn switches(&mut self, times: usize) {
        for _ in 0..times {
            let (at, node) = (self.instant(), self.any_node());
            let to = if self.random.bool() { Mode::Strong } else { Mode::Eventual };
            let requests = vec![ClientRequest::Switch { to, without: Vec::new() }];
            self.act(at, Act::Ask { node, requests });
        }
    }
}

fn log_away(draft: &mut Draft) {
    draft.strong(true);
    draft.plan.add_long_absences(&mut draft.random);
    draft.judged_load(60);
}

/// Two or three nodes with a single voter. The voter's disk stays intact, so every acknowledged write must survive its
/// resync.
fn log_alone(draft: &mut Draft) {
    draft.strong(true);
    let two_or_three = draft.random.usize(2..4);
    draft.plan.nodes = draft.nodes_wanted.unwrap_or(two_or_three);
    if let Some(strong) = &mut draft.plan.settings.strong {
        // Asking for two voters gives one, because an even number tolerates no more failures than the odd number below
        // it.
        strong.voters = 2.min(draft.plan.nodes);
    }
    let requests = draft.random.usize(60..200);
    draft.judged_load(requests);
    let mut at = draft.instant() / 4;
    while at + 6_000 * MS < draft.plan.faults_end.max(15_000 * MS) {
        let node = draft.any_node();
        match draft.random.usize(..3) {
            0 => {
                draft.act(at, Act::Rebuild(node));
                if draft.random.bool() {
                    let later = at + MS * draft.random.u32(1..300);
                    draft.outage(later, Act::Crash(node), Act::Restart(node), 1..1_000);
                }
            }
            1 => {
                draft.act(at, Act::Crash(node));
                let by = (node + 1) % draft.plan.nodes;
                draft.act(at + 1_800 * MS, Act::Retire { node: by, member: node });
                draft.act(at + 3_000 * MS, Act::Restart(node));
            }
            _ => {
                draft.act(at, Act::Rebuild(node));
                let other = draft.any_node();
                let dies = at + MS * draft.random.u32(1..100);
                draft.outage(dies, Act::Crash(other), Act::Restart(other), 1..2_000);
            }
        }
        at += 6_000 * MS;
    }
    draft.plan.faults_end = draft.plan.faults_end.max(at);
}

/// A random mix of all the faults that the log must survive.
fn log(draft: &mut Draft) {
    draft.strong(true);
    draft.slow_disks();
    let requests = draft.random.usize(60..250);
    draft.judged_load(requests);
    let (restarts, pauses) = (draft.random.usize(..5), draft.random.usize(..3));
    draft.restarts(restarts);
    draft.pauses(pauses);
    let (splits, one_way) = (draft.random.usize(..3), draft.random.bool());
    draft.splits(splits, one_way);
    let flaps = draft.random.usize(..8);
    draft.flaps(flaps);
    if draft.random.f64() < 0.2 {
        let at = draft.instant();
        (0..draft.plan.nodes).for_each(|node| draft.act(at, Act::Crash(node)));
    }
}

/// A history of one key that is too long for the linearizability search, and needs the zone algorithm.
fn log_long(draft: &mut Draft) {
    draft.strong(true);
    draft.plan.encode = false;
    draft.plan.faults_end = MS * 10_000;
    for number in 0..draft.random.usize(3_000..6_000) {
        let (at, node, key) = (draft.instant(), draft.any_node(), b"p0".to_vec());
        let request = match draft.random.bool() {
            true => ClientRequest::Get(key),
            false => ClientRequest::Set(key, format!("v{number}").into_bytes()),
        };
        draft.act(at, Act::Ask { node, requests: vec![request] });
    }
    let restarts = draft.random.usize(1..8);
    draft.restarts(restarts);
}

/// Bursts of writes at one node, during which the primary asks only a majority. Each burst has a crash, followed by
/// reads at random nodes.
fn log_busy(draft: &mut Draft) {
    const WRITES: u32 = 300;
    const PAUSE: Duration = Duration::from_micros(500);
    draft.strong(true);
    draft.link.latency = Duration::from_micros(draft.random.u64(20..300));
    draft.link.jitter = draft.link.latency / 4;
    draft.link.loss = [0.0, 0.0, 0.01][draft.random.usize(..3)];
    draft.plan.faults_end = 6_000 * MS;
    for burst in 0..4 {
        let (began, node) = (burst * 1_500 * MS, draft.any_node());
        for number in 0..WRITES {
            let set = ClientRequest::Set(b"p0".to_vec(), format!("v{burst}.{number}").into_bytes());
            draft.act(began + number * PAUSE, Act::Ask { node, requests: vec![set] });
        }
        let at = began + draft.random.u32(WRITES / 2..WRITES) * PAUSE;
        for _ in 0..draft.random.usize(1..3) {
            let dies = draft.any_node();
            draft.outage(at, Act::Crash(dies), Act::Restart(dies), 1..500);
        }
        for later in [0, 2, 50, 800] {
            let (node, requests) = (draft.any_node(), vec![ClientRequest::Get(b"p0".to_vec())]);
            draft.act(at + later * MS, Act::Ask { node, requests });
        }
    }
}

/// Links drop, duplicate and reorder messages, which QUIC would hide.
fn log_lossy(draft: &mut Draft) {
    draft.strong(true);
    draft.link.loss = 0.3 * draft.random.f64();
    draft.link.duplicate = 0.3 * draft.random.f64();
    draft.link.reorder = 0.3 * draft.random.f64();
    let requests = draft.random.usize(60..200);
    draft.judged_load(requests);
    let restarts = draft.random.usize(..3);
    draft.restarts(restarts);
}

/// The nodes crash and restart one after another, while the others keep serving.
fn log_flip_flop(draft: &mut Draft) {
    draft.strong(true);
    draft.slow_disks();
    let mut at = 200 * MS;
    for round in 0..FLIP_FLOPS {
        let node = round % draft.plan.nodes;
        let away = MS * draft.random.u32(50..400);
        draft.act(at, Act::Crash(node));
        draft.act(at + away, Act::Restart(node));
        at += away + MS * draft.random.u32(100..800);
    }
    draft.plan.faults_end = at;
    // Several requests fall into each outage.
    draft.judged_load(10 * FLIP_FLOPS);
}

/// One voter bootstraps the log. The other nodes join one after another, and then all but one leave.
fn log_grows(draft: &mut Draft) {
    draft.strong(true);
    draft.plan.nodes = draft.nodes_wanted.unwrap_or(5);
    if let Some(strong) = &mut draft.plan.settings.strong {
        // The first node bootstraps with this target, although it is alone.
        strong.voters = 5;
    }
    draft.plan.warm_up = Duration::ZERO;
    let mut others: Vec<_> = (1..draft.plan.nodes).collect();
    for node in &others {
        draft.act(Duration::ZERO, Act::Crash(*node));
        draft.act(Duration::ZERO, Act::Wipe(*node));
    }
    let requests = vec![ClientRequest::Switch { to: Mode::Strong, without: Vec::new() }];
    draft.act(MS, Act::Ask { node: 0, requests });
    draft.slow_disks();
    let mut at = 500 * MS;
    draft.random.shuffle(&mut others);
    for node in &others {
        draft.act(at, Act::Restart(*node));
        at += MS * draft.random.u32(10..3_000);
    }
    at += 3_000 * MS;
    others.push(0);
    draft.random.shuffle(&mut others);
    for node in others.into_iter().skip(1) {
        draft.act(at, Act::Leave(node));
        at += MS * draft.random.u32(2_000..5_000);
        draft.act(at, Act::Go(node));
        at += 1_000 * MS;
    }
    draft.plan.faults_end = at + MS;
    let requests = draft.random.usize(200..500);
    draft.judged_load(requests);
    let restarts = [0, 0, 1, 3][draft.random.usize(..4)];
    draft.restarts(restarts);
}

/// A minority of the voters comes back without its disk, or with an old one.
fn log_voters(draft: &mut Draft) {
    draft.strong(true);
    draft.slow_disks();
    let requests = draft.random.usize(60..200);
    draft.judged_load(requests);
    let voters = draft.plan.settings.strong.map_or(1, |strong| strong.voters);
    if voters < 3 {
        // No other node could replace the data of a sole voter.
        return;
    }
    // One loss at a time: each node is a voter again well before the next loss.
    let mut at = draft.instant() / 4;
    while at + 6_000 * MS < draft.plan.faults_end.max(9_000 * MS) {
        let loss = LOSSES[draft.random.usize(..3)];
        draft.lose_vote(at, loss);
        at += 6_000 * MS;
    }
    draft.plan.faults_end = draft.plan.faults_end.max(at);
}

/// Switches both ways, and nothing else goes wrong.
fn toggle(draft: &mut Draft) {
    draft.either_mode();
    draft.slow_disks();
    let (writes, times) = (draft.random.usize(50..200), draft.random.usize(2..20));
    draft.kept_load(writes);
    draft.switches(times);
}

/// Switches both ways under crashes, pauses, cuts and message loss.
fn toggle_crash(draft: &mut Draft) {
    toggle(draft);
    // Many requests have no effect, because the cluster is already in that mode or their node is down.
    let more = draft.random.usize(10..30);
    draft.switches(more);
    // This scenario does not test the loss of unsynced eventual writes.
    draft.plan.settings.durability = Durability::Always;
    let (restarts, pauses) = (draft.random.usize(..4), draft.random.usize(..2));
    draft.restarts(restarts);
    draft.pauses(pauses);
    let (splits, one_way) = (draft.random.usize(..2), draft.random.bool());
    draft.splits(splits, one_way);
    let flaps = draft.random.usize(..5);
    draft.flaps(flaps);
    draft.link.loss = [0.0, 0.0, 0.1][draft.random.usize(..3)];
}

/// A member is away while the others switch without it.
fn toggle_without(draft: &mut Draft) {
    draft.strong(false);
    draft.plan.settings.durability = Durability::Always;
    if draft.plan.nodes < 3 {
        draft.plan.nodes = draft.nodes_wanted.unwrap_or(3);
    }
    let writes = draft.random.usize(50..200);
    draft.kept_load(writes);
    let (node, at) = (draft.any_node(), draft.instant() / 2);
    let others: Vec<_> = (0..draft.plan.nodes).filter(|other| *other != node).collect();
    if others.is_empty() {
        return;
    }
    let asked = others[draft.random.usize(..others.len())];
    if draft.random.bool() {
        let (from, to) = (vec![node], others);
        draft.act(at, Act::Cut { from, to, one_way: false });
    } else {
        draft.act(at, Act::Crash(node));
    }
    // Switch once the absence has been detected.
    let noticed = at + draft.plan.detection * 3;
    let requests = vec![ClientRequest::Switch { to: Mode::Strong, without: vec![node] }];
    draft.act(noticed, Act::Ask { node: asked, requests });
    draft.plan.faults_end = draft.plan.faults_end.max(noticed + 2_000 * MS);
    let times = draft.random.usize(..3);
    draft.switches(times);
}

/// Keys expire while the mode is switched occasionally. The run is long enough for them to be purged.
fn toggle_deadlines(draft: &mut Draft) {
    draft.either_mode();
    draft.plan.settings.durability = Durability::Always;
    draft.plan.settings.interval = MS * [200, 500, 1_000][draft.random.usize(..3)];
    draft.plan.faults_end = MS * draft.random.u32(80_000..160_000);
    draft.plan.encode = false;
    let (writes, requests, keys) =
        (draft.random.usize(1..20), draft.random.usize(10..150), draft.random.usize(1..10));
    draft.kept_load(writes);
    draft.ending_load(requests, keys);
    let times = draft.random.usize(..4);
    draft.switches(times);
    for _ in 0..draft.random.usize(..4) {
        let which = draft.random.usize(..4);
        draft.mishap(which);
    }
    draft.end_after_all();
}

/// A few requests and a few faults, none of which loses a disk or removes a voter.
fn log_brief(draft: &mut Draft) {
    draft.strong(true);
    draft.brief_load();
    for _ in 0..draft.random.usize(1..5) {
        match draft.random.usize(..5) {
            4 => draft.pauses(1),
            which => draft.mishap(which),
        }
    }
    draft.end_after_all();
}

/// A node loses its voter membership, with a few other faults around that time.
fn voters_brief(draft: &mut Draft) {
    draft.strong(true);
    if let Some(strong) = draft.plan.settings.strong.as_mut().filter(|strong| strong.voters < 3) {
        draft.plan.nodes = draft.nodes_wanted.unwrap_or(3);
        strong.voters = 3.min(draft.plan.nodes);
    }
    draft.brief_load();
    let (at, loss) = (draft.instant(), LOSSES[draft.random.usize(..3)]);
    draft.lose_vote(at, loss);
    // Only reachable peers can detect an old disk, so that case gets no other fault. No other node resyncs either,
    // because the remaining voters would not be a majority.
    let mishaps = if loss == Loss::Records { 0 } else { draft.random.usize(..4) };
    for _ in 0..mishaps {
        match draft.random.usize(..5) {
            // After a disk is lost, both remaining voters are needed.
            3 if loss != Loss::Disk => draft.departure(),
            4 => {
                // A non-voting node starts with an empty disk meanwhile.
                let (node, at) = (draft.plan.nodes - 1, draft.instant());
                let voters = draft.plan.settings.strong.map_or(0, |strong| strong.voters);
                if node >= voters {
                    draft.act(Duration::ZERO, Act::Crash(node));
                    draft.act(Duration::ZERO, Act::Wipe(node));
                    draft.act(at, Act::Restart(node));
                }
            }
            which => draft.mishap(which % 3),
        }
    }
    draft.end_after_all();
}

/// A few writes, a few switches, and a few faults of any kind.
fn toggle_brief(draft: &mut Draft) {
    draft.either_mode();
    draft.plan.settings.durability = Durability::Always;
    draft.brief();
    draft.plan.settings.retire_after = MS * [1_000, 100_000][draft.random.usize(..2)];
    let writes = draft.random.usize(4..20);
    draft.kept_load(writes);
    draft.gather_load();
    let times = draft.random.usize(1..4);
    draft.switches(times);
    // Pauses and departures are not mixed: a paused node would miss `Act::Go`, and never finish leaving.
    let some_leave = draft.random.bool();
    for _ in 0..draft.random.usize(1..4) {
        match draft.random.usize(..6) {
            4 => draft.absence(),
            5 if !some_leave => draft.pauses(1),
            5 => draft.departure(),
            which => draft.mishap(which),
        }
    }
    draft.end_after_all();
}

impl Draft {
    /// Stops a random node, which has lost its voter membership when it returns.
    fn lose_vote(&mut self, at: Duration, loss: Loss) {
        let node = self.any_node();
        match loss {
            Loss::Disk => {
                self.act(at, Act::Crash(node));
                self.act(at + 5 * MS, Act::Wipe(node));
                let away = MS * self.random.u32(10..500);
                self.act(at + away.max(10 * MS), Act::Restart(node));
            }
            Loss::Records => {
                self.act(at, Act::Copy(node));
                let later = at + MS * self.random.u32(10..1_000);
                self.act(later, Act::Crash(node));
                self.act(later + 5 * MS, Act::BringBack(node));
                self.act(later + 10 * MS, Act::Restart(node));
            }
            Loss::Membership => {
                self.act(at, Act::Crash(node));
                let by = (node + 1) % self.plan.nodes;
                self.act(at + 1_800 * MS, Act::Retire { node: by, member: node });
                self.act(at + 4_000 * MS, Act::Restart(node));
            }
        }
    }

    /// Makes the run cheap: it lasts seconds instead of minutes, and messages are not decoded.
    pub(super) fn brief(&mut self) {
        self.plan.settings.interval = MS * [200, 500][self.random.usize(..2)];
        self.plan.faults_end = MS * self.random.u32(1_000..6_000);
        self.plan.encode = false;
    }

    /// Sets up a short run with a few bursts of requests.
    fn brief_load(&mut self) {
        self.brief();
        let requests = self.random.usize(5..30);
        self.judged_load(requests);
        self.gather_load();
    }

    /// Adds one of the four faults that the short scenarios share: a restart, a partition, a one-way partition or a
    /// resync.
    pub(super) fn mishap(&mut self, which: usize) {
        match which {
            0 => self.restarts(1),
            1 => self.splits(1, false),
            2 => self.splits(1, true),
            _ => self.rebuild(),
        }
    }

    /// A member leaves.
    fn departure(&mut self) {
        let (at, node) = (self.instant(), self.any_node());
        self.outage(at, Act::Leave(node), Act::Go(node), 10..2_000);
    }

    /// Extends `faults_end` past the last act, so that all acts precede the final checks.
    pub(super) fn end_after_all(&mut self) {
        let last = self.plan.acts.iter().map(|(at, _)| *at).max();
        self.plan.faults_end = self.plan.faults_end.max(last.unwrap_or_default() + MS);
    }

    /// Sets up a cluster that starts in either mode and may switch. Acknowledged writes must survive in both modes.
    fn either_mode(&mut self) {
        let starts = self.random.bool();
        self.strong(starts);
        if let Some(strong) = &mut self.plan.settings.strong {
            strong.is_judged = false;
        }
    }
}
