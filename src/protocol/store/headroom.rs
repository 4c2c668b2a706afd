//! Memory for what grows bit by bit, asked of the system in one go.
//!
//! This is for programs that embed a node and keep glibc's allocator. It asks page by page in all threads but the first:
//! 23,000 times for 400,000 elements of a list. What is allocated and given back at once stays with it, for what this
//! thread needs next.

/// Each time that so much more memory is used than ever before, headroom is made for as much and half of it. That must stay
/// below 128 KiB: glibc gives back at once what is larger.
const STEP_BYTES: usize = 64 << 10;

/// Up to how many bytes something may grow before headroom is made again.
#[derive(Default)]
pub(crate) struct Headroom(usize);

impl Headroom {
    /// It takes about so much memory now.
    #[inline]
    pub(crate) fn grow_to(&mut self, bytes: usize) {
        if bytes > self.0 {
            self.0 = bytes + STEP_BYTES;
            drop(std::hint::black_box(Vec::<u8>::with_capacity(STEP_BYTES / 2 * 3)));
        }
    }
}
