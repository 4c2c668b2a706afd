//! The result of one `compare --peak` run, in which clients send as fast as they get replies, as stored in the JSON
//! report.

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
    /// The measured rate, on a machine whose cores all nodes and clients share.
    pub(in crate::lab) ops_per_second: f64,
    /// The CPU time of the nodes' busiest thread, or `None` if the system does not report it.
    pub(in crate::lab) busiest_thread_seconds: Option<f64>,
    /// The operations divided by `busiest_thread_seconds`. It estimates the rate if each thread had a core of its own.
    pub(in crate::lab) projected_ops_per_second: Option<f64>,
    /// The convergence times of sampled writes. There are no samples if each key has one copy.
    pub(in crate::lab) convergence_ms: Summary,
    /// Whether all replicas of each shard had the same data after the load.
    pub(in crate::lab) replicas_equal: bool,
    /// The share of the machine's cores that other processes took.
    pub(in crate::lab) others_percent: Option<f64>,
}

impl Run {
    /// Whether the replicas ended up equal, and every sampled write reached all of them.
    pub(in crate::lab) fn has_converged(&self) -> bool {
        self.replicas_equal && self.convergence_ms.censored == 0
    }
}
