//! The Redis protocol: any Redis client is at home here.
//!
//! From the socket inwards:
//!
//! - [`listener`] starts its `threads`. Each runs an `event_loop`, which serves its connections turn by turn: read from all, execute
//!   everything in one batch, write to all. `connection` is one of them, `outgoing` what it still has to
//!   say, `completions` what lets it go on when it had to wait. `timing` measures its latency.
//! - [`parse`] makes requests of bytes, within limits; `words` does so for lines typed by a person.
//! - [`session`] is one client's state and executes its requests, judged by [`command`]'s lists, which
//!   [`describe`] also tells to clients. `keys` has those that must be fast, `info` what `INFO` tells.
//! - `pubsub` knows who has subscribed to what, `notify` what changes of keys are published. `watch` serves `quorumor watch`.
//! - `own` has the commands that Redis does not have, and `mark` the text by which they name a write.
//! - `operate` has the other commands on keys parsed (`protocol::command::parse`), submitted and answered,
//!   and `transaction` makes one of what stands between MULTI and EXEC. `scripts` caches Lua scripts, and
//!   `blocking` runs the commands that wait for a write, and `waiting` serves them before later commands.
//! - `ordered` keeps a pipeline's order while outcomes come later. `cluster` tells cluster clients where the shards
//!   are. `retry` keeps clients from repeating a pipeline that has written.
//! - `census` answers `PUBSUB` for the whole cluster, and `sentinel` sends Sentinel clients to a ready node.
//!   `failover` moves them when that changes.
//! - `recorder` reports each command to `stats`, `slowlog` and `monitor`; `redact` hides passwords there.
//! - `tls` encrypts connections. `thresholds` holds Redis' encoding settings, and `alternatives` the advice for
//!   commands that are left out.
//! - [`reply`] writes replies in either version of the protocol.
//! - `interrupt` unblocks and kills other clients.
//! - [`clients`] knows who is connected, [`settings`] what the operator decided, `config` what clients see
//!   and change of it, `tools` what else those ask who look after a server. [`buffers`] lends memory for
//!   the moment that a batch takes.
//!
//! What must stay true:
//!
//! - Between a client's bytes and the store there is no channel and no task. The batch of a turn enters
//!   the shard once, for at most a few hundred commands, and never while anything is read or written.
//! - Whatever a client sends or does not read, memory is bounded: by the longest request coming in,
//!   by the longest reply going out.
//! - Replies come in the order of the requests, and a read in a pipeline sees the writes before it.
//! - Where Redis has a text for a case, it is Redis' text, because clients look into it.
//! - A command whose meaning needs an order between peers is refused, unless `--conditional-writes local` is set.
//!
//! Left out: users other than `default`.

mod ahead;
mod alternatives;
mod blocked;
mod blocking;
pub mod buffers;
mod census;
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
mod mark;
mod monitor;
mod notify;
mod operate;
mod outbox;
mod outgoing;
mod own;
pub mod parse;
mod pubsub;
#[cfg(test)]
mod random_tests;
mod rate;
mod recorder;
mod redact;
pub mod reply;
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
mod words;

#[deprecated(note = "renamed to `listener`")]
pub use listener as door;
