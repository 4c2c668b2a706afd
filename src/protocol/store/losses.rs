//! Captures the two cells of a conflict while a merge still has both.
//!
//! More pairs count as conflicts than are captured here. A record needs a value that is affected, and proof that its
//! writer and the winner's had not seen each other. A write that only arrives after its successor has none.

use super::version::Cell;
use super::{Kind, Store};
use crate::protocol::model::cell::{Field, Key, SEEN_DOTS_MAX};
use crate::protocol::model::conflict::{RECORDS_PER_KEY, Record, Side};
use crate::protocol::model::number;
use crate::protocol::model::role::Role;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::WallTime;

/// A cell with its field.
type Named<'a> = (&'a [u8], &'a Cell);

/// The records that merges have made since they were last taken.
#[derive(Default)]
pub(super) struct Losses {
    is_on: bool,
    pub(super) records: Vec<Record>,
    skipped: u64,
}

/// What [`Store::take_losses`] returns.
#[derive(Default)]
pub(crate) struct Lost {
    /// Each record, and whether this replica wrote its loser.
    pub(crate) records: Vec<(Record, bool)>,
    /// The losers beyond [`RECORDS_PER_KEY`] that one write has replaced.
    pub(crate) skipped: u64,
}

impl Losses {
    #[cold]
    pub(super) fn note(&mut self, key: &Key, winner: Named<'_>, loser: Named<'_>) {
        // A full list has forgotten its lowest dots.
        let seen = winner.1.seen();
        let may_be_seen = seen.entries().len() >= SEEN_DOTS_MAX
            && seen.iter().all(|it| it.seq >= loser.1.dot().seq);
        let has_value = winner.1.shows() || loser.1.shows();
        if !self.is_on
            || may_be_seen
            || !has_value
            || key.is_internal()
            || Role::of(loser.0) == Role::End
        {
            return;
        }
        let earlier = self.records.iter().nth_back(RECORDS_PER_KEY - 1);
        if earlier.is_some_and(|it| it.winner.dot() == winner.1.dot()) {
            self.skipped += 1;
            return;
        }
        let (winner, loser) = (side(winner), side(loser));
        self.records.push(Record {
            key: key.clone(),
            winner,
            loser,
            was_held: true,
            at: WallTime(0),
            number: 0,
        });
    }

    /// Completes the records from `first` on, which the cell `new` has caused. Their key had this `deadline` before.
    #[inline]
    pub(super) fn end_merge(&mut self, first: usize, new: Dot, deadline: Option<u64>) {
        for record in self.records.iter_mut().skip(first) {
            record.was_held = record.loser.dot() != new;
            // A new string has its own TTL.
            for side in record.sides_mut() {
                if side.dot() != new || !side.field.is_whole_key() {
                    side.expires = deadline.map(WallTime);
                }
            }
        }
    }
}

fn side((field, cell): Named<'_>) -> Side {
    Side {
        stamp: cell.stamp(),
        seq: cell.dot().seq,
        field: Field::new(field),
        content: cell.content.clone(),
        omitted: None,
        expires: None,
        writer: None,
    }
}

impl Store {
    /// Makes records from now on. The caller must [take](Self::take_losses) them after each input.
    pub(in crate::protocol) fn record_losses(&mut self) {
        self.books.losses.is_on = true;
    }

    /// Withdraws the record of a cell that the last merge has replaced.
    pub(in crate::protocol) fn withdraw_loss(&mut self, loser: Dot) {
        let records = &mut self.books.losses.records;
        let latest = records.len().saturating_sub(RECORDS_PER_KEY)..;
        records.extract_if(latest, |it| it.loser.dot() == loser).for_each(drop);
    }

    /// Records a pair of cells that both stay, if the TTL or type of one hides the other.
    pub(super) fn note_rival(&mut self, key: &Key, field: &[u8], rival: Dot) {
        let (Some(entry), Some(home)) = (self.map.get(key), self.books.index.home(rival)) else {
            return;
        };
        let entry = entry.unpacked();
        let (Some(kept), Some(new)) = (entry.find(rival, home.place), entry.cell(field)) else {
            return;
        };
        let mut pair = [kept, (field, new)];
        pair.sort_by_key(|(_, cell)| cell.stamp());
        let is_number = |(field, cell): &Named<'_>| {
            Role::of(field) == Role::Count
                || field.is_empty() && cell.content.value().and_then(number::integer).is_some()
        };
        let hides = pair.iter().all(|(_, cell)| cell.shows()) && !pair.iter().all(is_number);
        if hides && self.books.are_concurrent(kept.1, new) {
            self.books.losses.note(key, pair[1], pair[0]);
        }
    }

    /// Takes the records, and completes them from their keys as the whole input has left them.
    #[inline]
    pub(in crate::protocol) fn take_losses(&mut self) -> Option<Lost> {
        if self.books.losses.records.is_empty() {
            return None;
        }
        let Losses { records, skipped, .. } = &mut self.books.losses;
        let (records, skipped) = (std::mem::take(records), std::mem::take(skipped));
        let complete = |mut record: Record| {
            self.complete(&mut record);
            let is_own = self.books.witness.wrote(record.loser.dot());
            (record, is_own)
        };
        Some(Lost { records: records.into_iter().map(complete).collect(), skipped })
    }

    fn complete(&self, Record { key, winner, loser, .. }: &mut Record) {
        let Some(entry) = self.map.get(key) else { return };
        let entry = entry.view();
        // Where both cells stay, a TTL applies whatever its stamp, and the key's latest cell decides its type.
        if loser.field != winner.field
            && entry.cell(&loser.field).is_some_and(|it| it.dot() == loser.dot())
        {
            let role =
                |it: &Side| if it.field.is_whole_key() { Role::Count } else { Role::of(&it.field) };
            let shown = entry.kind(WallTime(0)).map(Kind::role);
            if loser.deadline().is_some()
                || shown == Some(role(loser)) && winner.deadline().is_none()
            {
                std::mem::swap(winner, loser);
            }
        }
        let deadline = entry.deadline().map(WallTime);
        winner.expires = deadline.or(winner.expires);
        if !winner.field.is_whole_key() {
            loser.expires = loser.expires.or(deadline);
        }
    }
}
