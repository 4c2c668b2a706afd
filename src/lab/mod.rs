//! The experiments of `quorumor compare`: how long a write takes to reach every peer, and what that costs.
//!
//! The lab has six stages, and each imports only those before it:
//!
//! 1. `plan` expands the flags into experiments, and generates their load.
//! 2. `results` defines what a run records, and computes its metrics.
//! 3. `run` performs one run of one experiment.
//! 4. `summary` combines the runs of each experiment into a row of the report.
//! 5. `questions` has the named comparisons, such as `compare failover`, and words their conclusions.
//! 6. `output` writes the reports.
//!
//! The stages are the same for every strategy, link and cluster size, over real QUIC links or in virtual time.
//!
//! A run's load depends only on its parameters and seed, and no write is dropped from the statistics because it was
//! slow.

mod error;
pub(crate) mod format;
pub(crate) mod output;
pub(crate) mod plan;
pub(crate) mod questions;
pub mod results;
pub mod run;
pub(crate) mod summary;
mod table;
