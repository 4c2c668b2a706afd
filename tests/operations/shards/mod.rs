//! Partitioned clusters of real processes.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

mod absence;
mod backup;
mod cluster_clients;
mod commands;
mod dashboard;
mod embedded;
mod lab;
mod mirror;
mod operations;
mod operator;
mod recover;
mod resize;
mod salvage;
mod status;
mod storage;
