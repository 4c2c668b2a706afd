//! Turns the records of runs into rows, answers and verdicts. Every figure is computed here.

pub mod availability;
pub mod baseline;
pub(crate) mod challenge;
pub(super) mod convergence;
pub(super) mod criteria;
pub(super) mod distributions;
pub(super) mod extras;
pub(crate) mod finished;
pub(super) mod inversions;
pub(crate) mod layouts;
pub(super) mod lists;
pub(super) mod method;
pub(super) mod plots;
pub(super) mod question;
pub(crate) mod ratios;
pub mod result;
pub(crate) mod row;
pub(super) mod saturation;
pub(crate) mod saved;
pub(super) mod sentence;
pub(crate) mod staleness;
pub mod statistics;
pub mod theory;
pub mod threshold;
pub(super) mod warnings;
pub(super) mod workloads;
