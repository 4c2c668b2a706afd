//! Performs one run of `compare --attach`, on a cluster that is already running.
//!
//! The run has one or two *phases*. In a phase, each peer gets a schedule of *steps*, each a `GET` or `SET` with its
//! time. The peer executes them on its own clock, and records what it sees. The records are then collected, and
//! converted to the clock of the *coordinator*, the member through which this process reaches the peers.
//!
//! 1. The *load phase* issues the planned writes, and measures convergence and cost.
//! 2. The *read phase*, if needed, writes fresh keys and reads them at other peers, to measure stale reads.
//!
//! The module `explain` observes the first, and `outage` adds to it what a run with a pulled cable needs. The module
//! `history` adds a last phase, once all figures are taken.
//!
//! Peers are identified by their numbers in the `Session`. The session writes only keys of its own, the *probe keys*,
//! which are numbered too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use async_io::Timer;

use super::clock::Offset;
use super::history;
use super::outage::{self, Observations};
use super::session::{ByPeer, POLL_INTERVAL, Session};
use super::watch::{Control, Ending};
use super::{AttachError, MemberRpc};
use crate::lab::plan::config::Spreading;
use crate::lab::plan::point::Point;
use crate::lab::plan::read_at::ReadAt;
use crate::lab::plan::workload::PlannedWrite;
use crate::lab::results::explanation::Evidence;
use crate::lab::results::faults::{FaultTimeline, TimedRead};
use crate::lab::results::lost_write::LostWrite;
use crate::lab::results::record::{
    Costs, DeliveryHop, History, Measured, NodeEnd, Observed, ReachedBy, Recorder, Trace,
};
use crate::lab::results::run::Run;
use crate::lab::results::staleness::Read;
use crate::lab::results::statistics::{Samples, rounded};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::stamp::Stamp;
use crate::server::rpc::member::Snapshot;
use crate::server::rpc::probe::{
    AnsweredRead, Command, Outcome, Plan, ProbeWrite, Records, Step, VALUE_HEAD_BYTES, Variation,
    Writes,
};

/// The most writes of the read phase. Each has its own key, so a read either finds it or is stale.
pub(super) const READ_KEYS: usize = 100;

const READS_PER_WRITE: usize = 4;

/// Time for the start command to reach the coordinator.
const START_MARGIN: Duration = Duration::from_millis(150);

/// Performs the runs of one point (one combination of the compared parameters).
pub(super) struct Runner<'a, R> {
    pub(super) session: &'a Session<'a, R>,
    pub(super) point: &'a Point,
    /// The gossip strategy. With `None`, each node keeps its own.
    pub(super) spreading: Option<Spreading>,
    /// The other settings that the nodes override during a phase.
    pub(super) variation: Option<Variation>,
    /// `None` for an unpartitioned cluster.
    pub(super) layout: Option<Layout>,
}

/// The timed writes of a finished run.
pub(super) struct Load {
    /// The instant from which the times of `history` count.
    pub(super) started_at: Instant,
    pub(super) history: History,
    /// The key number and stamp of each write that lost a conflict.
    pub(super) losers: BTreeSet<(usize, Stamp)>,
    pub(super) reads: Vec<TimedRead>,
    pub(super) outage: Observations,
    /// The clocks' offsets at the end of the run.
    pub(super) offsets: ByPeer<Offset>,
}

impl Load {
    /// Returns one write that a cut of `timeline` has cost. `names` is by peer number.
    pub(super) fn lost_write(
        &self,
        timeline: &FaultTimeline,
        names: &[String],
    ) -> Option<LostWrite> {
        LostWrite::find(timeline, &self.history, names, |write| self.has_lost_conflict(write))
    }

    pub(super) fn has_lost_conflict(&self, write: &Trace) -> bool {
        write.ack.is_some_and(|(_, stamp)| self.losers.contains(&(write.planned.key, stamp)))
    }
}

/// A finished phase. All times count from its start, on the coordinator's clock.
#[derive(Default)]
pub(super) struct Phase {
    started_at: Option<Instant>,
    /// The same moment on the coordinator's clock.
    pub(super) start: Duration,
    pub(super) records: ByPeer<Records>,
    pub(super) reads: ByPeer<Vec<AnsweredRead>>,
    outage: Observations,
    arrivals: DotArrivals,
    costs: Costs,
    /// Bounds the error of a time difference between any two peers.
    clock_error: Duration,
    /// Bounds the error of each peer's times, however its clock has drifted.
    pub(super) clock_errors: ByPeer<Duration>,
    /// The numbers of the writes that changed nothing.
    pub(super) refused_writes: BTreeSet<usize>,
}

/// The dots of a phase's writes, and when they reached each peer. Empty for a phase that only measures reads.
#[derive(Default)]
struct DotArrivals {
    write_dots: Vec<ProbeWrite>,
    /// For each peer, the number of each write that reached it, with the time.
    arrival_times: ByPeer<Vec<(usize, Duration)>>,
    /// The key number and stamp of each write that lost a conflict.
    losers: Option<BTreeSet<(usize, Stamp)>>,
}

impl<R: MemberRpc> Runner<'_, R> {
    /// Performs run number `run`. `control` may change when the load ends.
    pub(super) async fn run(
        &self,
        run: usize,
        first_primary: Option<usize>,
        control: &Control<'_>,
    ) -> Result<(Run, Load), AttachError> {
        let pings =
            if self.point.is_explained() { Some(self.begin_observing().await?) } else { None };
        let mut offsets = self.session.measure_clock_offsets().await?;
        let offsets_before = offsets.clone();
        let (live_at_start, node_names) = (self.session.live_peers(), self.session.names());
        let (plan, mut steps) = self.plan_writes(&live_at_start, run);
        let (seed, mut value_bytes) = (self.point.run_seed(run), self.point.value_bytes);
        if self.point.cuts_network {
            (steps, value_bytes) =
                (outage::with_reads(&steps, seed), value_bytes.max(VALUE_HEAD_BYTES));
        }
        let mut load = self.run_phase(&steps, value_bytes, &mut offsets, control).await?;
        let evidence = match pings {
            Some(pings) => {
                Some((pings, self.finish_observing(load.start, [&offsets_before, &offsets]).await?))
            }
            None => None,
        };

        // A write has reached a peer when the peer has its dot.
        let recorder = Recorder::with_reached_by(ReachedBy::Dot, node_names.len(), &plan);
        let (mut final_states, first_deliveries) =
            self.feed_recorder(&load, plan.len(), node_names.len(), &recorder);
        let sharded_result =
            self.layout.map(|layout| self.evaluate_shards(layout, &recorder, &load));
        if sharded_result.is_some() {
            // A partitioned cluster has final states only per shard, and `sharded_result` covers those.
            final_states.clear();
        }

        // Choose `read_window`, the longest delay between a write's acknowledgement and a read of it. It is twice the
        // time in which 90 % of the load's writes reached all peers.
        let convergence_p90 = sharded_result
            .clone()
            .unwrap_or_else(|| recorder.finish(&final_states))
            .converge_from_issue
            .percentile(90);
        let read_window =
            (2 * convergence_p90.unwrap_or(self.point.interval)).min(self.point.deadline);
        let (point, read_at) = (self.point, self.point.conditions.read_at);
        // Without `--read-at`, an unpartitioned cluster in eventual mode needs no read phase, because the arrival times
        // already show which reads would be stale. Nor does a run with an outage have one.
        let needs_reads = (point.is_strong() || self.layout.is_some() || read_at.is_some())
            && !point.has_attached_outage();
        let (mut read_phase, mut read_phase_steps) = (Phase::default(), Vec::new());
        if needs_reads {
            let snapshots = self.session.snapshots(&self.session.live_peers()).await?;
            read_phase_steps = self.plan_reads(&steps, &load, &snapshots, read_window, seed);
            // A read recognizes its write by the beginning of the value.
            let value_bytes = point.value_bytes.max(VALUE_HEAD_BYTES);
            read_phase =
                self.run_phase(&read_phase_steps, value_bytes, &mut offsets, control).await?;
        }

        let history = recorder.history_at(load.records.keys().copied());
        if let Some(losers) = load.arrivals.losers.as_mut().filter(|_| point.has_attached_outage())
        {
            *losers = &*losers - &outage::overwritten_by_own_side(&history);
            load.costs.conflicts = losers.len() as u64;
        }
        let clock_error = load.clock_error.max(read_phase.clock_error);
        let shards = self.layout.map_or(1, Layout::shards);
        let replicas: usize = load.records.values().map(|records| records.shards.len()).sum();
        let live_replicas_per_shard = replicas as f64 / shards as f64;
        let (costs, mut reads) = (load.costs, read_phase.reads_after_ack());
        if point.is_strong() && read_at != Some(ReadAt::Local) {
            // A read that began within the clock error of the acknowledgement may really have overlapped the write. If
            // it missed the write, that need not break linearizability, so such a miss is left out.
            reads.retain(|read| !read.stale || read.after > clock_error);
        }
        // The reported cluster size excludes peers that have dropped out, unless their failure is the experiment.
        let mut point = point.clone();
        point.nodes = if point.has_attached_outage() {
            live_at_start.len()
        } else {
            self.session.live_peers().len()
        };
        let clock_error = Some(clock_error);
        let observed = Observed {
            final_states,
            costs,
            node_names,
            profile_node_zero: 0,
            clock_error,
            reads,
            first_deliveries,
            live_replicas_per_shard,
            sharded_result,
        };
        let mut run = Run::new(&point, run, &recorder, observed);
        if read_at.is_some() {
            self.record_read_latencies(&read_phase_steps, read_phase.costs, &mut run).await?;
        }
        if let Some((pings, peers)) = evidence.filter(|(_, it)| it.len() == live_at_start.len()) {
            let first_primary = first_primary.filter(|_| self.layout.is_none());
            let evidence = Evidence {
                run: &run,
                is_sharded: self.layout.is_some(),
                history: &history,
                first_primary: first_primary.map(|peer| self.session.names().swap_remove(peer)),
                peers,
                clock_error: load.clock_error,
                pings,
            };
            run.explanation = Box::pin(self.explain(evidence, &mut offsets)).await?;
        }
        if self.point.cuts_network {
            run.record_linearizability(
                self.check(&history::requests(&load, &steps), Duration::ZERO),
            );
        }
        let load = Load {
            started_at: load.started_at.unwrap_or_else(Instant::now),
            losers: load.arrivals.losers.unwrap_or_default(),
            reads: outage::judge_reads(&load.reads, &history.writes, load.clock_error),
            outage: load.outage,
            history,
            offsets,
        };
        Ok((run, load))
    }

    /// Plans the run's writes at the live peers. Also returns each write as a `Step`, with the peer that issues it.
    fn plan_writes(
        &self,
        live_peers: &[usize],
        run: usize,
    ) -> (Vec<PlannedWrite>, Vec<(usize, Step)>) {
        let mut plan = self.point.workload(live_peers.len(), run).plan();
        let mut steps = Vec::new();
        for write in &mut plan {
            write.node = live_peers[write.node];
            let step = Step {
                write: write.index,
                at: write.at,
                key: write.key,
                is_read: false,
                is_local: false,
            };
            steps.push((write.node, step));
        }
        (plan, steps)
    }

    /// Feeds the peers' records into `recorder`. Returns each peer's final state, and the first deliveries: from which
    /// peer each write first came to each other peer.
    ///
    /// The records come from other machines, so entries whose write or key number is out of range are ignored.
    fn feed_recorder(
        &self,
        load: &Phase,
        write_count: usize,
        peer_count: usize,
        recorder: &Recorder,
    ) -> (Vec<Option<NodeEnd>>, Vec<DeliveryHop>) {
        for probe_write in load.arrivals.write_dots.iter().filter(|it| it.write < write_count) {
            recorder.amend_trace(probe_write.write, |trace| {
                trace.dot = Some((probe_write.shard, probe_write.dot))
            });
        }
        for write in load.refused_writes.range(..write_count) {
            recorder.amend_trace(*write, |trace| trace.is_refused = true);
        }
        let ids = self.session.ids();
        let (mut final_states, mut first_deliveries) = (vec![None; peer_count], Vec::new());
        for (peer, records) in &load.records {
            for (write, at) in records.issued.iter().filter(|(write, ..)| *write < write_count) {
                recorder.issued(*write, *at);
            }
            for (write, stamp, at) in
                records.acked.iter().filter(|(write, ..)| *write < write_count)
            {
                recorder.acked(*write, *stamp, *at);
            }
            for (key, stamp, at) in records.seen.iter().filter(|(key, ..)| *key < self.point.keys) {
                recorder.seen(*peer, *key, *stamp, *at);
            }
            for (write, at) in load.arrivals.arrival_times.get(peer).into_iter().flatten() {
                recorder.record_dot(*peer, *write, *at);
            }
            let (digest_hash, fingerprint) = records.summary;
            final_states[*peer] =
                Some(NodeEnd { stamps: records.stamps.clone(), digest_hash, fingerprint });
            for shard in &records.shards {
                first_deliveries.extend(DeliveryHop::from_arrivals(*peer, &shard.arrivals, |id| {
                    ids.iter().position(|peer_id| *peer_id == id)
                }));
            }
        }
        (final_states, first_deliveries)
    }

    /// Fetches how long each read of the read phase took, and records the latencies and the phase's `costs` in `run`.
    async fn record_read_latencies(
        &self,
        steps: &[(usize, Step)],
        costs: Costs,
        run: &mut Run,
    ) -> Result<(), AttachError> {
        // `Waits` asks a peer for the latencies of its reads.
        let latency_reports = self.session.request_all(|_| Command::Waits).await?;
        // The reads of a peer that has dropped out do not count.
        let issued_count = steps
            .iter()
            .filter(|(peer, step)| step.is_read && latency_reports.contains_key(peer))
            .count();
        let mut latencies = Vec::new();
        for (peer, (outcome, _)) in latency_reports {
            if let Outcome::Waits(peer_latencies) = outcome {
                run.record_reader(&self.session.names()[peer], peer_latencies.clone());
                latencies.extend(peer_latencies);
            }
        }
        let unanswered_count = issued_count.saturating_sub(latencies.len());
        let times = Samples::new(latencies, unanswered_count).summary();
        let measures = &mut run.measures;
        (measures.read_p50_ms, measures.read_p99_ms) = (times.p50, times.p99);
        (measures.reads, measures.reads_unanswered) = (Some(issued_count), Some(unanswered_count));
        measures.messages_per_operation =
            Some(rounded(costs.messages as f64 / steps.len().max(1) as f64));
        Ok(())
    }

    /// Whether any peer has the role that `--read-at` names, for any key of the read phase.
    pub(super) async fn has_reader(&self) -> Result<bool, AttachError> {
        let snapshots = self.session.snapshots(&self.session.live_peers()).await?;
        Ok((0..READ_KEYS)
            .any(|key| !self.eligible_readers(&snapshots, self.point.keys + key).is_empty()))
    }

    /// Returns the peers that have the role of `--read-at` in the key's shard, or all peers without that flag.
    pub(super) fn eligible_readers(&self, snapshots: &ByPeer<Snapshot>, key: usize) -> Vec<usize> {
        let ids = self.session.ids();
        let shard = self.layout.map(|layout| layout.shard_of(&self.session.probe_key(key)));
        let has_role = |(peer, snapshot): &(&usize, &Snapshot)| {
            let peer_id = ids[**peer];
            // The shard's primary and whether this peer votes, or `None` if the peer has no replica of the shard. In a
            // partitioned cluster every replica counts as a voter.
            let replica = match shard {
                None => Some((snapshot.primary, snapshot.voters.contains(&peer_id))),
                Some(shard) => snapshot.replicas.get(&shard).map(|replica| (replica.primary, true)),
            };
            let is_primary = replica.is_some_and(|(primary, _)| primary == Some(peer_id));
            let is_voter = replica.is_some_and(|(_, is_voter)| is_voter);
            match self.point.conditions.read_at {
                Some(ReadAt::Primary) => is_primary,
                Some(ReadAt::Backup) => is_voter && !is_primary,
                Some(ReadAt::NonVoter) => !is_voter,
                Some(ReadAt::Local) => replica.is_some() && !(is_primary && self.point.is_strong()),
                None => true,
            }
        };
        snapshots.iter().filter(has_role).map(|(peer, _)| *peer).collect()
    }

    /// Evaluates each shard on the peers that serve it, and combines the results.
    fn evaluate_shards(&self, layout: Layout, recorder: &Recorder, load: &Phase) -> Measured {
        let shard_of_key: Vec<_> =
            (0..self.point.keys).map(|key| layout.shard_of(&self.session.probe_key(key))).collect();
        let evaluate = |shard: ShardId| {
            let final_state = |peer| {
                let records = load.records.get(&peer)?;
                let (digest_hash, fingerprint) =
                    records.shards.iter().find(|it| it.shard == shard)?.summary;
                Some(NodeEnd { stamps: records.stamps.clone(), digest_hash, fingerprint })
            };
            let final_states: Vec<_> = (0..self.session.ids().len()).map(final_state).collect();
            recorder.finish_shard(&final_states, |key| shard_of_key[key] == shard)
        };
        recorder.combine_shards(&layout.ids().map(evaluate).collect::<Vec<_>>())
    }

    /// Plans the read phase. It repeats the first `READ_KEYS` of the load's `writes` on fresh keys. Each is followed by
    /// reads, at peers other than the writer if any are eligible.
    ///
    /// A read should begin shortly after its write is acknowledged. But the writer cannot signal that moment, because
    /// the signal would reach the reader no sooner than the write does. So each write is assumed to take as long as it
    /// did in the `load` phase, and its reads are scheduled up to `read_window` after that.
    fn plan_reads(
        &self,
        writes: &[(usize, Step)],
        load: &Phase,
        snapshots: &ByPeer<Snapshot>,
        read_window: Duration,
        seed: u64,
    ) -> Vec<(usize, Step)> {
        let mut rng = fastrand::Rng::with_seed(seed);
        let issue_times: BTreeMap<_, _> =
            load.records.values().flat_map(|records| records.issued.iter().copied()).collect();
        let (ack_times, mut steps) = (load.ack_times(), Vec::new());
        let read_at = self.point.conditions.read_at;
        for (writer, step) in writes.iter().take(READ_KEYS) {
            let Some((acked_at, issued_at)) =
                ack_times.get(&step.write).zip(issue_times.get(&step.write))
            else {
                continue;
            };
            let write_latency = acked_at.saturating_sub(*issued_at);
            // The fresh keys are numbered after those of the load.
            let write = Step { key: self.point.keys + step.write, ..*step };
            steps.push((*writer, write));
            let mut readers = self.eligible_readers(snapshots, write.key);
            if readers.len() > 1 {
                readers.retain(|peer| peer != writer);
            }
            // With `--read-at`, there is one read, and its window is only as long as the write's latency. It thus comes
            // soon after the write is likely to be acknowledged.
            let (read_count, read_window) =
                if read_at.is_some() { (1, write_latency) } else { (READS_PER_WRITE, read_window) };
            for _ in 0..read_count {
                // Squaring favours short delays, where the fraction of stale reads changes fastest.
                let delay = write_latency + read_window.mul_f64(rng.f64().powi(2));
                let read = Step {
                    at: write.at + delay,
                    is_read: true,
                    is_local: read_at == Some(ReadAt::Local),
                    ..write
                };
                steps.extend(rng.choice(&readers).map(|reader| (*reader, read)));
            }
        }
        steps.sort_by_key(|(_, step)| step.at);
        steps
    }

    /// Runs one phase: each of the `steps` at its peer. Then replaces the clock `offsets` with estimates taken
    /// afterwards.
    pub(super) async fn run_phase(
        &self,
        steps: &[(usize, Step)],
        value_bytes: usize,
        offsets: &mut ByPeer<Offset>,
        control: &Control<'_>,
    ) -> Result<Phase, AttachError> {
        self.run_phase_after(START_MARGIN, steps, value_bytes, offsets, control).await
    }

    /// Like `run_phase`, with this much time for the start command to reach the coordinator.
    pub(super) async fn run_phase_after(
        &self,
        margin: Duration,
        steps: &[(usize, Step)],
        value_bytes: usize,
        offsets: &mut ByPeer<Offset>,
        control: &Control<'_>,
    ) -> Result<Phase, AttachError> {
        let (session, seed) = (self.session, fastrand::u64(..));
        let spreading = self.spreading.map(|it| (it.strategy, it.eager));
        let prepare = |peer| {
            let steps =
                steps.iter().filter(|(owner, _)| *owner == peer).map(|(_, step)| *step).collect();
            Command::Prepare(Plan {
                spreading,
                seed,
                value_bytes,
                steps,
                variation: self.variation.clone(),
            })
        };
        session.request_all(prepare).await?;
        // An offset's error is half of the round trip to that peer, so it also estimates the one-way delay. Start late
        // enough for the command to reach the farthest peer.
        let longest_one_way =
            offsets.values().map(|offset| offset.error()).max().unwrap_or_default();
        let start = session.coordinator_time() + margin + 2 * longest_one_way;
        let (ids, has_outage) = (session.ids(), self.point.has_attached_outage());
        let command = |peer| match offsets[&peer].to_peer(start) {
            start if has_outage => {
                Command::StartOutage(start, outage::terms(self.point, peer, &control.cut_off, &ids))
            }
            start => Command::Start(start),
        };
        session.request_all(command).await?;
        let started_at = Instant::now() + start.saturating_sub(session.coordinator_time());
        control.announce_start();
        let end = started_at + steps.last().map(|(_, step)| step.at).unwrap_or_default();
        self.await_end(end, control).await?;

        let deadline = Instant::now() + self.point.deadline;
        let mut traffic = self.await_convergence(deadline).await?;
        let mut arrivals = DotArrivals::default();
        let has_reads = steps.iter().any(|(_, step)| step.is_read);
        if has_outage || !has_reads {
            arrivals = self.await_dots(deadline).await?;
            // Read the traffic counters again, to include what was sent until the last dot arrived.
            traffic = self.await_convergence(deadline).await?;
        }
        let (messages, bytes) = traffic;
        let seconds = session.coordinator_time().saturating_sub(start).as_secs_f64();

        let records = self.collect_records(steps.len()).await?;
        let mut phase =
            Phase { started_at: Some(started_at), start, records, arrivals, ..Phase::default() };
        let mut commands = Vec::from_iter(has_outage.then_some(Command::Outage));
        commands.extend(has_reads.then_some(Command::Reads));
        let has_failed_write = phase.records.values().any(|it| it.acked.len() < it.issued.len());
        commands.extend(has_failed_write.then_some(Command::Refusals));
        for command in commands {
            let peers = session.live_peers();
            for (peer, outcome) in
                self.request_in_batches(&peers, steps.len(), |_| command.clone()).await?
            {
                match outcome {
                    Outcome::Reads(reads) => phase.reads.extend([(peer, reads)]),
                    Outcome::Outage(records) => phase.outage.0.extend([(peer, records)]),
                    Outcome::Refusals(writes) => phase.refused_writes.extend(writes),
                    _ => {}
                }
            }
        }
        let offsets_before = std::mem::replace(offsets, session.measure_clock_offsets().await?);
        phase.convert_times(&offsets_before, offsets);
        // Count the writes that lost a conflict. `await_dots` has counted them by key and stamp, if it ran. Otherwise
        // count them by stamp alone. That can be too low, because stamps are not unique across shards.
        let losers: BTreeSet<_> = phase.records.values().flat_map(|it| &it.losers).collect();
        let conflicts = phase.arrivals.losers.as_ref().map_or(losers.len(), BTreeSet::len) as u64;
        phase.costs = Costs { messages, bytes, conflicts, seconds };
        Ok(phase)
    }

    /// Waits until the phase's last step is due at `end`, or as long as `control` says.
    async fn await_end(&self, end: Instant, control: &Control<'_>) -> Result<(), AttachError> {
        loop {
            let ending = *control.ending.lock();
            let end = match ending {
                Ending::Now => {
                    return self.session.request_all(|_| Command::Stop).await.map(drop);
                }
                Ending::NotBefore(at) => end.max(at),
                Ending::AsPlanned => end,
            };
            if Instant::now() >= end {
                return Ok(());
            }
            Timer::at(end.min(Instant::now() + POLL_INTERVAL)).await;
        }
    }

    /// Waits until the peers agree on the probe keys or the deadline passes. Returns the messages and bytes that they
    /// sent.
    async fn await_convergence(&self, deadline: Instant) -> Result<(u64, u64), AttachError> {
        loop {
            let (mut pending_operations, mut messages, mut bytes) = (0, 0, 0);
            // Each distinct (shard, hash of its probe keys) that some peer reports. `None` stands for an unpartitioned
            // cluster's data.
            let mut key_hashes = BTreeSet::new();
            for (outcome, _) in self.session.request_all(|_| Command::Poll).await?.into_values() {
                if let Outcome::Progress(progress) = outcome {
                    pending_operations += progress.pending;
                    key_hashes.insert((None, progress.state));
                    key_hashes.extend(
                        progress.shards.iter().map(|(shard, state)| (Some(*shard), *state)),
                    );
                    let (peer_messages, peer_bytes) = progress.sent;
                    messages += peer_messages;
                    bytes += peer_bytes;
                }
            }
            let shards: BTreeSet<_> = key_hashes.iter().map(|(shard, _)| shard).collect();
            let has_one_hash_per_shard = key_hashes.len() == shards.len();
            if (pending_operations == 0 && has_one_hash_per_shard) || Instant::now() > deadline {
                return Ok((messages, bytes));
            }
            Timer::after(POLL_INTERVAL).await;
        }
    }

    /// Waits until every replica has the dots of all acknowledged writes, or the deadline passes. Peers can agree on
    /// the keys before that, because a write that loses a conflict changes no key.
    async fn await_dots(&self, deadline: Instant) -> Result<DotArrivals, AttachError> {
        let write_dots = self.collect_writes().await?.own;
        let mut arrival_times = ByPeer::new();
        while self.session.live_peers().iter().any(|peer| !arrival_times.contains_key(peer)) {
            let is_past_deadline = Instant::now() > deadline;
            let mut waiting_peers = self.session.live_peers();
            waiting_peers.retain(|peer| !arrival_times.contains_key(peer));
            let command = |_| Command::Received(write_dots.clone());
            for (peer, outcome) in
                self.request_in_batches(&waiting_peers, write_dots.len(), command).await?
            {
                let times = if let Outcome::Received(times) = outcome { times } else { Vec::new() };
                if is_past_deadline || times.iter().all(|(_, at)| at.is_some()) {
                    let arrived = times.into_iter().filter_map(|(write, at)| Some((write, at?)));
                    arrival_times.insert(peer, arrived.collect::<Vec<_>>());
                }
            }
            if waiting_peers.iter().any(|peer| !arrival_times.contains_key(peer)) {
                Timer::after(POLL_INTERVAL).await;
            }
        }
        // Ask again, because the writes that have arrived meanwhile may have caused more conflicts.
        let losers: BTreeSet<_> = self.collect_writes().await?.losers.into_iter().collect();
        Ok(DotArrivals { write_dots, arrival_times, losers: Some(losers) })
    }

    /// Asks all peers for the dots of the writes that they issued in this phase, and for the writes that they saw lose
    /// a conflict.
    async fn collect_writes(&self) -> Result<Writes, AttachError> {
        let (mut all, peers) = (Writes::default(), self.session.live_peers());
        let outcomes =
            self.request_in_batches(&peers, self.point.writes, |_| Command::Writes).await?;
        for outcome in outcomes.into_values() {
            if let Outcome::Writes(Writes { own, losers }) = outcome {
                all.own.extend(own);
                all.losers.extend(losers);
            }
        }
        Ok(all)
    }

    /// Sends a command to the peers, a few at a time. The coordinator relays their requests in one message, and their
    /// responses in another, and both must stay small enough. Each peer's part has up to `entries_per_peer` entries.
    pub(super) async fn request_in_batches(
        &self,
        peers: &[usize],
        entries_per_peer: usize,
        command: impl Fn(usize) -> Command,
    ) -> Result<ByPeer<Outcome>, AttachError> {
        let mut all = ByPeer::new();
        for batch in peers.chunks((super::WRITES_MAX / entries_per_peer.max(1)).max(1)) {
            let outcomes = self.session.request(batch, &command).await?;
            all.extend(outcomes.into_iter().map(|(peer, (outcome, _))| (peer, outcome)));
        }
        Ok(all)
    }

    /// Fetches every live peer's records of a phase with this many steps.
    async fn collect_records(&self, step_count: usize) -> Result<ByPeer<Records>, AttachError> {
        // If the phase overrides further settings (`variation`), peers also record from where each write came, which
        // doubles their records.
        let entries_per_step = 1 + usize::from(self.variation.is_some());
        let (peers, entries_per_peer) = (
            self.session.live_peers(),
            entries_per_step * step_count.max(self.point.keys + READ_KEYS),
        );
        let outcomes =
            self.request_in_batches(&peers, entries_per_peer, |_| Command::Collect).await?;
        let records = outcomes.into_iter().filter_map(|(peer, outcome)| match outcome {
            Outcome::Records(records) => Some((peer, *records)),
            _ => None,
        });
        Ok(records.collect())
    }
}

impl Phase {
    /// Converts the peers' times to the coordinator's clock, counted from `start`. The offsets were measured before and
    /// after the phase. `clock_error` becomes the sum of the two largest errors of an offset.
    fn convert_times(&mut self, offsets_before: &ByPeer<Offset>, offsets_after: &ByPeer<Offset>) {
        let mut errors = Vec::new();
        for (peer, Records { issued, acked, seen, reads, .. }) in &mut self.records {
            let before = offsets_before[peer];
            let after = offsets_after.get(peer).copied().unwrap_or(before);
            errors.push(before.error().max(after.error()));
            self.clock_errors.insert(*peer, before.error_until(after));
            let convert = |time| before.to_coordinator(after, time).saturating_sub(self.start);
            let times = issued.iter_mut().map(|(_, at)| at);
            let times = times.chain(acked.iter_mut().chain(seen).map(|(_, _, at)| at));
            let received = self.arrivals.arrival_times.get_mut(peer).into_iter().flatten();
            let times = times.chain(received.map(|(_, at)| at));
            let answered = self.reads.get_mut(peer).into_iter().flatten();
            let times = times.chain(answered.flat_map(|it| [&mut it.began, &mut it.ended]));
            times.chain(reads.iter_mut().map(|(_, at, _)| at)).for_each(|at| *at = convert(*at));
            if let Some(outage) = self.outage.0.get_mut(peer) {
                outage.silences.iter_mut().for_each(|it| *it = it.map(convert));
                outage.primaries.iter_mut().for_each(|(at, _)| *at = convert(*at));
            }
        }
        errors.sort_unstable();
        self.clock_error = errors.iter().rev().take(2).sum();
    }

    /// Returns when each write was acknowledged, by write number.
    pub(super) fn ack_times(&self) -> BTreeMap<usize, Duration> {
        self.records.values().flat_map(|it| &it.acked).map(|(write, _, at)| (*write, *at)).collect()
    }

    /// Returns the reads that began after their write was acknowledged, each with the time since then.
    fn reads_after_ack(&self) -> Vec<Read> {
        let ack_times = self.ack_times();
        let reads = self.records.values().flat_map(|it| &it.reads);
        reads
            .filter_map(|(write, began, stale)| {
                Some(Read { after: began.checked_sub(*ack_times.get(write)?)?, stale: *stale })
            })
            .collect()
    }
}
