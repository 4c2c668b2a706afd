//! One scenario for each hazard in a switch to strong mode.
//!
//! All begin in eventual mode, with clients that write, delete, read and take locks. A switch to strong mode follows,
//! and possibly further switches. The steps of the first switch trigger the faults; see [`turns`](crate::sim::turns).
//! In triggered acts, node 0 means the node that the trigger selects.

use std::time::Duration;

use super::{Draft, MS, Scenario};
use crate::protocol::config::Durability;
use crate::protocol::operation::Mode;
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
        draw: spoilt,
    },
];

/// A value size at which the log is truncated long before the faults end.
const TRIMMED_VALUE_BYTES: usize = 400_000;

const STEPS: [Step; 4] = [Step::Fence, Step::Fenced, Step::Drain, Step::Drained];

impl Draft {
    /// Sets up three or more voters, clients, and a switch to strong mode in the first half of the run.
    fn switching(&mut self) {
        self.switching_among(3);
    }

    /// Like `switching`, with at least `nodes_min` nodes.
    fn switching_among(&mut self, nodes_min: usize) {
        self.strong(false);
        self.plan.settings.durability = Durability::Always;
        self.brief();
        self.plan.faults_end += 3_000 * MS;
        if self.plan.nodes < nodes_min {
            self.plan.nodes = self.nodes_wanted.unwrap_or(nodes_min);
        }
        if let Some(strong) = &mut self.plan.settings.strong {
            strong.voters = strong.voters.max(3).min(self.plan.nodes);
        }
        let requests = self.random.usize(10..60);
        self.mixed_load(requests);
        self.ask_for(Mode::Strong, Vec::new());
    }

    /// Adds writes to keys that only one node's clients write, and reads and lock attempts at all nodes.
    fn mixed_load(&mut self, requests: usize) {
        for number in 0..requests {
            let (at, node, other) = (self.instant(), self.any_node(), self.any_node());
            let value = format!("v{number}").into_bytes();
            let lock = format!("lock{}", self.random.usize(..3)).into_bytes();
            let own = format!("n{node}.{}", self.random.usize(..2)).into_bytes();
            let request = match self.random.usize(..10) {
                0 => ClientRequest::SetAbsent(lock, value),
                1 => ClientRequest::Delete(vec![own]),
                2 => ClientRequest::Get(lock),
                3..6 => {
                    let of = self.random.usize(..2);
                    ClientRequest::Get(format!("n{other}.{of}").into_bytes())
                }
                _ => ClientRequest::Set(own, value),
            };
            self.act(at, Act::Ask { node, requests: vec![request] });
        }
    }

    /// Requests a mode switch at a random node, in the first half of the run.
    fn ask_for(&mut self, to: Mode, without: Vec<usize>) {
        let (at, asked) = (self.instant() / 2, self.any_node());
        // The request must not go to a node that is left out.
        let nodes = self.plan.nodes;
        let mut others = (asked..asked + nodes).map(|node| node % nodes);
        let asked = others.find(|node| !without.contains(node));
        let requests = vec![ClientRequest::Switch { to, without }];
        self.act(at, Act::Ask { node: asked.unwrap_or(0), requests });
    }

    /// Adds up to two further switches.
    fn more_switches(&mut self) {
        let times = [0, 0, 1, 2][self.random.usize(..4)];
        self.switches(times);
    }

    /// Triggers `acts` at one of the first messages of a step of the switch.
    fn turn(&mut self, step: Step, whom: Whom, acts: Vec<(Duration, Act)>) {
        let count = self.random.usize(1..self.plan.nodes.max(2));
        self.plan.turns.push(Turn { step, count, whom, acts });
    }

    fn step(&mut self) -> Step {
        STEPS[self.random.usize(..STEPS.len())]
    }

    /// Returns zero, or a random delay below `millis` milliseconds.
    fn soon(&mut self, millis: u32) -> Duration {
        if self.random.bool() { Duration::ZERO } else { MS * self.random.u32(..millis) }
    }
}

fn straggler(draft: &mut Draft) {
    draft.switching();
    draft.link.latency = MS * draft.random.u32(5..200);
    draft.link.jitter = draft.link.latency;
    draft.link.reorder = 0.5 * draft.random.f64();
    draft.more_switches();
}

fn unsynced(draft: &mut Draft) {
    draft.switching();
    (0..draft.plan.nodes).for_each(|node| draft.act(Duration::ZERO, Act::SlowDisk(node)));
    for _ in 0..draft.random.usize(1..3) {
        let dies = draft.soon(60);
        let back = dies + MS * draft.random.u32(1..1_500);
        let acts = vec![(dies, Act::Crash(0)), (back, Act::Restart(0))];
        draft.turn(Step::Fence, Whom::Member, acts);
    }
    draft.more_switches();
}

fn old_epoch(draft: &mut Draft) {
    draft.switching();
    let dies = draft.soon(100);
    let back = dies + MS * draft.random.u32(1..1_500);
    let cut = Act::Cut { from: vec![0], to: (1..draft.plan.nodes).collect(), one_way: false };
    let mut acts = vec![(dies, Act::Crash(0)), (dies, cut), (back, Act::Restart(0))];
    for number in 0..4 {
        let set = ClientRequest::Set(format!("back{number}").into_bytes(), b"v".to_vec());
        let at = back + MS * draft.random.u32(1..400);
        acts.push((at, Act::Ask { node: 0, requests: vec![set] }));
    }
    acts.push((back + MS * draft.random.u32(1..1_500), Act::Heal));
    let step = draft.step();
    draft.turn(step, Whom::Member, acts);
    draft.more_switches();
}

fn primary(draft: &mut Draft) {
    draft.switching();
    for _ in 0..draft.random.usize(1..4) {
        let (step, fails) = (draft.step(), draft.soon(100));
        let back = fails + MS * draft.random.u32(1..4_000);
        let acts = match draft.random.bool() {
            true => vec![(fails, Act::Crash(0)), (back, Act::Restart(0))],
            false => vec![(fails, Act::Pause(0)), (back, Act::Resume(0))],
        };
        let whom = if draft.random.bool() { Whom::Primary } else { Whom::Driver };
        draft.turn(step, whom, acts);
    }
    draft.more_switches();
}

fn answers(draft: &mut Draft) {
    draft.switching();
    draft.link.loss = 0.3 * draft.random.f64();
    draft.link.duplicate = 0.5 * draft.random.f64();
    draft.link.reorder = 0.5 * draft.random.f64();
    draft.more_switches();
}

fn counter(draft: &mut Draft) {
    draft.switching();
    let (at, node, counter) = (draft.instant(), draft.any_node(), 1 << draft.random.u32(10..43));
    draft.act(at, Act::Tell { node, counter, value: b"late".to_vec() });
    // A node that has drained writes nothing before the next epoch begins.
    let mut acts = Vec::new();
    for number in 0..draft.random.usize(1..5) {
        let set = ClientRequest::Set(b"late".to_vec(), format!("later{number}").into_bytes());
        acts.push((MS * draft.random.u32(..500), Act::Ask { node: 0, requests: vec![set] }));
    }
    draft.turn(Step::Drained, Whom::Member, acts);
    draft.more_switches();
}

fn locks(draft: &mut Draft) {
    draft.switching();
    draft.plan.settings.eager = false;
    draft.link.loss = [0.0, 0.2][draft.random.usize(..2)];
    let mut acts = Vec::new();
    for number in 0..draft.random.usize(4..20) {
        let lock = format!("lock{}", draft.random.usize(..3)).into_bytes();
        let request = match draft.random.usize(..4) {
            0 => ClientRequest::Get(lock),
            _ => ClientRequest::SetAbsent(lock, format!("w{number}").into_bytes()),
        };
        let (at, node) = (MS * draft.random.u32(..100), draft.any_node());
        acts.push((at, Act::Ask { node, requests: vec![request] }));
    }
    draft.turn(Step::Drained, Whom::Member, acts);
    draft.more_switches();
}

fn deletes(draft: &mut Draft) {
    draft.switching();
    draft.plan.settings.retire_after = MS * [1_000, 100_000][draft.random.usize(..2)];
    draft.plan.faults_end += MS * draft.random.u32(..10_000);
    for number in 0..draft.random.usize(5..40) {
        let (at, node) = (draft.instant(), draft.any_node());
        let key = format!("n{node}.{}", draft.random.usize(..2)).into_bytes();
        let request = match draft.random.bool() {
            true => ClientRequest::Delete(vec![key]),
            false => ClientRequest::Set(key, format!("d{number}").into_bytes()),
        };
        draft.act(at, Act::Ask { node, requests: vec![request] });
    }
    match draft.random.usize(..3) {
        0 => draft.absence(),
        1 => draft.restarts(2),
        _ => draft.splits(1, false),
    }
    draft.more_switches();
    draft.end_after_all();
}

fn reads(draft: &mut Draft) {
    draft.switching();
    let more = draft.random.usize(50..200);
    draft.mixed_load(more);
    draft.switches(3);
    let which = draft.random.usize(..6);
    if which < 3 {
        draft.mishap(which);
    }
    draft.end_after_all();
}

fn orphans(draft: &mut Draft) {
    draft.switching();
    draft.link.duplicate = 0.5 * draft.random.f64();
    let (node, at) = (draft.any_node(), draft.instant() / 4);
    let others = (0..draft.plan.nodes).filter(|other| *other != node).collect();
    draft.act(at, Act::Cut { from: vec![node], to: others, one_way: false });
    draft.ask_for(Mode::Strong, vec![node]);
    let mut back = at + draft.plan.detection + MS * draft.random.u32(..3_000);
    for _ in 0..draft.random.usize(1..3) {
        draft.act(back, Act::Heal);
        back += MS * draft.random.u32(1..100);
        draft.act(back, Act::Crash(node));
        back += MS * draft.random.u32(1..500);
        draft.act(back, Act::Restart(node));
    }
    draft.more_switches();
    draft.end_after_all();
}

fn members(draft: &mut Draft) {
    draft.switching_among(4);
    // The last node is not yet a member when the others form the cluster.
    draft.plan.warm_up = Duration::ZERO;
    draft.plan.faults_end += 2_000 * MS;
    let comes = draft.plan.nodes - 1;
    if let Some(strong) = &mut draft.plan.settings.strong {
        strong.voters = strong.voters.min(comes.max(1));
    }
    draft.act(Duration::ZERO, Act::Crash(comes));
    draft.act(Duration::ZERO, Act::Wipe(comes));
    let step = draft.step();
    // `Restart` starts the nodes that are down, and does not affect the others.
    let acts = (0..=comes).map(|node| (MS * draft.random.u32(..50), Act::Restart(node))).collect();
    draft.turn(step, Whom::Member, acts);
    if draft.random.bool() {
        let (step, leaves) = (draft.step(), draft.soon(50));
        let goes = leaves + MS * draft.random.u32(10..2_000);
        draft.turn(step, Whom::Member, vec![(leaves, Act::Leave(0)), (goes, Act::Go(0))]);
    }
    draft.more_switches();
}

fn trimmed(draft: &mut Draft) {
    draft.switching();
    draft.plan.settings.delta_bytes_max = 1_000_000;
    let (step, dies) = (draft.step(), draft.soon(100));
    let mut acts = vec![(dies, Act::Crash(0))];
    let mut at = dies + 500 * MS;
    for number in 0..draft.random.usize(20..60) {
        let node = 1 + number % (draft.plan.nodes - 1).max(1);
        let value = vec![b'v'; TRIMMED_VALUE_BYTES];
        let set = ClientRequest::Set(format!("large{}", number % 5).into_bytes(), value);
        acts.push((at, Act::Ask { node, requests: vec![set] }));
        at += MS * draft.random.u32(1..40);
    }
    acts.push((at, Act::Restart(0)));
    draft.plan.faults_end += at;
    draft.turn(step, Whom::Member, acts);
    draft.more_switches();
}

fn majority(draft: &mut Draft) {
    draft.switching();
    let step = [Step::Drain, Step::Drained][draft.random.usize(..2)];
    let (fails, away) = (draft.soon(30), MS * draft.random.u32(100..20_000));
    let mut acts = Vec::new();
    for node in 0..draft.plan.nodes.div_ceil(2) {
        let later = fails + draft.soon(20);
        acts.push((later, Act::Crash(node)));
        acts.push((later + away, Act::Restart(node)));
    }
    draft.plan.faults_end += away;
    draft.turn(step, Whom::Member, acts);
    draft.more_switches();
}

fn spoilt(draft: &mut Draft) {
    draft.switching();
    let odd = draft.any_node();
    for node in 0..draft.plan.nodes {
        let value = if node == odd { b"false".to_vec() } else { b"true".to_vec() };
        draft.act(Duration::ZERO, Act::Tell { node, counter: 1, value });
    }
    // Switch before the rounds detect the difference.
    let (soon, node) = (MS * draft.random.u32(1..300), draft.any_node());
    let requests = vec![ClientRequest::Switch { to: Mode::Strong, without: Vec::new() }];
    draft.act(soon, Act::Ask { node, requests });
    draft.more_switches();
}
