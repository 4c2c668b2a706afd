//! Commands: how they are parsed and executed on a store, and what they change.
//!
//! | Part | Responsibility |
//! |---|---|
//! | `parse` | The command table; turns a client's arguments into the step of a task |
//! | `task`, `context` | A request to a shard, with its connection's settings |
//! | `operation` | Executes the commands on strings, hashes, sets, lists, sorted sets and keys |
//! | `direct` | Executes the commands that are no `Operation`, such as those on streams |
//! | `script` | Runs Lua scripts |
//! | `flush`, `adopt` | Asynchronous flushes; applying orphans |
//! | `change` | Keyspace events |

pub(crate) mod adopt;
pub(crate) mod change;
pub(crate) mod context;
pub(crate) mod direct;
pub(crate) mod flush;
pub mod operation;
pub(crate) mod parse;
pub(crate) mod script;
pub(crate) mod task;
