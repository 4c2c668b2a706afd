//! The order in which `SCAN` returns keys, which is the same at every node.
//!
//! Keys are ordered by a fixed hash of their names, called their *position*. A cursor encodes the position at which to
//! continue, so it stays valid at another replica, after a restart and after a resync.
//!
//! No index is kept for this order. The store's map is divided into 256 *partitions* (unrelated to shards), and a
//! position's top 8 bits are the number of the key's partition. To find the next keys, one call hashes all keys of the
//! cursor's partition and takes those with the lowest positions from the cursor on. It goes on to the next partitions
//! if it needs more. The keys that one call returns are a *page*.
//!
//! A larger store returns larger pages, so that the hashing per returned key stays bounded. With a million keys, for
//! example, a call hashes about 3,900 keys and returns about 120.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use twox_hash::XxHash3_64;

use super::partition::Stored;
use super::{Kind, SKIPPED_KEYS_MAX, Store};
use crate::protocol::model::cell::Key;
use crate::protocol::model::time::WallTime;

/// How many low bits of a cursor are left free for the shard's number, which a cluster with `--shards` puts there.
pub(in crate::protocol) const CURSOR_SHARD_BITS: u32 = 8;

/// The number of bits in a position. Together with `CURSOR_FORMAT_BIT` and the shard's bits, a cursor has 53 bits, the
/// most that a JavaScript client can represent exactly.
const POSITION_BITS: u32 = 44;

/// The top bits of a position, which are the number of the key's partition.
const PARTITION_BITS: u32 = u8::BITS;

/// A bit that is set in every cursor but 0. A number without it comes from no scan of this format. With such a
/// cursor, the scan of this store starts over.
const CURSOR_FORMAT_BIT: u64 = 1 << (POSITION_BITS + CURSOR_SHARD_BITS);

/// Every page hashes all keys of its partition. To limit that work, pages are made so large that about this many of
/// them list a whole partition, unless the caller's `count_max` keeps them smaller.
const PAGES_PER_PARTITION: usize = 32;

/// A call may skip about `SKIPPED_KEYS_MAX` keys that clients cannot see, such as expired ones. Each of those has to
/// be decoded. A deleted key is much cheaper to skip, so this many deleted keys count as one.
const DELETED_PER_INVISIBLE: usize = 16;

/// A point in the order of keys: the top bits of a key's hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::protocol) struct Position(u64);

/// The keys that are visible in a range of positions.
pub(in crate::protocol) struct Page {
    pub(in crate::protocol) keys: Vec<(Key, Kind)>,
    pub(in crate::protocol) range: Range<Position>,
}

impl Position {
    const END: Self = Self(1 << POSITION_BITS);

    #[inline]
    pub(in crate::protocol) fn of(key: &[u8]) -> Self {
        Self(XxHash3_64::oneshot(key) >> (64 - POSITION_BITS))
    }

    /// Decodes a cursor. One whose highest bit is not `CURSOR_FORMAT_BIT` gives the start of the order.
    pub(in crate::protocol) fn from_cursor(cursor: u64) -> Self {
        Self(if cursor / CURSOR_FORMAT_BIT == 1 {
            (cursor % CURSOR_FORMAT_BIT) >> CURSOR_SHARD_BITS
        } else {
            0
        })
    }

    /// Encodes the position as a cursor, which is 0 after the last key.
    pub(in crate::protocol) fn cursor(self) -> u64 {
        if self == Self::END { 0 } else { CURSOR_FORMAT_BIT | self.0 << CURSOR_SHARD_BITS }
    }

    #[inline]
    pub(super) fn partition(self) -> u8 {
        (self.0 >> (POSITION_BITS - PARTITION_BITS)) as u8
    }

    /// Returns the first position after the partition with this number.
    fn after_partition(number: u8) -> Self {
        Self((u64::from(number) + 1) << (POSITION_BITS - PARTITION_BITS))
    }
}

impl Store {
    /// Returns the first `count` keys at or after the position `from` that are visible at `now`. A large store returns
    /// more, up to `count_max`. A page has fewer if it has to skip many deleted or invisible keys.
    pub(in crate::protocol) fn scan_page(
        &self,
        from: Position,
        count: usize,
        count_max: usize,
        now: WallTime,
    ) -> Page {
        // `end` is the first position after the page. It stays `END` until the page is full.
        let (mut keys, mut end, mut skipped_count) = (Vec::new(), Position::END, 0);
        for number in from.partition()..=u8::MAX {
            let Some(partition) = self.map.partition_by_number(number) else { continue };
            // Collect the partition's keys at or after `from`. A deleted key is recognized without hashing it.
            let (mut candidates, mut deleted_count) = (Vec::new(), 0);
            for handle in partition.handles() {
                match partition.get(handle) {
                    Stored::Packed(record, _)
                        if record.single_cell().is_some_and(|cell| cell.value.is_none()) =>
                    {
                        deleted_count += 1
                    }
                    stored => {
                        let position = Position::of(stored.key());
                        candidates
                            .extend((position >= from).then_some(Reverse((position, handle))));
                    }
                }
            }
            skipped_count += deleted_count / DELETED_PER_INVISIBLE;
            // Use a heap, so that only the keys of the page are ordered and read.
            let mut candidates = BinaryHeap::from(candidates);
            let count = count.max(partition.len() / PAGES_PER_PARTITION).clamp(1, count_max);
            while let Some(Reverse((position, handle))) =
                candidates.pop().filter(|Reverse((position, _))| *position < end)
            {
                let visible = self
                    .visible_key(&partition.get(handle).view(), now)
                    .map(|(key, kind)| (position, key, kind));
                skipped_count += usize::from(visible.is_none());
                if visible.is_some() && keys.len() >= count {
                    // This key is one too many, so the page ends at its position. Several keys can have the same
                    // position, and a cursor cannot separate them, so all of them go to the next page. But if that
                    // position is `from`, the scan would never advance. This page then takes all of them.
                    end = end.min(position.max(Position(from.0 + 1)));
                }
                keys.extend(visible);
            }
            if end == Position::END && skipped_count >= SKIPPED_KEYS_MAX {
                // The page is not full, but has done enough work for one call.
                end = Position::after_partition(number);
            }
            if end != Position::END {
                break;
            }
        }
        keys.retain(|(position, ..)| *position < end);
        keys.sort_unstable();
        Page {
            keys: keys.into_iter().map(|(_, key, kind)| (key, kind)).collect(),
            range: from..end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_the_same_in_every_build() {
        // XXH3-64 of the empty input is 2d06800538d394c2.
        assert_eq!(Position::of(b"").cursor(), 1 << 52 | 0x2d0_6800_538d << 8);
    }

    #[test]
    fn a_cursor_of_another_release_starts_over() {
        let position = Position::of(b"key");
        // The shard bits do not affect the position.
        assert_eq!(Position::from_cursor(position.cursor() | 0xff), position);
        for cursor in [0, 1_000, 77 << 24 | 0x1234 << 8 | 3, u64::MAX] {
            assert_eq!(Position::from_cursor(cursor), Position(0));
        }
    }
}
