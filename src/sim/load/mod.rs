//! Simulates large values on links of finite rate, and checks liveness (the checker `progress`).
//!
//! A script drives a [`Cluster`] of either layout. Its `clients` write most keys only once, so every reply is easy to
//! validate, and the `meter` counts the bytes on the `links`. `random` generates the scripts of `quorumor simulate`.
//!
//! # What is checked
//! A script keeps a majority connected. Time limits grow with the bytes that clients have offered, and never with those
//! that the nodes send.
//! - Each request at a healthy node gets its answer. During an overload, and at a returning node, it may be refused.
//! - Mode switches finish and returning nodes catch up. Every replica then has the acknowledged writes and no refused
//!   one.
//! - A large value, such as a picture, reaches the healthy nodes even if a node that relays it fails.
//! - The traffic stays within a few copies of the values, and ends. Service is normal 3 s later.
//!
//! # What is left out
//! Congestion control, priorities, packet headers and memory.

mod clients;
mod cluster;
mod links;
mod meter;
mod random;
mod trace;

pub use clients::{Answered, Key};
pub use cluster::{Cluster, Conditions};
pub use links::Links;
pub use random::{SCENARIOS, Scenario};
