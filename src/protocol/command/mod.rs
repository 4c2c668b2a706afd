//! Commands: how they are executed on a store, and what they change.

pub mod change;
pub mod operation;
