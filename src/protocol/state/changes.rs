//! Emits an event for each key that a merge changes, and tracks those keys for watches.

use super::Replicated;
use crate::protocol::command::change::Change;
use crate::protocol::model::cell::Key;
use crate::protocol::model::database::is_probe;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Event;

impl Replicated {
    pub(crate) fn emits_changes(&self) -> bool {
        self.emits_changes
    }

    /// Turns change events on or off. Returns whether this turns them on.
    pub(crate) fn watch_changes(&mut self, enabled: bool) -> bool {
        !std::mem::replace(&mut self.emits_changes, enabled) && enabled
    }

    pub(crate) fn track_touched(&mut self, tracks: bool) {
        self.touched = tracks.then(|| self.take_touched());
    }

    /// Records that a key's value may change. Not every change has an event: the end marker of an expired key has none.
    #[inline]
    pub(crate) fn touch(&mut self, key: &Key) {
        if let Some(touched) = self.touched.as_mut().filter(|it| it.last() != Some(key)) {
            touched.push(key.clone());
        }
    }

    #[inline]
    pub(crate) fn take_touched(&mut self) -> Vec<Key> {
        self.touched.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Emits the events for a change of `key` by the write with `stamp`, unless the key existed neither before nor
    /// after.
    pub(crate) fn emit_change(
        &mut self,
        stamp: Stamp,
        key: &Key,
        change: Option<Change>,
        existed: bool,
        output: &mut Output,
    ) {
        let exists = self.store.reader().has_stored_value(key);
        // Writes that arrive during a resync are old to the rest of the cluster, so they have no events.
        if self.integrity.is_resyncing()
            || change == Some(Change::SILENT)
            || !existed && !exists
            || is_probe(key)
        {
            return;
        }
        let mut emit = |change| {
            // A write of many fields is one change, also if a repair brings its cells one by one.
            let current = Some((stamp, key.clone(), change));
            if self.last_change != current {
                self.last_change = current;
                output.events.push(Event::Changed { key: key.clone(), change });
            }
        };
        change.into_iter().for_each(&mut emit);
        if !exists && !change.is_some_and(Change::is_removal) {
            emit(Change::DELETED);
        }
    }
}
