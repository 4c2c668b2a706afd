//! Tests that the primary's role passes straight to a reachable voter, whichever minority is cut off with it, and that
//! the cluster is whole again afterwards.

use super::*;

const MS: Duration = Duration::from_millis(1);

/// How long the majority may take until all its members name one of them as the primary.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(1);

/// A failover, with voters numbered by their place in the order of succession. The primary is 0.
#[derive(Clone, Debug)]
struct Case {
    seed: u64,
    voters: usize,
    has_shards: bool,
    /// The backups that are cut off together with the primary.
    lost: Vec<usize>,
    /// A backup whose links get 10 ms of delay after the cluster has formed.
    far: Option<usize>,
    /// How long each client of the majority pauses between its writes.
    pause: Duration,
}

impl Cluster {
    pub(super) fn replica(&self, node: usize) -> &crate::protocol::shard::Shard {
        self.world.data_replicas().find(|(host, ..)| *host == node).unwrap().2
    }

    pub(super) fn primary_named_at(&self, node: usize) -> Option<usize> {
        self.replica(node).strong_status().primary.map(index_of)
    }

    /// The voters' nodes in the order in which the consensus library would make them primary.
    fn succession(&self) -> Vec<usize> {
        let strong = self.replica(self.primary().unwrap()).strong();
        let voters = strong.log().group().unwrap().latest_voters().into_iter();
        voters.map(|voter| index_of(strong.hard_state().node_of(voter).unwrap())).collect()
    }
}

/// Returns the longest wait of the voters' writes from a second after the cut on.
fn fail_over(case: &Case) -> Result<Duration, Violation> {
    // Without shards, one more node is no voter.
    let nodes = case.voters + usize::from(!case.has_shards);
    let mut conditions = Conditions::new(nodes, Profile::builtin("lan").unwrap());
    (conditions.seed, conditions.voters) = (case.seed, case.voters);
    conditions.layout = Layout::new(1, case.voters).ok().filter(|_| case.has_shards);
    let mut cluster = Cluster::new(conditions);
    cluster.form(Mode::Strong)?;
    cluster.pass(3_000 * MS)?;
    let order = cluster.succession();
    let lost = Vec::from_iter([0].iter().chain(&case.lost).map(|place| order[*place]));
    let majority = Vec::from_iter((0..nodes).filter(|node| !lost.contains(node)));
    case.far.into_iter().for_each(|place| cluster.set_delay(order[place], 10 * MS));
    majority.iter().for_each(|node| cluster.start_writer(*node, SMALL_BYTES, case.pause));
    cluster.pass(6_000 * MS)?;
    assert_eq!(cluster.succession(), order, "{case:?}");

    let cut_at = cluster.now();
    lost.iter().for_each(|node| cluster.cut_off(*node));
    // Until the failure detector has noticed, only a request reveals that the primary is gone.
    let writer = *majority.iter().find(|node| cluster.is_voter(**node)).unwrap();
    cluster.set(writer, SMALL_BYTES)?;
    loop {
        let named = Vec::from_iter(majority.iter().map(|node| cluster.primary_named_at(*node)));
        let is_wrong = |primary: &Option<usize>| primary.is_none_or(|it| lost[1..].contains(&it));
        assert!(!named.iter().any(is_wrong), "{case:?}: {named:?}, without {lost:?}");
        if named.iter().all(|primary| *primary == named[0] && *primary != Some(lost[0])) {
            break;
        }
        assert!(cluster.now().since(cut_at) < FAILOVER_TIME_MAX, "{case:?}: {named:?}");
        cluster.pass(5 * MS)?;
    }
    cluster.pass(3_000 * MS)?;
    for Answered { node, wait, .. } in cluster.answered(cut_at) {
        // A member without a vote may try each lost voter in turn, until the failure detector has noticed them.
        let detection =
            if order.contains(&node) { Duration::ZERO } else { FAILURE_DETECTION_DELAY };
        assert!(wait < FAILOVER_TIME_MAX + detection, "{case:?}: a write at {node} took {wait:?}");
    }

    let later_writes = cluster.answered(cut_at + FAILOVER_TIME_MAX).into_iter();
    let later_wait = later_writes.filter(|it| order.contains(&it.node)).map(|it| it.wait).max();

    lost.iter().try_for_each(|node| cluster.bring_back(*node))?;
    cluster.settle()?;
    assert_eq!(cluster.succession().len(), case.voters, "{case:?}");
    Ok(later_wait.unwrap_or_default())
}

/// Every minority of five voters that has the primary, with each other backup as the far one, or none.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_role_passes_to_a_reachable_voter_whichever_minority_is_gone() {
    let minorities = [vec![], vec![1], vec![2], vec![3], vec![4]];
    let mut seed = 0;
    for (lost, has_shards) in minorities.iter().flat_map(|it| [(it, false), (it, true)]) {
        for far in (1..5).filter(|place| !lost.contains(place)).map(Some).chain([None]) {
            seed += 1;
            let pause = [50, 2_000, 200][seed as usize % 3] * MS;
            let case = Case { seed, voters: 5, has_shards, lost: lost.clone(), far, pause };
            fail_over(&case).unwrap_or_else(|violation| panic!("{case:?}: {violation}"));
        }
    }
}

/// The primary's node returns without its data, before the others have noticed that it was gone. It is linked, but
/// its former vote answers nothing.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_primary_that_returns_empty_is_replaced() -> Result<(), Violation> {
    for (seed, has_shards) in (0..8).zip([false, true].into_iter().cycle()) {
        let mut conditions = Conditions::new(3, Profile::builtin("lan").unwrap());
        (conditions.seed, conditions.layout) =
            (seed, Layout::new(1, 3).ok().filter(|_| has_shards));
        let mut cluster = Cluster::new(conditions);
        cluster.form(Mode::Strong)?;
        cluster.pass(3_000 * MS)?;
        let (primary, writer) = (cluster.succession()[0], cluster.succession()[1]);
        let lost = cluster.replica(writer).strong().log().primary();
        cluster.wipe(primary);
        cluster.bring_back(primary)?;
        cluster.wait_while(10_000 * MS, |it| {
            let is_listed = it.replica(writer).ledger().voter_set.contains_key(&lost.unwrap());
            Ok(is_listed.then(|| "the lost vote still counts".into()))
        })?;
        cluster.pass(FAILOVER_TIME_MAX)?;
        assert_ne!(cluster.replica(writer).strong().log().primary(), lost, "seed {seed}");
        cluster.settle()?;
    }
    Ok(())
}

/// Draws the number of voters, the minority, the far voter and the load.
fn fail_over_at_random(seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let voters = [3, 5, 5, 7][rng.usize(..4)];
    let mut backups = Vec::from_iter(1..voters);
    rng.shuffle(&mut backups);
    let far = backups.pop().filter(|_| rng.bool());
    backups.truncate(voters / 2 - 1);
    let pause = [10, 50, 2_000][rng.usize(..3)] * MS;
    let case = Case { seed, voters, has_shards: rng.bool(), lost: backups, far, pause };
    fail_over(&case).unwrap_or_else(|violation| panic!("{case:?}: {violation}"));
}

/// The majority that is left needs the far voter for every slot, which takes 20 ms. A write may have to wait for one
/// slot, and a write at the far voter has 20 ms more to travel. It must not also have to compete for its slot.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn writes_are_quick_again_while_the_majority_needs_a_far_voter() -> Result<(), Violation> {
    let (lost, far) = (vec![4, 6], Some(3));
    let case = Case { seed: 60_393, voters: 7, has_shards: false, lost, far, pause: 10 * MS };
    let wait = fail_over(&case)?;
    assert!(wait < 100 * MS, "{wait:?}");
    Ok(())
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn random_minorities_are_replaced() {
    (0..8).for_each(fail_over_at_random);
}

/// The campaign past a lost successor is decided late. Meanwhile the library passes the role on twice, and writes
/// that were forwarded to the lost successor must not wait until the campaign has taken effect.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn writes_for_a_lost_successor_do_not_wait_for_a_late_campaign() {
    fail_over_at_random(60_337);
}

#[test]
#[ignore = "runs 1,000 seeds, from QUORUMOR_TEST_SEED"]
#[allow(clippy::disallowed_methods, reason = "the environment only chooses the seeds")]
fn random_minorities_are_replaced_for_minutes() {
    let first = std::env::var("QUORUMOR_TEST_SEED").map_or(1_000, |it| it.parse().unwrap());
    (first..first + 1_000).for_each(fail_over_at_random);
}
