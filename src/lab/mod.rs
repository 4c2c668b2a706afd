//! Experiments: when did every peer have a write, and what did that cost?
//!
//! Its stages are `plan`, `results`, `run`, `summary`, `questions` and `output`, and each imports only those before it. They are the
//! same for every strategy, link and cluster size, over real QUIC links or in virtual time.
//!
//! The load of a run follows from its parameters and seed alone, and no write is dropped from the statistics because
//! it was slow. The modules that programs use are re-exported here.

mod error;
pub(crate) mod format;
pub(crate) mod output;
pub(crate) mod plan;
pub(crate) mod questions;
pub(crate) mod results;
pub(crate) mod run;
pub(crate) mod summary;
mod table;

pub use output::report;
pub use plan::{config, workload};
pub use results::{availability, placement, record, result, statistics, theory};
pub use run::{cluster, parallel, simulated};
pub use summary::{baseline, threshold};
