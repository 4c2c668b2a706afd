//! Commands: how they are parsed and executed on a store, and what they change.

pub mod change;
pub mod operation;
pub(crate) mod parse;
