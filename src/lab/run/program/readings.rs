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
use crate::lab::results::record::{Costs, NodeEnd, Observed, Recorder};
use crate::lab::results::run::Run;
use crate::lab::results::staleness::Read;
use crate::lab::results::verdict::Verdict;
use crate::lab::run::outside::PLACEHOLDER_STAMP;
use crate::text::counted;

/// The most nodes that one message about a problem names.
const LISTED_NODES_MAX: usize = 15;

/// The observations of one run. Times count from the start of the load.
pub(super) struct Readings {
    recorder: Recorder,
    /// When and at which node each write so far was issued, by write number.
    issued_writes: Vec<(Duration, usize)>,
    nodes: Vec<NodeReadings>,
    /// For each arrival, the time since the previous poll or the write's issue, which bounds the measurement error.
    timing_errors: Vec<Duration>,
    /// The reads that were sent to another node as soon as a write was acknowledged, and whether each missed it.
    reads_after_ack: Vec<Read>,
    /// A description of the first broadcast that was not acknowledged.
    first_failure: Option<String>,
}

/// What the polls of one node have shown.
#[derive(Clone, Default)]
struct NodeReadings {
    /// When its last answered poll was sent.
    last_poll_sent_at: Duration,
    /// By write number, whether that poll returned the write.
    in_last_poll: Vec<bool>,
    /// By write number, whether any poll has returned the write.
    ever_seen: Vec<bool>,
    /// The first invented value that the node returned.
    first_invented_value: Option<String>,
}

impl Readings {
    pub(super) fn new(nodes: usize, plan: &[PlannedWrite]) -> Self {
        let node = NodeReadings {
            in_last_poll: vec![false; plan.len()],
            ever_seen: vec![false; plan.len()],
            ..NodeReadings::default()
        };
        Self {
            recorder: Recorder::new(nodes, plan),
            issued_writes: Vec::new(),
            nodes: vec![node; nodes],
            timing_errors: Vec::new(),
            reads_after_ack: Vec::new(),
            first_failure: None,
        }
    }

    pub(super) fn record_issue(&mut self, write: &PlannedWrite, now: Duration) {
        self.recorder.issued(write.index, now);
        self.issued_writes.push((now, write.node));
    }

    pub(super) fn record_ack(&self, write: usize, now: Duration) {
        self.recorder.acked(write, PLACEHOLDER_STAMP, now);
    }

    /// Records that a broadcast got `reply` instead of an acknowledgement.
    pub(super) fn record_failure(&mut self, write: usize, reply: &str) {
        let (_, node) = self.issued_writes[write];
        self.first_failure
            .get_or_insert_with(|| format!("the broadcast of {write} at n{node} got {reply}"));
    }

    /// Records the reply to a read that was sent when `write` was acknowledged.
    pub(super) fn record_read_after_ack(&mut self, write: usize, values: &[Value]) {
        let stale = !values.iter().any(|it| write_number(it) == Some(write));
        self.reads_after_ack.push(Read { after: Duration::ZERO, stale });
    }

    /// Records that a poll of a node has returned `values`. A write arrives when a poll first returns it.
    pub(super) fn record_poll(
        &mut self,
        node_index: usize,
        values: &[Value],
        sent_at: Duration,
        now: Duration,
    ) {
        let node = &mut self.nodes[node_index];
        node.in_last_poll.fill(false);
        for value in values {
            let Some(write) = write_number(value).filter(|it| *it < self.issued_writes.len())
            else {
                node.first_invented_value
                    .get_or_insert_with(|| excerpt(value.to_string().as_bytes()));
                continue;
            };
            node.in_last_poll[write] = true;
            let is_new = !std::mem::replace(&mut node.ever_seen[write], true);
            if is_new {
                self.recorder.seen(node_index, write, PLACEHOLDER_STAMP, now);
                let (issued_at, _) = self.issued_writes[write];
                self.timing_errors.push(now - node.last_poll_sent_at.max(issued_at));
            }
        }
        node.last_poll_sent_at = sent_at;
    }

    /// Whether the node's last poll lacked a write that has been issued by now.
    pub(super) fn is_behind(&self, node: usize) -> bool {
        self.nodes[node].in_last_poll[..self.issued_writes.len()]
            .iter()
            .rev()
            .any(|is_held| !is_held)
    }

    /// Returns the acknowledged writes that some node's last poll lacked, the latest first.
    pub(super) fn missing_writes(&self) -> impl Iterator<Item = usize> {
        (0..self.issued_writes.len()).rev().filter(|write| {
            let is_lacking = self.nodes.iter().any(|node| !node.in_last_poll[*write]);
            // Only an acknowledged write has a stamp.
            is_lacking && self.recorder.acked_stamp(*write).is_some()
        })
    }

    /// Evaluates the run. Each node that has invented a value counts as diverged.
    pub(super) fn into_run(self, point: &Point, run_index: usize, costs: Costs) -> Run {
        let final_state = |node: &NodeReadings| {
            Some(NodeEnd {
                stamps: node
                    .in_last_poll
                    .iter()
                    .map(|is_held| is_held.then_some(PLACEHOLDER_STAMP))
                    .collect(),
                digest_hash: <_>::default(),
                fingerprint: <_>::default(),
            })
        };
        let problem_messages = self.problem_messages();
        let observed = Observed {
            final_states: self.nodes.iter().map(final_state).collect(),
            node_names: (0..self.nodes.len()).map(|it| format!("n{it}")).collect(),
            reads: self.reads_after_ack,
            costs,
            ..Observed::default()
        };
        let mut run = Run::new(point, run_index, &self.recorder, observed);
        run.measures.record_resolution(self.timing_errors);
        run.findings = problem_messages
            .iter()
            .map(|message| format!("in run {}, {message}", run_index + 1))
            .collect();
        run.diverged = self.nodes.iter().filter(|it| it.first_invented_value.is_some()).count();
        if run.diverged > 0 {
            run.verdict = run.verdict.max(Verdict::Diverged);
        }
        run
    }

    /// Returns a message for each kind of problem that occurred: lost values, invented values and failed broadcasts.
    fn problem_messages(&self) -> Vec<String> {
        let lost = self.missing_writes().last().map(|write| {
        let (at, writer) = self.issued_writes[write];
        let values = counted(self.missing_writes().count(), "value");
        let lacking = self.node_names(|node| !node.in_last_poll[write]);
        format!(
        "{values} did not reach every node; for example, {write} was broadcast at n{writer} after {:.2} s and \
        is missing at {lacking}",
        at.as_secs_f64()
        )
        });
        let invented = self.nodes.iter().find_map(|node| node.first_invented_value.as_ref()).map(|value| {
        let inventors = self.node_names(|node| node.first_invented_value.as_ref() == Some(value));
        format!("it invented values; for example, {inventors} returned {value}, which had not been broadcast")
        });
        [lost, invented, self.first_failure.clone()].into_iter().flatten().collect()
    }

    /// Lists the names of the nodes for which `is_listed` is true.
    fn node_names(&self, is_listed: impl Fn(&NodeReadings) -> bool) -> String {
        let nodes = self.nodes.iter().enumerate().filter(|(_, node)| is_listed(node));
        let names: Vec<_> = nodes.map(|(index, _)| format!("n{index}")).collect();
        match names.len().saturating_sub(LISTED_NODES_MAX) {
            0 => names.join(", "),
            more => format!("{} and {more} more", names[..LISTED_NODES_MAX].join(", ")),
        }
    }
}
