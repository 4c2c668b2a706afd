//! Partitioned clusters of real processes.

mod common;

#[path = "shards/dashboard.rs"]
mod dashboard;
#[path = "shards/fleet.rs"]
mod fleet;
#[path = "shards/lab.rs"]
mod lab;
#[path = "shards/status.rs"]
mod status;
#[path = "shards/storage.rs"]
mod storage;
