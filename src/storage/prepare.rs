//! Preallocates the journal's next segment (the next file of records) in the background.
//!
//! Filling a segment with zeros takes tens of milliseconds, during which the syncing thread could make nothing durable.
//! So a separate thread does it while the current segment is still in use. If that thread is late, the syncing thread
//! waits for it. If it fails, the syncing thread retries when it needs the segment, and only that failure counts as a
//! full disk.

use std::sync::Arc;
use std::thread::{self, JoinHandle};

use super::directory::Directory;
use super::error::StorageError;
use super::reserve::{Purpose, Space};
use super::segment::{SEGMENT_OVERHEAD_BYTES, Segment, segment_path};
use crate::lock::{Condvar, Mutex};

/// Preallocates one segment in advance.
#[derive(Debug)]
pub(super) struct Preparer {
    shared: Arc<Shared>,
    directory: Directory,
    /// The usual length of a segment.
    bytes: usize,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    slot: Mutex<Slot>,
    changed: Condvar,
}

/// The progress of the preallocation.
#[derive(Debug, Default)]
enum Slot {
    /// No segment was requested, or its creation failed.
    #[default]
    Empty,
    /// The segment with this number is to be created.
    Requested(u64),
    Working,
    Ready(Segment),
    Stopped,
}

impl Preparer {
    /// Starts the thread. Segments will have this length while space is ample.
    pub(super) fn start(directory: Directory, bytes: usize) -> Result<Self, StorageError> {
        let shared = Arc::new(Shared::default());
        let (thread_shared, thread_directory) = (Arc::clone(&shared), directory.clone());
        let thread = thread::Builder::new()
            .name("journal-prepare".to_owned())
            .spawn(move || run(&thread_shared, &thread_directory, bytes))
            .map_err(|source| StorageError::Io {
                action: "start a thread for",
                path: directory.path().to_owned(),
                source,
            })?;
        Ok(Self { shared, directory, bytes, thread: Some(thread) })
    }

    /// Requests a segment, unless one is ready or in progress.
    pub(super) fn request(&self, number: u64) {
        let mut slot = self.shared.slot.lock();
        if matches!(*slot, Slot::Empty) {
            *slot = Slot::Requested(number);
            drop(slot);
            self.shared.changed.notify_all();
        }
    }

    /// Returns segment `number` with a length of at least `bytes`: the preallocated one if it fits, otherwise a new
    /// one. Blocks while a segment is being created.
    pub(super) fn take(
        &self,
        number: u64,
        bytes: usize,
        purpose: Purpose,
    ) -> Result<Segment, StorageError> {
        match self.take_ready().filter(|it| it.number == number && it.bytes >= bytes) {
            Some(segment) => Ok(segment),
            // This replaces a preallocated file that is too short.
            None => {
                let bytes = segment_length(&self.directory, number, purpose, bytes, self.bytes)?;
                Segment::create(&self.directory, number, bytes, false)
            }
        }
    }

    /// Drops the preallocated segment, whose file the caller will replace.
    pub(super) fn discard(&self) {
        self.take_ready();
    }

    /// Takes the preallocated segment. Blocks while a segment is being created.
    fn take_ready(&self) -> Option<Segment> {
        let mut slot = self.shared.slot.lock();
        while matches!(*slot, Slot::Requested(_) | Slot::Working) {
            slot = self.shared.changed.wait(slot);
        }
        match std::mem::take(&mut *slot) {
            Slot::Ready(segment) => Some(segment),
            _ => None,
        }
    }
}

impl Drop for Preparer {
    fn drop(&mut self) {
        let mut slot = self.shared.slot.lock();
        while matches!(*slot, Slot::Working) {
            slot = self.shared.changed.wait(slot);
        }
        *slot = Slot::Stopped;
        drop(slot);
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // A panic of the thread can be ignored, because it holds no records.
            let _ = thread.join();
        }
    }
}

/// Returns the length of a new segment: at least `bytes_min`, and `usual` while space is ample. Fails, as on a full
/// disk, if the segment would take the space of the next snapshot.
pub(super) fn segment_length(
    directory: &Directory,
    number: u64,
    purpose: Purpose,
    bytes_min: usize,
    usual: usize,
) -> Result<usize, StorageError> {
    let space = Space::of(directory.path());
    directory.reserved().segment_bytes(space, purpose, bytes_min, usual).map_err(|source| {
        StorageError::io("write", &segment_path(directory.path(), number), source)
    })
}

/// The loop of the preallocating thread.
fn run(shared: &Shared, directory: &Directory, bytes: usize) {
    let mut slot = shared.slot.lock();
    loop {
        match *slot {
            Slot::Stopped => return,
            Slot::Requested(number) => {
                *slot = Slot::Working;
                drop(slot);
                let made = segment_length(
                    directory,
                    number,
                    Purpose::Records,
                    SEGMENT_OVERHEAD_BYTES,
                    bytes,
                )
                .and_then(|bytes| Segment::create(directory, number, bytes, false));
                slot = shared.slot.lock();
                // The error is dropped: `take` retries, and reports it then.
                *slot = made.map_or(Slot::Empty, Slot::Ready);
                shared.changed.notify_all();
            }
            _ => slot = shared.changed.wait(slot),
        }
    }
}
