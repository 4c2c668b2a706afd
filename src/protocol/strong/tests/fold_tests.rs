//! Tests of folding finished origins, on machines that restart, join briefly (*visitors*) and return after an absence.
//!
//! Every start gives a node a new origin. That adds an entry to the version vectors, and a cell to each counter that
//! the node increments. A fold replaces the finished origins in the vectors by one dot, the *fold marker*. Only in
//! eventual mode does it also merge their counter cells into one sum (`Fold::merges_cells`). A vector's `floor` is 0
//! until the first fold, so `floor() > 0` shows that a node has folded. No fold may lose or double a write.
//!
//! A `Fleet` is a test cluster addressed by machine, and each machine runs one node. Most tests use the counter `n`.

#![allow(clippy::disallowed_macros, reason = "prints a failing seed, and figures")]

use std::collections::{BTreeSet, VecDeque};

use super::operator_tests::Fleet;
use super::*;
use crate::protocol::lifecycle::restore::{self, Restored};
use crate::protocol::shard::InjectedBug;
use crate::protocol::store::Cursor;
use crate::protocol::wire::record::Append;

const SECOND: Duration = Duration::from_secs(1);

impl Fleet {
    /// An eventual cluster with `--backlog-size 0`. It keeps nothing for retired members, so it collects tombstones and
    /// folds without waiting for them.
    pub(super) fn without_backlog(size: usize) -> Self {
        Self::with_backlog(size, None, 0)
    }

    /// Runs one Redis command, such as `set|key|value`, at a machine.
    pub(super) fn run_command(&mut self, machine: usize, line: &str) -> Answer {
        self.cluster.run_command(self.nodes[machine], line)
    }

    /// Reads a key as an integer. A missing key counts as 0.
    pub(super) fn read_number(&mut self, machine: usize, key: &str) -> i64 {
        self.cluster.read(self.nodes[machine], key).map_or(0, |it| it.parse().unwrap())
    }

    /// Restarts a machine, which gives it a new origin. It then increments a counter, adds a set member and overwrites
    /// a string.
    pub(super) fn restart_and_write(&mut self, machine: usize) {
        self.restart(machine, None);
        for line in ["incr|n", "sadd|s|m", "set|last|x"] {
            self.run_command(machine, line);
        }
        self.cluster.advance(SECOND / 10);
    }

    /// Waits the 30 s that a quiet cluster may need to fold. Asserts that all replicas are then identical, and that
    /// none has detected damage or quarantined a peer.
    pub(super) fn settle(&mut self) {
        self.cluster.advance(30 * SECOND);
        let all: Vec<_> = self.cluster.shards.iter().flatten().collect();
        assert!(
            all.iter().all(|it| it.summary() == all[0].summary()),
            "{:#?}",
            self.cluster.status()
        );
        assert!(all.iter().all(|it| it.counters().damage + it.counters().quarantined == 0));
    }

    /// Returns how many resyncs the running nodes have done since they started.
    pub(super) fn resyncs(&self) -> u64 {
        self.cluster.shards.iter().flatten().map(|it| it.counters().rebuilds).sum()
    }

    fn backup(&self, machine: usize) -> Vec<u8> {
        let mut append = Append::default();
        restore::record(self.shard(machine).back_up(&Cursor::default(), usize::MAX).0, &mut append);
        append.records
    }

    /// Restores a backup at a machine. Returns how many of its cells were restored, and how many were skipped.
    fn restore(&mut self, machine: usize, backup: &[u8]) -> Restored {
        let (mut cells, mut counts) =
            (VecDeque::from(restore::cells(backup).unwrap()), Restored::default());
        let _ = self.cluster.step(self.nodes[machine], |shard, now, output| {
            shard.restore(now, &mut cells, usize::MAX, &mut counts, output)
        });
        counts
    }

    /// Replaces a machine's journal by a snapshot.
    fn compact(&mut self, machine: usize) {
        let (shard, mut append) = (self.shard(machine), Append::default());
        shard.export_life(&mut append);
        shard.export_head(&mut append);
        shard.export_cells(&Cursor::default(), usize::MAX, &mut append);
        self.cluster.disks[self.nodes[machine]] = append.pieces().map(<[u8]>::to_vec).collect();
    }

    /// Asks machine 0 to retire a node.
    pub(super) fn retire(&mut self, node: usize) {
        self.cluster.request(self.nodes[0], Request::Retire { node: Cluster::id(node) });
    }

    /// Adds a machine that increments the counter once, vanishes and is retired.
    pub(super) fn add_and_retire_visitor(&mut self) {
        self.run_at_visitor("incr|n");
    }

    /// Adds a machine that runs the command `line`, vanishes and is retired.
    fn run_at_visitor(&mut self, line: &str) {
        let machine = self.nodes.len();
        self.add(None);
        self.run_command(machine, line);
        self.cluster.advance(SECOND / 10);
        let node = self.nodes[machine];
        self.crash_and_wipe(machine);
        self.nodes.pop();
        self.flags.pop();
        self.retire(node);
    }
}

/// After 20 restarts and a fold, the version vector and the written keys are as small as without the restarts. The data
/// stays correct through further restarts, new members and a mode switch.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn restarts_leave_no_trace_in_either_mode() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let mut fleet = Fleet::new(3, Some(mode));
        (0..20).for_each(|incarnation| fleet.restart_and_write(incarnation % 3));
        let resyncs = fleet.resyncs();
        fleet.settle();
        assert_eq!(fleet.resyncs(), resyncs);
        // The vector has the three members and the fold marker. In strong mode it also has the log's origin.
        assert_eq!(fleet.shard(1).vector().len(), 4 + usize::from(mode == Mode::Strong));
        for key in [&b"n"[..], b"s"] {
            assert!(fleet.shard(1).store().live_dots(key).len() <= 4);
        }
        // The string's cell lists the dots of the writes that it has replaced (`seen`). That list is short too.
        let (_, _, last_cell) = fleet.shard(1).store().cells_of(b"last").remove(0);
        assert!(last_cell.seen.iter().count() <= 3);
        fleet.restart_together(None);
        fleet.add(None);
        fleet.settle();
        assert_eq!([0, 1, 2, 3].map(|it| fleet.read_number(it, "n")), [20; 4]);
        assert_eq!(fleet.run_command(3, "srem|s|m"), Answer::Integer(1));
        fleet.switch_mode(0, if mode == Mode::Strong { Mode::Eventual } else { Mode::Strong });
        fleet.add(None);
        fleet.settle();
        assert_eq!(
            (fleet.read_number(4, "n"), fleet.run_command(4, "scard|s")),
            (20, Answer::Integer(0))
        );
    }
}

#[test]
fn nothing_is_folded_while_a_member_is_down() {
    let mut fleet = Fleet::new(3, None);
    fleet.crash(2);
    (0..5).for_each(|_| fleet.restart_and_write(1));
    fleet.settle();
    assert_eq!(fleet.shard(0).vector().floor(), 0);
    fleet.start(2);
    fleet.settle();
    assert_eq!(
        (fleet.shard(2).vector().len(), fleet.read_number(2, "n"), fleet.resyncs()),
        (4, 5, 0)
    );
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_member_that_restarts_all_the_time_does_not_prevent_folds() {
    let (mut fleet, mut rng) = (Fleet::new(3, None), fastrand::Rng::with_seed(1));
    for _ in 0..200 {
        fleet.crash(2);
        fleet.cluster.advance(SECOND * rng.u32(2..5) / 10);
        fleet.start(2);
        fleet.run_command(2, "incr|n");
        fleet.cluster.advance(SECOND * rng.u32(3..9) / 10);
    }
    assert!(fleet.shard(0).vector().len() < 100, "{}", fleet.shard(0).vector().len());
    fleet.settle();
    assert_eq!((fleet.read_number(1, "n"), fleet.resyncs()), (200, 0));
}

/// Lets a cluster fold many times, and then confronts it with three kinds of state from before those folds:
/// - Machine 0 restores an old backup.
/// - Machine 1 starts from an old copy of its data directory.
/// - Machine 3 returns with an offline write, after the roster has forgotten it.
///
/// All three have some increments of `n`, and the key `doomed` is deleted after they were taken. Returns the value of
/// `n`, whether `doomed` exists again, and the fleet. The correct value is 17: 5 increments at restarts, and 12 by
/// visitors.
fn reintroduce_old_state(injected_bug: InjectedBug) -> (i64, bool, Fleet) {
    let mut fleet = Fleet::without_backlog(4);
    fleet.restart_and_write(3);
    fleet.run_command(3, "set|doomed|1");
    (0..4).for_each(|incarnation| fleet.restart_and_write(incarnation % 3));
    let (backup, directory) = (fleet.backup(0), fleet.cluster.disks[fleet.nodes[1]].clone());
    (0..3).for_each(|other| fleet.cluster.disconnect(fleet.nodes[3], other));
    fleet.run_command(3, "set|offline|1");
    fleet.crash(3);
    fleet.cluster.cut.clear();
    fleet.retire(fleet.nodes[3]);
    fleet.run_command(0, "del|doomed");
    for _ in 0..12 {
        fleet.settle();
        fleet.add_and_retire_visitor();
    }
    fleet.settle();
    // The roster keeps the 3 active members and the last 8 retired ones.
    assert_eq!(fleet.shard(0).members().count(), 3 + 8);
    assert!(fleet.shard(0).roster().member(Cluster::id(fleet.nodes[3])).is_none());

    fleet.cluster.step(fleet.nodes[0], |shard, _, _| shard.state_mut().inject_bug(injected_bug));
    fleet.restore(0, &backup);
    fleet.crash(1);
    fleet.cluster.disks[fleet.nodes[1]] = directory;
    [1, 3].into_iter().for_each(|machine| fleet.start(machine));
    fleet.cluster.advance(20 * SECOND);
    (fleet.read_number(0, "n"), fleet.run_command(0, "exists|doomed") == Answer::Integer(1), fleet)
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn old_state_neither_doubles_a_count_nor_revives_a_deleted_key() {
    let (count, is_revived, mut fleet) = reintroduce_old_state(InjectedBug::No);
    assert_eq!((count, is_revived), (17, false));
    fleet.settle();
    assert_eq!((fleet.read_number(0, "offline"), fleet.shard(3).orphans().count()), (1, 0));
    // Check that the scenario can fail, with a node that mistakes the writes of dropped origins for new ones.
    let (count, is_revived, _) = reintroduce_old_state(InjectedBug::ForgetsFolds);
    assert!(count > 17 || is_revived, "the defect goes unnoticed");
}

#[test]
fn a_recently_retired_member_keeps_what_it_wrote_offline() {
    let mut fleet = Fleet::without_backlog(3);
    fleet.restart_and_write(2);
    (0..2).for_each(|other| fleet.cluster.disconnect(2, other));
    fleet.run_command(2, "incrby|n|100");
    fleet.retire(2);
    (0..4).for_each(|incarnation| fleet.restart_and_write(incarnation % 2));
    fleet.cluster.advance(30 * SECOND);
    assert!(fleet.shard(0).vector().floor() > 0);
    (0..2).for_each(|other| fleet.cluster.connect(2, other));
    fleet.settle();
    assert_eq!(fleet.read_number(0, "n"), 105);
}

/// The two sides of a partition retire each other, write, restart and wait for a fold. By the time they meet again, a
/// side may have collected its tombstones and merged its counts. No increment may be lost or doubled, and no delete
/// undone.
///
/// `isolated` is the machine that forms one side by itself. The keys `set` and `deleted` are counters, which it
/// overwrites and deletes during the partition.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn writes_on_both_sides_of_a_split_apply_exactly_once() {
    let splits = [(2, 0), (2, 1), (3, 0), (3, 2)].into_iter();
    for ((size, isolated), strong_from) in
        splits.flat_map(|it| [None, Some(0), Some(6), Some(12)].map(|count| (it, count)))
    {
        let mut fleet = Fleet::without_backlog(size);
        let other = (isolated + 1) % size;
        let lines = ["mset|a|1|b|1", "sadd|members|a|b", "incr|set", "incr|deleted"].repeat(3);
        // Before the partition, `isolated` runs these 12 commands. Those from index `strong_from` on go through the
        // log: the cluster switches to strong mode before them, and back after them. With `None` it never switches.
        let (eventual_lines, strong_lines) = lines.split_at(strong_from.unwrap_or(lines.len()));
        for (lines, next_mode) in [(eventual_lines, Mode::Strong), (strong_lines, Mode::Eventual)] {
            for line in lines {
                fleet.run_command(isolated, line);
                fleet.restart_and_write(isolated);
            }
            if strong_from.is_some() {
                fleet.switch_mode(0, next_mode);
            }
        }
        fleet.settle();
        assert!(fleet.shard(0).vector().floor() > 0);
        let set_partitioned = |fleet: &mut Fleet, is_cut| {
            (0..size)
                .filter(|it| *it != isolated)
                .for_each(|it| fleet.cluster.set_cut(isolated, it, is_cut));
        };
        set_partitioned(&mut fleet, true);
        fleet.cluster.request(other, Request::Retire { node: Cluster::id(isolated) });
        for node in (0..size).filter(|it| *it != isolated) {
            fleet.cluster.request(isolated, Request::Retire { node: Cluster::id(node) });
        }
        for line in ["del|a|deleted", "srem|members|a", "set|set|50", "incr|set"] {
            fleet.run_command(isolated, line);
        }
        fleet.run_command(other, "del|b");
        fleet.run_command(other, "srem|members|b");
        (0..10).flat_map(|_| [isolated, other]).for_each(|it| fleet.restart_and_write(it));
        fleet.cluster.advance(60 * SECOND);
        set_partitioned(&mut fleet, false);
        fleet.settle();
        // `n` was incremented at 12 restarts before the split, and at 20 during it.
        let values = ["n", "set", "deleted", "a", "b"].map(|key| fleet.read_number(other, key));
        assert_eq!(
            (values, fleet.run_command(other, "scard|members")),
            ([32, 51, 0, 0, 0], Answer::Integer(0)),
            "{size} {isolated} {strong_from:?}"
        );
        assert!((0..size).all(|it| fleet.shard(it).orphans().next().is_none()));
    }
}

/// Machine 2 deletes `k` while it is cut off, and retires the others so that it can collect the tombstone. The others
/// then switch to strong mode without it. When it returns, `k` must be deleted everywhere.
///
/// In the three cases, the others collect a tombstone of their own after the switch, write before the switch, or stay
/// in strong mode.
#[test]
fn a_left_out_members_collected_delete_survives() {
    let cases =
        [("get|k", "del|z", false), ("set|a|1", "get|k", false), ("set|a|1", "set|a|2", true)];
    for (command_before_switch, command_after_switch, stays_strong) in cases {
        let mut fleet = Fleet::without_backlog(3);
        fleet.run_command(0, "mset|k|1|z|1");
        fleet.settle();
        (0..2).for_each(|other| fleet.cluster.disconnect(2, other));
        fleet.run_command(2, "del|k");
        (0..2).for_each(|node| {
            _ = fleet.cluster.request(2, Request::Retire { node: Cluster::id(node) })
        });
        fleet.run_command(0, command_before_switch);
        fleet.cluster.advance(10 * SECOND);
        assert!(matches!(
            fleet.cluster.switch_without(0, Mode::Strong, &[2]),
            Switched::Done { .. }
        ));
        if !stays_strong {
            assert!(matches!(fleet.cluster.switch(0, Mode::Eventual), Switched::Done { .. }));
        }
        fleet.run_command(0, command_after_switch);
        fleet.cluster.advance(if command_after_switch == "del|z" {
            10 * SECOND
        } else {
            SECOND / 10
        });
        (0..2).for_each(|other| fleet.cluster.connect(2, other));
        fleet.settle();
        // `rebuilds` counts machine 0's resyncs and joins. In eventual mode both sides join each other's copy, as after
        // any absence without a backlog. In strong mode machine 0 is a voter, and a voter never joins a copy.
        assert_eq!(
            (fleet.read_number(0, "k"), fleet.shard(0).counters().rebuilds),
            (0, u64::from(!stays_strong)),
            "{command_before_switch} {command_after_switch}"
        );
    }
}

/// While machine 2 is retired, the others fold the counts of `n` into one sum. Machine 2 still has the separate counts,
/// and overwrites them offline with a `SET`. When it returns, that `SET` must replace the sum too.
#[test]
fn an_offline_write_replaces_a_counter_that_was_folded_meanwhile() {
    let mut fleet = Fleet::without_backlog(3);
    (0..4).for_each(|_| fleet.restart_and_write(0));
    fleet.crash(2);
    fleet.retire(2);
    (0..9).for_each(|_| fleet.restart(1, None));
    fleet.settle();
    (0..2).for_each(|other| fleet.cluster.disconnect(2, other));
    fleet.start(2);
    fleet.cluster.advance(5 * SECOND);
    fleet.run_command(2, "set|n|50");
    (0..2).for_each(|other| fleet.cluster.connect(2, other));
    fleet.settle();
    assert_eq!(fleet.read_number(0, "n"), 50);
}

#[test]
fn two_nodes_that_have_folded_alone_add_up_their_counts() {
    let mut fleet = Fleet::new(1, None);
    fleet.cluster.cut.push((0, 1));
    fleet.add(None);
    (0..18).for_each(|incarnation| fleet.restart_and_write(incarnation % 2));
    fleet.cluster.advance(30 * SECOND);
    assert!(
        (0..2).all(|it| fleet.shard(it).vector().floor() > 0 && fleet.read_number(it, "n") == 9)
    );
    fleet.cluster.connect(0, 1);
    fleet.settle();
    assert_eq!(fleet.read_number(0, "n"), 18);
}

/// A node is backed up with the keys `kept` and `lost`. It then starts from an older copy of its directory, which lacks
/// `lost`. It folds, and deletes `kept`. A restore must bring back only `lost`, which the node has no record of. It
/// must neither undo the delete nor double the counter.
#[test]
fn a_backup_brings_back_what_was_lost_before_a_fold() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let mut fleet = Fleet::new(1, None);
        (0..10).for_each(|_| fleet.restart_and_write(0));
        fleet.run_command(0, "set|kept|1");
        let directory = fleet.cluster.disks[0].clone();
        fleet.run_command(0, "set|lost|1");
        let backup = fleet.backup(0);
        fleet.crash(0);
        fleet.cluster.disks[0] = directory;
        fleet.start(0);
        fleet.settle();
        assert!(fleet.shard(0).vector().floor() > 0);
        fleet.run_command(0, "del|kept");
        if mode == Mode::Strong {
            // A restore in strong mode first drops the cells that the cluster has seen (`skip_known`), and sends the
            // rest through the log. So check what is left.
            let mut cells = VecDeque::from(restore::cells(&backup).unwrap());
            restore::skip_known(fleet.shard(0).state(), &mut cells, &mut Restored::default());
            let keys = cells.iter().map(|saved| &saved.0.cell.key);
            assert!(keys.filter(|key| !key.is_reserved()).eq([&"lost".into()]));
        } else {
            assert_eq!(fleet.restore(0, &backup).restored, 1);
            assert_eq!(["lost", "kept", "n"].map(|key| fleet.read_number(0, key)), [1, 0, 10]);
        }
    }
}

/// The second restore of the same backup must not double the counter.
#[test]
fn a_backup_of_a_folded_cluster_restores_into_another() {
    let [mut one, mut other] = [2, 3].map(|size| Fleet::new(size, None));
    (0..6).for_each(|_| one.restart_and_write(1));
    // `serial` seeds the nodes. Changing it gives the second cluster origins that the first has not used.
    other.cluster.serial += 1_000_000;
    other.restart_together(None);
    one.settle();
    other.settle();
    for _ in 0..2 {
        other.restore(0, &one.backup(0));
        assert_eq!(other.read_number(0, "n"), 6);
    }
}

/// Each key's origin ends with a restart, and is folded before the key's TTL is over. The keys must still be removed.
#[test]
fn keys_of_dropped_origins_expire() {
    let mut fleet = Fleet::new(3, None);
    fleet.cluster.clock_offsets = vec![0; 3];
    fleet.restart_together(None);
    for round in 0..3 {
        fleet.run_command(1, &format!("set|brief{round}|1|px|{}", 40_000 + 9_000 * round));
        fleet.restart_and_write(1);
        fleet.cluster.advance(25 * SECOND);
    }
    (0..5).for_each(|_| {
        fleet.restart_and_write(2);
        fleet.cluster.advance(70 * SECOND);
    });
    assert_eq!([0, 1, 2].map(|it| fleet.shard(it).store().keys_with_deadline()), [0; 3]);
}

/// Injects crashes, partitions, switches, visitors, snapshots and restores at random instants of the folds. Checks that
/// the counter `n` and the set `s` end up as in a model: `count` and `members`.
fn inject_faults_during_folds(seed: u64) {
    let (mut rng, mut fleet) = (fastrand::Rng::with_seed(seed), Fleet::without_backlog(4));
    let (mut mode, mut count, mut backups) = (Mode::Eventual, 0, Vec::new());
    let (mut members, mut has_tried_switch) = (BTreeSet::new(), false);
    for _ in 0..40 {
        let machine = rng.usize(..4);
        // Machine 0 leads the folds. Wait until its vector changes, so that the fault comes at a step of a fold, or in
        // the milliseconds in which its marker spreads.
        let leader_vector_hash = |fleet: &Fleet| fleet.shard(0).summary().0;
        let (before, end) =
            (leader_vector_hash(&fleet), fleet.cluster.now + rng.u32(..12) * SECOND);
        while leader_vector_hash(&fleet) == before && fleet.cluster.now < end {
            fleet.cluster.advance(Duration::from_millis(2));
        }
        match rng.u8(..10) {
            0 | 1 => fleet.restart(machine, None),
            2 => {
                let other = (machine + rng.usize(1..4)) % 4;
                fleet.cluster.disconnect(machine, other);
                fleet.cluster.advance(rng.u32(..3) * SECOND);
                fleet.cluster.connect(machine, other);
            }
            3 => {
                let to = if mode == Mode::Strong { Mode::Eventual } else { Mode::Strong };
                if let Switched::Done { .. } = fleet.cluster.switch(machine, to) {
                    mode = to;
                }
                has_tried_switch = true;
                fleet.cluster.advance(SECOND / 10);
            }
            // Visitors and snapshots occur only before the first switch, while the cluster has no log.
            4 if !has_tried_switch => {
                fleet.add_and_retire_visitor();
                count += 1;
            }
            5 if !has_tried_switch => fleet.compact(machine),
            6 => backups.push(fleet.backup(machine)),
            7 if !backups.is_empty() => {
                let restored = fleet.restore(machine, &backups[rng.usize(..backups.len())]);
                assert_eq!(restored.restored, 0);
            }
            _ => {
                let member = rng.u8(..3);
                fleet.run_command(machine, "incr|n");
                count += 1;
                let adds = rng.u8(..4) > 0;
                fleet.run_command(
                    machine,
                    &format!("{}|s|{member}", if adds { "sadd" } else { "srem" }),
                );
                _ = if adds { members.insert(member) } else { members.remove(&member) };
                fleet.cluster.converge();
            }
        }
    }
    fleet.settle();
    for machine in 0..4 {
        assert_eq!(fleet.read_number(machine, "n"), count);
        assert_eq!(fleet.run_command(machine, "scard|s"), Answer::Integer(members.len() as i64));
        let (state, roster) = (fleet.shard(machine).state(), fleet.shard(machine).roster());
        // The vector has at most the 4 members, 8 further origins, the fold marker and the log's origin. The exception
        // is a cluster that has just retired so many members that it may be the smaller side of a partition. It
        // postpones its folds.
        assert!(
            state.vector().len() <= 4 + 8 + 2 || roster.may_be_minority(state.vector().floor())
        );
    }
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn faults_during_folds_change_no_count_and_no_member() {
    for seed in 1..41 {
        println!("seed {seed}");
        inject_faults_during_folds(seed);
    }
}

/// Returns the bytes of memory, of a digest and of a minute's idle traffic, and the number of cells that a read of all
/// counters must sum.
fn measure_footprint(fleet: &mut Fleet) -> [usize; 4] {
    fleet.settle();
    let sent = std::rc::Rc::new(std::cell::Cell::new(0));
    let counted = sent.clone();
    fleet.cluster.network = Box::new(move |_, _, envelope| {
        counted.set(counted.get() + crate::protocol::wire::codec::encode(envelope).len());
        TestDelivery::Arrives
    });
    fleet.cluster.advance(60 * SECOND);
    let (store, vector) = (fleet.shard(1).store(), fleet.shard(1).vector());
    let cells = (0..COUNTERS).map(|it| store.live_dots(format!("n{it}").as_bytes()).len()).sum();
    [store.memory_bytes(), rmp_serde::to_vec(vector).unwrap().len(), sent.get(), cells]
}

/// How many counters `a_year_of_churn_for_minutes` increments.
const COUNTERS: usize = 500;

/// Prints the footprint of 30 machines after a year of restarts and visitors, against that of new machines with the
/// same data.
#[test]
#[ignore = "takes minutes: the figures of docs/design.md"]
fn a_year_of_churn_for_minutes() {
    let (mut rng, mut totals) = (fastrand::Rng::with_seed(1), [0; COUNTERS]);
    let [mut fresh, mut aged] = [(); 2].map(|()| Fleet::without_backlog(30));
    for start in 0..15_000 {
        let (machine, counter) = (rng.usize(..30), rng.usize(..COUNTERS));
        totals[counter] += 1;
        if start % 3 == 0 {
            aged.run_at_visitor(&format!("incr|n{counter}"));
            // Free the visitor's disk, which is the last but one.
            aged.cluster.disks.last_chunk_mut::<2>().unwrap()[0] = Vec::new();
        } else {
            aged.compact(machine);
            aged.restart(machine, None);
            aged.run_command(machine, &format!("incr|n{counter}"));
        }
        // A day has 30 restarts and 15 visitors.
        if start % 45 == 44 {
            aged.settle();
        }
    }
    for (counter, total) in totals.into_iter().enumerate() {
        fresh.run_command(0, &format!("incrby|n{counter}|{total}"));
    }
    let (fresh, aged_footprint) = (measure_footprint(&mut fresh), measure_footprint(&mut aged));
    let has_total =
        |(counter, total): (usize, i64)| aged.read_number(2, &format!("n{counter}")) == total;
    assert!(totals.into_iter().enumerate().all(has_total));
    for (index, name) in ["memory", "digest", "idle traffic", "cells read"].into_iter().enumerate()
    {
        println!(
            "{name}: {} against {}, {:.2} times",
            aged_footprint[index],
            fresh[index],
            aged_footprint[index] as f64 / fresh[index] as f64
        );
    }
}

impl Fleet {
    /// Returns the name that each machine reports for the writer of `key`.
    fn writer_names(&self, key: &str) -> Vec<Option<String>> {
        let name = |machine| {
            let why = self.shard(machine).why(self.cluster.now, WallTime(0), key.as_bytes(), None);
            why.winner.unwrap().writer.node.map(|(_, name)| name)
        };
        (0..self.nodes.len()).map(name).collect()
    }
}

#[test]
fn a_writer_keeps_its_name_through_restarts_and_folds() {
    let mut fleet = Fleet::without_backlog(2);
    fleet.run_command(1, "set|old|v");
    let origin = fleet.shard(1).config().origin;
    for _ in 0..36 {
        fleet.restart(1, None);
    }
    fleet.settle();
    assert!(fleet.shard(0).state().has_dropped(origin));
    fleet.add(None);
    assert_eq!(fleet.writer_names("old"), vec![Some("node-2".to_owned()); 3]);
}

/// Machine 1 takes three origins while it is cut off, and takes a snapshot after each. Both machines must later know
/// which node made those writes.
#[test]
fn an_origin_started_offline_keeps_its_node_name_after_a_snapshot() {
    let mut fleet = Fleet::new(2, None);
    fleet.cluster.advance(SECOND);
    fleet.cluster.disconnect(0, 1);
    for key in ["a", "b", "c"] {
        fleet.crash(1);
        fleet.start(1);
        fleet.run_command(1, &format!("set|{key}|v"));
        fleet.compact(1);
    }
    fleet.cluster.connect(0, 1);
    fleet.cluster.advance(3 * SECOND);
    for key in ["a", "b", "c"] {
        assert_eq!(fleet.writer_names(key), vec![Some("node-2".to_owned()); 2], "{key}");
    }
}
