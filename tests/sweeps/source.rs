//! From which member a node without data gets its full sync.

use std::time::Duration;

use quorumor::sim::load::Links;

use crate::scripted::{Broken, MS, SECOND, Setup};

const BYTES: usize = 8_000_000;

/// Node 2 starts empty, and node 1 links a moment later than node 0. Returns the time, and the bytes that node 2 got.
fn sync(setup: Setup, links: Links, value_bytes: usize) -> Result<(Duration, usize), Broken> {
    let mut cluster = setup.start(3, 3, links.profile())?;
    let mut keys = Vec::new();
    for _ in 0..BYTES / value_bytes {
        keys.push(cluster.set(1, value_bytes)?);
        cluster.pass(cluster.transfer_time(value_bytes))?;
    }
    cluster.settle()?;
    cluster.wipe(2);
    cluster.freeze(1);
    cluster.bring_back(2)?;
    cluster.pass(600 * MS)?;
    cluster.bring_back(1)?;
    // With shards, the replica begins only when the node knows the table.
    for _ in 0..200 {
        if keys.iter().all(|it| cluster.has_arrived(*it)) {
            cluster.pass(50 * MS)?;
        }
    }
    let begin = cluster.now();
    while !keys.iter().rev().all(|it| cluster.has_arrived(*it)) {
        cluster.pass(50 * MS)?;
        assert!(cluster.now().since(begin) < 60 * SECOND, "the sync does not end");
    }
    Ok((cluster.now().since(begin), cluster.settle()?[2]))
}

#[test]
fn a_full_sync_moves_to_a_much_faster_member() -> Result<(), Broken> {
    for setup in Setup::ALL {
        for bytes in [4_000, 1_000_000] {
            let (time, _) = sync(setup, Links::ports(1_000).with_port(0, 4), bytes)?;
            assert!(!time.is_zero() && time < 3 * SECOND, "{setup:?}, {bytes} B each: {time:?}");
        }
    }
    Ok(())
}

#[test]
fn equal_sources_cause_no_restart() -> Result<(), Broken> {
    for links in [Links::ports(20), Links::shared(20)] {
        let (_, received) = sync(Setup::EVENTUAL, links, 4_000)?;
        assert!(received < BYTES + BYTES / 12, "{links:?}: {received} bytes");
    }
    Ok(())
}
