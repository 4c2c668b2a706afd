//! The parts in which a delta travels.

use serde::{Deserialize, Serialize};

use crate::protocol::model::cell::Write;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Lamport;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;

/// How much there is of what is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Load {
    /// Cells.
    pub cells: u64,
    /// About how many bytes they have, with their names.
    pub bytes: u64,
}

/// How far a delta of several parts has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// Who sends it.
    pub from: NodeId,
    /// What has come.
    pub brought: Load,
    /// What the sender expected to send when it began; a hint, and not what is waited for.
    pub expected: Load,
    /// When the first part came.
    pub since: Time,
}

impl Progress {
    /// How much has come, by bytes where there are any: values may differ much in length. More may come
    /// than was expected, as writes go on; and it is not all before it is over.
    pub(crate) fn percent(&self) -> u8 {
        let (part, whole) = match self.expected.bytes {
            0 => (self.brought.cells, self.expected.cells),
            bytes => (self.brought.bytes, bytes),
        };
        let percent = u128::from(part) * 100 / u128::from(whole.max(1));
        u8::try_from(percent.min(99)).unwrap_or(99)
    }
}

/// A part of a delta.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Chunk {
    /// The sending that it is a part of.
    pub exchange: ExchangeId,
    /// The hash of the digest that it answers: what the receiver held when it asked.
    pub against: DigestHash,
    /// The number of this part within the exchange, from 0.
    pub number: u32,
    /// What is left of each write; never a part of that.
    #[serde(with = "crate::protocol::model::packed")]
    pub writes: Vec<Write>,
    /// With the last part: what the sender held when the exchange began.
    pub captured: Option<Captured>,
    /// With the first part of several: about how much there is in all. Only shown to people.
    pub load: Option<Load>,
}

impl Chunk {
    /// Whether the delta has no other part.
    pub(crate) fn is_only(&self) -> bool {
        self.number == 0 && self.captured.is_some()
    }
}

/// What the sender of a delta was like when the exchange began.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Captured {
    /// What it held.
    pub vector: VersionVector,
    /// Its Lamport counter: no number that the vector names is greater.
    pub lamport: Lamport,
    /// Up to where it had collected tombstones, told to a receiver that is filling itself.
    pub horizon: Option<VersionVector>,
}

/// Names one sending of a delta; drawn at random by the sender.
///
/// A round that is opened twice, because its message came twice, is answered twice. The parts of the
/// two answers must not be taken for one whole.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ExchangeId(pub u32);
