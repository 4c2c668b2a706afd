//! The experiments of `quorumor compare`: how long a write takes to reach every peer, and what that costs.
//!
//! The stages are `plan`, `results`, `run`, `summary`, `questions` and `output`, and each imports only those before it.
//! They are the same for every strategy, link and cluster size, over real QUIC links or in virtual time.
//!
//! A run's load depends only on its parameters and seed, and no write is dropped from the statistics because it was
//! slow. The modules that other programs use are re-exported here.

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
