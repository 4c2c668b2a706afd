//! `FLUSHALL ASYNC` and `FLUSHDB ASYNC`, which in strong mode hide keys at once and delete them later.
//!
//! Deleting a million keys in one log entry would block the shard for seconds. In strong mode, `Flush::begin` therefore
//! writes one *mark* per database: a cell of the reserved key `MARKS_KEY`, which hides all older keys of that database
//! (`store::flushed`). Later log entries run `sweep`, which deletes some of the hidden keys each time, and finally the
//! marks.
//!
//! A key's *stored name* is its name in the store, which also encodes its database.

use super::operation::{Answer, Argument, Execution, Mode};
use crate::protocol::model::cell::{CellWrite, Content, Field, Key, Seen};
use crate::protocol::model::database::Database;
use crate::protocol::model::time::WallTime;
use crate::protocol::store::Store;
use crate::protocol::store::flushed::{MARKS_KEY, mark_field};

/// A flush of up to this many keys deletes them at once: about a millisecond of work. Where a larger flush cannot use
/// marks, as in eventual mode, this is also the number of tombstones per write.
pub(crate) const AT_ONCE_MAX: usize = if cfg!(test) { 2 } else { 512 };

/// Which keys a flush deletes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flush {
    All,
    Only(Database),
}

impl Flush {
    /// Whether the flush deletes the key with this stored name.
    pub(crate) fn covers(self, stored: &[u8]) -> bool {
        self.includes(Database::of(stored))
    }

    pub(crate) fn databases(self) -> impl Iterator<Item = Database> {
        Database::all().filter(move |database| self.includes(*database))
    }

    fn includes(self, database: Database) -> bool {
        self == Self::All || self == Self::Only(database)
    }

    /// Hides the keys with marks. Deletes them at once instead in three cases: if they are few, in eventual mode, and
    /// in a transaction or script. A mark hides only older cells, so it would miss the keys that the same transaction
    /// has written before the flush, which have the mark's own stamp.
    pub(super) fn begin(self, cx: &mut Execution<'_>) -> Answer {
        let sizes = self
            .databases()
            .map(|database| (database, cx.with_database(database, |cx| cx.key_count())));
        let non_empty: Vec<_> = sizes.filter(|(_, keys)| *keys > 0).collect();
        let keys: usize = non_empty.iter().map(|(_, keys)| keys).sum();
        let is_in_transaction_or_script = cx.is_staging();
        if keys > AT_ONCE_MAX && cx.mode() == Mode::Strong && !is_in_transaction_or_script {
            for (database, _) in non_empty {
                cx.put_stored(MARKS_KEY, mark_field(database), Content::from(&b""[..]), None);
            }
        } else if keys > 0 || cx.clock_doubt.is_some() {
            cx.flush(|key| self.covers(key));
        }
        Answer::Ok
    }
}

/// Deletes the keys with the given stored names, if they are still hidden. With an empty list, deletes the marks that
/// no longer hide any key.
pub(super) fn sweep(cx: &mut Execution<'_>, stored: &[Argument<'_>]) -> Answer {
    let (Some(store), now) = (cx.store(), cx.now()) else { return Answer::Ok };
    let mut hidden: Vec<_> = stored.iter().filter(|key| store.awaits_sweep(key, now)).collect();
    hidden.sort_unstable();
    hidden.dedup();
    for key in hidden {
        cx.put_stored(key, Field::whole_key(), Content::Tombstone, None);
    }
    if stored.is_empty() {
        for (database, _) in
            store.counts_awaiting_sweep(now).filter(|(_, hidden_keys)| *hidden_keys == 0)
        {
            cx.put_stored(MARKS_KEY, mark_field(database), Content::Tombstone, None);
        }
    }
    Answer::Ok
}

/// Returns the two writes that finish all flushes at once: tombstones for the hidden keys, and then for the marks.
/// Marks must not outlast strong mode, so a switch to eventual mode and a quorum-loss recovery apply these writes.
pub(crate) fn remainder(store: &Store, now: WallTime) -> [Vec<CellWrite>; 2] {
    let tombstone =
        |key, field| CellWrite { key, field, content: Content::Tombstone, seen: Seen::default() };
    // A slot here is an index into the store's table of keys.
    let slots = if store.is_flushing() { store.key_id_count() } else { 0 };
    let mut keys: Vec<_> =
        (0..slots).filter_map(|slot| store.key_awaiting_sweep(slot, now)).collect();
    // The order of the slots differs between replicas, so sort the keys: all replicas must write the same cells under
    // the same dots.
    keys.sort_unstable();
    [
        keys.into_iter().map(|(key, _)| tombstone(key, Field::whole_key())).collect(),
        store
            .counts_awaiting_sweep(now)
            .map(|(database, _)| tombstone(Key::from(MARKS_KEY), mark_field(database)))
            .collect(),
    ]
}
