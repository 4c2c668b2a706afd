//! Scenarios that try to resurrect deleted data: by absence, retirement, old copies of disks and resyncs.

use super::{Draft, MS};
use crate::protocol::config::Durability;
use crate::sim::plan::Act;

/// Keys are set and deleted continuously, so that tombstones are created and collected, while links are cut and nodes
/// crash and restart empty.
pub(super) fn deletes(draft: &mut Draft) {
    draft.plan.settings.interval = MS * [20, 50, 100, 200][draft.random.usize(..4)];
    draft.plan.faults_end = MS * draft.random.u32(2_000..12_000);
    draft.link.loss = [0.0, 0.05, 0.2][draft.random.usize(..3)];
    draft.link.duplicate = [0.0, 0.2][draft.random.usize(..2)];
    draft.link.reorder = [0.0, 0.3][draft.random.usize(..2)];
    let (writes, keys) = (draft.random.usize(50..250), draft.random.usize(2..20));
    draft.load(writes, keys, 5, 0.2, 0.5);
    let times: Vec<usize> = (0..4).map(|_| [0, 0, 1, 4][draft.random.usize(..4)]).collect();
    draft.crashes(times[0]);
    draft.splits(times[1], false);
    draft.flaps(5 * times[2]);
    draft.pauses(times[3]);
}

/// A node is cut off for long and keeps writing. It is retired by command or timeout, and returns. The keys that the
/// others deleted meanwhile must stay deleted.
pub(super) fn absence(draft: &mut Draft) {
    draft.nodes(2..7);
    draft.plan.settings.interval = MS * [20, 50, 100][draft.random.usize(..3)];
    draft.plan.settings.retire_after = MS * [500, 1_000, 100_000][draft.random.usize(..3)];
    draft.plan.detection = MS * draft.random.u32(100..600);
    draft.plan.faults_end = MS * draft.random.u32(4_000..14_000);
    draft.link.loss = [0.0, 0.0, 0.1][draft.random.usize(..3)];
    draft.link.reorder = [0.0, 0.3][draft.random.usize(..2)];
    let (writes, keys) = (draft.random.usize(50..250), draft.random.usize(2..15));
    draft.load(writes, keys, 5, 0.2, 0.4);
    for _ in 0..draft.random.usize(1..4) {
        draft.absence();
    }
}

/// Each side of a partition retires the other and collects its own tombstones. When they reconnect, one side has to
/// resync.
pub(super) fn retire_in_partition(draft: &mut Draft) {
    draft.nodes(2..8);
    draft.plan.settings.interval = MS * [20, 50, 100][draft.random.usize(..3)];
    draft.plan.settings.retire_after = MS * [300, 1_000, 100_000][draft.random.usize(..3)];
    draft.plan.detection = MS * draft.random.u32(100..600);
    draft.plan.faults_end = MS * draft.random.u32(3_000..10_000);
    let (writes, keys) = (draft.random.usize(50..200), draft.random.usize(2..15));
    draft.load(writes, keys, 5, 0.2, 0.4);
    for _ in 0..draft.random.usize(1..3) {
        let from = draft.some_nodes();
        let to: Vec<_> = (0..draft.plan.nodes).filter(|node| !from.contains(node)).collect();
        let at = draft.plan.faults_end.mul_f64(0.5 * draft.random.f64());
        let length = MS * draft.random.u32(500..4_000);
        for _ in 0..draft.random.usize(..8) {
            let (node, member) = (draft.any_node(), draft.any_node());
            let when = at + length.mul_f64(draft.random.f64());
            draft.act(when, Act::Retire { node, member });
        }
        draft.act(at, Act::Cut { from, to, one_way: false });
        draft.act(at + length, Act::Heal);
    }
    let times = draft.random.usize(..2);
    draft.crashes(times);
}

/// Nodes are made to resync, one or several at a time, under load and faults.
pub(super) fn rebuild(draft: &mut Draft) {
    draft.plan.settings.interval = MS * [20, 50, 100, 200][draft.random.usize(..4)];
    draft.plan.faults_end = MS * draft.random.u32(2_000..10_000);
    draft.link.loss = [0.0, 0.05, 0.2][draft.random.usize(..3)];
    draft.link.duplicate = [0.0, 0.2][draft.random.usize(..2)];
    let (writes, keys) = (draft.random.usize(50..200), draft.random.usize(2..20));
    draft.load(writes, keys, 5, 0.2, 0.4);
    for _ in 0..draft.random.usize(1..6) {
        draft.rebuild();
    }
    let times: Vec<usize> = (0..2).map(|_| [0, 0, 1, 3][draft.random.usize(..4)]).collect();
    draft.crashes(times[0]);
    draft.splits(times[1], false);
}

/// One of the scenarios above, which stress the roster and tombstone collection, on nodes with disks and with restarts.
pub(super) fn lasting(draft: &mut Draft) {
    let draws: [fn(&mut Draft); 4] = [deletes, absence, retire_in_partition, rebuild];
    let draw = draws[draft.random.usize(..draws.len())];
    draw(draft);
    draft.plan.settings.durability =
        if draft.random.bool() { Durability::Always } else { Durability::Interval };
    let times = draft.random.usize(..6);
    draft.restarts(times);
}

/// Nodes' disks are replaced by old copies. Such a node may run in isolation for a while, unaware of what it lost, and
/// then reconnects to the others, some of which have restarted too.
pub(super) fn restored(draft: &mut Draft) {
    draft.nodes(2..6);
    draft.plan.settings.interval = MS * [20, 50, 100, 200][draft.random.usize(..4)];
    draft.plan.settings.durability =
        if draft.random.bool() { Durability::Always } else { Durability::Interval };
    draft.plan.faults_end = MS * draft.random.u32(2_000..12_000);
    draft.link.loss = [0.0, 0.0, 0.1][draft.random.usize(..3)];
    let (writes, keys) = (draft.random.usize(50..250), draft.random.usize(2..30));
    draft.load(writes, keys, 5, 0.2, 0.3);
    for _ in 0..draft.random.usize(1..4) {
        draft.old_copy();
    }
    // Restarts can also hit a reconnection or a resync.
    let times = draft.random.usize(..4);
    draft.restarts(times);
    for _ in 0..draft.random.usize(..3) {
        draft.rebuild();
    }
}

/// All the faults above, in clusters so small and with so few writes that a million seeds take half an hour. That
/// suffices for bugs that need only two or three events in an unforeseen order.
pub(super) fn returns(draft: &mut Draft) {
    draft.nodes(2..5);
    draft.plan.settings.interval = MS * [500, 1_000][draft.random.usize(..2)];
    draft.plan.settings.retire_after = MS * [1_000, 3_000, 100_000][draft.random.usize(..3)];
    draft.plan.settings.durability =
        [Durability::None, Durability::Interval, Durability::Always][draft.random.usize(..3)];
    draft.plan.detection = MS * draft.random.u32(100..1_000);
    draft.plan.faults_end = MS * draft.random.u32(3_000..15_000);
    draft.plan.encode = false;
    draft.link.loss = [0.0, 0.0, 0.1][draft.random.usize(..3)];
    // Some links are so slow that tombstones are collected while a write is in flight.
    draft.link.latency += MS * [0, 0, 100, 500][draft.random.usize(..4)];
    draft.link.jitter = draft.link.latency / 100 * draft.random.u32(..=100);
    draft.link.reorder = [0.0, 0.0, 0.3][draft.random.usize(..3)];
    let (writes, keys) = (draft.random.usize(4..30), draft.random.usize(1..4));
    draft.load(writes, keys, 2, 0.2, 0.5);
    draft.gather_load();
    for _ in 0..draft.random.usize(1..4) {
        match draft.random.usize(..6) {
            0 | 1 => draft.absence(),
            2 => draft.old_copy(),
            3 => draft.restarts(2),
            4 => draft.splits(1, false),
            _ => draft.rebuild(),
        }
    }
}

impl Draft {
    /// Moves the requests into a few bursts, so that a light load has as many races as a heavy one.
    pub(super) fn gather_load(&mut self) {
        let moments: Vec<_> = (0..self.random.usize(1..5)).map(|_| self.instant()).collect();
        for (at, _) in &mut self.plan.acts {
            let moment = moments[self.random.usize(..moments.len())];
            let late = self.plan.settings.interval.mul_f64(2.0 * self.random.f64());
            *at = (moment + late).min(self.plan.faults_end);
        }
    }

    /// Cuts a node off for a while, during which it may be retired and may crash.
    pub(super) fn absence(&mut self) {
        let away = self.any_node();
        let others: Vec<_> = (0..self.plan.nodes).filter(|node| *node != away).collect();
        let at = self.plan.faults_end.mul_f64(0.6 * self.random.f64());
        let one_way = self.random.f64() < 0.1;
        self.act(at, Act::Cut { from: vec![away], to: others.clone(), one_way });
        let length = MS * self.random.u32(500..5_000);
        if self.random.bool() && !others.is_empty() {
            let node = others[self.random.usize(..others.len())];
            let when = at + length.mul_f64(self.random.f64());
            self.act(when, Act::Retire { node, member: away });
        }
        if self.random.f64() < 0.2 {
            self.act(at + length / 2, Act::Crash(away));
            self.act(at + length, Act::Restart(away));
        }
        self.act(at + length, Act::Heal);
    }

    /// Replaces a node's disk by an old copy. Other nodes may restart before they reconnect to it.
    fn old_copy(&mut self) {
        let node = self.any_node();
        let others: Vec<_> = (0..self.plan.nodes).filter(|other| *other != node).collect();
        let mut times: Vec<_> = (0..4).map(|_| self.instant()).collect();
        times.sort_unstable();
        let [copied, brought_back, others_restart, met] = times[..] else { return };
        self.act(copied, Act::Copy(node));
        // The writes after the copy belong either to a new incarnation or to the copy's own.
        if self.random.bool() {
            self.bounce(copied, node, Act::Restart(node));
        }
        self.bounce(brought_back, node, Act::BringBack(node));
        self.act(brought_back + 10 * MS, Act::Restart(node));
        let alone = self.random.bool();
        if alone {
            let (from, to) = (vec![node], others.clone());
            self.act(brought_back, Act::Cut { from, to, one_way: false });
            self.act(met, Act::Heal);
        }
        for other in others {
            if self.random.bool() {
                self.bounce(others_restart, other, Act::Restart(other));
            }
        }
    }

    /// Makes a random node resync.
    pub(super) fn rebuild(&mut self) {
        let (at, node) = (self.instant(), self.any_node());
        self.act(at, Act::Rebuild(node));
    }
}
