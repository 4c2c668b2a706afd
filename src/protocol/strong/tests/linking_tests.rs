//! Tests of the requests and votes of a node whose links are coming up.

use std::collections::BTreeSet;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Starts five voters. Node 4 has been cut off, and has just got its first link back, which is not enough for a quorum.
fn cluster_with_returning_voter() -> Cluster {
    let mut cluster = Cluster::new(5, |config| config.voters = 5);
    cluster.bootstrap_group(Mode::Strong);
    (0..4).for_each(|other| cluster.disconnect(4, other));
    cluster.advance(2 * SECOND);
    cluster.connect(4, 0);
    cluster
}

/// A write at a voter without a quorum is held while its links are still coming up, instead of being refused.
#[test]
fn a_returning_voter_waits_for_its_other_links() {
    let mut cluster = cluster_with_returning_voter();
    let write = cluster.submit_set(4, "k", "v");
    cluster.advance(SECOND / 2);
    cluster.connect(4, 1);
    assert!(!matches!(cluster.await_reply(write).answer, Err(Failure::Refused(_))));
    assert_eq!(cluster.read(0, "k").as_deref(), Some("v"));
}

/// That wait ends a second after the last new link, and later writes are refused at once.
#[test]
fn a_minority_refuses_once_no_more_links_come_up() {
    let mut cluster = cluster_with_returning_voter();
    let start = cluster.now;
    for _ in 0..3 {
        assert_eq!(cluster.try_write(4, "k", "v"), Outcome::failed(Refusal::NoQuorum));
    }
    assert!(cluster.now.since(start) < 3 * SECOND / 2);
    assert_eq!(cluster.read(0, "k"), None);
}

/// A non-voter restarts, and the network delays its handshake. The node must not forward a write before that handshake
/// has arrived, because the voters ignore requests from an incarnation that they do not know.
#[test]
fn a_forwarded_write_does_not_overtake_the_handshake() {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    cluster.bootstrap_group(Mode::Strong);
    cluster.converge();
    cluster.network = Box::new(|from, _, envelope| match envelope.message {
        Message::Handshake(_) if from == 3 => TestDelivery::Held,
        _ => TestDelivery::Arrives,
    });
    cluster.restart(3);
    let write = cluster.submit_set(3, "k", "v");
    cluster.advance(SECOND / 2);
    cluster.network = Box::new(|_, _, _| TestDelivery::Arrives);
    cluster.release_messages();
    assert!(!matches!(cluster.await_reply(write).answer, Err(Failure::Refused(_))));
    assert_eq!(cluster.read(0, "k").as_deref(), Some("v"));
}

/// With `--seed`, a node draws the same random numbers at each start, and must still get a new voter id.
#[test]
fn a_voter_id_is_not_reused_with_a_fixed_seed() {
    let mut cluster = Cluster::new(3, |config| config.seed = config.node.0 as u64);
    cluster.bootstrap_group(Mode::Strong);
    let mut ids = BTreeSet::new();
    for _ in 0..8 {
        cluster.restart_empty(2);
        cluster.advance(3 * SECOND);
        assert!(ids.insert(cluster.shard(2).hard_state().voter.unwrap()));
        cluster.write(2, "k", "v");
    }
}

/// Voter 1 stops. Once it has been absent for 5 s, node 5, the only non-voter, must replace it at the first attempt.
/// That must not depend on which voter is in charge of changing the voter set.
#[test]
fn an_absent_voter_is_replaced_at_the_first_request() {
    for seed in 0..6 {
        let mut cluster = Cluster::new(6, move |config| {
            (config.voters, config.seed) = (5, config.seed + 100 * seed)
        });
        cluster.bootstrap_group(Mode::Strong);
        cluster.converge();
        assert!(!cluster.shard(0).is_voter(Cluster::id(5)));
        cluster.stop(1);
        cluster.advance(6 * SECOND);
        assert!(cluster.shard(0).is_voter(Cluster::id(5)), "seed {seed}");
    }
}
