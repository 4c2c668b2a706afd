//! Simulates large values on links of finite rate, and checks liveness (the checker `progress`).
//!
//! A *script* is a test that drives a `Cluster`, partitioned or not. The module `clients` validates the replies, which
//! is easy because most keys are written only once. `links` builds the network, and `meter` counts the bytes on it.
//! `random` generates the scripts of `quorumor simulate`.
//!
//! # What is checked
//! Every script must keep a majority connected. The time limits of the checks grow with the bytes that clients have
//! requested. They never grow with the bytes that the nodes send, so a node cannot gain time by wasting traffic.
//! - Each request at a healthy node succeeds. During an overload, and at a returning node, it may be refused. In
//!   eventual mode, a write that was routed to a failing node may end in `UNKNOWN`.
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
