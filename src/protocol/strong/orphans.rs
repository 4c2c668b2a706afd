//! Stores *orphans*: a returning member's writes that its join with a full copy could not merge by their stamps.
//!
//! They are hidden from reads until an operator applies them (`command::adopt`) or dismisses them. An applied orphan is
//! marked as `adopted`, and is kept until it is dismissed.
//!
//! They use as much memory as they did in the store, and count towards the memory limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

use super::StrongEvent;
use crate::protocol::command::adopt::{History, OrphanedKey};
use crate::protocol::command::operation::{Argument, Refused};

use crate::protocol::model::cell::{Key, Seen, Stamped};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::Dot;

use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::Output;

use crate::protocol::wire::orphan::Orphan;
use crate::protocol::wire::outcome::{Failure, Refusal};
use crate::protocol::wire::record::Append;

/// The approximate memory overhead of an orphan, including its index entry.
const ORPHAN_MEMORY_EXTRA: usize = 340;

/// The size limit of a batch of orphans that is applied at once, unless one key is larger. Clients' writes wait behind
/// the batch in the log.
pub(crate) const BATCH_BYTES: usize = 1 << 20;

const DOT_MIN: Dot = Dot { origin: Origin(0), seq: 0 };
const DOT_MAX: Dot = Dot { origin: Origin(u64::MAX), seq: u64::MAX };

/// The orphans that this member keeps.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    by_dot: BTreeMap<Dot, Orphan>,
    /// The size of the orphans' journal records.
    bytes: usize,
    /// An index by key of the orphans that have not been applied.
    unapplied_by_key: BTreeSet<(Key, Dot)>,
}

/// Converts one key's orphans into the argument of the step that applies them. It also has their
/// history: their dots, and the dots that their writers had seen.
pub(crate) fn orphaned_key<'a>(key: &'a Key, orphans: &[Orphan]) -> OrphanedKey<'a> {
    let cells = orphans
        .iter()
        .map(|orphan| (orphan.stamp, orphan.cell.field.clone(), orphan.cell.content.clone()));
    let mut seen = Seen::default();
    orphans.iter().flat_map(|orphan| orphan.cell.seen.iter()).for_each(|dot| seen.insert(dot));
    let history = Some(History { dots: orphans.iter().map(|orphan| orphan.dot).collect(), seen });
    OrphanedKey { key: Argument(key), cells: cells.collect(), history }
}

/// Whether a batch of orphans was refused for its size.
pub(crate) fn is_too_large(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::TooLarge { .. }
            | Failure::Refused(Refusal::TooLarge)
            | Failure::Command(Refused::TooLong)
    )
}

impl Orphans {
    /// Inserts an orphan in memory, replacing any with the same dot.
    pub(crate) fn insert(&mut self, orphan: Orphan) {
        self.remove(orphan.dot);
        self.unapplied_by_key
            .extend((!orphan.adopted).then(|| (orphan.cell.key.clone(), orphan.dot)));
        self.bytes += orphan.bytes();
        self.by_dot.insert(orphan.dot, orphan);
    }

    pub(crate) fn remove(&mut self, dot: Dot) {
        let Some(orphan) = self.by_dot.remove(&dot) else { return };
        self.bytes -= orphan.bytes();
        self.unapplied_by_key.remove(&(orphan.cell.key, dot));
    }

    pub(crate) fn count(&self) -> usize {
        self.by_dot.len()
    }

    /// Returns the number of orphans that have not been applied.
    pub(crate) fn unapplied_count(&self) -> usize {
        self.unapplied_by_key.len()
    }

    /// The first key after `after` with unapplied orphans, and those orphans.
    pub(crate) fn next_unapplied_key<'a>(
        &'a self,
        after: Option<&Key>,
    ) -> Option<(&'a Key, impl Iterator<Item = &'a Orphan> + Clone + use<'a>)> {
        let from = after.map_or(Bound::Unbounded, |key| Bound::Excluded((key.clone(), DOT_MAX)));
        let (key, _) = self.unapplied_by_key.range((from, Bound::Unbounded)).next()?;
        Some((
            key,
            self.unapplied_by_key.range(key_range(key)).filter_map(|(_, dot)| self.by_dot.get(dot)),
        ))
    }

    /// The orphans that this member keeps, in the order of their dots.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Orphan> {
        self.by_dot.values()
    }

    /// The orphans in dot order, starting at `from`.
    pub(crate) fn iter_from(&self, from: Dot) -> impl Iterator<Item = &Orphan> {
        self.by_dot.range(from..).map(|(_, orphan)| orphan)
    }

    /// About how many bytes the orphans take in a snapshot.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Estimates the memory that the orphans take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + ORPHAN_MEMORY_EXTRA * self.by_dot.len()
    }

    /// Stores and journals the orphans of a join, and reports their number.
    pub(crate) fn store_all(
        &mut self,
        state: &mut Replicated,
        orphans: Vec<Stamped>,
        output: &mut Output,
    ) {
        let count = orphans.len();
        for (stamp, dot, cell) in orphans {
            self.store_and_journal(state, Orphan { stamp, dot, cell, adopted: false }, output);
        }
        state.counters_mut().orphans += count as u64;
        if count > 0 {
            output.emit_strong(StrongEvent::Orphaned { count });
        }
    }

    /// Stores and journals one orphan. A join may produce very many, so their records may be split over several atomic
    /// journal writes.
    fn store_and_journal(&mut self, state: &mut Replicated, orphan: Orphan, output: &mut Output) {
        if state.has_journal() {
            output.append.continue_unit();
            output.append.orphan(&orphan);
            output.append.allow_split();
        }
        self.insert(orphan);
        state.charge_orphans(self.memory_bytes());
    }

    /// Records that an operator has applied the orphan at `dot`.
    pub(crate) fn mark_applied(&mut self, state: &mut Replicated, dot: Dot, output: &mut Output) {
        if let Some(orphan) = self.by_dot.get(&dot).filter(|it| !it.adopted) {
            self.store_and_journal(state, Orphan { adopted: true, ..orphan.clone() }, output);
        }
    }

    /// Discards all orphans, applied or not.
    pub(super) fn dismiss_all(&mut self, state: &mut Replicated, output: &mut Output) {
        if std::mem::take(self).count() > 0 && state.has_journal() {
            output.append.orphans_dismissed();
        }
        state.charge_orphans(0);
    }

    /// Writes about `bytes_max` bytes of orphans to a snapshot, starting at `from`. Returns the next dot, or `None` at
    /// the end. Changes between two calls are in the journal, which must be replayed after the snapshot.
    pub(crate) fn export(&self, from: Dot, bytes_max: usize, append: &mut Append) -> Option<Dot> {
        let mut bytes = 0;
        for orphan in self.iter_from(from) {
            if bytes >= bytes_max {
                return Some(orphan.dot);
            }
            bytes += orphan.cell.bytes();
            append.orphan(orphan);
            append.allow_split();
        }
        None
    }
}

/// The range of one key in `Orphans::unapplied_by_key`.
fn key_range(key: &Key) -> RangeInclusive<(Key, Dot)> {
    (key.clone(), DOT_MIN)..=(key.clone(), DOT_MAX)
}
