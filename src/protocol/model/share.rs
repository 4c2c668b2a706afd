//! Sizes buffers as a fraction of `--max-memory`. `docs/design.md` lists the buffers.

/// The size of a buffer as a fraction of the node's memory limit. The buffer comes on top of that limit, which counts
/// only data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    /// The buffer gets the limit divided by this number, but at least `bytes_min`.
    pub(crate) divisor: usize,
    pub(crate) bytes_min: usize,
}

impl Share {
    /// Returns the buffer's size in bytes under `limit`. Without a limit it returns `usize::MAX`, so the caller must
    /// apply a maximum of its own.
    pub(crate) fn of(self, limit: Option<usize>) -> usize {
        limit.map_or(usize::MAX, |limit| (limit / self.divisor).max(self.bytes_min))
    }
}
