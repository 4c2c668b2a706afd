//! Tests that the preferred primary takes over again once its links are no longer slow, and that no write waits for a
//! former primary. `tests/sweeps` has the other cases.

use super::*;
use crate::sim::load::Links;

const MS: Duration = Duration::from_millis(1);

/// The preferred primary loses its role while its links have 2 or 3 ms of extra delay, and must regain it afterwards.
/// That is hard to notice: on a quiet link QUIC delays every acknowledgement by 5 ms, which hides all or part of such a
/// drop in the round-trip time.
#[test]
fn the_preferred_primary_returns_after_a_small_delay_has_ended() {
    for delay in [2 * MS, 3 * MS] {
        let mut conditions = Conditions::new(3, Profile::builtin("lan").unwrap());
        conditions.layout = Layout::new(1, 3).ok();
        let mut cluster = Cluster::new(conditions);
        cluster.form(Mode::Strong).unwrap();
        cluster.pass(2_000 * MS).unwrap();
        let preferred = cluster.primary().unwrap();
        // Restart the node, so that the delay is noticed at once: new links begin with the exact round-trip time.
        cluster.crash(preferred);
        cluster.set_delay(preferred, delay);
        cluster.pass(5_000 * MS).unwrap();
        cluster.bring_back(preferred).unwrap();
        cluster.pass(15_000 * MS).unwrap();
        assert_ne!(cluster.primary(), Some(preferred), "{delay:?}");
        cluster.set_delay(preferred, Duration::ZERO);
        cluster.pass(30_000 * MS).unwrap();
        assert_eq!(cluster.primary(), Some(preferred), "{delay:?}");
    }
}

/// Only the primary takes forwarded entries, and the voters learn of a new one at different times. A voter would
/// propose a dropped entry by itself only after the hedge delay, which is 25 ms or more.
#[test]
fn no_write_waits_for_a_timer_when_the_role_moves() -> Result<(), Violation> {
    const STEP: Duration = Duration::from_micros(100);
    for writer_pause in [None, Some(STEP)] {
        let mut conditions = Conditions::new(3, Profile::builtin("lan").unwrap());
        conditions.layout = Layout::new(1, 3).ok();
        let mut cluster = Cluster::new(conditions);
        cluster.form(Mode::Strong)?;
        let preferred = cluster.primary().unwrap();
        cluster.cut_off(preferred);
        cluster.pass(3_000 * MS)?;
        let former = cluster.primary_named_at((preferred + 1) % 3).unwrap();
        let third = 3 - preferred - former;
        cluster.bring_back(preferred)?;
        let primary_at_former =
            |it: &Cluster| it.replica(former).strong().log().group().unwrap().primary();
        let (before, since) = (primary_at_former(&cluster), cluster.now());
        let is_moving = |it: &Cluster| {
            it.replica(former).strong().log().group().unwrap().latest_voters().first()
                != before.as_ref()
        };
        let pass_while = |cluster: &mut Cluster, holds: &dyn Fn(&Cluster) -> bool| {
            while holds(cluster) {
                assert!(cluster.now().since(since) < 10_000 * MS, "the role has not returned");
                cluster.pass(STEP)?;
            }
            Ok(())
        };
        pass_while(&mut cluster, &|it| !is_moving(it))?;
        if let Some(pause) = writer_pause {
            cluster.start_writer(third, SMALL_BYTES, pause);
        }
        pass_while(&mut cluster, &|it| primary_at_former(it) == before)?;
        if writer_pause.is_none() {
            (0..3).try_for_each(|node| cluster.set(node, SMALL_BYTES).map(drop))?;
        }
        cluster.pass(20 * MS)?;
        cluster.await_replies()?;
        let longest = cluster.answered(since).iter().map(|it| it.wait).max().unwrap();
        assert!(longest < 20 * MS, "{writer_pause:?}: {longest:?}");
    }
    Ok(())
}

/// While a large value fills the medium, the log's timers allow for a queue of up to 1 s, four times over. A write that
/// waited so long for a primary whose link is down would end in `UNKNOWN`.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn no_write_waits_for_a_lost_primary_beside_a_large_value() -> Result<(), Violation> {
    for seed in 8..16 {
        let mut conditions = Conditions::new(5, Links::shared(5).profile());
        (conditions.seed, conditions.voters) = (seed, 5);
        let mut cluster = Cluster::new(conditions);
        cluster.form(Mode::Strong)?;
        let primary = cluster.primary().unwrap();
        cluster.set((primary + 1) % 5, 1_000_000)?;
        cluster.pass((1_000 + 50 * seed as u32) * MS)?;
        cluster.crash(primary);
        let since = cluster.now();
        cluster.pass(200 * MS)?;
        (1..5).try_for_each(|it| cluster.set((primary + it) % 5, SMALL_BYTES).map(drop))?;
        cluster.await_replies()?;
        for Answered { node, wait, .. } in cluster.answered(since) {
            assert!(
                wait < FAILURE_DETECTION_DELAY + 1_000 * MS,
                "seed {seed}, node {node}: {wait:?}"
            );
        }
    }
    Ok(())
}
