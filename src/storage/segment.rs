//! Creates, writes and scans segments, the files of the journal.
//!
//! A segment is preallocated with zeros and synced before it gets its final name, so later writes change no file
//! metadata. A sync then takes one disk write instead of three, which measured two and a half times faster than with
//! allocated but unwritten space.
//!
//! A segment ends in one of four ways:
//! - With an *end marker*. [`Kind::Rotated`] means that the next segment exists. [`Kind::Closed`] means that the writer
//!   shut down gracefully or found the disk full, or that recovery truncated the segment there.
//! - With zeros: its writer was killed, or it was preallocated and never used.
//! - With a *torn tail*: invalid bytes that were written after the last sync.
//! - With *damage*: an unreadable record, although a later one says that it was synced.
//!
//! [`scan`] tells these apart. Each record is stored in a *frame*, whose header says up to which offset the file had
//! been synced when the frame was written (see `frame`). A segment without an end marker that is shorter than its
//! preallocated length is damaged too: see [`is_truncated`].

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::directory::{Directory, create_private, sync_directory, temporary_path};
use super::error::StorageError;
use super::frame::{
    self, FILE_HEADER_BYTES, FRAME_HEADER_BYTES, FileHeader, FileKind, FrameAtOffset, Kind, Salt,
};
use crate::system;

/// The size of each write of zeros.
const ZERO_BLOCK_BYTES: usize = 256 << 10;
/// Preallocation syncs a segment about this many times while it writes the zeros. A concurrent sync of another file on
/// that disk then waits only for the zeros since the last of those syncs, rather than for the whole segment.
const PREALLOCATION_SYNCS: usize = 32;
/// If one of those syncs takes this long, preallocation writes twice as many zeros before the next. On such a disk
/// every sync is expensive, however little it writes.
const SLOW_SYNC: Duration = Duration::from_millis(10);
/// A finished segment is truncated only if the unused space exceeds its length divided by this. Truncation makes the
/// file system commit its own journal, which delays the next sync.
const TRUNCATION_DIVISOR: usize = 128;
/// The space that every segment reserves for its end marker.
const END_MARKER_BYTES: usize = FRAME_HEADER_BYTES;
/// The bytes of a segment that cannot hold records.
pub(super) const SEGMENT_OVERHEAD_BYTES: usize = FILE_HEADER_BYTES + END_MARKER_BYTES;

pub(super) fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("segment-{number:012}"))
}

pub(super) fn snapshot_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("snapshot-{number:012}"))
}

/// Parses the number from a file name of [`segment_path`] or [`snapshot_path`].
pub(super) fn parse_file_number(name: &str, prefix: &str) -> Option<u64> {
    let number = name.strip_prefix(prefix)?.parse().ok()?;
    (name == format!("{prefix}{number:012}")).then_some(number)
}

/// A segment that is open for writing.
#[derive(Debug)]
pub(super) struct Segment {
    file: File,
    /// The file's absolute path and its file id, with which `is_gone` checks that the file is still in place.
    identity: (PathBuf, u64),
    pub(super) path: PathBuf,
    pub(super) number: u64,
    /// Ties the frames' checksums to this file.
    salt: Salt,
    /// How long the file is.
    pub(super) file_length: usize,
    /// Where the next frame goes.
    write_offset: usize,
    /// The offset up to which it is synced.
    synced_offset: usize,
}

impl Segment {
    /// Preallocates a segment of `bytes` bytes and renames it into place, replacing any file of that name. `after_gap`
    /// records in its header that records were discarded before it.
    pub(super) fn create(
        directory: &Directory,
        number: u64,
        bytes: usize,
        after_gap: bool,
    ) -> Result<Self, StorageError> {
        let path = segment_path(directory.path(), number);
        let kind = FileKind::Segment;
        let (id, length) = (directory.id(), bytes as u64);
        let header = FileHeader { kind, directory_id: id, number, after_gap, length };
        let temporary = temporary_path(&path);
        let _room = directory.space().make_room(bytes as i64);
        let file = create_private(&temporary)?;
        #[cfg(test)]
        let preallocate = |file, header, bytes| {
            super::modelled_disk::claim(directory.path(), bytes as i64)?;
            preallocate(file, header, bytes)
        };
        let result = preallocate(&file, &header, bytes)
            .map_err(|source| {
                directory.space().record_error(&source, bytes);
                StorageError::io("write", &path, source).with_needed_bytes(bytes as u64)
            })
            .and_then(|()| {
                crate::system::rename(&temporary, &path)
                    .map_err(|source| StorageError::io("rename", &path, source))
            })
            .and_then(|()| sync_directory(directory.path()));
        if let Err(error) = result {
            // The file has no records. If this fails, the next start removes it.
            let _ = fs::remove_file(&temporary);
            return Err(error);
        }
        let write_offset = FILE_HEADER_BYTES;
        let metadata = file.metadata().map_err(|source| StorageError::io("open", &path, source))?;
        let identity = (
            std::path::absolute(&path).unwrap_or_else(|_| path.clone()),
            system::file_id(&metadata),
        );
        Ok(Self {
            file,
            identity,
            path,
            number,
            salt: header.salt(),
            file_length: bytes,
            write_offset,
            synced_offset: write_offset,
        })
    }

    #[cfg(test)]
    pub(super) fn salt(&self) -> Salt {
        self.salt
    }

    pub(super) fn is_empty(&self) -> bool {
        self.write_offset == FILE_HEADER_BYTES
    }

    pub(super) fn write_offset(&self) -> usize {
        self.write_offset
    }

    /// Writes as many frames as fit from the start of `buffer`, which [`frame::push`] has filled. It completes their
    /// headers in `buffer`, because a header depends on the frame's offset in the file. Returns the numbers of frames
    /// and bytes written.
    pub(super) fn write(&mut self, buffer: &mut [u8]) -> io::Result<(u64, usize)> {
        let (mut frames, mut bytes) = (0, 0);
        while let Some(rest) = buffer.get_mut(bytes..).filter(|rest| !rest.is_empty()) {
            let length = frame::first_frame_bytes(rest);
            if length
                > self.file_length.saturating_sub(self.write_offset + bytes + END_MARKER_BYTES)
            {
                break;
            }
            frame::finish_header(
                rest,
                self.salt,
                (self.write_offset + bytes) as u64,
                self.synced_offset as u32,
            );
            frames += 1;
            bytes += length;
        }
        self.append(buffer.get(..bytes).unwrap_or_default())?;
        Ok((frames, bytes))
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.write_offset += bytes.len();
        Ok(())
    }

    /// Makes all written frames durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if self.synced_offset < self.write_offset {
            system::sync_data(&self.file)?;
            // A deleted or moved file syncs without an error, but the next start would not find it.
            if self.is_gone() {
                return Err(io::Error::other(
                    "it was deleted or moved; `quorumor backup` can still save the data",
                ));
            }
            self.synced_offset = self.write_offset;
        }
        Ok(())
    }

    /// Whether the file was deleted or moved: neither the configured path nor the absolute path leads to it.
    ///
    /// Each path can fail although the file is in place. A relative path fails after the program has changed its
    /// working directory. The absolute path fails if the working directory was renamed, or lies below a directory that
    /// this account cannot enter. A permission error does not show that the file is missing, so it is ignored.
    fn is_gone(&self) -> bool {
        let (absolute_path, file_id) = &self.identity;
        let mut is_missing = false;
        for path in [&self.path, absolute_path] {
            match fs::metadata(path) {
                Ok(metadata) if system::file_id(&metadata) == *file_id => return false,
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                _ => is_missing = true,
            }
        }
        is_missing
    }

    /// Writes the end marker, truncates any large unused space, and syncs. Returns the new length. All records must
    /// already be synced, because the marker declares them so.
    pub(super) fn finalize(&mut self, kind: Kind) -> io::Result<usize> {
        assert_eq!(
            self.synced_offset, self.write_offset,
            "records must be synced before the end marker"
        );
        let end_marker = frame::encode_frame(
            kind,
            &[],
            self.salt,
            self.write_offset as u64,
            self.synced_offset as u32,
        );
        self.append(&end_marker)?;
        if self.file_length - self.write_offset > self.file_length / TRUNCATION_DIVISOR {
            self.file.set_len(self.write_offset as u64)?;
            self.file_length = self.write_offset;
        }
        self.sync()?;
        Ok(self.file_length)
    }
}

/// Writes the header, fills the file with zeros up to `bytes` and syncs it. Leaves the file position after the header.
fn preallocate(mut file: &File, header: &FileHeader, bytes: usize) -> io::Result<()> {
    let header = header.encode();
    file.write_all(&header)?;
    let zeros = vec![0; ZERO_BLOCK_BYTES.min(bytes)];
    let mut remaining_bytes = bytes.saturating_sub(header.len());
    let (mut unsynced_bytes, mut bytes_per_sync) =
        (0, ZERO_BLOCK_BYTES.max(bytes / PREALLOCATION_SYNCS));
    while remaining_bytes > 0 {
        let block = zeros.get(..remaining_bytes).unwrap_or(&zeros);
        file.write_all(block)?;
        remaining_bytes -= block.len();
        unsynced_bytes += block.len();
        if unsynced_bytes >= bytes_per_sync {
            let began = Instant::now();
            system::sync_data(file)?;
            unsynced_bytes = 0;
            if began.elapsed() >= SLOW_SYNC {
                bytes_per_sync *= 2;
            }
        }
    }
    system::sync_all(file)?;
    io::Seek::seek(&mut file, io::SeekFrom::Start(header.len() as u64))?;
    Ok(())
}

/// How a segment ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// With an end marker.
    Marker(Kind),
    /// With zeros, or the end of the file.
    Unmarked,
    /// With invalid bytes that no later frame declares synced.
    Torn,
    /// With an unreadable record that had been synced.
    Damaged(&'static str),
}

/// The result of [`scan`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Scan {
    pub(super) record_count: u64,
    /// The offset after the last valid frame, including any end marker.
    pub(super) end_offset: usize,
    /// The offset up to which the last valid frame says that the file was synced.
    pub(super) synced_offset: usize,
    pub(super) ending: Ending,
}

/// Visits a segment's records in order, and returns where and how they end.
pub(super) fn scan<E>(
    file: &[u8],
    salt: Salt,
    mut visit: impl FnMut(usize, &[u8]) -> Result<(), E>,
) -> Result<Scan, E> {
    let (mut offset, mut last_offset, mut record_count) = (FILE_HEADER_BYTES, FILE_HEADER_BYTES, 0);
    let ending = loop {
        match frame::read_at(file, salt, offset) {
            FrameAtOffset::Frame(Kind::Data, payload) => {
                visit(offset, payload)?;
                (last_offset, offset) = (offset, offset + FRAME_HEADER_BYTES + payload.len());
                record_count += 1;
            }
            FrameAtOffset::Frame(kind @ (Kind::Rotated | Kind::Closed), _) => {
                (last_offset, offset) = (offset, offset + FRAME_HEADER_BYTES);
                break Ending::Marker(kind);
            }
            FrameAtOffset::Frame(Kind::Footer | Kind::Metadata, _) => {
                break Ending::Damaged("invalid record type for a segment");
            }
            FrameAtOffset::End => {
                break classify_tail(file, salt, offset, "an expected record is missing");
            }
            FrameAtOffset::Bad(what) => break classify_tail(file, salt, offset, what),
        }
    };
    let last =
        file.get(last_offset..).and_then(|it| frame::header_at(it, salt, last_offset as u64));
    let synced_offset =
        last.map_or(0, |it| it.synced_offset as usize).clamp(FILE_HEADER_BYTES, offset);
    Ok(Scan { record_count, end_offset: offset, synced_offset, ending })
}

/// Whether a segment whose records stop at `records_end` without an end marker was truncated from outside, as by an
/// interrupted copy. Synced records may then be missing.
///
/// The writer also truncates a segment when it finishes it. A power failure at that moment can leave a file that is
/// exactly long enough for the end marker, but lacks it. No record is lost then, so that case does not count.
pub(super) fn is_truncated(file: &[u8], header: &FileHeader, records_end: usize) -> bool {
    let lacks_only_marker = file.len() == records_end + END_MARKER_BYTES
        && frame::find_header(file, header.salt(), records_end, |_| true).is_none();
    (file.len() as u64) < header.length && !lacks_only_marker
}

/// Classifies the end of a segment that has no valid frame at `offset`.
fn classify_tail(file: &[u8], salt: Salt, offset: usize, what: &'static str) -> Ending {
    let rest = file.get(offset..).unwrap_or_default();
    if is_zero(rest) {
        return Ending::Unmarked;
    }
    // If a later frame says that the file was synced beyond this offset, a durable record is lost.
    let later_frame =
        frame::find_header(file, salt, offset + 1, |header| header.synced_offset as usize > offset);
    if later_frame.is_some() { Ending::Damaged(what) } else { Ending::Torn }
}

/// Whether there is nothing but zeros.
pub(super) fn is_zero(bytes: &[u8]) -> bool {
    // Compare in blocks for speed, because most of a segment can be zeros.
    let mut blocks = bytes.chunks_exact(64);
    blocks.all(|block| block == [0; 64]) && blocks.remainder().iter().all(|byte| *byte == 0)
}

/// The usual length of a segment: about a second of heavy load, and small enough to read at once.
pub(crate) const SEGMENT_BYTES: usize = 8 << 20;
