//! The replication protocol as a deterministic state machine: see [`shard::Shard`]. `docs/tour.md` follows a write
//! through it.
//!
//! Its parts, lowest first, are `model`, `membership` and `profile`, `store`, `command`, `order`, `wire`, `transfer`,
//! `state`, `gossip`, `lifecycle`, `write`, `strong`, `shard`, `cluster` and `diagnosis`. A part imports only parts
//! before it.

#![deny(clippy::disallowed_macros, clippy::disallowed_methods, clippy::disallowed_types)]

pub(crate) mod cluster;
pub(crate) mod command;
pub(crate) mod diagnosis;
pub(crate) mod gossip;
pub(crate) mod lifecycle;
pub mod membership;
pub(crate) mod model;
pub(crate) mod order;
pub mod profile;
pub mod shard;
pub(crate) mod state;
pub mod store;
pub mod strong;
pub(crate) mod transfer;
pub(crate) mod wire;
mod write;

// The modules that the examples, tests and benchmarks import, from folders that are otherwise private.
pub use command::operation;
pub use lifecycle::roster;
pub use model::{cell, config, digest, id, stamp, time};
pub use wire::{boundary, codec, event, message};
