//! Tests that the preferred primary takes over again once its links are no longer slow. `tests/sweeps` has the other
//! cases.

use super::*;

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
