//! The scenarios and checkers for partitioned clusters, which run in the same [`World`](super::world::World) as others.
//!
//! - `scenario` generates a `script` from a seed; `trial` runs it and returns the result.
//! - `clients` send pipelines; the `operator` drains and retires nodes, and switches the mode.
//! - `check` has the invariants; a [`Defect`] shows that each can fail.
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
