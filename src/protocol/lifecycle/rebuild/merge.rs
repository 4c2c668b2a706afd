//! The end of a resync: what becomes of the cells that this node had put away or has written meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use super::{Fill, writes_of};
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::anew;
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::model::cell::{CellWrite, Content, Field, Key, VALUE_BYTES_MAX, Write};
use crate::protocol::model::role;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::store::Store;
use crate::protocol::wire::ledger::{Ledger, Opened};

/// What becomes of a write that was put away and that the donor does not have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    /// It is made anew.
    Anew,
    /// It is there again, as it was.
    Stays,
    /// It does not count, and is kept to be shown.
    Orphan,
    /// It is of no more use.
    Dropped,
}

/// Cells to be written again, by the stamp of their write.
type Again = BTreeMap<Stamp, Vec<(Dot, CellWrite)>>;

/// What is to be done with the cells that the donor did not have.
#[derive(Debug)]
pub(crate) struct MergePlan {
    /// To be merged as they are.
    pub(crate) stay: Vec<Write>,
    pub(crate) orphans: Vec<(Stamp, Dot, CellWrite)>,
    pub(crate) again: Again,
    /// How many counts were given up, because a sum may hold part of each.
    pub(crate) uncounted: usize,
    /// The donor's cells whose deletion was collected here.
    pub(crate) deleted: Vec<(Stamp, Dot, CellWrite)>,
}

/// The writes to be made anew, in their old order. Each depends on the store as the earlier ones left it.
pub(crate) struct Rewrites<'a> {
    again: Again,
    beneath: Option<&'a Store>,
    /// Keys whose deadline is among the cells.
    decided: BTreeSet<Key>,
    /// Keys of which something was made anew, and those that begin anew by that.
    seen: BTreeSet<Key>,
    begun: BTreeSet<Key>,
}

impl Fill {
    /// What this node held before the resync.
    pub(crate) fn had(&self) -> &VersionVector {
        &self.attic.had
    }

    /// Sorts the cells by their `fate`.
    pub(crate) fn merge_plan(
        &self,
        state: &Replicated,
        (roster, ledger, donors): (&Roster, &Ledger, &VersionVector),
        fate: impl Fn(Stamp, Dot) -> Fate,
    ) -> MergePlan {
        let origin = state.config().origin;
        let merged_here: BTreeSet<_> = self
            .attic
            .cells
            .values()
            .filter(|(_, cell)| role::is_merged(cell))
            .map(|(_, cell)| &cell.key)
            .collect();
        let fold = self.attic.fold.as_ref();
        let shares_history = fold.is_some_and(|it| it.is_known_to(donors, state.fold()));
        let mut stay = Vec::new();
        let mut again: Again = BTreeMap::new();
        let (mut left_out, mut uncounted) = (Vec::new(), 0);
        for (stamp, dot, mut cell) in self.own.values().cloned() {
            match fate(stamp, dot) {
                Fate::Anew => {}
                Fate::Orphan => {
                    left_out.push((stamp, dot, cell));
                    continue;
                }
                Fate::Dropped | Fate::Stays => continue,
            }
            // The origin may have changed meanwhile.
            if dot.origin != origin {
                cell.seen.insert(dot);
            }
            again.entry(stamp).or_default().push((dot, cell));
        }
        let seen_to = roster.seen_to(state.vector());
        for (dot, (stamp, cell)) in &self.attic.cells {
            let (dot, stamp) = (*dot, *stamp);
            let mut cell = cell.clone();
            let is_seen_to = seen_to.get(&dot.origin).is_some_and(|seqs| seqs.contains(&dot.seq));
            if state.fold_holds(dot) {
                continue;
            }
            match fate(stamp, dot) {
                Fate::Orphan => left_out.push((stamp, dot, cell)),
                Fate::Anew if !state.vector().contains(dot) && !is_seen_to => {
                    if state.may_have_counted(&cell) || shares_history && role::is_merged(&cell) {
                        uncounted += 1;
                        continue;
                    }
                    cell.seen.insert(dot);
                    again.entry(stamp).or_default().push((dot, cell));
                }
                Fate::Stays if !state.vector().contains(dot) => {
                    stay.push(Write::new(stamp, dot.seq, vec![cell]));
                }
                Fate::Anew | Fate::Stays | Fate::Dropped => {}
            }
        }
        // The deletes of a node that a switch left out must not reach what the epoch began with.
        // It may hold the whole base too, but no write that came after.
        let has_later = |opened: &Opened| {
            let mut held = self.attic.cells.iter().filter(|(dot, _)| self.attic.had(**dot));
            opened.count > 0 || held.any(|(_, (stamp, _))| stamp.epoch > opened.epoch)
        };
        let took_part = ledger.mode() == Mode::Eventual
            && left_out.is_empty()
            && [&self.attic.had, donors].into_iter().all(|held| ledger.is_ready(held))
            && ledger.opened.as_ref().is_some_and(has_later);
        let gone: Vec<_> = state
            .store()
            .all()
            .filter(|(stamp, dot, cell)| {
                let had = self.attic.had(*dot) && !self.attic.cells.contains_key(dot);
                let was_merged = || {
                    role::is_count(cell)
                        && merged_here.contains(&cell.key)
                        && !self.attic.had.contains(*dot)
                };
                had && dot.origin != origin
                    && !was_merged()
                    && !cell.key.is_reserved()
                    && cell.content != Content::Tombstone
                    && (took_part || fate(*stamp, *dot) == Fate::Anew)
            })
            .collect();
        MergePlan { stay, orphans: left_out, again, uncounted, deleted: gone }
    }

    /// Drops the cells that something newer has replaced, and orders the rest.
    pub(crate) fn rewrites(&self, state: &Replicated, mut again: Again) -> Rewrites<'_> {
        let latest = self.latest();
        // Deletions as well, even where nothing shows: who knew as much as their writer, but not of them,
        // may still bring what they have beaten.
        let dots: BTreeSet<Dot> = again.values().flatten().map(|(dot, _)| *dot).collect();
        let whole_key = Field::whole_key();
        for (of, cells) in &mut again {
            cells.retain(|(dot, cell)| {
                let is_latest =
                    latest.get(&(&cell.key, &cell.field)).is_none_or(|latest| latest <= of);
                let covered = || {
                    let whole = latest.get(&(&cell.key, &whole_key));
                    let of_role = role::role_of(&cell.key, &cell.field);
                    whole.is_some_and(|whole| *whole > role::floor(of_role, *of, &cell.content))
                };
                // A merged count does not say which of its parts the writer had seen, so all counts give way.
                let counts =
                    role::begins(&cell.field).then(|| state.store().counts_with_merged(&cell.key));
                let is_ours = |dot: Dot| {
                    dots.contains(&dot) || counts.as_ref().is_some_and(|it| it.contains(&dot))
                };
                is_latest && !covered() && !state.store().outranks(*of, dot.seq, cell, is_ours)
            });
        }
        let deadline = role::deadline_field();
        let all = again.values().flatten().map(|(_, cell)| cell);
        let decided = all.filter(|cell| cell.field == deadline).map(|cell| cell.key.clone());
        let decided: BTreeSet<Key> = decided.collect();
        Rewrites {
            again,
            beneath: self.beneath.as_ref(),
            decided,
            seen: BTreeSet::new(),
            begun: BTreeSet::new(),
        }
    }
}

impl Rewrites<'_> {
    /// The next old write, by its stamp, as one or more new ones. Keys expire by `wall`.
    pub(crate) fn next(
        &mut self,
        state: &Replicated,
        wall: WallTime,
    ) -> Option<(Stamp, Vec<Vec<CellWrite>>)> {
        let Self { again, beneath, decided, seen, begun } = self;
        let (of, mut cells) = again.pop_first()?;
        cells.sort_by_key(|(dot, _)| *dot);
        let mut cells: Vec<CellWrite> = cells.into_iter().map(|(_, cell)| cell).collect();
        let begins = cells.iter().filter(|cell| role::begins(&cell.field));
        begun.extend(begins.map(|cell| cell.key.clone()));
        let mut beginning = Vec::new();
        for key in cells.iter().map(|cell| &cell.key) {
            if seen.insert(key.clone()) && !begun.contains(key) {
                beginning.extend(anew::beginning(
                    state,
                    wall,
                    key,
                    *beneath,
                    decided.contains(key),
                ));
            }
        }
        begun.extend(beginning.iter().map(|cell| cell.key.clone()));
        let begun_anew = cells.iter_mut().filter(|cell| begun.contains(&cell.key));
        begun_anew.for_each(anew::count_from_now);
        let cells = beginning.into_iter().chain(cells);
        Some((of, writes_of(cells, VALUE_BYTES_MAX).collect()))
    }
}
