//! One attached run: a phase of writes for convergence and cost, then a phase for stale reads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use async_io::Timer;

use super::clock::Offset;
use super::session::{ByPeer, POLL_INTERVAL, Session};
use super::slowest::Delays;
use super::{AttachError, Relay};
use crate::lab::plan::config::{CompareConfig, Spreading};
use crate::lab::run::record::{Measured, NodeEnd, Observed, Recorder, Route};
use crate::lab::summary::result::Costs;
use crate::lab::summary::staleness::Read;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::id::ShardId;
use crate::server::rpc::probe::{Command, Outcome, Plan, Records, Step, Variation};

/// The most writes of the read phase. Each has its own key, so a read either finds it or is stale.
pub(super) const READ_KEYS: usize = 100;

const READS_PER_WRITE: usize = 4;

/// Long enough that the values of two phases differ.
const READ_VALUE_BYTES_MIN: usize = 16;

/// Time for the start command to reach the coordinator.
const START_MARGIN: Duration = Duration::from_millis(150);

pub(super) struct Runner<'a, R> {
    pub(super) session: &'a Session<'a, R>,
    pub(super) config: &'a CompareConfig,
    /// `None` leaves each node its own strategy.
    pub(super) spreading: Option<Spreading>,
    pub(super) variation: Option<Variation>,
    pub(super) layout: Option<Layout>,
}

/// A finished phase. All times count from its start, on the coordinator's clock.
struct Phase {
    records: ByPeer<Records>,
    costs: Costs,
    /// Bounds the error of a time difference between any two peers.
    clock_error: Duration,
}

impl<R: Relay> Runner<'_, R> {
    pub(super) async fn run(
        &self,
        run: usize,
        delays: &mut Delays,
    ) -> Result<(Recorder, Observed), AttachError> {
        let mut offsets = self.session.offsets().await?;
        let (live, peers) = (self.session.live(), self.session.names());
        let mut plan = self.config.workload(live.len(), run).plan();
        let mut steps = Vec::new();
        for write in &mut plan {
            write.node = live[write.node];
            let step = Step { write: write.index, at: write.at, key: write.key, is_read: false };
            steps.push((write.node, step));
        }
        let load = self.phase(&steps, self.config.value_bytes, &mut offsets).await?;
        delays.add(&load.records);

        let recorder = Recorder::new(peers.len(), &plan);
        let (mut ends, mut routes, ids) = (vec![None; peers.len()], Vec::new(), self.session.ids());
        for (peer, records) in &load.records {
            for (write, at) in records.issued.iter().filter(|it| it.0 < plan.len()) {
                recorder.issued(*write, *at);
            }
            for (write, stamp, at) in records.acked.iter().filter(|it| it.0 < plan.len()) {
                recorder.acked(*write, *stamp, *at);
            }
            for (key, stamp, at) in records.seen.iter().filter(|it| it.0 < self.config.keys) {
                recorder.seen(*peer, *key, *stamp, *at);
            }
            let (digest_hash, fingerprint) = records.summary;
            ends[*peer] =
                Some(NodeEnd { stamps: records.stamps.clone(), digest_hash, fingerprint });
            for shard in &records.shards {
                routes.extend(Route::all(*peer, &shard.arrivals, |id| {
                    ids.iter().position(|it| *it == id)
                }));
            }
        }
        let by_shard = self.layout.map(|layout| self.judge_shards(layout, &recorder, &load));
        ends.retain(|_| by_shard.is_none());

        let spread = by_shard
            .clone()
            .unwrap_or_else(|| recorder.finish(&ends))
            .converge_from_issue
            .percentile(90);
        let horizon = (2 * spread.unwrap_or(self.config.interval)).min(self.config.deadline);
        let steps = self.plan_reads(&steps, &load, horizon, self.config.run_seed(run));
        let value_bytes = self.config.value_bytes.max(READ_VALUE_BYTES_MIN);
        let reading = self.phase(&steps, value_bytes, &mut offsets).await?;
        let clock_error = Some(load.clock_error.max(reading.clock_error));
        let shards = self.layout.map_or(1, Layout::shards);
        let replicas: usize = load.records.values().map(|it| it.shards.len()).sum();
        let copies = replicas as f64 / shards as f64;
        let (costs, reads) = (load.costs, reading.reads());
        Ok((
            recorder,
            Observed { ends, costs, peers, clock_error, reads, routes, copies, by_shard },
        ))
    }

    /// Judges each shard against the peers that serve it.
    fn judge_shards(&self, layout: Layout, recorder: &Recorder, load: &Phase) -> Measured {
        let owners: Vec<_> =
            (0..self.config.keys).map(|key| layout.shard_of(&self.session.key(key))).collect();
        let judge = |shard: ShardId| {
            let end = |peer| {
                let records = load.records.get(&peer)?;
                let (digest_hash, fingerprint) =
                    records.shards.iter().find(|it| it.shard == shard)?.summary;
                Some(NodeEnd { stamps: records.stamps.clone(), digest_hash, fingerprint })
            };
            let ends: Vec<_> = (0..self.session.ids().len()).map(end).collect();
            recorder.finish_keys(&ends, |key| owners[key] == shard)
        };
        recorder.combine(&layout.ids().map(judge).collect::<Vec<_>>())
    }

    /// Repeats the first writes, each followed by reads at other peers up to `horizon` after its expected
    /// acknowledgement. Reads are scheduled because a signal from the writer is no faster than the write.
    fn plan_reads(
        &self,
        writes: &[(usize, Step)],
        load: &Phase,
        horizon: Duration,
        seed: u64,
    ) -> Vec<(usize, Step)> {
        let mut random = fastrand::Rng::with_seed(seed);
        let issued: BTreeMap<_, _> =
            load.records.values().flat_map(|it| it.issued.iter().copied()).collect();
        let (acks, mut steps) = (load.acks(), Vec::new());
        for (writer, step) in writes.iter().take(READ_KEYS) {
            let Some((acked, issued)) = acks.get(&step.write).zip(issued.get(&step.write)) else {
                continue;
            };
            let write = Step { key: self.config.keys + step.write, ..*step };
            steps.push((*writer, write));
            let others: Vec<_> = load.records.keys().filter(|peer| *peer != writer).collect();
            for _ in 0..READS_PER_WRITE {
                // Squaring favours short delays, where the curve changes.
                let delay = acked.saturating_sub(*issued) + horizon.mul_f64(random.f64().powi(2));
                let read = Step { at: write.at + delay, is_read: true, ..write };
                steps.extend(random.choice(&others).map(|reader| (**reader, read)));
            }
        }
        steps.sort_by_key(|(_, step)| step.at);
        steps
    }

    /// Runs the steps, each at its peer, and replaces `offsets` with estimates taken afterwards.
    async fn phase(
        &self,
        steps: &[(usize, Step)],
        value_bytes: usize,
        offsets: &mut ByPeer<Offset>,
    ) -> Result<Phase, AttachError> {
        let (session, seed) = (self.session, fastrand::u64(..));
        let spreading = self.spreading.map(|it| (it.strategy, it.eager));
        let prepare = |peer| {
            let steps = steps.iter().filter(|it| it.0 == peer).map(|it| it.1).collect();
            Command::Prepare(Plan {
                spreading,
                seed,
                value_bytes,
                steps,
                variation: self.variation.clone(),
            })
        };
        session.ask_all(prepare).await?;
        let one_way = offsets.values().map(|offset| offset.error()).max().unwrap_or_default();
        let start = session.now() + START_MARGIN + 2 * one_way;
        session.ask_all(|peer| Command::Start(offsets[&peer].to_peer(start))).await?;
        let end = start + steps.last().map(|it| it.1.at).unwrap_or_default();
        Timer::after(end.saturating_sub(session.now())).await;
        let (messages, bytes) = self.converge().await?;
        let seconds = session.now().saturating_sub(start).as_secs_f64();

        let mut records = self.collect(steps.len()).await?;
        let earlier = std::mem::replace(offsets, session.offsets().await?);
        let mut errors = Vec::new();
        for (peer, Records { issued, acked, seen, reads, .. }) in &mut records {
            let before = earlier[peer];
            let after = offsets.get(peer).copied().unwrap_or(before);
            errors.push(before.error().max(after.error()));
            let times = issued.iter_mut().map(|it| &mut it.1);
            let times = times.chain(acked.iter_mut().chain(seen).map(|it| &mut it.2));
            for time in times.chain(reads.iter_mut().map(|it| &mut it.1)) {
                *time = before.to_coordinator(after, *time).saturating_sub(start);
            }
        }
        errors.sort_unstable();
        let losers: BTreeSet<_> = records.values().flat_map(|it| &it.losers).collect();
        let costs = Costs { messages, bytes, conflicts: losers.len() as u64, seconds };
        Ok(Phase { records, costs, clock_error: errors.iter().rev().take(2).sum() })
    }

    /// Waits until the peers agree on the probe keys or the deadline passes; returns their traffic.
    async fn converge(&self) -> Result<(u64, u64), AttachError> {
        let deadline = Instant::now() + self.config.deadline;
        loop {
            let (mut pending, mut states, mut sent) = (0, BTreeSet::new(), (0, 0));
            for (outcome, _) in self.session.ask_all(|_| Command::Poll).await?.into_values() {
                if let Outcome::Progress(progress) = outcome {
                    pending += progress.pending;
                    states.insert((None, progress.state));
                    states.extend(
                        progress.shards.iter().map(|(shard, state)| (Some(*shard), *state)),
                    );
                    sent = (sent.0 + progress.sent.0, sent.1 + progress.sent.1);
                }
            }
            let shards: BTreeSet<_> = states.iter().map(|(shard, _)| shard).collect();
            if (pending == 0 && states.len() == shards.len()) || Instant::now() > deadline {
                return Ok(sent);
            }
            Timer::after(POLL_INTERVAL).await;
        }
    }

    /// Fetches the records, from as many peers at a time as fit one response.
    async fn collect(&self, steps: usize) -> Result<ByPeer<Records>, AttachError> {
        // Routes double a peer's records.
        let weight = 1 + usize::from(self.variation.is_some());
        let batch = super::WRITES_MAX / (weight * steps.max(self.config.keys + READ_KEYS));
        let mut all = ByPeer::new();
        for peers in self.session.live().chunks(batch.max(1)) {
            for (peer, (outcome, _)) in self.session.ask(peers, |_| Command::Collect).await? {
                if let Outcome::Records(records) = outcome {
                    all.insert(peer, *records);
                }
            }
        }
        Ok(all)
    }
}

impl Phase {
    fn acks(&self) -> BTreeMap<usize, Duration> {
        self.records.values().flat_map(|it| &it.acked).map(|(write, _, at)| (*write, *at)).collect()
    }

    /// The reads that began after their write was acknowledged.
    fn reads(&self) -> Vec<Read> {
        let acks = self.acks();
        let reads = self.records.values().flat_map(|it| &it.reads);
        reads
            .filter_map(|(write, began, stale)| {
                Some(Read { after: began.checked_sub(*acks.get(write)?)?, stale: *stale })
            })
            .collect()
    }
}
