//! The errors that keep a measurement run from finishing.

use std::time::Duration;

use crate::net::IdentityError;
use crate::server::StartError;

/// Why a run could not be made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    /// A node did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The cluster's secret or a node's keys could not be generated.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// An unpartitioned cluster did not settle in time. Usually strong mode had not begun at every node.
    #[error("after {LINKING_TIME_MAX:?} strong mode had not begun at all nodes")]
    NotOpened,
    /// The nodes did not find each other.
    #[error("after {LINKING_TIME_MAX:?} only {linked} of {wanted} links were up")]
    NotLinked {
        /// The number of links that were up, each counted at both of its ends.
        linked: usize,
        /// The number of links expected, counted likewise.
        wanted: usize,
    },
    #[error("cannot make a temporary data directory: {0}")]
    Directory(#[from] std::io::Error),
    #[error(
        "after {FORMING_TIME_MAX:?} the shards were not all placed and open: use fewer --shards or \
         --nodes, or a faster profile"
    )]
    NotFormed,
    #[error("the keys could not be stored before the load: lower --values or --rate")]
    NotLoaded,
    #[error("interrupted")]
    Interrupted,
}

/// How long the lab waits for a new cluster's nodes to link. `compare --peak` also uses it for each step of its set-up.
pub(in crate::lab) const LINKING_TIME_MAX: Duration = Duration::from_secs(60);

/// The time limit of each step before the load: forming the cluster, storing a workload's keys, or adding a node.
pub(in crate::lab) const FORMING_TIME_MAX: Duration = Duration::from_secs(60);
