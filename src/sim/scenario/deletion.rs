//! Scenarios that try to resurrect deleted data: by absence, retirement, old copies of disks and resyncs.
//!
//! Each free function draws a random plan for the scenario of that name in `SCENARIOS`. `settings.interval` is the time
//! between a node's anti-entropy rounds, and `detection` how long a cut link takes to time out. `faults_end` is when
//! the requests and injected failures stop. A *split* is a network partition, and a *flap* a cut of a single link.

use super::{Load, MS, PlanBuilder};
use crate::protocol::model::config::Durability;
use crate::sim::plan::Act;

/// Keys are set and deleted continuously, so that tombstones are created and collected, while links are cut and nodes
/// crash and restart empty.
pub(super) fn deletes(builder: &mut PlanBuilder) {
    builder.plan.settings.interval = MS * [20, 50, 100, 200][builder.rng.usize(..4)];
    builder.plan.faults_end = MS * builder.rng.u32(2_000..12_000);
    builder.link.loss = [0.0, 0.05, 0.2][builder.rng.usize(..3)];
    builder.link.duplicate = [0.0, 0.2][builder.rng.usize(..2)];
    builder.link.reorder = [0.0, 0.3][builder.rng.usize(..2)];
    let (pipeline_count, key_count) = (builder.rng.usize(50..250), builder.rng.usize(2..20));
    builder.add_load(Load {
        pipeline_count,
        key_count,
        padding_max: 5,
        multi_key_share: 0.2,
        delete_share: 0.5,
    });
    let [crashes, splits, flaps, pauses]: [usize; 4] =
        [(); 4].map(|()| [0, 0, 1, 4][builder.rng.usize(..4)]);
    builder.add_crashes(crashes);
    builder.add_splits(splits);
    builder.add_flaps(5 * flaps);
    builder.add_pauses(pauses);
}

/// A node is cut off for long and keeps writing. It may be retired, by command or timeout, before it returns. The keys
/// that the others deleted meanwhile must stay deleted.
pub(super) fn absence(builder: &mut PlanBuilder) {
    builder.draw_node_count(2..7);
    builder.plan.settings.interval = MS * [20, 50, 100][builder.rng.usize(..3)];
    builder.plan.settings.retire_after = MS * [500, 1_000, 100_000][builder.rng.usize(..3)];
    builder.plan.detection = MS * builder.rng.u32(100..600);
    builder.plan.faults_end = MS * builder.rng.u32(4_000..14_000);
    builder.link.loss = [0.0, 0.0, 0.1][builder.rng.usize(..3)];
    builder.link.reorder = [0.0, 0.3][builder.rng.usize(..2)];
    let (pipeline_count, key_count) = (builder.rng.usize(50..250), builder.rng.usize(2..15));
    builder.add_load(Load {
        pipeline_count,
        key_count,
        padding_max: 5,
        multi_key_share: 0.2,
        delete_share: 0.4,
    });
    for _ in 0..builder.rng.usize(1..4) {
        builder.add_absence();
    }
}

/// Each side of a partition may retire the other, and collect its own tombstones. One side may then have to resync when
/// they reconnect.
pub(super) fn retire_in_partition(builder: &mut PlanBuilder) {
    builder.draw_node_count(2..8);
    builder.plan.settings.interval = MS * [20, 50, 100][builder.rng.usize(..3)];
    builder.plan.settings.retire_after = MS * [300, 1_000, 100_000][builder.rng.usize(..3)];
    builder.plan.detection = MS * builder.rng.u32(100..600);
    builder.plan.faults_end = MS * builder.rng.u32(3_000..10_000);
    let (pipeline_count, key_count) = (builder.rng.usize(50..200), builder.rng.usize(2..15));
    builder.add_load(Load {
        pipeline_count,
        key_count,
        padding_max: 5,
        multi_key_share: 0.2,
        delete_share: 0.4,
    });
    for _ in 0..builder.rng.usize(1..3) {
        let from = builder.some_nodes();
        let to: Vec<_> = (0..builder.plan.nodes).filter(|node| !from.contains(node)).collect();
        let at = builder.plan.faults_end.mul_f64(0.5 * builder.rng.f64());
        let length = MS * builder.rng.u32(500..4_000);
        for _ in 0..builder.rng.usize(..8) {
            let (node, member) = (builder.any_node(), builder.any_node());
            let retire_at = at + length.mul_f64(builder.rng.f64());
            builder.act(retire_at, Act::Retire { node, member });
        }
        builder.act(at, Act::Cut { from, to, one_way: false });
        builder.act(at + length, Act::Heal);
    }
    let times = builder.rng.usize(..2);
    builder.add_crashes(times);
}

/// Nodes are made to resync, one or several at a time, under load and faults.
pub(super) fn rebuild(builder: &mut PlanBuilder) {
    builder.plan.settings.interval = MS * [20, 50, 100, 200][builder.rng.usize(..4)];
    builder.plan.faults_end = MS * builder.rng.u32(2_000..10_000);
    builder.link.loss = [0.0, 0.05, 0.2][builder.rng.usize(..3)];
    builder.link.duplicate = [0.0, 0.2][builder.rng.usize(..2)];
    let (pipeline_count, key_count) = (builder.rng.usize(50..200), builder.rng.usize(2..20));
    builder.add_load(Load {
        pipeline_count,
        key_count,
        padding_max: 5,
        multi_key_share: 0.2,
        delete_share: 0.4,
    });
    for _ in 0..builder.rng.usize(1..6) {
        builder.add_resync();
    }
    let [crashes, splits]: [usize; 2] = [(); 2].map(|()| [0, 0, 1, 3][builder.rng.usize(..4)]);
    builder.add_crashes(crashes);
    builder.add_splits(splits);
}

/// One of the scenarios above, which stress the roster and tombstone collection, on nodes with disks and with restarts.
pub(super) fn lasting(builder: &mut PlanBuilder) {
    let draws: [fn(&mut PlanBuilder); 4] = [deletes, absence, retire_in_partition, rebuild];
    let draw = draws[builder.rng.usize(..draws.len())];
    draw(builder);
    builder.plan.settings.durability =
        if builder.rng.bool() { Durability::Always } else { Durability::Interval };
    let times = builder.rng.usize(..6);
    builder.add_restarts(times);
}

/// Nodes' disks are replaced by old copies. Such a node may run in isolation for a while, unaware of what it lost, and
/// then reconnects to the others, some of which have restarted too.
pub(super) fn restored(builder: &mut PlanBuilder) {
    builder.draw_node_count(2..6);
    builder.plan.settings.interval = MS * [20, 50, 100, 200][builder.rng.usize(..4)];
    builder.plan.settings.durability =
        if builder.rng.bool() { Durability::Always } else { Durability::Interval };
    builder.plan.faults_end = MS * builder.rng.u32(2_000..12_000);
    builder.link.loss = [0.0, 0.0, 0.1][builder.rng.usize(..3)];
    let (pipeline_count, key_count) = (builder.rng.usize(50..250), builder.rng.usize(2..30));
    builder.add_load(Load {
        pipeline_count,
        key_count,
        padding_max: 5,
        multi_key_share: 0.2,
        delete_share: 0.3,
    });
    for _ in 0..builder.rng.usize(1..4) {
        builder.add_restore_of_old_copy();
    }
    // Restarts can also hit a reconnection or a resync.
    let times = builder.rng.usize(..4);
    builder.add_restarts(times);
    for _ in 0..builder.rng.usize(..3) {
        builder.add_resync();
    }
}

/// Absences, old copies of disks, restarts, partitions and resyncs, in clusters so small and with so few writes that a
/// million seeds take half an hour. That suffices for bugs that need only two or three events in an unforeseen order.
pub(super) fn returns(builder: &mut PlanBuilder) {
    builder.draw_node_count(2..5);
    builder.plan.settings.interval = MS * [500, 1_000][builder.rng.usize(..2)];
    builder.plan.settings.retire_after = MS * [1_000, 3_000, 100_000][builder.rng.usize(..3)];
    builder.plan.settings.durability =
        [Durability::None, Durability::Interval, Durability::Always][builder.rng.usize(..3)];
    builder.plan.detection = MS * builder.rng.u32(100..1_000);
    builder.plan.faults_end = MS * builder.rng.u32(3_000..15_000);
    builder.plan.encode = false;
    builder.link.loss = [0.0, 0.0, 0.1][builder.rng.usize(..3)];
    // Some links are so slow that tombstones are collected while a write is in flight.
    builder.link.latency += MS * [0, 0, 100, 500][builder.rng.usize(..4)];
    builder.link.jitter = builder.link.latency / 100 * builder.rng.u32(..=100);
    builder.link.reorder = [0.0, 0.0, 0.3][builder.rng.usize(..3)];
    let (pipeline_count, key_count) = (builder.rng.usize(4..30), builder.rng.usize(1..4));
    builder.add_load(Load {
        pipeline_count,
        key_count,
        padding_max: 2,
        multi_key_share: 0.2,
        delete_share: 0.5,
    });
    builder.make_load_bursty();
    for _ in 0..builder.rng.usize(1..4) {
        match builder.rng.usize(..6) {
            0 | 1 => builder.add_absence(),
            2 => builder.add_restore_of_old_copy(),
            3 => builder.add_restarts(2),
            4 => builder.add_splits(1),
            _ => builder.add_resync(),
        }
    }
}

impl PlanBuilder {
    /// Moves all acts so far, which must be requests, into a few bursts, so that a light load has as many races as a
    /// heavy one.
    pub(super) fn make_load_bursty(&mut self) {
        let burst_starts: Vec<_> = (0..self.rng.usize(1..5)).map(|_| self.random_time()).collect();
        for (at, _) in &mut self.plan.acts {
            let burst_start = burst_starts[self.rng.usize(..burst_starts.len())];
            let offset = self.plan.settings.interval.mul_f64(2.0 * self.rng.f64());
            *at = (burst_start + offset).min(self.plan.faults_end);
        }
    }

    /// Cuts a node off for a while, during which it may be retired and may crash.
    pub(super) fn add_absence(&mut self) {
        let absent_node = self.any_node();
        let others: Vec<_> = (0..self.plan.nodes).filter(|node| *node != absent_node).collect();
        let at = self.plan.faults_end.mul_f64(0.6 * self.rng.f64());
        let one_way = self.rng.f64() < 0.1;
        self.act(at, Act::Cut { from: vec![absent_node], to: others.clone(), one_way });
        let length = MS * self.rng.u32(500..5_000);
        if self.rng.bool() && !others.is_empty() {
            let node = others[self.rng.usize(..others.len())];
            let retire_at = at + length.mul_f64(self.rng.f64());
            self.act(retire_at, Act::Retire { node, member: absent_node });
        }
        if self.rng.f64() < 0.2 {
            self.act(at + length / 2, Act::Crash(absent_node));
            self.act(at + length, Act::Restart(absent_node));
        }
        self.act(at + length, Act::Heal);
    }

    /// Replaces a node's disk by an old copy. Other nodes may restart before they reconnect to it.
    fn add_restore_of_old_copy(&mut self) {
        let node = self.any_node();
        let others: Vec<_> = (0..self.plan.nodes).filter(|other| *other != node).collect();
        let mut times: Vec<_> = (0..4).map(|_| self.random_time()).collect();
        times.sort_unstable();
        let [copied_at, restored_at, others_restart_at, healed_at] = times[..] else { return };
        self.act(copied_at, Act::Copy(node));
        // With a restart here, the writes that the node will lose have a new origin, which the copy does not know.
        // Without one, they continue the origin that the copy records.
        if self.rng.bool() {
            self.stop_then(copied_at, node, Act::Restart(node));
        }
        // `BringBack` replaces the stopped node's disk by the copy.
        self.stop_then(restored_at, node, Act::BringBack(node));
        self.act(restored_at + 10 * MS, Act::Restart(node));
        let is_isolated = self.rng.bool();
        if is_isolated {
            let (from, to) = (vec![node], others.clone());
            self.act(restored_at, Act::Cut { from, to, one_way: false });
            self.act(healed_at, Act::Heal);
        }
        for other in others {
            if self.rng.bool() {
                self.stop_then(others_restart_at, other, Act::Restart(other));
            }
        }
    }

    /// Makes a random node resync.
    pub(super) fn add_resync(&mut self) {
        let (at, node) = (self.random_time(), self.any_node());
        self.act(at, Act::Resync(node));
    }
}
