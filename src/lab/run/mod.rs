//! Runs one `Point` (one combination of a comparison's parameters), and records what happens to each write.
//!
//! `driver` and `clients` run it on a `testbed` in this process, whose nodes are real (`cluster`) or `simulated`.
//! `attached` measures a cluster that already runs, `outside` other stores that speak the Redis protocol, and `program`
//! nodes that the user wrote. `explain` gathers the evidence for why a run took its time, and
//! `history` the reads and writes that are checked for linearizability.
//!
//! Two other measurements live here too: `peak` finds the highest throughput, and `link_test` measures a cluster's
//! network.

pub(crate) mod attached;
pub(super) mod clients;
pub(crate) mod cluster;
pub(super) mod driver;
mod explain;
mod fault_watch;
mod history;
pub(crate) mod link_test;
pub(super) mod observations;
pub(crate) mod outages;
pub(crate) mod outside;
pub mod parallel;
pub(crate) mod peak;
pub(crate) mod program;
mod readers;
pub(crate) mod simulated;
pub(super) mod testbed;
