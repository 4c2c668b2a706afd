//! The shared state of one `compare` run on nodes in this process: its planned operations, and the events that the
//! nodes report during it.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::lab::plan::point::Point;
use crate::lab::plan::workload::{PlannedWrite, Workload, key_number};
use crate::lab::results::record::{ReachedBy, Recorder, Trace};
use crate::lock::Mutex;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::wire::event::Event;

/// The state of one run, shared by the driver, the clients and the nodes' observers.
pub(in crate::lab) struct RunState {
    /// The run's number, from 0.
    pub(in crate::lab) run: usize,
    pub(in crate::lab) workload: Workload,
    /// No write is planned for a node that `--down N` stops.
    pub(in crate::lab) planned_writes: Vec<PlannedWrite>,
    /// Only a mixed workload has these. `PlannedWrite` describes a read too.
    pub(in crate::lab) planned_reads: Vec<PlannedWrite>,
    /// The nodes in a random order. `--down N` stops the first N.
    pub(in crate::lab) failure_order: Vec<usize>,
    pub(in crate::lab) recorder: Recorder,
    /// The writes that lost to a concurrent one, by key number and stamp. A stamp alone is not unique across shards.
    conflict_losers: Mutex<BTreeSet<(Option<usize>, Stamp)>>,
    /// When the load began.
    load_started_at: Mutex<Time>,
}

impl RunState {
    /// Plans run number `run` of `point`.
    pub(in crate::lab) fn new(point: &Point, run: usize) -> Self {
        let (nodes, has_joiner) = (point.nodes, point.conditions.joiner.is_some());
        // A node that joins after the load is the last one, and gets no writes. Nor do the nodes that are down.
        let mut writers: Vec<_> = (0..nodes - usize::from(has_joiner)).collect();
        // The complement of the seed keeps this order independent of the load, which uses the seed itself.
        fastrand::Rng::with_seed(!point.run_seed(run)).shuffle(&mut writers);
        let failure_order = writers.clone();
        writers.drain(..point.conditions.down);
        writers.sort_unstable();
        let mut workload = point.workload(writers.len(), run);
        let [mut planned_writes, mut planned_reads] = match point.conditions.workload {
            Some(mix) => mix.plan_operations(&workload),
            None => [workload.plan(), Vec::new()],
        };
        for write in planned_writes.iter_mut().chain(&mut planned_reads) {
            // The workload has numbered only the writers. Convert that to the node's own number.
            write.node = writers[write.node];
            if point.has_distinct_keys {
                // Give each operation a key of its own.
                (write.key, workload.keys) = (write.index, workload.writes);
            }
        }
        let recorder = Recorder::with_reached_by(ReachedBy::Dot, nodes, &planned_writes);
        Self {
            run,
            workload,
            planned_writes,
            planned_reads,
            failure_order,
            recorder,
            conflict_losers: Mutex::default(),
            load_started_at: Mutex::default(),
        }
    }

    pub(in crate::lab) fn record_load_start(&self, now: Time) {
        *self.load_started_at.lock() = now;
    }

    /// Returns when the load began, on the nodes' clock.
    pub(in crate::lab) fn load_start(&self) -> Duration {
        self.load_started_at.lock().since(Time::START)
    }

    /// Returns how many writes have lost a conflict.
    pub(in crate::lab) fn conflict_count(&self) -> u64 {
        self.conflict_losers.lock().len() as u64
    }

    pub(in crate::lab) fn has_lost_conflict(&self, write: &Trace) -> bool {
        let losers = self.conflict_losers.lock();
        write.ack.is_some_and(|(_, stamp)| losers.contains(&(Some(write.planned.key), stamp)))
    }

    /// Returns the time since the load began.
    pub(in crate::lab) fn elapsed(&self, now: Time) -> Duration {
        now.since(*self.load_started_at.lock())
    }

    /// Records that `node` has this version vector for `shard`, which shows the writes that have reached it.
    pub(in crate::lab) fn observe_vector(
        &self,
        node: usize,
        now: Time,
        shard: ShardId,
        vector: &VersionVector,
    ) {
        self.recorder.record_vector(node, shard, vector, self.elapsed(now));
    }

    /// Records a node's event, if it reports a visible write of the load or a conflict.
    pub(in crate::lab) fn observe_event(&self, node: usize, now: Time, event: &Event) {
        match event {
            Event::Visible { key, stamp, .. } => {
                if let Some(key) = key_number(key) {
                    self.recorder.seen(node, key, *stamp, self.elapsed(now));
                }
            }
            Event::Conflict(conflict) => {
                self.conflict_losers.lock().insert((key_number(&conflict.key), conflict.loser));
            }
            _ => {}
        }
    }
}
