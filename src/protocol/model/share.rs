//! Sizes buffers as a share of `--max-memory`. `docs/expiry.md` lists the buffers.

/// A buffer's part of the node's memory limit. It comes on top of the limit, which counts only data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    pub(crate) divisor: usize,
    pub(crate) bytes_min: usize,
}

impl Share {
    /// Returns the buffer's size in bytes under `limit`. Without a limit, only the buffer's own maximum applies.
    pub(crate) fn of(self, limit: Option<usize>) -> usize {
        limit.map_or(usize::MAX, |limit| (limit / self.divisor).max(self.bytes_min))
    }
}
