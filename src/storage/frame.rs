//! Frames: the on-disk encoding of records, which distinguishes a torn write from corruption.
//!
//! A segment of the journal, a snapshot and a backup each consist of a file header followed by frames. A frame is a
//! header of 16 bytes followed by its payload:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | kind (upper 4 bits) and length of the payload (lower 28) |
//! | 4 | CRC-32C of the payload |
//! | 4 | in a segment, the offset up to which it was known to be synced when the frame was written; otherwise 0 |
//! | 4 | CRC-32C of the directory's id, the file's number and kind, the frame's offset, and the fields above |
//!
//! Numbers are little-endian. A frame header of zeros ends a segment's records, because segments are preallocated with
//! zeros.
//!
//! The frame header has its own checksum, so the search for the next frame after a bad one takes constant time per
//! byte, whatever lengths the bytes suggest. That checksum covers the frame's location. A frame from another file,
//! offset or directory is therefore invalid, such as one in the blocks of a deleted file or inside a user's value.
//!
//! The synced offset distinguishes damage from a torn tail. After a power loss, any subset of the pages written since
//! the last sync may be present, so a bad record followed by valid ones can be an ordinary crash. But if a later frame
//! says that the file was synced beyond the bad record, that record was once durable, and perhaps acknowledged: that is
//! damage.

use bytes::Buf;
use crc32c::{crc32c, crc32c_append};

/// The length of a frame without its payload.
pub(super) const FRAME_HEADER_BYTES: usize = 16;
/// The maximum size of a payload: the largest value (64 MiB) plus its record's overhead.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 72 << 20;
/// The length of the header of a file.
pub(super) const FILE_HEADER_BYTES: usize = 64;
/// The version of the format of segments, snapshots and backups.
pub(super) const FILE_VERSION: u32 = 1;

const LENGTH_BITS: u32 = 28;
const LENGTH_MASK: u32 = (1 << LENGTH_BITS) - 1;
const _: () = assert!(PAYLOAD_BYTES_MAX <= LENGTH_MASK as usize, "a length fits its bits");

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A record of the caller.
    Data = 1,
    /// Ends a segment at a rotation. The segment was synced first, and the next one exists.
    Rotated = 2,
    /// Ends a segment that need not have a successor: at a graceful shutdown, on a full disk, or where recovery
    /// truncated it.
    Closed = 3,
    /// Ends a snapshot or a backup, with its totals.
    Footer = 4,
    /// A backup's metadata.
    Metadata = 5,
}

impl Kind {
    fn from_number(number: u32) -> Option<Self> {
        Some(match number {
            1 => Self::Data,
            2 => Self::Rotated,
            3 => Self::Closed,
            4 => Self::Footer,
            5 => Self::Metadata,
            _ => return None,
        })
    }
}

/// A frame header whose checksum is valid at its offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FrameHeader {
    pub(super) kind: Kind,
    pub(super) length: usize,
    pub(super) payload_crc: u32,
    /// The offset up to which the file was synced when this frame was written.
    pub(super) synced_offset: u32,
}

/// The initial value of the header checksums of a file's frames, derived from the file's identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Salt(u32);

impl Salt {
    pub(super) fn new(file: FileKind, directory_id: [u8; 16], number: u64) -> Self {
        let crc = crc32c_append(crc32c(file.magic()), &directory_id);
        Self(crc32c_append(crc, &number.to_le_bytes()))
    }

    /// Computes the checksum of the frame header at `offset`, from its other `fields`.
    fn header_crc(self, offset: u64, fields: [u8; 12]) -> u32 {
        // Join both parts for a single CRC call, because this runs for every byte of a damaged file.
        let mut input = [0; 8 + 12];
        input[..8].copy_from_slice(&offset.to_le_bytes());
        input[8..].copy_from_slice(&fields);
        crc32c_append(self.0, &input)
    }
}

/// Encodes the fields of a frame header that precede its checksum.
fn encode_fields(kind: Kind, length: u32, payload_crc: u32, synced_offset: u32) -> [u8; 12] {
    let mut fields = [0; 12];
    let words = [(kind as u32) << LENGTH_BITS | length, payload_crc, synced_offset];
    for (target, word) in fields.chunks_exact_mut(4).zip(words) {
        target.copy_from_slice(&word.to_le_bytes());
    }
    fields
}

/// Appends a frame to a buffer. Its file offset is not known yet, so [`finish_header`] completes the header later.
///
/// # Panics
/// If the payload is longer than [`PAYLOAD_BYTES_MAX`].
pub(super) fn push(buffer: &mut Vec<u8>, kind: Kind, payload: &[u8], payload_crc: u32) {
    assert!(payload.len() <= PAYLOAD_BYTES_MAX, "a record of {} bytes", payload.len());
    buffer.reserve(FRAME_HEADER_BYTES + payload.len());
    // The synced offset and the header's checksum are zero until then.
    buffer.extend(encode_fields(kind, payload.len() as u32, payload_crc, 0));
    buffer.extend([0; 4]);
    buffer.extend_from_slice(payload);
}

/// Like [`push`], but turns the payload's own buffer into the frame.
///
/// # Panics
/// As [`push`].
pub(super) fn frame_in_place(mut payload: Vec<u8>, kind: Kind, payload_crc: u32) -> Vec<u8> {
    assert!(payload.len() <= PAYLOAD_BYTES_MAX, "a record of {} bytes", payload.len());
    let mut header = [0; FRAME_HEADER_BYTES];
    header[..12].copy_from_slice(&encode_fields(kind, payload.len() as u32, payload_crc, 0));
    payload.splice(0..0, header);
    payload
}

/// The length, header included, of the frame that [`push`] left at the start of a buffer.
pub(super) fn first_frame_bytes(buffer: &[u8]) -> usize {
    let word = buffer.first_chunk().map_or(0, |word| u32::from_le_bytes(*word));
    FRAME_HEADER_BYTES + (word & LENGTH_MASK) as usize
}

/// Completes a frame's header for its offset in a file: fills in `synced_offset` and the header's checksum.
pub(super) fn finish_header(frame: &mut [u8], salt: Salt, offset: u64, synced_offset: u32) {
    let (header, _) = frame.split_first_chunk_mut::<16>().expect("push has made a whole header");
    let (fields, crc) = header.split_first_chunk_mut::<12>().expect("12 of 16 bytes");
    fields[8..].copy_from_slice(&synced_offset.to_le_bytes());
    crc.copy_from_slice(&salt.header_crc(offset, *fields).to_le_bytes());
}

/// Encodes a complete frame for a known offset, in a new buffer.
pub(super) fn encode_frame(
    kind: Kind,
    payload: &[u8],
    salt: Salt,
    offset: u64,
    synced_offset: u32,
) -> Vec<u8> {
    let mut frame = Vec::new();
    push(&mut frame, kind, payload, crc32c(payload));
    finish_header(&mut frame, salt, offset, synced_offset);
    frame
}

/// Decodes the frame header at the start of `bytes`, if it is valid at this file `offset`.
pub(super) fn header_at(bytes: &[u8], salt: Salt, offset: u64) -> Option<FrameHeader> {
    let (header, _) = bytes.split_first_chunk::<16>()?;
    let (fields, crc) = header.split_first_chunk::<12>()?;
    let word_at = |index: usize| {
        fields.get(index..index + 4)?.first_chunk().map(|word| u32::from_le_bytes(*word))
    };
    let (kind_and_length, payload_crc, synced_offset) = (word_at(0)?, word_at(4)?, word_at(8)?);
    // These cheap checks reject most non-headers, so they come before the checksum.
    let kind = Kind::from_number(kind_and_length >> LENGTH_BITS)?;
    let length = (kind_and_length & LENGTH_MASK) as usize;
    if length > PAYLOAD_BYTES_MAX || u64::from(synced_offset) > offset {
        return None;
    }
    let is_valid = *crc == salt.header_crc(offset, *fields).to_le_bytes();
    is_valid.then_some(FrameHeader { kind, length, payload_crc, synced_offset })
}

/// The result of reading at one offset of a file in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FrameAtOffset<'a> {
    /// A valid frame, with its payload.
    Frame(Kind, &'a [u8]),
    /// The end of the file, or of its used part.
    End,
    /// An invalid frame, with the reason.
    Bad(&'static str),
}

/// Reads the frame at `offset`. Never reads beyond the end of `file`.
pub(super) fn read_at(file: &[u8], salt: Salt, offset: usize) -> FrameAtOffset<'_> {
    let rest = file.get(offset..).unwrap_or_default();
    if rest.iter().take(FRAME_HEADER_BYTES).all(|byte| *byte == 0) {
        return FrameAtOffset::End;
    }
    let Some(header) = header_at(rest, salt, offset as u64) else {
        return FrameAtOffset::Bad("no valid record begins here");
    };
    let payload = rest.get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + header.length);
    match payload {
        Some(payload) if crc32c(payload) == header.payload_crc => {
            FrameAtOffset::Frame(header.kind, payload)
        }
        Some(_) => FrameAtOffset::Bad("the record that begins here has a wrong checksum"),
        None => FrameAtOffset::Bad("the file ends inside the record that begins here"),
    }
}

/// Returns the first offset, starting at `from`, with a valid frame header that is `wanted`. Takes linear time.
pub(super) fn find_header(
    file: &[u8],
    salt: Salt,
    from: usize,
    mut wanted: impl FnMut(&FrameHeader) -> bool,
) -> Option<usize> {
    (from..file.len().saturating_sub(FRAME_HEADER_BYTES - 1)).find(|offset| {
        let rest = file.get(*offset..).unwrap_or_default();
        header_at(rest, salt, *offset as u64).is_some_and(|header| wanted(&header))
    })
}

/// The kinds of file that hold frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileKind {
    Segment,
    Snapshot,
    Backup,
}

impl FileKind {
    pub(super) fn magic(self) -> &'static [u8; 8] {
        match self {
            Self::Segment => b"QRMRsegm",
            Self::Snapshot => b"QRMRsnap",
            Self::Backup => b"QRMRback",
        }
    }
}

/// The header of a segment, snapshot or backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileHeader {
    pub(super) kind: FileKind,
    /// The id of the data directory, or a backup's random id.
    pub(super) directory_id: [u8; 16],
    /// The number in the file's name, or 0 in a backup.
    pub(super) number: u64,
    /// Whether records were discarded just before this segment. Recovery then ignores this segment and all later ones,
    /// until a snapshot has made up for the missing records.
    pub(super) after_gap: bool,
    /// The file's preallocated length, or 0 if not recorded.
    pub(super) length: u64,
}

/// Why the header of a file is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BadHeader {
    /// The header is incomplete, or has a wrong checksum or wrong magic bytes.
    Damaged,
    /// The file has this newer format version.
    Newer(u32),
    /// The file belongs to another directory, or has another number.
    WrongFile,
}

/// The bit of `after_gap` in the file header's flags.
const AFTER_GAP: u32 = 1;

impl FileHeader {
    pub(super) fn salt(&self) -> Salt {
        Salt::new(self.kind, self.directory_id, self.number)
    }

    pub(super) fn encode(&self) -> [u8; FILE_HEADER_BYTES] {
        let flags = if self.after_gap { AFTER_GAP } else { 0 };
        let mut bytes = Vec::with_capacity(FILE_HEADER_BYTES);
        bytes.extend(self.kind.magic());
        bytes.extend(FILE_VERSION.to_le_bytes());
        bytes.extend(flags.to_le_bytes());
        bytes.extend(self.number.to_le_bytes());
        bytes.extend(self.directory_id);
        bytes.extend(self.length.to_le_bytes());
        bytes.resize(FILE_HEADER_BYTES - 4, 0);
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes.try_into().expect("the header was padded to its length")
    }

    /// Decodes a file header, and checks its kind, directory and number.
    pub(super) fn decode(
        file: &[u8],
        kind: FileKind,
        directory_id: [u8; 16],
        number: u64,
    ) -> Result<Self, BadHeader> {
        let header = Self::decode_any(file, kind)?;
        if (header.number, header.directory_id) == (number, directory_id) {
            Ok(header)
        } else {
            Err(BadHeader::WrongFile)
        }
    }

    /// Decodes the header of a file of this kind, whatever directory and number it has. The fields after the version
    /// may differ between versions, but the checksum's position is fixed, so a newer header can be told from a damaged
    /// one.
    pub(super) fn decode_any(file: &[u8], kind: FileKind) -> Result<Self, BadHeader> {
        let header = file.first_chunk::<FILE_HEADER_BYTES>().ok_or(BadHeader::Damaged)?;
        let (body, crc) = header.split_last_chunk::<4>().ok_or(BadHeader::Damaged)?;
        if crc32c(body).to_le_bytes() != *crc || body.first_chunk() != Some(kind.magic()) {
            return Err(BadHeader::Damaged);
        }
        let mut fields = &body[kind.magic().len()..];
        let (version, flags) = (fields.get_u32_le(), fields.get_u32_le());
        if version > FILE_VERSION {
            return Err(BadHeader::Newer(version));
        }
        let number = fields.get_u64_le();
        let directory_id = fields.get_u128_le().to_le_bytes();
        let length = fields.get_u64_le();
        Ok(Self { kind, directory_id, number, after_gap: flags & AFTER_GAP != 0, length })
    }
}
