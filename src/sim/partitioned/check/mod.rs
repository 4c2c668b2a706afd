//! The invariants of a partitioned cluster. The first column is the name under which a violation is reported.
//!
//! A cluster is *at rest* when no move or mode switch is running or due, and no shard has a problem.
//!
//! | checker | what must hold | module |
//! |---|---|---|
//! | reply | each request gets exactly one reply, of the right type | `sim::records` |
//! | nil | a key that was stored before the faults is never reported as missing | `replies` |
//! | order | a pipeline's requests to one key take effect in the order sent | `replies`, `sim::pipelines` |
//! | served | without faults no request fails | `replies` |
//! | own-writes | without faults a client reads its own writes | `replies` |
//! | linearizable | requests in strong mode are linearizable | `replies` |
//! | kept | an acknowledged write survives, is overwritten or is an orphan | `outcome` |
//! | resurrection | a deleted value does not return | `outcome` |
//! | counter | a counter has each acknowledged increment once, and no refused one | `outcome` |
//! | stream | a stream has each acknowledged entry once, in order | `sim::streams` |
//! | lost-update | in strong mode, two read-then-write transactions never store the same value | `sim::pipelines` |
//! | past, lease | an unconfirmed write cannot apply arbitrarily late; a lock lasts its TTL | `sim::guarantees` |
//! | copies | a replica is deleted only if it has no orphans and all serving replicas have its writes | `copies` |
//! | suspicion | a node that is merely suspected down is never removed from the placement table | `copies` |
//! | tolerance | whenever `quorumor shards` reports rest, every shard has all its copies and voters | `status` |
//! | explained | `quorumor shards` reports a cause for every stalled move or mode switch | `status` |
//! | rest | after the faults the cluster comes to rest, balanced, ready, converged and free of tombstones | `rest` |
//!
//! An acknowledged write may be lost only in eventual mode, and only with its last copy: when that node crashes before
//! the sync under `--durability interval`, or when its disk is lost.

pub(super) mod copies;
pub(super) mod outcome;
pub(super) mod replies;
pub(super) mod rest;
pub(super) mod status;

/// The name of the checker that failed, and a description of the failure.
pub(super) type Finding = (&'static str, String);
