//! Large values on narrow links. Besides each test's own bounds, the cluster checks that no client gets an error.
//!
//! T is a value's size × (nodes − 1) / the rate.

use std::time::Duration;

use quorumor::protocol::operation::Mode;
use quorumor::sim::load::{Answered, Cluster, Key, Links};

use crate::scripted::{Broken, MS, SECOND, Setup, builtin};

const SMALL: usize = 20;
const KB: usize = 1_000;
const MB: usize = 1_000_000;

/// How often a node may receive each byte.
const COPIES_MAX: f64 = 1.8;

/// Makes a test of each story in strong mode with both layouts, and in eventual mode.
macro_rules! everywhere {
    ($($story:ident),* $(,)?) => {$(
        mod $story {
            use super::{Broken, Setup};

            #[test]
            fn eventual() -> Result<(), Broken> {
                super::$story(Setup::EVENTUAL)
            }

            #[test]
            fn strong() -> Result<(), Broken> {
                super::$story(Setup::STRONG)
            }

            #[test]
            fn shards() -> Result<(), Broken> {
                super::$story(Setup::SHARDS)
            }
        }
    )*};
}

everywhere!(
    a_value_crosses_each_link_once,
    a_large_write_takes_2_t_and_small_ones_go_on,
    a_fast_link_carries_5_mb_once,
    the_largest_value_passes_a_narrow_link,
    a_laptop_returns_with_pictures,
    a_laptop_returns_with_many_writes,
    a_laptop_leaves_during_its_return,
    a_slow_voter_gets_one_copy_and_delays_nobody,
    a_large_reply_is_sent_once,
    a_third_of_the_wifi_is_enough,
    service_is_normal_after_an_overload,
);

/// The lower bound shows that the values are counted at all.
#[track_caller]
fn assert_one_copy(received: &[usize], bytes: usize, what: &str) {
    let copies: Vec<_> = received.iter().map(|it| *it as f64 / bytes as f64).collect();
    let most = copies.iter().copied().fold(0.0, f64::max);
    assert!((1.0..=COPIES_MAX).contains(&most), "{what}: the nodes got {copies:.2?} copies");
}

fn longest(answered: &[Answered], counts: impl Fn(&Answered) -> bool) -> Duration {
    answered.iter().filter(|it| counts(it)).map(|it| it.wait).max().expect("there are answers")
}

fn start_small_clients(cluster: &mut Cluster, nodes: usize, pause: Duration) {
    for node in 0..nodes {
        cluster.start_writer(node, SMALL, pause);
        cluster.start_reader(node, pause);
    }
}

/// The writer is the primary, a backup or a non-voter.
fn a_value_crosses_each_link_once(setup: Setup) -> Result<(), Broken> {
    let mut cluster = setup.start(4, 3, Links::shared(20).profile())?;
    for (bytes, writes) in [(20 * KB, 20), (200 * KB, 2), (MB, 1)] {
        for node in 0..4 {
            for _ in 0..writes {
                cluster.set(node, bytes)?;
                cluster.await_replies()?;
            }
            assert_one_copy(
                &cluster.settle()?,
                writes * bytes,
                &format!("{bytes} bytes at {node}"),
            );
        }
    }
    Ok(())
}

fn a_large_write_takes_2_t_and_small_ones_go_on(setup: Setup) -> Result<(), Broken> {
    let mut cluster = setup.start(3, 3, Links::shared(20).profile())?;
    for (node, bytes) in [(0, MB), (1, MB), (2, 3 * MB)] {
        let (begin, t) = (cluster.now(), cluster.transfer_time(bytes));
        start_small_clients(&mut cluster, 3, 100 * MS);
        cluster.set(node, bytes)?;
        cluster.pass(2 * t)?;
        cluster.settle()?;
        let answered = cluster.answered(begin);
        let [large, small] = [bytes, SMALL].map(|size| longest(&answered, |it| it.bytes == size));
        assert!(large <= 2 * t + 300 * MS, "the write at {node} took {large:?}; T is {t:?}");
        assert!(small <= 3 * t / 2 + 300 * MS, "another client waited {small:?}; T is {t:?}");
    }
    Ok(())
}

fn write_once(setup: Setup, links: Links, bytes: usize) -> Result<(), Broken> {
    let mut cluster = setup.start(3, 3, links.profile())?;
    start_small_clients(&mut cluster, 3, SECOND / 2);
    cluster.set(1, bytes)?;
    cluster.await_replies()?;
    assert_one_copy(&cluster.settle()?, bytes, "one write");
    Ok(())
}

fn a_fast_link_carries_5_mb_once(setup: Setup) -> Result<(), Broken> {
    write_once(setup, Links::switched(1_000), 5 * MB)
}

/// The limit of 16 MiB includes the key and the rest of the log entry.
fn the_largest_value_passes_a_narrow_link(setup: Setup) -> Result<(), Broken> {
    write_once(setup, Links::shared(20), (16 << 20) - 5 * KB)
}

const LAPTOP: usize = 4;

/// A laptop writes offline while the others go to the setup's mode, and comes back.
fn begin_return(setup: Setup, writes: usize, bytes: usize) -> Result<Cluster, Broken> {
    let mut cluster =
        Setup { mode: Mode::Eventual, ..setup }.start(5, 5, Links::shared(50).profile())?;
    cluster.cut_off(LAPTOP);
    cluster.pass(3 * SECOND)?;
    let begin = cluster.now();
    for _ in 0..writes {
        cluster.set(LAPTOP, bytes)?;
        cluster.pass(MS)?;
    }
    assert_eq!(cluster.answered(begin).len(), writes);
    cluster.switch(setup.mode)?;
    start_small_clients(&mut cluster, LAPTOP, SECOND / 2);
    cluster.bring_back(LAPTOP)?;
    Ok(cluster)
}

fn return_with(setup: Setup, writes: usize, bytes: usize) -> Result<(), Broken> {
    let mut cluster = begin_return(setup, writes, bytes)?;
    cluster.pass(2 * cluster.transfer_time(writes * bytes))?;
    assert_one_copy(&cluster.settle()?, writes * bytes, "the return");
    Ok(())
}

fn a_laptop_returns_with_pictures(setup: Setup) -> Result<(), Broken> {
    return_with(setup, 5, 3 * MB)
}

fn a_laptop_returns_with_many_writes(setup: Setup) -> Result<(), Broken> {
    return_with(setup, 10_000, KB)
}

fn a_laptop_leaves_during_its_return(setup: Setup) -> Result<(), Broken> {
    let mut cluster = begin_return(setup, 2, 3 * MB)?;
    cluster.pass(2 * SECOND)?;
    cluster.cut_off(LAPTOP);
    cluster.pass(cluster.transfer_time(6 * MB) + 3 * SECOND)?;
    let begin = cluster.now();
    cluster.pass(2 * SECOND)?;
    cluster.await_replies()?;
    let wait = longest(&cluster.answered(begin), |_| true);
    assert!(wait <= 200 * MS, "a client waited {wait:?}");
    cluster.bring_back(LAPTOP)?;
    cluster.settle()?;
    Ok(())
}

/// The load is 16 Mbit/s, of which the slow voter's links carry 5.
fn a_slow_voter_gets_one_copy_and_delays_nobody(setup: Setup) -> Result<(), Broken> {
    let slow = if setup.is_partitioned { 1 } else { 2 };
    let mut cluster = setup.start(3, 3, Links::switched(100).with_slow(slow, 5).profile())?;
    assert_ne!(cluster.primary(), Some(slow));
    let (begin, writes, bytes) = (cluster.now(), 20, 200 * KB);
    for _ in 0..writes {
        cluster.set(0, bytes)?;
        cluster.pass(100 * MS)?;
    }
    assert_one_copy(&cluster.settle()?, writes * bytes, "one node is slow");
    let wait = longest(&cluster.answered(begin), |it| it.bytes == bytes);
    assert!(wait <= 300 * MS, "a write took {wait:?}");
    Ok(())
}

fn a_large_reply_is_sent_once(setup: Setup) -> Result<(), Broken> {
    let mut cluster =
        Setup { mode: Mode::Eventual, ..setup }.start(4, 3, Links::switched(20).profile())?;
    let key = cluster.set(0, 3 * MB)?;
    cluster.settle()?;
    cluster.switch(setup.mode)?;
    cluster.settle()?;
    let reader = (0..4).rfind(|node| !cluster.is_voter(*node)).expect("3 of 4 nodes vote");
    cluster.get(reader, key)?;
    let copies = cluster.settle()?.iter().sum::<usize>() as f64 / (3 * MB) as f64;
    assert!(copies <= COPIES_MAX, "{copies:.2} copies were sent");
    Ok(())
}

/// 25 writes of 20 kB a second, to 4 receivers, are 16 of the medium's 50 Mbit/s.
fn a_third_of_the_wifi_is_enough(setup: Setup) -> Result<(), Broken> {
    let mut cluster = setup.start(5, 5, builtin("wifi"))?;
    let begin = cluster.now();
    for write in 0..100 {
        cluster.set(write % 5, 20 * KB)?;
        cluster.pass(40 * MS)?;
    }
    assert_one_copy(&cluster.settle()?, 80 * 20 * KB, "each node lacks 80 values");
    let wait = longest(&cluster.answered(begin), |_| true);
    assert!(wait <= SECOND / 2, "a write took {wait:?}");
    Ok(())
}

/// In 2 s, clients offer what the medium carries in 26 s, which is longer than any request is held.
fn service_is_normal_after_an_overload(setup: Setup) -> Result<(), Broken> {
    let mut cluster = setup.start(3, 3, Links::shared(5).profile())?;
    let begin = cluster.now();
    cluster.overload();
    start_small_clients(&mut cluster, 3, SECOND / 2);
    for write in 0..80 {
        cluster.set(write % 3, 100 * KB)?;
        cluster.pass(25 * MS)?;
    }
    cluster.settle()?;
    let served = cluster.answered(begin).iter().filter(|it| it.bytes > SMALL).count();
    assert!(served >= 6, "{served} writes succeeded, but 6 fit into the 2 s");
    Ok(())
}

/// The stream fills 45 % of the medium. It starts at different times, so that some outages span a truncation of the log.
/// The others then decide the primary's last writes, and its state transfer skips their slots.
#[test]
fn requests_of_a_primary_end_after_its_outage_beside_a_stream() -> Result<(), Broken> {
    let leads = |setup| [8_700, 9_400, 10_100].map(|lead| (setup, lead * MS));
    for (setup, lead) in [Setup::STRONG, Setup::SHARDS].into_iter().flat_map(leads) {
        let mut cluster = setup.start(3, 3, Links::shared(20).profile())?;
        let primary = cluster.primary().unwrap();
        cluster.start_writer((primary + 1) % 3, MB, SECOND);
        cluster.pass(lead)?;
        cluster.cut_off_while_writing(primary)?;
        cluster.pass(3 * SECOND)?;
        cluster.bring_back(primary)?;
        let returned = cluster.now();
        cluster.await_replies()?;
        let wait = cluster.now().since(returned);
        assert!(
            wait <= 5 * SECOND,
            "after {lead:?} of pictures, a request waited {wait:?} after the outage"
        );
        cluster.settle()?;
    }
    Ok(())
}

/// The primary misses up to three pictures, of 0.4 s each on one port. The mean wait includes up to 0.5 s until it dials.
#[test]
fn a_primary_serves_soon_after_its_outage_beside_a_stream() -> Result<(), Broken> {
    let mut waits = Vec::new();
    for setup in [Setup::STRONG, Setup::SHARDS] {
        let mut cluster = setup.start(3, 3, Links::ports(20).profile())?;
        for lead in [1_000, 3_300, 5_600, 8_900] {
            let primary = cluster.primary().unwrap();
            cluster.start_writer((primary + 1) % 3, MB, SECOND);
            cluster.pass(lead * MS)?;
            cluster.cut_off_while_writing(primary)?;
            cluster.pass(3 * SECOND)?;
            cluster.bring_back(primary)?;
            let returned = cluster.now();
            cluster.await_replies()?;
            waits.push(cluster.now().since(returned));
            cluster.settle()?;
        }
    }
    assert!(waits.iter().sum::<Duration>() / waits.len() as u32 <= 1_200 * MS, "{waits:?}");
    Ok(())
}

/// Overwrites one key with 500 kB ten times a second, which is 4 times what the medium carries to two nodes.
fn overwrite_for(cluster: &mut Cluster, key: &mut Key, seconds: u32) -> Result<(), Broken> {
    for _ in 0..10 * seconds {
        cluster.pass(100 * MS)?;
        *key = cluster.overwrite(0, *key, 500 * KB)?;
    }
    Ok(())
}

#[test]
fn a_link_carries_only_the_latest_value_of_a_hot_key() -> Result<(), Broken> {
    for (is_partitioned, switches) in [(false, false), (false, true), (true, false), (true, true)] {
        let setup = Setup { mode: Mode::Eventual, is_partitioned };
        let mut cluster = setup.start(3, 3, Links::shared(20).profile())?;
        let mut key = cluster.set(0, SMALL)?;
        overwrite_for(&mut cluster, &mut key, 1)?;
        let early = key;
        overwrite_for(&mut cluster, &mut key, 4)?;
        assert!(cluster.is_confirmed(early), "WAIT does not end while the load runs");
        let end = cluster.now();
        if switches {
            cluster.pass(10 * MS)?;
            cluster.switch(Mode::Strong)?;
            cluster.set(1, SMALL)?;
            cluster.await_replies()?;
        }
        while !cluster.has_arrived(key) && cluster.now().since(end) < 60 * SECOND {
            cluster.pass(10 * MS)?;
        }
        let wait = cluster.now().since(end);
        assert!(wait <= 3 * SECOND, "{wait:?}; partitioned: {is_partitioned}, switch: {switches}");
        cluster.settle()?;
    }
    Ok(())
}

/// The medium carries 1,250 kB/s to each of 2 receivers. The floor is 70 % of 1,200.
#[test]
fn strong_writes_fill_a_narrow_link() -> Result<(), Broken> {
    for (clients, bytes) in [(1, 10 * KB), (32, 2 * KB), (16, 20 * KB), (1, 200 * KB)] {
        let mut cluster = Setup::STRONG.start(3, 3, Links::shared(20).profile())?;
        let (begin, primary) = (cluster.now(), cluster.primary().unwrap());
        (0..clients).for_each(|_| cluster.start_writer(primary, bytes, Duration::ZERO));
        cluster.pass(3 * SECOND)?;
        let rate = cluster.answered(begin).len() * bytes / KB / 3;
        assert!(rate >= 840, "{clients} clients with {bytes} bytes write {rate} kB/s");
        cluster.settle()?;
    }
    Ok(())
}

/// The checker trusts a script to keep a majority, so a script that does not shows that it can fail.
#[test]
fn a_stuck_request_switch_or_return_is_noticed() -> Result<(), Broken> {
    for expected in ["SET k", "has not finished", "busy or down"] {
        let mut cluster = Setup::STRONG.start(3, 3, builtin("lan"))?;
        cluster.crash(1);
        cluster.crash(2);
        let result = match expected {
            "SET k" => cluster.set(0, SMALL).and_then(|_| cluster.pass(10 * SECOND)),
            "has not finished" => cluster.switch(Mode::Eventual),
            _ => cluster.settle().map(drop),
        };
        let fault = result.unwrap_err();
        assert!(fault.what.lines().next().unwrap().contains(expected), "{fault}");
    }
    Ok(())
}
