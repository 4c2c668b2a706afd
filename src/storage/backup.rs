//! The backup format: records as one stream whose integrity and completeness can be verified.
//!
//! A backup passes through pipes and is kept in users' files, so it must be self-contained. It is a header of 64 bytes
//! followed by *frames*, the checksummed blocks that snapshots use too (see `frame`):
//!
//! | part | frame kind | payload |
//! |---|---|---|
//! | metadata | metadata | human-readable JSON: cluster, node, version, time |
//! | pieces | data | concatenated records; one *piece* is one such frame |
//! | end | footer | the numbers of pieces, cells and bytes before it |
//!
//! Where a snapshot's header has the data directory's id, a backup's has a random id. Every frame's checksum covers
//! that id and the frame's offset, so a frame from another backup or offset is invalid. A stream that ends before its
//! footer is reported as truncated. Error messages call a frame a "chunk", and the footer the "trailer".
//!
//! [`BackupWriter`] encodes the stream, and [`BackupReader`] parses it, however the input is split. Neither does I/O,
//! and the reader keeps only the bytes that it has not parsed yet.

use crc32c::crc32c;

use super::frame::{
    self, BadHeader, FILE_HEADER_BYTES, FILE_VERSION, FRAME_HEADER_BYTES, FileHeader, FileKind,
    FrameHeader, Kind, PAYLOAD_BYTES_MAX, Salt,
};

/// The maximum size of a backup's metadata.
const METADATA_BYTES_MAX: usize = 64 * 1024;

/// The length of the footer's payload: three numbers of 8 bytes.
const FOOTER_BYTES: usize = 24;

/// Why a stream is not a valid backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The stream does not start with a backup's magic bytes.
    #[error("this is not a backup of quorumor")]
    Foreign,
    /// A newer version of this program has made the backup.
    #[error(
        "the backup has format {found}, this program knows formats up to {known}: use the newer \
         program that made it"
    )]
    NewerFormat {
        /// The format that it has.
        found: u32,
        /// The newest format that this program knows.
        known: u32,
    },
    /// The backup is corrupt.
    #[error("the backup is damaged at byte {offset}: {what}; use another copy")]
    Damaged {
        /// The offset of the unreadable header or frame.
        offset: u64,
        /// What is wrong there.
        what: &'static str,
    },
    /// The backup ends before its footer.
    #[error("the backup is truncated after {bytes} bytes: its end is missing; use another copy")]
    Truncated {
        /// How many bytes there are.
        bytes: u64,
    },
    /// Extra bytes follow its footer.
    #[error("the backup ends at byte {offset}, but more bytes follow; use another copy")]
    Surplus {
        /// Where it ends.
        offset: u64,
    },
}

/// The totals of a complete backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct BackupSummary {
    /// How many pieces.
    pub(crate) pieces: u64,
    /// How many cells, as its writer counted them.
    pub(crate) cells: u64,
    /// How many bytes altogether.
    pub(crate) bytes: u64,
}

/// A part of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BackupPart {
    /// The backup's metadata, as JSON. It comes first.
    About(Vec<u8>),
    /// Records.
    Records(Vec<u8>),
    /// The end.
    End(BackupSummary),
}

/// Encodes a backup.
#[derive(Debug)]
pub(crate) struct BackupWriter {
    /// Ties the frames' checksums to this backup's id.
    salt: Salt,
    summary: BackupSummary,
}

impl BackupWriter {
    /// Starts a backup, and returns the writer and the first bytes. `id` must be random, and `about` is the metadata.
    ///
    /// # Panics
    /// If `about` is longer than 64 KiB.
    pub(crate) fn begin(id: [u8; 16], about: &[u8]) -> (Self, Vec<u8>) {
        assert!(about.len() <= METADATA_BYTES_MAX, "a description of {} bytes", about.len());
        let header = FileHeader {
            kind: FileKind::Backup,
            directory_id: id,
            number: 0,
            after_gap: false,
            length: 0,
        };
        let mut bytes = header.encode().to_vec();
        let bytes_before = bytes.len() as u64;
        let summary = BackupSummary { bytes: bytes_before, ..BackupSummary::default() };
        let mut writer = Self { salt: header.salt(), summary };
        bytes.extend(writer.encode_frame(Kind::Metadata, about));
        (writer, bytes)
    }

    /// Encodes the next piece, whose `records` contain `cells` cells.
    ///
    /// # Panics
    /// If the piece is longer than [`PAYLOAD_BYTES_MAX`].
    pub(crate) fn piece(&mut self, records: &[u8], cells: u64) -> Vec<u8> {
        self.summary.pieces += 1;
        self.summary.cells += cells;
        self.encode_frame(Kind::Data, records)
    }

    /// Returns the footer and the backup's totals.
    pub(crate) fn end(mut self) -> (Vec<u8>, BackupSummary) {
        let BackupSummary { pieces, cells, bytes } = self.summary;
        let numbers = [pieces, cells, bytes].map(u64::to_le_bytes).concat();
        let frame = self.encode_frame(Kind::Footer, &numbers);
        (frame, self.summary)
    }

    /// Encodes the next frame, and counts its bytes.
    fn encode_frame(&mut self, kind: Kind, payload: &[u8]) -> Vec<u8> {
        // Only a segment's frames record a synced offset.
        let synced_offset = 0;
        let frame =
            frame::encode_frame(kind, payload, self.salt, self.summary.bytes, synced_offset);
        self.summary.bytes += frame.len() as u64;
        frame
    }
}

/// Parses a backup incrementally, from slices of any size.
#[derive(Debug, Default)]
pub(crate) struct BackupReader {
    /// The bytes that are not parsed yet.
    buffer: Vec<u8>,
    /// Where the buffer begins in the backup.
    offset: u64,
    /// Ties the frames' checksums to this backup's id. `None` until the header has been read.
    salt: Option<Salt>,
    has_metadata: bool,
    /// Only its `pieces` is counted, to check the footer.
    totals_so_far: BackupSummary,
    has_footer: bool,
}

impl BackupReader {
    /// Creates a reader at the start of a backup.
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Returns how many bytes have been parsed and verified.
    pub(crate) fn bytes(&self) -> u64 {
        self.offset
    }

    /// Adds the next bytes. Drain the complete parts with [`Self::next_part`] before adding more, or the buffer keeps
    /// growing.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete part, or `None` if there is none yet.
    ///
    /// # Errors
    /// When the bytes are not a valid backup. The reader yields no further parts then.
    pub(crate) fn next_part(&mut self) -> Result<Option<BackupPart>, BackupError> {
        let Some(salt) = self.salt else {
            if !self.read_header()? {
                return Ok(None);
            }
            return self.next_part();
        };
        if self.has_footer {
            return if self.buffer.is_empty() {
                Ok(None)
            } else {
                Err(BackupError::Surplus { offset: self.offset })
            };
        }
        if self.buffer.len() < FRAME_HEADER_BYTES {
            return Ok(None);
        }
        let damaged = |what| BackupError::Damaged { offset: self.offset, what };
        let header = frame::header_at(&self.buffer, salt, self.offset)
            .ok_or_else(|| damaged("no valid chunk begins here"))?;
        let length_max = match header.kind {
            Kind::Metadata => METADATA_BYTES_MAX,
            Kind::Footer => FOOTER_BYTES,
            _ => PAYLOAD_BYTES_MAX,
        };
        if header.length > length_max {
            return Err(damaged("the chunk that begins here exceeds the size limit"));
        }
        let length = FRAME_HEADER_BYTES + header.length;
        let Some(frame) = self.buffer.get(..length) else {
            return Ok(None);
        };
        let payload = frame.get(FRAME_HEADER_BYTES..).unwrap_or_default();
        if crc32c(payload) != header.payload_crc {
            return Err(damaged("the chunk that begins here has a wrong checksum"));
        }
        let payload = payload.to_vec();
        let part = self.decode_part(header, payload)?;
        self.buffer.drain(..length);
        self.offset += length as u64;
        Ok(Some(part))
    }

    /// Checks at the end of the input that the backup is complete.
    ///
    /// # Errors
    /// When the footer has not been read.
    pub(crate) fn finish(&self) -> Result<(), BackupError> {
        if self.has_footer {
            return Ok(());
        }
        let is_input_empty = self.salt.is_none() && self.buffer.is_empty();
        if is_input_empty || !self.matches_magic() {
            return Err(BackupError::Foreign);
        }
        Err(BackupError::Truncated { bytes: self.offset + self.buffer.len() as u64 })
    }

    /// Whether the bytes so far match a backup's magic bytes.
    fn matches_magic(&self) -> bool {
        let magic = FileKind::Backup.magic();
        let length = magic.len().min(self.buffer.len());
        self.salt.is_some() || self.buffer.get(..length) == magic.get(..length)
    }

    /// Parses the file header. Returns `false` if it has not arrived completely.
    fn read_header(&mut self) -> Result<bool, BackupError> {
        if !self.matches_magic() {
            return Err(BackupError::Foreign);
        }
        if self.buffer.len() < FILE_HEADER_BYTES {
            return Ok(false);
        }
        let what = "its header has a wrong checksum";
        let header = FileHeader::decode_any(&self.buffer, FileKind::Backup);
        let header = header.map_err(|bad| match bad {
            BadHeader::Newer(found) => BackupError::NewerFormat { found, known: FILE_VERSION },
            _ => BackupError::Damaged { offset: 0, what },
        })?;
        self.salt = Some(header.salt());
        self.buffer.drain(..FILE_HEADER_BYTES);
        self.offset = FILE_HEADER_BYTES as u64;
        Ok(true)
    }

    /// Converts a verified frame to a part. Checks the order of the parts, and the footer's totals.
    fn decode_part(
        &mut self,
        header: FrameHeader,
        payload: Vec<u8>,
    ) -> Result<BackupPart, BackupError> {
        let damaged = |what| BackupError::Damaged { offset: self.offset, what };
        match (header.kind, self.has_metadata) {
            (Kind::Metadata, false) => {
                self.has_metadata = true;
                Ok(BackupPart::About(payload))
            }
            (Kind::Data, true) => {
                self.totals_so_far.pieces += 1;
                Ok(BackupPart::Records(payload))
            }
            (Kind::Footer, true) => {
                let mut numbers = payload.chunks_exact(8).map(|number| {
                    number.first_chunk().map_or(0, |number| u64::from_le_bytes(*number))
                });
                let (pieces, cells, bytes) = (numbers.next(), numbers.next(), numbers.next());
                if pieces != Some(self.totals_so_far.pieces) || bytes != Some(self.offset) {
                    return Err(damaged("its trailer does not match its contents"));
                }
                self.has_footer = true;
                let cells = cells.unwrap_or_default();
                let bytes = self.offset + (FRAME_HEADER_BYTES + header.length) as u64;
                Ok(BackupPart::End(BackupSummary { cells, bytes, ..self.totals_so_far }))
            }
            _ => Err(damaged("unexpected chunk type")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::tests::{flipped, set_version};

    /// Returns a small backup and the offsets of its frames.
    fn backup(id: u8) -> (Vec<u8>, Vec<usize>) {
        let (mut writer, mut bytes) = BackupWriter::begin([id; 16], b"{\"cluster\":\"c\"}");
        let mut offsets = vec![FILE_HEADER_BYTES];
        for piece in [&b"one"[..], b"", &[7; 40]] {
            offsets.push(bytes.len());
            bytes.extend(writer.piece(piece, 2));
        }
        offsets.push(bytes.len());
        let (end, summary) = writer.end();
        bytes.extend(end);
        assert_eq!((summary.pieces, summary.cells, summary.bytes), (3, 6, bytes.len() as u64));
        (bytes, offsets)
    }

    /// Parses a backup in chunks of `chunk_bytes` bytes.
    fn read(bytes: &[u8], chunk_bytes: usize) -> Result<Vec<BackupPart>, BackupError> {
        let mut reader = BackupReader::new();
        let mut parts = Vec::new();
        for chunk in bytes.chunks(chunk_bytes.max(1)) {
            reader.push(chunk);
            while let Some(part) = reader.next_part()? {
                parts.push(part);
            }
        }
        reader.finish()?;
        Ok(parts)
    }

    #[test]
    fn a_backup_round_trips_in_chunks_of_any_size() {
        let (bytes, _) = backup(1);
        let whole = read(&bytes, bytes.len()).unwrap();
        let end = BackupSummary { pieces: 3, cells: 6, bytes: bytes.len() as u64 };
        let expected = [
            BackupPart::About(b"{\"cluster\":\"c\"}".to_vec()),
            BackupPart::Records(b"one".to_vec()),
            BackupPart::Records(Vec::new()),
            BackupPart::Records(vec![7; 40]),
            BackupPart::End(end),
        ];
        assert_eq!(whole, expected);
        for chunk_bytes in 1..bytes.len() {
            assert_eq!(read(&bytes, chunk_bytes).as_ref(), Ok(&whole), "{chunk_bytes}");
        }
    }

    /// Every non-empty proper prefix is reported as truncated. Empty input and trailing bytes have their own errors.
    #[test]
    fn every_truncation_is_noticed() {
        let (bytes, _) = backup(1);
        assert_eq!(read(&[], 1), Err(BackupError::Foreign));
        for length in 1..bytes.len() {
            let cut = read(&bytes[..length], 7);
            assert_eq!(cut, Err(BackupError::Truncated { bytes: length as u64 }), "{length}");
        }
        let longer = [&bytes[..], b"\n"].concat();
        assert_eq!(read(&longer, 9), Err(BackupError::Surplus { offset: bytes.len() as u64 }));
    }

    /// The error's offset is that of the frame with the flipped bit.
    #[test]
    fn every_flipped_bit_is_noticed() {
        let (bytes, offsets) = backup(1);
        for bit in 0..bytes.len() * 8 {
            let frame_offset =
                offsets.iter().rev().find(|frame_offset| **frame_offset <= bit / 8).copied();
            match read(&flipped(&bytes, bit), 11).unwrap_err() {
                BackupError::Foreign => assert!(bit / 8 < FileKind::Backup.magic().len(), "{bit}"),
                BackupError::Damaged { offset, .. } => {
                    assert_eq!(offset, frame_offset.unwrap_or(0) as u64, "{bit}");
                }
                other => panic!("{bit}: {other}"),
            }
        }
    }

    /// Missing, duplicated and reordered frames are detected, as are frames of another backup.
    #[test]
    fn misplaced_frames_are_detected() {
        let (bytes, offsets) = backup(1);
        let (other, _) = backup(2);
        let (first, second) = (offsets[1]..offsets[2], offsets[2]..offsets[3]);
        let without = [&bytes[..second.start], &bytes[second.end..]].concat();
        let doubled = [&bytes[..second.end], &bytes[second.clone()], &bytes[second.end..]].concat();
        let moved = [
            &bytes[..first.start],
            &bytes[second.clone()],
            &bytes[first.clone()],
            &bytes[second.end..],
        ];
        let moved = moved.concat();
        let mixed = [&bytes[..first.start], &other[first.start..]].concat();
        for bad in [without, doubled, moved, mixed] {
            assert!(matches!(read(&bad, 64), Err(BackupError::Damaged { .. })));
        }
    }

    /// A newer format is not reported as damage.
    #[test]
    fn a_newer_format_is_reported() {
        let (mut bytes, _) = backup(1);
        set_version(&mut bytes[..FILE_HEADER_BYTES], 9);
        let newer = BackupError::NewerFormat { found: 9, known: FILE_VERSION };
        assert_eq!(read(&bytes, 5), Err(newer));
    }
}
