//! Uncommitted changes made in place to a large key, and undone before anything is merged.
//!
//! A transaction or script reads its own writes. For a small key it reads a copy, but copying a queue of a million jobs
//! for every script would make each job cost as much as the whole queue. So the store *lends* it the key instead: the
//! script's writes are *staged* in the stored key, and undone when the `Loan` is dropped.
//!
//! While a [`Loan`] exists, the store's indexes and totals do not reflect the key's changes, nothing may be merged, and
//! [`Reader::snapshot`] makes other threads retry their reads.

use super::Reader;
use super::entry::Entry;
use super::version::Cell;
use crate::protocol::model::cell::{Content, Field, Key};
use crate::protocol::model::id::Origin;

/// Temporary changes to one key. Dropping this value restores the key.
pub(in crate::protocol) struct Loan<'a> {
    reader: &'a Reader,
    key: Key,
    /// What each changed field held before, oldest first.
    undo: Vec<(Field, Option<Cell>)>,
}

impl Reader {
    /// Lends a key for temporary changes, or returns `None` if it is small enough to copy. The caller must hold the
    /// guard from `begin_multi_cell_write` until the loan is dropped.
    pub(in crate::protocol) fn lend(&self, key: &[u8]) -> Option<Loan<'_>> {
        let entry = self.map.get_unless_flushed(key)?;
        let is_large = entry.view().fields().is_some_and(|fields| fields.cells.is_large());
        is_large.then(|| Loan { reader: self, key: key.into(), undo: Vec::new() })
    }
}

impl Loan<'_> {
    /// Stages a write by `origin` to a field, which must not be the whole-key field.
    pub(in crate::protocol) fn stage(&mut self, field: Field, content: Content, origin: Origin) {
        let Some(mut entry) = self.reader.map.unpacked_mut(&self.key) else { return };
        self.undo.push((field.clone(), entry.cell(&field).cloned()));
        Entry::stage(&mut entry, field, content, origin);
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        let Some(mut entry) = self.reader.map.unpacked_mut(&self.key) else { return };
        let Some(fields) = entry.fields.as_mut() else { return };
        // A large key does not move its cells on these changes, so the dot index, which has their positions, needs no
        // update.
        for (field, before) in self.undo.drain(..).rev() {
            match before.zip(fields.cells.position_of(field.as_bytes())) {
                Some((cell, position)) => fields.replace(&field, position, cell),
                None => drop(fields.remove(&field)),
            }
        }
    }
}
