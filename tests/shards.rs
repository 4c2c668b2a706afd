//! Partitioned clusters of real processes.

mod common;

#[path = "shards/fleet.rs"]
mod fleet;
#[path = "shards/storage.rs"]
mod storage;
