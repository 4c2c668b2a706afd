//! This node as a writer: its origin, and the Lamport counters and sequence numbers that its writes use up.

use super::Replicated;
use crate::protocol::model::cell::{CellWrite, Content, Field, Write};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::outcome::Written;

impl Replicated {
    /// Returns the identifier of a write in this shard.
    #[inline]
    pub(crate) fn write_id(&self, stamp: Stamp, dot: Dot) -> Written {
        Written { shard: self.config.shard, stamp, dot }
    }

    /// Builds this node's write of a string or a delete to `key`, with the versions of the key that this node has seen.
    pub(crate) fn cell_write(&self, key: &[u8], content: Content, wall: WallTime) -> CellWrite {
        let field = Field::whole_key();
        let reader = self.store.reader();
        let origin = self.config.origin;
        let (key, seen) = reader.prepare_write_at(key, &field, &content, origin, wall);
        CellWrite { key, field, content, seen }
    }

    /// Records that a new write of this node has used up its Lamport counter and its dots. If needed, reserves further
    /// counters in the journal (see `durable`).
    pub(crate) fn issue(&mut self, write: &Write, output: &mut Output) {
        (self.lamport, self.seq) = (write.stamp.lamport, write.last_dot().seq);
        if self.has_journal() {
            self.reserve_lamport_counters(output);
        }
        self.counters.writes_local += write.request_count() as u64;
    }

    /// Returns the dot of this origin's latest cell. Its sequence number is 0 before the first write.
    pub(crate) fn last_dot(&self) -> Dot {
        Dot { origin: self.config.origin, seq: self.seq }
    }

    /// Switches to a new origin, which is derived from a new incarnation number. That number is above `after` and above
    /// the current one. It has 32 random bits, so that a node that runs on a copy of the data directory chooses a
    /// different one.
    pub(crate) fn begin_incarnation(&mut self, after: u64, output: &mut Output) {
        let current = self.config.incarnation;
        // Mixing in the current incarnation separates copies even if their random sources agree.
        let random = self.rng.u32(..) ^ current as u32;
        self.config.incarnation = incarnation_after(current.max(after), random);
        self.config.origin = Origin::of(self.config.node, self.config.incarnation);
        self.store.set_own_origin(self.config.origin);
        if self.has_journal() {
            self.export_incarnation(&mut output.append);
        }
        self.seq = 0;
    }
}

/// Returns a successor of `incarnation`: the upper half is incremented, and the lower half is random.
pub(crate) fn incarnation_after(incarnation: u64, random: u32) -> u64 {
    (((incarnation >> 32) + 1) << 32) | u64::from(random)
}
