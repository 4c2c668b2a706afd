//! The fault scenarios of partitioned clusters. A scenario fixes the kinds of fault and of operator command, and the
//! seed decides sizes, settings and times.

use std::ops::RangeInclusive;
use std::time::Duration;

use twox_hash::XxHash3_64;

use super::script::{OperatorOrder, Script};
use super::trial;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::config::Durability;
use crate::protocol::model::level::LEVEL_LATE_WRITES;
use crate::protocol::profile::Link;
use crate::sim::defect::Defect;
use crate::sim::plan::Act;
use crate::sim::story::Story;
use crate::sim::trial::Verdict;
use crate::sim::variation::recent_level;

const MS: Duration = Duration::from_millis(1);

/// A fault scenario for a partitioned cluster.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Its name.
    pub name: &'static str,
    /// What happens in it, in one sentence.
    pub about: &'static str,
    /// The lowest replication factor that survives the scenario.
    replicas_min: usize,
    /// Adds the scenario's faults and commands to a script.
    draw: fn(&mut ScriptBuilder),
}

/// All scenarios of partitioned clusters.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "shards-grow",
        about: "partitioned: nodes join and leave without faults; no request may fail",
        replicas_min: 1,
        draw: |builder| _ = builder.start_in_any_mode().add_joins_and_leaves(),
    },
    Scenario {
        name: "shards-crash",
        about: "partitioned: nodes crash at any step of a move, in eventual mode",
        replicas_min: 1,
        draw: |builder| _ = builder.add_joins_and_leaves().add_crashes(),
    },
    Scenario {
        name: "shards-split",
        about: "partitioned: links are cut and nodes freeze during moves, in eventual mode",
        replicas_min: 1,
        draw: |builder| _ = builder.add_joins_and_leaves().add_cuts(),
    },
    Scenario {
        name: "shards-strong",
        about: "partitioned: moves, crashes and cuts in strong mode",
        replicas_min: 1,
        draw: |builder| {
            _ = builder.start_in_strong_mode().add_joins_and_leaves().add_crashes().add_cuts()
        },
    },
    Scenario {
        name: "shards-away",
        about: "partitioned: nodes are cut off or frozen in strong mode until their writes are given up",
        replicas_min: 3,
        draw: |builder| {
            builder.start_in_strong_mode();
            builder.script.plan.add_long_absences(&mut builder.rng);
        },
    },
    Scenario {
        name: "shards-switch",
        about: "partitioned: the mode is switched during moves, without faults",
        replicas_min: 1,
        draw: |builder| _ = builder.start_in_any_mode().add_joins_and_leaves().add_switches(),
    },
    Scenario {
        name: "shards-forming",
        about: "partitioned: crashes and cuts while the cluster forms",
        replicas_min: 1,
        draw: |builder| {
            builder
                .start_in_any_mode()
                .add_joins_and_leaves()
                .add_crashes()
                .add_cuts()
                .script
                .starts_unformed = true
        },
    },
    Scenario {
        name: "shards-retire",
        about: "partitioned: an absent node is retired, and returns",
        replicas_min: 1,
        draw: |builder| {
            _ = builder.start_in_any_mode().add_joins_and_leaves().add_retired_absence()
        },
    },
    Scenario {
        name: "shards-orphans",
        about: "partitioned: a retired node takes writes and misses a switch to strong mode",
        replicas_min: 2,
        draw: ScriptBuilder::add_missed_switch,
    },
    Scenario {
        name: "shards-replace",
        about: "partitioned: a node is lost with its disk during moves, and is retired",
        replicas_min: 3,
        draw: |builder| builder.start_in_any_mode().add_destroyed_node(),
    },
    Scenario {
        name: "shards-outvoted",
        about: "partitioned: after strong mode two nodes are lost, a third leaves, and strong mode returns",
        replicas_min: 3,
        draw: ScriptBuilder::add_lost_voters,
    },
    Scenario {
        name: "shards-blocked",
        about: "partitioned: moves wait for a node or a link that stays down for 40 s",
        replicas_min: 2,
        draw: |builder| builder.start_in_any_mode().add_long_outage(),
    },
    Scenario {
        name: "shards-mixed",
        about: "partitioned: moves, switches, crashes, cuts and a retirement together",
        replicas_min: 1,
        draw: |builder| {
            _ = builder
                .start_in_any_mode()
                .add_joins_and_leaves()
                .add_switches()
                .add_crashes()
                .add_cuts()
                .add_retired_absence()
        },
    },
    Scenario {
        name: "shards-fold",
        about: "partitioned: origins are folded during restarts, moves, switches, cuts and a retirement",
        replicas_min: 1,
        draw: |builder| {
            _ = builder
                .start_in_any_mode()
                .add_folds()
                .add_joins_and_leaves()
                .add_switches()
                .add_crashes()
                .add_cuts()
                .add_retired_absence()
        },
    },
];

impl Scenario {
    /// The scenario with this name.
    pub fn named(name: &str) -> Option<Self> {
        SCENARIOS.iter().find(|scenario| scenario.name == name).copied()
    }

    /// Runs one seed under all checkers. `nodes` is the size at the start, by default drawn from the seed;
    /// `story` receives the trace.
    pub fn run(&self, seed: u64, nodes: Option<usize>, story: Option<&mut Story>) -> Verdict {
        trial::run(&self.script(seed, nodes), story)
    }

    /// Runs one seed with nodes that have a bug.
    pub fn run_with_defect(&self, seed: u64, defect: Defect) -> Verdict {
        let mut script = self.script(seed, None);
        script.plan.defect = Some(defect);
        if defect == Defect::DiscardsOrphans {
            // The bug shows only if there are orphans. At this old wire level, late writes are not merged through the
            // log, and become orphans instead.
            script.plan.level = LEVEL_LATE_WRITES - 1;
        }
        trial::run(&script, None)
    }

    /// Generates the script for `seed`.
    fn script(&self, seed: u64, nodes: Option<usize>) -> Script {
        let mut rng = fastrand::Rng::with_seed(seed ^ XxHash3_64::oneshot(self.name.as_bytes()));
        let replicas = [1, 2, 3, 3][rng.usize(..4)].max(self.replicas_min);
        // Drawn even if it is not used, so that a replay with `--nodes` is the same run.
        let drawn_node_count = rng.usize(replicas..=5);
        let nodes = nodes.unwrap_or(drawn_node_count).max(1);
        let layout = Layout::new(rng.usize(1..=6), replicas.min(nodes)).expect("both are small");
        let latency = Duration::from_micros(rng.u64(100..10_000));
        let (jitter, loss) = (latency.mul_f64(rng.f64()), [0.0, 0.0, 0.02][rng.usize(..3)]);
        let link = Link { latency, jitter, loss, ..Link::default() };
        let mut script = Script::new(self.name, seed, nodes, layout, link);
        // `detection` is how long a cut link takes to time out, and `faults_end` is when the load and the faults stop.
        script.plan.detection = MS * rng.u32(200..3_000);
        script.plan.faults_end = MS * rng.u32(4_000..10_000);
        script.plan.sync_time_max = MS * [3, 3, 3, 60][rng.usize(..4)];
        let settings = &mut script.plan.settings;
        settings.durability = [Durability::Always, Durability::Interval][rng.usize(..2)];
        settings.interval = MS * [200, 1_000][rng.usize(..2)];
        settings.delta_bytes_max = [settings.delta_bytes_max, 200][rng.usize(..2)];
        settings.eager = rng.f64() < 0.8;
        let mut builder = ScriptBuilder { rng, script };
        (self.draw)(&mut builder);
        let Script { plan, orders, starts_unformed, .. } = &mut builder.script;
        (plan.wraps_commands, plan.level) = (true, recent_level(seed));
        plan.is_always_strong = plan.consistency_flag == Some(Mode::Strong)
            && !orders.iter().any(|(_, order)| matches!(order, OperatorOrder::Switch(_)));
        plan.draw_wrong_clock();
        plan.draw_delays();
        if *starts_unformed {
            // Seed nodes are the ones that new nodes dial. Two of them on different sides of a cut could each start a
            // cluster, so use only one.
            plan.seed_nodes = 1;
        }
        builder.script
    }
}

/// Builds a script by adding random faults and operator commands.
struct ScriptBuilder {
    rng: fastrand::Rng,
    script: Script,
}

impl ScriptBuilder {
    fn start_in_strong_mode(&mut self) -> &mut Self {
        self.script.plan.consistency_flag = Some(Mode::Strong);
        self
    }

    fn start_in_any_mode(&mut self) -> &mut Self {
        if self.rng.bool() { self.start_in_strong_mode() } else { self }
    }

    /// Adds frequent restarts, and makes nodes try to fold origins far more often than a real server.
    fn add_folds(&mut self) -> &mut Self {
        self.script.plan.fold_interval = Some(MS * self.rng.u32(200..2_000));
        self.script.plan.faults_end *= 2;
        for _ in 0..self.rng.usize(3..12) {
            let (at, node) = (self.random_time(), self.any_node());
            self.script
                .plan
                .acts
                .extend([(at, Act::Crash(node)), (at + 50 * MS, Act::Restart(node))]);
        }
        self
    }

    /// Adds new nodes, which start in the first half of the run. `Act::Restart` also starts a node for the first time.
    fn add_joins(&mut self, count: RangeInclusive<usize>) {
        for _ in 0..self.rng.usize(count) {
            let at = self.random_time() / 2;
            self.script.plan.acts.push((at, Act::Restart(self.script.plan.nodes)));
            self.script.plan.nodes += 1;
        }
    }

    /// Adds nodes that join, and makes some of the initial members leave.
    fn add_joins_and_leaves(&mut self) -> &mut Self {
        self.add_joins(1..=3);
        let initial_members = self.script.plan.initial_members;
        // At most two members leave, and enough nodes must remain for all replicas of a shard.
        let spare_node_count = self.script.plan.nodes - self.script.layout.replicas();
        let first_leaver = self.rng.usize(..initial_members);
        for offset in 0..self.rng.usize(..=spare_node_count.min(initial_members).min(2)) {
            let at = self.random_time();
            self.script
                .orders
                .push((at, OperatorOrder::Leave((first_leaver + offset) % initial_members)));
        }
        self
    }

    /// Adds crashes at random times and after steps of moves, and sometimes a crash of all nodes at once.
    fn add_crashes(&mut self) -> &mut Self {
        self.script.move_crash_probability = [0.05, 0.2, 0.5][self.rng.usize(..3)];
        for _ in 0..self.rng.usize(1..4) {
            let (at, node) = (self.random_time(), self.any_node());
            self.add_outage(at, Act::Crash(node), Act::Restart(node));
        }
        if self.rng.f64() < 0.2 {
            let at = self.random_time();
            for node in 0..self.script.plan.nodes {
                self.add_outage(at, Act::Crash(node), Act::Restart(node));
            }
        }
        self
    }

    /// Adds temporary faults: a cut link, two isolated nodes, or a frozen node.
    fn add_cuts(&mut self) -> &mut Self {
        for _ in 0..self.rng.usize(1..5) {
            let (at, one, other) = (self.random_time(), self.any_node(), self.any_node());
            match self.rng.u8(..3) {
                0 => self.add_outage(at, link_cut(one, other), Act::Heal),
                1 => self.add_outage(at, self.isolating_cut(vec![one, other]), Act::Heal),
                _ => {
                    let until = at + MS * self.rng.u32(..2_000);
                    self.script
                        .plan
                        .acts
                        .extend([(at, Act::Pause(one)), (until, Act::Resume(one))]);
                }
            }
        }
        self
    }

    /// Adds switches that alternate between the modes.
    fn add_switches(&mut self) -> &mut Self {
        let mut times: Vec<_> = (0..self.rng.usize(1..5)).map(|_| self.random_time()).collect();
        times.sort_unstable();
        let modes = [Mode::Strong, Mode::Eventual].into_iter().cycle();
        // A cluster that starts in strong mode switches to eventual mode first.
        let modes = modes.skip(usize::from(self.script.plan.consistency_flag.is_some()));
        self.script.orders.extend(times.into_iter().zip(modes.map(OperatorOrder::Switch)));
        self
    }

    /// An initial member is down or isolated until the faults end, and is retired meanwhile.
    fn add_retired_absence(&mut self) -> &mut Self {
        let (at, node) =
            (self.random_time() / 3, self.rng.usize(..self.script.plan.initial_members));
        let act = if self.rng.bool() { Act::Crash(node) } else { self.isolating_cut(vec![node]) };
        let retired_at = at + self.random_time() / 3;
        self.script.plan.acts.push((at, act));
        self.script.orders.push((retired_at, OperatorOrder::Retire(node)));
        self
    }

    /// An initial member is isolated and retired, and the others then switch to strong mode.
    fn add_missed_switch(&mut self) {
        self.add_joins(2..=2);
        let (at, node) =
            (self.random_time() / 3, self.rng.usize(..self.script.plan.initial_members));
        self.script.plan.faults_end += 5_000 * MS;
        let isolation = self.isolating_cut(vec![node]);
        self.script.plan.acts.push((at, isolation));
        self.script.orders.extend([
            (at + 1_000 * MS, OperatorOrder::Retire(node)),
            (at + 2_000 * MS, OperatorOrder::Switch(Mode::Strong)),
        ]);
    }

    /// An initial member is lost with its disk while other nodes join.
    fn add_destroyed_node(&mut self) {
        self.add_joins(1..=3);
        let (at, node) =
            (self.random_time() / 2, self.rng.usize(..self.script.plan.initial_members));
        // With fewer copies the loss would need `quorumor recover`, so skip it.
        if self.script.layout.replicas() >= 3 {
            self.script.orders.push((at, OperatorOrder::Destroy(node)));
        }
    }

    /// The cluster starts in strong mode and switches to eventual mode. Then two nodes are lost at once, a third
    /// leaves, and strong mode is requested again. There are at least 6 nodes, so that the control shard has five
    /// voters and survives the loss.
    fn add_lost_voters(&mut self) {
        let initial_members = self.script.plan.initial_members;
        self.start_in_strong_mode()
            .script
            .plan
            .acts
            .extend((initial_members..6).map(|node| (Duration::ZERO, Act::Restart(node))));
        self.script.plan.nodes = initial_members.max(6);
        // Initial members are the most likely to share a shard.
        let mut nodes: Vec<_> = (0..initial_members.max(3)).collect();
        self.rng.shuffle(&mut nodes);
        let (lost_at, leave_delay, switch_delay) =
            (12_000 * MS, self.random_time(), self.random_time());
        self.script.orders.extend([
            (6_000 * MS, OperatorOrder::Switch(Mode::Eventual)),
            (lost_at, OperatorOrder::Destroy(nodes[0])),
            (lost_at, OperatorOrder::Destroy(nodes[1])),
            (lost_at + leave_delay, OperatorOrder::Leave(nodes[2])),
            (lost_at + switch_delay, OperatorOrder::Switch(Mode::Strong)),
        ]);
        self.script.plan.faults_end += lost_at;
    }

    /// A node or a link stays down for 40 s while other nodes join, so that moves have to wait.
    fn add_long_outage(&mut self) {
        self.add_joins(1..=2);
        let (at, one, other) = (self.random_time() / 2, self.any_node(), self.any_node());
        let act = if self.rng.u8(..3) == 0 { Act::Crash(one) } else { link_cut(one, other) };
        self.script.plan.acts.push((at, act));
        self.script.plan.faults_end = at + 40_000 * MS;
    }

    /// Schedules `begin` at `at`, and `end` up to 4 s later.
    fn add_outage(&mut self, at: Duration, begin: Act, end: Act) {
        let until = at + MS * self.rng.u32(..4_000);
        self.script.plan.acts.extend([(at, begin), (until, end)]);
    }

    /// Returns the act that cuts the links between these nodes and all others.
    fn isolating_cut(&self, side: Vec<usize>) -> Act {
        let to = (0..self.script.plan.nodes).filter(|node| !side.contains(node)).collect();
        Act::Cut { from: side, to, one_way: false }
    }

    fn any_node(&mut self) -> usize {
        self.rng.usize(..self.script.plan.nodes)
    }

    /// Returns a random time before the faults end.
    fn random_time(&mut self) -> Duration {
        self.script.plan.faults_end.mul_f64(self.rng.f64())
    }
}

fn link_cut(one: usize, other: usize) -> Act {
    Act::Cut { from: vec![one], to: vec![other], one_way: false }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::shard::InjectedBug;

    /// With these seeds, the retired node returns while another replaces it as a voter of the control shard.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn a_replaced_voter_becomes_ready() {
        let scenario = Scenario::named("shards-orphans").unwrap();
        for seed in [84, 224] {
            assert!(scenario.run(seed, None, None).violation.is_none(), "{seed}");
        }
    }

    /// With the injected bug, the cells that a fold merges are not journaled. A checker must notice that.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn a_fold_that_a_restart_undoes_is_noticed() {
        let scenario = Scenario::named("shards-fold").unwrap();
        let failing_seed = (1..=40).find_map(|seed| {
            let mut script = scenario.script(seed, None);
            script.plan.injected_bug = InjectedBug::LosesMerges;
            trial::run(&script, None).violation.map(|_| seed)
        });
        let seed = failing_seed.expect("the defect goes unnoticed");
        assert!(scenario.run(seed, None, None).violation.is_none());
    }

    /// With the injected bug, a voter sends only some of a connection's pipelined reads through the log.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn a_lost_update_is_caught() {
        // Only about one seed in ninety shows it.
        assert_caught("shards-strong", InjectedBug::SplitsReads, "lost-update", 80);
    }

    /// With the first injected bug, the log applies writes that their node has given up. With the second, a lock's TTL
    /// starts too early.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn a_write_from_an_ended_term_and_an_early_lock_expiry_are_caught() {
        assert_caught("shards-away", InjectedBug::IgnoresCutoffs, "past", 1);
        assert_caught("shards-away", InjectedBug::StartsTtlsEarly, "lease", 1);
    }

    /// Asserts that `checker` reports the injected `bug` for one of 60 seeds from `first_seed` on, and that this seed
    /// passes without the bug.
    fn assert_caught(scenario: &str, bug: InjectedBug, checker: &str, first_seed: u64) {
        let scenario = Scenario::named(scenario).unwrap();
        let is_caught = |seed: &u64| {
            let mut script = scenario.script(*seed, None);
            script.plan.injected_bug = bug;
            trial::run(&script, None).violation.is_some_and(|it| it.checker == checker)
        };
        let seed = (first_seed..first_seed + 60).find(is_caught).expect("a seed shows it");
        assert_eq!(scenario.run(seed, None, None).violation, None);
    }
}
