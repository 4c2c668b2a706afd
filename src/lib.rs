//! Quorumor, a replicated key-value store for a LAN, as a library.
//!
//! **Start with [`Db`].** It runs a full cluster member in your process. [`Builder`] has its settings,
//! and [`Client`] has its commands on strings, counters, hashes, lists, sets and serde types. [`Db::mirror`] follows
//! the data, and [`Db::invite`] adds other machines.
//!
//! ```
//! use std::time::Duration;
//!
//! use quorumor::{Db, Error};
//!
//! # fn main() -> Result<(), Error> { futures_lite::future::block_on(run()) }
//! async fn run() -> Result<(), Error> {
//!     let a = Db::builder("a").start().await?;
//!     let b = Db::builder("b").peer(a.peer_address()).start().await?;
//!
//!     a.set("greeting", "hello").await?;
//!     a.wait_replicated(1, Duration::from_secs(30)).await?;
//!     assert_eq!(b.get("greeting").await?, Some(b"hello".to_vec()));
//!
//!     b.close().await;
//!     a.close().await;
//!     Ok(())
//! }
//! ```
//!
//! The node runs on its own threads. Its futures are `Send` and work on any executor, including tokio.
//!
//! # Consistency
//!
//! The same calls work in both [`Mode`]s, and [`Db::switch_mode`] switches a running cluster.
//!
//! | | Eventual (default) | Strong |
//! |---|---|---|
//! | A write returns | when this node has it | when a majority of the voters has it |
//! | A read | is local and may be stale | sees every acknowledged write |
//! | [`Client::compare_and_set`] | fails with [`Error::NeedsStrong`] | works |
//!
//! A failed call has changed nothing, unless the error is [`Error::OutcomeUnknown`].
//!
//! [`Db::node`] leads to the [`server`] module, which has status, membership and backups.
//!
//! # Cargo features
//!
//! - `cli` (default): the command line, lab, simulator and web pages. A program that embeds a node can turn it off.
//!
//! # Stability
//!
//! Later releases keep what is documented here. The hidden modules are public only for this crate's own program, examples
//! and tests, and may change in any release.

#![cfg_attr(not(windows), forbid(unsafe_code))]
// The lower layers have items that only the binary uses. The default build still reports dead code.
#![cfg_attr(
    not(feature = "cli"),
    allow(dead_code, unused_imports, reason = "the program is left out")
)]

// FaceTwit names the public API by the paths that another crate would use.
extern crate self as quorumor;

/// Replaces the standard `eprintln!` in all modules, which blocks on a paused terminal and panics on a closed one.
#[cfg(all(feature = "cli", not(test)))]
macro_rules! eprintln {
    ($($text:tt)*) => {
        $crate::cli::terminal::error_line(format_args!($($text)*))
    };
}

#[doc(hidden)]
pub mod api;
#[cfg(feature = "cli")]
mod classroom;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
mod embed;
#[cfg(feature = "cli")]
mod facetwit;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod lab;
mod lock;
mod msgpack;
#[doc(hidden)]
pub mod net;
#[doc(hidden)]
pub mod protocol;
pub mod server;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod sim;
#[doc(hidden)]
pub mod storage;
mod system;
mod task;
mod text;

pub use embed::{
    Batch, Builder, Change, Client, Db, Entries, Entry, Error, Event, Mirror, Receipt, Scan, Value,
    Watch,
};
#[doc(inline)]
pub use protocol::command::operation::Mode;
#[doc(inline)]
pub use protocol::state::clock::Clock;

/// The commands of [`Client::execute`], and their answers.
pub mod operation {
    #[doc(inline)]
    pub use crate::protocol::command::operation::{
        Answer, Argument, By, Combine, End, Ends, Expiry, Hash, Inside, Keys, Lists, Name, Only,
        Operation, Part, Refused, Score, Sets, Sorted, Text, Toward, Version, When, Why,
    };
    #[doc(inline)]
    pub use crate::protocol::store::Kind;
}

/// The ids, stamps, counters and causes in the signatures of [`Db`] and [`server`].
pub mod types {
    #[doc(inline)]
    pub use crate::{
        net::{
            IdentityError, NetError,
            discovery::{DiscoveryState, DiscoveryStatus},
        },
        protocol::lifecycle::restore::RestoreRefused,
        protocol::membership::{MembershipCounters, PeerState},
        protocol::model::cell::Key,
        protocol::model::config::{Durability, Strategy},
        protocol::model::digest::DigestHash,
        protocol::model::id::{NodeId, Origin, ShardId},
        protocol::model::stamp::{Dot, Epoch, Lamport, Stamp},
        protocol::model::time::WallTime,
        protocol::profile,
        protocol::store::{Fingerprint, Reader},
        protocol::wire::boundary::Counters,
        protocol::wire::record::RecordError,
        storage::{BackupError, Rejected, StorageError},
    };
}
