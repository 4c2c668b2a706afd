//! Runs one `Point` (one combination of a comparison's parameters), and records what happens to each write.
//!
//! `driver` and `clients` use a `testbed` of real or simulated nodes. `attached` measures peers that already run,
//! `outside` other stores, and `program` nodes that the user wrote.

pub(crate) mod attached;
pub(super) mod clients;
pub mod cluster;
pub(super) mod driver;
pub(crate) mod link_test;
pub(super) mod observations;
pub(crate) mod outages;
pub(crate) mod outside;
pub mod parallel;
pub(crate) mod peak;
pub(crate) mod program;
mod readers;
pub mod simulated;
pub(super) mod testbed;
