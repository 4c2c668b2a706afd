//! The protocol and the simulator as a crate root of their own, which compiles much faster than the library.
//!
//! It has their unit tests, and runs one seed of any scenario. See `docs/development.md`.

#![allow(dead_code, unused_imports, reason = "the server and the lab use the rest")]

#[path = "../src/lock.rs"]
mod lock;
#[path = "../src/msgpack/mod.rs"]
mod msgpack;
#[path = "../src/protocol/mod.rs"]
pub mod protocol;
#[path = "../src/sim/mod.rs"]
pub mod sim;
#[path = "../src/text.rs"]
mod text;

/// `QUORUMOR_TEST_RUN='SCENARIO SEED [NODES]'` chooses the run. A failure prints its trace.
#[test]
fn one_seed() {
    let run = std::env::var("QUORUMOR_TEST_RUN").unwrap_or("log 1".to_owned());
    let mut words = run.split_whitespace();
    let scenario = sim::catalog::AnyScenario::named(words.next().expect("a scenario's name"));
    let seed = words.next().map_or(1, |it| it.parse().expect("a seed"));
    let nodes = words.next().map(|it| it.parse().expect("a number of nodes"));
    let mut story = sim::story::Story::default();
    let (verdict, _) = scenario.expect("a scenario").run(seed, nodes, Some(&mut story));
    if let Some(fault) = verdict.fault {
        panic!("{}{fault}", story.text());
    }
}
