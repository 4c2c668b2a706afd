//! The result of one `compare --peak` run, as stored in the JSON report.

use serde::{Deserialize, Serialize};

use super::statistics::Summary;
use crate::lab::plan::peak::Setup;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Run {
    #[serde(flatten)]
    pub(in crate::lab) setup: Setup,
    pub(in crate::lab) reads: usize,
    pub(in crate::lab) writes: usize,
    pub(in crate::lab) seconds: f64,
    pub(in crate::lab) ops_per_second: f64,
    pub(in crate::lab) busiest_thread_seconds: Option<f64>,
    pub(in crate::lab) projected_ops_per_second: Option<f64>,
    /// The convergence times of sampled writes. There are no samples if each key has one copy.
    pub(in crate::lab) convergence_ms: Summary,
    pub(in crate::lab) replicas_equal: bool,
    /// The share of the machine's cores that other processes took.
    pub(in crate::lab) others_percent: Option<f64>,
}

impl Run {
    pub(in crate::lab) fn has_converged(&self) -> bool {
        self.replicas_equal && self.convergence_ms.censored == 0
    }
}
