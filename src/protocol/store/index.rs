//! The dot index: an ordered map from each stored cell's dot to its *location*. A location has two numbers. The *key
//! ID* identifies the cell's key. The *cell index* is the cell's position within a key that has many cells (a *large*
//! key). In a small key the cell index is ignored, and is usually 0.
//!
//! A merge removes one dot and inserts another, usually at the end, and a delta iterates over a range of dots. To make
//! both cheap, each origin's sequence numbers are divided into blocks of [`BLOCK_LEN`]. A block has two bits per
//! number, plus 4 or 8 bytes for the location of each stored cell. Empty blocks are dropped, so the index's size
//! depends on the stored cells and not on how often they were overwritten. A tree of single dots takes five times the
//! memory and twice the time.
//!
//! A block has its locations in one of two forms:
//! - As a formula, a `Progression`. New keys get consecutive IDs, and new cells of a large key get consecutive cell
//!   indexes. If numbers 3, 4 and 5 are in keys 70, 71 and 72, the block only stores that number 3 is in key 70.
//! - As a list, from the first location that does not fit the formula. Consecutive numbers with the same location, such
//!   as the cells of one small key, use one entry of the list. If numbers 3 and 4 are in key 70 and number 5 is in key
//!   9, the list is `[70, 9]`, and a bitmap says that its entries start at numbers 3 and 5.
//!
//! Removing a dot only clears its bit. Unused entries stay in the list until they make up half of it. The dots of
//! overwritten keys are scattered over the index, and shifting a list on each removal took a tenth of a merge's time.

use std::collections::BTreeSet;
use std::hint::black_box;

use hashbrown::HashTable;

use super::locations::CellLocations;
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::Dot;

/// The sequence numbers per block: enough to keep the table of blocks small, and few enough that a block's bitmaps are
/// close together in memory.
const BLOCK_LEN: u64 = 256;

/// The bits per word of a bitmap.
const WORD_BITS: u64 = 64;

/// Blocks with fewer locations are not compacted, because the next writes to a hot key would grow them again.
const COMPACT_MIN: usize = if cfg!(test) { 2 } else { 8 };

/// The number that the store gives a key when it first appears.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct KeyId(pub(crate) u32);

impl KeyId {
    pub(super) fn location(self, cell_index: u32) -> CellLocation {
        CellLocation { key_id: self, cell_index }
    }
}

/// The location of a stored cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct CellLocation {
    pub(crate) key_id: KeyId,
    /// The cell's position within its key, if the key is large; see `store::cells`.
    pub(crate) cell_index: u32,
}

/// Maps the dots of all stored cells to their locations.
#[derive(Debug, Default)]
pub(crate) struct DotIndex {
    /// The IDs of all blocks in order, for iterating over dots.
    block_ids: BTreeSet<BlockId>,
    /// The blocks. Overwriting a key looks up a random block, which in a tree would take several cache misses.
    blocks: HashTable<(BlockId, Block)>,
}

/// The origin of a block, and its `seq / BLOCK_LEN`.
type BlockId = (Origin, u64);

/// [`BLOCK_LEN`] consecutive sequence numbers, with the locations of those whose cells are stored.
#[derive(Debug, Default)]
struct Block {
    /// Bit `n % WORD_BITS` of word `n / WORD_BITS` is set if the cell with number `n` of the block is stored.
    occupied: Bits,
    /// A bitmap of the numbers at which an entry of `locations` starts. That entry gives the location of all stored
    /// numbers from there to just before the next set bit.
    location_starts: Bits,
    /// One entry for each set bit of `location_starts`, in order. The list and that bitmap are empty while
    /// `progression` gives all locations.
    locations: CellLocations,
    /// Gives the locations while `locations` is empty.
    progression: Progression,
    /// The number of set bits in `occupied`, cached because baseline x86-64 has no instruction that counts bits.
    len: usize,
}

/// A sequence of locations in which the key ID or the cell index increases by one with each number.
#[derive(Clone, Copy, Debug, Default)]
struct Progression {
    /// One number within the block and its location, from which the others are computed.
    anchor: (u32, CellLocation),
    /// Whether the locations are the cells of one key, so that the cell index increases. Otherwise the key ID does.
    is_one_key: bool,
}

impl Progression {
    /// Computes the location of a sequence number from its distance to the anchor.
    fn location(self, seq: u64) -> CellLocation {
        let (number, CellLocation { key_id, cell_index }) = self.anchor;
        let distance = ((seq % BLOCK_LEN) as u32).wrapping_sub(number);
        if self.is_one_key {
            key_id.location(cell_index.wrapping_add(distance))
        } else {
            KeyId(key_id.0.wrapping_add(distance)).location(cell_index)
        }
    }
}

/// One bit for each number of a block.
type Bits = [u64; (BLOCK_LEN / WORD_BITS) as usize];

/// Iterates over the set bits of a word, as single-bit masks.
fn set_bits(mut word: u64) -> impl Iterator<Item = u64> {
    std::iter::from_fn(move || {
        let first = word & word.wrapping_neg();
        word ^= first;
        (first != 0).then_some(first)
    })
}

/// Returns the number of the first set bit at or after `from`.
fn first_set_bit_from(bits: &Bits, from: u64) -> Option<u64> {
    let (first, at_or_after) = ((from / WORD_BITS) as usize, !0 << (from % WORD_BITS));
    let words = (first..).zip(&bits[first..]);
    let mut words = words.map(|(word_index, word)| {
        (word_index, if word_index == first { word & at_or_after } else { *word })
    });
    let (word_index, word) = words.find(|(_, word)| *word != 0)?;
    Some(word_index as u64 * WORD_BITS + u64::from(word.trailing_zeros()))
}

impl Block {
    /// Returns the word index and the bit mask of a sequence number.
    fn bit(seq: u64) -> (usize, u64) {
        let within = seq % BLOCK_LEN;
        ((within / WORD_BITS) as usize, 1 << (within % WORD_BITS))
    }

    /// Counts the entries of `locations` that start at or before `seq`. The last of them applies to `seq`, and
    /// `locations.last_of_first(count)` returns it.
    fn entry_count_up_to(&self, seq: u64) -> usize {
        let (word, bit) = Self::bit(seq);
        let before: u32 = self.location_starts[..word].iter().map(|word| word.count_ones()).sum();
        (before + (self.location_starts[word] & (bit | (bit - 1))).count_ones()) as usize
    }

    fn contains(&self, seq: u64) -> bool {
        let (word, bit) = Self::bit(seq);
        self.occupied[word] & bit != 0
    }

    fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Inserts a sequence number, or changes its location.
    fn insert(&mut self, seq: u64, location: CellLocation) {
        let (word, bit) = Self::bit(seq);
        let used = |word: usize| self.location_starts[word] | self.occupied[word];
        let is_after_all_others =
            used(word) < bit && (word + 1..self.occupied.len()).all(|later| used(later) == 0);
        let is_given_by_progression =
            self.locations.is_empty() && self.continues_progression(seq, location);
        if !is_given_by_progression {
            if !is_after_all_others {
                self.insert_within(seq, location);
            } else if self.locations.last_of_first(self.locations.len()) != Some(location) {
                // The location differs from the list's last entry, so the number starts a new entry.
                self.locations.insert(self.locations.len(), location);
                self.location_starts[word] |= bit;
            }
        }
        self.len += usize::from(self.occupied[word] & bit == 0);
        self.occupied[word] |= bit;
    }

    /// Sets the location of a number in the middle of the block's list, and preserves the locations of later numbers.
    fn insert_within(&mut self, seq: u64, location: CellLocation) {
        let entries_up_to_seq = self.entry_count_up_to(seq);
        let current = self.locations.last_of_first(entries_up_to_seq);
        if current == Some(location) {
            return;
        }
        // Suppose that an entry A starts at number 3 and also applies to number 6. If B simply started at number 5,
        // number 6 would get B too. So first insert a copy of A that starts at 6, and then B before that copy.
        let next_using_entry = self
            .next(seq % BLOCK_LEN + 1)
            .filter(|next| self.entry_count_up_to(*next) == entries_up_to_seq);
        for (seq, location) in next_using_entry.zip(current).into_iter().chain([(seq, location)]) {
            let (word, bit) = Self::bit(seq);
            self.locations.insert(entries_up_to_seq, location);
            // If an entry started at this very number, the new one replaces it.
            if self.location_starts[word] & bit != 0 {
                self.locations.remove(entries_up_to_seq - 1);
            }
            self.location_starts[word] |= bit;
        }
        // If the following entry has the same location, drop it. The new entry then applies to its numbers too.
        let following_entry = self.entry_count_up_to(seq);
        if self.locations.last_of_first(following_entry + 1) == Some(location)
            && let Some((word, bit)) =
                first_set_bit_from(&self.location_starts, seq % BLOCK_LEN + 1).map(Self::bit)
        {
            self.locations.remove(following_entry);
            self.location_starts[word] &= !bit;
        }
    }

    /// Whether the progression yields this location for `seq`. If it does not, this converts the block to a list of
    /// locations, without `seq`.
    fn continues_progression(&mut self, seq: u64, location: CellLocation) -> bool {
        let (number, first) = self.progression.anchor;
        // The first number anchors the progression, and the second decides whether the key ID or the cell index
        // increases.
        match self.len {
            0 => self.progression.anchor = ((seq % BLOCK_LEN) as u32, location),
            1 if self.contains(number.into()) => {
                self.progression.is_one_key = location.key_id == first.key_id
            }
            _ => {}
        }
        if self.progression.location(seq) == location {
            return true;
        }

        let numbers = (0..).zip(self.occupied).flat_map(|(word_index, word)| {
            set_bits(word).map(move |bit| word_index * WORD_BITS + u64::from(bit.trailing_zeros()))
        });
        numbers.for_each(|number| {
            self.locations.insert(self.locations.len(), self.progression.location(number))
        });
        self.location_starts = self.occupied;
        false
    }

    /// Removes dots of this block. Compacts the list once it has at least twice as many entries as there are stored
    /// numbers, so that at least half of them are unused.
    #[inline(always)]
    fn remove(&mut self, dots: &[Dot]) {
        for (word, bit) in dots.iter().map(|dot| Self::bit(dot.seq)) {
            self.len -= usize::from(self.occupied[word] & bit != 0);
            self.occupied[word] &= !bit;
        }
        if self.locations.len() >= COMPACT_MIN && (1..=self.locations.len() / 2).contains(&self.len)
        {
            self.compact();
        }
    }

    /// Drops the entries of `locations` that no stored number uses.
    fn compact(&mut self) {
        // Walk over the numbers in order. An entry is kept when the walk finds the first stored number that uses it,
        // and then starts at that number. `visited` counts the entries passed, and `kept` those kept. `is_entry_unused`
        // is set until a stored number uses the current entry.
        //
        // The loop has no branches, because one would be mispredicted for every other entry. It always copies the
        // current entry to the next free position, and advances `kept` only if that copy is to stay.
        let (mut visited, mut kept, mut is_entry_unused) = (0, 0, false);
        for (location_starts, occupied) in self.location_starts.iter_mut().zip(self.occupied) {
            let old_starts = std::mem::take(location_starts);
            for bit in set_bits(old_starts | occupied) {
                visited += usize::from(old_starts & bit != 0);
                is_entry_unused |= old_starts & bit != 0;
                let is_first_use = is_entry_unused & (occupied & bit != 0);
                self.locations.copy(visited - 1, kept.min(visited - 1));
                kept += usize::from(is_first_use);
                *location_starts |= bit * u64::from(is_first_use);
                is_entry_unused &= !is_first_use;
            }
        }
        self.locations.truncate(kept, COMPACT_MIN);
    }

    fn location(&self, seq: u64) -> Option<CellLocation> {
        let stored = || self.locations.last_of_first(self.entry_count_up_to(seq));
        self.contains(seq).then(|| stored().unwrap_or_else(|| self.progression.location(seq)))
    }

    /// Returns the first stored number at or after `from`. Both are relative to the block.
    fn next(&self, from: u64) -> Option<u64> {
        first_set_bit_from(&self.occupied, from)
    }

    /// Returns the last stored number below `before`. Both are relative to the block.
    fn previous(&self, before: u64) -> Option<u64> {
        let last_word = (before / WORD_BITS) as usize;
        let below = (1 << (before % WORD_BITS)) - 1;
        let words = (0..).zip(&self.occupied).take(last_word + 1);
        let words = words.map(|(word_index, word)| {
            (word_index, if word_index == last_word { word & below } else { *word })
        });
        let (word_index, word) = words.filter(|(_, word)| *word != 0).last()?;
        Some(word_index as u64 * WORD_BITS + u64::from(word.ilog2()))
    }
}

fn block_id(dot: Dot) -> BlockId {
    (dot.origin, dot.seq / BLOCK_LEN)
}

/// Hashes a block ID. Multiplying by the golden ratio spreads consecutive numbers evenly.
fn hash((origin, number): BlockId) -> u64 {
    origin.0.wrapping_add(number).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32)
}

impl DotIndex {
    #[inline]
    fn block(&self, block_id: BlockId) -> Option<&Block> {
        self.blocks.find(hash(block_id), |(id, _)| *id == block_id).map(|(_, block)| block)
    }

    /// Adds a dot that is not in the index.
    pub(crate) fn insert(&mut self, dot: Dot, location: CellLocation) {
        let block_id = block_id(dot);
        let entry =
            self.blocks.entry(hash(block_id), |(id, _)| *id == block_id, |(id, _)| hash(*id));
        let new_block = || {
            self.block_ids.insert(block_id);
            (block_id, Block::default())
        };
        let (_, block) = entry.or_insert_with(new_block).into_mut();
        block.insert(dot.seq, location);
    }

    /// Prefetches the memory that removing `dot` will touch.
    #[inline]
    pub(super) fn prefetch(&self, dot: Dot) {
        black_box(self.block(block_id(dot)).map(|block| (block.occupied, block.locations.len())));
    }

    /// Updates the index of a dot's cell within its key, if the cell is stored.
    pub(crate) fn set_cell_index(&mut self, dot: Dot, cell_index: u32) {
        let block = self.blocks.find_mut(hash(block_id(dot)), |(id, _)| *id == block_id(dot));
        if let Some((_, block)) = block
            && let Some(location) = block.location(dot.seq)
        {
            block.insert(dot.seq, location.key_id.location(cell_index));
        }
    }

    /// Removes a dot, if it is in the index.
    pub(crate) fn remove(&mut self, dot: Dot) {
        self.remove_all(&[dot]);
    }

    /// Removes many dots. Adjacent dots of one block share a lookup.
    #[inline(always)]
    pub(super) fn remove_all(&mut self, dots: &[Dot]) {
        for dots in dots.chunk_by(|one, next| block_id(*one) == block_id(*next)) {
            let block_id = block_id(dots[0]);
            let Ok(mut entry) = self.blocks.find_entry(hash(block_id), |(id, _)| *id == block_id)
            else {
                continue;
            };
            let (_, block) = entry.get_mut();
            block.remove(dots);
            if block.is_empty() {
                entry.remove();
                self.block_ids.remove(&block_id);
                let is_mostly_empty = self.blocks.len() < self.blocks.capacity() / 8;
                if is_mostly_empty {
                    self.blocks.shrink_to_fit(|(id, _)| hash(*id));
                }
            }
        }
    }

    /// Iterates in order over the origins that have a stored cell.
    pub(super) fn origins(&self) -> impl Iterator<Item = Origin> {
        let next_origin = |origin: &Origin| {
            self.block_ids.range((*origin, u64::MAX)..).next().map(|(next, _)| *next)
        };
        std::iter::successors(self.block_ids.first().map(|(first, _)| *first), next_origin)
    }

    /// Returns the location of the cell at `dot`.
    pub(crate) fn location(&self, dot: Dot) -> Option<CellLocation> {
        self.block(block_id(dot))?.location(dot.seq)
    }

    /// Returns the index's last sequence number of `origin` below `before`.
    pub(crate) fn previous(&self, origin: Origin, before: u64) -> Option<u64> {
        let previous_in_block = |number, before| {
            Some(number * BLOCK_LEN + self.block((origin, number))?.previous(before)?)
        };
        previous_in_block(before / BLOCK_LEN, before % BLOCK_LEN).or_else(|| {
            let (_, earlier_block) =
                self.block_ids.range((origin, 0)..(origin, before / BLOCK_LEN)).next_back()?;
            previous_in_block(*earlier_block, BLOCK_LEN)
        })
    }

    /// Returns the index's first sequence number of `origin` at or after `from`.
    pub(crate) fn next(&self, origin: Origin, from: u64) -> Option<u64> {
        let next_in_block =
            |number, from| Some(number * BLOCK_LEN + self.block((origin, number))?.next(from)?);
        next_in_block(from / BLOCK_LEN, from % BLOCK_LEN).or_else(|| {
            let (_, later_block) =
                self.block_ids.range((origin, from / BLOCK_LEN + 1)..(origin, u64::MAX)).next()?;
            next_in_block(*later_block, 0)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn dots() -> impl Strategy<Value = Dot> {
        let near_the_end = (u64::MAX - 300)..=u64::MAX;
        let seq = prop_oneof![8 => 1..40u64, 4 => 200..600u64, 1 => near_the_end];
        (0..3u64, seq).prop_map(|(origin, seq)| Dot { origin: Origin(origin), seq })
    }

    #[test]
    fn a_progression_stores_no_locations() {
        // One progression over consecutive keys, and one over the cells of a single key.
        for location in [|number| KeyId(number).location(0), |number| KeyId(3).location(number)] {
            let (mut index, dot) = (DotIndex::default(), |number| Dot {
                origin: Origin(1),
                seq: u64::from(number) + 9,
            });
            (0..1_000u32).for_each(|number| index.insert(dot(number), location(number)));
            (0..1_000).step_by(3).for_each(|number| index.remove(dot(number)));
            assert_eq!(index.location(dot(500)), Some(location(500)));
            assert!(index.blocks.iter().all(|(_, block)| block.locations.is_empty()));
        }
    }

    /// Eight keys have 32 consecutive dots each, which are inserted in a random order.
    #[test]
    fn the_cells_of_a_small_key_share_a_location_in_any_order() {
        let (mut index, mut numbers) = (DotIndex::default(), Vec::from_iter(0..256u32));
        numbers.chunks_mut(32).for_each(|it| fastrand::Rng::with_seed(1).shuffle(it));
        for seq in numbers {
            index.insert(Dot { origin: Origin(1), seq: seq.into() }, KeyId(seq / 32).location(0));
        }
        assert_eq!(index.block((Origin(1), 0)).unwrap().locations.len(), 8);
    }

    proptest! {
        /// After any inserts and removals, the index matches a `BTreeMap` of dots.
        #[test]
        fn the_index_is_an_ordered_map(
            steps in proptest::collection::vec((dots(), 0..4u8, 0..12u32), 0..300),
            is_one_key in any::<bool>(),
            has_small_keys in any::<bool>(),
            lookups in proptest::collection::vec(dots(), 20),
        ) {
            let (mut index, mut model) = (DotIndex::default(), BTreeMap::new());
            for (dot, distance, number) in steps {
                // Most locations continue a progression. `number` 0 gives an irregular one, and 1 continues the other
                // kind of progression.
                let next = dot.seq as u32;
                let location = match number {
                    0 => KeyId(next / 2).location(next / 3),
                    _ if has_small_keys => KeyId(next / 8).location(0),
                    _ if is_one_key != (number == 1) => KeyId(7).location(next),
                    _ => KeyId(next).location(0),
                };
                match distance {
                    0 => {
                        index.remove(dot);
                        model.remove(&dot);
                    }
                    1 => {
                        index.set_cell_index(dot, number);
                        model.entry(dot).and_modify(|location: &mut CellLocation| location.cell_index = number);
                    }
                    _ => {
                        if model.insert(dot, location).is_some() {
                            index.remove(dot);
                        }
                        index.insert(dot, location);
                    }
                }
            }
            for (_, block) in &index.blocks {
                prop_assert!(block.locations.len() <= COMPACT_MIN.max(2 * block.len));
            }
            for dot in lookups.into_iter().chain(model.keys().copied()) {
                prop_assert_eq!(index.location(dot), model.get(&dot).copied());
                let end = Dot { seq: u64::MAX, ..dot };
                let next = model.range(dot..=end).next().map(|(dot, _)| dot.seq);
                prop_assert_eq!(index.next(dot.origin, dot.seq), next);
                let start = Dot { seq: 0, ..dot };
                let previous = model.range(start..dot).next_back().map(|(dot, _)| dot.seq);
                prop_assert_eq!(index.previous(dot.origin, dot.seq), previous);
            }
            let origins: BTreeSet<_> = model.keys().map(|dot| dot.origin).collect();
            prop_assert!(index.origins().eq(origins));
            model.keys().for_each(|dot| index.remove(*dot));
            prop_assert!(index.block_ids.is_empty() && index.blocks.is_empty());
        }
    }
}
