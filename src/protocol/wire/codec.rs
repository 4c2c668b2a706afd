//! Encodes messages as a checksum followed by MessagePack. Writes within a message have their own encoding
//! (`model::packed`).
//!
//! QUIC protects bytes in transit. The checksum also covers memory, buses and our own bugs, so that a flipped bit drops
//! a message instead of adding dots to a version vector that were never received. Structs are encoded as arrays,
//! without field names.
//!
//! The memory that decoding allocates depends on the input's real size, and not on the lengths that the input declares.
//! Nesting is limited too.

use twox_hash::XxHash3_64;

use super::level::Levels;
use super::message::Envelope;
use crate::msgpack;
use crate::protocol::model::level::LEVEL_FIRST;

/// The length of the checksum that precedes a message.
pub(crate) const CHECKSUM_BYTES: usize = 4;

/// Why a frame cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The checksum does not match, or there is none.
    #[error("a message of {bytes} bytes is damaged: its checksum does not match")]
    Damaged {
        /// The length of the frame.
        bytes: usize,
    },
    /// The checksum matches, but this release cannot parse the message.
    #[error("a message cannot be decoded: {0}")]
    Malformed(#[from] rmp_serde::decode::Error),
    /// The frame has trailing bytes after the message.
    #[error("a message is followed by bytes that do not belong to it")]
    Surplus,
    /// The sender uses an unsupported wire level.
    #[error("a message has format version {theirs}, which this node does not speak")]
    Version {
        /// The sender's version.
        theirs: u8,
    },
}

/// Encodes a message as one frame.
pub fn encode(envelope: &Envelope) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_into(envelope, &mut bytes);
    bytes
}

/// Encodes a message into `bytes`, replacing the buffer's contents.
pub(crate) fn encode_into(envelope: &Envelope, bytes: &mut Vec<u8>) {
    bytes.clear();
    bytes.reserve(CHECKSUM_BYTES + envelope.message.bytes());
    bytes.extend([0; CHECKSUM_BYTES]);
    msgpack::append(bytes, envelope);
    let checksum = checksum(&bytes[CHECKSUM_BYTES..]);
    bytes[..CHECKSUM_BYTES].copy_from_slice(&checksum);
}

/// Decodes the message in a frame, at any level that a real or simulated node of this build speaks.
///
/// # Errors
/// If the frame is corrupt, or the sender has sent an invalid one. The caller should drop and count it.
pub fn decode(frame: &[u8]) -> Result<Envelope, DecodeError> {
    decode_within(frame, Levels { min: LEVEL_FIRST, ..Levels::BUILD })
}

/// Like [`decode`], for a node that speaks `levels`.
pub(crate) fn decode_within(frame: &[u8], levels: Levels) -> Result<Envelope, DecodeError> {
    let Some((sent_checksum, bytes)) = frame.split_first_chunk::<CHECKSUM_BYTES>() else {
        return Err(DecodeError::Damaged { bytes: frame.len() });
    };
    if *sent_checksum != checksum(bytes) {
        return Err(DecodeError::Damaged { bytes: frame.len() });
    }
    // At every wire level, an envelope is an array whose first element is the version. So check the version before
    // decoding the rest, whose format may differ. It follows the array's one-byte header, and MessagePack encodes a
    // number up to 0x7f as that byte.
    if let [_, version @ 0..=0x7f, ..] = bytes
        && !levels.contains(*version)
    {
        return Err(DecodeError::Version { theirs: *version });
    }
    let mut rest = bytes;
    let envelope = msgpack::take(&mut rest)?;
    if rest.is_empty() { Ok(envelope) } else { Err(DecodeError::Surplus) }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash = XxHash3_64::oneshot(bytes).to_le_bytes();
    [hash[0], hash[1], hash[2], hash[3]]
}
