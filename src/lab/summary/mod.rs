//! Groups the runs of `compare` into rows, one per configuration, and evaluates them: metrics, caveats, `--fail-if`
//! thresholds, ratios to a baseline, and what makes the difference between two rows.

pub(crate) mod baseline;
mod comparability;
pub(super) mod criteria;
pub(super) mod difference;
pub(super) mod distributions;
pub(crate) mod lecture;
pub(super) mod lists;
pub(super) mod method;
mod older;
pub(super) mod panel;
pub(crate) mod peak;
pub(super) mod ranking;
pub(crate) mod ratios;
pub(super) mod reasons;
pub(crate) mod row;
pub(crate) mod saved;
pub(super) mod sweep;
pub(crate) mod threshold;
pub(super) mod warnings;
