//! What one run of a lab experiment records, and the figures that follow from it. Many of these types are stored in the
//! JSON reports.
//!
//! - `record` collects the times of each write during a run, and evaluates them.
//! - `run` has a finished run with all its results, as JSON stores it.
//! - `measures` has the figures that only some experiments produce.
//! - `explanation` says why a run took its time, and `faults` what a failure or a partition did.
//! - `linearizability` checks a history of reads and writes.
//!
//! Most other modules compute the one kind of figure that they are named after.

pub mod availability;
pub(crate) mod challenge;
pub(super) mod convergence;
pub(super) mod explanation;
pub(super) mod faults;
pub(super) mod footprint;
pub(super) mod hosts;
pub(super) mod inversions;
pub(super) mod linearizability;
pub(super) mod lost_write;
pub(super) mod measures;
pub(crate) mod network;
pub(crate) mod note;
pub(super) mod peak;
pub mod placement;
pub(super) mod plots;
pub(crate) mod record;
pub(crate) mod run;
pub(super) mod saturation;
pub(crate) mod staleness;
pub(crate) mod statistics;
pub(crate) mod theory;
pub(super) mod traffic;
pub(crate) mod verdict;
