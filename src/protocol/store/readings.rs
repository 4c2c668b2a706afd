//! Decides which of two concurrent writes, if any, is lost from a reader's point of view.
//!
//! Merges capture pairs of conflicting cells (`losses`), and cells that a value of another type may hide (`hidden`).
//! This module checks them against a read of the key, and turns the real losses into conflict records.
//!
//! A read *reflects* a write if it shows the write's effect, from whichever cell. A write that is not reflected is the
//! *loser*, even if it has the higher stamp. The *winner* is the write that the read returns instead. Each is one
//! `Side` of a `Record`, whose `was_held` says whether this node had stored the loser before it lost.

use std::collections::BTreeMap;

use super::hidden::Candidate;
use super::losses::side_of;
use super::view::{CellView, View};
use super::visible::VisibleKey;
use super::{Kind, Reader, Store};
use crate::protocol::model::cell::Key;
use crate::protocol::model::conflict::{Record, Side};
use crate::protocol::model::number;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::WallTime;

/// The longest list that is searched for an element with the value of a deleted one.
const SEARCHED_ELEMENTS_MAX: usize = 1_024;

/// TTLs that end within this many milliseconds of each other are the same to a reader.
const SAME_TTL_MILLISECONDS: u64 = 1_000;

/// The time at which to read a key so that its TTL has no effect.
const BEFORE_ANY_EXPIRY: WallTime = WallTime(0);

/// A key's stored cells, together with the value that a read returns.
struct KeyRead<'a> {
    entry: &'a View<'a>,
    visible: VisibleKey<'a>,
}

impl Store {
    /// Turns a pair of concurrent writes into the record of a loss. Returns `None` if a read shows that nothing was
    /// lost. If the key has no cells left, the pair stands as it was captured.
    pub(super) fn evaluate_conflict(&self, mut pair: Record, now: WallTime) -> Option<Record> {
        let Some(entry) = self.map.get(&pair.key) else { return Some(pair) };
        let entry = &entry.view();
        // Expiry counts as a loss only if one of the two writes has set the TTL.
        let has_ttl = pair.winner.deadline().or(pair.loser.deadline()).is_some();
        let key_read = KeyRead {
            entry,
            visible: VisibleKey::of(Some(entry), if has_ttl { now } else { BEFORE_ANY_EXPIRY }),
        };
        // Skip a TTL that lost to a `SET` or `DEL`, if the key has a TTL again. The old TTL belonged to the replaced
        // value, and if that value is lost, it gets a record of its own.
        if pair.loser.deadline().is_some()
            && pair.winner.field.is_whole_key()
            && entry.deadline().is_some()
        {
            return None;
        }
        if key_read.reflects(&pair.loser) {
            // Nothing is lost if another cell has the loser's effect, or if both writes show.
            if !key_read.is_stored(&pair.loser) || key_read.reflects(&pair.winner) {
                return None;
            }
            // Otherwise the supposed loser hides the supposed winner, so they change roles.
            std::mem::swap(&mut pair.winner, &mut pair.loser);
            pair.was_held = !pair.was_held;
        }
        pair.winner = key_read.visible_instead_of(pair.winner, &pair.loser)?;
        // Give both sides their expiry times. The key's TTL applies to the loser too, unless the whole key was
        // replaced.
        let deadline = entry.deadline().map(WallTime);
        pair.winner.expires = deadline.or(pair.winner.expires);
        if !pair.winner.field.is_whole_key() {
            pair.loser.expires = pair.loser.expires.or(deadline);
        }
        Some(pair)
    }

    /// Checks whether a third concurrent write hides the record's winner too. If so, makes that write the winner of
    /// `record`, and returns a second record in which the former winner loses.
    pub(super) fn evaluate_winner(&self, record: &mut Record) -> Option<Record> {
        let entry = self.map.get(&record.key)?;
        let entry = &entry.view();
        let key_read = KeyRead { entry, visible: VisibleKey::of(Some(entry), BEFORE_ANY_EXPIRY) };
        if !key_read.is_stored(&record.winner) || key_read.reflects(&record.winner) {
            return None;
        }
        let mut visible = key_read.visible_instead_of(record.loser.clone(), &record.winner)?;
        // A record needs proof that the two writes were concurrent. For a hidden value that is given: a writer that had
        // seen it could not have added another type. But a writer may have seen a delete and then created the key
        // again, and only that writer knows. So a hidden delete counts only if this node wrote the visible value.
        let is_concurrent =
            record.winner.has_value() || self.indexes.causality.wrote(visible.dot());
        if !is_concurrent || visible.stamp <= record.winner.stamp {
            return None;
        }
        visible.expires = entry.deadline().map(WallTime);
        let loser = std::mem::replace(&mut record.winner, visible);
        Some(Record { loser, was_held: !record.was_held, ..record.clone() })
    }

    /// Returns a record for each candidate that a concurrent value of another type, with a higher stamp, hides. It
    /// reads the key once.
    pub(super) fn evaluate_hidden(&self, key: &Key, candidates: &[Candidate]) -> Vec<Record> {
        let Some(entry) = self.map.get(key).filter(|_| !key.is_internal()) else {
            return Vec::new();
        };
        let entry = &entry.view();
        let key_read = KeyRead { entry, visible: VisibleKey::of(Some(entry), BEFORE_ANY_EXPIRY) };
        // The possible winners: each origin's latest cell of the visible type.
        let mut latest_by_origin = BTreeMap::new();
        for cell in entry.cells().filter(|cell| key_read.is_of_visible_type(cell)) {
            let latest = latest_by_origin.entry(cell.stamp().origin).or_insert(cell);
            *latest = std::cmp::max_by_key(*latest, cell, |cell| (cell.stamp(), cell.dot()));
        }
        let record_if_hidden = |candidate: &Candidate| {
            // Skip a candidate that has been overwritten since.
            let cell = entry.cell(&candidate.field).filter(|it| it.stamp() == candidate.stamp)?;
            let mut loser = side_of(cell);
            let has_seen_candidate = |other: &CellView<'_>| {
                other.stamp().origin == cell.stamp().origin || {
                    let (seen, _) = other.context();
                    seen.contains(cell.dot())
                }
            };
            // A delete has not lost if a writer that had seen it has created the key again.
            let is_undone = !cell.is_live()
                && entry.cells().any(|other| other.is_live() && has_seen_candidate(&other));
            if is_undone || key_read.reflects(&loser) {
                return None;
            }
            // As in `evaluate_winner`, a hidden value is always concurrent with the visible one, but a hidden delete
            // counts only if this node wrote the visible value.
            let is_concurrent = |other: &&CellView<'_>| {
                !has_seen_candidate(other)
                    && (cell.is_live() || self.indexes.causality.wrote(other.dot()))
            };
            let winner =
                latest_by_origin.values().filter(is_concurrent).max_by_key(|it| it.stamp());
            let mut winner = side_of(*winner.filter(|it| it.stamp() > cell.stamp())?);
            [winner.expires, loser.expires] = [entry.deadline().map(WallTime); 2];
            let (key, was_held) = (key.clone(), candidate.was_visible);
            Some(Record { key, winner, loser, was_held, at: WallTime(0), number: 0 })
        };
        candidates.iter().filter_map(record_if_hidden).collect()
    }
}

impl Reader {
    /// Whether a read shows the effect of a record's loser by now, so that the write is no longer lost.
    pub(crate) fn reflects_loser(&self, record: &Record) -> bool {
        let Some(entry) = self.map.get(&record.key) else { return false };
        let entry = &entry.view();
        KeyRead { entry, visible: VisibleKey::of(Some(entry), BEFORE_ANY_EXPIRY) }
            .reflects(&record.loser)
    }
}

impl KeyRead<'_> {
    /// Whether the store still has the write's cell.
    fn is_stored(&self, side: &Side) -> bool {
        self.entry.cell(&side.field).is_some_and(|it| it.dot() == side.dot())
    }

    /// Whether a cell is a value of the type that a read shows.
    fn is_of_visible_type(&self, cell: &CellView<'_>) -> bool {
        let field = cell.field();
        // Strings and counters are one type, whose role is `Count`.
        let role = if field.is_whole_key() { Role::Count } else { Role::of(&field) };
        cell.is_live() && self.visible.kind().map(Kind::role) == Some(role)
    }

    /// Whether a read shows the write's effect, whether from its own cell or from another with the same value.
    fn reflects(&self, Side { field, content, .. }: &Side) -> bool {
        let (entry, kind, value) = (self.entry, self.visible.kind(), content.value());
        if field.is_whole_key() {
            // A delete shows if the key does not exist.
            let Some(value) = value else { return kind.is_none() };
            // A string that is not a number is hidden by concurrent increments.
            let survives_increments =
                entry.live(Role::Count) == 0 || number::integer(value).is_some();
            return kind == Some(Kind::Text)
                && entry.string() == Some(value)
                && survives_increments;
        }
        let role = Role::of(field);
        let is_of_type = kind.map(Kind::role) == Some(role);
        let stored = entry.cell(field).and_then(|it| it.value());
        match (role, value) {
            // The marker of an expiry has no effect that a reader could miss.
            (Role::EndMarker, _) => true,
            (Role::Deadline, _) => {
                let difference = stored.zip(value).map(|(stored, written)| {
                    role::deadline(stored).abs_diff(role::deadline(written))
                });
                kind.is_none()
                    || stored == value
                    || difference.is_some_and(|it| it < SAME_TTL_MILLISECONDS)
            }
            // An add shows if the set has the member, and a removal if it does not.
            (Role::Set, _) => {
                (is_of_type && self.visible.has_member(role::set_prefix_of(field)))
                    == value.is_some()
            }
            // The removal of an element.
            (_, None) => !is_of_type || stored.is_none(),
            _ if !is_of_type => false,
            // An origin's later count includes its earlier increments.
            (Role::Count, _) => stored.is_some(),
            // A list that was deleted and written again has its elements at other positions, so search by value.
            (Role::List, _) if entry.cell(field).is_none() => {
                entry.live(Role::List) <= SEARCHED_ELEMENTS_MAX
                    && entry.elements(Role::List).any(|it| it.value() == value)
            }
            _ => stored == value,
        }
    }

    /// Returns the write that a read shows instead of `loser`, which conflicted with `other`. Returns `None` if no
    /// concurrent write hides the loser, as when its own writer has superseded it.
    fn visible_instead_of(&self, other: Side, loser: &Side) -> Option<Side> {
        let Some(kind) = self.visible.kind() else { return Some(other) };
        let is_concurrent = |cell: &CellView<'_>| {
            let ((seen, absorbed_dots), dot) = (cell.context(), loser.dot());
            let successor = Dot { seq: dot.seq.saturating_add(1), ..dot };
            // The loser is a delete, and this cell has also beaten the deleter's next write. So the deleter had already
            // undone its own delete, and the delete has not lost to this cell.
            let is_rewritten = loser.content.value().is_none() && absorbed_dots.contains(successor);
            cell.dot().origin != dot.origin && !seen.contains(dot) && !is_rewritten
        };
        let can_be_winner =
            |cell: &CellView<'_>| self.is_of_visible_type(cell) && is_concurrent(cell);
        if self.is_stored(loser) {
            // The loser is stored but hidden. Find a cell that hides it, preferably the one at the other write's field.
            let other_cell = self.entry.cell(&other.field).filter(|it| !it.field().is_whole_key());
            let elements = std::iter::once_with(|| self.entry.elements(kind.role())).flatten();
            return other_cell
                .into_iter()
                .chain(elements)
                .chain(self.entry.whole())
                .find(can_be_winner)
                .map(side_of);
        }
        // The loser is gone, so `other` has won. But if `other` deleted the key and its writer then wrote the loser's
        // element again, that element is what a read shows.
        let is_delete = other.field.is_whole_key() && other.content.value().is_none();
        let rewritten = self.entry.cell(&loser.field).filter(|it| is_delete && can_be_winner(it));
        let rewritten = rewritten.filter(|it| it.dot().origin == other.stamp.origin);
        Some(rewritten.map_or(other, side_of))
    }
}
