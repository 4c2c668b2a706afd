//! Tests which of two concurrent writes wins, with Lamport stamps and with hybrid-clock stamps.

use super::*;
use crate::protocol::state::clock::Clock;

/// Sets the clock of the three running nodes, and reconnects them so that they exchange new handshakes.
fn use_clock(cluster: &mut Cluster, clock: Clock) {
    cluster.shards.iter_mut().flatten().for_each(|shard| shard.use_clock(clock));
    cluster.advance(Duration::from_secs(1));
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        cluster.disconnect(one, other);
        cluster.connect(one, other);
    }
    cluster.advance(Duration::from_secs(1));
}

/// Partitions node 0, which writes "older" many times and so gets the higher Lamport counter. Node 1 writes "newer"
/// once, 3 s later. Returns the value that wins after the partition heals.
fn winning_value(cluster: &mut Cluster) -> String {
    (1..3).for_each(|other| cluster.disconnect(0, other));
    (0..50).for_each(|_| cluster.write(0, "key", "older"));
    cluster.advance(Duration::from_secs(3));
    cluster.write(1, "key", "newer");
    (1..3).for_each(|other| cluster.connect(0, other));
    cluster.converge();
    cluster.read(2, "key").unwrap()
}

/// The hybrid clock lets the later write win, even if one node's clock is a day ahead or behind. It can be turned on
/// and off for existing data, and both strong mode and empty nodes continue from its stamps.
#[test]
fn the_clock_decides_which_write_wins() {
    const DAY_MILLIS: u64 = 86_400_000;
    for ahead in [[0, 0, 0], [DAY_MILLIS, 0, 0], [DAY_MILLIS, 0, DAY_MILLIS]] {
        let mut cluster = Cluster::partly_started(4, 3, default_config);
        cluster.clock_offsets = ahead.to_vec();
        for (clock, expected) in
            [(Clock::Lamport, "older"), (Clock::Hybrid, "newer"), (Clock::Lamport, "older")]
        {
            use_clock(&mut cluster, clock);
            assert_eq!(winning_value(&mut cluster), expected, "{clock}, {ahead:?}");
        }
        cluster.stop(0);
        [0, 3].into_iter().for_each(|node| cluster.start(node));
        cluster.converge();
        assert_eq!(cluster.switch(3, Mode::Strong), Switched::Done { epoch: Epoch(1) });
        cluster.write(3, "key", "strong");
        assert_eq!(cluster.read(0, "key").as_deref(), Some("strong"));
    }
}
