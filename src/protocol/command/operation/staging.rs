//! Lets a transaction or script read its own writes before they are in the store.
//!
//! A small key is read from a copy. A large key is changed in place under a [`Loan`], which undoes the changes when it
//! is dropped. Of two writes to one cell, only the later is kept. A write to a whole key drops the earlier writes to
//! its fields: all of a task's cells get the same stamp, so it would not supersede them in a merge.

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
    keys: BTreeMap<Key, Staged<'a>>,
    /// Cells before this position may be needed again by a rollback.
    pinned: usize,
    /// Held while any key is lent. Declared after `keys`, so that it is dropped after the loans.
    lending: OnceCell<MultiCellWrite>,
}

#[derive(Default)]
struct Staged<'a> {
    /// Created lazily on the first read, because most written keys are never read again.
    view: OnceCell<View<'a>>,
    cells: BTreeMap<Field, usize>,
    existed: bool,
}

enum View<'a> {
    Copy(Draft),
    Lent(Loan<'a>),
}

impl<'a> Staging<'a> {
    pub(super) fn new(reader: &'a Reader, origin: Origin) -> Self {
        Self { reader, origin, keys: BTreeMap::new(), pinned: 0, lending: OnceCell::new() }
    }

    /// Returns the written keys, and whether each existed before.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&Key, bool)> {
        self.keys.iter().map(|(key, staged)| (key, staged.existed))
    }

    pub(super) fn has_written(&self, key: &[u8]) -> bool {
        self.keys.get(key).is_some_and(|staged| !staged.cells.is_empty())
    }

    /// Returns the indexes of the cells that were not overwritten, in ascending order.
    pub(super) fn live_cells(&self) -> Vec<usize> {
        let mut live: Vec<_> =
            self.keys.values().flat_map(|it| it.cells.values().copied()).collect();
        live.sort_unstable();
        live
    }

    /// Keeps the first `count` cells intact.
    pub(super) fn pin(&mut self, count: usize) {
        self.pinned = count;
    }

    pub(super) fn unpin(&mut self) {
        self.pinned = 0;
    }

    /// Stages a cell. Returns the replaced cells whose values can be freed.
    pub(super) fn add(&mut self, cell: &CellWrite, at: usize, now: WallTime) -> Vec<usize> {
        let (origin, pinned, CellWrite { key, field, content, .. }) =
            (self.origin, self.pinned, cell);
        let staged = self.entry_for(key, now);
        if role::clears_held_cells(field) && staged.view.get().is_some() {
            staged.view = OnceCell::from(View::Copy(Draft::default()));
        }
        match staged.view.get_mut() {
            Some(View::Copy(entry)) => entry.stage(field.clone(), content.clone(), origin),
            Some(View::Lent(loan)) => loan.stage(field.clone(), content.clone(), origin),
            None => {}
        }
        let covered =
            if field.is_whole_key() { std::mem::take(&mut staged.cells) } else { BTreeMap::new() };
        let own = staged.cells.insert(field.clone(), at);
        covered.into_values().chain(own).filter(|at| *at >= pinned).collect()
    }

    /// Returns a copy of the key with its staged cells applied, or `None` if the store's own entry is up to date.
    pub(super) fn copy_of(&self, key: &[u8], cells: &[CellWrite]) -> Option<&Draft> {
        let staged = self.keys.get(key)?;
        match staged.view.get_or_init(|| self.view(key, staged, cells)) {
            View::Copy(entry) => Some(entry),
            View::Lent(_) => None,
        }
    }

    fn entry_for(&mut self, key: &Key, now: WallTime) -> &mut Staged<'a> {
        let reader = self.reader;
        self.keys
            .entry(key.clone())
            .or_insert_with(|| Staged { existed: reader.contains(key, now), ..Staged::default() })
    }

    fn view(&self, key: &[u8], staged: &Staged<'a>, cells: &[CellWrite]) -> View<'a> {
        let is_new = staged.cells.keys().any(role::clears_held_cells);
        // The cells are ordered by field, so the whole-key cell comes first.
        let staged =
            staged.cells.iter().map(|(field, at)| (field.clone(), cells[*at].content.clone()));
        if let Some(mut loan) = self.reader.lend(key).filter(|_| !is_new) {
            self.lending.get_or_init(|| self.reader.begin_multi_cell_write());
            staged.for_each(|(field, content)| loan.stage(field, content, self.origin));
            return View::Lent(loan);
        }
        let mut entry = if is_new { Draft::default() } else { self.reader.copy(key) };
        staged.for_each(|(field, content)| entry.stage(field, content, self.origin));
        View::Copy(entry)
    }
}
