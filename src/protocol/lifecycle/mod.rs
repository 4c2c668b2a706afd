//! The lifecycle of members and of data.
//!
//! - Members: `roster` lists them, and `startup` takes a new one to full membership.
//! - Returning members: `backlog` keeps the tombstones that they need to catch up by gossip. If those are gone,
//!   `resync` fetches a full copy and `join` merges it. `backdate` writes the tombstones for deletes that must be
//!   repeated with a past stamp.
//! - Freeing memory: `stability` collects tombstones, `expiry` purges expired keys, `folding` drops finished origins,
//!   `budget` and `eviction` evict keys, and `sweep` deletes flushed keys.
//! - Backups: `restore` merges one into a running shard.

pub(crate) mod backdate;
pub(crate) mod backlog;
pub(crate) mod budget;
pub(crate) mod eviction;
pub(crate) mod expiry;
pub(crate) mod folding;
pub(crate) mod join;
pub(crate) mod restore;
pub(crate) mod resync;
pub mod roster;
pub(crate) mod stability;
pub(crate) mod startup;
pub(crate) mod sweep;
