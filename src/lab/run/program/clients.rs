//! The clients of `compare --program`, which measures a user's own node program. They send each planned write to a node
//! as a `broadcast`, and poll every node with `read` to learn when the write arrives there.
//!
//! The load pauses while a node is overloaded, and resumes slowly. Without that, a program that resends after a timeout
//! would send ever more as it fell behind, and would never recover.

use std::time::Duration;

use serde_json::{Value, json};

use super::network::Network;
use super::processes::{Failure, excerpt};
use super::readings::Readings;
use super::requests::{Request, Requests, is_error};
use crate::lab::plan::point::Point;
use crate::lab::plan::workload::PlannedWrite;
use crate::lab::results::record::Costs;
use crate::lab::results::run::Run;
use crate::lab::results::saturation::LoadMeter;

/// The pause between two polls of a node is this times the cluster size, so that the total rate of polls does not grow
/// with the cluster.
const POLL_PAUSE: Duration = Duration::from_micros(400);
/// What each value in the last reply adds to `POLL_PAUSE`, because a read returns all values.
const POLL_PAUSE_PER_VALUE: Duration = Duration::from_nanos(600);

/// About how many writes of a run are followed by a read at another node, as soon as they are acknowledged. Those reads
/// measure staleness.
const READS_AFTER_ACK: usize = 200;

/// The shortest reply timeout. It applies if `--deadline` is shorter.
const TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// A node is overloaded if it keeps a read waiting this long.
const READ_WAIT_MAX: Duration = Duration::from_millis(100);
/// A node that has printed nothing for this long is stuck rather than busy, so the load does not wait for it.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// The minimum gap between two writes doubles after each overload pause, within these bounds, and shrinks with each
/// write that needed no pause.
const WRITE_SPACING_MIN: Duration = Duration::from_millis(20);
const WRITE_SPACING_MAX: Duration = Duration::from_millis(500);
const WRITE_SPACING_DECAY: f64 = 0.95;

/// The pause between two polls of a node is at least this many times its last response time.
const POLL_PAUSE_FACTOR: u32 = 3;

/// The advice in messages about nodes that are too slow.
const REMEDY: &str = "lower --rate or --nodes, or raise --deadline";

/// Why a request was sent.
#[derive(Clone, Copy)]
enum Purpose {
    /// The write with this number.
    Broadcast(usize),
    /// A read that finds out which writes the node has.
    Poll,
    /// A read that was sent when this write was acknowledged. It is stale if it lacks the write.
    ReadAfterAck(usize),
}

/// The state of polling one node.
#[derive(Clone, Copy, Default)]
struct Polling {
    is_in_flight: bool,
    /// When the next poll is due.
    next_due_at: Duration,
    /// When the last successful poll was sent.
    last_success_sent_at: Duration,
    /// The time since which all polls have returned errors.
    failing_since: Option<Duration>,
}

/// The clients of one run. All times count from the start of the load.
pub(super) struct Clients<'a> {
    point: &'a Point,
    requests: Requests<'a, Purpose>,
    /// What the replies have shown so far.
    readings: Readings,
    /// By node number.
    polling: Vec<Polling>,
    /// By how much the load is behind its plan, because it has waited for overloaded nodes.
    load_delay: Duration,
}

impl<'a> Clients<'a> {
    /// Sets up the nodes behind `network`, and performs run number `run_index` of `point`.
    pub(super) async fn run(
        point: &'a Point,
        run_index: usize,
        network: Network<'a>,
    ) -> Result<Run, Failure> {
        let (nodes, graph) = (point.nodes, point.graph());
        let mut plan = point.workload(nodes, run_index).plan();
        // A broadcast value is never overwritten, so each write is recorded under a key of its own.
        plan.iter_mut().for_each(|write| write.key = write.index);
        let timeout = point.deadline.max(TIMEOUT_MIN);
        let mut clients = Self {
            point,
            requests: Requests::set_up(network, graph.as_ref(), timeout, REMEDY).await?,
            readings: Readings::new(nodes, &plan),
            polling: vec![Polling::default(); nodes],
            load_delay: Duration::ZERO,
        };
        let meter = LoadMeter::start();
        clients.requests.network.start_load(&point.profile);
        clients.apply_load(&plan).await?;
        let (end, cpu_load) = (clients.now(), meter.read());
        let costs = Costs { seconds: end.as_secs_f64(), ..clients.requests.network.costs };
        // A node may have dropped a value since it was last polled, so poll each node once more after the end.
        while clients.polling.iter().any(|polling| polling.last_success_sent_at < end)
            || clients.awaits_acks()
        {
            clients
                .handle_next_reply(Duration::MAX, |clients, node| {
                    clients.polling[node].last_success_sent_at < end
                })
                .await?;
        }
        let mut run = clients.readings.into_run(point, run_index, costs);
        run.busy_percent = cpu_load.map(|it| it.busy_percent);
        // Times by distance in the graph are meaningless if the program ignored the topology.
        if graph.is_some_and(|graph| !clients.requests.network.respects_topology(&graph)) {
            (run.measures.hops_p50_ms, run.measures.hops_max_ms) = (None, None);
        }
        if !clients.load_delay.is_zero() {
            run.findings.push(format!(
                "in run {}, its nodes were overloaded, and the load waited {:.2} s for them; lower --rate or --nodes",
                run_index + 1,
                clients.load_delay.as_secs_f64()
            ));
        }
        Ok(run)
    }

    fn now(&self) -> Duration {
        self.requests.network.now()
    }

    /// Issues the writes, and waits until all nodes have them or the deadline has passed.
    async fn apply_load(&mut self, plan: &[PlannedWrite]) -> Result<(), Failure> {
        let is_behind = |clients: &Self, node| clients.readings.is_behind(node);
        // `spacing` is the minimum gap between two writes. `last_write_at` is when the previous write was due or, after
        // a pause, issued.
        let (mut spacing, mut last_write_at) = (Duration::ZERO, Duration::ZERO);
        for write in plan {
            let due_at = (write.at + self.load_delay).max(last_write_at + spacing);
            while self.now() < due_at {
                self.handle_next_reply(due_at, is_behind).await?;
            }
            let now = self.now();
            // Pause the load while a node is overloaded.
            if self.has_read_overdue_since(now) {
                while self.has_read_overdue_since(now) {
                    self.handle_next_reply(self.now() + READ_WAIT_MAX, is_behind).await?;
                }
                (spacing, last_write_at) =
                    ((2 * spacing).clamp(WRITE_SPACING_MIN, WRITE_SPACING_MAX), self.now());
            } else {
                (spacing, last_write_at) = (spacing.mul_f64(WRITE_SPACING_DECAY), due_at);
            }
            self.load_delay = last_write_at - write.at;
            self.readings.record_issue(write, self.now());
            let body = json!({ "message": write.index });
            self.requests.send(Purpose::Broadcast(write.index), "broadcast", write.node, body);
        }
        let end = self.now() + self.point.deadline;
        while self.now() < end
            && (self.awaits_acks() || self.readings.missing_writes().next().is_some())
        {
            self.handle_next_reply(end, is_behind).await?;
        }
        Ok(())
    }

    /// Whether a read that was already overdue at `time` is still unanswered, at a node that is not stuck. Reads that
    /// became overdue later do not count, or a steady stream of slow reads could pause the load for ever.
    fn has_read_overdue_since(&self, time: Duration) -> bool {
        let mut overdue =
            self.requests.pending().take_while(|request| request.sent_at + READ_WAIT_MAX < time);
        overdue.any(|request| {
            request.kind == "read" && self.requests.network.silent_for(request.node) < SILENCE_MAX
        })
    }

    fn awaits_acks(&self) -> bool {
        self.requests.pending().any(|it| matches!(it.purpose, Purpose::Broadcast(_)))
    }

    /// Polls each node that is due and for which `needs_poll` is true. Then handles the next reply or timeout, if it
    /// comes by `until` and before the next poll is due.
    async fn handle_next_reply(
        &mut self,
        until: Duration,
        needs_poll: impl Fn(&Self, usize) -> bool,
    ) -> Result<(), Failure> {
        let (now, mut wake_at) = (self.now(), until);
        for node in 0..self.polling.len() {
            match self.polling[node] {
                polling if polling.is_in_flight || !needs_poll(self, node) => {}
                polling if polling.next_due_at > now => wake_at = wake_at.min(polling.next_due_at),
                _ => {
                    self.polling[node].is_in_flight = true;
                    self.requests.send(Purpose::Poll, "read", node, json!({}));
                }
            }
        }
        match self.requests.next_completed(wake_at).await? {
            Some((request, Some(reply))) => return self.on_reply(&request, &reply),
            // A node may leave a broadcast unanswered, as in a partition, but must answer every read.
            Some((Request { purpose: Purpose::Broadcast(write), .. }, None)) => {
                self.readings.record_failure(write, "no reply");
            }
            Some((request, None)) => return Err(self.requests.timeout_failure(&request)),
            None => {}
        }
        Ok(())
    }

    fn on_reply(&mut self, request: &Request<Purpose>, reply: &Value) -> Result<(), Failure> {
        let (now, nodes, is_error) = (self.now(), self.polling.len(), is_error(reply));
        let &Request { purpose, node, sent_at, .. } = request;
        let polling = &mut self.polling[node];
        match purpose {
            Purpose::Broadcast(write) if is_error => {
                self.readings.record_failure(write, &excerpt(reply.to_string().as_bytes()));
            }
            Purpose::Broadcast(write) => {
                request.check_reply_type(reply)?;
                self.readings.record_ack(write, now);
                let is_followed_by_read =
                    nodes > 1 && write.is_multiple_of(self.point.writes.div_ceil(READS_AFTER_ACK));
                if is_followed_by_read {
                    let other =
                        (node + fastrand::Rng::with_seed(write as u64).usize(1..nodes)) % nodes;
                    self.requests.send(Purpose::ReadAfterAck(write), "read", other, json!({}));
                }
            }
            Purpose::ReadAfterAck(_) if is_error => {}
            Purpose::ReadAfterAck(write) => {
                self.readings.record_read_after_ack(write, request.values_in_reply(reply)?)
            }
            // Retry a poll that gets an error, until the errors have lasted for the timeout. After that,
            // `values_in_reply` in the next arm fails the run.
            Purpose::Poll
                if is_error
                    && now < *polling.failing_since.get_or_insert(now) + self.requests.timeout =>
            {
                (polling.is_in_flight, polling.next_due_at) =
                    (false, now + POLL_PAUSE * nodes as u32);
            }
            Purpose::Poll => {
                let values = request.values_in_reply(reply)?;
                self.readings.record_poll(node, values, sent_at, now);
                let pause =
                    (POLL_PAUSE + POLL_PAUSE_PER_VALUE * values.len() as u32) * nodes as u32;
                let next_due_at = now + pause.max((now - sent_at) * POLL_PAUSE_FACTOR);
                *polling =
                    Polling { next_due_at, last_success_sent_at: sent_at, ..Polling::default() };
            }
        }
        Ok(())
    }
}
