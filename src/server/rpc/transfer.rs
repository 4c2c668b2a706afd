//! The requests that the node running a backup or a restore of a partitioned cluster sends to a replica.
//!
//! A backup first asks a shard's replicas to *describe* themselves, picks one, and reads it in *slices* of whole keys.
//! A restore sends batches of cells.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::protocol::lifecycle::restore::{self, BackedUp, Restored};
use crate::protocol::model::id::Origin;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::Shard;
use crate::protocol::store::Cursor;
use crate::protocol::wire::record::Append;
use crate::storage::PAYLOAD_BYTES_MAX;

/// How long a caller waits for a description.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a caller waits for the answer to `Slice` or `Restore`. It stays below the 60 s for which an HTTP transfer
/// may stall.
const CALL_TIMEOUT: Duration = Duration::from_secs(50);

/// The most bytes of a slice. It leaves 128 KiB for the envelope, so that a slice fits both a frame of a backup and a
/// frame of a link.
const SLICE_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - (128 << 10);

/// The first wire level with `Request::IsDamaged`.
pub(crate) const DAMAGE_LEVEL: u8 = 32;

/// A request to a replica. If the request or its answer is lost, the caller times out.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Requests the replica's version vector and state. With `reads_first`, a replica in strong mode counts as
    /// serving only after a quorum read, which makes it apply all committed slots.
    Describe { reads_first: bool },
    /// Requests the cells from a cursor on. Fails if the store's id has changed since it was described.
    Slice(StoreId, Cursor),
    /// Records to restore durably.
    Restore(ByteBuf),
    /// Asks whether the replica has lost part of its journal. Needs wire level `DAMAGE_LEVEL`.
    IsDamaged,
}

/// The answer to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Described(Described),
    Slice(Result<Slice, String>),
    Restored(Progress),
    /// The node has no replica of the shard.
    Absent,
    IsDamaged(bool),
}

/// Identifies a replica's store by its origin and its number of resyncs. It changes when the replica restarts or
/// resyncs, which invalidates its cursors.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoreId(Origin, u64);

/// A replica's answer to `Describe`, from which a backup picks its source.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Described {
    pub(crate) store: StoreId,
    /// Whether the replica serves requests, and does not know of missing data.
    pub(crate) is_serving: bool,
    /// The replica's version vector.
    pub(crate) held: VersionVector,
}

/// Whole keys, as the records of one frame of a backup.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Slice {
    pub(crate) records: ByteBuf,
    /// How many cells `records` contains.
    pub(crate) cells: u64,
    /// Where the next slice begins; `None` after the last.
    pub(crate) next: Option<Cursor>,
}

/// A replica's progress in restoring a batch.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) counts: Restored,
    /// How many of the batch's cells it has processed, in key order. If that is not all of them and `error` is `None`,
    /// the replica has stopped serving.
    pub(crate) done: usize,
    pub(crate) error: Option<String>,
}

impl Request {
    pub(crate) fn time_limit(&self) -> Duration {
        if matches!(self, Self::Describe { .. } | Self::IsDamaged) {
            DESCRIBE_TIMEOUT
        } else {
            CALL_TIMEOUT
        }
    }
}

impl StoreId {
    pub(crate) fn of(shard: &Shard) -> Self {
        Self(shard.config().origin, shard.counters().rebuilds)
    }
}

impl Slice {
    /// Encodes cells. Fails if they do not fit a frame.
    pub(crate) fn of(cells: Vec<BackedUp>, next: Option<Cursor>) -> Result<Self, String> {
        // A slice ends with the key that fills it, so only the last key can make it too large.
        let last_key = cells.last().map(|BackedUp(kept)| kept.cell.key.clone());
        let cell_count = cells.len() as u64;
        let mut append = Append::default();
        restore::record(cells, &mut append);
        match last_key.filter(|_| append.records.len() > SLICE_BYTES_MAX) {
            // The error ends in a node's log, which must not name a key.
            Some(key) => {
                log::debug!("{key} is too large for a backup");
                Err(format!(
                    "a key takes more than the {} MiB that a backup allows for one: find it with \
                     `redis-cli --memkeys`, and split or delete it",
                    SLICE_BYTES_MAX >> 20
                ))
            }
            None => Ok(Self { records: append.records.into(), cells: cell_count, next }),
        }
    }
}
