//! Plans a comparison: the parameters that take lists of values (*axes*), each combination of their values (a *point*),
//! and the writes of a run, generated from a seed.

pub(crate) mod axes;
pub(crate) mod challenge;
pub(crate) mod config;
pub(crate) mod defaults;
pub(super) mod history;
pub(crate) mod mix;
pub(crate) mod peak;
pub(crate) mod point;
pub(crate) mod read_at;
pub(crate) mod shape;
pub(crate) mod workload;
