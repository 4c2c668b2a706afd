//! Cells that are made anew: written once more by this node, under new stamps, because nobody else has
//! them and their own dots count no longer. What a node brings that fills itself anew (`rebuild`), and
//! what comes out of a backup (`restore`).
//!
//! What must stay true: what the cells show together with what stands is what they would show if they had
//! come with their own stamps. So
//! - which of them stay is judged by their own stamps, against what stands and among themselves, before
//!   the first is written: a new stamp is above all others;
//! - a count that counts from a string made anew counts from its new stamp;
//! - what belongs to a key that has ended begins with a deletion, once, before its first cell, unless that says itself
//!   that the key had ended and was written anew; and takes the
//!   deadline along: some may have forgotten the rest of the key by then and others not (`expiry`), and it
//!   would come alive where it is alone. A later deadline that is made anew changes nothing about that: its
//!   writer did not know of the rest, which would come back with it at those that still have it.
//!
//! Left out:
//! - what belongs to a key that has ended begins with a deletion, which covers what others write anew at the same time;
//! - a deletion or string of a whole key, or its end, is not made anew where somebody has written to the key
//!   later, since it would cover that, too;
//! - where a key has ended that its writer had been told to keep, only what is made anew stays.

use crate::protocol::model::cell::{CellWrite, Content, Key};
use crate::protocol::model::role;
use crate::protocol::model::time::WallTime;
use crate::protocol::state::Replicated;
use crate::protocol::store::Store;

/// Has a count begin with the write in which it is made anew: what it counts from is made anew as well.
pub(crate) fn count_from_now(cell: &mut CellWrite) {
    if let Some(value) = cell.content.value()
        && role::is_count(cell)
    {
        cell.content = role::count_value(role::count_sum(value), None);
    }
}

/// What the first write begins with in which cells of a key are made anew: nothing, unless the key has
/// ended here, or `beneath` a later deadline that is made anew as well. `decides` says whether a deadline, or
/// its end, is among those cells.
pub(crate) fn beginning(
    state: &Replicated,
    wall: WallTime,
    key: &Key,
    beneath: Option<&Store>,
    decides: bool,
) -> Vec<CellWrite> {
    let ended = |store: &Store| store.ended(key, wall);
    let at = ended(state.store()).or_else(|| beneath.and_then(ended));
    let Some(at) = at else { return Vec::new() };
    let mut cells = vec![state.cell_write(key, Content::Tombstone, wall)];
    if !decides {
        let field = role::deadline_field();
        let (key, seen) = state.store().prepare(key, &field, state.config().origin);
        let content = Content::from(&role::deadline_value(at)[..]);
        cells.push(CellWrite { key, field, content, seen });
    }
    cells
}

#[cfg(test)]
mod laws;
