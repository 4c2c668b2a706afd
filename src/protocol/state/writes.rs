//! Making this node's own writes: their cells, stamps and dots.

use super::Replicated;
use crate::protocol::model::cell::{CellWrite, Cells, Content, Field, Write};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::outcome::Written;

impl Replicated {
    /// Names a write of this shard.
    #[inline]
    pub(crate) fn name(&self, stamp: Stamp, dot: Dot) -> Written {
        Written { shard: self.config.shard, stamp, dot }
    }

    pub(crate) fn cell_write(&self, key: &[u8], content: Content, wall: WallTime) -> CellWrite {
        let field = Field::whole_key();
        let reader = self.store.reader();
        let origin = self.config.origin;
        let (key, seen) = reader.prepare_for(key, &field, &content, origin, wall);
        CellWrite { key, field, content, seen }
    }

    /// Counts a stamped write as made: its numbers are used up, durably before anybody learns of them.
    pub(crate) fn issue(&mut self, write: &Write, output: &mut Output) {
        (self.lamport, self.seq) = (write.stamp.lamport, write.last_dot().seq);
        if self.keeps_records() {
            self.reserve_stamps(output);
            output.append.awaited = true;
        }
        self.counters.writes_local += write.requests() as u64;
    }

    /// The dot of this origin's latest cell; its number is 0 before the first.
    pub(crate) fn last_dot(&self) -> Dot {
        Dot { origin: self.config.origin, seq: self.seq }
    }

    /// Goes on under a new origin, of an incarnation above `after` that no copy of the data directory takes.
    pub(crate) fn begin_incarnation(&mut self, after: u64, output: &mut Output) {
        let before = self.config.incarnation;
        let random = self.rng.u32(..) ^ before as u32;
        self.config.incarnation = incarnation_after(before.max(after), random);
        self.config.origin = Origin::of(self.config.node, self.config.incarnation);
        self.store.note_writer(self.config.origin);
        if self.keeps_records() {
            self.export_life(&mut output.append);
        }
        self.seq = 0;
    }

    /// The next write of this node; `None` if the counters are exhausted.
    pub(crate) fn stamped(&self, cells: Cells) -> Option<Write> {
        let count = cells.len() as u64;
        let lamport = self.lamport.after(count)?;
        self.seq.checked_add(count)?;
        let stamp = Stamp { epoch: self.epoch, lamport, origin: self.config.origin };
        Some(Write::new(stamp, self.seq + 1, cells))
    }

    pub(crate) fn takes(&self, write: &Write) -> bool {
        let values = write.cells.iter().filter_map(|cell| cell.content.value());
        values
            .max_by_key(|value| value.len())
            .is_none_or(|it| it.len() <= self.config.value_bytes_max)
    }
}

/// The number of an incarnation that follows another one and that nobody else begins.
pub(crate) fn incarnation_after(incarnation: u64, random: u32) -> u64 {
    (((incarnation >> 32) + 1) << 32) | u64::from(random)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::config::Config;
    use crate::protocol::model::id::NodeId;
    use crate::protocol::model::stamp::Lamport;

    #[test]
    fn dots_start_over_with_an_incarnation_and_stamps_do_not() {
        let (mut state, mut output) =
            (Replicated::empty(Config::new(NodeId(1), Origin(1), 1)), Output::default());
        let write = |state: &mut Replicated| {
            let cells =
                [b"a", b"b"].map(|key| state.cell_write(key, Content::Tombstone, WallTime(0)));
            let write = state.stamped(cells.into_iter().collect()).unwrap();
            state.issue(&write, &mut Output::default());
            (write.stamp.lamport, write.seq, write.stamp.origin)
        };
        assert_eq!(write(&mut state), (Lamport(2), 1, Origin(1)));
        state.reach(Lamport(10));
        assert_eq!(write(&mut state), (Lamport(12), 3, Origin(1)));
        state.begin_incarnation(0, &mut output);
        let (lamport, seq, origin) = write(&mut state);
        assert!((lamport, seq) == (Lamport(14), 1) && origin != Origin(1));
    }
}
