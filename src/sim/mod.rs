//! Whole clusters in virtual time, from a seed, in one thread.
//!
//! The protocol owns no clock, socket or random source, so the simulator runs the server's code with its own. It
//! loses, duplicates and reorders messages, cuts links, pauses and kills nodes, and drops unsynced writes. A seed
//! decides everything, so a failure can be replayed.
//!
//! # From a seed to a verdict
//! 1. A `scenario` draws a `plan`: nodes, links, requests and faults. `setup` adds the layout, the wire level and
//!    any injected `defect`. `partitioned` has the scenarios with a layout.
//! 2. A `world` carries the plan out, one `happening` at a time, in the order of its `schedule`. `network` decides
//!    the fate of each message by the model that also shapes real links, and `connect` when nodes notice.
//! 3. A running node is a `host`: a list of replicas that share one `disk`. Without a layout the list has one entry.
//!    `requests` parses clients' commands into tasks, some of them as scripts and transactions.
//! 4. A `trial` drives the world and shows each step to a judge: `check` for eventual mode, `judged` for a cluster
//!    with a log, or `partitioned`. The last two judge clients' `records`, with `linearizable`, `periods` and `kept`,
//!    a stream (`streams`), `pipelines` and `promises`. The result is a verdict with the command that replays the run; `story` is its trace.
//!
//! An `experiment` runs a world without checkers, to measure how fast writes spread among up to 10,000 nodes.
//! `absence` compares clusters whose members leave and return with a model of the merge rules, and `load` checks
//! progress with large values on narrow links; both use `steering`. `detection` runs
//! failure detectors alone, which the hosts of a world do not have.
//!
//! # What must stay true
//! The same plan gives the same run on every machine: no clock, no randomness but the seed's, no order of a hash
//! map. Each checker can fail: `broken`, `broken_log` and [`partitioned::Defect`] show that.
//!
//! # What is left out
//! Damaged disks, snapshots, memory limits, clock drift, blocking commands, and the time that handling takes.
//!
//! Sources: a simulator as the second caller of the same code is FoundationDB's idea ("Testing Distributed Systems
//! with Deterministic Simulation", Wilson 2014); checkers apart from the world that they judge are TigerBeetle's.

#![deny(clippy::disallowed_macros, clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod absence;
#[cfg(test)]
mod broken;
#[cfg(test)]
mod broken_log;
pub(crate) mod catalog;
pub mod check;
mod connect;
mod defect;
pub mod detection;
pub mod disk;
pub mod experiment;
pub mod happening;
mod host;
mod judged;
mod kept;
pub mod linearizable;
pub mod load;
mod network;
pub mod partitioned;
mod periods;
mod pipelines;
pub mod plan;
mod promises;
mod records;
mod requests;
pub(crate) mod rig;
pub mod scenario;
#[cfg(test)]
mod scenario_tests;
mod schedule;
mod setup;
mod sparse;
mod steering;
pub mod story;
mod streams;
pub mod tally;
#[cfg(test)]
mod timing_tests;
pub mod trial;
pub mod turns;
pub mod world;

pub use network::Sending;
