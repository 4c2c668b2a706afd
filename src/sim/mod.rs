//! A deterministic simulator: it runs whole clusters in virtual time, from a seed, in one thread.
//!
//! The protocol owns no clock, socket or random source, so the simulator runs the same code as the server and supplies
//! virtual ones. It loses, duplicates and reorders messages, cuts links, pauses and kills nodes, and drops unsynced
//! writes. A seed decides everything, so a failure can be replayed.
//!
//! # From a seed to a result
//! 1. A `scenario` generates a `plan`: nodes, links, and timed *acts*, which are requests, faults and operator
//!    commands. It also has the shard layout (`--shards`) and any injected bug (`defect`). `variation` draws its wire
//!    level and its clocks. `partitioned` has the scenarios with a layout.
//! 2. A `world` is the simulated cluster. It executes the plan one event (a `happening`) at a time, in the order of its
//!    `schedule`. `network` delays or drops each message by the model that also shapes real links. `connect` decides
//!    when nodes notice that a link has come up or gone down.
//! 3. A running node is a `host`: a list of replicas that share one `disk`. Without a layout the list has one entry.
//!    `requests` parses clients' commands into tasks, some of them as scripts and transactions.
//! 4. A `trial` is a run under a checker. It drives the world and passes each step to `check` for eventual mode, to
//!    `strong_check` for a cluster with a log, or to `partitioned`. The last two check the `records` of the clients'
//!    requests and replies, using `linearizable`, `periods`, `single_writer`, `streams`, `pipelines` and `guarantees`.
//!    The result includes the command that replays the run, and `story` prints its trace.
//!
//! # Other kinds of run
//! - An `experiment` runs a world without checkers, to measure how fast writes spread among up to 10,000 nodes. `rig`
//!   lets `quorumor compare` drive such a world request by request.
//! - `absence` compares clusters whose members leave and return with a model of the merge rules, and `load` checks
//!   progress with large values on narrow links. Both control their world through `steering`.
//! - `detection` simulates failure detectors on their own, because the hosts of a world have none.
//!
//! # What must stay true
//! The same plan gives the same run on every machine: nothing depends on a real clock, on randomness other than the
//! seed's, or on the order of a hash map. Each checker can fail: `mutation_tests`, `strong_mutation_tests` and
//! [`partitioned::Defect`] inject bugs to show that.
//!
//! # What is left out
//! Damaged disks, snapshots, memory limits, clock drift, blocking commands, and processing time.
//!
//! Sources: a simulator as the second caller of the same code is FoundationDB's idea ("Testing Distributed Systems with
//! Deterministic Simulation", Wilson 2014); keeping the checkers separate from the simulated world is TigerBeetle's.

#![deny(clippy::disallowed_macros, clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod absence;
pub(crate) mod catalog;
pub mod check;
mod connect;
mod defect;
pub mod detection;
pub mod disk;
pub mod experiment;
mod guarantees;
pub mod happening;
mod host;
pub mod linearizable;
pub mod load;
#[cfg(test)]
mod mutation_tests;
mod network;
pub mod partitioned;
mod periods;
mod pipelines;
pub mod plan;
mod records;
mod requests;
pub(crate) mod rig;
pub mod scenario;
#[cfg(test)]
mod scenario_tests;
mod schedule;
mod single_writer;
mod sparse;
mod steering;
pub mod story;
mod streams;
mod strong_check;
#[cfg(test)]
mod strong_mutation_tests;
pub mod tally;
#[cfg(test)]
mod timing_tests;
pub mod trial;
pub mod turns;
mod variation;
pub mod world;

pub use network::Sending;
