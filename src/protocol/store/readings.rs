//! Decides which of two concurrent writes, if any, is lost from a reader's point of view.
//!
//! While cells are merged, `losses` collects pairs of conflicting cells, and `hidden` collects cells that a value of
//! another type may hide. Not each of those is a real loss. For example, if nodes A and B concurrently set a key to the
//! same value, one cell is replaced, but no reader can tell. So this module compares them with what a read of the key
//! returns, and turns only the real losses into conflict records.
//!
//! A read *reflects* a write if it shows the write's effect, whether from that write's cell or from another. A write
//! that is not reflected is the *loser*, even if it has the higher stamp. The *winner* is the write that the read
//! returns instead.
//!
//! A `Record` has a `Side` for each of the two. Its `was_held` says whether this node had stored the loser before it
//! lost. Otherwise the loser lost on arrival.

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
pub(super) const SAME_TTL_MILLISECONDS: u64 = 1_000;

/// The time at which to read a key so that its TTL has no effect.
const BEFORE_ANY_EXPIRY: WallTime = WallTime(0);

/// A key's stored cells, together with the value that a read returns.
struct KeyRead<'a> {
    view: &'a View<'a>,
    visible: VisibleKey<'a>,
    now: WallTime,
}

impl Store {
    /// Turns a pair of concurrent writes into the record of a loss. `pair` names the winner and the loser as the merge
    /// saw them, and the read may correct that. Returns `None` if the read shows that nothing was lost. If the key has
    /// no cells left, returns the pair unchanged.
    pub(super) fn evaluate_conflict(&self, mut pair: Record, now: WallTime) -> Option<Record> {
        let Some(entry) = self.map.get(&pair.key) else { return Some(pair) };
        let entry = &entry.view();
        // An expired key reads as missing, which would make the writes look lost. That is a result of this conflict
        // only if one of the two writes has set the TTL. Otherwise read the key as if it had not expired.
        let is_ttl_involved = pair.winner.ttl_deadline().or(pair.loser.ttl_deadline()).is_some();
        let key_read = KeyRead::at(entry, if is_ttl_involved { now } else { BEFORE_ANY_EXPIRY });
        // A TTL has lost to a `SET` or `DEL`, and the key lives with a TTL again. That needs no record. The old TTL
        // belonged to the replaced value, and if that value is lost, it gets a record of its own.
        if pair.loser.ttl_deadline().is_some()
            && pair.winner.field.is_whole_key()
            && key_read.visible.deadline().is_some()
        {
            return None;
        }
        if key_read.reflects(&pair.loser) {
            // The read shows the loser's effect. Nothing is lost if it comes from another cell, or if the read shows
            // the winner's effect too.
            if !key_read.is_stored(&pair.loser) || key_read.reflects(&pair.winner) {
                return None;
            }
            // The read shows the supposed loser's own cell, and not the supposed winner. So the two change roles.
            std::mem::swap(&mut pair.winner, &mut pair.loser);
            pair.was_held = !pair.was_held;
        }
        if key_read.is_stored(&pair.loser) && !key_read.is_hidden_by_conflict(&pair) {
            return None;
        }
        pair.winner = key_read.visible_winner_over(pair.winner, &pair.loser)?;
        // A record must not keep a value beyond its TTL, so give both sides their expiry times. The key's TTL applies
        // to the loser too, unless the winner has replaced the whole key.
        let deadline = entry.deadline().map(WallTime);
        pair.winner.expires = deadline.or(pair.winner.expires);
        if !pair.winner.field.is_whole_key() {
            pair.loser.expires = pair.loser.expires.or(deadline);
        }
        Some(pair)
    }

    /// Checks whether a third concurrent write hides the record's winner too. If so, makes that write the winner of
    /// `record`, and returns a second record in which the former winner loses.
    ///
    /// For example, nodes A and B write the same hash field, and B wins. Node C writes a set to that key with a still
    /// higher stamp, so a read shows only the set. The two records then say that A and B have each lost to C.
    pub(super) fn evaluate_winner(&self, record: &mut Record) -> Option<Record> {
        let entry = self.map.get(&record.key)?;
        let entry = &entry.view();
        let key_read = KeyRead::at(entry, BEFORE_ANY_EXPIRY);
        if record.winner.is_deadline()
            || !key_read.is_stored(&record.winner)
            || key_read.reflects(&record.winner)
        {
            return None;
        }
        let mut visible = key_read.visible_winner_over(record.loser.clone(), &record.winner)?;
        // A record needs proof that the writer of the visible value had not seen the hidden write.
        // - If the hidden write is a value, that is certain: a writer that had seen it could not have added another
        //   type.
        // - If it is a delete, the writer may have seen it and then created the key again, which is no conflict. Only
        //   that writer knows, so a hidden delete counts only if this node wrote the visible value.
        let is_concurrent =
            record.winner.has_client_value() || self.indexes.causality.wrote(visible.dot());
        if !is_concurrent || visible.stamp <= record.winner.stamp {
            return None;
        }
        visible.expires = entry.deadline().map(WallTime);
        let loser = std::mem::replace(&mut record.winner, visible);
        Some(Record { loser, was_held: !record.was_held, ..record.clone() })
    }

    /// Returns a record for each of the `candidates` that is really hidden, by a concurrent value of another type with
    /// a higher stamp. It reads the key once for all of them.
    pub(super) fn evaluate_hidden(&self, key: &Key, candidates: &[Candidate]) -> Vec<Record> {
        let Some(entry) = self.map.get(key).filter(|_| !key.is_internal()) else {
            return Vec::new();
        };
        let entry = &entry.view();
        let key_read = KeyRead::at(entry, BEFORE_ANY_EXPIRY);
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
                    let (seen, _) = other.causal_context();
                    seen.contains(cell.dot())
                }
            };
            // The candidate is a delete, and a writer that had seen it has created the key again. The delete has then
            // taken effect in its turn, and has not lost.
            let is_key_recreated = !cell.is_live()
                && entry.cells().any(|other| other.is_live() && has_seen_candidate(&other));
            if is_key_recreated || key_read.reflects(&loser) {
                return None;
            }
            // For the reasons given in `evaluate_winner`, a hidden delete counts only if this node wrote the visible
            // value.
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
        // A value that lost to a TTL is still stored, and stays lost for as long as that TTL is the key's.
        let ttl = record.winner.ttl_deadline().filter(|_| !record.loser.is_deadline());
        KeyRead::at(&entry.view(), ttl.unwrap_or(BEFORE_ANY_EXPIRY)).reflects(&record.loser)
    }
}

impl<'a> KeyRead<'a> {
    fn at(view: &'a View<'a>, now: WallTime) -> Self {
        Self { view, visible: VisibleKey::of(Some(view), now), now }
    }

    /// Whether it is a result of the conflict that a read lacks the pair's loser, which is still stored.
    fn is_hidden_by_conflict(&self, Record { winner, loser, .. }: &Record) -> bool {
        if loser.is_deadline() {
            // A longer TTL that is no part of the pair may have been set by a writer that had seen this one.
            return winner.is_deadline() && winner.content.value().is_some();
        }
        // If every TTL of the key has ended, a writer that had one has got what it asked for. Otherwise every rate
        // limiter that expired during a partition would be listed.
        let ttls = || self.view.deadline_cells().filter(CellView::is_live);
        let has_ended = |ttl: CellView<'_>| {
            ttl.value().and_then(role::deadline).is_some_and(|it| it <= self.now.0)
        };
        let had_ttl = ttls().any(|ttl| ttl.stamp().origin == loser.stamp.origin)
            || Role::of(&loser.field) == Role::Count && role::is_dated(&loser.content);
        !(had_ttl && ttls().all(has_ended))
    }

    /// Whether the store still has the write's cell.
    fn is_stored(&self, side: &Side) -> bool {
        self.view.cell(&side.field).is_some_and(|it| it.dot() == side.dot())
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
        let (entry, kind, value) = (self.view, self.visible.kind(), content.value());
        if field.is_whole_key() {
            // A delete shows if the key does not exist.
            let Some(value) = value else { return kind.is_none() };
            // If the key also has increments, they hide a string that is not a number.
            let survives_increments =
                entry.live_count(Role::Count) == 0 || number::integer(value).is_some();
            return kind == Some(Kind::Text)
                && entry.string() == Some(value)
                && survives_increments;
        }
        let role = Role::of(field);
        let is_of_type = kind.map(Kind::role) == Some(role);
        let stored = entry.cell(field).and_then(|it| it.value());
        // `value` is what the write stored in its field, and `stored` what the field has now. `None` is a delete, or
        // for `stored` a missing cell.
        match (role, value) {
            // The marker of an expiry has no effect that a reader could miss.
            (Role::EndMarker, _) => true,
            // The removal of an origin's deadline applies only to what its writer had seen.
            (Role::Deadline, None) if role::owner_of_add(role, field).is_some() => true,
            // A change of the TTL shows if the key has about that TTL, or was deleted, or has expired as it should.
            (Role::Deadline, _) => match (value.and_then(role::deadline), entry.deadline()) {
                _ if !entry.is_live() => true,
                (Some(written), _) if kind.is_none() && written <= self.now.0 => true,
                (Some(written), Some(shown)) => written.abs_diff(shown) < SAME_TTL_MILLISECONDS,
                (written, shown) => written == shown,
            },
            // An add shows if the set has the member, and a removal if it does not.
            (Role::Set, _) => {
                (is_of_type && self.visible.has_member(role::set_prefix_of(field)))
                    == value.is_some()
            }
            // The removal of an element shows if the read has no such element.
            (_, None) => !is_of_type || stored.is_none(),
            _ if !is_of_type => false,
            // An origin's count is a running total, so any later version of it includes this write's increments.
            (Role::Count, _) => stored.is_some(),
            // A list that was deleted and written again has its elements at other positions, so search by value.
            (Role::List, _) if entry.cell(field).is_none() => {
                entry.live_count(Role::List) <= SEARCHED_ELEMENTS_MAX
                    && entry.elements(Role::List).any(|it| it.value() == value)
            }
            _ => stored == value,
        }
    }

    /// Returns the write to report as the winner: the one that a read shows instead of `loser`. `other` is the write
    /// that `loser` conflicted with. Returns `None` if no concurrent write hides the loser, as when its own writer has
    /// superseded it.
    fn visible_winner_over(&self, other: Side, loser: &Side) -> Option<Side> {
        let Some(kind) = self.visible.kind() else { return Some(other) };
        let is_concurrent = |cell: &CellView<'_>| {
            let ((seen, beaten_dots), dot) = (cell.causal_context(), loser.dot());
            let next_dot = Dot { seq: dot.seq.saturating_add(1), ..dot };
            // Suppose that node A deleted the key and then wrote it again, and this cell has beaten that second write
            // here too. A had then already undone its own delete, so the delete has not lost to this cell.
            let is_delete_undone =
                loser.content.value().is_none() && beaten_dots.contains(next_dot);
            cell.dot().origin != dot.origin && !seen.contains(dot) && !is_delete_undone
        };
        let can_be_winner =
            |cell: &CellView<'_>| self.is_of_visible_type(cell) && is_concurrent(cell);
        if self.is_stored(loser) && !loser.is_deadline() {
            // The loser is stored but hidden. Find a cell that hides it, preferably the one at the other write's field.
            let other_cell = self.view.cell(&other.field).filter(|it| !it.field().is_whole_key());
            let elements = std::iter::once_with(|| self.view.elements(kind.role())).flatten();
            let mut cells =
                other_cell.into_iter().chain(elements).chain(self.view.whole_key_cell());
            // An end marker leaves a tombstone with the dot of the value that it has ended. That value stays lost
            // whatever a read shows now.
            let is_ended = loser.content.value().is_some()
                && self.view.cell(&loser.field).is_some_and(|it| !it.is_live());
            return cells.find(can_be_winner).map(side_of).or(is_ended.then_some(other));
        }
        // Otherwise `other` has won, with one exception. Suppose that `other` deleted a hash, and
        // its writer then set the loser's field again. A read shows that new value, so it is reported as the winner.
        let is_delete = other.field.is_whole_key() && other.content.value().is_none();
        let rewritten = self.view.cell(&loser.field).filter(|it| is_delete && can_be_winner(it));
        let rewritten = rewritten.filter(|it| it.dot().origin == other.stamp.origin);
        Some(rewritten.map_or(other, side_of))
    }
}
