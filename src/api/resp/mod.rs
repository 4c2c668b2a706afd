//! The Redis protocol (RESP2 and RESP3), so that any Redis client can use a node.
//!
//! A [`listener`] runs event loops, which serve their connections in *ticks*: read from all, execute everything in one
//! batch, write to all. A request that cannot execute yet is *held*: it stays in the input buffer and is retried. A
//! reply whose outcome arrives after the tick, for example from the log or another node, is *deferred*.
//!
//! These are the parts, lowest first. Each imports only parts before it, which `tests/tidy/parts.rs` enforces.
//!
//! 1. **Requests and replies.**
//!    - [`buffers`] lends read buffers to the connections, and `read_ahead` keeps the input of a client that reads no
//!      replies. [`parse`] decodes requests within size limits, and [`reply`] encodes replies in either version of the
//!      protocol.
//!    - `alternatives` has the advice for unsupported commands. [`command`] validates requests against the command
//!      table, which [`describe`] reports to clients. `redact` hides passwords in recorded commands.
//!    - `write_id` is the text by which `QUORUMOR.*` commands identify a write.
//! 2. **Settings.** [`settings`] holds the operator's settings, and `thresholds` Redis' encoding settings. `notify`
//!    selects keyspace notifications. `tls` encrypts connections.
//! 3. **A listener's state.**
//!    - `stats` and `rate` count commands. `completions` is the queue that resumes a connection after a wait, and
//!      `threads` lists each event loop's queue and statistics.
//!    - [`clients`] lists the connected clients, and `interrupt` ends their waits. `slowlog` and `monitor` show their
//!      commands.
//!    - `pubsub` tracks subscriptions, and `outbox` orders published messages.
//!    - `waiting` runs blocking commands, and serves blocked clients before later commands on their keys.
//!    - `shared` is one event loop's handle to all of this.
//! 4. **Commands that need no session.**
//!    - `loading` holds requests while the node catches up. `keys` has the fast paths for reads, and `scripts` finds
//!      or compiles Lua scripts.
//!    - `info` implements `INFO`, `config` implements `CONFIG`, and `tools` has the other administrative commands.
//!    - `pubsub_query` answers `PUBSUB` for the whole cluster. `watch` serves `quorumor watch`.
//!    - `cluster` tells cluster clients where the shards are. `sentinel` sends Sentinel clients to a ready node, and
//!      `failover` moves them when that node is no longer ready.
//! 5. **One client.** `timing` measures its latency, and `recorder` reports its commands to the statistics, the slow
//!    log and the monitors. `reply_window` limits its deferred replies. [`session`] holds its state and executes its
//!    requests.
//! 6. **Sockets.** `retry` rewrites errors such as `-LOADING` that would make a client resend a pipeline that has
//!    already written. `outgoing` stores a client's unsent replies. `connection` is the state machine of one
//!    connection, `event_loop` serves many of them, and [`listener`] starts and stops the loops.
//!
//! Invariants:
//!
//! - A command that this node can execute at once passes through no channel and no async task. The commands of a batch
//!   share the shard's lock, which is released at intervals and before any reply is sent.
//! - Memory stays bounded whatever a client sends or fails to read. Requests are limited in size, and a client's
//!   requests stop executing while its replies pile up.
//! - Replies come in the order of the requests, and a read in a pipeline sees the writes before it.
//! - Error texts follow Redis' wherever Redis has the same case, because clients parse them.
//! - In eventual mode, a conditional write (`SETNX`, `LPOP`) is refused, because it needs a total order of writes. The
//!   exceptions are `--conditional-writes local` and the connection of an import or restore.
//!
//! The only user is `default`. `docs/commands.md` lists the Redis features that are not supported.

mod alternatives;
pub mod buffers;
pub mod clients;
mod cluster;
pub mod command;
mod completions;
mod config;
mod connection;
pub mod describe;
mod event_loop;
mod failover;
mod info;
mod interrupt;
mod keys;
pub mod listener;
mod loading;
mod monitor;
mod notify;
mod outbox;
mod outgoing;
pub mod parse;
mod pubsub;
mod pubsub_query;
#[cfg(test)]
mod random_tests;
mod rate;
mod read_ahead;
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
mod waiting;
pub(crate) mod watch;
mod write_id;
