//! Why a measurement fails.

use std::time::Duration;

use crate::net::IdentityError;
use crate::server::StartError;

/// Why a run could not be made.
#[derive(Debug, thiserror::Error)]
pub enum MeasureError {
    /// A node did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// No keys could be made.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Strong mode did not begin.
    #[error("after {LINKING_TIME_MAX:?} strong mode had not begun at all nodes")]
    NotOpened,
    /// The nodes did not find each other.
    #[error("after {LINKING_TIME_MAX:?} only {linked} of {wanted} links were up")]
    NotLinked {
        /// Links that were up.
        linked: usize,
        /// Links that there should be.
        wanted: usize,
    },
}

/// How long linking may go without progress.
pub(in crate::lab) const LINKING_TIME_MAX: Duration = Duration::from_secs(60);
