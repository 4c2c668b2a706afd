//! What of the state is known to be durable, and exporting it for a snapshot.

use super::Replicated;
use crate::protocol::model::fold::Fold;
use crate::protocol::model::stamp::Lamport;
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Cursor;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::record::{Append, Begin};
use crate::protocol::wire::standing::Standing;

impl Replicated {
    /// What this node holds for good, and may tell the others to hold.
    pub(crate) fn reportable(&self) -> &VersionVector {
        if self.keeps_records() { &self.durable.vector } else { &self.vector }
    }

    /// Asks to be told when what is here now is durable, unless that is known or asked already.
    pub(crate) fn make_reportable(&mut self, output: &mut Output) {
        let known = self.durable.vector == self.vector || self.durable.asked.is_some();
        if self.keeps_records() && !known {
            let token = self.be_told(output);
            self.durable.asked = Some((token, self.vector.clone()));
        }
    }

    /// The number that comes back when all that an output has so far, and all before, is durable.
    pub(crate) fn be_told(&mut self, output: &mut Output) -> u64 {
        *output.append.tell.get_or_insert_with(|| {
            self.durable.token += 1;
            self.durable.token
        })
    }

    /// Forgets what was durable, as it is not here any more.
    pub(super) fn nothing_is_durable(&mut self) {
        self.durable.vector = VersionVector::default();
        self.durable.asked = None;
    }

    /// The records that were written when `token` was given out are durable.
    pub(crate) fn note_durable(&mut self, token: u64) {
        if let Some((_, vector)) = self.durable.asked.take_if(|(asked, _)| *asked <= token) {
            self.durable.vector = vector;
        }
    }

    /// Records that this node has ended in order: no counter was used beyond those in the records, so
    /// the next incarnation goes on counting where this one ends.
    pub(crate) fn end(&self, output: &mut Output) {
        if self.keeps_records() {
            output.append.counter(self.lamport);
            output.append.end();
        }
    }

    /// Records the standing.
    pub(crate) fn record_standing(&self, standing: &Standing, output: &mut Output) {
        if self.keeps_records() {
            output.append.standing(standing);
        }
    }

    /// Records who this node is as a writer, for a snapshot of its own.
    pub(crate) fn export_life(&self, append: &mut Append) {
        append.begin(Begin { incarnation: self.config.incarnation });
        append.ceiling(self.recording.ceiling());
    }

    /// Records what it holds, apart from the cells.
    pub(crate) fn export_head(&self, append: &mut Append) {
        append.counter(self.lamport);
        if self.integrity.is_damaged() {
            append.doubted();
        }
        append.held(&self.vector);
        append.horizon(&self.horizon);
    }

    /// Records cells, about `bytes_max` bytes of them, from `cursor` on; answers where to go on, or
    /// `None` at the end.
    ///
    /// Cells may change between two calls: what changes meanwhile is in the records that the shard
    /// appends, and those are to be applied after these.
    pub(crate) fn export_cells(
        &self,
        cursor: &Cursor,
        bytes_max: usize,
        append: &mut Append,
    ) -> Option<Cursor> {
        let (cells, next) = self.store.kept(cursor, bytes_max, true);
        append.cells(cells);
        next
    }
}

/// What is known to be durable here, of what is held.
#[derive(Debug, Default)]
pub(crate) struct Durable {
    vector: VersionVector,
    /// What will be, once this number is called.
    asked: Option<(u64, VersionVector)>,
    token: u64,
}

impl Durable {
    /// All that a shard has risen with.
    pub(crate) fn of(vector: VersionVector) -> Self {
        Self { vector, asked: None, token: 0 }
    }

    pub(super) fn strip(&mut self, fold: &Fold) {
        fold.strip(&mut self.vector);
        self.asked = None;
    }
}

/// How many counters are reserved at a time: the distance by which an incarnation that begins after a crash
/// is ahead of where it could have been.
const LAMPORT_RESERVED: u64 = 1 << 20;

/// What a shard keeps in mind about its records.
#[derive(Debug, Default)]
pub(crate) struct Recording {
    /// The greatest counter that may be used.
    ceiling: Lamport,
}

impl Recording {
    /// The greatest counter that may be used.
    pub(crate) fn ceiling(&self) -> Lamport {
        self.ceiling
    }

    /// Sees to it that counters are reserved a good while before they are used: half of what is
    /// reserved at a time is many times what is written until the next sync.
    pub(crate) fn reserve(&mut self, lamport: Lamport, append: &mut Append) {
        if lamport.0.saturating_add(LAMPORT_RESERVED / 2) > self.ceiling.0 {
            self.ceiling = Lamport(lamport.0.saturating_add(LAMPORT_RESERVED));
            append.ceiling(self.ceiling);
        }
    }
}

impl Replicated {
    /// Makes sure that the durable ceiling stays above the Lamport counter.
    pub(crate) fn reserve_stamps(&mut self, output: &mut Output) {
        self.recording.reserve(self.lamport, &mut output.append);
    }
}
