//! The room on the disk that the journal leaves to the next snapshot.
//!
//! The journal gives its room back only once a snapshot has taken its place, and that needs room of its
//! own, beside all that it replaces. A journal that took that as well would fill the disk for good.
//!
//! Something more is left until a snapshot is begun: that is for the journal while it is being written. What the
//! journal takes meanwhile stays beside the new snapshot, and the next one has to find room as well.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::segment::SEGMENT_BYTES;

/// Which part of the disk is left beyond the snapshot's bytes, and how much at most.
const MARGIN_PART: u64 = 16;
const MARGIN_BYTES_MAX: u64 = 4 * SEGMENT_BYTES as u64;

/// What a snapshot needs.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    /// As a whole; 0 if nobody has said how much it is.
    bytes: AtomicU64,
    /// What the one that is being written has taken already.
    written: AtomicU64,
    /// What it will take the place of.
    replaced: AtomicU64,
    is_begun: AtomicBool,
}

impl Reserve {
    /// A snapshot takes about so many bytes: an eighth more is kept.
    pub(super) fn set(&self, bytes: u64) {
        self.bytes.store(bytes + bytes / 8, Ordering::Relaxed);
    }

    /// A snapshot is about to be written. Until it is known what it replaces, that is taken for enough.
    pub(super) fn begin(&self) {
        self.replaced.store(u64::MAX / 2, Ordering::Relaxed);
        self.is_begun.store(true, Ordering::Relaxed);
    }

    /// So many bytes will be free again once it is whole.
    pub(super) fn replace(&self, bytes: u64) {
        self.replaced.store(bytes, Ordering::Relaxed);
    }

    /// So many bytes more of it have been written.
    pub(super) fn take(&self, bytes: u64) {
        self.written.fetch_add(bytes, Ordering::Relaxed);
    }

    /// It is whole, or given up: the next one needs all of it.
    pub(super) fn end(&self) {
        self.is_begun.store(false, Ordering::Relaxed);
        self.written.store(0, Ordering::Relaxed);
    }

    /// Whether the journal may take so many bytes more on the disk of `path`.
    pub(super) fn admits(&self, path: &Path, bytes: u64) -> io::Result<()> {
        // Where the system does not say, a write will.
        let Ok(disk) = fs4::statvfs(path) else { return Ok(()) };
        let (free, all) = (disk.available_space(), disk.total_space());
        if self.leaves_room(free, (all / MARGIN_PART).min(MARGIN_BYTES_MAX) + bytes, bytes) {
            return Ok(());
        }
        let why = "the remaining space is reserved for the snapshot that compacts the journal";
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }

    /// Whether the next snapshot has room when so much is taken, and the one that is being written when `bytes` are.
    fn leaves_room(&self, free: u64, with_margin: u64, bytes: u64) -> bool {
        let reserved = self.bytes.load(Ordering::Relaxed);
        if reserved == 0 {
            return true;
        }
        if !self.is_begun.load(Ordering::Relaxed) {
            return leaves_room(free, reserved, with_margin);
        }
        let rest = reserved.saturating_sub(self.written.load(Ordering::Relaxed));
        let free_then = (free + self.replaced.load(Ordering::Relaxed)).saturating_sub(rest);
        leaves_room(free, rest, bytes) && leaves_room(free_then, reserved, with_margin)
    }
}

/// Whether a snapshot still has room when `bytes` of what is free are taken; also where it has none anyway.
fn leaves_room(free: u64, reserved: u64, bytes: u64) -> bool {
    free < reserved || free >= reserved + bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Story: a disk of 1,000 bytes is filled by 100 at a time, and a snapshot will take 350.
    #[test]
    fn the_journal_stops_before_a_snapshot_has_no_room() {
        let mut free = 1_000;
        while leaves_room(free, 350, 100) {
            free -= 100;
        }
        assert_eq!(free, 400);
        assert!(leaves_room(300, 350, 100), "there is none to be kept");
    }

    /// Story: a snapshot of 350 bytes is written on a disk of 1,000, in the place of 200. What the journal takes
    /// meanwhile leaves room to this one, and to the next when this one is whole.
    #[test]
    fn the_journal_leaves_room_to_the_next_snapshot_as_well() {
        let reserve = Reserve::default();
        reserve.set(320);
        assert_eq!(reserve.bytes.load(Ordering::Relaxed), 360);
        reserve.begin();
        let mut free = 800;
        assert!(reserve.leaves_room(free, 150, 100), "nobody knows yet what goes");
        reserve.replace(200);
        while reserve.leaves_room(free, 150, 100) {
            free -= 100;
        }
        // The rest of this one takes 360, what goes gives 200 back: 440 are left then.
        assert_eq!(free, 600);
        reserve.take(360);
        free -= 360;
        reserve.end();
        free += 200;
        assert!(free >= 360 && !reserve.leaves_room(free, 150, 100));
    }

    /// Story: more than any disk has is wanted, then what a snapshot takes is written, and it is given up.
    #[test]
    fn what_a_snapshot_has_taken_is_not_kept_for_it() {
        let reserve = Reserve::default();
        let admits = |bytes| reserve.admits(Path::new("."), bytes).is_ok();
        assert!(admits(u64::MAX / 4), "nobody wants any");
        reserve.set(1);
        assert!(!admits(u64::MAX / 4));
        reserve.begin();
        reserve.take(1);
        assert!(admits(0));
        reserve.end();
        assert!(!admits(u64::MAX / 4));
    }
}
