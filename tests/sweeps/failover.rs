//! What clients of the other nodes feel when the primary falls silent.

use std::time::Duration;

use quorumor::sim::load::{Answered, Cluster};

use crate::scripted::{Broken, MS, SECOND, Setup, builtin};

/// Clients send 100 writes a second, whether or not earlier ones have their reply.
const INTERVAL: Duration = Duration::from_millis(10);

/// Speed is normal while the median wait of each 25 writes is at most twice that before the failure.
const WINDOW: usize = 25;

#[derive(Debug)]
struct Felt {
    longest_wait: Duration,
    normal_after: Duration,
}

fn write(cluster: &mut Cluster, nodes: &[usize], writes: usize) -> Result<(), Broken> {
    for node in nodes.iter().cycle().take(writes) {
        cluster.set(*node, 100)?;
        cluster.pass(INTERVAL)?;
    }
    Ok(())
}

fn median(answered: &[Answered]) -> Duration {
    let mut waits: Vec<_> = answered.iter().map(|it| it.wait).collect();
    waits.sort();
    waits[waits.len() / 2]
}

fn fail_over(setup: Setup, nodes: usize, profile: &str) -> Result<Felt, Broken> {
    let mut cluster = setup.start(nodes, nodes, builtin(profile))?;
    let (begin, primary) = (cluster.now(), cluster.primary().expect("the mode is strong"));
    let others: Vec<_> = (0..nodes).filter(|node| *node != primary).collect();
    write(&mut cluster, &others, 100)?;
    let (failure, normal) = (cluster.now(), median(&cluster.answered(begin)));
    cluster.cut_off(primary);
    write(&mut cluster, &others, 500)?;
    cluster.await_replies()?;
    let last_slow =
        cluster.answered(failure).chunks(WINDOW).rposition(|it| median(it) > 2 * normal);
    Ok(Felt {
        longest_wait: cluster.answered(begin).iter().map(|it| it.wait).max().unwrap_or_default(),
        normal_after: INTERVAL * last_slow.map_or(0, |at| (at + 1) * WINDOW) as u32,
    })
}

/// With 3 voters, with 5, and with 3 in a partitioned cluster.
fn fail_over_everywhere(profile: &str) -> Result<Vec<Felt>, Broken> {
    let clusters = [(Setup::STRONG, 3), (Setup::STRONG, 5), (Setup::SHARDS, 3)];
    clusters.into_iter().map(|(setup, nodes)| fail_over(setup, nodes, profile)).collect()
}

#[test]
fn on_wifi_no_write_waits_over_600_ms_and_speed_is_normal_after_500() -> Result<(), Broken> {
    let felt = fail_over_everywhere("wifi")?;
    let is_quick = |it: &Felt| it.longest_wait <= 600 * MS && it.normal_after <= 500 * MS;
    assert!(felt.iter().all(is_quick), "{felt:.2?}");
    Ok(())
}

#[test]
fn on_a_wan_speed_is_normal_after_3_s() -> Result<(), Broken> {
    let felt = fail_over_everywhere("wan")?;
    assert!(felt.iter().all(|it| it.normal_after <= 3 * SECOND), "{felt:.2?}");
    Ok(())
}
