//! The clients of a `compare` run on real or simulated nodes in this process.
//!
//! The *load* is the run's planned reads and writes. Each of them is issued by a client of its own, which starts on
//! time whether or not earlier ones have finished. A writer may then wait for copies, and read its write back at
//! another node. The type `PlannedWrite` describes the planned reads too.
//!
//! After the load, separate *probes* can measure stale reads: each writes a fresh key, and reads it at another node
//! after a short delay.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_lite::{StreamExt, future};
use futures_util::stream::FuturesUnordered;

use crate::lab::error::FORMING_TIME_MAX;
use crate::lab::plan::mix::{APPENDED_BYTES, Mix};
use crate::lab::plan::point::{Guarantee, Point};
use crate::lab::plan::read_at::ReadAt;
use crate::lab::plan::workload::{PlannedWrite, key_name, write_number};
use crate::lab::results::placement::Placement;
use crate::lab::results::record::AVAILABLE_WITHIN;
use crate::lab::results::staleness::Read;
use crate::lab::run::observations::RunState;
use crate::lab::run::outages::Outages;
use crate::lab::run::readers;
use crate::lab::run::testbed::Testbed;
use crate::lock::Mutex;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::shard::narration::recording::Note;
use crate::protocol::wire::outcome::Written;
use crate::sim::linearizable::Unanswered;

/// The number of probes in a run, and the time between their starts.
const PROBES: u32 = 120;
const PROBE_SPACING: Duration = Duration::from_millis(2);

/// The delays from a probe's acknowledgement to its read, used in turn. Half are 0, where a stale read is most likely.
const PROBE_DELAYS_MS: [u64; 6] = [100, 10, 1, 0, 0, 0];

/// How long the last probe may take; enough for round trips of a second.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// An answered read of the load: a writer's read of its own write, or a read of a YCSB workload.
pub(in crate::lab) struct AnsweredRead {
    /// The stamp of the write that the read should see: the client's own, or else the key's highest acknowledged stamp.
    pub(in crate::lab) expected_stamp: Option<Stamp>,
    pub(in crate::lab) node: usize,
    pub(in crate::lab) latency: Duration,
    /// Whether the read, and the client's write if any, each took at most [`AVAILABLE_WITHIN`].
    pub(in crate::lab) is_in_time: bool,
    /// The number of the write whose value the read returned. `None` if there was no value, or one from before the
    /// load.
    pub(in crate::lab) found_write: Option<usize>,
}

/// What all clients of a run share. Nodes are identified by their numbers in the `testbed`.
pub(in crate::lab) struct Clients<'a, B> {
    pub(in crate::lab) testbed: &'a B,
    pub(in crate::lab) point: &'a Point,
    pub(in crate::lab) run_state: &'a RunState,
    pub(in crate::lab) placement: &'a Placement,
    /// The highest acknowledged stamp of each key, by key number. It is kept only for workloads with readers.
    pub(in crate::lab) highest_acked_stamps: Mutex<BTreeMap<usize, Stamp>>,
}

impl<B: Testbed> Clients<'_, B> {
    /// Issues the planned operations, and waits for their clients until the deadline. Returns the answered reads.
    ///
    /// A client whose node is down uses another node. So does a client whose node is scheduled to fail, unless the
    /// point has `failing_node_has_clients`.
    pub(in crate::lab) async fn apply_load(&self, outages: &Outages) -> Vec<AnsweredRead> {
        let reassign = |operation: PlannedWrite| {
            let may_keep_node =
                self.point.failing_node_has_clients || outages.stays_up(operation.node);
            // Only a running node has an id.
            if may_keep_node && self.testbed.id(operation.node).is_some() {
                return operation;
            }
            let mut nodes = self.testbed.running();
            if nodes.iter().any(|node| outages.stays_up(*node)) {
                nodes.retain(|node| outages.stays_up(*node));
            }
            // All appends come from one writer, so they all count as client 0 and pick the same node. The bitwise NOT
            // gives this choice a seed of its own, because `client_rng(client)` later chooses the node to read at.
            let client = if self.is_append_workload() { 0 } else { operation.index };
            PlannedWrite {
                node: self.client_rng(!client).choice(nodes).unwrap_or(operation.node),
                ..operation
            }
        };
        let (testbed, deadline) = (self.testbed, self.point.deadline);
        let schedule = |all: &[PlannedWrite]| all.iter().map(|it| (it.at, *it)).collect::<Vec<_>>();
        let (mut reads_of_writers, reads_of_readers) = future::zip(
            open_loop(
                testbed,
                schedule(&self.run_state.planned_writes),
                |write| self.run_writer(reassign(write), outages),
                deadline,
            ),
            open_loop(
                testbed,
                schedule(&self.run_state.planned_reads),
                |read| self.run_reader(reassign(read), outages),
                deadline,
            ),
        )
        .await;
        reads_of_writers.extend(reads_of_readers);
        reads_of_writers
    }

    /// Gives each key of the load a first value. Returns whether all were acknowledged.
    pub(in crate::lab) async fn store_load_keys(&self) -> bool {
        let RunState { planned_writes, planned_reads, workload, .. } = self.run_state;
        let keys: BTreeSet<_> =
            planned_writes.iter().chain(planned_reads).map(|it| it.key).collect();
        let times = (0..).map(|index| Duration::from_secs_f64(f64::from(index) / workload.rate));
        let count = keys.len();
        // These values are numbered after the load's writes, so that a read cannot mistake them for one.
        let set = |key| async move {
            self.testbed
                .set(0, &key_name(key), &workload.value(planned_writes.len() + key))
                .await
                .ok()
        };
        let keys = times.zip(keys).collect();
        open_loop(self.testbed, keys, set, FORMING_TIME_MAX).await.len() == count
    }

    /// Gives the cluster `--keys` keys that the load does not touch.
    pub(in crate::lab) async fn store_background_keys(&self) {
        let (point, RunState { workload, planned_writes, .. }) = (self.point, self.run_state);
        let keys =
            (0..point.keys).map(|key| (Duration::from_secs_f64(key as f64 / point.rate), key));
        let set = |key| async move {
            self.testbed
                .set(
                    0,
                    format!("base{key:012}").as_bytes(),
                    &workload.value(planned_writes.len() + key),
                )
                .await
                .ok()
        };
        open_loop(self.testbed, keys.collect(), set, point.deadline).await;
    }

    /// Runs the probes: writes fresh keys, and reads each at another node. A read without an answer is left out,
    /// because it has returned nothing stale.
    pub(in crate::lab) async fn probe_stale_reads(&self) -> Vec<Read> {
        let (testbed, nodes) = (self.testbed, &self.testbed.running());
        let count = if nodes.len() < 2 { 0 } else { PROBES };
        let probe = |number: u32| async move {
            let mut rng = self.client_rng(number as usize);
            let (key, writer) = (format!("read-probe{number}"), rng.usize(..nodes.len()));
            let reader = nodes[(writer + rng.usize(1..nodes.len())) % nodes.len()];
            testbed.set(nodes[writer], key.as_bytes(), b"probe").await.ok()?;
            let acked_at = testbed.now();
            let delay_ms = PROBE_DELAYS_MS[number as usize % PROBE_DELAYS_MS.len()];
            testbed.sleep(Duration::from_millis(delay_ms)).await;
            let after = testbed.now().since(acked_at);
            Some(Read { after, stale: testbed.get(reader, key.as_bytes()).await?.is_none() })
        };
        open_loop(
            testbed,
            (0..count).map(|number| (PROBE_SPACING * number, number)).collect(),
            probe,
            PROBE_TIMEOUT,
        )
        .await
    }

    /// A client that writes, and records the write's times. If the point asks for it, the client then reads the key at
    /// another node, and returns that read.
    async fn run_writer(&self, write: PlannedWrite, outages: &Outages) -> Option<AnsweredRead> {
        let Self { testbed, point, run_state, placement, .. } = *self;
        let key = key_name(write.key);
        let value = (!self.is_append_workload()).then(|| run_state.workload.value(write.index));
        let issued_at = run_state.elapsed(testbed.now());
        testbed.record(write.node, Note::Request);
        run_state.recorder.amend_trace(write.index, |trace| {
            (trace.planned, trace.issued_at) = (write, Some(issued_at))
        });
        let written = match value {
            Some(value) => testbed.set(write.node, &key, &value).await,
            None => testbed.append(write.node, &key, APPENDED_BYTES).await,
        };
        if written == Err(Unanswered::Refused) {
            run_state.recorder.amend_trace(write.index, |trace| trace.is_refused = true);
        }
        let written = written.ok()?;
        let replicas = &placement.shards.get(usize::from(written.shard.0))?.replicas;
        self.await_copies(write.node, written).await;
        let acked_at = run_state.elapsed(testbed.now());
        let sent_at = run_state.load_start() + issued_at;
        testbed.record(write.node, Note::Reply { stamp: written.stamp, sent_at });
        run_state.recorder.acked(write.index, written.stamp, acked_at);
        run_state
            .recorder
            .amend_trace(write.index, |trace| trace.dot = Some((written.shard, written.dot)));
        if point.conditions.has_readers() {
            let mut highest_acked_stamps = self.highest_acked_stamps.lock();
            let stamp = highest_acked_stamps.entry(write.key).or_insert(written.stamp);
            *stamp = written.stamp.max(*stamp);
        }
        if !point.conditions.reads_back {
            return None;
        }
        let other_replicas = replicas.iter().copied().filter(|node| {
            *node != write.node && testbed.id(*node).is_some() && outages.stays_up(*node)
        });
        let reader = match point.conditions.read_at {
            Some(role) => self.node_with_role(role, write, outages)?,
            None => self
                .client_rng(write.index)
                .choice(other_replicas.collect::<Vec<_>>())
                .unwrap_or(write.node),
        };
        if point.conditions.guarantee == Some(Guarantee::Session) {
            testbed.wait_visible(reader, written).await;
        }
        let found_write = self.read(reader, &key).await?;
        let latency = run_state.elapsed(testbed.now()).saturating_sub(acked_at);
        run_state
            .recorder
            .amend_trace(write.index, |trace| trace.read_back_latency = Some(latency));
        let is_in_time = latency.max(acked_at.saturating_sub(issued_at)) <= AVAILABLE_WITHIN;
        Some(AnsweredRead {
            expected_stamp: Some(written.stamp),
            node: reader,
            latency,
            is_in_time,
            found_write,
        })
    }

    /// With `--consistency majority`, waits until a majority of the replicas has the write that `node` made.
    pub(super) async fn await_copies(&self, node: usize, written: Written) {
        if self.point.conditions.guarantee == Some(Guarantee::Majority)
            && let Some(shard) = self.placement.shards.get(usize::from(written.shard.0))
            && shard.replicas.len() > 1
        {
            // The writer's own copy and half of the replicas, rounded down, are a majority.
            self.testbed
                .wait_copies(node, written, shard.replicas.len() / 2, &shard.replicas)
                .await;
        }
    }

    /// A client that only reads.
    async fn run_reader(&self, read: PlannedWrite, outages: &Outages) -> Option<AnsweredRead> {
        let node = match self.point.conditions.read_at {
            Some(role) => self.node_with_role(role, read, outages)?,
            None => read.node,
        };
        let expected_stamp = self.highest_acked_stamps.lock().get(&read.key).copied();
        let began_at = self.testbed.now();
        let found_write = self.read(node, &key_name(read.key)).await?;
        let latency = self.testbed.now().since(began_at);
        Some(AnsweredRead {
            expected_stamp,
            node,
            latency,
            is_in_time: latency <= AVAILABLE_WITHIN,
            found_write,
        })
    }

    /// Reads a key. Returns `None` if the read was refused. Otherwise returns the number of the write whose value it
    /// found, which is `None` unless that write belongs to the load.
    async fn read(&self, node: usize, key: &[u8]) -> Option<Option<usize>> {
        let value = match self.point.conditions.read_at {
            Some(ReadAt::Local) => self.testbed.get_locally(node, key).await?,
            _ => self.testbed.get(node, key).await?,
        };
        Some(
            value
                .and_then(|it| write_number(&it))
                .filter(|it| *it < self.run_state.planned_writes.len()),
        )
    }

    /// Returns a random node that has this role in the shard of the operation's key. It prefers nodes that are not
    /// scheduled to fail, and among those, nodes other than the one that the operation was planned for.
    fn node_with_role(
        &self,
        role: ReadAt,
        operation: PlannedWrite,
        outages: &Outages,
    ) -> Option<usize> {
        let shard = self.point.layout().unwrap_or(Layout::ONE).shard_of(&key_name(operation.key));
        let shard = self.placement.shards.get(usize::from(shard.0))?;
        let mut nodes = readers::with_role(self.testbed, shard, role);
        self.client_rng(operation.index).shuffle(&mut nodes);
        nodes.into_iter().min_by_key(|node| (!outages.stays_up(*node), *node == operation.node))
    }

    fn is_append_workload(&self) -> bool {
        self.point.conditions.workload == Some(Mix::Append)
    }

    /// Returns a generator that depends only on the run's seed and on `client`, so that no choice depends on the order
    /// in which clients run.
    fn client_rng(&self, client: usize) -> fastrand::Rng {
        fastrand::Rng::with_seed(self.run_state.workload.seed.rotate_left(32) ^ client as u64)
    }
}

/// Starts each client at its scheduled time, whether or not earlier ones have finished. `start` makes a client's future
/// from its argument. Returns the results that arrive no later than `timeout` after the last start.
pub(super) async fn open_loop<A, T, F: Future<Output = Option<T>>>(
    testbed: &impl Testbed,
    clients: Vec<(Duration, A)>,
    start: impl Fn(A) -> F,
    timeout: Duration,
) -> Vec<T> {
    let (began, mut running, mut results) = (testbed.now(), FuturesUnordered::new(), Vec::new());
    for (at, client) in clients {
        // Keep polling the running clients until the next one is due.
        let drive_running = async {
            drive_to_completion(&mut running, &mut results).await;
            future::pending().await
        };
        future::or(drive_running, testbed.sleep_until(began + at)).await;
        running.push(start(client));
    }
    future::or(drive_to_completion(&mut running, &mut results), testbed.sleep(timeout)).await;
    results
}

async fn drive_to_completion<T>(
    running: &mut FuturesUnordered<impl Future<Output = Option<T>>>,
    results: &mut Vec<T>,
) {
    while let Some(result) = running.next().await {
        results.extend(result);
    }
}
