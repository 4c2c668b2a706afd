//! Drives one `compare` run on a [`Testbed`], a cluster of real or simulated nodes in this process. It forms the
//! cluster, applies the load and the scheduled failures, waits for convergence and evaluates the result.
//!
//! The `Point` has the experiment's parameters, and the `Placement` says which nodes store and vote for each shard.
//! `RunState` has the planned operations, and records what happens to each write (its `Trace`). Stamps and version
//! vectors mean something only within a shard, so each shard is evaluated on its own replicas. An unpartitioned cluster
//! has one shard.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_lite::future;

use crate::lab::error::{FORMING_TIME_MAX, RunError};
use crate::lab::plan::point::{Joiner, Point};
use crate::lab::plan::workload::key_name;
use crate::lab::results::explanation::{Evidence, Explanation, PeerNotes, RoundTrips};
use crate::lab::results::faults::FaultTimeline;
use crate::lab::results::footprint::Footprint;
use crate::lab::results::hosts::Hosts;
use crate::lab::results::lost_write::LostWrite;
use crate::lab::results::placement::{Placement, ShardNodes};
use crate::lab::results::record::{
    AVAILABLE_WITHIN, Costs, DeliveryHop, Measured, NodeEnd, Observed, Trace,
};
use crate::lab::results::run::Run;
use crate::lab::results::saturation::{CpuLoad, LoadMeter};
use crate::lab::results::staleness::Read;
use crate::lab::results::statistics::{Samples, milliseconds, rounded};
use crate::lab::results::traffic::Traffic;
use crate::lab::results::verdict::Verdict;
use crate::lab::run::clients::{AnsweredRead, Clients};
use crate::lab::run::fault_watch::FaultWatch;
use crate::lab::run::observations::RunState;
use crate::lab::run::outages::Outages;
use crate::lab::run::testbed::Testbed;
use crate::lab::run::{explain, history};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::shard::Shard;

/// In a partitioned cluster, how long the load waits for each shard's preferred primary to take over. It then begins
/// anyway.
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(2);

/// The pause between two polls is the time waited so far divided by this, within the bounds below.
const POLL_DIVISOR: u32 = 50;
const POLL_PAUSE_MIN: Duration = Duration::from_micros(250);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(20);

/// What happened while the load ran.
struct Load {
    /// Any node of the testbed may be the primary when the load starts. Network profiles, charts and exports always give
    /// that node index 0, which the results label `n1`. So the two indexes are swapped: if the primary is the testbed's
    /// node 2, this list is `[2, 1, 0, 3, …]`. A swap is its own inverse, so the list converts in both directions.
    profile_indexes: Vec<usize>,
    names: Vec<String>,
    outages: Outages,
    reads: Vec<AnsweredRead>,
    voters_down: usize,
    traffic: Traffic,
    costs: Costs,
    cpu: Option<CpuLoad>,
    timeline: Option<FaultTimeline>,
    /// The evidence for an explanation, if the run gets one.
    observed: Option<(RoundTrips, Vec<PeerNotes>)>,
}

/// Performs one run of `point`. The testbed's initial nodes are running, but not linked yet.
pub(in crate::lab) async fn measure(
    testbed: &impl Testbed,
    point: &Point,
    run_state: &RunState,
) -> Result<Run, RunError> {
    let placement = form_cluster(testbed, point).await?;
    let clients = Clients {
        testbed,
        point,
        run_state,
        placement: &placement,
        highest_acked_stamps: Default::default(),
    };
    prepare_for_load(&clients).await?;
    let mut load = run_load(&clients).await;
    let mut run = evaluate(&clients, &load).await;
    if let Some(observed) = load.observed.take() {
        run.explanation = Box::pin(explain_run(&clients, &load, &run, observed)).await;
    }
    // If the experiment kept a node (the `joiner`) absent during the load, measure how it catches up.
    if point.conditions.joiner.is_some() {
        measure_catch_up(testbed, point, &mut run).await?;
    }
    // This comes last, so that it changes none of the figures.
    run.record_linearizability(Box::pin(history::check(&clients, &run, &load.names)).await);
    Ok(run)
}

/// Explains the timed writes, and then records reads for the picture.
async fn explain_run(
    &Clients { testbed, point, run_state, placement, .. }: &Clients<'_, impl Testbed>,
    load: &Load,
    run: &Run,
    (pings, peers): (RoundTrips, Vec<PeerNotes>),
) -> Option<Explanation> {
    let has_one_primary = point.is_strong() && point.layout().is_none();
    let mut evidence = Evidence {
        run,
        is_sharded: point.layout().is_some(),
        history: &run_state.recorder.history_at(testbed.running().into_iter()),
        first_primary: has_one_primary.then(|| load.names[load.profile_indexes[0]].clone()),
        peers,
        clock_error: Duration::ZERO,
        pings,
    };
    let mut explanation = Explanation::of(&evidence)?;
    let pairs = explanation.plan_pairs(&evidence);
    if !pairs.is_empty() {
        let reads = explain::make_pairs(testbed, point, &pairs).await;
        let agree = || replicas_agree(testbed, placement).then_some(());
        poll_until(testbed, point.deadline, agree).await;
        evidence.peers =
            explain::finish(testbed, (&load.profile_indexes, &load.names), Duration::ZERO);
        explanation.add_reads(&evidence, &reads);
    }
    Some(explanation)
}

/// Applies the load and the scheduled failures, and waits for convergence.
async fn run_load(clients: &Clients<'_, impl Testbed>) -> Load {
    let Clients { testbed, point, run_state, placement, .. } = *clients;
    let first_shard = &placement.shards[0];
    let initial_primary = first_shard.primary(testbed).unwrap_or(first_shard.replicas[0]);
    let mut profile_indexes: Vec<_> = (0..testbed.size()).collect();
    profile_indexes.swap(0, initial_primary);
    let down_from_start = nodes_down(point, run_state, placement);
    let outages = Outages::new(point, &profile_indexes, placement, &down_from_start);
    // Start the profile's schedule of partitions, and cut off the nodes that are down for the whole run.
    testbed.start_profile(initial_primary);
    down_from_start.iter().for_each(|node| testbed.silence(*node, true));

    let pings = if point.is_explained() {
        Some(Box::pin(explain::begin(testbed, point)).await)
    } else {
        None
    };

    // The meter shows whether this machine's CPU limited a real run.
    let sent = || Traffic::of(testbed.sent(), point.is_strong());
    let cpu_meter = (!point.simulate).then(LoadMeter::start);
    let sent_before = sent();
    run_state.record_load_start(testbed.now());
    let mut watch = FaultWatch::new(testbed, point, run_state, first_shard);
    let load = async {
        let applied =
            future::zip(clients.apply_load(&outages), outages.apply(testbed, placement)).await;
        let agree = || replicas_agree(testbed, placement).then_some(());
        (applied, poll_until(testbed, point.deadline, agree).await.is_some())
    };
    let ((reads, voters_down), has_converged) = future::or(load, watch.run()).await;
    let seconds = run_state.elapsed(testbed.now()).as_secs_f64();
    let (traffic, conflicts) = (sent().since(sent_before), run_state.conflict_count());
    let profile = &point.profile;
    let names = Vec::from_iter(profile_indexes.iter().map(|it| profile.node_name(*it, "n")));
    Load {
        cpu: cpu_meter.and_then(|meter| meter.read()),
        observed: pings.map(|it| {
            (it, explain::finish(testbed, (&profile_indexes, &names), run_state.load_start()))
        }),
        costs: Costs { messages: traffic.messages(), bytes: traffic.bytes, conflicts, seconds },
        timeline: watch.timeline(&names, &profile_indexes, &outages, seconds, has_converged),
        profile_indexes,
        names,
        outages,
        reads,
        voters_down,
        traffic,
    }
}

/// Computes the run's result from the nodes' state after the load.
async fn evaluate(clients: &Clients<'_, impl Testbed>, load: &Load) -> Run {
    let Clients { testbed, point, run_state, placement, .. } = *clients;
    // Take all measurements of the nodes' state now, because `probe_stale_reads` below writes more keys.
    let mut observed = Observed {
        costs: load.costs,
        node_names: load.names.clone(),
        profile_node_zero: load.profile_indexes[0],
        live_replicas_per_shard: mean_live_replicas(testbed, placement),
        first_deliveries: collect_first_deliveries(testbed, placement),
        ..Observed::default()
    };
    // If a node serves clients until it fails, it may take with it writes that no other node has.
    let stranded_count = point
        .failing_node_has_clients
        .then(|| drop_stranded_writes(testbed, point, run_state, placement, &load.outages));
    let by_shard = evaluate_shards(testbed, point, run_state, placement, &mut observed);
    let memory = placement.memory_bytes(testbed);
    let mut final_placement = placement.clone();
    final_placement.update_key_counts(testbed);
    // The load has reads if each client reads its own write at another node, or if `--workload` includes some.
    let load_has_reads = point.conditions.reads_back || point.conditions.has_readers();
    if load_has_reads {
        observed.reads = load.reads.iter().map(|read| check_staleness(read, run_state)).collect();
    } else if point.conditions.joiner.is_none() && (point.is_strong() || point.layout().is_some()) {
        // Normally the stale reads are calculated from the times at which writes arrived at each node. That does not
        // work in strong mode or with shards, so make real reads there. They come after the load, so that their
        // messages do not count towards its cost.
        observed.reads = clients.probe_stale_reads().await;
    }

    let mut run = Run::new(point, run_state.run, &run_state.recorder, observed);
    run.traces.iter_mut().for_each(|it| it.planned.node = load.profile_indexes[it.planned.node]);
    (run.stranded, run.fault_timeline) = (stranded_count, load.timeline.clone());
    run.lost_write = load.timeline.as_ref().and_then(|timeline| {
        let history = run_state.recorder.history_at(testbed.running().into_iter());
        LostWrite::find(timeline, &history, &load.names, |it| run_state.has_lost_conflict(it))
    });
    run.durability = vec![point.durability()];
    run.busy_percent = load.cpu.as_ref().map(|cpu| cpu.busy_percent);
    run.measures.queued_percent = load.cpu.as_ref().map(|cpu| cpu.queued_percent);
    run.measures.voters = Some(placement.shards[0].voters.len()).filter(|count| *count > 0);
    run.measures.voters_down = run.measures.voters.and(Some(load.voters_down));
    // `point.shape`, the numbers of shards and replicas, is present only if the experiment compares layouts. It is then
    // present for the unpartitioned cluster too, for which `point.layout()` is `None`. The JSON's `layout` is a
    // `Footprint`: the shape with the run's memory use, traffic and tolerated failures.
    let (traffic, may_refuse) = (load.traffic, point.expects_refusals());
    run.layout = point.shape.map(|shape| {
        Footprint::of_run(shape, &final_placement, &memory, traffic, &by_shard, may_refuse, &run)
    });
    if load_has_reads {
        record_reads(load, point, run_state, &mut run);
        for (node, name) in
            load.names.iter().enumerate().filter(|_| point.conditions.read_at.is_some())
        {
            run.record_reader(
                name,
                load.reads.iter().filter(|it| it.node == node).map(|it| it.latency).collect(),
            );
        }
    }
    run
}

/// Links the nodes and waits until every shard is placed and takes requests.
async fn form_cluster(testbed: &impl Testbed, point: &Point) -> Result<Placement, RunError> {
    testbed.link().await?;
    let has_wanted_voters = |shard: &ShardNodes| {
        // A shard has voters if and only if it is in strong mode.
        let has_voters = !shard.voters.is_empty();
        has_voters == point.is_strong()
            && shard.voters.len() >= point.conditions.voters_wanted.unwrap_or(0)
    };
    let formed_placement =
        || Placement::read(testbed).filter(|it| it.shards.iter().all(has_wanted_voters));
    let placement = match poll_until(testbed, FORMING_TIME_MAX, formed_placement).await {
        Some(placement) => placement,
        None if point.layout().is_some() => return Err(RunError::NotFormed),
        // Simulated runs cannot fail here, because the public `simulated::measure` returns no error. Go on instead. If
        // writes are then not acknowledged, the run's verdict shows it.
        None if point.simulate => Placement::unsharded(testbed),
        None => return Err(RunError::NotOpened),
    };
    // A shard's first replica is its preferred primary, unless that replica is no voter.
    let has_preferred_primary = |shard: &ShardNodes| {
        !shard.voters.contains(&shard.replicas[0])
            || shard.primary(testbed) == Some(shard.replicas[0])
    };
    if point.layout().is_some() {
        poll_until(testbed, HANDOVER_TIME_MAX, || {
            placement.shards.iter().all(has_preferred_primary).then_some(())
        })
        .await;
    }
    Ok(placement)
}

/// Writes the keys that must exist before the load. If the last node is to miss the load and return after it, this also
/// stops that node.
async fn prepare_for_load(clients: &Clients<'_, impl Testbed>) -> Result<(), RunError> {
    let Clients { testbed, point, placement, .. } = *clients;
    let (deadline, last_node) = (point.deadline, testbed.size() - 1);
    if point.conditions.workload.is_some() {
        clients.store_load_keys().await.then_some(()).ok_or(RunError::NotLoaded)?;
        let agreed = poll_until(testbed, FORMING_TIME_MAX, || {
            replicas_agree(testbed, placement).then_some(())
        })
        .await;
        agreed.ok_or(RunError::NotLoaded)?;
    }
    if let Some(joiner) = point.conditions.joiner {
        clients.store_background_keys().await;
        poll_until(testbed, deadline, || replicas_agree(testbed, placement).then_some(())).await;
        if joiner == Joiner::Returning {
            if point.starts_after_forming() {
                // The cluster was formed without the last node, which has not been started yet. It must join the
                // cluster once, so that it can return later.
                testbed.start(last_node).await?;
                let joined = || Placement::read(testbed).filter(|it| replicas_agree(testbed, it));
                poll_until(testbed, FORMING_TIME_MAX, joined).await.ok_or(RunError::NotLoaded)?;
            }
            testbed.stop(last_node).await;
        }
    }
    Ok(())
}

/// Returns the nodes that are down from the start of the load. They are chosen at random, but if the point sets the
/// number of voters or adds a non-voter, voters are chosen first.
fn nodes_down(point: &Point, run_state: &RunState, placement: &Placement) -> Vec<usize> {
    let mut down = run_state.failure_order.clone();
    if point.conditions.voters_wanted.is_some() || point.has_non_voter {
        down.sort_by_key(|node| !placement.shards[0].voters.contains(node));
    }
    down.truncate(point.conditions.down);
    down
}

/// The mean number of running replicas per shard.
fn mean_live_replicas(hosts: &impl Hosts, placement: &Placement) -> f64 {
    let live = placement
        .shards
        .iter()
        .flat_map(|it| &it.replicas)
        .filter(|node| hosts.id(**node).is_some());
    live.count() as f64 / placement.shards.len() as f64
}

/// Polls until the closure returns a value, or `timeout` has passed.
pub(in crate::lab) async fn poll_until<T>(
    testbed: &impl Testbed,
    timeout: Duration,
    poll: impl Fn() -> Option<T>,
) -> Option<T> {
    let began_at = testbed.now();
    loop {
        let waited = testbed.now().since(began_at);
        match poll() {
            None if waited < timeout => {}
            found => return found,
        }
        testbed.sleep((waited / POLL_DIVISOR).clamp(POLL_PAUSE_MIN, POLL_PAUSE_MAX)).await;
    }
}

/// Whether the running replicas of each shard have the same writes and data, and none of them is resyncing.
fn replicas_agree(hosts: &impl Hosts, placement: &Placement) -> bool {
    placement.shards.iter().all(|shard| {
        // A replica that is resyncing yields `None`, which counts as disagreement.
        let summary = |replica: &Shard, _| (!replica.is_resyncing()).then(|| replica.summary());
        let mut summaries =
            shard.replicas.iter().filter_map(|node| hosts.with_shard(*node, shard.id, summary));
        summaries
            .next()
            .is_none_or(|first| first.is_some() && summaries.all(|other| other == first))
    })
}

/// Removes from the run two kinds of write that cannot be expected to reach all nodes:
///
/// - *Stranded* writes, which were acknowledged but are only at a failed node. Strong mode promises to keep
///   acknowledged writes, so there they stay in the run and count as lost.
/// - Writes that were sent to a failed node and never acknowledged.
///
/// Returns the number of stranded writes that were removed.
fn drop_stranded_writes(
    hosts: &impl Hosts,
    point: &Point,
    run_state: &RunState,
    placement: &Placement,
    outages: &Outages,
) -> usize {
    let is_stranded = |(shard, dot)| {
        let replicas =
            placement.shards.iter().filter(|it| it.id == shard).flat_map(|it| &it.replicas);
        // For each replica, whether it has the write, or `None` if it has failed.
        let has_write = Vec::from_iter(
            replicas.map(|node| hosts.with_shard(*node, shard, |replica, _| replica.holds(dot))),
        );
        let has_failed_replica = has_write.contains(&None);
        // At least one replica must be running. If all have failed, the shard's writes stay in the run and count as
        // lost.
        let live_replicas_lack_it =
            has_write.contains(&Some(false)) && !has_write.contains(&Some(true));
        !point.is_strong() && has_failed_replica && live_replicas_lack_it
    };
    let mut stranded_count = 0;
    for write in &run_state.recorder.history(&[]).writes {
        let has_writer_failed =
            !outages.stays_up(write.planned.node) || hosts.id(write.planned.node).is_none();
        // Only an acknowledged write has a dot.
        if write.dot.map_or(has_writer_failed, is_stranded) {
            stranded_count += usize::from(write.ack.is_some());
            run_state.recorder.amend_trace(write.planned.index, |trace| {
                (trace.issued_at, trace.ack) = (None, None)
            });
        }
    }
    stranded_count
}

/// Evaluates each shard on its own replicas, and returns the results by shard. There are three cases:
///
/// - Partitioned: returns one result per shard, and stores their combination in `observed`.
/// - Unpartitioned, in an experiment that compares layouts: returns the only shard's result, for that comparison.
/// - Unpartitioned otherwise: returns an empty list.
///
/// In both unpartitioned cases, `observed` gets only the nodes' final states, which `Run::new` evaluates later.
fn evaluate_shards(
    hosts: &impl Hosts,
    point: &Point,
    run_state: &RunState,
    placement: &Placement,
    observed: &mut Observed,
) -> Vec<Measured> {
    let layout = point.layout().unwrap_or(Layout::ONE);
    let shard_of_key: Vec<_> =
        (0..run_state.workload.keys).map(|key| layout.shard_of(&key_name(key))).collect();
    let written_keys: BTreeMap<_, _> =
        run_state.planned_writes.iter().map(|it| (it.key, key_name(it.key))).collect();
    // The final state of one shard at each node, or `None` where no running replica of it exists.
    let final_states = |shard_nodes: &ShardNodes| -> Vec<_> {
        let final_state = |shard: &Shard, _| {
            let (reader, (digest_hash, fingerprint)) = (shard.reader(), shard.summary());
            let mut stamps = vec![None; shard_of_key.len()];
            for (key, name) in
                written_keys.iter().filter(|(key, _)| shard_of_key[**key] == shard_nodes.id)
            {
                stamps[*key] = reader.stamp(name).map(|(stamp, ..)| stamp);
            }
            NodeEnd { stamps, digest_hash, fingerprint }
        };
        (0..hosts.size()).map(|node| hosts.with_shard(node, shard_nodes.id, final_state)).collect()
    };
    if point.layout().is_none() {
        observed.final_states = final_states(&placement.shards[0]);
        if point.shape.is_none() {
            return Vec::new();
        }
        return vec![run_state.recorder.finish(&observed.final_states)];
    }
    let evaluate = |shard: &ShardNodes| {
        run_state.recorder.finish_shard(&final_states(shard), |key| shard_of_key[key] == shard.id)
    };
    let by_shard: Vec<_> = placement.shards.iter().map(evaluate).collect();
    observed.sharded_result = Some(run_state.recorder.combine_shards(&by_shard));
    by_shard
}

/// Returns how each write first came to each replica: from which node, and whether by a push or a round.
fn collect_first_deliveries(hosts: &impl Hosts, placement: &Placement) -> Vec<DeliveryHop> {
    let node_numbers: BTreeMap<_, _> =
        (0..hosts.size()).filter_map(|node| Some((hosts.id(node)?, node))).collect();
    let mut deliveries = Vec::new();
    for (shard, node) in
        placement.shards.iter().flat_map(|it| it.replicas.iter().map(|node| (it.id, *node)))
    {
        hosts.with_shard(node, shard, |shard, _| {
            deliveries.extend(DeliveryHop::from_arrivals(node, shard.gossip().arrivals(), |id| {
                node_numbers.get(&id).copied()
            }));
        });
    }
    deliveries
}

/// Decides whether a read was stale: it should have seen a write, and found no write or one with a lower stamp.
fn check_staleness(read: &AnsweredRead, run_state: &RunState) -> Read {
    let is_older_write = |found| {
        run_state.recorder.acked_stamp(found).is_some_and(|stamp| Some(stamp) < read.expected_stamp)
    };
    Read {
        after: Duration::ZERO,
        stale: read.expected_stamp.is_some() && read.found_write.is_none_or(is_older_write),
    }
}

/// Adds the latency and availability of the load's reads to `run`.
fn record_reads(Load { reads, costs, .. }: &Load, point: &Point, state: &RunState, run: &mut Run) {
    let measures = &mut run.measures;
    let is_acked_in_time = |trace: &&Trace| {
        let times = trace.issued_at.zip(trace.ack);
        times.is_some_and(|(issued, (acked, _))| acked <= issued + AVAILABLE_WITHIN)
    };
    // Availability counts the clients that were served in time. A client that writes and then reads its write is
    // counted once, by its read, whose `is_in_time` includes the write. Otherwise writers and readers are separate
    // clients.
    let (reads_issued, writers_served) = if point.conditions.reads_back {
        (run.acked, 0)
    } else {
        (state.planned_reads.len(), run.traces.iter().filter(is_acked_in_time).count())
    };
    let unanswered = reads_issued.saturating_sub(reads.len());
    let summary =
        Samples::new(reads.iter().map(|read| read.latency).collect(), unanswered).summary();
    (measures.read_p50_ms, measures.read_p99_ms) = (summary.p50, summary.p99);
    let clients_served = writers_served + reads.iter().filter(|read| read.is_in_time).count();
    let client_count = run.writes + state.planned_reads.len();
    // This is the percentage of clients that were served in time. Despite the word "pairs" in the field's name, a
    // client that only writes or only reads counts too.
    measures.pairs_available_percent =
        Some(rounded(100.0 * clients_served as f64 / client_count.max(1) as f64));
    // The remaining figures are reported only by experiments that measure reads.
    if !point.conditions.reports_read_metrics() {
        return;
    }
    (measures.reads, measures.reads_unanswered) = (Some(reads_issued), Some(unanswered));
    measures.messages_per_operation =
        Some(rounded(costs.messages as f64 / (run.writes + reads_issued).max(1) as f64));
    if run.writes == 0 {
        (run.messages_per_write, run.bytes_per_write) = (f64::NAN, f64::NAN);
    }
    // Unless the point expects refusals, an unanswered read is as bad as an unacknowledged write.
    if unanswered > 0 && !point.expects_refusals() {
        run.verdict = run.verdict.max(Verdict::Unacknowledged);
    }
}

/// Starts the last node, which has missed the load. Records the time and the traffic until it is a full member and has
/// the same data as the others.
async fn measure_catch_up(
    testbed: &impl Testbed,
    point: &Point,
    run: &mut Run,
) -> Result<(), RunError> {
    let sent_bytes = || Traffic::of(testbed.sent(), point.is_strong()).bytes;
    let bytes_before = sent_bytes();
    testbed.start(testbed.size() - 1).await?;
    let began_at = testbed.now();
    let elapsed_if_caught_up = || {
        Placement::read(testbed)
            .filter(|placement| replicas_agree(testbed, placement))
            .map(|_| testbed.now().since(began_at))
    };
    let catch_up_time = poll_until(testbed, point.deadline, elapsed_if_caught_up).await;
    let measures = &mut run.measures;
    measures.catch_up_ms = catch_up_time.map(milliseconds);
    measures.catch_up_bytes =
        catch_up_time.map(|_| sent_bytes().saturating_sub(bytes_before) as f64);
    if catch_up_time.is_none() {
        run.verdict = run.verdict.max(Verdict::Unfinished);
    }
    Ok(())
}
