//! The settings of a simulated run that the public [`Plan`] cannot gain fields for: the shard layout, the wire level,
//! wrong clocks, link delays and injected bugs.
//!
//! `Setup::plain` adds nothing to a plan, and is the base of all other setups. `Setup::trial` varies these settings
//! with the seed, for a *trial* (a run under the checkers) of an unpartitioned cluster.

use std::sync::Arc;
use std::time::Duration;

use super::defect::Defect;
use super::plan::{Act, Plan, Wires, wall_at};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::table::StoredTable;
use crate::protocol::command::operation::Mode;
use crate::protocol::gossip::overlay::Overlay;
use crate::protocol::model::level::{LEVEL_FIRST, LEVEL_MAX, LEVEL_MIN};
use crate::protocol::model::time::{Time, WallTime};
#[cfg(test)]
use crate::protocol::shard::InjectedBug;
use crate::protocol::state::clock::Clock;
use crate::protocol::transfer::LinkProperties;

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

/// Pauses stop a virtual machine's clocks (see `Setup::virtual_machine_node`) only until the clocks lag by this much.
/// That keeps their error within the same 60 s.
const CLOCK_LAG_MAX: Duration = Duration::from_secs(20);

#[derive(Clone, Debug)]
pub(super) struct Setup {
    /// The numbers of shards and of replicas per shard. `None` is one shard on every node.
    pub(super) layout: Option<Layout>,
    /// A placement that never changes. Nodes then have no control shard.
    pub(super) fixed_table: Option<Arc<StoredTable>>,
    /// How many nodes start at the beginning. The others start later, for example at an `Act::Restart`.
    pub(super) initial_members: usize,
    /// If set, the nodes begin with all links open, without handshakes, and with this round trip. Only for nodes
    /// without a roster.
    pub(super) assumed_round_trip: Option<Duration>,
    /// How many of the first nodes are seed nodes, whose addresses all others get with `--peer`.
    pub(super) seed_nodes: usize,
    /// The `--consistency` with which nodes start.
    pub(super) consistency_flag: Option<Mode>,
    /// The highest wire level that nodes speak; see `Levels::simulated`.
    pub(super) level: u8,
    /// Whether links between machines may carry stripes.
    pub(super) uses_stripes: bool,
    /// Whether nodes go through start-up and negotiate the level, as servers do. Otherwise they begin at `level`.
    pub(super) has_startup: bool,
    /// How often nodes look for origins to fold. With `None` they begin no fold.
    pub(super) fold_interval: Option<Duration>,
    /// `--backlog-size`.
    pub(super) backlog_size: Option<usize>,
    /// Whether eventual mode evaluates conditional writes on local data, as with `--conditional-writes local`.
    pub(super) decides_locally: bool,
    /// Whether some reads are marked as following an unanswered write of the same client. In strong mode such a read
    /// goes through the log, so this exercises that path. It affects the reads whose token is a multiple of 4, if they
    /// are submitted on their own to an unpartitioned node.
    pub(super) logs_some_reads: bool,
    /// Whether some commands are sent as scripts and transactions.
    pub(super) wraps_commands: bool,
    /// Whether the checkers and their clients may assume that every request runs in strong mode.
    pub(super) is_always_strong: bool,
    /// The kind of clock from which writes get their stamps.
    pub(super) clock: Clock,
    /// A node with a wrong wall clock, and its offset in milliseconds. A positive offset is ahead.
    pub(super) wrong_clock: Option<(usize, i64)>,
    /// The node that runs in a virtual machine, whose wall clock and monotonic clock both stand still while it is
    /// paused. After a pause of at least `CLOCK_STOP_MIN` they stay behind by that time. After a shorter one they catch
    /// up.
    pub(super) virtual_machine_node: Option<usize>,
    /// Changes of a node's extra link delay, as (time, node, delay). Extra delays end when the faults end.
    pub(super) delay_changes: Vec<(Duration, usize, Duration)>,
    /// Which peers a node sends its writes to, in an experiment of `quorumor compare`. If it is set, data shards also
    /// emit an event for each write that becomes visible.
    pub(super) overlay: Option<Overlay>,
    /// The longest that a disk sync takes if a reply or a message waits for it, unless the plan has made the disk slow.
    /// The periodic sync takes up to `SYNC_INTERVAL` instead.
    pub(super) sync_time_max: Duration,
    /// A bug that is injected into the simulator's own hosts or clients, as opposed to the protocol.
    pub(super) defect: Option<Defect>,
    /// A bug that is injected into the protocol code of all shards.
    #[cfg(test)]
    pub(super) injected_bug: InjectedBug,
    /// An injected bug: a restarted node keeps writing under its old origin.
    #[cfg(test)]
    pub(super) reuses_origins: bool,
    /// An injected bug: at a start, a disk has lost half of its durable frames.
    #[cfg(test)]
    pub(super) disks_lose_synced_frames: bool,
}

impl Setup {
    /// Returns the properties of a link, as a node's `Transfers` sees them. A *direct* link runs between the network
    /// ports of two machines. A profile that emulates nothing stands for links within one machine, so those are not
    /// direct.
    pub(super) fn link_properties(&self, wires: &Wires, round_trip: Duration) -> LinkProperties {
        let is_loopback = matches!(wires, Wires::Profile(it) if it.is_transparent());
        LinkProperties { round_trip, is_direct: self.uses_stripes && !is_loopback }
    }

    /// Returns a setup that adds no variation to the plan.
    pub(super) fn plain(plan: &Plan) -> Self {
        Self {
            layout: None,
            fixed_table: None,
            assumed_round_trip: None,
            initial_members: plan.nodes,
            seed_nodes: plan.nodes,
            consistency_flag: None,
            level: LEVEL_MAX,
            uses_stripes: true,
            has_startup: false,
            fold_interval: None,
            backlog_size: None,
            decides_locally: false,
            logs_some_reads: true,
            wraps_commands: false,
            is_always_strong: plan.settings.strong.is_some_and(|strong| strong.is_judged),
            clock: Clock::default(),
            wrong_clock: None,
            virtual_machine_node: None,
            delay_changes: Vec::new(),
            overlay: None,
            sync_time_max: Duration::from_millis(3),
            defect: None,
            #[cfg(test)]
            injected_bug: InjectedBug::No,
            #[cfg(test)]
            reuses_origins: false,
            #[cfg(test)]
            disks_lose_synced_frames: false,
        }
    }

    /// Returns the setup for a trial, where the seed also varies the wire level, backlog, clocks and delays.
    pub(super) fn trial(plan: &Plan) -> Self {
        let level = if plan.seed.is_multiple_of(OLDEST_LEVEL_ONE_IN) {
            LEVEL_FIRST
        } else {
            recent_level(plan.seed)
        };
        let backlog_size = (!plan.seed.is_multiple_of(BACKLOG_ONE_IN)).then_some(0);
        let has_startup = plan.settings.roster;
        let mut setup =
            Self { level, backlog_size, has_startup, wraps_commands: true, ..Self::plain(plan) };
        setup.draw_wrong_clock(plan);
        setup.draw_delays(plan);
        setup
    }

    /// For two seeds in five, adds two to five changes to `delay_changes`, each for a random node.
    pub(super) fn draw_delays(&mut self, plan: &Plan) {
        let mut rng = fastrand::Rng::with_seed(!plan.seed);
        let change_count = if plan.seed % 5 < 3 { 0 } else { rng.usize(2..=5) };
        for change in 0..change_count {
            // The first two changes apply from the start, and the others at random times.
            let at = plan.faults_end.mul_f64(if change < 2 { 0.0 } else { rng.f64() });
            let delay = Duration::from_millis([0, 3, 8, 20][rng.usize(..4)]);
            self.delay_changes.push((at, rng.usize(..plan.nodes), delay));
        }
    }

    /// In a cluster that is always strong, chooses at most one node whose clock is unreliable.
    ///
    /// For 3 seeds in 8, the first node that the plan pauses runs in a virtual machine.
    ///
    /// For odd seeds, one node has a wrong wall clock: the virtual machine if there is one, and otherwise a random
    /// node. That clock is behind in two cases out of three, and otherwise ahead.
    pub(super) fn draw_wrong_clock(&mut self, plan: &Plan) {
        let mut rng = fastrand::Rng::with_seed(plan.seed);
        let (node, error) = (rng.usize(..plan.nodes), rng.i64(100..CLOCK_ERROR_MILLISECONDS_MAX));
        let error = if rng.u8(..3) == 0 { error } else { -error };
        let has_virtual_machine = self.is_always_strong && matches!(plan.seed % 8, 0 | 3 | 4);
        let paused_node =
            |(_, act): &(_, Act)| if let Act::Pause(node) = act { Some(*node) } else { None };
        self.virtual_machine_node =
            plan.acts.iter().find_map(paused_node).filter(|_| has_virtual_machine);
        let node = self.virtual_machine_node.unwrap_or(node);
        self.wrong_clock = (self.is_always_strong && plan.seed % 2 == 1).then_some((node, error));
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

    pub(super) fn has_defect(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }
}

/// The wire level of this build, or for some seeds that of the previous release.
pub(super) fn recent_level(seed: u64) -> u8 {
    if seed % PREVIOUS_LEVEL_ONE_IN == 2 { LEVEL_MIN } else { LEVEL_MAX }
}
