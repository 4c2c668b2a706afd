//! Derives a run's results from a program's replies: when each write arrived at each node, and which values were lost
//! or returned without having been broadcast ("invented").

use std::time::Duration;

use serde_json::Value;

use super::processes::excerpt;
use super::requests::write_number;
use crate::lab::plan::point::Point;
use crate::lab::plan::workload::PlannedWrite;
use crate::lab::results::finished::Run;
use crate::lab::results::record::{NodeEnd, Observed, Recorder};
use crate::lab::results::result::{Costs, Verdict};
use crate::lab::results::staleness::Read;
use crate::lab::run::outside::STAMP;
use crate::text::counted;

/// The most nodes that a finding names.
const NAMED_MAX: usize = 15;

/// The observations of one run. Each write's value is its number.
pub(super) struct Readings {
    recorder: Recorder,
    /// When and where each write so far was issued.
    issued: Vec<(Duration, usize)>,
    nodes: Vec<Node>,
    /// For each arrival, by how much it may be timed late.
    gaps: Vec<Duration>,
    probes: Vec<Read>,
    first_failure: Option<String>,
}

#[derive(Clone, Default)]
struct Node {
    /// When its last answered poll was sent, and which writes that returned.
    polled: Duration,
    holds: Vec<bool>,
    has_held: Vec<bool>,
    invented: Option<String>,
}

impl Readings {
    pub(super) fn new(nodes: usize, plan: &[PlannedWrite]) -> Self {
        let node = Node {
            holds: vec![false; plan.len()],
            has_held: vec![false; plan.len()],
            ..Node::default()
        };
        Self {
            recorder: Recorder::new(nodes, plan),
            issued: Vec::new(),
            nodes: vec![node; nodes],
            gaps: Vec::new(),
            probes: Vec::new(),
            first_failure: None,
        }
    }

    pub(super) fn issued(&mut self, write: &PlannedWrite, now: Duration) {
        self.recorder.issued(write.index, now);
        self.issued.push((now, write.node));
    }

    pub(super) fn acked(&self, write: usize, now: Duration) {
        self.recorder.acked(write, STAMP, now);
    }

    /// Records that a broadcast got `reply` instead of an acknowledgement.
    pub(super) fn failed(&mut self, write: usize, reply: &str) {
        let node = self.issued[write].1;
        self.first_failure
            .get_or_insert_with(|| format!("the broadcast of {write} at n{node} got {reply}"));
    }

    /// Records the reply to a read that was sent when `write` was acknowledged.
    pub(super) fn probed(&mut self, write: usize, values: &[Value]) {
        let stale = !values.iter().any(|it| write_number(it) == Some(write));
        self.probes.push(Read { after: Duration::ZERO, stale });
    }

    pub(super) fn polled(
        &mut self,
        number: usize,
        values: &[Value],
        sent: Duration,
        now: Duration,
    ) {
        let node = &mut self.nodes[number];
        node.holds.fill(false);
        for value in values {
            let Some(write) = write_number(value).filter(|it| *it < self.issued.len()) else {
                node.invented.get_or_insert_with(|| excerpt(value.to_string().as_bytes()));
                continue;
            };
            node.holds[write] = true;
            if !std::mem::replace(&mut node.has_held[write], true) {
                self.recorder.seen(number, write, STAMP, now);
                self.gaps.push(now - node.polled.max(self.issued[write].0));
            }
        }
        node.polled = sent;
    }

    /// Whether the node's last poll lacked a write that has been issued by now.
    pub(super) fn is_behind(&self, node: usize) -> bool {
        self.nodes[node].holds[..self.issued.len()].iter().rev().any(|it| !it)
    }

    /// The acknowledged writes that some node lacks, the latest first.
    pub(super) fn missing(&self) -> impl Iterator<Item = usize> {
        (0..self.issued.len()).rev().filter(|write| {
            self.nodes.iter().any(|it| !it.holds[*write]) && self.recorder.stamp(*write).is_some()
        })
    }

    pub(super) fn into_run(self, point: &Point, number: usize, costs: Costs) -> Run {
        let final_state = |node: &Node| {
            Some(NodeEnd {
                stamps: node.holds.iter().map(|it| it.then_some(STAMP)).collect(),
                digest_hash: <_>::default(),
                fingerprint: <_>::default(),
            })
        };
        let findings = self.findings();
        let observed = Observed {
            final_states: self.nodes.iter().map(final_state).collect(),
            peers: (0..self.nodes.len()).map(|it| format!("n{it}")).collect(),
            reads: self.probes,
            costs,
            ..Observed::default()
        };
        let mut run = Run::new(point, number, &self.recorder, observed);
        run.detail.measures.record_resolution(self.gaps);
        run.detail.findings =
            findings.iter().map(|it| format!("in run {}, {it}", number + 1)).collect();
        run.result.diverged = self.nodes.iter().filter(|it| it.invented.is_some()).count();
        if run.result.diverged > 0 {
            run.result.verdict = run.result.verdict.max(Verdict::Diverged);
        }
        run
    }

    fn findings(&self) -> Vec<String> {
        let lost = self.missing().last().map(|write| {
            let (at, writer) = self.issued[write];
            format!("{} did not reach every node; for example, {write} was broadcast at n{writer} after {:.2} s and is missing at {}",
                counted(self.missing().count(), "value"), at.as_secs_f64(), self.names(|it| !it.holds[write]))
        });
        let invented = self.nodes.iter().find_map(|it| it.invented.as_ref()).map(|value| {
            format!("it invented values; for example, {} returned {value}, which had not been broadcast", self.names(|it| it.invented.as_ref() == Some(value)))
        });
        [lost, invented, self.first_failure.clone()].into_iter().flatten().collect()
    }

    fn names(&self, is_named: impl Fn(&Node) -> bool) -> String {
        let nodes = self.nodes.iter().enumerate().filter(|(_, it)| is_named(it));
        let names: Vec<_> = nodes.map(|(at, _)| format!("n{at}")).collect();
        match names.len().saturating_sub(NAMED_MAX) {
            0 => names.join(", "),
            more => format!("{} and {more} more", names[..NAMED_MAX].join(", ")),
        }
    }
}
