//! The embedding API, which the crate root re-exports.
//!
//! It adds no replication logic. It gives the server's operations typed results, makes reads follow the
//! cluster's mode, and ties a node and its listeners to one lifetime.
//!
//! - `builder`: settings and start-up.
//! - `db`: the running node: waiting, the mode switch, closing.
//! - `client`: typed commands.
//! - `replica`: sends an operation to a member, and holds it while that member loads.
//! - `scan`, `watch`: pages of keys, and the stream of changes.
//! - `error`: the error type, and how the server's refusals map to it.

mod builder;
mod client;
mod db;
mod error;
mod replica;
mod scan;
mod watch;

pub use builder::Builder;
pub(crate) use builder::{INITIAL_VOTERS, PEER_PORT};
pub use client::{Client, Receipt};
pub(crate) use db::DRAIN_TIME;
pub use db::Db;
pub use error::Error;
pub use scan::Scan;
pub use watch::{Change, Watch};
