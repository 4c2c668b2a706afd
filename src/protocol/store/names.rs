//! A sorted map from the names (fields) of a key's cells to their *cell indexes*, which say where the key stores them.
//! The module `orders` uses the same map with sort keys instead of names.
//!
//! The names are stored in a sequence of short sorted vectors, like the *leaves* of a B-tree, so that an insert in the
//! middle is cheap. A name that sorts before or after all others, as in a list push, needs no search. A `BTreeMap`
//! would take a third of the time of such a push, because it descends from the root to read either end, and once more
//! to insert.
//!
//! Invariant: no leaf is empty, and names ascend within leaves and from leaf to leaf.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Bound;

use crate::protocol::model::cell::Field;

/// The most names in a leaf: few enough to shift for an insert. It is small in tests, so that small keys have several
/// leaves.
const LEAF_NAMES_MAX: usize = if cfg!(test) { 4 } else { 128 };

type Leaf = VecDeque<(Field, u32)>;

/// A sorted map from cell names to cell indexes.
#[derive(Clone, Default)]
pub(super) struct SortedNames {
    leaves: VecDeque<Leaf>,
    count: usize,
}

/// A position between two names: the index of a leaf, and the number of that leaf's names before the position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Boundary {
    leaf: usize,
    offset: usize,
}

impl SortedNames {
    pub(super) fn len(&self) -> usize {
        self.count
    }

    fn first(&self) -> Option<&Field> {
        self.leaves.front()?.front().map(|(name, _)| name)
    }

    /// Frees the last leaf, as one step of an incremental drop. Returns false if none was left.
    pub(super) fn free_last_leaf(&mut self) -> bool {
        self.leaves.pop_back().is_some()
    }

    fn last(&self) -> Option<&Field> {
        self.leaves.back()?.back().map(|(name, _)| name)
    }

    /// Returns `Less` if `name` sorts before all stored names, `Greater` if after all of them, and otherwise `Equal`.
    fn compare_to_bounds(&self, name: &[u8]) -> Ordering {
        match (self.first(), self.last()) {
            (_, Some(last)) if last.as_bytes() >= name => match self.first() {
                Some(first) if name < first.as_bytes() => Ordering::Less,
                _ => Ordering::Equal,
            },
            _ => Ordering::Greater,
        }
    }

    /// Returns the position just before `name`: as `Ok` if the name is stored, and otherwise as `Err`.
    fn search(&self, name: &[u8]) -> Result<Boundary, Boundary> {
        match self.compare_to_bounds(name) {
            Ordering::Less => return Err(Boundary { leaf: 0, offset: 0 }),
            Ordering::Greater => return Err(self.end()),
            Ordering::Equal => {}
        }
        let ends_before = |leaf: &Leaf| leaf.back().is_some_and(|(last, _)| last.as_bytes() < name);
        let leaf = self.leaves.partition_point(ends_before);
        let found = self
            .leaves
            .get(leaf)
            .map(|names| names.binary_search_by(|(other, _)| other.as_bytes().cmp(name)));
        match found {
            Some(Ok(offset)) => Ok(Boundary { leaf, offset }),
            Some(Err(offset)) => Err(Boundary { leaf, offset }),
            None => Err(self.end()),
        }
    }

    /// Returns the position after the last name.
    fn end(&self) -> Boundary {
        Boundary { leaf: self.leaves.len(), offset: 0 }
    }

    /// The index of the cell with this name.
    pub(super) fn get(&self, name: &[u8]) -> Option<u32> {
        let Boundary { leaf, offset } = self.search(name).ok()?;
        self.leaves.get(leaf)?.get(offset).map(|(_, cell_index)| *cell_index)
    }

    /// Adds a name that is not stored yet.
    pub(super) fn insert(&mut self, name: Field, cell_index: u32) {
        self.count += 1;
        let boundary = match self.compare_to_bounds(name.as_bytes()) {
            Ordering::Less => {
                match self.leaves.front_mut().filter(|leaf| leaf.len() < LEAF_NAMES_MAX) {
                    Some(leaf) => return leaf.push_front((name, cell_index)),
                    None => return self.leaves.push_front([(name, cell_index)].into()),
                }
            }
            Ordering::Greater => {
                match self.leaves.back_mut().filter(|leaf| leaf.len() < LEAF_NAMES_MAX) {
                    Some(leaf) => return leaf.push_back((name, cell_index)),
                    None => return self.leaves.push_back([(name, cell_index)].into()),
                }
            }
            Ordering::Equal => self.search(name.as_bytes()).unwrap_or_else(|boundary| boundary),
        };
        let Some(leaf) = self.leaves.get_mut(boundary.leaf) else { return };
        if leaf.len() < LEAF_NAMES_MAX {
            return leaf.insert(boundary.offset, (name, cell_index));
        }
        // Split the leaf before inserting, or it would grow and keep the extra capacity.
        let middle = leaf.len() / 2;
        let mut upper_half = leaf.split_off(middle);
        match boundary.offset.checked_sub(middle) {
            Some(offset) => upper_half.insert(offset, (name, cell_index)),
            None => leaf.insert(boundary.offset, (name, cell_index)),
        }
        self.leaves.insert(boundary.leaf + 1, upper_half);
    }

    pub(super) fn remove(&mut self, name: &[u8]) {
        let Ok(Boundary { leaf: leaf_index, offset }) = self.search(name) else { return };
        let Some(leaf) = self.leaves.get_mut(leaf_index) else { return };
        leaf.remove(offset);
        self.count -= 1;
        let remaining = leaf.len();
        if remaining == 0 {
            self.leaves.remove(leaf_index);
        } else if remaining <= LEAF_NAMES_MAX / 4 {
            self.merge_with_next(leaf_index);
        }
    }

    /// Merges a short leaf with the next one, if the result is at most half full.
    fn merge_with_next(&mut self, leaf_index: usize) {
        let lengths =
            [leaf_index, leaf_index + 1].map(|leaf| self.leaves.get(leaf).map(VecDeque::len));
        let [Some(short), Some(next)] = lengths else { return };
        if short + next <= LEAF_NAMES_MAX / 2
            && let Some(mut next) = self.leaves.remove(leaf_index + 1)
            && let Some(leaf) = self.leaves.get_mut(leaf_index)
        {
            leaf.append(&mut next);
        }
    }

    /// How many names come before this one.
    pub(super) fn count_before(&self, name: &[u8]) -> usize {
        let Boundary { leaf, offset } = self.search(name).unwrap_or_else(|boundary| boundary);
        let count_names =
            |leaves: &mut dyn Iterator<Item = &Leaf>| leaves.map(VecDeque::len).sum::<usize>();
        // Count from the nearer end.
        let in_earlier_leaves = if leaf <= self.leaves.len() / 2 {
            count_names(&mut self.leaves.range(..leaf))
        } else {
            self.count - count_names(&mut self.leaves.range(leaf..))
        };
        in_earlier_leaves + offset
    }

    /// Returns the position after the first `number` names. It walks there from the nearer end.
    fn boundary_after(&self, number: usize) -> Boundary {
        let mut all = self.range(Bound::Unbounded, Bound::Unbounded);
        match self.count.checked_sub(number) {
            None => self.end(),
            Some(names_after) if names_after < number => {
                all.skip_back(names_after);
                all.to
            }
            Some(_) => {
                all.skip_front(number);
                all.from
            }
        }
    }

    /// Iterates over the cell indexes of the names whose ranks in the sorted order are in `ranks`.
    pub(super) fn by_rank(&self, ranks: std::ops::Range<usize>) -> Range<'_> {
        Range {
            leaves: &self.leaves,
            from: self.boundary_after(ranks.start),
            to: self.boundary_after(ranks.end),
        }
    }

    /// Iterates in order over the cell indexes of the names between `from` and `to`.
    pub(super) fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Range<'_> {
        // Finds the positions just before and just after a name.
        let around = |name: &[u8]| match self.search(name) {
            Ok(boundary) => (boundary, Boundary { offset: boundary.offset + 1, ..boundary }),
            Err(boundary) => (boundary, boundary),
        };
        let from = match from {
            Bound::Unbounded => Boundary { leaf: 0, offset: 0 },
            Bound::Included(name) => around(name).0,
            Bound::Excluded(name) => around(name).1,
        };
        let to = match to {
            Bound::Unbounded => self.end(),
            Bound::Included(name) => around(name).1,
            Bound::Excluded(name) => around(name).0,
        };
        Range { leaves: &self.leaves, from, to }
    }
}

/// An iterator over the indexes of the cells between two positions, in the order of their names.
#[derive(Clone)]
pub(super) struct Range<'a> {
    leaves: &'a VecDeque<Leaf>,
    from: Boundary,
    to: Boundary,
}

impl Range<'_> {
    /// Skips `count` names at the front, a leaf at a time.
    fn skip_front(&mut self, mut count: usize) {
        while self.from < self.to {
            let is_only_leaf = self.from.leaf == self.to.leaf;
            let end = self.leaves.get(self.from.leaf).map_or(0, VecDeque::len);
            let available = (if is_only_leaf { self.to.offset } else { end }) - self.from.offset;
            if count < available {
                self.from.offset += count;
                return;
            }
            count -= available;
            self.from = if is_only_leaf {
                self.to
            } else {
                Boundary { leaf: self.from.leaf + 1, offset: 0 }
            };
        }
    }

    /// Skips `count` names at the back, a leaf at a time.
    fn skip_back(&mut self, mut count: usize) {
        while self.from < self.to {
            let is_only_leaf = self.from.leaf == self.to.leaf;
            let available = self.to.offset - if is_only_leaf { self.from.offset } else { 0 };
            if count < available {
                self.to.offset -= count;
                return;
            }
            count -= available;
            let leaf = self.to.leaf.saturating_sub(1);
            let before = Boundary { leaf, offset: self.leaves.get(leaf).map_or(0, VecDeque::len) };
            self.to = if is_only_leaf { self.from } else { before };
        }
    }
}

impl Iterator for Range<'_> {
    type Item = u32;

    fn nth(&mut self, number: usize) -> Option<u32> {
        self.skip_front(number);
        self.next()
    }

    fn next(&mut self) -> Option<u32> {
        while self.from < self.to {
            let leaf = self.leaves.get(self.from.leaf)?;
            if let Some((_, cell_index)) = leaf.get(self.from.offset) {
                self.from.offset += 1;
                return Some(*cell_index);
            }
            self.from = Boundary { leaf: self.from.leaf + 1, offset: 0 };
        }
        None
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn nth_back(&mut self, number: usize) -> Option<u32> {
        self.skip_back(number);
        self.next_back()
    }

    fn next_back(&mut self) -> Option<u32> {
        while self.from < self.to {
            if let Some(offset) = self.to.offset.checked_sub(1) {
                self.to.offset = offset;
                return self
                    .leaves
                    .get(self.to.leaf)?
                    .get(offset)
                    .map(|(_, cell_index)| *cell_index);
            }
            let leaf = self.to.leaf.checked_sub(1)?;
            self.to = Boundary { leaf, offset: self.leaves.get(leaf)?.len() };
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// An operation on a map whose names have one byte each.
    #[derive(Clone, Copy, Debug)]
    enum MapOperation {
        Insert(u8),
        /// Inserts a name after all others (true) or before them (false).
        Push(bool),
        Remove(u8),
    }

    fn operation() -> impl Strategy<Value = MapOperation> {
        prop_oneof![
            any::<u8>().prop_map(MapOperation::Insert),
            any::<bool>().prop_map(MapOperation::Push),
            any::<u8>().prop_map(MapOperation::Remove),
        ]
    }

    /// Builds a bound on a one-byte name. `kind` is 0 for unbounded, 1 for inclusive and 2 for exclusive.
    fn bound(kind: u8, name: &[u8; 1]) -> Bound<&[u8]> {
        match kind {
            0 => Bound::Unbounded,
            1 => Bound::Included(name),
            _ => Bound::Excluded(name),
        }
    }

    proptest! {
        /// After any inserts and removals, lookups and ranges from both ends match a `BTreeMap`. No leaf is empty or
        /// too long.
        #[test]
        fn behaves_like_a_btree_map(
            operations in proptest::collection::vec(operation(), 0..120),
            from in (0u8..3, any::<u8>()),
            to in (0u8..3, any::<u8>()),
        ) {
            let (mut names, mut map) = (SortedNames::default(), BTreeMap::new());
            for (cell_index, operation) in (0..).zip(operations) {
                let name = match operation {
                    MapOperation::Insert(name) | MapOperation::Remove(name) => name,
                    MapOperation::Push(true) => map.keys().last().map_or(128, |last: &u8| last.saturating_add(1)),
                    MapOperation::Push(false) => map.keys().next().map_or(128, |first| first.saturating_sub(1)),
                };
                match operation {
                    MapOperation::Remove(_) => {
                        names.remove(&[name]);
                        map.remove(&name);
                    }
                    _ if !map.contains_key(&name) => {
                        names.insert(Field::new(&[name]), cell_index);
                        map.insert(name, cell_index);
                    }
                    _ => {}
                }
                prop_assert!(names.leaves.iter().all(|leaf| (1..=LEAF_NAMES_MAX).contains(&leaf.len())));
            }
            prop_assert_eq!(names.len(), map.len());
            for name in 0..=u8::MAX {
                prop_assert_eq!(names.get(&[name]), map.get(&name).copied());
            }
            let ((from_kind, from_name), (to_kind, to_name)) = (from, to);
            let within = |name: &u8| {
                let after = match from_kind { 0 => true, 1 => *name >= from_name, _ => *name > from_name };
                let before = match to_kind { 0 => true, 1 => *name <= to_name, _ => *name < to_name };
                after && before
            };
            let expected: Vec<u32> =
                map.iter().filter(|(name, _)| within(name)).map(|(_, cell_index)| *cell_index).collect();
            let range = names.range(bound(from_kind, &[from_name]), bound(to_kind, &[to_name]));
            prop_assert_eq!(range.clone().collect::<Vec<_>>(), expected.clone());
            let mut back: Vec<_> = range.clone().rev().collect();
            back.reverse();
            prop_assert_eq!(back, expected.clone());
            for number in 0..=expected.len() {
                let (mut one, mut other) = (range.clone(), range.clone());
                prop_assert_eq!(one.nth(number), expected.get(number).copied());
                let from_end = expected.len().checked_sub(number + 1).map(|index| expected[index]);
                prop_assert_eq!(other.nth_back(number), from_end);
                prop_assert_eq!(one.collect::<Vec<_>>(), expected.get(number + 1..).unwrap_or_default());
            }
            let all: Vec<u32> = map.values().copied().collect();
            for (number, name) in map.keys().enumerate() {
                prop_assert_eq!(names.count_before(&[*name]), number);
                prop_assert_eq!(names.count_before(&[*name, 0]), number + 1);
                for end in number..=all.len() {
                    prop_assert_eq!(names.by_rank(number..end).collect::<Vec<_>>(), &all[number..end]);
                }
            }
            // Consume the range from both ends alternately.
            let (mut ends, mut range) = (Vec::new(), range);
            while let Some(one) = range.next() {
                ends.push(one);
                ends.extend(range.next_back());
            }
            ends.sort_unstable();
            let mut expected = expected;
            expected.sort_unstable();
            prop_assert_eq!(ends, expected);
        }
    }
}
