//! Reads a file sequentially, through a buffer that grows only as far as one record needs.
//!
//! Snapshots are as large as the data, so they are not read at once. A corrupt length field cannot cause a large
//! allocation, because the buffer grows only by bytes that the file really has.

use std::fs::File;
use std::io::{self, Read};

/// The minimum size of a read.
const READ_BYTES: usize = 1 << 20;

/// A cursor over a file, with the part of the file that is in memory.
pub(super) struct Window {
    file: File,
    buffer: Vec<u8>,
    /// The buffer index of the first byte that was not skipped yet.
    begin: usize,
    /// The file offset of that byte.
    offset: u64,
    /// Whether the end of the file was reached.
    ended: bool,
}

impl Window {
    pub(super) fn new(file: File) -> Self {
        Self { file, buffer: Vec::new(), begin: 0, offset: 0, ended: false }
    }

    /// Returns the file offset of the next byte.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the next `bytes` bytes without consuming them, or fewer at the end of the file.
    pub(super) fn peek(&mut self, bytes: usize) -> io::Result<&[u8]> {
        if self.buffer.len() - self.begin < bytes && !self.ended {
            self.buffer.drain(..self.begin);
            self.begin = 0;
            let missing = bytes.saturating_sub(self.buffer.len()).max(READ_BYTES);
            let read = (&self.file).take(missing as u64).read_to_end(&mut self.buffer)?;
            self.ended = read < missing;
        }
        let rest = self.buffer.get(self.begin..).unwrap_or_default();
        Ok(rest.get(..bytes).unwrap_or(rest))
    }

    /// Consumes `bytes` bytes, which `peek` must have returned.
    pub(super) fn skip(&mut self, bytes: usize) {
        self.begin = (self.begin + bytes).min(self.buffer.len());
        self.offset += bytes as u64;
    }
}
