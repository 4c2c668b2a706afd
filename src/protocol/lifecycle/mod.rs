//! The lifecycle of members and of data: roster, tombstone collection, expiry, folding, returning members and start-up.

pub(crate) mod backdate;
pub(crate) mod backlog;
pub(crate) mod budget;
pub(crate) mod eviction;
pub mod expiry;
pub(crate) mod folding;
pub(crate) mod join;
pub mod rebuild;
pub mod restore;
pub mod roster;
pub mod stability;
pub(crate) mod startup;
pub(crate) mod sweep;
