//! Toggling the mode changes no data: three servers switch while two laptops are away and keep writing.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

mod clients;
mod data;
mod model;

use crate::common::NodeProcess;
use crate::common::fleet::{Fleet, await_highest_level, await_mode, run, switch};
use crate::operator::attach::await_links;

/// The nodes `n0` to `n2` are the servers, and `n3` and `n4` the laptops.
const SERVERS: usize = 3;

/// Every node holds every shard, so the laptops can write any key offline.
const PARTITIONED: &[&str] = &["--shards=2", "--replicas=5"];

fn start(layout: &[&str]) -> Fleet {
    let flags = [layout, &["--allow-faults", "--conditional-writes=local"]].concat();
    let fleet = Fleet::start(SERVERS + 2, &flags);
    await_links(&fleet.nodes);
    if !layout.is_empty() {
        fleet.await_rest();
    }
    fleet.await_ready();
    fleet.nodes.iter().for_each(await_highest_level);
    fleet
}

/// Cuts the laptops off from the servers, but not from each other. A laptop's restart ends its cuts.
fn disconnect_laptops(fleet: &mut Fleet) {
    run(&fleet.nodes[0], &["status", "--wait-converged=50s"]);
    let (servers, laptops) = fleet.nodes.split_at_mut(SERVERS);
    // `link cut` can wait 10 s for a peer that still seems linked.
    servers.iter_mut().for_each(NodeProcess::end);
    await_links(laptops);
    change_links("cut", laptops);
    servers.iter_mut().for_each(|server| server.start_again(&[]));
    await_links(servers);
}

fn reconnect(laptops: &[NodeProcess]) {
    change_links("heal", laptops);
}

/// Changes the laptops' links to the servers all at once.
fn change_links(action: &str, laptops: &[NodeProcess]) {
    std::thread::scope(|scope| {
        for laptop in laptops {
            for server in (0..SERVERS).map(|at| format!("n{at}")) {
                scope.spawn(move || run(laptop, &["link", action, laptop.name(), &server]));
            }
        }
    });
}

fn switch_without_laptops(fleet: &Fleet) {
    switch(&fleet.nodes[0], &["strong", "--without=n3,n4"]);
}

/// Waits until all five nodes are linked, serve in `mode` and hold the same writes.
fn await_return(fleet: &Fleet, mode: &str) {
    await_links(&fleet.nodes);
    fleet.nodes.iter().for_each(|node| await_mode(node, mode));
    run(&fleet.nodes[0], &["status", "--wait-converged=50s"]);
}

fn assert_no_orphans(fleet: &Fleet) {
    for node in &fleet.nodes {
        assert_eq!(run(node, &["orphans"]), "no orphans at this peer\n", "at {}", node.name());
    }
}
