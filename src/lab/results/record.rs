//! Records each write of a `compare` run, and computes the run's results.
//!
//! A write is *issued* when its client sends it. Its *convergence time* runs until it has reached the last live node,
//! and is measured both from its issue and from its acknowledgement.
//!
//! # When a write reaches a node
//! - *By dot*, it arrives when the node's version vector contains its dot.
//! - *By stamp*, it arrives when the node stores its stamp, or a higher one, for its key. Other stores and users'
//!   programs have no dots, so they are measured this way.
//!
//! The two agree if each write has its own key. They differ in a conflict: nodes A and B write one key concurrently,
//! and B's stamp is higher. By stamp, A's write is at B as soon as B has made its own, although B has not heard of it
//! yet.
//!
//! A write can reach other nodes before its client learns its stamp and dot. So the recorder cannot tell at once which
//! write has arrived. It records each node's stamps and dots, and matches them with the writes after the run.
//!
//! # Results
//! A run is evaluated on the live nodes' final state. A node *has* a write if it ends with that write's stamp, or a
//! higher one, for the key. An acknowledged write is
//! - *converged* if it reached every live node, and all of them still have it;
//! - *lost* if no live node has it;
//! - *unfinished* otherwise: some live node did not get it before the deadline, or no longer has it.
//!
//! The convergence time of a lost or unfinished write is not dropped, but *censored*: it counts as longer than any
//! measured time.
//!
//! A node has *diverged* if its fingerprint differs from the most common one among the nodes with its version vector.
//! Comparing version vectors cannot reveal that.
//!
//! # Cost of recording
//! The recorder is fed from many threads while the run is measured, so it has a separate lock for each write and each
//! node. Recording a stamp is one append, into memory that was reserved in advance. Recording dots costs more: it
//! compares two version vectors, and may allocate.
//!
//! # Invariants
//! All instants are on one clock, counted from the start of the run. Every issued write ends up as exactly one of
//! converged, unfinished, lost or unacknowledged.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lab::plan::workload::PlannedWrite;
use crate::lab::results::staleness::Read;
use crate::lab::results::statistics::Samples;
use crate::lock::Mutex;
use crate::protocol::gossip::overlay::{Arrival, Carrier};
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::receipts::Receipts;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Fingerprint;

/// The criterion by which a write has reached a node. A saved run that names none was measured by stamp.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ReachedBy {
    /// The node holds the write's stamp, or a higher one for its key.
    #[default]
    Stamp,
    /// The node's version vector contains the write's dot.
    Dot,
}

/// Records the events of a run while it is measured.
#[derive(Debug)]
pub(crate) struct Recorder {
    writes: Box<[Mutex<Trace>]>,
    /// For each node, when it applied each stamp. This gives the arrivals by stamp.
    sightings: Box<[Mutex<Vec<Sighting>>]>,
    /// For each node, when it received each dot. This gives the arrivals by dot.
    receipts: Box<[Mutex<Receipts>]>,
    pub(in crate::lab) reached_by: ReachedBy,
}

/// The timeline of one write.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(in crate::lab) struct Trace {
    pub(in crate::lab) planned: PlannedWrite,
    pub(in crate::lab) issued_at: Option<Duration>,
    /// When the write was acknowledged, and with which stamp.
    pub(in crate::lab) ack: Option<(Duration, Stamp)>,
    /// Whether it got an error which says that nothing was changed. Otherwise, without `ack`, its outcome is unknown.
    pub(in crate::lab) is_refused: bool,
    /// The write's shard and dot, if the run has learnt them.
    pub(in crate::lab) dot: Option<(ShardId, Dot)>,
    /// When the write reached the last live replica. It is set when the run is evaluated.
    pub(in crate::lab) reached_all_at: Option<Duration>,
    /// If the client then read the key back: the time from the acknowledgement to the reply to that read.
    pub(in crate::lab) read_back_latency: Option<Duration>,
}

/// Every write of a finished run, and when it reached each node.
pub(in crate::lab) struct History {
    pub(in crate::lab) writes: Vec<Trace>,
    /// Each live node's number, and when each of `writes` reached it. `None` if it never did.
    pub(in crate::lab) arrivals_by_node: Vec<(usize, Vec<Option<Duration>>)>,
}

impl History {
    /// Returns the time from `start` to arrival, for each write at each peer other than its writer. A write without a
    /// `start` is skipped, and one that never arrived is censored.
    pub(in crate::lab) fn arrival_delays(&self, start: fn(&Trace) -> Option<Duration>) -> Samples {
        let (mut finished, mut censored) = (Vec::new(), 0);
        for (node, arrival_times) in &self.arrivals_by_node {
            for (write, arrived_at) in self.writes.iter().zip(arrival_times) {
                match (start(write).filter(|_| write.planned.node != *node), arrived_at) {
                    (Some(start), Some(at)) => finished.push(at.saturating_sub(start)),
                    (Some(_), None) => censored += 1,
                    (None, _) => {}
                }
            }
        }
        Samples::new(finished, censored)
    }
}

/// Records that a node stored `stamp` for key number `key` from the instant `at` on.
#[derive(Debug, Clone, Copy)]
struct Sighting {
    key: usize,
    stamp: Stamp,
    at: Duration,
}

/// The final state of a live node at the end of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeEnd {
    /// The stamp of each key that the run writes, by key number; `None` where the node stores nothing.
    pub(crate) stamps: Vec<Option<Stamp>>,
    /// The hash of the node's version vector, which identifies the writes that it has.
    pub(crate) digest_hash: DigestHash,
    /// The hash of the node's data.
    pub(crate) fingerprint: Fingerprint,
}

impl NodeEnd {
    /// Whether the write was acknowledged, and this node holds its stamp or a higher one for its key.
    fn has_write(&self, write: &Trace) -> bool {
        let stored_stamp = self.stamps.get(write.planned.key).copied().flatten();
        write.ack.is_some_and(|(_, stamp)| stored_stamp >= Some(stamp))
    }
}

/// A write counts as available if it is acknowledged within this time of its issue. People and programs rarely wait
/// longer.
pub(crate) const AVAILABLE_WITHIN: Duration = Duration::from_secs(1);

/// The counts and times measured in one run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Measured {
    /// Writes issued.
    pub(crate) writes: usize,
    /// Writes acknowledged.
    pub(crate) acked: usize,
    /// Writes acknowledged within [`AVAILABLE_WITHIN`].
    pub(crate) in_time: usize,
    /// The longest time, from the first issue to the last acknowledgement, without any
    /// acknowledgement.
    pub(crate) gap: Duration,
    /// From the first issue to the last acknowledgement.
    pub(crate) span: Duration,
    /// Acknowledged writes that reached every live node, and that all of them still have.
    pub(crate) converged: usize,
    /// Acknowledged writes that no live node holds.
    pub(crate) lost: usize,
    /// Nodes whose data differs from that of most nodes with the same version vector.
    pub(crate) diverged: usize,
    /// Acknowledged writes that are not lost, but that some live node never got or no longer holds.
    pub(crate) unfinished: usize,
    /// From issue to acknowledgement; a write never acknowledged is censored.
    pub(crate) ack: Samples,
    /// From acknowledgement until the last live node is reached, over acknowledged writes. It is zero for a write that
    /// had reached all nodes before its client got the acknowledgement.
    pub(crate) converge: Samples,
    /// From issue until the last live node is reached, over acknowledged writes.
    pub(crate) converge_from_issue: Samples,
    /// From a write's planned time to its issue, which shows how well the load generator kept up.
    pub(crate) issue_lag: Samples,
}

impl Recorder {
    /// A recorder for this load in a cluster of `nodes`.
    ///
    /// Memory is reserved for one call of `seen` per node and write. Further calls are recorded too, but may allocate.
    pub(crate) fn new(nodes: usize, plan: &[PlannedWrite]) -> Self {
        Self::with_reached_by(ReachedBy::Stamp, nodes, plan)
    }

    /// Like `Self::new`, with the given definition of arrival.
    pub(in crate::lab) fn with_reached_by(
        reached_by: ReachedBy,
        nodes: usize,
        plan: &[PlannedWrite],
    ) -> Self {
        let trace = |planned: &PlannedWrite| {
            Mutex::new(Trace {
                planned: *planned,
                issued_at: None,
                ack: None,
                is_refused: false,
                dot: None,
                reached_all_at: None,
                read_back_latency: None,
            })
        };
        Self {
            writes: plan.iter().map(trace).collect(),
            sightings: (0..nodes).map(|_| Mutex::new(Vec::with_capacity(plan.len()))).collect(),
            // `Receipts` needs no size limit, because the plan bounds the number of writes.
            receipts: (0..nodes).map(|_| Mutex::new(Receipts::new(usize::MAX))).collect(),
            reached_by,
        }
    }

    /// Records that write number `write` was issued.
    pub(crate) fn issued(&self, write: usize, at: Duration) {
        self.writes[write].lock().issued_at = Some(at);
    }

    /// Records that write number `write` was acknowledged with `stamp`. A write without this call counts as
    /// unacknowledged.
    pub(crate) fn acked(&self, write: usize, stamp: Stamp, at: Duration) {
        self.writes[write].lock().ack = Some((at, stamp));
    }

    /// Records that `node` holds `stamp` for key number `key` from `at` on.
    pub(crate) fn seen(&self, node: usize, key: usize, stamp: Stamp, at: Duration) {
        self.sightings[node].lock().push(Sighting { key, stamp, at });
    }

    /// Records that `node` has this version vector for a shard from `at` on.
    pub(in crate::lab) fn record_vector(
        &self,
        node: usize,
        shard: ShardId,
        vector: &VersionVector,
        at: Duration,
    ) {
        self.receipts[node].lock().record(shard, vector, at);
    }

    /// Records that `node` has the dot of write number `write` from `at` on.
    pub(in crate::lab) fn record_dot(&self, node: usize, write: usize, at: Duration) {
        let dot = self.writes.get(write).and_then(|trace| trace.lock().dot);
        if let Some((shard, dot)) = dot {
            self.receipts[node].lock().add(shard, dot, at);
        }
    }

    /// Changes the trace of write number `write`.
    pub(in crate::lab) fn amend_trace(&self, write: usize, change: impl FnOnce(&mut Trace)) {
        change(&mut self.writes[write].lock());
    }

    /// The stamp of an acknowledged write.
    pub(in crate::lab) fn acked_stamp(&self, write: usize) -> Option<Stamp> {
        Some(self.writes.get(write)?.lock().ack?.1)
    }

    /// Evaluates the run, given each node's final state, or `None` for a node that is down.
    pub(crate) fn finish(&self, final_states: &[Option<NodeEnd>]) -> Measured {
        self.finish_shard(final_states, |_| true)
    }

    /// Evaluates the writes to the keys of one shard, and sets `reached_all_at` in their traces. `final_states` has an
    /// entry for every node, which is `None` unless the node has a live replica of the shard.
    pub(in crate::lab) fn finish_shard(
        &self,
        final_states: &[Option<NodeEnd>],
        is_in_shard: impl Fn(usize) -> bool,
    ) -> Measured {
        assert_eq!(final_states.len(), self.sightings.len(), "each node needs a final state");
        let traces = self.writes.iter().map(|trace| *trace.lock());
        let traces: Vec<Trace> = traces.filter(|trace| is_in_shard(trace.planned.key)).collect();
        let live: Vec<usize> =
            (0..final_states.len()).filter(|node| final_states[*node].is_some()).collect();
        // For each write, its latest arrival among the live nodes, or `None` if one of them never got it.
        let mut reached_all_at = vec![Some(Duration::ZERO); traces.len()];
        for node in &live {
            for (last, at_node) in reached_all_at.iter_mut().zip(self.arrivals(*node, &traces)) {
                *last = last.zip(at_node).map(|(one, other)| one.max(other));
            }
        }
        let shard_writes = self.writes.iter().filter(|it| is_in_shard(it.lock().planned.key));
        for (trace, at) in shard_writes.zip(&reached_all_at) {
            let mut trace = trace.lock();
            let is_held_everywhere = !live.is_empty()
                && final_states.iter().flatten().all(|final_state| final_state.has_write(&trace));
            trace.reached_all_at = at.filter(|_| is_held_everywhere);
        }
        let final_states: Vec<&NodeEnd> = final_states.iter().flatten().collect();
        classify_writes(&traces, &reached_all_at, &final_states)
    }

    /// Adds up what `finish_shard` found for each shard.
    pub(in crate::lab) fn combine_shards(&self, shards: &[Measured]) -> Measured {
        let traces: Vec<Trace> = self.writes.iter().map(|trace| *trace.lock()).collect();
        let (gap, span) = gap_and_span(&traces);
        let sum = |count: fn(&Measured) -> usize| shards.iter().map(count).sum();
        let pool = |samples: fn(&Measured) -> &Samples| Samples::pooled(shards.iter().map(samples));
        Measured {
            writes: sum(|it| it.writes),
            acked: sum(|it| it.acked),
            in_time: sum(|it| it.in_time),
            gap,
            span,
            converged: sum(|it| it.converged),
            lost: sum(|it| it.lost),
            diverged: sum(|it| it.diverged),
            unfinished: sum(|it| it.unfinished),
            ack: pool(|it| &it.ack),
            converge: pool(|it| &it.converge),
            converge_from_issue: pool(|it| &it.converge_from_issue),
            issue_lag: pool(|it| &it.issue_lag),
        }
    }

    /// Returns every write with its arrivals at the nodes that are alive at the end.
    pub(in crate::lab) fn history(&self, final_states: &[Option<NodeEnd>]) -> History {
        self.history_at((0..final_states.len()).filter(|node| final_states[*node].is_some()))
    }

    /// Returns every write with its arrivals at `nodes`.
    pub(in crate::lab) fn history_at(&self, nodes: impl Iterator<Item = usize>) -> History {
        let writes: Vec<Trace> = self.writes.iter().map(|trace| *trace.lock()).collect();
        let visible = nodes.map(|node| (node, self.arrivals(node, &writes))).collect();
        History { writes, arrivals_by_node: visible }
    }

    /// When each acknowledged write reached `node`.
    fn arrivals(&self, node: usize, traces: &[Trace]) -> Vec<Option<Duration>> {
        if self.reached_by == ReachedBy::Stamp {
            return self.arrivals_by_stamp(node, traces);
        }
        let mut receipts = self.receipts[node].lock();
        let received_at = receipts.arrival_lookup();
        traces
            .iter()
            .map(|trace| trace.ack.and(trace.dot).and_then(|(shard, dot)| received_at(shard, dot)))
            .collect()
    }

    /// Returns when each write reached `node` by stamp: the earliest time at which the node stored the write's stamp,
    /// or a greater one, for its key.
    fn arrivals_by_stamp(&self, node: usize, traces: &[Trace]) -> Vec<Option<Duration>> {
        let mut sightings = self.sightings[node].lock().clone();
        sightings
            .sort_unstable_by_key(|sighting| (sighting.key, std::cmp::Reverse(sighting.stamp)));
        let mut acked_writes: Vec<(usize, Stamp, usize)> = traces
            .iter()
            .enumerate()
            .filter_map(|(write, trace)| {
                let (_, stamp) = trace.ack?;
                Some((trace.planned.key, stamp, write))
            })
            .collect();
        acked_writes.sort_unstable_by_key(|(key, stamp, _)| (*key, std::cmp::Reverse(*stamp)));

        // Both lists are sorted by key, and then by falling stamp. A sighting of stamp 9 counts for the write with
        // stamp 9, and for all following writes to that key, whose stamps are lower. So one pass over both lists
        // suffices, which keeps the earliest time that it has seen for the current key.
        let mut arrival_times = vec![None; traces.len()];
        let mut sightings = sightings.into_iter().peekable();
        // The current key, and the earliest of its sightings so far.
        let mut earliest: Option<(usize, Duration)> = None;
        for (key, stamp, write) in acked_writes {
            earliest = earliest.filter(|(of_key, _)| *of_key == key);
            while let Some(next) =
                sightings.next_if(|seen| seen.key < key || seen.key == key && seen.stamp >= stamp)
            {
                if next.key == key {
                    let at = earliest.map_or(next.at, |(_, at)| at.min(next.at));
                    earliest = Some((key, at));
                }
            }
            arrival_times[write] = earliest.map(|(_, at)| at);
        }
        arrival_times
    }
}

/// Classifies every write as converged, unfinished, lost or unacknowledged, and collects the times.
fn classify_writes(
    traces: &[Trace],
    reached_all_at: &[Option<Duration>],
    final_states: &[&NodeEnd],
) -> Measured {
    let (gap, span) = gap_and_span(traces);
    let mut measured =
        Measured { diverged: count_diverged_nodes(final_states), gap, span, ..Measured::default() };
    let (mut acks, mut from_ack, mut from_issue, mut issue_lags) = (vec![], vec![], vec![], vec![]);
    for (trace, reached_at) in traces.iter().zip(reached_all_at) {
        let Some(issued_at) = trace.issued_at else { continue };
        measured.writes += 1;
        issue_lags.push(issued_at.saturating_sub(trace.planned.at));
        let Some((acked_at, _)) = trace.ack else { continue };
        measured.acked += 1;
        let ack_latency = acked_at.saturating_sub(issued_at);
        measured.in_time += usize::from(ack_latency <= AVAILABLE_WITHIN);
        acks.push(ack_latency);
        let holder_count =
            final_states.iter().filter(|final_state| final_state.has_write(trace)).count();
        match reached_at {
            _ if holder_count == 0 => measured.lost += 1,
            Some(reached_at) if holder_count == final_states.len() => {
                measured.converged += 1;
                from_ack.push(reached_at.saturating_sub(acked_at));
                from_issue.push(reached_at.saturating_sub(issued_at));
            }
            _ => measured.unfinished += 1,
        }
    }
    let censored = measured.lost + measured.unfinished;
    measured.ack = Samples::new(acks, measured.writes - measured.acked);
    measured.converge = Samples::new(from_ack, censored);
    measured.converge_from_issue = Samples::new(from_issue, censored);
    measured.issue_lag = Samples::new(issue_lags, 0);
    measured
}

/// Returns the longest time without an acknowledgement, and the total time from the first issue to the last
/// acknowledgement.
fn gap_and_span(traces: &[Trace]) -> (Duration, Duration) {
    let mut instants: Vec<_> = traces.iter().filter_map(|it| Some(it.ack?.0)).collect();
    instants.extend(traces.iter().filter_map(|trace| trace.issued_at).min());
    instants.sort_unstable();
    let gap = instants.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
    let span = instants.first().zip(instants.last()).map(|(first, last)| *last - *first);
    (gap, span.unwrap_or_default())
}

/// How many nodes differ from the most common state among the nodes that hold the same writes.
fn count_diverged_nodes(final_states: &[&NodeEnd]) -> usize {
    let minority_size = |final_states: Vec<&&NodeEnd>| {
        let by_fingerprint =
            groups_of(&final_states, |one, other| one.fingerprint == other.fingerprint);
        final_states.len() - by_fingerprint.iter().map(Vec::len).max().unwrap_or(0)
    };
    let by_version_vector =
        groups_of(final_states, |one, other| one.digest_hash == other.digest_hash);
    by_version_vector.into_iter().map(minority_size).sum()
}

#[cfg(test)]
pub(in crate::lab) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Epoch, Lamport};

    /// An acknowledged write at node 0, with times in ms.
    pub(in crate::lab) fn trace(key: usize, issued_ms: u64, acked_ms: u64, counter: u64) -> Trace {
        let ack = Some((ms(acked_ms), stamp(counter)));
        Trace {
            planned: plan(&[key])[0],
            issued_at: Some(ms(issued_ms)),
            ack,
            is_refused: false,
            dot: None,
            reached_all_at: None,
            read_back_latency: None,
        }
    }

    pub(in crate::lab) fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn stamp(counter: u64) -> Stamp {
        Stamp { epoch: Epoch(0), lamport: Lamport(counter), origin: Origin(1) }
    }

    /// Builds a digest hash or a fingerprint from a number. Their fields are private, so it goes through JSON.
    fn numbered<T: serde::de::DeserializeOwned>(number: u8) -> T {
        serde_json::from_str(&number.to_string()).unwrap()
    }

    /// Plans one write at node 0 for each of `keys`, 1 ms apart.
    fn plan(keys: &[usize]) -> Vec<PlannedWrite> {
        keys.iter()
            .enumerate()
            .map(|(index, key)| PlannedWrite { index, at: ms(index as u64), node: 0, key: *key })
            .collect()
    }

    /// A live node whose keys have stamps with these Lamport counters.
    fn final_state(counters: &[Option<u64>]) -> Option<NodeEnd> {
        let stamps = counters.iter().map(|counter| counter.map(stamp)).collect();
        Some(NodeEnd { stamps, digest_hash: numbered(1), fingerprint: numbered(1) })
    }

    /// Two shards each have a write with the same stamp. Shard 1 loses its write, and the equal stamp in shard 0 must
    /// not hide that. Node 2 holds only shard 1, so the write of shard 0 converges without it.
    #[test]
    fn each_shard_is_evaluated_on_its_own_replicas() {
        let recorder = Recorder::new(3, &plan(&[0, 1]));
        for write in 0..2 {
            recorder.issued(write, ms(2));
            recorder.acked(write, stamp(1), ms(3));
        }
        recorder.seen(0, 0, stamp(1), ms(3));
        recorder.seen(1, 0, stamp(1), ms(9));
        let (full, empty) = (|| final_state(&[Some(1), None]), || final_state(&[None, None]));
        let shards = [
            recorder.finish_shard(&[full(), full(), None], |key| key == 0),
            recorder.finish_shard(&[None, empty(), empty()], |key| key == 1),
        ];
        assert_eq!((shards[0].lost, shards[1].lost), (0, 1));
        let all = recorder.combine_shards(&shards);
        assert_eq!((all.writes, all.converged, all.lost, all.unfinished), (2, 1, 1, 0));
        assert_eq!(all.converge_from_issue, Samples::new(vec![ms(7)], 1));
    }

    /// The write is planned at 0 ms, issued at 2, acknowledged at 3, and seen at the other nodes at 7 and 9. So it is
    /// issued 2 ms late, acknowledged after 1 ms, and everywhere 6 ms later, 7 ms after its issue.
    #[test]
    fn convergence_ends_at_the_last_node() {
        let recorder = Recorder::new(3, &plan(&[0]));
        recorder.issued(0, ms(2));
        recorder.acked(0, stamp(1), ms(3));
        for (node, at) in [(0, 2), (1, 7), (2, 9)] {
            recorder.seen(node, 0, stamp(1), ms(at));
        }
        let held = final_state(&[Some(1)]);
        let measured = recorder.finish(&[held.clone(), held.clone(), held]);
        assert_eq!((measured.writes, measured.acked, measured.converged), (1, 1, 1));
        assert_eq!((measured.lost, measured.diverged, measured.unfinished), (0, 0, 0));
        assert_eq!(measured.ack.percentile(100), Some(ms(1)));
        assert_eq!(measured.converge.percentile(100), Some(ms(6)));
        assert_eq!(measured.converge_from_issue.percentile(100), Some(ms(7)));
        assert_eq!(measured.issue_lag.percentile(100), Some(ms(2)));
    }

    /// Node 1 sees only the second of two writes to a key, at 5 ms. By stamp, the first counts as having arrived then
    /// too, although node 1 never gets it.
    #[test]
    fn a_later_write_counts_as_the_arrival_of_an_earlier_one() {
        let recorder = Recorder::new(2, &plan(&[0, 0]));
        for write in 0..2 {
            recorder.issued(write, ms(0));
            recorder.acked(write, stamp(write as u64 + 1), ms(1));
            recorder.seen(0, 0, stamp(write as u64 + 1), ms(0));
        }
        recorder.seen(1, 0, stamp(2), ms(5));
        let measured = recorder.finish(&[final_state(&[Some(2)]), final_state(&[Some(2)])]);
        assert_eq!(measured.converged, 2);
        assert_eq!(measured.converge, Samples::new(vec![ms(4), ms(4)], 0));
    }

    /// Node 1 has held a higher stamp for the key since 2 ms, and learns of the write at 3,000 ms. Node 2 holds the
    /// higher stamp too, and never learns of it.
    #[test]
    fn a_write_that_loses_a_conflict_arrives_only_with_its_dot() {
        let recorder = Recorder::with_reached_by(ReachedBy::Dot, 3, &plan(&[0]));
        let (shard, dot) = (ShardId(0), Dot { origin: Origin(1), seq: 1 });
        recorder.issued(0, ms(5));
        recorder.acked(0, stamp(1), ms(5));
        recorder.amend_trace(0, |it| it.dot = Some((shard, dot)));
        recorder.seen(0, 0, stamp(1), ms(5));
        recorder.record_dot(0, 0, ms(5));
        recorder.seen(1, 0, stamp(9), ms(2));
        recorder.record_dot(1, 0, ms(3_000));
        recorder.seen(2, 0, stamp(9), ms(2));
        let final_states = [final_state(&[Some(9)]), final_state(&[Some(9)]), None];
        assert_eq!(recorder.finish(&final_states).converge, Samples::new(vec![ms(2_995)], 0));
        let measured = recorder.finish(&[(); 3].map(|()| final_state(&[Some(9)])));
        assert_eq!((measured.converged, measured.unfinished, measured.lost), (0, 1, 0));
    }

    /// Neither an earlier write nor a write to another key counts as the arrival of a write.
    #[test]
    fn a_lower_stamp_or_another_key_is_no_arrival() {
        let recorder = Recorder::new(2, &plan(&[0, 0, 1]));
        for (write, counter) in [(0, 1), (1, 2), (2, 9)] {
            recorder.issued(write, ms(0));
            recorder.acked(write, stamp(counter), ms(1));
        }
        for (key, counter) in [(0, 1), (0, 2), (1, 9)] {
            recorder.seen(0, key, stamp(counter), ms(0));
        }
        recorder.seen(1, 0, stamp(1), ms(5));
        recorder.seen(1, 1, stamp(9), ms(6));
        let measured =
            recorder.finish(&[final_state(&[Some(2), Some(9)]), final_state(&[Some(1), Some(9)])]);
        assert_eq!((measured.converged, measured.unfinished, measured.lost), (2, 1, 0));
        assert_eq!(measured.converge, Samples::new(vec![ms(4), ms(5)], 1));
    }

    /// A write that a node once held but lacks at the end has not converged. One that no node holds is lost. One that
    /// was never acknowledged is neither, but its acknowledgement time is censored.
    #[test]
    fn a_run_is_evaluated_on_its_final_state() {
        let recorder = Recorder::new(2, &plan(&[0, 1, 2]));
        for write in 0..3 {
            recorder.issued(write, ms(0));
        }
        for key in 0..2 {
            recorder.acked(key, stamp(1), ms(1));
            recorder.seen(0, key, stamp(1), ms(0));
            recorder.seen(1, key, stamp(1), ms(2));
        }
        let measured = recorder
            .finish(&[final_state(&[Some(1), None, None]), final_state(&[None, None, None])]);
        assert_eq!((measured.writes, measured.acked), (3, 2));
        assert_eq!((measured.converged, measured.unfinished, measured.lost), (0, 1, 1));
        assert_eq!(measured.ack, Samples::new(vec![ms(1), ms(1)], 1));
        assert_eq!(measured.converge, Samples::new(vec![], 2));
    }

    /// Issued at 0, 100, 200 and 300 ms: acknowledged at 10 ms, never, at 1,200 ms (exactly in time) and at 1,301 ms
    /// (1 ms too late): two of four in time, and 1,190 ms without an acknowledgement.
    #[test]
    fn a_late_acknowledgement_counts_as_unavailable() {
        let recorder = Recorder::new(1, &plan(&[0, 1, 2, 3]));
        for (write, acked) in [Some(10), None, Some(1_200), Some(1_301)].into_iter().enumerate() {
            recorder.issued(write, ms(100 * write as u64));
            if let Some(acked) = acked {
                recorder.acked(write, stamp(1), ms(acked));
            }
        }
        let measured = recorder.finish(&[None]);
        assert_eq!((measured.writes, measured.acked, measured.in_time), (4, 3, 2));
        assert_eq!((measured.gap, measured.span), (ms(1_190), ms(1_301)));
    }

    #[test]
    fn dead_nodes_do_not_count() {
        let recorder = Recorder::new(2, &plan(&[0]));
        recorder.issued(0, ms(0));
        recorder.acked(0, stamp(1), ms(1));
        recorder.seen(0, 0, stamp(1), ms(0));
        let measured = recorder.finish(&[final_state(&[Some(1)]), None]);
        assert_eq!((measured.converged, measured.unfinished), (1, 0));
        assert_eq!(measured.converge, Samples::new(vec![ms(0)], 0));
    }

    /// Three of five nodes hold the same writes, and one of the three has different data, so it has diverged. The other
    /// two hold different writes, so their data may differ.
    #[test]
    fn divergence_is_different_states_from_the_same_writes() {
        let node = |digest_hash, fingerprint| NodeEnd {
            stamps: vec![],
            digest_hash: numbered(digest_hash),
            fingerprint: numbered(fingerprint),
        };
        let final_states = [node(1, 10), node(1, 11), node(1, 10), node(2, 20), node(3, 30)];
        assert_eq!(count_diverged_nodes(&final_states.iter().collect::<Vec<_>>()), 1);
    }

    proptest! {
        /// The sorted sweep of `arrivals_by_stamp` agrees with a search of all sightings, for any input.
        #[test]
        fn arrivals_by_stamp_agree_with_their_definition(
            writes in prop::collection::vec((0usize..4, 0u64..12), 1..30),
            sightings in prop::collection::vec((0usize..4, 0u64..12, 0u64..100), 0..60),
        ) {
            let keys: Vec<usize> = writes.iter().map(|(key, _)| *key).collect();
            let recorder = Recorder::new(1, &plan(&keys));
            for (write, (_, counter)) in writes.iter().enumerate() {
                recorder.issued(write, ms(0));
                recorder.acked(write, stamp(*counter), ms(0));
            }
            for (key, counter, at) in &sightings {
                recorder.seen(0, *key, stamp(*counter), ms(*at));
            }
            let traces: Vec<Trace> = recorder.writes.iter().map(|trace| *trace.lock()).collect();
            let wanted: Vec<Option<Duration>> = writes
                .iter()
                .map(|(key, counter)| {
                    sightings
                        .iter()
                        .filter(|(of_key, held, _)| of_key == key && held >= counter)
                        .map(|(_, _, at)| ms(*at))
                        .min()
                })
                .collect();
            prop_assert_eq!(recorder.arrivals_by_stamp(0, &traces), wanted);
        }

        /// Every issued write is counted in exactly one class.
        #[test]
        fn every_write_is_counted_once(
            writes in prop::collection::vec((0usize..3, any::<bool>(), 1u64..9), 1..20),
            held in prop::collection::vec(prop::collection::vec(prop::option::of(1u64..9), 3), 2),
        ) {
            let keys: Vec<usize> = writes.iter().map(|(key, ..)| *key).collect();
            let recorder = Recorder::new(2, &plan(&keys));
            for (write, (key, acked, counter)) in writes.iter().enumerate() {
                recorder.issued(write, ms(0));
                recorder.seen(write % 2, *key, stamp(*counter), ms(1));
                if *acked {
                    recorder.acked(write, stamp(*counter), ms(1));
                }
            }
            let measured = recorder.finish(&[final_state(&held[0]), final_state(&held[1])]);
            prop_assert_eq!(measured.writes, writes.len());
            prop_assert_eq!(measured.acked, writes.iter().filter(|(_, acked, _)| *acked).count());
            prop_assert_eq!(
                measured.acked,
                measured.converged + measured.lost + measured.unfinished
            );
            prop_assert_eq!(measured.converge.len(), measured.acked);
            prop_assert_eq!(measured.ack.len(), measured.writes);
        }
    }
}

/// Adds each item to the first group whose first item `is_alike`, or else to a new group.
pub(in crate::lab) fn groups_of<T>(
    items: impl IntoIterator<Item = T>,
    is_alike: impl Fn(&T, &T) -> bool,
) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    for item in items {
        match groups.iter_mut().find(|group| is_alike(&group[0], &item)) {
            Some(group) => group.push(item),
            None => groups.push(vec![item]),
        }
    }
    groups
}

/// The traffic, conflicts and duration of a run, which the `Recorder` does not track.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Costs {
    /// Messages that all nodes sent.
    pub(crate) messages: u64,
    /// Bytes that all nodes sent.
    pub(crate) bytes: u64,
    /// Writes that were discarded for a concurrent one. Each counts once, however many nodes saw it lose.
    pub(crate) conflicts: u64,
    /// From the first issue until the run was over.
    pub(crate) seconds: f64,
}

/// What the code that drove a run observed, besides the events in the [`Recorder`].
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// The final state of each node; `None` if it is down.
    pub(crate) final_states: Vec<Option<NodeEnd>>,
    pub(crate) costs: Costs,
    /// How each write first came to each node, as far as the nodes have recorded it.
    pub(crate) first_deliveries: Vec<DeliveryHop>,
    /// The average number of live replicas per shard.
    pub(crate) live_replicas_per_shard: f64,
    /// Node names, by number. A node without an entry is called `n1`, `n2` and so on.
    pub(crate) node_names: Vec<String>,
    /// The node that plays node 0 of the network profile. Node 0 plays that node's part in exchange.
    pub(crate) profile_node_zero: usize,
    /// Error bound of the recorded times, if the nodes share no clock.
    pub(crate) clock_error: Option<Duration>,
    /// The answered reads that were checked for staleness.
    pub(crate) reads: Vec<Read>,
    /// The combined result, if the run was evaluated shard by shard. A node then stores only the writes of its own
    /// shards, so its arrival times are incomplete. Such a run therefore has no plots per node. Its stale reads are
    /// counted from `reads` in both modes, whereas an unsharded run in eventual mode can derive them from the arrival
    /// times.
    pub(crate) sharded_result: Option<Measured>,
}

impl Observed {
    /// Returns a node's number in the network profile.
    pub(super) fn profile_number(&self, node: usize) -> usize {
        match node {
            0 => self.profile_node_zero,
            node if node == self.profile_node_zero => 0,
            node => node,
        }
    }
}

/// How a write first came to a node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeliveryHop {
    pub(in crate::lab) stamp: Stamp,
    pub(in crate::lab) from: usize,
    pub(in crate::lab) to: usize,
    /// Whether a push or an anti-entropy round carried it.
    pub(in crate::lab) carrier: Carrier,
}

impl DeliveryHop {
    /// Converts the `arrivals` that node `to` recorded. `node_number` maps a sender's id to its number, and arrivals
    /// from senders without one are skipped.
    pub(in crate::lab) fn from_arrivals(
        to: usize,
        arrivals: &[Arrival],
        node_number: impl Fn(NodeId) -> Option<usize>,
    ) -> impl Iterator<Item = Self> {
        arrivals.iter().filter_map(move |arrival| {
            Some(Self {
                stamp: arrival.stamp,
                from: node_number(arrival.from)?,
                to,
                carrier: arrival.carrier,
            })
        })
    }
}
