//! A *slab*: an array of records of one size, each of which is a small key packed into bytes. A removal moves the last
//! record into the hole, so memory use follows the number of records.
//!
//! The records lie in *blocks*, separate allocations of up to 8 KiB, so that a large slab grows without being copied.

use super::index::KeyId;
use super::last_use::LastUse;

/// The size of a block: one that allocators do not round up, and small, as a store has thousands of slabs.
const BLOCK_BYTES: usize = 8_192;

/// A block is zeroed at most this many bytes at a time, so that the zeroed memory is still in the CPU cache when the
/// next records are written to it.
const ZEROING_STEP_BYTES: usize = 2_048;

/// The metadata that is stored with a record.
pub(super) struct RecordMeta {
    pub(super) key_id: KeyId,
    pub(super) last_use: LastUse,
}

pub(super) struct Slab {
    /// The bytes that each record takes, padding included.
    pub(super) record_bytes: u32,
    records_per_block: u32,
    blocks: Vec<Vec<u8>>,
    /// The metadata of each record, by index.
    metas: Vec<RecordMeta>,
}

impl Slab {
    pub(super) fn new(record_bytes: u32) -> Self {
        Self {
            record_bytes,
            records_per_block: BLOCK_BYTES as u32 / record_bytes,
            blocks: Vec::new(),
            metas: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> u32 {
        self.metas.len() as u32
    }

    /// Returns the index of a record's block, and the record's byte range there.
    #[inline]
    fn span(&self, index: u32) -> (usize, std::ops::Range<usize>) {
        let start = (index % self.records_per_block * self.record_bytes) as usize;
        ((index / self.records_per_block) as usize, start..start + self.record_bytes as usize)
    }

    #[inline]
    pub(super) fn bytes(&self, index: u32) -> &[u8] {
        let (block, span) = self.span(index);
        &self.blocks[block][span]
    }

    #[inline]
    pub(super) fn meta(&self, index: u32) -> &RecordMeta {
        &self.metas[index as usize]
    }

    #[inline]
    pub(super) fn overwrite(&mut self, index: u32, record: &[u8]) {
        let (block, span) = self.span(index);
        self.blocks[block][span][..record.len()].copy_from_slice(record);
    }

    pub(super) fn push(&mut self, meta: RecordMeta, record: &[u8]) {
        let (block, span) = self.span(self.len());
        if block == self.blocks.len() {
            // The first block grows on demand.
            self.blocks.push(Vec::with_capacity(if block == 0 { 0 } else { BLOCK_BYTES }));
        }
        let block = &mut self.blocks[block];
        if block.len() < span.end {
            // Zero up to the next power of two, but at most to the next multiple of `ZEROING_STEP_BYTES`. The capacity
            // doubles.
            let length =
                span.end.next_power_of_two().min(span.end.next_multiple_of(ZEROING_STEP_BYTES));
            block.reserve_exact(length.next_power_of_two() - block.len());
            block.resize(length, 0);
        }
        block[span][..record.len()].copy_from_slice(record);
        self.metas.push(meta);
    }

    /// Removes a record, and returns its metadata. The last record takes its index.
    pub(super) fn swap_remove(&mut self, index: u32) -> RecordMeta {
        let ((block, span), (last_block, last_span)) =
            (self.span(index), self.span(self.len() - 1));
        match self.blocks.get_disjoint_mut([block, last_block]) {
            Ok([to, from]) => to[span].copy_from_slice(&from[last_span.clone()]),
            // Both records are in the same block.
            Err(_) => self.blocks[block].copy_within(last_span.clone(), span.start),
        }
        // Free the last block if it held only the last record.
        self.blocks.pop_if(|_| last_span.start == 0);
        if self.metas.len() < self.metas.capacity() / 4 {
            self.metas.shrink_to(2 * self.metas.len());
        }
        let meta = self.metas.swap_remove(index as usize);
        // A growing key moves through slabs of ever larger records, and leaves many of them empty. So an empty slab
        // frees all its memory.
        if self.metas.is_empty() {
            *self = Self::new(self.record_bytes);
        }
        meta
    }
}
