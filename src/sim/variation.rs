//! What a seed varies in the plan of a *trial*, a run under the checkers: the wire level, the backlog, the nodes'
//! clocks and the delays of their links.

use std::time::Duration;

use super::plan::{Act, Plan, wall_at};
use crate::protocol::model::level::{LEVEL_FIRST, LEVEL_MAX, LEVEL_MIN};
use crate::protocol::model::time::{Time, WallTime};

/// In one trial in this many, the nodes store their data by the rules of the oldest wire level.
const OLDEST_LEVEL_ONE_IN: u64 = 16;

/// One trial in this many limits its nodes to the previous release's wire level.
const PREVIOUS_LEVEL_ONE_IN: u64 = 4;

/// One trial in this many has the default backlog size. The others have a size of 0, so that a retired member must
/// resync when it returns.
const BACKLOG_ONE_IN: u64 = 3;

/// The largest error of a wrong clock. It is well within the 60 s that strong mode tolerates before keys can expire
/// early.
const CLOCK_ERROR_MILLISECONDS_MAX: i64 = 20_000;

/// Pauses stop a virtual machine's clocks (see `Plan::virtual_machine_node`) only until the clocks lag by this much.
/// That keeps their error within the same 60 s.
const CLOCK_LAG_MAX: Duration = Duration::from_secs(20);

impl Plan {
    /// Returns the plan for a trial of an unpartitioned cluster, with the variations of its seed.
    pub(super) fn varied(mut self) -> Self {
        self.level = if self.seed.is_multiple_of(OLDEST_LEVEL_ONE_IN) {
            LEVEL_FIRST
        } else {
            recent_level(self.seed)
        };
        self.backlog_size = (!self.seed.is_multiple_of(BACKLOG_ONE_IN)).then_some(0);
        (self.has_startup, self.wraps_commands) = (self.settings.roster, true);
        self.draw_wrong_clock();
        self.draw_delays();
        self
    }

    /// For two seeds in five, adds two to five changes to `delay_changes`, each for a random node.
    pub(super) fn draw_delays(&mut self) {
        let mut rng = fastrand::Rng::with_seed(!self.seed);
        let change_count = if self.seed % 5 < 3 { 0 } else { rng.usize(2..=5) };
        for change in 0..change_count {
            // The first two changes apply from the start, and the others at random times.
            let at = self.faults_end.mul_f64(if change < 2 { 0.0 } else { rng.f64() });
            let delay = Duration::from_millis([0, 3, 8, 20][rng.usize(..4)]);
            self.delay_changes.push((at, rng.usize(..self.nodes), delay));
        }
    }

    /// In a cluster that is always strong, chooses at most one node whose clock is unreliable.
    ///
    /// For 3 seeds in 8, the first node that the plan pauses runs in a virtual machine.
    ///
    /// For odd seeds, one node has a wrong wall clock: the virtual machine if there is one, and otherwise a random
    /// node. That clock is behind in two cases out of three, and otherwise ahead.
    pub(super) fn draw_wrong_clock(&mut self) {
        let mut rng = fastrand::Rng::with_seed(self.seed);
        let (node, error) = (rng.usize(..self.nodes), rng.i64(100..CLOCK_ERROR_MILLISECONDS_MAX));
        let error = if rng.u8(..3) == 0 { error } else { -error };
        let has_virtual_machine = self.is_always_strong && matches!(self.seed % 8, 0 | 3 | 4);
        let paused_node =
            |(_, act): &(_, Act)| if let Act::Pause(node) = act { Some(*node) } else { None };
        self.virtual_machine_node =
            self.acts.iter().find_map(paused_node).filter(|_| has_virtual_machine);
        let node = self.virtual_machine_node.unwrap_or(node);
        self.wrong_clock = (self.is_always_strong && self.seed % 2 == 1).then_some((node, error));
    }

    /// Whether a pause stops a node's clocks. `lag` is how far earlier pauses have already left them behind.
    pub(super) fn stops_clocks(&self, node: usize, lag: Duration) -> bool {
        self.virtual_machine_node == Some(node) && lag < CLOCK_LAG_MAX
    }

    /// Returns the true wall-clock time. If `wrong_clock` is set, it starts at the largest error instead of 0, so that
    /// a slow clock does not fall below 0.
    pub(super) fn true_wall(&self, now: Time) -> WallTime {
        let head_start = self.wrong_clock.map_or(0, |_| CLOCK_ERROR_MILLISECONDS_MAX);
        WallTime(wall_at(now).0.saturating_add_signed(head_start))
    }

    /// Returns the time on a node's wall clock.
    pub(super) fn wall(&self, node: usize, now: Time) -> WallTime {
        let error = match self.wrong_clock {
            Some((wrong_node, offset)) if wrong_node == node => offset,
            _ => 0,
        };
        WallTime(self.true_wall(now).0.saturating_add_signed(error))
    }
}

/// The wire level of this build, or for some seeds that of the previous release.
pub(super) fn recent_level(seed: u64) -> u8 {
    if seed % PREVIOUS_LEVEL_ONE_IN == 2 { LEVEL_MIN } else { LEVEL_MAX }
}
