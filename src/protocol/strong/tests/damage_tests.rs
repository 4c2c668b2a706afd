//! Tests of memory corruption in strong mode: the corrupt voter is outvoted, and its data spreads to no other member.

use super::*;

/// Changes the value of `k` to "rotten" at one member without a write, as faulty memory would.
fn corrupt(cluster: &mut Cluster, node: usize) {
    let shard = cluster.shards[node].as_mut().unwrap();
    shard.state_mut().store_mut().corrupt(b"k", Some(b"rotten"));
    shard.state_mut().store_mut().recompute_fingerprint();
}

/// Reads `k` from a node's own store, without the log.
fn local_value(cluster: &Cluster, node: usize) -> Option<String> {
    let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    cluster.shard(node).reader().string(b"k", WallTime(0), |value| value.map(text))
}

/// One of three voters is corrupt. Another needs a state transfer, which could come from the corrupt one, and a
/// non-voter compares fingerprints with all of them.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn one_damaged_voter_is_outvoted() {
    for position in 0..3 {
        let mut cluster = Cluster::new(4, strong_with_voters::<3>);
        cluster.write(0, "k", "value");
        cluster.converge();
        let votes =
            |cluster: &Cluster, node: usize| cluster.shard(node).hard_state().voter.is_some();
        let voters: Vec<usize> = (0..4).filter(|node| votes(&cluster, *node)).collect();
        let [damaged, lagging] = [voters[position], voters[(position + 1) % 3]];
        corrupt(&mut cluster, damaged);
        let shard = cluster.shards[lagging].as_mut().unwrap();
        shard.run_strong(shard.state().now(), StrongInput::StopFollowing, &mut Output::default());
        let mut saw_corrupt_value = [false; 4];
        for _ in 0..600 {
            cluster.advance(Duration::from_millis(100));
            for (node, saw) in saw_corrupt_value.iter_mut().enumerate() {
                *saw |= local_value(&cluster, node).as_deref() == Some("rotten");
            }
        }
        for (node, saw) in saw_corrupt_value.into_iter().enumerate() {
            assert_eq!(local_value(&cluster, node).as_deref(), Some("value"), "at {node}");
            assert!(node == damaged || !saw, "{damaged} has corrupted {node}");
        }
        cluster.write(damaged, "k", "goes on");
        cluster.converge();
    }
}
