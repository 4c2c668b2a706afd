//! Lets a transaction or script read its own writes before they are in the store.
//!
//! To read a key that it has written, the task needs a *view* of the key with its writes applied. For a small key that
//! is a private copy (`Draft`). Copying a large key would be too slow, so the store *lends* it: the key is changed in
//! place under a [`Loan`], which undoes the changes when it is dropped.
//!
//! Of two writes to one cell, only the later is kept. A write to the whole key, such as `DEL`, also drops the task's
//! earlier writes to the key's fields. Otherwise they would survive the `DEL`: it supersedes only cells with lower
//! stamps, and all of a task's cells get the same stamp.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use crate::protocol::model::cell::{CellWrite, Field, Key};
use crate::protocol::model::id::Origin;
use crate::protocol::model::role;
use crate::protocol::model::time::WallTime;
use crate::protocol::store::{Draft, Loan, MultiCellWrite, Reader};

/// The keys that a task has written. Cells are identified by their index in the task's list of cells.
pub(super) struct Staging<'a> {
    reader: &'a Reader,
    origin: Origin,
    keys: BTreeMap<Key, StagedKey<'a>>,
    /// The number of cells that were written before the current savepoint. A rollback may need their values again.
    pinned_count: usize,
    /// Held while any key is lent, so that other threads retry their reads instead of seeing uncommitted changes.
    /// Declared after `keys`, so that it is dropped after the loans.
    lending_guard: OnceCell<MultiCellWrite>,
}

/// A key that the task has written.
#[derive(Default)]
struct StagedKey<'a> {
    /// Created lazily on the first read, because most written keys are never read again.
    view: OnceCell<View<'a>>,
    /// The index of the latest cell that the task has written to each field.
    index_by_field: BTreeMap<Field, usize>,
    /// Whether the key existed before the task's first write.
    existed: bool,
}

enum View<'a> {
    Copy(Draft),
    Lent(Loan<'a>),
}

impl<'a> Staging<'a> {
    pub(super) fn new(reader: &'a Reader, origin: Origin) -> Self {
        Self {
            reader,
            origin,
            keys: BTreeMap::new(),
            pinned_count: 0,
            lending_guard: OnceCell::new(),
        }
    }

    /// Returns the written keys, and whether each existed before.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&Key, bool)> {
        self.keys.iter().map(|(key, staged)| (key, staged.existed))
    }

    pub(super) fn has_written(&self, key: &[u8]) -> bool {
        self.keys.get(key).is_some_and(|staged| !staged.index_by_field.is_empty())
    }

    /// Returns the indexes of the cells that were not overwritten, in ascending order.
    pub(super) fn surviving_indexes(&self) -> Vec<usize> {
        let mut surviving: Vec<_> =
            self.keys.values().flat_map(|staged| staged.index_by_field.values().copied()).collect();
        surviving.sort_unstable();
        surviving
    }

    /// Keeps `add` from freeing the values of the first `count` cells, until `unpin`.
    pub(super) fn pin(&mut self, count: usize) {
        self.pinned_count = count;
    }

    pub(super) fn unpin(&mut self) {
        self.pinned_count = 0;
    }

    /// Stages the task's cell number `index`. Returns the indexes of the cells that it replaces and whose values can be
    /// freed.
    pub(super) fn add(&mut self, cell: &CellWrite, index: usize, now: WallTime) -> Vec<usize> {
        let (origin, pinned_count, CellWrite { key, field, content, .. }) =
            (self.origin, self.pinned_count, cell);
        let staged = self.entry_for(key, now);
        // A whole-key write or an expiry's end marker clears the key, so its view starts empty. This also ends any
        // loan.
        if role::clears_stored_cells(field) && staged.view.get().is_some() {
            staged.view = OnceCell::from(View::Copy(Draft::default()));
        }
        match staged.view.get_mut() {
            Some(View::Copy(draft)) => draft.stage(field.clone(), content.clone(), origin),
            Some(View::Lent(loan)) => loan.stage(field.clone(), content.clone(), origin),
            None => {}
        }
        let cleared = if field.is_whole_key() {
            std::mem::take(&mut staged.index_by_field)
        } else {
            BTreeMap::new()
        };
        let overwritten = staged.index_by_field.insert(field.clone(), index);
        cleared.into_values().chain(overwritten).filter(|index| *index >= pinned_count).collect()
    }

    /// Returns a copy of the key with its staged cells applied. Returns `None` if the caller should read the store
    /// instead, because the task has not written the key or has changed it in place.
    pub(super) fn copy_of(&self, key: &[u8], cells: &[CellWrite]) -> Option<&Draft> {
        let staged = self.keys.get(key)?;
        match staged.view.get_or_init(|| self.build_view(key, staged, cells)) {
            View::Copy(draft) => Some(draft),
            View::Lent(_) => None,
        }
    }

    fn entry_for(&mut self, key: &Key, now: WallTime) -> &mut StagedKey<'a> {
        let reader = self.reader;
        self.keys.entry(key.clone()).or_insert_with(|| StagedKey {
            existed: reader.contains(key, now),
            ..StagedKey::default()
        })
    }

    /// Applies a key's staged cells: in place if the key is large and the task has not cleared it, and otherwise to a
    /// copy.
    fn build_view(&self, key: &[u8], staged: &StagedKey<'a>, cells: &[CellWrite]) -> View<'a> {
        let is_cleared = staged.index_by_field.keys().any(role::clears_stored_cells);
        // The cells are ordered by field, so the whole-key cell, whose field is empty, is applied first.
        let staged_cells = staged
            .index_by_field
            .iter()
            .map(|(field, index)| (field.clone(), cells[*index].content.clone()));
        if let Some(mut loan) = self.reader.lend(key).filter(|_| !is_cleared) {
            self.lending_guard.get_or_init(|| self.reader.begin_multi_cell_write());
            staged_cells.for_each(|(field, content)| loan.stage(field, content, self.origin));
            return View::Lent(loan);
        }
        let mut draft = if is_cleared { Draft::default() } else { self.reader.draft_of(key) };
        staged_cells.for_each(|(field, content)| draft.stage(field, content, self.origin));
        View::Copy(draft)
    }
}
