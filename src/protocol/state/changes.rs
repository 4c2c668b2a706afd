//! Reports which keys the merges have changed, in two forms that are switched on separately.
//!
//! - A *change event* (`Event::Changed`) names a key and what happened to it, like a Redis keyspace notification.
//! - The list of *touched* keys has every key that a cell was merged into. A watch that mirrors keys reads them again.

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

    /// Starts or stops listing the touched keys. If listing is already on, the keys listed so far are kept.
    pub(crate) fn track_touched(&mut self, enabled: bool) {
        self.touched_keys = enabled.then(|| self.touched_keys.take().unwrap_or_default());
    }

    /// Lists `key` as touched, unless listing is off or it is already the last key in the list. A watch cannot use
    /// change events instead, because some cells cause none, such as the end marker that records a key's expiry.
    #[inline]
    pub(crate) fn touch(&mut self, key: &Key) {
        if let Some(touched) = self.touched_keys.as_mut().filter(|it| it.last() != Some(key)) {
            touched.push(key.clone());
        }
    }

    /// Emits the events for a write to `key`: `change` if there is one, and then `del` if the key is gone and `change`
    /// does not already say so. `existed` is whether the key had a value before the write.
    pub(crate) fn emit_change(
        &mut self,
        stamp: Stamp,
        key: &Key,
        change: Option<Change>,
        existed: bool,
        output: &mut Output,
    ) {
        let exists = self.store.reader().has_stored_value(key);
        // Emit nothing in these cases:
        // - This replica is resyncing, so the writes are old to the rest of the cluster.
        // - The change is `SILENT`: the cell only clears a key that the same write fills again.
        // - The key existed neither before nor after the write.
        // - The key is one that `compare --attach` writes for its measurements.
        if self.integrity.is_resyncing()
            || change == Some(Change::SILENT)
            || !existed && !exists
            || is_probe(key)
        {
            return;
        }
        let mut emit = |change| {
            // A write of many fields is one change, even if its cells arrive one by one. So skip an event that repeats
            // the last one.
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
