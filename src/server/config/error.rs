//! Why a node could not start.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::net::{IdentityError, NetError};
use crate::storage::{Stopped, StorageError};

/// Why a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Other machines could reach the node, and it has no secret.
    #[error(
        "{listen} can be reached by other machines, but there is no cluster secret: make one with \
         `quorumor node --create` (or `quorumor keygen FILE` and --secret-file FILE), or --join on later machines, or \
         listen on 127.0.0.1"
    )]
    NeedsSecret {
        /// The address to listen on.
        listen: SocketAddr,
    },
    /// The links cannot be set up.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The journal stopped before the start-up records were durable.
    #[error(transparent)]
    Stopped(#[from] Stopped),
    /// The identity in the data directory is damaged.
    #[error(
        "the identity in {path} is damaged: restore the directory from a backup, or move it away \
         and start with an empty one to sync from the peers"
    )]
    Identity {
        /// The directory.
        path: PathBuf,
    },
    /// The key of the node cannot be used.
    #[error(transparent)]
    Key(#[from] IdentityError),
    /// The system's random number generator failed.
    #[error("cannot get random numbers from the system: {0}")]
    Random(getrandom::Error),
}
