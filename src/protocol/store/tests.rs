//! Property tests of the store: merging cells in any order gives the same result, and the indexes and totals match the
//! stored cells.
//!
//! The *whole-key cell* has the empty field, and supersedes the key's older cells. A merge *displaces* the cells that
//! it replaces or supersedes.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::protocol::model::stamp::{Epoch, Lamport};

impl Store {
    /// Returns every stored cell, by key and field.
    pub(in crate::protocol) fn dump(&self) -> Cells {
        let mut cells = Cells::new();
        for key in self.keys() {
            let entry = self.map.get(&key).expect("a slot's key is kept");
            for (field, cell) in entry.unpacked().cells() {
                let name = (key.clone(), Field::new(field));
                cells.insert(name, (cell.stamp(), cell.dot(), cell.content.clone()));
            }
        }
        cells
    }
}

/// The stored versions, by key and field.
pub(in crate::protocol) type Cells = BTreeMap<(Key, Field), (Stamp, Dot, Content)>;

/// A reference model of merging: keeps the greatest stamp for each field, and drops the cells that are older than their
/// whole-key cell.
pub(in crate::protocol) fn merged(
    cells: impl IntoIterator<Item = ((Key, Field), (Stamp, Dot, Content))>,
) -> Cells {
    let mut greatest = Cells::new();
    for (name, (stamp, dot, content)) in cells {
        match greatest.get(&name) {
            Some((existing, ..)) if *existing >= stamp => {}
            _ => drop(greatest.insert(name, (stamp, dot, content))),
        }
    }
    let whole_key_stamps: BTreeMap<Key, Stamp> = greatest
        .iter()
        .filter(|((_, field), _)| field.is_whole_key())
        .map(|((key, _), (stamp, ..))| (key.clone(), *stamp))
        .collect();
    greatest.retain(|(key, _), (stamp, ..)| {
        whole_key_stamps.get(key).is_none_or(|whole| *whole <= *stamp)
    });
    greatest
}

/// The cells that three origins have written, each with its stamp and sequence number.
type History = Vec<(Stamp, u64, CellWrite)>;

/// Generates up to 40 writes, each of up to three cells, over three keys. The field 0 stands for the whole-key cell. A
/// write's Lamport counter may skip `jump` values, as if its origin had received other writes.
fn histories() -> impl Strategy<Value = History> {
    let content = prop_oneof![
        1 => Just(Content::Tombstone),
        3 => proptest::collection::vec(any::<u8>(), 0..3)
            .prop_map(|bytes| Content::from(&bytes[..])),
    ];
    let field = prop_oneof![1 => Just(0u8), 2 => 0..4u8];
    let cells = proptest::collection::btree_map((0..3u8, field), content, 1..4);
    let write = (0..3u64, 0..3u64, cells);
    proptest::collection::vec(write, 0..40).prop_map(|writes| {
        let mut counters_by_origin = BTreeMap::<u64, (u64, u64)>::new();
        let mut history = History::new();
        for (origin, jump, cells) in writes {
            let (lamport, seq) = counters_by_origin.entry(origin).or_default();
            *lamport += cells.len() as u64 + jump;
            let lamport = Lamport(*lamport);
            let stamp = Stamp { epoch: Epoch(0), lamport, origin: Origin(origin) };
            for ((key, field), content) in cells {
                let key = Key::from(&[key][..]);
                let field = Field::new(&[field][..usize::from(field > 0)]);
                let seen = Seen::default();
                *seq += 1;
                history.push((stamp, *seq, CellWrite { key, field, content, seen }));
            }
        }
        history
    })
}

/// Converts a cell of a history to an entry of `Cells`.
fn model_entry(
    (stamp, seq, cell): &(Stamp, u64, CellWrite),
) -> ((Key, Field), (Stamp, Dot, Content)) {
    let dot = Dot { origin: stamp.origin, seq: *seq };
    ((cell.key.clone(), cell.field.clone()), (*stamp, dot, cell.content.clone()))
}

pub(super) fn store_from(history: &History) -> Store {
    let mut store = Store::new(1);
    for (stamp, seq, cell) in history.clone() {
        store.merge(stamp, seq, cell);
    }
    store
}

/// Corruption or a faulty peer may give one dot two stamps. The greater replaces the other, and the totals stay
/// correct.
#[test]
fn the_greater_stamp_wins_when_two_cells_share_a_dot() {
    let cell = |content: &Option<&[u8]>| {
        CellWrite::whole_key("k", content.map_or(Content::Tombstone, Content::from))
    };
    let dot = Dot { origin: Origin(8), seq: 1 };
    let stamp = |lamport| Stamp { epoch: Epoch(0), lamport: Lamport(lamport), origin: dot.origin };
    let (one, other) = (Some(&b"one"[..]), Some(&b"other"[..]));
    for (old, new) in [(one, None), (one, other), (None, one), (None, None)] {
        let mut store = Store::new(1);
        store.merge(stamp(5), dot.seq, cell(&old));
        assert!(store.repair(stamp(6), dot.seq, &cell(&new)));
        assert_eq!(store.cell(dot), Some((stamp(6), cell(&new))));
        assert_eq!((store.cells(), store.tombstones()), (1, usize::from(new.is_none())));
        store.collect_everything();
        assert_eq!(store.cells(), usize::from(new.is_some()));
    }
}

/// Returns the keys that have a value.
fn live_keys(cells: &Cells) -> BTreeSet<Key> {
    let live = cells.iter().filter(|(_, (_, _, content))| content.value().is_some());
    live.map(|((key, _), _)| key.clone()).collect()
}

proptest! {
    /// Any order and any repetition give the same cells, and the totals match them.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn merging_depends_on_neither_order_nor_repetition(
        history in histories(),
        repeats in proptest::collection::vec(any::<prop::sample::Index>(), 0..20),
        order in any::<u64>(),
    ) {
        let mut other = history.clone();
        if !history.is_empty() {
            other.extend(repeats.iter().map(|index| index.get(&history).clone()));
        }
        fastrand::Rng::with_seed(order).shuffle(&mut other);
        let model = merged(history.iter().map(model_entry));
        for store in [store_from(&history), store_from(&other)] {
            prop_assert_eq!(&store.dump(), &model);
            prop_assert_eq!(store.cells(), model.len());
            prop_assert_eq!(store.keys_live(), live_keys(&model).len());
            let bytes = model.iter().map(|((key, field), (_, _, content))| {
                key.len() + field.as_bytes().len() + content.value().map_or(0, <[u8]>::len)
            });
            prop_assert_eq!(store.bytes(), bytes.sum::<usize>());
            prop_assert_eq!(store.fingerprint(), recomputed_fingerprint(&store));
        }
        prop_assert_eq!(store_from(&history).fingerprint(), store_from(&other).fingerprint());
    }

    /// The dot index lists exactly the stored cells, in order.
    #[test]
    fn the_index_lists_exactly_the_stored_cells(history in histories()) {
        let store = store_from(&history);
        let model = merged(history.iter().map(model_entry));
        let stored: BTreeMap<Dot, _> =
            model.iter().map(|(name, (stamp, dot, content))| (*dot, (name, stamp, content))).collect();
        for (stamp, seq, _) in &history {
            let dot = Dot { origin: stamp.origin, seq: *seq };
            prop_assert_eq!(store.cell(dot).is_some(), stored.contains_key(&dot));
            prop_assert_eq!(store.stamp(dot), stored.get(&dot).map(|stored| *stored.1));
            if let Some((stamp, cell)) = store.cell(dot) {
                let (name, stored_stamp, content) = stored[&dot];
                prop_assert_eq!(&(cell.key, cell.field), name);
                prop_assert_eq!((&stamp, &cell.content), (stored_stamp, content));
            }
        }
        let mut listed = BTreeSet::new();
        for origin in (0..3).map(Origin) {
            let mut from = 1;
            while let Some(seq) = store.next_seq(origin, from) {
                listed.insert(Dot { origin, seq });
                from = seq + 1;
            }
        }
        prop_assert_eq!(listed, stored.keys().copied().collect());
    }

    /// The displaced dots are exactly those that were stored before the merge and are not stored after it.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn a_merge_reports_the_dots_it_displaces(history in histories(), order in any::<u64>()) {
        let mut history = history;
        fastrand::Rng::with_seed(order).shuffle(&mut history);
        let mut store = Store::new(1);
        for (stamp, seq, cell) in history {
            let dots = |store: &Store| -> BTreeSet<Dot> {
                store.dump().into_values().map(|(_, dot, _)| dot).collect()
            };
            let before = dots(&store);
            store.merge(stamp, seq, cell);
            let removed = &before - &dots(&store);
            prop_assert_eq!(store.displaced().iter().copied().collect::<BTreeSet<_>>(), removed);
            store.clear_displaced();
        }
    }

    /// A key that exists throughout a scan is returned once, whatever is written meanwhile.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn a_scan_finds_each_key_once(
        before in histories(),
        during in histories(),
        count in 1..5usize,
    ) {
        let mut store = store_from(&before);
        let mut always_live = live_keys(&store.dump());
        let mut during = during.into_iter();
        let (mut cursor, mut found) = (0, Vec::new());
        loop {
            cursor = store.scan(cursor, count, WallTime(0), |key, _| found.push(key.clone()));
            if cursor == 0 {
                break;
            }
            // Write from a fresh origin, with a stamp above all earlier ones.
            if let Some((stamp, seq, cell)) = during.next() {
                let lamport = Lamport(stamp.lamport.0 + 1_000);
                let origin = Origin(stamp.origin.0 + 10);
                store.merge(Stamp { lamport, origin, ..stamp }, seq, cell);
                always_live = &always_live & &live_keys(&store.dump());
            }
        }
        for key in always_live {
            prop_assert_eq!(found.iter().filter(|found| **found == key).count(), 1);
        }
        let distinct: BTreeSet<_> = found.iter().collect();
        prop_assert_eq!(distinct.len(), found.len());
    }

    /// Tombstones are collected one by one between merges. The remaining cells and the totals match the model, and
    /// slots are reused.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn collecting_tombstones_keeps_the_indexes_consistent(
        history in histories(),
        choices in proptest::collection::vec((any::<bool>(), any::<prop::sample::Index>()), 40),
    ) {
        let mut store = Store::new(1);
        let mut model = Cells::new();
        // The key and stamp of each collected tombstone.
        let mut collected = BTreeSet::<(Key, Stamp)>::new();
        for (written, (collects, choice)) in history.iter().zip(choices) {
            let (stamp, seq, cell) = written.clone();
            // A real cluster collects a tombstone only once no write that it superseded can still arrive. So after a
            // key has had a tombstone collected, admit only a write that creates the key anew, with a greater stamp.
            let is_this_key = |key: &Key| *key == cell.key;
            let recreates_key = model.keys().all(|(key, _)| !is_this_key(key))
                && collected.iter().all(|(key, deleted)| !is_this_key(key) || *deleted < stamp);
            if !recreates_key && collected.iter().any(|(key, _)| is_this_key(key)) {
                continue;
            }
            store.merge(stamp, seq, cell);
            model = merged(model.into_iter().chain([model_entry(written)]));
            let tombstones: Vec<Dot> =
                store.tombstones_among(|_| &[(1, u64::MAX)], Dot { origin: Origin(0), seq: 0 }).collect();
            let listed: BTreeSet<Dot> = model
                .values()
                .filter(|(_, _, content)| content.value().is_none())
                .map(|(_, dot, _)| *dot)
                .collect();
            prop_assert_eq!(tombstones.iter().copied().collect::<BTreeSet<_>>(), listed);
            if collects && !tombstones.is_empty() {
                let dot = *choice.get(&tombstones);
                prop_assert!(store.collect_tombstone(dot).is_some() && store.collect_tombstone(dot).is_none());
                prop_assert!(store.cell(dot).is_none());
                model.retain(|(key, _), (stamp, stored, _)| {
                    if *stored == dot {
                        collected.insert((key.clone(), *stamp));
                    }
                    *stored != dot
                });
            }
            prop_assert_eq!(&store.dump(), &model);
            prop_assert_eq!(store.cells(), model.len());
            prop_assert_eq!(store.keys_live(), live_keys(&model).len());
            prop_assert_eq!(store.fingerprint(), recomputed_fingerprint(&store));
            let keys: BTreeSet<_> = model.keys().map(|(key, _)| key).collect();
            prop_assert_eq!(store.keys().count(), keys.len());
            prop_assert!(store.key_id_count() <= 3, "slots are given out again");
            let mut scanned = BTreeSet::new();
            store.scan(0, 100, WallTime(0), |key, _| assert!(scanned.insert(key.clone())));
            prop_assert_eq!(scanned, live_keys(&model));
            for (stamp, dot, _) in model.values() {
                prop_assert_eq!(store.stamp(*dot), Some(*stamp));
            }
        }
    }

    /// A merge reports a version as the loser of a conflict exactly if the winner's writer had not seen that version.
    ///
    /// Three nodes write, and receive each other's writes in any order, or never.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn conflicts_are_detected_exactly(
        steps in proptest::collection::vec((0..3usize, any::<prop::sample::Index>()), 1..80),
        with_fields in any::<bool>(),
    ) {
        let mut nodes: Vec<Writer> = (0..3).map(Writer::new).collect();
        let mut writes = Vec::<(Stamp, u64, CellWrite, BTreeSet<Dot>)>::new();
        for (node, choice) in steps {
            // About half of the steps deliver an earlier write to the node. The others make a new write there.
            let choice = choice.index(2 * writes.len() + 3);
            if let Some((stamp, seq, cell, past)) = writes.get(choice).cloned() {
                nodes[node].receive(stamp, seq, cell, &past, with_fields)?;
            } else {
                let field = Field::new(&[1, 2][..if with_fields { choice % 3 } else { 0 }]);
                writes.push(nodes[node].write(field, with_fields)?);
            }
        }
    }
}

pub(super) fn recomputed_fingerprint(store: &Store) -> Fingerprint {
    let mut fingerprint = Fingerprint::default();
    for key in store.keys() {
        let entry = store.map.get(&key).unwrap();
        for (field, cell) in entry.unpacked().cells() {
            fingerprint.add(hash_cell(&key, field, cell.as_cell_ref()));
        }
    }
    fingerprint
}

/// A node that writes one key. For each write that it has merged, it also keeps the write's exact *causal past*: the
/// dots of all writes that its writer had seen. The store's own, compact record of that (`seen`) is tested against it.
struct Writer {
    store: Store,
    origin: Origin,
    lamport: u64,
    seq: u64,
    /// The field and the causal past of each merged write.
    received: BTreeMap<Dot, (Field, BTreeSet<Dot>)>,
}

impl Writer {
    fn new(origin: u64) -> Self {
        let received = BTreeMap::new();
        Self { store: Store::new(1), origin: Origin(origin), lamport: 0, seq: 0, received }
    }

    /// Writes `field` here. Returns the write, and its exact causal past.
    fn write(
        &mut self,
        field: Field,
        with_fields: bool,
    ) -> Result<(Stamp, u64, CellWrite, BTreeSet<Dot>), TestCaseError> {
        self.seq += 1;
        let lamport = Lamport(self.lamport + 1);
        let stamp = Stamp { epoch: Epoch(0), lamport, origin: self.origin };
        let seen = self.store.seen(b"k", &field, self.origin);
        let key = Key::from("k");
        // The causal past has the writes to this field or to the whole key, and everything that those had seen.
        let related = self.received.iter().filter(|(_, (other, _))| {
            *other == field || other.is_whole_key() || field.is_whole_key()
        });
        let past = related.flat_map(|(dot, (_, past))| past.iter().copied().chain([*dot]));
        let past: BTreeSet<Dot> = past.collect();
        let cell = CellWrite { key, field, content: Content::from(&b"v"[..]), seen };
        self.receive(stamp, self.seq, cell.clone(), &past, with_fields)?;
        Ok((stamp, self.seq, cell, past))
    }

    /// Merges a write, and checks the reported conflicts against its exact causal `past`.
    ///
    /// Without `with_fields`, all writes go to the whole key, and the store must report exactly the real conflicts.
    /// With it, a cell's `seen` may include writes that its writer had not seen. The store may then miss a conflict,
    /// but must not invent one.
    fn receive(
        &mut self,
        stamp: Stamp,
        seq: u64,
        cell: CellWrite,
        past: &BTreeSet<Dot>,
        with_fields: bool,
    ) -> Result<(), TestCaseError> {
        let dot = Dot { origin: stamp.origin, seq };
        if self.received.insert(dot, (cell.field.clone(), past.clone())).is_some() {
            return Ok(());
        }
        self.lamport = self.lamport.max(stamp.lamport.0);
        let before: BTreeMap<Stamp, Dot> =
            self.store.dump().into_values().map(|(stamp, dot, _)| (stamp, dot)).collect();
        let merged = self.store.merge(stamp, seq, cell);
        let displaced = self.store.displaced().to_vec();
        self.store.clear_displaced();
        match merged {
            Merged::Won { lost } => {
                let lost: BTreeSet<Dot> = lost.iter().map(|loser| before[&loser.stamp]).collect();
                let unseen = displaced.into_iter().filter(|dot| !past.contains(dot)).collect();
                if with_fields {
                    prop_assert!(lost.is_subset(&unseen), "{lost:?} {unseen:?}");
                } else {
                    prop_assert_eq!(lost, unseen);
                }
            }
            Merged::Ended { .. } => prop_assert!(false, "this test writes no end markers"),
            Merged::Lost { concurrent_with } => {
                let cells = self.store.dump();
                let winners = cells.values().filter(|(winner, _, _)| *winner > stamp);
                let has_missed_write = |winner: &Dot| {
                    let (_, past) = &self.received[winner];
                    !past.contains(&dot)
                };
                let mut concurrent = winners.filter(|(_, winner, _)| has_missed_write(winner));
                match concurrent_with {
                    Some(winner) => prop_assert!(concurrent.any(|(stamp, ..)| *stamp == winner)),
                    None if with_fields => {}
                    None => prop_assert!(concurrent.next().is_none()),
                }
            }
            Merged::Known => prop_assert!(false, "no write is merged twice"),
        }
        Ok(())
    }
}
