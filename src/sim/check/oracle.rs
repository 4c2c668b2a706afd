//! The reference model of a run in eventual mode: every write, the nodes that it reached, and the writes that its
//! writer had seen.
//!
//! The oracle sees the same requests and messages as the nodes, and predicts two things:
//!
//! - Which write a node *shows* for a key, meaning that a read there returns it. That is the write with the greatest
//!   stamp among those that reached the node.
//! - Which conflicts a node reports. Two writes conflict if neither is in the other's causal past. A write's causal
//!   past is the set of all writes to the key that its node had merged, together with their own pasts.
//!
//! The oracle lists these sets explicitly. It has no version vectors, compression or deltas, so it is an independent
//! check of them. It does not predict the result of a join with a peer's full copy, and adopts the node's actual
//! contents after one.
//!
//! Nodes, keys and writes are identified by numbers, which are indexes into the oracle's lists. Internal writes, and
//! writes to keys that may have a TTL, are *excluded*: the oracle only remembers their dots.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::Violation;
use crate::protocol::model::cell::{Content, Key, Write};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::shard::Shard;
use crate::protocol::wire::event::Conflict;

/// A bit set of writes to one key, indexed by `OracleCell::position`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct WriteBitSet(Vec<u64>);

/// A client's write.
#[derive(Debug)]
pub(super) struct OracleWrite {
    pub(super) stamp: Stamp,
    pub(super) cells: Vec<OracleCell>,
}

/// A write's cell for one key.
#[derive(Debug)]
pub(super) struct OracleCell {
    pub(super) dot: Dot,
    pub(super) key_number: usize,
    /// How many writes to the key were made before this one, at any node.
    position: usize,
    pub(super) content: Content,
    /// The writes to the key that the writer had seen.
    causal_past: WriteBitSet,
}

/// The expected state of a node.
#[derive(Clone, Debug, Default)]
struct NodeModel {
    /// For each key's number, the number of the greatest write that reached the node.
    shown_writes: BTreeMap<usize, usize>,
    /// For each key, the writes that the node has merged, with their causal pasts.
    seen_writes: BTreeMap<usize, WriteBitSet>,
    /// Whether the node has joined a full copy. Its version vector then includes its peer's dots, although it has not
    /// received each of those writes.
    has_joined: bool,
}

/// The reference model. See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Oracle {
    key_numbers: BTreeMap<Key, usize>,
    keys: Vec<Key>,
    /// The number of writes to each key.
    write_counts: Vec<usize>,
    /// All client writes, in the order in which they were made.
    writes: Vec<OracleWrite>,
    /// The number of the write with each stamp.
    by_stamp: BTreeMap<Stamp, usize>,
    /// For each dot, the number of its write and the index of its cell in that write.
    by_dot: BTreeMap<Dot, (usize, usize)>,
    /// The expected state of each node.
    models: Vec<NodeModel>,
    /// For each key, the writes that deleted it.
    deletions: BTreeMap<usize, Vec<usize>>,
    /// The dots of the deletes whose tombstones any node has collected.
    collected_deletes: BTreeSet<Dot>,
    /// The dots that are not modelled: those of internal writes, and of writes to keys that may have a TTL.
    excluded_dots: BTreeSet<Dot>,
    /// For each node, the expected states that a crash could take it back to. Each comes with the length of the node's
    /// journal at that time, in frames.
    checkpoints: Vec<Vec<(usize, NodeModel)>>,
    /// Whether any node has received part of a full copy, or joined one. From then on a write may survive a delete that
    /// had not seen it (see `may_have_survivor`).
    has_any_join_begun: bool,
    /// The writes, by key and stamp, that a node may have skipped in a join: afterwards its version vector included the
    /// write's dot, but it showed another write or none.
    skipped_in_join: BTreeSet<(usize, Stamp)>,
}

impl WriteBitSet {
    fn insert(&mut self, position: usize) {
        if self.0.len() <= position / 64 {
            self.0.resize(position / 64 + 1, 0);
        }
        self.0[position / 64] |= 1 << (position % 64);
    }

    fn contains(&self, position: usize) -> bool {
        self.0.get(position / 64).is_some_and(|word| word & (1 << (position % 64)) != 0)
    }

    fn merge(&mut self, other: &Self) {
        if self.0.len() < other.0.len() {
            self.0.resize(other.0.len(), 0);
        }
        self.0.iter_mut().zip(&other.0).for_each(|(ours, theirs)| *ours |= theirs);
    }
}

impl Oracle {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            models: vec![NodeModel::default(); nodes],
            checkpoints: vec![Vec::new(); nodes],
            ..Self::default()
        }
    }

    /// All keys that the oracle has seen, with their numbers.
    pub(super) fn keys(&self) -> impl Iterator<Item = (usize, &Key)> {
        self.keys.iter().enumerate()
    }

    pub(super) fn key(&self, number: usize) -> &Key {
        &self.keys[number]
    }

    /// Returns the number of a key, and assigns the next one to a new key.
    pub(super) fn key_number(&mut self, key: &[u8]) -> usize {
        if let Some(number) = self.key_numbers.get(key) {
            return *number;
        }
        let number = self.keys.len();
        self.keys.push(Key::from(key));
        self.write_counts.push(0);
        self.key_numbers.insert(Key::from(key), number);
        number
    }

    pub(super) fn write(&self, number: usize) -> &OracleWrite {
        &self.writes[number]
    }

    pub(super) fn writes(&self) -> &[OracleWrite] {
        &self.writes
    }

    /// Returns the stamp and the cell that have this dot.
    pub(super) fn cell_with_dot(&self, dot: Dot) -> Option<(Stamp, &OracleCell)> {
        let (write, cell) = self.by_dot.get(&dot)?;
        let write = &self.writes[*write];
        write.cells.get(*cell).map(|cell| (write.stamp, cell))
    }

    /// The write that a node should show for a key, and its cell.
    pub(super) fn shown_write(
        &self,
        node: usize,
        key_number: usize,
    ) -> Option<(&OracleWrite, &OracleCell)> {
        let write = &self.writes[*self.models[node].shown_writes.get(&key_number)?];
        write.cell(key_number).map(|cell| (write, cell))
    }

    /// Excludes a dot from the checks, because its cell is internal.
    pub(super) fn exclude_dot(&mut self, dot: Dot) {
        self.excluded_dots.insert(dot);
    }

    /// Excludes from the checks the write that ends at `last_dot`. Its first dot is not known, so this goes back from
    /// `last_dot` until it meets a dot that is already recorded or excluded.
    pub(super) fn exclude_write(&mut self, last_dot: Dot) {
        let is_known =
            |dot: &Dot| self.by_dot.contains_key(dot) || self.excluded_dots.contains(dot);
        let dots = (1..=last_dot.seq).rev().map(|seq| Dot { seq, ..last_dot });
        let dots: Vec<_> = dots.take_while(|dot| !is_known(dot)).collect();
        self.excluded_dots.extend(dots);
    }

    /// Whether this dot is excluded from the checks.
    pub(super) fn is_excluded(&self, dot: Dot) -> bool {
        self.excluded_dots.contains(&dot)
    }

    /// Whether the node with this `shard` has collected the tombstone of a delete of the key whose stamp is at least
    /// `stamp`. The node may then have no cell for the key.
    pub(super) fn is_collected(&self, shard: &Shard, key_number: usize, stamp: Stamp) -> bool {
        // Normally the node's horizon includes the deletes that it has collected. But a node that never had a peer
        // drops its horizon when it joins a full copy, and its collected deletes then remain only as dots in version
        // vectors. So after any join, a delete also counts as collected if its dot is in this node's vector and some
        // node has collected it.
        let is_gone = |dot| {
            shard.horizon().contains(dot)
                || self.has_any_join_begun
                    && self.collected_deletes.contains(&dot)
                    && shard.vector().contains(dot)
        };
        self.deletions(key_number)
            .any(|(deleted_at, cell)| deleted_at >= stamp && is_gone(cell.dot))
    }

    /// Whether a delete excuses a node for showing a lower stamp than an acknowledged write has, or nothing. Only a
    /// delete whose stamp is at least `acknowledged_stamp` can do so, in these cases:
    ///
    /// - The key is absent, and the acknowledged write is that delete itself.
    /// - The key is absent, and some node has collected the delete's tombstone.
    /// - The key has a value that the delete had not seen, and some node has collected the tombstone, which therefore
    ///   no longer hides that value.
    pub(super) fn is_explained_by_delete(
        &self,
        key_number: usize,
        acknowledged_stamp: Stamp,
        shown_stamp: Option<Stamp>,
    ) -> bool {
        let shown = shown_stamp
            .and_then(|shown| self.writes[self.write_number_of(shown)?].cell(key_number));
        // An earlier tombstone counts as an absent key.
        let shown = shown.filter(|shown| shown.content != Content::Tombstone);
        self.deletions(key_number).filter(|(deleted_at, _)| *deleted_at >= acknowledged_stamp).any(
            |(deleted_at, deletion)| {
                let was_collected = self.collected_deletes.contains(&deletion.dot);
                match shown {
                    None => deleted_at == acknowledged_stamp || was_collected,
                    Some(shown) => was_collected && !deletion.had_seen(shown),
                }
            },
        )
    }

    /// Records the deletes that a node has collected.
    pub(super) fn on_collection(&mut self, shard: &Shard) {
        for (key_number, deletions) in &self.deletions {
            let cells =
                deletions.iter().filter_map(|number| self.writes[*number].cell(*key_number));
            let dots = cells.map(|cell| cell.dot).filter(|dot| shard.horizon().contains(*dot));
            self.collected_deletes.extend(dots);
        }
    }

    /// Whether a deletion of a key was ever collected anywhere.
    pub(super) fn was_collected(&self, key: &Key) -> bool {
        let Some(key_number) = self.key_numbers.get(key) else { return false };
        self.deletions(*key_number)
            .any(|(_, deletion)| self.collected_deletes.contains(&deletion.dot))
    }

    /// The deletions of a key.
    pub(super) fn deletions(
        &self,
        key_number: usize,
    ) -> impl Iterator<Item = (Stamp, &OracleCell)> {
        let deletions = self.deletions.get(&key_number).into_iter().flatten();
        let writes = deletions.map(|number| &self.writes[*number]);
        writes.filter_map(move |write| Some((write.stamp, write.cell(key_number)?)))
    }

    /// Whether some node may have skipped the conflict's losing write in a join (see `skipped_in_join`). That node
    /// would not report the conflict, so the checker exempts it.
    pub(super) fn is_loser_skipped_in_join(&self, conflict: &Conflict) -> bool {
        self.key_numbers
            .get(&conflict.key)
            .is_some_and(|key_number| self.skipped_in_join.contains(&(*key_number, conflict.loser)))
    }

    /// Whether the node ignores a cell with this dot, because it has joined a full copy and its version vector already
    /// includes the dot.
    pub(super) fn is_skipped_after_join(&self, node: usize, shard: &Shard, dot: Dot) -> bool {
        self.models[node].has_joined && shard.vector().contains(dot)
    }

    /// Records that a cell of a peer's full copy has reached a node, and returns the conflict that the node should
    /// report. Only a node that began empty merges such a cell at once (`is_merged`). Any other node keeps it for the
    /// join, and its model changes in `on_join`.
    pub(super) fn on_full_copy_cell(
        &mut self,
        node: usize,
        write_number: usize,
        key_number: usize,
        is_merged: bool,
    ) -> Option<Conflict> {
        self.has_any_join_begun = true;
        if is_merged { self.deliver(node, write_number, key_number, is_merged) } else { None }
    }

    /// Resets a node's model to its actual contents after a join, whose result the oracle does not predict. The
    /// checkers `vector` and `resurrection` then check those contents.
    pub(super) fn on_join(&mut self, node: usize, shard: &Shard) {
        (self.has_any_join_begun, self.models[node].has_joined) = (true, true);
        (0..self.keys.len())
            .for_each(|key_number| self.adopt_actual_version(node, shard, key_number));
        for write in &self.writes {
            for cell in write.cells.iter().filter(|it| shard.vector().contains(it.dot)) {
                if self
                    .shown_write(node, cell.key_number)
                    .is_none_or(|(shown, _)| shown.stamp != write.stamp)
                {
                    self.skipped_in_join.insert((cell.key_number, write.stamp));
                }
            }
        }
    }

    /// Resets a node's model to its actual contents, for those of the given keys whose value the oracle cannot predict
    /// (see `may_have_survivor`).
    pub(super) fn adopt_unpredictable_keys(
        &mut self,
        node: usize,
        shard: &Shard,
        key_numbers: &[usize],
    ) {
        for &key_number in key_numbers {
            if self.may_have_survivor(&self.keys[key_number]) {
                self.adopt_actual_version(node, shard, key_number);
            }
        }
    }

    /// Whether this key may have a *survivor*: a write that is shown although a delete with a greater stamp exists.
    ///
    /// For example, node B sets the key while it is cut off. Node A deletes the key with a greater stamp, and later
    /// collects the tombstone. When B joins A's full copy, B's value survives, because the delete had not seen it.
    ///
    /// Stamps then no longer determine the visible value, and only the checkers `resurrection`, `acknowledged` and
    /// `same` check the key.
    pub(super) fn may_have_survivor(&self, key: &Key) -> bool {
        self.has_any_join_begun && self.was_collected(key)
    }

    /// Sets a node's model of a key to the version that the node really shows.
    fn adopt_actual_version(&mut self, node: usize, shard: &Shard, key_number: usize) {
        self.models[node].shown_writes.remove(&key_number);
        let shown = shard.reader().stamp(&self.keys[key_number]);
        if let Some(number) = shown.and_then(|(stamp, _)| self.write_number_of(stamp)) {
            let is_merged = true;
            self.deliver(node, number, key_number, is_merged);
        }
    }

    /// Saves a node's model as the state that the first `frame_count` frames of its journal would recover.
    pub(super) fn checkpoint(&mut self, node: usize, frame_count: usize) {
        let checkpoints = &mut self.checkpoints[node];
        if checkpoints.last().is_none_or(|(saved_frames, _)| *saved_frames < frame_count) {
            checkpoints.push((frame_count, self.models[node].clone()));
        }
    }

    /// Rolls a node's model back after a crash that kept only the first `frame_count` frames of its journal.
    pub(super) fn roll_back(&mut self, node: usize, frame_count: usize) {
        let checkpoints = &mut self.checkpoints[node];
        checkpoints.retain(|(saved_frames, _)| *saved_frames <= frame_count);
        self.models[node] =
            checkpoints.last().map_or_else(NodeModel::default, |(_, model)| model.clone());
    }

    /// Records a client's write at `node`, and checks its dots and stamp. `cells` has each cell's key number and
    /// content, and `last_dot` belongs to the last cell.
    pub(super) fn record_write(
        &mut self,
        node: usize,
        stamp: Stamp,
        last_dot: Dot,
        cells: Vec<(usize, Content)>,
    ) -> Result<(), Violation> {
        let number = self.writes.len();
        let first_seq = (last_dot.seq + 1).saturating_sub(cells.len() as u64);
        let mut write = OracleWrite { stamp, cells: Vec::new() };
        for (index, (key_number, content)) in cells.into_iter().enumerate() {
            let dot = Dot { origin: last_dot.origin, seq: first_seq + index as u64 };
            if dot.seq == 0 || self.by_dot.insert(dot, (number, index)).is_some() {
                return Err(Violation::at_node(
                    node,
                    "dots",
                    format!("{dot} was given to two cells"),
                ));
            }
            let position = self.write_counts[key_number];
            self.write_counts[key_number] += 1;
            let causal_past =
                self.models[node].seen_writes.get(&key_number).cloned().unwrap_or_default();
            if content == Content::Tombstone {
                self.deletions.entry(key_number).or_default().push(number);
            }
            write.cells.push(OracleCell { dot, key_number, position, content, causal_past });
        }
        if self.by_stamp.insert(stamp, number).is_some() {
            return Err(Violation::at_node(
                node,
                "dots",
                format!("{stamp} was given to two writes"),
            ));
        }
        let keys: Vec<_> = write.cells.iter().map(|cell| cell.key_number).collect();
        self.writes.push(write);
        for key_number in keys {
            if let Some((shown, _)) = self.shown_write(node, key_number)
                && shown.stamp >= stamp
            {
                let text = format!("a new write got {stamp}, not above {} shown", shown.stamp);
                return Err(Violation::at_node(node, "order", text));
            }
            let is_merged = true;
            self.deliver(node, number, key_number, is_merged);
        }
        Ok(())
    }

    /// Returns the number of the write with this stamp.
    pub(super) fn write_number_of(&self, stamp: Stamp) -> Option<usize> {
        self.by_stamp.get(&stamp).copied()
    }

    /// Returns the number of the recorded write that a message carries, in whole or in part. Fails if no such write was
    /// recorded, or if its cells differ.
    pub(super) fn find_matching_write(
        &self,
        node: usize,
        write: &Write,
    ) -> Result<usize, Violation> {
        let invented = |what: String| Violation::at_node(node, "invented", what);
        let stamp = write.stamp;
        let Some(number) = self.write_number_of(stamp) else {
            return Err(invented(format!("{stamp} reached it, which nobody wrote")));
        };
        for (seq, cell) in (write.seq..).zip(&write.cells) {
            let key_number = self.key_numbers.get(&cell.key);
            let written = key_number.and_then(|key_number| self.writes[number].cell(*key_number));
            let Some(written) = written.filter(|_| cell.field.is_whole_key()) else {
                return Err(invented(format!("{stamp} came with {:?}, not written", cell.key)));
            };
            let dot = Dot { origin: stamp.origin, seq };
            if written.dot != dot {
                let text = format!("{stamp} came as {dot}, written as {}", written.dot);
                return Err(invented(text));
            }
            if written.content != cell.content {
                let (is, was) = (&cell.content, &written.content);
                let text = format!("{stamp} came with {:?} = {is:?}, written {was:?}", cell.key);
                return Err(invented(text));
            }
        }
        Ok(number)
    }

    /// Whether anything greater than `stamp` was ever written to a key.
    pub(super) fn is_superseded(&self, key_number: usize, stamp: Stamp) -> bool {
        let above = (Bound::Excluded(stamp), Bound::Unbounded);
        let mut later = self.by_stamp.range(above).map(|(_, number)| &self.writes[*number]);
        later.any(|write| write.cell(key_number).is_some())
    }

    /// Records that a cell of a write has reached a node, and returns the conflict that the node should report.
    /// `is_merged` says that the node merges the cell, rather than skipping it as already known.
    pub(super) fn deliver(
        &mut self,
        node: usize,
        write_number: usize,
        key_number: usize,
        is_merged: bool,
    ) -> Option<Conflict> {
        let conflict =
            if is_merged { self.predict_conflict(node, write_number, key_number) } else { None };
        let new_write = &self.writes[write_number];
        let cell = new_write.cell(key_number)?;
        let model = &mut self.models[node];
        let shown_number = model.shown_writes.entry(key_number).or_insert(write_number);
        if self.writes[*shown_number].stamp < new_write.stamp {
            *shown_number = write_number;
        }
        if is_merged {
            let seen_writes = model.seen_writes.entry(key_number).or_default();
            seen_writes.merge(&cell.causal_past);
            seen_writes.insert(cell.position);
        }
        conflict
    }

    /// Returns the conflict between a write and the one that the node shows for the key, if the two are concurrent.
    fn predict_conflict(
        &self,
        node: usize,
        write_number: usize,
        key_number: usize,
    ) -> Option<Conflict> {
        let new_write = &self.writes[write_number];
        let (old_write, old_cell) = self.shown_write(node, key_number)?;
        let new_cell = new_write.cell(key_number)?;
        let had_seen = old_cell.causal_past.contains(new_cell.position)
            || new_cell.causal_past.contains(old_cell.position);
        if old_write.stamp == new_write.stamp || had_seen {
            return None;
        }
        let (winner, loser) =
            (old_write.stamp.max(new_write.stamp), old_write.stamp.min(new_write.stamp));
        Some(Conflict { key: self.keys[key_number].clone(), winner, loser })
    }
}

impl OracleCell {
    /// Whether this cell's writer had seen `other`.
    pub(super) fn had_seen(&self, other: &Self) -> bool {
        self.causal_past.contains(other.position)
    }
}

impl OracleWrite {
    /// Returns the write's cell for a key.
    pub(super) fn cell(&self, key_number: usize) -> Option<&OracleCell> {
        self.cells.iter().find(|cell| cell.key_number == key_number)
    }
}
