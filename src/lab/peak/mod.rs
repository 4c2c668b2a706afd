//! `compare --peak`: the highest throughput of a cluster, and the convergence time at that load.
//!
//! Nodes on one machine share its cores, so more of them cannot be faster there. They run as processes, and the CPU time
//! of the busiest thread gives a projection for a core per thread. `tests/bench/projection.py` checks that projection.
//!
//! - `plan`: the clusters and their requests.
//! - `nodes`, `clients`, `run`: one measurement.
//! - `report`, `sentence`: its results. The page is in `output::html::peak`.

mod clients;
mod nodes;
pub(crate) mod plan;
pub(crate) mod report;
pub(crate) mod run;
pub(super) mod sentence;
