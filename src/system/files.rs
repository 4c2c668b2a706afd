//! Divides the process's limit on open files between clients and the node's own needs, so that a flood of connections
//! cannot leave the node without file descriptors.
//!
//! A *reserve* is set aside for the node. Clients get the rest, minus any `ExtraFiles`.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::open_files_max;

/// The number of [`ClientFile`]s.
static CLIENT_FILES_TAKEN: AtomicUsize = AtomicUsize::new(0);

/// The sum of all [`ExtraFiles`].
static EXTRA_FILES_TAKEN: AtomicUsize = AtomicUsize::new(0);

/// Counts one connection against [`client_files`] until it is dropped.
#[derive(Debug)]
pub(crate) struct ClientFile(());

impl ClientFile {
    /// Counts a connection, or returns `None` if clients have used up their share.
    pub(crate) fn take() -> Option<Self> {
        // Create the guard first, so that dropping it undoes the count if there is no room.
        let (taken, file) = (CLIENT_FILES_TAKEN.fetch_add(1, Ordering::Relaxed), Self(()));
        (taken < client_files()).then_some(file)
    }
}

impl Drop for ClientFile {
    fn drop(&mut self) {
        CLIENT_FILES_TAKEN.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Withholds more file descriptors from [`client_files`] until it is dropped, for a need that the reserve does not
/// cover, such as further event loops.
pub(crate) struct ExtraFiles(usize);

impl ExtraFiles {
    pub(crate) fn take(count: usize) -> Self {
        EXTRA_FILES_TAKEN.fetch_add(count, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for ExtraFiles {
    fn drop(&mut self) {
        EXTRA_FILES_TAKEN.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// Returns the reserve: how many file descriptors are withheld from clients. It is a tenth of the limit, from 120 to
/// 1,024, but at most half. A quarter of the reserve keeps HTTP reachable, and the rest is for storage and the links.
pub(crate) fn reserved_files() -> usize {
    (files_max() / 10).clamp(120, 1024).min(files_max() / 2)
}

/// How many clients the limit on open files has room for.
pub(crate) fn client_files() -> usize {
    (files_max() - reserved_files()).saturating_sub(EXTRA_FILES_TAKEN.load(Ordering::Relaxed))
}

fn files_max() -> usize {
    open_files_max().and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX)
}
