//! The clients of a run: the load, each write with its waits and its read, and the probes for stale reads.

use std::time::Duration;

use futures_lite::{StreamExt, future};
use futures_util::stream::FuturesUnordered;

use crate::lab::plan::placement::Placement;
use crate::lab::plan::point::{Guarantee, Point};
use crate::lab::plan::workload::{PlannedWrite, key_name, write_number};
use crate::lab::run::observations::Notes;
use crate::lab::run::outages::Outages;
use crate::lab::run::record::AVAILABLE_WITHIN;
use crate::lab::run::testbed::Testbed;
use crate::lab::summary::staleness::Read;

/// Probes per run, and the time between two.
const PROBES: u32 = 120;
const PROBE_SPACING: Duration = Duration::from_millis(2);

/// Delays from acknowledgement to read. Half are 0, where a stale read is most likely.
const PROBE_DELAYS_MS: [u64; 6] = [100, 10, 1, 0, 0, 0];

/// How long the last probe may take; enough for round trips of a second.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The answered read of a client's own write.
pub(in crate::lab) struct ReadBack {
    pub(in crate::lab) write: usize,
    pub(in crate::lab) took: Duration,
    /// Whether the write and the read each took at most [`AVAILABLE_WITHIN`].
    pub(in crate::lab) is_in_time: bool,
    /// The write whose value was read.
    pub(in crate::lab) found: Option<usize>,
}

pub(in crate::lab) struct Clients<'a, B> {
    pub(in crate::lab) bed: &'a B,
    pub(in crate::lab) point: &'a Point,
    pub(in crate::lab) notes: &'a Notes,
    pub(in crate::lab) placement: &'a Placement,
}

impl<B: Testbed> Clients<'_, B> {
    /// Issues the planned writes, and waits for their clients until the deadline.
    /// A node that is going to fail has no clients.
    pub(in crate::lab) async fn load(&self, outages: &Outages) -> Vec<ReadBack> {
        let moved = |write: PlannedWrite| {
            if outages.spares(write.node) && self.bed.id(write.node).is_some() {
                return write;
            }
            let mut nodes = self.bed.running();
            if nodes.iter().any(|node| outages.spares(*node)) {
                nodes.retain(|node| outages.spares(*node));
            }
            PlannedWrite {
                node: self.random(!write.index).choice(nodes).unwrap_or(write.node),
                ..write
            }
        };
        let clients = self.notes.plan.iter().map(|write| (write.at, *write)).collect();
        open_loop(
            self.bed,
            clients,
            |write| self.client(moved(write), outages),
            self.point.config.deadline,
        )
        .await
    }

    /// Gives the cluster `--keys` keys that the load does not touch.
    pub(in crate::lab) async fn preload(&self) {
        let (config, value) = (&self.point.config, self.notes.workload.value(0));
        let keys =
            (0..config.keys).map(|key| (Duration::from_secs_f64(key as f64 / config.rate), key));
        let value = &value;
        let set =
            |key| async move { self.bed.set(0, format!("base{key:012}").as_bytes(), value).await };
        open_loop(self.bed, keys.collect(), set, config.deadline).await;
    }

    /// Writes fresh keys and reads each at another node. A read without an answer is left out: it is not stale.
    pub(in crate::lab) async fn probe(&self) -> Vec<Read> {
        let (bed, nodes) = (self.bed, &self.bed.running());
        let count = if nodes.len() < 2 { 0 } else { PROBES };
        let probe = |number: u32| async move {
            let mut random = self.random(number as usize);
            let (key, writer) = (format!("read-probe{number}"), random.usize(..nodes.len()));
            let reader = nodes[(writer + random.usize(1..nodes.len())) % nodes.len()];
            bed.set(nodes[writer], key.as_bytes(), b"probe").await?;
            let acked = bed.now();
            bed.sleep(Duration::from_millis(
                PROBE_DELAYS_MS[number as usize % PROBE_DELAYS_MS.len()],
            ))
            .await;
            let after = bed.now().since(acked);
            Some(Read { after, stale: bed.get(reader, key.as_bytes()).await?.is_none() })
        };
        open_loop(
            bed,
            (0..count).map(|it| (PROBE_SPACING * it, it)).collect(),
            probe,
            PROBE_TIMEOUT,
        )
        .await
    }

    async fn client(&self, write: PlannedWrite, outages: &Outages) -> Option<ReadBack> {
        let Self { bed, point, notes, placement } = *self;
        let (key, value) = (key_name(write.key), notes.workload.value(write.index));
        let issued = notes.elapsed(bed.now());
        notes.recorder.amend(write.index, |it| (it.planned, it.issued) = (write, Some(issued)));
        let written = bed.set(write.node, &key, &value).await?;
        let replicas = &placement.shards.get(usize::from(written.shard.0))?.replicas;
        if point.conditions.guarantee == Some(Guarantee::Majority) && replicas.len() > 1 {
            bed.wait_copies(write.node, written, replicas.len() / 2, replicas).await;
        }
        let acked = notes.elapsed(bed.now());
        notes.recorder.acked(write.index, written.stamp, acked);
        notes.recorder.amend(write.index, |it| it.dot = Some((written.shard, written.dot)));
        if !point.conditions.reads_back {
            return None;
        }
        let others = replicas
            .iter()
            .copied()
            .filter(|it| *it != write.node && bed.id(*it).is_some() && outages.spares(*it));
        let reader =
            self.random(write.index).choice(others.collect::<Vec<_>>()).unwrap_or(write.node);
        if point.conditions.guarantee == Some(Guarantee::Session) {
            bed.wait_visible(reader, written).await;
        }
        let found = bed.get(reader, &key).await?.and_then(|value| write_number(&value));
        let took = notes.elapsed(bed.now()).saturating_sub(acked);
        notes.recorder.amend(write.index, |it| it.read = Some(took));
        let is_in_time = took.max(acked.saturating_sub(issued)) <= AVAILABLE_WITHIN;
        Some(ReadBack { write: write.index, took, is_in_time, found })
    }

    fn random(&self, client: usize) -> fastrand::Rng {
        fastrand::Rng::with_seed(self.notes.workload.seed.rotate_left(32) ^ client as u64)
    }
}

/// Starts each client at its time, whatever became of the others. Returns the results that have come
/// `patience` after the last start.
async fn open_loop<A, T, F: Future<Output = Option<T>>>(
    bed: &impl Testbed,
    clients: Vec<(Duration, A)>,
    start: impl Fn(A) -> F,
    patience: Duration,
) -> Vec<T> {
    let (began, mut running, mut results) = (bed.now(), FuturesUnordered::new(), Vec::new());
    for (at, client) in clients {
        let serve = async {
            finish(&mut running, &mut results).await;
            future::pending().await
        };
        future::or(serve, bed.sleep_until(began + at)).await;
        running.push(start(client));
    }
    future::or(finish(&mut running, &mut results), bed.sleep(patience)).await;
    results
}

async fn finish<T>(
    running: &mut FuturesUnordered<impl Future<Output = Option<T>>>,
    results: &mut Vec<T>,
) {
    while let Some(result) = running.next().await {
        results.extend(result);
    }
}
