//! Running Quorumor: the command line, discovery, membership, storage, recovery, upgrades and embedding.

#[macro_use]
#[path = "../common/harness.rs"]
mod harness;

mod amounts;
mod backup;
mod class;
mod cli;
mod clocks;
#[path = "../common/mod.rs"]
mod common;
mod conflicts;
mod convergence;
mod dashboard;
mod discovery;
mod durability;
mod embed;

mod facetwit;
mod faults;
mod fill;
mod input;
mod install;
mod members;
mod merges;
mod metrics;
mod operator;
mod promises;
mod recover;
mod salvage;
mod shards;
mod stalls;
mod stopping;
mod toggle;
mod undo;
mod upgrade;
#[path = "../common/web.rs"]
mod web;
