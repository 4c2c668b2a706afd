//! The Redis protocol (RESP2 and RESP3), so that any Redis client can use a node.
//!
//! From the socket inwards:
//!
//! - [`listener`] starts its `threads`. Each runs an `event_loop`, which serves its connections in *ticks*: read from
//!   all, execute everything in one batch, write to all. `connection` is the state machine of one connection,
//!   `outgoing` holds its unsent replies, and `completions` resumes it after a wait. `timing` measures its latency.
//! - [`parse`] decodes requests within size limits; `inline` splits the inline commands that a person types.
//! - [`session`] holds one client's state and executes its requests. [`command`] validates them against the command
//!   table, which [`describe`] also reports to clients. `keys` has the fast paths for reads, and `info` implements
//!   `INFO`.
//! - `pubsub` tracks subscriptions, and `notify` selects keyspace notifications. `watch` serves `quorumor watch`.
//! - `extensions` has the `QUORUMOR.*` commands, which Redis lacks, and `write_id` the text by which they identify a write.
//! - `operate` parses (`protocol::command::parse`), submits and answers the other commands on keys, and `transaction`
//!   combines the commands between `MULTI` and `EXEC` into one task. `scripts` caches Lua scripts. `blocking` runs the
//!   commands that wait for a write, and `waiting` serves them before later commands.
//! - `protocol::order` keeps a pipeline's order while outcomes are pending. `cluster` tells cluster clients where the
//!   shards are. `retry` keeps clients from repeating a pipeline that has written.
//! - `pubsub_query` answers `PUBSUB` for the whole cluster, and `sentinel` sends Sentinel clients to a ready node. `failover`
//!   moves them when that node is no longer ready.
//! - `recorder` reports each command to `stats`, `slowlog` and `monitor`; `redact` hides passwords there.
//! - `tls` encrypts connections. `thresholds` holds Redis' encoding settings, and `alternatives` the advice for
//!   unsupported commands.
//! - [`reply`] encodes replies in either version of the protocol.
//! - `interrupt` unblocks and kills other clients.
//! - [`clients`] lists the connected clients. [`settings`] holds the operator's settings, `config` implements `CONFIG`,
//!   and `tools` has the other administrative commands. [`buffers`] lends buffers for the duration of a batch.
//!
//! Invariants:
//!
//! - There is no channel and no async task between a client's bytes and the store. A tick's batch locks the shard once,
//!   for at most a few hundred commands, and never during socket I/O.
//! - Memory stays bounded whatever a client sends or fails to read: by the longest request on input, and by the longest
//!   reply on output.
//! - Replies come in the order of the requests, and a read in a pipeline sees the writes before it.
//! - Error texts match Redis' wherever Redis has the same case, because clients parse them.
//! - A command whose meaning needs an order between peers is refused, unless `--conditional-writes local` is set.
//!
//! Not supported: users other than `default`.

mod alternatives;
mod blocked;
mod blocking;
pub mod buffers;
pub mod clients;
mod cluster;
pub mod command;
mod completions;
mod config;
mod connection;
pub mod describe;
mod event_loop;
mod extensions;
mod failover;
mod info;
mod inline;
mod interrupt;
mod keys;
pub mod listener;
mod loading;
mod monitor;
mod notify;
mod operate;
mod outbox;
mod outgoing;
pub mod parse;
mod pubsub;
mod pubsub_query;
#[cfg(test)]
mod random_tests;
mod rate;
mod recorder;
mod redact;
pub mod reply;
mod reply_window;
mod retry;
mod scripts;
mod sentinel;
pub mod session;
pub mod settings;
mod shared;
mod slowlog;
mod stats;
#[cfg(test)]
mod tests;
pub(crate) mod threads;
mod thresholds;
mod timing;
pub(crate) mod tls;
mod tools;
mod transaction;
mod waiting;
pub(crate) mod watch;
mod write_id;

#[deprecated(note = "renamed to `listener`")]
pub use listener as door;
