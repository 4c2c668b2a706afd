//! The scenarios and checkers for partitioned clusters. They run in the same [`World`](super::world::World) as
//! unpartitioned ones.
//!
//! - `scenario` generates a `script`, the description of one run, from a seed. `trial` runs the script and returns the
//!   result.
//! - `clients` send pipelines. The `operator` drains and retires nodes, and switches the mode.
//! - `check` has the invariants. A [`Defect`] is an injected bug, which shows that a check can fail.
//! - [`traffic()`] counts messages per write in clusters of up to thousands of nodes.
//!
//! Left out: nodes without a data directory, and expiry.

mod check;
mod clients;
mod operator;
mod scenario;
mod script;
mod traffic;
mod trial;

pub use super::defect::Defect;
pub use scenario::{SCENARIOS, Scenario};
pub use traffic::{Traffic, TrafficError, traffic};
