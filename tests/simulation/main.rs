//! Damaged and hostile messages between shards, in virtual time.

mod messages;
#[cfg(target_os = "linux")]
#[path = "../common/rerun.rs"]
mod rerun;
