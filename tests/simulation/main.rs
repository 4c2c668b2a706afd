//! The protocol in virtual time. These tests need only CPU time, and no result depends on how much they get.

mod failover;
mod laptops;
mod messages;
mod pictures;
#[path = "../common/rerun.rs"]
mod rerun;
mod scenarios;
mod scripted;
