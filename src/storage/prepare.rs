//! The next segment, made before it is needed.
//!
//! Filling a segment with zeros takes tens of milliseconds, in which nothing could be made durable.
//! So a thread of its own does it while the segment before is still being filled. If it is too
//! late, the syncing thread waits for it; if it fails, the syncing thread tries itself when it
//! really needs the segment, and that is when a full disk counts.

use std::sync::Arc;
use std::thread::{self, JoinHandle};

use super::directory::Directory;
use super::error::StorageError;
use super::reserve::{Purpose, Space};
use super::segment::{SEGMENT_OVERHEAD_BYTES, Segment, segment_path};
use crate::lock::{Condvar, Mutex};

/// Makes one segment ahead.
#[derive(Debug)]
pub(super) struct Preparer {
    shared: Arc<Shared>,
    directory: Directory,
    bytes: usize,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    slot: Mutex<Slot>,
    changed: Condvar,
}

#[derive(Debug, Default)]
enum Slot {
    /// Nothing was asked for, or it could not be made.
    #[default]
    Empty,
    Wanted(u64),
    Working,
    Ready(Segment),
    Stopped,
}

impl Preparer {
    /// Starts the thread. Segments will have this length while space is ample.
    pub(super) fn start(directory: Directory, bytes: usize) -> Result<Self, StorageError> {
        let shared = Arc::new(Shared::default());
        let (inside, its_directory) = (Arc::clone(&shared), directory.clone());
        let thread = thread::Builder::new()
            .name("journal-prepare".to_owned())
            .spawn(move || run(&inside, &its_directory, bytes))
            .map_err(|source| StorageError::Io {
                action: "start a thread for",
                path: directory.path().to_owned(),
                source,
            })?;
        Ok(Self { shared, directory, bytes, thread: Some(thread) })
    }

    /// Has a segment made, unless one is there or under way.
    pub(super) fn want(&self, number: u64) {
        let mut slot = self.shared.slot.lock();
        if matches!(*slot, Slot::Empty) {
            *slot = Slot::Wanted(number);
            drop(slot);
            self.shared.changed.notify_all();
        }
    }

    /// A segment with that number and at least that much room: the one made ahead if it fits,
    /// otherwise a new one. Blocks while one is being made.
    pub(super) fn take(
        &self,
        number: u64,
        bytes: usize,
        purpose: Purpose,
    ) -> Result<Segment, StorageError> {
        match self.take_ready().filter(|it| it.number == number && it.bytes >= bytes) {
            Some(segment) => Ok(segment),
            // Takes the place of one that is too short.
            None => {
                let bytes = allot(&self.directory, number, purpose, bytes, self.bytes)?;
                Segment::create(&self.directory, number, bytes, false)
            }
        }
    }

    /// Forgets what was made ahead; another takes its place.
    pub(super) fn discard(&self) {
        self.take_ready();
    }

    /// Takes out what was made ahead. Blocks while a segment is being made.
    fn take_ready(&self) -> Option<Segment> {
        let mut slot = self.shared.slot.lock();
        while matches!(*slot, Slot::Wanted(_) | Slot::Working) {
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
            // It cannot have panicked with anything of ours in its hands.
            let _ = thread.join();
        }
    }
}

/// The length of a new segment. Fails, as on a full disk, if it would take the space of the next snapshot.
pub(super) fn allot(
    directory: &Directory,
    number: u64,
    purpose: Purpose,
    least: usize,
    usual: usize,
) -> Result<usize, StorageError> {
    let space = Space::of(directory.path());
    directory.reserved().segment_bytes(space, purpose, least, usual).map_err(|source| {
        StorageError::io("write", &segment_path(directory.path(), number), source)
    })
}

fn run(shared: &Shared, directory: &Directory, bytes: usize) {
    let mut slot = shared.slot.lock();
    loop {
        match *slot {
            Slot::Stopped => return,
            Slot::Wanted(number) => {
                *slot = Slot::Working;
                drop(slot);
                let made =
                    allot(directory, number, Purpose::Records, SEGMENT_OVERHEAD_BYTES, bytes)
                        .and_then(|bytes| Segment::create(directory, number, bytes, false));
                slot = shared.slot.lock();
                // Whoever needs it tries again and hears why it cannot be made.
                *slot = made.map_or(Slot::Empty, Slot::Ready);
                shared.changed.notify_all();
            }
            _ => slot = shared.changed.wait(slot),
        }
    }
}
