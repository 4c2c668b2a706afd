//! Writing past the page cache, for a segment in which each short write is synced at once.
//!
//! There the cache gathers nothing, and to have it written back takes a tenth of a sync on a fast disk. Long writes were
//! slower without it, and those that nobody waits for would wait for the disk; so a segment begins with the cache.
//! Past it a write can be its own sync, which a disk that can write through does with one command instead of two.
//!
//! What must stay true:
//! - A file goes over once, when all of it is synced, and never back: nothing old in the cache is written over something newer.
//! - The disk gets what it would get from the cache: whole blocks, the last one filled up with zeros and written again with
//!   what follows.
//! - A write that fails is a failed sync, whatever the reason: it was the disk that refused it.
//!
//! Left out: all but ext4 and XFS under Linux. A file system that never overwrites may refuse a write because it is full,
//! which must not end the journal.
//!
//! Source: open(2) on `O_DIRECT`.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

/// What places in the file, lengths and addresses in memory are multiples of: a page, and the largest usual sector.
pub(super) const BLOCK_BYTES: usize = 4096;

/// The most that is written with one call: more would hardly be faster.
const BUFFER_BYTES: usize = 256 << 10;

/// The end of what is written in a file.
pub(super) struct Direct {
    file: File,
    /// From its first aligned address on: what is used of the last block.
    buffer: Vec<u8>,
    /// How many bytes of the file are used.
    used: usize,
}

impl Direct {
    /// Goes on behind the first bytes of a file of whole blocks, of which the rest is zeros. None if the system cannot.
    pub(super) fn open(path: &Path, used: usize) -> Option<Self> {
        let mut file = system::open(path).ok()?;
        let mut buffer = vec![0; BUFFER_BYTES + BLOCK_BYTES];
        // That shows as well whether the disk takes such blocks.
        let block = aligned(&mut buffer).get_mut(..BLOCK_BYTES)?;
        file.seek(SeekFrom::Start((used - used % BLOCK_BYTES) as u64)).ok()?;
        file.read_exact(block).ok()?;
        Some(Self { file, buffer, used })
    }

    /// Writes behind what was written. If it `syncs`, these bytes are durable afterwards, and no others for that.
    #[allow(
        clippy::indexing_slicing,
        reason = "a piece and the rest of a block fit into the buffer"
    )]
    pub(super) fn write(&mut self, bytes: &[u8], syncs: bool) -> io::Result<()> {
        let buffer = aligned(&mut self.buffer);
        for piece in bytes.chunks(BUFFER_BYTES - BLOCK_BYTES) {
            let start = self.used % BLOCK_BYTES;
            let end = start + piece.len();
            let blocks = &mut buffer[..end.next_multiple_of(BLOCK_BYTES)];
            blocks[start..end].copy_from_slice(piece);
            blocks[end..].fill(0);
            system::write(&self.file, blocks, (self.used - start) as u64, syncs)?;
            blocks.copy_within(end - end % BLOCK_BYTES..end, 0);
            self.used += piece.len();
        }
        Ok(())
    }
}

impl std::fmt::Debug for Direct {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Direct").field("used", &self.used).finish_non_exhaustive()
    }
}

fn aligned(buffer: &mut [u8]) -> &mut [u8] {
    let address = buffer.as_ptr().addr();
    buffer.split_at_mut(address.next_multiple_of(BLOCK_BYTES) - address).1
}

#[cfg(target_os = "linux")]
mod system {
    use rustix::fs::{Advice, FsWord, Mode, OFlags};
    use rustix::io::{ReadWriteFlags, pwritev2, retry_on_intr};

    use super::{File, Path, io};

    /// File systems by their numbers in statfs(2).
    const EXT4: FsWord = 0xef53;
    const XFS: FsWord = 0x5846_5342;

    pub(super) fn open(path: &Path) -> io::Result<File> {
        let flags = OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
        let file = rustix::fs::open(path, flags, Mode::empty())?;
        if !matches!(rustix::fs::fstatfs(&file)?.f_type, EXT4 | XFS) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        // Old kernels and some sandboxes do not know the call.
        pwritev2(&file, &[], 0, ReadWriteFlags::DSYNC)?;
        // Or each write would look for what is left in the cache.
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
        Ok(file.into())
    }

    pub(super) fn write(file: &File, mut bytes: &[u8], mut at: u64, syncs: bool) -> io::Result<()> {
        let flags = if syncs { ReadWriteFlags::DSYNC } else { ReadWriteFlags::empty() };
        while !bytes.is_empty() {
            match retry_on_intr(|| pwritev2(file, &[io::IoSlice::new(bytes)], at, flags))? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => (bytes, at) = (bytes.split_at(count).1, at + count as u64),
            }
        }
        Ok(())
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use super::{File, Path, io};

    pub(super) fn open(_: &Path) -> io::Result<File> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn write(_: &File, _: &[u8], _: u64, _: bool) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
