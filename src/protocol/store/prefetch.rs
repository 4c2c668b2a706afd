//! Loads into the processor's cache what the next merges will touch.
//!
//! A merge follows up to six pointers, each a cache miss that waits for the one before. Here a group of cells takes
//! each step together, so that their misses overlap. Nothing changes, and a wrong guess costs only time.

use std::hint::black_box;

use smallvec::SmallVec;

use super::Store;
use crate::protocol::model::cell::CellWrite;

/// How many cells take their steps together: about as many misses as a core can have outstanding.
const GROUP: usize = 32;

/// Fewer cells have too little to overlap.
const GROUP_MIN: usize = 4;

type Group<T> = SmallVec<[T; GROUP]>;

impl Store {
    pub(in crate::protocol) fn prefetch<'a>(&self, mut cells: impl Iterator<Item = &'a CellWrite>) {
        loop {
            let group: Group<_> = cells.by_ref().take(GROUP).collect();
            if group.len() < GROUP_MIN {
                return;
            }
            self.prefetch_group(&group);
        }
    }

    fn prefetch_group(&self, group: &[&CellWrite]) {
        // Taking a lock ends the overlap, so all are taken first. Only the caller writes, so none of them waits.
        let locked: Group<_> =
            group.iter().filter_map(|cell| Some((self.map.partition(&cell.key)?, *cell))).collect();
        let entries: Group<_> = locked
            .iter()
            .filter_map(|((partition, hash), cell)| Some((partition.guess(*hash)?, *cell)))
            .collect();
        let (mut olds, mut keys) = (Group::new(), Group::new());
        for (entry, cell) in entries {
            black_box(entry.key.len());
            match entry.fields.as_deref().filter(|_| !cell.field.is_whole_key()) {
                Some(fields) => keys.push((fields, cell)),
                None => olds.extend(entry.whole.as_ref()),
            }
        }
        keys.iter().for_each(|(fields, _)| {
            _ = black_box((fields.sum, fields.members(), fields.cells.are_many()))
        });
        let places: Group<_> = keys
            .iter()
            .filter_map(|(fields, cell)| {
                Some((*fields, fields.cells.guess(cell.field.as_bytes())?))
            })
            .collect();
        let named: Group<_> =
            places.iter().filter_map(|(fields, place)| fields.cells.placed_at(*place)).collect();
        for (field, old) in named {
            black_box(field.as_bytes().last().copied());
            olds.push(old);
        }
        for value in olds.iter().filter_map(|old| old.content.value()) {
            black_box((value.first().copied(), value.last().copied()));
        }
    }
}
