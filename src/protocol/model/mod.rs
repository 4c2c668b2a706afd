//! The data model: ids, time, stamps, cells and version vectors. It also has the small rules that several parts share,
//! such as majorities, link estimates and a replica's service state. It imports no other part of `protocol`.

pub mod cell;
pub mod config;
pub(crate) mod conflict;
pub(crate) mod database;
pub mod digest;
pub(crate) mod doubt;
pub(crate) mod estimate;
pub(crate) mod fold;
pub(crate) mod glob;
pub(crate) mod hedge_delay;
pub mod id;
pub(crate) mod integrity;
pub(crate) mod level;
pub(crate) mod majority;
pub(crate) mod number;
pub(crate) mod packed;
pub(crate) mod receipts;
pub(crate) mod replica_state;
pub(crate) mod role;
pub(crate) mod share;
pub(crate) mod skew;
pub(crate) mod slack;
pub(crate) mod slot;
pub mod stamp;
pub mod time;
pub(crate) mod version;
