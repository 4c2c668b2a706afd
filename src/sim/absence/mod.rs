//! Members that leave and return, checked against a model of the manual's merge rules.
//!
//! A `lan` has servers in an office, and laptops that move between it and other places. The `oracle` observes which
//! writes a replica had seen when it ran a command. From that and the `command` alone, the `model` predicts the reply
//! and the data. A key's `history` compares them with the cluster's, and checks the order of strong mode.
//!
//! The comparison is exact, with or without mode switches. Only a key of which a replica has forgotten something
//! past the backlog is held to the weaker `bounds`. `random` draws the histories of `quorumor simulate`.
//! `progress` says which requests must be answered, and which switches must finish.
//!
//! `losses` knows no merge rule. It compares the cluster with one `redis`, and demands a conflict or an orphan for what
//! is lost. Histories with commands that the `model` lacks have only this check and `progress`.
//!
//! A history in which two strong clusters meet ends there, with a check of their verdicts (`Lan::reunite`).
//!
//! Left out: streams, scripts, two open requests on one key, and commands within seconds of their key's expiry.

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
mod stories_tests;
#[cfg(test)]
mod switch_tests;
#[cfg(test)]
mod types_tests;

pub(crate) use oracle::Coverage;
pub(crate) use random::{SCENARIOS, Scenario, run};
