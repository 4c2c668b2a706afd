//! Follows the primary during a run with faults on a `Testbed`, and builds the run's `FaultTimeline`.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_lite::future;

use crate::lab::plan::point::Point;
use crate::lab::results::faults::{FaultTimeline, Machine, cut_off_periods};
use crate::lab::results::placement::ShardNodes;
use crate::lab::run::observations::RunState;
use crate::lab::run::outages::Outages;
use crate::lab::run::testbed::Testbed;

/// A tenth of the time that a failover takes on a LAN.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct FaultWatch<'a, B> {
    testbed: &'a B,
    point: &'a Point,
    run_state: &'a RunState,
    shard: &'a ShardNodes,
    /// Each change of the shard's primary, in seconds from the start of the load.
    primaries: Vec<(f64, Option<usize>)>,
}

impl<'a, B: Testbed> FaultWatch<'a, B> {
    pub(super) fn new(
        testbed: &'a B,
        point: &'a Point,
        run_state: &'a RunState,
        shard: &'a ShardNodes,
    ) -> Self {
        Self { testbed, point, run_state, shard, primaries: Vec::new() }
    }

    /// Never returns, so the caller races it against the load.
    pub(super) async fn run<T>(&mut self) -> T {
        let testbed = self.testbed;
        if !(self.point.is_strong() && self.point.has_fault_timeline(self.run_state.run)) {
            return future::pending().await;
        }
        let ids = (0..testbed.size()).filter_map(|node| Some((testbed.id(node)?, node)));
        let numbers = BTreeMap::from_iter(ids);
        loop {
            let primary = self.shard.believed_primary(testbed, &numbers);
            if self.primaries.last().is_none_or(|(_, last)| *last != primary) {
                self.primaries.push((self.run_state.elapsed(testbed.now()).as_secs_f64(), primary));
            }
            testbed.sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the timeline of a run that has lasted `seconds`, if it needs one. `names` and `profile_numbers` are by
    /// node number.
    pub(super) fn timeline(
        self,
        names: &[String],
        profile_numbers: &[usize],
        outages: &Outages,
        seconds: f64,
        has_converged: bool,
    ) -> Option<FaultTimeline> {
        let Self { testbed, point, run_state, .. } = self;
        if !point.has_fault_timeline(run_state.run) {
            return None;
        }
        let cut_off = cut_off_periods(&point.profile, names.len(), seconds);
        let machines = Vec::from_iter(names.iter().enumerate().map(|(node, name)| {
            let mut down = outages.periods_of(node, seconds);
            if down.is_empty() && testbed.id(node).is_none() {
                down.push((0.0, seconds));
            }
            let cut_off = cut_off[profile_numbers[node]].clone();
            let is_voter = self.shard.voters.contains(&node);
            Machine { name: name.clone(), down, cut_off, is_voter, ..Machine::default() }
        }));
        let history = run_state.recorder.history_at(testbed.running().into_iter());
        let has_lost_conflict = |write: &_| run_state.has_lost_conflict(write);
        Some(FaultTimeline::new(
            machines,
            seconds,
            &self.primaries,
            (&history, &[]),
            has_lost_conflict,
            has_converged,
        ))
    }
}
