//! What clients see while the laptops return to a cluster in strong mode.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use super::model::{Model, ask, texts};
use super::{
    PARTITIONED, SERVERS, assert_no_orphans, await_return, disconnect_laptops, reconnect, start,
    switch_without_laptops,
};
use crate::common::fleet::{Fleet, await_mode, pipeline};
use crate::common::{Reply, eventually};

const JOBS: usize = 12_000;

/// A client's pause between rounds, which leaves CPU time for other tests.
const PAUSE: Duration = Duration::from_millis(2);

/// Repeats `round` until `action` has ended on another thread.
fn repeat_during(action: impl FnOnce() + Send, mut round: impl FnMut()) {
    thread::scope(|scope| {
        let action = scope.spawn(action);
        while !action.is_finished() {
            round();
            thread::sleep(PAUSE);
        }
    });
}

fn return_together(fleet: &mut Fleet) {
    reconnect(&fleet.nodes[SERVERS..]);
    await_return(fleet, "strong");
}

/// Kills `n3` as soon as a server holds some of its writes. Then both laptops return with the same writes.
fn return_with_a_crash(fleet: &mut Fleet) {
    fleet.nodes[4].end();
    let (servers, laptops) = fleet.nodes.split_at_mut(SERVERS);
    laptops[0].end();
    let cells = || servers.iter().map(|it| it.status()["cells"].as_u64().unwrap()).max().unwrap();
    let before = cells();
    laptops[0].start_again(&[]);
    eventually("the first jobs at a server", || (cells() >= before + 100).then_some(()));
    laptops[0].kill();
    laptops.iter_mut().for_each(|laptop| laptop.start_again(&[]));
    await_return(fleet, "strong");
}

/// Both laptops hold the same offline pushes, and a worker at a server pops while they return.
fn deliver_jobs(layout: &[&str], bring_back: fn(&mut Fleet)) {
    let mut fleet = start(layout);
    disconnect_laptops(&mut fleet);
    let jobs: BTreeSet<_> = (0..JOBS).map(|job| format!("{job:0100}")).collect();
    pipeline(&fleet.nodes[3], jobs.iter().map(|job| format!("RPUSH jobs {job}")));
    eventually("the jobs at the other laptop", || {
        (fleet.nodes[4].ask(&["LLEN", "jobs"]) == Reply::Integer(JOBS as i64)).then_some(())
    });
    switch_without_laptops(&fleet);

    let (mut worker, mut delivered) = (fleet.nodes[0].client(), Vec::new());
    let mut pop = || texts(ask(&mut worker, "LPOP jobs 1000"));
    repeat_during(|| bring_back(&mut fleet), || delivered.extend(pop().unwrap_or_default()));
    // A laptop answers only once its own writes have merged.
    for laptop in &fleet.nodes[SERVERS..] {
        ask(&mut laptop.client(), "LLEN jobs");
    }
    delivered.extend(std::iter::from_fn(pop).flatten());
    assert_eq!(delivered.len(), JOBS, "deliveries");
    assert_eq!(jobs.difference(&delivered.into_iter().collect()).count(), 0, "lost jobs");
    assert_no_orphans(&fleet);
}

#[test]
fn each_job_is_delivered_once() {
    deliver_jobs(&[], return_together);
}

#[test]
fn each_job_is_delivered_once_with_shards() {
    deliver_jobs(PARTITIONED, return_together);
}

#[test]
fn each_job_is_delivered_once_despite_a_crash() {
    deliver_jobs(&[], return_with_a_crash);
}

#[test]
fn each_job_is_delivered_once_despite_a_crash_with_shards() {
    deliver_jobs(PARTITIONED, return_with_a_crash);
}

/// The only client gets the replies of one Redis on one connection: offline, during the return and after it.
fn work_through_the_return(layout: &[&str]) {
    let (mut fleet, model) = (start(layout), Model::start());
    disconnect_laptops(&mut fleet);
    // These make the return last for several of the client's commands.
    let ballast: Vec<_> = (0..2_000).map(|it| format!("HSET ballast {it} {it:0600}")).collect();
    model.write(&fleet.nodes[3], &ballast.join(";"));
    let (mut laptop, mut redis, mut number) = (fleet.nodes[3].client(), model.client(), 0);
    let mut round = || {
        number += 1;
        let earlier = number - 20;
        let commands = format!(
            "INCR count; SET key:{number} v; DEL key:{earlier}; RPUSH list {number}; \
             LRANGE list -3 -1; SADD set {number}; SREM set {earlier}; SCARD set"
        );
        for command in commands.split(';') {
            let (got, wanted) = (ask(&mut laptop, command), ask(&mut redis, command));
            assert_eq!(got, wanted, "{command} in round {number}");
        }
    };
    (0..50).for_each(|_| round());
    switch_without_laptops(&fleet);
    let bring_back = || {
        reconnect(&fleet.nodes[SERVERS..]);
        fleet.nodes.iter().for_each(|node| await_mode(node, "strong"));
    };
    repeat_during(bring_back, &mut round);
    (0..10).for_each(|_| round());
    await_return(&fleet, "strong");
    model.await_equal(&fleet.nodes);
    assert_no_orphans(&fleet);
}

#[test]
fn a_laptops_client_sees_one_redis() {
    work_through_the_return(&[]);
}

#[test]
fn a_laptops_client_sees_one_redis_with_shards() {
    work_through_the_return(PARTITIONED);
}
