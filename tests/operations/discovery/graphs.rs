//! Random link graphs with one-way cuts, between real nodes.

#![allow(clippy::print_stdout, reason = "a failed test shows its graph")]

use std::path::Path;

use super::unlinked::lan;
use crate::common::{eventually, succeed};

const MACHINES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Keeps a random tree, and cuts each other link with a probability of 3/4: in one direction, the other, or both.
fn every_node_serves(seed: u64) {
    let (mut world, mut random) = (lan(&MACHINES), fastrand::Rng::with_seed(seed));
    let parents: Vec<_> = (0..5_usize).map(|at| at.saturating_sub(random.usize(1..=2))).collect();
    let cut = |from: usize, to: usize| {
        let rules = format!(
            "add table ip cuts; add chain ip cuts in {{ type filter hook input priority 0; }}; \
             add rule ip cuts in ip saddr 10.77.0.{} drop",
            from + 1
        );
        println!("seed {seed}: {} cannot send to {}", MACHINES[from], MACHINES[to]);
        succeed(world.on(MACHINES[to], Path::new("nft")).arg(rules));
    };
    for (one, parent) in parents.iter().enumerate() {
        for other in (0..one).filter(|other| other != parent) {
            [(one, other), (other, one)]
                .into_iter()
                .filter(|_| random.bool())
                .for_each(|it| cut(it.0, it.1));
        }
    }
    let layout = if seed.is_multiple_of(2) { "--shards=4" } else { "--voters=5" };
    world.start("a", "secret", &["--consistency=strong", layout]);
    for (machine, parent) in MACHINES.iter().zip(&parents).skip(1) {
        let peer = format!("--peer=10.77.0.{}", parent + 1);
        world.start(machine, "secret", &["--consistency=strong", layout, &peer]);
    }
    world.meet(&MACHINES);
    for (at, machine) in MACHINES.iter().enumerate() {
        eventually("a write", || {
            (world.ask(machine, &format!("SET {machine} x")) == "+OK").then_some(())
        });
        let read = || world.ask(MACHINES[(at + 2) % 5], &format!("EXISTS {machine}"));
        assert_eq!(eventually("a read", || Some(read()).filter(|it| !it.starts_with('-'))), ":1");
    }
}

#[test]
fn every_node_of_a_connected_graph_serves() {
    let seeds = std::env::var("QUORUMOR_TEST_SEEDS").map_or(2, |it| it.parse().unwrap());
    (0..seeds).for_each(every_node_serves);
}
