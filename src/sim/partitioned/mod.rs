//! A partitioned cluster in virtual time.
//!
//! Each simulated node drives `protocol::cluster`, a control shard and its data shards in the same way as
//! `server::partition` does. Links deliver in order or break, as QUIC does. A crash loses any part of the
//! journal's unsynced tail.
//!
//! - `scenario` draws a `script` from a seed; `trial` runs it and returns the verdict.
//! - `world` has the machines and `links`. A running machine is a `node`, with its `replica`s, its `router`
//!   and its `journal`.
//! - `clients` send pipelines and record the replies; the `operator` drains, retires and switches.
//! - `check` has the invariants; a [`Defect`] shows that each can fail.
//! - [`traffic()`] counts messages per write in clusters of up to thousands of nodes.
//!
//! Left out: nodes without a data directory, snapshots, disk errors, memory limits, expiry and clock skew.

mod check;
mod clients;
mod defect;
mod journal;
mod links;
mod node;
mod operator;
mod replica;
mod router;
mod scenario;
mod script;
mod traffic;
mod trial;
mod world;

pub use defect::Defect;
pub use scenario::{SCENARIOS, Scenario};
pub use traffic::{Traffic, TrafficError, traffic};
