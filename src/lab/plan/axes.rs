//! Expands the flags of `compare` into experiments.
//!
//! An *axis* is a parameter that takes a list of values. A *point* (`Point`) is one experiment, with one value from
//! each axis: `--rate 100,200 --loss 0%,5%` gives four points. An axis does not multiply the points that it cannot
//! affect. For example, strong mode is measured with only one `--interval`.

use std::sync::Arc;

use crate::lab::plan::config::{CompareConfig, Consistency, Down};
use crate::lab::plan::mix::Mix;
use crate::lab::plan::point::{Joiner, Point};
use crate::lab::plan::read_at::ReadAt;
use crate::lab::plan::shape::Shape;
use crate::lab::plan::workload::VALUE_BYTES_DISTINCT;
use crate::protocol::profile::topology::Topology;

impl CompareConfig {
    /// Whether the flags ask for an experiment on gossip: several intervals or fan-outs, any topology, rumors or
    /// classic rounds. These affect only eventual mode.
    pub(crate) fn varies_gossip(&self) -> bool {
        self.intervals.len().max(self.fanouts.len()) > 1
            || !self.topologies.is_empty()
            || self.methods.iter().any(|it| it.rumor_k.is_some() || it.is_classic)
    }

    /// Whether the flags ask for more than a comparison of modes, plain strategies and clocks. To limit the
    /// combinations, such a comparison has only one profile, strategy and cluster size by default.
    pub(crate) fn varies_beyond_strategies(&self) -> bool {
        let values_on_other_axes = self.losses.len()
            + self.failures.len()
            + self.missed_write_counts.len()
            + self.voter_counts.len()
            + self.programs.len()
            + self.workloads.len();
        self.varies_gossip()
            || self.rates.len() > 1
            || values_on_other_axes > 0
            || self.reads_own_write()
            || self.layout.is_some()
    }

    /// Returns the product of the axes' lengths, which bounds the number of points for each compared layout.
    pub(crate) fn points_upper_bound(&self) -> usize {
        let lengths = [
            self.links.iter().map(|links| links.nodes.len()).sum(),
            self.consistencies.len(),
            self.methods.len() + self.programs.len(),
            self.voter_counts.len(),
            self.intervals.len(),
            self.fanouts.len(),
            self.rates.len(),
            self.losses.len(),
            self.failures.len(),
            self.topologies.len(),
            // Each value is measured with a returning node and with a new node.
            2 * self.missed_write_counts.len(),
            self.clocks.len(),
            self.workloads.len(),
            self.read_at.len(),
        ];
        lengths.into_iter().fold(1, |count: usize, length| count.saturating_mul(length.max(1)))
    }

    /// Returns all points in run order. An axis that does not affect a point contributes only its first value.
    ///
    /// Modes and strategies vary faster than profiles and sizes. They are thus measured back to back, and a machine
    /// that slows down affects them alike.
    pub(crate) fn points(&self) -> Vec<Point> {
        let mut points = Vec::new();
        let profiles_and_sizes = self
            .links
            .iter()
            .flat_map(|links| links.nodes.iter().map(move |nodes| (&links.profile, *nodes)));
        for (profile, nodes) in profiles_and_sizes {
            points.extend(self.programs.iter().map(|program| {
                let mut point = Point::external(self, Arc::clone(profile), nodes);
                point.conditions.program = Some(program.clone());
                point
            }));
            for (index, method) in self.methods.iter().enumerate() {
                // Voters get strong writes from the log and not by gossip, so strong mode runs with the first method
                // only.
                let is_first_method = index == 0;
                for consistency in self.consistencies.iter().filter(|consistency| {
                    is_first_method || consistency.mode == Consistency::Eventual
                }) {
                    let mut point = Point::new(
                        self,
                        consistency.mode,
                        method.spreading,
                        Arc::clone(profile),
                        nodes,
                    );
                    point.conditions.guarantee = consistency.guarantee;
                    point.conditions.rumor = method.rumor_k.filter(|_| !point.is_strong());
                    if method.is_classic && !point.is_strong() {
                        point.conditions.classic = true;
                        // A classic round has one partner, unless `--fanout` says otherwise.
                        point.fanout.get_or_insert(1);
                    }
                    points.push(point);
                }
            }
        }
        self.expand_other_axes(points)
    }

    /// Expands `points` along all axes other than profile, size, program, mode and method.
    fn expand_other_axes(&self, mut points: Vec<Point>) -> Vec<Point> {
        // Each predicate selects the points that an axis affects.
        let always = |_: &Point| true;
        let is_eventual = |point: &Point| !point.is_strong();
        let uses_our_gossip =
            |point: &Point| is_eventual(point) && point.conditions.program.is_none();
        let uses_fanout = |point: &Point| {
            uses_our_gossip(point) && point.conditions.has_fanout(point.spreading.eager)
        };
        let uses_voter_count = |point: &Point| point.is_strong() || self.all_nodes_vote;

        expand(&mut points, &self.voter_counts, uses_voter_count, |point, voters| {
            point.conditions.voters_wanted = point.is_strong().then_some(voters);
            if self.all_nodes_vote {
                point.nodes = voters;
            }
        });
        expand(&mut points, &self.topologies, is_eventual, |point, topology| {
            point.conditions.topology = if point.is_strong() { Topology::Mesh } else { topology };
        });
        let joiners = [Joiner::Returning, Joiner::New];
        let absences: Vec<_> = joiners
            .iter()
            .flat_map(|joiner| self.missed_write_counts.iter().map(|missed| (*joiner, *missed)))
            .collect();
        expand(&mut points, &absences, always, |point, (joiner, missed)| {
            // The node that catches up (`joiner`) is absent during the whole load, so the load has as many writes as it
            // misses.
            (point.conditions.joiner, point.writes) = (Some(joiner), missed);
        });
        expand(&mut points, &self.intervals, uses_our_gossip, |point, interval| {
            point.interval = interval
        });
        expand(&mut points, &self.fanouts, uses_fanout, |point, fanout| {
            point.fanout = Some(fanout)
        });
        expand(&mut points, &self.rates, always, |point, rate| point.rate = rate);
        expand(&mut points, &self.losses, always, |point, loss| {
            point.conditions.loss_percent = Some(loss);
            point.profile = Arc::new(point.profile.with_loss(loss / 100.0));
        });
        expand(&mut points, &self.failures, always, |point, down| match down {
            Down::Random(count) => point.conditions.down = count,
            Down::Chosen(fault) => point.add_fault(fault),
        });
        expand(&mut points, &self.clocks, uses_our_gossip, |point, clock| point.clock = clock);
        expand(&mut points, &self.workloads, always, |point, mix| {
            point.conditions.workload = Some(mix)
        });
        expand(&mut points, &self.read_at, Point::is_strong, |point, read_at| {
            point.conditions.read_at =
                Some(if point.is_strong() { read_at } else { ReadAt::Local });
        });
        for point in &mut points {
            self.set_derived_parameters(point);
        }
        self.expand_layouts(points)
    }

    /// Sets the parameters that follow from the axes and from the values that the point has on them.
    fn set_derived_parameters(&self, point: &mut Point) {
        // `--read-at non-voter` needs one more node. Every point gets it, so that all rows have the same cluster. A
        // profile that names its members describes real machines, and has no links for an invented one.
        point.has_non_voter =
            self.read_at.contains(&ReadAt::NonVoter) && point.profile.member_names().is_empty();
        point.nodes += usize::from(point.has_non_voter);
        point.conditions.reads_back = self.reads_own_write();
        if self.reads_own_write() || point.conditions.has_readers() {
            // A read tells from the value which write it has found, so all values must differ.
            point.value_bytes = point.value_bytes.max(VALUE_BYTES_DISTINCT);
        }
        if point.conditions.workload == Some(Mix::Append) {
            point.keys = 1;
        }
        point.has_distinct_keys = self.missed_write_counts.len() + self.programs.len() > 0;
        if !self.programs.is_empty() {
            point.keys = point.writes;
        }
    }

    /// With `--shards`, replaces each point with one for each layout that is compared.
    fn expand_layouts(&self, points: Vec<Point>) -> Vec<Point> {
        let Some(layout) = self.layout else { return points };
        let with_each_shape = |point: Point| {
            let shapes = Shape::compared(layout, point.nodes).into_iter();
            shapes.map(move |shape| Point { shape: Some(shape), ..point.clone() })
        };
        points.into_iter().flat_map(with_each_shape).collect()
    }

    /// Whether each client reads its own write back at another node. The guarantees and `--read-at` are measured that
    /// way, unless `--workload` sets the operations.
    fn reads_own_write(&self) -> bool {
        let has_guarantee =
            self.consistencies.iter().any(|consistency| consistency.guarantee.is_some());
        self.workloads.is_empty() && (has_guarantee || !self.read_at.is_empty())
    }
}

/// Replaces each point with one copy per value, and applies the value with `set`. A point for which `is_affected` is
/// false gets only the first value.
fn expand<T: Copy>(
    points: &mut Vec<Point>,
    values: &[T],
    is_affected: impl Fn(&Point) -> bool,
    set: impl Fn(&mut Point, T),
) {
    if values.is_empty() {
        return;
    }
    for point in std::mem::take(points) {
        let count = if is_affected(&point) { values.len() } else { 1 };
        for value in &values[..count] {
            let mut point = point.clone();
            set(&mut point, *value);
            points.push(point);
        }
    }
}
