//! Where the primary goes on uneven links. The cluster fails a test in which a healthy node refuses a request.

use std::time::Duration;

use quorumor::sim::load::{Cluster, Links};

use crate::scripted::{Broken, MS, SECOND, Setup, builtin, median, profile};

const LAYOUTS: [Setup; 2] = [Setup::STRONG, Setup::SHARDS];

/// The median wait at a node during the next second.
fn wait_at(cluster: &mut Cluster, node: usize) -> Result<Duration, Broken> {
    let begin = cluster.now();
    cluster.pass(SECOND)?;
    Ok(median(cluster.answered(begin).iter().filter(|it| it.node == node).map(|it| it.wait)))
}

#[test]
fn the_primary_leaves_a_node_whose_links_slow_down() -> Result<(), Broken> {
    for (setup, nodes) in LAYOUTS.into_iter().flat_map(|it| [(it, 5), (it, 6)]) {
        let mut cluster = setup.start(nodes, 5, builtin("lan"))?;
        (0..nodes).for_each(|node| cluster.start_writer(node, 20, 50 * MS));
        for _ in 0..3 {
            let primary = cluster.primary().unwrap();
            let mut others = Vec::from_iter((0..nodes).filter(|it| *it != primary));
            others.sort_by_key(|it| !cluster.is_voter(*it));
            let (laptops, writer) = ([primary, others[0]], others[nodes - 2]);
            // Two wired round trips at a backup, and one more from a non-voter.
            let best = MS / 2 * if cluster.is_voter(writer) { 2 } else { 3 };
            laptops.iter().for_each(|it| cluster.set_delay(*it, 8 * MS));
            cluster.pass(10 * SECOND)?;
            let wait = wait_at(&mut cluster, writer)?;
            assert!(wait <= best * 3 / 2, "{setup:?}, {nodes} nodes: {wait:?}, at best {best:?}");
            laptops.iter().for_each(|it| cluster.set_delay(*it, Duration::ZERO));
            cluster.pass(10 * SECOND)?;
        }
        cluster.settle()?;
    }
    Ok(())
}

#[test]
fn a_switch_and_a_failover_end_with_a_wired_primary() -> Result<(), Broken> {
    for (setup, laptop) in LAYOUTS.into_iter().flat_map(|it| (0..5).map(move |node| (it, node))) {
        let links = format!(
            "default.latency = '250us'\nlink = [{{ from = {laptop}, to = '*', latency = '8ms' }}]"
        );
        let mut cluster = setup.start(5, 5, profile(&links))?;
        cluster.pass(5 * SECOND)?;
        let first = cluster.primary().unwrap();
        assert_ne!(first, laptop, "{setup:?}");
        cluster.crash(first);
        cluster.pass(10 * SECOND)?;
        assert!(![first, laptop].contains(&cluster.primary().unwrap()), "{setup:?}, {laptop}");
        cluster.bring_back(first)?;
        cluster.settle()?;
    }
    Ok(())
}

#[test]
fn the_primary_moves_between_the_pictures_of_a_camera() -> Result<(), Broken> {
    for setup in LAYOUTS {
        let mut cluster = setup.start(5, 5, builtin("lan"))?;
        let first = cluster.primary().unwrap();
        cluster.start_writer((first + 1) % 5, 200_000, 250 * MS);
        cluster.pass(SECOND)?;
        cluster.set_delay(first, 8 * MS);
        cluster.pass(30 * SECOND)?;
        assert_ne!(cluster.primary(), Some(first), "{setup:?}");
    }
    Ok(())
}

#[test]
fn the_primary_stays_on_even_links() -> Result<(), Broken> {
    assert_stays(300)
}

#[test]
#[ignore = "takes minutes"]
fn the_primary_stays_for_an_hour() -> Result<(), Broken> {
    assert_stays(3_600)
}

/// Full links run for a part of the time.
fn assert_stays(seconds: u32) -> Result<(), Broken> {
    let jittery = profile("default = { latency = '5ms', jitter = '5ms' }");
    // The links, the bytes of a value, the pause of each node's writer, and the seconds.
    let cases = [
        (builtin("wifi"), 20, 5 * SECOND, seconds),
        (builtin("lossy"), 20, 5 * SECOND, seconds),
        (jittery, 20, 5 * SECOND, seconds),
        (Links::ports(5).profile(), 700, Duration::ZERO, 10 + seconds / 180),
        (Links::shared(5).profile(), 50_000, Duration::ZERO, 20 + seconds / 36),
    ];
    for (setup, (links, bytes, pause, seconds)) in
        LAYOUTS.iter().flat_map(|it| cases.iter().map(move |case| (it, case)))
    {
        let mut cluster = setup.start(5, 5, links.clone())?;
        let first = cluster.primary();
        (0..5).for_each(|node| cluster.start_writer(node, *bytes, *pause));
        for second in 0..*seconds {
            cluster.pass(SECOND)?;
            assert_eq!(
                cluster.primary(),
                first,
                "{setup:?}, {second} s on {}",
                links.description()
            );
        }
    }
    Ok(())
}
