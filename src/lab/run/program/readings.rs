//! Derives the results of a `compare --program` run from the replies of the user's node program.
//!
//! Each write broadcasts its own number as a value. A *poll* reads all values that a node has. The polls show when each
//! write arrived at each node, which values were lost, and which were *invented*: returned without having been
//! broadcast.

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

/// The most nodes that one message about a problem names.
const NAMED_MAX: usize = 15;

/// The observations of one run. Times count from the start of the load.
pub(super) struct Readings {
    recorder: Recorder,
    /// When and at which node each write so far was issued, by write number.
    issued: Vec<(Duration, usize)>,
    nodes: Vec<Node>,
    /// For each arrival, the time since the previous poll or the write's issue, which bounds the measurement error.
    gaps: Vec<Duration>,
    /// The reads that were sent to another node as soon as a write was acknowledged, and whether each missed it.
    probes: Vec<Read>,
    /// A description of the first broadcast that was not acknowledged.
    first_failure: Option<String>,
}

/// What the polls of one node have shown.
#[derive(Clone, Default)]
struct Node {
    /// When its last answered poll was sent.
    polled: Duration,
    /// By write number, whether that poll returned the write.
    holds: Vec<bool>,
    /// By write number, whether any poll has returned the write.
    has_held: Vec<bool>,
    /// The first invented value that the node returned.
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

    /// Records that a poll of a node, which was `sent` earlier, has returned `values`. A write arrives when a poll
    /// first returns it.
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

    /// Returns the acknowledged writes that some node's last poll lacked, the latest first.
    pub(super) fn missing(&self) -> impl Iterator<Item = usize> {
        (0..self.issued.len()).rev().filter(|write| {
            self.nodes.iter().any(|it| !it.holds[*write]) && self.recorder.stamp(*write).is_some()
        })
    }

    /// Evaluates the run. Each node that has invented a value counts as diverged.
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

    /// Returns a message for each kind of problem that occurred: lost values, invented values and failed broadcasts.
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

    /// Lists the names of the nodes for which `is_named` is true.
    fn names(&self, is_named: impl Fn(&Node) -> bool) -> String {
        let nodes = self.nodes.iter().enumerate().filter(|(_, it)| is_named(it));
        let names: Vec<_> = nodes.map(|(at, _)| format!("n{at}")).collect();
        match names.len().saturating_sub(NAMED_MAX) {
            0 => names.join(", "),
            more => format!("{} and {more} more", names[..NAMED_MAX].join(", ")),
        }
    }
}
