//! Partitioned clusters of real processes.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

mod common;

#[path = "shards/absence.rs"]
mod absence;
#[path = "shards/backup.rs"]
mod backup;
#[path = "shards/cluster_clients.rs"]
mod cluster_clients;
#[path = "shards/commands.rs"]
mod commands;
#[path = "shards/dashboard.rs"]
mod dashboard;
#[path = "shards/embedded.rs"]
mod embedded;
#[path = "shards/fleet.rs"]
mod fleet;
#[path = "shards/lab.rs"]
mod lab;
#[path = "shards/operations.rs"]
mod operations;
#[path = "shards/operator.rs"]
mod operator;
#[path = "shards/recover.rs"]
mod recover;
#[path = "shards/resize.rs"]
mod resize;
#[path = "shards/salvage.rs"]
mod salvage;
#[path = "shards/status.rs"]
mod status;
#[path = "shards/storage.rs"]
mod storage;
