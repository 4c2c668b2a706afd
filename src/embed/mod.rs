//! The embedding API, which the crate root re-exports.
//!
//! It adds no replication logic. It gives the server's operations typed results, makes reads follow the
//! cluster's mode, and ties a node and its listeners to one lifetime.
//!
//! - `builder`: settings and start-up. `joined`, `inviter`: creating, joining and inviting with a code.
//! - `db`: the running node: waiting, the mode switch, closing.
//! - `client`: typed commands. `batch`: several sets and deletes as one write. `value`: whole values, and serde types.
//! - `replica`: the handle that sends operations to one member, and makes them wait while that member is loading its
//!   data.
//! - `scan`, `watch`: the streams of keys and of changes, built on `items`.
//! - `error`: the error type, and how the server's refusals map to it.

mod batch;
mod builder;
mod client;
mod db;
mod error;
mod inviter;
mod items;
pub(crate) mod joined;
pub(crate) mod password;
mod replica;
mod scan;
mod value;
mod watch;

pub use batch::Batch;
pub use builder::Builder;
pub(crate) use builder::{INITIAL_VOTERS, PEER_PORT};
pub use client::{Client, Receipt};
pub(crate) use db::DRAIN_TIMEOUT;
pub use db::Db;
pub use error::Error;
pub use scan::{Entries, Scan};
pub use value::{Entry, Value};
pub use watch::{Change, Event, Mirror, Watch};
