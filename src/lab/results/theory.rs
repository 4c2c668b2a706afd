//! Predicts how many rounds a write takes to reach all nodes without eager push.
//!
//! Where the model applies (see `Run::epidemic_model`), the report prints these numbers beside the measured ones, so
//! that a reader sees whether the protocol does what epidemics are known to do.
//!
//! **Closed forms**, for n nodes that all act at the same instants and choose partners uniformly:
//!
//! - push: log₂ n + ln n + O(1) rounds until all nodes are informed (Pittel 1987, "On spreading a rumor", Theorem 1):
//!   doubling at first, then each straggler must be hit by chance;
//! - pull: doubling at first as well, then the share q of uninformed nodes obeys q' = q², since a node stays uninformed
//!   only by calling an uninformed one (Demers et al. 1987, "Epidemic algorithms for replicated database maintenance",
//!   section 1.3): log₂ n + log₂ ln n + O(1);
//! - push-pull: log₃ n + log₂ ln n + O(1), as every informed node both calls and is called, which triples their number
//!   (Karp, Schindelhauer, Shenker, Vöcking 2000, "Randomized rumor spreading", Theorem 2.1, log₃ n + O(log log n)).
//!
//! They are asymptotic, and Quorumor's nodes do not act in step. So what is compared with the measurement is the
//! **reference**: a seeded Monte Carlo simulation of this protocol's own schedule. Every node has a timer with the same
//! period and a phase of its own. When it fires, the node turns to the next partner of a random permutation of all
//! others (a fresh one when it is used up). The write is issued at a random instant at a random node. Time is counted
//! in periods, so 2.3 rounds of 100 ms are 230 ms.
//!
//! The case of two nodes can be solved exactly. With push, only the writer's timer matters. Its next firing is uniform
//! over one period, hence a median of 0.5. With push-pull, the write travels when the first of the two timers fires, so
//! P(T > t) = (1 − t)², hence a median of 1 − √½ ≈ 0.293.
//!
//! Phases stay the same for a whole run. In a small cluster, a run with lucky phases is therefore fast however many
//! writes it has. So the reference also gives the bounds between which the median of a single run falls nine times out
//! of ten; with three nodes that is a wide range.
//!
//! Quorumor's schedule has no closed form for larger clusters. To check the simulation, tests run the same code with
//! synchronous rounds and uniform partners, and compare that with the closed forms.
//!
//! An exchange takes the two to four messages of `protocol::gossip::round`, each with the links' latency.
//!
//! Not modelled: lost messages, and the preference that rounds give to a peer that has not had a round yet.

use serde::{Deserialize, Serialize};

use crate::lab::results::statistics;
use crate::protocol::gossip::INLINE_RANGES_MAX;
use crate::protocol::model::config::Strategy;

/// The rounds that a write takes until every node has it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct RoundsExpected {
    /// The median over writes and phases.
    pub(crate) p50: f64,
    /// The 99th percentile over writes and phases.
    pub(crate) p99: f64,
    /// The median of a single run, whose phases are fixed, is below this once in twenty runs.
    pub(crate) run_p50_low: f64,
    /// The median of a single run is above this once in twenty runs.
    pub(crate) run_p50_high: f64,
    /// The asymptotic closed form, without its constant; see the top of this file.
    pub(crate) closed_form: f64,
}

impl RoundsExpected {
    /// Multiplies all values by `factor`, to convert rounds into time.
    pub(crate) fn times(self, factor: f64) -> Self {
        Self {
            p50: self.p50 * factor,
            p99: self.p99 * factor,
            run_p50_low: self.run_p50_low * factor,
            run_p50_high: self.run_p50_high * factor,
            closed_form: self.closed_form * factor,
        }
    }
}

/// The most clusters (sets of phases) that are simulated. The fifth and ninety-fifth percentile of the runs' medians
/// are then ranks 10 and 190.
const CLUSTERS_MAX: usize = 200;
/// How many writes are simulated in each cluster of up to `SMALL_CLUSTER_NODES_MAX` nodes.
const WRITES_PER_SMALL_CLUSTER: usize = 250;
/// Above this cluster size, a write costs more to simulate and varies less, so fewer writes are enough.
const SMALL_CLUSTER_NODES_MAX: usize = 32;
/// How many writes are simulated in each larger cluster.
const WRITES_PER_LARGE_CLUSTER: usize = 8;
/// Large clusters vary little, so fewer of them are simulated: about this many nodes in all.
const SIMULATED_NODES: usize = 20_000;

/// A Monte Carlo model of gossip rounds. Times are in round periods.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::lab) struct Model {
    pub(in crate::lab) strategy: Strategy,
    pub(in crate::lab) nodes: usize,
    /// The latency of a link, as a fraction of the period.
    pub(in crate::lab) latency_rounds: f64,
    /// The fan-out, if rounds are synchronous as in the classic model. `None` for Quorumor's schedule.
    pub(in crate::lab) classic_fanout: Option<usize>,
}

impl Model {
    /// Simulates many writes in many clusters, and returns the percentiles of their time to reach all nodes.
    pub(in crate::lab) fn expected_rounds(self, seed: u64) -> RoundsExpected {
        let mut rng = fastrand::Rng::with_seed(seed);
        let writes = if self.nodes <= SMALL_CLUSTER_NODES_MAX {
            WRITES_PER_SMALL_CLUSTER
        } else {
            WRITES_PER_LARGE_CLUSTER
        };
        let (mut pooled, mut medians) = (Vec::new(), Vec::new());
        for _ in 0..self.cluster_count() {
            let timer_phases = self.draw_phases(&mut rng);
            let mut of_run: Vec<f64> =
                (0..writes).map(|_| latest(&self.arrivals(&timer_phases, &mut rng))).collect();
            medians.push(percentile(&of_run, 50));
            pooled.append(&mut of_run);
        }
        RoundsExpected {
            p50: percentile(&pooled, 50),
            p99: percentile(&pooled, 99),
            run_p50_low: percentile(&medians, 5),
            run_p50_high: percentile(&medians, 95),
            closed_form: self.closed_form(),
        }
    }

    /// Returns percentiles 1 to 100 of the time until a given peer other than the writer has a write. There must be at
    /// least 2 nodes.
    pub(in crate::lab) fn arrival_percentiles(self, seed: u64) -> Vec<f64> {
        let (mut rng, mut all) = (fastrand::Rng::with_seed(seed), Vec::new());
        for _ in 0..(SIMULATED_NODES / self.nodes).max(self.cluster_count()) {
            all.extend(
                self.arrivals(&self.draw_phases(&mut rng), &mut rng)
                    .into_iter()
                    .filter(|at| *at > 0.0),
            );
        }
        (1..=100).map(|percent| percentile(&all, percent)).collect()
    }

    /// Returns how many clusters to simulate.
    fn cluster_count(self) -> usize {
        (SIMULATED_NODES / self.nodes.max(1)).clamp(CLUSTERS_MAX / 20, CLUSTERS_MAX)
    }

    /// Draws each node's timer phase, as a fraction of the period.
    fn draw_phases(self, rng: &mut fastrand::Rng) -> Vec<f64> {
        (0..self.nodes).map(|_| rng.f64()).collect()
    }

    /// Returns the closed form from the module documentation, generalized to the fan-out.
    fn closed_form(self) -> f64 {
        if self.nodes < 2 {
            return 0.0;
        }
        let (n, fanout) = (self.nodes as f64, self.classic_fanout.unwrap_or(1) as f64);
        // The rounds of the final phase. Each raises the uninformed share to the power `fanout + 1`.
        let final_rounds = n.ln().max(1.0).log(fanout + 1.0);
        let leading_terms = match self.strategy {
            Strategy::Push => n.log(fanout + 1.0) + n.ln() / fanout,
            Strategy::Pull => n.log(fanout + 1.0) + final_rounds,
            Strategy::PushPull => n.log(2.0 * fanout + 1.0) + final_rounds,
        };
        leading_terms.max(1.0)
    }

    /// Returns the delays from the start of a round until the initiator sends its delta, and until the partner does.
    fn send_delays(self) -> (f64, f64) {
        // The initiator sends its delta after two messages: its `Open`, and the partner's digest. The partner needs the
        // initiator's version vector. In a small cluster that fits into the `Open`, so one message is enough. Otherwise
        // the vector comes with the third message.
        (
            2.0 * self.latency_rounds,
            if self.nodes <= INLINE_RANGES_MAX {
                self.latency_rounds
            } else {
                3.0 * self.latency_rounds
            },
        )
    }

    /// Simulates one write, issued at a random instant at a random node. Returns when each node has it, counted from
    /// the issue.
    fn arrivals(self, phases: &[f64], rng: &mut fastrand::Rng) -> Vec<f64> {
        let (nodes, issued_at) = (self.nodes, rng.f64());
        if nodes < 2 {
            return Vec::new();
        }
        // The time from the issue to a node's next round. Synchronous rounds all have phase 0.
        let wait =
            |phase: f64| (self.classic_fanout.map_or(phase, |_| 0.0) - issued_at).rem_euclid(1.0);
        let mut firing_order: Vec<(f64, usize)> =
            phases.iter().map(|it| wait(*it)).zip(0..).collect();
        firing_order.sort_unstable_by(|(one, _), (other, _)| one.total_cmp(other));
        let mut cycles: Vec<PartnerCycle> =
            (0..nodes).map(|_| PartnerCycle::at_random_position(nodes, rng)).collect();
        let mut arrival_times = vec![f64::INFINITY; nodes];
        arrival_times[rng.usize(..nodes)] = 0.0;
        let (push_delay, pull_delay) = self.send_delays();
        // Rounds that are already in progress when the write is issued can carry it too.
        let mut round = -push_delay.max(pull_delay).ceil();
        while round < latest(&arrival_times) {
            for &(wait, node) in &firing_order {
                if self.classic_fanout.is_some() {
                    // Synchronous rounds choose partners independently, so start a new permutation.
                    cycles[node].remaining_count = 0;
                }
                for _ in 0..self.classic_fanout.unwrap_or(1).clamp(1, nodes - 1) {
                    let partner = cycles[node].next(node, nodes, rng);
                    // The initiator gives its delta with push, and takes the partner's with pull.
                    let directions = [
                        (self.strategy.gives(), node, partner, push_delay),
                        (self.strategy.takes(), partner, node, pull_delay),
                    ];
                    for (applies, from, to, delay) in directions {
                        let sent_at = round + wait + delay;
                        if applies && arrival_times[from] < sent_at {
                            let arrives_at = round + wait + (delay + self.latency_rounds);
                            arrival_times[to] = arrival_times[to].min(arrives_at);
                        }
                    }
                }
            }
            round += 1.0;
        }
        arrival_times
    }
}

fn latest(times: &[f64]) -> f64 {
    times.iter().copied().fold(0.0, f64::max)
}

/// Returns the share s of nodes that a rumor never reaches in a large cluster, if a node stops spreading it with
/// probability 1/k after each unnecessary call. It solves s = e^−(k+1)(1−s), from Demers et al. 1987, section 1.4, by
/// fixed-point iteration.
pub(in crate::lab) fn rumor_residue(k: u8) -> f64 {
    (0..100).fold(0.0, |share: f64, _| (-(f64::from(k) + 1.0) * (1.0 - share)).exp())
}

/// A node's position in a random permutation of its partners. The permutation is generated lazily.
struct PartnerCycle {
    /// How many partners the permutation still holds.
    remaining_count: usize,
    /// The partners drawn since the simulation began, which must not repeat until the permutation is used up.
    drawn: Vec<usize>,
}

impl PartnerCycle {
    /// Starts at a random position in a permutation. The partners that were drawn before it need not be known: those
    /// that remain are a random subset in random order, so any distinct random draws will do.
    fn at_random_position(nodes: usize, rng: &mut fastrand::Rng) -> Self {
        Self { remaining_count: rng.usize(1..nodes), drawn: Vec::new() }
    }

    /// Draws the next partner of `node`, and starts a new permutation if this one is used up.
    fn next(&mut self, node: usize, nodes: usize, rng: &mut fastrand::Rng) -> usize {
        if self.remaining_count == 0 {
            self.remaining_count = nodes - 1;
            self.drawn.clear();
        }
        self.remaining_count -= 1;
        loop {
            let partner = other_than(node, nodes, rng);
            if !self.drawn.contains(&partner) {
                self.drawn.push(partner);
                return partner;
            }
        }
    }
}

/// Any node but `node`, each with equal chance.
fn other_than(node: usize, nodes: usize, rng: &mut fastrand::Rng) -> usize {
    let partner = rng.usize(..nodes - 1);
    partner + usize::from(partner >= node)
}

/// Returns a percentile of the simulated times, of which there is at least one.
fn percentile(times: &[f64], percent: u32) -> f64 {
    statistics::percentile(times.iter().copied(), percent).expect("there are times")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When nodes start their rounds, and how they choose partners.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Schedule {
        /// Quorumor's schedule: each node has its own phase, and takes partners from random permutations.
        OwnPhases,
        /// The schedule in the literature: synchronous rounds, with partners chosen uniformly and independently.
        InStep,
    }

    /// The rounds expected of this protocol's schedule among `nodes` nodes, from `seed`.
    ///
    /// One node needs no round at all.
    fn rounds_expected(strategy: Strategy, nodes: usize, seed: u64) -> RoundsExpected {
        Model { strategy, nodes, latency_rounds: 0.0, classic_fanout: None }.expected_rounds(seed)
    }

    /// Simulates one write under `schedule`, with fresh phases, and returns the number of rounds that it takes.
    fn play(strategy: Strategy, schedule: Schedule, nodes: usize, rng: &mut fastrand::Rng) -> f64 {
        let model = Model {
            strategy,
            nodes,
            latency_rounds: 0.0,
            classic_fanout: (schedule == Schedule::InStep).then_some(1),
        };
        let time = latest(&model.arrivals(&model.draw_phases(rng), rng));
        model.classic_fanout.map_or(time, |_| time.ceil())
    }

    /// Returns the leading terms of the closed form (see the module documentation). It is 0 for one node, and at least 1
    /// for more.
    fn closed_form(strategy: Strategy, nodes: usize) -> f64 {
        Model { strategy, nodes, latency_rounds: 0.0, classic_fanout: None }.closed_form()
    }

    /// Returns the share of uninformed nodes after one more synchronous round, given their share q = `ignorant` before it.
    /// These are the mean-field recursions of Demers et al. 1987, section 1.3.
    ///
    /// With push, a node stays uninformed if no informed node calls it, which has probability e^−(1−q). With pull, it stays
    /// uninformed if its partner is, which has probability q. With push-pull, both must hold.
    fn ignorant_after_round(strategy: Strategy, ignorant: f64) -> f64 {
        let not_called = (ignorant - 1.0).exp();
        match strategy {
            Strategy::Push => ignorant * not_called,
            Strategy::Pull => ignorant * ignorant,
            Strategy::PushPull => ignorant * ignorant * not_called,
        }
    }

    /// With two nodes and push, the arrival is uniform over one period.
    #[test]
    fn the_arrival_curve_of_two_nodes_is_linear() {
        for (rounds, percent) in (Model {
            strategy: Strategy::Push,
            nodes: 2,
            latency_rounds: 0.0,
            classic_fanout: None,
        })
        .arrival_percentiles(1)
        .into_iter()
        .zip(1..)
        {
            assert!((rounds - f64::from(percent) / 100.0).abs() < 0.02, "{percent}: {rounds}");
        }
    }

    /// Returns the mean number of rounds over `trials` simulated writes.
    fn mean(strategy: Strategy, schedule: Schedule, nodes: usize, trials: usize) -> f64 {
        let mut rng = fastrand::Rng::with_seed(1);
        (0..trials).map(|_| play(strategy, schedule, nodes, &mut rng)).sum::<f64>() / trials as f64
    }

    fn assert_near(found: f64, wanted: f64, tolerance: f64) {
        assert!((found - wanted).abs() <= tolerance, "{found} is not {wanted} ± {tolerance}");
    }

    /// Two nodes, push or pull: the one timer that matters fires uniformly within a period, so half
    /// a period at the median and 0.99 at p99. A single run has the same distribution.
    #[test]
    fn two_nodes_with_one_way_rounds_wait_for_one_timer() {
        for strategy in [Strategy::Push, Strategy::Pull] {
            let expected = rounds_expected(strategy, 2, 1);
            assert_near(expected.p50, 0.5, 0.01);
            assert_near(expected.p99, 0.99, 0.005);
            assert_near(expected.run_p50_low, 0.5, 0.1);
            assert_near(expected.run_p50_high, 0.5, 0.1);
        }
    }

    /// Two nodes, push-pull: the earlier of two timers, P(T > t) = (1 − t)², so 1 − √½ at the median and 0.9 at p99.
    /// One run has a gap g between the timers; its median is 0.25 if min(g, 1 − g) is above a quarter (half the writes
    /// then fall within 0.25 before a timer), and otherwise between 0.25 and 0.5. Nine runs in ten lie within [0.25,
    /// 0.48].
    #[test]
    fn two_nodes_with_push_pull_wait_for_the_earlier_timer() {
        let expected = rounds_expected(Strategy::PushPull, 2, 1);
        assert_near(expected.p50, 1.0 - 0.5f64.sqrt(), 0.01);
        assert_near(expected.p99, 0.9, 0.02);
        assert_near(expected.run_p50_low, 0.25, 0.03);
        assert_near(expected.run_p50_high, 0.475, 0.05);
    }

    /// Three nodes with push rounds, where A and B are the writer's peers. In the worst case the writer calls A twice
    /// in a row, at the end of one permutation and at the start of the next. It must then call B, so B has the write
    /// within three periods.
    #[test]
    fn a_permutation_bounds_the_wait_among_three() {
        let mut rng = fastrand::Rng::with_seed(3);
        let slowest = (0..20_000)
            .map(|_| play(Strategy::Push, Schedule::OwnPhases, 3, &mut rng))
            .fold(0.0, f64::max);
        assert!(slowest < 3.0, "{slowest}");
        assert!(slowest > 1.5, "{slowest}");
    }

    #[test]
    fn one_node_needs_no_round() {
        let expected = rounds_expected(Strategy::PushPull, 1, 1);
        assert_eq!((expected.p50, expected.p99, expected.closed_form), (0.0, 0.0, 0.0));
    }

    /// Pittel 1987: the mean number of rounds of push in step is log₂ n + ln n + O(1). From 64 to
    /// 1,024 nodes the difference is log₂ 16 + ln 16 = 6.77.
    #[test]
    fn push_in_step_obeys_pittel() {
        let small = mean(Strategy::Push, Schedule::InStep, 64, 300);
        let large = mean(Strategy::Push, Schedule::InStep, 1_024, 100);
        assert_near(large - small, 4.0 + 16f64.ln(), 0.5);
        assert_near(large, closed_form(Strategy::Push, 1_024), 1.5);
    }

    /// Karp et al. 2000: from 64 to 4,096 nodes push-pull in step needs log₃ 64 = 3.79 rounds more,
    /// and log₂ (ln 4096 / ln 64) = 1 for the squaring at the end.
    #[test]
    fn push_pull_in_step_triples() {
        let small = mean(Strategy::PushPull, Schedule::InStep, 64, 300);
        let large = mean(Strategy::PushPull, Schedule::InStep, 4_096, 30);
        assert_near(large - small, 64f64.ln() / 3f64.ln() + 1.0, 0.5);
        assert_near(large, closed_form(Strategy::PushPull, 4_096), 2.0);
    }

    /// Pull in step: from 64 to 1,024 nodes four doublings, and log₂ (ln 1024 / ln 64) = 0.74 for the
    /// squaring at the end.
    #[test]
    fn pull_in_step_doubles_then_squares() {
        let small = mean(Strategy::Pull, Schedule::InStep, 64, 300);
        let large = mean(Strategy::Pull, Schedule::InStep, 1_024, 100);
        assert_near(large - small, 4.74, 0.5);
        assert_near(large, closed_form(Strategy::Pull, 1_024), 2.0);
    }

    /// The recursions at a half: push 0.5·e^−½ = 0.3033, pull 0.25, push-pull 0.25·e^−½ = 0.1516.
    #[test]
    fn the_mean_field_recursions_are_those_of_demers() {
        assert_near(ignorant_after_round(Strategy::Push, 0.5), 0.303_265, 1e-6);
        assert_near(ignorant_after_round(Strategy::Pull, 0.5), 0.25, 1e-12);
        assert_near(ignorant_after_round(Strategy::PushPull, 0.5), 0.151_633, 1e-6);
    }

    /// With 20,000 nodes, one simulated synchronous round changes the uninformed share as the mean-field recursion
    /// predicts, within 0.01.
    #[test]
    fn one_round_of_exchanges_follows_the_recursion() {
        let nodes = 20_000;
        let mut rng = fastrand::Rng::with_seed(5);
        for strategy in [Strategy::Push, Strategy::Pull, Strategy::PushPull] {
            let model = Model { strategy, nodes, latency_rounds: 0.0, classic_fanout: Some(1) };
            let arrivals = model.arrivals(&model.draw_phases(&mut rng), &mut rng);
            let ignorant = |round: u8| {
                arrivals.iter().filter(|at| **at > f64::from(round)).count() as f64 / nodes as f64
            };
            let round = (0..99).find(|round| ignorant(*round) < 0.7).unwrap();
            assert_near(ignorant(round + 1), ignorant_after_round(strategy, ignorant(round)), 0.01);
        }
    }

    /// With independent phases, nodes can pass on a write within the period in which they received it, so on average it
    /// spreads faster than with synchronous rounds. In a large cluster, push-pull is the fastest and push the slowest.
    #[test]
    fn our_schedule_is_faster_than_acting_in_step() {
        let own = |strategy| mean(strategy, Schedule::OwnPhases, 200, 60);
        let in_step = |strategy| mean(strategy, Schedule::InStep, 200, 60);
        for strategy in [Strategy::Push, Strategy::Pull, Strategy::PushPull] {
            assert!(own(strategy) < in_step(strategy), "{strategy:?}");
        }
        assert!(own(Strategy::PushPull) < own(Strategy::Pull));
        assert!(own(Strategy::Pull) < own(Strategy::Push));
    }

    #[test]
    fn the_expectation_is_a_function_of_its_seed() {
        let once = rounds_expected(Strategy::PushPull, 5, 9);
        assert_eq!(once, rounds_expected(Strategy::PushPull, 5, 9));
    }
}
