//! Compares a node's diagnosis after crashes with the simulated cluster's real state, in both modes and layouts.

use super::*;
use crate::protocol::cluster::overview::Overview;
use crate::protocol::cluster::table::Role;
use crate::protocol::diagnosis::{Action, Diagnoser, Diagnosis, Service};
use crate::sim::load::Links;

const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Enough keys to hit every shard.
const WRITES: usize = 24;

/// Returns what `node` would tell its operator about whether it serves, and what to do.
fn diagnose(cluster: &Cluster, node: usize) -> Diagnosis {
    let (host, world) = (cluster.world.host(node).unwrap(), &cluster.world);
    let (home, stored) = (host.home().unwrap(), host.stored_table());
    let overview =
        world.plan.layout.map(|it| Overview::of(home, stored.clone(), it, Mode::Eventual));
    let mut diagnoser = Diagnoser::new(home, overview.as_ref(), world.now());
    for (id, replica) in host.data_shards() {
        if stored.table.placement(id).and_then(|it| it.role(id_of(node))) == Some(Role::Serving) {
            diagnoser.add_replica(replica);
        }
    }
    diagnoser.conclude(None)
}

/// Whether `node` really serves: it answers writes to every shard.
fn serves(cluster: &mut Cluster, node: usize) -> bool {
    let since = cluster.now();
    cluster.set_owed_reply(node, OwedReply::AnswerOrRefusal);
    (0..WRITES).for_each(|_| _ = cluster.set(node, SMALL_BYTES).unwrap());
    cluster.pass(SETTLE_TIME).unwrap();
    cluster.answered(since).len() == WRITES
}

/// Crashes random nodes. A survivor's diagnosis must say correctly whether it serves. If it advises starting some
/// nodes, that must restore service.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn starting_the_nodes_that_a_diagnosis_names_restores_service() {
    let mut recoveries = 0;
    for seed in 0..48 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = rng.usize(3..=5);
        let mut conditions = Conditions::new(nodes, Links::switched(1_000).profile());
        (conditions.seed, conditions.layout) =
            (seed, Layout::new(3, 3).ok().filter(|_| seed % 2 == 1));
        let mut cluster = Cluster::new(conditions);
        cluster.form(if seed % 3 == 2 { Mode::Eventual } else { Mode::Strong }).unwrap();
        assert_eq!(
            diagnose(&cluster, 0).situation.split(',').next().unwrap(),
            format!("In sync with {} peers", nodes - 1)
        );
        let mut down = Vec::from_iter(0..nodes);
        rng.shuffle(&mut down);
        let running = down.split_off(rng.usize(1..nodes));
        let observer = running[0];
        down.iter().for_each(|node| cluster.crash(*node));
        cluster.pass(SETTLE_TIME).unwrap();
        let diagnosis = diagnose(&cluster, observer);
        assert_eq!(
            diagnosis.is_serving(),
            serves(&mut cluster, observer),
            "seed {seed}: {diagnosis}"
        );
        // The advice is to start any `count` of the `named` nodes.
        let Some(Action::Start(count, mut named)) = diagnosis.action.clone() else {
            assert_eq!(diagnosis.service, Service::Degraded, "seed {seed}: {diagnosis}");
            continue;
        };
        assert!(named.iter().all(|it| down.contains(&index_of(*it))), "seed {seed}: {diagnosis}");
        rng.shuffle(&mut named);
        named[..count].iter().for_each(|it| cluster.bring_back(index_of(*it)).unwrap());
        cluster.pass(SETTLE_TIME).unwrap();
        let after = diagnose(&cluster, observer);
        assert!(
            after.is_serving() && serves(&mut cluster, observer),
            "seed {seed}: {diagnosis} Then: {after}"
        );
        recoveries += 1;
    }
    assert!(recoveries > 0);
}
