//! The data that crosses the boundary of a shard: inputs and outputs, messages, journal records and events.
//!
//! These types are plain data. The higher parts of `protocol` interpret them.

pub mod boundary;
pub(crate) mod chunk;
pub mod codec;
pub(crate) mod cutoff;
pub(crate) mod declaration;
pub mod event;
pub(crate) mod framing;
pub(crate) mod hard_state;
pub(crate) mod ledger;
pub(crate) mod level;
pub(crate) mod lineage;
pub(crate) mod member;
pub mod message;
pub(crate) mod orphan;
pub(crate) mod outcome;
pub(crate) mod record;
pub(crate) mod relayed;
pub(crate) mod strong_message;
pub(crate) mod switch;
pub(crate) mod ticket;
