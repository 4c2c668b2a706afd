//! The chunks in which a delta is sent, and the progress of that transfer.
//!
//! The transfer of one delta is an *exchange*. Its last chunk carries the version vector that the sender *captured*
//! when the exchange began. The receiver merges that vector only if all chunks have arrived.

use serde::{Deserialize, Serialize};

use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Lamport;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;

/// The highest percentage that is shown for a delta that has not ended.
const PERCENT_MAX: u8 = 99;

/// The size of a delta, or of a part of one, in cells and bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Load {
    /// The number of cells.
    pub cells: u64,
    /// The cells' approximate size, including their keys and fields.
    pub bytes: u64,
}

/// The progress of an incoming delta of several chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// The sender.
    pub from: NodeId,
    /// The amount received so far.
    pub brought: Load,
    /// The sender's initial estimate of the total. It is only a hint, and does not decide when the delta ends.
    pub expected: Load,
    /// When the first chunk arrived.
    pub since: Time,
}

impl Progress {
    /// Returns the percentage received, by bytes if possible, because values vary widely in size.
    ///
    /// The result is capped at 99: the delta has not ended, and concurrent writes may make it larger than estimated.
    pub(crate) fn percent(&self) -> u8 {
        let (part, whole) = match self.expected.bytes {
            0 => (self.brought.cells, self.expected.cells),
            bytes => (self.brought.bytes, bytes),
        };
        let percent = u128::from(part) * 100 / u128::from(whole.max(1));
        u8::try_from(percent.min(PERCENT_MAX.into())).unwrap_or(PERCENT_MAX)
    }
}

/// A part of a delta.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Chunk {
    /// The transfer that this chunk belongs to.
    pub exchange: ExchangeId,
    /// The hash of the receiver's digest, against which the delta was computed.
    pub against: DigestHash,
    /// The index of this chunk within the exchange, from 0.
    pub number: u32,
    /// The writes, each with all of its surviving cells. A write is never split across chunks.
    #[serde(with = "crate::protocol::model::packed")]
    pub writes: Vec<Write>,
    /// Only in the last chunk: the sender's state when the exchange began.
    pub captured: Option<Captured>,
    /// Only in the first of several chunks: the delta's estimated size. Used only to display progress.
    pub load: Option<Load>,
}

impl Chunk {
    /// Whether this is the delta's only chunk.
    pub(crate) fn is_only(&self) -> bool {
        self.number == 0 && self.captured.is_some()
    }
}

/// The state of a delta's sender when the exchange began.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Captured {
    /// The sender's version vector.
    pub vector: VersionVector,
    /// The sender's Lamport counter. No sequence number in the vector exceeds it.
    pub lamport: Lamport,
    /// The sender's tombstone horizon. Sent only to a receiver that has requested a full copy.
    pub horizon: Option<VersionVector>,
}

/// Identifies one transfer of a delta. The sender picks it at random.
///
/// If the message that opens a round is duplicated, the round is answered twice. This id keeps the chunks of the two
/// answers apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ExchangeId(pub u32);
