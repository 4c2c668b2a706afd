//! Tests of large keys: iterating over them while they change, and replacing or purging them in bulk.
//!
//! A bulk removal updates the indexes at once, and leaves the cells as *garbage*, which is freed in small steps.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::tests::recomputed_fingerprint;
use super::*;
use crate::protocol::model::role;
use crate::protocol::model::stamp::{Epoch, Lamport};

/// A store with a single key, `k`. Each write gets the next Lamport counter and sequence number.
struct Writer {
    store: Store,
    seq: u64,
}

impl Writer {
    fn new() -> Self {
        Self { store: Store::new(1), seq: 0 }
    }

    fn put(&mut self, origin: u64, field: Field, value: Option<&[u8]>) {
        self.seq += 1;
        let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(self.seq), origin: Origin(origin) };
        let (key, content) = (Key::from("k"), value.map_or(Content::Tombstone, Content::from));
        self.store.merge(stamp, self.seq, CellWrite { key, field, content, seen: Seen::default() });
    }
}

fn field(number: u32) -> Field {
    role::hash_field(&number.to_be_bytes())
}

/// A `SET` replaces a hash of 20,000 fields. The totals and indexes show that at once, but freeing the cells takes
/// several calls.
#[test]
fn a_large_key_is_replaced_at_once_and_freed_in_steps() {
    let mut writer = Writer::new();
    writer.put(1, Field::whole_key(), Some(b"before"));
    // Fields from three origins. Every seventh is a tombstone.
    (0..20_000).for_each(|number| {
        writer.put((number % 3).into(), field(number), (number % 7 > 0).then_some(b"v"))
    });
    writer.store.clear_displaced();
    writer.put(1, Field::whole_key(), Some(b"after"));
    let store = &mut writer.store;
    assert_eq!((store.cells(), store.tombstones(), store.bytes()), (1, 0, 6));
    assert_eq!(
        (store.fingerprint(), store.displaced().len()),
        (recomputed_fingerprint(store), 20_001)
    );
    assert_eq!([0, 1, 2].map(|it| store.next_seq(Origin(it), 1)), [None, Some(20_002), None]);
    store.free_garbage();
    assert!(store.has_garbage());
    (0..10).for_each(|_| store.free_garbage());
    assert!(!store.has_garbage());
}

/// A key has 300 cells, with the Lamport counters 1 to 300. A purge up to 300 drops them in bulk, which leaves garbage.
/// A purge up to 290 must remove them one by one, and keeps the ten newest.
#[test]
fn a_large_key_is_purged_at_once_unless_part_of_it_is_newer() {
    for (last_purged, cells_left) in [(300, 0), (290, 10)] {
        let mut writer = Writer::new();
        (0..299).for_each(|number| writer.put(1, field(number), (number % 7 > 0).then_some(b"v")));
        writer.put(1, role::deadline_field(Origin(1)), role::deadline_value(Some(5)).value());
        let store = &mut writer.store;
        store.purge(
            &Key::from("k"),
            Stamp { epoch: Epoch(0), lamport: Lamport(last_purged), origin: Origin(1) },
        );
        assert_eq!(
            (store.cells(), store.displaced().len(), store.has_garbage()),
            (cells_left, 300 - cells_left, cells_left == 0)
        );
        assert_eq!(
            (store.keys_live(), store.keys_with_deadline()),
            (cells_left.min(1), cells_left.min(1))
        );
        assert_eq!(store.fingerprint(), recomputed_fingerprint(store));
    }
}

#[test]
fn cells_and_entries_stay_small() {
    assert_eq!(
        [size_of::<Option<Cell>>(), size_of::<Option<entry::Entry>>(), size_of::<Fields>()],
        [32, 72, 96]
    );
}

/// Three origins each add the same 200 members to a set.
#[test]
fn a_member_that_several_origins_added_counts_once() {
    let mut writer = Writer::new();
    for (origin, member) in (1..4).flat_map(|origin| (0..200u8).map(move |it| (origin, it))) {
        writer.put(origin, role::set_field(&[member], Origin(origin)), Some(b""));
    }
    writer.store.reader().read_key(b"k", WallTime(0), |value| {
        assert_eq!((value.set_size(), value.members().count()), (200, 200));
        assert_eq!(value.add_dots(&role::set_prefix(&[7])).count(), 3);
    });
}

proptest! {
    /// A snapshot needs every cell that did not change while it was taken.
    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn an_export_includes_every_unchanged_cell(
        size in 1..200u32,
        // Each change adds or removes a range of fields between two pages: (is_add, first, count).
        changes in proptest::collection::vec((any::<bool>(), 0..200u32, 0..200u32), 0..30),
    ) {
        let mut writer = Writer::new();
        (0..size).rev().for_each(|number| writer.put(1, field(number), Some(b"v")));
        let (before, mut changes) = (writer.seq, changes.into_iter());
        let (mut cursor, mut exported) = (Some(Cursor::default()), BTreeSet::new());
        while let Some(from) = cursor {
            let (bytes_max, splits_keys) = (60, true);
            let (cells, next) = writer.store.export_cells(&from, bytes_max, splits_keys);
            exported.extend(cells.iter().map(|it| it.seq));
            cursor = next;
            if let Some((is_add, first, count)) = changes.next() {
                (first..first + count).for_each(|number| writer.put(1, field(number), is_add.then_some(b"w")));
                writer.store.collect_everything();
            }
        }
        let mut unchanged = writer.store.all_cells().map(|(_, dot, _)| dot.seq).filter(|seq| *seq <= before);
        prop_assert!(unchanged.all(|seq| exported.contains(&seq)));
    }
}

/// `HSCAN` sorts a very large key by hash one *slice* at a time, and caches each slice. Whatever is written between two
/// scans, the slices together list exactly the live fields from the cursor on.
#[test]
fn cached_scan_slices_list_the_live_fields_after_changes() {
    let (mut writer, mut live, mut rng) =
        (Writer::new(), BTreeSet::new(), fastrand::Rng::with_seed(1));
    for round in 0..20 {
        // After many changes, the unread slices of the scan order are dropped and must be rebuilt.
        for _ in 0..if round % 5 == 0 { 8_000 } else { 50 } {
            let (number, is_live) = (rng.u32(..600), rng.bool());
            writer.put(1, field(number), is_live.then_some(b"v"));
            if is_live {
                live.insert(number)
            } else {
                live.remove(&number)
            };
        }
        let cursor = if round == 0 { u64::MAX } else { rng.u64(..1 << 53) };
        let entry = writer.store.map.get(b"k").unwrap();
        let entry = entry.view();
        let mut scanned = Vec::new();
        for by in Order::of_scan(live.len(), 1, cursor) {
            let slice = VisibleKey::of(Some(&entry), crate::protocol::model::time::WallTime(0))
                .ordered(Kind::Hash, by)
                .unwrap();
            assert!(slice.len() < live.len() / 8);
            let from_cursor = slice.part(slice.count_before_hash(Kind::Hash, cursor)..slice.len());
            scanned.extend(from_cursor.map(|(name, _)| scan_hash(name)));
        }
        let all: BTreeSet<_> = live.iter().map(|it| scan_hash(&it.to_be_bytes())).collect();
        assert!(scanned.iter().eq(all.range(cursor..)), "round {round}");
    }
}
