//! The errors that keep a measurement run from starting.

use std::time::Duration;

use crate::net::IdentityError;
use crate::server::StartError;

/// Why a run could not start.
#[derive(Debug, thiserror::Error)]
pub enum MeasureError {
    /// A node did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The cluster's secret or a node's keys could not be generated.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Strong mode did not begin at all nodes in time.
    #[error("after {LINKING_TIME_MAX:?} strong mode had not begun at all nodes")]
    NotOpened,
    /// The nodes did not find each other.
    #[error("after {LINKING_TIME_MAX:?} only {linked} of {wanted} links were up")]
    NotLinked {
        /// The number of links that were up.
        linked: usize,
        /// The number of links expected.
        wanted: usize,
    },
}

/// How long the lab waits while a cluster's nodes make no progress in connecting to each other.
pub(in crate::lab) const LINKING_TIME_MAX: Duration = Duration::from_secs(60);
