//! A running node: drives the protocol with real clocks, links and random numbers.
//!
//! Each input (a client's batch, a peer's frame, a link change, a timer) is handled under its shard's lock, and the
//! output is flushed before the lock is released. `replica/guard.rs` has the rules.
//!
//! A [`Node`] is a facade over these parts, lowest first. Each owns its state and imports only parts before it.
//!
//! - `config`: a node's settings. `rpc`: the messages between servers.
//! - `host`: per-node state: identity, clock, links, failure detection, the memory budget.
//! - `replica`: per-shard state (lock, journal and timers), and the list of a node's replicas.
//! - `placement`: which replicas a node holds, and its route to every shard.
//! - `requests`: the single entry point for tasks, and waiting for their replication.
//! - `admin`: status, members, mode, readiness, backup and recovery.
//! - `watch`: follows the keys of all shards.
//! - `redis`: the state that a cluster's Redis listeners share.
//! - `measure`: probes for `compare --attach`, and the dashboard's view.
//! - `node`: starts and stops the parts.
//! - `cluster`: a handle on all members, for the dashboard and FaceTwit.

pub(crate) mod admin;
mod cluster;
pub(crate) mod config;
pub(crate) mod host;
pub(crate) mod measure;
mod node;
pub(crate) mod placement;
pub(crate) mod redis;
pub(crate) mod replica;
pub(crate) mod requests;
pub(crate) mod rpc;
pub(crate) mod watch;

// Some of these names say little without their paths:
//
// - `About` and `Made` are a backup's metadata and summary, and `check` verifies a backup.
// - `Exact` is a byte string in JSON.
// - `GaveWay` says why a node stopped as the duplicate of another.
// - `Opinion` is one peer's hashes in an `Agreement`.
// - `examine` checks a data directory.
pub use crate::net::LinkFault;
pub use crate::protocol::cluster::layout::{Layout, LayoutError};
pub use crate::protocol::lifecycle::restore::Restored;
pub use crate::protocol::model::conflict::Omitted;
pub use crate::storage::Stopped;
pub use admin::backup::{
    About, Backup, BackupRefused, Made, MakeError, Restore, RestoreError, check, make_directory,
};
pub use admin::levels::{MemberLevel, ShardLevel, WireStatus};
pub use admin::members::{LeaveError, MemberError, MemberState, MemberStatus};
pub use admin::mode::{AbsentMember, StrongStatus, SwitchOptions, SwitchReport, VoterStatus};
pub use admin::orphans::{Exact, OrphanStatus};
pub use admin::partitioned::notices::{NoticeKind, ShardNotice};
pub use admin::partitioned::status::{
    NodeShare, ReplicaRole, ReplicaStatus, ShardStatus, ShardsStatus,
};
pub use admin::status::{
    Blocker, Collection, PeerStatus, Security, Status, StorageStatus, SyncStatus,
};
pub use cluster::{
    Cluster, Conflict, ConflictWrite, Conflicts, Link, LocalOptions, Peer, Presence,
};
pub(crate) use cluster::{KeyCopy, Likeness};
pub use config::error::StartError;
pub use host::counters::MessageCount;
pub use host::detect::Liveness;
pub use host::stopping::GaveWay;
pub use measure::faults::FaultError;
pub use node::Node;
#[cfg(test)]
pub(crate) use node::tests::race_with_resync;
pub use replica::queries::{Agreement, Opinion};
pub use rpc::member::{Inspection, Outcome, PeerError, Version};

// A node's low-level building blocks. Programs should use `Builder` and `Db` instead.
#[doc(hidden)]
pub use {
    config::{NodeConfig, Observer, StorageConfig},
    host::identity::examine,
    host::listeners::Listener,
    replica::guard::ShardGuard,
};
