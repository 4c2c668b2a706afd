//! Tests of the backlog that is kept for retired members, and of when it is dropped. A member whose backlog was dropped
//! must resync when it returns.

use super::operator_tests::Fleet;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// The `--backlog-size` of these tests.
const BACKLOG_BYTES: usize = 256 << 10;

/// Starts five machines, then stops and retires machines 3 and 4. `between` runs between the two retirements.
fn fleet_with_two_retired(mode: Mode, between: impl FnOnce(&mut Fleet)) -> Fleet {
    let mut fleet = Fleet::with_backlog(5, Some(mode), BACKLOG_BYTES);
    fleet.settle();
    fleet.crash(3);
    fleet.retire(3);
    between(&mut fleet);
    fleet.cluster.advance(5 * SECOND);
    fleet.crash(4);
    fleet.retire(4);
    fleet.cluster.advance(SECOND);
    fleet
}

/// Whether the cluster still keeps a backlog for machines 3 and 4.
fn have_backlog(fleet: &Fleet) -> [bool; 2] {
    [3, 4].map(|it| fleet.shard(1).roster().has_backlog(Cluster::id(it)))
}

/// Sets and deletes keys until the backlog has grown by `bytes`.
fn grow_backlog(fleet: &mut Fleet, prefix: &str, bytes: usize) {
    let goal = fleet.shard(0).backlog_bytes() + bytes;
    for key in (0..).map(|number| format!("{prefix}{number}")) {
        if fleet.shard(0).backlog_bytes() >= goal {
            return;
        }
        fleet.run_command(0, &format!("set|{key}|1"));
        fleet.run_command(0, &format!("del|{key}"));
    }
}

/// Machine 3 misses deletes that fill the whole backlog, and machine 4 only the last quarter of them. Dropping the
/// backlog for machine 3 frees enough, so only that machine must resync.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_longest_absent_member_loses_its_backlog_first() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let mut fleet = fleet_with_two_retired(mode, |fleet| {
            grow_backlog(fleet, "early", BACKLOG_BYTES * 3 / 4)
        });
        fleet.settle();
        assert_eq!(have_backlog(&fleet), [true, true], "{mode}");
        grow_backlog(&mut fleet, "late", BACKLOG_BYTES / 4);
        fleet.settle();
        assert_eq!(have_backlog(&fleet), [false, true], "{mode}");
        assert!((1..BACKLOG_BYTES / 2).contains(&fleet.shard(0).backlog_bytes()));
        fleet.start(4);
        fleet.settle();
        assert_eq!(fleet.resyncs(), 0, "{mode}");
        fleet.start(3);
        fleet.settle();
        assert_eq!((fleet.resyncs(), fleet.shard(3).store().tombstones()), (1, 0), "{mode}");
    }
}

/// Two retired members never return. Memory grows by less than twice the backlog's size, and both backlogs are dropped.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn memory_stays_bounded_with_members_gone_for_good() {
    // Each load fills the backlog in another way: with tombstones, expired keys or finished origins.
    let loads: [fn(&mut Fleet, usize); 3] = [
        |fleet, step| grow_backlog(fleet, &format!("{step}:"), BACKLOG_BYTES / 50),
        |fleet, step| {
            (0..5).for_each(|it| {
                _ = fleet.run_command(0, &format!("set|{step}:{it}|{:>1000}|px|1", "v"))
            })
        },
        |fleet, step| fleet.restart_and_write(step % 3),
    ];
    for (load_index, load) in loads.into_iter().enumerate() {
        let mut fleet = fleet_with_two_retired(Mode::Eventual, |fleet| {
            // This gives the nodes wall clocks, so that keys expire.
            fleet.cluster.clock_offsets = vec![0; 5];
        });
        let before = fleet.shard(1).memory_bytes();
        for step in 0..200 {
            load(&mut fleet, step);
            fleet.cluster.advance(2 * SECOND);
            assert!(
                fleet.shard(1).memory_bytes() < before + 2 * BACKLOG_BYTES,
                "{load_index} {step}"
            );
        }
        fleet.settle();
        assert_eq!(have_backlog(&fleet), [false, false], "{load_index}");
        assert!(fleet.shard(1).backlog_bytes() < BACKLOG_BYTES / 2, "{load_index}");
    }
}

#[test]
fn the_default_size_follows_the_memory_limit() {
    // It is a tenth of the limit, and at most 64 MiB.
    for (limit, size) in [(None, 64 << 20), (Some(1 << 40), 64 << 20), (Some(10_000), 1_000)] {
        let cluster = Cluster::new(1, move |config| config.memory_bytes_max = limit);
        assert_eq!(cluster.shard(0).backlog_bytes_max(), size);
    }
}
