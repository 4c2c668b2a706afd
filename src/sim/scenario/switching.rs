//! One scenario for each hazard in a switch to strong mode.
//!
//! All begin in eventual mode, with clients that write, delete, read and take locks. A switch to strong mode follows,
//! and possibly further switches.
//!
//! The time of a switch's step is not known in advance, so most faults are added as *triggers* (`Turn`s; see
//! [`turns`](crate::sim::turns)). A trigger is a list of acts that begins when a message of a given `Step` arrives, and
//! the acts' times count from then. Its `Whom` selects a participant of the switch, such as the primary. In the acts,
//! node 0 means that participant, node 1 the next node, and so on.

use std::time::Duration;

use super::{MS, PlanBuilder, Scenario};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::config::Durability;
use crate::sim::plan::{Act, ClientRequest, Step, Turn, Whom};

/// The scenarios that disturb a mode switch. Those of [`STRONG`](super::STRONG) that begin with `toggle` complement
/// them: left-out members keep writing, keys expire, and the mode is switched many times while nodes crash.
pub const SWITCHING: &[Scenario] = &[
    Scenario {
        name: "switch-straggler",
        about: "messages sent before a fence arrive long after it",
        draw: straggler,
    },
    Scenario {
        name: "switch-unsynced",
        about: "members die between their fence and its sync",
        draw: unsynced,
    },
    Scenario {
        name: "switch-old-epoch",
        about: "a member dies when it is fenced, and comes back alone in the epoch that has ended",
        draw: old_epoch,
    },
    Scenario {
        name: "switch-primary",
        about: "the primary or the switch coordinator dies or freezes at any step",
        draw: primary,
    },
    Scenario {
        name: "switch-answers",
        about: "answers of fenced members are lost, duplicated and late",
        draw: answers,
    },
    Scenario {
        name: "switch-counter",
        about: "the Lamport counter of an old write is far ahead of all others",
        draw: counter,
    },
    Scenario {
        name: "switch-locks",
        about: "clients take locks as soon as strong mode begins, at voters that lack earlier writes",
        draw: locks,
    },
    Scenario {
        name: "switch-deletes",
        about: "tombstones are purged while the mode is switched and members are down",
        draw: deletes,
    },
    Scenario {
        name: "switch-reads",
        about: "clients read everywhere, with tokens of earlier epochs, while the mode is switched",
        draw: reads,
    },
    Scenario {
        name: "switch-orphans",
        about: "a member that was left out comes back with its writes, more than once",
        draw: orphans,
    },
    Scenario {
        name: "switch-members",
        about: "members come and go at any step of a switch",
        draw: members,
    },
    Scenario {
        name: "switch-trimmed",
        about: "a voter is down until the log has been truncated beyond the switch",
        draw: trimmed,
    },
    Scenario {
        name: "switch-majority",
        about: "a majority of the voters fails while it drains",
        draw: majority,
    },
    Scenario {
        name: "switch-spoilt",
        about: "voters hold the same writes with different values",
        draw: diverged_voters,
    },
];

/// A value size at which the log is truncated long before the faults end.
const TRIMMED_VALUE_BYTES: usize = 400_000;

/// The messages that can fire a trigger: the requests to fence and to drain, and their replies.
const STEPS: [Step; 4] = [Step::Fence, Step::Fenced, Step::Drain, Step::Drained];

impl PlanBuilder {
    /// Sets up three or more voters, clients, and a switch to strong mode in the first half of the run.
    fn set_up_switch(&mut self) {
        self.set_up_switch_among(3);
    }

    /// Like `set_up_switch`, with at least `nodes_min` nodes.
    fn set_up_switch_among(&mut self, nodes_min: usize) {
        self.set_up_cluster(Mode::Eventual);
        self.plan.settings.durability = Durability::Always;
        self.shorten_run();
        self.plan.faults_end += 3_000 * MS;
        if self.plan.nodes < nodes_min {
            self.plan.set_nodes(self.nodes_wanted.unwrap_or(nodes_min));
        }
        if let Some(strong) = &mut self.plan.settings.strong {
            strong.voters = strong.voters.max(3).min(self.plan.nodes);
        }
        let requests = self.rng.usize(10..60);
        self.add_mixed_load(requests);
        self.request_switch(Mode::Strong, Vec::new());
    }

    /// Adds writes to keys that only one node's clients write, and reads and lock attempts at all nodes.
    fn add_mixed_load(&mut self, requests: usize) {
        for number in 0..requests {
            let (at, node, other) = (self.random_time(), self.any_node(), self.any_node());
            let value = format!("v{number}").into_bytes();
            let lock = format!("lock{}", self.rng.usize(..3)).into_bytes();
            let own_key = format!("n{node}.{}", self.rng.usize(..2)).into_bytes();
            let request = match self.rng.usize(..10) {
                0 => ClientRequest::SetAbsent(lock, value),
                1 => ClientRequest::Delete(vec![own_key]),
                2 => ClientRequest::Get(lock),
                3..6 => {
                    let key_index = self.rng.usize(..2);
                    ClientRequest::Get(format!("n{other}.{key_index}").into_bytes())
                }
                _ => ClientRequest::Set(own_key, value),
            };
            self.act(at, Act::Ask { node, requests: vec![request] });
        }
    }

    /// Requests a mode switch at a random node, in the first half of the run.
    fn request_switch(&mut self, to: Mode, without: Vec<usize>) {
        let (at, requester) = (self.random_time() / 2, self.any_node());
        // The request must not go to a node that is left out.
        let nodes = self.plan.nodes;
        let mut others = (requester..requester + nodes).map(|node| node % nodes);
        let requester = others.find(|node| !without.contains(node));
        let requests = vec![ClientRequest::Switch { to, without }];
        self.act(at, Act::Ask { node: requester.unwrap_or(0), requests });
    }

    /// Adds up to two further switches.
    fn add_more_switches(&mut self) {
        let times = [0, 0, 1, 2][self.rng.usize(..4)];
        self.add_switches(times);
    }

    /// Triggers `acts` at one of the first messages of a step of the switch. Node 0 in the acts is `target`.
    fn add_trigger(&mut self, step: Step, target: Whom, acts: Vec<(Duration, Act)>) {
        let message_number = self.rng.usize(1..self.plan.nodes.max(2));
        self.plan.turns.push(Turn { step, count: message_number, whom: target, acts });
    }

    fn random_step(&mut self) -> Step {
        STEPS[self.rng.usize(..STEPS.len())]
    }

    /// Returns zero, or a random delay below `millis` milliseconds.
    fn short_delay(&mut self, millis: u32) -> Duration {
        if self.rng.bool() { Duration::ZERO } else { MS * self.rng.u32(..millis) }
    }
}

/// Slow links that reorder messages, so that writes from before a fence arrive after it.
fn straggler(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    builder.link.latency = MS * builder.rng.u32(5..200);
    builder.link.jitter = builder.link.latency;
    builder.link.reorder = 0.5 * builder.rng.f64();
    builder.add_more_switches();
}

/// Disks are slow, and a member crashes just after it is told to fence, before that is durable.
fn unsynced(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    (0..builder.plan.nodes).for_each(|node| builder.act(Duration::ZERO, Act::SlowDisk(node)));
    for _ in 0..builder.rng.usize(1..3) {
        let crash_at = builder.short_delay(60);
        let return_at = crash_at + MS * builder.rng.u32(1..1_500);
        let acts = vec![(crash_at, Act::Crash(0)), (return_at, Act::Restart(0))];
        builder.add_trigger(Step::Fence, Whom::Member, acts);
    }
    builder.add_more_switches();
}

/// A member crashes during the switch, and restarts while it is cut off. Its clients then try to write, although its
/// epoch may have ended.
fn old_epoch(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    let crash_at = builder.short_delay(100);
    let return_at = crash_at + MS * builder.rng.u32(1..1_500);
    let cut = Act::Cut { from: vec![0], to: (1..builder.plan.nodes).collect(), one_way: false };
    let mut acts = vec![(crash_at, Act::Crash(0)), (crash_at, cut), (return_at, Act::Restart(0))];
    for number in 0..4 {
        let set = ClientRequest::Set(format!("back{number}").into_bytes(), b"v".to_vec());
        let at = return_at + MS * builder.rng.u32(1..400);
        acts.push((at, Act::Ask { node: 0, requests: vec![set] }));
    }
    acts.push((return_at + MS * builder.rng.u32(1..1_500), Act::Heal));
    let step = builder.random_step();
    builder.add_trigger(step, Whom::Member, acts);
    builder.add_more_switches();
}

/// The primary, or the voter that drives the switch, crashes or freezes at a random step.
fn primary(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    for _ in 0..builder.rng.usize(1..4) {
        let (step, fail_at) = (builder.random_step(), builder.short_delay(100));
        let return_at = fail_at + MS * builder.rng.u32(1..4_000);
        let acts = if builder.rng.bool() {
            vec![(fail_at, Act::Crash(0)), (return_at, Act::Restart(0))]
        } else {
            vec![(fail_at, Act::Pause(0)), (return_at, Act::Resume(0))]
        };
        let target = if builder.rng.bool() { Whom::Primary } else { Whom::Driver };
        builder.add_trigger(step, target, acts);
    }
    builder.add_more_switches();
}

/// Links lose, duplicate and reorder messages, including the replies of fenced members.
fn answers(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    builder.link.loss = 0.3 * builder.rng.f64();
    builder.link.duplicate = 0.5 * builder.rng.f64();
    builder.link.reorder = 0.5 * builder.rng.f64();
    builder.add_more_switches();
}

/// A delayed write with a huge Lamport counter arrives (`Act::Tell`) for the key `late`. Writes of the next epoch to
/// that key must still win.
fn counter(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    let (at, node, counter) =
        (builder.random_time(), builder.any_node(), 1 << builder.rng.u32(10..43));
    builder.act(at, Act::Tell { node, counter, value: b"late".to_vec() });
    // The writes below go to a voter that has reported the end of its drain. It is fenced until the next epoch begins,
    // so they belong to that epoch.
    let mut acts = Vec::new();
    for number in 0..builder.rng.usize(1..5) {
        let set = ClientRequest::Set(b"late".to_vec(), format!("later{number}").into_bytes());
        acts.push((MS * builder.rng.u32(..500), Act::Ask { node: 0, requests: vec![set] }));
    }
    builder.add_trigger(Step::Drained, Whom::Member, acts);
    builder.add_more_switches();
}

/// Writes spread slowly, without pushes. Clients try to take locks as soon as the voters have drained.
fn locks(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    builder.plan.settings.eager = false;
    builder.link.loss = [0.0, 0.2][builder.rng.usize(..2)];
    let mut acts = Vec::new();
    for number in 0..builder.rng.usize(4..20) {
        let lock = format!("lock{}", builder.rng.usize(..3)).into_bytes();
        let request = match builder.rng.usize(..4) {
            0 => ClientRequest::Get(lock),
            _ => ClientRequest::SetAbsent(lock, format!("w{number}").into_bytes()),
        };
        let (at, node) = (MS * builder.rng.u32(..100), builder.any_node());
        acts.push((at, Act::Ask { node, requests: vec![request] }));
    }
    builder.add_trigger(Step::Drained, Whom::Member, acts);
    builder.add_more_switches();
}

/// Keys are deleted and their tombstones collected around the switch, while a member is away or down.
fn deletes(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    builder.plan.settings.retire_after = MS * [1_000, 100_000][builder.rng.usize(..2)];
    builder.plan.faults_end += MS * builder.rng.u32(..10_000);
    for number in 0..builder.rng.usize(5..40) {
        let (at, node) = (builder.random_time(), builder.any_node());
        let key = format!("n{node}.{}", builder.rng.usize(..2)).into_bytes();
        let request = if builder.rng.bool() {
            ClientRequest::Delete(vec![key])
        } else {
            ClientRequest::Set(key, format!("d{number}").into_bytes())
        };
        builder.act(at, Act::Ask { node, requests: vec![request] });
    }
    match builder.rng.usize(..3) {
        0 => builder.add_absence(),
        1 => builder.add_restarts(2),
        _ => builder.add_splits(1),
    }
    builder.add_more_switches();
    builder.end_after_last_act();
}

/// A heavier load with reads at all nodes, across several switches.
fn reads(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    let extra_requests = builder.rng.usize(50..200);
    builder.add_mixed_load(extra_requests);
    builder.add_switches(3);
    let kind = builder.rng.usize(..6);
    // Half of the runs get a restart or a partition.
    if kind < 3 {
        builder.add_common_fault(kind);
    }
    builder.end_after_last_act();
}

/// A member is cut off and left out of the switch. It returns with late writes, and crashes just afterwards, once or
/// twice.
fn orphans(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    builder.link.duplicate = 0.5 * builder.rng.f64();
    let (node, at) = (builder.any_node(), builder.random_time() / 4);
    let others = (0..builder.plan.nodes).filter(|other| *other != node).collect();
    builder.act(at, Act::Cut { from: vec![node], to: others, one_way: false });
    builder.request_switch(Mode::Strong, vec![node]);
    let mut return_at = at + builder.plan.detection + MS * builder.rng.u32(..3_000);
    for _ in 0..builder.rng.usize(1..3) {
        builder.act(return_at, Act::Heal);
        return_at += MS * builder.rng.u32(1..100);
        builder.act(return_at, Act::Crash(node));
        return_at += MS * builder.rng.u32(1..500);
        builder.act(return_at, Act::Restart(node));
    }
    builder.add_more_switches();
    builder.end_after_last_act();
}

/// A new member joins at a step of the switch, and another may leave at a step.
fn members(builder: &mut PlanBuilder) {
    builder.set_up_switch_among(4);
    // The last node is not yet a member when the others form the cluster.
    builder.plan.warm_up = Duration::ZERO;
    builder.plan.faults_end += 2_000 * MS;
    let joiner = builder.plan.nodes - 1;
    if let Some(strong) = &mut builder.plan.settings.strong {
        strong.voters = strong.voters.min(joiner.max(1));
    }
    builder.act(Duration::ZERO, Act::Crash(joiner));
    builder.act(Duration::ZERO, Act::Wipe(joiner));
    let step = builder.random_step();
    // A trigger's acts number the nodes relative to a participant, so the joiner's number is not known. Restart every
    // node instead, which affects only those that are down.
    let acts = (0..=joiner).map(|node| (MS * builder.rng.u32(..50), Act::Restart(node))).collect();
    builder.add_trigger(step, Whom::Member, acts);
    if builder.rng.bool() {
        let (step, leave_at) = (builder.random_step(), builder.short_delay(50));
        let stop_at = leave_at + MS * builder.rng.u32(10..2_000);
        builder.add_trigger(
            step,
            Whom::Member,
            vec![(leave_at, Act::Leave(0)), (stop_at, Act::FinishLeave(0))],
        );
    }
    builder.add_more_switches();
}

/// A member crashes during the switch. Large writes then make the others truncate the log before it returns.
fn trimmed(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    builder.plan.settings.delta_bytes_max = 1_000_000;
    let (step, crash_at) = (builder.random_step(), builder.short_delay(100));
    let mut acts = vec![(crash_at, Act::Crash(0))];
    let mut at = crash_at + 500 * MS;
    for number in 0..builder.rng.usize(20..60) {
        let node = 1 + number % (builder.plan.nodes - 1).max(1);
        let value = vec![b'v'; TRIMMED_VALUE_BYTES];
        let set = ClientRequest::Set(format!("large{}", number % 5).into_bytes(), value);
        acts.push((at, Act::Ask { node, requests: vec![set] }));
        at += MS * builder.rng.u32(1..40);
    }
    acts.push((at, Act::Restart(0)));
    builder.plan.faults_end += at;
    builder.add_trigger(step, Whom::Member, acts);
    builder.add_more_switches();
}

/// Half of the nodes, rounded up, crash while the voters drain, and stay down for up to 20 s.
fn majority(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    let step = [Step::Drain, Step::Drained][builder.rng.usize(..2)];
    let (fail_at, downtime) = (builder.short_delay(30), MS * builder.rng.u32(100..20_000));
    let mut acts = Vec::new();
    for node in 0..builder.plan.nodes.div_ceil(2) {
        let crash_at = fail_at + builder.short_delay(20);
        acts.push((crash_at, Act::Crash(node)));
        acts.push((crash_at + downtime, Act::Restart(node)));
    }
    builder.plan.faults_end += downtime;
    builder.add_trigger(step, Whom::Member, acts);
    builder.add_more_switches();
}

/// One node gets another value than the others under the same dot (`Act::Tell`), so their fingerprints differ.
fn diverged_voters(builder: &mut PlanBuilder) {
    builder.set_up_switch();
    let corrupt_node = builder.any_node();
    for node in 0..builder.plan.nodes {
        let value = if node == corrupt_node { b"false".to_vec() } else { b"true".to_vec() };
        builder.act(Duration::ZERO, Act::Tell { node, counter: 1, value });
    }
    // Switch before the rounds detect the difference.
    let (switch_at, node) = (MS * builder.rng.u32(1..300), builder.any_node());
    let requests = vec![ClientRequest::Switch { to: Mode::Strong, without: Vec::new() }];
    builder.act(switch_at, Act::Ask { node, requests });
    builder.add_more_switches();
}
