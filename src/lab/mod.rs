//! Experiments: when did every peer have a write, and what did that cost?
//!
//! A comparison passes through four stages, each in a folder: `plan`, `run`, `summary` and `output`. They are the same
//! for every strategy, link and cluster size, over real QUIC links or in virtual time. `peak` measures throughput
//! instead, with nodes as processes.
//!
//! The load of a run follows from its parameters and seed alone, and no write is dropped from the statistics because
//! it was slow. The modules that programs use are re-exported here.

mod error;
mod format;
pub(crate) mod output;
pub(crate) mod peak;
pub(crate) mod plan;
pub(crate) mod run;
pub(crate) mod summary;

pub use output::report;
pub use plan::{config, placement, workload};
pub use run::{cluster, parallel, record, simulated};
pub use summary::{availability, baseline, result, statistics, theory, threshold};
