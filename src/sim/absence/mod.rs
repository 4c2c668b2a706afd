//! Simulates members that leave and return, and checks the cluster against a model of the manual's merge rules.
//!
//! The simulated cluster (`lan`) has *servers*, which stay in an *office*, and *laptops*, which move between the office
//! and other places. A *history* is one run of commands, moves, restarts and mode switches. `random` generates the
//! histories of `quorumor simulate`. There are three checks:
//!
//! - **The merge rules.** `oracle` observes which writes a replica had seen when it ran a command. From that and the
//!   command alone, `model` predicts the reply and the data. `history` compares the predictions with the cluster's
//!   results, key by key, and checks that strong mode is linearizable. The comparison is exact, with or without mode
//!   switches, except in one case. A replica may have dropped some state of a key, such as a tombstone, that a member
//!   still needed: because the backlog was full, or because the member was restored from an old copy. Such a key only
//!   has to satisfy the weaker check in `bounds`.
//! - **No silent loss.** `losses` is independent of the merge rules. It compares the cluster with a model of a single
//!   Redis server (`redis`), and requires a conflict or an orphan for any lost data.
//! - **Progress.** `progress` says which requests must be answered, and which switches must finish.
//!
//! `command` lists the commands that `model` supports. Histories with other commands get only the last two checks. A
//! history in which two separate strong clusters meet ends there, with a check of the nodes' diagnoses
//! (`Lan::check_and_end_split`).
//!
//! `serial_tests` asks whether the merge rules themselves are right: whether one Redis server could give their
//! results.
//!
//! The checks do not cover streams, scripts, two pending requests on one key, or commands within seconds of their key's
//! expiry.

mod bounds;
mod command;
#[cfg(test)]
mod conflicts_tests;
#[cfg(test)]
mod expiry_tests;
mod history;
#[cfg(test)]
mod history_tests;
mod lan;
mod losses;
#[cfg(test)]
mod losses_tests;
mod model;
mod oracle;
mod progress;
mod random;
#[cfg(test)]
mod random_tests;
#[cfg(test)]
mod records_tests;
mod redis;
#[cfg(test)]
mod scripted_tests;
#[cfg(test)]
mod serial_tests;
#[cfg(test)]
mod switch_tests;
#[cfg(test)]
mod ttl_tests;
#[cfg(test)]
mod types_tests;

pub(crate) use oracle::Coverage;
pub(crate) use random::{SCENARIOS, Scenario, run};
