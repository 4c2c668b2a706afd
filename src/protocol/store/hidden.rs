//! Conflict records for values that remain stored but are hidden by a concurrent value of another type.
//!
//! If concurrent writes leave values of several types in a key, reads show only one type, and the others are *hidden*.
//! Each hidden value needs a conflict record.
//!
//! The module `concurrent` finds one pair of cells per conflict. That is enough to count the conflict, but not to
//! record every lost value. A set, for example, hides all fields of a hash at once. And a cell can win against the
//! previous version of its own field, and still be hidden by a cell of another field. So every merge also lists the
//! cells that it may have hidden, as *candidates*. After the shard has processed its input, it reads each such key
//! once, to find out which candidates really are hidden. Keys that have only one type never get candidates.
//!
//! Suppose that node A writes a hash and node B a set to one key, and that the set has the higher stamp. When the hash
//! arrives at B, its cells become candidates, and B records them as lost. When the set arrives at A, it hides the hash
//! there too. But A does not search the key for the hash's cells, because it is enough that B has the records.
//!
//! A removal such as `SREM` can also change the visible type, if it removes that type's newest cell. All values of the
//! type that was visible then become candidates. Limitation: this is skipped in keys with many cells, where every
//! removal would have to read the whole key.

use std::collections::{BTreeMap, BTreeSet};

use super::Store;
use super::concurrent::VALUE_ROLES;
use super::entry::Entry;
use super::visible::Kind;
use crate::protocol::model::cell::{Field, Key};
use crate::protocol::model::conflict::{RECORDS_PER_KEY_MAX, Record};
use crate::protocol::model::role::Role;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;

/// Reading a key with this many cells costs about as much as a few merges.
const CHEAP_READ_CELLS_MAX: usize = 64;

/// The time at which to read a key so that its TTL has no effect.
const BEFORE_ANY_EXPIRY: WallTime = WallTime(0);

/// The cells that may have become hidden during the shard's current input, by key.
#[derive(Default)]
pub(super) struct Candidates(BTreeMap<Key, Vec<Candidate>>);

/// A cell version that may be hidden.
pub(super) struct Candidate {
    pub(super) field: Field,
    pub(super) stamp: Stamp,
    /// Whether the cell's value has been visible at this node.
    pub(super) was_visible: bool,
}

impl Candidates {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a cell that has arrived in a key with values of another type.
    #[cold]
    pub(super) fn add_new_cell(&mut self, key: &Key, field: &Field, stamp: Stamp) {
        let candidate = Candidate { field: field.clone(), stamp, was_visible: false };
        self.0.entry(key.clone()).or_default().push(candidate);
    }

    /// After a removal, adds all values of the type that was visible before it, `visible_kind`, unless that type is
    /// still visible.
    #[cold]
    pub(super) fn add_hidden_by_removal(&mut self, entry: &Entry, visible_kind: Kind) {
        let view = entry.view();
        if view.kind(BEFORE_ANY_EXPIRY) != Some(visible_kind) {
            let values = view.elements(visible_kind.role());
            self.0.entry(entry.key.clone()).or_default().extend(values.map(|cell| Candidate {
                field: cell.field(),
                stamp: cell.stamp(),
                was_visible: true,
            }));
        }
    }
}

impl Entry {
    /// Whether the key stores values of another type than the cell at `field`. An empty `field` is the cell of a
    /// string. Any string counts here as another type than a counter's counts. If the string is a number, both belong
    /// to one counter, but only the later read of the key checks that.
    #[inline]
    pub(super) fn has_other_type(&self, field: &[u8]) -> bool {
        let Some(fields) = &self.fields else { return false };
        if field.is_empty() {
            return self.view().live_element_count() > 0;
        }
        let role = Role::of(field);
        let has_other_elements = || self.view().live_element_count() > fields.live_count(role);
        let has_string = || self.whole_key_cell.as_ref().is_some_and(|whole| whole.is_live());
        VALUE_ROLES.contains(&role)
            && (has_other_elements() || (role != Role::Count && has_string()))
    }

    /// Returns the visible type, if a removal at `field` could make another type visible and the key is cheap to read.
    #[inline]
    pub(super) fn visible_kind_at_risk(&self, field: &[u8]) -> Option<Kind> {
        let is_contested = !field.is_empty()
            && self.has_other_type(field)
            && self.view().field_count() <= CHEAP_READ_CELLS_MAX;
        is_contested.then(|| self.view().kind(BEFORE_ANY_EXPIRY))?
    }
}

impl Store {
    /// Whether the record's loser may still become visible, because it is only hidden and the rest of a delta may
    /// remove what hides it. The caller should then delay the record. Always false for a key with many cells.
    pub(crate) fn may_become_visible(&self, record: &Record) -> bool {
        self.stamp(record.loser.dot()).is_some() && self.is_cheap_to_read(&record.key)
    }

    /// Drains the candidates, and returns conflict records for those that are hidden, except for the dots in
    /// `recorded`. Also returns how many records were skipped because their key has more than `RECORDS_PER_KEY_MAX`.
    pub(super) fn take_hidden_records(&mut self, recorded: &BTreeSet<Dot>) -> (Vec<Record>, u64) {
        let (mut records, mut skipped_count) = (Vec::new(), 0);
        for (key, mut candidates) in std::mem::take(&mut self.indexes.losses.possibly_hidden.0) {
            if !self.is_cheap_to_read(&key) && !self.must_check_large_key(&key, &candidates) {
                continue;
            }
            candidates
                .sort_by(|one, other| (one.stamp, &one.field).cmp(&(other.stamp, &other.field)));
            candidates
                .dedup_by(|one, other| (one.stamp, &one.field) == (other.stamp, &other.field));
            let mut lost = self.evaluate_hidden(&key, &candidates);
            lost.retain(|it| !recorded.contains(&it.loser.dot()));
            let excess = lost.len().saturating_sub(RECORDS_PER_KEY_MAX);
            skipped_count += excess as u64;
            records.extend(lost.drain(excess..));
        }
        (records, skipped_count)
    }

    fn is_cheap_to_read(&self, key: &Key) -> bool {
        self.map.get(key).is_none_or(|it| it.view().field_count() <= CHEAP_READ_CELLS_MAX)
    }

    /// Whether this replica must check the candidates of a key with many cells, although that read is expensive. It
    /// must in two cases:
    /// - A candidate is from an earlier epoch than the store's newest cell, as a late write is.
    /// - This replica has itself written another type to the key, with a greater stamp than a candidate. It may then be
    ///   the node that has to make the records, like B in the module docs.
    ///
    /// So ordinary writes of the visible type cause no read, even while the key still has hidden values.
    fn must_check_large_key(&self, key: &Key, candidates: &[Candidate]) -> bool {
        let Some(lowest) = candidates.iter().map(|it| it.stamp).min() else { return false };
        if self.indexes.greatest_stamp.is_some_and(|it| it.epoch > lowest.epoch) {
            return true;
        }
        // A field's `Role` tells its type. `None` stands for the cell of a string, which has the empty field.
        let role_of = |field: &[u8]| (!field.is_empty()).then(|| Role::of(field));
        let candidate_roles = BTreeSet::from_iter(candidates.iter().map(|it| role_of(&it.field)));
        // If there are too many own writes to check, reading the key is cheaper.
        let Some(local_dots) = self.local_dots_above(key, lowest) else { return true };
        local_dots
            .into_iter()
            .filter_map(|dot| {
                self.read_by_dot(dot, |view, cell| {
                    view.key() == &**key
                        && candidate_roles.iter().any(|role| *role != role_of(&cell.field()))
                })
            })
            .any(|is_other_type| is_other_type)
    }
}
