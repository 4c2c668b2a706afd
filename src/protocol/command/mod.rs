//! Commands: how they are parsed and executed on a store, and what they change.

pub(crate) mod adopt;
pub mod change;
pub(crate) mod context;
pub(crate) mod direct;
pub(crate) mod flush;
pub mod operation;
pub(crate) mod parse;
pub(crate) mod script;
pub(crate) mod task;
