//! A private copy of a small key, from which a transaction or script reads its own writes before they are committed.
//!
//! To *stage* a write is to apply it to this copy. A large key is too expensive to copy, so its writes are made in
//! place and undone later (see `loan`).

use super::entry::Entry;
use super::index::KeyId;
use super::partition::Stored;
use super::record::{Editor, RawRecord, SplitField};
use super::version::CellRef;
use super::view::View;
use super::{Reader, VisibleKey};
use crate::protocol::model::cell::{Content, Field, Seen};
use crate::protocol::model::id::Origin;
use crate::protocol::model::packed::Packer;
use crate::protocol::model::time::WallTime;

/// A private copy of one key. The default value has no cells.
pub(in crate::protocol) struct Draft(Form);

enum Form {
    /// A key with fields, packed into one byte string (see `record`), and a scratch buffer for editing it.
    Packed(Vec<u8>, Packer),
    Unpacked(Entry),
}

impl Default for Draft {
    fn default() -> Self {
        Self(Form::Unpacked(Entry::default()))
    }
}

impl Reader {
    /// Copies a key. The copy is empty if the key is not stored, or if a flush hides it.
    pub(in crate::protocol) fn draft_of(&self, key: &[u8]) -> Draft {
        let Some(guard) = self.map.get_unless_flushed(key) else { return Draft::default() };
        Draft(match guard.stored() {
            // A record with a single whole-key cell cannot be edited in place, so it is unpacked too.
            Stored::Packed(raw, _) if raw.single_cell().is_none() => {
                Form::Packed(raw.0.to_vec(), Packer::default())
            }
            _ => Form::Unpacked(guard.unpacked().into_owned()),
        })
    }
}

impl Draft {
    /// Stages a write by `origin`, which overwrites the cell at `field`.
    pub(in crate::protocol) fn stage(&mut self, field: Field, content: Content, origin: Origin) {
        if let Form::Packed(bytes, scratch) = &mut self.0 {
            let (mut editor, split_field) = (Editor::open(bytes, scratch), SplitField::of(&field));
            let (search_result, cell) =
                (editor.record().search(&split_field), CellRef::staged(&content, origin));
            if !field.is_whole_key() && editor.admits(search_result, &split_field, cell) {
                // The copy is never merged with anything, so its cells need no causal context.
                let empty_context = &Seen::default();
                return editor.put(search_result, &split_field, cell, [empty_context; 2]);
            }
            // The write does not fit the packed form. This copy is in no store, so any key ID will do.
            self.0 = Form::Unpacked(editor.record().unpack(KeyId(0)));
        }
        if let Form::Unpacked(entry) = &mut self.0 {
            entry.stage(field, content, origin);
        }
    }

    /// Calls `read` with the key's visible value at `now`.
    pub(in crate::protocol) fn read_key<T>(
        &self,
        now: WallTime,
        read: impl FnOnce(VisibleKey<'_>) -> T,
    ) -> T {
        let view = match &self.0 {
            Form::Packed(bytes, _) => View::Packed(RawRecord(bytes).open()),
            Form::Unpacked(entry) => View::Unpacked(entry),
        };
        read(VisibleKey::of(Some(&view), now))
    }
}
