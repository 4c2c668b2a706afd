//! Tests a node's diagnosis during a switch that `--consistency` requests. The diagnosis must match which members are
//! down and whether a write succeeds, and following its advice must complete the switch.
//!
//! A `Fleet` is a set of numbered *machines*, each of which runs one node and has its own `--consistency` flag. The
//! advice in a diagnosis is its `Action`.

use super::operator_tests::Fleet;
use super::*;
use crate::protocol::diagnosis::{Action, Diagnoser, Diagnosis, Service};

/// Longer than a switch waits for an absent member.
const SETTLE_TIME: Duration = Duration::from_secs(15);

fn diagnose(fleet: &Fleet, machine: usize) -> Diagnosis {
    Diagnoser::new(fleet.shard(machine), None, fleet.cluster.now).conclude(None)
}

/// Follows the advice of the machine `advised` until it has none, and checks each diagnosis on the way. `down` has the
/// machines that are stopped. Returns the number of steps.
fn follow_advice(
    fleet: &mut Fleet,
    advised: usize,
    down: &mut Vec<usize>,
    rng: &mut fastrand::Rng,
) -> usize {
    for steps in 0..3 {
        fleet.cluster.advance(SETTLE_TIME);
        let diagnosis = diagnose(fleet, advised);
        assert_ne!(diagnosis.service, Service::Waiting, "{diagnosis}");
        let reply = fleet.cluster.try_write(fleet.nodes[advised], "key", "value");
        assert_eq!(reply.is_written(), diagnosis.is_serving(), "{diagnosis}: {reply:?}");
        // A step asks to start `count` of `nodes`, or to restart them with a new flag.
        let (count, nodes, flag) = match &diagnosis.action {
            None => {
                assert!(diagnosis.is_serving(), "{diagnosis}");
                return steps;
            }
            Some(Action::Start(count, nodes)) => (*count, nodes, None),
            Some(Action::Restart(count, nodes, to)) => (*count, nodes, Some(*to)),
            Some(_) => panic!("{diagnosis}"),
        };
        let is_named = |machine: &usize| nodes.contains(&Cluster::id(fleet.nodes[*machine]));
        let mut named = Vec::from_iter((0..fleet.nodes.len()).filter(is_named));
        assert!(
            flag.is_some() || named.iter().all(|it| down.contains(it)),
            "{diagnosis}, {down:?} are down"
        );
        rng.shuffle(&mut named);
        for machine in named.into_iter().take(count) {
            if !down.contains(&machine) {
                fleet.crash(machine);
            }
            down.retain(|it| *it != machine);
            fleet.flags[machine] = flag.or(fleet.flags[machine]);
            fleet.start(machine);
        }
    }
    panic!("the advice leads nowhere: {}", diagnose(fleet, advised));
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_advice_on_a_changed_flag_ends_the_wait() {
    let mut steps_followed = 0;
    for seed in 0..48 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let size = rng.usize(3..=5);
        let mut fleet = Fleet::new(size, None);
        let modes = [Mode::Strong, Mode::Eventual];
        // The cluster has switched up to twice before. Machine 0 then restarts with a flag for the other mode.
        let history = &modes[..rng.usize(..=2)];
        history.iter().for_each(|mode| {
            fleet.switch_mode(0, *mode);
            fleet.assert_healthy_in(*mode);
        });
        let to = modes[history.len() % 2];
        let mut down = Vec::from_iter((1..size).filter(|_| rng.u8(..3) == 0));
        down.iter().for_each(|machine| fleet.crash(*machine));
        fleet.crash(0);
        fleet.flags[0] = Some(to);
        fleet.start(0);
        steps_followed += follow_advice(&mut fleet, 0, &mut down, &mut rng);
        assert_eq!(fleet.shard(0).ledger().mode(), to, "seed {seed}: {}", diagnose(&fleet, 0));
    }
    assert!(steps_followed > 0);
}
