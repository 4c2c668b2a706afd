//! Messages as bytes: a checksum, then MessagePack; the writes in it have a form of their own (`packed`).
//!
//! QUIC protects bytes on their way; the checksum also covers memory, buses and our own mistakes,
//! so that a flipped bit is a dropped message and not a version vector that claims what was never
//! received. Structs are encoded as arrays, without names.
//!
//! Decoding allocates no more than a small multiple of the bytes that are really there, whatever
//! lengths they claim, and does not go deeper than a message is.

use twox_hash::XxHash3_64;

use super::level::Levels;
use super::message::Envelope;
use crate::msgpack;

/// The bytes of the checksum before the message.
pub(crate) const CHECKSUM_BYTES: usize = 4;

/// Why bytes are not a message.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The checksum does not match, or there is none.
    #[error("a message of {bytes} bytes is damaged: its checksum does not match")]
    Damaged {
        /// The length of the frame.
        bytes: usize,
    },
    /// The bytes are whole but not what this version understands.
    #[error("a message cannot be decoded: {0}")]
    Malformed(#[from] rmp_serde::decode::Error),
    /// Something follows the message.
    #[error("a message is followed by bytes that do not belong to it")]
    Surplus,
    /// The sender speaks another version.
    #[error("a message has format version {theirs}, which this node does not speak")]
    Version {
        /// The sender's version.
        theirs: u8,
    },
}

/// The bytes of a message, as one frame.
pub fn encode(envelope: &Envelope) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_into(envelope, &mut bytes);
    bytes
}

/// The same in a buffer, whatever that held before.
pub fn encode_into(envelope: &Envelope, bytes: &mut Vec<u8>) {
    bytes.clear();
    bytes.reserve(CHECKSUM_BYTES + envelope.message.bytes());
    bytes.extend([0; CHECKSUM_BYTES]);
    msgpack::append(bytes, envelope);
    let checksum = checksum(&bytes[CHECKSUM_BYTES..]);
    bytes[..CHECKSUM_BYTES].copy_from_slice(&checksum);
}

/// How many bytes [`encode`] makes of a message.
pub fn encoded_bytes(envelope: &Envelope) -> usize {
    encode(envelope).len()
}

/// The message in a frame.
///
/// # Errors
/// The sender's fault, or damage; the frame is to be dropped and counted.
pub fn decode(frame: &[u8]) -> Result<Envelope, DecodeError> {
    decode_within(frame, Levels::BUILD)
}

/// Like [`decode`], for a node that speaks `levels`.
pub(crate) fn decode_within(frame: &[u8], levels: Levels) -> Result<Envelope, DecodeError> {
    let Some((theirs, bytes)) = frame.split_first_chunk::<CHECKSUM_BYTES>() else {
        return Err(DecodeError::Damaged { bytes: frame.len() });
    };
    if *theirs != checksum(bytes) {
        return Err(DecodeError::Damaged { bytes: frame.len() });
    }
    // An array of five whose first element is the version, whatever the rest has become.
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
