//! Partitioning: which nodes hold a shard, how replicas move, and how a request reaches one.
//!
//! A key belongs to one shard for the life of the cluster. Replicas move; keys never do. So a move is an ordinary join,
//! catch-up and leave within one shard, and its stamps, tombstones and counters stay valid.
//!
//! The placement table is one key of the *control shard*, which every node holds and which is always in strong mode.
//! Each change is a compare-and-set on the whole table, so a node with an old copy changes nothing. The table only says
//! where replicas should be. A shard's own roster and log decide when a step towards that is safe.
//!
//! - `layout`: slots and shards. `table`: the placement. `planner`: which moves to begin.
//! - `host`: applies table changes, link changes and routed messages to a node. `template`: how a node starts replicas.
//! - `agent`: one node's edits of the table. `replica`: chooses one replica's peers, and passes inputs to it.
//! - `mover`: the steps of a move and of a mode switch. `confirm`: proof that peers have stored writes durably.
//! - `split`: commands on several shards. `outbound`: gathers tasks into batches. `route`: sends the batches to a
//!   replica. `service`: executes them there.
//! - `overview`: a node's local view of the cluster. `report`: its status report to other nodes. `trouble`: the shards'
//!   problems, derived from the overview and the reports.
//! - `readiness`, `departure`, `switching`: whether a node is ready, may leave, or may switch the mode.
//! - `recovery`: the plan for each shard after nodes are permanently lost.
//! - `message`: the messages between nodes for routing and moves.
//!
//! # Invariants
//! - A move deletes a replica only after every serving replica has confirmed a durable copy of its writes.
//! - A replica serves only after it has caught up, or if its shard starts empty. The exception is a recovery that finds
//!   no complete copy (`recovery`).
//! - A request is sent again only if it was declined, cannot change anything, or has a *ticket*: an id with which the
//!   log applies it at most once.

pub(crate) mod agent;
mod confirm;
pub(crate) mod departure;
pub(crate) mod host;
pub(crate) mod layout;
pub(crate) mod message;
mod mover;
pub(crate) mod outbound;
pub(crate) mod overview;
pub(crate) mod planner;
pub(crate) mod readiness;
pub(crate) mod recovery;
pub(crate) mod replica;
pub(crate) mod report;
pub(crate) mod route;
mod service;
pub(crate) mod split;
pub(crate) mod switching;
pub(crate) mod table;
pub(crate) mod template;
pub(crate) mod trouble;
