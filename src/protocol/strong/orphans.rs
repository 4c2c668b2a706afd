//! Orphans: writes that a `join` could not merge by their stamps, mostly because a switch left their member out.
//!
//! They are hidden from reads. A *pending* one is applied as a new write as soon as this member can write, through the
//! log in strong mode; see `command::adopt`. The others are *set aside*, until an operator applies or dismisses them.
//!
//! They take the room that they had in the store, and count towards the memory limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use std::time::Duration;

use super::StrongEvent;
use crate::protocol::command::adopt::{Conflict, History, OrphanedKey};
use crate::protocol::command::operation::{Answer, Argument, Refused};
use crate::protocol::command::task::Step;
use crate::protocol::model::cell::{Key, Seen, Stamped};
use crate::protocol::model::id::Origin;
use crate::protocol::model::level::LEVEL_0_4;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::notice::Notice;
use crate::protocol::wire::orphan::Orphan;
use crate::protocol::wire::outcome::{Failure, Outcome, Refusal};
use crate::protocol::wire::record::Append;

/// About what it takes in memory beyond that, with what finds those that belong together.
const ORPHAN_MEMORY_EXTRA: usize = 340;

/// The size of a batch, unless one key is larger. Clients' writes wait behind it in the log.
pub(crate) const BATCH_BYTES: usize = 1 << 20;

/// The pause after a batch that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

const DOT_MIN: Dot = Dot { origin: Origin(0), seq: 0 };
const DOT_MAX: Dot = Dot { origin: Origin(u64::MAX), seq: u64::MAX };

/// The orphans that this member keeps.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    kept: BTreeMap<Dot, Orphan>,
    /// What these come to in records.
    bytes: usize,
    /// Those that are set aside and were not applied, by key.
    aside: BTreeSet<(Key, Dot)>,
    pending: BTreeSet<(Key, Dot)>,
    /// The pending ones that are being applied, by key.
    batch: Vec<Vec<Dot>>,
    retry_at: Time,
}

/// The orphans of one key, as the step that applies them takes them at this wire level.
pub(crate) fn orphaned_key<'a>(key: &'a Key, orphans: &[Orphan], level: u8) -> OrphanedKey<'a> {
    let cells = orphans.iter().map(|it| (it.stamp, it.cell.field.clone(), it.cell.content.clone()));
    let history = (level >= LEVEL_0_4).then(|| {
        let mut seen = Seen::default();
        orphans.iter().flat_map(|it| it.cell.seen.iter()).for_each(|dot| seen.insert(dot));
        History { dots: orphans.iter().map(|it| it.dot).collect(), seen }
    });
    OrphanedKey { key: Argument(key), cells: cells.collect(), history }
}

/// Whether a batch was refused for its size.
pub(crate) fn is_too_large(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::TooLarge { .. }
            | Failure::Refused(Refusal::TooLarge)
            | Failure::Command(Refused::TooLong)
    )
}

impl Orphans {
    /// Keeps one, in place of an earlier record of it.
    pub(crate) fn keep(&mut self, orphan: Orphan, is_pending: bool) {
        self.remove(orphan.dot);
        let list = if is_pending { &mut self.pending } else { &mut self.aside };
        list.extend((!orphan.adopted).then(|| (orphan.cell.key.clone(), orphan.dot)));
        self.bytes += orphan.bytes();
        self.kept.insert(orphan.dot, orphan);
    }

    pub(crate) fn remove(&mut self, dot: Dot) {
        let Some(orphan) = self.kept.remove(&dot) else { return };
        self.bytes -= orphan.bytes();
        let name = (orphan.cell.key, dot);
        self.aside.remove(&name);
        self.pending.remove(&name);
    }

    pub(crate) fn count(&self) -> usize {
        self.kept.len()
    }

    /// How many are set aside and have not been applied.
    pub(crate) fn unapplied(&self) -> usize {
        self.aside.len()
    }

    /// The first key behind `after` that has such orphans, and those orphans.
    pub(crate) fn next_key<'a>(
        &'a self,
        after: Option<&Key>,
    ) -> Option<(&'a Key, impl Iterator<Item = &'a Orphan> + Clone + use<'a>)> {
        self.next_of(&self.aside, after)
    }

    fn next_of<'a>(
        &'a self,
        list: &'a BTreeSet<(Key, Dot)>,
        after: Option<&Key>,
    ) -> Option<(&'a Key, impl Iterator<Item = &'a Orphan> + Clone + use<'a>)> {
        let from = after.map_or(Bound::Unbounded, |key| Bound::Excluded((key.clone(), DOT_MAX)));
        let (key, _) = list.range((from, Bound::Unbounded)).next()?;
        Some((key, list.range(all_of(key)).filter_map(|(_, dot)| self.kept.get(dot))))
    }

    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The orphans that this member keeps, in the order of their dots.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Orphan> {
        self.kept.values()
    }

    /// The same from one dot on.
    pub(crate) fn iter_from(&self, from: Dot) -> impl Iterator<Item = &Orphan> {
        self.kept.range(from..).map(|(_, orphan)| orphan)
    }

    /// About how many bytes the orphans take in a snapshot.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// About how much memory they take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + ORPHAN_MEMORY_EXTRA * self.kept.len()
    }

    /// Keeps new orphans, each with whether it is pending.
    pub(crate) fn keep_all(
        &mut self,
        state: &mut Replicated,
        orphans: Vec<(Stamped, bool)>,
        output: &mut Output,
    ) {
        let count = orphans.iter().filter(|(_, is_pending)| !is_pending).count();
        for ((stamp, dot, cell), is_pending) in orphans {
            self.record(state, Orphan { stamp, dot, cell, adopted: false }, is_pending, output);
        }
        note_aside(state, count, output);
    }

    /// Keeps and records one. There may be very many at once, which need not be durable together.
    fn record(
        &mut self,
        state: &mut Replicated,
        orphan: Orphan,
        is_pending: bool,
        output: &mut Output,
    ) {
        if state.keeps_records() {
            output.append.go_on();
            append_orphan(&mut output.append, &orphan, is_pending);
        }
        self.keep(orphan, is_pending);
        state.charge_orphans(self.memory_bytes());
    }

    /// Records that an operator has applied one.
    pub(crate) fn mark_adopted(&mut self, state: &mut Replicated, dot: Dot, output: &mut Output) {
        if let Some(orphan) = self.kept.get(&dot).filter(|it| !it.adopted) {
            self.record(state, Orphan { adopted: true, ..orphan.clone() }, false, output);
        }
    }

    /// Forgets the orphans if there are exactly `count`, and returns whether there were.
    pub(crate) fn dismiss_all(
        &mut self,
        state: &mut Replicated,
        count: usize,
        output: &mut Output,
    ) -> bool {
        let are_all = self.count() == count;
        if are_all && count > 0 {
            *self = Self { batch: std::mem::take(&mut self.batch), ..Self::default() };
            state.charge_orphans(0);
            if state.keeps_records() {
                output.append.dismissed();
            }
        }
        are_all
    }

    /// Records orphans for a snapshot, about `bytes_max` bytes of them, from one on; answers where to go on,
    /// or `None` at the end. What is kept or decided between two calls is in the records that the shard
    /// appends, and those are to be applied after these.
    pub(crate) fn export(&self, from: Dot, bytes_max: usize, append: &mut Append) -> Option<Dot> {
        let mut bytes = 0;
        for orphan in self.iter_from(from) {
            if bytes >= bytes_max {
                return Some(orphan.dot);
            }
            bytes += orphan.cell.bytes();
            append_orphan(
                append,
                orphan,
                self.pending.contains(&(orphan.cell.key.clone(), orphan.dot)),
            );
        }
        None
    }

    /// Begins a batch of pending orphans, unless one is under way, and hands its step to `encode`.
    pub(crate) fn next_batch<T>(
        &mut self,
        now: Time,
        encode: impl FnOnce(Step<'_>) -> T,
    ) -> Option<T> {
        if !self.batch.is_empty() || now < self.retry_at {
            return None;
        }
        let (mut groups, mut bytes) = (Vec::<(Key, Vec<Orphan>)>::new(), 0);
        while let Some((key, orphans)) =
            self.next_of(&self.pending, groups.last().map(|(key, _)| key))
        {
            bytes += orphans.clone().map(Orphan::bytes).sum::<usize>();
            if bytes > BATCH_BYTES && !groups.is_empty() {
                break;
            }
            groups.push((key.clone(), orphans.cloned().collect()));
        }
        self.batch =
            groups.iter().map(|(_, orphans)| orphans.iter().map(|it| it.dot).collect()).collect();
        let keys: Vec<_> =
            groups.iter().map(|(key, orphans)| orphaned_key(key, orphans, LEVEL_0_4)).collect();
        (!keys.is_empty()).then(|| encode(Step::Adopt { keys, overwrites: false }))
    }

    /// Takes the outcome of the batch. Applied orphans are forgotten, and those with a conflict are set aside.
    pub(crate) fn end_batch(
        &mut self,
        state: &mut Replicated,
        outcome: Outcome,
        output: &mut Output,
    ) {
        let batch = std::mem::take(&mut self.batch);
        let are_applied: Vec<_> = match outcome.checked() {
            Ok(Answer::Array(answers)) => {
                answers.iter().map(|it| Conflict::of(it).is_none()).collect()
            }
            Err(failure) if is_too_large(&failure) || matches!(failure, Failure::Command(_)) => {
                vec![false; batch.len()]
            }
            _ => return self.retry_at = state.now() + RETRY_PAUSE,
        };
        let (mut applied, mut refused) = (Vec::new(), Vec::new());
        for (dots, is_applied) in batch.into_iter().zip(are_applied) {
            if is_applied { applied.extend(dots) } else { refused.extend(dots) }
        }
        applied.iter().for_each(|dot| self.remove(*dot));
        state.charge_orphans(self.memory_bytes());
        if state.keeps_records() {
            output.append.reapplied(&applied);
            output.append.urgent = true;
        }
        let refused: Vec<_> =
            refused.iter().filter_map(|dot| self.kept.get(dot).cloned()).collect();
        note_aside(state, refused.len(), output);
        refused.into_iter().for_each(|orphan| self.record(state, orphan, false, output));
        if !self.has_pending() && !applied.is_empty() {
            state.notify(Notice::Info(
                "applied the writes that this node had made while it was away".to_owned(),
            ));
        }
    }
}

/// The range of one key in a list of orphans.
fn all_of(key: &Key) -> RangeInclusive<(Key, Dot)> {
    (key.clone(), DOT_MIN)..=(key.clone(), DOT_MAX)
}

fn append_orphan(append: &mut Append, orphan: &Orphan, is_pending: bool) {
    if is_pending {
        append.pending(orphan)
    } else {
        append.orphan(orphan)
    }
    append.settle();
}

fn note_aside(state: &mut Replicated, count: usize, output: &mut Output) {
    state.counters_mut().orphans += count as u64;
    if count > 0 {
        output.tell_strong(StrongEvent::Orphaned { count });
    }
}
