//! What clients ask of a shard, and the writes that come of it.
//!
//! In eventual mode a request is answered at once: its write is stamped above everything seen here,
//! recorded, pushed and applied. In strong mode `strong` takes requests about keys in first.

use std::collections::BTreeMap;

use smallvec::smallvec;

use super::boundary::{Lane, Output, Reply, Request, Token};
use super::cell::{self, CellWrite, Cells, Content, Field, Write};
use super::event::Distrust;
use super::message::{Message, RoundId};
use super::shard::Shard;
use super::stamp::{Dot, Lamport, Stamp};
use super::time::Time;

/// How many questions to peers may wait for an answer; the oldest is forgotten, and its asker asks
/// again or gives up.
const ASKED_MAX: usize = 4_096;

impl Shard {
    /// Answers a request, or takes it in to be answered later; says whether it did the latter.
    pub(super) fn request(
        &mut self,
        now: Time,
        token: Token,
        request: Request<'_>,
        output: &mut Output,
    ) -> bool {
        let reserved = match request {
            Request::Set { key, .. } => cell::is_reserved(key),
            Request::SetAll(pairs) => pairs.iter().any(|(key, _)| cell::is_reserved(key)),
            Request::Delete(keys) => keys.iter().any(|key| cell::is_reserved(key)),
            _ => false,
        };
        if reserved {
            output.reply.push((token, Reply::Reserved));
            return false;
        }
        if let Request::Operate { moment, .. } = request {
            self.check_time(now, moment.wall);
        }
        if self.defer(now, token, &request, output) {
            return true;
        }
        if request.is_about_keys() {
            self.tick(now);
        }
        let reply = match request {
            Request::Operate { operation, moment }
            | Request::OperateInOrder { operation, moment } => {
                self.operate(now, operation, moment, output)
            }
            Request::Push { key, elements, end, moment } => {
                self.push_elements(now, (key, elements, end), moment, output)
            }
            Request::Set { key, value } => {
                let cell = self.cell_write(key, Content::from(value));
                self.write(now, smallvec![cell], 0, output)
            }
            Request::SetAll(pairs) => {
                let last: BTreeMap<_, _> = pairs.iter().copied().collect();
                let cells = last.into_iter();
                let cells = cells.map(|(key, value)| self.cell_write(key, value.into()));
                let cells = cells.collect();
                self.write(now, cells, 0, output)
            }
            Request::Delete(keys) => {
                let (reader, wall) = (self.store.reader(), self.judged_at(self.wall()));
                let mut found: Vec<_> =
                    keys.iter().copied().filter(|key| reader.contains(key, wall)).collect();
                found.sort_unstable();
                found.dedup();
                let tombstone = |key: &&[u8]| self.cell_write(key, Content::Tombstone);
                let cells: Cells = found.iter().map(tombstone).collect();
                let changed = cells.len();
                self.write(now, cells, changed, output)
            }
            Request::Retire { node } => self.retire(now, node, output),
            Request::Leave => {
                self.leaving = true;
                self.enroll_self(now, output)
            }
            Request::Stay => self.stay(now, output),
            Request::Rebuild => {
                self.rebuild(now, Distrust::Asked, output);
                if self.fill.is_some() { Reply::Begun } else { Reply::Nothing }
            }
            Request::Ask { peer, dot } => {
                self.tell_decisions(now, output);
                let round = RoundId(self.rng.u64(..));
                if self.asked.len() == ASKED_MAX {
                    self.asked.pop_front();
                }
                self.asked.push_back((round, token, peer));
                self.sender().send(peer, Lane::Push, Message::Ask { round, dot }, output);
                return false;
            }
            Request::Switch(order) => {
                self.wish(now, token, order, output);
                return false;
            }
        };
        output.reply.push((token, reply));
        false
    }

    pub(super) fn cell_write(&self, key: &[u8], content: Content) -> CellWrite {
        let field = Field::whole_key();
        let reader = self.store.reader();
        let (origin, wall) = (self.config.origin, self.judged_at(self.wall()));
        let (key, seen) = reader.prepare_for(key, &field, &content, origin, wall);
        CellWrite { key, field, content, seen }
    }

    /// Makes one write of a client, unless it asks too much.
    pub(super) fn write(
        &mut self,
        now: Time,
        cells: Cells,
        changed: usize,
        output: &mut Output,
    ) -> Reply {
        if self.is_full() && cells.iter().any(|cell| cell.content != Content::Tombstone) {
            return Reply::OutOfMemory;
        }
        self.write_though_full(now, cells, changed, output)
    }

    /// The same for a write that takes no more memory than there was, or hardly any.
    pub(super) fn write_though_full(
        &mut self,
        now: Time,
        cells: Cells,
        changed: usize,
        output: &mut Output,
    ) -> Reply {
        if cells.is_empty() {
            return Reply::Nothing;
        }
        let Some(write) = self.stamped(cells) else { return Reply::Exhausted };
        self.write_stamped(now, write, changed, output)
    }

    /// Makes one write of cells that were asked for one by one, unless they ask too much.
    pub(super) fn write_apart(&mut self, now: Time, cells: Cells, output: &mut Output) -> Reply {
        if cells.is_empty() {
            return Reply::Nothing;
        }
        if self.is_full() {
            return Reply::OutOfMemory;
        }
        match self.stamped(cells) {
            Some(write) => self.write_stamped(now, Write { apart: true, ..write }, 0, output),
            None => Reply::Exhausted,
        }
    }

    fn write_stamped(
        &mut self,
        now: Time,
        write: Write,
        changed: usize,
        output: &mut Output,
    ) -> Reply {
        // Whatever is wrong with it, peers would not take it from us.
        if !write.is_well_formed() || !self.takes(&write) {
            return Reply::TooLarge;
        }
        let (stamp, dot) = self.make(now, write, output);
        Reply::Written { stamp, dot, changed }
    }

    /// Makes a write that nobody asks for anew: whatever a client may do now, this has been accepted
    /// before, or is the node's own. Answers its stamp and last dot; `None` if the counters are
    /// exhausted.
    ///
    /// # Panics
    /// If peers would not take it: only what they would has ever been accepted.
    pub(super) fn write_own(
        &mut self,
        now: Time,
        cells: impl Into<Cells>,
        output: &mut Output,
    ) -> Option<(Stamp, Dot)> {
        let write = self.stamped(cells.into())?;
        assert!(write.is_well_formed(), "a write of this node's own is not well formed");
        Some(self.make(now, write, output))
    }

    /// The next write of this node; `None` if the counters are exhausted.
    fn stamped(&self, cells: Cells) -> Option<Write> {
        let count = cells.len() as u64;
        let lamport = self.lamport.after(count)?;
        self.seq.checked_add(count)?;
        let stamp = Stamp { epoch: self.epoch, lamport, origin: self.config.origin };
        Some(Write::new(stamp, self.seq + 1, cells))
    }

    /// Applies a write of this node, records and pushes it.
    fn make(&mut self, now: Time, write: Write, output: &mut Output) -> (Stamp, Dot) {
        let (stamp, dot) = (write.stamp, write.last_dot());
        let lamport = stamp.lamport;
        self.lamport = lamport;
        self.seq = dot.seq;
        if self.keeps_records() {
            self.recording.reserve(lamport, &mut output.append);
            output.append.awaited = true;
        }
        self.counters.writes_local += write.requests() as u64;
        if self.config.eager {
            self.push(now, &write, output);
        }
        if let Some(fill) = &mut self.fill {
            fill.keep(&write);
        }
        self.merge(write, output);
        (stamp, dot)
    }

    /// Brings the counter to at least this, so that the next write has a greater one.
    pub(super) fn reach(&mut self, lamport: Lamport) {
        self.lamport = self.lamport.max(lamport);
    }

    fn takes(&self, write: &Write) -> bool {
        let values = write.cells.iter().filter_map(|cell| cell.content.value());
        values
            .max_by_key(|value| value.len())
            .is_none_or(|it| it.len() <= self.config.value_bytes_max)
    }

    /// Lets cells and orphans take so much memory, or as much as there is, before clients' writes are refused.
    pub fn limit_memory(&mut self, bytes_max: Option<usize>) {
        self.config.memory_bytes_max = bytes_max;
    }

    /// Whether cells and orphans take as much memory as they may. What peers wrote is taken all the same:
    /// else this node would never agree with them again.
    pub fn is_full(&self) -> bool {
        self.config.memory_bytes_max.is_some_and(|most| self.memory_bytes() >= most)
    }
}
