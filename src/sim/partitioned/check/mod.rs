//! The invariants of a partitioned cluster.
//!
//! | checker | what must hold | file |
//! |---|---|---|
//! | reply | each request gets one reply, which fits it | `sim::records` |
//! | nil | a key that was stored before the faults is never reported as missing | `replies` |
//! | order | the requests of a pipeline to one key take effect in order | `replies` |
//! | served | without faults no request fails | `replies` |
//! | own-writes | without faults a client reads its own writes | `replies` |
//! | linearizable | a cluster that stays in strong mode is linearizable | `replies` |
//! | kept | an acknowledged write survives, is overwritten or is an orphan | `outcome` |
//! | resurrection | a deleted value does not return | `outcome` |
//! | counter | a counter has each acknowledged increment once, and no refused one | `outcome` |
//! | stream | a stream has each acknowledged entry once, in order | `sim::streams` |
//! | order, lost-update | in strong mode, no read of a pipeline overtakes another | `sim::pipelines` |
//! | copies | when a replica is deleted, every serving one has its writes durably, and it has no orphans | `copies` |
//! | suspicion | only an operator removes a node from the table | `copies` |
//! | tolerance | whenever a node says "at rest", every shard has all its copies and voters | `status` |
//! | explained | a move or switch that stands still has a notice with a cause | `status` |
//! | rest | after the faults the table is balanced and at rest, nodes are ready, and replicas agree and collect | `rest` |
//!
//! A write may be lost only in eventual mode and with its last copy: by a crash before the sync with
//! `--durability interval`, or with the disk.

pub(super) mod copies;
pub(super) mod outcome;
pub(super) mod replies;
pub(super) mod rest;
pub(super) mod status;

/// The checker that failed, and why.
pub(super) type Violation = (&'static str, String);
